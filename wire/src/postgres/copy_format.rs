//! The options and the text, CSV and binary data formats of `COPY` (PostgreSQL manual, "COPY").

use bytes::Buf;
use rowlock_engine::protocol::{ColumnDescription, TypeInfo};
use rowlock_model::{DbError, Row, Value};

use super::codec::{self, Format, Formats};
use super::lexer::{Lexer, Token};

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";

/// The characters that the text format writes as a backslash and a letter.
const ESCAPES: [(u8, u8); 6] = [
    (0x08, b'b'),
    (0x0c, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
    (0x0b, b'v'),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    In,
    Out,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    Text,
    Csv,
    Binary,
}

/// The options of a `COPY` from or to the client.
#[derive(Debug)]
pub(super) struct CopyOptions {
    pub(super) direction: Direction,
    layout: Layout,
    delimiter: u8,
    null: String,
    has_header: bool,
    quote: u8,
    escape: u8,
}

/// An option's name and the tokens of its value.
type RawOption<'a> = (&'a str, &'a [Token]);

fn bad_data(message: impl Into<String>) -> DbError {
    DbError::postgres("22P04", message.into())
}

fn unsupported_option(name: &str) -> DbError {
    DbError::unsupported(format!("this use of the COPY option \"{name}\""), None)
}

impl CopyOptions {
    /// Returns the options of a statement, or `None` if it is not a `COPY` from or to the client.
    pub(super) fn parse(sql: &str) -> Result<Option<CopyOptions>, DbError> {
        let mut lexer = Lexer::new(sql);
        if !lexer.next().is_some_and(|token| token.is_word("copy")) {
            return Ok(None);
        }
        let tokens: Vec<Token> = lexer.collect();
        let mut depth = 0;
        let Some(at) = tokens.iter().position(|token| {
            depth += nesting(token);
            depth == 0 && (token.is_word("from") || token.is_word("to"))
        }) else {
            return Ok(None);
        };
        let is_client = |token: &Token| token.is_word("stdin") || token.is_word("stdout");
        if !tokens.get(at + 1).is_some_and(is_client) {
            return Ok(None);
        }
        let direction = if tokens[at].is_word("from") {
            Direction::In
        } else {
            Direction::Out
        };
        let rest = &tokens[at + 2..];
        let is_end = |token: &Token| token.is_word("where") || *token == Token::Symbol(';');
        let mut options =
            split_options(&rest[..rest.iter().position(is_end).unwrap_or(rest.len())]);
        if tokens[0].is_word("binary") {
            options.push(("binary", &[]));
        }
        CopyOptions::new(direction, &options).map(Some)
    }

    fn new(direction: Direction, options: &[RawOption<'_>]) -> Result<CopyOptions, DbError> {
        let mut layout = Layout::Text;
        let mut delimiter = None;
        let mut null = None;
        let mut quote = None;
        let mut escape = None;
        let mut has_header = false;
        for (name, tokens) in options {
            let value = tokens.first().and_then(Token::text);
            let lowercase = value.map(str::to_ascii_lowercase);
            match (*name, lowercase.as_deref(), value.map(str::as_bytes)) {
                ("format", Some("text"), _) => layout = Layout::Text,
                ("format", Some("csv"), _) | ("csv", None, _) => layout = Layout::Csv,
                ("format", Some("binary"), _) | ("binary", None, _) => layout = Layout::Binary,
                ("delimiter", _, Some(&[byte])) => delimiter = Some(byte),
                ("quote", _, Some(&[byte])) => quote = Some(byte),
                ("escape", _, Some(&[byte])) => escape = Some(byte),
                ("null", Some(_), _) => null = value,
                ("header", None | Some("true" | "on" | "1"), _) => has_header = true,
                ("header", Some("false" | "off" | "0"), _) => has_header = false,
                ("encoding", Some("utf8" | "utf-8"), _) => {}
                _ => return Err(unsupported_option(name)),
            }
        }
        let is_csv = layout == Layout::Csv;
        if !is_csv && (quote.is_some() || escape.is_some()) {
            let message = "COPY quoting options require CSV mode";
            return Err(DbError::postgres("0A000", message));
        }
        if layout == Layout::Binary && (delimiter.is_some() || null.is_some() || has_header) {
            let message = "cannot specify DELIMITER, NULL or HEADER in BINARY mode";
            return Err(DbError::postgres("42601", message));
        }
        let quote = quote.unwrap_or(b'"');
        Ok(CopyOptions {
            direction,
            layout,
            delimiter: delimiter.unwrap_or(if is_csv { b',' } else { b'\t' }),
            null: null.unwrap_or(if is_csv { "" } else { "\\N" }).to_owned(),
            has_header,
            quote,
            escape: escape.unwrap_or(quote),
        })
    }

    pub(super) fn is_binary(&self) -> bool {
        self.layout == Layout::Binary
    }

    /// Parses the data from the client, and returns all values, row after row.
    pub(super) fn read(&self, mut data: &[u8], types: &[TypeInfo]) -> Result<Vec<Value>, DbError> {
        if self.is_binary() {
            return read_binary(data, types);
        }
        let mut values = Vec::new();
        let mut is_header = self.has_header;
        while !data.is_empty() && !is_end_marker(data) {
            let row = self.read_line(&mut data)?;
            if std::mem::take(&mut is_header) {
                continue;
            }
            if row.len() > types.len() {
                return Err(bad_data("extra data after last expected column"));
            }
            if row.len() < types.len() {
                return Err(bad_data(format!(
                    "missing data for column {}",
                    row.len() + 1
                )));
            }
            values.extend(row);
        }
        Ok(values)
    }

    /// Consumes one row in text or CSV format.
    fn read_line(&self, data: &mut &[u8]) -> Result<Vec<Value>, DbError> {
        let mut row = Vec::new();
        loop {
            let (length, bytes) = match self.layout {
                Layout::Csv => self.csv_field(data)?,
                _ => self.text_field(data),
            };
            let (raw, rest) = data.split_at(length);
            row.push(if raw == self.null.as_bytes() {
                Value::Null
            } else {
                Value::text(codec::utf8(&bytes)?)
            });
            let separator = if rest.starts_with(b"\r\n") { 2 } else { 1 };
            *data = rest.get(separator..).unwrap_or_default();
            if rest.first() != Some(&self.delimiter) {
                return Ok(row);
            }
        }
    }

    fn is_separator(&self, byte: u8) -> bool {
        byte == self.delimiter || byte == b'\n' || byte == b'\r'
    }

    /// Returns the length and the value of the first field in text format.
    fn text_field(&self, data: &[u8]) -> (usize, Vec<u8>) {
        let mut at = 0;
        while at < data.len() && !self.is_separator(data[at]) {
            at += if data[at] == b'\\' { 2 } else { 1 };
        }
        let length = at.min(data.len());
        (length, unescape(&data[..length]))
    }

    /// Returns the length and the value of the first field in CSV format.
    fn csv_field(&self, data: &[u8]) -> Result<(usize, Vec<u8>), DbError> {
        let mut at = 0;
        let mut value = Vec::new();
        let mut is_quoted = false;
        while let Some(&byte) = data
            .get(at)
            .filter(|byte| is_quoted || !self.is_separator(**byte))
        {
            at += 1;
            match data.get(at) {
                Some(&next) if is_quoted && byte == self.escape && self.needs_escape(next) => {
                    value.push(next);
                    at += 1;
                }
                _ if byte == self.quote => is_quoted = !is_quoted,
                _ => value.push(byte),
            }
        }
        if is_quoted {
            Err(bad_data("unterminated CSV quoted field"))
        } else {
            Ok((at, value))
        }
    }

    fn needs_escape(&self, byte: u8) -> bool {
        byte == self.quote || byte == self.escape
    }

    /// Formats rows for the client, and returns the contents of the `CopyData` messages.
    pub(super) fn write(
        &self,
        rows: &[Row],
        columns: &[ColumnDescription],
    ) -> Result<Vec<Vec<u8>>, DbError> {
        if self.is_binary() {
            return write_binary(rows, columns);
        }
        let mut lines = Vec::new();
        if self.has_header {
            let names = columns.iter().map(|column| self.field(&column.name, false));
            lines.push(self.line(names.collect()));
        }
        for row in rows {
            let fields = row.iter().zip(columns).map(|(value, column)| {
                if value.is_null() {
                    return self.null.clone().into_bytes();
                }
                let text = codec::text(value, &column.type_info);
                // A line with only these characters would mark the end of the data.
                self.field(&text, columns.len() == 1 && text == "\\.")
            });
            lines.push(self.line(fields.collect()));
        }
        Ok(lines)
    }

    fn line(&self, fields: Vec<Vec<u8>>) -> Vec<u8> {
        let mut line = fields.join(&self.delimiter);
        line.push(b'\n');
        line
    }

    fn field(&self, text: &str, must_quote: bool) -> Vec<u8> {
        let mut out = Vec::with_capacity(text.len());
        let is_special = |byte| self.is_separator(byte) || byte == self.quote;
        if self.layout == Layout::Text {
            for byte in text.bytes() {
                match ESCAPES.iter().find(|(plain, _)| *plain == byte) {
                    Some((_, letter)) => out.extend([b'\\', *letter]),
                    None if byte == b'\\' || byte == self.delimiter => out.extend([b'\\', byte]),
                    None => out.push(byte),
                }
            }
        } else if must_quote || text == self.null || text.bytes().any(is_special) {
            out.push(self.quote);
            for byte in text.bytes() {
                out.extend(self.needs_escape(byte).then_some(self.escape));
                out.push(byte);
            }
            out.push(self.quote);
        } else {
            out.extend(text.bytes());
        }
        out
    }
}

/// Returns how a token changes the depth of parentheses.
fn nesting(token: &Token) -> i32 {
    i32::from(*token == Token::Symbol('(')) - i32::from(*token == Token::Symbol(')'))
}

/// Splits an option list in parentheses, or in the syntax from before PostgreSQL 9.0.
fn split_options(mut tokens: &[Token]) -> Vec<RawOption<'_>> {
    if tokens.first().is_some_and(|token| token.is_word("with")) {
        tokens = &tokens[1..];
    }
    let mut options = Vec::new();
    if let [Token::Symbol('('), list @ .., Token::Symbol(')')] = tokens {
        let mut depth = 0;
        let items = list.split(|token| {
            depth += nesting(token);
            depth == 0 && *token == Token::Symbol(',')
        });
        for (name, value) in items.filter_map(<[Token]>::split_first) {
            options.push((name.text().unwrap_or_default(), value));
        }
        return options;
    }
    while let Some((name, mut rest)) = tokens.split_first() {
        if rest.first().is_some_and(|token| token.is_word("as")) {
            rest = &rest[1..];
        }
        let (value, after) = rest.split_at(matches!(rest.first(), Some(Token::String(_))).into());
        options.push((name.text().unwrap_or_default(), value));
        tokens = after;
    }
    options
}

fn is_end_marker(data: &[u8]) -> bool {
    matches!(data, [b'\\', b'.'] | [b'\\', b'.', b'\n' | b'\r', ..])
}

/// Replaces the backslash sequences of the text format, which escape strings also use.
pub(super) fn unescape(mut text: &[u8]) -> Vec<u8> {
    /// Consumes up to `limit` digits.
    fn number(text: &mut &[u8], radix: u32, limit: usize) -> u8 {
        let digits = text.iter().take(limit);
        let digits = digits.map_while(|byte| char::from(*byte).to_digit(radix));
        let (count, value) =
            digits.fold((0, 0), |(n, value), digit| (n + 1, value * radix + digit));
        text.advance(count);
        value as u8
    }
    let mut out = Vec::with_capacity(text.len());
    loop {
        match text {
            [] | [b'\\'] => return out,
            [b'\\', b'0'..=b'7', ..] => {
                text.advance(1);
                out.push(number(&mut text, 8, 3));
            }
            [b'\\', b'x', digit, ..] if digit.is_ascii_hexdigit() => {
                text.advance(2);
                out.push(number(&mut text, 16, 2));
            }
            [b'\\', byte, rest @ ..] => {
                let escape = ESCAPES.iter().find(|(_, letter)| letter == byte);
                out.push(escape.map_or(*byte, |(plain, _)| *plain));
                text = rest;
            }
            [byte, rest @ ..] => {
                out.push(*byte);
                text = rest;
            }
        }
    }
}

fn read_binary(data: &[u8], types: &[TypeInfo]) -> Result<Vec<Value>, DbError> {
    let truncated = || bad_data("unexpected EOF in COPY data");
    let data = data.strip_prefix(SIGNATURE);
    let mut data = data.ok_or_else(|| bad_data("COPY file signature not recognized"))?;
    if data.try_get_u32().map_err(|_| truncated())? >> 16 != 0 {
        return Err(bad_data("unrecognized critical flags in COPY file header"));
    }
    // The header extension has the layout of a field.
    codec::take_field(&mut data).ok_or_else(truncated)?;
    let mut values = Vec::new();
    while !data.is_empty() {
        match data.try_get_i16().map_err(|_| truncated())? {
            -1 if data.is_empty() => break,
            -1 => return Err(bad_data("received copy data after EOF marker")),
            count if usize::try_from(count) == Ok(types.len()) => {}
            count => {
                let expected = types.len();
                return Err(bad_data(format!(
                    "row field count is {count}, expected {expected}"
                )));
            }
        }
        for ty in types {
            let field = codec::take_field(&mut data).ok_or_else(truncated)?;
            values.push(field.map_or(Ok(Value::Null), |bytes| codec::decode(bytes, ty))?);
        }
    }
    Ok(values)
}

fn write_binary(rows: &[Row], columns: &[ColumnDescription]) -> Result<Vec<Vec<u8>>, DbError> {
    let formats = Formats::all(Format::Binary);
    let width = (columns.len() as i16).to_be_bytes();
    let mut chunks = Vec::new();
    for row in rows {
        chunks.push([&width[..], &codec::encode_row(row, columns, &formats)?[..]].concat());
    }
    chunks.push((-1_i16).to_be_bytes().to_vec());
    // Drivers expect the header in the same message as the first row.
    chunks[0] = [SIGNATURE, &[0; 8], &chunks[0]].concat();
    Ok(chunks)
}
