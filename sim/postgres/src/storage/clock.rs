//! Tracks whether any program has observed absolute time.
//!
//! Timestamps that are only stored, compared or shifted by fixed-length intervals do not reveal it.
//! It is observed through any timestamp that a client receives or sends, any timestamp literal in a
//! statement or in the schema, and everything reported to [`rowlock_engine::clock`].

use rowlock_engine::clock;
use rowlock_engine::database::{Abstraction, Progress, Request, Response};
use rowlock_model::server_id::UUID_NODE;
use rowlock_model::{QueryResult, Value};

use super::object::name;
use crate::Store;

impl Store {
    /// Sets how the fingerprint treats absolute time.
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

    /// Returns whether a default, constraint, index or partition bound contains a timestamp
    /// literal. This is called only once, so it searches the `Debug` output of the schema, which
    /// covers them all.
    fn schema_has_timestamps(&self) -> bool {
        let schema = format!("{:?}", self.catalog_unrecorded().view(None).0);
        schema.contains("Timestamp(") || schema.contains("TimestampTz(")
    }

    /// Marks absolute time as observed before an operation that may depend on it.
    pub(crate) fn mark_clock_observed(&mut self) {
        if self.tracks_clock() {
            self.world.mark_clock_observed();
        }
    }

    /// Returns a version 7 UUID. The server's timestamp is finer than a microsecond, so the values
    /// ascend in the order of the calls of all sessions. A counter replaces its fractional part.
    pub(crate) fn next_time_ordered_uuid(&mut self) -> String {
        self.mark_clock_observed();
        self.world.footprint.write(name::CLOCK);
        let server = self.server_mut();
        server.time_ordered_uuids += 1;
        let ms = server.now_micros / 1_000;
        let count = server.time_ordered_uuids;
        format!(
            "{:08x}-{:04x}-7{:03x}-{:04x}-{UUID_NODE}",
            ms >> 16,
            ms & 0xffff,
            count >> 14 & 0xfff,
            count & 0x3fff | 0x8000,
        )
    }

    /// Starts tracking a request. A timestamp argument counts as an observation.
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

    /// Finishes tracking a request that ran as far as `progress`. A timestamp in the result counts
    /// as an observation, unless `existence_only` says that the caller only checks whether a row
    /// exists.
    #[inline(always)]
    pub(crate) fn end_clock_tracking(&mut self, progress: &Progress, existence_only: bool) {
        if !self.tracks_clock() {
            return;
        }
        let has_timestamp = |result: &QueryResult| {
            let mut values = result.rows.iter().flat_map(|row| row.iter());
            !existence_only && values.any(Value::has_finite_timestamp)
        };
        let returned_timestamp = match progress {
            Progress::Done(Response::Exec(Ok(result))) => has_timestamp(result),
            Progress::Done(Response::Batch(Ok(batch))) => batch.replies.iter().any(has_timestamp),
            _ => false,
        };
        if clock::take_observed() || returned_timestamp {
            self.world.mark_clock_observed();
        }
    }
}
