//! Partition pruning at plan time, which decides the partitions that a statement locks.
//!
//! See "Partition Pruning" in section 5.12 of the PostgreSQL manual. A condition also reaches the
//! tables inside a view or subquery, and an equality reaches the columns that are joined to its own.

use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::Value;

use super::Binder;
use super::access::{self, NoHost};
use super::inherit::{column_map, descendants};
use super::pull_up::substitute_targets;
use super::select::conjuncts;
use crate::plan::catalog::Table;
use crate::plan::expr::{Compare, Comparison, Expr, Function, Scope, compare, eval};
use crate::plan::partition::{Bound, PartitionKey, RangeDatum};
use crate::plan::query::{
    Body, Conjunct, Distinct, KeyOp, Query, RangeEntry, RangeKind, SetOp, Source,
};
use crate::plan::types::Type;
use crate::plan::types::coerce::uses_time_zone;
use crate::plan::types::key::{is_indexed_in_order, normalize};
use crate::plan::walk;

/// Whether the planner knows the values of the parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlanType {
    Custom,
    Generic,
}

/// What some conditions require of a partition key.
#[derive(Debug)]
struct Restriction {
    comparisons: Vec<(KeyOp, Value)>,
    /// The comparisons that must be false, as for `<>` and `NOT IN`.
    negations: Vec<(KeyOp, Value)>,
    /// The arms of each `OR`.
    disjunctions: Vec<Vec<Restriction>>,
}

impl Restriction {
    /// Returns whether a partition can contain matching rows. `all` are the bounds of its parent's
    /// partitions.
    fn admits(&self, bound: &Bound, all: &[&Bound]) -> bool {
        let has_match = |arms: &Vec<Restriction>| arms.iter().any(|arm| arm.admits(bound, all));
        let is_allowed = |value: &Value| {
            let mut negations = self.negations.iter();
            negations.all(|negation| !value.is_null() && !satisfies(value, negation))
        };
        let is_excluded = match bound {
            Bound::List(values) => !values.iter().any(is_allowed),
            Bound::Default => ranges_cover(all, &self.comparisons),
            Bound::Range { .. } | Bound::Hash { .. } => false,
        };
        !is_excluded
            && may_match(bound, &self.comparisons, all)
            && self.disjunctions.iter().all(has_match)
    }
}

impl Binder<'_> {
    /// Removes the partitions that the conditions of a source exclude, also from its subqueries.
    pub(super) fn prune_source(&mut self, source: &mut Source) {
        for at in 0..source.range.len() {
            if !reads_partitions(&source.range[at]) {
                continue;
            }
            let conditions = with_implied_equalities(source, at);
            let entry = &mut source.range[at];
            match (&mut entry.kind, &mut entry.members) {
                (RangeKind::Subquery(query), _) => {
                    let own = conditions.into_iter().filter(|c| c.uses == 1 << at);
                    let own: Vec<Expr> = own.map(|c| c.expr).filter(is_local).collect();
                    self.prune_subquery(query, at, &own);
                }
                (RangeKind::Table(table), Some(members)) => {
                    let [custom, generic] = [PlanType::Custom, PlanType::Generic]
                        .map(|plan| self.prune(table, table, (at as u32, &conditions), plan));
                    let has = |list: &[Arc<Table>], id| list.iter().any(|table| table.id == id);
                    let excluded = members.extract_if(.., |member| !has(&custom, member.table.id));
                    let excluded = excluded.map(|member| member.table);
                    let by_parameters = excluded.filter(|table| has(&generic, table.id));
                    self.references
                        .add_generic_members(entry.reference, by_parameters.collect());
                }
                _ => {}
            }
        }
        for entry in &source.range {
            if let Some(members) = &entry.members {
                let tables = members.iter().map(|member| Arc::clone(&member.table));
                self.references
                    .set_members(entry.reference, tables.collect());
            }
        }
    }

    /// Prunes a subquery by conditions on its output, which is entry `at` of the enclosing query.
    fn prune_subquery(&mut self, query: &mut Query, at: usize, conditions: &[Expr]) {
        if conditions.is_empty() || query.limit.is_some() || query.offset.is_some() {
            return;
        }
        let select = match &mut query.body {
            Body::Select(select) => select,
            Body::Set {
                op, left, right, ..
            } if *op != SetOp::Except => {
                for arm in [left, right] {
                    stack::grow(|| self.prune_subquery(arm, at, conditions));
                }
                return;
            }
            Body::Set { .. } | Body::Values(_) => return,
        };
        // A row that fails a condition can still affect other rows, unless it only meets those
        // that agree with it in the columns of the condition.
        let is_independent = |target: &Expr| {
            let mut windows = select.windows.iter();
            windows.all(|window| window.partition.iter().any(|(key, _)| key == target))
                && match &select.distinct {
                    Distinct::On(keys) => keys.iter().any(|key| select.targets[*key] == *target),
                    _ => true,
                }
        };
        let keys = select.grouping.as_ref().map_or(&[][..], |g| &g.keys);
        let mut inner = Vec::new();
        for condition in conditions {
            let mut condition = condition.clone();
            let mut is_valid = true;
            walk::expr(&mut condition, 0, &mut |e, _| {
                if let Expr::Column { column, .. } = e {
                    is_valid &= is_independent(&select.targets[*column as usize]);
                }
                true
            });
            substitute_targets(&mut condition, at, &select.targets);
            walk::expr(&mut condition, 0, &mut |e, _| match e {
                Expr::Group { level: 0, index } if (*index as usize) < keys.len() => {
                    *e = keys[*index as usize].clone();
                    false
                }
                _ => true,
            });
            if is_valid && is_local(&condition) {
                inner.extend(conjuncts(condition));
            }
        }
        let written = select.source.filter.len();
        select.source.filter.extend(inner);
        stack::grow(|| self.prune_source(&mut select.source));
        select.source.filter.truncate(written);
    }

    /// Returns a table and those of its descendants that may contain rows matching the conditions,
    /// which refer to the columns of its ancestor `root` in the given entry.
    fn prune(
        &mut self,
        root: &Table,
        table: &Arc<Table>,
        (entry, conditions): (u32, &[Conjunct]),
        plan: PlanType,
    ) -> Vec<Arc<Table>> {
        let Some(partitioning) = &table.partitioned else {
            return descendants(self.catalog, table);
        };
        let mut key = partitioning.keys[0].clone();
        if let Some(map) = column_map(table, root) {
            super::partition::remap_columns(&mut key.expr, &map);
        }
        let restriction = self.restriction(&key, entry, conditions, plan);
        let children = self.catalog.children(table.id);
        let bounds: Vec<&Bound> = children.iter().flat_map(|c| &c.partition).collect();
        let mut all = vec![Arc::clone(table)];
        for child in &children {
            if child
                .partition
                .as_ref()
                .is_none_or(|bound| restriction.admits(bound, &bounds))
            {
                all.extend(self.prune(root, child, (entry, conditions), plan));
            }
        }
        all
    }

    /// Collects the conditions on a partition key whose operands are known at plan time.
    fn restriction(
        &mut self,
        key: &PartitionKey,
        entry: u32,
        conditions: &[Conjunct],
        plan: PlanType,
    ) -> Restriction {
        let is_ordered = is_indexed_in_order(key.ty) && !matches!(key.ty, Type::Enum(_));
        let mut known = |conditions: &[Conjunct], allows_order: bool| {
            let found = access::conditions_on(&key.expr, entry, conditions).into_iter();
            let usable = found.filter(|condition| {
                (allows_order || matches!(condition.op, KeyOp::Eq | KeyOp::Any | KeyOp::IsNull))
                    && !depends_on_time_zone(&condition.operand, key.ty)
            });
            let values = usable.filter_map(|condition| {
                let value = self.constant_value(&condition.operand, plan)?;
                Some((condition.op, normalize(value, key.ty)))
            });
            values.collect::<Vec<_>>()
        };
        let comparisons = known(conditions, is_ordered);
        let negated: Vec<Conjunct> = conditions.iter().filter_map(negated).collect();
        let mut negations = known(&negated, false);
        // Only strict comparisons count, and `NOT (NULL = ANY ('{}'))` is true.
        negations.retain(|negation| match negation {
            (KeyOp::Any, Value::Array(items)) => !items.is_empty(),
            (op, _) => *op == KeyOp::Eq,
        });
        let mut disjunctions = Vec::new();
        for condition in conditions {
            if let Expr::Or(arms) = &condition.expr {
                let of_arm =
                    |arm: &Expr| self.restriction(key, entry, &conjuncts(arm.clone()), plan);
                disjunctions.push(arms.iter().map(of_arm).collect());
            }
        }
        Restriction {
            comparisons,
            negations,
            disjunctions,
        }
    }

    /// Evaluates an expression over constants and known parameter values. Returns `None` for any
    /// other expression.
    fn constant_value(&mut self, e: &Expr, plan: PlanType) -> Option<Value> {
        let mut is_constant = is_local(e);
        let mut params = Vec::new();
        walk::expr(&mut e.clone(), 0, &mut |e, _| {
            match e {
                Expr::Param(index) => params.push(*index),
                Expr::Column { .. } | Expr::Host { .. } | Expr::Routine { .. } => {
                    is_constant = false;
                }
                _ => {}
            }
            true
        });
        if !is_constant {
            return None;
        }
        self.pruning_params.extend(&params);
        let values = match plan {
            PlanType::Custom => self.values,
            PlanType::Generic => &[],
        };
        if params.iter().any(|index| *index >= values.len()) {
            return None;
        }
        let scope = Scope::empty(values);
        Some(eval(e, &scope, &mut NoHost).ok()?.into_owned())
    }
}

/// Returns the condition that a `NOT` or a `<>` denies.
fn negated(condition: &Conjunct) -> Option<Conjunct> {
    let expr = match &condition.expr {
        Expr::Not(inner) => Expr::clone(inner),
        Expr::Compare {
            op: Compare::Ne,
            by,
            sides,
        } => Expr::Compare {
            op: Compare::Eq,
            by: by.clone(),
            sides: sides.clone(),
        },
        _ => return None,
    };
    Some(Conjunct { expr, ..*condition })
}

/// Returns whether a value of type `ty` is computed by a function that is only stable, such as a
/// cast to or from `timestamptz`, or the addition of an interval to one. The planner does not
/// evaluate it.
fn depends_on_time_zone(e: &Expr, ty: Type) -> bool {
    let mut depends = false;
    walk::expr(&mut e.clone(), 0, &mut |e, _| {
        depends |= match e {
            Expr::Call {
                function: Function::ToTimestamp,
                ..
            } => return false,
            Expr::Call { .. } => ty == Type::TimestampTz,
            Expr::Cast { from, to, .. } => uses_time_zone(*from, *to),
            _ => false,
        };
        true
    });
    depends
}

/// Returns whether adjacent range partitions hold all keys that the comparisons allow.
fn ranges_cover(bounds: &[&Bound], comparisons: &[(KeyOp, Value)]) -> bool {
    let holds =
        |op, a: &Value, b: &Value| compare::compare(op, a, b, &Comparison::Plain) == Some(true);
    // The end of the partition that holds a key, where `None` is below all values.
    let end_of = |key: Option<&Value>| {
        bounds.iter().find_map(|bound| match (bound, key) {
            (Bound::Range { to, .. }, Some(key)) if to.len() == 1 => {
                bound.accepts(std::slice::from_ref(key)).then_some(&to[0])
            }
            (Bound::Range { from, to }, None) if from[..] == [RangeDatum::Min] => to.first(),
            _ => None,
        })
    };
    let is_beyond = |end: &Value| {
        comparisons.iter().any(|(op, limit)| match op {
            KeyOp::Lt => holds(Compare::Le, limit, end),
            KeyOp::Le => holds(Compare::Lt, limit, end),
            _ => false,
        })
    };
    let mut starts = comparisons.iter().filter_map(|(op, value)| match op {
        _ if value.is_null() => None,
        KeyOp::Gt | KeyOp::Ge => Some(Some(value)),
        KeyOp::Lt | KeyOp::Le => Some(None),
        _ => None,
    });
    starts.any(|mut key| {
        loop {
            match end_of(key) {
                Some(RangeDatum::Value(end)) if !is_beyond(end) => key = Some(end),
                end => return end.is_some(),
            }
        }
    })
}

/// Returns whether an entry is a partitioned table, or a subquery with one in `FROM`.
fn reads_partitions(entry: &RangeEntry) -> bool {
    fn in_query(query: &Query) -> bool {
        stack::grow(|| match &query.body {
            Body::Select(select) => select.source.range.iter().any(reads_partitions),
            Body::Set { left, right, .. } => in_query(left) || in_query(right),
            Body::Values(_) => false,
        })
    }
    match &entry.kind {
        RangeKind::Table(table) => table.partitioned.is_some(),
        RangeKind::Subquery(query) => in_query(query),
        _ => false,
    }
}

/// Returns whether an expression reads no rows other than the current ones of its own query level.
fn is_local(e: &Expr) -> bool {
    let mut is_local = true;
    walk::expr(&mut e.clone(), 0, &mut |e, _| {
        is_local &= !matches!(
            e,
            Expr::Column { level: 1.., .. }
                | Expr::System { .. }
                | Expr::Group { .. }
                | Expr::Window(_)
                | Expr::Subquery(_)
                | Expr::Exists(_)
                | Expr::AnyOfRows { .. }
                | Expr::ArraySubquery(_)
        );
        is_local
    });
    is_local
}

/// Returns the conditions on an entry, with those that follow from joins: `a.k = b.k AND b.k = 1`
/// implies `a.k = 1`.
fn with_implied_equalities(source: &Source, at: usize) -> Vec<Conjunct> {
    let column_expr = |(entry, column): (usize, usize)| Expr::Column {
        level: 0,
        entry: entry as u32,
        column: column as u32,
    };
    let type_of = |(entry, column): (usize, usize)| match source.range[entry].columns[column].ty {
        Type::Int2 | Type::Int4 => Type::Int8,
        other => other,
    };
    let mut all = access::conditions(source, at);
    for own in (0..source.range[at].columns.len()).map(|column| (at, column)) {
        let mut equal = vec![own];
        let mut next = 0;
        while let Some(&known) = equal.get(next) {
            next += 1;
            for condition in source.split_conditions(known.0).0 {
                let (Expr::Compare { by, .. }, Some((KeyOp::Eq, operand))) = (
                    &condition.expr,
                    access::match_key(&condition.expr, &column_expr(known)),
                ) else {
                    continue;
                };
                if let Expr::Column {
                    level: 0,
                    entry,
                    column,
                } = *operand
                {
                    let other = (entry as usize, column as usize);
                    if type_of(other) == type_of(own) && !equal.contains(&other) {
                        equal.push(other);
                    }
                } else if known != own && walk::entries_used(operand) == 0 {
                    all.extend(conjuncts(Expr::Compare {
                        op: Compare::Eq,
                        by: by.clone(),
                        sides: Box::new((column_expr(own), operand.clone())),
                    }));
                }
            }
        }
    }
    all
}

/// Returns whether a key value can satisfy a condition.
fn satisfies(value: &Value, (op, operand): &(KeyOp, Value)) -> bool {
    let by = |op| compare::compare(op, value, operand, &Comparison::Plain) == Some(true);
    match op {
        KeyOp::Eq => by(Compare::Eq),
        KeyOp::Lt => by(Compare::Lt),
        KeyOp::Le => by(Compare::Le),
        KeyOp::Gt => by(Compare::Gt),
        KeyOp::Ge => by(Compare::Ge),
        KeyOp::IsNull => value.is_null(),
        KeyOp::Contains => true,
        KeyOp::Any => match operand {
            Value::Array(items) => items.iter().any(|item| {
                compare::compare(Compare::Eq, value, item, &Comparison::Plain) == Some(true)
            }),
            _ => true,
        },
    }
}

/// Returns whether a partition can contain rows that satisfy all conditions.
fn may_match(bound: &Bound, keys: &[(KeyOp, Value)], others: &[&Bound]) -> bool {
    let in_other_partition = |value: &Value| {
        let value = std::slice::from_ref(value);
        others.iter().any(|other| other.accepts(value))
    };
    match bound {
        Bound::List(list) => list
            .iter()
            .any(|value| keys.iter().all(|key| satisfies(value, key))),
        Bound::Range { from, to } => keys.iter().all(|(op, operand)| {
            range_may_match(from.first(), to.first(), to.len() > 1, *op, operand)
        }),
        Bound::Hash { .. } => keys.iter().all(|(op, operand)| {
            let admits = |value: &Value| bound.accepts(std::slice::from_ref(value));
            match (op, operand) {
                (KeyOp::Eq, value) => admits(value),
                (KeyOp::Any, Value::Array(items)) => items.iter().any(admits),
                (KeyOp::IsNull, _) => admits(&Value::Null),
                _ => true,
            }
        }),
        Bound::Default => keys.iter().all(|(op, operand)| match (op, operand) {
            (KeyOp::Eq, value) => !in_other_partition(value),
            (KeyOp::Any, Value::Array(items)) => items.iter().any(|item| !in_other_partition(item)),
            (KeyOp::IsNull, _) => !in_other_partition(&Value::Null),
            _ => true,
        }),
    }
}

fn range_may_match(
    from: Option<&RangeDatum>,
    to: Option<&RangeDatum>,
    to_included: bool,
    op: KeyOp,
    operand: &Value,
) -> bool {
    // Whether the partition has values at or above the operand, and at or below it.
    let reaches = |value: &Value| match to {
        Some(RangeDatum::Value(edge)) => {
            let op = if to_included {
                Compare::Le
            } else {
                Compare::Lt
            };
            compare::compare(op, value, edge, &Comparison::Plain) != Some(false)
        }
        Some(RangeDatum::Min) => false,
        _ => true,
    };
    let begins = |value: &Value, op| match from {
        Some(RangeDatum::Value(edge)) => {
            compare::compare(op, edge, value, &Comparison::Plain) != Some(false)
        }
        Some(RangeDatum::Max) => false,
        _ => true,
    };
    match op {
        _ if operand.is_null() => false,
        KeyOp::Eq => reaches(operand) && begins(operand, Compare::Le),
        KeyOp::Gt | KeyOp::Ge => reaches(operand),
        KeyOp::Lt => begins(operand, Compare::Lt),
        KeyOp::Le => begins(operand, Compare::Le),
        KeyOp::Any => match operand {
            Value::Array(items) => items
                .iter()
                .any(|item| reaches(item) && begins(item, Compare::Le)),
            _ => true,
        },
        KeyOp::IsNull => false,
        KeyOp::Contains => true,
    }
}
