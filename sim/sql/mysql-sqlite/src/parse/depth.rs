//! Bounds the depth of syntax trees while they are built. A chain such as `1 + 1 + ..` is parsed
//! in a loop, so limiting the parser's recursion is not enough.

use rowlock_engine::stack;
use rowlock_model::{DbError, Dialect};

use super::Parser;
use super::ast::{Body, Node, NodeKind, Query};
use crate::plan::expr::Unary;
use crate::plan::query::SetOp;
use crate::{errors, limits};

/// `SQLITE_MAX_EXPR_DEPTH`.
const SQLITE_MAX_HEIGHT: u32 = 1_000;

/// The number of terms up to which a chain of one associative operator stays left-deep.
const LEFT_DEEP_TERMS: usize = 16;

impl Parser<'_> {
    /// Runs `parse` one level of recursion deeper.
    pub(super) fn nested<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        limits::work(4)?;
        if self.recursion >= limits::max_depth(self.dialect) {
            return Err(limits::too_deep(Some(self.at())));
        }
        self.recursion += 1;
        let result = stack::grow(|| parse(self));
        self.recursion -= 1;
        result
    }

    /// Records that the current query has a subtree of `depth` levels.
    pub(super) fn record_depth(&mut self, depth: u32, at: usize) -> Result<(), DbError> {
        self.deepest = self.deepest.max(depth);
        limits::check_depth(depth, self.dialect, at)
    }

    /// Records that a join or set operation is placed above what the query contains so far.
    pub(super) fn deepen(&mut self, levels: u32) -> Result<(), DbError> {
        self.record_depth(self.deepest + levels, self.at())
    }

    /// Builds the node that spans the bytes from `at` to `end`.
    pub(super) fn spanning(
        &mut self,
        kind: NodeKind,
        at: usize,
        end: usize,
    ) -> Result<Node, DbError> {
        limits::work(1)?;
        let mut depth = subquery(&kind).map_or(0, |query| query.depth);
        let mut height = 0;
        for_each_child(&kind, &mut |child| {
            depth = depth.max(child.depth);
            height = height.max(child.height);
        });
        let height = sqlite_height(&kind, height);
        self.check_height(height, at)?;
        self.record_depth(depth + 1, at)?;
        Ok(Node {
            kind,
            at,
            end,
            depth: depth + 1,
            height,
        })
    }

    fn check_height(&self, height: u32, at: usize) -> Result<(), DbError> {
        if self.dialect == Dialect::Sqlite && height > SQLITE_MAX_HEIGHT {
            let message =
                format!("Expression tree is too large (maximum depth {SQLITE_MAX_HEIGHT})");
            return Err(errors::sqlite(1, message).at(at));
        }
        Ok(())
    }

    /// Parses a chain of `AND` or of `OR`. Generated SQL has thousands of terms in such chains.
    pub(super) fn connective(
        &mut self,
        make: fn(Box<Node>, Box<Node>) -> NodeKind,
        eat_operator: impl Fn(&mut Self) -> bool,
        term: fn(&mut Self) -> Result<Node, DbError>,
    ) -> Result<Node, DbError> {
        let first = term(self)?;
        if !eat_operator(self) {
            return Ok(first);
        }
        let at = first.at;
        let mut height = first.height;
        let mut terms = vec![first];
        loop {
            let next = term(self)?;
            // SQLite's own tree is left-deep.
            height = height.max(next.height) + 1;
            self.check_height(height, at)?;
            terms.push(next);
            if !eat_operator(self) {
                break;
            }
        }
        let node = balance(terms, &mut |left, right| {
            let at = left.at;
            let end = right.end;
            let left = Box::new(Node { height: 0, ..left });
            self.spanning(make(left, Box::new(Node { height: 0, ..right })), at, end)
        })?;
        Ok(Node { height, ..node })
    }

    /// Combines `terms` with one set operator.
    pub(super) fn set_operation(
        &mut self,
        (op, all): (SetOp, bool),
        mut terms: Vec<Body>,
    ) -> Result<Body, DbError> {
        let combine = |left, right| Body::Set {
            op,
            all,
            left: Box::new(left),
            right: Box::new(right),
        };
        // The last term stays at the top: it is the recursive one, and takes the locking clause.
        let last = terms.pop().expect("a set operation has two terms");
        let levels = match terms.len() {
            count if op != SetOp::Union || count <= LEFT_DEEP_TERMS => count,
            count => LEFT_DEEP_TERMS + count.ilog2() as usize,
        };
        let levels = u32::try_from(levels).unwrap_or(u32::MAX);
        self.deepen(levels.min(limits::max_depth(self.dialect)) * limits::QUERY_DEPTH)?;
        let left = match op {
            SetOp::Union => balance(terms, &mut |left, right| Ok(combine(left, right)))?,
            _ => terms.into_iter().reduce(combine).expect("one term remains"),
        };
        Ok(combine(left, last))
    }
}

/// Combines `terms` in order with an associative operator, into a tree of logarithmic depth.
fn balance<T>(
    mut terms: Vec<T>,
    combine: &mut impl FnMut(T, T) -> Result<T, DbError>,
) -> Result<T, DbError> {
    while terms.len() > LEFT_DEEP_TERMS {
        let mut rest = std::mem::take(&mut terms).into_iter();
        while let Some(left) = rest.next() {
            terms.push(match rest.next() {
                Some(right) => combine(left, right)?,
                None => left,
            });
        }
    }
    let mut terms = terms.into_iter();
    let first = terms.next().expect("a chain has a term");
    terms.try_fold(first, combine)
}

/// Returns a lower bound of the height that SQLite computes for a node, given that of its operands.
fn sqlite_height(kind: &NodeKind, operands: u32) -> u32 {
    match kind {
        NodeKind::Name(parts) => parts.len() as u32,
        NodeKind::Unary(Unary::Plus, _) => operands,
        // SQLite does not count the operands of these, or may fold them.
        NodeKind::Collate(..) | NodeKind::Row(_) | NodeKind::IsNull { .. } => 1,
        NodeKind::InList { items, .. } if items.is_empty() => 1,
        _ => operands + 1,
    }
}

fn subquery(kind: &NodeKind) -> Option<&Query> {
    match kind {
        NodeKind::Quantified { query, .. }
        | NodeKind::InSelect { query, .. }
        | NodeKind::Subquery(query)
        | NodeKind::Exists(query) => Some(query),
        _ => None,
    }
}

fn for_each_child(kind: &NodeKind, visit: &mut impl FnMut(&Node)) {
    use NodeKind as K;
    match kind {
        K::Null
        | K::Bool(_)
        | K::Integer(_)
        | K::Decimal(_)
        | K::Float(_)
        | K::Text(_)
        | K::Blob(_)
        | K::Temporal(..)
        | K::Param(_)
        | K::Name(_)
        | K::UserVariable(_)
        | K::SystemVariable(_)
        | K::Default(_)
        | K::ValuesOf(_)
        | K::Raise(_, None)
        | K::Subquery(_)
        | K::Exists(_) => {}
        K::Assign(_, expr)
        | K::Unary(_, expr)
        | K::Not(expr)
        | K::Quantified { left: expr, .. }
        | K::InSelect { expr, .. }
        | K::IsNull { expr, .. }
        | K::IsTruth { expr, .. }
        | K::Cast(expr, _)
        | K::BinaryCast(expr)
        | K::Collate(expr, _)
        | K::Raise(_, Some(expr)) => visit(expr),
        K::Binary(_, left, right)
        | K::And(left, right)
        | K::Or(left, right)
        | K::Xor(left, right)
        | K::Compare(_, left, right)
        | K::TimestampDiff(_, left, right)
        | K::DateAdd {
            expr: left,
            amount: right,
            ..
        } => {
            visit(left);
            visit(right);
        }
        K::Between {
            expr, low, high, ..
        } => [&**expr, low, high].into_iter().for_each(visit),
        K::InList { expr, items, .. } => items.iter().chain([&**expr]).for_each(visit),
        K::Match {
            expr,
            pattern,
            escape,
            ..
        } => {
            [&**expr, pattern]
                .into_iter()
                .chain(escape.as_deref())
                .for_each(visit);
        }
        K::Case {
            operand,
            branches,
            otherwise,
        } => {
            let branches = branches.iter().flat_map(|(when, then)| [when, then]);
            let others = operand.as_deref().into_iter().chain(otherwise.as_deref());
            branches.chain(others).for_each(visit);
        }
        K::Call(call) => {
            let partition = call.over.iter().flat_map(|over| &over.partition);
            let order = call
                .over
                .iter()
                .flat_map(|over| &over.order)
                .chain(&call.order);
            let operands = call.args.iter().chain(&call.filter).chain(partition);
            operands.chain(order.map(|key| &key.expr)).for_each(visit);
        }
        K::Row(items) => items.iter().for_each(visit),
    }
}
