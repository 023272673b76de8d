//! Checks that fingerprints are sound. The search expands only the first of several states with the
//! same fingerprint, so all of them must have the same successors. A failure names the step that
//! distinguishes two such states.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, TestRng, TestRunner};
use rowlock_explorer::{Explorer, InjectedBug, ProcessSpec, Worker};
use rowlock_model::{Isolation, Session as _};
use rowlock_postgres::Postgres;

use super::{Explorable, check, innodb_rng, long_test_rng, programs, quick, rng, sqlite_rng};

/// The maximum number of states examined per program.
const STATES_MAX: usize = 300;

pub(crate) fn check_no_false_merge(program: &impl Explorable) -> Result<(), String> {
    let found = program.explorer().find_false_merge(STATES_MAX);
    match found.map_err(|error| error.to_string())? {
        Some(false_merge) => Err(false_merge.to_string()),
        None => Ok(()),
    }
}

fn check_states<S: Strategy>(cases: u32, rng: TestRng, strategy: &S)
where
    S::Value: Explorable,
{
    check(cases, rng, strategy, check_no_false_merge);
}

#[test]
#[ignore = "long"]
fn toy_fingerprints_are_sound() {
    check_states(quick(1_000), rng(), &programs::toy());
}

#[test]
#[ignore = "long"]
fn sql_fingerprints_are_sound() {
    check_states(quick(1_000), rng(), &programs::sql_with_scans());
}

/// These programs use relative timestamps unless they observe the absolute time.
#[test]
#[ignore = "long"]
fn lease_fingerprints_are_sound() {
    check_states(quick(1_000), rng(), &programs::lease::programs());
}

/// Confirms that the lease programs can detect an unsound time abstraction.
#[test]
#[ignore = "long"]
fn ignoring_observed_time_merges_states_falsely() {
    let mut runner = TestRunner::new_with_rng(Config::default(), rng());
    let programs = programs::lease::absolute_time_programs();
    let merged_falsely = (0..100).any(|_| {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        let explorer = program.explorer().injected_bug(InjectedBug::Clock);
        matches!(explorer.find_false_merge(STATES_MAX), Ok(Some(_)))
    });
    assert!(merged_falsely);
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_lease_fingerprints_are_sound() {
    check_states(20_000, long_test_rng(), &programs::lease::programs());
}

#[test]
#[ignore = "long"]
fn sqlite_fingerprints_are_sound() {
    check_states(quick(1_000), sqlite_rng(), &programs::sqlite::programs());
}

#[test]
#[ignore = "long"]
fn innodb_fingerprints_are_sound() {
    check_states(quick(1_000), innodb_rng(), &programs::innodb::programs());
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_sql_fingerprints_are_sound() {
    check_states(20_000, long_test_rng(), &programs::sql_with_scans());
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_innodb_fingerprints_are_sound() {
    check_states(20_000, long_test_rng(), &programs::innodb::programs());
}

/// Runs sessions at `SERIALIZABLE` over two tables and checks that no states are falsely merged.
fn check_serializable(sessions: &[&'static [&'static str]]) {
    let mut explorer = Explorer::new(Postgres::default()).setup(
        "CREATE TABLE a (id INT PRIMARY KEY, v INT); INSERT INTO a VALUES (1, 0), (2, 0); \
         CREATE TABLE b (id INT PRIMARY KEY, v INT); INSERT INTO b VALUES (1, 0), (2, 0)",
    );
    for (at, texts) in sessions.iter().copied().enumerate() {
        let runs = move |mut worker: Worker| async move {
            let mut session = worker.session();
            for text in texts {
                if session.execute(text, &[]).await.is_err() {
                    let _ = session.execute("ROLLBACK", &[]).await;
                    break;
                }
            }
        };
        let process = ProcessSpec::new(format!("client{at}"), runs);
        explorer = explorer.add(process.isolation(Isolation::Serializable));
    }
    let found = explorer.find_false_merge(100_000);
    let found = found.expect("the exploration runs");
    assert_eq!(found.map(|false_merge| false_merge.to_string()), None);
}

/// A `SERIALIZABLE` transaction may be compared with one that starts later. The fingerprint must
/// therefore record whether a stored transaction ID is the next to be assigned, even before it is
/// assigned.
#[test]
#[ignore = "long"]
fn overlapping_and_later_transactions_are_distinguished() {
    const CLAIMS: &[&str] = &[
        "BEGIN",
        "SELECT v FROM a WHERE id = 1",
        "SELECT id FROM a WHERE v < 2 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        "ROLLBACK",
    ];
    check_serializable(&[CLAIMS, CLAIMS]);
}

/// The storage location of the versions created by a commit must not affect the fingerprint.
#[test]
#[ignore = "long"]
fn committed_versions_count_regardless_of_location() {
    const DELETES: &[&str] = &[
        "BEGIN",
        "DELETE FROM b WHERE id = 1",
        "SELECT v FROM a WHERE id = 1",
        "COMMIT",
    ];
    const UPDATE: &str = "UPDATE a SET v = v + 1 WHERE id = 1";
    check_serializable(&[DELETES, DELETES, &["BEGIN", UPDATE, UPDATE, "COMMIT"]]);
}

/// An error that named the pivot by its transaction ID would expose the order in which IDs were
/// assigned.
#[test]
#[ignore = "long"]
fn no_response_exposes_an_abstracted_transaction_id() {
    const SKEWS: &[&str] = &[
        "BEGIN",
        "SELECT v FROM b WHERE id = 1",
        "UPDATE a SET v = 1 WHERE id = 1",
        "COMMIT",
    ];
    const WRITES: &[&str] = &[
        "UPDATE b SET v = v + 1 WHERE v < 1",
        "INSERT INTO a VALUES (2, 0) ON CONFLICT (id) DO UPDATE SET v = 1",
    ];
    check_serializable(&[SKEWS, SKEWS, WRITES]);
}
