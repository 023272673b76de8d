//! The timers, the notifications and the late start of external programs.
//!
//! The next timer of a program is a pending request (`Action::Wake`) of its trie node. Its due time
//! is rounded to `TIME_GRID`, the 10 ms resolution of programs' clocks. [`super::delays`] decides
//! when the clock advances.

use std::sync::Arc;

use rowlock_engine::database::{Progress, Response};
use rowlock_engine::protocol::ClientReply;
use rowlock_model::client_action::ClientAction;
use rowlock_model::program::coarse_time;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};

use super::global::{
    ClientState, Connection, GlobalState, PathAbort, Phase, open_session, reopen_session,
};
use super::object::ExplorerObject;
use super::trie::{Action, Pending};
use crate::runtime::{HostResponse, ProcessInput, Wake};

/// A reserved request id that no real request has. A `Step` choice with this id starts a program at
/// the current time, later than the other processes.
pub(crate) const START_REQUEST: u32 = u32::MAX;

/// Sessions are reserved in advance for programs only while the total stays within this number,
/// which leaves room on the server for the sessions that are really used.
const RESERVING_MAX: usize = 128;

impl GlobalState {
    pub(super) fn is_running_program(&self, process: usize) -> bool {
        self.config.actors[process].is_external
            && self.state.processes[process].phase == Phase::Running
    }

    /// Returns the time that a program's clock shows now, in microseconds since 1970: the server's
    /// time plus the program's clock skew, rounded down to the 10 ms resolution of programs'
    /// clocks.
    pub(super) fn program_time(&self, process: usize) -> i64 {
        coarse_time(self.db.now_micros() + self.config.actors[process].skew_micros)
    }

    /// Returns the next timer of a running external program, with the id of the pending request
    /// that waits for it.
    pub(super) fn wake_of(&self, process: usize) -> Option<(u32, Wake)> {
        let node = self
            .is_running_program(process)
            .then(|| self.node(process))?;
        node.pending
            .iter()
            .find_map(|pending| match pending.action {
                Action::Wake(wake) => Some((pending.id, wake)),
                _ => None,
            })
    }

    /// Returns whether Rowlock has stopped following an external program in this run, for example
    /// because the program has reached a limit. This is represented as a sleep that never ends, the
    /// only kind of entry that a program has in `timers`.
    pub(super) fn is_cut_off(&self, process: usize) -> bool {
        self.config.actors[process].is_external
            && self
                .state
                .timers
                .iter()
                .any(|timer| usize::from(timer.process) == process)
    }

    pub(super) fn has_statement_in_flight(&self, process: usize) -> bool {
        let mut connections = self.state.connections.iter();
        connections.any(|conn| usize::from(conn.process) == process && conn.in_flight.is_some())
    }

    /// Returns the pending requests of a program that do not have to wait for anything, oldest
    /// first. These are statements that have not been sent yet or were interrupted midway, new
    /// connections, and actions such as reporting an event. Blocked statements, timers, and waits
    /// for notifications or HTTP requests are excluded.
    pub(super) fn outstanding(&self, process: usize) -> impl Iterator<Item = &Pending> {
        let pending = self.node(process).pending.iter();
        pending.filter(move |pending| match &pending.action {
            Action::Run(local, _) => {
                let conn = self.find_connection(process, *local);
                self.state.connections[conn].in_flight.is_none()
                    || self
                        .db
                        .pauses()
                        .iter()
                        .any(|p| p.session == self.server_id(conn))
            }
            Action::Local(ClientAction::Receive(_) | ClientAction::WaitForSignal(_)) => false,
            Action::Local(_) | Action::Connect => true,
            Action::Sleep(_)
            | Action::Wake(_)
            | Action::Notified(_)
            | Action::Cancel(_)
            | Action::Receive { .. } => false,
        })
    }

    /// Returns whether a process is a program that has nothing to do unless it is notified.
    pub(super) fn is_idle_program(&self, process: usize) -> bool {
        let is_marker = |pending: &Pending| {
            matches!(
                pending.action,
                Action::Local(ClientAction::WaitForSignal(_))
            )
        };
        self.is_running_program(process)
            && self.node(process).pending.iter().any(is_marker)
            && !self.has_statement_in_flight(process)
            && self.outstanding(process).next().is_none()
    }

    pub(crate) fn is_at_start(&self, process: usize) -> bool {
        self.state.processes[process].node == self.config.initial_nodes[process]
    }

    /// Returns the choice that starts a program now, if it has done nothing and time has passed.
    pub(crate) fn late_start(&self, process: usize) -> Option<Choice> {
        let is_late = self.is_running_program(process)
            && self.is_at_start(process)
            && coarse_time(self.db.now_micros()) > self.config.start_time;
        is_late.then_some(Choice::Step(
            ProcessId(process as u8),
            RequestId(START_REQUEST),
        ))
    }

    /// Starts a program afresh at the current time, as if it had been launched later than the other
    /// processes. It must not have taken a step yet.
    #[cold]
    pub(super) fn start_late(&mut self, process: usize) -> Result<(), PathAbort> {
        let root = self.root(process)?;
        self.enter(process, root)
    }

    /// Opens session number `local` of an external program at a connection index that does not
    /// depend on the order in which programs connect, and returns that index. Returns `None` if
    /// that is not possible, in which case the caller opens an ordinary session.
    ///
    /// The server numbers its sessions in the order in which they are opened, and connection pools
    /// open and close sessions all the time. Each order of opening them would therefore lead to
    /// different states for the rest of the run. To avoid that, the first program that needs its
    /// n-th session reserves the n-th session of every program. Once the number of sessions
    /// approaches `RESERVING_MAX`, a program instead reuses the index of the oldest session that it
    /// has closed.
    pub(super) fn reserved_connection(
        &mut self,
        process: usize,
        local: u16,
    ) -> Result<Option<usize>, PathAbort> {
        let open = Connection::open(process, local);
        let reserved = |owner: usize| Connection {
            client: ClientState::Reserved,
            ..Connection::open(owner, local)
        };
        let find = |all: &[Connection]| all.iter().position(|conn| *conn == reserved(process));
        let actors = &self.config.actors;
        let programs = Vec::from_iter((0..actors.len()).filter(|at| actors[*at].is_external));
        let is_needed = find(&self.state.connections).is_none() && programs.contains(&process);
        let is_scarce = self.state.connections.len() + programs.len() > RESERVING_MAX;
        if is_needed && !is_scarce && programs.iter().all(|at| actors[*at].connect.is_none()) {
            for owner in programs {
                open_session(&mut self.db, &self.config.actors[owner], local)?;
                self.add_connection(reserved(owner));
            }
        } else if is_needed
            && is_scarce
            && let Some(conn) = self.oldest_closed_connection(process)
        {
            let session = self.server_id(conn);
            // The program has closed it so long ago that the server has noticed by now.
            if !self.db.is_terminated(session) {
                self.db.terminate(session);
            }
            let actor = &self.config.actors[process];
            reopen_session(&mut self.db, actor, local, session)?;
            self.touch(ExplorerObject::Sessions);
            self.set_connection(conn, reserved(process));
        }
        Ok(find(&self.state.connections).inspect(|conn| self.set_connection(*conn, open)))
    }

    /// Returns the first connection that a process has opened and closed, and on which nothing runs.
    fn oldest_closed_connection(&self, process: usize) -> Option<usize> {
        let is_closed = |(at, conn): &(usize, &Connection)| {
            usize::from(conn.process) == process
                && conn.client == ClientState::Closed
                && conn.late.is_none()
                && !self.db.is_busy(self.server_id(*at))
                && !self.has_orphan(process, *at)
        };
        let closed = self.state.connections.iter().enumerate().filter(is_closed);
        let (oldest, _) = closed.min_by_key(|(_, conn)| conn.local)?;
        Some(oldest)
    }

    /// Returns whether the server has a message for a session on which a program listens: a
    /// notification, or the error with which it has terminated that session.
    fn has_message_for_listener(&mut self, process: usize, local: u16) -> bool {
        let conn = self.find_connection(process, local);
        let session = self.server_id(conn);
        self.state.connections[conn].client == ClientState::Open
            && (self.db.is_terminated(session)
                || self
                    .db
                    .protocol()
                    .is_some_and(|server| server.has_notifications(session)))
    }

    /// Appends a choice for each program whose timer is due, that can receive notifications, or
    /// whose cancellation of a statement can take effect.
    #[inline(never)]
    pub(super) fn program_choices(&mut self, out: &mut Vec<Choice>) {
        for process in 0..self.state.processes.len() {
            if !self.is_running_program(process) {
                continue;
            }
            if let Some((request, wake)) = self.wake_of(process)
                && self.may_wake(process, wake)
            {
                out.push(Choice::Step(ProcessId(process as u8), RequestId(request)));
            }
            for at in 0..self.node(process).pending.len() {
                let pending = &self.node(process).pending[at];
                let choice = Choice::Step(ProcessId(process as u8), RequestId(pending.id));
                if let Action::Cancel(local) = pending.action {
                    out.extend(self.cancellation_choice(process, pending.id, local));
                } else if let Action::Notified(local) = pending.action
                    && self.has_message_for_listener(process, local)
                {
                    out.push(choice);
                }
            }
        }
    }

    /// Passes a program the notifications of one of its sessions, or the error that has ended that
    /// session.
    #[cold]
    pub(super) fn notify_program(
        &mut self,
        process: usize,
        request: u32,
        local: u16,
    ) -> Result<(), PathAbort> {
        let conn = self.find_connection(process, local);
        self.effects.session = Some(conn as u8);
        let session = self.server_id(conn);
        if let Some(response) = self.db.termination_response(session) {
            return self.handle_progress(process, request, conn, Progress::Done(response));
        }
        let server = self.db.protocol().expect("it has notifications");
        let report = server.take_report(session);
        let first = report.notifications.first();
        let shown = first.map(|n| (Arc::clone(&n.channel), Arc::clone(&n.payload)));
        let response = Response::Exec(Ok(ClientAction::notification_result(shown)));
        self.findings.has_contention = true;
        self.effects.response = Some(response.clone());
        let reply = HostResponse::Client(Arc::new(ClientReply { response, report }));
        self.deliver(process, ProcessInput::Response(request, reply))
    }
}
