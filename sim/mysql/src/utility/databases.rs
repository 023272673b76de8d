//! `CREATE DATABASE`, `ALTER DATABASE` and `DROP DATABASE`.
//!
//! The *primary* database is the one in which the first object is created. The tables of the others are
//! stored as `database.table`. Views and stored programs exist only in the primary database, because
//! the names in their text are resolved in the database of the session that uses them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_engine::observation::Observed;
use rowlock_engine::stamp;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult};
use rowlock_sql_mysql_sqlite::catalog::{Catalog as _, ForeignKey, Table, split_name};
use rowlock_sql_mysql_sqlite::parse::ast::{
    AlterAction, Control, DatabaseOptions, Ident, Statement, TableName,
};
use rowlock_sql_mysql_sqlite::types::Collation;

use crate::database::MySql;
use crate::errors;
use crate::lock::mdl::kind_and_name;
use crate::session::statement::{ParsedStatement, notices};
use crate::storage::journal::StatementJournal;
use crate::storage::store::Store;

const SYSTEM_DATABASES: [&str; 4] = ["mysql", "information_schema", "performance_schema", "sys"];

/// The user databases of a server.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Databases {
    /// The default collation of each database.
    collations: BTreeMap<Arc<str>, Collation>,
    primary: Arc<str>,
}

impl Databases {
    /// Returns the default collation of a database, if it exists.
    pub(crate) fn collation(&self, name: &str) -> Option<Collation> {
        self.collations.get(name).copied()
    }
}

/// Returns whether every server has a database of this name.
pub(crate) fn is_system_database(name: &str) -> bool {
    SYSTEM_DATABASES
        .iter()
        .any(|system| system.eq_ignore_ascii_case(name))
}

fn unknown_database(name: &str) -> DbError {
    errors::mysql(1049, "42000", format!("Unknown database '{name}'"))
}

impl Store {
    /// Returns the name of the primary database.
    pub(crate) fn database(&self) -> &Arc<str> {
        let databases = self.schema().databases.as_ref();
        databases.map_or(&self.default_database, |all| &all.primary)
    }

    /// Returns the user databases with their default collations.
    pub(crate) fn databases(&self) -> BTreeMap<Arc<str>, Collation> {
        let collation = Collation::default_for(self.flavor.dialect());
        match &self.schema().databases {
            Some(all) => all.collations.clone(),
            None => [(Arc::clone(&self.default_database), collation)].into(),
        }
    }

    /// Returns the system databases, followed by the user databases.
    pub(crate) fn all_databases(&self) -> Vec<(Arc<str>, Collation)> {
        let is_mariadb = self.flavor.is_mariadb();
        let mut names = SYSTEM_DATABASES;
        if is_mariadb {
            names.swap(0, 1);
        }
        let system = names.map(|name| {
            let is_utf8mb3 = name == "information_schema" || (is_mariadb && name != "mysql");
            if is_utf8mb3 {
                (name.into(), Collation::Utf8mb3GeneralCi)
            } else {
                (name.into(), Collation::default_for(self.flavor.dialect()))
            }
        });
        system.into_iter().chain(self.databases()).collect()
    }

    /// Returns whether a user database exists.
    pub(crate) fn has_database(&self, name: &str) -> bool {
        match &self.schema().databases {
            Some(all) => all.collations.contains_key(name),
            None => *name == *self.default_database,
        }
    }

    /// Returns the database and the name of a table or view.
    pub(crate) fn split_name<'n>(&'n self, stored_name: &'n str) -> (&'n str, &'n str) {
        split_name(stored_name, self.database())
    }

    /// Returns `database.name` for a table or view.
    pub(crate) fn qualified(&self, stored_name: &str) -> String {
        let (database, name) = self.split_name(stored_name);
        format!("{database}.{name}")
    }

    /// Returns the parent table as the server writes it after `REFERENCES`.
    pub(crate) fn quoted_parent(&self, child: &Table, key: &ForeignKey) -> String {
        let (database, name) = self.split_name(&key.parent);
        if database == self.split_name(&child.name).0 {
            format!("`{name}`")
        } else {
            format!("`{database}`.`{name}`")
        }
    }
}

/// Returns the qualifier of each object to which a statement gives a name, and whether the object must
/// be in the primary database.
fn destinations(statement: &Statement) -> (Vec<Option<&str>>, bool) {
    match statement {
        Statement::CreateTable(create) => (vec![create.name.database()], false),
        Statement::AlterTable { actions, .. } => {
            let renamed = actions.iter().filter_map(|action| match action {
                AlterAction::RenameTo(name) => Some(name.database()),
                _ => None,
            });
            (renamed.collect(), false)
        }
        Statement::Rename(pairs) => (pairs.iter().map(|(_, to)| to.database()).collect(), false),
        Statement::CreateView { name, .. } => (vec![None, name.database()], true),
        Statement::CreateProgram { code, .. } => (vec![None, code.name.database()], true),
        Statement::DropProgram { name, .. } => (vec![name.database()], true),
        _ => (Vec::new(), false),
    }
}

impl MySql {
    /// Returns the name under which the schema stores a table or view.
    pub(crate) fn stored_name(&self, session: SessionId, name: &TableName) -> Arc<str> {
        self.name_resolver(session)
            .stored_name(name.database(), &name.name.name)
    }

    /// Returns the user database that a statement names, which is by default that of the session.
    pub(super) fn named_database(
        &mut self,
        session: SessionId,
        name: Option<&Ident>,
    ) -> Result<Arc<str>, DbError> {
        self.store.record_schema_read();
        let name = name.map_or(&self.store.session(session).schema, |name| &name.name);
        if is_system_database(name) {
            return Err(DbError::unsupported(
                "this statement on a system database",
                None,
            ));
        }
        if self.store.has_database(name) {
            Ok(Arc::clone(name))
        } else if name.is_empty() {
            Err(errors::mysql(1046, "3D000", "No database selected"))
        } else {
            Err(unknown_database(name))
        }
    }

    fn change_databases(&mut self, change: impl FnOnce(&mut Databases)) {
        let mut databases = Databases {
            collations: self.store.databases(),
            primary: Arc::clone(self.store.database()),
        };
        change(&mut databases);
        let stamp = stamp::fresh();
        let schema = self.store.schema_mut();
        schema.databases = Some(databases);
        schema.stamp = stamp;
    }

    /// Checks the databases of a statement, and chooses the primary one if there is no object yet.
    ///
    /// # Errors
    /// Returns 1049 for a new table in a database that does not exist, and `unsupported` if a view or
    /// a stored program could be used outside the primary database.
    pub(crate) fn enter_database(
        &mut self,
        session: SessionId,
        parsed: &ParsedStatement,
    ) -> Result<(), DbError> {
        let statement = &parsed.tree.tree;
        let (destinations, needs_primary) = destinations(statement);
        if destinations.is_empty() && self.store.schema().databases.is_none() {
            return Ok(());
        }
        self.store.record_schema_read();
        let current = Arc::clone(&self.store.session(session).schema);
        let refuse = |feature: &str| Err(DbError::unsupported(feature, Some(parsed.tree.offset)));
        let may_name_objects = match statement {
            Statement::Control(control) => matches!(control, Control::Call { .. }),
            _ => true,
        };
        if may_name_objects && !self.store.has_database(&current) && !is_system_database(&current) {
            return refuse("a session whose database was dropped");
        }
        for (index, name) in destinations.into_iter().enumerate() {
            let name = name.unwrap_or(&current);
            if !self.store.has_database(name) {
                return match statement {
                    Statement::CreateTable(_) if !is_system_database(name) => {
                        Err(unknown_database(name))
                    }
                    _ => refuse(&format!("DDL in the database {name}")),
                };
            }
            if *name == **self.store.database() {
                continue;
            }
            if index == 0 && self.store.schema().is_empty() {
                self.change_databases(|all| all.primary = name.into());
            } else if needs_primary {
                return refuse("views and stored programs in a second database");
            }
        }
        let is_elsewhere = current != *self.store.database() && !is_system_database(&current);
        if is_elsewhere && self.store.schema().has_stored_code() && may_name_objects {
            return refuse("this statement outside the database that has views or stored programs");
        }
        Ok(())
    }

    /// Commits the session's transaction.
    fn begin_database_change(&mut self, session: SessionId) -> Result<(), DbError> {
        self.store.observe(Observed::Activity);
        if self.store.metadata().iter().any(|(_, lock)| lock.explicit) {
            let feature = "changing a database while tables are explicitly locked";
            return Err(DbError::unsupported(feature, None));
        }
        self.commit_implicitly(session);
        self.store.record_schema_read();
        self.check_writable(session)
    }

    /// Rejects a change that would have to wait for the sessions that use a database.
    fn check_unused(&mut self, database: &str) -> Result<(), DbError> {
        let locked: Vec<_> = self
            .store
            .metadata()
            .iter()
            .map(|(name, _)| Arc::clone(name))
            .collect();
        let is_inside =
            |lock: &Arc<str>| self.store.split_name(kind_and_name(lock).1).0 == database;
        if locked.iter().any(is_inside) {
            Err(DbError::unsupported(
                "changing a database that is in use",
                None,
            ))
        } else {
            Ok(())
        }
    }

    /// Executes `CREATE DATABASE`.
    pub(super) fn create_database(
        &mut self,
        session: SessionId,
        name: &Ident,
        if_not_exists: bool,
        options: &DatabaseOptions,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, DbError> {
        check_name(name)?;
        self.begin_database_change(session)?;
        journal.warnings.extend(options.warnings.iter().cloned());
        let exists = self.store.has_database(&name.name);
        let message = format!("Can't create database '{}'; database exists", name.name);
        let default = Collation::default_for(self.store.flavor.dialect());
        let entry = (Arc::clone(&name.name), options.collation.unwrap_or(default));
        match (exists, if_not_exists) {
            (true, false) => return Err(errors::mysql(1007, "HY000", message)),
            (true, true) => journal.warnings.push((1007, message)),
            (false, _) => self.change_databases(|all| all.collations.extend([entry])),
        }
        let affected = u64::from(!exists || !self.store.flavor.is_mariadb());
        Ok(result("CREATE DATABASE", affected, journal))
    }

    /// Executes `ALTER DATABASE`.
    pub(super) fn alter_database(
        &mut self,
        session: SessionId,
        name: Option<&Ident>,
        options: &DatabaseOptions,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, DbError> {
        self.begin_database_change(session)?;
        if name.is_some_and(|name| !self.store.has_database(&name.name)) {
            return Err(DbError::unsupported(
                "ALTER DATABASE of this database",
                None,
            ));
        }
        let name = self.named_database(session, name)?;
        self.check_unused(&name)?;
        journal.warnings.extend(options.warnings.iter().cloned());
        let entry = options.collation.map(|collation| (name, collation));
        self.change_databases(|all| all.collations.extend(entry));
        Ok(result("ALTER DATABASE", 1, journal))
    }

    /// Executes `DROP DATABASE`, which reports the number of tables and views that it has dropped.
    pub(super) fn drop_database(
        &mut self,
        session: SessionId,
        name: &Ident,
        if_exists: bool,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, DbError> {
        check_name(name)?;
        self.begin_database_change(session)?;
        let database = &name.name;
        if !self.store.has_database(database) {
            let message = format!("Can't drop database '{database}'; database doesn't exist");
            if !if_exists {
                return Err(errors::mysql(1008, "HY000", message));
            }
            journal.warnings.push((1008, message));
            return Ok(result("DROP DATABASE", 0, journal));
        }
        self.check_unused(database)?;
        let schema = self.store.schema();
        let is_inside = |name: &str| *self.store.split_name(name).0 == **database;
        let mut relations = schema.relation_names();
        relations.retain(|name| is_inside(name));
        let mut children = relations.iter().flat_map(|name| schema.child_tables(name));
        if children.any(|(child, _)| !is_inside(&child.table.name))
            || schema.mentions_sessions()
            || !schema.unmodeled.0.is_empty()
        {
            let feature = "DROP DATABASE with foreign keys from another database, temporary tables, \
                           or objects that are not modeled";
            return Err(DbError::unsupported(feature, Some(name.at)));
        }
        let affected = relations.len() as u64;
        self.drop_relations(session, relations)?;
        if database == self.store.database() {
            let programs: Vec<_> = self.store.schema().programs().cloned().collect();
            for stored in programs {
                let program = &stored.program;
                self.drop_program(program.kind(), &program.name, false, &mut Vec::new())?;
            }
        }
        self.change_databases(|all| all.collations.retain(|other, _| other != database));
        if self.store.session(session).schema == *database {
            self.store.session_mut(session).schema = "".into();
        }
        Ok(result("DROP DATABASE", affected, journal))
    }
}

/// Rejects the name of a system database, and names that would need escapes.
fn check_name(name: &Ident) -> Result<(), DbError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '$');
    let is_valid = (1..=64).contains(&name.name.len()) && name.name.chars().all(is_plain);
    if is_valid && !is_system_database(&name.name) {
        Ok(())
    } else {
        Err(DbError::unsupported(
            "this name of a database",
            Some(name.at),
        ))
    }
}

fn result(tag: &'static str, affected: u64, journal: &StatementJournal) -> QueryResult {
    QueryResult {
        affected,
        notices: notices(journal),
        ..QueryResult::tag(tag)
    }
}
