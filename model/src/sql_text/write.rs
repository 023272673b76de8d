//! Finds the tables that a statement writes.

use super::{Statement, TableName, Token, Verb, fold};
use crate::Dialect;

/// A command that writes to a table, as a whole statement or inside `WITH`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The kind of write, such as `INSERT` or `DELETE`.
    pub verb: Verb,
    /// The table or view that the command writes to.
    pub table: TableName,
    /// The position of the command among the tokens of the statement.
    pub position: usize,
}

impl Statement<'_> {
    /// Returns the writes that the statement spells out, in the order of its text. Those of
    /// functions, triggers and foreign keys are not among them.
    ///
    /// An `UPDATE` of joined tables on MySQL counts as a write to each of them.
    pub fn writes(&self) -> Vec<Write> {
        if self.verb() == Verb::Other {
            return Vec::new();
        }
        let is_nested = |at: &usize| {
            self.is_symbol(at - 1, '(') && self.is(at - 2, &["as", "materialized", "copy"])
        };
        let starts = (2..self.tokens().len()).filter(is_nested).chain([0]);
        let mut writes = Vec::new();
        for (position, verb) in starts.map(|start| self.command(start)) {
            writes.extend(self.targets(position, verb).into_iter().map(|table| Write {
                verb,
                table,
                position,
            }));
        }
        writes.sort_by_key(|write| write.position);
        writes
    }

    /// Returns whether it is an `UPDATE` in which each new value starts with the column's own value, as in
    /// `SET n = n + 1` or `SET n = coalesce(n, 0) - 1`. Such a statement cannot overwrite another one's change.
    pub fn is_increment(&self) -> bool {
        let set = self
            .find(0, &["set"])
            .filter(|_| self.verb() == Verb::Update);
        let Some((set, table)) = set.zip(self.table()) else {
            return false;
        };
        let name = |at: usize| self.tokens().get(at)?.name().map(fold);
        let end = self.clause_end(set, &["from", "where", "order", "limit", "returning"]);
        let mut assignments = self.list(set + 1);
        assignments.retain(|assignment| assignment.start < end);
        assignments.iter().all(|assignment| {
            let equals = self.name_end(assignment.start);
            let opens = |at: &usize| self.is_symbol(*at, '(') || self.is(*at, &["coalesce"]);
            (equals + 1..end)
                .find(|at| !opens(at))
                .is_some_and(|operand| {
                    let column = self.name_end(operand) - 1;
                    let is_own = column == operand || name(column - 2) == Some(fold(&table.name));
                    is_own && name(column).is_some() && name(column) == name(equals - 1)
                })
        })
    }

    /// Returns the first token position from `at` on that is not a modifier before a table name,
    /// such as `ONLY`, `LOW_PRIORITY` or `OR IGNORE`.
    pub(super) fn skip_modifiers(&self, mut at: usize) -> usize {
        let modifiers: &[&str] = match self.dialect() {
            Dialect::Postgres => &["only"],
            Dialect::MySql | Dialect::MariaDb => &[
                "low_priority",
                "high_priority",
                "delayed",
                "quick",
                "ignore",
            ],
            // The conflict clause, such as `OR IGNORE`, has two words.
            Dialect::Sqlite if self.is(at, &["or"]) => return at + 2,
            Dialect::Sqlite => &[],
        };
        while self.is(at, modifiers) {
            at += 1;
        }
        at
    }

    /// Returns the token position of the first table name after the command keyword at the position
    /// `command`, such as that of `job` in `INSERT INTO job`.
    pub(super) fn target_position(&self, command: usize) -> usize {
        let at = self.skip_modifiers(command + 1);
        if self.is(at, &["into", "from", "table"]) {
            self.skip_modifiers(at + 1)
        } else {
            at
        }
    }

    /// Returns the tables that are written by the command whose keyword is at the position `command`.
    /// `verb` is the kind of that command. It may begin anywhere in the statement, as the `INSERT` in
    /// `IF found THEN INSERT INTO log ...` does.
    pub fn targets(&self, command: usize, verb: Verb) -> Vec<TableName> {
        let first = self.target_position(command);
        let is_mysql = matches!(self.dialect(), Dialect::MySql | Dialect::MariaDb);
        let positions = match verb {
            Verb::Delete if is_mysql => self.deleted_tables(first),
            Verb::Update => self.joined_tables(first, &["set"]),
            Verb::Truncate => self.joined_tables(first, &[]),
            Verb::Copy if self.find(first, &["to", "from"]) == self.find(first, &["from"]) => {
                vec![first]
            }
            _ if verb.is_write() => vec![first],
            _ => Vec::new(),
        };
        let tables = positions.into_iter().filter_map(|at| self.table_at(at));
        tables.collect()
    }

    /// Returns the positions of the tables in the list or join from `first` to one of `ends`.
    fn joined_tables(&self, first: usize, ends: &[&str]) -> Vec<usize> {
        let clause = self.siblings(first).take_while(|at| !self.is(*at, ends));
        let separators = clause
            .filter(|at| self.is_symbol(*at, ',') || self.is(*at, &["join", "straight_join"]));
        let others = separators.map(|at| self.skip_modifiers(at + 1));
        [first].into_iter().chain(others).collect()
    }

    /// Returns the positions of the targets of a `DELETE` on MySQL. Its forms for several tables
    /// list aliases, which a later clause defines (manual, "DELETE Statement").
    fn deleted_tables(&self, first: usize) -> Vec<usize> {
        let ends = ["from", "using", "where", "order", "returning"];
        let targets = self.joined_tables(first, &ends);
        let end = self.find(first, &ends);
        let Some(end) = end.filter(|end| self.is(*end, &["from", "using"])) else {
            return targets;
        };
        let sources = self.joined_tables(end + 1, &["where"]);
        let name = |at: usize| self.tokens().get(at).and_then(Token::name).map(fold);
        let alias = |source: usize| {
            let after = self.name_end(source);
            name(after + usize::from(self.is(after, &["as"])))
        };
        let resolve = |target: usize| {
            let mut sources = sources.iter().copied();
            let aliased = sources.find(|source| alias(*source) == name(target));
            aliased.unwrap_or(target)
        };
        targets.into_iter().map(resolve).collect()
    }
}
