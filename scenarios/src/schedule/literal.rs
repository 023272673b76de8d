//! Reads and writes the literals of schedule files. The encoding is lossless, and human-readable
//! where possible.

use std::fmt::Write as _;
use std::sync::Arc;

use rowlock_model::Value;
use rowlock_model::value::civil;
use rust_decimal::Decimal;

use super::verb;

/// Encloses text in single quotes, doubling quotes and escaping control characters and backslashes.
pub(super) fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('\'');
    for c in text.chars() {
        match c {
            '\'' => quoted.push_str("''"),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            c if is_unprintable(c) => {
                let _ = write!(quoted, "\\u{{{:x}}}", u32::from(c));
            }
            c => quoted.push(c),
        }
    }
    quoted.push('\'');
    quoted
}

/// Returns whether an editor or terminal would not display `c` faithfully.
pub(super) fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}')
}

/// Formats a name, quoting it unless it is a plain word.
pub(super) fn word(name: &str) -> String {
    if is_plain(name) {
        name.to_owned()
    } else {
        quote(name)
    }
}

pub(super) fn is_plain(name: &str) -> bool {
    !name.is_empty()
        && name.chars().all(is_plain_char)
        && !name.starts_with(['+', '-'])
        && !verb::ALL.contains(&name)
}

pub(super) fn is_plain_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-./+".contains(c)
}

/// Formats a value in a form that identifies its type.
pub(super) fn write(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Bool(b) => b.to_string(),
        Value::Int(i) => i.to_string(),
        Value::Float(x) if x.is_finite() => format!("float {x:?}"),
        Value::Float(x) => format!("float bits {}", x.to_bits()),
        Value::Decimal(d) => format!("decimal {d}"),
        Value::Text(text) => quote(text),
        Value::Bytes(bytes) => format!("bytes x{}", hex::encode(bytes)),
        Value::Date(days) if has_four_digit_year(i64::from(*days)) => {
            format!("date {}", civil::date(i64::from(*days)))
        }
        Value::Date(days) => format!("date day {days}"),
        Value::Time(micros) if (0..civil::DAY_MICROS).contains(micros) => {
            format!("time {}", civil::time(*micros))
        }
        Value::Time(micros) => format!("time us {micros}"),
        Value::Timestamp(micros) => format!("timestamp {}", format_timestamp(*micros)),
        Value::TimestampTz(micros) => format!("timestamptz {}", format_timestamp(*micros)),
        Value::Interval {
            months,
            days,
            micros,
        } => format!("interval {months} mon {days} day {micros} us"),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(write).collect();
            format!("[{}]", items.join(", "))
        }
    }
}

/// Returns whether a day, counted from 1970-01-01, falls in the years 1 to 9999.
fn has_four_digit_year(day: i64) -> bool {
    (1..=9999).contains(&civil::from_days(day).0)
}

fn format_timestamp(micros: i64) -> String {
    if has_four_digit_year(micros.div_euclid(civil::DAY_MICROS)) {
        civil::timestamp(micros)
    } else {
        format!("us {micros}")
    }
}

/// A parser for the literals in one line of a schedule file.
pub(super) struct Cursor<'a> {
    pub(super) line: &'a str,
    pub(super) at: usize,
    /// The number of arrays that are open.
    depth: usize,
}

/// The maximum nesting depth of an array.
const DEPTH_MAX: usize = 64;

/// A parse error message for the current cursor position.
pub(super) type ParseMessage = String;

impl<'a> Cursor<'a> {
    pub(super) fn new(line: &'a str) -> Cursor<'a> {
        Cursor {
            line,
            at: 0,
            depth: 0,
        }
    }

    pub(super) fn rest(&self) -> &'a str {
        &self.line[self.at..]
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.rest().is_empty()
    }

    pub(super) fn skip_spaces(&mut self) {
        self.at = self.line.len() - self.rest().trim_start_matches(' ').len();
    }

    /// Consumes `text` if it comes next, and returns whether it did.
    pub(super) fn take(&mut self, text: &str) -> bool {
        let found = self.rest().starts_with(text);
        if found {
            self.at += text.len();
        }
        found
    }

    /// Consumes the next plain word if it equals `word`, and returns whether it did.
    pub(super) fn take_word(&mut self, word: &str) -> bool {
        let found = self.peek_plain() == word;
        if found {
            self.at += word.len();
        }
        found
    }

    /// Returns the next plain word without consuming it, or an empty string if there is none.
    pub(super) fn peek_plain(&self) -> &'a str {
        let rest = self.rest();
        let length = rest.find(|c| !is_plain_char(c)).unwrap_or(rest.len());
        &rest[..length]
    }

    pub(super) fn plain(&mut self) -> &'a str {
        let word = self.peek_plain();
        self.at += word.len();
        word
    }

    /// Parses a plain or quoted name.
    pub(super) fn word(&mut self) -> Result<Arc<str>, ParseMessage> {
        if self.rest().starts_with('\'') {
            return self.quoted().map(Into::into);
        }
        match self.plain() {
            "" => Err("expected a name".into()),
            word => Ok(word.into()),
        }
    }

    pub(super) fn quoted(&mut self) -> Result<String, ParseMessage> {
        if !self.take("'") {
            return Err("expected a string in single quotes".into());
        }
        let mut text = String::new();
        loop {
            let Some(c) = self.rest().chars().next() else {
                return Err("unterminated quoted string".into());
            };
            self.at += c.len_utf8();
            match c {
                '\'' if self.take("'") => text.push('\''),
                '\'' => return Ok(text),
                '\\' => text.push(self.escape()?),
                c => text.push(c),
            }
        }
    }

    fn escape(&mut self) -> Result<char, ParseMessage> {
        let simple = [("\\", '\\'), ("n", '\n'), ("r", '\r'), ("t", '\t')];
        for (code, c) in simple {
            if self.take(code) {
                return Ok(c);
            }
        }
        let invalid = || "expected \\\\, \\n, \\r, \\t or \\u{...}".to_owned();
        if !self.take("u{") {
            return Err(invalid());
        }
        let length = self.rest().find('}').ok_or_else(invalid)?;
        let code = u32::from_str_radix(&self.rest()[..length], 16).ok();
        let c = code.and_then(char::from_u32).ok_or_else(invalid)?;
        self.at += length + 1;
        Ok(c)
    }

    pub(super) fn number<T: std::str::FromStr>(&mut self) -> Result<T, ParseMessage> {
        let start = self.at;
        self.plain().parse().map_err(|_| {
            self.at = start;
            "expected a number within the valid range".into()
        })
    }

    /// Parses comma-separated values up to and including `close`, or to the end of the line if it
    /// is `None`.
    pub(super) fn values(&mut self, close: Option<&str>) -> Result<Vec<Value>, ParseMessage> {
        let mut values = Vec::new();
        let ended = |cursor: &mut Self| match close {
            Some(close) => cursor.take(close),
            None => cursor.is_at_end(),
        };
        if ended(self) {
            return Ok(values);
        }
        loop {
            values.push(self.value()?);
            if ended(self) {
                return Ok(values);
            }
            if !self.take(", ") {
                return Err("expected `, ` or the end of the values".into());
            }
        }
    }

    pub(super) fn value(&mut self) -> Result<Value, ParseMessage> {
        if self.rest().starts_with('\'') {
            return self.quoted().map(Value::text);
        }
        if self.take("[") {
            if self.depth == DEPTH_MAX {
                return Err("the array is nested too deeply".into());
            }
            self.depth += 1;
            let items = self.values(Some("]"));
            self.depth -= 1;
            return Ok(Value::Array(items?.into()));
        }
        let start = self.at;
        let word = self.plain();
        let value = match word {
            "NULL" => Some(Value::Null),
            "true" => Some(Value::Bool(true)),
            "false" => Some(Value::Bool(false)),
            "" => None,
            _ => match word.parse() {
                Ok(int) => Some(Value::Int(int)),
                Err(_) => return self.typed(word, start),
            },
        };
        value.ok_or_else(|| "expected a value".into())
    }

    /// Parses a value that is prefixed with the type name `kind`.
    fn typed(&mut self, kind: &str, start: usize) -> Result<Value, ParseMessage> {
        if !self.take(" ") {
            self.at = start;
            return Err("expected a value".into());
        }
        Ok(match kind {
            "float" if self.take("bits ") => Value::Float(f64::from_bits(self.number()?)),
            "float" => Value::Float(self.number()?),
            "decimal" => Value::Decimal(self.number::<Decimal>()?),
            "bytes" => Value::Bytes(self.bytes()?.into()),
            "date" if self.take("day ") => Value::Date(self.number()?),
            "date" => Value::Date(self.date()? as i32),
            "time" if self.take("us ") => Value::Time(self.number()?),
            "time" => Value::Time(self.time()?),
            "timestamp" => Value::Timestamp(self.timestamp()?),
            "timestamptz" => Value::TimestampTz(self.timestamp()?),
            "interval" => {
                let months = self.number()?;
                let days = self.after(" mon ", Self::number)?;
                let micros = self.after(" day ", Self::number)?;
                self.after(" us", |_| Ok(()))?;
                Value::Interval {
                    months,
                    days,
                    micros,
                }
            }
            _ => {
                self.at = start;
                return Err(format!("unknown value type `{kind}`"));
            }
        })
    }

    fn after<T>(
        &mut self,
        text: &str,
        read: impl FnOnce(&mut Self) -> Result<T, ParseMessage>,
    ) -> Result<T, ParseMessage> {
        if self.take(text) {
            read(self)
        } else {
            Err(format!("expected `{}`", text.trim()))
        }
    }

    fn bytes(&mut self) -> Result<Vec<u8>, ParseMessage> {
        let invalid = "expected `x` and pairs of hexadecimal digits";
        let hex = self.peek_plain().strip_prefix('x').ok_or(invalid)?;
        let byte = |pair: &[u8]| {
            let pair = std::str::from_utf8(pair)
                .ok()
                .filter(|pair| pair.len() == 2)?;
            u8::from_str_radix(pair, 16).ok()
        };
        let bytes: Option<Vec<u8>> = hex.as_bytes().chunks(2).map(byte).collect();
        self.at += hex.len() + 1;
        bytes.ok_or_else(|| invalid.into())
    }

    /// Parses a number with exactly `count` digits.
    fn digits(&mut self, count: usize) -> Result<i64, ParseMessage> {
        let digits = self.rest().get(..count);
        let digits = digits.filter(|d| d.bytes().all(|b| b.is_ascii_digit()));
        let digits = digits.ok_or_else(|| format!("expected {count} digits"))?;
        self.at += count;
        digits.parse().map_err(|_| "expected digits".into())
    }

    /// Parses a valid date and returns the days since 1970-01-01.
    fn date(&mut self) -> Result<i64, ParseMessage> {
        let start = self.at;
        let year = self.digits(4)?;
        let month = self.after("-", |c| c.digits(2))? as u32;
        let day = self.after("-", |c| c.digits(2))? as u32;
        let days = civil::days(year, month, day);
        if civil::from_days(days) != (year, month, day) {
            self.at = start;
            return Err("invalid date".into());
        }
        Ok(days)
    }

    /// Parses a time of day and returns the microseconds since midnight.
    fn time(&mut self) -> Result<i64, ParseMessage> {
        let start = self.at;
        let hour = self.digits(2)?;
        let minute = self.after(":", |c| c.digits(2))?;
        let second = self.after(":", |c| c.digits(2))?;
        if hour > 23 || minute > 59 || second > 59 {
            self.at = start;
            return Err("invalid time of day".into());
        }
        let mut micros = 0;
        if self.take(".") {
            let rest = self.rest();
            let length = rest
                .find(|c: char| !c.is_ascii_digit())
                .unwrap_or(rest.len());
            if !(1..=6).contains(&length) {
                return Err("expected 1 to 6 digits".into());
            }
            micros = self.digits(length)? * 10_i64.pow(6 - length as u32);
        }
        Ok(((hour * 60 + minute) * 60 + second) * 1_000_000 + micros)
    }

    fn timestamp(&mut self) -> Result<i64, ParseMessage> {
        if self.take("us ") {
            return self.number();
        }
        let days = self.date()?;
        let time = self.after(" ", Self::time)?;
        Ok(days * civil::DAY_MICROS + time)
    }
}
