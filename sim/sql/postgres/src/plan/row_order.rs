//! Decides whether a statement can observe the physical order of a table's rows.
//!
//! The rows of a table have a physical order, which every write extends. Two runs that differ only
//! in that order are equivalent as long as no statement observes it. This module recognizes
//! statements that cannot: those that find one row by a unique key, that sort by a unique key
//! before locking or limiting, or that only test whether a row exists. Every other statement is
//! assumed to observe the order.
//!
//! A statement is *order-independent* if it yields the same rows in the same order, takes the same
//! locks in the same order and raises the same errors for any order of the stored rows. Yielding
//! the same *bag* is weaker: the same rows, in any order.

use crate::plan::catalog::{Index, Table};
use crate::plan::expr::{Aggregate, AggregateFunction, Compare, Comparison, Expr, Function};
use crate::plan::query::{
    Body, Conjunct, Distinct, From, Query, RangeKind, Select, Source, SubPlan,
};
use crate::plan::types::Type;
use crate::plan::write::{ConflictAction, Insert, Write};
use crate::plan::{Plan, PlanKind};

/// Returns whether a statement behaves the same for any physical row order.
pub fn is_order_independent(plan: &Plan) -> bool {
    match &plan.kind {
        PlanKind::Query(query) => is_order_independent_query(query),
        PlanKind::Write(write) => is_order_independent_write(write),
        PlanKind::Ddl(_) | PlanKind::Do(_) => false,
    }
}

/// Returns whether a query yields the same rows, in some order, for any physical row order. This
/// suffices for a caller that only tests whether there are any.
pub fn yields_same_bag(plan: &Plan) -> bool {
    match &plan.kind {
        PlanKind::Query(query) => is_bag_query(query) || is_order_independent_query(query),
        PlanKind::Write(_) | PlanKind::Ddl(_) | PlanKind::Do(_) => false,
    }
}

fn is_order_independent_write(write: &Write) -> bool {
    match write {
        Write::Insert(insert) => is_order_independent_insert(insert),
        Write::Update(update) => {
            update.with.is_empty()
                && update.rows.is_empty()
                && is_plain_keyed_table(&update.table)
                && is_unique_lookup(&update.source)
                && update
                    .set
                    .iter()
                    .all(|set| is_safe_in_fixed_order(&set.value))
                && update.returning.exprs.iter().all(is_safe_in_fixed_order)
        }
        Write::Delete(delete) => {
            delete.with.is_empty()
                && is_plain_keyed_table(&delete.table)
                && is_unique_lookup(&delete.source)
                && delete.returning.exprs.iter().all(is_safe_in_fixed_order)
        }
        Write::Merge(_) => false,
    }
}

fn is_order_independent_insert(insert: &Insert) -> bool {
    let conflict = insert.conflict.as_ref().map(|conflict| &conflict.action);
    let resolves = match conflict {
        None | Some(ConflictAction::Nothing) => true,
        Some(ConflictAction::Update { set, filter }) => {
            set.iter().all(|set| is_safe_in_fixed_order(&set.value))
                && filter.iter().all(is_safe_in_fixed_order)
        }
    };
    insert.with.is_empty()
        && is_plain_keyed_table(&insert.table)
        && insert
            .source
            .as_deref()
            .is_none_or(is_order_independent_query)
        && insert.values.iter().all(is_safe_in_fixed_order)
        && resolves
        && insert.returning.exprs.iter().all(is_safe_in_fixed_order)
}

/// Returns whether the table is neither partitioned nor a partition, and has a key that identifies
/// each row.
fn is_plain_keyed_table(table: &Table) -> bool {
    table.partitioned.is_none()
        && table.partition.is_none()
        && table
            .indexes
            .iter()
            .any(|index| identifies_rows(table, index))
}

/// Returns whether every row has a non-null, unique key in this index.
fn identifies_rows(table: &Table, index: &Index) -> bool {
    let has_value = |column: Option<usize>| column.is_some_and(|c| table.columns[c].not_null);
    enforces_uniqueness(index) && index.keys.iter().all(|key| has_value(key.column))
}

/// Returns whether the index guarantees that no two rows have equal non-null keys.
fn enforces_uniqueness(index: &Index) -> bool {
    let plain = index.keys.iter().all(|key| key.column.is_some());
    index.unique && !index.deferrable && index.predicate.is_none() && plain
}

fn is_order_independent_query(query: &Query) -> bool {
    if !query.with.is_empty() || query.with_ties {
        return false;
    }
    if !query.limit.iter().chain(&query.offset).all(is_constant) {
        return false;
    }
    match &query.body {
        Body::Values(rows) => rows.iter().flatten().all(is_safe_in_fixed_order),
        Body::Select(select) => is_order_independent_select(query, select),
        Body::Set { .. } => false,
    }
}

fn is_order_independent_select(query: &Query, select: &Select) -> bool {
    let source = &select.source;
    if !select.windows.is_empty() || select.distinct != Distinct::No {
        return false;
    }
    if source.from.is_none() && select.grouping.is_none() {
        let mut filter = source.filter.iter();
        return filter.all(|c| is_safe_in_fixed_order(&c.expr))
            && select.targets.iter().all(is_safe_in_fixed_order);
    }
    if select.grouping.is_some() {
        // A single group yields a single row.
        let keys = select.grouping.iter().flat_map(|grouping| &grouping.keys);
        return keys.count() == 0 && query.locks.is_empty() && is_bag_select(select);
    }
    if is_unique_lookup(source) {
        return select.targets.iter().all(is_safe_in_fixed_order);
    }
    is_bag_source(source)
        && select.targets.iter().all(is_pure_per_row)
        && source
            .range
            .iter()
            .enumerate()
            .all(|(at, _)| sorts_by_key(query, select, at))
}

/// Returns whether the query's sort keys uniquely identify the rows of an entry.
pub fn sorts_by_key(query: &Query, select: &Select, entry: usize) -> bool {
    let RangeKind::Table(table) = &select.source.range[entry].kind else {
        return false;
    };
    let sorts = |column: usize| {
        query.sort.iter().any(|key| {
            key.by == Comparison::Plain
                && select.targets.get(key.target).is_some_and(|target| {
                    matches!(target, Expr::Column { level: 0, entry: e, column: c }
                        if *e as usize == entry && *c as usize == column)
                })
        })
    };
    let by_key = |index: &Index| {
        identifies_rows(table, index) && index.keys.iter().all(|key| key.column.is_some_and(sorts))
    };
    table.indexes.iter().any(by_key)
}

/// Returns whether a query always yields the same rows, in some order.
fn is_bag_query(query: &Query) -> bool {
    query.with.is_empty()
        && query.limit.is_none()
        && query.offset.is_none()
        && query.locks.is_empty()
        && match &query.body {
            Body::Values(rows) => rows.iter().flatten().all(is_pure_per_row),
            Body::Select(select) => is_bag_select(select),
            Body::Set { .. } => false,
        }
}

fn is_bag_select(select: &Select) -> bool {
    let grouped = select.grouping.as_ref().is_none_or(|grouping| {
        // Equal keys may be distinguishable (1.0 and 1.00), in which case the result depends on
        // which comes first.
        let exact = |key: &Expr| column_type(&select.source, key).is_some_and(is_exact_type);
        grouping.keys.iter().all(exact)
            && grouping
                .aggregates
                .iter()
                .all(|a| is_bag_aggregate(&select.source, a))
            && grouping.having.iter().all(is_pure_per_row)
    });
    select.windows.is_empty()
        && select.distinct == Distinct::No
        && grouped
        && is_bag_source(&select.source)
        && select.targets.iter().all(is_pure_per_row)
}

fn is_bag_aggregate(source: &Source, aggregate: &Aggregate) -> bool {
    let exact = |arg: &Expr| column_type(source, arg).is_some_and(is_exact_type);
    let keeps = match aggregate.function {
        AggregateFunction::CountRows
        | AggregateFunction::Count
        | AggregateFunction::SumInt
        | AggregateFunction::BoolAnd
        | AggregateFunction::BoolOr => true,
        AggregateFunction::Min | AggregateFunction::Max => aggregate.args.iter().all(exact),
        _ => false,
    };
    keeps
        && aggregate.args.iter().all(is_pure_per_row)
        && aggregate.filter.iter().all(is_pure_per_row)
        && aggregate.order.is_empty()
}

fn column_type(source: &Source, expr: &Expr) -> Option<Type> {
    let Expr::Column {
        level: 0,
        entry,
        column,
    } = expr
    else {
        return None;
    };
    match &source.range.get(*entry as usize)?.kind {
        RangeKind::Table(table) => Some(table.columns[*column as usize].declared.ty),
        _ => None,
    }
}

/// Returns whether equal values of the type are indistinguishable.
fn is_exact_type(ty: Type) -> bool {
    is_integer(ty)
        || matches!(
            ty,
            Type::Bool
                | Type::Text
                | Type::Varchar
                | Type::Date
                | Type::Timestamp
                | Type::TimestampTz
                | Type::Uuid
        )
}

fn is_integer(ty: Type) -> bool {
    matches!(ty, Type::Int2 | Type::Int4 | Type::Int8)
}

/// Returns whether the source only joins stored tables and filters each row independently.
fn is_bag_source(source: &Source) -> bool {
    let entries = source.range.iter().all(|entry| {
        entry.members.is_none()
            && match &entry.kind {
                RangeKind::Table(table) => is_plain_keyed_table(table),
                RangeKind::Subquery(query) => !entry.lateral && is_bag_query(query),
                _ => false,
            }
    });
    entries && source.from.iter().all(is_bag_join) && source.filter.iter().all(is_pure_conjunct)
}

fn is_bag_join(from: &From) -> bool {
    match from {
        From::Entry(_) => true,
        From::Join {
            left, right, on, ..
        } => is_bag_join(left) && is_bag_join(right) && on.iter().all(is_pure_conjunct),
    }
}

fn is_pure_conjunct(conjunct: &Conjunct) -> bool {
    !conjunct.volatile && is_pure_per_row(&conjunct.expr)
}

/// Returns whether the source selects at most one row of one table, by all columns of a unique key.
fn is_unique_lookup(source: &Source) -> bool {
    let ([entry], Some(From::Entry(0))) = (&source.range[..], &source.from) else {
        return false;
    };
    let RangeKind::Table(table) = &entry.kind else {
        return false;
    };
    let fixed = |column: usize| {
        source
            .filter
            .iter()
            .any(|c| equates_to_constant(&c.expr, column))
    };
    let by_key = |index: &Index| {
        enforces_uniqueness(index) && index.keys.iter().all(|key| key.column.is_some_and(fixed))
    };
    entry.members.is_none()
        && is_plain_keyed_table(table)
        && table.indexes.iter().any(by_key)
        && source.filter.iter().all(is_pure_conjunct)
}

/// Returns whether `expr` equates `column` with a value that is the same for all rows.
fn equates_to_constant(expr: &Expr, column: usize) -> bool {
    let Expr::Compare {
        op: Compare::Eq,
        by: Comparison::Plain,
        sides,
    } = expr
    else {
        return false;
    };
    let is_column = |side: &Expr| {
        let side = match side {
            Expr::Cast { expr, from, to, .. } if is_integer(*from) && is_integer(*to) => expr,
            side => side,
        };
        matches!(side, Expr::Column { level: 0, entry: 0, column: c } if *c as usize == column)
    };
    (is_column(&sides.0) && is_constant(&sides.1)) || (is_column(&sides.1) && is_constant(&sides.0))
}

/// Returns whether an expression has the same value for all rows of a level, if it is evaluated at
/// all.
fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Const(_) | Expr::Param(_) => true,
        Expr::Column { level, .. } => *level > 0,
        Expr::Subquery(plan) | Expr::Exists(plan) => {
            plan.uncorrelated && is_order_independent_subplan(expr, plan)
        }
        Expr::Cast { expr, .. } => is_constant(expr),
        Expr::Call { args, .. } => args.iter().all(is_constant),
        Expr::Host { function, args } => {
            use crate::plan::expr::HostFunction::{StatementTimestamp, TransactionTimestamp};
            matches!(function, StatementTimestamp | TransactionTimestamp) && args.is_empty()
        }
        _ => false,
    }
}

fn is_order_independent_subplan(expr: &Expr, plan: &SubPlan) -> bool {
    match expr {
        // Only the existence or the set of rows matters here, not their order.
        Expr::Exists(_) | Expr::AnyOfRows { .. } => {
            // The subquery may run once per row, so it must not lock anything.
            is_bag_query(&plan.query)
                || (plan.query.locks.is_empty() && is_order_independent_query(&plan.query))
        }
        _ => is_order_independent_query(&plan.query),
    }
}

/// Returns whether an expression can be evaluated on rows in any order and any number of times: it
/// never fails, has no side effects and depends only on the row.
fn is_pure_per_row(expr: &Expr) -> bool {
    if is_constant(expr) {
        return true;
    }
    match expr {
        Expr::Column { .. } | Expr::Group { .. } => true,
        Expr::Cast { expr, from, to, .. } => {
            // A narrowing integer cast can fail. A widening one cannot.
            is_pure_per_row(expr) && is_integer(*from) && matches!(to, Type::Int8)
        }
        Expr::Call { function, args } => {
            let total = matches!(
                function,
                Function::Concat | Function::ConcatAll | Function::Lower | Function::Upper
            );
            total && args.iter().all(is_pure_per_row)
        }
        Expr::Exists(plan) => is_order_independent_subplan(expr, plan),
        Expr::AnyOfRows { left, plan, .. } => {
            left.iter().all(|(e, _)| is_pure_per_row(e)) && is_order_independent_subplan(expr, plan)
        }
        Expr::And(list) | Expr::Or(list) | Expr::Coalesce(list) | Expr::Array(list) => {
            list.iter().all(is_pure_per_row)
        }
        Expr::Not(inner) | Expr::IsNull { expr: inner, .. } | Expr::IsBool { expr: inner, .. } => {
            is_pure_per_row(inner)
        }
        Expr::Compare { sides, .. }
        | Expr::Distinct { sides, .. }
        | Expr::NullIf { sides, .. }
        | Expr::AnyOfArray { sides, .. } => is_pure_per_row(&sides.0) && is_pure_per_row(&sides.1),
        Expr::Case {
            branches,
            otherwise,
        } => {
            let mut branches = branches.iter();
            branches.all(|(c, r)| is_pure_per_row(c) && is_pure_per_row(r))
                && is_pure_per_row(otherwise)
        }
        _ => false,
    }
}

/// Returns whether an expression is order-independent when its input rows arrive in a fixed order.
/// It may fail and may have side effects.
fn is_safe_in_fixed_order(expr: &Expr) -> bool {
    match expr {
        Expr::Const(_) | Expr::Param(_) | Expr::Column { .. } => true,
        Expr::Subquery(plan) | Expr::Exists(plan) | Expr::ArraySubquery(plan) => {
            is_order_independent_subplan(expr, plan)
        }
        Expr::AnyOfRows { left, plan, .. } => {
            left.iter().all(|(e, _)| is_safe_in_fixed_order(e))
                && is_order_independent_subplan(expr, plan)
        }
        Expr::And(list)
        | Expr::Or(list)
        | Expr::Coalesce(list)
        | Expr::Array(list)
        | Expr::MinMax { args: list, .. }
        | Expr::Call { args: list, .. }
        | Expr::Host { args: list, .. } => list.iter().all(is_safe_in_fixed_order),
        Expr::Not(inner)
        | Expr::IsNull { expr: inner, .. }
        | Expr::IsBool { expr: inner, .. }
        | Expr::Cast { expr: inner, .. } => is_safe_in_fixed_order(inner),
        Expr::Compare { sides, .. }
        | Expr::Distinct { sides, .. }
        | Expr::NullIf { sides, .. }
        | Expr::AnyOfArray { sides, .. } => {
            is_safe_in_fixed_order(&sides.0) && is_safe_in_fixed_order(&sides.1)
        }
        Expr::Case {
            branches,
            otherwise,
        } => {
            branches
                .iter()
                .all(|(c, r)| is_safe_in_fixed_order(c) && is_safe_in_fixed_order(r))
                && is_safe_in_fixed_order(otherwise)
        }
        Expr::CompareRows { fields, .. } => fields
            .iter()
            .all(|(l, r, _)| is_safe_in_fixed_order(l) && is_safe_in_fixed_order(r)),
        _ => false,
    }
}
