//! Infers the result types of functions whose type depends on their arguments.

use rowlock_model::Dialect;

use super::function::limit_to_packet_size;
use super::rules;
use crate::plan::query::{Kind, Ty};

/// Returns the fractional seconds precision of the first argument when converted to a temporal
/// value.
pub(super) fn temporal_scale(args: &[Ty]) -> u8 {
    match args.first().map(|ty| ty.kind) {
        Some(Kind::DateTime(fsp) | Kind::Time(fsp)) => fsp,
        Some(Kind::Decimal(scale)) => scale.min(6),
        Some(Kind::Text | Kind::Double | Kind::Bytes) => 6,
        _ => 0,
    }
}

/// Returns a string type, which is binary if any argument is.
pub(super) fn string_result_type(args: &[Ty], chars: u32, dialect: Dialect) -> Ty {
    let bytes = args.iter().any(|ty| ty.kind == Kind::Bytes);
    let mut ty = rules::default_type(if bytes { Kind::Bytes } else { Kind::Text }, dialect);
    ty.width.chars = limit_to_packet_size(chars, dialect);
    if bytes {
        ty
    } else {
        rules::inherit_collation(ty, args)
    }
}

pub(super) fn common_type(args: &[Ty], dialect: Dialect) -> Ty {
    args.iter()
        .cloned()
        .reduce(|a, b| rules::common_type(&a, &b, dialect))
        .map_or_else(
            || rules::default_type(Kind::Null, dialect),
            |ty| Ty {
                affinity: None,
                ..ty
            },
        )
}

/// Returns the type of `GREATEST` and `LEAST`. MariaDB compares a string with a number numerically,
/// and with a temporal value temporally.
pub(super) fn extremum_type(args: &[Ty], dialect: Dialect) -> Ty {
    let ty = common_type(args, dialect);
    if dialect != Dialect::MariaDb || ty.kind != Kind::Text {
        return ty;
    }
    let numeric = |ty: &Ty| {
        matches!(
            ty.kind,
            Kind::Int | Kind::Unsigned | Kind::Decimal(_) | Kind::Double
        )
    };
    let temporal = |ty: &&Ty| matches!(ty.kind, Kind::Date | Kind::DateTime(_) | Kind::Time(_));
    if args.iter().any(numeric) && !args.iter().any(|ty| temporal(&ty)) {
        return rules::default_type(Kind::Double, dialect);
    }
    let times: Vec<Ty> = args.iter().filter(temporal).cloned().collect();
    if times.is_empty() {
        ty
    } else {
        common_type(&times, dialect)
    }
}

/// Returns the type of `ABS(x)`.
pub(super) fn abs_type(arg: &Ty, dialect: Dialect) -> Ty {
    match arg.kind {
        Kind::Int | Kind::Unsigned => rules::integer(
            arg.kind == Kind::Unsigned,
            arg.width.digits,
            arg.width.chars.max(2),
            dialect,
        ),
        Kind::Decimal(scale) => rules::decimal(arg.width.digits, scale, dialect),
        Kind::Null | Kind::Text | Kind::Bytes | Kind::Json | Kind::Any | Kind::Double => {
            rules::default_type(Kind::Double, dialect)
        }
        Kind::Date | Kind::Time(_) | Kind::DateTime(_) => temporal_numeric_type(arg, dialect),
    }
}

/// Returns the type of a temporal value in a numeric context.
fn temporal_numeric_type(arg: &Ty, dialect: Dialect) -> Ty {
    match arg.kind {
        Kind::Time(fsp) | Kind::DateTime(fsp) if fsp > 0 => {
            rules::decimal(arg.width.digits, fsp, dialect)
        }
        _ => rules::integer(false, arg.width.digits, arg.width.digits + 1, dialect),
    }
}

/// Returns the type of `ROUND(x, n)` and `TRUNCATE(x, n)`.
pub(super) fn round_type(arg: &Ty, digits: Option<&Ty>, dialect: Dialect) -> Ty {
    match arg.kind {
        Kind::Int | Kind::Unsigned => {
            let mut ty = arg.clone();
            ty.declared = None;
            if dialect == Dialect::MySql {
                ty.width.bytes = 8;
            }
            ty
        }
        Kind::Decimal(scale) => {
            let scale = match digits {
                Some(_) => scale,
                None => 0,
            };
            rules::decimal(
                rules::integer_digits(arg) + 1 + u32::from(scale),
                scale,
                dialect,
            )
        }
        Kind::Date | Kind::Time(_) | Kind::DateTime(_) => temporal_numeric_type(arg, dialect),
        _ => rules::default_type(Kind::Double, dialect),
    }
}

/// Returns the type of `FLOOR(x)` and `CEIL(x)`.
pub(super) fn floor_type(arg: &Ty, dialect: Dialect) -> Ty {
    match arg.kind {
        Kind::Int | Kind::Unsigned | Kind::Decimal(_) if dialect == Dialect::MySql => {
            match arg.kind {
                Kind::Unsigned => rules::default_type(Kind::Unsigned, dialect),
                _ => rules::default_type(Kind::Int, dialect),
            }
        }
        Kind::Int | Kind::Unsigned => Ty {
            declared: None,
            ..arg.clone()
        },
        Kind::Decimal(_) => {
            let digits = rules::integer_digits(arg) + 1;
            rules::integer(false, digits, digits + 1, dialect)
        }
        Kind::Date | Kind::Time(_) | Kind::DateTime(_) => temporal_numeric_type(arg, dialect),
        _ => rules::default_type(Kind::Double, dialect),
    }
}
