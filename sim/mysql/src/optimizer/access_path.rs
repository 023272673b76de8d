//! Access path selection: chooses the index and the key ranges through which each table is read.
//!
//! The access path determines which records are locked, so it must match the server's choice. The
//! servers compare costs; for tables as small as those in a test, their choices follow these rules,
//! which `EXPLAIN` confirms:
//!
//! 1. an equality on all columns of a unique index, else
//! 2. the index whose equality or range predicates match the fewest rows, else
//! 3. for a query, the shortest covering secondary index, else
//! 4. a full scan of the clustered index.
//!
//! Index hints restrict the candidates. The module `ordering` then considers the indexes that
//! provide the order of `ORDER BY`, and `join_order` compares the two orders of a simple join.

use rowlock_sql_mysql_sqlite::catalog::TableId;
use rowlock_sql_mysql_sqlite::exec::storage::{
    AccessPath, AccessPlan, JoinMethod, Purpose, SourcePlan,
};
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::plan::query::{
    From, HintKind, Join, KeyOp, RangeEntry, RangeKind, SortBy, SortKey,
};
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use super::index_merge::Merge;
use super::join_order::{self, Semijoin};
use super::range::{ColumnPredicate, KeyRange, like_prefix, ranges};
use super::sargable::{bounds_scan, key_predicates, sargable_predicates};
use super::switch::OptimizerSwitch;
use super::{cost, impossible_where};
use crate::flavor::Server;
use crate::storage::layout::{IndexId, IndexLayout, TableLayout};
use crate::storage::store::Store;

/// A candidate access path for a table.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    /// The position of the index in the table layout.
    pub(crate) index: usize,
    /// The conditions that bound the scan.
    pub(super) conditions: Vec<usize>,
    /// The number of leading index columns with an equality predicate.
    pub(super) equalities: usize,
    /// Whether the path returns at most one row.
    pub(super) unique: bool,
    /// Whether the path uses only equalities (`ref` access).
    pub(super) by_equality: bool,
    /// The number of index records in the scanned ranges.
    pub(crate) rows: usize,
    /// The properties that determine the cost, if all key values are known at planning time.
    pub(super) estimate: Option<cost::IndexPath>,
    /// The cost that follows from `estimate`.
    cost: Option<u64>,
}

/// Decisions that are imposed on the optimizer, in addition to index hints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Constraints {
    /// The entry to read first in a join of two tables.
    pub(super) first: Option<usize>,
    /// Whether a subquery that can be a semijoin runs before its table is read, or for each row.
    pub(super) subquery_first: Option<bool>,
    /// An entry and the index merge that reads it, if it comes first in the join order.
    pub(super) merge: Option<(usize, Merge)>,
    /// The optimizations that the session allows.
    pub(super) switch: OptimizerSwitch,
}

/// The access type of a table, which determines the join order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AccessType {
    Constant,
    Unique,
    Ref,
    Derived,
    Range,
    Scan,
}

/// Chooses the join order and access paths for a source. Adds the tables whose row counts
/// influenced the choice to `counted`.
pub(super) fn choose(
    store: &Store,
    plan: &SourcePlan<'_>,
    constraints: &Constraints,
    counted: &mut Vec<TableId>,
) -> AccessPlan {
    let range = &plan.source.range;
    let mut access: Vec<AccessPath> = range.iter().map(|_| AccessPath::full_scan()).collect();
    let (after, outer_joins) = prerequisites(plan);
    let mut order: Vec<usize> = Vec::new();
    let mut bound = 0u64;
    let mut sorted = plan.order.is_empty();
    let pair = join_order::choose_pair(store, plan, constraints.first, counted);
    let semijoin = join_order::choose_semijoin(store, plan, constraints, counted);
    let scans_inner = pair.is_some_and(|pair| pair.scans_inner);
    // Only queries use a join buffer.
    let buffers = scans_inner && plan.purposes.iter().all(|p| *p == Purpose::Read);
    while order.len() < range.len() {
        let ready = (0..range.len()).filter(|i| !order.contains(i) && after[*i] & !bound == 0);
        // The tables of an outer join are contiguous in the join order, so finish a started join
        // first.
        let is_begun = |join: &&u64| **join & bound != 0 && **join & !bound != 0;
        let begun = outer_joins.iter().find(is_begun);
        let ready = ready.filter(|i| begun.is_none_or(|join| join & (1 << i) != 0));
        let ready = ready.filter(|i| bound != 0 || pair.is_none_or(|pair| pair.first == *i));
        let options = ready.map(|i| (access_type(store, plan, i, bound), i));
        let Some((_, next)) = options.min() else {
            // Unreachable: the left side of a join never depends on its right side.
            order.extend(
                (0..range.len())
                    .filter(|i| !order.contains(i))
                    .collect::<Vec<_>>(),
            );
            break;
        };
        let first = order.iter().all(|i| is_constant(store, plan, *i));
        if let RangeKind::Table(_) = range[next].kind {
            // A nested loop join preserves the order of its outermost table, ignoring single-row
            // tables.
            let constant = is_constant(store, plan, next);
            let wants_order = first && !sorted && !constant && !buffers;
            let usable = if scans_inner { 0 } else { bound };
            let bounds = sargable_predicates(store, plan, next, usable);
            if let Some(mut chooser) = PathChooser::new(store, plan, next, bounds) {
                chooser.wants_order = wants_order;
                chooser.switch = constraints.switch;
                let merge = constraints
                    .merge
                    .as_ref()
                    .filter(|(of, _)| *of == next && first);
                let merged = merge.and_then(|(_, merge)| chooser.merge_access(merge));
                let usual = table_access(chooser, semijoin, counted);
                let (path, in_order) = merged.map_or(usual, |path| (path, false));
                access[next] = path;
                sorted |= in_order && wants_order;
            }
        }
        bound |= 1 << next;
        order.push(next);
    }
    sorted |= !range.is_empty() && (0..range.len()).all(|i| is_constant(store, plan, i));
    AccessPlan {
        order,
        access,
        sorted,
        impossible: impossible_where::is_impossible(store, plan),
        method: match semijoin {
            Some(Semijoin::PerRow(_)) => JoinMethod::SubqueryPerRow,
            _ if buffers => JoinMethod::Buffered,
            _ => JoinMethod::NestedLoop,
        },
    }
}

fn is_constant(store: &Store, plan: &SourcePlan<'_>, entry: usize) -> bool {
    access_type(store, plan, entry, 0) == AccessType::Constant
}

/// Returns the bit set of entries that must be joined before each entry, and the bit set of entries
/// in each outer join, innermost first.
pub(super) fn prerequisites(plan: &SourcePlan<'_>) -> (Vec<u64>, Vec<u64>) {
    let mut after: Vec<u64> = plan
        .source
        .range
        .iter()
        .map(|entry| entry.lateral_dependencies() | entry.joined_after)
        .collect();
    let mut outer_joins = Vec::new();
    if let Some(from) = &plan.source.from {
        collect_join_dependencies(from, 0, &mut after, &mut outer_joins);
    }
    // If one entry depends on a table outside its outer join, every entry of that join does.
    for join in &outer_joins {
        let entries = (0..after.len()).filter(|i| join & (1 << i) != 0);
        let needs = entries.clone().fold(0, |all, i| all | after[i]) & !join;
        entries.for_each(|i| after[i] |= needs);
    }
    (after, outer_joins)
}

fn collect_join_dependencies(
    from: &From,
    before: u64,
    after: &mut [u64],
    outer_joins: &mut Vec<u64>,
) -> u64 {
    match from {
        From::Entry(entry) => {
            after[*entry] |= before;
            1 << entry
        }
        From::Join {
            kind, left, right, ..
        } => {
            let on_left = collect_join_dependencies(left, before, after, outer_joins);
            let before = match kind {
                Join::Inner => before,
                Join::Straight | Join::Left => before | on_left,
            };
            let entries = on_left | collect_join_dependencies(right, before, after, outer_joins);
            outer_joins.extend((*kind == Join::Left).then_some(entries));
            entries
        }
    }
}

fn access_type(store: &Store, plan: &SourcePlan<'_>, entry: usize, bound: u64) -> AccessType {
    let RangeKind::Table(table) = &plan.source.range[entry].kind else {
        return AccessType::Derived;
    };
    let Some(layout) = store.schema().layout(table.id) else {
        return AccessType::Scan;
    };
    let bounds = sargable_predicates(store, plan, entry, bound);
    let constants: Vec<ColumnPredicate> = bounds
        .iter()
        .filter(|b| b.values.is_some())
        .cloned()
        .collect();
    let reads = plan.purposes[entry] == Purpose::Read;
    let constant_candidates =
        candidates(store, layout, &plan.source.range[entry], &constants, reads);
    if constant_candidates.iter().any(|c| c.unique) && reads {
        return AccessType::Constant;
    }
    let all = candidates(store, layout, &plan.source.range[entry], &bounds, reads);
    let unique = all.iter().any(|c| c.unique);
    let reference = all.iter().any(|c| c.equalities > 0);
    match (unique, reference, all.is_empty()) {
        (true, ..) => AccessType::Unique,
        (_, true, _) => AccessType::Ref,
        (_, _, false) => AccessType::Range,
        _ => AccessType::Scan,
    }
}

/// Returns the layout positions of the indexes that the hints allow, and whether `FORCE INDEX` is
/// present.
pub(super) fn allowed_indexes(layout: &TableLayout, entry: &RangeEntry) -> (Vec<usize>, bool) {
    let position = |declared: &usize| {
        let of = |i: &IndexLayout| i.declared == Some(*declared);
        layout.indexes.iter().position(of)
    };
    let mut left: Vec<usize> = (0..layout.indexes.len()).collect();
    let mut forced = false;
    let hints_of = |kind: HintKind| entry.hints.iter().filter(move |h| h.kind == kind);
    let mut only: Vec<usize> = Vec::new();
    for hint in hints_of(HintKind::Use).chain(hints_of(HintKind::Force)) {
        forced |= hint.kind == HintKind::Force;
        only.extend(hint.indexes.iter().filter_map(position));
    }
    if entry.hints.iter().any(|h| h.kind != HintKind::Ignore) {
        left.retain(|i| only.contains(i));
    }
    for hint in hints_of(HintKind::Ignore) {
        let ignored: Vec<usize> = hint.indexes.iter().filter_map(position).collect();
        left.retain(|i| !ignored.contains(i));
    }
    (left, forced)
}

/// Returns a candidate access path for each index that the predicates restrict.
pub(crate) fn candidates(
    store: &Store,
    layout: &TableLayout,
    entry: &RangeEntry,
    bounds: &[ColumnPredicate],
    reads: bool,
) -> Vec<Candidate> {
    let (allowed, _) = allowed_indexes(layout, entry);
    let mut found = Vec::new();
    for index in allowed {
        let of = &layout.indexes[index];
        let mut conditions = Vec::new();
        let mut equalities = 0;
        for column in &of.columns {
            let equal = bounds.iter().find(|b| {
                b.column == *column && matches!(b.op, KeyOp::Eq | KeyOp::Is | KeyOp::IsNull)
            });
            if let Some(bound) = equal {
                conditions.push(bound.condition);
                equalities += 1;
                continue;
            }
            let ends = bounds
                .iter()
                .filter(|b| b.column == *column && is_range_bound(b));
            let before = conditions.len();
            conditions.extend(ends.clone().map(|b| b.condition));
            // After an `IN` list, the next index column can restrict the range too.
            if conditions.len() == before || !ends.clone().any(|b| b.op == KeyOp::In) {
                break;
            }
        }
        let fixes = |columns: &[usize]| {
            equalities >= columns.len()
                && columns.iter().all(|column| {
                    let equal =
                        |b: &&ColumnPredicate| b.column == *column && matches!(b.op, KeyOp::Eq);
                    bounds.iter().any(|b| equal(&b))
                })
        };
        // A secondary index also yields a single row if its columns and those of the clustered key
        // are all fixed.
        let unique = (of.unique && fixes(&of.columns[..of.declared_columns]))
            || (reads && index != 0 && !layout.hidden_key && fixes(&of.columns));
        if conditions.is_empty() {
            continue;
        }
        let chosen: Vec<ColumnPredicate> = bounds
            .iter()
            .filter(|b| conditions.contains(&b.condition))
            .cloned()
            .collect();
        let all_known = chosen.iter().all(|b| b.values.is_some());
        let by_equality = reads
            && chosen
                .iter()
                .all(|b| b.op != KeyOp::In && !is_range_bound(b));
        let rows = if unique {
            1
        } else if all_known {
            estimate_rows(store, layout, of, &chosen).0
        } else if equalities == conditions.len() {
            rows_per_key(store, of, equalities).round() as usize
        } else {
            1 + live_record_count(store, of.id) / 4
        };
        let estimate = all_known.then(|| {
            let (rows, ranges) = estimate_rows(store, layout, of, &chosen);
            cost::IndexPath {
                clustered: index == 0,
                points: unique,
                covering: reads && is_covered(layout, of, entry),
                by_equality,
                rows: rows as u64,
                ranges: ranges as u64,
            }
        });
        found.push(Candidate {
            index,
            conditions,
            equalities,
            unique,
            by_equality,
            rows,
            estimate,
            cost: estimate.map(|path| cost::index_path_cost(store.flavor.server, path)),
        });
    }
    found
}

fn is_range_bound(bound: &ColumnPredicate) -> bool {
    match bound.op {
        KeyOp::Lt | KeyOp::Le | KeyOp::Gt | KeyOp::Ge | KeyOp::Ne | KeyOp::In | KeyOp::Or => true,
        KeyOp::IsNotNull => true,
        KeyOp::Like => bound
            .values
            .as_ref()
            .and_then(|v| v.first())
            .is_some_and(|v| like_prefix(v).is_some()),
        _ => false,
    }
}

/// Returns the estimated row count (at least one per range) and the number of ranges.
fn estimate_rows(
    store: &Store,
    layout: &TableLayout,
    index: &IndexLayout,
    bounds: &[ColumnPredicate],
) -> (usize, usize) {
    // After an interrupt the estimate does not matter, because the scan fails to open.
    let ranges = ranges(layout, index, bounds, false).unwrap_or_default();
    let rows_of = |range: &KeyRange| {
        let records = store.records(index.id).iter();
        let inside = records.filter(|(key, r)| !r.newest.deleted && range.contains(key));
        inside.count().max(1)
    };
    let records = store.records(index.id).iter().size_hint().0;
    let counted = ranges.iter().take_while(|_| limits::work(records).is_ok());
    (counted.map(rows_of).sum(), ranges.len())
}

/// Returns the number of index records that are not delete-marked.
pub(super) fn live_record_count(store: &Store, index: IndexId) -> usize {
    let records = store.records(index).iter();
    records.filter(|(_, record)| !record.newest.deleted).count()
}

/// Returns whether the best of these paths is independent of row counts: either there is no path,
/// or it is a single-row lookup on a full unique key.
fn is_independent_of_row_counts(paths: &[Candidate], reads: bool) -> bool {
    match paths {
        [] => true,
        [only] => only.unique,
        _ => paths
            .iter()
            .any(|path| path.unique && (reads || path.index == 0)),
    }
}

/// Chooses the access path for one table, and returns whether it yields rows in the requested
/// order.
fn table_access(
    mut chooser: PathChooser<'_>,
    semijoin: Option<Semijoin>,
    counted: &mut Vec<TableId>,
) -> (AccessPath, bool) {
    if let Some(Semijoin::PerRow(at) | Semijoin::ScanAfterSubquery(at)) = semijoin {
        chooser.bounds.retain(|b| b.condition != at);
    }
    let paths = chooser.candidates();
    let merges = chooser
        .range
        .conditions
        .iter()
        .any(|c| c.op == KeyOp::Union);
    if merges
        || !is_independent_of_row_counts(&paths, chooser.reads)
        || (paths.is_empty() && chooser.ordering_depends_on_row_counts())
    {
        counted.push(chooser.layout.table.id);
    }
    let (mut access, sorted) = chooser.access(&paths);
    if let Some(Semijoin::ScanAfterSubquery(at)) = semijoin {
        // The executor evaluates the operands of a path's conditions before it opens the scan. A
        // condition on a column outside the index has no other effect.
        let columns = &chooser.layout.index_for(access.index).columns;
        let column = chooser.range.conditions[at].column;
        if access.merge_indexes.is_empty() && column.is_some_and(|c| !columns.contains(&c)) {
            access.conditions.push(at);
        }
    }
    (access, sorted)
}

/// The inputs to the choice of one table's access path.
pub(super) struct PathChooser<'a> {
    pub(super) store: &'a Store,
    pub(super) plan: &'a SourcePlan<'a>,
    /// The position of `range` in the plan's range table.
    pub(super) entry: usize,
    pub(super) range: &'a RangeEntry,
    pub(super) layout: &'a TableLayout,
    /// The predicates that an index can evaluate.
    pub(super) bounds: Vec<ColumnPredicate>,
    /// The indexes that the index hints allow.
    pub(super) allowed: Vec<usize>,
    /// Whether the table has a `FORCE INDEX` hint.
    pub(super) forced: bool,
    /// Whether the statement only reads the table.
    pub(super) reads: bool,
    /// Whether the rows should be returned in the plan's order.
    pub(super) wants_order: bool,
    /// The number of records in the table that are not delete-marked.
    pub(super) row_count: usize,
    pub(super) server: Server,
    pub(super) switch: OptimizerSwitch,
}

impl<'a> PathChooser<'a> {
    /// Returns `None` if the entry is not a stored table.
    pub(super) fn new(
        store: &'a Store,
        plan: &'a SourcePlan<'a>,
        entry: usize,
        bounds: Vec<ColumnPredicate>,
    ) -> Option<PathChooser<'a>> {
        let range = &plan.source.range[entry];
        let RangeKind::Table(table) = &range.kind else {
            return None;
        };
        let layout = store.schema().layout(table.id)?;
        let (allowed, forced) = allowed_indexes(layout, range);
        Some(PathChooser {
            store,
            plan,
            entry,
            range,
            layout,
            bounds,
            allowed,
            forced,
            reads: plan.purposes[entry] == Purpose::Read,
            wants_order: !plan.order.is_empty(),
            row_count: live_record_count(store, layout.clustered().id),
            server: store.flavor.server,
            switch: OptimizerSwitch::default(),
        })
    }

    /// Returns a candidate for each allowed index that the predicates restrict.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        candidates(
            self.store,
            self.layout,
            self.range,
            &self.bounds,
            self.reads,
        )
    }

    /// Returns the best access path, and whether it yields rows in the requested order.
    fn access(&self, paths: &[Candidate]) -> (AccessPath, bool) {
        let best = self.cheapest(paths);
        let merge = match best {
            // `FORCE INDEX` rules out a full scan of the table, but not of a covering index.
            None if self.switch.merges_indexes() => {
                self.union_access(self.forced && !self.has_covering_index())
            }
            _ => None,
        };
        // Without `FORCE INDEX`, only MariaDB 11.8 gives up an index merge to avoid a sort.
        let keeps_merge =
            merge.is_some() && !self.forced && (self.server != Server::MariaDb118 || !self.reads);
        if !keeps_merge && let Some(access) = self.ordered_access(best, paths) {
            return access;
        }
        match best {
            Some(path) => self.index_access(path),
            None => (merge.unwrap_or_else(|| self.unordered_scan()), false),
        }
    }

    /// Returns whether a candidate is preferable to a full scan that stops after `limit` rows.
    pub(super) fn beats_scan(&self, path: &Candidate, limit: Option<u64>) -> bool {
        let all = self.row_count as u64;
        let Some((estimate, cost)) = path.estimate.zip(path.cost) else {
            return true;
        };
        self.forced
            || (self.reads && path.unique)
            || cost::beats_table_scan(self.server, estimate, cost, all, limit)
    }

    /// Returns whether a correlated subquery does without looking up the value from the outer query
    /// in a secondary index, because a constant key or a full scan is cheaper.
    fn avoids_lookup(&self, path: &Candidate, paths: &[Candidate]) -> bool {
        let is_correlated = path.by_equality
            && path.estimate.is_none()
            && self.plan.source.range.len() == 1
            && self.plan.read_context.depth > 0;
        if !is_correlated || self.forced || path.unique || self.needs_no_lookup(path.index) {
            return false;
        }
        let all = self.row_count.max(1) as u64;
        let row_cost = cost::row_cost(self.server);
        let lookup = cost::lookup_cost(self.server, self.shape(path.index, path.equalities), 1.0);
        let constant = paths.iter().filter_map(|path| path.estimate).map(|path| {
            cost::read_cost(self.server, path, all) as f64 + row_cost * path.rows as f64
        });
        match constant.reduce(f64::min) {
            Some(constant) => constant < lookup,
            // MySQL joins `EXISTS` by hashing, so one scan replaces the lookups of at least two rows.
            None if self.server == Server::MySql && self.plan.limit == Some(1) => {
                cost::scan_read_cost(self.server, all, 0.0) + row_cost < 2.0 * lookup
            }
            None => cost::scan_read_cost(self.server, all, 0.0) <= lookup + 1.0,
        }
    }

    /// Returns the best of the candidates that are preferable to a full scan.
    pub(super) fn cheapest<'c>(&self, paths: &'c [Candidate]) -> Option<&'c Candidate> {
        let is_worthwhile =
            |c: &&Candidate| self.beats_scan(c, self.plan.limit) && !self.avoids_lookup(c, paths);
        // Among indexes that match equally many rows, the shorter one is cheaper on servers that
        // take index width into account.
        let width = |c: &Candidate| {
            let counts = match self.server {
                Server::MariaDb1011 => true,
                Server::MySql => self.reads && self.covers(c.index),
                Server::MariaDb118 => false,
            };
            if counts {
                key_bytes(self.layout, c.index)
            } else {
                0
            }
        };
        paths.iter().filter(is_worthwhile).min_by_key(|c| {
            let tie_breaker = (width(c), c.index);
            let order = (c.rows, c.index != 0, c.equalities == 0, tie_breaker);
            // If several unique keys are fixed, a query uses the first one.
            let unique = c.unique && (self.reads || c.cost.is_none());
            if unique && c.cost.is_some() {
                (false, None, (0, false, false, (0, c.index)))
            } else {
                (!unique, c.cost, order)
            }
        })
    }

    /// Returns whether an index contains all columns that the statement uses.
    pub(super) fn covers(&self, index: usize) -> bool {
        is_covered(self.layout, &self.layout.indexes[index], self.range)
    }

    /// Returns whether an index must be scanned in reverse to provide the requested order, or
    /// `None` if it cannot provide that order.
    pub(super) fn in_order(&self, index: usize, equalities: usize) -> Option<bool> {
        scan_direction(
            self.entry,
            &self.layout.indexes[index],
            equalities,
            |column| self.is_fixed(column),
            self.plan.order,
        )
    }

    /// Returns whether a predicate allows only one value in a column.
    pub(super) fn is_fixed(&self, column: usize) -> bool {
        let mut of_column = self.bounds.iter().filter(|b| b.column == column);
        of_column.any(|b| matches!(b.op, KeyOp::Eq | KeyOp::Is | KeyOp::IsNull))
    }

    /// Returns whether a candidate yields rows in the requested order.
    pub(super) fn provides_order(&self, path: &Candidate) -> bool {
        path.unique
            || (self.in_order(path.index, path.equalities).is_some()
                && is_single_range(self.layout, path, &self.bounds))
    }

    /// Returns whether the server uses a path even if it spans all rows of a covering index.
    fn keeps_range(&self, path: &Candidate) -> bool {
        match self.server {
            Server::MySql => path.by_equality,
            Server::MariaDb1011 => path.index != 0 && self.covers(path.index),
            Server::MariaDb118 => true,
        }
    }

    /// Builds the access path for the chosen candidate, and returns whether it yields rows in the
    /// requested order.
    pub(super) fn index_access(&self, path: &Candidate) -> (AccessPath, bool) {
        let order = self
            .wants_order
            .then(|| self.in_order(path.index, path.equalities))
            .flatten();
        let single = is_single_range(self.layout, path, &self.bounds);
        let order = order.filter(|_| single || path.unique);
        // Index condition pushdown also tests the predicates that yield no ranges.
        let mut filters = key_predicates(self.store, self.plan, self.entry, 0);
        filters.retain(|b| !bounds_scan(self.store, self.range, b));
        let pushed = self.bounds.iter().chain(&filters).filter(|b| {
            self.layout.indexes[path.index].columns.contains(&b.column) && b.values.is_some()
        });
        // Consider a full scan of a covering index instead.
        if let Some(index) = shortest_covering(self.layout, self.range, &self.allowed)
            && self.reads
            && !path.unique
            && !self.keeps_range(path)
        {
            let scan = cost::covering_scan_cost(self.server, index == 0, self.row_count as u64);
            let whole = self.wants_order.then(|| self.in_order(index, 0)).flatten();
            // With `FORCE INDEX`, MySQL does not count the rows in a range other than an equality.
            let guesses = self.forced && self.server == Server::MySql && self.plan.order.is_empty();
            let cost = if guesses && is_range(&self.bounds, &path.conditions) {
                path.cost.map(|cost| cost.min(360))
            } else {
                path.cost
            };
            if cost.is_some_and(|cost| scan < cost) && whole.is_some() == order.is_some() {
                let access = AccessPath {
                    index: self.layout.indexes[index].declared,
                    conditions: Vec::new(),
                    reverse: whole == Some(true),
                    lookup: index == 0,
                    uses_index_extension: false,
                    merge_indexes: Vec::new(),
                };
                return (access, whole.is_some());
            }
        }
        let mut conditions = path.conditions.clone();
        conditions.extend(
            pushed
                .map(|b| b.condition)
                .filter(|c| !path.conditions.contains(c)),
        );
        let access = AccessPath {
            index: self.layout.indexes[path.index].declared,
            conditions,
            reverse: order == Some(true) && !path.unique,
            lookup: path.index == 0 || !self.covers(path.index),
            uses_index_extension: order.is_some()
                && sorts_by_clustered_key(&self.layout.indexes[path.index], self.plan.order),
            merge_indexes: Vec::new(),
        };
        (access, order.is_some() || path.unique)
    }

    /// Returns a full scan of a covering index, or else of the clustered index.
    fn unordered_scan(&self) -> AccessPath {
        // MariaDB reads from the table itself when it will sort the rows.
        let sorts = self.wants_order && self.store.flavor.is_mariadb();
        let covering = shortest_covering(self.layout, self.range, &self.allowed);
        let index = covering.filter(|_| self.reads && !sorts).unwrap_or(0);
        AccessPath {
            index: self.layout.indexes[index].declared,
            conditions: Vec::new(),
            reverse: false,
            lookup: index == 0 || !self.covers(index),
            uses_index_extension: false,
            merge_indexes: Vec::new(),
        }
    }
}

/// Returns whether the sort order uses columns that the index inherits from the clustered key.
fn sorts_by_clustered_key(index: &IndexLayout, order: &[SortKey]) -> bool {
    order.iter().any(|key| {
        let SortBy::Expr(Expr::Column { column, .. }) = &key.by else {
            return false;
        };
        !index.columns[..index.declared_columns].contains(&(*column as usize))
    })
}

/// Returns the average number of rows that share the first `columns` fields of an index key. This
/// is the statistic that `ANALYZE TABLE` collects and that InnoDB keeps current in the background
/// (MySQL manual, "Configuring Persistent Optimizer Statistics Parameters").
pub(super) fn rows_per_key(store: &Store, index: &IndexLayout, columns: usize) -> f64 {
    let records = store.records(index.id).iter();
    let mut keys: Vec<_> = records
        .filter(|(_, record)| !record.newest.deleted)
        .map(|(key, _)| &key.0[..columns.min(key.0.len())])
        .collect();
    let rows = keys.len().max(1);
    keys.dedup();
    let average = rows as f64 / keys.len().max(1) as f64;
    match store.flavor.server {
        // This version halves the statistic in order to favor indexes over table scans.
        Server::MariaDb1011 => (average / 2.0).floor().max(1.0),
        Server::MySql => average,
        Server::MariaDb118 => average.floor(),
    }
}

/// Returns the approximate length in bytes of the declared columns of an index.
fn key_bytes(layout: &TableLayout, index: usize) -> u64 {
    let index = &layout.indexes[index];
    let bytes = |at: usize| {
        let column = layout.table.columns.get(index.columns[at])?;
        let length = match (&column.ty, index.prefixes[at]) {
            (_, Some(length)) => 4 * u64::from(length) + 2,
            (DeclaredType::Char(n) | DeclaredType::Varchar(n), _) => 4 * u64::from(*n) + 2,
            (DeclaredType::Binary(n) | DeclaredType::Varbinary(n), _) => u64::from(*n),
            (DeclaredType::Int { bytes, .. }, _) => u64::from(*bytes),
            (DeclaredType::Enum(_) | DeclaredType::Year | DeclaredType::Bit(_), _) => 1,
            _ => 5,
        };
        Some(length + u64::from(column.not_null.is_none()))
    };
    (0..index.declared_columns).filter_map(bytes).sum()
}

/// Returns the covering index to use for a full scan, preferring a secondary index.
fn shortest_covering(layout: &TableLayout, entry: &RangeEntry, allowed: &[usize]) -> Option<usize> {
    let covers = |i: &usize| is_covered(layout, &layout.indexes[*i], entry);
    let covering = allowed.iter().copied().filter(covers);
    covering.min_by_key(|i| (*i == 0, key_bytes(layout, *i), *i))
}

/// Returns whether all of the given conditions are inequalities (`<`, `<=`, `>`, `>=`).
fn is_range(bounds: &[ColumnPredicate], conditions: &[usize]) -> bool {
    let mut of = bounds.iter().filter(|b| conditions.contains(&b.condition));
    of.all(|b| matches!(b.op, KeyOp::Lt | KeyOp::Le | KeyOp::Gt | KeyOp::Ge))
}

/// Returns whether the conditions of a path form a single range. Only then does the index order
/// hold beyond the range column.
fn is_single_range(layout: &TableLayout, path: &Candidate, bounds: &[ColumnPredicate]) -> bool {
    let index = &layout.indexes[path.index];
    let in_list = |b: &&ColumnPredicate| {
        b.op == KeyOp::In
            && path.conditions.contains(&b.condition)
            && index.columns.get(path.equalities) == Some(&b.column)
    };
    // The values of an `IN` list are read in order, which satisfies an ordering on that column.
    !bounds.iter().any(|b| in_list(&b)) || path.equalities == 0
}

/// Returns whether the index contains every column that the statement reads from `entry`.
pub(crate) fn is_covered(layout: &TableLayout, index: &IndexLayout, entry: &RangeEntry) -> bool {
    let _ = layout;
    let has = |column: usize| index.has_full_column(column);
    (0..64).all(|bit| entry.used_columns & 1 << bit == 0 || (bit < 63 && has(bit)))
}

/// Returns `Some` if the index yields rows in the requested order when its first `equalities`
/// columns are fixed. `Some(true)` means that it must be scanned backward.
fn scan_direction(
    entry: usize,
    index: &IndexLayout,
    equalities: usize,
    fixed: impl Fn(usize) -> bool,
    order: &[SortKey],
) -> Option<bool> {
    let mut columns = index.columns.iter().enumerate();
    let mut reverse = None;
    for _ in 0..equalities {
        columns.next();
    }
    for key in order {
        let SortBy::Expr(Expr::Column {
            level: 0,
            entry: of,
            column,
        }) = &key.by
        else {
            return None;
        };
        if *of as usize != entry {
            return None;
        }
        let column = *column as usize;
        if fixed(column) {
            continue;
        }
        // Rows are unique once all key columns are used, so only sort keys on joined tables still
        // matter.
        let Some((at, next)) = columns.next() else {
            let is_alone = order.iter().all(|key| key.reads_only(entry));
            return is_alone.then_some(reverse.unwrap_or(false));
        };
        let backwards = key.descending != index.descending[at];
        if *next != column
            || index.prefixes[at].is_some()
            || reverse.is_some_and(|r| r != backwards)
        {
            return None;
        }
        reverse = Some(backwards);
    }
    Some(reverse.unwrap_or(false))
}
