//! Functions and operators on dates, times, timestamps and intervals.

use rowlock_engine::clock;
use rowlock_model::value::civil;
use rowlock_model::{DbError, Value};
use rust_decimal::Decimal;

use super::Function;
use super::function::Arithmetic;
use crate::plan::types::Type;
use crate::plan::types::datetime::{
    self, DAY, INFINITY, add_interval, calendar_year, checked_date, days_in_month, difference,
    scale_interval, truncate, zone_of,
};
use crate::plan::types::zone::Zone;

const SECOND: i64 = 1_000_000;

/// Returns a timestamp or date in microseconds since 1970.
fn timestamp_micros(value: &Value) -> Result<i64, DbError> {
    match value {
        Value::Timestamp(t) | Value::TimestampTz(t) => Ok(*t),
        Value::Date(d) => datetime::from_date(*d),
        other => panic!("a time function got {other:?}"),
    }
}

/// Wraps microseconds in the same timestamp type as `like`.
fn timestamp_like(like: &Value, t: i64) -> Value {
    match like {
        Value::Timestamp(_) | Value::Date(_) => Value::Timestamp(t),
        _ => Value::TimestampTz(t),
    }
}

fn interval_parts(value: &Value) -> (i32, i32, i64) {
    match value {
        Value::Interval {
            months,
            days,
            micros,
        } => (*months, *days, *micros),
        other => panic!("an interval function got {other:?}"),
    }
}

fn interval((months, days, micros): (i32, i32, i64)) -> Value {
    Value::Interval {
        months,
        days,
        micros,
    }
}

fn overflow() -> DbError {
    DbError::postgres("22008", "interval out of range")
}

fn negate_interval((m, d, u): (i32, i32, i64)) -> Result<(i32, i32, i64), DbError> {
    m.checked_neg()
        .zip(d.checked_neg())
        .zip(u.checked_neg())
        .map(|((m, d), u)| (m, d, u))
        .ok_or_else(overflow)
}

pub(super) fn add_interval_parts(
    a: (i32, i32, i64),
    b: (i32, i32, i64),
) -> Result<(i32, i32, i64), DbError> {
    a.0.checked_add(b.0)
        .zip(a.1.checked_add(b.1))
        .zip(a.2.checked_add(b.2))
        .map(|((m, d), u)| (m, d, u))
        .ok_or_else(overflow)
}

/// Returns whether the function only compares timestamps or shifts them by intervals. Any other use
/// of a timestamp depends on absolute time.
fn is_shift_invariant(function: Function, args: &[&Value]) -> bool {
    use Function as F;
    // Dates and times of day are not derived from a timestamp here, so they do not shift with the
    // clock.
    let is_timestamp = |v: &&Value| matches!(v, Value::Timestamp(_) | Value::TimestampTz(_));
    let has_date = args.iter().any(|v| matches!(v, Value::Date(_)));
    match function {
        F::TimestampPlusInterval | F::TimestampMinusInterval | F::TimestampMinusTimestamp => {
            !has_date
        }
        F::AtTimeZone | F::IsFinite => true,
        F::DatePlusTime | F::ToTimestamp => false,
        _ => !args.iter().any(is_timestamp),
    }
}

/// Evaluates a date/time function.
///
/// # Errors
/// Returns 22008 if a value is out of range and 22023 for an invalid argument.
pub(super) fn call(function: Function, args: &[&Value]) -> Result<Value, DbError> {
    use Function as F;
    if !is_shift_invariant(function, args) {
        clock::mark_observed();
    }
    Ok(match (function, args) {
        (F::TimestampPlusInterval, [t, i]) => timestamp_like(
            t,
            zone_of(t).add_interval(timestamp_micros(t)?, interval_parts(i))?,
        ),
        (F::TimestampMinusInterval, [t, i]) => timestamp_like(
            t,
            zone_of(t).add_interval(timestamp_micros(t)?, negate_interval(interval_parts(i))?)?,
        ),
        (F::TimestampMinusTimestamp, [a, b]) => {
            let a = timestamp_micros(a)?;
            let b = timestamp_micros(b)?;
            if [a, b].iter().any(|t| *t == INFINITY || *t == i64::MIN) {
                return Err(DbError::postgres(
                    "22008",
                    "cannot subtract infinite timestamps",
                ));
            }
            difference(a, b)?
        }
        (F::IntervalArithmetic(Arithmetic::Add), [a, b]) => {
            interval(add_interval_parts(interval_parts(a), interval_parts(b))?)
        }
        (F::IntervalArithmetic(_), [a, b]) => interval(add_interval_parts(
            interval_parts(a),
            negate_interval(interval_parts(b))?,
        )?),
        (F::IntervalNegate, [a]) => interval(negate_interval(interval_parts(a))?),
        (F::IntervalTimes, [a, Value::Float(x)]) => scale_interval(interval_parts(a), *x)?,
        (F::IntervalDivide, [_, Value::Float(x)]) if *x == 0.0 => {
            return Err(DbError::postgres("22012", "division by zero"));
        }
        (F::IntervalDivide, [a, Value::Float(x)]) => scale_interval(interval_parts(a), 1.0 / x)?,
        (F::DatePlusDays | F::DateMinusDays, [d @ Value::Date(i32::MAX | i32::MIN), _]) => {
            (*d).clone()
        }
        (
            F::DateMinusDate,
            [Value::Date(i32::MAX | i32::MIN), _] | [_, Value::Date(i32::MAX | i32::MIN)],
        ) => {
            return Err(DbError::postgres("22008", "cannot subtract infinite dates"));
        }
        (F::DatePlusDays, [Value::Date(d), Value::Int(n)]) => checked_date(i64::from(*d) + n)?,
        (F::DateMinusDays, [Value::Date(d), Value::Int(n)]) => checked_date(i64::from(*d) - n)?,
        (F::DateMinusDate, [Value::Date(a), Value::Date(b)]) => {
            Value::Int(i64::from(*a) - i64::from(*b))
        }
        (F::DatePlusTime, [d, Value::Time(t)]) => {
            Value::Timestamp(add_interval(timestamp_micros(d)?, (0, 0, *t))?)
        }
        (F::TimePlusInterval, [Value::Time(t), i]) => {
            Value::Time((t + interval_parts(i).2 % DAY).rem_euclid(DAY))
        }
        (F::TimeMinusInterval, [Value::Time(t), i]) => {
            Value::Time((t - interval_parts(i).2 % DAY).rem_euclid(DAY))
        }
        (F::TimeMinusTime, [Value::Time(a), Value::Time(b)]) => interval((0, 0, a - b)),
        (F::Truncate(Type::Interval), [Value::Text(field), i]) => {
            interval(truncate_interval(field, interval_parts(i))?)
        }
        (F::Truncate(ty), [Value::Text(field), t]) => {
            timestamp_like(t, truncate_in(zone_of(t), field, timestamp_micros(t)?, ty)?)
        }
        (F::Truncate(ty), [Value::Text(field), t, Value::Text(zone)]) => timestamp_like(
            t,
            truncate_in(Zone::named(zone)?, field, timestamp_micros(t)?, ty)?,
        ),
        (F::Extract(ty), [Value::Text(field), v]) => Value::Decimal(extract(field, v, ty)?),
        (F::DatePart(ty), [Value::Text(field), v]) => {
            let exact = extract(field, v, ty)?;
            Value::Float(exact.to_string().parse().unwrap_or(0.0))
        }
        (F::ToTimestamp, [Value::Float(x)]) => to_timestamp(*x)?,
        (F::MakeInterval, args) => make_interval(args)?,
        (F::MakeDate, [Value::Int(y), Value::Int(m), Value::Int(d)]) => make_date(*y, *m, *d)?,
        (F::AtTimeZone, [zone, t]) => at_time_zone(t, zone)?,
        (F::IsFinite, [Value::Interval { .. }]) => Value::Bool(true),
        (F::IsFinite, [v]) => Value::Bool(match v {
            Value::Date(d) => *d != i32::MAX && *d != i32::MIN,
            other => timestamp_micros(other)? != INFINITY && timestamp_micros(other)? != i64::MIN,
        }),
        (F::Age, [a, b]) => {
            let local = |t| timestamp_micros(t).map(|micros| zone_of(t).to_local(micros));
            datetime::age(local(a)?, local(b)?)?
        }
        (F::JustifyInterval, [a]) => {
            let (m, d, u) = interval_parts(a);
            let span = datetime::interval_span(m, d, u);
            let days = span / i128::from(DAY);
            interval((
                i32::try_from(days / 30).map_err(|_| overflow())?,
                (days % 30) as i32,
                (span % i128::from(DAY)) as i64,
            ))
        }
        (function, args) => panic!("{function:?} got {args:?}"),
    })
}

/// Implements `AT TIME ZONE`, whose zone is a name or an interval.
fn at_time_zone(time: &Value, zone: &Value) -> Result<Value, DbError> {
    let zone = match zone {
        Value::Text(name) => Zone::named(name)?,
        Value::Interval {
            months: 0,
            days: 0,
            micros,
        } if (-DAY..=DAY).contains(micros) => Zone::fixed(micros / SECOND),
        _ => return Err(DbError::unsupported("this interval as a time zone", None)),
    };
    Ok(match time {
        Value::TimestampTz(t) => Value::Timestamp(zone.to_local(*t)),
        local => Value::TimestampTz(zone.to_utc(timestamp_micros(local)?)?),
    })
}

/// Implements `date_trunc` in a time zone. Truncating to less than a day keeps the offset.
fn truncate_in(zone: Zone, field: &str, t: i64, ty: Type) -> Result<i64, DbError> {
    let local = truncate(field, zone.to_local(t), ty)?;
    match datetime::unit_name(field).as_str() {
        "microsecond" | "millisecond" | "second" | "minute" | "hour" => {
            Zone::fixed(zone.offset_at(t)).to_utc(local)
        }
        _ => zone.to_utc(local),
    }
}

/// Implements `date_trunc` for an interval. The months, the days and the time are each rounded toward
/// zero, and nothing is carried between them, so 27 hours truncated to days are zero.
fn truncate_interval(
    field: &str,
    (months, days, micros): (i32, i32, i64),
) -> Result<(i32, i32, i64), DbError> {
    let to_micros = |unit: i64| (months, days, micros - micros % unit);
    let to_months = |unit: i32| (months - months % unit, 0, 0);
    let unit_error = |code: &str, problem: &str| {
        let field = field.to_ascii_lowercase();
        DbError::postgres(
            code,
            format!("unit \"{field}\" {problem} for type interval"),
        )
    };
    let unit = datetime::unit_name(field);
    Ok(match unit.as_str() {
        "microsecond" => to_micros(1),
        "millisecond" => to_micros(1_000),
        "second" => to_micros(SECOND),
        "minute" => to_micros(60 * SECOND),
        "hour" => to_micros(3600 * SECOND),
        "day" => (months, days, 0),
        "month" => to_months(1),
        "quarter" => to_months(3),
        "year" => to_months(12),
        "decade" => to_months(120),
        "century" => to_months(1200),
        "millennium" => to_months(12_000),
        "week" => {
            let error = unit_error("0A000", "not supported");
            return Err(error.with_detail("Months usually have fractional weeks."));
        }
        // The server compares only the first ten characters of a unit.
        other => {
            return Err(match other.get(..10).unwrap_or(other) {
                "timezone" | "timezone_h" | "timezone_m" => unit_error("0A000", "not supported"),
                _ => unit_error("22023", "not recognized"),
            });
        }
    })
}

fn to_timestamp(seconds: f64) -> Result<Value, DbError> {
    if seconds.is_infinite() {
        return Ok(Value::TimestampTz(if seconds > 0.0 {
            INFINITY
        } else {
            i64::MIN
        }));
    }
    if !(-210_866_803_200.0..9.2e12).contains(&seconds) {
        return Err(DbError::postgres(
            "22008",
            format!("timestamp out of range: \"{seconds}\""),
        ));
    }
    // The server rounds from its own epoch, 2000-01-01.
    let epoch = 946_684_800.0;
    let micros = ((seconds - epoch) * 1e6).round_ties_even() as i64;
    Ok(Value::TimestampTz(micros + 946_684_800 * SECOND))
}

/// Implements `make_interval`. The arguments are years, months, weeks, days, hours and minutes
/// (integers), and seconds (float).
fn make_interval(args: &[&Value]) -> Result<Value, DbError> {
    let number = |i: usize| args.get(i).and_then(|v| v.as_int()).unwrap_or(0);
    let seconds = match args.get(6) {
        Some(Value::Float(x)) if !x.is_finite() => return Err(overflow()),
        Some(Value::Float(x)) => (x * 1e6).round_ties_even() as i64,
        _ => 0,
    };
    let months = number(0) * 12 + number(1);
    let days = number(2) * 7 + number(3);
    let micros = (number(4) * 3600 + number(5) * 60)
        .checked_mul(SECOND)
        .and_then(|micros| micros.checked_add(seconds))
        .ok_or_else(overflow)?;
    let narrow = |n: i64| i32::try_from(n).map_err(|_| overflow());
    Ok(interval((narrow(months)?, narrow(days)?, micros)))
}

fn make_date(y: i64, m: i64, d: i64) -> Result<Value, DbError> {
    let year = if y < 0 { y + 1 } else { y };
    let fits =
        y != 0 && (1..=12).contains(&m) && d >= 1 && d <= i64::from(days_in_month(year, m as u32));
    if !fits {
        return Err(DbError::postgres(
            "22008",
            format!("date field value out of range: {y}-{m:02}-{d:02}"),
        ));
    }
    checked_date(civil::days(year, m as u32, d as u32))
}

/// Builds a decimal with `scale` fractional digits.
fn scaled(value: i64, scale: u32) -> Decimal {
    Decimal::from_i128_with_scale(i128::from(value), scale)
}

/// The fields of `extract` (manual, "Date/Time Functions and Operators"). Not every type has all.
const FIELDS: &str = "century day decade dow doy epoch hour isodow isoyear julian microsecond \
    millennium millisecond minute month quarter second timezone timezone_hour timezone_minute week year";

fn extract(field: &str, value: &Value, ty: Type) -> Result<Decimal, DbError> {
    let lower = datetime::unit_name(field);
    let unknown = || {
        if FIELDS.split_whitespace().any(|known| known == lower) {
            DbError::unsupported(format!("the field {lower} of type {}", ty.name()), None)
        } else {
            DbError::postgres(
                "22023",
                format!("unit \"{lower}\" not recognized for type {}", ty.name()),
            )
        }
    };
    if let Value::Interval {
        months,
        days,
        micros,
    } = value
    {
        return extract_interval(&lower, (*months, *days, *micros)).ok_or_else(unknown);
    }
    if let Value::Time(t) = value {
        return extract_time_field(&lower, *t)
            .or_else(|| (lower == "epoch").then(|| scaled(*t, 6)))
            .ok_or_else(unknown);
    }
    if matches!(value, Value::Date(day) if *day != i32::MAX && i64::from(*day) >= INFINITY / DAY) {
        return Err(DbError::unsupported(
            "extract from a date after the year 294246",
            None,
        ));
    }
    let t = timestamp_micros(value)?;
    if t == INFINITY || t == i64::MIN {
        return Err(DbError::unsupported("extract from infinity", None));
    }
    let is_date = matches!(value, Value::Date(_));
    let zone = zone_of(value);
    let offset = zone.offset_at(t);
    let local = zone.to_local(t);
    let day = local.div_euclid(DAY);
    let (y, m, d) = civil::from_days(day);
    let whole = |n: i64| Decimal::from(n);
    Ok(match lower.as_str() {
        "epoch" if is_date => whole(day * 86_400),
        "epoch" => scaled(t, 6),
        "year" => whole(calendar_year(y)),
        "month" => whole(i64::from(m)),
        "day" => whole(i64::from(d)),
        "quarter" => whole(i64::from((m - 1) / 3 + 1)),
        "decade" => whole(y.div_euclid(10)),
        "century" => whole(calendar_year((y + 99).div_euclid(100))),
        "millennium" => whole(calendar_year((y + 999).div_euclid(1000))),
        "dow" => whole((day + 4).rem_euclid(7)),
        "isodow" => whole((day + 3).rem_euclid(7) + 1),
        "doy" => whole(day - civil::days(y, 1, 1) + 1),
        "week" | "isoyear" => {
            // An ISO week belongs to the year that contains its Thursday.
            let thursday = day - (day + 3).rem_euclid(7) + 3;
            let (year, _, _) = civil::from_days(thursday);
            if lower == "week" {
                whole((thursday - civil::days(year, 1, 1)) / 7 + 1)
            } else {
                whole(calendar_year(year))
            }
        }
        "timezone" if ty == Type::TimestampTz => whole(offset),
        "timezone_hour" if ty == Type::TimestampTz => whole(offset / 3600),
        "timezone_minute" if ty == Type::TimestampTz => whole(offset / 60 % 60),
        _ if is_date => return Err(unknown()),
        other => extract_time_field(other, local.rem_euclid(DAY)).ok_or_else(unknown)?,
    })
}

fn extract_time_field(field: &str, t: i64) -> Option<Decimal> {
    Some(match field {
        "hour" => Decimal::from(t / (3600 * SECOND)),
        "minute" => Decimal::from(t / (60 * SECOND) % 60),
        "second" => scaled(t % (60 * SECOND), 6),
        "millisecond" => scaled(t % (60 * SECOND), 3),
        "microsecond" => Decimal::from(t % (60 * SECOND)),
        _ => return None,
    })
}

fn extract_interval(field: &str, (months, days, micros): (i32, i32, i64)) -> Option<Decimal> {
    let years = i64::from(months / 12);
    Some(match field {
        "epoch" => {
            // A year counts as 365.25 days and a month as 30 days.
            let seconds = years * 31_557_600
                + i64::from(months % 12) * 30 * 86_400
                + i64::from(days) * 86_400;
            Decimal::from_i128_with_scale(
                i128::from(seconds) * i128::from(SECOND) + i128::from(micros),
                6,
            )
        }
        "year" => Decimal::from(years),
        "month" => Decimal::from(months % 12),
        "day" => Decimal::from(days),
        "quarter" => Decimal::from(months % 12 / 3 + 1),
        "decade" => Decimal::from(years / 10),
        "century" => Decimal::from(years / 100),
        "hour" => Decimal::from(micros / (3600 * SECOND)),
        "minute" => Decimal::from(micros / (60 * SECOND) % 60),
        "second" => scaled(micros % (60 * SECOND), 6),
        "millisecond" => scaled(micros % (60 * SECOND), 3),
        "microsecond" => Decimal::from(micros % (60 * SECOND)),
        _ => return None,
    })
}
