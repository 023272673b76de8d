//! Tests of the statements that FIFO queues, and queues on databases other than PostgreSQL, send to
//! a fake server.

use super::*;
use crate::fake::Call;

/// Returns a fake server with a one-row queue. `free` is whether an attempt to take the FIFO
/// queue's lock succeeds. A call for which `fail` returns true gets a lock timeout.
fn server(free: bool, mut fail: impl FnMut(&Call) -> bool + Send + 'static) -> FakeHost {
    FakeHost::new(NOW, move |call: &Call| {
        if fail(call) {
            return Err(lock_timeout());
        }
        let yes = |yes: bool| rows(&["free"], &[&[Value::Int(i64::from(yes))]]);
        Ok(match call.sql.split(' ').next() {
            Some("SELECT") if call.sql.contains("RELEASE_LOCK") => yes(true),
            Some("SELECT") if call.sql.ends_with("AS free") => yes(free),
            Some("SELECT") if call.sql.contains("VERSION") => {
                rows(&["version"], &[&["8.0.0-log".into()]])
            }
            Some("SELECT" | "WITH") => rows(&["id", "attempt"], &[&[7.into(), 1.into()]]),
            Some(word @ ("UPDATE" | "DELETE" | "INSERT")) => affected(word, 1),
            Some(word) => QueryResult::tag(word),
            None => QueryResult::default(),
        })
    })
}

fn table() -> Table {
    Table::new("job", "id").attempt("attempt").schema("work")
}

/// Returns the log without the connect, with each statement abbreviated to one word.
fn steps(host: &FakeHost) -> Vec<String> {
    let kinds = [
        ("INSERT", "copy"),
        ("RELEASE_LOCK", "unguard"),
        ("AS free", "guard"),
        ("SELECT", "claim"),
        ("WITH", "claim"),
    ];
    let cut = |line: String| {
        let sql = line.split_once(' ').map_or("", |(_, sql)| sql);
        let kind = kinds.iter().find(|(word, _)| sql.contains(word));
        let first = sql.split([' ', ';']).next().unwrap_or_default();
        kind.map_or(first, |(_, kind)| kind).to_owned()
    };
    host.take_log().into_iter().skip(1).map(cut).collect()
}

fn fifo() -> Option<FifoGuard> {
    Some(FifoGuard::Lock)
}

#[test]
fn row_lock_claim_holds_guard_until_transaction_ends() {
    for (dialect, expected) in [
        (
            Dialect::Postgres,
            &["BEGIN", "guard", "claim", "DELETE", "COMMIT"][..],
        ),
        (
            Dialect::MySql,
            &["SET", "guard", "claim", "DELETE", "COMMIT", "unguard"][..],
        ),
    ] {
        let host = server(true, |_| false);
        host.set_dialect(dialect);
        host.run(async {
            let options = RowLockOptions {
                fifo: fifo(),
                ..RowLockOptions::default()
            };
            let pool = Pool::new(host.clone(), 1);
            let queue = RowLock::open(pool, dialect, table(), options).unwrap();
            let batch = queue.claim(1).await.unwrap().unwrap();
            batch.settle_all(Settlement::Ack).await.unwrap();
            assert_eq!(host.open_sessions(), 1);
        });
        assert_eq!(steps(&host), expected);
    }
}

#[test]
fn busy_queue_yields_empty_claim() {
    let host = server(false, |_| false);
    host.set_dialect(Dialect::MySql);
    host.run(async {
        let options = RowLockOptions {
            fifo: fifo(),
            ..RowLockOptions::default()
        };
        let pool = Pool::new(host.clone(), 1);
        let queue = RowLock::open(pool, Dialect::MySql, table(), options).unwrap();
        assert!(queue.claim(1).await.unwrap().is_none());
        assert_eq!(host.open_sessions(), 1);
    });
    // A guard that was not acquired is not released.
    assert_eq!(steps(&host), ["SET", "guard", "ROLLBACK"]);
}

#[test]
fn a_fifo_queue_is_claimed_at_read_committed() {
    let host = server(true, |_| false);
    for isolation in [
        ClaimIsolation::DatabaseDefault,
        ClaimIsolation::At(rowlock_model::Isolation::RepeatableRead),
        ClaimIsolation::At(rowlock_model::Isolation::Serializable),
    ] {
        let options = RowLockOptions {
            fifo: fifo(),
            isolation,
            ..RowLockOptions::default()
        };
        let pool = Pool::new(host.clone(), 1);
        let error = RowLock::open(pool, Dialect::MySql, table(), options).unwrap_err();
        assert_eq!(
            error.to_string(),
            "a FIFO queue requires READ COMMITTED; use `ClaimIsolation::ReadCommitted`"
        );
    }
}

fn lease(host: &FakeHost, dialect: Dialect, fifo: Option<FifoGuard>) -> Lease<FakeHost> {
    let options = LeaseOptions {
        fifo,
        without_heartbeat: true,
        ..LeaseOptions::default()
    };
    let table = table().locked_until("until").dead_letter_table("dead");
    host.set_dialect(dialect);
    Lease::open(Pool::new(host.clone(), 1), dialect, table, options).unwrap()
}

#[test]
fn a_lease_on_mysql_is_stamped_and_committed() {
    for (fifo, expected) in [
        (None, &["SET", "claim", "UPDATE", "COMMIT"][..]),
        (
            fifo(),
            &["SET", "guard", "claim", "UPDATE", "COMMIT", "unguard"][..],
        ),
    ] {
        let host = server(true, |_| false);
        host.run(async {
            let queue = lease(&host, Dialect::MySql, fifo);
            let delivery = queue.claim(1).await.unwrap().pop().unwrap();
            assert_eq!(delivery.job().attempt(), Some(1));
            assert_eq!(host.open_sessions(), 1);
            delivery.forget();
        });
        assert_eq!(steps(&host), expected);
    }
}

#[test]
fn rows_missed_by_the_lease_update_are_not_claimed() {
    // Both rows are locked, so the update affects both or none. Any other count is an error and
    // claims nothing.
    for hit in 0..=2 {
        let host = two_rows(hit);
        host.run(async {
            let queue = lease(&host, Dialect::MariaDb, None);
            let claimed = queue.claim(2).await;
            let ids = |deliveries: Vec<LeaseDelivery<FakeHost>>| -> Vec<Value> {
                let ids = deliveries.iter().map(|d| d.job().id().clone()).collect();
                deliveries.into_iter().for_each(LeaseDelivery::forget);
                ids
            };
            match hit {
                0 => assert_eq!(ids(claimed.unwrap()), []),
                1 => {
                    let error = claimed.map(ids).unwrap_err();
                    assert!(matches!(error, ClaimError::InvalidData(_)), "{error}");
                    assert_eq!(
                        host.open_sessions(),
                        0,
                        "the connection is closed, which rolls back"
                    );
                }
                _ => assert_eq!(ids(claimed.unwrap()), [Value::Int(7), Value::Int(8)]),
            }
        });
        let stamps = steps(&host).iter().filter(|word| *word == "UPDATE").count();
        assert_eq!(stamps, 1);
    }
}

/// SQLite returns the rows of an `UPDATE` in arbitrary order.
#[test]
fn rows_are_delivered_in_claim_order_on_sqlite() {
    let host = FakeHost::new(NOW, |call: &Call| {
        let row = |id: i64, urgency: Value| vec![id.into(), urgency, 1.into()];
        let found = [
            row(4, 2.into()),
            row(3, 1.into()),
            row(2, 2.into()),
            row(1, Value::Null),
        ];
        let found: Vec<&[Value]> = found.iter().map(Vec::as_slice).collect();
        Ok::<QueryResult, DbError>(if call.sql.starts_with("UPDATE") {
            rows(&["id", "urgency", "attempt"], &found)
        } else {
            QueryResult::default()
        })
    });
    host.run(async {
        let table = table().locked_until("until").priority("urgency");
        let options = LeaseOptions {
            without_heartbeat: true,
            ..LeaseOptions::default()
        };
        let pool = Pool::new(host.clone(), 1);
        let queue = Lease::open(pool, Dialect::Sqlite, table, options).unwrap();
        let claimed = queue.claim(4).await.unwrap();
        let ids: Vec<Value> = claimed.iter().map(|d| d.job().id().clone()).collect();
        claimed.into_iter().for_each(LeaseDelivery::forget);
        assert_eq!(ids, [1, 3, 2, 4].map(Value::Int));
    });
}

/// Returns a fake server with two rows, on which an `UPDATE` reports `hit` affected rows.
fn two_rows(hit: u64) -> FakeHost {
    FakeHost::new(NOW, move |call: &Call| {
        Ok::<QueryResult, DbError>(match call.sql.split(' ').next() {
            Some("SELECT") => rows(
                &["id", "attempt"],
                &[&[7.into(), 1.into()], &[8.into(), 1.into()]],
            ),
            Some("UPDATE") => affected("UPDATE", hit),
            Some(word) => QueryResult::tag(word),
            None => QueryResult::default(),
        })
    })
}

#[test]
fn failed_multi_statement_claim_closes_its_connection() {
    // Calls: 0 connect, 1 begin, 2 guard, 3 claim, 4 stamp, 5 commit.
    for number in 1..=5 {
        let host = server(true, move |call| call.number == number);
        host.run(async {
            let queue = lease(&host, Dialect::MySql, fifo());
            let error = queue.claim(1).await.unwrap_err();
            assert_eq!(error, ClaimError::Database(lock_timeout()), "call {number}");
            assert_eq!(
                host.open_sessions(),
                0,
                "closing the connection ends the transaction and releases the guard"
            );
        });
    }
}

#[test]
fn dead_letters_are_copied_and_deleted_in_one_transaction() {
    let host = server(true, |_| false);
    host.run(async {
        let queue = lease(&host, Dialect::MariaDb, None);
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        delivery.settle(Settlement::DeadLetter).await.unwrap();
    });
    assert_eq!(steps(&host)[4..], ["START", "copy", "DELETE", "COMMIT"]);
}

#[test]
fn lease_is_verified_in_handler_transaction() {
    let host = server(true, |call| call.number == 100);
    host.run(async {
        let queue = lease(&host, Dialect::Postgres, None);
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        let mut handler_session = host.connect().await.unwrap();
        delivery.verify_in(&mut handler_session).await.unwrap();
        delivery.forget();
    });
}

#[test]
fn old_server_is_rejected() {
    let host = server(true, |_| false);
    host.run(async {
        let pool = Pool::new(host.clone(), 1);
        let error = check_server(&pool, Dialect::MySql, ClaimStrategy::Lease)
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "mysql 8.0.0 is too old for the lease strategy: 8.0.1 or newer is required"
        );
        assert_eq!(error.recovery(), Recovery::GiveUp);
    });
}

#[test]
fn renewal_affecting_no_row_is_rechecked_on_mysql() {
    // A client that counts changed rows sees 0 when the new expiry equals the old one.
    for (dialect, still_there, lost) in [
        (Dialect::MySql, true, false),
        (Dialect::MariaDb, false, true),
        (Dialect::Sqlite, false, true),
    ] {
        let host = FakeHost::new(NOW, move |call: &Call| {
            let claimed = rows(&["id", "attempt"], &[&[7.into(), 1.into()]]);
            let proof = call.sql.replace('"', "`").starts_with("SELECT `id` FROM");
            Ok::<QueryResult, DbError>(match call.sql.split(' ').next() {
                Some("SELECT") if proof && !still_there => rows(&["id"], &[]),
                Some("SELECT") => claimed,
                Some("UPDATE") if call.sql.contains("RETURNING") => claimed,
                Some("UPDATE") if call.sql.contains("AS target") => affected("UPDATE", 1),
                Some("UPDATE") => affected("UPDATE", 0),
                Some(word) => QueryResult::tag(word),
                None => QueryResult::default(),
            })
        });
        host.run(async {
            let table = table().locked_until("until");
            let pool = Pool::new(host.clone(), 1);
            let queue = Lease::open(pool, dialect, table, LeaseOptions::default()).unwrap();
            let delivery = queue.claim(1).await.unwrap().pop().unwrap();
            host.sleep(std::time::Duration::from_secs(20)).await;
            assert_eq!(delivery.is_lost(), lost, "{dialect}");
            delivery.forget();
        });
    }
}
