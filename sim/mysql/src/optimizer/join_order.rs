//! Chooses the order of an inner join of two tables, and of a semijoin between a table and a simple
//! `IN` or `EXISTS` subquery, by comparing the costs of both orders.
//!
//! On small tables the servers often scan a table that they would read through an index if it were
//! larger, and so lock all of it. Larger joins are ordered by access type in `access_path`.

use rowlock_model::Value;
use rowlock_sql_mysql_sqlite::catalog::TableId;
use rowlock_sql_mysql_sqlite::exec::storage::{Purpose, SourcePlan};
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::plan::query::{
    Body, CteBody, KeyCondition, KeyOp, RangeKind, Select, Source,
};

use super::access_path::{Constraints, PathChooser, prerequisites};
use super::cost::{self, IndexShape};
use super::sargable::{is_exists, sargable_predicates};
use crate::flavor::Server;
use crate::storage::store::Store;

/// The plan for a join of two entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair {
    /// The entry that is read first.
    pub(super) first: usize,
    /// Whether the other entry is read without using the join condition.
    pub(super) scans_inner: bool,
}

/// The plan for a subquery in the `WHERE` clause of a single table. Each variant holds the position
/// of the table's condition on that subquery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Semijoin {
    /// The table is read first, and the subquery runs for each row.
    PerRow(usize),
    /// The subquery runs first, and its values are looked up in the table.
    LookupAfterSubquery(usize),
    /// The subquery runs first, and the table is then read without using its values.
    ScanAfterSubquery(usize),
}

/// The estimates for one side of a join.
#[derive(Clone, Copy, Debug)]
struct Side {
    /// The cost of reading it without the join condition, excluding the evaluation of `rows`.
    read: f64,
    /// The number of rows that satisfy its own predicates.
    rows: f64,
    /// The number of rows in the table.
    all: f64,
    /// The index through which the join condition can be looked up.
    lookup: Option<IndexShape>,
    /// Whether it is a materialized derived table, for which the server builds an index.
    derived: bool,
    /// Whether `FORCE INDEX` rules out a scan in favor of `lookup` if it is the inner side.
    needs_lookup: bool,
    /// Whether it is read through `ref` access.
    by_equality: bool,
    /// The number of rows that its access path reads.
    examined: f64,
}

/// The estimates for one join order.
#[derive(Clone, Copy, Debug)]
struct Estimate {
    cost: f64,
    rows: f64,
    scans_inner: bool,
}

impl Side {
    fn cost(&self, server: Server) -> f64 {
        self.read + cost::row_cost(server) * self.rows
    }

    /// Returns the estimates for reading `self` and joining each row with `inner`.
    fn join(&self, server: Server, inner: &Side) -> Estimate {
        let count = self.rows;
        let first = self.cost(server);
        if inner.derived {
            let lookup = match server {
                Server::MySql => 700.0,
                Server::MariaDb1011 => 650.0,
                Server::MariaDb118 => 273.0,
            };
            return Estimate {
                cost: first + lookup * count,
                rows: count,
                scans_inner: false,
            };
        }
        let per_pair = cost::row_cost(server).max(100.0);
        let scan = Estimate {
            cost: first + inner.read + per_pair * count * inner.rows,
            rows: match server {
                Server::MySql => count * (inner.rows * 0.1).max(1.0),
                Server::MariaDb1011 | Server::MariaDb118 => count * inner.rows,
            },
            scans_inner: true,
        };
        let lookup = inner.lookup.map(|index| Estimate {
            cost: first + cost::lookup_cost(server, index, count),
            rows: count * index.rows_per_key * inner.rows / inner.all,
            scans_inner: false,
        });
        // The servers keep a covering index without considering a scan.
        let keeps_lookup = inner.needs_lookup || inner.lookup.is_some_and(|index| index.covering);
        lookup
            .filter(|lookup| keeps_lookup || lookup.cost <= scan.cost)
            .unwrap_or(scan)
    }
}

/// Returns the allowed index that best serves lookups of `columns`, together with the constant
/// equalities.
pub(super) fn lookup_index(
    chooser: &PathChooser<'_>,
    columns: &[usize],
) -> Option<(usize, IndexShape)> {
    let usable = chooser.allowed.iter().filter_map(|index| {
        let of = &chooser.layout.indexes[*index];
        let is_known = |column: &&usize| columns.contains(*column) || chooser.is_fixed(**column);
        let known = of.columns.iter().take_while(is_known).count();
        let joins = of.columns[..known].iter().any(|c| columns.contains(c));
        joins.then(|| (*index, chooser.shape(*index, known)))
    });
    let cost = |shape: &IndexShape| cost::lookup_cost(chooser.server, *shape, 1.0);
    usable.min_by(|(_, a), (_, b)| cost(a).total_cmp(&cost(b)))
}

/// Returns the chooser for an entry with only the predicates whose values are known.
pub(super) fn standalone<'a>(
    store: &'a Store,
    plan: &'a SourcePlan<'a>,
    entry: usize,
) -> Option<PathChooser<'a>> {
    let mut bounds = sargable_predicates(store, plan, entry, 0);
    bounds.retain(|b| {
        plan.source.range[entry].conditions[b.condition]
            .subquery
            .is_none()
    });
    PathChooser::new(store, plan, entry, bounds)
}

/// Returns the columns of an entry that are compared for equality with the other entry of a pair.
pub(super) fn join_columns(store: &Store, plan: &SourcePlan<'_>, entry: usize) -> Vec<usize> {
    let conditions = &plan.source.range[entry].conditions;
    let bounds = sargable_predicates(store, plan, entry, 1 << (1 - entry));
    let joins = bounds
        .iter()
        .filter(|b| b.op == KeyOp::Eq && conditions[b.condition].uses != 0);
    joins.map(|b| b.column).collect()
}

/// Returns the estimates for a stored table, or `None` if a unique key selects one row of it.
fn table_side(chooser: &PathChooser<'_>, join_columns: &[usize]) -> Option<Side> {
    let paths = chooser.candidates();
    if paths.iter().any(|path| path.unique) {
        return None;
    }
    let server = chooser.server;
    let all = chooser.row_count.max(1) as u64;
    let rows = chooser.passing_rows(&paths);
    let best = chooser.cheapest(&paths);
    let read = match best.map(|path| (path, path.estimate)) {
        None => cost::scan_read_cost(server, all, rows),
        Some((path, None)) => {
            cost::lookup_cost(server, chooser.shape(path.index, path.equalities), 1.0)
        }
        Some((path, Some(mut estimate))) => {
            // In a join, a table that is modified can use `ref` access too.
            estimate.by_equality = path.equalities == path.conditions.len();
            let rejected = (estimate.rows as f64 - rows).max(0.0);
            cost::read_cost(server, estimate, all) as f64 + cost::row_cost(server) * rejected
        }
    };
    let lookup = lookup_index(chooser, join_columns).map(|(_, shape)| shape);
    Some(Side {
        read,
        rows,
        all: all as f64,
        lookup,
        derived: false,
        needs_lookup: chooser.forced && best.is_none() && lookup.is_some(),
        by_equality: best.is_some_and(|path| path.by_equality),
        examined: best.map_or(all as f64, |path| path.rows as f64),
    })
}

/// Returns the `LIMIT` of an entry that is a derived table, which the server must then materialize.
fn derived_limit(plan: &SourcePlan<'_>, entry: usize) -> Option<i64> {
    let RangeKind::Cte(id) = plan.source.range[entry].kind else {
        return None;
    };
    let CteBody::Query(query) = &plan.with.iter().find(|cte| cte.id == id)?.body else {
        return None;
    };
    match query.limit.as_ref()? {
        Expr::Const(Value::Int(limit)) => Some(*limit),
        _ => Some(2),
    }
}

/// Returns the estimates for an entry of a pair, or `None` if its position does not depend on costs.
fn side(store: &Store, plan: &SourcePlan<'_>, entry: usize) -> Option<Side> {
    if let Some(chooser) = standalone(store, plan, entry) {
        return table_side(&chooser, &join_columns(store, plan, entry));
    }
    let read = match (store.flavor.server, derived_limit(plan, entry)?) {
        // MySQL reads a derived table of one row while it plans the statement.
        (Server::MySql, ..=1) => return None,
        (Server::MySql, _) => 2_525.0,
        (Server::MariaDb1011, _) => 2_000.0,
        (Server::MariaDb118, _) => 10_089.0,
    };
    Some(Side {
        read,
        rows: 2.0,
        all: 2.0,
        lookup: None,
        derived: true,
        needs_lookup: false,
        by_equality: false,
        examined: 2.0,
    })
}

/// Returns the estimates for both entries of a source that is an inner join of two.
fn sides(store: &Store, plan: &SourcePlan<'_>) -> Option<[Side; 2]> {
    if plan.source.range.len() != 2 || prerequisites(plan).0 != [0, 0] {
        return None;
    }
    Some([side(store, plan, 0)?, side(store, plan, 1)?])
}

/// Returns whether the order of a source's entries depends on the sizes of their tables.
pub(super) fn is_costed_pair(store: &Store, plan: &SourcePlan<'_>) -> bool {
    sides(store, plan).is_some()
}

/// Plans an inner join of two entries, starting with `first` if that is given.
pub(super) fn choose_pair(
    store: &Store,
    plan: &SourcePlan<'_>,
    first: Option<usize>,
    counted: &mut Vec<TableId>,
) -> Option<Pair> {
    let sides = sides(store, plan)?;
    counted.extend(stored_tables(plan.source));
    if let Some(first) = first {
        return Some(Pair {
            first,
            scans_inner: false,
        });
    }
    let server = store.flavor.server;
    // A sort counts only if the sort keys belong to one table. It is assumed to be avoidable if that
    // table comes first, and is read by equality or only in part.
    let is_sorted_by = |entry: &usize| plan.order.iter().all(|key| key.reads_only(*entry));
    let sorted_entry = (0..2).find(is_sorted_by).filter(|_| !plan.order.is_empty());
    let avoids_sort = |first: usize| {
        let side = &sides[first];
        let stops_early = plan.limit.is_some_and(|limit| (limit as f64) < side.rows);
        sorted_entry == Some(first) && (side.by_equality || stops_early)
    };
    let estimate = |first: usize| {
        let mut estimate = sides[first].join(server, &sides[1 - first]);
        if sorted_entry.is_some() && !avoids_sort(first) {
            estimate.cost += cost::sort_cost(server) * estimate.rows;
        }
        estimate
    };
    let tried = first_tried(server, &sides);
    let one = &sides[tried];
    let other = &sides[1 - tried];
    // The second order is not costed if it starts with a table that is neither smaller nor cheaper
    // (`optimizer_prune_level`), unless the first table could be looked up instead of read.
    let is_pruned = (one.lookup.is_none() || one.rows < 2.0)
        && !one.derived
        && one.rows <= other.rows
        && one.cost(server) <= other.cost(server)
        && !(server == Server::MySql && avoids_sort(1 - tried));
    // On MySQL, a hash join loses a tie.
    let is_cheaper = |new: Estimate, best: Estimate| {
        let wins_tie = server == Server::MySql && best.scans_inner && !new.scans_inner;
        new.cost + if wins_tie { -1.0 } else { 1.0 } < best.cost
    };
    let first = if !is_pruned && is_cheaper(estimate(1 - tried), estimate(tried)) {
        1 - tried
    } else {
        tried
    };
    Some(Pair {
        first,
        scans_inner: estimate(first).scans_inner,
    })
}

/// Returns the entry with which the search for a join order starts.
fn first_tried(server: Server, sides: &[Side; 2]) -> usize {
    let rank = |side: &Side| match server {
        // A table that can be looked up comes after one that cannot.
        Server::MySql => (side.lookup.is_some() || side.derived, side.examined),
        Server::MariaDb1011 | Server::MariaDb118 => (false, side.read),
    };
    let [left, right] = sides.each_ref().map(|side| (rank(side), side.all));
    usize::from(right < left)
}

/// Returns the stored tables in the `FROM` clause of a source.
pub(super) fn stored_tables(source: &Source) -> impl Iterator<Item = TableId> + '_ {
    source.range.iter().filter_map(|entry| match &entry.kind {
        RangeKind::Table(table) => Some(table.id),
        _ => None,
    })
}

/// Returns the only subquery condition of a single-table source, with its position and its query,
/// if that query selects a column of one stored table.
pub(super) fn simple_subquery(source: &Source) -> Option<(usize, &KeyCondition, &Select)> {
    let [entry] = &source.range[..] else {
        return None;
    };
    let mut found = entry
        .conditions
        .iter()
        .enumerate()
        .filter(|(_, c)| c.subquery.is_some());
    let (at, condition) = found.next().filter(|_| found.next().is_none())?;
    let subquery = condition.subquery.as_deref()?;
    let Body::Select(select) = &subquery.query.body else {
        return None;
    };
    let is_simple = subquery.uncorrelated
        && subquery.query.limit.is_none()
        && select.grouping.is_none()
        && select.windows.is_empty()
        && select.source.range.len() == 1
        && stored_tables(&select.source).count() == 1
        && matches!(select.targets.first(), Some(Expr::Column { level: 0, .. }));
    is_simple.then_some((at, condition, &**select))
}

/// Returns the estimates for the table of a simple subquery.
fn subquery_side(store: &Store, plan: &SourcePlan<'_>, select: &Select) -> Option<Side> {
    let literal = |operand: &Expr| match operand {
        Expr::Const(value) => Some(value.clone()),
        _ => None,
    };
    let values = |condition: &KeyCondition| {
        let values: Option<Vec<Value>> = condition.operands.iter().map(literal).collect();
        values.filter(|_| condition.constant)
    };
    let constants = [select.source.range[0]
        .conditions
        .iter()
        .map(values)
        .collect()];
    let inner = SourcePlan {
        source: &select.source,
        purposes: &[Purpose::Read],
        constants: &constants,
        order: &[],
        limit: None,
        ..*plan
    };
    let Expr::Column { column, .. } = select.targets[0] else {
        return None;
    };
    table_side(&standalone(store, &inner, 0)?, &[column as usize])
}

/// Plans a simple subquery as the servers plan a semijoin (MySQL manual, "Optimizing IN and EXISTS
/// Subquery Predicates with Semijoin Transformations").
pub(super) fn choose_semijoin(
    store: &Store,
    plan: &SourcePlan<'_>,
    constraints: &Constraints,
    counted: &mut Vec<TableId>,
) -> Option<Semijoin> {
    let (at, condition, select) = simple_subquery(plan.source)?;
    let server = store.flavor.server;
    let writes = plan.purposes[0] != Purpose::Read;
    let is_sargable = sargable_predicates(store, plan, 0, 0)
        .iter()
        .any(|b| b.condition == at);
    // `UPDATE` and `DELETE` become joins only without `ORDER BY` and `LIMIT`.
    let is_join = !writes || (plan.order.is_empty() && plan.limit.is_none());
    let per_row =
        constraints.subquery_first == Some(false) || !constraints.switch.allows_semijoins();
    if per_row || !is_join || (writes && !is_sargable) {
        return Some(Semijoin::PerRow(at));
    }
    let inner = subquery_side(store, plan, select).filter(|_| is_sargable)?;
    let Some(outer) = table_side(&standalone(store, plan, 0)?, &[condition.column?]) else {
        return Some(Semijoin::PerRow(at));
    };
    counted.extend(stored_tables(plan.source).chain(stored_tables(&select.source)));
    if constraints.subquery_first == Some(true) {
        return Some(Semijoin::LookupAfterSubquery(at));
    }
    let table_first = outer.join(server, &inner);
    let subquery_first = inner.join(server, &outer);
    // Duplicate values are removed in a temporary table, unless an index returns them together.
    let needs_table = !inner
        .lookup
        .is_some_and(|index| index.unique || index.covering);
    let subquery_cost = subquery_first.cost
        + if needs_table {
            cost::sort_cost(server)
        } else {
            0.0
        };
    // MySQL does not consider an order whose first table is both larger and more expensive.
    let dominates = |a: &Side, b: &Side| {
        server == Server::MySql
            && a.all <= b.all
            && a.rows <= b.rows
            && a.cost(server) <= b.cost(server)
    };
    let is_loose_scan = server == Server::MySql
        && is_exists(plan, condition)
        && inner
            .lookup
            .is_some_and(|index| index.covering && !index.unique);
    let runs_first = is_loose_scan
        || (dominates(&inner, &outer) && (inner.lookup.is_none() || inner.all < outer.all))
        || (!dominates(&outer, &inner) && subquery_cost < table_first.cost);
    Some(match (runs_first, subquery_first.scans_inner) {
        (false, _) => Semijoin::PerRow(at),
        (true, false) => Semijoin::LookupAfterSubquery(at),
        (true, true) => Semijoin::ScanAfterSubquery(at),
    })
}
