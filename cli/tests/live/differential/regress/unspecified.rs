//! Asks the server whether SQL leaves a result open. Every experiment is rolled back.

use std::collections::BTreeSet;

use super::client::{Client, Completion, Row, Status};
use super::script::{names, outer_words};

/// The number of physical orders in which the rows of the tables are tried.
const SHUFFLES: u32 = 4;

/// Returns the rows in a canonical order.
pub(super) fn sorted(rows: &[Row]) -> Vec<&Row> {
    let mut rows: Vec<&Row> = rows.iter().collect();
    rows.sort();
    rows
}

/// Returns the offset at which the outermost `ORDER BY` clause ends, if there is one.
pub(super) fn end_of_order(sql: &str) -> Option<usize> {
    let words = outer_words(sql);
    let is_start = |pair: &[(usize, String)]| pair[0].1 == "order" && pair[1].1 == "by";
    let mut rest = words[words.windows(2).rposition(is_start)?..].iter();
    let next = rest.find(|(_, word)| ["limit", "offset", "fetch", "for"].contains(&&**word));
    let end = sql.trim_end_matches([';', ' ', '\n']).len();
    if words.iter().any(|(_, word)| word == "returning") {
        None
    } else {
        Some(next.map_or(end, |(at, _)| *at))
    }
}

/// Returns the rows of the last statement in `sql`.
fn attempt(server: &mut Client, sql: &str) -> Option<Vec<Row>> {
    let (begin, end) = match server.status {
        Status::Idle => ("BEGIN", "ROLLBACK"),
        _ => ("SAVEPOINT trial", "ROLLBACK TO trial; RELEASE trial"),
    };
    server.query(begin, "");
    let mut reply = server.query(sql, "");
    server.query(end, "");
    let last = reply.completions.pop().filter(|_| reply.error.is_none());
    last.map(|last| last.rows)
}

/// Returns whether `rows` is in an order that the `ORDER BY` clause allows.
///
/// The server sorts the ties in ascending and in descending order. A group of ties ends wherever
/// both results have had the same rows so far.
pub(super) fn is_valid_order(server: &mut Client, sql: &str, result: &Completion) -> bool {
    let Some(end) = end_of_order(sql) else {
        return true;
    };
    let mut with_ties = |direction: &str| {
        let keys = (1..=result.columns.len()).map(|column| format!(", {column} {direction}"));
        let keys: String = keys.collect();
        attempt(server, &format!("{}\n{keys} {}", &sql[..end], &sql[end..]))
    };
    let (Some(ascending), Some(descending)) = (with_ties("ASC"), with_ties("DESC")) else {
        return false;
    };
    let mut start = 0;
    ascending.len() == result.rows.len()
        && (1..=ascending.len()).all(|end| {
            let group = sorted(&ascending[start..end]);
            let is_last = end == ascending.len();
            if !is_last && group != sorted(&descending[start..end]) {
                return true;
            }
            group == sorted(&result.rows[std::mem::replace(&mut start, end)..end])
        })
}

/// Returns whether the server itself gives several results for a query: because it reads the clock
/// or a random number, or because it sorts or limits rows whose order is not determined.
pub(super) fn varies(server: &mut Client, sql: &str, reached: &BTreeSet<String>) -> bool {
    let Some(first) = attempt(server, sql) else {
        return false;
    };
    let differs = |rows: Option<Vec<Row>>| rows.is_some_and(|r| sorted(&r) != sorted(&first));
    if differs(attempt(server, sql)) {
        return true;
    }
    let words = names(sql);
    let reorders = ["order", "partition", "distinct", "group", "limit", "join"];
    if !reorders.iter().any(|word| words.contains(*word)) {
        return false;
    }
    let tables = reached.iter().map(|name| &**name).collect::<Vec<_>>();
    let tables = tables.join(",");
    (1..=SHUFFLES).any(|seed| {
        let shuffle = format!(
            "SET LOCAL session_replication_role = replica;
             DO $$ DECLARE t regclass; BEGIN
                 FOR t IN SELECT oid FROM pg_class WHERE relkind = 'r' AND oid >= 16384
                     AND relname = ANY (string_to_array('{tables}', ','))
                 LOOP
                     EXECUTE format('WITH d AS (DELETE FROM ONLY %s RETURNING *) INSERT INTO %1$s
                         SELECT * FROM d ORDER BY md5(d::text || {seed})', t);
                 END LOOP;
             END $$;
             SET LOCAL session_replication_role = origin; {sql}"
        );
        differs(attempt(server, &shuffle))
    })
}
