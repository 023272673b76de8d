//! Decides how far the clock advances while the workers wait.
//!
//! Timers are *exact* while a job of a queue is *in flight*, from its claim until it is handled or a fault strikes its
//! worker, because a late timer would often let its lease expire. They are also exact during a [horizon](Horizon). An
//! [exact](crate::plan::Punctuality::Exact) episode runs through one before it skips any time. An ordinary episode does
//! so only for a job that is unfinished after a day, and whose loss would belong to the row `delay`.

use rowlock_model::fault::FaultKind;

use super::{Next, Pace, QUIET_STEPS_MAX, ServerTimers, Situation, is_long_quiet, punctual_steps};
use crate::history::{Horizon, LossEvidence, Position, Summary};
use crate::judge::Judge;
use crate::plan::{Order, Plan};
use crate::time::{
    HOUR, LEAST_LATENESS, LONG_SETTLING, LOST_AFTER, MILLISECOND, MINUTE, SECOND, SETTLING, TAIL,
    allowed_lateness,
};

/// How late timers fire when nothing happens, as pairs of a threshold and a divisor. Once the time
/// without progress exceeds a threshold, timers are late by that time divided by the divisor: by a
/// quarter of it after 5 seconds, and by a third after 120 seconds.
const QUIET: [(i64, i64); 2] = [(120 * SECOND, 3), (5 * SECOND, 4)];

/// The factor by which the lateness of timers grows faster once the end conditions show that all jobs
/// are done. Each round of timers then doubles the time without progress.
const HASTE: i64 = 3;

/// The factor that replaces [`HASTE`] for [hurried](crate::plan::Timers::is_hurried) timers, whether or not the jobs
/// are done. Each round of timers then quadruples the time without progress.
const HURRY: i64 = 9;

/// How many jumps of the clock a timeout after one statement may end without any progress. From then on, it
/// fires late like the timers of the workers. A thread that keeps a lock under a timeout of five seconds
/// would otherwise make an hour take 720 rounds.
const PUNCTUAL_TIMEOUTS: u32 = 2;

/// A count and a delay. Once this many timers of a worker have fired since the last
/// progress without making it do anything, its further timers fire late by at least this delay.
const SILENT: (u32, i64) = (5, SECOND);

/// The number of steps without progress for which the timers of programs that run once fire on time. A wait for
/// a late repetition likewise stays within the maximum delay for this many steps.
const FIRST_QUIET_STEPS: usize = 200;

/// The number of steps in a [respite](Pace::take_respite).
const RESPITE_STEPS: usize = 200;

/// Returns by how much the next timer of a process fires late. `quiet` is the time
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

/// Returns the first time from `time` on that is just after a multiple of `period` in UTC, such as a full hour.
///
/// Timers that are late never carry the clock beyond that time. A scheduler in the manner of cron may skip a task
/// whose time it has missed by a second, and would otherwise never run the task that recovers a job.
fn next_stop(time: i64, period: i64) -> i64 {
    // The timer of such a task is due a little after its time, because its program has read the clock earlier.
    const MARGIN: i64 = SECOND / 2;
    time + (MARGIN - time).rem_euclid(period)
}

/// Iterates over those of `timers` for which the clock may advance from the time `now`.
///
/// A timer that is more than two days away is treated as an endless wait. One that is already due cannot fire at
/// present, so advancing the clock does not help it.
fn pending(timers: &[(usize, i64)], now: i64) -> impl Iterator<Item = (usize, i64)> {
    let timers = timers.iter().copied();
    timers.filter(move |(_, due)| (1..=2 * LOST_AFTER).contains(&(due - now)))
}

fn has_failed_handler(summary: &Summary) -> bool {
    let mut faults = summary.own_faults().iter();
    faults.any(|it| it.fault.fails_handler())
}

impl Situation {
    /// Returns whether the next timers of two processes fire together, or no two processes have timers that could.
    pub(crate) fn is_meeting(&self) -> bool {
        let timers = || pending(&self.timers, self.now);
        let Some((leader, first)) = timers().min_by_key(|(_, due)| *due) else {
            return true;
        };
        let others = timers().filter(|(process, _)| *process != leader);
        let second = others.map(|(_, due)| due).min();
        second.is_none_or(|due| due - first <= LEAST_LATENESS)
    }
}

/// How exact timers fire.
#[derive(Clone, Copy)]
struct Exactness {
    /// The least time that passes after timers which have had no effect. Some event loops have such a timer that
    /// fires a hundred times a second.
    silent_gap: i64,
    /// See [`Timers::gathering`](crate::plan::Timers::gathering).
    gathering: i64,
}

impl Exactness {
    /// Like [`Pace::next_timers`], for exact timers. `is_silent` says whether the last ones have had no effect. Workers that
    /// poll without sleeping have no timer to wait for, and get one round of steps each second.
    fn next_timers(
        self,
        situation: &Situation,
        timers: &[(usize, i64)],
        is_silent: bool,
    ) -> Option<(i64, i64)> {
        let now = situation.now;
        let times = || pending(timers, now).map(|(_, due)| due);
        let first = times()
            .chain(situation.is_busy.then_some(now + SECOND))
            .min()?;
        // One process keeps its rhythm, and the others fall behind until one of them meets it.
        let steady = pending(timers, now).map(|(process, _)| process).max();
        let is_drifting = situation.awaits_meeting
            && !pending(timers, now).any(|(process, due)| due == first && Some(process) == steady);
        let earliest = (first + i64::from(is_drifting) * LEAST_LATENESS)
            .max(now + i64::from(is_silent) * self.silent_gap);
        let gathered = times().filter(|due| *due <= first + self.gathering);
        Some((first, gathered.fold(earliest, i64::max)))
    }
}

impl Pace {
    /// Decides how far the clock advances, or that the episode is over.
    pub(crate) fn next(
        &mut self,
        judge: &Judge,
        situation: &Situation,
        server_timers: &mut ServerTimers<'_>,
    ) -> Next {
        let summary = judge.summary();
        let now = situation.now;
        let here = summary.position(situation.steps, now);
        let quiet_from = *self.lull.quiet_from.get_or_insert(here);
        let has_new_writer = std::mem::take(&mut self.episode.has_new_writer);
        let is_past_horizon = summary.plan().is_exact() && !summary.is_exact();
        let quiet_steps = situation.steps - quiet_from.steps;
        if has_new_writer && !judge.exceeds_bounds() && !is_past_horizon {
            let states = summary.unfinished_states();
            if quiet_steps <= QUIET_STEPS_MAX || states != self.episode.changed_states {
                self.episode.last_change = Some(here);
                self.episode.changed_states = states;
            }
        } else if quiet_steps == 0 {
            self.episode.changed_states = summary.unfinished_states();
        }
        let has_respite = self.take_respite(summary, situation, has_new_writer);
        let quiet = i64::from(!has_respite) * self.quiet_time(summary, now, quiet_steps);
        let is_silent = self.count_round(situation);
        self.episode.is_in_horizon = self.needs_horizon(judge, situation, quiet_from);
        self.episode.is_in_tail = self.needs_tail(judge, now);
        let exactness = self.exactness(judge, situation);
        let allowed = self.lateness_max(judge, situation, quiet_steps);
        // A hurried handler would outlast its lease. A new write may be the first step of a recovery, whose
        // other steps should follow soon.
        let is_idle = summary.progress.holders().next().is_none() && !has_new_writer;
        let hurry = if summary.plan().timers.is_hurried && quiet > 0 && is_idle {
            self.hurried_lateness(summary, situation)
        } else {
            0
        };
        let least = lateness(quiet, 0).max(hurry);
        // Nearly all schedules include a full hour, but a day that decides a result must meet every one.
        // A loss after a delay has no witness, so its own day decides it.
        let is_in_deciding_day = self.is_in_deciding_day(judge)
            || (summary.episode.unmet.is_some()
                && situation.scheduled.is_none()
                && !summary.faults.is_empty()
                && judge.needs_own_horizon(self.lost_since(quiet_from)));
        let period = if is_in_deciding_day { MINUTE } else { HOUR };
        let jump = |timers: &[(usize, i64)]| {
            let timer = match exactness {
                Some(exact) => exact.next_timers(situation, timers, is_silent),
                None => {
                    let late = self.next_timers(situation, timers, summary.plan(), least, allowed);
                    // A fault or a job that is still to come decides for itself how far the clock advances.
                    late.map(|(first, at)| match situation.scheduled {
                        Some(_) => (first, at),
                        None => (first, at.min(next_stop(first, period))),
                    })
                }
            };
            let target = timer.map(|(_, at)| at);
            (timer, target.into_iter().chain(situation.scheduled).min())
        };
        let (mut timer, mut target) = jump(&situation.timers);
        let limit = |target: Option<i64>| target.unwrap_or(now + LOST_AFTER);
        let mut timeout = server_timers(limit(target), &[]);
        let timeouts = self.lull.timeouts.iter();
        let recurring = timeouts.filter(|(_, count)| **count >= PUNCTUAL_TIMEOUTS);
        let recurring = Vec::from_iter(recurring.map(|(statement, _)| *statement));
        if let Some((due, _)) = timeout.filter(|(_, statement)| recurring.contains(statement)) {
            (timer, target) = jump(&[&situation.timers[..], &[(usize::MAX, due)]].concat());
            timeout = server_timers(limit(target), &recurring);
        }
        if let Some((due, statement)) = timeout {
            *self.lull.timeouts.entry(statement).or_default() += 1;
            target = Some(due);
        }
        let until = match (situation.scheduled, target) {
            (Some(_), Some(until)) => until,
            _ => match self.continue_until(judge, situation, target, quiet_from) {
                Ok(until) => until,
                Err(ending) => return Next::End(ending),
            },
        };
        let is_starting = exactness.is_some() && self.is_starting(judge);
        let late = timer
            .filter(|_| !is_starting)
            .map_or(0, |(first, _)| until - first);
        let episode = &mut self.episode;
        episode.exact_from = (exactness.is_some() || is_in_deciding_day)
            .then_some((situation.steps, situation.spent));
        if exactness.is_some() && summary.progress.has_job_in_flight() {
            episode.flight_micros += until - now;
        }
        if episode.is_in_horizon {
            episode.horizon.micros += until - now;
        }
        episode.tail_micros += i64::from(episode.is_in_tail) * (until - now);
        Next::Wait { until, late }
    }

    /// Begins a *respite* if one is due, and returns whether the next wait is a part of one. In a respite, the timers of an
    /// ordinary episode are only as late as they are just after a fault.
    ///
    /// Skips can keep the workers from recovering a job, for example by ending every term of their leader. The witness
    /// of a recovery that seems to take hours, or of a loss, is costly. A job that has waited for an hour therefore gets a
    /// respite, and another after each new write and whenever its wait has doubled.
    fn take_respite(
        &mut self,
        summary: &Summary,
        situation: &Situation,
        has_new_writer: bool,
    ) -> bool {
        let waited = situation.now - self.lull.since;
        // Many queues never retry a failed job, and all of those get a witness anyway.
        let is_stuck = waited >= HOUR
            && summary.episode.unmet.is_some()
            && situation.scheduled.is_none()
            && !summary.plan().is_exact()
            && !has_failed_handler(summary);
        let respite = &mut self.lull.respite;
        if is_stuck && (has_new_writer || respite.is_none_or(|(last, _)| waited >= 2 * last)) {
            *respite = Some((waited, situation.steps));
        }
        is_stuck && respite.is_some_and(|(_, from)| situation.steps - from < RESPITE_STEPS)
    }

    /// Counts the steps and the polls since the last wait. Returns whether no worker has done anything in them.
    fn count_round(&mut self, situation: &Situation) -> bool {
        let episode = &mut self.episode;
        let polls = std::mem::take(&mut episode.active).len();
        if let Some((steps, spent)) = episode.exact_from.take() {
            let steps = situation.steps - steps;
            episode.exact_steps += steps;
            if episode.is_in_horizon {
                episode.horizon.polls += polls as u64;
                episode.horizon.steps += (situation.spent - spent).max(steps as u64);
            }
        }
        polls == 0
    }

    /// Returns whether the next wait is a part of a horizon. `quiet_from` is the point since which nothing has happened.
    fn needs_horizon(&self, judge: &Judge, situation: &Situation, quiet_from: Position) -> bool {
        let summary = judge.summary();
        let so_far: Horizon = self.episode.horizon;
        let is_exact = summary.plan().is_exact();
        if summary.episode.unmet.is_none() || situation.scheduled.is_some() {
            return is_exact && !so_far.is_complete(judge.patience());
        }
        let since = self.lost_since(quiet_from);
        let is_wanted =
            is_exact || (self.has_waited(situation.now) && judge.needs_own_horizon(since));
        is_wanted && judge.evidence_of_loss(so_far).is_none()
    }

    /// Returns whether the next wait is a part of the *tail* of exact timers that follows a horizon and its skipped
    /// day. A task that counts its polls may release only the jobs that are older than the horizon.
    fn needs_tail(&self, judge: &Judge, now: i64) -> bool {
        self.is_in_deciding_day(judge) && self.has_waited(now) && self.episode.tail_micros < TAIL
    }

    /// Returns whether an exact episode has had a whole horizon of its own, and goes on into the skipped day.
    fn is_in_deciding_day(&self, judge: &Judge) -> bool {
        let summary = judge.summary();
        let so_far = self.episode.horizon;
        summary.plan().is_exact()
            && match summary.episode.unmet {
                Some(_) => judge.evidence_of_loss(so_far) == Some(LossEvidence::Horizon),
                None => so_far.is_complete(judge.patience()),
            }
    }

    /// Returns whether no worker can have touched a job of the backlog yet. A late timer then only stands for a later start.
    fn is_starting(&self, judge: &Judge) -> bool {
        let summary = judge.summary();
        let is_on_path =
            |site: &u64| judge.path.is_empty() || judge.path.iter().any(|it| it.site == *site);
        summary.plan().has_backlog()
            && !summary.episode.is_handling
            && !self.episode.fruitful.iter().any(is_on_path)
    }

    /// Returns `None` unless the next timers are exact.
    fn exactness(&self, judge: &Judge, situation: &Situation) -> Option<Exactness> {
        let summary = judge.summary();
        let plan = summary.plan();
        let protects_job = self.awaits_handler(summary)
            && (judge.roster().has_contract || plan.is_exact())
            && summary.ongoing(FaultKind::Delay).is_none();
        if protects_job {
            return Some(Exactness {
                silent_gap: i64::from(!plan.is_exact()) * plan.timers.tolerance,
                gathering: 0,
            });
        }
        let is_idle = plan.is_exact()
            && !summary.episode.is_handling
            && (!plan.has_backlog() || self.is_starting(judge));
        let is_exact =
            self.episode.is_in_horizon || self.episode.is_in_tail || situation.awaits_meeting;
        is_exact.then_some(Exactness {
            silent_gap: LEAST_LATENESS,
            gathering: if is_idle {
                plan.timers.gathering
            } else {
                plan.timers.gathering.min(LEAST_LATENESS)
            },
        })
    }

    /// Returns by how much [hurried](crate::plan::Timers::is_hurried) timers fire late. They do not carry the
    /// clock beyond nine sixteenths of a wait, so that the workers get two usual rounds before its end. A
    /// rival can then notice an expired lease and take over the job, before a pause is over.
    fn hurried_lateness(&self, summary: &Summary, situation: &Situation) -> i64 {
        let since = self.lull.since;
        let end = match situation.scheduled {
            Some(scheduled) => scheduled,
            None if summary.episode.unmet.is_some() => since + LOST_AFTER,
            None => self.episode.settling_since + summary.plan().settling.micros.max(SETTLING),
        };
        let room = since + (end - since) / 16 * 9 - situation.now;
        lateness((situation.now - since) * HURRY, 0).min(room)
    }

    /// Returns the time without progress from which the [`lateness`] of the next timers follows.
    fn quiet_time(&self, summary: &Summary, now: i64, quiet_steps: usize) -> i64 {
        let is_unmet = summary.episode.unmet.is_some();
        let has_delay = summary.ongoing(FaultKind::Delay).is_some();
        // Late heartbeats can make a long job lose its lease. Once a job is being retried, timers
        // therefore fire on time, so that the lateness does not use up all of its attempts.
        let is_retrying = self.episode.repetitions > 1 + u32::from(has_delay)
            && is_unmet
            && !is_long_quiet(summary.plan(), quiet_steps);
        let is_done = summary.episode.has_completed
            && !is_unmet
            && !has_delay
            && summary.ongoing(FaultKind::Outage).is_none();
        if is_retrying {
            0
        } else if is_done {
            (now - self.lull.since) * HASTE
        } else {
            // Hurried timers carry the clock far before a job is recovered. Its handler would outlast the lease
            // if its timers were late in proportion to that wait.
            let claims = self.lull.first_claims.values().copied();
            let last_claim = claims.max().filter(|_| summary.plan().timers.is_hurried);
            now - last_claim.unwrap_or(self.lull.since)
        }
    }

    /// Returns by how much the next timers may fire late, after `quiet_steps` steps
    /// without progress. The result exceeds the maximum delay if the episode has to reach a distant
    /// time: to see whether an unfinished job is lost, or whether a finished one is repeated.
    fn lateness_max(&self, judge: &Judge, situation: &Situation, quiet_steps: usize) -> i64 {
        let summary = judge.summary();
        let plan = summary.plan();
        let allowed = allowed_lateness(judge.bounds());
        let has_contract = judge.roster().has_contract;
        let is_unmet = summary.episode.unmet.is_some();
        // Many queues never retry a failed job, so the wait for a retry is the usual case, and must be cheap.
        let awaits_retry =
            has_failed_handler(summary) && situation.now - self.lull.since > SETTLING;
        let awaits_job = is_unmet && (awaits_retry || is_long_quiet(plan, quiet_steps));
        let awaits_repetition = has_contract
            && !is_unmet
            && plan.settling.micros > LONG_SETTLING
            && quiet_steps > FIRST_QUIET_STEPS;
        // Neither a solo nor the time after a horizon can show a violation that needs timers on time.
        if summary.has_stopped_workers() || plan.is_exact() {
            return HOUR;
        }
        // The search lets the timers of such programs fire on time, and both stages must agree.
        if plan.runs_once && quiet_steps < FIRST_QUIET_STEPS {
            0
        } else if quiet_steps < punctual_steps(plan) || situation.needs_punctual_timers {
            plan.timers.tolerance
        } else if summary.ongoing(FaultKind::Delay).is_none() && (awaits_job || awaits_repetition) {
            allowed.max(HOUR)
        } else if plan.order == Order::Racing && !summary.episode.is_handling {
            // Idle workers can poll at the same moment without any fault, however their polls are spaced now.
            allowed.max(plan.timers.gathering)
        } else {
            allowed
        }
    }

    /// Returns two times: when the earliest timer of any worker is due, and the possibly later time
    /// to which the clock should advance. All timers that are due by the second time fire together.
    /// Returns `None` if there is no timer.
    ///
    /// Each of the `timers` is late by at least `least`, but the first by at most `allowed`.
    fn next_timers(
        &self,
        situation: &Situation,
        timers: &[(usize, i64)],
        plan: &Plan,
        least: i64,
        allowed: i64,
    ) -> Option<(i64, i64)> {
        let Situation { now, is_busy, .. } = *situation;
        let mut timers = Vec::from_iter(pending(timers, now));
        timers.extend(is_busy.then_some((0, now + MILLISECOND)));
        let first = timers.iter().map(|(_, due)| *due).min()?;
        let late = |(process, due): &(usize, i64)| {
            let silent_timers = self.lull.silent_timers.get(process).map_or(0, |n| *n);
            due + least.max(lateness(0, if is_busy { SILENT.0 } else { silent_timers }))
        };
        let earliest = timers.iter().map(late).min()?.min(first + allowed);
        let latest = (earliest + plan.timers.gathering).min(first + allowed);
        let gathered = timers
            .iter()
            .map(|(_, due)| *due)
            .filter(|due| *due <= latest);
        Some((first, gathered.fold(earliest, i64::max)))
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
