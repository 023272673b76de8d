//! Redaction of passwords in text.
//!
//! A password is recognized by its context, as in `postgres://user:password@host` or
//! `password=value`, or because its value is one of the [`Secrets`].

mod patterns;
#[cfg(test)]
mod tests;

use std::ops::Range;

/// The replacement for a secret.
pub const MASK: &str = "***";

/// The minimum length of a secret, in bytes. Masking shorter values would mangle ordinary text.
const MIN_SECRET_LEN: usize = 4;

/// The maximum number of passwords that are collected from text, which bounds the time for masking.
const MAX_COLLECTED: usize = 256;

/// Returns `text` with the passwords masked that their context identifies.
pub fn mask(text: &str) -> String {
    Secrets::none().mask(text)
}

/// A set of values to mask in messages.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secrets {
    values: Vec<Secret>,
}

/// A password, with the text that must surround it.
#[derive(Clone, PartialEq, Eq)]
struct Secret {
    text: String,
    password: Range<usize>,
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secrets({})", self.values.len())
    }
}

impl Secrets {
    /// Creates an empty set. Passwords in connection strings are still masked.
    pub fn none() -> Secrets {
        Secrets::default()
    }

    /// Adds a secret. Values shorter than four bytes are ignored.
    #[must_use]
    pub fn with(mut self, value: &str) -> Secrets {
        if value.len() >= MIN_SECRET_LEN {
            self.add("", value, "");
        }
        self
    }

    /// Adds the password of a connection string, both as written and unescaped or percent-decoded.
    /// Supports URLs (`postgresql://user:secret@host/db`) and keyword syntax
    /// (`host=h password='a b'`).
    #[must_use]
    pub fn with_connection_string(self, connection: &str) -> Secrets {
        let passwords = patterns::find(connection).into_iter();
        let values = passwords.flat_map(|range| spellings(&connection[range]));
        values.fold(self, |secrets, value| secrets.with(&value))
    }

    /// Adds the passwords in any text, such as a file. Unlike [`Secrets::with_connection_string`],
    /// it skips those that could be ordinary words or numbers, such as `postgres`. They are masked
    /// only where their context identifies them.
    #[must_use]
    pub fn with_passwords_in(mut self, text: &str) -> Secrets {
        for range in patterns::find(text) {
            self.collect(&text[range]);
        }
        self
    }

    /// Adds the passwords in the arguments of a command, like [`Secrets::with_passwords_in`]. The
    /// end of an argument is known, so its password may contain any character.
    #[must_use]
    pub fn with_arguments(mut self, arguments: &[impl AsRef<str>]) -> Secrets {
        let mut previous = "";
        for argument in arguments.iter().map(AsRef::as_ref) {
            self = self.with_passwords_in(argument);
            if let Some((before, password, after)) = patterns::in_argument(previous, argument) {
                self.add(before, password, after);
                self.collect(password);
            }
            previous = argument;
        }
        self
    }

    /// Adds the password in an environment variable, like [`Secrets::with_passwords_in`]. It is the
    /// whole value if the variable has a name such as `PGPASSWORD` or `MYSQL_PWD`.
    #[must_use]
    pub fn with_variable(mut self, name: &str, value: &str) -> Secrets {
        if patterns::is_password_name(name) {
            self.collect(value);
        }
        self.with_arguments(&[value])
    }

    fn collect(&mut self, password: &str) {
        for value in spellings(password) {
            if self.values.len() < MAX_COLLECTED && !is_ordinary(&value) {
                self.add("", &value, "");
            }
        }
    }

    fn add(&mut self, before: &str, password: &str, after: &str) {
        let secret = Secret {
            text: [before, password, after].concat(),
            password: before.len()..before.len() + password.len(),
        };
        if !password.is_empty() && !self.values.contains(&secret) {
            self.values.push(secret);
        }
    }

    /// Returns the byte ranges of the secrets in `text`, in order and without overlaps.
    pub fn find(&self, text: &str) -> Vec<Range<usize>> {
        let mut found = patterns::find(text);
        for secret in &self.values {
            let Range { start, end } = secret.password;
            let matches = text.match_indices(&secret.text);
            found.extend(matches.map(|(at, _)| at + start..at + end));
            if end - start == secret.text.len() {
                found.extend(truncated(text, &secret.text));
            }
        }
        merge(found)
    }

    /// Returns `text` with all secrets masked, including the password of any connection string in
    /// it.
    pub fn mask(&self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        let mut rest = 0;
        for range in self.find(text) {
            masked.push_str(&text[rest..range.start]);
            masked.push_str(MASK);
            rest = range.end;
        }
        masked + &text[rest..]
    }
}

/// Returns the places where `text` has the start or the end of `secret` next to an ellipsis.
fn truncated<'a>(text: &'a str, secret: &'a str) -> impl Iterator<Item = Range<usize>> + 'a {
    text.match_indices('…').flat_map(move |(at, ellipsis)| {
        let after = at + ellipsis.len();
        let lengths = || (MIN_SECRET_LEN..secret.len().min(100)).rev();
        let is_head = |n: &usize| secret.get(..*n).is_some_and(|s| text[..at].ends_with(s));
        let is_tail = |n: &usize| {
            (secret.get(secret.len() - n..)).is_some_and(|s| text[after..].starts_with(s))
        };
        let head = lengths().find(is_head).map(|n| at - n..at);
        head.into_iter()
            .chain(lengths().find(is_tail).map(|n| after..after + n))
    })
}

/// Sorts ranges, joins those that overlap, and drops empty ones.
fn merge(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let overlaps = next.start <= kept.end;
        if overlaps {
            kept.end = kept.end.max(next.end);
        }
        overlaps
    });
    ranges
}

/// Returns whether a password is likely to occur in text that has nothing to do with it.
fn is_ordinary(password: &str) -> bool {
    let is_word = password.len() <= 12
        && password.starts_with(|c: char| c.is_ascii_alphabetic())
        && password.bytes().skip(1).all(|b| b.is_ascii_lowercase());
    let is_number = password.len() <= 6 && password.bytes().all(|b| b.is_ascii_digit());
    password.len() <= MIN_SECRET_LEN || is_word || is_number
}

/// Returns a password as written, without the escapes of a quoted value, and percent-decoded.
fn spellings(written: &str) -> [String; 3] {
    let unescaped = written.replace("\\'", "'").replace("''", "'");
    [written.to_owned(), unescaped, percent_decode(written)]
}

/// Decodes percent escapes such as `%41`. Returns the input unchanged if the result is not valid
/// UTF-8.
fn percent_decode(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut i = 0;
    while i < bytes.len() {
        let hex = text.get(i + 1..i + 3).filter(|_| bytes[i] == b'%');
        match hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => {
                out.push(byte);
                i += 3;
            }
            None => {
                out.push(bytes[i]);
                i += 1;
            }
        }
    }
    String::from_utf8(out).unwrap_or_else(|_| text.to_owned())
}
