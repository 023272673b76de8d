//! Typed plans: statements with all names and types resolved.
//!
//! * [`types`] defines the SQL types, and [`catalog`] is the schema as plain data.
//! * [`expr`] contains compiled expressions and their evaluation.
//! * [`query`], [`mod@write`] and [`ddl`] define the statements, and [`cost`] chooses the access
//!   path for each table.
//!
//! A plan holds `Arc`s of the catalog entries that it uses, so it is valid for one version of the
//! catalog and must be rebuilt when that changes. There is one scoping rule: **every
//! [`query::Query`] and every write (`INSERT`, `UPDATE`, `DELETE`) opens one level**, and `level`
//! in an expression counts outward from the innermost level.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::DbError;

use crate::parse::control::TableLockMode;

pub mod catalog;
pub mod cost;
pub mod dataflow;
pub mod ddl;
pub mod deparsed;
pub mod expr;
mod guards;
pub mod oid;
pub mod partition;
pub mod qualified;
pub mod query;
pub mod routine;
mod row_order;
pub mod size_use;
pub mod trigger;
pub mod types;
pub mod unmodeled;
pub mod walk;
pub mod write;

pub(crate) use crate::bind::STAR;
pub use crate::bind::variables;
pub use crate::bind::{
    argument_type, bind_argument, bind_prepared, convert_argument, repeat_values,
};
pub use crate::bind::{
    argument_variables, bind, bind_in_routine, bind_with_values, column_map, descendants,
    variable_type,
};
pub use crate::bind::{is_system_relation, undefined_relation};
pub use row_order::{is_order_independent, sorts_by_key, yields_same_bag};

/// The kind of statement that a plan executes.
#[derive(Clone, Debug, PartialEq)]
pub enum PlanKind {
    /// A query.
    Query(Box<query::Query>),
    /// A data-modifying statement.
    Write(Box<write::Write>),
    /// A DDL statement.
    Ddl(Box<ddl::Ddl>),
    /// `DO`, represented as an anonymous function.
    Do(Arc<routine::Routine>),
}

/// A table lock that a statement takes.
#[derive(Clone, Debug, PartialEq)]
pub struct TableLock {
    /// The table.
    pub table: Arc<catalog::Table>,
    /// The lock mode. A table that is used in several modes appears once for each.
    pub mode: TableLockMode,
    /// Whether the planner considers access paths for the table, and so locks all its indexes in
    /// the same mode.
    pub locks_indexes: bool,
}

/// The error for a statement that cannot be planned, with the locks that it takes first.
///
/// The server locks a table before it resolves its columns. An invalid statement therefore waits
/// like any other, and may become valid once the schema change that it waited for commits.
#[derive(Clone, Debug)]
pub struct PlanError {
    /// The planning error.
    pub error: Box<DbError>,
    /// The locks that the server holds when it detects the error.
    pub locks: Vec<TableLock>,
}

impl From<DbError> for PlanError {
    fn from(error: DbError) -> PlanError {
        PlanError {
            error: Box::new(error),
            locks: Vec::new(),
        }
    }
}

impl From<PlanError> for DbError {
    fn from(plan_error: PlanError) -> Self {
        *plan_error.error
    }
}

/// A statement that is ready to run, valid for one version of the catalog.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The statement to execute.
    pub kind: PlanKind,
    /// The types of `$1`, `$2`, ...
    pub params: Vec<types::Type>,
    /// The positions of the parameters whose values can exclude partitions. A plan that was made
    /// with values is valid only while these are the same.
    pub pruning_params: BTreeSet<usize>,
    /// The result columns. Empty if the statement does not return a result set.
    pub columns: Vec<query::OutputColumn>,
    /// The command tag: `SELECT`, `INSERT`, `CREATE TABLE`.
    pub tag: &'static str,
    /// The tables that the statement locks before it starts, in the order of its first execution:
    /// parse analysis, rewriting, planning.
    pub locks: Vec<TableLock>,
    /// The number of leading `locks` that are taken before planning, and so by `PREPARE`.
    pub analysis_lock_count: usize,
    /// The same locks in the order in which the server takes them for a cached statement, if that
    /// order differs.
    pub cached_locks: Option<Vec<TableLock>>,
    /// The further locks that a generic plan would take, on the partitions that only the values of
    /// parameters exclude.
    pub generic_locks: Vec<TableLock>,
    /// The tables to whose row types the statement casts. The server may lock each of them briefly.
    pub cast_row_types: BTreeSet<catalog::RelationId>,
    /// Whether the value of a literal depends on the time zone in which the statement was analyzed.
    pub has_local_literal: bool,
    /// The number of common table expressions. Every [`query::CteId`] is less than this.
    pub cte_count: u32,
    /// Whether the plan needs additional stack space ([`crate::nesting::with_room`]).
    pub is_deep: bool,
}
