//! Lets programs use the additional databases that a setup or a test suite creates while a scan
//! records its requests. For example, a test runner may create one database for each of its
//! workers.
//!
//! A client that asks for any other database name is connected to the database of the setup. In a
//! search, that applies to every client, because no other database is reset between runs.

use rowlock_model::DbError;
use rowlock_scenarios::Case;

use super::database::Database;
use super::live::Live;
use super::{Halt, Interrupt, ProxyError};
use crate::client::DbSession;

/// A set of database names. A client that asks for one of these names is connected to the database
/// of that name, if it exists. For any other name, it is connected to the database of the setup.
#[derive(Debug)]
pub(super) enum Others {
    Only(Vec<String>),
    AllExcept(Vec<String>),
}

impl Default for Others {
    fn default() -> Others {
        Others::Only(Vec::new())
    }
}

impl Others {
    fn includes(&self, name: &str) -> bool {
        match self {
            Others::Only(names) => names.iter().any(|other| other == name),
            Others::AllExcept(names) => names.iter().all(|other| other != name),
        }
    }
}

impl Database {
    /// Runs the setup of `case` in an empty database, and allows it to create further databases, to
    /// which programs can then connect. The server must be a temporary one.
    pub(super) fn set_up_with_others(
        &mut self,
        case: &Case,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        if let Some(admin) = self.admin.get_mut() {
            let altered = admin.query("ALTER ROLE postgres CREATEDB", &[]);
            altered.map_err(Halt::server("cannot allow the setup to create databases"))?;
        }
        self.others.replace(Others::AllExcept(Vec::new()));
        self.set_up(case, interrupt)?;
        let mut observer = self.connect_observer()?;
        let names = self.list(&mut observer);
        let names = names.map_err(Halt::server("cannot list the databases"))?;
        self.others.replace(Others::Only(names));
        self.observer.replace(Some(observer));
        Ok(())
    }

    /// Returns `name` if a client that asks for this database is to be connected to it, because a
    /// program or the setup has created it. Returns `None` if the client is to get the database of
    /// the setup.
    pub(super) fn created<'a>(
        &self,
        observer: &mut DbSession,
        name: &'a str,
    ) -> Result<Option<&'a str>, DbError> {
        let is_created = self.others.borrow().includes(name)
            && self.list(observer)?.iter().any(|other| other == name);
        Ok(is_created.then_some(name))
    }

    /// Returns the names of the server's databases. On PostgreSQL, this omits the built-in ones,
    /// such as `postgres`, in which Rowlock connects as the superuser.
    fn list(&self, observer: &mut DbSession) -> Result<Vec<String>, DbError> {
        let rows = observer.query(self.dbms.info().databases, &[])?.rows;
        Ok(rows.iter().map(|row| row[0].to_string()).collect())
    }
}

impl Live<'_> {
    /// Lets programs connect to the databases that are created from now on.
    ///
    /// A database that was created between the setup and this call is not included, so a client
    /// that asks for it still gets the database of the setup. Some applications create their
    /// database at startup in case it is missing, and they still expect the tables of the setup.
    ///
    /// # Errors
    /// Fails if the server cannot be queried.
    pub fn allow_new_databases(&mut self) -> Result<(), ProxyError> {
        let database = self.run.database;
        let names = database.list(&mut self.run.observer);
        let mut names = names.map_err(|error| ProxyError::Server(error.to_string()))?;
        names.retain(|name| !database.others.borrow().includes(name));
        database.others.replace(Others::AllExcept(names));
        Ok(())
    }
}
