//! The English names of months and weekdays.

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

const DAYS: [&str; 7] = [
    "Sunday",
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
];

/// Returns the name of a month, where 1 is January.
///
/// # Panics
/// Panics if `month` is not between 1 and 12.
pub fn month_name(month: u32) -> &'static str {
    MONTHS[month as usize - 1]
}

/// Returns the name of the weekday of a date, given in days since 1970-01-01.
pub fn weekday_name(days: i64) -> &'static str {
    // 1970-01-01 was a Thursday.
    DAYS[(days + 4).rem_euclid(7) as usize]
}
