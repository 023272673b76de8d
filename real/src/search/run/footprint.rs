//! The objects that a step reads and writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Something that the steps of different processes share, and that can make their order matter.
/// Tables and sequences are named in lowercase, without their schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Object {
    /// The committed rows of a table. Only the end of a transaction writes them.
    Data(Arc<str>),
    /// The committed rows of all tables, which a snapshot reads.
    Snapshot,
    /// The row locks, the uncommitted rows and the physical order of a table.
    Rows(Arc<str>),
    /// The locks on a table that the check of a foreign key waits for.
    Keys(Arc<str>),
    Sequence(Arc<str>),
    /// PostgreSQL's advisory locks, or MySQL's named locks.
    NamedLocks,
    /// A SQLite file, with all its tables and its locks.
    File,
    /// The sequence of the committed states of the SQLite file. Every commit writes this object,
    /// even if two commits change different tables, because the properties must be checked in each
    /// intermediate state.
    Commits,
    /// The read locks on the SQLite file that a process holds across steps. They are modeled as one
    /// row for each process, so that the read locks of two processes do not conflict.
    ReadLocks,
    /// The graph of which session waits for which. The order in which waits begin decides whether a
    /// deadlock occurs, and which statement is aborted.
    Waits,
    /// The dependencies between PostgreSQL's serializable transactions.
    Serialization,
    /// The current time. A statement that reads it, as with `now()`, counts as writing this object,
    /// because the timestamps of two statements show which ran first.
    Clock,
    /// The sequence of states and events that the checked properties observe. A step writes this
    /// object if a property can see its effect, so that the search tries both orders of two such
    /// steps.
    Properties,
    /// The services that programs call, and whatever else they reach through the network.
    Services,
    /// The number of injected faults, such as crashes, that the run may still have.
    Faults,
}

/// Selects the rows of a table that have the given value in each given column, like `WHERE id = 7`.
/// It maps column names to values. An empty pattern selects all rows.
pub(crate) type Pattern = BTreeMap<Arc<str>, Arc<str>>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Access {
    is_write: bool,
    rows: Pattern,
}

impl Access {
    fn conflicts(&self, other: &Access) -> bool {
        let agrees = |(column, value)| other.rows.get(column).is_none_or(|v| v == value);
        (self.is_write || other.is_write) && self.rows.iter().all(agrees)
    }

    fn covers(&self, other: &Access) -> bool {
        let is_implied = |(column, value)| other.rows.get(column) == Some(value);
        (self.is_write || !other.is_write) && self.rows.iter().all(is_implied)
    }
}

/// The objects, such as tables, rows and locks, that a step reads and writes. If the footprints of
/// two steps do not conflict, the search need not run both of their orders. A footprint may include
/// accesses that the step does not make, but must never omit one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Footprint {
    /// Whether the step conflicts with every other step.
    pub(crate) is_global: bool,
    accesses: BTreeMap<Object, BTreeSet<Access>>,
}

impl Footprint {
    pub(crate) fn global() -> Footprint {
        Footprint {
            is_global: true,
            ..Footprint::default()
        }
    }

    pub(crate) fn add(&mut self, object: Object, is_write: bool, rows: Pattern) {
        let accesses = self.accesses.entry(object).or_default();
        accesses.insert(Access { is_write, rows });
    }

    pub(crate) fn read(&mut self, object: Object) {
        self.add(object, false, Pattern::new());
    }

    pub(crate) fn write(&mut self, object: Object) {
        self.add(object, true, Pattern::new());
    }

    pub(crate) fn has(&self, object: &Object) -> bool {
        self.accesses.contains_key(object)
    }

    pub(crate) fn merge(&mut self, other: &Footprint) {
        self.is_global |= other.is_global;
        for (object, accesses) in &other.accesses {
            let ours = self.accesses.entry(object.clone()).or_default();
            ours.extend(accesses.iter().cloned());
        }
    }

    /// Returns whether the order of two steps can matter.
    pub(crate) fn conflicts(&self, other: &Footprint) -> bool {
        let overlaps = |(object, ours): (&Object, &BTreeSet<Access>)| {
            let mut others = other.accesses.get(object).into_iter().flatten();
            others.any(|access| ours.iter().any(|a| a.conflicts(access)))
        };
        self.is_global
            || other.is_global
            || (self.has(&Object::Snapshot) && other.commits())
            || (other.has(&Object::Snapshot) && self.commits())
            || self.accesses.iter().any(overlaps)
    }

    /// Returns whether `other` uses a table, a sequence or a named lock that this footprint writes
    /// or locks, regardless of which rows are involved.
    pub(crate) fn contends_with(&self, other: &Footprint) -> bool {
        self.accesses.keys().any(|object| match object {
            Object::Rows(table) => other.has(object) || other.has(&Object::Data(Arc::clone(table))),
            Object::Sequence(_) | Object::NamedLocks => other.has(object),
            _ => false,
        })
    }

    /// Returns whether the step may commit a change to a table.
    pub(crate) fn may_commit(&self) -> bool {
        let mut of_file = self.accesses.get(&Object::File).into_iter().flatten();
        self.commits() || of_file.any(|access| access.is_write)
    }

    fn commits(&self) -> bool {
        self.accesses.iter().any(|(object, accesses)| {
            matches!(object, Object::Data(_)) && accesses.iter().any(|access| access.is_write)
        })
    }

    /// Returns the accesses of `other` that this footprint lacks, each extended to all rows.
    pub(crate) fn missing(&self, other: &Footprint) -> Option<Footprint> {
        let mut missing = Footprint {
            is_global: other.is_global,
            ..Footprint::default()
        };
        for (object, accesses) in &other.accesses {
            for access in accesses {
                let mut ours = self.accesses.get(object).into_iter().flatten();
                if !ours.any(|known| known.covers(access)) {
                    missing.add(object.clone(), access.is_write, Pattern::new());
                }
            }
        }
        (!self.is_global && missing != Footprint::default()).then_some(missing)
    }

    /// Returns all column values by which the accesses select rows, such as 7 for `WHERE id = 7`.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<str>> {
        let accesses = self.accesses.values().flatten();
        accesses.flat_map(|access| access.rows.values())
    }

    /// Returns the values by which the step looks up rows, such as 7 for `WHERE id = 7`.
    pub(crate) fn read_values(&self) -> BTreeSet<Arc<str>> {
        let reads = self.accesses.values().flatten().filter(|a| !a.is_write);
        reads.flat_map(|read| read.rows.values().cloned()).collect()
    }

    /// Returns a copy without the `column = value` conditions whose value `keeps` rejects. The
    /// affected accesses then apply to more rows.
    pub(crate) fn with_values(&self, keeps: impl Fn(&str) -> bool) -> Footprint {
        let mut copy = Footprint {
            is_global: self.is_global,
            ..Footprint::default()
        };
        for (object, accesses) in self.accesses.iter().filter(|_| !self.is_global) {
            for access in accesses {
                let mut rows = access.rows.clone();
                rows.retain(|_, value| keeps(value));
                copy.add(object.clone(), access.is_write, rows);
            }
        }
        copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an access to the row of a table with this key, or to all rows.
    fn access(table: &str, is_write: bool, key: Option<&str>) -> Footprint {
        let mut footprint = Footprint::default();
        let rows = Pattern::from_iter(key.map(|key| ("id".into(), key.into())));
        footprint.add(Object::Data(table.into()), is_write, rows);
        footprint
    }

    #[test]
    fn two_steps_conflict_if_one_writes_a_row_that_the_other_may_use() {
        let read = |key| access("seat", false, key);
        let write = |key| access("seat", true, key);
        let mut snapshot = Footprint::default();
        snapshot.read(Object::Snapshot);
        for (first, second, expected) in [
            (read(None), read(None), false),
            (read(None), write(Some("1")), true),
            (read(Some("1")), write(Some("1")), true),
            (write(Some("1")), write(Some("2")), false),
            (
                write(Some("1")),
                write(Some("2")).with_values(|key| key == "1"),
                true,
            ),
            (write(None), access("user", true, None), false),
            (snapshot.clone(), write(Some("1")), true),
            (snapshot, read(None), false),
            (Footprint::global(), Footprint::default(), true),
        ] {
            assert_eq!(
                [first.conflicts(&second), second.conflicts(&first)],
                [expected; 2],
                "{first:?} {second:?}"
            );
        }
    }

    #[test]
    fn a_missing_access_is_extended_to_all_rows() {
        let read = |key| access("seat", false, key);
        let write = |key| access("seat", true, key);
        assert_eq!(write(None).missing(&read(Some("1"))), None);
        assert_eq!(Footprint::global().missing(&write(None)), None);
        assert_eq!(read(None).missing(&write(Some("1"))), Some(write(None)));
        assert_eq!(read(Some("1")).missing(&read(Some("2"))), Some(read(None)));
    }
}
