//! Records the [observations](rowlock_engine::observation) of statements, and tracks what they
//! observe from then on.

use rowlock_engine::observation::Observed;
use rowlock_model::DbError;

use crate::Store;

impl Store {
    /// Stops maintaining the data of the system views and `xmax`, unless a statement has read them.
    pub(crate) fn track_only_observed(&mut self) {
        self.tracks_only_observed = true;
        self.tracks_views = self.observations.contains(Observed::Activity);
    }

    /// Records that the running statement depends on the identity of a session.
    pub(crate) fn observe_sessions(&mut self) {
        self.observations.record(Observed::Sessions);
    }

    /// Records that the running statement reads a setting. Only the client name identifies a session.
    pub(crate) fn observe_setting(&mut self, name: &str) {
        if name.eq_ignore_ascii_case("application_name") {
            self.observe_sessions();
        }
    }

    /// Records that the running statement reads transaction IDs or tuple locations.
    ///
    /// # Errors
    /// See [`observe_activity`](Self::observe_activity).
    pub(crate) fn observe_identifiers(&mut self) -> Result<(), DbError> {
        self.observe(Observed::Identifiers, Store::track_exact_ids)
    }

    /// Records that the running statement reads OIDs. Those of the setup are the same in all states.
    ///
    /// # Errors
    /// See [`observe_activity`](Self::observe_activity).
    pub(crate) fn observe_oids(&mut self) -> Result<(), DbError> {
        if self.catalog_unrecorded().assigned_oids() == self.setup_oids {
            Ok(())
        } else {
            self.observe_identifiers()
        }
    }

    /// Records that the running statement depends on what other sessions are doing. Such a
    /// statement also tells them apart: it lists them by number, in its result or in its journal,
    /// and renaming the sessions changes neither.
    ///
    /// # Errors
    /// Fails if the server has not tracked that so far, because the result could be wrong. The
    /// search then starts again.
    pub(crate) fn observe_activity(&mut self) -> Result<(), DbError> {
        self.observe_sessions();
        self.observe(Observed::Activity, Store::track_views)
    }

    fn observe(&mut self, observed: Observed, track: fn(&mut Store)) -> Result<(), DbError> {
        if !self.observations.record(observed) {
            return Ok(());
        }
        let detail = self.fingerprint_detail();
        track(self);
        if self.tracks_only_observed && self.fingerprint_detail() != detail {
            Err(DbError::unsupported(
                "reading system views or system columns that the search has not tracked",
                None,
            ))
        } else {
            Ok(())
        }
    }
}
