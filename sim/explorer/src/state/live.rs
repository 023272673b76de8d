//! The choices that only the live mode has: starting a worker, adding a job and holding back a reply.
//!
//! None of them is listed among the enabled choices, so only the scheduler of the live mode, or a
//! replay of its schedule, makes them. No budget applies, and the clock advances by any amount.

use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};

use super::global::{ClientState, Connection, GlobalState, PathAbort, Phase, ProcessState};
use super::programs::START_REQUEST;
use super::trie::{Action, Node, Pending};
use crate::runtime::{HostResponse, ProcessInput};

/// Returns whether a request is something that a program does, rather than waits for.
fn is_activity(pending: &Pending) -> bool {
    matches!(
        pending.action,
        Action::Run(..)
            | Action::Connect
            | Action::Local(ClientAction::Report(_) | ClientAction::Call(_))
    )
}

impl GlobalState {
    /// Returns the step in which a running process performs the first action that `is_wanted`.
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

    /// Returns whether the run of some program cannot be followed any further. It then sleeps forever.
    pub(crate) fn has_lost_worker(&self) -> bool {
        let mut endless = self.state.timers.iter().filter(|t| t.due == i64::MAX);
        endless.any(|timer| self.config.actors[usize::from(timer.process)].is_external)
    }

    /// Returns whether both the client and the server take a connection to be open.
    pub(crate) fn is_connected(&self, conn: usize) -> bool {
        self.state.connections[conn].client == ClientState::Open
            && !self.db.is_terminated(self.server_id(conn))
    }

    /// Returns whether the last choice was a timer of a program that did nothing in response.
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

    fn start_request(&self, process: usize) -> Option<u32> {
        let is_start = |action: &ClientAction| matches!(action, ClientAction::WaitForSignal(_));
        match self.local_step(process, is_start)? {
            Choice::Step(_, request) => Some(request.0),
            _ => None,
        }
    }

    /// Returns the step that starts a worker, if it has not started yet, or if it has ended and the
    /// server has noticed.
    pub(crate) fn worker_start(&self, process: usize) -> Option<Choice> {
        let is_gone = |(at, conn): (usize, &Connection)| {
            usize::from(conn.process) != process
                || conn.client == ClientState::Reserved
                || self.db.is_terminated(self.server_id(at))
        };
        let can_start = match self.state.processes[process].phase {
            _ if !self.config.actors[process].is_external => false,
            Phase::Running => self.start_request(process).is_some(),
            Phase::Done | Phase::Crashed => self.state.connections.iter().enumerate().all(is_gone),
        };
        let start = Choice::Step(ProcessId(process as u8), RequestId(START_REQUEST));
        can_start.then_some(start)
    }

    /// Performs the step of [`worker_start`](Self::worker_start).
    #[cold]
    pub(super) fn start_worker(&mut self, process: usize) -> Result<(), PathAbort> {
        let old = self.state.processes[process];
        if old.phase != Phase::Running {
            self.renew_connections(process)?;
            let phase = Phase::Running;
            self.set_process(process, ProcessState { phase, ..old });
            self.enter(process, self.config.initial_nodes[process])?;
        }
        let request = self.start_request(process).expect("it awaits its start");
        let start = ProcessInput::Response(request, HostResponse::Performed);
        self.deliver(process, start)
    }

    /// Lets the next run of a worker use the places of the connections that its last run has had.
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

    /// Returns whether the live mode can make a choice in the current state, in which the listed
    /// choices are `enabled`.
    pub(crate) fn is_live_choice(&self, choice: Choice, enabled: &[Choice]) -> bool {
        let is_unlisted = matches!(
            self.action_of(choice),
            Some(Action::Local(
                ClientAction::Enqueue(_) | ClientAction::HoldReply
            ))
        );
        match choice {
            Choice::Advance(by) => by > 0,
            Choice::Step(process, RequestId(START_REQUEST)) => {
                self.worker_start(process.0.into()).is_some()
            }
            _ => is_unlisted || enabled.contains(&choice.uninterrupted()),
        }
    }
}
