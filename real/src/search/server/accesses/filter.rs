//! Finds the `column = constant` conditions that every row in the result of a query satisfies.
//!
//! It recognizes one form: a `SELECT` without subqueries whose `WHERE` clause is a conjunction.
//! Anything else gives no condition, and the query then reads the whole table.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::Value;
use rowlock_model::sql_text::Token::{self, Symbol, Text, Word};
use rowlock_model::sql_text::{fold, top_level};

use crate::search::run::Pattern;

/// The column types for which two values are equal if and only if their text forms are. Only such
/// columns are used to tell rows apart.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyType {
    Integer,
    Text,
    Uuid,
}

impl KeyType {
    /// Returns the text that the server would print for a constant of this type, such as `1` for
    /// `01`. Returns `None` if it is not certain which stored values the constant equals.
    pub(super) fn normalize(self, text: &str) -> Option<Arc<str>> {
        let is_uuid_part = |(at, c): (usize, char)| match at {
            8 | 13 | 18 | 23 => c == '-',
            _ => c.is_ascii_hexdigit(),
        };
        match self {
            KeyType::Integer => Some(text.parse::<i64>().ok()?.to_string().into()),
            // A comparison as `character` ignores trailing spaces, and the client may use another
            // encoding for non-ASCII text.
            KeyType::Text => (text.is_ascii() && !text.ends_with(' ')).then(|| text.into()),
            KeyType::Uuid => (text.len() == 36 && text.char_indices().all(is_uuid_part))
                .then(|| text.to_ascii_lowercase().into()),
        }
    }
}

/// The keywords that end a `WHERE` clause.
const LATER_CLAUSES: [&str; 8] = [
    "group",
    "having",
    "window",
    "order",
    "limit",
    "offset",
    "fetch",
    "returning",
];

/// Returns the rows of `table` that can affect the result of a query.
pub(super) fn rows_read(
    tokens: &[Token],
    args: &[Value],
    table: &str,
    columns: &BTreeMap<Arc<str>, KeyType>,
) -> Option<Pattern> {
    // A division can fail on a row that the conditions reject.
    let is_complex = |t: &Token| t.is("select") || t.is("table") || *t == Symbol('/');
    if !tokens.first()?.is("select") || tokens[1..].iter().any(is_complex) {
        return None;
    }
    let find = |word: &str| Some(top_level(tokens).find(|(_, t)| t.is(word))?.0);
    let from = find("from")?;
    let start = find("where")?;
    let is_item = |at: &usize| {
        tokens[*at].name().is_some_and(|name| fold(name) == table)
            && tokens.get(at + 1) != Some(&Symbol('.'))
    };
    let [item] = Vec::from_iter((from..tokens.len()).filter(is_item))[..] else {
        return None;
    };
    let is_table_position = tokens[item - 1].is("from") || tokens[item - 1].is("join");
    if item >= start || !is_table_position || !top_level(tokens).any(|(at, _)| at == item) {
        return None;
    }
    let keywords = [
        "where", "on", "using", "join", "inner", "left", "right", "full", "cross", "natural",
    ];
    let alias = match &tokens[item + 1] {
        next if next.is("as") => item + 2,
        Word(word) if keywords.contains(&&**word) => item,
        Symbol(',') => item,
        _ => item + 1,
    };
    // An alias can rename the columns.
    if tokens.get(alias + 1) == Some(&Symbol('(')) {
        return None;
    }
    let qualifier = tokens[alias].name()?;
    let is_alone = item == from + 1 && alias + 1 == start;
    Some(conditions(
        &tokens[start + 1..],
        qualifier,
        is_alone,
        args,
        columns,
    ))
}

/// Divides an `UPDATE` of one table without subqueries into the table, the `SET` clause and the
/// rest after `WHERE`.
pub(super) fn split_update(tokens: &[Token]) -> Option<(&str, &[Token], &[Token])> {
    let [command, table, set, rest @ ..] = tokens else {
        return None;
    };
    let is_complex = |t: &Token| {
        ["select", "table", "from", "default"]
            .iter()
            .any(|word| t.is(word))
    };
    if !command.is("update") || !set.is("set") || rest.iter().any(is_complex) {
        return None;
    }
    let (start, _) = top_level(rest).find(|(_, token)| token.is("where"))?;
    let filter = &rest[start + 1..];
    (!filter.contains(&Symbol('/'))).then_some((table.name()?, &rest[..start], filter))
}

/// Returns the `column = constant` conditions that a `WHERE` clause places on the table with the
/// name or alias `qualifier`. `rest` has the tokens after `WHERE`. Unqualified columns count only
/// if `is_alone` says that the statement has no other table.
pub(super) fn conditions(
    rest: &[Token],
    qualifier: &str,
    is_alone: bool,
    args: &[Value],
    columns: &BTreeMap<Arc<str>, KeyType>,
) -> Pattern {
    let ends = |t: &Token| t.word().is_some_and(|word| LATER_CLAUSES.contains(&word));
    let end = top_level(rest).find(|(at, t)| ends(t) && (*at == 0 || rest[at - 1] != Symbol('.')));
    let mut pattern = Pattern::new();
    for condition in conjuncts(&rest[..end.map_or(rest.len(), |(at, _)| at)]) {
        let condition = match condition {
            [name, Symbol('.'), rest @ ..] if name.name() == Some(qualifier) => rest,
            _ if is_alone => condition,
            _ => continue,
        };
        pattern.extend(equality(condition, args, columns));
    }
    pattern
}

/// Splits `condition` at its `AND` operators, and returns parts that must each be true if it is. A
/// part with `OR`, `BETWEEN` or `CASE` at its top level is omitted.
fn conjuncts(condition: &[Token]) -> Vec<&[Token]> {
    let outer = Vec::from_iter(top_level(condition));
    if let ([], [Symbol('('), inner @ .., Symbol(')')]) = (&outer[..], condition) {
        return conjuncts(inner);
    }
    if outer
        .iter()
        .any(|(_, t)| t.is("or") || t.is("between") || t.is("case"))
    {
        return Vec::new();
    }
    match outer.iter().find(|(_, token)| token.is("and")) {
        Some((at, _)) => [
            conjuncts(&condition[..*at]),
            conjuncts(&condition[at + 1..]),
        ]
        .concat(),
        None => vec![condition],
    }
}

fn equality(
    condition: &[Token],
    args: &[Value],
    columns: &BTreeMap<Arc<str>, KeyType>,
) -> Option<(Arc<str>, Arc<str>)> {
    let (column, constant) = match condition {
        [column, Symbol('='), constant @ ..] => (column, constant),
        [column, word, Symbol('('), constant @ .., Symbol(')')] if word.is("in") => {
            (column, constant)
        }
        _ => return None,
    };
    // Without quotes, these are functions even if a column has their name.
    let is_function = |word: &str| word.starts_with("current_") || word.ends_with("user");
    if column.word().is_some_and(is_function) {
        return None;
    }
    let (column, key_type) = columns.get_key_value(column.name()?)?;
    let text = match (constant, key_type) {
        ([Word(number)], KeyType::Integer) => number.clone(),
        ([Text(text)], _) => text.clone()?,
        ([Symbol('$'), Word(number)], _) => {
            match args.get(number.parse::<usize>().ok()?.checked_sub(1)?)? {
                Value::Int(number) => number.to_string(),
                Value::Text(text) => text.to_string(),
                _ => return None,
            }
        }
        _ => return None,
    };
    Some((Arc::clone(column), key_type.normalize(&text)?))
}

#[cfg(test)]
mod tests {
    use rowlock_model::Dialect;
    use rowlock_model::sql_text::tokenize;

    use super::*;

    fn conditions(sql: &str) -> String {
        let columns = [("id".into(), KeyType::Integer), ("s".into(), KeyType::Text)];
        let tokens = tokenize(sql, Dialect::Postgres).unwrap();
        let pattern = rows_read(&tokens, &[Value::Int(7)], "t", &columns.into());
        let pairs = pattern.into_iter().flatten();
        Vec::from_iter(pairs.map(|(column, value)| format!("{column}={value}"))).join(" ")
    }

    #[test]
    fn finds_the_conditions_of_a_conjunction() {
        let sql = r#"SELECT "t".s FROM "t" WHERE ("t".id = $1 AND (s IN ('a''b'))) LIMIT 1"#;
        assert_eq!(conditions(sql), "id=7 s=a'b");
        let sql = "SELECT 1 FROM u JOIN t x ON true WHERE x.id = 01 AND u.s = 'a' AND s = 'b'";
        assert_eq!(conditions(sql), "id=1");
    }

    #[test]
    fn finds_no_condition_that_some_row_escapes() {
        for rest in [
            "t WHERE id = 1 AND s = 'a' OR true",
            "t WHERE NOT id = 1",
            "t WHERE id = 1 + 1",
            "t WHERE id IN (1, 2)",
            "t WHERE (id = 1) = false",
            "t WHERE true BETWEEN false AND id = 1",
            "t WHERE id = 1 AND EXISTS (SELECT FROM t)",
            "t WHERE id = 1 UNION TABLE t",
            "t a JOIN t b ON true WHERE a.id = 1",
            "t a JOIN u t ON true WHERE t.id = 1",
            "t AS a (s, id) WHERE a.id = 1",
            "t LEFT JOIN u ON t.id = 1 WHERE true",
        ] {
            assert_eq!(conditions(&format!("SELECT * FROM {rest}")), "", "{rest}");
        }
    }
}
