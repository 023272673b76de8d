//! A search goes on from the first of several states that count as one: whatever is possible behind one of
//! them must be possible behind the others. A failure names the step that tells two of them apart.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, TestRng, TestRunner};
use rowlock_explorer::{Explorer, InjectedBug, ProcessSpec, Worker};
use rowlock_model::{Isolation, Session as _};
use rowlock_postgres::Postgres;

use super::{Subject, check, programs, quick};
use super::{innodb_rng, long_test_rng, rng, sqlite_rng};

/// States of one program that are looked at.
const STATES_MAX: usize = 300;

pub(crate) fn check_no_false_merge(subject: &impl Subject) -> Result<(), String> {
    let found = subject.explorer().find_false_merge(STATES_MAX);
    match found.map_err(|error| error.to_string())? {
        Some(false_merge) => Err(false_merge.to_string()),
        None => Ok(()),
    }
}

fn check_states<S: Strategy>(cases: u32, rng: TestRng, strategy: &S)
where
    S::Value: Subject,
{
    check(cases, rng, strategy, check_no_false_merge);
}

#[test]
fn toy_fingerprints_are_sound() {
    check_states(quick(1_000), rng(), &programs::toy());
}

#[test]
fn sql_fingerprints_are_sound() {
    check_states(quick(1_000), rng(), &programs::sql_with_scans());
}

/// Times are relative to now in them, as long as nobody sees what time it is.
#[test]
fn lease_fingerprints_are_sound() {
    check_states(quick(1_000), rng(), &programs::lease::programs());
}

/// Otherwise the programs would show nothing.
#[test]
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
#[ignore = "takes minutes in release"]
fn many_lease_fingerprints_are_sound() {
    check_states(20_000, long_test_rng(), &programs::lease::programs());
}

#[test]
fn sqlite_fingerprints_are_sound() {
    check_states(quick(1_000), sqlite_rng(), &programs::sqlite::programs());
}

#[test]
fn innodb_fingerprints_are_sound() {
    check_states(quick(1_000), innodb_rng(), &programs::innodb::programs());
}

#[test]
#[ignore = "takes minutes in release"]
fn many_sql_fingerprints_are_sound() {
    check_states(20_000, long_test_rng(), &programs::sql_with_scans());
}

#[test]
#[ignore = "takes minutes in release"]
fn many_innodb_fingerprints_are_sound() {
    check_states(20_000, long_test_rng(), &programs::innodb::programs());
}

/// Sessions that run statements at SERIALIZABLE, over two tables: no two states may be confused.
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
    let found = found.expect("it can be explored");
    assert_eq!(found.map(|false_merge| false_merge.to_string()), None);
}

/// What a SERIALIZABLE transaction is compared with may come later than the state: whether a transaction id
/// that is kept is the next one to be handed out counts before it is.
#[test]
fn overlapping_and_later_transactions_are_distinguished() {
    const CLAIMS: &[&str] = &[
        "BEGIN",
        "SELECT v FROM a WHERE id = 1",
        "SELECT id FROM a WHERE v < 2 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
        "ROLLBACK",
    ];
    check_serializable(&[CLAIMS, CLAIMS]);
}

/// Where the server keeps the versions that a commit has made tells nothing.
#[test]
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

/// An error that names the pivot by its transaction id would tell in which order ids were handed out.
#[test]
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
