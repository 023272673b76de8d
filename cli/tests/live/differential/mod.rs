//! Differential tests, which run the same inputs on the simulator and on real databases.
//!
//! * `expressions`: the types, values and error codes of expressions over columns of many types.
//! * `statements`: the results of single-session queries and writes.
//! * `shapes`: the results of joins, subqueries and writes of many shapes.
//! * `migrations`: each schema change combined with each kind of lock (a sample; `deep` runs all).
//! * `programs`: several sessions on one SQLite file, comparing every result and busy error.
//! * `projects`: fixed SQL from real-world queues, locks and schedulers.
//! * `plans`: the access paths that PostgreSQL's planner chooses.
//! * `locks`: the relation locks of statements and their order, which must equal `pg_locks`.
//! * `free_running`: the outcomes of concurrent programs, which the explorer must reach, and the
//!   deadlocks between migrations and requests, which it must find.
//! * `regress`: files of PostgreSQL's regression suite, which `.ci/deep` fetches.
//!
//! Each other test must reproduce its file in `pins/` exactly: the counts, every difference with both
//! results, and every unsupported input. `UPDATE_GOLDENFILES=1` rewrites these files.
//!
//! Tests whose names end with `_deep` run many more inputs and must be requested by name:
//! `cargo test -p rowlock-cli --test live -- --ignored expressions::mysql_deep`. `ROWLOCK_SEED`
//! sets the seed and `ROWLOCK_INPUTS` the number of inputs, and `ROWLOCK_MYSQL_VERSION` selects
//! MySQL 8. Such runs have no pin file, so they are checked against [`Bounds`].
//! `docs/reference/compatibility.md` describes the known
//! differences.

mod expressions;
mod free_running;
mod grammar;
mod locks;
mod migrations;
mod pair;
mod plans;
mod programs;
mod projects;
mod regress;
mod report;
mod rng;
mod shapes;
mod statements;

use libtest_mimic::{Failed, Trial};
use rowlock_embedded::{MariaDbVersion, MySqlVersion, PostgresVersion, ServerVersion};
use rowlock_model::Dialect;
use rowlock_mysql::{MySql, flavor};
use rowlock_postgres::Postgres;
use rowlock_real::server::Installed;
use rowlock_real::{Journal, LiveHarness, Sandbox, Target};
use rowlock_sim::harness::SimHarness;
use rowlock_sqlite::Sqlite;
use rowlock_testing::needs::needs_version;
use rowlock_testing::{deep, long, long_if};

use pair::{Pair, Side};
use report::{Bounds, Report};

/// The seed of the pinned runs.
const DEFAULT_SEED: u64 = 1;

/// A database to compare with.
#[derive(Clone, Copy, PartialEq)]
enum Server {
    Postgres,
    Postgres18,
    MySql,
    MariaDb,
    MariaDb11,
    Sqlite,
    SqliteWal,
}

impl Server {
    /// Returns the name used in test names and data files.
    fn name(self) -> &'static str {
        match self {
            Server::Postgres => "postgres",
            Server::Postgres18 => "postgres_18",
            Server::MySql => "mysql",
            Server::MariaDb => "mariadb",
            Server::MariaDb11 => "mariadb_11_8",
            Server::Sqlite => "sqlite",
            Server::SqliteWal => "sqlite_wal",
        }
    }

    fn dialect(self) -> Dialect {
        self.version().dialect()
    }

    fn version(self) -> ServerVersion {
        match self {
            Server::Postgres => ServerVersion::Postgres(PostgresVersion::V15),
            Server::Postgres18 => ServerVersion::Postgres(PostgresVersion::V18),
            Server::MySql => ServerVersion::MySql(mysql_version()),
            Server::MariaDb => ServerVersion::MariaDb(MariaDbVersion::V10_11),
            Server::MariaDb11 => ServerVersion::MariaDb(MariaDbVersion::V11_8),
            Server::Sqlite | Server::SqliteWal => ServerVersion::Sqlite,
        }
    }

    /// Starts the real database.
    fn real(self) -> Result<LiveHarness, Failed> {
        let target = match self {
            Server::Postgres
            | Server::Postgres18
            | Server::MySql
            | Server::MariaDb
            | Server::MariaDb11 => self.version().into(),
            Server::Sqlite => Target::Sqlite(Journal::Rollback),
            Server::SqliteWal => Target::Sqlite(Journal::Wal),
        };
        // The simulator models a superuser.
        Ok(LiveHarness::open_with(&target, Sandbox::Off)?)
    }

    fn simulated(self) -> SimHarness {
        let name = format!("simulated {}", self.name());
        let mysql = |flavor| move || MySql::new(flavor);
        match self {
            Server::Postgres => {
                SimHarness::new(name, || Postgres::with_version(PostgresVersion::V15))
            }
            Server::Postgres18 => {
                SimHarness::new(name, || Postgres::with_version(PostgresVersion::V18))
            }
            Server::MySql => SimHarness::new(name, mysql(flavor::Flavor::mysql(mysql_version()))),
            Server::MariaDb => SimHarness::new(name, mysql(flavor::Flavor::MARIADB_10_11)),
            Server::MariaDb11 => SimHarness::new(name, mysql(flavor::Flavor::MARIADB_11_8)),
            Server::Sqlite => SimHarness::new(name, Sqlite::default),
            Server::SqliteWal => SimHarness::new(name, || Sqlite::default().with_wal()),
        }
    }

    /// Opens one session on each side, in a database prepared by `setup`.
    fn pair(self, setup: &str) -> Result<Pair, Failed> {
        Ok(Pair {
            real: Side::new(Box::new(self.real()?), setup)?,
            simulated: Side::new(Box::new(self.simulated()), setup)?,
        })
    }
}

/// Returns the version of MySQL to compare with.
fn mysql_version() -> MySqlVersion {
    let defaults = rowlock_scenarios::versions::default_versions();
    defaults
        .expect("the variables name simulated versions")
        .mysql
}

/// Whether a test is [`long`].
#[derive(Clone, Copy, PartialEq)]
enum Length {
    Short,
    Long,
}

/// A test with generated inputs.
struct Generated {
    name: &'static str,
    /// Runs the test with a seed and a number of inputs.
    compare: fn(Server, u64, u64) -> Result<Report, Failed>,
    /// Each server, with the number of inputs in the pinned run, the length of that run, and the
    /// bounds for other runs.
    servers: &'static [(Server, u64, Length, Bounds)],
    /// The ratio between the number of inputs in the deep run and in the pinned run.
    deep_factor: u64,
}

const fn at_most(different: f64, unsupported: f64) -> Bounds {
    Bounds {
        different,
        unsupported,
    }
}

const GENERATED: [Generated; 6] = [
    Generated {
        name: "migrations",
        compare: migrations::compare,
        servers: &[
            (Server::Postgres, 100, Length::Long, at_most(0.0, 10.0)),
            (Server::MySql, 100, Length::Long, at_most(0.0, 10.0)),
            (Server::MariaDb, 100, Length::Long, at_most(0.0, 10.0)),
            (Server::MariaDb11, 100, Length::Long, at_most(0.0, 10.0)),
            (Server::Sqlite, 100, Length::Long, at_most(0.0, 10.0)),
        ],
        // Enough to run every script.
        deep_factor: 1_000,
    },
    Generated {
        name: "expressions",
        compare: expressions::compare,
        servers: &[
            (Server::Postgres, 500, Length::Short, at_most(0.5, 8.0)),
            (Server::Postgres18, 500, Length::Short, at_most(0.5, 8.0)),
            (Server::MySql, 300, Length::Long, at_most(5.0, 3.0)),
            (Server::MariaDb, 300, Length::Long, at_most(4.0, 2.5)),
            (Server::MariaDb11, 300, Length::Long, at_most(4.0, 2.5)),
            (Server::Sqlite, 500, Length::Short, at_most(2.0, 0.5)),
        ],
        deep_factor: 100,
    },
    Generated {
        name: "statements",
        compare: statements::compare,
        servers: &[
            (Server::Postgres, 300, Length::Long, at_most(0.5, 0.5)),
            (Server::MySql, 150, Length::Long, at_most(1.5, 0.5)),
            (Server::MariaDb, 150, Length::Long, at_most(1.5, 0.5)),
            (Server::MariaDb11, 150, Length::Long, at_most(1.5, 0.5)),
            (Server::Sqlite, 201, Length::Long, at_most(3.0, 0.5)),
        ],
        deep_factor: 100,
    },
    Generated {
        name: "shapes",
        compare: shapes::compare,
        servers: &[
            (Server::Postgres, 1_000, Length::Long, at_most(0.0, 2.0)),
            (Server::MySql, 200, Length::Long, at_most(0.3, 0.5)),
            (Server::MariaDb, 200, Length::Long, at_most(0.3, 0.5)),
            (Server::MariaDb11, 200, Length::Long, at_most(0.3, 0.5)),
            (Server::Sqlite, 300, Length::Long, at_most(0.0, 0.5)),
        ],
        deep_factor: 100,
    },
    Generated {
        name: "programs",
        compare: programs::compare,
        servers: &[
            (Server::Sqlite, 60, Length::Short, at_most(1.0, 1.5)),
            (Server::SqliteWal, 60, Length::Long, at_most(0.0, 1.5)),
        ],
        deep_factor: 100,
    },
    Generated {
        name: "plans",
        compare: plans::compare,
        servers: &[
            (Server::Postgres, 500, Length::Short, at_most(0.0, 0.0)),
            (Server::Postgres18, 500, Length::Short, at_most(0.0, 0.0)),
        ],
        deep_factor: 48,
    },
];

const PROJECT_SERVERS: [Server; 6] = [
    Server::Postgres,
    Server::MySql,
    Server::MariaDb,
    Server::MariaDb11,
    Server::Sqlite,
    Server::SqliteWal,
];

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Returns all differential tests.
pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let seed = env_number("ROWLOCK_SEED").unwrap_or(DEFAULT_SEED);
    let requested = env_number("ROWLOCK_INPUTS");
    let mut trials = free_running::trials(installed);
    trials.extend(regress::trial());
    for test in GENERATED {
        for &(server, pinned_count, length, bounds) in test.servers {
            for (suffix, factor) in [("", 1), ("_deep", test.deep_factor)] {
                let name = format!("{}::{}{suffix}", test.name, server.name());
                let count = requested.unwrap_or(pinned_count * factor);
                let is_deep = factor > 1;
                let is_recorded = server != Server::MySql || mysql_version() == MySqlVersion::V9_7;
                let is_pinned =
                    is_recorded && !is_deep && seed == DEFAULT_SEED && count == pinned_count;
                let trial = Trial::test(format!("differential::{name}"), move || {
                    let report = (test.compare)(server, seed, count)?;
                    if is_pinned {
                        report.check_pins(&name)
                    } else {
                        report.check_bounds(&name, bounds)
                    }
                });
                let trial = needs_version(trial, server.version(), installed);
                trials.push(if is_deep {
                    deep(trial)
                } else {
                    long_if(length == Length::Long, trial)
                });
            }
        }
    }
    let locks = Trial::test("differential::locks::postgres", || {
        locks::compare(Server::Postgres)
    });
    trials.push(long(needs_version(
        locks,
        Server::Postgres.version(),
        installed,
    )));
    for server in PROJECT_SERVERS {
        let name = format!("projects::{}", server.name());
        let trial = Trial::test(
            format!("differential::{name}"),
            move || match std::env::var("ROWLOCK_PROGRAM") {
                Ok(only) => {
                    projects::compare(server, &only)?.check_bounds(&name, at_most(0.0, 0.0))
                }
                Err(_) => projects::compare(server, "")?.check_pins(&name),
            },
        );
        trials.push(long(needs_version(trial, server.version(), installed)));
    }
    trials
}
