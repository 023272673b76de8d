//! Builds the frontend messages of the PostgreSQL protocol (manual, "Message Formats").

use rowlock_model::schedule::Statement;
use rowlock_model::{DbError, ErrorClass, Value};

use super::decode::Format;
use super::encode::{oid, write};

pub(crate) const PROTOCOL_3_0: u32 = 3 << 16;

/// Builds a message from its type byte and body.
pub(crate) fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u32 + 4).to_be_bytes();
    [&[kind], &length[..], body].concat()
}

pub(crate) fn c_string(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

/// Encodes a statement as a client would. Its results are in text format.
pub(crate) fn encode(statement: &Statement) -> Result<Vec<u8>, DbError> {
    if statement.batch {
        Ok(query(&statement.sql))
    } else {
        encode_extended("", &statement.sql, &statement.args)
    }
}

/// Encodes a statement in the extended protocol. `name` names its prepared statement and portal.
pub(crate) fn encode_extended(name: &str, sql: &str, args: &[Value]) -> Result<Vec<u8>, DbError> {
    let messages = [
        parse(name, sql, args),
        execute(name, name, args, Format::Text)?,
        close_statement(name),
        sync(),
    ];
    Ok(messages.concat())
}

pub(crate) fn query(sql: &str) -> Vec<u8> {
    frame(b'Q', &c_string(sql))
}

/// Builds the message that prepares a statement for arguments of the types of `args`.
pub(super) fn parse(name: &str, sql: &str, args: &[Value]) -> Vec<u8> {
    parse_as(name, sql, &Vec::from_iter(args.iter().map(oid)))
}

/// Builds the message that prepares a statement whose parameters have the types with these OIDs.
pub(crate) fn parse_as(name: &str, sql: &str, types: &[u32]) -> Vec<u8> {
    let mut body = [c_string(name), c_string(sql)].concat();
    body.extend((types.len() as u16).to_be_bytes());
    body.extend(types.iter().flat_map(|oid| oid.to_be_bytes()));
    frame(b'P', &body)
}

/// Builds the messages that bind, describe, execute and close a portal of a prepared statement.
pub(super) fn execute(
    portal: &str,
    statement: &str,
    args: &[Value],
    results: Format,
) -> Result<Vec<u8>, DbError> {
    let mut parameters = Vec::new();
    for argument in args {
        let mut bytes = Vec::new();
        let is_present = write(argument, &mut bytes)
            .map_err(|cause| DbError::new(ErrorClass::Invalid, "22023", cause.to_string()))?;
        parameters.push((Format::Binary, is_present.then_some(bytes)));
    }
    Ok(execute_with(portal, statement, &parameters, results))
}

/// Like [`execute`], for arguments that are already encoded, each in its own format. `None` is NULL.
pub(super) fn execute_with(
    portal: &str,
    statement: &str,
    parameters: &[(Format, Option<Vec<u8>>)],
    results: Format,
) -> Vec<u8> {
    const ALL_BINARY: &[u8] = &[0, 1, 0, 1];
    const ALL_TEXT: &[u8] = &[0, 0];
    let portal = &c_string(portal)[..];
    let count = (parameters.len() as u16).to_be_bytes();
    let mut bind = [portal, &c_string(statement)[..], &count[..]].concat();
    for (format, _) in parameters {
        bind.extend(u16::from(matches!(format, Format::Binary)).to_be_bytes());
    }
    bind.extend(count);
    for (_, bytes) in parameters {
        let length = bytes.as_ref().map_or(-1, |bytes| bytes.len() as i32);
        bind.extend(length.to_be_bytes());
        bind.extend(bytes.iter().flatten());
    }
    bind.extend(match results {
        Format::Text => ALL_TEXT,
        Format::Binary => ALL_BINARY,
    });
    let named_portal = [&b"P"[..], portal].concat();
    let messages = [
        frame(b'B', &bind),
        frame(b'D', &named_portal),
        frame(b'E', &[portal, &[0; 4][..]].concat()),
        frame(b'C', &named_portal),
    ];
    messages.concat()
}

/// Builds the message that closes a prepared statement, which need not exist.
pub(crate) fn close_statement(name: &str) -> Vec<u8> {
    frame(b'C', &[&b"S"[..], &c_string(name)[..]].concat())
}

pub(super) fn sync() -> Vec<u8> {
    frame(b'S', &[])
}
