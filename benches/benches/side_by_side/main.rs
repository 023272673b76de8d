//! Compares stateright, shuttle, loom and Rowlock on the same workload: N workers drain a table of
//! M rows, with crashes.
//!
//! `cargo bench -p rowlock-benches --features rivals --bench side_by_side [-- [TABLE].. [PAIRS]]`
//!
//! The tables are `states`, `ratios`, `executions` and `leases`. All are printed by default.
//!
//! Times are CPU time of the whole process. The two sides of a comparison run alternately, and the
//! reported ratio is the median over the pairs, so that background load affects both equally.
//! Memory is the peak resident size of a separate process.

mod lease;
mod model;
mod threads;

use std::ops::ControlFlow;
use std::process::{Command, ExitCode};
use std::time::Duration;

use rowlock_benches::{baseline, queue_sql};
use rowlock_embedded::{Bounds, Explorer, Reductions, Verdict};
use rowlock_explorer::Random;
use rowlock_explorer::toy::{self, Toy};
use rustix::time::{ClockId, clock_gettime};

use model::Size;

/// A checker configuration that explores the workload exhaustively and returns the numbers of
/// states and transitions.
#[derive(Clone, Copy)]
struct CheckerConfig {
    name: &'static str,
    exhaust: fn(Size) -> (u64, u64),
}

const CHECKERS: [CheckerConfig; 6] = [
    CheckerConfig {
        name: "stateright",
        exhaust: |size| model::exhaust(size, false),
    },
    CheckerConfig {
        name: "stateright-symmetry",
        exhaust: |size| model::exhaust(size, true),
    },
    CheckerConfig {
        name: "rowlock-toy",
        exhaust: |size| toy(size, Reductions::NONE),
    },
    CheckerConfig {
        name: "rowlock-toy-symmetry",
        exhaust: |size| toy(size, SYMMETRY),
    },
    CheckerConfig {
        name: "rowlock-sql",
        exhaust: |size| sql(size, Reductions::NONE),
    },
    CheckerConfig {
        name: "rowlock-sql-reduced",
        exhaust: |size| sql(size, Reductions::ALL),
    },
];

const LEASE_CHECKERS: [CheckerConfig; 3] = [
    CheckerConfig {
        name: "lease-stateright",
        exhaust: lease::exhaust_model,
    },
    CheckerConfig {
        name: "lease-postgres",
        exhaust: lease::exhaust_postgres,
    },
    CheckerConfig {
        name: "lease-mysql",
        exhaust: lease::exhaust_mysql,
    },
];

const SYMMETRY: Reductions = Reductions {
    symmetry: true,
    ..Reductions::NONE
};

fn bounds(size: Size) -> Bounds {
    Bounds {
        crashes: u32::from(size.crashes),
        ..Bounds::default()
    }
}

fn toy_workers(size: Size) -> Explorer {
    baseline(Explorer::new(Toy::new(size.rows as u8)))
        .steps("worker", (), toy::worker)
        .count(size.workers)
        .bounds(bounds(size))
        .detect_crashes_immediately()
}

fn toy(size: Size, reductions: Reductions) -> (u64, u64) {
    let explorer = toy_workers(size).reductions(reductions);
    let found = explorer.run().expect("exploration should succeed");
    assert_eq!(found.verdict, Verdict::Holds);
    (found.counts.states, found.counts.transitions)
}

fn sql(size: Size, reductions: Reductions) -> (u64, u64) {
    let explorer = queue_sql(size.workers, size.rows)
        .bounds(bounds(size))
        .detect_crashes_immediately()
        .reductions(reductions);
    let found = explorer.run().expect("exploration should succeed");
    assert_eq!(found.verdict, Verdict::Holds);
    (found.counts.states, found.counts.transitions)
}

/// Returns the result of `work` and its CPU time in seconds, summed over all threads.
fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let now = || {
        let time = clock_gettime(ClockId::ProcessCPUTime);
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    };
    let start = now();
    (work(), now() - start)
}

/// The minimum total duration of the runs that are averaged into one timing.
const MIN_SECONDS: f64 = 0.2;

/// Returns the mean CPU time of one run, in seconds.
fn seconds(checker: CheckerConfig, size: Size) -> f64 {
    let mut runs = 0.0;
    let mut taken = 0.0;
    while taken < MIN_SECONDS {
        taken += timed(|| (checker.exhaust)(size)).1;
        runs += 1.0;
    }
    taken / runs
}

fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2].midpoint(values[(values.len() - 1) / 2])
}

/// Formats the median, minimum and maximum as three table cells.
fn spread(values: &[f64]) -> String {
    let least = values.iter().copied().fold(f64::MAX, f64::min);
    let most = values.iter().copied().fold(0.0, f64::max);
    format!("{:.2} | {least:.2} | {most:.2}", median(values))
}

fn find_checker(name: &str) -> CheckerConfig {
    let mut all = CHECKERS.iter().chain(&LEASE_CHECKERS);
    let found = all.find(|checker| checker.name == name);
    *found.expect("the checker name should be in the table")
}

/// Prints one row of the states table. Runs in a separate process, so that its peak memory is that
/// of the search.
fn run_in_subprocess(args: &[String]) {
    let number = |at: usize| args[at].parse::<usize>().expect("a number");
    let checker = find_checker(&args[0]);
    let size = size(number(1), number(2), number(3) as u8);
    let ((states, transitions), first) = timed(|| (checker.exhaust)(size));
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = peak.and_then(|peak| peak.trim().trim_end_matches(" kB").parse::<f64>().ok());
    let peak = kib.map_or("?".to_owned(), |kib| format!("{:.0}", kib / 1024.0));
    // The first run includes one-time initialization costs.
    let time = if first < 10.0 * MIN_SECONDS {
        seconds(checker, size)
    } else {
        first
    };
    println!(
        "| {size} | {} | {states} | {transitions} | {:.2} | {:.2} | {peak} |",
        checker.name,
        time * 1e3,
        states as f64 / time / 1e6
    );
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args()
        .skip(1)
        .filter(|a| a != "--bench")
        .collect();
    if args.first().is_some_and(|arg| arg == "--alone") {
        run_in_subprocess(&args[1..]);
        return ExitCode::SUCCESS;
    }
    let mut pairs = 10;
    let mut tables = Vec::new();
    for arg in &args {
        match (arg.as_str(), arg.parse()) {
            (table @ ("states" | "ratios" | "executions" | "leases"), _) => tables.push(table),
            (_, Ok(number @ 1..)) => pairs = number,
            _ => {
                eprintln!(
                    "`{arg}` is neither a number of pairs nor a table name (states, ratios, \
                     executions, leases)"
                );
                return ExitCode::from(2);
            }
        }
    }
    let is_selected = |table| tables.is_empty() || tables.contains(&table);
    if is_selected("states") {
        exhaustive();
    }
    if is_selected("ratios") {
        ratios(pairs);
    }
    if is_selected("executions") {
        run_random(pairs);
        run_loom();
    }
    if is_selected("leases") {
        leases();
    }
    ExitCode::SUCCESS
}

const SIZES: [Size; 4] = [size(4, 4, 0), size(5, 4, 0), size(5, 4, 1), size(5, 4, 2)];

const fn size(workers: usize, rows: usize, crashes: u8) -> Size {
    Size {
        workers,
        rows,
        crashes,
    }
}

fn exhaustive() {
    println!("exhaustive search, one thread\n");
    let rows = SIZES
        .iter()
        .flat_map(|size| CHECKERS.map(|checker| (*size, checker)));
    print_states(rows.filter(|(size, checker)| checker.name != "rowlock-sql" || size.crashes <= 1));
}

fn leases() {
    println!("\nlease queue with one clock advance, one thread\n");
    let sizes = (2..=5).map(|workers| size(workers, 3, 1));
    print_states(sizes.flat_map(|size| LEASE_CHECKERS.map(|checker| (size, checker))));
}

fn print_states(rows: impl Iterator<Item = (Size, CheckerConfig)>) {
    println!("| workers, rows, crashes | checker | states | transitions | ms | M states/s | MiB |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    let program = std::env::current_exe().expect("the executable path should be available");
    for (size, checker) in rows {
        let numbers = [size.workers, size.rows, usize::from(size.crashes)];
        let status = Command::new(&program)
            .args(["--alone", checker.name])
            .args(numbers.map(|n| n.to_string()))
            .status();
        assert!(status.expect("the subprocess should start").success());
    }
}

fn ratios(pairs: usize) {
    println!("\nmedian ratio of times over {pairs} pairs; below 1, Rowlock is faster\n");
    println!("| workers, rows, crashes | ratio | median | min | max |");
    println!("| --- | --- | --- | --- | --- |");
    let compared = [
        ("rowlock-toy", "stateright"),
        ("rowlock-toy-symmetry", "stateright-symmetry"),
        ("rowlock-sql-reduced", "stateright"),
        ("rowlock-sql-reduced", "stateright-symmetry"),
    ];
    for size in &SIZES[1..] {
        for (ours, theirs) in compared {
            let pair = || seconds(find_checker(ours), *size) / seconds(find_checker(theirs), *size);
            let all: Vec<f64> = (0..pairs).map(|_| pair()).collect();
            println!("| {size} | {ours} / {theirs} | {} |", spread(&all));
        }
    }
}

/// The number of executions per measurement.
const EXECUTIONS: u64 = 20_000;

/// Runs random executions and returns the number of statements executed. Like shuttle, it does not
/// count states.
fn sample(explorer: Explorer) -> u64 {
    let random = Random {
        executions: EXECUTIONS,
        coverage: false,
        ..Random::default()
    };
    let found = explorer.random(random, &mut |_| ControlFlow::Continue(()));
    let counts = found.expect("the random search should succeed").counts;
    assert_eq!(counts.executions, EXECUTIONS);
    counts.statements
}

fn run_random(pairs: usize) {
    println!(
        "\nrandom search, medians of {pairs} rounds; above 1, more statements per second \
         than shuttle\n"
    );
    println!(
        "| workers, rows, crashes | checker | executions/s | M statements/s | relative to \
         shuttle | min | max |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for size in [size(3, 2, 0), size(4, 3, 0), size(5, 4, 0)] {
        let turn = |_| {
            [
                timed(|| threads::shuttle_random(size, EXECUTIONS as usize)),
                timed(|| sample(toy_workers(size))),
                timed(|| sample(queue_sql(size.workers, size.rows))),
            ]
        };
        let turns: Vec<_> = (0..pairs).map(turn).collect();
        let rate = |(statements, time): (u64, f64)| statements as f64 / time;
        for (at, by) in ["shuttle", "rowlock-toy", "rowlock-sql"].iter().enumerate() {
            let times: Vec<f64> = turns.iter().map(|turn| turn[at].1).collect();
            let rates: Vec<f64> = turns.iter().map(|turn| rate(turn[at])).collect();
            let ratios: Vec<f64> = turns
                .iter()
                .map(|turn| rate(turn[at]) / rate(turn[0]))
                .collect();
            println!(
                "| {size} | {by} | {:.0} | {:.2} | {} |",
                EXECUTIONS as f64 / median(&times),
                median(&rates) / 1e6,
                spread(&ratios)
            );
        }
    }
}

fn run_loom() {
    println!("\nloom, stateless search\n");
    println!("| workers, rows, crashes | executions | exhaustive | executions/s |");
    println!("| --- | --- | --- | --- |");
    for size in [size(2, 1, 0), size(2, 2, 0), size(3, 1, 0)] {
        let ((runs, all), time) = timed(|| threads::loom_exhaust(size, Duration::from_secs(20)));
        println!("| {size} | {runs} | {all} | {:.0} |", runs as f64 / time);
    }
}
