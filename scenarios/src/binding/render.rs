//! Writes the placeholders and arguments for the values of a statement's bindings.

use std::sync::Arc;

use rowlock_model::sql_text::{Statement, skip_quoted_or_comment};
use rowlock_model::{Dialect, Value};

use super::{Form, Site};
use crate::expr::Name;

/// The PostgreSQL types whose values are sent as `text` parameters.
const TEXT_TYPES: [&str; 6] = ["text", "varchar", "bpchar", "name", "char", "void"];

/// The PostgreSQL types whose values are sent as `text` parameters with a cast. They may contain
/// generated UUIDs, which a replay can replace only in parameters.
const CAST_TYPES: [&str; 3] = ["uuid", "json", "jsonb"];

/// The PostgreSQL types whose values are sent as parameters of a wider type, `int8` or `float8`.
/// The server narrows such a value when it is stored, but not when it is passed to a function.
pub(crate) const NARROW_TYPES: [&str; 3] = ["int2", "int4", "float4"];

/// The keywords that can precede a parenthesis, and then look like the name of a function.
const KEYWORDS_BEFORE_PARENTHESIS: &str = "all and any as coalesce else exists from greatest in join \
    lateral least materialized not nullif on or select then using values when where";

/// The other element types that an empty array is cast to. All are in `pg_catalog`.
const ELEMENT_TYPES: [&str; 10] = [
    "bool",
    "int2",
    "int4",
    "int8",
    "numeric",
    "text",
    "varchar",
    "date",
    "timestamp",
    "timestamptz",
];

/// A statement whose bindings are being replaced.
pub(super) struct Renderer<'a> {
    source: &'a str,
    dialect: Dialect,
    /// Whether values are written as literals, because the statement accepts no parameters.
    uses_literals: bool,
    /// The offset in `source` up to which it has been rendered.
    at: usize,
    sql: String,
    /// The arguments, each with its name and, for an item of an `IN` list, its position.
    args: Vec<((Name, Option<usize>), Value)>,
}

impl<'a> Renderer<'a> {
    pub(super) fn new(source: &'a str, dialect: Dialect) -> Renderer<'a> {
        Renderer {
            source,
            dialect,
            uses_literals: dialect == Dialect::Postgres && is_utility(source),
            at: 0,
            sql: String::with_capacity(source.len()),
            args: Vec::new(),
        }
    }

    /// Renders the source up to the end of `site`. `type_name` is the PostgreSQL type of the value
    /// or of its elements, if that is known.
    pub(super) fn bind(&mut self, site: &Site, value: Value, type_name: Option<&str>) {
        let type_name = type_name.map(|name| name.trim_end_matches("[]"));
        match (&site.form, value) {
            (Form::InList { test, if_empty }, Value::Array(items)) if items.is_empty() => {
                self.replace(test.start, test.end);
                self.sql.push_str(if_empty);
            }
            (Form::InList { .. }, Value::Array(items)) => {
                self.replace(site.span.start, site.span.end);
                for (at, item) in items.iter().enumerate() {
                    if at > 0 {
                        self.sql.push_str(", ");
                    }
                    let text = self.value((site.name.clone(), Some(at)), item.clone(), type_name);
                    self.sql.push_str(&text);
                }
            }
            (_, value) => {
                self.replace(site.span.start, site.span.end);
                let rest = self.source[self.at..].trim_start();
                // An explicit cast takes the place of the known type.
                let type_name = type_name.filter(|_| !rest.starts_with("::"));
                let brackets = if matches!(value, Value::Array(_)) {
                    "[]"
                } else {
                    ""
                };
                let mut text = self.value((site.name.clone(), None), value, type_name);
                if let Some(name) = type_name.filter(|name| NARROW_TYPES.contains(name))
                    && text.starts_with('$')
                    && is_in_call(self.source, site.span.start)
                {
                    text += &format!("::{name}{brackets}");
                }
                if rest.starts_with('[') && text.contains(['\'', ':']) {
                    self.sql.push_str(&format!("({text})"));
                } else {
                    self.sql.push_str(&text);
                }
            }
        }
    }

    /// Returns the statement and its arguments.
    pub(super) fn finish(mut self) -> (Arc<str>, Vec<Value>) {
        self.replace(self.source.len(), self.source.len());
        let args = self.args.into_iter().map(|(_, value)| value);
        (self.sql.into(), args.collect())
    }

    /// Copies the source up to `start`, and skips it from there to `end`.
    fn replace(&mut self, start: usize, end: usize) {
        self.sql.push_str(&self.source[self.at..start]);
        self.at = end;
    }

    /// Returns the SQL that stands for a value.
    fn value(
        &mut self,
        key: (Name, Option<usize>),
        value: Value,
        type_name: Option<&str>,
    ) -> String {
        if self.dialect != Dialect::Postgres {
            self.args.push((key, value));
            return "?".to_owned();
        }
        if self.uses_literals {
            return literal(&value);
        }
        let cast = type_name.filter(|name| CAST_TYPES.contains(name));
        // The server infers the type of a quoted literal from its context. Unlike a cast, that
        // works without knowing the schema that a user-defined type is in.
        let is_inferred = cast.is_none() && type_name.is_some_and(|n| !TEXT_TYPES.contains(&n));
        let suffix = match &value {
            Value::Text(text) if is_inferred => return quote(text),
            Value::Array(items) if items.iter().all(Value::is_null) => {
                let element = cast.or(type_name.filter(|name| ELEMENT_TYPES.contains(name)));
                let cast = element.map_or(String::new(), |name| format!("::{name}[]"));
                return format!("{}{cast}", array_literal(items));
            }
            Value::Array(items) if is_inferred && items.iter().any(|i| i.as_str().is_some()) => {
                return array_literal(items);
            }
            Value::Text(_) => cast.map(|name| format!("::{name}")),
            Value::Array(_) => cast.map(|name| format!("::{name}[]")),
            _ => None,
        };
        // PostgreSQL numbers its placeholders, so a repeated name is a single argument.
        let known = self.args.iter().position(|(other, _)| *other == key);
        let index = known.unwrap_or_else(|| {
            self.args.push((key, value));
            self.args.len() - 1
        });
        format!("${}{}", index + 1, suffix.unwrap_or_default())
    }
}

/// Returns whether a byte offset in a PostgreSQL statement is within the arguments of a function.
fn is_in_call(source: &str, offset: usize) -> bool {
    let is_keyword = |name: &str| {
        KEYWORDS_BEFORE_PARENTHESIS
            .split(' ')
            .any(|word| word == name)
    };
    Statement::batch(source, Dialect::Postgres).any(|statement| {
        statement.functions().any(|(name, first)| {
            let arguments = statement.bytes(first..statement.clause_end(first, &[]));
            !is_keyword(name) && !statement.is_symbol(first, ')') && arguments.contains(&offset)
        })
    })
}

/// Returns whether a PostgreSQL statement is a utility statement that cannot have parameters.
fn is_utility(source: &str) -> bool {
    const WITH_PARAMETERS: [&str; 11] = [
        "SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "VALUES", "TABLE", "CALL",
        "DECLARE", "EXPLAIN",
    ];
    let mut rest = source.trim_start();
    while !rest.is_empty()
        && let Some(end) = skip_quoted_or_comment(rest, 0, Dialect::Postgres)
    {
        rest = rest[end..].trim_start();
    }
    super::word(rest)
        .is_some_and(|word| !WITH_PARAMETERS.iter().any(|w| w.eq_ignore_ascii_case(word)))
}

/// Formats a value as a constant. The grammar of most utility statements allows no cast.
fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Bool(b) => b.to_string(),
        Value::Int(_) | Value::Decimal(_) => value.to_string(),
        Value::Float(x) if x.is_finite() => value.to_string(),
        Value::Array(items) => array_literal(items),
        other => quote(&other.to_string()),
    }
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Formats an array as a literal (manual, "Array Input and Output Syntax").
fn array_literal(items: &[Value]) -> String {
    let item = |item: &Value| match item {
        Value::Null => "NULL".to_owned(),
        item => format!(
            "\"{}\"",
            item.to_string().replace('\\', "\\\\").replace('"', "\\\"")
        ),
    };
    let items: Vec<String> = items.iter().map(item).collect();
    quote(&format!("{{{}}}", items.join(",")))
}

#[cfg(test)]
mod tests {
    use super::is_in_call;

    #[test]
    fn only_the_arguments_of_a_function_are_in_a_call() {
        for (sql, expected) in [
            ("SELECT * FROM queue.claim('a', :n)", true),
            ("CALL claim(id => coalesce(:n, 0) + 1)", true),
            ("SELECT claim((:n), 1)", true),
            ("SELECT now(), claim(1), :n", false),
            ("INSERT INTO job (id) VALUES (:n)", false),
            ("DELETE FROM job WHERE id IN (:n)", false),
        ] {
            assert_eq!(is_in_call(sql, sql.find(':').unwrap()), expected, "{sql}");
        }
    }
}
