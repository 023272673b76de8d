//! The recorded requests of a test.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::path::PathBuf;
use std::sync::Arc;

use rowlock_model::redact::Secrets;
use rowlock_real::search::RacedRequest;
use rowlock_reports::scan::Reason;

use super::caller::Caller;
use super::notes::NoteId;
use super::queue::Wait;
use super::shape::{Usage, Vocabulary};
use super::state::State;

/// The requests that one test has sent, one after another.
#[derive(Clone, Debug)]
pub(crate) struct Test {
    pub(crate) origin: Origin,
    /// Its position in the order of the suite.
    pub(crate) position: usize,
    /// A test that has not passed has requests only on the base of a change, where new tests often fail.
    pub(crate) has_passed: bool,
    pub(crate) wait: Wait,
    pub(crate) requests: Vec<Captured>,
}

/// The name of a test, and how to scan it alone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    pub(crate) name: String,
    /// A command line that scans it.
    pub(crate) command: String,
    /// The argument that adds it to the command line of another test, if one is needed.
    pub(crate) selector: Option<String>,
    /// The name of the option that selects a route.
    pub(crate) route_option: &'static str,
}

/// A request of a test, and what it did there.
///
/// A direct [call](Self::is_call) of the application's code is a request too. Its route and its path are
/// the name of the function, and its status stands for the way in which it has ended; see
/// `python/src/rowlock/_scan/answers.py`.
#[derive(Clone, Debug)]
pub(crate) struct Captured {
    pub(crate) method: String,
    /// The path, without the query.
    pub(crate) path: String,
    /// The path with a placeholder for each parameter, such as `/orders/{id}/refund`.
    pub(crate) route: String,
    /// The values that it carries, in no particular form: its path, its query and its body.
    pub(crate) input: String,
    /// The strings that the application's models list as the only valid ones for some column.
    pub(crate) choices: BTreeSet<String>,
    /// A hash of its headers, which may be all that tells two users apart.
    pub(crate) headers: u64,
    /// The status of its response.
    pub(crate) status: u16,
    /// The text of its statements, in which only names and keywords matter.
    pub(crate) statements: Vec<String>,
    /// Those of its statements whose connection had no open transaction, if the recorder can tell. A statement
    /// between `BEGIN` and `COMMIT` is among them if it has taken another connection from a pool.
    pub(crate) outside_transaction: Vec<String>,
    /// Whether Rowlock denied it something while it was recorded, so that it may lack its writes.
    pub(crate) was_denied: bool,
    /// Identifies the mocked time and the overridden settings. Requests that differ in it are never
    /// concurrent.
    pub(crate) environment: String,
    /// How to send it again, or why that is impossible. The reason is [`Reason::NotSentAgain`] if it has only
    /// been noted.
    pub(crate) replay: Result<Replay, Reason>,
    /// The functions that it has run, among those that have changed since the base.
    pub(crate) functions: BTreeSet<String>,
    pub(super) caller: Caller,
    pub(super) role: Role,
}

/// The part that a request plays in a [selection](super::selection).
#[derive(Clone, Debug, Default)]
pub(super) struct Role {
    /// The note that it has left in the first pass.
    pub(super) note: Option<NoteId>,
    /// Its position in the order of the races, or `None` if it is only a partner of selected requests.
    pub(super) rank: Option<usize>,
    /// Tells apart requests with the same statements that must each be raced, such as two that run different
    /// changed functions.
    pub(super) variant: String,
}

/// Returns a hash that is valid within this process.
pub(super) fn hash(value: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl Captured {
    /// Returns the method and the route, such as `POST /orders/{id}/refund`.
    pub(crate) fn endpoint(&self) -> String {
        format!("{} {}", self.method, self.route)
    }

    /// Returns whether the test has called a task, a command or another function. A view that it has
    /// called has the method of its request instead.
    pub(crate) fn is_call(&self) -> bool {
        rowlock_oracle::is_call(&self.method)
    }

    /// Returns whether its method is one that only asks for a page. Any other request is an *action*.
    pub(super) fn is_page(&self) -> bool {
        matches!(&*self.method, "GET" | "HEAD" | "OPTIONS")
    }

    /// Returns whether it has written, or may have been kept from that. `usage` is that of its statements.
    pub(super) fn writes(&self, usage: &Usage) -> bool {
        !usage.writes.is_empty() || self.was_denied
    }

    /// Returns the names in its database, if its rows have been read.
    pub(super) fn vocabulary(&self) -> Option<&Vocabulary> {
        Some(&self.replay.as_ref().ok()?.state.vocabulary)
    }

    /// Returns why it cannot be raced even if its test runs again.
    pub(super) fn obstacle(&self) -> Option<&Reason> {
        let reason = self.replay.as_ref().err();
        reason.filter(|reason| **reason != Reason::NotSentAgain)
    }

    /// Puts a placeholder in place of each segment of the route that contains a secret.
    pub(super) fn hide_secrets(&mut self, secrets: &Secrets) {
        self.route = crate::route::without_secrets(&self.route, secrets);
    }
}

/// The state and the server for sending a request again.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    /// The database before the request.
    pub(crate) state: Arc<State>,
    pub(crate) handler: Handler,
}

/// An HTTP server that handles a request.
#[derive(Clone, Debug)]
pub(crate) enum Handler {
    /// The function [`PausedFork::FUNCTION`], which handles its own request whatever it receives.
    Fork(Arc<PausedFork>),
    /// The application's command, with its arguments, and the request to send to it.
    Command(Arc<[String]>, RacedRequest),
}

/// A copy of the test process that was made just before a request, and is a fork server. It exits
/// once its socket is gone.
#[derive(Debug)]
pub(crate) struct PausedFork {
    pub(crate) socket: PathBuf,
}

impl PausedFork {
    pub(crate) const FUNCTION: &str = "request";

    /// The function that becomes a [`WarmForkServer`](rowlock_program::WarmForkServer).
    pub(crate) const WARM_UP: &str = "warm-up";
}

impl Drop for PausedFork {
    fn drop(&mut self) {
        // The test process also stops its forks when it ends.
        let _ = std::fs::remove_file(&self.socket);
    }
}
