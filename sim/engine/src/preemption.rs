//! Decides at which preemption point a step pauses.
//!
//! A server reports each point that a statement reaches to its [`Preemptor`]. The preemptor is
//! configured for one step at a time, so it is not part of the server's state.

use std::sync::Arc;

use rowlock_model::preemption::{
    AdjacentLocks, PauseAt, PointKind, PreemptionPoint, RequestedLock,
};
use rustc_hash::FxHashMap;

/// The name of a preemption point, without the number of its occurrence.
type PointName = (PointKind, Arc<str>, Option<Arc<AdjacentLocks>>);

/// Tracks the preemption points of the current step.
#[derive(Clone, Debug, Default)]
pub struct Preemptor {
    target: Option<PauseAt>,
    /// Whether the step has done something that another session could affect or observe.
    has_progressed: bool,
    /// The number of points that count toward [`PauseAt::Nth`].
    counted: u16,
    /// How often the step has reached a point of each name.
    reached: FxHashMap<PointName, u16>,
    /// The table lock that the step has requested last.
    previous_lock: Option<RequestedLock>,
    /// Whether any of the step's table locks is contended.
    has_contended_table: bool,
    /// The number of points between table locks.
    table_points: u16,
}

impl Preemptor {
    /// Selects the point at which the next step pauses.
    pub fn set(&mut self, target: Option<PauseAt>) {
        *self = Preemptor {
            target,
            ..Preemptor::default()
        };
    }

    /// Returns whether the current step may pause. If not, its points need not be reported.
    #[inline]
    pub fn is_armed(&self) -> bool {
        self.target.is_some()
    }

    /// Records that the step has done something that another session could affect or observe, such
    /// as taking a snapshot. Passing a point implies this for the action that follows it.
    #[inline]
    pub fn record_progress(&mut self) {
        self.has_progressed = true;
    }

    /// Records that the step resumes a statement that was blocked, or that paused before `paused`.
    #[inline]
    pub fn record_resume(&mut self, paused: Option<PointKind>) {
        self.has_progressed = !matches!(paused, Some(PointKind::Statement | PointKind::Commit));
    }

    /// Reports that the step has reached a point before an action on `object`. Returns the point if
    /// the step must pause there.
    pub fn reach(&mut self, kind: PointKind, object: &str) -> Option<PreemptionPoint> {
        self.target.as_ref()?;
        // The start of a statement is not an action, so the next point adds nothing to this one.
        let counts = std::mem::replace(&mut self.has_progressed, kind != PointKind::Statement);
        if !counts && matches!(kind, PointKind::Statement | PointKind::Commit) {
            return None;
        }
        self.counted = self.counted.saturating_add(u16::from(counts));
        let point = self.name(kind, object, None);
        let pauses = match self.target.as_ref()? {
            PauseAt::Nth(n) => counts && self.counted == *n,
            PauseAt::NextRow => matches!(kind, PointKind::Row | PointKind::Insert),
            PauseAt::Point(wanted) => *wanted == point,
            PauseAt::NthTableLock(_) | PauseAt::NthTableLockIfContended(_) => false,
        };
        self.pause_if(pauses, point)
    }

    /// Returns whether the current step may pause between table locks. If not, they need not be
    /// reported.
    #[inline]
    pub fn is_armed_for_tables(&self) -> bool {
        match &self.target {
            Some(PauseAt::NthTableLock(_) | PauseAt::NthTableLockIfContended(_)) => true,
            Some(PauseAt::Point(point)) => point.kind == PointKind::TableLock,
            Some(PauseAt::Nth(_) | PauseAt::NextRow) | None => false,
        }
    }

    /// Reports that the step is about to request a table lock that keeps out more than those
    /// that its session holds. `is_contended` comes from [`crate::contention`], and all else must
    /// depend only on the state. Returns the point if the step must pause before the request.
    ///
    /// The first such lock of a step has no point. A lock for which the statement has waited is not
    /// reported again, because a statement can resume late without a preemption.
    pub fn reach_table_lock(
        &mut self,
        next: RequestedLock,
        is_contended: bool,
    ) -> Option<PreemptionPoint> {
        let matters = is_contended && self.has_contended_table;
        self.has_contended_table |= is_contended;
        let previous = self.previous_lock.replace(next.clone())?;
        self.table_points = self.table_points.saturating_add(1);
        let locks = Arc::new(AdjacentLocks { previous, next });
        let point = self.name(PointKind::TableLock, "", Some(locks));
        let pauses = match self.target.as_ref()? {
            PauseAt::NthTableLock(n) => self.table_points == *n,
            PauseAt::NthTableLockIfContended(n) => matters && self.table_points == *n,
            PauseAt::Point(wanted) => *wanted == point,
            PauseAt::Nth(_) | PauseAt::NextRow => false,
        };
        self.pause_if(pauses, point)
    }

    /// Names a point that the step has reached.
    fn name(
        &mut self,
        kind: PointKind,
        object: &str,
        locks: Option<Arc<AdjacentLocks>>,
    ) -> PreemptionPoint {
        let object = Arc::from(object);
        let key = (kind, Arc::clone(&object), locks.clone());
        let occurrence = self.reached.entry(key).or_default();
        *occurrence = occurrence.saturating_add(1);
        PreemptionPoint {
            kind,
            object,
            locks,
            occurrence: *occurrence,
        }
    }

    fn pause_if(&mut self, pauses: bool, point: PreemptionPoint) -> Option<PreemptionPoint> {
        if pauses {
            self.target = None;
        }
        pauses.then_some(point)
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::preemption::LockStage;

    use super::*;

    /// Returns where a statement that locks a row and inserts two pauses.
    fn pause(at: PauseAt, has_snapshot: bool) -> Option<String> {
        let mut preemptor = Preemptor::default();
        preemptor.set(Some(at));
        if has_snapshot {
            preemptor.record_progress();
        }
        let points = [
            (PointKind::Row, "a (0,1)"),
            (PointKind::Insert, "b"),
            (PointKind::Insert, "b"),
            (PointKind::Commit, ""),
        ];
        let mut reached = points.iter().map(|(kind, on)| preemptor.reach(*kind, on));
        reached.find_map(|point| Some(point?.to_string()))
    }

    #[test]
    fn first_point_counts_only_after_progress() {
        assert_eq!(pause(PauseAt::Nth(1), true).unwrap(), "a (0,1)");
        assert_eq!(pause(PauseAt::Nth(1), false).unwrap(), "inserting into b");
        assert_eq!(pause(PauseAt::Nth(3), false).unwrap(), "its commit");
        assert_eq!(pause(PauseAt::Nth(4), false), None);
    }

    #[test]
    fn table_locks_keep_their_numbers_and_matter_only_between_contended_ones() {
        let pause = |at| {
            let mut preemptor = Preemptor::default();
            preemptor.set(Some(at));
            let locks = [("a", false), ("b", true), ("c", false), ("d", true)];
            locks.into_iter().find_map(|(table, is_contended)| {
                let lock = RequestedLock {
                    table: table.into(),
                    stage: LockStage::Initial,
                };
                Some(preemptor.reach_table_lock(lock, is_contended)?.to_string())
            })
        };
        let contended = |number| pause(PauseAt::NthTableLockIfContended(number));
        let first = pause(PauseAt::NthTableLock(1));
        assert_eq!(first.unwrap(), "locking b after a");
        assert_eq!((contended(1), contended(2)), (None, None));
        assert_eq!(contended(3).unwrap(), "locking d after c");
        assert_eq!(pause(PauseAt::NthTableLock(4)), None);
    }

    #[test]
    fn every_point_can_be_named() {
        for name in ["a (0,1)", "inserting into b #2", "its commit"] {
            let at = PauseAt::from_point(Some(&name.parse().unwrap())).unwrap();
            assert_eq!(pause(at, false).unwrap(), name);
        }
    }
}
