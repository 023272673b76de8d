//! Chooses the access path for a single table and executes ordered index scans.

use std::cmp::Ordering;
use std::sync::Arc;

use rowlock_model::Value;
use rowlock_sql_postgres::plan::catalog::{Catalog as _, EnumType, Index, IndexKey, Table};
use rowlock_sql_postgres::plan::cost::{
    AccessPaths, BestPath, PlannerInput, ScanKind, ScanRequirements,
};
use rowlock_sql_postgres::plan::expr::compare::compare;
use rowlock_sql_postgres::plan::expr::{Compare, Expr};
use rowlock_sql_postgres::plan::query::{From, KeyCondition, KeyOp, RangeKind, Source};
use rowlock_sql_postgres::plan::types::Type;
use smallvec::SmallVec;

use super::bound::{BoundRow, OuterScope};
use super::order::label_position;
use super::source::Sink;
use super::{Exec, Flow, Stop};
use crate::optimizer::alternative::{self, Alternative};
use crate::{IndexSearch, RelId, Store, VersionId, compare_values};

/// The estimated cost of deduplicating the values of a subquery.
const DEDUP_COST: f64 = 0.02;

/// Index entries, as pairs of rank and tuple version.
pub(super) type IndexEntries = SmallVec<(usize, VersionId), 8>;

/// The execution strategy for an `IN` subquery that locks rows.
pub(super) enum SemiJoinStrategy {
    /// The subquery is rerun for each outer row that this access path returns.
    RerunPerRow(BestPath),
    /// The subquery runs once and its values are looked up in an index.
    IndexLookup,
    /// The subquery runs once and its values are joined.
    Join,
}

/// Returns the table and its range table index if the source reads a single table.
pub(super) fn single_table(source: &Source) -> Option<(&Table, usize)> {
    let Some(From::Entry(entry)) = source.from else {
        return None;
    };
    match &source.range[entry].kind {
        RangeKind::Table(table) => Some((table, entry)),
        _ => None,
    }
}

impl Store {
    /// Returns the number of pages in a table.
    pub(crate) fn table_page_count(&self, rel: RelId) -> usize {
        let filled = &self.heap(rel).filled;
        match filled.items {
            0 => 0,
            _ => filled.page as usize + 1,
        }
    }

    /// Returns the cheapest access path of a table. `order` is the number of requested sort keys.
    #[inline]
    pub(crate) fn cheapest_path(
        &self,
        table: &Table,
        paths: &AccessPaths,
        input: PlannerInput<'_>,
        requirements: &ScanRequirements,
        order: usize,
    ) -> BestPath {
        let pages = self.table_page_count(table.id);
        let index_pages = |at: usize| self.index_page_count(table.indexes[at].id);
        paths.choose(table, input, pages, index_pages, requirements, order)
    }

    /// Returns the number of pages in an index: the metapage, the leaves, and a root above them if
    /// there are several.
    fn index_page_count(&self, rel: RelId) -> usize {
        let index = self.index(rel);
        if !index.has_root {
            return 1;
        }
        match self.leaf_of(rel, index.entries.len()) as usize + 1 {
            1 => 2,
            leaves => leaves + 2,
        }
    }
}

impl Exec<'_> {
    fn planner_input<'a>(&'a self, table: &'a Table, outer: OuterScope<'a>) -> PlannerInput<'a> {
        PlannerInput {
            settings: self.planner(),
            stats: self.store.table_stats(self.session, table),
            params: outer.params,
            only_index: None,
        }
    }

    /// Chooses the access path for a single-table source. `order` is the number of requested sort
    /// keys.
    pub(super) fn choose_access_path(
        &self,
        source: &Source,
        outer: OuterScope<'_>,
        requirements: &ScanRequirements,
        order: usize,
    ) -> Option<BestPath> {
        let paths = source.access_paths.as_ref()?;
        let (table, _) = single_table(source)?;
        let mut input = self.planner_input(table, outer);
        let plan = self.store.plans.in_use();
        if let Some(Alternative::IndexScan(name) | Alternative::BitmapScan(name)) = plan {
            let useful = paths
                .index_paths
                .iter()
                .filter(|path| path.is_selective() || path.sorted_direction().is_some());
            input.only_index = useful
                .map(|path| path.index)
                .find(|index| table.indexes[*index].name == *name);
        }
        let mut best = self
            .store
            .cheapest_path(table, paths, input, requirements, order);
        if order > 0 && plan == Some(&Alternative::Reversed) {
            // Only a sort can reverse the ties.
            best.sorted_keys = 0;
        }
        Some(best)
    }

    /// Chooses the strategy for `column IN (subquery)` when the subquery locks rows.
    ///
    /// The subquery is rerun for each row if one row is expected to pass the other conditions and
    /// finding it costs no more than looking up the values. For a unique column the lookup cost
    /// counts twice, because the planner allows for values without a match.
    pub(super) fn semi_join_strategy(
        &self,
        source: &Source,
        scope: OuterScope<'_>,
    ) -> SemiJoinStrategy {
        let (Some(rerun), Some((table, _))) = (&source.rescan, single_table(source)) else {
            return SemiJoinStrategy::Join;
        };
        let input = self.planner_input(table, scope);
        let estimate = |paths: &AccessPaths| {
            let index_pages = |at: usize| self.store.index_page_count(table.indexes[at].id);
            let sizes = paths.sizes(
                table,
                input,
                self.store.table_page_count(table.id),
                index_pages,
            );
            paths.estimate(&sizes, &ScanRequirements::default(), 0)
        };
        let outer = estimate(&rerun.outer);
        let found = estimate(&rerun.lookup);
        let settings = input.settings;
        if !settings.nestloop {
            return SemiJoinStrategy::Join;
        }
        let can_keep_rows = settings.hashjoin
            || settings.mergejoin
            || settings.material
            || settings.hashagg
            || settings.sort;
        if !can_keep_rows || self.uses_plan(&Alternative::SubqueryPerRow) {
            return SemiJoinStrategy::RerunPerRow(outer.path);
        }
        let lookups = if rerun.unique {
            2.0 * found.total - found.startup
        } else {
            found.total
        };
        let looked_up = lookups + DEDUP_COST;
        let is_looked_up = found.path.scan != ScanKind::Sequential;
        if outer.rows <= 1.0 && (!is_looked_up || outer.total <= looked_up) {
            return SemiJoinStrategy::RerunPerRow(outer.path);
        }
        if is_looked_up && looked_up < outer.total {
            SemiJoinStrategy::IndexLookup
        } else {
            SemiJoinStrategy::Join
        }
    }

    /// Binds `entry` to each visible row of a table, using the given access path.
    pub(super) fn scan_with_path(
        &mut self,
        table: &Table,
        (paths, scan_kind): (&AccessPaths, ScanKind),
        outer: OuterScope<'_>,
        bound: &mut [BoundRow],
        entry: usize,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        let keys = match scan_kind {
            ScanKind::Sequential => None,
            ScanKind::BitmapOr => {
                let arms = paths.index_paths.iter().filter(|path| path.is_or_arm);
                let arms = arms.map(|path| (path.index, &path.keys[..]));
                return self.union_rows(table, arms, outer, bound, entry, sink);
            }
            ScanKind::Bitmap { path } => Some((
                paths.index_paths[path].index,
                &paths.index_paths[path].keys[..],
            )),
            ScanKind::Index { path, backward } => {
                let path = &paths.index_paths[path];
                let index = &table.indexes[path.index];
                if index.is_ordered() {
                    self.note_index_read(table);
                    let keys = &path.keys;
                    return self
                        .ordered_index_scan(index, keys, backward, outer, bound, entry, sink);
                }
                Some((path.index, &path.keys[..]))
            }
        };
        self.table_rows(table, None, keys, outer, bound, entry, sink)
    }

    /// Scans a table and reruns the `IN` subquery for each row. Returns `None` if the planner
    /// chooses another strategy.
    pub(super) fn rerun_rows(
        &mut self,
        source: &Source,
        outer: OuterScope<'_>,
        sink: Sink<'_>,
    ) -> Result<Option<Flow>, Stop> {
        let Some(rerun) = &source.rescan else {
            return Ok(None);
        };
        let SemiJoinStrategy::RerunPerRow(best_path) = self.semi_join_strategy(source, outer)
        else {
            if matches!(&source.filter[rerun.conjunct].expr, Expr::AnyOfRows { plan, .. } if plan.query.is_rescan_sensitive())
            {
                self.list_plan(
                    Alternative::SubqueryPerRow,
                    Some(alternative::WRITTEN_NESTED_LOOP),
                );
            }
            return Ok(None);
        };
        self.list_plan(Alternative::SubqueryOnce, Some(alternative::NO_NESTED_LOOP));
        let Some((table, entry)) = single_table(source) else {
            return Ok(None);
        };
        let path = (&rerun.outer, best_path.scan);
        let mut bound = vec![BoundRow::default(); source.range.len()];
        self.trace_search(source, entry, 0, &bound);
        let flow =
            self.scan_with_path(table, path, outer, &mut bound, entry, &mut |exec, bound| {
                for (at, conjunct) in source.filter.iter().enumerate() {
                    if at != rerun.conjunct && !exec.holds(conjunct, bound, outer)? {
                        return Ok(Flow::Continue);
                    }
                }
                let conjunct = &source.filter[rerun.conjunct].expr;
                if !exec.rerun_subquery_contains(conjunct, bound, outer)? {
                    return Ok(Flow::Continue);
                }
                sink(exec, bound)
            })?;
        Ok(Some(flow))
    }

    /// Runs the subquery of `value IN (SELECT ..)` until it returns the value. Returns whether it
    /// did.
    fn rerun_subquery_contains(
        &mut self,
        condition: &Expr,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<bool, Stop> {
        let Expr::AnyOfRows { left, plan, .. } = condition else {
            unreachable!("a rerun condition is always an IN subquery")
        };
        let mut values = Vec::with_capacity(left.len());
        for (value, by) in left {
            values.push((self.evaluate(value, bound, outer)?, by));
        }
        let mut found = false;
        outer.with_scope(bound, |scope| {
            self.query(&plan.query, OuterScope::nested_in(scope), &mut |_, row| {
                let mut fields = values.iter().zip(row.iter());
                found = fields.all(|((a, by), b)| compare(Compare::Eq, a, b, by) == Some(true));
                Ok(if found { Flow::Done } else { Flow::Continue })
            })
        })?;
        Ok(found)
    }

    /// Scans an index in key order, fetching each row only after the previous one has been
    /// processed. At SERIALIZABLE, index pages and tuples are reported to SSI as the scan reaches
    /// them.
    #[allow(clippy::too_many_arguments)]
    fn ordered_index_scan(
        &mut self,
        index: &Index,
        keys: &[KeyCondition],
        backward: bool,
        outer: OuterScope<'_>,
        bound: &mut [BoundRow],
        entry: usize,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        let mut operands: SmallVec<Value, 2> = SmallVec::new();
        for condition in keys {
            let operand = match condition.op {
                KeyOp::IsNull => Value::Null,
                _ => self.key_operand(index, condition, bound, outer)?,
            };
            if operand.is_null() && condition.op != KeyOp::IsNull {
                // Nothing can match, so the server does not read the index.
                return Ok(Flow::Continue);
            }
            operands.push(operand);
        }
        let mut found = IndexEntries::new();
        self.collect_index_entries(index, keys, &operands, backward, &mut found);
        let serializable = self.is_serializable() && !self.reads_recorded_elsewhere;
        if !serializable {
            let versions = found.iter().map(|(_, version)| *version);
            return self.visible_rows(versions, None, bound, entry, sink);
        }
        let start = found.first().map_or_else(
            || self.search_position(index, keys, &operands),
            |(rank, _)| *rank,
        );
        let mut leaf = self.store.leaf_of(index.id, start);
        self.record_leaf_read(index.id, start)?;
        // Invisible tuples are reported with the next visible one. This keeps one record per
        // visible row, even if other sessions add index entries in the meantime.
        let mut unreported = Vec::new();
        for (rank, version) in found {
            let here = self.store.leaf_of(index.id, rank);
            if here != leaf {
                leaf = here;
                self.record_leaf_read(index.id, rank)?;
            }
            unreported.push(version);
            if !self.store.visible(self.session, &self.snapshot, version) {
                continue;
            }
            let ssi_reads = std::mem::take(&mut unreported);
            self.store.ssi_fetch(self.run, &self.snapshot, &ssi_reads)?;
            bound[entry] = self.bind(version);
            if sink(self, bound)? == Flow::Done {
                return Ok(Flow::Done);
            }
        }
        self.store
            .ssi_fetch(self.run, &self.snapshot, &unreported)?;
        Ok(Flow::Continue)
    }

    fn record_leaf_read(&mut self, index: RelId, rank: usize) -> Result<(), Stop> {
        let searched = IndexSearch::Ranks(rank..rank);
        Ok(self.store.ssi_search(self.run, index, &searched)?)
    }

    /// Collects the index entries that satisfy the conditions, with their ranks. They are in scan
    /// order: by key, then by heap position.
    fn collect_index_entries(
        &mut self,
        index: &Index,
        keys: &[KeyCondition],
        operands: &[Value],
        backward: bool,
        found: &mut IndexEntries,
    ) {
        let labels = self.key_labels(index);
        let whole = index.unique
            && keys.len() == index.keys.len()
            && keys
                .iter()
                .enumerate()
                .all(|(i, k)| k.key == i && k.op == KeyOp::Eq);
        if whole {
            let ranks = self.store.index_search(index.id, operands);
            let entries = &self.store.index(index.id).entries;
            for rank in ranks {
                found.push((rank, entries[rank].version));
            }
        } else {
            self.store.read_index(index.id);
            for (rank, entry) in self.store.index(index.id).entries.iter().enumerate() {
                let matches = |(condition, operand): (&KeyCondition, &Value)| {
                    let labels = labels.get(condition.key).and_then(Option::as_deref);
                    key_matches(&entry.key[condition.key], condition.op, operand, labels)
                };
                if keys.iter().zip(operands).all(matches) {
                    found.push((rank, entry.version));
                }
            }
        }
        self.sort_index_entries(index, whole, backward, found);
    }

    /// Returns the enum type of each key column, or nothing if no key column is an enum.
    fn key_labels(&self, index: &Index) -> Vec<Option<Arc<EnumType>>> {
        let is_enum = |key: &IndexKey| matches!(key.ty, Type::Enum(_));
        if !index.keys.iter().any(is_enum) {
            return Vec::new();
        }
        index
            .keys
            .iter()
            .map(|key| match key.ty {
                Type::Enum(id) => self.schema().enum_by_id(id),
                _ => None,
            })
            .collect()
    }

    /// Puts entries that are in rank order into scan order. `whole` means that their keys are
    /// equal.
    pub(super) fn sort_index_entries(
        &self,
        index: &Index,
        whole: bool,
        backward: bool,
        found: &mut IndexEntries,
    ) {
        if found.len() < 2 {
            return;
        }
        let labels = self.key_labels(index);
        let store = &*self.store;
        let walked = store.index(index.id);
        if labels.iter().any(Option::is_some) {
            // Enum keys are stored as labels but sort in declaration order.
            let rank = |at: usize| {
                let keys = walked.entries[at].key.iter().zip(&labels).zip(&index.keys);
                keys.map(|((key, labels), of)| {
                    let position = match labels {
                        Some(labels) => label_position(labels, key),
                        None => None,
                    };
                    (position, key.clone(), of.descending, of.nulls_first)
                })
                .collect::<Vec<_>>()
            };
            found.sort_by(|a, b| compare_index_sort_keys(&rank(a.0), &rank(b.0)));
        }
        let key = |rank: usize| &walked.entries[rank].key;
        for equal in found.chunk_by_mut(|a, b| whole || walked.compare(key(a.0), key(b.0)).is_eq())
        {
            equal.sort_by_key(|(_, v)| {
                let version = store.version(*v);
                (version.root, version.position)
            });
        }
        if backward {
            found.reverse();
        }
    }

    /// Returns the rank at which a search without matches ends.
    fn search_position(&self, index: &Index, keys: &[KeyCondition], operands: &[Value]) -> usize {
        let leading = keys.iter().zip(operands).enumerate();
        let prefix: Vec<Value> = leading
            .take_while(|(i, (k, _))| k.key == *i && k.op == KeyOp::Eq)
            .map(|(_, (_, operand))| operand.clone())
            .collect();
        self.store.span(index.id, &prefix).start
    }
}

/// A key value for sorting: its enum position, the value, and the column's `DESC` and `NULLS FIRST`
/// flags.
type IndexSortKey = (Option<usize>, Value, bool, bool);

fn compare_index_sort_keys(a: &[IndexSortKey], b: &[IndexSortKey]) -> Ordering {
    for (a, b) in a.iter().zip(b) {
        let nulls = if a.3 {
            b.1.is_null().cmp(&a.1.is_null())
        } else {
            a.1.is_null().cmp(&b.1.is_null())
        };
        let values = match (a.0, b.0) {
            (Some(a), Some(b)) => a.cmp(&b),
            _ => compare_values(&a.1, &b.1),
        };
        let values = if a.2 { values.reverse() } else { values };
        let either_null = a.1.is_null() || b.1.is_null();
        let ordering = if either_null { nulls } else { values };
        if ordering.is_ne() {
            return ordering;
        }
    }
    Ordering::Equal
}

/// Returns whether a key satisfies a condition. `labels` is given for enum columns.
fn key_matches(key: &Value, op: KeyOp, operand: &Value, labels: Option<&EnumType>) -> bool {
    let compare = || match labels {
        Some(labels) => label_position(labels, key).cmp(&label_position(labels, operand)),
        None => compare_values(key, operand),
    };
    let holds = |expected: fn(Ordering) -> bool| !key.is_null() && expected(compare());
    match op {
        KeyOp::Eq => holds(Ordering::is_eq),
        KeyOp::Lt => holds(Ordering::is_lt),
        KeyOp::Le => holds(Ordering::is_le),
        KeyOp::Gt => holds(Ordering::is_gt),
        KeyOp::Ge => holds(Ordering::is_ge),
        KeyOp::IsNull => key.is_null(),
        KeyOp::Any => match operand {
            Value::Array(items) => items
                .iter()
                .any(|item| !item.is_null() && !key.is_null() && compare_values(key, item).is_eq()),
            _ => false,
        },
        KeyOp::Contains => false,
    }
}
