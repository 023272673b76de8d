//! Executes one statement on a database image: reads and writes rows, checks constraints and
//! resolves conflicts.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::key_gap;
use rowlock_engine::interrupt;
use rowlock_engine::server_ids::random;
use rowlock_engine::trace::ScanPredicate;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{
    ConflictAction, ForeignKey, Index, KeyPart, Table, TableId, VirtualTable,
};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::eval::Tuple;
use rowlock_sql_mysql_sqlite::exec::storage::{
    AccessPath, AccessPlan, Candidate, Host, InsertOutcome, NewRow, Scan, SourcePlan, Stop,
    Storage, StoredRow,
};
use rowlock_sql_mysql_sqlite::functions::size::reserve_sqlite_value;
use rowlock_sql_mysql_sqlite::functions::table_function::TableFunction;
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::plan::expr::{Comparison, Expr, HostFunction};
use rowlock_sql_mysql_sqlite::plan::trigger::{Event, Time};
use rowlock_sql_mysql_sqlite::plan::{Upsert, UpsertTarget};
use rowlock_sql_mysql_sqlite::types::Affinity;
use rowlock_sql_mysql_sqlite::value::{as_int_truncated, compare, sqlite_text, truth};

use crate::foreign_key::RowWrites;
use crate::image::{Image, master_rows};
use crate::rows::{KeyDefinition, RowKey, key_hash};
use crate::session::{Counts, Settings};
use crate::tracing::StatementTrace;
use crate::trigger::TriggerContext;
use crate::{foreign_key, optimizer, table_info};

/// The number of milliseconds from Julian day 0 to 1970-01-01.
const EPOCH_JULIAN_MS: i64 = 210_866_760_000_000;

/// The execution context of a statement. It modifies its own image, and the caller decides whether
/// to keep the result.
#[derive(Debug)]
pub(super) struct Exec<'a> {
    pub(super) image: Image,
    pub(super) args: Cow<'a, [Value]>,
    pub(super) now_micros: i64,
    pub(super) settings: Settings,
    pub(super) counts: Counts,
    /// The session that runs the statement, and how many random numbers it has drawn.
    pub(super) drawn: (SessionId, u64),
    /// The conflict resolution of the constraint that failed.
    pub(super) conflict_action: Option<ConflictAction>,
    /// Tables read and written.
    pub(super) reads: BTreeSet<TableId>,
    pub(super) writes: BTreeSet<TableId>,
    pub(super) row_writes: RowWrites,
    /// Whether the statement read the clock.
    pub(super) read_clock: bool,
    /// Whether the statement read `counts`.
    pub(super) read_counts: bool,
    /// The nesting depth of foreign key actions.
    pub(super) depth: u32,
    /// The recorder of row reads and writes, if tracing is enabled.
    pub(super) tracing: Option<StatementTrace>,
    /// The number of rows that the statement has written so far.
    pub(super) rows_written: i64,
    /// Whether new rowids skip values.
    pub(super) has_key_gaps: bool,
    /// The number of random numbers that every session skips.
    pub(super) skipped_draws: u64,
    /// The running triggers, outermost first.
    pub(super) firing: Vec<Arc<str>>,
    /// Whether a trigger ended with `RAISE(IGNORE)`.
    pub(super) ignored: bool,
}

/// A scan: the rowids in scan order, and the current position.
#[derive(Debug)]
pub(super) struct Cursor {
    table: TableId,
    rowids: Vec<i64>,
    at: usize,
}

/// A child table, its foreign key, and the parent columns that the key references.
pub(super) type ChildReference = (Arc<Table>, ForeignKey, Vec<usize>);

impl<'a> Exec<'a> {
    pub(super) fn new(
        image: Image,
        args: &'a [Value],
        now_micros: i64,
        settings: Settings,
        counts: Counts,
        drawn: (SessionId, u64),
    ) -> Exec<'a> {
        Exec {
            image,
            args: Cow::Borrowed(args),
            now_micros,
            settings,
            counts,
            drawn,
            conflict_action: None,
            reads: BTreeSet::new(),
            writes: BTreeSet::new(),
            row_writes: RowWrites::default(),
            read_clock: false,
            read_counts: false,
            depth: 0,
            tracing: None,
            rows_written: 0,
            has_key_gaps: false,
            skipped_draws: 0,
            firing: Vec::new(),
            ignored: false,
        }
    }

    fn read_counts(&mut self) -> Counts {
        self.read_counts = true;
        self.counts
    }

    fn random(&mut self) -> u64 {
        let (session, drawn) = &mut self.drawn;
        *drawn += 1;
        random(*session, *drawn + self.skipped_draws)
    }

    fn random_blob(&mut self, args: &[Value]) -> Result<Value, Stop> {
        // A length below 1 is treated as 1.
        let length = args.first().map_or(0, as_int_truncated).max(1);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        reserve_sqlite_value(length)?;
        let mut bytes = Vec::new();
        while bytes.len() < length {
            limits::work(0)?;
            bytes.extend(self.random().to_be_bytes());
        }
        bytes.truncate(length);
        Ok(Value::Bytes(bytes.into()))
    }

    /// Evaluates an expression on one row.
    pub(super) fn eval_on_row(
        &mut self,
        expr: &Expr,
        row: &Row,
        rowid: i64,
    ) -> Result<Value, Stop> {
        let tuple = Tuple {
            values: Arc::clone(row),
            rowid,
        };
        Executor::new(self, Dialect::Sqlite).value_for_row(expr, tuple)
    }

    /// Returns a row's key in an index, or `None` if a partial index excludes the row.
    pub(super) fn index_keys(
        &mut self,
        index: &Index,
        row: &Row,
        rowid: i64,
    ) -> Result<Option<Vec<Value>>, Stop> {
        if let Some(filter) = &index.filter
            && truth(&self.eval_on_row(filter, row, rowid)?) != Some(true)
        {
            return Ok(None);
        }
        let mut keys = Vec::with_capacity(index.keys.len());
        for key in &index.keys {
            keys.push(match &key.part {
                KeyPart::Column(column) => row[*column].clone(),
                KeyPart::Expr(expr) => self.eval_on_row(expr, row, rowid)?,
            });
        }
        Ok(Some(keys))
    }

    /// Returns the rowids of a table in the order of an access path.
    fn ordered_rowids(&mut self, table: &Table, access: &AccessPath) -> Result<Vec<i64>, Stop> {
        let rows = self.image.data(table.id).to_vec();
        limits::work(rows.len())?;
        let index = match access.index {
            Some(index) => Some(&table.indexes[index]),
            None if table.without_rowid => table.indexes.first(),
            None => None,
        };
        let Some(index) = index else {
            let mut rowids: Vec<i64> = rows.iter().map(|(rowid, _)| *rowid).collect();
            if access.reverse {
                rowids.reverse();
            }
            return Ok(rowids);
        };
        let mut entries = Vec::with_capacity(rows.len());
        for (rowid, row) in &rows {
            if let Some(keys) = self.index_keys(index, row, *rowid)? {
                entries.push((keys, *rowid));
            }
        }
        interrupt::sort_by(&mut entries, &|(a, x), (b, y)| {
            compare_keys(index, a, b).then(x.cmp(y))
        })?;
        if access.reverse {
            entries.reverse();
        }
        Ok(entries.into_iter().map(|(_, rowid)| rowid).collect())
    }

    pub(super) fn stored_row(&self, table: &Table, rowid: i64) -> Option<StoredRow<i64>> {
        let values = Arc::clone(self.image.row(table.id, rowid)?);
        Some(StoredRow {
            id: rowid,
            values,
            rowid: if table.without_rowid { 0 } else { rowid },
        })
    }

    /// Returns the key of a row in the lookup of an index.
    fn lookup_key(&mut self, index: &Index, row: &Row, rowid: i64) -> Result<RowKey, Stop> {
        let had_read_clock = std::mem::take(&mut self.read_clock);
        let had_read_counts = std::mem::take(&mut self.read_counts);
        let keys = self.index_keys(index, row, rowid);
        let is_volatile = self.read_clock || self.read_counts;
        self.read_clock |= had_read_clock;
        self.read_counts |= had_read_counts;
        Ok(match keys? {
            _ if is_volatile => RowKey::Volatile,
            Some(keys) => RowKey::Hash(index_key_hash(&keys)),
            None => RowKey::Absent,
        })
    }

    /// Finds another row with the same key in a unique index.
    pub(super) fn find_duplicate(
        &mut self,
        table: &Table,
        index: &Index,
        row: &Row,
        rowid: i64,
        except: Option<i64>,
    ) -> Result<Option<i64>, Stop> {
        let Some(keys) = self.index_keys(index, row, rowid)? else {
            return Ok(None);
        };
        if keys.iter().any(Value::is_null) && !(table.without_rowid && index.primary) {
            return Ok(None);
        }
        let data = Rc::clone(self.image.data(table.id));
        let definition = KeyDefinition::Index(index.clone());
        let key_of = |rowid, row: &Row| self.lookup_key(index, row, rowid);
        for (other, row) in data.candidates(&definition, index_key_hash(&keys), key_of)? {
            limits::work(0)?;
            if Some(other) != except
                && let Some(theirs) = self.index_keys(index, &row, other)?
                && compare_keys(index, &keys, &theirs) == Ordering::Equal
            {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    /// Returns the next rowid: one more than the current maximum or, with `AUTOINCREMENT`, than the
    /// largest ever used.
    fn next_rowid(&self, table: &Table) -> Result<i64, Stop> {
        let data = self.image.data(table.id);
        let largest = data.rows().last().map_or(0, |(rowid, _)| *rowid);
        let largest = if table.autoincrement {
            largest.max(self.max_used_rowid(table))
        } else {
            largest
        };
        let largest = largest.saturating_add(i64::from(self.has_key_gaps) * key_gap(table.id.0));
        match largest.max(0).checked_add(1) {
            Some(next) if data.rows().is_empty() || largest >= 0 => Ok(next),
            Some(_) => Ok(largest + 1),
            None if table.autoincrement => {
                Err(errors::sqlite(13, "database or disk is full").into())
            }
            None => Err(DbError::unsupported(
                "choosing a random rowid after the maximum rowid",
                None,
            )
            .into()),
        }
    }

    /// Stores a row. `replaced` is the rowid of its previous version, which an update can change.
    fn put_row(&mut self, table: &Table, replaced: Option<i64>, rowid: i64, row: Row) {
        let rows = self.image.data_mut(table.id);
        let old = replaced.and_then(|replaced| rows.remove(replaced));
        self.row_writes.record(table, old.is_some(), Some(rowid));
        if let Some(tracing) = &mut self.tracing {
            tracing.record_write(table, old.as_ref(), Some(&row));
        }
        rows.insert(rowid, row);
        self.writes.insert(table.id);
    }

    fn remove_row(&mut self, table: &Table, rowid: i64) {
        let old = self.image.data_mut(table.id).remove(rowid);
        self.row_writes.record(table, old.is_some(), None);
        if let Some(tracing) = &mut self.tracing {
            tracing.record_write(table, old.as_ref(), None);
        }
        self.writes.insert(table.id);
    }

    /// Resolves a uniqueness conflict. `Ok(true)` means delete the conflicting row, `Ok(false)`
    /// means skip the new row, and `Err` rejects the statement.
    fn on_duplicate(
        &mut self,
        table: &Table,
        index: Option<&Index>,
        or: Option<ConflictAction>,
    ) -> Result<bool, Stop> {
        let declared = index.map_or(ConflictAction::Abort, |index| index.on_conflict);
        match or.unwrap_or(declared) {
            ConflictAction::Ignore => Ok(false),
            ConflictAction::Replace => Ok(true),
            action => Err(self.on_constraint_violation(action, duplicate_error(table, index))),
        }
    }

    /// Deletes a row and applies the foreign key actions.
    pub(super) fn delete_row(&mut self, table: &Arc<Table>, rowid: i64) -> Result<(), Stop> {
        let Some(old) = self.image.row(table.id, rowid).cloned() else {
            return Ok(());
        };
        self.remove_row(table, rowid);
        if self.settings.foreign_keys {
            self.apply_foreign_key_actions(table, &old, None)?;
        }
        Ok(())
    }
}

/// Returns the error for a uniqueness violation. An `index` of `None` means the rowid.
pub(super) fn duplicate_error(table: &Table, index: Option<&Index>) -> DbError {
    let column = |c: usize| format!("{}.{}", table.name, table.columns[c].name);
    match index {
        None => {
            let name = table
                .rowid_alias
                .map_or_else(|| format!("{}.rowid", table.name), column);
            let code = if table.rowid_alias.is_some() {
                1555
            } else {
                2579
            };
            errors::sqlite(code, format!("UNIQUE constraint failed: {name}"))
        }
        Some(index) => {
            let code = if index.primary { 1555 } else { 2067 };
            let columns: Option<Vec<String>> =
                index.keys.iter().map(|k| k.column().map(column)).collect();
            let description = match columns {
                Some(columns) => columns.join(", "),
                None => format!("index '{}'", index.name),
            };
            errors::sqlite(code, format!("UNIQUE constraint failed: {description}"))
        }
    }
}

/// Returns the hash of a key. Keys that [`compare_keys`] finds equal have the same hash.
fn index_key_hash(keys: &[Value]) -> u64 {
    key_hash(keys.iter().map(|value| (value, Affinity::Blob)))
}

/// Compares two keys of an index.
fn compare_keys(index: &Index, a: &[Value], b: &[Value]) -> Ordering {
    for (key, (a, b)) in index.keys.iter().zip(a.iter().zip(b)) {
        let by = Comparison::StorageClass {
            left: None,
            right: None,
            collation: key.collation,
        };
        let ordering = compare(by, a, b);
        let ordering = if key.descending {
            ordering.reverse()
        } else {
            ordering
        };
        if ordering != Ordering::Equal {
            return ordering;
        }
    }
    Ordering::Equal
}

impl Host for Exec<'_> {
    fn param(&self, index: usize) -> Result<Value, Stop> {
        // An unbound parameter is NULL.
        Ok(self.args.get(index).cloned().unwrap_or(Value::Null))
    }

    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop> {
        Ok(match function {
            HostFunction::Raise(action) => {
                self.ignored = action == ConflictAction::Ignore;
                let message = args.first().map(sqlite_text).unwrap_or_default();
                // `SQLITE_CONSTRAINT_TRIGGER`.
                return Err(self.on_constraint_violation(action, errors::sqlite(1811, &*message)));
            }
            HostFunction::JulianNow => {
                self.read_clock = true;
                Value::Int(EPOCH_JULIAN_MS + self.now_micros.div_euclid(1_000))
            }
            HostFunction::LastInsertId => Value::Int(self.read_counts().last_insert_rowid),
            HostFunction::RowCount => Value::Int(self.read_counts().changes),
            HostFunction::TotalChanges => Value::Int(self.read_counts().total_changes),
            HostFunction::Version => Value::text(crate::VERSION),
            HostFunction::RandomInteger => Value::Int(self.random().cast_signed()),
            HostFunction::RandomBlob => self.random_blob(args)?,
            other => {
                return Err(DbError::unsupported(format!("the function {other:?}"), None).into());
            }
        })
    }

    fn user_variable(&mut self, _name: &str) -> Value {
        Value::Null
    }

    fn set_user_variable(&mut self, _name: &str, _value: Value) {}

    fn system_variable(&mut self, name: &str, _global: bool) -> Result<Value, Stop> {
        Err(DbError::unsupported(format!("the variable {name}"), None).into())
    }

    fn warn(&mut self, _code: u16, _message: String) {}

    fn is_strict(&self) -> bool {
        true
    }
}

impl Storage for Exec<'_> {
    type RowId = i64;
    type Cursor = Cursor;

    fn is_traced(&self) -> bool {
        self.tracing.is_some()
    }

    fn trace_scan(
        &mut self,
        _: &Cursor,
        table: &Table,
        condition: ScanPredicate,
        read: &[StoredRow<i64>],
    ) {
        if let Some(tracing) = &mut self.tracing {
            tracing.record_scan(table, condition, read);
        }
    }

    fn choose(&mut self, plan: &SourcePlan<'_>) -> Result<AccessPlan, Stop> {
        // The plan depends only on the statement, because row counts are unknown without `ANALYZE`.
        let chosen = plan.source.path_cache.get_or_choose(plan, 0, || {
            optimizer::choose_plan(plan).map(|choice| (choice, Vec::new()))
        });
        Ok(chosen?.0)
    }

    fn open(&mut self, scan: &Scan<'_>) -> Result<Cursor, Stop> {
        self.reads.insert(scan.table.id);
        // A rowid lookup finds at most one row and needs no sort.
        let by_rowid = scan.access.index.is_none() && !scan.table.without_rowid;
        if by_rowid
            && let (Some(condition), Some(values)) =
                (scan.access.conditions.first(), scan.bounds.first())
            && scan.entry.conditions[*condition].op
                == rowlock_sql_mysql_sqlite::plan::query::KeyOp::Eq
            && let [Value::Int(rowid)] = values[..]
        {
            return Ok(Cursor {
                table: scan.table.id,
                rowids: vec![rowid],
                at: 0,
            });
        }
        Ok(Cursor {
            table: scan.table.id,
            rowids: self.ordered_rowids(scan.table, scan.access)?,
            at: 0,
        })
    }

    fn next(&mut self, cursor: &mut Cursor) -> Result<Option<Candidate<i64>>, Stop> {
        while let Some(rowid) = cursor.rowids.get(cursor.at).copied() {
            cursor.at += 1;
            if let Some(values) = self.image.row(cursor.table, rowid) {
                return Ok(Some(Candidate {
                    row: StoredRow {
                        id: rowid,
                        values: Arc::clone(values),
                        rowid,
                    },
                    tentative: false,
                }));
            }
        }
        Ok(None)
    }

    fn reject(&mut self, _cursor: &mut Cursor) -> Result<(), Stop> {
        Ok(())
    }

    fn confirm(&mut self, _cursor: &mut Cursor) -> Result<Option<StoredRow<i64>>, Stop> {
        panic!("no candidate is tentative")
    }

    fn insert(
        &mut self,
        table: &Arc<Table>,
        row: NewRow,
        or: Option<ConflictAction>,
        upserts: &[Upsert],
    ) -> Result<InsertOutcome<i64>, Stop> {
        self.check_parent_keys(table)?;
        let explicit_rowid = row.rowid.filter(|_| !table.without_rowid);
        let mut rowid = match explicit_rowid {
            Some(rowid) => rowid,
            None => self.next_rowid(table)?,
        };
        let mut values = row.values;
        if let Some(alias) = table.rowid_alias {
            values[alias] = Value::Int(rowid);
        }
        if !self.image.schema.triggers.is_empty() {
            let firing = TriggerContext {
                time: Time::Before,
                event: Event::Insert,
                // A rowid that has not been assigned yet appears as -1.
                new: Some((&values, explicit_rowid.unwrap_or(-1))),
                old: None,
                changed: &[],
                or,
            };
            if !self.fire(table, &firing)? {
                return Ok(InsertOutcome::Skipped);
            }
            if explicit_rowid.is_none() {
                // A trigger may have inserted into this table.
                rowid = self.next_rowid(table)?;
                if let Some(alias) = table.rowid_alias {
                    values[alias] = Value::Int(rowid);
                }
            }
        }
        let values: Row = values.into();
        let handler = |index: Option<usize>| upserts.iter().position(|u| u.target.handles(index));
        let mut replaced = 0;
        // The targets of ON CONFLICT clauses are checked first, in clause order.
        for upsert in upserts {
            let UpsertTarget::Index(number) = upsert.target else {
                break;
            };
            let index = &table.indexes[number];
            let found = self.find_duplicate(table, index, &values, rowid, None)?;
            if let Some(existing) = found.and_then(|other| self.stored_row(table, other))
                && let Some(clause) = handler(Some(number))
            {
                return Ok(InsertOutcome::Conflict(clause, existing));
            }
        }
        if explicit_rowid.is_some()
            && let Some(existing) = self.stored_row(table, rowid)
        {
            if let Some(clause) = handler(None) {
                return Ok(InsertOutcome::Conflict(clause, existing));
            }
            if self.on_duplicate(table, None, or)? {
                self.delete_row(table, rowid)?;
                replaced += 1;
            } else {
                return Ok(InsertOutcome::Skipped);
            }
        }
        for (number, index) in check_order(table, or) {
            let Some(other) = self.find_duplicate(table, index, &values, rowid, Some(rowid))?
            else {
                continue;
            };
            if let (Some(clause), Some(existing)) =
                (handler(Some(number)), self.stored_row(table, other))
            {
                return Ok(InsertOutcome::Conflict(clause, existing));
            }
            if self.on_duplicate(table, Some(index), or)? {
                self.delete_row(table, other)?;
                replaced += 1;
            } else {
                // The rowid is consumed although the row is not inserted.
                self.record_rowid(table, rowid);
                return Ok(InsertOutcome::Skipped);
            }
        }
        self.put_row(table, None, rowid, Arc::clone(&values));
        self.record_rowid(table, rowid);
        self.rows_written += 1;
        if !table.without_rowid {
            self.counts.last_insert_rowid = rowid;
        }
        let inserted = self.stored_row(table, rowid);
        self.after_write(table, (&values, rowid), None, &[], or)?;
        let Some(stored) = inserted else {
            panic!("a row is gone right after it was inserted")
        };
        Ok(match replaced {
            0 => InsertOutcome::Done(stored),
            count => InsertOutcome::Replaced(stored, count),
        })
    }

    fn update(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<i64>,
        new: NewRow,
        changed: &[usize],
        or: Option<ConflictAction>,
    ) -> Result<Option<StoredRow<i64>>, Stop> {
        if table
            .foreign_keys
            .iter()
            .any(|key| key.columns.iter().any(|c| changed.contains(c)))
        {
            self.check_parent_keys(table)?;
        }
        let Some(new) = self.before_update(table, row, new, changed, or)? else {
            return Ok(None);
        };
        let rowid = if table.without_rowid {
            row.id
        } else {
            new.rowid.unwrap_or(row.id)
        };
        let values: Row = new.values.into();
        if rowid != row.id && self.image.row(table.id, rowid).is_some() {
            if self.on_duplicate(table, None, or)? {
                self.delete_row(table, rowid)?;
            } else {
                return Ok(None);
            }
        }
        for (_, index) in check_order(table, or) {
            let Some(other) = self.find_duplicate(table, index, &values, rowid, Some(row.id))?
            else {
                continue;
            };
            if self.on_duplicate(table, Some(index), or)? {
                self.delete_row(table, other)?;
            } else {
                return Ok(None);
            }
        }
        let Some(old) = self.image.row(table.id, row.id).cloned() else {
            return Ok(None);
        };
        if old == values && rowid == row.id && writes_no_pages(table, changed) {
            // Identical bytes are not rewritten, so the transaction stays clean.
            return Ok(self.stored_row(table, rowid));
        }
        self.rows_written += 1;
        self.put_row(table, Some(row.id), rowid, Arc::clone(&values));
        if self.settings.foreign_keys {
            self.apply_foreign_key_actions(table, &old, Some(&values))?;
        }
        let updated = self.stored_row(table, rowid);
        let before = Some((&old, row.id));
        self.after_write(table, (&values, rowid), before, changed, or)?;
        Ok(updated)
    }

    fn delete(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<i64>,
        _ignore: bool,
    ) -> Result<bool, Stop> {
        self.delete_with_triggers(table, row.id)
    }

    fn reread(&mut self, table: &Arc<Table>, row: &StoredRow<i64>) -> Option<StoredRow<i64>> {
        self.stored_row(table, row.id)
    }

    fn virtual_rows(&mut self, table: &VirtualTable) -> Result<Vec<Row>, Stop> {
        let name = &table.name;
        master_rows(&self.image.schema, name)
            .ok_or_else(|| DbError::unsupported(format!("the table {name}"), None).into())
    }

    fn function_rows(&mut self, function: TableFunction, args: &[Value]) -> Result<Vec<Row>, Stop> {
        let name = args.first().map(sqlite_text);
        if function == TableFunction::ForeignKeyCheck {
            return foreign_key::foreign_key_check(&self.image, name.as_deref());
        }
        Ok(match name {
            Some(name) => table_info::rows(&self.image.schema, function, &name),
            None => Vec::new(),
        })
    }

    fn on_constraint_violation(&mut self, action: ConflictAction, error: DbError) -> Stop {
        self.conflict_action = Some(action);
        error.into()
    }

    fn must_collect_first(&self, _table: &Table, _access: &AccessPath, _changed: &[usize]) -> bool {
        true
    }
}

/// Returns whether an update that changes no value writes no page. A rowid table's record is
/// compared with the old one, but the entries of an index on an assigned column are always deleted
/// and reinserted.
fn writes_no_pages(table: &Table, changed: &[usize]) -> bool {
    let touches = |index: &Index| {
        index.filter.is_some()
            || index
                .keys
                .iter()
                .any(|key| key.column().is_none_or(|column| changed.contains(&column)))
    };
    !table.without_rowid && !table.indexes.iter().any(touches)
}

/// Returns the unique indexes in the order in which they are checked: newest first, with `REPLACE`
/// indexes last.
fn check_order(table: &Table, or: Option<ConflictAction>) -> Vec<(usize, &Index)> {
    let mut order: Vec<(usize, &Index)> = table
        .indexes
        .iter()
        .enumerate()
        .filter(|(_, index)| index.unique)
        .collect();
    order.reverse();
    order.sort_by_key(|(_, index)| or.unwrap_or(index.on_conflict) == ConflictAction::Replace);
    order
}
