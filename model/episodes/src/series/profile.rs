//! The knowledge about the workers that all series of one check share.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::episodes::rough_duration_text;
use rowlock_model::fault::{FaultKind, FaultRow, FaultTable, RowNote};
use rowlock_model::note::{Note, Setting};

use super::examples::{Example, Examples};
use crate::catalog::backlog::BATCH_MAX;
use crate::catalog::generator::{Burst, Generator, Load, Workload, batch_strikes};
use crate::catalog::job_path::JobPath;
use crate::catalog::recovery::Recoveries;
use crate::catalog::sweep::Sweep;
use crate::judge::{Places, Witnessed};
use crate::plan::Order;
use crate::time::SECOND;

/// What the first episodes of a check have shown about workers that get jobs from a producer.
#[derive(Clone, Debug)]
pub(super) struct Habits {
    pub(super) places: Places,
    /// The programs that have finished a job.
    pub(super) handlers: BTreeSet<usize>,
    /// The path of a job, which is empty unless the contract of a job queue is checked.
    pub(super) path: JobPath,
    /// The number of steps that the idle workers take when all their timers fire.
    pub(super) idle_round: usize,
    /// The digests of the workers' [polls](crate::catalog::polls).
    pub(super) polls: Vec<u64>,
    /// See [`Roster::can_commit_late`](crate::roster::Roster::can_commit_late).
    pub(super) can_commit_late: bool,
    /// The number of steps of the budget that the start of the workers and their first job have taken.
    pub(super) start_steps: u64,
    /// The number of steps of the budget that their second job has taken.
    pub(super) job_steps: u64,
}

/// The findings of the earlier [series](super::Series) of a check. To repeat a later series, run
/// the first series before it.
///
/// Series with different kinds of faults do not depend on each other, unless one [has
/// news](Self::has_news_for_others). Each can work on a copy of the profile, which the original then [adopts](Self::adopt).
#[derive(Clone, Debug, Default)]
pub struct WorkerProfile {
    /// Finding these takes many steps, so only the first series does that.
    pub(super) habits: OnceCell<Habits>,
    /// The sweep of each kind of fault, as the last series of that kind has left it.
    pub(super) sweeps: RefCell<BTreeMap<FaultKind, Sweep>>,
    /// The writes that occur with and without a fault.
    pub(super) recoveries: RefCell<Recoveries>,
    /// The generated runs that have finished.
    pub(super) generator: RefCell<Generator>,
    /// See [`Workload::accepts_old_jobs`].
    pub(super) accepts_old_jobs: Cell<bool>,
    /// See [`Workload::load`].
    pub(super) load: Cell<Option<Load>>,
    /// Whether the workers have had a full batch without a fault, or are known to take none.
    pub(super) has_full_batch: Cell<bool>,
    /// Whether the workers have had a [hold](crate::catalog::Catalog::hold) at each place of the path.
    pub(super) has_holds: Cell<bool>,
    /// Whether a series has measured, or has tried to measure, the delay that repeats a job.
    pub(super) has_measured_delay: Cell<bool>,
    /// The runs that can illustrate the rows of the table. No series depends on them.
    pub(super) examples: RefCell<Examples>,
    /// The shortest time for which the workers of a series have run after its last job, in microseconds.
    idle_micros: Cell<Option<i64>>,
    /// What the runs with exact timers have shown.
    pub(crate) witnessed: RefCell<Witnessed>,
    /// Whether late timers have caused a finding. They would do so again, so later episodes have them on time for longer.
    pub(super) is_wary: Cell<bool>,
    /// See [`has_late_violation`](Self::has_late_violation).
    pub(super) has_late_violation: Cell<bool>,
    /// See [`missing_reserve`](Self::missing_reserve).
    missing_reserve: Cell<Option<u64>>,
    /// See [`take_transcript`](Self::take_transcript).
    pub(crate) transcript: RefCell<Option<String>>,
}

/// The part of a sweep that no series has run yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remainder {
    /// The number of episodes that remain at the claim, the handler and the acknowledgment of a job.
    pub core_episodes: u64,
    /// The number of episodes that remain at recovery points.
    pub recovery_episodes: u64,
    /// The number of episodes that remain at all points except the recovery points.
    pub episodes: u64,
    /// The number of episodes that the sweep has had.
    pub played: u64,
    /// The average number of [steps](rowlock_model::work) of the sweep's episodes so far. It is at least 1.
    pub steps_per_episode: u64,
}

impl WorkerProfile {
    /// Lets each series that gets a copy of this profile leave a [transcript](Self::take_transcript) in that copy.
    pub fn request_transcripts(&mut self) {
        *self.transcript.get_mut() = Some(String::new());
    }

    /// Removes and returns the plans and histories of all runs of a series, with one line for each entry, if they were
    /// [requested](Self::request_transcripts). They include the controls and the runs that shrink a counterexample.
    pub fn take_transcript(&mut self) -> Option<String> {
        self.transcript.take()
    }

    /// Returns what remains of the sweep of `kind`, or `None` if that has not begun.
    pub fn remainder(&self, kind: FaultKind) -> Option<Remainder> {
        let sweeps = self.sweeps.borrow();
        let sweep = sweeps.get(&kind)?;
        Some(Remainder {
            core_episodes: sweep.core_episodes(),
            recovery_episodes: sweep.recovery_episodes(),
            episodes: sweep.episodes(),
            played: sweep.played(),
            steps_per_episode: sweep.steps_per_episode(),
        })
    }

    /// Adds what a series with this kind of `fault` has recorded in its `copy` of the profile.
    pub fn adopt(&mut self, fault: Option<FaultKind>, copy: WorkerProfile) {
        if let Some(micros) = copy.idle_micros.get() {
            self.note_idle_time(micros);
        }
        let mut sweeps = copy.sweeps.into_inner();
        let sweep = fault.and_then(|kind| sweeps.remove_entry(&kind));
        self.sweeps.get_mut().extend(sweep);
        self.recoveries
            .get_mut()
            .merge(copy.recoveries.into_inner());
        self.generator.get_mut().merge(copy.generator.into_inner());
        *self.accepts_old_jobs.get_mut() |= copy.accepts_old_jobs.get();
        self.load.set(self.load.get().or(copy.load.get()));
        *self.has_full_batch.get_mut() |= copy.has_full_batch.get();
        *self.has_holds.get_mut() |= copy.has_holds.get();
        *self.has_measured_delay.get_mut() |= copy.has_measured_delay.get();
        self.examples.get_mut().add(copy.examples.into_inner());
        self.habits = copy.habits;
        self.witnessed.get_mut().merge(copy.witnessed.into_inner());
        *self.is_wary.get_mut() |= copy.is_wary.get();
        *self.has_late_violation.get_mut() |= copy.has_late_violation.get();
        let missing = self.missing_reserve.get_mut();
        *missing = copy.missing_reserve.get().max(*missing);
    }

    /// Returns whether the series of `copy` has found out something that changes the runs of other kinds of faults. For
    /// example, they need not let a job wait for an hour with exact timers in a state for which that has been done.
    pub fn has_news_for_others(&self, copy: &WorkerProfile) -> bool {
        self.witnessed
            .borrow()
            .lacks_shared_result_of(&copy.witnessed.borrow())
            || (copy.is_wary.get() && !self.is_wary.get())
            || (copy.has_late_violation() && !self.has_late_violation())
    }

    /// Returns whether late timers have caused a violation. The first series that has one ends there, and a later one
    /// continues unless it is for the row `delay`.
    pub fn has_late_violation(&self) -> bool {
        self.has_late_violation.get()
    }

    /// Estimates the [steps](rowlock_model::work) that the reserve must have left for a witness, if the result of a row is
    /// unknown for lack of them.
    pub fn missing_reserve(&self) -> Option<u64> {
        self.missing_reserve.get()
    }

    pub(crate) fn note_missing_steps(&self, steps: u64) {
        self.missing_reserve
            .set(self.missing_reserve.get().max(Some(steps)));
    }

    /// Adds the recovery points that the series have revealed so far to the sweep of crashes, if that has begun.
    /// The series without a fault should have run, since the workers' routine writes are no recovery points.
    pub fn plan_recovery_points(&mut self) {
        if let Some(sweep) = self.sweeps.get_mut().get_mut(&FaultKind::Crash) {
            for (place, cause) in self.recoveries.get_mut().points() {
                sweep.add_recovery_point(place, cause);
            }
        }
    }

    /// Estimates the least number of [steps](rowlock_model::work) that a series needs for its [first
    /// runs](super::Extent::FirstRuns) with this kind of `fault`. Returns `None` if it would have no such run.
    pub fn steps_of_first_runs(&self, fault: Option<FaultKind>) -> Option<u64> {
        let habits = self.habits.get()?;
        let Some(kind) = fault else {
            // A worker starts late after each claim.
            let claims = habits.path.claims().count().max(1) as u64;
            return Some((1 + claims) * habits.start_steps + (3 + claims) * habits.job_steps);
        };
        if kind == FaultKind::Delay && habits.can_commit_late {
            return Some(
                habits.start_steps + 2 * habits.polls.len().max(2) as u64 * habits.job_steps,
            );
        }
        let recovery = self.remainder(kind)?.steps_per_episode;
        let batch = self.load.get()?.steps.saturating_sub(habits.start_steps);
        let strikes = batch_strikes(kind, &habits.path).len() as u64;
        Some(habits.start_steps + strikes * (batch + recovery))
    }

    /// Returns the facts that the generator needs.
    pub(super) fn workload(&self) -> Workload {
        let Some(habits) = self.habits.get() else {
            return Workload::default();
        };
        Workload {
            path: habits.path.clone(),
            polls: habits.polls.clone(),
            job_steps: habits.job_steps,
            accepts_old_jobs: self.accepts_old_jobs.get(),
            load: self.load.get(),
        }
    }

    /// Returns whether the workers have competed for jobs without a fault, both in holds and in races.
    fn has_competition(&self) -> bool {
        let generator = self.generator.borrow();
        self.has_holds.get()
            && generator.has_run(|run| run.order == Order::Racing && run.fault.is_none())
    }

    /// Returns whether the row of `fault` cannot pass without a full batch, and has had none.
    fn lacks_full_batch(&self, fault: Option<FaultKind>) -> bool {
        let takes_several = self.habits.get().is_some_and(|it| it.path.takes_several);
        let is_missing = !self.has_full_batch.get() && (takes_several || self.load.get().is_some());
        let has_met_shutdown = || {
            let generator = self.generator.borrow();
            generator.has_run(|run| run.burst == Burst::Full && run.fault == fault)
        };
        match fault {
            None => is_missing,
            Some(FaultKind::Shutdown) => {
                is_missing || (self.load.get().is_some() && !has_met_shutdown())
            }
            Some(_) => false,
        }
    }

    /// Returns a warning if the workers take jobs in batches, and a full batch was too large, or was not tried with
    /// all `kinds` of faults.
    pub fn batch_note(&self, kinds: &[FaultKind]) -> Option<Note> {
        let load = self.load.get()?;
        let generator = self.generator.borrow();
        let was_tried = |kind: &&FaultKind| {
            generator.has_run(|run| {
                run.burst == Burst::Full && run.fault == Some(**kind) && !run.has_overlap
            })
        };
        let missing = Vec::from_iter(
            kinds
                .iter()
                .filter(|kind| !was_tried(kind))
                .map(|kind| kind.name()),
        );
        let text = if missing.len() == kinds.len() {
            format!("batches were tried only without a fault, and with at most {BATCH_MAX} jobs")
        } else if !missing.is_empty() {
            format!("a full batch was not tried with `{}`", missing.join(","))
        } else if load.jobs == BATCH_MAX {
            format!("batches were tried with at most {BATCH_MAX} jobs")
        } else {
            return None;
        };
        Some(Note::coverage(text).under_row(None))
    }

    /// Returns a warning if no delay in `table` has repeated a job, although the claim of a job may be a lease.
    /// That lease then probably outlasts the longest delay.
    pub fn lease_note(&self, table: &FaultTable) -> Option<Note> {
        let delay = Some(FaultKind::Delay);
        let row = table.rows.iter().find(|row| row.fault == delay)?;
        let is_once = row.is_checked() && row.repetition.is_none();
        (is_once && self.habits.get()?.path.has_stored_claim).then(|| {
            Note::coverage("if the claim of a job is a lease that outlasts ")
                .setting(Setting::MaxDelay, ", a longer delay may repeat the job")
                .under_row(delay)
        })
    }

    /// Returns a note if no run has had an extra worker although the check `may_add_worker`, or none has had
    /// overlapping commits although the check `allows_delay`.
    pub fn workload_note(&self, may_add_worker: bool, allows_delay: bool) -> Option<Note> {
        let habits = self.habits.get()?;
        let generator = self.generator.borrow();
        let mut missing = Vec::new();
        if may_add_worker && !generator.has_run(|run| run.has_extra_worker) {
            missing.push("a third worker");
        }
        if allows_delay && !generator.has_run(|run| run.has_overlap) {
            missing.push(if habits.can_commit_late {
                "jobs whose commits overlap"
            } else {
                "jobs whose commits overlap, which Rowlock can add only with SQL that has one transaction"
            });
        }
        let text = format!("no run had {}", missing.join(", or "));
        (!missing.is_empty()).then(|| Note::coverage(text).in_background())
    }

    /// Returns a run that has passed with the result of `row`. There is none for a row that is violated or
    /// unknown, nor if the jobs come from the setup.
    pub fn example(&self, row: &FaultRow) -> Option<Example> {
        self.examples.borrow().of_row(row).cloned()
    }

    /// Returns the sweep of `kind`, if that has begun. The points that the witnesses have [not
    /// reached](Witnessed::unreached) are not covered in it.
    pub(super) fn witnessed_sweep(&self, kind: FaultKind) -> Option<Sweep> {
        let mut sweep = self.sweeps.borrow().get(&kind)?.clone();
        sweep.withdraw(self.witnessed.borrow().unreached(kind));
        Some(sweep)
    }

    /// Sets the numbers of points in the rows of `table` that have had episodes. If the check
    /// `needs_core_points`, a row that lacks one becomes [unknown](rowlock_model::fault::FaultRow::is_unknown).
    pub fn add_coverage(&self, table: &mut FaultTable, needs_core_points: bool) {
        let has_path = self.habits.get().is_some_and(|it| !it.path.core.is_empty());
        let is_violated = table
            .rows
            .iter()
            .any(|row| row.fault.is_none() && row.violated.is_some());
        for row in table.rows.iter_mut().filter(|row| row.episodes > 0) {
            let sweep = row.fault.and_then(|kind| self.witnessed_sweep(kind));
            if let Some(sweep) = &sweep {
                (row.points_hit, row.points) = sweep.coverage();
            }
            let text = match (row.fault, sweep.as_ref().map(Sweep::missing_core_points)) {
                _ if !needs_core_points => continue,
                _ if !has_path => "no job was followed from its claim to its end".to_owned(),
                (None, _) if !self.has_competition() => {
                    "not all runs in which the workers compete for jobs were tried".to_owned()
                }
                (Some(kind), Some(missing)) if !missing.is_empty() => {
                    let names = Vec::from_iter(missing.iter().map(|point| point.with_article()));
                    let fault = kind.with_article();
                    format!("{fault} was not fully tried at {}", names.join(", or at "))
                }
                _ if sweep.as_ref().is_some_and(|it| it.recovery_episodes() > 0) => {
                    "a crash was not fully tried during a recovery".to_owned()
                }
                (fault, _) if self.lacks_full_batch(fault) && !is_violated => {
                    "the budget did not suffice for a full batch of jobs".to_owned()
                }
                _ => continue,
            };
            if row.violated.is_none() {
                row.add_note(RowNote::MissingCorePoints, text);
            }
        }
    }

    /// Records that a series has ended `micros` after its last job, although timers were left.
    pub(crate) fn note_idle_time(&self, micros: i64) {
        let least = self.idle_micros.get().unwrap_or(micros).min(micros);
        self.idle_micros.set(Some(least));
    }

    /// Returns a warning that distant deadlines, such as the end of a long lease, may not have been
    /// reached. Returns `None` if no series has left a timer.
    pub fn deadline_note(&self) -> Option<Note> {
        // The time is rounded down to one of these values.
        const SECONDS: [i64; 6] = [86_400, 21_600, 3_600, 600, 60, 0];
        let idle_micros = self.idle_micros.get()?;
        let mut periods = SECONDS.into_iter();
        let reached = periods.find(|seconds| seconds * SECOND <= idle_micros);
        let reached = reached.unwrap_or_default();
        let text = format!(
            "deadlines more than {} after the last job may not have been reached",
            rough_duration_text(reached.unsigned_abs() * 1_000)
        );
        // No check waits much longer than a day, so that limit says nothing about these workers.
        Some(if reached == SECONDS[0] {
            Note::coverage(text).in_background()
        } else {
            Note::coverage(text + "; a larger budget or a greater ")
                .setting(Setting::MaxDelay, " lets more time pass")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_names_the_shortest_wait_of_all_series() {
        let note_after = |hours: &[i64]| {
            let profile = WorkerProfile::default();
            for count in hours {
                profile.note_idle_time(count * 3_600 * SECOND);
            }
            profile.deadline_note()
        };
        assert_eq!(note_after(&[]), None);
        assert_eq!(note_after(&[25, 7, 25]), note_after(&[6]));
        assert_ne!(note_after(&[25]), note_after(&[6]));
    }
}
