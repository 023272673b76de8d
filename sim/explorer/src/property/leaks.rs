//! Implements the no-leak guarantee, which detects resources that are still held after their
//! process has finished.
//!
//! A lost connection and a prepared transaction do not count. If a program fails with an open
//! connection, its failure is judged instead, unless that failure is acceptable. Behind a pooler, the
//! server connections outlive the processes, and are checked after all processes have finished.

use rowlock_model::Guarantee;
use rowlock_model::finding::{Finding, FindingKind};

use crate::runtime::Completion;
use crate::state::global::{ClientState, GlobalState, PathAbort};
use crate::state::trie::NodeId;

impl GlobalState {
    fn reports_leaks(&self) -> bool {
        self.config.no_leak && !self.tolerates(&Finding::of(FindingKind::Leak))
    }

    /// Checks for resources left on a pooler's server connections once all processes have finished.
    /// Before that, they could belong to any process.
    pub(crate) fn check_pool(&self) -> Result<(), PathAbort> {
        let held = self.reports_leaks().then(|| self.db.pool_held_resources());
        match held.filter(|held| !held.is_empty()) {
            None => Ok(()),
            Some(held) => Err(PathAbort::violation(
                Guarantee::NoLeak.into(),
                format!(
                    "all processes have finished, but a server connection of the pooler \
                     still holds {}",
                    held.join(", ")
                ),
            )),
        }
    }

    /// Returns whether reporting a leak would hide the failure of a process that has finished at `last`. See
    /// [`Oracle::accepts_exit`](rowlock_oracle::Oracle::accepts_exit).
    fn would_hide_failure(&self, process: usize, last: NodeId) -> bool {
        let actor = &self.config.actors[process];
        let node = self.tries[actor.trie].node(last);
        let is_accepted = || {
            let race = self.race.as_ref()?;
            let oracle = race.serial_results.oracle.as_ref()?;
            Some(oracle.accepts_exit(&race.specs[actor.trie].name, node.answers().last()?))
        };
        actor.is_external
            && matches!(node.finish, Some(Completion::Failed(_)))
            && is_accepted() != Some(true)
    }

    /// Checks for resources that a finished process holds permanently. Closed or lost sessions are
    /// exempt, because the server releases their resources when it detects the disconnect.
    pub(super) fn check_leaks(&mut self, process: usize, last: NodeId) -> Result<(), PathAbort> {
        if !self.reports_leaks() || self.would_hide_failure(process, last) {
            return Ok(());
        }
        let node = self.tries[self.config.actors[process].trie].node(last);
        for (at, conn) in self.state.connections.iter().enumerate() {
            let server = self.server_id(at);
            let is_owned = usize::from(conn.process) == process && conn.client == ClientState::Open;
            if !is_owned || self.db.is_terminated(server) {
                continue;
            }
            let mut held = self.db.held_resources(server);
            // Many drivers begin a transaction implicitly, and a program that has only read has no
            // reason to end it before exiting.
            if self.config.actors[process].is_external && self.db.has_transaction(server) {
                held.remove(0);
            }
            if !held.is_empty() && node.perhaps_closed().contains(&conn.local) {
                self.has_possible_leak = true;
            } else if !held.is_empty() {
                return Err(PathAbort::violation(
                    Guarantee::NoLeak.into(),
                    format!(
                        "{} has finished but still holds {}",
                        self.session_name(at),
                        held.join(", ")
                    ),
                ));
            }
        }
        Ok(())
    }
}
