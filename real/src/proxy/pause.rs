//! Preempts a program's statement on the server.
//!
//! A pause before a row lock or an insert uses the [gates](crate::harness::gate) of a replay. For a
//! pause before an implicit commit, the proxy runs the statement in a transaction block of its own.

use rowlock_model::TransactionStatus;
use rowlock_model::preemption::{PointKind, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use tokio::runtime::Runtime;

use super::Halt;
use super::connection::Connection;
use super::database::Database;
use super::execution::Execution;
use super::request::RequestEnd;
use crate::harness::gate::{Gates, has_gate};
use crate::postgres::frontend::frame;
use crate::postgres::message;
use crate::session::LiveSession;

const CANNOT_PAUSE: &str = "cannot pause a statement";

/// Returns whether a statement can be held at this point.
pub(crate) fn can_pause(database: &Database, point: &PreemptionPoint) -> bool {
    // A MySQL client would see the proxy's transaction in the status flags of its reply.
    let can_defer_commit = database.mysql().is_none();
    has_gate(point)
        || (can_defer_commit && point.kind == PointKind::Commit && point.occurrence == 1)
}

/// The means of pausing statements in one run.
pub(crate) struct Pauses<'a> {
    gates: Option<Gates>,
    runtime: &'a Runtime,
}

impl<'a> Pauses<'a> {
    /// Adds the gates for `points` to the schema.
    pub(crate) fn install(
        run: &mut Execution<'_>,
        runtime: &'a Runtime,
        points: &[PreemptionPoint],
        clients_replace: bool,
    ) -> Result<Pauses<'a>, Halt> {
        let mut gates = None;
        if points.iter().any(has_gate) {
            let mysql = run
                .database
                .mysql()
                .map(|harness| harness.borrow().target().clone());
            let failed = Halt::server("cannot connect to the server");
            let installed = runtime.block_on(async {
                let keeper = match mysql {
                    Some(target) => {
                        LiveSession::from_mysql(target.connect().await.map_err(failed)?)
                    }
                    None => {
                        let target = run.database.postgres().target();
                        let keeper = target.connect().await.map_err(failed)?;
                        run.gate_keeper = Some(keeper.pid());
                        LiveSession::from_postgres(keeper)
                    }
                };
                // Without gates, the run differs from the schedule, and the caller falls back.
                Ok::<_, Halt>(Gates::install(keeper, points, clients_replace).await.ok())
            });
            gates = installed?;
        }
        Ok(Pauses { gates, runtime })
    }

    /// Selects the gate at which a connection stops next, if any.
    pub(crate) fn select(
        &mut self,
        run: &Execution<'_>,
        at: usize,
        point: Option<&PreemptionPoint>,
    ) -> Result<(), Halt> {
        let Some(gates) = &mut self.gates else {
            return Ok(());
        };
        let session = SessionId(at as u8);
        let connection = &run.connections[at];
        // This marks the gates at which sessions are waiting, so that they stay closed.
        self.runtime.block_on(gates.paused())?;
        if connection.running.is_none() {
            gates.begin_statement(session);
        }
        let gated = point.filter(|point| has_gate(point));
        let selected = gated.map(|point| (session, i64::from(connection.pid()), point));
        Ok(self.runtime.block_on(gates.select(selected.as_slice()))?)
    }

    /// Lets a paused statement continue.
    pub(crate) fn proceed(&mut self, run: &mut Execution<'_>, at: usize) -> Result<(), Halt> {
        let is_at_gate = match &mut self.gates {
            Some(gates) => self.runtime.block_on(gates.open(SessionId(at as u8)))?,
            None => false,
        };
        if !is_at_gate {
            run.connections[at].commit_deferred()?;
        }
        Ok(())
    }
}

impl Connection {
    /// Makes the held request stop before its implicit commit, if it has one.
    pub(crate) fn defer_commit(&mut self) -> Result<(), Halt> {
        let end = self.held.as_ref().map(|request| request.end);
        if self.status == TransactionStatus::Idle
            && matches!(end, Some(RequestEnd::Query | RequestEnd::Sync))
        {
            self.run_hidden("BEGIN", &[])
                .map_err(Halt::server(CANNOT_PAUSE))?;
            self.defers_commit = true;
        }
        Ok(())
    }

    /// Ends the block that [`defer_commit`](Self::defer_commit) opened, once its request is complete.
    pub(crate) fn commit_deferred(&mut self) -> Result<(), Halt> {
        if self.is_busy() || !std::mem::take(&mut self.defers_commit) {
            return Ok(());
        }
        let messages = self
            .run_hidden("COMMIT", &[])
            .map_err(Halt::server(CANNOT_PAUSE))?;
        let ready = frame(message::READY_FOR_QUERY, b"T");
        self.output
            .truncate(self.output.len().saturating_sub(ready.len()));
        if let Some(running) = &mut self.running {
            running.is_complete = false;
        }
        for received in &messages {
            if let message::ERROR | message::NOTIFICATION | message::READY_FOR_QUERY = received.kind
            {
                self.accept(received);
            }
        }
        Ok(())
    }
}
