//! Reads the condition by which a statement looks for the rows of one table.
//!
//! Whatever is not understood makes the lookup inexact, so that no index is derived from it.

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_model::sql_text::{Statement, Token, fold};

use super::statement::{AFTER_WHERE, AGGREGATES, alias_at, value_at};

/// The parsed `WHERE` condition with which a statement searches one table.
#[derive(Clone, Debug)]
pub(super) struct Lookup {
    /// The conditions on the table's columns that every matching row satisfies. Parts of the
    /// `WHERE` clause that are not understood are omitted.
    pub(super) terms: Vec<Term>,
    /// Whether `terms` alone determine what the statement finds. That requires that the whole
    /// condition was understood, and that there is no join, grouping or aggregate.
    pub(super) is_exact: bool,
}

/// A condition on one column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Term {
    /// The [folded](fold) name of the column.
    pub(super) column: String,
    /// `lower` or `upper`, if the column is passed to one of them.
    pub(super) function: Option<&'static str>,
    pub(super) test: Test,
    pub(super) is_negated: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Test {
    /// The column equals one of the constants or placeholders at these token positions.
    In(Vec<Range<usize>>),
    Null,
    True,
}

impl Term {
    /// Returns the positions of the value, if the term is `column = value`.
    pub(super) fn equality(&self) -> Option<Range<usize>> {
        match &self.test {
            Test::In(values) if values.len() == 1 && !self.is_negated => Some(values[0].clone()),
            _ => None,
        }
    }
}

/// Returns the positions at which a statement names `table` as a source of rows.
pub(super) fn mentions(statement: &Statement<'_>, table: &str) -> Vec<usize> {
    let is_source = |at: &usize| {
        statement.is(at - 1, &["from", "join", "update"])
            && statement.table_at(*at).is_some_and(|t| t.matches(table))
    };
    (1..statement.tokens().len()).filter(is_source).collect()
}

/// Returns the folded names of the columns in the condition of an [exact](Lookup::is_exact) lookup.
pub(crate) fn searched_columns(statement: &Statement<'_>, table: &str) -> Option<BTreeSet<String>> {
    let lookup = Lookup::of(statement, table).filter(|lookup| lookup.is_exact)?;
    Some(lookup.terms.into_iter().map(|term| term.column).collect())
}

impl Lookup {
    /// Parses the condition with which `statement` searches `table`. Returns `None` unless there is
    /// [one such search](Search::of), and it has a `WHERE` clause.
    pub(super) fn of(statement: &Statement<'_>, table: &str) -> Option<Lookup> {
        let search = Search::of(statement, table)?;
        let at = search.table;
        let start = search.condition.as_ref()?.start;
        let parts = search.parts();
        let terms = Vec::from_iter(parts.iter().filter_map(|part| search.term(part.clone())));
        let depth = statement.depth(at);
        let has_list =
            (at..start).any(|p| statement.is_symbol(p, ',') && statement.depth(p) == depth);
        let is_joined = has_list && !statement.is(at - 1, &["update"]);
        Some(Lookup {
            is_exact: terms.len() == parts.len()
                && !is_joined
                && is_whole_question(statement, at, start - 1),
            terms,
        })
    }

    /// Returns the token positions of the value in a condition `column = value`, if the lookup has
    /// one. A condition on `lower(column)` or `upper(column)` does not count.
    pub(super) fn value_of(&self, column: &str) -> Option<Range<usize>> {
        let is_plain = |term: &&Term| term.column == column && term.function.is_none();
        self.terms.iter().filter(is_plain).find_map(Term::equality)
    }
}

/// Returns whether only one table and one `WHERE` clause decide if the statement finds something.
/// `table` and `clause` are their token positions. An enclosing `WHERE NOT EXISTS (...)` is
/// allowed, but joins, grouping and other conditions are not.
///
/// An aggregate such as `count(*)` does not qualify either, because the program may compare it with
/// any limit, not only with zero.
fn is_whole_question(statement: &Statement<'_>, table: usize, clause: usize) -> bool {
    let end = statement.tokens().len();
    let is_guard = |at: usize| {
        let after = statement.clause_end(at + 4, &[]) + 1;
        statement.is_phrase(at, &["where", "not", "exists"])
            && (at..after).contains(&table)
            && (after == end || statement.is(after, &["on", "returning", "limit"]))
    };
    let is_other_source = |at: usize| {
        statement.is(at, &["from"]) && at + 1 != table && !statement.is(at + 1, &["dual"])
    };
    let others = ["join", "using", "group", "having", "over", "union"];
    let is_other_input = |at: usize| {
        statement.is(at, &others)
            || is_other_source(at)
            || (statement.is(at, &["where"]) && at != clause && !is_guard(at))
    };
    !(0..end).any(is_other_input) && !AGGREGATES.iter().any(|name| statement.calls(name))
}

/// The place at which a statement searches one table.
pub(super) struct Search<'a> {
    pub(super) statement: &'a Statement<'a>,
    /// The token position of the table's name.
    pub(super) table: usize,
    /// The folded name by which the statement refers to the table.
    alias: String,
    /// The token positions of the `WHERE` condition, if there is one.
    condition: Option<Range<usize>>,
}

impl<'a> Search<'a> {
    /// Returns `None` unless `statement` searches `table` in exactly one place. If a write also
    /// searches its own table in a subquery, that subquery is the place.
    pub(super) fn of(statement: &'a Statement<'a>, table: &str) -> Option<Search<'a>> {
        let mut positions = mentions(statement, table);
        if positions.len() > 1 && statement.verb().is_write() {
            positions.retain(|at| Some(*at) != statement.table_position());
        }
        let [at] = positions[..] else {
            return None;
        };
        let end = statement.clause_end(at, &[]);
        let find = |from: usize, keywords: &[&str]| {
            Some(statement.clause_end(from, keywords)).filter(|found| *found < end)
        };
        if find(at, &["union", "intersect", "except"]).is_some() {
            return None;
        }
        let condition = find(at, &["where"]).map(|clause| {
            let stop = find(clause, &AFTER_WHERE).or(find(clause, &["on", "lock"]));
            clause + 1..stop.unwrap_or(end)
        });
        Some(Search {
            statement,
            table: at,
            alias: fold(statement.tokens().get(alias_at(statement, at))?.name()?),
            condition,
        })
    }

    /// Returns the token positions of the parts of the condition, which must all be true.
    pub(super) fn parts(&self) -> Vec<Range<usize>> {
        let condition = self.condition.clone();
        condition.map_or_else(Vec::new, |condition| self.conjuncts(condition))
    }

    fn without_parentheses(&self, mut range: Range<usize>) -> Range<usize> {
        let statement = self.statement;
        while range.len() > 2
            && statement.is_symbol(range.start, '(')
            && statement.clause_end(range.start + 1, &[]) == range.end - 1
        {
            range = range.start + 1..range.end - 1;
        }
        range
    }

    /// Splits a condition into parts that must all be true.
    fn conjuncts(&self, range: Range<usize>) -> Vec<Range<usize>> {
        let statement = self.statement;
        let range = self.without_parentheses(range);
        let depth = statement.depth(range.start);
        let mut parts = Vec::new();
        let mut start = range.start;
        let mut is_in_between = false;
        for at in range.clone().filter(|at| statement.depth(*at) == depth) {
            // On MySQL, `||` is `OR`.
            if statement.is(at, &["or", "xor", "case", "select"]) || statement.is_symbol(at, '|') {
                return vec![range];
            }
            is_in_between |= statement.is(at, &["between"]);
            if statement.is(at, &["and"]) && !std::mem::take(&mut is_in_between) {
                parts.extend(self.conjuncts(start..at));
                start = at + 1;
            }
        }
        if start == range.start {
            return vec![range];
        }
        parts.extend(self.conjuncts(start..range.end));
        parts
    }

    /// Returns the function that is called at a position, if it changes the case of letters.
    fn case_function(&self, at: usize) -> Option<&'static str> {
        let mut names = ["lower", "upper"].into_iter();
        let name = names.find(|name| self.statement.is(at, &[name]));
        name.filter(|_| self.statement.is_symbol(at + 1, '('))
    }

    /// Returns the position after the PostgreSQL cast that starts at `at`, or `at` if there is none.
    pub(super) fn after_cast(&self, at: usize) -> usize {
        let statement = self.statement;
        if !statement.is_symbol(at, ':') || !statement.is_symbol(at + 1, ':') {
            return at;
        }
        let mut end = statement.name_end(at + 2);
        while statement.is(
            end,
            &["varying", "precision", "with", "without", "time", "zone"],
        ) {
            end += 1;
        }
        let has_length = statement.is_symbol(end, '(') && statement.is_symbol(end + 2, ')');
        if has_length { end + 3 } else { end }
    }

    /// If the tokens in `range` are a single constant or placeholder, returns its positions. A
    /// cast, or an enclosing `lower` or `upper`, is allowed and is not part of the result.
    fn value(&self, range: Range<usize>) -> Option<Range<usize>> {
        let statement = self.statement;
        let start = range.start;
        if self.case_function(start).is_some() && statement.is_symbol(range.end - 1, ')') {
            return self.value(start + 2..range.end - 1);
        }
        let end = if statement.is(start, &["true", "false"]) {
            start + 1
        } else if statement.is_symbol(start, '%') {
            // A recorded statement has the placeholders of its Python driver: `%s` or `%(name)s`.
            start
                + if statement.is_symbol(start + 1, '(') {
                    5
                } else {
                    2
                }
        } else {
            value_at(
                statement,
                start + usize::from(statement.is_symbol(start, '-')),
            )?
            .end
        };
        (self.after_cast(end) == range.end).then_some(start..end)
    }

    /// Returns the column of the table that is named at a position, and the position after it.
    pub(super) fn column(&self, at: usize) -> Option<(String, usize)> {
        let name = self.statement.table_at(at)?;
        let is_own = name.schema.is_none_or(|qualifier| qualifier == self.alias);
        let is_name = value_at(self.statement, at).is_none();
        (is_own && is_name).then(|| (name.name, self.statement.name_end(at)))
    }

    /// Parses one [part](Self::parts) of the condition. Returns `None` if its form is not understood.
    pub(super) fn term(&self, range: Range<usize>) -> Option<Term> {
        let statement = self.statement;
        let Range { start, end } = self.without_parentheses(range);
        if statement.is(start, &["not"]) {
            let mut term = self.term(start + 1..end)?;
            term.is_negated ^= true;
            // `NOT (a IS TRUE)` also matches `NULL`.
            let has_is = (start..end).any(|at| statement.is(at, &["is"]));
            return (term.test != Test::True || !has_is).then_some(term);
        }
        let function = self.case_function(start);
        let (column, mut at) = self.column(start + function.map_or(0, |_| 2))?;
        if function.is_some() {
            at = self.after_cast(at);
            at = statement.is_symbol(at, ')').then_some(at + 1)?;
        }
        let single = |from: usize| Some(Test::In(vec![self.value(from..end)?]));
        let list = |from: usize| {
            let is_last = statement.clause_end(from + 1, &[]) == end - 1;
            let mut bounds = vec![from];
            bounds.extend((from..end).filter(|p| statement.is_symbol(*p, ',')));
            bounds.push(end - 1);
            let values = bounds
                .windows(2)
                .map(|ends| self.value(ends[0] + 1..ends[1]));
            is_last.then(|| values.collect::<Option<_>>().map(Test::In))?
        };
        let is = |token: &Token, word| token.is(word);
        use Token::Symbol;
        let (test, is_negated) = match statement.tokens().get(at..end)? {
            [] => (Test::True, false),
            [Symbol('='), _, ..] => (single(at + 1)?, false),
            [Symbol('<'), Symbol('>'), _, ..] | [Symbol('!'), Symbol('='), _, ..] => {
                (single(at + 2)?, true)
            }
            [a, Symbol('('), _, ..] if is(a, "in") => (list(at + 1)?, false),
            [a, b, Symbol('('), _, ..] if is(a, "not") && is(b, "in") => (list(at + 2)?, true),
            [a, b] if is(a, "is") && is(b, "null") => (Test::Null, false),
            [a, b] if is(a, "is") && is(b, "true") => (Test::True, false),
            [a, b] if is(a, "is") && is(b, "false") => (Test::True, true),
            [_, _, _] if statement.is_phrase(at, &["is", "not", "null"]) => (Test::Null, true),
            _ => return None,
        };
        Some(Term {
            column,
            function,
            test,
            is_negated,
        })
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::Dialect;

    use super::*;

    /// Returns the columns that are compared with one value, and whether the lookup is exact.
    fn read(sql: &str) -> (String, bool) {
        let statement = Statement::parse(sql, Dialect::Postgres).unwrap();
        let lookup = Lookup::of(&statement, "t").unwrap();
        let equalities = lookup.terms.iter().filter(|t| t.equality().is_some());
        (equalities.map(|t| &*t.column).collect(), lookup.is_exact)
    }

    #[test]
    fn a_condition_is_exact_only_if_every_part_is_understood() {
        for (condition, columns, is_exact) in [
            (
                "(t.a = 1 AND (b = $1::VARCHAR AND c IS NULL)) LIMIT 1",
                "ab",
                true,
            ),
            (
                "UPPER(\"t\".\"a\"::text) = UPPER('x') AND NOT b AND c IN (-1)",
                "ac",
                true,
            ),
            ("a = 1 AND NOT (b = 'x') AND c NOT IN ('y', 'z')", "a", true),
            ("(a = 1 AND (b = 2 OR c IS NULL) AND d = 3)", "ad", false),
            ("a = 1 AND b = 2 OR c = 3", "", false),
            ("a = 1 AND b > now()", "a", false),
            ("a = 1 + b AND c::date = '2020-01-01'", "", false),
            ("a BETWEEN 1 AND b AND c = 1", "c", false),
            ("NOT (a = 1 AND b = 2)", "", false),
            ("a IN (1) = false", "", false),
            ("a = 1 AND NOT (b IS TRUE)", "a", false),
            ("a = 1 AND b IN (SELECT c FROM u WHERE d = 1)", "a", false),
        ] {
            let found = read(&format!("SELECT * FROM t WHERE {condition}"));
            assert_eq!(found, (columns.to_owned(), is_exact), "{condition}");
        }
    }

    #[test]
    fn joins_and_aggregates_are_inexact_but_a_test_of_existence_is_not() {
        for (sql, is_exact) in [
            ("SELECT EXISTS (SELECT 1 FROM t WHERE a = 1)", true),
            (
                "INSERT INTO t SELECT 1 WHERE NOT EXISTS (SELECT FROM t WHERE a = 1)",
                true,
            ),
            (
                "INSERT INTO t SELECT 1 WHERE NOT EXISTS (SELECT FROM t WHERE a = 1) OR $1",
                false,
            ),
            ("UPDATE t SET b = 1, c = 2 WHERE a = 1", true),
            (
                "SELECT count(*) FROM (SELECT * FROM t WHERE a = 1) AS found",
                false,
            ),
            (
                "SELECT * FROM u JOIN t AS x ON true WHERE x.a = 1 AND u.b = 2",
                false,
            ),
            ("SELECT * FROM t, u WHERE a = 1", false),
        ] {
            assert_eq!(read(sql), ("a".to_owned(), is_exact), "{sql}");
        }
    }
}
