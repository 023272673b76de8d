//! Which index a table is read through, and which part of it.
//!
//! The choice decides what is locked, so it has to be the server's. The servers weigh costs; for tables
//! as small as those of a test their choices follow these rules, which `EXPLAIN` confirms:
//!
//! 1. an equality on a whole unique index, else
//! 2. the part of an index that equalities or a range bound with the fewest rows, else
//! 3. for a query, the shortest secondary index that has all columns that are read, else
//! 4. the whole clustered index.
//!
//! Hints restrict the candidates. If rows are wanted in an order, the direction of the scan follows it
//! where the index has that order, and a scan of the whole table takes the index that has it.

use std::convert::Infallible;
use std::hash::Hash;

use super::range::{Bound, KeyRange, like_prefix, ranges};
use super::sargable::usable;
use super::{cost, impossible_where, index_merge};
use crate::flavor::Server;
use crate::storage::layout::{IndexId, IndexShape, Shape};
use crate::storage::store::Store;
use rowlock_engine::world::Digest;
use rowlock_sql_mysql_sqlite::catalog::TableId;
use rowlock_sql_mysql_sqlite::exec::storage::{Access, Choice, Purpose, SourcePlan};
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::plan::query::{
    From, HintKind, Join, KeyOp, RangeEntry, RangeKind, SortBy, SortKey,
};

/// A way to read a table.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    /// The index, by its position in the shape.
    pub(crate) index: usize,
    conditions: Vec<usize>,
    /// How many leading columns are equal to something.
    equalities: usize,
    /// One row at most.
    unique: bool,
    /// By equalities only (`ref`).
    by_equality: bool,
    /// How many rows the index has in that part.
    pub(crate) rows: usize,
    /// What the way costs, if all its values are known.
    cost: Option<u64>,
}

/// What kind of access a candidate is, for the order of joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Constant,
    Unique,
    Ref,
    Derived,
    Bounded,
    Scan,
}

/// Decides how a source is read; with the tables whose numbers of rows have decided it.
pub fn choose(store: &Store, plan: &SourcePlan<'_>) -> (Choice, Vec<TableId>) {
    let contents = contents(store, plan);
    let Ok(chosen) = plan.source.chosen.recall(plan, contents, || {
        let mut counted = Vec::new();
        let choice = choose_anew(store, plan, &mut counted);
        Ok::<_, Infallible>((choice, counted))
    });
    chosen
}

/// Stands for all that a choice sees of the database: the schema, and the keys in the indexes of the
/// source's tables with whether they are deleted. An update of other columns changes none of it.
fn contents(store: &Store, plan: &SourcePlan<'_>) -> u128 {
    let mut digest = Digest::new(0x6368_6f73);
    digest.word(store.schema().stamp);
    for entry in &plan.source.range {
        let RangeKind::Table(table) = &entry.kind else {
            continue;
        };
        let shape = store.schema().shape(table.id);
        for index in shape.iter().flat_map(|shape| &shape.indexes) {
            for (key, record) in store.records(index.id).iter() {
                digest.word(u64::from(record.newest.deleted));
                key.hash(&mut digest);
            }
            // No record begins like this.
            digest.word(2);
        }
    }
    digest.finish128()
}

fn choose_anew(store: &Store, plan: &SourcePlan<'_>, counted: &mut Vec<TableId>) -> Choice {
    let range = &plan.source.range;
    let mut access: Vec<Access> = range.iter().map(|_| Access::all()).collect();
    let (after, outer_joins) = prerequisites(plan);
    let mut order: Vec<usize> = Vec::new();
    let mut bound = 0u64;
    let mut sorted = plan.order.is_empty();
    while order.len() < range.len() {
        let ready = (0..range.len()).filter(|i| !order.contains(i) && after[*i] & !bound == 0);
        // The loops of an outer join follow each other: one that is begun is finished first.
        let is_begun = |join: &&u64| **join & bound != 0 && **join & !bound != 0;
        let begun = outer_joins.iter().find(is_begun);
        let ready = ready.filter(|i| begun.is_none_or(|join| join & (1 << i) != 0));
        let options = ready.map(|i| (rank(store, plan, i, bound), i));
        let Some((_, next)) = options.min() else {
            // Cannot happen: the left side of a join never depends on its right side.
            order.extend(
                (0..range.len())
                    .filter(|i| !order.contains(i))
                    .collect::<Vec<_>>(),
            );
            break;
        };
        let first = order.iter().all(|i| is_constant(store, plan, *i));
        if let RangeKind::Table(_) = range[next].kind {
            // A nested loop keeps the order of its outermost table; tables of one row do not count.
            let constant = is_constant(store, plan, next);
            let wants_order = first && !sorted && !constant;
            let (way, in_order) = table_access(store, plan, next, bound, wants_order, counted);
            access[next] = way;
            sorted |= in_order && wants_order;
        }
        bound |= 1 << next;
        order.push(next);
    }
    sorted |= !range.is_empty() && (0..range.len()).all(|i| is_constant(store, plan, i));
    Choice {
        order,
        access,
        sorted,
        impossible: impossible_where::is_impossible(store, plan),
    }
}

fn is_constant(store: &Store, plan: &SourcePlan<'_>, entry: usize) -> bool {
    rank(store, plan, entry, 0) == Rank::Constant
}

/// For each entry the entries that must be joined before it; and the entries of each outer join, innermost first.
fn prerequisites(plan: &SourcePlan<'_>) -> (Vec<u64>, Vec<u64>) {
    let mut after: Vec<u64> = plan.source.range.iter().map(RangeEntry::needs).collect();
    let mut outer_joins = Vec::new();
    if let Some(from) = &plan.source.from {
        visit(from, 0, &mut after, &mut outer_joins);
    }
    // What one entry needs from outside of its outer join, all of that join need.
    for join in &outer_joins {
        let entries = (0..after.len()).filter(|i| join & (1 << i) != 0);
        let needs = entries.clone().fold(0, |all, i| all | after[i]) & !join;
        entries.for_each(|i| after[i] |= needs);
    }
    (after, outer_joins)
}

fn visit(from: &From, before: u64, after: &mut [u64], outer_joins: &mut Vec<u64>) -> u64 {
    match from {
        From::Entry(entry) => {
            after[*entry] |= before;
            1 << entry
        }
        From::Join {
            kind, left, right, ..
        } => {
            let on_left = visit(left, before, after, outer_joins);
            let before = match kind {
                Join::Inner => before,
                Join::Straight | Join::Left => before | on_left,
            };
            let entries = on_left | visit(right, before, after, outer_joins);
            outer_joins.extend((*kind == Join::Left).then_some(entries));
            entries
        }
    }
}

fn rank(store: &Store, plan: &SourcePlan<'_>, entry: usize, bound: u64) -> Rank {
    let RangeKind::Table(table) = &plan.source.range[entry].kind else {
        return Rank::Derived;
    };
    let Some(shape) = store.schema().shape(table.id) else {
        return Rank::Scan;
    };
    let bounds = usable(store, plan, entry, bound);
    let constants: Vec<Bound> = bounds
        .iter()
        .filter(|b| b.values.is_some())
        .cloned()
        .collect();
    let reads = plan.purposes[entry] == Purpose::Read;
    let known = candidates(store, shape, &plan.source.range[entry], &constants, reads);
    if known.iter().any(|c| c.unique) && reads {
        return Rank::Constant;
    }
    let all = candidates(store, shape, &plan.source.range[entry], &bounds, reads);
    let unique = all.iter().any(|c| c.unique);
    let reference = all.iter().any(|c| c.equalities > 0);
    match (unique, reference, all.is_empty()) {
        (true, ..) => Rank::Unique,
        (_, true, _) => Rank::Ref,
        (_, _, false) => Rank::Bounded,
        _ => Rank::Scan,
    }
}

/// The indexes that hints leave, by their positions in the shape, and whether one is forced.
fn allowed(shape: &Shape, entry: &RangeEntry) -> (Vec<usize>, bool) {
    let position = |declared: &usize| {
        let of = |i: &IndexShape| i.declared == Some(*declared);
        shape.indexes.iter().position(of)
    };
    let mut left: Vec<usize> = (0..shape.indexes.len()).collect();
    let mut forced = false;
    let wanted = |kind: HintKind| entry.hints.iter().filter(move |h| h.kind == kind);
    let mut only: Vec<usize> = Vec::new();
    for hint in wanted(HintKind::Use).chain(wanted(HintKind::Force)) {
        forced |= hint.kind == HintKind::Force;
        only.extend(hint.indexes.iter().filter_map(position));
    }
    if !only.is_empty() {
        left.retain(|i| only.contains(i));
    }
    for hint in wanted(HintKind::Ignore) {
        let ignored: Vec<usize> = hint.indexes.iter().filter_map(position).collect();
        left.retain(|i| !ignored.contains(i));
    }
    (left, forced)
}

/// The indexes that conditions bound.
pub(crate) fn candidates(
    store: &Store,
    shape: &Shape,
    entry: &RangeEntry,
    bounds: &[Bound],
    reads: bool,
) -> Vec<Candidate> {
    let (allowed, _) = allowed(shape, entry);
    let mut found = Vec::new();
    for index in allowed {
        let of = &shape.indexes[index];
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
                .filter(|b| b.column == *column && bounds_range(b));
            let before = conditions.len();
            conditions.extend(ends.clone().map(|b| b.condition));
            // Behind a list of values the next column bounds as well.
            if conditions.len() == before || !ends.clone().any(|b| b.op == KeyOp::In) {
                break;
            }
        }
        let fixes = |columns: &[usize]| {
            equalities >= columns.len()
                && columns.iter().all(|column| {
                    let equal = |b: &&Bound| b.column == *column && matches!(b.op, KeyOp::Eq);
                    bounds.iter().any(|b| equal(&b))
                })
        };
        // A secondary index whose columns are fixed together with those of the clustered key has one row as well.
        let unique = (of.unique && fixes(&of.columns[..of.declared_columns]))
            || (reads && index != 0 && !shape.hidden_key && fixes(&of.columns));
        if conditions.is_empty() {
            continue;
        }
        let chosen: Vec<Bound> = bounds
            .iter()
            .filter(|b| conditions.contains(&b.condition))
            .cloned()
            .collect();
        let known = chosen.iter().all(|b| b.values.is_some());
        let by_equality = reads && chosen.iter().all(|b| b.op != KeyOp::In && !bounds_range(b));
        let rows = if unique {
            1
        } else if known {
            count(store, shape, of, &chosen).0
        } else {
            1 + live(store, of.id) / 4
        };
        let cost = known.then(|| {
            let (rows, ranges) = count(store, shape, of, &chosen);
            let way = cost::Way {
                clustered: index == 0,
                points: unique,
                covering: reads && is_covered(shape, of, entry),
                by_equality,
                rows: rows as u64,
                ranges: ranges as u64,
            };
            cost::of_way(store.flavour.server, way)
        });
        found.push(Candidate {
            index,
            conditions,
            equalities,
            unique,
            by_equality,
            rows,
            cost,
        });
    }
    found
}

fn bounds_range(bound: &Bound) -> bool {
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

/// How many rows are expected, at least one for each range, and how many ranges there are.
fn count(store: &Store, shape: &Shape, index: &IndexShape, bounds: &[Bound]) -> (usize, usize) {
    let ranges = ranges(shape, index, bounds, false);
    let rows_of = |range: &KeyRange| {
        let records = store.records(index.id).iter();
        let inside = records.filter(|(key, r)| !r.newest.deleted && range.contains(key));
        inside.count().max(1)
    };
    (ranges.iter().map(rows_of).sum(), ranges.len())
}

/// How many records of an index are not deleted.
fn live(store: &Store, index: IndexId) -> usize {
    let records = store.records(index).iter();
    records.filter(|(_, record)| !record.newest.deleted).count()
}

/// Whether the best of these ways is the best however many rows there are: there is none, or it is one row by
/// a whole unique key.
fn is_settled(ways: &[Candidate], reads: bool) -> bool {
    match ways {
        [] => true,
        [only] => only.unique,
        _ => ways
            .iter()
            .any(|way| way.unique && (reads || way.index == 0)),
    }
}

/// How one table is read, and whether its rows come in the wanted order.
fn table_access(
    store: &Store,
    plan: &SourcePlan<'_>,
    entry: usize,
    bound: u64,
    wants_order: bool,
    counted: &mut Vec<TableId>,
) -> (Access, bool) {
    let range = &plan.source.range[entry];
    let RangeKind::Table(table) = &range.kind else {
        return (Access::all(), false);
    };
    let Some(shape) = store.schema().shape(table.id) else {
        return (Access::all(), false);
    };
    let bounds = usable(store, plan, entry, bound);
    let reads = plan.purposes[entry] == Purpose::Read;
    let ways = candidates(store, shape, range, &bounds, reads);
    let merges = range.conditions.iter().any(|c| c.op == KeyOp::Union);
    if merges || !is_settled(&ways, reads) {
        counted.push(table.id);
    }
    let (allowed, forced) = allowed(shape, range);
    let all = live(store, shape.clustered().id);
    let server = store.flavour.server;
    let whole = cost::of_table(server, all as u64, plan.limit);
    let worth = |c: &&Candidate| forced || (reads && c.unique) || c.cost.is_none_or(|c| c < whole);
    // Of several indexes that find as many rows the shorter one is read faster, where that is reckoned.
    let width = |c: &Candidate| {
        let index = &shape.indexes[c.index];
        let counts = match server {
            Server::MariaDb1011 => true,
            Server::MySql97 => reads && is_covered(shape, index, range),
            _ => false,
        };
        if counts { index.columns.len() } else { 0 }
    };
    let best = ways.iter().filter(worth).min_by_key(|c| {
        let place = (width(c), c.index);
        let order = (c.rows, c.index != 0, c.equalities == 0, place);
        // Of several unique keys that are fixed, a query reads the row by the first one.
        match c.unique && (reads || c.cost.is_none()) {
            true if c.cost.is_some() => (false, None, (0, false, false, (0, c.index))),
            unique => (!unique, c.cost, order),
        }
    });
    let covers = |index: usize| is_covered(shape, &shape.indexes[index], range);
    let in_order = |index: usize, equalities: usize| {
        let fixed = |column: usize| {
            bounds.iter().any(|b| {
                b.column == column && matches!(b.op, KeyOp::Eq | KeyOp::Is | KeyOp::IsNull)
            })
        };
        order_of(entry, &shape.indexes[index], equalities, fixed, plan.order)
    };
    let ordered_scan = |index: &&usize| wants_order && in_order(**index, 0).is_some();
    // MySQL: whether an index is read from end to end in its order, until there are enough rows.
    let mysql_orders = |index: usize, way: Option<&Candidate>| {
        let of = &shape.indexes[index];
        let repeated = 1_000 * all / distinct(store, of).max(1);
        let (read, matching) = match way {
            None if index == 0 || covers(index) => return true,
            None => (250, all),
            // A little more than a page.
            Some(way) if way.by_equality && covers(way.index) => (251, way.rows),
            Some(way) if way.by_equality => (250 * way.rows as u64, way.rows),
            Some(way) => (way.cost.unwrap_or(u64::MAX), way.rows),
        };
        plan.limit.is_some_and(|limit| {
            let (matching, all) = (matching as u64, all as u64);
            cost::mysql_reads_in_order(read, limit, matching, all, repeated.max(1_000) as u64)
        })
    };
    let sorts_for_limit = |way: &&Candidate| {
        let behind = if way.by_equality { way.equalities } else { 0 };
        if !wants_order
            || forced
            || way.unique
            || (way.equalities > 0 && !way.by_equality)
            || in_order(way.index, behind).is_some()
        {
            return false;
        }
        let Some(limit) = plan.limit else {
            return false;
        };
        if server == Server::MySql97 {
            let mut ordered = allowed.iter().filter(ordered_scan);
            return reads && ordered.any(|i| mysql_orders(*i, Some(way)));
        }
        if server == Server::MariaDb1011 && way.by_equality && covers(way.index) {
            return false;
        }
        let ordered = cost::of_ordered_index(server, limit, way.rows as u64, all as u64);
        way.cost.is_none_or(|cost| ordered < cost) && allowed.iter().any(|i| ordered_scan(&i))
    };
    if best.is_none()
        && !forced
        && !wants_order
        && let Some(access) = index_merge::access(store, plan, entry, shape, all)
    {
        return (access, false);
    }
    if let Some(way) = best.filter(|way| !sorts_for_limit(way)) {
        let order = wants_order
            .then(|| in_order(way.index, way.equalities))
            .flatten();
        let single = single_range(shape, way, &bounds);
        let order = order.filter(|_| single || way.unique);
        let pushed = bounds
            .iter()
            .filter(|b| shape.indexes[way.index].columns.contains(&b.column) && b.values.is_some());
        // All records of an index that has all columns: it is read from end to end.
        if let Some(index) = shortest_covering(shape, range, &allowed)
            && reads
            && !way.unique
        {
            let scan = cost::of_covering_index(server, index == 0, all as u64);
            let whole = wants_order.then(|| in_order(index, 0)).flatten();
            // With `FORCE INDEX` MySQL does not look how many rows are in a range that is no equality.
            let guesses = forced && server == Server::MySql97 && plan.order.is_empty();
            let cost = match guesses && is_range(&bounds, &way.conditions) {
                true => way.cost.map(|cost| cost.min(360)),
                false => way.cost,
            };
            if cost.is_some_and(|cost| scan < cost) && whole.is_some() == order.is_some() {
                let access = Access {
                    index: shape.indexes[index].declared,
                    conditions: Vec::new(),
                    reverse: whole == Some(true),
                    lookup: index == 0,
                    behind: false,
                    merged: Vec::new(),
                };
                return (access, whole.is_some());
            }
        }
        let mut conditions = way.conditions.clone();
        conditions.extend(
            pushed
                .map(|b| b.condition)
                .filter(|c| !way.conditions.contains(c)),
        );
        let access = Access {
            index: shape.indexes[way.index].declared,
            conditions,
            reverse: order == Some(true) && !way.unique,
            lookup: way.index == 0 || !covers(way.index),
            behind: order.is_some() && needs_key(&shape.indexes[way.index], plan.order),
            merged: Vec::new(),
        };
        return (access, order.is_some() || way.unique);
    }
    // The whole table: through the index that has the order if few rows are wanted or it is the clustered
    // one, else through one that has all columns.
    if wants_order {
        for index in &allowed {
            let order = in_order(*index, 0);
            let few = plan.limit.is_some_and(|limit| limit <= 1)
                || (plan.limit.is_some() && store.flavour.sorts_by_index_for_any_limit());
            let worth = match server {
                // A change reads an index for its order only up to a limit.
                _ if forced => reads || plan.limit.is_some(),
                Server::MySql97 => mysql_orders(*index, best),
                _ => *index == 0 || covers(*index) || few,
            };
            if let Some(reverse) = order.filter(|_| worth) {
                let access = Access {
                    index: shape.indexes[*index].declared,
                    conditions: Vec::new(),
                    reverse,
                    lookup: *index == 0 || !covers(*index),
                    behind: false,
                    merged: Vec::new(),
                };
                return (access, true);
            }
        }
    }
    // What MariaDB is going to sort it reads from the table.
    let sorts = wants_order && store.flavour.is_mariadb();
    let covering = shortest_covering(shape, range, &allowed);
    let index = covering.filter(|_| reads && !sorts).unwrap_or(0);
    let access = Access {
        index: shape.indexes[index].declared,
        conditions: Vec::new(),
        reverse: false,
        lookup: index == 0 || !covers(index),
        behind: false,
        merged: Vec::new(),
    };
    (access, false)
}

/// Whether an order is one by columns that an index has from the clustered key.
fn needs_key(index: &IndexShape, order: &[SortKey]) -> bool {
    order.iter().any(|key| {
        let SortBy::Expr(Expr::Column { column, .. }) = &key.by else {
            return false;
        };
        !index.columns[..index.declared_columns].contains(&(*column as usize))
    })
}

/// How many different keys an index has, as far as it was declared.
fn distinct(store: &Store, index: &IndexShape) -> usize {
    let records = store.records(index.id).iter();
    let mut keys: Vec<_> = records
        .filter(|(_, record)| !record.newest.deleted)
        .map(|(key, _)| &key.0[..index.declared_columns.min(key.0.len())])
        .collect();
    keys.dedup();
    keys.len()
}

/// The index to read from end to end that has all columns that are read: a secondary one if there is any.
fn shortest_covering(shape: &Shape, entry: &RangeEntry, allowed: &[usize]) -> Option<usize> {
    let covers = |i: &usize| is_covered(shape, &shape.indexes[*i], entry);
    let covering = allowed.iter().copied().filter(covers);
    covering.min_by_key(|i| (*i == 0, shape.indexes[*i].columns.len(), *i))
}

/// Whether the conditions of a way are one range with an open end.
fn is_range(bounds: &[Bound], conditions: &[usize]) -> bool {
    let mut of = bounds.iter().filter(|b| conditions.contains(&b.condition));
    of.all(|b| matches!(b.op, KeyOp::Lt | KeyOp::Le | KeyOp::Gt | KeyOp::Ge))
}

/// Whether the conditions of a way make one range: only then an index's order holds beyond the column.
fn single_range(shape: &Shape, way: &Candidate, bounds: &[Bound]) -> bool {
    let index = &shape.indexes[way.index];
    let in_list = |b: &&Bound| {
        b.op == KeyOp::In
            && way.conditions.contains(&b.condition)
            && index.columns.get(way.equalities) == Some(&b.column)
    };
    // Values of a list are read in order: fine for the order of that very column.
    !bounds.iter().any(|b| in_list(&b)) || way.equalities == 0
}

/// Whether an index has all columns of an entry that are read.
pub(crate) fn is_covered(shape: &Shape, index: &IndexShape, entry: &RangeEntry) -> bool {
    let _ = shape;
    let has = |column: usize| index.has_whole(column);
    (0..64).all(|bit| entry.used_columns & 1 << bit == 0 || (bit < 63 && has(bit)))
}

/// Whether an index gives rows in the wanted order behind so many columns that are equal to something:
/// `Some(true)` backwards.
fn order_of(
    entry: usize,
    index: &IndexShape,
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
        // After all key columns, rows are unique: only keys of what is joined to them matter.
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
