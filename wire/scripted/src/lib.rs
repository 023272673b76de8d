//! Programs that run in memory, with which Rowlock tests its driver, its search and its episodes.
//!
//! Such a program is an async function that gets a [`Process`], which takes the place of the operating
//! system. [`Scripted`] runs that function, and presents it to Rowlock as a [`Driven`] program. Rowlock
//! thus treats it as it treats a supervised process, and charges it the same steps.
//!
//! The tasks of a program run one at a time. After each input, they continue until all of them wait.
//! The timers that are overdue then expire one by one, so a reply precedes them.
//!
//! Every wait is a [condition](Process::wait_for) that is tested again whenever anything has changed.
//! The tasks therefore need no wakers, and always take their turns in the order of their creation.

pub mod postgres;
mod process;

use std::fmt;
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rowlock_model::client_action::Disruption;
use rowlock_model::work;
use rowlock_program::driver::{Clock, Driven, Input, Reaction};
use rowlock_program::{Admission, EventWrite, Exit, Instance, ProgramError, ServerState, Startup};

pub use self::process::{Process, Socket, Task};

/// One run of a program in memory.
pub struct Scripted {
    process: Process,
    tasks: Vec<BoxFuture<'static, ()>>,
}

impl fmt::Debug for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scripted").finish_non_exhaustive()
    }
}

impl Scripted {
    /// Starts a program, and runs it until it first waits. The program exits when `main` returns, even
    /// if it has other tasks. Its exit status is 1 if `main` fails.
    pub fn start<F, E>(startup: Startup, main: impl FnOnce(Process) -> F) -> Box<dyn Driven>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        let process = Process::new(startup);
        let main = main(process.clone());
        let handle = process.clone();
        let main = async move {
            let result = main.await;
            handle.exit(result.map_or(Exit::Status(1), |()| Exit::Success));
        };
        let mut program = Scripted {
            process,
            tasks: vec![Box::pin(main)],
        };
        program.run();
        Box::new(program)
    }

    /// Runs the tasks until all of them wait, and no timer is due.
    fn run(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        while !self.process.state().has_exited {
            self.tasks
                .retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
            let mut state = self.process.state();
            self.tasks.append(&mut state.new_tasks);
            // A task that has run may have satisfied the condition for which an earlier task waits.
            if !std::mem::take(&mut state.has_progress) && !state.expire_due_timer() {
                return;
            }
        }
    }
}

impl Driven for Scripted {
    fn give(&mut self, input: Input<'_>) {
        work::charge(1);
        match input {
            Input::Send(connection, bytes) => self.process.state().receive(connection, bytes),
            Input::Close(connection) => self.process.state().close_by_peer(connection),
            Input::Request(title) => self.process.state().receive_request(title),
            Input::Timer => self.process.state().advance_to_next_timer(),
            Input::Release(release) => self.process.state().release(release),
            Input::Stop => self.process.exit(Exit::Success),
            Input::Response(..) | Input::Proceed(_) => {
                unreachable!("no program in memory asks for {input:?}")
            }
        }
        self.run();
    }

    fn react(&mut self) -> Result<Reaction, ProgramError> {
        let mut state = self.process.state();
        let refusals = state.refusals;
        state.availability.charge_refusals(refusals);
        Ok(Reaction {
            activities: std::mem::take(&mut state.activities),
            events: std::mem::take(&mut state.events),
            is_idle: true,
            ..Reaction::default()
        })
    }

    fn await_change(&mut self) -> Result<Duration, ProgramError> {
        // Nothing can change, so no real time needs to pass.
        Ok(Duration::from_millis(5))
    }

    fn clock(&self) -> Clock {
        self.process.state().clock()
    }

    fn set_elapsed(&mut self, elapsed: Duration) {
        let mut state = self.process.state();
        state.elapsed = state.elapsed.max(elapsed);
    }

    fn take_monotonic_clock_read(&mut self) -> bool {
        std::mem::take(&mut self.process.state().has_read_monotonic_clock)
    }

    fn set_wall_clock(&mut self, micros: i64) {
        self.process.state().wall_micros = micros;
    }

    fn take_wall_clock_read(&mut self) -> bool {
        std::mem::take(&mut self.process.state().has_read_wall_clock)
    }

    fn disrupt(&mut self, disruption: Disruption) {
        if disruption == Disruption::Terminate {
            self.process.state().receive_sigterm();
            self.run();
        } else {
            self.process.state().change_availability(disruption);
        }
    }

    fn stop_at_events(&mut self, is_stopping: bool) {
        self.process.state().stops_at_events = is_stopping;
    }

    fn stopped_event(&self) -> Option<EventWrite> {
        self.process.state().stopped_events.first().cloned()
    }

    fn has_child_event(&self) -> bool {
        self.process.state().has_child_event
    }

    fn admit(&mut self) -> Admission {
        self.process.state().availability.admit()
    }

    fn is_in_outage(&self) -> bool {
        self.process.state().availability.is_in_outage()
    }

    fn refusals(&self) -> u64 {
        let state = self.process.state();
        state.refusals + state.availability.rejections()
    }

    fn has_stdin(&self) -> bool {
        self.process.state().stdin.is_some()
    }

    fn write_line(&mut self, line: &str) -> Result<(), ProgramError> {
        if let Some(lines) = &mut self.process.state().stdin {
            lines.push_back(line.to_owned());
        }
        self.run();
        Ok(())
    }

    fn has_unread_line(&self) -> bool {
        let state = self.process.state();
        state.stdin.as_ref().is_some_and(|lines| !lines.is_empty())
    }

    fn server_state(&self) -> Option<ServerState> {
        self.process.state().server.clone()
    }

    fn instance(&self) -> Option<&Instance> {
        None
    }

    fn instance_mut(&mut self) -> Option<&mut Instance> {
        None
    }
}
