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
    assert_eq!(
        log.concat().replace('"', ""),
        "1 WITH held AS (SELECT id FROM job WHERE id IN ($1, $2) \
         AND CASE WHEN until IS NULL THEN FALSE \
         WHEN id = $1 THEN attempt = $3 WHEN id = $2 THEN attempt = $4 END \
         ORDER BY id FOR UPDATE), \
         done AS (DELETE FROM job WHERE id IN (SELECT id FROM held) RETURNING id) \
         SELECT id FROM done ORDER BY id [2, 1, 21, 11]"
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
