//! Tests of the renewal of two leases, of which the first meets a locked row or a failure.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::fake::Call;
use crate::sync::Lock;

/// Holds the jobs 1 and 2 for 31 seconds, which are two periods of the heartbeat. The statement that
/// locks the row of job 1 gets the responses `troubles` first. Returns when each row was asked for,
/// in milliseconds after the claim, and the SQL of all renewals.
fn renewals(
    dialect: Dialect,
    troubles: Vec<Result<QueryResult, DbError>>,
) -> ([Vec<i64>; 2], Vec<String>) {
    let mut troubles = troubles.into_iter();
    let asked = Arc::new(Lock::new(Vec::new()));
    let recorded = Arc::clone(&asked);
    let host = FakeHost::new(NOW, move |call: &Call| {
        let is_on_lease = call.sql.contains("BETWEEN") || call.sql.contains("\"until\" IN");
        if is_on_lease {
            assert_eq!(call.limit, Some(Duration::from_millis(7_500)), "{call:?}");
        }
        if is_on_lease && call.sql.contains("SKIP LOCKED") {
            let id = call.args.iter().find_map(Value::as_int).unwrap();
            recorded.with(|asked| asked.push(id));
            if id == 1
                && let Some(trouble) = troubles.next()
            {
                return trouble;
            }
        }
        Ok(match call.sql.split(' ').next() {
            Some("UPDATE") => affected("UPDATE", if is_on_lease { 1 } else { 2 }),
            _ => rows(
                &["id", "attempt"],
                &[&[1.into(), 1.into()], &[2.into(), 1.into()]],
            ),
        })
    });
    host.set_dialect(dialect);
    let mut times = [Vec::new(), Vec::new()];
    host.run(async {
        let table = small_table().locked_until("until");
        let pool = Pool::new(host.clone(), 1);
        let queue = Lease::open(pool, dialect, table, LeaseOptions::default()).unwrap();
        let deliveries = queue.claim(2).await.unwrap();
        host.take_log();
        // Look just after each tenth of a second.
        host.sleep(Duration::from_millis(1)).await;
        for tenth in 1..=310 {
            host.sleep(Duration::from_millis(100)).await;
            for id in asked.with(std::mem::take) {
                times[id as usize - 1].push(tenth * 100);
            }
        }
        assert!(!deliveries.iter().any(LeaseDelivery::is_lost));
    });
    (times, host.take_log())
}

fn skipped() -> Result<QueryResult, DbError> {
    Ok(rows(&["id"], &[]))
}

#[test]
fn a_locked_row_is_tried_again_soon_and_delays_no_other_lease() {
    for dialect in [Dialect::Postgres, Dialect::MySql, Dialect::MariaDb] {
        let ([first, second], _) = renewals(dialect, vec![skipped(), skipped()]);
        assert_eq!(first, [15_000, 15_500, 16_000, 30_000], "{dialect}");
        assert_eq!(second, [15_000, 30_000], "{dialect}");
    }
}

#[test]
fn a_failed_renewal_is_tried_again_soon() {
    // With a signed expiry, the second attempt only repeats the first, so a third one follows.
    for (dialect, expected) in [
        (Dialect::Postgres, &[15_000, 15_500, 16_000, 30_000][..]),
        (Dialect::MySql, &[15_000, 15_500, 30_000]),
    ] {
        let ([first, second], _) = renewals(dialect, vec![Err(lock_timeout())]);
        assert_eq!(first, expected, "{dialect}");
        assert_eq!(second, [15_000, 30_000], "{dialect}");
    }
}

#[test]
fn a_renewal_that_keeps_losing_its_connection_lets_the_other_leases_go_first() {
    for (dialect, expected) in [
        (
            Dialect::Postgres,
            &[15_000, 15_500, 16_000, 16_500, 30_000][..],
        ),
        (Dialect::MySql, &[15_000, 15_500, 16_000, 30_000]),
    ] {
        let ([first, second], _) = renewals(dialect, vec![Err(connection_lost()); 2]);
        assert_eq!(first, expected, "{dialect}");
        assert_eq!(second, [15_500, 30_000], "{dialect}");
    }
}

#[test]
fn mysql_updates_only_a_row_that_it_has_locked() {
    let (_, log) = renewals(Dialect::MySql, vec![skipped()]);
    let verbs = Vec::from_iter(log.iter().filter_map(|call| call.split(' ').nth(1)));
    assert_eq!(verbs[..4], ["SET", "SELECT", "ROLLBACK", "SELECT"]);
    assert_eq!(verbs[4..8], ["SET", "SELECT", "UPDATE", "COMMIT"]);
}
