//! Accumulates the data flow of all executed statements, and derives the role of each column.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::server_id::UUID_NODE;
use rowlock_model::{Row, Value};
use rustc_hash::{FxHashMap, FxHashSet};

use super::flow::{ColumnId, Origin, StatementFlow, Use};
use super::guard::{GuardFacts, LiveRows, may_be_equal};
use super::projection::{Projection, Role};
use super::time_uses::{TimeFacts, TimeUses, has_timestamp};

/// Selects what a [`Projection`] may omit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageOptions {
    /// Omit the columns that are written but never read.
    pub omits_dead_columns: bool,
    /// Reduce timestamps to their relation to the clock.
    pub abstracts_time: bool,
    /// Treat generated UUIDs and `names` as identifiers that can be renamed.
    pub renames_identifiers: bool,
    /// The names of the processes that may be permuted.
    pub names: Vec<Arc<str>>,
}

/// The use of a statement's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ResultUse {
    /// It is sent to a process.
    Sent,
    /// Only the existence of a row matters.
    Ignored,
    /// Arbitrary code reads it.
    Observed,
}

/// The conclusions of a [`ColumnUsage`] that the explorer consults at every step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageSummary {
    /// Increases whenever the projection changes.
    pub version: u32,
    /// Whether the server can hash its state under the projection.
    pub has_projection: bool,
    /// Whether the projection omits anything that statements change.
    pub omits_values: bool,
    /// Whether names and generated UUIDs have only been stored, returned and tested for equality.
    pub has_opaque_identifiers: bool,
    /// Whether a client's statement has generated a UUID.
    pub has_drawn_uuid: bool,
    /// Whether a statement can distinguish sessions other than by the UUIDs that they generate.
    pub exposes_sessions: bool,
    /// Whether a statement uses the clock in a way from which no deadline can be derived.
    pub has_unknown_deadlines: bool,
    /// Whether a statement may do more with the clock than to store it, such as compare it with a column.
    pub compares_clock: bool,
    /// Whether statements write a timestamp column that is sorted or indexed.
    pub sorts_stored_times: bool,
    /// Whether statements compare with the clock, and only in whole seconds.
    pub has_whole_second_clock: bool,
    /// Whether no argument or result has looked like a time, so that no process can have related a
    /// stored time to its own clock.
    pub exchanges_no_times: bool,
    /// The uses that statements make of times besides storing them.
    pub time_uses: TimeUses,
}

/// The known uses of one column. Every field only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ColumnFacts {
    is_timestamp: bool,
    is_written: bool,
    is_tested_for_null: bool,
    /// Whether it is returned, copied or tested for equality.
    is_read: bool,
    is_sorted: bool,
    is_observed: bool,
    /// Whether it can receive a value that is neither an identifier nor derived from the clock by
    /// adding a constant.
    is_computed: bool,
    /// Whether the distances between its timestamps matter.
    is_relative: bool,
    /// Whether an identifier is stored in it, compared with it, or returned from it.
    meets_identifiers: bool,
    /// The constants `c` in comparisons with `now() + c`, each with the resolution of the clock.
    offsets: BTreeSet<(i64, i64)>,
    /// The smallest constant `c` in an assignment of `now() + c`, if it is negative.
    least_stored_offset: i64,
}

impl ColumnFacts {
    fn is_exact(&self) -> bool {
        let is_compared = if self.is_timestamp {
            self.is_sorted || self.is_relative
        } else {
            self.is_read
        };
        self.is_observed
            || (self.is_sorted && !self.is_timestamp)
            || (self.is_computed && is_compared)
    }
}

/// The accumulated uses of columns and of the clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Facts {
    columns: BTreeMap<ColumnId, ColumnFacts>,
    /// Pairs of columns whose values are copied to or compared with each other.
    links: BTreeSet<(ColumnId, ColumnId)>,
    guards: GuardFacts,
    observes_everything: bool,
    reads_session_sequences: bool,
    reads_clock: bool,
    /// Whether a clock reading with a fraction of a second is stored.
    stores_fractions: bool,
    observes_absolute_time: bool,
    /// Whether a statement observes a timestamp column, which may hold a reading of the clock.
    observes_timestamps: bool,
    times: TimeFacts,
    exchanges_times: bool,
    has_unknown_deadlines: bool,
    observes_identifiers: bool,
    has_identifiers: bool,
}

/// The uses of all columns by the statements that a server has executed. It is not part of the
/// state, and is not affected by undo.
#[derive(Clone, Debug)]
pub struct ColumnUsage {
    options: UsageOptions,
    facts: Facts,
    /// The flows that have been added, by digest.
    flows: FxHashSet<(u128, ResultUse)>,
    /// The places of each flow at which an identifier has been seen.
    identifier_sites: FxHashSet<(u128, Site)>,
    /// The parameters of each flow that have had a timestamp.
    time_parameters: FxHashSet<(u128, usize)>,
    uuids: FxHashMap<Box<[u8]>, Arc<str>>,
    projection: Rc<Projection>,
    summary: UsageSummary,
    /// The number of offsets in comparisons with the clock. Each of them implies deadlines.
    offset_count: usize,
    /// The timestamp columns that are deadlines in only some rows.
    live_rows: BTreeMap<ColumnId, LiveRows>,
    deadline_version: u64,
}

/// A place at which a value enters or leaves a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Site {
    Parameter(usize),
    Result(usize),
}

impl ColumnUsage {
    /// Starts the analysis. `schema` describes the uses by indexes and constraints, and `rows` are
    /// the rows that exist already.
    pub fn new<'a>(
        options: UsageOptions,
        schema: &StatementFlow,
        rows: impl Iterator<Item = &'a [Value]>,
    ) -> ColumnUsage {
        let mut usage = ColumnUsage {
            options,
            facts: Facts::default(),
            flows: FxHashSet::default(),
            identifier_sites: FxHashSet::default(),
            time_parameters: FxHashSet::default(),
            uuids: FxHashMap::default(),
            projection: Rc::default(),
            summary: UsageSummary::default(),
            offset_count: 0,
            live_rows: BTreeMap::new(),
            deadline_version: 0,
        };
        // A name in the setup is a constant. Renaming it would change its meaning.
        usage.facts.observes_identifiers = !usage.options.renames_identifiers
            || (!usage.options.names.is_empty()
                && rows.flatten().any(|value| usage.spells_name(value)));
        usage.record(schema, &[], ResultUse::Ignored);
        usage.facts.observes_timestamps = false;
        usage.facts.times = TimeFacts::of_schema(schema);
        usage.resolve();
        usage
    }

    /// Returns the current conclusions. The server completes the fields that depend on it.
    #[inline]
    pub fn summary(&self) -> UsageSummary {
        self.summary
    }

    /// Returns the current projection.
    pub fn projection(&self) -> &Rc<Projection> {
        &self.projection
    }

    /// Returns a number that changes whenever the times to which the clock may advance do.
    #[inline]
    pub fn deadline_version(&self) -> u64 {
        self.deadline_version
    }

    /// Returns whether the timestamp in `column` of `row` can no longer affect any statement.
    pub fn is_dead(&self, column: ColumnId, row: &[Value]) -> bool {
        self.live_rows
            .get(&column)
            .is_some_and(|live| !live.contains(row))
    }

    /// Appends the times at which a comparison of `stored`, a value of `column`, with the clock
    /// changes its result. The times may be in the past.
    pub fn deadlines(&self, column: ColumnId, stored: i64, out: &mut Vec<i64>) {
        let Some(facts) = self.facts.columns.get(&column) else {
            return;
        };
        for (offset, resolution) in &facts.offsets {
            let Some(at) = stored.checked_sub(*offset).filter(|at| *at < i64::MAX / 2) else {
                continue;
            };
            out.push(at);
            // The explorer also stops 1 ms later, which a coarser clock does not notice.
            if *resolution > 1_000 {
                out.push(at.saturating_sub(at.rem_euclid(*resolution)) + resolution);
            }
        }
    }

    /// Records that a statement is about to run with these arguments.
    #[inline]
    pub fn record(&mut self, flow: &StatementFlow, args: &[Value], result: ResultUse) {
        if self.flows.insert((flow.digest, result)) {
            self.update(|usage| usage.add_flow(flow, result));
        }
        for (at, value) in args.iter().enumerate() {
            self.inspect(flow, Site::Parameter(at), value);
            if has_timestamp(value) && self.time_parameters.insert((flow.digest, at)) {
                let is_time = |origin: &Origin| *origin == Origin::Parameter(at);
                self.update(|usage| usage.facts.times.trace_sent_time(flow, is_time));
            }
        }
    }

    /// Records the rows that a statement sends to a process.
    #[inline]
    pub fn record_result(&mut self, flow: &StatementFlow, rows: &[Row]) {
        for (at, value) in rows.iter().flat_map(|row| row.iter().enumerate()) {
            self.inspect(flow, Site::Result(at), value);
        }
    }

    /// Records an operation that is not analyzed, and may read any column.
    pub fn observe_everything(&mut self) {
        if !self.facts.observes_everything {
            self.update(|usage| usage.facts.observes_everything = true);
        }
    }

    /// Records that names and UUIDs can no longer be renamed.
    pub fn observe_identifiers(&mut self) {
        if !self.facts.observes_identifiers {
            self.update(|usage| usage.facts.observes_identifiers = true);
        }
    }

    /// Records that a statement has read the clock, possibly in code that is not analyzed.
    #[inline]
    pub fn record_clock_read(&mut self) {
        if !self.facts.reads_clock {
            self.update(|usage| usage.facts.reads_clock = true);
        }
    }

    /// Records that a statement has generated a UUID.
    pub fn record_uuid(&mut self, uuid: &str) {
        if !self.uuids.contains_key(uuid.as_bytes()) {
            self.uuids.insert(uuid.as_bytes().into(), uuid.into());
        }
        if !self.summary.has_drawn_uuid {
            self.summary.has_drawn_uuid = true;
            self.update(|usage| usage.facts.has_identifiers = true);
        }
    }

    /// Returns the generated UUID with this text.
    #[inline]
    pub fn drawn_uuid(&self, text: &[u8]) -> Option<&Arc<str>> {
        let is_generated = text.ends_with(UUID_NODE.as_bytes());
        is_generated.then(|| self.uuids.get(text))?
    }

    /// Returns the name or generated UUID with this text.
    #[inline]
    pub(super) fn identifier(&self, text: &str) -> Option<&Arc<str>> {
        let name = self.options.names.iter().find(|name| ***name == *text);
        name.or_else(|| self.drawn_uuid(text.as_bytes()))
    }

    /// Returns whether some collation may consider `text` equal to a name.
    fn resembles_name(&self, text: &str) -> bool {
        self.options
            .names
            .iter()
            .any(|name| may_be_equal(name, text))
    }

    /// Returns whether some string in `value` [resembles a name](Self::resembles_name). MySQL also
    /// converts binary strings to text.
    fn spells_name(&self, value: &Value) -> bool {
        match value {
            Value::Text(text) => self.resembles_name(text),
            Value::Bytes(bytes) => str::from_utf8(bytes).is_ok_and(|t| self.resembles_name(t)),
            Value::Array(items) => items.iter().any(|item| self.spells_name(item)),
            _ => false,
        }
    }

    fn inspect(&mut self, flow: &StatementFlow, site: Site, value: &Value) {
        if !self.facts.exchanges_times && may_be_time(value) {
            self.update(|usage| usage.facts.exchanges_times = true);
        }
        match value {
            Value::Text(text) if !self.facts.observes_identifiers => {
                if self.identifier(text).is_some() {
                    if self.identifier_sites.insert((flow.digest, site)) {
                        self.update(|usage| usage.add_identifier(flow, site));
                    }
                } else if self.resembles_name(text) {
                    self.observe_identifiers();
                }
            }
            Value::Timestamp(_) | Value::TimestampTz(_) if !self.facts.observes_absolute_time => {
                self.update(|usage| usage.facts.observes_absolute_time = true);
            }
            Value::Bytes(_) if !self.facts.observes_identifiers && self.spells_name(value) => {
                self.observe_identifiers();
            }
            Value::Array(items) => items.iter().for_each(|v| self.inspect(flow, site, v)),
            _ => {}
        }
    }

    #[inline(never)]
    fn update(&mut self, change: impl FnOnce(&mut ColumnUsage)) {
        crate::discovery::record();
        change(self);
        self.resolve();
    }

    fn add_flow(&mut self, flow: &StatementFlow, result: ResultUse) {
        self.facts.observes_everything |= flow.observes_everything;
        self.facts.reads_session_sequences |= flow.reads_session_sequences;
        self.facts.guards.add_flow(flow);
        self.facts.times.add_flow(flow, result);
        for each in &flow.uses {
            let facts = &mut self.facts;
            let (first, second) = match each {
                Use::Return(..) if result == ResultUse::Ignored => continue,
                Use::Return(_, origin) if result == ResultUse::Sent => {
                    facts.send(origin);
                    (origin, None)
                }
                Use::Observe(origin) | Use::Return(_, origin) => {
                    facts.observe(origin);
                    (origin, None)
                }
                Use::TestNull(origin) => {
                    facts.with_column(origin, |column| column.is_tested_for_null = true);
                    continue;
                }
                Use::Equate(a, b) | Use::Order(a, b) => {
                    let is_equality = matches!(each, Use::Equate(..));
                    facts.compare(a, b, is_equality);
                    facts.compare(b, a, is_equality);
                    (a, Some(b))
                }
                Use::Assign(column, value) => {
                    facts.assign(column, value);
                    (value, None)
                }
            };
            for origin in std::iter::once(first).chain(second) {
                if let Origin::Text(text) = origin
                    && (self.resembles_name(text) || text.contains(UUID_NODE))
                {
                    self.facts.observes_identifiers = true;
                }
            }
        }
        self.facts.trace_identifier(flow, &Origin::NewUuid, result);
    }

    fn add_identifier(&mut self, flow: &StatementFlow, site: Site) {
        let facts = &mut self.facts;
        facts.has_identifiers = true;
        match site {
            // The result is inspected separately.
            Site::Parameter(at) => {
                facts.trace_identifier(flow, &Origin::Parameter(at), ResultUse::Sent);
            }
            Site::Result(position) => {
                for each in &flow.uses {
                    match each {
                        Use::Return(at, origin) if *at == position => facts.meet_identifier(origin),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Derives the projection and the summary from the facts.
    fn resolve(&mut self) {
        self.facts.propagate();
        let live_rows = self.facts.live_rows();
        self.deadline_version += u64::from(live_rows != self.live_rows);
        self.live_rows = live_rows;
        let facts = &self.facts;
        let columns = || facts.columns.values();
        let is_opaque = !facts.observes_identifiers
            && !facts.observes_everything
            && !columns().any(|column| column.meets_identifiers && column.is_exact());
        let is_shiftable = self.options.abstracts_time
            && !facts.observes_absolute_time
            && !columns().any(|c| c.is_timestamp && (c.is_exact() || c.is_computed));
        let mut projection = Projection {
            abstracts_time: self.options.abstracts_time,
            is_shiftable,
            omits_session_sequences: self.options.omits_dead_columns
                && !facts.reads_session_sequences,
            renames_identifiers: is_opaque && facts.has_identifiers,
            tables: BTreeMap::new(),
        };
        let mut omits_values = facts.reads_clock && self.options.abstracts_time;
        for (id, column) in &facts.columns {
            let role = self.role(*id, column, projection.renames_identifiers);
            omits_values |= matches!(role, Role::Dead | Role::NullOnly);
            projection.set_role(*id, role);
        }
        if facts.observes_everything {
            projection = Projection::default();
        }
        let summary = &mut self.summary;
        summary.has_projection = !facts.observes_everything;
        summary.omits_values = omits_values && summary.has_projection;
        summary.has_opaque_identifiers = is_opaque;
        if *self.projection != projection {
            self.projection = Rc::new(projection);
            summary.version += 1;
        }
        self.resolve_deadlines();
    }

    fn resolve_deadlines(&mut self) {
        let facts = &self.facts;
        let summary = &mut self.summary;
        let offsets = || facts.columns.values().flat_map(|column| &column.offsets);
        let is_unknown = facts.has_unknown_deadlines
            || (facts.reads_clock && (facts.observes_everything || facts.observes_timestamps));
        let coarse = offsets().filter(|(_, unit)| *unit >= 1_000_000).count();
        let new = (
            offsets().count(),
            is_unknown,
            !is_unknown && !facts.stores_fractions && coarse > 0 && coarse == offsets().count(),
            !(facts.exchanges_times || facts.observes_timestamps || facts.observes_everything),
            facts
                .columns
                .values()
                .any(|c| c.is_timestamp && c.is_sorted && c.is_written),
        );
        let old = (
            std::mem::replace(&mut self.offset_count, new.0),
            std::mem::replace(&mut summary.has_unknown_deadlines, new.1),
            std::mem::replace(&mut summary.has_whole_second_clock, new.2),
            std::mem::replace(&mut summary.exchanges_no_times, new.3),
            std::mem::replace(&mut summary.sorts_stored_times, new.4),
        );
        let time_uses = facts
            .times
            .uses(facts.reads_clock, facts.observes_everything);
        summary.compares_clock = self.offset_count > 0 || time_uses.inspects_clock;
        let old_uses = std::mem::replace(&mut summary.time_uses, time_uses);
        self.deadline_version += u64::from(old != new || old_uses != time_uses);
    }

    fn role(&self, id: ColumnId, column: &ColumnFacts, renames_identifiers: bool) -> Role {
        let offsets = || column.offsets.iter().map(|(offset, _)| *offset);
        if column.is_timestamp {
            return match () {
                () if column.is_exact() || !self.options.abstracts_time => Role::Exact,
                () if column.is_relative => Role::Relative,
                () if column.is_sorted => Role::Ordered {
                    least_offset: offsets().fold(column.least_stored_offset, i64::min),
                },
                () => Role::Deadline {
                    offsets: offsets().collect(),
                    live_rows: self.live_rows.get(&id).cloned(),
                },
            };
        }
        let is_dead = self.options.omits_dead_columns && column.is_written && !column.is_read;
        match () {
            () if column.is_exact() => Role::Unmarked,
            () if is_dead && column.is_tested_for_null => Role::NullOnly,
            () if is_dead => Role::Dead,
            () if renames_identifiers && column.meets_identifiers => Role::Identifier,
            () => Role::Unmarked,
        }
    }
}

/// Returns whether a value may stand for a point in time: as a timestamp, as a count of seconds or
/// smaller units since 1970, or as a string that starts with one of them.
fn may_be_time(value: &Value) -> bool {
    match value {
        Value::Int(count) => *count >= 1_000_000_000,
        Value::Text(text) => text.bytes().take(4).filter(u8::is_ascii_digit).count() == 4,
        Value::Null | Value::Bool(_) | Value::Interval { .. } | Value::Array(_) => false,
        _ => true,
    }
}

impl Facts {
    fn with_column(&mut self, origin: &Origin, change: impl FnOnce(&mut ColumnFacts)) {
        if let Some(id) = origin.column() {
            let column = self.columns.entry(id).or_default();
            column.is_timestamp = matches!(origin, Origin::Timestamp { .. });
            change(column);
        }
    }

    fn observe(&mut self, origin: &Origin) {
        self.with_column(origin, |column| column.is_observed = true);
        self.observes_timestamps |= matches!(origin, Origin::Timestamp { .. });
        if let Origin::Clock { .. } = origin {
            self.reads_clock = true;
            self.observes_absolute_time = true;
            self.has_unknown_deadlines = true;
        }
    }

    fn send(&mut self, origin: &Origin) {
        match origin {
            Origin::Column(_) => self.with_column(origin, |column| column.is_read = true),
            _ => self.observe(origin),
        }
    }

    /// Records what a comparison with `other` reveals about `origin`.
    fn compare(&mut self, origin: &Origin, other: &Origin, is_equality: bool) {
        use Origin::{Clock, Column, Computed, Timestamp};
        match (origin, other) {
            (Column(_), Computed | Clock { .. } | Timestamp { .. }) => self.observe(origin),
            (Column(id), _) => {
                self.with_column(origin, |column| {
                    column.is_read = true;
                    column.is_sorted |= !is_equality;
                });
                self.links.extend(other.column().map(|other| (*id, other)));
            }
            (Timestamp { .. }, Timestamp { .. }) if origin == other => {
                self.with_column(origin, |column| column.is_sorted = true);
            }
            (Timestamp { column: id, .. }, Timestamp { column: other, .. }) => {
                self.with_column(origin, |column| column.is_relative = true);
                self.links.insert((*id, *other));
                // One of them may have been derived from the clock by an earlier statement.
                self.has_unknown_deadlines = true;
            }
            (
                Timestamp { offset: own, .. },
                Clock {
                    offset, resolution, ..
                },
            ) => self.with_column(origin, |column| {
                column.offsets.insert((offset - own, *resolution));
            }),
            (Clock { .. }, Timestamp { .. }) => self.reads_clock = true,
            (Clock { .. }, Clock { .. }) if origin == other => self.reads_clock = true,
            _ => self.observe(origin),
        }
    }

    fn assign(&mut self, target: &Origin, value: &Origin) {
        use Origin::{Clock, Column, Computed, Timestamp};
        self.with_column(target, |column| column.is_written = true);
        match (target, value) {
            _ if target == value => {}
            (Timestamp { .. }, Clock { offset, resolution }) => {
                self.reads_clock = true;
                self.stores_fractions |= *resolution < 1_000_000;
                self.with_column(target, |column| {
                    column.least_stored_offset = column.least_stored_offset.min(*offset);
                });
            }
            (Timestamp { column: to, .. }, Timestamp { column: from, .. }) => {
                self.with_column(value, |column| column.is_relative = true);
                self.with_column(target, |column| column.is_relative = true);
                self.links.extend([(*to, *from), (*from, *to)]);
            }
            (Column(to), Column(from)) => {
                self.with_column(value, |column| column.is_read = true);
                self.links.extend([(*to, *from), (*from, *to)]);
            }
            (Timestamp { .. }, _) | (_, Computed | Clock { .. } | Timestamp { .. }) => {
                self.observe(value);
                self.with_column(target, |column| column.is_computed = true);
            }
            _ => {}
        }
    }

    /// Records where `flow` takes an identifier that comes from `source`.
    fn trace_identifier(&mut self, flow: &StatementFlow, source: &Origin, result: ResultUse) {
        for each in &flow.uses {
            match each {
                Use::Observe(a) | Use::Order(a, _) | Use::Order(_, a) if a == source => {
                    self.observes_identifiers = true;
                }
                Use::Return(_, a) if a == source && result == ResultUse::Observed => {
                    self.observes_identifiers = true;
                }
                Use::Equate(a, other) | Use::Equate(other, a) | Use::Assign(other, a)
                    if a == source =>
                {
                    self.meet_identifier(other);
                }
                _ => {}
            }
        }
    }

    fn meet_identifier(&mut self, origin: &Origin) {
        match origin {
            Origin::Column(_) => self.with_column(origin, |c| c.meets_identifiers = true),
            Origin::Computed | Origin::Clock { .. } | Origin::Timestamp { .. } => {
                self.observes_identifiers = true;
            }
            Origin::Parameter(_)
            | Origin::Text(_)
            | Origin::FixedTime
            | Origin::Constant
            | Origin::NewUuid => {}
        }
    }

    /// Returns the guarded timestamp columns. A process may compare a time that it has stored with
    /// its own clock, so only columns that receive the server's clock qualify.
    fn live_rows(&self) -> BTreeMap<ColumnId, LiveRows> {
        let has_other_uses = |c: &ColumnFacts| {
            self.observes_everything
                || c.is_observed
                || c.is_sorted
                || c.is_relative
                || c.is_computed
        };
        let columns = self.columns.iter().filter(|(_, c)| !has_other_uses(c));
        let guarded = columns.filter_map(|(id, _)| Some((*id, self.guards.live_rows(*id)?)));
        guarded.collect()
    }

    /// Spreads exactness and identifiers along the links, up to a fixed point.
    fn propagate(&mut self) {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for (from, to) in &self.links {
                let source = self.columns.get(from);
                let is_exact = source.is_some_and(ColumnFacts::is_exact);
                let has_identifiers = source.is_some_and(|column| column.meets_identifiers);
                let Some(target) = self.columns.get_mut(to) else {
                    continue;
                };
                let before = (target.is_observed, target.meets_identifiers);
                target.is_observed |= is_exact && (target.is_read || target.is_relative);
                target.meets_identifiers |= has_identifiers;
                has_changed |= before != (target.is_observed, target.meets_identifiers);
            }
        }
    }
}
