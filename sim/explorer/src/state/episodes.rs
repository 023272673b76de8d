//! The choices that only episodes have: starting a worker, adding a job, holding back a reply,
//! a failing handler, and the stages of an outage or a shutdown. Episodes check workers that never exit, by
//! running them under random schedules and faults.
//!
//! `GlobalState::choices` lists none of these choices, so only the scheduler of the episodes, or a
//! replay of its schedule, makes them. No bound on faults applies there, and the clock can
//! advance by any amount.

use rowlock_model::client_action::{ClientAction, Disruption, Release};
use rowlock_model::fault::ONLY_A_FAULT_REPEATS;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};

use super::global::{ClientState, Connection, GlobalState, PathAbort, Phase, ProcessState};
use super::programs::START_REQUEST;
use super::trie::{Action, Node, Pending};
use crate::runtime::{HostResponse, ProcessInput};

/// Like `START_REQUEST`, for a worker that starts while an outage refuses its connections.
pub(crate) const OUTAGE_START_REQUEST: u32 = START_REQUEST - 1;

/// Returns whether only the scheduler of the episodes performs an action.
pub(super) fn is_unlisted(action: &ClientAction) -> bool {
    matches!(
        action,
        ClientAction::Enqueue(_)
            | ClientAction::HoldCommit(_)
            | ClientAction::ReleaseCommit(_)
            | ClientAction::HoldReply
            | ClientAction::Disrupt(_)
            | ClientAction::Release(Release::Fail | Release::Kill, _)
    )
}

/// Returns whether a pending request is work that the program has initiated, such as a statement, a
/// new connection, a reported event or a call to a service. Sleeps and other waits are not.
fn is_activity(pending: &Pending) -> bool {
    match &pending.action {
        Action::Run(..) | Action::Connect | Action::Local(ClientAction::Release(..)) => true,
        Action::Local(action) => action.is_effect(),
        _ => false,
    }
}

impl GlobalState {
    /// Returns whether the contract of a job queue is checked.
    pub(crate) fn has_contract(&self) -> bool {
        let mut monitors = self.monitors.iter();
        monitors.any(|monitor| monitor.name() == ONLY_A_FAULT_REPEATS)
    }

    /// Returns the choice that performs the first pending `ClientAction` of a running process for
    /// which `is_wanted` returns true, such as adding a job.
    pub(crate) fn local_step(
        &self,
        process: usize,
        is_wanted: impl Fn(&ClientAction) -> bool,
    ) -> Option<Choice> {
        let is_running = self.state.processes[process].phase == Phase::Running;
        let mut pending = is_running.then(|| self.node(process))?.pending.iter();
        let found = pending.find(|p| matches!(&p.action, Action::Local(a) if is_wanted(a)))?;
        Some(Choice::Step(ProcessId(process as u8), RequestId(found.id)))
    }

    /// Returns the request that a step performs.
    pub(crate) fn action_of(&self, choice: Choice) -> Option<&Action> {
        let Choice::Step(ProcessId(process), RequestId(request)) = choice else {
            return None;
        };
        let process = usize::from(process);
        let is_running = self.state.processes[process].phase == Phase::Running;
        let (_, pending) = is_running.then(|| self.node(process))?.find(request)?;
        Some(&pending.action)
    }

    /// Returns whether a process has a statement that has not been answered, or an event to report.
    pub(crate) fn is_active(&self, process: usize) -> bool {
        self.state.processes[process].phase == Phase::Running
            && self.node(process).pending.iter().any(is_activity)
    }

    /// Returns whether Rowlock has stopped following some external program, for example because the
    /// program has reached a limit. This is represented as a sleep that never ends.
    pub(crate) fn has_lost_worker(&self) -> bool {
        let mut endless = self.state.timers.iter().filter(|t| t.due == i64::MAX);
        endless.any(|timer| self.config.actors[usize::from(timer.process)].is_external)
    }

    /// Returns whether both the client and the server take a connection to be open.
    pub(crate) fn is_connected(&self, conn: usize) -> bool {
        self.state.connections[conn].client == ClientState::Open
            && !self.db.is_terminated(self.server_id(conn))
    }

    /// Returns whether the last choice fired a timer of an external program, and the program
    /// started no new work in response, such as a statement or a reported event.
    pub(crate) fn was_silent_timer(&self) -> bool {
        let Some((process, (before, at))) = self.effects.process.zip(self.effects.request) else {
            return false;
        };
        let process = usize::from(process);
        let actor = &self.config.actors[process];
        let before = self.tries[actor.trie].node(before);
        let activities = |node: &Node| node.pending.iter().filter(|p| is_activity(p)).count();
        actor.is_external
            && matches!(before.pending[at].action, Action::Sleep(_))
            && self.state.processes[process].phase == Phase::Running
            && activities(self.node(process)) == activities(before)
    }

    fn start_request(&self, process: usize, is_in_outage: bool) -> Option<u32> {
        let is_start = |action: &ClientAction| match action {
            ClientAction::WaitForSignal(_) => !is_in_outage,
            ClientAction::Disrupt(Disruption::StartWithoutServer) => is_in_outage,
            _ => false,
        };
        match self.local_step(process, is_start)? {
            Choice::Step(_, request) => Some(request.0),
            _ => None,
        }
    }

    /// Returns the choice that starts a worker. That is possible if the worker has not started yet,
    /// or if it has exited or crashed and the server has terminated all its sessions.
    pub(crate) fn worker_start(&self, process: usize) -> Option<Choice> {
        let is_gone = |(at, conn): (usize, &Connection)| {
            usize::from(conn.process) != process
                || conn.client == ClientState::Reserved
                || self.db.is_terminated(self.server_id(at))
        };
        let can_start = match self.state.processes[process].phase {
            _ if !self.config.actors[process].is_external => false,
            Phase::Running => self.start_request(process, false).is_some(),
            Phase::Done | Phase::Crashed => self.state.connections.iter().enumerate().all(is_gone),
        };
        let start = Choice::Step(ProcessId(process as u8), RequestId(START_REQUEST));
        can_start.then_some(start)
    }

    /// Starts a worker, or restarts it with fresh sessions if it has exited or crashed. This
    /// applies the choice that [`worker_start`](Self::worker_start) returns.
    #[cold]
    pub(super) fn start_worker(
        &mut self,
        process: usize,
        is_in_outage: bool,
    ) -> Result<(), PathAbort> {
        let old = self.state.processes[process];
        if old.phase != Phase::Running {
            self.renew_connections(process)?;
            let phase = Phase::Running;
            self.set_process(process, ProcessState { phase, ..old });
            self.enter(process, self.config.initial_nodes[process])?;
        }
        let request = self
            .start_request(process, is_in_outage)
            .expect("it awaits its start");
        if is_in_outage {
            self.record_request(process, request);
        }
        let start = ProcessInput::Response(request, HostResponse::Performed);
        self.deliver(process, start)
    }

    /// Prepares the restart of a worker by reopening the sessions of its previous run under the
    /// same ids, so that restarts do not use up the server's sessions. The first connection is open
    /// afterward, and the others are reserved until the worker connects.
    fn renew_connections(&mut self, process: usize) -> Result<(), PathAbort> {
        let all = 0..self.state.connections.len();
        let own = all.filter(|at| usize::from(self.state.connections[*at].process) == process);
        for (local, at) in (0..).zip(Vec::from_iter(own)) {
            if self.state.connections[at].client != ClientState::Reserved {
                let session = self.server_id(at);
                let actor = &self.config.actors[process];
                super::global::reopen_session(&mut self.db, actor, local, session)?;
            }
            let client = match local {
                0 => ClientState::Open,
                _ => ClientState::Reserved,
            };
            let open = Connection::open(process, local);
            self.set_connection(at, Connection { client, ..open });
        }
        Ok(())
    }

    /// Returns whether an episode can apply `choice` in the current state. `enabled` has the
    /// choices that `GlobalState::choices` lists. In addition to those, an episode can advance
    /// the clock, start a worker, add a job, hold back a reply and disrupt a worker. A disruption can
    /// involve a crash or a terminated session even if the bounds allow neither.
    pub(crate) fn is_live_choice(&self, choice: Choice, enabled: &[Choice]) -> bool {
        let is_unlisted =
            matches!(self.action_of(choice), Some(Action::Local(action)) if is_unlisted(action));
        match choice {
            Choice::Advance(by) => by > 0,
            Choice::Crash(process) => {
                self.state.processes[usize::from(process.0)].phase == Phase::Running
            }
            Choice::Kill(session) => self.is_connected(session.0.into()),
            Choice::Step(process, RequestId(START_REQUEST | OUTAGE_START_REQUEST)) => {
                self.worker_start(process.0.into()).is_some()
            }
            _ => is_unlisted || enabled.contains(&choice.uninterrupted()),
        }
    }
}
