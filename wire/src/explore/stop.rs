//! The limits on running a program, and the reasons why a run cannot be continued.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_engine::limits;
use rowlock_model::DbError;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, Setting};
use rowlock_model::verdict::Bounds;
use rowlock_program::driver::{BUSY_TIMEOUT, DEFAULT_TIMEOUT};
use rowlock_program::{Denial, ProgramError, ServerState};
use rowlock_testbed::programs::DEFAULT_REPEATS;

use super::supervision;

/// The least [`ProgramLimits::busy_timeout`]. Even a small program can take seconds to start on a busy machine.
const BUSY_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// The limits at which Rowlock stops running a program. Reaching a limit makes the verdict
/// `incomplete`, unless a violation is found.
#[derive(Clone, Debug)]
pub struct ProgramLimits {
    /// How long one run may be idle in total without waiting for the database.
    pub timeout: Duration,
    /// How long a program may compute without becoming idle.
    pub busy_timeout: Duration,
    /// How often in a row a run may repeat the same requests with the same replies.
    pub repeats: u32,
    /// For how many wake-ups a worker that keeps polling is followed. With `None`, such a worker
    /// makes the search incomplete.
    pub wakeups: Option<u32>,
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
            timeout: DEFAULT_TIMEOUT,
            busy_timeout: BUSY_TIMEOUT,
            repeats: DEFAULT_REPEATS,
            wakeups: None,
            max_delay: Duration::from_millis(Bounds::default().max_delay_ms),
            deadline: None,
            is_interrupted: || false,
        }
    }
}

impl ProgramLimits {
    /// Applies the user's `timeout` both to a program that hangs and to one that keeps computing.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
        self.busy_timeout = timeout.max(BUSY_TIMEOUT_MIN);
    }

    /// Returns whether the deadline has passed or the user has asked to stop.
    pub fn must_stop(&self) -> bool {
        self.check().is_err()
    }

    pub(super) fn check(&self) -> Result<(), Stop> {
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
pub(super) enum Stop {
    /// The program is idle, but neither sends a request nor exits.
    Hangs,
    /// The program keeps computing, and never becomes idle.
    Busy,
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
    /// The program's next timer may be due only to a slow service, as described.
    EarlyTimer(String),
    /// An HTTP service has changed its response to a `GET` because of another call, so its
    /// responses depend on the order of calls. The fields are the address of the service, the text
    /// of the `GET`, and the text of the other call.
    StatefulService(String, String, String),
    /// The program tried to cancel a statement with MySQL's `KILL`.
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
            Stop::Limit(_) => LeftoverKind::Limit,
            Stop::NeverExits => LeftoverKind::Wakeups,
            Stop::Repeats(_) | Stop::TooLong(_) => LeftoverKind::Endless,
            Stop::Differs(..) => LeftoverKind::Nondeterministic,
            _ => LeftoverKind::Uncontrolled,
        }
    }

    /// Returns whether the steps of the run can help to explain the stop. That is not so for a limit of the
    /// whole check, or for a worker that merely keeps polling.
    pub(super) fn is_due_to_run(&self) -> bool {
        !matches!(self.kind(), LeftoverKind::Limit | LeftoverKind::Wakeups)
    }

    /// Describes the rest of the run of the program `name`, which the search leaves out.
    pub(super) fn leftover(&self, name: &str, limits: &ProgramLimits) -> Leftover {
        const MUST_EXIT: &str =
            "in an exhaustive search, a program must exit when its work is done";
        let because = |reason: &str| Leftover::new(self.kind(), reason);
        match self {
            Stop::Hangs => because(&format!(
                "`{name}` hangs or keeps sleeping (program timeout of {:?})",
                limits.timeout
            ))
            .hint(
                "look for a wait on another service, or for a connection that is never closed, \
                 which keeps its locks and keeps Node.js from exiting; without virtual time, a \
                 program must also exit when its work is done",
            ),
            Stop::Busy => because(&format!(
                "`{name}` keeps computing (program timeout of {:?})",
                limits.busy_timeout
            ))
            .hint(
                "look for a loop that never waits; if it is only slow, raise `--program-timeout`",
            ),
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
                 copies of the program share their files",
            ),
            Stop::Service(error) => because(&format!("`{name}` {error}"))
                .hint("the service must be running during the check"),
            Stop::EarlyTimer(reason) => because(reason),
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

impl From<ProgramError> for Stop {
    fn from(error: ProgramError) -> Stop {
        if error.is_invalid_command() {
            Stop::InvalidCommand(error.to_string())
        } else if error.is_early_timer() {
            Stop::EarlyTimer(error.to_string())
        } else {
            Stop::Failed(error.to_string())
        }
    }
}
