//! Bound expressions. Names are resolved and the comparison and arithmetic rules are fixed, so
//! [`crate::exec::eval`] only has to execute them.

use std::sync::Arc;

use rowlock_model::Value;

use super::query::{SortKey, SubPlan};
use crate::catalog::ConflictAction;
use crate::types::{Affinity, Collation, DeclaredType};

/// The byte offset of a call, if it is in the text that the client has sent. All are equal, so that
/// an expression equals its repetition in `GROUP BY`.
#[derive(Clone, Copy, Debug)]
pub struct CallSite(pub Option<usize>);

impl PartialEq for CallSite {
    fn eq(&self, _: &CallSite) -> bool {
        true
    }
}

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Expr {
    /// A constant.
    Const(Value),
    /// A `?` placeholder, numbered from 0.
    Param(usize),
    /// A column of a range-table entry. Reads as NULL if an outer join NULL-extended the entry.
    Column {
        /// The number of query levels up; 0 is the expression's own level.
        level: u32,
        /// The range-table entry at that level.
        entry: u32,
        /// The column.
        column: u32,
    },
    /// The rowid of an entry (SQLite).
    Rowid {
        /// The number of query levels up.
        level: u32,
        /// The range-table entry.
        entry: u32,
    },
    /// A grouping key or aggregate of a level.
    Group {
        /// The number of query levels up.
        level: u32,
        /// The position in the group: keys first, then aggregates.
        index: u32,
    },
    /// The value of a window function of this level.
    Window(u32),
    /// Three-valued AND; stops at the first false.
    And(Vec<Expr>),
    /// Three-valued OR; stops at the first true.
    Or(Vec<Expr>),
    /// `XOR` (MySQL).
    Xor(Box<(Expr, Expr)>),
    /// Three-valued NOT.
    Not(Box<Expr>),
    /// A comparison.
    Compare {
        /// The operator.
        op: Compare,
        /// How the values are compared.
        by: Comparison,
        /// The left and right operands.
        sides: Box<(Expr, Expr)>,
    },
    /// `(a, b) op (c, d)`, lexicographic.
    CompareRows {
        /// The operator.
        op: Compare,
        /// The left and right fields, with the comparison rule for each pair.
        fields: Vec<(Expr, Expr, Comparison)>,
    },
    /// `x [NOT] BETWEEN low AND high`; `x` is evaluated once.
    Between {
        /// The operand, the lower and the upper bound.
        parts: Box<(Expr, Expr, Expr)>,
        /// The comparison rule for each bound.
        by: (Comparison, Comparison),
        /// `NOT`.
        negated: bool,
    },
    /// `x [NOT] IN (a, b)`.
    InList {
        /// The operand.
        expr: Box<Expr>,
        /// The items, each with its comparison rule.
        items: Vec<(Expr, Comparison)>,
        /// `NOT`.
        negated: bool,
    },
    /// `(a, b) [NOT] IN ((c, d), (e, f))`.
    InRowList {
        /// The operand's fields.
        left: Vec<Expr>,
        /// The items; each field has its own comparison rule.
        items: Vec<Vec<(Expr, Comparison)>>,
        /// `NOT`.
        negated: bool,
    },
    /// `(a, b) op ANY (SELECT ..)`, `op ALL`, `[NOT] IN (SELECT ..)`.
    Quantified {
        /// The operator.
        op: Compare,
        /// `ALL`.
        all: bool,
        /// The fields of the left side, each with its comparison rule.
        left: Vec<(Expr, Comparison)>,
        /// The subquery ([`super::query::SubqueryKind::Rows`]).
        plan: Box<SubPlan>,
    },
    /// `IS [NOT] NULL`.
    IsNull {
        /// The operand.
        expr: Box<Expr>,
        /// `NOT`.
        negated: bool,
    },
    /// `IS [NOT] TRUE`, `IS [NOT] FALSE`.
    IsTruth {
        /// The operand.
        expr: Box<Expr>,
        /// The truth value to test for.
        value: bool,
        /// `NOT`.
        negated: bool,
    },
    /// `LIKE`, `GLOB`, `REGEXP`.
    Match {
        /// The operator.
        kind: Match,
        /// The string, the pattern and the escape character.
        parts: Box<(Expr, Expr, Option<Expr>)>,
        /// Determines case and accent sensitivity.
        collation: Collation,
        /// `NOT`.
        negated: bool,
    },
    /// `CASE`. A simple `CASE` is expanded so that each condition compares the operand.
    Case {
        /// Conditions and results.
        branches: Vec<(Expr, Expr)>,
        /// `ELSE`.
        otherwise: Box<Expr>,
    },
    /// `-x`, `~x`.
    Unary {
        /// The operator.
        op: Unary,
        /// The kind of arithmetic.
        arithmetic: Arithmetic,
        /// The operand.
        expr: Box<Expr>,
    },
    /// A binary operation, such as `a + b`.
    Binary {
        /// The operator.
        op: Binary,
        /// The kind of arithmetic.
        arithmetic: Arithmetic,
        /// The left and right operands.
        sides: Box<(Expr, Expr)>,
    },
    /// `date + INTERVAL n unit` (MySQL).
    DateAdd {
        /// The date and the amount.
        sides: Box<(Expr, Expr)>,
        /// The unit of the amount.
        unit: IntervalUnit,
        /// Whether the interval is subtracted.
        subtract: bool,
    },
    /// A conversion.
    Cast {
        /// The operand.
        expr: Box<Expr>,
        /// The target type.
        to: CastTarget,
    },
    /// A pure function.
    Call {
        /// The function.
        function: crate::functions::Function,
        /// The arguments.
        args: Vec<Expr>,
        /// Where arguments that are not modeled are reported.
        at: CallSite,
    },
    /// A function that depends on or changes the state of the server or session.
    Host {
        /// The function.
        function: HostFunction,
        /// The arguments.
        args: Vec<Expr>,
    },
    /// A stored function.
    Routine {
        /// The function name.
        name: Arc<str>,
        /// Whether it was declared `DETERMINISTIC`.
        deterministic: bool,
        /// The arguments.
        args: Vec<Expr>,
    },
    /// `@name`, or `@name := value`.
    UserVariable {
        /// The lowercase variable name.
        name: Arc<str>,
        /// The value to assign.
        assign: Option<Box<Expr>>,
    },
    /// `@@name`, `@@session.name`, `@@global.name`.
    SystemVariable {
        /// The lowercase variable name.
        name: Arc<str>,
        /// `@@global.`.
        global: bool,
    },
    /// A scalar subquery.
    Subquery(Box<SubPlan>),
    /// `EXISTS`.
    Exists(Box<SubPlan>),
    /// Represents `RAISE(..)` and `DEFAULT`, which have no value.
    Default,
}

/// The comparison operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
    /// MySQL's `<=>` and SQLite's `IS`: NULLs compare equal, and the result is never NULL.
    Is,
    /// `IS NOT` (SQLite).
    IsNot,
}

/// The rule for comparing two values, derived from the operand types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Comparison {
    /// SQLite: affinities are applied, then NULL < numbers < text < blob ("Datatypes", section 4).
    StorageClass {
        /// Applied to the left side.
        left: Option<Affinity>,
        /// Applied to the right side.
        right: Option<Affinity>,
        /// Used when both values are text.
        collation: Collation,
    },
    /// MySQL: as exact numbers.
    Exact,
    /// MySQL: as floating-point numbers.
    Double,
    /// MySQL: as strings.
    Text(Collation),
    /// MySQL: as `DATETIME` values.
    DateTime,
    /// MySQL: as times of day.
    Time,
    /// MySQL: as JSON.
    Json,
}

/// The pattern-matching operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Match {
    /// `LIKE`.
    Like,
    /// `GLOB` (SQLite).
    Glob,
    /// `REGEXP`, `RLIKE` (MySQL).
    Regexp,
}

/// The unary operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Unary {
    /// `-`.
    Negate,
    /// `~`.
    BitNot,
    /// SQLite's unary `+`: the value is unchanged but is not treated as a column reference.
    Plus,
}

/// The binary operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Binary {
    /// `+`.
    Add,
    /// `-`.
    Subtract,
    /// `*`.
    Multiply,
    /// `/`.
    Divide,
    /// `DIV` (MySQL).
    IntDivide,
    /// `%`, `MOD`.
    Modulo,
    /// `&`.
    BitAnd,
    /// `|`.
    BitOr,
    /// `^` (MySQL).
    BitXor,
    /// `<<`.
    ShiftLeft,
    /// `>>`.
    ShiftRight,
    /// `||` (SQLite).
    Concat,
}

/// The kind of arithmetic that an operator uses, derived from the operand types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Arithmetic {
    /// SQLite: by the storage classes of the values; integers overflow into floating point.
    Dynamic,
    /// MySQL: `BIGINT`; overflow is error 1690.
    Int,
    /// MySQL: `BIGINT UNSIGNED`; overflow is error 1690.
    Unsigned,
    /// MySQL: exact decimals.
    Decimal {
        /// The number of fractional digits in the result.
        scale: u8,
    },
    /// MySQL: `DOUBLE`.
    Double,
}

/// The units of `INTERVAL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IntervalUnit {
    /// `MICROSECOND`.
    Microsecond,
    /// `SECOND`; may be fractional.
    Second,
    /// `MINUTE`.
    Minute,
    /// `HOUR`.
    Hour,
    /// `DAY`.
    Day,
    /// `WEEK`.
    Week,
    /// `MONTH`.
    Month,
    /// `QUARTER`.
    Quarter,
    /// `YEAR`.
    Year,
}

impl IntervalUnit {
    /// Returns whether adding this unit to a `DATE` yields a `DATE`.
    pub fn is_whole_days(self) -> bool {
        matches!(
            self,
            IntervalUnit::Day
                | IntervalUnit::Week
                | IntervalUnit::Month
                | IntervalUnit::Quarter
                | IntervalUnit::Year
        )
    }
}

/// The target type of a cast.
#[derive(Clone, Debug, PartialEq)]
pub enum CastTarget {
    /// SQLite: `CAST(x AS type)` by the affinity of the type.
    Affinity(Affinity),
    /// MySQL: `CAST(x AS SIGNED)`.
    Signed,
    /// MySQL: `CAST(x AS UNSIGNED)`.
    Unsigned,
    /// MySQL: to a declared type (`CHAR`, `DECIMAL`, `DATETIME`, ...).
    Declared(DeclaredType),
}

/// Functions that the engine evaluates because they depend on server or session state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HostFunction {
    /// `NOW(fsp)`, `CURRENT_TIMESTAMP`: the statement's start time (MySQL). Argument: the
    /// fractional seconds precision.
    Now,
    /// `SYSDATE(fsp)`: the current clock time.
    Sysdate,
    /// `CURDATE()`, `CURRENT_DATE`.
    CurrentDate,
    /// `CURTIME(fsp)`, `CURRENT_TIME`.
    CurrentTime,
    /// `UTC_TIMESTAMP(fsp)`.
    UtcTimestamp,
    /// `UNIX_TIMESTAMP()` without argument.
    UnixTimestamp,
    /// The statement's time as a Julian day number multiplied by 86,400,000 (SQLite's `'now'`).
    JulianNow,
    /// `LAST_INSERT_ID()`, `LAST_INSERT_ID(expr)`, `last_insert_rowid()`.
    LastInsertId,
    /// `ROW_COUNT()`, SQLite `changes()`.
    RowCount,
    /// SQLite `total_changes()`.
    TotalChanges,
    /// `CONNECTION_ID()`.
    ConnectionId,
    /// `DATABASE()`, `SCHEMA()`.
    Database,
    /// `USER()`, `CURRENT_USER()`.
    User,
    /// `VERSION()`, `sqlite_version()`.
    Version,
    /// `UUID()`.
    Uuid,
    /// `RAND()`, `RAND(seed)`.
    Random,
    /// SQLite `random()`: an arbitrary integer.
    RandomInteger,
    /// SQLite `randomblob(n)`.
    RandomBlob,
    /// `RAISE(..)` in a trigger (SQLite). Argument: the message.
    Raise(ConflictAction),
    /// `GET_LOCK(name, timeout)`.
    GetLock,
    /// `RELEASE_LOCK(name)`.
    ReleaseLock,
    /// `RELEASE_ALL_LOCKS()`.
    ReleaseAllLocks,
    /// `IS_FREE_LOCK(name)`.
    IsFreeLock,
    /// `IS_USED_LOCK(name)`.
    IsUsedLock,
    /// `SLEEP(seconds)`.
    Sleep,
    /// `FOUND_ROWS()`.
    FoundRows,
}

/// An aggregate function over the rows of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Aggregate {
    /// The function.
    pub kind: AggregateKind,
    /// The arguments; empty for `COUNT(*)`.
    pub args: Vec<Expr>,
    /// `DISTINCT`.
    pub distinct: bool,
    /// How arguments are compared (`MIN`, `MAX`, `DISTINCT`).
    pub by: Comparison,
    /// The kind of arithmetic for `SUM` and `AVG`.
    pub arithmetic: Arithmetic,
    /// `ORDER BY` inside the call (`GROUP_CONCAT`).
    pub order: Vec<SortKey>,
    /// `FILTER (WHERE ..)`.
    pub filter: Option<Expr>,
}

/// The aggregate functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AggregateKind {
    /// `COUNT`.
    Count,
    /// `SUM`.
    Sum,
    /// `TOTAL` (SQLite): a floating-point sum that is never NULL.
    Total,
    /// `AVG`.
    Avg,
    /// `MIN`.
    Min,
    /// `MAX`.
    Max,
    /// `VAR_POP`, `VAR_SAMP`, `STDDEV_POP`, `STDDEV_SAMP`.
    Variance {
        /// Whether this is the sample variance, which divides by `n - 1`.
        sample: bool,
        /// Whether to take the square root, giving the standard deviation.
        stddev: bool,
    },
    /// `GROUP_CONCAT`.
    GroupConcat,
    /// The value from the first row: `ANY_VALUE`, or a bare column in an aggregate query.
    First,
    /// `GROUPING(..)`: one bit per argument, set if `WITH ROLLUP` aggregated over that key.
    Grouping,
}

/// A window function.
#[derive(Clone, Debug, PartialEq)]
pub struct Window {
    /// The function.
    pub kind: WindowKind,
    /// The arguments.
    pub args: Vec<Expr>,
    /// `PARTITION BY`.
    pub partition: Vec<(Expr, Comparison)>,
    /// `ORDER BY`.
    pub order: Vec<SortKey>,
    /// The window frame, for functions that use one.
    pub frame: WindowFrame,
}

/// The range of rows in a partition that a window function is computed over. Both bounds are
/// inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowFrame {
    /// True for `ROWS`, where offsets count rows. False for `RANGE`, where offsets are differences
    /// in the sort value and peers are included together.
    pub by_rows: bool,
    /// The start bound.
    pub start: FrameBound,
    /// The end bound.
    pub end: FrameBound,
}

/// A window frame bound. The variants are in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrameBound {
    /// `UNBOUNDED PRECEDING`.
    UnboundedPreceding,
    /// `n PRECEDING`.
    Preceding(u32),
    /// `CURRENT ROW`.
    CurrentRow,
    /// `n FOLLOWING`.
    Following(u32),
    /// `UNBOUNDED FOLLOWING`.
    UnboundedFollowing,
}

impl Default for WindowFrame {
    /// Returns the frame that ends at the current row's last peer. Without `ORDER BY`, that is the
    /// end of the partition.
    fn default() -> WindowFrame {
        WindowFrame {
            by_rows: false,
            start: FrameBound::UnboundedPreceding,
            end: FrameBound::CurrentRow,
        }
    }
}

/// The window functions.
#[derive(Clone, Debug, PartialEq)]
pub enum WindowKind {
    /// `ROW_NUMBER()`.
    RowNumber,
    /// `RANK()`.
    Rank,
    /// `DENSE_RANK()`.
    DenseRank,
    /// `LAG(x, n, default)`.
    Lag,
    /// `LEAD(x, n, default)`.
    Lead,
    /// `FIRST_VALUE(x)` of the frame.
    FirstValue,
    /// `LAST_VALUE(x)` of the frame.
    LastValue,
    /// `NTH_VALUE(x, n)` of the frame.
    NthValue,
    /// `NTILE(n)`: splits the partition into n buckets; the first buckets get one extra row if
    /// needed.
    Ntile,
    /// `PERCENT_RANK()`.
    PercentRank,
    /// `CUME_DIST()`.
    CumeDist,
    /// An aggregate over the frame.
    Aggregate(Box<Aggregate>),
}
