//! The server operations that a wire protocol needs beyond [`Database`].
//!
//! A protocol message becomes an ordinary [`Request`], so it blocks, pauses and leaves a footprint
//! like any other. See the PostgreSQL manual, "Frontend/Backend Protocol", section "Message Flow".
//! MySQL's commands map to the same requests: `COM_QUERY` is a simple query, and `COM_STMT_PREPARE`
//! and `COM_STMT_EXECUTE` are steps of the extended protocol.
//!
//! [`Database`]: crate::database::Database

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, Isolation, TransactionStatus, Value};

use crate::database::{Progress, Request, Response, StatementId};
use crate::mysql_protocol::MySqlReport;

/// The object identifier of a type in `pg_type`.
pub type Oid = u32;

/// A request from a client that speaks the wire protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientRequest {
    /// A simple query, which may contain several statements.
    Query(Arc<str>),
    /// A step of the extended query protocol, with the values of its parameters. A [`Value::Text`]
    /// is converted by the input function of the parameter's type.
    Extended(ExtendedStatement, Arc<[Value]>),
}

/// A step of the extended query protocol, without the values of its parameters.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExtendedStatement {
    /// The text of one statement. Empty for [`ExtendedAction::Sync`].
    pub sql: Arc<str>,
    /// The declared parameter types. The server infers those that are 0 or missing.
    pub parameter_types: Arc<[Oid]>,
    /// The operation on the statement.
    pub action: ExtendedAction,
    /// Whether a `Sync` message follows, so that this step also ends the implicit transaction.
    pub syncs: bool,
    /// If an earlier step has analyzed the statement that this one executes, the result type that
    /// the client was told then.
    pub prepared: Option<ResultType>,
}

/// The name, type and type modifier of each result column. Those of a prepared statement must not
/// change.
pub type ResultType = Arc<[(Arc<str>, Oid, i32)]>;

/// The message of PostgreSQL's error 0A000 for a prepared statement whose [`ResultType`] has changed.
pub const RESULT_TYPE_CHANGED: &str = "cached plan must not change result type";

/// The operation of an [`ExtendedStatement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ExtendedAction {
    /// Analyzes the statement without executing it, as `Parse` does. This takes table locks and may
    /// take the transaction's snapshot.
    Describe,
    /// Analyzes the statement and executes it to completion.
    Execute,
    /// Only ends the implicit transaction.
    Sync,
    /// Applies the options of a MySQL client's handshake, and then executes the statement.
    Initialize {
        /// Whether an `UPDATE` reports matched instead of changed rows (`CLIENT_FOUND_ROWS`).
        counts_found_rows: bool,
        /// Whether the session first starts afresh, as with `COM_RESET_CONNECTION`.
        resets: bool,
    },
}

/// The server's answer to a [`ClientRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClientReply {
    /// [`Response::Batch`] for a simple query, and [`Response::Exec`] otherwise.
    pub response: Response,
    /// Everything else that the client is told.
    pub report: SessionReport,
}

/// The protocol-level information that accompanies a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SessionReport {
    /// The transaction status for `ReadyForQuery`.
    pub status: TransactionStatus,
    /// One description for each statement of the request that was analyzed successfully, in order.
    pub descriptions: Vec<Description>,
    /// The reported settings that have changed, with their new values (`ParameterStatus`).
    pub changed_settings: Vec<(Arc<str>, Arc<str>)>,
    /// The notifications to deliver, oldest first.
    pub notifications: Vec<Notification>,
    /// MySQL's metadata, which replaces descriptions, settings and notifications.
    pub mysql: MySqlReport,
    /// Whether the request has changed a setting or a variable of the session beyond its transaction,
    /// in whichever way: with `SET`, for example, or in a function. The client is not told this.
    pub changes_session: bool,
    /// Whether the session has something that outlasts its transactions and ends with it: a
    /// session-level lock, a `LISTEN`, a temporary table, a cursor, a statement of SQL's `PREPARE`, or
    /// the modes for its next transaction. The client is not told this.
    pub has_session_objects: bool,
    /// Whether the request has read a value that identifies the session or comes from its earlier
    /// statements, such as `currval()` or `@@last_insert_id`, even in a trigger. The client is not told this.
    pub reads_session: bool,
    /// Whether the session is in a transaction whose snapshot the next query will fix, even a query that
    /// reads no table. The client is not told this.
    pub awaits_snapshot: bool,
}

/// The parameter and result types of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Description {
    /// The type of each parameter, declared or inferred.
    pub parameters: Vec<TypeInfo>,
    /// The result columns, or `None` if the statement returns no result set.
    pub columns: Option<Vec<ColumnDescription>>,
}

impl Description {
    /// Returns the result type, which is empty if the statement returns no result set.
    pub fn result_type(&self) -> ResultType {
        let columns = self.columns.iter().flatten();
        columns
            .map(|c| (Arc::clone(&c.name), c.type_info.oid, c.type_modifier))
            .collect()
    }
}

/// A result column, as in a `RowDescription` message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ColumnDescription {
    /// The column name.
    pub name: Arc<str>,
    /// The column's type. For a domain, this is its base type.
    pub type_info: TypeInfo,
    /// The type modifier (`atttypmod`), or -1.
    pub type_modifier: i32,
    /// The table's OID and the attribute number, if the column is a plain column of a table.
    pub origin: Option<(Oid, i16)>,
}

/// A type, in enough detail to encode and decode its values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TypeInfo {
    /// The type's OID. Built-in types have the same OIDs as on a real server.
    pub oid: Oid,
    /// How values of the type are represented.
    pub kind: TypeKind,
}

/// The category of a type, which determines its binary format.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TypeKind {
    /// A built-in type, whose OID determines its format.
    Builtin,
    /// An enum, or another type whose binary format is its text, such as `citext`.
    Textual,
    /// An array with this element type.
    Array(Arc<TypeInfo>),
    /// A composite type with these field types.
    Composite(Arc<[TypeInfo]>),
}

/// A notification for a listening session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Notification {
    /// The process ID of the notifying backend.
    pub pid: i32,
    /// The channel.
    pub channel: Arc<str>,
    /// The payload, which may be empty.
    pub payload: Arc<str>,
}

/// The server's side of the wire protocol.
pub trait Protocol {
    /// Returns the database product whose protocol the clients speak.
    fn protocol_dialect(&self) -> Dialect;

    /// Returns whether the checked processes connect through a [pooler](crate::pooler).
    fn has_pooler(&self) -> bool {
        false
    }

    /// Returns whether a client waits because all server connections of the pooler are in use.
    fn is_pool_exhausted(&self) -> bool {
        false
    }

    /// Returns a statement that performs this step when it is submitted as a [`Request::Exec`].
    /// Equal steps get the same identifier.
    fn prepare_extended(&mut self, statement: &ExtendedStatement) -> StatementId;

    /// Returns the step that a statement from [`prepare_extended`](Self::prepare_extended) performs,
    /// or `None` if its text alone prepares the same statement.
    fn extended_statement(&self, statement: StatementId) -> Option<ExtendedStatement>;

    /// Declares that a session's client speaks the wire protocol, so that the server collects its
    /// [`SessionReport`]. Calling it again has no effect.
    fn attach(&mut self, session: SessionId);

    /// Returns and clears what has been collected for an attached session. The caller calls it
    /// after every completed request, and may call it for an idle session to fetch notifications.
    fn take_report(&mut self, session: SessionId) -> SessionReport;

    /// Returns whether an idle session has notifications to deliver.
    fn has_notifications(&self, session: SessionId) -> bool;

    /// Declares that the client of a session that is not attached keeps the notifications that are
    /// delivered to it until it takes them. They are then part of the state.
    fn keep_notifications(&mut self, session: SessionId);

    /// Returns whether [`take_kept_notification`](Self::take_kept_notification) would return one.
    fn has_kept_notification(&self, session: SessionId) -> bool;

    /// Removes the oldest notification that a client has kept, and returns its channel and payload.
    fn take_kept_notification(&mut self, session: SessionId) -> Option<(Arc<str>, Arc<str>)>;

    /// Cancels the session's blocked request, as a `CancelRequest` does. Returns `None` if there is
    /// none.
    fn cancel(&mut self, session: SessionId) -> Option<Progress>;

    /// Returns the time at which a session that waits for a lock checks for a deadlock, in
    /// microseconds since 1970-01-01 UTC. Returns `None` if the server checks as the wait begins.
    fn deadlock_check_micros(&self, _session: SessionId) -> Option<i64> {
        None
    }

    /// Returns the settings that a new session reports at startup (`ParameterStatus`). For MySQL,
    /// they are `version` and `database`.
    fn startup_settings(&self) -> Vec<(Arc<str>, Arc<str>)>;

    /// Returns the session's process ID, as `pg_backend_pid()` does.
    fn backend_pid(&self, session: SessionId) -> i32;

    /// Sets the time at which the server's clock starts, in microseconds since 1970-01-01 UTC, and
    /// makes the clock advance without limit. Must be called before the first statement.
    fn start_clock(&mut self, now_micros: i64);

    /// Opens a session for a new connection of a long-running server. `closed` is a terminated
    /// session that the caller no longer uses, whose ID is then reused.
    ///
    /// # Errors
    /// Returns the server's error if too many sessions are open.
    fn accept(&mut self, closed: Option<SessionId>) -> Result<SessionId, DbError>;

    /// Gives a terminated session the state of a new one with this default isolation level. It keeps
    /// its ID, but gets a new [process ID](Self::backend_pid).
    fn reopen(&mut self, session: SessionId, isolation: Option<Isolation>);

    /// Frees the memory that only undo needs, which invalidates all marks. A long-running server
    /// calls it regularly.
    fn discard_history(&mut self);
}

impl ClientRequest {
    /// Converts this to the request that the server executes.
    pub fn prepare(&self, server: &mut dyn Protocol) -> Request {
        match self {
            ClientRequest::Query(sql) => Request::Batch(Arc::clone(sql)),
            ClientRequest::Extended(statement, args) => {
                Request::Exec(server.prepare_extended(statement), Arc::clone(args))
            }
        }
    }
}
