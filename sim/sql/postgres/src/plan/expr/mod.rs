//! Bound expressions, and the trait through which they access the server.
//!
//! Names, types and operators are already resolved, so an expression describes only the
//! computation. Evaluation ([`eval()`], [`test()`]) reads rows through a [`Scope`] and calls a
//! [`Host`] for anything that is not a pure function of those rows.

use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};

use crate::plan::catalog::EnumType;
use crate::plan::query::{SortKey, SubPlan};
use crate::plan::routine::Routine;
use crate::plan::types::composite::RowType;
use crate::plan::types::{Modifier, Type};

pub mod aggregate;
pub mod catalog;
pub mod compare;
mod eval;
mod format;
pub mod function;
pub mod json;
mod number;
mod pattern;
mod temporal;
mod text;

pub use aggregate::Accumulator;
pub use eval::{eval, test, too_many_rows};
pub use function::Function;

/// A bound expression. The binder knows its type, which is not stored here.
#[derive(Clone, Debug, PartialEq)]
pub enum Expr {
    /// A constant.
    Const(Value),
    /// A parameter, by zero-based index: `$1` is 0.
    Param(usize),
    /// A column of a range-table entry. An entry that an outer join null-extended reads as NULL.
    Column {
        /// The number of query levels up; 0 is the expression's own level.
        level: u32,
        /// The range-table entry at that level.
        entry: u32,
        /// The column.
        column: u32,
    },
    /// A system column of a stored table's row.
    System {
        /// The number of query levels up.
        level: u32,
        /// The range-table entry.
        entry: u32,
        /// The system column.
        column: SystemColumn,
    },
    /// A grouping key or aggregate of a query level.
    Group {
        /// The number of query levels up.
        level: u32,
        /// The position among the grouping keys, which are followed by the aggregates.
        index: u32,
    },
    /// The value of a window function of this level.
    Window(u32),
    /// Three-valued AND; stops at the first false.
    And(Vec<Expr>),
    /// Three-valued OR; stops at the first true.
    Or(Vec<Expr>),
    /// Three-valued NOT.
    Not(Box<Expr>),
    /// A comparison of two values of one type.
    Compare {
        /// The operator.
        op: Compare,
        /// How values of the type are compared.
        by: Comparison,
        /// The left and right operands.
        sides: Box<(Expr, Expr)>,
    },
    /// `(a, b) op (c, d)`, compared lexicographically as the SQL standard specifies.
    CompareRows {
        /// The operator.
        op: Compare,
        /// The fields, left and right, and how each pair is compared.
        fields: Vec<(Expr, Expr, Comparison)>,
    },
    /// `IS [NOT] DISTINCT FROM`.
    Distinct {
        /// True for `IS DISTINCT FROM`, false for `IS NOT DISTINCT FROM`.
        distinct: bool,
        /// How values of the type are compared.
        by: Comparison,
        /// The left and right operands.
        sides: Box<(Expr, Expr)>,
    },
    /// `IS [NOT] NULL`.
    IsNull {
        /// The operand.
        expr: Box<Expr>,
        /// `NOT`.
        negated: bool,
    },
    /// `IS [NOT] TRUE`, `FALSE`; `UNKNOWN` is [`Expr::IsNull`].
    IsBool {
        /// The operand.
        expr: Box<Expr>,
        /// The truth value to test for.
        value: bool,
        /// `NOT`.
        negated: bool,
    },
    /// `CASE`. The binder rewrites a simple `CASE` into comparisons with a shared operand.
    Case {
        /// Conditions and results.
        branches: Vec<(Expr, Expr)>,
        /// `ELSE`.
        otherwise: Box<Expr>,
    },
    /// `COALESCE`.
    Coalesce(Vec<Expr>),
    /// `NULLIF`.
    NullIf {
        /// How the operands are compared.
        by: Comparison,
        /// The first and second arguments.
        sides: Box<(Expr, Expr)>,
    },
    /// `GREATEST`, `LEAST`.
    MinMax {
        /// True for `GREATEST`, false for `LEAST`.
        greatest: bool,
        /// How the operands are compared.
        by: Comparison,
        /// The operands.
        args: Vec<Expr>,
    },
    /// `x op ANY (array)`, `x op ALL (array)`, and `x IN (a, b)` as `= ANY` over [`Expr::Array`].
    AnyOfArray {
        /// The operator.
        op: Compare,
        /// `ALL`.
        all: bool,
        /// How elements are compared.
        by: Comparison,
        /// The value and the array.
        sides: Box<(Expr, Expr)>,
    },
    /// `(a, b) op ANY (SELECT ..)`, `op ALL`, `IN`.
    AnyOfRows {
        /// The operator.
        op: Compare,
        /// `ALL`.
        all: bool,
        /// The fields of the left side, and how each is compared.
        left: Vec<(Expr, Comparison)>,
        /// The subquery ([`crate::plan::query::SubqueryKind::Rows`]). Its columns have the same
        /// types as the left side.
        plan: Box<SubPlan>,
    },
    /// A scalar subquery.
    Subquery(Box<SubPlan>),
    /// `EXISTS`.
    Exists(Box<SubPlan>),
    /// `ARRAY(SELECT ..)`.
    ArraySubquery(Box<SubPlan>),
    /// `ARRAY[..]`.
    Array(Vec<Expr>),
    /// `ROW(..)` as a value, represented by the text that the server prints.
    Record(Vec<(Expr, Type)>),
    /// A type cast.
    Cast {
        /// The operand.
        expr: Box<Expr>,
        /// The operand's type.
        from: Type,
        /// The target type.
        to: Type,
        /// The target type's modifier.
        modifier: Option<Modifier>,
        /// Whether the cast is explicit. Explicit casts truncate overlong strings; implicit casts
        /// raise 22001.
        explicit: bool,
        /// The target type's definition, if it is an enum.
        labels: Option<Arc<EnumType>>,
    },
    /// A call of a pure function or operator. The result is NULL if any argument is NULL, unless
    /// the function documents otherwise.
    Call {
        /// The function.
        function: Function,
        /// The arguments.
        args: Vec<Expr>,
    },
    /// A call of a user-defined function.
    Routine {
        /// The function.
        routine: Arc<Routine>,
        /// The argument types in this call.
        types: Arc<[Type]>,
        /// The arguments.
        args: Vec<Expr>,
    },
    /// A function that depends on or changes the server's state.
    Host {
        /// The function.
        function: HostFunction,
        /// The arguments.
        args: Vec<Expr>,
    },
}

/// The comparison operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    /// `=`.
    Eq,
    /// `<>`.
    Ne,
    /// `<`.
    Lt,
    /// `<=`.
    Le,
    /// `>`.
    Gt,
    /// `>=`.
    Ge,
}

/// How two values of one type are ordered.
#[derive(Clone, Debug, PartialEq)]
pub enum Comparison {
    /// By the value itself. Text compares bytewise (collation `C`).
    Plain,
    /// `character(n)`: trailing spaces are ignored.
    Char,
    /// An enum: by the position of the label.
    Enum(Arc<EnumType>),
    /// `jsonb`: by structure, with numbers compared by value.
    Jsonb,
    /// A composite value: by its fields, which have these types. NULL fields are equal to each
    /// other and sort last (manual, "Composite Type Comparison").
    Row(Arc<Vec<(Type, Comparison)>>),
    /// `citext`: by the lowercase form.
    Citext,
    /// A range of this element type: by the lower bound, then by the upper bound.
    Range(Type),
    /// `tid`: by the page, then by the item.
    Tid,
    /// `inet` and `cidr`: by the network, then by the host.
    Network,
}

/// The system columns that are modeled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemColumn {
    /// `ctid`, as text `(0,1)`.
    Ctid,
    /// `xmin`, as an integer.
    Xmin,
    /// `xmax`, as an integer.
    Xmax,
    /// `tableoid`, as an integer.
    TableOid,
}

/// An aggregate call in a grouped query level.
#[derive(Clone, Debug, PartialEq)]
pub struct Aggregate {
    /// The aggregate function.
    pub function: AggregateFunction,
    /// The arguments, evaluated on an input row. Empty for `count(*)`.
    pub args: Vec<Expr>,
    /// Types of the arguments.
    pub arg_types: Vec<Type>,
    /// `DISTINCT`.
    pub distinct: bool,
    /// `FILTER (WHERE ..)`.
    pub filter: Option<Expr>,
    /// `ORDER BY` inside the call: keys over `order`, which are evaluated on the source row.
    pub sort: Vec<SortKey>,
    /// The expressions that `sort` refers to by position.
    pub order: Vec<Expr>,
    /// The result's type.
    pub ty: Type,
    /// How values are compared (`min`, `max`, `DISTINCT`).
    pub by: Comparison,
}

/// The aggregates; accumulated by [`Accumulator`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AggregateFunction {
    /// `count(*)`.
    CountRows,
    /// `count(x)`.
    Count,
    /// `sum` of integers into `bigint`.
    SumInt,
    /// `sum` of `bigint` or `numeric` into `numeric`.
    SumNumeric,
    /// `sum` of floats.
    SumFloat,
    /// `sum` of intervals.
    SumInterval,
    /// `avg` into `numeric`.
    AvgNumeric,
    /// `avg` of floats.
    AvgFloat,
    /// `min`.
    Min,
    /// `max`.
    Max,
    /// `any_value`, which returns the first value that is not null.
    AnyValue,
    /// `bool_and`, `every`.
    BoolAnd,
    /// `bool_or`.
    BoolOr,
    /// `string_agg`.
    StringAgg,
    /// `array_agg`.
    ArrayAgg,
    /// `json_object_agg` and `jsonb_object_agg`, over keys and values that are already converted to
    /// JSON.
    JsonObjectAgg {
        /// `jsonb`.
        binary: bool,
    },
    /// `json_agg` and `jsonb_agg`, over values that are already converted to JSON.
    JsonAgg {
        /// `jsonb`.
        binary: bool,
        /// Whether the values are rows, which `json_agg` prints on separate lines.
        rows: bool,
    },
}

/// A window function call.
#[derive(Clone, Debug, PartialEq)]
pub struct Window {
    /// The window function.
    pub function: WindowFunction,
    /// `PARTITION BY`.
    pub partition: Vec<(Expr, Type)>,
    /// `ORDER BY`: keys over `order` by position.
    pub sort: Vec<SortKey>,
    /// The expressions that `sort` refers to.
    pub order: Vec<Expr>,
    /// The frame.
    pub frame: Frame,
}

/// The rows of a partition that an aggregate, `first_value`, `last_value` or `nth_value` sees.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// The unit of the bounds.
    pub unit: FrameUnit,
    /// The first row.
    pub start: FrameBound,
    /// The last row.
    pub end: FrameBound,
}

/// The unit in which the bounds of a frame are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnit {
    /// `ROWS`.
    Rows,
    /// `RANGE`: the difference between values of the sort key.
    Range,
    /// `GROUPS`: groups of peers.
    Groups,
}

/// One end of a frame.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameBound {
    /// The same end of the partition.
    Unbounded,
    /// `CURRENT ROW`, which includes its peers unless the unit is `ROWS`.
    CurrentRow,
    /// A distance from the current row.
    Offset {
        /// The distance: a `bigint`, a `numeric` or an `interval`.
        offset: Expr,
        /// True for `PRECEDING`, false for `FOLLOWING`.
        precedes: bool,
    },
}

impl Frame {
    /// The frame of a window without a frame clause.
    pub const DEFAULT: Frame = Frame {
        unit: FrameUnit::Range,
        start: FrameBound::Unbounded,
        end: FrameBound::CurrentRow,
    };
}

/// The window functions.
#[derive(Clone, Debug, PartialEq)]
pub enum WindowFunction {
    /// `row_number()`.
    RowNumber,
    /// `rank()`.
    Rank,
    /// `dense_rank()`.
    DenseRank,
    /// `percent_rank()`.
    PercentRank,
    /// `cume_dist()`.
    CumeDist,
    /// `ntile(n)`.
    Ntile(Box<Expr>),
    /// `lead(value, offset, default)` or `lag`, which negates the offset.
    LeadLag {
        /// True for `lag`, which counts backward.
        backward: bool,
        /// The value.
        value: Box<Expr>,
        /// The offset from the current row.
        offset: Box<Expr>,
        /// The result if there is no row at that offset.
        default: Box<Expr>,
    },
    /// `first_value(value)`: the value at the start of the frame.
    FirstValue(Box<Expr>),
    /// `last_value(value)`: the value at the end of the frame.
    LastValue(Box<Expr>),
    /// `nth_value(value, n)` within the frame.
    NthValue(Box<Expr>, Box<Expr>),
    /// An aggregate over the frame.
    Aggregate(Box<Aggregate>),
}

impl WindowFunction {
    /// Returns the argument expressions, excluding those of an aggregate.
    pub fn arguments(&self) -> Vec<&Expr> {
        match self {
            WindowFunction::Ntile(e)
            | WindowFunction::FirstValue(e)
            | WindowFunction::LastValue(e) => vec![&**e],
            WindowFunction::NthValue(e, n) => vec![&**e, &**n],
            WindowFunction::LeadLag {
                value,
                offset,
                default,
                ..
            } => vec![&**value, &**offset, &**default],
            _ => Vec::new(),
        }
    }

    /// The mutable version of [`arguments`](Self::arguments).
    pub fn arguments_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            WindowFunction::Ntile(e)
            | WindowFunction::FirstValue(e)
            | WindowFunction::LastValue(e) => vec![&mut **e],
            WindowFunction::NthValue(e, n) => vec![&mut **e, &mut **n],
            WindowFunction::LeadLag {
                value,
                offset,
                default,
                ..
            } => vec![&mut **value, &mut **offset, &mut **default],
            _ => Vec::new(),
        }
    }
}

/// Functions in `FROM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetFunction {
    /// `generate_series` over integers: from, to, step.
    SeriesInt,
    /// `generate_series` over timestamps: from, to, step (interval).
    SeriesTimestamp,
    /// `unnest` of one or more arrays, with one output column per array.
    Unnest,
    /// `unnest` of an array of composite values, with one output column per field.
    UnnestRows(RowType),
    /// `json_array_elements` and its variants. Returns one column.
    JsonElements {
        /// `_text`.
        text: bool,
        /// `jsonb`.
        binary: bool,
    },
    /// `json_each` and its variants. Returns key and value columns.
    JsonEach {
        /// `_text`.
        text: bool,
        /// `jsonb`.
        binary: bool,
    },
    /// `json_to_recordset` and its variants. Returns one column per field of the row type. The last
    /// argument is the JSON value.
    JsonRecords {
        /// Whether the input is an array of records.
        set: bool,
        /// The fields.
        row: RowType,
    },
    /// `json_populate_recordset` in a select list. Returns one column of composite values.
    JsonComposites(RowType),
    /// `json_object_keys`, `jsonb_object_keys`.
    JsonKeys {
        /// `jsonb`.
        binary: bool,
    },
    /// Expands an array of rows, each represented as an array of its values.
    Rows,
    /// `pgrowlocks` for one table, given by name.
    RowLocks,
    /// Any scalar expression: one row of one column. The only argument is that expression.
    Scalar,
}

/// Functions that depend on or change the server's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HostFunction {
    /// `now()`, `current_timestamp`, `transaction_timestamp()`: timestamptz.
    TransactionTimestamp,
    /// `statement_timestamp()`.
    StatementTimestamp,
    /// `clock_timestamp()`.
    ClockTimestamp,
    /// `nextval(name text)`: the sequence's name.
    NextVal,
    /// `currval(name)`.
    CurrVal,
    /// `setval(name, value, is_called)`.
    SetVal,
    /// An expression that is not modeled. Evaluating it is unsupported, for the reason in its
    /// argument.
    /// If there is a second argument, the setup gets that value instead.
    Unmodeled,
    /// `lastval()`.
    LastVal,
    /// `pg_[try_]advisory_[xact_]lock[_shared]`: one `bigint`, or two `int`s (another key space).
    AdvisoryLock {
        /// The `try` variant, which returns a boolean and never waits. The other variants return
        /// void.
        try_lock: bool,
        /// `shared`.
        shared: bool,
        /// `xact`.
        transaction: bool,
    },
    /// `pg_advisory_unlock[_shared]`: boolean.
    AdvisoryUnlock {
        /// `shared`.
        shared: bool,
    },
    /// `pg_advisory_unlock_all()`: void.
    AdvisoryUnlockAll,
    /// `pg_sleep(seconds float8)`: void.
    Sleep,
    /// `pg_backend_pid()`.
    BackendPid,
    /// `pg_terminate_backend(pid)`.
    TerminateBackend,
    /// `pg_cancel_backend(pid)`.
    CancelBackend,
    /// `pg_blocking_pids(pid)`: integer array.
    BlockingPids,
    /// `pg_isolation_test_session_is_blocked(pid, pids)`: boolean.
    SessionIsBlocked,
    /// `pg_current_xact_id()` (xid8) and `txid_current()` (bigint).
    CurrentXactId,
    /// `pg_current_xact_id_if_assigned()`, `txid_current_if_assigned()`.
    CurrentXactIdIfAssigned,
    /// `pg_snapshot_xmin(pg_current_snapshot())`, `txid_snapshot_xmin(txid_current_snapshot())`.
    SnapshotXmin,
    /// `pg_snapshot_xmax(pg_current_snapshot())`.
    SnapshotXmax,
    /// `pg_xact_status(xid8)`, `txid_status(bigint)`.
    XactStatus,
    /// `pg_visible_in_snapshot(xid8, pg_current_snapshot())`. The only argument is the transaction
    /// ID.
    XactIsVisible,
    /// `current_setting(name [, missing_ok])`.
    CurrentSetting,
    /// `set_config(name, value, is_local)`.
    SetConfig,
    /// `random()`.
    Random,
    /// `gen_random_uuid()`.
    RandomUuid,
    /// `version()`.
    Version,
    /// `current_database()`, `current_catalog`.
    CurrentDatabase,
    /// `current_user`, `user`, `current_role`.
    CurrentUser,
    /// `session_user`.
    SessionUser,
    /// `current_schema()`.
    CurrentSchema,
    /// `pg_is_in_recovery()`.
    IsInRecovery,
    /// `pg_notify(channel, payload)`.
    Notify,
    /// `pg_notification_queue_usage()`: a fraction between 0 and 1.
    NotificationQueueUsage,
    /// `text::regclass`: checks the name (42P01) and formats it as the server prints it.
    RelationByName,
    /// `to_regclass`: like `regclass`, but returns NULL if the relation does not exist.
    ToRegclass,
    /// `oid::regclass`: the name of a relation.
    RelationName,
    /// `regclass::oid`.
    RelationOid,
    /// A function that reads the system catalogs.
    Catalog(catalog::CatalogFunction),
    /// `uuidv7()`.
    TimeOrderedUuid,
    /// `gen_random_bytes(count)` of the extension `pgcrypto`.
    RandomBytes,
    /// `pg_relation_size` and its relatives.
    Size(catalog::Measure),
}

/// The volatility category of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volatility {
    /// Always returns the same result for the same arguments.
    Immutable,
    /// Returns the same result within one statement.
    Stable,
    /// May return a different result on every call, so a suspended statement must keep the results
    /// that it has obtained.
    Volatile,
}

impl HostFunction {
    /// Returns whether the function reads the server's clock.
    pub fn reads_clock(self) -> bool {
        matches!(
            self,
            HostFunction::TransactionTimestamp
                | HostFunction::StatementTimestamp
                | HostFunction::ClockTimestamp
        )
    }

    /// Returns the function's volatility, as in `pg_proc.provolatile`.
    pub fn volatility(self) -> Volatility {
        match self {
            HostFunction::TransactionTimestamp
            | HostFunction::StatementTimestamp
            | HostFunction::BackendPid
            | HostFunction::CurrentXactIdIfAssigned
            | HostFunction::CurrentXactId
            | HostFunction::SnapshotXmin
            | HostFunction::SnapshotXmax
            | HostFunction::XactIsVisible
            | HostFunction::CurrentSetting
            | HostFunction::Version
            | HostFunction::CurrentDatabase
            | HostFunction::CurrentUser
            | HostFunction::SessionUser
            | HostFunction::CurrentSchema
            | HostFunction::RelationByName
            | HostFunction::ToRegclass
            | HostFunction::Catalog(_)
            | HostFunction::RelationName
            | HostFunction::RelationOid => Volatility::Stable,
            _ => Volatility::Volatile,
        }
    }
}

/// The input of an expression: the current rows of its query level and of the enclosing levels.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The current row of each range-table entry. An empty slice reads as NULLs; it represents an
    /// entry that an outer join null-extended or that has no current row yet.
    pub rows: &'a [&'a [Value]],
    /// Keys and aggregates of the current group.
    pub group: &'a [Value],
    /// Values of the window functions for the current row.
    pub windows: &'a [Value],
    /// The statement's arguments, already converted to the parameter types.
    pub params: &'a [Value],
    /// The enclosing query level.
    pub outer: Option<&'a Scope<'a>>,
}

impl<'a> Scope<'a> {
    /// Creates a scope without rows, for evaluating constants, defaults and parameters.
    pub fn empty(params: &'a [Value]) -> Scope<'a> {
        Scope {
            rows: &[],
            group: &[],
            windows: &[],
            params,
            outer: None,
        }
    }

    /// Returns the scope `level` query levels up.
    ///
    /// # Panics
    /// Panics if there is no such level, which means that the plan and the executor disagree.
    pub fn at(&'a self, level: u32) -> &'a Scope<'a> {
        let mut scope = self;
        for _ in 0..level {
            scope = scope.outer.expect("the plan has an outer level");
        }
        scope
    }
}

/// The server interface that expression evaluation uses.
pub trait Host {
    /// The reason that an evaluation ends early: an error or a wait.
    type Error: From<DbError>;

    /// Calls a stateful function. The arguments have the types documented on [`HostFunction`]. A
    /// strict function is not called with a NULL argument.
    ///
    /// # Errors
    /// Returns any error that the function raises.
    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Self::Error>;

    /// Calls a user-defined function.
    ///
    /// # Errors
    /// Returns any error that the function raises.
    fn call_user_function(
        &mut self,
        routine: &Arc<Routine>,
        types: &[Type],
        args: &[Value],
    ) -> Result<Value, Self::Error> {
        let _ = (types, args);
        Err(DbError::unsupported(
            format!("the function {} in this context", routine.name),
            None,
        )
        .into())
    }

    /// Runs a subquery and returns as many rows as [`SubPlan::kind`] requires: at most one for
    /// `Exists`, and at most two for `Scalar` and `Row`. `scope` is the scope that contains the
    /// subquery.
    ///
    /// # Errors
    /// Returns any error that the query raises.
    fn subquery_rows(
        &mut self,
        plan: &SubPlan,
        scope: &Scope<'_>,
    ) -> Result<Arc<[Row]>, Self::Error>;

    /// Returns a system column of the current row of an entry of `scope`.
    ///
    /// # Errors
    /// Returns `unsupported` where the column is not modeled.
    fn read_system_column(
        &mut self,
        column: SystemColumn,
        entry: usize,
        scope: &Scope<'_>,
    ) -> Result<Value, Self::Error>;
}
