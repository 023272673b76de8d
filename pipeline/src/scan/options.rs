//! The options of a scan, the observer of its progress, and the protection of the user's databases.
//! Every other layer of the scan uses these.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rowlock_program::{Denial, Scanning};
use rowlock_reports::scan::{Occurrence, RaceReport, Reason};

use crate::Dialect;
use crate::run::{CheckOptions, Failure, Services};
use crate::shard::Shard;

/// The options of a scan.
#[derive(Clone, Default)]
pub struct ScanOptions {
    /// The options that a scan shares with `rowlock check`. The time limit is the budget of all
    /// races together, and `jobs` defaults to the number of cores.
    pub check: CheckOptions,
    /// The database to race on. By default, it is that of the tests, or PostgreSQL if they use
    /// SQLite.
    pub database: Option<Dialect>,
    /// Whether to race on the simulator even if a server is installed.
    pub is_simulated: bool,
    /// The tables and columns that are not compared, each as `TABLE` or `TABLE.COLUMN`.
    pub ignore: Vec<String>,
    /// The requests that are not raced. A pattern is a route or a path, optionally after a method
    /// and a space, in which `*` stands for any characters.
    pub excluded_routes: Vec<String>,
    /// If this is not empty, only the requests that match one of these patterns are raced. The
    /// patterns have the same form as those in `excluded_routes`.
    pub only: Vec<String>,
    /// The services that the application may connect to.
    pub services: Services,
    /// The part of the races to run, if the scan is divided among several machines with `--shard`.
    pub shard: Option<Shard>,
    /// Whether `--thorough` is set. Every request that writes is then raced, even if it is similar
    /// to an earlier one, and requests that only read are raced against those that write.
    pub is_thorough: bool,
    /// A reference of Git, such as `origin/main`. If it is set, only the requests that the changes
    /// since its merge base affect are raced, and only the races that this base does not have are
    /// reported.
    pub since: Option<String>,
}

impl ScanOptions {
    /// Returns the time budget of the races, if there is one.
    pub(super) fn budget(&self) -> Option<Duration> {
        let budget = Duration::from_millis(self.check.explore.limits.time_ms);
        (!budget.is_zero()).then_some(budget)
    }

    /// Returns the tables and columns whose differences are not reported. Besides those that the
    /// user has named, these are the table in which Rowlock stores the application's cache, and
    /// every column named `last_login`. Each entry ends with `?`, which means that it is no error
    /// if it matches nothing.
    pub(super) fn all_ignored(&self) -> Vec<String> {
        let named = self.ignore.iter().map(String::as_str);
        let all = named.chain([rowlock_oracle::CACHE_TABLE, "*.last_login"]);
        all.map(|name| format!("{name}?")).collect()
    }
}

impl std::fmt::Debug for ScanOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScanOptions").finish_non_exhaustive()
    }
}

/// How far a scan has come. A search for further races, as at a limit such as a quota, counts as a
/// race here, so these numbers can be higher than those of the report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanProgress {
    /// The number of races that are over.
    pub done: usize,
    /// The number of unfinished races that have had a brief first search of the most promising
    /// orders, and are waiting for their full search. This happens only under a time budget.
    pub begun: usize,
    /// The number of races that have been planned. It grows while the tests run.
    pub planned: usize,
    /// The number of tests that are still to come in the current run of the test suite. Each may
    /// add races.
    pub tests_left: usize,
    /// An estimate of the time that the remaining races need, regardless of the time limit. It is
    /// `None` while there is not enough data for one.
    pub estimate: Option<Duration>,
    /// The time that is left until the scan reaches its time limit, if it has one.
    pub budget_left: Option<Duration>,
}

/// The stages through which `rowlock scan --server` goes before its races begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordingStage {
    /// The scan starts the database server and runs the setup.
    Setup,
    /// The scan waits until the application listens on its port.
    ServerStart,
    /// The scan runs the user's command that sends the requests, and records them.
    Traffic {
        /// The number of requests that have been recorded so far.
        requests: usize,
    },
}

/// Receives the progress of a scan, from any of its threads. `()` ignores it.
pub trait ScanObserver: Sync {
    /// Is called when the setup of [`record`](crate::scan::record) begins, and many times a second
    /// during the later stages.
    fn recording(&self, _stage: RecordingStage) {}

    /// Is called while the tests wait for races: when the progress changes, and about once a second.
    fn update(&self, _progress: ScanProgress) {}

    /// Is called once for each new error, after the search of the race that has found it and before
    /// fixes are tried. The final report will contain it too, although only for review if a later test
    /// shows that the callers of a function hold a lock. It is not called in a scan of a pull request,
    /// where it is not yet known whether the error is new.
    fn found(&self, _race: &RaceReport, _occurrence: &Occurrence) {}

    /// Is called before tests or races run again, with a sentence that says which and why.
    fn repeating(&self, _purpose: &str) {}

    /// Is called with true when the user's run of the tests waits for the last races or has ended,
    /// so that nothing else writes to the terminal. It is called with false before that run continues.
    fn own_terminal(&self, _is_owned: bool) {}
}

impl ScanObserver for () {}

/// Protects the user's files and databases from the races. It checks that the sandbox is available,
/// and that no service which the application may connect to is a database server.
pub(super) struct Protection(Arc<Scanning>);

impl Protection {
    /// Fails if races could change the user's files, and the user has not agreed to that. Also
    /// fails if a service that the application may connect to has turned out to be a database
    /// server.
    pub(super) fn begin(options: &ScanOptions) -> Result<Protection, Failure> {
        rowlock_program::is_confined().map_err(|error| Failure::Usage(error.to_string()))?;
        let protection = Protection::of_services(options);
        protection.check().map(|()| protection)
    }

    /// Starts checking whether any service that the user has allowed or ignored is a database
    /// server. [`check`](Self::check) returns the result.
    pub(super) fn of_services(options: &ScanOptions) -> Protection {
        Protection(Scanning::begin(&options.services))
    }

    /// Registers the addresses of the user's own databases, which races must never reach. Addresses
    /// that cannot be parsed are skipped.
    ///
    /// # Errors
    /// Fails if a service that the user has allowed or ignored is one of those databases, or any
    /// other database server.
    pub(super) fn add_databases(&self, databases: &[String]) -> Result<(), Failure> {
        for database in databases.iter().filter_map(|text| text.parse().ok()) {
            self.0.add_database(database);
        }
        self.check()
    }

    /// Fails if an allowed or trusted service has turned out to be a database server.
    pub(super) fn check(&self) -> Result<(), Failure> {
        match self.0.refusal() {
            Some(refusal) => Err(Failure::Usage(refusal.to_string())),
            None => Ok(()),
        }
    }
}

/// Returns why a request cannot be raced after Rowlock's sandbox has denied the application an
/// operation, such as a connection to a service that is not allowed.
pub(super) fn reason_for(denial: &Denial) -> Reason {
    let cause = format!("the application {denial}");
    let advice = denial.advice().to_owned();
    if denial.needs_namespaces() {
        Reason::Machine { cause, advice }
    } else {
        Reason::Denied { cause, advice }
    }
}

/// Returns the command with which the user starts Rowlock. The launcher of the npm package names
/// another one, because `rowlock` may not be on the PATH.
pub fn program() -> String {
    std::env::var("ROWLOCK_COMMAND").unwrap_or_else(|_| "rowlock".to_owned())
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a hash that is valid within this process.
pub(super) fn hash(value: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
