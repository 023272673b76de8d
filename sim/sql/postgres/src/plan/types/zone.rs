//! Time zones (manual, "Time Zones" and "Date/Time Support").
//!
//! The rules come from the copy of the IANA database in `jiff`, and so do not depend on the machine.

use std::cell::Cell;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Mutex, PoisonError};

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};
use rowlock_engine::clock;
use rowlock_model::{DbError, Value};

use super::datetime::{self, DAY, INFINITY, checked_timestamp};

const SECOND: i64 = 1_000_000;
const HOUR_SECONDS: i64 = 3_600;

/// The period of the Gregorian calendar, 400 years, in seconds.
const CYCLE_SECONDS: i64 = 146_097 * DAY / SECOND;

/// The modeled abbreviations, with their offsets in minutes east of UTC. In a timestamp and in
/// `AT TIME ZONE`, they take precedence over zones of the same name.
const ABBREVIATIONS: [(&str, i64); 27] = [
    ("utc", 0),
    ("uct", 0),
    ("ut", 0),
    ("gmt", 0),
    ("z", 0),
    ("zulu", 0),
    ("wet", 0),
    ("bst", 60),
    ("cet", 60),
    ("met", 60),
    ("cest", 120),
    ("eet", 120),
    ("eest", 180),
    ("jst", 540),
    ("kst", 540),
    ("aest", 600),
    ("aedt", 660),
    ("edt", -240),
    ("est", -300),
    ("cdt", -300),
    ("cst", -360),
    ("mdt", -360),
    ("mst", -420),
    ("pdt", -420),
    ("pst", -480),
    ("akst", -540),
    ("hst", -600),
];

thread_local! {
    /// Thread-local because scalar functions have no reference to the session.
    static CURRENT: Cell<Zone> = const { Cell::new(Zone::UTC) };
}

/// Returns the [selected](Zone::select) time zone, which is that of the session whose statement is being
/// bound or executed. It is UTC at any other time.
#[inline]
pub fn current() -> Zone {
    CURRENT.get()
}

/// Restores the previous time zone when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Selection(Zone);

impl Drop for Selection {
    #[inline]
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

/// A time zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Zone {
    /// The offset in seconds east of UTC, if there are no rules.
    fixed_seconds: i64,
    rules: Option<Rules>,
}

/// A zone of the database whose offset has changed. Each is interned for the lifetime of the program.
#[derive(Clone, Copy)]
struct Rules(&'static TimeZone);

impl Rules {
    fn name(self) -> &'static str {
        self.0.iana_name().unwrap_or_default()
    }
}

impl PartialEq for Rules {
    fn eq(&self, other: &Rules) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Rules {}

impl Hash for Rules {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

impl fmt::Debug for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Returns a time within the range of `jiff` to which the same rules apply.
fn representative(micros: i64) -> Timestamp {
    let seconds = micros.div_euclid(SECOND).max(-10 * CYCLE_SECONDS);
    let excess = (seconds / CYCLE_SECONDS - 10).max(0);
    Timestamp::from_second(seconds - excess * CYCLE_SECONDS)
        .expect("the time is within 4,400 years of 1970")
}

/// Parses `[+-]hh[:mm[:ss]]` as seconds. The hours are at most `max_hours`.
pub(super) fn parse_offset(text: &str, max_hours: i64) -> Option<i64> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut fields = text.strip_prefix(['+', '-']).unwrap_or(text).split(':');
    let mut seconds = 0;
    for (field, max) in [fields.next(), fields.next(), fields.next()]
        .into_iter()
        .zip([max_hours, 59, 59])
    {
        let field = field.unwrap_or("0");
        let number: i64 = field
            .parse()
            .ok()
            .filter(|_| field.bytes().all(|b| b.is_ascii_digit()))?;
        seconds = seconds * 60 + (number <= max).then_some(number)?;
    }
    fields.next().is_none().then_some(sign * seconds)
}

/// Formats an offset as `+hh[:mm[:ss]]`.
pub fn format_offset(seconds: i64) -> String {
    let sign = if seconds < 0 { '-' } else { '+' };
    let total = seconds.abs();
    match (total / HOUR_SECONDS, total / 60 % 60, total % 60) {
        (hours, 0, 0) => format!("{sign}{hours:02}"),
        (hours, minutes, 0) => format!("{sign}{hours:02}:{minutes:02}"),
        (hours, minutes, seconds) => format!("{sign}{hours:02}:{minutes:02}:{seconds:02}"),
    }
}

fn unsupported(name: &str) -> DbError {
    DbError::unsupported(format!("the time zone \"{name}\""), None)
}

/// Returns whether the server can know a zone only from the IANA database, given that it is not an
/// abbreviation. Some installations have further copies of the database, and a zone `localtime`.
fn needs_database(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    !name.contains(|c: char| c.is_ascii_digit())
        && !["posix", "right/", "localtime"]
            .iter()
            .any(|prefix| lower.starts_with(prefix))
}

impl Zone {
    /// UTC.
    pub const UTC: Zone = Zone::fixed(0);

    /// Returns the zone that is always `seconds` east of UTC.
    pub const fn fixed(seconds: i64) -> Zone {
        Zone {
            fixed_seconds: seconds,
            rules: None,
        }
    }

    /// Looks up a zone of the database, or parses a POSIX specification without daylight saving time, such
    /// as `UTC+3`. Also returns the standard spelling of the name.
    fn find(name: &str) -> Option<(String, Zone)> {
        static KEPT: Mutex<Vec<Rules>> = Mutex::new(Vec::new());
        let mut interned = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
        let rules = match interned
            .iter()
            .find(|rules| rules.name().eq_ignore_ascii_case(name))
        {
            Some(rules) => *rules,
            None if let Ok(found) = TimeZoneDatabase::bundled().get(name)
                && found.iana_name().is_some() =>
            {
                let rules = Rules(Box::leak(Box::new(found)));
                interned.push(rules);
                rules
            }
            None => {
                let offset = match name.strip_prefix('<') {
                    Some(rest) => rest.split_once('>')?.1,
                    None => name.trim_start_matches(|c: char| c.is_ascii_alphabetic()),
                };
                // POSIX counts westward.
                return Some((
                    name.to_ascii_uppercase(),
                    Zone::fixed(-parse_offset(offset, 24)?),
                ));
            }
        };
        let zone = Zone {
            fixed_seconds: 0,
            rules: Some(rules),
        };
        let zone = match rules.0.following(Timestamp::MIN).next() {
            Some(_) => zone,
            None => Zone::fixed(rules.0.to_offset(Timestamp::UNIX_EPOCH).seconds().into()),
        };
        Some((rules.name().to_owned(), zone))
    }

    /// Resolves the zone of a timestamp literal or of `AT TIME ZONE`.
    ///
    /// # Errors
    /// Returns 22023 if there is no such zone, and `unsupported` if the server may know it.
    pub fn named(name: &str) -> Result<Zone, DbError> {
        if let Some((_, minutes)) = ABBREVIATIONS
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
        {
            // Since version 18, the meaning in the session's zone takes precedence.
            if *minutes != 0 && current().has_other_meaning(name, minutes * 60) {
                return Err(unsupported(name));
            }
            return Ok(Zone::fixed(minutes * 60));
        }
        match Zone::find(name) {
            Some((_, zone)) => Ok(zone),
            None if name.contains('/') && needs_database(name) => Err(DbError::postgres(
                "22023",
                format!("time zone \"{name}\" not recognized"),
            )),
            None => Err(unsupported(name)),
        }
    }

    /// Returns whether the zone has used an abbreviation for an offset other than `seconds`.
    fn has_other_meaning(self, abbreviation: &str, seconds: i64) -> bool {
        self.rules.is_some_and(|Rules(rules)| {
            rules
                .preceding(representative(100 * 365 * DAY))
                .any(|change| {
                    change.abbreviation().eq_ignore_ascii_case(abbreviation)
                        && i64::from(change.offset().seconds()) != seconds
                })
        })
    }

    /// Resolves a value of the setting `TimeZone`. Also returns the value as `SHOW` prints it.
    ///
    /// # Errors
    /// Returns 22023 if there is no such zone, and `unsupported` if the server may know it.
    pub fn of_setting(value: &str) -> Result<(String, Zone), DbError> {
        let lower = value.to_ascii_lowercase();
        let micros = if let Some(literal) = lower.strip_prefix("interval") {
            match datetime::parse_interval(literal.trim().trim_matches('\''), "second") {
                Ok(Value::Interval {
                    months: 0,
                    days: 0,
                    micros,
                }) => micros,
                _ => return Err(unsupported(value)),
            }
        } else if let Some(hours) = value.parse::<f64>().ok().filter(|hours| hours.is_finite()) {
            (hours * (HOUR_SECONDS * SECOND) as f64) as i64
        } else {
            return Zone::find(value).ok_or_else(|| {
                if needs_database(value) {
                    DbError::postgres(
                        "22023",
                        format!("invalid value for parameter \"TimeZone\": \"{value}\""),
                    )
                } else {
                    unsupported(value)
                }
            });
        };
        if !(-DAY..=DAY).contains(&micros) {
            return Err(unsupported(value));
        }
        let seconds = micros / SECOND;
        let offset = format_offset(seconds);
        let opposite = if seconds < 0 { '+' } else { '-' };
        Ok((
            format!("<{offset}>{opposite}{}", &offset[1..]),
            Zone::fixed(seconds),
        ))
    }

    /// Makes this the [current] zone until the result is dropped.
    #[inline]
    pub fn select(self) -> Selection {
        Selection(CURRENT.replace(self))
    }

    /// Makes this the [current] zone until the innermost [`Selection`] is dropped.
    pub fn replace_selected(self) {
        CURRENT.set(self);
    }

    /// Returns whether the offset is always zero.
    #[inline]
    pub fn is_utc(self) -> bool {
        self.rules.is_none() && self.fixed_seconds == 0
    }

    /// Returns whether the offset never changes, so that every day has 24 hours.
    #[inline]
    pub fn is_fixed(self) -> bool {
        self.rules.is_none()
    }

    /// Returns the offset at a `timestamptz`, in seconds east of UTC.
    pub fn offset_at(self, micros: i64) -> i64 {
        let Some(Rules(rules)) = self.rules else {
            return self.fixed_seconds;
        };
        clock::mark_observed();
        rules.to_offset(representative(micros)).seconds().into()
    }

    /// Converts a `timestamptz` to the local time.
    pub fn to_local(self, micros: i64) -> i64 {
        match micros {
            INFINITY | i64::MIN => micros,
            _ => micros.saturating_add(self.offset_at(micros) * SECOND),
        }
    }

    /// Converts a local time to a `timestamptz`. A time that is skipped has the offset from before the
    /// change, and one that occurs twice has the offset from after it (manual, "Handling of Invalid or
    /// Ambiguous Timestamps").
    ///
    /// # Errors
    /// Returns 22008 if the result is out of range.
    pub fn to_utc(self, local: i64) -> Result<i64, DbError> {
        let seconds = match self.rules {
            _ if self.is_utc() || local == INFINITY || local == i64::MIN => return Ok(local),
            None => self.fixed_seconds,
            Some(Rules(rules)) => {
                clock::mark_observed();
                let civil = Offset::UTC.to_datetime(representative(local));
                let (AmbiguousOffset::Unambiguous { offset }
                | AmbiguousOffset::Gap { before: offset, .. }
                | AmbiguousOffset::Fold { after: offset, .. }) =
                    rules.to_ambiguous_timestamp(civil).offset();
                offset.seconds().into()
            }
        };
        checked_timestamp(0, i128::from(local) - i128::from(seconds * SECOND))
    }

    /// Adds an interval to a `timestamptz`. Months and days are added to the local time.
    ///
    /// # Errors
    /// Returns 22008 on overflow.
    pub fn add_interval(
        self,
        mut at: i64,
        (months, days, micros): (i32, i32, i64),
    ) -> Result<i64, DbError> {
        if self.is_utc() {
            return datetime::add_interval(at, (months, days, micros));
        }
        for step in [(months, 0, 0), (0, days, 0)] {
            if step != (0, 0, 0) {
                at = self.to_utc(datetime::add_interval(self.to_local(at), step)?)?;
            }
        }
        datetime::add_interval(at, (0, 0, micros))
    }
}
