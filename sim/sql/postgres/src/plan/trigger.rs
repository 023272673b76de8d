//! Finds the triggers of a table that a statement fires.

use super::catalog::{Table, Timing, Trigger};

/// What a statement does to a table, for triggers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// `INSERT`.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
}

impl Action {
    /// `TG_OP`.
    pub fn name(self) -> &'static str {
        match self {
            Action::Insert => "INSERT",
            Action::Update => "UPDATE",
            Action::Delete => "DELETE",
        }
    }
}

impl Table {
    /// Whether a trigger has a table of the changed rows.
    pub fn asks_for_changes(&self) -> bool {
        let mut triggers = self.triggers.iter();
        triggers.any(|t| t.old_table.is_some() || t.new_table.is_some())
    }

    /// Whether there is a trigger of this kind.
    pub fn has_triggers(&self, timing: Timing, each_row: bool, action: Action) -> bool {
        self.triggers
            .iter()
            .any(|t| is_of_kind(t, timing, each_row, action))
    }
}

/// Returns whether a trigger is enabled and fires at this time, level and event.
pub fn is_of_kind(t: &Trigger, timing: Timing, each_row: bool, action: Action) -> bool {
    t.enabled
        && t.timing == timing
        && t.each_row == each_row
        && match action {
            Action::Insert => t.insert,
            Action::Update => t.update,
            Action::Delete => t.delete,
        }
}
