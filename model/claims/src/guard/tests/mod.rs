//! Tests of the guard against a scripted session, injecting each failure at each call and
//! cancellation at each await.

mod run;

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};

use rowlock_model::{DbError, ErrorClass, QueryResult, Value};

use super::*;
use crate::fake::{Call, FakeHost, FakeSession, rows};

const PID: i64 = 4711;

type Scripted = Result<QueryResult, DbError>;

/// Returns the result that a server gives when every lock is free.
fn default_result(sql: &str) -> QueryResult {
    let result = |column: &str| rows(&[column, "pid"], &[&[Value::Bool(true), PID.into()]]);
    if sql.contains("unlock") {
        result("unlocked")
    } else if sql.contains("pg_backend_pid") {
        result("held")
    } else {
        QueryResult::tag("SELECT")
    }
}

/// Returns a fake server. `other` can override any response.
fn server(mut other: impl FnMut(&Call) -> Option<Scripted> + Send + 'static) -> FakeHost {
    FakeHost::new(0, move |call: &Call| {
        other(call).unwrap_or_else(|| Ok(default_result(&call.sql)))
    })
}

fn timeout() -> DbError {
    DbError::postgres("55P03", "canceling statement due to lock timeout")
}

fn connection_lost() -> DbError {
    DbError::connection_lost("postgresql://app:hunter22@db/x is gone")
}

/// Returns an error that has the lock timeout's SQLSTATE but does not come from the server.
fn imposter() -> DbError {
    DbError::new(ErrorClass::Other, "55P03", "a pool has no connection")
}

/// Work to run under a guard, which checks once that the lock is held. With `swallow` it ignores a
/// failed check, and with `fail` it returns an error of its own.
struct CheckOnce {
    host: FakeHost,
    swallow: bool,
    fail: bool,
}

impl GuardedWork<FakeSession> for CheckOnce {
    type Output = ();
    type Error = String;

    async fn run(&mut self, guard: &mut Guard<FakeSession>) -> Result<(), String> {
        let check = guard.require_ownership(&self.host).await;
        if self.fail {
            return Err("the body".to_owned());
        }
        match check {
            Err(error) if !self.swallow => Err(error.to_string()),
            _ => Ok(()),
        }
    }
}

fn body(host: &FakeHost) -> CheckOnce {
    CheckOnce {
        host: host.clone(),
        swallow: false,
        fail: false,
    }
}

fn run(host: &FakeHost, body: &mut CheckOnce) -> Result<(), GuardedError<String>> {
    host.run(guarded(host, "alpha", GuardOptions::default(), body))
}

#[test]
fn acquire_verify_and_release_statements() {
    let host = server(|_| None);
    run(&host, &mut body(&host)).unwrap();
    assert_eq!(host.open_sessions(), 0);
    let check = "1 SELECT pg_backend_pid() AS pid, EXISTS (SELECT 1 FROM pg_locks \
         WHERE locktype = 'advisory' AND granted AND pid = pg_backend_pid() \
         AND classid::bigint = $1 AND objid::bigint = $2 AND objsubid = 1) AS held \
         [2388754483, 2243291422]";
    assert_eq!(
        host.take_log(),
        [
            "1 connect",
            "1 SELECT set_config('lock_timeout', $1, false), pg_is_in_recovery() AS standby [30000]",
            "1 SELECT pg_advisory_lock($1) [-8187121688807872226]",
            check,
            check,
            "1 SELECT pg_advisory_unlock($1) AS unlocked, pg_backend_pid() AS pid \
             [-8187121688807872226]",
            "1 close",
        ]
    );
}

#[test]
fn a_standby_is_refused_before_any_lock_is_taken() {
    let host = server(|call| {
        let standby = rows(&["standby"], &[&[Value::Bool(true)]]);
        call.sql
            .contains("pg_is_in_recovery")
            .then_some(Ok(standby))
    });
    let error = run(&host, &mut body(&host)).unwrap_err();
    let GuardedError::NotAcquired(GuardError::Unavailable(cause)) = error else {
        panic!("{error:?}");
    };
    assert!(
        cause.to_string().contains("connect to the primary"),
        "{cause}"
    );
    assert_eq!(host.take_log()[2..], ["1 close"]);
}

#[test]
fn each_statement_has_a_reply_limit_and_that_of_the_lock_exceeds_the_deadline() {
    let host = server(|call| {
        let seconds = match call.sql.as_str() {
            "connect" | "close" => return None,
            sql if sql.contains("pg_advisory_lock") => 60,
            _ => 30,
        };
        assert_eq!(
            call.limit.map(|limit| limit.as_secs()),
            Some(seconds),
            "{call:?}"
        );
        None
    });
    run(&host, &mut body(&host)).unwrap();
}

#[test]
fn every_failure_at_every_call() {
    // Calls: 0 connect, 1 deadline, 2 lock, 3 ownership check on acquisition, 4 ownership check in
    // the body, 5 unlock, 6 close.
    for number in 0..=6 {
        for failure in [timeout(), connection_lost(), imposter()] {
            let fails = failure.clone();
            let host = server(move |call| (call.number == number).then(|| Err(fails.clone())));
            let error = run(&host, &mut body(&host)).unwrap_err();
            let expected = match (number, failure.class) {
                (2, ErrorClass::Contention) => {
                    "timed out waiting for the lock, which another writer of this configuration \
                     holds; try again later, or increase `GuardOptions::deadline`"
                }
                (0..=3, _) => "could not acquire the write guard's advisory lock",
                (4, _) => "the guarded work failed",
                _ => {
                    "the release of the write guard's advisory lock was not confirmed, so another \
                     writer may have run at the same time; check the data that was written"
                }
            };
            assert_eq!(error.to_string(), expected, "call {number}");
            let kind = match number {
                0..=3 => matches!(error, GuardedError::NotAcquired(_)),
                4 => matches!(error, GuardedError::Body(_)),
                _ => matches!(error, GuardedError::Unconfirmed(_)),
            };
            assert!(kind, "call {number}: {error:?}");
            assert_eq!(host.open_sessions(), 0, "call {number}");
            // The failed call was not retried, and the connection was closed exactly once.
            let closes = host
                .take_log()
                .iter()
                .filter(|l| l.ends_with("close"))
                .count();
            assert_eq!(closes, usize::from(number > 0), "call {number}");
        }
    }
}

#[test]
fn cancellation_at_any_await_closes_the_connection() {
    for polls in 0.. {
        let host = server(|_| None);
        let mut test_body = body(&host);
        let ready = {
            let mut work = pin!(guarded(
                &host,
                "alpha",
                GuardOptions::default(),
                &mut test_body
            ));
            let mut context = Context::from_waker(Waker::noop());
            (0..polls).any(|_| work.as_mut().poll(&mut context).is_ready())
        };
        assert_eq!(host.open_sessions(), 0, "canceled after {polls} polls");
        if ready {
            assert!(polls > 7, "each call awaits at least once");
            break;
        }
    }
}

#[test]
fn canceled_check_retires_the_guard() {
    let host = server(|_| None);
    host.run(async {
        let mut guard = Guard::acquire(&host, "a", GuardOptions::default())
            .await
            .unwrap();
        {
            let mut check = pin!(guard.require_ownership(&host));
            let mut context = Context::from_waker(Waker::noop());
            assert!(check.as_mut().poll(&mut context).is_pending());
        }
        assert_eq!(host.open_sessions(), 0, "closed with a statement in flight");
        let again = guard.require_ownership(&host).await;
        assert!(matches!(again, Err(GuardError::Ownership(_))));
        let release = guard.release(&host).await;
        assert!(matches!(release, Err(GuardError::Release(_))));
    });
}

#[test]
fn ownership_check_requires_same_session_and_backend() {
    let results = [
        rows(&["held", "pid"], &[&[Value::Bool(false), PID.into()]]),
        rows(&["held", "pid"], &[&[Value::Bool(true), (PID + 1).into()]]),
        rows(&["held", "pid"], &[]),
        rows(&["held", "pid"], &[&[Value::Null, PID.into()]]),
    ];
    for result in results {
        let returned = result.clone();
        let host = server(move |call| (call.number == 4).then(|| Ok(returned.clone())));
        host.run(async {
            let mut guard = Guard::acquire(&host, "a", GuardOptions::default())
                .await
                .unwrap();
            for _ in 0..2 {
                let lost = guard.require_ownership(&host).await;
                assert!(matches!(lost, Err(GuardError::Ownership(_))));
            }
        });
        let log = host.take_log();
        assert_eq!(log[5..], ["1 close"], "closed once, with no further query");
    }
}

#[test]
fn a_release_is_confirmed_by_the_process_that_locked() {
    let unlocked = |yes: Value, pid: i64| rows(&["unlocked", "pid"], &[&[yes, pid.into()]]);
    for result in [
        unlocked(Value::Bool(false), PID),
        unlocked(Value::Bool(true), PID + 1),
        unlocked(Value::Null, PID),
        rows(&["unlocked", "pid"], &[]),
    ] {
        let host = server(move |call| call.sql.contains("unlock").then(|| Ok(result.clone())));
        host.run(async {
            let mut guard = Guard::acquire(&host, "a", GuardOptions::default())
                .await
                .unwrap();
            for _ in 0..2 {
                let release = guard.release(&host).await;
                assert!(
                    matches!(release, Err(GuardError::Release(_))),
                    "every release attempt fails"
                );
            }
        });
        assert_eq!(host.open_sessions(), 0);
    }
}

#[test]
fn release_is_idempotent() {
    let host = server(|_| None);
    host.run(async {
        let mut guard = Guard::acquire(&host, "a", GuardOptions::default())
            .await
            .unwrap();
        guard.release(&host).await.unwrap();
        guard.release(&host).await.unwrap();
        let late = guard.require_ownership(&host).await;
        assert!(matches!(late, Err(GuardError::Ownership(_))));
    });
    assert_eq!(host.take_log().len(), 6);
}

#[test]
fn body_error_takes_precedence_over_cleanup_errors() {
    let host = server(|call| (call.sql == "close").then(|| Err(connection_lost())));
    let mut test_body = body(&host);
    test_body.fail = true;
    let error = run(&host, &mut test_body).unwrap_err();
    assert_eq!(error, GuardedError::Body("the body".to_owned()));
    assert!(!host.take_log().iter().any(|line| line.contains("unlock")));
}

#[test]
fn ignored_check_failure_is_detected_on_release() {
    let host = server(|call| (call.number == 4).then(|| Err(connection_lost())));
    let mut test_body = body(&host);
    test_body.swallow = true;
    let error = run(&host, &mut test_body).unwrap_err();
    assert!(matches!(
        error,
        GuardedError::Unconfirmed(GuardError::Release(_))
    ));
}

/// Formats an error and all its sources as one string.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}

#[test]
fn errors_have_fixed_texts_and_causes_without_secrets() {
    let failure = DbError::postgres("53300", "too many connections for hunter22")
        .with_detail("host=db password='hunter 22' token hunter22");
    let host = server(move |call| (call.number == 1).then(|| Err(failure.clone())));
    let options = GuardOptions {
        secrets: Secrets::none().with("hunter22"),
        ..GuardOptions::default()
    };
    let error = host.run(Guard::acquire(&host, "a", options)).unwrap_err();
    assert_eq!(
        error_chain(&error),
        "could not acquire the write guard's advisory lock: 53300: too many connections for ***: \
         host=db password='***' token ***"
    );
}

#[test]
fn mutations_inject_their_bugs() {
    let log = |mutation| {
        let host = server(|_| None);
        let options = GuardOptions {
            mutation: Some(mutation),
            deadline: Deadline::from_seconds(0.001).unwrap(),
            ..GuardOptions::default()
        };
        host.run(Guard::acquire(&host, "alpha", options)).unwrap();
        host.take_log()
    };
    assert!(
        log(Mutation::FloorDeadline)[1].ends_with("[0]"),
        "0 means no timeout"
    );
    assert!(log(Mutation::ProveByLocking)[3].contains("pg_try_advisory_lock"));
    assert!(!log(Mutation::ProveWithoutPid)[3].contains("pid = "));
    assert!(!log(Mutation::ProveWithoutKind)[3].contains("objsubid"));
    assert_ne!(
        log(Mutation::SwappedKey)[2],
        log(Mutation::ProveWithoutPid)[2]
    );
}
