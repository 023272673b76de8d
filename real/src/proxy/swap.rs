//! Makes the database see other values than a program does.
//!
//! A [`Swap`] exchanges each of its values with a substitute, in the strings that a program sends
//! and in the rows that it gets back. For example, the program sends and receives
//! `ann@example.com`, while the database stores `ano@example.com`. A copy of a recorded request can
//! thus act as a second user. The rest of the proxy sees the same values as the database, so a
//! report agrees with the stored rows.
//!
//! A substitute has the same length as its value, so no protocol message changes its length, and no
//! column overflows. Error messages are passed on unchanged, because programs recognize errors by
//! their text.

use std::ops::Range;
use std::sync::Arc;

use mysql_common::io::BufMutExt;
use rowlock_model::{Dialect, Value, sql_text};

use super::request::format_of;
use crate::postgres::decode::{self, Format};
use crate::postgres::message::Reader;
use crate::postgres::types::TypeNames;

/// The classes of characters for building a substitute of a value. A character is replaced only by
/// another one of its class, so a digit remains a digit, and a hexadecimal digit remains
/// hexadecimal.
const ALPHABETS: [&[u8]; 3] = [b"0123456789", b"abcdef", b"ghijklmnopqrstuvwxyz"];

/// The OID of PostgreSQL's type `uuid`. It needs special handling, because its binary format is 16
/// raw bytes instead of text.
const UUID: u32 = 2950;

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || !byte.is_ascii()
}

/// Returns the positions of the letters and digits of a text, without those of `\n`, `\r` and `\t`.
fn word_positions(text: &[u8]) -> Vec<usize> {
    let is_escape = |at: usize| at > 0 && text[at - 1] == b'\\' && b"nrt".contains(&text[at]);
    let positions = (0..text.len()).filter(|&at| is_word_byte(text[at]) && !is_escape(at));
    positions.collect()
}

/// The letters and digits of a value. They are recognized as whole words, in any case and with any
/// punctuation between them, so `Jane's Key` is also found in `'JANE''S KEY'` and in the slug `janes-key`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Phrase(Vec<u8>);

impl Phrase {
    /// Extracts the letters and digits of `value` in lowercase, so that `Jane's Key` becomes
    /// `janeskey`.
    pub fn of(value: &str) -> Phrase {
        let bytes = value.as_bytes();
        let positions = word_positions(bytes).into_iter();
        Phrase(positions.map(|at| bytes[at].to_ascii_lowercase()).collect())
    }

    /// Returns whether `text` contains this phrase as whole words, ignoring case and punctuation.
    pub fn is_in(&self, text: &str) -> bool {
        let bytes = text.as_bytes();
        let positions = word_positions(bytes);
        self.occurrences(bytes, &positions).next().is_some()
    }

    /// Finds the occurrences of this phrase in `text`, and returns the byte offsets of the letters
    /// and digits of each occurrence. `positions` must be the [`word_positions`] of `text`.
    fn occurrences<'a>(
        &self,
        text: &[u8],
        positions: &'a [usize],
    ) -> impl Iterator<Item = &'a [usize]> {
        let length = self.0.len();
        let is_joined = move |next: usize| {
            0 < next && next < positions.len() && positions[next - 1] + 1 == positions[next]
        };
        let windows = positions.windows(length.max(1)).enumerate();
        windows.filter_map(move |(start, window)| {
            let characters = window.iter().map(|&at| text[at].to_ascii_lowercase());
            let is_whole = !is_joined(start) && !is_joined(start + length);
            (is_whole && characters.eq(self.0.iter().copied())).then_some(window)
        })
    }
}

/// A value that a program sends, and the substitute that the database sees in its place. The two
/// have the same length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Substitution {
    /// The letters and digits of the value, followed by those of the substitute.
    phrases: [Phrase; 2],
    matching: Matching,
}

/// How a [`Substitution`] finds and exchanges its two values.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Matching {
    /// The values are matched as whole words, ignoring case and punctuation. The value and its
    /// substitute differ only in the letter or digit with this index.
    Phrase(usize),
    /// The value and its substitute are matched as exactly these two strings, even inside a longer
    /// word.
    Exact([String; 2]),
}

impl Substitution {
    /// Returns the substitution of one random value, such as a token, by another. Both are recognized only in
    /// this spelling. Returns `None` unless they have the same length and are not empty.
    pub fn exact(value: &str, substitute: &str) -> Option<Substitution> {
        (value.len() == substitute.len() && !value.is_empty()).then(|| Substitution {
            phrases: [value, substitute].map(Phrase::of),
            matching: Matching::Exact([value, substitute].map(str::to_owned)),
        })
    }

    /// Returns the possible substitutions for a value. Each replaces the last letter or digit of
    /// the value with a different one, so `ann` may become `ano`. In an email address, it replaces
    /// the last one before the `@`, because the application may treat some domains specially.
    pub fn candidates(value: &str) -> Vec<Substitution> {
        let phrase = Phrase::of(value);
        let local = value.split('@').find(|part| !part.is_empty());
        let local = Phrase::of(local.unwrap_or_default());
        let Some(index) = local.0.iter().rposition(u8::is_ascii) else {
            return Vec::new();
        };
        let following = |alphabet: &&'static [u8]| {
            let at = alphabet.iter().position(|&byte| byte == phrase.0[index])?;
            Some(alphabet[at + 1..].iter().chain(&alphabet[..at]))
        };
        let substitution = |&character: &u8| {
            let mut substitute = phrase.clone();
            substitute.0[index] = character;
            let phrases = [phrase.clone(), substitute];
            Substitution {
                phrases,
                matching: Matching::Phrase(index),
            }
        };
        let characters = ALPHABETS.iter().find_map(following).into_iter().flatten();
        characters.map(substitution).collect()
    }

    /// Returns the letters and digits of the substitute, in the form in which they can be searched
    /// for in a text.
    pub fn substitute(&self) -> &Phrase {
        &self.phrases[1]
    }

    /// Replaces the value with its substitute in `text`, and also the substitute with the value.
    ///
    /// Both directions are needed. A row that another process has written may contain the original
    /// value. This program must see a different value there, or it would mistake that row for its
    /// own.
    fn exchange(&self, text: &mut [u8]) {
        match &self.matching {
            Matching::Phrase(index) => self.exchange_phrases(text, *index),
            Matching::Exact([value, substitute]) => {
                exchange_bytes(text, value.as_bytes(), substitute.as_bytes())
            }
        }
    }

    fn exchange_phrases(&self, text: &mut [u8], index: usize) {
        let positions = word_positions(text);
        let [value, substitute] = &self.phrases;
        let mut changes = Vec::new();
        for (old, new) in [(value, substitute), (substitute, value)] {
            let found = old.occurrences(text, &positions);
            changes.extend(found.map(|word| (word[index], new.0[index])));
        }
        for (at, character) in changes {
            text[at] = if text[at].is_ascii_uppercase() {
                character.to_ascii_uppercase()
            } else {
                character
            };
        }
    }
}

/// Exchanges two strings of the same length wherever they occur in a text.
fn exchange_bytes(text: &mut [u8], first: &[u8], second: &[u8]) {
    let mut at = 0;
    while let Some(part) = text.get_mut(at..at + first.len()) {
        if part == first || part == second {
            part.copy_from_slice(if part == first { second } else { first });
            at += first.len();
        } else {
            at += 1;
        }
    }
}

/// The direction in which a string passes through the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    ToServer,
    ToClient,
}

/// The substitutions that the proxy applies to the traffic of one process, so that the database
/// sees other strings than the program does. For example, the program sends and receives
/// `ann@example.com`, while the database stores `ano@example.com`. The default value changes
/// nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Swap(Arc<[Substitution]>);

impl FromIterator<Substitution> for Swap {
    fn from_iter<T: IntoIterator<Item = Substitution>>(substitutions: T) -> Swap {
        Swap(substitutions.into_iter().collect())
    }
}

impl Swap {
    /// Returns whether there are no substitutions, so that all traffic passes unchanged.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `text` contains the substitute of any of these substitutions.
    pub fn has_substitute_in(&self, text: &str) -> bool {
        self.0.iter().any(|pair| pair.substitute().is_in(text))
    }

    /// Applies the substitutions to a string that the program sends, and returns the string that
    /// the database sees.
    pub fn apply(&self, text: &str) -> String {
        let mut bytes = text.as_bytes().to_vec();
        self.in_string(&mut bytes, Direction::ToServer);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Applies the substitutions to an argument of a MySQL prepared statement, and returns the
    /// value that the database sees.
    pub(crate) fn apply_to_value(&self, value: &Value) -> Value {
        match value {
            _ if self.is_empty() => value.clone(),
            Value::Text(text) => Value::text(self.apply(text)),
            Value::Bytes(data) => {
                let mut data = data.to_vec();
                self.in_string(&mut data, Direction::ToServer);
                Value::Bytes(data.into())
            }
            _ => value.clone(),
        }
    }

    /// Undoes the substitutions in the SQL that the server has received, and so returns the SQL
    /// that the program has sent.
    pub(crate) fn original_sql(&self, sql: &str, dialect: Dialect) -> String {
        let mut bytes = sql.as_bytes().to_vec();
        self.in_sql(&mut bytes, dialect, Direction::ToClient);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn in_string(&self, text: &mut [u8], direction: Direction) {
        // One value can be a part of another, so the substitutions must be undone in the reverse
        // order.
        match direction {
            Direction::ToServer => self.0.iter().for_each(|pair| pair.exchange(text)),
            Direction::ToClient => self.0.iter().rev().for_each(|pair| pair.exchange(text)),
        }
    }

    /// Applies the substitutions, in place, to the string constants in `sql`. Names and comments
    /// are not changed.
    pub(crate) fn in_sql(&self, sql: &mut [u8], dialect: Dialect, direction: Direction) {
        if self.is_empty() {
            return;
        }
        for range in string_constants(sql, dialect) {
            self.in_string(&mut sql[range], direction);
        }
    }

    /// Applies the substitutions, in place, to a list of values in PostgreSQL's wire format, as in
    /// a `Bind` or `DataRow` message. The list is a count followed by that many values, each with
    /// its length. `formats` has the format codes, and `oid` returns the type of the value with an
    /// index.
    pub(crate) fn in_postgres_values(
        &self,
        values: &mut [u8],
        formats: &[u16],
        oid: impl Fn(usize) -> Option<u32>,
        direction: Direction,
    ) {
        let types = TypeNames::default();
        let count = Reader(values).u16();
        let mut rest = values.get_mut(2..).unwrap_or_default();
        for index in 0..usize::from(count) {
            // The length of `NULL` is -1.
            let length = usize::try_from(Reader(rest).u32() as i32).unwrap_or(0);
            let Some((field, later)) = rest.split_at_mut_checked(4 + length) else {
                return;
            };
            rest = later;
            let value = &mut field[4..];
            let oid = oid(index).unwrap_or(0);
            let format = format_of(formats, index);
            if (oid, format) == (UUID, Format::Binary) {
                let mut digits = hex::encode(&*value).into_bytes();
                self.in_string(&mut digits, direction);
                // If a substitute is not hexadecimal, the result is not a UUID, so the value stays
                // unchanged.
                if let Ok(swapped) = hex::decode(digits) {
                    value.copy_from_slice(&swapped);
                }
                continue;
            }
            match (decode::value(oid, format, value, &types), format) {
                (Value::Array(items), Format::Binary) => {
                    let length = |length: usize| (length as u32).to_be_bytes().to_vec();
                    self.in_encoded(value, &items, length, direction);
                }
                (Value::Text(_) | Value::Array(_), _) => self.in_string(value, direction),
                _ => {}
            }
        }
    }

    /// Applies the substitutions, in place, to the strings in a MySQL packet that contains a row or
    /// the arguments of a statement. `values` are the decoded values of that packet.
    pub(crate) fn in_mysql_values(
        &self,
        packet: &mut [u8],
        values: &[Value],
        direction: Direction,
    ) {
        if self.is_empty() {
            return;
        }
        let length = |length: usize| {
            let mut bytes = Vec::new();
            bytes.put_lenenc_int(length as u64);
            bytes
        };
        self.in_encoded(packet, values, length, direction);
    }

    /// Applies the substitutions, in place, to the strings in `bytes`, which is the encoded form of
    /// `values`. Each string is located by searching for its contents preceded by its length.
    /// `length` returns the encoding of such a length.
    fn in_encoded(
        &self,
        mut bytes: &mut [u8],
        values: &[Value],
        length: impl Fn(usize) -> Vec<u8>,
        direction: Direction,
    ) {
        for value in values {
            let string: &[u8] = match value {
                Value::Text(text) if !text.is_empty() => text.as_bytes(),
                Value::Bytes(data) if !data.is_empty() => data,
                _ => continue,
            };
            let field = [&length(string.len())[..], string].concat();
            if let Some(start) = bytes.windows(field.len()).position(|part| part == field) {
                let end = start + field.len();
                self.in_string(&mut bytes[end - string.len()..end], direction);
                bytes = &mut bytes[end..];
            }
        }
    }
}

/// Returns the ranges of the string constants in some SQL, which need not be UTF-8.
fn string_constants(sql: &[u8], dialect: Dialect) -> Vec<Range<usize>> {
    let ascii = |&byte: &u8| if byte.is_ascii() { byte.into() } else { '_' };
    let text: String = sql.iter().map(ascii).collect();
    let openers: &[u8] = match dialect {
        Dialect::Postgres => b"'$",
        Dialect::MySql | Dialect::MariaDb => b"'\"",
        Dialect::Sqlite => b"'",
    };
    let mut ranges = Vec::new();
    let mut at = 0;
    while at < text.len() {
        let end = sql_text::skip_quoted_or_comment(&text, at, dialect);
        ranges.extend(
            end.filter(|_| openers.contains(&sql[at]))
                .map(|end| at..end),
        );
        at = end.unwrap_or(at + 1);
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn swap(values: &[&str]) -> Swap {
        let first = |value: &&str| Substitution::candidates(value).remove(0);
        values.iter().map(first).collect()
    }

    #[test]
    fn a_value_is_swapped_in_the_forms_that_a_program_derives_from_it() {
        let swap = swap(&["Jane's Key", "ann@example.com"]);
        let cases = [
            ("Jane's Key", "Jane's Kez"),
            ("janes-key-2", "janes-kez-2"),
            ("%ANN@EXAMPLE.COM%", "%ANO@EXAMPLE.COM%"),
            (r#"["to\nann@example.com"]"#, r#"["to\nano@example.com"]"#),
            ("ano@example.com", "ann@example.com"),
            ("joann@example.com", "joann@example.com"),
            ("Jane's Keys", "Jane's Keys"),
        ];
        for (text, expected) in cases {
            assert_eq!(swap.apply(text), expected);
        }
    }

    #[test]
    fn an_exact_substitution_exchanges_only_its_own_spelling() {
        let swap = Swap::from_iter(Substitution::exact("aB+1", "7/xY"));
        assert_eq!(swap.apply("xaB+1 7/xY ab+1"), "x7/xY aB+1 ab+1");
        assert_eq!(Substitution::exact("a", "bc"), None);
    }

    #[test]
    fn only_string_constants_change_and_the_way_back_restores_them() {
        let swap = swap(&["ann lee", "ann"]);
        let sql = r#"SELECT "ann", 'é ann' FROM ann WHERE a = 'Ann Lee' -- ann"#;
        let mut bytes = sql.as_bytes().to_vec();
        swap.in_sql(&mut bytes, Dialect::Postgres, Direction::ToServer);
        let sent = String::from_utf8(bytes).unwrap();
        let expected = r#"SELECT "ann", 'é ano' FROM ann WHERE a = 'Ano Lef' -- ann"#;
        assert_eq!(sent, expected);
        assert_eq!(swap.original_sql(&sent, Dialect::Postgres), sql);
    }

    #[test]
    fn a_value_of_postgres_changes_only_if_its_type_holds_text() {
        let swap = swap(&["ann", "00000000-0000-4000-8000-00000000000a"]);
        let row = |name: &[u8], last: u8| {
            let uuid = [0, 0, 0, 0, 0, 0, 0x40, 0, 0x80, 0, 0, 0, 0, 0, 0, last];
            let null_and_integer = b"\xff\xff\xff\xff\0\0\0\x04\0ann";
            let name = [b"\0\0\0\x03", name].concat();
            [&[0, 4], &null_and_integer[..], &name, &[0, 0, 0, 16], &uuid].concat()
        };
        let mut values = row(b"ann", 0x0a);
        let oid = |index: usize| Some([25, 23, 25, UUID][index]);
        swap.in_postgres_values(&mut values, &[1], oid, Direction::ToServer);
        assert_eq!(values, row(b"ano", 0x0b));
    }

    #[test]
    fn the_length_of_a_mysql_string_is_no_part_of_its_first_word() {
        let packet = |name: &str| format!("\0a{name:<97}").into_bytes();
        let mut bytes = packet("ann");
        let values = [Value::Int(0), Value::text(format!("{:<97}", "ann"))];
        swap(&["ann"]).in_mysql_values(&mut bytes, &values, Direction::ToServer);
        assert_eq!(bytes, packet("ano"));
    }
}
