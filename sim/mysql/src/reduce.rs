//! Implements [`Reduce`], which supports the state-space reductions of the explorer.

use rowlock_engine::database::{Reduce, RenameSessions, Renaming};
use rowlock_engine::dataflow::{AbstractState, UsageOptions, UsageSummary};
use rowlock_model::schedule::SessionId;

use crate::MySql;

impl Reduce for MySql {
    fn has_verified_footprints(&self) -> bool {
        // Verified by the random programs in `tests/reductions`.
        true
    }

    fn exposes_session_ids(&self) -> bool {
        self.store.sessions_observed() || self.store.draws.exposes_session_ids()
    }

    fn track_usage(&mut self, options: UsageOptions) {
        self.start_usage(options);
    }

    fn usage_summary(&self) -> UsageSummary {
        self.summarize_usage()
    }

    fn abstract_state(&mut self) -> Option<&mut dyn AbstractState> {
        let has_projection = self.summarize_usage().has_projection;
        has_projection.then_some(self)
    }

    fn is_memoizable(&self) -> bool {
        // A memoized step has no report for its client.
        !self.serves_clients
    }

    fn session_renaming(&mut self) -> Option<&mut dyn RenameSessions> {
        Some(self)
    }
}

impl RenameSessions for MySql {
    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> u128 {
        self.store.world.fingerprint_renamed(renaming)
    }

    fn session_color(&mut self, session: SessionId, alone: &Renaming) -> u128 {
        self.store.session_digest(session, alone)
    }
}
