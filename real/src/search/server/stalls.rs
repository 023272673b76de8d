//! Recognizes the orders of programs on SQLite that amount to a delay.
//!
//! The search ignores the lengths of sleeps, so one program may poll for seconds while another makes no
//! progress. Such a *stall* can let a lease expire. This module measures the stalls of a run, so that the
//! search can find out whether a violation needs one. The contract of a job queue
//! allows a repetition after a delay, so the usual repetition after a stall is excused without that experiment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::Value;
use rowlock_program::Instance;
use rowlock_program::driver::Driven;

use crate::halt::Halt;
use crate::proxy::execution::{Execution, Observation};
use crate::proxy::listener::Listener;
use crate::proxy::sqlite::{FileStep, TableChange};
use crate::search::run::{Moment, Order, RESOLUTION, RowName, Stall};

/// Recognizes that a worker which may hold a lease has been stalled for a whole sleep of another.
///
/// A stall excuses a repetition only if it can have caused it: the overtaking worker has committed a
/// change, and the job is reported by that worker or by one that has committed later. The search varies
/// the order of all commits, so it also reaches a double claim that precedes any such commit.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The processes that have changed a row. No other process can hold a lease.
    writers: BTreeSet<usize>,
    /// Maps each process to the `writers` at the time of its latest sleep.
    writers_at_sleep: BTreeMap<usize, BTreeSet<usize>>,
    /// The processes that have made a step while one of those writers was overdue.
    overtakers: BTreeSet<usize>,
    /// The processes that have committed a change since the first commit of an overtaker, inclusive.
    affected: BTreeSet<usize>,
    /// Whether an affected process has reported the job.
    has_affected_job: bool,
    /// The processes that have changed another file, such as a lock file.
    file_writers: BTreeSet<usize>,
    /// Maps each stalled process to the total length of its stalls, and to the time at which the last has ended.
    lengths: BTreeMap<usize, (Duration, Duration)>,
    /// Maps each process to the total length of its sleeps.
    slept: BTreeMap<usize, Duration>,
    /// The table and the first value of each inserted row.
    inserted: Vec<(Arc<str>, Value)>,
    pub(super) changed_rows: Vec<RowName>,
}

impl Listener for Stalls {
    fn on_file_step(&mut self, run: &mut Execution<'_>, step: &FileStep) {
        step.changes.iter().for_each(|it| self.name_rows(it));
        if run.members[step.process]
            .instance()
            .is_some_and(Instance::shares_files)
        {
            self.file_writers.insert(step.process);
        }
        if !step.changes.is_empty() {
            self.add_commit(step.process);
        }
        if !step.slept.is_zero() {
            *self.slept.entry(step.process).or_default() += step.slept;
            self.writers_at_sleep
                .insert(step.process, self.writers.clone());
        }
    }
}

impl Stalls {
    fn name_rows(&mut self, change: &TableChange) {
        for (old, new) in &change.rows {
            let first = old.as_ref().or(new.as_ref()).and_then(|row| row.first());
            let key = (
                Arc::clone(&change.table.name),
                first.cloned().unwrap_or(Value::Null),
            );
            if old.is_none() {
                self.inserted.push(key.clone());
            }
            let position = self.inserted.iter().rposition(|other| *other == key);
            let name = position.map_or(RowName::Initial(key.0, key.1), RowName::Inserted);
            self.changed_rows.push(name);
        }
    }

    /// Records that the time has reached `now` although a process could have run at the time `due`.
    fn add_wait(&mut self, process: usize, due: Duration, now: Duration) {
        let (length, end) = self.lengths.get(&process).copied().unwrap_or_default();
        let missed = now.saturating_sub(due.max(end));
        if missed > RESOLUTION {
            self.lengths.insert(process, (length + missed, now));
        }
    }

    /// Returns the stalls of the processes that have changed a row or a file, and so may have held a lease.
    pub(super) fn of_writers(&self) -> Vec<Stall> {
        let stalls = self.lengths.iter();
        let stalls = stalls.map(|(&process, &(length, _))| Stall { process, length });
        let has_written = |it: &Stall| {
            self.writers.contains(&it.process) || self.file_writers.contains(&it.process)
        };
        stalls.filter(has_written).collect()
    }

    fn add_commit(&mut self, process: usize) {
        self.writers.insert(process);
        if self.overtakers.contains(&process) || !self.affected.is_empty() {
            self.affected.insert(process);
        }
    }

    /// Records that a process reports the job, and returns whether a stall excuses a repetition.
    pub(super) fn add_report(&mut self, process: usize) -> bool {
        self.has_affected_job |= self.affected.contains(&process);
        self.has_affected_job
    }

    /// Records that `mover` makes a step. `due` returns the time of the next step of a process, if it
    /// has one.
    fn before_step(&mut self, mover: usize, due: impl Fn(usize) -> Option<Duration>) {
        let writers = self.writers_at_sleep.get(&mover).into_iter().flatten();
        let mut times = writers.filter_map(|writer| due(*writer));
        if times.any(|time| Some(time + RESOLUTION) < due(mover)) {
            self.overtakers.insert(mover);
        }
    }
}

impl Execution<'_> {
    /// Returns the current moment, at which this `work` is possible, if the run is on SQLite.
    pub(super) fn moment(&mut self, work: Order) -> Option<Moment> {
        let stalls = self.listeners.get_mut::<Stalls>()?;
        let slept = |process| stalls.slept.get(&process).copied().unwrap_or_default();
        let slept = (0..self.members.len()).map(slept).collect();
        Some(Moment { slept, work })
    }

    /// [Resumes](Self::proceed) a thread of the process `mover`, and records the stalls that its step causes.
    ///
    /// Time passes for the others only at a step that they or a property can notice. The search varies
    /// the order of such steps, so it also makes the runs in which a stalled process goes first.
    pub(super) fn proceed_with_stalls(
        &mut self,
        mover: usize,
        position: usize,
    ) -> Result<(), Halt> {
        let due = Vec::from_iter((0..self.members.len()).map(|at| self.due_time(at)));
        if let Some(stalls) = self.listeners.get_mut::<Stalls>() {
            stalls.before_step(mover, |process| due[process]);
        }
        self.proceed(mover, position)?;
        let (Some(file), Some(stalls)) = (&self.file, self.listeners.get_mut::<Stalls>()) else {
            return Ok(());
        };
        let scheduler = file.scheduled.scheduler();
        let start = due[mover].unwrap_or_default();
        let mut observations = self.observations.iter();
        let is_observed =
            observations.any(|it| matches!(it, Observation::Emitted(..) | Observation::Failed(..)));
        let mut now = scheduler.time();
        if is_observed {
            now = now.max(start);
        }
        for (process, due) in due.into_iter().enumerate() {
            if let Some(due) = due.filter(|_| process != mover) {
                // If the mover has skipped polls in this step, then so can another process that polls.
                let is_polling = scheduler.is_polling(process);
                stalls.add_wait(process, due, if is_polling { now.min(start) } else { now });
            }
        }
        Ok(())
    }

    /// Returns the time of day at which a process on SQLite would continue if nothing stalled it, or `None` if the
    /// process has ended or waits for another.
    fn due_time(&self, process: usize) -> Option<Duration> {
        let clock = self.members[process].instance()?.clock();
        let stops = self.stops(process);
        let elapsed = if stops.iter().any(|stop| stop.blockers.is_empty()) {
            clock.elapsed
        } else {
            let timer = clock.next_timer.filter(|_| self.is_resting(process))?;
            timer.max(clock.elapsed)
        };
        let scheduler = self.file.as_ref()?.scheduled.scheduler();
        Some(scheduler.time_of(process, elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stall_of_a_writer_counts_each_moment_once() {
        let mut stalls = Stalls::default();
        for (due, now) in [(0, 5), (0, 10), (30, 20), (30, 31)] {
            stalls.add_wait(0, Duration::from_secs(due), Duration::from_secs(now));
        }
        assert_eq!(stalls.of_writers(), []);
        stalls.add_commit(0);
        let length = Duration::from_secs(11);
        assert_eq!(stalls.of_writers(), [Stall { process: 0, length }]);
    }

    #[test]
    fn only_overtaking_an_earlier_writer_is_a_stall() {
        let is_stall = |writers: &[usize], due_ms: [u64; 2]| {
            let mut stalls = Stalls::default();
            stalls
                .writers_at_sleep
                .insert(1, writers.iter().copied().collect());
            stalls.before_step(1, |process| Some(Duration::from_millis(due_ms[process])));
            assert!(!stalls.add_report(1), "a poll alone takes no job over");
            stalls.add_commit(1);
            assert!(!stalls.add_report(0), "an earlier claim is not affected");
            stalls.add_report(1)
        };
        assert!(is_stall(&[0], [0, 1_000]));
        assert!(!is_stall(&[], [0, 1_000]));
        assert!(!is_stall(&[0], [1_000, 1_001]));
        assert!(!is_stall(&[0], [5_000, 1_000]));
    }
}
