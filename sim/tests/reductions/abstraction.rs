//! Checks that row order and absolute time are abstracted away only while no program observes them.

use rowlock_explorer::{Explorer, InjectedBug, OutcomeSet, Reductions, Worker};
use rowlock_model::Session as _;
use rowlock_model::verdict::Bounds;
use rowlock_postgres::Postgres;

use super::{
    ALL_WITH_RELATIVE_TIMES, INVISIBLE_STEPS, RELATIVE_TIMES, ROW_ORDER, SLEEP_SETS,
    compare_exactly,
};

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
