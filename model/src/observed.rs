//! The reads and writes of a run on a real server, as far as they are certain.
//!
//! The [cause](crate::cause) of a violation is derived from them as from the trace of a simulator. A
//! version of a row is identified by its allocation, and a table by its index in [`Observed::tables`].

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::inspection::TableState;
use crate::schedule::Event;
use crate::{Dialect, Row};

/// The observed reads and writes of a run that violates a property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    /// The product of the server.
    pub dialect: Dialect,
    /// The label of a process that has ended with an unhandled error, if the judge has found one.
    pub failed: Option<String>,
    /// The start of the window of the violation, if other orders have shown it.
    pub window_start: Option<WindowStart>,
    /// The data or events that the property has checked.
    pub property_input: ObservedInput,
    /// The tables that the run may have written, without their rows.
    pub tables: Vec<TableState>,
    /// The accesses, each with its step, in the order in which a step makes them.
    pub accesses: Vec<(usize, Access)>,
    /// The writes of the statement of each step, if it runs alone after the setup.
    pub alone: BTreeMap<usize, Vec<RowChange>>,
}

/// The start of a race window, which is the stretch of statements in which a pause of a process leads
/// to a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowStart {
    /// The violation occurs if its process pauses just after this step, but not just before it.
    pub step: usize,
    /// The earlier steps of the process whose windows are still open, in ascending order.
    pub enclosing: Vec<usize>,
    /// The [statements](statements_of) that the process sends if it pauses just before the step, so that
    /// the result of that step is fresh. It is `None` if that order has not been run.
    pub if_fresh: Option<Vec<Arc<str>>>,
}

/// Returns the SQL that the process with this label sends in a run, on any of its sessions.
pub fn statements_of(events: &[Event], label: &str) -> Vec<Arc<str>> {
    let is_own = |event: &&Event| event.actor.split('/').next() == Some(label);
    let sql = |event: &Event| Some(Arc::clone(&event.statement.as_ref()?.sql));
    events.iter().filter(is_own).filter_map(sql).collect()
}

/// The data or events that a violated property has checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ObservedInput {
    /// The committed rows of the tables with these names. There are none if only an answer is wrong.
    Tables(Vec<Arc<str>>),
    /// These steps, each of which led to an event or was the victim of a deadlock.
    Steps(Vec<usize>),
    /// The failure of [`Observed::failed`], or else of the process that took the last step.
    Failure,
    /// The waits that remain at the end of the run.
    Waits,
    /// Something that reads, writes and waits do not explain.
    #[default]
    Other,
}

/// Something that a session does to the rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// The result of a query depends on some rows.
    Read {
        /// The table of those rows.
        table: u32,
        /// All versions that they have during the run.
        versions: Vec<Row>,
        /// The number of the last commit that the query saw.
        commit: u64,
    },
    /// A row is written.
    Write(RowChange),
    /// The transaction commits, with a number from 1 on if it has written. Commits whose order is
    /// unknown have the same one.
    Commit(Option<u64>),
    /// The transaction is rolled back.
    Rollback,
}

/// A write to one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    /// The table.
    pub table: u32,
    /// The previous version, or `None` for an insert.
    pub old: Option<Row>,
    /// The new version, or `None` for a delete.
    pub new: Option<Row>,
}
