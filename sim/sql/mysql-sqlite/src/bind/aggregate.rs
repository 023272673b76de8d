//! Aggregates and window functions.

use rowlock_model::{DbError, Dialect, Value};

use super::Lowering;
use super::rules::{self, Typed};
use crate::errors;
use crate::parse::ast::Call;
use crate::plan::expr::{Aggregate, AggregateKind, Comparison, Expr, Numbers};
use crate::plan::query::{Kind, SortBy, SortKey, Ty};

impl Lowering<'_> {
    pub(super) fn aggregate_call(
        &mut self,
        call: &Call,
        kind: AggregateKind,
        at: usize,
    ) -> Result<Typed, DbError> {
        let name = &call.name.name;
        if self.levels.is_empty() || self.level().no_aggregates {
            return Err(errors::either(
                self.dialect,
                1111,
                "HY000",
                "Invalid use of group function",
                format!("misuse of aggregate function {name}()"),
            )
            .at(at));
        }
        self.level().no_aggregates = true;
        let lowered = self.aggregate(call, kind);
        self.level().no_aggregates = false;
        let (aggregate, ty) = lowered?;
        let level = self.level();
        let found = level.aggregates.iter().position(|a| *a == aggregate);
        let index = found.unwrap_or_else(|| {
            level.aggregates.push(aggregate);
            level.aggregates.len() - 1
        });
        Ok(Typed {
            expr: Expr::Group {
                level: 0,
                index: index as u32,
            },
            ty,
            at,
        })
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
        let most = match kind {
            AggregateKind::GroupConcat => 1 + usize::from(self.is_sqlite()),
            AggregateKind::Count => 1 + if call.distinct { 8 } else { 0 },
            AggregateKind::Grouping => 64,
            _ => 1,
        };
        let counted = kind == AggregateKind::Count && (call.star || self.is_sqlite());
        if args.len() > most || (args.is_empty() && !counted) || (call.star && !counted) {
            return Err(self.wrong_count(call));
        }
        let ty = args.first().map_or_else(
            || rules::plain(Kind::Int, self.dialect),
            |arg| arg.ty.clone(),
        );
        let by = args.first().map_or(Comparison::Exact, |arg| {
            rules::own_comparison(&arg.ty, self.dialect)
        });
        let (numbers, result) = self.aggregate_type(kind, &ty);
        let filter = match &call.filter {
            Some(filter) => Some(self.expr(filter)?.expr),
            None => None,
        };
        let mut order = Vec::new();
        for key in &call.order {
            order.push(self.order_key(key)?);
        }
        let mut args: Vec<Expr> = args.into_iter().map(|arg| arg.expr).collect();
        if kind == AggregateKind::GroupConcat && args.len() == 1 {
            let separator = call.separator.as_deref().unwrap_or(",");
            args.push(Expr::Const(Value::text(separator)));
        }
        let aggregate = Aggregate {
            kind,
            args,
            distinct: call.distinct,
            by,
            numbers,
            order,
            filter,
        };
        Ok((aggregate, result))
    }

    /// In which numbers an aggregate computes, and the type of its value.
    fn aggregate_type(&self, kind: AggregateKind, arg: &Ty) -> (Numbers, Ty) {
        let plain = |kind| rules::plain(kind, self.dialect);
        if self.is_sqlite() {
            let ty = match kind {
                AggregateKind::Min | AggregateKind::Max | AggregateKind::First => Ty {
                    declared: None,
                    affinity: None,
                    ..arg.clone()
                },
                _ => plain(Kind::Any),
            };
            return (Numbers::Dynamic, ty);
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
                (Numbers::Int, rules::integer(false, 21, 21, self.dialect))
            }
            AggregateKind::Sum | AggregateKind::Total if double => {
                (Numbers::Double, plain(Kind::Double))
            }
            AggregateKind::Sum | AggregateKind::Total => {
                let digits = (arg.width.digits + 22).min(65);
                let ty = rules::decimal(digits, scale, self.dialect);
                (Numbers::Decimal { scale }, ty)
            }
            AggregateKind::Variance { .. } => (Numbers::Double, plain(Kind::Double)),
            AggregateKind::Avg if double => (Numbers::Double, plain(Kind::Double)),
            AggregateKind::Avg => {
                let more = self.catalog.division_digits();
                let scale = scale + more;
                let digits = arg.width.digits + u32::from(more);
                let ty = rules::decimal(digits, scale, self.dialect);
                (Numbers::Decimal { scale }, ty)
            }
            AggregateKind::GroupConcat => {
                let chars = match self.dialect {
                    Dialect::MariaDb => 0x40_0000,
                    _ => 16_384,
                };
                (Numbers::Int, rules::text(chars, self.dialect))
            }
            AggregateKind::Min | AggregateKind::Max | AggregateKind::First => {
                (Numbers::Int, rules::extreme(arg, self.dialect))
            }
        }
    }

    /// A sort key over an expression of the present level.
    pub(super) fn order_key(&mut self, key: &crate::parse::ast::Order) -> Result<SortKey, DbError> {
        let mut typed = self.expr(&key.expr)?;
        if !typed.ty.in_order_of_text() {
            typed = self.enum_place(typed);
        }
        let comparison = rules::own_comparison(&typed.ty, self.dialect);
        Ok(sort_key(SortBy::Expr(typed.expr), comparison, key))
    }
}

/// A sort key with its directions.
pub(super) fn sort_key(
    by: SortBy,
    comparison: Comparison,
    key: &crate::parse::ast::Order,
) -> SortKey {
    SortKey {
        by,
        comparison,
        descending: key.descending,
        // NULLs are the smallest values in both products.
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
                root: name.starts_with("STD"),
            }
        }
        "GROUP_CONCAT" => AggregateKind::GroupConcat,
        "ANY_VALUE" if dialect == Dialect::MySql => AggregateKind::First,
        "GROUPING" if dialect == Dialect::MySql => AggregateKind::Grouping,
        _ => return None,
    })
}
