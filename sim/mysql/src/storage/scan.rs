//! Scans: which records are looked at, in which order, and what is locked of them.
//!
//! A scan goes through one index, range by range. Each record is locked first, then judged: is it past
//! the end, deleted, does its row exist. So it is the path that decides what is locked, not the
//! result (README, "What a scan locks").

use std::cmp::Ordering;
use std::hash::Hash;
use std::ops::Bound;
use std::rc::Rc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{Isolation, Row};

use super::key::{Key, KeyField, Pos};
use super::layout::{IndexId, IndexLayout, TableLayout};
use super::records::Record;
use super::store::Store;
use crate::lock::pause::PauseTaken;
use crate::lock::{LockError, LockGrant, LockKind, LockWaitPolicy, Mode};
use crate::optimizer::range::{KeyFilter, KeyRange};
use rowlock_engine::world::Digest;

/// Where a scan stands in its range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CursorPosition {
    /// Before its first record.
    Start,
    /// At a place that is to be looked at (again).
    On(Pos),
    /// Behind a place, in the direction of the scan.
    After(Pos),
    /// Behind its last record.
    End,
}

/// A lock that the last candidate brought, which READ COMMITTED may give back.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquiredLock {
    pub(crate) index: IndexId,
    pub(crate) pos: Pos,
    pub(crate) mode: Mode,
    pub(crate) span: LockKind,
}

/// How a scan is to be done.
#[derive(Clone, Debug)]
pub struct ScanPlan {
    /// The table.
    pub layout: Rc<TableLayout>,
    /// The index, by its position in the shape.
    pub index: usize,
    /// The ranges, in the order in which they are read.
    pub ranges: Vec<KeyRange>,
    /// Backwards.
    pub reverse: bool,
    /// The order needs more than the columns of the index.
    pub sorts_by_clustered_key: bool,
    /// How records are locked; `None` is a consistent read.
    pub lock: Option<Mode>,
    /// If a record is busy.
    pub wait_policy: LockWaitPolicy,
    /// How long to wait, if the statement says so (`WAIT n`).
    pub wait_seconds: Option<u32>,
    /// The row is looked up in the clustered index.
    pub lookup: bool,
    /// The server's conditions on the columns of a secondary index are tested before the row is looked
    /// up: the record past the end is locked, its row is not.
    pub pushes_down_conditions: bool,
    /// It is read as ranges even if they are equalities: for changes, and if there are several.
    pub is_range_access: bool,
    /// Those conditions, beside the range.
    pub filters: Vec<KeyFilter>,
    /// A semi-consistent read: a locked record is shown as it was committed.
    pub semi_consistent: bool,
    /// The one row is read before the conditions are looked at: it stays locked.
    pub constant: bool,
}

/// The position of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cursor {
    pub(crate) range: usize,
    pub(crate) at: CursorPosition,
    /// No record of the range was looked at yet.
    pub(crate) first: bool,
    pub(crate) acquired: Vec<AcquiredLock>,
    /// The end of the range was met exactly: nothing behind it can be in the range.
    found_end_key: bool,
    /// The candidate shown last is to be locked, waiting if need be.
    pub(crate) must_lock: bool,
    /// Past which pause it was let, in row granularity.
    pub(crate) pause_taken: PauseTaken,
}

/// A row that a scan found.
#[derive(Clone, Debug, PartialEq)]
pub struct ScannedRow {
    /// Its key in the clustered index.
    pub key: Key,
    /// Its values, hidden ones included.
    pub row: Row,
    /// It is not locked: see [`Plan::semi_consistent`].
    pub tentative: bool,
}

/// Why a scan did not go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanStop {
    /// Somebody has something locked.
    Lock(LockError),
    /// Snapshot isolation: a record is newer than the read view.
    RecordChanged,
    /// It pauses before this place.
    Paused(String),
}

impl From<LockError> for ScanStop {
    fn from(lock_error: LockError) -> ScanStop {
        ScanStop::Lock(lock_error)
    }
}

/// What became of one place.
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

    /// Whether a range is read backwards. One that can have one record only is just looked up, and so are
    /// equalities on all columns among several ranges.
    pub(crate) fn is_reverse(&self, range: &KeyRange) -> bool {
        let whole = match range {
            KeyRange::Exact(parts) => parts.len() >= self.index_layout().declared_columns,
            _ => false,
        };
        self.reverse
            && !self.is_unique(range)
            && !(self.is_range_access && whole && !self.sorts_by_clustered_key)
    }

    /// Whether the range can have one record only.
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
    /// The next row of a scan.
    ///
    /// # Errors
    /// See [`ScanStop`]. After [`Refused::Wait`] the same call goes on where it waited: with the record
    /// if it is still there, else with the next one.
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
                // It comes through the gap of the place behind, which an earlier step may have looked at.
                let following = self.position_after(plan, pos.as_ref());
                self.reads_newest(plan.index_layout().id, &following);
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
                        // The candidate that was to be confirmed is gone.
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

    /// The tentative candidate passed: it is to be locked, and read as it is then.
    ///
    /// # Errors
    /// As [`scan_next`](Self::scan_next).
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
        // The record may have gone while it was waited for: what comes then is looked at as a new one.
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

    /// The candidate did not pass: READ COMMITTED gives back what it brought.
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

    /// Whether the end of a range of the clustered index is met exactly.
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

    /// The place that is to be looked at next; `None` at the end of the range.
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
                // A scan that begins at the end locks the end.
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

    /// The place from which a scan backwards comes to this one, or to its end.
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

    /// A scan backwards from a key locks the gap behind its first record, or in front of all records if
    /// it has none.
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
        self.reads_newest(index.id, following);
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

    /// Looks at one place: locks it, and says what is there.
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
        let (layout, index) = (&plan.layout, plan.index_layout());
        self.reads_newest(index.id, pos);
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
                self.lock_record(
                    session,
                    layout,
                    index,
                    pos,
                    mode,
                    LockKind::Gap,
                    LockWaitPolicy::Wait,
                )?;
            }
            return Ok(VisitOutcome::RangeEnds);
        }
        let past = range.is_past(key, plan.is_reverse(range));
        if past && !plan.is_reverse(range) && self.range_end_is_gap(session, plan) {
            if !cursor.found_end_key {
                self.lock_record(
                    session,
                    layout,
                    index,
                    pos,
                    mode,
                    LockKind::Gap,
                    LockWaitPolicy::Wait,
                )?;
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
            Err(LockError::Busy) if semi => return Ok(self.read_semi_consistent(plan, range, key)),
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

    /// What of a record is locked.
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
            // The record that a range begins with exactly: nothing can be inserted before it that
            // would be in the range.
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
    /// Adds it to a digest.
    pub fn digest(&self, digest: &mut Digest) {
        self.hash(digest);
    }
}
