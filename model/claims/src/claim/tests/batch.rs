//! Tests of the statements that a batch acknowledgment sends to a fake server.

use super::*;
use crate::fake::Call;

type Response = Result<QueryResult, DbError>;

/// Claims jobs with these ids and acknowledges them as a batch. The fake server answers the
/// `DELETE` statements with `responses`, in order. Returns each job's result and the statements
/// sent after the claim.
fn ack(
    dialect: Dialect,
    ids: &[i64],
    responses: Vec<Response>,
) -> (Vec<Result<(), Recovery>>, Vec<String>) {
    let job = |id: &i64| vec![(*id).into(), (*id * 10).into(), "mail".into()];
    let jobs: Vec<Vec<Value>> = ids.iter().map(job).collect();
    let mut responses = responses.into_iter();
    let host = FakeHost::new(NOW, move |call: &Call| {
        if call.sql.contains("DELETE") {
            responses.next().expect("a response")
        } else if call.sql.contains("SKIP LOCKED") {
            let jobs: Vec<&[Value]> = jobs.iter().map(Vec::as_slice).collect();
            Ok(rows(&["id", "attempt", "body"], &jobs))
        } else {
            Ok(affected("OK", jobs.len() as u64))
        }
    });
    host.set_dialect(dialect);
    host.run(async {
        let pool = Pool::new(host.clone(), 1);
        let table = small_table().locked_until("until");
        let queue = Lease::open(pool, dialect, table, LeaseOptions::default()).unwrap();
        let mut deliveries = queue.claim(1_000).await.unwrap();
        host.take_log();
        let results = LeaseDelivery::ack_batch(&mut deliveries).await;
        let recovery = |result: Result<(), ClaimError>| result.map_err(|error| error.recovery());
        (results.into_iter().map(recovery).collect(), host.take_log())
    })
}

fn returning(ids: impl IntoIterator<Item = i64>) -> Response {
    let ids: Vec<Value> = ids.into_iter().map(Value::Int).collect();
    Ok(rows(&["id"], &Vec::from_iter(ids.chunks(1))))
}

fn deleted(count: u64) -> Response {
    Ok(affected("DELETE", count))
}

/// Returns the first word of each statement.
fn verbs(log: &[String]) -> Vec<&str> {
    log.iter()
        .filter_map(|line| line.split(' ').nth(1))
        .collect()
}

const LOST: Result<(), Recovery> = Err(Recovery::Redelivered);
const UNKNOWN: Result<(), Recovery> = Err(Recovery::MaybeRedelivered);

#[test]
fn one_statement_checks_each_token_and_locks_in_id_order() {
    let (results, log) = ack(Dialect::Postgres, &[2, 1], vec![returning([1])]);
    assert_eq!(results, [LOST, Ok(())]);
    let expiry = "2026-11-30 12:00:31.124799+00";
    assert_eq!(
        log.concat().replace('"', "").replace(expiry, "t"),
        "1 WITH held AS (SELECT id FROM job WHERE id IN ($1, $2) AND $3 = -52702 \
         AND CASE WHEN id = $1 THEN attempt = $4 AND until IN ($5, $6) \
         WHEN id = $2 THEN attempt = $7 AND until IN ($8, $9) END \
         ORDER BY id FOR UPDATE), \
         done AS (DELETE FROM job WHERE id IN (SELECT id FROM held) RETURNING id) \
         SELECT id FROM done ORDER BY id [2, 1, -52702, 21, t, t, 11, t, t]"
    );
}

#[test]
fn a_batch_is_sent_again_after_a_lost_connection() {
    for (second, expected) in [
        (returning([1, 2]), [Ok(()), Ok(())]),
        (returning([2]), [LOST, Ok(())]),
        (returning([]), [UNKNOWN, UNKNOWN]),
        (Err(connection_lost()), [UNKNOWN, UNKNOWN]),
    ] {
        let (results, log) = ack(
            Dialect::Postgres,
            &[1, 2],
            vec![Err(connection_lost()), second],
        );
        assert_eq!(results, expected);
        assert_eq!(verbs(&log), ["WITH", "connect", "WITH"]);
    }
}

#[test]
fn mysql_commits_a_batch_only_if_every_row_matched() {
    for (responses, expected, statements) in [
        (vec![deleted(2)], [Ok(()), Ok(())], "SET DELETE COMMIT"),
        (vec![deleted(0)], [LOST, LOST], "SET DELETE ROLLBACK"),
        (
            vec![deleted(1), deleted(0), deleted(1)],
            [LOST, Ok(())],
            "SET DELETE ROLLBACK DELETE DELETE",
        ),
        // Nothing was committed before the connection was lost, so the outcome is known.
        (
            vec![Err(connection_lost()), deleted(0)],
            [LOST, LOST],
            "SET DELETE connect SET DELETE ROLLBACK",
        ),
    ] {
        let (results, log) = ack(Dialect::MySql, &[1, 2], responses);
        assert_eq!(results, expected);
        assert_eq!(verbs(&log).join(" "), statements);
    }
}

#[test]
fn a_batch_is_split_at_its_size_limit_and_at_a_repeated_row() {
    let responses = vec![returning(1..=100), returning([102])];
    let (results, _) = ack(Dialect::Postgres, &Vec::from_iter(1..=102), responses);
    assert!(results[..100].iter().all(Result::is_ok));
    assert_eq!(results[100..], [LOST, Ok(())]);

    let (results, _) = ack(
        Dialect::Postgres,
        &[1, 2, 1],
        vec![returning([2]), deleted(1)],
    );
    assert_eq!(results, [LOST, Ok(()), Ok(())]);
}

/// Twice claims `jobs` rows with row locks on MySQL, and acknowledges them as a batch. The fake
/// server answers each self-join with `error`, if there is one. Returns the result of each batch and
/// the requests that followed its claim.
fn ack_locked(
    table: Table,
    jobs: i64,
    error: Option<DbError>,
) -> Vec<(Result<(), ClaimError>, Vec<String>)> {
    let host = FakeHost::new(NOW, move |call: &Call| {
        let joins = call.sql.matches("STRAIGHT_JOIN").count() as u64;
        match (&error, call.sql.split(' ').next().unwrap()) {
            (Some(error), _) if joins > 0 => Err(error.clone()),
            (_, "SELECT") => returning(1..=jobs),
            (_, verb) => Ok(affected(verb, joins + 1)),
        }
    });
    host.set_dialect(Dialect::MySql);
    let pool = Pool::new(host.clone(), 1);
    let queue = RowLock::open(pool, Dialect::MySql, table, RowLockOptions::default()).unwrap();
    host.run(async {
        let mut batches = Vec::new();
        for _ in 0..2 {
            let mut batch = queue.claim(100).await.unwrap().unwrap();
            host.take_log();
            let result = batch.ack_batch(&Vec::from_iter(0..jobs as usize)).await;
            batches.push((result, host.take_log()));
            batch.release().await;
        }
        batches
    })
}

#[test]
fn mysql_finds_each_locked_row_of_a_batch_by_an_equality() {
    let tables = "`job` AS job_0 STRAIGHT_JOIN `job` AS job_1";
    let filter = "WHERE job_0.`id` = ? AND job_1.`id` = ?";
    let table = Table::new("job", "id");
    for (table, expected) in [
        (
            table.clone(),
            format!("DELETE job_0, job_1 FROM {tables} {filter} [1, 2]"),
        ),
        (
            table.processed_at("done"),
            format!("UPDATE {tables} SET job_0.`done` = ?, job_1.`done` = ? {filter} ["),
        ),
    ] {
        let (result, log) = ack_locked(table, 2, None).remove(0);
        assert_eq!((result, log.len()), (Ok(()), 1));
        assert!(log[0].contains(&expected), "{log:?}");
        assert!(log[0].ends_with("1, 2]"), "{log:?}");
    }
}

#[test]
fn a_batch_of_locked_rows_is_split_at_the_size_limit_of_a_join() {
    let (result, log) = ack_locked(Table::new("job", "id"), 41, None).remove(0);
    assert_eq!(result, Ok(()));
    let rows = log.iter().map(|request| request.matches('?').count());
    assert_eq!(Vec::from_iter(rows), [20, 20, 1]);
}

#[test]
fn a_rejected_self_join_is_replaced_and_is_not_sent_again() {
    let error = mysql_error(1046, "3D000");
    let batches = ack_locked(Table::new("job", "id"), 2, Some(error));
    let outcomes = batches.into_iter().map(|(result, log)| (result, log.len()));
    assert_eq!(Vec::from_iter(outcomes), [(Ok(()), 3), (Ok(()), 2)]);
}

#[test]
fn any_other_error_of_a_self_join_rolls_the_batch_back() {
    let error = mysql_error(1213, "40001");
    for (result, log) in ack_locked(Table::new("job", "id"), 2, Some(error.clone())) {
        assert_eq!(result, Err(ClaimError::Database(error.clone())));
        assert_eq!(verbs(&log), ["DELETE", "ROLLBACK"]);
    }
}
