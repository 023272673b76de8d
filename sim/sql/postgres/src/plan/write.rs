//! Plans for `INSERT`, `UPDATE`, `DELETE` and `MERGE`.

use std::sync::Arc;

use crate::plan::catalog::Table;
use crate::plan::expr::Expr;
use crate::plan::query::{Cte, OutputColumn, Query, Source, SubPlan};

/// A data-modifying statement. Opens one level.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// `INSERT`.
    Insert(Insert),
    /// `UPDATE`.
    Update(Update),
    /// `DELETE`.
    Delete(Delete),
    /// `MERGE`.
    Merge(Merge),
}

/// `MERGE`. Range-table index 0 is the target row, which is absent if nothing matched.
#[derive(Clone, Debug, PartialEq)]
pub struct Merge {
    /// The leading `WITH` clause.
    pub with: Vec<Cte>,
    /// The target, at index 0 of `source.range`.
    pub table: Arc<Table>,
    /// The source, joined with the target: an outer join if there is an action for rows that do not
    /// match.
    pub source: Source,
    /// `WHEN`, in order.
    pub actions: Vec<MergeWhen>,
    /// `RETURNING`.
    pub returning: Returning,
}

/// The rows that a `WHEN` clause of `MERGE` applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatchKind {
    /// `MATCHED`: a target row with a source row.
    Matched,
    /// `NOT MATCHED [BY TARGET]`: a source row without a target row.
    SourceOnly,
    /// `NOT MATCHED BY SOURCE`: a target row without a source row.
    TargetOnly,
}

/// `WHEN [NOT] MATCHED [AND ..] THEN ..`.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeWhen {
    /// The rows that the clause applies to.
    pub kind: MatchKind,
    /// `AND`.
    pub condition: Option<Expr>,
    /// The action.
    pub action: MergeAction,
}

/// An action of `MERGE`.
#[derive(Clone, Debug, PartialEq)]
pub enum MergeAction {
    /// `DO NOTHING`.
    Nothing,
    /// `DELETE`.
    Delete,
    /// `UPDATE SET`.
    Update {
        /// The assignments.
        set: Vec<Assignment>,
    },
    /// `INSERT`.
    Insert {
        /// One expression for each column of the table, of the column's type.
        values: Vec<Expr>,
    },
}

/// `RETURNING`: expressions over the level of the write, where range-table index 0 is the new row
/// (for `DELETE`: the old one).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Returning {
    /// The expressions.
    pub exprs: Vec<Expr>,
    /// Their names and types; empty if there is no `RETURNING`.
    pub columns: Vec<OutputColumn>,
    /// If the expressions can refer to the change itself, the index of the first of three further
    /// entries: the old row, the new row, and a row that holds the result of `merge_action()`.
    pub change_entry: Option<usize>,
}

/// `INSERT`. It has two range-table entries: 0 is the target row, and the meaning of 1 is
/// documented on each field.
#[derive(Clone, Debug, PartialEq)]
pub struct Insert {
    /// The leading `WITH` clause.
    pub with: Vec<Cte>,
    /// The target.
    pub table: Arc<Table>,
    /// The target's alias.
    pub alias: Arc<str>,
    /// The rows to insert; `None` for `DEFAULT VALUES` (one row of defaults). The query sees the
    /// insert's level as level 1, but never reads its rows.
    pub source: Option<Box<Query>>,
    /// One expression for each column of the table, of the column's type: range-table entry 1 is
    /// the source's row. Generated and dropped columns are NULL here.
    pub values: Vec<Expr>,
    /// `ON CONFLICT`.
    pub conflict: Option<OnConflict>,
    /// `RETURNING`: entry 0 is the new (or updated) row.
    pub returning: Returning,
}

/// `ON CONFLICT`.
#[derive(Clone, Debug, PartialEq)]
pub struct OnConflict {
    /// The positions of the arbiter indexes in [`Table::indexes`]. Empty means all unique indexes
    /// (only for [`ConflictAction::Nothing`]).
    pub arbiters: Vec<usize>,
    /// The action.
    pub action: ConflictAction,
}

/// The action of `ON CONFLICT`.
#[derive(Clone, Debug, PartialEq)]
pub enum ConflictAction {
    /// `DO NOTHING`.
    Nothing,
    /// `DO UPDATE`: entry 0 is the existing row, entry 1 the row proposed (`EXCLUDED`).
    Update {
        /// The assignments.
        set: Vec<Assignment>,
        /// `WHERE`. The existing row is locked even if the condition is not true.
        filter: Option<Expr>,
    },
}

/// A column and its new value, already of the column's type.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    /// The column.
    pub column: usize,
    /// The value.
    pub value: Expr,
}

/// `UPDATE`. Range-table index 0 is the target's old row; in `RETURNING` the new one.
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    /// The leading `WITH` clause.
    pub with: Vec<Cte>,
    /// The target, at index 0 of `source.range`.
    pub table: Arc<Table>,
    /// The target, `FROM` and `WHERE`.
    pub source: Source,
    /// `SET (a, b) = (SELECT ..)`. Each subquery runs once per row, and `set` reads its result as
    /// range-table entry `source.range.len() + i`.
    pub rows: Vec<SubPlan>,
    /// The assignments, at most one per column.
    pub set: Vec<Assignment>,
    /// `RETURNING`.
    pub returning: Returning,
}

/// `DELETE`. Range-table index 0 is the target's row.
#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    /// The leading `WITH` clause.
    pub with: Vec<Cte>,
    /// The target, at index 0 of `source.range`.
    pub table: Arc<Table>,
    /// The target, `USING` and `WHERE`.
    pub source: Source,
    /// `RETURNING`.
    pub returning: Returning,
}
