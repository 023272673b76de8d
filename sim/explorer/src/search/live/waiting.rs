//! Decides what happens when no step is enabled: a job arrives, time passes, or the episode ends.
//!
//! Every timer that fires costs a round trip to a program, and a lease can last for hours. So timers
//! are late, as they may be on a busy machine: the longer nothing has happened, the more. A day then
//! takes about sixty rounds.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::Property;
use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::Choice;

use super::episode::{Episode, Outcome};
use super::plan::{Arrival, LONG_SETTLING, MILLISECOND, SECOND, SETTLING, max_delay};
use crate::state::global::PathAbort;

const HOUR: i64 = 3_600 * SECOND;

/// The time without progress after which a job counts as lost.
const LOST_AFTER: i64 = 24 * HOUR;

/// The number of steps that then follow with punctual timers, before the job is given up. Late timers
/// starve a worker that counts its rounds, or whose job consists of many sleeps.
const PUNCTUAL_STEPS: usize = 1_000;

/// The number of those steps that one start of a program stands for, since it takes as long.
const START_STEPS: usize = 200;

/// The times without progress from which timers are late by a part of it, each with that part.
const QUIET: [(i64, i64); 2] = [(120 * SECOND, 3), (5 * SECOND, 4)];

/// The number of timers without an effect since the last progress from which a worker's timers are
/// late, and by how much.
const SILENT: (u32, i64) = (5, SECOND);

/// The lateness that is allowed even without delays. Event loops have monitors that tick this often.
const LEAST_LATENESS: i64 = 100 * MILLISECOND;

/// The number of steps for which the workers settle at most. If the conditions for the end are still
/// unmet then, timers may be later than the bounds allow, and only a lost job can be reported.
const QUIET_STEPS_MAX: usize = 2_000;

/// The number of steps after which they stop settling for longer than usual. Hours take too many if
/// timers may hardly be late.
const LONG_SETTLING_STEPS_MAX: usize = 800;

/// The number of events that make an episode settle anew. Some workers report new ones forever.
const SETTLING_EVENTS_MAX: u32 = 32;

/// How long a job waits for the statement at which it is to arrive.
const ARRIVAL_PATIENCE: i64 = 10 * SECOND;

/// The point at which the workers first waited after the last progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quiet {
    /// The length of the path.
    pub(super) steps: usize,
    pub(super) micros: i64,
    /// The most by which a timer had been late.
    pub(super) lateness: i64,
    /// Whether that was more than the bounds allow.
    pub(super) exceeds_bounds: bool,
}

/// The conditions for which an episode is waiting, and their start times.
#[derive(Debug)]
pub(super) struct Waiting {
    /// The time of the last job, fault or new event.
    last_progress: i64,
    /// The time from which the episode settles.
    settling_since: i64,
    /// The length of the path when the workers first waited after that.
    settling_from: Option<usize>,
    events: u32,
    /// The most often that one event has been reported, among those of this episode.
    repetitions: u32,
    /// The number of timers of each process that have had no effect since the last progress.
    pub(super) silent_timers: BTreeMap<usize, u32>,
    /// A change in what is unmet moves it too.
    quiet_from: Option<Quiet>,
    /// The sites of the last statement of each worker, and of the one before in its transaction.
    pub(super) last_statements: BTreeMap<usize, (u64, Option<u64>)>,
    /// Those that have committed changes since the last progress.
    writers: BTreeSet<(u64, Option<u64>)>,
    /// Whether one of them has been added since the workers last waited.
    has_new_writer: bool,
    /// The point at which they first waited after that. A lost job can be claimed or given up without
    /// any event, so its run is shown up to here. Heartbeats repeat their statements, and do not move it.
    last_change: Option<Quiet>,
    /// The first condition for the end that is not met, with its description.
    unmet: Option<(Property, String)>,
    /// Whether the conditions have gone from unmet to met.
    has_completed: bool,
    /// Whether a worker has reported an event or changed rows.
    pub(super) has_worked: bool,
    /// The length of the path at which the job is given up, once the day is over.
    gives_up_at: Option<usize>,
}

impl Waiting {
    pub(super) fn new(now: i64) -> Waiting {
        Waiting {
            last_progress: now,
            settling_since: now,
            settling_from: None,
            events: 0,
            repetitions: 0,
            silent_timers: BTreeMap::new(),
            quiet_from: None,
            last_statements: BTreeMap::new(),
            writers: BTreeSet::new(),
            has_new_writer: false,
            last_change: None,
            unmet: None,
            has_completed: false,
            has_worked: false,
            gives_up_at: None,
        }
    }

    fn note_progress(&mut self, now: i64) {
        self.last_progress = now;
        self.silent_timers.clear();
        self.writers.clear();
        self.quiet_from = None;
        self.gives_up_at = None;
    }

    /// Notes the arrival of a job, or the start or the end of a fault.
    pub(super) fn note_disturbance(&mut self, now: i64) {
        self.note_progress(now);
        self.settle_anew(now);
    }

    fn settle_anew(&mut self, now: i64) {
        self.settling_since = now;
        self.settling_from = None;
    }

    /// Notes an event that has now been reported `count` times.
    pub(super) fn note_event(&mut self, now: i64, count: u32) {
        self.repetitions = self.repetitions.max(count);
        self.note_progress(now);
        self.has_worked = true;
        self.events += 1;
        if self.events <= SETTLING_EVENTS_MAX {
            self.settle_anew(now);
        }
    }

    /// Notes that the last statement of a worker has committed changes.
    pub(super) fn note_commit(&mut self, process: usize) {
        if let Some(sites) = self.last_statements.get(&process) {
            self.has_new_writer |= self.writers.insert(*sites);
        }
    }

    pub(super) fn note_restart(&mut self) {
        if let Some(steps) = &mut self.gives_up_at {
            *steps = steps.saturating_sub(START_STEPS);
        }
    }
}

/// Returns by how much the timer of a process is late, `quiet` microseconds after the last progress.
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

impl Episode<'_> {
    /// Evaluates the conditions for the end.
    pub(super) fn check_end(&mut self) -> Result<(), PathAbort> {
        let unmet = match self.checks.check_terminal(self.global) {
            Ok(_) => None,
            Err(PathAbort::Violation {
                property, detail, ..
            }) => Some((property, detail)),
            Err(abort) => return Err(abort),
        };
        let waiting = &mut self.waiting;
        waiting.has_completed |= waiting.unmet.is_some() && unmet.is_none();
        if unmet != waiting.unmet {
            waiting.quiet_from = None;
        }
        waiting.unmet = unmet;
        Ok(())
    }

    /// Lets a job arrive or time pass. Returns the outcome instead if the episode is over. If the
    /// workers are `busy`, they could go on, but have not slept for long.
    pub(super) fn wait(&mut self, is_busy: bool) -> Result<Option<Outcome>, PathAbort> {
        let now = self.now();
        self.deployment.is_ready = true;
        let arrival = self.arrivals.front().filter(|_| self.can_add_job());
        let arrival = arrival.map(|arrival| match *arrival {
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
        let is_long_quiet = steps - quiet_from.steps > QUIET_STEPS_MAX;
        let is_unmet = self.waiting.unmet.is_some();
        let is_beyond_bounds = is_long_quiet && is_unmet && self.delay.is_none();

        // Late heartbeats can cost a long job its lease. That must not use up all of its attempts.
        let is_retrying = self.waiting.repetitions > 1 + u32::from(self.delay.is_some());
        let is_punctual =
            self.waiting.gives_up_at.is_some() || (is_retrying && is_unmet && !is_long_quiet);
        let quiet = if is_punctual {
            0
        } else {
            now - self.waiting.last_progress
        };

        let timer = self.next_timers(quiet, is_busy, is_beyond_bounds);
        let scheduled = arrival.into_iter().chain(self.delay.map(|d| d.until)).min();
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
        self.deployment.lateness = self.deployment.lateness.max(late);
        self.deployment.exceeds_bounds |= late > self.allowed_lateness();
        // Round numbers are easier to read.
        let by = (target - now)
            .max(1)
            .unsigned_abs()
            .next_multiple_of(TIME_GRID as u64);
        self.apply(Choice::Advance(by as i64))?;
        Ok(None)
    }

    /// Returns the outcome if nothing is left to wait for. The next thing would happen at `target`.
    fn outcome(
        &mut self,
        target: Option<i64>,
        quiet_from: Quiet,
        is_long_quiet: bool,
    ) -> Option<Outcome> {
        let steps = self.global.state.path.len();
        let is_adding = self.deployment.producer.is_some() && !self.can_add_job();
        let has_waited = self.now() - self.waiting.last_progress >= LOST_AFTER;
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
        let least = match (waiting.has_completed, waiting.has_worked) {
            (true, _) => 0,
            (false, true) => SETTLING,
            (false, false) => LONG_SETTLING,
        };
        let mut settling = self.plan.settling.max(least);
        let steps_max = if settling > LONG_SETTLING {
            QUIET_STEPS_MAX
        } else {
            LONG_SETTLING_STEPS_MAX
        };
        if steps - *waiting.settling_from.get_or_insert(steps) > steps_max {
            settling = settling.min(SETTLING);
        }
        let settled = waiting.settling_since + settling;
        if !is_long_quiet && target.is_some_and(|at| at <= settled) {
            return None;
        }
        self.deployment.idle_micros = target.map(|at| at - waiting.settling_since);
        Some(Outcome::Done)
    }

    fn allowed_lateness(&self) -> i64 {
        max_delay(self.bounds).max(LEAST_LATENESS)
    }

    /// Returns when the first timer is due, and when it fires, together with the others that are due
    /// by then. The start of a worker counts as a timer.
    fn next_timers(&self, quiet: i64, is_busy: bool, is_beyond_bounds: bool) -> Option<(i64, i64)> {
        let now = self.now();
        let sleeps = self.global.state.timers.iter();
        let sleeps = sleeps.map(|timer| (usize::from(timer.process), timer.due));
        let starts = self
            .deployment
            .starts
            .iter()
            .map(|(process, due)| (*process, *due));
        let mut timers = Vec::from_iter(sleeps.chain(starts).filter(|(process, due)| {
            // A distant timer stands for waiting forever, and one that is due cannot fire yet.
            !self.is_paused(*process) && (1..=2 * LOST_AFTER).contains(&(due - now))
        }));
        timers.extend(is_busy.then_some((0, now + MILLISECOND)));
        let first = timers.iter().map(|(_, due)| *due).min()?;
        let allowed = if is_beyond_bounds {
            self.allowed_lateness().max(HOUR)
        } else {
            self.allowed_lateness()
        };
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
