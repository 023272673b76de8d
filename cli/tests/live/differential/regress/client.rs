//! A client for PostgreSQL's simple query protocol, used for both sides. A driver would hide the
//! command tags, the column types and the transaction status.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use tokio_postgres::fallible_iterator::FallibleIterator;

/// `FirstGenbkiObjectId`. Only smaller OIDs are the same in every installation.
const FIRST_VARIABLE_OID: u32 = 10_000;

/// The longest wait for a message. It ends a statement that blocks forever.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A row in text format.
pub(super) type Row = Vec<Option<String>>;

/// The result of one statement of a query.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Completion {
    /// The name and the type OID of each column.
    pub(super) columns: Vec<(String, u32)>,
    pub(super) rows: Vec<Row>,
    pub(super) tag: String,
}

/// An error response.
#[derive(Clone, Debug)]
pub(super) struct Error {
    pub(super) code: String,
    pub(super) message: String,
}

/// The transaction status of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Status {
    #[default]
    Idle,
    InTransaction,
    Aborted,
    Disconnected,
}

/// The response to a query.
#[derive(Clone, Debug, Default)]
pub(super) struct Reply {
    pub(super) completions: Vec<Completion>,
    pub(super) error: Option<Error>,
    pub(super) status: Status,
}

impl Reply {
    /// Returns the SQLSTATE of the error, if there is one.
    pub(super) fn code(&self) -> Option<&str> {
        self.error.as_ref().map(|error| &*error.code)
    }

    /// Returns the last command tag, or an empty string after an error.
    pub(super) fn tag(&self) -> &str {
        let last = self.completions.last().filter(|_| self.error.is_none());
        last.map_or("", |last| &last.tag)
    }
}

/// A session of the user `postgres` in the database `postgres`.
pub(super) struct Client {
    socket: UnixStream,
    received: BytesMut,
    directory: PathBuf,
    pub(super) status: Status,
}

impl Client {
    /// Connects to the socket in `directory`.
    pub(super) fn connect(directory: &Path) -> io::Result<Client> {
        let socket = UnixStream::connect(directory.join(".s.PGSQL.5432"))?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let mut client = Client {
            socket,
            received: BytesMut::new(),
            directory: directory.to_owned(),
            status: Status::Idle,
        };
        let parameters = [
            ("user", "postgres"),
            ("database", "postgres"),
            ("TimeZone", "UTC"),
        ];
        client.send(|out| frontend::startup_message(parameters, out))?;
        client.receive("", &mut Reply::default())?;
        Ok(client)
    }

    /// Replaces the session with a new one.
    pub(super) fn reconnect(&mut self) -> io::Result<()> {
        *self = Client::connect(&self.directory)?;
        Ok(())
    }

    /// Sends a query. `input` is the data for `COPY FROM STDIN`.
    pub(super) fn query(&mut self, sql: &str, input: &str) -> Reply {
        let mut reply = Reply::default();
        let sent = self.send(|out| frontend::query(sql, out));
        if let Err(error) = sent.and_then(|()| self.receive(input, &mut reply)) {
            reply.status = Status::Disconnected;
            reply.error.get_or_insert(Error {
                code: "08006".to_owned(),
                message: error.to_string(),
            });
        }
        self.status = reply.status;
        reply
    }

    fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> io::Result<()> {
        let mut out = BytesMut::new();
        write(&mut out)?;
        self.socket.write_all(&out)
    }

    fn next_message(&mut self) -> io::Result<Message> {
        loop {
            if let Some(message) = Message::parse(&mut self.received)? {
                return Ok(message);
            }
            let mut chunk = [0; 8192];
            match self.socket.read(&mut chunk)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => self.received.extend_from_slice(&chunk[..length]),
            }
        }
    }

    /// Reads up to `ReadyForQuery`.
    fn receive(&mut self, input: &str, reply: &mut Reply) -> io::Result<()> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let mut current = Completion::default();
        loop {
            match self.next_message()? {
                Message::RowDescription(body) => {
                    let fields = body.fields();
                    let columns = fields
                        .map(|f| Ok((f.name().to_owned(), f.type_oid().min(FIRST_VARIABLE_OID))));
                    current.columns = columns.collect()?;
                }
                Message::DataRow(body) => {
                    let value = |range| text(&body.buffer()[range]);
                    let values = body.ranges().map(|range| Ok(range.map(value)));
                    current.rows.push(values.collect()?);
                }
                Message::CopyData(body) => current.rows.push(vec![Some(text(body.data()))]),
                Message::CommandComplete(body) => {
                    body.tag()?.clone_into(&mut current.tag);
                    reply.completions.push(std::mem::take(&mut current));
                }
                Message::CopyInResponse(_) => self.send(|out| {
                    frontend::CopyData::new(input.as_bytes())?.write(out);
                    frontend::copy_done(out);
                    Ok(())
                })?,
                Message::ErrorResponse(body) => {
                    let field = |kind| {
                        let found = body.fields().find(|field| Ok(field.type_() == kind));
                        found.map(|field| field.map(|f| text(f.value_bytes())).unwrap_or_default())
                    };
                    let code = field(b'C')?;
                    let message = field(b'M')?;
                    reply.error = Some(Error { code, message });
                }
                Message::ReadyForQuery(body) => {
                    reply.status = match body.status() {
                        b'I' => Status::Idle,
                        b'T' => Status::InTransaction,
                        _ => Status::Aborted,
                    };
                    return Ok(());
                }
                _ => {}
            }
        }
    }
}
