//! Running a statement over the rows, and the programs that it needs in between.

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Value};

use super::handler::{Facts, Handler};
use super::program::Within;
use crate::database::InnoDb;
use crate::errors;
use crate::lock::mdl::MetaMode;
use crate::session::statement::{Halt, Planned, halt};
use crate::storage::journal::Run;
use rowlock_sql_mysql_sqlite::errors::sentence;
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::plan::TableUse;

/// The tables that a statement uses, and how they are locked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tables<'t> {
    pub(crate) own: &'t [(Arc<str>, MetaMode)],
    /// Those of its triggers and functions.
    pub(crate) of_programs: &'t [(Arc<str>, MetaMode)],
}

impl Tables<'_> {
    /// The tables that triggers and functions change.
    fn written(self) -> Vec<Arc<str>> {
        let locks = self.of_programs.iter();
        let written = locks.filter(|(_, mode)| *mode > MetaMode::SharedRead);
        written.map(|(name, _)| Arc::clone(name)).collect()
    }
}

impl InnoDb {
    /// Runs something over the rows of the engine. Programs that it needs run in between: it stops where it
    /// calls one, and is run again up to there.
    pub(crate) fn execute<T>(
        &mut self,
        session: SessionId,
        args: &[Value],
        (facts, tables): (Facts, Tables<'_>),
        run: &mut Run,
        mut body: impl FnMut(&mut Executor<'_, Handler<'_>>) -> Result<T, Stop>,
    ) -> Result<T, Halt> {
        let dialect = self.store.flavour.dialect();
        loop {
            if run.inner.is_some() {
                self.finish_program(session, run)?;
            }
            if self.store.trx(session).duplicates != facts.duplicates {
                self.store.trx_mut(session).duplicates = facts.duplicates;
            }
            let mut handler = Handler {
                store: &mut self.store,
                run,
                session,
                args,
                facts,
                waiting: None,
                invocation: None,
            };
            let result = body(&mut Executor::new(&mut handler, dialect));
            let waiting = handler.waiting.take();
            let Some(invocation) = handler.invocation.take() else {
                return result.map_err(|stop| halt(stop, waiting));
            };
            let level = self.store.session(session).level;
            let within = Within {
                shares: facts.shares(level, facts.writes, !facts.writes && !facts.queries),
                alone: facts.alone,
                tables: tables
                    .own
                    .iter()
                    .map(|(name, _)| Arc::clone(name))
                    .collect(),
                written: tables.written(),
                kind: invocation.kind(),
            };
            self.invoke(session, invocation, within, run)?;
        }
    }

    /// A trigger or function may not change a table that the statement around it uses.
    pub(crate) fn check_tables_in_use(
        &self,
        planned: &Planned,
        within: &Within,
    ) -> Result<(), DbError> {
        let changed = planned.plan.tables.iter();
        let mut changed = changed.filter(|(_, what)| *what == TableUse::Write);
        let Some((table, _)) = changed.find(|(table, _)| within.tables.contains(&table.name))
        else {
            return Ok(());
        };
        let message = format!(
            "Can't update table '{}' in stored function/trigger because it is already used by \
             statement which invoked this stored function/trigger",
            table.name
        );
        let message = sentence(self.store.flavour.dialect(), &message);
        Err(errors::mysql(1442, "HY000", message))
    }
}
