//! Collects table statistics, as `ANALYZE` and `VACUUM` do (manual, 14.2 "Statistics Used by the
//! Planner").

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::Row;
use rowlock_model::schedule::SessionId;
use rowlock_sql_postgres::parse::control::RelationName;
use rowlock_sql_postgres::plan::catalog::{Table, TableStats};
use rowlock_sql_postgres::plan::cost::ColumnStats;

use crate::session::statement::Interrupt;
use crate::storage::catalog::Edit;
use crate::{Postgres, RelId, Store};

/// The statistics that a suspended statement was planned with, for tables that have newer ones.
pub(crate) type RetainedStats = Rc<BTreeMap<RelId, Option<TableStats>>>;

/// Returns whether the server would prefer a sequential scan to an index lookup of one row. The
/// lookup costs a little over 8. The scan costs 1 per page and 0.0125 per row read and compared
/// (manual, "Planner Cost Constants"). A row is assumed to take 8 bytes per column plus 28 bytes of
/// overhead.
fn is_small(rows: usize, columns: usize) -> bool {
    let pages = rows.div_ceil(8_168 / (28 + 8 * columns.min(100)));
    pages as f64 + rows as f64 * 0.0125 < 8.2
}

impl Postgres {
    /// Updates the statistics of the named tables, or of all tables if none is named.
    pub(crate) fn update_stats(
        &mut self,
        session: SessionId,
        names: &[RelationName],
        analyze: bool,
    ) -> Result<(), Interrupt> {
        let mut named = Vec::with_capacity(names.len());
        for name in names {
            named.push(self.resolve_table(session, name)?);
        }
        for table in self.schema(session).tables.values() {
            let stores_rows = table.view.is_none() && table.partitioned.is_none() && !table.is_type;
            if stores_rows && (named.is_empty() || named.contains(&table.id)) {
                self.store.update_stats(session, table, analyze);
            }
        }
        Ok(())
    }
}

impl Store {
    /// Returns the statistics with which the session's current statement plans a table.
    #[inline]
    pub(crate) fn table_stats<'a>(
        &'a self,
        session: SessionId,
        table: &'a Table,
    ) -> Option<&'a TableStats> {
        let retained = self.session(session).retained_stats.as_ref();
        let retained = retained.and_then(|retained| retained.get(&table.id));
        retained.unwrap_or(&table.stats).as_ref()
    }

    /// Returns a table's statistics with its current size, given its number of rows.
    pub(crate) fn measure_table(&self, table: &Table, rows: usize) -> TableStats {
        let columns = table.stats.as_ref().map(|stats| Arc::clone(&stats.columns));
        TableStats {
            pages: self.table_page_count(table.id),
            rows: rows as f64,
            is_small: is_small(rows, table.columns.len()),
            columns: columns.unwrap_or_default(),
        }
    }

    /// Records the size of a table and, if `analyze` is set, the statistics of its columns. Like
    /// the server's record of the size, the change is visible at once and survives a rollback.
    fn update_stats(&mut self, session: SessionId, table: &Table, analyze: bool) {
        let items = self.scan(table.id);
        let live = items.iter().filter(|v| self.live(Some(session), **v));
        let rows: Vec<&Row> = live.map(|version| self.row(*version)).collect();
        let mut stats = self.measure_table(table, rows.len());
        if analyze && !rows.is_empty() {
            let columns = table.columns.iter().enumerate();
            let collect = columns.map(|(at, column)| {
                let values = rows.iter().filter_map(|row| row.get(at));
                ColumnStats::collect(column.declared.ty, values)
            });
            stats.columns = collect.collect();
        }
        self.retain_stats(session, table);
        let edit = Edit::Statistics(table.id, stats);
        let catalog = self.catalog_mut();
        catalog.publish(&edit);
        // The session's own schema changes would otherwise hide the new statistics.
        if catalog.has_edits(session) {
            let level = self.xact(session).levels.len().saturating_sub(1) as u8;
            self.catalog_mut().edit(session, level, edit);
        }
    }

    /// Lets the statements that are running in other sessions keep a table's current statistics. A
    /// suspended statement is planned again when it resumes, and must get the same plan.
    fn retain_stats(&mut self, analyzer: SessionId, table: &Table) {
        for session in (0..self.session_count()).map(SessionId) {
            let pending = self.session(session).pending.as_ref();
            if session != analyzer && pending.is_some_and(|p| !p.journal.waits_for_table()) {
                let retained = self
                    .session_mut(session)
                    .retained_stats
                    .get_or_insert_default();
                Rc::make_mut(retained)
                    .entry(table.id)
                    .or_insert_with(|| table.stats.clone());
            }
        }
    }
}
