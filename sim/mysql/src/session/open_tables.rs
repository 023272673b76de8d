//! Opening tables: which metadata locks a statement asks for before it does anything, and what `LOCK TABLES` forbids.
//!
//! A statement that has waited here is planned again, for the schema may have changed, and asks again for all that it
//! needs then. What it was granted it has.

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, ErrorClass, Value};
use rowlock_sql_mysql_sqlite::catalog::Table;
use rowlock_sql_mysql_sqlite::parse::ast::{Statement, TableName};
use rowlock_sql_mysql_sqlite::plan::program::ProgramKind;
use rowlock_sql_mysql_sqlite::plan::{Alter, Ddl, TableUse};
use rowlock_sql_mysql_sqlite::tables_met;

use super::statement::{Halt, Parsed, Planned, metadata_halt};
use crate::database::InnoDb;
use crate::errors;
use crate::exec::program::lock_name;
use crate::lock::mdl::MetaMode;
use crate::storage::catalog::Names;
use crate::storage::journal::Run;
use crate::utility::algorithm::says;

/// A metadata lock that a statement needs.
type Wanted = (Arc<str>, MetaMode);

/// The locks for such uses of tables.
pub(crate) fn locks_of(tables: &[(Arc<Table>, TableUse)]) -> Vec<Wanted> {
    let stored = tables.iter().filter(|(table, _)| !table.temporary);
    let locks = stored.map(|(table, used)| {
        let mode = match used {
            TableUse::Read => MetaMode::SharedRead,
            TableUse::LockingRead | TableUse::Write => MetaMode::SharedWrite,
        };
        (Arc::clone(&table.name), mode)
    });
    locks.collect()
}

fn each(tables: impl IntoIterator<Item = Arc<str>>, mode: MetaMode) -> Vec<Wanted> {
    tables.into_iter().map(|table| (table, mode)).collect()
}

/// The tables that the new foreign keys of a change refer to.
pub(crate) fn new_parents(ddl: &Ddl) -> Vec<Arc<str>> {
    let added = |action: &Alter| match action {
        Alter::AddForeignKey(key) => Some(Arc::clone(&key.parent)),
        _ => None,
    };
    match ddl {
        Ddl::CreateTable { table, .. } => table
            .foreign_keys
            .iter()
            .map(|key| Arc::clone(&key.parent))
            .collect(),
        Ddl::AlterTable { actions, .. } => actions.iter().filter_map(added).collect(),
        _ => Vec::new(),
    }
}

/// The names that a change gives to tables which others see.
fn new_names(ddl: &Ddl) -> Vec<Arc<str>> {
    let given = |action: &Alter| match action {
        Alter::Rename(name) => Some(Arc::clone(name)),
        _ => None,
    };
    match ddl {
        Ddl::AlterTable { table, actions } if !table.temporary => {
            actions.iter().filter_map(given).collect()
        }
        Ddl::Rename(pairs) => pairs.iter().map(|(_, name)| Arc::clone(name)).collect(),
        _ => Vec::new(),
    }
}

impl InnoDb {
    /// The tables of a query or a change of rows, in the order of their first mention.
    pub(crate) fn open_tables(
        &mut self,
        session: SessionId,
        planned: &Planned,
        run: &mut Run,
    ) -> Result<(), Halt> {
        if run.has_tables {
            return Ok(());
        }
        self.check_locked_tables(session, &planned.locks)?;
        self.begin_use_of(session, &planned.locks, run)?;
        let waits = !(planned.nowait && self.store.flavour.nowait_covers_metadata());
        self.lock_each(session, &planned.locks, waits)?;
        self.lock_each(session, &planned.program_locks, waits)?;
        // MySQL looks at no foreign keys where it does not check them.
        if self.store.session(session).settings.foreign_keys || !self.store.flavour.locks_parents()
        {
            self.lock_each(session, &planned.relatives, waits)?;
        }
        run.opened();
        Ok(())
    }

    /// The tables of a statement that is wrong for the present schema. The server finds that out only when it has
    /// them, and its transaction keeps them.
    pub(crate) fn open_for_wrong(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        args: &[Value],
        error: &DbError,
        run: &mut Run,
    ) -> Result<(), Halt> {
        let tree = &parsed.tree.tree;
        if tree.commits() {
            self.begin_change(session, false, run)?;
        }
        // Where a table is missing, opening itself fails and leaves nothing.
        if error.class == ErrorClass::Unsupported || &*error.code == "1146" {
            self.store.release_missing(session);
            return Ok(());
        }
        let names = Names {
            locals: run.locals.as_deref(),
            ..self.names(session)
        };
        let mut wanted = locks_of(&tables_met(&parsed.tree, &names, args));
        let alters = matches!(
            tree,
            Statement::AlterTable { .. } | Statement::CreateIndex(_)
        );
        if alters && let Some((_, mode)) = wanted.first_mut() {
            *mode = MetaMode::SharedUpgradable;
        }
        if !self.store.session(session).locked_tables.is_empty() {
            // MySQL asks only before it runs a statement whether that may change rows.
            if alters || self.store.flavour.is_mariadb() {
                self.check_locked_tables(session, &wanted)?;
            }
            return Ok(());
        }
        if !wanted.is_empty() && !tree.commits() && !run.resumed && run.within.is_none() {
            self.open_transaction(session);
        }
        self.begin_use_of(session, &wanted, run)?;
        self.lock_each(session, &wanted, true)
    }

    /// The tables of `ANALYZE TABLE`, which MariaDB counts as a change.
    pub(crate) fn open_to_analyze(
        &mut self,
        session: SessionId,
        names: &[TableName],
        run: &mut Run,
    ) -> Result<(), Halt> {
        self.commit_first(session, run)?;
        self.begin_use(session, self.store.flavour.is_mariadb(), run)?;
        let names = names.iter().map(|name| Arc::clone(&name.name.name));
        self.lock_each(session, &each(names, MetaMode::SharedRead), true)
    }

    /// The tables of a change of the schema. Under a weak lock it looks whether there is something to do; only then does it
    /// wait for those who use them.
    pub(crate) fn open_to_change(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        planned: &Planned,
        run: &mut Run,
    ) -> Result<(), Halt> {
        if run.has_tables {
            return Ok(());
        }
        let temporary = match ddl {
            Ddl::CreateTable { table, .. } => table.temporary,
            Ddl::DropTable { temporary, .. } => *temporary,
            _ => false,
        };
        self.begin_change(session, temporary, run)?;
        let mut tables = self.tables_of(session, ddl);
        self.check_change_of_locked(session, ddl, &tables)?;
        if !temporary {
            self.begin_use(session, true, run)?;
        }
        let is_settled = self.is_settled(session, ddl);
        match (ddl, &tables[..]) {
            (Ddl::CreateTable { .. }, [name]) if is_settled => {
                let mode = match self.store.flavour.is_mariadb() {
                    true => MetaMode::SharedRead,
                    false => MetaMode::Shared,
                };
                self.lock_each(session, &[(Arc::clone(name), mode)], true)?;
            }
            (Ddl::CreateTable { .. }, [name])
                if run.resumed && !self.store.has_alone(session, name) =>
            {
                // The table was dropped while it waited to look. Two who kept that lock would wait for each other.
                self.store.unlock_metadata(session, name, false);
            }
            (Ddl::AlterTable { .. } | Ddl::CreateIndex { .. } | Ddl::DropIndex { .. }, [name]) => {
                self.lock_each(
                    session,
                    &[(Arc::clone(name), MetaMode::SharedUpgradable)],
                    true,
                )?;
            }
            _ => {}
        }
        if let Ddl::AlterTable { .. } = ddl {
            self.lock_each(session, &each(new_names(ddl), MetaMode::Exclusive), true)?;
        }
        if !is_settled {
            // By name, so that two such statements do not wait for each other.
            tables.sort();
            if self.copies(session, ddl) && !says(ddl, "lock", "exclusive") {
                if says(ddl, "algorithm", "inplace")
                    || says(ddl, "algorithm", "instant")
                    || says(ddl, "lock", "none")
                {
                    let what = "an ALTER TABLE that has to copy its table and is told not to";
                    return Err(DbError::unsupported(what, None).into());
                }
                let still = tables.iter().cloned().chain(new_parents(ddl));
                self.lock_each(session, &each(still, MetaMode::SharedNoWrite), true)?;
            }
            if self.store.flavour.locks_parents() {
                tables.extend(self.store.children_of_altered(ddl));
                tables.extend(new_parents(ddl));
            }
            self.lock_each(session, &each(tables, MetaMode::Exclusive), true)?;
        }
        if let Ddl::CreateTable { rows: Some(_), .. } | Ddl::CreateView { .. } = ddl {
            self.lock_each(session, &planned.locks, true)?;
        }
        run.opened();
        Ok(())
    }

    /// Commits the open transaction when a statement begins, and not again when it goes on.
    pub(crate) fn commit_first(&mut self, session: SessionId, run: &mut Run) -> Result<(), Halt> {
        if !run.begun {
            self.commit_before(session)?;
            run.begun = true;
        }
        Ok(())
    }

    /// A change of the schema is a transaction of its own, unless it makes or drops a temporary table.
    fn begin_change(
        &mut self,
        session: SessionId,
        temporary: bool,
        run: &mut Run,
    ) -> Result<(), Halt> {
        if run.begun {
            return Ok(());
        }
        if !temporary {
            self.commit_before(session)?;
        }
        run.begun = true;
        self.check_may_change(session)?;
        self.open_transaction(session);
        if !temporary {
            self.store.session_mut(session).in_transaction = false;
        }
        Ok(())
    }

    /// Whether a change fails or has nothing to do, by the names alone.
    fn is_settled(&self, session: SessionId, ddl: &Ddl) -> bool {
        match ddl {
            Ddl::CreateTable { table, .. } => self.is_there(session, table),
            Ddl::CreateIndex { table, index, .. } => table.index(&index.name).is_some(),
            Ddl::DropIndex {
                table: Some(table),
                name,
                ..
            } => table.index(name).is_none(),
            Ddl::AlterTable { table, actions } => match &actions[..] {
                [Alter::AddIndex(index)] => table.index(&index.name).is_some(),
                [Alter::Rename(name)] => self.store.schema().relation_names().contains(name),
                _ => false,
            },
            _ => false,
        }
    }

    /// The tables that a change is about and others see, by name.
    fn tables_of(&self, session: SessionId, ddl: &Ddl) -> Vec<Arc<str>> {
        match ddl {
            Ddl::CreateTable { table, .. } if table.temporary => Vec::new(),
            Ddl::CreateTable { table, .. } => vec![Arc::clone(&table.name)],
            Ddl::DropTable {
                temporary: true, ..
            } => Vec::new(),
            Ddl::DropTable { names, .. } => {
                let seen =
                    |name: &&Arc<str>| self.store.schema().temporary(session, name).is_none();
                names.iter().filter(seen).cloned().collect()
            }
            Ddl::CreateIndex { table, .. }
            | Ddl::AlterTable { table, .. }
            | Ddl::Truncate(table)
            | Ddl::DropIndex {
                table: Some(table), ..
            } if table.temporary => Vec::new(),
            Ddl::CreateIndex { table, .. } | Ddl::AlterTable { table, .. } => {
                vec![Arc::clone(&table.name)]
            }
            Ddl::DropIndex { table, .. } => {
                table.iter().map(|table| Arc::clone(&table.name)).collect()
            }
            Ddl::Truncate(table) => vec![Arc::clone(&table.name)],
            Ddl::Rename(pairs) => pairs
                .iter()
                .filter(|(table, _)| !table.temporary)
                .flat_map(|(table, name)| [Arc::clone(&table.name), Arc::clone(name)])
                .collect(),
            Ddl::CreateView { view, .. } => vec![Arc::clone(&view.name)],
            Ddl::DropView { name, .. } => vec![Arc::clone(name)],
            Ddl::CreateProgram { program, .. } => {
                let own = || lock_name(program.kind(), &program.name);
                vec![program.table.clone().unwrap_or_else(own)]
            }
            Ddl::DropProgram { kind, name, .. } => {
                let stored = self.store.schema().program(*kind, name);
                match (stored.and_then(|stored| stored.program.table.clone()), kind) {
                    (Some(table), _) => vec![table],
                    (None, ProgramKind::Trigger) => Vec::new(),
                    (None, _) => vec![lock_name(*kind, name)],
                }
            }
            Ddl::CreateTrigger { .. } | Ddl::DropTrigger { .. } | Ddl::Redefine { .. } => {
                Vec::new()
            }
        }
    }

    fn begin_use_of(
        &mut self,
        session: SessionId,
        wanted: &[Wanted],
        run: &mut Run,
    ) -> Result<(), Halt> {
        match wanted.iter().map(|(_, mode)| *mode).max() {
            Some(mode) => self.begin_use(session, mode > MetaMode::SharedRead, run),
            None => Ok(()),
        }
    }

    /// Asks for these locks in their order, until the end of the transaction.
    pub(crate) fn lock_each(
        &mut self,
        session: SessionId,
        wanted: &[Wanted],
        waits: bool,
    ) -> Result<(), Halt> {
        let lock =
            |(name, mode): &Wanted| self.store.lock_metadata(session, name, *mode, false, waits);
        wanted.iter().try_for_each(lock).map_err(metadata_halt)
    }

    /// Under `LOCK TABLES` a session uses no other tables, and changes only those that it has locked for that.
    fn check_locked_tables(&self, session: SessionId, wanted: &[Wanted]) -> Result<(), DbError> {
        let locked = &self.store.session(session).locked_tables;
        if locked.is_empty() {
            return Ok(());
        }
        for (table, mode) in wanted {
            match locked.get(table) {
                None => {
                    let message = format!("Table '{table}' was not locked with LOCK TABLES");
                    return Err(errors::mysql(1100, "HY000", message));
                }
                Some(false) if *mode > MetaMode::SharedRead => {
                    let message =
                        format!("Table '{table}' was locked with a READ lock and can't be updated");
                    return Err(errors::mysql(1099, "HY000", message));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Behind a change under `LOCK TABLES`: what is dropped is not locked any more, and on MySQL a lock goes with its
    /// table to a new name.
    pub(crate) fn follow_locked_tables(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
    ) -> Result<(), Halt> {
        let mut locked = self.store.session(session).locked_tables.clone();
        if locked.is_empty() {
            return Ok(());
        }
        if !self.store.flavour.is_mariadb() {
            for name in new_names(ddl) {
                let mode = MetaMode::SharedNoReadWrite;
                self.store
                    .lock_metadata(session, &name, mode, true, true)
                    .map_err(metadata_halt)?;
                locked.insert(name, true);
            }
        }
        locked.retain(|name, _| self.store.schema().table(name).is_some());
        if locked.is_empty() && !matches!(ddl, Ddl::DropTable { .. }) {
            // MariaDB stays under `LOCK TABLES`, with no table left.
            self.store.release_missing(session);
            return Ok(());
        }
        match locked.is_empty() {
            true => self.store.release_metadata(session, true),
            false => self.store.release_missing(session),
        }
        self.store.session_mut(session).locked_tables = locked;
        Ok(())
    }

    /// What `LOCK TABLES` forbids a change of the schema that is about these tables.
    fn check_change_of_locked(
        &self,
        session: SessionId,
        ddl: &Ddl,
        tables: &[Arc<str>],
    ) -> Result<(), DbError> {
        if self.store.session(session).locked_tables.is_empty() {
            return Ok(());
        }
        let is_mariadb = self.store.flavour.is_mariadb();
        let tables = tables.iter().cloned();
        let wanted = match ddl {
            Ddl::CreateView { .. } | Ddl::DropView { .. } => {
                return Err(errors::tables_are_locked());
            }
            Ddl::Rename(_) if is_mariadb => return Err(errors::tables_are_locked()),
            // Every second name is a new one.
            Ddl::Rename(_) => each(tables.step_by(2), MetaMode::Exclusive),
            Ddl::CreateTable { .. } if !is_mariadb => each(tables, MetaMode::Shared),
            Ddl::CreateProgram { .. } | Ddl::DropProgram { .. } => Vec::new(),
            _ => each(tables, MetaMode::Exclusive),
        };
        self.check_locked_tables(session, &wanted)
    }
}
