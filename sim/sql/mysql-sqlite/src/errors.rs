//! Errors as the servers word them.

use std::fmt::Display;

use rowlock_model::{DbError, Dialect, ErrorClass};

/// An error of MySQL or MariaDB (MySQL manual, "Server Error Message Reference").
pub fn mysql(number: u16, sqlstate: &str, message: impl Into<String>) -> DbError {
    let class = ErrorClass::from_errno(number, sqlstate);
    let message: String = message.into();
    DbError::new(class, &number.to_string(), message).with_sqlstate(sqlstate)
}

/// An error of SQLite, by its extended result code (its documentation, "Result Codes").
pub fn sqlite(code: u32, message: impl Into<String>) -> DbError {
    let message: String = message.into();
    DbError::new(
        ErrorClass::from_sqlite_code(code),
        &code.to_string(),
        message,
    )
}

/// An error of name resolution or analysis that both products have, each in its words.
pub fn for_dialect(
    dialect: Dialect,
    number: u16,
    sqlstate: &str,
    mysql_message: impl Into<String>,
    sqlite_message: impl Into<String>,
) -> DbError {
    match dialect {
        Dialect::Sqlite => sqlite(1, sqlite_message),
        _ => mysql(number, sqlstate, mysql_message),
    }
}

/// 1091: an `INDEX`, `COLUMN` or `FOREIGN KEY` that is to be dropped is not there.
pub fn cannot_drop(dialect: Dialect, what: &str, name: &str) -> DbError {
    let message = match dialect {
        Dialect::MariaDb => format!("Can't DROP {what} `{name}`; check that it exists"),
        _ => format!("Can't DROP '{name}'; check that column/key exists"),
    };
    mysql(1091, "42000", message)
}

/// 4079 of MariaDB: a function does not take a type. `function` as it is written in capitals.
pub fn illegal_type(ty: &str, function: &str) -> DbError {
    let function = function.to_lowercase();
    let message = format!("Illegal parameter data type {ty} for operation '{function}'");
    mysql(4079, "HY000", message)
}

/// A syntax error: MySQL shows the text from the token on, at most 80 characters; SQLite the token.
pub fn syntax(dialect: Dialect, text: &str, at: usize, end: usize) -> DbError {
    let rest = text.get(at..).unwrap_or_default();
    let error = match dialect {
        Dialect::Sqlite if rest.trim().is_empty() => sqlite(1, "incomplete input"),
        Dialect::Sqlite => {
            let token = text.get(at..end).unwrap_or_default();
            sqlite(1, format!("near \"{token}\": syntax error"))
        }
        _ => {
            let mut shown: String = rest.chars().take(80).collect();
            if dialect == Dialect::MariaDb && rest.chars().count() > 80 {
                shown = rest.chars().take(77).collect::<String>() + "...";
            }
            let line = 1 + text[..at].matches('\n').count();
            let product = match dialect {
                Dialect::MariaDb => "MariaDB",
                _ => "MySQL",
            };
            mysql(
                1064,
                "42000",
                format!(
                    "You have an error in your SQL syntax; check the manual that corresponds to \
                     your {product} server version for the right syntax to use near '{shown}' at \
                     line {line}"
                ),
            )
        }
    };
    error.at(at)
}

/// MariaDB names the column of a value that is none of its type in full.
pub fn with_full_name(
    error: DbError,
    dialect: Dialect,
    (database, table, column): (&str, &str, &str),
) -> DbError {
    if dialect != Dialect::MariaDb || !matches!(&*error.code, "1292" | "1366") {
        return error;
    }
    let short = format!("for column '{column}' at");
    let full = format!("for column `{database}`.`{table}`.`{column}` at");
    DbError {
        message: error.message.replace(&short, &full).into(),
        ..error
    }
}

/// 1422: inside of a statement nothing is committed.
pub fn commit_not_allowed(dialect: Dialect) -> DbError {
    let message = "Explicit or implicit commit is not allowed in stored function or trigger";
    mysql(1422, "HY000", with_period(dialect, message))
}

/// Messages of MySQL that end with a full stop, which MariaDB has taken away.
pub fn with_period(dialect: Dialect, message: &str) -> String {
    match dialect {
        Dialect::MariaDb => message.to_owned(),
        _ => format!("{message}."),
    }
}

/// 3105, on MariaDB 1906: a generated column is given a value.
pub fn generated_column_value(dialect: Dialect, table: &str, column: &str) -> DbError {
    let what = format!("The value specified for generated column '{column}' in table '{table}'");
    match dialect {
        Dialect::MariaDb => mysql(1906, "HY000", format!("{what} has been ignored")),
        _ => mysql(3105, "HY000", format!("{what} is not allowed.")),
    }
}

/// The simulator does not model `what`.
pub fn unsupported<T>(what: impl Display, at: usize) -> Result<T, DbError> {
    Err(DbError::unsupported(what, Some(at)))
}
