//! Output functions: format values as PostgreSQL prints them with `DateStyle = ISO`.
//!
//! Rows and ranges are stored as their text in UTC, and are converted to the session's time zone
//! when they are printed.

use std::cell::Cell;

use rowlock_engine::clock;
use rowlock_model::value::civil;
use rowlock_model::{DbError, Value};

use super::datetime::{DAY, INFINITY, calendar_year};
use super::zone::{self, Zone};
use super::{Type, range};

thread_local! {
    /// Thread-local because output functions have no reference to the session.
    static HAS_ISO_INTERVALS: Cell<bool> = const { Cell::new(false) };
}

/// Selects `IntervalStyle = iso_8601` for [`text`] on this thread until it is dropped.
#[derive(Debug)]
pub struct IsoIntervals(());

impl IsoIntervals {
    /// Selects the style.
    pub fn select() -> IsoIntervals {
        HAS_ISO_INTERVALS.set(true);
        IsoIntervals(())
    }
}

impl Drop for IsoIntervals {
    fn drop(&mut self) {
        HAS_ISO_INTERVALS.set(false);
    }
}

/// Returns the output text of a non-NULL value (`t` and `f` for booleans).
pub fn text(value: &Value, ty: Type) -> String {
    match value {
        Value::Bool(b) => if *b { "t" } else { "f" }.to_owned(),
        Value::Float(x) if ty == Type::Float4 => float4(*x as f32),
        Value::Float(x) => float8(*x),
        Value::Timestamp(t) | Value::TimestampTz(t) => timestamp(*t, ty),
        Value::Date(i32::MAX) => "infinity".to_owned(),
        Value::Date(i32::MIN) => "-infinity".to_owned(),
        Value::Date(day) => with_era(i64::from(*day), ""),
        Value::Interval {
            months,
            days,
            micros,
        } => {
            if HAS_ISO_INTERVALS.get() {
                iso_interval(*months, *days, *micros)
            } else {
                interval(*months, *days, *micros)
            }
        }
        Value::Bytes(bytes) => format!("\\x{}", hex::encode(bytes)),
        Value::Array(items) => match ty {
            Type::Array(element) => array(items, *element),
            _ => array(items, Type::Unknown),
        },
        Value::Decimal(d) => d.to_string(),
        Value::Text(stored) if !zone::current().is_utc() && depends_on_zone(ty) => match ty {
            Type::Range(element) => range::in_current_zone(stored, *element),
            Type::Row(row) => {
                let types = row.fields().map(|(_, ty)| ty);
                record_in_current_zone(
                    &row.values(value).into_iter().zip(types).collect::<Vec<_>>(),
                )
            }
            _ => stored.to_string(),
        },
        other => other.to_string(),
    }
}

/// Returns whether the output text of a type can depend on the time zone.
pub fn depends_on_zone(ty: Type) -> bool {
    match ty {
        Type::TimestampTz | Type::Record => true,
        Type::Array(element) | Type::Range(element) => depends_on_zone(*element),
        Type::Row(row) => row.fields().any(|(_, ty)| depends_on_zone(ty)),
        _ => false,
    }
}

/// Like [`text`], for a value that may be a row whose field types are not known.
///
/// # Errors
/// Returns `unsupported` if such a row may contain a timestamp that would have to be converted.
pub fn checked_text(value: &Value, ty: Type) -> Result<String, DbError> {
    let text = text(value, ty);
    if matches!(ty, Type::Record | Type::Array(Type::Record))
        && !zone::current().is_utc()
        && text.contains("+00")
    {
        let feature = "the text of an anonymous row with a timestamp in a time zone other than UTC";
        return Err(DbError::unsupported(feature, None));
    }
    Ok(text)
}

fn timestamp(micros: i64, ty: Type) -> String {
    match micros {
        INFINITY => "infinity".to_owned(),
        i64::MIN => "-infinity".to_owned(),
        _ => {
            clock::mark_observed();
            let zone = zone::current();
            let (micros, zone) = match ty {
                Type::Timestamp => (micros, String::new()),
                _ => (
                    zone.to_local(micros),
                    zone::format_offset(zone.offset_at(micros)),
                ),
            };
            let time = format!(" {}{zone}", civil::time(micros.rem_euclid(DAY)));
            with_era(micros.div_euclid(DAY), &time)
        }
    }
}

/// Formats a day number as a date, followed by `time` and, before the year 1, by `BC`.
fn with_era(day: i64, time: &str) -> String {
    let (year, month, day) = civil::from_days(day);
    let era = if year > 0 { "" } else { " BC" };
    let year = calendar_year(year).abs();
    format!("{year:04}-{month:02}-{day:02}{time}{era}")
}

/// Formats an interval in `IntervalStyle = postgres`, such as `1 year 2 mons -3 days +04:05:06`.
pub fn interval(months: i32, days: i32, micros: i64) -> String {
    let mut out = String::new();
    let mut negative_before = false;
    let mut part = |n: i32, name: &str| {
        if n == 0 {
            return;
        }
        let gap = if out.is_empty() { "" } else { " " };
        let plus = if negative_before && n > 0 { "+" } else { "" };
        let plural = if n == 1 { "" } else { "s" };
        out.push_str(&format!("{gap}{plus}{n} {name}{plural}"));
        negative_before = n < 0;
    };
    part(months / 12, "year");
    part(months % 12, "mon");
    part(days, "day");
    if micros != 0 || out.is_empty() {
        if !out.is_empty() {
            out.push(' ');
        }
        if micros < 0 {
            out.push('-');
        } else if negative_before {
            out.push('+');
        }
        // Split first, because the smallest value has no positive counterpart.
        let hours = micros / 3_600_000_000;
        let rest = micros % 3_600_000_000;
        out.push_str(&format!(
            "{:02}{}",
            hours.abs(),
            &civil::time(rest.abs())[2..]
        ));
    }
    out
}

/// Formats an interval in `IntervalStyle = iso_8601`, such as `P1Y2M-3DT4H5M6.5S`.
pub fn iso_interval(months: i32, days: i32, micros: i64) -> String {
    const MINUTE: i64 = 60_000_000;
    let field = |n: i64, unit: char| match n {
        0 => String::new(),
        n => format!("{n}{unit}"),
    };
    let months = i64::from(months);
    let days = i64::from(days);
    let mut out = String::from("P");
    out.extend([
        field(months / 12, 'Y'),
        field(months % 12, 'M'),
        field(days, 'D'),
    ]);
    if micros == 0 {
        return if out == "P" { "PT0S".to_owned() } else { out };
    }
    out.push('T');
    out.extend([
        field(micros / MINUTE / 60, 'H'),
        field(micros / MINUTE % 60, 'M'),
    ]);
    let rest = micros % MINUTE;
    if rest != 0 {
        out.push_str(&format!("{}S", rest as f64 / 1e6));
    }
    out
}

/// Formats a `double precision` with the shortest digits that round-trip. Uses scientific notation
/// if the exponent is below -4 or at least 15.
pub fn float8(x: f64) -> String {
    float(x, &format!("{x:e}"), 15)
}

/// Like [`float8`], for `real`. Uses scientific notation from exponent 6.
pub fn float4(x: f32) -> String {
    float(f64::from(x), &format!("{x:e}"), 6)
}

fn float(x: f64, scientific: &str, limit: i32) -> String {
    if x.is_nan() {
        return "NaN".to_owned();
    }
    if x.is_infinite() {
        return if x > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let negative = mantissa.starts_with('-');
    let digits: String = mantissa.chars().filter(char::is_ascii_digit).collect();
    let sign = if negative { "-" } else { "" };
    if !(-4..limit).contains(&exponent) {
        let point = if digits.len() > 1 { "." } else { "" };
        let mark = if exponent < 0 { '-' } else { '+' };
        return format!(
            "{sign}{}{point}{}e{mark}{:02}",
            &digits[..1],
            &digits[1..],
            exponent.abs()
        );
    }
    if exponent < 0 {
        let zeros = "0".repeat((-exponent - 1) as usize);
        return format!("{sign}0.{zeros}{digits}");
    }
    let whole = exponent as usize + 1;
    if digits.len() <= whole {
        return format!("{sign}{digits}{}", "0".repeat(whole - digits.len()));
    }
    format!("{sign}{}.{}", &digits[..whole], &digits[whole..])
}

/// Returns the output text of an array whose elements have the type `element`.
pub fn array(items: &[Value], element: Type) -> String {
    let mut out = String::from("{");
    for (i, item) in items.iter().enumerate() {
        if i > 0 {
            out.push(super::extension::array_delimiter(element));
        }
        if item.is_null() {
            out.push_str("NULL");
            continue;
        }
        let text = text(item, element);
        if array_needs_quotes(&text) {
            quote(&text, &mut out, false);
        } else {
            out.push_str(&text);
        }
    }
    out.push('}');
    out
}

fn array_needs_quotes(text: &str) -> bool {
    text.is_empty()
        || text.eq_ignore_ascii_case("null")
        || text
            .chars()
            .any(|c| matches!(c, '"' | '\\' | '{' | '}' | ',') || c.is_ascii_whitespace())
}

/// Quotes an element, escaping with backslashes for arrays or by doubling for records.
fn quote(text: &str, out: &mut String, double: bool) {
    out.push('"');
    for c in text.chars() {
        if matches!(c, '"' | '\\') {
            out.push(if double { c } else { '\\' });
        }
        out.push(c);
    }
    out.push('"');
}

/// Formats a row as it is stored, such as `(1,x,)`.
pub fn record(fields: &[(Value, Type)]) -> String {
    let _zone = Zone::UTC.select();
    record_in_current_zone(fields)
}

fn record_in_current_zone(fields: &[(Value, Type)]) -> String {
    let mut out = String::from("(");
    for (i, (value, ty)) in fields.iter().enumerate() {
        if i > 0 {
            out.push(',');
        }
        if value.is_null() {
            continue;
        }
        let text = text(value, *ty);
        let special = text.is_empty()
            || text
                .chars()
                .any(|c| matches!(c, '"' | '\\' | '(' | ')' | ',') || c.is_ascii_whitespace());
        if special {
            quote(&text, &mut out, true);
        } else {
            out.push_str(&text);
        }
    }
    out.push(')');
    out
}
