//! Explores unmodified programs that connect over the wire protocol.
//!
//! A deterministic program's next request depends only on the replies that it has received. It is
//! therefore run once for each distinct sequence of replies, and not once for each interleaving.
//!
//! These terms are used throughout:
//!
//! * An *input* is anything that a program reacts to: its start, a reply of the database, a
//!   notification, a timer, an HTTP request, or the response of an HTTP service.
//! * A *step* is everything that the program does between one input and the next. For example,
//!   after the reply to `BEGIN`, it prints a line and sends a `SELECT`.
//! * A *history* is a sequence of inputs from the start of the program, with the step after each.
//! * A *run* is one execution of the program as an operating system process.
//! * An *instance* is one of the concurrent copies of the program in the model, such as `worker-1`.
//!   It follows recorded histories, and causes runs only to record new ones.
//! * A *supervised* program runs under Rowlock's supervisor, which gives it virtual clocks and
//!   seeded random numbers.
//!
//! The modules are:
//!
//! * `run` advances one run of the program from reply to reply.
//! * `recording` stores the histories in a trie, which all instances of the program share.
//! * `tokens` and `symbols` replace the UUIDs and timestamps that the program generates by
//!   placeholders.
//! * `process` presents the recording to the explorer as an ordinary process.
//! * `http` adds the requests and responses of a program that is an HTTP server.
//! * `calls` adds a program's calls to HTTP services.
//! * `waiting`, `virtual_clock` and `supervision` add the timers, notifications and clocks of a
//!   supervised program, and state the assumptions about them.
//! * `leftovers` derives from the recording what the search has left out.
//! * `seeds` selects the seeds of a program that makes random choices.
//! * [`live`] runs workers that never exit, once each and without a recording.
//! * `playback` serves one history to a program that runs under a debugger.
//! * `outline` summarizes the statements of each history.
//! * `clock` aligns the simulated clock with the programs' clock.

mod calls;
mod clock;
mod http;
mod leftovers;
pub mod live;
mod outline;
mod playback;
mod process;
mod recording;
mod run;
mod seeds;
mod supervision;
mod symbols;
pub(crate) mod tokens;
mod virtual_clock;
mod waiting;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_engine::database::Engine;
use rowlock_engine::limits;
use rowlock_engine::protocol::{ClientRequest, Protocol};
use rowlock_explorer::runtime::RequestOrigin;
use rowlock_explorer::{ExternalProgram, ProcessSpec, TimeUse};
use rowlock_model::call_stack::CallStack;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, Setting};
use rowlock_model::program::Supervision;
use rowlock_model::verdict::Bounds;
use rowlock_model::{DbError, Dialect, sql_text};
use rowlock_oracle::{Answer, AnswerKind};
use rowlock_program::{Denial, Exit, Program, ServerState};

pub use self::clock::StartTime;
pub use self::outline::Outline;
pub use self::playback::{Notice, Transcript};
use self::recording::{Recording, Step};
pub use self::run::START_WORK;
pub use self::seeds::Seeds;
use crate::{Greeting, Pings, protocol_of};

/// The real time for which a program must be idle to count as sleeping. Language runtimes make
/// shorter pauses of their own, which must not count.
const SHORTEST_SLEEP: Duration = Duration::from_millis(10);

/// The limits at which Rowlock stops running a program. Reaching a limit makes the verdict
/// `incomplete`, unless a violation is found.
#[derive(Clone, Debug)]
pub struct ProgramLimits {
    /// How long one run may be idle in total without waiting for the database. A program may
    /// compute for six times as long between two requests.
    pub timeout: Duration,
    /// How often in a row a run may repeat the same requests with the same replies.
    pub repeats: u32,
    /// The longest pause of the search. It also sets the [horizon](rowlock_program::driver::horizon)
    /// up to which a program is followed while its timers have no visible effect.
    pub max_delay: Duration,
    /// The time after which no program is started or continued, on the clock of [`limits::now`].
    pub deadline: Option<Instant>,
    /// Returns whether the user has asked to stop.
    pub is_interrupted: fn() -> bool,
}

impl Default for ProgramLimits {
    fn default() -> ProgramLimits {
        ProgramLimits {
            timeout: Duration::from_secs(10),
            repeats: 10,
            max_delay: Duration::from_millis(Bounds::default().max_delay_ms),
            deadline: None,
            is_interrupted: || false,
        }
    }
}

impl ProgramLimits {
    /// Returns whether the deadline has passed or the user has asked to stop.
    pub fn must_stop(&self) -> bool {
        self.check().is_err()
    }

    fn check(&self) -> Result<(), Stop> {
        if (self.is_interrupted)() {
            return Err(Stop::Limit("interrupted"));
        }
        match self.deadline {
            Some(deadline) if limits::now() >= deadline => Err(Stop::Limit("time limit")),
            _ => Ok(()),
        }
    }
}

/// The reason why Rowlock cannot continue a run of a program. The search does not cover what the
/// program would have done next.
#[derive(Debug)]
enum Stop {
    /// The program neither sends a request nor exits.
    Hangs,
    /// The program is an HTTP server that hangs in this state, for example without responding to a
    /// request.
    ServerHangs(ServerState),
    /// The program has repeated a cycle of requests and replies this many times.
    Repeats(usize),
    /// The program is an HTTP server that has slept and woken up this many times.
    Polls(usize),
    /// The program keeps sleeping and waking up, as a worker that polls does.
    NeverExits,
    /// The program has sent this many requests in one run, which is the limit.
    TooLong(usize),
    /// The supervisor has denied the program an operation, such as a connection to another service.
    /// What the program does afterward is not what it would do in production.
    Denied(Denial),
    /// The program waits for a file lock, or holds one that would make another instance wait.
    FileLock,
    /// A call to an HTTP service failed, as described.
    Service(String),
    /// An HTTP service has changed its response to a `GET` because of another call, so its
    /// responses depend on the order of calls. The fields are the address of the service, the text
    /// of the `GET`, and the text of the other call.
    StatefulService(String, String, String),
    /// The program tried to cancel a statement, as with PostgreSQL's `CancelRequest`.
    Cancels,
    /// The program used a feature of the wire protocol that is not modeled, with this statement.
    Unsupported(Arc<str>, DbError),
    /// Two runs that received the same inputs behaved differently. Each string describes what one
    /// of them did.
    Differs(String, String),
    /// The program's command cannot be executed, as described.
    InvalidCommand(String),
    /// The program could not be started or observed for another reason, as described.
    Failed(String),
    /// A limit of the whole exploration was reached.
    Limit(&'static str),
}

impl Stop {
    fn kind(&self) -> LeftoverKind {
        match self {
            Stop::Limit(_) => LeftoverKind::Budget,
            Stop::NeverExits => LeftoverKind::Wakeups,
            Stop::Repeats(_) | Stop::TooLong(_) => LeftoverKind::Endless,
            Stop::Differs(..) => LeftoverKind::Nondeterministic,
            _ => LeftoverKind::Uncontrolled,
        }
    }

    /// Describes the rest of the run of the program `name`, which the search leaves out.
    fn leftover(&self, name: &str, limits: &ProgramLimits) -> Leftover {
        const MUST_EXIT: &str =
            "in an exhaustive search, a program must exit when its work is done";
        let because = |reason: &str| Leftover::new(self.kind(), reason);
        match self {
            Stop::Hangs => because(&format!(
                "`{name}` hangs or keeps sleeping (program timeout of {:?})",
                limits.timeout
            ))
            .hint(MUST_EXIT),
            Stop::ServerHangs(state) => because(&format!(
                "`{name}` {} (program timeout of {:?})",
                state.describe_hang(),
                limits.timeout
            )),
            Stop::Repeats(count) => because(&format!(
                "`{name}` repeated the same requests {count} times in one run"
            ))
            .hint(
                "an exhaustive search needs every run to end, even one in which processes keep \
                 making each other retry",
            )
            .hint(
                "if the loop ends by itself, raise `--program-repeats`; otherwise limit its \
                 attempts, or sleep between them",
            )
            .notes([Note::hint(
                "if the loop is a heartbeat that catches up on missed ticks, shorten the pauses \
                 with ",
            )
            .setting(Setting::MaxDelay, "")]),
            Stop::Polls(count) => because(&format!(
                "`{name}` keeps polling: it repeated the same requests {count} times"
            ))
            .hint(MUST_EXIT),
            Stop::NeverExits => because(&format!(
                "`{name}` keeps waiting for work instead of exiting"
            )),
            Stop::TooLong(count) => because(&format!("`{name}` sent {count} requests"))
                .hint(MUST_EXIT)
                .hint(
                    "if workers can take a job from each other forever, limit the attempts per \
                    job",
                ),
            Stop::Denied(denial) => supervision::describe_denial(name, denial),
            Stop::FileLock => because(&format!(
                "`{name}` uses a file lock, which Rowlock does not schedule"
            ))
            .hint(
                "take the lock in the database instead, or check on a real server, where the \
                 instances of the program share their files",
            ),
            Stop::Service(error) => because(&format!("`{name}` {error}"))
                .hint("the service must be running during the check"),
            Stop::StatefulService(service, read, write) => because(&format!(
                "`{name}` depends on the state of the service at {service}, which is not explored"
            ))
            .hint(&format!("`{write}` changed the response to `{read}`"))
            .hint(
                "the simulator reuses each response of a service in all runs, so it needs a \
                 service, or a mock, whose responses do not depend on earlier calls",
            ),
            Stop::Cancels => because(&format!(
                "`{name}` canceled a statement, which is not explored"
            ))
            .hint("raise or disable the client's query timeout"),
            Stop::Differs(first, second) => because(&format!(
                "`{name}` is nondeterministic: two runs that got the same replies behaved \
                 differently"
            ))
            .hint(&format!("one run {first}"))
            .hint(&format!("another run {second}"))
            .hint(
                "only UUIDs and timestamps may differ between runs; seed random numbers, do not \
                 send process IDs or measured durations, and do not let threads race for \
                 connections",
            ),
            Stop::Unsupported(sql, error) => because(&format!(
                "`{name}` uses the protocol in a way that is {}",
                error.message
            ))
            .hint(&format!("the statement is: {}", sql.replace('\n', " "))),
            Stop::InvalidCommand(error) | Stop::Failed(error) => {
                because(&format!("`{name}` could not be run: {error}"))
            }
            Stop::Limit(limit) => because(limit),
        }
    }
}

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
    /// started at a [`StartTime`]. The program is first run when the exploration starts.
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

struct SharedRecording {
    name: String,
    may_fail: bool,
    recording: RefCell<Recording>,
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
        self.recording.borrow_mut().has_lost_session = true;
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

    fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack> {
        self.recording.borrow().stacks(origins)
    }

    fn seeds(&self) -> Option<u32> {
        let recording = self.recording.borrow();
        let is_seeded = recording.depends_on_seed();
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
            (
                !rowlock_program::has_exact_idle_detection(),
                "was assumed to be waiting whenever it had sent nothing for a moment, which may \
                 have been too early; only on Linux can Rowlock detect that exactly",
            ),
        ];
        let applicable = assumptions.into_iter().filter(|(applies, _)| *applies);
        applicable
            .map(|(_, text)| Note::assumption(format!("`{name}` {text}")))
            .chain(supervision::notes(name, &recording))
            .chain(recording.note_on_early_stop())
            .chain(recording.note_on_backlog())
            .chain(http::notes(name, &recording))
            .collect()
    }
}

fn sql_of(request: &ClientRequest) -> &str {
    match request {
        ClientRequest::Query(sql) => sql,
        ClientRequest::Extended(statement, _) => &statement.sql,
    }
}

fn listens(request: &ClientRequest) -> bool {
    let sql = sql_of(request);
    let statements = sql_text::statements(sql, Dialect::Postgres).into_iter();
    let mut first_words =
        statements.filter_map(|range| sql_text::words(&sql[range], Dialect::Postgres).next());
    first_words.any(|word| word.eq_ignore_ascii_case("LISTEN"))
}
