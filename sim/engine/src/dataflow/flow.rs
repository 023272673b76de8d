//! The data flow of one statement, independent of the SQL dialect.

use std::cell::RefCell;
use std::hash::Hash;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::Value;

use crate::world::Digest;

/// Identifies a stored column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ColumnId {
    /// The server's number for the table.
    pub table: u32,
    /// The zero-based position in the stored row.
    pub column: u32,
}

/// A possible source of the value of an expression. Offsets are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// A column that does not have a timestamp type.
    Column(ColumnId),
    /// A timestamp column plus a constant.
    Timestamp {
        /// The column.
        column: ColumnId,
        /// The constant.
        offset: i64,
    },
    /// The start of the transaction or statement, or the current time, plus a constant.
    Clock {
        /// The constant.
        offset: i64,
        /// The unit to which the reading is truncated.
        resolution: i64,
    },
    /// An argument of the statement, by zero-based position.
    Parameter(usize),
    /// A string constant.
    Text(Arc<str>),
    /// A timestamp constant.
    FixedTime,
    /// Any other constant, except NULL.
    Constant,
    /// A newly generated UUID.
    NewUuid,
    /// The result of any other operation. Its operands must be [observed](FlowBuilder::observe).
    Computed,
}

/// All possible sources of a value. There are several for `CASE`, and none for NULL.
pub type Origins = Vec<Origin>;

impl Origin {
    /// Returns the origins of a constant.
    pub fn of_constant(value: &Value) -> Origins {
        match value {
            Value::Null => Vec::new(),
            Value::Text(text) => vec![Origin::Text(Arc::clone(text))],
            Value::Bytes(bytes) => vec![Origin::Text(String::from_utf8_lossy(bytes).into())],
            Value::Array(items) => items.iter().flat_map(Origin::of_constant).collect(),
            Value::Timestamp(_) | Value::TimestampTz(_) => vec![Origin::FixedTime],
            _ => vec![Origin::Constant],
        }
    }

    /// Returns the origin of a column's value.
    pub fn of_column(column: ColumnId, is_timestamp: bool) -> Origin {
        if is_timestamp {
            Origin::Timestamp { column, offset: 0 }
        } else {
            Origin::Column(column)
        }
    }

    pub(super) fn column(&self) -> Option<ColumnId> {
        match self {
            Origin::Column(column) | Origin::Timestamp { column, .. } => Some(*column),
            _ => None,
        }
    }
}

/// Columns of one row, each with a string constant. Unless all of them are equal to their constants,
/// the guarded comparisons on that row have no effect on the statement.
pub type Guard = Vec<(ColumnId, Arc<str>)>;

/// One use of a value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Use {
    /// The statement may depend on the value in any way.
    Observe(Origin),
    TestNull(Origin),
    Equate(Origin, Origin),
    Order(Origin, Origin),
    /// Stores the second value in the first, which is a column.
    Assign(Origin, Origin),
    /// Returns the value in the result column with this position.
    Return(usize, Origin),
}

impl Use {
    fn reads_clock(&self) -> bool {
        let is_clock = |origin: &Origin| matches!(origin, Origin::Clock { .. });
        match self {
            Use::Observe(a) | Use::TestNull(a) | Use::Return(_, a) => is_clock(a),
            Use::Equate(a, b) | Use::Order(a, b) | Use::Assign(a, b) => is_clock(a) || is_clock(b),
        }
    }
}

/// Everything that a statement does with values.
#[derive(Clone, Debug)]
pub struct StatementFlow {
    pub(super) uses: Vec<Use>,
    guards: Vec<(Range<usize>, Guard)>,
    /// The ranges of `uses` whose assignments all go to the same row.
    rows: Vec<Range<usize>>,
    /// The ranges of `uses` that only serve to store values, each with the assignments that it amounts to.
    storage: Vec<(Range<usize>, Vec<Use>)>,
    pub(super) observes_everything: bool,
    pub(super) reads_session_sequences: bool,
    pub(super) digest: u128,
    depends_on_arguments: bool,
    reads_clock: bool,
}

impl StatementFlow {
    /// Returns whether the statement may depend on the time at which it starts.
    pub fn reads_clock(&self) -> bool {
        self.reads_clock
    }

    /// Returns the uses as if values were stored without being converted or indexed.
    pub(super) fn essential_uses(&self) -> impl Iterator<Item = &Use> {
        let mut is_essential = vec![true; self.uses.len()];
        for (range, _) in &self.storage {
            is_essential[range.clone()].fill(false);
        }
        let uses = self.uses.iter().zip(is_essential);
        let essential = uses.filter_map(|(each, is_essential)| is_essential.then_some(each));
        essential.chain(self.storage.iter().flat_map(|(_, assignments)| assignments))
    }

    /// Returns the guard of the use at position `at`, which is empty if it has none.
    pub(super) fn guard_of(&self, at: usize) -> Guard {
        let found = self.guards.iter().find(|(range, _)| range.contains(&at));
        found.map(|(_, guard)| guard.clone()).unwrap_or_default()
    }

    /// Returns the uses that are known to write the same row as the assignment at position `at`.
    pub(super) fn uses_of_row(&self, at: usize) -> &[Use] {
        let found = self.rows.iter().find(|range| range.contains(&at));
        found.map_or(&[], |range| &self.uses[range.clone()])
    }
}

/// The flow of one plan, computed on first use.
#[derive(Debug, Default)]
pub struct FlowCache(RefCell<Option<(Vec<Value>, Rc<StatementFlow>)>>);

impl FlowCache {
    /// Returns the flow for these arguments. Calls `analyze` unless the cached flow applies.
    #[inline]
    pub fn get(
        &self,
        args: &[Value],
        analyze: impl FnOnce() -> StatementFlow,
    ) -> Rc<StatementFlow> {
        if let Some((before, flow)) = &*self.0.borrow()
            && (!flow.depends_on_arguments || before == args)
        {
            return Rc::clone(flow);
        }
        let flow = Rc::new(analyze());
        self.0.replace(Some((args.to_vec(), Rc::clone(&flow))));
        flow
    }
}

/// The magnitude up to which offsets are tracked: about 290 years, so that sums cannot overflow.
const MAX_OFFSET: i64 = i64::MAX / 1_000;

/// Collects the uses of values while a dialect walks a plan.
#[derive(Debug, Default)]
pub struct FlowBuilder {
    uses: Vec<Use>,
    guards: Vec<(Range<usize>, Guard)>,
    rows: Vec<Range<usize>>,
    storage: Vec<(Range<usize>, Vec<Use>)>,
    observes_everything: bool,
    reads_session_sequences: bool,
    depends_on_arguments: bool,
}

impl FlowBuilder {
    /// Records that the statement may depend on a value in any way, and returns the origin of
    /// whatever it computes from it. This is always a correct description of an operation.
    pub fn observe(&mut self, value: Origins) -> Origins {
        self.uses.extend(value.into_iter().map(Use::Observe));
        vec![Origin::Computed]
    }

    /// Returns `value`, or observes it if it has many origins. Their number could otherwise double
    /// with each level of subqueries.
    pub fn limit(&mut self, value: Origins) -> Origins {
        if value.len() > 16 {
            self.observe(value)
        } else {
            value
        }
    }

    /// Records that the statement does something that is not analyzed, and may read any column.
    pub fn observe_everything(&mut self) -> Origins {
        self.observes_everything = true;
        vec![Origin::Computed]
    }

    /// Records a call of `currval` or `lastval`.
    pub fn read_session_sequences(&mut self) {
        self.reads_session_sequences = true;
    }

    /// Records that an offset was computed from the statement's arguments.
    pub fn depend_on_arguments(&mut self) {
        self.depends_on_arguments = true;
    }

    /// Records a test for NULL.
    pub fn test_null(&mut self, value: Origins) {
        self.uses.extend(value.into_iter().map(Use::TestNull));
    }

    /// Records a comparison, which is either a test for equality or a test of the order.
    pub fn compare(&mut self, left: &[Origin], right: &[Origin], is_equality: bool) {
        // The result is NULL if either side is, even if the other has no origins.
        self.test_null([left, right].concat());
        // Keep the number of pairs linear in the size of the statement.
        if left.len().min(right.len()) > 8 {
            self.observe([left, right].concat());
            return;
        }
        let pair = if is_equality { Use::Equate } else { Use::Order };
        for a in left {
            let pairs = right.iter().map(|b| pair(a.clone(), b.clone()));
            self.uses.extend(pairs);
        }
    }

    /// Records that rows are sorted, grouped or indexed by a value.
    pub fn sort(&mut self, value: &[Origin]) {
        self.compare(value, value, false);
    }

    /// Records that a value is stored in `column` without a conversion.
    pub fn assign(&mut self, column: &Origin, value: Origins) {
        // Storing NULL also counts as a write.
        let null = value.is_empty().then(|| column.clone());
        let values = value.into_iter().chain(null);
        self.uses
            .extend(values.map(|value| Use::Assign(column.clone(), value)));
    }

    /// Returns the position of the next use.
    pub fn position(&self) -> usize {
        self.uses.len()
    }

    /// Records that `guard` applies to the comparisons from [position](Self::position) `start` on.
    pub fn guard_since(&mut self, start: usize, guard: Guard) {
        if !guard.is_empty() {
            self.guards.push((start..self.position(), guard));
        }
    }

    /// Records that the assignments from [position](Self::position) `start` on are made together to
    /// each row.
    pub fn same_row_since(&mut self, start: usize) {
        self.rows.push(start..self.position());
    }

    /// Records that the uses from [position](Self::position) `start` on only convert `value` to the type
    /// of `column` and store it there. Without a value, they keep the column in an index that is not unique.
    pub fn storage_since(&mut self, start: usize, column: &Origin, value: Origins) {
        let assign = |value| Use::Assign(column.clone(), value);
        let assignments = value.into_iter().map(assign).collect();
        self.storage.push((start..self.position(), assignments));
    }

    /// Records the result columns of the statement.
    pub fn output(&mut self, columns: Vec<Origins>) {
        for (at, origins) in columns.into_iter().enumerate() {
            let returned = origins.into_iter().map(|origin| Use::Return(at, origin));
            self.uses.extend(returned);
        }
    }

    /// Returns the origins of a timestamp plus `micros`.
    pub fn shift(&mut self, value: Origins, micros: i64) -> Origins {
        let mut shifted = Vec::new();
        for mut origin in value {
            if let Origin::Timestamp { offset, .. } | Origin::Clock { offset, .. } = &mut origin
                && let sum @ ..=MAX_OFFSET = offset.saturating_add(micros)
                && sum >= -MAX_OFFSET
            {
                *offset = sum;
                shifted.push(origin);
            } else {
                shifted.extend(self.observe(vec![origin]));
            }
        }
        shifted
    }

    /// Returns the finished flow.
    pub fn finish(self) -> StatementFlow {
        let mut digest = Digest::new(300);
        (&self.uses, &self.storage, self.observes_everything).hash(&mut digest);
        (&self.guards, &self.rows, self.reads_session_sequences).hash(&mut digest);
        StatementFlow {
            digest: digest.finish128(),
            reads_clock: self.observes_everything || self.uses.iter().any(Use::reads_clock),
            uses: self.uses,
            guards: self.guards,
            rows: self.rows,
            storage: self.storage,
            observes_everything: self.observes_everything,
            reads_session_sequences: self.reads_session_sequences,
            depends_on_arguments: self.depends_on_arguments,
        }
    }
}
