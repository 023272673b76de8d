//! Finds the rows that have been committed on PostgreSQL, by comparing the tables with a copy.
//!
//! Triggers or logical decoding would change the database under test. The comparison only reads it, and fetches only the
//! row versions that are new. It does not query a table that has never had a row, and the runs of a series share their
//! first copy. Its cost still grows with the number of rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass, Row, Value};
use rowlock_testbed::{RecordedTable, RowChange};

use super::commits::Comparison;
use crate::client::DbSession;
use crate::halt::Halt;
use crate::proxy::database::Database;
use crate::proxy::dbms::DbmsInfo;

/// An expression that identifies one version of a row, also among the partitions of a table.
const VERSION: &str = "concat(t.tableoid, t.ctid, t.xmin)";

/// A table that exists, with the copy of its rows.
#[derive(Clone, Debug)]
struct Watched {
    /// Its index among the [tables](Contents::known) that have ever existed.
    number: usize,
    /// The SQL that names it in a `FROM` clause.
    item: String,
    /// Its OID, if it is an ordinary table, which has no rows unless its own file has pages.
    heap: Option<i64>,
    /// Its row of [`DbmsInfo::data_version`] when it was last copied.
    fingerprint: Vec<Value>,
    /// The rows by their [versions](VERSION).
    rows: BTreeMap<String, Row>,
}

impl Watched {
    /// Returns the OID of an ordinary table that has been copied as empty. Its copy is correct as long as it has no page.
    fn empty_heap(&self) -> Option<i64> {
        self.heap
            .filter(|_| self.rows.is_empty() && !self.fingerprint.is_empty())
    }
}

/// The tables of a database with their rows.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    /// The tables that have existed at any time. [`RowChange::table`] is an index into this list.
    pub(super) known: Vec<RecordedTable>,
    watched: Vec<Watched>,
    /// The fingerprint of `pg_class` when the tables were last listed.
    catalog: Vec<Value>,
}

/// The copy that an earlier run has made at its start. Every run starts from the same template, so the next one only
/// needs to verify it.
#[derive(Clone, Debug, Default)]
pub(super) struct FirstCopy(Contents);

/// A copy of the committed rows of one run.
#[derive(Debug)]
pub(super) struct Tables {
    session: DbSession,
    info: &'static DbmsInfo,
    pub(super) contents: Contents,
    /// The server's snapshot when the copy was last complete. It changes whenever a writing transaction ends.
    snapshot: Option<Value>,
    /// The tables whose fingerprints the prepared statement of the session returns.
    prepared: Vec<String>,
}

/// Describes how the `removed` versions of a table's rows have become the `added` ones. Two versions belong to one row if
/// they agree in the columns of `key`. Without a key, they do if they agree in the first column, or are the only ones.
pub(super) fn pair(
    table: u32,
    key: &[usize],
    removed: Vec<Row>,
    added: Vec<Row>,
) -> Vec<RowChange> {
    let columns = match key {
        [] if removed.len() == 1 && added.len() == 1 => &[],
        [] => &[0][..],
        key => key,
    };
    let unpaired = |old| RowChange {
        table,
        old: Some(old),
        new: None,
    };
    let mut changes = Vec::from_iter(removed.into_iter().map(unpaired));
    for new in added {
        let is_same_row = |old: &Row| columns.iter().all(|at| old.get(*at) == new.get(*at));
        let earlier = changes
            .iter_mut()
            .find(|it| it.new.is_none() && it.old.as_ref().is_some_and(is_same_row));
        match earlier {
            Some(change) => change.new = Some(new),
            None => changes.push(RowChange {
                table,
                old: None,
                new: Some(new),
            }),
        }
    }
    changes
}

impl Tables {
    /// Copies the tables of `database`. It fetches only what differs from `first`, and then updates that for the next run.
    pub(super) fn read(database: &Database, first: &mut FirstCopy) -> Result<Tables, Halt> {
        let mut tables = Tables {
            session: database.connect_observer()?,
            info: database.dbms.info(),
            contents: std::mem::take(&mut first.0),
            snapshot: None,
            prepared: Vec::new(),
        };
        tables.compare()?;
        first.0.clone_from(&tables.contents);
        Ok(tables)
    }

    /// Brings the copy up to date, and returns the differences. The changes of a table that a process has locked
    /// exclusively are returned by a later call.
    pub(super) fn compare(&mut self) -> Result<Comparison, Halt> {
        let mut changes = Vec::new();
        match self.update(&mut changes) {
            Err(error) if error.class != ErrorClass::Contention => {
                Err(Halt::server("cannot read the tables")(error))
            }
            result => Ok(Comparison {
                changes,
                has_locked_table: result.is_err(),
            }),
        }
    }

    /// Returns whether the server process `pid` holds an advisory lock. A lost connection shows in the next comparison.
    pub(super) fn has_advisory_lock(&mut self, pid: i32) -> bool {
        let sql = format!(
            "SELECT FROM pg_catalog.pg_locks WHERE pid = {pid} AND locktype = 'advisory' AND granted"
        );
        self.session
            .query(&sql, &[])
            .is_ok_and(|found| !found.rows.is_empty())
    }

    /// Returns the rows of each table that exists, with the index of the table.
    pub(super) fn rows(&self) -> impl Iterator<Item = (usize, Vec<Row>)> {
        self.contents
            .watched
            .iter()
            .map(|table| (table.number, table.rows.values().cloned().collect()))
    }

    fn update(&mut self, changes: &mut Vec<RowChange>) -> Result<(), DbError> {
        let snapshot = self
            .session
            .query("SELECT pg_catalog.pg_current_snapshot()::text", &[])?;
        let snapshot = snapshot.scalar().cloned();
        if snapshot == self.snapshot {
            return Ok(());
        }
        let catalog = self
            .fingerprints(&["pg_catalog.pg_class".to_owned()])?
            .concat();
        if catalog != self.contents.catalog {
            self.list()?;
            self.contents.catalog = catalog;
        }
        let suspects = self.may_have_changed();
        let items = Vec::from_iter(
            suspects
                .iter()
                .map(|at| self.contents.watched[*at].item.clone()),
        );
        let (fingerprints, result) = match self.repeated_fingerprints(&items) {
            Ok(all) => (Vec::from_iter(all.into_iter().map(Some)), Ok(())),
            // One locked table must not hide the changes of the others.
            Err(error) => {
                let each = items
                    .chunks(1)
                    .map(|item| self.fingerprints(item).ok()?.pop());
                (each.collect(), Err(error))
            }
        };
        for (at, fingerprint) in suspects.into_iter().zip(fingerprints) {
            if let Some(fingerprint) =
                fingerprint.filter(|it| *it != self.contents.watched[at].fingerprint)
            {
                changes.extend(self.copy(at)?);
                self.contents.watched[at].fingerprint = fingerprint;
            }
        }
        self.snapshot = snapshot.filter(|_| result.is_ok());
        result
    }

    /// Returns the indexes of the watched tables, except those that are still without a page.
    fn may_have_changed(&mut self) -> Vec<usize> {
        let all = 0..self.contents.watched.len();
        let heaps = self.contents.watched.iter().filter_map(Watched::empty_heap);
        let heaps = Vec::from_iter(heaps.map(|oid| oid.to_string())).join(",");
        if heaps.is_empty() {
            return all.collect();
        }
        let sql = format!(
            "SELECT heap::int8 FROM pg_catalog.unnest('{{{heaps}}}'::oid[]) AS heap \
            WHERE pg_catalog.pg_relation_size(heap) > 0"
        );
        // If a table is locked, or the connection is lost, the fingerprints meet the same error.
        let Ok(filled) = self.session.query(&sql, &[]) else {
            return all.collect();
        };
        let filled = BTreeSet::from_iter(filled.rows.iter().filter_map(|row| row[0].as_int()));
        all.filter(|at| {
            self.contents.watched[*at]
                .empty_heap()
                .is_none_or(|oid| filled.contains(&oid))
        })
        .collect()
    }

    /// Returns a value for each of the tables `items` that changes whenever its rows do.
    fn fingerprints(&mut self, items: &[String]) -> Result<Vec<Vec<Value>>, DbError> {
        self.query_fingerprints(&(self.info.data_version)(items))
    }

    /// Like [`fingerprints`](Self::fingerprints), but the server plans the query only once for the same `items`.
    fn repeated_fingerprints(&mut self, items: &[String]) -> Result<Vec<Vec<Value>>, DbError> {
        if items.is_empty() {
            return Ok(Vec::new());
        }
        if self.prepared != items {
            self.prepared.clear();
            let query = (self.info.data_version)(items);
            self.session.query(
                &format!("DEALLOCATE ALL; PREPARE fingerprints AS {query}"),
                &[],
            )?;
            self.prepared = items.to_vec();
        }
        self.query_fingerprints("EXECUTE fingerprints")
    }

    fn query_fingerprints(&mut self, sql: &str) -> Result<Vec<Vec<Value>>, DbError> {
        let found = self.session.query(sql, &[])?;
        Ok(found.rows.iter().map(|row| row[1..].to_vec()).collect())
    }

    /// Reads which tables exist now, and their primary keys and serial columns.
    fn list(&mut self) -> Result<(), DbError> {
        let listed = self.session.query(self.info.tables, &[])?;
        let columns = self.session.query(self.info.columns, &[])?;
        let mut earlier = std::mem::take(&mut self.contents.watched);
        for row in listed.rows.iter() {
            let name: Arc<str> = row[0].to_string().into();
            let number = self
                .contents
                .known
                .iter()
                .position(|table| table.name == name)
                .unwrap_or_else(|| {
                    self.contents.known.push(RecordedTable {
                        name,
                        ..RecordedTable::default()
                    });
                    self.contents.known.len() - 1
                });
            let with_flag = |at: usize| {
                let all = columns.rows.iter();
                let own = all.filter(|column| column[0] == row[0] && column[at] == Value::Int(1));
                own.map(|column| column[2].to_string().into()).collect()
            };
            self.contents.known[number].key = with_flag(3);
            self.contents.known[number].serials = with_flag(6);
            let copy = earlier.iter_mut().find(|table| table.number == number);
            self.contents.watched.push(Watched {
                number,
                item: row[1].to_string(),
                heap: row[2].as_int(),
                fingerprint: Vec::new(),
                rows: copy
                    .map(|table| std::mem::take(&mut table.rows))
                    .unwrap_or_default(),
            });
        }
        Ok(())
    }

    /// Brings the copy of the table `watched[at]` up to date, and returns its changes.
    fn copy(&mut self, at: usize) -> Result<Vec<RowChange>, DbError> {
        let Watched {
            number, item, rows, ..
        } = &mut self.contents.watched[at];
        let list = format!("SELECT coalesce(string_agg({VERSION}, ' '), '') FROM {item} AS t");
        let list = self
            .session
            .query(&list, &[])?
            .scalar()
            .map(ToString::to_string)
            .unwrap_or_default();
        let versions = BTreeSet::from_iter(list.split_whitespace());
        let new = Vec::from_iter(
            versions
                .iter()
                .copied()
                .filter(|it| !rows.contains_key(*it)),
        );
        let sql = format!(
            "SELECT {VERSION}, t.* FROM {item} AS t WHERE {VERSION} IN (SELECT unnest(string_to_array('{}', ' ')))",
            new.join(" ")
        );
        let fetched = self.session.query(&sql, &[])?;
        let mut removed = Vec::new();
        rows.retain(|version, row| {
            let remains = versions.contains(version.as_str());
            removed.extend((!remains).then(|| Arc::clone(row)));
            remains
        });
        let mut added = Vec::new();
        for row in fetched.rows.iter() {
            let values: Row = row[1..].into();
            rows.insert(row[0].to_string(), Arc::clone(&values));
            added.push(values);
        }
        let table = &mut self.contents.known[*number];
        table.columns = fetched.columns[1..]
            .iter()
            .map(|column| column.name.clone())
            .collect();
        Ok(pair(*number as u32, &table.key_positions(), removed, added))
    }
}

impl Drop for Tables {
    fn drop(&mut self) {
        // PostgreSQL would otherwise poll for the end of this session when it drops the database.
        self.session.close(std::time::Duration::from_secs(1));
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::Dialect;

    use super::*;
    use crate::{Sandbox, Target, server};

    #[test]
    fn a_table_is_not_scanned_until_it_has_had_a_row() {
        let installed = server::installed();
        if installed.iter().all(|it| it.dialect != Dialect::Postgres) {
            // The tests in `tests/servers` list the missing server, or fail if it is required.
            return;
        }
        let database = Database::open(&Target::Postgres, Sandbox::On).unwrap();
        let schema = "CREATE TABLE job AS SELECT 1 AS id; CREATE TABLE late (id int); CREATE TABLE unused (id int);
            CREATE TABLE parted (id int) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parted DEFAULT";
        let setup = || database.dbms.run_script(&database.runtime, schema);
        let mut first = FirstCopy::default();
        for run in 0..2 {
            database.dbms.reset(&database, &setup, true).unwrap();
            let mut tables = Tables::read(&database, &mut first).unwrap();
            assert!(tables.rows().map(|(_, rows)| rows.len()).eq([1, 0, 0, 0]));
            let mut writer = database.connect_observer().unwrap();
            let mut assert_changes = |tables: &mut Tables, sql: &str, changed: &[&str]| {
                writer.query(sql, &[]).unwrap();
                let changes = tables.compare().unwrap().changes;
                let names = changes
                    .iter()
                    .map(|it| &*tables.contents.known[it.table as usize].name);
                assert_eq!(Vec::from_iter(names), changed, "{sql}");
            };
            for (sql, changed) in [
                ("UPDATE job SET id = 2", &["job"][..]),
                ("BEGIN; INSERT INTO late VALUES (1)", &[]),
                ("COMMIT", &["late"]),
                ("DELETE FROM late", &["late"]),
                ("VACUUM late", &[]),
                ("INSERT INTO late VALUES (2)", &["late"]),
                ("INSERT INTO parted VALUES (1)", &["parted"]),
            ] {
                assert_changes(&mut tables, sql, changed);
            }
            let sql = "SELECT pg_stat_get_numscans(oid) + pg_stat_get_xact_numscans(oid) \
                FROM pg_class WHERE relname = 'unused'";
            let scans = tables.session.query(sql, &[]).unwrap();
            assert_eq!(scans.scalar() == Some(&Value::Int(0)), run > 0);

            for sql in [
                "TRUNCATE late",
                "DROP TABLE late; CREATE TABLE late AS SELECT 3 AS id",
                "ALTER TABLE late RENAME TO early; CREATE TABLE late (LIKE early); TRUNCATE early",
            ] {
                assert_changes(&mut tables, sql, &["late"]);
            }

            writer.query("DELETE FROM job", &[]).unwrap();
            writer.query("BEGIN; LOCK TABLE unused", &[]).unwrap();
            let comparison = tables.compare().unwrap();
            assert!(comparison.has_locked_table && comparison.changes.len() == 1);
        }
    }

    fn pairs(key: &[usize], removed: &[[i64; 2]], added: &[[i64; 2]]) -> Vec<[Option<i64>; 2]> {
        let rows = |rows: &[[i64; 2]]| rows.iter().map(|row| row.map(Value::Int).into()).collect();
        let second = |row: Option<Row>| row.and_then(|row| row[1].as_int());
        let changes = pair(0, key, rows(removed), rows(added)).into_iter();
        changes
            .map(|change| [second(change.old), second(change.new)])
            .collect()
    }

    #[test]
    fn two_versions_of_a_row_are_paired_by_the_whole_key() {
        let changes = pairs(&[0, 1], &[[1, 1], [1, 2]], &[[1, 2], [1, 3]]);
        assert_eq!(
            changes,
            [[Some(1), None], [Some(2), Some(2)], [None, Some(3)]]
        );
    }

    #[test]
    fn the_only_changed_row_of_a_table_without_a_key_was_updated() {
        assert_eq!(pairs(&[], &[[1, 1]], &[[2, 2]]), [[Some(1), Some(2)]]);
    }
}
