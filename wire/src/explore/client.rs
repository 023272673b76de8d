//! Presents an unmodified program to the explorer.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use rowlock_engine::database::Engine;
use rowlock_engine::protocol::Protocol;
use rowlock_explorer::runtime::RequestOrigin;
use rowlock_explorer::{ExternalProgram, ProcessSpec, TimeUse};
use rowlock_model::call_stack::CallStack;
use rowlock_model::leftover::Leftover;
use rowlock_model::note::Note;
use rowlock_model::program::Supervision;
use rowlock_oracle::{Answer, AnswerKind};
use rowlock_program::{Exit, Program};

use super::recording::{Recording, SharedRecording, Sharing, Step, responses};
use super::requests::listens;
use super::seeds::Seeds;
use super::stop::ProgramLimits;
use super::{leftovers, process};
use crate::{Greeting, Pings, protocol_of};

/// The real time for which a program must be idle to count as sleeping. Language runtimes make
/// shorter pauses of their own, which must not count.
const SHORTEST_SLEEP: Duration = Duration::from_millis(10);

/// The note on a program whose idle connection has stayed open after the end of its session. The
/// program's name precedes this text.
pub(super) const UNNOTICED_LOSS: &str = "learned that a session had ended only when it next used \
    that connection, unless it was listening there; code that reacts sooner, such as a handler for \
    closed connections, was not run";

/// An unmodified program to explore.
#[derive(Clone, Debug)]
pub struct Client {
    /// The name of the process.
    pub name: String,
    /// The index of the program among the process definitions of the case. The random seeds of its
    /// instances are derived from it, so that different programs get different seeds.
    pub position: usize,
    /// The number of concurrent instances of the program. [`Seeds`] selects random seeds for each.
    pub count: usize,
    /// How to start the program.
    pub program: Program,
    /// Whether an unsuccessful exit is an ordinary end of the process. Otherwise it violates the
    /// property `failed`, unless the program has lost a connection.
    pub may_fail: bool,
    /// Whether the search injects faults that end the program's sessions or break its connections.
    /// Each of the program's [pings](Pings) is then a request, so that it can fail.
    pub may_lose_sessions: bool,
    /// The limits at which Rowlock stops running the program.
    pub limits: ProgramLimits,
    /// How to supervise the program, where that is possible.
    pub supervision: Supervision,
}

impl Client {
    /// Returns a process that behaves like the program does on `server`, whose clock must have been
    /// started at a [`StartTime`](super::StartTime). The program is first run when the exploration
    /// starts.
    pub fn into_process(self, server: &dyn Protocol, seeds: &mut Seeds) -> ProcessSpec {
        let pings = Pings::new(self.may_lose_sessions || seeds.sends_pings);
        let greeting = Greeting::for_checked_program(server, pings);
        let program = self.program.speaking(protocol_of(greeting.dialect));
        let program = program.with_idle_signal();
        let mut recording =
            Recording::new(&self.name, program, greeting, self.limits, self.supervision);
        recording.time.may_fail = self.may_fail;
        let shared = Rc::new(SharedRecording {
            name: self.name.clone(),
            may_fail: self.may_fail,
            recording: RefCell::new(recording),
        });
        seeds.register(self.position, self.count, &shared);
        let program = Rc::clone(&shared);
        let main = move |worker| {
            let shared = Rc::clone(&shared);
            async move { process::act(&shared.recording, worker, self.may_fail).await }
        };
        ProcessSpec::new(self.name, main).external(program)
    }
}

impl ExternalProgram for SharedRecording {
    fn runs(&self) -> u64 {
        self.recording.borrow().starts()
    }

    fn leftovers(&self) -> Vec<Leftover> {
        leftovers::collect(&self.recording.borrow(), self.may_fail)
    }

    fn has_virtual_time(&self) -> bool {
        self.recording.borrow().has_virtual_time()
    }

    fn time_use(&self) -> TimeUse {
        self.recording.borrow().time_use()
    }

    fn examine_time_use(&self, max_delay_micros: i64, server: &mut dyn Engine) -> bool {
        let mut recording = self.recording.borrow_mut();
        recording.examine_time_use(max_delay_micros, server)
    }

    fn note_server(&self, server: &dyn Engine) {
        let mut recording = self.recording.borrow_mut();
        recording.server = recording.stops_when_idle().then(|| server.clone_boxed());
    }

    fn note_lost_session(&self) {
        self.recording.borrow().pings().note_lost_session();
    }

    fn limit_runs(&self, limit: u64) -> u64 {
        std::mem::replace(&mut self.recording.borrow_mut().runs_max, limit)
    }

    fn refusals(&self) -> u64 {
        self.recording.borrow().refusals
    }

    fn branch_notes(&self) -> Vec<Note> {
        self.recording.borrow().branch_notes()
    }

    fn timed_out_request(&self, last_step: usize) -> Option<RequestOrigin> {
        self.recording.borrow().timed_out_request(last_step)
    }

    fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack> {
        self.recording.borrow().stacks(origins)
    }

    fn seeds(&self) -> Option<u32> {
        let recording = self.recording.borrow();
        // Seeds that have agreed do not show that no other seed takes a rare branch.
        let is_seeded = recording.has_virtual_time();
        is_seeded.then(|| recording.seeds.most_options().unwrap_or(1) as u32)
    }

    fn notes(&self, has_reported_failure: bool) -> Vec<Note> {
        let name = &self.name;
        let recording = self.recording.borrow();
        let reads_clock = recording.steps().any(|step| !step.readings.is_empty());
        let has_slept = recording
            .steps()
            .any(|step| step.behavior.slept >= SHORTEST_SLEEP);
        let mut requests = recording.steps().flat_map(|step| &step.behavior.requests);
        let mut responses = recording.steps().flat_map(|step| &step.behavior.responses);
        // A program can exit with an error status on purpose. Without `may_fail`, such an exit can
        // only have been accepted by the `no race` check, which compares it with the serial runs,
        // so it needs no note.
        let has_failed = |step: &Step| {
            let answer = |exit: &Exit| Answer::of_exit(exit.status(), &step.behavior.output, &[]);
            let kind = step.behavior.exit.as_ref().map(|exit| answer(exit).kind);
            kind == Some(AnswerKind::Unhandled)
                || (self.may_fail && kind == Some(AnswerKind::Refused))
        };
        let has_real_time = !recording.has_virtual_time();
        let assumptions = [
            (
                has_real_time && reads_clock && has_slept,
                "reads its clock and sleeps, but has no virtual clock here, so the search assumed \
                 that no time passes while it sleeps",
            ),
            (
                has_real_time && requests.any(|(_, request)| listens(request)),
                "listens for notifications; it got them only together with the next reply on the \
                 listening connection",
            ),
            (
                !has_reported_failure && recording.steps().any(has_failed),
                "exited unsuccessfully in some runs, which did not count as a violation",
            ),
            (
                !has_reported_failure && responses.any(|response| response.failure().is_some()),
                "gave a server error or no response in some runs, which did not count as a \
                 violation",
            ),
            (recording.pings().has_lost_session(), UNNOTICED_LOSS),
            (
                !rowlock_program::has_exact_idle_detection(),
                "was assumed to be waiting whenever it had sent nothing for a moment, which may \
                 have been too early; only on Linux can Rowlock detect that exactly",
            ),
        ];
        let applicable = assumptions.into_iter().filter(|(applies, _)| *applies);
        applicable
            .map(|(_, text)| Note::assumption(format!("`{name}` {text}")))
            .chain(assumptions_on_supervision(name, &recording))
            .chain(recording.note_on_early_stop())
            .chain(recording.note_on_backlog())
            .chain(responses::notes(name, &recording))
            .collect()
    }
}

/// Returns notes on what the search has assumed about the program `name`, for example that it does
/// not need the network. They accompany a verdict without a violation.
fn assumptions_on_supervision(name: &str, recording: &Recording) -> Vec<Note> {
    let mut notes = Vec::from_iter(recording.denials.note(name));
    notes.extend(recording.denials.note_on_files(name));
    if recording.has_sharing(|sharing| matches!(sharing, Sharing::Concrete(_))) {
        notes.push(Note::assumption(format!(
            "`{name}` sends the current time as a number, or a value computed from it; those times \
             were a few milliseconds ahead of the database server's clock"
        )));
    }
    notes
}
