//! Edits the clauses of a statement.
//!
//! A mistake here cannot produce a wrong fix, because a server runs whatever is proposed.

use std::ops::Range;

use rowlock_model::sql_text::{Statement, Token};
use rowlock_model::{Dialect, Value};

/// The keywords that end a `WHERE` clause.
const AFTER_WHERE: [&str; 9] = [
    "group",
    "having",
    "window",
    "order",
    "limit",
    "offset",
    "fetch",
    "for",
    "returning",
];

/// A condition `column = value` that all rows of a statement satisfy.
#[derive(Clone, Debug)]
pub(super) struct Equality<'a> {
    /// The column as written, without its table.
    pub(super) column: &'a str,
    /// The positions of the value among the tokens.
    value: Range<usize>,
}

/// Returns a name in the form in which names are compared: unqualified, unquoted and in lowercase.
pub(super) fn plain(name: &str) -> String {
    let unqualified = name.rsplit('.').next().unwrap_or(name);
    unqualified.trim_matches(['"', '`']).to_lowercase()
}

/// Returns a name of the catalog as a statement must write it.
pub(super) fn quote(name: &str, dialect: Dialect) -> String {
    let is_simple = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let quote = |part: &str| match dialect {
        _ if part.chars().all(is_simple) && !matches!(part, "user" | "order" | "group" | "key") => {
            part.to_owned()
        }
        Dialect::MySql | Dialect::MariaDb => format!("`{part}`"),
        Dialect::Postgres | Dialect::Sqlite => format!("\"{part}\""),
    };
    Vec::from_iter(name.split('.').map(quote)).join(".")
}

fn has(statement: &Statement<'_>, keywords: &[&str]) -> bool {
    statement.find(0, keywords).is_some()
}

/// Returns the positions of the constant or the placeholder that starts at `at`, if there is one.
fn value_at(statement: &Statement<'_>, at: usize) -> Option<Range<usize>> {
    let end = match statement.tokens().get(at..)? {
        [Token::Text(_) | Token::Symbol('?'), ..] => at + 1,
        [Token::Symbol('$' | ':'), Token::Word(_), ..] => at + 2,
        [Token::Word(word), ..] if word.starts_with(|c: char| c.is_ascii_digit()) => {
            statement.name_end(at)
        }
        _ => return None,
    };
    Some(at..end)
}

/// Returns the tokens without their values, which is what the statements that one place in a
/// program sends have in common. A list of values counts as one.
pub(super) fn pattern<'a>(statement: &Statement<'a>) -> Vec<&'a str> {
    let mut pattern = Vec::new();
    let mut at = 0;
    while at < statement.tokens().len() {
        let value = value_at(statement, at);
        if value.is_none() {
            pattern.push(statement.text(at..at + 1));
        } else if pattern.ends_with(&["?", ","]) {
            pattern.truncate(pattern.len() - 1);
        } else {
            pattern.push("?");
        }
        at = value.map_or(at + 1, |value| value.end);
    }
    pattern
}

/// Returns the name by which the statement refers to its first table.
fn alias<'a>(statement: &Statement<'a>) -> Option<&'a str> {
    let next = statement.name_end(statement.table_position()?);
    let followers = [
        "left", "right", "full", "inner", "cross", "join", "where", "set", "using",
    ];
    let is_name = statement.tokens().get(next).and_then(Token::name).is_some();
    let at = if statement.is(next, &["as"]) {
        next + 1
    } else if !is_name || statement.is(next, &followers) || statement.is(next, &AFTER_WHERE) {
        next - 1
    } else {
        next
    };
    Some(statement.text(at..at + 1))
}

/// Returns the positions of the `WHERE` condition.
fn condition(statement: &Statement<'_>) -> Option<Range<usize>> {
    let start = statement.find(0, &["where"])? + 1;
    let end = statement
        .find(start, &AFTER_WHERE)
        .unwrap_or(statement.tokens().len());
    (start < end).then_some(start..end)
}

/// Returns the columns that the condition compares with a value, other than in an alternative.
pub(super) fn equalities<'a>(statement: &Statement<'a>) -> Vec<Equality<'a>> {
    let condition = condition(statement).unwrap_or_default();
    if condition.clone().any(|at| statement.is(at, &["select"])) {
        return Vec::new();
    }
    let is_alternative = |at: usize| {
        condition
            .clone()
            .filter(|or| statement.is(*or, &["or"]))
            .any(|or| {
                let mut between = at.min(or)..=at.max(or);
                between.all(|other| statement.depth(other) >= statement.depth(or))
            })
    };
    let equality = |at: usize| {
        let starts_term =
            statement.is(at - 1, &["where", "and"]) || statement.is_symbol(at - 1, '(');
        let operator = statement.name_end(at);
        if !starts_term || !statement.is_symbol(operator, '=') || is_alternative(at) {
            return None;
        }
        Some(Equality {
            column: statement.text(operator - 1..operator),
            value: value_at(statement, operator + 1)?,
        })
    };
    condition.clone().filter_map(equality).collect()
}

impl Equality<'_> {
    /// Returns the value as SQL. A placeholder without an argument stays as it is.
    pub(super) fn value(&self, statement: &Statement<'_>, args: &[Value]) -> String {
        let text = statement.text(self.value.clone());
        let position = match text.strip_prefix('$') {
            Some(number) => number.parse().ok().and_then(|n: usize| n.checked_sub(1)),
            None if text == "?" => {
                let earlier = 0..self.value.start;
                Some(earlier.filter(|at| statement.is_symbol(*at, '?')).count())
            }
            None => None,
        };
        match position.and_then(|at| args.get(at)) {
            None => text.to_owned(),
            Some(Value::Null) => "NULL".to_owned(),
            Some(Value::Int(number)) => number.to_string(),
            Some(value) => format!("'{}'", value.to_string().replace('\'', "''")),
        }
    }
}

/// Returns the text with the tokens in a range, which may be empty, replaced by `new`.
fn splice(statement: &Statement<'_>, replaced: Range<usize>, new: &str) -> String {
    let sql = statement.source();
    let start = statement.bytes(0..replaced.start).end;
    let end = statement.bytes(0..replaced.end).end;
    format!("{} {new}{}", &sql[..start], &sql[end..])
}

/// Returns whether it is a query for rows, as opposed to an aggregate or a write.
pub(super) fn is_row_query(statement: &Statement<'_>) -> bool {
    let aggregates = ["count", "sum", "min", "max", "avg"];
    let is_aggregate =
        |at: usize| statement.is(at, &aggregates) && statement.is_symbol(at + 1, '(');
    statement.is(0, &["select"])
        && statement
            .table_position()
            .is_some_and(|at| !(0..at).any(is_aggregate))
}

/// Returns the clause with which a query would lock its rows exclusively, unless it does so
/// already or cannot.
pub(super) fn missing_lock(statement: &Statement<'_>) -> Option<String> {
    let is_shared =
        |at: usize| statement.is(at, &["lock"]) || statement.is(at + 1, &["share", "key"]);
    if !statement.is(0, &["select"]) || !statement.locking_clause().is_none_or(is_shared) {
        return None;
    }
    let merges_rows = has(
        statement,
        &["group", "distinct", "union", "intersect", "except"],
    );
    match statement.dialect() {
        Dialect::Sqlite => None,
        Dialect::Postgres if merges_rows || !is_row_query(statement) => None,
        // The nullable side of an outer join cannot be locked.
        Dialect::Postgres if has(statement, &["left"]) => {
            Some(format!("FOR UPDATE OF {}", alias(statement)?))
        }
        _ => Some("FOR UPDATE".to_owned()),
    }
}

/// Returns the query with this locking clause in place of its own.
pub(super) fn with_lock(statement: &Statement<'_>, clause: &str) -> String {
    let end = statement.tokens().len();
    splice(
        statement,
        statement.locking_clause().unwrap_or(end)..end,
        clause,
    )
}

/// Returns the statement in a form that locks its rows in the order of `key`, a unique column of
/// its table. Returns `None` if it locks none, or if the order may decide which ones.
pub(super) fn with_order(statement: &Statement<'_>, key: &str) -> Option<String> {
    if has(statement, &["limit", "fetch", "offset"]) {
        return None;
    }
    let order = statement.find(0, &["order"]);
    let end = statement.tokens().len();
    if statement.is(0, &["select"]) {
        let lock = statement.locking_clause()?;
        let mut column = key.to_owned();
        if has(statement, &["join"]) {
            column = format!("{}.{key}", alias(statement)?);
        }
        let from = order.filter(|order| *order < lock).unwrap_or(lock);
        return Some(splice(statement, from..lock, &format!("ORDER BY {column}")));
    }
    if !statement.is(0, &["update", "delete"]) {
        return None;
    }
    if statement.dialect() != Dialect::Postgres {
        return Some(splice(
            statement,
            order.unwrap_or(end)..end,
            &format!("ORDER BY {key}"),
        ));
    }
    with_ordered_subquery(statement, key)
}

/// PostgreSQL has no `ORDER BY` in `UPDATE` and `DELETE`, so a subquery takes the locks. As an
/// array, it runs to its end before the first row is changed, whatever the plan.
fn with_ordered_subquery(statement: &Statement<'_>, key: &str) -> Option<String> {
    let table = statement.table_position()?;
    let end = statement.tokens().len();
    let until = |from: usize, keywords: &[&str]| statement.find(from, keywords).unwrap_or(end);
    let target_end = until(table + 1, &["set", "using", "where", "returning"]);
    let from = until(0, &["where", "returning"]);
    let to = until(0, &["returning"]);
    let condition = condition(statement).map(|positions| statement.text(positions));
    let filter = condition.map_or(String::new(), |text| format!(" WHERE {text}"));
    let target = (table < target_end && table < from).then(|| statement.text(table..target_end))?;
    let joined = statement.find(target_end, &["from", "using"]);
    let new = match joined.filter(|at| at + 1 < from) {
        None => {
            let rows = format!("SELECT {key} FROM {target}{filter} ORDER BY {key} FOR UPDATE");
            format!("WHERE {key} = ANY (ARRAY({rows}))")
        }
        Some(at) => {
            let alias = alias(statement)?;
            let others = statement.text(at + 1..from);
            let rows = format!(
                "SELECT {alias}.{key} FROM {target}, {others}{filter} ORDER BY {alias}.{key} \
                     FOR UPDATE OF {alias}"
            );
            format!(
                "WHERE ({}) AND {alias}.{key} = ANY (ARRAY({rows}))",
                condition?
            )
        }
    };
    Some(splice(statement, from..to, &new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alternative_hides_only_its_own_equalities() {
        for (condition, expected) in [
            ("(a = 1 AND (b = 2 OR c IS NULL) AND d = 3)", "ad"),
            ("(a = 1 AND b = 2) OR (c = 3)", ""),
            ("a = 1 AND b = 2 OR c = 3", ""),
        ] {
            let sql = format!("SELECT count(*) FROM t WHERE {condition}");
            let statement = Statement::parse(&sql, Dialect::Postgres).unwrap();
            let columns = equalities(&statement).into_iter().map(|e| e.column);
            assert_eq!(String::from_iter(columns), expected, "{condition}");
        }
    }

    #[test]
    fn qualified_names_and_placeholders_are_read_whole() {
        let parse = |sql| Statement::parse(sql, Dialect::Postgres).unwrap();
        let query =
            parse(r#"SELECT * FROM s."t" LEFT JOIN u ON true WHERE t.order = $1 FOR SHARE;"#);
        assert_eq!(
            with_lock(&query, &missing_lock(&query).unwrap()),
            r#"SELECT * FROM s."t" LEFT JOIN u ON true WHERE t.order = $1 FOR UPDATE OF "t";"#
        );
        let equality = &equalities(&query)[0];
        assert_eq!(equality.column, "order");
        assert_eq!(equality.value(&query, &[Value::Int(7)]), "7");
        assert_eq!(
            pattern(&parse("VALUES (1.5, $2)")),
            pattern(&parse("VALUES ('a')"))
        );
    }
}
