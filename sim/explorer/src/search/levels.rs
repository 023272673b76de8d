//! Searches external programs with no delays first, and then with one more delay in each level.
//!
//! The runs of the programs cost far more than the states. So the levels beyond the required one get
//! a limited number of runs, and preemptions are tried early on the histories that are recorded.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use rowlock_engine::interrupt;
use rowlock_model::Property;
use rowlock_model::inconclusive::{IncompleteReason, SearchStage};
use rowlock_model::note::{Note, Setting};
use rowlock_model::schedule::Choice;
use rowlock_model::scope::{DelayLevel, duration_text};
use rowlock_model::verdict::{Exploration, Verdict, Violation};

use super::pauses::LongestPause;
use super::replay::ReplayResult;
use crate::error::ExploreError;
use crate::explorer::ActiveExploration;
use crate::program::ExternalProgram;
use crate::progress::{OnProgress, Progress};
use crate::state::learned::{Fact, UnreachedDeadline};

/// The number of delays that must be explored unless the bounds name one.
pub(crate) const REQUIRED_DELAYS: u32 = 1;

/// The number of runs of each program, and of states, that all further levels may use.
const OPTIONAL_RUNS: u64 = 32;
const OPTIONAL_STATES: u64 = 200_000;

/// The number of recorded steps up to which programs are paused although nothing suggests a lease.
/// The pauses before one step need about eight runs, and an ORM takes a second to start.
const SPECULATIVE_STEPS: usize = 32;

/// The number of runs of each program that the search for a smaller counterexample may use.
pub(crate) const MINIMIZE_RUNS: u64 = 16;

/// The least number of runs, and the greatest number of states, for an early try of preemptions.
const EARLY_RUNS: u64 = 4;
const EARLY_STATES: u64 = 20_000;

/// The number of durations that programs have sent after which a pause may end.
const DURATIONS_MAX: usize = 4;

/// The lengths to which a long advance of the clock is shortened if possible, in seconds.
const SHORTER_ADVANCES: [i64; 15] = [
    2, 3, 6, 11, 16, 21, 31, 46, 61, 91, 121, 301, 601, 901, 1_801,
];

/// A search for one bound on preemptions and one on delays.
type Pass<'a, T> =
    dyn FnMut(&mut ActiveExploration, &mut OnProgress<'_>) -> Result<T, ExploreError> + 'a;

fn is_finding(exploration: &Exploration) -> bool {
    let verdict = &exploration.verdict;
    verdict.violation().is_some() || matches!(verdict, Verdict::Unsupported(_))
}

/// Returns whether a search is incomplete because it has reached a limit.
fn is_stopped(reason: &IncompleteReason) -> bool {
    match reason {
        IncompleteReason::At { cause, .. } => is_stopped(cause),
        reason => matches!(reason, IncompleteReason::Stopped(_)),
    }
}

impl ActiveExploration {
    /// Returns how often the limit on runs has cut off a history.
    pub(crate) fn refusals(&self) -> u64 {
        self.programs().map(ExternalProgram::refusals).sum()
    }

    /// Calls `body` while each program may be started this many more times. Also returns whether that
    /// was too few, in which case only a violation that `body` has found means anything.
    pub(crate) fn with_more_runs<R>(
        &mut self,
        runs: u64,
        body: impl FnOnce(&mut Self) -> R,
    ) -> (R, bool) {
        let limit = |program: &dyn ExternalProgram| {
            let outer = program.limit_runs(0);
            program.limit_runs(outer.min(program.runs() + runs));
            outer
        };
        let outer: Vec<u64> = self.programs().map(limit).collect();
        let lengths: Vec<usize> = self.global.tries.iter().map(|trie| trie.len()).collect();
        let refusals = self.refusals();
        let left_asleep = self.checks.left_asleep.clone();
        let result = body(self);
        for (program, limit) in self.programs().zip(outer) {
            program.limit_runs(limit);
        }
        let is_cut_short = self.refusals() > refusals;
        if is_cut_short {
            self.checks.left_asleep = left_asleep;
            self.global.forget_refused_jumps();
            for (trie, length) in self.global.tries.iter_mut().zip(lengths) {
                trie.truncate(length);
            }
        }
        (result, is_cut_short)
    }

    /// Like [`with_more_runs`](Self::with_more_runs), with a limit on the states of each search too.
    fn within<R>(
        &mut self,
        (runs, states): (u64, u64),
        progress: &mut OnProgress<'_>,
        body: impl FnOnce(&mut Self, &mut OnProgress<'_>) -> R,
    ) -> (R, bool) {
        let mut is_too_large = false;
        let mut limited = |report: &Progress| {
            progress(report)?;
            is_too_large |= report.states > states;
            if report.states > states {
                ControlFlow::Break(format!("{states} states"))
            } else {
                ControlFlow::Continue(())
            }
        };
        let (result, is_cut_short) = self.with_more_runs(runs, |run| body(run, &mut limited));
        (result, is_cut_short || is_too_large)
    }

    /// Sets the bound on delays for the following searches.
    pub(crate) fn begin_level(&mut self, count: u32) {
        self.global.set_delays(count);
        self.global.findings.has_more_delays = false;
        let uses_times = self.programs().any(ExternalProgram::uses_times);
        self.global.config.programs_use_times = uses_times;
        let durations = self.programs().flat_map(ExternalProgram::durations_sent);
        let durations = BTreeSet::from_iter(durations).into_iter();
        self.global.config.program_durations = durations.take(DURATIONS_MAX).collect();
        let limits = self.programs().flat_map(ExternalProgram::time_limits);
        self.global.config.program_time_limits = limits.collect();
        self.scope.delays = Some(DelayLevel {
            count,
            is_exhaustive: false,
        });
    }

    /// Returns whether pauses would be costly and are unlikely to matter: the programs are requests that
    /// store or measure the time, as ORMs do, but have neither waited nor sent a deadline that a pause
    /// can pass.
    fn are_pauses_speculative(&self) -> bool {
        let max_delay = i64::try_from(self.bounds.max_delay_ms * 1_000).unwrap_or(i64::MAX);
        let mut durations = self.programs().flat_map(ExternalProgram::durations_sent);
        self.bounds.delays.is_none()
            && (self.programs().any(ExternalProgram::uses_times)
                || self.global.config.programs_measure_time)
            && !self.global.learned.knows(Fact::Slept)
            && durations.all(|micros| micros > max_delay)
            && self.programs().map(ExternalProgram::steps).sum::<usize>() > SPECULATIVE_STEPS
    }

    /// Returns whether some program acts on the time that it has taken. Finding that out needs a run,
    /// so it is left out if the programs are paused for another reason.
    fn programs_measure_time(&self) -> bool {
        let is_polled = self.global.state.processes.len() > 1
            && self.programs().any(ExternalProgram::has_idled);
        let max_delay = self.global.max_delay_micros();
        self.bounds.delays != Some(0)
            && !is_polled
            && !self.programs().any(ExternalProgram::uses_times)
            && self.programs().any(|p| p.measures_time(max_delay))
    }

    /// Runs `search` [in passes](Self::in_passes) once for each bound on delays, until a level finds
    /// a violation or is the last. Returns the result of the last level that has finished.
    pub(super) fn in_levels<T: AsMut<Exploration>>(
        &mut self,
        progress: &mut OnProgress<'_>,
        search: &mut Pass<'_, T>,
    ) -> Result<T, ExploreError> {
        let required = self.bounds.delays.unwrap_or(REQUIRED_DELAYS);
        let mut spare = (OPTIONAL_RUNS, OPTIONAL_STATES);
        self.begin_level(0);
        // The lockstep run often settles this, which saves a level that would repeat the first.
        let omitted_pauses = self.are_pauses_speculative();
        self.global.config.omits_speculative_pauses = omitted_pauses;
        let mut runs = self.program_runs();
        let mut found =
            self.in_passes(&mut |run| run.trying_preemptions_early(progress, search))?;
        let goes_on = matches!(found.as_mut().verdict, Verdict::Holds | Verdict::Vacuous(_));
        let measures_time = goes_on && self.programs_measure_time();
        self.global.config.programs_measure_time = measures_time;
        let omits_pauses = self.are_pauses_speculative();
        self.global.config.omits_speculative_pauses = omits_pauses;
        for level in 0.. {
            let last = found.as_mut();
            let new_runs = self.program_runs() - runs;
            match &mut last.verdict {
                Verdict::Holds | Verdict::Vacuous(_) => {}
                Verdict::Incomplete(reason) if level > 0 => {
                    let cause = match reason.clone() {
                        IncompleteReason::At { cause, .. } => *cause,
                        cause => cause,
                    };
                    *reason = cause.at(SearchStage::AfterDelays(level - 1));
                    break;
                }
                _ => break,
            }
            // The last runs may have been the first that used a time or sent a deadline.
            let uses_times = self.programs().any(ExternalProgram::uses_times);
            let has_more = self.global.findings.has_more_delays
                || uses_times != self.global.config.programs_use_times
                || (level == 0 && (omitted_pauses || measures_time) && !omits_pauses);
            if omits_pauses && (level > 0 || !has_more) {
                // Only the level without delays has finished completely.
                last.scope.delays = Some(DelayLevel {
                    count: 0,
                    is_exhaustive: false,
                });
                last.notes.push(speculative_pauses_note(measures_time));
                break;
            }
            if !has_more {
                last.scope
                    .delays
                    .iter_mut()
                    .for_each(|level| level.is_exhaustive = true);
                break;
            }
            if level > required {
                spare.0 = spare.0.saturating_sub(new_runs);
                spare.1 = spare.1.saturating_sub(last.counts.states);
            }
            // A level that cannot finish is wasted, and each costs several times the one before.
            let is_too_costly = 2 * new_runs > spare.0 || 4 * last.counts.states > spare.1;
            if level >= required && (self.bounds.delays.is_some() || is_too_costly) {
                break;
            }
            runs = self.program_runs();
            self.begin_level(level + 1);
            let mut passes = |run: &mut Self, progress: &mut OnProgress<'_>| {
                let refusals = run.refusals();
                run.in_passes(&mut |run| {
                    let mut found = search(run, progress)?;
                    if run.refusals() > refusals && !is_finding(found.as_mut()) {
                        found.as_mut().verdict = Verdict::stopped("program runs".to_owned());
                    }
                    Ok(found)
                })
            };
            let (next, is_cut_short) = if level < required {
                (
                    self.with_time_limits(level + 1, progress, &mut passes),
                    false,
                )
            } else {
                self.within(spare, progress, passes)
            };
            let mut next = next?;
            if is_cut_short && !is_finding(next.as_mut()) {
                found.as_mut().counts.program_runs = self.program_runs();
                break;
            }
            found = next;
        }
        // Each alternative plan repeats the search.
        self.global.set_delays(0);
        Ok(found)
    }

    /// Repeats the search of a level until its runs show no further lengths of a pause that matter.
    fn with_time_limits<T: AsMut<Exploration>>(
        &mut self,
        level: u32,
        progress: &mut OnProgress<'_>,
        search: &mut Pass<'_, T>,
    ) -> Result<T, ExploreError> {
        let max_delay = self.global.max_delay_micros();
        loop {
            let mut found = search(self, progress)?;
            let repeats = matches!(found.as_mut().verdict, Verdict::Holds | Verdict::Vacuous(_))
                && !self.global.config.omits_speculative_pauses
                && self.programs().any(|p| p.find_time_limits(max_delay));
            if !repeats {
                return Ok(found);
            }
            self.begin_level(level);
        }
    }

    /// Runs one pass. That with atomic statements can need many runs of a worker, so it is
    /// interrupted whenever their number has doubled, to try a preemption without new runs.
    fn trying_preemptions_early<T: AsMut<Exploration>>(
        &mut self,
        progress: &mut OnProgress<'_>,
        search: &mut Pass<'_, T>,
    ) -> Result<T, ExploreError> {
        let applies = self.global.state.budget.preemptions == 0
            && self.bounds.preemptions > 0
            && self.global.learned.knows(Fact::Slept);
        if !applies {
            return search(self, progress);
        }
        loop {
            let before = self.program_runs();
            let runs = before.max(EARLY_RUNS);
            let (found, is_cut_short) = self.with_more_runs(runs, |run| search(run, progress));
            let mut found = found?;
            // The caller's own limit on runs has been reached.
            if is_cut_short && self.program_runs() == before && !is_finding(found.as_mut()) {
                found.as_mut().verdict = Verdict::stopped("program runs".to_owned());
            }
            let has_stopped = matches!(found.as_mut().verdict, Verdict::Incomplete(_));
            if !is_cut_short || has_stopped || is_finding(found.as_mut()) {
                return Ok(found);
            }
            self.global.set_preemptions(1);
            let mut found = self.within((0, EARLY_STATES), progress, &mut *search).0?;
            if is_finding(found.as_mut()) {
                return Ok(found);
            }
            self.global.set_preemptions(0);
        }
    }

    /// Adds the notes about delays, and shortens the pause that a counterexample needs.
    pub(crate) fn explain_delays(&mut self, found: &mut Exploration) {
        let Some(level) = found.scope.delays else {
            return;
        };
        let has_plans = found.plans.explored > 0 || found.plans.delayed_purge;
        if matches!(found.verdict, Verdict::Holds | Verdict::Vacuous(_)) {
            found
                .notes
                .extend(self.global.findings.unreached_deadline.map(unreached_note));
        }
        match &mut found.verdict {
            Verdict::Violated(violation) | Verdict::Review(violation) => {
                let finding = violation.finding.clone();
                let replayed = self.seeking(finding, |run| run.shorten_advances(violation));
                let replayed = replayed.unwrap_or_default();
                found.counts.program_runs = self.program_runs();
                let premature = self.programs().find_map(ExternalProgram::premature_end);
                if let Some(cutoff) = premature.filter(|_| replayed.idle_program.is_some()) {
                    let seen = format!("`{}` fails at such an end", violation.property);
                    found.notes = [vec![Note::hint(seen)], cutoff.notes].concat();
                    found.verdict = Verdict::Incomplete(IncompleteReason::Program(cutoff.reason));
                    return;
                }
                found
                    .notes
                    .extend(replayed.longest_pause.map(|pause| pause.note()));
                found
                    .notes
                    .extend(replayed.idle_program.map(|name| idle_note(&name)));
            }
            Verdict::Holds if has_plans && level.count > 0 => {
                let text = "alternative plans were explored without delays";
                found.notes.push(Note::assumption(text));
            }
            Verdict::Incomplete(reason) if is_stopped(reason) || interrupt::is_pending() => {
                found
                    .notes
                    .extend(self.programs().flat_map(ExternalProgram::branch_notes));
                if let Some(lower) = level.count.checked_sub(1) {
                    let note =
                        Note::hint("each delay multiplies the runs; for a narrower verdict, set ");
                    found
                        .notes
                        .push(note.setting(Setting::DelayBound, format!(" to {lower}")));
                }
            }
            _ => {}
        }
    }

    /// Replays a counterexample, and returns the result if it still violates its property.
    fn replay_violation(&mut self, violation: &Violation) -> Option<ReplayResult> {
        let mark = self.global.mark();
        let replayed = self
            .global
            .replay_schedule(&mut self.checks, &violation.schedule, None);
        self.global.undo_to(mark);
        let is_same = |(property, _): &(Property, String)| *property == violation.property;
        replayed
            .ok()
            .filter(|replayed| replayed.violation.as_ref().is_some_and(is_same))
    }

    /// Bisects the longest advance of a counterexample if it skips far ahead, which a search does
    /// when it does not know which deadline matters. Returns the replay of the result, or `None` if the
    /// clock does not advance.
    fn shorten_advances(&mut self, violation: &mut Violation) -> Option<ReplayResult> {
        let events = violation.schedule.events.iter().enumerate();
        let advances = events.filter_map(|(at, event)| match event.choice {
            Choice::Advance(by) => Some((by, at)),
            _ => None,
        });
        let (longest, at) = advances.max()?;
        let mut best = interrupt::suspended(|| self.replay_violation(violation))?;
        let is_skip = longest.unsigned_abs() / 1_000 > self.bounds.max_delay_ms / 2;
        let shorter = SHORTER_ADVANCES.map(|seconds| seconds * 1_000_000);
        let mut candidates = &shorter[..shorter.partition_point(|by| is_skip && *by < longest)];
        while let Some(&by) = candidates.get(candidates.len() / 2) {
            let middle = candidates.len() / 2;
            let mut other = violation.clone();
            other.schedule.events[at].choice = Choice::Advance(by);
            let Some(replayed) = self.replay_violation(&other) else {
                candidates = &candidates[middle + 1..];
                continue;
            };
            candidates = &candidates[..middle];
            violation
                .schedule
                .events
                .clone_from(&replayed.schedule.events);
            violation
                .relevant_events
                .clone_from(&replayed.relevant_events);
            violation.output.clone_from(&replayed.output);
            violation.finding.clone_from(&replayed.finding);
            violation.answers.clone_from(&replayed.answers);
            best = replayed;
            if let Some((_, detail)) = best.violation.take() {
                violation.detail = detail;
            }
            if violation.schedule.events.len() <= at {
                break;
            }
        }
        Some(best)
    }
}

fn speculative_pauses_note(measures_time: bool) -> Note {
    let text = if measures_time {
        "a program acts differently when it is slow, but it was paused only for deadlines that \
         are plain in its SQL; to pause it anywhere, set "
    } else {
        "the programs store the time but send no deadline, so they were paused only for deadlines \
         that are plain in their SQL; if one limits the age of a row in another way, set "
    };
    Note::assumption(text).setting(Setting::DelayBound, " to 1")
}

fn unreached_note(deadline: UnreachedDeadline) -> Note {
    let seconds = deadline.wait.unsigned_abs().div_ceil(1_000_000);
    let unit = [3_600, 60, 1].into_iter().find(|unit| seconds > 2 * unit);
    let wait = duration_text(seconds.next_multiple_of(unit.unwrap_or(1)) * 1_000);
    let note = Note::assumption(format!(
        "some runs end about {wait} before a deadline in the database, so what the programs do then \
         is not checked; "
    ));
    if deadline.is_distant {
        note.setting(Setting::MaxDelay, format!(" of {wait} reaches it"))
    } else {
        note.setting(Setting::IdleAfter, " with a longer time to go further")
    }
}

fn idle_note(program: &str) -> Note {
    Note::assumption(format!(
        "this run ends while `{program}` is still polling; if it would act later, as in a retry or \
         a scheduled job, "
    ))
    .setting(Setting::IdleAfter, " with a longer time")
}

impl LongestPause {
    fn note(&self) -> Note {
        let length = duration_text(self.micros.unsigned_abs() / 1_000);
        if self.is_absent {
            let text = format!("this run needs no slow instance, only {length} to pass; ");
            let advice = " with a longer time to find it without delays";
            return Note::hint(text).setting(Setting::IdleAfter, advice);
        }
        let (process, what) = if self.is_late_start {
            (&self.process, format!("starts {length} after the others"))
        } else {
            (&self.process, format!("pauses for {length}"))
        };
        Note::hint(format!(
            "in this run `{process}` {what}, as it can on a busy machine or a slow network; "
        ))
        .setting(
            Setting::MaxDelay,
            format!(" below {length} excludes this run"),
        )
    }
}
