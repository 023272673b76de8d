//! Makes the sessions of a PostgreSQL server cache a statement, for [`PlanChoice::Cached`].
//!
//! Preparing a statement does not cache those of the functions and triggers that it runs, so each
//! session executes it in a transaction that it rolls back. A schema change invalidates the cache,
//! so this is repeated before each statement of the schedule.

use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Statement;
use rowlock_model::{DbError, Dialect, ErrorClass, Session, TransactionStatus, sql_text};
use rowlock_scenarios::harness::HarnessError;

use super::plans::ForcedPlans;
use super::{LiveHarness, with_context};
use crate::LiveSession;

/// The commands that can use a cached plan. None of them can end a transaction block.
const COMMANDS: [&str; 11] = [
    "SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH", "VALUES", "TABLE", "CALL", "DO",
    "EXECUTE",
];

/// Returns the statements that undo the effects that outlast a rollback. It returns no row if the
/// session holds advisory locks, which could not be told from new ones.
const CLEANUP: &str = "\
    SELECT concat('SELECT pg_advisory_unlock_all();', (
        SELECT string_agg(format('SELECT setval(%L, %s, %L);',
            format('%I.%I', schemaname, sequencename),
            coalesce(last_value, start_value), last_value IS NOT NULL), '')
        FROM pg_sequences WHERE has_sequence_privilege(format('%I.%I', schemaname, sequencename), 'UPDATE')))
    WHERE NOT EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory')";

/// Starts a transaction that gives up if another session of the schedule is in its way.
const BEGIN: &str = "BEGIN; SET LOCAL lock_timeout = '20ms'; SET LOCAL statement_timeout = '2s'";

impl ForcedPlans {
    /// Notes the parts of `statement` that the sessions must cache.
    pub(super) fn announce(&mut self, statement: &Statement) {
        if !(self.requested).contains(&PlanChoice::Cached(statement.sql.clone())) {
            return;
        }
        let parts = match statement.batch {
            true => sql_text::statements_verbatim(&statement.sql, Dialect::Postgres),
            false => vec![&*statement.sql],
        };
        for sql in parts {
            let command = sql_text::words(sql, Dialect::Postgres).next();
            let is_command = |name: &&str| command.is_some_and(|c| c.eq_ignore_ascii_case(name));
            let part = Statement {
                sql: sql.into(),
                ..statement.clone()
            };
            if COMMANDS.iter().any(is_command) && !self.cached.contains(&part) {
                self.cached.push(part);
            }
        }
    }
}

impl LiveHarness {
    /// Runs the announced statements in each session that is outside a transaction, unless a
    /// statement of the schedule is in flight.
    pub(super) fn cache_statements(&mut self) -> Result<(), HarnessError> {
        let is_running = (self.sessions.iter()).any(|s| s.busy.is_some() || s.split.is_some());
        if self.plans.cached.is_empty() || is_running || self.pooled().is_some() {
            return Ok(());
        }
        for slot in self.sessions.iter_mut().filter(|slot| !slot.disconnected) {
            match (self.runtime).block_on(cache(&mut slot.session, &self.plans.cached)) {
                Err(error) if error.class != ErrorClass::ConnectionLost => {
                    return Err(with_context("cannot cache a statement")(error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

async fn cache(session: &mut LiveSession, statements: &[Statement]) -> Result<(), DbError> {
    // An empty query takes no snapshot.
    if session.batch_execute("").await?.status != TransactionStatus::Idle {
        return Ok(());
    }
    session.batch_execute(BEGIN).await?;
    let cleanup = session.execute(CLEANUP, &[]).await;
    session.batch_execute("ROLLBACK").await?;
    // The query fails if another session has locked a sequence.
    let Some(cleanup) = cleanup.iter().find_map(|result| result.scalar()?.as_str()) else {
        return Ok(());
    };
    for statement in statements {
        if !statement.batch {
            session.keep_prepared(&statement.sql);
        }
        session.batch_execute(BEGIN).await?;
        // A statement that fails while it runs is cached nevertheless.
        let _ = session.execute(&statement.sql, &statement.args).await;
        session.batch_execute("ROLLBACK").await?;
    }
    session
        .batch_execute(&format!("{BEGIN}; {cleanup}"))
        .await?;
    session.batch_execute("COMMIT").await?;
    Ok(())
}
