//! Checks searches on several threads against those on one, and that fingerprints do not depend on
//! the order of a search. The threads start at the first state, so that small programs exercise them.

use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::{Arc, Barrier, Mutex};

use proptest::strategy::Strategy;
use proptest::test_runner::TestRng;
use rowlock_explorer::{Control, Explorer, OutcomeSet, Reductions, Spawner, Worker};
use rowlock_model::schedule::Granularity;
use rowlock_model::verdict::{Bounds, Exploration, Limits, Verdict};
use rowlock_model::{Guarantee, Session as _};
use rowlock_postgres::Postgres;

use super::{LIMIT_PREFIX, check, compare, long_test_rng, programs, queues, quick, registers, rng};

/// Programs with more states are skipped.
const STATES_MAX: u64 = 1_000;

type Build = Arc<dyn Fn() -> Explorer + Send + Sync>;

struct TestThreads {
    count: usize,
    build: Build,
    /// For each search, the transitions of each thread, or the reason for using only one.
    ends: Mutex<Vec<Result<Vec<u64>, String>>>,
}

impl Spawner for TestThreads {
    fn threshold(&self) -> u64 {
        0
    }

    fn replica(&self) -> Explorer {
        (self.build)()
    }

    #[expect(clippy::disallowed_methods, reason = "tests the parallel search")]
    fn run(&self, work: &(dyn Fn() + Sync), _: &mut dyn FnMut()) {
        let start = Barrier::new(self.count);
        std::thread::scope(|scope| {
            for _ in 0..self.count {
                scope.spawn(|| {
                    start.wait();
                    work();
                });
            }
        });
    }

    fn on_end(&self, transitions: Result<&[u64], &str>) {
        let end = transitions.map(<[u64]>::to_vec).map_err(str::to_owned);
        self.ends.lock().unwrap().push(end);
    }
}

/// Returns an explorer that uses `count` threads, and those threads.
fn on_threads(count: usize, build: &Build) -> (Explorer, Rc<TestThreads>) {
    let threads = Rc::new(TestThreads {
        count,
        build: Arc::clone(build),
        ends: Mutex::default(),
    });
    (build().spawner(threads.clone()), threads)
}

fn with_state_limit(explorer: Explorer, states: u64) -> Explorer {
    explorer.limits(Limits {
        states,
        ..Limits::default()
    })
}

/// A program, and the query whose result stands for a final state, if not the whole state counts.
struct Case(Build, Option<&'static str>);

impl Case {
    fn new<P: Clone + Send + Sync + 'static>(program: &P, build: fn(&P) -> Explorer) -> Case {
        let program = program.clone();
        Case(Arc::new(move || build(&program)), None)
    }

    fn outcomes(&self, explorer: Explorer) -> Result<OutcomeSet, String> {
        let outcomes = match self.1 {
            Some(query) => explorer.outcomes_of(query),
            None => explorer.outcomes(),
        };
        let outcomes = outcomes.map_err(|error| error.to_string())?;
        let mut violated = outcomes.violated.keys();
        match violated.find(|name| name.starts_with(LIMIT_PREFIX)) {
            Some(limit) => Err(limit.clone()),
            None => Ok(outcomes),
        }
    }

    /// Compares the outcomes on two and three threads with those of one thread without reductions.
    /// Returns whether several threads took steps.
    fn check_outcomes(&self) -> Result<bool, String> {
        let unreduced = with_state_limit(self.0(), STATES_MAX).reductions(Reductions::NONE);
        let all = self.outcomes(unreduced)?;
        let mut was_shared = false;
        for count in [2, 3] {
            let (explorer, threads) = on_threads(count, &self.0);
            let label = format!("{count} threads");
            let found = self
                .outcomes(explorer)
                .map_err(|error| format!("{label}: {error}"))?;
            compare(&all, &found, &label)?;
            match &threads.ends.lock().unwrap()[..] {
                [Ok(transitions)] => was_shared |= transitions.len() > 1,
                other => return Err(format!("{label} did not complete the search: {other:?}")),
            }
        }
        Ok(was_shared)
    }

    /// Compares the verdict, the counterexample, the scope, the number of notes and the plans.
    fn check_report(&self) -> Result<(), String> {
        let run = |explorer: Explorer| {
            let found = explorer.run().map_err(|error| error.to_string())?;
            let Exploration { plans, .. } = &found;
            let plans = (plans.explored, plans.warnings.clone(), plans.delayed_purge);
            Ok::<_, String>((found.verdict, found.scope, found.notes.len(), plans))
        };
        let one = run(self.0());
        let two = run(on_threads(2, &self.0).0);
        if one == two {
            Ok(())
        } else {
            Err(format!("one thread: {one:#?}\ntwo threads: {two:#?}"))
        }
    }

    /// Compares the fingerprints of explorers that have met the states in different orders.
    fn check_fingerprints(&self, guarantees: &[Guarantee]) -> Result<(), String> {
        let fingerprints = |salt| {
            let explorer = guarantees.iter().fold(self.0(), |e, g| e.guarantee(*g));
            let found = explorer
                .shuffled(salt)
                .fingerprints(STATES_MAX as usize / 2);
            let found = found.map_err(|error| error.to_string())?;
            found.ok_or_else(|| format!("{LIMIT_PREFIX}too many states"))
        };
        if fingerprints(1)? == fingerprints(2)? {
            Ok(())
        } else {
            Err("the fingerprints depend on the order of the search".to_owned())
        }
    }
}

/// Adds a preemption and a lost connection, whose request may arrive late.
fn with_faults(explorer: Explorer) -> Explorer {
    explorer.granularity(Granularity::Row).bounds(Bounds {
        preemptions: 1,
        drops: 1,
        ..Bounds::default()
    })
}

/// Runs `test` on `cases` random programs of each kind, most of which must be small enough for it.
fn check_all_kinds(cases: u32, rng: fn() -> TestRng, test: impl Fn(&Case) -> Result<(), String>) {
    type Test<'a> = &'a dyn Fn(&Case) -> Result<(), String>;
    fn kind<P: Clone + std::fmt::Debug + Send + Sync + 'static>(
        (cases, rng, test): (u32, fn() -> TestRng, Test<'_>),
        programs: impl Strategy<Value = P>,
        build: fn(&P) -> Explorer,
    ) {
        check(cases, rng(), &programs, |p| test(&Case::new(p, build)));
    }
    let tried = Cell::new(0);
    let skipped = Cell::new(0);
    let test = |case: &Case| {
        tried.set(tried.get() + 1);
        test(case).or_else(|error| {
            skipped.set(skipped.get() + 1);
            error.starts_with(LIMIT_PREFIX).then_some(()).ok_or(error)
        })
    };
    let all = (cases, rng, &test as _);
    kind(all, programs::toy(), |p| p.explorer());
    kind(all, programs::sql_with_scans(), |p| p.explorer());
    kind(all, programs::lease::programs(), |p| p.explorer());
    kind(all, programs::innodb::programs(), |p| p.explorer());
    kind(all, programs::sqlite::programs(), |p| p.explorer());
    // These programs have cycles, which need re-expansion and the cycle proviso.
    kind(all, registers::programs(), |p| p.explorer());
    let small = programs::sql().prop_map(|mut program| {
        program.clients.truncate(2);
        program
    });
    kind(all, small, |p| with_faults(p.explorer()));
    check(cases, rng(), &queues::queues(), |queue| {
        let Case(build, _) = Case::new(queue, |queue| queue.explorer(""));
        test(&Case(build, Some("SELECT id, n FROM job ORDER BY id")))
    });
    println!("skipped {} of {} programs", skipped.get(), tried.get());
    assert!(2 * skipped.get() < tried.get());
}

fn check_threads(cases: u32, rng: fn() -> TestRng) {
    let shared = Cell::new(0);
    check_all_kinds(cases, rng, |case| {
        shared.set(shared.get() + u32::from(case.check_outcomes()?));
        case.check_report()
    });
    println!("{} programs ran on several threads", shared.get());
    assert!(shared.get() > 0, "one thread has done all the work");
}

fn check_order(cases: u32, rng: fn() -> TestRng) {
    check_all_kinds(cases, rng, |case| case.check_fingerprints(&[]));
    check(cases, rng(), &programs::sql(), |program| {
        let guarantees = [Guarantee::Serializable, Guarantee::ANOMALIES[0]];
        Case::new(program, |p| p.explorer()).check_fingerprints(&guarantees)
    });
}

#[test]
fn threads_keep_all_outcomes_and_the_report() {
    check_threads(quick(30), rng);
}

#[test]
#[ignore = "run by .ci/deep"]
fn threads_keep_all_outcomes_and_the_report_of_many_programs() {
    check_threads(500, long_test_rng);
}

#[test]
#[ignore = "long"]
fn fingerprints_do_not_depend_on_the_order_of_the_search() {
    check_order(quick(30), rng);
}

#[test]
#[ignore = "run by .ci/deep"]
fn fingerprints_of_many_programs_do_not_depend_on_the_order_of_the_search() {
    check_order(500, long_test_rng);
}

/// A local state whose hash ignores its value, as `Hash` may.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Unhashed(Option<i64>);

impl Hash for Unhashed {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Two processes increment a counter by reading it in one round and writing it in the next.
fn increments(end_condition: &'static str) -> Build {
    let round = |mut worker: Worker, Unhashed(read)| async move {
        let mut session = worker.session();
        if let Some(n) = read {
            let written = session
                .execute("UPDATE t SET n = $1", &[(n + 1).into()])
                .await;
            return written.map(|_| Control::Done);
        }
        let result = session.execute("SELECT n FROM t", &[]).await?;
        Ok(Control::Again(Unhashed(result.rows[0][0].as_int())))
    };
    Arc::new(move || {
        Explorer::new(Postgres::default())
            .setup("CREATE TABLE t (n bigint); INSERT INTO t VALUES (0)")
            .steps("worker", Unhashed(None), round)
            .count(2)
            .at_end("the count is right", end_condition)
    })
}

#[test]
fn local_states_with_equal_hashes_stay_distinct() {
    let lost_update = increments("SELECT n FROM t WHERE n <> 2");
    let verdict = lost_update().run().unwrap().verdict;
    assert!(matches!(verdict, Verdict::Violated(_)), "{verdict}");
    assert_eq!(
        on_threads(2, &lost_update).0.run().unwrap().verdict,
        verdict
    );

    let (explorer, threads) = on_threads(2, &increments("SELECT n FROM t WHERE n > 2"));
    assert_eq!(explorer.run().unwrap().verdict, Verdict::Holds);
    let ends = threads.ends.lock().unwrap();
    assert!(
        !ends.is_empty() && ends.iter().all(Result::is_err),
        "{ends:?}"
    );
}

#[test]
fn a_property_that_the_replicas_lack_is_still_checked() {
    let build: Build = Arc::new(|| {
        let add = |mut worker: Worker| async move {
            worker
                .session()
                .execute("UPDATE t SET n = n + 1", &[])
                .await
        };
        Explorer::new(Postgres::default())
            .setup("CREATE TABLE t (n int); INSERT INTO t VALUES (0)")
            .process("worker", add)
            .count(2)
    });
    let explorer = on_threads(2, &build).0;
    let explorer = explorer.never("n stays small", "SELECT n FROM t WHERE n = 2");
    let verdict = explorer.run().unwrap().verdict;
    assert!(matches!(verdict, Verdict::Violated(_)), "{verdict}");
}

#[test]
fn the_state_limit_has_the_same_effect_on_any_number_of_threads() {
    let build: Build = Arc::new(|| super::workers(4, 4, 1));
    let run = |explorer| with_state_limit(explorer, 100).run().unwrap();
    let one = run(build());
    let three = run(on_threads(3, &build).0);
    assert!(matches!(one.verdict, Verdict::Incomplete(_)));
    assert_eq!(one, three);
}

#[test]
fn threads_start_again_after_the_first_read_of_untracked_data() {
    let case = Case(Arc::new(|| super::observations::late_reader(2)), None);
    case.check_outcomes().unwrap();
}
