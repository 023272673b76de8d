//! What is still held when those who took it are done.

use rowlock_model::Guarantee;

use crate::state::global::{ClientState, GlobalState, PathAbort, Phase};

impl GlobalState {
    /// What stays on the server connections of a pooler when everybody is done. Before that, it may be anybody's.
    pub(crate) fn check_pool(&self) -> Result<(), PathAbort> {
        let held = self.no_leak.then(|| self.db.pool_held_resources());
        match held.filter(|held| !held.is_empty()) {
            None => Ok(()),
            Some(held) => Err(PathAbort::Violation {
                property: Guarantee::NoLeak.name().to_owned(),
                detail: format!(
                    "all are done, and a server connection of the pooler still has {}",
                    held.join(", ")
                ),
            }),
        }
    }

    /// What a process that is done keeps from others, for good: of a session that it closed or lost
    /// nothing is left as soon as the server notices.
    pub(crate) fn check_leaks(&self, process: usize) -> Result<(), PathAbort> {
        if !self.no_leak || self.processes[process].phase != Phase::Done {
            return Ok(());
        }
        for (at, conn) in self.connections.iter().enumerate() {
            let server = self.server_id(at);
            let is_owned = usize::from(conn.process) == process && conn.client == ClientState::Open;
            if !is_owned || self.db.is_terminated(server) {
                continue;
            }
            let held = self.db.held_resources(server);
            if !held.is_empty() {
                return Err(PathAbort::Violation {
                    property: Guarantee::NoLeak.name().to_owned(),
                    detail: format!(
                        "{} is done and still has {}",
                        self.session_name(at),
                        held.join(", ")
                    ),
                });
            }
        }
        Ok(())
    }
}
