//! Queries MySQL and MariaDB for blocked sessions, their blockers and the locks involved.
//!
//! * Row locks on MySQL come from `performance_schema.data_lock_waits`. Its thread columns are
//!   unreliable: for an implicit lock (on a newly inserted row) it names the requester as the
//!   blocker, and if the holder has moved the row with an update, it names the holder as the
//!   requester. The transaction IDs are correct, and each transaction's table lock identifies its
//!   thread.
//! * Row locks on MariaDB come from `information_schema.innodb_trx` and `innodb_lock_waits`. These
//!   are snapshots that are refreshed only after 100 ms without a reader, and they also list later
//!   requests in the queue as blockers. Whether a session is blocked is therefore read from
//!   `SHOW ENGINE INNODB STATUS`, which is always current. The tables are read only when no session
//!   is running, at a limited rate, and later requests are filtered out.
//! * Metadata locks and `GET_LOCK` on both servers come from `performance_schema.metadata_locks`.
//!   MariaDB provides it only if enabled at startup. Without it, the session state still shows that
//!   the session is blocked.

use std::time::Duration;

use rowlock_model::{Dialect, QueryResult, Row, Value};
use rowlock_scenarios::harness::HarnessError;
use tokio::time::Instant;

use super::observer_query;
use crate::mysql::MySqlConn;
use crate::session::DriverConnection;

/// How long MariaDB's tables of transactions and locks, such as `innodb_trx`, must go unread before
/// the server refreshes their cached contents: 100 ms plus a margin.
const SNAPSHOT_AGE: Duration = Duration::from_millis(120);

/// A predicate that matches sessions waiting for a metadata lock, a table lock or a user-level
/// lock.
const WAITING_STATE: &str = "(state = 'User lock' OR state LIKE 'Waiting for % lock')";

/// A blocked session.
#[derive(Debug)]
pub(super) struct Wait {
    /// The ID of the blocked connection.
    pub(super) waiter: i64,
    /// The IDs of the connections that block it.
    pub(super) blockers: Vec<i64>,
    /// A description of the requested lock.
    pub(super) object: String,
}

/// Tracks blocked connections in the order in which they were observed to start waiting.
#[derive(Debug)]
pub(super) struct WaitTracker {
    /// The name of the process list table, which MySQL has moved to `performance_schema`.
    processlist_table: &'static str,
    /// Whether metadata locks are visible.
    has_metadata_locks: bool,
    /// The blocked connections, each with its requested lock once that is known.
    order: Vec<(i64, Option<String>)>,
    /// The time at which MariaDB's tables of transactions and locks were last read. The server
    /// refreshes them only after 100 ms without a reader.
    last_read: Option<Instant>,
}

/// A metadata lock that a connection holds or has requested.
#[derive(Debug)]
struct MetadataLock {
    object: String,
    mode: String,
    is_granted: bool,
    owner: i64,
    is_waiting: bool,
}

impl WaitTracker {
    pub(super) async fn new(observer: &mut MySqlConn) -> Result<WaitTracker, HarnessError> {
        let result = observer_query(observer, "SELECT @@performance_schema").await?;
        Ok(WaitTracker {
            processlist_table: match observer.dialect() {
                Dialect::MariaDb => "information_schema.processlist",
                _ => "performance_schema.processlist",
            },
            has_metadata_locks: result.scalar() == Some(&Value::Int(1)),
            order: Vec::new(),
            last_read: None,
        })
    }

    /// Returns the name of the server's process list table.
    pub(super) fn processlist_table(&self) -> &'static str {
        self.processlist_table
    }

    /// Forgets all tracked waits.
    pub(super) fn clear(&mut self) {
        self.order.clear();
    }

    /// Returns the connections that are currently waiting for any lock.
    pub(super) async fn blocked(
        &mut self,
        observer: &mut MySqlConn,
    ) -> Result<Vec<i64>, HarnessError> {
        let sql = format!(
            "SELECT id FROM {} WHERE {WAITING_STATE}",
            self.processlist_table
        );
        let mut blocked = ints(&observer_query(observer, &sql).await?);
        if observer.dialect() == Dialect::MariaDb {
            let result = observer_query(observer, "SHOW ENGINE INNODB STATUS").await?;
            let status = result.rows.first().and_then(|row| row[2].as_str());
            blocked.extend(parse_status_lock_waits(status.unwrap_or("")));
        } else {
            let sql = "SELECT DISTINCT t.processlist_id FROM performance_schema.data_lock_waits w \
                JOIN performance_schema.data_locks l ON l.lock_type = 'TABLE' \
                AND l.engine_transaction_id = w.requesting_engine_transaction_id \
                JOIN performance_schema.threads t ON t.thread_id = l.thread_id";
            blocked.extend(ints(&observer_query(observer, sql).await?));
        }
        self.order.retain(|(id, _)| blocked.contains(id));
        for id in &blocked {
            if !self.order.iter().any(|(candidate, _)| candidate == id) {
                self.order.push((*id, None));
            }
        }
        Ok(blocked)
    }

    /// Returns all blocked connections with their blockers. Call this only when every session is
    /// idle or blocked.
    pub(super) async fn waits(
        &mut self,
        observer: &mut MySqlConn,
    ) -> Result<Vec<Wait>, HarnessError> {
        let mut waits = match observer.dialect() {
            Dialect::MariaDb => self.mariadb_row_waits(observer).await?,
            _ => mysql_row_waits(observer).await?,
        };
        waits.extend(self.metadata_waits(observer).await?);
        Ok(waits)
    }

    /// Records the lock that `waiter` requests. A connection that resumed and now waits for a
    /// different lock moves to the end of the order.
    fn record_wait(&mut self, waiter: i64, object: &str) {
        let position = self.order.iter().position(|(id, _)| *id == waiter);
        match position.map(|at| (at, &self.order[at].1)) {
            Some((_, Some(noted))) if noted == object => return,
            Some((at, None)) => {
                self.order[at].1 = Some(object.to_owned());
                return;
            }
            Some((at, Some(_))) => drop(self.order.remove(at)),
            None => {}
        }
        self.order.push((waiter, Some(object.to_owned())));
    }

    /// Returns whether `other` started waiting before `waiter`.
    fn is_ahead(&self, other: i64, waiter: i64) -> bool {
        let position_of = |id: i64| self.order.iter().position(|(i, _)| *i == id);
        position_of(other) < position_of(waiter)
    }

    async fn mariadb_row_waits(
        &mut self,
        observer: &mut MySqlConn,
    ) -> Result<Vec<Wait>, HarnessError> {
        if let Some(read) = self.last_read {
            tokio::time::sleep_until(read + SNAPSHOT_AGE).await;
        }
        // Use one query, so that all three tables come from the same snapshot.
        let sql = "SELECT r.trx_mysql_thread_id, b.trx_mysql_thread_id, w.requested_lock_id, \
             w.blocking_lock_id = COALESCE(b.trx_requested_lock_id, ''), \
             l.lock_table, l.lock_index, l.lock_mode, l.lock_data \
             FROM information_schema.innodb_lock_waits w \
             JOIN information_schema.innodb_trx r ON r.trx_id = w.requesting_trx_id \
             JOIN information_schema.innodb_trx b ON b.trx_id = w.blocking_trx_id \
             JOIN information_schema.innodb_locks l ON l.lock_id = w.requested_lock_id \
             ORDER BY r.trx_wait_started, r.trx_id";
        let result = observer_query(observer, sql).await?;
        self.last_read = Some(Instant::now());
        for row in result.rows.iter() {
            if let Some(waiter) = row[0].as_int() {
                self.record_wait(waiter, &row[2].to_string());
            }
        }
        let mut waits: Vec<Wait> = Vec::new();
        for row in result.rows.iter() {
            let (Some(waiter), Some(blocker)) = (row[0].as_int(), row[1].as_int()) else {
                continue;
            };
            let blocker_is_waiting = row[3] == Value::Int(1);
            let blockers = if blocker_is_waiting && !self.is_ahead(blocker, waiter) {
                Vec::new()
            } else {
                vec![blocker]
            };
            add_blockers(&mut waits, waiter, blockers, || describe_row(&row[4..]));
        }
        Ok(waits)
    }

    async fn metadata_waits(
        &mut self,
        observer: &mut MySqlConn,
    ) -> Result<Vec<Wait>, HarnessError> {
        if !self.has_metadata_locks {
            let sql = format!(
                "SELECT id, state FROM {} WHERE {WAITING_STATE}",
                self.processlist_table
            );
            let result = observer_query(observer, &sql).await?;
            let wait = |row: &Row| {
                Some(Wait {
                    waiter: row[0].as_int()?,
                    blockers: Vec::new(),
                    object: row[1].to_string(),
                })
            };
            return Ok(result.rows.iter().filter_map(wait).collect());
        }
        let sql = "SELECT CONCAT_WS(' ', LOWER(m.object_type), NULLIF(CONCAT_WS('.', \
             m.object_schema, m.object_name), '')), m.lock_type, m.lock_status = 'GRANTED', \
             t.processlist_id, t.processlist_state = 'User lock' \
             OR t.processlist_state LIKE 'Waiting for % lock' \
             FROM performance_schema.metadata_locks m \
             JOIN performance_schema.threads t ON t.thread_id = m.owner_thread_id \
             WHERE t.processlist_id <> CONNECTION_ID() ORDER BY m.owner_event_id";
        let result = observer_query(observer, sql).await?;
        let locks: Vec<MetadataLock> = result.rows.iter().filter_map(parse_metadata_lock).collect();
        let requested: Vec<&MetadataLock> = locks
            .iter()
            .filter(|lock| !lock.is_granted && lock.is_waiting)
            .collect();
        for lock in &requested {
            self.record_wait(lock.owner, &lock.object);
        }
        let mut waits = Vec::new();
        for lock in requested {
            let conflicts = |other: &&MetadataLock| {
                other.object == lock.object
                    && other.owner != lock.owner
                    && are_in_conflict(&lock.mode, &other.mode)
                    && (other.is_granted
                        || if lock.object.starts_with("table ") {
                            has_priority(&other.mode, &lock.mode)
                        } else {
                            self.is_ahead(other.owner, lock.owner)
                        })
            };
            let blockers = locks.iter().filter(conflicts).map(|other| other.owner);
            add_blockers(&mut waits, lock.owner, blockers.collect(), || {
                format!("{} ({})", lock.object, lock.mode)
            });
        }
        Ok(waits)
    }
}

async fn mysql_row_waits(observer: &mut MySqlConn) -> Result<Vec<Wait>, HarnessError> {
    let owners = observer_query(
        observer,
        "SELECT DISTINCT l.engine_transaction_id, t.processlist_id \
         FROM performance_schema.data_locks l \
         JOIN performance_schema.threads t ON t.thread_id = l.thread_id \
         WHERE l.lock_type = 'TABLE'",
    )
    .await?;
    let owner_of = |transaction: &Value| {
        let row = owners.rows.iter().find(|row| row[0] == *transaction);
        row.and_then(|row| row[1].as_int())
    };
    let result = observer_query(
        observer,
        "SELECT w.requesting_engine_transaction_id, w.blocking_engine_transaction_id, \
         CONCAT(l.object_schema, '.', l.object_name), l.index_name, l.lock_mode, l.lock_data \
         FROM performance_schema.data_lock_waits w \
         LEFT JOIN performance_schema.data_locks l ON l.engine_lock_id = w.requesting_engine_lock_id",
    )
    .await?;
    let mut waits = Vec::new();
    for row in result.rows.iter() {
        if let Some(waiter) = owner_of(&row[0]) {
            let blockers = owner_of(&row[1]).into_iter().collect();
            add_blockers(&mut waits, waiter, blockers, || describe_row(&row[2..]));
        }
    }
    Ok(waits)
}

/// Returns whether MySQL is certain to end some wait for a row with a deadlock error. It looks for cycles in a
/// background thread, and until that thread has run, the victim looks like any other blocked session.
/// MariaDB has no such thread.
pub(super) async fn has_pending_deadlock(observer: &mut MySqlConn) -> Result<bool, HarnessError> {
    if observer.dialect() == Dialect::MariaDb {
        return Ok(false);
    }
    let sql = "SELECT requesting_engine_transaction_id, blocking_engine_transaction_id \
        FROM performance_schema.data_lock_waits WHERE @@innodb_deadlock_detect";
    let result = observer_query(observer, sql).await?;
    let edges = Vec::from_iter(result.rows.iter().map(|row| (&row[0], &row[1])));
    Ok(has_knot(edges))
}

/// Returns whether some transactions wait only for each other. Each edge is a waiter and one of its blockers.
///
/// A cycle is not enough. InnoDB follows only one blocker of each waiter, so it may overlook a cycle for as long
/// as a member also waits for a transaction outside it.
fn has_knot<T: Copy + PartialEq>(mut edges: Vec<(T, T)>) -> bool {
    loop {
        let is_waiting = |transaction| edges.iter().any(|(waiter, _)| *waiter == transaction);
        let Some(&(excluded, _)) = edges.iter().find(|(_, blocker)| !is_waiting(*blocker)) else {
            return !edges.is_empty();
        };
        edges.retain(|(waiter, _)| *waiter != excluded);
    }
}

/// Adds blockers to the entry for `waiter`, creating it if necessary.
fn add_blockers(
    waits: &mut Vec<Wait>,
    waiter: i64,
    blockers: Vec<i64>,
    object: impl FnOnce() -> String,
) {
    match waits.iter_mut().find(|wait| wait.waiter == waiter) {
        Some(wait) => wait.blockers.extend(blockers),
        None => waits.push(Wait {
            waiter,
            blockers,
            object: object(),
        }),
    }
}

/// Describes a row lock, given its table, index, mode and key.
fn describe_row(row: &[Value]) -> String {
    let text = |value: &Value| match value {
        Value::Null => "?".to_owned(),
        value => value.to_string(),
    };
    match &row[1] {
        Value::Null => format!("table {} ({})", text(&row[0]), text(&row[2])),
        index => format!(
            "row ({}) of {}, index {} ({})",
            text(&row[3]),
            text(&row[0]),
            text(index),
            text(&row[2])
        ),
    }
}

fn parse_metadata_lock(row: &Row) -> Option<MetadataLock> {
    Some(MetadataLock {
        object: row[0].to_string(),
        mode: row[1].to_string(),
        is_granted: row[2] == Value::Int(1),
        owner: row[3].as_int()?,
        is_waiting: row[4] == Value::Int(1),
    })
}

/// Returns whether two metadata locks on the same object conflict. See the compatibility matrices
/// of `MDL_lock` in MySQL's source documentation.
fn are_in_conflict(a: &str, b: &str) -> bool {
    // In this order, each mode conflicts mainly with the modes at the end of the list.
    const MODES: [&str; 10] = [
        "SHARED",
        "SHARED_HIGH_PRIO",
        "SHARED_READ",
        "SHARED_WRITE",
        "SHARED_WRITE_LOW_PRIO",
        "SHARED_UPGRADABLE",
        "SHARED_READ_ONLY",
        "SHARED_NO_WRITE",
        "SHARED_NO_READ_WRITE",
        "EXCLUSIVE",
    ];
    const CONFLICTS: [&[usize]; 10] = [
        &[9],
        &[9],
        &[8, 9],
        &[6, 7, 8, 9],
        &[6, 7, 8, 9],
        &[5, 7, 8, 9],
        &[3, 4, 8, 9],
        &[3, 4, 5, 7, 8, 9],
        &[2, 3, 4, 5, 6, 7, 8, 9],
        &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9],
    ];
    let position_of = |mode: &str| MODES.iter().position(|m| *m == mode);
    match (position_of(a), position_of(b)) {
        (Some(a), Some(b)) => CONFLICTS[a].contains(&b),
        // Scoped locks (on a schema or the whole server): intention locks are compatible with each
        // other.
        _ => a != b,
    }
}

/// Returns whether a pending table lock request is granted before a conflicting one regardless of
/// arrival order. See the same matrices of `MDL_lock`.
fn has_priority(mode: &str, other: &str) -> bool {
    match mode {
        "EXCLUSIVE" => other != mode,
        "SHARED_NO_READ_WRITE" => {
            matches!(other, "SHARED_READ" | "SHARED_WRITE" | "SHARED_READ_ONLY")
        }
        "SHARED_NO_WRITE" => other == "SHARED_WRITE",
        "SHARED_WRITE" => other == "SHARED_READ_ONLY",
        _ => false,
    }
}

/// Returns the connections that MariaDB's `SHOW ENGINE INNODB STATUS` output shows in a lock wait.
fn parse_status_lock_waits(status: &str) -> Vec<i64> {
    // Skip the report of the latest deadlock, which comes first and has the same format.
    let list = status.split_once("LIST OF TRANSACTIONS FOR EACH SESSION:");
    let mut waits = Vec::new();
    let mut is_waiting = false;
    for line in list.map_or("", |(_, list)| list).lines() {
        if line.starts_with("---TRANSACTION") {
            is_waiting = false;
        } else if line.starts_with("LOCK WAIT") {
            is_waiting = true;
        } else if let Some(rest) = line.strip_prefix("MariaDB thread id ") {
            let number = rest.split(',').next().and_then(|id| id.parse::<i64>().ok());
            waits.extend(number.filter(|_| is_waiting));
            is_waiting = false;
        }
    }
    waits
}

fn ints(result: &QueryResult) -> Vec<i64> {
    result
        .rows
        .iter()
        .filter_map(|row| row[0].as_int())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadlock_is_pending_if_transactions_wait_only_for_each_other() {
        assert!(has_knot(vec![(1, 2), (2, 1)]));
        assert!(has_knot(vec![(1, 2), (2, 3), (3, 1), (4, 1), (4, 5)]));
        assert!(!has_knot(vec![(1, 2), (2, 3)]));
        assert!(!has_knot(vec![(1, 2), (2, 1), (2, 3)]));
    }

    #[test]
    fn conflicts_are_symmetric() {
        for a in [
            "SHARED_READ",
            "SHARED_WRITE",
            "SHARED_UPGRADABLE",
            "SHARED_NO_WRITE",
            "EXCLUSIVE",
        ] {
            for b in [
                "SHARED_READ",
                "SHARED_READ_ONLY",
                "SHARED_NO_READ_WRITE",
                "EXCLUSIVE",
            ] {
                assert_eq!(are_in_conflict(a, b), are_in_conflict(b, a), "{a} {b}");
            }
        }
        assert!(!are_in_conflict("SHARED_READ", "SHARED_WRITE"));
        assert!(!are_in_conflict(
            "INTENTION_EXCLUSIVE",
            "INTENTION_EXCLUSIVE"
        ));
        assert!(are_in_conflict("INTENTION_EXCLUSIVE", "SHARED"));
    }

    #[test]
    fn deadlock_report_is_not_counted_as_a_wait() {
        let status = "LATEST DETECTED DEADLOCK\n---TRANSACTION 1, ACTIVE\nLOCK WAIT 2 lock struct(s)\n\
            MariaDB thread id 9, OS thread handle 1, query id 1\n\
            LIST OF TRANSACTIONS FOR EACH SESSION:\n---TRANSACTION 3, ACTIVE 1 sec\n\
            LOCK WAIT 2 lock struct(s), heap size 1\nMariaDB thread id 4, OS thread handle 1\n\
            ---TRANSACTION 2, ACTIVE 1 sec\n2 lock struct(s)\nMariaDB thread id 3, OS thread handle 2\n";
        assert_eq!(parse_status_lock_waits(status), [4]);
    }
}
