//! Gives one input to a real program through the [driver](rowlock_program::driver), for which the
//! proxy is the backend.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::program::TIME_GRID;
use rowlock_program::driver::{
    self, BUSY_TIMEOUT, Backend, Driven, Idling, Pace, RESPONSE_PATIENCE, SleepLimit,
};
use rowlock_program::{Activity, Call, ConnectionId, Instance, Program, WireProtocol};
use rowlock_scenarios::report::Report;

use super::{DueTimers, Edge, Input, ProgramDriver, Reaction, WhenIdle};
use crate::halt::{Halt, Interrupt, check_interrupt};

/// The additional time for which to wait for a program that has done only a part of what it has done
/// after the same input in an earlier run.
const REMAINDER_PATIENCE: Duration = Duration::from_millis(500);

/// The resolution of the times in a schedule of the simulator.
const GRID: Duration = Duration::from_micros(TIME_GRID.unsigned_abs());

const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// A program from one input until it is idle again.
struct Step<'a> {
    label: &'a str,
    program: &'a Program,
    instance: &'a mut Instance,
    when_idle: WhenIdle,
    /// The reaction of the program to the same input in an earlier run.
    expected: Option<&'a Reaction>,
    interrupt: Interrupt<'a>,
    /// When the program got its input, its latest timer or its latest response from a service.
    busy_since: Instant,
    busy_timeout: Duration,
    /// How far the program's timers are expired until it acts, or `None` if none is.
    sleep_limit: Option<SleepLimit>,
    /// Whether the program has had time for a response from a service before one of its timers.
    has_awaited_service: bool,
    /// The calls to HTTP services that have not been answered yet.
    calls: Vec<(ConnectionId, Call)>,
    reaction: Reaction,
    /// The value that `reaction` has as long as the program has done nothing.
    no_reaction: Reaction,
}

impl Step<'_> {
    /// Returns whether the program needs another input from the proxy, or has exited.
    fn awaits_proxy(&self) -> bool {
        let reaction = &self.reaction;
        reaction.exit.is_some() || reaction.awaits_reply() || reaction.is_server_unoccupied()
    }

    /// Returns whether the program is in a sleep that the proxy ends by expiring its next timer.
    fn awaits_timer(&self) -> bool {
        let is_asleep = if self.when_idle.skips_sleeps {
            !self.awaits_proxy() && !self.instance.awaits_file_lock()
        } else {
            self.reaction == self.no_reaction
        };
        let has_timer = |limit: SleepLimit| {
            let due = self.instance.clock().next_timer;
            due.is_some_and(|due| !limit.excludes(due))
        };
        is_asleep && self.sleep_limit.is_some_and(has_timer)
    }

    /// Returns how long to wait for the idle program to do more.
    fn patience(&self) -> Duration {
        if self.awaits_timer() {
            // The timer may be the timeout of a call to a service.
            let may_await_service = self.when_idle.skips_sleeps
                && self.instance.has_peers()
                && !self.has_awaited_service;
            return RESPONSE_PATIENCE * u32::from(may_await_service);
        }
        match self.expected {
            Some(whole) if self.reaction.is_proper_prefix_of(whole) => {
                self.when_idle.patience + REMAINDER_PATIENCE
            }
            Some(whole) if self.reaction.is_like(whole) => Duration::ZERO,
            _ if self.awaits_proxy() => Duration::ZERO,
            _ => self.when_idle.patience,
        }
    }

    /// Forwards each call of the program to its HTTP service, and answers it at once. Only the event
    /// that records the call can be delayed by the scheduler. Returns whether there was any call.
    fn answer_calls(&mut self) -> Result<bool, Halt> {
        let mut calls = std::mem::take(&mut self.calls);
        calls.sort_by_cached_key(|(_, call)| call.line());
        for (connection, call) in &calls {
            let response = call.send(BUSY_TIMEOUT);
            let label = self.label;
            let response = response.map_err(|error| Halt::Limit(format!("{label} {error}")))?;
            self.instance
                .give(driver::Input::Response(*connection, &response));
            let report = || Report::Call(call.line().into(), call.idempotency_key().map(Arc::from));
            self.reaction.events.push(call.is_event().then(report));
            self.has_awaited_service = false;
            self.busy_since = Instant::now();
        }
        Ok(!calls.is_empty())
    }

    /// Closes one connection on which the program has sent PostgreSQL's `Terminate`, since some
    /// drivers wait for that. Returns whether there was any.
    fn close_terminated(&mut self) -> bool {
        for (id, data) in &self.reaction.data {
            if self.program.protocol() == WireProtocol::Postgres
                && data.ends_with(TERMINATE)
                && self.reaction.closed.insert(*id)
            {
                self.instance.give(driver::Input::Close(*id));
                return true;
            }
        }
        false
    }
}

impl Backend for Step<'_> {
    type Error = Halt;

    fn program(&mut self) -> &mut dyn Driven {
        self.instance
    }

    fn check_limits(&mut self, idle_for: Duration) -> Result<(), Halt> {
        check_interrupt(self.interrupt)?;
        if self.busy_since.elapsed().saturating_sub(idle_for) > self.busy_timeout {
            return Err(Halt::Limit(format!(
                "{} kept computing for {:?}; look for an endless loop, or raise --program-timeout",
                self.label, self.busy_timeout
            )));
        }
        Ok(())
    }

    fn receive(&mut self, new: driver::Reaction) {
        let reaction = &mut self.reaction;
        for activity in new.activities {
            match activity {
                // The client waits for the server's greeting.
                Activity::Connected(id) if self.program.protocol() == WireProtocol::MySql => {
                    reaction.data.entry(id).or_default();
                }
                Activity::Connected(_) => {}
                Activity::Data(id, data) => reaction.data.entry(id).or_default().extend(data),
                Activity::Closed(id) => drop(reaction.closed.insert(id)),
                Activity::Responded(response) => reaction.responses.push(response),
                Activity::Exited(exit) => {
                    reaction.exit = Some(exit);
                    reaction.closers = self.instance.closers();
                    reaction.stdout = self.instance.stdout();
                }
            }
        }
        reaction.responses.sort();
        reaction.server = Instance::server_state(self.instance);
        reaction.is_told_idle |= self.instance.take_idle_signal();
        if new.is_idle {
            let has_stop =
                !self.program.stops().is_empty() || self.instance.stopped_event().is_some();
            reaction.is_stopped = reaction.exit.is_none() && has_stop;
        }
        let lines = new.events.into_iter();
        reaction
            .events
            .extend(lines.map(|line| Some(Report::Line(line.into()))));
        self.calls.extend(new.calls);
    }

    fn answer(&mut self) -> Result<bool, Halt> {
        Ok(self.close_terminated() || self.answer_calls()?)
    }

    fn idling(&self) -> Idling {
        Idling {
            sends_signal: self.when_idle.is_told && !self.reaction.awaits_reply(),
            patience: self.patience(),
        }
    }

    fn before_timer(&mut self, _slept: Duration) -> Result<(), Halt> {
        self.busy_since = Instant::now();
        self.has_awaited_service = self.instance.has_peers();
        Ok(())
    }

    fn keep_waiting(&mut self) -> Result<(), Halt> {
        self.busy_since = Instant::now();
        check_interrupt(self.interrupt)
    }

    fn has_acted(&mut self) -> Result<bool, Halt> {
        Ok(!self.awaits_timer())
    }
}

impl ProgramDriver {
    /// Gives the real program the input in `edge`, and returns its reaction. `expected` is its
    /// reaction to the same input in an earlier run, which tells when it has finished reacting.
    pub(super) fn react(
        &mut self,
        (input, when_idle): &Edge,
        expected: Option<&Reaction>,
        interrupt: Interrupt<'_>,
    ) -> Result<Reaction, Halt> {
        // A program that has just started may be reading its clock already.
        let start = self.start_micros().filter(|_| !self.elapsed.is_zero());
        let Some(instance) = &mut self.instance else {
            return Ok(Reaction::default());
        };
        if let Some(start) = start {
            instance.set_wall_clock(start + self.elapsed.as_micros() as i64);
        }
        instance.stop_at_events(self.stops_at_events);
        instance.set_elapsed(match input {
            // Set the clock slightly back. The timers that are due at about this time then fire one
            // by one, as they do on the simulator.
            Input::Wake => self.elapsed.saturating_sub(GRID),
            // Each of the timers moves the clock to its own time.
            Input::DueTimers(_) => Duration::ZERO,
            _ => self.elapsed,
        });
        match input {
            Input::Send(id, bytes) => instance.give(driver::Input::Send(*id, bytes)),
            Input::Close(id) => instance.give(driver::Input::Close(*id)),
            Input::Proceed(thread) => instance.give(driver::Input::Proceed(*thread)),
            Input::Request(title) => instance.give(driver::Input::Request(title)),
            Input::Disrupt(disruption) => instance.disrupt(*disruption),
            Input::Stop => instance.give(driver::Input::Stop),
            Input::Release(release) => instance.give(driver::Input::Release(*release)),
            Input::Line(line) => instance.write_line(line)?,
            Input::Wake | Input::DueTimers(_) | Input::Timers | Input::Wait => {}
        }
        let sleep_limit = match input {
            Input::Timers => Some(SleepLimit::Until(self.elapsed)),
            Input::DueTimers(DueTimers::All) => Some(SleepLimit::Until(self.elapsed + GRID)),
            // Round as the simulator does, since a timer with an effect may be due only 10 ms later.
            Input::DueTimers(DueTimers::Until(end)) => {
                Some(SleepLimit::Until(*end + driver::longest_duration(0)))
            }
            _ => (*input == Input::Wake || when_idle.skips_sleeps)
                .then_some(SleepLimit::Horizon(self.horizon)),
        };
        let mut step = Step {
            label: &self.label,
            program: &self.program,
            when_idle: *when_idle,
            expected,
            interrupt,
            busy_since: Instant::now(),
            busy_timeout: self.busy_timeout,
            sleep_limit,
            has_awaited_service: false,
            calls: Vec::new(),
            reaction: Reaction::default(),
            no_reaction: Reaction {
                server: Instance::server_state(instance),
                // The timers of the other threads expire while one is stopped at a lock of SQLite.
                is_stopped: *input == Input::Timers && !self.program.stops().is_empty(),
                ..Reaction::default()
            },
            instance,
        };
        if self.is_free {
            let reaction = step.instance.reaction_so_far()?;
            step.receive(reaction);
            step.answer_calls()?;
            return Ok(step.reaction);
        }
        driver::settle(&mut step)?;
        if let Some(limit) = sleep_limit.filter(|_| step.awaits_timer()) {
            let pace = if when_idle.skips_sleeps {
                self.pace
            } else {
                Pace::FINE
            };
            // How the sleep has ended need not be passed on. The reaction shows whether the program
            // has acted, and the scope of a search on a server excludes all timers.
            driver::sleep(&mut step, limit, pace)?;
            step.reaction.has_woken = when_idle.skips_sleeps;
        }
        Ok(step.reaction)
    }
}
