//! Implements [`Reduce`], which supports the state-space reductions of the explorer.

use rowlock_engine::database::{
    Abstraction, Database, MemoMode, Reduce, Renaming, Request, Response, SubmitResult,
};
use rowlock_engine::dataflow::{AbstractState, UsageOptions, UsageSummary};
use rowlock_model::schedule::SessionId;

use crate::MySql;

impl Reduce for MySql {
    fn has_verified_footprints(&self) -> bool {
        // Verified by the random programs in `tests/reductions`.
        true
    }

    fn set_row_order(&mut self, _order: Abstraction) {}

    fn row_order(&self) -> Abstraction {
        Abstraction::Exact
    }

    fn set_clock_abstraction(&mut self, _clock: Abstraction) {}

    fn clock_abstraction(&self) -> Abstraction {
        Abstraction::Exact
    }

    fn mark_clock_observed(&mut self) {}

    fn uses_relative_time(&self) -> bool {
        false
    }

    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> Option<u128> {
        Some(self.store.world.fingerprint_renamed(renaming))
    }

    fn session_color(&mut self, session: SessionId, alone: &Renaming) -> u128 {
        self.store.session_digest(session, alone)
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

    fn set_memo_mode(&mut self, _memory: MemoMode, _sessions: u8) {}

    fn memo_stats(&self) -> (u64, u64) {
        (0, 0)
    }

    fn submit_interned(&mut self, session: SessionId, request: &Request) -> SubmitResult {
        SubmitResult::Other(self.submit(session, request))
    }

    fn interned_response(&self, number: u32) -> Response {
        unreachable!("this server numbers no answers, but {number} is asked for")
    }
}
