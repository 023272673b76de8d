//! Implements [`Reduce`], which supports the state-space reductions of the explorer.

use rowlock_engine::database::{
    Abstraction, Database, MemoMode, Progress, Reduce, Renaming, Request, Response, SubmitResult,
};
use rowlock_model::schedule::SessionId;

use super::Postgres;

impl Reduce for Postgres {
    fn has_verified_footprints(&self) -> bool {
        // Verified by `tests/reductions`.
        true
    }

    fn set_row_order(&mut self, order: Abstraction) {
        self.store.set_row_order(order);
    }

    fn row_order(&self) -> Abstraction {
        self.store.row_order
    }

    fn set_clock_abstraction(&mut self, clock: Abstraction) {
        self.store.set_clock(clock);
    }

    fn clock_abstraction(&self) -> Abstraction {
        self.store.world.clock_abstraction()
    }

    fn mark_clock_observed(&mut self) {
        self.store.world.mark_clock_observed();
    }

    #[inline]
    fn uses_relative_time(&self) -> bool {
        self.store.world.uses_relative_time()
    }

    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> Option<u128> {
        // The SSI state is stored in an order that depends on session IDs.
        (!self.store.ssi_in_use()).then(|| self.store.world.fingerprint_renamed(renaming))
    }

    fn session_color(&mut self, session: SessionId, alone: &Renaming) -> u128 {
        self.store.session_digest(session, alone)
    }

    fn exposes_session_ids(&self) -> bool {
        self.exposes_session_ids || self.store.draws.exposes_session_ids()
    }

    fn is_memoizable(&self) -> bool {
        false
    }

    fn set_memo_mode(&mut self, _memory: MemoMode, _sessions: u8) {}

    fn memo_stats(&self) -> (u64, u64) {
        (0, 0)
    }

    fn submit_interned(&mut self, session: SessionId, request: &Request) -> SubmitResult {
        let progress = self.submit(session, request);
        if let (Request::Exec(statement, _), Progress::Done(Response::Exec(Ok(reply)))) =
            (request, &progress)
            && let Some(number) = self.replies.intern(*statement, reply)
        {
            return SubmitResult::Interned(number);
        }
        SubmitResult::Other(progress)
    }

    fn interned_response(&self, number: u32) -> Response {
        Response::Exec(Ok(self.replies.get(number).clone()))
    }
}
