//! Tests of the statements that the advisory strategy sends to a fake server.

use super::*;
use crate::fake::Call;

type Fail = Option<Result<QueryResult, DbError>>;

fn default_result(sql: &str) -> QueryResult {
    let yes = |column: &str| rows(&[column], &[&[Value::Bool(true)]]);
    match sql.split(' ').next() {
        Some("SELECT") if sql.contains("row_key") => rows(
            &["row_id", "row_key"],
            &[
                &[7.into(), "a".into()],
                &[8.into(), "a".into()],
                &[9.into(), "b".into()],
            ],
        ),
        Some("SELECT") if sql.contains("unlock") => yes("unlocked"),
        Some("SELECT") => yes("locked"),
        Some("UPDATE") => rows(
            &["id", "attempt", "body"],
            &[&[7.into(), 1.into(), "mail".into()]],
        ),
        Some(word @ "DELETE") => affected(word, 1),
        Some(word) => QueryResult::tag(word),
        None => QueryResult::default(),
    }
}

/// Returns a fake server with three jobs, two of which share a key. `fail` can override any
/// response.
fn server(mut fail: impl FnMut(&Call) -> Fail + Send + 'static) -> FakeHost {
    FakeHost::new(NOW, move |call: &Call| {
        fail(call).unwrap_or_else(|| Ok(default_result(&call.sql)))
    })
}

fn open(host: &FakeHost, connections: usize, options: AdvisoryOptions) -> Advisory<FakeHost> {
    let table = small_table().advisory_lock("{tenant}");
    let pool = Pool::new(host.clone(), connections);
    Advisory::open(pool, Dialect::Postgres, table, options).unwrap()
}

/// Returns the log with each statement abbreviated to its step name.
fn steps(host: &FakeHost) -> Vec<String> {
    let kinds = [
        ("row_key", "choose"),
        ("pg_try_advisory_lock", "lock"),
        ("pg_advisory_unlock", "unlock"),
        ("UPDATE", "take"),
        ("DELETE", "ack"),
    ];
    let cut = |line: String| {
        let (session, sql) = line.split_once(' ').unwrap();
        let kind = kinds.iter().find(|(word, _)| sql.contains(word));
        let word = kind.map_or_else(|| sql.split(' ').next().unwrap_or_default(), |(_, k)| k);
        format!("{session} {word}")
    };
    host.take_log().into_iter().map(cut).collect()
}

fn false_result() -> Fail {
    Some(Ok(rows(&["locked"], &[&[Value::Bool(false)]])))
}

#[test]
fn each_key_gets_one_connection_and_one_row() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, 4, AdvisoryOptions::default());
        let mut deliveries = queue.claim(3).await.unwrap();
        assert_eq!(deliveries.len(), 2, "two rows share a key");
        assert_eq!(deliveries[0].job().attempt(), Some(1), "the first delivery");
        assert_eq!(host.open_sessions(), 2);
        for delivery in &mut deliveries {
            delivery.settle(Settlement::Ack).await.unwrap();
            let again = delivery.settle(Settlement::Ack).await;
            assert_eq!(again, Err(ClaimError::Closed), "settled once");
        }
        assert_eq!(
            host.open_sessions(),
            2,
            "connections are kept for the next claim"
        );
    });
    assert_eq!(
        steps(&host),
        [
            "1 connect",
            "1 choose",
            "1 lock",
            "1 take",
            "2 connect",
            "2 lock",
            "2 take",
            "1 ack",
            "1 unlock",
            "2 ack",
            "2 unlock"
        ],
        "the settlement is stored before the unlock"
    );
}

#[test]
fn a_claim_does_not_wait_for_connections_that_it_holds_itself() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, 1, AdvisoryOptions::default());
        let deliveries = queue.claim(3).await.unwrap();
        assert_eq!(deliveries.len(), 1);
    });
}

#[test]
fn locked_key_is_skipped() {
    let host = server(|call| {
        call.sql
            .contains("try_advisory_lock")
            .then(false_result)
            .flatten()
    });
    host.run(async {
        let queue = open(&host, 1, AdvisoryOptions::default());
        assert!(queue.claim(3).await.unwrap().is_empty());
    });
    let expected = ["1 connect", "1 choose", "1 lock", "1 lock", "1 lock"];
    assert_eq!(steps(&host), expected, "on one connection");
}

#[test]
fn a_row_that_was_settled_before_the_lock_is_left_alone() {
    let gone = |call: &Call| {
        let none = rows(&["id", "attempt", "body"], &[]);
        call.sql.starts_with("UPDATE").then_some(Ok(none))
    };
    let host = server(gone);
    host.run(async {
        let queue = open(&host, 1, AdvisoryOptions::default());
        assert!(queue.claim(1).await.unwrap().is_empty());
    });
    let expected = ["1 lock", "1 take", "1 unlock"].repeat(3);
    assert_eq!(steps(&host)[2..], expected);
}

#[test]
fn every_failure_at_every_call() {
    // Calls: 0 connect, 1 choose, 2 lock, 3 take, 4 ack, 5 unlock.
    for number in 0..=5 {
        for failure in [lock_timeout(), connection_lost()] {
            let gone = &*failure.code == "08006";
            let ambiguous = |phase| ClaimError::Ambiguous {
                phase,
                error: failure.clone(),
            };
            let expected = match (number, gone) {
                (0, _) => Err(ClaimError::Connect(failure.clone())),
                (3, true) => Err(ambiguous(Phase::Claim)),
                (4, true) => Err(ambiguous(Phase::Settle)),
                (5, _) => Ok(()),
                _ => Err(ClaimError::Database(failure.clone())),
            };
            let fails = failure.clone();
            let host = server(move |call| (call.number == number).then(|| Err(fails.clone())));
            host.run(async {
                let queue = open(&host, 1, AdvisoryOptions::default());
                let result = match queue.claim(1).await {
                    Ok(mut deliveries) => deliveries[0].settle(Settlement::Ack).await,
                    Err(error) => Err(error),
                };
                assert_eq!(result, expected, "call {number}");
                // A failed lock may still have locked, and a failed unlock may not have unlocked,
                // so those connections are never reused.
                let retained = !gone && !matches!(number, 0 | 2 | 5);
                assert_eq!(host.open_sessions(), usize::from(retained), "call {number}");
            });
        }
    }
}

#[test]
fn an_unlock_that_is_not_confirmed_closes_the_connection() {
    let host = server(|call| call.sql.contains("unlock").then(false_result).flatten());
    host.run(async {
        let queue = open(&host, 1, AdvisoryOptions::default());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        delivery.settle(Settlement::Retry).await.unwrap();
        assert_eq!(host.open_sessions(), 0);
    });
    assert_eq!(
        steps(&host).pop().unwrap(),
        "1 unlock",
        "a retry writes nothing"
    );
}

#[test]
fn dropped_delivery_releases_its_key() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, 1, AdvisoryOptions::default());
        drop(queue.claim(1).await.unwrap());
        assert_eq!(
            queue.claim(1).await.unwrap().len(),
            1,
            "on the same connection"
        );
    });
    let words = steps(&host);
    assert_eq!(words[3..5], ["1 take", "1 unlock"]);
    assert_eq!(words.iter().filter(|w| w.ends_with("connect")).count(), 1);
}

#[test]
fn close_releases_all_keys() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, 2, AdvisoryOptions::default());
        let mut deliveries = queue.claim(3).await.unwrap();
        queue.close();
        assert_eq!(host.open_sessions(), 0);
        let late = deliveries[0].settle(Settlement::Ack).await;
        assert_eq!(late, Err(ClaimError::Closed));
        assert_eq!(queue.claim(1).await.unwrap_err(), ClaimError::Closed);
    });
}

#[test]
fn the_handlers_transaction_ends_before_the_lock() {
    for (settlement, expected) in [
        (
            Settlement::Ack,
            ["1 BEGIN", "1 ack", "1 COMMIT", "1 unlock"],
        ),
        (
            Settlement::Drop,
            ["1 BEGIN", "1 ROLLBACK", "1 ack", "1 unlock"],
        ),
    ] {
        let host = server(|_| None);
        host.run(async {
            let queue = open(&host, 1, AdvisoryOptions::default());
            let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
            delivery.transaction(None).await.unwrap();
            delivery.settle(settlement).await.unwrap();
        });
        assert_eq!(steps(&host)[4..], expected);
    }
}

#[test]
fn failed_handler_transaction_stores_nothing() {
    let host = server(|call| (call.sql == "COMMIT").then(|| Ok(QueryResult::tag("ROLLBACK"))));
    host.run(async {
        let queue = open(&host, 1, AdvisoryOptions::default());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        delivery.transaction(None).await.unwrap();
        let result = delivery.settle(Settlement::Ack).await;
        assert_eq!(result, Err(ClaimError::RolledBack));
    });
}

#[test]
fn mutations_inject_their_bugs() {
    let run = |mutation, unlock_fails: bool| {
        let host = server(move |call| {
            let unlock = unlock_fails && call.sql.contains("unlock");
            unlock.then(false_result).flatten()
        });
        host.run(async {
            let options = AdvisoryOptions {
                mutation: Some(mutation),
                ..AdvisoryOptions::default()
            };
            let queue = open(&host, 1, options);
            let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
            delivery.settle(Settlement::Ack).await.unwrap();
            (steps(&host), host.open_sessions())
        })
    };
    let (early, _) = run(Mutation::UnlockBeforeSettle, false);
    assert_eq!(early[4..], ["1 unlock", "1 ack"]);
    let (_, retained) = run(Mutation::IgnoreUnlock, true);
    assert_eq!(
        retained, 1,
        "the connection is reused while it holds the lock"
    );
}

#[test]
fn keys_of_one_process_exclude_one_another() {
    let table = KeyTable::new();
    let key = "a".into();
    let held = table.try_lock(&key).unwrap();
    assert!(
        table.clone().try_lock(&key).is_none(),
        "clones share one table"
    );
    assert!(table.try_lock(&"b".into()).is_some());
    assert!(KeyTable::new().try_lock(&key).is_some(), "another process");
    drop(held);
    assert!(table.try_lock(&key).is_some());
    assert_eq!(table.held_count(), 0);
}
