//! Opening tables: the metadata locks that a statement acquires before it runs, and the
//! restrictions of `LOCK TABLES`.
//!
//! A statement that waited here is planned again, because the schema may have changed, and requests
//! all locks of the new plan. It keeps the locks that it was already granted.

use std::sync::Arc;

use rowlock_model::preemption::LockStage;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, ErrorClass, Value};
use rowlock_sql_mysql_sqlite::catalog::{Table, unqualified};
use rowlock_sql_mysql_sqlite::parse::ast::{Statement, TableName};
use rowlock_sql_mysql_sqlite::plan::program::ProgramKind;
use rowlock_sql_mysql_sqlite::plan::{Alter, Ddl, TableUse};
use rowlock_sql_mysql_sqlite::referenced_tables;

use super::statement::{Interrupt, ParsedStatement, PlannedStatement, mdl_error_to_interrupt};
use crate::database::MySql;
use crate::errors;
use crate::exec::program::lock_name;
use crate::lock::mdl::{MdlMode, MdlRequest, MdlWaitPolicy};
use crate::storage::catalog::NameResolver;
use crate::storage::journal::StatementJournal;

/// A metadata lock that a statement needs.
type NeededLock = (Arc<str>, MdlMode);

/// Returns the metadata locks for the given table uses.
pub(crate) fn table_lock_requests(tables: &[(Arc<Table>, TableUse)]) -> Vec<NeededLock> {
    let stored = tables.iter().filter(|(table, _)| !table.temporary);
    let locks = stored.map(|(table, used)| {
        let mode = match used {
            TableUse::Read => MdlMode::SharedRead,
            TableUse::LockingRead | TableUse::Write => MdlMode::SharedWrite,
        };
        (Arc::clone(&table.name), mode)
    });
    locks.collect()
}

fn requests_in_mode(tables: impl IntoIterator<Item = Arc<str>>, mode: MdlMode) -> Vec<NeededLock> {
    tables.into_iter().map(|table| (table, mode)).collect()
}

/// Returns the tables that the new foreign keys of a DDL statement reference.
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

/// Returns the new names that a DDL statement gives to non-temporary tables.
pub(super) fn new_names(ddl: &Ddl) -> Vec<Arc<str>> {
    let specified = |action: &Alter| match action {
        Alter::Rename(name) => Some(Arc::clone(name)),
        _ => None,
    };
    match ddl {
        Ddl::AlterTable { table, actions } if !table.temporary => {
            actions.iter().filter_map(specified).collect()
        }
        Ddl::Rename(pairs) => pairs.iter().map(|(_, name)| Arc::clone(name)).collect(),
        _ => Vec::new(),
    }
}

impl MySql {
    /// Locks the tables of a query or DML statement, in order of first mention.
    pub(crate) fn open_tables(
        &mut self,
        session: SessionId,
        planned: &PlannedStatement,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        if journal.has_tables {
            return Ok(());
        }
        self.check_locked_tables(session, &planned.locks)?;
        let mut policy = self.opening_policy(session, journal);
        if planned.nowait && self.store.flavor.nowait_covers_metadata() {
            policy = MdlWaitPolicy::Fail;
        }
        self.begin_table_use_for(session, &planned.locks, journal)?;
        self.lock_each(session, &planned.locks, policy)?;
        self.lock_each(session, &planned.program_locks, policy)?;
        // MySQL ignores foreign keys when `foreign_key_checks` is off.
        if self.store.session(session).settings.foreign_key_checks
            || !self.store.flavor.locks_parents()
        {
            self.lock_each(session, &planned.foreign_key_locks, policy)?;
        }
        journal.mark_tables_open();
        Ok(())
    }

    /// Returns how a statement waits for the locks on the tables that it opens. It must be called
    /// before the statement takes its first lock.
    pub(crate) fn opening_policy(
        &self,
        session: SessionId,
        journal: &mut StatementJournal,
    ) -> MdlWaitPolicy {
        if !journal.resumed {
            journal.opens_without_locks = !self.store.holds_any_metadata(session);
        }
        if journal.opens_without_locks {
            MdlWaitPolicy::BackOff
        } else {
            MdlWaitPolicy::Wait
        }
    }

    /// Locks the tables of a statement that is invalid for the current schema. The server detects
    /// the error only after opening them, and the transaction keeps the locks.
    pub(crate) fn open_tables_for_invalid(
        &mut self,
        session: SessionId,
        parsed: &ParsedStatement,
        args: &[Value],
        error: &DbError,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        let tree = &parsed.tree.tree;
        if tree.ends_transaction() {
            self.begin_ddl(session, false, journal)?;
        }
        // If a table is missing, opening itself fails and leaves no lock.
        if error.class == ErrorClass::Unsupported || &*error.code == "1146" {
            self.store.release_dropped_table_locks(session);
            return Ok(());
        }
        let names = NameResolver {
            locals: journal.locals.as_deref(),
            ..self.name_resolver(session)
        };
        let mut requests = table_lock_requests(&referenced_tables(&parsed.tree, &names, args));
        let alters = matches!(
            tree,
            Statement::AlterTable { .. } | Statement::CreateIndex(_)
        );
        if alters && let Some((_, mode)) = requests.first_mut() {
            *mode = MdlMode::SharedUpgradable;
        }
        if !self.store.session(session).locked_tables.is_empty() {
            // MySQL checks for write permission only just before it executes a statement.
            if alters || self.store.flavor.is_mariadb() {
                self.check_locked_tables(session, &requests)?;
            }
            return Ok(());
        }
        if !requests.is_empty()
            && !tree.ends_transaction()
            && !journal.resumed
            && journal.caller_context.is_none()
        {
            self.open_transaction(session);
        }
        let policy = self.opening_policy(session, journal);
        self.begin_table_use_for(session, &requests, journal)?;
        self.lock_each(session, &requests, policy)
    }

    /// Locks the tables of `ANALYZE TABLE`, which MariaDB treats as a write.
    pub(crate) fn open_tables_for_analyze(
        &mut self,
        session: SessionId,
        names: &[TableName],
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        self.commit_once(session, journal)?;
        self.begin_table_use(session, self.store.flavor.is_mariadb(), journal)?;
        let names = names.iter().map(|name| self.stored_name(session, name));
        let requests = requests_in_mode(names, MdlMode::SharedRead);
        self.lock_each(session, &requests, MdlWaitPolicy::Wait)
    }

    /// Locks the tables of a DDL statement. It first checks under a weak lock whether there is any
    /// work to do, and only then waits for the sessions that use the tables.
    pub(crate) fn open_tables_for_ddl(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        planned: &PlannedStatement,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        if journal.has_tables {
            return Ok(());
        }
        let temporary = match ddl {
            Ddl::CreateTable { table, .. } => table.temporary,
            Ddl::DropTable { temporary, .. } => *temporary,
            _ => false,
        };
        self.begin_ddl(session, temporary, journal)?;
        let has_query = matches!(
            ddl,
            Ddl::CreateTable { rows: Some(_), .. } | Ddl::CreateView { .. }
        );
        let query_policy = has_query.then(|| self.opening_policy(session, journal));
        let tables = self.ddl_target_names(session, ddl);
        self.check_ddl_under_lock_tables(session, ddl, &tables)?;
        if !temporary {
            self.begin_table_use(session, true, journal)?;
        }
        let is_noop_or_error = self.is_noop_or_error(session, ddl);
        match (ddl, &tables[..]) {
            (Ddl::CreateTable { .. }, [name]) if is_noop_or_error => {
                let mode = if self.store.flavor.is_mariadb() {
                    MdlMode::SharedRead
                } else {
                    MdlMode::Shared
                };
                self.lock_for_ddl(session, name, mode)?;
            }
            (Ddl::CreateTable { .. }, [name])
                if journal.resumed
                    && !self.store.holds_metadata(session, name, MdlMode::Exclusive) =>
            {
                // The table was dropped while the existence check waited. Two sessions that kept
                // that lock would deadlock.
                self.store.unlock_metadata(session, name, false);
            }
            (Ddl::AlterTable { .. } | Ddl::CreateIndex { .. } | Ddl::DropIndex { .. }, [name]) => {
                self.lock_for_ddl(session, name, MdlMode::SharedUpgradable)?;
            }
            _ => {}
        }
        if let Ddl::AlterTable { .. } = ddl {
            self.lock_by_name(session, new_names(ddl), MdlMode::Exclusive)?;
        }
        let failing_rename = self.first_failing_rename(ddl);
        if !is_noop_or_error {
            self.lock_for_change(session, ddl, &tables, failing_rename, journal)?;
        }
        if let Some(policy) = query_policy {
            for (name, mode) in &planned.locks {
                let request = MdlRequest {
                    policy,
                    ..MdlRequest::new(name, *mode)
                };
                self.lock_preemptibly(session, request, LockStage::Initial)?;
            }
        }
        if !is_noop_or_error && failing_rename.is_none() {
            self.lock_dependent_views(session, ddl, &tables)?;
        }
        journal.mark_tables_open();
        Ok(())
    }

    /// Commits the open transaction when the statement starts, but not again when it resumes.
    pub(crate) fn commit_once(
        &mut self,
        session: SessionId,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        if !journal.has_committed_implicitly {
            self.commit_before_statement(session)?;
            journal.has_committed_implicitly = true;
        }
        Ok(())
    }

    /// Starts a DDL statement, which runs as its own transaction unless it creates or drops a
    /// temporary table.
    fn begin_ddl(
        &mut self,
        session: SessionId,
        temporary: bool,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        if journal.has_committed_implicitly {
            return Ok(());
        }
        if !temporary {
            self.commit_before_statement(session)?;
        }
        journal.has_committed_implicitly = true;
        self.check_writable(session)?;
        self.open_transaction(session);
        if !temporary {
            self.store.session_mut(session).in_transaction = false;
        }
        Ok(())
    }

    /// Returns whether the names alone show that a DDL statement will fail or do nothing.
    fn is_noop_or_error(&self, session: SessionId, ddl: &Ddl) -> bool {
        match ddl {
            Ddl::CreateTable { table, .. } => self.table_exists(session, table),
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

    /// Returns the names of the non-temporary objects that a DDL statement affects.
    fn ddl_target_names(&self, session: SessionId, ddl: &Ddl) -> Vec<Arc<str>> {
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
                let program_lock = || lock_name(program.kind(), &program.name);
                vec![program.table.clone().unwrap_or_else(program_lock)]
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

    fn begin_table_use_for(
        &mut self,
        session: SessionId,
        requests: &[NeededLock],
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        match requests.iter().map(|(_, mode)| *mode).max() {
            Some(mode) => self.begin_table_use(session, mode > MdlMode::SharedRead, journal),
            None => Ok(()),
        }
    }

    /// Acquires these locks in order, for the rest of the transaction.
    pub(crate) fn lock_each(
        &mut self,
        session: SessionId,
        requests: &[NeededLock],
        policy: MdlWaitPolicy,
    ) -> Result<(), Interrupt> {
        let lock = |(name, mode): &NeededLock| {
            let request = MdlRequest {
                policy,
                ..MdlRequest::new(name, *mode)
            };
            self.store.lock_metadata(session, request)
        };
        requests
            .iter()
            .try_for_each(lock)
            .map_err(mdl_error_to_interrupt)
    }

    /// Checks that a session under `LOCK TABLES` uses only locked tables and modifies only those
    /// locked for writing.
    fn check_locked_tables(
        &self,
        session: SessionId,
        requests: &[NeededLock],
    ) -> Result<(), DbError> {
        let locked = &self.store.session(session).locked_tables;
        if locked.is_empty() {
            return Ok(());
        }
        for (stored_name, mode) in requests {
            let table = unqualified(stored_name);
            match locked.get(stored_name) {
                None => {
                    let message = format!("Table '{table}' was not locked with LOCK TABLES");
                    return Err(errors::mysql(1100, "HY000", message));
                }
                Some(false) if *mode > MdlMode::SharedRead => {
                    let message =
                        format!("Table '{table}' was locked with a READ lock and can't be updated");
                    return Err(errors::mysql(1099, "HY000", message));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Updates the `LOCK TABLES` state after DDL: dropped tables lose their lock, and on MySQL a
    /// renamed table keeps its lock under the new name.
    pub(crate) fn update_locked_tables(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
    ) -> Result<(), Interrupt> {
        let mut locked = self.store.session(session).locked_tables.clone();
        if locked.is_empty() {
            return Ok(());
        }
        if !self.store.flavor.is_mariadb() {
            for name in new_names(ddl) {
                let request = MdlRequest {
                    explicit: true,
                    ..MdlRequest::new(&name, MdlMode::SharedNoReadWrite)
                };
                self.store
                    .lock_metadata(session, request)
                    .map_err(mdl_error_to_interrupt)?;
                locked.insert(name, true);
            }
        }
        locked.retain(|name, _| self.store.schema().table(name).is_some());
        if locked.is_empty() && !matches!(ddl, Ddl::DropTable { .. }) {
            // MariaDB stays in `LOCK TABLES` mode even with no table left.
            self.store.release_dropped_table_locks(session);
            return Ok(());
        }
        if locked.is_empty() {
            self.store.release_metadata(session, true);
        } else {
            self.store.release_dropped_table_locks(session);
        }
        self.store.session_mut(session).locked_tables = locked;
        Ok(())
    }

    /// Checks that `LOCK TABLES` allows a DDL statement on these tables.
    fn check_ddl_under_lock_tables(
        &self,
        session: SessionId,
        ddl: &Ddl,
        tables: &[Arc<str>],
    ) -> Result<(), DbError> {
        if self.store.session(session).locked_tables.is_empty() {
            return Ok(());
        }
        let is_mariadb = self.store.flavor.is_mariadb();
        let tables = tables.iter().cloned();
        let requests = match ddl {
            Ddl::CreateView { .. } | Ddl::DropView { .. } => {
                return Err(errors::tables_are_locked());
            }
            Ddl::Rename(_) if is_mariadb => return Err(errors::tables_are_locked()),
            // A table must be locked under the name that it has before the statement.
            Ddl::Rename(pairs) => {
                let schema = self.store.schema();
                let layouts = pairs
                    .iter()
                    .filter_map(|(table, _)| schema.layout(table.id));
                let layouts = layouts.filter(|layout| !layout.table.temporary);
                let names = layouts.map(|layout| Arc::clone(&layout.table.name));
                requests_in_mode(names, MdlMode::Exclusive)
            }
            Ddl::CreateTable { .. } if !is_mariadb => requests_in_mode(tables, MdlMode::Shared),
            Ddl::CreateProgram { .. } | Ddl::DropProgram { .. } => Vec::new(),
            _ => requests_in_mode(tables, MdlMode::Exclusive),
        };
        self.check_locked_tables(session, &requests)
    }
}
