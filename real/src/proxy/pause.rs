//! Preempts a program's statement on the server.
//!
//! A pause before a row lock or an insert uses the [gates](crate::harness::gate) of a replay, and
//! one between table locks its [table gate](crate::harness::table_gate). For a pause before an
//! implicit commit, the proxy runs the statement in a transaction block of its own.

use rowlock_model::TransactionStatus;
use rowlock_model::preemption::{PointKind, PreemptionPoint};
use rowlock_model::schedule::SessionId;

use super::Halt;
use super::connection::Connection;
use super::database::Database;
use super::execution::Execution;
use super::request::RequestEnd;
use crate::harness::gate::{Gates, has_gate, has_metadata_gate};
use crate::harness::metadata_gate::MetadataGate;
use crate::harness::table_gate::TableGate;
use crate::postgres::frontend::frame;
use crate::postgres::message;

const CANNOT_PAUSE: &str = "cannot pause a statement";

/// Returns whether a statement can be held at this point.
pub(crate) fn can_pause(database: &Database, point: &PreemptionPoint) -> bool {
    let can_defer_commit = database.dbms.info().can_defer_commit;
    has_gate(database.dbms.dialect(), point)
        || (point.kind == PointKind::TableLock && database.can_suspend_backends())
        || (can_defer_commit && point.kind == PointKind::Commit && point.occurrence == 1)
}

/// The means of pausing statements in one run.
pub(crate) struct Pauses {
    gates: Option<Gates>,
    table_gate: Option<TableGate>,
}

impl Pauses {
    /// Adds the gates for `points` to the schema.
    pub(crate) fn install(
        run: &mut Execution<'_>,
        points: &[PreemptionPoint],
        clients_replace: bool,
    ) -> Result<Pauses, Halt> {
        let connect_keeper = |run: &mut Execution<'_>| {
            let keeper = run.database.dbms.connect_keeper(run);
            keeper.map_err(Halt::server("cannot connect to the server"))
        };
        let mut gates = None;
        let dialect = run.database.dbms.dialect();
        if points.iter().any(|point| has_gate(dialect, point)) {
            let keeper = connect_keeper(run)?;
            let mut metadata = None;
            if points.iter().any(|point| has_metadata_gate(dialect, point)) {
                let reader = connect_keeper(run)?;
                let next_reader = connect_keeper(run)?;
                metadata = Some(MetadataGate::new(reader, next_reader));
            }
            let installed = Gates::install(keeper, metadata, points, clients_replace);
            // Without gates, the run differs from the schedule, and the caller falls back.
            gates = run.database.runtime.block_on(installed).ok();
        }
        let mut table_gate = None;
        let is_between_tables = |point: &PreemptionPoint| point.kind == PointKind::TableLock;
        if run.database.can_suspend_backends() && points.iter().any(is_between_tables) {
            let locker = connect_keeper(run)?;
            let observer = connect_keeper(run)?;
            table_gate = Some(TableGate::new(locker, observer));
        }
        Ok(Pauses { gates, table_gate })
    }

    /// Selects the gate at which a connection stops next, if any.
    pub(crate) fn select(
        &mut self,
        run: &Execution<'_>,
        at: usize,
        point: Option<&PreemptionPoint>,
    ) -> Result<(), Halt> {
        let session = SessionId(at as u8);
        let connection = &run.connections[at];
        let runtime = &run.database.runtime;
        if let (Some(gate), Some(point)) = (&mut self.table_gate, point) {
            let closed = gate.close(session, connection.pid().into(), point);
            runtime.block_on(closed)?;
        }
        let Some(gates) = &mut self.gates else {
            return Ok(());
        };
        // This marks the gates at which sessions are waiting, so that they stay closed.
        runtime.block_on(gates.paused())?;
        if connection.running.is_none() || connection.is_queued() {
            gates.begin_statement(session);
        }
        let gated = point.filter(|point| has_gate(run.database.dbms.dialect(), point));
        let selected = gated.map(|point| (session, i64::from(connection.pid()), point));
        Ok(runtime.block_on(gates.select(selected.as_slice()))?)
    }

    /// Completes the step of a connection, once the run has settled.
    pub(crate) fn end_step(&mut self, run: &mut Execution<'_>, at: usize) -> Result<(), Halt> {
        if let Some(gate) = &mut self.table_gate
            && run.database.runtime.block_on(gate.end_step())?
        {
            // A statement that pauses there is not blocked, and yet must not be waited for.
            run.connections[at].is_racing = gate.holds(SessionId(at as u8));
            run.settle()?;
        }
        Ok(())
    }

    /// Lets a statement continue if it is paused between table locks. Returns whether it was.
    pub(crate) fn resume_backend(&mut self, run: &mut Execution<'_>, at: usize) -> bool {
        let gate = self.table_gate.as_mut();
        let was_paused = gate.is_some_and(|gate| gate.resume(SessionId(at as u8)));
        run.connections[at].is_racing &= !was_paused;
        was_paused
    }

    /// Lets a paused statement continue.
    pub(crate) fn proceed(&mut self, run: &mut Execution<'_>, at: usize) -> Result<(), Halt> {
        if self.resume_backend(run, at) {
            return Ok(());
        }
        let runtime = &run.database.runtime;
        let is_at_gate = match &mut self.gates {
            Some(gates) => runtime.block_on(gates.open(SessionId(at as u8)))?,
            None => false,
        };
        if !is_at_gate {
            run.connections[at].commit_deferred()?;
        }
        Ok(())
    }
}

impl Connection {
    /// Makes the held or queued request stop before its implicit commit, if it has one.
    pub(crate) fn defer_commit(&mut self) -> Result<(), Halt> {
        let queued = self.running.as_ref().map(|running| &running.request);
        let end = self.held.as_ref().or(queued).map(|request| request.end);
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
