//! What the reductions leave out is nothing that counts: random small programs are explored with
//! reductions, without, and interleaving by interleaving, and must come to the same ends and the same
//! violations. And each rule matters: where it is broken on purpose, something is lost.
//!
//! `cargo test --release -p rowlock-sim --test reductions -- --ignored` runs 5,000 programs a set; another
//! set with `ROWLOCK_PROGRAMS_SEED=N`.

mod commute;
mod confuse;
mod guarantees;
mod programs;
mod rare;
mod registers;
mod runs;
mod varied;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner};
use rowlock_engine::database::Answer;
use rowlock_explorer::toy::{self, Toy};
use rowlock_explorer::{
    Broken, Control, ExploreError, Explorer, Inspect, Monitor, Reductions, Remark, Seen, Survey,
    What, Worker,
};
use rowlock_model::Session as _;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Bounds;
use rowlock_mysql::InnoDb;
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

/// How a search that was cut off says so among its violations.
const LIMIT: &str = "limit: ";

/// All that there are.
const EVERY_ONE: Reductions = Reductions {
    relative_times: true,
    ..Reductions::ALL
};

/// Without the order of rows and the time, whose rules have tests of their own.
const FIRST_THREE: Reductions = Reductions {
    row_order: false,
    ..Reductions::ALL
};

/// Calls a closure with a new server of a dialect. A macro, for each has a type of its own.
macro_rules! on_server {
    ($dialect:expr, $run:expr) => {{
        use rowlock_mysql::flavor::Flavour;
        match $dialect {
            Dialect::Postgres => $run(super::Postgres::default()),
            Dialect::MySql => $run(super::InnoDb::new(Flavour::MYSQL)),
            Dialect::MariaDb => $run(super::InnoDb::new(Flavour::MARIADB_11_8)),
            Dialect::Sqlite => $run(super::Sqlite::default()),
        }
    }};
}
use on_server;

/// Something that can be explored again and again.
trait Subject: std::fmt::Debug {
    /// Whether sleep sets visit exactly the same states.
    const COUNTS_STATES: bool;

    /// Steps that an enumeration may take; most small programs stay below.
    const ENUMERATION_MAX: u64 = 20_000;

    /// The exploration of it.
    fn explorer(&self) -> Explorer;

    /// Every interleaving, with states that are known left out.
    ///
    /// # Errors
    /// Why it cannot be explored.
    fn survey(&self, reductions: Reductions, broken: Broken) -> Result<Survey, String> {
        let explorer = self.explorer().reductions(reductions).broken(broken);
        let survey = explorer.survey().map_err(|error| {
            // Programs are tried without reductions first, and put aside if they need what is not modelled.
            assert_eq!(reductions, Reductions::NONE, "{error}");
            error.to_string()
        })?;
        match survey.violated.keys().find(|name| name.starts_with(LIMIT)) {
            Some(limit) => Err(limit.clone()),
            None => Ok(survey),
        }
    }

    /// Every interleaving, run by run; `None` if there are too many.
    ///
    /// # Errors
    /// As [`survey`](Self::survey).
    fn enumerate(&self) -> Result<Option<Survey>, String> {
        let runs = self.explorer().enumerate(Self::ENUMERATION_MAX);
        runs.map_err(|error| error.to_string())
    }

    /// One run for each order of what depends on each other; `None` if there are too many. Choices are
    /// tried in an order that follows from `salt`.
    ///
    /// # Errors
    /// As [`survey`](Self::survey).
    fn traces(&self, salt: u64) -> Result<Option<Survey>, String> {
        let runs = self.explorer().shuffled(salt);
        let runs = runs.traces(Self::ENUMERATION_MAX);
        runs.map_err(|error| error.to_string())
    }
}

impl Subject for Program {
    /// The bookkeeping of SERIALIZABLE tells some states apart in which the same can happen.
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
    /// Its properties are asked after each step, which takes longer than elsewhere.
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

/// Compares a survey with the one that knows everything.
fn compare(all: &Survey, some: &Survey, what: &str) -> Result<(), String> {
    match (all.missing_in(some), some.missing_in(all)) {
        (Some(lost), _) => Err(format!("{what}: {lost}")),
        (None, Some(invented)) => Err(format!("{what}, the other way round: {invented}")),
        (None, None) => Ok(()),
    }
}

/// Compares ends with identical processes told apart.
fn compare_exactly(all: &Survey, some: &Survey, what: &str) -> Result<(), String> {
    compare(all, some, what)?;
    match all.exact == some.exact {
        true => Ok(()),
        false => Err(format!(
            "{what}: an end is lost for one of several identical processes"
        )),
    }
}

fn agree<S: Subject>(subject: &S) -> Result<(), String> {
    let all = subject.survey(Reductions::NONE, Broken::Nothing)?;
    let sleep = subject.survey(SLEEP_SETS, Broken::Nothing)?;
    compare_exactly(&all, &sleep, "sleep sets")?;
    if S::COUNTS_STATES && sleep.states != all.states {
        return Err(format!(
            "sleep sets visit {} states instead of {}",
            sleep.states, all.states
        ));
    }
    let invisible = subject.survey(INVISIBLE_STEPS, Broken::Nothing)?;
    compare_exactly(&all, &invisible, "invisible steps")?;
    let symmetry = subject.survey(SYMMETRY, Broken::Nothing)?;
    compare(&all, &symmetry, "symmetry")?;
    let order = subject.survey(ROW_ORDER, Broken::Nothing)?;
    compare_exactly(&all, &order, "the order of rows")?;
    if subject.explorer().database().is_memoizable() {
        // Whoever remembers what the server did takes the same steps, one by one.
        let remembered = subject.survey(REPEATED_STATEMENTS, Broken::Nothing)?;
        compare_exactly(&all, &remembered, "repeated statements")?;
        let size = |survey: &Survey| (survey.states, survey.transitions);
        if size(&remembered) != size(&all) {
            let (known, all) = (size(&remembered), size(&all));
            return Err(format!("repeated statements: {known:?} instead of {all:?}"));
        }
    }
    let both = subject.survey(Reductions::ALL, Broken::Nothing)?;
    compare(&all, &both, "all reductions")?;
    if let Some(runs) = subject.enumerate()? {
        compare_exactly(&runs, &all, "the search")?;
    }
    // Another order for each program, the same whenever it is tried again.
    let salt = all.transitions;
    if let Some(traces) = subject.traces(salt)? {
        compare_exactly(&all, &traces, &format!("run by run, shuffled by {salt}"))?;
    }
    Ok(())
}

/// As [`agree`], for programs that are about nothing but time: other programs judge the other reductions.
fn agree_on_times(program: &LeaseProgram) -> Result<(), String> {
    let all = program.survey(Reductions::NONE, Broken::Nothing)?;
    let times = program.survey(RELATIVE_TIMES, Broken::Nothing)?;
    compare_exactly(&all, &times, "relative times")?;
    let both = program.survey(EVERY_ONE, Broken::Nothing)?;
    compare(&all, &both, "all reductions")
}

/// Runs a check on random programs; a program that fails is made smaller, and shown with the schedule
/// of what is lost.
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
            match why.starts_with("unsupported: ") || why.starts_with(LIMIT) {
                // Some order of the program's statements needs what the engine refuses, or there are too many
                // states to see all; the next program.
                true => TestCaseError::reject(why),
                false => TestCaseError::fail(why),
            }
        })
    });
    match result {
        // With `--nocapture`: how many programs were put aside, and why.
        Ok(()) => println!("{runner}"),
        Err(TestError::Fail(why, program)) => panic!("{why}\n{program:#?}"),
        Err(TestError::Abort(why)) => panic!("{why}"),
    }
}

/// The same programs in every run. The long tests take another set with `ROWLOCK_PROGRAMS_SEED=N`.
fn rng() -> TestRng {
    TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32])
}

fn rng_of_sqlite() -> TestRng {
    TestRng::from_seed(RngAlgorithm::ChaCha, &[11; 32])
}

fn rng_of_innodb() -> TestRng {
    TestRng::from_seed(RngAlgorithm::ChaCha, &[17; 32])
}

fn rng_of_the_long_tests() -> TestRng {
    let seed = std::env::var("ROWLOCK_PROGRAMS_SEED").ok();
    let seed = seed.map_or(7, |seed| seed.parse::<u8>().expect("a number below 256"));
    TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32])
}

/// How many programs a test that always runs tries: a tenth without optimisation, which takes ten times as long.
fn quick(programs: u32) -> u32 {
    match cfg!(debug_assertions) {
        true => programs / 10,
        false => programs,
    }
}

#[test]
fn random_sql_programs_lose_nothing() {
    check(quick(300), rng(), &programs::sql_with_scans(), agree);
}

#[test]
fn random_programs_with_leases_lose_nothing() {
    check(
        quick(300),
        rng(),
        &programs::lease::programs(),
        agree_on_times,
    );
}

#[test]
fn random_toy_programs_lose_nothing() {
    check(quick(300), rng(), &programs::toy(), agree);
}

#[test]
fn random_sqlite_programs_lose_nothing() {
    check(
        quick(300),
        rng_of_sqlite(),
        &programs::sqlite::programs(),
        agree,
    );
}

#[test]
fn random_innodb_programs_lose_nothing() {
    check(
        quick(300),
        rng_of_innodb(),
        &programs::innodb::programs(),
        agree,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_innodb_programs_lose_nothing() {
    check(
        5_000,
        rng_of_the_long_tests(),
        &programs::innodb::programs(),
        agree,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_sqlite_programs_lose_nothing() {
    check(
        5_000,
        rng_of_the_long_tests(),
        &programs::sqlite::programs(),
        agree,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_sql_programs_lose_nothing() {
    check(
        5_000,
        rng_of_the_long_tests(),
        &programs::sql_with_scans(),
        agree,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_programs_with_leases_lose_nothing() {
    check(
        5_000,
        rng_of_the_long_tests(),
        &programs::lease::programs(),
        agree_on_times,
    );
}

#[test]
#[ignore = "takes minutes in release"]
fn many_random_toy_programs_lose_nothing() {
    check(5_000, rng_of_the_long_tests(), &programs::toy(), agree);
}

/// What is found of a program with a broken rule; `None` if it is noticed at once that a footprint is too
/// small.
fn survey_broken(program: &impl Subject, reductions: Reductions, broken: Broken) -> Option<Survey> {
    let survey = std::panic::AssertUnwindSafe(|| program.survey(reductions, broken));
    let survey = std::panic::catch_unwind(survey).ok()?;
    Some(survey.unwrap_or_else(|why| panic!("it cannot be explored: {why}")))
}

/// Whether a broken rule loses something in one of so many random programs.
fn loses<S: Strategy>(cases: u32, strategy: &S, broken: Broken) -> bool
where
    S::Value: Subject,
{
    let mut runner = TestRunner::new_with_rng(Config::default(), rng());
    (0..cases).any(|_| {
        let program = strategy.new_tree(&mut runner).expect("a program").current();
        let all = program.survey(Reductions::NONE, Broken::Nothing);
        let all = all.expect("a program of the toy can be explored");
        let some = survey_broken(&program, FIRST_THREE, broken);
        some.is_none_or(|some| compare(&all, &some, "").is_err())
    })
}

/// Of sixty programs on SQLite: in how many a broken rule loses something, steps without sleep sets, and
/// with.
fn reduced_on_sqlite(broken: Broken) -> (u32, u64, u64) {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[13; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    let programs = programs::sqlite::programs();
    let (mut losses, mut without, mut with) = (0, 0, 0);
    for _ in 0..60 {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        let Ok(all) = program.survey(Reductions::NONE, Broken::Nothing) else {
            continue;
        };
        let Some(some) = survey_broken(&program, SLEEP_SETS, broken) else {
            losses += 1;
            continue;
        };
        losses += u32::from(all.missing_in(&some).is_some());
        without += all.transitions;
        with += some.transitions;
    }
    (losses, without, with)
}

/// Otherwise the programs on SQLite would show nothing.
#[test]
fn steps_are_left_out_on_sqlite_and_too_many_would_be_noticed() {
    let (losses, without, with) = reduced_on_sqlite(Broken::Nothing);
    assert_eq!(losses, 0);
    assert!(with < without, "{with} steps of {without}");
    assert!(reduced_on_sqlite(Broken::Conflicts).0 > 0);
    assert!(reduced_on_sqlite(Broken::Reads).0 > 0);
}

/// A statement does not do everywhere what it did where it ran first.
#[test]
fn a_server_that_does_not_look_at_its_state_loses_something() {
    let mut runner = TestRunner::new_with_rng(Config::default(), rng_of_sqlite());
    let programs = programs::sqlite::programs();
    let mut losses = 0;
    for _ in 0..20 {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        let Ok(all) = program.survey(Reductions::NONE, Broken::Nothing) else {
            continue;
        };
        let some = survey_broken(&program, REPEATED_STATEMENTS, Broken::ServerState);
        losses += u32::from(some.is_some_and(|some| all.missing_in(&some).is_some()));
    }
    assert!(losses > 0);
}

#[test]
fn sleeping_whether_or_not_steps_commute_loses_something() {
    assert!(loses(300, &programs::toy(), Broken::Conflicts));
}

#[test]
fn sleepers_that_keep_their_names_lose_something() {
    assert!(loses(300, &programs::toy(), Broken::SleepersKeepNames));
}

/// How many states of a program that goes in circles are lost, if each state tries its choices in an order
/// that `salt` gives.
fn lost_in_circles(program: &registers::Program, salt: u64, broken: Broken) -> u64 {
    let survey = |reductions| {
        let explorer = program.explorer().reductions(reductions).broken(broken);
        explorer
            .shuffled(salt)
            .survey()
            .expect("it can be explored")
    };
    survey(Reductions::NONE).states - survey(SLEEP_SETS).states
}

#[test]
fn states_that_are_reached_again_with_less_asleep_are_expanded_again() {
    let mut runner = TestRunner::new_with_rng(Config::default(), rng());
    let programs = registers::programs();
    for _ in 0..2_000 {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        assert_eq!(
            lost_in_circles(&program, 0, Broken::Nothing),
            0,
            "{program:?}"
        );
    }
    // Few programs need the rule, and those in few orders: about one order in twenty here.
    let program = registers::Program::that_needs_re_expansion();
    let lost = |broken| (0..400).any(|salt| lost_in_circles(&program, salt, broken) > 0);
    assert!(!lost(Broken::Nothing));
    assert!(lost(Broken::ReExpansion));
}

#[test]
fn reads_that_do_not_count_lose_something() {
    assert!(loses(300, &programs::sql(), Broken::Reads));
}

#[test]
fn invisible_steps_that_read_what_others_write_lose_something() {
    // The second look takes no lock that the transaction does not hold already: it only reads.
    let looks = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("BEGIN", &[]).await?;
        let query = "SELECT n FROM t";
        let first = session.exec(query, &[]).await?.rows;
        let second = session.exec(query, &[]).await?.rows;
        assert_eq!(first, second, "the row has changed");
        session.exec("COMMIT", &[]).await.map(|_| ())
    };
    let writes = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("UPDATE t SET n = 2", &[]).await.map(|_| ())
    };
    let survey = |broken| {
        let explorer = Explorer::new(Postgres::default())
            .setup("CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
            .process("looks", looks)
            .process("writes", writes)
            .without_contention();
        let explorer = explorer.reductions(INVISIBLE_STEPS).broken(broken);
        explorer.survey().expect("it can be explored").violated
    };
    assert!(survey(Broken::Nothing).contains_key("panic"));
    assert!(survey(Broken::PrivateReads).is_empty());
}

fn workers(n: usize, m: u8, crashes: u32) -> Explorer {
    Explorer::new(Toy::new(m))
        .steps("worker", (), toy::worker)
        .count(n)
        .bounds(Bounds {
            crashes,
            ..Bounds::default()
        })
        .prompt_notice()
}

/// The second process is faster than the first.
struct SecondFirst;

impl Monitor for SecondFirst {
    type State = u8;

    fn name(&self) -> &str {
        "the first one is first"
    }

    fn start(&self) -> u8 {
        0
    }

    fn see(&self, first: &mut u8, seen: &Seen<'_>, _: &mut Inspect<'_>) -> Remark {
        let Some(process) = seen.process.filter(|_| !self.ignores(seen)) else {
            return Remark::Fine;
        };
        match *first {
            0 => *first = process.0 + 1,
            2 if process.0 == 0 => return Remark::Violated("the second was faster".to_owned()),
            _ => {}
        }
        Remark::Fine
    }

    fn ignores(&self, seen: &Seen<'_>) -> bool {
        !matches!(seen.what, What::Statement { .. })
    }
}

#[test]
fn events_that_a_monitor_sees_are_tried_in_every_order() {
    // A statement that touches nothing: only the monitor sees in which order they come.
    let once = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("update $1", &[]).await.map(|_| ())
    };
    let survey = |broken| {
        let explorer = Explorer::new(Toy::new(1))
            .process("a", once)
            .process("b", once);
        let explorer = explorer.monitor(SecondFirst).broken(broken);
        explorer.survey().expect("it can be explored")
    };
    assert_eq!(survey(Broken::Nothing).violated.len(), 1);
    assert!(survey(Broken::Monitors).violated.is_empty());
}

/// A small footprint is noticed in debug builds, where what sleeps must stay possible.
#[test]
#[cfg(debug_assertions)]
fn crashes_that_share_a_budget_depend_on_each_other() {
    assert!(loses(300, &programs::toy(), Broken::Budgets));
}

#[test]
fn a_loop_that_nobody_sees_puts_nobody_off() {
    let idle = |mut worker: Worker, (): ()| async move {
        let mut session = worker.session();
        session
            .exec("update $1", &[])
            .await
            .map(|_| Control::Again(()))
    };
    let claims = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("claim", &[]).await?;
        session.exec("commit", &[]).await.map(|_| ())
    };
    let survey = |broken| {
        let explorer = Explorer::new(Toy::new(1))
            .steps("idle", (), idle)
            .process("claims", claims)
            .always("nothing runs", "running");
        let explorer = explorer.reductions(INVISIBLE_STEPS).broken(broken);
        explorer.survey().expect("it can be explored").violated
    };
    assert!(survey(Broken::Nothing).contains_key("nothing runs"));
    assert!(survey(Broken::Cycles).is_empty());
}

/// Somebody finds no job, and after that the second statement of another one fails.
struct FailsLate;

impl FailsLate {
    fn finds_nothing(seen: &Seen<'_>) -> bool {
        let What::Statement {
            answer: Some(Answer::Exec(Ok(reply))),
            ..
        } = seen.what
        else {
            return false;
        };
        seen.name == "claims" && &*reply.tag == "SELECT" && reply.rows.is_empty()
    }

    fn fails(seen: &Seen<'_>) -> bool {
        let What::Statement {
            answer: Some(Answer::Exec(answer)),
            ..
        } = seen.what
        else {
            return false;
        };
        let second = matches!(seen.choice, Choice::Step(_, request) if request.0 == 1);
        seen.name == "marks" && answer.is_err() && second
    }
}

impl Monitor for FailsLate {
    type State = bool;

    fn name(&self) -> &str {
        "nobody fails late"
    }

    fn start(&self) -> bool {
        false
    }

    fn see(&self, found_nothing: &mut bool, seen: &Seen<'_>, _: &mut Inspect<'_>) -> Remark {
        *found_nothing |= FailsLate::finds_nothing(seen);
        match *found_nothing && FailsLate::fails(seen) {
            true => Remark::Violated("it failed".to_owned()),
            false => Remark::Fine,
        }
    }

    fn ignores(&self, seen: &Seen<'_>) -> bool {
        !FailsLate::finds_nothing(seen) && !FailsLate::fails(seen)
    }
}

#[test]
fn a_fault_may_come_before_a_step_that_nobody_sees() {
    let marks = |mut worker: Worker| async move {
        let mut session = worker.session();
        for text in ["claim", "update $1"] {
            let _ = session.exec(text, &[]).await;
        }
    };
    let claims = |mut worker: Worker| async move {
        let mut session = worker.session();
        let _ = session.exec("claim", &[]).await;
    };
    let survey = |broken| {
        let explorer = Explorer::new(Toy::new(1))
            .process("marks", marks)
            .process("claims", claims)
            .monitor(FailsLate)
            .bounds(Bounds {
                kills: 1,
                ..Bounds::default()
            });
        let explorer = explorer.reductions(INVISIBLE_STEPS).broken(broken);
        explorer.survey().expect("it can be explored").violated
    };
    assert!(survey(Broken::Nothing).contains_key("nobody fails late"));
    assert!(survey(Broken::FaultsFirst).is_empty());
}

/// The clock stands still once nobody has work left, so the last step of a process lets it move behind what the
/// others have done.
#[test]
fn the_clock_may_move_before_a_last_step_that_nobody_sees() {
    // There is nothing to roll back: neither reads nor writes anything.
    let idles = |mut worker: Worker| async move {
        let mut session = worker.session();
        let _ = session.exec("ROLLBACK", &[]).await;
    };
    let takes = |mut worker: Worker| async move {
        let mut session = worker.session();
        let take = "UPDATE lease SET until = now() + interval '10 s'";
        let _ = session.exec(take, &[]).await;
    };
    let survey = |broken| {
        let explorer = Explorer::new(Postgres::default())
            .setup("CREATE TABLE lease (until timestamptz); INSERT INTO lease VALUES (NULL)")
            .process("idles", idles)
            .process("takes", takes)
            .at_end("it is held", "SELECT until FROM lease WHERE until <= now()")
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            });
        let explorer = explorer.reductions(INVISIBLE_STEPS).broken(broken);
        explorer.survey().expect("it can be explored").violated
    };
    assert!(survey(Broken::Nothing).contains_key("it is held"));
    assert!(survey(Broken::LastSteps).is_empty());
}

#[test]
fn a_worker_that_looks_at_its_name_is_not_exchanged() {
    // The second worker alone commits; who it is shows after two statements.
    let step = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("claim", &[]).await?;
        session.exec("update $1", &[]).await?;
        if &*worker.name() == "worker-2" {
            session.exec("commit", &[]).await?;
        }
        Ok::<(), rowlock_model::DbError>(())
    };
    let survey = |broken| {
        let explorer = Explorer::new(Toy::new(1))
            .process("worker", step)
            .count(2)
            .always("nothing runs", "running");
        let explorer = explorer.reductions(SYMMETRY).broken(broken);
        explorer.survey().expect("it can be explored").violated
    };
    assert!(survey(Broken::Nothing).contains_key("nothing runs"));
    assert!(survey(Broken::Names).is_empty());
}

/// Two processes insert a row each, and a third one reads the table as it lies there, or sorted.
fn inserts_and_reads(query: &'static str, reductions: Reductions, broken: Broken) -> Survey {
    let inserts = |id: i64| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            let args = [rowlock_model::Value::Int(id)];
            session.exec("INSERT INTO t VALUES ($1)", &args).await?;
            Ok::<(), rowlock_model::DbError>(())
        }
    };
    let reads = move |mut worker: Worker| async move {
        let mut session = worker.session();
        let reply = session.exec(query, &[]).await?;
        let ids: Vec<Option<i64>> = reply.rows.iter().map(|row| row[0].as_int()).collect();
        assert_ne!(ids, [Some(2), Some(1)], "the second one was first");
        Ok::<(), rowlock_model::DbError>(())
    };
    Explorer::new(Postgres::default())
        .setup("CREATE TABLE t (id int PRIMARY KEY)")
        .process("one", inserts(1))
        .process("two", inserts(2))
        .process("reads", reads)
        .without_contention()
        .reductions(reductions)
        .broken(broken)
        .survey()
        .expect("it can be explored")
}

#[test]
fn whoever_reads_a_table_as_it_lies_there_sees_every_order_of_its_rows() {
    let unsorted = "SELECT id FROM t";
    for reductions in [Reductions::NONE, ROW_ORDER, Reductions::ALL] {
        let found = inserts_and_reads(unsorted, reductions, Broken::Nothing);
        assert!(found.violated.contains_key("panic"), "{reductions:?}");
    }
    let found = inserts_and_reads(unsorted, ROW_ORDER, Broken::RowOrder);
    assert!(found.violated.is_empty());
}

#[test]
fn an_order_of_rows_that_nobody_sees_makes_no_states() {
    let sorted = "SELECT id FROM t ORDER BY id";
    let all = inserts_and_reads(sorted, Reductions::NONE, Broken::Nothing);
    let some = inserts_and_reads(sorted, ROW_ORDER, Broken::Nothing);
    assert!(all.violated.is_empty() && some.violated.is_empty());
    compare_exactly(&all, &some, "the order of rows").unwrap_or_else(|lost| panic!("{lost}"));
    assert!(
        some.states < all.states,
        "{} of {}",
        some.states,
        all.states
    );
}

/// Somebody takes a lease when it has run out, and somebody else does something to whoever holds it.
fn takes_and_looks(look: &'static str, reductions: Reductions, broken: Broken) -> Survey {
    let runs = |text: &'static str| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            session.exec(text, &[]).await.map(|_| ())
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
        .without_contention()
        .always("nothing is seen", "SELECT n FROM lease WHERE n > 0")
        .bounds(Bounds {
            clock: 1,
            ..Bounds::default()
        })
        .reductions(reductions)
        .broken(broken)
        .survey()
        .expect("it can be explored")
}

#[test]
fn whoever_goes_by_the_clock_sees_every_time() {
    // The clock stops where the lease runs out, and a little later; once it is taken again, only a look at the
    // clock tells which it was.
    let looks = "UPDATE lease SET n = 1 WHERE until > now() AND \
                 now() BETWEEN '2030-01-01 00:00:01.0005+00' AND '2030-01-01 00:00:02+00'";
    for reductions in [Reductions::NONE, RELATIVE_TIMES, EVERY_ONE] {
        let found = takes_and_looks(looks, reductions, Broken::Nothing);
        assert!(
            found.violated.contains_key("nothing is seen"),
            "{reductions:?}"
        );
    }
    let found = takes_and_looks(looks, RELATIVE_TIMES, Broken::Clock);
    assert!(found.violated.is_empty());
}

#[test]
fn what_time_it_is_makes_no_states_if_nobody_sees_it() {
    let looks = "UPDATE lease SET n = 0 WHERE until > now() + interval '3 s'";
    let all = takes_and_looks(looks, Reductions::NONE, Broken::Nothing);
    let some = takes_and_looks(looks, RELATIVE_TIMES, Broken::Nothing);
    compare_exactly(&all, &some, "relative times").unwrap_or_else(|lost| panic!("{lost}"));
    assert!(
        some.states < all.states,
        "{} of {}",
        some.states,
        all.states
    );
}

#[test]
fn a_transaction_begins_before_and_after_the_clock_moves() {
    // `now()` is the time of its beginning.
    let takes = |mut worker: Worker| async move {
        let mut session = worker.session();
        session.exec("BEGIN", &[]).await?;
        let take = "UPDATE lease SET n = n + 1 WHERE until <= now()";
        session.exec(take, &[]).await?;
        session.exec("COMMIT", &[]).await.map(|_| ())
    };
    let survey = |reductions| {
        let explorer = Explorer::new(Postgres::default())
            .setup(
                "CREATE TABLE lease (n int, until timestamptz); \
                 INSERT INTO lease VALUES (0, now() + interval '1 s')",
            )
            .process("takes", takes)
            .without_contention()
            .always("nobody takes it", "SELECT n FROM lease WHERE n > 0")
            .bounds(Bounds {
                clock: 1,
                ..Bounds::default()
            });
        let explorer = explorer.reductions(reductions);
        explorer.survey().expect("it can be explored").violated
    };
    for reductions in [Reductions::NONE, INVISIBLE_STEPS, Reductions::ALL] {
        assert!(
            survey(reductions).contains_key("nobody takes it"),
            "{reductions:?}"
        );
    }
}

#[test]
fn whoever_stores_the_time_depends_on_who_began_just_now() {
    // Nobody else begins in the instant in which an open transaction began, also if it then finds nothing to
    // write: the clock goes on before it.
    const TAKES: &str = "UPDATE lease SET until = now() + interval '10 s' WHERE until <= now()";
    let runs = |statements: &'static [&'static str]| {
        move |mut worker: Worker| async move {
            let mut session = worker.session();
            for statement in statements {
                session.exec(statement, &[]).await?;
            }
            Ok::<(), rowlock_model::DbError>(())
        }
    };
    let survey = |reductions| {
        let explorer = Explorer::new(Postgres::default())
            .setup(
                "CREATE TABLE lease (until timestamptz); \
                 INSERT INTO lease VALUES (now() + interval '5 s')",
            )
            .process("at once", runs(&[TAKES]))
            .process("in a block", runs(&["BEGIN", TAKES, "COMMIT"]))
            .without_contention()
            .reductions(reductions);
        explorer.survey().expect("it can be explored")
    };
    let all = survey(Reductions::NONE);
    for reductions in [SLEEP_SETS, INVISIBLE_STEPS, Reductions::ALL] {
        compare_exactly(&all, &survey(reductions), "the beginning")
            .unwrap_or_else(|lost| panic!("{lost}"));
    }
}

/// The smallest numbers that are known for these sizes, from a model written for the purpose.
#[test]
fn workers_that_claim_are_reduced_as_far_as_a_model_of_them() {
    let cases = [
        // workers, rows, transitions with sleep sets, states with invisible steps, with symmetry,
        // with both
        (3, 2, 361, 130, 45, 32),
        (3, 4, 3_109, 900, 314, 172),
        (4, 3, 6_934, 1_423, 197, 107),
        (4, 4, 25_293, 4_516, 597, 269),
    ];
    for (n, m, sleep, invisible, symmetry, both) in cases {
        let survey = |reductions| {
            let explorer = workers(n, m, 0).reductions(reductions);
            explorer.survey().expect("it can be explored")
        };
        let found = survey(SLEEP_SETS).transitions;
        assert!(found <= sleep, "({n},{m}): {found} transitions");
        let found = survey(INVISIBLE_STEPS).states;
        assert!(
            found <= invisible,
            "({n},{m}): {found} with invisible steps"
        );
        assert_eq!(survey(SYMMETRY).states, symmetry, "({n},{m})");
        let found = survey(Reductions {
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
            let survey = |reductions| {
                let explorer = workers(n, m, crashes).reductions(reductions);
                explorer.survey().expect("it can be explored")
            };
            let all = survey(Reductions::NONE);
            let sleep = survey(SLEEP_SETS);
            assert_eq!(sleep.states, all.states, "({n},{m},{crashes})");
            for reductions in [SLEEP_SETS, INVISIBLE_STEPS, SYMMETRY, Reductions::ALL] {
                let some = survey(reductions);
                let what = format!("({n},{m},{crashes}) {reductions:?}");
                compare(&all, &some, &what).unwrap_or_else(|lost| panic!("{lost}"));
                println!("{what}: {} {}", some.states, some.transitions);
            }
        }
    }
}

/// A survey that is cut short must not look like one that has found nothing.
#[test]
fn a_survey_says_what_is_not_modelled() {
    const REFUSED: &str = "CREATE PUBLICATION p";
    let asks = |mut worker: Worker| async move {
        let _ = worker.session().exec(REFUSED, &[]).await;
    };
    let new = || Explorer::new(Postgres::default());
    for explorer in [new().process("a", asks), new().setup(REFUSED)] {
        let survey = explorer.survey();
        assert!(
            matches!(survey, Err(ExploreError::Unsupported(_))),
            "{survey:?}"
        );
    }
}
