//! Derives the dummy writes that remove a write skew at PostgreSQL's REPEATABLE READ.
//!
//! A *dummy write* is an `UPDATE` that changes no value. At that level, the server aborts the second of
//! two concurrent transactions that write the same row (PostgreSQL manual, "Repeatable Read Isolation
//! Level"). MySQL and MariaDB write nothing for such a statement.
//!
//! A trial passes whenever the transactions share the written row in the data of the case. They may do
//! so by chance, for example because they have the same user, or because a table that can be empty has a
//! row. Each rule therefore needs a reason why conflicting transactions share the row in any data.

use std::sync::Arc;

use rowlock_model::cause::ChangeKind;
use rowlock_model::sql_text::{Verb, fold};
use rowlock_model::{Dialect, Isolation, Outcome};
use rowlock_oracle::Table;
use rowlock_reports::fixes::{Change, WrittenRows};

use super::{Deriver, Span};
use crate::fixes::edit::{Action, Candidate, Edit};
use crate::fixes::history::Sent;
use crate::fixes::lookup::Search;
use crate::fixes::selection::{Assignment, assignments};
use crate::fixes::statement::{is_placeholder, is_row_query, quote};

fn change(table: &Table, rows: WrittenRows) -> Change {
    let table = table.name.to_string();
    Change::DummyWrite { table, rows }
}

impl<'a> Deriver<'a> {
    /// Returns the dummy writes to try, the most suitable one first. `rivals` are the reads and writes
    /// of the other process.
    pub(super) fn dummy_writes(
        &self,
        spans: &[Span<'a>],
        rivals: &[Span<'a>],
    ) -> Vec<Option<Candidate>> {
        let [spans, rivals] = [spans, rivals]
            .map(|spans| Vec::from_iter(spans.iter().copied().filter(|span| self.may_skew(*span))));
        let mut all = vec![self.apply(Self::write_parent, &spans, &rivals)];
        // One transaction is enough here, since the other one writes a checked row anyway. If both
        // wrote each other's rows first, they could deadlock.
        let mut checks: Vec<&Sent<'a>> = Vec::new();
        for span in &spans {
            let Span { check, .. } = *span;
            let is_same =
                |other: &&Sent<'_>| other.site.matches(check.site.step(), &check.statement);
            if !checks.iter().any(is_same)
                && let Some(candidate) = self.apply(Self::write_checked_rows, &[*span], &[])
            {
                checks.push(check);
                all.push(Some(candidate));
            }
        }
        all.push(self.apply(Self::write_fixed_row, &spans, &rivals));
        all
    }

    /// Returns whether a span lies in one transaction at PostgreSQL's REPEATABLE READ, and the server has
    /// accepted its write. Otherwise a dummy write would only move an error to another statement.
    fn may_skew(&self, span: Span<'a>) -> bool {
        self.case.database == Dialect::Postgres
            && span.check.transaction.is_some()
            && span.is_atomic()
            && self.history.level(span.check) == Isolation::RepeatableRead
            && !matches!(span.act.outcome, Some(Outcome::Failed(_)))
    }

    /// Returns the column of `table` that a dummy write sets, spelled in the style of `like`.
    fn written_column(&self, table: &Table, like: &Sent<'_>) -> Option<String> {
        Some(quote(self.keys.plain_column(table)?, &like.statement))
    }

    /// Returns the edit that writes the rows of `table` before `query` reads them, including those that
    /// `assignments` could make it read.
    fn write_rows(
        &self,
        query: &Sent<'a>,
        table: &Table,
        assignments: &[Assignment],
    ) -> Option<Edit> {
        let search = Search::of(&query.statement, &table.name)?;
        let action = Action::WriteRows {
            table: Arc::clone(&table.name),
            column: self.written_column(table, query)?,
            parts: search.covering_parts(table, query.args, assignments)?,
        };
        Some(self.edit(query, action))
    }

    /// Writes the [parent](Self::parent) of the checked rows, which also covers rows that do not exist
    /// yet. A name alone does not show that the parent exists in all data, so either a foreign key must
    /// refer to it, or one of the processes must read or write it by its key.
    fn write_parent(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let Span { check, table, .. } = span;
        let (parent, key, column) = self.parent(span)?;
        let is_checked_row = parent.name == table.name && fold(key) == column;
        let wanted = check.required_value(&table.name, &column)?;
        let uses_parent = |sent: &Sent<'_>| {
            sent.required_value(&parent.name, &fold(key)).as_ref() == Some(&wanted)
                || self.fetches_row(sent, parent, key, &wanted)
        };
        let exists =
            self.keys.are_parents_declared() || self.history.statements.iter().any(uses_parent);
        if is_checked_row || !exists || self.changes_rows_before(span) {
            return None;
        }
        let row = span.parent_row(parent, key, column);
        let action = Action::WriteParent(row, self.written_column(parent, check)?);
        Some((
            change(parent, WrittenRows::Parent),
            self.edit(check, action),
        ))
    }

    /// Writes the checked rows, so that the transaction conflicts with any other that updates or deletes
    /// one of them. That does not protect against a new row, so no other session may insert one, unless
    /// the check has found the only row that can match.
    fn write_checked_rows(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let Span { check, table, .. } = span;
        let is_single = self.has_found_by_key(check, table);
        let mut assigned = Vec::new();
        let others = self.history.all();
        for sent in others.filter(|sent| sent.session != check.session) {
            for statement in sent.parts() {
                match assignments(&statement, sent.args, &table.name) {
                    Some(found) => assigned.extend(found),
                    None if is_single => {}
                    None => return None,
                }
            }
        }
        let is_covered = match span.interference? {
            ChangeKind::Insert => false,
            // An update in a function or a trigger may have set any column.
            ChangeKind::Update => !assigned.is_empty(),
            ChangeKind::Delete => true,
        };
        let edit = self.write_rows(check, table, &assigned);
        Some((
            change(table, WrittenRows::Checked),
            edit.filter(|_| is_covered)?,
        ))
    }

    /// Writes a [fixed row](Self::reads_fixed_row) that the transaction reads before its write.
    fn write_fixed_row(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let transaction = self
            .history
            .transaction_at(span.check.session, span.act.event);
        transaction.into_iter().find_map(|query| {
            let table = self.table(&query.statement.table()?.name)?;
            if table.name == span.table.name || !self.reads_fixed_row(query, table) {
                return None;
            }
            let edit = self.write_rows(query, table, &[])?;
            Some((change(table, WrittenRows::Fixed), edit))
        })
    }

    /// Returns whether `query` has read a row of `table` that is the same for all transactions, such as
    /// a row of settings. The query must either have no condition, or look up a key that the source code
    /// spells out. Such a key may still stand for any row, as in a test with two users, so the row must
    /// also be the only one of its table, or be locked by the query.
    fn reads_fixed_row(&self, query: &Sent<'a>, table: &Table) -> bool {
        let statement = &query.statement;
        let Some(search) = Search::of(statement, &table.name) else {
            return false;
        };
        let parts = search.parts();
        // Some drivers put their parameters into the SQL, so a constant there proves nothing.
        let source = self.history.source(query);
        let is_constant = parts.iter().all(|part| {
            !part.clone().any(|at| is_placeholder(statement, at))
                && source.contains(statement.text(part.clone()))
        });
        let is_only_row = table.rows.len() == 1;
        let is_identified = if parts.is_empty() {
            is_only_row && query.has_rows()
        } else {
            self.has_found_by_key(query, table)
                && (is_only_row || statement.locking_clause().is_some())
        };
        let mut statements = self.history.all().flat_map(Sent::parts);
        let keeps_rows = statements.all(|other| {
            let mut writes = other.writes().into_iter();
            writes.all(|write| write.verb == Verb::Update || !write.table.matches(&table.name))
        });
        is_row_query(statement) && is_constant && is_identified && keeps_rows
    }
}
