//! Checks that the state-space reductions are sound. Small random programs are explored with
//! reductions, without them and by enumerating every interleaving, and must reach the same final
//! states and violations. Each rule is also shown to be necessary: breaking it on purpose loses an
//! outcome.
//!
//! `cargo test --release -p rowlock-sim --test reductions --
//! --ignored` runs 5,000 programs per set. `ROWLOCK_PROGRAMS_SEED=N` selects another set.

mod dpor;
mod fingerprint;
mod guarantees;
mod independence;
mod programs;
mod rare;
mod registers;
mod varied;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use rowlock_engine::database::Response;
use rowlock_explorer::toy::{self, Toy};
use rowlock_explorer::{
    CommittedState, Control, ExploreError, Explorer, InjectedBug, Monitor, MonitorResult,
    Observation, ObservationKind, OutcomeSet, Reductions, Worker,
};
use rowlock_model::Session as _;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Bounds;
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
trait Subject: std::fmt::Debug {
    /// Whether a search with sleep sets must visit exactly the same states as one without.
    const COUNTS_STATES: bool;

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

impl Subject for Program {
    /// The `SERIALIZABLE` bookkeeping distinguishes some states that behave the same.
    const COUNTS_STATES: bool = false;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Subject for LeaseProgram {
    const COUNTS_STATES: bool = true;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Subject for SqliteProgram {
    const COUNTS_STATES: bool = false;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Subject for InnoDbProgram {
    const COUNTS_STATES: bool = true;
    /// Lower because the invariants are evaluated after every step, which is slower than on other
    /// servers.
    const ENUMERATION_MAX: u64 = 1_000;

    fn explorer(&self) -> Explorer {
        self.explorer()
    }
}

impl Subject for ToyProgram {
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
    match all.exact == some.exact {
        true => Ok(()),
        false => Err(format!(
            "{label}: a final state is lost for one of several identical processes"
        )),
    }
}

fn check_reductions<S: Subject>(subject: &S) -> Result<(), String> {
    let all = subject.outcomes(Reductions::NONE, InjectedBug::Nothing)?;
    let sleep = subject.outcomes(SLEEP_SETS, InjectedBug::Nothing)?;
    compare_exactly(&all, &sleep, "sleep sets")?;
    if S::COUNTS_STATES && sleep.states != all.states {
        return Err(format!(
            "sleep sets visit {} states instead of {}",
            sleep.states, all.states
        ));
    }
    let invisible = subject.outcomes(INVISIBLE_STEPS, InjectedBug::Nothing)?;
    compare_exactly(&all, &invisible, "invisible steps")?;
    let symmetry = subject.outcomes(SYMMETRY, InjectedBug::Nothing)?;
    compare(&all, &symmetry, "symmetry")?;
    let order = subject.outcomes(ROW_ORDER, InjectedBug::Nothing)?;
    compare_exactly(&all, &order, "row order")?;
    if subject.explorer().database().is_memoizable() {
        // Memoization must not change the states or transitions.
        let memoized = subject.outcomes(REPEATED_STATEMENTS, InjectedBug::Nothing)?;
        compare_exactly(&all, &memoized, "repeated statements")?;
        let size = |outcomes: &OutcomeSet| (outcomes.states, outcomes.transitions);
        if size(&memoized) != size(&all) {
            let (known, all) = (size(&memoized), size(&all));
            return Err(format!("repeated statements: {known:?} instead of {all:?}"));
        }
    }
    let both = subject.outcomes(Reductions::ALL, InjectedBug::Nothing)?;
    compare(&all, &both, "all reductions")?;
    if let Some(runs) = subject.enumerate()? {
        compare_exactly(&runs, &all, "stateful search")?;
    }
    // The order differs between programs but is reproducible.
    let salt = all.transitions;
    if let Some(traces) = subject.traces(salt)? {
        compare_exactly(&all, &traces, &format!("DPOR, shuffled by {salt}"))?;
    }
    Ok(())
}

/// Like [`check_reductions`], but only for relative times. Other programs cover the other
/// reductions.
fn check_relative_times(program: &LeaseProgram) -> Result<(), String> {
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
        cases,
        failure_persistence: None,
        max_global_rejects: cases,
        ..Config::default()
    };
    let mut runner = TestRunner::new_with_rng(config, rng);
    let result = runner.run(strategy, |program| {
        check(&program).map_err(|why| {
            match why.starts_with("unsupported: ") || why.starts_with(LIMIT_PREFIX) {
                // Skip a program that needs an unsupported feature in some order, or has too many
                // states to explore.
                true => TestCaseError::reject(why),
                false => TestCaseError::fail(why),
            }
        })
    });
    match result {
        // With `--nocapture`, this shows how many programs were discarded and why.
        Ok(()) => println!("{runner}"),
        Err(TestError::Fail(why, program)) => panic!("{why}\n{program:#?}"),
        Err(TestError::Abort(why)) => panic!("{why}"),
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

/// Returns the number of programs for a default test. Debug builds are ten times slower and run a
/// tenth of them.
fn quick(programs: u32) -> u32 {
    match cfg!(debug_assertions) {
        true => programs / 10,
        false => programs,
    }
}

#[test]
fn random_sql_programs_lose_nothing() {
    check(
        quick(300),
        rng(),
        &programs::sql_with_scans(),
        check_reductions,
    );
}

#[test]
fn random_programs_with_leases_lose_nothing() {
    check(
        quick(300),
        rng(),
        &programs::lease::programs(),
        check_relative_times,
    );
}

#[test]
fn random_toy_programs_lose_nothing() {
    check(quick(300), rng(), &programs::toy(), check_reductions);
}

#[test]
fn random_sqlite_programs_lose_nothing() {
    check(
        quick(300),
        sqlite_rng(),
        &programs::sqlite::programs(),
        check_reductions,
    );
}

#[test]
fn random_innodb_programs_lose_nothing() {
    check(
        quick(300),
        innodb_rng(),
        &programs::innodb::programs(),
        check_reductions,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_innodb_programs_lose_nothing() {
    check(
        5_000,
        long_test_rng(),
        &programs::innodb::programs(),
        check_reductions,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_sqlite_programs_lose_nothing() {
    check(
        5_000,
        long_test_rng(),
        &programs::sqlite::programs(),
        check_reductions,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_sql_programs_lose_nothing() {
    check(
        5_000,
        long_test_rng(),
        &programs::sql_with_scans(),
        check_reductions,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_programs_with_leases_lose_nothing() {
    check(
        5_000,
        long_test_rng(),
        &programs::lease::programs(),
        check_relative_times,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_toy_programs_lose_nothing() {
    check(5_000, long_test_rng(), &programs::toy(), check_reductions);
}

/// Returns the outcomes of a program with an injected bug, or `None` if an assertion detects that a
/// footprint is too small.
fn outcomes_with_bug(
    program: &impl Subject,
    reductions: Reductions,
    bug: InjectedBug,
) -> Option<OutcomeSet> {
    let outcomes = std::panic::AssertUnwindSafe(|| program.outcomes(reductions, bug));
    let outcomes = std::panic::catch_unwind(outcomes).ok()?;
    Some(outcomes.unwrap_or_else(|why| panic!("cannot explore the program: {why}")))
}

/// Returns whether an injected bug loses an outcome in any of `cases` random programs.
fn loses_outcome<S: Strategy>(cases: u32, strategy: &S, bug: InjectedBug) -> bool
where
    S::Value: Subject,
{
    let mut runner = TestRunner::new_with_rng(Config::default(), rng());
    (0..cases).any(|_| {
        let program = strategy.new_tree(&mut runner).expect("a program").current();
        let all = program.outcomes(Reductions::NONE, InjectedBug::Nothing);
        let all = all.expect("a toy program can be explored");
        let some = outcomes_with_bug(&program, WITHOUT_ROW_ORDER, bug);
        some.is_none_or(|some| compare(&all, &some, "").is_err())
    })
}

/// Runs sixty SQLite programs. Returns the number in which an injected bug loses an outcome, and
/// the total transitions without and with sleep sets.
fn reduced_on_sqlite(bug: InjectedBug) -> (u32, u64, u64) {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[13; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let programs = programs::sqlite::programs();
    let (mut losses, mut without, mut with) = (0, 0, 0);
    for _ in 0..60 {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        let Ok(all) = program.outcomes(Reductions::NONE, InjectedBug::Nothing) else {
            continue;
        };
        let Some(some) = outcomes_with_bug(&program, SLEEP_SETS, bug) else {
            losses += 1;
            continue;
        };
        losses += u32::from(all.missing_in(&some).is_some());
        without += all.transitions;
        with += some.transitions;
    }
    (losses, without, with)
}

/// Confirms that the SQLite programs can detect an unsound reduction.
#[test]
fn sqlite_steps_are_pruned_and_overpruning_is_detected() {
    let (losses, without, with) = reduced_on_sqlite(InjectedBug::Nothing);
    assert_eq!(losses, 0);
    assert!(with < without, "{with} steps of {without}");
    assert!(reduced_on_sqlite(InjectedBug::Conflicts).0 > 0);
    assert!(reduced_on_sqlite(InjectedBug::Reads).0 > 0);
}

/// A statement's effect depends on the state, so memoization must not ignore the state.
#[test]
fn memoization_that_ignores_the_state_is_unsound() {
    let mut runner = TestRunner::new_with_rng(Config::default(), sqlite_rng());
    let programs = programs::sqlite::programs();
    let mut losses = 0;
    for _ in 0..20 {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        let Ok(all) = program.outcomes(Reductions::NONE, InjectedBug::Nothing) else {
            continue;
        };
        let some = outcomes_with_bug(&program, REPEATED_STATEMENTS, InjectedBug::ServerState);
        losses += u32::from(some.is_some_and(|some| all.missing_in(&some).is_some()));
    }
    assert!(losses > 0);
}

#[test]
fn sleep_sets_that_ignore_conflicts_are_unsound() {
    assert!(loses_outcome(300, &programs::toy(), InjectedBug::Conflicts));
}

#[test]
fn unrenamed_sleep_sets_are_unsound() {
    assert!(loses_outcome(
        300,
        &programs::toy(),
        InjectedBug::UnpermutedSleepSets
    ));
}

/// Returns the number of states of a cyclic program that sleep sets lose, when `salt` determines
/// the order of choices.
fn states_lost_in_cycles(program: &registers::Program, salt: u64, bug: InjectedBug) -> u64 {
    let outcomes = |reductions| {
        let explorer = program.explorer().reductions(reductions).injected_bug(bug);
        explorer
            .shuffled(salt)
            .outcomes()
            .expect("the exploration runs")
    };
    outcomes(Reductions::NONE).states - outcomes(SLEEP_SETS).states
}

#[test]
fn states_revisited_with_a_smaller_sleep_set_are_expanded_again() {
    let mut runner = TestRunner::new_with_rng(Config::default(), rng());
    let programs = registers::programs();
    for _ in 0..2_000 {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        assert_eq!(
            states_lost_in_cycles(&program, 0, InjectedBug::Nothing),
            0,
            "{program:?}"
        );
    }
    // Few programs need this rule, and only in few orders: about one in twenty for this program.
    let program = registers::Program::needing_re_expansion();
    let lost = |bug| (0..400).any(|salt| states_lost_in_cycles(&program, salt, bug) > 0);
    assert!(!lost(InjectedBug::Nothing));
    assert!(lost(InjectedBug::ReExpansion));
}

#[test]
fn ignoring_reads_is_unsound() {
    assert!(loses_outcome(300, &programs::sql(), InjectedBug::Reads));
}

#[test]
fn invisible_steps_with_shared_reads_are_unsound() {
    // The second query acquires no new lock, so its footprint has only reads.
    let looks = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("BEGIN", &[]).await?;
        let query = "SELECT n FROM t";
        let first = session.execute(query, &[]).await?.rows;
        let second = session.execute(query, &[]).await?.rows;
        assert_eq!(first, second, "the row has changed");
        session.execute("COMMIT", &[]).await.map(|_| ())
    };
    let writes = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("UPDATE t SET n = 2", &[]).await.map(|_| ())
    };
    let outcomes = |bug| {
        let explorer = Explorer::new(Postgres::default())
            .setup("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
            .process("looks", looks)
            .process("writes", writes)
            .allow_no_contention();
        let explorer = explorer.reductions(INVISIBLE_STEPS).injected_bug(bug);
        explorer.outcomes().expect("the exploration runs").violated
    };
    assert!(outcomes(InjectedBug::Nothing).contains_key("panic"));
    assert!(outcomes(InjectedBug::PrivateReads).is_empty());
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

/// A monitor that is violated if the second process runs before the first.
struct SecondFirst;

impl Monitor for SecondFirst {
    type State = u8;

    fn name(&self) -> &str {
        "the first one is first"
    }

    fn initial_state(&self) -> u8 {
        0
    }

    fn observe(
        &self,
        first: &mut u8,
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some(process) = observation.process.filter(|_| !self.ignores(observation)) else {
            return MonitorResult::Ok;
        };
        match *first {
            0 => *first = process.0 + 1,
            2 if process.0 == 0 => {
                return MonitorResult::Violated("the second was faster".to_owned());
            }
            _ => {}
        }
        MonitorResult::Ok
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        !matches!(observation.kind, ObservationKind::Statement { .. })
    }
}

#[test]
fn events_that_a_monitor_sees_are_tried_in_every_order() {
    // The statement has an empty footprint, so only the monitor observes the order.
    let once = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("update $1", &[]).await.map(|_| ())
    };
    let outcomes = |bug| {
        let explorer = Explorer::new(Toy::new(1))
            .process("a", once)
            .process("b", once);
        let explorer = explorer.monitor(SecondFirst).injected_bug(bug);
        explorer.outcomes().expect("the exploration runs")
    };
    assert_eq!(outcomes(InjectedBug::Nothing).violated.len(), 1);
    assert!(outcomes(InjectedBug::Monitors).violated.is_empty());
}

/// Debug builds detect a footprint that is too small, by asserting that sleeping choices stay
/// enabled.
#[test]
#[cfg(debug_assertions)]
fn crashes_that_share_a_budget_depend_on_each_other() {
    assert!(loses_outcome(300, &programs::toy(), InjectedBug::Budgets));
}

#[test]
fn invisible_cycle_does_not_postpone_other_processes() {
    let idle = |mut worker: Worker, (): ()| async move {
        let mut session = worker.session();
        session
            .execute("update $1", &[])
            .await
            .map(|_| Control::Again(()))
    };
    let claims = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("claim", &[]).await?;
        session.execute("commit", &[]).await.map(|_| ())
    };
    let outcomes = |bug| {
        let explorer = Explorer::new(Toy::new(1))
            .steps("idle", (), idle)
            .process("claims", claims)
            .never("nothing runs", "running");
        let explorer = explorer.reductions(INVISIBLE_STEPS).injected_bug(bug);
        explorer.outcomes().expect("the exploration runs").violated
    };
    assert!(outcomes(InjectedBug::Nothing).contains_key("nothing runs"));
    assert!(outcomes(InjectedBug::Cycles).is_empty());
}

/// A monitor that is violated if one process finds no job and another's second statement fails
/// afterwards.
struct FailsLate;

impl FailsLate {
    fn finds_nothing(observation: &Observation<'_>) -> bool {
        let ObservationKind::Statement {
            response: Some(Response::Exec(Ok(reply))),
            ..
        } = observation.kind
        else {
            return false;
        };
        observation.name == "claims" && &*reply.tag == "SELECT" && reply.rows.is_empty()
    }

    fn fails(observation: &Observation<'_>) -> bool {
        let ObservationKind::Statement {
            response: Some(Response::Exec(answer)),
            ..
        } = observation.kind
        else {
            return false;
        };
        let second = matches!(observation.choice, Choice::Step(_, request) if request.0 == 1);
        observation.name == "marks" && answer.is_err() && second
    }
}

impl Monitor for FailsLate {
    type State = bool;

    fn name(&self) -> &str {
        "nobody fails late"
    }

    fn initial_state(&self) -> bool {
        false
    }

    fn observe(
        &self,
        found_nothing: &mut bool,
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        *found_nothing |= FailsLate::finds_nothing(observation);
        match *found_nothing && FailsLate::fails(observation) {
            true => MonitorResult::Violated("it failed".to_owned()),
            false => MonitorResult::Ok,
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        !FailsLate::finds_nothing(observation) && !FailsLate::fails(observation)
    }
}

#[test]
fn fault_may_precede_an_invisible_step() {
    let marks = |mut worker: Worker| async move {
        let mut session = worker.session();
        for text in ["claim", "update $1"] {
            let _ = session.execute(text, &[]).await;
        }
    };
    let claims = |mut worker: Worker| async move {
        let mut session = worker.session();
        let _ = session.execute("claim", &[]).await;
    };
    let outcomes = |bug| {
        let explorer = Explorer::new(Toy::new(1))
            .process("marks", marks)
            .process("claims", claims)
            .monitor(FailsLate)
            .bounds(Bounds {
                kills: 1,
                ..Bounds::default()
            });
        let explorer = explorer.reductions(INVISIBLE_STEPS).injected_bug(bug);
        explorer.outcomes().expect("the exploration runs").violated
    };
    assert!(outcomes(InjectedBug::Nothing).contains_key("nobody fails late"));
    assert!(outcomes(InjectedBug::FaultsFirst).is_empty());
}

/// The clock cannot advance once all processes have finished. Delaying a process's last step
/// therefore lets the clock advance after the other processes' steps.
#[test]
fn clock_may_advance_before_an_invisible_last_step() {
    // With no open transaction, `ROLLBACK` has an empty footprint.
    let idles = |mut worker: Worker| async move {
        let mut session = worker.session();
        let _ = session.execute("ROLLBACK", &[]).await;
    };
    let takes = |mut worker: Worker| async move {
        let mut session = worker.session();
        let take = "UPDATE lease SET until = now() + interval '10 s'";
        let _ = session.execute(take, &[]).await;
    };
    let outcomes = |bug| {
        let explorer = Explorer::new(Postgres::default())
            .setup("CREATE TABLE lease (until timestamptz); INSERT INTO lease VALUES (NULL)")
            .process("idles", idles)
            .process("takes", takes)
            .at_end("it is held", "SELECT until FROM lease WHERE until <= now()")
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            });
        let explorer = explorer.reductions(INVISIBLE_STEPS).injected_bug(bug);
        explorer.outcomes().expect("the exploration runs").violated
    };
    assert!(outcomes(InjectedBug::Nothing).contains_key("it is held"));
    assert!(outcomes(InjectedBug::LastSteps).is_empty());
}

#[test]
fn worker_that_reads_its_name_is_not_symmetric() {
    // Only the second worker commits. Its identity matters only after two statements.
    let step = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("claim", &[]).await?;
        session.execute("update $1", &[]).await?;
        if &*worker.name() == "worker-2" {
            session.execute("commit", &[]).await?;
        }
        Ok::<(), rowlock_model::DbError>(())
    };
    let outcomes = |bug| {
        let explorer = Explorer::new(Toy::new(1))
            .process("worker", step)
            .count(2)
            .never("nothing runs", "running");
        let explorer = explorer.reductions(SYMMETRY).injected_bug(bug);
        explorer.outcomes().expect("the exploration runs").violated
    };
    assert!(outcomes(InjectedBug::Nothing).contains_key("nothing runs"));
    assert!(outcomes(InjectedBug::Names).is_empty());
}

/// Two processes each insert a row, and a third reads the table in physical or sorted order.
fn insert_and_read_outcomes(
    query: &'static str,
    reductions: Reductions,
    bug: InjectedBug,
) -> OutcomeSet {
    let inserts = |id: i64| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            let args = [rowlock_model::Value::Int(id)];
            session.execute("INSERT INTO t VALUES ($1)", &args).await?;
            Ok::<(), rowlock_model::DbError>(())
        }
    };
    let reads = move |mut worker: Worker| async move {
        let mut session = worker.session();
        let reply = session.execute(query, &[]).await?;
        let ids: Vec<Option<i64>> = reply.rows.iter().map(|row| row[0].as_int()).collect();
        assert_ne!(ids, [Some(2), Some(1)], "the second one was first");
        Ok::<(), rowlock_model::DbError>(())
    };
    Explorer::new(Postgres::default())
        .setup("CREATE TABLE t (id int PRIMARY KEY)")
        .process("one", inserts(1))
        .process("two", inserts(2))
        .process("reads", reads)
        .allow_no_contention()
        .reductions(reductions)
        .injected_bug(bug)
        .outcomes()
        .expect("the exploration runs")
}

#[test]
fn unsorted_scan_observes_every_row_order() {
    let unsorted = "SELECT id FROM t";
    for reductions in [Reductions::NONE, ROW_ORDER, Reductions::ALL] {
        let found = insert_and_read_outcomes(unsorted, reductions, InjectedBug::Nothing);
        assert!(found.violated.contains_key("panic"), "{reductions:?}");
    }
    let found = insert_and_read_outcomes(unsorted, ROW_ORDER, InjectedBug::RowOrder);
    assert!(found.violated.is_empty());
}

#[test]
fn unobserved_row_order_adds_no_states() {
    let sorted = "SELECT id FROM t ORDER BY id";
    let all = insert_and_read_outcomes(sorted, Reductions::NONE, InjectedBug::Nothing);
    let some = insert_and_read_outcomes(sorted, ROW_ORDER, InjectedBug::Nothing);
    assert!(all.violated.is_empty() && some.violated.is_empty());
    compare_exactly(&all, &some, "row order").unwrap_or_else(|lost| panic!("{lost}"));
    assert!(
        some.states < all.states,
        "{} of {}",
        some.states,
        all.states
    );
}

/// One process takes a lease after it expires, and another runs a statement that depends on the
/// lease.
fn lease_outcomes(look: &'static str, reductions: Reductions, bug: InjectedBug) -> OutcomeSet {
    let runs = |text: &'static str| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            session.execute(text, &[]).await.map(|_| ())
        }
    };
    const TAKES: &str = "UPDATE lease SET until = now() + interval '10 s' WHERE until <= now()";
    Explorer::new(Postgres::default())
        .setup(
            "CREATE TABLE lease (n int, until timestamptz); \
             INSERT INTO lease VALUES (0, now() + interval '1 s')",
        )
        .process("takes", runs(TAKES))
        .process("looks", runs(look))
        .allow_no_contention()
        .never("nothing is seen", "SELECT n FROM lease WHERE n > 0")
        .bounds(Bounds {
            clock: 1,
            ..Bounds::default()
        })
        .reductions(reductions)
        .injected_bug(bug)
        .outcomes()
        .expect("the exploration runs")
}

#[test]
fn absolute_time_comparison_observes_every_timestamp() {
    // The clock stops at the lease expiry and slightly after it. Once the lease is taken again,
    // only the absolute time distinguishes the two states.
    let looks = "UPDATE lease SET n = 1 WHERE until > now() AND \
                 now() BETWEEN '2030-01-01 00:00:01.0005+00' AND '2030-01-01 00:00:02+00'";
    for reductions in [Reductions::NONE, RELATIVE_TIMES, ALL_WITH_RELATIVE_TIMES] {
        let found = lease_outcomes(looks, reductions, InjectedBug::Nothing);
        assert!(
            found.violated.contains_key("nothing is seen"),
            "{reductions:?}"
        );
    }
    let found = lease_outcomes(looks, RELATIVE_TIMES, InjectedBug::Clock);
    assert!(found.violated.is_empty());
}

#[test]
fn unobserved_absolute_time_adds_no_states() {
    let looks = "UPDATE lease SET n = 0 WHERE until > now() + interval '3 s'";
    let all = lease_outcomes(looks, Reductions::NONE, InjectedBug::Nothing);
    let some = lease_outcomes(looks, RELATIVE_TIMES, InjectedBug::Nothing);
    compare_exactly(&all, &some, "relative times").unwrap_or_else(|lost| panic!("{lost}"));
    assert!(
        some.states < all.states,
        "{} of {}",
        some.states,
        all.states
    );
}

#[test]
fn transaction_begins_before_and_after_a_clock_advance() {
    // `now()` returns the start time of the transaction.
    let takes = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.execute("BEGIN", &[]).await?;
        let take = "UPDATE lease SET n = n + 1 WHERE until <= now()";
        session.execute(take, &[]).await?;
        session.execute("COMMIT", &[]).await.map(|_| ())
    };
    let outcomes = |reductions| {
        let explorer = Explorer::new(Postgres::default())
            .setup(
                "CREATE TABLE lease (n int, until timestamptz); \
                 INSERT INTO lease VALUES (0, now() + interval '1 s')",
            )
            .process("takes", takes)
            .allow_no_contention()
            .never("nobody takes it", "SELECT n FROM lease WHERE n > 0")
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            });
        let explorer = explorer.reductions(reductions);
        explorer.outcomes().expect("the exploration runs").violated
    };
    for reductions in [Reductions::NONE, INVISIBLE_STEPS, Reductions::ALL] {
        assert!(
            outcomes(reductions).contains_key("nobody takes it"),
            "{reductions:?}"
        );
    }
}

#[test]
fn storing_the_time_depends_on_concurrent_transaction_starts() {
    // No transaction starts at the same timestamp as an open one, even if that one ends up writing
    // nothing. The clock ticks first.
    const TAKES: &str = "UPDATE lease SET until = now() + interval '10 s' WHERE until <= now()";
    let runs = |statements: &'static [&'static str]| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            for statement in statements {
                session.execute(statement, &[]).await?;
            }
            Ok::<(), rowlock_model::DbError>(())
        }
    };
    let outcomes = |reductions| {
        let explorer = Explorer::new(Postgres::default())
            .setup(
                "CREATE TABLE lease (until timestamptz); \
                 INSERT INTO lease VALUES (now() + interval '5 s')",
            )
            .process("at once", runs(&[TAKES]))
            .process("in a block", runs(&["BEGIN", TAKES, "COMMIT"]))
            .allow_no_contention()
            .reductions(reductions);
        explorer.outcomes().expect("the exploration runs")
    };
    let all = outcomes(Reductions::NONE);
    for reductions in [SLEEP_SETS, INVISIBLE_STEPS, Reductions::ALL] {
        compare_exactly(&all, &outcomes(reductions), "transaction start")
            .unwrap_or_else(|lost| panic!("{lost}"));
    }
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
fn workers_that_claim_lose_nothing() {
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
    const REFUSED: &str = "CREATE PUBLICATION p";
    let asks = |mut worker: Worker| async move {
        let _ = worker.session().execute(REFUSED, &[]).await;
    };
    let new = || Explorer::new(Postgres::default());
    for explorer in [new().process("a", asks), new().setup(REFUSED)] {
        let outcomes = explorer.outcomes();
        assert!(
            matches!(outcomes, Err(ExploreError::Unsupported(_))),
            "{outcomes:?}"
        );
    }
}
