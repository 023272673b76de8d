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

/// Returns the statement that undoes the effects that outlast a rollback. It returns no row if the
/// session holds advisory locks, which could not be told from new ones.
const CLEANUP: &str = "\
    SELECT concat('VALUES (pg_advisory_unlock_all()::text)', (
        SELECT string_agg(format(', (setval(%L, %s, %L)::text)',
            format('%I.%I', schemaname, sequencename),
            coalesce(last_value, start_value), last_value IS NOT NULL), '')
        FROM pg_sequences WHERE has_sequence_privilege(format('%I.%I', schemaname, sequencename), 'UPDATE')))
    WHERE NOT EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory')";

/// Makes a transaction give up if another session of the schedule is in its way.
const TIMEOUTS: &str =
    "SELECT set_config('lock_timeout', '20ms', true), set_config('statement_timeout', '2s', true)";

/// Returns the parts of `statement` that the sessions must cache under these plans.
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
    /// Notes the parts of `statement` that the sessions must cache.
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
    /// Runs the announced statements in each session that is outside a transaction, unless a
    /// statement of the schedule is in flight.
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
                    return Err(with_context("cannot cache a statement")(error));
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

/// Runs statements without a lasting effect. `execute` runs one in a session that is idle.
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
