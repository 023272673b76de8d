//! Hashes rows without the details that no statement observes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::Value;

use super::flow::ColumnId;
use super::guard::LiveRows;
use super::usage::ColumnUsage;
use crate::world::{Digest, Renaming};

/// How much of a column's value statements can observe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The whole value, except for a timestamp, which no statement reads.
    Unmarked,
    /// The whole timestamp.
    Exact,
    /// Nothing.
    Dead,
    /// Whether it is NULL.
    NullOnly,
    /// The whole value, but identifiers only up to renaming.
    Identifier,
    /// How a timestamp compares with the clock plus each of `offsets`. If `live_rows` is given,
    /// only whether it is NULL in any other row.
    Deadline {
        offsets: Vec<i64>,
        live_rows: Option<LiveRows>,
    },
    /// The order of the timestamps, and their distance from the clock unless they are earlier than
    /// the clock plus `least_offset`.
    Ordered { least_offset: i64 },
    /// The distance of a timestamp from the clock.
    Relative,
}

/// The roles of all columns, and the other details that a fingerprint may omit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Projection {
    /// The roles by table and column. Missing entries are [`Role::Unmarked`].
    pub(super) tables: BTreeMap<u32, Vec<Role>>,
    pub(super) abstracts_time: bool,
    /// Whether shifting the clock and all timestamps by the same amount changes no behavior.
    pub(super) is_shiftable: bool,
    pub(super) omits_session_sequences: bool,
    pub(super) renames_identifiers: bool,
}

impl Projection {
    pub(super) fn set_role(&mut self, id: ColumnId, role: Role) {
        if role != Role::Unmarked {
            let roles = self.tables.entry(id.table).or_default();
            let at = id.column as usize;
            roles.resize(roles.len().max(at + 1), Role::Unmarked);
            roles[at] = role;
        }
    }

    fn roles(&self, table: u32) -> impl Iterator<Item = &Role> {
        let roles = self.tables.get(&table).into_iter().flatten();
        roles.chain(std::iter::repeat(&Role::Unmarked))
    }

    /// Returns whether some column of the table has a role that affects its digest.
    pub fn affects(&self, table: u32) -> bool {
        self.tables.contains_key(&table)
    }
}

/// The ranks and identifiers in the rows of one state.
#[derive(Debug)]
pub struct ViewBuilder<'a> {
    usage: &'a ColumnUsage,
    view: ViewData,
}

/// A projection together with what it needs to know about one state.
#[derive(Clone, Debug)]
pub struct View(Rc<ViewData>);

#[derive(Debug)]
struct ViewData {
    projection: Rc<Projection>,
    now: i64,
    origin: i64,
    earliest: i64,
    latest: Option<i64>,
    /// The past values of the ordered columns, ascending. `None` if ranks cannot be used.
    past: Option<Vec<(ColumnId, i64)>>,
    identifiers: Vec<(Arc<str>, u64)>,
}

impl<'a> ViewBuilder<'a> {
    /// Starts to build a view. Times are in microseconds.
    ///
    /// * `now` is the clock, which can be shifted by multiples of `unit`.
    /// * `earliest` is the smallest clock reading that any statement can still get.
    /// * `latest` is the largest, or `None` if the explorer can still advance the clock.
    /// * `has_suspended` tells whether a statement is in progress. It may hold copies of timestamps,
    ///   whose order relative to the rows the ranks would not show.
    pub fn new(
        usage: &'a ColumnUsage,
        (now, unit): (i64, i64),
        (earliest, latest): (i64, Option<i64>),
        has_suspended: bool,
    ) -> ViewBuilder<'a> {
        let projection = Rc::clone(usage.projection());
        let floor = |micros: i64| micros - micros.rem_euclid(unit);
        let view = ViewData {
            origin: if projection.is_shiftable {
                floor(now)
            } else {
                0
            },
            now,
            earliest: floor(earliest),
            latest,
            past: (!has_suspended).then(Vec::new),
            identifiers: Vec::new(),
            projection,
        };
        ViewBuilder { usage, view }
    }

    /// Returns the tables whose row versions must all be passed to [`add_row`](Self::add_row).
    pub fn tables(&self) -> Vec<u32> {
        let is_relevant = |role: &Role| matches!(role, Role::Identifier | Role::Ordered { .. });
        let tables = self.view.projection.tables.iter();
        let tables = tables.filter(|(_, roles)| roles.iter().any(is_relevant));
        tables.map(|(table, _)| *table).collect()
    }

    /// Adds one version of a row.
    pub fn add_row(&mut self, table: u32, row: &[Value]) {
        let view = &mut self.view;
        let cells = || row.iter().zip(view.projection.roles(table));
        for (column, (value, role)) in (0..).zip(cells()) {
            let id = ColumnId { table, column };
            match (role, value, &mut view.past) {
                (Role::Ordered { least_offset }, _, Some(past)) => {
                    let is_past = |at: &i64| *at < view.earliest + least_offset;
                    past.extend(finite_timestamp(value).filter(is_past).map(|at| (id, at)));
                }
                (Role::Identifier, Value::Text(text), _) => {
                    let Some(identifier) = self.usage.identifier(text) else {
                        continue;
                    };
                    let mut place = Digest::new(301);
                    id.hash(&mut place);
                    for (value, role) in cells() {
                        if *role == Role::Unmarked && finite_timestamp(value).is_none() {
                            value.hash(&mut place);
                        }
                    }
                    let color = place.finish128() as u64;
                    match view.identifiers.iter_mut().find(|(t, _)| t == identifier) {
                        Some((_, sum)) => *sum = sum.wrapping_add(color),
                        None => view.identifiers.push((Arc::clone(identifier), color)),
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the view of the rows that were added.
    pub fn finish(mut self) -> View {
        if let Some(past) = &mut self.view.past {
            past.sort_unstable();
            past.dedup();
        }
        View(Rc::new(self.view))
    }
}

thread_local! {
    /// Thread-local because digests are computed far below the caller that selects the view.
    static ACTIVE: RefCell<Option<View>> = const { RefCell::new(None) };
    /// The number of views that have been applied, and whether the last one is still active.
    static STAMP: Cell<(u64, bool)> = const { Cell::new((0, false)) };
}

/// Returns a number that identifies the current application of a view, if there is one. A result
/// of [`project_row`] can be cached under this number.
#[inline]
pub fn view_stamp() -> Option<u64> {
    let (stamp, is_active) = STAMP.get();
    is_active.then_some(stamp)
}

/// Returns the digest of a row under the view that is being applied, if there is one.
#[inline]
pub fn project_row(table: u32, row: &[Value]) -> Option<u128> {
    view_stamp()?;
    ACTIVE.with_borrow(|view| Some(view.as_ref()?.0.row_digest(table, row)))
}

impl View {
    /// Returns the projection.
    pub fn projection(&self) -> &Projection {
        &self.0.projection
    }

    /// Returns the time to which the fingerprint is relative, or 0 if it uses absolute times.
    pub fn origin(&self) -> i64 {
        self.0.origin
    }

    /// Returns the identifiers in the rows, each with a hash of the places where it occurs.
    pub fn identifiers(&self) -> &[(Arc<str>, u64)] {
        &self.0.identifiers
    }

    /// Returns whether the view that is being applied omits the counters from which UUIDs are
    /// generated, and whether it omits the values of `currval`.
    pub fn omitted_session_state() -> (bool, bool) {
        let omitted = |p: &Projection| (p.renames_identifiers, p.omits_session_sequences);
        let active = || ACTIVE.with_borrow(|view| Some(omitted(view.as_ref()?.projection())));
        view_stamp().and_then(|_| active()).unwrap_or_default()
    }

    /// Returns whether the view that is being applied omits times that nothing reads.
    pub fn omits_unread_times() -> bool {
        View::test_active(|view| view.projection.abstracts_time)
    }

    /// Returns whether the view that is being applied treats `micros` as a time that the clock can
    /// no longer reach.
    pub fn is_out_of_reach(micros: i64) -> bool {
        View::test_active(|view| {
            view.projection.abstracts_time && view.latest.is_some_and(|latest| micros > latest)
        })
    }

    fn test_active(test: impl FnOnce(&ViewData) -> bool) -> bool {
        view_stamp().is_some()
            && ACTIVE.with_borrow(|view| view.as_ref().is_some_and(|view| test(&view.0)))
    }

    /// Runs `digest` with this view applied to every row that it hashes.
    pub(crate) fn apply<R>(&self, digest: impl FnOnce() -> R) -> R {
        /// Deactivates the view, also after a panic.
        struct Guard;
        impl Drop for Guard {
            fn drop(&mut self) {
                STAMP.set((STAMP.get().0, false));
                ACTIVE.set(None);
            }
        }

        ACTIVE.set(Some(self.clone()));
        STAMP.set((STAMP.get().0 + 1, true));
        let _guard = Guard;
        digest()
    }
}

fn finite_timestamp(value: &Value) -> Option<i64> {
    match value {
        Value::Timestamp(at) | Value::TimestampTz(at) if value.has_finite_timestamp() => Some(*at),
        _ => None,
    }
}

impl ViewData {
    fn row_digest(&self, table: u32, row: &[Value]) -> u128 {
        let mut digest = Digest::new(302);
        digest.word(row.len() as u64);
        let cells = row.iter().zip(self.projection.roles(table));
        for (column, (value, role)) in (0..).zip(cells) {
            let at = finite_timestamp(value).filter(|_| self.projection.abstracts_time);
            match (role, at) {
                (Role::Dead, _) => {}
                (Role::NullOnly, _) => value.is_null().hash(&mut digest),
                (Role::Identifier | Role::Relative, _) => value.hash(&mut digest),
                (Role::Unmarked, Some(at)) => self.add_deadline(at, &[], &mut digest),
                (Role::Deadline { offsets, live_rows }, Some(at)) => match live_rows {
                    Some(live) if !live.contains(row) => digest.word(u64::MAX),
                    _ => self.add_deadline(at, offsets, &mut digest),
                },
                (Role::Ordered { .. }, Some(at)) => {
                    match self.rank(ColumnId { table, column }, at) {
                        Some(rank) => (u64::MAX, rank).hash(&mut digest),
                        None => value.hash(&mut digest),
                    }
                }
                _ => Renaming::suspend(|| value.hash(&mut digest)),
            }
        }
        digest.finish128()
    }

    /// Returns the position of a past timestamp among the others of its column.
    fn rank(&self, column: ColumnId, at: i64) -> Option<usize> {
        self.past.as_ref()?.binary_search(&(column, at)).ok()
    }

    /// Adds what comparisons of `stored` with the clock plus each of `offsets` can reveal.
    fn add_deadline(&self, stored: i64, offsets: &[i64], digest: &mut Digest) {
        // Distinguishes a timestamp from NULL and infinity.
        digest.word(u64::MAX);
        // The clock can advance to any stored time in the future.
        if self.latest.is_none() && stored > self.now {
            return (3u8, stored.wrapping_sub(self.origin)).hash(digest);
        }
        for offset in offsets {
            match stored.saturating_sub(*offset) {
                at if at < self.earliest => digest.word(0),
                at if self.latest.is_some_and(|latest| at > latest) => digest.word(1),
                at => (2u8, at.wrapping_sub(self.origin)).hash(digest),
            }
        }
    }
}
