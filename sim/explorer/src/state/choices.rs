//! Which choices there are in a state of the world.

use rowlock_model::schedule::{Choice, Loss, ProcessId, RequestId, SessionId};

use super::global::{ClientState, GlobalState, Phase};
use super::trie::Action;
use rowlock_engine::database::ServerEvent;

/// How long after a deadline the clock also stops, in microseconds: far enough that `<` and `<=`
/// agree and that a live server can be shown the same, near enough that nothing else is due.
pub(crate) const JUST_AFTER_MICROS: i64 = 1_000;

/// Whether a choice carries work forward; the others are faults and time, which need not happen.
pub(crate) fn is_work(choice: Choice) -> bool {
    matches!(
        choice,
        Choice::Step(..)
            | Choice::Resume(_)
            | Choice::Continue(_)
            | Choice::Route(..)
            | Choice::Deadlock(_)
            | Choice::Expire(_)
            | Choice::Notice(_)
            | Choice::Late(_)
    )
}

/// Whether a choice is a fault that a bound counts, time aside.
pub(crate) fn is_fault(choice: Choice) -> bool {
    matches!(
        choice,
        Choice::Crash(_) | Choice::Kill(_) | Choice::Lose(..) | Choice::Cancel(..)
    )
}

impl GlobalState {
    /// Appends every choice that the present state allows, in a fixed order. Returns whether one
    /// of them carries work forward.
    pub(crate) fn choices(&mut self, out: &mut Vec<Choice>) -> bool {
        let start = out.len();
        let is_plain =
            self.budget.losses == 0 && self.budget.cancels == 0 && self.has_one_session_each();
        let crashes = self.budget.crashes > 0;
        for (process, state) in self.processes.iter().enumerate() {
            if state.phase != Phase::Running {
                continue;
            }
            let id = ProcessId(process as u8);
            match state.sole_request {
                Some(request) if is_plain => {
                    if self.connections[process].in_flight.is_none() {
                        out.push(Choice::Step(id, RequestId(request)));
                    }
                }
                _ => self.request_choices(process, out),
            }
            if crashes {
                out.push(Choice::Crash(id));
            }
        }
        self.server_event_choices(out);
        self.connection_choices(out);
        let work = out[start..].iter().any(|choice| is_work(*choice));
        if self.budget.clock > 0 {
            self.clock_choices(out);
        }
        work
    }

    /// What may become of each request that a running process has made.
    #[inline(never)]
    fn request_choices(&self, process: usize, out: &mut Vec<Choice>) {
        let id = ProcessId(process as u8);
        for pending in &self.node(process).pending {
            let request = RequestId(pending.id);
            match &pending.action {
                Action::Run(local, _) => {
                    let at = self.find_connection(process, *local);
                    let conn = &self.connections[at];
                    if conn.in_flight.is_some() {
                        // Sent already.
                    } else {
                        out.push(Choice::Step(id, request));
                        let lossy = self.budget.losses > 0
                            && !pending.orphan
                            && conn.client == ClientState::Open
                            && !self.db.is_terminated(self.server_id(at));
                        if lossy {
                            for loss in [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning] {
                                out.push(Choice::Lose(id, request, loss));
                            }
                        }
                    }
                }
                Action::Connect => out.push(Choice::Step(id, request)),
                Action::Sleep(_) => {
                    if self.has_sleep_elapsed(process, pending.id) {
                        out.push(Choice::Step(id, request));
                    }
                }
            }
            let cancels = self.budget.cancels > 0
                && self.actors[process].cancellable
                && pending.main
                && !pending.orphan;
            if cancels {
                out.push(Choice::Cancel(id, request));
            }
        }
    }

    /// Whether a sleep is over.
    fn has_sleep_elapsed(&self, process: usize, request: u32) -> bool {
        let now = self.db.now_micros();
        self.timers
            .iter()
            .find(|timer| usize::from(timer.process) == process && timer.request == request)
            .is_none_or(|timer| timer.due <= now)
    }

    fn server_event_choices(&mut self, out: &mut Vec<Choice>) {
        self.server_events.clear();
        self.db.pending(&mut self.server_events);
        let base = self.first_session;
        let to_local = |session: SessionId| SessionId(session.0 - base);
        out.extend(self.server_events.iter().map(|internal| match internal {
            ServerEvent::Resume(session) => Choice::Resume(to_local(*session)),
            ServerEvent::Continue(session) => Choice::Continue(to_local(*session)),
            ServerEvent::Route(session, backend) => Choice::Route(to_local(*session), *backend),
            ServerEvent::Deadlock(session) => Choice::Deadlock(to_local(*session)),
            ServerEvent::Expire(session) => Choice::Expire(to_local(*session)),
        }));
    }

    fn connection_choices(&self, out: &mut Vec<Choice>) {
        if self.disconnected == 0 && self.budget.kills == 0 {
            return;
        }
        for (at, conn) in self.connections.iter().enumerate() {
            let id = SessionId(at as u8);
            if conn.client == ClientState::Open && self.budget.kills == 0 {
                continue;
            }
            let server = self.server_id(at);
            if self.db.is_terminated(server) {
                continue;
            }
            if conn.late.is_some() {
                out.push(Choice::Late(id));
                continue;
            }
            let process = usize::from(conn.process);
            let alive = self.processes[process].phase == Phase::Running;
            match conn.client {
                ClientState::Open if alive => out.push(Choice::Kill(id)),
                ClientState::Open => {}
                // A server looks at its client only between two statements.
                ClientState::Lost | ClientState::Closed => {
                    if !self.db.is_busy(server) && !self.has_orphan(process, at) {
                        out.push(Choice::Notice(id));
                    }
                }
            }
        }
    }

    /// Whether a statement is still on its way on a session that its process has closed.
    fn has_orphan(&self, process: usize, conn: usize) -> bool {
        self.processes[process].phase == Phase::Running
            && self.connections[conn].client == ClientState::Closed
            && self.node(process).pending.iter().any(|pending| {
                matches!(pending.action, Action::Run(local, _) if self.find_connection(process, local) == conn)
            })
    }

    /// The clock may move to any instant at which something changes: the end of a sleep, a
    /// deadline in the server, the moment at which a process whose clock is off believes that the
    /// deadline has come; and just after a deadline.
    #[inline(never)]
    fn clock_choices(&self, out: &mut Vec<Choice>) {
        if self.processes.iter().all(|p| p.phase != Phase::Running) {
            return;
        }
        let now = self.db.now_micros();
        let mut times: Vec<i64> = self.timers.iter().map(|timer| timer.due).collect();
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        for deadline in deadlines {
            let skews = self
                .actors
                .iter()
                .zip(&self.processes)
                .filter(|(_, process)| process.phase == Phase::Running)
                .map(|(actor, _)| actor.skew_micros);
            for skew in skews.chain([0]) {
                let at = deadline - skew;
                times.extend([at, at + JUST_AFTER_MICROS]);
            }
        }
        times.retain(|time| *time > now);
        times.sort_unstable();
        times.dedup();
        out.extend(times.into_iter().map(|at| Choice::Advance(at - now)));
    }
}
