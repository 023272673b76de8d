//! The rows that a query block has bound so far, and the scopes made of them.

use rowlock_model::{Row, Value};
use smallvec::SmallVec;

use crate::VersionId;
use rowlock_sql_postgres::plan::expr::{Expr, Scope};

/// What one range-table entry is bound to.
#[derive(Clone, Debug, Default)]
pub(super) struct BoundRow {
    /// The row; `None` if the entry is not bound, or left out by an outer join.
    pub(super) row: Option<Row>,
    /// The row version, for a stored table.
    pub(super) version: Option<VersionId>,
}

/// The rows of one combination, on their own: mostly one, which needs no memory elsewhere.
pub(super) type BoundRows = SmallVec<[BoundRow; 2]>;

impl BoundRow {
    /// A row that is not stored.
    pub(super) fn computed(row: Row) -> BoundRow {
        BoundRow {
            row: Some(row),
            version: None,
        }
    }

    /// A version of a stored row.
    pub(super) fn stored(row: Row, version: VersionId) -> BoundRow {
        BoundRow {
            row: Some(row),
            version: Some(version),
        }
    }

    fn values(&self) -> &[Value] {
        self.row.as_deref().unwrap_or(&[])
    }
}

/// What lies around a query block: the statement's parameters and the levels outwards.
#[derive(Clone, Copy, Debug)]
pub(super) struct OuterScope<'a> {
    /// The statement's parameters.
    pub(super) params: &'a [Value],
    /// The level around the block.
    pub(super) outer: Option<&'a Scope<'a>>,
}

impl<'a> OuterScope<'a> {
    /// How many levels there are.
    pub(super) fn depth(&self) -> usize {
        let mut depth = 0;
        let mut scope = self.outer;
        while let Some(s) = scope {
            depth += 1;
            scope = s.outer;
        }
        depth
    }

    /// This level without any row.
    pub(super) fn scope(&self) -> Scope<'a> {
        Scope {
            rows: &[],
            group: &[],
            windows: &[],
            params: self.params,
            outer: self.outer,
        }
    }

    /// As seen from inside `scope`.
    pub(super) fn nested_in(scope: &'a Scope<'a>) -> OuterScope<'a> {
        OuterScope {
            params: scope.params,
            outer: Some(scope),
        }
    }

    /// A value that needs no scope and no computing: a constant, a parameter, a column of a bound row.
    #[inline(always)]
    pub(super) fn borrow_value(&self, expr: &'a Expr, bound: &'a [BoundRow]) -> Option<&'a Value> {
        match expr {
            Expr::Const(value) => Some(value),
            Expr::Param(index) => self.params.get(*index),
            Expr::Column {
                level: 0,
                entry,
                column,
            } => bound.get(*entry as usize)?.values().get(*column as usize),
            _ => None,
        }
    }

    /// Calls `f` with the scope of the rows in `bound`.
    #[inline]
    pub(super) fn with_scope<R>(&self, bound: &[BoundRow], f: impl FnOnce(&Scope<'_>) -> R) -> R {
        self.with_group_scope(bound, &[], &[], f)
    }

    /// Calls `f` with the scope of the rows in `bound`, of a group and of window values.
    #[inline]
    pub(super) fn with_group_scope<R>(
        &self,
        bound: &[BoundRow],
        group: &[Value],
        windows: &[Value],
        f: impl FnOnce(&Scope<'_>) -> R,
    ) -> R {
        /// Range tables up to this size need no allocation.
        const SMALL: usize = 6;
        if let [only] = bound {
            return f(&Scope {
                rows: &[only.values()],
                group,
                windows,
                params: self.params,
                outer: self.outer,
            });
        }
        let mut small: [&[Value]; SMALL] = [&[]; SMALL];
        let large: Vec<&[Value]>;
        let rows = if bound.len() <= SMALL {
            for (slot, b) in small.iter_mut().zip(bound) {
                *slot = b.values();
            }
            &small[..bound.len()]
        } else {
            large = bound.iter().map(BoundRow::values).collect();
            &large[..]
        };
        f(&Scope {
            rows,
            group,
            windows,
            params: self.params,
            outer: self.outer,
        })
    }
}
