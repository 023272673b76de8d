//! SQL for renewing a lease, and for checking that it is held.

use rowlock_model::Dialect;

use super::builder::SqlBuilder;
use crate::claim::Mutation;
use crate::claim::sql::{SqlWriter, Statement};
use crate::claim::table::TimestampType;

/// The statements on one leased row. Each matches the row only while it has the claim's token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::claim) struct RenewalStatements {
    /// MySQL and MariaDB, whose `UPDATE` cannot skip a row: locks the row before its renewal, and
    /// returns nothing if another session has locked it.
    pub(in crate::claim) try_lock: Option<Statement>,
    /// Renews the lease. On PostgreSQL, it skips a row that another session has locked.
    pub(in crate::claim) extend: Statement,
    /// Returns the row without locking it.
    pub(in crate::claim) find: Statement,
    /// Returns the row, and locks it until the transaction ends.
    pub(in crate::claim) verify: Statement,
    /// MySQL and MariaDB, if the server computes the expiry: reads the expiry of a locked row by its id.
    pub(in crate::claim) read_expiry: Option<Statement>,
    /// MariaDB: two updates of a locked row that cancel each other out.
    pub(in crate::claim) touch: [Statement; 2],
}

impl SqlBuilder<'_> {
    pub(super) fn renewal(&self, locked_until: &str) -> RenewalStatements {
        let by_id_only = mutated!(self.options.mutation, Mutation::ExtendWithoutToken);
        RenewalStatements {
            try_lock: self.is_innodb().then(|| self.build(|w| self.try_lock(w))),
            extend: self.build(|w| self.extend(w, locked_until)),
            find: self.build(|w| self.select_held(w, &self.table.id, by_id_only)),
            verify: self.build(|w| self.verify(w, locked_until)),
            read_expiry: (self.is_innodb() && self.server_expiry().is_some())
                .then(|| self.build(|w| self.select_held(w, locked_until, true))),
            touch: [" + ", " - "].map(|sign| self.build(|w| self.shift(w, locked_until, sign))),
        }
    }

    fn select_held(&self, w: &mut SqlWriter, column: &str, by_id_only: bool) {
        w.raw("SELECT ").ident(column).raw(" FROM ");
        self.table_name(w);
        self.where_held(w, by_id_only);
    }

    fn set_expiry(&self, w: &mut SqlWriter, locked_until: &str) {
        w.raw("UPDATE ");
        self.table_name(w);
        w.raw(" SET ").ident(locked_until).raw(" = ");
    }

    fn try_lock(&self, w: &mut SqlWriter) {
        let by_id_only = mutated!(self.options.mutation, Mutation::ExtendWithoutToken);
        self.select_held(w, &self.table.id, by_id_only);
        // PostgreSQL's weaker lock does not conflict with that of a foreign key.
        w.raw(match self.dialect {
            Dialect::Postgres => " FOR NO KEY UPDATE",
            _ => " FOR UPDATE",
        });
        if !mutated!(self.options.mutation, Mutation::RenewalWaits) {
            w.raw(" SKIP LOCKED");
        }
    }

    fn extend(&self, w: &mut SqlWriter, locked_until: &str) {
        self.set_expiry(w, locked_until);
        if self.fence.is_some() {
            // Keep the later expiry, so that a clock that jumped backward does not shorten the
            // lease. This needs a fencing token. Without one, the expiry identifies the claim, so
            // the client must know exactly which value was written.
            w.raw(match self.dialect {
                Dialect::Sqlite => "max(",
                _ => "greatest(",
            });
            w.ident(locked_until).raw(", ");
            self.expiry(w);
            w.raw(")");
        } else {
            self.expiry(w);
        }
        if self.dialect == Dialect::Postgres {
            self.where_selected(w, true, |w| self.try_lock(w));
        } else {
            self.where_held(
                w,
                mutated!(self.options.mutation, Mutation::ExtendWithoutToken),
            );
        }
        if self.server_expiry().is_some() && !self.is_innodb() {
            w.raw(" RETURNING ").ident(locked_until);
        }
    }

    /// Except on SQLite, this is a `SELECT .. FOR UPDATE`. A no-op `UPDATE` would affect 0 rows for
    /// a MySQL client that counts changed rows, which would look like a lost lease.
    fn verify(&self, w: &mut SqlWriter, locked_until: &str) {
        if self.dialect == Dialect::Sqlite {
            // The update takes the database write lock. SQLite counts matched rows, not changed
            // ones.
            self.set_expiry(w, locked_until);
            w.ident(locked_until);
            self.where_held(w, false);
            w.raw(" RETURNING ").ident(&self.table.id);
        } else {
            self.select_held(w, &self.table.id, false);
            w.raw(" FOR UPDATE");
        }
    }

    /// Writes an `UPDATE` that moves the expiry by the smallest amount that every column can store.
    fn shift(&self, w: &mut SqlWriter, locked_until: &str, sign: &str) {
        self.set_expiry(w, locked_until);
        w.ident(locked_until).raw(sign);
        w.raw(match self.table.timestamp_type_on(self.dialect) {
            TimestampType::Microseconds => "1",
            _ => "INTERVAL 1 SECOND",
        });
        self.where_held(w, true);
    }
}
