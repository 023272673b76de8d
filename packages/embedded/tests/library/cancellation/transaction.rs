//! Drops the futures of the modules `retry` and `transaction`, and keeps using the session.

use rowlock_claims::retry::{
    BodyError, Mutation, RetryPolicy, TrackedSession, TransactionBody, transaction,
};
use rowlock_claims::transaction::Transaction;
use rowlock_embedded::{
    DbError, Dialect, Guarantee, Host, Isolation, Session, SimHost, SimSession, Verdict,
};

use super::{
    BOTH_OR_NEITHER, Cancellation, assert_safe, database, for_each_await, leave_open,
    wait_until_quiet, with_caller, with_rival, write_around_a_lock, write_both,
};

/// The transactions that the tests run in the retry loop.
enum Body<'a> {
    /// Writes both parts of this unit of work.
    Write(i64),
    /// Writes one unit of work, and aborts.
    Abort,
    /// Writes one unit of work, fails with a conflict, and succeeds in the next attempt.
    Conflict { has_failed: bool },
    /// Drops one of its own statements.
    Drop {
        cancellation: &'a Cancellation,
        is_batch: bool,
    },
}

impl<S: Session> TransactionBody<S> for Body<'_> {
    type Output = ();
    type Error = ();

    fn reset(&mut self) {}

    async fn run(&mut self, session: &mut TrackedSession<'_, S>) -> Result<(), BodyError<()>> {
        match self {
            Body::Write(work) => Ok(write_both(session, *work).await?),
            Body::Abort => {
                write_both(session, 1).await?;
                Err(BodyError::Application(()))
            }
            Body::Conflict { has_failed } => {
                write_both(session, 1).await?;
                if std::mem::replace(has_failed, true) {
                    return Ok(());
                }
                Err(DbError::postgres("40001", "could not serialize access").into())
            }
            Body::Drop {
                cancellation,
                is_batch,
            } => Ok(write_around_a_lock(session, 1, cancellation, *is_batch).await?),
        }
    }
}

/// Commits another unit of work on `session` if the caller goes on, and leaves the session open.
async fn finish(host: &SimHost, mut session: SimSession, cancellation: &Cancellation) {
    if cancellation.goes_on {
        let policy = RetryPolicy::default();
        let next = transaction(host, &mut session, &policy, None, &mut Body::Write(2)).await;
        next.expect("the session is usable");
    }
    wait_until_quiet(host).await;
    leave_open(session);
}

async fn drop_retry_loop(
    host: SimHost,
    cancellation: Cancellation,
    mut body: Body<'_>,
    mutation: Option<Mutation>,
) {
    let mut session = host.connect().await.unwrap();
    let policy = RetryPolicy {
        mutation,
        ..RetryPolicy::default()
    };
    let level = Some(Isolation::Serializable);
    let attempts = transaction(&host, &mut session, &policy, level, &mut body);
    cancellation.run(attempts).await;
    finish(&host, session, &cancellation).await;
}

#[test]
fn a_dropped_retry_loop_rolls_back() {
    for dialect in Dialect::ALL {
        assert_safe(
            &format!("{dialect}, a conflict and a commit"),
            || database(dialect),
            |host, cancellation| {
                let body = Body::Conflict { has_failed: false };
                drop_retry_loop(host, cancellation, body, None)
            },
        );
        assert_safe(
            &format!("{dialect}, an abort"),
            || database(dialect).never("nothing is stored", "SELECT 1 FROM entry WHERE work = 1"),
            |host, cancellation| drop_retry_loop(host, cancellation, Body::Abort, None),
        );
    }
}

#[test]
fn the_mutation_no_rollback_on_drop_is_found() {
    let main = |host, cancellation| {
        let mutation = Some(Mutation::NoRollbackOnDrop);
        drop_retry_loop(host, cancellation, Body::Write(1), mutation)
    };
    for dialect in Dialect::ALL {
        let mut violated = Vec::new();
        for_each_await(&dialect.to_string(), |cancellation| {
            let exploration = with_caller(database(dialect), cancellation, main).run();
            if let Verdict::Violated(violation) = exploration.unwrap().verdict {
                violated.push(violation.property);
            }
        });
        let is_violated = |name: &str| violated.iter().any(|property| *property == name);
        assert!(is_violated(&Guarantee::NoLeak.to_string()), "{violated:?}");
        // SQLite rejects the next `BEGIN`, so it does not commit the open transaction.
        if dialect != Dialect::Sqlite {
            assert!(is_violated(BOTH_OR_NEITHER), "{violated:?}");
        }
    }
}

/// The ways to end a [`Transaction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Commit,
    Rollback,
    Close,
}

async fn drop_transaction(host: SimHost, cancellation: Cancellation, end: End) {
    let mut session = host.connect().await.unwrap();
    let work = async {
        let mut tx = match end {
            End::Commit => Transaction::begin_with(&mut session, Isolation::Serializable).await?,
            End::Rollback | End::Close => Transaction::begin(&mut session).await?,
        };
        write_both(&mut tx, 1).await?;
        match end {
            End::Commit => tx.commit().await,
            End::Rollback => tx.rollback().await,
            End::Close => tx.close().await,
        }
    };
    cancellation.run(work).await.transpose().unwrap();
    finish(&host, session, &cancellation).await;
}

#[test]
fn a_dropped_transaction_rolls_back() {
    for dialect in Dialect::ALL {
        for end in [End::Commit, End::Rollback, End::Close] {
            let explorer = || match end {
                End::Commit => database(dialect),
                End::Rollback | End::Close => database(dialect)
                    .never("nothing is stored", "SELECT 1 FROM entry WHERE work = 1"),
            };
            let main = move |host, cancellation| drop_transaction(host, cancellation, end);
            assert_safe(&format!("{dialect}, {end:?}"), explorer, main);
        }
    }
}

async fn drop_statement(host: SimHost, cancellation: Cancellation, retries: bool, is_batch: bool) {
    let mut session = host.connect().await.unwrap();
    let is_committed = if retries {
        let mut body = Body::Drop {
            cancellation: &cancellation,
            is_batch,
        };
        let policy = RetryPolicy {
            attempts: 1,
            ..RetryPolicy::default()
        };
        let result = transaction(&host, &mut session, &policy, None, &mut body).await;
        result.is_ok()
    } else {
        let mut tx = Transaction::begin(&mut session).await.unwrap();
        let _ = write_around_a_lock(&mut tx, 1, &cancellation, is_batch).await;
        tx.commit().await.is_ok()
    };
    if is_committed {
        let stored = session.execute("SELECT part FROM entry", &[]).await;
        assert_eq!(stored.unwrap().rows.len(), 2, "the commit was reported");
    }
    finish(&host, session, &cancellation).await;
}

#[test]
fn a_dropped_statement_cannot_hide_a_deadlock() {
    for dialect in [Dialect::Postgres, Dialect::MySql, Dialect::MariaDb] {
        for retries in [false, true] {
            for is_batch in [false, true] {
                assert_safe(
                    &format!("{dialect}, retry loop: {retries}, batch: {is_batch}"),
                    || with_rival(database(dialect)),
                    move |host, cancellation| drop_statement(host, cancellation, retries, is_batch),
                );
            }
        }
    }
}
