//! The messages that a transaction pooler answers differently than the server does.
//!
//! The rules are those of PgBouncer 1.24 with its defaults, except that it ignores the startup parameter
//! `extra_float_digits`, without which sqlx and the JDBC driver could not connect. PgBouncer remembers the
//! named prepared statements of each client, and prepares them on any server connection under other names.

use rowlock_engine::pooler::TRACKED_SETTINGS;
use rowlock_model::DbError;

use super::frontend::Frontend;
use super::{Connection, protocol_violation};

/// Fails if the pooler refuses a client that sends these settings when it connects. `kind` describes them
/// in the error message.
pub(super) fn check_startup_settings<'a>(
    mut names: impl Iterator<Item = &'a String>,
    kind: &str,
) -> Result<(), DbError> {
    let is_accepted = |name: &str| name == "extra_float_digits" || TRACKED_SETTINGS.contains(&name);
    match names.find(|name| !is_accepted(&name.to_ascii_lowercase())) {
        Some(name) => Err(protocol_violation(format!("unsupported {kind}: {name}"))),
        None => Ok(()),
    }
}

impl Connection {
    /// Returns the error with which a pooler disconnects the client because of this message, if it does.
    pub(super) fn pooler_refusal(&self, message: &Frontend) -> Option<DbError> {
        if !self.greeting.is_pooled || self.is_skipping {
            return None;
        }
        let (name, must_exist) = match message {
            Frontend::Parse(parse) => (parse.name.as_ref()?, false),
            Frontend::Bind(bind) => (bind.statement_name.as_ref()?, true),
            Frontend::DescribeStatement(name) => (name, true),
            _ => return None,
        };
        if name.is_empty() || self.statements.contains_key(name) == must_exist {
            None
        } else if must_exist {
            Some(protocol_violation("prepared statement did not exist"))
        } else {
            Some(protocol_violation(
                "prepared statement name is already in use",
            ))
        }
    }

    /// Returns whether SQL such as `DEALLOCATE name` refers to a statement that a `Parse` message has
    /// created. Behind a pooler it never does, because the server knows that statement by another name.
    pub(super) fn is_visible_to_sql(&self, name: &str) -> bool {
        !self.greeting.is_pooled && self.statements.contains_key(name)
    }
}
