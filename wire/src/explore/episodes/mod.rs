//! Runs programs in episodes, which check workers that never exit under random schedules.
//! Each instance is one real run of the program, and its UUIDs and timestamps are not replaced by
//! placeholders.
//!
//! * `history` drives the runs, and keeps the sequence of inputs that each has received.
//! * `process` presents a worker, and the command that adds jobs, to the explorer.
//! * `commits` follows the transactions of that command, to see when it has added a job.
//! * `script` adds the jobs with SQL instead of a command.
//! * `setup` runs the setup command under virtual time, so that the same seed always gives the same
//!   result.

mod commits;
mod history;
mod process;
mod script;
mod setup;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::protocol::Protocol;
use rowlock_explorer::runtime::RequestOrigin;
use rowlock_explorer::{LiveProgram, ProcessSpec};
use rowlock_model::call_stack::CallStack;
use rowlock_model::leftover::Leftover;
use rowlock_model::note::Note;
use rowlock_model::rewrite::Rewriter;
use rowlock_program::Program;

pub use self::commits::can_add_job;
use self::history::Histories;
pub use self::script::script_producer;
pub use self::setup::{add_first_job, run_setup, start_micros};
use super::client::{Client, UNNOTICED_LOSS};
use super::playback::Transcript;
use crate::{Greeting, Pings};

/// The values from which the random seeds of programs are derived in one series of episodes. A
/// series starts the workers from the initial state, and then repeatedly gives them a few jobs, usually
/// with at most one fault.
#[derive(Clone, Copy, Debug)]
pub struct SeriesSeed {
    /// The seed of the check.
    pub seed: u64,
    /// The number of the series.
    pub series: u32,
    /// The server's time at the start of the series, in microseconds since 1970.
    pub start_micros: i64,
}

impl Client {
    /// Returns a process whose instances the episodes start, and start again after a crash.
    ///
    /// A worker may wait for Rowlock's idle signal, which makes it shut down in an exhaustive
    /// search. It can do so here too, so that one program serves both stages, but an episode
    /// never sends the signal.
    ///
    /// `rewriter` changes the statements of the worker, in order to try a fix.
    pub fn into_worker(
        mut self,
        server: &dyn Protocol,
        seed: SeriesSeed,
        rewriter: Option<Arc<dyn Rewriter>>,
    ) -> (ProcessSpec, Runs) {
        self.program = self.program.with_idle_signal();
        let may_fail = self.may_fail;
        let (name, shared) = self.into_histories(server, seed);
        shared.0.borrow_mut().rewriter = rewriter;
        let program = Rc::clone(&shared);
        let main = move |worker| {
            let shared = Rc::clone(&shared);
            async move { process::work(&shared.0, worker, may_fail).await }
        };
        let runs = Runs(Rc::clone(&program));
        (ProcessSpec::new(name, main).live(program), runs)
    }

    /// Returns a process that adds jobs with a program. If the program is not running when a job is
    /// due, the process starts the one that `program_for` returns for the number of that job.
    pub fn into_producer(
        self,
        server: &dyn Protocol,
        seed: SeriesSeed,
        program_for: impl Fn(u32) -> Program + 'static,
    ) -> (ProcessSpec, Runs) {
        let (name, shared) = self.into_histories(server, seed);
        let program = Rc::clone(&shared);
        let program_for = Rc::new(program_for);
        let main = move |worker| {
            let shared = Rc::clone(&shared);
            let program_for = Rc::clone(&program_for);
            async move { process::produce(&shared.0, worker, &*program_for).await }
        };
        let runs = Runs(Rc::clone(&program));
        (ProcessSpec::new(name, main).live(program), runs)
    }

    fn into_histories(self, server: &dyn Protocol, seed: SeriesSeed) -> (String, Rc<Shared>) {
        let name = self.name.clone();
        let greeting = Greeting::for_checked_program(server, Pings::new(self.may_lose_sessions));
        let histories = Histories::new(self, greeting, seed);
        (name, Rc::new(Shared(RefCell::new(histories))))
    }
}

/// The runs of the instances of one worker, or of the producer.
pub struct Runs(Rc<Shared>);

impl Runs {
    /// Returns whether a [ping](Pings) of the program may have succeeded although its session had ended.
    /// The series must then be repeated with [`Client::may_lose_sessions`].
    pub fn may_have_wrong_ping(&self) -> bool {
        self.0.0.borrow().greeting.pings.may_be_wrong()
    }

    /// Returns the requests and replies of a run from its start up to the step with this number, or
    /// `None` if there is no such step. The trace of a counterexample has the
    /// [number](rowlock_model::inspection::Trace::last_recorded_steps) of each process's last step.
    pub fn transcript(&self, step: usize) -> Option<Transcript> {
        self.0.0.borrow().transcript(step)
    }
}

impl std::fmt::Debug for Runs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Runs").finish_non_exhaustive()
    }
}

struct Shared(RefCell<Histories>);

impl LiveProgram for Shared {
    fn runs(&self) -> u64 {
        self.0.borrow().runs
    }

    fn leftover(&self) -> Option<Leftover> {
        let histories = self.0.borrow();
        let outside = histories.denials.leftover(&histories.client.name);
        outside.or_else(|| histories.cutoff.clone())
    }

    fn notes(&self, has_violation: bool) -> Vec<Note> {
        let histories = self.0.borrow();
        let name = &histories.client.name;
        let denials = &histories.denials;
        let loss = || Note::assumption(format!("`{name}` {UNNOTICED_LOSS}")).in_background();
        let cancel = || {
            Note::coverage(format!(
                "`{name}` asked the server to cancel a statement; in the random runs, that \
                 request always came too late, so no statement was aborted"
            ))
        };
        let notes = [
            denials.note(name),
            denials.note_on_files(name),
            (histories.greeting.pings.has_lost_session() && !has_violation).then(loss),
            (histories.has_ignored_cancel && !has_violation).then(cancel),
        ];
        notes.into_iter().flatten().collect()
    }

    fn note_lost_session(&self) {
        let histories = self.0.borrow();
        if !histories.has_outage {
            histories.greeting.pings.note_lost_session();
        }
    }

    fn stop_at_events(&self, is_stopping: bool) {
        self.0.borrow_mut().stops_at_events = is_stopping;
    }

    fn has_child_event(&self) -> bool {
        self.0.borrow().has_child_event
    }

    fn forget(&self) {
        self.0.borrow_mut().forget();
    }

    fn timed_out_request(&self, last_step: usize) -> Option<RequestOrigin> {
        self.0.borrow().timed_out_request(last_step)
    }

    fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack> {
        self.0.borrow().stacks(origins)
    }
}
