//! Pauses a program's statement on the server in the middle of its execution.
//!
//! A pause before a row lock or an insert uses a [gate](crate::harness::gate), which is a trigger
//! or a view that makes the statement wait for a lock held by Rowlock. A pause between two table
//! locks uses the [table gate](crate::harness::table_gate). For a pause before an implicit commit,
//! the proxy runs the statement in a transaction block of its own.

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

/// Returns whether the proxy can pause a statement at `point` in the middle of its execution, on
/// this database.
pub(crate) fn can_pause(database: &Database, point: &PreemptionPoint) -> bool {
    let can_defer_commit = database.dbms.info().can_defer_commit;
    has_gate(database.dbms.dialect(), point)
        || (point.kind == PointKind::TableLock && database.can_suspend_backends())
        || (can_defer_commit && point.kind == PointKind::Commit && point.occurrence == 1)
}

/// The mechanisms that pause statements in the middle of their execution during one run. Each is a
/// *gate*: a place at which a statement waits for a lock that Rowlock holds.
pub(crate) struct Pauses {
    gates: Option<Gates>,
    table_gate: Option<TableGate>,
}

impl Pauses {
    /// Prepares the run for pausing statements at `points`. This opens Rowlock's own sessions, and
    /// adds the triggers and views (*gates*) at which a statement can be made to wait for a lock.
    /// `clients_replace` is whether a process may send MySQL's `REPLACE`.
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
            // A failure is not an error here. Without the gates, the run deviates from the
            // schedule, and the caller then tries another way to confirm it.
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

    /// Arranges for the statement of the connection `at` to pause when it next reaches `point`.
    /// With `None`, it does not pause.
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
        // This call marks the gates (pause points) at which sessions are already waiting, so that
        // `select` does not let those sessions continue.
        runtime.block_on(gates.paused())?;
        if connection.running.is_none() || connection.is_queued() {
            gates.begin_statement(session);
        }
        let gated = point.filter(|point| has_gate(run.database.dbms.dialect(), point));
        let selected = gated.map(|point| (session, i64::from(connection.pid()), point));
        Ok(runtime.block_on(gates.select(selected.as_slice()))?)
    }

    /// Finishes a step of the connection `at`, once all sessions are idle or blocked. If its
    /// statement was to pause between two table locks, this releases the lock with which Rowlock
    /// has stopped it, and keeps the statement paused by suspending its server process.
    pub(crate) fn end_step(&mut self, run: &mut Execution<'_>, at: usize) -> Result<(), Halt> {
        if let Some(gate) = &mut self.table_gate
            && run.database.runtime.block_on(gate.end_step())?
        {
            // The server process of a paused statement is suspended. The server does not report it
            // as blocked, so the run must be told not to wait for it.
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
    /// Makes the connection's next request pause before its implicit commit, by opening a
    /// transaction block before the request is sent. Does nothing if the session is already in a
    /// transaction block, or if the request would not commit.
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

    /// Commits the transaction block that [`defer_commit`](Self::defer_commit) has opened to delay
    /// an implicit commit. Does nothing while the request is still running. The client gets the
    /// result of the commit as the end of its own reply.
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
