//! Edits the clauses of a statement.
//!
//! A mistake here cannot lead to a wrong fix being reported, because every edited statement is
//! verified by running it in a new search.

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_model::sql_text::{Statement, Token};
use rowlock_model::{Dialect, Value};

use super::lookup::mentions;

/// The keywords that end a `WHERE` clause.
pub(super) const AFTER_WHERE: [&str; 9] = [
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

/// The functions that merge rows.
pub(super) const AGGREGATES: [&str; 5] = ["count", "sum", "min", "max", "avg"];

/// Quotes a table or column name if necessary, following the style of the statement `like`. If that
/// statement quotes any name, this name is quoted too, because it may be a reserved word.
pub(super) fn quote(name: &str, like: &Statement<'_>) -> String {
    let dialect = like.dialect();
    let has_quotes = like
        .tokens()
        .iter()
        .any(|token| matches!(token, Token::Quoted(_)));
    let is_simple =
        |c: char| !has_quotes && (c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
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
pub(super) fn value_at(statement: &Statement<'_>, at: usize) -> Option<Range<usize>> {
    let end = match statement.tokens().get(at..)? {
        [Token::Text(_) | Token::Symbol('?'), ..] => at + 1,
        [Token::Symbol('$' | ':'), Token::Word(_), ..] => statement.name_end(at + 1),
        [Token::Word(word), ..] if word.starts_with(|c: char| c.is_ascii_digit()) => {
            statement.name_end(at)
        }
        _ => return None,
    };
    Some(at..end)
}

/// Returns the tokens of a statement with each constant or placeholder replaced by `?`, and a list
/// of values by a single `?`. Statements that one place in a program sends with different values
/// have the same pattern.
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
    let at = alias_at(statement, statement.table_position()?);
    Some(statement.text(at..at + 1))
}

/// Returns the position of the name by which the statement refers to the table at a position.
pub(super) fn alias_at(statement: &Statement<'_>, table: usize) -> usize {
    let next = statement.name_end(table);
    let followers = [
        "left", "right", "full", "inner", "cross", "join", "where", "set", "using", "on",
    ];
    let is_name = statement.tokens().get(next).and_then(Token::name).is_some();
    if statement.is(next, &["as"]) {
        next + 1
    } else if !is_name || statement.is(next, &followers) || statement.is(next, &AFTER_WHERE) {
        next - 1
    } else {
        next
    }
}

/// Returns the positions of the `WHERE` condition.
fn condition(statement: &Statement<'_>) -> Option<Range<usize>> {
    let start = statement.find(0, &["where"])? + 1;
    let end = statement.clause_end(start, &AFTER_WHERE);
    (start < end).then_some(start..end)
}

/// Returns whether a placeholder starts at a position.
pub(super) fn is_placeholder(statement: &Statement<'_>, at: usize) -> bool {
    statement.is_symbol(at, '?')
        || (statement.is_symbol(at, '$') && value_at(statement, at).is_some())
}

/// Returns the value at the token positions `value` as a SQL literal. A placeholder is replaced
/// with its argument from `args`, or stays as it is if there is no such argument.
pub(super) fn literal(statement: &Statement<'_>, value: Range<usize>, args: &[Value]) -> String {
    let text = statement.text(value.clone());
    let position = match text.strip_prefix('$') {
        Some(number) => number.parse().ok().and_then(|n: usize| n.checked_sub(1)),
        None if text == "?" => {
            let earlier = 0..value.start;
            Some(earlier.filter(|at| statement.is_symbol(*at, '?')).count())
        }
        None => None,
    };
    match position.and_then(|at| args.get(at)) {
        None => text.to_owned(),
        Some(Value::Null) => "NULL".to_owned(),
        Some(Value::Bool(flag)) => flag.to_string(),
        Some(Value::Int(number)) => number.to_string(),
        Some(value) => format!("'{}'", value.to_string().replace('\'', "''")),
    }
}

/// Returns the text with the tokens in a range, which may be empty, replaced by `new`.
fn splice(statement: &Statement<'_>, replaced: Range<usize>, new: &str) -> String {
    let sql = statement.source();
    let start = statement.bytes(0..replaced.start).end;
    let end = statement.bytes(0..replaced.end).end;
    format!("{} {new}{}", &sql[..start], &sql[end..])
}

/// Returns the text of the multi-statement batch that starts with `first`, with the statements
/// `added` inserted after its leading `BEGIN` and `SET` statements. Returns `None` if the batch has
/// no other statement.
pub(super) fn with_prologue(first: &Statement<'_>, added: &[String]) -> Option<String> {
    let sql = first.source();
    let mut parts = Statement::batch(sql, first.dialect());
    let next = parts.find(|part| part.transaction_control().is_none() && !part.is(0, &["set"]))?;
    let (head, tail) = sql.split_at(next.bytes(0..1).start);
    Some(format!("{head}{}; {tail}", added.join("; ")))
}

/// Returns whether it is a query for rows, as opposed to an aggregate or a write.
pub(super) fn is_row_query(statement: &Statement<'_>) -> bool {
    let is_aggregate =
        |at: usize| statement.is(at, &AGGREGATES) && statement.is_symbol(at + 1, '(');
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

/// Returns whether the [missing lock](missing_lock) of a query applies to the rows of `table`.
pub(super) fn locks_rows_of(statement: &Statement<'_>, table: &str) -> bool {
    let is_first_only = statement.dialect() == Dialect::Postgres && has(statement, &["left"]);
    mentions(statement, table).into_iter().any(|at| {
        statement.depth(at) == 0 && (!is_first_only || Some(at) == statement.table_position())
    })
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

/// Returns the statement with `FOR UPDATE` in each subquery that picks some rows of `table` with
/// `LIMIT` and does not lock them, as in `UPDATE job ... WHERE id = (SELECT id FROM job LIMIT 1)`.
/// Returns `None` if there is no such subquery. One with a join is left alone, since the clause
/// would lock the rows of the other tables too.
pub(super) fn with_locked_subqueries(statement: &Statement<'_>, table: &str) -> Option<String> {
    let end_of_subquery = |at: usize| {
        let end = statement.clause_end(at, &[]);
        let has = |keywords: &[&str]| statement.clause_end(at, keywords) < end;
        let is_unlocked = statement.depth(at) > 0
            && statement.is(at - 1, &["from"])
            && !(at..statement.clause_end(at, &["where", "order", "limit"]))
                .any(|next| statement.is_symbol(next, ','))
            && has(&["limit"])
            && !has(&["for", "join", "group", "union", "intersect", "except"]);
        is_unlocked.then(|| statement.bytes(0..end).end)
    };
    let ends = BTreeSet::from_iter(
        mentions(statement, table)
            .into_iter()
            .filter_map(end_of_subquery),
    );
    let mut sql = statement.source().to_owned();
    for end in ends.iter().rev() {
        sql.insert_str(*end, " FOR UPDATE");
    }
    (!ends.is_empty()).then_some(sql)
}

/// Returns the statement in a form that locks its rows in the order of `key`, a unique column of
/// its table. Returns `None` if the statement locks no rows, or if it has a `LIMIT` or `OFFSET`,
/// because another order would then select other rows.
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

/// Rewrites a PostgreSQL `UPDATE` or `DELETE` so that it locks its rows in the order of `key`.
/// These statements have no `ORDER BY`, so an ordered `FOR UPDATE` subquery takes the locks.
/// Wrapping it in `ARRAY(...)` makes it run to completion before the first row is changed, whatever
/// the query plan.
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
    use super::super::lookup::Lookup;
    use super::*;

    #[test]
    fn only_a_subquery_that_picks_rows_without_a_lock_gets_one() {
        let locked =
            |sql| with_locked_subqueries(&Statement::parse(sql, Dialect::Postgres)?, "job");
        assert_eq!(
            locked("DELETE FROM job WHERE id IN (SELECT id FROM job LIMIT (1) -- next\n)").unwrap(),
            "DELETE FROM job WHERE id IN (SELECT id FROM job LIMIT (1) FOR UPDATE -- next\n)"
        );
        for sql in [
            "SELECT id FROM job LIMIT 1",
            "DELETE FROM job WHERE id = (SELECT id FROM job, queue LIMIT 1)",
            "DELETE FROM job WHERE id = (SELECT min(id) FROM job)",
            "DELETE FROM job WHERE id = (SELECT id FROM job LIMIT 1 FOR SHARE)",
            "DELETE FROM job WHERE id = (SELECT id FROM job JOIN queue USING (name) LIMIT 1)",
        ] {
            assert_eq!(locked(sql), None, "{sql}");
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
        let value = Lookup::of(&query, "t").unwrap().value_of("order").unwrap();
        assert_eq!(literal(&query, value, &[Value::Int(7)]), "7");
        assert!(locks_rows_of(&query, "t") && !locks_rows_of(&query, "u"));
        assert_eq!(
            pattern(&parse("VALUES (1.5, $2)")),
            pattern(&parse("VALUES ('a')"))
        );
    }
}
