//! Delivers responses to processes and updates the global state with their next requests.

use std::sync::Arc;

use rowlock_model::{ErrorClass, Property};

use super::global::{
    ClientState, Connection, GlobalState, PathAbort, Phase, ProcessState, Timer, open_session,
};
use super::learned::Fact;
use super::object::ExplorerObject;
use super::trie::{Action, NodeId, Pending, PollContext};
use crate::error::ExploreError;
use crate::runtime::{Completion, HostResponse, ProcessInput, STOPPED_STEP};

/// The number of consecutive rounds without a request after which a step function is considered to
/// be spinning.
const EMPTY_ROUNDS_MAX: u32 = 1_000;

/// Returns the class of the error, if an input is the error of a statement.
fn error_class(input: &ProcessInput) -> Option<ErrorClass> {
    match input {
        ProcessInput::Response(
            _,
            HostResponse::Exec(Err(error)) | HostResponse::Batch(Err(error)),
        ) => Some(error.class),
        ProcessInput::Response(_, HostResponse::Batch(Ok(batch))) => {
            batch.error.as_ref().map(|error| error.class)
        }
        _ => None,
    }
}

impl GlobalState {
    /// Delivers an input, such as the response to a statement, to a process, and moves the process
    /// to the state in which it next waits or ends.
    pub(crate) fn deliver(&mut self, process: usize, event: ProcessInput) -> Result<(), PathAbort> {
        let is_error = error_class(&event).is_some();
        if self.config.actors[process].is_external {
            self.report_lost_sessions(process);
        }
        let GlobalState {
            db,
            tries,
            config,
            state,
            ..
        } = self;
        let actor = &config.actors[process];
        let now_micros = db.now_micros() + actor.skew_micros;
        let viewer = || PollContext {
            process,
            name: Arc::clone(&actor.name),
            now_micros,
        };
        let node = state.processes[process].node;
        let trie = actor.trie;
        let next = tries[trie].advance(node, event, viewer, &mut **db)?;
        self.record_observations(trie, next);
        self.enter(process, next)?;
        // A script that gets an unhandled error simply finishes, without reporting a failure.
        // `enter_node` therefore does not notice that a timeout has stopped it.
        if is_error
            && self.state.processes[process].phase == Phase::Done
            && self.is_after_own_timeout(trie, next)
        {
            self.give_up();
        }
        Ok(())
    }

    /// Tells the recording of an external program if the server has ended one of the sessions that
    /// the program has not closed. The replies need not show that, because the recording answers
    /// some messages by itself.
    fn report_lost_sessions(&self, process: usize) {
        let is_lost = |at: usize| {
            let conn = &self.state.connections[at];
            usize::from(conn.process) == process
                && matches!(conn.client, ClientState::Open | ClientState::Lost)
                && self.db.is_terminated(self.server_id(at))
        };
        if !self.connection_range(process).any(is_lost) {
            return;
        }
        let trie = &self.tries[self.config.actors[process].trie];
        if let Some(program) = &trie.external {
            program.note_lost_session();
        } else if let Some(program) = &trie.live {
            program.note_lost_session();
        }
    }

    /// Returns whether a server timeout can explain why the process at `node` has failed or
    /// stopped. That requires that the run has reached a timeout, and that the process's last error
    /// is one that timeouts cause, such as a canceled statement. Later "transaction is aborted"
    /// errors are skipped.
    fn is_after_own_timeout(&self, trie: usize, node: NodeId) -> bool {
        use ErrorClass::{Cancelled, ConnectionLost, Contention, TransactionAborted};
        let mut errors = self.tries[trie].events_before(node).filter_map(error_class);
        self.has_timed_out()
            && matches!(
                errors.find(|class| *class != TransactionAborted),
                Some(Contention | Cancelled | ConnectionLost)
            )
    }

    /// Records whether the process read its clock or its name in the step that led to `node`,
    /// because either invalidates some reductions. Also advances the server's clock by the
    /// microseconds that the process added with `SimHost::tick`.
    pub(super) fn record_observations(&mut self, trie: usize, node: NodeId) {
        let node = self.tries[trie].node(node);
        let clock = node.reads_clock();
        let name = node.reads_identity();
        let ticks = node.ticks();
        if name {
            self.learned.learn(Fact::NameObserved);
        }
        if clock {
            if self.learned.learn(Fact::ClockObserved)
                && let Some(server) = self.db.order_and_time()
            {
                server.mark_clock_observed();
            }
            self.touch(ExplorerObject::Time);
        }
        if ticks > 0 {
            let now = self.db.now_micros();
            self.db.set_now_micros(now + ticks);
        }
    }

    /// Moves a process to the state `node` of its recorded behavior. As needed, this closes
    /// sessions, starts sleeps, and begins the next call of its step function.
    #[inline(always)]
    pub(crate) fn enter(&mut self, process: usize, node: NodeId) -> Result<(), PathAbort> {
        if self.try_enter_fast(process, node) {
            Ok(())
        } else {
            self.enter_rounds(process, node)
        }
    }

    /// Fast path for the common case in which moving to `node` has no other effects. Returns
    /// whether it applied.
    #[inline(always)]
    fn try_enter_fast(&mut self, process: usize, node: NodeId) -> bool {
        let trie = &self.tries[self.config.actors[process].trie];
        let is_simple =
            trie.node(node).is_simple && self.state.timers.is_empty() && !self.is_observed();
        if is_simple {
            let old = self.state.processes[process];
            let only = trie.node(node).sole_request;
            self.set_process(
                process,
                ProcessState {
                    node,
                    sole_request: only,
                    ..old
                },
            );
        }
        is_simple
    }

    #[inline(never)]
    fn enter_rounds(&mut self, process: usize, mut node: NodeId) -> Result<(), PathAbort> {
        for _ in 0..EMPTY_ROUNDS_MAX {
            if let Some(next) = self.next_round(process, node)? {
                node = next;
            }
            if self.try_enter_fast(process, node) {
                return Ok(());
            }
            let Some(local) = self.enter_node(process, node)? else {
                return Ok(());
            };
            let old = self.state.processes[process];
            if self.config.rounds > 0 {
                self.findings.has_further_round = true;
                if old.rounds + 1 >= self.config.rounds {
                    self.end_process(process, Phase::Done);
                    return self.check_finished(process, node);
                }
                let rounds = old.rounds + 1;
                self.set_process(process, ProcessState { rounds, ..old });
            }
            self.replace_sessions(process, node);
            if self.config.actors[process].reconnects {
                self.reconnect(process)?;
            }
            let viewer = self.poll_context(process);
            let db = &mut self.db;
            let trie = &mut self.tries[self.config.actors[process].trie];
            node = trie.root(local, &viewer, &mut **db)?;
            let trie = self.config.actors[process].trie;
            self.record_observations(trie, node);
        }
        Err(PathAbort::Error(ExploreError::Actor {
            process: self.config.actors[process].name.to_string(),
            detail: format!(
                "it repeated its steps {EMPTY_ROUNDS_MAX} times without sending a statement or \
                 sleeping; make each round do one of these, or end the loop"
            ),
        }))
    }

    /// A shortcut for a process that has finished a round (one call of its step function) at
    /// `node`. Returns the cached first node of its next round, if the process can go there
    /// directly because no monitor, bound, timer or session is affected in between.
    fn next_round(&mut self, process: usize, node: NodeId) -> Result<Option<NodeId>, PathAbort> {
        let trie = &self.tries[self.config.actors[process].trie];
        let found = trie.node(node);
        let Some(Completion::Again(local)) = &found.finish else {
            return Ok(None);
        };
        let is_quiet = self.config.rounds == 0
            && self.state.timers.is_empty()
            && !self.is_observed()
            && found.closed.is_empty()
            && found.pending.is_empty()
            && found.keeps_sessions;
        let next = trie.plain_root(*local);
        if is_quiet
            && next.is_some()
            && self.state.disconnected > 0
            && self.config.actors[process].reconnects
        {
            self.reconnect(process)?;
        }
        Ok(next.filter(|_| is_quiet))
    }

    /// Moves a process to the state `id` of its recorded behavior, and applies what it did to get
    /// there, such as closing sessions, starting sleeps or failing. If its step function has asked
    /// to be called again, returns the id of the local state for that call.
    fn enter_node(&mut self, process: usize, id: NodeId) -> Result<Option<u32>, PathAbort> {
        let trie = self.config.actors[process].trie;
        if self.is_observed() {
            self.effects.entered.push((process as u8, id));
        }
        let closed = self.tries[trie].node(id).closed.len();
        for at in 0..closed {
            let local = self.tries[trie].node(id).closed[at];
            let conn = self.find_connection(process, local);
            let state = self.state.connections[conn];
            let client = ClientState::Closed;
            self.set_connection(conn, Connection { client, ..state });
        }
        let old = self.state.processes[process];
        let was_done =
            old.node != NodeId::NONE && self.node(process).finish == Some(Completion::Done);
        let only = self.tries[trie].node(id).sole_request;
        self.set_process(
            process,
            ProcessState {
                node: id,
                sole_request: only,
                ..old
            },
        );
        self.update_timers(process);
        self.tally_node(process);
        let failed = |property: Property, detail: &str| {
            PathAbort::violation(
                property,
                format!("{}: {detail}", self.config.actors[process].name),
            )
        };
        if self.tries[trie].node(id).failure().is_some() && self.is_after_own_timeout(trie, id) {
            self.give_up();
            self.end_process(process, Phase::Crashed);
            self.close_connections(process);
            return Ok(None);
        }
        if let Some(error) = self.tries[trie].node(id).failure()
            && !self.step_checks.is_answer(self, process)
        {
            return Err(failed(Property::Failed, error));
        }
        match &self.tries[trie].node(id).finish {
            None => Ok(None),
            Some(Completion::Again(local)) => Ok(Some(*local)),
            Some(Completion::Done | Completion::Failed(_)) => {
                self.effects.finished = !was_done;
                // Requests that the process sent without awaiting the response still reach the
                // server.
                if self.node(process).pending.is_empty() {
                    self.end_process(process, Phase::Done);
                    self.check_finished(process, id)?;
                    if self.config.actors[process].is_external {
                        self.close_connections(process);
                    }
                }
                Ok(None)
            }
            Some(Completion::Text(message, span)) => Err(PathAbort::Error(ExploreError::Text {
                message: message.clone(),
                span: span.clone(),
            })),
            Some(Completion::Panicked(message)) => Err(failed(Property::Panic, message)),
            Some(Completion::TaskDeadlock) => Err(failed(
                Property::Stuck,
                "its tasks are blocked on each other, not on the database",
            )),
            Some(Completion::Stuck(detail)) => Err(PathAbort::Error(ExploreError::Actor {
                process: self.config.actors[process].name.to_string(),
                detail: detail.clone(),
            })),
        }
    }

    /// Closes the connections of a program that has exited, as the operating system does.
    fn close_connections(&mut self, process: usize) {
        for conn in self.connection_range(process) {
            let state = self.state.connections[conn];
            if usize::from(state.process) == process && state.client == ClientState::Open {
                let client = ClientState::Closed;
                self.set_connection(conn, Connection { client, ..state });
            }
        }
    }

    /// Starts timers for new sleeps and removes those of finished or dropped sleeps.
    fn update_timers(&mut self, process: usize) {
        let sleeps = |pending: &Pending| match pending.action {
            Action::Sleep(micros) => Some((pending.id, micros)),
            Action::Run(..)
            | Action::Connect
            | Action::Receive { .. }
            | Action::Notified(_)
            | Action::Cancel(_)
            | Action::Wake(_)
            | Action::Local(_) => None,
        };
        let none = !self
            .node(process)
            .pending
            .iter()
            .any(|p| sleeps(p).is_some());
        if none && self.state.timers.is_empty() {
            return;
        }
        let is_stop = |pending: &Pending| pending.label.as_deref() == Some(STOPPED_STEP);
        if self.findings.stopped_path.is_none()
            && self.config.actors[process].is_external
            && self.node(process).pending.iter().any(is_stop)
        {
            self.findings.stopped_path = Some((process, self.state.path.clone()));
        }
        let now = self.db.now_micros();
        let mut timers = self.state.timers.clone();
        timers.retain(|timer| usize::from(timer.process) != process);
        for (request, micros) in self.node(process).pending.iter().filter_map(sleeps) {
            let existing =
                self.state.timers.iter().find(|timer| {
                    usize::from(timer.process) == process && timer.request == request
                });
            timers.push(Timer {
                process: process as u8,
                request,
                due: existing.map_or(now.saturating_add(micros), |timer| timer.due),
            });
        }
        if timers.iter().any(|timer| timer.due > now) {
            self.learned.learn(Fact::Slept);
            // The only sleep of an external program is the endless one that marks a run which
            // Rowlock has stopped following. The bound on sleeps does not apply to it.
            self.findings.has_sleep |= timers.iter().any(|timer| {
                timer.due > now && !self.config.actors[usize::from(timer.process)].is_external
            });
        }
        timers.sort_unstable_by_key(|timer| (timer.process, timer.request));
        self.set_timers(timers);
    }

    /// Reopens each of the sessions that a process starts a round with, if it has been lost or
    /// closed, as a connection pool would.
    fn reconnect(&mut self, process: usize) -> Result<(), PathAbort> {
        for local in 0..self.config.actors[process].sessions as u16 {
            let conn = self.find_connection(process, local);
            if self.state.connections[conn].client == ClientState::Open {
                continue;
            }
            open_session(&mut self.db, &self.config.actors[process], local)?;
            self.add_connection(Connection::open(process, local));
        }
        Ok(())
    }

    /// Prepares the sessions for the next round. If the process has replaced one of its initial
    /// sessions with a connection that it opened itself (`SimHost::keep`), that connection takes
    /// over the number of the replaced one.
    fn replace_sessions(&mut self, process: usize, node: NodeId) {
        for slot in 0..self.config.actors[process].sessions as u16 {
            let trie = &self.tries[self.config.actors[process].trie];
            let local = trie.node(node).session_slots[usize::from(slot)];
            if local != slot {
                let conn = self.find_connection(process, local);
                let state = self.state.connections[conn];
                self.set_connection(
                    conn,
                    Connection {
                        local: slot,
                        ..state
                    },
                );
            }
        }
    }

    /// Checks that a process has released all its resources, if it has finished and the guarantee
    /// `no leak` is enabled. `last` is the node at which it has finished.
    fn check_finished(&mut self, process: usize, last: NodeId) -> Result<(), PathAbort> {
        if self.config.no_leak && self.state.processes[process].phase == Phase::Done {
            let checks = self.step_checks;
            checks.check_leaks(self, process, last)?;
        }
        Ok(())
    }
}
