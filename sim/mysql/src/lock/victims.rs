//! The possible victims of a deadlock on record locks.
//!
//! InnoDB aborts the lightest member of a cycle, and a transaction gets heavier with each page on
//! which it locks a record. A locking scan of a range passes more pages in a busier table, and keeps
//! that weight even if READ COMMITTED releases the locks. The few rows of a check therefore do not show
//! the victim of production. A member is a possible victim if every member that the server would abort
//! in preference to it has scanned a range. Plain reads and lookups of unique keys do not count.

use rowlock_engine::discovery;
use rowlock_model::plan::PlanChoice;

use crate::flavor::TieBreak;

/// How the victim of a deadlock is chosen. Not part of the state, and not affected by undo.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VictimPolicy {
    /// The lightest member is aborted at once. No alternative is listed, as during the setup.
    #[default]
    Lightest,
    /// The lightest member is aborted at once, during a search.
    Explored {
        /// Whether a deadlock in any execution has had several possible victims.
        has_alternative: bool,
    },
    /// A deadlock with several possible victims lasts until the explorer chooses one of them.
    Offered,
}

impl VictimPolicy {
    /// Returns the policy for a search with these alternatives.
    pub(crate) fn from_plans(plans: &[PlanChoice]) -> VictimPolicy {
        if plans.iter().any(PlanChoice::offers_victims) {
            VictimPolicy::Offered
        } else {
            VictimPolicy::Explored {
                has_alternative: false,
            }
        }
    }

    /// Returns the other policy, if it could have changed an execution so far.
    pub(crate) fn alternative(self) -> Option<PlanChoice> {
        (self
            == VictimPolicy::Explored {
                has_alternative: true,
            })
        .then_some(PlanChoice::OtherVictim)
    }

    /// Records that a deadlock has several possible victims, and returns whether the explorer chooses.
    pub(super) fn leaves_choice(&mut self) -> bool {
        if *self
            == (VictimPolicy::Explored {
                has_alternative: false,
            })
        {
            *self = VictimPolicy::Explored {
                has_alternative: true,
            };
            discovery::record();
        }
        *self == VictimPolicy::Offered
    }
}

/// Whether a member of a deadlock can be its victim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Candidacy {
    /// The server aborts another member, whatever the size of the tables.
    Spared,
    /// The server aborts this member if the tables have their current rows.
    Usual,
    /// The server aborts this member if the scans of other members have locked more rows.
    InBusierTable,
}

/// The properties of a member of a deadlock that decide whether it is the victim.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) weight: usize,
    /// Whether it has scanned a range with locks.
    pub(super) has_locked_range: bool,
    /// Whether it copies a whole table, and so gains weight faster than any scan of that table.
    pub(super) copies_table: bool,
}

/// Returns the position of the lightest member of a cycle. On a tie, prefers the start of the cycle,
/// and otherwise the first or last in the chain.
pub(super) fn lightest(weights: &[usize], tie_break: TieBreak) -> usize {
    let least = weights.iter().min().copied().unwrap_or(0);
    let mut lightest = (0..weights.len()).filter(|at| weights[*at] == least);
    let at = match tie_break {
        TieBreak::Last if weights[0] != least => lightest.next_back(),
        TieBreak::First | TieBreak::Last => lightest.next(),
    };
    at.unwrap_or(0)
}

/// Returns the candidacy of each member of a cycle.
pub(super) fn candidacies(cycle: &[Member], tie_break: TieBreak) -> Vec<Candidacy> {
    let weights = Vec::from_iter(cycle.iter().map(|member| member.weight));
    let usual = lightest(&weights, tie_break);
    let candidacy = |at: usize| {
        let busy_weight = |(other, member): (usize, &Member)| {
            if other != at && member.has_locked_range {
                usize::MAX
            } else {
                member.weight
            }
        };
        let busy_weights = Vec::from_iter(cycle.iter().enumerate().map(busy_weight));
        if at == usual {
            Candidacy::Usual
        } else if !cycle[at].copies_table && lightest(&busy_weights, tie_break) == at {
            Candidacy::InBusierTable
        } else {
            Candidacy::Spared
        }
    };
    (0..cycle.len()).map(candidacy).collect()
}

#[cfg(test)]
mod tests {
    use super::Candidacy::{InBusierTable, Spared, Usual};
    use super::*;

    #[test]
    fn a_member_is_a_candidate_if_all_that_precede_it_have_scanned_a_range() {
        let lookup = |weight| Member {
            weight,
            has_locked_range: false,
            copies_table: false,
        };
        let scan = |weight| Member {
            has_locked_range: true,
            ..lookup(weight)
        };
        let copy = |weight| Member {
            copies_table: true,
            ..lookup(weight)
        };
        let of = |cycle: &[Member]| candidacies(cycle, TieBreak::Last);
        assert_eq!(of(&[lookup(9), scan(3)]), [InBusierTable, Usual]);
        assert_eq!(of(&[scan(9), lookup(3)]), [Spared, Usual]);
        assert_eq!(of(&[copy(9), scan(3)]), [Spared, Usual]);
        // The start of the cycle loses a tie.
        assert_eq!(of(&[scan(4), lookup(4)]), [Usual, InBusierTable]);
        assert_eq!(of(&[lookup(4), scan(4)]), [Usual, Spared]);
        assert_eq!(
            of(&[scan(3), lookup(4), lookup(5)]),
            [Usual, InBusierTable, Spared]
        );
    }
}
