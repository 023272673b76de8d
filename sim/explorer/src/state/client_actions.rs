//! Performs the [`ClientAction`]s of the processes in scenario files: waiting for a notification,
//! sending or waiting for a signal, and choosing among several options (`choose`).
//!
//! None of them needs its own variant of `Choice`. The options of `choose` are several pending
//! requests of one process. A wait for a signal is a request that is enabled once the signal has
//! been sent. A wait for a notification blocks and resumes like a statement, although its session
//! stays idle on the server.

use rowlock_engine::database::{Progress, Request, Response};
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Choice, SessionId};

use super::config::Actor;
use super::global::{
    ClientState, Connection, GlobalState, PathAbort, Phase, ProcessState, connection_lost_error,
};
use super::object::ExplorerObject;
use super::trie::{Action, Pending};
use crate::runtime::{HostResponse, ProcessInput};

/// The width in bits of each counter in [`ProcessState::signals`], which counts how often one
/// signal has been sent to a process and not yet consumed.
const SIGNAL_BITS: u32 = 4;

/// The number of occurrences of one signal that can be pending for a process.
const PENDING_MAX: u32 = (1 << SIGNAL_BITS) - 1;

/// The number of different signals that a process can wait for.
pub(crate) const SIGNALS_MAX: usize = (u32::BITS / SIGNAL_BITS) as usize;

impl Actor {
    /// Returns the position of a signal's counter in [`ProcessState::signals`], if the process ever
    /// waits for that signal.
    fn signal_shift(&self, name: &str) -> Option<u32> {
        let at = self.signals.iter().position(|signal| **signal == *name)?;
        Some(at as u32 * SIGNAL_BITS)
    }
}

impl GlobalState {
    /// Returns whether a process can perform an action that uses no session.
    pub(super) fn is_local_enabled(&self, process: usize, action: &ClientAction) -> bool {
        let ClientAction::WaitForSignal(name) = action else {
            // Only the scheduler of the episodes performs these actions. See `state::episodes`.
            return !super::episodes::is_unlisted(action);
        };
        let shift = self.config.actors[process].signal_shift(name);
        shift
            .is_some_and(|shift| (self.state.processes[process].signals >> shift) & PENDING_MAX > 0)
    }

    /// Performs an action that uses no session.
    #[cold]
    pub(super) fn perform_local(
        &mut self,
        process: usize,
        request: u32,
        action: &ClientAction,
    ) -> Result<(), PathAbort> {
        match action {
            ClientAction::Signal(name) => self.send_signal(name)?,
            ClientAction::WaitForSignal(name) => {
                self.touch(ExplorerObject::Signals);
                let shift = self.config.actors[process].signal_shift(name);
                let old = self.state.processes[process];
                let signals = old.signals - (1 << shift.expect("the signal is pending"));
                self.set_process(process, ProcessState { signals, ..old });
            }
            _ => {}
        }
        let response = ProcessInput::Response(request, HostResponse::Performed);
        self.deliver(process, response)
    }

    fn send_signal(&mut self, name: &str) -> Result<(), PathAbort> {
        self.touch(ExplorerObject::Signals);
        for receiver in 0..self.state.processes.len() {
            let old = self.state.processes[receiver];
            let shift = self.config.actors[receiver].signal_shift(name);
            let Some(shift) = shift.filter(|_| old.phase == Phase::Running) else {
                continue;
            };
            if (old.signals >> shift) & PENDING_MAX == PENDING_MAX {
                return Err(PathAbort::unsupported(format!(
                    "the signal `{name}` was sent more than {PENDING_MAX} times without `{}` \
                     consuming it, which Rowlock does not support; limit how often the sender \
                     repeats its steps with `bounds.rounds`",
                    self.config.actors[receiver].name
                )));
            }
            let signals = old.signals + (1 << shift);
            self.set_process(receiver, ProcessState { signals, ..old });
        }
        Ok(())
    }

    /// Delivers the oldest PostgreSQL notification of a connection to its process. If there is
    /// none, blocks if `waits` is set, and otherwise delivers an empty result.
    #[cold]
    pub(super) fn receive(
        &mut self,
        process: usize,
        request: u32,
        conn: usize,
        waits: bool,
    ) -> Result<(), PathAbort> {
        self.effects.session = Some(conn as u8);
        self.record_request(process, request);
        let session = self.server_id(conn);
        if self.state.connections[conn].client != ClientState::Open {
            let response = Response::Exec(Err(connection_lost_error()));
            return self.respond(process, request, conn, response);
        }
        if self.db.is_terminated(session) {
            // Any request fails with the error that terminated the session.
            let empty = Request::Exec(self.db.prepare(""), [].into());
            let progress = self.db.submit(session, &empty);
            return self.handle_progress(process, request, conn, progress);
        }
        let is_declared = self.config.actors[process].takes_notifications;
        let Some(server) = self
            .db
            .protocol()
            .filter(|server| is_declared && !server.has_pooler())
        else {
            let feature = "waiting for a notification is supported only in the steps of a scenario \
                           file, on PostgreSQL and without a pooler";
            return Err(PathAbort::unsupported(feature.to_owned()));
        };
        let notification = server.take_kept_notification(session);
        self.findings.has_contention |= notification.is_some();
        let progress = match notification {
            None if waits => Progress::Blocked,
            _ => {
                let result = ClientAction::notification_result(notification);
                Progress::Done(Response::Exec(Ok(result)))
            }
        };
        self.handle_progress(process, request, conn, progress)
    }

    /// Returns the request in which a connection waits for a notification, if it does.
    pub(super) fn notification_wait(&self, conn: usize) -> Option<u32> {
        let Connection {
            process, in_flight, ..
        } = self.state.connections[conn];
        let request = in_flight?;
        let process = usize::from(process);
        if !self.config.actors[process].takes_notifications
            || self.state.processes[process].phase != Phase::Running
        {
            return None;
        }
        let (_, pending) = self.node(process).find(request)?;
        matches!(pending.action, Action::Receive { .. }).then_some(request)
    }

    /// Returns whether a connection waits for a notification, and has received one or an error.
    fn can_wake(&mut self, conn: usize) -> bool {
        let session = self.server_id(conn);
        self.notification_wait(conn).is_some()
            && (self.db.is_terminated(session)
                || self
                    .db
                    .protocol()
                    .is_some_and(|server| server.has_kept_notification(session)))
    }

    /// Appends a choice for each wait for a notification that can end.
    #[inline(never)]
    pub(super) fn notification_choices(&mut self, out: &mut Vec<Choice>) {
        for conn in 0..self.state.connections.len() {
            if self.can_wake(conn) {
                out.push(Choice::Resume(SessionId(conn as u8)));
            }
        }
    }

    /// Returns whether a process has not ended and still has work to do. It has none while it is
    /// blocked in a step that may wait forever.
    pub(crate) fn is_unfinished(&mut self, process: usize) -> bool {
        if self.state.processes[process].phase != Phase::Running || self.is_idle_program(process) {
            return false;
        }
        let idle_steps = &self.config.actors[process].idle_steps;
        let is_idle = |p: &Pending| p.label.as_ref().is_some_and(|l| idle_steps.contains(l));
        match &self.node(process).pending[..] {
            [pending] if is_idle(pending) => match &pending.action {
                Action::Local(action) => self.is_local_enabled(process, action),
                Action::Receive { local, .. } => {
                    let conn = self.find_connection(process, *local);
                    self.notification_wait(conn).is_none() || self.can_wake(conn)
                }
                _ => true,
            },
            _ => true,
        }
    }

    /// Returns whether every process has finished, has crashed or is idle.
    pub(crate) fn is_complete(&mut self) -> bool {
        !(0..self.state.processes.len()).any(|process| self.is_unfinished(process))
    }

    /// Describes what a request waits for, if it is a notification or a signal.
    pub(crate) fn describe_client_wait(&self, process: usize, pending: &Pending) -> Option<String> {
        match &pending.action {
            Action::Local(ClientAction::WaitForSignal(name)) => {
                Some(format!("the signal `{name}`, which is never sent"))
            }
            Action::Receive { local, .. } => {
                let session = self.server_id(self.find_connection(process, *local));
                Some(if self.db.has_transaction(session) {
                    "a notification inside a transaction, where none is delivered".into()
                } else {
                    "a notification that never arrives".into()
                })
            }
            _ => None,
        }
    }
}
