//! Runs the executor against the storage engine, interleaved with the triggers and stored functions
//! that the statement invokes.

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Value};
use rowlock_sql_mysql_sqlite::errors::with_period;
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::plan::TableUse;

use super::handler::{Handler, StatementInfo};
use super::program::CallerContext;
use crate::database::MySql;
use crate::errors;
use crate::lock::mdl::MdlMode;
use crate::session::statement::{Interrupt, PlannedStatement, stop_to_interrupt};
use crate::storage::journal::StatementJournal;

/// The tables that a statement uses, with their metadata lock modes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UsedTables<'t> {
    pub(crate) direct: &'t [(Arc<str>, MdlMode)],
    /// The tables used by the statement's triggers and stored functions.
    pub(crate) via_programs: &'t [(Arc<str>, MdlMode)],
}

impl UsedTables<'_> {
    /// Returns the tables that triggers and stored functions modify.
    fn written(self) -> Vec<Arc<str>> {
        let locks = self.via_programs.iter();
        let written = locks.filter(|(_, mode)| *mode > MdlMode::SharedRead);
        written.map(|(name, _)| Arc::clone(name)).collect()
    }
}

impl MySql {
    /// Runs `body` with an executor over the storage engine. When `body` calls a stored program, it
    /// stops, the program runs, and `body` is replayed from the journal up to that call.
    pub(crate) fn execute<T>(
        &mut self,
        session: SessionId,
        args: &[Value],
        (info, tables): (StatementInfo, UsedTables<'_>),
        journal: &mut StatementJournal,
        mut body: impl FnMut(&mut Executor<'_, Handler<'_>>) -> Result<T, Stop>,
    ) -> Result<T, Interrupt> {
        let dialect = self.store.flavor.dialect();
        let handles_duplicates = info.handles_duplicates
            || (self.store.flavor.programs_inherit_duplicate_handling()
                && journal
                    .caller_context
                    .as_ref()
                    .is_some_and(|c| c.handles_duplicates));
        loop {
            if journal.program.is_some() {
                self.finish_program(session, journal)?;
            }
            if self.store.trx(session).handles_duplicates != handles_duplicates {
                self.store.trx_mut(session).handles_duplicates = handles_duplicates;
            }
            let mut handler = Handler {
                store: &mut self.store,
                journal,
                session,
                args,
                info,
                waiting: None,
                invocation: None,
            };
            let result = body(&mut Executor::new(&mut handler, dialect));
            let waiting = handler.waiting.take();
            let Some(invocation) = handler.invocation.take() else {
                return result.map_err(|stop| stop_to_interrupt(stop, waiting));
            };
            let level = self.store.session(session).level;
            let caller = CallerContext {
                takes_shared_locks: info.takes_shared_locks(
                    level,
                    info.writes,
                    !info.writes && !info.is_query,
                ),
                handles_duplicates,
                is_autocommit_query: info.is_autocommit_query,
                tables: tables
                    .direct
                    .iter()
                    .map(|(name, _)| Arc::clone(name))
                    .collect(),
                written: tables.written(),
                kind: invocation.kind(),
            };
            self.invoke(session, invocation, caller, journal)?;
        }
    }

    /// Checks that a trigger or stored function does not modify a table that the invoking statement
    /// uses (error 1442).
    pub(crate) fn check_tables_in_use(
        &self,
        planned: &PlannedStatement,
        caller: &CallerContext,
    ) -> Result<(), DbError> {
        let changed = planned.plan.tables.iter();
        let mut changed = changed.filter(|(_, table_use)| *table_use == TableUse::Write);
        let Some((table, _)) = changed.find(|(table, _)| caller.tables.contains(&table.name))
        else {
            return Ok(());
        };
        let message = format!(
            "Can't update table '{}' in stored function/trigger because it is already used by \
             statement which invoked this stored function/trigger",
            table.name
        );
        let message = with_period(self.store.flavor.dialect(), &message);
        Err(errors::mysql(1442, "HY000", message))
    }
}
