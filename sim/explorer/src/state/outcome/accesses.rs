//! Records the statements and commits on the current path, if a lost update could leave no trace in
//! the outcome.
//!
//! The record is not part of the state. If a path with a stale write merges with one that has none,
//! both leave the very same values, so that write has lost nothing.

use std::sync::Arc;

use rowlock_engine::database::Response;
use rowlock_oracle::{Access, Oracle};

use crate::state::global::GlobalState;

impl GlobalState {
    fn watched_tables(&self) -> impl Iterator<Item = &Arc<str>> {
        let oracle = self
            .race
            .as_ref()
            .and_then(|race| race.baseline.oracle.as_ref());
        oracle.into_iter().flat_map(Oracle::watches)
    }

    /// Drops the accesses of the steps that have been undone. The path has `length` steps.
    #[inline]
    pub(crate) fn truncate_accesses(&mut self, length: usize) {
        if let Some(race) = &mut self.race {
            let kept = race.access_steps.partition_point(|step| *step <= length);
            race.access_steps.truncate(kept);
            race.accesses.truncate(kept);
        }
    }

    fn push_access(&mut self, access: Access) {
        let step = self.state.path.len();
        let race = self.race();
        race.access_steps.push(step);
        race.accesses.push(access);
    }

    /// Records the response to a request that is still pending.
    pub(crate) fn record_response(&mut self, request: u32, conn: usize, response: &Response) {
        if self.watched_tables().next().is_none() {
            return;
        }
        let results = match response {
            Response::Exec(Ok(result)) => vec![result.clone()],
            Response::Batch(Ok(batch)) if batch.error.is_none() => batch.replies.clone(),
            _ => return,
        };
        let process = usize::from(self.state.connections[conn].process);
        let node = self.node(process);
        let sql = node
            .find(request)
            .and_then(|(at, _)| node.host_request(at).sql().cloned());
        if let Some(sql) = sql {
            self.push_access(Access::Statement((process, conn), sql, results));
        }
    }

    /// Records that the current step of a process has committed a write.
    pub(super) fn record_commit(&mut self, process: usize) {
        let watched = Vec::from_iter(self.watched_tables().cloned());
        // The end of the run reports a table that cannot be read.
        if !watched.is_empty()
            && let Some(conn) = self.effects.session
            && let Ok(tables) = self.read_tables(|name| watched.iter().any(|own| **own == *name))
        {
            self.push_access(Access::Commit((process, conn.into()), tables));
        }
    }
}
