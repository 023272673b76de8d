//! The inputs that a run gets from the scheduler of the live mode: its timers, and the numbers of jobs.

use std::time::Duration;

use rowlock_program::Instance;
use rowlock_program::driver::{Pace, SleepLimit};

use super::{Behavior, Run};
use crate::explore::stop::{ProgramLimits, Stop};

impl Run {
    /// Asks a producer, the program that adds jobs to the queue, to add a job. It does so by
    /// writing the job's number to the producer's standard input.
    pub(in crate::explore) fn request_job(&mut self, job: u32) -> Result<(), Stop> {
        if let Some(instance) = self.program.instance_mut() {
            instance.write_line(&job.to_string())?;
        }
        Ok(())
    }

    /// Returns whether a producer, the program that adds jobs to the queue, has yet to read a job
    /// number that was written to its standard input.
    pub(in crate::explore) fn has_unread_job(&self) -> bool {
        self.instance().is_some_and(Instance::has_unread_line)
    }

    /// Returns the time at which the first timer of the idle program is due, in microseconds since
    /// 1970.
    pub(in crate::explore) fn timer_due(&self) -> Option<i64> {
        let start = self.clock.as_ref()?.start;
        let deadline = self.program.clock().next_timer?;
        let micros = i64::try_from(deadline.as_nanos().div_ceil(1_000)).ok()?;
        start.checked_add(micros).filter(|_| self.exit.is_none())
    }

    /// Expires the timers that are due at `time`, until the program does something.
    pub(in crate::explore) fn expire_due_timers(
        &mut self,
        time: i64,
        limits: &ProgramLimits,
    ) -> Result<Behavior, Stop> {
        let limit = SleepLimit::Until(self.elapsed_at(time));
        self.follow_sleep(limit, Pace::FINE, limits, |run| Ok(run.has_acted()))?;
        Ok(self.take_behavior(Duration::ZERO, limits))
    }
}
