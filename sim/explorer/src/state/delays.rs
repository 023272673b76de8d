//! The default order in which an external program receives its inputs, and the *delays* that
//! deviate from that order.
//!
//! Each new order of inputs requires running the program again, which is expensive, so the search
//! limits these orders. By default, an instance of a program gets the reply to its oldest request
//! that is not waiting for a lock, and gets a notification only while it has no such request. Time
//! passes only when nothing can run, and only up to the next timer. Each of the following counts as
//! one delay, and `Bounds::delays` limits their number per run (Emmi, Qadeer and Rakamarić,
//! "Delay-bounded scheduling", POPL 2011):
//!
//! * Any other input, such as a reply that overtakes an older one on another connection. The
//!   overtaken statement is then *held back*: it leaves the default order, so further inputs pass it
//!   without another delay, and it can run after any of them.
//! * A *pause*: time passes although a process could run, as in a long garbage collection. If the
//!   process's own timer fires during the pause, the pause represents a *slow reply*, and the
//!   slow statement is held back from then on.
//!
//! A pause is explored only if it can affect something, and ends at the time at which it does: at a
//! deadline (such as the end of a lease) or a timeout in the database, at a timer of a program, or
//! after a duration that a program or a statement tests for. Interleaving the steps of different
//! processes never counts as a delay.
//!
//! Delays are expressed with the ordinary `Step` and `Advance` choices, so schedules and replays
//! need no special events for them. The reductions remain sound for two reasons. A pause begins
//! with a clock advance, which every reduction treats as conflicting with all steps. Between two
//! advances, the steps of other processes can enable the choices of a process, but never disable
//! them.

use rowlock_model::client_action::ClientAction;
use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};

use super::choices::is_work;
use super::global::{Budget, Connection, GlobalState, Phase, ProcessState};
use super::learned::Fact;
use super::object::Fault;
use super::programs::START_REQUEST;
use super::stops::MARGIN_MICROS;
use super::trie::{Action, Pending};
use crate::program::TimeUse;
use crate::runtime::{TimerKind, Wake};

/// Converts microseconds to units of `TIME_GRID` (10 ms), rounding down. The result is capped to
/// the 30 bits in which a [`Pause`] stores it.
pub(crate) fn grid_steps(micros: u64) -> u32 {
    (micros / TIME_GRID as u64).min(u64::from(u32::MAX >> 2)) as u32
}

/// Returns the smallest multiple of `TIME_GRID` (10 ms) that is greater than `micros`.
fn past_on_grid(micros: i64) -> i64 {
    (micros / TIME_GRID + 1) * TIME_GRID
}

/// The pause of a process, during which it takes no step while the clock advances. The value 0
/// means that it is not paused. Otherwise bit 0 is set, bit 1 says whether the process may resume
/// now, and the other bits are the longest time that it may stay paused, in units of `TIME_GRID`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Pause(pub(super) u32);

impl Pause {
    fn new(steps_left: u32, may_resume: bool) -> Pause {
        Pause(steps_left << 2 | u32::from(may_resume || steps_left == 0) << 1 | 1)
    }

    pub(crate) fn is_paused(self) -> bool {
        self.0 != 0
    }

    /// Returns whether the process is paused and may not resume yet. That is the case after the
    /// clock has advanced to a program's timer, until another process has made progress. Resuming
    /// before that would make the pause pointless.
    fn is_held(self) -> bool {
        self.0 & 3 == 1
    }

    fn steps_left(self) -> u32 {
        self.0 >> 2
    }
}

/// The reason why the clock stops at the end of an advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    /// The timer of a program is due.
    Timer,
    /// A deadline, such as the end of a lease or of a server timeout, has passed, or a process has
    /// been paused for the longest time allowed.
    Deadline,
}

impl GlobalState {
    /// Sets the number of delays (pauses of a program, or inputs out of their default order) that a
    /// run from the current state may use.
    pub(crate) fn set_delays(&mut self, delays: u32) {
        if delays > 0 {
            self.learned.learn(Fact::Slept);
        }
        self.set_budget(Budget {
            delays,
            ..self.state.budget
        });
    }

    fn pause(&self, process: usize) -> Pause {
        self.state.processes[process].pause
    }

    fn set_pause(&mut self, process: usize, pause: Pause) {
        let old = self.state.processes[process];
        if old.pause != pause {
            self.set_process(process, ProcessState { pause, ..old });
        }
    }

    fn time_use(&self, process: usize) -> &TimeUse {
        &self.config.time_use[self.config.actors[process].trie]
    }

    /// Returns whether a program or a statement computes with the time, for example to derive a key
    /// or a number from it, or to make a comparison whose deadline Rowlock cannot derive. A pause
    /// of any length may then change the outcome, and not only one that passes a known deadline.
    pub(crate) fn is_time_measured(&self) -> bool {
        let statements = self.db.usage_summary().time_uses;
        let measures = |program: &TimeUse| {
            program.measures_time || (program.sends_times && statements.inspects_timestamps)
        };
        statements.inspects_clock || self.config.time_use.iter().any(measures)
    }

    /// Returns whether a timer of a program is a timeout that the program handles, so that it may fire
    /// before the reply for which the program waits.
    pub(crate) fn is_timeout_of(&self, process: usize, wake: Wake) -> bool {
        self.time_use(process).timeouts.contains(&wake.wait)
    }

    /// Returns whether the timer of a program can fire now. If the program has no request that
    /// could complete, the timer only needs to be due. Otherwise it would fire before a reply
    /// arrives. That is allowed only at exactly its due time, while the program is paused, and if
    /// the program is known to handle such a timeout instead of failing.
    pub(super) fn may_wake(&self, process: usize, wake: Wake) -> bool {
        let now = self.program_time(process);
        if self.outstanding(process).next().is_none() {
            return wake.due <= now;
        }
        wake.due == now && self.pause(process).is_paused() && self.is_timeout_of(process, wake)
    }

    /// Returns the timer of a program if `request` is the wait for that timer, and the program also
    /// has a request that could complete. Firing the timer first then acts as a client-side
    /// timeout.
    fn timeout_of(&self, process: usize, request: u32) -> Option<Wake> {
        let (id, wake) = self.wake_of(process)?;
        (id == request && self.outstanding(process).next().is_some()).then_some(wake)
    }

    /// Returns whether the last silent timer during a slow reply can fire now. The clock has stopped
    /// here only so that the reply can follow that timer, so the reply must wait for it. So must the
    /// clock: the program gets that timer before a later reply in any case, so passing over it would
    /// only repeat the same runs with a schedule that omits the timer.
    fn is_last_silent_timer_due(&self, process: usize) -> bool {
        self.wake_of(process).is_some_and(|(_, wake)| {
            wake.kind == TimerKind::LastSilent
                && self.outstanding(process).next().is_some()
                && self.may_wake(process, wake)
        })
    }

    /// Returns whether performing `request` now counts as a delay.
    fn is_delay(&self, process: usize, request: u32) -> bool {
        self.overtaken_by(process, request).is_some()
    }

    /// Returns the request that is next in the default order, if `request` overtakes it by being
    /// performed now. By default, an external program's oldest request that can complete is performed
    /// first. A statement that is held back has left that order, so nothing overtakes it. Timers,
    /// cancellations, nondeterministic choices and incoming HTTP requests overtake nothing.
    fn overtaken_by(&self, process: usize, request: u32) -> Option<&Pending> {
        let node = self.node(process);
        if node.sole_request == Some(request) || !self.config.actors[process].is_external {
            return None;
        }
        let is_free = |pending: &Pending| {
            let action = &pending.action;
            matches!(
                action,
                Action::Local(ClientAction::Choose(_) | ClientAction::Receive(_))
                    | Action::Wake(_)
                    | Action::Cancel(_)
            )
        };
        // A program has already made its nondeterministic choices and reported its events by the
        // time that it sends its other requests, so these come first in the default order.
        let is_past = |pending: &Pending| {
            let action = &pending.action;
            matches!(
                action,
                Action::Local(ClientAction::Choose(_) | ClientAction::Report(_))
            )
        };
        let candidates = self.outstanding(process);
        let candidates = candidates.filter(|p| p.id == request || !self.is_held_back(process, p));
        let first = candidates.min_by_key(|p| !is_past(p))?;
        let overtakes = first.id != request && node.find(request).is_some_and(|(_, p)| !is_free(p));
        overtakes.then_some(first)
    }

    /// Returns the index of the connection on which a pending request is sent, if it is a statement.
    fn connection_of(&self, process: usize, pending: &Pending) -> Option<usize> {
        match pending.action {
            Action::Run(local, _) => Some(self.find_connection(process, local)),
            _ => None,
        }
    }

    fn is_held_back(&self, process: usize, pending: &Pending) -> bool {
        let conn = self.connection_of(process, pending);
        conn.is_some_and(|conn| self.state.connections[conn].is_held_back)
    }

    /// Holds back the statement of a connection until it is answered.
    fn hold_back(&mut self, conn: usize) {
        let held = Connection {
            is_held_back: true,
            ..self.state.connections[conn]
        };
        self.set_connection(conn, held);
    }

    /// Ends the pause of a program that reacts to a timer during a slow reply. That pause has used a
    /// delay already, so the slow statement is held back without another. A retry on a second
    /// connection, for example, can then run before it.
    fn time_out(&mut self, process: usize) {
        self.set_pause(process, Pause::default());
        let connection = |pending| self.connection_of(process, pending);
        let slow = self.outstanding(process).find_map(connection);
        if let Some(conn) = slow {
            self.hold_back(conn);
        }
    }

    /// Returns whether the run may use `cost` more delays. If not, records in `has_more_delays`
    /// that the bound has limited the search.
    fn can_afford(&mut self, cost: u32) -> bool {
        let can_afford = cost <= self.state.budget.delays;
        self.findings.has_more_delays |= !can_afford;
        can_afford
    }

    fn is_within_delays(&mut self, choice: Choice) -> bool {
        let running = |process: &usize| self.state.processes[*process].phase == Phase::Running;
        let Some(process) = self.process_of(choice).filter(running) else {
            return true;
        };
        let pause = self.pause(process);
        match choice {
            // A blocked statement reacts to its cancellation at once, so the program's later
            // statements cannot release the lock in time.
            Choice::Step(..) if self.has_canceled_wait(process) => false,
            Choice::Step(_, request) if self.timeout_of(process, request.0).is_some() => true,
            Choice::Step(..) if pause.is_held() || self.is_last_silent_timer_due(process) => false,
            // A program that is paused before its first step can either take that step late or
            // start afresh now. The two differ only if it measures elapsed time or sends the time of
            // its start in that step, so otherwise only the late start is explored.
            Choice::Step(..) if pause.is_paused() && self.late_start(process).is_some() => {
                let time_use = self.time_use(process);
                time_use.measures_time || time_use.starts_with_time
            }
            Choice::Step(_, request) if self.is_delay(process, request.0) => self.can_afford(1),
            Choice::LoseConnection(_, request, _) if self.is_delay(process, request.0) => false,
            // A fault during a pause has the same effect as one just before the pause, which is
            // explored anyway.
            Choice::Crash(_)
            | Choice::Kill(_)
            | Choice::LoseConnection(..)
            | Choice::Cancel(..) => !pause.is_paused(),
            _ => true,
        }
    }

    /// Removes the choices from `out[start..]` that the bound on delays or a current pause rules
    /// out. Appends a late start for each paused program that has not taken its first step and may
    /// resume. Returns the next clock advance that the programs' timers and pauses allow, if there
    /// is one.
    #[inline(never)]
    pub(super) fn bound_delays(&mut self, out: &mut Vec<Choice>, start: usize) -> Option<Choice> {
        let pausing = self.processes_to_pause(&out[start..]);
        let mut enabled = out.split_off(start);
        enabled.retain(|choice| self.is_within_delays(*choice));
        out.append(&mut enabled);
        let resumable = |p: &usize| self.pause(*p).is_paused() && !self.pause(*p).is_held();
        let resumable = (0..self.state.processes.len()).filter(resumable);
        out.extend(resumable.filter_map(|process| self.late_start(process)));
        self.affordable_advance(&pausing?)
    }

    /// A heuristic for the order of exploration. If exactly one program is about to report an
    /// event, such as "job handled", and it is paused or can still be paused, moves its choices to
    /// the end of `choices`.
    ///
    /// An expired lease shows up as two programs that report the same event. Holding back the first
    /// one reaches that state quickly. A depth-first search would otherwise first try every later
    /// pause and every earlier end of the pause.
    #[inline(never)]
    pub(super) fn postpone_event(&self, choices: &mut [Choice]) {
        let is_report = |p: &Pending| matches!(p.action, Action::Local(ClientAction::Report(_)));
        let reports =
            |at: &usize| self.is_running_program(*at) && self.outstanding(*at).any(is_report);
        let mut reporters = (0..self.state.processes.len()).filter(reports);
        if let (Some(process), None) = (reporters.next(), reporters.next())
            && (self.state.budget.delays > 0 || self.pause(process).is_paused())
        {
            choices.sort_by_key(|choice| self.process_of(*choice) == Some(process));
        }
    }

    fn affordable_advance(&mut self, pausing: &[usize]) -> Option<Choice> {
        if (0..self.state.processes.len()).any(|process| self.is_last_silent_timer_due(process)) {
            return None;
        }
        let cost = self.cost_of_pausing(pausing);
        if cost > self.state.budget.delays && self.findings.has_more_delays {
            return None;
        }
        let (by, _) = self.next_target(pausing)?;
        self.can_afford(cost).then_some(Choice::Advance(by))
    }

    /// Returns the processes that would have to be paused for the clock to advance now, because
    /// they have a step among the `enabled` choices and are not paused yet. Returns `None` if the
    /// clock may not advance, for example because the server can resume a statement.
    fn processes_to_pause(&self, enabled: &[Choice]) -> Option<Vec<usize>> {
        // If Rowlock has stopped following a program, it is unknown what that program would do
        // while the time passes.
        if (0..self.state.processes.len()).any(|process| self.is_cut_off(process)) {
            return None;
        }
        let mut pausing = Vec::new();
        for choice in enabled.iter().filter(|choice| is_work(**choice)) {
            let Choice::Step(ProcessId(process), RequestId(request)) = *choice else {
                return None;
            };
            let process = usize::from(process);
            let action = self.node(process).find(request).map(|(_, p)| &p.action);
            // While an HTTP server waits for a timer, its next HTTP request may arrive before or
            // after that timer. Letting time pass first therefore does not pause the server.
            let is_optional = matches!(action, Some(Action::Local(ClientAction::Receive(_))))
                && self.wake_of(process).is_some();
            if is_optional || self.pause(process).is_paused() || pausing.contains(&process) {
                continue;
            }
            if self.has_statement_in_flight(process) {
                return None;
            }
            pausing.push(process);
        }
        Some(pausing)
    }

    /// Returns the number of delays that pausing these processes counts as: one for each process
    /// that has taken a step, and at least one unless the list is empty. Processes that have not
    /// started add nothing, so one delay is enough to pause a worker until its lease expires and to
    /// start a second worker afterward.
    fn cost_of_pausing(&self, pausing: &[usize]) -> u32 {
        let started = pausing
            .iter()
            .filter(|process| !self.is_at_start(**process));
        (started.count() as u32).max(u32::from(!pausing.is_empty()))
    }

    /// Returns the microseconds until the next timer of a program at which the clock must stop,
    /// assuming that the processes in `pausing` are paused too.
    ///
    /// If no process is paused, that is the earliest future timer. Otherwise some timers are
    /// skipped: those marked `may_be_late`, those of a paused program that awaits no reply, and
    /// those of a program that awaits a reply unless it is known to handle them as timeouts.
    fn next_timer(&self, pausing: &[usize]) -> Option<i64> {
        let has_pause = self.has_pause() || !pausing.is_empty();
        let wait = |process: usize| {
            let (_, wake) = self.wake_of(process)?;
            let is_paused = self.pause(process).is_paused() || pausing.contains(&process);
            let awaits_reply =
                self.has_statement_in_flight(process) || self.outstanding(process).next().is_some();
            let matters = match () {
                () if !has_pause => true,
                () if wake.may_be_late => false,
                // While a program awaits a reply, only its timeouts matter. Its other timers, such
                // as those of pools and frameworks, do not justify a pause.
                () if awaits_reply => self.is_timeout_of(process, wake),
                () => !is_paused,
            };
            Some(wake.due - self.program_time(process)).filter(|wait| matters && *wait > 0)
        };
        (0..self.state.processes.len()).filter_map(wait).min()
    }

    /// Returns the microseconds until the first paused process must resume, assuming that the
    /// processes in `pausing` are paused too. Returns `None` if no process is paused.
    fn pause_limit(&self, pausing: &[usize]) -> Option<i64> {
        let pauses = self.state.processes.iter().map(|process| process.pause);
        let left = pauses.filter(|pause| pause.is_paused());
        let left = left.map(|pause| i64::from(pause.steps_left()) * TIME_GRID);
        left.chain(pausing.first().map(|_| self.longest_pause_micros()))
            .min()
    }

    /// Returns the length in microseconds of the next clock advance and the reason why it ends
    /// there, assuming that the processes in `pausing` are paused too. The length is a multiple of
    /// `TIME_GRID`, because a program sees only rounded times, and one of its sleeps could
    /// otherwise appear too short.
    fn next_target(&mut self, pausing: &[usize]) -> Option<(i64, Target)> {
        let max_delay = self.max_delay_micros();
        let limit = self.pause_limit(pausing);
        if limit == Some(0) {
            return None;
        }
        let timer = self.next_timer(pausing);
        let horizon = timer.into_iter().chain(limit).min();
        let stops = self.stops(horizon.unwrap_or(max_delay), limit);
        let deadline = match limit {
            Some(_) => stops.first().copied(),
            None => stops.iter().copied().find(|by| self.ends_a_wait(*by)),
        };
        match (deadline, timer) {
            // A long enough pause makes any blocked statement exceed the server's default timeout,
            // so that failure would not reveal a bug in the programs.
            (Some(by), _) if limit.is_some() && self.reaches_default_timeout(by) => None,
            (Some(by), _) => Some((by, Target::Deadline)),
            (_, Some(wait)) if limit.is_none_or(|limit| wait < limit) => {
                Some((wait, Target::Timer))
            }
            _ => Some((
                limit.filter(|_| self.tries_longest_pause())?,
                Target::Deadline,
            )),
        }
    }

    /// Returns whether the search also pauses a process for the longest time allowed. It does so if
    /// some code computes with the time, because that code may have a deadline that is not known.
    fn tries_longest_pause(&self) -> bool {
        self.config.has_longest_pauses && self.is_time_measured()
    }

    pub(crate) fn max_delay_micros(&self) -> i64 {
        i64::from(self.config.max_delay_steps) * TIME_GRID
    }

    pub(crate) fn longest_pause_micros(&self) -> i64 {
        i64::from(self.config.longest_pause_steps) * TIME_GRID
    }

    /// Appends the deadlines of code that computes with the time, which the server cannot derive. The
    /// known time limits of the programs count from the time `since`.
    pub(super) fn add_measured_deadlines(&mut self, since: i64, out: &mut Vec<i64>) {
        if self.db.usage_summary().time_uses.inspects_clock {
            // A clock experiment reports the first millisecond after a deadline.
            let found = self.deadlines_by_experiment();
            out.extend(found.into_iter().map(|at| at - MARGIN_MICROS));
        }
        // Add a second, which a program that rounds its clock to seconds needs to see the limit
        // pass.
        let since = since + 1_000_000 - MARGIN_MICROS;
        let uses = self.config.time_use.iter();
        let lengths = uses.flat_map(|time_use| &time_use.limits);
        out.extend(lengths.map(|micros| since + micros));
    }

    /// Returns whether an advance makes a statement exceed a timeout that no client has set.
    fn reaches_default_timeout(&mut self, by: i64) -> bool {
        let end = self.db.now_micros() + by;
        self.db.next_timeout().is_none_or(|at| at > end) && self.has_overdue_statement(end)
    }

    /// Returns the lengths of the clock advances that end just after a deadline, such as the end of
    /// a lease or a server timeout, in microseconds and in ascending order. Only deadlines less
    /// than `horizon` from now are included.
    ///
    /// `limit` is the time until the first paused process must resume, or `None` if no process is
    /// paused. Deadlines other than timeouts count only while a process is paused or a statement
    /// waits.
    fn stops(&mut self, horizon: i64, limit: Option<i64>) -> Vec<i64> {
        let now = self.db.now_micros();
        let mut stops = Vec::new();
        if limit.is_some() || self.state.connections.iter().any(|c| c.in_flight.is_some()) {
            self.db.deadlines(&mut stops);
        }
        if let Some(limit) = limit.filter(|_| self.is_time_measured()) {
            let oldest_pause = now + limit - self.longest_pause_micros();
            self.add_measured_deadlines(oldest_pause, &mut stops);
        }
        // Skip deadlines very close to now. They come from timestamps that have just been stored,
        // such as `updated_at = now()`, and not from leases.
        let first = if limit.is_some() && !self.tries_longest_pause() {
            now + 2 * TIME_GRID
        } else {
            now
        };
        stops.retain(|at| (first..now + horizon).contains(at));
        stops.extend(self.db.next_timeout().filter(|at| *at < now + horizon));
        for stop in &mut stops {
            *stop = past_on_grid(*stop - now);
        }
        stops.sort_unstable();
        stops.dedup();
        stops
    }

    /// Returns whether a timer of the server ends the wait of a statement within this time.
    fn ends_a_wait(&mut self, by: i64) -> bool {
        self.state.connections.iter().any(|c| c.in_flight.is_some())
            && !self.server_events_at(self.db.now_micros() + by).is_empty()
    }

    /// Updates the pauses and the remaining delays for a clock advance of `by` microseconds:
    /// processes that could have run begin a pause, and existing pauses have less time left.
    ///
    /// Returns whether the advance is one that the timers and pauses of external programs allow.
    /// Such an advance does not count against `Bounds::clock`. Any other advance begins no pause.
    pub(super) fn pass_time(&mut self, by: i64) -> bool {
        self.learned.learn(Fact::Slept);
        let mut enabled = Vec::new();
        self.work_choices(&mut enabled);
        let pausing = self.processes_to_pause(&enabled);
        let next = pausing
            .as_ref()
            .and_then(|pausing| self.next_target(pausing));
        let mut pausing = pausing.unwrap_or_default();
        let cost = self.cost_of_pausing(&pausing);
        let mut budget = self.state.budget;
        // A replayed schedule may contain an advance that the search would not choose. Attribute it
        // to the programs too, unless the clock budget or a script's sleep can account for it.
        let is_own = (next.is_some_and(|(next, _)| next == by) && cost <= budget.delays)
            || (budget.clock == 0 && !self.ends_sleep(Choice::Advance(by)));
        let target = next.filter(|_| is_own).map(|(_, target)| target);
        if is_own {
            budget.delays = budget.delays.saturating_sub(cost);
        } else {
            pausing.clear();
        }
        if !pausing.is_empty() {
            self.note_fault(&mut budget);
        }
        let steps = grid_steps(by.unsigned_abs());
        self.set_budget(budget);
        for process in 0..self.state.processes.len() {
            let left = match self.pause(process) {
                pause if pause.is_paused() => pause.steps_left(),
                _ if pausing.contains(&process) => self.config.longest_pause_steps,
                _ => continue,
            };
            let may_resume = target != Some(Target::Timer);
            self.set_pause(process, Pause::new(left.saturating_sub(steps), may_resume));
        }
        is_own
    }

    pub(crate) fn has_pause(&self) -> bool {
        self.state
            .processes
            .iter()
            .any(|process| process.pause.is_paused())
    }

    /// Updates the pause and the remaining delays before a process performs `request`. The request
    /// uses up a delay if it is out of the default order, and the statement that it overtakes is held
    /// back from then on.
    ///
    /// The request also ends the process's pause, unless it is a timer that fires while a reply is
    /// outstanding and to which the program does not react. The reply then stays delayed until a
    /// later timer, or may arrive now if this is the [last](TimerKind::LastSilent) such timer.
    pub(super) fn begin_step(&mut self, process: usize, request: u32) {
        self.effects.follows_pause = self.pause(process).is_paused();
        match self.timeout_of(process, request).map(|wake| wake.kind) {
            None => self.set_pause(process, Pause::default()),
            Some(TimerKind::Visible) => self.time_out(process),
            Some(TimerKind::Silent) => {}
            Some(TimerKind::LastSilent) => self.release(process),
        }
        let may_depart = request != START_REQUEST && self.state.budget.delays > 0;
        if may_depart && let Some(overtaken) = self.overtaken_by(process, request) {
            if let Some(conn) = self.connection_of(process, overtaken) {
                self.hold_back(conn);
            }
            self.spend_budget(Some(Fault::Delay), |budget| &mut budget.delays);
        }
    }

    /// Allows the paused processes to resume, now that another process has taken a step.
    /// `committed` is the version of the committed data before that step.
    ///
    /// A step does not count if it has committed nothing, and its process either is paused itself
    /// or only repeats an earlier step, as in a poll that finds no work.
    pub(super) fn note_progress(&mut self, committed: u64) {
        let Some(acting) = self.effects.process.map(usize::from) else {
            return;
        };
        let is_idle = self.pause(acting).is_paused()
            || (self.is_running_program(acting) && self.node(acting).is_repeating());
        if is_idle && self.db.committed_version() == committed {
            return;
        }
        for process in 0..self.state.processes.len() {
            self.release(process);
        }
    }

    /// Allows a process to resume, if it is paused.
    fn release(&mut self, process: usize) {
        let pause = self.pause(process);
        if pause.is_held() {
            self.set_pause(process, Pause::new(pause.steps_left(), true));
        }
    }

    /// Returns whether the bounds permit a choice, even if the search would not make it. For example,
    /// a pause may end where no deadline is known, but the clock may not pass the heartbeat of a
    /// program that is not paused.
    pub(crate) fn is_permitted(&mut self, choice: Choice) -> bool {
        let mut enabled = Vec::new();
        self.choices(&mut enabled);
        if enabled.contains(&choice) {
            return true;
        }
        match choice {
            Choice::Advance(..=0) => false,
            Choice::Advance(_) if self.state.budget.clock > 0 => true,
            Choice::Advance(by) => {
                enabled.clear();
                self.work_choices(&mut enabled);
                self.processes_to_pause(&enabled).is_some_and(|pausing| {
                    let limits = [self.pause_limit(&pausing), self.next_timer(&pausing)];
                    limits
                        .into_iter()
                        .flatten()
                        .all(|limit| by <= past_on_grid(limit))
                        && self.can_afford(self.cost_of_pausing(&pausing))
                })
            }
            _ if !self.is_possible(choice) => false,
            Choice::Step(process, request) if self.is_delay(process.0.into(), request.0) => {
                self.can_afford(1)
            }
            _ => true,
        }
    }

    /// Returns whether a choice can be applied, regardless of the bound on delays.
    pub(crate) fn is_possible(&mut self, choice: Choice) -> bool {
        let mut enabled = Vec::new();
        self.work_choices(&mut enabled);
        enabled.extend((0..self.state.processes.len()).filter_map(|p| self.late_start(p)));
        enabled.contains(&choice.uninterrupted())
    }
}
