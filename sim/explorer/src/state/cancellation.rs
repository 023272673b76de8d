//! The effects of a `CancelRequest`, with which an external program asks PostgreSQL to abort one of
//! its statements.
//!
//! The cancellation is a pending request of the process (`Action::Cancel`) until the statement is
//! answered. It races with that statement, and none of the three results counts as a delay:
//!
//! | The cancellation arrives | Choice | Result of the statement |
//! | --- | --- | --- |
//! | After the statement has finished | The statement's own `Step` or `Resume` | As usual |
//! | While the statement runs | The `Step` of the cancellation | Error 57014 |
//! | While the statement waits for a lock | `Expire` | Error 57014 |

use std::sync::Arc;

use rowlock_engine::database::{Progress, ServerEvent};
use rowlock_engine::protocol::{ClientRequest, ExtendedAction, ExtendedStatement};
use rowlock_model::Dialect;
use rowlock_model::schedule::{Choice, ProcessId, RequestId, SessionId};
use rowlock_model::sql_text::Statement;

use super::global::{ClientState, GlobalState, PathAbort};
use super::trie::{Action, Pending};
use crate::runtime::HostRequest;

/// Fails like a canceled statement, and so has the same effect on its transaction.
const FAILURE: &str = "DO $$ BEGIN RAISE EXCEPTION 'canceling statement due to user request' \
                       USING ERRCODE = '57014'; END $$";

/// Returns the request that the server runs in place of `request` if that is canceled while it runs.
/// Returns `None` if the request has no work to interrupt, like a ping, a `BEGIN` or a `COMMIT`.
fn interrupted(request: &ClientRequest) -> Option<ClientRequest> {
    let (sql, failure) = match request {
        ClientRequest::Query(sql) => (sql, ClientRequest::Query(FAILURE.into())),
        ClientRequest::Extended(step, _) => {
            let failure = ExtendedStatement {
                sql: FAILURE.into(),
                parameter_types: Arc::new([]),
                action: ExtendedAction::Execute,
                syncs: step.syncs,
                prepared: None,
            };
            (&step.sql, ClientRequest::Extended(failure, Arc::new([])))
        }
    };
    let first = Statement::batch(sql, Dialect::Postgres).next()?;
    first.transaction_control().is_none().then_some(failure)
}

impl GlobalState {
    /// Returns the choice with which the cancellation `request` of a process aborts the statement on
    /// its session `local`, if it can do so now.
    pub(super) fn cancellation_choice(
        &mut self,
        process: usize,
        request: u32,
        local: u16,
    ) -> Option<Choice> {
        let conn = self.find_connection(process, local);
        let state = self.state.connections[conn];
        if state.in_flight.is_none() && state.client == ClientState::Open {
            let step = Choice::Step(ProcessId(process as u8), RequestId(request));
            return self.interruption(process, local).map(|_| step);
        }
        let timeout = ServerEvent::Expire(self.server_id(conn));
        let is_listed = self.server_events.contains(&timeout);
        (!is_listed && self.is_wait_canceled(conn)).then_some(Choice::Expire(SessionId(conn as u8)))
    }

    /// Returns the id of the pending statement on the session `local` of a process, and the request
    /// that [replaces](interrupted) it.
    fn interruption(&self, process: usize, local: u16) -> Option<(u32, ClientRequest)> {
        let node = self.node(process);
        (0..node.pending.len()).find_map(|at| match node.host_request(at) {
            HostRequest::Client(session, sent) if *session == local => {
                Some((node.pending[at].id, interrupted(sent)?))
            }
            _ => None,
        })
    }

    /// Cancels the statement on the session `local` of a process before it has any effect.
    #[cold]
    pub(super) fn cancel_running(&mut self, process: usize, local: u16) -> Result<(), PathAbort> {
        let interruption = self.interruption(process, local);
        let (request, failure) = interruption.expect("the cancellation is enabled");
        let conn = self.find_connection(process, local);
        self.effects.session = Some(conn as u8);
        self.record_request(process, request);
        let failure = failure.prepare(self.db.protocol().expect("a program uses the server"));
        let progress = self.submit(conn, &failure);
        self.handle_progress(process, request, conn, progress)
    }

    /// Returns whether the statement of a connection is blocked, and its program has sent a
    /// cancellation that will end the wait.
    pub(super) fn is_wait_canceled(&mut self, conn: usize) -> bool {
        let state = self.state.connections[conn];
        let process = usize::from(state.process);
        let session = self.server_id(conn);
        let cancels = |p: &Pending| matches!(p.action, Action::Cancel(at) if at == state.local);
        let is_requested = state.in_flight.is_some()
            && self.is_running_program(process)
            && self.node(process).pending.iter().any(cancels)
            && self.db.pauses().iter().all(|p| p.session != session);
        if !is_requested || self.db.pool_size() == 0 {
            return is_requested;
        }
        // A pooler cannot cancel a statement that is still waiting for a server connection.
        let mark = self.db.mark();
        let has_effect = self.cancel_on_server(conn).is_some();
        self.db.undo_to(mark);
        has_effect
    }

    /// Cancels the blocked statement of a connection. Returns `None` if that has no effect.
    pub(super) fn cancel_on_server(&mut self, conn: usize) -> Option<Progress> {
        let session = self.server_id(conn);
        self.db.protocol()?.cancel(session)
    }

    /// Returns whether a process has canceled a blocked statement, and has yet to get the error.
    pub(super) fn has_canceled_wait(&mut self, process: usize) -> bool {
        self.connection_range(process).any(|conn| {
            usize::from(self.state.connections[conn].process) == process
                && self.is_wait_canceled(conn)
        })
    }
}
