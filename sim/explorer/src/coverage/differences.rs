//! Notes that name the statements for which the simulator is known to behave differently from a
//! real server, and the restrictions of the verdict that follow from what the simulator has left out.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::difference::{AppliedDifference, KnownDifference};
use rowlock_engine::omission::Restriction;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, SUBJECTS_SHOWN_MAX};
use rowlock_model::scope::Scope;

use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Returns the scope of the search, with the bounds that the simulator has applied so far.
    pub(crate) fn bounded_scope(&self) -> Scope {
        let mut scope = self.scope.clone();
        for omission in self.global.db.omissions() {
            if let Restriction::Bound(clause) = omission.restriction {
                scope.omissions.insert(clause.to_owned());
            }
        }
        scope
    }

    /// Returns the leftover for a failure that the simulator cannot rule out, if there is one.
    pub(crate) fn simulator_leftover(&self) -> Option<Leftover> {
        let mut omissions = self.global.db.omissions().into_iter();
        omissions.find_map(|omission| match omission.restriction {
            Restriction::Unchecked(text) => Some(Leftover::new(LeftoverKind::Uncontrolled, text)),
            Restriction::Bound(_) => None,
        })
    }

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
                if names.len() > SUBJECTS_SHOWN_MAX {
                    break;
                }
            }
            Note::assumption(applied.difference.note).about(names)
        };
        let applied = self.global.db.applied_differences();
        let wanted = applied.iter().filter(|each| is_wanted(each.difference));
        wanted.map(note).collect()
    }
}
