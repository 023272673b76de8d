//! The databases that the setup and the tests of a recording create, such as one for each worker.
//!
//! A client that names no such database gets the one of the setup. So does every client in a search,
//! because nothing would reset another one.

use rowlock_model::DbError;
use rowlock_scenarios::Case;

use super::database::Database;
use super::live::Live;
use super::{Halt, Interrupt, ProxyError};
use crate::client::DbSession;

/// The names that lead to the database of that name, if it exists.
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
    /// Like [`set_up`](Self::set_up), on a temporary server. The setup may create databases, and programs
    /// can then connect to them.
    pub(super) fn set_up_with_others(
        &mut self,
        case: &Case,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        if let Some(admin) = self.admin.get_mut() {
            let altered = admin.query("ALTER ROLE postgres CREATEDB", &[]);
            altered.map_err(Halt::server("cannot allow other databases"))?;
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

    /// Returns `name` if it leads to a database that a program has created.
    pub(super) fn created<'a>(
        &self,
        observer: &mut DbSession,
        name: &'a str,
    ) -> Result<Option<&'a str>, DbError> {
        let is_created = self.others.borrow().includes(name)
            && self.list(observer)?.iter().any(|other| other == name);
        Ok(is_created.then_some(name))
    }

    /// Returns the names of the databases, without those in which PostgreSQL's superuser works.
    fn list(&self, observer: &mut DbSession) -> Result<Vec<String>, DbError> {
        let rows = observer.query(self.dbms.info().databases, &[])?.rows;
        Ok(rows.iter().map(|row| row[0].to_string()).collect())
    }
}

impl Live<'_> {
    /// Lets programs connect to the databases that are created from now on. Those that have been created
    /// since the setup stay names for its database: an application that creates its database while it
    /// starts, in case that is missing, still expects the tables of the setup.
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
