//! Reads the packets that a MySQL client sends, and writes the generic packets of a server.
//!
//! The simulated server and the proxy in front of a real one both accept clients through this
//! crate, so a driver negotiates the same capabilities with either. MariaDB uses the same protocol.
//! See "Client/Server Protocol" in MySQL's source documentation.

mod command;
mod handshake;
mod packet;

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass};

pub use self::command::{Command, Parameters};
pub use self::handshake::{CAPABILITIES, Login};
pub use self::packet::{Inbox, OkPacket, Outbox, Packet};

/// The connection ID in the handshake for a program that must receive the same bytes in every run.
/// No real session has this ID.
pub const ANONYMOUS_CONNECTION_ID: u32 = 2_000_000_001;

/// Returns whether a query is a `KILL` of [`ANONYMOUS_CONNECTION_ID`], which is how a driver cancels
/// one of its statements.
pub fn kills_anonymous_connection(sql: &str) -> bool {
    let words: Vec<&str> = sql.split_whitespace().take(3).collect();
    let is_id = |word: &&str| word.trim_end_matches(';').parse() == Ok(ANONYMOUS_CONNECTION_ID);
    matches!(&words[..], [verb, rest @ ..] if verb.eq_ignore_ascii_case("KILL") && rest.iter().any(is_id))
}

/// Creates an error with one of MySQL's error numbers.
pub fn error(number: u16, sqlstate: &str, message: impl Into<Arc<str>>) -> DbError {
    let class = ErrorClass::from_errno(number, sqlstate);
    DbError::new(class, &number.to_string(), message).with_sqlstate(sqlstate)
}

fn malformed() -> DbError {
    error(1835, "HY000", "Malformed communication packet.")
}
