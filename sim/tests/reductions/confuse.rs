//! A search goes on from the first of several states that count as one: whatever is possible behind one of
//! them must be possible behind the others. A failure names the step that tells two of them apart.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, TestRng, TestRunner};
use rowlock_explorer::{Broken, Explorer, ProcessSpec, Worker};
use rowlock_model::{Isolation, Session as _};
use rowlock_postgres::Postgres;

use super::{Subject, check, programs, quick};
use super::{rng, rng_of_innodb, rng_of_sqlite, rng_of_the_long_tests};

/// States of one program that are looked at.
const STATES_MAX: usize = 300;

pub(crate) fn is_one(subject: &impl Subject) -> Result<(), String> {
    let found = subject.explorer().confused_states(STATES_MAX);
    match found.map_err(|error| error.to_string())? {
        Some(confusion) => Err(confusion.to_string()),
        None => Ok(()),
    }
}

fn check_states<S: Strategy>(cases: u32, rng: TestRng, strategy: &S)
where
    S::Value: Subject,
{
    check(cases, rng, strategy, is_one);
}

#[test]
fn states_of_toy_programs_that_count_as_one_are_one() {
    check_states(quick(1_000), rng(), &programs::toy());
}

#[test]
fn states_of_sql_programs_that_count_as_one_are_one() {
    check_states(quick(1_000), rng(), &programs::sql_with_scans());
}

/// Times are relative to now in them, as long as nobody sees what time it is.
#[test]
fn states_of_programs_with_leases_that_count_as_one_are_one() {
    check_states(quick(1_000), rng(), &programs::lease::programs());
}

/// Otherwise the programs would show nothing.
#[test]
fn states_of_programs_that_see_what_time_it_is_are_not_one() {
    let mut runner = TestRunner::new_with_rng(Config::default(), rng());
    let programs = programs::lease::timely_programs();
    let confused = (0..100).any(|_| {
        let program = programs.new_tree(&mut runner).expect("a program").current();
        let explorer = program.explorer().broken(Broken::Clock);
        matches!(explorer.confused_states(STATES_MAX), Ok(Some(_)))
    });
    assert!(confused);
}

#[test]
#[ignore = "takes minutes in release"]
fn states_of_many_programs_with_leases_that_count_as_one_are_one() {
    check_states(
        20_000,
        rng_of_the_long_tests(),
        &programs::lease::programs(),
    );
}

#[test]
fn states_of_sqlite_programs_that_count_as_one_are_one() {
    check_states(quick(1_000), rng_of_sqlite(), &programs::sqlite::programs());
}

#[test]
fn states_of_innodb_programs_that_count_as_one_are_one() {
    check_states(quick(1_000), rng_of_innodb(), &programs::innodb::programs());
}

#[test]
#[ignore = "takes minutes in release"]
fn states_of_many_sql_programs_that_count_as_one_are_one() {
    check_states(20_000, rng_of_the_long_tests(), &programs::sql_with_scans());
}

#[test]
#[ignore = "takes minutes in release"]
fn states_of_many_innodb_programs_that_count_as_one_are_one() {
    check_states(
        20_000,
        rng_of_the_long_tests(),
        &programs::innodb::programs(),
    );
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
                if session.exec(text, &[]).await.is_err() {
                    let _ = session.exec("ROLLBACK", &[]).await;
                    break;
                }
            }
        };
        let process = ProcessSpec::new(format!("client{at}"), runs);
        explorer = explorer.add(process.isolation(Isolation::Serializable));
    }
    let found = explorer.confused_states(100_000);
    let found = found.expect("it can be explored");
    assert_eq!(found.map(|confusion| confusion.to_string()), None);
}

/// What a SERIALIZABLE transaction is compared with may come later than the state: whether a transaction id
/// that is kept is the next one to be handed out counts before it is.
#[test]
fn a_transaction_that_overlaps_an_ended_one_is_not_one_that_began_behind_it() {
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
fn what_a_commit_has_made_counts_wherever_it_lies() {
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
fn no_answer_shows_a_transaction_id_that_is_no_part_of_the_state() {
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
