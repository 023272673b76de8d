//! The sandbox of MySQL and MariaDB, in which `root` has lost its administrative privileges.
//!
//! It has neither `FILE` nor `SUPER`, and cannot change the `mysql` schema, manage accounts or name
//! another account as a definer. It keeps its name because dumps and the simulator use it.

use std::borrow::Cow;

use rowlock_model::{DbError, Dialect};

use super::{Cursor, Secret, record_denial, replace_statements, sql_list};
use crate::server::Flavor;

/// The variables that may be set globally, or as options of the server. None of them names a file.
const VARIABLES: &[&str] = &[
    "autocommit",
    "collation_connection",
    "completion_type",
    "div_precision_increment",
    "enforce_gtid_consistency",
    "event_scheduler",
    "foreign_key_checks",
    "group_concat_max_len",
    "gtid_mode",
    "idle_readonly_transaction_timeout",
    "idle_transaction_timeout",
    "idle_write_transaction_timeout",
    "innodb_autoinc_lock_mode",
    "innodb_deadlock_detect",
    "innodb_flush_log_at_trx_commit",
    "innodb_lock_wait_timeout",
    "innodb_print_all_deadlocks",
    "innodb_rollback_on_timeout",
    "innodb_snapshot_isolation",
    "innodb_stats_auto_recalc",
    "innodb_stats_persistent",
    "innodb_status_output",
    "innodb_status_output_locks",
    "innodb_table_locks",
    "lock_wait_timeout",
    "max_allowed_packet",
    "max_connections",
    "max_execution_time",
    "max_statement_time",
    "read_only",
    "sql_mode",
    "time_zone",
    "transaction_isolation",
    "transaction_read_only",
    "tx_isolation",
    "tx_read_only",
    "wait_timeout",
];

/// The errors for a missing privilege, and for a feature that a server option has disabled.
const DENIALS: &[&str] = &[
    "1044", "1045", "1142", "1148", "1227", "1290", "1370", "1410", "3948", "4166",
];

/// Returns the statements that create the sandbox, to be run by `root`.
pub(crate) fn statements(flavor: Flavor, secret: &Secret) -> Vec<String> {
    // Nobody logs in as the administrator. The account exists only as the `DEFINER` of a procedure,
    // so its password can be random.
    let password = match flavor {
        Flavor::MySql => "RANDOM PASSWORD".to_owned(),
        // The random secret is used as the password's hash, so the password itself is unknown.
        Flavor::MariaDb => format!("PASSWORD '*{}'", secret.expose()),
    };
    let admin =
        format!("CREATE USER rowlock_admin@localhost IDENTIFIED BY {password} ACCOUNT LOCK");
    let variables = sql_list(VARIABLES);
    // The last privilege of each list allows `SET sql_log_bin`.
    let privileges = match flavor {
        Flavor::MySql => "XA_RECOVER_ADMIN, SESSION_VARIABLES_ADMIN",
        Flavor::MariaDb => "BINLOG ADMIN",
    };
    let set_global = format!(
        "CREATE DEFINER = rowlock_admin@localhost PROCEDURE mysql.rowlock_set_global(
            name VARBINARY(64), value TEXT CHARACTER SET ascii)
        BEGIN
            IF name IS NULL OR name NOT IN ({variables}) OR value REGEXP '[^-+:,./ _A-Za-z0-9]' THEN
                SIGNAL SQLSTATE '42000' SET MYSQL_ERRNO = 1227, MESSAGE_TEXT = 'Access denied';
            END IF;
            SET @rowlock_sql = CONCAT('SET GLOBAL ', CONVERT(name USING ascii), ' = ', CASE
                WHEN value IS NULL THEN 'DEFAULT'
                WHEN value REGEXP '^-?[0-9.]+$' THEN value
                ELSE QUOTE(value) END);
            PREPARE rowlock_statement FROM @rowlock_sql;
            EXECUTE rowlock_statement;
        END"
    );
    let global =
        format!("GRANT PROCESS, RELOAD, SHOW DATABASES, {privileges} ON *.* TO sandbox@localhost");
    [
        admin.as_str(),
        "GRANT SUPER, EXECUTE ON *.* TO rowlock_admin@localhost",
        &set_global,
        "CREATE USER sandbox@localhost",
        &global,
        // The most specific grant for a database replaces the others.
        "GRANT ALL ON `%`.* TO sandbox@localhost",
        "GRANT SELECT, EXECUTE ON mysql.* TO sandbox@localhost",
        "GRANT SELECT, EXECUTE ON sys.* TO sandbox@localhost",
        // MariaDB accepts `#mysql50#mysql` as another name for the directory of `mysql`.
        "GRANT SELECT ON `#%`.* TO sandbox@localhost",
        // This session keeps its privileges until it ends.
        "DROP USER IF EXISTS root@localhost, root@'127.0.0.1', root@'::1', mysql@localhost",
        // MariaDB has another `root`, named after the machine.
        "SET @drop = CONCAT('DROP USER IF EXISTS root@', QUOTE(@@hostname))",
        "PREPARE drop_root FROM @drop; EXECUTE drop_root",
        "RENAME USER sandbox@localhost TO root@localhost",
    ]
    .map(str::to_owned)
    .into()
}

/// Sets the flag that `sandbox_has_denied` returns if the sandbox may have caused `error`, as with
/// a missing privilege.
pub(crate) fn observe(error: &DbError) {
    if DENIALS.contains(&&*error.code) {
        record_denial();
    }
}

/// Returns whether a server option, such as `--loose-innodb-lock-wait-timeout=1`, is harmless.
pub(crate) fn allows_option(option: &str) -> bool {
    let name = option.split('=').next().unwrap_or(option).replace('-', "_");
    let name = name.strip_prefix("__loose_").or(name.strip_prefix("__"));
    name.is_some_and(|name| VARIABLES.contains(&name))
}

/// Rewrites each `SET GLOBAL` of one harmless variable as a call of a privileged procedure.
pub(crate) fn delegate(sql: &str, dialect: Dialect) -> Cow<'_, str> {
    replace_statements(sql, dialect, |cursor| {
        if !cursor.eat("SET GLOBAL") && !cursor.eat("SET @ @ GLOBAL .") {
            return None;
        }
        let (name, value) = if cursor.eat("TRANSACTION") {
            transaction_characteristic(cursor)?
        } else {
            assignment(cursor)?
        };
        Some(format!("CALL mysql.rowlock_set_global('{name}', {value})"))
    })
}

/// Parses the `name = value` of a `SET GLOBAL` statement. Returns the name, and the value as an SQL
/// argument for the privileged procedure that sets the variable. Returns `None` if the sandbox does
/// not allow that variable, or if there are several assignments.
fn assignment(cursor: &mut Cursor<'_>) -> Option<(String, String)> {
    let name = cursor.next()?.to_ascii_lowercase();
    if !VARIABLES.contains(&&*name) || !(cursor.eat("=") || cursor.eat(": =")) {
        return None;
    }
    let start = cursor.at;
    let tokens: Vec<&str> = cursor.collect();
    let mut depth = 0;
    for token in &tokens {
        depth += i32::from(*token == "(") - i32::from(*token == ")");
        if depth == 0 && *token == "," {
            return None;
        }
    }
    let is_any = |word: &str, of: &[&str]| of.iter().any(|w| word.eq_ignore_ascii_case(w));
    let value = match tokens[..] {
        [word] if is_any(word, &["DEFAULT"]) => "NULL".to_owned(),
        [word] if word.starts_with(char::is_alphabetic) && !is_any(word, &["TRUE", "FALSE"]) => {
            format!("'{word}'")
        }
        _ => cursor.sql[start..cursor.at].to_owned(),
    };
    Some((name, value))
}

/// Parses the rest of `SET GLOBAL TRANSACTION`, and returns the equivalent assignment.
fn transaction_characteristic(cursor: &mut Cursor<'_>) -> Option<(String, String)> {
    let (name, value) = if cursor.eat("ISOLATION LEVEL") {
        let level: Vec<&str> = cursor.take(2).collect();
        ("isolation", format!("'{}'", level.join("-")))
    } else if cursor.eat("READ ONLY") {
        ("read_only", "1".to_owned())
    } else if cursor.eat("READ WRITE") {
        ("read_only", "0".to_owned())
    } else {
        return None;
    };
    // MariaDB has the longer names only from version 11.1.
    let prefix = match cursor.dialect {
        Dialect::MariaDb => "tx",
        _ => "transaction",
    };
    cursor
        .next()
        .is_none()
        .then(|| (format!("{prefix}_{name}"), value))
}
