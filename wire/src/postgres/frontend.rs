//! Splits the client's bytes into messages (PostgreSQL manual, "Message Formats").

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use pgwire::messages::copy::CopyFail;
use pgwire::messages::extendedquery::{Bind, Close, Describe, Execute, Parse};
use pgwire::messages::simplequery::Query;
use pgwire::messages::{DecodeContext, Message};
use rowlock_model::DbError;

use super::codec;
use super::protocol_violation;

/// The maximum size of a message that carries SQL text or data, in bytes.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The maximum size of any other message, in bytes. PostgreSQL has the same limit.
pub(super) const MAX_CONTROL_BYTES: usize = 10_000;

/// The maximum size of the messages before a `Sync` or `Flush`, and of the data of one `COPY`.
pub(super) const MAX_GROUP_BYTES: usize = 256 << 20;

/// A message from the client. The unnamed statement and the unnamed portal have the empty name.
#[derive(Debug)]
pub(super) enum Frontend {
    Query(String),
    Parse(Parse),
    Bind(Bind),
    DescribeStatement(String),
    DescribePortal(String),
    /// The portal, and the maximum number of rows to return.
    Execute(String, Option<usize>),
    CloseStatement(String),
    ClosePortal(String),
    Flush,
    Sync,
    CopyData(Bytes),
    CopyDone,
    CopyFail(String),
    Terminate,
    /// A well-formed message that is answered with this error.
    Rejected(DbError),
    /// Bytes that are not a message. Nothing after them is decoded.
    Malformed(DbError),
}

impl Frontend {
    /// Returns whether this message ends a group of messages, that is, whether the client may wait
    /// for a response after it.
    fn ends_group(&self) -> bool {
        use Frontend::{Flush, Malformed, Query, Sync, Terminate};
        matches!(self, Query(_) | Flush | Sync | Terminate | Malformed(_))
    }
}

/// The input that has been received but not processed.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The bytes that have not been decoded.
    pub(super) bytes: BytesMut,
    messages: VecDeque<Frontend>,
    /// The number of queued messages, such as `Sync`, `Flush` and `Query`, after which the client
    /// may wait for a response. Each ends a group of messages.
    group_ends: usize,
    /// The bytes of the messages that were decoded since the last `Sync`, `Flush` or other message
    /// that ends a group.
    group_bytes: usize,
    is_malformed: bool,
}

impl Inbox {
    /// Decodes all complete messages.
    pub(super) fn decode(&mut self) {
        while !self.is_malformed {
            match self.decode_one() {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    self.is_malformed = true;
                    self.push(Frontend::Malformed(error));
                }
            }
        }
    }

    /// Returns whether a message after which the client may wait for a response, such as `Sync` or
    /// `Flush`, is queued. The messages up to it can then be processed.
    pub(super) fn has_group(&self) -> bool {
        self.group_ends > 0
    }

    /// Returns the number of complete groups of messages in the queue. A group ends with a message
    /// after which the client may wait for a response, such as `Sync` or `Query`.
    pub(super) fn groups(&self) -> usize {
        self.group_ends
    }

    /// Returns the queued messages. A caller must not look beyond the first `Sync`, `Flush` or
    /// other message that ends a group, because whether later messages have arrived depends on
    /// timing.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = &Frontend> {
        self.messages.iter()
    }

    pub(super) fn pop(&mut self) -> Option<Frontend> {
        let message = self.messages.pop_front()?;
        self.group_ends -= usize::from(message.ends_group());
        Some(message)
    }

    fn push(&mut self, message: Frontend) {
        if message.ends_group() {
            self.group_ends += 1;
            self.group_bytes = 0;
        }
        self.messages.push_back(message);
    }

    /// Decodes one message, and returns whether it was complete.
    fn decode_one(&mut self) -> Result<bool, DbError> {
        let Some(mut header) = self.bytes.get(..5) else {
            return Ok(false);
        };
        let kind = header.get_u8();
        let length = header.get_u32() as usize;
        let limit = match kind {
            b'Q' | b'P' | b'B' | b'F' | b'd' => MAX_MESSAGE_BYTES,
            b'D' | b'E' | b'C' | b'H' | b'S' | b'X' | b'c' | b'f' => MAX_CONTROL_BYTES,
            _ => {
                let message = format!("invalid frontend message type {kind}");
                return Err(protocol_violation(message));
            }
        };
        if !(4..=limit).contains(&length) {
            return Err(protocol_violation("invalid message length"));
        }
        if self.group_bytes + length > MAX_GROUP_BYTES {
            return Err(protocol_violation("too much data without a Sync message"));
        }
        if self.bytes.len() <= length {
            return Ok(false);
        }
        self.group_bytes += length;
        let message = decode_frame(kind, self.bytes.split_to(length + 1))?;
        let needs_ready = matches!(message, Frontend::Rejected(_)) && matches!(kind, b'Q' | b'F');
        self.push(message);
        if needs_ready {
            self.push(Frontend::Sync);
        }
        Ok(true)
    }
}

fn invalid_format() -> DbError {
    protocol_violation("invalid message format")
}

fn decode_frame(kind: u8, mut frame: BytesMut) -> Result<Frontend, DbError> {
    // pgwire tolerates a missing terminator and replaces invalid UTF-8, so check the strings first.
    let (offset, strings) = match kind {
        b'Q' | b'E' | b'f' => (5, 1),
        b'P' | b'B' => (5, 2),
        b'D' | b'C' => (6, 1),
        _ => (5, 0),
    };
    let mut rest = frame.get(offset..).ok_or_else(invalid_format)?;
    for _ in 0..strings {
        let end = rest.iter().position(|byte| *byte == 0);
        let (string, after) = rest.split_at(end.ok_or_else(invalid_format)?);
        if let Err(error) = codec::utf8(string) {
            return Ok(Frontend::Rejected(error));
        }
        rest = &after[1..];
    }
    Ok(match kind {
        b'Q' => Frontend::Query(decode::<Query>(frame)?.query),
        b'P' => Frontend::Parse(decode(frame)?),
        b'B' => Frontend::Bind(decode(frame)?),
        b'D' => {
            let message: Describe = decode(frame)?;
            match (message.target_type, message.name.unwrap_or_default()) {
                (b'S', name) => Frontend::DescribeStatement(name),
                (b'P', name) => Frontend::DescribePortal(name),
                _ => return Err(protocol_violation("invalid DESCRIBE message subtype")),
            }
        }
        b'C' => {
            let message: Close = decode(frame)?;
            match (message.target_type, message.name.unwrap_or_default()) {
                (b'S', name) => Frontend::CloseStatement(name),
                (b'P', name) => Frontend::ClosePortal(name),
                _ => return Err(protocol_violation("invalid CLOSE message subtype")),
            }
        }
        b'E' => {
            let message: Execute = decode(frame)?;
            let limit = usize::try_from(message.max_rows).ok().filter(|n| *n > 0);
            Frontend::Execute(message.name.unwrap_or_default(), limit)
        }
        b'd' => Frontend::CopyData(frame.split_off(5).freeze()),
        b'f' => Frontend::CopyFail(decode::<CopyFail>(frame)?.message),
        b'F' => Frontend::Rejected(DbError::unsupported("the function call protocol", None)),
        _ if frame.len() > 5 => return Err(invalid_format()),
        b'H' => Frontend::Flush,
        b'S' => Frontend::Sync,
        b'c' => Frontend::CopyDone,
        _ => Frontend::Terminate,
    })
}

/// Decodes a message that must fill its frame exactly.
fn decode<M: Message>(mut frame: BytesMut) -> Result<M, DbError> {
    let length = frame.len() - 1;
    match M::decode(&mut frame, &DecodeContext::default()) {
        Ok(Some(message)) if message.message_length() == length => Ok(message),
        _ => Err(invalid_format()),
    }
}
