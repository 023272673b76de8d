//! Checks that the state-space reductions are sound. Small random programs are explored with
//! reductions, without them and by enumerating every interleaving, and must reach the same final
//! states and violations. Each rule is also shown to be necessary: breaking it on purpose loses an
//! outcome.
//!
//! `cargo test --release -p rowlock-sim --test sim -- --ignored
//! reductions` runs 5,000 programs per set. `ROWLOCK_PROGRAMS_SEED=N` selects another set.

mod abstraction;
mod dpor;
mod fingerprint;
mod guarantees;
mod independence;
mod necessity;
mod observations;
mod programs;
mod queues;
mod rare;
mod registers;
mod threads;
mod varied;
mod workloads;

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use rowlock_explorer::toy::{self, Toy};
use rowlock_explorer::{ExploreError, Explorer, InjectedBug, OutcomeSet, Reductions, Worker};
use rowlock_model::Session as _;
use rowlock_model::verdict::{Bounds, Limits};
use rowlock_mysql::MySql;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

use programs::innodb::Program as InnoDbProgram;
use programs::lease::Program as LeaseProgram;
use programs::sqlite::Program as SqliteProgram;
use programs::{Program, ToyProgram};

const SLEEP_SETS: Reductions = Reductions {
    sleep_sets: true,
    ..Reductions::NONE
};
const SYMMETRY: Reductions = Reductions {
    symmetry: true,
    ..Reductions::NONE
};
const INVISIBLE_STEPS: Reductions = Reductions {
    invisible_steps: true,
    ..Reductions::NONE
};

const ROW_ORDER: Reductions = Reductions {
    row_order: true,
    ..Reductions::NONE
};

const REPEATED_STATEMENTS: Reductions = Reductions {
    repeated_statements: true,
    ..Reductions::NONE
};

const RELATIVE_TIMES: Reductions = Reductions {
    relative_times: true,
    ..Reductions::NONE
};

/// The prefix with which a search that hit a limit reports this among its violations.
const LIMIT_PREFIX: &str = "limit: ";

/// Every reduction, including relative times.
const ALL_WITH_RELATIVE_TIMES: Reductions = Reductions {
    relative_times: true,
    ..Reductions::ALL
};

/// The reductions other than row order and relative times, which have their own tests.
const WITHOUT_ROW_ORDER: Reductions = Reductions {
    row_order: false,
    ..Reductions::ALL
};

/// Calls a closure with a new server of the given dialect. This is a macro because each server has
/// its own type.
macro_rules! on_server {
    ($dialect:expr, $run:expr) => {{
        use rowlock_mysql::flavor::Flavor;
        match $dialect {
            Dialect::Postgres => $run(super::Postgres::default()),
            Dialect::MySql => $run(super::MySql::new(Flavor::MYSQL)),
            Dialect::MariaDb => $run(super::MySql::new(Flavor::MARIADB_11_8)),
            Dialect::Sqlite => $run(super::Sqlite::default()),
        }
    }};
}
use on_server;

/// A program that can be explored repeatedly.
trait Explorable: std::fmt::Debug {
    /// Whether a search with sleep sets must visit exactly the same states as one without.
    const COUNTS_STATES: bool;

    /// Whether independent steps must lead to the same fingerprint in either order.
    const IS_EXACTLY_INDEPENDENT: bool = Self::COUNTS_STATES;

    /// The step limit of an enumeration. Most small programs stay below it.
    const ENUMERATION_MAX: u64 = 20_000;

    /// Returns an explorer for the program.
    fn explorer(&self) -> Explorer;

    /// Collects the outcomes of a stateful search.
    ///
    /// # Errors
    /// Returns the reason why the program cannot be explored.
    fn outcomes(&self, reductions: Reductions, bug: InjectedBug) -> Result<OutcomeSet, String> {
        let explorer = self.explorer().reductions(reductions).injected_bug(bug);
        let outcomes = explorer.outcomes().map_err(|error| {
            // Programs are first run without reductions, and discarded if they need an unsupported
            // feature.
            assert_eq!(reductions, Reductions::NONE, "{error}");
            error.to_string()
        })?;
        match outcomes
            .violated
            .keys()
            .find(|name| name.starts_with(LIMIT_PREFIX))
        {
            Some(limit) => Err(limit.clone()),
            None => Ok(outcomes),
        }
    }

    /// Collects the outcomes by executing every interleaving. Returns `None` if there are too many.
    ///
    /// # Errors
    /// See [`outcomes`](Self::outcomes).
    fn enumerate(&self) -> Result<Option<OutcomeSet>, String> {
        let runs = self.explorer().enumerate(Self::ENUMERATION_MAX);
        runs.map_err(|error| error.to_string())
    }

    /// Collects the outcomes with DPOR, one execution per trace. Returns `None` if there are too
    /// many. `salt` determines the order in which choices are tried.
    ///
    /// # Errors
    /// See [`outcomes`](Self::outcomes).
    fn traces(&self, salt: u64) -> Result<Option<OutcomeSet>, String> {
        let runs = self.explorer().shuffled(salt);
        let runs = runs.dpor_outcomes(Self::ENUMERATION_MAX);
        runs.map_err(|error| error.to_string())
    }
}

impl Explorable for Program {
    /// The `SERIALIZABLE` bookkeeping distinguishes some states that behave the same.
    const COUNTS_STATES: bool = false;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Explorable for LeaseProgram {
    const COUNTS_STATES: bool = true;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Explorable for SqliteProgram {
    const COUNTS_STATES: bool = false;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Explorable for InnoDbProgram {
    const COUNTS_STATES: bool = true;
    /// Lower because the invariants are evaluated after every step, which is slower than on other
    /// servers.
    const ENUMERATION_MAX: u64 = 1_000;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Explorable for ToyProgram {
    const COUNTS_STATES: bool = true;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

/// Compares a set of outcomes with the complete reference set.
fn compare(all: &OutcomeSet, some: &OutcomeSet, label: &str) -> Result<(), String> {
    match (all.missing_in(some), some.missing_in(all)) {
        (Some(lost), _) => Err(format!("{label}: {lost}")),
        (None, Some(invented)) => Err(format!("{label}, in the reverse direction: {invented}")),
        (None, None) => Ok(()),
    }
}

/// Like `compare`, but distinguishes identical processes in the final states.
fn compare_exactly(all: &OutcomeSet, some: &OutcomeSet, label: &str) -> Result<(), String> {
    compare(all, some, label)?;
    if all.exact == some.exact {
        Ok(())
    } else {
        Err(format!(
            "{label}: a final state is lost for one of several identical processes"
        ))
    }
}

fn check_reductions<S: Explorable>(program: &S) -> Result<(), String> {
    let all = program.outcomes(Reductions::NONE, InjectedBug::Nothing)?;
    let sleep = program.outcomes(SLEEP_SETS, InjectedBug::Nothing)?;
    compare_exactly(&all, &sleep, "sleep sets")?;
    if S::COUNTS_STATES && sleep.states != all.states {
        return Err(format!(
            "sleep sets visit {} states instead of {}",
            sleep.states, all.states
        ));
    }
    let invisible = program.outcomes(INVISIBLE_STEPS, InjectedBug::Nothing)?;
    compare_exactly(&all, &invisible, "invisible steps")?;
    let symmetry = program.outcomes(SYMMETRY, InjectedBug::Nothing)?;
    compare(&all, &symmetry, "symmetry")?;
    let order = program.outcomes(ROW_ORDER, InjectedBug::Nothing)?;
    compare_exactly(&all, &order, "row order")?;
    if program.explorer().database().is_memoizable() {
        // Memoization must not change the states or transitions.
        let memoized = program.outcomes(REPEATED_STATEMENTS, InjectedBug::Nothing)?;
        compare_exactly(&all, &memoized, "repeated statements")?;
        let size = |outcomes: &OutcomeSet| (outcomes.states, outcomes.transitions);
        if size(&memoized) != size(&all) {
            let memoized_size = size(&memoized);
            let all = size(&all);
            return Err(format!(
                "repeated statements: {memoized_size:?} instead of {all:?}"
            ));
        }
        let verified = program.explorer().verify_memoization().outcomes();
        compare(
            &all,
            &verified.map_err(|error| error.to_string())?,
            "verified memoization",
        )?;
    }
    let both = program.outcomes(Reductions::ALL, InjectedBug::Nothing)?;
    compare(&all, &both, "all reductions")?;
    if let Some(runs) = program.enumerate()? {
        compare_exactly(&runs, &all, "stateful search")?;
    }
    // The order differs between programs but is reproducible.
    let salt = all.transitions;
    if let Some(traces) = program.traces(salt)? {
        compare_exactly(&all, &traces, &format!("DPOR, shuffled by {salt}"))?;
    }
    Ok(())
}

/// Like [`check_reductions`], but only for relative times. Other programs cover the other
/// reductions.
fn check_relative_times(program: &impl Explorable) -> Result<(), String> {
    let all = program.outcomes(Reductions::NONE, InjectedBug::Nothing)?;
    let times = program.outcomes(RELATIVE_TIMES, InjectedBug::Nothing)?;
    compare_exactly(&all, &times, "relative times")?;
    let both = program.outcomes(ALL_WITH_RELATIVE_TIMES, InjectedBug::Nothing)?;
    compare(&all, &both, "all reductions")
}

/// Runs a check on random programs. A failing program is shrunk and reported with the schedule of
/// the lost outcome.
fn check<S: Strategy>(
    cases: u32,
    rng: TestRng,
    strategy: &S,
    check: impl Fn(&S::Value) -> Result<(), String>,
) where
    S::Value: std::fmt::Debug,
{
    let config = Config {
        cases: crate::sample_size(cases),
        failure_persistence: None,
        max_global_rejects: cases,
        ..Config::default()
    };
    let mut runner = TestRunner::new_with_rng(config, rng);
    let result = runner.run(strategy, |program| {
        check(&program).map_err(|reason| {
            if reason.starts_with("unsupported: ") || reason.starts_with(LIMIT_PREFIX) {
                // Skip a program that needs an unsupported feature in some order, or has too many
                // states to explore.
                TestCaseError::reject(reason)
            } else {
                TestCaseError::fail(reason)
            }
        })
    });
    match result {
        // With `--nocapture`, this shows how many programs were discarded and why.
        Ok(()) => println!("{runner}"),
        Err(TestError::Fail(reason, program)) => panic!("{reason}\n{program:#?}"),
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}

/// Returns a generator with a fixed seed. The long tests use another seed if
/// `ROWLOCK_PROGRAMS_SEED=N` is set.
fn rng() -> TestRng {
    TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32])
}

fn sqlite_rng() -> TestRng {
    TestRng::from_seed(RngAlgorithm::ChaCha, &[11; 32])
}

fn innodb_rng() -> TestRng {
    TestRng::from_seed(RngAlgorithm::ChaCha, &[17; 32])
}

fn long_test_rng() -> TestRng {
    let seed = std::env::var("ROWLOCK_PROGRAMS_SEED").ok();
    let seed = seed.map_or(7, |seed| seed.parse::<u8>().expect("a number below 256"));
    TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32])
}

/// Returns the number of programs for a default test: all of them in a release build, a sixth under
/// `./test`, and otherwise a tenth.
fn quick(programs: u32) -> u32 {
    match (rowlock_testing::is_full_run(), cfg!(debug_assertions)) {
        (true, false) => programs,
        (true, true) => programs / 6,
        (false, _) => programs / 10,
    }
}

#[test]
fn random_sql_programs_keep_all_outcomes() {
    check(
        quick(300),
        rng(),
        &programs::sql_with_scans(),
        check_reductions,
    );
}

#[test]
#[ignore = "long"]
fn random_programs_with_leases_keep_all_outcomes() {
    check(
        quick(300),
        rng(),
        &programs::lease::programs(),
        check_relative_times,
    );
}

/// A program that sleeps. Its searches have low limits, because clock advances commute with nothing.
#[derive(Debug)]
struct Sleeping<'a>(&'a LeaseProgram);

impl Explorable for Sleeping<'_> {
    const COUNTS_STATES: bool = true;
    const ENUMERATION_MAX: u64 = 1_000;

    fn explorer(&self) -> Explorer {
        self.0.explorer().limits(Limits {
            states: 400,
            ..Limits::default()
        })
    }
}

fn check_sleeps(program: &LeaseProgram) -> Result<(), String> {
    check_reductions(&Sleeping(program))?;
    check_relative_times(&Sleeping(program))
}

#[test]
#[ignore = "long"]
fn random_programs_with_sleeps_keep_all_outcomes() {
    let programs = programs::lease::sleeping_programs();
    check(quick(100), rng(), &programs, check_sleeps);
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_programs_with_sleeps_keep_all_outcomes() {
    let programs = programs::lease::sleeping_programs();
    check(2_000, long_test_rng(), &programs, check_sleeps);
}

#[test]
fn random_toy_programs_keep_all_outcomes() {
    check(quick(300), rng(), &programs::toy(), check_reductions);
}

#[test]
#[ignore = "long"]
fn random_sqlite_programs_keep_all_outcomes() {
    check(
        quick(300),
        sqlite_rng(),
        &programs::sqlite::programs(),
        check_reductions,
    );
}

#[test]
#[ignore = "long"]
fn random_innodb_programs_keep_all_outcomes() {
    check(
        quick(300),
        innodb_rng(),
        &programs::innodb::programs(),
        check_reductions,
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_innodb_programs_keep_all_outcomes() {
    check(
        5_000,
        long_test_rng(),
        &programs::innodb::programs(),
        check_reductions,
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_sqlite_programs_keep_all_outcomes() {
    check(
        5_000,
        long_test_rng(),
        &programs::sqlite::programs(),
        check_reductions,
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_sql_programs_keep_all_outcomes() {
    check(
        5_000,
        long_test_rng(),
        &programs::sql_with_scans(),
        check_reductions,
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_programs_with_leases_keep_all_outcomes() {
    check(
        5_000,
        long_test_rng(),
        &programs::lease::programs(),
        check_relative_times,
    );
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_toy_programs_keep_all_outcomes() {
    check(5_000, long_test_rng(), &programs::toy(), check_reductions);
}

fn workers(n: usize, m: u8, crashes: u32) -> Explorer {
    Explorer::new(Toy::new(m))
        .steps("worker", (), toy::worker)
        .count(n)
        .bounds(Bounds {
            crashes,
            ..Bounds::default()
        })
        .detect_crashes_immediately()
}

/// The expected counts are the smallest known for these sizes and come from a purpose-built model.
#[test]
fn claim_workers_are_reduced_as_far_as_the_reference_model() {
    let cases = [
        // workers, rows, transitions with sleep sets, states with invisible steps, with symmetry,
        // with both
        (3, 2, 361, 130, 45, 32),
        (3, 4, 3_109, 900, 314, 172),
        (4, 3, 6_934, 1_423, 197, 107),
        (4, 4, 25_293, 4_516, 597, 269),
    ];
    for (n, m, sleep, invisible, symmetry, both) in cases {
        let outcomes = |reductions| {
            let explorer = workers(n, m, 0).reductions(reductions);
            explorer.outcomes().expect("the exploration runs")
        };
        let found = outcomes(SLEEP_SETS).transitions;
        assert!(found <= sleep, "({n},{m}): {found} transitions");
        let found = outcomes(INVISIBLE_STEPS).states;
        assert!(
            found <= invisible,
            "({n},{m}): {found} with invisible steps"
        );
        assert_eq!(outcomes(SYMMETRY).states, symmetry, "({n},{m})");
        let found = outcomes(Reductions {
            sleep_sets: false,
            ..Reductions::ALL
        });
        assert!(
            found.states <= both,
            "({n},{m}): {} with both",
            found.states
        );
    }
}

#[test]
fn reductions_preserve_outcomes_of_claim_workers() {
    for (n, m) in [(3, 2), (3, 4), (4, 3)] {
        for crashes in 0..=2 {
            let outcomes = |reductions| {
                let explorer = workers(n, m, crashes).reductions(reductions);
                explorer.outcomes().expect("the exploration runs")
            };
            let all = outcomes(Reductions::NONE);
            let sleep = outcomes(SLEEP_SETS);
            assert_eq!(sleep.states, all.states, "({n},{m},{crashes})");
            for reductions in [SLEEP_SETS, INVISIBLE_STEPS, SYMMETRY, Reductions::ALL] {
                let some = outcomes(reductions);
                let label = format!("({n},{m},{crashes}) {reductions:?}");
                compare(&all, &some, &label).unwrap_or_else(|lost| panic!("{lost}"));
                println!("{label}: {} {}", some.states, some.transitions);
            }
        }
    }
}

/// A search that stops at an unsupported statement must not look like one that found no violation.
#[test]
fn outcomes_reports_unsupported_statements() {
    const UNSUPPORTED_SQL: &str = "EXPLAIN ANALYZE SELECT 1";
    let actor = |mut worker: Worker| async move {
        let _ = worker.session().execute(UNSUPPORTED_SQL, &[]).await;
    };
    let new = || Explorer::new(Postgres::default());
    for explorer in [new().process("a", actor), new().setup(UNSUPPORTED_SQL)] {
        let outcomes = explorer.outcomes();
        assert!(
            matches!(outcomes, Err(ExploreError::Unsupported(_))),
            "{outcomes:?}"
        );
    }
}
