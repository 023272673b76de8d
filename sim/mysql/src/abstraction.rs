//! Connects the server to the [data-flow analysis](rowlock_engine::dataflow), and implements
//! [`AbstractState`].

use std::sync::Arc;

use rowlock_engine::database::{Database, Renaming};
use rowlock_engine::dataflow::{
    AbstractState, ColumnUsage, UsageOptions, UsageSummary, View, ViewBuilder,
};
use rowlock_engine::world::{Inclusion, Object as _};
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;
use rowlock_sql_mysql_sqlite::parse::ast::{Control, NodeKind, SetItem};
use rowlock_sql_mysql_sqlite::plan::dataflow::schema_flow;

use crate::storage::object::Object;
use crate::{MySql, Store};

/// `NOW()` is truncated to whole seconds, so only a shift by whole seconds preserves behavior.
const SHIFT_UNIT_MICROS: i64 = 1_000_000;

/// Returns whether an item of `SET` assigns a constant or another system variable to a system
/// variable.
fn sets_constant(item: &SetItem) -> bool {
    use NodeKind as N;
    let SetItem::System { value, .. } = item else {
        return false;
    };
    matches!(
        value.kind,
        N::Null
            | N::Bool(_)
            | N::Integer(_)
            | N::Decimal(_)
            | N::Float(_)
            | N::Text(_)
            | N::Name(_)
            | N::SystemVariable(_)
            | N::Default(None)
    )
}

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
        let touches_no_row = match control {
            C::Begin { .. }
            | C::StartTransaction { .. }
            | C::Commit { .. }
            | C::Rollback { .. }
            | C::Savepoint { .. }
            | C::RollbackTo { .. }
            | C::Release { .. }
            | C::SetTransaction { .. }
            | C::Use(_) => true,
            C::Set(items) => items.iter().all(sets_constant),
            _ => false,
        };
        if !touches_no_row {
            self.observe_all_columns();
        }
    }

    /// Checks that the session has the settings that the analysis assumes.
    pub(crate) fn check_analyzed_settings(&mut self, session: SessionId) {
        let settings = &self.session(session).settings;
        if settings.utc_offset_minutes != 0 || !settings.sql_mode.is_strict() {
            self.observe_all_columns();
        }
    }
}

impl MySql {
    pub(crate) fn start_usage(&mut self, options: UsageOptions) {
        let store = &self.store;
        let flow = schema_flow(store.schema().layouts().map(|layout| &*layout.table));
        let indexes = store
            .world
            .objects()
            .filter_map(|(_, object)| match object {
                Object::Records(records) => Some(records),
                _ => None,
            });
        let records = indexes.flat_map(|records| records.iter());
        let rows = records.map(|(_, record)| &record.newest.row[..]);
        self.store.usage = Some(Box::new(ColumnUsage::new(options, &flow, rows)));
    }

    pub(crate) fn summarize_usage(&self) -> UsageSummary {
        let store = &self.store;
        let mut summary = store
            .usage
            .as_ref()
            .map_or_else(UsageSummary::default, |u| u.summary());
        // Warnings quote values, and the system views show absolute times.
        summary.has_projection &= !store.world.is_exact() && !store.views_observed();
        summary.exposes_sessions = store.sessions_observed() || store.draws.has_drawn_number();
        summary
    }
}

impl AbstractState for MySql {
    fn drawn_uuid(&self, text: &[u8]) -> Option<Arc<str>> {
        self.store.usage.as_ref()?.drawn_uuid(text).cloned()
    }

    fn is_inert(&self, session: SessionId) -> bool {
        let state = self.store.session(session);
        let trx = self.store.trx(session);
        // Only DDL and `LOCK TABLES` wait for table locks, and they turn the projection off.
        let mut user_locks = self.store.user_locks().iter();
        state.pending.is_none()
            && state.idle_deadline_micros.is_none()
            && trx.view.is_none()
            && trx.undo.is_empty()
            && trx.locks.is_empty()
            && user_locks.all(|(_, owner, _)| owner != session)
    }

    fn view(&mut self, may_advance: bool) -> View {
        let store = &self.store;
        let usage = store.usage.as_ref().expect("the usage is tracked");
        let now = self.now_micros();
        let pending = store
            .sessions()
            .filter_map(|s| store.session(s).pending.as_ref());
        let mut earliest = now;
        let mut has_suspended = false;
        for journal in pending.map(|pending| &pending.journal) {
            has_suspended = true;
            if !journal.ignores_clock {
                earliest = earliest.min(journal.start_micros);
            }
        }
        let range = (earliest, (!may_advance).then_some(now));
        let mut builder = ViewBuilder::new(usage, (now, SHIFT_UNIT_MICROS), range, has_suspended);
        for table in builder.tables() {
            let Some(layout) = store.schema().layout(TableId(table)) else {
                continue;
            };
            for (_, record) in store.records(layout.clustered().id).iter() {
                for version in record.versions() {
                    builder.add_row(table, &version.row);
                }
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
        let world = &mut self.store.world;
        world.abstract_fingerprint(view, renaming, |object, world| match object {
            Object::Session(session, _) if omitted.contains(session) => Inclusion::Omitted,
            Object::Trx(trx) if omitted.contains(&trx.session) => Inclusion::Omitted,
            Object::Schema(_) | Object::AutoIncrement(..) if !object.references_sessions(world) => {
                Inclusion::Unchanged
            }
            _ => Inclusion::Projected,
        })
    }
}

#[cfg(test)]
mod tests {
    use rowlock_engine::database::BoxedEngine;
    use rowlock_engine::dataflow::UsageOptions;
    use rowlock_model::DefaultVersions;

    use crate::MySql;
    use crate::flavor::Flavor;

    fn inspects_timestamps(sql: &str) -> bool {
        let flavor = Flavor::mysql(DefaultVersions::default().mysql);
        let mut db: BoxedEngine = Box::new(MySql::new(flavor));
        db.track_usage(UsageOptions::default());
        rowlock_engine::setup::run(&mut db, sql, &[sql.to_owned()]).unwrap();
        db.usage_summary().time_uses.inspects_timestamps
    }

    #[test]
    fn a_test_for_the_time_zone_tables_inspects_no_time() {
        let convert = "SELECT CONVERT_TZ('2001-01-01 01:00:00', 'UTC', 'UTC')";
        assert!(!inspects_timestamps(&format!("{convert} IS NOT NULL")));
        assert!(inspects_timestamps(convert));
    }
}
