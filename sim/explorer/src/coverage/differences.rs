//! Notes that name the statements for which the simulator is known to behave differently from a
//! real server.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::difference::{AppliedDifference, KnownDifference};
use rowlock_model::note::Note;

use crate::explorer::ActiveExploration;

/// The number of statements that a note names. A program that writes its values into the SQL text
/// can send any number.
const NAMES_SHOWN_MAX: usize = 3;

impl ActiveExploration {
    /// Returns one note for each known difference between the simulator and a real server that
    /// affects a statement of this search.
    pub(crate) fn difference_notes(&self) -> Vec<Note> {
        self.notes_on_differences(|_| true)
    }

    /// Like `difference_notes`, but only for the differences between the simulator and a real
    /// server that can cause a violation which the real server does not have.
    pub(crate) fn false_alarm_notes(&self) -> Vec<Note> {
        self.notes_on_differences(|difference| difference.can_cause_false_alarm)
    }

    fn notes_on_differences(&self, is_wanted: fn(&KnownDifference) -> bool) -> Vec<Note> {
        let note = |applied: &AppliedDifference| {
            let name = |sql: &Option<Arc<str>>| match sql {
                Some(sql) => self.describe_sql(sql),
                None => "the setup".to_owned(),
            };
            let mut names = BTreeSet::new();
            for sql in &applied.requests {
                names.insert(name(sql));
                if names.len() > NAMES_SHOWN_MAX {
                    break;
                }
            }
            let mut names = Vec::from_iter(names);
            if let Some(more) = names.get_mut(NAMES_SHOWN_MAX) {
                "others".clone_into(more);
            }
            let last = names.pop().unwrap_or_default();
            let subject = if names.is_empty() {
                last
            } else {
                format!("{} and {last}", names.join(", "))
            };
            Note::assumption(format!("{subject} {}", applied.difference.note))
        };
        let applied = self.global.db.applied_differences();
        let wanted = applied.iter().filter(|each| is_wanted(each.difference));
        wanted.map(note).collect()
    }
}
