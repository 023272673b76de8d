//! Finds the [known differences](crate::difference) that apply to the plan of a locking statement.

use rowlock_model::{DbError, Isolation};
use rowlock_sql_mysql_sqlite::exec::storage::{
    AccessPath, AccessPlan, JoinMethod, Purpose, SourcePlan,
};
use rowlock_sql_mysql_sqlite::plan::query::{Body, CteBody, RangeEntry, RangeKind, Source};

use super::access_path::prerequisites;
use super::join_order::{simple_subquery, stored_tables};
use crate::difference::{
    LARGE_JOIN, LOCKING_DERIVED_TABLE, PREFIX_INDEX, SEMIJOIN_KEEPS_LOCKS, SUBQUERY_FIRST,
};
use crate::exec::handler::Handler;
use crate::flavor::Server;

impl Handler<'_> {
    /// Records the known differences that apply to a source which locks rows under the plan `chosen`.
    ///
    /// # Errors
    /// Fails as unsupported if the server would store other values than the simulator.
    pub(crate) fn record_plan_differences(
        &mut self,
        plan: &SourcePlan<'_>,
        chosen: &AccessPlan,
    ) -> Result<(), DbError> {
        if chosen.impossible {
            return Ok(());
        }
        let mut paths = plan.source.range.iter().zip(&chosen.access);
        if self.store.flavor.skips_prefix_indexes()
            && paths.any(|(entry, path)| searches_prefix_index(entry, path))
        {
            self.store.differences.record(&PREFIX_INDEX);
        }
        match &plan.source.range[..] {
            [entry] if plan.source.filter.iter().any(|c| c.has_subquery) => {
                self.record_subquery_differences(plan, entry, chosen)?;
            }
            [] | [_] => {}
            _ => self.record_join_differences(plan, chosen),
        }
        Ok(())
    }

    fn record_join_differences(&mut self, plan: &SourcePlan<'_>, chosen: &AccessPlan) {
        let range = &plan.source.range;
        let is_open = || {
            let after = prerequisites(plan).0;
            after.iter().filter(|entries| **entries == 0).count() > 1
        };
        if stored_tables(plan.source).count() > 2
            && !range[chosen.order[0]].has_constant_unique_key()
            && is_open()
        {
            self.store.differences.record(&LARGE_JOIN);
        }
        if self.store.flavor.server == Server::MySql
            && self.store.session(self.session).level <= Isolation::ReadCommitted
            && plan.purposes.iter().any(|p| *p != Purpose::Read)
            && !range[chosen.order[0]].has_constant_unique_key()
            && chosen.order[1..]
                .iter()
                .any(|at| is_locking_derived_table(plan, &range[*at]))
        {
            self.store.differences.record(&LOCKING_DERIVED_TABLE);
        }
    }

    fn record_subquery_differences(
        &mut self,
        plan: &SourcePlan<'_>,
        entry: &RangeEntry,
        chosen: &AccessPlan,
    ) -> Result<(), DbError> {
        let server = self.store.flavor.server;
        let info = self.info;
        let level = self.store.session(self.session).level;
        if let Some((at, _, select)) = simple_subquery(plan.source)
            && chosen.method != JoinMethod::SubqueryPerRow
            && chosen.access[0].conditions.contains(&at)
            && !select.source.range[0].has_constant_unique_key()
            && (locks_rows(&select.source)
                || info.takes_shared_locks(level, info.writes, plan.read_context.in_set))
        {
            for table in stored_tables(&select.source) {
                let layout = self.store.layout(table);
                if self.store.records(layout.clustered().id).iter().count() > 1 {
                    let table = u64::from(table.0);
                    self.store
                        .differences
                        .record_if_caused(&SUBQUERY_FIRST, table);
                }
            }
        }
        // A write becomes a join only without `ORDER BY` and `LIMIT`.
        if plan.purposes[0] != Purpose::Update
            || !plan.order.is_empty()
            || plan.limit.is_some()
            || simple_subquery(plan.source).is_none()
        {
            return Ok(());
        }
        if server != Server::MariaDb1011
            && level <= Isolation::ReadCommitted
            && !entry.has_constant_unique_key()
        {
            self.store.differences.record(&SEMIJOIN_KEEPS_LOCKS);
        }
        if server != Server::MariaDb1011 && info.reads_assigned_column {
            // The server runs the update as a join, whose assignments can read the old values.
            let feature = "an UPDATE with IN (SELECT ..) that reads a column after assigning to it";
            return Err(DbError::unsupported(feature, None));
        }
        Ok(())
    }
}

fn searches_prefix_index(entry: &RangeEntry, path: &AccessPath) -> bool {
    let (RangeKind::Table(table), Some(index)) = (&entry.kind, path.index) else {
        return false;
    };
    let mut keys = table.indexes[index].keys.iter();
    !path.conditions.is_empty() && keys.any(|key| key.prefix.is_some())
}

fn locks_rows(source: &Source) -> bool {
    source.range.iter().any(|entry| entry.lock.is_some())
}

fn is_locking_derived_table(plan: &SourcePlan<'_>, entry: &RangeEntry) -> bool {
    let RangeKind::Cte(id) = entry.kind else {
        return false;
    };
    plan.with.iter().any(|cte| {
        cte.id == id
            && matches!(&cte.body, CteBody::Query(query)
                if matches!(&query.body, Body::Select(select) if locks_rows(&select.source)))
    })
}
