//! Creates the initial state of the database, and restores it between runs.

use std::time::Duration;

use rowlock_model::{DbError, ErrorClass, psql_script};
use rowlock_scenarios::Case;
use tokio::runtime::Runtime;

use super::backend::Backend;
use super::execution::Execution;
use super::{Halt, Interrupt, ProxyError};
use crate::harness::postgres::PostgresHarness;
use crate::harness::{DeadlockTimeouts, runtime, start_postgres};
use crate::postgres::PostgresTarget;
use crate::sandbox::Sandbox;
use crate::target::Target;

/// The database that holds a copy of the initial state on a throwaway server.
const TEMPLATE: &str = "rowlock_template";

#[derive(Debug)]
pub(super) struct Database {
    // Field order matters: connections must be dropped before their server and their runtime.
    /// A connection to another database, which exists only on a throwaway server.
    admin: Option<Backend>,
    harness: PostgresHarness,
    pub(super) runtime: Runtime,
    has_template: bool,
}

impl Database {
    pub(super) fn open(target: &Target, sandbox: Sandbox) -> Result<Database, ProxyError> {
        let (runtime, timeouts) = (runtime()?, DeadlockTimeouts::default());
        let server = match target {
            Target::Postgres | Target::PostgresVersion(_) => start_postgres(target, sandbox)?,
            Target::PostgresUrl(url) => {
                return Ok(Database {
                    admin: None,
                    harness: runtime.block_on(PostgresHarness::on_url(url, timeouts))?,
                    runtime,
                    has_template: false,
                });
            }
            _ => {
                let message = "external programs can connect only to PostgreSQL";
                return Err(ProxyError::Unsupported(message.to_owned()));
            }
        };
        let admin = Backend::connect(&server.admin_target("postgres"), "admin");
        Ok(Database {
            admin: Some(admin.map_err(|error| ProxyError::Server(error.to_string()))?),
            harness: runtime.block_on(PostgresHarness::on_server(server, timeouts))?,
            runtime,
            has_template: false,
        })
    }

    pub(super) fn version(&self) -> String {
        self.harness.version()
    }

    pub(super) fn target(&self) -> &PostgresTarget {
        self.harness.target()
    }

    /// Returns whether the server runs on this machine for this command alone.
    pub(super) fn is_throwaway(&self) -> bool {
        self.admin.is_some()
    }

    /// Discards the saved initial state, so that the next [`reset`](Self::reset) runs the setup.
    pub(super) fn forget_setup(&mut self) -> Result<(), ProxyError> {
        if let Some(admin) = &mut self.admin
            && std::mem::take(&mut self.has_template)
        {
            let dropped = admin.query(&format!("DROP DATABASE {TEMPLATE}"), &[]);
            dropped.map_err(|error| ProxyError::Server(error.to_string()))?;
        }
        Ok(())
    }

    /// Puts the database into the initial state of `case`. A throwaway server copies it from a
    /// template. An existing database is emptied and set up again, because no other database of its
    /// server may be touched.
    pub(super) fn reset(&mut self, case: &Case, interrupt: Interrupt<'_>) -> Result<(), Halt> {
        let name = self.target().database().to_owned();
        // Dropping the database fails if a run left a prepared transaction, which the harness ends.
        if let Some(admin) = self.admin.as_mut().filter(|_| self.has_template)
            && copy_database(admin, TEMPLATE, &name).is_ok()
        {
            return Ok(());
        }
        self.forget_setup().map_err(Halt::Error)?;
        self.runtime.block_on(self.harness.reset(&[]))?;
        if let Some(command) = &case.setup_command {
            Execution::run_setup_command(self.target(), command, interrupt)?;
        }
        if let Some(setup) = &case.setup {
            let session = Backend::connect(self.target(), "setup");
            let mut session = session.map_err(Halt::server("cannot connect for the setup"))?;
            let script = psql_script::translate(&setup.text, &[setup.text.to_string()]);
            let result = match script.problems.first() {
                Some(problem) => Err(problem.clone()),
                None => (script.messages().into_iter())
                    .map(|message| self.target().adapt(&script.sql[message]))
                    .try_for_each(|sql| session.query(&sql, &[]).map(drop)),
            };
            result.map_err(|error| match error.class {
                ErrorClass::ConnectionLost => Halt::server("the setup failed")(error),
                _ => Halt::invalid(format!("the setup failed: {error}")),
            })?;
            session.close(Duration::from_secs(1));
        }
        if let Some(admin) = &mut self.admin {
            let saved = copy_database(admin, &name, TEMPLATE);
            saved.map_err(Halt::server("cannot save the initial state"))?;
            self.has_template = true;
        }
        Ok(())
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
    (statements.iter()).try_for_each(|sql| admin.query(sql, &[]).map(drop))
}
