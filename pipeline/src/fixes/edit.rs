//! Represents a candidate fix, and applies it to the statements that the processes send.

use std::sync::Arc;

use rowlock_model::rewrite::Rewrite;
use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, Isolation, Value};
use rowlock_reports::fixes::{Change, ChangedStatement, Sender};

use super::level::with_level;
use super::lookup::{Lookup, Search};
use super::statement::{
    is_row_query, literal, missing_lock, pattern, with_lock, with_locked_subqueries, with_order,
    with_prologue,
};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Candidate {
    pub(super) change: Change,
    pub(super) edits: Vec<Edit>,
}

/// The part of a candidate fix that applies to one step of a script, or to all statements of a
/// program that differ only in their values.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Edit {
    pub(super) site: Site,
    pub(super) sender: Sender,
    pub(super) action: Action,
    /// Whether the fix must begin a transaction before the statement, because the code sends it
    /// outside one.
    pub(super) begins: bool,
    /// See [`Rewrite::encloses`].
    pub(super) encloses: bool,
    /// Whether the edit makes InnoDB lock gaps between index entries, on which two transactions
    /// can deadlock even if they work on different values.
    pub(super) may_deadlock_on_gaps: bool,
    /// See [`ChangedStatement::admits_new_rows`].
    pub(super) admits_new_rows: bool,
    /// See [`ChangedStatement::needs_read_committed`].
    pub(super) needs_read_committed: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Lock,
    /// Adds `FOR UPDATE` to the subqueries that pick rows of this table.
    LockSubqueries(Arc<str>),
    BeginImmediate,
    /// Locks a parent row before the statement, with
    /// `SELECT 1 FROM table WHERE key = value FOR UPDATE`.
    LockParent(ParentRow),
    /// Writes a parent row before the statement, by setting the given column to its own value.
    WriteParent(ParentRow, String),
    /// Writes the rows that the statement reads before it, by setting a column to its own value.
    WriteRows {
        /// The table that the statement searches.
        table: Arc<str>,
        /// The column to set, as SQL.
        column: String,
        /// The indexes of the [parts](Search::parts) of the statement's condition that select the rows.
        parts: Vec<usize>,
    },
    Order(String),
    /// Makes a statement such as `BEGIN` or `SET TRANSACTION` choose this isolation level.
    RaiseLevel(Isolation),
    /// Runs the listed statements before the edited one, and the optional statement
    /// [after](Rewrite::after) it.
    Surround(Vec<String>, Option<&'static str>),
    /// Inserts these statements into a batch, at the start of its transaction.
    Insert(Vec<String>),
}

/// The row of `table` whose `key` has the value that a statement's condition requires for `column` of
/// the table `searched`. For example, `WHERE team_id = 7` identifies the `team` row with `id = 7`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ParentRow {
    pub(super) table: String,
    pub(super) key: String,
    pub(super) searched: Arc<str>,
    pub(super) column: String,
}

/// Returns an `UPDATE` that changes no value in the rows of `target` that satisfy all `conditions`.
fn dummy_update(target: &str, column: &str, conditions: &[String]) -> String {
    let mut sql = format!("UPDATE {target} SET {column} = {column}");
    if !conditions.is_empty() {
        sql += &format!(" WHERE {}", conditions.join(" AND "));
    }
    sql
}

/// Identifies the statements that an edit applies to: one step of a script, or all statements of
/// programs that differ from `sql` only in their values.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Site {
    pub(super) process: Arc<str>,
    pub(super) step: Option<Arc<str>>,
    /// The SQL of the step as it is written in the file or, for a program, one example of the
    /// statement as it was sent.
    pub(super) sql: Arc<str>,
}

impl Site {
    /// Returns the names of the process and of the step, or `None` if the statement comes from a
    /// program instead of a script.
    pub(super) fn step(&self) -> Option<(&str, &str)> {
        Some((&self.process, self.step.as_deref()?))
    }

    pub(super) fn matches(&self, step: Option<(&str, &str)>, sent: &Statement<'_>) -> bool {
        let has_pattern = || {
            let [own, theirs] = [&*self.sql, sent.source()]
                .map(|sql| Statement::batch(sql, sent.dialect()).map(|part| pattern(&part)));
            own.eq(theirs)
        };
        step == self.step() && (step.is_some() || has_pattern())
    }
}

impl Edit {
    /// Returns the condition that selects the `parent` row of `statement`. `args` is as for
    /// [`apply`](Self::apply).
    fn parent_condition(
        &self,
        parent: &ParentRow,
        statement: &Statement<'_>,
        args: Option<&[Value]>,
    ) -> Option<String> {
        let value = Lookup::of(statement, &parent.searched)?.value_of(&parent.column)?;
        let value = match (args, &self.site.step) {
            // A program sends other values in other runs, so the report shows a placeholder such as
            // `:team_id`.
            (None, None) => format!(":{}", parent.column),
            _ => literal(statement, value, args.unwrap_or_default()),
        };
        Some(format!("{} = {value}", parent.key))
    }

    /// Returns how to rewrite `statement`, which was sent with the arguments `args`. If `args` is
    /// `None`, the result is meant for a report, and has a placeholder instead of a program's
    /// actual value.
    fn apply(&self, statement: &Statement<'_>, args: Option<&[Value]>) -> Option<Rewrite> {
        let mut rewrite = Rewrite {
            begin: self.begins.then(|| match statement.dialect() {
                Dialect::Sqlite => "BEGIN IMMEDIATE",
                _ => "BEGIN",
            }),
            encloses: self.encloses,
            ..Rewrite::default()
        };
        match &self.action {
            Action::Lock => rewrite.sql = Some(with_lock(statement, &missing_lock(statement)?)),
            Action::LockSubqueries(table) => {
                rewrite.sql = Some(with_locked_subqueries(statement, table)?)
            }
            Action::BeginImmediate if self.begins => {}
            Action::BeginImmediate => rewrite.sql = Some("BEGIN IMMEDIATE".to_owned()),
            Action::LockParent(parent) => {
                let table = &parent.table;
                let condition = self.parent_condition(parent, statement, args)?;
                let sql = format!("SELECT 1 FROM {table} WHERE {condition} FOR UPDATE");
                rewrite.before = vec![sql];
            }
            Action::WriteParent(parent, column) => {
                let condition = self.parent_condition(parent, statement, args)?;
                rewrite.before = vec![dummy_update(&parent.table, column, &[condition])];
            }
            Action::WriteRows {
                table,
                column,
                parts,
            } => {
                let search = Search::of(statement, table)?;
                let conditions = search.conditions(parts, args.unwrap_or_default())?;
                rewrite.before = vec![dummy_update(&search.target(), column, &conditions)];
            }
            Action::Order(key) => rewrite.sql = Some(with_order(statement, key)?),
            Action::RaiseLevel(level) => {
                rewrite.sql = Some(with_level(statement.source(), statement.dialect(), *level)?);
            }
            Action::Surround(before, after) => {
                rewrite.before.clone_from(before);
                rewrite.after = *after;
            }
            Action::Insert(added) => rewrite.sql = Some(with_prologue(statement, added)?),
        }
        Some(rewrite)
    }
}

impl Candidate {
    /// Creates a candidate that edits no statement, such as a unique index.
    pub(super) fn of(change: Change) -> Candidate {
        let edits = Vec::new();
        Candidate { change, edits }
    }

    /// Returns whether the fix starts a new transaction or extends an existing one.
    pub(super) fn adds_transaction(&self) -> bool {
        self.edits.iter().any(|edit| edit.begins || edit.encloses)
    }

    /// Returns how the fix rewrites a statement that a process sends, or `None` if it leaves the
    /// statement unchanged. `step` has the names of the process and of the step, if the sender is a
    /// script.
    pub(super) fn rewrite(
        &self,
        step: Option<(&str, &str)>,
        sql: &str,
        args: &[Value],
        dialect: Dialect,
    ) -> Option<Rewrite> {
        let statement = Statement::batch(sql, dialect).next()?;
        let mut edits = self.edits.iter();
        let edit = edits.find(|edit| edit.site.matches(step, &statement))?;
        edit.apply(&statement, Some(args))
    }

    /// Describes the changes to the statements.
    pub(super) fn statements(&self, dialect: Dialect) -> Vec<ChangedStatement> {
        let describe = |edit: &Edit| {
            let statement = Statement::batch(&edit.site.sql, dialect).next()?;
            let rewrite = edit.apply(&statement, None)?;
            let before = match &edit.action {
                Action::Insert(added) => added,
                _ => &rewrite.before,
            };
            Some(ChangedStatement {
                sender: edit.sender.clone(),
                is_row_query: is_row_query(&statement),
                admits_new_rows: edit.admits_new_rows,
                needs_read_committed: edit.needs_read_committed,
                new_sql: rewrite.sql,
                before: (!before.is_empty()).then(|| before.join("; ")),
                after: rewrite.after.map(str::to_owned),
                adds_transaction: edit.begins || edit.encloses,
                joins_transactions: edit.encloses,
            })
        };
        self.edits.iter().filter_map(describe).collect()
    }
}
