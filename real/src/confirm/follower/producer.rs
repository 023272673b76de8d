//! Adapts the recorded statements of a *producer*, the program that adds jobs to a queue. A
//! confirmation sends those statements itself instead of running the producer.

use postgres_protocol::escape::escape_literal;
use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, Value};

/// On PostgreSQL, replaces each parameter whose argument is a string or an integer by a constant.
///
/// A schedule does not have the types of parameters. Most drivers leave the type of a string to the
/// server, so that it also suits a column of the type `uuid`, for example. The server treats a
/// constant in the same way. An integer constant has the type `integer` if it fits (PostgreSQL manual,
/// section 4.1.2.6), so it suits a function such as `pg_try_advisory_lock(integer, integer)`, which
/// rejects a parameter of the type `bigint`. Only an integer that is a whole item of a list is replaced,
/// because arithmetic with the smaller type could overflow.
pub(super) fn with_constants(sql: &str, args: &[Value], dialect: Dialect) -> String {
    let mut text = sql.to_owned();
    let Some(statement) = Statement::parse(sql, dialect).filter(|_| dialect == Dialect::Postgres)
    else {
        return text;
    };
    let is_list_item = |at: usize| {
        let delimits =
            |at, bracket| statement.is_symbol(at, bracket) || statement.is_symbol(at, ',');
        at > 0 && delimits(at - 1, '(') && delimits(at + 2, ')')
    };
    let constant_at = |at: usize| {
        let number: usize = statement.text(at..at + 2).strip_prefix('$')?.parse().ok()?;
        match args.get(number.checked_sub(1)?)? {
            Value::Int(integer) if is_list_item(at) => Some(integer.to_string()),
            other => other.as_str().map(escape_literal),
        }
    };
    for at in (0..statement.tokens().len()).rev() {
        if let Some(constant) = constant_at(at) {
            text.replace_range(statement.bytes(at..at + 2), &constant);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_strings_and_integers_become_constants() {
        let args = [Value::Null, Value::text("it's"), Value::Int(-7)];
        assert_eq!(
            with_constants(
                "SELECT $1, $2::name, '$2', $2, f($3, $3 * 2)",
                &args,
                Dialect::Postgres
            ),
            "SELECT $1, 'it''s'::name, '$2', 'it''s', f(-7, $3 * 2)"
        );
    }

    #[test]
    fn a_comment_neither_hides_nor_imitates_the_delimiter_of_a_list() {
        let sql = "SELECT f(/* a */ $1, 2 * -- b,\n $1)";
        assert_eq!(
            with_constants(sql, &[Value::Int(7)], Dialect::Postgres),
            "SELECT f(/* a */ 7, 2 * -- b,\n $1)"
        );
    }
}
