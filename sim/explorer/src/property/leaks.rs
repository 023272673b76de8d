//! What is still held when those who took it are done.

use rowlock_model::Guarantee;

use crate::state::global::{Client, Flaw, Phase, World};

impl World {
    /// What stays on the server connections of a pooler when everybody is done. Before that, it may be anybody's.
    pub(crate) fn check_pool(&self) -> Result<(), Flaw> {
        let kept = self.no_leak.then(|| self.db.left_in_pool());
        match kept.filter(|kept| !kept.is_empty()) {
            None => Ok(()),
            Some(kept) => Err(Flaw::Violation {
                property: Guarantee::NoLeak.name().to_owned(),
                detail: format!(
                    "all are done, and a server connection of the pooler still has {}",
                    kept.join(", ")
                ),
            }),
        }
    }

    /// What a process that is done keeps from others, for good: of a session that it closed or lost
    /// nothing is left as soon as the server notices.
    pub(crate) fn check_leaks(&self, process: usize) -> Result<(), Flaw> {
        if !self.no_leak || self.processes[process].phase != Phase::Done {
            return Ok(());
        }
        for (at, line) in self.lines.iter().enumerate() {
            let server = self.server_id(at);
            let is_its_own = usize::from(line.process) == process && line.client == Client::Open;
            if !is_its_own || self.db.is_gone(server) {
                continue;
            }
            let kept = self.db.leftovers(server);
            if !kept.is_empty() {
                return Err(Flaw::Violation {
                    property: Guarantee::NoLeak.name().to_owned(),
                    detail: format!(
                        "{} is done and still has {}",
                        self.session_name(at),
                        kept.join(", ")
                    ),
                });
            }
        }
        Ok(())
    }
}
