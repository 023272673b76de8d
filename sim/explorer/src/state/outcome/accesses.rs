//! Records the statements and commits on the current path, if a lost update could leave no trace in
//! the outcome.
//!
//! The record itself is not part of the state, because it orders independent steps. Instead the tally
//! of a process has what it has read from the watched columns, and the rows that it has replaced. So a
//! path with a stale write never merges with one that has none, even if both leave the same values.

use std::sync::Arc;

use rowlock_engine::database::Response;
use rowlock_oracle::{Access, Oracle, Table, without};

use crate::state::global::GlobalState;
use crate::state::hash::digest_of;

impl GlobalState {
    fn watched_tables(&self) -> impl Iterator<Item = &Arc<str>> {
        let oracle = self
            .race
            .as_ref()
            .and_then(|race| race.serial_results.oracle.as_ref());
        oracle.into_iter().flat_map(Oracle::watches)
    }

    /// Drops the accesses of the steps that have been undone.
    pub(crate) fn truncate_accesses(&mut self) {
        let length = self.state.path.len();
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

    /// Records the response to some SQL.
    pub(super) fn record_statement(&mut self, conn: usize, sql: &Arc<str>, response: &Response) {
        if self.watched_tables().next().is_some() && response.error().is_none() {
            let client = (self.state.connections[conn].process.into(), conn);
            let results = response.replies().to_vec();
            self.push_access(Access::Statement(client, Arc::clone(sql), results));
        }
    }

    /// Records that the current step of a process has committed a write.
    pub(super) fn record_commit(&mut self, process: usize) {
        let watched = Vec::from_iter(self.watched_tables().cloned());
        // The end of the run reports a table that cannot be read.
        if !watched.is_empty()
            && let Some(conn) = self.effects.session
            && let Ok(tables) =
                self.read_tables(|name| watched.iter().any(|table| **table == *name))
        {
            let replaced = self.replaced_rows(&tables);
            self.update_tally(process, |tally| tally.seen.extend(replaced));
            self.push_access(Access::Commit((process, conn.into()), tables));
        }
    }

    /// Returns the digests of the rows that the previous commit has left, and that `tables` lack.
    fn replaced_rows(&mut self, tables: &[Table]) -> Vec<u64> {
        let race = self.race();
        let previous = race.accesses.iter().rev().find_map(|access| match access {
            Access::Commit(_, tables) => Some(&tables[..]),
            Access::Statement(..) => None,
        });
        let mut digests = Vec::new();
        for old in previous.unwrap_or(&race.initial) {
            if let Some(new) = tables.iter().find(|new| new.name == old.name) {
                let rows = without(&old.rows, &new.rows);
                digests.extend(rows.map(|row| digest_of(&(&old.name, row)) as u64));
            }
        }
        digests
    }
}
