//! Changes the statements of a session on their way to the server, in order to try a fix.
//!
//! The responses are adjusted so that the client notices neither the added statements nor an added
//! transaction. The behavior that has been recorded for an external program therefore remains
//! valid, and the program need not run again for it.

use std::sync::Arc;

use rowlock_engine::database::Response;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_model::rewrite::{Rewrite, Rewriter, TransactionState};
use rowlock_model::{
    BatchResult, DbError, ErrorClass, Host, QueryResult, TransactionStatus, Value,
};

use super::mailbox::Caller;
use super::{SimHost, SimSession};

/// The step name under which reports show the statements that a fix adds, such as a `BEGIN`.
const ADDED_STEP: &str = "added by the fix";

/// The state of a session whose statements are rewritten in order to test a suggested fix.
#[derive(Debug)]
pub(super) struct Link {
    rewriter: Arc<dyn Rewriter>,
    /// The names of the process and of its next step, if the client is a process of a scenario
    /// file. `None` for an external program.
    step: Option<(Arc<str>, Arc<str>)>,
    transaction: TransactionState,
}

/// A statement of the client that is ready to be sent.
struct Outgoing {
    sql: Arc<str>,
    /// The command tag that the client expects for its original statement, if the rewritten
    /// statement returns a different one.
    tag: Option<&'static str>,
}

impl SimSession {
    /// Passes all further statements of this session through `rewriter`, in order to test a fix. A
    /// process of a scenario file passes its own name and that of its next step as `step`. An
    /// external program passes `None`.
    #[doc(hidden)]
    pub fn rewrite_with(
        &mut self,
        rewriter: &Arc<dyn Rewriter>,
        step: Option<(Arc<str>, Arc<str>)>,
        transaction: TransactionState,
    ) {
        self.link = Some(Box::new(Link {
            rewriter: Arc::clone(rewriter),
            step,
            transaction,
        }));
    }

    /// Returns the rewriter's state of the current transaction, such as whether the fix has started
    /// it. Pass it to the next call of [`rewrite_with`](Self::rewrite_with) to continue that
    /// transaction.
    #[doc(hidden)]
    pub fn transaction_state(&self) -> TransactionState {
        self.link
            .as_ref()
            .map_or_else(Default::default, |link| link.transaction)
    }

    /// Ends the transaction that a [`Rewrite`] has started, if there is one.
    #[doc(hidden)]
    pub async fn end_added_transaction(&mut self) {
        if let Some(sql) = self
            .link
            .as_mut()
            .and_then(|link| link.transaction.end_added())
        {
            // The client has not sent this statement, so it must not get the error. The monitors
            // still observe it.
            let _ = self.run_added(sql).await;
        }
    }

    fn link(&mut self) -> &mut Link {
        self.link.as_mut().expect("the session is rewritten")
    }

    /// Runs a statement that the fix adds, such as a `BEGIN`. Its result is hidden from the client.
    async fn run_added(&mut self, sql: &str) -> Result<(), DbError> {
        SimHost.name_step(ADDED_STEP);
        if self.link().step.is_some() {
            return self.send_statement(sql, &[], Caller(None)).await.map(drop);
        }
        let reply = self.send_request(ClientRequest::Query(sql.into())).await;
        reply.response.error().cloned().map_or(Ok(()), Err)
    }

    fn rewrite_of(&mut self, sql: &str, args: &[Value]) -> Option<Rewrite> {
        let link = self.link();
        let step = link
            .step
            .as_ref()
            .map(|(process, step)| (&**process, &**step));
        link.rewriter.rewrite(step, sql, args)
    }

    /// Runs the statements that the fix adds before the client's statement `sql`, such as a `BEGIN`
    /// or a lock, and returns the SQL to send in place of `sql`. If an added statement fails,
    /// returns its error, which the client receives as the error of its own statement.
    async fn prepare(&mut self, sql: &str, args: &[Value]) -> Result<Outgoing, DbError> {
        let rewrite = self.rewrite_of(sql, args).unwrap_or_default();
        let dialect = self.dialect;
        let plan = self.link().transaction.plan(sql, rewrite, dialect);
        if let Some(end) = plan.end {
            let _ = self.run_added(end).await;
        }
        if let Some(begin) = plan.begin {
            self.run_added(begin).await?;
            self.link().transaction.begin_added();
        }
        for before in &plan.before {
            self.run_added(before).await?;
        }
        let link = self.link();
        link.transaction.advance(sql, dialect);
        if let Some((_, step)) = &link.step {
            SimHost.name_step(step);
        }
        Ok(Outgoing {
            sql: plan.sql.as_deref().unwrap_or(sql).into(),
            tag: plan.tag,
        })
    }

    /// Records whether the client's statement has failed. Returns whether the session is in a
    /// transaction that the fix has started, which must be hidden from the client.
    fn complete(&mut self, error: Option<&DbError>) -> bool {
        let transaction = &mut self.link().transaction;
        transaction.complete(error);
        transaction.is_added()
    }

    pub(super) async fn rewritten_statement(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> Result<QueryResult, DbError> {
        let result = match self.prepare(sql, args).await {
            Ok(outgoing) => {
                let mut result = self.send_statement(&outgoing.sql, args, Caller(None)).await;
                restore_tags(result.iter_mut(), outgoing.tag);
                result
            }
            Err(error) => Err(error),
        };
        self.complete(result.as_ref().err());
        result
    }

    pub(super) async fn rewritten_batch(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let (mut result, tag) = match self.prepare(sql, &[]).await {
            Ok(outgoing) => (
                self.send_batch(&outgoing.sql, Caller(None)).await,
                outgoing.tag,
            ),
            Err(error) => (failed_batch(error), None),
        };
        let error = result.as_ref().map_or_else(Some, |b| b.error.as_ref());
        let is_added = self.complete(error);
        if let Ok(batch) = &mut result {
            disguise_batch(batch, tag, is_added);
        }
        result
    }

    pub(super) async fn rewritten_request(&mut self, request: ClientRequest) -> Arc<ClientReply> {
        let mut tag = None;
        let sent = match request {
            ClientRequest::Query(sql) => match self.prepare(&sql, &[]).await {
                Ok(outgoing) => {
                    tag = outgoing.tag;
                    Ok(ClientRequest::Query(outgoing.sql))
                }
                Err(error) => Err(Response::Batch(failed_batch(error))),
            },
            ClientRequest::Extended(mut statement, args) => {
                let sql = match statement.action {
                    ExtendedAction::Execute | ExtendedAction::Initialize { .. } => {
                        self.prepare(&statement.sql, &args).await.map(|outgoing| {
                            tag = outgoing.tag;
                            outgoing.sql
                        })
                    }
                    ExtendedAction::Describe | ExtendedAction::Sync => {
                        let sql = self.rewrite_of(&statement.sql, &args).and_then(|r| r.sql);
                        Ok(sql.map_or_else(|| Arc::clone(&statement.sql), Arc::from))
                    }
                };
                sql.map_err(|error| Response::Exec(Err(error))).map(|sql| {
                    statement.sql = sql;
                    ClientRequest::Extended(statement, args)
                })
            }
        };
        let mut reply = match sent {
            Ok(request) => Arc::unwrap_or_clone(self.send_request(request).await),
            Err(response) => {
                // An empty query yields the status of the session.
                let status = self.send_request(ClientRequest::Query("".into())).await;
                let report = status.report.clone();
                ClientReply { response, report }
            }
        };
        let is_added = self.complete(reply.response.error());
        match &mut reply.response {
            Response::Exec(result) => restore_tags(result.iter_mut(), tag),
            Response::Batch(Ok(batch)) => disguise_batch(batch, tag, is_added),
            Response::Batch(Err(_)) => {}
        }
        if is_added {
            reply.report.status = TransactionStatus::Idle;
            let mysql = &mut reply.report.mysql;
            let results = mysql.results.iter_mut().map(|result| &mut result.status);
            for status in results.chain([&mut mysql.status]) {
                status.is_in_transaction = false;
            }
        }
        Arc::new(reply)
    }
}

fn failed_batch(error: DbError) -> Result<BatchResult, DbError> {
    match error.class {
        ErrorClass::ConnectionLost => Err(error),
        _ => Ok(BatchResult {
            error: Some(error),
            status: TransactionStatus::Failed,
            ..BatchResult::default()
        }),
    }
}

fn disguise_batch(batch: &mut BatchResult, tag: Option<&str>, is_added: bool) {
    restore_tags(batch.replies.iter_mut(), tag);
    if is_added {
        batch.status = TransactionStatus::Idle;
    }
}

fn restore_tags<'a>(results: impl Iterator<Item = &'a mut QueryResult>, tag: Option<&str>) {
    if let Some(tag) = tag {
        results.for_each(|result| result.tag = tag.into());
    }
}
