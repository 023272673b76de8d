//! Finds the alternative plans under which a running statement could behave differently.
//!
//! Each listed plan costs the explorer another search, so a plan is listed only once an execution
//! shows that it would reach rows in another order where the order matters, or take other predicate
//! locks. The tests have no side effects, except that they record when they depend on the physical
//! order of rows. Otherwise the explorer could merge a state that shows a difference with one that
//! does not.

use std::sync::Arc;

use rowlock_model::Value;
use rowlock_sql_postgres::plan::catalog::{IndexMethod, Table};
use rowlock_sql_postgres::plan::cost::{AccessPaths, BestPath, PlannerInput, ScanKind};
use rowlock_sql_postgres::plan::query::{Access, From, RangeKind, Source};
use rowlock_sql_postgres::plan::sorts_by_key;

use super::access_path::single_table;
use super::bound::{BoundRow, BoundRows, OuterScope};
use super::order::RowComparator;
use super::planner::{RowUse, is_semi_join};
use super::predict::ScanOrder;
use super::source::Sink;
use super::{Exec, Flow, Stop};
use crate::optimizer::alternative::{self, Alternative, Forcing};
use crate::optimizer::choices::forcing_statements;

/// An access path that the server may choose for a single table.
struct Candidate {
    plan: Alternative,
    order: ScanOrder,
}

impl Exec<'_> {
    /// Returns whether the statement's alternatives are being listed and `plan` could be added.
    pub(super) fn wants_plan(&self, plan: &Alternative) -> bool {
        self.store.plans.is_new(plan)
            && plan.is_enabled(self.store.session(self.session).settings.planner())
    }

    /// Lists `plan` as an alternative of the running statement.
    pub(super) fn list_plan(&mut self, plan: Alternative, forcing: Option<Forcing>) {
        if self.wants_plan(&plan) {
            let settings = self.store.session(self.session).settings.get();
            let forcing = forcing.map(|forcing| forcing_statements(forcing, settings));
            self.store.plans.add(plan, forcing);
        }
    }

    /// Notes that a table is read through an index. At SERIALIZABLE, a sequential scan would lock
    /// the whole table instead.
    #[inline]
    pub(super) fn note_index_read(&mut self, table: &Table) {
        if self.is_serializable() {
            let plan = Alternative::SeqScan(Arc::clone(&table.name));
            self.list_plan(plan, Some(alternative::SEQ_SCAN));
        }
    }

    /// Runs a source while looking for alternative plans.
    pub(super) fn watched_source(
        &mut self,
        source: &Source,
        outer: OuterScope<'_>,
        best_path: Option<BestPath>,
        usage: &RowUse<'_>,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        // If the rows are sorted afterward, the sort reports its ties.
        let is_sorted = usage.query.is_some_and(|(query, _)| !query.sort.is_empty());
        let order_matters = !usage.ignores_order && !is_sorted;
        match (&source.from, single_table(source)) {
            (Some(From::Join { .. }), _) => {
                self.list_join_rescan(source);
                if order_matters {
                    return self.watched_join(source, outer, usage, sink);
                }
            }
            (_, Some((table, entry))) if is_semi_join(source) => {
                if order_matters {
                    return self.watched_semi_join(source, (table, entry), outer, usage, sink);
                }
            }
            (_, Some(table)) => self.list_access_paths(source, table, outer, best_path, usage),
            (_, None) => {}
        }
        self.ordered_source(source, outer, best_path, usage, sink)
    }

    /// Lists the access paths of a single table that would make a difference.
    fn list_access_paths(
        &mut self,
        source: &Source,
        (table, entry): (&Table, usize),
        outer: OuterScope<'_>,
        best_path: Option<BestPath>,
        usage: &RowUse<'_>,
    ) {
        if source.range[entry].members.is_some() {
            return;
        }
        let paths = source.access_paths.as_deref();
        let finds_one_row = paths.is_some_and(|paths| {
            let mut paths = paths.index_paths.iter();
            paths.any(|path| path.is_unique_lookup())
        });
        let ignores_order = finds_one_row
            || usage.ignores_order
            || usage
                .query
                .is_some_and(|(query, select)| sorts_by_key(query, select, entry));
        if ignores_order && !self.is_serializable() {
            return;
        }
        let (in_use, mut candidates) = match (paths, best_path) {
            (Some(paths), Some(best)) => (
                scan_order(table, paths, best.scan),
                costed_candidates(table, paths, finds_one_row),
            ),
            _ => self.rule_candidates(table, &source.range[entry].access),
        };
        if best_path.is_some_and(|best| best.sorted_keys > 0) {
            // An index returns ties in physical order, but a sort may not.
            candidates.push(Candidate {
                plan: Alternative::Reversed,
                order: ScanOrder::Opposite,
            });
        }
        let settings = *self.store.session(self.session).settings.planner();
        candidates.retain(|c| c.order != in_use && c.plan.is_enabled(&settings));
        let mut different: Vec<bool> = candidates
            .iter()
            .map(|c| {
                self.is_serializable() && locks_other_pages(c.order, in_use, source, best_path)
            })
            .collect();
        if !ignores_order && candidates.iter().any(|c| self.wants_plan(&c.plan)) {
            let rows = self.predict_rows(source, (table, entry), outer, usage);
            let expected = self.predicted_order(&rows, table, in_use, in_use);
            let mut seen: Vec<Vec<usize>> = Vec::new();
            for (candidate, different) in candidates.iter().zip(&mut different) {
                let order = self.predicted_order(&rows, table, candidate.order, in_use);
                // A bitmap scan nearly always has the order of a sequential or an index scan.
                let is_covered = candidate.order == ScanOrder::Chains && seen.contains(&order);
                *different |= !is_covered && rows.differ(&expected, &order);
                seen.push(order);
            }
        }
        for (candidate, different) in candidates.into_iter().zip(different) {
            if different && self.wants_plan(&candidate.plan) {
                let forcing = self.scan_forcing(source, table, &candidate, outer, usage);
                self.list_plan(candidate.plan, forcing);
            }
        }
    }

    /// Returns the order in use and the candidates for a table whose access path follows a rule.
    fn rule_candidates(&self, table: &Table, access: &Access) -> (ScanOrder, Vec<Candidate>) {
        let Access::Index { index, .. } = access else {
            return (ScanOrder::Physical, Vec::new());
        };
        let by_key = index_order(table, *index, false);
        let in_use = match (self.avoids_indexes(table), self.planner().bitmapscan) {
            (true, _) => ScanOrder::Physical,
            (false, true) => ScanOrder::Chains,
            (false, false) => by_key,
        };
        let mut candidates = vec![sequential_candidate(table)];
        if by_key != ScanOrder::Chains {
            candidates.push(Candidate {
                plan: Alternative::IndexScan(Arc::clone(&table.indexes[*index].name)),
                order: by_key,
            });
        }
        (in_use, candidates)
    }

    /// Returns the settings that make the server choose an access path. No setting selects a
    /// particular index, so an index scan can be forced only if it is the cheapest one.
    fn scan_forcing(
        &self,
        source: &Source,
        table: &Table,
        candidate: &Candidate,
        outer: OuterScope<'_>,
        usage: &RowUse<'_>,
    ) -> Option<Forcing> {
        let paths = match (&candidate.plan, &source.access_paths) {
            (Alternative::SeqScan(_), _) => return Some(alternative::SEQ_SCAN),
            (Alternative::BitmapScan(_), _) => return Some(alternative::BITMAP_SCAN),
            (Alternative::IndexScan(_), None) => return Some(alternative::INDEX_SCAN),
            (Alternative::IndexScan(_), Some(paths)) => paths,
            _ => return None,
        };
        let keys = usage.query.map_or(0, |(query, _)| query.sort.len());
        let is_effective = |forcing: &Forcing| {
            let mut input = PlannerInput {
                settings: *self.store.session(self.session).settings.planner(),
                stats: self.store.table_stats(self.session, table),
                params: outer.params,
                only_index: None,
            };
            for name in *forcing {
                input.settings.apply(name, "off");
            }
            let best = self
                .store
                .cheapest_path(table, paths, input, &usage.requirements, keys);
            scan_order(table, paths, best.scan) == candidate.order
        };
        [alternative::INDEX_SCAN, alternative::ORDERED_INDEX_SCAN]
            .into_iter()
            .find(is_effective)
    }

    /// Runs a single-table source with an `IN` or `EXISTS` condition. The server may scan the
    /// table, or look up its rows in the order in which it hashed or sorted those of the subquery.
    fn watched_semi_join(
        &mut self,
        source: &Source,
        (table, entry): (&Table, usize),
        outer: OuterScope<'_>,
        usage: &RowUse<'_>,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        let mut previous: Option<BoundRow> = None;
        let result = self.ordered_source(source, outer, None, usage, &mut |exec, bound| {
            if let Some(previous) = previous.replace(bound[entry].clone()) {
                if exec.is_stored_before(&bound[entry], &previous) {
                    let plan = Alternative::SeqScan(Arc::clone(&table.name));
                    exec.list_plan(plan, Some(alternative::WRITTEN_HASH_JOIN));
                } else {
                    exec.list_plan(Alternative::Reversed, None);
                }
            }
            sink(exec, bound)
        });
        if matches!(result, Ok(Flow::Done))
            && self.wants_plan(&Alternative::Reversed)
            && self.may_have_several_rows(source, entry, outer)
        {
            self.list_plan(Alternative::Reversed, None);
        }
        result
    }

    /// Runs a join and lists each `FROM` item that would put the rows in another order if it were
    /// the outermost one.
    fn watched_join(
        &mut self,
        source: &Source,
        outer: OuterScope<'_>,
        usage: &RowUse<'_>,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        let (in_use, mut leaders) = self.join_leaders(source);
        let plan = |entry: usize| Alternative::JoinOrder(Arc::clone(&source.range[entry].alias));
        leaders.retain(|entry| self.wants_plan(&plan(*entry)));
        let mut previous: Option<BoundRows> = None;
        let result = self.ordered_source(source, outer, None, usage, &mut |exec, bound| {
            if let Some(previous) = previous.replace(BoundRows::from(&*bound)) {
                for &entry in &leaders {
                    let row = &bound[entry];
                    let before = &previous[entry];
                    // The order in which a subquery or function produces its rows is not tracked.
                    let is_reordered = match row.version {
                        Some(_) => exec.is_stored_before(row, before),
                        None => in_use != Some(entry) && row.row != before.row,
                    };
                    if is_reordered {
                        exec.list_plan(plan(entry), join_forcing(source, entry));
                    }
                }
            }
            sink(exec, bound)
        });
        if matches!(result, Ok(Flow::Done)) {
            // The remaining rows are unknown.
            for entry in leaders.into_iter().filter(|entry| in_use != Some(*entry)) {
                if self.may_have_several_rows(source, entry, outer) {
                    self.list_plan(plan(entry), join_forcing(source, entry));
                }
            }
        }
        result
    }

    /// Lists the plan that rescans a locking subquery in `FROM` for each row of the other side.
    fn list_join_rescan(&mut self, source: &Source) {
        let Some(entry) = source.range.iter().position(|e| e.is_rescan_sensitive()) else {
            return;
        };
        if self.join_leaders(source).1.contains(&entry) {
            let is_inner = source.range.len() == 2 && entry == 1;
            let forcing = is_inner.then_some(alternative::WRITTEN_NESTED_LOOP);
            self.list_plan(Alternative::SubqueryPerRow, forcing);
        }
    }

    /// Returns whether a sequential scan reaches the stored row `a` before `b`.
    fn is_stored_before(&mut self, a: &BoundRow, b: &BoundRow) -> bool {
        let (Some(a), Some(b)) = (a.version, b.version) else {
            return false;
        };
        let table = self.store.version(a).table;
        if a == b || table != self.store.version(b).table {
            return false;
        }
        self.store.mark_order_observed(table);
        self.store.version(a).position < self.store.version(b).position
    }

    /// Lists the reverse order if two neighbors among sorted rows tie. `same_effect` tells whether
    /// it is irrelevant which of two rows comes first.
    pub(super) fn list_ties<'r>(
        &mut self,
        rows: impl Iterator<Item = &'r [Value]> + Clone,
        order: &RowComparator,
        same_effect: impl Fn(&[Value], &[Value]) -> bool,
    ) {
        if !self.store.plans.is_enabled || self.store.is_order_independent {
            return;
        }
        let mut neighbors = rows.clone().zip(rows.skip(1));
        if neighbors.any(|(a, b)| order.compare(a, b).is_eq() && !same_effect(a, b)) {
            self.list_plan(Alternative::Reversed, None);
        }
    }
}

fn sequential_candidate(table: &Table) -> Candidate {
    Candidate {
        plan: Alternative::SeqScan(Arc::clone(&table.name)),
        order: ScanOrder::Physical,
    }
}

/// Returns the access paths that are the cheapest at some table size: a sequential scan, and each
/// index that restricts or orders the rows. No other index beats the lookup of a unique key.
fn costed_candidates(table: &Table, paths: &AccessPaths, finds_one_row: bool) -> Vec<Candidate> {
    let mut candidates = vec![sequential_candidate(table)];
    let mut bitmap = None;
    for path in &paths.index_paths {
        let is_useful = path.is_selective() || path.sorted_direction().is_some();
        if !is_useful || finds_one_row && !path.is_unique_lookup() {
            continue;
        }
        let name = &table.indexes[path.index].name;
        candidates.push(Candidate {
            plan: Alternative::IndexScan(Arc::clone(name)),
            order: index_order(table, path.index, path.sorted_direction() == Some(true)),
        });
        if path.is_selective() && !finds_one_row {
            bitmap.get_or_insert_with(|| Candidate {
                plan: Alternative::BitmapScan(Arc::clone(name)),
                order: ScanOrder::Chains,
            });
        }
    }
    candidates.extend(bitmap);
    candidates
}

fn index_order(table: &Table, index: usize, backward: bool) -> ScanOrder {
    match table.indexes[index].method {
        IndexMethod::BTree => ScanOrder::Index { index, backward },
        IndexMethod::Hash { .. } | IndexMethod::Gin { .. } | IndexMethod::Unsearched(_) => {
            ScanOrder::Chains
        }
    }
}

fn scan_order(table: &Table, paths: &AccessPaths, scan: ScanKind) -> ScanOrder {
    match scan {
        ScanKind::Sequential => ScanOrder::Physical,
        ScanKind::Bitmap { .. } | ScanKind::BitmapOr => ScanOrder::Chains,
        ScanKind::Index { path, backward } => {
            index_order(table, paths.index_paths[path].index, backward)
        }
    }
}

/// Returns whether an index scan takes other predicate locks than the scan in use. A bitmap scan of
/// the same index takes the same ones. Sequential scans are listed by [`Exec::note_index_read`].
fn locks_other_pages(
    candidate: ScanOrder,
    in_use: ScanOrder,
    source: &Source,
    best_path: Option<BestPath>,
) -> bool {
    let ScanOrder::Index { index, .. } = candidate else {
        return false;
    };
    match (best_path.map(|best| best.scan), &source.access_paths) {
        (Some(ScanKind::Bitmap { path } | ScanKind::Index { path, .. }), Some(paths)) => {
            paths.index_paths[path].index != index
        }
        _ => in_use == ScanOrder::Physical,
    }
}

/// Returns the settings that make `leader` the outer side of a join of two `FROM` items.
fn join_forcing(source: &Source, leader: usize) -> Option<Forcing> {
    let [first, second] = &source.range[..] else {
        return None;
    };
    if leader == 0 {
        return Some(match second.kind {
            RangeKind::Subquery(_) => alternative::WRITTEN_HASH_JOIN,
            _ => alternative::WRITTEN_NESTED_LOOP,
        });
    }
    let can_be_probed = |paths: &[Access]| {
        paths.iter().any(|path| match path {
            Access::Index { keys, .. } => keys.iter().any(|k| k.key == 0 && k.uses != 0),
            Access::Sequential => false,
        })
    };
    (can_be_probed(&first.paths) && !can_be_probed(&second.paths))
        .then_some(alternative::INDEX_NESTED_LOOP)
}
