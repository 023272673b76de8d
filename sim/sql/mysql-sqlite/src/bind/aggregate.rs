//! Binds aggregate function calls.

use rowlock_model::{DbError, Dialect, Value};

use super::function::with_fractional_digits;
use super::rules::{self, TypedExpr};
use super::{Binder, Clause};
use crate::errors;
use crate::parse::ast::Call;
use crate::plan::expr::{Aggregate, AggregateKind, Arithmetic, Comparison, Expr};
use crate::plan::query::{Kind, SortBy, SortKey, Ty};
use crate::plan::walk;

pub(super) const SQLITE_GROUP_BY_ERROR: &str =
    "aggregate functions are not allowed in the GROUP BY clause";

impl Binder<'_> {
    pub(super) fn aggregate_call(
        &mut self,
        call: &Call,
        kind: AggregateKind,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let name = &call.name.name;
        if self.levels.is_empty() {
            return Err(self.misplaced_aggregate(name).at(at));
        }
        let is_forbidden = std::mem::replace(&mut self.level().no_aggregates, true);
        let bound = self.aggregate(call, kind);
        self.level().no_aggregates = is_forbidden;
        let (mut aggregate, ty) = bound?;
        if self.belongs_to_outer_query(&mut aggregate) {
            return errors::unsupported("an aggregate over the rows of an enclosing query", at);
        }
        if is_forbidden || !self.level().can_aggregate {
            return Err(self.misplaced_aggregate(name).at(at));
        }
        let level = self.level();
        let found = level.aggregates.iter().position(|a| *a == aggregate);
        let index = found.unwrap_or_else(|| {
            level.aggregates.push(aggregate);
            level.aggregate_names.push(name.clone());
            level.aggregates.len() - 1
        });
        Ok(TypedExpr {
            expr: Expr::Group {
                level: 0,
                index: index as u32,
            },
            ty,
            at,
        })
    }

    /// Returns the error for a call of the aggregate `name` where none is allowed.
    fn misplaced_aggregate(&self, name: &str) -> DbError {
        let is_aggregated = self
            .levels
            .last()
            .is_some_and(|level| level.grouped || !level.aggregates.is_empty());
        let sqlite = match self.clause {
            Clause::Group => SQLITE_GROUP_BY_ERROR.to_owned(),
            Clause::Where if is_aggregated => format!("misuse of aggregate: {name}()"),
            _ => format!("misuse of aggregate function {name}()"),
        };
        let mysql = "Invalid use of group function";
        errors::for_dialect(self.dialect, 1111, "HY000", mysql, sqlite)
    }

    /// Returns whether an aggregate reads only columns of enclosing queries, and the server computes
    /// it in one of them. MySQL and MariaDB do so only where that query allows an aggregate.
    fn belongs_to_outer_query(&self, aggregate: &mut Aggregate) -> bool {
        if self.levels.len() == 1 || aggregate.kind == AggregateKind::First {
            return false;
        }
        let mut nearest: Option<u32> = None;
        walk::aggregate(aggregate, 0, &mut |part, depth| {
            if let Expr::Column { level, .. } | Expr::Rowid { level, .. } = *part
                && let Some(levels_up) = level.checked_sub(depth)
            {
                nearest = Some(nearest.map_or(levels_up, |nearest| nearest.min(levels_up)));
            }
            true
        });
        let outer = nearest.filter(|levels_up| *levels_up > 0);
        let outer = outer.and_then(|levels_up| self.levels.iter().rev().nth(levels_up as usize));
        outer.is_some_and(|level| self.is_sqlite() || (level.can_aggregate && !level.no_aggregates))
    }

    pub(super) fn aggregate(
        &mut self,
        call: &Call,
        kind: AggregateKind,
    ) -> Result<(Aggregate, Ty), DbError> {
        let mut args = Vec::new();
        for arg in &call.args {
            args.push(self.expr(arg)?);
        }
        let max_args = match kind {
            AggregateKind::GroupConcat => 1 + usize::from(self.is_sqlite()),
            AggregateKind::Count => 1 + if call.distinct { 8 } else { 0 },
            AggregateKind::Grouping => 64,
            _ => 1,
        };
        let allows_no_args = kind == AggregateKind::Count && (call.star || self.is_sqlite());
        if args.len() > max_args
            || (args.is_empty() && !allows_no_args)
            || (call.star && !allows_no_args)
        {
            return Err(self.wrong_arg_count(call));
        }
        let ty = args.first().map_or_else(
            || rules::default_type(Kind::Int, self.dialect),
            |arg| arg.ty.clone(),
        );
        let by = args.first().map_or(Comparison::Exact, |arg| {
            rules::same_type_comparison(&arg.ty, self.dialect)
        });
        let (arithmetic, result) = self.aggregate_type(kind, &ty);
        let filter = match &call.filter {
            Some(filter) => Some(self.expr(filter)?.expr),
            None => None,
        };
        let mut order = Vec::new();
        for key in &call.order {
            order.push(self.order_key(key)?);
        }
        let value = |arg: TypedExpr| match kind {
            AggregateKind::GroupConcat => with_fractional_digits(arg),
            _ => arg.expr,
        };
        let mut args: Vec<Expr> = args.into_iter().map(value).collect();
        if kind == AggregateKind::GroupConcat && args.len() == 1 {
            let separator = call.separator.as_deref().unwrap_or(",");
            args.push(Expr::Const(Value::text(separator)));
        }
        let aggregate = Aggregate {
            kind,
            args,
            distinct: call.distinct,
            by,
            arithmetic,
            order,
            filter,
        };
        Ok((aggregate, result))
    }

    /// Returns the kind of arithmetic that an aggregate uses, and its result type.
    fn aggregate_type(&self, kind: AggregateKind, arg: &Ty) -> (Arithmetic, Ty) {
        let plain = |kind| rules::default_type(kind, self.dialect);
        if self.is_sqlite() {
            let ty = match kind {
                AggregateKind::Min | AggregateKind::Max | AggregateKind::First => Ty {
                    declared: None,
                    affinity: None,
                    ..arg.clone()
                },
                _ => plain(Kind::Any),
            };
            return (Arithmetic::Dynamic, ty);
        }
        let double = matches!(
            arg.kind,
            Kind::Text | Kind::Bytes | Kind::Json | Kind::Double | Kind::Any | Kind::Null
        );
        let scale = match arg.kind {
            Kind::Decimal(scale) | Kind::Time(scale) | Kind::DateTime(scale) => scale,
            _ => 0,
        };
        match kind {
            AggregateKind::Count | AggregateKind::Grouping => {
                (Arithmetic::Int, rules::integer(false, 21, 21, self.dialect))
            }
            AggregateKind::Sum | AggregateKind::Total if double => {
                (Arithmetic::Double, plain(Kind::Double))
            }
            AggregateKind::Sum | AggregateKind::Total => {
                let digits = (arg.width.digits + 22).min(65);
                let ty = rules::decimal(digits, scale, self.dialect);
                (Arithmetic::Decimal { scale }, ty)
            }
            AggregateKind::Variance { .. } => (Arithmetic::Double, plain(Kind::Double)),
            AggregateKind::Avg if double => (Arithmetic::Double, plain(Kind::Double)),
            AggregateKind::Avg => {
                let more = self.catalog.div_precision_increment();
                let scale = scale + more;
                let digits = arg.width.digits + u32::from(more);
                let ty = rules::decimal(digits, scale, self.dialect);
                (Arithmetic::Decimal { scale }, ty)
            }
            AggregateKind::GroupConcat => {
                let chars = match self.dialect {
                    Dialect::MariaDb => 0x40_0000,
                    _ => 16_384,
                };
                let text = rules::text(chars, self.dialect);
                let ty = rules::inherit_collation(text, std::slice::from_ref(arg));
                (Arithmetic::Int, ty)
            }
            AggregateKind::Min | AggregateKind::Max | AggregateKind::First => {
                (Arithmetic::Int, rules::min_max_type(arg, self.dialect))
            }
        }
    }

    /// Binds a sort key over an expression of the current level.
    pub(super) fn order_key(&mut self, key: &crate::parse::ast::Order) -> Result<SortKey, DbError> {
        let mut typed = self.expr(&key.expr)?;
        if !typed.ty.sorts_as_text() {
            typed = self.in_numeric_context(typed);
        }
        let comparison = rules::same_type_comparison(&typed.ty, self.dialect);
        Ok(sort_key(SortBy::Expr(typed.expr), comparison, key))
    }
}

/// Builds a sort key with the direction and NULL ordering of `key`.
pub(super) fn sort_key(
    by: SortBy,
    comparison: Comparison,
    key: &crate::parse::ast::Order,
) -> SortKey {
    SortKey {
        by,
        comparison,
        descending: key.descending,
        // NULL sorts first by default in both MySQL and SQLite.
        nulls_flipped: key.nulls_first.is_some_and(|first| first == key.descending),
    }
}

pub(super) fn aggregate_kind(name: &str, dialect: Dialect) -> Option<AggregateKind> {
    Some(match name {
        "COUNT" => AggregateKind::Count,
        "SUM" => AggregateKind::Sum,
        "TOTAL" if dialect == Dialect::Sqlite => AggregateKind::Total,
        "AVG" => AggregateKind::Avg,
        "MIN" => AggregateKind::Min,
        "MAX" => AggregateKind::Max,
        "VAR_POP" | "VARIANCE" | "VAR_SAMP" | "STD" | "STDDEV" | "STDDEV_POP" | "STDDEV_SAMP"
            if dialect != Dialect::Sqlite =>
        {
            AggregateKind::Variance {
                sample: name.ends_with("SAMP"),
                stddev: name.starts_with("STD"),
            }
        }
        "GROUP_CONCAT" => AggregateKind::GroupConcat,
        "ANY_VALUE" if dialect == Dialect::MySql => AggregateKind::First,
        "GROUPING" if dialect == Dialect::MySql => AggregateKind::Grouping,
        _ => return None,
    })
}
