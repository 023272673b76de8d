//! The interface that a storage engine implements for the executor.
//!
//! # Protocol
//!
//! Before a `SELECT`, `UPDATE` or `DELETE` reads its tables, the executor calls [`Storage::choose`]
//! once per execution of its [`Source`] to get the join order and each entry's access path. Then,
//! for every entry and every combination of rows from the entries before it:
//!
//! ```text
//! cursor = open(scan)                        bounds are evaluated
//! loop {
//!     candidate = next(cursor)?              locked as the scan specifies, or tentative
//!     evaluate the conjuncts that are decidable now on the candidate
//!     if they fail: reject(cursor)           READ COMMITTED releases the lock here
//!     else if tentative:
//!         row = confirm(cursor)?             locks, may wait; returns the latest version
//!         evaluate the conjuncts again on that row
//!     pass the row to the next step
//! }
//! ```
//!
//! A candidate is *tentative* when the engine returns a version that it has not locked: InnoDB's
//! semi-consistent read returns the last committed version of a row that another transaction has
//! locked. When the executor stops early ([`LIMIT`], `EXISTS`), it does not call `next` again, so
//! no further rows are locked.
//!
//! # Waiting
//!
//! Any call may return [`Stop::Wait`]. The executor then returns immediately without making further
//! calls, and the engine runs the same plan again when the wait ends. The executor is
//! deterministic: it makes the same calls with the same arguments as long as it receives the same
//! results. An engine that journals a statement's results (including those of [`Host`] calls) can
//! therefore replay the repeated calls from the journal and resume real execution where it stopped.
//!
//! [`LIMIT`]: crate::plan::query::Query::limit

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use rowlock_engine::trace::ScanPredicate;
use rowlock_model::{DbError, Row, Value};

use crate::catalog::{ConflictAction, Table, VirtualTable};
use crate::functions::table_function::TableFunction;
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::program::TriggerTiming;
use crate::plan::query::{Cte, LockClause, RangeEntry, SortKey, Source};
use crate::plan::{Upsert, UpsertTarget};

/// The reason that a statement stopped before completing.
#[derive(Clone, Debug, PartialEq)]
pub enum Stop {
    /// The statement must wait. The engine tracks the cause.
    Wait,
    /// The statement failed. The engine decides how much to roll back.
    Error(Box<DbError>),
}

impl From<DbError> for Stop {
    fn from(error: DbError) -> Stop {
        Stop::Error(Box::new(error))
    }
}

/// A row of a stored table.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredRow<R> {
    /// The engine's identifier for the row.
    pub id: R,
    /// The values, one per column.
    pub values: Row,
    /// The rowid (SQLite), or 0 if there is none.
    pub rowid: i64,
}

/// A row returned by a scan.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate<R> {
    /// The row.
    pub row: StoredRow<R>,
    /// Whether the row is not locked yet; see the protocol in [the module](self).
    pub tentative: bool,
}

/// How a statement uses the rows of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// A query, or an entry that is only read.
    Read,
    /// `UPDATE` of the entry.
    Update,
    /// `DELETE` from the entry.
    Delete,
}

/// The context in which a source is read. It determines the locks for entries without a locking
/// clause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReadContext {
    /// Inside a data-modifying statement: its own source, or one of its subqueries.
    pub in_write: bool,
    /// Inside `SET @x = (SELECT ..)` or another non-query statement.
    pub in_set: bool,
    /// The nesting depth in subqueries and derived tables.
    pub depth: u32,
}

/// The input to access path selection for a source.
#[derive(Clone, Copy, Debug)]
pub struct SourcePlan<'p> {
    /// The source.
    pub source: &'p Source,
    /// How each entry is used.
    pub purposes: &'p [Purpose],
    /// For each entry and each of its [`RangeEntry::conditions`]: the values of the operands, if
    /// the condition is constant.
    pub constants: &'p [Vec<Option<Vec<Value>>>],
    /// The `ORDER BY` keys, if no grouping, `DISTINCT` or window function intervenes. Keys on a
    /// [`crate::plan::query::SortBy::Target`] are resolved to their expressions.
    pub order: &'p [SortKey],
    /// `LIMIT` plus `OFFSET`, if later rows are not needed and nothing but sorting intervenes.
    pub limit: Option<u64>,
    /// The common table expressions and derived tables that the source's query defines.
    pub with: &'p [Cte],
    /// Whether the order in which rows arrive can affect the result.
    pub exposes_row_order: bool,
    /// The read context.
    pub read_context: ReadContext,
}

/// The join order and access paths chosen for a source.
#[derive(Clone, Debug, PartialEq)]
pub struct AccessPlan {
    /// The join order, listing each entry once. Entries on the inner side of an outer join must
    /// come after those on its outer side.
    pub order: Vec<usize>,
    /// The access path of each entry, by range-table position. Ignored for entries that are not
    /// stored tables.
    pub access: Vec<AccessPath>,
    /// Whether rows arrive in the order of [`SourcePlan::order`], so that no sort is needed and
    /// reading can stop at the limit.
    pub sorted: bool,
    /// Whether the predicates are contradictory ("Impossible WHERE"), so that no table is read.
    pub impossible: bool,
    /// How the entries and their subqueries are combined.
    pub method: JoinMethod,
}

/// The algorithm that combines the rows of a source's entries and `IN` subqueries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum JoinMethod {
    /// Nested loops. An uncorrelated subquery runs once, when it is first needed.
    #[default]
    NestedLoop,
    /// All rows of the first entry are read before the next entry is, as in a hash join or a block
    /// nested-loop join.
    Buffered,
    /// Nested loops in which an `IN` subquery runs for each row, as its
    /// [`probe`](crate::plan::query::KeyCondition::probe).
    SubqueryPerRow,
}

/// The access path for a stored table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessPath {
    /// The index to scan: a position in [`Table::indexes`], or `None` for SQLite's rowid tree or a
    /// hidden clustered index.
    pub index: Option<usize>,
    /// The conditions that bound the scan: positions in [`RangeEntry::conditions`]. Empty for a
    /// scan of the whole index.
    pub conditions: Vec<usize>,
    /// Whether the scan runs backward.
    pub reverse: bool,
    /// Whether each row is also looked up in the clustered index. False for a covering index.
    pub lookup: bool,
    /// Whether the sort order relies on the clustered key columns appended to the index.
    pub uses_index_extension: bool,
    /// For an index merge: the index for each disjunct of the only condition in `conditions`
    /// ([`KeyCondition::union`](crate::plan::query::KeyCondition::union)), or else the indexes to
    /// intersect, in the order in which they are read. Empty for any other path.
    pub merge_indexes: Vec<Option<usize>>,
}

impl AccessPath {
    /// Returns a full table scan, in table order.
    pub fn full_scan() -> AccessPath {
        AccessPath {
            index: None,
            conditions: Vec::new(),
            reverse: false,
            lookup: true,
            uses_index_extension: false,
            merge_indexes: Vec::new(),
        }
    }
}

/// A scan about to be opened.
#[derive(Debug)]
pub struct Scan<'p> {
    /// The entry in the range table.
    pub entry: &'p RangeEntry,
    /// The entry's position in the range table.
    pub number: usize,
    /// The table.
    pub table: &'p Arc<Table>,
    /// The access path that [`Storage::choose`] selected.
    pub access: &'p AccessPath,
    /// The values of the operands of each condition in [`AccessPath::conditions`]; a NULL operand
    /// of a comparison other than [`crate::plan::query::KeyOp::Is`] matches nothing.
    pub bounds: Vec<Vec<Value>>,
    /// How the rows are used.
    pub purpose: Purpose,
    /// The locking clause that covers it.
    pub lock: Option<LockClause>,
    /// For an `UPDATE` or `DELETE`, whether the rows are read in order to be sorted. Without a
    /// `LIMIT` or a range, such a statement sorts even if an index has the order.
    pub feeds_sort: bool,
    /// Whether the source has other entries.
    pub is_joined: bool,
    /// Whether the entry comes first in the join order.
    pub is_outermost: bool,
    /// Whether all entries before this one in the join order are read by constant unique keys.
    pub follows_constant_rows: bool,
    /// The read context.
    pub read_context: ReadContext,
}

/// The outcome of inserting a row.
#[derive(Clone, Debug, PartialEq)]
pub enum InsertOutcome<R> {
    /// The row was inserted. Holds the stored values, including any auto-increment value.
    Done(StoredRow<R>),
    /// The row violated a constraint and was skipped, as the conflict action requires.
    Skipped,
    /// The row was inserted after deleting conflicting rows. Also holds the number of deleted rows.
    Replaced(StoredRow<R>, u64),
    /// The row has a duplicate in a unique index, and an upsert clause handles it. Holds the
    /// clause's index and the conflicting row, which is locked.
    Conflict(usize, StoredRow<R>),
}

/// A row to be inserted.
#[derive(Clone, Debug)]
pub struct NewRow {
    /// The values, converted to the column types. NULL in an auto-increment column requests a
    /// generated value.
    pub values: Vec<Value>,
    /// The explicitly requested rowid (SQLite).
    pub rowid: Option<i64>,
}

/// Row access, as implemented by a storage engine.
pub trait Storage: Host {
    /// Identifies a stored row.
    type RowId: Clone + Debug + Eq + Hash;
    /// The position of a scan.
    type Cursor: Debug;

    /// Returns whether reads are being traced.
    fn is_traced(&self) -> bool {
        false
    }

    /// Like [`Host::call`], for a function without side effects whose value only the trace needs.
    /// A statement may be traced in one step and not in the next, so the call must not change how
    /// the statement continues.
    ///
    /// # Errors
    /// Fails if the server does not have the function.
    fn call_for_trace(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop> {
        self.call(function, args)
    }

    /// Like [`call_for_trace`](Self::call_for_trace), for the value of a user variable.
    fn user_variable_for_trace(&mut self, name: &str) -> Value {
        self.user_variable(name)
    }

    /// Records a scan that has finished or must wait, with its predicate and the returned rows that
    /// count as read.
    fn trace_scan(
        &mut self,
        _: &Self::Cursor,
        _: &Table,
        _: ScanPredicate,
        _read: &[StoredRow<Self::RowId>],
    ) {
    }

    /// Chooses the join order and access paths for a source.
    ///
    /// # Errors
    /// Returns the server's error for an index hint that cannot be honored.
    fn choose(&mut self, plan: &SourcePlan<'_>) -> Result<AccessPlan, Stop>;

    /// Opens a scan.
    ///
    /// # Errors
    /// Returns the server's error, or a wait.
    fn open(&mut self, scan: &Scan<'_>) -> Result<Self::Cursor, Stop>;

    /// Returns the next row of a scan.
    ///
    /// # Errors
    /// Returns the server's error, or a wait.
    fn next(&mut self, cursor: &mut Self::Cursor) -> Result<Option<Candidate<Self::RowId>>, Stop>;

    /// Reports that the last candidate from `next` did not satisfy the predicates.
    ///
    /// # Errors
    /// Returns the server's error.
    fn reject(&mut self, cursor: &mut Self::Cursor) -> Result<(), Stop>;

    /// Locks the last tentative candidate from `next`, which satisfied the predicates. Returns
    /// `None` if the row has been deleted.
    ///
    /// # Errors
    /// Returns the server's error, or a wait.
    fn confirm(
        &mut self,
        cursor: &mut Self::Cursor,
    ) -> Result<Option<StoredRow<Self::RowId>>, Stop>;

    /// Announces an `INSERT` with `rows` rows in its `VALUES` list.
    fn begin_insert(&mut self, rows: usize) {
        let _ = rows;
    }

    /// Inserts a row. `or` is the statement's conflict action, and `upserts` are its upsert clauses
    /// in order.
    ///
    /// # Errors
    /// Returns a constraint violation, or a wait.
    fn insert(
        &mut self,
        table: &Arc<Table>,
        row: NewRow,
        or: Option<ConflictAction>,
        upserts: &[Upsert],
    ) -> Result<InsertOutcome<Self::RowId>, Stop>;

    /// Updates a row. `changed` lists the assigned columns; a rowid change is passed in
    /// `new.rowid`. Returns `None` if the row violates a constraint and the conflict action skips
    /// it.
    ///
    /// # Errors
    /// Returns a constraint violation, or a wait.
    fn update(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<Self::RowId>,
        new: NewRow,
        changed: &[usize],
        or: Option<ConflictAction>,
    ) -> Result<Option<StoredRow<Self::RowId>>, Stop>;

    /// Deletes a row. Returns `false` if a constraint prevents it and `ignore` is set.
    ///
    /// # Errors
    /// Returns a constraint violation, or a wait.
    fn delete(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<Self::RowId>,
        ignore: bool,
    ) -> Result<bool, Stop>;

    /// Returns the latest version of a row that this statement may have changed since reading it,
    /// or `None` if it was deleted.
    fn reread(
        &mut self,
        table: &Arc<Table>,
        row: &StoredRow<Self::RowId>,
    ) -> Option<StoredRow<Self::RowId>>;

    /// Returns all rows of a virtual table.
    ///
    /// # Errors
    /// Returns `unsupported` if the table is not modeled.
    fn virtual_rows(&mut self, table: &VirtualTable) -> Result<Vec<Row>, Stop>;

    /// Returns the rows of a table-valued function that describes the schema.
    ///
    /// # Errors
    /// Returns `unsupported` if the function is not modeled.
    fn function_rows(&mut self, function: TableFunction, _: &[Value]) -> Result<Vec<Row>, Stop> {
        Err(DbError::unsupported(format!("the function {function:?} in FROM"), None).into())
    }

    /// Reports a constraint violation with the given conflict action, and returns the statement's
    /// outcome. SQLite uses the action to decide how much to roll back.
    fn on_constraint_violation(&mut self, _action: ConflictAction, error: DbError) -> Stop {
        error.into()
    }

    /// Returns whether an update or delete on `table` must collect all rows before modifying any,
    /// because the change moves rows within the scanned index. `changed` lists the assigned
    /// columns.
    fn must_collect_first(&self, table: &Table, access: &AccessPath, changed: &[usize]) -> bool;

    /// Fires a table's triggers for one row change. Returns the new row as modified by `BEFORE`
    /// triggers, if there are any.
    ///
    /// # Errors
    /// Returns an error or a wait from the triggers' statements.
    fn fire_triggers(
        &mut self,
        table: &Arc<Table>,
        timing: TriggerTiming,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Result<Option<Vec<Value>>, Stop> {
        let _ = (table, timing, old, new);
        Ok(None)
    }

    /// Returns whether `MIN` and `MAX` of a column are read from one end of an index, if a suitable
    /// index exists.
    fn optimizes_min_max(&self, table: &Table, column: usize) -> bool {
        let _ = (table, column);
        true
    }

    /// Returns whether a single-table `UPDATE` or `DELETE` tests this predicate, which contains a
    /// subquery, only after it has locked a row, even if the predicate does not depend on the row.
    /// `is_lookup` means that the write finds its row by a unique key, without `ORDER BY` or `LIMIT`.
    fn defers_subquery_of_write(&self, _predicate: &Expr, _is_lookup: bool) -> bool {
        false
    }

    /// Returns how a single-table `ORDER BY .. LIMIT` query orders ties.
    fn tie_order(&self) -> TieOrder {
        TieOrder::ScanOrder
    }

    /// Returns the order of ties that replaces the server's usual one in the running statement.
    fn tie_override(&self) -> Option<TieOverride> {
        None
    }

    /// Reports that a sort of the running statement would have had a different result with `ties`.
    fn note_tie_dependence(&mut self, _ties: TieOverride) {}

    /// Reports that a limit of the running statement would have kept other rows with an order of ties
    /// that is neither the usual one nor a [`TieOverride`].
    fn note_unexplored_ties(&mut self) {}

    /// Returns whether an update or delete with `ORDER BY .. LIMIT` breaks ties by
    /// [`Storage::position`].
    fn breaks_write_ties_by_position(&self) -> bool {
        false
    }

    /// Returns a row's position as the bytes that the sort compares.
    fn position(&self, _table: &Arc<Table>, _row: &StoredRow<Self::RowId>) -> Vec<u8> {
        Vec::new()
    }
}

/// The order in which a top-N sort returns rows with equal keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TieOrder {
    /// The order in which the scan found them.
    #[default]
    ScanOrder,
    /// The rows that the priority queue keeps, in slot order (MariaDB 10.11).
    Queue,
    /// The rows that the priority queue keeps, ordered by [`Storage::position`] (MariaDB 11.8).
    QueueByPosition,
}

/// An order of rows with equal sort keys that SQL permits, whatever the server usually does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TieOverride {
    /// The order in which the scan found them.
    ScanOrder,
    /// The opposite order.
    Reversed,
    /// The order of the scan, except that the ties which a limit divides begin this many rows later, and
    /// wrap around.
    Rotated(usize),
}

impl TieOverride {
    /// The greatest rotation that is tried. Each rotation costs a search.
    pub const ROTATION_MAX: usize = 8;
}

/// The session and server state that expressions can access.
pub trait Host {
    /// Returns the value of a `?` placeholder, numbered from 0.
    ///
    /// # Errors
    /// Fails if the parameter is missing.
    fn param(&self, index: usize) -> Result<Value, Stop>;

    /// Calls a function that the engine implements.
    ///
    /// # Errors
    /// Returns the function's error, or a wait.
    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop>;

    /// Calls a stored function.
    ///
    /// # Errors
    /// Returns an error or a wait from the function's statements.
    fn call_user_function(&mut self, name: &str, args: &[Value]) -> Result<Value, Stop> {
        let _ = args;
        Err(DbError::unsupported(
            format!("calling the stored function {name} in this context"),
            None,
        )
        .into())
    }

    /// Reads `@name`.
    fn user_variable(&mut self, name: &str) -> Value;

    /// Assigns `@name := value`.
    fn set_user_variable(&mut self, name: &str, value: Value);

    /// Reads `@@name`.
    ///
    /// # Errors
    /// Fails if the variable does not exist.
    fn system_variable(&mut self, name: &str, global: bool) -> Result<Value, Stop>;

    /// Adds a warning to the statement (MySQL). Other engines ignore it.
    fn warn(&mut self, code: u16, message: String);

    /// Returns the name of the database that holds the tables, for messages.
    fn database_name(&self) -> &str {
        "main"
    }

    /// Returns whether storing an invalid value is an error (MySQL's strict mode, without
    /// `IGNORE`).
    fn is_strict(&self) -> bool;

    /// Returns the session settings that affect the values of expressions.
    fn eval_settings(&self) -> EvalSettings {
        EvalSettings::default()
    }
}

/// The MySQL session settings that affect the values of expressions. SQLite uses the defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvalSettings {
    /// The offset of `time_zone` from UTC, in microseconds. Positive east of Greenwich.
    pub utc_offset_micros: i64,
    /// `group_concat_max_len`, in bytes.
    pub group_concat_limit: Option<usize>,
    /// `max_allowed_packet`, which bounds the result of a string function, in bytes.
    pub max_packet_bytes: Option<usize>,
    /// Whether a truncated result fails the statement, as it does in a write in strict mode.
    pub rejects_truncation: bool,
    /// Whether a division by zero fails the statement (`ERROR_FOR_DIVISION_BY_ZERO`).
    pub rejects_division_by_zero: bool,
    /// Whether the SQL mode includes both `NO_ZERO_DATE` and `NO_ZERO_IN_DATE`.
    pub rejects_zero_dates: bool,
    /// Whether the range of `TIMESTAMP` ends in 2106 rather than in 2038.
    pub has_wide_timestamps: bool,
}

impl UpsertTarget {
    /// Returns whether a clause with this target handles a duplicate in `index`, where `None` means
    /// the rowid.
    pub fn handles(self, index: Option<usize>) -> bool {
        match self {
            UpsertTarget::Any => true,
            UpsertTarget::Index(mine) => index == Some(mine),
            UpsertTarget::Rowid => index.is_none(),
        }
    }
}
