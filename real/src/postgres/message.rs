//! Parses the backend messages of the PostgreSQL protocol (manual, "Message Formats"), as far as is
//! needed to decode results.

use std::collections::VecDeque;
use std::sync::Arc;

use rowlock_model::{BatchResult, DbError, Notice, QueryResult, Row, TransactionStatus, Value};

use super::decode::{self, Format};
use super::types::TypeNames;

impl Message {
    /// Returns whether this is an `ErrorResponse`.
    pub(crate) fn is_error(&self) -> bool {
        self.kind == ERROR
    }
}

/// A backend message: its type byte and its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) kind: u8,
    pub(crate) body: Vec<u8>,
}

pub(crate) const BACKEND_KEY_DATA: u8 = b'K';
pub(crate) const COMMAND_COMPLETE: u8 = b'C';
/// `CopyInResponse`, `CopyOutResponse` and `CopyBothResponse`.
pub(super) const COPY_RESPONSES: [u8; 3] = *b"GHW";
pub(crate) const DATA_ROW: u8 = b'D';
pub(crate) const ERROR: u8 = b'E';
pub(crate) const NOTIFICATION: u8 = b'A';
pub(super) const NOTICE: u8 = b'N';
pub(super) const PARSE_COMPLETE: u8 = b'1';
pub(crate) const PARAMETER_STATUS: u8 = b'S';
pub(crate) const READY_FOR_QUERY: u8 = b'Z';
pub(crate) const ROW_DESCRIPTION: u8 = b'T';

/// Splits a byte stream into messages.
#[derive(Debug, Default)]
pub(crate) struct Splitter {
    pending: VecDeque<u8>,
}

impl Splitter {
    /// Appends received bytes.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.pending.extend(bytes);
    }

    /// Removes the next message, if all of it has arrived.
    pub(crate) fn pop(&mut self) -> Option<Message> {
        if self.pending.len() < 5 {
            return None;
        }
        let length = (1..5).fold(0usize, |n, i| n << 8 | usize::from(self.pending[i]));
        // The length includes itself but not the type byte.
        if self.pending.len() < 1 + length.max(4) {
            return None;
        }
        let kind = self.pending[0];
        self.pending.drain(..5);
        let body = self.pending.drain(..length.max(4) - 4).collect();
        Some(Message { kind, body })
    }
}

/// Reads the fields of a message body. Reading past the end yields zeros instead of panicking.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, n: usize) -> &'a [u8] {
        let (head, rest) = self.0.split_at(n.min(self.0.len()));
        self.0 = rest;
        head
    }

    pub(crate) fn u16(&mut self) -> u16 {
        self.take(2)
            .iter()
            .fold(0, |n, byte| n << 8 | u16::from(*byte))
    }

    pub(crate) fn u32(&mut self) -> u32 {
        self.take(4)
            .iter()
            .fold(0, |n, byte| n << 8 | u32::from(*byte))
    }

    pub(crate) fn text(&mut self) -> &'a str {
        let end = self
            .0
            .iter()
            .position(|byte| *byte == 0)
            .unwrap_or(self.0.len());
        let bytes = self.take(end);
        self.take(1);
        std::str::from_utf8(bytes).unwrap_or("")
    }
}

/// A column of a `RowDescription`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FieldDescription {
    pub(crate) name: String,
    pub(crate) oid: u32,
}

/// Returns the backend's process ID from `BackendKeyData`.
pub(crate) fn backend_pid(body: &[u8]) -> i32 {
    Reader(body).u32() as i32
}

/// Returns the name and value of a `ParameterStatus`.
pub(crate) fn parameter(body: &[u8]) -> (String, String) {
    let mut reader = Reader(body);
    (reader.text().to_owned(), reader.text().to_owned())
}

/// Returns the transaction status of a `ReadyForQuery`.
pub(crate) fn status(body: &[u8]) -> TransactionStatus {
    match body.first() {
        Some(b'T') => TransactionStatus::InTransaction,
        Some(b'E') => TransactionStatus::Failed,
        _ => TransactionStatus::Idle,
    }
}

pub(crate) fn row_description(body: &[u8]) -> Vec<FieldDescription> {
    let mut reader = Reader(body);
    (0..reader.u16())
        .map(|_| {
            let name = reader.text().to_owned();
            reader.take(6); // table and attribute number
            let oid = reader.u32();
            reader.take(8); // size, modifier, format
            FieldDescription { name, oid }
        })
        .collect()
}

fn data_row(body: &[u8], columns: &[FieldDescription], format: Format, types: &TypeNames) -> Row {
    let mut reader = Reader(body);
    (0..usize::from(reader.u16()))
        .map(|i| {
            let length = reader.u32() as i32;
            match usize::try_from(length) {
                Err(_) => Value::Null,
                Ok(length) => {
                    let bytes = reader.take(length);
                    let oid = columns.get(i).map_or(0, |c| c.oid);
                    decode::value(oid, format, bytes, types)
                }
            }
        })
        .collect()
}

/// Splits a command tag into its words and its last number: `INSERT 0 3` becomes `("INSERT", 3)`.
pub(crate) fn command_tag(body: &[u8]) -> (Arc<str>, u64) {
    let text = Reader(body).text();
    let is_number = |word: &&str| word.bytes().all(|b| b.is_ascii_digit());
    let affected = text
        .rsplit(' ')
        .next()
        .filter(is_number)
        .and_then(|word| word.parse().ok())
        .unwrap_or(0);
    let words: Vec<&str> = text
        .split(' ')
        .take_while(|word| !is_number(word))
        .collect();
    (words.join(" ").into(), affected)
}

/// Returns the fields of an `ErrorResponse` or `NoticeResponse`, each with its type byte.
fn fields(body: &[u8]) -> Vec<(u8, &str)> {
    let mut reader = Reader(body);
    let mut fields = Vec::new();
    while let [kind, ..] = *reader.0 {
        if kind == 0 {
            break;
        }
        reader.take(1);
        fields.push((kind, reader.text()));
    }
    fields
}

/// Returns the name of the server routine that raised an `ErrorResponse`.
pub(crate) fn routine(body: &[u8]) -> &str {
    let fields = fields(body);
    fields
        .iter()
        .find(|(k, _)| *k == b'R')
        .map_or("", |(_, v)| *v)
}

/// Converts an `ErrorResponse` into an error. `sql` is used to convert its character position into
/// a byte offset.
pub(crate) fn error(body: &[u8], sql: &str) -> DbError {
    let fields = fields(body);
    let field = |kind: u8| fields.iter().find(|(k, _)| *k == kind).map(|(_, v)| *v);
    let mut error = DbError::postgres(
        field(b'C').unwrap_or("XX000"),
        field(b'M').unwrap_or("no message"),
    );
    error.detail = field(b'D').map(Arc::from);
    error.constraint = field(b'n').map(Arc::from);
    error.position = field(b'P')
        .and_then(|position| position.parse::<usize>().ok())
        .and_then(|position| {
            let starts = sql.char_indices().map(|(i, _)| i);
            starts.chain([sql.len()]).nth(position.checked_sub(1)?)
        });
    error
}

fn notice(body: &[u8]) -> Notice {
    let fields = fields(body);
    // `V` is the nonlocalized severity (since 9.6). `S` may be translated.
    let field = |kind: u8| fields.iter().find(|(k, _)| *k == kind).map(|(_, v)| *v);
    Notice {
        severity: field(b'V').or_else(|| field(b'S')).unwrap_or("").into(),
        message: field(b'M').unwrap_or("").into(),
    }
}

/// A `NotificationResponse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NotificationResponse {
    /// The process ID of the notifying backend.
    pub(crate) pid: i32,
    pub(crate) channel: String,
    pub(crate) payload: String,
}

/// A decoded message whose values are all text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TextMessage {
    /// The column names of a `RowDescription`.
    Columns(Vec<String>),
    /// The values of a `DataRow`, with `None` for `NULL`.
    Row(Vec<Option<String>>),
    /// A statement completed.
    Complete,
    /// A statement failed.
    Error { severity: String, message: String },
    /// A notice or warning.
    Notice(Notice),
    /// A notification.
    Notification(NotificationResponse),
    /// The response is complete (`ReadyForQuery`).
    Ready,
    /// Any other message.
    Other,
}

impl Message {
    /// Decodes the message, leaving values as text.
    pub(crate) fn to_text(&self) -> TextMessage {
        let mut reader = Reader(&self.body);
        match self.kind {
            ROW_DESCRIPTION => {
                let columns = row_description(&self.body);
                TextMessage::Columns(columns.into_iter().map(|c| c.name).collect())
            }
            DATA_ROW => TextMessage::Row(
                (0..reader.u16())
                    .map(|_| {
                        let length = usize::try_from(reader.u32() as i32).ok()?;
                        Some(String::from_utf8_lossy(reader.take(length)).into_owned())
                    })
                    .collect(),
            ),
            COMMAND_COMPLETE => TextMessage::Complete,
            ERROR => {
                let notice = notice(&self.body);
                TextMessage::Error {
                    severity: notice.severity.to_string(),
                    message: notice.message.to_string(),
                }
            }
            NOTICE => TextMessage::Notice(notice(&self.body)),
            NOTIFICATION => TextMessage::Notification(NotificationResponse {
                pid: reader.u32() as i32,
                channel: reader.text().to_owned(),
                payload: reader.text().to_owned(),
            }),
            READY_FOR_QUERY => TextMessage::Ready,
            _ => TextMessage::Other,
        }
    }
}

/// Returns the error in the reply to `sql`, or else its last result. The rows are in text format.
pub(crate) fn last_result(messages: &[Message], sql: &str) -> Result<QueryResult, DbError> {
    let mut batch = batch(messages, sql, Format::Text, &TypeNames::default());
    let last = batch.replies.pop().unwrap_or_default();
    batch.error.map_or(Ok(last), Err)
}

/// Decodes the messages of a response into the results of its statements.
pub(crate) fn batch(
    messages: &[Message],
    sql: &str,
    format: Format,
    types: &TypeNames,
) -> BatchResult {
    let mut batch = BatchResult::default();
    let mut columns: Vec<FieldDescription> = Vec::new();
    let mut rows: Vec<Row> = Vec::new();
    let mut notices: Vec<Notice> = Vec::new();
    for Message { kind, body } in messages {
        match *kind {
            ROW_DESCRIPTION => columns = row_description(body),
            DATA_ROW => rows.push(data_row(body, &columns, format, types)),
            NOTICE => notices.push(notice(body)),
            COMMAND_COMPLETE => {
                let (tag, affected) = command_tag(body);
                batch.replies.push(QueryResult {
                    columns: columns
                        .drain(..)
                        .map(|c| types.column(&c.name, c.oid))
                        .collect(),
                    rows: std::mem::take(&mut rows).into(),
                    affected,
                    tag,
                    notices: std::mem::take(&mut notices).into(),
                });
            }
            ERROR => batch.error = Some(error(body, sql)),
            READY_FOR_QUERY => batch.status = status(body),
            _ => {}
        }
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_split_at_any_boundary() {
        let stream = [b"Z\0\0\0\x05I".as_slice(), b"C\0\0\0\x0bINSERT\0"].concat();
        for cut in 0..stream.len() {
            let mut splitter = Splitter::default();
            splitter.push(&stream[..cut]);
            let mut kinds: Vec<u8> = std::iter::from_fn(|| splitter.pop())
                .map(|m| m.kind)
                .collect();
            splitter.push(&stream[cut..]);
            kinds.extend(std::iter::from_fn(|| splitter.pop()).map(|m| m.kind));
            assert_eq!(kinds, [READY_FOR_QUERY, COMMAND_COMPLETE], "cut at {cut}");
        }
    }

    #[test]
    fn command_tags_are_split_from_counts() {
        assert_eq!(command_tag(b"INSERT 0 3\0"), ("INSERT".into(), 3));
        assert_eq!(command_tag(b"SELECT 2\0"), ("SELECT".into(), 2));
        assert_eq!(command_tag(b"CREATE TABLE\0"), ("CREATE TABLE".into(), 0));
    }

    #[test]
    fn positions_count_characters_and_become_byte_offsets() {
        let error = error(b"C42703\0Mno such column\0P10\0\0", "SELECT 'ä' x");
        assert_eq!(error.position, Some(10));
        let error = super::error(b"C42703\0Mno such column\0P11\0\0", "SELECT 'ä' x");
        assert_eq!(error.position, Some(11));
    }
}
