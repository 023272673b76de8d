//! Records the statements and commits of the current run, in order to detect lost updates that the
//! final rows do not reveal.
//!
//! For example, if two requests each overwrite a column with a random token, the final row looks
//! the same whether or not one of them relied on a stale read. The `no race` check calls such
//! columns *watched*, and nothing is recorded unless there is one.
//!
//! The record is not part of the state, because it depends on the order of independent steps and
//! would keep equivalent states from being merged. Instead, the `Tally` of each process contains
//! hashes of what it has read from the watched columns, and of the rows that it has replaced. A run
//! with a stale write is therefore never merged with one that has none, even if both leave the same
//! values.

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

    /// Removes the statements and commits of undone steps from the log with which the `no race`
    /// check detects lost updates.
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

    /// Records a successful statement and its results, if the `no race` check needs them to detect
    /// a lost update.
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
        // An error in reading the tables can be ignored here, because they are read again at the
        // end of the run, which reports it.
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

    /// Returns the hashes of the rows that the latest commit has updated or deleted. These are the
    /// rows that existed after the previous commit, or initially, and are missing from the current
    /// contents, `tables`.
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
