//! A change to try, and what it does to each statement.

use std::sync::Arc;

use rowlock_model::rewrite::Rewrite;
use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, Value};
use rowlock_reports::fixes::{Change, ChangedStatement, Sender};

use super::lookup::Lookup;
use super::statement::{
    is_row_query, literal, missing_lock, pattern, with_lock, with_order, with_prologue,
};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Candidate {
    pub(super) change: Change,
    pub(super) edits: Vec<Edit>,
}

/// The change to the statements that one place sends.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Edit {
    pub(super) site: Site,
    pub(super) sender: Sender,
    pub(super) action: Action,
    /// Whether the statement needs a transaction that the code does not begin.
    pub(super) begins: bool,
    /// See [`Rewrite::encloses`].
    pub(super) encloses: bool,
    /// See [`ChangedStatement::getter`].
    pub(super) getter: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    Lock,
    BeginImmediate,
    /// Locks the row of `table` whose `key` has the value that the statement requires of a `column` of
    /// the table `searched`.
    LockParent {
        table: String,
        key: String,
        searched: Arc<str>,
        column: String,
    },
    Order(String),
    /// Runs these statements before it, and then possibly one [after](Rewrite::after) it.
    Surround(Vec<String>, Option<&'static str>),
    /// Inserts these statements into a batch, at the start of its transaction.
    Insert(Vec<String>),
}

/// A step of a script, or the statements of programs that differ only in their values.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Site {
    pub(super) process: Arc<str>,
    pub(super) step: Option<Arc<str>>,
    /// The text in the file, or one that was sent.
    pub(super) sql: Arc<str>,
}

impl Site {
    /// Returns the names of the process and of the step, if it is one of a script.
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
    /// Returns the change to a statement with these arguments, or without any, in the form for a report.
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
            Action::BeginImmediate if self.begins => {}
            Action::BeginImmediate => rewrite.sql = Some("BEGIN IMMEDIATE".to_owned()),
            Action::LockParent {
                table,
                key,
                searched,
                column,
            } => {
                let value = Lookup::of(statement, searched)?.value_of(column)?;
                let value = match (args, &self.site.step) {
                    // The value of one run would mean nothing in a program.
                    (None, None) => format!(":{column}"),
                    _ => literal(statement, value, args.unwrap_or_default()),
                };
                let sql = format!("SELECT 1 FROM {table} WHERE {key} = {value} FOR UPDATE");
                rewrite.before = vec![sql];
            }
            Action::Order(key) => rewrite.sql = Some(with_order(statement, key)?),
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
    /// Creates one that changes no statement.
    pub(super) fn of(change: Change) -> Candidate {
        let edits = Vec::new();
        Candidate { change, edits }
    }

    /// Returns whether it starts or prolongs a transaction.
    pub(super) fn adds_transaction(&self) -> bool {
        self.edits.iter().any(|edit| edit.begins || edit.encloses)
    }

    /// Returns the change to a statement that a process sends.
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
                new_sql: rewrite.sql,
                before: (!before.is_empty()).then(|| before.join("; ")),
                after: rewrite.after.map(str::to_owned),
                adds_transaction: edit.begins || edit.encloses,
                joins_transactions: edit.encloses,
                getter: edit.getter.clone(),
            })
        };
        self.edits.iter().filter_map(describe).collect()
    }
}
