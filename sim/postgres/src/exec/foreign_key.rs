//! Foreign key checks, and the queue of events that are processed at the end of a statement.
//!
//! PostgreSQL implements these with triggers. The simulator processes each queued row change in
//! order. For one change, the actions of the referenced side run before the checks of the
//! referencing side, each in order of constraint creation.
//!
//! * The **referencing** side looks up the parent under a new snapshot (in REPEATABLE READ, the
//!   transaction's) and locks it `FOR KEY SHARE`.
//! * The **referenced** side looks for children under the latest snapshot. In REPEATABLE READ, an
//!   action that reaches a row that the transaction cannot see is a serialization failure.
//!
//! Each check or action is a nested statement with its own command ID. The writes of an action are
//! checked in turn, after everything that is already queued.

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_engine::world::Digest;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{ForeignKey, Index, Table, Trigger};
use rowlock_sql_postgres::plan::column_map;
use rowlock_sql_postgres::plan::types::key::normalize;

use super::constraint::{format_key, output_text};
use super::partition::{Leaf, to_ancestor_row};
use super::trigger::{QueuedTrigger, TriggerContext, TriggerOp};
use super::{Exec, Stop};
use crate::session::state::DeferredCheck;
use crate::{
    Creation, Entry, LockMode, LockOutcome, LockScope, RelId, RowLock, Snapshot, Tag, UniqueCheck,
    VersionId, WaitPolicy, errors,
};

/// A row change that foreign keys may have to check.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum RowEvent {
    /// A new row.
    Insert(Row),
    /// The old row and the new one.
    Update(Row, Row),
    /// A deleted row.
    Delete(Row),
    /// A new key of a deferrable unique constraint that may be a duplicate.
    Key(Rc<[Value]>),
}

impl RowEvent {
    /// Converts an event on a partition's row to the columns of an ancestor table.
    fn for_ancestor(&self, map: Option<&[usize]>) -> RowEvent {
        let ancestor_row = |row: &Row| to_ancestor_row(map, row);
        match self {
            RowEvent::Insert(row) => RowEvent::Insert(ancestor_row(row)),
            RowEvent::Update(old, new) => RowEvent::Update(ancestor_row(old), ancestor_row(new)),
            RowEvent::Delete(row) => RowEvent::Delete(ancestor_row(row)),
            RowEvent::Key(key) => RowEvent::Key(Rc::clone(key)),
        }
    }

    /// Adds the event to a digest.
    pub(crate) fn digest(&self, digest: &mut Digest) {
        std::mem::discriminant(self).hash(digest);
        match self {
            RowEvent::Insert(row) | RowEvent::Delete(row) => row.hash(digest),
            RowEvent::Update(old, new) => (old, new).hash(digest),
            RowEvent::Key(key) => key.hash(digest),
        }
    }
}

/// Returns whether a row needs no parent, because of NULLs in its key.
fn is_exempt(key: &ForeignKey, row: &Row) -> bool {
    let mut values = key.columns.iter().map(|c| &row[*c]);
    if key.match_full {
        values.all(Value::is_null)
    } else {
        values.any(Value::is_null)
    }
}

/// A queued event.
#[derive(Clone, Debug)]
pub(super) struct QueuedEvent {
    pub(super) table: RelId,
    pub(super) event: RowEvent,
    /// The new row version, or the old one for a deleted row.
    pub(super) version: VersionId,
    /// Whether the same transaction created the old version.
    same_transaction: bool,
    /// For a key event, the name of the unique constraint.
    unique: Option<Arc<str>>,
    /// Whether the row was deleted because it moved to another partition.
    moved: bool,
    /// A trigger to fire instead of checking foreign keys.
    pub(super) trigger: Option<Box<QueuedTrigger>>,
}

impl Exec<'_> {
    /// Queues a row change if its table is involved in a foreign key.
    pub(super) fn queue(&mut self, table: &Table, event: RowEvent, version: VersionId) {
        self.queue_event(table, event, version, false);
    }

    /// Queues a deletion. `moved` means that the row moved to another partition.
    pub(super) fn queue_delete(
        &mut self,
        table: &Table,
        old: Row,
        version: VersionId,
        moved: bool,
    ) {
        let before = self.events.len();
        self.queue_event(table, RowEvent::Delete(old), version, false);
        for queued in &mut self.events[before..] {
            queued.moved = moved;
        }
    }

    /// Queues an update. `is_own_version` means that the same transaction created the old version,
    /// whose check may therefore not have covered the current row.
    pub(super) fn queue_update(
        &mut self,
        table: &Table,
        old: Row,
        new: Row,
        version: VersionId,
        is_own_version: bool,
    ) {
        self.queue_event(table, RowEvent::Update(old, new), version, is_own_version);
    }

    fn queue_event(
        &mut self,
        table: &Table,
        event: RowEvent,
        version: VersionId,
        is_own_version: bool,
    ) {
        for (name, key) in std::mem::take(&mut self.rechecks) {
            self.events.push(QueuedEvent {
                table: table.id,
                event: RowEvent::Key(key),
                version,
                same_transaction: is_own_version,
                unique: Some(name),
                moved: false,
                trigger: None,
            });
        }
        let referenced = |id| self.schema.has_referencing_keys(id);
        if table.foreign_keys.is_empty()
            && !referenced(table.id)
            && !(table.partition.is_some()
                && self.ancestors(table.id).iter().any(|t| referenced(t.id)))
        {
            return;
        }
        self.events.push(QueuedEvent {
            table: table.id,
            event,
            version,
            same_transaction: is_own_version,
            unique: None,
            moved: false,
            trigger: None,
        });
    }

    /// Queues a trigger that fires when the statement ends.
    pub(super) fn queue_trigger(
        &mut self,
        table: &Table,
        trigger: &Trigger,
        action: TriggerOp,
        old: Option<&Row>,
        new: Option<&Row>,
    ) {
        self.events.push(QueuedEvent {
            table: table.id,
            event: RowEvent::Insert([].into()),
            version: rowlock_engine::world::Slot(0),
            same_transaction: false,
            unique: None,
            moved: false,
            trigger: Some(Box::new(QueuedTrigger {
                trigger: Arc::new(trigger.clone()),
                action,
                old: old.map(Row::clone),
                new: new.map(Row::clone),
            })),
        });
    }

    /// Removes a statement-level trigger from the queue.
    pub(super) fn unqueue_trigger(&mut self, table: &Table, trigger: &Trigger, action: TriggerOp) {
        self.events.retain(|queued| match &queued.trigger {
            Some(other) => {
                queued.table != table.id
                    || other.trigger.each_row
                    || other.trigger.name != trigger.name
                    || other.action != action
            }
            None => true,
        });
    }

    fn fire_queued(&mut self, table: &Table, queued: &QueuedTrigger) -> Result<(), Stop> {
        let QueuedTrigger {
            trigger,
            action,
            old,
            new,
        } = queued;
        if trigger.each_row {
            self.call_trigger(TriggerContext {
                trigger,
                table,
                action: *action,
                old: old.as_ref(),
                new: new.as_ref(),
            })?;
            return Ok(());
        }
        self.fire_for_statement(table, trigger, *action)
    }

    /// Processes the queue. Called at the end of every statement, including nested ones.
    pub(super) fn fire_events(&mut self) -> Result<(), Stop> {
        while !self.events.is_empty() {
            for queued in std::mem::take(&mut self.events) {
                interrupt::reserve(super::WRITE_COST_BYTES)?;
                self.fire(&queued)?;
            }
        }
        Ok(())
    }

    fn fire(&mut self, queued: &QueuedEvent) -> Result<(), Stop> {
        let schema = Rc::clone(&self.schema);
        if let Some(trigger) = &queued.trigger {
            let Some(table) = schema.tables.get(&queued.table) else {
                return Ok(());
            };
            let QueuedTrigger {
                trigger: subject,
                old,
                new,
                ..
            } = &**trigger;
            if !self.is_deferred(&subject.name, subject.deferrable, subject.deferred) {
                return self.fire_queued(table, trigger);
            }
            let event = match (old, new) {
                (Some(old), Some(new)) => RowEvent::Update(Row::clone(old), Row::clone(new)),
                (Some(old), None) => RowEvent::Delete(Row::clone(old)),
                (None, Some(new)) => RowEvent::Insert(Row::clone(new)),
                (None, None) => return Ok(()),
            };
            let queued = QueuedEvent {
                event,
                ..queued.clone()
            };
            return self.defer(table, &subject.name, &queued);
        }
        if let (RowEvent::Key(key), Some(name)) = (&queued.event, &queued.unique) {
            let Some(table) = schema.tables.get(&queued.table) else {
                return Ok(());
            };
            let Some(index) = table.indexes.iter().find(|i| i.name == *name) else {
                return Ok(());
            };
            if self.is_deferred(name, index.deferrable, index.deferred) {
                return self.defer(table, name, queued);
            }
            return self.recheck_key(table, index, key);
        }
        let Some(table) = schema.tables.get(&queued.table) else {
            return Ok(());
        };
        if table.skips_foreign_keys {
            if schema.is_loading {
                return Ok(());
            }
            let feature = format!("the disabled foreign key triggers of {}", table.name);
            return Err(DbError::unsupported(feature, None).into());
        }
        if !matches!(queued.event, RowEvent::Insert(_)) {
            // A foreign key may reference the partition or one of its ancestors.
            let mut referenced = vec![Arc::clone(table)];
            if !queued.moved {
                referenced.extend(self.ancestors(queued.table));
            }
            for parent in referenced {
                let mut keys: Vec<(&Arc<Table>, &ForeignKey)> =
                    schema.references(parent.id).collect();
                if keys.is_empty() {
                    continue;
                }
                keys.sort_by_key(|(_, key)| key.creation_order);
                let map = column_map(&parent, table);
                let queued = QueuedEvent {
                    event: queued.event.for_ancestor(map.as_deref()),
                    table: parent.id,
                    ..queued.clone()
                };
                for (child, key) in keys {
                    self.parent_changed(&queued, child, key)?;
                }
            }
        }
        if table.partitioned.is_some() {
            return Ok(());
        }
        if let RowEvent::Insert(new) | RowEvent::Update(_, new) = &queued.event {
            for key in &table.foreign_keys {
                if let RowEvent::Update(old, _) = &queued.event
                    && (is_exempt(key, new)
                        || (!queued.same_transaction && same_key(&key.columns, old, new)))
                {
                    continue;
                }
                if self.is_deferred(&key.name, key.deferrable, key.deferred) {
                    self.defer(table, &key.name, queued)?;
                } else {
                    self.check_child(table, key, new, queued.version)?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether the check of a constraint is deferred to the end of the transaction.
    pub(super) fn is_deferred(&self, name: &str, deferrable: bool, deferred: bool) -> bool {
        if !deferrable {
            return false;
        }
        let deferrals = &self.store.session(self.session).deferrals;
        deferrals
            .get(name)
            .or_else(|| deferrals.get(""))
            .copied()
            .unwrap_or(deferred)
    }

    /// Rechecks a key of a deferrable unique constraint.
    fn recheck_key(&mut self, table: &Table, index: &Index, key: &Rc<[Value]>) -> Result<(), Stop> {
        let check = self.store.recheck_unique(self.run, index.id, key)?;
        if let UniqueCheck::Conflict(_) = check {
            let (columns, values) = format_key(&self.schema, table, index, key);
            return Err(errors::unique(&index.name, &columns, &values).into());
        }
        Ok(())
    }

    pub(super) fn defer(
        &mut self,
        holder: &Table,
        constraint: &Arc<str>,
        queued: &QueuedEvent,
    ) -> Result<(), Stop> {
        if self.runs_deferred {
            let subject = "a deferred check of a row that a deferred trigger writes";
            return Err(DbError::unsupported(subject, None).into());
        }
        if self.run.replay().is_some() {
            return Ok(());
        }
        let level = self.subtransaction_level();
        let deferred = DeferredCheck {
            table: holder.id,
            constraint: Arc::clone(constraint),
            event: queued.event.clone(),
            changed: queued.table,
            version: queued.version,
            level,
        };
        let session = self.store.session_mut(self.session);
        Rc::make_mut(&mut session.deferred).push(deferred);
        self.run.record(Entry::Done);
        Ok(())
    }

    fn subtransaction_level(&self) -> u8 {
        let levels = self.store.xact(self.session).levels.len();
        u8::try_from(levels.saturating_sub(1)).unwrap_or(u8::MAX)
    }

    /// Runs the checks that were deferred to the end of the transaction.
    pub(crate) fn fire_deferred(&mut self, deferred: &[DeferredCheck]) -> Result<(), Stop> {
        let schema = Rc::clone(&self.schema);
        self.runs_deferred = true;
        for check in deferred {
            interrupt::check()?;
            let Some(holder) = schema.tables.get(&check.table) else {
                continue;
            };
            let mut triggers = holder.triggers.iter().filter(|t| t.deferrable);
            if let Some(trigger) = triggers.find(|t| t.name == check.constraint) {
                let (action, old, new) = match check.event.clone() {
                    RowEvent::Insert(new) => (TriggerOp::Insert, None, Some(new)),
                    RowEvent::Update(old, new) => (TriggerOp::Update, Some(old), Some(new)),
                    RowEvent::Delete(old) => (TriggerOp::Delete, Some(old), None),
                    RowEvent::Key(_) => continue,
                };
                let trigger = Arc::new(trigger.clone());
                let queued = QueuedTrigger {
                    trigger,
                    action,
                    old,
                    new,
                };
                self.fire_queued(holder, &queued)?;
                self.fire_events()?;
                continue;
            }
            if let RowEvent::Key(key) = &check.event {
                let index = holder.indexes.iter().find(|i| i.name == check.constraint);
                if let Some(index) = index {
                    self.recheck_key(holder, index, key)?;
                }
                continue;
            }
            let Some(key) = holder
                .foreign_keys
                .iter()
                .find(|k| k.name == check.constraint)
            else {
                continue;
            };
            match &check.event {
                RowEvent::Insert(new) | RowEvent::Update(_, new)
                    if check.changed == check.table =>
                {
                    self.check_child(holder, key, new, check.version)?;
                }
                RowEvent::Delete(old) | RowEvent::Update(old, _) => {
                    let changed = self.store.version(check.version).table;
                    self.no_action(holder, key, old, changed)?;
                }
                RowEvent::Insert(_) | RowEvent::Key(_) => {}
            }
            self.fire_events()?;
        }
        Ok(())
    }

    /// Checks that a new child row has a parent.
    fn check_child(
        &mut self,
        table: &Table,
        key: &ForeignKey,
        row: &Row,
        version: VersionId,
    ) -> Result<(), Stop> {
        // A row that has since been deleted needs no parent.
        let live = self
            .run
            .once_value(|| Ok(Value::Bool(self.store.live(Some(self.session), version))))?;
        if live != Value::Bool(true) {
            return Ok(());
        }
        // The server opens the parent before it looks at the key (`RI_FKey_check`).
        if is_exempt(key, row) {
            return self.lock_briefly(key.parent, LockMode::RowShare, |_| Ok(()));
        }
        let values: Vec<Value> = key.columns.iter().map(|c| row[*c].clone()).collect();
        if values.iter().any(Value::is_null) {
            self.lock_relation(key.parent, LockMode::RowShare)?;
            return Err(errors::foreign_key_mixed_nulls(&table.name, &key.name).into());
        }
        let parent = self.table(key.parent);
        if self.lock_parent(&parent, key, &search_key(table, &key.columns, &values))? {
            return Ok(());
        }
        let columns = format_columns(table, &key.columns);
        let formatted = format_values(table, &key.columns, &values);
        Err(
            errors::foreign_key_missing(&table.name, &key.name, &columns, &formatted, &parent.name)
                .into(),
        )
    }

    /// Locks the parent row with these key values `FOR KEY SHARE`. Returns whether it exists.
    pub(super) fn lock_parent(
        &mut self,
        parent: &Arc<Table>,
        key: &ForeignKey,
        values: &[Value],
    ) -> Result<bool, Stop> {
        self.lock_with_indexes(parent, LockMode::RowShare)?;
        let leaves = self.candidate_leaves(parent, &key.parent_columns, values)?;
        self.lock_partitions(parent, &leaves, LockMode::RowShare)?;
        // A partitioned table is searched under the latest snapshot.
        self.nested(parent.partitioned.is_some(), |exec| {
            for (leaf, columns) in &leaves {
                let Some(index) = exec.partition_index(&leaf.table, key.parent_index) else {
                    continue;
                };
                let mut prefix = Vec::new();
                for index_key in &index.keys {
                    match columns.iter().position(|c| Some(*c) == index_key.column) {
                        Some(at) => prefix.push(normalize(values[at].clone(), index_key.ty)),
                        None => break,
                    }
                }
                let candidates = exec.store.index_lookup(index.id, &prefix, false);
                if exec.is_serializable() && exec.avoids_indexes(&leaf.table) {
                    let items = exec.store.scan(leaf.table.id);
                    exec.record_seq_scan(leaf.table.id, &items)?;
                } else {
                    exec.record_index_lookup(index.id, &prefix, &candidates)?;
                }
                if exec.lock_matching(&candidates, columns, values)? {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// Returns the stored tables that can hold rows with these values, and the column positions in
    /// each.
    pub(super) fn candidate_leaves(
        &mut self,
        table: &Arc<Table>,
        columns: &[usize],
        values: &[Value],
    ) -> Result<Vec<(Leaf, Vec<usize>)>, Stop> {
        let Some(partitioning) = &table.partitioned else {
            return Ok(vec![(Leaf::identity(table), columns.to_vec())]);
        };
        let known = partitioning
            .keys
            .iter()
            .all(|k| k.column.is_some_and(|c| columns.contains(&c)));
        let mut row = vec![Value::Null; table.columns.len()];
        for (column, value) in columns.iter().zip(values) {
            row[*column] = value.clone();
        }
        let mut leaves = Vec::new();
        for leaf in self.leaves(table) {
            let leaf_columns = leaf.to_leaf_columns(columns);
            let direct = leaf.table.parents.first() == Some(&table.id);
            if known && direct {
                let row: Row = leaf.to_leaf_row(row.clone()).into();
                if !self.satisfies_partition(&leaf.table, &row)? {
                    continue;
                }
            }
            leaves.push((leaf, leaf_columns));
        }
        Ok(leaves)
    }

    /// Returns the index of `table` that is the index `id` or is attached to it as a partition.
    fn partition_index(&self, table: &Arc<Table>, id: RelId) -> Option<Index> {
        let chain = self.ancestors(table.id);
        let belongs = |index: &&Index| {
            let mut at = Some(index.id);
            while let Some(one) = at {
                if one == id {
                    return true;
                }
                let mut indexes = table
                    .indexes
                    .iter()
                    .chain(chain.iter().flat_map(|t| &t.indexes));
                at = indexes.find(|i| i.id == one).and_then(|i| i.parent);
            }
            false
        };
        table.indexes.iter().find(belongs).cloned()
    }

    /// Locks a visible row among `candidates` that has the given values. Returns whether there is
    /// one.
    pub(super) fn lock_matching(
        &mut self,
        candidates: &[VersionId],
        columns: &[usize],
        values: &[Value],
    ) -> Result<bool, Stop> {
        for &version in candidates {
            interrupt::check()?;
            if !self.row_has_values(version, columns, values)
                || !self.store.visible(self.session, &self.snapshot, version)
            {
                continue;
            }
            match self.lock_row(version, RowLock::KeyShare, WaitPolicy::Block)? {
                LockOutcome::Locked => return Ok(true),
                LockOutcome::LockedNewer(newer) => {
                    if self.row_has_values(newer, columns, values) {
                        return Ok(true);
                    }
                }
                LockOutcome::Updated => return Err(errors::concurrent_update().into()),
                LockOutcome::Deleted if self.uses_transaction_snapshot() => {
                    return Err(errors::concurrent_update().into());
                }
                LockOutcome::Deleted
                | LockOutcome::SelfModified(_)
                | LockOutcome::Invisible
                | LockOutcome::WouldBlock => {}
            }
        }
        Ok(false)
    }

    pub(super) fn row_has_values(
        &self,
        version: VersionId,
        columns: &[usize],
        values: &[Value],
    ) -> bool {
        let row = self.store.row(version);
        let table = self.schema.tables.get(&self.store.version(version).table);
        columns.iter().zip(values).all(|(c, v)| {
            super::order::equal(&row[*c], v)
                || table.is_some_and(|table| {
                    let stored = |v: &Value| normalize(v.clone(), table.columns[*c].declared.ty);
                    super::order::equal(&stored(&row[*c]), &stored(v))
                })
        })
    }

    /// Returns the snapshot of a REPEATABLE READ transaction, at the current command ID.
    pub(super) fn transaction_snapshot(&mut self) -> Option<Snapshot> {
        let snapshot = self.store.session(self.session).transaction?.snapshot?;
        Some(Snapshot {
            csn: snapshot.csn,
            cid: self.snapshot.cid,
        })
    }

    /// Runs a nested statement under its own snapshot. In REPEATABLE READ this is the transaction's
    /// snapshot, unless `newest` is set.
    pub(super) fn nested<R>(
        &mut self,
        newest: bool,
        f: impl FnOnce(&mut Self) -> Result<R, Stop>,
    ) -> Result<R, Stop> {
        let keeps = self.uses_transaction_snapshot() && !newest;
        let session = self.session;
        let snapshot = match self.run.replay() {
            Some(Entry::Snapshot(snapshot)) => snapshot,
            Some(other) => panic!("the journal has {other:?} where a statement begins"),
            None => {
                self.store.advance_command(session);
                let retained = self
                    .store
                    .session(session)
                    .transaction
                    .and_then(|t| t.snapshot);
                let snapshot = match retained {
                    Some(retained) if keeps => self.store.renew_snapshot(session, retained),
                    _ => self.store.take_snapshot(session),
                };
                self.run.record(Entry::Snapshot(snapshot));
                snapshot
            }
        };
        let before = std::mem::replace(&mut self.snapshot, snapshot);
        let result = f(self);
        self.snapshot = before;
        result
    }

    /// Locks a table as a nested statement does.
    pub(super) fn lock_relation(&mut self, table: RelId, mode: LockMode) -> Result<(), Stop> {
        self.store.lock(
            self.run,
            Tag::Relation(table),
            mode,
            LockScope::Transaction,
            WaitPolicy::Block,
        )?;
        Ok(())
    }

    /// Locks a relation while `body` runs, and releases the lock unless the session has held it before.
    pub(super) fn lock_briefly<T>(
        &mut self,
        table: RelId,
        mode: LockMode,
        body: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let tag = Tag::Relation(table);
        let was_held = self
            .run
            .once_value(|| Ok(Value::Bool(self.store.holds(self.session, tag, mode))))?;
        if was_held == Value::Bool(true) {
            return body(self);
        }
        self.lock_relation(table, mode)?;
        let result = body(self)?;
        if self.run.replay().is_none() {
            self.store.release_early(self.session, tag, mode);
            self.run.record(Entry::Done);
        }
        Ok(result)
    }

    /// Locks a table that a nested statement reads, and its indexes.
    pub(super) fn lock_with_indexes(&mut self, table: &Table, mode: LockMode) -> Result<(), Stop> {
        self.lock_relation(table.id, mode)?;
        self.lock_indexes(table, mode);
        Ok(())
    }

    /// Locks the partitions of `root` that a nested statement reads, each after those above it.
    pub(super) fn lock_partitions(
        &mut self,
        root: &Table,
        leaves: &[(Leaf, Vec<usize>)],
        mode: LockMode,
    ) -> Result<(), Stop> {
        for (leaf, _) in leaves.iter().filter(|(leaf, _)| leaf.table.id != root.id) {
            let mut above = self.ancestors(leaf.table.id);
            above.truncate(above.iter().position(|t| t.id == root.id).unwrap_or(0));
            for table in above.iter().rev().chain([&leaf.table]) {
                self.lock_with_indexes(table, mode)?;
            }
        }
        Ok(())
    }

    /// Returns whether the session's own transaction created a row version.
    pub(super) fn is_own_version(&self, version: VersionId) -> bool {
        is_created_by(self.session, &self.store.version(version).creation)
    }
}

fn is_created_by(session: SessionId, birth: &Creation) -> bool {
    matches!(birth, Creation::InProgress { owner, .. } if owner.session == session)
}

/// Returns the values of these columns in the form in which they are looked up in another table.
pub(super) fn search_key(table: &Table, columns: &[usize], values: &[Value]) -> Vec<Value> {
    let pairs = columns.iter().zip(values);
    let value = |(c, v): (&usize, &Value)| normalize(v.clone(), table.columns[*c].declared.ty);
    pairs.map(value).collect()
}

fn same_key(columns: &[usize], old: &[Value], new: &[Value]) -> bool {
    columns.iter().all(|c| {
        super::order::equal(&old[*c], &new[*c]) || (old[*c].is_null() && new[*c].is_null())
    })
}

pub(super) fn format_columns(table: &Table, columns: &[usize]) -> String {
    let names: Vec<&str> = columns.iter().map(|c| &*table.columns[*c].name).collect();
    names.join(", ")
}

pub(super) fn format_values(table: &Table, columns: &[usize], values: &[Value]) -> String {
    let texts: Vec<String> = columns
        .iter()
        .zip(values)
        .map(|(c, v)| output_text(v, table.columns[*c].declared.ty))
        .collect();
    texts.join(", ")
}
