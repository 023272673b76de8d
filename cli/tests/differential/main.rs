//! Differential tests that run the same statements on the simulator and on real databases.
//!
//! * `expressions`: the types, values and error codes of expressions over columns of many types.
//! * `statements`: the results of single-session queries and writes.
//! * `shapes`: the results of joins, subqueries and writes of many shapes, also on PostgreSQL.
//! * `migrations`: each schema change combined with each kind of lock (a sample; `deep` runs all).
//! * `programs`: several sessions on one SQLite file, comparing every result and busy error.
//! * `projects`: fixed SQL from real-world queues, locks and schedulers.
//!
//! SQLite is built in and always tested. The other servers are tested if they are installed;
//! otherwise their tests are listed as ignored, or fail with `ROWLOCK_REQUIRE_LIVE=1`. Tests whose
//! names end with `deep` run a hundred times as many cases and must be requested by name: `cargo
//! test -p rowlock --test differential -- --ignored
//! expressions::mysql_deep`. `ROWLOCK_QUESTIONS` sets the number of cases and `ROWLOCK_SEED` the
//! seed.
//!
//! Statements that the simulator rejects as unsupported are skipped and counted, because a
//! rejection is not a wrong result.

mod expressions;
mod grammar;
mod migrations;
mod pair;
mod programs;
mod projects;
mod shapes;
mod statements;

use libtest_mimic::{Arguments, Failed, Trial};
use rowlock::internals::model::Dialect;
use rowlock::internals::mysql::{MySql, flavor};
use rowlock::internals::postgres::Postgres;
use rowlock::internals::real::server::{Flavor, installed};
use rowlock::internals::real::{Journal, LiveHarness, Target};
use rowlock::internals::sim::harness::SimHarness;
use rowlock::internals::sqlite::Sqlite;

use grammar::Grammar;
use pair::{Pair, Side};

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

fn seed() -> u64 {
    env_number("ROWLOCK_SEED").unwrap_or(1)
}

/// Returns a factory for a simulated SQLite database with this journal mode.
pub(crate) fn sqlite_with(journal: Journal) -> impl Fn() -> Sqlite {
    move || match journal {
        Journal::Wal => Sqlite::default().with_wal(),
        Journal::Rollback => Sqlite::default(),
    }
}

fn sqlite(setup: &str) -> Result<Pair, Failed> {
    let real = LiveHarness::open(&Target::Sqlite(Journal::Rollback))?;
    let simulated = SimHarness::new("simulated SQLite", Sqlite::default);
    Ok(Pair {
        real: Side::new(Box::new(real), setup)?,
        simulated: Side::new(Box::new(simulated), setup)?,
        unsupported: 0,
    })
}

fn postgres() -> Result<Pair, Failed> {
    let real = LiveHarness::open(&Target::Postgres)?;
    let simulated = SimHarness::new("simulated PostgreSQL", Postgres::default);
    Ok(Pair {
        real: Side::new(Box::new(real), "")?,
        simulated: Side::new(Box::new(simulated), "")?,
        unsupported: 0,
    })
}

/// A MySQL or MariaDB server to compare with.
#[derive(Clone, Copy)]
struct Server {
    name: &'static str,
    flavor: Flavor,
    version: Option<&'static str>,
    simulated: flavor::Flavor,
    grammar: &'static Grammar,
}

const SERVERS: [Server; 3] = [
    Server {
        name: "mysql",
        flavor: Flavor::MySql,
        version: None,
        simulated: flavor::Flavor::MYSQL,
        grammar: &grammar::MYSQL,
    },
    Server {
        name: "mariadb",
        flavor: Flavor::MariaDb,
        version: Some("10.11"),
        simulated: flavor::Flavor::MARIADB_10_11,
        grammar: &grammar::MARIADB,
    },
    Server {
        name: "mariadb_11_8",
        flavor: Flavor::MariaDb,
        version: Some("11.8"),
        simulated: flavor::Flavor::MARIADB_11_8,
        grammar: &grammar::MARIADB,
    },
];

fn innodb(server: Server, setup: &str) -> Result<Pair, Failed> {
    let version = server.version.map(str::to_owned);
    let real = LiveHarness::open(&Target::MySql(server.flavor, version))?;
    let simulated = SimHarness::new("simulated", move || MySql::new(server.simulated));
    Ok(Pair {
        real: Side::new(Box::new(real), setup)?,
        simulated: Side::new(Box::new(simulated), setup)?,
        unsupported: 0,
    })
}

/// Creates a test and its deep variant, which runs only when requested by name.
fn quick_and_deep(
    name: String,
    missing: bool,
    counts: (u64, u64),
    test: impl Fn(u64, bool) -> Result<(), Failed> + Clone + Send + 'static,
) -> [Trial; 2] {
    let (quick, deep) = match env_number("ROWLOCK_QUESTIONS") {
        Some(count) => (count, count),
        None => counts,
    };
    let again = test.clone();
    [
        Trial::test(name.clone(), move || test(quick, false)).with_ignored_flag(missing),
        Trial::test(format!("{name}_deep"), move || again(deep, true)).with_ignored_flag(true),
    ]
}

fn migration_tests(
    name: &'static str,
    missing: bool,
    pair: impl Fn() -> Result<Pair, Failed> + Clone + Send + 'static,
) -> [Trial; 2] {
    quick_and_deep(
        format!("migrations::{name}"),
        missing,
        (100, u64::MAX),
        move |count, _| migrations::compare(name, pair()?, seed(), count),
    )
}

fn main() {
    let arguments = Arguments::from_args();
    let found = installed();
    let required = std::env::var_os("ROWLOCK_REQUIRE_LIVE").is_some_and(|v| v != "0");
    let mut trials = Vec::new();
    trials.extend(quick_and_deep(
        "expressions::sqlite".to_owned(),
        false,
        (500, 50_000),
        |count, deep| {
            let grammar = &grammar::SQLITE;
            expressions::compare(sqlite(grammar.setup)?, grammar, seed(), count, deep)
        },
    ));
    trials.extend(quick_and_deep(
        "statements::sqlite".to_owned(),
        false,
        (200, 20_000),
        |count, deep| statements::compare(sqlite("")?, &statements::SQLITE, seed(), count, deep),
    ));
    let no_postgres = !required && !found.iter().any(|there| there.dialect == Dialect::Postgres);
    trials.extend(migration_tests("postgres", no_postgres, postgres));
    trials.extend(migration_tests("sqlite", false, || sqlite("")));
    trials.extend(quick_and_deep(
        "shapes::postgres".to_owned(),
        no_postgres,
        (1_000, 100_000),
        |count, _| shapes::compare(postgres()?, Dialect::Postgres, seed(), count),
    ));
    trials.extend(quick_and_deep(
        "shapes::sqlite".to_owned(),
        false,
        (300, 30_000),
        |count, _| shapes::compare(sqlite("")?, Dialect::Sqlite, seed(), count),
    ));
    for (name, journal) in [("sqlite", Journal::Rollback), ("sqlite_wal", Journal::Wal)] {
        trials.push(Trial::test(format!("projects::{name}"), move || {
            let mut real = LiveHarness::open(&Target::Sqlite(journal))?;
            let mut simulated = SimHarness::new("simulated", sqlite_with(journal));
            projects::compare(name, &mut real, &mut simulated)
        }));
        trials.extend(quick_and_deep(
            format!("programs::{name}"),
            false,
            (60, 6_000),
            move |count, _| programs::compare(journal, seed(), count),
        ));
    }
    for server in SERVERS {
        let is_installed = found.iter().any(|there| {
            there.dialect == server.flavor.dialect()
                && server.version.is_none_or(|v| there.version.contains(v))
        });
        let missing = !is_installed && (!required || server.name == "mariadb_11_8");
        trials.extend(migration_tests(server.name, missing, move || {
            innodb(server, "")
        }));
        let name = format!("expressions::{}", server.name);
        trials.extend(quick_and_deep(
            name,
            missing,
            (300, 30_000),
            move |count, deep| {
                let pair = innodb(server, server.grammar.setup)?;
                expressions::compare(pair, server.grammar, seed(), count, deep)
            },
        ));
        let name = format!("projects::{}", server.name);
        trials.push(
            Trial::test(name, move || {
                let version = server.version.map(str::to_owned);
                let mut real = LiveHarness::open(&Target::MySql(server.flavor, version))?;
                let fresh = move || MySql::new(server.simulated);
                let mut simulated = SimHarness::new("simulated", fresh);
                projects::compare(server.name, &mut real, &mut simulated)
            })
            .with_ignored_flag(missing),
        );
        let name = format!("shapes::{}", server.name);
        trials.extend(quick_and_deep(
            name,
            missing,
            (200, 20_000),
            move |count, _| {
                shapes::compare(innodb(server, "")?, server.flavor.dialect(), seed(), count)
            },
        ));
        let name = format!("statements::{}", server.name);
        trials.extend(quick_and_deep(
            name,
            missing,
            (150, 15_000),
            move |count, deep| {
                statements::compare(innodb(server, "")?, &statements::MYSQL, seed(), count, deep)
            },
        ));
    }
    libtest_mimic::run(&arguments, trials).exit();
}
