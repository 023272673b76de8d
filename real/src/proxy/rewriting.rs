//! Changes the requests of a connection on their way to the server, in order to try a fix.
//!
//! An added statement is a request of its own, so the search schedules it like any other. The client
//! does not get its replies.

use rowlock_model::rewrite::Rewriter;
use rowlock_model::schedule::{Statement, StatementKind};
use rowlock_model::{Dialect, Value};

use super::Halt;
use super::connection::{Connection, Running};
use super::execution::Execution;
use super::request::{Request, RequestEnd};
use crate::client::mysql::{COM_QUERY, COM_STMT_PREPARE, command, interpolate};
use crate::postgres::frontend::{c_string, encode_extended, frame};
use crate::postgres::message::Reader;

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

    /// Appends a statement that the client has not sent to the requests that precede its next one.
    fn queue_added(&mut self, sql: &str) -> Result<(), Halt> {
        let (bytes, end) = match self.mysql {
            Some(_) => (command(COM_QUERY, sql), RequestEnd::Query),
            // A simple query would destroy the unnamed prepared statement.
            None => {
                let bytes = encode_extended("rowlock_fix", sql, &[]);
                (bytes.map_err(Halt::invalid)?, RequestEnd::Sync)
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

    /// Queues a request of the client with its change, after the statements that the change adds.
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
            // A named statement would keep its new text. The commit then releases the lock.
            is_withheld = plan.tag == Some("COMMIT")
                && matches!(request.bytes[..], [b'Q', ..] | [b'P', _, _, _, _, 0, ..]);
            // On PostgreSQL, a second `BEGIN` only causes a warning.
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
        // The footprint must be that of the text which the server runs.
        if let (Some(statement), Some(sql)) = (&mut request.statement, new) {
            statement.sql = sql.into();
        }
        request.is_rewritten = true;
        self.queued.push_back(request);
        Ok(())
    }
}

impl Execution<'_> {
    /// Makes a connection that runs no request hold the one that is next with the fix, if there is one.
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

    /// Notes how a request has ended. The client would not learn that an added statement has failed, so
    /// the run cannot go on.
    pub(crate) fn complete_rewritten(&mut self, at: usize, running: &Running) -> Result<(), Halt> {
        let (Some(rewriter), connection) = (&self.policy.rewriter, &mut self.connections[at])
        else {
            return Ok(());
        };
        let error = running.result.error.as_ref();
        if let Some(error) = error.filter(|_| running.request.is_added) {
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
