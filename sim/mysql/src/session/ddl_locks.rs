//! The metadata locks of a schema change, in the order in which the servers request them.
//!
//! The order decides which transactions a migration deadlocks with. It was read from
//! `performance_schema.metadata_locks` while each lock was made to wait. See "Metadata locks" in
//! the crate's README, and "Online DDL Performance and Concurrency" in the MySQL manual.

use std::sync::Arc;

use rowlock_model::preemption::LockStage;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Value};
use rowlock_sql_mysql_sqlite::catalog::{Column, ForeignKey, Table};
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::plan::program::ProgramKind;
use rowlock_sql_mysql_sqlite::plan::{Alter, Ddl};

use super::open_tables::{new_names, new_parents};
use super::state::WaitReason;
use super::statement::Interrupt;
use crate::database::MySql;
use crate::errors;
use crate::lock::LockError;
use crate::lock::mdl::{MdlMode, MdlRequest};
use crate::storage::journal::StatementJournal;
use crate::storage::layout::TableLayout;
use crate::storage::online_build::Target;
use crate::storage::write::WriteError;
use crate::utility::algorithm::{Algorithm, has_option};

/// The weight in a deadlock that MySQL's `ALTER TABLE` has from the data dictionary and from the first
/// row that it copies, as `trx_weight` in `information_schema.innodb_trx` shows.
const COPY_WEIGHT: usize = 12;

/// Returns the table of an `ALTER TABLE`, or of the `CREATE INDEX` or `DROP INDEX` that stands for
/// one.
fn altered_table(ddl: &Ddl) -> Option<&Arc<Table>> {
    match ddl {
        Ddl::AlterTable { table, .. } | Ddl::CreateIndex { table, .. } => Some(table),
        Ddl::DropIndex { table, .. } => table.as_ref(),
        _ => None,
    }
}

/// Returns the actions of an `ALTER TABLE`, and none for another statement.
fn actions(ddl: &Ddl) -> &[Alter] {
    match ddl {
        Ddl::AlterTable { actions, .. } => actions,
        _ => &[],
    }
}

/// Returns whether a statement drops a foreign key of its table.
fn drops_foreign_key(ddl: &Ddl, key: &ForeignKey) -> bool {
    actions(ddl).iter().any(|action| match action {
        Alter::DropForeignKey(name) => name.eq_ignore_ascii_case(&key.name),
        _ => false,
    })
}

/// Returns whether a statement can change the columns of the views that use its targets.
fn affects_views(ddl: &Ddl) -> bool {
    let changes_columns = |action: &Alter| match action {
        Alter::AddIndex(_)
        | Alter::DropIndex(_)
        | Alter::RenameIndex(..)
        | Alter::AddForeignKey(_)
        | Alter::DropForeignKey(_)
        | Alter::AddCheck(_)
        | Alter::DropCheck(_) => false,
        Alter::Option(name, _) => !matches!(&*name.to_ascii_lowercase(), "algorithm" | "lock"),
        _ => true,
    };
    match ddl {
        Ddl::DropTable { .. } | Ddl::Rename(_) | Ddl::CreateView { .. } | Ddl::DropView { .. } => {
            true
        }
        _ => actions(ddl).iter().any(changes_columns),
    }
}

impl MySql {
    /// Acquires the locks that let a DDL statement change `targets`. An `ALTER TABLE` already holds
    /// its upgradable lock. `failing_rename` is the result of [`Self::first_failing_rename`].
    pub(super) fn lock_for_change(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        targets: &[Arc<str>],
        failing_rename: Option<usize>,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        if let Some(table) = altered_table(ddl).filter(|table| !table.temporary) {
            return self.lock_for_alter(session, ddl, table, journal);
        }
        let is_trigger = match ddl {
            Ddl::CreateProgram { program, .. } => program.kind() == ProgramKind::Trigger,
            Ddl::DropProgram { kind, .. } => *kind == ProgramKind::Trigger,
            _ => false,
        };
        if is_trigger {
            self.lock_by_name(session, targets.to_vec(), MdlMode::SharedNoWrite)?;
        }
        self.lock_by_name(session, targets.to_vec(), MdlMode::Exclusive)?;
        if !self.store.flavor.locks_parents() {
            return Ok(());
        }
        match ddl {
            Ddl::DropTable { .. } => {
                let related = targets.iter().flat_map(|name| self.related_tables(name));
                self.lock_by_name(session, related.collect(), MdlMode::Exclusive)
            }
            Ddl::Rename(pairs) => {
                let end = failing_rename.unwrap_or(pairs.len());
                pairs[..end].iter().try_for_each(|(table, _)| {
                    let related = self.related_tables(&table.name);
                    self.lock_by_name(session, related, MdlMode::Exclusive)
                })
            }
            _ => self.lock_by_name(session, new_parents(ddl), MdlMode::Exclusive),
        }
    }

    /// Returns the position of the first rename of a `RENAME TABLE` whose new name is in use. The
    /// statement fails there, before it takes further locks.
    pub(super) fn first_failing_rename(&self, ddl: &Ddl) -> Option<usize> {
        let Ddl::Rename(pairs) = ddl else {
            return None;
        };
        let mut names = self.store.schema().relation_names();
        for (at, (table, name)) in pairs.iter().enumerate() {
            if names.contains(name) {
                return Some(at);
            }
            names.retain(|other| *other != table.name);
            names.push(Arc::clone(name));
        }
        None
    }

    /// Takes `ALTER TABLE` through its phases, up to the one in which it replaces the definition.
    fn lock_for_alter(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        table: &Table,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        let name = &table.name;
        let locks_related = self.store.flavor.locks_parents();
        let only_renames = matches!(actions(ddl), [Alter::Rename(_)]);
        if locks_related && !only_renames {
            let related = [self.related_tables(name), new_parents(ddl)].concat();
            self.lock_by_name(session, related, MdlMode::SharedUpgradable)?;
        }
        let stays_exclusive = has_option(ddl, "lock", "exclusive");
        if stays_exclusive {
            self.lock_for_ddl(session, name, MdlMode::Exclusive)?;
        } else if self.uses_copy_algorithm(session, ddl) {
            self.lock_for_copy(session, ddl, table)?;
            self.lock_to_finish(session, name)?;
        } else if *journal
            .builds_in_place
            .get_or_insert_with(|| self.builds_in_place(session, ddl))
        {
            self.lock_for_build(session, ddl, table, journal)?;
            self.lock_to_finish(session, name)?;
            let applied = self.store.apply_online_log(session);
            // `OPTIMIZE TABLE` reports the error only in its result set, which would pass for a success.
            if applied.is_err() && has_option(ddl, "optimize", "") {
                let feature = "OPTIMIZE TABLE that fails because of a concurrent write";
                return Err(DbError::unsupported(feature, None).into());
            }
            applied?;
        } else {
            self.lock_for_ddl(session, name, MdlMode::Exclusive)?;
        }
        if !locks_related {
            return Ok(());
        }
        let renames = !new_names(ddl).is_empty();
        let changed_keys = table.foreign_keys.iter();
        let changed_keys = changed_keys.filter(|key| renames || drops_foreign_key(ddl, key));
        let mut related = self.store.children_of_altered(ddl);
        related.extend(changed_keys.map(|key| Arc::clone(&key.parent)));
        related.extend(new_parents(ddl));
        self.lock_by_name(session, related, MdlMode::Exclusive)
    }

    /// Keeps writers out of a table that is about to be copied, and out of its new parents.
    fn lock_for_copy(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        table: &Table,
    ) -> Result<(), Interrupt> {
        if has_option(ddl, "algorithm", "inplace")
            || has_option(ddl, "algorithm", "instant")
            || has_option(ddl, "lock", "none")
        {
            let feature = "an ALTER TABLE that requires a table copy but whose ALGORITHM or LOCK \
                           clause forbids it";
            return Err(DbError::unsupported(feature, None).into());
        }
        if self.store.flavor.is_mariadb() {
            self.lock_by_name(session, new_parents(ddl), MdlMode::SharedNoWrite)?;
            return self.lock_for_ddl(session, &table.name, MdlMode::SharedNoWrite);
        }
        self.lock_for_ddl(session, &table.name, MdlMode::SharedNoWrite)?;
        self.lock_by_name(session, new_parents(ddl), MdlMode::SharedReadOnly)?;
        self.lock_parent_rows(session, ddl, table)
    }

    /// Locks the parents of all rows of a table, as MySQL does when it inserts them into the copy.
    /// InnoDB and the metadata locks each detect only their own deadlocks, so a transaction that holds
    /// such a parent and then waits for the table is in one that only a timeout ends.
    fn lock_parent_rows(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        table: &Table,
    ) -> Result<(), Interrupt> {
        let mut checked = table.clone();
        let keys = &mut checked.foreign_keys;
        keys.retain(|key| key.parent != table.name && !drops_foreign_key(ddl, key));
        if keys.is_empty() {
            return Ok(());
        }
        let mut layout = TableLayout::clone(&self.store.layout(table.id));
        layout.table = Arc::new(checked);
        let level = self.store.session(session).level;
        self.store.join(session, level);
        for (copied, (row, _)) in self.committed_rows(&layout).iter().enumerate() {
            self.store.trx_mut(session).copy_weight = COPY_WEIGHT + copied;
            for index in 0..layout.indexes.len() {
                match self.store.check_parents(session, &layout, index, None, row) {
                    Err(WriteError::Lock(LockError::Wait)) => {
                        return Err(Interrupt::Wait(WaitReason::Row));
                    }
                    Err(WriteError::Lock(_)) => return Err(errors::deadlock().into()),
                    Err(WriteError::ForeignKey(error)) => {
                        return Err(errors::foreign_key(error.is_child, &error.constraint).into());
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Locks a table exclusively to prepare an in-place build, and lets other sessions back in for
    /// the build. The simulator does the work under the final lock, and
    /// [logs](crate::storage::online_build) their changes only to see whether one makes the build fail.
    fn lock_for_build(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        table: &Table,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        if journal.has_prepared_build {
            return Ok(());
        }
        self.lock_for_ddl(session, &table.name, MdlMode::Exclusive)?;
        let mode = if has_option(ddl, "lock", "shared") {
            MdlMode::SharedNoWrite
        } else {
            MdlMode::SharedUpgradable
        };
        self.store.downgrade_metadata(session, &table.name, mode);
        journal.has_prepared_build = true;
        let actions = match ddl {
            Ddl::CreateIndex { index, .. } => &[Alter::AddIndex(index.clone())],
            _ => actions(ddl),
        };
        let is_rebuilt = self.algorithm(session, table, actions) == Algorithm::Rebuild;
        let target = Target::new(table, actions, is_rebuilt, |column| {
            self.logged_value(session, column)
        });
        self.store.begin_online_build(session, table.id, target);
        Ok(())
    }

    /// Returns the value of a new column in the rows that an in-place build logs. If that is not a
    /// constant, returns NULL, which is never a duplicate. An invalid default is reported later.
    fn logged_value(&mut self, session: SessionId, column: &Column) -> Value {
        let is_constant = !column.auto_increment
            && column.generated.is_none()
            && matches!(column.default, None | Some(Expr::Const(_)));
        if !is_constant {
            return Value::Null;
        }
        self.new_column_value(session, column)
            .unwrap_or(Value::Null)
    }

    /// Locks a table exclusively after it has been copied or built in place.
    fn lock_to_finish(&mut self, session: SessionId, table: &str) -> Result<(), Interrupt> {
        let request = MdlRequest::new(table, MdlMode::Exclusive);
        self.lock_preemptibly(session, request, LockStage::AfterBuild)
    }

    /// Locks the views that use `targets` exclusively, because MySQL stores their columns and
    /// derives them anew. For that it also reads the other tables of the views, unless a target is
    /// gone.
    pub(super) fn lock_dependent_views(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        targets: &[Arc<str>],
    ) -> Result<(), Interrupt> {
        if self.store.flavor.is_mariadb() || !affects_views(ddl) {
            return Ok(());
        }
        let mut views = Vec::new();
        let mut used = Vec::new();
        for view in self.store.schema().views().cloned().collect::<Vec<_>>() {
            let script = self.parse_script(&view.query);
            let [Ok(query)] = &script[..] else {
                continue;
            };
            // A view that is already invalid cannot be in use.
            let Ok(planned) = self.plan_statement(session, query, &[], None) else {
                continue;
            };
            if planned.locks.iter().any(|(name, _)| targets.contains(name)) {
                views.push(Arc::clone(&view.name));
                used.extend(planned.locks.iter().map(|(name, _)| Arc::clone(name)));
            }
        }
        self.lock_by_name(session, views, MdlMode::Exclusive)?;
        if matches!(ddl, Ddl::DropTable { .. } | Ddl::DropView { .. }) || !new_names(ddl).is_empty()
        {
            return Ok(());
        }
        used.iter()
            .try_for_each(|name| self.lock_for_ddl(session, name, MdlMode::SharedRead))
    }

    /// Returns the parents and the children of a table.
    fn related_tables(&self, name: &str) -> Vec<Arc<str>> {
        let schema = self.store.schema();
        let layout = schema.table(name).into_iter();
        let keys = layout.flat_map(|layout| &layout.table.foreign_keys);
        let parents = keys.map(|key| Arc::clone(&key.parent));
        let children = schema.child_tables(name).into_iter();
        let children = children.map(|(child, _)| Arc::clone(&child.table.name));
        parents.chain(children).collect()
    }

    /// Locks tables in the order of their names, as the servers do with each batch of requests.
    pub(super) fn lock_by_name(
        &mut self,
        session: SessionId,
        mut tables: Vec<Arc<str>>,
        mode: MdlMode,
    ) -> Result<(), Interrupt> {
        tables.sort();
        tables
            .iter()
            .try_for_each(|table| self.lock_for_ddl(session, table, mode))
    }

    /// Acquires one lock of a DDL statement.
    pub(super) fn lock_for_ddl(
        &mut self,
        session: SessionId,
        table: &str,
        mode: MdlMode,
    ) -> Result<(), Interrupt> {
        self.lock_preemptibly(session, MdlRequest::new(table, mode), LockStage::Initial)
    }
}
