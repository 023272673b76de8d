//! The simple query protocol, and the `ReadyForQuery` that follows a simple query or a `Sync`.

use std::collections::VecDeque;
use std::sync::Arc;

use pgwire::messages::response::EmptyQueryResponse;
use rowlock_engine::protocol::{ClientRequest, ExtendedAction};
use rowlock_model::{DbError, Dialect, sql_text};

use super::codec::Formats;
use super::extended::{Kind, Statement};
use super::{Answer, Connection, Purpose, untyped_request};

impl Connection {
    pub(super) fn query(&mut self, sql: Arc<str>) {
        self.statements.remove("");
        self.portals.remove("");
        let ranges = sql_text::statements(&sql, Dialect::Postgres);
        let is_local = |range: &std::ops::Range<usize>| match Kind::of(&sql[range.clone()]) {
            Ok(Kind::Ordinary) => self.check_references(&sql[range.clone()]).is_err(),
            Ok(Kind::Deallocate(name)) => self.is_visible_to_sql(&name),
            _ => true,
        };
        if ranges.is_empty() && Kind::is_empty(&sql) {
            self.outbox.send(EmptyQueryResponse::new());
            self.start_script(VecDeque::new());
        } else if ranges.iter().any(is_local) {
            self.start_script(ranges.into_iter().map(|range| sql[range].into()).collect());
        } else {
            self.start_script(VecDeque::new());
            self.submit(ClientRequest::Query(sql), Purpose::Query);
        }
    }

    /// Schedules statements that run in one implicit transaction, followed by `ReadyForQuery`.
    pub(super) fn start_script(&mut self, statements: VecDeque<Arc<str>>) {
        self.script = Some(statements);
    }

    pub(super) fn advance_script(&mut self) {
        match self.script.as_mut().and_then(VecDeque::pop_front) {
            Some(sql) => {
                if let Err(error) = self.run_script_statement(&sql) {
                    self.raise(&error, &sql);
                }
            }
            None if self.needs_sync => {
                let request = untyped_request(ExtendedAction::Sync, "".into(), [], true);
                self.submit(request, Purpose::Sync);
            }
            None => {
                self.script = None;
                if !self.in_block {
                    self.portals.clear();
                    if self.greeting.is_pooled {
                        // The unnamed statement stays on the server connection, which is now released.
                        self.statements.remove("");
                    }
                }
                self.outbox.ready(self.status);
                self.end_group();
            }
        }
    }

    fn run_script_statement(&mut self, sql: &Arc<str>) -> Result<(), DbError> {
        self.check_references(sql)?;
        let statement = Statement::new(Arc::clone(sql), &[])?;
        if !self.execute_special(&statement)? {
            let syncs = self.is_sync_next();
            let request = untyped_request(ExtendedAction::Execute, statement.sql, [], syncs);
            self.submit(request, Purpose::Query);
        }
        Ok(())
    }

    pub(super) fn answer_query(&mut self, answer: &Answer<'_>) -> Result<(), DbError> {
        (0..answer.results.len()).try_for_each(|index| self.send_result(answer, index))
    }

    /// Sends the complete result of one statement in text format.
    pub(super) fn send_result(&mut self, answer: &Answer<'_>, index: usize) -> Result<(), DbError> {
        let Some(result) = answer.results.get(index) else {
            return Ok(());
        };
        self.outbox.notices(&result.notices);
        let count = match answer.columns(index)? {
            Some(columns) => {
                let formats = Formats::default();
                self.outbox.row_description(Some(columns), &formats);
                self.outbox.rows(&result.rows, columns, &formats)?;
                result.rows.len() as u64
            }
            None => result.affected,
        };
        self.outbox.complete(&result.tag, count);
        Ok(())
    }
}
