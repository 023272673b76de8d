use super::*;
use crate::fake::{Call, FakeHost, FakeResponse, FakeSession, affected};

fn serialization() -> DbError {
    DbError::postgres(
        "40001",
        "could not serialize access due to concurrent update",
    )
}

/// A transaction that adds to a balance and also records the deposit in memory. The record is
/// correct only if it is reset between attempts. With `swallow`, failed statements are ignored.
#[derive(Default)]
struct Deposit {
    resets: u32,
    in_memory: Vec<i64>,
    swallow: bool,
}

impl TransactionBody<FakeSession> for Deposit {
    type Output = Vec<i64>;
    type Error = &'static str;

    fn reset(&mut self) {
        self.resets += 1;
        self.in_memory.clear();
    }

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, FakeSession>,
    ) -> Result<Vec<i64>, BodyError<&'static str>> {
        let result = session.execute("UPDATE account", &[]).await;
        if !self.swallow {
            result?;
        }
        self.in_memory.push(1);
        match session.execute("INSERT entry", &[]).await {
            Ok(result) if result.affected == 9 => return Err(BodyError::Application("not today")),
            Err(error) if !self.swallow => return Err(error.into()),
            _ => {}
        }
        Ok(self.in_memory.clone())
    }
}

type Outcome = Result<Vec<i64>, TransactionError<&'static str>>;

/// Runs a deposit on PostgreSQL. `fail` can override any response.
fn deposit(
    work: &mut Deposit,
    fail: impl FnMut(&Call) -> Option<Result<QueryResult, DbError>> + Send + 'static,
) -> (Outcome, Vec<String>) {
    deposit_on(Dialect::Postgres, work, fail)
}

fn deposit_on(
    dialect: Dialect,
    work: &mut Deposit,
    mut fail: impl FnMut(&Call) -> Option<Result<QueryResult, DbError>> + Send + 'static,
) -> (Outcome, Vec<String>) {
    let host = FakeHost::new(0, move |call| {
        fail(call).unwrap_or_else(|| {
            Ok(match call.sql.split(' ').next() {
                Some("UPDATE" | "INSERT") => affected("UPDATE", 1),
                Some(word) => QueryResult::tag(word),
                None => QueryResult::default(),
            })
        })
    });
    let policy = RetryPolicy {
        attempts: 3,
        ..RetryPolicy::for_dialect(dialect)
    };
    host.set_dialect(dialect);
    let outcome = host.run(async {
        let mut session = host.connect().await.unwrap();
        transaction(&host, &mut session, &policy, None, work).await
    });
    (outcome, host.take_log())
}

#[test]
fn conflict_is_retried_from_the_start() {
    let mut work = Deposit::default();
    let (outcome, log) = deposit(&mut work, |call| {
        (call.number == 3).then(|| Err(serialization()))
    });
    // The first attempt already updated the in-memory state. Without a reset there would be two
    // entries.
    assert_eq!(outcome, Ok(vec![1]));
    assert_eq!(work.resets, 2);
    assert_eq!(
        log,
        [
            "1 connect",
            "1 BEGIN",
            "1 UPDATE account",
            "1 INSERT entry",
            "1 ROLLBACK",
            "1 BEGIN",
            "1 UPDATE account",
            "1 INSERT entry",
            "1 COMMIT"
        ]
    );
}

#[test]
fn every_attempt_may_fail() {
    let (outcome, log) = deposit(&mut Deposit::default(), |call| {
        (call.sql == "COMMIT").then(|| Err(serialization()))
    });
    assert_eq!(
        outcome,
        Err(TransactionError::Exhausted {
            attempts: 3,
            last: serialization()
        })
    );
    assert_eq!(log.iter().filter(|line| *line == "1 ROLLBACK").count(), 3);
}

#[test]
fn first_error_determines_the_outcome() {
    let mut work = Deposit {
        swallow: true,
        ..Deposit::default()
    };
    let unique = || DbError::postgres("23505", "duplicate key value");
    // An ignored 23505, then 25P02 for every statement, then a COMMIT that returns ROLLBACK.
    let (outcome, log) = deposit(&mut work, move |call| match call.sql.as_str() {
        "UPDATE account" => Some(Err(unique())),
        "INSERT entry" => Some(Err(DbError::postgres("25P02", "aborted"))),
        "COMMIT" => Some(Ok(QueryResult::tag("ROLLBACK"))),
        _ => None,
    });
    assert_eq!(outcome, Err(TransactionError::RolledBack(unique())));
    assert_eq!(
        log.len(),
        5,
        "not retried, and no transaction is left to roll back"
    );
}

#[test]
fn ignored_conflict_is_retried() {
    let mut work = Deposit {
        swallow: true,
        ..Deposit::default()
    };
    let mut first = true;
    let (outcome, _) = deposit(&mut work, move |call| match call.sql.as_str() {
        "UPDATE account" if first => Some(Err(serialization())),
        "COMMIT" if std::mem::take(&mut first) => Some(Ok(QueryResult::tag("ROLLBACK"))),
        _ => None,
    });
    assert_eq!(outcome, Ok(vec![1]));
    assert_eq!(work.resets, 2);
}

/// An attempt that the database rolled back is neither continued nor committed, even if the body
/// ignores the error.
#[test]
fn ignored_conflict_is_retried_when_server_continues() {
    let deadlock = DbError::new(ErrorClass::Deadlock, "1213", "Deadlock found");
    let timeout = DbError::new(ErrorClass::Contention, "1205", "Lock wait timeout exceeded");
    for (error, sent) in [
        // The transaction was rolled back, so the INSERT would be autocommitted.
        (
            deadlock,
            &["START TRANSACTION", "UPDATE account", "ROLLBACK"][..],
        ),
        // Only the UPDATE was rolled back, so committing would store partial work.
        (
            timeout,
            &[
                "START TRANSACTION",
                "UPDATE account",
                "SAVEPOINT rowlock_probe; RELEASE SAVEPOINT rowlock_probe",
                "INSERT entry",
                "ROLLBACK",
            ],
        ),
    ] {
        let mut work = Deposit {
            swallow: true,
            ..Deposit::default()
        };
        let (outcome, log) = deposit_on(Dialect::MySql, &mut work, move |call| {
            (call.number == 2).then(|| Err(error.clone()))
        });
        assert_eq!(outcome, Ok(vec![1]));
        let log: Vec<&str> = log.iter().map(|line| &line[2..]).collect();
        assert_eq!(log[1..=sent.len()], *sent);
        assert_eq!(log.last(), Some(&"COMMIT"));
    }
}

/// An earlier error that the body recovered from is not reported as the cause of a later failure.
#[test]
fn error_that_ended_the_attempt_determines_the_outcome() {
    let mut work = Deposit {
        swallow: true,
        ..Deposit::default()
    };
    let mut first = true;
    let (outcome, _) = deposit(&mut work, move |call| match call.sql.as_str() {
        // The body recovers from this error with a savepoint.
        "UPDATE account" if first => Some(Err(DbError::postgres("23505", "duplicate key"))),
        "INSERT entry" if first => Some(Err(serialization())),
        "COMMIT" if std::mem::take(&mut first) => Some(Ok(QueryResult::tag("ROLLBACK"))),
        _ => None,
    });
    assert_eq!(outcome, Ok(vec![1]));
    assert_eq!(work.resets, 2);
}

#[test]
fn connection_loss_is_ambiguous_only_at_commit() {
    let lost = || DbError::connection_lost("reset by peer");
    let (outcome, log) = deposit(&mut Deposit::default(), move |call| {
        (call.sql == "COMMIT").then(|| Err(lost()))
    });
    assert_eq!(outcome, Err(TransactionError::Ambiguous(lost())));
    assert_eq!(log.last().map(String::as_str), Some("1 COMMIT"));

    let (outcome, log) = deposit(&mut Deposit::default(), move |call| {
        (call.number == 2).then(|| Err(lost()))
    });
    assert_eq!(outcome, Ok(vec![1]));
    assert_eq!(log[3..5], ["2 connect", "2 BEGIN"]);
}

#[test]
fn application_error_rolls_back_without_retry() {
    let (outcome, log) = deposit(&mut Deposit::default(), |call| {
        (call.number == 3).then(|| Ok(affected("INSERT", 9)))
    });
    assert_eq!(outcome, Err(TransactionError::Application("not today")));
    assert_eq!(log.last().map(String::as_str), Some("1 ROLLBACK"));
}

#[test]
fn other_errors_are_not_repeated_at_any_call() {
    for number in 1..=4 {
        let (outcome, log) = deposit(&mut Deposit::default(), move |call| {
            (call.number == number).then(|| Err(DbError::postgres("22012", "division by zero")))
        });
        assert!(matches!(outcome, Err(TransactionError::Database(_))));
        let ended = log.last().map(String::as_str);
        // A failed BEGIN opens no transaction.
        assert_eq!(
            ended,
            Some(if number == 1 { "1 BEGIN" } else { "1 ROLLBACK" })
        );
    }
}

#[test]
fn backoff_doubles_with_jitter() {
    let policy = RetryPolicy::default();
    let ms = Duration::from_millis;
    assert_eq!(policy.backoff(1, 0), ms(20));
    assert_eq!(policy.backoff(1, 20_000), ms(40));
    assert_eq!(policy.backoff(1, 20_001), ms(20));
    assert_eq!(policy.backoff(2, 0), ms(40));
    assert_eq!(policy.backoff(60, 0), ms(500));
    let host = FakeHost::new(0, |_: &Call| Ok(QueryResult::default()));
    host.set_random(&[5]);
    assert_eq!((host.random(), host.random()), (5, 0));
}

#[test]
fn retryable_errors_depend_on_dialect() {
    let class = |dialect, code: &str| match dialect {
        Dialect::Postgres => ErrorClass::from_sqlstate(code),
        Dialect::Sqlite => ErrorClass::from_sqlite_code(code.parse().unwrap()),
        Dialect::MySql | Dialect::MariaDb => ErrorClass::from_errno(code.parse().unwrap(), "HY000"),
    };
    for (dialect, retried, not_retried) in [
        (
            Dialect::Postgres,
            &["40001", "40P01"][..],
            &["23505", "55P03", "57014", "25P02", "42601"][..],
        ),
        (
            Dialect::MySql,
            &["1213", "1205", "3058", "1020"],
            &["1062", "1317", "1451"],
        ),
        (
            Dialect::MariaDb,
            &["1213", "1205", "1020"],
            &["1062", "1969"],
        ),
        (Dialect::Sqlite, &["5", "517", "6"], &["2067", "1555", "1"]),
    ] {
        let policy = RetryPolicy::for_dialect(dialect);
        for code in retried {
            assert!(
                policy.should_retry(class(dialect, code)),
                "{dialect} {code}"
            );
        }
        for code in not_retried {
            assert!(
                !policy.should_retry(class(dialect, code)),
                "{dialect} {code}"
            );
        }
    }
}

#[test]
fn error_detail_is_shown_for_conflicts_but_not_constraints() {
    let text = |code, detail: &str| {
        let last = DbError::postgres(code, "refused").with_detail(detail);
        TransactionError::<()>::Exhausted { attempts: 2, last }.to_string()
    };
    assert_eq!(
        text(
            "40001",
            "Reason code: Canceled on identification as a pivot."
        ),
        "gave up after 2 attempts: 40001: refused \
         (Reason code: Canceled on identification as a pivot.)"
    );
    assert!(!text("23505", "Key (mail)=(a@b) already exists.").contains("a@b"));
}

#[test]
fn a_loop_that_is_dropped_in_a_transaction_rolls_back() {
    for (mutation, last) in [
        (None, "1 ROLLBACK"),
        (Some(Mutation::NoRollbackOnDrop), "1 INSERT entry"),
    ] {
        let host = FakeHost::new(0, |call: &Call| FakeResponse {
            result: Ok(QueryResult::default()),
            delay: Duration::from_secs(if call.sql == "INSERT entry" { 60 } else { 0 }),
        });
        let policy = RetryPolicy {
            mutation,
            ..RetryPolicy::default()
        };
        host.run(async {
            let mut session = host.connect().await.unwrap();
            let mut work = Deposit::default();
            let attempts = transaction(&host, &mut session, &policy, None, &mut work);
            host.timeout(Duration::from_secs(1), attempts)
                .await
                .unwrap_err();
        });
        assert_eq!(host.take_log().last().unwrap(), last);
    }
}
