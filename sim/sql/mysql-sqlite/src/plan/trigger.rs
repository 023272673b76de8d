//! SQLite triggers ("CREATE TRIGGER").
//!
//! A trigger is a list of statements. The row that fires it is passed to them as parameters: first
//! the new row with its rowid, then the old row ([`parameter`]).

use std::sync::Arc;

use crate::catalog::{ConflictAction, Table};
use crate::parse::Parsed;

/// When a trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Time {
    /// Before the row is written.
    Before,
    /// After the row is written.
    After,
}

/// The event that fires a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// `INSERT`.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
}

/// The new or old row of a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// `NEW`.
    New,
    /// `OLD`.
    Old,
}

impl Side {
    /// Returns the row that a qualifier refers to.
    pub(crate) fn from_name(name: &str) -> Option<Side> {
        match () {
            () if name.eq_ignore_ascii_case("new") => Some(Side::New),
            () if name.eq_ignore_ascii_case("old") => Some(Side::Old),
            () => None,
        }
    }
}

/// A trigger.
#[derive(Clone, Debug, PartialEq)]
pub struct Trigger {
    /// The trigger name.
    pub name: Arc<str>,
    /// The table name.
    pub table: Arc<str>,
    /// When it fires.
    pub time: Time,
    /// The triggering event.
    pub event: Event,
    /// `UPDATE OF`: the trigger fires only if one of these columns is assigned. Empty means any
    /// column.
    pub columns: Vec<Arc<str>>,
    /// The `WHEN` condition, as a single-value query.
    pub when: Option<Parsed>,
    /// The statements of the body.
    pub body: Vec<Parsed>,
}

/// Returns the parameter number for a column of the new or old row. `None` means the rowid.
pub fn parameter(table: &Table, side: Side, column: Option<usize>) -> usize {
    let width = table.columns.len() + 1;
    let first = match side {
        Side::New => 0,
        Side::Old => width,
    };
    first + column.unwrap_or(table.columns.len())
}

/// Parses the action of `RAISE`. `Ignore` skips the rest of the trigger and the row that fired it.
pub(crate) fn raise_action(word: &str) -> Option<ConflictAction> {
    Some(match word {
        "IGNORE" => ConflictAction::Ignore,
        "ABORT" => ConflictAction::Abort,
        "FAIL" => ConflictAction::Fail,
        "ROLLBACK" => ConflictAction::Rollback,
        _ => return None,
    })
}
