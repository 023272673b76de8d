//! Lets the [driver](crate::driver) run a process.

use std::time::{Duration, Instant};

use rowlock_model::client_action::{Disruption, Release};

use super::Instance;
use crate::driver::{Clock, Driven, Input, Reaction};
use crate::{Admission, EventWrite, ProgramError, ServerState, Supervisor, procfs};

impl Instance {
    /// Returns what the program has done so far, without finding out whether it is idle. This is for
    /// a program that runs at its own pace.
    ///
    /// # Errors
    ///
    /// As for [`Instance::poll`].
    pub fn reaction_so_far(&mut self) -> Result<Reaction, ProgramError> {
        self.advance()?;
        let is_waiting = self.process.events.has_unfinished_line()
            && (self.has_exited || !procfs::is_available() || self.is_asleep());
        if is_waiting {
            // The program may have finished its line just before it fell asleep.
            self.advance()?;
        }
        Ok(Reaction {
            events: self.process.take_events(is_waiting),
            ..self.take_traffic()
        })
    }

    fn release(&mut self, release: Release) {
        self.note_input();
        if let Some(supervisor) = self.supervisor() {
            match release {
                Release::Proceed => supervisor.pass_event(),
                Release::Fail => supervisor.fail_event(),
                Release::Kill => supervisor.kill_at_event(),
            }
        }
    }

    fn take_traffic(&mut self) -> Reaction {
        Reaction {
            activities: std::mem::take(&mut self.activities),
            calls: std::mem::take(&mut self.relay.calls),
            ..Reaction::default()
        }
    }
}

impl Driven for Instance {
    fn give(&mut self, input: Input<'_>) {
        rowlock_model::work::charge(1);
        self.backoff.note_input();
        // The check for idleness may have preceded the announcement, which must not count for this input.
        if let Some(supervisor) = self.supervisor().filter(|_| self.is_settled) {
            supervisor.reset_bell();
        }
        crate::gauge::publish();
        match input {
            Input::Send(connection, bytes) => self.send(connection, bytes),
            Input::Close(connection) => self.close(connection),
            Input::Response(connection, response) => {
                self.send(connection, &response.encode());
                self.close(connection);
            }
            Input::Request(title) => self.send_request(title),
            Input::Proceed(thread) => self.proceed(thread),
            Input::Release(release) => self.release(release),
            Input::Timer => drop(self.expire_timer()),
            Input::Stop => self.stop_server(),
        }
    }

    fn react(&mut self) -> Result<Reaction, ProgramError> {
        let is_too_early = self.backoff.take_pause() && !self.has_exited;
        let is_idle = !is_too_early && self.is_idle()?;
        if !self.activities.is_empty() {
            self.backoff.note_sending();
        }
        let mut reaction = self.take_traffic();
        if is_idle {
            reaction.is_idle = true;
            // A program that is still running may have written only a part of a line.
            reaction.events = self.take_events();
            // The number of refusals is the same in every run only once the program is idle.
            if self.availability.is_down()
                && let Some(supervisor) = self.process.supervisor()
            {
                let refusals = supervisor.usage().refusals;
                self.availability.charge_refusals(refusals);
            }
        }
        Ok(reaction)
    }

    fn await_change(&mut self) -> Result<Duration, ProgramError> {
        let interval = self.backoff.interval();
        // A server with virtual timers may be waiting for one of them.
        if self.is_settled {
            self.pass_time(interval);
        }
        let start = Instant::now();
        let ignores_traffic = self.backoff.take_trust();
        let is_announced = self.wait(interval, ignores_traffic)?;
        self.backoff.note_pause(is_announced);
        Ok(start.elapsed())
    }

    fn clock(&self) -> Clock {
        self.supervisor()
            .map_or_else(Clock::default, |supervisor| Clock {
                elapsed: supervisor.elapsed(),
                next_timer: supervisor.next_deadline(),
            })
    }

    fn set_elapsed(&mut self, elapsed: Duration) {
        if let Some(supervisor) = self.supervisor() {
            supervisor.set_elapsed(elapsed);
        }
    }

    fn take_monotonic_clock_read(&mut self) -> bool {
        self.supervisor()
            .is_some_and(Supervisor::take_monotonic_clock_read)
    }

    fn set_wall_clock(&mut self, micros: i64) {
        if let Some(supervisor) = self.supervisor() {
            supervisor.set_wall_clock(micros);
        }
    }

    fn take_wall_clock_read(&mut self) -> bool {
        self.supervisor()
            .is_some_and(Supervisor::take_wall_clock_read)
    }

    fn disrupt(&mut self, disruption: Disruption) {
        Instance::disrupt(self, disruption);
    }

    fn stop_at_events(&mut self, is_stopping: bool) {
        if let Some(supervisor) = self.supervisor() {
            supervisor.stop_at_events(is_stopping);
        }
    }

    fn stopped_event(&self) -> Option<EventWrite> {
        self.supervisor()?.stopped_event()
    }

    fn has_child_event(&self) -> bool {
        self.supervisor().is_some_and(|s| s.usage().has_child_event)
    }

    fn admit(&mut self) -> Admission {
        Instance::admit(self)
    }

    fn is_in_outage(&self) -> bool {
        Instance::is_in_outage(self)
    }

    fn refusals(&self) -> u64 {
        Instance::refusals(self)
    }

    fn has_stdin(&self) -> bool {
        Instance::has_stdin(self)
    }

    fn write_line(&mut self, line: &str) -> Result<(), ProgramError> {
        Instance::write_line(self, line)
    }

    fn has_unread_line(&self) -> bool {
        Instance::has_unread_line(self)
    }

    fn server_state(&self) -> Option<ServerState> {
        Instance::server_state(self)
    }

    fn instance(&self) -> Option<&Instance> {
        Some(self)
    }

    fn instance_mut(&mut self) -> Option<&mut Instance> {
        Some(self)
    }
}
