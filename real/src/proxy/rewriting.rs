//! Changes the requests of a connection on their way to the server, in order to try a fix.
//!
//! An added statement is a request of its own, so the search schedules it like any other. The client
//! does not get its replies. If it conflicts with another transaction on PostgreSQL, the client gets
//! that error in reply to its own statement, as it does on a simulator.

use rowlock_model::rewrite::Rewriter;
use rowlock_model::schedule::{Statement, StatementKind};
use rowlock_model::{Dialect, ErrorClass, TransactionStatus, Value};

use super::Halt;
use super::connection::{Connection, Running};
use super::execution::Execution;
use super::request::{Request, RequestEnd};
use crate::client::mysql::{COM_QUERY, COM_STMT_PREPARE, command, interpolate};
use crate::postgres::frontend::{c_string, close_statement, encode_extended, frame};
use crate::postgres::message::{self, Message, Reader};

/// The name under which a statement that a fix adds is prepared on PostgreSQL.
const ADDED_STATEMENT: &str = "rowlock_fix";

/// Returns PostgreSQL's `messages` with the text of each `Query` and `Parse` passed through `replace`.
pub(crate) fn replace_sql(messages: &[u8], replace: impl Fn(&str) -> Option<String>) -> Vec<u8> {
    let mut reader = Reader(messages);
    let mut bytes = Vec::new();
    while let [kind] = *reader.take(1) {
        let length = (reader.u32() as usize).saturating_sub(4);
        let whole = reader.take(length);
        let mut body = Reader(whole);
        if kind == b'P' {
            body.text();
        }
        let name = &whole[..whole.len() - body.0.len()];
        let new = matches!(kind, b'P' | b'Q').then(|| replace(body.text()));
        bytes.extend(match new.flatten() {
            Some(sql) => frame(kind, &[name, &c_string(&sql), body.0].concat()),
            None => frame(kind, whole),
        });
    }
    bytes
}

impl Connection {
    /// Returns the dialect of the wire protocol, which is [`Dialect::MySql`] for MariaDB too.
    pub(super) fn dialect(&self) -> Dialect {
        match self.mysql {
            Some(_) => Dialect::MySql,
            None => Dialect::Postgres,
        }
    }

    /// Queues a statement that the client has not sent, but that a candidate fix adds, such as
    /// `BEGIN`. It runs before the client's next request, and the client does not get its replies.
    fn queue_added(&mut self, sql: &str) -> Result<(), Halt> {
        let (bytes, end) = match self.mysql {
            Some(_) => (command(COM_QUERY, sql), RequestEnd::Query),
            // A simple query would destroy the unnamed prepared statement.
            None => {
                let bytes = encode_extended(ADDED_STATEMENT, sql, &[]).map_err(Halt::invalid)?;
                // The server has not closed the previous added statement if that has failed.
                let bytes = [close_statement(ADDED_STATEMENT), bytes].concat();
                (bytes, RequestEnd::Sync)
            }
        };
        self.queued.push_back(Request {
            bytes,
            end,
            statement: Some(Statement::new(sql, Vec::new())),
            is_added: true,
            is_rewritten: true,
            ..Request::default()
        });
        Ok(())
    }

    /// Passes the error of an added statement on to the client's request that follows it. Returns the
    /// message that replaces `received`, if that is the error of such a request.
    pub(super) fn relay_added_error(&mut self, received: &Message) -> Option<Message> {
        let running = self.running.as_mut();
        let running = running.filter(|_| received.kind == message::ERROR)?;
        if !running.request.is_added {
            return running.request.added_error.take();
        }
        let next = self.queued.iter_mut().find(|request| !request.is_added)?;
        next.added_error.get_or_insert_with(|| received.clone());
        None
    }

    /// Applies a candidate fix (`rewriter`) to a request of the client. This queues the statements
    /// that the fix adds before the request, and then the request itself, with its SQL changed if
    /// the fix requires that. If the client is a script, `step` has the names of its process group
    /// and of its step.
    fn queue_rewritten(
        &mut self,
        mut request: Request,
        rewriter: &dyn Rewriter,
        step: Option<(&str, &str)>,
    ) -> Result<(), Halt> {
        let dialect = self.dialect();
        let text_of = |sql: &str| rewriter.rewrite(step, sql, &[])?.sql;
        let mut new: Option<String> = None;
        let mut args: &[Value] = &[];
        let mut is_withheld = false;
        let statement = request.statement.clone();
        if let Some(statement) = statement.as_ref().filter(|s| s.kind == StatementKind::Sql) {
            let rewrite = rewriter.rewrite(step, &statement.sql, &statement.args);
            let plan = self
                .transaction
                .plan(&statement.sql, rewrite.unwrap_or_default(), dialect);
            let boundaries = plan.end.into_iter().chain(plan.begin);
            for sql in boundaries.chain(plan.before.iter().map(String::as_str)) {
                self.queue_added(sql)?;
            }
            if plan.begin.is_some() {
                self.transaction.begin_added();
            }
            self.transaction.advance(&statement.sql, dialect);
            // The client expects the reply of a `COMMIT`, but the fix has replaced that statement
            // in order to keep its transaction open. Replace the text only in a simple query or an
            // unnamed statement, because a named statement would keep the new text for later
            // executions. In that case the `COMMIT` really runs, and releases the lock.
            is_withheld = plan.tag == Some("COMMIT")
                && matches!(request.bytes[..], [b'Q', ..] | [b'P', _, _, _, _, 0, ..]);
            // On PostgreSQL, the client's `BEGIN` need not be replaced inside an added transaction,
            // because a second `BEGIN` only causes a warning.
            new = plan
                .sql
                .filter(|_| plan.tag.is_none() || is_withheld || dialect != Dialect::Postgres);
            args = &statement.args;
        }
        let replaced = match (dialect, request.bytes.get(4)) {
            (Dialect::Postgres, _) if is_withheld => {
                Some(replace_sql(&request.bytes, |_| new.clone()))
            }
            (Dialect::Postgres, _) => Some(replace_sql(&request.bytes, text_of)),
            (_, Some(&COM_QUERY)) => {
                let sql = new.as_deref().map(|sql| interpolate(sql, args));
                let sql = sql.transpose().map_err(Halt::invalid)?;
                sql.map(|sql| command(COM_QUERY, &sql))
            }
            (_, Some(&COM_STMT_PREPARE)) => request
                .analyzes
                .as_deref()
                .and_then(text_of)
                .map(|sql| command(COM_STMT_PREPARE, &sql)),
            _ => None,
        };
        request.bytes = replaced.unwrap_or(request.bytes);
        // Store the rewritten text, because the search derives the tables and locks that a
        // statement uses from it.
        if let (Some(statement), Some(sql)) = (&mut request.statement, new) {
            statement.sql = sql.into();
        }
        request.is_rewritten = true;
        self.queued.push_back(request);
        Ok(())
    }
}

impl Execution<'_> {
    /// If the run tries a candidate fix, makes the connection `at` hold the next request to send
    /// with that fix applied. This is either a statement that the fix adds, or the client's request
    /// after rewriting. No request may be running on the connection.
    pub(crate) fn rewrite_held(&mut self, at: usize) -> Result<(), Halt> {
        let Some(rewriter) = &self.policy.rewriter else {
            return Ok(());
        };
        let connection = &mut self.connections[at];
        let member = &self.members[connection.process];
        if let Some(request) = connection.held.take_if(|request| !request.is_rewritten) {
            let step = member.step_name();
            let step = step.as_deref().map(|step| (&*member.group, step));
            connection.queue_rewritten(request, &**rewriter, step)?;
        }
        if connection.held.is_some() {
            return Ok(());
        }
        if connection.queued.is_empty()
            && (std::mem::take(&mut connection.has_finished) || connection.is_orphan)
            && let Some(sql) = connection.transaction.end_added()
        {
            connection.queue_added(sql)?;
        }
        connection.held = connection.queued.pop_front();
        Ok(())
    }

    /// Updates the tracked transaction state after a request has completed, if the run tries a
    /// candidate fix.
    ///
    /// Fails if the request is a statement that the fix has added, and it has failed with an error that
    /// does not [reach the client](Connection::relay_added_error). The client could not handle that
    /// error, so the run cannot continue.
    pub(crate) fn complete_rewritten(&mut self, at: usize, running: &Running) -> Result<(), Halt> {
        let (Some(rewriter), connection) = (&self.policy.rewriter, &mut self.connections[at])
        else {
            return Ok(());
        };
        let error = running.result.error.as_ref();
        // In an aborted transaction, the client's own statement is certain to fail too.
        let is_relayed = running.result.status == TransactionStatus::Failed
            && connection
                .queued
                .iter()
                .any(|next| next.added_error.is_some())
            && error.is_some_and(|error| {
                matches!(
                    error.class,
                    ErrorClass::Serialization | ErrorClass::Deadlock
                )
            });
        if let Some(error) = error.filter(|_| running.request.is_added && !is_relayed) {
            return Err(Halt::invalid(format!(
                "a statement of the fix failed: {error}"
            )));
        }
        if error.is_some_and(|error| rewriter.excuses(error)) {
            self.members[connection.process].allow_failure();
        }
        if error.is_some() || running.request.statement.is_some() {
            connection.transaction.complete(error);
        }
        Ok(())
    }
}
