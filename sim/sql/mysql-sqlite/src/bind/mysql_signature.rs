//! The signatures of the numeric, string, time and JSON functions of MySQL and MariaDB.

use rowlock_model::{Dialect, Value};

use super::function::{Signature, VARIADIC, limit_to_packet_size};
use super::result_type::{
    abs_type, common_type, extremum_type, floor_type, round_type, string_result_type,
    temporal_scale,
};
use super::rules::{self, TypedExpr};
use crate::functions::{Function, temporal};
use crate::plan::expr::Expr;
use crate::plan::query::{Kind, Ty};
use crate::types::{Collation, DeclaredType};

pub(super) fn mysql_numeric_function(
    name: &str,
    args: &[Ty],
    dialect: Dialect,
) -> Option<Signature> {
    use Function as F;
    let maria = dialect == Dialect::MariaDb;
    let plain = |kind| rules::default_type(kind, dialect);
    let int = |chars| rules::int(chars, dialect);
    let first = args.first().cloned().unwrap_or_else(|| plain(Kind::Null));
    let big = || plain(Kind::Int);
    Some(match name {
        "ABS" => (F::Abs, 1, 1, abs_type(&first, dialect)),
        "ROUND" => (F::Round, 1, 2, round_type(&first, args.get(1), dialect)),
        "TRUNCATE" => (F::Truncate, 2, 2, round_type(&first, args.get(1), dialect)),
        "FLOOR" => (F::Floor, 1, 1, floor_type(&first, dialect)),
        "CEIL" | "CEILING" => (F::Ceil, 1, 1, floor_type(&first, dialect)),
        "SIGN" => (F::Sign, 1, 1, int(2)),
        "POW" | "POWER" => (F::Power, 2, 2, plain(Kind::Double)),
        "SQRT" => (F::SquareRoot, 1, 1, plain(Kind::Double)),
        "EXP" => (F::Exponential, 1, 1, plain(Kind::Double)),
        "LN" => (F::Logarithm, 1, 1, plain(Kind::Double)),
        "BIT_COUNT" => (F::BitCount, 1, 1, int(2)),
        "COALESCE" => (F::Coalesce, 1, VARIADIC, common_type(args, dialect)),
        "IFNULL" => (F::Coalesce, 2, 2, common_type(args, dialect)),
        "NVL" if maria => (F::Coalesce, 2, 2, common_type(args, dialect)),
        "GREATEST" => (F::Greatest, 2, VARIADIC, extremum_type(args, dialect)),
        "LEAST" => (F::Least, 2, VARIADIC, extremum_type(args, dialect)),
        "LENGTH" | "OCTET_LENGTH" => (F::ByteLength, 1, 1, int(10)),
        "CHAR_LENGTH" | "CHARACTER_LENGTH" => (F::CharLength, 1, 1, int(10)),
        "INSTR" => (F::Instr, 2, 2, int(11)),
        "LOCATE" => (F::Locate, 2, 3, int(11)),
        "ASCII" => (F::Ascii, 1, 1, int(3)),
        "STRCMP" => (F::StrCmp, 2, 2, int(2)),
        "FIELD" => (F::Field, 2, VARIADIC, int(3)),
        "FIND_IN_SET" => (F::FindInSet, 2, 2, int(3)),
        "ANY_VALUE" if !maria => (
            F::Coalesce,
            1,
            1,
            Ty {
                declared: None,
                ..first
            },
        ),
        "BENCHMARK" => return None,
        "JSON_VALID" if maria => (F::JsonValid, 1, 1, int(1)),
        "JSON_VALID" => (F::JsonValid, 1, 1, big()),
        "JSON_LENGTH" if maria => (F::JsonLength, 1, 2, int(10)),
        "JSON_LENGTH" => (F::JsonLength, 1, 2, big()),
        "JSON_CONTAINS" if maria => (F::JsonContains, 2, 3, int(1)),
        "JSON_CONTAINS" => (F::JsonContains, 2, 3, big()),
        _ => return None,
    })
}

pub(super) fn mysql_string_function(
    name: &str,
    args: &[Ty],
    exprs: &[TypedExpr],
    dialect: Dialect,
) -> Option<Signature> {
    use Function as F;
    let chars = |i: usize| args.get(i).map_or(0, |ty| ty.width.chars);
    let all: u32 = args
        .iter()
        .fold(0, |sum, ty| sum.saturating_add(ty.width.chars));
    let text = |chars: u32| string_result_type(args, chars, dialect);
    let bytes = |chars: u32| {
        let mut ty = rules::default_type(Kind::Bytes, dialect);
        ty.width.chars = chars;
        ty
    };
    let constant = |i: usize| match exprs.get(i).map(|arg| &arg.expr) {
        Some(Expr::Const(Value::Int(n))) => u32::try_from(*n).ok(),
        _ => None,
    };
    let first = |i: usize| constant(i).map_or(chars(0), |n| n.min(chars(0)));
    let elt = || common_type(args.get(1..).unwrap_or_default(), dialect);
    Some(match name {
        "CONCAT" => (F::Concat, 1, VARIADIC, text(all)),
        "CONCAT_WS" => {
            let separators = chars(0).saturating_mul(args.len().saturating_sub(2) as u32);
            (F::ConcatWs, 2, VARIADIC, text(all - chars(0) + separators))
        }
        "LOWER" | "LCASE" => (F::Lower, 1, 1, text(chars(0))),
        "UPPER" | "UCASE" => (F::Upper, 1, 1, text(chars(0))),
        "SUBSTR" | "SUBSTRING" | "MID" => (F::Substr, 2, 3, text(chars(0))),
        "LEFT" => (F::Left, 2, 2, text(first(1))),
        "RIGHT" => (F::Right, 2, 2, text(first(1))),
        "TRIM" => (F::Trim, 1, 2, text(chars(0))),
        "LTRIM" => (F::TrimLeft, 1, 1, text(chars(0))),
        "RTRIM" => (F::TrimRight, 1, 1, text(chars(0))),
        // The parser generates these names for `TRIM(LEADING ..)` and `TRIM(TRAILING ..)`.
        "LEADING TRIM" => (F::TrimLeft, 1, 2, text(chars(0))),
        "TRAILING TRIM" => (F::TrimRight, 1, 2, text(chars(0))),
        "REPLACE" => (
            F::Replace,
            3,
            3,
            text(chars(0).saturating_mul(chars(2).max(1))),
        ),
        "LPAD" | "RPAD" => {
            let function = if name == "LPAD" {
                F::PadLeft
            } else {
                F::PadRight
            };
            (function, 3, 3, text(constant(1).unwrap_or(u32::MAX / 4)))
        }
        "REPEAT" => {
            let times = constant(1).unwrap_or(u32::MAX / 4);
            (F::Repeat, 2, 2, text(chars(0).saturating_mul(times)))
        }
        "SPACE" => (F::Space, 1, 1, text(constant(0).unwrap_or(u32::MAX / 4))),
        "REVERSE" => (F::Reverse, 1, 1, text(chars(0))),
        "SUBSTRING_INDEX" => (F::SubstringIndex, 3, 3, text(chars(0))),
        "UNHEX" => (F::Unhex, 1, 1, bytes(chars(0).div_ceil(2))),
        "TO_BASE64" => (
            F::ToBase64,
            1,
            1,
            rules::text(chars(0).saturating_mul(6), dialect),
        ),
        "FROM_BASE64" => (F::FromBase64, 1, 1, bytes(chars(0))),
        "UUID_TO_BIN" if dialect == Dialect::MySql => (F::UuidToBin, 1, 2, bytes(16)),
        "BIN_TO_UUID" if dialect == Dialect::MySql => {
            (F::BinToUuid, 1, 2, rules::text(36, dialect))
        }
        "IS_UUID" if dialect == Dialect::MySql => (F::IsUuid, 1, 1, rules::int(1, dialect)),
        "HEX" => (
            F::Hex,
            1,
            1,
            rules::text(chars(0).saturating_mul(8), dialect),
        ),
        "BIN" => (F::Binary, 1, 1, rules::text(65, dialect)),
        "QUOTE" => (
            F::Quote,
            1,
            1,
            text(chars(0).saturating_mul(2).saturating_add(2)),
        ),
        "ELT" => (F::Elt, 2, VARIADIC, {
            let mut ty = elt();
            if ty.kind != Kind::Bytes {
                let text = rules::text(ty.width.chars, dialect);
                ty = rules::inherit_collation(text, args.get(1..).unwrap_or_default());
            }
            ty
        }),
        "MD5" => (F::Md5, 1, 1, rules::text(32, dialect)),
        "SHA1" | "SHA" => (F::Sha1, 1, 1, rules::text(40, dialect)),
        "CRC32" => {
            let mut ty = rules::integer(true, 10, 10, dialect);
            if dialect == Dialect::MariaDb {
                ty.width.bytes = 4;
            }
            (F::Crc32, 1, 1, ty)
        }
        // MySQL and MariaDB treat a NULL length differently, so only literals are supported.
        "SHA2"
            if matches!(
                exprs.get(1).map(|arg| &arg.expr),
                Some(Expr::Const(Value::Int(0 | 256)))
            ) =>
        {
            (F::Sha256, 2, 2, rules::text(64, dialect))
        }
        _ => return None,
    })
}

pub(super) fn mysql_time_function(
    name: &str,
    args: &[Ty],
    dialect: Dialect,
    timestamps: bool,
    texts: Option<&str>,
) -> Option<Signature> {
    use Function as F;
    let plain = |kind| rules::default_type(kind, dialect);
    let int = |chars| rules::int(chars, dialect);
    let fsp = match args.first().map(|ty| ty.kind) {
        Some(Kind::DateTime(fsp) | Kind::Time(fsp)) => fsp,
        _ => 0,
    };
    let year = || {
        let mut ty = int(4);
        if dialect == Dialect::MySql {
            ty.kind = Kind::Unsigned;
            ty.width.bytes = 2;
            ty.width.digits = 4;
            ty.declared = Some(DeclaredType::Year);
        }
        ty
    };
    Some(match name {
        "UNIX_TIMESTAMP" => {
            let scale = match (args.first().map(|ty| ty.kind), texts) {
                (Some(Kind::Decimal(scale)), _) => scale.min(6),
                (Some(Kind::Text), Some(text)) => {
                    temporal::parse_datetime(text).map_or(6, |_| temporal::fraction_digits(text))
                }
                (Some(Kind::Text | Kind::Double | Kind::Bytes | Kind::Json), _) => 6,
                _ => fsp,
            };
            let ty = match scale {
                0 => rules::integer(false, 16, 17, dialect),
                _ => rules::decimal(11 + u32::from(scale), scale, dialect),
            };
            (F::UnixTimestamp, 1, 1, ty)
        }
        "FROM_UNIXTIME" => {
            let scale = match args.first().map(|ty| ty.kind) {
                Some(Kind::Decimal(scale)) => scale.min(6),
                Some(Kind::Int | Kind::Unsigned | Kind::Null | Kind::Date) => 0,
                Some(Kind::DateTime(_) | Kind::Time(_)) => fsp,
                _ => 6,
            };
            let mut ty = plain(Kind::DateTime(scale));
            if timestamps {
                ty.declared = Some(DeclaredType::Timestamp(scale));
            }
            (F::FromUnixtime, 1, 1, ty)
        }
        "DATE" => (F::Date, 1, 1, plain(Kind::Date)),
        "TIME" => (F::Time, 1, 1, plain(Kind::Time(temporal_scale(args)))),
        "TIMESTAMP" => (
            F::Timestamp,
            1,
            1,
            plain(Kind::DateTime(temporal_scale(args))),
        ),
        "CONVERT_TZ" => {
            let literal = texts.filter(|text| temporal::parse_datetime(text).is_some());
            let scale = literal.map_or(temporal_scale(args), temporal::fraction_digits);
            (F::ConvertTz, 3, 3, plain(Kind::DateTime(scale)))
        }
        "LAST_DAY" => (F::LastDay, 1, 1, plain(Kind::Date)),
        "YEAR" => (F::Year, 1, 1, year()),
        "QUARTER" => (F::Quarter, 1, 1, int(1)),
        "MONTH" => (F::Month, 1, 1, int(2)),
        "DAY" | "DAYOFMONTH" => (F::Day, 1, 1, int(2)),
        "DAYOFYEAR" => (F::DayOfYear, 1, 1, int(3)),
        "DAYOFWEEK" => (F::DayOfWeek, 1, 1, int(1)),
        "WEEKDAY" => (F::Weekday, 1, 1, int(1)),
        "TO_DAYS" => (F::ToDays, 1, 1, int(6)),
        "HOUR" => (F::Hour, 1, 1, int(2)),
        "MINUTE" => (F::Minute, 1, 1, int(2)),
        "SECOND" => (F::Second, 1, 1, int(2)),
        "MICROSECOND" => (F::Microsecond, 1, 1, int(6)),
        "DATEDIFF" => (F::DateDiff, 2, 2, int(8)),
        "DATE_FORMAT" => {
            let chars = args.get(1).map_or(0, |ty| ty.width.chars);
            let ty = rules::text(chars.saturating_mul(10), dialect);
            (F::DateFormat, 2, 2, ty)
        }
        _ => return None,
    })
}

pub(super) fn mysql_json_function(name: &str, args: &[Ty], dialect: Dialect) -> Option<Signature> {
    use Function as F;
    let maria = dialect == Dialect::MariaDb;
    let document = args.get(..1).unwrap_or_default();
    let json = || {
        if !maria {
            rules::default_type(Kind::Json, dialect)
        } else if args.first().is_some_and(|ty| ty.kind == Kind::Null) {
            let mut ty = rules::default_type(Kind::Bytes, dialect);
            ty.width.chars = 0;
            ty
        } else {
            // The document may grow by the inserted values and by added spaces.
            let longer = |sum: u32, ty: &Ty| sum.saturating_add(ty.width.chars).saturating_add(8);
            let first = args
                .first()
                .map_or(0, |ty| ty.width.chars.saturating_mul(2));
            let chars = args.iter().skip(1).fold(first, longer);
            let text = rules::text(limit_to_packet_size(chars, dialect), dialect);
            rules::inherit_collation(text, document)
        }
    };
    let built = || {
        if maria {
            let chars = args.iter().fold(2_u32, |sum, ty| {
                sum.saturating_add(ty.width.chars).saturating_add(8)
            });
            rules::inherit_collation(rules::text(chars, dialect), args)
        } else {
            rules::default_type(Kind::Json, dialect)
        }
    };
    let long = || rules::text(u32::MAX / 4 + 1, dialect);
    let collated = |collation: Collation, ty: Ty| match ty.kind {
        Kind::Text => Ty {
            collation,
            coercibility: 4,
            ..ty
        },
        _ => ty,
    };
    let binary = |ty: Ty| collated(Collation::Utf8mb4Bin, ty);
    Some(match name {
        "JSON_EXTRACT" => (F::JsonExtract, 2, VARIADIC, json()),
        "->" if !maria => (F::JsonExtract, 2, 2, json()),
        "->>" if !maria => (F::JsonExtractText, 2, 2, binary(long())),
        "JSON_VALUE" if maria => (
            F::JsonValue,
            2,
            2,
            rules::inherit_collation(long(), document),
        ),
        // `utf8mb4_0900_bin`, for which trailing spaces count.
        "JSON_VALUE" => (F::JsonValue, 2, 2, collated(Collation::Binary, long())),
        "JSON_UNQUOTE" if maria => (F::JsonUnquote, 1, 1, binary(json())),
        "JSON_UNQUOTE" => (F::JsonUnquote, 1, 1, binary(long())),
        "JSON_OBJECT" => (F::JsonObject, 0, VARIADIC, built()),
        "JSON_ARRAY" => (F::JsonArray, 0, VARIADIC, built()),
        "JSON_SET" => (F::JsonSet, 3, VARIADIC, json()),
        "JSON_INSERT" => (F::JsonInsert, 3, VARIADIC, json()),
        "JSON_REPLACE" => (F::JsonReplace, 3, VARIADIC, json()),
        "JSON_REMOVE" => (F::JsonRemove, 2, VARIADIC, json()),
        "JSON_TYPE" if maria => (F::JsonType, 1, 1, rules::text(17, dialect)),
        "JSON_TYPE" => (F::JsonType, 1, 1, binary(rules::text(17, dialect))),
        "JSON_QUOTE" => (F::JsonQuote, 1, 1, binary(long())),
        _ => return None,
    })
}
