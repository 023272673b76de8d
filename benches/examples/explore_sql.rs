//! Benchmarks the explorer with real SQL on the simulated PostgreSQL: `cargo run --profile lto -p
//! rowlock-benches --example explore_sql [WORKERS ROWS CRASHES]`.
//!
//! A fourth argument runs only that many random executions, and a fifth also counts their states.
//! To measure the cost per statement without one-time costs, subtract the results for two execution
//! counts: `valgrind --tool=callgrind target/release/examples/explore_sql 5 4 0 300`.

use std::ops::ControlFlow;

use rowlock_explorer::{Control, Explorer, Random, Worker};
use rowlock_model::verdict::Bounds;
use rowlock_model::{DbError, Session};
use rowlock_postgres::Postgres;

/// Locks the first job that is ready and not locked.
const LOCK: &str =
    "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";
const MARK: &str = "UPDATE job SET state = 'running' WHERE id = $1";
const FINISH: &str = "UPDATE job SET state = 'done' WHERE id = $1";

async fn worker(mut worker: Worker, (): ()) -> Result<Control<()>, DbError> {
    let mut session = worker.session();
    session.execute("BEGIN", &[]).await?;
    let claimed = session.execute(LOCK, &[]).await?;
    let Some(id) = claimed.scalar().cloned() else {
        session.execute("COMMIT", &[]).await?;
        return Ok(Control::Done);
    };
    session.execute(MARK, std::slice::from_ref(&id)).await?;
    session.execute("COMMIT", &[]).await?;
    session.execute(FINISH, &[id]).await?;
    Ok(Control::Again(()))
}

fn workers(n: usize, m: usize, crashes: usize) -> Explorer {
    let rows: Vec<String> = (1..=m).map(|id| format!("({id}, 'ready')")).collect();
    let setup = format!(
        "CREATE TABLE job (id int PRIMARY KEY, state text NOT NULL); \
         INSERT INTO job VALUES {}",
        rows.join(", ")
    );
    rowlock_benches::baseline(Explorer::new(Postgres::new(1_764_500_000_000_000)))
        .setup(setup)
        .steps("worker", (), worker)
        .count(n)
        .bounds(Bounds {
            crashes: crashes as u32,
            ..Bounds::default()
        })
        .detect_crashes_immediately()
}

/// Returns the CPU time of this process in seconds, which is less noisy than wall-clock time on a
/// shared machine. Falls back to wall-clock time if CPU time is unavailable.
fn cpu_seconds(since: std::time::Instant) -> f64 {
    let used = std::fs::read_to_string("/proc/self/schedstat").ok();
    let nanos = used.and_then(|text| text.split(' ').next()?.parse::<f64>().ok());
    nanos.map_or_else(|| since.elapsed().as_secs_f64(), |nanos| nanos / 1e9)
}

fn run_random(n: usize, m: usize, crashes: usize, executions: u64, coverage: bool) -> u64 {
    let random = Random {
        seed: 1,
        executions,
        coverage,
    };
    let found = workers(n, m, crashes)
        .random(random, &mut |_| ControlFlow::Continue(()))
        .expect("the executions should run");
    found.counts.statements
}

fn main() {
    let begin = std::time::Instant::now();
    let args: Vec<usize> = std::env::args()
        .skip(1)
        .map(|arg| arg.parse().expect("a number"))
        .collect();
    if let [n, m, crashes, executions, ref coverage @ ..] = args[..] {
        let start = cpu_seconds(begin);
        let statements = run_random(n, m, crashes, executions as u64, !coverage.is_empty());
        let time = cpu_seconds(begin) - start;
        let rate = statements as f64 / time / 1e6;
        println!("{statements} statements, {rate:.3} M statements/s");
        return;
    }
    let cases = match args[..] {
        [n, m, crashes] => vec![(n, m, crashes)],
        _ => vec![(2, 2, 0), (3, 3, 0), (4, 3, 0), (4, 4, 0)],
    };
    let last = cases[cases.len() - 1];
    for (n, m, crashes) in cases {
        let start = cpu_seconds(begin);
        let found = workers(n, m, crashes)
            .run()
            .expect("the exploration should run");
        let time = cpu_seconds(begin) - start;
        let counts = &found.counts;
        println!(
            "({n},{m},{crashes}) {}: {} states, {} transitions, {} statements, {:.1} ms, \
             {:.3} M states/s, {:.3} M statements/s, {} polls",
            found.verdict,
            counts.states,
            counts.transitions,
            counts.statements,
            time * 1e3,
            counts.states as f64 / time / 1e6,
            counts.statements as f64 / time / 1e6,
            counts.polls,
        );
    }
    let (n, m, _) = last;
    let start = cpu_seconds(begin);
    let statements = run_random(n, m, 0, 20_000, true);
    let time = cpu_seconds(begin) - start;
    println!(
        "random ({n},{m}): {:.3} M statements/s",
        statements as f64 / time / 1e6
    );
}
