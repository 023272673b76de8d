//! The interface between the proxy and a database management system (DBMS).
//!
//! To add a kind of database, implement [`Dbms`] in a file of this directory, and create it in [`open`].
//! The trait does not send the requests of a client. [`Connection`] forwards them in their wire protocol.
//! `ARCHITECTURE.md` lists the other places that a new protocol or dialect needs.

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
use crate::server::{MySqlServer, PostgresServer};
use crate::session::LiveSession;
use crate::target::Target;

/// Starts the DBMS of a target or connects to it. Also returns the session for [`Database::admin`].
pub(super) fn open(
    target: &Target,
    sandbox: Sandbox,
    runtime: &Runtime,
) -> Result<(Box<dyn Dbms>, Option<DbSession>), ProxyError> {
    let timeouts = DeadlockTimeouts::default();
    let failed = |error: &dyn std::fmt::Display| ProxyError::Server(error.to_string());
    let mut admin = None;
    let dbms = match target {
        Target::Postgres | Target::PostgresVersion(_) => {
            let server = start_postgres(target, sandbox)?;
            let connected = DbSession::connect(&server.admin_target("postgres"), "admin");
            admin = Some(connected.map_err(|error| failed(&error))?);
            postgres::new(runtime.block_on(PostgresHarness::on_server(server, timeouts))?)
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
    Ok((dbms, admin))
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

    /// Returns the timeouts of a new session, if the server looks for deadlocks only after a delay.
    fn default_timeouts(&self) -> Option<Timeouts> {
        None
    }

    /// Returns the DBMS itself if its programs open a file. It then has no sessions, and each run has a
    /// [`FileRun`](super::sqlite::FileRun) instead.
    fn file(&self) -> Option<&sqlite::Sqlite> {
        None
    }

    /// Returns the server and the name of the database, if PgBouncer can be started in front of them.
    fn poolable_database(&self) -> Option<(Arc<PostgresServer>, String)> {
        None
    }

    // The sessions of processes.

    /// Prepares a new connection for a protocol in which the server speaks first.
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

    /// Returns the ID of each session whose reply the run awaits, with the IDs of the sessions that block
    /// it. An empty list means that the session is still working. Also stores the blockers in its request.
    fn find_blockers(&self, run: &mut Execution<'_>) -> Result<Vec<(i32, Vec<i32>)>, Halt>;

    /// Describes a resource of a connection that others can wait for, such as "an open transaction".
    fn held_resource(&self, run: &mut Execution<'_>, at: usize) -> Result<Option<&str>, Halt>;

    /// Asks a connection in which database and schemas it looks for tables.
    fn place(&self, connection: &mut Connection) -> Option<Place>;

    /// Ends the session that has been taken from a connection, and waits until its locks are released.
    fn close(&self, run: &mut Execution<'_>, at: usize, backend: DbSession) -> Result<(), Halt>;

    /// Kills the session with this ID, and waits until its locks are released.
    fn terminate(&self, run: &mut Execution<'_>, pid: i32) -> Result<(), Halt>;

    // The sessions and the queries of the proxy.

    /// Opens a session for the proxy's queries. The session must have a short lock timeout, because a
    /// query in a lock queue blocks the processes behind it. It must not be serializable, because its
    /// reads could then cause serialization failures in the processes.
    fn connect_observer(&self, created: Option<&str>) -> Result<DbSession, DbError>;

    /// Opens a session whose locks [pause](super::pause) the statements of the run.
    fn connect_keeper(&self, run: &mut Execution<'_>) -> Result<LiveSession, DbError>;

    /// Advances each sequence or `AUTO_INCREMENT` counter by a different amount, which shows the judge
    /// which values are generated keys. If a counter cannot advance, the judge compares its keys exactly.
    fn skip_keys(&self, run: &mut Execution<'_>) -> Result<(), Halt>;

    /// Returns the statements that add [delays](crate::harness::free) to writes. `replaces` says whether
    /// a process may send `REPLACE`.
    fn delays(&self, run: &mut Execution<'_>, replaces: bool) -> Result<Vec<String>, Halt>;

    /// Returns the statement that exempts a session from row security policies.
    fn bypass_policies(&self) -> Option<String> {
        None
    }

    /// Returns the tables whose policies do not apply to a new session, because its role owns them or
    /// is exempt.
    fn tables_with_skipped_policies(&self) -> Vec<String> {
        Vec::new()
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

    /// Drops the template, if there is one.
    fn drop_template(&self, _database: &Database) -> Result<(), ProxyError> {
        Ok(())
    }
}

/// The features and the SQL of a kind of database. A query is `None` if the DBMS has no need for it.
pub(crate) struct DbmsInfo {
    pub(crate) protocol: WireProtocol,
    /// Whether [`Dbms::reset`] may copy a template instead of running the setup.
    pub(crate) has_templates: bool,
    /// Whether several requests can share a transaction without `BEGIN`.
    pub(crate) has_pipelines: bool,
    /// Whether the proxy can put a statement into a transaction block without the client noticing.
    pub(crate) can_defer_commit: bool,
    /// Whether [`Dbms::close`] waits for a running statement instead of killing it.
    pub(crate) close_waits: bool,
    /// Returns the names that the server gives to itself, its user and its database.
    pub(crate) identity: &'static str,
    /// Lists the names of the databases.
    pub(crate) databases: &'static str,
    /// Lists each table's name for users, and its `FROM` item.
    pub(crate) tables: &'static str,
    /// Lists each column: its table's name for users and in SQL, its name, whether it is in the
    /// primary key, whether the server computes it, and the table that it refers to.
    pub(crate) columns: &'static str,
    /// Lists the sequences that have given out a value, each with the last one.
    pub(crate) sequences: Option<&'static str>,
    /// Moves each sequence whose increment exceeds 1 to at least its value in the JSON object `$1`, and
    /// returns the new object.
    pub(crate) advance_sequences: Option<&'static str>,
    /// Lists the state other than rows that a transaction can change, such as the locks of its session.
    pub(crate) state_besides_rows: &'static str,
    /// Starts a read-only transaction, and takes its snapshot.
    pub(crate) begin_snapshot: &'static [&'static str],
    /// Gives a program's transaction the settings of an observer, so that the proxy can query in it.
    pub(crate) begin_borrowing: &'static [&'static str],
    /// Restores the program's settings afterward.
    pub(crate) end_borrowing: &'static [&'static str],
    /// Builds the query for [`Execution::data_version`] from the `FROM` items of tables.
    pub(crate) data_version: fn(&[String]) -> String,
    /// Builds a query for a table whose lock would block a dump, from comma-separated session IDs.
    pub(crate) locked_table: Option<fn(&str) -> String>,
    pub(crate) checksums: fn(&mut DbSession) -> Result<Checksums, String>,
}
