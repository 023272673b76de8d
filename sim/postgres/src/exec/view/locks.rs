//! The `pg_locks` view, which lists heavyweight locks and SSI predicate locks.

use rowlock_model::Value;
use rowlock_model::schedule::SessionId;

use super::DATABASE_OID;
use crate::lock::{is_shared, mode_name};
use crate::txn::end::virtual_xid;
use crate::txn::two_phase::is_dummy_session;
use crate::{AdvisoryKey, HeldLock, ReadLock, Store, Tag};

/// Returns the rows of the view, in the server's order where that is defined.
pub(super) fn rows(store: &Store) -> Vec<Value> {
    let locks = store.locks();
    let reads = store.read_locks();
    let held = locks.iter().map(|lock| heavyweight_lock_row(store, lock));
    held.chain(reads.iter().map(|lock| predicate_lock_row(store, lock)))
        .collect()
}

fn int(n: u32) -> Value {
    Value::Int(i64::from(n))
}

fn heavyweight_lock_row(store: &Store, lock: &HeldLock) -> Value {
    let mut row = vec![Value::Null; 16];
    let database = Value::Int(DATABASE_OID);
    row[0] = Value::text(match lock.tag {
        Tag::Relation(rel) | Tag::Indexes(rel) => {
            row[1] = if is_shared(rel) { int(0) } else { database };
            row[2] = int(rel.0);
            "relation"
        }
        Tag::Tuple(rel, version) => {
            let (page, item) = store.ctid(version);
            row[1] = database;
            row[2] = int(rel.0);
            row[3] = int(page);
            row[4] = int(item);
            "tuple"
        }
        Tag::Transaction(xid) => {
            row[6] = int(xid.0);
            "transactionid"
        }
        Tag::Speculative(xid) => {
            // The server numbers a session's speculative insertions. Here the number is always 1,
            // so that states can repeat.
            if store.server_version >= rowlock_model::PostgresVersion::V16 {
                row[6] = int(xid.0);
                row[8] = int(1);
            } else {
                row[1] = int(xid.0);
                row[7] = int(1);
                row[8] = int(0);
                row[9] = int(0);
            }
            "spectoken"
        }
        Tag::Virtual(session) => {
            row[5] = Value::text(virtual_xid(session));
            "virtualxid"
        }
        Tag::Advisory(key) => {
            row[1] = database;
            let (class, object, subid) = match key {
                AdvisoryKey::Big(key) => ((key as u64 >> 32) as u32, key as u32, 1),
                AdvisoryKey::Pair(a, b) => (a as u32, b as u32, 2),
            };
            row[7] = int(class);
            row[8] = int(object);
            row[9] = Value::Int(subid);
            "advisory"
        }
    });
    row[10] = Value::text(virtual_xid(store.originating_session(lock.session)));
    row[11] = pid_value(store, lock.session, is_dummy_session(lock.session));
    row[12] = Value::text(mode_name(lock.mode));
    row[13] = Value::Bool(lock.granted);
    row[14] = Value::Bool(lock.fast_path);
    if !lock.granted
        && let Some(pending) = &store.session(lock.session).pending
    {
        row[15] = Value::TimestampTz(pending.since_micros);
    }
    Value::Array(row.into())
}

fn predicate_lock_row(store: &Store, lock: &ReadLock) -> Value {
    let mut row = vec![Value::Null; 16];
    row[0] = Value::text(match (lock.page, lock.item) {
        (None, _) => "relation",
        (Some(_), None) => "page",
        (Some(_), Some(_)) => "tuple",
    });
    row[1] = Value::Int(DATABASE_OID);
    row[2] = int(lock.relation.0);
    row[3] = lock.page.map_or(Value::Null, int);
    row[4] = lock.item.map_or(Value::Null, int);
    row[10] = Value::text(virtual_xid(lock.session));
    row[11] = pid_value(store, lock.session, lock.is_prepared);
    row[12] = Value::text("SIReadLock");
    row[13] = Value::Bool(true);
    row[14] = Value::Bool(false);
    Value::Array(row.into())
}

/// Returns the `pid` column of a lock, which is NULL for a prepared transaction.
fn pid_value(store: &Store, session: SessionId, is_prepared: bool) -> Value {
    if is_prepared {
        Value::Null
    } else {
        Value::Int(store.pid(session))
    }
}
