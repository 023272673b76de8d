//! The storage engine interface for the executor: implements [`Storage`] on the store, and journals
//! each call so that the statement can be replayed after a wait.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::trace::{ScanPredicate, TraceEvent};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{ConflictAction, Table, VirtualTable};
use rowlock_sql_mysql_sqlite::exec::storage::{
    AccessPath, AccessPlan, Candidate, InsertOutcome, NewRow, Purpose, Scan, SourcePlan, Stop,
    Storage, StoredRow, TieOrder, TieOverride,
};
use rowlock_sql_mysql_sqlite::exec::time_zone::shift_row;
use rowlock_sql_mysql_sqlite::plan::Upsert;
use rowlock_sql_mysql_sqlite::plan::expr::{Expr, HostFunction};
use rowlock_sql_mysql_sqlite::plan::program::TriggerTiming;
use rowlock_sql_mysql_sqlite::plan::query::{self, KeyOp, LockStrength};
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use super::program::Invocation;
use super::row_ref;
use crate::difference::{COVERING_PREFIX, ORDER_OF_TIES};
use crate::errors;
use crate::lock::victims::{RangeScan, ScanProgress};
use crate::lock::{LockError, LockWaitPolicy, Mode, TableMode};
use crate::optimizer::alternatives::{self, Execution};
use crate::optimizer::range::{self, ColumnPredicate, KeyRange};
use crate::optimizer::sargable::bounds_scan;
use crate::optimizer::switch::OptimizerSwitch;
use crate::session::state::WaitReason;
use crate::storage::journal::{JournalEntry, ScanState, StatementJournal};
use crate::storage::key::{Key, KeyField};
use crate::storage::layout::TableLayout;
use crate::storage::object::name;
use crate::storage::scan::{ScanPlan, ScanStop, ScannedRow};
use crate::storage::store::Store;
use crate::storage::write::WriteError;
use crate::utility::lock_views::{self, Reader};

/// The properties of the running statement that affect the storage engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatementInfo {
    /// Whether tables read without a locking clause get shared locks even at READ COMMITTED. This
    /// holds for `DELETE`, multi-table `UPDATE` and `SET`.
    pub locks_read_tables: bool,
    /// Whether this is an `UPDATE` with an `IN (SELECT ..)` on its own table.
    pub reads_target_table: bool,
    /// Whether this is an `UPDATE` in which a value reads a column that an earlier assignment sets.
    pub reads_assigned_column: bool,
    /// Whether the statement modifies data.
    pub writes: bool,
    /// Whether the statement is a `DELETE`.
    pub is_delete: bool,
    /// Whether the statement is a query.
    pub is_query: bool,
    /// Whether the statement tells InnoDB that it replaces or updates rows with duplicate keys.
    /// `REPLACE` does not if it has to fire delete triggers.
    pub handles_duplicates: bool,
    /// Whether this is `INSERT IGNORE` or `UPDATE IGNORE`.
    pub ignore: bool,
    /// Whether this is a plain query that runs as its own transaction.
    pub is_autocommit_query: bool,
}

impl StatementInfo {
    /// Returns whether tables read without a locking clause get shared locks.
    pub fn takes_shared_locks(self, level: Isolation, in_change: bool, in_set: bool) -> bool {
        match level {
            Isolation::Serializable => !self.is_autocommit_query,
            Isolation::RepeatableRead => in_change || in_set,
            _ => (in_change && self.locks_read_tables) || in_set,
        }
    }
}

/// The storage engine handle for one execution pass of a statement.
#[derive(Debug)]
pub struct Handler<'a> {
    /// The server state.
    pub store: &'a mut Store,
    /// The journal of the running statement.
    pub journal: &'a mut StatementJournal,
    /// The session that runs the statement.
    pub session: SessionId,
    /// The values of the `?` parameters.
    pub args: &'a [Value],
    /// See [`StatementInfo`].
    pub info: StatementInfo,
    /// The reason for waiting, if the pass ended with [`Stop::Wait`].
    pub waiting: Option<WaitReason>,
    /// The stored program that must run before the statement can continue, if the pass ended with
    /// [`Stop::Wait`].
    pub invocation: Option<Invocation>,
}

/// Returns whether a scan looks up NULL, which comes from a `const` table of the join, in a unique
/// integer key that cannot be NULL.
fn is_null_from_const_table(scan: &Scan<'_>, bounds: &[ColumnPredicate]) -> bool {
    let [bound] = bounds else {
        return false;
    };
    let Some(column) = scan.table.columns.get(bound.column) else {
        return false;
    };
    let mut unique = scan.table.indexes.iter().filter(|index| index.unique);
    scan.follows_constant_rows
        && !scan.is_outermost
        && bound.op == KeyOp::Eq
        && bound.has_only_nulls()
        && !scan.entry.conditions[bound.condition].constant
        && column.not_null.is_some()
        && matches!(column.ty, DeclaredType::Int { .. })
        && unique
            .any(|index| matches!(&index.keys[..], [key] if key.column() == Some(bound.column)))
}

impl Store {
    /// Records how far a scan has come with a request for its next row, if it is a [`RangeScan`].
    fn advance_range_scan(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        found: &Result<Option<ScannedRow>, ScanStop>,
    ) {
        let index = plan.index_layout();
        let scans = &self.trx(session).range_scans;
        let recorded = plan.lock.and_then(|mode| scans.find(index.id, mode));
        let Some((at, scan)) = recorded.filter(|(_, scan)| scan.ranges == plan.ranges) else {
            return;
        };
        let is_bound = |row: &ScannedRow| {
            let is_key = |parts: &[KeyField]| parts.len() == index.declared_columns;
            let start = scan.start().filter(|_| plan.index == 0);
            start.is_some_and(|(parts, _)| is_key(parts) && row.key.starts_with(parts))
        };
        let progress = match (scan.progress, found) {
            (ScanProgress::Finished, _) | (ScanProgress::Starting, Err(_)) => return,
            (_, Ok(None)) => ScanProgress::Finished,
            (ScanProgress::Starting, Ok(Some(row))) if is_bound(row) => ScanProgress::AtBound,
            _ => ScanProgress::Advanced,
        };
        if progress != scan.progress {
            self.trx_mut(session).range_scans.set_progress(at, progress);
        }
    }
}

impl Handler<'_> {
    fn level(&self) -> Isolation {
        self.store.trx(self.session).level
    }

    fn layout(&self, table: &Table) -> Rc<TableLayout> {
        self.store.layout(table.id)
    }

    /// Registers InnoDB in the session's transaction.
    fn join(&mut self) {
        let level = self.store.session(self.session).level;
        self.store.join(self.session, level);
        if self
            .store
            .session_flavor(self.session)
            .locking_read_opens_view(level)
        {
            self.store.open_view(self.session);
        }
    }

    pub(crate) fn lock_error_to_stop(&mut self, lock_error: LockError) -> Stop {
        match lock_error {
            LockError::Wait => {
                self.waiting = Some(WaitReason::Row);
                Stop::Wait
            }
            LockError::Busy => errors::nowait(self.store.flavor).into(),
            LockError::Deadlock => errors::deadlock().into(),
        }
    }

    fn scan_error_to_stop(&mut self, stop: ScanStop, table: &Table) -> Stop {
        match stop {
            ScanStop::Lock(lock_error) => self.lock_error_to_stop(lock_error),
            ScanStop::RecordChanged => errors::record_changed(&table.name).into(),
            ScanStop::Paused(before) => {
                self.waiting = Some(WaitReason::Pause(before));
                Stop::Wait
            }
        }
    }

    pub(crate) fn write_error_to_stop(
        &mut self,
        write_error: WriteError,
        layout: &TableLayout,
        row: &[Value],
    ) -> Stop {
        match write_error {
            WriteError::Lock(lock_error) => self.lock_error_to_stop(lock_error),
            WriteError::RecordChanged => errors::record_changed(&layout.table.name).into(),
            WriteError::Limit(error) => Stop::Error(error),
            WriteError::Paused(point) => {
                self.waiting = Some(WaitReason::Pause(point));
                Stop::Wait
            }
            WriteError::Duplicate(at, _) => self.duplicate_error(layout, at, row).into(),
            WriteError::ForeignKey(error) => {
                errors::foreign_key(error.is_child, &error.constraint).into()
            }
        }
    }

    pub(crate) fn duplicate_error(
        &self,
        layout: &TableLayout,
        at: usize,
        row: &[Value],
    ) -> DbError {
        let key = self.store.key_text(layout, at, row);
        let index = &layout.indexes[at].name;
        errors::duplicate(self.store.flavor, &layout.table.name, index, &key)
    }

    /// Returns the lock mode for the records of a scan, or `None` for a consistent read.
    fn lock_mode(&self, scan: &Scan<'_>) -> Option<Mode> {
        if scan.purpose != Purpose::Read {
            return Some(Mode::X);
        }
        if let Some(clause) = &scan.lock {
            return Some(match clause.strength {
                LockStrength::Share => Mode::S,
                LockStrength::Update => Mode::X,
            });
        }
        let level = self.store.session(self.session).level;
        let in_change = scan.read_context.in_write || self.info.writes;
        let own_entry = self
            .info
            .takes_shared_locks(level, in_change, scan.read_context.in_set);
        let shared = match &self.journal.caller_context {
            Some(caller)
                if (in_change || scan.read_context.in_set)
                    && caller.written.contains(&scan.table.name) =>
            {
                return Some(Mode::X);
            }
            Some(caller) if level == Isolation::Serializable => !caller.is_autocommit_query,
            Some(_) if !in_change && !scan.read_context.in_set => false,
            // Stored programs use the lock mode that the invoking statement chose when it locked
            // their tables.
            Some(caller) if self.store.flavor.is_mariadb() => caller.takes_shared_locks,
            Some(caller) => caller.takes_shared_locks && own_entry,
            None => own_entry,
        };
        shared.then_some(Mode::S)
    }

    /// Returns the circumstances in which a source is read.
    fn execution(&self, plan: &SourcePlan<'_>) -> Execution {
        let level = self.store.session(self.session).level;
        let in_change = plan.read_context.in_write || self.info.writes;
        let journal = &*self.journal;
        Execution {
            switch: OptimizerSwitch::of(&self.store.session(self.session).settings),
            locks: plan
                .purposes
                .iter()
                .any(|purpose| *purpose != Purpose::Read)
                || plan.source.range.iter().any(|entry| entry.lock.is_some())
                || self
                    .info
                    .takes_shared_locks(level, in_change, plan.read_context.in_set),
            is_indirect: journal.locals.is_some()
                || journal.caller_context.is_some()
                || journal.dynamic.is_some(),
        }
    }

    /// Builds the plan for scanning one index.
    pub(crate) fn scan_plan(
        &mut self,
        scan: &Scan<'_>,
        access: &AccessPath,
        bounds: &[ColumnPredicate],
    ) -> Result<ScanPlan, Stop> {
        let layout = self.layout(scan.table);
        let lock = self.lock_mode(scan);
        let index = layout.index_for(access.index);
        let position = layout.indexes.iter().position(|i| i.id == index.id);
        let position = position.unwrap_or(0);
        let reverse = access.reverse;
        let reads = scan.purpose == Purpose::Read;
        let is_bound = |b: &ColumnPredicate| bounds_scan(self.store, scan.entry, b);
        let mut ranges = if bounds.iter().all(is_bound) {
            range::ranges(&layout, index, bounds, reverse)?
        } else {
            let mut bounds = bounds.to_vec();
            bounds.retain(is_bound);
            range::ranges(&layout, index, &bounds, reverse)?
        };
        // With `ref_or_null` access, a query looks up the value first and NULL second.
        let null_first = matches!(&ranges[..], [KeyRange::Exact(parts), _] if parts.last().is_some_and(KeyField::is_null));
        if reads && null_first && bounds.iter().any(is_value_or_null) {
            ranges.rotate_left(1);
        }
        let level = self.store.session(self.session).level;
        let busy = match scan.lock.map(|clause| clause.wait_policy) {
            Some(query::LockWaitPolicy::Fail) => LockWaitPolicy::Fail,
            Some(query::LockWaitPolicy::Skip) => LockWaitPolicy::Skip,
            Some(query::LockWaitPolicy::WaitSeconds(0)) => LockWaitPolicy::Fail,
            Some(query::LockWaitPolicy::WaitSeconds(_) | query::LockWaitPolicy::Wait) | None => {
                LockWaitPolicy::Wait
            }
        };
        let covers = !access.lookup;
        if lock == Some(Mode::S)
            && !covers
            && position != 0
            && self.store.flavor.is_mariadb()
            && index.has_prefix()
            && (0..64)
                .all(|at| scan.entry.used_columns & 1 << at == 0 || index.columns.contains(&at))
        {
            let table = u64::from(layout.table.id.0);
            self.store
                .differences
                .record_if_caused(&COVERING_PREFIX, table);
        }
        let filters = range::filters(&layout, index, bounds);
        let constants = access.conditions.iter().all(|at| {
            let condition = &scan.entry.conditions[*at];
            condition.constant
        });
        Ok(ScanPlan {
            index: position,
            lock,
            wait_policy: busy,
            wait_seconds: match scan.lock.map(|clause| clause.wait_policy) {
                Some(query::LockWaitPolicy::WaitSeconds(seconds)) => Some(seconds),
                _ => None,
            },
            reverse,
            sorts_by_clustered_key: access.uses_index_extension,
            lookup: !covers || lock == Some(Mode::X),
            pushes_down_conditions: reads && !covers && !(index.has_prefix() && filters.is_empty()),
            is_range_access: !reads || ranges.len() > 1,
            filters,
            semi_consistent: scan.purpose == Purpose::Update
                && position == 0
                && !scan.feeds_sort
                && scan.is_outermost
                && (!scan.is_joined || self.store.flavor.joins_semi_consistently())
                && self
                    .store
                    .session_flavor(self.session)
                    .reads_semi_consistently(level),
            constant: reads
                && constants
                && ranges.len() == 1
                && is_unique_equality(&layout, position, &ranges[0]),
            ranges,
            layout,
        })
    }

    fn open_live(&mut self, scan: &Scan<'_>) -> Result<usize, Stop> {
        self.join();
        let mut bounds = bounds(scan);
        if self.store.flavor.looks_up_null_as_zero() && is_null_from_const_table(scan, &bounds) {
            bounds[0].values = Some(vec![Value::Int(0)]);
        }
        let plan = self.scan_plan(scan, scan.access, &bounds)?;
        let table = scan.table.id;
        // Even a locking read cannot use an index that is newer than the transaction's snapshot.
        let is_older = |view| view < plan.layout.indexes[plan.index].created;
        if !plan.ranges.is_empty()
            && self.level() > Isolation::ReadUncommitted
            && self.store.trx(self.session).view.is_some_and(is_older)
        {
            return Err(errors::table_changed().into());
        }
        match plan.lock {
            // With no ranges to scan, the table is not accessed.
            _ if plan.ranges.is_empty() => {}
            Some(Mode::S) => {
                self.store
                    .lock_table(self.session, table, TableMode::IntentionShared);
            }
            Some(Mode::X) => {
                self.store
                    .lock_table(self.session, table, TableMode::IntentionExclusive);
            }
            None if self.level() > Isolation::ReadUncommitted => {
                self.store.open_view(self.session);
            }
            // At READ UNCOMMITTED the view does not affect reads, but it determines which records
            // the transaction may lock.
            None if self.store.session_flavor(self.session).checks_snapshot() => {
                self.store.open_view(self.session);
            }
            None => {}
        }
        if let Some(mode) = plan.lock.filter(|_| !scan.table.temporary) {
            self.record_range_scan(&plan, mode, !scan.access.merge_indexes.is_empty());
        }
        let mut scanning = ScanState::new(plan);
        if !scan.access.merge_indexes.is_empty() {
            scanning.merge = Some(Box::new(self.open_index_merge(scan)?));
            scanning.plan.ranges.clear();
            scanning.plan.constant = false;
            scanning.plan.is_range_access = true;
            scanning.plan.semi_consistent = false;
        }
        self.journal.scans.push(scanning);
        Ok(self.journal.scans.len() - 1)
    }

    /// Records the start of a locking scan, if a busier table could have more records in its ranges.
    fn record_range_scan(&mut self, plan: &ScanPlan, mode: Mode, is_merge: bool) {
        let has_room = |range: &KeyRange| {
            !is_unique_equality(&plan.layout, plan.index, range) && !self.is_full(plan, range)
        };
        if !plan.ranges.iter().any(has_room) {
            return;
        }
        let scans = &mut self.store.trx_mut(self.session).range_scans;
        if is_merge {
            scans.add_other();
            return;
        }
        scans.begin(RangeScan {
            index: plan.index_layout().id,
            mode,
            ranges: plan.ranges.clone(),
            is_reverse: plan.is_reverse(&plan.ranges[0]),
            is_plain: (plan.index == 0 || !plan.lookup)
                && plan.wait_policy != LockWaitPolicy::Skip
                && !plan.semi_consistent,
            progress: ScanProgress::Starting,
        });
    }

    /// Returns whether a range of a unique integer key has a record for each of its values, as
    /// `id BETWEEN 1 AND 2` does in a table with the IDs 1 and 2.
    fn is_full(&mut self, plan: &ScanPlan, range: &KeyRange) -> bool {
        let index = plan.index_layout();
        let is_integer = |at: &usize| {
            let column = plan.layout.table.columns.get(*at);
            column.is_some_and(|column| matches!(column.ty, DeclaredType::Int { .. }))
        };
        let declared = &index.columns[..index.declared_columns];
        if !index.unique || !declared.last().is_some_and(is_integer) {
            return false;
        }
        range.integer_count(declared.len()).is_some_and(|count| {
            let distribution = name::row_distribution(plan.layout.table.id);
            self.store.world.footprint.read(distribution);
            let records = self.store.records(index.id).iter();
            records.filter(|(key, _)| range.contains(key)).count() as u64 >= count
        })
    }

    /// Like [`scan_live`](Self::scan_live), but takes the row from the journal if the statement is repeating
    /// this step.
    fn scan_step(&mut self, cursor: usize, confirms: bool) -> Result<Option<Candidate<Key>>, Stop> {
        let entry = match self.journal.replay() {
            Some(entry) => entry,
            None => {
                let entry = self.scan_live(cursor, confirms)?;
                self.journal.record(entry.clone());
                entry
            }
        };
        let table = &self.journal.scans[cursor].plan.layout.table;
        match entry {
            JournalEntry::Row(row) => Ok(row.map(|(key, row, tentative)| Candidate {
                row: self.stored_row(table, key, &row),
                tentative,
            })),
            other => panic!("expected a scanned row in the journal, found {other:?}"),
        }
    }

    fn scan_live(&mut self, number: usize, confirm: bool) -> Result<JournalEntry, Stop> {
        let scan = &mut self.journal.scans[number];
        let plan = &mut scan.plan;
        let cursor = &mut scan.cursor;
        let found = match &mut scan.merge {
            Some(merge) => self.store.merge_next(self.session, merge, plan, cursor),
            None if confirm => self.store.scan_confirm(self.session, plan, cursor),
            None => self.store.scan_next(self.session, plan, cursor),
        };
        self.store
            .advance_range_scan(self.session, &scan.plan, &found);
        if self.store.world.trace.traces_rows()
            && let Ok(Some(found)) = &found
        {
            scan.returned_rows.push(found.clone());
        }
        match found {
            Ok(found) => Ok(JournalEntry::Row(found.map(|found| {
                let ScannedRow {
                    key,
                    row,
                    tentative,
                } = found;
                (key, row, tentative)
            }))),
            Err(stop) => {
                let table = Arc::clone(&scan.plan.layout.table);
                let waits = stop == ScanStop::Lock(LockError::Wait);
                if let Some(seconds) = scan.plan.wait_seconds.filter(|_| waits) {
                    let now = self.store.now_micros();
                    self.journal.deadline_micros = Some(now + i64::from(seconds) * 1_000_000);
                }
                Err(self.scan_error_to_stop(stop, &table))
            }
        }
    }

    /// Builds a stored row without the hidden columns, in the session's time zone.
    pub(crate) fn stored_row(&self, table: &Table, key: Key, row: &Row) -> StoredRow<Key> {
        let width = table.columns.len();
        let mut values = if row.len() > width {
            row[..width].into()
        } else {
            Arc::clone(row)
        };
        let offset = self.utc_offset_micros();
        if offset != 0 {
            shift_row(table, Arc::make_mut(&mut values), offset);
        }
        StoredRow {
            id: key,
            values,
            rowid: 0,
        }
    }

    /// Returns the newest version of a row, including hidden columns.
    fn newest(&mut self, layout: &TableLayout, key: &Key) -> Option<Row> {
        self.store.newest_row(layout, key)
    }
}

fn is_unique_equality(
    layout: &TableLayout,
    index: usize,
    range: &crate::optimizer::range::KeyRange,
) -> bool {
    let index = &layout.indexes[index];
    match range {
        crate::optimizer::range::KeyRange::Exact(parts) => {
            let whole = parts.len() >= index.declared_columns && index.unique;
            (whole || parts.len() == index.columns.len())
                && !parts.iter().any(crate::storage::key::KeyField::is_null)
        }
        _ => false,
    }
}

/// Returns whether a condition has the form `a = 1 OR a IS NULL`.
fn is_value_or_null(bound: &ColumnPredicate) -> bool {
    let [one, other] = &bound.arms[..] else {
        return false;
    };
    let is = |arm: &[(KeyOp, usize)], op| matches!(arm, [(found, _)] if *found == op);
    (is(one, KeyOp::Eq) && is(other, KeyOp::IsNull))
        || (is(one, KeyOp::IsNull) && is(other, KeyOp::Eq))
}

/// Returns the index conditions of a scan with their evaluated values.
pub(crate) fn bounds(scan: &Scan<'_>) -> Vec<ColumnPredicate> {
    let conditions = scan.access.conditions.iter().zip(&scan.bounds);
    let bound = |(at, values): (&usize, &Vec<Value>)| {
        let condition = &scan.entry.conditions[*at];
        Some(ColumnPredicate {
            condition: *at,
            column: condition.column?,
            op: condition.op,
            values: Some(values.clone()),
            arms: condition.arms.clone(),
        })
    };
    conditions.filter_map(bound).collect()
}

impl Storage for Handler<'_> {
    type RowId = Key;
    type Cursor = usize;

    fn is_traced(&self) -> bool {
        self.store.world.trace.traces_rows()
    }

    // These two bypass the journal, whose entries must be the same with and without tracing.
    fn call_for_trace(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop> {
        self.live_call(function, args)
    }

    fn user_variable_for_trace(&mut self, name: &str) -> Value {
        self.live_user_variable(name)
    }

    fn trace_scan(
        &mut self,
        cursor: &usize,
        table: &Table,
        condition: ScanPredicate,
        read: &[StoredRow<Key>],
    ) {
        if !table.temporary {
            self.trace_scan(*cursor, condition, read);
        }
    }

    fn choose(&mut self, plan: &SourcePlan<'_>) -> Result<AccessPlan, Stop> {
        let store = &*self.store;
        let execution = self.execution(plan);
        let mut counted = Vec::new();
        let choice = self.journal.replay_or_record(|_| {
            let (choice, tables) = alternatives::choose(store, plan, execution);
            counted = tables;
            Ok(JournalEntry::Choice(choice))
        })?;
        for table in counted {
            self.store
                .world
                .footprint
                .read(name::row_distribution(table));
        }
        match choice {
            JournalEntry::Choice(choice) => {
                if execution.locks {
                    self.record_plan_differences(plan, &choice)?;
                }
                Ok(choice)
            }
            other => panic!("expected a plan choice in the journal, found {other:?}"),
        }
    }

    fn open(&mut self, scan: &Scan<'_>) -> Result<usize, Stop> {
        if let Some(entry) = self.journal.replay() {
            match entry {
                JournalEntry::Opened(number) => return Ok(number),
                other => panic!("expected an opened scan in the journal, found {other:?}"),
            }
        }
        let number = self.open_live(scan)?;
        self.journal.record(JournalEntry::Opened(number));
        Ok(number)
    }

    fn next(&mut self, cursor: &mut usize) -> Result<Option<Candidate<Key>>, Stop> {
        self.scan_step(*cursor, false)
    }

    fn reject(&mut self, cursor: &mut usize) -> Result<(), Stop> {
        if self.journal.replay().is_some() {
            return Ok(());
        }
        let scan = &mut self.journal.scans[*cursor];
        self.store
            .scan_reject(self.session, &scan.plan, &mut scan.cursor);
        self.journal.record(JournalEntry::Flag(true));
        Ok(())
    }

    fn confirm(&mut self, cursor: &mut usize) -> Result<Option<StoredRow<Key>>, Stop> {
        Ok(self.scan_step(*cursor, true)?.map(|found| found.row))
    }

    fn begin_insert(&mut self, rows: usize) {
        self.journal.auto_increment.rows = i64::try_from(rows).unwrap_or(0);
    }

    fn insert(
        &mut self,
        table: &Arc<Table>,
        row: NewRow,
        or: Option<ConflictAction>,
        upserts: &[Upsert],
    ) -> Result<InsertOutcome<Key>, Stop> {
        let layout = self.layout(table);
        // The row's `AUTO_INCREMENT` value is generated once, whether or not the insert succeeds.
        let complete = match self.journal.replay() {
            Some(entry) => entry,
            None => {
                self.join();
                let entry = self.complete_row(&layout, &row, or)?;
                self.journal.record(entry.clone());
                entry
            }
        };
        let (number, full) = match complete {
            JournalEntry::Inserted(_, number, Some((_, full))) => (number, full),
            JournalEntry::Inserted(_, _, None) => return Ok(InsertOutcome::Skipped),
            other => panic!("expected a row with generated values in the journal, found {other:?}"),
        };
        let fires = or == Some(ConflictAction::Replace) && self.store.has_delete_triggers(table);
        let entry = if fires {
            self.replace_with_triggers(table, &layout, &full)
        } else {
            self.insert_journaled(&layout, &full, or, upserts)
        };
        if number == 0 {
            self.follow_explicit_value(&layout, &full, &entry)?;
        }
        let entry = entry?;
        let JournalEntry::Inserted(kind, count, row) = entry else {
            panic!("expected an inserted row in the journal, found {entry:?}")
        };
        self.journal.auto_increment.last_was_inserted = kind < 2;
        if number != 0 && kind < 2 && !std::mem::replace(&mut self.journal.has_generated_id, true) {
            self.journal.insert_id = Some(number as i64);
        }
        if kind < 2 {
            self.record_auto_increment(table, row.as_ref().map(|(_, row)| row));
        }
        Ok(match (kind, row) {
            (0, Some((key, row))) => InsertOutcome::Done(self.stored_row(table, key, &row)),
            (1, Some((key, row))) => {
                // `REPLACE` deletes nothing if the row is the same.
                if count == 0 {
                    self.store.world.trace.record_equal_write();
                }
                InsertOutcome::Replaced(self.stored_row(table, key, &row), count)
            }
            (3, Some((key, row))) => {
                let read = TraceEvent::Read {
                    table: table.id.0,
                    row: Row::clone(&row),
                };
                self.store.world.trace.push(self.session, read);
                InsertOutcome::Conflict(count as usize, self.stored_row(table, key, &row))
            }
            _ => InsertOutcome::Skipped,
        })
    }

    fn update(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<Key>,
        new: NewRow,
        changed: &[usize],
        or: Option<ConflictAction>,
    ) -> Result<Option<StoredRow<Key>>, Stop> {
        let layout = self.layout(table);
        let _ = changed;
        let entry = match self.journal.replay() {
            Some(entry) => entry,
            None => {
                let entry = self.update_live(&layout, row, &new, or)?;
                self.journal.record(entry.clone());
                entry
            }
        };
        match entry {
            JournalEntry::Row(row) => {
                if self.info.handles_duplicates {
                    self.record_auto_increment(table, row.as_ref().map(|(_, row, _)| row));
                }
                Ok(row.map(|(key, row, _)| self.stored_row(table, key, &row)))
            }
            other => panic!("expected an updated row in the journal, found {other:?}"),
        }
    }

    fn delete(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<Key>,
        ignore: bool,
    ) -> Result<bool, Stop> {
        let layout = self.layout(table);
        let entry = match self.journal.replay() {
            Some(entry) => entry,
            None => {
                let entry = self.delete_live(&layout, row, ignore)?;
                self.journal.record(entry.clone());
                entry
            }
        };
        match entry {
            JournalEntry::Flag(done) => Ok(done),
            other => panic!("expected a delete in the journal, found {other:?}"),
        }
    }

    fn reread(&mut self, table: &Arc<Table>, row: &StoredRow<Key>) -> Option<StoredRow<Key>> {
        let layout = self.layout(table);
        let entry = match self.journal.replay() {
            Some(entry) => entry,
            None => {
                let newest = self.newest(&layout, &row.id);
                let entry = JournalEntry::Row(newest.map(|values| (row.id.clone(), values, false)));
                self.journal.record(entry.clone());
                entry
            }
        };
        match entry {
            JournalEntry::Row(row) => row.map(|(key, row, _)| self.stored_row(table, key, &row)),
            other => panic!("expected a reread row in the journal, found {other:?}"),
        }
    }

    fn virtual_rows(&mut self, table: &VirtualTable) -> Result<Vec<Row>, Stop> {
        let entry = match self.journal.replay() {
            Some(entry) => entry,
            None => {
                if lock_views::is_dictionary(&table.name)
                    && self.store.flavor.dictionary_is_transactional()
                {
                    self.join();
                    if self.level() > Isolation::ReadCommitted {
                        self.store.open_view(self.session);
                    }
                }
                let rows = lock_views::rows(
                    self.store,
                    table,
                    Reader {
                        session: self.session,
                        text: &self.journal.text,
                    },
                )?;
                self.journal.record(JournalEntry::Rows(rows.clone()));
                JournalEntry::Rows(rows)
            }
        };
        match entry {
            JournalEntry::Rows(rows) => Ok(rows),
            other => panic!("expected the rows of a view in the journal, found {other:?}"),
        }
    }

    fn must_collect_first(&self, table: &Table, access: &AccessPath, changed: &[usize]) -> bool {
        let layout = self.layout(table);
        let indexes = access.merge_indexes.iter().chain([&access.index]);
        let mut columns = indexes.flat_map(|index| &layout.index_for(*index).columns);
        columns.any(|column| changed.contains(column))
    }

    fn fire_triggers(
        &mut self,
        table: &Arc<Table>,
        firing: TriggerTiming,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Result<Option<Vec<Value>>, Stop> {
        self.fire_triggers(table, firing, old, new)
    }

    fn optimizes_min_max(&self, table: &Table, column: usize) -> bool {
        let mut first = table.indexes.iter().filter_map(|index| index.keys.first());
        self.store.flavor.min_max_uses_descending_index()
            || !first.any(|key| key.descending && key.column() == Some(column))
    }

    fn defers_subquery_of_write(&self, predicate: &Expr, is_lookup: bool) -> bool {
        let is_exists = matches!(predicate, Expr::Exists(_));
        self.store
            .flavor
            .defers_subquery_of_write(is_exists, is_lookup)
    }

    fn tie_order(&self) -> TieOrder {
        self.store.flavor.tie_order()
    }

    fn tie_override(&self) -> Option<TieOverride> {
        alternatives::tie_override(&self.store.plans)
    }

    fn note_tie_dependence(&mut self, ties: TieOverride) {
        self.store.plans.record(&alternatives::tie_name(ties), None);
    }

    fn note_unexplored_ties(&mut self) {
        self.store.differences.record(&ORDER_OF_TIES);
    }

    fn breaks_write_ties_by_position(&self) -> bool {
        self.store.flavor.is_mariadb()
    }

    fn position(&self, table: &Arc<Table>, row: &StoredRow<Key>) -> Vec<u8> {
        let layout = self.layout(table);
        row_ref::encode_row_ref(&layout, row)
    }
}
