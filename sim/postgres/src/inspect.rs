//! Describes the row versions, transactions and locks of the server for reports.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use rowlock_engine::database::Database;
use rowlock_engine::inspection::wait_edges;
use rowlock_model::inspection::{
    LockEntry, OpenTransaction, RowVersion, ServerState, TableState, TransactionRef, VersionStatus,
    XmaxMember,
};
use rowlock_model::schedule::SessionId;
use rowlock_sql_postgres::plan::catalog::{TEMPORARY, Table};
use rowlock_sql_postgres::plan::qualified::PUBLIC;
use rowlock_sql_postgres::plan::types::output;

use crate::storage::catalog::Schema;
use crate::txn::end::virtual_xid;
use crate::txn::two_phase::is_dummy_session;
use crate::{
    AdvisoryKey, Creation, HeldLock, Holder, Key, Level, MultiXactStatus, Postgres, ReadLock,
    RelId, Store, Tag, Version, VersionId, Xid, Xmax, mode_name,
};

impl Postgres {
    /// See [`Audit::inspect`](rowlock_engine::database::Audit::inspect).
    pub(crate) fn server_state(&self) -> ServerState {
        let inspector = Inspector::new(&self.store);
        let tables = inspector.tables.values();
        let tables = tables.filter(|table| !table.schema.starts_with(TEMPORARY));
        let locks = inspector.locks();
        let has_lock_timeout =
            |session: &SessionId| self.store.session(*session).settings.get().lock_timeout_ms > 0;
        let has_snapshot = |session: &SessionId| self.has_lasting_snapshot(*session) == Some(true);
        let clients = || self.store.sessions().filter_map(client);
        ServerState {
            tables: tables.map(|table| inspector.table(table)).collect(),
            transactions: inspector.transactions(),
            waits: wait_edges(&self.waits(), &locks),
            locks,
            non_tables: inspector.non_tables(),
            with_lock_timeout: clients().filter(has_lock_timeout).collect(),
            with_snapshot: clients().filter(has_snapshot).collect(),
        }
    }
}

impl Store {
    /// Passes the current locks to the tracer if it records them. Called before they are released.
    #[inline]
    pub(crate) fn trace_locks(&mut self) {
        if self.world.trace.traces_locks() {
            let locks = Inspector::new(self).locks();
            self.world.trace.push_locks(locks);
        }
    }
}

/// A store with its catalog as all transactions together see it.
struct Inspector<'a> {
    store: &'a Store,
    /// The committed schema, followed by those of the transactions that changed it.
    schemas: Vec<&'a Schema>,
    /// The tables that store rows. An uncommitted definition takes precedence, because
    /// `ALTER TABLE` rewrites the stored rows immediately.
    tables: BTreeMap<RelId, &'a Table>,
    /// The versions that an uncommitted `TRUNCATE` removes. The simulator marks them as deleted,
    /// whereas the server does not touch them.
    truncated: BTreeSet<VersionId>,
}

impl<'a> Inspector<'a> {
    fn new(store: &'a Store) -> Inspector<'a> {
        let catalog = store.catalog_unrecorded();
        let editors = store.sessions().filter(|s| catalog.has_edits(*s));
        let viewers = once(None).chain(editors.map(Some));
        let schemas: Vec<&Schema> = viewers.map(|viewer| &**catalog.view(viewer).0).collect();
        let mut tables = BTreeMap::new();
        for (id, table) in schemas.iter().copied().flat_map(|schema| &schema.tables) {
            let has_rows = table.partitioned.is_none() && table.view.is_none() && !table.is_type;
            let is_new = !tables.contains_key(id) || schemas[0].tables.get(id) != Some(table);
            if has_rows && is_new && store.world.find(Key::Heap(*id)).is_some() {
                tables.insert(*id, &**table);
            }
        }
        let levels = store.sessions().flat_map(|s| &store.xact(s).levels);
        let changes = levels.filter_map(Level::relations);
        Inspector {
            store,
            schemas,
            tables,
            truncated: changes.flat_map(|c| &c.truncated).copied().collect(),
        }
    }

    /// Returns the name of a relation, qualified unless it is in `public`.
    fn name(&self, id: RelId) -> String {
        let named = |schema: &&Schema| {
            let name = schema.name(id)?;
            let mut tables = schema.tables.values();
            let table = tables.find(|t| t.id == id || t.indexes.iter().any(|i| i.id == id));
            let sequence = schema.sequences.get(&id);
            let namespace = table.map(|t| &*t.schema).or(sequence.map(|s| &*s.schema));
            Some(match namespace {
                None | Some(PUBLIC) => name.to_string(),
                Some(namespace) => format!("{namespace}.{name}"),
            })
        };
        let name = self.schemas.iter().find_map(named);
        name.unwrap_or_else(|| format!("dropped relation {}", id.0))
    }

    fn table(&self, table: &Table) -> TableState {
        let columns = table.columns.iter().filter(|column| !column.dropped);
        let items = self.store.heap(table.id).items.iter();
        let mut versions: Vec<RowVersion> = items.map(|id| self.version(table, *id)).collect();
        versions.sort_by_key(|version| version.row);
        let primary = table.indexes.iter().filter(|index| index.primary);
        let key = primary.flat_map(|index| &index.keys);
        let key = key.filter_map(|part| table.columns.get(part.column?));
        let dropped = (0..table.columns.len()).filter(|at| table.columns[*at].dropped);
        TableState {
            dropped: dropped.collect(),
            name: self.name(table.id),
            key: key.map(|column| column.name.to_string()).collect(),
            columns: columns.map(|column| column.name.to_string()).collect(),
            versions,
            indexes: Vec::new(),
        }
    }

    fn version(&self, table: &Table, id: VersionId) -> RowVersion {
        let version = self.store.version(id);
        let columns = table.columns.iter().enumerate().filter(|(_, c)| !c.dropped);
        let values = columns.map(|(at, column)| {
            let value = version.row.get(at).filter(|value| !value.is_null())?;
            Some(output::text(value, column.declared.ty))
        });
        let is_uncommitted = matches!(version.creation, Creation::InProgress { .. });
        let status = match (is_uncommitted, version.pending_modifier().is_some()) {
            _ if version.deletion.is_some() => VersionStatus::Dead,
            (true, true) => VersionStatus::Dead,
            (true, false) => VersionStatus::Uncommitted,
            (false, true) => VersionStatus::Deleting,
            (false, false) => VersionStatus::Live,
        };
        RowVersion {
            row: version.origin,
            location: Some(ctid(version)),
            values: values.collect(),
            status,
            xmin: Some(self.transaction(version.xmin)),
            xmax: self.xmax(id),
        }
    }

    /// Returns the members of the stored `xmax`, and any holders from before it was tracked.
    fn xmax(&self, id: VersionId) -> Vec<XmaxMember> {
        let stored = self.store.version(id).xmax.as_deref();
        let mut members = stored.map(Xmax::members).unwrap_or_default();
        for holder in self.holders(id) {
            if members.iter().all(|(xid, _)| *xid != holder.xid) {
                members.push((holder.xid, MultiXactStatus::from_hold(holder.hold)));
            }
        }
        let is_single = members.len() == 1;
        let member = |(xid, status): (Xid, MultiXactStatus)| XmaxMember {
            transaction: self.transaction(xid),
            mode: status.name(is_single, self.store.server_version).to_owned(),
        };
        members.into_iter().map(member).collect()
    }

    /// Returns the transactions in progress that hold a row lock on a version.
    fn holders(&self, id: VersionId) -> &'a [Holder] {
        if self.truncated.contains(&id) {
            &[]
        } else {
            &self.store.version(id).holders
        }
    }

    fn transaction(&self, xid: Xid) -> TransactionRef {
        let owner = self.store.xid_owner(xid);
        TransactionRef {
            id: xid.0.to_string(),
            session: owner.and_then(|owner| client(owner.session)),
        }
    }

    fn transactions(&self) -> Vec<OpenTransaction> {
        let open = |session| {
            let level = self.store.xact(session).levels.first()?;
            Some(OpenTransaction {
                session,
                id: level.has_own_xid.then(|| level.xids[0].0.to_string()),
                snapshot: None,
            })
        };
        let sessions = self.store.sessions().filter_map(client);
        sessions.filter_map(open).collect()
    }

    fn locks(&self) -> Vec<LockEntry> {
        let mut listed = self.store.locks();
        // Every transaction locks its virtual ID, which matters only if another one waits for it.
        listed.retain(|lock| !matches!(lock.tag, Tag::Virtual(_)) || !lock.fast_path);
        listed.sort_by_key(|lock| (lock.tag, self.queue_position(lock), lock.session, lock.mode));
        let listed = listed.iter().map(|lock| self.heavyweight_lock(lock));
        let reads = self.store.read_locks();
        let mut locks: Vec<LockEntry> = self.row_locks();
        locks.extend(listed);
        locks.extend(reads.iter().map(|lock| self.read_lock(lock)));
        // A stable sort keeps each queue in order.
        let mut order: BTreeMap<(String, String), usize> = BTreeMap::new();
        for (at, lock) in locks.iter().enumerate() {
            let key = (lock.kind.clone(), lock.object.clone());
            order.entry(key).or_insert(at);
        }
        locks.sort_by_cached_key(|lock| {
            let kind = KINDS.iter().position(|kind| *kind == lock.kind);
            let first = order[&(lock.kind.clone(), lock.object.clone())];
            (kind, first, !lock.is_granted)
        });
        locks
    }

    /// See [`ServerState::non_tables`].
    fn non_tables(&self) -> Vec<String> {
        let is_non_table = |id: &RelId| {
            self.schemas
                .iter()
                .any(|schema| match schema.tables.get(id) {
                    Some(table) => {
                        table.view.is_some() || table.materialized.is_some() || table.is_type
                    }
                    None => schema.name(*id).is_some(),
                })
        };
        let locks = self.store.locks();
        let relations = BTreeSet::from_iter(locks.iter().filter_map(|lock| match lock.tag {
            Tag::Relation(id) => Some(id),
            _ => None,
        }));
        let non_tables = relations.into_iter().filter(is_non_table);
        non_tables.map(|id| self.name(id)).collect()
    }

    /// Returns the position of a request in its queue, or `None` if it is granted.
    fn queue_position(&self, lock: &HeldLock) -> Option<usize> {
        let wait = self.store.wait(lock.session).filter(|_| !lock.granted)?;
        let queue = self.store.queues().find(|queue| queue.tag == wait.tag)?;
        queue.waiters.iter().position(|w| w.session == lock.session)
    }

    fn row_locks(&self) -> Vec<LockEntry> {
        let mut locks = Vec::new();
        for table in self.tables.keys() {
            let name = self.name(*table);
            for id in &self.store.heap(*table).items {
                locks.extend(self.holders(*id).iter().map(|holder| {
                    let status = MultiXactStatus::from_hold(holder.hold);
                    LockEntry {
                        session: client(holder.owner.session),
                        kind: "row".to_owned(),
                        object: format!("{name} {}", ctid(self.store.version(*id))),
                        mode: status.name(true, self.store.server_version).to_owned(),
                        is_granted: true,
                        range: None,
                    }
                }));
            }
        }
        locks
    }

    fn heavyweight_lock(&self, lock: &HeldLock) -> LockEntry {
        let (kind, object) = match lock.tag {
            Tag::Relation(id) | Tag::Indexes(id) => ("relation", self.name(id)),
            Tag::Tuple(table, id) => {
                let version = self.store.existing_version(table, id);
                let location = version.map_or_else(|| "(removed)".to_owned(), ctid);
                ("tuple", format!("{} {location}", self.name(table)))
            }
            Tag::Transaction(xid) => ("transactionid", xid.0.to_string()),
            Tag::Speculative(xid) => ("spectoken", xid.0.to_string()),
            Tag::Virtual(session) => ("virtualxid", virtual_xid(session)),
            Tag::Advisory(AdvisoryKey::Big(key)) => ("advisory", key.to_string()),
            Tag::Advisory(AdvisoryKey::Pair(a, b)) => ("advisory", format!("({a}, {b})")),
        };
        LockEntry {
            session: client(lock.session),
            kind: kind.to_owned(),
            object,
            mode: mode_name(lock.mode).to_owned(),
            is_granted: lock.granted,
            range: None,
        }
    }

    fn read_lock(&self, lock: &ReadLock) -> LockEntry {
        let name = self.name(lock.relation);
        let (kind, object) = match (lock.page, lock.item) {
            (None, _) => ("relation", name),
            (Some(page), None) => ("page", format!("{name} page {page}")),
            (Some(page), Some(item)) => ("tuple", format!("{name} ({page},{item})")),
        };
        LockEntry {
            session: (!lock.is_prepared).then_some(lock.session),
            kind: kind.to_owned(),
            object,
            mode: "SIReadLock".to_owned(),
            is_granted: true,
            range: None,
        }
    }
}

/// The kinds of locked objects, in the order in which they are listed.
const KINDS: [&str; 7] = [
    "relation",
    "page",
    "row",
    "tuple",
    "transactionid",
    "virtualxid",
    "advisory",
];

/// Returns the session unless it stands for a prepared transaction.
fn client(session: SessionId) -> Option<SessionId> {
    (!is_dummy_session(session)).then_some(session)
}

fn ctid(version: &Version) -> String {
    format!("({},{})", version.ctid.0, version.ctid.1)
}
