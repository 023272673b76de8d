//! The table lists of utility statements: `ONLY`, and a missing list, which means all tables.

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;
use rowlock_sql_postgres::parse::control::RelationName;
use rowlock_sql_postgres::plan::catalog::{Catalog as _, Relation};
use rowlock_sql_postgres::plan::descendants;

use crate::session::statement::Attempt;
use crate::{LockMode, LockScope, Postgres, Tag, WaitPolicy};

impl Postgres {
    /// Rejects `ONLY` on a table that has partitions or child tables.
    pub(super) fn reject_only_with_children(
        &mut self,
        session: SessionId,
        tables: &[RelationName],
    ) -> Result<(), DbError> {
        let schema = self.schema(session);
        for name in tables {
            if let Some(Relation::Table(table)) =
                schema.relation(name.schema.as_deref(), &name.name)
                && descendants(&*schema, &table).len() > 1
            {
                let feature = "LOCK TABLE ONLY on a table with partitions or child tables";
                return Err(DbError::unsupported(feature, Some(name.position)));
            }
        }
        Ok(())
    }

    /// Locks all tables for `VACUUM` or `ANALYZE`. The server locks them one at a time in catalog
    /// order, which is not modeled, so a lock that is not available is unsupported.
    pub(super) fn lock_all_tables(
        &mut self,
        session: SessionId,
        mode: LockMode,
        attempt: &mut Attempt,
    ) -> Result<(), DbError> {
        let schema = self.schema(session);
        for table in schema.tables.values().filter(|table| table.view.is_none()) {
            let (tag, scope) = (Tag::Relation(table.id), LockScope::Transaction);
            let granted =
                self.store
                    .lock(&mut attempt.journal, tag, mode, scope, WaitPolicy::Error);
            if !matches!(granted, Ok(true)) {
                let feature = "VACUUM or ANALYZE of all tables while one of them is locked";
                return Err(DbError::unsupported(feature, None));
            }
        }
        Ok(())
    }
}
