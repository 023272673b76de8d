//! The current rows of a query block's range-table entries, and the expression scopes built from
//! them.

use rowlock_model::{Row, Value};
use rowlock_sql_postgres::plan::expr::{Expr, Scope};
use smallvec::SmallVec;

use crate::VersionId;

/// The current row of one range-table entry.
#[derive(Clone, Debug, Default)]
pub(super) struct BoundRow {
    /// The row, or `None` if the entry has no current row or an outer join null-extended it.
    pub(super) row: Option<Row>,
    /// The row version, for a stored table.
    pub(super) version: Option<VersionId>,
}

/// One combination of rows, owned. The common case of few entries needs no allocation.
pub(super) type BoundRows = SmallVec<BoundRow, 2>;

impl BoundRow {
    /// Wraps a computed row, which has no stored version.
    pub(super) fn computed(row: Row) -> BoundRow {
        BoundRow {
            row: Some(row),
            version: None,
        }
    }

    /// Wraps a version of a stored row.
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

/// The environment of a query block: the statement's parameters and the enclosing query levels.
#[derive(Clone, Copy, Debug)]
pub(super) struct OuterScope<'a> {
    /// The statement's parameters.
    pub(super) params: &'a [Value],
    /// The enclosing query level.
    pub(super) outer: Option<&'a Scope<'a>>,
}

impl<'a> OuterScope<'a> {
    /// Returns the number of enclosing levels.
    pub(super) fn depth(&self) -> usize {
        let mut depth = 0;
        let mut scope = self.outer;
        while let Some(s) = scope {
            depth += 1;
            scope = s.outer;
        }
        depth
    }

    /// Returns a scope for this level that has no rows.
    pub(super) fn scope(&self) -> Scope<'a> {
        Scope {
            rows: &[],
            group: &[],
            windows: &[],
            params: self.params,
            outer: self.outer,
        }
    }

    /// Returns the environment of a block nested in `scope`.
    pub(super) fn nested_in(scope: &'a Scope<'a>) -> OuterScope<'a> {
        OuterScope {
            params: scope.params,
            outer: Some(scope),
        }
    }

    /// Borrows a value that needs no evaluation: a constant, a parameter or a column of a current
    /// row.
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

    /// Calls `f` with the scope of the rows in `bound`, a group and window values.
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
