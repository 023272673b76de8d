//! Follows workers that keep polling instead of exiting.
//!
//! The search skips the first few sleeps of each worker, and then leaves it to *rest*. A run ends when
//! no process can continue. If the job is unfinished at that point, the workers are woken in turns. The
//! search does not vary the order of those later steps, so their cost is small beside that of a run.

use rowlock_scenarios::Case;

use super::checks::Checks;
use crate::halt::Halt;
use crate::proxy::driver::Input;
use crate::proxy::execution::Execution;
use crate::proxy::process::Phase;
use crate::search::options::SearchOptions;
use crate::search::run::{Completion, EnabledMoves, RunRecord, possible_work};

/// The number of wake-ups for which each worker is followed in a single order, to see whether it exits
/// or finishes its job.
pub const UNSEARCHED_WAKEUPS: u32 = rowlock_program::driver::WAKEUPS_MAX;

/// The maximum number of scheduling decisions in one run, and in each later round of wake-ups. It stops
/// a run in which a program sends statements forever.
pub(super) const MAX_CHOICES: u32 = 1_000;

pub(super) fn endless() -> Halt {
    let reason = "a run did not end; a program may be polling forever, and such a worker can be \
                  checked only if it sleeps between its polls, and if you state a property instead \
                  of `no race`";
    Halt::Limit(reason.to_owned())
}

impl Execution<'_> {
    fn wakeups_left(&self, process: usize) -> Option<u32> {
        self.members[process].driver()?.wakeups_left
    }

    /// Returns whether a process is a worker that is asleep after its last wake-up, or that waits for a
    /// notification without a timeout.
    pub(crate) fn is_resting(&self, process: usize) -> bool {
        let listens = || {
            self.connections_of(process)
                .any(|at| self.connections[at].listens())
        };
        self.members[process].phase == Phase::Asleep
            && self
                .wakeups_left(process)
                .is_some_and(|left| left == 0 || listens())
    }

    pub(super) fn has_resting_worker(&self) -> bool {
        (0..self.members.len()).any(|process| self.is_resting(process))
    }

    /// Gives a process one more wake-up if it is resting.
    fn end_rest(&mut self, process: usize) -> Result<(), Halt> {
        if self.is_resting(process)
            && let Some(driver) = self.members[process].driver_mut()
        {
            driver.wakeups_left = Some(1);
            self.attribute_file_step(process);
            self.feed(process, Input::Wait, true)?;
            self.settle()?;
        }
        Ok(())
    }

    /// Wakes the resting workers that hold a SQLite lock for which another process waits. That process
    /// would otherwise fail with "database is locked" only because the search has a bound.
    pub(super) fn wake_lock_holders(&mut self) -> Result<(), Halt> {
        for waiter in 0..self.members.len() {
            for (holder, _) in self
                .stops(waiter)
                .into_iter()
                .flat_map(|stop| stop.blockers)
            {
                self.end_rest(holder)?;
            }
        }
        Ok(())
    }

    /// Wakes each resting worker once, and lets the processes take turns until none can continue. Ends
    /// early, with the result false, if `after_step` returns false.
    fn run_round(
        &mut self,
        mut after_step: impl FnMut(&mut Self) -> Result<bool, Halt>,
    ) -> Result<bool, Halt> {
        let count = self.members.len();
        (0..count).try_for_each(|process| self.end_rest(process))?;
        for turn in 0..MAX_CHOICES as usize {
            if !after_step(self)? {
                return Ok(false);
            }
            let moves = |process| EnabledMoves {
                postponed: self.postponed_work(process),
                ..EnabledMoves::default()
            };
            let mut work = self.work();
            if work.is_empty() {
                work = possible_work(&Vec::from_iter((0..count).map(moves)));
            }
            if work.is_empty() {
                return Ok(true);
            }
            self.perform(work[turn % work.len()].1)?;
            self.wake_lock_holders()?;
        }
        Err(endless())
    }

    /// Runs the processes in one order, and returns whether a program still sleeps after
    /// [`UNSEARCHED_WAKEUPS`] wake-ups. The policy of the run must allow no wake-up by itself.
    pub(crate) fn keeps_polling(&mut self, case: &Case) -> Result<bool, Halt> {
        self.start_processes(case)?;
        for _ in 0..UNSEARCHED_WAKEUPS {
            self.run_round(|_| Ok(true))?;
            // A program that hangs has no timer, and so has not used its last wake-up.
            let polls = |at| self.is_resting(at) && self.wakeups_left(at) == Some(0);
            if !(0..self.members.len()).any(polls) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Continues a run in which no process can move, until the properties that are checked at the end are
/// true. Adds the [`Completion`] and any violation of another property to `record`.
pub(super) fn finish_work(
    run: &mut Execution<'_>,
    checks: &mut Checks<'_>,
    options: &SearchOptions<'_>,
    record: &mut RunRecord,
) -> Result<(), Halt> {
    let mut rounds = 0;
    while let Some(missing) = checks.at_end(run)? {
        if rounds == UNSEARCHED_WAKEUPS || !options.finishes_jobs || !run.has_resting_worker() {
            let when = if run.has_resting_worker() {
                format!("after {rounds} further polls of each worker")
            } else {
                "when all workers had stopped".to_owned()
            };
            // The detail is left out because it can quote rows, which may contain secrets.
            let text = format!("`{}` was not satisfied {when}", missing.property);
            record.completion = Completion::Unfinished(text);
            break;
        }
        rounds += 1;
        record.completion = Completion::Later;
        let may_continue = run.run_round(|run| {
            if let Some(breach) = checks.after_step(run)? {
                record.is_cut = options.stops_at(breach.finding.as_ref());
                record.breaches.push(breach);
            }
            Ok(!record.is_cut)
        })?;
        if !may_continue {
            break;
        }
    }
    Ok(())
}
