//! The recorded requests of a test.

use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rowlock_model::redact::Secrets;
use rowlock_real::search::RacedRequest;
use rowlock_reports::scan::Reason;

use super::caller::{Caller, Locks};
use crate::scan::rows::shape::{Usage, Vocabulary};
use crate::scan::rows::state::State;

/// The maximum number of paused test processes at the start of a test. Each needs tens of
/// megabytes. The plugin lets the running tests add forks until there are 100; see `has_room` in
/// `_scan/paused.py`.
pub(crate) const FORKS_MAX: usize = 80;

/// The requests that one test has sent, one after another.
#[derive(Clone, Debug)]
pub(crate) struct Test {
    pub(crate) origin: Origin,
    /// The position of the test in the order of the suite.
    pub(crate) position: usize,
    /// The number of tests in this run of the suite.
    pub(crate) total: usize,
    /// The file of the test, if the test may depend on rows that earlier tests of that file have
    /// left. It is `None` if the test's framework resets the database for each test.
    pub(crate) shared_file: Option<String>,
    /// Whether the test has passed. The requests of a failed test are normally discarded. They are
    /// kept only when the tests run on the base commit of a pull request, where new tests often
    /// fail.
    pub(crate) has_passed: bool,
    /// Whether the test has failed. A skipped test has neither passed nor failed.
    pub(crate) has_failed: bool,
    /// Whether the races of the test should end before its teardown, which may remove files or
    /// reset a service that they need.
    pub(crate) waits: bool,
    pub(crate) requests: Vec<Captured>,
}

/// Identifies a writing request from the first run of the tests. It has the index of its test in
/// the notes, and its own position among the writing requests of that test.
pub(crate) type NoteId = (usize, usize);

/// The name of a test, and how to scan it alone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin {
    pub(crate) name: String,
    /// A command line that scans only this test.
    pub(crate) command: String,
    /// The argument that adds this test to the `command` of another test, if one is needed. This is
    /// for a race between requests from two tests.
    pub(crate) selector: Option<String>,
    /// The name of the option that selects a route.
    pub(crate) route_option: &'static str,
}

/// A request of a test, and what it did there.
///
/// A direct [call](Self::is_call) of the application's code is a request too. Its route and its
/// path are the name of the function, and its status encodes how the call has ended; see
/// `packages/python/src/rowlock/_scan/answers.py`.
#[derive(Clone, Debug)]
pub(crate) struct Captured {
    pub(crate) method: String,
    /// The path, without the query.
    pub(crate) path: String,
    /// The path with a placeholder for each parameter, such as `/orders/{id}/refund`.
    pub(crate) route: String,
    /// The path, the query string and the body of the request, joined into one text in which the
    /// scan searches for values.
    pub(crate) input: String,
    /// The strings that the application's models list as the only valid ones for some column.
    pub(crate) choices: BTreeSet<String>,
    /// A hash of the request's headers. The requests of two users may differ in nothing else, as
    /// when each has its own session cookie.
    pub(crate) headers: u64,
    /// The status of its response.
    pub(crate) status: u16,
    /// The SQL that the request has sent. It may have a driver's placeholders instead of values,
    /// because the scan mainly needs its names and keywords.
    pub(crate) statements: Vec<String>,
    /// The statements that the request has sent on a connection without an open transaction, if the
    /// recorder can determine that. A statement between `BEGIN` and `COMMIT` is among them if it
    /// has used another connection from a pool.
    pub(crate) outside_transaction: Vec<String>,
    /// Whether Rowlock's sandbox denied the application an operation during this request. The
    /// request may then have failed before writes that it would normally make.
    pub(crate) was_denied: bool,
    /// Identifies the mocked time and the overridden settings of the test during this request.
    pub(crate) environment: String,
    /// Identifies the mocked time and the caches of the test. Two requests that differ in this value
    /// are never raced against each other, because production has one clock and shares its caches.
    pub(crate) clock_and_caches: String,
    /// How to send the request again, or why that is impossible.
    pub(crate) replay: Result<Replay, NoReplay>,
    /// In a scan of a pull request, the changed functions that this request has run.
    pub(crate) functions: BTreeSet<String>,
    pub(crate) caller: Caller,
    pub(crate) locks: Locks,
    /// The key of Redis that the request seems to use as a lock.
    pub(crate) redis_lock: Option<String>,
    pub(crate) role: Role,
}

/// Identifies a group of similar requests. The group with the lowest rank is raced first.
///
/// Most harmful races read a table and then write it, so such requests come first. They take turns
/// by table and kind of write, because ten routes that update one table often share one race. In a
/// pull request, they likewise take turns by the changed functions that they run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// The number of earlier groups that run the same changed function.
    pub(crate) function_round: usize,
    /// The number of earlier groups that read and then write the same table in the same way.
    pub(crate) table_round: usize,
    /// The number of all earlier groups.
    pub(crate) number: usize,
}

/// Whether a request was [selected](crate::scan::plan::selection) for racing, and with which
/// priority.
#[derive(Clone, Debug, Default)]
pub(crate) struct Role {
    /// Identifies the same request in the notes from the first run of the tests.
    pub(crate) note: Option<NoteId>,
    /// The priority of the request. It is `None` if the request was not
    /// selected, so that it races only as the second party of a selected request.
    pub(crate) rank: Option<Rank>,
    /// Distinguishes requests that have the same route and statements but must each be raced, such
    /// as two that run different changed functions of a pull request.
    pub(crate) variant: String,
    /// How a pull request affects the request, if that is why the request was selected.
    pub(crate) impact: Option<Impact>,
    /// Whether the request is raced although a similar one has been, because that one does not
    /// [stand](Standing) for their group.
    pub(crate) is_substitute: bool,
}

/// Whether the race of a request against its copy makes the races of similar requests unnecessary.
///
/// Similar statements are not enough for that. A withdrawal that is refused may send the same
/// `UPDATE` as one that succeeds, and then roll it back, so that its two copies cannot go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The request stands for its group, or no other request of the group could do better.
    Stands,
    /// The request was raced, but one of its writes failed, was rolled back or matched no row.
    Uncommitted,
    /// The request was raced, but all its writes failed, were rolled back or matched no row.
    Refused,
    /// The race was skipped, for a reason that need not apply to a similar request.
    Skipped,
}

/// How directly a pull request affects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Impact {
    /// The request runs a changed function, for which another route counts as the changed one.
    SharesFunction,
    /// The request goes to a [changed route](rowlock_reports::scan::ChangeReport::changed_routes).
    ChangedRoute,
}

impl Role {
    pub(crate) fn has_changed_route(&self) -> bool {
        self.impact == Some(Impact::ChangedRoute)
    }
}

impl Captured {
    /// Returns the method and the route, such as `POST /orders/{id}/refund`.
    pub(crate) fn endpoint(&self) -> String {
        format!("{} {}", self.method, self.route)
    }

    /// Returns whether this is a direct call of a task, a command or another function, and not an
    /// HTTP request. A view that the test calls directly counts as an HTTP request, with the method
    /// of the request object that it got.
    pub(crate) fn is_call(&self) -> bool {
        rowlock_model::http::is_call(&self.method)
    }

    /// Returns whether the HTTP method is one that is meant only for reading. The scan calls such a
    /// request a *page*, and any other request an *action*.
    pub(crate) fn is_page(&self) -> bool {
        matches!(&*self.method, "GET" | "HEAD" | "OPTIONS")
    }

    /// Returns whether the request got an error status in its test, or no response.
    pub(crate) fn has_failed(&self) -> bool {
        !(100..400).contains(&self.status)
    }

    /// Returns whether the request has sent a statement that writes, or may have been prevented
    /// from that because the sandbox denied it an operation. `usage` must be the analysis of its
    /// statements.
    pub(crate) fn writes(&self, usage: &Usage) -> bool {
        !usage.writes.is_empty() || self.was_denied
    }

    /// Returns the names of the tables and columns in the request's database, if the request was
    /// recorded with its rows.
    pub(crate) fn vocabulary(&self) -> Option<&Vocabulary> {
        Some(&self.replay.as_ref().ok()?.state.vocabulary)
    }

    /// Returns why the request cannot be raced. Returns `None` if it can, or if it only has to be
    /// recorded in a later run of its test.
    pub(crate) fn obstacle(&self) -> Option<&Reason> {
        match &self.replay {
            Err(NoReplay::Obstacle(reason)) => Some(reason),
            Ok(_) | Err(NoReplay::NoFork) => None,
        }
    }

    /// Returns whether the request could be raced if its test ran again.
    pub(crate) fn lacks_fork(&self) -> bool {
        matches!(self.replay, Err(NoReplay::NoFork))
    }

    pub(crate) fn fork(&self) -> Option<&Arc<PausedFork>> {
        match &self.replay.as_ref().ok()?.handler {
            Handler::Fork(fork) => Some(fork),
            Handler::Command(..) => None,
        }
    }

    /// Marks the fork of a request as [late](PausedFork::is_late). No race may have that fork yet.
    pub(crate) fn mark_as_late(&mut self) {
        if let Ok(Replay {
            handler: Handler::Fork(fork),
            ..
        }) = &mut self.replay
            && let Some(fork) = Arc::get_mut(fork)
        {
            fork.is_late = true;
        }
    }

    /// Puts a placeholder in place of each segment of the route that contains a secret.
    pub(crate) fn hide_secrets(&mut self, secrets: &Secrets) {
        self.route = crate::route::without_secrets(&self.route, secrets);
    }
}

/// What is needed to send a request again: the database before it, and an application server that
/// handles it.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    /// The database before the request.
    pub(crate) state: Arc<State>,
    pub(crate) handler: Handler,
}

/// Why a recorded request cannot be sent again.
#[derive(Clone, Debug)]
pub(crate) enum NoReplay {
    /// The plugin has made no fork for the request, but can make one if the test runs again.
    NoFork,
    /// Another run of the test would not help.
    Obstacle(Reason),
}

/// An HTTP server that handles a request.
#[derive(Clone, Debug)]
pub(crate) enum Handler {
    /// A paused copy of the test process, which has the request in its memory. Its function
    /// [`PausedFork::FUNCTION`] executes that request in response to any HTTP request.
    Fork(Arc<PausedFork>),
    /// The application's command, with its arguments, and the request to send to it.
    Command(Arc<[String]>, RacedRequest),
}

/// A copy of the test process that was forked before or after a request, and paused there. It
/// forks again for each run of that request. It exits once its socket file has been removed.
#[derive(Debug, Default)]
pub(crate) struct PausedFork {
    pub(crate) socket: PathBuf,
    /// Whether a replay may see state from after the request, and so must be compared with the test.
    /// Either the process was forked after the request, or later tests may change a trusted service.
    pub(crate) is_late: bool,
    /// For a late fork, the statements of the request when it was sent again alone. They are `None`
    /// if the request has then not got the status that it got in its test.
    pub(crate) replayed: OnceLock<Option<Vec<String>>>,
}

impl PausedFork {
    pub(crate) const FUNCTION: &str = "request";

    /// The name of the function that makes a child of the paused process preload code and then
    /// serve as a [`WarmForkServer`](rowlock_program::WarmForkServer), from which runs start
    /// faster.
    pub(crate) const WARM_UP: &str = "warm-up";
}

impl Drop for PausedFork {
    fn drop(&mut self) {
        // A request for a child consists of three connections. Closing them unused wakes the fork,
        // which then notices that its socket is gone.
        let _connections = [(); 3].map(|()| UnixStream::connect(&self.socket));
        // An error can be ignored, because the test process also stops its forks when it ends.
        let _ = std::fs::remove_file(&self.socket);
        // The plugin lists this directory before each fork, so files must not pile up in it.
        let _ = std::fs::remove_file(self.socket.with_extension("hints"));
    }
}
