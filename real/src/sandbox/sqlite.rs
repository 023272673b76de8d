//! The sandbox of SQLite, which runs inside this process.

use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, ffi};

use super::record_denial;

/// The pragmas that name a file or directory, or that affect the whole process.
const DENIED_PRAGMAS: &[&str] = &[
    "data_store_directory",
    "hard_heap_limit",
    "lock_proxy_file",
    "soft_heap_limit",
    "temp_store_directory",
];

/// The functions that load code, or take the address of code.
const DENIED_FUNCTIONS: &[&str] = &["fts3_tokenizer", "load_extension"];

/// Restricts a connection to its own file.
pub(crate) fn confine(connection: &Connection) -> rusqlite::Result<()> {
    // Keeps SQL from corrupting the file, which SQLite would then parse.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
    connection.authorizer(Some(|context: AuthContext<'_>| {
        if is_allowed(&context.action) {
            return Authorization::Allow;
        }
        record_denial();
        Authorization::Deny
    }))
}

fn is_allowed(action: &AuthAction<'_>) -> bool {
    let is_in = |name: &str, names: &[&str]| names.iter().any(|n| name.eq_ignore_ascii_case(n));
    match action {
        // Allow only databases without a file. A plain `VACUUM` needs this, because it attaches a
        // temporary database with an empty name. `VACUUM INTO` attaches its target file, and so is
        // denied.
        AuthAction::Attach { filename } => matches!(*filename, "" | ":memory:"),
        // An `ATTACH` arrives as `Unknown` if its file name is not a literal. The name cannot be
        // checked then, so deny it.
        AuthAction::Unknown { code, .. } => *code != ffi::SQLITE_ATTACH,
        AuthAction::Pragma { pragma_name, .. } => !is_in(pragma_name, DENIED_PRAGMAS),
        AuthAction::Function { function_name } => !is_in(function_name, DENIED_FUNCTIONS),
        _ => true,
    }
}
