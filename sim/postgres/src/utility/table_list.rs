//! The missing table list of a utility statement, which means all tables.

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use crate::session::statement::Attempt;
use crate::{LockMode, LockScope, Postgres, Tag, WaitPolicy};

impl Postgres {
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
            let tag = Tag::Relation(table.id);
            let scope = LockScope::Transaction;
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
