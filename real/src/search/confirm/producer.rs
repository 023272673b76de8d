//! Adapts the recorded statements of a *producer*, the program that adds jobs to a queue. A
//! confirmation sends those statements itself instead of running the producer.

use postgres_protocol::escape::escape_literal;
use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, Value};

/// On PostgreSQL, replaces each parameter whose argument is a string by a constant.
///
/// A schedule does not have the types of parameters. Most drivers leave the type of a string to the
/// server, so that it also suits a column of the type `uuid`, for example. The server treats a
/// constant in the same way.
pub(super) fn with_untyped_strings(sql: &str, args: &[Value], dialect: Dialect) -> String {
    let mut text = sql.to_owned();
    let Some(statement) = Statement::parse(sql, dialect).filter(|_| dialect == Dialect::Postgres)
    else {
        return text;
    };
    let string_at = |at: usize| {
        let number: usize = statement.text(at..at + 2).strip_prefix('$')?.parse().ok()?;
        args.get(number.checked_sub(1)?)?.as_str()
    };
    for at in (0..statement.tokens().len()).rev() {
        if let Some(string) = string_at(at) {
            text.replace_range(statement.bytes(at..at + 2), &escape_literal(string));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_strings_become_constants() {
        let args = [Value::Int(1), Value::text("it's")];
        assert_eq!(
            with_untyped_strings("SELECT $1, $2::name, '$2', $2", &args, Dialect::Postgres),
            "SELECT $1, 'it''s'::name, '$2', 'it''s'"
        );
    }
}
