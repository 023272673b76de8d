//! Divides the bytes that a client sends into requests, which are the units of scheduling.
//!
//! A request is the messages up to a `Query`, `Sync` or `Flush`. A pipeline is divided further after
//! each `Execute`, because other sessions can run between its statements. See the PostgreSQL manual,
//! "Frontend/Backend Protocol".

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rowlock_model::schedule::Statement;
use rowlock_model::{Dialect, Value};
use rowlock_mysql_packets::Login;

use super::swap::{Direction, Swap};
use crate::postgres::decode::{self, Format};
use crate::postgres::frontend::{c_string, frame};
use crate::postgres::message::{FieldDescription, Message, Reader};
use crate::postgres::types::TypeNames;

const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;

pub(crate) const FIRST_USER_OID: u32 = 16_384;

/// The server's limits on the length of a startup message and of any other message, in bytes.
const MAX_STARTUP_LENGTH: usize = 10_004;
const MAX_LENGTH: usize = 1 << 30;

/// A protocol message, or a group of messages, that the proxy has completely received from a
/// client.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is never stored")]
pub(crate) enum Incoming {
    /// A request for TLS or GSSAPI encryption.
    Encryption,
    /// The protocol version and the startup parameters.
    Startup(u32, Vec<(String, String)>),
    /// A cancel request for the backend with this process ID.
    Cancel(i32),
    /// A MySQL client's answer to the greeting.
    Login(Login),
    /// The client uses a feature of the protocol that the proxy cannot forward. The string names
    /// the feature.
    Unsupported(&'static str),
    Request(Request),
    /// `Terminate`, or a malformed message.
    End,
}

/// The message that ends a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RequestEnd {
    /// A simple query or a function call.
    Query,
    #[default]
    Sync,
    Flush,
    /// A `Flush` that the proxy has added in order to split a pipeline of statements into separate
    /// requests. The client is not waiting for the replies yet.
    Pipeline,
}

/// A group of protocol messages from a client that the proxy holds, and sends to the server, as one
/// unit. It usually executes one statement.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) bytes: Vec<u8>,
    pub(crate) end: RequestEnd,
    /// The statement that the request starts to execute, if any.
    pub(crate) statement: Option<Statement>,
    /// A self-contained sequence of PostgreSQL messages that runs the same statement with the same
    /// arguments. It also works in another session, which has not prepared the statement.
    pub(crate) standalone: Vec<u8>,
    /// Whether the request continues an earlier statement, by sending `COPY` data or by fetching
    /// more rows from a portal.
    pub(crate) continues: bool,
    /// The SQL text of the last statement that the request parses or binds, if any.
    pub(crate) analyzes: Option<Arc<str>>,
    /// The replies that the server still owes for the request's extended-protocol messages, with
    /// one entry for each message. The entry of a `Describe` message is the name of the prepared
    /// statement, and the others are `None`.
    pub(crate) replies: VecDeque<Option<String>>,
    /// The result columns, as far as they are known.
    pub(crate) columns: Vec<FieldDescription>,
    /// The format codes of the result columns.
    pub(crate) formats: Vec<u16>,
    /// The index of the request's event in the run's list of events. It is set when the request is
    /// sent to the server, and is used to store the outcome in that event.
    pub(crate) event: Option<usize>,
    /// Whether the candidate fix that this run tries has already been applied to the request.
    pub(crate) is_rewritten: bool,
    /// Whether the request comes from the candidate fix that this run tries, and not from the
    /// client.
    pub(crate) is_added: bool,
    /// The error of an added statement that has aborted the transaction just before this request. The
    /// client gets it in place of the error that only says that the transaction is aborted.
    pub(crate) added_error: Option<Message>,
    /// Whether the proxy has made the request [cancel itself](Self::cancel_at_start).
    pub(crate) cancels_itself: bool,
}

impl Request {
    /// Makes PostgreSQL cancel the request before its statement has any effect. A signal from another
    /// session could not be timed to hit a short statement, so the session signals itself.
    pub(crate) fn cancel_at_start(&mut self) {
        let sql = c_string("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(10)");
        let name = c_string("rowlock cancel");
        self.cancels_itself = true;
        self.bytes = if self.end == RequestEnd::Query {
            frame(b'Q', &sql)
        } else {
            // After the error, the server skips the client's messages up to their `Sync`.
            let messages = [
                frame(b'C', &[b"S", &name[..]].concat()),
                frame(b'P', &[&name[..], &sql, &[0; 2]].concat()),
                frame(b'B', &[&[0], &name[..], &[0; 6]].concat()),
                frame(b'E', &[0; 5]),
                std::mem::take(&mut self.bytes),
            ];
            messages.concat()
        };
    }
}

#[derive(Debug, Default)]
pub(crate) struct Prepared {
    sql: Arc<str>,
    pub(crate) parameter_types: Vec<u32>,
    pub(crate) columns: Vec<FieldDescription>,
}

#[derive(Debug, Default)]
struct Portal {
    prepared: String,
    args: Vec<Value>,
    formats: Vec<u16>,
    /// The body of the `Bind` message that has created the portal, without the names of the portal
    /// and the statement at its start.
    binding: Vec<u8>,
    has_started: bool,
}

impl Prepared {
    /// Returns a `Parse` message that prepares `sql` under `name`, with the parameter types of this
    /// prepared statement.
    fn parse_message(&self, name: &str, sql: &str) -> Vec<u8> {
        let mut parse = [c_string(name), c_string(sql)].concat();
        parse.extend((self.parameter_types.len() as u16).to_be_bytes());
        for oid in &self.parameter_types {
            // The user's types get other OIDs whenever the setup runs, so the server infers them.
            parse.extend((if *oid < FIRST_USER_OID { *oid } else { 0 }).to_be_bytes());
        }
        frame(b'P', &parse)
    }
}

impl Portal {
    /// Returns the messages that prepare, bind and execute this portal's statement from scratch, so
    /// that they work in any session. `limit` is the encoded row limit of the `Execute` message.
    fn standalone(&self, prepared: &Prepared, limit: &[u8]) -> Vec<u8> {
        let messages = [
            prepared.parse_message("", &prepared.sql),
            frame(b'B', &[&[0, 0], &self.binding[..]].concat()),
            frame(b'D', b"P\0"),
            frame(b'E', &[&[0], limit].concat()),
            frame(b'S', &[]),
        ];
        messages.concat()
    }
}

/// The proxy's state for decoding the messages of one client connection: the bytes that have not
/// been processed yet, and the client's prepared statements and portals.
#[derive(Debug, Default)]
pub(crate) struct Frontend {
    pub(crate) buffer: Vec<u8>,
    pub(crate) has_started: bool,
    /// The message that ended the request with the `COPY` statement, while the server is waiting
    /// for the client's `COPY` data. Otherwise it is `None`.
    pub(crate) copy: Option<RequestEnd>,
    pub(crate) statements: BTreeMap<String, Prepared>,
    portals: BTreeMap<String, Portal>,
    /// The substitutions that the proxy applies to this client's strings, so that the database sees
    /// another email address, for example.
    pub(crate) swap: Swap,
}

/// Returns the format of a column or parameter, given the format codes of a `Bind` message.
pub(super) fn format_of(codes: &[u16], index: usize) -> Format {
    match codes.get(if codes.len() == 1 { 0 } else { index }) {
        Some(1) => Format::Binary,
        _ => Format::Text,
    }
}

impl Frontend {
    /// Returns the text of each statement that the client has prepared under a name.
    pub(crate) fn named_statements(&self) -> impl Iterator<Item = &str> {
        let named = self.statements.iter().filter(|(name, _)| !name.is_empty());
        named.map(|(_, prepared)| &*prepared.sql)
    }

    /// Returns a `Parse` message that prepares the client's statement `name` again, or `None` if
    /// there is no such statement. `replace` gets the SQL text, and returns a new text or `None` to
    /// keep it.
    pub(crate) fn parse_message(
        &self,
        name: &str,
        replace: impl Fn(&str) -> Option<String>,
    ) -> Option<Vec<u8>> {
        let prepared = self.statements.get(name)?;
        let sql = replace(&prepared.sql);
        Some(prepared.parse_message(name, sql.as_deref().unwrap_or(&prepared.sql)))
    }

    /// Removes the next complete item from the buffer. The previous request must have completed.
    pub(crate) fn next(&mut self) -> Option<Incoming> {
        if !self.has_started {
            return self.next_startup();
        }
        let mut awaits_copy_end = self.copy.is_some();
        let mut at = 0;
        let mut after_execute = None;
        let mut split = None;
        let (length, end) = loop {
            let header = self.buffer.get(at..at + 5)?;
            let kind = header[0];
            let length = Reader(&header[1..]).u32() as usize;
            if !(4..=MAX_LENGTH).contains(&length) || (kind == b'X' && at == 0) {
                return Some(Incoming::End);
            }
            if kind == b'X' {
                break (at, RequestEnd::Pipeline);
            }
            at += 1 + length;
            self.buffer.get(..at)?;
            if matches!(kind, b'E' | b'Q') {
                split = split.or(after_execute);
                after_execute = Some(at);
            }
            match kind {
                b'c' | b'f' if self.copy == Some(RequestEnd::Query) => {
                    break (at, RequestEnd::Query);
                }
                b'c' | b'f' => awaits_copy_end = false,
                _ if awaits_copy_end => {}
                b'Q' | b'F' => break (at, RequestEnd::Query),
                b'S' => break (at, RequestEnd::Sync),
                b'H' => break (at, RequestEnd::Flush),
                _ => {}
            }
        };
        let (length, end) = split.map_or((length, end), |at| (at, RequestEnd::Pipeline));
        let mut bytes: Vec<u8> = self.buffer.drain(..length).collect();
        let mut request = Request {
            end,
            ..Request::default()
        };
        if self.copy.take().is_some() {
            request.continues = true;
            request.replies.push_back(None);
        }
        let mut rest = &mut bytes[..];
        while let Some(&kind) = rest.first() {
            let length = Reader(&rest[1..]).u32() as usize;
            let (message, later) = rest.split_at_mut(1 + length);
            self.swap_values(kind, &mut message[5..]);
            self.interpret(kind, Reader(&message[5..]), &mut request);
            rest = later;
        }
        request.bytes = bytes;
        if end == RequestEnd::Pipeline {
            request.bytes.extend(frame(b'H', &[]));
        }
        Some(Incoming::Request(request))
    }

    fn next_startup(&mut self) -> Option<Incoming> {
        let length = Reader(self.buffer.get(..4)?).u32() as usize;
        if !(8..=MAX_STARTUP_LENGTH).contains(&length) {
            return Some(Incoming::End);
        }
        self.buffer.get(..length)?;
        let bytes: Vec<u8> = self.buffer.drain(..length).collect();
        let mut reader = Reader(&bytes[4..]);
        Some(match reader.u32() {
            SSL_REQUEST | GSS_REQUEST => Incoming::Encryption,
            CANCEL_REQUEST => Incoming::Cancel(reader.u32() as i32),
            version => {
                self.has_started = true;
                let mut parameters = Vec::new();
                while reader.0.len() > 1 {
                    parameters.push((reader.text().to_owned(), reader.text().to_owned()));
                }
                Incoming::Startup(version, parameters)
            }
        })
    }

    /// Substitutes values in the body of a client's message, so that the database sees other
    /// strings than the client has sent (see [`Swap`]). The SQL text of a named prepared statement
    /// is left unchanged, because the statement may be used again in a later run with other
    /// substitutions.
    fn swap_values(&self, kind: u8, body: &mut [u8]) {
        let swap = &self.swap;
        let direction = Direction::ToServer;
        match (kind, body) {
            _ if swap.is_empty() => {}
            (b'Q', text) | (b'P', [0, text @ ..]) => {
                let length = Reader(text).text().len();
                swap.in_sql(&mut text[..length], Dialect::Postgres, direction);
            }
            (b'B', body) => {
                let mut reader = Reader(body);
                let _portal = reader.text();
                let name = reader.text();
                let prepared = self.statements.get(name);
                let codes: Vec<u16> = (0..reader.u16()).map(|_| reader.u16()).collect();
                let start = body.len() - reader.0.len();
                let oid = |index: usize| prepared?.parameter_types.get(index).copied();
                swap.in_postgres_values(&mut body[start..], &codes, oid, direction);
            }
            _ => {}
        }
    }

    /// Decodes one message of the client, whose type byte is `kind`. Updates the tracked prepared
    /// statements and portals, and notes in `request` what the message parses or executes.
    fn interpret(&mut self, kind: u8, mut body: Reader<'_>, request: &mut Request) {
        let mut described = None;
        match kind {
            b'Q' => {
                request.standalone = frame(kind, body.0);
                request.statement = Some(Statement::batch(body.text()));
            }
            b'F' => {
                request.standalone = frame(kind, body.0);
                request.statement = Some(Statement::batch("/* FunctionCall */"));
            }
            b'P' => {
                let name = body.text().to_owned();
                let prepared = Prepared {
                    sql: body.text().into(),
                    parameter_types: (0..body.u16()).map(|_| body.u32()).collect(),
                    columns: Vec::new(),
                };
                request.analyzes = Some(prepared.sql.clone());
                self.statements.insert(name, prepared);
            }
            b'B' => request.analyzes = Some(self.bind(body)),
            b'D' => {
                described = match (body.take(1), body.text()) {
                    (b"S", name) => Some(name.to_owned()),
                    (_, name) => self.portals.get(name).map(|p| p.prepared.clone()),
                };
            }
            b'E' => match self.portals.get_mut(body.text()) {
                Some(portal) => {
                    let prepared = &self.statements[&portal.prepared];
                    request.columns = prepared.columns.clone();
                    request.formats = portal.formats.clone();
                    if std::mem::replace(&mut portal.has_started, true) {
                        request.continues = true;
                    } else {
                        request.standalone = portal.standalone(prepared, body.0);
                        request.statement =
                            Some(Statement::new(prepared.sql.clone(), portal.args.clone()));
                    }
                }
                // The portal of a cursor that `DECLARE` created.
                None => request.continues = true,
            },
            _ => {}
        }
        if matches!(kind, b'P' | b'B' | b'D' | b'E' | b'C') {
            request.replies.push_back(described);
        }
    }

    /// Records the portal that a `Bind` message creates, and returns its statement.
    fn bind(&mut self, mut body: Reader<'_>) -> Arc<str> {
        let portal = body.text().to_owned();
        let name = body.text();
        let created_by_sql = || Prepared {
            sql: format!("EXECUTE {name}").into(),
            ..Prepared::default()
        };
        let prepared = self.statements.entry(name.to_owned());
        let prepared = prepared.or_insert_with(created_by_sql);
        let binding = body.0.to_vec();
        let codes: Vec<u16> = (0..body.u16()).map(|_| body.u16()).collect();
        let oid = |index: usize| prepared.parameter_types.get(index).copied();
        let args = read_values(&mut body, &codes, oid);
        let created = Portal {
            prepared: name.to_owned(),
            args,
            formats: (0..body.u16()).map(|_| body.u16()).collect(),
            binding,
            has_started: false,
        };
        self.portals.insert(portal, created);
        prepared.sql.clone()
    }
}

/// Reads a count and that many values, as in `Bind` and `DataRow`. `oid` gives each value's type.
pub(crate) fn read_values(
    body: &mut Reader<'_>,
    formats: &[u16],
    oid: impl Fn(usize) -> Option<u32>,
) -> Vec<Value> {
    let types = TypeNames::default();
    let count = usize::from(body.u16());
    let value = |index| match usize::try_from(body.u32() as i32) {
        Err(_) => Value::Null,
        Ok(length) => {
            let oid = oid(index).unwrap_or(0);
            let format = format_of(formats, index);
            decode::value(oid, format, body.take(length), &types)
        }
    };
    (0..count).map(value).collect()
}
