//! Summarizes the effects of the statements of a process, as far as the judge needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::inconclusive::is_rejection;
use rowlock_model::sql_text::{Statement, TableName, TransactionControl, Verb, fold};
use rowlock_model::{DbError, Dialect, ErrorClass, QueryResult, Value};

use crate::order::Searches;

/// A request to the database that has completed.
#[derive(Clone, Copy, Debug)]
pub struct Exchange<'a> {
    /// A number that tells its connection from the others of the process.
    pub connection: usize,
    /// Its statements.
    pub sql: &'a str,
    /// The results of those that have succeeded.
    pub replies: &'a [QueryResult],
    /// The error of the one that has not.
    pub error: Option<&'a DbError>,
    /// Whether it is a step of a script that declares its errors to be expected, with `on_error = "continue"`.
    pub accepts_error: bool,
    /// Whether a write has matched a row although it counts none, as MySQL's `UPDATE` does if the values
    /// are equal.
    pub has_matched: bool,
    /// Whether the connection has a transaction afterward, even a failed one.
    pub is_in_transaction: bool,
}

/// The committed statements that write to one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Writes {
    pub(crate) matched: u32,
    /// A `DELETE` that has matched no row is not among them, because its rows are gone all the same.
    pub(crate) unmatched: u32,
    /// Whether one of them has deleted a row.
    pub(crate) has_deleted: bool,
}

/// A step of a transaction that is still open.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Pending {
    Write(TableName, Writes),
    Savepoint(String),
}

/// A constraint that has rejected a statement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Violation {
    NotNull,
    /// A check of PostgreSQL, which can be added before the rows satisfy it, with its folded name.
    Check(String),
    Unique,
    Other,
}

impl Violation {
    fn of(error: &DbError) -> Option<Violation> {
        if let Some(name) = error.violated_postgres_check() {
            return Some(Violation::Check(fold(name)));
        }
        match error.class {
            ErrorClass::Unique => Some(Violation::Unique),
            ErrorClass::Constraint if error.is_not_null_violation() => Some(Violation::NotNull),
            ErrorClass::Constraint => Some(Violation::Other),
            _ => None,
        }
    }
}

/// An error that the same statement would get again on the same schema and rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Rejection {
    pub(crate) code: Arc<str>,
    /// The table of the statement.
    pub(crate) table: Option<Arc<str>>,
}

/// A way in which the database turns a statement away. A deadlock is none, because the code has not
/// asked for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Conflict {
    /// A constraint has rejected it.
    Constraint,
    /// It has got a serialization failure or a lock timeout, or it is a write that has matched no row.
    Overtaken,
    /// It is a try-lock that has failed, or it has `SKIP LOCKED` and has found no row.
    MissedLock,
}

/// The number of conflicts of each kind, by the table of their statement.
pub(crate) type Conflicts = BTreeMap<(Conflict, Option<TableName>), u32>;

/// The conflicts that a process has met, and the writes that it has committed.
///
/// It does not depend on the order of independent statements, so it can be part of a state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StatementSummary {
    conflicts: Conflicts,
    /// Whether a try-lock has succeeded, or a statement with `SKIP LOCKED` has found a row.
    has_locked: bool,
    has_deadlocked: bool,
    /// Whether a schema change has failed with a conflict other than a lock timeout.
    has_rejected_schema_change: bool,
    has_changed_schema: bool,
    /// The folded names that follow `CONSTRAINT` in its schema changes.
    named_constraints: BTreeSet<String>,
    /// The folded names of its `CREATE TABLE IF NOT EXISTS` statements.
    ensured_tables: BTreeSet<String>,
    temporary_tables: BTreeSet<TableName>,
    violations: BTreeSet<Violation>,
    rejections: BTreeSet<Rejection>,
    /// The tables of the statements that have failed with a conflict or a deadlock.
    refused_tables: BTreeSet<Arc<str>>,
    /// The columns that a write which matched no row has compared with `=`, each with its table.
    failed_guards: BTreeSet<(TableName, String)>,
    searches: Searches,
    committed: BTreeMap<TableName, Writes>,
    /// By connection.
    open: BTreeMap<usize, Vec<Pending>>,
}

/// Returns whether a statement has got its lock, or `None` if it calls no try-lock.
fn try_lock_result(statement: &Statement<'_>, reply: &QueryResult) -> Option<bool> {
    let is_false = |row: &[Value]| match row {
        [Value::Bool(false) | Value::Int(0)] => true,
        // Results in PostgreSQL's text format need not have been decoded.
        [Value::Text(text)] => matches!(&**text, "f" | "0"),
        _ => false,
    };
    let tries_lock = statement.advisory_locks().any(|(may_fail, _)| may_fail);
    tries_lock.then(|| has_rows(reply) && !reply.rows.iter().any(|row| is_false(row)))
}

/// Returns the names that precede `=` in the `WHERE` clause of a statement.
fn compared_columns(statement: &Statement<'_>) -> impl Iterator<Item = String> {
    let end = statement.tokens().len();
    let condition = statement.find(0, &["where"]).unwrap_or(end)..end;
    let compared = condition.filter(|at| statement.is_symbol(at + 1, '='));
    compared.filter_map(|at| statement.tokens()[at].name().map(fold))
}

/// Returns the first table that a `CREATE TABLE`, `ALTER TABLE`, `DROP TABLE` or `CREATE INDEX` statement
/// names, and the others in the list of a `DROP TABLE`.
fn target_tables(statement: &Statement<'_>) -> Vec<TableName> {
    let Some(keyword) = statement.find(0, &["table", "on"]) else {
        return Vec::new();
    };
    let mut rest = keyword + 1..statement.tokens().len();
    let first = rest.find(|at| !statement.is(*at, &["if", "not", "exists", "only"]));
    let others = rest.filter(|at| statement.is(0, &["drop"]) && statement.is_symbol(at - 1, ','));
    let positions = first.into_iter().chain(others);
    positions.filter_map(|at| statement.table_at(at)).collect()
}

fn has_rows(reply: &QueryResult) -> bool {
    reply.affected > 0 || !reply.rows.is_empty()
}

impl StatementSummary {
    /// Records a request of the process.
    pub fn record(&mut self, exchange: &Exchange<'_>, dialect: Dialect) {
        let statements = Vec::from_iter(Statement::batch(exchange.sql, dialect));
        let replies = match (&statements[..], exchange.error) {
            ([_], Some(_)) => &[][..],
            // A stored procedure has several results.
            ([_], None) => &exchange.replies[exchange.replies.len().saturating_sub(1)..],
            _ => exchange.replies,
        };
        for (statement, reply) in statements.iter().zip(replies) {
            self.record_reply(exchange, statement, reply);
        }
        if let Some(error) = exchange.error {
            let failed = statements.get(replies.len());
            self.record_error(error, failed);
            if is_rejection(error) && !exchange.accepts_error {
                let table = failed.and_then(Statement::table);
                self.rejections.insert(Rejection {
                    code: Arc::clone(&error.code),
                    table: table.map(|table| table.name.into()),
                });
            }
        }
        match (exchange.is_in_transaction, exchange.error) {
            (true, _) => {}
            (false, None) => self.commit(exchange.connection),
            (false, Some(_)) => drop(self.open.remove(&exchange.connection)),
        }
    }

    /// Records a committed change of a table for which no statement is known. A program on SQLite shows its
    /// statements only in some languages, and its changes are found by comparing the rows.
    pub fn record_change(&mut self, table: &str, has_deleted: bool) {
        let table = TableName {
            schema: None,
            name: fold(table),
        };
        let writes = Writes {
            matched: 1,
            unmatched: 0,
            has_deleted,
        };
        self.committed.entry(table).or_default().add(writes);
    }

    fn record_reply(
        &mut self,
        exchange: &Exchange<'_>,
        statement: &Statement<'_>,
        reply: &QueryResult,
    ) {
        let connection = exchange.connection;
        if let Some(control) = statement.transaction_control() {
            return self.control(connection, control, reply);
        }
        if statement.has_schema_change() {
            self.record_schema_change(statement);
        } else if statement.is(0, &["create"]) {
            // Only a temporary object is created without a schema change.
            self.temporary_tables.extend(target_tables(statement));
        }
        self.searches.record(statement);
        let is_matched = has_rows(reply) || exchange.has_matched;
        let writes = statement.writes();
        let skip_locked_result = statement.skips_locked().then_some(is_matched);
        match try_lock_result(statement, reply).or(skip_locked_result) {
            Some(true) => self.has_locked = true,
            Some(false) => self.record_conflict(Conflict::MissedLock, Some(statement)),
            None if writes.is_empty() || is_matched => {}
            None => self.record_conflict(Conflict::Overtaken, Some(statement)),
        }
        for write in writes {
            if !is_matched {
                let guards = compared_columns(statement).map(|name| (write.table.clone(), name));
                self.failed_guards.extend(guards);
            }
            let writes = Writes {
                matched: is_matched.into(),
                unmatched: (!is_matched && write.verb != Verb::Delete).into(),
                has_deleted: is_matched && write.verb == Verb::Delete,
            };
            let pending = self.open.entry(connection).or_default();
            pending.push(Pending::Write(write.table, writes));
        }
    }

    fn record_conflict(&mut self, conflict: Conflict, statement: Option<&Statement<'_>>) {
        let table = statement.and_then(Statement::table);
        *self.conflicts.entry((conflict, table)).or_default() += 1;
    }

    fn record_schema_change(&mut self, statement: &Statement<'_>) {
        let tables = target_tables(statement);
        let is_temporary =
            !tables.is_empty() && tables.iter().all(|t| self.temporary_tables.contains(t));
        if is_temporary || self.record_ensured_object(statement, tables) {
            return;
        }
        self.has_changed_schema = true;
        let tokens = statement.tokens();
        let names = (1..tokens.len()).filter(|at| statement.is(at - 1, &["constraint"]));
        self.named_constraints
            .extend(names.filter_map(|at| tokens[at].name().map(fold)));
    }

    /// Returns whether a statement only makes sure that an object exists, as many programs do whenever
    /// they start. That is `CREATE ... IF NOT EXISTS`, except for an index on a table that the process has
    /// not made sure of. `tables` are the [targets](target_tables) of the statement.
    fn record_ensured_object(&mut self, statement: &Statement<'_>, tables: Vec<TableName>) -> bool {
        if !statement.is(0, &["create"]) || !statement.has_phrase(&["if", "not", "exists"]) {
            return false;
        }
        let mut names = tables.into_iter().map(|table| table.name);
        if (1..=2).any(|at| statement.is(at, &["index"])) {
            return names.any(|name| self.ensured_tables.contains(&name));
        }
        if statement.find(0, &["table"]).is_some() {
            self.ensured_tables.extend(names);
        }
        true
    }

    fn control(&mut self, connection: usize, control: TransactionControl, reply: &QueryResult) {
        match control {
            // A failed transaction answers `COMMIT` with `ROLLBACK`.
            TransactionControl::Commit { .. } if &*reply.tag != "ROLLBACK" => {
                self.commit(connection);
            }
            TransactionControl::Commit { .. } | TransactionControl::Rollback { .. } => {
                self.open.remove(&connection);
            }
            TransactionControl::Savepoint(name) => {
                let pending = self.open.entry(connection).or_default();
                pending.push(Pending::Savepoint(name));
            }
            TransactionControl::RollbackTo(name) => {
                let savepoint = Pending::Savepoint(name);
                if let Some(pending) = self.open.get_mut(&connection)
                    && let Some(at) = pending.iter().rposition(|step| *step == savepoint)
                {
                    pending.truncate(at + 1);
                }
            }
            TransactionControl::Begin | TransactionControl::Release(_) => {}
        }
    }

    fn record_error(&mut self, error: &DbError, statement: Option<&Statement<'_>>) {
        match error.class {
            ErrorClass::Deadlock => self.has_deadlocked = true,
            ErrorClass::Contention | ErrorClass::Serialization => {
                self.record_conflict(Conflict::Overtaken, statement);
            }
            ErrorClass::Unique | ErrorClass::Constraint => {
                self.record_conflict(Conflict::Constraint, statement);
            }
            _ => return,
        }
        if !matches!(error.class, ErrorClass::Deadlock | ErrorClass::Contention) {
            self.has_rejected_schema_change |= statement.is_some_and(Statement::has_schema_change);
        }
        self.violations.extend(Violation::of(error));
        let table = statement.and_then(Statement::table);
        self.refused_tables.extend(table.map(|t| t.name.into()));
    }

    fn commit(&mut self, connection: usize) {
        for step in self.open.remove(&connection).unwrap_or_default() {
            if let Pending::Write(table, writes) = step {
                self.committed.entry(table).or_default().add(writes);
            }
        }
    }

    /// Forgets the transactions that are still open, because the process has ended.
    pub fn close(&mut self) {
        self.open.clear();
    }

    /// Reduces each count to at most 1, so that a process with a loop can return to an earlier state.
    /// That can change the kind of a finding, but lets no other run pass.
    pub fn saturate(&mut self) {
        self.conflicts.values_mut().for_each(|count| *count = 1);
        for writes in self.committed.values_mut() {
            writes.matched = writes.matched.min(1);
            writes.unmatched = writes.unmatched.min(1);
        }
        for pending in self.open.values_mut() {
            let mut seen = Vec::new();
            pending.retain(|step| {
                let is_new = !seen.contains(step);
                seen.extend(is_new.then(|| step.clone()));
                is_new
            });
        }
    }

    /// Returns whether a statement was the victim of a deadlock.
    pub fn has_deadlocked(&self) -> bool {
        self.has_deadlocked
    }

    /// Returns whether a schema change has failed with a conflict other than a lock timeout, as when
    /// rows violate the constraint that it adds.
    pub(crate) fn has_rejected_schema_change(&self) -> bool {
        self.has_rejected_schema_change
    }

    /// Returns whether a schema change has succeeded that does more than make sure that an object exists.
    /// Changes of the process's own temporary tables do not count.
    pub fn has_changed_schema(&self) -> bool {
        self.has_changed_schema
    }

    /// Returns whether such a change names a constraint, whose `name` must be folded.
    pub(crate) fn has_named_constraint(&self, name: &str) -> bool {
        self.named_constraints.contains(name)
    }

    pub(crate) fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.violations.iter()
    }

    pub(crate) fn rejections(&self) -> impl Iterator<Item = &Rejection> {
        self.rejections.iter()
    }

    pub(crate) fn searches(&self) -> &Searches {
        &self.searches
    }

    pub(crate) fn conflicts(&self) -> &Conflicts {
        &self.conflicts
    }

    /// Returns the conflicts that say nothing about a rival, given that the process has run alone. A
    /// purge that finds nothing to delete is one. The last `SKIP LOCKED` of a worker that has drained its
    /// queue is none, because a worker that gets no job at all has been turned away.
    pub(crate) fn usual_conflicts(&self) -> Conflicts {
        let mut usual = self.conflicts.clone();
        usual.retain(|(conflict, _), _| !(self.has_locked && *conflict == Conflict::MissedLock));
        usual
    }

    pub(crate) fn refused_tables(&self) -> impl Iterator<Item = &Arc<str>> {
        self.refused_tables.iter()
    }

    /// Returns whether a write that required some value in this column has matched no row.
    pub(crate) fn has_failed_guard(&self, table: &str, column: &str) -> bool {
        let mut guards = self.failed_guards.iter();
        guards.any(|(guarded, name)| guarded.matches(table) && *name == fold(column))
    }

    /// Returns the committed writes to the table with this name.
    pub(crate) fn writes_to(&self, table: &str) -> Writes {
        let mut sum = Writes::default();
        for (_, writes) in self
            .committed
            .iter()
            .filter(|(written, _)| written.matches(table))
        {
            sum.add(*writes);
        }
        sum
    }

    pub(crate) fn has_written(&self, table: &str) -> bool {
        self.writes_to(table).matched > 0
    }

    /// Returns whether it has committed a statement that wrote a row of any table.
    pub(crate) fn has_written_rows(&self) -> bool {
        self.committed.values().any(|writes| writes.matched > 0)
    }
}

impl Writes {
    fn add(&mut self, other: Writes) {
        self.matched += other.matched;
        self.unmatched += other.unmatched;
        self.has_deleted |= other.has_deleted;
    }
}
