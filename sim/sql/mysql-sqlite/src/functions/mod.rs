//! Built-in scalar functions whose result depends only on their arguments.

pub(crate) mod arithmetic;
mod code_points;
pub(crate) mod encode;
pub(crate) mod json;
pub(crate) mod mysql_time;
pub(crate) mod numeric;
pub(crate) mod regexp;
pub mod size;
pub(crate) mod sqlite_time;
pub mod table_function;
pub mod temporal;
pub mod zone;

use std::cmp::Ordering;
use std::collections::BTreeSet;

use rowlock_engine::hash;
use rowlock_model::{DbError, Dialect, Value};
use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

use crate::errors;
use crate::exec::storage::Stop;
use crate::plan::expr::Comparison;
use crate::types::Collation;
use crate::value::{
    as_datetime, as_decimal, as_float, as_int_rounded, as_int_truncated, compare, mysql_text,
    sqlite_text,
};
use numeric::eval_numeric;

/// A pure function. Unless noted otherwise, it returns NULL if any argument is NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Function {
    /// `ABS(x)`.
    Abs,
    /// `ROUND(x, n)`.
    Round,
    /// `FLOOR(x)`.
    Floor,
    /// `CEIL(x)`.
    Ceil,
    /// `SIGN(x)`.
    Sign,
    /// `COALESCE(..)`, `IFNULL(a, b)`: the first non-NULL argument.
    Coalesce,
    /// `GREATEST(..)`, and SQLite's scalar `MAX`.
    Greatest,
    /// `LEAST(..)`, and SQLite's scalar `MIN`.
    Least,
    /// `CONCAT(..)`. On MySQL, returns NULL if any argument is NULL.
    Concat,
    /// `CONCAT_WS(sep, ..)`: skips NULLs.
    ConcatWs,
    /// `LENGTH(x)`: bytes (MySQL), characters (SQLite).
    ByteLength,
    /// `CHAR_LENGTH(x)`, and SQLite's `LENGTH`.
    CharLength,
    /// `SHA2(x, 256)`: the hexadecimal digest of the string's bytes.
    Sha256,
    /// `MD5(x)`: the hexadecimal digest of the string's bytes.
    Md5,
    /// `SHA1(x)`: the hexadecimal digest of the string's bytes.
    Sha1,
    /// `CRC32(x)`: the IEEE 802.3 checksum of the string's bytes.
    Crc32,
    /// `LOWER(x)`.
    Lower,
    /// `UPPER(x)`.
    Upper,
    /// `SUBSTR(x, from, count)`.
    Substr,
    /// `LEFT(x, n)`.
    Left,
    /// `RIGHT(x, n)`.
    Right,
    /// `TRIM(x)`, `TRIM(x, chars)`.
    Trim,
    /// `LTRIM`.
    TrimLeft,
    /// `RTRIM`.
    TrimRight,
    /// `REPLACE(x, from, to)`.
    Replace,
    /// `INSTR(x, y)`.
    Instr,
    /// `LPAD(x, n, fill)`.
    PadLeft,
    /// `RPAD(x, n, fill)`.
    PadRight,
    /// `REPEAT(x, n)`.
    Repeat,
    /// `REVERSE(x)`.
    Reverse,
    /// `HEX(x)`.
    Hex,
    /// `TYPEOF(x)` (SQLite).
    TypeOf,
    /// `FIELD(x, ..)`: the position of `x` among the other arguments, or 0 if it is absent.
    Field,
    /// The 1-based index of an `ENUM` value. The arguments are the value, followed by the labels.
    EnumIndex,
    /// `FIND_IN_SET(x, list)`.
    FindInSet,
    /// `ELT(n, ..)`.
    Elt,
    /// `TIMESTAMPDIFF(unit, a, b)`. The first argument is the unit's ordinal in
    /// [`crate::plan::expr::IntervalUnit`].
    TimestampDiff,
    /// `UNIX_TIMESTAMP(x)`.
    UnixTimestamp,
    /// `FROM_UNIXTIME(x)`.
    FromUnixtime,
    /// `DATE(x)` (MySQL).
    Date,
    /// `YEAR(x)`.
    Year,
    /// `MONTH(x)`.
    Month,
    /// `DAY(x)`.
    Day,
    /// `HOUR(x)`.
    Hour,
    /// `MINUTE(x)`.
    Minute,
    /// `SECOND(x)`.
    Second,
    /// `DATEDIFF(a, b)`.
    DateDiff,
    /// `datetime(x, modifiers..)` (SQLite).
    SqliteDateTime,
    /// `date(x, modifiers..)` (SQLite).
    SqliteDate,
    /// `time(x, modifiers..)` (SQLite).
    SqliteTime,
    /// `julianday(x, modifiers..)` (SQLite).
    SqliteJulianDay,
    /// `unixepoch(x, modifiers..)` (SQLite).
    SqliteUnixEpoch,
    /// `strftime(format, x, modifiers..)` (SQLite).
    SqliteStrftime,
    /// `TRUNCATE(x, n)`.
    Truncate,
    /// `POW(x, y)`.
    Power,
    /// `SQRT(x)`.
    SquareRoot,
    /// `EXP(x)`.
    Exponential,
    /// `LN(x)`.
    Logarithm,
    /// `BIT_COUNT(x)`.
    BitCount,
    /// `LOCATE(x, y, from)`.
    Locate,
    /// `ASCII(x)`.
    Ascii,
    /// `STRCMP(x, y)`.
    StrCmp,
    /// `SPACE(n)`.
    Space,
    /// `BIN(x)`.
    Binary,
    /// `QUOTE(x)`: returns the string `NULL` for NULL.
    Quote,
    /// `unicode(x)` (SQLite).
    Unicode,
    /// `TIME(x)` (MySQL).
    Time,
    /// `TIMESTAMP(x)`.
    Timestamp,
    /// `LAST_DAY(x)`.
    LastDay,
    /// `CONVERT_TZ(x, from, to)`.
    ConvertTz,
    /// `QUARTER(x)`.
    Quarter,
    /// `DAYOFYEAR(x)`.
    DayOfYear,
    /// `DAYOFWEEK(x)`: Sunday is 1.
    DayOfWeek,
    /// `WEEKDAY(x)`: Monday is 0.
    Weekday,
    /// `TO_DAYS(x)`.
    ToDays,
    /// `MICROSECOND(x)`.
    Microsecond,
    /// `DATE_FORMAT(x, format)`.
    DateFormat,
    /// Formats a temporal value with the given fractional seconds precision.
    TimeText,
    /// `json(x)` (SQLite).
    Json,
    /// `JSON_EXTRACT(x, path, ..)`.
    JsonExtract,
    /// `->` (SQLite).
    JsonArrow,
    /// `->>`, `JSON_UNQUOTE(JSON_EXTRACT(x, path))`.
    JsonExtractText,
    /// `JSON_VALID(x)`.
    JsonValid,
    /// `JSON_OBJECT(key, value, ..)`.
    JsonObject,
    /// `JSON_ARRAY(value, ..)`.
    JsonArray,
    /// `JSON_SET(x, path, value, ..)`.
    JsonSet,
    /// `JSON_INSERT(x, path, value, ..)`.
    JsonInsert,
    /// `JSON_REPLACE(x, path, value, ..)`.
    JsonReplace,
    /// `JSON_REMOVE(x, path, ..)`.
    JsonRemove,
    /// `JSON_LENGTH(x, path)`.
    JsonLength,
    /// `JSON_TYPE(x)`.
    JsonType,
    /// `JSON_QUOTE(x)`.
    JsonQuote,
    /// `JSON_UNQUOTE(x)`.
    JsonUnquote,
    /// `JSON_CONTAINS(x, y, path)`.
    JsonContains,
    /// `JSON_VALUE(x, path)`.
    JsonValue,
    /// `SUBSTRING_INDEX(x, separator, n)`.
    SubstringIndex,
    /// `UNHEX(x)`: NULL if the argument contains a non-hexadecimal character.
    Unhex,
    /// `TO_BASE64(x)`.
    ToBase64,
    /// `FROM_BASE64(x)`.
    FromBase64,
    /// `UUID_TO_BIN(x, swapped)`.
    UuidToBin,
    /// `BIN_TO_UUID(x, swapped)`.
    BinToUuid,
    /// `IS_UUID(x)`.
    IsUuid,
    /// `REGEXP_INSTR(x, pattern)`, followed by the name of the collation.
    RegexpInstr,
    /// `REGEXP_REPLACE(x, pattern, replacement)`, followed by the name of the collation.
    RegexpReplace,
    /// `REGEXP_SUBSTR(x, pattern)`, followed by the name of the collation.
    RegexpSubstr,
    /// `char(x, ..)` (SQLite).
    SqliteChar,
    /// `unistr(x)` (SQLite).
    SqliteUnistr,
}

impl Function {
    /// Returns the name of a JSON function as it appears in error messages.
    fn json_name(self) -> &'static str {
        match self {
            Function::JsonExtract | Function::JsonArrow | Function::JsonExtractText => {
                "json_extract"
            }
            Function::JsonSet => "json_set",
            Function::JsonInsert => "json_insert",
            Function::JsonReplace => "json_replace",
            Function::JsonRemove => "json_remove",
            Function::JsonLength => "json_length",
            Function::JsonType => "json_type",
            Function::JsonContains => "json_contains",
            Function::JsonValue => "json_value",
            Function::JsonUnquote => "json_unquote",
            Function::JsonQuote => "json_quote",
            Function::JsonObject => "json_object",
            _ => "json_array",
        }
    }

    fn is_json(self) -> bool {
        matches!(
            self,
            Function::Json
                | Function::JsonExtract
                | Function::JsonArrow
                | Function::JsonExtractText
                | Function::JsonValid
                | Function::JsonObject
                | Function::JsonArray
                | Function::JsonSet
                | Function::JsonInsert
                | Function::JsonReplace
                | Function::JsonRemove
                | Function::JsonLength
                | Function::JsonType
                | Function::JsonQuote
                | Function::JsonUnquote
                | Function::JsonContains
                | Function::JsonValue
        )
    }

    /// Returns whether MySQL's function is modeled as comparing strings without regard to case.
    pub(crate) fn ignores_case(self) -> bool {
        use Function as F;
        matches!(
            self,
            F::Instr | F::Locate | F::FindInSet | F::StrCmp | F::Field | F::Greatest | F::Least
        )
    }
}

fn as_text(value: &Value, dialect: Dialect) -> std::sync::Arc<str> {
    match dialect {
        Dialect::Sqlite => sqlite_text(value),
        _ => mysql_text(value),
    }
}

/// Compares two arguments of `GREATEST` or `LEAST`, which have already been converted to a common
/// type.
fn compare_extremum_args(dialect: Dialect, a: &Value, b: &Value) -> Ordering {
    let by = match (dialect, a) {
        (Dialect::Sqlite, _) => Comparison::StorageClass {
            left: None,
            right: None,
            collation: Collation::Binary,
        },
        (_, Value::Text(_)) => Comparison::Text(Collation::default_for(dialect)),
        (_, Value::Float(_)) => Comparison::Double,
        (_, Value::Date(_) | Value::Timestamp(_)) => Comparison::DateTime,
        _ => Comparison::Exact,
    };
    compare(by, a, b)
}

/// Returns whether a function of MySQL reads a string as a date or time.
fn reads_datetime(function: Function) -> bool {
    use Function as F;
    matches!(
        function,
        F::ConvertTz
            | F::Date
            | F::DateDiff
            | F::DateFormat
            | F::Day
            | F::DayOfWeek
            | F::DayOfYear
            | F::Hour
            | F::LastDay
            | F::Microsecond
            | F::Minute
            | F::Month
            | F::Quarter
            | F::Second
            | F::Time
            | F::Timestamp
            | F::TimestampDiff
            | F::ToDays
            | F::UnixTimestamp
            | F::Weekday
            | F::Year
    )
}

/// Evaluates a function.
///
/// # Errors
/// Returns `unsupported` for arguments that are not modeled.
pub fn call(function: Function, args: &[Value], dialect: Dialect) -> Result<Value, Stop> {
    if reads_datetime(function) {
        args.iter().try_for_each(zone::reject_suffix)?;
    }
    // The binder does not know the type of a user variable.
    if dialect != Dialect::Sqlite && args.iter().any(|arg| matches!(arg, Value::Bytes(_))) {
        if function.ignores_case() {
            let feature = "searching or ordering binary strings with a function";
            return Err(DbError::unsupported(feature, None).into());
        }
        if matches!(function, Function::Lower | Function::Upper) {
            return Ok(args[0].clone());
        }
    }
    match function {
        Function::Coalesce => {
            let first = args.iter().find(|arg| !arg.is_null());
            return Ok(first.cloned().unwrap_or(Value::Null));
        }
        Function::ConcatWs => return Ok(concat_ws(args)),
        Function::TypeOf => return Ok(Value::text(type_of(&args[0]))),
        Function::Field => return Ok(field(args, dialect)),
        Function::EnumIndex => {
            let position = args[1..].iter().position(|label| *label == args[0]);
            return Ok(position.map_or(Value::Null, |at| Value::Int(at as i64 + 1)));
        }
        Function::Elt => {
            let position = as_int_rounded(&args[0]).unwrap_or(0);
            let found = usize::try_from(position)
                .ok()
                .filter(|i| *i > 0)
                .and_then(|i| args.get(i));
            return Ok(found.cloned().unwrap_or(Value::Null));
        }
        Function::SqliteDateTime
        | Function::SqliteDate
        | Function::SqliteTime
        | Function::SqliteJulianDay
        | Function::SqliteUnixEpoch
        | Function::SqliteStrftime => return sqlite_time::call(function, args),
        Function::SqliteChar => return Ok(code_points::from_numbers(args)?),
        Function::SqliteUnistr if !args[0].is_null() => {
            return Ok(code_points::unescape(&sqlite_text(&args[0]))?);
        }
        Function::Quote => return Ok(quote(&args[0], dialect)),
        json if json.is_json() => return json::call(function, function.json_name(), args, dialect),
        _ => {}
    }
    if dialect == Dialect::Sqlite && args.iter().any(Value::is_null) {
        match function {
            Function::Hex => return Ok(Value::text("")),
            Function::Concat => {
                let parts: Vec<_> = args.iter().filter(|arg| !arg.is_null()).collect();
                let text: String = parts
                    .iter()
                    .map(|part| sqlite_text(part).to_string())
                    .collect();
                return Ok(Value::text(text));
            }
            _ => {}
        }
    }
    if args.iter().any(Value::is_null) {
        return Ok(Value::Null);
    }
    if let (Function::Substr, Value::Bytes(bytes), Dialect::Sqlite) = (function, &args[0], dialect)
    {
        let from = as_int_truncated(&args[1]);
        return Ok(sqlite_blob_substr(
            bytes,
            from,
            args.get(2).map(as_int_truncated),
        ));
    }
    call_strict(function, args, dialect)
}

/// Calls a function whose arguments are all known not to be NULL.
fn call_strict(function: Function, args: &[Value], dialect: Dialect) -> Result<Value, Stop> {
    let int = |i: usize| as_int_rounded(&args[i]).unwrap_or(0);
    Ok(match function {
        Function::Abs
        | Function::Round
        | Function::Truncate
        | Function::Floor
        | Function::Ceil
        | Function::Sign => eval_numeric(function, args, dialect)?,
        Function::Greatest | Function::Least => {
            let order = |a: &&Value, b: &&Value| compare_extremum_args(dialect, a, b);
            let found = match function {
                Function::Greatest => args
                    .iter()
                    .reduce(|a, b| if order(&b, &a).is_gt() { b } else { a }),
                _ => args
                    .iter()
                    .reduce(|a, b| if order(&b, &a).is_lt() { b } else { a }),
            };
            found.cloned().unwrap_or(Value::Null)
        }
        Function::Sha256 => sha256(&as_bytes(&args[0], dialect)),
        Function::Md5 => Value::text(hash::md5(&as_bytes(&args[0], dialect))),
        Function::Sha1 => Value::text(hash::sha1(&as_bytes(&args[0], dialect))),
        Function::Crc32 => Value::Int(hash::crc32(&as_bytes(&args[0], dialect)).into()),
        Function::TimestampDiff => mysql_time::timestamp_diff(args),
        Function::ConvertTz => zone::convert(args, dialect)?,
        Function::UnixTimestamp
            if as_datetime(&args[0]).is_none_or(|micros| micros < 0)
                && !matches!(args[0], Value::Time(_)) =>
        {
            // The argument is not a valid datetime, or is before 1970.
            match dialect {
                Dialect::MariaDb => Value::Null,
                _ => Value::Int(0),
            }
        }
        Function::UnixTimestamp
        | Function::Date
        | Function::Year
        | Function::Month
        | Function::Day
        | Function::Hour
        | Function::Minute
        | Function::Second
        | Function::DateDiff => mysql_time::extract_part(function, args),
        Function::FromUnixtime => {
            let seconds = as_decimal(&args[0]);
            // The result is NULL before 1970 and after the maximum `TIMESTAMP`. A second argument
            // means that second 0 is out of range too.
            let last = match dialect {
                Dialect::MySql => 32_536_771_199_i64,
                _ if args.len() > 1 => 4_294_967_295,
                _ => 2_147_483_647,
            };
            let none = seconds.is_sign_negative() && !seconds.is_zero()
                || seconds.trunc() > Decimal::from(last)
                || (args.len() > 1 && seconds.is_zero());
            if none {
                return Ok(Value::Null);
            }
            let micros = as_decimal(&args[0]) * Decimal::from(1_000_000);
            micros
                .round()
                .to_i64()
                .map_or(Value::Null, Value::Timestamp)
        }
        Function::Power | Function::SquareRoot | Function::Exponential | Function::Logarithm => {
            return float_function(function, args);
        }
        Function::TimeText => {
            let fsp = u8::try_from(int(1)).unwrap_or(6);
            match &args[0] {
                Value::Timestamp(micros) => Value::text(temporal::datetime_text(*micros, fsp)),
                Value::Time(micros) => Value::text(temporal::time_text(*micros, fsp)),
                other => other.clone(),
            }
        }
        Function::BitCount => Value::Int(i64::from(int(0).count_ones())),
        Function::RegexpInstr | Function::RegexpReplace | Function::RegexpSubstr => {
            regexp::call(function, args, dialect)?
        }
        Function::Unhex
        | Function::ToBase64
        | Function::FromBase64
        | Function::UuidToBin
        | Function::BinToUuid
        | Function::IsUuid => return encode::call(function, args),
        Function::Time
        | Function::Timestamp
        | Function::LastDay
        | Function::Quarter
        | Function::DayOfYear
        | Function::DayOfWeek
        | Function::Weekday
        | Function::ToDays
        | Function::Microsecond
        | Function::DateFormat => return mysql_time::call(function, args),
        _ => call_string(function, args, dialect),
    })
}

/// Calls a string function whose arguments are all known not to be NULL.
fn call_string(function: Function, args: &[Value], dialect: Dialect) -> Value {
    let text = |i: usize| as_text(&args[i], dialect);
    let int = |i: usize| as_int_rounded(&args[i]).unwrap_or(0);
    match function {
        Function::Concat => {
            let parts: Vec<_> = (0..args.len()).map(text).collect();
            Value::text(parts.concat())
        }
        Function::ByteLength => match &args[0] {
            Value::Bytes(bytes) => Value::Int(bytes.len() as i64),
            _ => Value::Int(text(0).len() as i64),
        },
        Function::CharLength => match &args[0] {
            Value::Bytes(bytes) => Value::Int(bytes.len() as i64),
            _ => Value::Int(text(0).chars().count() as i64),
        },
        Function::Lower => match dialect {
            Dialect::Sqlite => Value::text(text(0).to_ascii_lowercase()),
            _ => Value::text(text(0).to_lowercase()),
        },
        Function::Upper => match dialect {
            Dialect::Sqlite => Value::text(text(0).to_ascii_uppercase()),
            _ => Value::text(text(0).to_uppercase()),
        },
        Function::Substr => substr(&text(0), int(1), args.get(2).map(|_| int(2)), dialect),
        Function::Left => Value::text(text(0).chars().take(to_count(int(1))).collect::<String>()),
        Function::Right => {
            let all: Vec<char> = text(0).chars().collect();
            let from = all.len().saturating_sub(to_count(int(1)));
            Value::text(all[from..].iter().collect::<String>())
        }
        Function::Trim | Function::TrimLeft | Function::TrimRight
            if dialect != Dialect::Sqlite && args.len() == 2 && !text(1).is_empty() =>
        {
            // MySQL strips repeated occurrences of the whole string, not individual characters.
            let all = text(0);
            let cut = text(1);
            let mut rest = &*all;
            if function != Function::TrimRight {
                rest = rest.trim_start_matches(&*cut);
            }
            if function != Function::TrimLeft {
                rest = rest.trim_end_matches(&*cut);
            }
            Value::text(rest)
        }
        Function::Trim | Function::TrimLeft | Function::TrimRight => {
            let chars: BTreeSet<char> = match args.get(1) {
                Some(_) => text(1).chars().collect(),
                None => [' '].into(),
            };
            let is_cut = |c| chars.contains(&c);
            let all = text(0);
            Value::text(match function {
                Function::Trim => all.trim_matches(is_cut),
                Function::TrimLeft => all.trim_start_matches(is_cut),
                _ => all.trim_end_matches(is_cut),
            })
        }
        Function::Replace => {
            if text(1).is_empty() {
                args[0].clone()
            } else {
                Value::text(text(0).replace(&*text(1), &text(2)))
            }
        }
        Function::Instr => {
            let (haystack, needle) = match dialect {
                Dialect::Sqlite => (text(0).to_string(), text(1).to_string()),
                _ => (text(0).to_lowercase(), text(1).to_lowercase()),
            };
            let at = haystack
                .find(&needle)
                .map(|i| haystack[..i].chars().count() + 1);
            Value::Int(at.unwrap_or(0) as i64)
        }
        Function::PadLeft | Function::PadRight => {
            pad(&text(0), int(1), &text(2), function == Function::PadLeft)
        }
        Function::Repeat => Value::text(text(0).repeat(to_count(int(1)))),
        Function::Reverse => Value::text(text(0).chars().rev().collect::<String>()),
        Function::Hex => hex(&args[0], dialect),
        Function::FindInSet => {
            let target = text(0);
            let found = text(1)
                .split(',')
                .position(|item| item.eq_ignore_ascii_case(&target));
            Value::Int(found.map_or(0, |i| i as i64 + 1))
        }
        Function::Locate => {
            let from = args.get(2).map_or(1, |_| int(2));
            locate(&text(0), &text(1), from)
        }
        Function::Ascii => Value::Int(text(0).as_bytes().first().map_or(0, |b| i64::from(*b))),
        Function::Unicode => match text(0).chars().next() {
            Some(c) => Value::Int(i64::from(c as u32)),
            None => Value::Null,
        },
        Function::StrCmp => {
            let by = Comparison::Text(Collation::default_for(dialect));
            let order = compare(by, &Value::Text(text(0)), &Value::Text(text(1)));
            Value::Int(order as i64)
        }
        Function::Space => Value::text(" ".repeat(to_count(int(0)))),
        Function::Binary => Value::text(format!("{:b}", int(0))),
        Function::SubstringIndex => {
            Value::text(encode::substring_index(&text(0), &text(1), int(2)))
        }
        // Handled by the callers.
        _ => Value::Null,
    }
}

/// Implements `QUOTE(x)`.
fn quote(value: &Value, dialect: Dialect) -> Value {
    if dialect == Dialect::Sqlite {
        return Value::text(match value {
            Value::Null => "NULL".to_owned(),
            Value::Text(text) => format!("'{}'", text.replace('\'', "''")),
            Value::Bytes(bytes) => format!("X'{}'", hex::encode_upper(bytes)),
            other => sqlite_text(other).to_string(),
        });
    }
    let text = match value {
        Value::Null => return Value::text("NULL"),
        other => mysql_text(other),
    };
    let mut out = String::from("'");
    for c in text.chars() {
        match c {
            '\'' | '\\' => out.extend(['\\', c]),
            '\0' => out.push_str("\\0"),
            '\u{1a}' => out.push_str("\\Z"),
            c => out.push(c),
        }
    }
    out.push('\'');
    Value::text(out)
}

/// Evaluates a floating-point function. An undefined result is NULL, and overflow is error 1690.
fn float_function(function: Function, args: &[Value]) -> Result<Value, Stop> {
    let x = as_float(&args[0]);
    let result = match function {
        Function::Power => x.powf(as_float(&args[1])),
        Function::SquareRoot if x < 0.0 => return Ok(Value::Null),
        Function::SquareRoot => x.sqrt(),
        Function::Logarithm if x <= 0.0 => return Ok(Value::Null),
        Function::Logarithm => x.ln(),
        _ => x.exp(),
    };
    if result.is_finite() {
        Ok(Value::Float(result))
    } else {
        Err(errors::mysql(1690, "22003", "DOUBLE value is out of range").into())
    }
}

/// Implements `LOCATE(x, y, from)`, case-insensitively.
fn locate(needle: &str, haystack: &str, from: i64) -> Value {
    let needle = needle.to_lowercase();
    let haystack = haystack.to_lowercase();
    let chars: Vec<char> = haystack.chars().collect();
    let Some(skipped) = usize::try_from(from.saturating_sub(1))
        .ok()
        .filter(|s| *s <= chars.len())
    else {
        return Value::Int(0);
    };
    let rest: String = chars[skipped..].iter().collect();
    let at = rest
        .find(&needle)
        .map(|i| rest[..i].chars().count() + skipped + 1);
    Value::Int(at.unwrap_or(0) as i64)
}

fn to_count(n: i64) -> usize {
    usize::try_from(n).unwrap_or(0)
}

fn concat_ws(args: &[Value]) -> Value {
    if args[0].is_null() {
        return Value::Null;
    }
    let parts: Vec<_> = args[1..]
        .iter()
        .filter(|arg| !arg.is_null())
        .map(mysql_text)
        .collect();
    Value::text(parts.join(&*mysql_text(&args[0])))
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Int(_) | Value::Bool(_) => "integer",
        Value::Float(_) => "real",
        Value::Bytes(_) => "blob",
        _ => "text",
    }
}

fn field(args: &[Value], dialect: Dialect) -> Value {
    if args[0].is_null() {
        return Value::Int(0);
    }
    let needle = &args[0];
    let same = |arg: &Value| {
        let by = match (needle, arg) {
            (Value::Text(_), Value::Text(_)) => Comparison::Text(Collation::default_for(dialect)),
            _ => Comparison::Double,
        };
        !arg.is_null() && compare(by, needle, arg).is_eq()
    };
    let found = args[1..].iter().position(same);
    Value::Int(found.map_or(0, |i| i as i64 + 1))
}

/// Implements `SUBSTR(x, from, length)`. `from` is 1-based, or counts from the end if negative.
fn substr(text: &str, from: i64, length: Option<i64>, dialect: Dialect) -> Value {
    let all: Vec<char> = text.chars().collect();
    let total = all.len() as i64;
    let (begin, length) = match dialect {
        Dialect::Sqlite => sqlite_substr_range(total, from, length),
        _ => {
            let begin = match from {
                1.. => from - 1,
                0 => total,
                _ => total + from,
            };
            if begin < 0 {
                (0, 0)
            } else {
                (begin, length.unwrap_or(i64::MAX))
            }
        }
    };
    if length <= 0 || begin >= total {
        return Value::text("");
    }
    let end = begin.saturating_add(length).min(total);
    Value::text(all[begin as usize..end as usize].iter().collect::<String>())
}

/// Implements SQLite's `substr` for blobs.
fn sqlite_blob_substr(bytes: &[u8], from: i64, length: Option<i64>) -> Value {
    let total = bytes.len() as i64;
    let (begin, length) = sqlite_substr_range(total, from, length);
    if length <= 0 || begin >= total {
        return Value::Bytes([].into());
    }
    let end = begin.saturating_add(length).min(total);
    Value::Bytes(bytes[begin as usize..end as usize].into())
}

/// Returns the start and length of a SQLite substring in a string of `total` characters. Position 0
/// is before the first character, and a negative length selects the preceding characters.
fn sqlite_substr_range(total: i64, from: i64, length: Option<i64>) -> (i64, i64) {
    let backwards = length.is_some_and(|length| length < 0);
    let mut length = length.map_or(i64::MAX, i64::saturating_abs);
    let mut begin = from;
    if begin < 0 {
        begin = begin.saturating_add(total);
        if begin < 0 {
            length = length.saturating_add(begin).max(0);
            begin = 0;
        }
    } else if begin > 0 {
        begin -= 1;
    } else if length > 0 {
        length -= 1;
    }
    if backwards {
        begin = begin.saturating_sub(length);
        if begin < 0 {
            length += begin;
            begin = 0;
        }
    }
    (begin, length)
}

fn pad(text: &str, length: i64, fill: &str, left: bool) -> Value {
    let Ok(length) = usize::try_from(length) else {
        return Value::Null;
    };
    let all: Vec<char> = text.chars().collect();
    if all.len() >= length {
        return Value::text(all[..length].iter().collect::<String>());
    }
    if fill.is_empty() {
        return Value::text("");
    }
    let padding: String = fill.chars().cycle().take(length - all.len()).collect();
    Value::text(if left {
        format!("{padding}{text}")
    } else {
        format!("{text}{padding}")
    })
}

fn hex(value: &Value, dialect: Dialect) -> Value {
    if let (Value::Int(i), true) = (value, dialect != Dialect::Sqlite) {
        return Value::text(format!("{i:X}"));
    }
    Value::text(hex::encode_upper(as_bytes(value, dialect)))
}

/// Returns a binary value's bytes, or the bytes of any other value's text form.
pub(super) fn as_bytes(value: &Value, dialect: Dialect) -> Vec<u8> {
    match value {
        Value::Bytes(bytes) => bytes.to_vec(),
        other => as_text(other, dialect).as_bytes().to_vec(),
    }
}

fn sha256(bytes: &[u8]) -> Value {
    Value::text(hex::encode(hash::sha(256, bytes)))
}
