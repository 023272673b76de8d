//! The engine as the executor sees it: [`Storage`] over the store, with a journal.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, Row, Value};

use super::program::Invocation;
use super::row_ref;
use crate::errors;
use crate::lock::{Mode, OnBusy, Refused, TableMode};
use crate::optimizer::access_path;
use crate::optimizer::range::{self, Bound, KeyRange};
use crate::session::state::Waiting;
use crate::storage::journal::{Entry, Run, Scanning};
use crate::storage::key::{Key, Part};
use crate::storage::layout::Shape;
use crate::storage::object::name;
use crate::storage::scan::{Found, Plan, ScanStop};
use crate::storage::store::Store;
use crate::storage::write::Obstacle;
use crate::utility::lock_views::{self, Reader};
use rowlock_engine::trace::{Condition, Trace};
use rowlock_sql_mysql_sqlite::catalog::{ConflictAction, Table, VirtualTable};
use rowlock_sql_mysql_sqlite::exec::storage::{
    Access, Candidate, Choice, Inserted, NewRow, Purpose, Scan, SourcePlan, Stop, Storage,
    StoredRow, Ties,
};
use rowlock_sql_mysql_sqlite::plan::Upsert;
use rowlock_sql_mysql_sqlite::plan::program::Firing;
use rowlock_sql_mysql_sqlite::plan::query::{self, KeyOp, Strength};

/// What the engine has to know of the statement that runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Tables that it reads without a locking clause are locked in shared mode even at READ
    /// COMMITTED: `DELETE`, updates of several tables, `SET`.
    pub locks_what_it_reads: bool,
    /// `UPDATE` of a table by `IN (SELECT ..)` from the same one.
    pub reads_itself: bool,
    /// It changes data.
    pub writes: bool,
    /// It is a query.
    pub queries: bool,
    /// It replaces or updates duplicates.
    pub duplicates: bool,
    /// `INSERT IGNORE`, `UPDATE IGNORE`.
    pub ignore: bool,
    /// It is a plain query that is a transaction of its own.
    pub alone: bool,
}

impl Facts {
    /// Whether tables that are read without a locking clause are locked in shared mode.
    pub fn shares(self, level: Isolation, in_change: bool, in_set: bool) -> bool {
        match level {
            Isolation::Serializable => !self.alone,
            Isolation::RepeatableRead => in_change || in_set,
            _ => (in_change && self.locks_what_it_reads) || in_set,
        }
    }
}

/// One run of a statement.
#[derive(Debug)]
pub struct Handler<'a> {
    /// The server.
    pub store: &'a mut Store,
    /// The statement in flight.
    pub run: &'a mut Run,
    /// Whose.
    pub session: SessionId,
    /// The values of `?`.
    pub args: &'a [Value],
    /// See [`Facts`].
    pub facts: Facts,
    /// What it waits for, if it ended with [`Stop::Wait`].
    pub waiting: Option<Waiting>,
    /// The program that it cannot go on without, if it ended with [`Stop::Wait`].
    pub invocation: Option<Invocation>,
}

impl Handler<'_> {
    fn level(&self) -> Isolation {
        self.store.trx(self.session).level
    }

    fn shape(&self, table: &Table) -> Rc<Shape> {
        self.store.shape(table.id)
    }

    /// The transaction takes part in InnoDB from now on.
    fn join(&mut self) {
        let level = self.store.session(self.session).level;
        self.store.join(self.session, level);
        if self
            .store
            .flavour_of(self.session)
            .locking_read_opens_view(level)
        {
            self.store.open_view(self.session);
        }
    }

    pub(crate) fn refused(&mut self, refused: Refused) -> Stop {
        match refused {
            Refused::Wait => {
                self.waiting = Some(Waiting::Row);
                Stop::Wait
            }
            Refused::Busy => errors::nowait(self.store.flavour).into(),
            Refused::Deadlock => errors::deadlock().into(),
        }
    }

    fn scan_stop(&mut self, stop: ScanStop, table: &Table) -> Stop {
        match stop {
            ScanStop::Refused(refused) => self.refused(refused),
            ScanStop::Changed => errors::record_changed(&table.name).into(),
            ScanStop::Paused(before) => {
                self.waiting = Some(Waiting::Pause(before));
                Stop::Wait
            }
        }
    }

    pub(crate) fn obstacle(&mut self, obstacle: Obstacle, shape: &Shape, row: &[Value]) -> Stop {
        match obstacle {
            Obstacle::Refused(refused) => self.refused(refused),
            Obstacle::Changed => errors::record_changed(&shape.table.name).into(),
            Obstacle::Duplicate(at, _) => self.duplicate(shape, at, row).into(),
            Obstacle::ForeignKey(error) => {
                errors::foreign_key(error.is_child, &error.constraint).into()
            }
        }
    }

    pub(crate) fn duplicate(&self, shape: &Shape, at: usize, row: &[Value]) -> DbError {
        let key = self.store.key_text(shape, at, row);
        let index = &shape.indexes[at].name;
        errors::duplicate(self.store.flavour, &shape.table.name, index, &key)
    }

    /// How the records of a scan are locked.
    fn lock_mode(&self, scan: &Scan<'_>) -> Option<Mode> {
        if scan.purpose != Purpose::Read {
            return Some(Mode::X);
        }
        if let Some(clause) = &scan.lock {
            return Some(match clause.strength {
                Strength::Share => Mode::S,
                Strength::Update => Mode::X,
            });
        }
        let level = self.store.session(self.session).level;
        let in_change = scan.around.in_write || self.facts.writes;
        let own = self.facts.shares(level, in_change, scan.around.in_set);
        let shared = match &self.run.within {
            Some(within)
                if (in_change || scan.around.in_set)
                    && within.written.contains(&scan.table.name) =>
            {
                return Some(Mode::X);
            }
            Some(within) if level == Isolation::Serializable => !within.alone,
            Some(_) if !in_change && !scan.around.in_set => false,
            // What the statement around said when it locked the tables of its programs holds for them.
            Some(within) if self.store.flavour.is_mariadb() => within.shares,
            Some(within) => within.shares && own,
            None => own,
        };
        shared.then_some(Mode::S)
    }

    /// How a scan is done through one index.
    pub(crate) fn plan_of(
        &mut self,
        scan: &Scan<'_>,
        access: &Access,
        bounds: &[Bound],
    ) -> Result<Plan, Stop> {
        let shape = self.shape(scan.table);
        let lock = self.lock_mode(scan);
        let index = shape.stored(access.index);
        let position = shape.indexes.iter().position(|i| i.id == index.id);
        let position = position.unwrap_or(0);
        let reverse = access.reverse;
        let reads = scan.purpose == Purpose::Read;
        let mut ranges = range::ranges(&shape, index, bounds, reverse);
        // A query looks for the value first, then for NULL (`ref_or_null`).
        let null_first = matches!(&ranges[..], [KeyRange::Exact(parts), _] if parts.last().is_some_and(Part::is_null));
        if reads && null_first && bounds.iter().any(is_value_or_null) {
            ranges.rotate_left(1);
        }
        let level = self.store.session(self.session).level;
        let busy = match scan.lock.map(|clause| clause.busy) {
            Some(query::OnBusy::Fail) => OnBusy::Fail,
            Some(query::OnBusy::Skip) => OnBusy::Skip,
            Some(query::OnBusy::WaitSeconds(0)) => OnBusy::Fail,
            Some(query::OnBusy::WaitSeconds(_) | query::OnBusy::Wait) | None => OnBusy::Wait,
        };
        let covers = !access.lookup;
        let filters = range::filters(&shape, index, bounds);
        let constants = access.conditions.iter().all(|at| {
            let condition = &scan.entry.conditions[*at];
            condition.constant
        });
        Ok(Plan {
            index: position,
            lock,
            busy,
            wait_seconds: match scan.lock.map(|clause| clause.busy) {
                Some(query::OnBusy::WaitSeconds(seconds)) => Some(seconds),
                _ => None,
            },
            reverse,
            behind: access.behind,
            lookup: !covers || lock == Some(Mode::X),
            tests_index_first: reads && !covers && !(index.has_prefix() && filters.is_empty()),
            bounded: !reads || ranges.len() > 1,
            filters,
            semi_consistent: scan.purpose == Purpose::Update
                && position == 0
                && self
                    .store
                    .flavour_of(self.session)
                    .reads_semi_consistently(level),
            constant: reads
                && constants
                && ranges.len() == 1
                && is_unique_equality(&shape, position, &ranges[0]),
            ranges,
            shape,
        })
    }

    fn open_live(&mut self, scan: &Scan<'_>) -> Result<usize, Stop> {
        self.join();
        let plan = self.plan_of(scan, scan.access, &bounds(scan))?;
        let table = scan.table.id;
        // Also who reads the newest rows cannot use an index that is younger than the snapshot of its transaction.
        let is_older = |view| view < plan.shape.indexes[plan.index].created;
        if !plan.ranges.is_empty()
            && self.level() > Isolation::ReadUncommitted
            && self.store.trx(self.session).view.is_some_and(is_older)
        {
            return Err(errors::table_changed().into());
        }
        match plan.lock {
            // Nothing is looked for: the table is not touched.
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
            // What READ UNCOMMITTED reads does not depend on its view, what it may touch does.
            None if self.store.flavour_of(self.session).checks_snapshot() => {
                self.store.open_view(self.session);
            }
            None => {}
        }
        let mut scanning = Scanning::new(plan);
        if !scan.access.merged.is_empty() {
            scanning.parts = self.parts(scan)?;
            scanning.plan.bounded = true;
            scanning.plan.semi_consistent = false;
        }
        self.run.scans.push(scanning);
        Ok(self.run.scans.len() - 1)
    }

    fn scan_live(&mut self, number: usize, confirm: bool) -> Result<Entry, Stop> {
        let scan = &mut self.run.scans[number];
        if !scan.parts.is_empty()
            && let Err(stop) = self.store.gather(self.session, scan)
        {
            let table = Arc::clone(&scan.plan.shape.table);
            return Err(self.scan_stop(stop, &table));
        }
        let (plan, cursor) = (&scan.plan, &mut scan.cursor);
        let found = if confirm {
            self.store.scan_confirm(self.session, plan, cursor)
        } else {
            self.store.scan_next(self.session, plan, cursor)
        };
        if self.store.world.trace.wants_rows()
            && let Ok(Some(found)) = &found
        {
            scan.given.push(found.clone());
        }
        match found {
            Ok(found) => Ok(Entry::Row(found.map(|found| {
                let Found {
                    key,
                    row,
                    tentative,
                } = found;
                (key, row, tentative)
            }))),
            Err(stop) => {
                let table = Arc::clone(&scan.plan.shape.table);
                let waits = stop == ScanStop::Refused(Refused::Wait);
                if let Some(seconds) = scan.plan.wait_seconds.filter(|_| waits) {
                    let now = self.store.now_micros();
                    self.run.until_micros = Some(now + i64::from(seconds) * 1_000_000);
                }
                Err(self.scan_stop(stop, &table))
            }
        }
    }

    /// A row of a table without its hidden columns.
    pub(crate) fn stored(&self, width: usize, key: Key, row: &Row) -> StoredRow<Key> {
        let values = if row.len() > width {
            row[..width].into()
        } else {
            Arc::clone(row)
        };
        StoredRow {
            id: key,
            values,
            rowid: 0,
        }
    }

    /// The newest version of a row, hidden columns included.
    fn newest(&mut self, shape: &Shape, key: &Key) -> Option<Row> {
        self.store.newest_row(shape, key)
    }
}

fn is_unique_equality(
    shape: &Shape,
    index: usize,
    range: &crate::optimizer::range::KeyRange,
) -> bool {
    let index = &shape.indexes[index];
    match range {
        crate::optimizer::range::KeyRange::Exact(parts) => {
            let whole = parts.len() >= index.declared_columns && index.unique;
            (whole || parts.len() == index.columns.len())
                && !parts.iter().any(crate::storage::key::Part::is_null)
        }
        _ => false,
    }
}

/// Whether a condition is `a = 1 OR a IS NULL`.
fn is_value_or_null(bound: &Bound) -> bool {
    let [one, other] = &bound.arms[..] else {
        return false;
    };
    let is = |arm: &[(KeyOp, usize)], op| matches!(arm, [(found, _)] if *found == op);
    (is(one, KeyOp::Eq) && is(other, KeyOp::IsNull))
        || (is(one, KeyOp::IsNull) && is(other, KeyOp::Eq))
}

/// The conditions of a scan with their values.
fn bounds(scan: &Scan<'_>) -> Vec<Bound> {
    let conditions = scan.access.conditions.iter().zip(&scan.bounds);
    let bound = |(at, values): (&usize, &Vec<Value>)| {
        let condition = &scan.entry.conditions[*at];
        Some(Bound {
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
        self.store.world.trace.wants_rows()
    }

    fn trace_search(
        &mut self,
        cursor: &usize,
        table: &Table,
        condition: Condition,
        read: &[StoredRow<Key>],
    ) {
        if !table.temporary {
            self.trace_scan(*cursor, condition, read);
        }
    }

    fn choose(&mut self, plan: &SourcePlan<'_>) -> Result<Choice, Stop> {
        let store = &*self.store;
        let mut counted = Vec::new();
        let choice = self.run.once(|_| {
            let (choice, tables) = access_path::choose(store, plan);
            counted = tables;
            Ok(Entry::Choice(choice))
        })?;
        for table in counted {
            self.store.world.footprint.read(name::population(table));
        }
        match choice {
            Entry::Choice(choice) => Ok(choice),
            other => panic!("the journal has {other:?} where a choice is asked for"),
        }
    }

    fn open(&mut self, scan: &Scan<'_>) -> Result<usize, Stop> {
        if let Some(entry) = self.run.replay() {
            match entry {
                Entry::Opened(number) => return Ok(number),
                other => panic!("the journal has {other:?} where a scan is opened"),
            }
        }
        let number = self.open_live(scan)?;
        self.run.record(Entry::Opened(number));
        Ok(number)
    }

    fn next(&mut self, cursor: &mut usize) -> Result<Option<Candidate<Key>>, Stop> {
        let entry = match self.run.replay() {
            Some(entry) => entry,
            None => {
                let entry = self.scan_live(*cursor, false)?;
                self.run.record(entry.clone());
                entry
            }
        };
        let width = self.run.scans[*cursor].plan.shape.table.columns.len();
        match entry {
            Entry::Row(row) => Ok(row.map(|(key, row, tentative)| Candidate {
                row: self.stored(width, key, &row),
                tentative,
            })),
            other => panic!("the journal has {other:?} where a row is asked for"),
        }
    }

    fn reject(&mut self, cursor: &mut usize) -> Result<(), Stop> {
        if self.run.replay().is_some() {
            return Ok(());
        }
        let scan = &mut self.run.scans[*cursor];
        self.store
            .scan_reject(self.session, &scan.plan, &mut scan.cursor);
        self.run.record(Entry::Flag(true));
        Ok(())
    }

    fn confirm(&mut self, cursor: &mut usize) -> Result<Option<StoredRow<Key>>, Stop> {
        let entry = match self.run.replay() {
            Some(entry) => entry,
            None => {
                let entry = self.scan_live(*cursor, true)?;
                self.run.record(entry.clone());
                entry
            }
        };
        let width = self.run.scans[*cursor].plan.shape.table.columns.len();
        match entry {
            Entry::Row(row) => Ok(row.map(|(key, row, _)| self.stored(width, key, &row))),
            other => panic!("the journal has {other:?} where a row is confirmed"),
        }
    }

    fn begin_insert(&mut self, rows: usize) {
        self.run.numbers.rows = i64::try_from(rows).unwrap_or(0);
    }

    fn insert(
        &mut self,
        table: &Arc<Table>,
        row: NewRow,
        or: Option<ConflictAction>,
        upserts: &[Upsert],
    ) -> Result<Inserted<Key>, Stop> {
        let shape = self.shape(table);
        // The number that the row gets is drawn once, whatever becomes of the row.
        let complete = match self.run.replay() {
            Some(entry) => entry,
            None => {
                self.join();
                let (row, number) = self.complete(&shape, &row)?;
                let entry = Entry::Inserted(
                    0,
                    number.map_or(0, |n| n as u64),
                    Some((Key([].into()), row)),
                );
                self.run.record(entry.clone());
                entry
            }
        };
        let Entry::Inserted(_, number, Some((_, full))) = complete else {
            panic!("the journal has {complete:?} where a row is completed")
        };
        let fires = or == Some(ConflictAction::Replace) && self.fires_on_delete(table);
        let entry = match fires {
            true => self.replace_with_triggers(table, &shape, &full)?,
            false => self.insert_once(&shape, &full, or, upserts)?,
        };
        let width = table.columns.len();
        let Entry::Inserted(kind, count, row) = entry else {
            panic!("the journal has {entry:?} where a row is inserted")
        };
        self.run.numbers.is_kept = kind < 2;
        if number != 0 && kind < 2 && !std::mem::replace(&mut self.run.has_drawn_id, true) {
            self.run.insert_id = Some(number as i64);
        }
        if kind < 2 {
            self.note_number(table, row.as_ref().map(|(_, row)| row));
        }
        Ok(match (kind, row) {
            (0, Some((key, row))) => Inserted::Done(self.stored(width, key, &row)),
            (1, Some((key, row))) => Inserted::Replaced(self.stored(width, key, &row), count),
            (3, Some((key, row))) => {
                let read = Trace::Read {
                    table: table.id.0,
                    row: Row::clone(&row),
                };
                self.store.world.trace.push(self.session, read);
                Inserted::Conflict(count as usize, self.stored(width, key, &row))
            }
            _ => Inserted::Skipped,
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
        let shape = self.shape(table);
        let _ = changed;
        let entry = match self.run.replay() {
            Some(entry) => entry,
            None => {
                let entry = self.update_live(&shape, row, &new, or)?;
                self.run.record(entry.clone());
                entry
            }
        };
        let width = table.columns.len();
        match entry {
            Entry::Row(row) => {
                if self.facts.duplicates {
                    self.note_number(table, row.as_ref().map(|(_, row, _)| row));
                }
                Ok(row.map(|(key, row, _)| self.stored(width, key, &row)))
            }
            other => panic!("the journal has {other:?} where a row is updated"),
        }
    }

    fn delete(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<Key>,
        ignore: bool,
    ) -> Result<bool, Stop> {
        let shape = self.shape(table);
        let entry = match self.run.replay() {
            Some(entry) => entry,
            None => {
                let entry = self.delete_live(&shape, row, ignore)?;
                self.run.record(entry.clone());
                entry
            }
        };
        match entry {
            Entry::Flag(done) => Ok(done),
            other => panic!("the journal has {other:?} where a row is deleted"),
        }
    }

    fn reread(&mut self, table: &Arc<Table>, row: &StoredRow<Key>) -> Option<StoredRow<Key>> {
        let shape = self.shape(table);
        let entry = match self.run.replay() {
            Some(entry) => entry,
            None => {
                let newest = self.newest(&shape, &row.id);
                let entry = Entry::Row(newest.map(|values| (row.id.clone(), values, false)));
                self.run.record(entry.clone());
                entry
            }
        };
        let width = table.columns.len();
        match entry {
            Entry::Row(row) => row.map(|(key, row, _)| self.stored(width, key, &row)),
            other => panic!("the journal has {other:?} where a row is read again"),
        }
    }

    fn virtual_rows(&mut self, table: &VirtualTable) -> Result<Vec<Row>, Stop> {
        let entry = match self.run.replay() {
            Some(entry) => entry,
            None => {
                if lock_views::is_dictionary(&table.name)
                    && self.store.flavour.dictionary_is_transactional()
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
                        text: &self.run.text,
                    },
                )?;
                self.run.record(Entry::Rows(rows.clone()));
                Entry::Rows(rows)
            }
        };
        match entry {
            Entry::Rows(rows) => Ok(rows),
            other => panic!("the journal has {other:?} where a view is read"),
        }
    }

    fn collect_first(&self, table: &Table, access: &Access, changed: &[usize]) -> bool {
        let shape = self.shape(table);
        let index = shape.stored(access.index);
        let columns = &index.columns;
        changed.iter().any(|column| columns.contains(column))
    }

    fn fire(
        &mut self,
        table: &Arc<Table>,
        firing: Firing,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Result<Option<Vec<Value>>, Stop> {
        self.fire_triggers(table, firing, old, new)
    }

    fn finds_extremes(&self, table: &Table, column: usize) -> bool {
        let mut first = table.indexes.iter().filter_map(|index| index.keys.first());
        self.store.flavour.finds_extremes_backwards()
            || !first.any(|key| key.descending && key.column() == Some(column))
    }

    fn ties(&self) -> Ties {
        self.store.flavour.ties()
    }

    fn writes_by_position(&self) -> bool {
        self.store.flavour.is_mariadb()
    }

    fn position(&self, table: &Arc<Table>, row: &StoredRow<Key>) -> Vec<u8> {
        let shape = self.shape(table);
        row_ref::of_row(&shape, row)
    }
}
