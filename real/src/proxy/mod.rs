//! Runs unmodified programs on a real PostgreSQL, MySQL or MariaDB server, through a proxy that
//! schedules their requests.
//!
//! The proxy forwards bytes, so all SQL works. A *request* is a group of protocol messages that a
//! client sends to the database, usually one statement. The proxy *holds* each request, which means
//! that it does not forward it yet. When the caller *releases* the request, the proxy sends it, and
//! then asks the server whether it is blocked by a lock. The order in which requests are released
//! is decided by [`search`](crate::search). Programs on SQLite send no requests, so they are
//! stopped when they lock their database file instead.

mod activity;
mod auto_increment;
pub(crate) mod connection;
pub(crate) mod database;
pub(crate) mod dbms;
mod disruption;
pub(crate) mod driver;
mod dump;
pub(crate) mod execution;
mod holds;
pub(crate) mod http;
pub(crate) mod listener;
mod live;
pub(crate) mod mysql;
mod others;
pub(crate) mod pause;
mod pooler;
pub(crate) mod process;
mod reader;
pub(crate) mod recording;
mod reports;
pub(crate) mod request;
pub(crate) mod restore;
pub(crate) mod rewriting;
mod server_timers;
pub(crate) mod settings;
mod setup;
pub(crate) mod sqlite;
pub(crate) mod stacks;
pub(crate) mod swap;
pub(crate) mod tables;
pub(crate) mod warm;

use std::ops::ControlFlow;
use std::time::Duration;

use rowlock_model::{DbError, ErrorClass};
use rowlock_scenarios::Case;

pub use crate::activity::Errors;
use crate::halt::{Halt, check_interrupt};
pub use crate::halt::{Interrupt, ProxyError};
use crate::sandbox::Sandbox;
use crate::target::Target;
use database::Database;
pub use dump::{Catalog, CatalogTable, Conversion, Query, Rows};
pub use live::{Live, ProgramId, Sent, SessionId};
pub use reader::{Place, Reader};
pub use recording::{Entry, Exchange, TimedEntry};
pub use rowlock_oracle::Table;
pub use swap::{Phrase, Substitution, Swap};

/// Counts of the runs that a [`Proxy`] has performed, and of the programs that it has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of runs of any kind. A run is one execution of a set of processes through the
    /// proxy.
    pub runs: u64,
    /// The number of times that these runs have started a program, by a command or by a fork.
    pub starts: u64,
}

/// A database that programs can be run against. Dropping it stops everything that it
/// started.
#[derive(Debug)]
pub struct Proxy {
    pub(crate) database: Database,
}

impl Proxy {
    /// Starts a throwaway server, or checks that the database named by a URL is marked as
    /// disposable.
    ///
    /// # Errors
    /// Fails if the server is not installed or is unreachable, or
    /// if the database is not marked as disposable.
    pub fn open(target: &Target, sandbox: Sandbox) -> Result<Proxy, ProxyError> {
        let database = Database::open(target, sandbox)?;
        Ok(Proxy { database })
    }

    /// Like [`open`](Self::open), but starts a server whose time of day Rowlock can set. The server
    /// has the real time at first. SQLite needs no such clock, and is opened as usual.
    ///
    /// # Errors
    /// The outer error is that of [`open`](Self::open). The inner error tells the user why the clock
    /// of `target` cannot be set. No server is left running in either case.
    pub fn open_with_clock(
        target: &Target,
        sandbox: Sandbox,
    ) -> Result<Result<Proxy, String>, ProxyError> {
        let database = Database::open_with_clock(target, sandbox)?;
        Ok(database.map(|database| Proxy { database }))
    }

    /// Returns the server's name and version, such as `PostgreSQL 18.1`.
    pub fn version(&self) -> String {
        self.database.dbms.version()
    }

    /// Runs a query on the database as the last run has left it.
    ///
    /// # Errors
    /// Returns the error of the connection or of the query.
    pub fn query(&self, sql: &str) -> Result<Vec<rowlock_model::Row>, DbError> {
        let mut session = self.database.dbms.connect_observer(None)?;
        let result = session.query(sql, &[]);
        session.close(Duration::from_secs(1));
        Ok(result?.rows.to_vec())
    }

    /// Returns whether the server no longer accepts connections, as after a crash.
    pub fn is_lost(&self) -> bool {
        let is_lost = |error: DbError| error.class == ErrorClass::ConnectionLost;
        self.database.dbms.file().is_none() && self.query("SELECT 1").is_err_and(is_lost)
    }

    /// Returns the numbers of runs and of program starts since this proxy was opened.
    pub fn totals(&self) -> Totals {
        self.database.totals.get()
    }

    /// Runs the setup of `case` on a temporary server, dumps the resulting database as SQL, and
    /// returns a copy of `case` whose setup is that dump. This lets a simulator start from the
    /// result of a setup that it cannot run itself.
    ///
    /// The dump is verified by loading it into the server and comparing the rows. Values that the
    /// original setup has read from the clock, such as `now()`, are constants in the dump.
    ///
    /// # Errors
    /// [`ProxyError::Unsupported`] means that the setup has succeeded, but that no dump can
    /// reproduce its result. Any other error means that the setup or the server has failed.
    pub fn import_setup(
        &mut self,
        case: &Case,
        interrupt: Interrupt<'_>,
    ) -> Result<Case, ProxyError> {
        self.database.forget_setup()?;
        self.database
            .reset(case, interrupt)
            .map_err(|halt| match halt {
                Halt::Error(ProxyError::Unsupported(reason)) | Halt::Limit(reason) => {
                    ProxyError::Invalid(format!("the setup did not finish: {reason}"))
                }
                other => other.into_error(),
            })?;
        dump::import(&mut self.database, case, interrupt).map_err(ProxyError::Unsupported)
    }

    /// Runs the setup of `case`, and passes the database to `work`, which can run programs on it.
    /// The server must be a temporary one, because the setup and the programs may create other
    /// databases.
    ///
    /// # Errors
    /// See [`ProxyError`]. If the setup reaches a limit or is interrupted, the error is
    /// [`ProxyError::Unsupported`].
    pub fn host<T>(
        &mut self,
        case: &Case,
        interrupt: Interrupt<'_>,
        work: impl FnOnce(&mut Live<'_>) -> T,
    ) -> Result<T, ProxyError> {
        self.database
            .set_up_with_others(case, interrupt)
            .map_err(Halt::into_error)?;
        let policy = execution::Policy::default();
        let run = execution::Execution::new(&self.database, policy, interrupt);
        let run = run.map_err(Halt::into_error)?;
        Ok(work(&mut Live { run }))
    }

    /// Finds out which of the given statements the server rejects.
    ///
    /// This runs the setup of `case`, then each statement of `schema`, and then each statement of
    /// `rows`. For `rows`, foreign key checks and PostgreSQL's triggers are turned off. A failed
    /// statement does not stop the remaining ones. The result has one entry for each statement, in
    /// that order: its error, or `None` if it has succeeded.
    ///
    /// # Errors
    /// Fails if the server cannot be used.
    pub fn refusals(
        &mut self,
        case: &Case,
        schema: &[&str],
        rows: &[&str],
    ) -> Result<Vec<Option<DbError>>, ProxyError> {
        let database = &mut self.database;
        database.forget_setup()?;
        database.setup = None;
        let result = database.set_up(case, &|| ControlFlow::Continue(()));
        result.map_err(Halt::into_error)?;
        let mut session = database.connect_observer().map_err(Halt::into_error)?;
        let definitions = schema.iter().map(|sql| session.query(sql, &[]).err());
        let mut errors = Vec::from_iter(definitions);
        let insert = |sql: &&str| restore::insert_rows(&mut session, case.database, sql).err();
        errors.extend(rows.iter().map(insert));
        let mut all = errors.iter().flatten();
        if let Some(error) = all.find(|error| error.class == ErrorClass::ConnectionLost) {
            return Err(ProxyError::Server(format!("the setup failed: {error}")));
        }
        session.close(Duration::from_secs(1));
        Ok(errors)
    }

    /// Declares that the next operation is for the same case as the previous one. That operation
    /// can then reuse the saved copy of the database after the setup, instead of running the setup
    /// again.
    pub fn keep_setup(&mut self) {
        self.database.keeps_setup.set(true);
    }
}
