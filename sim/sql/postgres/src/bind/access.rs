//! Matches predicates to indexes and derives rule-based access paths.
//!
//! For joins and tables with descendants, the planner uses a simple rule that PostgreSQL follows
//! for tables that were never analyzed: a predicate on the leading column of a usable index selects
//! an index scan. Single-table scans use the cost model in [`crate::plan::cost`].

use std::collections::BTreeMap;

use rowlock_model::{DbError, Row, Value};

use crate::plan::catalog::{Index, IndexMethod, Table};
use crate::plan::expr::{
    Compare, Comparison, Expr, Function, Host, HostFunction, Scope, SystemColumn, test,
};
use crate::plan::query::{Access, Conjunct, KeyCondition, KeyOp, RangeKind, Source, SubPlan};
use crate::plan::types::Type;
use crate::plan::walk;

/// Fills in the access paths of every stored table.
pub(super) fn choose_access_paths(source: &mut Source) {
    for i in 0..source.range.len() {
        let RangeKind::Table(table) = source.range[i].kind.clone() else {
            continue;
        };
        let paths = paths(&table, i as u32, &conditions(source, i));
        let entry = &mut source.range[i];
        entry.access = first_unparameterized(&paths);
        entry.paths = paths;
    }
}

/// Returns the conditions that may be used to find the rows of an entry.
pub(super) fn conditions(source: &Source, entry: usize) -> Vec<Conjunct> {
    source
        .split_conditions(entry)
        .0
        .into_iter()
        .cloned()
        .collect()
}

/// Returns the first index path that does not depend on rows of other entries.
pub(super) fn first_unparameterized(paths: &[Access]) -> Access {
    let mut bound = paths.iter().filter_map(|path| restrict_path(path, 0));
    bound.next().unwrap_or_default()
}

/// Returns all index paths of a table that is scanned on behalf of its ancestor at `entry`.
pub(super) fn member_paths(
    table: &Table,
    columns: Option<&[usize]>,
    entry: usize,
    conditions: &[Conjunct],
) -> Vec<Access> {
    let Some(columns) = columns else {
        return paths(table, entry as u32, conditions);
    };
    // Translate the table's indexes to the ancestor's column numbers.
    let mut table = table.clone();
    let remap = |expr: &mut Expr| {
        walk::expr(expr, 0, &mut |e, depth| {
            if let Expr::Column { level, column, .. } = e
                && *level == depth
            {
                let at = columns.iter().position(|c| *c == *column as usize);
                *column = at.map_or(u32::MAX, |at| at as u32);
            }
            true
        });
    };
    for index in &mut table.indexes {
        for key in &mut index.keys {
            remap(&mut key.expr);
        }
        if let Some(predicate) = &mut index.predicate {
            remap(predicate);
        }
    }
    paths(&table, entry as u32, conditions)
}

/// Returns the conditions on a catalog expression whose operands reference no columns.
pub(super) fn conditions_on(key: &Expr, entry: u32, conditions: &[Conjunct]) -> Vec<KeyCondition> {
    let key_expr = at_entry(key, entry);
    let plain = conditions.iter().filter(|c| !c.volatile);
    plain
        .filter_map(|conjunct| {
            let (op, operand) = match_key(&conjunct.expr, &key_expr)?;
            Some(KeyCondition {
                key: 0,
                op,
                operand: operand.clone(),
                uses: walk::entries_used(operand),
            })
        })
        .filter(|condition| condition.uses == 0)
        .collect()
}

/// Restricts a path to the conditions that reference only the entries in `ready`. Returns `None` if
/// no condition on the leading key remains.
fn restrict_path(path: &Access, ready: u64) -> Option<Access> {
    let Access::Index { index, keys } = path else {
        return None;
    };
    let keys: Vec<KeyCondition> = keys
        .iter()
        .filter(|k| k.uses & !ready == 0)
        .cloned()
        .collect();
    keys.iter().any(|k| k.key == 0).then_some(Access::Index {
        index: *index,
        keys,
    })
}

/// Returns all index paths of a table, best first.
fn paths(table: &Table, entry: u32, conditions: &[Conjunct]) -> Vec<Access> {
    let mut scored: Vec<((usize, bool, usize), Access)> = Vec::new();
    for (position, index) in table.indexes.iter().enumerate() {
        if !is_usable(index, entry, conditions) {
            continue;
        }
        // Constant conditions and join conditions yield separate paths.
        for joins in [false, true] {
            let keys = key_conditions(index, entry, conditions, joins);
            let leads = keys.iter().any(|k| k.key == 0);
            let needed = joins && keys.iter().all(|k| k.uses == 0);
            if !leads || needed {
                continue;
            }
            let equal = (0..index.keys.len())
                .take_while(|i| {
                    keys.iter().any(|k| {
                        k.key == *i && matches!(k.op, KeyOp::Eq | KeyOp::Any | KeyOp::IsNull)
                    })
                })
                .count();
            let whole = index.unique && equal == index.keys.len();
            // Equality on a boolean is expected to match half of the rows, so an index does not
            // help.
            let is_selective =
                |k: &KeyCondition| k.op != KeyOp::Eq || index.keys[k.key].ty != Type::Bool;
            if !whole && !keys.iter().any(is_selective) {
                continue;
            }
            let score = (equal, whole, keys.len());
            scored.push((
                score,
                Access::Index {
                    index: position,
                    keys,
                },
            ));
        }
    }
    // The sort is stable, so the older index wins a tie.
    scored.sort_by(|(a, _), (b, _)| b.cmp(a));
    scored.into_iter().map(|(_, path)| path).collect()
}

/// Returns whether the index is valid, and is not partial or the conditions imply its predicate.
pub(crate) fn is_usable(index: &Index, entry: u32, conditions: &[Conjunct]) -> bool {
    if !index.is_valid || matches!(index.method, IndexMethod::Unsearched(_)) {
        return false;
    }
    let Some(predicate) = &index.predicate else {
        return true;
    };
    let premises: Vec<&Expr> = conditions.iter().map(|c| &c.expr).collect();
    implies(&premises, &at_entry(predicate, entry), entry)
}

/// Rewrites a catalog expression, which references entry 0, to reference entry `to`.
pub(crate) fn at_entry(expr: &Expr, to: u32) -> Expr {
    let mut expr = expr.clone();
    walk::expr(&mut expr, 0, &mut |e, depth| {
        if let Expr::Column { level, entry, .. } = e
            && *level == depth
        {
            *entry = to;
        }
        true
    });
    expr
}

/// Returns the conditions on the keys of an index. If `joins` is set, this includes conditions that
/// reference other entries.
pub(crate) fn key_conditions(
    index: &Index,
    entry: u32,
    conditions: &[Conjunct],
    joins: bool,
) -> Vec<KeyCondition> {
    let mut keys = Vec::new();
    for (i, key) in index.keys.iter().enumerate() {
        let key_expr = at_entry(&key.expr, entry);
        for conjunct in conditions.iter().filter(|c| !c.volatile) {
            if let Some((op, operand)) = match_key(&conjunct.expr, &key_expr)
                && supports_op(index.method, op)
                && (key.is_ordered()
                    || !matches!(op, KeyOp::Lt | KeyOp::Le | KeyOp::Gt | KeyOp::Ge))
            {
                let uses = walk::entries_used(operand);
                if uses & (1 << entry) != 0 || (!joins && uses != 0) {
                    continue;
                }
                keys.push(KeyCondition {
                    key: i,
                    op,
                    operand: operand.clone(),
                    uses,
                });
            }
        }
    }
    keys
}

/// Returns whether an index access method supports searching with an operator.
fn supports_op(method: IndexMethod, op: KeyOp) -> bool {
    match method {
        IndexMethod::BTree => op != KeyOp::Contains,
        IndexMethod::Hash { .. } => matches!(op, KeyOp::Eq | KeyOp::Any),
        IndexMethod::Gin { .. } => op == KeyOp::Contains,
        IndexMethod::Unsearched(_) => false,
    }
}

/// Matches a condition of the form `key op operand`, with the key on either side.
pub(crate) fn match_key<'e>(condition: &'e Expr, key: &Expr) -> Option<(KeyOp, &'e Expr)> {
    match condition {
        Expr::Compare { op, by, sides } if *by != Comparison::Jsonb => {
            let (op, operand) = if sides.0 == *key {
                (*op, &sides.1)
            } else if sides.1 == *key {
                (op.flipped(), &sides.0)
            } else {
                return None;
            };
            let op = match op {
                Compare::Eq => KeyOp::Eq,
                Compare::Lt => KeyOp::Lt,
                Compare::Le => KeyOp::Le,
                Compare::Gt => KeyOp::Gt,
                Compare::Ge => KeyOp::Ge,
                Compare::Ne => return None,
            };
            Some((op, operand))
        }
        Expr::AnyOfArray {
            op: Compare::Eq,
            all: false,
            by: _,
            sides,
        } if sides.0 == *key => Some((KeyOp::Any, &sides.1)),
        Expr::IsNull {
            expr,
            negated: false,
        } if **expr == *key => Some((KeyOp::IsNull, &NULL)),
        Expr::Call {
            function: Function::ArrayContains(_),
            args,
        } => match &args[..] {
            [array, operand] if array == key => Some((KeyOp::Contains, operand)),
            _ => None,
        },
        // A boolean key that is required to be true or false.
        Expr::Not(inner) if **inner == *key => Some((KeyOp::Eq, &FALSE)),
        other if other == key => Some((KeyOp::Eq, &TRUE)),
        _ => None,
    }
}

static TRUE: Expr = Expr::Const(Value::Bool(true));
static FALSE: Expr = Expr::Const(Value::Bool(false));
static NULL: Expr = Expr::Const(Value::Null);

/// Returns whether `premises` implies `conclusion`. Recognizes identical conditions, and evaluates
/// the conclusion for the values allowed by `column = constant` and `column IN (constants)`.
pub(crate) fn implies(premises: &[&Expr], conclusion: &Expr, entry: u32) -> bool {
    let parts: Vec<&Expr> = match conclusion {
        Expr::And(parts) => parts.iter().collect(),
        one => vec![one],
    };
    let flat: Vec<&Expr> = premises
        .iter()
        .flat_map(|e| match e {
            Expr::And(parts) => parts.iter().collect::<Vec<_>>(),
            one => vec![*one],
        })
        .collect();
    parts.into_iter().all(|part| {
        flat.contains(&part)
            || is_implied(&flat, part, entry)
            || flat.iter().any(|premise| is_tighter_bound(premise, part))
    })
}

/// Returns whether two conditions compare the same expression with constants, and the first implies
/// the second, as `x > 1` implies `x > 0`.
fn is_tighter_bound(premise: &Expr, conclusion: &Expr) -> bool {
    use Compare::{Ge, Gt, Le, Lt};
    let (
        Expr::Compare {
            op: known,
            by,
            sides,
        },
        Expr::Compare {
            op: needed,
            by: other_by,
            sides: other,
        },
    ) = (premise, conclusion)
    else {
        return false;
    };
    let between_bounds = match (known, needed) {
        (Gt, Gt | Ge) | (Ge, Ge) => Ge,
        (Lt, Lt | Le) | (Le, Le) => Le,
        (Ge, Gt) => Gt,
        (Le, Lt) => Lt,
        _ => return false,
    };
    let (Expr::Const(bound), Expr::Const(other_bound)) = (&sides.1, &other.1) else {
        return false;
    };
    sides.0 == other.0
        && by == other_by
        && crate::plan::expr::compare::compare(between_bounds, bound, other_bound, by) == Some(true)
}

/// Returns whether `part` holds for every value that the known conditions allow for its column.
fn is_implied(premises: &[&Expr], part: &Expr, entry: u32) -> bool {
    let mut columns: BTreeMap<u32, Vec<Value>> = BTreeMap::new();
    let mut simple = true;
    walk::expr(&mut part.clone(), 0, &mut |e, _| {
        match e {
            Expr::Column {
                level: 0,
                entry: of,
                column,
            } if *of == entry => {
                columns.entry(*column).or_default();
            }
            Expr::Column { .. }
            | Expr::System { .. }
            | Expr::Param(_)
            | Expr::Host { .. }
            | Expr::Routine { .. }
            | Expr::Subquery(_)
            | Expr::Exists(_)
            | Expr::AnyOfRows { .. }
            | Expr::ArraySubquery(_) => simple = false,
            _ => {}
        }
        true
    });
    // `x IS NOT NULL` follows from any strict comparison of x.
    if let Expr::IsNull {
        expr,
        negated: true,
    } = part
        && premises.iter().any(|k| {
            matches!(k, Expr::Compare { sides, .. } if sides.0 == **expr || sides.1 == **expr)
                || matches!(k, Expr::AnyOfArray { sides, .. } if sides.0 == **expr)
        })
    {
        return true;
    }
    if !simple || columns.len() != 1 {
        return false;
    }
    let Some((column, _)) = columns.pop_first() else {
        return false;
    };
    let target = Expr::Column {
        level: 0,
        entry,
        column,
    };
    let values = premises.iter().find_map(|k| allowed_values(k, &target));
    values.is_some_and(|values| {
        values
            .iter()
            .all(|v| holds_for_value(part, entry, column, v))
    })
}

/// Returns the constants to which a condition restricts a column.
fn allowed_values(condition: &Expr, column: &Expr) -> Option<Vec<Value>> {
    match condition {
        Expr::Compare {
            op: Compare::Eq,
            sides,
            ..
        } => match &**sides {
            (left, Expr::Const(value)) | (Expr::Const(value), left) if left == column => {
                Some(vec![value.clone()])
            }
            _ => None,
        },
        Expr::AnyOfArray {
            op: Compare::Eq,
            all: false,
            sides,
            ..
        } if sides.0 == *column => match &sides.1 {
            Expr::Array(items) => items
                .iter()
                .map(|i| match i {
                    Expr::Const(value) => Some(value.clone()),
                    _ => None,
                })
                .collect(),
            Expr::Const(Value::Array(items)) => Some(items.to_vec()),
            _ => None,
        },
        Expr::IsNull {
            expr,
            negated: false,
        } if **expr == *column => Some(vec![Value::Null]),
        _ => None,
    }
}

/// Returns whether a single-column condition is true for the given value.
fn holds_for_value(condition: &Expr, entry: u32, column: u32, value: &Value) -> bool {
    let mut row = vec![Value::Null; column as usize + 1];
    row[column as usize] = value.clone();
    let mut rows: Vec<&[Value]> = vec![&[]; entry as usize + 1];
    rows[entry as usize] = &row;
    let scope = Scope {
        rows: &rows,
        ..Scope::empty(&[])
    };
    matches!(test(condition, &scope, &mut NoHost), Ok(Some(true)))
}

/// A host for evaluating pure expressions. It rejects every call.
pub(super) struct NoHost;

impl Host for NoHost {
    type Error = DbError;

    fn call(&mut self, _: HostFunction, _: &[Value]) -> Result<Value, DbError> {
        Err(DbError::unsupported(
            "a stateful function in this context",
            None,
        ))
    }

    fn subquery_rows(
        &mut self,
        _: &SubPlan,
        _: &Scope<'_>,
    ) -> Result<std::sync::Arc<[Row]>, DbError> {
        Err(DbError::unsupported("a subquery in this context", None))
    }

    fn read_system_column(
        &mut self,
        _: SystemColumn,
        _: usize,
        _: &Scope<'_>,
    ) -> Result<Value, DbError> {
        Err(DbError::unsupported(
            "a system column in this context",
            None,
        ))
    }
}
