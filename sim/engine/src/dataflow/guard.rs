//! Finds the rows in which a timestamp is no longer a deadline.
//!
//! A queue tests `state = 'running' AND lease < now()`, so the lease of a finished job decides
//! nothing. The equalities next to a comparison with the clock are its *guard*. A timestamp is dead
//! in a row that fails all of its guards, provided that no statement can make the row pass a guard
//! again without also overwriting the timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::Value;

use super::flow::{ColumnId, Guard, Origin, StatementFlow, Use};

/// An expression of a SQL dialect, as far as guards are concerned. An *entry* is the index of a
/// range-table entry in the current query level.
pub trait Conjunct {
    /// Returns whether the expression has no side effect and reads only columns of the current
    /// level, and appends their entries.
    fn is_pure(&self, entries: &mut Vec<u32>) -> bool;

    /// Returns the entry, the column number and the string of `column = 'string'`.
    fn as_text_equality(&self) -> Option<(u32, u32, &Arc<str>)>;
}

/// Returns the guard of each conjunct. `tables` has the table that each entry scans, if any.
pub fn guards(conjuncts: &[&mut impl Conjunct], tables: &[Option<u32>]) -> Vec<Guard> {
    let mut entries = vec![Vec::new(); conjuncts.len()];
    // Otherwise, it could matter which conjunct ends the evaluation.
    if !conjuncts
        .iter()
        .zip(&mut entries)
        .all(|(expr, found)| expr.is_pure(found))
    {
        return vec![Guard::new(); conjuncts.len()];
    }
    let guard = |used_entries: &Vec<u32>| {
        let equalities = conjuncts.iter().filter_map(|expr| {
            let (entry, column, text) = expr.as_text_equality()?;
            let table = (*tables.get(entry as usize)?)?;
            let is_same_row = used_entries.iter().all(|other| *other == entry);
            is_same_row.then(|| (ColumnId { table, column }, Arc::clone(text)))
        });
        equalities.collect()
    };
    entries.iter().map(guard).collect()
}

/// The guards and writes of all statements so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GuardFacts {
    /// For each timestamp column, the guards of its comparisons. A guard may be empty.
    comparisons: BTreeMap<ColumnId, BTreeSet<Guard>>,
    writes: BTreeSet<Write>,
}

/// An assignment to a column that does not have a timestamp type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    column: ColumnId,
    /// The new value, if it is a string constant.
    text: Option<Arc<str>>,
    /// The timestamp columns of the same row whose old values are discarded with it.
    overwrites: BTreeSet<ColumnId>,
}

/// The condition under which a timestamp can still affect a statement. None of the guards is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LiveRows(Vec<Guard>);

impl LiveRows {
    /// Returns whether `row` may pass one of the guards.
    pub(super) fn contains(&self, row: &[Value]) -> bool {
        self.0.iter().any(|guard| {
            guard
                .iter()
                .all(|(id, text)| match row.get(id.column as usize) {
                    Some(Value::Text(stored)) => may_be_equal(stored, text),
                    _ => true,
                })
        })
    }
}

/// Returns whether some collation may consider two strings equal.
pub(super) fn may_be_equal(a: &str, b: &str) -> bool {
    // Collations ignore accents and control characters.
    let is_plain = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
    a.trim_end().eq_ignore_ascii_case(b.trim_end()) || !a.bytes().chain(b.bytes()).all(is_plain)
}

impl GuardFacts {
    pub(super) fn add_flow(&mut self, flow: &StatementFlow) {
        for (at, each) in flow.uses.iter().enumerate() {
            match each {
                Use::Equate(a, b) | Use::Order(a, b) => {
                    for origin in [a, b] {
                        if let Origin::Timestamp { column, .. } = origin {
                            let guards = self.comparisons.entry(*column).or_default();
                            guards.insert(flow.guard_of(at));
                        }
                    }
                }
                Use::Assign(Origin::Column(column), value) => {
                    self.writes.insert(Write {
                        column: *column,
                        text: match value {
                            Origin::Text(text) => Some(Arc::clone(text)),
                            _ => None,
                        },
                        overwrites: overwritten_timestamps(flow.uses_of_row(at)),
                    });
                }
                _ => {}
            }
        }
    }

    /// Returns the rows in which `timestamp` is live, or `None` if that may be any row. The column
    /// must have no other use than comparisons.
    pub(super) fn live_rows(&self, timestamp: ColumnId) -> Option<LiveRows> {
        let stays_false = |(column, text): &&(ColumnId, Arc<str>)| {
            let mut writes = self.writes.iter().filter(|write| write.column == *column);
            writes.all(|write| {
                let differs = write
                    .text
                    .as_ref()
                    .is_some_and(|new| !may_be_equal(new, text));
                differs || write.overwrites.contains(&timestamp)
            })
        };
        let guards = self.comparisons.get(&timestamp)?.iter().map(|guard| {
            let guard: Guard = guard.iter().filter(stays_false).cloned().collect();
            (!guard.is_empty()).then_some(guard)
        });
        guards.collect::<Option<_>>().map(LiveRows)
    }
}

/// Returns the timestamp columns that `uses` assign, except those that may keep their values.
fn overwritten_timestamps(uses: &[Use]) -> BTreeSet<ColumnId> {
    let mut assigned = BTreeSet::new();
    let mut kept = BTreeSet::new();
    for each in uses {
        if let Use::Assign(Origin::Timestamp { column, .. }, value) = each {
            assigned.insert(*column);
            kept.extend(value.column());
        }
    }
    &assigned - &kept
}
