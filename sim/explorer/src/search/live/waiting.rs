//! Decides what happens when no step is enabled: a job arrives, time passes, or the episode ends.
//!
//! Each timer that fires needs a round trip to a program, and a lease can last for hours. Timers
//! are therefore fired late, as can happen on a busy machine. The longer there has been no
//! *progress* (a new job, a fault or a new event), the later they fire. A worker that polls every
//! second then gets through a simulated day in about sixty polls.
//!
//! After the last progress, an episode *settles*: the workers keep running for a while, in case
//! they still have something to do.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Bounds;
use rowlock_model::{Property, work};

use super::episode::{Episode, Outcome};
use super::places::{self, PlaceKind};
use super::plan::{Arrival, HOUR, LONG_SETTLING, MILLISECOND, SECOND, SETTLING, max_delay};
use super::sweep::Strike;
use crate::state::global::PathAbort;

/// The simulated time without a new job, fault or event after which an unfinished job is considered
/// lost, in microseconds.
const LOST_AFTER: i64 = 24 * HOUR;

/// The number of further steps, with timers that fire on time, that the workers get before a job is
/// reported as lost. Until then, timers were fired late to save steps. That is unfair to a worker
/// that acts only on every n-th poll, or whose job consists of many sleeps.
pub(super) const PUNCTUAL_STEPS: usize = 1_000;

/// The number of steps by which each restart of a worker reduces the `PUNCTUAL_STEPS` that remain
/// before a job is reported as lost. Starting a program takes about as much real time as this many
/// steps.
const START_STEPS: usize = 200;

/// How late timers fire when nothing happens, as pairs of a threshold and a divisor. Once the time
/// without progress exceeds a threshold, timers are late by that time divided by the divisor: by a
/// quarter of it after 5 seconds, and by a third after 120 seconds.
const QUIET: [(i64, i64); 2] = [(120 * SECOND, 3), (5 * SECOND, 4)];

/// The factor by which the lateness of timers grows faster once the end conditions show that all jobs
/// are done. Each round of timers then doubles the time without progress.
const HASTE: i64 = 3;

/// A count and a delay in microseconds. Once this many timers of a worker have fired since the last
/// progress without making it do anything, its further timers fire late by at least this delay.
const SILENT: (u32, i64) = (5, SECOND);

/// By how much a timer may fire late even if the bounds allow no delays, in microseconds. Some
/// event loops have a monitoring timer that fires about this often, and would otherwise take up
/// most steps.
const LEAST_LATENESS: i64 = 100 * MILLISECOND;

/// The maximum number of steps for which an episode continues without progress if its end
/// conditions are met. If they are still unmet after that many, timers may fire later than the
/// maximum delay allows, in order to reach a distant time. From then on, the only violation that is
/// reported is a lost job.
const QUIET_STEPS_MAX: usize = 2_000;

/// The number of steps after which a long wait at the end of an episode is cut down to the usual
/// `SETTLING`. If the bounds allow timers to be only slightly late, waiting for hours would take
/// too many steps. This does not apply to the one episode of a series that waits for a day.
const LONG_SETTLING_STEPS_MAX: usize = 800;

/// How many events of an episode restart the wait at its end. Later events do not extend the
/// episode, because some workers report new events forever.
const SETTLING_EVENTS_MAX: u32 = 32;

/// The longest time by which a job is postponed if it is planned to arrive during a worker's
/// statement, in microseconds. If the workers send too few statements in that time, it arrives
/// anyway.
const ARRIVAL_PATIENCE: i64 = 10 * SECOND;

/// The number of steps without progress for which timers fire on time while a worker handles a job
/// that no fault has affected, if the contract of a job queue is checked. A late heartbeat could
/// otherwise let the job's lease expire. The same applies to programs that run once.
const HANDLING_STEPS: usize = 200;

/// The factor by which the intervals grow at which a program is started again if it keeps exiting
/// without finding work. A start costs far more than a poll.
const VISIT_GROWTH: i64 = 16;

/// A point in a run at which all workers were waiting, typically the first such point after the
/// last job, fault or new event. If a job is lost, the counterexample ends at such a point, and
/// omits the polls that follow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quiet {
    /// The number of steps that the run had taken at this point.
    pub(super) steps: usize,
    pub(super) micros: i64,
    /// The longest time by which any timer had fired late until this point, in microseconds.
    pub(super) lateness: i64,
    /// Whether some timer had fired later than the maximum delay allows until this point.
    pub(super) exceeds_bounds: bool,
}

/// The state from which an episode decides how fast time passes and when it ends: when the last
/// progress was made, and which end condition is still unmet.
#[derive(Debug)]
pub(super) struct Waiting {
    /// The time of the last job, fault or new event.
    last_progress: i64,
    /// The time at which the wait at the end of the episode began. A job, a fault or a new event
    /// restarts that wait.
    settling_since: i64,
    /// The length of the path and the spent steps of the budget when the workers first waited after
    /// `settling_since`.
    settling_from: Option<(usize, u64)>,
    /// Whether the last timers have fired late because the workers had made no progress.
    is_late: bool,
    /// The [steps of a recovery](Episode::step_of_recovery) since the last progress.
    routine: BTreeSet<(u64, PlaceKind)>,
    events: u32,
    /// The highest number of times that any event of this episode has been reported. A value above
    /// 1 suggests that a job is being retried.
    repetitions: u32,
    /// For each process, how many of its timers have fired without making it do anything since the
    /// last job, fault or new event.
    pub(super) silent_timers: BTreeMap<usize, u32>,
    /// The point at which the workers first waited after the last job, fault or new event. It is
    /// also reset when the unmet end condition or its description changes.
    quiet_from: Option<Quiet>,
    /// For each worker, the digest of its last statement, and that of the statement before it in
    /// the same transaction.
    pub(super) last_statements: BTreeMap<usize, (u64, Option<u64>)>,
    /// The statements that have committed changes since the last job, fault or new event,
    /// identified as in `last_statements`.
    writers: BTreeSet<(u64, Option<u64>)>,
    /// Whether a statement has been added to `writers` since the workers last waited.
    has_new_writer: bool,
    /// Whether one of `writers` has committed changes more than once, as a heartbeat does.
    has_periodic_write: bool,
    /// The point at which the workers first waited after a statement had committed changes for the
    /// first time since the last progress.
    ///
    /// A job can be claimed or abandoned without any event, so the counterexample for a lost job is
    /// shown up to this point. Heartbeats repeat the same statements, and therefore do not move it.
    last_change: Option<Quiet>,
    /// The first end condition that is currently violated, with the description of the violation.
    unmet: Option<(Property, String)>,
    /// Whether the end conditions were violated at some point in this episode and satisfied later,
    /// which shows that a job was completed.
    has_completed: bool,
    /// Whether a worker has reported an event or changed rows.
    pub(super) has_worked: bool,
    /// Whether a worker has done so since a job last arrived at an empty queue. Until then, no
    /// worker can have a lease.
    is_handling: bool,
    /// The number of steps at which the unfinished job is reported as lost. It is set once a
    /// simulated day has passed without progress.
    gives_up_at: Option<usize>,
}

impl Waiting {
    pub(super) fn new(now: i64) -> Waiting {
        Waiting {
            last_progress: now,
            settling_since: now,
            settling_from: None,
            is_late: false,
            routine: BTreeSet::new(),
            events: 0,
            repetitions: 0,
            silent_timers: BTreeMap::new(),
            quiet_from: None,
            last_statements: BTreeMap::new(),
            writers: BTreeSet::new(),
            has_new_writer: false,
            has_periodic_write: false,
            last_change: None,
            unmet: None,
            has_completed: false,
            has_worked: false,
            is_handling: false,
            gives_up_at: None,
        }
    }

    fn note_progress(&mut self, now: i64) {
        self.last_progress = now;
        self.silent_timers.clear();
        self.writers.clear();
        self.has_periodic_write = false;
        self.routine.clear();
        self.is_late = false;
        self.quiet_from = None;
        self.gives_up_at = None;
    }

    /// Records that a job has arrived, or that a fault has started or ended. This restarts the time
    /// for which the workers keep running before the episode ends.
    pub(super) fn note_disturbance(&mut self, now: i64) {
        self.note_progress(now);
        self.settle_anew(now);
    }

    /// Restarts the time for which the workers keep running before the episode ends.
    pub(super) fn settle_anew(&mut self, now: i64) {
        self.settling_since = now;
        self.settling_from = None;
    }

    /// Records that a worker has reported an event, whose text has now occurred `count` times. This
    /// counts as progress. The first `SETTLING_EVENTS_MAX` events also restart the time for which
    /// the workers keep running before the episode ends.
    pub(super) fn note_event(&mut self, now: i64, count: u32) {
        self.repetitions = self.repetitions.max(count);
        self.note_progress(now);
        self.has_worked = true;
        self.is_handling = true;
        self.events += 1;
        if self.events <= SETTLING_EVENTS_MAX {
            self.settle_anew(now);
        }
    }

    /// Notes that the last statement of a worker has committed changes.
    pub(super) fn note_commit(&mut self, process: usize) {
        self.is_handling = true;
        if let Some(sites) = self.last_statements.get(&process) {
            let is_new = self.writers.insert(*sites);
            self.has_new_writer |= is_new;
            self.has_periodic_write |= !is_new;
        }
    }

    /// Returns whether a [step of a recovery](Episode::step_of_recovery) must let the other steps go first.
    ///
    /// Late timers make every heartbeat look expired. A queue could then take a job back from a worker
    /// that is alive, which would hide that a fault has left the job stuck. So after late timers, a
    /// statement with a new effect waits for the routine ones, which include the heartbeats.
    pub(super) fn must_yield(&self, step: (u64, PlaceKind)) -> bool {
        self.is_late && !self.routine.contains(&step)
    }

    /// Records that a job is about to be added.
    pub(super) fn note_arrival(&mut self) {
        self.is_handling &= self.unmet.is_some();
    }

    /// Returns the first end condition that was violated when they were last evaluated.
    pub(super) fn unmet_condition(&self) -> Option<Property> {
        self.unmet.as_ref().map(|(property, _)| property.clone())
    }

    pub(super) fn note_restart(&mut self) {
        if let Some(steps) = &mut self.gives_up_at {
            *steps = steps.saturating_sub(START_STEPS);
        }
    }
}

/// Returns by how many microseconds the next timer of a process fires late. `quiet` is the time
/// since the last job, fault or new event, and `silent_timers` is the number of its timers that
/// have had no effect since then. Firing timers late lets a long idle period pass in few steps.
fn lateness(quiet: i64, silent_timers: u32) -> i64 {
    let stage = QUIET.into_iter().find(|(from, _)| quiet > *from);
    let for_quiet = stage.map_or(0, |(_, part)| quiet / part);
    let for_silence = if silent_timers >= SILENT.0 {
        SILENT.1
    } else {
        0
    };
    for_quiet.max(for_silence)
}

/// Returns by how many microseconds `bounds` allow a timer to fire late.
pub(super) fn allowed_lateness(bounds: &Bounds) -> i64 {
    max_delay(bounds).max(LEAST_LATENESS)
}

impl Episode<'_> {
    /// Evaluates the end conditions, which must be satisfied when all jobs are done, and records
    /// the first one that is not. That is no violation yet, because the workers may still finish
    /// the job.
    pub(super) fn check_end(&mut self) -> Result<(), PathAbort> {
        self.has_finished_jobs = false;
        let unmet = match self.checks.check_terminal(self.global) {
            Ok(_) => None,
            Err(PathAbort::Violation {
                property, detail, ..
            }) => Some((property, detail)),
            Err(abort) => return Err(abort),
        };
        if let Some((Property::Stated(name), _)) = &unmet {
            self.tally.unmet.insert(name.to_string());
        }
        let waiting = &mut self.waiting;
        waiting.has_completed |= waiting.unmet.is_some() && unmet.is_none();
        if unmet != waiting.unmet {
            waiting.quiet_from = None;
        }
        waiting.unmet = unmet;
        Ok(())
    }

    /// Called when the workers are waiting. Adds the next job if it is due, and otherwise advances
    /// the clock to the next time at which something happens. Returns the outcome if the episode is
    /// over instead.
    ///
    /// `is_busy` says that the workers could still take steps, but time must pass anyway because
    /// they poll without sleeping.
    pub(super) fn wait(&mut self, is_busy: bool) -> Result<Option<Outcome>, PathAbort> {
        let now = self.now();
        self.deployment.is_ready = true;
        self.deployment.is_punctual |= self.plan.is_punctual && self.waiting.is_handling;
        // Settling begins again, so that the new worker has time to act and its timers fire on time.
        if self.late_start.take_if(|due| *due <= now).is_some() && !self.plan.runs_once {
            self.waiting.note_disturbance(now);
        }
        if self.strike_while_waiting()?
            || self.begin_due_stage()?
            || self.crash_others()?
            || self.release_backlog()?
        {
            return Ok(None);
        }
        let arrival = self.arrivals.front().filter(|_| self.can_add_job());
        let arrival = arrival.map(|arrival| match *arrival {
            Arrival::Together => self.last_arrival,
            Arrival::After(micros) => self.last_arrival + micros,
            Arrival::AtStatement(_) => self.last_arrival + ARRIVAL_PATIENCE,
        });
        if arrival.is_some_and(|due| due <= now) {
            return self.add_job().map(|()| None);
        }
        self.check_end()?;
        let steps = self.global.state.path.len();
        let here = Quiet {
            steps,
            micros: now,
            lateness: self.deployment.lateness,
            exceeds_bounds: self.deployment.exceeds_bounds,
        };
        let quiet_from = *self.waiting.quiet_from.get_or_insert(here);
        if std::mem::take(&mut self.waiting.has_new_writer) && !here.exceeds_bounds {
            self.waiting.last_change = Some(here);
        }
        let quiet_steps = steps - quiet_from.steps;
        let is_long_quiet = quiet_steps > QUIET_STEPS_MAX + self.punctual_steps();
        let is_unmet = self.waiting.unmet.is_some();

        // Late heartbeats can make a long job lose its lease. Once a job is being retried, timers
        // therefore fire on time, so that the lateness does not use up all of its attempts.
        let is_retrying = self.waiting.repetitions > 1 + u32::from(self.delay.is_some());
        let is_punctual =
            self.waiting.gives_up_at.is_some() || (is_retrying && is_unmet && !is_long_quiet);
        let quiet = if is_punctual {
            0
        } else if self.waiting.has_completed
            && !is_unmet
            && self.delay.is_none()
            && self.outage.is_none()
        {
            (now - self.waiting.last_progress) * HASTE
        } else {
            now - self.waiting.last_progress
        };

        let timer = self.next_timers(
            quiet,
            is_busy,
            self.lateness_max(quiet_steps, is_long_quiet),
        );
        let scheduled = [
            arrival,
            self.delay.map(|delay| delay.until),
            self.late_start,
            self.next_stage(),
            self.solo_deadline(),
        ];
        let scheduled = scheduled.into_iter().flatten().min();
        let target = timer.map(|(_, at)| at).into_iter().chain(scheduled).min();
        let target = self.server_timer(target).or(target);
        if scheduled.is_none()
            && let Some(outcome) = self.outcome(target, quiet_from, is_long_quiet)
        {
            self.tally.counts.completions += u64::from(self.waiting.has_completed);
            return Ok(Some(outcome));
        }
        let Some(target) = target else {
            return Ok(Some(Outcome::Done));
        };
        let late = timer.map_or(0, |(first, _)| target - first);
        self.waiting.is_late = lateness(quiet, 0).min(late) > LEAST_LATENESS;
        self.deployment.lateness = self.deployment.lateness.max(late);
        self.deployment.exceeds_bounds |= late > allowed_lateness(self.bounds);
        if late > LEAST_LATENESS && self.waiting.is_handling {
            self.deployment.delayed_jobs = self.deployment.jobs;
        }
        self.lead_ins.note_wait();
        // Round numbers are easier to read.
        let by = (target - now)
            .max(1)
            .unsigned_abs()
            .next_multiple_of(TIME_GRID as u64);
        self.apply(Choice::Advance(by as i64))?;
        Ok(None)
    }

    /// Returns the digest and the effect of the step `choice`, if it is a statement or an event, and a
    /// job is waiting to be recovered after a fault.
    pub(super) fn step_of_recovery(&mut self, choice: Choice) -> Option<(u64, PlaceKind)> {
        let awaits_recovery = self.waiting.unmet.is_some()
            && self.tally.strike == Strike::Hit
            && self
                .plan
                .fault
                .is_some_and(|fault| !fault.injection.is_delay());
        let site = awaits_recovery.then(|| places::site(self.global, choice))??;
        Some((site, places::kind(self.global, choice)))
    }

    /// Records that a [step of a recovery](Self::step_of_recovery) is taken. [Yielding](Waiting::must_yield)
    /// is not enough if a worker has to catch up on missed polls, so a new write then counts as doubtful.
    pub(super) fn note_step_of_recovery(&mut self, step: (u64, PlaceKind)) {
        self.deployment.has_doubtful_recovery |= self.waiting.must_yield(step)
            && step.1 == PlaceKind::Write
            && self.waiting.has_periodic_write
            && self.deployment.doubts.disconnected().next().is_some()
            && self.outage.is_none()
            && self.has_missed_polls();
        self.waiting.routine.insert(step);
    }

    /// Decides whether the episode is over, and returns its outcome if so. `target` is the time of
    /// the next timer, if there is one. `quiet_from` is the point since which nothing has happened,
    /// and `is_long_quiet` says whether that was more than `QUIET_STEPS_MAX` steps ago.
    fn outcome(
        &mut self,
        target: Option<i64>,
        quiet_from: Quiet,
        is_long_quiet: bool,
    ) -> Option<Outcome> {
        let steps = self.global.state.path.len();
        let is_adding = self.deployment.producer.is_some() && !self.can_add_job();
        let has_waited = self.now() - self.waiting.last_progress >= LOST_AFTER;
        let punctual_steps = self.punctual_steps();
        let waiting = &mut self.waiting;
        if is_adding {
            return (has_waited || target.is_none()).then_some(Outcome::Blocked);
        }
        if let Some((property, _)) = &waiting.unmet {
            if has_waited {
                waiting.gives_up_at.get_or_insert(steps + PUNCTUAL_STEPS);
            }
            let is_lost = target.is_none() || waiting.gives_up_at.is_some_and(|at| steps >= at);
            let change = waiting.last_change.filter(|at| at.steps > quiet_from.steps);
            return is_lost.then(|| Outcome::Lost(change.unwrap_or(quiet_from), property.clone()));
        }
        let awaits_listener =
            self.plan.awaits_listeners && self.deployment.doubts.awaits_listener();
        let has_no_job = self.deployment.producer.is_some() && self.plan.arrivals.is_empty();
        let least = match (waiting.has_completed, waiting.has_worked) {
            _ if self.plan.runs_once || awaits_listener => LONG_SETTLING,
            _ if has_no_job => 0,
            (true, _) if self.fault.is_none() => 0,
            (true, _) | (false, true) => SETTLING,
            (false, false) => LONG_SETTLING,
        };
        let mut settling = self.plan.settling.max(least);
        let steps_max = if settling > LONG_SETTLING {
            QUIET_STEPS_MAX
        } else {
            LONG_SETTLING_STEPS_MAX
        };
        let is_shown = self.plan.awaits_repetition && self.deployment.first_repetition.is_some();
        let (first_step, spent) = *waiting.settling_from.get_or_insert((steps, work::spent()));
        let is_too_costly = !self.plan.is_punctual
            && self
                .plan
                .settling_steps
                .is_some_and(|limit| work::spent() - spent > limit);
        if steps - first_step > steps_max + punctual_steps || is_too_costly || is_shown {
            settling = settling.min(SETTLING);
        }
        let settled = waiting.settling_since + settling;
        if !is_long_quiet && target.is_some_and(|at| at <= settled) {
            return None;
        }
        self.deployment.idle_micros = target.map(|at| at - waiting.settling_since);
        if awaits_listener {
            let waited = self.deployment.idle_micros.unwrap_or(settling);
            self.deployment.doubts.note_wait(waited.min(LONG_SETTLING));
        }
        Some(Outcome::Done)
    }

    /// Returns the time at which to start a program again that has just exited for lack of work, as
    /// cron would. One such start falls into the last part of another worker's pause.
    pub(super) fn next_visit(&self) -> i64 {
        let now = self.now();
        let least = if self.waiting.unmet.is_some() {
            0
        } else {
            SETTLING / 2
        };
        let quiet = now - self.waiting.last_progress;
        let due = now + (VISIT_GROWTH * quiet).clamp(least, LOST_AFTER);
        let in_pause = self
            .delay
            .map(|delay| delay.until - (delay.until - delay.since) / 8);
        in_pause
            .filter(|at| *at > now)
            .map_or(due, |at| at.min(due))
    }

    /// Returns for how many steps without progress the plan requires timers to fire on time.
    fn punctual_steps(&self) -> usize {
        usize::from(self.plan.is_punctual && self.deployment.is_punctual) * QUIET_STEPS_MAX
    }

    /// Returns by how many microseconds the next timers may fire late, after `quiet_steps` steps
    /// without progress. The result exceeds the maximum delay if the episode has to reach a distant
    /// time: to see whether an unfinished job is lost, or whether a finished one is repeated.
    fn lateness_max(&self, quiet_steps: usize, is_long_quiet: bool) -> i64 {
        let has_contract = self.global.has_contract();
        let is_unmet = self.waiting.unmet.is_some();
        let is_excused = self.global.config.excused_jobs >= self.deployment.jobs;
        let is_handling = has_contract && is_unmet && self.waiting.is_handling && !is_excused;
        let awaits_job = is_unmet && is_long_quiet;
        let awaits_repetition = has_contract
            && !is_unmet
            && self.plan.settling > LONG_SETTLING
            && quiet_steps > HANDLING_STEPS;
        // A solo can only report a lost job, and timers fire on time before a job counts as lost.
        if self.plan.solo.is_some() {
            return HOUR;
        }
        if is_handling && self.plan.is_exact {
            return 0;
        }
        // The search lets the timers of such programs fire on time, and both stages must agree.
        if self.plan.runs_once && quiet_steps < HANDLING_STEPS {
            0
        } else if quiet_steps < self.punctual_steps()
            || self.needs_punctual_timers()
            || (is_handling && quiet_steps < HANDLING_STEPS)
        {
            // The lateness of each timer in a handler would add up over the jobs of a batch.
            if self.plan.backlog_age.is_some() {
                0
            } else {
                LEAST_LATENESS
            }
        } else if self.delay.is_none() && (awaits_job || awaits_repetition) {
            allowed_lateness(self.bounds).max(HOUR)
        } else if self.plan.is_race && !self.waiting.is_handling {
            // Idle workers can poll at the same moment without any fault, however their polls are spaced now.
            allowed_lateness(self.bounds).max(self.plan.gathering)
        } else {
            allowed_lateness(self.bounds)
        }
    }

    /// Returns two times: when the earliest timer of any worker is due, and the possibly later time
    /// to which the clock should advance. All timers that are due by the second time fire together.
    /// A scheduled start of a worker counts as a timer. Returns `None` if there is no timer.
    ///
    /// `quiet` is the time since the last progress, and timers fire later as it grows, but by at
    /// most `allowed` microseconds.
    fn next_timers(&self, quiet: i64, is_busy: bool, allowed: i64) -> Option<(i64, i64)> {
        let now = self.now();
        let sleeps = self.global.state.timers.iter();
        let sleeps = sleeps.map(|timer| (usize::from(timer.process), timer.due));
        let starts = self
            .deployment
            .starts
            .iter()
            .map(|(process, due)| (*process, *due));
        let mut timers = Vec::from_iter(sleeps.chain(starts).filter(|(process, due)| {
            // A timer that is more than two days away is treated as an endless wait. One that is
            // already due cannot fire at present, so advancing the clock does not help it.
            !self.is_paused(*process) && (1..=2 * LOST_AFTER).contains(&(due - now))
        }));
        timers.extend(is_busy.then_some((0, now + MILLISECOND)));
        let first = timers.iter().map(|(_, due)| *due).min()?;
        let late = |(process, due): &(usize, i64)| {
            let silent_timers = self.waiting.silent_timers.get(process).map_or(0, |n| *n);
            due + lateness(quiet, if is_busy { SILENT.0 } else { silent_timers })
        };
        let earliest = timers.iter().map(late).min()?.min(first + allowed);
        let latest = (earliest + self.plan.gathering).min(first + allowed);
        let gathered = timers
            .iter()
            .map(|(_, due)| *due)
            .filter(|due| *due <= latest);
        Some((first, gathered.fold(earliest, i64::max)))
    }

    /// Returns the first time before `limit` at which a timeout or a sleep ends on the server.
    fn server_timer(&mut self, limit: Option<i64>) -> Option<i64> {
        let now = self.now();
        let limit = limit.unwrap_or(now + LOST_AFTER);
        let current = self.global.server_events_at(now).len();
        let mut has_event = |at: i64| self.global.server_events_at(at).len() > current;
        if !has_event(limit) {
            return None;
        }
        let mut before = now;
        let mut after = limit;
        while after - before > MILLISECOND {
            let middle = before.midpoint(after);
            if has_event(middle) {
                after = middle;
            } else {
                before = middle;
            }
        }
        Some(after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_that_polls_every_second_passes_a_day_in_about_sixty_rounds() {
        let mut quiet = 0;
        let mut rounds = 0;
        while quiet < LOST_AFTER {
            quiet += SECOND + lateness(quiet, 0).min(HOUR);
            rounds += 1;
        }
        assert!((45..70).contains(&rounds), "{rounds}");
        assert_eq!(lateness(SECOND, SILENT.0 - 1), 0);
    }
}
