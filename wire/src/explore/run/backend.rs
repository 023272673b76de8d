//! Connects a run to the [driver](rowlock_program::driver), for which the run is the backend.

use std::time::{Duration, Instant};

use rowlock_engine::limits::now;
use rowlock_program::driver::{
    self, Backend, Driven, Idling, Pace, Reaction, Sleep, SleepEnd, SleepLimit, coarse_duration,
};
use rowlock_program::{Denial, Instance};

use super::{Run, WhenIdle, has_failed};
use crate::explore::stop::{ProgramLimits, Stop};

/// How long a program may wait for a file lock, which a process outside the check may hold briefly.
const FILE_LOCK_PATIENCE: Duration = Duration::from_millis(500);

/// A run while the driver has it. A *call* below is one call of the driver.
struct Drive<'a, F> {
    run: &'a mut Run,
    limits: &'a ProgramLimits,
    /// The real time at which the call began, or at which the latest wait of a control ended.
    start: Instant,
    /// The time on the clock of the search's limits at which the program got its latest timer, or
    /// else at which the call began.
    busy_since: Instant,
    /// The simulated time at which the call began, in microseconds since 1970.
    start_time: i64,
    /// Returns whether the reaction to a timer ends the program's sleep.
    has_acted: F,
}

impl<'a, F> Drive<'a, F> {
    fn new(run: &'a mut Run, limits: &'a ProgramLimits, has_acted: F) -> Drive<'a, F> {
        Drive {
            start: Instant::now(),
            busy_since: now(),
            start_time: run.clock.as_ref().map_or(0, |clock| clock.time),
            run,
            limits,
            has_acted,
        }
    }
}

impl<F: FnMut(&mut Run) -> Result<bool, Stop>> Backend for Drive<'_, F> {
    type Error = Stop;

    fn program(&mut self) -> &mut dyn Driven {
        &mut *self.run.program
    }

    fn check_limits(&mut self, idle_for: Duration) -> Result<(), Stop> {
        self.limits.check()?;
        if idle_for > self.limits.timeout {
            let server = self.run.program.server_state();
            return Err(server.map_or(Stop::Hangs, Stop::ServerHangs));
        }
        let busy_for = (now() - self.busy_since).saturating_sub(idle_for);
        if busy_for > self.limits.busy_timeout {
            return Err(Stop::Busy);
        }
        Ok(())
    }

    fn receive(&mut self, reaction: Reaction) {
        self.run.receive(reaction);
    }

    fn answer(&mut self) -> Result<bool, Stop> {
        let run = &mut *self.run;
        if run.answer_one()? || run.stop_finished_server() {
            return Ok(true);
        }
        let is_catching_up = run.is_catching_up(self.limits);
        match run.program.instance_mut() {
            Some(instance) if is_catching_up => Ok(instance.post_idle_signal()?),
            _ => Ok(false),
        }
    }

    fn idling(&self) -> Idling {
        let run = &*self.run;
        if run.awaits_search() {
            return Idling::default();
        }
        // An idle program that has no request outstanding may be starting, or sleeping.
        let patience = if run.instance().is_some_and(Instance::awaits_file_lock) {
            FILE_LOCK_PATIENCE
        } else {
            run.patience().unwrap_or(Duration::MAX)
        };
        Idling {
            sends_signal: run.when_idle == WhenIdle::Tell,
            patience,
        }
    }

    fn before_timer(&mut self, slept: Duration) -> Result<(), Stop> {
        // The program may be polling an external service, such as Redis, for a lock that another run
        // holds. No amount of virtual time would end that wait.
        let uses_service = |instance: &Instance| !instance.unscheduled_services().is_empty();
        if self.start.elapsed() > self.limits.timeout
            && self.run.instance().is_some_and(uses_service)
        {
            return Err(Stop::Hangs);
        }
        self.busy_since = now();
        let time = self.start_time + coarse_duration(slept);
        if self.run.clock.as_ref().is_some_and(|now| now.time != time) {
            self.run.set_wall_clock(time);
        }
        Ok(())
    }

    fn keep_waiting(&mut self) -> Result<(), Stop> {
        self.start = Instant::now();
        self.busy_since = now();
        self.limits.check()
    }

    fn has_acted(&mut self) -> Result<bool, Stop> {
        self.run.examine_idle(Ok(()))?;
        (self.has_acted)(self.run)
    }
}

impl Run {
    /// Lets the program run until it is idle, and returns the real time for which it hung or slept
    /// in between.
    pub(super) fn wait_until_idle(&mut self, limits: &ProgramLimits) -> Result<Duration, Stop> {
        let slept = driver::settle(&mut Drive::new(self, limits, |_: &mut Run| Ok(true)));
        self.examine_idle(slept)
    }

    /// Expires the program's timers until `has_acted` accepts its reaction to one of them, it has no
    /// timer left, or `limit` is reached.
    pub(super) fn follow_sleep(
        &mut self,
        limit: SleepLimit,
        pace: Pace,
        limits: &ProgramLimits,
        has_acted: impl FnMut(&mut Run) -> Result<bool, Stop>,
    ) -> Result<Sleep, Stop> {
        let sleep = driver::sleep(&mut Drive::new(self, limits, has_acted), limit, pace);
        match sleep {
            // `Drive::has_acted` has examined the program after its last timer.
            Ok(sleep) if sleep.end == SleepEnd::Acted || !sleep.silent_timers.is_empty() => {
                Ok(sleep)
            }
            result => self.examine_idle(result),
        }
    }

    /// Returns whether the idle program has exited, or needs a decision of the search to continue.
    fn awaits_search(&self) -> bool {
        self.exit.is_some()
            || self.awaits_reply()
            || !self.arrivals().is_empty()
            || self.stopped_event().is_some()
            || self.when_idle == WhenIdle::Return
    }

    /// Takes note of what the program has done outside the database since it was last idle. Returns
    /// the `result` of the driver, unless the program was denied an essential operation, which is
    /// then the likely cause of any other failure, or depends on a file lock.
    fn examine_idle<T>(&mut self, result: Result<T, Stop>) -> Result<T, Stop> {
        self.note_clock_reading();
        let Some(instance) = self.program.instance() else {
            return result;
        };
        self.denials.record(instance, self.seed);
        let has_failed = has_failed(self.exit.as_ref(), &self.responses);
        let denials = instance.denials();
        let known = std::mem::replace(&mut self.known_denials, denials.len());
        let is_fatal = |(at, denial): &(usize, Denial)| {
            // A denied DNS lookup ends the run only if the program has failed, or has looked up
            // another host after its first statement. A lookup at startup is usually for telemetry
            // or the like.
            let needs_name = (denial.is_lookup() && has_failed)
                || (denial.is_foreign_lookup() && self.sessions > 0);
            denial.ends_run() || (needs_name && *at >= known)
        };
        if let Some((_, denial)) = denials.into_iter().enumerate().find(is_fatal) {
            return Err(Stop::Denied(denial));
        }
        let holds_lock = self.awaits_reply() && instance.holds_private_file_lock();
        let awaits_lock = result.is_ok() && instance.awaits_file_lock() && !self.awaits_search();
        if holds_lock || awaits_lock {
            return Err(Stop::FileLock);
        }
        result
    }
}
