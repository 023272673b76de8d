//! Relates the orders of workers on SQLite to the passing of time.
//!
//! The search ignores the lengths of sleeps, so one worker may poll for seconds while another makes no
//! progress. Such a *stall* can let a lease expire, and is therefore a delay. [`Stalls`] recognizes it.
//!
//! The *punctual run* has no stall, because the worker whose time is earliest always goes next. It
//! continues long after the job was handled, and so shows whether time alone repeats the job, as it does
//! if a worker never acknowledges it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rowlock_model::program::TIME_GRID;
use rowlock_model::work;
use rowlock_program::driver::{Clock, Driven};

use super::checks::Checks;
use super::polling::{MAX_CHOICES, UNSEARCHED_WAKEUPS};
use crate::halt::Halt;
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::sqlite::FileStep;
use crate::search::run::RunRecord;

/// Times that differ by no more than this count as equal, since even reading a clock advances it.
const RESOLUTION: Duration = Duration::from_micros(TIME_GRID.unsigned_abs());

/// The virtual time after which the punctual run ends.
const HORIZON: Duration = Duration::from_secs(36 * 60 * 60);

/// A sleep of an idle worker is extended to the time since the last write, divided by this number.
const QUIET_TIME_DIVISOR: u32 = 8;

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
}

impl Listener for Stalls {
    fn on_file_step(&mut self, _: &mut Execution<'_>, step: &FileStep) {
        if !step.changes.is_empty() {
            self.add_commit(step.process);
        }
        if !step.slept.is_zero() {
            self.writers_at_sleep
                .insert(step.process, self.writers.clone());
        }
    }
}

impl Stalls {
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
    pub(super) fn before_step(&mut self, mover: usize, due: impl Fn(usize) -> Option<Duration>) {
        let writers = self.writers_at_sleep.get(&mover).into_iter().flatten();
        let mut times = writers.filter_map(|writer| due(*writer));
        if times.any(|time| Some(time + RESOLUTION) < due(mover)) {
            self.overtakers.insert(mover);
        }
    }
}

/// Returns the time on its own clock at which a resting worker is woken, if it has a timer. Its sleep is
/// extended in proportion to `quiet_time`, so that a day passes in less than a hundred polls.
fn wakeup_time(clock: Clock, quiet_time: Duration) -> Option<Duration> {
    Some(match clock.next_timer? {
        overdue if overdue <= clock.elapsed => clock.elapsed,
        timer => timer.max(clock.elapsed + quiet_time / QUIET_TIME_DIVISOR),
    })
}

/// The next thing that a worker does in the punctual run.
#[derive(Clone, Copy)]
enum Action {
    /// The stopped thread at this position continues.
    Proceed(usize),
    /// The worker wakes up at this time on its own clock.
    Wake(Duration),
}

impl Execution<'_> {
    /// Returns the next action of a process with its time of day, or `None` if the process has ended or
    /// waits for another. If `is_idle` is set, a sleep is [extended](wakeup_time).
    fn next_action(&self, process: usize, is_idle: bool) -> Option<(Duration, Action)> {
        let clock = self.members[process].instance()?.clock();
        let ready = self
            .stops(process)
            .iter()
            .position(|stop| stop.blockers.is_empty());
        let scheduler = self.file.as_ref()?.scheduled.scheduler();
        let now = scheduler.time_of(process, clock.elapsed);
        if let Some(position) = ready {
            return Some((now, Action::Proceed(position)));
        }
        let quiet_time = if is_idle {
            now.saturating_sub(scheduler.time())
        } else {
            Duration::ZERO
        };
        let wakeup = wakeup_time(clock, quiet_time).filter(|_| self.is_resting(process))?;
        Some((scheduler.time_of(process, wakeup), Action::Wake(wakeup)))
    }

    /// Returns the time of day at which a process on SQLite would continue if nothing stalled it.
    pub(super) fn due_time(&self, process: usize) -> Option<Duration> {
        Some(self.next_action(process, false)?.0)
    }
}

/// Makes the punctual run of workers that have just started. The run ends early once fewer than
/// `reserve` steps of the budget are left, since an interrupted run could not state its scope.
pub(super) fn follow(
    run: &mut Execution<'_>,
    checks: &mut Checks<'_>,
    reserve: u64,
) -> Result<RunRecord, Halt> {
    let count = run.members.len();
    let mut record = RunRecord::default();
    record.path.start.resize_with(count, Default::default);
    let mut wakeups = vec![0; count];
    let mut start = None;
    let mut steps_since_wakeup = 0;
    let mut last_mover = count - 1;
    loop {
        if let Some(breach) = checks.after_step(run)? {
            record.is_cut = true;
            record.breaches.push(breach);
            return Ok(record);
        }
        // A handler may itself poll, and extending its sleeps would make it outlast its lease.
        let is_handled = wakeups.iter().any(|woken| *woken >= UNSEARCHED_WAKEUPS)
            && checks.at_end(run)?.is_none();
        let in_turn = (1..=count).map(|offset| (last_mover + offset) % count);
        let actions = Vec::from_iter(in_turn.filter_map(|process| {
            let is_idle = is_handled && wakeups[process] >= UNSEARCHED_WAKEUPS;
            let (time, action) = run.next_action(process, is_idle)?;
            Some((time, process, action))
        }));
        let earliest = actions.iter().map(|(time, ..)| *time + RESOLUTION).min();
        let Some(&(time, process, action)) =
            actions.iter().find(|(time, ..)| Some(*time) <= earliest)
        else {
            return Ok(record);
        };
        if record.punctual_time > HORIZON
            || wakeups[process] > 2 * UNSEARCHED_WAKEUPS
            || steps_since_wakeup > MAX_CHOICES
            || work::left() < reserve
        {
            return Ok(record);
        }
        last_mover = process;
        match action {
            Action::Proceed(position) => {
                steps_since_wakeup += 1;
                record.punctual_time = time.saturating_sub(*start.get_or_insert(time));
                run.proceed(process, position)?;
            }
            Action::Wake(elapsed) => {
                steps_since_wakeup = 0;
                wakeups[process] += 1;
                if let Some(driver) = run.members[process].driver_mut() {
                    driver.elapsed = elapsed;
                }
                run.end_rest(process)?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    #[test]
    fn a_sleep_is_extended_only_if_it_is_short_beside_the_quiet_time() {
        let wakeup = |timer, quiet| {
            let clock = Clock {
                elapsed: Duration::from_secs(100),
                next_timer: Some(Duration::from_secs(timer)),
            };
            wakeup_time(clock, Duration::from_secs(quiet))
                .unwrap()
                .as_secs()
        };
        assert_eq!(wakeup(101, 0), 101);
        assert_eq!(wakeup(101, 80), 110);
        assert_eq!(wakeup(160, 80), 160);
        assert_eq!(wakeup(99, 80), 100);
    }
}
