//! Makes the sessions of a PostgreSQL server cache a statement, for [`PlanChoice::Cached`].
//!
//! Preparing a statement does not cache those of the functions and triggers that it runs, so each
//! session executes it in a transaction that it rolls back. A schema change invalidates the cache,
//! so this is repeated before each step until the statement has been sent for the last time.

use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Statement;
use rowlock_model::{
    DbError, Dialect, ErrorClass, QueryResult, Session, TransactionStatus, Value, sql_text,
};
use rowlock_scenarios::harness::HarnessError;

use super::plans::ForcedPlans;
use super::{LiveHarness, with_context};
use crate::LiveSession;

/// The commands that can use a cached plan. None of them can end a transaction block.
const COMMANDS: [&str; 11] = [
    "SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "VALUES", "TABLE", "CALL", "DO",
    "EXECUTE",
];

/// A query that returns a cleanup statement. That statement undoes the effects that a rollback does
/// not: it resets the sequences to their current values, and releases all advisory locks. The query
/// returns no row if the session already holds advisory locks, because the cleanup would release
/// those too.
const CLEANUP: &str = "\
    SELECT concat('VALUES (pg_advisory_unlock_all()::text)', (
        SELECT string_agg(format(', (setval(%L, %s, %L)::text)',
            format('%I.%I', schemaname, sequencename),
            coalesce(last_value, start_value), last_value IS NOT NULL), '')
        FROM pg_sequences WHERE has_sequence_privilege(format('%I.%I', schemaname, sequencename), 'UPDATE')))
    WHERE NOT EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory')";

/// Sets short timeouts for the current transaction, so that it fails quickly if another session of
/// the schedule blocks it.
const TIMEOUTS: &str =
    "SELECT set_config('lock_timeout', '20ms', true), set_config('statement_timeout', '2s', true)";

/// Returns the statements whose plans the sessions must cache in advance, if `plans` asks for
/// `statement` to run with a cached plan. If `statement` is a script, it is split into single
/// statements. Only commands that can use a cached plan are returned.
pub(crate) fn cacheable_parts(statement: &Statement, plans: &[PlanChoice]) -> Vec<Statement> {
    if !plans.contains(&PlanChoice::Cached(statement.sql.clone())) {
        return Vec::new();
    }
    let mut parts = if statement.batch {
        sql_text::statements_verbatim(&statement.sql, Dialect::Postgres)
    } else {
        vec![&*statement.sql]
    };
    parts.retain(|sql| {
        let command = sql_text::words(sql, Dialect::Postgres).next();
        command.is_some_and(|command| COMMANDS.iter().any(|c| c.eq_ignore_ascii_case(command)))
    });
    let part = |sql: &str| Statement {
        sql: sql.into(),
        ..statement.clone()
    };
    parts.into_iter().map(part).collect()
}

impl ForcedPlans {
    /// Declares that the run will send `statement`. If it is to run with a cached plan, this
    /// records the statements that every session must cache in advance.
    pub(super) fn announce(&mut self, statement: &Statement) {
        let parts = cacheable_parts(statement, &self.requested);
        self.announced += usize::from(!parts.is_empty());
        for part in parts {
            if !self.cached.contains(&part) {
                self.cached.push(part);
            }
        }
    }
}

impl LiveHarness {
    /// Makes each session that is outside a transaction cache the plans that the run needs, by
    /// executing the declared statements and rolling them back. Does nothing while a statement of
    /// the schedule is in flight, behind a pooler, or once no statement that needs a cached plan
    /// remains to be sent.
    pub(super) fn cache_statements(&mut self) -> Result<(), HarnessError> {
        let is_running = self
            .sessions
            .iter()
            .any(|s| s.busy.is_some() || s.split.is_some());
        if self.plans.unsent == 0 || is_running || self.pooled().is_some() {
            return Ok(());
        }
        for slot in self.sessions.iter_mut().filter(|slot| !slot.disconnected) {
            match self
                .runtime
                .block_on(cache_in_session(&mut slot.session, &self.plans.cached))
            {
                Err(error) if error.class != ErrorClass::ConnectionLost => {
                    return Err(with_context("cannot make the server cache a query plan")(
                        error,
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

async fn cache_in_session(
    session: &mut LiveSession,
    statements: &[Statement],
) -> Result<(), DbError> {
    // An empty query takes no snapshot.
    if session.batch_execute("").await?.status != TransactionStatus::Idle {
        return Ok(());
    }
    for statement in statements.iter().filter(|statement| !statement.batch) {
        session.keep_prepared(&statement.sql);
    }
    let execute = async |sql: &str, args: &[Value]| session.execute(sql, args).await;
    cache(execute, statements).await
}

/// Executes each of `statements` and undoes its effects, so that the session caches their plans.
/// `execute` runs one SQL statement in that session, which must be idle.
pub(crate) async fn cache(
    mut execute: impl AsyncFnMut(&str, &[Value]) -> Result<QueryResult, DbError>,
    statements: &[Statement],
) -> Result<(), DbError> {
    let mut roll_back = async |sql: &str, args: &[Value]| {
        execute("BEGIN", &[]).await?;
        execute(TIMEOUTS, &[]).await?;
        let result = execute(sql, args).await;
        execute("ROLLBACK", &[]).await.map(|_| result.ok())
    };
    // The query fails if another session has locked a sequence.
    let cleanup = roll_back(CLEANUP, &[]).await?;
    let Some(cleanup) = cleanup.iter().find_map(|result| result.scalar()?.as_str()) else {
        return Ok(());
    };
    for statement in statements {
        // A statement that fails while it runs is cached nevertheless.
        roll_back(&statement.sql, &statement.args).await?;
    }
    roll_back(cleanup, &[]).await.map(drop)
}
