//! Creates the initial state of the database, and restores it between runs.

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{DbError, Dialect, ErrorClass, psql_script};
use rowlock_mysql_packets::Login;
use rowlock_program::WireProtocol;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::SetupStep;
use tokio::runtime::Runtime;

use super::dump::global_variables;
use super::execution::Execution;
use super::others::{Others, mysql_target};
use super::recording::{Recording, now_micros};
use super::restore::{SavedRows, insert_rows, rewrite_tables};
use super::warm::WarmServers;
use super::{Halt, Interrupt, ProxyError, Totals};
use crate::client::Backend;
use crate::harness::mysql::MySqlHarness;
use crate::harness::postgres::PostgresHarness;
use crate::harness::{DeadlockTimeouts, runtime, start_postgres};
use crate::sandbox::Sandbox;
use crate::server::MySqlServer;
use crate::target::Target;

/// The database that holds a copy of the initial state on a throwaway server.
const TEMPLATE: &str = "rowlock_template";

const SKIPPED_POLICIES: &str = "SELECT relname::text FROM pg_catalog.pg_class \
    WHERE relrowsecurity AND NOT pg_catalog.row_security_active(oid) ORDER BY 1";

/// The maximum number of idle sessions that are kept for programs.
const SPARE_BACKENDS_MAX: usize = 8;

/// What a search has derived from the catalog. The database keeps it for as long as it is valid, but
/// does not look into it.
pub(crate) type CatalogFacts = Arc<dyn Any + Send + Sync>;

/// Reads the catalog of the initial state. `None` means that the tables that a statement writes
/// cannot be known.
type Analyze = fn(&mut Backend, &Case) -> Option<CatalogFacts>;

#[derive(Debug)]
enum Harness {
    Postgres(Box<PostgresHarness>),
    /// A run shares it, to ask which sessions are blocked.
    MySql(Box<RefCell<MySqlHarness>>),
}

#[derive(Debug)]
pub(crate) struct Database {
    // Field order matters: connections must be dropped before their server and their runtime.
    /// A connection to another database, which exists only on a throwaway PostgreSQL server.
    pub(super) admin: Option<Backend>,
    /// The initial rows, while no run has them and restoring them is enough to reset the database.
    pub(crate) saved: RefCell<Option<SavedRows>>,
    /// The session for the queries of the next run, if the last one has left it usable.
    pub(crate) observer: RefCell<Option<Backend>>,
    /// Sessions that programs have used and that have been reset, each with how it was opened.
    spare_backends: RefCell<Vec<(String, Backend)>>,
    pub(crate) servers: RefCell<WarmServers>,
    pub(crate) totals: Cell<Totals>,
    harness: Harness,
    pub(crate) runtime: Runtime,
    /// The requests of the setup command or of a run, if they are being recorded.
    pub(crate) recording: RefCell<Option<Recording>>,
    has_template: bool,
    /// Whether the next [`forget_setup`](Self::forget_setup) has no effect.
    pub(crate) keeps_setup: bool,
    /// The names and values of the global variables that MySQL had before any setup.
    pub(crate) initial_variables: OnceCell<Vec<Vec<String>>>,
    /// Whether runs may be reset by restoring tables. The setup then ends with [`rewrite_tables`],
    /// and clears this if that fails.
    restores_tables: bool,
    /// The result of the last call of `analyze`.
    pub(crate) catalog_facts: Option<CatalogFacts>,
    /// Set if the next reset is followed by reading the catalog and saving the rows.
    analyze: Option<Analyze>,
    /// The script of the last setup.
    pub(crate) setup: Option<Arc<str>>,
    /// A script that inserts the initial rows of a search into the empty tables of the setup.
    pub(crate) rows: Option<Arc<str>>,
    /// What the search knows about the tables that this script leaves empty.
    pub(crate) omitted: Option<Box<dyn Any + Send + Sync>>,
    /// The databases besides this one that programs can connect to.
    pub(super) others: RefCell<Others>,
    /// Whether the tables of the template have been rewritten.
    is_rewritten: bool,
    /// A statement that follows every [`reset`](Self::reset), and is not part of the template.
    added_setup: Option<String>,
}

impl Database {
    pub(crate) fn open(target: &Target, sandbox: Sandbox) -> Result<Database, ProxyError> {
        let runtime = runtime()?;
        let timeouts = DeadlockTimeouts::default();
        let failed = |error: &dyn std::fmt::Display| ProxyError::Server(error.to_string());
        let postgres = |harness| Harness::Postgres(Box::new(harness));
        let mysql = |harness| Harness::MySql(Box::new(RefCell::new(harness)));
        let mut admin = None;
        let harness = match target {
            Target::Postgres | Target::PostgresVersion(_) => {
                let server = start_postgres(target, sandbox)?;
                let connected = Backend::connect(&server.admin_target("postgres"), "admin");
                admin = Some(connected.map_err(|error| failed(&error))?);
                postgres(runtime.block_on(PostgresHarness::on_server(server, timeouts))?)
            }
            Target::PostgresUrl(url) => {
                postgres(runtime.block_on(PostgresHarness::on_url(url, timeouts))?)
            }
            Target::MySql(flavor, version) => {
                let server = MySqlServer::start_with(*flavor, version.as_deref(), &[], sandbox);
                let server = Arc::new(server.map_err(|error| failed(&error))?);
                mysql(runtime.block_on(MySqlHarness::on_server(server))?)
            }
            Target::MySqlUrl(url, dialect) => {
                mysql(runtime.block_on(MySqlHarness::on_url(url, *dialect))?)
            }
            Target::Sqlite(_) => {
                let message = "external programs cannot connect to SQLite";
                return Err(ProxyError::Unsupported(message.to_owned()));
            }
        };
        Ok(Database {
            admin,
            saved: RefCell::default(),
            observer: RefCell::default(),
            spare_backends: RefCell::default(),
            servers: RefCell::default(),
            totals: Cell::default(),
            harness,
            runtime,
            recording: RefCell::default(),
            has_template: false,
            keeps_setup: false,
            initial_variables: OnceCell::new(),
            restores_tables: false,
            catalog_facts: None,
            analyze: None,
            setup: None,
            rows: None,
            omitted: None,
            others: RefCell::default(),
            is_rewritten: false,
            added_setup: None,
        })
    }

    pub(crate) fn version(&self) -> String {
        match &self.harness {
            Harness::Postgres(harness) => harness.version(),
            Harness::MySql(harness) => harness.borrow().version(),
        }
    }

    pub(crate) fn protocol(&self) -> WireProtocol {
        match self.harness {
            Harness::Postgres(_) => WireProtocol::Postgres,
            Harness::MySql(_) => WireProtocol::MySql,
        }
    }

    /// Returns the harness of a server that is known to be PostgreSQL.
    pub(crate) fn postgres(&self) -> &PostgresHarness {
        match &self.harness {
            Harness::Postgres(harness) => harness,
            Harness::MySql(_) => unreachable!("the server is not PostgreSQL"),
        }
    }

    /// Returns the harness if the server is MySQL or MariaDB.
    pub(crate) fn mysql(&self) -> Option<&RefCell<MySqlHarness>> {
        match &self.harness {
            Harness::Postgres(_) => None,
            Harness::MySql(harness) => Some(harness),
        }
    }

    /// Returns the dialect of the server.
    pub(crate) fn dialect(&self) -> Dialect {
        let mysql = self.mysql();
        mysql.map_or(Dialect::Postgres, |harness| harness.borrow().dialect())
    }

    /// Returns whether each session has a process on this machine that may be suspended.
    pub(crate) fn can_suspend_backends(&self) -> bool {
        self.admin.is_some()
    }

    /// Opens the session for the queries of a run. One that stayed in a lock queue would block the
    /// processes, so they time out. A serializable one could cause their serialization failures.
    pub(crate) fn connect_observer(&self) -> Result<Backend, DbError> {
        self.connect_observer_to(None)
    }

    /// Like [`connect_observer`](Self::connect_observer), for a database that a program has created.
    pub(crate) fn connect_observer_to(&self, created: Option<&str>) -> Result<Backend, DbError> {
        let (mut observer, sql) = match &self.harness {
            Harness::Postgres(_) => {
                let target = self.postgres_target(created);
                let mut observer = Backend::connect(&target, "observer")?;
                observer.query(&target.bypass_row_security(), &[])?;
                (
                    observer,
                    "SET lock_timeout = '100ms'; SET default_transaction_isolation = 'read committed'",
                )
            }
            Harness::MySql(harness) => {
                let harness = harness.borrow();
                let login = Login::internal(harness.dialect(), false);
                (
                    Backend::open_mysql(&mysql_target(&harness, created), &login)?,
                    "SET lock_wait_timeout = 1, innodb_lock_wait_timeout = 1",
                )
            }
        };
        observer.query(sql, &[])?;
        Ok(observer)
    }

    /// Discards the saved initial state, so that the next [`reset`](Self::reset) runs the setup.
    pub(crate) fn forget_setup(&mut self) -> Result<(), ProxyError> {
        self.close_sessions();
        if !std::mem::take(&mut self.keeps_setup)
            && let Some(admin) = &mut self.admin
            && std::mem::take(&mut self.has_template)
        {
            let dropped = admin.query(&format!("DROP DATABASE {TEMPLATE}"), &[]);
            dropped.map_err(|error| ProxyError::Server(error.to_string()))?;
        }
        Ok(())
    }

    /// Ends the sessions that are kept between runs.
    fn close_sessions(&mut self) {
        self.saved.take().into_iter().for_each(SavedRows::discard);
        let spare = self
            .spare_backends
            .take()
            .into_iter()
            .map(|(_, backend)| backend);
        for mut session in spare.chain(self.observer.take()) {
            session.close(Duration::from_secs(1));
        }
    }

    /// Ends a program's session on PostgreSQL as a pooler does. A new backend would spend most of its
    /// time on filling its caches.
    pub(crate) fn keep_spare_backend(&self, login: &str, mut backend: Backend) {
        let mut spare = self.spare_backends.borrow_mut();
        let mut reset = ["ROLLBACK", "DISCARD ALL"].into_iter();
        if spare.len() < SPARE_BACKENDS_MAX && reset.all(|sql| backend.query(sql, &[]).is_ok()) {
            spare.push((login.to_owned(), backend));
        } else {
            backend.close(Duration::from_secs(60));
        }
    }

    /// Returns a session that was opened in the same way, if one has been kept.
    pub(crate) fn take_spare_backend(&self, login: &str) -> Option<Backend> {
        let mut spare = self.spare_backends.borrow_mut();
        let at = spare.iter().rposition(|(own, _)| own == login)?;
        Some(spare.remove(at).1)
    }

    /// Does `work` with a statement that follows every reset.
    pub(crate) fn with_added_setup<T>(
        &mut self,
        sql: Option<&str>,
        work: impl FnOnce(&mut Database) -> T,
    ) -> T {
        if sql.is_none() {
            return work(self);
        }
        self.close_sessions();
        self.added_setup = sql.map(str::to_owned);
        let result = work(self);
        self.added_setup = None;
        self.close_sessions();
        result
    }

    /// Does `work`, whose runs [`restore`](Self::restore) the database.
    pub(crate) fn restoring_tables<T>(
        &mut self,
        analyze: Analyze,
        work: impl FnOnce(&mut Database) -> T,
    ) -> T {
        self.restores_tables = true;
        self.analyze = Some(analyze);
        let result = work(self);
        self.restores_tables = false;
        self.analyze = None;
        // With other rows, the same tables and catalog serve the next search.
        if self.rows.is_none() {
            self.close_sessions();
            self.catalog_facts = None;
        }
        result
    }

    /// Like [`reset`](Self::reset), but a search restores only the written tables if it can.
    pub(crate) fn restore(&mut self, case: &Case, interrupt: Interrupt<'_>) -> Result<(), Halt> {
        if let Some(result) = self.restore_saved(case) {
            return result;
        }
        self.reset(case, interrupt)?;
        let connect = |database: &Database| {
            database
                .connect_observer()
                .map_err(Halt::server("cannot connect to the server"))
        };
        if let Some(analyze) = self.analyze.take() {
            let mut session = connect(self)?;
            self.catalog_facts = analyze(&mut session, case);
            if self.catalog_facts.is_some() && self.restores_tables {
                *self.saved.get_mut() = SavedRows::save(session, case.database);
            }
            if self.rows.is_some() && self.saved.get_mut().is_some() {
                // If the rows cannot be saved, the next reset loads them without doing so.
                return self.restore(case, interrupt);
            }
        }
        let Some(rows) = &self.rows else {
            return Ok(());
        };
        insert_rows(&mut connect(self)?, case.database, rows).map_err(unloadable)
    }

    fn restore_saved(&mut self, case: &Case) -> Option<Result<(), Halt>> {
        let saved = self.saved.get_mut().as_mut()?;
        match &self.rows {
            Some(rows) => Some(saved.load(case.database, rows)?.map_err(unloadable)),
            None => saved.restore().map(Ok),
        }
    }

    /// Puts the database into the initial state of `case`. A throwaway PostgreSQL server copies it
    /// from a template. Otherwise the database is emptied and set up again, because MySQL has no
    /// templates, and no other database of an existing server may be touched.
    pub(crate) fn reset(&mut self, case: &Case, interrupt: Interrupt<'_>) -> Result<(), Halt> {
        self.close_sessions();
        self.servers.get_mut().detach_sessions();
        let script = case.setup.as_ref().map(|setup| Arc::clone(&setup.text));
        let is_repeated = self.setup.take() == script;
        // Most tables that get their rows from a script are set up once, and only restored afterward.
        self.reset_to_setup(case, is_repeated || self.rows.is_none(), interrupt)?;
        self.setup = script;
        if let Some(sql) = &self.added_setup {
            let session = self.connect_observer();
            let mut session = session.map_err(Halt::server("cannot connect to the server"))?;
            session.query(sql, &[]).map_err(Halt::invalid)?;
        }
        Ok(())
    }

    fn reset_to_setup(
        &mut self,
        case: &Case,
        saves_template: bool,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        if let Some(harness) = self.mysql() {
            self.runtime.block_on(harness.borrow_mut().reset(&[]))?;
            self.initial_variables
                .get_or_init(|| global_variables(self).unwrap_or_default());
            return self.run_setup(case, interrupt);
        }
        let name = self.postgres().target().database().to_owned();
        // Dropping the database fails if a run left a prepared transaction, which the harness ends.
        let admin = self.admin.as_mut().filter(|_| self.has_template);
        if admin.is_none_or(|admin| copy_database(admin, TEMPLATE, &name).is_err()) {
            self.forget_setup().map_err(Halt::Error)?;
            self.set_up_postgres(case, interrupt)?;
        } else if self.is_rewritten || !self.restores_tables {
            return Ok(());
        }
        if self.restores_tables {
            let session = self.connect_observer();
            let session = session.map_err(Halt::server("cannot connect to the server"))?;
            self.restores_tables = rewrite_tables(session);
        }
        self.is_rewritten = self.restores_tables;
        if let Some(admin) = self
            .admin
            .as_mut()
            .filter(|_| saves_template || self.has_template)
        {
            let saved = copy_database(admin, &name, TEMPLATE);
            saved.map_err(Halt::server("cannot save the initial state"))?;
            self.has_template = true;
        }
        Ok(())
    }

    /// Runs the setup of `case` in an empty database, and leaves the saved initial state as it is.
    pub(crate) fn set_up(&mut self, case: &Case, interrupt: Interrupt<'_>) -> Result<(), Halt> {
        self.close_sessions();
        match self.harness {
            Harness::Postgres(_) => self.set_up_postgres(case, interrupt),
            Harness::MySql(_) => self.reset(case, interrupt),
        }
    }

    /// See [`Proxy::refusals`](super::Proxy::refusals).
    pub(super) fn refusals(
        &mut self,
        case: &Case,
        schema: &[&str],
        rows: &[&str],
    ) -> Result<Vec<Option<DbError>>, Halt> {
        self.forget_setup().map_err(Halt::Error)?;
        self.setup = None;
        self.set_up(case, &|| ControlFlow::Continue(()))?;
        let session = self.connect_observer();
        let mut session = session.map_err(Halt::server("cannot connect to the server"))?;
        let definitions = schema.iter().map(|sql| session.query(sql, &[]).err());
        let mut errors = Vec::from_iter(definitions);
        let insert = |sql: &&str| insert_rows(&mut session, case.database, sql).err();
        errors.extend(rows.iter().map(insert));
        let mut all = errors.iter().flatten();
        if let Some(error) = all.find(|error| error.class == ErrorClass::ConnectionLost) {
            return Err(Halt::server("the setup failed")(error.clone()));
        }
        session.close(Duration::from_secs(1));
        Ok(errors)
    }

    fn set_up_postgres(&mut self, case: &Case, interrupt: Interrupt<'_>) -> Result<(), Halt> {
        if let Harness::Postgres(harness) = &mut self.harness {
            self.runtime.block_on(harness.reset(&[]))?;
        }
        self.exempt_from_policies(true)?;
        let result = self.run_setup(case, interrupt);
        self.exempt_from_policies(false)?;
        result
    }

    fn exempt_from_policies(&mut self, is_exempt: bool) -> Result<(), Halt> {
        if let Harness::Postgres(harness) = &mut self.harness {
            self.runtime
                .block_on(harness.exempt_from_policies(is_exempt))?;
        }
        Ok(())
    }

    /// Returns the tables whose policies do not apply to a new session, because its role owns them or
    /// is exempt.
    pub(crate) fn tables_with_skipped_policies(&self) -> Vec<String> {
        let Harness::Postgres(harness) = &self.harness else {
            return Vec::new();
        };
        let Ok(mut session) = Backend::connect(harness.target(), "observer") else {
            return Vec::new();
        };
        let rows = session
            .query(SKIPPED_POLICIES, &[])
            .unwrap_or_default()
            .rows;
        session.close(Duration::from_secs(1));
        rows.iter().map(|row| row[0].to_string()).collect()
    }

    /// Runs the programs and the scripts of the setup on the empty database.
    fn run_setup(&self, case: &Case, interrupt: Interrupt<'_>) -> Result<(), Halt> {
        for step in &case.setup_steps {
            match step {
                SetupStep::Program(command) => {
                    Execution::run_setup_command(self, command, case, interrupt)?;
                }
                SetupStep::Script(script) => {
                    let start = now_micros();
                    self.run_script(Some(&script.text))?;
                    if let Some(recording) = self.recording.borrow_mut().as_mut() {
                        recording.add_setup_step(Arc::clone(&script.text), start);
                    }
                }
            }
        }
        self.run_script(case.setup.as_ref().map(|setup| &*setup.text))
    }

    /// Runs a script of the setup in a session of its own.
    fn run_script(&self, text: Option<&str>) -> Result<(), Halt> {
        let scripts = Vec::from_iter(text.map(str::to_owned));
        if let Some(harness) = self.mysql() {
            let result = self.runtime.block_on(harness.borrow().run_setup(&scripts));
            return result.map_err(|error| Halt::invalid(error.message));
        }
        let Some(text) = text else {
            return Ok(());
        };
        let target = self.postgres().target();
        let session = Backend::connect(target, "setup");
        let mut session = session.map_err(Halt::server("cannot connect for the setup"))?;
        let script = psql_script::translate(text, &scripts);
        let result = match script.problems.first() {
            Some(problem) => Err(problem.clone()),
            None => script
                .messages()
                .into_iter()
                .map(|message| target.adapt(&script.sql[message]))
                .try_for_each(|sql| session.query(&sql, &[]).map(drop)),
        };
        result.map_err(|error| match error.class {
            ErrorClass::ConnectionLost => Halt::server("the setup failed")(error),
            _ => Halt::invalid(format!("the setup failed: {error}")),
        })?;
        session.close(Duration::from_secs(1));
        Ok(())
    }
}

fn unloadable(error: DbError) -> Halt {
    match error.class {
        ErrorClass::ConnectionLost => Halt::server("cannot load the rows")(error),
        _ => Halt::invalid(format!("the rows of the test cannot be loaded: {error}")),
    }
}

/// Replaces the database `to` with a copy of `from`, ending the sessions of both. The names need no
/// quoting.
fn copy_database(admin: &mut Backend, from: &str, to: &str) -> Result<(), DbError> {
    let oid = |name: &str| format!("(SELECT oid FROM pg_database WHERE datname = '{name}')");
    let statements = [
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{from}'"),
        format!("DROP DATABASE IF EXISTS {to} WITH (FORCE)"),
        format!("CREATE DATABASE {to} TEMPLATE {from} OWNER postgres"),
        // A template does not pass on the settings of `ALTER DATABASE ... SET`.
        format!(
            "INSERT INTO pg_db_role_setting SELECT {}, setrole, setconfig \
             FROM pg_db_role_setting WHERE setdatabase = {}",
            oid(to),
            oid(from)
        ),
    ];
    statements
        .iter()
        .try_for_each(|sql| admin.query(sql, &[]).map(drop))
}
