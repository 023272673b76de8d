//! Parsing and arithmetic for dates, times and intervals. Assumes `DateStyle = ISO`.

use rowlock_engine::{clock, interrupt};
use rowlock_model::value::civil;
use rowlock_model::{DbError, Value};

use super::Type;
use super::zone::{self, Zone};

/// Microseconds in a day.
pub const DAY: i64 = civil::DAY_MICROS;
const SECOND: i64 = 1_000_000;

/// The representation of `infinity` for dates and timestamps. `-infinity` is the minimum value.
pub const INFINITY: i64 = i64::MAX;

/// The valid dates, 4714-11-24 BC to 5874897-12-31, in days since 1970.
const DATES: std::ops::RangeInclusive<i64> = -2_440_588..=2_145_042_905;

/// The first day after the valid timestamps, 294277-01-01.
const TIMESTAMP_END_DAY: i64 = 106_762_940;

/// Returns the finite date that is `day` days after 1970-01-01.
///
/// # Errors
/// Returns 22008 outside the range of the type.
pub fn checked_date(day: i64) -> Result<Value, DbError> {
    if DATES.contains(&day) {
        Ok(Value::Date(day as i32))
    } else {
        Err(DbError::postgres("22008", "date out of range"))
    }
}

/// Returns the finite timestamp that is `micros` after the start of `day`.
///
/// # Errors
/// Returns 22008 outside the range of the type, or `unsupported` near its end.
pub fn checked_timestamp(day: i64, micros: i128) -> Result<i64, DbError> {
    let timestamp = i128::from(day) * i128::from(DAY) + micros;
    let day = timestamp.div_euclid(DAY.into());
    if day < i128::from(*DATES.start()) || day >= i128::from(TIMESTAMP_END_DAY) {
        clock::mark_observed();
        return Err(DbError::postgres("22008", "timestamp out of range"));
    }
    // The server counts from 2000, so its range ends 30 years later.
    i64::try_from(timestamp)
        .ok()
        .filter(|t| *t < INFINITY - DAY)
        .ok_or_else(|| DbError::unsupported("timestamps after the year 294246", None))
}

/// Returns the timestamp at the start of a date, which may be infinite.
pub(crate) fn from_date(day: i32) -> Result<i64, DbError> {
    match day {
        i32::MAX => Ok(INFINITY),
        i32::MIN => Ok(i64::MIN),
        _ if i64::from(day) >= TIMESTAMP_END_DAY => Err(DbError::postgres(
            "22008",
            "date out of range for timestamp",
        )),
        _ => {
            clock::mark_observed();
            checked_timestamp(day.into(), 0)
        }
    }
}

fn invalid(ty: Type, text: &str) -> DbError {
    DbError::postgres(
        "22007",
        format!("invalid input syntax for type {}: \"{text}\"", ty.name()),
    )
}

fn field_overflow(text: &str) -> DbError {
    DbError::postgres(
        "22008",
        format!("date/time field value out of range: \"{text}\""),
    )
}

/// The parsed components of a date/time literal.
struct Parts {
    day: Option<i64>,
    time: Option<i64>,
    zone: Option<Zone>,
}

/// Parses a `date`, `time`, `timestamp` or `timestamptz`.
///
/// # Errors
/// Returns 22007 for invalid syntax, 22008 for a field out of range, and `unsupported` for special
/// inputs that read the clock, such as `now`.
pub fn parse(text: &str, ty: Type) -> Result<Value, DbError> {
    let trimmed = text.trim();
    let lower = trimmed.to_ascii_lowercase();
    if let Some(value) = parse_special_value(&lower, ty)? {
        return Ok(value);
    }
    if matches!(ty, Type::Timestamp | Type::TimestampTz) {
        clock::mark_observed();
    }
    let parts = parse_parts(&lower, text, ty).map_err(|error| {
        // The server accepts many more formats. They have four digits, two numbers or a special word.
        let mut words = lower.split_whitespace();
        let is_plausible = lower.bytes().filter(u8::is_ascii_digit).count() >= 4
            || lower
                .split(|c: char| !c.is_ascii_digit())
                .filter(|n| !n.is_empty())
                .count()
                >= 2
            || words.any(|word| ["today", "tomorrow", "yesterday", "allballs"].contains(&word));
        if &*error.code == "22007" && is_plausible {
            DbError::unsupported(format!("the date/time format of '{text}'"), None)
        } else {
            error
        }
    })?;
    let day = |p: &Parts| p.day.ok_or_else(|| invalid(ty, text));
    let time = i128::from(parts.time.unwrap_or(0));
    let zone = parts.zone.unwrap_or_else(zone::current);
    let value = match ty {
        Type::Time => return Ok(Value::Time(parts.time.ok_or_else(|| invalid(ty, text))?)),
        Type::Date => checked_date(day(&parts)?),
        Type::Timestamp => checked_timestamp(day(&parts)?, time).map(Value::Timestamp),
        _ => checked_timestamp(day(&parts)?, time)
            .and_then(|local| zone.to_utc(local))
            .map(Value::TimestampTz),
    };
    value.map_err(|error| match &*error.code {
        "22008" => DbError::postgres("22008", format!("{}: \"{text}\"", error.message)),
        _ => error,
    })
}

fn parse_special_value(lower: &str, ty: Type) -> Result<Option<Value>, DbError> {
    let timestamp = match lower {
        "epoch" => {
            clock::mark_observed();
            0
        }
        "infinity" => INFINITY,
        "-infinity" => i64::MIN,
        "now" | "today" | "tomorrow" | "yesterday" | "allballs" => {
            return Err(DbError::unsupported(
                format!("the date/time input '{lower}'"),
                None,
            ));
        }
        _ => return Ok(None),
    };
    Ok(match ty {
        Type::Timestamp => Some(Value::Timestamp(timestamp)),
        Type::TimestampTz => Some(Value::TimestampTz(timestamp)),
        Type::Date if timestamp == 0 => Some(Value::Date(0)),
        Type::Date => Some(Value::Date(if timestamp > 0 { i32::MAX } else { i32::MIN })),
        _ => None,
    })
}

fn parse_parts(lower: &str, text: &str, ty: Type) -> Result<Parts, DbError> {
    let mut parts = Parts {
        day: None,
        time: None,
        zone: None,
    };
    let mut rest = lower;
    if let Some((day, after)) = read_date(rest) {
        parts.day = Some(day.ok_or_else(|| field_overflow(text))?);
        rest = after.strip_prefix('t').unwrap_or(after).trim_start();
    }
    if !rest.is_empty()
        && let Some((time, after)) = read_time(rest)
    {
        parts.time = Some(time.ok_or_else(|| field_overflow(text))?);
        rest = after.trim_start();
    }
    if !rest.is_empty() {
        let is_name = rest.starts_with(|c: char| c.is_ascii_alphabetic());
        let zone = match read_offset(rest) {
            Some(seconds) => Zone::fixed(seconds),
            None if is_name && rest.contains('/') && !rest.contains(' ') && parts.day.is_some() => {
                Zone::named(rest)?
            }
            // Any other word may be a part of a format that is not modeled.
            None => {
                let zone = Zone::named(rest)
                    .ok()
                    .filter(|zone| is_name && (zone.is_fixed() || parts.day.is_some()));
                zone.ok_or_else(|| invalid(ty, text))?
            }
        };
        parts.zone = Some(zone);
    }
    if parts.day.is_none() && parts.time.is_none() {
        return Err(invalid(ty, text));
    }
    Ok(parts)
}

/// Splits off the leading digits.
fn digits(s: &str) -> Option<(&str, &str)> {
    let end = s.find(|c: char| !c.is_ascii_digit()).unwrap_or(s.len());
    (end > 0).then(|| s.split_at(end))
}

/// Parses a date such as `2026-11-30`. Returns the day number (`None` if there is no such day) and
/// the remaining input.
fn read_date(s: &str) -> Option<(Option<i64>, &str)> {
    let (year, rest) = digits(s)?;
    let (month, rest) = digits(rest.strip_prefix('-')?)?;
    let (day, rest) = digits(rest.strip_prefix('-')?)?;
    if year.len() < 4 {
        return None;
    }
    let y = year.parse().ok()?;
    let m = month.parse().ok()?;
    let d = day.parse().ok()?;
    let number =
        if (1..=i64::from(i32::MAX)).contains(&y) && (1..=12).contains(&m) && (1..=31).contains(&d)
        {
            let number = civil::days(y, m, d);
            (civil::from_days(number) == (y, m, d)).then_some(number)
        } else {
            None
        };
    Some((number, rest))
}

/// Parses a time such as `12:30` or `12:30:05.25`. Returns microseconds and the remaining input.
fn read_time(s: &str) -> Option<(Option<i64>, &str)> {
    let (hour, rest) = digits(s)?;
    let (minute, mut rest) = digits(rest.strip_prefix(':')?)?;
    let mut second = 0i64;
    let mut micros = 0i64;
    if let Some(after) = rest.strip_prefix(':') {
        let (text, after) = digits(after)?;
        second = text.parse().ok()?;
        rest = after;
        if let Some(after) = rest.strip_prefix('.') {
            let (fraction, after) = digits(after).unwrap_or(("0", after));
            micros = fraction_micros(fraction);
            rest = after;
        }
    }
    let h: i64 = hour.parse().ok()?;
    let m: i64 = minute.parse().ok()?;
    let total =
        (h <= 24 && m < 60 && second <= 60).then(|| ((h * 60 + m) * 60 + second) * SECOND + micros);
    Some((total.filter(|total| *total <= DAY), rest))
}

/// Parses the fraction of a second, rounded to microseconds.
fn fraction_micros(digits: &str) -> i64 {
    let seven: i64 = format!("{digits:0<7.7}").parse().unwrap_or(0);
    (seven + 5) / 10
}

/// Parses a numeric time zone as seconds east of UTC.
fn read_offset(s: &str) -> Option<i64> {
    match s.strip_prefix(['+', '-']).map(digits)?? {
        (digits, "") if digits.len() == 4 => {
            zone::parse_offset(&format!("{}:{}", &s[..3], &s[3..]), 15)
        }
        _ => zone::parse_offset(s, 15),
    }
}

/// Returns the standard name of a unit, or the name in lowercase if it is not a known spelling. The
/// server compares only the first ten characters.
pub fn unit_name(name: &str) -> String {
    let lower = name.to_ascii_lowercase();
    let standard = match lower.get(..10).unwrap_or(&lower) {
        "us" | "usec" | "usecs" | "usecond" | "useconds" | "microsecon" => "microsecond",
        "ms" | "msec" | "msecs" | "msecond" | "mseconds" | "millisecon" => "millisecond",
        "s" | "sec" | "secs" | "seconds" => "second",
        "m" | "min" | "mins" | "minutes" => "minute",
        "h" | "hr" | "hrs" | "hours" => "hour",
        "d" | "days" => "day",
        "w" | "weeks" => "week",
        "mon" | "mons" | "months" => "month",
        "qtr" => "quarter",
        "y" | "yr" | "yrs" | "years" => "year",
        "dec" | "decs" | "decades" => "decade",
        "c" | "cent" | "centuries" => "century",
        "mil" | "mils" | "millennia" | "millennium" => "millennium",
        _ => return lower,
    };
    standard.to_owned()
}

/// Returns the months, days and microseconds in one interval unit.
fn unit(name: &str) -> Option<(i64, i64, i64)> {
    Some(match unit_name(name).as_str() {
        "microsecond" => (0, 0, 1),
        "millisecond" => (0, 0, 1_000),
        "second" => (0, 0, SECOND),
        "minute" => (0, 0, 60 * SECOND),
        "hour" => (0, 0, 3600 * SECOND),
        "day" => (0, 1, 0),
        "week" => (0, 7, 0),
        "month" => (1, 0, 0),
        "year" => (12, 0, 0),
        "decade" => (120, 0, 0),
        "century" => (1200, 0, 0),
        "millennium" => (12_000, 0, 0),
        _ => return None,
    })
}

/// An interval that is being built.
#[derive(Default)]
struct IntervalBuilder {
    months: i128,
    days: i128,
    micros: i128,
}

impl IntervalBuilder {
    /// Adds `number` of a unit. Fractional months spill into days (30 per month), and fractional
    /// days into time.
    /// Returns `None` if `number` is invalid.
    fn add(&mut self, number: &str, (months, days, micros): (i64, i64, i64)) -> Option<()> {
        number.parse::<f64>().ok()?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let sign: i32 = if whole.starts_with('-') { -1 } else { 1 };
        let whole = match whole.trim_start_matches(['+', '-']) {
            "" => 0,
            // The largest value is out of range in any unit, and small enough to add up.
            digits if digits.bytes().all(|b| b.is_ascii_digit()) => {
                digits.parse().unwrap_or(u64::MAX)
            }
            _ => return None,
        };
        let whole = i128::from(sign) * i128::from(whole);
        let fraction = f64::from(sign) * format!("0.{fraction}").parse::<f64>().ok()?;
        if micros != 0 {
            self.micros +=
                whole * i128::from(micros) + (fraction * micros as f64).round_ties_even() as i128;
        } else if days != 0 {
            self.days += whole * i128::from(days);
            self.add_days(fraction * days as f64);
        } else if months == 1 {
            self.months += whole;
            self.add_days(fraction * 30.0);
        } else {
            // Years and longer keep only whole months.
            let rest = (fraction * months as f64).round_ties_even();
            self.months += whole * i128::from(months) + rest as i128;
        }
        Some(())
    }

    fn add_days(&mut self, days: f64) {
        self.days += days.trunc() as i128;
        self.micros += (days.fract() * DAY as f64).round_ties_even() as i128;
    }

    fn finish(self, text: &str) -> Result<Value, DbError> {
        let overflow = |_| {
            DbError::postgres(
                "22015",
                format!("interval field value out of range: \"{text}\""),
            )
        };
        Ok(Value::Interval {
            months: self.months.try_into().map_err(overflow)?,
            days: self.days.try_into().map_err(overflow)?,
            micros: self.micros.try_into().map_err(overflow)?,
        })
    }
}

/// Parses an interval such as `1 day 02:00:00`, `1.5 hours` or `90 seconds ago`. A bare number has
/// the unit `field`.
///
/// # Errors
/// Returns 22007 for invalid syntax and 22015 if a field is out of range.
pub fn parse_interval(text: &str, field: &str) -> Result<Value, DbError> {
    let lower = text.trim().to_ascii_lowercase();
    if let Some(rest) = lower.strip_prefix('p') {
        let unsupported = || DbError::unsupported("this ISO 8601 interval", None);
        return parse_iso_interval(rest)
            .ok_or_else(unsupported)?
            .finish(text);
    }
    if lower.trim_start_matches(['+', '-']) == "infinity" {
        return Err(DbError::unsupported("infinite intervals", None));
    }
    let is_years_and_months = |word: &str| {
        let parts = word.trim_start_matches(['+', '-']).split_once('-');
        parts.is_some_and(|(years, months)| {
            years.parse::<u32>().is_ok() && months.parse::<u32>().is_ok()
        })
    };
    if lower.split_whitespace().any(is_years_and_months) {
        return Err(DbError::unsupported(
            "an interval in the form years-months",
            None,
        ));
    }
    let bad = || invalid(Type::Interval, text);
    let mut sum = IntervalBuilder::default();
    let mut words = split_interval(&lower).ok_or_else(bad)?;
    let ago = words.last().is_some_and(|w| w == "ago");
    if ago {
        words.pop();
    }
    if words.is_empty() {
        return Err(bad());
    }
    let mut words = words.iter().filter(|word| *word != "@").peekable();
    // The units so far, each of which may occur once.
    let mut seen = Vec::new();
    while let Some(word) = words.next() {
        let known = seen.len();
        if word.contains(':') {
            sum.micros += parse_interval_time(word).ok_or_else(bad)?;
            seen.extend(["hour", "minute", "second", "ms", "us"].map(unit));
        } else {
            let named = match words.peek() {
                // A bare number means days if a time follows, and the declared field if it comes
                // last.
                Some(next) if next.contains(':') => unit("day"),
                Some(_) => words.next().and_then(|name| unit(name)),
                None => unit(field),
            };
            named.and_then(|unit| sum.add(word, unit)).ok_or_else(bad)?;
            seen.push(named);
            if named == unit("second") && word.contains('.') {
                seen.extend(["ms", "us"].map(unit));
            }
        }
        if seen[known..]
            .iter()
            .any(|unit| seen[..known].contains(unit))
        {
            return Err(bad());
        }
    }
    // The fields below the declared one are discarded.
    match unit(field) {
        Some((0, 0, micros)) if micros > SECOND => sum.micros -= sum.micros % i128::from(micros),
        Some((0, 1, _)) => sum.micros = 0,
        Some((months @ 1.., ..)) => {
            sum.months -= sum.months % i128::from(months);
            sum.days = 0;
            sum.micros = 0;
        }
        _ => {}
    }
    if ago {
        sum = IntervalBuilder {
            months: -sum.months,
            days: -sum.days,
            micros: -sum.micros,
        };
    }
    sum.finish(text)
}

/// Parses what follows the `p` of an ISO 8601 interval with designators, such as `p1dt2.5s`.
fn parse_iso_interval(mut rest: &str) -> Option<IntervalBuilder> {
    let mut sum = IntervalBuilder::default();
    let mut in_time = false;
    loop {
        if let Some(time) = rest.strip_prefix('t') {
            rest = time;
            in_time = true;
        }
        let (number, tail) = rest.split_at(rest.find(|c: char| c.is_ascii_alphabetic())?);
        let name = match (tail.split_at(1).0, in_time) {
            ("m", false) => "month",
            (name @ ("y" | "w" | "d"), false) | (name @ ("h" | "m" | "s"), true) => name,
            _ => return None,
        };
        sum.add(number, unit(name)?)?;
        rest = &tail[1..];
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

/// Splits at whitespace and between a number and its unit.
fn split_interval(s: &str) -> Option<Vec<String>> {
    let mut words: Vec<String> = Vec::new();
    for part in s.split_whitespace() {
        let mut word = String::new();
        for c in part.chars() {
            let number = c.is_ascii_digit() || matches!(c, '.' | ':' | '+' | '-');
            let before = word.chars().last();
            let at_boundary = match before {
                Some(b) => b.is_ascii_alphabetic() == number,
                None => false,
            };
            if at_boundary {
                words.push(std::mem::take(&mut word));
            }
            if !number && !c.is_ascii_alphabetic() && c != '@' {
                return None;
            }
            word.push(c);
        }
        words.push(word);
    }
    Some(words)
}

/// Parses `[-]hh:mm[:ss[.f]]` in an interval as microseconds.
fn parse_interval_time(word: &str) -> Option<i128> {
    let (sign, rest) = match word.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, word.strip_prefix('+').unwrap_or(word)),
    };
    let mut fields = rest.split(':');
    let hours: i64 = fields.next()?.parse().ok()?;
    let minutes: i64 = fields.next()?.parse().ok()?;
    let mut micros = 0;
    if let Some(seconds) = fields.next() {
        let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
        let whole: i64 = whole.parse().ok()?;
        if !(0..60).contains(&whole) {
            return None;
        }
        micros = whole * SECOND
            + if fraction.is_empty() {
                0
            } else {
                fraction_micros(fraction)
            };
    }
    if fields.next().is_some() || minutes > 59 {
        return None;
    }
    let minutes = i128::from(hours) * 60 + i128::from(minutes);
    Some(sign * (minutes * i128::from(60 * SECOND) + i128::from(micros)))
}

/// Adds months, days and microseconds to a timestamp. The day is clamped to the end of the month.
///
/// # Errors
/// Returns 22008 on overflow.
pub fn add_interval(
    timestamp: i64,
    (months, days, micros): (i32, i32, i64),
) -> Result<i64, DbError> {
    if timestamp == INFINITY || timestamp == i64::MIN {
        return Ok(timestamp);
    }
    let mut result = timestamp;
    if months != 0 {
        // Months have different lengths.
        clock::mark_observed();
        let (y, m, d) = civil::from_days(result.div_euclid(DAY));
        let index = y * 12 + i64::from(m) - 1 + i64::from(months);
        let year = index.div_euclid(12);
        let month = index.rem_euclid(12) as u32 + 1;
        let last = days_in_month(year, month);
        let day = civil::days(year, month, d.min(last));
        result = checked_timestamp(day, result.rem_euclid(DAY).into())?;
    }
    let moved = checked_timestamp(days.into(), i128::from(result) + i128::from(micros));
    // Near the end of the range, overflow depends on absolute time.
    if !moved.as_ref().is_ok_and(|t| (0..i64::MAX / 2).contains(t)) {
        clock::mark_observed();
    }
    moved
}

/// Returns the zone in which the fields of a date or a timestamp are computed.
#[inline]
pub fn zone_of(value: &Value) -> Zone {
    match value {
        Value::TimestampTz(_) => zone::current(),
        _ => Zone::UTC,
    }
}

/// Implements `generate_series(from, to, step)` for timestamps.
///
/// # Errors
/// Returns 22008 on overflow and 22023 if the step is zero.
pub fn series(values: &[Value]) -> Result<Vec<Value>, DbError> {
    let [from, to, step] = values else {
        panic!("a timestamp series got {values:?}");
    };
    let timestamp = |v: &Value| match v {
        Value::Timestamp(t) | Value::TimestampTz(t) => Some(*t),
        _ => None,
    };
    let (Some(mut at), Some(to)) = (timestamp(from), timestamp(to)) else {
        return Ok(Vec::new());
    };
    let Value::Interval {
        months,
        days,
        micros,
    } = *step
    else {
        return Ok(Vec::new());
    };
    let forward = match interval_span(months, days, micros) {
        0 => return Err(DbError::postgres("22023", "step size cannot equal zero")),
        span => span > 0,
    };
    let mut series = Vec::new();
    let mut total = interrupt::RunningTotal::default();
    while (forward && at <= to) || (!forward && at >= to) {
        total.add(size_of::<Value>())?;
        series.push(match from {
            Value::Timestamp(_) => Value::Timestamp(at),
            _ => Value::TimestampTz(at),
        });
        at = zone_of(from).add_interval(at, (months, days, micros))?;
    }
    Ok(series)
}

/// Converts an astronomical year to the server's numbering, in which 1 BC is -1 and not 0.
pub fn calendar_year(year: i64) -> i64 {
    if year > 0 { year } else { year - 1 }
}

/// Returns the number of days in a month.
pub fn days_in_month(year: i64, month: u32) -> u32 {
    let next = if month == 12 {
        civil::days(year + 1, 1, 1)
    } else {
        civil::days(year, month + 1, 1)
    };
    (next - civil::days(year, month, 1)) as u32
}

/// Returns the length by which intervals are compared, with 30 days per month and 24 hours per day.
pub fn interval_span(months: i32, days: i32, micros: i64) -> i128 {
    (i128::from(months) * 30 + i128::from(days)) * i128::from(DAY) + i128::from(micros)
}

/// Returns the difference of two timestamps as days and time.
///
/// # Errors
/// Returns 22008 if the difference does not fit in an interval.
pub fn difference(a: i64, b: i64) -> Result<Value, DbError> {
    let micros = a
        .checked_sub(b)
        .ok_or_else(|| DbError::postgres("22008", "interval out of range"))?;
    Ok(Value::Interval {
        months: 0,
        days: (micros / DAY) as i32,
        micros: micros % DAY,
    })
}

/// Returns the difference of two timestamps in months, days and time, as `age` does. A partial month
/// has the length of the earlier timestamp's month (manual section 9.9).
///
/// # Errors
/// Returns `unsupported` if a timestamp is infinite.
pub fn age(a: i64, b: i64) -> Result<Value, DbError> {
    let (earlier, later, sign) = if a < b { (a, b, -1) } else { (b, a, 1) };
    if earlier == i64::MIN || later == INFINITY {
        return Err(DbError::unsupported(
            "the age of an infinite timestamp",
            None,
        ));
    }
    let (from_year, from_month, from_day) = civil::from_days(earlier.div_euclid(DAY));
    let (year, month, day) = civil::from_days(later.div_euclid(DAY));
    let micros = later.rem_euclid(DAY) - earlier.rem_euclid(DAY);
    let mut days = i64::from(day) - i64::from(from_day) - i64::from(micros < 0);
    let mut months = (year - from_year) * 12 + i64::from(month) - i64::from(from_month);
    if days < 0 {
        days += i64::from(days_in_month(from_year, from_month));
        months -= 1;
    }
    Ok(Value::Interval {
        months: (sign * months) as i32,
        days: (sign * days) as i32,
        micros: sign * micros.rem_euclid(DAY),
    })
}

/// Multiplies an interval by a number. Fractions spill into smaller units, as on input.
///
/// # Errors
/// Returns 22008 on overflow.
pub fn scale_interval(
    (months, days, micros): (i32, i32, i64),
    factor: f64,
) -> Result<Value, DbError> {
    let overflow = || DbError::postgres("22008", "interval out of range");
    let m = f64::from(months) * factor;
    let d = f64::from(days) * factor;
    if !m.is_finite()
        || m.abs() > f64::from(i32::MAX)
        || !d.is_finite()
        || d.abs() > f64::from(i32::MAX)
        || (micros as f64 * factor).abs() >= i64::MAX as f64
    {
        return Err(overflow());
    }
    let whole_months = m.trunc();
    let whole_days = d.trunc();
    let month_days = round_micro(m.fract() * 30.0);
    let mut seconds = (d.fract() + month_days.fract()) * 86_400.0;
    seconds = (seconds * 1e6).round_ties_even() / 1e6;
    let mut extra_days = month_days.trunc();
    if seconds.abs() >= 86_400.0 {
        extra_days += (seconds / 86_400.0).trunc();
        seconds %= 86_400.0;
    }
    Ok(Value::Interval {
        months: whole_months as i32,
        days: i32::try_from((whole_days + extra_days) as i64).map_err(|_| overflow())?,
        micros: (micros as f64 * factor + seconds * 1e6).round_ties_even() as i64,
    })
}

fn round_micro(x: f64) -> f64 {
    (x * 1e6).round_ties_even() / 1e6
}

/// Implements `date_trunc` for a timestamp.
///
/// # Errors
/// Returns 22023 for an unknown field.
pub fn truncate(field: &str, timestamp: i64, ty: Type) -> Result<i64, DbError> {
    let day = timestamp.div_euclid(DAY);
    let to = |unit: i64| timestamp.div_euclid(unit) * unit;
    let (y, m, _) = civil::from_days(day);
    let year = |y: i64| civil::days(y, 1, 1) * DAY;
    Ok(match unit_name(field).as_str() {
        _ if timestamp == INFINITY || timestamp == i64::MIN => timestamp,
        "microsecond" => timestamp,
        "millisecond" => to(1_000),
        "second" => to(SECOND),
        "minute" => to(60 * SECOND),
        "hour" => to(3600 * SECOND),
        "day" => day * DAY,
        "week" => (day - (day + 3).rem_euclid(7)) * DAY,
        "month" => civil::days(y, m, 1) * DAY,
        "quarter" => civil::days(y, (m - 1) / 3 * 3 + 1, 1) * DAY,
        "year" => year(y),
        "decade" => year(y.div_euclid(10) * 10),
        "century" => year((y - 1).div_euclid(100) * 100 + 1),
        "millennium" => year((y - 1).div_euclid(1000) * 1000 + 1),
        other => {
            return Err(DbError::postgres(
                "22023",
                format!("unit \"{other}\" not recognized for type {}", ty.name()),
            ));
        }
    })
}
