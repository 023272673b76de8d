//! Tests of the statements that surround a transactional handler under each strategy.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use rowlock_model::Session;

use super::rounds::{STRATEGIES, answer};
use super::*;
use crate::fake::Call;
use crate::sync::Lock;

/// The handler's own statement.
const WRITE: &str = "INSERT INTO effect VALUES (1)";

const DIALECTS: [Dialect; 3] = [Dialect::Postgres, Dialect::MySql, Dialect::MariaDb];

/// How the handler ends after its write.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Succeeds,
    Fails,
    FailsPermanently,
    Panics,
    Hangs,
}

/// A handler that writes once, and ignores an error of that statement.
struct Writer {
    ending: Ending,
    policy: JobPolicy,
    failures: Lock<Vec<String>>,
}

impl Writer {
    fn new(ending: Ending) -> Writer {
        Writer {
            ending,
            policy: JobPolicy::default(),
            failures: Lock::default(),
        }
    }

    fn failures(&self) -> Vec<String> {
        self.failures.with(std::mem::take)
    }
}

impl TransactionalHandler<FakeHost> for Writer {
    async fn handle(&self, _: &Job, tx: &mut JobTransaction<FakeHost>) -> Result<(), JobError> {
        let _ = tx.execute(WRITE, &[]).await;
        match self.ending {
            Ending::Succeeds => Ok(()),
            Ending::Fails => Err("not now".into()),
            Ending::FailsPermanently => Err(JobError::permanent("never")),
            Ending::Panics => std::panic::resume_unwind(Box::new("a bug")),
            Ending::Hangs => pending().await,
        }
    }

    fn policy(&self) -> JobPolicy {
        self.policy
    }

    fn on_failure(&self, _: &Job, error: &JobError) {
        self.failures
            .with(|failures| failures.push(error.to_string()));
    }
}

/// Runs one round on one job. The first statement after the claim that begins with the text in
/// `failure` gets its error. Returns the steps from the handler's write on, and the number of jobs whose
/// outcome was stored.
///
/// The server also requires a limit on the reply to every statement except the handler's.
fn run(
    dialect: Dialect,
    strategy: ClaimStrategy,
    handler: &Writer,
    mut failure: Option<(&'static str, DbError)>,
) -> (String, u64) {
    let mut has_written = false;
    let host = FakeHost::new(NOW, move |call: &Call| {
        let is_own = call.sql != WRITE && call.sql != "connect";
        assert_eq!(call.limit.is_some(), is_own, "{call:?}");
        has_written |= call.sql == WRITE;
        match failure.take_if(|(start, _)| has_written && call.sql.starts_with(*start)) {
            Some((_, error)) => Err(error),
            None => Ok(answer(&call.sql, 1)),
        }
    });
    host.set_dialect(dialect);
    let pool = Pool::new(host.clone(), 2);
    let table = Table::new("job", "id")
        .attempt("attempt")
        .retry_after("due");
    let table = table.group("kind").dead_letter_group("dead");
    let settled = match strategy {
        ClaimStrategy::RowLock => {
            let queue = RowLock::open(pool, dialect, table, RowLockOptions::default());
            run_round(&queue.unwrap(), handler)
        }
        ClaimStrategy::Lease => {
            let options = LeaseOptions {
                without_heartbeat: true,
                ..LeaseOptions::default()
            };
            let queue = Lease::open(pool, dialect, table.locked_until("until"), options);
            run_round(&queue.unwrap(), handler)
        }
        ClaimStrategy::Advisory => {
            let table = table.advisory_lock("{id}");
            let queue = Advisory::open(pool, dialect, table, AdvisoryOptions::default());
            run_round(&queue.unwrap(), handler)
        }
    };
    let log = host.take_log();
    let after_claim = log.iter().skip_while(|call| !call.contains(WRITE));
    (
        Vec::from_iter(after_claim.map(|call| step(call))).join(" "),
        settled,
    )
}

fn run_round(queue: &impl JobQueue<Host = FakeHost>, handler: &Writer) -> u64 {
    let options = WorkerOptions::default();
    let shutdown = Shutdown::new();
    let mut progress = Progress::single_round();
    // The tests recognize an error by the count.
    let _ = queue
        .host()
        .run(queue.rounds(handler, &options, &shutdown, &mut progress));
    progress.stats.settled
}

/// Returns a word for a line of the log.
fn step(call: &str) -> &str {
    let steps = [
        (WRITE, "write"),
        ("ROLLBACK TO", "undo"),
        ("ROLLBACK", "rollback"),
        ("COMMIT", "commit"),
        ("DELETE", "ack"),
        ("SET due", "delay"),
        ("SET kind", "bury"),
        ("key_0", "unlock"),
        ("SKIP LOCKED", "claim"),
    ];
    let sql = call.replace(['"', '`'], "");
    if sql.contains("READ COMMITTED") {
        return "begin";
    }
    let found = steps.iter().find(|(text, _)| sql.contains(text));
    found.map_or(call, |(_, step)| step)
}

#[test]
fn the_write_commits_with_the_acknowledgment() {
    let expected = [
        "write ack commit",
        "write ack commit",
        "write ack commit unlock",
    ];
    for dialect in DIALECTS {
        for (strategy, steps) in STRATEGIES.into_iter().zip(expected) {
            let handler = Writer::new(Ending::Succeeds);
            assert_eq!(run(dialect, strategy, &handler, None), (steps.into(), 1));
            assert_eq!(handler.failures(), [""; 0]);
        }
    }
}

#[test]
fn a_limit_applies_to_the_next_statement_of_the_handler_and_to_no_other() {
    const LIMIT: Duration = Duration::from_millis(7);
    // `BEGIN` precedes the first statement, and the question whether the transaction has survived
    // follows its error.
    let host = FakeHost::new(NOW, |call: &Call| {
        let is_limited = ["UPDATE first", "UPDATE second"].contains(&call.sql.as_str());
        assert_eq!(call.limit == Some(LIMIT), is_limited, "{call:?}");
        match call.sql.as_str() {
            "UPDATE first" => Err(crate::fake::mysql_error(1205, "HY000")),
            _ => Ok(answer(&call.sql, 1)),
        }
    });
    host.set_dialect(Dialect::MySql);
    let pool = Pool::new(host.clone(), 2);
    let mut tx = JobTransaction::deferred(&pool, Dialect::MySql, None, None, None);
    host.run(async {
        tx.limit_next_request(LIMIT);
        tx.execute("UPDATE first", &[]).await.unwrap_err();
        tx.limit_next_request(LIMIT);
        tx.batch_execute("UPDATE second").await.unwrap();
        tx.execute("UPDATE third", &[]).await.unwrap();
    });
}

#[test]
fn the_write_of_a_failed_attempt_is_undone_before_the_outcome_is_stored() {
    for (ending, max_attempts, outcome, failure) in [
        (Ending::Fails, 2, "delay", "not now"),
        (Ending::Fails, 1, "bury", "not now"),
        (Ending::FailsPermanently, 2, "bury", "never"),
        (Ending::Panics, 2, "delay", "the handler panicked"),
        (Ending::Hangs, 2, "delay", "the operation timed out"),
    ] {
        let mut handler = Writer::new(ending);
        handler.policy.max_attempts = Some(max_attempts);
        let expected = [
            format!("write undo {outcome} commit"),
            format!("write rollback {outcome}"),
            format!("write rollback {outcome} unlock"),
        ];
        for dialect in DIALECTS {
            for (strategy, steps) in STRATEGIES.into_iter().zip(expected.clone()) {
                let case = format!("{ending:?} {dialect} {strategy:?}");
                assert_eq!(run(dialect, strategy, &handler, None), (steps, 1), "{case}");
                assert_eq!(handler.failures(), [failure], "{case}");
            }
        }
    }
}

#[test]
fn a_rejected_commit_is_a_failed_attempt() {
    let expected = [
        "write ack commit rollback begin claim delay commit",
        "write ack commit rollback delay",
        "write ack commit rollback delay unlock",
    ];
    // A deferred constraint fails at the commit. Its error must not end the worker.
    let error = DbError::postgres("23503", "violates foreign key constraint");
    for (strategy, steps) in STRATEGIES.into_iter().zip(expected) {
        let handler = Writer::new(Ending::Succeeds);
        let failure = Some(("COMMIT", error.clone()));
        assert_eq!(
            run(Dialect::Postgres, strategy, &handler, failure),
            (steps.into(), 1)
        );
        assert_eq!(handler.failures(), [error.to_string()]);
    }
}

#[test]
fn an_invalid_acknowledgment_is_not_blamed_on_the_job() {
    for strategy in STRATEGIES {
        let handler = Writer::new(Ending::Succeeds);
        let failure = Some(("DELETE", DbError::postgres("42501", "permission denied")));
        let (steps, settled) = run(Dialect::Postgres, strategy, &handler, failure);
        assert!(steps.starts_with("write ack rollback"), "{steps}");
        assert_eq!((settled, handler.failures()), (0, Vec::new()), "{steps}");
    }
}

#[test]
fn nothing_follows_a_commit_with_an_unknown_outcome() {
    for dialect in DIALECTS {
        for strategy in STRATEGIES {
            let handler = Writer::new(Ending::Succeeds);
            let failure = Some(("COMMIT", connection_lost()));
            let expected = ("write ack commit".into(), 0);
            assert_eq!(
                run(dialect, strategy, &handler, failure),
                expected,
                "{strategy:?}"
            );
            assert_eq!(handler.failures(), [""; 0]);
        }
    }
}

#[test]
fn a_job_is_not_acknowledged_after_a_deadlock_that_its_handler_has_ignored() {
    let expected = [
        "write rollback begin claim delay commit",
        "write rollback delay",
        "write rollback delay unlock",
    ];
    for dialect in [Dialect::MySql, Dialect::MariaDb] {
        for (strategy, steps) in STRATEGIES.into_iter().zip(expected) {
            let handler = Writer::new(Ending::Succeeds);
            let failure = Some((WRITE, mysql_error(1213, "40001")));
            assert_eq!(run(dialect, strategy, &handler, failure), (steps.into(), 1));
            assert_eq!(handler.failures(), [ClaimError::RolledBack.to_string()]);
        }
    }
}

#[test]
fn a_job_whose_attempts_were_used_up_by_crashes_is_buried_without_its_handler() {
    let host = lease::server(|call| {
        let job = rows(&["id", "attempt"], &[&[7.into(), 21.into()]]);
        call.sql.contains("candidate").then(|| Ok(job).into())
    });
    let table = full_table().locked_until("until").dead_letter_group("dead");
    let pool = Pool::new(host.clone(), 2);
    let queue = Lease::open(pool, Dialect::Postgres, table, LeaseOptions::default()).unwrap();
    assert_eq!(run_round(&queue, &Writer::new(Ending::Succeeds)), 1);
    let log = host.take_log();
    assert_eq!(
        Vec::from_iter(log[2..].iter().map(|call| step(call))),
        ["bury"]
    );
}

#[test]
fn handlers_leave_the_last_connection_to_the_heartbeat() {
    let host = lease::server(|_| None);
    let pool = Pool::new(host.clone(), 3);
    host.run(async {
        let first = pool.acquire_for_handler().await.unwrap();
        let _second = pool.acquire_for_handler().await.unwrap();
        let mut third = pin!(pool.acquire_for_handler());
        assert!(
            host.timeout(Duration::from_secs(1), &mut third)
                .await
                .is_err()
        );
        let _heartbeat = pool.acquire().await.unwrap();
        first.put_back();
        third.await.unwrap();
    });
}

#[test]
fn a_handler_can_use_a_pool_of_one_connection_even_after_a_failed_connect() {
    let host = lease::server(|call| (call.number == 0).then(|| Err(connection_lost()).into()));
    let pool = Pool::new(host.clone(), 1);
    host.run(async {
        pool.acquire_for_handler().await.unwrap_err();
        pool.acquire_for_handler().await.unwrap();
    });
}

#[test]
fn a_handler_gets_one_job_per_claim_and_runs_it_despite_a_shutdown() {
    let shutdown = Shutdown::new();
    let signal = shutdown.clone();
    let host = lease::server(move |_| {
        signal.request();
        None
    });
    let table = full_table().locked_until("until").dead_letter_group("dead");
    let pool = Pool::new(host.clone(), 2);
    let queue = Lease::open(pool, Dialect::Postgres, table, LeaseOptions::default()).unwrap();
    let options = WorkerOptions {
        limit: 3,
        ..WorkerOptions::default()
    };
    let handler = Writer::new(Ending::Succeeds);
    let stats = host
        .run(queue.round(&handler, &options, &shutdown))
        .unwrap();
    assert_eq!((stats.settled, stats.released), (1, 0));
    assert!(host.take_log()[1].contains(" LIMIT 1 "));
}
