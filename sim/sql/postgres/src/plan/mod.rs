//! Typed plans: what a statement means once every name and type in it is resolved.
//!
//! * [`types`] names the SQL types; [`catalog`] is the schema as plain data.
//! * [`expr`] holds compiled expressions and their evaluation.
//! * [`query`], [`mod@write`] and [`ddl`] are the statements; [`cost`] is how the planner chooses
//!   between the ways to the rows of a table.
//!
//! A plan holds `Arc`s of the catalogue entries that it uses, so it is valid for one version of the
//! catalogue only and must be made again when that changes. The rule of scoping is one sentence:
//! **every [`query::Query`] and every write (`INSERT`, `UPDATE`, `DELETE`) opens one level**, and
//! `level` in an expression counts levels outwards from the innermost one.

use std::sync::Arc;

use rowlock_model::DbError;

use crate::parse::control::TableLockMode;

pub mod catalog;
pub mod cost;
pub mod ddl;
pub mod expr;
pub mod partition;
pub mod qualified;
pub mod query;
pub mod routine;
mod row_order;
pub mod trigger;
pub mod types;
pub mod walk;
pub mod write;

pub(crate) use crate::bind::STAR;
pub use crate::bind::variables;
pub use crate::bind::{
    argument_variables, bind, bind_in_routine, bind_with_values, column_map, descendants,
    variable_type,
};
pub use row_order::{is_order_independent, yields_same_bag};

/// What to do.
#[derive(Clone, Debug, PartialEq)]
pub enum PlanKind {
    /// A query.
    Query(Box<query::Query>),
    /// A data-modifying statement.
    Write(Box<write::Write>),
    /// A change of the schema.
    Ddl(Box<ddl::Ddl>),
    /// `DO`: a function without a name.
    Do(Arc<routine::Routine>),
}

/// The lock of a statement on a stored table.
#[derive(Clone, Debug, PartialEq)]
pub struct TableLock {
    /// The table.
    pub table: Arc<catalog::Table>,
    /// How. A table that is read and written is there twice; one that is read twice only once, with
    /// the stronger mode.
    pub mode: TableLockMode,
    /// The planner looks for ways to find rows of it, and locks all its indexes alike.
    pub locks_indexes: bool,
}

/// A statement of which no plan can be made.
///
/// The server locks a table before it looks at its columns. So such a statement waits like any other, and may
/// turn out right when the change of the schema is committed that it has waited for.
#[derive(Clone, Debug)]
pub struct PlanError {
    /// Why.
    pub error: Box<DbError>,
    /// What the server has locked when it finds that out.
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

/// A statement ready to run, valid for one version of the catalogue.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// What to do.
    pub kind: PlanKind,
    /// The types of `$1`, `$2`, ...
    pub params: Vec<types::Type>,
    /// Partitions were left out because of the values of parameters: the plan is good for these values.
    pub is_parameter_specific: bool,
    /// The columns of the answer; empty if the statement returns no rows at all.
    pub columns: Vec<query::OutputColumn>,
    /// The command tag: `SELECT`, `INSERT`, `CREATE TABLE`.
    pub tag: &'static str,
    /// Stored tables that the statement locks before it starts, in the order in which the server
    /// locks them (that of analysis).
    pub locks: Vec<TableLock>,
    /// How many common table expressions there are: [`query::CteId`]s are below this.
    pub cte_count: u32,
}
