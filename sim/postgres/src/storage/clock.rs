//! Whether some program has seen what time it is.
//!
//! Times that are only stored, compared, and moved by spans of fixed length do not tell. What tells is any
//! time that a client gets or sends, one that is written in a statement or in the schema, and everything of
//! which [`rowlock_engine::clock`] hears.

use rowlock_engine::clock;
use rowlock_engine::database::{Abstraction, Progress, Request, Response};
use rowlock_model::{QueryResult, Value};

use crate::Store;

impl Store {
    /// Sets what the time counts for.
    pub(crate) fn set_clock(&mut self, abstraction: Abstraction) {
        self.world.set_clock_abstraction(abstraction);
        if self.tracks_clock() && self.schema_has_timestamps() {
            self.world.mark_clock_observed();
        }
    }

    #[inline]
    fn tracks_clock(&self) -> bool {
        matches!(
            self.world.clock_abstraction(),
            Abstraction::ExactTracked | Abstraction::UntilObserved
        )
    }

    /// Whether a default, a constraint, an index or a partition is about a certain time. Asked once; the
    /// printed schema has all of them.
    fn schema_has_timestamps(&self) -> bool {
        let schema = format!("{:?}", self.catalog_unrecorded().view(None).0);
        schema.contains("Timestamp(") || schema.contains("TimestampTz(")
    }

    /// Something begins that may depend on what time it is.
    pub(crate) fn mark_clock_observed(&mut self) {
        if self.tracks_clock() {
            self.world.mark_clock_observed();
        }
    }

    /// Before a request is carried out.
    #[inline]
    pub(crate) fn begin_clock_tracking(&mut self, request: &Request) {
        if !self.tracks_clock() {
            return;
        }
        clock::take_observed();
        if let Request::Exec(_, args) = request
            && args.iter().any(Value::has_finite_timestamp)
        {
            self.world.mark_clock_observed();
        }
    }

    /// After a request was carried out as far as `progress` says. Who `only_asks` whether there is a row
    /// does not look at it.
    #[inline(always)]
    pub(crate) fn end_clock_tracking(&mut self, progress: &Progress, existence_only: bool) {
        if !self.tracks_clock() {
            return;
        }
        let has_timestamp = |reply: &QueryResult| {
            let mut values = reply.rows.iter().flat_map(|row| row.iter());
            !existence_only && values.any(Value::has_finite_timestamp)
        };
        let returned_timestamp = match progress {
            Progress::Done(Response::Exec(Ok(reply))) => has_timestamp(reply),
            Progress::Done(Response::Batch(Ok(batch))) => batch.replies.iter().any(has_timestamp),
            _ => false,
        };
        if clock::take_observed() || returned_timestamp {
            self.world.mark_clock_observed();
        }
    }
}
