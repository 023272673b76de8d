//! Index scans: which records a scan visits, in which order, and which locks it takes on them.
//!
//! A scan reads one index, range by range. It locks each record first, and only then checks whether
//! the record is past the end, is delete-marked or has a row. The access path therefore determines
//! the locks, not the result (see the README section on the locks that a scan takes).

use std::cmp::Ordering;
use std::hash::Hash;
use std::ops::Bound;
use std::rc::Rc;

use rowlock_engine::world::Digest;
use rowlock_model::preemption::PreemptionPoint;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Isolation, Row};

use super::key::{Key, KeyField, Pos};
use super::layout::{IndexId, IndexLayout, TableLayout};
use super::records::Record;
use super::store::Store;
use crate::lock::pause::PauseTaken;
use crate::lock::{LockError, LockGrant, LockKind, LockWaitPolicy, Mode};
use crate::optimizer::range::{KeyFilter, KeyRange};

/// The position of a scan within its current range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CursorPosition {
    /// Before the first record.
    Start,
    /// On a position that is yet to be visited or must be revisited.
    On(Pos),
    /// After a position, in the scan direction.
    After(Pos),
    /// After the last record.
    End,
}

/// A lock acquired for the last candidate row, which READ COMMITTED may release.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquiredLock {
    pub(crate) index: IndexId,
    pub(crate) pos: Pos,
    pub(crate) mode: Mode,
    pub(crate) span: LockKind,
}

/// The plan for scanning one index.
#[derive(Clone, Debug)]
pub struct ScanPlan {
    /// The table layout.
    pub layout: Rc<TableLayout>,
    /// The position of the index in the table layout.
    pub index: usize,
    /// The ranges, in scan order.
    pub ranges: Vec<KeyRange>,
    /// Whether to scan backward.
    pub reverse: bool,
    /// Whether the requested order uses columns beyond the declared columns of the index.
    pub sorts_by_clustered_key: bool,
    /// The record lock mode, or `None` for a consistent read.
    pub lock: Option<Mode>,
    /// The action to take if a record is locked.
    pub wait_policy: LockWaitPolicy,
    /// The lock wait timeout in seconds, if the statement sets one (`WAIT n`).
    pub wait_seconds: Option<u32>,
    /// Whether the row is looked up in the clustered index.
    pub lookup: bool,
    /// Whether predicates on the columns of a secondary index are checked before the row lookup
    /// (index condition pushdown). The record past the end is then locked, but its row is not.
    pub pushes_down_conditions: bool,
    /// Whether equalities are read as ranges, which is the case for writes and for multiple ranges.
    pub is_range_access: bool,
    /// The pushed-down predicates, in addition to the range.
    pub filters: Vec<KeyFilter>,
    /// Whether this is a semi-consistent read, which returns the last committed version of a locked
    /// record.
    pub semi_consistent: bool,
    /// Whether this is `const` access: the single row is read before the predicates are evaluated,
    /// so it stays locked.
    pub constant: bool,
}

/// The position of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cursor {
    pub(crate) range: usize,
    pub(crate) at: CursorPosition,
    /// Whether no record of the range has been visited yet.
    pub(crate) first: bool,
    pub(crate) acquired: Vec<AcquiredLock>,
    /// Whether the end key of the range was found exactly, so that no later record can be in the
    /// range.
    found_end_key: bool,
    /// Whether the last candidate must now be locked, waiting if necessary.
    pub(crate) must_lock: bool,
    /// The pause already taken at this position.
    pub(crate) pause_taken: PauseTaken,
}

/// A row returned by a scan.
#[derive(Clone, Debug, PartialEq)]
pub struct ScannedRow {
    /// The key in the clustered index.
    pub key: Key,
    /// The values, including hidden columns.
    pub row: Row,
    /// Whether the row is not locked yet; see [`ScanPlan::semi_consistent`].
    pub tentative: bool,
}

/// The reason why a scan stopped without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanStop {
    /// A lock request was not granted.
    Lock(LockError),
    /// Under snapshot isolation, a record is newer than the read view.
    RecordChanged,
    /// The scan was preempted at this point.
    Paused(PreemptionPoint),
}

impl From<LockError> for ScanStop {
    fn from(lock_error: LockError) -> ScanStop {
        ScanStop::Lock(lock_error)
    }
}

/// The outcome of visiting one position.
pub(crate) enum VisitOutcome {
    Row(ScannedRow),
    Next,
    RangeEnds,
}

impl Default for Cursor {
    fn default() -> Cursor {
        Cursor {
            range: 0,
            at: CursorPosition::Start,
            first: true,
            acquired: Vec::new(),
            found_end_key: false,
            must_lock: false,
            pause_taken: PauseTaken::Nothing,
        }
    }
}

impl ScanPlan {
    pub(crate) fn index_layout(&self) -> &IndexLayout {
        &self.layout.indexes[self.index]
    }

    pub(crate) fn is_clustered(&self) -> bool {
        self.index == 0
    }

    /// Returns whether a range is read backward. A range with at most one record is simply looked
    /// up, as are equalities on all columns among several ranges.
    pub(crate) fn is_reverse(&self, range: &KeyRange) -> bool {
        let whole = match range {
            KeyRange::Exact(parts) => parts.len() >= self.index_layout().declared_columns,
            _ => false,
        };
        self.reverse
            && !self.is_unique(range)
            && !(self.is_range_access && whole && !self.sorts_by_clustered_key)
    }

    /// Returns whether the range contains at most one record.
    fn is_unique(&self, range: &KeyRange) -> bool {
        let index = self.index_layout();
        match range {
            KeyRange::Exact(parts) => {
                index.unique
                    && parts.len() >= index.declared_columns
                    && (self.is_clustered() || !parts.iter().any(KeyField::is_null))
            }
            _ => false,
        }
    }
}

impl Store {
    /// Returns the next row of a scan.
    ///
    /// # Errors
    /// See [`ScanStop`]. After a lock wait, the same call resumes where it waited: at the
    /// record if it still exists, or else at the next one.
    pub fn scan_next(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        cursor: &mut Cursor,
    ) -> Result<Option<ScannedRow>, ScanStop> {
        if cursor.pause_taken != PauseTaken::Row {
            cursor.acquired.clear();
        }
        loop {
            let Some(range) = plan.ranges.get(cursor.range) else {
                return Ok(None);
            };
            if cursor.at == CursorPosition::End {
                cursor.range += 1;
                cursor.at = CursorPosition::Start;
                cursor.first = true;
                cursor.found_end_key = false;
                continue;
            }
            let pos = self.next_position(plan, range, cursor);
            if plan.lock.is_some() && plan.is_reverse(range) && self.world.footprint.is_on() {
                // The scan passes through the gap of the following position, which an earlier step
                // may have visited.
                let following = self.position_after(plan, pos.as_ref());
                self.record_newest_read(plan.index_layout().id, &following);
            }
            let Some(pos) = pos else {
                self.lock_start_of_reverse(session, plan, range, cursor, None)?;
                cursor.at = CursorPosition::End;
                continue;
            };
            self.pause_before_position(session, plan, range, cursor, &pos)?;
            self.lock_start_of_reverse(session, plan, range, cursor, Some(&pos))?;
            cursor.at = CursorPosition::On(pos.clone());
            let must_lock = cursor.must_lock;
            let step = self.visit_position(session, plan, range, cursor, &pos)?;
            cursor.first = false;
            cursor.must_lock = false;
            cursor.pause_taken = PauseTaken::Nothing;
            match step {
                VisitOutcome::Row(found) => {
                    let is_single_row =
                        (plan.is_unique(range) || plan.constant) && !found.tentative;
                    cursor.found_end_key = self.is_range_end_key(session, plan, range, &pos);
                    cursor.at = if is_single_row {
                        CursorPosition::End
                    } else {
                        CursorPosition::After(pos)
                    };
                    return Ok(Some(found));
                }
                VisitOutcome::Next => {
                    cursor.at = CursorPosition::After(pos);
                    if must_lock {
                        // The candidate to be confirmed no longer exists.
                        return Ok(None);
                    }
                }
                VisitOutcome::RangeEnds => {
                    cursor.at = CursorPosition::End;
                    if must_lock {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Locks a tentative candidate that satisfied the predicate, and rereads it.
    ///
    /// # Errors
    /// Same as [`scan_next`](Self::scan_next).
    pub fn scan_confirm(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        cursor: &mut Cursor,
    ) -> Result<Option<ScannedRow>, ScanStop> {
        if !cursor.must_lock {
            cursor.must_lock = true;
            if let CursorPosition::After(pos) = &cursor.at {
                cursor.at = CursorPosition::On(pos.clone());
            }
        }
        let candidate = match &cursor.at {
            CursorPosition::On(pos) | CursorPosition::After(pos) => Some(pos.clone()),
            CursorPosition::Start | CursorPosition::End => None,
        };
        let found = self.scan_next(session, plan, cursor)?;
        // The record may have been removed during the wait. The next record is then a new
        // candidate.
        let same = |found: &ScannedRow| match &candidate {
            Some(Pos::Record(key)) => *key == found.key,
            _ => false,
        };
        match found {
            Some(found) if same(&found) => Ok(Some(found)),
            Some(found) => {
                let pos = Pos::Record(found.key);
                cursor.at = CursorPosition::On(pos);
                Ok(None)
            }
            None => Ok(None),
        }
    }

    /// Rejects the last candidate. READ COMMITTED releases the locks acquired for it.
    pub fn scan_reject(&mut self, session: SessionId, plan: &ScanPlan, cursor: &mut Cursor) {
        if !plan.constant {
            self.release_unmatched(session, plan, cursor);
        }
    }

    pub(crate) fn release_unmatched(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        cursor: &mut Cursor,
    ) {
        let taken = std::mem::take(&mut cursor.acquired);
        let releases = self.trx(session).level <= Isolation::ReadCommitted
            && (plan.is_clustered() || self.flavor.releases_on_secondary_scans());
        if releases {
            for lock in taken {
                self.release_one(session, lock.index, &lock.pos, lock.mode, lock.span);
            }
        }
    }

    /// Returns whether `pos` is exactly the end key of a clustered index range.
    fn is_range_end_key(
        &self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        pos: &Pos,
    ) -> bool {
        let Pos::Record(key) = pos else { return false };
        let exact = matches!(range.high(), Some((parts, true)) if parts == &key.0[..]);
        exact && !plan.is_reverse(range) && self.range_end_is_gap(session, plan)
    }

    fn range_end_is_gap(&self, session: SessionId, plan: &ScanPlan) -> bool {
        plan.lock.is_some()
            && plan.is_clustered()
            && self.locks_gaps(session)
            && self.flavor.clustered_range_end_is_gap()
    }

    fn locks_gaps(&self, session: SessionId) -> bool {
        self.trx(session).level > Isolation::ReadCommitted
    }

    /// Returns the next position to visit, or `None` at the end of the range.
    fn next_position(&self, plan: &ScanPlan, range: &KeyRange, cursor: &Cursor) -> Option<Pos> {
        let index = plan.index_layout();
        let records = self.records(index.id);
        let found = |found: Option<(&Key, &Record)>| found.map(|(key, _)| Pos::Record(key.clone()));
        if !plan.is_reverse(range) {
            let next = match &cursor.at {
                CursorPosition::Start => match range.low() {
                    None => found(records.first(Bound::Unbounded)),
                    Some((parts, inclusive)) => {
                        let low = Key(parts.into());
                        let mut from = records.iter_from(&low);
                        let first = from.find(|(key, _)| inclusive || !key.starts_with(parts));
                        found(first)
                    }
                },
                CursorPosition::On(Pos::Record(key)) => found(records.first(Bound::Included(key))),
                CursorPosition::After(Pos::Record(key)) => {
                    found(records.first(Bound::Excluded(key)))
                }
                CursorPosition::On(Pos::Supremum) => None,
                CursorPosition::After(Pos::Supremum) | CursorPosition::End => return None,
            };
            return Some(next.unwrap_or(Pos::Supremum));
        }
        match &cursor.at {
            CursorPosition::Start => match range.high() {
                // A scan that starts at the end of the index locks the supremum.
                None => Some(Pos::Supremum),
                Some((parts, inclusive)) => {
                    let last = records
                        .iter()
                        .rev()
                        .find(|(key, _)| match key.cmp_prefix(parts) {
                            Ordering::Less => true,
                            Ordering::Equal => inclusive,
                            Ordering::Greater => false,
                        });
                    found(last)
                }
            },
            CursorPosition::On(Pos::Supremum) => Some(Pos::Supremum),
            CursorPosition::On(Pos::Record(key)) => found(records.last(Bound::Included(key))),
            CursorPosition::After(Pos::Record(key)) => found(records.last(Bound::Excluded(key))),
            CursorPosition::After(Pos::Supremum) => found(records.iter().next_back()),
            CursorPosition::End => None,
        }
    }

    /// Returns the position from which a backward scan reaches `pos`, or reaches its end if `pos`
    /// is `None`.
    fn position_after(&self, plan: &ScanPlan, pos: Option<&Pos>) -> Pos {
        let records = self.records(plan.index_layout().id);
        match pos {
            Some(Pos::Record(key)) => records.successor(key),
            Some(Pos::Supremum) => Pos::Supremum,
            None => match records.first(Bound::Unbounded) {
                Some((key, _)) => Pos::Record(key.clone()),
                None => Pos::Supremum,
            },
        }
    }

    /// At the start of a backward scan from a key, locks the gap after its first record, or the gap
    /// before all records if it has none.
    fn lock_start_of_reverse(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        cursor: &Cursor,
        first: Option<&Pos>,
    ) -> Result<(), ScanStop> {
        if !plan.is_reverse(range) || cursor.at != CursorPosition::Start || range.high().is_none() {
            return Ok(());
        }
        let index = plan.index_layout();
        let following = &self.position_after(plan, first);
        self.record_newest_read(index.id, following);
        if let Some(mode) = plan.lock.filter(|_| self.locks_gaps(session)) {
            let kind = LockKind::Gap;
            self.lock_record(
                session,
                &plan.layout,
                index,
                following,
                mode,
                kind,
                LockWaitPolicy::Wait,
            )?;
        }
        Ok(())
    }

    /// Visits one position: locks it and reports its contents.
    fn visit_position(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        cursor: &mut Cursor,
        pos: &Pos,
    ) -> Result<VisitOutcome, ScanStop> {
        let Some(mode) = plan.lock else {
            return Ok(self.read_consistent(session, plan, range, pos));
        };
        let layout = &plan.layout;
        let index = plan.index_layout();
        self.record_newest_read(index.id, pos);
        let gaps = self.locks_gaps(session);
        let Pos::Record(key) = pos else {
            if gaps {
                self.lock_record(
                    session,
                    layout,
                    index,
                    pos,
                    mode,
                    LockKind::NextKey,
                    LockWaitPolicy::Wait,
                )?;
            }
            return Ok(if plan.is_reverse(range) {
                VisitOutcome::Next
            } else {
                VisitOutcome::RangeEnds
            });
        };
        if let KeyRange::Exact(parts) = range
            && !key.starts_with(parts)
            && !(plan.is_reverse(range) && plan.is_range_access)
        {
            if gaps {
                self.lock_gap_before(session, plan, pos, mode)?;
            }
            return Ok(VisitOutcome::RangeEnds);
        }
        let past = range.is_past(key, plan.is_reverse(range));
        if past && !plan.is_reverse(range) && self.range_end_is_gap(session, plan) {
            if !cursor.found_end_key {
                self.lock_gap_before(session, plan, pos, mode)?;
            }
            return Ok(VisitOutcome::RangeEnds);
        }
        let kind = self.scan_lock_kind(session, plan, range, cursor.first, key);
        let semi = plan.semi_consistent && !cursor.must_lock && !plan.is_unique(range);
        let busy = if semi {
            LockWaitPolicy::Skip
        } else {
            plan.wait_policy
        };
        match self.lock_record(session, layout, index, pos, mode, kind, busy) {
            Ok(LockGrant::AlreadyHeld) => {}
            Ok(LockGrant::New) => cursor.acquired.push(AcquiredLock {
                index: index.id,
                pos: pos.clone(),
                mode,
                span: kind,
            }),
            Err(LockError::Busy) if semi => {
                return Ok(self.read_semi_consistent(session, plan, range, key));
            }
            Err(LockError::Busy) if plan.wait_policy == LockWaitPolicy::Skip => {
                self.trace_skipped(session, plan, index.id, key);
                return Ok(VisitOutcome::Next);
            }
            Err(lock_error) => return Err(lock_error.into()),
        }
        let record = self.records(index.id).get(key);
        if plan.is_clustered()
            && let Some(record) = record
            && self.is_changed_since_view(session, record)
        {
            return Err(ScanStop::RecordChanged);
        }
        let Some(record) = record.filter(|r| !r.newest.deleted) else {
            self.release_unmatched(session, plan, cursor);
            let is_single_row = plan.is_clustered() && plan.is_unique(range);
            return Ok(if is_single_row {
                VisitOutcome::RangeEnds
            } else {
                VisitOutcome::Next
            });
        };
        let looks_up_row = plan.is_reverse(range) && self.flavor.looks_up_past_reverse_range();
        if past && plan.pushes_down_conditions && !plan.is_clustered() && !looks_up_row {
            self.release_unmatched(session, plan, cursor);
            return Ok(VisitOutcome::RangeEnds);
        }
        let tested = plan.pushes_down_conditions && !plan.is_clustered();
        if tested && !plan.filters.iter().all(|filter| filter.passes(key)) {
            self.release_unmatched(session, plan, cursor);
            return Ok(VisitOutcome::Next);
        }
        let found = if plan.is_clustered() {
            ScannedRow {
                key: key.clone(),
                row: record.newest.row.clone(),
                tentative: false,
            }
        } else {
            let record = record.clone();
            match self.look_up_row(session, plan, cursor, &record, mode)? {
                Some(found) => found,
                None => return Ok(VisitOutcome::Next),
            }
        };
        if past {
            if !plan.is_reverse(range) {
                self.release_unmatched(session, plan, cursor);
            }
            return Ok(VisitOutcome::RangeEnds);
        }
        Ok(VisitOutcome::Row(found))
    }

    /// Locks the gap before a position of the scanned index, but not the record itself.
    fn lock_gap_before(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        pos: &Pos,
        mode: Mode,
    ) -> Result<LockGrant, LockError> {
        let layout = &plan.layout;
        let index = plan.index_layout();
        self.lock_record(
            session,
            layout,
            index,
            pos,
            mode,
            LockKind::Gap,
            LockWaitPolicy::Wait,
        )
    }

    /// Returns the kind of lock to take on a record.
    fn scan_lock_kind(
        &self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        first: bool,
        key: &Key,
    ) -> LockKind {
        if !self.locks_gaps(session) {
            return LockKind::Record;
        }
        let is_single_row = plan.is_unique(range);
        if plan.is_clustered() {
            // If the record is exactly the start of the range, nothing inserted before it can be in
            // the range.
            let start = match range.low() {
                Some((parts, true)) => parts == &key.0[..],
                _ => false,
            };
            return if is_single_row || (first && start && !plan.is_reverse(range)) {
                LockKind::Record
            } else {
                LockKind::NextKey
            };
        }
        let deleted = self
            .records(plan.index_layout().id)
            .get(key)
            .is_some_and(|r| r.newest.deleted);
        if is_single_row && !deleted && self.flavor.unique_secondary_without_gap() {
            LockKind::Record
        } else {
            LockKind::NextKey
        }
    }
}

impl Cursor {
    /// Adds the cursor to a digest.
    pub fn digest(&self, digest: &mut Digest) {
        self.hash(digest);
    }
}
