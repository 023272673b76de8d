//! Whether some program has seen what time it is.
//!
//! Times that are only stored, compared, and moved by spans of fixed length do not tell. What tells is any
//! time that a client gets or sends, one that is written in a statement or in the schema, and everything of
//! which [`rowlock_engine::clock`] hears.

use rowlock_engine::clock;
use rowlock_engine::database::{Answer, Matters, Progress, Request};
use rowlock_model::{Reply, Value};

use crate::Store;

impl Store {
    /// Sets what the time counts for.
    pub(crate) fn set_clock(&mut self, matters: Matters) {
        self.world.set_clock(matters);
        if self.watches_clock() && self.schema_has_instants() {
            self.world.show_clock();
        }
    }

    #[inline]
    fn watches_clock(&self) -> bool {
        matches!(self.world.clock(), Matters::Watched | Matters::IfSeen)
    }

    /// Whether a default, a constraint, an index or a partition is about a certain time. Asked once; the
    /// printed schema has all of them.
    fn schema_has_instants(&self) -> bool {
        let schema = format!("{:?}", self.catalog_unrecorded().view(None).0);
        schema.contains("Timestamp(") || schema.contains("TimestampTz(")
    }

    /// Something begins that may depend on what time it is.
    pub(crate) fn note_clock(&mut self) {
        if self.watches_clock() {
            self.world.show_clock();
        }
    }

    /// Before a request is carried out.
    #[inline]
    pub(crate) fn begin_looking(&mut self, request: &Request) {
        if !self.watches_clock() {
            return;
        }
        clock::was_seen();
        if let Request::Exec(_, args) = request
            && args.iter().any(Value::is_instant)
        {
            self.world.show_clock();
        }
    }

    /// After a request was carried out as far as `progress` says. Who `only_asks` whether there is a row
    /// does not look at it.
    #[inline(always)]
    pub(crate) fn end_looking(&mut self, progress: &Progress, only_asks: bool) {
        if !self.watches_clock() {
            return;
        }
        let shows = |reply: &Reply| {
            let mut values = reply.rows.iter().flat_map(|row| row.iter());
            !only_asks && values.any(Value::is_instant)
        };
        let answered = match progress {
            Progress::Done(Answer::Exec(Ok(reply))) => shows(reply),
            Progress::Done(Answer::Batch(Ok(batch))) => batch.replies.iter().any(shows),
            _ => false,
        };
        if clock::was_seen() || answered {
            self.world.show_clock();
        }
    }
}
