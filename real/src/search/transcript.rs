//! Records what the processes of a case send in serial runs, and what the server replies, so that
//! the same requests can be sent to a simulator.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{BatchResult, Isolation};
use rowlock_oracle::Table;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

use super::confirm::initial_seeds;
use super::outcome::{distinct_orders, now_micros};
use crate::client::mysql::{COM_QUERY, COM_STMT_PREPARE, command, simulated_login};
use crate::postgres::frontend::{PROTOCOL_3_0, c_string, frame, query};
use crate::postgres::message::Reader;
use crate::proxy::connection::{Connection, Running};
use crate::proxy::database::Database;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::request::FIRST_USER_OID;
use crate::proxy::runner::Histories;
use crate::proxy::{Halt, Interrupt};

/// The queries for the names that a server gives to itself, its user and its database.
const POSTGRES_IDENTITY: &str = "SELECT version(), current_setting('server_version'), \
    current_setting('server_version_num'), current_user::text, current_database()::text";
const MYSQL_IDENTITY: &str = "SELECT VERSION(), CURRENT_USER(), USER(), DATABASE(), @@hostname";

/// The codes of MySQL's commands that begin with the ID of a prepared statement.
const STATEMENT_COMMANDS: [u8; 5] = [0x17, 0x18, 0x19, 0x1a, 0x1c];

/// The options of [`Proxy::record_serial_runs`](super::Proxy::record_serial_runs).
#[derive(Clone, Copy, Debug)]
pub struct RecordingOptions {
    /// The seed of the check, from which those of the programs are derived.
    pub seed: u64,
    /// How long a program may be idle.
    pub program_timeout: Duration,
    /// Whether PostgreSQL avoids hash joins, merge joins and hash aggregation, which return rows in
    /// orders that the simulator does not try.
    pub avoids_hashing: bool,
}

/// A request and the server's reply.
#[derive(Clone, Debug)]
pub struct Exchange {
    /// The number of the connection.
    pub connection: usize,
    /// The label of its process.
    pub actor: Arc<str>,
    /// The client's messages, without the identifiers that only this server knows.
    pub bytes: Vec<u8>,
    /// The statement that it executes or prepares, if any.
    pub sql: Option<Arc<str>>,
    /// Whether it starts a statement, so that `result` holds that statement's rows.
    pub executes: bool,
    /// The reply.
    pub result: BatchResult,
    /// Whether it waited for a lock of another session.
    pub has_waited: bool,
}

/// Something that happens in a run on a server.
#[derive(Clone, Debug)]
pub enum Entry {
    /// The connection with this number opens. The bytes are its handshake and its initial settings.
    Open(usize, Vec<u8>),
    /// A request completes.
    Request(Exchange),
    /// The connection with this number closes.
    Close(usize),
    /// The setup script of the case runs.
    SetupScript,
    /// The query of a property has this result.
    Property(Arc<str>, BatchResult),
    /// The tables have these rows.
    Tables(Vec<Table>),
}

/// An entry, and the period in which it happened, in microseconds since 1970-01-01 UTC.
pub type TimedEntry = (Entry, RangeInclusive<i64>);

/// One serial run on a server.
#[derive(Clone, Debug)]
pub struct Transcript {
    /// The setup, followed by the initial rows. It is empty if the run started from the same state as the previous one.
    pub setup: Vec<TimedEntry>,
    /// The requests of the processes, followed by the final state.
    pub run: Vec<TimedEntry>,
    /// The names that the server gives to itself, its user and its database.
    pub names: Vec<String>,
    /// The label of the process that did not end, if the run stopped at one.
    pub unfinished: Option<Arc<str>>,
}

/// The entries that have been recorded so far.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    entries: Vec<TimedEntry>,
    /// For each open connection, the IDs that MySQL has given to its prepared statements.
    statement_ids: BTreeMap<usize, Vec<[u8; 4]>>,
}

/// Lets the server infer the types of parameters that are declared with the OID of a user's type.
fn erase_user_types(mut messages: &mut [u8]) {
    while messages.len() >= 5 {
        let length = (Reader(&messages[1..]).u32() as usize + 1).clamp(5, messages.len());
        let (message, rest) = messages.split_at_mut(length);
        if message[0] == b'P' {
            let mut body = Reader(&message[5..]);
            let _ = (body.text(), body.text(), body.u16());
            let start = length - body.0.len();
            for oid in message[start..].chunks_exact_mut(4) {
                if Reader(oid).u32() >= FIRST_USER_OID {
                    oid.fill(0);
                }
            }
        }
        messages = rest;
    }
}

/// Numbers MySQL's prepared statements from 1 on each connection, which MariaDB does not.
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
            let isolation = format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}");
            bytes.extend(command(COM_QUERY, &isolation));
            let script = member.connect.as_deref().unwrap_or_default();
            for range in rowlock_model::sql_text::statements(script, rowlock_model::Dialect::MySql)
            {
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
    pub(crate) fn transcribe(&self, completed: &[(usize, Running)]) {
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
    pub(crate) fn transcribe_close(&self, at: usize) {
        if let Some(recording) = self.database.recording.borrow_mut().as_mut()
            && recording.statement_ids.remove(&at).is_some()
        {
            let now = now_micros();
            recording.entries.push((Entry::Close(at), now..=now));
        }
    }

    /// Runs the query of a property.
    fn observe_property(&mut self, sql: &str) -> TimedEntry {
        let start = now_micros();
        let mut result = BatchResult::default();
        match self.observer.query(sql, &[]) {
            Ok(reply) => result.replies.push(reply),
            Err(error) => result.error = Some(error),
        }
        (Entry::Property(sql.into(), result), start..=now_micros())
    }
}

/// Returns the entries that have been recorded, and starts a new recording.
fn take_entries(database: &Database) -> Vec<TimedEntry> {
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

/// Puts the database into its initial state. Returns the setup, if it had to run.
fn record_setup(
    database: &mut Database,
    case: &Case,
    is_first: bool,
    interrupt: Interrupt<'_>,
) -> Result<Vec<TimedEntry>, Halt> {
    // PostgreSQL copies the initial state of a later run from a template.
    let must_run = is_first || database.mysql().is_some();
    if must_run {
        database.keeps_setup = false;
        database.forget_setup().map_err(Halt::Error)?;
    }
    take_entries(database);
    let start = now_micros();
    database.reset(case, interrupt)?;
    let mut entries = take_entries(database);
    if must_run || !entries.is_empty() {
        let mut requests = entries.iter().filter(|e| matches!(e.0, Entry::Request(_)));
        let start = requests.next_back().map_or(start, |last| *last.1.end());
        entries.push((Entry::SetupScript, start..=now_micros()));
    }
    Ok(entries)
}

/// Runs the serial orders of a case.
pub(crate) fn record(
    database: &mut Database,
    case: &Case,
    options: RecordingOptions,
    interrupt: Interrupt<'_>,
) -> Result<Vec<Transcript>, Halt> {
    let identity = match database.mysql() {
        Some(_) => MYSQL_IDENTITY,
        None => POSTGRES_IDENTITY,
    };
    let policy = Policy {
        idle_timeout: Some(options.program_timeout),
        avoids_hashing: options.avoids_hashing,
        controls_timers: true,
        skips_waits: true,
        seeds: initial_seeds(case, options.seed),
        ..Policy::default()
    };
    let mut transcripts = Vec::new();
    for order in distinct_orders(case) {
        let mut setup = record_setup(database, case, transcripts.is_empty(), interrupt)?;
        let mut histories = Histories::default();
        let mut run = Execution::new(database, policy.clone(), &mut histories, interrupt)?;
        let names = run.query(identity)?.rows.concat();
        if !setup.is_empty() {
            let start = now_micros();
            setup.push((Entry::Tables(run.tables()?), start..=now_micros()));
        }
        run.start_serial_run(case)?;
        let mut unfinished = None;
        for turn in &order {
            if !run.take_turn(turn)? {
                unfinished = Some(Arc::clone(&case.processes[turn.process].label));
                break;
            }
        }
        // A statement that is still running is not in the transcript, but may yet commit.
        let is_quiet = !run.connections.iter().any(Connection::is_busy);
        let mut entries = take_entries(database);
        for property in case.properties.iter().filter(|_| is_quiet) {
            if let Test::Sql(sql) = &property.test {
                entries.push(run.observe_property(&sql.text));
            }
        }
        let start = now_micros();
        match run.tables() {
            Ok(tables) if is_quiet => entries.push((Entry::Tables(tables), start..=now_micros())),
            // A process has kept a table locked.
            Ok(_) | Err(Halt::Limit(_)) => {}
            Err(halt) => return Err(halt),
        }
        transcripts.push(Transcript {
            setup,
            run: entries,
            names: names.iter().map(ToString::to_string).collect(),
            unfinished,
        });
    }
    Ok(transcripts)
}
