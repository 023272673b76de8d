//! Time zones in `CONVERT_TZ` and in strings (MySQL manual, "MySQL Server Time Zone Support").
//!
//! The modeled server has loaded its time zone tables. Their rules come from the copy of the IANA
//! database in `jiff`, and so do not depend on the machine.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};
use rowlock_model::value::civil;
use rowlock_model::{DbError, Dialect, Value};

use super::temporal;
use crate::value::{as_datetime, mysql_text};

const SECOND: i64 = 1_000_000;

/// The end of 32-bit Unix time, in microseconds.
const YEAR_2038: i64 = (1 << 31) * SECOND;

/// Returns the values that a `TIMESTAMP` can hold, in microseconds since 1970 UTC. `is_wide` tells
/// whether the server counts seconds without a sign, as MariaDB 11.8 does.
pub(crate) fn timestamp_range(dialect: Dialect, is_wide: bool) -> RangeInclusive<i64> {
    let first = match dialect {
        Dialect::MariaDb => 1,
        _ => SECOND,
    };
    first..=(YEAR_2038 << u8::from(is_wide)) - 1
}

/// Parses `+HH:MM` or `-HH:MM` as minutes, if the server accepts that offset as a time zone.
pub fn parse_offset(text: &str, dialect: Dialect) -> Option<i16> {
    let (hours, minutes) = text.strip_prefix(['+', '-'])?.split_once(':')?;
    let hours: u8 = hours.parse().ok()?;
    let minutes: u8 = minutes.parse().ok()?;
    let size = i16::from(hours) * 60 + i16::from(minutes);
    let offset = if text.starts_with('-') { -size } else { size };
    let range = match dialect {
        Dialect::MariaDb => -(12 * 60 + 59)..=13 * 60,
        _ => -(13 * 60 + 59)..=14 * 60,
    };
    (minutes < 60 && range.contains(&offset)).then_some(offset)
}

fn named(name: &str) -> Option<TimeZone> {
    let zone = TimeZoneDatabase::bundled().get(name).ok()?;
    zone.iana_name().is_some().then_some(zone)
}

/// Returns the offset of a named zone in minutes, if it has not changed since 1970.
pub fn constant_offset(name: &str) -> Option<i16> {
    let zone = named(name)?;
    let seconds = zone.to_offset(Timestamp::UNIX_EPOCH).seconds();
    let is_constant = zone.following(Timestamp::UNIX_EPOCH).next().is_none();
    i16::try_from(seconds / 60).ok().filter(|_| is_constant)
}

/// Returns the zone that an argument of `CONVERT_TZ` names, or `None` if the server does not know it.
fn find(name: &str, dialect: Dialect) -> Result<Option<TimeZone>, DbError> {
    if name.eq_ignore_ascii_case("SYSTEM") {
        return Ok(Some(TimeZone::fixed(Offset::UTC)));
    }
    if let Some(minutes) = parse_offset(name, dialect) {
        let offset = Offset::from_seconds(i32::from(minutes) * 60);
        return Ok(offset.ok().map(TimeZone::fixed));
    }
    // Whether these names exist depends on the operating system and on the collation of the tables.
    let lowercase = name.to_ascii_lowercase();
    let is_local = |start: &&str| lowercase.starts_with(*start);
    if ["posix", "right/", "localtime"].iter().any(is_local)
        || !name.bytes().all(|byte| byte.is_ascii_graphic())
    {
        let feature = format!("the time zone '{name}'");
        return Err(DbError::unsupported(feature, None));
    }
    Ok(named(name))
}

fn instant(micros: i64) -> Timestamp {
    Timestamp::from_second(micros.div_euclid(SECOND)).expect("the caller has checked the range")
}

fn offset_micros(offset: Offset) -> i64 {
    i64::from(offset.seconds()) * SECOND
}

/// Converts a local time to UTC. A repeated time means its first occurrence, and a skipped time
/// means the end of the gap.
fn to_utc(zone: &TimeZone, local: i64) -> i64 {
    let civil = Offset::UTC.to_datetime(instant(local));
    match zone.to_ambiguous_timestamp(civil).offset() {
        AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Fold { before: offset, .. } => {
            local - offset_micros(offset)
        }
        AmbiguousOffset::Gap { after, .. } => {
            let earlier = instant(local - offset_micros(after));
            let change = zone.following(earlier).next();
            let end = change.map_or(earlier, |change| change.timestamp());
            end.as_second() * SECOND + local.rem_euclid(SECOND)
        }
    }
}

/// Implements `CONVERT_TZ`. A fourth argument means that `TIMESTAMP` has the wide range.
pub(super) fn convert(args: &[Value], dialect: Dialect) -> Result<Value, DbError> {
    let from = find(&mysql_text(&args[1]), dialect)?;
    let to = find(&mysql_text(&args[2]), dialect)?;
    let (Some(local), Some(from), Some(to)) = (as_datetime(&args[0]), from, to) else {
        return Ok(Value::Null);
    };
    // A time outside this range is returned unchanged. MySQL's ends in the year 3001.
    let end = match dialect {
        Dialect::MySql => 32_536_771_200 * SECOND,
        _ => timestamp_range(dialect, args.len() > 3).end() + 1,
    };
    if !(-civil::DAY_MICROS..end + civil::DAY_MICROS).contains(&local) {
        return Ok(Value::Timestamp(local));
    }
    let utc = to_utc(&from, local);
    if !(SECOND..end).contains(&utc) {
        return Ok(Value::Timestamp(local));
    }
    // The tables end in 2037, and the servers differ on a local time before 1970.
    let changes_later = |zone: &TimeZone| zone.following(instant(YEAR_2038)).next().is_some();
    if (utc >= YEAR_2038 && (changes_later(&from) || changes_later(&to)))
        || (local < 0 && from.iana_name().is_some())
    {
        let feature = "a named time zone before 1970 or after 2037";
        return Err(DbError::unsupported(feature, None));
    }
    let offset = offset_micros(to.to_offset(instant(utc)));
    Ok(Value::Timestamp(utc + offset))
}

/// Splits a string such as `2024-07-01 12:00:00+01:00` into its datetime and its zone.
fn split_suffix(text: &str) -> Option<(&str, &str)> {
    let (datetime, suffix) = text.split_at(text.rfind(['+', '-', 'Z', 'z'])?);
    (datetime.contains(':') && temporal::parse_datetime(datetime).is_some())
        .then_some((datetime, suffix))
}

/// Rejects a datetime string that ends in a time zone. Depending on the context, the servers apply
/// the zone, ignore it or fail.
pub(crate) fn reject_suffix(value: &Value) -> Result<(), DbError> {
    match value.as_str().and_then(split_suffix) {
        Some(_) => Err(DbError::unsupported(
            "a date and time with a time zone in this context",
            None,
        )),
        None => Ok(()),
    }
}

/// How MySQL reads a string that it stores in a temporal column.
pub(crate) enum Suffixed {
    /// The string has no offset in the form that the server accepts.
    No,
    /// The time in UTC, in microseconds.
    Utc(i64),
    /// The offset is well-formed, but its effect is not modeled.
    Unmodeled,
}

/// Reads a string with an offset for a column with `fsp` fractional digits.
pub(crate) fn read_suffixed(text: &str, fsp: u8) -> Suffixed {
    let Some((datetime, suffix)) = split_suffix(text.trim()) else {
        return Suffixed::No;
    };
    let has_seconds = datetime.matches(':').count() == 2 && !datetime.ends_with(' ');
    if !has_seconds || suffix.len() != "+00:00".len() || suffix == "-00:00" {
        return Suffixed::No;
    }
    let local = temporal::parse_datetime(datetime);
    let (Some(local), Some(minutes)) = (local, parse_offset(suffix, Dialect::MySql)) else {
        return Suffixed::Unmodeled;
    };
    let utc = local - i64::from(minutes) * 60 * SECOND;
    // The server loses the offset when rounding carries into the seconds.
    let carries = temporal::round(local, fsp).div_euclid(SECOND) != local.div_euclid(SECOND);
    if !carries && (SECOND..YEAR_2038).contains(&utc) {
        Suffixed::Utc(utc)
    } else {
        Suffixed::Unmodeled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// MySQL 9.7 and MariaDB 10.11 and 11.8 return these values once their tables are loaded.
    #[test]
    fn named_zones_convert_as_on_the_servers() {
        let cases = [
            "2024-07-01 00:00:00, UTC, CET, 2024-07-01 02:00:00",
            "2024-07-01 00:00:00, UTC, EST, 2024-06-30 19:00:00",
            "2024-03-31 02:30:00.25, Europe/Berlin, UTC, 2024-03-31 01:00:00.25",
            "2024-03-31 02:30:00, Europe/Berlin, Europe/Berlin, 2024-03-31 03:00:00",
            "2024-10-27 02:30:00, Europe/Berlin, UTC, 2024-10-27 00:30:00",
            "2024-10-27 01:30:00, utc, europe/berlin, 2024-10-27 02:30:00",
            "2011-12-30 12:00:00, Pacific/Apia, UTC, 2011-12-30 10:00:00",
            "1970-01-01 00:00:00.5, UTC, Europe/Berlin, 1970-01-01 00:00:00.5",
            "1970-01-01 00:00:01, UTC, America/Chicago, 1969-12-31 18:00:01",
            "1970-01-01 00:30:00, Europe/Berlin, UTC, 1970-01-01 00:30:00",
            "2038-01-19 03:14:07, UTC, Europe/Berlin, 2038-01-19 04:14:07",
            "9999-12-31 00:00:00, UTC, Europe/Berlin, 9999-12-31 00:00:00",
            "2024-07-01 00:00:00, UTC, Mars/X, NULL",
            "2024-07-01 00:00:00, UTC, Etc/Unknown, NULL",
            "2024-07-01 00:00:00, +14:01, UTC, NULL",
        ];
        for case in cases {
            let parts: Vec<Value> = case.split(", ").map(Value::text).collect();
            let expected = as_datetime(&parts[3]).map_or(Value::Null, Value::Timestamp);
            for dialect in [Dialect::MySql, Dialect::MariaDb] {
                assert_eq!(convert(&parts[..3], dialect).unwrap(), expected, "{case}");
            }
        }
    }
}
