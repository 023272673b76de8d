//! The retry loop and `Transaction`, on a session that its owner keeps using after a failure.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use rowlock_claims::retry::{
    BodyError, RetryPolicy, TrackedSession, TransactionBody, TransactionError, transaction,
};
use rowlock_claims::sqlx::{SqlxHost, SqlxSession};
use rowlock_claims::transaction::Transaction;
use rowlock_model::{Dialect, Host, Isolation, Session};

use super::Suite;
use super::database::{Database, TestDriver, effect, host_on, pool_options};
use super::forwarder::Forwarder;
use super::rollbacks::{fatal_statement, prepare};
use crate::live::TestResult;

pub(super) fn add_tests(suite: &mut Suite) {
    add!(suite, dropped_at_each_wait, [Postgres, MySql, Sqlite]);
    add!(suite, dropped_while_blocked, [Postgres, MySql]);
    add!(suite, a_full_pool_of_dead_connections, [Postgres, MySql]);
    add!(suite, a_commit_without_a_reply, [Postgres, MySql], Long);
    add!(suite, an_ignored_rollback, [Postgres, MySql, Sqlite]);
}

const DEBIT: &str = "UPDATE account SET balance = balance - 1 WHERE id = 1";
const CREDIT: &str = "UPDATE account SET balance = balance + 1 WHERE id = 2";

struct Statements<'a>(&'a [&'a str]);

impl<S: Session> TransactionBody<S> for Statements<'_> {
    type Output = ();
    type Error = ();

    fn reset(&mut self) {}

    async fn run(&mut self, session: &mut TrackedSession<'_, S>) -> Result<(), BodyError<()>> {
        for sql in self.0 {
            session.execute(sql, &[]).await?;
            // The future can be dropped between two statements, as well as during one.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

async fn with_retries<DB: TestDriver>(
    host: &SqlxHost<DB>,
    session: &mut SqlxSession<DB>,
    statements: &[&str],
) -> Result<(), TransactionError<()>> {
    let policy = RetryPolicy::for_dialect(host.dialect());
    let level = Some(Isolation::Serializable);
    transaction(host, session, &policy, level, &mut Statements(statements)).await
}

/// Polls a future up to `polls` times, and drops it. Returns whether it has completed.
async fn poll_and_drop(future: impl Future, polls: u32) -> bool {
    let mut future = pin!(future);
    let mut remaining = polls;
    poll_fn(|context| {
        remaining -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(true),
            Poll::Pending if remaining == 0 => Poll::Ready(false),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Checks that the session is in autocommit mode, and that a commit on it stores no half of a
/// transfer.
async fn assert_usable<DB: TestDriver>(db: &Database<DB>, session: &mut SqlxSession<DB>) {
    let before = db.effects().await.len();
    session.execute(&effect(1), &[]).await.expect("a write");
    assert_eq!(
        db.effects().await.len(),
        before + 1,
        "a transaction is open"
    );
    let next = with_retries(&db.host, session, &["SELECT 1"]).await;
    assert_eq!(next, Ok(()));
    assert_eq!(db.balances().await.iter().sum::<i64>(), 0);
}

async fn dropped_at_each_wait<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let session = &mut db.host.connect().await?;
    for uses_the_loop in [true, false] {
        for polls in 1.. {
            let transfer = async {
                if uses_the_loop {
                    with_retries(&db.host, session, &[DEBIT, CREDIT]).await?;
                } else {
                    let mut tx = Transaction::begin(session).await?;
                    tx.execute(DEBIT, &[]).await?;
                    tx.execute(CREDIT, &[]).await?;
                    tx.commit().await?;
                }
                TestResult::Ok(())
            };
            let transfer = async { transfer.await.expect("the transfer succeeds") };
            let has_completed = poll_and_drop(transfer, polls).await;
            assert_usable(&db, session).await;
            if has_completed {
                break;
            }
        }
    }
    Ok(())
}

async fn dropped_while_blocked<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let mut rival = db.pool.begin().await?;
    DB::run_raw(&mut rival, CREDIT).await?;
    let session = &mut db.host.connect().await?;
    let transfer = with_retries(&db.host, session, &[DEBIT, CREDIT]);
    let result = db.host.timeout(Duration::from_millis(100), transfer).await;
    assert!(result.is_err(), "{result:?}");
    rival.rollback().await?;
    // The locks must be released although the session is idle.
    db.run(&format!("BEGIN; {DEBIT}; {CREDIT}; ROLLBACK")).await;
    assert_usable(&db, session).await;
    assert_eq!(db.balances().await, [0, 0]);
    Ok(())
}

async fn a_full_pool_of_dead_connections<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    for size in [1, 3] {
        db.reset(&[]).await;
        let host = host_on(&db.new_pool(size)).await;
        let mut sessions = Vec::new();
        for _ in 0..size {
            let mut session = host.connect().await?;
            db.kill(&mut session).await;
            sessions.push(session);
        }
        let write = effect(1);
        let write = [write.as_str()];
        let loops = sessions.iter_mut();
        for result in join_all(loops.map(|session| with_retries(&host, session, &write))).await {
            assert_eq!(result, Ok(()));
        }
        assert_eq!(db.effects().await, vec![1; size as usize]);
    }
    Ok(())
}

async fn a_commit_without_a_reply<DB: TestDriver>(db: Database<DB>) -> TestResult {
    db.create_tables().await;
    let forwarder = Forwarder::start(&db)?;
    let pool = pool_options::<DB>(1).connect_lazy_with(forwarder.options(&db));
    let host = host_on(&pool).await;
    forwarder.go_silent_after("COMMIT");
    let result = with_retries(&host, &mut host.connect().await?, &[DEBIT, CREDIT]).await;
    let is_unknown = matches!(result, Err(TransactionError::Ambiguous(_)));
    assert!(is_unknown, "{result:?}");
    assert_eq!(db.balances().await, [-1, 1]);
    Ok(())
}

/// In its first attempt, the body ignores an error at which the server has aborted the transaction.
async fn an_ignored_rollback<DB: TestDriver>(db: Database<DB>) -> TestResult {
    struct Careless<'a, DB: TestDriver> {
        db: &'a Database<DB>,
        attempts: u32,
    }

    impl<S: Session, DB: TestDriver> TransactionBody<S> for Careless<'_, DB> {
        type Output = ();
        type Error = ();

        fn reset(&mut self) {
            self.attempts += 1;
        }

        async fn run(&mut self, session: &mut TrackedSession<'_, S>) -> Result<(), BodyError<()>> {
            session.execute(DEBIT, &[]).await?;
            if self.attempts == 1 {
                let fatal = fatal_statement(self.db).await;
                session.execute(fatal, &[]).await.expect_err(fatal);
            }
            session.execute(CREDIT, &[]).await?;
            Ok(())
        }
    }

    prepare(&db).await;
    let session = &mut db.host.connect().await?;
    let policy = RetryPolicy::for_dialect(db.dialect);
    let mut body = Careless {
        db: &db,
        attempts: 0,
    };
    let result = transaction(&db.host, session, &policy, None, &mut body).await;
    // A deadlock is retried, but SQLite's duplicate key is not.
    let is_retried = db.dialect != Dialect::Sqlite;
    assert_eq!(result.is_ok(), is_retried, "{result:?}");
    let expected = if is_retried { [-1, 1] } else { [0, 0] };
    assert_eq!(db.balances().await, expected);
    Ok(())
}
