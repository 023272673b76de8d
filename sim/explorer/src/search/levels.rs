//! Searches external programs in *levels*: first without delays, and then with one more delay per
//! run in each level. A *delay* is a pause of a program, or a statement that is held back.
//!
//! A pause normally ends at a known deadline, such as the end of a lease. If the data-flow analysis
//! cannot derive a deadline, each pause is also tried with its maximum length, which multiplies the
//! cost of a level. Each level therefore begins with the pauses that end at known deadlines, so that
//! the budget is spent on the likeliest violations first.

use rowlock_engine::interrupt;
use rowlock_model::fault::FaultKind;
use rowlock_model::inconclusive::{IncompleteReason, SearchStage};
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, Setting};
use rowlock_model::schedule::Choice;
use rowlock_model::scope::{COARSE_CLOCKS, DelayLevel, EQUAL_CLOCKS, duration_text};
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::{Property, work};

use super::pauses::LongestPause;
use super::replay::ReplayResult;
use crate::error::ExploreError;
use crate::explorer::ActiveExploration;
use crate::program::{ExternalProgram, ProcessSpec};
use crate::progress::OnProgress;

/// How often each external program may be started again in the search for a smaller counterexample.
pub(crate) const MINIMIZE_RUNS: u64 = 16;

/// The lengths in seconds that are tried in place of a long clock advance in a counterexample. Most
/// are just above a common timeout, such as 30 or 60 seconds.
const SHORTER_ADVANCES: [i64; 15] = [
    2, 3, 6, 11, 16, 21, 31, 46, 61, 91, 121, 301, 601, 901, 1_801,
];

/// A function that runs one search with the currently set bounds on preemptions and delays.
type Pass<'a, T> =
    dyn FnMut(&mut ActiveExploration, &mut OnProgress<'_>) -> Result<T, ExploreError> + 'a;

fn has_passed(exploration: &Exploration) -> bool {
    matches!(exploration.verdict, Verdict::Holds | Verdict::Vacuous(_))
}

/// Records that the [allowance](work::Allowance) has ended a search, unless a program has already
/// made the search incomplete, so that more steps would not finish it.
pub(crate) fn note_spent_budget(exploration: &mut Exploration) {
    if !exploration.leftovers.iter().any(Leftover::rules_out_holds) {
        exploration.add_leftovers([Leftover::budget()]);
    }
}

/// Returns whether a search is incomplete because it has reached a limit.
fn is_stopped(reason: &IncompleteReason) -> bool {
    match reason {
        IncompleteReason::At { cause, .. } => is_stopped(cause),
        reason => matches!(reason, IncompleteReason::Stopped(_)),
    }
}

impl ActiveExploration {
    /// Returns how often a path of a search was abandoned because an external program had reached
    /// the limit on how often it may be started.
    pub(crate) fn refusals(&self) -> u64 {
        self.programs().map(ExternalProgram::refusals).sum()
    }

    /// Calls `body` while each external program may be started at most `runs` more times.
    ///
    /// Returns the result of `body`, and whether it needed more starts than that. In that case,
    /// some paths were abandoned, so a violation that `body` has found is real, but a passing
    /// result proves nothing.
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

    /// Sets the number of delays per run for the following searches, and passes on to them what is
    /// currently known about how each program uses the time. A delay is a pause of a program, or a
    /// statement that is held back while later ones overtake it.
    pub(crate) fn begin_level(&mut self, count: u32) {
        self.global.set_delays(count);
        self.global.findings.has_more_delays = false;
        let time_use = |spec: &ProcessSpec| Some(spec.external.as_ref()?.time_use());
        let time_use = self.specs.iter().map(|s| time_use(s).unwrap_or_default());
        self.global.config.time_use = time_use.collect();
        self.scope.delays = Some(DelayLevel {
            count,
            is_exhaustive: false,
            omits_pauses: false,
        });
    }

    /// Repeats the recorded runs of the external programs with pauses, to find out which pauses
    /// change their behavior. Returns whether this has revealed something that the last search did
    /// not take into account, or has run out of steps, which the next search then reports.
    pub(super) fn examine_time_use(&mut self) -> bool {
        let max_delay = self.global.max_delay_micros();
        let mut is_new = false;
        for program in self
            .specs
            .iter()
            .filter_map(|spec| spec.external.as_deref())
        {
            is_new |= program.examine_time_use(max_delay, &mut *self.global.db);
        }
        is_new || work::is_exhausted()
    }

    /// Lets the pauses of the following searches outlast every lease of up to a day, unless the user has
    /// limited them. Returns whether that has made them longer, or a limit has ended the experiment,
    /// which the next search then reports.
    fn outlast_leases(&mut self) -> Result<bool, ExploreError> {
        if !self.global.config.has_default_max_delay {
            return Ok(false);
        }
        let length = match self.global.longest_lease() {
            Ok(Some(length)) => length,
            Ok(None) => return Ok(work::is_exhausted()),
            Err(ExploreError::Interrupted(_)) => return Ok(true),
            Err(error) => return Err(error),
        };
        self.global.outlast_lease(length);
        let [pause, lease] = [self.global.longest_pause_micros(), length]
            .map(|micros| duration_text(micros.unsigned_abs() / 1_000));
        let clause = format!("pauses of up to {pause} for a lease of {lease}");
        self.scope.omissions.insert(clause);
        Ok(true)
    }

    /// Searches with no delays, and then with one more delay per run each time. A delay is a pause
    /// of a program, or a statement that is held back. For each number of delays, or
    /// *level*, `search` is called [once per bound on preemptions](Self::in_passes).
    ///
    /// This ends at a violation, at a limit, at the bound on delays, which is 1 by default, or when
    /// further delays cannot add any behavior. Returns the result of the last level.
    pub(super) fn in_levels<T: AsMut<Exploration>>(
        &mut self,
        progress: &mut OnProgress<'_>,
        search: &mut Pass<'_, T>,
    ) -> Result<T, ExploreError> {
        let required = self.bounds.delays.unwrap_or(1);
        self.begin_level(0);
        let mut found = self.in_passes(&mut |run| search(run, progress))?;
        for level in 0.. {
            let last = found.as_mut();
            match &mut last.verdict {
                Verdict::Holds | Verdict::Vacuous(_) => {}
                Verdict::Incomplete(reason) if level > 0 => {
                    let cause = match reason.clone() {
                        IncompleteReason::At { cause, .. } => *cause,
                        cause => cause,
                    };
                    let stage = SearchStage::AfterDelays(level - 1);
                    // The leftover must keep giving the same reason as the verdict.
                    for leftover in &mut last.leftovers {
                        if leftover.reason().as_ref() == Some(reason) {
                            *leftover = leftover.clone().at(stage.clone());
                        }
                    }
                    *reason = cause.at(stage);
                    break;
                }
                _ => break,
            }
            let mut has_more = self.global.findings.has_more_delays;
            let reads_clock = self.programs().any(|p| p.time_use().reads_clock);
            if level == 0 && required == 0 {
                has_more |= reads_clock;
            } else if level == 0 {
                let is_new = self.examine_time_use();
                self.begin_level(0);
                let has_timeouts = self.programs().any(|p| !p.time_use().timeouts.is_empty());
                has_more |= is_new || has_timeouts || self.global.is_time_measured();
                has_more |= self.outlast_leases()?;
                last.counts.program_runs = self.program_runs();
            }
            last.scope.delays = Some(DelayLevel {
                count: level,
                is_exhaustive: !has_more,
                omits_pauses: required > 0 && reads_clock && !self.global.is_time_measured(),
            });
            if !has_more || level >= required {
                break;
            }
            self.begin_level(level + 1);
            let mut passes = |run: &mut Self, progress: &mut OnProgress<'_>| {
                let refusals = run.refusals();
                run.in_passes(&mut |run| {
                    let mut found = search(run, progress)?;
                    if run.refusals() > refusals {
                        let spent = Leftover::new(LeftoverKind::Limit, "limit on program runs");
                        found.as_mut().add_leftovers([spent]);
                    }
                    Ok(found)
                })
            };
            found = self.until_examined(level + 1, progress, &mut passes)?;
        }
        for program in self.programs() {
            program.note_server(&*self.global.db);
            // The examination of a program's timers may have followed the last search.
            let last = found.as_mut();
            let mut later = program.leftovers();
            later.retain(|new| new.kind == LeftoverKind::Timers && !last.leftovers.contains(new));
            last.add_leftovers(later);
        }
        if self.relies_on_program_clock() {
            let omissions = &mut found.as_mut().scope.omissions;
            omissions.insert(COARSE_CLOCKS.to_owned());
            let mut actors = self.global.config.actors.iter();
            if actors.all(|actor| actor.skew_micros == 0) {
                omissions.insert(EQUAL_CLOCKS.to_owned());
            }
        }
        // The search is repeated for each alternative query plan. With delays, that would be too
        // expensive.
        self.global.set_delays(0);
        Ok(found)
    }

    /// Returns whether the result can depend on the clock of a program: the SQL compares times and a
    /// program sends its own, or a program makes decisions with its time.
    fn relies_on_program_clock(&self) -> bool {
        let usage = self.global.db.usage_summary();
        let compares_times = usage.time_uses.inspects_timestamps || usage.compares_clock;
        let mut uses = self.programs().map(ExternalProgram::time_use);
        uses.any(|time| time.measures_time || (time.sends_times && compares_times))
    }

    /// Runs `search` with `level` delays, and repeats it for as long as it passes and its new runs
    /// reveal another way in which a program depends on the time.
    fn until_examined<T: AsMut<Exploration>>(
        &mut self,
        level: u32,
        progress: &mut OnProgress<'_>,
        search: &mut Pass<'_, T>,
    ) -> Result<T, ExploreError> {
        if self.global.is_time_measured() {
            self.global.config.has_longest_pauses = false;
            let at_deadlines = search(self, progress);
            self.global.config.has_longest_pauses = true;
            let mut at_deadlines = at_deadlines?;
            if !has_passed(at_deadlines.as_mut()) {
                return Ok(at_deadlines);
            }
            self.begin_level(level);
        }
        loop {
            let mut found = search(self, progress)?;
            let last = found.as_mut();
            if !has_passed(last) || !self.examine_time_use() {
                last.counts.program_runs = self.program_runs();
                return Ok(found);
            }
            self.begin_level(level);
        }
    }

    /// Adds notes on how delays (pauses of a program, or statements that are held back) have
    /// affected the result, such as the advice to allow fewer of them if the search reached a
    /// limit. For a counterexample, it first tries to shorten the longest clock advance, and then
    /// notes the longest pause.
    pub(crate) fn explain_delays(&mut self, found: &mut Exploration) {
        let Some(level) = found.scope.delays else {
            return;
        };
        let has_plans = found.plans.explored > 0 || found.plans.delayed_purge;
        match &mut found.verdict {
            Verdict::Violated(violation) | Verdict::Review(violation) => {
                let finding = violation.finding.clone();
                let replayed = self.seeking(finding, |run| run.shorten_advances(violation));
                let replayed = replayed.unwrap_or_default();
                found.counts.program_runs = self.program_runs();
                let pause = replayed.longest_pause;
                found.notes.extend(pause.map(|pause| pause.note()));
            }
            Verdict::Holds if has_plans && level.count > 0 => {
                let text = "alternative query plans were checked only without delays, that is, \
                            without pauses of the programs or replies that overtake others";
                found.notes.push(Note::assumption(text));
            }
            Verdict::Incomplete(reason) if is_stopped(reason) || interrupt::is_pending() => {
                found
                    .notes
                    .extend(self.programs().flat_map(ExternalProgram::branch_notes));
                if let Some(lower) = level.count.checked_sub(1).filter(|_| !work::is_exhausted()) {
                    let note = Note::hint(
                        "each allowed delay multiplies the number of runs; for a faster check that \
                         covers less, ",
                    );
                    let mut fewer = self.bounds.clone();
                    fewer.allow(FaultKind::Delay, Some(lower));
                    found
                        .notes
                        .push(note.setting_to(Setting::Faults, &fewer.fault_list(), ""));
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

    /// Shortens the longest clock advance of a counterexample if it is more than half of the
    /// maximum delay. A search advances that far when it does not know which deadline matters. A
    /// binary search over `SHORTER_ADVANCES` finds the shortest length that still violates the
    /// property.
    ///
    /// Returns the replay of the resulting counterexample, or `None` if the clock never advances or
    /// the replay does not repeat the violation.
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

impl LongestPause {
    fn note(&self) -> Note {
        let length = duration_text(self.micros.unsigned_abs() / 1_000);
        if self.is_absent {
            return Note::hint(format!(
                "no process has to be slow for this run to occur; {length} just has to pass"
            ));
        }
        let (process, what) = if self.is_late_start {
            (&self.process, format!("starts {length} after the others"))
        } else {
            (&self.process, format!("pauses for {length}"))
        };
        Note::hint(format!(
            "in this run `{process}` {what}, as it can on a busy machine or a slow network"
        ))
    }
}
