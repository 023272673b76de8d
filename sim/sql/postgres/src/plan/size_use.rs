//! Decides whether a statement only reports the sizes of tables, or depends on them.
//!
//! A size is reported if it reaches the result through arithmetic, formatting and aggregates. Any other
//! use, such as a comparison or a write, depends on its exact value. An operation that is not
//! recognized counts as such a use.

use std::collections::BTreeMap;

use rowlock_engine::stack;

use super::expr::catalog::CatalogFunction;
use super::expr::{Expr, HostFunction};
use super::query::{Body, CteBody, CteId, Distinct, From, Query, RangeKind, Select, SetOp};
use super::types::Type;
use super::write::Write;
use super::{Plan, PlanKind, walk};

/// Returns whether the effects of a statement, or the choice of its rows, may depend on a size.
///
/// If `is_read_by_function`, a user-defined function has read a size. The result of any such function
/// may then hold one, and so may the parameters that stand for `variables` of these types.
pub fn depends_on_size(plan: &Plan, is_read_by_function: bool, variables: &[Type]) -> bool {
    let mut tracker = Tracker {
        is_read_by_function,
        variables,
        levels: Vec::new(),
        ctes: BTreeMap::new(),
        depends: false,
    };
    // The visitors of `walk` need mutable access.
    match &mut plan.kind.clone() {
        PlanKind::Query(query) => {
            let sizes = tracker.query(query);
            let mut columns = sizes.iter().zip(&plan.columns);
            tracker.depends |= columns.any(|(is_size, column)| *is_size && column.ty == Type::Bool);
        }
        PlanKind::Write(write) => tracker.write(write),
        PlanKind::Ddl(_) => return true,
        // Each statement of the block is examined when it runs.
        PlanKind::Do(_) => {}
    }
    tracker.depends
}

fn can_hold_size(ty: Type) -> bool {
    use Type::{Array, Float4, Float8, Int4, Int8, Json, Jsonb, Numeric, Record, Row};
    matches!(
        ty,
        Int4 | Int8 | Float4 | Float8 | Numeric | Json | Jsonb | Record | Row(_) | Array(_)
    )
}

/// For each column of a row, whether it may be computed from a size.
type Sizes = Vec<bool>;

/// The names that one query level provides.
#[derive(Default)]
struct Level {
    entries: Vec<Sizes>,
    group: Sizes,
}

struct Tracker<'a> {
    is_read_by_function: bool,
    variables: &'a [Type],
    levels: Vec<Level>,
    ctes: BTreeMap<CteId, Sizes>,
    depends: bool,
}

impl Tracker<'_> {
    fn write(&mut self, write: &mut Write) {
        self.depends |= self.is_read_by_function || self.ctes.values().flatten().any(|is| *is);
        walk::write(write, 0, &mut |expr, _| {
            self.depends |= matches!(
                expr,
                Expr::Host {
                    function: HostFunction::Size(_),
                    ..
                }
            );
            true
        });
    }

    fn query(&mut self, query: &mut Query) -> Sizes {
        self.levels.push(Level::default());
        let sizes = stack::grow(|| self.query_in_level(query));
        self.levels.pop();
        sizes
    }

    fn query_in_level(&mut self, query: &mut Query) -> Sizes {
        for cte in &mut query.with {
            match &mut cte.body {
                CteBody::Query(query) => {
                    let sizes = self.query(query);
                    self.ctes.insert(cte.id, sizes);
                }
                CteBody::Write(write) => self.write(write),
                CteBody::Recursive { first, next, .. } => {
                    for query in [first, next] {
                        self.depends |= self.query(query).contains(&true);
                    }
                }
            }
        }
        let mut sizes = match &mut query.body {
            Body::Select(select) => self.select(select),
            Body::Values(rows) => {
                let mut sizes = vec![false; query.columns.len()];
                for row in rows {
                    for (is_size, value) in sizes.iter_mut().zip(row) {
                        *is_size |= self.expr(value);
                    }
                }
                sizes
            }
            Body::Set {
                op,
                all,
                left,
                right,
            } => {
                let pairs = self.query(left).into_iter().zip(self.query(right));
                let sizes = Vec::from_iter(pairs.map(|(left, right)| left || right));
                self.depends |= sizes.contains(&true) && !(*op == SetOp::Union && *all);
                sizes
            }
        };
        // The order of a complete report decides nothing, unless it is the order of row locks.
        let chooses = query.limit.is_some() || query.offset.is_some() || !query.locks.is_empty();
        let mut keys = query.sort.iter();
        self.depends |= chooses && keys.any(|key| sizes.get(key.target) == Some(&true));
        for bound in query.limit.iter_mut().chain(&mut query.offset) {
            self.decide(bound);
        }
        sizes.truncate(query.columns.len());
        sizes
    }

    fn select(&mut self, select: &mut Select) -> Sizes {
        for entry in &mut select.source.range {
            let sizes = match &mut entry.kind {
                RangeKind::Subquery(query) => self.query(query),
                RangeKind::Cte(id) => self.ctes.get(id).cloned().unwrap_or_default(),
                RangeKind::Function { args, .. } => {
                    vec![self.any(args); entry.columns.len()]
                }
                RangeKind::Routine { args, .. } => {
                    self.depends |= self.any(args);
                    let types = entry.columns.iter().map(|column| column.ty);
                    Vec::from_iter(types.map(|ty| self.is_read_by_function && can_hold_size(ty)))
                }
                RangeKind::Table(_) | RangeKind::Virtual(_) | RangeKind::Sequence(_) => Vec::new(),
            };
            if let Some(level) = self.levels.last_mut() {
                level.entries.push(sizes);
            }
        }
        let mut joins = Vec::from_iter(select.source.from.as_mut());
        let mut conditions = Vec::from_iter(&mut select.source.filter);
        while let Some(node) = joins.pop() {
            if let From::Join {
                left, right, on, ..
            } = node
            {
                joins.extend([&mut **left, &mut **right]);
                conditions.extend(on);
            }
        }
        for condition in conditions {
            self.decide(&mut condition.expr);
        }
        if let Some(grouping) = &mut select.grouping {
            self.depends |= self.any(&mut grouping.keys);
            let mut group = vec![false; grouping.keys.len()];
            for aggregate in &mut grouping.aggregates {
                group.push(self.any(&mut aggregate.args) | self.any(&mut aggregate.order));
                self.depends |= self.any(aggregate.filter.as_mut_slice());
            }
            if let Some(level) = self.levels.last_mut() {
                level.group = group;
            }
            self.depends |= self.any(grouping.having.as_mut_slice());
        }
        for window in &mut select.windows {
            walk::window(window, 0, &mut |operand, _| {
                self.decide(operand);
                false
            });
        }
        let sizes = Vec::from_iter(select.targets.iter_mut().map(|target| self.expr(target)));
        self.depends |= select.distinct != Distinct::No && sizes.contains(&true);
        sizes
    }

    /// Examines an expression on whose exact value the statement depends.
    fn decide(&mut self, expr: &mut Expr) {
        self.depends |= self.expr(expr);
    }

    /// Examines all of `exprs`, and returns whether one may be computed from a size.
    fn any(&mut self, exprs: &mut [Expr]) -> bool {
        let mut has_size = false;
        for expr in exprs {
            has_size |= self.expr(expr);
        }
        has_size
    }

    /// Like [`any`](Self::any), for the operands of `expr`.
    fn operands(&mut self, expr: &mut Expr) -> bool {
        let mut has_size = false;
        walk::operands(expr, 0, &mut |operand, _| {
            has_size |= stack::grow(|| self.expr(operand));
            false
        });
        has_size
    }

    /// Examines an expression, and returns whether it may be computed from a size.
    fn expr(&mut self, expr: &mut Expr) -> bool {
        let is_size = |sizes: Option<&Sizes>, at: u32| {
            sizes.is_some_and(|sizes| sizes.get(at as usize) == Some(&true))
        };
        match expr {
            Expr::Param(at) => {
                let ty = self.variables.get(*at);
                self.is_read_by_function && ty.is_some_and(|ty| can_hold_size(*ty))
            }
            Expr::Column {
                level,
                entry,
                column,
            } => {
                let level = self.levels.iter().nth_back(*level as usize);
                is_size(level.and_then(|l| l.entries.get(*entry as usize)), *column)
            }
            Expr::Group { level, index } => {
                let level = self.levels.iter().nth_back(*level as usize);
                is_size(level.map(|level| &level.group), *index)
            }
            Expr::Subquery(plan) | Expr::ArraySubquery(plan) => {
                self.query(&mut plan.query).contains(&true)
            }
            Expr::Exists(plan) => {
                self.query(&mut plan.query);
                false
            }
            Expr::AnyOfRows { left, plan, .. } => {
                for (field, _) in left {
                    self.decide(field);
                }
                self.depends |= self.query(&mut plan.query).contains(&true);
                false
            }
            Expr::Host {
                function: HostFunction::Size(_),
                args,
            } => {
                self.depends |= self.any(args);
                true
            }
            Expr::Routine { args, .. } => {
                self.depends |= self.any(args);
                self.is_read_by_function
            }
            Expr::IsNull { .. } => {
                self.operands(expr);
                false
            }
            Expr::Host {
                function: HostFunction::Catalog(CatalogFunction::SizePretty),
                ..
            }
            | Expr::Call { .. }
            | Expr::Cast { .. }
            | Expr::Case { .. }
            | Expr::Coalesce(_)
            | Expr::NullIf { .. }
            | Expr::MinMax { .. }
            | Expr::Array(_)
            | Expr::Record(_) => self.operands(expr),
            _ => {
                self.depends |= self.operands(expr);
                false
            }
        }
    }
}
