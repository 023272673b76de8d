//! Inheritance and partitioning: expands a table in `FROM` to its descendants and prunes
//! partitions.

use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::Value;

use super::Binder;
use super::access::{self, NoHost};
use crate::plan::catalog::{Catalog, Table};
use crate::plan::cost::{OrderKey, UNKNOWN_VALUE, build_access_paths};
use crate::plan::expr::{Compare, Comparison, Expr, Scope, compare, eval};
use crate::plan::partition::{Bound, PartitionKey};
use crate::plan::query::{
    Conjunct, From, KeyCondition, KeyOp, Member, RangeKind, RescanCandidate, Source,
};
use crate::plan::types::Type;
use crate::plan::types::key::{is_indexed_in_order, normalize};
use crate::plan::walk;

/// Maps each column of a table to its position in a descendant, by name. Returns `None` if the
/// mapping is the identity.
pub fn column_map(root: &Table, member: &Table) -> Option<Arc<[usize]>> {
    let map: Vec<usize> = root
        .columns
        .iter()
        .enumerate()
        .map(|(i, column)| {
            if column.dropped {
                usize::MAX
            } else {
                member.column(&column.name).unwrap_or(i)
            }
        })
        .collect();
    let same = root.columns.len() == member.columns.len()
        && map
            .iter()
            .enumerate()
            .all(|(i, at)| *at == i || *at == usize::MAX);
    (!same).then(|| map.into())
}

/// Returns a table and all its descendants in the order in which the server scans them. Inheritance
/// children are listed level by level.
pub fn descendants(catalog: &dyn Catalog, table: &Arc<Table>) -> Vec<Arc<Table>> {
    if table.partitioned.is_some() {
        // Subpartitions are expanded depth-first, in the position of their parent.
        let mut all = vec![Arc::clone(table)];
        for child in catalog.children(table.id) {
            all.extend(stack::grow(|| descendants(catalog, &child)));
        }
        return all;
    }
    let mut all = vec![Arc::clone(table)];
    let mut next = 0;
    while next < all.len() {
        for child in catalog.children(all[next].id) {
            if !all.iter().any(|candidate| candidate.id == child.id) {
                all.push(child);
            }
        }
        next += 1;
    }
    all
}

impl Binder<'_> {
    /// Fills in the access paths of a source and, for tables with children, the members to scan.
    /// `order` is the requested row order. `checked` means that the rows are locked or written.
    pub(super) fn choose_access(&mut self, source: &mut Source, order: &[OrderKey], checked: bool) {
        self.choose_members(source);
        let Some(From::Entry(at)) = source.from else {
            return;
        };
        if let RangeKind::Table(table) = &source.range[at].kind
            && source.range[at].members.is_none()
        {
            source.access_paths =
                build_access_paths(table, at, &source.filter, order, checked).map(Box::new);
            source.rescan = rescan_candidate(table, at, &source.filter, checked).map(Box::new);
            self.apply_version_to_costs(source);
        }
    }

    fn choose_members(&mut self, source: &mut Source) {
        access::choose_access_paths(source);
        for i in 0..source.range.len() {
            let RangeKind::Table(table) = source.range[i].kind.clone() else {
                continue;
            };
            if source.range[i].only {
                continue;
            }
            let conditions = access::conditions(source, i);
            let tables = self.prune_members(&table, &table, i as u32, &conditions);
            self.references
                .set_members(table.id, &source.range[i].alias, &tables);
            if let [only] = &tables[..]
                && only.id == table.id
            {
                continue;
            }
            let members = tables
                .into_iter()
                .map(|member| {
                    let columns = column_map(&table, &member);
                    let paths = access::member_paths(&member, columns.as_deref(), i, &conditions);
                    Member {
                        access: access::first_unparameterized(&paths),
                        paths,
                        columns,
                        stored: member.partitioned.is_none(),
                        table: member,
                    }
                })
                .collect();
            source.range[i].members = Some(members);
        }
    }

    /// Returns a table and those of its descendants that may contain rows matching the conditions,
    /// which refer to the columns of its ancestor `root`.
    fn prune_members(
        &mut self,
        root: &Table,
        table: &Arc<Table>,
        entry: u32,
        conditions: &[Conjunct],
    ) -> Vec<Arc<Table>> {
        let Some(partitioning) = &table.partitioned else {
            return descendants(self.catalog, table);
        };
        let mut all = vec![Arc::clone(table)];
        let mut key = partitioning.keys[0].clone();
        if let Some(map) = column_map(table, root) {
            super::partition::remap_columns(&mut key.expr, &map);
        }
        let keys = self.pruning_conditions(&key, entry, conditions);
        let children = self.catalog.children(table.id);
        let others: Vec<&Bound> = children
            .iter()
            .filter_map(|c| c.partition.as_ref())
            .collect();
        for child in &children {
            let may_contain = match &child.partition {
                Some(bound) => may_match(bound, &keys, &others),
                None => true,
            };
            if may_contain {
                all.extend(self.prune_members(root, child, entry, conditions));
            }
        }
        all
    }
}

impl Binder<'_> {
    /// Returns the conditions on a partition key whose operands are constant for the
    /// statement and known at plan time.
    fn pruning_conditions(
        &mut self,
        key: &PartitionKey,
        entry: u32,
        conditions: &[Conjunct],
    ) -> Vec<(KeyOp, Value)> {
        let is_ordered = is_indexed_in_order(key.ty) && !matches!(key.ty, Type::Enum(_));
        let found: Vec<KeyCondition> = access::conditions_on(&key.expr, entry, conditions);
        let mut translated = Vec::with_capacity(found.len());
        for condition in found {
            if (is_ordered || matches!(condition.op, KeyOp::Eq | KeyOp::Any | KeyOp::IsNull))
                && let Some(value) = self.constant_value(&condition.operand)
            {
                translated.push((condition.op, normalize(value, key.ty)));
            }
        }
        translated
    }

    /// Evaluates an expression over constants and known parameter values. Returns `None` for any
    /// other expression.
    fn constant_value(&mut self, e: &Expr) -> Option<Value> {
        let mut plain = true;
        let mut uses_parameters = false;
        walk::expr(&mut e.clone(), 0, &mut |e, _| {
            match e {
                Expr::Param(index) => {
                    uses_parameters = true;
                    plain &= *index < self.values.len();
                }
                Expr::Column { .. }
                | Expr::System { .. }
                | Expr::Group { .. }
                | Expr::Window(_)
                | Expr::Host { .. }
                | Expr::Routine { .. }
                | Expr::Subquery(_)
                | Expr::Exists(_)
                | Expr::AnyOfRows { .. }
                | Expr::ArraySubquery(_) => plain = false,
                _ => {}
            }
            true
        });
        if !plain {
            return None;
        }
        let scope = Scope::empty(self.values);
        let value = eval(e, &scope, &mut NoHost).ok()?.into_owned();
        self.for_values |= uses_parameters;
        Some(value)
    }
}

/// Collects the inputs for deciding whether a row-locking subquery is rescanned for each row of a
/// table.
fn rescan_candidate(
    table: &Table,
    entry: usize,
    filter: &[Conjunct],
    checked: bool,
) -> Option<RescanCandidate> {
    let locking = |c: &Conjunct| match &c.expr {
        Expr::AnyOfRows {
            op: Compare::Eq,
            all: false,
            plan,
            ..
        } => plan.uncorrelated && plan.query.locks_rows(),
        _ => false,
    };
    let conjunct = filter.iter().position(locking)?;
    let Expr::AnyOfRows { left, .. } = &filter[conjunct].expr else {
        return None;
    };
    let (value, by) = left[0].clone();
    let mut others = filter.to_vec();
    let found = others.remove(conjunct);
    let outer = build_access_paths(table, entry, &others, &[], checked)?;
    // Cost the lookup as if the value were compared with a parameter.
    others.push(Conjunct {
        expr: Expr::Compare {
            op: Compare::Eq,
            by,
            sides: Box::new((value, UNKNOWN_VALUE)),
        },
        ..found
    });
    let lookup = build_access_paths(table, entry, &others, &[], checked)?;
    let unique = lookup.index_paths.iter().any(|path| {
        let index = &table.indexes[path.index];
        index.unique
            && index.keys.len() == 1
            && path.keys.iter().any(|k| k.operand == UNKNOWN_VALUE)
    });
    Some(RescanCandidate {
        unique,
        conjunct,
        outer,
        lookup,
    })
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
    from: Option<&crate::plan::partition::RangeDatum>,
    to: Option<&crate::plan::partition::RangeDatum>,
    to_included: bool,
    op: KeyOp,
    operand: &Value,
) -> bool {
    use crate::plan::partition::RangeDatum;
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
