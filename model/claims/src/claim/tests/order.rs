//! Tests of the two queries with which MySQL and MariaDB claim the rows that have a due time first.

use super::*;
use crate::fake::Call;

/// Claims up to three rows from a server whose queries find the ids `dated` and `rest`. Returns the
/// claimed ids, and the limit of each query.
fn claim(dated: &'static [i64], rest: &'static [i64]) -> (Vec<i64>, Vec<String>) {
    let host = FakeHost::new(NOW, move |call: &Call| {
        let ids = if call.sql.contains("IS NOT NULL") {
            dated
        } else {
            rest
        };
        let ids = Vec::from_iter(ids.iter().copied().map(Value::Int));
        Ok(rows(&["id"], &Vec::from_iter(ids.chunks(1))))
    });
    host.set_dialect(Dialect::MySql);
    let table = Table::new("job", "id").retry_after("due");
    let pool = Pool::new(host.clone(), 1);
    let queue = RowLock::open(pool, Dialect::MySql, table, RowLockOptions::default()).unwrap();
    let batch = host.run(queue.claim(3)).unwrap().unwrap();
    let ids = batch.jobs().iter().map(|job| job.id().as_int().unwrap());
    let log = host.take_log();
    let queries = log.iter().filter(|call| call.contains("SKIP LOCKED"));
    let limits = queries.map(|call| call.rsplit([' ', ']']).nth(1).unwrap().to_owned());
    (ids.collect(), limits.collect())
}

#[test]
fn rows_without_a_due_time_only_fill_up_the_batch() {
    let (ids, limits) = claim(&[9, 8, 7], &[1]);
    assert_eq!((ids, limits.join(" ")), (vec![9, 8, 7], "3".into()));
    let (ids, limits) = claim(&[9], &[1, 2]);
    assert_eq!((ids, limits.join(" ")), (vec![9, 1, 2], "3 2".into()));
    let (ids, limits) = claim(&[], &[1]);
    assert_eq!((ids, limits.join(" ")), (vec![1], "3 3".into()));
}

#[test]
fn a_row_that_both_queries_find_is_claimed_once() {
    assert_eq!(claim(&[9], &[9, 1]).0, [9, 1]);
}
