//! What the text of a request says about its statements. A worker sends the same few texts for
//! every job, so each is analyzed once.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rowlock_codec::command::{command_tag, has_command, leading_tokens, tokens};
use rowlock_model::{DbError, Dialect, sql_text};

use super::timer::Timer;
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

/// How often the time limit of a request can double.
const MAX_DOUBLINGS: u32 = 6;

/// The text of a request, and its statements.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) sql: Arc<str>,
    pub(super) commands: Vec<Command>,
    dialect: Dialect,
    /// How often in a row this request has got no reply in time.
    timeouts: AtomicU32,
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
            dialect,
            timeouts: AtomicU32::new(0),
        }
    }

    /// Awaits `request`, which sends this script, and gives up if there is a `limit` and it passes.
    ///
    /// A server that is only slow, or that waits for a migration's lock, looks like one that has
    /// vanished. The limit therefore doubles with each timeout in a row. A slow statement then
    /// succeeds in the end, and abandoned ones do not pile up on the server.
    pub(super) async fn within<T>(
        &self,
        limit: Option<Duration>,
        timer: &mut Timer,
        request: impl Future<Output = T>,
    ) -> Result<T, DbError> {
        // SQLite cannot vanish, and has its own limit on waits for a lock.
        let Some(limit) = limit.filter(|_| self.dialect != Dialect::Sqlite) else {
            return Ok(request.await);
        };
        let timeouts = self.timeouts.load(Ordering::Relaxed).min(MAX_DOUBLINGS);
        let limit = limit.saturating_mul(1 << timeouts);
        let result = timer.timeout(limit, request).await;
        let timeouts = if result.is_some() { 0 } else { timeouts + 1 };
        self.timeouts.store(timeouts, Ordering::Relaxed);
        result.ok_or_else(|| {
            DbError::connection_lost(format!("the server has not answered within {limit:?}"))
        })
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
    fn the_limit_doubles_with_each_timeout_in_a_row_up_to_a_maximum() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().build().unwrap();
        let script = Script::new("SELECT 1", Dialect::Postgres);
        let limit = Some(Duration::from_micros(1));
        let expect_timeout = |micros: u32| {
            let mut timer = Timer::default();
            let request = script.within(limit, &mut timer, std::future::pending::<()>());
            let message = format!("the server has not answered within {micros}µs");
            assert_eq!(
                runtime.block_on(request),
                Err(DbError::connection_lost(message))
            );
        };
        [1, 2, 4, 8, 16, 32, 64, 64]
            .into_iter()
            .for_each(expect_timeout);
        assert_eq!(
            runtime.block_on(script.within(limit, &mut Timer::default(), async { 7 })),
            Ok(7)
        );
        expect_timeout(1);
    }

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
