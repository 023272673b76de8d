//! Describes the row versions, index records, transactions and locks of the server for reports.

use std::hash::{Hash, Hasher};
use std::rc::Rc;

use rowlock_engine::database::{Database, Wait};
use rowlock_engine::inspection::wait_edges;
use rowlock_engine::trace::TraceEvent;
use rowlock_engine::world::Digest;
use rowlock_model::inspection::{
    IndexRange, IndexState, LockEntry, OpenTransaction, RowVersion, ServerState, TableState,
    TransactionRef, VersionStatus,
};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Dialect, Value};
use rowlock_sql_mysql_sqlite::value::display_text;

use crate::lock::mdl::kind_and_name;
use crate::lock::{LockKind, Mode, RecordLock, auto_inc, mode_name};
use crate::storage::key::{Key, Pos};
use crate::storage::layout::{IndexLayout, TableLayout};
use crate::storage::records::{Record, Version, Writer};
use crate::{MySql, Store};

impl MySql {
    /// See [`Audit::inspect`](rowlock_engine::database::Audit::inspect).
    pub(crate) fn server_state(&self) -> ServerState {
        let store = &self.store;
        let layouts = store.schema().tables_by_name();
        let locks = locks(store);
        let sessions = store.sessions();
        let open = sessions.filter(|s| self.is_in_transaction(*s) || store.trx(*s).joined);
        let transactions = open.map(|session| transaction(store, session));
        ServerState {
            tables: layouts.map(|layout| table(store, layout)).collect(),
            transactions: transactions.collect(),
            waits: wait_edges(&self.waits(), &locks),
            locks,
            ..ServerState::default()
        }
    }
}

impl Store {
    /// Traces the state in which `session` is part of a cycle of waits, before the cycle is broken.
    pub(crate) fn trace_deadlock(&mut self, session: SessionId) {
        if !self.world.trace.traces_rows() {
            return;
        }
        let locks = locks(self);
        let wait = |session| Wait {
            session,
            blockers: [self.row_blockers(session), self.mdl_blockers(session)].concat(),
            object: String::new(),
            granted: false,
        };
        let waits: Vec<Wait> = self.sessions().map(wait).collect();
        let open = self.sessions().filter(|s| self.trx(*s).joined);
        let transactions = open.map(|session| transaction(self, session));
        let layouts = self.schema().tables_by_name();
        let state = ServerState {
            tables: layouts.map(|layout| table(self, layout)).collect(),
            transactions: transactions.collect(),
            waits: wait_edges(&waits, &locks),
            locks,
            ..ServerState::default()
        };
        let event = TraceEvent::Deadlock(Rc::new(state));
        self.world.trace.push(session, event);
    }

    /// Passes the current locks to the tracer if it records them. Called before they are released.
    #[inline]
    pub(crate) fn trace_locks(&mut self) {
        if self.world.trace.traces_locks() {
            let locks = locks(self);
            self.world.trace.push_locks(locks);
        }
    }
}

fn transaction(store: &Store, session: SessionId) -> OpenTransaction {
    let trx = store.trx(session);
    OpenTransaction {
        session,
        id: trx.id.map(|id| id.to_string()),
        snapshot: trx.view,
    }
}

fn table(store: &Store, layout: &TableLayout) -> TableState {
    let index = |index: &IndexLayout| {
        let keys = store.records(index.id).iter();
        let data = keys.map(|(key, _)| store.lock_data(layout, index, &Pos::Record(key.clone())));
        IndexState {
            name: index.name.to_string(),
            records: data.collect(),
            conditions: conditions(store, layout, index),
            created: index.created,
        }
    };
    let columns = &layout.table.columns;
    let records = store.records(layout.clustered().id).iter();
    let versions = records.flat_map(|(key, record)| versions(key, record, columns.len()));
    TableState {
        dropped: Vec::new(),
        name: layout.table.name.to_string(),
        columns: columns.iter().map(|c| c.name.to_string()).collect(),
        key: layout.table.primary_key_names(),
        versions: versions.collect(),
        indexes: layout.indexes.iter().map(index).collect(),
    }
}

/// Describes each record of an index by the values of the declared columns. Those of the primary key
/// are added if a neighbor has the same. A hidden index has no columns, so the whole row is given.
fn conditions(store: &Store, layout: &TableLayout, index: &IndexLayout) -> Vec<String> {
    let columns = &layout.table.columns;
    let fields = |record: &Record| {
        let row = &record.newest.row;
        let (positions, values) = match (index.declared, layout.is_clustered(index)) {
            (None, _) => (Vec::from_iter(0..columns.len()), row.to_vec()),
            (_, true) => (index.columns.clone(), layout.index_values(index, row)),
            (_, false) => (index.columns.clone(), row.to_vec()),
        };
        let field = |(at, value): (usize, Value)| Some((&*columns.get(at)?.name, literal(&value)));
        Vec::from_iter(positions.into_iter().zip(values).filter_map(field))
    };
    let records = Vec::from_iter(
        store
            .records(index.id)
            .iter()
            .map(|(_, record)| fields(record)),
    );
    let count = index
        .declared
        .map_or(columns.len(), |_| index.declared_columns);
    let declared = |at: usize| records.get(at)?.get(..count);
    let condition = |at: usize| {
        let is_tied = [at.wrapping_sub(1), at + 1]
            .map(declared)
            .contains(&declared(at));
        let shown = declared(at).filter(|_| !is_tied).unwrap_or(&records[at]);
        let (names, values): (Vec<&str>, Vec<&str>) =
            shown.iter().map(|(name, value)| (*name, &**value)).unzip();
        match (&names[..], &values[..]) {
            ([name], ["NULL"]) => format!("{name} IS NULL"),
            ([name], [value]) => format!("{name} = {value}"),
            _ => format!("({}) = ({})", names.join(", "), values.join(", ")),
        }
    };
    (0..records.len()).map(condition).collect()
}

fn literal(value: &Value) -> String {
    match (value, display_text(value, Dialect::MySql)) {
        (_, None) => "NULL".to_owned(),
        (
            Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Decimal(_) | Value::Bytes(_),
            Some(text),
        ) => text,
        (_, Some(text)) => format!("'{}'", text.replace('\\', r"\\").replace('\'', "''")),
    }
}

/// Returns the versions of a row, oldest first. A delete mark is not a version of its own: it shows
/// in the status of the version that it deletes, unless that one has been purged.
fn versions(key: &Key, record: &Record, width: usize) -> Vec<RowVersion> {
    let mut digest = Digest::new(0);
    key.hash(&mut digest);
    // JavaScript represents integers exactly up to 53 bits.
    let row = digest.finish() >> 11;
    let chain: Vec<&Version> = record.versions().collect();
    let is_committed = |version: &&Version| matches!(version.writer, Writer::Committed(_));
    let committed = chain.iter().position(is_committed);
    let mut versions = Vec::new();
    for (age, version) in chain.iter().enumerate().rev() {
        let status = match (age, committed == Some(age)) {
            _ if version.deleted && age + 1 < chain.len() => continue,
            _ if version.deleted => VersionStatus::Dead,
            (0, true) => VersionStatus::Live,
            (0, false) => VersionStatus::Uncommitted,
            (_, true) => VersionStatus::Deleting,
            (_, false) => VersionStatus::Dead,
        };
        let values = version.row.iter().take(width);
        versions.push(RowVersion {
            row,
            location: None,
            values: values
                .map(|value| display_text(value, Dialect::MySql))
                .collect(),
            status,
            xmin: version.trx_id.map(|id| TransactionRef {
                id: id.to_string(),
                session: match version.writer {
                    Writer::Active(session) => Some(session),
                    Writer::Committed(_) => None,
                },
            }),
            xmax: Vec::new(),
        });
    }
    versions
}

fn entry(session: SessionId, kind: &str, object: &str, mode: &str, is_granted: bool) -> LockEntry {
    LockEntry {
        session: Some(session),
        kind: kind.to_owned(),
        object: object.to_owned(),
        mode: mode.to_owned(),
        is_granted,
        range: None,
    }
}

fn locks(store: &Store) -> Vec<LockEntry> {
    let mut locks = metadata_locks(store);
    for layout in store.schema().tables_by_name() {
        locks.extend(table_locks(store, layout));
        for index in &layout.indexes {
            locks.extend(record_locks(store, layout, index));
        }
    }
    let users = store.user_locks().iter();
    locks.extend(users.map(|(name, owner, is_granted)| {
        entry(owner, "USER LEVEL LOCK", name, "EXCLUSIVE", is_granted)
    }));
    locks
}

fn metadata_locks(store: &Store) -> Vec<LockEntry> {
    let mut locks: Vec<_> = store.metadata().iter().collect();
    locks.sort_by_key(|(name, lock)| (*name, lock.waiting));
    let entries = locks.into_iter().map(|(name, lock)| {
        let object = match kind_and_name(name) {
            ("TABLE", table) => table.to_owned(),
            (scope, "") => scope.to_owned(),
            (kind, name) => format!("{kind} {name}"),
        };
        let mode = lock.mode.name();
        entry(lock.owner, "METADATA", &object, mode, !lock.waiting)
    });
    entries.collect()
}

fn table_locks(store: &Store, layout: &TableLayout) -> Vec<LockEntry> {
    let name = &layout.table.name;
    let mut locks = Vec::new();
    for session in store.sessions() {
        let held = store.trx(session).tables.iter();
        let held = held.filter(|(table, _)| *table == layout.table.id);
        locks.extend(held.map(|(_, mode)| entry(session, "TABLE", name, mode.name(), true)));
    }
    let queues = store.record_locks(layout.clustered().id);
    for lock in queues.queue(&auto_inc::queue_position()) {
        let mode = mode_name(lock, false);
        locks.push(entry(lock.owner, "TABLE", name, &mode, !lock.waiting));
    }
    locks.sort_by_key(|lock| !lock.is_granted);
    locks
}

/// Returns the explicit and implicit locks on the records of an index, in index order.
fn record_locks(store: &Store, layout: &TableLayout, index: &IndexLayout) -> Vec<LockEntry> {
    let records = store.records(index.id).iter();
    let records = records.map(|(key, record)| (Pos::Record(key.clone()), record.holder()));
    let mut locks = Vec::new();
    for (at, (pos, writer)) in records.chain([(Pos::Supremum, None)]).enumerate() {
        let queue = store.record_locks(index.id).queue(&pos);
        let is_explicit = |owner: &SessionId| {
            let mut own = queue.iter().filter(|lock| lock.owner == *owner);
            own.any(|lock| lock.covers(Mode::X, LockKind::Record, false))
        };
        let implicit = writer.filter(|w| !is_explicit(w)).map(|owner| RecordLock {
            owner,
            mode: Mode::X,
            kind: LockKind::Record,
            waiting: false,
        });
        let mut listed: Vec<_> = implicit.iter().map(|lock| ("IMPLICIT", lock)).collect();
        listed.extend(queue.iter().map(|lock| ("RECORD", lock)));
        listed.sort_by_key(|(_, lock)| lock.waiting);
        for (kind, lock) in listed {
            let (data, _) = store.lock_data(layout, index, &pos);
            let object = format!("{}.{} {data}", layout.table.name, index.name);
            let mode = mode_name(lock, pos.is_supremum());
            let range = IndexRange {
                table: layout.table.name.to_string(),
                index: index.name.to_string(),
                record: at,
                covers_record: matches!(lock.kind, LockKind::NextKey | LockKind::Record)
                    && !pos.is_supremum(),
                covers_gap: lock.kind != LockKind::Record || pos.is_supremum(),
                is_insert_intention: lock.kind == LockKind::InsertIntention,
            };
            locks.push(LockEntry {
                range: Some(range),
                ..entry(lock.owner, kind, &object, &mode, !lock.waiting)
            });
        }
    }
    locks
}
