//! Tests of the statements that the lease strategy sends to a fake server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::*;
use crate::fake::{Call, FakeResponse};

/// Returns a fake server with one job. `fail` can override any response.
pub(super) fn server(
    mut fail: impl FnMut(&Call) -> Option<FakeResponse> + Send + 'static,
) -> FakeHost {
    FakeHost::new(NOW, move |call: &Call| {
        fail(call).unwrap_or_else(|| {
            let result = match call.sql.split(' ').next() {
                Some("WITH") => rows(
                    &["id", "attempt", "body"],
                    &[&[7.into(), 1.into(), "mail".into()]],
                ),
                Some(word @ ("UPDATE" | "DELETE")) => affected(word, 1),
                _ => QueryResult::default(),
            };
            Ok(result).into()
        })
    })
}

pub(super) fn open(host: &FakeHost, options: LeaseOptions) -> Lease<FakeHost> {
    let table = small_table().locked_until("until");
    Lease::open(
        Pool::new(host.clone(), 4),
        Dialect::Postgres,
        table,
        options,
    )
    .unwrap()
}

fn expiry_token_options() -> LeaseOptions {
    LeaseOptions {
        token: TokenRule::Expiry,
        ..LeaseOptions::default()
    }
}

fn error(error: DbError) -> Option<FakeResponse> {
    Some(Err(error).into())
}

fn is_extension(call: &Call) -> bool {
    call.sql.starts_with("UPDATE") && !call.sql.contains("= NULL")
}

/// Returns the bound arguments in a log line.
fn args(line: &str) -> &str {
    line.split_once(" [")
        .map_or("", |(_, args)| args.trim_end_matches(']'))
}

#[test]
fn claim_and_ack() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, expiry_token_options());
        let mut deliveries = queue.claim(1).await.unwrap();
        let delivery = &mut deliveries[0];
        assert_eq!(delivery.job().id(), &Value::Int(7));
        assert_eq!(delivery.job().attempt(), Some(1), "the first delivery");
        assert_eq!(delivery.job().get("body"), Some(&"mail".into()));
        delivery.ack().await.unwrap();
        // A delivery can be settled only once.
        assert_eq!(delivery.ack().await, Err(ClaimError::LeaseLost));
    });
    let log = host.take_log();
    assert_eq!(log.len(), 3, "connect, claim, settle, and nothing on drop");
    assert_eq!(
        args(&log[1]),
        "2026-11-30 12:00:00.25+00, 2026-11-30 12:00:31+00"
    );
    assert_eq!(args(&log[2]), "7, 2026-11-30 12:00:31+00, -52702");
}

#[test]
fn a_fenced_token_is_the_count_after_the_claim_and_its_expiry() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, LeaseOptions::default());
        queue.claim(1).await.unwrap()[0].ack().await.unwrap();
    });
    assert_eq!(
        args(host.take_log().last().unwrap()),
        "7, 2, 2026-11-30 12:00:31.124799+00, 2026-11-30 12:00:31.124799+00, -52702"
    );
}

#[test]
fn clock_is_read_after_acquiring_connection() {
    for (mutation, end) in [
        (None, "2026-11-30 12:01:31+00"),
        // The lease starts too early, and has already expired if connecting takes longer than the
        // lease.
        (
            Some(Mutation::ClockBeforeConnection),
            "2026-11-30 12:00:31+00",
        ),
    ] {
        let host = server(|call| {
            (call.sql == "connect").then(|| FakeResponse {
                result: Ok(QueryResult::default()),
                delay: Duration::from_secs(60),
            })
        });
        host.run(async {
            let options = LeaseOptions {
                mutation,
                ..expiry_token_options()
            };
            let queue = open(&host, options);
            queue.claim(1).await.unwrap().pop().unwrap().forget();
        });
        let log = host.take_log();
        assert!(args(&log[1]).ends_with(end), "{log:?}");
    }
}

#[test]
fn a_settlement_without_a_row_is_a_lost_lease() {
    let host = server(|call| {
        call.sql
            .starts_with("DELETE")
            .then(|| Ok(affected("DELETE", 0)).into())
    });
    host.run(async {
        let queue = open(&host, LeaseOptions::default());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        let first = delivery.ack().await.unwrap_err();
        assert_eq!(
            (first.clone(), first.recovery()),
            (ClaimError::LeaseLost, Recovery::Redelivered)
        );
        assert!(delivery.is_lost());
        assert_eq!(delivery.retry().await, Err(ClaimError::LeaseLost));
        drop(delivery);
        host.sleep(Duration::from_secs(1)).await;
    });
    let log = host.take_log();
    assert_eq!(
        log.len(),
        3,
        "a lease known to be lost sends no further statement or release: {log:?}"
    );
}

#[test]
fn every_failure_at_every_call() {
    // Calls: 0 connect, 1 claim, 2 settle.
    for (number, failure, expected, next) in [
        (
            0,
            lock_timeout(),
            ClaimError::Connect(lock_timeout()),
            Recovery::TryAgain,
        ),
        (
            0,
            connection_lost(),
            ClaimError::Connect(connection_lost()),
            Recovery::TryAgain,
        ),
        (
            1,
            lock_timeout(),
            ClaimError::Database(lock_timeout()),
            Recovery::TryAgain,
        ),
        (
            1,
            connection_lost(),
            ClaimError::Ambiguous {
                phase: Phase::Claim,
                error: connection_lost(),
            },
            Recovery::TryAgain,
        ),
        (
            2,
            lock_timeout(),
            ClaimError::Database(lock_timeout()),
            Recovery::TryAgain,
        ),
        (
            2,
            connection_lost(),
            ClaimError::Ambiguous {
                phase: Phase::Settle,
                error: connection_lost(),
            },
            Recovery::MaybeRedelivered,
        ),
    ] {
        let host = server(move |call| {
            if call.number == number {
                error(failure.clone())
            } else {
                None
            }
        });
        let lost_connection = matches!(&expected, ClaimError::Ambiguous { .. });
        host.run(async {
            let queue = open(&host, expiry_token_options());
            let result = match queue.claim(1).await {
                Ok(mut deliveries) => {
                    let delivery = &mut deliveries[0];
                    let result = delivery.ack().await;
                    if matches!(result, Err(ClaimError::Database(_))) {
                        // The delivery is still held, so a second attempt succeeds.
                        delivery.ack().await.unwrap();
                    }
                    result
                }
                Err(error) => Err(error),
            };
            let failure = result.unwrap_err();
            assert_eq!((failure.recovery(), failure), (next, expected));
            // The connection is reused unless it was lost.
            let open = usize::from(!lost_connection && number > 0);
            assert_eq!(host.open_sessions(), open);
        });
    }
}

#[test]
fn a_fenced_settlement_is_sent_again_on_a_new_connection() {
    // The first acknowledgment loses its connection. If the second affects the row, the first had
    // no effect. Otherwise it remains unknown whether the first took effect.
    for (second, expected) in [
        (Ok(affected("DELETE", 1)), Ok(())),
        (Ok(affected("DELETE", 0)), Err(Recovery::MaybeRedelivered)),
        (Err(connection_lost()), Err(Recovery::MaybeRedelivered)),
    ] {
        let mut responses = vec![second, Err(connection_lost())];
        let host = server(move |call| {
            if call.sql.starts_with("DELETE") {
                responses.pop().map(FakeResponse::from)
            } else {
                None
            }
        });
        let result = host.run(async {
            let queue = open(&host, LeaseOptions::default());
            queue.claim(1).await.unwrap()[0].ack().await
        });
        assert_eq!(result.map_err(|error| error.recovery()), expected);
        assert_eq!(
            args(host.take_log().last().unwrap()),
            "7, 2, 2026-11-30 12:00:31.124799+00, 2026-11-30 12:00:31.124799+00, -52702"
        );
    }
}

#[test]
fn dropped_delivery_is_released_in_background() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, LeaseOptions::default());
        drop(queue.claim(1).await.unwrap());
        host.sleep(Duration::from_secs(1)).await;
    });
    let log = host.take_log();
    assert_eq!(
        log[2],
        "1 UPDATE \"job\" SET \"until\" = NULL \
         WHERE \"id\" = $1 AND \"attempt\" = $2 AND \"until\" IN ($3, $4) \
         [7, 2, 2026-11-30 12:00:31.124799+00, 2026-11-30 12:00:31.124799+00]"
    );
}

#[test]
fn heartbeat_renews_by_token_every_half_lease() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, expiry_token_options());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        host.sleep(Duration::from_secs(35)).await;
        delivery.ack().await.unwrap();
        host.sleep(Duration::from_secs(60)).await;
    });
    let log = host.take_log();
    let sent: Vec<&str> = log[2..].iter().map(|line| args(line)).collect();
    // The renewals run at 12:00:15.25 and 12:00:30.25. Their arguments are the new expiry, the id
    // and the previous expiry.
    assert_eq!(
        sent,
        [
            "2026-11-30 12:00:46+00, 7, 2026-11-30 12:00:31+00",
            "2026-11-30 12:01:01+00, 7, 2026-11-30 12:00:46+00",
            "7, 2026-11-30 12:01:01+00, -52702"
        ],
        "no renewal after the settlement"
    );
}

#[test]
fn an_extension_that_fails_keeps_the_old_token() {
    for failure in [lock_timeout(), connection_lost()] {
        let mut once = Some(failure);
        let host = server(move |call| {
            if !is_extension(call) {
                return None;
            }
            once.take().and_then(error)
        });
        host.run(async {
            let queue = open(&host, expiry_token_options());
            let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
            // The renewal has failed, and is not yet tried again.
            host.sleep(Duration::from_millis(15_100)).await;
            delivery.ack().await.unwrap();
        });
        let log = host.take_log();
        assert!(
            args(log.last().unwrap()).ends_with("7, 2026-11-30 12:00:31+00, -52702"),
            "{log:?}"
        );
    }
}

#[test]
fn an_extension_that_hits_no_row_loses_the_lease() {
    let host = server(|call| is_extension(call).then(|| Ok(affected("UPDATE", 0)).into()));
    host.run(async {
        let queue = open(&host, LeaseOptions::default());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        host.sleep(Duration::from_secs(16)).await;
        assert!(delivery.is_lost());
        assert_eq!(delivery.ack().await, Err(ClaimError::LeaseLost));
        host.take_log();
        host.sleep(Duration::from_secs(60)).await;
        assert!(
            host.take_log().is_empty(),
            "no settlement and no further renewal"
        );
    });
}

#[test]
fn a_settlement_waits_for_the_extension_in_flight() {
    let host = server(|call| {
        is_extension(call).then(|| FakeResponse {
            result: Ok(affected("UPDATE", 1)),
            delay: Duration::from_secs(3),
        })
    });
    let settled_at = Arc::new(Mutex::new(0));
    host.run(async {
        let queue = open(&host, expiry_token_options());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        host.sleep(Duration::from_secs(16)).await;
        delivery.ack().await.unwrap();
        *settled_at.lock().unwrap() = host.now_micros() - NOW;
    });
    // The renewal started at 15 s and took 3 s.
    assert_eq!(*settled_at.lock().unwrap(), 18 * SECOND);
    let log = host.take_log();
    assert_eq!(
        args(log.last().unwrap()),
        "7, 2026-11-30 12:00:46+00, -52702"
    );
}

#[test]
fn settling_in_the_handlers_transaction_does_not_wait() {
    let host = server(|call| {
        is_extension(call).then(|| FakeResponse {
            result: Ok(affected("UPDATE", 1)),
            delay: Duration::from_secs(300),
        })
    });
    host.run(async {
        let queue = open(&host, LeaseOptions::default());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        host.sleep(Duration::from_secs(16)).await;
        let mut session = host.connect().await.unwrap();
        delivery
            .settle_in(&mut session, Settlement::Ack)
            .await
            .unwrap();
        assert_eq!(host.now_micros() - NOW, 16 * SECOND);
    });
}

#[test]
fn slow_round_delays_next_tick_without_catching_up() {
    let ticks = Arc::new(Mutex::new(Vec::new()));
    let host = server(|call| {
        is_extension(call).then(|| FakeResponse {
            result: Ok(affected("UPDATE", 1)),
            delay: Duration::from_secs(20),
        })
    });
    let observed = Arc::clone(&ticks);
    host.run(async {
        let queue = open(&host, expiry_token_options());
        let delivery = queue.claim(1).await.unwrap().pop().unwrap();
        host.take_log();
        for _ in 0..120 {
            host.sleep(Duration::from_secs(1)).await;
            let extensions = host.take_log().iter().filter(|l| l.contains("SET")).count();
            for _ in 0..extensions {
                let now = host.now_micros() - NOW;
                observed.lock().unwrap().push(now / SECOND);
            }
        }
        delivery.forget();
    });
    // After a missed tick, the next round starts as soon as the previous one ends.
    assert_eq!(*ticks.lock().unwrap(), [16, 36, 56, 76, 96, 116]);
}

#[test]
fn closed_queue_only_settles() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, LeaseOptions::default());
        let mut delivery = queue.claim(1).await.unwrap().pop().unwrap();
        queue.close();
        assert_eq!(queue.claim(1).await.unwrap_err(), ClaimError::Closed);
        host.take_log();
        host.sleep(Duration::from_secs(60)).await;
        assert!(host.take_log().is_empty());
        delivery.ack().await.unwrap();
    });
}

#[test]
fn result_contradicting_declaration_is_an_error() {
    let host = FakeHost::new(NOW, |call: &Call| {
        Ok(match call.sql.split(' ').next() {
            Some("WITH") => rows(&["id", "attempt"], &[&[7.into(), Value::Null]]),
            _ => QueryResult::default(),
        })
    });
    host.run(async {
        let queue = open(&host, LeaseOptions::default());
        let error = queue.claim(1).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "the queue got an unexpected result from the database: column `attempt` contains a \
             non-integer value; it must be an integer and NOT NULL"
        );
        assert_eq!(error.recovery(), Recovery::GiveUp);
    });
}

#[test]
fn a_settled_delivery_leaves_the_next_user_of_its_slot_alone() {
    let host = server(|_| None);
    host.run(async {
        let queue = open(&host, expiry_token_options());
        let mut first = queue.claim(1).await.unwrap().remove(0);
        first.ack().await.unwrap();
        let mut second = queue.claim(1).await.unwrap().remove(0);
        let mut session = host.connect().await.unwrap();
        host.take_log();
        let verified = first.verify_in(&mut session).await;
        assert_eq!(verified, Err(ClaimError::LeaseLost));
        assert_eq!(host.take_log(), Vec::<String>::new());
        first.forget();
        second.ack().await.unwrap();
    });
}
