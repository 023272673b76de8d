//! `to_char` for timestamps (manual, 9.8), with the numeric and name template patterns.

use rowlock_engine::{calendar, clock};
use rowlock_model::value::civil;
use rowlock_model::{DbError, Value};

use crate::plan::types::datetime::{DAY, INFINITY, calendar_year, zone_of};

/// The modeled patterns. A pattern appears before any pattern that is a prefix of it.
const PATTERNS: [&str; 24] = [
    "YYYY", "HH24", "HH12", "Month", "MONTH", "month", "DDD", "Mon", "MON", "mon", "Day", "DAY",
    "day", "Dy", "DY", "dy", "HH", "MM", "MI", "SSSSS", "SSSS", "SS", "MS", "US",
];

/// Implements `to_char(timestamp, pattern)`. A `timestamptz` is formatted in the time zone of
/// the session.
///
/// # Errors
/// Returns `unsupported` for a pattern that is not modeled.
pub(super) fn to_char(value: &Value, pattern: &str) -> Result<Value, DbError> {
    let (Value::Timestamp(timestamp) | Value::TimestampTz(timestamp)) = value else {
        panic!("to_char got {value:?}");
    };
    if pattern.is_empty() || *timestamp == INFINITY || *timestamp == i64::MIN {
        return Ok(Value::Null);
    }
    clock::mark_observed();
    let timestamp = zone_of(value).to_local(*timestamp);
    let mut output = String::new();
    let mut rest = pattern;
    while let Some(c) = rest.chars().next() {
        if let Some(quoted) = rest.strip_prefix('"') {
            let end = quoted.find('"').unwrap_or(quoted.len());
            if quoted[..end].contains('\\') {
                return Err(DbError::unsupported("to_char with a backslash", None));
            }
            output.push_str(&quoted[..end]);
            rest = quoted.get(end + 1..).unwrap_or("");
            continue;
        }
        if !c.is_ascii_alphanumeric() && c != '\\' {
            output.push(c);
            rest = &rest[c.len_utf8()..];
            continue;
        }
        let found = PATTERNS.iter().find(|p| rest.starts_with(**p));
        // `AM` and `PM` both print the actual meridiem. `DD` followed by a suffix (`DDth`) is
        // rejected below.
        let (length, text) = match found {
            Some(found) => (found.len(), format_field(found, timestamp)),
            None if rest.starts_with("AM") || rest.starts_with("PM") => {
                let half = if timestamp.rem_euclid(DAY) < DAY / 2 {
                    "AM"
                } else {
                    "PM"
                };
                (2, half.to_owned())
            }
            None if rest.starts_with("DD") => (
                2,
                format!("{:02}", civil::from_days(epoch_day(timestamp)).2),
            ),
            None => {
                let feature = format!("to_char with {rest}");
                return Err(DbError::unsupported(feature, None));
            }
        };
        rest = &rest[length..];
        if ["th", "TH", "SP", "FM", "FX"]
            .iter()
            .any(|s| rest.starts_with(s))
        {
            return Err(DbError::unsupported("this suffix of to_char", None));
        }
        output.push_str(&text);
    }
    Ok(Value::text(output))
}

/// Returns the number of days since 1970-01-01.
fn epoch_day(timestamp: i64) -> i64 {
    timestamp.div_euclid(DAY)
}

fn format_field(pattern: &str, timestamp: i64) -> String {
    let (year, month, _) = civil::from_days(epoch_day(timestamp));
    let micros = timestamp.rem_euclid(DAY);
    let seconds = micros / 1_000_000;
    let hour = seconds / 3600;
    let fraction = micros % 1_000_000;
    let month_name = calendar::month_name(month);
    let day_name = calendar::weekday_name(epoch_day(timestamp));
    match pattern {
        "YYYY" => format!("{:04}", calendar_year(year).abs()),
        "MM" => format!("{month:02}"),
        "DDD" => {
            let before = (1..month).map(|m| i64::from(days_in(year, m))).sum::<i64>();
            format!(
                "{:03}",
                before + i64::from(civil::from_days(epoch_day(timestamp)).2)
            )
        }
        "HH24" => format!("{hour:02}"),
        "HH12" | "HH" => format!("{:02}", (hour + 11) % 12 + 1),
        "MI" => format!("{:02}", seconds / 60 % 60),
        "SSSS" | "SSSSS" => seconds.to_string(),
        "SS" => format!("{:02}", seconds % 60),
        "MS" => format!("{:03}", fraction / 1000),
        "US" => format!("{fraction:06}"),
        "Month" => format!("{month_name:9}"),
        "MONTH" => format!("{:9}", month_name.to_uppercase()),
        "month" => format!("{:9}", month_name.to_lowercase()),
        "Mon" => month_name[..3].to_owned(),
        "MON" => month_name[..3].to_uppercase(),
        "mon" => month_name[..3].to_lowercase(),
        "Day" => format!("{day_name:9}"),
        "DAY" => format!("{:9}", day_name.to_uppercase()),
        "day" => format!("{:9}", day_name.to_lowercase()),
        "Dy" => day_name[..3].to_owned(),
        "DY" => day_name[..3].to_uppercase(),
        "dy" => day_name[..3].to_lowercase(),
        other => panic!("{other} is not a pattern of to_char"),
    }
}

fn days_in(year: i64, month: u32) -> u32 {
    crate::plan::types::datetime::days_in_month(year, month)
}
