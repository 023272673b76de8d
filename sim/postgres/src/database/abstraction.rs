//! Connects the server to the [data-flow analysis](rowlock_engine::dataflow), and implements
//! [`AbstractState`].

use std::sync::Arc;

use rowlock_engine::database::{Audit, Database, Renaming};
use rowlock_engine::dataflow::{
    AbstractState, ColumnUsage, UsageOptions, UsageSummary, View, ViewBuilder,
};
use rowlock_engine::observation::Observed;
use rowlock_engine::world::Inclusion;
use rowlock_model::schedule::SessionId;
use rowlock_sql_postgres::parse::control::Control;
use rowlock_sql_postgres::plan::dataflow::schema_flow;

use super::Postgres;
use crate::{Object, RelId, Store};

impl Store {
    /// Records an operation that the analysis does not cover.
    pub(crate) fn observe_all_columns(&mut self) {
        if let Some(usage) = &mut self.usage {
            usage.observe_everything();
        }
    }

    /// Records a statement without a plan. Most of them touch no row.
    pub(crate) fn record_control(&mut self, control: &Control) {
        use Control as C;
        let touches_no_row = matches!(
            control,
            C::Begin { .. }
                | C::Commit { .. }
                | C::Rollback { .. }
                | C::Savepoint { .. }
                | C::Release { .. }
                | C::RollbackTo { .. }
                | C::SetTransaction { .. }
                | C::SetCharacteristics { .. }
                | C::SetConstraints { .. }
                | C::Set { .. }
                | C::Reset { .. }
                | C::Show { .. }
                | C::Listen { .. }
                | C::Unlisten { .. }
                | C::Notify { .. }
                | C::Deallocate { .. }
        );
        if !touches_no_row {
            self.observe_all_columns();
        }
    }
}

impl Postgres {
    pub(super) fn start_usage(&mut self, options: UsageOptions) {
        let store = &self.store;
        let (schema, _) = store.catalog_unrecorded().view(None);
        let flow = schema_flow(schema.tables.values().map(|table| &**table));
        let rows = store
            .world
            .objects()
            .filter_map(|(_, object)| match object {
                Object::Version(version) => Some(&version.row[..]),
                _ => None,
            });
        let mut usage = ColumnUsage::new(options, &flow, rows);
        if !store.server().prepared.is_empty() {
            usage.observe_everything();
        }
        self.store.usage = Some(Box::new(usage));
    }

    pub(super) fn summarize_usage(&self) -> UsageSummary {
        let store = &self.store;
        let mut summary = store
            .usage
            .as_ref()
            .map_or_else(UsageSummary::default, |u| u.summary());
        // Exact fingerprints contain the absolute times of `pg_stat_activity`.
        summary.has_projection &= !store.world.is_exact() && !store.is_clock_unbounded;
        summary.exposes_sessions = store.observations.contains(Observed::Sessions)
            || store.exposes_session_order
            || store.draws.has_drawn_number();
        summary
    }
}

impl AbstractState for Postgres {
    fn drawn_uuid(&self, text: &[u8]) -> Option<Arc<str>> {
        self.store.usage.as_ref()?.drawn_uuid(text).cloned()
    }

    fn is_inert(&self, session: SessionId) -> bool {
        // This also rules out listeners and temporary tables.
        let is_anonymous = !self.store.observations.contains(Observed::Sessions);
        let state = self.store.session(session);
        is_anonymous
            && (self.is_terminated(session)
                || (state.pending.is_none()
                    && state.transaction.is_none()
                    && !state.has_timeouts()
                    && self.held_resources(session).is_empty()))
    }

    fn view(&mut self, may_advance: bool) -> View {
        let store = &self.store;
        let usage = store.usage.as_ref().expect("the usage is tracked");
        let now = self.now_micros();
        let mut earliest = now;
        let mut has_suspended = false;
        for session in self.sessions() {
            let state = store.session(session);
            let starts = [
                state.transaction.map(|open| open.start_micros),
                state.pending.as_ref().map(|pending| pending.start_micros),
            ];
            earliest = starts.into_iter().flatten().fold(earliest, i64::min);
            has_suspended |= state.pending.is_some() || !state.deferred.is_empty();
        }
        let latest = (!may_advance).then(|| now + store.remaining_auto_micros());
        let mut builder = ViewBuilder::new(usage, (now, 1), (earliest, latest), has_suspended);
        for table in builder.tables() {
            for row in store.rows_unrecorded(RelId(table)) {
                builder.add_row(table, row);
            }
        }
        builder.finish()
    }

    fn abstract_fingerprint(
        &mut self,
        view: &View,
        renaming: &Renaming,
        omitted: &[SessionId],
    ) -> u128 {
        self.store.ssi_touch();
        let world = &mut self.store.world;
        world.abstract_fingerprint(view, renaming, |object, world| match object {
            Object::Session(session, _) if omitted.contains(session) => Inclusion::Omitted,
            Object::Xact(xact) if omitted.contains(&xact.session) => Inclusion::Omitted,
            Object::Heap(heap)
                if !view.projection().affects(heap.rel.0)
                    && !heap.references_sessions(world)
                    && !heap.has_timestamps(world) =>
            {
                Inclusion::Unchanged
            }
            Object::Catalog(catalog) if !catalog.references_sessions() => Inclusion::Unchanged,
            Object::Sequence(..) => Inclusion::Unchanged,
            _ => Inclusion::Projected,
        })
    }
}
