//! Finds the UUIDs and timestamps in a text, such as SQL or JSON, by their form.

use std::sync::{Arc, LazyLock};

use regex::{Captures, Regex};
use rowlock_model::value::civil;

/// The number of microseconds in a second.
pub const SECOND: i64 = 1_000_000;

/// A value that a program may have generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Token {
    /// A UUID, with or without hyphens.
    Uuid(u128),
    /// Microseconds since 1970-01-01. A timestamp without a time zone is taken as UTC.
    Timestamp(i64),
}

/// A function that returns the replacement for a UUID or a timestamp. It is called for each one in
/// a text, from left to right.
pub type Replace<'a> = &'a mut dyn FnMut(Token) -> Token;

/// Matches a timestamp, a UUID with hyphens, or 32 or more hexadecimal digits.
///
/// The last alternative finds UUIDs without hyphens, which only their version and variant digits
/// distinguish from a hash or a random token. It consumes longer hexadecimal strings whole, so that
/// no part of one is mistaken for a UUID.
static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x-u)
        (?<date>\d{4}-\d\d-\d\d)(?<separator>[T\x20])(?<time>\d\d:\d\d:\d\d)(?:\.(?<fraction>\d+))?
            (?<zone>Z|[+-]\d\d(?::?\d\d)?)?
        | (?<uuid>[[:xdigit:]]{8}(?:-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12})
        | (?<hex>[[:xdigit:]]{32,})";
    Regex::new(pattern).expect("the pattern is valid")
});

fn parse_token(found: &Captures<'_>) -> Option<Token> {
    if let Some(uuid) = found.name("uuid") {
        let digits = uuid.as_str().replace('-', "");
        return u128::from_str_radix(&digits, 16).ok().map(Token::Uuid);
    }
    if let Some(hex) = found.name("hex").map(|hex| hex.as_str()) {
        let uuid = u128::from_str_radix(hex, 16).ok()?;
        let is_uuid = hex.len() == 32 && matches!(uuid_version(uuid), Some(4 | 7));
        return is_uuid.then_some(Token::Uuid(uuid));
    }
    let numbers = found["date"].split('-').chain(found["time"].split(':'));
    let numbers: Vec<u32> = numbers.filter_map(|part| part.parse().ok()).collect();
    let [year, month @ 1..=12, day @ 1..=31, hour, minute, second] = numbers[..] else {
        return None;
    };
    let fraction = found.name("fraction").map_or("", |digits| digits.as_str());
    let micros: i64 = format!("{fraction:0<6.6}").parse().ok()?;
    let seconds = i64::from((hour * 60 + minute) * 60 + second);
    let local = civil::days(year.into(), month, day) * civil::DAY_MICROS + seconds * SECOND;
    Some(Token::Timestamp(local + micros - zone_offset(found)))
}

/// Returns the version of a UUID of the variant that RFC 9562 defines.
pub fn uuid_version(uuid: u128) -> Option<u8> {
    ((uuid >> 62) & 0b11 == 0b10).then_some((uuid >> 76) as u8 & 0xf)
}

/// Returns the offset of a timestamp's time zone from UTC, in microseconds.
fn zone_offset(found: &Captures<'_>) -> i64 {
    let zone = found.name("zone").map_or("", |zone| zone.as_str());
    let digits: String = zone.chars().filter(char::is_ascii_digit).collect();
    let number: i64 = format!("{digits:0<4}").parse().unwrap_or(0);
    let offset = (number / 100 * 60 + number % 100) * 60 * SECOND;
    if zone.starts_with('-') {
        -offset
    } else {
        offset
    }
}

/// Writes `token` in the notation of the text that it replaces.
fn format_token(token: Token, original: &Captures<'_>) -> String {
    match token {
        Token::Uuid(uuid) => {
            let mut text = format!("{uuid:032x}");
            if original.name("uuid").is_some() {
                for at in [20, 16, 12, 8] {
                    text.insert(at, '-');
                }
            }
            if original[0].contains(|c: char| c.is_ascii_uppercase()) {
                text.to_ascii_uppercase()
            } else {
                text
            }
        }
        Token::Timestamp(utc) => {
            let local = utc + zone_offset(original);
            let micros = local.rem_euclid(SECOND);
            let of_day = local.rem_euclid(civil::DAY_MICROS);
            format!(
                "{}{}{}.{micros:06}{}",
                civil::date(local.div_euclid(civil::DAY_MICROS)),
                &original["separator"],
                civil::time(of_day - micros),
                original.name("zone").map_or("", |zone| zone.as_str()),
            )
        }
    }
}

/// Replaces each UUID or timestamp in `text` by the string that `rewrite` returns for it. Those for
/// which it returns `None` stay as they are.
pub fn rewrite_text(text: &str, rewrite: &dyn Fn(Token) -> Option<String>) -> String {
    let replace = |found: &Captures<'_>| {
        parse_token(found)
            .and_then(rewrite)
            .unwrap_or_else(|| found[0].to_owned())
    };
    PATTERN.replace_all(text, replace).into_owned()
}

/// Replaces each UUID or timestamp in `text` by the one that `replace` returns, which must be of
/// the same kind. The new value is written in the notation of the old one, for example with the
/// same time zone.
pub fn replace_in_text(text: &Arc<str>, replace: Replace<'_>) -> Arc<str> {
    // This is a fast path. Every UUID or timestamp has four hexadecimal digits in a row, and most
    // SQL does not.
    let mut runs = text.split(|c: char| !c.is_ascii_hexdigit());
    if runs.all(|run| run.len() < 4) {
        return Arc::clone(text);
    }
    let replaced = PATTERN.replace_all(text, |found: &Captures<'_>| {
        let changed =
            parse_token(found).and_then(|old| Some(replace(old)).filter(|new| *new != old));
        changed.map_or_else(|| found[0].to_owned(), |new| format_token(new, found))
    });
    if *replaced == **text {
        Arc::clone(text)
    } else {
        replaced.into()
    }
}

/// Returns whether a word consists of 32 hexadecimal digits, like a UUID without hyphens, whatever
/// its version. MD5 hashes and many random tokens have this form too, and one in 32 of them has the
/// version and variant bits of a real UUID by chance.
pub(crate) fn has_uuid_form(word: &str) -> bool {
    word.len() == 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Splits a text at its UUIDs and timestamps. Each element is a piece of ordinary text, with the
/// UUID or timestamp that follows it, if any.
///
/// Any other string of [32 hexadecimal digits](has_uuid_form), such as an MD5 hash, becomes a piece
/// of its own. The text is thus split at the same positions whether or not the hash happens to look
/// like a valid UUID.
pub(crate) fn split(text: &str) -> Vec<(&str, Option<Token>)> {
    let mut parts = Vec::new();
    let mut start = 0;
    for found in PATTERN.captures_iter(text) {
        let whole = found.get(0).expect("every match has group 0");
        let before = &text[start..whole.start()];
        match parse_token(&found) {
            Some(token) => parts.push((before, Some(token))),
            None if has_uuid_form(whole.as_str()) => {
                parts.extend([(before, None), (whole.as_str(), None)]);
            }
            None => continue,
        }
        start = whole.end();
    }
    parts.push((&text[start..], None));
    parts
}
