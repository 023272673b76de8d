//! The possible victims of a deadlock on record locks.
//!
//! InnoDB aborts the lightest member of a cycle, and a transaction gets heavier with each page on
//! which it locks a record. The few rows of a check fit on one page, so they do not show the victim of
//! production. A member is a possible victim if a busier table can make it lighter than each of the
//! others. Such a table adds weight in two ways:
//!
//! * A locking scan of a range passes any number of pages, and keeps that weight even if READ
//!   COMMITTED releases the locks. A foreign key that cascades scans the child rows in this way. A scan
//!   that `LIMIT` ends at its first row counts too, because it locks the deleted records before that
//!   row until they are purged. [`RangeScans`] has the exceptions.
//! * The records that a transaction has looked up can lie on different pages. See [`gain_from_pages`].
//!
//! A search normally aborts only the usual victim, so that a real server can repeat its
//! counterexample with the same rows. If there are other possible victims, a second search tries
//! each of them, and so do the episodes.

use std::collections::BTreeSet;

use rowlock_engine::discovery;
use rowlock_model::plan::PlanChoice;

use super::{LockKind, Mode};
use crate::flavor::TieBreak;
use crate::optimizer::range::KeyRange;
use crate::storage::key::KeyField;
use crate::storage::layout::IndexId;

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
    /// The server aborts this member if the other members have locked records on more pages.
    InBusierTable,
}

/// A locking scan that would pass more records in a busier table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RangeScan {
    pub(crate) index: IndexId,
    pub(crate) mode: Mode,
    /// The ranges, in the order of the scan.
    pub(crate) ranges: Vec<KeyRange>,
    pub(crate) is_reverse: bool,
    /// Whether the scan locks every record of its ranges and nothing else, so that the ranges
    /// determine its weight.
    pub(crate) is_plain: bool,
    pub(crate) progress: ScanProgress,
}

/// How far a [`RangeScan`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ScanProgress {
    /// The scan is yet to return its first row.
    Starting,
    /// The scan has stopped at a row whose primary key is the bound of its range, as `id >= 1 LIMIT 1`
    /// does at the ID 1. No record can precede that row.
    AtBound,
    /// The scan has returned another row.
    Advanced,
    /// The scan has reached its end.
    Finished,
}

impl RangeScan {
    /// Returns the first key and whether the scan includes it, or `None` for the end of the index.
    pub(crate) fn start(&self) -> Option<(&[KeyField], bool)> {
        let first = self.ranges.first()?;
        if self.is_reverse {
            first.high()
        } else {
            first.low()
        }
    }

    /// Returns whether this scan began at the same place as `other`, or at the end of the index.
    fn starts_no_later_than(&self, other: &RangeScan) -> bool {
        self.index == other.index
            && self.is_reverse == other.is_reverse
            && (self.start().is_none() || self.start() == other.start())
    }

    /// Returns whether this scan has gained at least as much weight as `other` can, in any table.
    fn outweighs(&self, other: &RangeScan) -> bool {
        (self.index, self.mode) == (other.index, other.mode)
            && self.is_plain
            && other.is_plain
            && self.progress == ScanProgress::Finished
            && (self.ranges == [KeyRange::All] || self.ranges == other.ranges)
    }
}

/// The locking scans of a transaction that would pass more records in a busier table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangeScans {
    /// The latest such scan of each index in each mode.
    latest: Vec<RangeScan>,
    /// Whether the transaction has made further scans, which are not compared with those of a rival.
    has_others: bool,
}

impl RangeScans {
    /// Records that a scan begins.
    pub(crate) fn begin(&mut self, scan: RangeScan) {
        let is_replaced = |old: &RangeScan| (old.index, old.mode) == (scan.index, scan.mode);
        let Some(at) = self.latest.iter().position(is_replaced) else {
            self.latest.push(scan);
            return;
        };
        let old = &mut self.latest[at];
        if !old.outweighs(&scan) {
            self.has_others |= old.progress != ScanProgress::AtBound;
            *old = scan;
        }
    }

    /// Records a scan that can pass any number of records, such as that of a cascade.
    pub(crate) fn add_other(&mut self) {
        self.has_others = true;
    }

    /// Returns the latest scan of an index in a mode, with its position.
    pub(crate) fn find(&self, index: IndexId, mode: Mode) -> Option<(usize, &RangeScan)> {
        let mut scans = self.latest.iter().enumerate();
        scans.find(|(_, scan)| (scan.index, scan.mode) == (index, mode))
    }

    /// Sets the progress of the scan at a position that [`find`](Self::find) has returned.
    pub(crate) fn set_progress(&mut self, at: usize, progress: ScanProgress) {
        self.latest[at].progress = progress;
    }

    /// Returns whether more rows could add weight to these scans that they do not add to the scans of a
    /// `rival`. `blocked_in` is the index in which the transaction waits for a next-key lock of the rival,
    /// if it does. A rival that began no later in that index has locked all that a starting scan could pass.
    pub(super) fn can_outgrow(&self, rival: &RangeScans, blocked_in: Option<IndexId>) -> bool {
        let is_bounded = |scan: &RangeScan| {
            let is_held_back =
                scan.progress == ScanProgress::Starting && blocked_in == Some(scan.index);
            scan.progress == ScanProgress::AtBound
                || rival.latest.iter().any(|other| {
                    other.outweighs(scan) || (is_held_back && other.starts_no_later_than(scan))
                })
        };
        self.has_others || !self.latest.iter().all(is_bounded)
    }
}

/// A lock of one of two transactions whose weights are compared. On each page, equal values share a
/// lock structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PageLock {
    pub(super) is_of_rival: bool,
    pub(super) mode: Mode,
    pub(super) kind: LockKind,
}

/// Returns how much weight a transaction can gain on its rival if the records of an index lie on
/// several pages instead of one. `records` has the locks of each record, in the order of the index. A page
/// can end after any record.
pub(super) fn gain_from_pages(records: &[Vec<PageLock>]) -> usize {
    // `best[n]` is the greatest lead that the first `n` records can give.
    let mut best = vec![0_isize];
    let mut on_one_page = 0;
    for end in 0..records.len() {
        let mut page = BTreeSet::new();
        let mut lead = 0;
        let mut greatest = isize::MIN;
        for start in (0..=end).rev() {
            for lock in &records[start] {
                if page.insert(*lock) {
                    lead += if lock.is_of_rival { -1 } else { 1 };
                }
            }
            greatest = greatest.max(best[start] + lead);
        }
        best.push(greatest);
        on_one_page = lead;
    }
    best[records.len()].abs_diff(on_one_page)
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

/// Returns the candidacy of each member of a cycle, given their `weights`. `gain` takes the positions
/// of two members, and returns how much weight the first can gain on the second in a busier table.
pub(super) fn candidacies(
    weights: &[usize],
    tie_break: TieBreak,
    gain: impl Fn(usize, usize) -> usize,
) -> Vec<Candidacy> {
    let usual = lightest(weights, tie_break);
    let candidacy = |at: usize| {
        let busy_weight = |other: usize| {
            if other == at {
                weights[other]
            } else {
                weights[other].saturating_add(gain(other, at))
            }
        };
        let busy_weights = Vec::from_iter((0..weights.len()).map(busy_weight));
        if at == usual {
            Candidacy::Usual
        } else if lightest(&busy_weights, tie_break) == at {
            Candidacy::InBusierTable
        } else {
            Candidacy::Spared
        }
    };
    (0..weights.len()).map(candidacy).collect()
}

#[cfg(test)]
mod tests {
    use super::Candidacy::{InBusierTable, Spared, Usual};
    use super::*;

    #[test]
    fn a_member_is_a_candidate_if_all_that_precede_it_can_outgrow_it() {
        let of = |weights: &[usize], scanner: usize| {
            candidacies(weights, TieBreak::Last, |member, _| {
                if member == scanner { usize::MAX } else { 0 }
            })
        };
        assert_eq!(of(&[9, 3], 1), [InBusierTable, Usual]);
        assert_eq!(of(&[9, 3], 0), [Spared, Usual]);
        // The start of the cycle loses a tie.
        assert_eq!(of(&[4, 4], 0), [Usual, InBusierTable]);
        assert_eq!(of(&[4, 4], 1), [Usual, Spared]);
        assert_eq!(of(&[3, 4, 5], 0), [Usual, InBusierTable, Spared]);
    }

    #[test]
    fn pages_add_weight_only_where_they_do_not_divide_the_locks_of_the_rival_too() {
        // Each word is a record, with the locks of the transaction (`a`) and of its rival (`b`).
        let gain = |records: &str| {
            let lock = |owner| PageLock {
                is_of_rival: owner == 'b',
                mode: Mode::S,
                kind: LockKind::Record,
            };
            let locks = |word: &str| word.chars().map(lock).collect();
            gain_from_pages(&Vec::from_iter(records.split(' ').map(locks)))
        };
        assert_eq!(gain("a b"), 0);
        assert_eq!(gain("a a a b"), 2);
        assert_eq!(gain("ab ab ab"), 0);
        assert_eq!(gain("b a a b"), 0);
        assert_eq!(gain("b a a a b"), 1);
    }
}
