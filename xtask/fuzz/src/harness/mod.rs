//! The functions under test, one per fuzz target. Each must return, without a panic, on any input.
//!
//! The `library` tests of `rowlock-embedded` include this module to run the files in
//! `xtask/fuzz/regressions`, so it may use only the crates that those tests depend on.

mod files;
mod sql;
mod wire;

use std::cell::Cell;
use std::rc::Rc;

use rowlock_embedded::ServerVersion;
use rowlock_engine::database::BoxedEngine;
use rowlock_engine::interrupt::{self, WatchGuard, Watcher};

pub use files::{scenario, schedule, spec};
pub use sql::{mysql, postgres, sqlite};
pub use wire::wire;

/// The number of polls after which an input is interrupted. Each is about a millisecond of work.
const MAX_POLLS: u32 = 20;

/// The largest allocation that a statement may announce.
const MAX_ALLOCATION_BYTES: usize = 1 << 18;

/// Interrupts endless statements after a fixed amount of work, so that findings are reproducible.
#[derive(Default)]
struct Budget(Cell<u32>);

impl Watcher for Budget {
    fn poll(&self, additional_bytes: usize) -> Option<String> {
        self.0.set(self.0.get() + 1);
        let is_spent = self.0.get() > MAX_POLLS || additional_bytes > MAX_ALLOCATION_BYTES;
        is_spent.then(|| "the budget of one input".to_owned())
    }
}

fn limit_work() -> WatchGuard {
    interrupt::watch(Rc::new(Budget::default()))
}

fn simulator(version: ServerVersion) -> BoxedEngine {
    match version {
        ServerVersion::Postgres(version) => Box::new(rowlock_embedded::postgres_version(version)),
        ServerVersion::MySql(version) => Box::new(rowlock_embedded::mysql_version(version)),
        ServerVersion::MariaDb(version) => Box::new(rowlock_embedded::mariadb_version(version)),
        ServerVersion::Sqlite => Box::new(rowlock_embedded::sqlite()),
    }
}
