//! A small PostgreSQL driver for programs in memory. All values are sent and received as text.

use std::fmt::{Debug, Display};
use std::io;
use std::str::FromStr;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::{DataRowBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;

use crate::{Process, Socket};

/// The assumption behind each use of the codec, whose other end is Rowlock's own server.
const WELL_FORMED: &str = "the message is well-formed";

/// The value of a parameter of a statement.
pub type Value<'a> = &'a (dyn Display + Sync);

/// The reason why a statement or an attempt to connect has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The connection was refused or has ended.
    Disconnected,
    /// The server has rejected a statement with this SQLSTATE, and the connection is still open.
    Rejected(String),
    /// Something other than the database has failed, such as [`Process::try_report`].
    Io,
}

impl From<io::Error> for Error {
    fn from(_: io::Error) -> Error {
        Error::Io
    }
}

impl Error {
    /// Returns whether the transaction has failed with a serialization failure, and should be retried.
    pub fn is_serialization_failure(&self) -> bool {
        matches!(self, Error::Rejected(code) if code == "40001")
    }

    /// Returns whether a later attempt can succeed, as after a lost connection, a deadlock or a timeout.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Disconnected => true,
            Error::Io => false,
            Error::Rejected(code) => matches!(&code[..2], "08" | "40" | "53" | "55" | "57"),
        }
    }
}

/// A row of a result.
#[derive(Clone, Debug)]
pub struct Row(Vec<Option<String>>);

impl Row {
    fn decode(body: &DataRowBody) -> Row {
        let text = |range| String::from_utf8_lossy(&body.buffer()[range]).into_owned();
        let values = body.ranges().map(|range| Ok(range.map(text)));
        Row(values.collect().expect(WELL_FORMED))
    }

    /// Returns the value in a column, counted from 0, or `None` if it is null.
    ///
    /// # Panics
    ///
    /// Panics if the row has no such column, or if its text is not a `T`.
    pub fn nullable<T: FromStr<Err: Debug>>(&self, column: usize) -> Option<T> {
        let text = self.0[column].as_ref()?;
        Some(text.parse().expect("the column has this type"))
    }

    /// Like [`nullable`](Self::nullable), but also panics if the value is null.
    pub fn get<T: FromStr<Err: Debug>>(&self, column: usize) -> T {
        self.nullable(column).expect("the column is not null")
    }

    /// Returns whether a column of the type `boolean` is true.
    pub fn is_true(&self, column: usize) -> bool {
        self.0[column].as_deref() == Some("t")
    }
}

/// The result of a statement.
#[derive(Clone, Debug, Default)]
pub struct Reply {
    /// The rows that it has returned.
    pub rows: Vec<Row>,
    /// The number of rows that it has returned or changed.
    pub count: u64,
}

/// A session in autocommit mode, which ends when this value is dropped.
#[derive(Debug)]
pub struct Connection {
    /// The socket, or `None` once the driver has noticed the end of the connection.
    socket: Option<Socket>,
    unparsed: BytesMut,
    is_notified: bool,
}

impl Connection {
    /// Connects to the server.
    ///
    /// # Errors
    ///
    /// Fails during an outage.
    pub async fn open(process: &Process) -> Result<Connection, Error> {
        let mut connection = Connection {
            socket: Some(process.connect().map_err(|_| Error::Disconnected)?),
            unparsed: BytesMut::new(),
            is_notified: false,
        };
        let mut request = BytesMut::new();
        frontend::startup_message([("user", "postgres")], &mut request).expect(WELL_FORMED);
        connection.exchange(request).await?;
        Ok(connection)
    }

    /// Returns whether a call has failed with [`Error::Disconnected`], as all later ones will.
    pub fn is_closed(&self) -> bool {
        self.socket.is_none()
    }

    /// Returns whether the idle connection has received a notification or has ended. The driver reads
    /// either with the reply to the next statement.
    pub fn is_readable(&self) -> bool {
        self.socket.as_ref().is_none_or(Socket::is_readable)
    }

    /// Returns whether the driver has read a notification since the last call.
    pub fn take_notification(&mut self) -> bool {
        std::mem::take(&mut self.is_notified)
    }

    /// Runs `sql` with `values` for `$1`, `$2` and so on. Like psycopg, it uses the simple protocol if
    /// there are no values.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the statement, or if the connection ends.
    pub async fn execute(&mut self, sql: &str, values: &[Value<'_>]) -> Result<Reply, Error> {
        let mut request = BytesMut::new();
        if values.is_empty() {
            frontend::query(sql, &mut request).expect(WELL_FORMED);
        } else {
            encode_extended(sql, values, &mut request);
        }
        self.exchange(request).await
    }

    /// Commits the open transaction if its work has this successful `result`, and otherwise rolls it back.
    ///
    /// # Errors
    ///
    /// Returns the error of the statement that ends the transaction, or else that of `result`.
    pub async fn end_transaction<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        let end = if result.is_ok() { "COMMIT" } else { "ROLLBACK" };
        self.execute(end, &[]).await?;
        result
    }

    /// Sends a request, and reads the messages up to `ReadyForQuery` and any that have arrived with it.
    async fn exchange(&mut self, request: BytesMut) -> Result<Reply, Error> {
        let socket = self.socket.as_ref().ok_or(Error::Disconnected)?;
        socket.send(request.into());
        let mut reply = Reply::default();
        let mut error = None;
        let mut is_ready = false;
        while error != Some(Error::Disconnected) && !(is_ready && self.unparsed.is_empty()) {
            match Message::parse(&mut self.unparsed).expect(WELL_FORMED) {
                None => match &socket.receive().await[..] {
                    [] => error = Some(Error::Disconnected),
                    bytes => self.unparsed.extend_from_slice(bytes),
                },
                Some(Message::DataRow(body)) => reply.rows.push(Row::decode(&body)),
                Some(Message::CommandComplete(body)) => {
                    let last_word = body.tag().expect(WELL_FORMED).rsplit(' ').next();
                    reply.count = last_word.and_then(|word| word.parse().ok()).unwrap_or(0);
                }
                Some(Message::ErrorResponse(body)) => error = Some(decode_error(&body)),
                Some(Message::NotificationResponse(_)) => self.is_notified = true,
                Some(Message::ReadyForQuery(_)) => is_ready = true,
                Some(_) => {}
            }
        }
        if error == Some(Error::Disconnected) {
            self.socket = None;
        }
        error.map_or(Ok(reply), Err)
    }
}

fn encode_extended(sql: &str, values: &[Value<'_>], request: &mut BytesMut) {
    let encode = |value: &Value<'_>, buffer: &mut BytesMut| {
        buffer.extend_from_slice(value.to_string().as_bytes());
        Ok(IsNull::No)
    };
    frontend::parse("", sql, [], request).expect(WELL_FORMED);
    let bound = frontend::bind("", "", [], values, encode, [], request);
    assert!(bound.is_ok(), "{WELL_FORMED}");
    frontend::describe(b'P', "", request).expect(WELL_FORMED);
    frontend::execute("", 0, request).expect(WELL_FORMED);
    frontend::sync(request);
}

fn decode_error(body: &ErrorResponseBody) -> Error {
    let field = |kind: u8| {
        let found = body.fields().find(|field| Ok(field.type_() == kind));
        let found = found.ok().flatten().expect(WELL_FORMED);
        String::from_utf8_lossy(found.value_bytes()).into_owned()
    };
    if field(b'S') == "FATAL" {
        Error::Disconnected
    } else {
        Error::Rejected(field(b'C'))
    }
}
