//! What the text of a request says about its statements. A worker sends the same few texts for
//! every job, so each is analyzed once.

use std::collections::HashMap;
use std::sync::Arc;

use rowlock_codec::command::{command_tag, has_command, leading_tokens, tokens};
use rowlock_model::{Dialect, sql_text};

use crate::sync::Lock;

/// The functions that acquire a lock for the rest of the session.
const SESSION_LOCKS: [&str; 5] = [
    "get_lock",
    "pg_advisory_lock",
    "pg_advisory_lock_shared",
    "pg_try_advisory_lock",
    "pg_try_advisory_lock_shared",
];

/// The limits of a [`ScriptCache`], for programs that put their values into the SQL text.
const MAX_CACHED_SCRIPTS: usize = 256;
const MAX_CACHED_SCRIPT_BYTES: usize = 16 * 1024;

/// The text of a request, and its statements.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) sql: Arc<str>,
    pub(super) commands: Vec<Command>,
}

impl Script {
    pub(super) fn new(sql: &str, dialect: Dialect) -> Script {
        let commands = sql_text::statements_verbatim(sql, dialect)
            .into_iter()
            .filter(|statement| has_command(statement, dialect))
            .map(|statement| Command::new(statement, dialect));
        Script {
            sql: sql.into(),
            commands: commands.collect(),
        }
    }
}

/// The properties of one statement that matter to a session.
#[derive(Debug)]
pub(super) struct Command {
    /// The first words, in uppercase. They suffice to recognize any transaction control.
    pub(super) words: Vec<String>,
    pub(super) tag: Arc<str>,
    pub(super) takes_session_lock: bool,
    /// Whether the statement mentions a function or a view that can change a setting.
    pub(super) changes_setting: bool,
    /// Whether the statement is a `SELECT` with `SKIP LOCKED`.
    pub(super) is_claim: bool,
}

impl Command {
    pub(super) fn new(sql: &str, dialect: Dialect) -> Command {
        let tag = command_tag(sql, dialect);
        let tokens = Vec::from_iter(tokens(sql, dialect));
        let has = |name: &str| tokens.iter().any(|token| token.eq_ignore_ascii_case(name));
        Command {
            words: leading_tokens(sql, dialect, 5),
            takes_session_lock: SESSION_LOCKS.into_iter().any(has),
            changes_setting: has("set_config") || has("pg_settings"),
            is_claim: &*tag == "SELECT" && has("SKIP") && has("LOCKED"),
            tag,
        }
    }
}

/// The scripts that the sessions of one host have sent. Clones share the same entries.
#[derive(Clone, Debug, Default)]
pub(super) struct ScriptCache(Arc<Lock<HashMap<Arc<str>, Arc<Script>>>>);

impl ScriptCache {
    pub(super) fn get(&self, sql: &str, dialect: Dialect) -> Arc<Script> {
        if let Some(script) = self.0.with(|scripts| scripts.get(sql).cloned()) {
            return script;
        }
        let script = Arc::new(Script::new(sql, dialect));
        if sql.len() <= MAX_CACHED_SCRIPT_BYTES {
            self.0.with(|scripts| {
                if scripts.len() == MAX_CACHED_SCRIPTS {
                    scripts.clear();
                }
                scripts.insert(Arc::clone(&script.sql), Arc::clone(&script));
            });
        }
        script
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_reuses_scripts_and_stays_bounded() {
        let cache = ScriptCache::default();
        for number in 0..2 * MAX_CACHED_SCRIPTS {
            let get = || cache.get(&format!("SELECT {number}"), Dialect::Postgres);
            assert!(Arc::ptr_eq(&get(), &get()));
            assert!(cache.0.with(|scripts| scripts.len()) <= MAX_CACHED_SCRIPTS);
        }
    }
}
