//! Tests that the shortcuts for large tables give the same results as the long way, with less work.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use proptest::prelude::*;
use rowlock_engine::database::{Backtrack as _, Database as _, Engine, Progress, Request};
use rowlock_engine::interrupt::{self, Watcher};
use rowlock_explorer::{Explorer, Reductions, Worker};
use rowlock_model::verdict::{Bounds, Verdict};
use rowlock_model::{Session as _, comparisons};
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_sqlite::Sqlite;

#[derive(Default)]
struct Polls(Cell<u64>);

impl Watcher for Polls {
    fn poll(&self, _: usize) -> Option<String> {
        self.0.update(|count| count + 1);
        None
    }
}

/// Returns the work of `body`, as the number of times that it would have checked its limits.
fn work(body: impl FnOnce()) -> u64 {
    let polls = Rc::new(Polls::default());
    let _guard = interrupt::watch(polls.clone());
    body();
    polls.0.get()
}

/// Returns the rows for a `VALUES` clause, with the numbers from 1 to `count` in place of `#`.
fn rows(row: &str, count: u32) -> String {
    Vec::from_iter((1..=count).map(|n| row.replace('#', &n.to_string()))).join(", ")
}

/// Returns the search of one process for each of the `scripts`, on a table with `count` further rows. A line break
/// in a script begins another request. Each request must succeed, unless it `may_fail`.
fn explorer<D: Engine + Clone>(db: &D, scripts: &[&str], count: u32, may_fail: bool) -> Explorer {
    let setup = format!(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t VALUES (0, 0), {}",
        rows("(#, 0)", count)
    );
    let mut explorer = Explorer::new(db.clone()).setup(&setup);
    for (name, script) in ["a", "b", "c"].into_iter().zip(scripts) {
        let script = Arc::<str>::from(*script);
        explorer = explorer.process(name, move |mut worker: Worker| {
            let script = Arc::clone(&script);
            async move {
                let mut session = worker.session();
                for request in script.lines() {
                    let result = session.batch_execute(request).await;
                    assert!(may_fail || result.is_ok(), "{request}");
                }
            }
        });
    }
    explorer.never("negative", "SELECT id FROM t WHERE n < 0")
}

/// Returns the number of states of that search.
fn states<D: Engine + Clone>(db: &D, scripts: [&str; 2], count: u32) -> u64 {
    let found = explorer(db, &scripts, count, false).run().unwrap();
    assert!(matches!(found.verdict, Verdict::Holds), "{}", found.verdict);
    found.counts.states
}

const UPDATE_ALL: &str = "UPDATE t SET n = n + 1";

/// Asserts that the number of states grows evenly with the number of preemption points. Each point is
/// tried for the smaller sizes, so this shows that the larger ones lose none.
#[track_caller]
fn assert_even_growth(states: impl Fn(u32) -> u64) {
    let counts = [7, 10, 13, 16, 19, 22].map(states);
    let growth = Vec::from_iter(counts.array_windows().map(|[a, b]| b - a));
    assert!(
        growth.iter().all(|it| *it > 0 && *it == growth[0]),
        "{counts:?}"
    );
}

/// `timeout` sets a lock timeout that is longer than any delay. A rival that has one keeps every point.
fn check_long_statements<D: Engine + Clone>(db: &D, timeout: &str) {
    let patient = |sql: &str| format!("{timeout}; {sql}");
    let first_row = patient("UPDATE t SET n = 5 WHERE id = 0");
    for other in [&first_row, &patient("UPDATE t SET n = 5 WHERE id = 6")] {
        assert_even_growth(|count| states(db, [UPDATE_ALL, other], count));
    }
    // There are four times as many states, and each has a statement that is four times as long.
    let [small, large] =
        [20, 80].map(|count| work(|| _ = states(db, [UPDATE_ALL, &first_row], count)));
    assert!(large < 25 * small, "{small}, {large}");
}

/// Asserts that a search reaches the same final states with and without the pruning of preemptions.
fn assert_same_outcomes(explorer: impl Fn() -> Explorer, name: &str) {
    let pruned = Reductions {
        sleep_sets: true,
        ..Reductions::NONE
    };
    let outcomes = |reductions| explorer().reductions(reductions).outcomes().unwrap().exact;
    assert_eq!(outcomes(pruned), outcomes(Reductions::NONE), "{name}");
}

fn check_waiting_rivals<D: Engine + Clone>(db: &D) {
    let lock_all = "SELECT id FROM t FOR UPDATE";
    let descending = "UPDATE t SET n = 7 WHERE id = 19; UPDATE t SET n = n * 2 WHERE id = 0";
    for rivals in [
        &["UPDATE t SET n = n * 2"][..],
        &[descending],
        &["UPDATE t SET n = 9 WHERE id IN (SELECT id FROM t FOR UPDATE SKIP LOCKED)"],
        &[&format!("BEGIN; {descending}; COMMIT")],
        &[
            "UPDATE t SET n = n * 2 WHERE id = 0",
            "UPDATE t SET n = 5 WHERE id = 1",
        ],
        &[
            "UPDATE t SET n = n * 2 WHERE id = 0",
            "DELETE FROM t WHERE id = 18",
        ],
        &["SET TRANSACTION ISOLATION LEVEL READ COMMITTED; UPDATE t SET n = 9 WHERE n = 0"],
    ] {
        for long in [lock_all, UPDATE_ALL] {
            let scripts = [&[long], rivals].concat();
            assert_same_outcomes(|| explorer(db, &scripts, 20, true), &scripts.join(" and "));
        }
    }
}

#[test]
fn a_long_statement_on_postgres_keeps_its_preemptions_without_a_dry_run_for_each() {
    check_long_statements(&Postgres::new(0), "SET lock_timeout = '100h'");
}

#[test]
fn a_long_statement_needs_only_one_preemption_at_which_its_rivals_wait() {
    let innodb = MySql::new(Flavor::MARIADB_11_8);
    let [small, large] = [20, 80].map(|count| states(&innodb, [UPDATE_ALL; 2], count));
    assert_eq!(small, large);
}

#[test]
fn a_rival_that_can_time_out_keeps_every_preemption_of_a_long_statement() {
    let rival = "UPDATE t SET n = 5 WHERE id = 0
        UPDATE t SET n = 9 WHERE id IN (SELECT id FROM t FOR UPDATE SKIP LOCKED)";
    let bounds = Bounds {
        clock: 1,
        preemptions: 1,
        ..Bounds::default()
    };
    let explorer = || {
        explorer(
            &MySql::new(Flavor::MARIADB_11_8),
            &[UPDATE_ALL, rival],
            20,
            true,
        )
    };
    assert_same_outcomes(|| explorer().bounds(bounds.clone()).default_clock(), rival);
}

#[test]
#[ignore = "long"]
fn the_omitted_preemptions_of_a_long_statement_lose_no_final_state() {
    check_waiting_rivals(&MySql::new(Flavor::MARIADB_11_8));
    check_waiting_rivals(&Postgres::new(0));
}

#[test]
#[ignore = "long"]
fn a_long_statement_on_innodb_keeps_its_preemptions_without_a_dry_run_for_each() {
    let timeout = "SET innodb_lock_wait_timeout = 360000";
    check_long_statements(&MySql::new(Flavor::MARIADB_11_8), timeout);
}

#[test]
fn a_long_script_is_preempted_where_it_frees_a_lock_only_briefly() {
    // An enabled timeout would keep every point, so this one is longer than any delay.
    let waiter = format!("PRAGMA busy_timeout = 1000000000; {UPDATE_ALL}");
    let reads = |count: u32| "SELECT 1; ".repeat(count as usize);
    assert_even_growth(|count| {
        let script = format!(
            "BEGIN IMMEDIATE; {} ROLLBACK; BEGIN IMMEDIATE; {} COMMIT",
            reads(5),
            reads(count)
        );
        states(&Sqlite::new(0), [&script, &waiter], 1)
    });
}

/// Tables with every kind of unique key and of foreign key.
const KEYS: &str = "PRAGMA foreign_keys = ON;
    CREATE TABLE p (id INTEGER PRIMARY KEY, a UNIQUE, b TEXT COLLATE NOCASE UNIQUE, c NUMERIC);
    CREATE UNIQUE INDEX partial ON p (c, b COLLATE RTRIM) WHERE id % 2 = 0;
    CREATE UNIQUE INDEX expression ON p (id / 2, c + 0);
    CREATE TABLE c (id INT PRIMARY KEY, a REFERENCES p (a) ON DELETE CASCADE ON UPDATE CASCADE,
        b REFERENCES p (b) ON DELETE SET NULL, c TEXT REFERENCES p) WITHOUT ROWID";

/// Returns the statements that create those tables and give each of them `count` rows.
fn filled_keys(count: u32) -> String {
    format!(
        "{KEYS}; INSERT INTO p VALUES {}; INSERT INTO c VALUES {}",
        rows("(#, #, 'k#', #)", count),
        rows("(#, #, 'K#', NULL)", count)
    )
}

#[test]
fn keys_on_sqlite_are_checked_without_a_scan() {
    let run = |count: u32| {
        let inserts = (1..=count).map(|n| format!("INSERT INTO c VALUES (-{n}, {n}, NULL, NULL);"));
        let script = format!(
            "{}; {} CREATE UNIQUE INDEX late ON p (c); UPDATE p SET a = -a;
            INSERT INTO p SELECT * FROM p WHERE 1 ON CONFLICT (b) DO UPDATE SET c = -c; DELETE FROM p",
            filled_keys(count),
            String::from_iter(inserts)
        );
        let mut db = Sqlite::new(0);
        let session = db.connect(None);
        let progress = db.submit(session, &Request::Batch(script.into()));
        assert!(
            matches!(&progress, Progress::Done(it) if it.error().is_none()),
            "{progress:?}"
        );
    };
    let [small, large] = [50, 500].map(|count| work(|| run(count)));
    assert!(large < 15 * small, "{small}, {large}");
}

/// Returns a random statement on the tables of [`KEYS`]. Its values are often equal in another spelling.
fn statement_on_keys() -> impl Strategy<Value = String> {
    let spellings = [
        "#", "#.0", "#.5", "'#'", "'#.0'", "'k#'", "'K#'", "'k# '", "x'0#0#'", "NULL",
    ];
    let value = (prop::sample::select(spellings.to_vec()), 0..10u8)
        .prop_map(|(spelling, n)| spelling.replace('#', &n.to_string()));
    let forms = vec![
        "INSERT INTO p VALUES (@, ?, ?, ?)",
        "INSERT OR IGNORE INTO p VALUES (NULL, ?, ?, ?)",
        "REPLACE INTO p VALUES (@, ?, ?, ?)",
        "INSERT INTO p VALUES (NULL, ?, ?, ?) ON CONFLICT (b) DO UPDATE SET a = excluded.a",
        "INSERT INTO c VALUES (@ + 20, ?, NULL, NULL)",
        "INSERT INTO c VALUES (@ + 20, NULL, ?, ?)",
        "UPDATE p SET a = ? WHERE id = @",
        "UPDATE p SET b = ?, c = ? WHERE id = @",
        "UPDATE OR FAIL p SET a = a + 1, c = ? WHERE id > @",
        "UPDATE p SET id = @ + 20 WHERE id = @",
        "UPDATE c SET c = ? WHERE id = @",
        "UPDATE c SET b = ? WHERE id = @",
        "DELETE FROM p WHERE id = @",
        "CREATE UNIQUE INDEX late ON p (c)",
        "DROP INDEX late",
        "PRAGMA foreign_keys = OFF",
        "PRAGMA foreign_keys = ON",
        "SAVEPOINT s",
        "ROLLBACK TO s",
        "RELEASE s",
    ];
    let parts = (
        prop::sample::select(forms),
        prop::collection::vec((value, 1..20u8), 3),
    );
    parts.prop_map(|(form, values)| {
        values.iter().fold(form.to_owned(), |sql, (value, id)| {
            sql.replacen('?', value, 1)
                .replacen('@', &id.to_string(), 1)
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: crate::sample_size(100),
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn keys_on_sqlite_agree_with_a_scan(
        steps in prop::collection::vec((statement_on_keys(), prop::bool::weighted(0.2)), 40),
    ) {
        let run = || {
            let mut db = Sqlite::new(0);
            let session = db.connect(None);
            db.submit(session, &Request::Batch(filled_keys(16).into()));
            let step = |(sql, is_undone): &(String, bool)| {
                let mark = db.mark();
                let sql = format!("{sql}; PRAGMA foreign_key_check");
                let outcome = (db.submit(session, &Request::Batch(sql.into())), db.fingerprint());
                if *is_undone {
                    db.undo_to(mark);
                }
                outcome
            };
            Vec::from_iter(steps.iter().map(step))
        };
        // While comparisons are recorded, the simulator scans the tables.
        let mut scanned = Vec::new();
        comparisons::track(|| scanned = run());
        prop_assert_eq!(run(), scanned);
    }
}
