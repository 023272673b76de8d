//! Records requests and replies in a form that can be sent to another server.
//!
//! The recording belongs to the database, because it also covers the setup command.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rowlock_model::extended::FIRST_USER_OID;
use rowlock_model::{BatchResult, Dialect, Isolation, sql_text};
use rowlock_oracle::Table;

use super::connection::{Connection, Running};
use super::database::Database;
use super::execution::Execution;
use super::mysql::isolation_sql;
use crate::client::mysql::{COM_QUERY, COM_STMT_PREPARE, command, simulated_login};
use crate::postgres::frontend::{PROTOCOL_3_0, c_string, frame, query};
use crate::postgres::message::Reader;

/// The codes of MySQL's commands that begin with the ID of a prepared statement.
const STATEMENT_COMMANDS: [u8; 5] = [0x17, 0x18, 0x19, 0x1a, 0x1c];

/// A request and the server's reply.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// The index, among the connections of the run, of the one on which the request was sent.
    pub connection: usize,
    /// The label of the process that has sent the request, such as `worker-1`.
    pub actor: Arc<str>,
    /// The client's protocol messages. Identifiers that are valid only on this server, such as the
    /// OIDs of user-defined types, are removed or renumbered, so that another server accepts the
    /// messages.
    pub bytes: Vec<u8>,
    /// The SQL text that the request executes or prepares, if any.
    pub sql: Option<Arc<str>>,
    /// Whether the request starts to execute a statement, instead of only preparing one, for
    /// example. If so, `result` contains the rows of that statement.
    pub executes: bool,
    /// The server's decoded reply to the request.
    pub result: BatchResult,
    /// Whether the request has waited for a lock of another session.
    pub has_waited: bool,
}

/// One item in the recording of a run on a real server, from which the run can be repeated on
/// another server.
#[derive(Clone, Debug)]
pub enum Entry {
    /// The connection with this number opens. The bytes are its handshake and its initial settings.
    Open(usize, Vec<u8>),
    /// A request completes.
    Request(Exchange),
    /// The connection with this number closes.
    Close(usize),
    /// This SQL script runs as one of the steps of the setup, before a step that runs a program.
    SetupStep(Arc<str>),
    /// The setup script of the case runs.
    SetupScript,
    /// The query of a property has run. The fields are its SQL text and its result.
    Property(Arc<str>, BatchResult),
    /// The tables have these rows.
    Tables(Vec<Table>),
}

/// A recorded item, such as a request, with its start and end times in microseconds since
/// 1970-01-01 UTC.
pub type TimedEntry = (Entry, RangeInclusive<i64>);

/// Returns the time in microseconds since 1970-01-01 UTC.
pub(crate) fn now_micros() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_micros() as i64
}

/// The connections, requests and replies of a run so far, in a form that can be repeated on another
/// server.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    pub(super) entries: Vec<TimedEntry>,
    /// For each open connection, the IDs that MySQL has given to its prepared statements.
    statement_ids: BTreeMap<usize, Vec<[u8; 4]>>,
}

/// Replaces the OIDs of user-defined types in PostgreSQL's `Parse` messages with 0, so that the
/// server infers the types of those parameters. The OIDs would be wrong on another server.
fn erase_user_types(mut messages: &mut [u8]) {
    while messages.len() >= 5 {
        let length = (Reader(&messages[1..]).u32() as usize + 1).clamp(5, messages.len());
        let (message, rest) = messages.split_at_mut(length);
        if message[0] == b'P' {
            let mut body = Reader(&message[5..]);
            let _ = (body.text(), body.text(), body.u16());
            let start = length - body.0.len();
            for oid in message[start..].as_chunks_mut::<4>().0 {
                if Reader(oid).u32() >= FIRST_USER_OID {
                    oid.fill(0);
                }
            }
        }
        messages = rest;
    }
}

/// Rewrites the ID of the prepared statement in a MySQL command, so that the statements of each
/// connection are numbered from 1. MariaDB does not number them that way.
///
/// `ids` lists the IDs that the server has assigned on this connection. If `packet` prepares a
/// statement, its ID is read from `reply` and appended.
fn renumber_statements(packet: &mut [u8], reply: &[u8], ids: &mut Vec<[u8; 4]>) {
    match packet {
        [_, _, _, _, COM_STMT_PREPARE, ..] => {
            if let [_, _, _, _, 0, a, b, c, d, ..] = *reply {
                ids.push([a, b, c, d]);
            }
        }
        [_, _, _, _, code, rest @ ..] if STATEMENT_COMMANDS.contains(code) => {
            if let Some(id) = rest.first_chunk_mut::<4>()
                && let Some(at) = ids.iter().rposition(|known| known == id)
            {
                *id = (at as u32 + 1).to_le_bytes();
            }
        }
        _ => {}
    }
}

impl Execution<'_> {
    /// Returns the messages that open a session like that of `connection`.
    fn handshake(&self, connection: &Connection) -> Vec<u8> {
        let member = &self.members[connection.process];
        let level = member.isolation.name();
        if let Some(login) = connection.mysql.as_ref().and_then(|s| s.login.as_ref()) {
            let mut bytes = simulated_login(login);
            bytes.extend(command(COM_QUERY, &isolation_sql(member.isolation)));
            let script = member.connect.as_deref().unwrap_or_default();
            for range in sql_text::statements(script, Dialect::MySql) {
                bytes.extend(command(COM_QUERY, &script[range]));
            }
            return bytes;
        }
        let mut body = PROTOCOL_3_0.to_be_bytes().to_vec();
        body.extend([c_string("user"), c_string("postgres")].concat());
        for (name, value) in connection.parameters.iter().filter(|p| p.0 != "user") {
            body.extend([c_string(name), c_string(value)].concat());
        }
        body.push(0);
        // A startup message has no type byte.
        let mut bytes = frame(0, &body).split_off(1);
        if member.isolation != Isolation::ReadCommitted {
            bytes.extend(query(&format!(
                "SET default_transaction_isolation = '{level}'"
            )));
        }
        bytes.extend(member.connect.iter().flat_map(|script| query(script)));
        bytes
    }

    /// Records requests that have completed, each with the index of its connection.
    pub(super) fn transcribe(&self, completed: &[(usize, Running)]) {
        let mut recording = self.database.recording.borrow_mut();
        let Some(recording) = recording.as_mut() else {
            return;
        };
        for (at, running) in completed {
            let connection = &self.connections[*at];
            let request = &running.request;
            let period = running.start_micros..=now_micros();
            let ids = recording.statement_ids.entry(*at).or_insert_with(|| {
                let entry = Entry::Open(*at, self.handshake(connection));
                let instant = running.start_micros..=running.start_micros;
                recording.entries.push((entry, instant));
                Vec::new()
            });
            let mut bytes = request.bytes.clone();
            match connection.mysql {
                Some(_) => renumber_statements(&mut bytes, &connection.output, ids),
                None => erase_user_types(&mut bytes),
            }
            let sql = request.statement.as_ref().map(|s| Arc::clone(&s.sql));
            let exchange = Exchange {
                connection: *at,
                actor: Arc::clone(&self.members[connection.process].label),
                bytes,
                executes: sql.is_some(),
                sql: sql.or_else(|| request.analyzes.clone()),
                result: running.result.clone(),
                has_waited: running.has_waited,
            };
            recording.entries.push((Entry::Request(exchange), period));
        }
    }

    /// Records that the session of a connection ends.
    pub(super) fn transcribe_close(&self, at: usize) {
        if let Some(recording) = self.database.recording.borrow_mut().as_mut()
            && recording.statement_ids.remove(&at).is_some()
        {
            let now = now_micros();
            recording.entries.push((Entry::Close(at), now..=now));
        }
    }
}

/// Returns the traffic that has been recorded on `database`, and starts a new recording. An
/// `Entry::Close` is appended for each connection that is still open.
pub(crate) fn take_entries(database: &Database) -> Vec<TimedEntry> {
    let recording = database.recording.replace(Some(Recording::default()));
    let Recording {
        mut entries,
        statement_ids,
    } = recording.unwrap_or_default();
    let now = now_micros();
    entries.extend(
        statement_ids
            .keys()
            .map(|at| (Entry::Close(*at), now..=now)),
    );
    entries
}
