//! Adds a new row version to the indexes and exclusion constraints of its table.
//!
//! The server stores the row first, and then adds one entry at a time, in the order in which the
//! indexes were created. Other sessions can run in between. A statement has a preemption point there
//! only if that can change a result; `docs/internals/soundness.md` gives the reasons.

use rowlock_model::preemption::PointKind;
use rowlock_model::{Row, Value};
use rowlock_sql_postgres::plan::catalog::{Index, Table};
use rowlock_sql_postgres::plan::expr::{Expr, HostFunction};
use rowlock_sql_postgres::plan::query::Body;
use rowlock_sql_postgres::plan::write::Insert;

use super::bound::OuterScope;
use super::constraint::{changes_entry, changes_exclusion, format_key, written_key};
use super::partition::Leaf;
use super::{Exec, Stop, walk};
use crate::{Entry, IndexKeyValues, UniqueCheck, VersionId, errors};

/// An index or an exclusion constraint, by its position in the table's list of its kind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Constraint {
    Index(usize),
    Exclusion(usize),
}

/// Returns the indexes and exclusion constraints of a table in the order of their creation.
pub(super) fn constraints(table: &Table) -> impl Iterator<Item = Constraint> + Clone {
    let mut index = 0;
    let mut exclusion = 0;
    std::iter::from_fn(move || {
        let has_index = index < table.indexes.len();
        let next = table.exclusions.get(exclusion);
        if next.is_some_and(|next| next.older_indexes <= index || !has_index) {
            exclusion += 1;
            return Some(Constraint::Exclusion(exclusion - 1));
        }
        index += 1;
        has_index.then(|| Constraint::Index(index - 1))
    })
}

/// Returns the number of a table's unique indexes and exclusion constraints.
fn checked_count(table: &Table) -> usize {
    table.indexes.iter().filter(|index| index.unique).count() + table.exclusions.len()
}

/// The constraints whose violation triggers the action of `ON CONFLICT`.
pub(super) enum Arbiters {
    /// All unique indexes and exclusion constraints, because there is no conflict target.
    All,
    /// The unique indexes at these positions.
    Indexes(Vec<usize>),
}

impl Arbiters {
    pub(super) fn contains(&self, table: &Table, constraint: Constraint) -> bool {
        match (self, constraint) {
            (Arbiters::All, Constraint::Index(at)) => table.indexes[at].unique,
            (Arbiters::All, Constraint::Exclusion(_)) => true,
            (Arbiters::Indexes(positions), Constraint::Index(at)) => positions.contains(&at),
            (Arbiters::Indexes(_), Constraint::Exclusion(_)) => false,
        }
    }
}

/// The operation that created a row version. `drawn` lists the columns whose value the statement
/// has just drawn from a sequence or generated as a UUID.
#[derive(Clone, Copy)]
pub(super) enum RowWrite<'a> {
    Insert {
        drawn: &'a [usize],
    },
    Speculative {
        drawn: &'a [usize],
        arbiters: &'a Arbiters,
    },
    /// An update that changes an indexed column.
    Update {
        old: &'a [Value],
    },
}

impl RowWrite<'_> {
    fn is_arbiter(self, table: &Table, constraint: Constraint) -> bool {
        matches!(self, RowWrite::Speculative { arbiters, .. } if arbiters.contains(table, constraint))
    }

    /// Returns whether another session could claim the row's entry in a constraint. It cannot claim
    /// a key that contains a newly drawn value, or one that the row already has.
    fn is_contested(self, table: &Table, row: &[Value], constraint: Constraint) -> bool {
        match (self, constraint) {
            (_, Constraint::Index(at)) if !table.indexes[at].unique => false,
            (RowWrite::Update { old }, Constraint::Index(at)) => {
                changes_entry(&table.indexes[at], old, row)
            }
            (RowWrite::Update { old }, Constraint::Exclusion(at)) => {
                changes_exclusion(&table.exclusions[at], old, row)
            }
            (
                RowWrite::Insert { drawn } | RowWrite::Speculative { drawn, .. },
                Constraint::Index(at),
            ) => {
                let mut columns = table.indexes[at].keys.iter().filter_map(|key| key.column);
                !columns.any(|column| drawn.contains(&column))
            }
            (_, Constraint::Exclusion(_)) => true,
        }
    }
}

/// The newly drawn values of a row, each with its column.
pub(super) struct DrawnValues(Vec<(usize, Value)>);

impl DrawnValues {
    /// Returns the columns whose drawn value no trigger has replaced.
    pub(super) fn columns_kept_in(&self, row: &[Value]) -> Vec<usize> {
        let kept = self.0.iter().filter(|(at, value)| row[*at] == *value);
        kept.map(|(at, _)| *at).collect()
    }
}

/// Returns whether an expression yields a new value of a sequence or a new UUID.
pub(super) fn draws(expr: &Expr) -> bool {
    use HostFunction as F;
    match expr {
        Expr::Host { function, .. } => {
            matches!(function, F::NextVal | F::RandomUuid | F::TimeOrderedUuid)
        }
        // A length or a precision could make different values equal.
        Expr::Cast { expr, modifier, .. } => modifier.is_none() && draws(expr),
        _ => false,
    }
}

/// Returns whether an `INSERT` draws a new value for a column in each of its rows.
pub(super) fn insert_draws(insert: &Insert, column: usize) -> bool {
    let body = insert.source.as_ref().map(|source| &source.body);
    match (insert.values.get(column), body) {
        (
            Some(Expr::Column {
                level: 0,
                entry: 1,
                column,
            }),
            Some(Body::Values(rows)),
        ) => rows.iter().all(|row| draws(&row[*column as usize])),
        (value, _) => value.is_some_and(draws),
    }
}

impl Exec<'_> {
    /// Returns the values of a routed row that `is_drawn` selects by their column in the statement's
    /// table. They matter only to preemption points, so there are none if the step cannot pause.
    pub(super) fn drawn_values(
        &self,
        leaf: &Leaf,
        row: &[Value],
        is_drawn: impl Fn(usize) -> bool,
    ) -> DrawnValues {
        if !self.store.preemptor.is_armed() || checked_count(&leaf.table) < 2 {
            return DrawnValues(Vec::new());
        }
        let width = leaf.map.as_ref().map_or(row.len(), |map| map.len());
        let drawn: Vec<usize> = (0..width).filter(|column| is_drawn(*column)).collect();
        let columns = leaf.to_leaf_columns(&drawn).into_iter();
        let values = columns.filter_map(|at| Some((at, row.get(at)?.clone())));
        DrawnValues(values.collect())
    }

    /// Adds a new version to every index and exclusion constraint of its table. Returns whether it
    /// may conflict with another row in an arbiter. A conflict in any other constraint is an error.
    pub(super) fn insert_index_entries(
        &mut self,
        table: &Table,
        row: &Row,
        version: VersionId,
        write: RowWrite<'_>,
        outer: OuterScope<'_>,
    ) -> Result<bool, Stop> {
        if !table.exclusions.is_empty() {
            self.store
                .set_missing_exclusions(self.run, version, table.exclusions.len());
        }
        let mut has_conflict = false;
        for constraint in constraints(table) {
            let is_arbiter = write.is_arbiter(table, constraint);
            has_conflict |= match constraint {
                Constraint::Index(at) => {
                    let index = &table.indexes[at];
                    let Some(key) = self.index_key(index, row, outer)? else {
                        continue;
                    };
                    self.pause_before_entry(table, row, write, constraint, Some(&key))?;
                    if is_arbiter {
                        self.store
                            .index_insert_unchecked(self.run, index.id, &key, version)?
                    } else {
                        self.insert_entry(table, index, key, row, version)?;
                        false
                    }
                }
                Constraint::Exclusion(at) => {
                    self.pause_before_entry(table, row, write, constraint, None)?;
                    let missing = table.exclusions.len() - 1 - at;
                    self.store
                        .set_missing_exclusions(self.run, version, missing);
                    if is_arbiter {
                        self.may_violate_exclusion(table, at, row, version, outer)?
                    } else {
                        if write.is_contested(table, row, constraint) {
                            let kind = PointKind::ExclusionCheck;
                            let name = &table.exclusions[at].name;
                            self.store.preemption_point(self.run, kind, name)?;
                        }
                        self.check_exclusion(table, at, row, version, outer)?;
                        false
                    }
                }
            };
        }
        Ok(has_conflict)
    }

    /// Adds an entry to an index that is not an arbiter, and raises 23505 or queues a deferred check
    /// if its key is taken.
    fn insert_entry(
        &mut self,
        table: &Table,
        index: &Index,
        key: IndexKeyValues,
        row: &Row,
        version: VersionId,
    ) -> Result<(), Stop> {
        if index.deferrable {
            if self
                .store
                .index_insert_unchecked(self.run, index.id, &key, version)?
            {
                self.rechecks.push((index.name.clone(), key));
            }
            return Ok(());
        }
        match self.store.index_insert(self.run, index.id, &key, version)? {
            UniqueCheck::Unique => Ok(()),
            UniqueCheck::Conflict(_) => {
                let written = written_key(index, &key, row);
                let (columns, values) = format_key(&self.schema, table, index, &written);
                Err(errors::unique(&index.name, &columns, &values).into())
            }
        }
    }

    /// Checks a speculative version against an exclusion constraint that is an arbiter. It does not
    /// wait, because the statement removes the version first.
    fn may_violate_exclusion(
        &mut self,
        table: &Table,
        at: usize,
        row: &Row,
        version: VersionId,
        outer: OuterScope<'_>,
    ) -> Result<bool, Stop> {
        let candidates = self.exclusion_candidates(table, at, row, Some(version), outer)?;
        let found = self.run.once(|| {
            let found = self.store.has_possibly_live(self.session, &candidates);
            Ok(Entry::Value(Value::Bool(found)))
        })?;
        Ok(found == Entry::Value(Value::Bool(true)))
    }

    /// Gives the version `new` the index entries of `old`, after an update that changed no indexed
    /// column (HOT). The server adds no entries then, so it neither computes nor checks a key.
    pub(super) fn copy_index_entries(
        &mut self,
        table: &Table,
        row: &Row,
        old: VersionId,
        new: VersionId,
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        for index in &table.indexes {
            let key = match self.store.key_of(index.id, old) {
                None if index.keys.iter().any(|k| walk::calls_routine(&k.expr)) => None,
                None => self.index_key(index, row, outer)?,
                key => key,
            };
            if let Some(key) = key {
                self.store
                    .index_insert_unchecked(self.run, index.id, &key, new)?;
            }
        }
        Ok(())
    }

    /// Marks the preemption point before a row enters `constraint`, if it has one. `key` is the
    /// row's key in an index.
    fn pause_before_entry(
        &mut self,
        table: &Table,
        row: &[Value],
        write: RowWrite<'_>,
        constraint: Constraint,
        key: Option<&IndexKeyValues>,
    ) -> Result<(), Stop> {
        // Whether there is a point can have changed while the statement was paused at it.
        let is_point = self.run.is_paused_before(PointKind::IndexEntry)
            || (self.store.preemptor.is_armed()
                && !self.run.is_replaying()
                && self.can_race(table, row, write, constraint, key));
        if !is_point {
            return Ok(());
        }
        let name = match constraint {
            Constraint::Index(at) => &table.indexes[at].name,
            Constraint::Exclusion(at) => &table.exclusions[at].name,
        };
        self.store
            .preemption_point(self.run, PointKind::IndexEntry, name)
    }

    /// Returns whether a pause before the row enters `constraint` can lead to a result that no
    /// pause before the whole write has.
    fn can_race(
        &mut self,
        table: &Table,
        row: &[Value],
        write: RowWrite<'_>,
        constraint: Constraint,
        key: Option<&IndexKeyValues>,
    ) -> bool {
        let entry = match (constraint, key) {
            (Constraint::Index(at), Some(key)) => Some((table.indexes[at].id, key)),
            _ => None,
        };
        if !write.is_contested(table, row, constraint)
            || entry.is_some_and(|(index, key)| !self.store.index(index).enforces_unique(key))
        {
            return false;
        }
        let mut contested = constraints(table).filter(|each| write.is_contested(table, row, *each));
        match write {
            // A conflict in an arbiter only makes the statement start over.
            RowWrite::Speculative { .. } => contested.any(|each| !write.is_arbiter(table, each)),
            // With a single index, the pause matters to two updates that swap their keys.
            RowWrite::Update { .. } => {
                checked_count(table) > 1
                    || entry.is_none_or(|(index, key)| self.store.has_entry(index, key))
            }
            // A checked entry acts as a lock, which could as well be acquired after the pause. That
            // is not so if it is deferrable, or if an upsert passes it and waits in a third index.
            RowWrite::Insert { .. } => {
                let has_third = contested.clone().count() > 2;
                let mut earlier = contested.take_while(|each| *each != constraint);
                earlier.any(|each| {
                    has_third
                        || matches!(each, Constraint::Index(at) if table.indexes[at].deferrable)
                })
            }
        }
    }
}
