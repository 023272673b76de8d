//! Tests of the claim library as it runs in production: on `SqlxHost`, with real servers.
//!
//! A test is an async function that is generic over the sqlx driver. It gets a [`Database`] of its
//! own, and must not change anything else on the server, which other tests share.

/// Adds a test to a [`Suite`] for each of the listed drivers, optionally with a [`Tier`].
macro_rules! add {
    ($suite:ident, $test:ident, [$($driver:ident),+]) => {
        add!($suite, $test, [$($driver),+], Usual)
    };
    ($suite:ident, $test:ident, [$($driver:ident),+], $tier:ident) => {
        $($suite.add::<sqlx::$driver, _>(stringify!($test), $test, super::Tier::$tier);)+
    };
}

mod database;
mod declarations;
mod forwarder;
mod guard;
mod handlers;
mod lock_names;
mod order;
mod outages;
mod prepared_statements;
mod queue;
mod renewals;
mod retries;
mod reused_ids;
mod rollbacks;
mod sessions;

use libtest_mimic::Trial;
use rowlock_model::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::long;
use rowlock_testing::needs::{needs, needs_pooler};

use super::{TestResult, block_on, on_server};
use database::{Database, TestDriver};

pub(super) fn trials(found: &[Installed]) -> Vec<Trial> {
    let subjects = [
        ("declarations", declarations::add_tests as fn(&mut Suite)),
        ("guard", guard::add_tests),
        ("handlers", handlers::add_tests),
        ("lock_names", lock_names::add_tests),
        ("order", order::add_tests),
        ("outages", outages::add_tests),
        ("prepared_statements", prepared_statements::add_tests),
        ("renewals", renewals::add_tests),
        ("retries", retries::add_tests),
        ("reused_ids", reused_ids::add_tests),
        ("rollbacks", rollbacks::add_tests),
        ("sessions", sessions::add_tests),
    ];
    let mut trials = Vec::new();
    for (subject, add_tests) in subjects {
        add_tests(&mut Suite {
            subject,
            found,
            trials: &mut trials,
        });
    }
    trials
}

/// When a test runs.
#[derive(Clone, Copy)]
enum Tier {
    /// The test is long on MariaDB, and otherwise always runs.
    Usual,
    /// The test always runs, because it is about a difference between MariaDB and MySQL.
    Everywhere,
    /// The test waits for a long time, or starts a server of its own.
    Long,
    /// The test runs if PgBouncer is installed.
    Pooler,
}

/// Collects the tests of one subject.
struct Suite<'a> {
    subject: &'static str,
    found: &'a [Installed],
    trials: &'a mut Vec<Trial>,
}

impl Suite<'_> {
    /// Adds a test for each kind of server that the driver connects to.
    fn add<DB, F>(&mut self, name: &str, test: fn(Database<DB>) -> F, tier: Tier)
    where
        DB: TestDriver,
        F: Future<Output = TestResult> + 'static,
    {
        for &dialect in DB::DIALECTS {
            let name = format!("live::{}::sqlx::{}::{name}", dialect.name(), self.subject);
            // The future is boxed because it is too large for the stack in an unoptimized build.
            let run = async move || Box::pin(test(Database::create(dialect).await)).await;
            let trial = Trial::test(name, move || block_on(run()));
            self.trials.push(self.mark(trial, dialect, tier));
        }
    }

    fn mark(&self, trial: Trial, dialect: Dialect, tier: Tier) -> Trial {
        match tier {
            Tier::Usual => on_server(trial, dialect, self.found),
            Tier::Everywhere => needs(trial, dialect, self.found),
            Tier::Long => long(needs(trial, dialect, self.found)),
            Tier::Pooler => needs_pooler(needs(trial, dialect, self.found), true),
        }
    }
}
