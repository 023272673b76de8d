//! Connects the processes of a run through a real PgBouncer, which stands between the proxy and the server.
//!
//! A request whose connection has no server connection is *queued*. It counts as running, but the proxy
//! sends it only after the [controller](crate::harness::pooled) has freed one server connection for it. That is
//! the first free one, unless the caller [chooses](Execution::assign_server_connection) another.

use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;
use rowlock_scenarios::Case;

use super::connection::{Connection, Pooled};
use super::execution::Execution;
use super::{Halt, ProxyError};
use crate::harness::pooled::PoolController;
use crate::harness::postgres::POOLER_NEEDS_TEMPORARY_SERVER;

impl Execution<'_> {
    /// Starts a PgBouncer between the proxy and the server, if the case asks for a connection
    /// pooler.
    ///
    /// The pooler gets one more server connection than the case specifies. It is reserved for the
    /// pings with which a driver tests an idle connection. A schedule has no events for pings, so a
    /// ping must not have to wait until another transaction ends.
    pub(super) fn start_pooler(&mut self, case: &Case) -> Result<(), Halt> {
        if case.pooler == 0 {
            return Ok(());
        }
        let Some((server, name)) = self.database.dbms.poolable_database() else {
            let message = POOLER_NEEDS_TEMPORARY_SERVER.to_owned();
            return Err(Halt::Error(ProxyError::Unsupported(message)));
        };
        if case.isolation != Isolation::ReadCommitted {
            // PgBouncer refuses this setting as a startup parameter, and `RESET ALL` would undo a `SET`.
            let level = case.isolation.name();
            let sql =
                format!("ALTER DATABASE {name} SET default_transaction_isolation = '{level}'");
            self.database
                .dbms
                .run_script(&self.database.runtime, &sql)?;
        }
        let started = PoolController::start(server, &name, case.pooler + 1, "");
        self.pooler = Some(self.database.runtime.block_on(started)?);
        Ok(())
    }

    /// Gives a pooled connection a server connection for its next request, unless it has one. That is
    /// `preferred` if it is free, and otherwise the first free one. Returns false if none is free.
    pub(crate) fn assign_server_connection(
        &mut self,
        at: usize,
        preferred: Option<u8>,
    ) -> Result<bool, Halt> {
        let connection = &mut self.connections[at];
        let Some(pooler) = self
            .pooler
            .as_mut()
            .filter(|_| connection.needs_server_connection())
        else {
            return Ok(true);
        };
        let is_ping = connection.running.iter().any(|r| r.request.is_ping());
        let spare = pooler.backends().count() as u8 - 1;
        let mut slots = preferred
            .into_iter()
            .chain(0..spare)
            .chain(is_ping.then_some(spare));
        let Some(slot) = slots.find(|slot| pooler.is_free(*slot)) else {
            return Ok(false);
        };
        let mut prepare = String::new();
        if connection.has_scaled_check {
            let timeout = self.policy.deadlock_timeouts[connection.process];
            prepare = format!("SET deadlock_timeout = {}", timeout.as_millis());
        }
        let assigned = pooler.assign(SessionId(at as u8), slot, &prepare);
        let pid = self.database.runtime.block_on(assigned)?;
        connection.pooled = Some(Pooled::Assigned(pid as i32));
        Ok(true)
    }

    /// Takes back the server connections whose transactions have ended, and then sends the oldest queued
    /// request that can get one. Returns whether it has sent a request.
    pub(super) fn serve_pooler(&mut self) -> Result<bool, Halt> {
        let Some(pooler) = &mut self.pooler else {
            return Ok(false);
        };
        let users = pooler.users().into_iter().map(|(user, _)| user);
        let ended =
            Vec::from_iter(users.filter(|user| self.connections[usize::from(user.0)].pid() == 0));
        self.database.runtime.block_on(pooler.reclaim(&ended))?;
        let may_send = |connection: &Connection| connection.is_queued() && !connection.awaits_route;
        let mut queue = Vec::from_iter(
            (0..self.connections.len()).filter(|at| may_send(&self.connections[*at])),
        );
        queue.sort_by_key(|at| {
            let connection = &self.connections[*at];
            let arrival = connection
                .running
                .as_ref()
                .map(|running| running.start_micros);
            // Requests that have already been assigned a server connection go first. Otherwise
            // PgBouncer would give that connection to whichever request is sent earlier.
            (connection.needs_server_connection(), arrival)
        });
        for at in queue {
            if self.assign_server_connection(at, None)? {
                self.connections[at].send_queued();
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the process IDs of the pooler's server connections, including the idle ones.
    pub(super) fn pooler_backends(&self) -> impl Iterator<Item = i64> {
        self.pooler.iter().flat_map(PoolController::backends)
    }

    /// Returns whether an advisory lock has been left on one of the pooler's server connections.
    pub(crate) fn pooler_holds_lock(&mut self) -> Result<bool, Halt> {
        let pids = Vec::from_iter(self.pooler_backends().map(|pid| pid.to_string())).join(", ");
        if pids.is_empty() {
            return Ok(false);
        }
        let sql = format!("SELECT FROM pg_locks WHERE pid IN ({pids}) AND locktype = 'advisory'");
        Ok(!self.query(&sql)?.rows.is_empty())
    }
}
