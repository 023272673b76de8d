//! Plans for queries: `SELECT`, `VALUES`, set operations, range tables and subqueries.

use std::sync::Arc;

use crate::plan::catalog::{Sequence, Table, VirtualTable};
use crate::plan::cost::AccessPaths;
use crate::plan::expr::{Aggregate, Comparison, Expr, SetFunction, Window};
use crate::plan::routine::Routine;
use crate::plan::types::Type;
use crate::plan::write::Write;

/// Identifies a materialized common table expression within a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CteId(pub u32);

/// Identifies a subquery within a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SubPlanId(pub u32);

/// Identifies a reference to a table within a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReferenceId {
    /// The query block that contains it.
    pub(crate) block: usize,
    /// Its position in the block.
    pub(crate) index: usize,
}

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputColumn {
    /// The column name that the server reports (`?column?`, `count`, ...).
    pub name: Arc<str>,
    /// The column type.
    pub ty: Type,
}

/// A query. It opens one query level.
///
/// The order of evaluation is `with` (lazily, see [`Cte`]), the body (from, where, group, having,
/// windows, targets, distinct), `sort`, row locks, `offset` and `limit`. Row locking is above the
/// sort and below the limit, so rows are locked one by one until enough have qualified.
#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    /// The materialized common table expressions. Inlined ones become subqueries in `FROM`.
    pub with: Vec<Cte>,
    /// The part that produces the rows.
    pub body: Body,
    /// The visible columns: a prefix of the body's targets.
    pub columns: Vec<OutputColumn>,
    /// `ORDER BY`, over the positions of the body's targets.
    pub sort: Vec<SortKey>,
    /// `LIMIT` (bigint; NULL is no limit). No column references at level 0.
    pub limit: Option<Expr>,
    /// `FETCH FIRST .. WITH TIES`.
    pub with_ties: bool,
    /// `OFFSET`.
    pub offset: Option<Expr>,
    /// The row locks, at most one per range-table entry. Duplicates are already merged into the
    /// strongest.
    pub locks: Vec<RowLock>,
}

impl Query {
    /// Returns the type modifier of an output column that is a stored column or a cast.
    pub fn column_modifier(&self, column: usize) -> Option<crate::plan::types::Modifier> {
        let Body::Select(select) = &self.body else {
            return None;
        };
        match &select.targets[column] {
            Expr::Cast { modifier, .. } => *modifier,
            Expr::Column {
                level: 0,
                entry,
                column: at,
            } => {
                let entry = &select.source.range[*entry as usize];
                let at = *at as usize;
                match &entry.kind {
                    // A cast that changes no value leaves no trace in the plan.
                    _ if entry.columns[at].ty != self.columns[column].ty => None,
                    RangeKind::Table(table) => table.columns[at].declared.modifier,
                    RangeKind::Subquery(query) => query.column_modifier(at),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Returns whether an output column is the result of a cast, an operator or a function, so that
    /// it has no modifier other than that of [`column_modifier`](Self::column_modifier).
    pub fn computes_column(&self, column: usize) -> bool {
        matches!(&self.body, Body::Select(select)
            if matches!(select.targets[column], Expr::Cast { .. } | Expr::Call { .. }))
    }

    /// Returns whether the query or a subquery in its `FROM` clause locks rows.
    pub fn locks_rows(&self) -> bool {
        !self.locks.is_empty() || self.subqueries().any(Query::locks_rows)
    }

    /// Returns whether the query locks a limited number of rows. If it runs again after its
    /// statement has written those rows, it skips them and returns others.
    pub fn is_rescan_sensitive(&self) -> bool {
        self.limit.is_some() && self.locks_rows()
            || self.subqueries().any(Query::is_rescan_sensitive)
    }

    /// Returns the subqueries in the `FROM` clause.
    fn subqueries(&self) -> impl Iterator<Item = &Query> {
        let range = match &self.body {
            Body::Select(select) => &select.source.range[..],
            Body::Values(_) | Body::Set { .. } => &[],
        };
        range.iter().filter_map(|entry| match &entry.kind {
            RangeKind::Subquery(query) => Some(&**query),
            _ => None,
        })
    }
}

/// The part of a query that produces its rows.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// `SELECT`.
    Select(Box<Select>),
    /// `VALUES`; every row has as many expressions as there are columns.
    Values(Vec<Vec<Expr>>),
    /// `UNION`, `INTERSECT` or `EXCEPT`. The columns of both arms already have the same types.
    Set {
        /// The set operation.
        op: SetOp,
        /// `ALL`.
        all: bool,
        /// The left arm.
        left: Box<Query>,
        /// The right arm.
        right: Box<Query>,
    },
}

/// The set operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOp {
    /// `UNION`.
    Union,
    /// `INTERSECT`.
    Intersect,
    /// `EXCEPT`.
    Except,
}

/// A plain `SELECT`.
#[derive(Clone, Debug, PartialEq)]
pub struct Select {
    /// `FROM` and `WHERE`.
    pub source: Source,
    /// `GROUP BY` and aggregates, or `None` if the query has neither.
    pub grouping: Option<Grouping>,
    /// Window functions, computed over the grouped rows; `Expr::Window(i)` reads the i-th.
    pub windows: Vec<Window>,
    /// The visible columns, then those that only `ORDER BY` or `DISTINCT ON` need.
    pub targets: Vec<Expr>,
    /// Types of `targets`.
    pub target_types: Vec<Type>,
    /// `DISTINCT`.
    pub distinct: Distinct,
}

/// The row source of a statement: its range table, join tree and filter.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Source {
    /// The range table, in order of appearance. In `UPDATE` and `DELETE`, index 0 is the target
    /// table.
    pub range: Vec<RangeEntry>,
    /// The joins; `None` means one empty row (no `FROM`).
    pub from: Option<From>,
    /// The `WHERE` conjuncts, in the order written.
    pub filter: Vec<Conjunct>,
    /// For a single-table scan, the candidate access paths, of which the cheapest is used.
    pub access_paths: Option<Box<AccessPaths>>,
    /// For a single-table scan filtered by a row-locking subquery, the planner's inputs for
    /// deciding whether to rescan the subquery for each row.
    pub rescan: Option<Box<RescanCandidate>>,
}

/// The planning inputs for `column IN (SELECT .. FOR UPDATE)`. The subquery is either run once and
/// joined, or rescanned for each row that satisfies the other conditions. The planner chooses the
/// rescan if it expects one row.
#[derive(Clone, Debug, PartialEq)]
pub struct RescanCandidate {
    /// The condition, by its position in the filter.
    pub conjunct: usize,
    /// The access paths for the rows that satisfy all other conditions.
    pub outer: AccessPaths,
    /// The access paths for looking up one value of the column.
    pub lookup: AccessPaths,
    /// Whether the column is unique.
    pub unique: bool,
}

/// One entry of the range table.
#[derive(Clone, Debug, PartialEq)]
pub struct RangeEntry {
    /// The name that qualifies its columns.
    pub alias: Arc<str>,
    /// The kind of entry.
    pub kind: RangeKind,
    /// Names and types of its columns (a table's dropped columns keep their position).
    pub columns: Vec<OutputColumn>,
    /// Whether the entry may reference earlier entries of the same level: as level 0 in function
    /// arguments, and as level 1 inside a subquery.
    pub lateral: bool,
    /// The access path of a stored table when no other entry of this level has a current row. It
    /// uses an index only for conditions on constants, parameters and outer levels.
    pub access: Access,
    /// All index paths, best first, including those that need the current rows of other entries of
    /// this level ([`KeyCondition::uses`]).
    pub paths: Vec<Access>,
    /// `ONLY`: the table's descendants are excluded.
    pub only: bool,
    /// If the table has descendants, the tables to scan in order, including the table itself. Their
    /// rows are mapped to the table's columns.
    pub members: Option<Vec<Member>>,
    /// Byte offset of the name in the text.
    pub position: usize,
    /// For a table that the statement locks, the binder's record of that lock.
    pub(crate) reference: Option<ReferenceId>,
}

impl RangeEntry {
    /// Returns whether the entry is an uncorrelated subquery for which
    /// [`Query::is_rescan_sensitive`] holds.
    pub fn is_rescan_sensitive(&self) -> bool {
        !self.lateral
            && matches!(&self.kind, RangeKind::Subquery(query) if query.is_rescan_sensitive())
    }
}

/// One of the tables that are scanned for a table with descendants.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The table.
    pub table: Arc<Table>,
    /// The position of each of the entry's columns in this table, or `None` if the positions are
    /// the same.
    pub columns: Option<Arc<[usize]>>,
    /// Whether the table stores rows itself, that is, it is not partitioned.
    pub stored: bool,
    /// See [`RangeEntry::access`].
    pub access: Access,
    /// See [`RangeEntry::paths`].
    pub paths: Vec<Access>,
}

/// The kind of a range-table entry.
#[derive(Clone, Debug, PartialEq)]
pub enum RangeKind {
    /// A stored table.
    Table(Arc<Table>),
    /// A view computed by the engine.
    Virtual(Arc<VirtualTable>),
    /// A sequence read as a table: `last_value int8, log_cnt int8, is_called bool`.
    Sequence(Arc<Sequence>),
    /// A subquery. If `lateral`, it sees this level's row as level 1.
    Subquery(Box<Query>),
    /// A set-returning or scalar function; arguments are evaluated at this level.
    Function {
        /// The function.
        function: SetFunction,
        /// The arguments.
        args: Vec<Expr>,
        /// `WITH ORDINALITY`: one more column, counting from 1.
        ordinality: bool,
    },
    /// A user-defined set-returning function.
    Routine {
        /// The function.
        routine: Arc<Routine>,
        /// The argument types in this call.
        types: Vec<Type>,
        /// The arguments.
        args: Vec<Expr>,
        /// `WITH ORDINALITY`.
        ordinality: bool,
    },
    /// A materialized common table expression of this query or an outer one.
    Cte(CteId),
}

/// How range-table entries are joined.
#[derive(Clone, Debug, PartialEq)]
pub enum From {
    /// One entry.
    Entry(usize),
    /// A join. A comma in `FROM` is a [`Join::Cross`].
    Join {
        /// The join type.
        kind: Join,
        /// The left side.
        left: Box<From>,
        /// The right side.
        right: Box<From>,
        /// The conjuncts of `ON` (`USING` is rewritten to them); empty for a cross join.
        on: Vec<Conjunct>,
    },
}

impl From {
    /// Returns the entries in this subtree as a bit set.
    pub fn entries(&self) -> u64 {
        match self {
            From::Entry(entry) => 1 << entry,
            From::Join { left, right, .. } => left.entries() | right.entries(),
        }
    }
}

impl Source {
    /// Splits the conditions above an entry into those that can be pushed down to its scan and the
    /// rest.
    ///
    /// An outer join keeps the rows of its preserved side regardless of its `ON` clause. On the
    /// nullable side, a matching row prevents null extension, so a condition above the join can be
    /// pushed down only if it would also reject the null-extended row.
    pub fn split_conditions(&self, entry: usize) -> (Vec<&Conjunct>, Vec<&Conjunct>) {
        let here = 1u64 << entry;
        let mut needed: Vec<&Conjunct> = self.filter.iter().collect();
        let mut others = Vec::new();
        let mut node = self.from.as_ref();
        while let Some(From::Join {
            kind,
            left,
            right,
            on,
        }) = node
        {
            let is_left = left.entries() & here != 0;
            let (is_nullable, is_preserved) = match kind {
                Join::Cross | Join::Inner => (false, false),
                Join::Left => (!is_left, is_left),
                Join::Right => (is_left, !is_left),
                Join::Full => (true, true),
            };
            if is_nullable {
                let stays = |c: &Conjunct| {
                    rejects_nulls(&c.expr, entry) && (!is_preserved || c.uses == here)
                };
                others.extend(needed.extract_if(.., |c| !stays(c)));
            }
            if is_preserved {
                others.extend(on);
            } else {
                needed.extend(on);
            }
            node = Some(if is_left { left } else { right });
        }
        (needed, others)
    }
}

/// Returns whether a condition is known not to be true if all columns of an entry are NULL.
fn rejects_nulls(condition: &Expr, target_entry: usize) -> bool {
    fn is_null(expr: &Expr, target_entry: usize) -> bool {
        match expr {
            Expr::Column { level, entry, .. } => *level == 0 && *entry as usize == target_entry,
            Expr::Cast { expr, .. } | Expr::Not(expr) => is_null(expr, target_entry),
            Expr::Compare { sides, .. } => {
                is_null(&sides.0, target_entry) || is_null(&sides.1, target_entry)
            }
            _ => false,
        }
    }
    match condition {
        Expr::IsNull { expr, negated } => *negated && is_null(expr, target_entry),
        Expr::AnyOfArray { all, sides, .. } => !all && is_null(&sides.0, target_entry),
        other => is_null(other, target_entry),
    }
}

/// The join types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// `CROSS JOIN`, comma.
    Cross,
    /// `JOIN`.
    Inner,
    /// `LEFT JOIN`: left rows without a match are extended with NULLs.
    Left,
    /// `RIGHT JOIN`.
    Right,
    /// `FULL JOIN`.
    Full,
}

/// One conjunct of a condition.
#[derive(Clone, Debug, PartialEq)]
pub struct Conjunct {
    /// A boolean expression.
    pub expr: Expr,
    /// The range-table entries of this level that it reads, as a bit set (bit i = entry i).
    pub uses: u64,
    /// Whether it contains a volatile function. If so, it must be evaluated exactly once per row
    /// and cannot be moved.
    pub volatile: bool,
}

/// The access path of a table that is not covered by [`Source::access_paths`]. It follows a rule
/// for tables that were never analyzed: a condition on the leading column of a usable index selects
/// an index scan.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Access {
    /// A sequential scan.
    #[default]
    Sequential,
    /// An index scan.
    Index {
        /// The index's position in [`Table::indexes`].
        index: usize,
        /// The conditions on the index's leading columns, in key order. They also remain in the
        /// filter, which must still be evaluated.
        keys: Vec<KeyCondition>,
    },
}

/// An index condition of the form `key op operand`.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyCondition {
    /// The position of the key in the index.
    pub key: usize,
    /// The operator.
    pub op: KeyOp,
    /// The operand. It can reference constants, parameters, outer levels, subqueries, and the
    /// entries of this level in `uses`, which must have a current row.
    pub operand: Expr,
    /// The entries of this level that `operand` reads, as a bit set.
    pub uses: u64,
}

/// How an index key is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOp {
    /// `=`.
    Eq,
    /// `<`.
    Lt,
    /// `<=`.
    Le,
    /// `>`.
    Gt,
    /// `>=`.
    Ge,
    /// `= ANY (array)`; the operand is the array.
    Any,
    /// `IS NULL`; the operand is NULL.
    IsNull,
    /// `@>`: the array contains all elements of the operand.
    Contains,
}

/// `GROUP BY` and aggregates. Afterwards `Expr::Group(i)` reads the i-th of: keys, then aggregates.
#[derive(Clone, Debug, PartialEq)]
pub struct Grouping {
    /// The keys, evaluated on each source row. Without `GROUP BY` this is empty and there is one
    /// group, even if there are no rows.
    pub keys: Vec<Expr>,
    /// The types of the leading keys. The other keys are functionally dependent on those.
    pub key_types: Vec<Type>,
    /// The aggregates.
    pub aggregates: Vec<Aggregate>,
    /// `HAVING`, over the group.
    pub having: Option<Expr>,
    /// Whether the query has a `GROUP BY` clause. If so, empty input yields no groups.
    pub explicit: bool,
}

/// `DISTINCT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Distinct {
    /// No `DISTINCT` clause.
    #[default]
    No,
    /// `DISTINCT` over the visible columns.
    All,
    /// `DISTINCT ON (..)`, with the positions of the targets. Keeps the first row of each group in
    /// sort order.
    On(Vec<usize>),
}

/// One key of `ORDER BY`.
#[derive(Clone, Debug, PartialEq)]
pub struct SortKey {
    /// The position in the targets (for `VALUES` and set operations: in the columns).
    pub target: usize,
    /// The key's type.
    pub ty: Type,
    /// How its values are compared ([`crate::plan::expr::compare::sort_order`]).
    pub by: Comparison,
    /// `DESC`.
    pub descending: bool,
    /// Whether NULLs sort first.
    pub nulls_first: bool,
}

/// The four row lock modes, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LockStrength {
    /// `FOR KEY SHARE`.
    KeyShare,
    /// `FOR SHARE`.
    Share,
    /// `FOR NO KEY UPDATE`.
    NoKeyUpdate,
    /// `FOR UPDATE`.
    Update,
}

/// The action to take when a row lock is not immediately available.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LockWaitPolicy {
    /// Wait.
    #[default]
    Wait,
    /// `SKIP LOCKED`.
    Skip,
    /// `NOWAIT`: error 55P03.
    Fail,
}

/// A row lock on one entry (a stored table) of the range table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowLock {
    /// The entry.
    pub entry: usize,
    /// The lock strength.
    pub strength: LockStrength,
    /// The wait policy.
    pub wait_policy: LockWaitPolicy,
}

/// A materialized common table expression. It is evaluated at most once per statement, lazily and
/// row by row as it is read. A data-modifying one always runs to completion before the statement
/// ends.
#[derive(Clone, Debug, PartialEq)]
pub struct Cte {
    /// The ID within the statement.
    pub id: CteId,
    /// The name.
    pub name: Arc<str>,
    /// The definition.
    pub body: CteBody,
    /// The output columns.
    pub columns: Vec<OutputColumn>,
}

/// The definition of a common table expression.
#[derive(Clone, Debug, PartialEq)]
pub enum CteBody {
    /// A query.
    Query(Box<Query>),
    /// A data-modifying statement; its rows are those of `RETURNING`.
    Write(Box<Write>),
    /// `WITH RECURSIVE`: the rows of `first`, then those of `next` until it yields none. Inside
    /// `next`, the name refers to the rows of the previous iteration.
    Recursive {
        /// The non-recursive arm.
        first: Box<Query>,
        /// The recursive arm.
        next: Box<Query>,
        /// `UNION ALL`; otherwise rows seen before are dropped.
        all: bool,
    },
}

/// A subquery inside an expression. Its query sees the expression's level as level 1.
#[derive(Clone, Debug, PartialEq)]
pub struct SubPlan {
    /// The ID within the statement.
    pub id: SubPlanId,
    /// The query.
    pub query: Query,
    /// How the expression uses the subquery's result.
    pub kind: SubqueryKind,
    /// Whether the subquery is uncorrelated. If so, it runs at most once per statement, when first
    /// needed (PostgreSQL's InitPlan or hashed SubPlan).
    pub uncorrelated: bool,
}

/// How an expression uses the result of a subquery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubqueryKind {
    /// One value: NULL if there is no row, error 21000 at the second row.
    Scalar,
    /// Whether there is a row: stop at the first.
    Exists,
    /// All rows (`IN`, `ANY`, `ALL`, `ARRAY(..)`).
    Rows,
    /// One row of several columns (`SET (a, b) = (SELECT ..)`): NULLs if there is none.
    Row,
}
