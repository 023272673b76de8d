//! Implements [`Reduce`], which supports the state-space reductions of the explorer.

use rowlock_engine::database::{
    Abstraction, Database, InternResponses, OrderAndTime, Progress, Reduce, RenameSessions,
    Renaming, Request, Response, SubmitResult,
};
use rowlock_engine::dataflow::{AbstractState, UsageOptions, UsageSummary};
use rowlock_engine::observation::Observed;
use rowlock_model::schedule::SessionId;

use super::Postgres;

impl Reduce for Postgres {
    fn has_verified_footprints(&self) -> bool {
        // Verified by `tests/reductions`.
        true
    }

    fn exposes_session_ids(&self) -> bool {
        self.store.observations.contains(Observed::Sessions)
            || self.store.exposes_session_order
            || self.store.draws.exposes_session_ids()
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
        false
    }

    fn order_and_time(&mut self) -> Option<&mut dyn OrderAndTime> {
        Some(self)
    }

    fn session_renaming(&mut self) -> Option<&mut dyn RenameSessions> {
        Some(self)
    }

    fn response_interning(&mut self) -> Option<&mut dyn InternResponses> {
        Some(self)
    }
}

impl OrderAndTime for Postgres {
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
}

impl RenameSessions for Postgres {
    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> u128 {
        self.store.ssi_touch();
        self.store.world.fingerprint_renamed(renaming)
    }

    fn session_color(&mut self, session: SessionId, alone: &Renaming) -> u128 {
        self.store.session_digest(session, alone)
    }
}

impl InternResponses for Postgres {
    fn submit_interned(&mut self, session: SessionId, request: &Request) -> SubmitResult {
        let progress = self.submit(session, request);
        if let (Request::Exec(statement, _), Progress::Done(Response::Exec(Ok(result)))) =
            (request, &progress)
            && let Some(number) = self.result_interner.intern(*statement, result)
        {
            return SubmitResult::Interned(number);
        }
        SubmitResult::Other(progress)
    }

    fn interned_response(&self, number: u32) -> Response {
        Response::Exec(Ok(self.result_interner.get(number).clone()))
    }
}
