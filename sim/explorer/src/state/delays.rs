//! The default order of the inputs of external programs, and the delays that depart from it.
//!
//! Each order of its inputs is a history for which a program must run again. So an instance gets
//! the reply to its oldest request that is not waiting for a lock, and a notification only while it
//! has no such request. Time passes only when nothing can run, up to the next timer. Two things cost
//! one delay each (Emmi, Qadeer and Rakamarić, "Delay-bounded scheduling", POPL 2011):
//!
//! * Any other input.
//! * A *pause*: time passes although a process could run. If its own timer fires meanwhile, the
//!   pause is a *slow reply*.
//!
//! A pause exists only if something can notice it, and ends where that happens: at a deadline or a
//! timeout in the database, at a timer of a program, or at a length that a program or a statement
//! measures. Otherwise the interleavings of different processes cost nothing.
//!
//! No kind needs a choice of its own, so schedules and replays do not know of them. A pause
//! begins with an advance, which every reduction takes to conflict with everything. Between two
//! advances, the steps of other processes can only enable the choices of a process.

use rowlock_model::client_action::ClientAction;
use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};

use super::choices::is_work;
use super::global::{Budget, GlobalState, Phase, ProcessState};
use super::learned::Fact;
use super::object::Fault;
use super::programs::START_REQUEST;
use super::stops::MARGIN_MICROS;
use super::trie::{Action, Pending};
use crate::program::TimeUse;
use crate::runtime::Wake;

/// Converts microseconds to steps of the time grid, of which a [`Pause`] has room for 30 bits.
pub(crate) fn grid_steps(micros: u64) -> u32 {
    (micros / TIME_GRID as u64).min(u64::from(u32::MAX >> 2)) as u32
}

/// Returns the shortest advance on the grid that is longer than `micros`.
fn past_on_grid(micros: i64) -> i64 {
    (micros / TIME_GRID + 1) * TIME_GRID
}

/// Whether a process is paused, whether it may resume, and for how much longer it may stay paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Pause(pub(super) u32);

impl Pause {
    fn new(steps_left: u32, may_resume: bool) -> Pause {
        Pause(steps_left << 2 | u32::from(may_resume || steps_left == 0) << 1 | 1)
    }

    pub(crate) fn is_paused(self) -> bool {
        self.0 != 0
    }

    /// Returns whether the process is paused and may not resume yet.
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
    /// A deadline in the database has passed, or a pause has its greatest length.
    Deadline,
}

impl GlobalState {
    /// Sets the number of delays that a run from the current state may use.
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

    /// Returns whether a pause of any length may change a key or a number that is computed from the
    /// time, or a comparison whose deadline is unknown.
    pub(crate) fn is_time_measured(&self) -> bool {
        let statements = self.db.usage_summary().time_uses;
        let measures = |program: &TimeUse| {
            program.measures_time || (program.sends_times && statements.inspects_timestamps)
        };
        statements.inspects_clock || self.config.time_use.iter().any(measures)
    }

    fn is_timeout_of(&self, process: usize, wake: Wake) -> bool {
        self.time_use(process).timeouts.contains(&wake.wait)
    }

    /// Returns whether the timer of a program can fire now. It overtakes a reply only during a pause.
    pub(super) fn may_wake(&self, process: usize, wake: Wake) -> bool {
        let now = self.program_time(process);
        if self.outstanding(process).next().is_none() {
            return wake.due <= now;
        }
        wake.due == now && self.pause(process).is_paused() && self.is_timeout_of(process, wake)
    }

    /// Returns the timer of a program, if this request is that timer and would overtake a reply.
    fn timeout_of(&self, process: usize, request: u32) -> Option<Wake> {
        let (id, wake) = self.wake_of(process)?;
        (id == request && self.outstanding(process).next().is_some()).then_some(wake)
    }

    /// Returns whether performing this request of a process departs from the default order.
    fn is_delay(&self, process: usize, request: u32) -> bool {
        let node = self.node(process);
        if node.sole_request == Some(request) || !self.config.actors[process].is_external {
            return false;
        }
        let is_free = |pending: &Pending| {
            let action = &pending.action;
            matches!(
                action,
                Action::Local(ClientAction::Choose(_) | ClientAction::Receive(_)) | Action::Wake(_)
            )
        };
        // The program has already done these things when it sends its other requests.
        let is_past = |pending: &Pending| {
            let action = &pending.action;
            matches!(
                action,
                Action::Local(ClientAction::Choose(_) | ClientAction::Report(_))
            )
        };
        let first = self.outstanding(process).min_by_key(|p| !is_past(p));
        first.is_some_and(|first| first.id != request)
            && node.find(request).is_some_and(|(_, p)| !is_free(p))
    }

    /// Returns whether `cost` more delays are within the bound, and records if they are not.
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
            Choice::Step(_, request) if self.timeout_of(process, request.0).is_some() => true,
            Choice::Step(..) if pause.is_held() => false,
            // Only a program that measures its time can tell a slow first step from a late start.
            Choice::Step(..) if pause.is_paused() && self.late_start(process).is_some() => {
                self.time_use(process).measures_time
            }
            Choice::Step(_, request) if self.is_delay(process, request.0) => self.can_afford(1),
            Choice::LoseConnection(_, request, _) if self.is_delay(process, request.0) => false,
            // A fault during a pause has the effect of one at its start.
            Choice::Crash(_)
            | Choice::Kill(_)
            | Choice::LoseConnection(..)
            | Choice::Cancel(..) => !pause.is_paused(),
            _ => true,
        }
    }

    /// Reduces the choices from `out[start]` on to those within the bound on delays, and appends the
    /// late starts. Returns the advance of the clock that the programs allow, if any.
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

    /// Moves the steps of the only program that is about to report an event to the end of `choices`,
    /// if it is or can be paused. The loss of a lease shows when two are about to, and a depth-first
    /// search would otherwise try every later pause and every earlier resumption first.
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
        let cost = self.cost_of_pausing(pausing);
        if cost > self.state.budget.delays && self.findings.has_more_delays {
            return None;
        }
        let (by, _) = self.next_target(pausing)?;
        self.can_afford(cost).then_some(Choice::Advance(by))
    }

    /// Returns the processes that would begin a pause if time passed although `enabled` could happen,
    /// or `None` if time cannot pass.
    fn processes_to_pause(&self, enabled: &[Choice]) -> Option<Vec<usize>> {
        // The steps that a cut-off process would have taken in that time are unknown.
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
            // A request may arrive at any time while a server's other requests are asleep.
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

    /// Returns the number of delays for pausing these processes. Those that have not started can
    /// start later at no further cost, so that one delay lets another instance take over a lease.
    fn cost_of_pausing(&self, pausing: &[usize]) -> u32 {
        let started = pausing
            .iter()
            .filter(|process| !self.is_at_start(**process));
        (started.count() as u32).max(u32::from(!pausing.is_empty()))
    }

    /// Returns the time until the first timer that matters once the processes in `pausing` are paused too.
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
                // The timers of pools and frameworks are not worth a pause.
                () if awaits_reply => self.is_timeout_of(process, wake),
                () => !is_paused,
            };
            Some(wake.due - self.program_time(process)).filter(|wait| matters && *wait > 0)
        };
        (0..self.state.processes.len()).filter_map(wait).min()
    }

    /// Returns the next advance of the clock once the processes in `pausing` are paused too. It is a
    /// multiple of the grid, so that no sleep is shorter than it should be.
    fn next_target(&mut self, pausing: &[usize]) -> Option<(i64, Target)> {
        let pauses = self.state.processes.iter().map(|process| process.pause);
        let max_delay = self.max_delay_micros();
        let left = pauses.filter(|pause| pause.is_paused());
        let left = left.map(|pause| i64::from(pause.steps_left()) * TIME_GRID);
        let limit = left.chain(pausing.first().map(|_| max_delay)).min();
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
            // Any statement can be made to fail that way, so it would say nothing about the programs.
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

    /// Returns whether a pause is extended to its greatest length, in case it matters at an unknown time.
    fn tries_longest_pause(&self) -> bool {
        self.config.has_longest_pauses && self.is_time_measured()
    }

    pub(crate) fn max_delay_micros(&self) -> i64 {
        i64::from(self.config.max_delay_steps) * TIME_GRID
    }

    /// Returns whether an advance makes a statement exceed a timeout that no client has set.
    fn reaches_default_timeout(&mut self, by: i64) -> bool {
        let end = self.db.now_micros() + by;
        self.db.next_timeout().is_none_or(|at| at > end) && self.has_overdue_statement(end)
    }

    /// Returns the ascending advances of up to `horizon` that pass a deadline, if they matter because
    /// a process is paused or a statement waits. `limit` is the time that the longest pause has left.
    fn stops(&mut self, horizon: i64, limit: Option<i64>) -> Vec<i64> {
        let now = self.db.now_micros();
        let mut stops = Vec::new();
        if limit.is_some() || self.state.connections.iter().any(|c| c.in_flight.is_some()) {
            self.db.deadlines(&mut stops);
        }
        if let Some(limit) = limit.filter(|_| self.is_time_measured()) {
            if self.db.usage_summary().time_uses.inspects_clock {
                // A clock experiment reports the first millisecond after a change.
                let found = self.deadlines_by_experiment();
                stops.extend(found.into_iter().map(|at| at - MARGIN_MICROS));
            }
            // A program that rounds its clock to seconds needs one more to see a deadline pass.
            let since = now + limit - self.max_delay_micros() + 1_000_000 - MARGIN_MICROS;
            let lengths = self
                .config
                .time_use
                .iter()
                .flat_map(|time_use| &time_use.limits);
            stops.extend(lengths.map(|micros| since + micros));
        }
        // A time that has just been stored is no sign of a lease.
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

    /// Accounts for an advance by `by` in the pauses. Returns whether
    /// it is one that the programs allow, which needs neither a sleep of a script nor clock budget.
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
        // A schedule that is replayed may have any advance.
        let is_own = (next.is_some_and(|(next, _)| next == by) && cost <= budget.delays)
            || (budget.clock == 0 && !self.ends_sleep(Choice::Advance(by)));
        let target = next.filter(|_| is_own).map(|(_, target)| target);
        if is_own {
            budget.delays = budget.delays.saturating_sub(cost);
        } else {
            pausing.clear();
        }
        let steps = grid_steps(by.unsigned_abs());
        self.set_budget(budget);
        for process in 0..self.state.processes.len() {
            let left = match self.pause(process) {
                pause if pause.is_paused() => pause.steps_left(),
                _ if pausing.contains(&process) => self.config.max_delay_steps,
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

    /// Ends the pause of a process that performs a request, and charges a delay if that is one. A slow
    /// reply lasts until the program reacts to a timer.
    pub(super) fn begin_step(&mut self, process: usize, request: u32) {
        if self
            .timeout_of(process, request)
            .is_none_or(|wake| !wake.is_silent)
        {
            self.set_pause(process, Pause::default());
        }
        let may_depart = request != START_REQUEST && self.state.budget.delays > 0;
        if may_depart && self.is_delay(process, request) {
            self.spend_budget(Some(Fault::Delay), |budget| &mut budget.delays);
        }
    }

    /// Lets paused processes resume after a step of another one, unless that only repeats itself and
    /// has left the committed state at the version `committed`.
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
            let pause = self.pause(process);
            if pause.is_held() {
                self.set_pause(process, Pause::new(pause.steps_left(), true));
            }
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
