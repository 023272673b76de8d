//! Finds and replaces the UUIDs and timestamps in requests and replies.
//!
//! They are recognized by their form, whether they are typed values or part of a text such as SQL
//! or JSON. A replacement keeps the notation of the original.

use std::sync::{Arc, LazyLock};

use regex::{Captures, Regex};
use rowlock_engine::database::Response;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedStatement};
use rowlock_model::value::civil;
use rowlock_model::{DbError, QueryResult, Value};

/// The number of microseconds in a second.
pub(super) const SECOND: i64 = 1_000_000;

/// A value that a program may have generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Token {
    Uuid(u128),
    /// Microseconds since 1970-01-01. A timestamp without a time zone is taken as UTC.
    Timestamp(i64),
}

/// A function that gives the replacement of each token, in the order of their occurrence.
pub(super) type Replace<'a> = &'a mut dyn FnMut(Token) -> Token;

/// Without hyphens, only the version and variant digits distinguish a UUID from a hash or a random
/// token. The last alternative consumes longer hexadecimal strings, so that no part of them matches.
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
pub(super) fn uuid_version(uuid: u128) -> Option<u8> {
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
            match original[0].contains(|c: char| c.is_ascii_uppercase()) {
                true => text.to_ascii_uppercase(),
                false => text,
            }
        }
        Token::Timestamp(utc) => {
            let local = utc + zone_offset(original);
            let (micros, of_day) = (
                local.rem_euclid(SECOND),
                local.rem_euclid(civil::DAY_MICROS),
            );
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

/// Replaces the tokens of a text for which `rewrite` returns another text.
pub(super) fn rewrite_text(text: &str, rewrite: &dyn Fn(Token) -> Option<String>) -> String {
    let replace = |found: &Captures<'_>| {
        (parse_token(found).and_then(rewrite)).unwrap_or_else(|| found[0].to_owned())
    };
    PATTERN.replace_all(text, replace).into_owned()
}

/// Data that may contain tokens.
pub(super) trait Tokens: Sized {
    /// Returns a copy in which each token is replaced by another of the same kind.
    fn map_tokens(&self, replace: Replace<'_>) -> Self;

    /// Returns the tokens in the order of their occurrence.
    fn tokens(&self) -> Vec<Token> {
        let mut tokens = Vec::new();
        self.map_tokens(&mut |token| {
            tokens.push(token);
            token
        });
        tokens
    }

    /// Returns a copy that is equal for data that differs only in its tokens.
    fn masked(&self) -> Self {
        self.map_tokens(&mut |token| match token {
            Token::Uuid(_) => Token::Uuid(0),
            Token::Timestamp(_) => Token::Timestamp(0),
        })
    }
}

impl Tokens for Arc<str> {
    fn map_tokens(&self, replace: Replace<'_>) -> Arc<str> {
        // Every token has four hexadecimal digits in a row, and most SQL does not.
        let mut runs = self.split(|c: char| !c.is_ascii_hexdigit());
        if runs.all(|run| run.len() < 4) {
            return Arc::clone(self);
        }
        let replaced = PATTERN.replace_all(self, |found: &Captures<'_>| {
            let changed =
                parse_token(found).and_then(|old| Some(replace(old)).filter(|new| *new != old));
            changed.map_or_else(|| found[0].to_owned(), |new| format_token(new, found))
        });
        match *replaced == **self {
            true => Arc::clone(self),
            false => replaced.into(),
        }
    }
}

impl<T: Tokens> Tokens for Arc<[T]> {
    fn map_tokens(&self, replace: Replace<'_>) -> Arc<[T]> {
        self.iter().map(|item| item.map_tokens(replace)).collect()
    }
}

impl Tokens for Value {
    fn map_tokens(&self, replace: Replace<'_>) -> Value {
        let mut timestamp = |micros| match replace(Token::Timestamp(micros)) {
            Token::Timestamp(new) => new,
            Token::Uuid(_) => unreachable!("a replacement has the kind of the original"),
        };
        match self {
            Value::Timestamp(micros) => Value::Timestamp(timestamp(*micros)),
            Value::TimestampTz(micros) => Value::TimestampTz(timestamp(*micros)),
            Value::Text(text) => Value::Text(text.map_tokens(replace)),
            Value::Array(items) => Value::Array(items.map_tokens(replace)),
            other => other.clone(),
        }
    }
}

impl Tokens for ClientRequest {
    fn map_tokens(&self, replace: Replace<'_>) -> ClientRequest {
        match self {
            ClientRequest::Query(sql) => ClientRequest::Query(sql.map_tokens(replace)),
            ClientRequest::Extended(statement, args) => {
                let statement = ExtendedStatement {
                    sql: statement.sql.map_tokens(replace),
                    ..statement.clone()
                };
                ClientRequest::Extended(statement, args.map_tokens(replace))
            }
        }
    }
}

fn replace_in_result(result: &mut QueryResult, replace: Replace<'_>) {
    result.rows = result.rows.map_tokens(replace);
    let mut notices = result.notices.to_vec();
    for notice in &mut notices {
        notice.message = notice.message.map_tokens(replace);
    }
    result.notices = notices.into();
}

fn replace_in_error(error: &mut DbError, replace: Replace<'_>) {
    for text in std::iter::once(&mut error.message).chain(&mut error.detail) {
        *text = text.map_tokens(replace);
    }
}

impl Tokens for ClientReply {
    fn map_tokens(&self, replace: Replace<'_>) -> ClientReply {
        let mut reply = self.clone();
        match &mut reply.response {
            Response::Exec(Ok(result)) => replace_in_result(result, replace),
            Response::Exec(Err(error)) | Response::Batch(Err(error)) => {
                replace_in_error(error, replace);
            }
            Response::Batch(Ok(batch)) => {
                for result in &mut batch.replies {
                    replace_in_result(result, replace);
                }
                if let Some(error) = &mut batch.error {
                    replace_in_error(error, replace);
                }
            }
        }
        for notification in &mut reply.report.notifications {
            notification.channel = notification.channel.map_tokens(replace);
            notification.payload = notification.payload.map_tokens(replace);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str) -> Vec<Token> {
        Arc::<str>::from(text).tokens()
    }

    #[test]
    fn notations_of_one_instant_give_one_token() {
        let instant = vec![Token::Timestamp(86_400 * SECOND + 250_000)];
        for text in [
            "'1970-01-02 00:00:00.25'",
            r#"{"at":"1970-01-02T00:00:00.250Z"}"#,
            "1970-01-02 05:30:00.250000999+05:30",
            "1970-01-01T16:00:00.25-08",
        ] {
            assert_eq!(tokens(text), instant, "{text}");
        }
    }

    #[test]
    fn hashes_are_not_uuids() {
        assert_eq!(tokens("'d41d8cd98f00b204e9800998ecf8427e'"), []);
        assert_eq!(tokens("'0123456789ab4def8123456789abcdef00'"), []);
        assert_eq!(tokens("'0123456789ab4def8123456789abcdef'").len(), 1);
    }

    #[test]
    fn replacements_keep_the_notation() {
        let text = Arc::<str>::from(
            "job_0123456789AB4DEF8123456789ABCDEF 01234567-89ab-4def-8123-456789abcdef \
             1970-01-01T02:00:00+02:00",
        );
        let replaced = text.map_tokens(&mut |token| match token {
            Token::Uuid(uuid) => Token::Uuid(uuid - 1),
            Token::Timestamp(micros) => Token::Timestamp(micros + 5),
        });
        assert_eq!(
            &*replaced,
            "job_0123456789AB4DEF8123456789ABCDEE 01234567-89ab-4def-8123-456789abcdee \
             1970-01-01T02:00:00.000005+02:00"
        );
    }
}
