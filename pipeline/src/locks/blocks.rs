//! Describes what each lock mode blocks in other sessions.

use rowlock_model::inspection::LockEntry;

use crate::Dialect;

/// Returns the operations of other sessions that wait for a lock.
pub(super) fn describe(dialect: Dialect, lock: &LockEntry) -> &'static str {
    match dialect {
        Dialect::Postgres => postgres(&lock.kind, &lock.mode),
        Dialect::MySql | Dialect::MariaDb => mysql(lock),
        Dialect::Sqlite => sqlite(&lock.mode),
    }
}

/// Follows the PostgreSQL manual, section 13.3, "Explicit Locking".
fn postgres(kind: &str, mode: &str) -> &'static str {
    match (kind, mode) {
        (_, "SIReadLock") => "nothing, but a write to the object can cause a serialization failure",
        ("transactionid" | "virtualxid", _) => {
            "sessions that need a row or a unique key that this transaction locked or wrote"
        }
        ("advisory", "ShareLock") => "exclusive advisory locks with the same key",
        ("advisory", _) => "all advisory locks with the same key",
        (_, "For Key Share") => "DELETE, an UPDATE of a key column, and FOR UPDATE",
        (_, "For Share") => "UPDATE, DELETE, FOR UPDATE and FOR NO KEY UPDATE",
        (_, "For No Key Update" | "No Key Update") => {
            "UPDATE, DELETE and row locks, except FOR KEY SHARE (foreign key checks)"
        }
        (_, "For Update" | "Update") => "UPDATE, DELETE, all row locks and foreign key checks",
        (_, "AccessShareLock") => "DROP, TRUNCATE, VACUUM FULL and most forms of ALTER TABLE",
        (_, "RowShareLock") => {
            "DROP, TRUNCATE, VACUUM FULL, most forms of ALTER TABLE, and EXCLUSIVE mode"
        }
        (_, "RowExclusiveLock") => {
            "CREATE INDEX, CREATE TRIGGER, DROP, TRUNCATE and most forms of ALTER TABLE"
        }
        (_, "ShareUpdateExclusiveLock") => "VACUUM, ANALYZE and DDL, but neither reads nor writes",
        (_, "ShareLock") => "writes, VACUUM, ANALYZE and DDL, except a plain CREATE INDEX",
        (_, "ShareRowExclusiveLock") => "writes, VACUUM, ANALYZE and DDL",
        (_, "ExclusiveLock") => "everything except a plain SELECT",
        _ => "everything, including SELECT",
    }
}

/// Follows the MySQL manual, "InnoDB Locking" and "Metadata Locking".
fn mysql(lock: &LockEntry) -> &'static str {
    if let Some(range) = &lock.range {
        let is_shared = lock.mode.starts_with('S');
        return match (range.covers_record, range.covers_gap, is_shared) {
            _ if range.is_insert_intention => "nothing",
            (false, ..) => "inserts into the gap",
            (true, false, true) => "UPDATE, DELETE and FOR UPDATE of the record",
            (true, false, false) => "UPDATE, DELETE and locking reads of the record",
            (true, true, true) => {
                "UPDATE, DELETE and FOR UPDATE of the record, and inserts into the gap"
            }
            (true, true, false) => {
                "UPDATE, DELETE and locking reads of the record, and inserts into the gap"
            }
        };
    }
    match (&*lock.kind, &*lock.mode) {
        ("USER LEVEL LOCK", _) => "GET_LOCK with the same name",
        (_, "SHARED_READ_ONLY") if matches!(&*lock.object, "GLOBAL" | "COMMIT") => {
            "writes, DDL and commits of writes in all tables"
        }
        _ if matches!(&*lock.object, "GLOBAL" | "COMMIT") => "FLUSH TABLES WITH READ LOCK",
        (_, "AUTO_INC") => "inserts that generate an AUTO_INCREMENT value",
        (_, "IS") => "LOCK TABLES .. WRITE",
        (_, "IX") => "LOCK TABLES",
        (_, "S") => "writes and FOR UPDATE",
        (_, "X") => "writes and locking reads",
        (_, "SHARED") => "DDL",
        (_, "SHARED_READ") => "DDL and LOCK TABLES .. WRITE",
        (_, "SHARED_WRITE") => "DDL and LOCK TABLES",
        (_, "SHARED_UPGRADABLE") => "DDL and LOCK TABLES .. WRITE, but neither reads nor writes",
        (_, "SHARED_READ_ONLY" | "SHARED_NO_WRITE") => "writes, FOR UPDATE and DDL",
        _ => "everything, including SELECT",
    }
}

/// Follows "File Locking And Concurrency In SQLite Version 3" and "Write-Ahead Logging".
fn sqlite(mode: &str) -> &'static str {
    match mode {
        "SHARED" => "the commit of a writer",
        "RESERVED" | "WAL_WRITE_LOCK" => "all other writers",
        "WAL_READ_LOCK" => "a checkpoint that must finish or restart the WAL",
        "PENDING" => "writers and new readers",
        _ => "everything, including SELECT",
    }
}
