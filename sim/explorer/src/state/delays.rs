//! The default order of the inputs of external programs, and the delays that depart from it.
//!
//! Each order of its inputs is a history for which a program must run again. So an instance gets
//! the reply to its oldest request that is not waiting for a lock, and a notification only while it
//! has no such request. Time passes only when nothing can run, up to the next timer. The *round* that
//! begins then is *routine* until some process does something new, and in a routine round the
//! programs run one after the other. Three things cost one delay each (Emmi, Qadeer and Rakamarić,
//! "Delay-bounded scheduling", POPL 2011):
//!
//! * Any other input.
//! * All other orders of a routine round.
//! * A *pause*, whatever its length: time passes although a process could go on. The process may
//!   resume once another has done something new, at a deadline, or after `max_delay`.
//!
//! Otherwise the interleavings of different processes cost nothing. A program has other inputs and
//! pauses only where it does something new, and no delays or faults once it merely repeats itself.
//! While all programs do that, no statement is preempted.
//!
//! No kind needs a choice of its own, so schedules and replays do not know of them. A pause
//! begins with an advance, which every reduction takes to conflict with everything. Between two
//! advances, the steps of other processes can only enable the choices of a process.

use std::hash::BuildHasher;

use rowlock_model::client_action::ClientAction;
use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};
use rustc_hash::FxBuildHasher;

use super::choices::is_work;
use super::global::{Budget, GlobalState, Phase, ProcessState};
use super::learned::{Fact, UnreachedDeadline};
use super::object::{ExplorerObject, Fault};
use super::programs::START_REQUEST;
use super::stops::MARGIN_MICROS;
use super::trie::{Action, Pending};
use crate::runtime::{Activity, Novelty};

/// For how many more periods of polling idle programs wait for deadlines in the database in one run. A
/// periodic job always has a next one. The fingerprint has room for three bits.
const WAITS_MAX: u8 = 7;

/// How far ahead such a deadline may be, in microseconds, unless a pause may be longer. Later ones are
/// mostly those of retention.
const WAIT_HORIZON: i64 = 3_600_000_000;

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

/// The process that takes the next step of a routine round by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    /// Whether the step is anything but the end of a sleep.
    is_request: bool,
    process: usize,
}

/// What the programs allow in a state, apart from the choices that are listed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Allowed {
    pub(super) advance: Option<Choice>,
    /// Whether the steps of some processes are left out because it is not their turn.
    pub(super) has_turns: bool,
}

/// The reason why the clock stops at the end of an advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    /// The timer of a program is due.
    Timer,
    /// A deadline in the database has passed, or a pause has its greatest length.
    Deadline,
    /// Idle programs poll again. The advance skips the polls in which they would find nothing.
    Polling(Awaited),
}

/// The event for which idle programs poll again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// The end of another program's sleep or pause.
    Sleeper,
    /// The expiry of the leases that the victim of a fault has left.
    Recovery,
    /// A deadline in the database, such as that of a retry, up to which they poll for this many steps.
    Deadline(u32),
}

/// The timers of the programs that are not paused.
#[derive(Default)]
struct Timers {
    /// The time until the first one, and whether its program only repeats itself.
    first: Option<(i64, bool)>,
    /// Whether some program has a timer that does not count, because it is idle.
    has_idle: bool,
    /// Whether such a program would miss rounds with effects if the clock skipped ahead.
    has_upkeep: bool,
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

    /// A script always does something new, and so does an end.
    fn novelty(&self, process: usize) -> Novelty {
        if self.is_running_program(process) {
            self.node(process).novelty()
        } else {
            Novelty::New
        }
    }

    fn is_repeating(&self, process: usize) -> bool {
        self.novelty(process) == Novelty::Repeating
    }

    fn is_new(&self, process: usize) -> bool {
        self.novelty(process) == Novelty::New
    }

    /// Returns whether all processes that are still running only repeat themselves.
    pub(crate) fn only_polls(&self) -> bool {
        let mut processes = self.state.processes.iter().enumerate();
        processes.all(|(at, process)| process.phase != Phase::Running || self.is_repeating(at))
    }

    /// Returns whether all enabled work is that of programs which are at most this novel, both before
    /// and after it.
    pub(super) fn stays_within(&mut self, novelty: Novelty, enabled: &[Choice]) -> bool {
        let work = || enabled.iter().copied().filter(|choice| is_work(*choice));
        let is_within = |global: &Self, choice| {
            global
                .process_of(choice)
                .is_some_and(|process| global.novelty(process) <= novelty)
        };
        if !self.config.has_programs || !work().all(|choice| is_within(self, choice)) {
            return false;
        }
        let effects = std::mem::take(&mut self.effects);
        let counters = self.counters;
        let tracks_footprints = std::mem::take(&mut self.config.tracks_footprints);
        let mark = self.mark();
        let stays_within = work().all(|choice| {
            // An error recurs when the search takes the step.
            let is_within = self.apply(choice).is_ok() && is_within(self, choice);
            self.undo_to(mark);
            is_within
        });
        self.effects = effects;
        self.counters = counters;
        self.config.tracks_footprints = tracks_footprints;
        stays_within
    }

    /// Returns the process whose turn it is, if the round is routine and several can take a step.
    /// All timers fire first, because any of them may end the routine.
    fn turn(&self, enabled: &[Choice]) -> Option<Turn> {
        if !self.state.budget.is_routine {
            return None;
        }
        let mut turns = Vec::new();
        for choice in enabled.iter().filter(|choice| is_work(**choice)) {
            let process = self.process_of(*choice)?;
            match *choice {
                _ if self.pause(process).is_held() => {}
                _ if self.is_new(process) => return None,
                Choice::Step(_, request) => turns.push(Turn {
                    is_request: self.wake_of(process).is_none_or(|(id, _)| id != request.0),
                    process,
                }),
                _ => {}
            }
        }
        let first = turns.iter().min().copied();
        first.filter(|first| turns.iter().any(|turn| turn.process != first.process))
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
                Action::Local(ClientAction::Choose(_) | ClientAction::Receive(_))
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

    fn is_within_delays(&mut self, choice: Choice, turn: Option<Turn>) -> bool {
        let running = |process: &usize| self.state.processes[*process].phase == Phase::Running;
        let Some(process) = self.process_of(choice).filter(running) else {
            return true;
        };
        let pause = self.pause(process);
        let is_repeating = self.is_repeating(process);
        match choice {
            Choice::Step(..) if pause.is_held() => false,
            // Only a program that measures its time can tell a slow first step from a late start.
            Choice::Step(..)
                if pause.is_paused()
                    && self.late_start(process).is_some()
                    && !self.config.programs_measure_time =>
            {
                false
            }
            Choice::Step(_, request) if self.is_delay(process, request.0) => {
                self.is_new(process) && self.can_afford(1)
            }
            Choice::Step(..) if turn.is_some_and(|turn| turn.process != process) => {
                turn.is_some_and(|turn| turn.is_request) && !is_repeating && self.can_afford(1)
            }
            Choice::LoseConnection(_, request, _) if self.is_delay(process, request.0) => false,
            // A fault during a pause has the effect of one at its start.
            Choice::Crash(_)
            | Choice::Kill(_)
            | Choice::LoseConnection(..)
            | Choice::Cancel(..) => !is_repeating && !pause.is_paused(),
            _ => true,
        }
    }

    /// Reduces the choices from `out[start]` on to those within the bound on delays, and appends the
    /// late starts.
    #[inline(never)]
    pub(super) fn bound_delays(&mut self, out: &mut Vec<Choice>, start: usize) -> Allowed {
        let pausing = self.processes_to_pause(&out[start..]);
        let turn = self.turn(&out[start..]);
        let mut enabled = out.split_off(start);
        enabled.retain(|choice| self.is_within_delays(*choice, turn));
        out.append(&mut enabled);
        let resumable = |p: &usize| self.pause(*p).is_paused() && !self.pause(*p).is_held();
        let resumable = (0..self.state.processes.len()).filter(resumable);
        out.extend(resumable.filter_map(|process| self.late_start(process)));
        Allowed {
            advance: pausing.and_then(|pausing| self.affordable_advance(&pausing)),
            has_turns: turn.is_some(),
        }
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
        // What it would have done in that time is unknown.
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
            if !self.is_new(process) || self.has_statement_in_flight(process) {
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

    fn timers(&self, pausing: &[usize]) -> Timers {
        let mut timers = Timers::default();
        for process in 0..self.state.processes.len() {
            let is_paused = self.pause(process).is_paused() || pausing.contains(&process);
            let Some((_, wake)) = self.wake_of(process).filter(|_| !is_paused) else {
                continue;
            };
            let wait = wake.due - self.program_time(process);
            if wake.is_optional() && wait.max(0) >= self.polling_micros() {
                timers.has_idle = true;
                timers.has_upkeep |= wake.activity == Activity::Upkeep;
            } else if wait > 0 {
                let timer = (wait, self.is_repeating(process));
                timers.first = timers.first.into_iter().chain([timer]).min();
            }
        }
        timers
    }

    /// Returns the time for which the programs that only repeat themselves still poll.
    pub(super) fn polling_micros(&self) -> i64 {
        i64::from(self.state.budget.polling) * TIME_GRID
    }

    /// Returns the next advance of the clock once the processes in `pausing` are paused too. It is a
    /// multiple of the grid, so that no sleep is shorter than it should be.
    fn next_target(&mut self, pausing: &[usize]) -> Option<(i64, Target)> {
        let pauses = || self.state.processes.iter().map(|process| process.pause);
        let max_delay = self.max_delay_micros();
        let left = pauses().filter(|pause| pause.is_paused());
        let left = left.map(|pause| i64::from(pause.steps_left()) * TIME_GRID);
        let limit = left.chain(pausing.first().map(|_| max_delay)).min();
        if limit == Some(0) {
            return None;
        }
        let timers = self.timers(pausing);
        let first = timers.first;
        let has_idle = timers.has_idle;
        let timer = first.map(|(wait, _)| wait);
        let horizon = timer.into_iter().chain(limit).min();
        let is_polled = has_idle || first.is_some_and(|(_, is_repeating)| is_repeating);
        let stops = self.stops(horizon.unwrap_or(max_delay), limit, is_polled);
        let timeout = stops.iter().copied().find(|by| self.ends_a_wait(*by));
        // Any statement can be made to fail that way, so it would say nothing about the programs.
        if limit.is_some() && self.causes_timeout(timeout, &stops, timer) {
            return None;
        }
        let is_quiet = timeout.is_none() && first.is_none_or(|(_, is_repeating)| !is_repeating);
        let time_limit = limit.and_then(|left| self.next_time_limit(left));
        if let Some(by) = self
            .skip_to_polling(horizon.into_iter().chain(time_limit).min())
            .filter(|_| has_idle && is_quiet)
        {
            let awaited = timer.map_or(Awaited::Recovery, |_| Awaited::Sleeper);
            return Some((by, Target::Polling(awaited)));
        }
        if has_idle && horizon.or(timeout).is_none() {
            return self.await_deadline(timers.has_upkeep);
        }
        let deadline = stops.first().copied().filter(|_| limit.is_some());
        if let Some(by) = deadline.or(timeout) {
            return Some((by, Target::Deadline));
        }
        match timer {
            // Some drivers wake up ten times a second while they wait for a lock.
            _ if self.config.omits_speculative_pauses && !pausing.is_empty() => None,
            Some(wait) if limit.is_none_or(|limit| wait < limit) => Some((wait, Target::Timer)),
            // The end of the pause would differ from earlier ones only in the program's clock. Polls
            // let no process resume, although they may change rows.
            None if !is_polled && !self.may_hide_deadlines() => None,
            _ => Some((limit?, Target::Deadline)),
        }
    }

    /// Returns the advance after which the longest pause, which has `left` microseconds to go, has
    /// outlasted the next limit that a program sets on its own time.
    fn next_time_limit(&self, left: i64) -> Option<i64> {
        let length = self.max_delay_micros() - left;
        let limits = self.config.program_time_limits.iter();
        let waits = limits.map(|limit| limit + 1_000_000 - length);
        waits.filter(|wait| *wait > 0).min()
    }

    /// Returns the advance after which idle programs poll again until `horizon`, or else until the
    /// leases of a fault's victim have expired. Returns `None` if they poll for that long anyway.
    fn skip_to_polling(&self, horizon: Option<i64>) -> Option<i64> {
        let recovery = self
            .state
            .budget
            .awaits_recovery
            .then(|| self.max_delay_micros());
        let end = horizon
            .or(recovery)
            .filter(|end| *end > self.polling_micros())?;
        Some((end - i64::from(self.config.polling_steps) * TIME_GRID).max(TIME_GRID))
    }

    /// Returns the advance with which programs that are all idle begin to wait for the next deadline in
    /// the database. Records the deadline instead if it is out of reach.
    ///
    /// The clock skips to it unless they have upkeep, such as a heartbeat. That would lapse, so they go on
    /// polling, and only for a deadline that their upkeep does not postpone.
    fn await_deadline(&mut self, has_upkeep: bool) -> Option<(i64, Target)> {
        // The serial runs of `no race` end as soon as the programs are idle.
        if self.race.is_some() {
            return None;
        }
        let now = self.db.now_micros();
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        let earlier = self.deadline_sets.get(&self.state.budget.earlier_deadlines);
        deadlines.retain(|at| !has_upkeep || earlier.is_some_and(|set| set.contains(at)));
        let waits = deadlines.into_iter().map(|at| at - now);
        let wait = waits.filter(|wait| *wait >= 0).min()?;
        let (by, steps) = if has_upkeep {
            (TIME_GRID, grid_steps(wait.unsigned_abs()))
        } else {
            (past_on_grid(wait), 0)
        };
        let is_distant = !has_upkeep && wait > WAIT_HORIZON.max(self.max_delay_micros());
        if is_distant || self.waits_after(steps) > WAITS_MAX {
            let unreached = UnreachedDeadline { wait, is_distant };
            let nearest = &mut self.findings.unreached_deadline;
            *nearest = nearest.iter().copied().chain([unreached]).min();
            return None;
        }
        Some((by, Target::Polling(Awaited::Deadline(steps))))
    }

    /// Returns the count of periods after polling for `steps` up to a deadline, and one period beyond it.
    fn waits_after(&self, steps: u32) -> u8 {
        let periods = steps / self.config.polling_steps.max(1) + 1;
        self.state
            .budget
            .waits
            .saturating_add(u8::try_from(periods).unwrap_or(u8::MAX))
    }

    /// Remembers the current deadlines, and returns their key.
    fn remember_deadlines(&mut self) -> u32 {
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        let key = FxBuildHasher.hash_one(&deadlines) as u32;
        self.deadline_sets.entry(key).or_insert(deadlines);
        key
    }

    pub(crate) fn max_delay_micros(&self) -> i64 {
        i64::from(self.config.max_delay_steps) * TIME_GRID
    }

    /// Returns whether a statement would time out before the clock has another reason to stop.
    /// `end` is the first advance that ends the wait of a statement.
    fn causes_timeout(&mut self, end: Option<i64>, stops: &[i64], timer: Option<i64>) -> bool {
        let next = stops.first().copied().into_iter().chain(timer).min();
        end.is_some_and(|by| next == end && self.has_overdue_statement(self.db.now_micros() + by))
    }

    /// Returns whether a program may compare its clock with an earlier reading, or with a time that this
    /// run has stored.
    fn may_hide_deadlines(&mut self) -> bool {
        let uses_times =
            self.config.programs_use_times || self.db.usage_summary().has_unknown_deadlines;
        !self.config.omits_speculative_pauses
            && (self.config.programs_measure_time
                || (uses_times && self.write_count() > self.config.initial_writes))
    }

    /// Returns the ascending advances of up to `horizon` that pass a deadline in the database, if
    /// they matter because a process is paused or a statement waits. A program that polls finds the
    /// deadlines that cannot be derived more cheaply than a clock experiment does.
    /// `limit` is the time that the longest pause has left.
    fn stops(&mut self, horizon: i64, limit: Option<i64>, is_polled: bool) -> Vec<i64> {
        let now = self.db.now_micros();
        let has_pause = limit.is_some();
        let mut stops = Vec::new();
        if has_pause || self.state.connections.iter().any(|c| c.in_flight.is_some()) {
            self.db.deadlines(&mut stops);
        }
        // A clock experiment runs every statement of a program, in every state.
        let may_experiment = has_pause && !is_polled && !self.config.omits_speculative_pauses;
        if may_experiment && self.has_underived_deadlines() {
            // A clock experiment reports the first millisecond after a change.
            stops.extend(
                self.deadlines_by_experiment()
                    .into_iter()
                    .map(|at| at - MARGIN_MICROS),
            );
        }
        if let Some(limit) = limit.filter(|_| !is_polled && self.may_hide_deadlines()) {
            // A program that rounds its clock to seconds needs one more to see a deadline pass.
            let since = now + limit - self.max_delay_micros();
            let durations = self.config.program_durations.iter();
            stops.extend(durations.map(|micros| since + micros + 1_000_000 - MARGIN_MICROS));
        }
        let time_limit = limit.and_then(|left| self.next_time_limit(left));
        stops.extend(time_limit.map(|by| now + by - MARGIN_MICROS));
        // A time that has just been stored is no sign of a lease.
        let omits_present = has_pause && self.config.omits_speculative_pauses;
        let first = now + if omits_present { 2 * TIME_GRID } else { 0 };
        stops.retain(|at| (first..now + horizon).contains(at));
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

    /// Accounts for an advance by `by` in the pauses and in the time for polling. Returns whether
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
        // A deadline that stands still for the rest of the period is not that of a heartbeat.
        let early = self.config.polling_steps / 4 * 3;
        if budget.polling > early && budget.polling.saturating_sub(steps) <= early {
            budget.earlier_deadlines = self.remember_deadlines();
        }
        budget.polling = budget.polling.saturating_sub(steps);
        if self.has_long_job(&pausing) {
            budget.polling = self.config.polling_steps;
        }
        budget.is_routine = true;
        if let Some(Target::Polling(awaited)) = target {
            budget.polling = self.config.polling_steps;
            budget.awaits_recovery &= awaited != Awaited::Recovery;
            if let Awaited::Deadline(steps) = awaited {
                budget.polling += steps;
                budget.waits = self.waits_after(steps);
            }
        }
        self.set_budget(budget);
        for process in 0..self.state.processes.len() {
            let left = match self.pause(process) {
                pause if pause.is_paused() => pause.steps_left(),
                _ if pausing.contains(&process) => self.config.max_delay_steps,
                _ => continue,
            };
            let may_resume = !matches!(target, Some(Target::Timer | Target::Polling(_)));
            self.set_pause(process, Pause::new(left.saturating_sub(steps), may_resume));
        }
        is_own
    }

    /// Returns whether a program is in a long job, during which the others go on polling.
    fn has_long_job(&self, pausing: &[usize]) -> bool {
        let is_paused = |at: &usize| self.pause(*at).is_paused() || pausing.contains(at);
        let running = (0..self.state.processes.len()).filter(|at| !is_paused(at));
        let mut wakes = running.filter_map(|process| self.wake_of(process));
        wakes.any(|(_, wake)| wake.activity == Activity::LongJob)
    }

    pub(crate) fn has_pause(&self) -> bool {
        self.state
            .processes
            .iter()
            .any(|process| process.pause.is_paused())
    }

    /// Ends the pause of a process that performs a request, and charges a delay if that is one.
    pub(super) fn begin_step(&mut self, process: usize, request: u32) {
        let may_depart = request != START_REQUEST && self.state.budget.delays > 0;
        let mut turn = None;
        if may_depart && self.state.budget.is_routine {
            let mut enabled = Vec::new();
            self.work_choices(&mut enabled);
            turn = self.turn(&enabled);
            // What the other steps of the round cost depends on this one.
            self.touch(ExplorerObject::Budget(Fault::Delay));
        }
        let is_out_of_turn = turn.is_some_and(|turn| turn.process != process);
        self.set_pause(process, Pause::default());
        if is_out_of_turn || (may_depart && self.is_delay(process, request)) {
            self.spend_budget(Some(Fault::Delay), |budget| &mut budget.delays);
        }
        if is_out_of_turn || self.is_new(process) {
            self.end_routine();
        }
    }

    /// Lets the processes interleave in every way until the clock advances.
    pub(super) fn end_routine(&mut self) {
        if self.state.budget.is_routine {
            self.set_budget(Budget {
                is_routine: false,
                ..self.state.budget
            });
        }
    }

    /// Lets paused processes resume and idle programs poll, if the last step did something new.
    pub(super) fn note_progress(&mut self) {
        let acting = self.effects.process.map(usize::from);
        if acting.is_none_or(|process| !self.is_new(process)) {
            return;
        }
        self.end_routine();
        if self.state.budget.polling != self.config.polling_steps {
            self.set_budget(Budget {
                polling: self.config.polling_steps,
                ..self.state.budget
            });
        }
        for process in 0..self.state.processes.len() {
            let pause = self.pause(process);
            if pause.is_held() {
                self.set_pause(process, Pause::new(pause.steps_left(), true));
            }
        }
    }

    /// Returns whether a choice can be applied, whatever the bound on delays.
    pub(crate) fn is_possible(&mut self, choice: Choice) -> bool {
        let mut enabled = Vec::new();
        self.work_choices(&mut enabled);
        enabled.extend((0..self.state.processes.len()).filter_map(|p| self.late_start(p)));
        enabled.contains(&choice.uninterrupted())
    }
}
