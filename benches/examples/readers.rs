//! Measures how often a read-only transaction causes serialization failures, at SERIALIZABLE and at
//! REPEATABLE READ. Runs the workload of `scenarios/skew/c15-read-only-anomaly.toml` (a withdrawal,
//! a deposit and a reader) in every interleaving on simulated PostgreSQL, and counts the
//! interleavings in which a writer or the reader is aborted.
//!
//! ```text
//! cargo run -p rowlock-benches --example readers
//! ```

use std::error::Error;

use rowlock_embedded::{ErrorClass, Isolation};
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_postgres::Postgres;
use rowlock_scenarios::harness::{Harness, StatementResult};
use rowlock_sim::harness::SimHarness;

const SETUP: &str = "CREATE TABLE account (name text PRIMARY KEY, n int NOT NULL);
INSERT INTO account VALUES ('checking', 0), ('savings', 0);";

/// The statements of each process. The writers come first.
const STEPS: [&[&str]; 3] = [
    &[
        "BEGIN",
        "SELECT sum(n)::int AS n FROM account",
        "UPDATE account SET n = n - 11 WHERE name = 'checking'",
        "COMMIT",
    ],
    &[
        "BEGIN",
        "UPDATE account SET n = n + 20 WHERE name = 'savings'",
        "COMMIT",
    ],
    &[
        "BEGIN READ ONLY",
        "SELECT sum(n)::int AS n FROM account",
        "COMMIT",
    ],
];

const READER: usize = 2;

/// Totals over all interleavings.
#[derive(Default)]
struct Count {
    orders: u32,
    writer_aborted: u32,
    reader_aborted: u32,
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("reader at         orders  a writer aborted  the reader aborted");
    for level in [Isolation::RepeatableRead, Isolation::Serializable] {
        let mut harness = SimHarness::new("simulated PostgreSQL", Postgres::default);
        let mut count = Count::default();
        let mut order = Vec::new();
        for_each_order([0; 3], &mut order, &mut |order| {
            let aborted = run(&mut harness, level, order)?;
            count.orders += 1;
            count.writer_aborted += u32::from(aborted[..READER].contains(&true));
            count.reader_aborted += u32::from(aborted[READER]);
            Ok(())
        })?;
        println!(
            "{:16} {:>7} {:>17} {:>19}",
            level.to_string(),
            count.orders,
            count.writer_aborted,
            count.reader_aborted
        );
    }
    Ok(())
}

/// A callback that receives an interleaving, given as the process index of each statement.
type Visit<'a> = dyn FnMut(&[usize]) -> Result<(), Box<dyn Error>> + 'a;

/// Calls `visit` for every interleaving of the processes' statements.
fn for_each_order(
    done: [usize; 3],
    order: &mut Vec<usize>,
    visit: &mut Visit<'_>,
) -> Result<(), Box<dyn Error>> {
    let mut is_complete = true;
    for process in 0..STEPS.len() {
        if done[process] == STEPS[process].len() {
            continue;
        }
        is_complete = false;
        let mut next = done;
        next[process] += 1;
        order.push(process);
        for_each_order(next, order, visit)?;
        order.pop();
    }
    if is_complete { visit(order) } else { Ok(()) }
}

/// Runs one interleaving and returns, for each process, whether it was aborted. An aborted process
/// sends no further statements. No statement blocks, because the writers update different rows.
fn run(
    harness: &mut dyn Harness,
    reader: Isolation,
    order: &[usize],
) -> Result<[bool; 3], Box<dyn Error>> {
    harness.reset(&[SETUP.to_owned()])?;
    let mut sessions = Vec::new();
    for (process, label) in ["withdrawer", "depositor", "reader"].iter().enumerate() {
        let level = match process {
            READER => reader,
            _ => Isolation::Serializable,
        };
        sessions.push(harness.connect(label, Some(level))?);
    }
    let mut aborted = [false; 3];
    let mut next = [0; 3];
    for process in order {
        let step = next[*process];
        next[*process] += 1;
        if !aborted[*process] {
            aborted[*process] = send(harness, sessions[*process], STEPS[*process][step])?;
        }
    }
    Ok(aborted)
}

/// Sends a statement and returns whether it failed with a serialization error.
fn send(harness: &mut dyn Harness, session: SessionId, sql: &str) -> Result<bool, Box<dyn Error>> {
    let statement = Statement::new(sql, Vec::new());
    harness.send(session, &statement)?;
    let completions = harness.settle(None)?;
    match completions.first().map(|completion| &completion.result) {
        Some(StatementResult::Exec(Ok(_))) => Ok(false),
        Some(StatementResult::Exec(Err(error))) if error.class == ErrorClass::Serialization => {
            Ok(true)
        }
        Some(StatementResult::Exec(Err(error))) => Err(error.to_string().into()),
        _ => Err(format!("{sql}: no response").into()),
    }
}
