//! Limits on nesting, and the stack space that they require.
//!
//! Syntax trees and plans are cloned, compared, printed and evaluated recursively, mostly by code
//! that cannot extend the stack. A tree of at most `SHALLOW_DEPTH` levels fits in the space that
//! [`stack::grow`] guarantees. Deeper ones are handled inside [`with_room`].
//!
//! PostgreSQL's own limit depends on its build and on `max_stack_depth`, and is higher. Exceeding a
//! limit is therefore `unsupported`, not error 54001.

use std::ops::ControlFlow;

use rowlock_engine::stack;
use rowlock_model::DbError;
use sqlparser::ast::{self, BinaryOperator, Expr, SetExpr, VisitMut, VisitorMut};

/// The number of levels in a query or DML statement, including the views that it reads.
pub(crate) const MAX_DEPTH: u32 = 1000;

/// The number of levels in a statement whose expressions are stored in the catalog.
const MAX_STORED_DEPTH: u32 = 128;

/// The number of levels that need no additional stack space.
pub(crate) const SHALLOW_DEPTH: u32 = 48;

/// The number of levels that a subquery counts for.
pub(crate) const QUERY_LEVELS: u32 = 3;

/// The nesting of parentheses, brackets, `CASE` and prefix operators.
pub(crate) const MAX_BRACKETS: u32 = 250;

/// The number of consecutive constant subscripts, or of dimensions in a type name.
pub(crate) const MAX_SUBSCRIPTS: u32 = 32;

/// The nesting of PL/pgSQL statements.
pub(crate) const MAX_BLOCK_DEPTH: u32 = 100;

/// The stack space for recursion over [`MAX_DEPTH`] levels in an unoptimized build, in bytes.
const DEEP_HEADROOM: usize = 32 << 20;

/// Returns the error for input that exceeds a limit at byte offset `at`.
pub(crate) fn too_deep(at: usize) -> DbError {
    DbError::unsupported("a statement nested this deeply", Some(at))
}

/// Runs `body` with enough stack space for a shallow tree, or for any tree if `is_deep`.
#[inline]
pub fn with_room<T>(is_deep: bool, body: impl FnOnce() -> T) -> T {
    if is_deep {
        stack::with_headroom(DEEP_HEADROOM, body)
    } else {
        stack::grow(body)
    }
}

/// Balances the long chains of `AND` and `OR` in a statement at byte offset `at`, and returns its
/// depth.
pub(crate) fn limit_statement(tree: &mut ast::Statement, at: usize) -> Result<u32, DbError> {
    use ast::Statement::{CreateView, Delete, Insert, Merge, Query, Update};
    let limit = match tree {
        Query(_) | Insert(_) | Update(_) | Delete(_) | Merge(_) | CreateView(_) => MAX_DEPTH,
        _ => MAX_STORED_DEPTH,
    };
    measure(tree, limit).ok_or_else(|| too_deep(at))
}

/// Like [`limit_statement`], for the expression of an index.
pub(crate) fn limit_expr(tree: &mut Expr, at: usize) -> Result<u32, DbError> {
    measure(tree, SHALLOW_DEPTH).ok_or_else(|| too_deep(at))
}

fn measure(tree: &mut impl VisitMut, limit: u32) -> Option<u32> {
    let mut gauge = Gauge {
        limit,
        path: Vec::new(),
        deepest: 0,
    };
    tree.visit(&mut gauge)
        .is_continue()
        .then_some(gauge.deepest)
}

/// Measures a tree, and stops before it descends beyond `limit`.
struct Gauge {
    limit: u32,
    /// The depth at each enclosing node.
    path: Vec<u32>,
    deepest: u32,
}

impl Gauge {
    fn enter(&mut self, levels: u32) -> ControlFlow<()> {
        let depth = self.path.last().unwrap_or(&0).saturating_add(levels);
        self.path.push(depth);
        self.deepest = self.deepest.max(depth);
        if depth > self.limit {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    fn leave(&mut self) -> ControlFlow<()> {
        self.path.pop();
        ControlFlow::Continue(())
    }
}

impl VisitorMut for Gauge {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        balance(expr);
        self.enter(levels_of(expr))
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
        self.leave()
    }

    fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
        self.enter(QUERY_LEVELS + set_operation_depth(&query.body))
    }

    fn post_visit_query(&mut self, _: &mut ast::Query) -> ControlFlow<()> {
        self.leave()
    }

    fn pre_visit_table_factor(&mut self, _: &mut ast::TableFactor) -> ControlFlow<()> {
        self.enter(1)
    }

    fn post_visit_table_factor(&mut self, _: &mut ast::TableFactor) -> ControlFlow<()> {
        self.leave()
    }

    fn pre_visit_statement(&mut self, _: &mut ast::Statement) -> ControlFlow<()> {
        self.enter(1)
    }

    fn post_visit_statement(&mut self, _: &mut ast::Statement) -> ControlFlow<()> {
        self.leave()
    }
}

/// Returns the number of levels that a node adds to a plan, excluding its operands.
pub(crate) fn levels_of(expr: &Expr) -> u32 {
    match expr {
        Expr::CompoundFieldAccess { access_chain, .. } => {
            u32::try_from(access_chain.len()).unwrap_or(MAX_DEPTH)
        }
        _ => 1,
    }
}

fn set_operation_depth(body: &SetExpr) -> u32 {
    let mut pending = vec![(body, 0)];
    let mut deepest = 0;
    while let Some((node, depth)) = pending.pop() {
        deepest = deepest.max(depth);
        if let SetExpr::SetOperation { left, right, .. } = node {
            pending.extend([(&**left, depth + 1), (&**right, depth + 1)]);
        }
    }
    deepest
}

/// Regroups a long chain of `AND` or `OR` into a tree of logarithmic depth, keeping the order of its
/// operands. The server flattens such chains, so it accepts any length.
fn balance(expr: &mut Expr) {
    /// Longer than the left edge of a tree that is already balanced.
    const LONG_CHAIN: usize = 32;

    let op = match expr {
        Expr::BinaryOp {
            op: op @ (BinaryOperator::And | BinaryOperator::Or),
            ..
        } => op.clone(),
        _ => return,
    };
    let mut links = std::iter::successors(Some(&*expr), |link| match link {
        Expr::BinaryOp { left, op: same, .. } if *same == op => Some(&**left),
        _ => None,
    });
    if links.nth(LONG_CHAIN).is_none() {
        return;
    }
    let mut rest = Box::new(std::mem::replace(expr, Expr::Tuple(Vec::new())));
    let mut operands = Vec::new();
    loop {
        match *rest {
            Expr::BinaryOp {
                left,
                op: same,
                right,
            } if same == op => {
                operands.push(right);
                rest = left;
            }
            first => break operands.push(Box::new(first)),
        }
    }
    operands.reverse();
    while operands.len() > 1 {
        let mut unpaired = std::mem::take(&mut operands).into_iter();
        while let Some(left) = unpaired.next() {
            operands.push(match unpaired.next() {
                Some(right) => Box::new(Expr::BinaryOp {
                    left,
                    op: op.clone(),
                    right,
                }),
                None => left,
            });
        }
    }
    *expr = *operands.remove(0);
}
