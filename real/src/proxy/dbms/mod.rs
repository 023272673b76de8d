//! The interface between the proxy and a database management system (DBMS).
//!
//! An implementation of [`Dbms`] opens and ends sessions, reports which session blocks which, and
//! sets up and resets the database. Its constant SQL, such as the query that lists the tables, is
//! in a `DbmsInfo`. The trait does not send the requests of a client. [`Connection`] forwards them
//! in their wire protocol.
//!
//! # Adding a kind of database
//!
//! Implement the trait in a file of this directory, and create the implementation in [`open`]. That
//! suffices for a server with the protocol and the SQL of PostgreSQL or MySQL. Any other database
//! also needs these parts, which are outside the trait:
//!
//! * **The transport of requests and queries.** `WireProtocol` names it, `Connection` speaks it to
//!   the client, and `DbSession` speaks it to the server. Each use of the field `Connection::mysql`
//!   takes its absence to mean PostgreSQL, so the compiler does not point out a missing case.
//! * **The SQL that reads the catalog, restores single tables and traces a run.** See the matches
//!   on `Dialect` in `search/server/accesses`, `proxy/restore.rs` and `search/server/tracer`.
//!   Without that SQL, a search is slower and explains nothing.
//! * **The rules of its transactions and settings.** They are in `search/server/commits.rs`,
//!   `proxy/settings.rs` and `proxy/rewriting.rs`.
//! * **Its selection.** See `run/fallback.rs`, `run/servers.rs` and `scan/rows/state.rs` in
//!   `pipeline/src`, and `cli/src/command/scan.rs`.

mod mysql;
mod postgres;
pub(crate) mod sqlite;

use std::sync::Arc;

use rowlock_model::{DbError, Dialect, Isolation};
use rowlock_mysql_packets::Login;
use rowlock_program::WireProtocol;
use rowlock_scenarios::replay::deadlines::Timeouts;
use tokio::runtime::Runtime;

use super::connection::Connection;
use super::database::Database;
use super::dump::Checksums;
use super::execution::Execution;
use super::{Halt, Place, ProxyError};
use crate::client::DbSession;
use crate::harness::mysql::MySqlHarness;
use crate::harness::postgres::PostgresHarness;
use crate::harness::{DeadlockTimeouts, start_postgres};
use crate::sandbox::Sandbox;
use crate::server::clock::ServerClock;
use crate::server::{MySqlServer, PostgresServer};
use crate::session::LiveSession;
use crate::target::Target;

/// A database that has been opened. A temporary PostgreSQL server comes with a superuser session,
/// which becomes [`Database::admin`].
pub(super) type Opened = (Box<dyn Dbms>, Option<DbSession>);

/// Starts the database server that `target` names, or connects to it.
pub(super) fn open(
    target: &Target,
    sandbox: Sandbox,
    runtime: &Runtime,
) -> Result<Opened, ProxyError> {
    let timeouts = DeadlockTimeouts::default();
    let failed = |error: &dyn std::fmt::Display| ProxyError::Server(error.to_string());
    let dbms = match target {
        Target::Postgres | Target::PostgresVersion(_) => {
            return open_postgres(start_postgres(target, sandbox)?, runtime);
        }
        Target::PostgresUrl(url) => {
            postgres::new(runtime.block_on(PostgresHarness::on_url(url, timeouts))?)
        }
        Target::MySql(flavor, version) => {
            let server = MySqlServer::start_with(*flavor, version.as_deref(), &[], sandbox);
            let server = Arc::new(server.map_err(|error| failed(&error))?);
            mysql::new(runtime.block_on(MySqlHarness::on_server(server))?)
        }
        Target::MySqlUrl(url, dialect) => {
            mysql::new(runtime.block_on(MySqlHarness::on_url(url, *dialect))?)
        }
        Target::Sqlite(journal) => sqlite::new(*journal, sandbox, runtime)?,
    };
    Ok((dbms, None))
}

/// Like [`open`], but a server gets a [clock](Dbms::clock) that can be set. The inner error tells the
/// user why that is not possible.
pub(super) fn open_with_clock(
    target: &Target,
    sandbox: Sandbox,
    runtime: &Runtime,
) -> Result<Result<Opened, String>, ProxyError> {
    // SQLite reads the clock of the program that it runs in.
    if matches!(target, Target::Sqlite(_)) {
        return open(target, sandbox, runtime).map(Ok);
    }
    if let Some(obstacle) = target.clock_obstacle() {
        return Ok(Err(obstacle.to_owned()));
    }
    match PostgresServer::start_with_clock(target.postgres_version(), sandbox) {
        Ok(Ok(server)) => open_postgres(Arc::new(server), runtime).map(Ok),
        Ok(Err(obstacle)) => Ok(Err(obstacle)),
        Err(error) => Err(ProxyError::Server(error.to_string())),
    }
}

fn open_postgres(server: Arc<PostgresServer>, runtime: &Runtime) -> Result<Opened, ProxyError> {
    let admin = DbSession::connect(&server.admin_target("postgres"), "admin");
    let admin = admin.map_err(|error| ProxyError::Server(error.to_string()))?;
    let harness = PostgresHarness::on_server(server, DeadlockTimeouts::default());
    Ok((postgres::new(runtime.block_on(harness)?), Some(admin)))
}

/// Runs the programs and the scripts of a case's setup.
type Setup<'a> = &'a dyn Fn() -> Result<(), Halt>;

/// The options with which a client has logged in.
pub(crate) struct Handshake {
    /// The parameters of PostgreSQL's startup message, such as `application_name`.
    pub(crate) parameters: Vec<(String, String)>,
    /// A MySQL client's answer to the server's greeting.
    pub(crate) login: Option<Login>,
}

/// The operations that differ between kinds of database. A method with a default body serves an optional
/// feature, such as row security, and a DBMS without that feature keeps the default.
///
/// In every method, `at` is an index into the connections of `run`. If `created` names a database that a
/// program has [created](super::others), the method uses that database instead of the one of the setup.
pub(crate) trait Dbms: std::fmt::Debug + Send {
    fn info(&self) -> &'static DbmsInfo;

    fn dialect(&self) -> Dialect;

    /// Returns the server's name and version, such as `PostgreSQL 18.1`.
    fn version(&self) -> String;

    /// Returns the timeouts with which a new session starts, such as PostgreSQL's `lock_timeout`
    /// and `deadlock_timeout`. Returns `None` for a DBMS that does not delay its deadlock checks.
    fn default_timeouts(&self) -> Option<Timeouts> {
        None
    }

    /// Returns this DBMS as `Sqlite` if programs open the database as a file, and `None` if they
    /// connect to a server. A file has no sessions, so each run uses a
    /// [`FileRun`](super::sqlite::FileRun) instead.
    fn file(&self) -> Option<&sqlite::Sqlite> {
        None
    }

    /// Returns the clock of the server, if it was [opened with one](open_with_clock).
    fn clock(&self) -> Option<&ServerClock> {
        None
    }

    /// Returns the server and the name of the database, if PgBouncer can be started in front of them.
    fn poolable_database(&self) -> Option<(Arc<PostgresServer>, String)> {
        None
    }

    // The sessions of processes.

    /// Queues the server's greeting for a new client connection, if the server sends the first
    /// message in this protocol. MySQL does, and PostgreSQL does not.
    fn greet(&self, _connection: &mut Connection) {}

    /// Opens the session that the client of a connection has asked for, and runs `statements` in it.
    fn connect(
        &self,
        run: &mut Execution<'_>,
        at: usize,
        statements: &[String],
    ) -> Result<DbSession, DbError>;

    /// Opens a session like one of an earlier run, so that its statements can be sent again.
    fn reconnect(&self, handshake: &Handshake, isolation: Isolation) -> Result<DbSession, DbError>;

    /// Returns the ID of each session whose reply the run is waiting for, with the IDs of the
    /// sessions that block it. An empty list means that the session is not blocked, but still
    /// working. The blockers are also stored in the connection's running request. A session that sleeps
    /// while the [clock](Self::clock) is frozen has the blocker 0, which is the ID of no session.
    fn find_blockers(&self, run: &mut Execution<'_>) -> Result<Vec<(i32, Vec<i32>)>, Halt>;

    /// Describes a resource of a connection that others can wait for, such as "an open transaction".
    fn held_resource(&self, run: &mut Execution<'_>, at: usize) -> Result<Option<&str>, Halt>;

    /// Asks a connection in which database and schemas it looks for tables.
    fn place(&self, connection: &mut Connection) -> Option<Place>;

    /// Asks a connection for its isolation level. PostgreSQL reports that of the open transaction,
    /// if there is one. MySQL and MariaDB always report the default of the session.
    fn isolation(&self, connection: &mut Connection) -> Option<Isolation>;

    /// Ends the server session `backend`, which the caller has removed from the connection `at`,
    /// and waits until its locks are released.
    fn close(&self, run: &mut Execution<'_>, at: usize, backend: DbSession) -> Result<(), Halt>;

    /// Kills the session with this ID, and waits until its locks are released.
    fn terminate(&self, run: &mut Execution<'_>, pid: i32) -> Result<(), Halt>;

    // The sessions and the queries of the proxy.

    /// Opens a session for the proxy's queries. The session must have a short lock timeout, because a
    /// query in a lock queue blocks the processes behind it. It must not be serializable, because its
    /// reads could then cause serialization failures in the processes.
    fn connect_observer(&self, created: Option<&str>) -> Result<DbSession, DbError>;

    /// Opens a session in which Rowlock holds the locks that [pause](super::pause) the statements
    /// of the run in the middle of their execution.
    fn connect_keeper(&self, run: &mut Execution<'_>) -> Result<LiveSession, DbError>;

    /// Advances each sequence or `AUTO_INCREMENT` counter by a different amount. Comparing such a
    /// run with a normal one shows which values are generated keys, and so may differ between
    /// correct runs. If a counter cannot be advanced, its keys are compared exactly, like other
    /// values.
    fn skip_keys(&self, run: &mut Execution<'_>) -> Result<(), Halt>;

    /// Returns the statements that add short random [delays](crate::harness::free) to all writes,
    /// which makes races more likely in a run that is not scheduled. `replaces` is whether a
    /// process may send MySQL's `REPLACE`.
    fn delays(&self, run: &mut Execution<'_>, replaces: bool) -> Result<Vec<String>, Halt>;

    /// Returns the statement that exempts a session from row security policies.
    fn bypass_policies(&self) -> Option<String> {
        None
    }

    /// If a table has row security, returns the role of a new session, and the tables whose policies do not
    /// apply to that role because it owns them or bypasses row security.
    fn row_security(&self) -> Option<(String, Vec<String>)> {
        None
    }

    /// Returns a script that creates the schema and the rows of the database.
    fn dump(&self, observer: &mut DbSession) -> Result<String, String>;

    /// Returns a script that creates the schema without rows. Only PostgreSQL needs this method, because
    /// it has no statement like `SHOW CREATE TABLE`.
    fn dump_schema(&self, _: &mut DbSession, _created: Option<&str>) -> Result<String, String> {
        Err("the server is not PostgreSQL".to_owned())
    }

    // The initial state.

    /// Runs a script of the setup in a new session.
    fn run_script(&self, runtime: &Runtime, text: &str) -> Result<(), Halt>;

    /// Empties the database, and calls `setup`.
    fn set_up(&self, database: &Database, setup: Setup<'_>) -> Result<(), Halt>;

    /// Restores the database from its template, which is a copy of the database after the setup. Without
    /// a template, calls [`set_up`](Self::set_up), and then creates the template if `saves` is true.
    fn reset(&self, database: &Database, setup: Setup<'_>, _saves: bool) -> Result<(), Halt> {
        self.set_up(database, setup)
    }

    /// Drops the template, which is the saved copy of the database after its setup, if there is
    /// one.
    fn drop_template(&self, _database: &Database) -> Result<(), ProxyError> {
        Ok(())
    }
}

/// The features and the SQL of a kind of database. A query is `None` if the DBMS has no need for it.
#[derive(Debug)]
pub(crate) struct DbmsInfo {
    pub(crate) protocol: WireProtocol,
    /// Whether [`Dbms::reset`] may copy a template instead of running the setup.
    pub(crate) has_templates: bool,
    /// Whether several requests can share an implicit transaction, as those before a `Sync` message
    /// do in PostgreSQL's extended protocol.
    pub(crate) has_pipelines: bool,
    /// Whether the proxy can put a statement into a transaction block without the client noticing.
    pub(crate) can_defer_commit: bool,
    /// Whether [`Dbms::close`] waits for a running statement instead of killing it.
    pub(crate) close_waits: bool,
    /// A query that returns the values by which the server identifies itself: its version, the
    /// current user and the current database.
    pub(crate) identity: &'static str,
    /// Lists the names of the databases.
    pub(crate) databases: &'static str,
    /// A query that lists the tables. Its columns are the name to show to users, and the SQL that
    /// refers to the table in a `FROM` clause.
    pub(crate) tables: &'static str,
    /// A query that returns one row for each column of a table. Its values are the table's name as
    /// shown to users, the table's name as written in SQL, the column's name, whether it is part of
    /// the primary key, whether it is a generated column, and the table that its foreign key refers
    /// to, if any. On PostgreSQL, a last value says whether it has a default or is an identity column.
    pub(crate) columns: &'static str,
    /// A query that lists the sequences that have been used, each with the last value that it has
    /// returned.
    pub(crate) sequences: Option<&'static str>,
    /// A query that advances each sequence whose increment exceeds 1 to at least the value that the
    /// JSON object `$1` has for it. It returns an object of the same form with the resulting
    /// values. The keys are the OIDs of the sequences.
    pub(crate) advance_sequences: Option<&'static str>,
    /// A query that lists the state that statements can change besides the rows of tables, such as
    /// advisory locks and the values of sequences.
    pub(crate) state_besides_rows: &'static str,
    /// The command that sets the access mode of a session's later transactions, if `READ ONLY` or
    /// `READ WRITE` is appended to it.
    pub(crate) set_access_mode: &'static str,
    /// Starts a read-only transaction, and takes its snapshot.
    pub(crate) begin_snapshot: &'static [&'static str],
    /// The statements to run before the proxy borrows a program's open transaction for its own
    /// queries. They save the program's settings, and switch to those that the proxy's queries
    /// need.
    pub(crate) begin_borrowing: &'static [&'static str],
    /// The statements that restore a program's settings after the proxy has run its own queries in
    /// the program's transaction.
    pub(crate) end_borrowing: &'static [&'static str],
    /// Builds the query for [`Execution::data_version`], whose result changes when a write is
    /// committed. The argument lists the tables, each as it is written in a `FROM` clause.
    pub(crate) data_version: fn(&[String]) -> String,
    /// Builds a query that returns a table on which one of the given sessions holds a lock that
    /// would block a dump. The argument is a comma-separated list of session IDs.
    pub(crate) locked_table: Option<fn(&str) -> String>,
    pub(crate) checksums: fn(&mut DbSession) -> Result<Checksums, String>,
}
