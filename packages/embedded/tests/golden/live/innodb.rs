//! Setup and lock inspection for real MySQL and MariaDB servers.

use rowlock_embedded::{Dialect, QueryResult, SessionId, Value};
use rowlock_model::schedule::Statement;
use rowlock_mysql::lock::ListedLock;
use rowlock_real::LiveHarness;
use rowlock_scenarios::harness::{Harness, MySqlClient, StatementResult};

use crate::Result;
use crate::script::MYSQL_DATABASE;

fn query(harness: &mut LiveHarness, sql: &str) -> Result<QueryResult> {
    Ok(harness.query(sql)??)
}

fn execute(harness: &mut LiveHarness, session: SessionId, sql: &str) -> Result<()> {
    let statement = Statement::new(sql, Vec::new());
    harness.send(session, &statement)?;
    for completion in harness.settle(None)? {
        if let StatementResult::Exec(result) = completion.result {
            result?;
        }
    }
    Ok(())
}

/// Takes a snapshot in a session, so that background purge cannot remove delete-marked records, and
/// thereby move their locks, at random times.
pub(super) fn prevent_purge(harness: &mut LiveHarness, session: SessionId) -> Result<()> {
    execute(
        harness,
        session,
        "START TRANSACTION WITH CONSISTENT SNAPSHOT",
    )
}

/// Creates the empty database of the scripts, and undoes their changes to global settings.
pub(super) fn reset(harness: &mut LiveHarness) -> Result<()> {
    harness.reset(&[])?;
    harness.count_found_rows(false);
    query(harness, "SET GLOBAL innodb_lock_wait_timeout = DEFAULT")?;
    // Statistics that are recalculated in the background would change plans at random times.
    query(harness, "SET GLOBAL innodb_stats_auto_recalc = OFF")?;
    query(harness, "SET GLOBAL innodb_status_output_locks = ON")?;
    query(
        harness,
        &format!("DROP DATABASE IF EXISTS {MYSQL_DATABASE}"),
    )?;
    // The simulator follows Debian's configuration. MariaDB 10.11 itself defaults to `latin1`.
    let create = format!("CREATE DATABASE {MYSQL_DATABASE} CHARACTER SET utf8mb4");
    query(harness, &create)?;
    Ok(())
}

/// Switches the newest session to the database of the scripts and returns its connection ID.
pub(super) fn configure_session(harness: &mut LiveHarness, session: SessionId) -> Result<i64> {
    execute(harness, session, &format!("USE {MYSQL_DATABASE}"))?;
    // A query in the session itself would change its `ROW_COUNT()` and `FOUND_ROWS()`.
    let newest = query(
        harness,
        "SELECT MAX(id) FROM information_schema.processlist",
    )?;
    let id = newest.scalar().and_then(Value::as_int);
    Ok(id.ok_or("the process list is empty")?)
}

/// Lists the explicit locks of these connections, sorted as text.
pub(super) fn locks(
    harness: &mut LiveHarness,
    connections: &[(i64, String)],
) -> Result<Vec<String>> {
    let locks = match harness.dialect() {
        Dialect::MySql => data_locks(harness)?,
        _ => {
            let status = query(harness, "SHOW ENGINE INNODB STATUS")?;
            parse_status(&status.rows[0][2].to_string()).ok_or("unknown InnoDB status format")?
        }
    };
    let mut lines = Vec::new();
    for (owner, lock) in locks {
        if let Some((_, name)) = connections.iter().find(|(id, _)| *id == owner) {
            lines.push(format!("{name}:{}", lock.notation(true)));
        }
    }
    lines.sort();
    Ok(lines)
}

/// Returns a granted table lock. Its owner is not part of the notation.
fn table_lock(table: &str, mode: &str) -> ListedLock {
    ListedLock {
        owner: SessionId(0),
        table: table.to_owned(),
        index: None,
        mode: mode.to_owned(),
        data: None,
        waiting: false,
        deleted: false,
    }
}

/// Reads MySQL's locks, each with the connection ID of its owner.
fn data_locks(harness: &mut LiveHarness) -> Result<Vec<(i64, ListedLock)>> {
    // The thread of a record lock is the one that created it, which may not be its owner. The
    // thread of a table lock is reliable.
    let sql = "SELECT o.id, l.object_name, l.lock_mode, l.index_name, l.lock_data, l.lock_status \
        FROM performance_schema.data_locks l JOIN ( \
            SELECT DISTINCT engine_transaction_id, processlist_id AS id \
            FROM performance_schema.data_locks JOIN performance_schema.threads USING (thread_id) \
            WHERE lock_type = 'TABLE' AND processlist_id IS NOT NULL \
        ) o USING (engine_transaction_id)";
    let mut locks = Vec::new();
    for row in query(harness, sql)?.rows.iter() {
        let lock = ListedLock {
            index: row[3].as_str().map(str::to_owned),
            data: row[4].as_str().map(str::to_owned),
            waiting: row[5].as_str() == Some("WAITING"),
            ..table_lock(&row[1].to_string(), &row[2].to_string())
        };
        locks.push((row[0].as_int().ok_or("invalid connection ID")?, lock));
    }
    Ok(locks)
}

/// Extracts the locks from MariaDB's `SHOW ENGINE INNODB STATUS`, each with the connection ID of
/// its owner. MariaDB has no table that lists all locks.
fn parse_status(status: &str) -> Option<Vec<(i64, ListedLock)>> {
    let (_, list) = status.split_once("LIST OF TRANSACTIONS FOR EACH SESSION:")?;
    let mut locks = Vec::new();
    for transaction in list.split("\n---TRANSACTION") {
        let Some(owner) = between(transaction, "MariaDB thread id ", ",") else {
            continue;
        };
        let owner = owner.parse().ok()?;
        // A waiting request is printed twice: above this rule, and in the list below it.
        let list = transaction.rsplit("\n------------------\n").next()?;
        let mut lines = list.lines().peekable();
        let mut header = "";
        while let Some(line) = lines.next() {
            if line.starts_with("TABLE LOCK") {
                locks.push((owner, parse_lock(line)?));
            } else if line.starts_with("RECORD LOCKS") {
                header = line;
            } else if line.starts_with("Record lock") {
                let fields = std::iter::from_fn(|| lines.next_if(|line| line.starts_with(' ')));
                let fields: Vec<&str> = fields.collect();
                let mut lock = parse_lock(header)?;
                lock.deleted = line.ends_with("info bits 32");
                lock.data = Some(if line.contains("heap no 1 ") {
                    "supremum pseudo-record".to_owned()
                } else {
                    parse_key(&fields)?
                });
                locks.push((owner, lock));
            }
        }
    }
    Some(locks)
}

/// Parses a line that starts with `TABLE LOCK` or `RECORD LOCKS`.
fn parse_lock(line: &str) -> Option<ListedLock> {
    let (_, description) = line.rsplit_once("mode ")?;
    let mut mode = description.split(' ').next()?.to_owned();
    for (phrase, flag) in [
        ("locks rec but not gap", ",REC_NOT_GAP"),
        ("locks gap before rec", ",GAP"),
        ("insert intention", ",INSERT_INTENTION"),
    ] {
        if description.contains(phrase) {
            mode += flag;
        }
    }
    Some(ListedLock {
        index: between(line, " index ", " of table").map(str::to_owned),
        waiting: description.ends_with("waiting"),
        ..table_lock(between(line, "`.`", "`")?, &mode)
    })
}

/// Formats the key of a record, given one line such as `0: len 4; hex 80000001; ...` per field.
fn parse_key(fields: &[&str]) -> Option<String> {
    // In a clustered index, the key is followed by the transaction ID and the roll pointer.
    let is_system = |pair: &[&str]| pair[0].contains(": len 6;") && pair[1].contains(": len 7;");
    let length = fields.windows(2).rposition(is_system);
    let key = &fields[..length.unwrap_or(fields.len())];
    let values: Option<Vec<String>> = key.iter().map(|field| parse_field(field)).collect();
    Some(values?.join(", "))
}

/// Formats a field. The status does not show types, so this supports only the kinds of keys that
/// the scripts use: non-negative signed integers, which start with the byte 0x80, and ASCII text.
fn parse_field(field: &str) -> Option<String> {
    if field.contains(": SQL NULL") {
        return Some("NULL".to_owned());
    }
    match between(field, "hex ", ";")?.strip_prefix("80") {
        Some(digits) => Some(
            u64::from_str_radix(&format!("0{digits}"), 16)
                .ok()?
                .to_string(),
        ),
        None => Some(format!("'{}'", between(field, "asc ", ";;")?)),
    }
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
