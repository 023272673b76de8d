//! Builds the frontend messages of the PostgreSQL protocol (manual, "Message Formats").

use rowlock_model::schedule::Statement;
use rowlock_model::{DbError, Value};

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
    match statement.batch {
        true => Ok(frame(b'Q', &c_string(&statement.sql))),
        false => encode_extended("", &statement.sql, &statement.args),
    }
}

/// Encodes a statement in the extended protocol. `name` names its prepared statement and portal.
pub(crate) fn encode_extended(name: &str, sql: &str, args: &[Value]) -> Result<Vec<u8>, DbError> {
    let (name, count) = (&c_string(name)[..], &(args.len() as u16).to_be_bytes()[..]);
    let mut parse = [name, &c_string(sql)[..], count].concat();
    let mut bind = [name, name, &[0, 1, 0, 1][..], count].concat();
    for argument in args {
        parse.extend(oid(argument).to_be_bytes());
        let mut bytes = Vec::new();
        let is_present = write(argument, &mut bytes);
        let is_present = is_present.map_err(|e| DbError::postgres("22023", e.to_string()))?;
        bind.extend((if is_present { bytes.len() as i32 } else { -1 }).to_be_bytes());
        bind.extend(bytes);
    }
    bind.extend([0, 0]);
    let portal = [&b"P"[..], name].concat();
    let messages = [
        frame(b'P', &parse),
        frame(b'B', &bind),
        frame(b'D', &portal),
        frame(b'E', &[name, &[0; 4][..]].concat()),
        frame(b'C', &portal),
        frame(b'C', &[&b"S"[..], name].concat()),
        frame(b'S', &[]),
    ];
    Ok(messages.concat())
}
