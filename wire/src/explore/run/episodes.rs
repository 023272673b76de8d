//! The inputs that a run gets from the scheduler of the episodes: its timers, the numbers of jobs,
//! outages, shutdowns, and the faults that strike a handler.

use std::time::Duration;

use rowlock_model::DbError;
use rowlock_model::client_action::{Disruption, Release};
use rowlock_program::driver::{Input, Pace, SleepLimit};
use rowlock_program::{EventWrite, Exit, closing_error};
use rowlock_testbed::programs::MissedPolls;

use super::{Behavior, Run};
use crate::explore::stop::{ProgramLimits, Stop};

impl Run {
    /// Applies a stage of an outage or of a shutdown to the idle program. An outage also closes the
    /// connections that the program is not using, so that the error handler of its pool runs.
    pub(in crate::explore) fn disrupt(&mut self, disruption: Disruption) {
        self.program.disrupt(disruption);
        for link in self.links.values_mut() {
            link.is_postponed &= disruption != Disruption::ServerIsReady;
            if disruption.ends_connections() {
                let is_busy = std::mem::take(&mut link.awaits_reply);
                let error = closing_error(disruption, self.greeting.dialect, is_busy);
                let error = error.unwrap_or_else(|| DbError::connection_lost("the server is down"));
                link.connection.terminate(&error);
            }
        }
        if disruption.ends_connections() {
            self.missed_polls = MissedPolls::default();
        }
    }

    /// Sets whether the program stops before its events in its reaction to the next input.
    pub(in crate::explore) fn stop_at_events(&mut self, is_stopping: bool) {
        self.program.stop_at_events(is_stopping);
    }

    /// Returns the event before which the idle program has stopped, if it has.
    pub(in crate::explore) fn stopped_event(&self) -> Option<EventWrite> {
        self.program.stopped_event().filter(|_| self.exit.is_none())
    }

    /// Releases the program from its [stop](Self::stopped_event).
    pub(in crate::explore) fn release(&mut self, release: Release) {
        self.program.give(Input::Release(release));
    }

    pub(in crate::explore) fn has_child_event(&self) -> bool {
        self.program.has_child_event()
    }

    pub(in crate::explore) fn is_in_outage(&self) -> bool {
        self.program.is_in_outage()
    }

    /// Returns how many attempts of the program to connect have failed because of outages.
    pub(in crate::explore) fn refusals(&self) -> u64 {
        self.program.refusals()
    }

    /// Returns whether `SIGTERM` has ended the program, even if its last request is unanswered.
    pub(in crate::explore) fn is_ended_by_sigterm(&self) -> bool {
        self.exit.as_ref().is_some_and(Exit::is_by_sigterm)
    }

    /// Asks a producer, the program that adds jobs to the queue, to add a job. It does so by
    /// writing the job's number to the producer's standard input.
    pub(in crate::explore) fn request_job(&mut self, job: u32) -> Result<(), Stop> {
        Ok(self.program.write_line(&job.to_string())?)
    }

    /// Returns whether a producer, the program that adds jobs to the queue, has yet to read a job
    /// number that was written to its standard input.
    pub(in crate::explore) fn has_unread_job(&self) -> bool {
        self.program.has_unread_line()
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
