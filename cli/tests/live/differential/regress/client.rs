//! A client for PostgreSQL's simple query protocol, used for both sides. A driver would hide the
//! command tags, the column types and the transaction status.

use std::io::{self, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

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
    socket: BufReader<UnixStream>,
    directory: PathBuf,
    pub(super) status: Status,
}

impl Client {
    /// Connects to the socket in `directory`.
    pub(super) fn connect(directory: &Path) -> io::Result<Client> {
        let mut socket = UnixStream::connect(directory.join(".s.PGSQL.5432"))?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let startup = b"\0\x03\0\0user\0postgres\0database\0postgres\0TimeZone\0UTC\0\0";
        socket.write_all(&frame(0, startup)[1..])?;
        let mut client = Client {
            socket: BufReader::new(socket),
            directory: directory.to_owned(),
            status: Status::Idle,
        };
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
        let sent = self.send(b'Q', &[sql.as_bytes(), b"\0"].concat());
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

    fn send(&mut self, kind: u8, body: &[u8]) -> io::Result<()> {
        self.socket.get_mut().write_all(&frame(kind, body))
    }

    /// Reads up to `ReadyForQuery` (PostgreSQL manual, "Message Formats").
    fn receive(&mut self, input: &str, reply: &mut Reply) -> io::Result<()> {
        let mut current = Completion::default();
        loop {
            let mut header = [0; 5];
            self.socket.read_exact(&mut header)?;
            let mut body = vec![0; Fields(&header[1..]).number(4) as usize - 4];
            self.socket.read_exact(&mut body)?;
            let mut fields = Fields(&body);
            match header[0] {
                b'T' => current.columns = fields.list(Fields::column),
                b'D' => current.rows.push(fields.list(Fields::value)),
                b'd' => current.rows.push(vec![Some(fields.text(body.len()))]),
                b'C' => {
                    current.tag = fields.string();
                    reply.completions.push(std::mem::take(&mut current));
                }
                b'G' => {
                    self.send(b'd', input.as_bytes())?;
                    self.send(b'c', &[])?;
                }
                b'E' => {
                    let field = |kind: u8| {
                        let mut all = body.split(|byte| *byte == 0);
                        let found = all.find_map(|field| field.strip_prefix(&[kind]));
                        String::from_utf8_lossy(found.unwrap_or_default()).into_owned()
                    };
                    let (code, message) = (field(b'C'), field(b'M'));
                    reply.error = Some(Error { code, message });
                }
                b'Z' => {
                    reply.status = match body[0] {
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

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// The unread part of a message.
struct Fields<'m>(&'m [u8]);

impl<'m> Fields<'m> {
    fn take(&mut self, length: usize) -> &'m [u8] {
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        taken
    }

    fn number(&mut self, length: usize) -> u32 {
        let bytes = self.take(length).iter();
        bytes.fold(0, |number, byte| (number << 8) | u32::from(*byte))
    }

    fn text(&mut self, length: usize) -> String {
        String::from_utf8_lossy(self.take(length)).into_owned()
    }

    fn string(&mut self) -> String {
        let text = self.text(self.0.iter().take_while(|byte| **byte != 0).count());
        self.take(1);
        text
    }

    fn list<T>(&mut self, item: fn(&mut Self) -> T) -> Vec<T> {
        (0..self.number(2)).map(|_| item(self)).collect()
    }

    fn value(&mut self) -> Option<String> {
        let length = self.number(4);
        (length != u32::MAX).then(|| self.text(length as usize))
    }

    fn column(&mut self) -> (String, u32) {
        /// `FirstGenbkiObjectId`. Only smaller OIDs are the same in every installation.
        const FIRST_VARIABLE_OID: u32 = 10_000;
        let name = self.string();
        self.take(6);
        let oid = self.number(4);
        self.take(8);
        (name, oid.min(FIRST_VARIABLE_OID))
    }
}
