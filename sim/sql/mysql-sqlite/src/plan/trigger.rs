//! Triggers of SQLite ("CREATE TRIGGER").
//!
//! A trigger is a list of statements. The row that fires it is handed to them as parameters: first the new
//! row with its rowid, then the old one ([`parameter`]).

use std::sync::Arc;

use crate::catalog::{ConflictAction, Table};
use crate::parse::Parsed;

/// When a trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Time {
    /// Before the row is written.
    Before,
    /// Afterwards.
    After,
}

/// What fires a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// `INSERT`.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
}

/// Which of the two rows of a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// `NEW`.
    New,
    /// `OLD`.
    Old,
}

impl Side {
    /// The row that a qualifier names.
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
    /// Its name.
    pub name: Arc<str>,
    /// Its table.
    pub table: Arc<str>,
    /// When it fires.
    pub time: Time,
    /// On which change.
    pub event: Event,
    /// `UPDATE OF`: only if one of these is assigned; empty for any.
    pub columns: Vec<Arc<str>>,
    /// `WHEN`, as a query of one value.
    pub when: Option<Parsed>,
    /// What it does.
    pub body: Vec<Parsed>,
}

/// The number of the parameter that stands for a column of one of the rows; `None` is the rowid.
pub fn parameter(table: &Table, side: Side, column: Option<usize>) -> usize {
    let width = table.columns.len() + 1;
    let first = match side {
        Side::New => 0,
        Side::Old => width,
    };
    first + column.unwrap_or(table.columns.len())
}

/// What `RAISE` asks for; `Ignore` leaves the rest of the trigger and the row that fired it.
pub(crate) fn raise_action(word: &str) -> Option<ConflictAction> {
    Some(match word {
        "IGNORE" => ConflictAction::Ignore,
        "ABORT" => ConflictAction::Abort,
        "FAIL" => ConflictAction::Fail,
        "ROLLBACK" => ConflictAction::Rollback,
        _ => return None,
    })
}
