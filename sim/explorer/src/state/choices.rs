//! Enumerates the choices that are enabled in a global state.

use rowlock_engine::database::ServerEvent;
use rowlock_model::schedule::{Choice, Loss, ProcessId, RequestId, SessionId};

use super::global::{ClientState, GlobalState, Phase};
use super::trie::{Action, NodeId};

/// Returns whether a choice makes progress. The other choices (faults, clock advances and
/// preemptions) are optional.
pub(crate) fn is_work(choice: Choice) -> bool {
    matches!(
        choice,
        Choice::Step(..)
            | Choice::Resume(_)
            | Choice::Continue(_)
            | Choice::Route(..)
            | Choice::Deadlock(_)
            | Choice::Expire(_)
            | Choice::DetectDisconnect(_)
            | Choice::RunLate(_)
    )
}

/// Returns whether a choice is a fault that counts against a budget. Clock advances are excluded.
pub(crate) fn is_fault(choice: Choice) -> bool {
    matches!(
        choice,
        Choice::Crash(_) | Choice::Kill(_) | Choice::LoseConnection(..) | Choice::Cancel(..)
    )
}

/// Identifies a request that a program makes after one particular history: the index of the
/// program's trie, the node of that history, and the request id.
pub(crate) type RequestSite = (usize, NodeId, u32);

impl GlobalState {
    /// Returns the pending request that a `Step` choice performs, or `None` for any other choice.
    pub(crate) fn request_site(&self, choice: Choice) -> Option<RequestSite> {
        let Choice::Step(ProcessId(process), request) = choice else {
            return None;
        };
        let process = usize::from(process);
        let node = self.state.processes[process].node;
        Some((self.config.actors[process].trie, node, request.0))
    }

    /// Appends all enabled choices to `out` in a deterministic order. Returns whether any of them
    /// makes progress.
    pub(crate) fn choices(&mut self, out: &mut Vec<Choice>) -> bool {
        let start = out.len();
        self.work_choices(out);
        if self.config.is_live {
            return out[start..].iter().any(|choice| is_work(*choice));
        }
        let advance = if self.config.has_programs {
            self.put_pooler_first(out, start);
            self.bound_delays(out, start)
        } else {
            None
        };
        let work = out[start..].iter().any(|choice| is_work(*choice));
        let mut sleeps = Vec::new();
        if self.state.budget.clock > 0 {
            self.clock_choices(out);
            // With the default bound on clock advances, `clock_choices` omits every advance past a
            // server timeout. The end of a sleep may lie past one, so add those separately.
            if self.config.has_default_clock {
                self.sleep_choices(work, &mut sleeps);
            }
            // This advance makes later timestamps differ from earlier ones. If no work is enabled,
            // it would only postpone the end of the run.
            if work && self.config.ticks.is_none() {
                self.separating_choice(start, out);
            }
        } else if !self.state.timers.is_empty() {
            self.sleep_choices(work, out);
        }
        let advance = advance.or_else(|| self.timeout_choice());
        let backoff = self.backoff_choice().map(|(choice, _)| choice);
        for advance in [advance, backoff, self.cycle_timeout_choice(work)]
            .into_iter()
            .flatten()
            .chain(sleeps)
        {
            if !out[start..].contains(&advance) {
                out.push(advance);
            }
        }
        if self.state.budget.clock > 0 {
            let is_advance = |choice: &Choice| matches!(choice, Choice::Advance(_));
            self.findings.has_clock_advance |= out[start..].iter().any(is_advance);
        }
        if self.state.budget.preemptions > 0 {
            self.preemption_choices(out, start);
        }
        if self.config.has_programs {
            self.postpone_event(&mut out[start..]);
        }
        work
    }

    /// If the connection pooler can act, removes all other choices from `out[start..]`. It can act
    /// by noticing a disconnect, or by assigning a server connection to a waiting request. Letting
    /// it act first loses no outcome:
    ///
    /// * No process can observe when the pooler notices the disconnect of a client that has no
    ///   transaction.
    /// * If a request waits although a server connection is free, the outcome is the same as if it
    ///   had been sent later.
    ///
    /// The other partial-order reductions do not apply behind a pooler. Without this one, a program
    /// that closes a pool of ten connections would multiply the number of states by 1,024.
    #[inline(never)]
    fn put_pooler_first(&self, out: &mut Vec<Choice>, start: usize) {
        if self.db.pool_size() == 0 {
            return;
        }
        let is_unobservable = |choice: &Choice| match choice {
            Choice::DetectDisconnect(session) => {
                !self.db.has_transaction(self.server_id(session.0.into()))
            }
            _ => false,
        };
        let enabled = out[start..].iter().copied();
        let first = match enabled.clone().find(is_unobservable) {
            Some(disconnect) => vec![disconnect],
            None => enabled
                .filter(|choice| matches!(choice, Choice::Route(..)))
                .collect(),
        };
        if !first.is_empty() {
            out.truncate(start);
            out.extend(first);
        }
    }

    /// Appends the enabled choices other than clock advances and preemptions.
    #[inline(always)]
    pub(crate) fn work_choices(&mut self, out: &mut Vec<Choice>) {
        let is_plain = self.state.budget.drops == 0
            && self.state.budget.cancels == 0
            && self.has_one_session_each();
        let crashes = self.state.budget.crashes > 0;
        for (process, state) in self.state.processes.iter().enumerate() {
            if state.phase != Phase::Running {
                continue;
            }
            let id = ProcessId(process as u8);
            match state.sole_request {
                Some(request) if is_plain => {
                    if self.state.connections[process].in_flight.is_none() {
                        out.push(Choice::Step(id, RequestId(request)));
                    }
                }
                _ => self.request_choices(process, out),
            }
            if crashes && self.config.actors[process].may_crash {
                out.push(Choice::Crash(id));
            }
        }
        self.server_event_choices(out);
        if self.config.has_notifications {
            self.notification_choices(out);
        }
        if self.config.has_programs || self.config.is_live {
            self.program_choices(out);
        }
        self.connection_choices(out);
    }

    /// Returns whether the only pending request of a running process can be sent now, and the
    /// process has no other session on which anything could happen. The caller must have checked
    /// that there is exactly one pending request.
    pub(crate) fn has_only_step(&self, process: usize) -> bool {
        let conn = &self.state.connections[process];
        self.has_one_session_each() && conn.in_flight.is_none() && conn.client == ClientState::Open
    }

    /// Appends the choices for each pending request of a running process.
    #[inline(never)]
    fn request_choices(&self, process: usize, out: &mut Vec<Choice>) {
        let id = ProcessId(process as u8);
        for pending in &self.node(process).pending {
            let request = RequestId(pending.id);
            match &pending.action {
                Action::Run(local, _) => {
                    let at = self.find_connection(process, *local);
                    let conn = &self.state.connections[at];
                    if conn.in_flight.is_some() {
                        // The request is already in flight.
                    } else {
                        out.push(Choice::Step(id, request));
                        let lossy = self.state.budget.drops > 0
                            && !pending.orphan
                            && conn.client == ClientState::Open
                            && !self.db.is_terminated(self.server_id(at));
                        if lossy {
                            for loss in [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning] {
                                out.push(Choice::LoseConnection(id, request, loss));
                            }
                        }
                    }
                }
                Action::Receive { local, .. } => {
                    let conn = &self.state.connections[self.find_connection(process, *local)];
                    if conn.in_flight.is_none() {
                        out.push(Choice::Step(id, request));
                        // The kinds of `Loss` differ only in what happens to the statement. A wait
                        // for a notification sends none, so one kind is enough.
                        if self.state.budget.drops > 0 && conn.client == ClientState::Open {
                            out.push(Choice::LoseConnection(id, request, Loss::NotArrived));
                        }
                    }
                }
                Action::Local(action) => {
                    if self.is_local_enabled(process, action) {
                        out.push(Choice::Step(id, request));
                    }
                }
                // See `program_choices`.
                Action::Notified(_) | Action::Cancel(_) | Action::Wake(_) => {}
                Action::Connect => out.push(Choice::Step(id, request)),
                Action::Sleep(_) => {
                    if self.has_sleep_elapsed(process, pending.id) {
                        out.push(Choice::Step(id, request));
                    }
                }
            }
            let cancels = self.state.budget.cancels > 0
                && self.config.actors[process].cancellable
                && pending.main
                && !pending.orphan;
            if cancels {
                out.push(Choice::Cancel(id, request));
            }
        }
    }

    /// Returns whether a sleep has elapsed.
    fn has_sleep_elapsed(&self, process: usize, request: u32) -> bool {
        let now = self.db.now_micros();
        self.state
            .timers
            .iter()
            .find(|timer| usize::from(timer.process) == process && timer.request == request)
            .is_none_or(|timer| timer.due <= now)
    }

    fn server_event_choices(&mut self, out: &mut Vec<Choice>) {
        self.server_events.clear();
        self.db.pending(&mut self.server_events);
        let base = self.config.first_session;
        let to_local = |session: SessionId| SessionId(session.0 - base);
        out.extend(self.server_events.iter().map(|internal| match internal {
            ServerEvent::Resume(session) => Choice::Resume(to_local(*session)),
            ServerEvent::Continue(session) => Choice::Continue(to_local(*session)),
            ServerEvent::Route(session, backend) => Choice::Route(to_local(*session), *backend),
            ServerEvent::Deadlock(session) => Choice::Deadlock(to_local(*session)),
            ServerEvent::Expire(session) => Choice::Expire(to_local(*session)),
        }));
    }

    pub(crate) fn connection_choices(&self, out: &mut Vec<Choice>) {
        if self.state.disconnected == 0 && self.state.budget.kills == 0 {
            return;
        }
        for (at, conn) in self.state.connections.iter().enumerate() {
            let id = SessionId(at as u8);
            if conn.client == ClientState::Open && self.state.budget.kills == 0 {
                continue;
            }
            let server = self.server_id(at);
            if self.db.is_terminated(server) {
                continue;
            }
            if conn.late.is_some() {
                out.push(Choice::RunLate(id));
                continue;
            }
            let process = usize::from(conn.process);
            let alive = self.state.processes[process].phase == Phase::Running;
            match conn.client {
                ClientState::Open if alive => out.push(Choice::Kill(id)),
                ClientState::Open | ClientState::Reserved => {}
                // A server detects a disconnect only between statements.
                ClientState::Lost | ClientState::Closed => {
                    if !self.db.is_busy(server) && !self.has_orphan(process, at) {
                        out.push(Choice::DetectDisconnect(id));
                    }
                }
            }
        }
    }

    /// Returns whether a statement is still in flight on a session that its process has closed.
    pub(super) fn has_orphan(&self, process: usize, conn: usize) -> bool {
        self.state.processes[process].phase == Phase::Running
            && self.state.connections[conn].client == ClientState::Closed
            && self.node(process).pending.iter().any(|pending| {
                matches!(pending.action, Action::Run(local, _) if self.find_connection(process, local) == conn)
            })
    }
}
