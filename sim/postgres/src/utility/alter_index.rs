//! Executes `ALTER INDEX .. SET (fastupdate = ..)` (PostgreSQL manual, `ALTER INDEX`).

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Notice, QueryResult};
use rowlock_sql_postgres::parse::control::RelationName;
use rowlock_sql_postgres::plan::catalog::{Catalog as _, IndexMethod, Relation, Table};

use crate::session::statement::{Attempt, Interrupt, to_interrupt};
use crate::storage::catalog::Edit;
use crate::{LockMode, LockScope, Postgres, Tag, WaitPolicy, errors};

impl Postgres {
    /// Sets whether a GIN index collects new entries in a pending list.
    ///
    /// The server locks the index, which every reader and writer of the table also locks. The
    /// simulator does not track index locks, so it locks the table instead.
    pub(crate) fn set_fast_update(
        &mut self,
        session: SessionId,
        name: &RelationName,
        if_exists: bool,
        on: bool,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        self.store.reject_if_not_superuser(session, "ALTER INDEX")?;
        self.begin_utility(session, "ALTER INDEX", attempt)?;
        let result = QueryResult::tag("ALTER INDEX");
        let Some((table, _)) = self.find_index(session, name)? else {
            if !if_exists {
                return Err(errors::undefined_table(&name.name).into());
            }
            let message = format!("relation \"{}\" does not exist, skipping", name.name);
            let notice = Notice {
                severity: "NOTICE".into(),
                message: message.into(),
            };
            return Ok(QueryResult {
                notices: [notice].into(),
                ..result
            });
        };
        let granted = self.store.lock(
            &mut attempt.journal,
            Tag::Relation(table.id),
            LockMode::AccessExclusive,
            LockScope::Transaction,
            WaitPolicy::Block,
        );
        granted.map_err(|stop| to_interrupt(stop, None, &attempt.journal))?;
        // Look up the index again, because it may have changed before the lock was granted.
        let Some((table, at)) = self.find_index(session, name)? else {
            return Err(errors::undefined_table(&name.name).into());
        };
        let mut table = Table::clone(&table);
        let IndexMethod::Gin { fast_update } = &mut table.indexes[at].method else {
            let message = "unrecognized parameter \"fastupdate\"";
            return Err(DbError::postgres("22023", message).into());
        };
        *fast_update = on;
        let level = (self.store.xact(session).levels.len() - 1) as u8;
        self.store.ensure_xid(session);
        let edit = Edit::Table(Arc::new(table));
        self.store.catalog_mut().edit(session, level, edit);
        self.store.advance_command(session);
        Ok(result)
    }

    /// Looks up an index by name. Returns its table and its position among that table's indexes.
    fn find_index(
        &mut self,
        session: SessionId,
        name: &RelationName,
    ) -> Result<Option<(Arc<Table>, usize)>, DbError> {
        let schema = self.schema(session);
        match schema.relation(name.schema.as_deref(), &name.name) {
            Some(Relation::Index(_)) => Ok(schema.index(name.schema.as_deref(), &name.name)),
            Some(_) => {
                let message = format!("\"{}\" is not an index", name.name);
                Err(DbError::postgres("42809", message))
            }
            None => Ok(None),
        }
    }
}
