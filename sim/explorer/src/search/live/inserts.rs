//! Finds the committed inserts into the tables that the queries of properties read. Such a row
//! shows that a worker has handled a job, and so that the property was exercised. An example is a
//! row in a table of deliveries.

use std::collections::BTreeMap;

use rowlock_model::sql_text::{PendingWrites, Statement, TransactionControl, Verb};
use rowlock_model::{Dialect, QueryResult};

/// Follows the inserts of the workers until their transactions end.
#[derive(Debug, Default)]
pub(super) struct InsertTracker {
    /// For each table, the names of the properties whose queries read it. A table is removed once
    /// an insert into it has been committed.
    readers: BTreeMap<String, Vec<String>>,
    /// For each connection whose open transaction has written, the tables of its inserts.
    open: BTreeMap<usize, PendingWrites<String>>,
}

impl InsertTracker {
    /// Starts to follow the inserts into the tables that the query of a property reads.
    pub(super) fn watch(&mut self, property: &str, query: &str, dialect: Dialect) {
        for table in Statement::batch(query, dialect).flat_map(|query| query.searched_tables()) {
            let readers = self.readers.entry(table.name).or_default();
            readers.push(property.to_owned());
        }
    }

    /// Records the inserts of one request to the server. `sql` may contain several statements, and
    /// `results` has the results of those that succeeded.
    ///
    /// If a statement commits the transaction, as in `COMMIT; BEGIN`, returns the names of the
    /// properties that read a table which thereby gets its first committed insert.
    pub(super) fn record(
        &mut self,
        connection: usize,
        sql: &str,
        results: &[QueryResult],
        dialect: Dialect,
    ) -> Vec<String> {
        let mut properties = Vec::new();
        let may_insert =
            !self.readers.is_empty() && results.iter().any(|result| result.affected > 0);
        if !may_insert && !self.open.contains_key(&connection) {
            return properties;
        }
        for (statement, result) in Statement::batch(sql, dialect).zip(results) {
            let pending = self.open.entry(connection).or_default();
            match statement.transaction_control() {
                // In MySQL, `BEGIN` commits the open transaction.
                Some(TransactionControl::Begin) if dialect != Dialect::Postgres => {
                    properties.extend(self.commit(connection));
                }
                Some(control) => {
                    let committed = pending.apply(control, &result.tag);
                    properties.extend(self.take_readers(&committed));
                }
                None if result.affected > 0 => {
                    let writes = statement.writes().into_iter();
                    let inserts = writes.filter(|write| write.verb == Verb::Insert);
                    for insert in inserts {
                        pending.push(insert.table.name);
                    }
                }
                None => {}
            }
        }
        properties
    }

    /// Records a commit, and returns the names of the properties that read a table which thereby
    /// gets its first new row.
    fn commit(&mut self, connection: usize) -> Vec<String> {
        let tables = self.open.remove(&connection).unwrap_or_default().end();
        self.take_readers(&tables)
    }

    /// Stops following `tables`, and returns the names of the properties that read them.
    fn take_readers(&mut self, tables: &[String]) -> Vec<String> {
        let readers = tables.iter().filter_map(|table| self.readers.remove(table));
        readers.flatten().collect()
    }

    /// Called after each step of a connection. If the step has committed a transaction, returns the
    /// names of the properties that read a table which thereby gets its first committed insert. It
    /// also discards the inserts of transactions that have ended without a commit, as after a
    /// deadlock or a crash.
    ///
    /// `has_written` says whether the server's count of writes has increased in the step. That
    /// alone does not prove a commit: in MySQL, an update that changes nothing counts as a write
    /// before its transaction ends.
    pub(super) fn end_step(
        &mut self,
        connection: usize,
        has_written: bool,
        has_transaction: impl Fn(usize) -> bool,
    ) -> Vec<String> {
        let properties = if has_written && !has_transaction(connection) {
            self.commit(connection)
        } else {
            Vec::new()
        };
        self.open
            .retain(|connection, _| has_transaction(*connection));
        properties
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INSERT: &str = "INSERT INTO sent VALUES (1)";
    const UPDATE: &str = "UPDATE sent SET seen = now()";

    /// Returns a tracker that has recorded these statements on connection 0.
    fn after(statements: &[&str]) -> InsertTracker {
        let mut tracker = InsertTracker::default();
        tracker.watch("twice", "SELECT worker FROM job, sent", Dialect::Postgres);
        for sql in statements {
            let result = QueryResult {
                affected: u64::from(sql.starts_with("INSERT") || *sql == UPDATE),
                ..QueryResult::default()
            };
            tracker.record(0, sql, &[result], Dialect::Postgres);
        }
        tracker
    }

    fn shows_work(statements: &[&str]) -> bool {
        !after(statements).commit(0).is_empty()
    }

    #[test]
    fn only_a_new_row_that_a_property_reads_shows_work() {
        assert_eq!(after(&[INSERT]).commit(0), ["twice"]);
        assert!(!shows_work(&["INSERT INTO worker VALUES (1)"]));
        assert!(!shows_work(&[UPDATE]));
    }

    #[test]
    fn an_insert_that_is_rolled_back_shows_no_work() {
        const SAVE: &str = "SAVEPOINT s";
        const UNDO: &str = "ROLLBACK TO SAVEPOINT s";
        assert!(!shows_work(&[INSERT, "ROLLBACK", UPDATE]));
        assert!(!shows_work(&[SAVE, INSERT, UNDO, UPDATE]));
        assert!(!shows_work(&[
            SAVE,
            INSERT,
            SAVE,
            "RELEASE SAVEPOINT s",
            UNDO
        ]));
        assert!(shows_work(&[INSERT, SAVE, UPDATE, UNDO]));
    }

    #[test]
    fn a_commit_within_a_request_counts_only_the_inserts_before_it() {
        let counts = |statements: [&str; 4], tag: &str, dialect| {
            let results = statements.map(|sql| QueryResult {
                tag: tag.into(),
                affected: u64::from([INSERT, UPDATE].contains(&sql)),
                ..QueryResult::default()
            });
            after(&[]).record(0, &statements.join("; "), &results, dialect) == ["twice"]
        };
        let before = [INSERT, "COMMIT", "BEGIN", "ROLLBACK"];
        assert!(counts(before, "COMMIT", Dialect::Postgres));
        assert!(!counts(before, "ROLLBACK", Dialect::Postgres));
        let later = [UPDATE, "COMMIT", "BEGIN", INSERT];
        assert!(!counts(later, "COMMIT", Dialect::Postgres));
        let implicit = ["BEGIN", INSERT, "BEGIN", "ROLLBACK"];
        assert!(counts(implicit, "", Dialect::MySql));
        assert!(!counts(implicit, "", Dialect::Postgres));
    }

    #[test]
    fn a_write_in_a_transaction_that_stays_open_commits_no_insert() {
        let mut tracker = after(&[INSERT, UPDATE]);
        assert!(tracker.end_step(0, true, |_| true).is_empty());
        assert_eq!(tracker.end_step(0, true, |_| false), ["twice"]);
    }

    #[test]
    fn the_commit_of_another_transaction_does_not_count() {
        let mut tracker = after(&[INSERT]);
        assert!(tracker.commit(1).is_empty());
        assert!(tracker.end_step(0, false, |_| false).is_empty());
        assert!(tracker.commit(0).is_empty());
    }
}
