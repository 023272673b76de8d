//! Finds the committed inserts into the tables that properties read. Such a row shows work on a job as an
//! event does. An example is a row in a table of deliveries.

use std::collections::BTreeMap;

use rowlock_model::sql_text::{Statement, TransactionControl, Verb};
use rowlock_model::{Dialect, QueryResult};

/// A step of a transaction that is still open.
#[derive(Debug, PartialEq, Eq)]
enum Pending {
    /// An insert into the table with this name.
    Insert(String),
    Savepoint(String),
}

/// Follows the inserts of the workers until their transactions end.
#[derive(Debug, Default)]
pub(super) struct InsertTracker {
    /// The names of the properties that read each table, until an insert into that table is committed.
    readers: BTreeMap<String, Vec<String>>,
    /// The open transaction of each connection, from its first write.
    open: BTreeMap<usize, Vec<Pending>>,
}

impl InsertTracker {
    /// Starts to follow the inserts into the tables that the query of a property reads.
    pub(super) fn watch(&mut self, property: &str, query: &str, dialect: Dialect) {
        for table in Statement::batch(query, dialect).flat_map(|query| query.searched_tables()) {
            let readers = self.readers.entry(table.name).or_default();
            readers.push(property.to_owned());
        }
    }

    /// Records a request, given the results of its statements that have succeeded. If one of them
    /// commits, as in `COMMIT; BEGIN`, returns the result of [`commit`](Self::commit) at that point.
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
                // PostgreSQL answers the `COMMIT` of a failed transaction with this tag.
                Some(TransactionControl::Commit { .. }) if &*result.tag == "ROLLBACK" => {
                    pending.clear()
                }
                Some(TransactionControl::Commit { .. }) => {
                    properties.extend(self.commit(connection))
                }
                // In MySQL, `BEGIN` commits the open transaction.
                Some(TransactionControl::Begin) if dialect != Dialect::Postgres => {
                    properties.extend(self.commit(connection));
                }
                Some(TransactionControl::Rollback { .. }) => pending.clear(),
                Some(TransactionControl::Savepoint(name)) => pending.push(Pending::Savepoint(name)),
                Some(TransactionControl::RollbackTo(name)) => {
                    let savepoint = Pending::Savepoint(name);
                    // A savepoint that is not listed precedes the first write.
                    let position = pending.iter().rposition(|step| *step == savepoint);
                    pending.truncate(position.map_or(0, |at| at + 1));
                }
                Some(TransactionControl::Release(name)) => {
                    let savepoint = Pending::Savepoint(name);
                    if let Some(at) = pending.iter().rposition(|step| *step == savepoint) {
                        pending.remove(at);
                    }
                }
                None if result.affected > 0 => {
                    let writes = statement.writes().into_iter();
                    let inserts = writes.filter(|write| write.verb == Verb::Insert);
                    pending.extend(inserts.map(|write| Pending::Insert(write.table.name)));
                }
                _ => {}
            }
        }
        properties
    }

    /// Records a commit, and returns the names of the properties that read a table which thereby gets its
    /// first new row.
    fn commit(&mut self, connection: usize) -> Vec<String> {
        let mut properties = Vec::new();
        for step in self.open.remove(&connection).unwrap_or_default() {
            if let Pending::Insert(table) = step {
                properties.extend(self.readers.remove(&table).unwrap_or_default());
            }
        }
        properties
    }

    /// Ends a step of a connection, and returns the result of [`commit`](Self::commit) if the step has
    /// committed. Forgets the transactions that have ended otherwise, as after a deadlock or a crash.
    ///
    /// `has_written` tells whether the server's count of writes has risen. That alone is no commit: in
    /// MySQL, an update that changes nothing counts as a write before its transaction ends.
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
