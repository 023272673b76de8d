//! Chooses the algorithm for `ALTER TABLE` (see "Online DDL Operations" in the manuals). The
//! algorithm determines which statements can run concurrently and whether older snapshots can still
//! read the table.

use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::{Column, Table};
use rowlock_sql_mysql_sqlite::plan::{Alter, Ddl};
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use crate::database::MySql;
use crate::storage::object::name;

/// The effect of `ALTER TABLE` on existing rows. With several actions, the greatest variant
/// applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Algorithm {
    /// The rows and their older versions stay in place.
    Keep,
    /// InnoDB rebuilds the table, or behaves as if it did: older snapshots get error 1412.
    Rebuild,
    /// Like `Rebuild`, but the server copies the rows, reports their count, and blocks writers from
    /// the start.
    Copy,
}

/// The longest `VARCHAR`, at four bytes per character, whose length prefix is one byte.
pub(super) const SHORT_MAX: u32 = 63;

/// The longest `VARCHAR` whose values keep a one-byte length prefix in a longer column too. MariaDB
/// takes advantage of this.
const ALWAYS_SHORT_MAX: u32 = 31;

/// Returns whether an `ALTER TABLE` sets `option` to the given value, as in `LOCK = NONE`.
pub(crate) fn has_option(ddl: &Ddl, option: &str, expected: &str) -> bool {
    let matches_option = |action: &Alter| matches!(action, Alter::Option(name, value) if name.eq_ignore_ascii_case(option) && value.eq_ignore_ascii_case(expected));
    matches!(ddl, Ddl::AlterTable { actions, .. } if actions.iter().any(matches_option))
}

/// Returns whether any index of a table has the column at position `at`.
fn is_indexed(table: &Table, at: usize) -> bool {
    let mut keys = table.indexes.iter().flat_map(|index| &index.keys);
    keys.any(|key| key.column() == Some(at))
}

/// Returns whether an action makes a nullable column of a table `NOT NULL`.
fn forbids_null(table: &Table, action: &Alter) -> bool {
    let is_nullable = |at: usize| table.columns[at].not_null.is_none();
    match action {
        Alter::ChangeColumn(at, new) => is_nullable(*at) && new.not_null.is_some(),
        Alter::AddIndex(index) if index.primary => {
            let mut columns = index.keys.iter().filter_map(|key| key.column());
            columns.any(is_nullable)
        }
        _ => false,
    }
}

impl MySql {
    /// Returns whether the DDL statement uses the copy algorithm.
    pub(crate) fn uses_copy_algorithm(&self, session: SessionId, ddl: &Ddl) -> bool {
        matches!(ddl, Ddl::AlterTable { table, actions } if self.algorithm(session, table, actions) == Algorithm::Copy)
    }

    /// Returns the algorithm for running all of `actions` in one statement.
    pub(crate) fn algorithm(
        &self,
        session: SessionId,
        table: &Table,
        actions: &[Alter],
    ) -> Algorithm {
        let mut changed = table.clone();
        let mut all = Algorithm::Keep;
        // Outside strict mode NULL is replaced, which MySQL can do only while it copies the rows.
        let replaces_nulls = !self.store.flavor.is_mariadb()
            && !self.store.session(session).settings.sql_mode.is_strict();
        for action in actions {
            all = all.max(self.action_algorithm(session, &changed, action));
            if replaces_nulls && forbids_null(&changed, action) {
                all = Algorithm::Copy;
            }
            changed.apply(action);
        }
        let has_key = |table: &Table| table.indexes.iter().any(|index| index.primary);
        if has_key(table) && !has_key(&changed) {
            Algorithm::Copy
        } else {
            all
        }
    }

    /// Returns whether a DDL statement that does not copy its table works in place, between two
    /// exclusive locks. Otherwise it is instant, and only changes the definition under one.
    pub(crate) fn builds_in_place(&mut self, session: SessionId, ddl: &Ddl) -> bool {
        let Ddl::AlterTable { table, actions } = ddl else {
            return matches!(ddl, Ddl::CreateIndex { .. } | Ddl::DropIndex { .. });
        };
        // An instant change uses up one of the table's row versions, which MySQL saves if there is
        // nothing to rebuild.
        let adds_version = |a: &Alter| matches!(a, Alter::AddColumn { .. } | Alter::DropColumn(_));
        if !self.store.flavor.is_mariadb()
            && actions.iter().any(adds_version)
            && !has_option(ddl, "algorithm", "instant")
            && self.has_no_records(table)
        {
            return true;
        }
        let mut changed = Table::clone(table);
        actions.iter().any(|action| {
            let is_instant = self.is_instant(session, &changed, action);
            changed.apply(action);
            !is_instant
        })
    }

    /// Returns whether a table has no records, not even uncommitted or delete-marked ones.
    fn has_no_records(&mut self, table: &Table) -> bool {
        let footprint = &mut self.store.world.footprint;
        footprint.read(name::row_distribution(table.id));
        let index = self.store.layout(table.id).clustered().id;
        self.store.records(index).iter().next().is_none()
    }

    fn is_instant(&self, session: SessionId, table: &Table, action: &Alter) -> bool {
        if self.store.flavor.is_mariadb() {
            return !matches!(action, Alter::AddIndex(_) | Alter::DropIndex(_))
                && self.action_algorithm(session, table, action) == Algorithm::Keep;
        }
        match action {
            Alter::AddColumn { indexes, .. } => indexes.is_empty(),
            Alter::DropColumn(at) => !is_indexed(table, *at),
            Alter::ChangeColumn(at, new) => {
                let old = &table.columns[*at];
                old.not_null.is_some() == new.not_null.is_some()
                    && (old.ty == new.ty || matches!(new.ty, DeclaredType::Enum(_)))
            }
            Alter::RenameColumn(..)
            | Alter::SetDefault(..)
            | Alter::Rename(_)
            | Alter::DropCheck(_) => true,
            Alter::Option(name, value) => match &*name.to_ascii_lowercase() {
                "algorithm" => !value.eq_ignore_ascii_case("inplace"),
                "lock" => value.eq_ignore_ascii_case("default"),
                _ => false,
            },
            Alter::MoveColumn { .. }
            | Alter::AddIndex(_)
            | Alter::DropIndex(_)
            | Alter::RenameIndex(..)
            | Alter::AddForeignKey(_)
            | Alter::DropForeignKey(_)
            | Alter::AddCheck(_) => false,
        }
    }

    fn action_algorithm(&self, session: SessionId, table: &Table, action: &Alter) -> Algorithm {
        let is_mysql = !self.store.flavor.is_mariadb();
        let rebuilds = match action {
            Alter::AddColumn {
                column, indexes, ..
            } => is_mysql || column.auto_increment || !indexes.is_empty(),
            Alter::DropColumn(at) => is_mysql || is_indexed(table, *at),
            Alter::MoveColumn { .. } => is_mysql,
            Alter::ChangeColumn(at, new)
                if self.is_storage_compatible(&table.columns[*at], new) =>
            {
                table.columns[*at].not_null.is_some() != new.not_null.is_some()
            }
            // MariaDB does not copy the table for the check of a new column, so it validates no row.
            Alter::AddCheck(check) if check.is_on_column && !is_mysql => false,
            Alter::ChangeColumn(..) | Alter::AddCheck(_) => return Algorithm::Copy,
            Alter::AddIndex(index) => index.primary,
            Alter::DropIndex(at) => table.indexes[*at].primary,
            Alter::AddForeignKey(_) if self.store.session(session).settings.foreign_key_checks => {
                return Algorithm::Copy;
            }
            Alter::Option(name, value) => match &*name.to_ascii_lowercase() {
                "algorithm" if value.eq_ignore_ascii_case("copy") => return Algorithm::Copy,
                name => matches!(name, "force" | "optimize" | "engine"),
            },
            Alter::AddForeignKey(_)
            | Alter::DropForeignKey(_)
            | Alter::DropCheck(_)
            | Alter::Rename(_)
            | Alter::RenameColumn(..)
            | Alter::RenameIndex(..)
            | Alter::SetDefault(..) => false,
        };
        if rebuilds {
            Algorithm::Rebuild
        } else {
            Algorithm::Keep
        }
    }

    /// Returns whether values stored for column `old` are valid for column `new` without
    /// conversion.
    pub(super) fn is_storage_compatible(&self, old: &Column, new: &Column) -> bool {
        let fits = match (&old.ty, &new.ty) {
            (DeclaredType::Varchar(old), DeclaredType::Varchar(new)) => {
                let is_short = self.store.flavor.is_mariadb() && *old <= ALWAYS_SHORT_MAX;
                old <= new && (is_short || (*old <= SHORT_MAX) == (*new <= SHORT_MAX))
            }
            (DeclaredType::Enum(old), DeclaredType::Enum(new)) => new.starts_with(old),
            (old, new) => old == new,
        };
        fits && old.collation == new.collation && old.auto_increment == new.auto_increment
    }
}
