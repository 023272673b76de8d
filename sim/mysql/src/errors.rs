//! Constructors for errors with the codes and messages of MySQL and MariaDB.

use rowlock_model::{DbError, Value};
use rowlock_sql_mysql_sqlite::catalog::unqualified;

use crate::flavor::Flavor;
pub use rowlock_sql_mysql_sqlite::errors::mysql;
use rowlock_sql_mysql_sqlite::value::mysql_text;

/// Returns the `Level` that `SHOW WARNINGS` reports for a warning code.
pub fn level(code: u16) -> &'static str {
    match code {
        // Mostly "already exists" and "does not exist" conditions for tables, databases and
        // routines.
        1007 | 1008 | 1031 | 1050 | 1060 | 1061 | 1091 | 1051 | 1305 | 1592 | 4092 => "Note",
        _ => "Warning",
    }
}

/// Returns the SQLSTATE of a warning.
pub fn warning_state(code: u16) -> &'static str {
    match code {
        1329 => "02000",
        _ => "01000",
    }
}

/// Error 1205: a lock wait timed out.
pub fn lock_wait_timeout() -> DbError {
    mysql(
        1205,
        "HY000",
        "Lock wait timeout exceeded; try restarting transaction",
    )
}

/// The error for a lock that is not available under `NOWAIT`.
pub fn nowait(flavor: Flavor) -> DbError {
    match flavor.nowait_code() {
        3572 => mysql(
            3572,
            "HY000",
            "Statement aborted because lock(s) could not be acquired immediately and NOWAIT is set.",
        ),
        _ => lock_wait_timeout(),
    }
}

/// Error 1213: the transaction was chosen as a deadlock victim.
pub fn deadlock() -> DbError {
    mysql(
        1213,
        "40001",
        "Deadlock found when trying to get lock; try restarting transaction",
    )
}

/// Error 1467: the wait for `AUTO_INCREMENT` values has ended with `cause`, which is a deadlock or a
/// timeout. The error keeps the class of its cause.
pub fn auto_increment_failed(cause: &DbError) -> DbError {
    let message = "Failed to read auto-increment value from storage engine";
    DbError {
        class: cause.class,
        ..mysql(1467, "HY000", message)
    }
}

/// A deadlock on a user-level lock: error 3058, or 1213 on MariaDB.
pub fn user_lock_deadlock(flavor: Flavor) -> DbError {
    if flavor.is_mariadb() {
        return deadlock();
    }
    mysql(
        3058,
        "HY000",
        "Deadlock found when trying to get user-level lock; try rolling back transaction/releasing \
         locks and restarting lock acquisition.",
    )
}

/// Error 1020: under snapshot isolation, a record is newer than the read view.
pub fn record_changed(table: &str) -> DbError {
    let table = unqualified(table);
    mysql(
        1020,
        "HY000",
        format!(
            "Record has changed since last read in table '{table}'; try restarting transaction"
        ),
    )
}

/// Error 1138: an in-place `ALTER TABLE` has found NULL in a column that it makes `NOT NULL`.
pub(crate) fn invalid_use_of_null() -> DbError {
    mysql(1138, "22004", "Invalid use of NULL value")
}

/// Error 1062: duplicate key.
pub fn duplicate(flavor: Flavor, table: &str, index: &str, key: &str) -> DbError {
    let index = if flavor.is_mariadb() {
        index.to_owned()
    } else {
        format!("{}.{index}", unqualified(table))
    };
    let message = format!("Duplicate entry '{key}' for key '{index}'");
    mysql(1062, "23000", message).with_constraint(index)
}

/// A foreign key violation: error 1452 for a child row, 1451 for a parent row.
pub fn foreign_key(is_child: bool, constraint: &str) -> DbError {
    if is_child {
        mysql(
            1452,
            "23000",
            format!(
                "Cannot add or update a child row: a foreign key constraint fails ({constraint})"
            ),
        )
    } else {
        mysql(
            1451,
            "23000",
            format!(
                "Cannot delete or update a parent row: a foreign key constraint fails ({constraint})"
            ),
        )
    }
}

/// Error 1792: write in a read-only transaction.
pub fn read_only(flavor: Flavor) -> DbError {
    let end = if flavor.is_mariadb() { "" } else { "." };
    mysql(
        1792,
        "25006",
        format!("Cannot execute statement in a READ ONLY transaction{end}"),
    )
}

/// Error 1568: `SET TRANSACTION` inside a transaction.
pub fn transaction_characteristics() -> DbError {
    mysql(
        1568,
        "25001",
        "Transaction characteristics can't be changed while a transaction is in progress",
    )
}

/// Error 1305: the savepoint does not exist.
pub fn no_savepoint(name: &str) -> DbError {
    mysql(1305, "42000", format!("SAVEPOINT {name} does not exist"))
}

/// Error 1317: the query was interrupted.
pub fn interrupted() -> DbError {
    mysql(1317, "70100", "Query execution was interrupted")
}

/// Error 3024 (MySQL) or 1969 (MariaDB): the statement exceeded its time limit.
pub fn statement_timeout(flavor: Flavor) -> DbError {
    if flavor.is_mariadb() {
        let message = "Query execution was interrupted (max_statement_time exceeded)";
        return mysql(1969, "70100", message);
    }
    let message = "Query execution was interrupted, maximum statement execution time exceeded";
    mysql(3024, "HY000", message)
}

/// Error 2006: the session is already closed.
pub fn server_gone() -> DbError {
    mysql(2006, "HY000", "MySQL server has gone away")
}

/// Error 2013: the session was terminated during a statement.
pub fn connection_lost() -> DbError {
    mysql(
        2013,
        "HY000",
        "Lost connection to MySQL server during query",
    )
}

/// Error 1412: the read view is older than the index.
pub fn table_changed() -> DbError {
    mysql(
        1412,
        "HY000",
        "Table definition has changed, please retry transaction",
    )
}

/// Error 3057: invalid user-level lock name.
pub fn wrong_lock_name(name: &str) -> DbError {
    let message = format!(
        "Incorrect user-level lock name '{name}'. The name is empty, NULL, or can not be expressed in the \
         current character-set."
    );
    mysql(3057, "42000", message)
}

/// Error 1193: unknown system variable.
pub fn unknown_variable(name: &str) -> DbError {
    mysql(1193, "HY000", format!("Unknown system variable '{name}'"))
}

/// Error 1229: the variable can only be set with `SET GLOBAL`.
pub fn only_global_variable(name: &str) -> DbError {
    let message =
        format!("Variable '{name}' is a GLOBAL variable and should be set with SET GLOBAL");
    mysql(1229, "HY000", message)
}

/// Error 1238: the variable has no global value.
pub fn only_session_variable(name: &str) -> DbError {
    mysql(
        1238,
        "HY000",
        format!("Variable '{name}' is a SESSION variable"),
    )
}

/// Error 1238: the variable is read-only.
pub fn read_only_variable(name: &str) -> DbError {
    mysql(
        1238,
        "HY000",
        format!("Variable '{name}' is a read only variable"),
    )
}

/// Error 1231: invalid value for a variable.
pub fn wrong_value(name: &str, value: &str) -> DbError {
    mysql(
        1231,
        "42000",
        format!("Variable '{name}' can't be set to the value of '{value}'"),
    )
}

/// Formats a value for an error message.
pub fn display_value(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        other => mysql_text(other).to_string(),
    }
}

/// Error 1192: the statement is not allowed under `LOCK TABLES`.
pub(crate) fn tables_are_locked() -> DbError {
    let message = "Can't execute the given command because you have active locked tables or an active transaction";
    mysql(1192, "HY000", message)
}
