//! Measures the benefit of memoizing statements by server state: `cargo run --profile lto -p
//! rowlock-benches --example repeated_statements [DATABASE WORKERS ROWS CRASHES LOCKS MEMORY]`.
//!
//! Workers drain a job table, with locks (`LOCKS` is 1) or without (0). `MEMORY` turns memoization
//! on (1) or off (0). With arguments, only one exploration runs, which suits
//! `valgrind --tool=callgrind`.

use std::ops::ControlFlow;

use rowlock_engine::database::Engine;
use rowlock_explorer::{Control, Explorer, Reductions, Worker};
use rowlock_model::verdict::Bounds;
use rowlock_model::{DbError, Session, Value};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

const NOW: i64 = 1_764_500_000_000_000;

/// The statements with which a worker claims and completes a job.
#[derive(Clone, Copy)]
struct Claim {
    begin: Option<&'static str>,
    find: &'static str,
    mark: &'static str,
    finish: &'static str,
}

async fn worker(mut worker: Worker, claim: Claim) -> Result<bool, DbError> {
    let mut session = worker.session();
    if let Some(begin) = claim.begin {
        session.execute(begin, &[]).await?;
    }
    let found = session.execute(claim.find, &[]).await?;
    let id: Option<Value> = found.scalar().cloned();
    if let Some(id) = &id {
        session
            .execute(claim.mark, std::slice::from_ref(id))
            .await?;
    }
    if claim.begin.is_some() {
        session.execute("COMMIT", &[]).await?;
    }
    let Some(id) = id else { return Ok(false) };
    session.execute(claim.finish, &[id]).await?;
    Ok(true)
}

fn claim(database: &str, locks: bool) -> Claim {
    let numbered = database == "postgres";
    Claim {
        begin: locks.then_some(match database {
            "sqlite" => "BEGIN IMMEDIATE",
            _ => "BEGIN",
        }),
        find: if locks && database != "sqlite" {
            "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
        } else {
            "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1"
        },
        mark: if numbered {
            "UPDATE job SET state = 'running' WHERE id = $1"
        } else {
            "UPDATE job SET state = 'running' WHERE id = ?"
        },
        finish: if numbered {
            "UPDATE job SET state = 'done' WHERE id = $1"
        } else {
            "UPDATE job SET state = 'done' WHERE id = ?"
        },
    }
}

/// The parameters of one measurement.
#[derive(Clone, Copy)]
struct Case<'a> {
    database: &'a str,
    workers: usize,
    rows: usize,
    crashes: u32,
    locks: bool,
    memoize: bool,
}

fn explore(db: impl Engine, case: Case<'_>) {
    let rows: Vec<String> = (1..=case.rows)
        .map(|id| format!("({id}, 'ready')"))
        .collect();
    let claim = claim(case.database, case.locks);
    let explorer = rowlock_benches::baseline(Explorer::new(db))
        .setup(format!(
            "CREATE TABLE job (id int PRIMARY KEY, state varchar(10) NOT NULL); \
             INSERT INTO job VALUES {}",
            rows.join(", ")
        ))
        .steps("worker", (), move |one, ()| async move {
            Ok::<_, DbError>(if worker(one, claim).await? {
                Control::Again(())
            } else {
                Control::Done
            })
        })
        .count(case.workers)
        .bounds(Bounds {
            crashes: case.crashes,
            ..Bounds::default()
        })
        .detect_crashes_immediately()
        .reductions(Reductions {
            repeated_statements: case.memoize,
            ..Reductions::ALL
        });
    let found = explorer.run_detailed(&mut |_| ControlFlow::Continue(()));
    let found = found.expect("the exploration runs");
    let counts = &found.exploration.counts;
    println!(
        "{} ({},{},{}) {} locks, {} memoization: {}, {} states, {} transitions, {} server \
         steps, {} executed",
        case.database,
        case.workers,
        case.rows,
        case.crashes,
        if case.locks { "with" } else { "without" },
        if case.memoize { "with" } else { "without" },
        found.exploration.verdict,
        counts.states,
        counts.transitions,
        found.server_steps.0,
        found.server_steps.1,
    );
}

fn run(case: Case<'_>) {
    match case.database {
        "postgres" => explore(Postgres::new(NOW), case),
        "mysql" => explore(MySql::new(Flavor::MYSQL), case),
        "mariadb" => explore(MySql::new(Flavor::MARIADB_10_11), case),
        "sqlite" => explore(Sqlite::new(NOW), case),
        other => panic!("unknown database `{other}`; expected postgres, mysql, mariadb or sqlite"),
    }
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [database, numbers @ ..] = &args[..] {
        let numbers: Vec<usize> = numbers
            .iter()
            .map(|n| n.parse().expect("a number"))
            .collect();
        let [workers, rows, crashes, locks, memory] = numbers[..] else {
            panic!("expected DATABASE WORKERS ROWS CRASHES LOCKS MEMORY")
        };
        return run(Case {
            database,
            workers,
            rows,
            crashes: crashes as u32,
            locks: locks > 0,
            memoize: memory > 0,
        });
    }
    for database in ["postgres", "mysql", "mariadb", "sqlite"] {
        for (locks, memory) in [(false, false), (false, true), (true, false), (true, true)] {
            run(Case {
                database,
                workers: 4,
                rows: 3,
                crashes: 1,
                locks,
                memoize: memory,
            });
        }
    }
}
