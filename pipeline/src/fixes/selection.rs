//! Derives the condition of an `UPDATE` that writes every row which another statement reads.
//!
//! The `UPDATE` takes some [parts](Search::parts) of that statement's condition. Leaving out a part can
//! only add rows, so a part is left out if another transaction could make a row pass it. If another table
//! may decide which rows the statement reads, there is no such `UPDATE`.

use std::mem::discriminant;
use std::ops::Range;

use rowlock_model::sql_text::{Statement, Token, Verb, fold};
use rowlock_model::{Dialect, Value};
use rowlock_oracle::Table;

use super::keys::column_of;
use super::lookup::{Search, Term, Test};
use super::statement::{alias_at, literal, value_at};

/// The keywords and functions whose result depends only on their operands or on the transaction.
const OPERATORS: [&str; 20] = [
    "and",
    "or",
    "not",
    "is",
    "null",
    "true",
    "false",
    "in",
    "any",
    "array",
    "between",
    "like",
    "ilike",
    "lower",
    "upper",
    "coalesce",
    "interval",
    "now",
    "current_date",
    "current_timestamp",
];

/// A column that an `UPDATE` sets.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Assignment {
    /// The folded name of the column.
    pub(super) column: String,
    /// The new value, if it is a [constant].
    value: Option<Value>,
}

/// The rows to write, as a subset of a search's condition.
pub(super) struct Selection {
    /// The indexes of the [parts](Search::parts) that select the rows.
    pub(super) parts: Vec<usize>,
    /// Whether the statement has further conditions, so that it may read only some of these rows.
    pub(super) is_partial: bool,
}

/// Returns the columns of `table` that `statement` sets in existing rows. Returns `None` if it may
/// add rows to the table, or if its assignments are not understood.
pub(super) fn assignments(
    statement: &Statement<'_>,
    args: &[Value],
    table: &str,
) -> Option<Vec<Assignment>> {
    let mut all = Vec::new();
    for write in statement.writes() {
        if !write.table.matches(table) || write.verb == Verb::Delete {
            continue;
        }
        if write.verb != Verb::Update {
            return None;
        }
        let set = statement.clause_end(write.position, &["set"]);
        let end = statement.clause_end(set, &["where", "returning"]);
        let items = statement.list(set + 1).into_iter();
        for item in items.filter(|item| item.start < end) {
            // MySQL allows the name of the table before that of the column.
            let equals = match statement.dialect() {
                Dialect::MySql | Dialect::MariaDb => statement.name_end(item.start),
                Dialect::Postgres | Dialect::Sqlite => item.start + 1,
            };
            let name = statement.tokens().get(equals - 1)?.name()?;
            let is_plain = statement.is_symbol(equals, '=');
            all.push(is_plain.then(|| Assignment {
                column: fold(name),
                value: constant(statement, equals + 1..item.end.min(end), args),
            })?);
        }
    }
    Some(all)
}

/// Returns the value of the tokens at `positions`, if they are only a boolean, an integer, a string,
/// `NULL` or a placeholder.
fn constant(statement: &Statement<'_>, positions: Range<usize>, args: &[Value]) -> Option<Value> {
    match statement.tokens().get(positions.clone())? {
        [Token::Text(text)] => Some(Value::Text(text.as_deref()?.into())),
        [Token::Word(word)] if word == "null" => Some(Value::Null),
        [Token::Word(word)] => {
            let flag = word.parse().map(Value::Bool);
            flag.or_else(|_| word.parse().map(Value::Int)).ok()
        }
        [Token::Symbol('$'), Token::Word(number)] => {
            let index = number.parse::<usize>().ok()?.checked_sub(1)?;
            args.get(index).cloned()
        }
        _ => None,
    }
}

impl Search<'_> {
    /// Selects every row of `table` which the search reads, and every row which one of `assignments`
    /// could make it read. `args` are the arguments of the statement.
    ///
    /// Returns `None` if the rows may depend on another table, or if the selection would be the whole
    /// table although the statement reads only some of it.
    pub(super) fn selection(
        &self,
        table: &Table,
        args: &[Value],
        assignments: &[Assignment],
    ) -> Option<Selection> {
        if self.has_join(table) {
            return None;
        }
        let all = self.parts();
        let mut parts = Vec::new();
        for (index, part) in all.iter().enumerate() {
            let columns = self.tested_columns(part.clone(), table)?;
            let term = self.term(part.clone());
            let mut assigned = assignments.iter().filter(|a| columns.contains(&a.column));
            let admits_no_row = assigned.all(|assignment| {
                let tested = term.as_ref().zip(assignment.value.as_ref());
                tested.is_some_and(|(term, value)| self.rejects(term, value, args))
            });
            if admits_no_row && !columns.is_empty() {
                parts.push(index);
            }
        }
        // An outer query can filter the rows of a subquery further.
        let statement = self.statement;
        let mut rest = statement.clause_end(self.table, &[])..statement.tokens().len();
        let is_partial = parts.len() < all.len() || rest.any(|at| statement.is(at, &["where"]));
        (!is_partial || !parts.is_empty()).then_some(Selection { parts, is_partial })
    }

    /// Returns whether the statement has a `JOIN`, or lists `table` together with another source of rows.
    fn has_join(&self, table: &Table) -> bool {
        let statement = self.statement;
        let next = alias_at(statement, self.table) + 1;
        let joins = |at: usize| {
            let listed = statement.table_at(at + 1);
            statement.is(at, &["join"])
                || (statement.is_symbol(at, ',') && listed.is_some_and(|t| t.matches(&table.name)))
        };
        let after_set = statement.clause_end(next, &["from", "where"]);
        statement.is_symbol(next, ',')
            || statement.is(next, &["using"])
            || (statement.is(next, &["set"]) && statement.is(after_set, &["from"]))
            || (0..statement.tokens().len()).any(joins)
    }

    /// Returns the folded names of the columns of `table` that a part of the condition tests. Returns
    /// `None` if the part depends on anything else, such as another table or an unknown function.
    fn tested_columns(&self, part: Range<usize>, table: &Table) -> Option<Vec<String>> {
        let statement = self.statement;
        let mut columns = Vec::new();
        let mut at = part.start;
        while at < part.end {
            let is_operator = statement.tokens()[at].name().is_none();
            at = if self.after_cast(at) > at {
                self.after_cast(at)
            } else if let Some(value) = value_at(statement, at) {
                value.end
            } else if let Some((name, end)) = self.column(at).filter(|(name, end)| {
                !is_operator && column_of(table, name).is_some() && !statement.is_symbol(*end, '(')
            }) {
                columns.push(name);
                end
            } else if is_operator || statement.is(at, &OPERATORS) {
                at + 1
            } else {
                return None;
            };
        }
        Some(columns)
    }

    /// Returns whether a row certainly fails `term` once its column has `value`.
    fn rejects(&self, term: &Term, value: &Value, args: &[Value]) -> bool {
        // Values of different types, such as `true` and `'t'`, can be equal on the server.
        let equals =
            |other: Value| (discriminant(&other) == discriminant(value)).then(|| other == *value);
        let passes = match &term.test {
            _ if term.function.is_some() => None,
            Test::Null => Some(*value == Value::Null),
            _ if *value == Value::Null => return true,
            Test::True => equals(Value::Bool(true)),
            Test::In(values) => values.iter().try_fold(false, |found, other| {
                Some(equals(constant(self.statement, other.clone(), args)?)? || found)
            }),
        };
        passes == Some(term.is_negated)
    }

    /// Returns the table with its alias, as the target of an `UPDATE`.
    pub(super) fn target(&self) -> String {
        let alias = alias_at(self.statement, self.table);
        self.statement.text(self.table..alias + 1).to_owned()
    }

    /// Returns the SQL of the parts of the condition that have these `indexes`, in a form that can be
    /// joined with `AND`. The placeholders are replaced with `args`, as far as those are given.
    pub(super) fn conditions(&self, indexes: &[usize], args: &[Value]) -> Option<Vec<String>> {
        let statement = self.statement;
        let parts = self.parts();
        let condition = |index: &usize| {
            let part = parts.get(*index)?.clone();
            let start = statement.bytes(part.clone()).start;
            let mut sql = statement.text(part.clone()).to_owned();
            for at in part
                .clone()
                .rev()
                .filter(|at| statement.is_symbol(*at, '$'))
            {
                let placeholder = value_at(statement, at)?;
                let bytes = statement.bytes(placeholder.clone());
                let mut value = literal(statement, placeholder, args);
                // After another minus, the sign would start a comment.
                if value.starts_with('-') {
                    value = format!("({value})");
                }
                sql.replace_range(bytes.start - start..bytes.end - start, &value);
            }
            if indexes.len() > 1 && part.clone().any(|at| statement.is(at, &["or"])) {
                sql = format!("({sql})");
            }
            Some(sql)
        };
        indexes.iter().map(condition).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Returns the rows to write before `query`, if another transaction sends `write`.
    fn rows(query: &str, write: &str) -> Option<String> {
        let table = Table {
            name: "t".into(),
            columns: ["a", "b", "c"].map(Arc::from).into(),
            rows: Vec::new(),
        };
        let args = [Value::Int(-7), Value::Bool(false), Value::Text("t".into())];
        let [query, write] = [query, write].map(|sql| Statement::parse(sql, Dialect::Postgres));
        let query = query.unwrap();
        let search = Search::of(&query, "t")?;
        let assignments = assignments(&write.unwrap(), &args, "t")?;
        let Selection { parts, is_partial } = search.selection(&table, &args, &assignments)?;
        let conditions = search.conditions(&parts, &args)?.join(" AND ");
        let remark = if is_partial { " (partial)" } else { "" };
        Some(format!("{}: {conditions}{remark}", search.target()))
    }

    #[test]
    fn rows_are_selected_only_if_they_depend_on_no_other_table() {
        for (query, expected) in [
            ("SELECT sum(a) FROM t", Some("t: ")),
            (
                "SELECT 1 FROM s.t AS x WHERE x.a = 1-$1 AND (b > now() OR c IS NULL) LIMIT 1",
                Some("s.t AS x: x.a = 1-(-7) AND (b > now() OR c IS NULL)"),
            ),
            (
                "SELECT 1 FROM t WHERE a = ANY ($3::int[])",
                Some("t: a = ANY ('t'::int[])"),
            ),
            (
                "SELECT count(*) FROM (SELECT a FROM t WHERE b) x WHERE a = 1",
                Some("t: b (partial)"),
            ),
            (
                "UPDATE t SET a = 1 WHERE c = 1 AND (SELECT count(*) FROM t WHERE b) > 1",
                Some("t: b"),
            ),
            ("SELECT 1 FROM t WHERE b AND a IN (SELECT a FROM u)", None),
            ("SELECT 1 FROM t WHERE b AND may_read_a_table(a)", None),
            ("SELECT 1 FROM u JOIN t ON t.a = u.a WHERE t.b", None),
            ("SELECT 1 FROM t, u WHERE t.b", None),
            ("DELETE FROM t USING u WHERE t.b", None),
            ("UPDATE t SET a = 1 FROM u WHERE t.b", None),
            ("SELECT (SELECT 1 FROM t WHERE b AND a = u.a) FROM u", None),
            ("SELECT 1 FROM t JOIN u ON u.a = t.a AND u.b = 1", None),
            ("SELECT 1 FROM u LEFT JOIN t ON true WHERE a IS NULL", None),
            ("SELECT 1 FROM t x, t y WHERE x.a = 1", None),
        ] {
            assert_eq!(rows(query, "DELETE FROM t").as_deref(), expected, "{query}");
        }
    }

    #[test]
    fn a_part_is_left_out_if_the_other_write_may_make_a_row_pass_it() {
        for (part, assignment, is_kept) in [
            ("b", "c = true", true),
            ("b", "b = false", true),
            ("b", "c = 1, b = $2", true),
            ("b", "b = true", false),
            ("b", "b = NOT b", false),
            ("b = true", "b = $3", false),
            ("NOT b", "b = true", true),
            ("b IN ('x', 'y')", "b = 'z'", true),
            ("b IN ('x', 'y')", "b = 'y'", false),
            ("b <> 'x'", "b = 'x'", true),
            ("b <> 'x'", "b = NULL", true),
            ("b IS NULL", "b = 1", true),
            ("b IS NULL", "b = NULL", false),
            ("lower(b) = 'x'", "b = 'X'", false),
            ("b > 0", "b = 0", false),
        ] {
            let query = format!("SELECT count(*) FROM t WHERE a = 1 AND {part}");
            let write = format!("UPDATE t SET {assignment} WHERE a = 2 RETURNING a, c");
            let expected = if is_kept {
                format!("t: a = 1 AND {part}")
            } else {
                "t: a = 1 (partial)".to_owned()
            };
            assert_eq!(rows(&query, &write), Some(expected), "{assignment}");
        }
    }

    #[test]
    fn no_rows_are_selected_if_the_other_write_may_add_any() {
        for write in [
            "INSERT INTO t VALUES (1)",
            "WITH new AS (INSERT INTO t VALUES (1)) DELETE FROM t",
            "UPDATE t SET (a, b) = (1, 2)",
            "UPDATE t SET a = 1",
        ] {
            assert_eq!(rows("SELECT 1 FROM t WHERE a = 1", write), None, "{write}");
        }
    }
}
