//! Finds the triggers of a table that a statement fires.

use super::catalog::{Table, Timing, Trigger};

/// The operation that fires a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TriggerOp {
    /// `INSERT`.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
}

impl TriggerOp {
    /// Returns the value of `TG_OP`.
    pub fn name(self) -> &'static str {
        match self {
            TriggerOp::Insert => "INSERT",
            TriggerOp::Update => "UPDATE",
            TriggerOp::Delete => "DELETE",
        }
    }
}

impl Table {
    /// Returns whether any trigger of the table uses a transition table.
    pub fn has_transition_tables(&self) -> bool {
        let mut triggers = self.triggers.iter();
        triggers.any(|t| t.old_table.is_some() || t.new_table.is_some())
    }

    /// Returns whether the table has an enabled trigger of this kind.
    pub fn has_triggers(&self, timing: Timing, each_row: bool, action: TriggerOp) -> bool {
        self.triggers
            .iter()
            .any(|t| is_of_kind(t, timing, each_row, action))
    }
}

/// Returns whether a trigger is enabled and fires at this time, level and event.
pub fn is_of_kind(t: &Trigger, timing: Timing, each_row: bool, action: TriggerOp) -> bool {
    t.enabled
        && t.timing == timing
        && t.each_row == each_row
        && match action {
            TriggerOp::Insert => t.insert,
            TriggerOp::Update => t.update,
            TriggerOp::Delete => t.delete,
        }
}
