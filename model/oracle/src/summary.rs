//! Summarizes what the SQL statements of a process have done, as far as the judge needs to know:
//! which conflicts they have met, and which writes they have committed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::sync::Arc;

use rowlock_model::inconclusive::is_rejection;
use rowlock_model::sql_text::{Statement, TableName, TransactionControl, Verb, fold, is_named};
use rowlock_model::{DbError, Dialect, ErrorClass, QueryResult, Value};

use crate::form::hash;
use crate::order::Searches;
use crate::replies::Replies;

/// A request to the database that has completed.
#[derive(Clone, Copy, Debug)]
pub struct Exchange<'a> {
    /// A number that identifies the connection among those of the same process.
    pub connection: usize,
    /// The SQL text that was sent, which may have several statements.
    pub sql: &'a str,
    /// The results of the statements that have succeeded, in order.
    pub replies: &'a [QueryResult],
    /// The error of the statement that has failed, if any has.
    pub error: Option<&'a DbError>,
    /// Whether the SQL comes from a step of a script that declares its errors to be expected, with
    /// `on_error = "continue"`.
    pub accepts_error: bool,
    /// Whether a write has matched a row even if its result reports no affected rows. MySQL reports
    /// that for an `UPDATE` that stores the values which the row already has.
    pub has_matched: bool,
    /// Whether the connection has a transaction afterward, even a failed one.
    pub is_in_transaction: bool,
}

/// The number of committed statements that write to one table, divided into those that matched a
/// row and those that did not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Writes {
    pub(crate) matched: u32,
    /// The number of writes that matched no row. A `DELETE` is not counted, because it has achieved
    /// its purpose if its rows are already gone.
    pub(crate) unmatched: u32,
    /// Whether one of the statements has deleted a row.
    pub(crate) has_deleted: bool,
}

/// A write or a savepoint of a transaction that is still open. It is kept until the transaction
/// commits or rolls back.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Pending {
    Write(TableName, Writes),
    Savepoint(String),
}

/// The kind of constraint that a statement has violated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Violation {
    NotNull,
    /// A `CHECK` constraint on PostgreSQL, with its name in lowercase. The name shows whether a
    /// migration has added the constraint, which it can do with `NOT VALID` before the existing
    /// rows satisfy it.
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

/// An error that is due to the statement or the data, and not to timing, so that a retry on the
/// same schema and rows would fail again. Examples are an unknown column and a constraint
/// violation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Rejection {
    pub(crate) code: Arc<str>,
    /// The table of the statement.
    pub(crate) table: Option<Arc<str>>,
}

/// A sign that a statement may have lost a race against another transaction. After a conflict, a
/// request may leave its work undone if it reports a failure.
///
/// A deadlock does not count. Code relies on constraints, conditional writes and try-locks on
/// purpose in order to detect a competitor, but a deadlock is an accident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Conflict {
    /// The statement has violated a constraint, such as a unique index.
    Constraint,
    /// Another transaction may have come first: the statement has got a serialization failure or a
    /// lock timeout, or it is a write that has matched no row.
    Overtaken,
    /// The statement has not got a lock and has not waited for it: a try-lock such as
    /// `pg_try_advisory_lock` has returned false, or a statement with `SKIP LOCKED` has found no
    /// row.
    MissedLock,
}

/// A kind of conflict, with the table of the statement that has met it.
pub(crate) type ConflictKey = (Conflict, Option<TableName>);

/// The number of conflicts of each kind, by the table of their statement.
pub(crate) type Conflicts = BTreeMap<ConflictKey, u32>;

/// Whether a process has committed a write, and whether it may have undone that write on purpose.
/// For example, a worker marks a job as running, loses a connection, and marks the job as new again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Commits {
    #[default]
    None,
    /// The process has committed a write, and has had no error, conflict or fault since.
    Undisturbed,
    /// The process has had an error, a conflict or a fault after its last commit of a write.
    Disturbed,
    /// The process has committed a write, has then been disturbed, and has committed another write.
    MaybeUndone,
}

/// The conflicts that the statements of a process have met, such as constraint violations and
/// failed try-locks, and the writes that it has committed.
///
/// The value does not depend on the order of the statements of other processes. The model checker can
/// therefore include it in its states without distinguishing runs that are otherwise equivalent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct StatementSummary {
    conflicts: Conflicts,
    /// Whether a try-lock has succeeded, or a statement with `SKIP LOCKED` has found a row.
    has_locked: bool,
    has_deadlocked: bool,
    /// Whether a schema change has failed with a conflict other than a lock timeout.
    has_rejected_schema_change: bool,
    has_changed_schema: bool,
    /// The lowercase names that follow the keyword `CONSTRAINT` in the process's schema changes.
    named_constraints: BTreeSet<String>,
    /// The lowercase names of the tables in the process's `CREATE TABLE IF NOT EXISTS` statements.
    ensured_tables: BTreeSet<String>,
    temporary_tables: BTreeSet<TableName>,
    violations: BTreeSet<Violation>,
    rejections: BTreeSet<Rejection>,
    /// The tables of the statements that have failed with a conflict or a deadlock.
    refused_tables: BTreeSet<Arc<str>>,
    /// The table and the name of each column that was compared with `=` in the `WHERE` clause of a
    /// write that matched no row. An example is `token` in
    /// `UPDATE job SET done = true WHERE token = 1`.
    failed_guards: BTreeSet<(TableName, String)>,
    searches: Searches,
    committed: BTreeMap<TableName, Writes>,
    /// The tables of the writes that a `ROLLBACK` or a `ROLLBACK TO` has undone.
    rolled_back: BTreeSet<TableName>,
    commits: Commits,
    /// The uncommitted writes and the savepoints of each open transaction, by the number of its
    /// connection.
    open: BTreeMap<usize, Vec<Pending>>,
    replies: Replies,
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
    /// Updates the summary with one completed request that the process has sent to the database.
    pub fn record(&mut self, exchange: &Exchange<'_>, dialect: Dialect) {
        let statements = Vec::from_iter(Statement::batch(exchange.sql, dialect));
        let replies = match (&statements[..], exchange.error) {
            ([_], Some(_)) => &[][..],
            // A stored procedure has several results.
            ([_], None) => &exchange.replies[exchange.replies.len().saturating_sub(1)..],
            _ => exchange.replies,
        };
        if let [statement] = &statements[..] {
            for earlier in &exchange.replies[..exchange.replies.len() - replies.len()] {
                self.replies.record(statement, earlier);
            }
        }
        for (statement, reply) in statements.iter().zip(replies) {
            self.record_reply(exchange, statement, reply);
        }
        if let Some(error) = exchange.error {
            let failed = statements.get(replies.len());
            self.record_disturbance();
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

    /// Records that the database has committed a transaction of the process that wrote a row. The
    /// statements do not always show that: a stored function may have written the row, or the reply
    /// to the `COMMIT` may have been lost.
    pub fn record_commit(&mut self) {
        self.commits = match self.commits {
            Commits::None | Commits::Undisturbed => Commits::Undisturbed,
            Commits::Disturbed | Commits::MaybeUndone => Commits::MaybeUndone,
        };
    }

    /// Records something that may make the process undo its earlier writes, such as a lost
    /// connection. [`record`](Self::record) does this for the errors and conflicts of statements.
    pub fn record_disturbance(&mut self) {
        if self.commits == Commits::Undisturbed {
            self.commits = Commits::Disturbed;
        }
    }

    /// Records a committed change to `table` whose SQL is unknown. This is for programs that use an
    /// embedded SQLite. Rowlock can see their statements only in some languages, and otherwise
    /// finds their changes by comparing the rows.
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

    /// Records that the process begins a transaction on an embedded SQLite, whose results Rowlock cannot see.
    /// For each table that other processes have changed, `commits` identifies those commits, which stand for the
    /// rows that a query of that table returns. `is_sql_known` tells whether the queries will be [recorded](Self::record).
    pub fn record_snapshot(&mut self, commits: &BTreeMap<Arc<str>, impl Hash>, is_sql_known: bool) {
        let each = commits
            .iter()
            .map(|(table, commits)| (Arc::clone(table), hash(commits)));
        self.replies
            .record_snapshot(Arc::new(each.collect()), is_sql_known);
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
            // A `CREATE` that does not count as a schema change creates a temporary object.
            self.temporary_tables.extend(target_tables(statement));
        }
        self.searches.record(statement);
        let is_matched = has_rows(reply) || exchange.has_matched;
        let writes = statement.writes();
        let skip_locked_result = statement.skips_locked().then_some(is_matched);
        let lock_result = try_lock_result(statement, reply).or(skip_locked_result);
        self.has_locked |= lock_result == Some(true);
        match lock_result {
            Some(false) => self.record_conflict(Conflict::MissedLock, Some(statement)),
            None if !writes.is_empty() && !is_matched => {
                self.record_conflict(Conflict::Overtaken, Some(statement));
            }
            Some(true) | None => self.replies.record(statement, reply),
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
        let key = (conflict, statement.and_then(Statement::table));
        self.replies.record_conflict(statement);
        *self.conflicts.entry(key).or_default() += 1;
        self.record_disturbance();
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

    /// Returns whether a statement is the kind of `CREATE ... IF NOT EXISTS` that many programs run
    /// at every start, and that therefore does not make the process a migration. If it creates a
    /// table, the table is recorded.
    ///
    /// An index counts only if the same process has run `CREATE TABLE IF NOT EXISTS` for its table.
    /// Adding an index to any other table is a real migration. `tables` are the [tables that the
    /// statement names](target_tables).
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
                let undone = self.open.remove(&connection).unwrap_or_default();
                self.record_rollback(undone);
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
                    let undone = pending.split_off(at + 1);
                    self.record_rollback(undone);
                }
            }
            TransactionControl::Begin | TransactionControl::Release(_) => {}
        }
    }

    fn record_rollback(&mut self, undone: Vec<Pending>) {
        for step in undone {
            if let Pending::Write(table, _) = step {
                self.rolled_back.insert(table);
            }
        }
    }

    fn record_error(&mut self, error: &DbError, statement: Option<&Statement<'_>>) {
        match error.class {
            ErrorClass::Deadlock => {
                self.has_deadlocked = true;
                self.replies.record_error(statement, error);
            }
            ErrorClass::Contention | ErrorClass::Serialization => {
                self.record_conflict(Conflict::Overtaken, statement);
            }
            ErrorClass::Unique | ErrorClass::Constraint => {
                self.record_conflict(Conflict::Constraint, statement);
            }
            // These errors are due to an injected fault and to an earlier error, and not to a rival.
            ErrorClass::ConnectionLost | ErrorClass::TransactionAborted => return,
            _ => return self.replies.record_error(statement, error),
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

    /// Forgets the replies of a process that has ended without a conflict, which lets more states be equal.
    /// Do not call it in a serial run, whose replies the judge needs for comparison.
    pub fn forget_replies(&mut self) {
        if self.conflicts.is_empty() {
            self.replies = Replies::default();
        }
    }

    /// Reduces each count of conflicts to at most 1 and each count of writes to at most `limit`, and
    /// removes repeated entries from the open transactions. It also forgets the replies, so it must not be
    /// called for a program, whose failure they may explain.
    ///
    /// The summary is part of the model checker's state. With growing counts, a process that loops
    /// would never return to an earlier state, and the search would not end. The lost precision can
    /// change the kind of a finding. In a run with a fault, the judge also compares how many writes
    /// a process has committed, so `limit` must then exceed their number in the serial runs.
    pub fn saturate(&mut self, limit: u32) {
        self.replies = Replies::default();
        self.conflicts.values_mut().for_each(|count| *count = 1);
        for writes in self.committed.values_mut() {
            writes.matched = writes.matched.min(limit);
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

    /// Returns whether the process has successfully changed the schema, which makes it a migration.
    /// The `CREATE ... IF NOT EXISTS` statements that programs run at startup do not count, and
    /// neither do changes to the process's own temporary tables.
    pub fn has_changed_schema(&self) -> bool {
        self.has_changed_schema
    }

    /// Returns whether one of the process's schema changes names this constraint, as in
    /// `ADD CONSTRAINT name`. `name` must have been normalized with [`fold`].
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

    pub(crate) fn replies(&self) -> &Replies {
        &self.replies
    }

    pub(crate) fn conflicts(&self) -> &Conflicts {
        &self.conflicts
    }

    /// Returns the conflicts that are normal for this process, and so are no evidence of a
    /// competitor. Call it on the summary of a run in which the process ran alone. An example is a
    /// cleanup whose `DELETE` finds no row.
    ///
    /// Missed locks are omitted if the process has also obtained a lock. A worker that drains a
    /// queue always ends with a `SKIP LOCKED` query that finds nothing. If that were considered
    /// normal, a worker that gets no job at all because others hold them could not be recognized.
    pub(crate) fn usual_conflicts(&self) -> Conflicts {
        let mut usual = self.conflicts.clone();
        usual.retain(|(conflict, _), _| !(self.has_locked && *conflict == Conflict::MissedLock));
        usual
    }

    pub(crate) fn refused_tables(&self) -> impl Iterator<Item = &Arc<str>> {
        self.refused_tables.iter()
    }

    /// Returns whether a write to `table` with a condition of the form `column = ...` has matched
    /// no row, as happens when a version check or a fencing token is out of date.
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

    /// Returns whether the process has committed a write to `table` that has achieved its purpose.
    /// That is a write which has matched a row, or a `DELETE`, whose rows may already be gone.
    pub fn has_achieved_write(&self, table: &str) -> bool {
        let mut tables = self.committed.iter();
        tables.any(|(written, writes)| {
            written.matches(table) && (writes.matched > 0 || writes.unmatched == 0)
        })
    }

    /// Returns whether some write of the process to `table` has failed, was rolled back, or has matched
    /// no row although it is no `DELETE`.
    pub fn has_futile_write(&self, table: &str) -> bool {
        let mut refused = self.refused_tables.iter();
        self.writes_to(table).unmatched > 0
            || self.rolled_back.iter().any(|name| name.matches(table))
            || refused.any(|name| is_named(table, name))
    }

    /// Returns whether the process has committed a write, and has written nothing after a later
    /// error, conflict or fault. It has then not tried to undo its work.
    pub(crate) fn has_lasting_commit(&self) -> bool {
        matches!(self.commits, Commits::Undisturbed | Commits::Disturbed)
    }

    /// Returns whether the process has committed more statements that wrote a row of some table
    /// than `other` has.
    pub(crate) fn has_more_writes(&self, other: &StatementSummary) -> bool {
        let of_other = |table: &TableName| other.committed.get(table).map_or(0, |w| w.matched);
        let mut tables = self.committed.iter();
        tables.any(|(table, writes)| writes.matched > of_other(table))
    }

    /// Returns whether the process has committed a statement that wrote a row of any table.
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
