//! The log of the changes that other sessions make to a table during an in-place `ALTER TABLE`.
//!
//! The servers apply that log one change at a time, so `ALTER TABLE` fails if the rows violate its
//! constraints even for a moment (MySQL manual, "Online DDL Failure Conditions"). The simulator keeps
//! only the first such error, and builds the table from the final rows.
//!
//! MySQL logs a change when it is made, even if it is then undone. An upsert, for example, first inserts
//! its row, and only then finds the duplicate in a secondary index. MariaDB logs the changes of a
//! transaction when it commits. The script `locks/online_build` has the results of both.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::world::Digest;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{Column, Table, TableId};
use rowlock_sql_mysql_sqlite::plan::Alter;

use super::key::{Key, KeyField, Pos};
use super::layout::{IndexId, IndexLayout, TableLayout};
use super::object::name;
use super::records::Writer;
use super::store::Store;
use crate::errors;
use crate::txn::trx::Undo;

/// An in-place `ALTER TABLE` between its two exclusive locks.
#[derive(Clone, Debug)]
pub(crate) struct OnlineBuild {
    /// The session that runs it.
    pub(crate) owner: SessionId,
    table: TableId,
    target: Rc<Target>,
    /// The error of the first change that cannot be applied.
    error: Option<DbError>,
}

/// The source of the values for a column of an altered table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ColumnSource {
    /// The column at this position in the old table.
    Column(usize),
    /// The value that every existing row gets in a new column.
    Default(Value),
}

/// The table that an `ALTER TABLE` builds.
#[derive(Debug)]
pub(crate) struct Target {
    layout: TableLayout,
    sources: Vec<ColumnSource>,
    /// The positions in `layout` of the unique indexes that are built.
    unique_indexes: Vec<usize>,
    /// Whether all of the table is built, and not only its new indexes.
    is_rebuilt: bool,
}

/// How far the write of a row has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteStage {
    /// It has written the clustered index. A rebuild logs it now.
    Clustered,
    /// It has passed all existing indexes, and so reaches a new one.
    Complete,
}

impl OnlineBuild {
    /// Adds it to a digest. Its target follows from the pending statement of its owner.
    pub(crate) fn digest(&self, digest: &mut Digest) {
        (self.owner, &self.error).hash(digest);
    }
}

impl Target {
    /// Applies `actions` to the `old` table. `value_of` returns what its rows get in a new column.
    pub(crate) fn new(
        old: &Table,
        actions: &[Alter],
        is_rebuilt: bool,
        mut value_of: impl FnMut(&Column) -> Value,
    ) -> Target {
        let mut new = old.clone();
        let mut sources = Vec::from_iter((0..old.columns.len()).map(ColumnSource::Column));
        let mut added = Vec::new();
        for action in actions {
            match action {
                Alter::AddColumn { column, at, .. } => {
                    let source = ColumnSource::Default(value_of(column.as_ref()));
                    sources.insert(at.unwrap_or(sources.len()), source);
                }
                Alter::DropColumn(at) => drop(sources.remove(*at)),
                Alter::MoveColumn { from, to } => {
                    let source = sources.remove(*from);
                    sources.insert(*to, source);
                }
                Alter::AddIndex(index) => added.push(&index.name),
                _ => {}
            }
            new.apply(action);
        }
        let layout = TableLayout::new(&Arc::new(new), None, 0, || IndexId(0));
        let is_built = |index: &IndexLayout| is_rebuilt || added.contains(&&index.name);
        let indexes = layout.indexes.iter().enumerate();
        let unique = indexes.filter(|(_, index)| index.unique && is_built(index));
        Target {
            unique_indexes: unique.map(|(at, _)| at).collect(),
            layout,
            sources,
            is_rebuilt,
        }
    }

    /// Converts a row of the old table. A hidden row ID is left NULL.
    fn convert(&self, row: &[Value]) -> Vec<Value> {
        let value = |source: &ColumnSource| match source {
            ColumnSource::Column(at) => row[*at].clone(),
            ColumnSource::Default(value) => value.clone(),
        };
        let values = self.sources.iter().map(value);
        values.chain([Value::Null]).collect()
    }
}

impl Store {
    /// Starts to log the changes to `table`, from which the session builds `target`. The log ends when
    /// the session releases its metadata locks.
    pub(crate) fn begin_online_build(&mut self, owner: SessionId, table: TableId, target: Target) {
        self.metadata_mut().builds.push(OnlineBuild {
            owner,
            table,
            target: Rc::new(target),
            error: None,
        });
    }

    /// Applies the log of the session's `ALTER TABLE`.
    ///
    /// # Errors
    /// Returns the error of the first change that violates a constraint of the new table.
    pub(crate) fn apply_online_log(&self, owner: SessionId) -> Result<(), DbError> {
        let mut builds = self.metadata().builds.iter();
        let own = builds.find(|build| build.owner == owner);
        own.and_then(|build| build.error.clone())
            .map_or(Ok(()), Err)
    }

    /// Logs a row that is being inserted or updated, as MySQL does.
    pub(super) fn log_write(&mut self, layout: &TableLayout, row: &Row, stage: WriteStage) {
        let mut builds = self.metadata().builds.iter();
        let is_logging = |build: &OnlineBuild| {
            build.table == layout.table.id
                && build.target.is_rebuilt == (stage == WriteStage::Clustered)
        };
        let Some(at) = builds
            .position(is_logging)
            .filter(|_| !self.flavor.is_mariadb())
        else {
            return;
        };
        let index = layout.clustered();
        let mut rows = BTreeMap::new();
        for (key, record) in self.records(index.id).iter() {
            if !record.newest.deleted {
                rows.insert(key.clone(), record.newest.row.clone());
            }
        }
        for key in rows.keys() {
            self.record_newest_read(index.id, &Pos::Record(key.clone()));
        }
        self.log_change(at, layout, &layout.key(index, row), &rows);
    }

    /// Logs the version of a row that a rollback has just restored, as MySQL does. Another session may
    /// have inserted a row with the same unique key, and be waiting for the secondary index.
    pub(crate) fn log_undo(&mut self, table: TableId, index: IndexId, key: &Key) {
        let is_built = self.metadata().builds.iter().any(|b| b.table == table);
        if is_built && let Some(record) = self.records(index).get(key) {
            let row = Row::clone(&record.newest.row);
            let layout = self.layout(table);
            self.log_write(&layout, &row, WriteStage::Clustered);
        }
    }

    /// Logs the changes of a transaction that is about to commit, as MariaDB does.
    pub(crate) fn log_commit(&mut self, session: SessionId, undo: &[Undo]) {
        if !self.flavor.is_mariadb() {
            return;
        }
        for at in 0..self.metadata().builds.len() {
            let layout = self.layout(self.metadata().builds[at].table);
            let clustered = layout.clustered().id;
            let mut rows = BTreeMap::new();
            // The versions that the transaction has written of each row, the newest first.
            let mut written = BTreeMap::new();
            for (key, record) in self.records(clustered).iter() {
                let committed = record.committed().filter(|version| !version.deleted);
                rows.extend(committed.map(|version| (key.clone(), version.row.clone())));
                let own = record
                    .versions()
                    .filter(|version| version.writer == Writer::Active(session));
                written.insert(key.clone(), Vec::from_iter(own.cloned()));
            }
            for (_, index, key) in undo.iter().map(Undo::record_ref) {
                let versions = written.get_mut(key).filter(|_| index == clustered);
                match versions.and_then(Vec::pop) {
                    None => {}
                    Some(version) if version.deleted => drop(rows.remove(key)),
                    Some(version) => {
                        rows.insert(key.clone(), version.row);
                        self.log_change(at, &layout, key, &rows);
                    }
                }
            }
        }
    }

    /// Logs the write of the row with this `key` for the build at a position. `rows` are those of the
    /// `old` table afterward.
    fn log_change(&mut self, at: usize, old: &TableLayout, key: &Key, rows: &BTreeMap<Key, Row>) {
        // The order of the changes decides which rows exist at the same time.
        self.world.footprint.write(name::metadata(&old.table.name));
        let build = &self.metadata().builds[at];
        if build.error.is_none()
            && let Some(error) = self.violation(&build.target, old, key, rows)
        {
            self.metadata_mut().builds[at].error = Some(error);
        }
    }

    /// Returns the error with which `target` rejects the row that has this `key` among `rows`.
    fn violation(
        &self,
        target: &Target,
        old: &TableLayout,
        key: &Key,
        rows: &BTreeMap<Key, Row>,
    ) -> Option<DbError> {
        let layout = &target.layout;
        let row = target.convert(rows.get(key)?);
        let is_forbidden_null = |at: usize| {
            matches!(target.sources[at], ColumnSource::Column(_))
                && layout.table.columns[at].not_null.is_some()
                && row[at].is_null()
        };
        if (0..target.sources.len()).any(is_forbidden_null) {
            return Some(errors::invalid_use_of_null());
        }
        let has_duplicate = |at: &&usize| {
            let index = &layout.indexes[**at];
            let fields = |row: &[Value]| index.declared_fields(&layout.key(index, row)).to_vec();
            let own = fields(&row);
            let mut others = rows.iter().filter(|(other, _)| *other != key);
            !own.iter().any(KeyField::is_null)
                && others.any(|(_, other)| fields(&target.convert(other)) == own)
        };
        let at = *target.unique_indexes.iter().find(has_duplicate)?;
        let entry = self.key_text(layout, at, &row);
        Some(errors::duplicate(
            self.flavor,
            &old.table.name,
            &layout.indexes[at].name,
            &entry,
        ))
    }
}
