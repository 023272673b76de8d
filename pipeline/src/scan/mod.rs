//! Finds races among the requests of an ordinary test suite, as `rowlock scan` does.
//!
//! A recorder observes each request together with the rows before it: [`capture()`] for a plugin of a test
//! runner, and [`record`] for HTTP traffic. Each distinct request that writes then races against a copy
//! of itself, and against other requests that use a table which it writes. `docs/how-to/scan.md` describes
//! this for users.

mod adaptation;
mod capture;
mod changes;
mod dump;
mod extensions;
mod fallback;
mod limit;
mod nesting;
mod plan;
mod probe;
mod protocol;
mod queue;
mod race;
mod record;
mod results;
mod rival;
mod row_security;
mod session;
mod shape;
mod spec;
mod state;
mod tables;
mod time_shift;
mod warm;
mod workers;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rowlock_reports::scan::{Occurrence, RaceReport};

pub use protocol::capture;
pub use record::{Traffic, record};

use crate::Dialect;
use crate::run::{CheckOptions, Services};
use crate::shard::Shard;

/// The options of a scan.
#[derive(Clone, Default)]
pub struct ScanOptions {
    /// The options that it shares with a check. The time limit is the budget of all races together, and
    /// `jobs` defaults to the number of cores.
    pub check: CheckOptions,
    /// The database to race on. By default, it is that of the tests, or PostgreSQL if they use SQLite.
    pub database: Option<Dialect>,
    /// Whether to race on the simulator even if a server is installed.
    pub is_simulated: bool,
    /// The tables and columns that are not compared, each as `TABLE` or `TABLE.COLUMN`.
    pub ignore: Vec<String>,
    /// The requests that are not raced. A pattern is a route or a path, optionally after a method and a
    /// space, in which `*` stands for any characters.
    pub ignored_routes: Vec<String>,
    /// If there are any such patterns, only the requests that match one are raced.
    pub only: Vec<String>,
    /// The services that the application may connect to.
    pub services: Services,
    /// The part of the races to run.
    pub shard: Option<Shard>,
    /// Whether every request that writes is raced, and requests that only read are paired.
    pub is_thorough: bool,
}

impl ScanOptions {
    /// Returns what is not compared, which includes the table that stands in for caches and the time of
    /// a user's last login. With its question mark, an entry need not name anything.
    fn all_ignored(&self) -> Vec<String> {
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

/// How far a scan has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanProgress {
    /// The number of races that are over.
    pub done: usize,
    /// The number of further races that have had their cheapest orders, and wait for the rest of the budget.
    pub begun: usize,
    /// The number of races that have been planned. It grows while the tests run.
    pub planned: usize,
    /// An estimate of the time until the scan ends, once there is a basis for one.
    pub remaining: Option<Duration>,
}

/// Receives the progress of a scan, from any of its threads. `()` ignores it.
pub trait ScanObserver: Sync {
    /// Is called when the progress changes, and about once a second after the tests have ended.
    fn update(&self, _progress: ScanProgress) {}

    /// Is called once for each new finding between requests, when the search of its race has returned and
    /// before fixes are tried. The report of the scan will contain it too.
    fn found(&self, _race: &RaceReport, _occurrence: &Occurrence) {}

    /// Is called when the tests have ended, after which nothing else writes to the terminal.
    fn recorded(&self) {}
}

impl ScanObserver for () {}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
