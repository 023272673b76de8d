//! Temporary objects. Each session has its own temporary schema, which comes first in its search
//! path and is dropped when the session ends.

use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_sql_postgres::plan::catalog::{OnCommit, Table};
use rowlock_sql_postgres::plan::routine::RoutineId;

use super::catalog::{Edit, temporary_schema};
use crate::{Store, Tag};

impl Store {
    /// Returns the temporary tables of a session.
    pub(crate) fn temporary_tables(&self, session: SessionId) -> Vec<Arc<Table>> {
        let (schema, _) = self.catalog_unrecorded().view(Some(session));
        if schema.schemas.is_empty() {
            return Vec::new();
        }
        let schema_name = temporary_schema(session);
        if !schema.schemas.contains_key(schema_name.as_str()) {
            return Vec::new();
        }
        let tables = schema.tables.values().filter(|t| *t.schema == *schema_name);
        tables.map(Arc::clone).collect()
    }

    /// Returns the temporary functions of a session.
    fn temporary_routines(&self, session: SessionId) -> Vec<RoutineId> {
        let (schema, _) = self.catalog_unrecorded().view(Some(session));
        if schema.schemas.is_empty() {
            return Vec::new();
        }
        let schema_name = temporary_schema(session);
        let routines = schema
            .routines
            .values()
            .filter(|r| *r.schema == *schema_name);
        routines.map(|routine| routine.id).collect()
    }

    /// Returns whether the open transaction has created or locked a temporary table.
    pub(crate) fn has_used_temporary(&self, session: SessionId) -> bool {
        let tables = self.temporary_tables(session);
        self.xact(session).levels.iter().any(|level| {
            tables.iter().any(|table| {
                level
                    .relations()
                    .is_some_and(|r| r.created.contains(&table.id))
                    || level
                        .locks
                        .iter()
                        .any(|(tag, _)| *tag == Tag::Relation(table.id))
            })
        })
    }

    /// Applies the `ON COMMIT` actions of the session's temporary tables.
    pub(crate) fn commit_temporary(&mut self, session: SessionId) {
        for table in self.temporary_tables(session) {
            match table.on_commit {
                OnCommit::PreserveRows => {}
                OnCommit::DeleteRows => {
                    let snapshot = self.take_snapshot(session);
                    self.truncate(session, &snapshot, table.id);
                    self.drop_snapshot(session, snapshot);
                }
                OnCommit::Drop => self.drop_temporary(session, &table),
            }
        }
    }

    fn drop_temporary(&mut self, session: SessionId, table: &Table) {
        for index in &table.indexes {
            self.drop_relation(session, index.id);
        }
        self.drop_relation(session, table.id);
        let (schema, _) = self.catalog_unrecorded().view(Some(session));
        let sequences = schema.sequences.values();
        let owned = sequences.filter(|s| s.owner.is_some_and(|(owner, _)| owner == table.id));
        let gone: Vec<_> = owned.map(|s| s.id).chain([table.id]).collect();
        for id in gone {
            self.catalog_mut().edit(session, 0, Edit::Drop(id));
        }
    }

    /// Drops the temporary tables and functions of a session at its end or on `DISCARD`. The session
    /// must have no open transaction.
    pub(crate) fn discard_temporary(&mut self, session: SessionId) {
        let tables = self.temporary_tables(session);
        let routines = self.temporary_routines(session);
        if tables.is_empty() && routines.is_empty() {
            return;
        }
        self.begin(session);
        for routine in routines {
            self.catalog_mut()
                .edit(session, 0, Edit::DropRoutine(routine));
        }
        for table in &tables {
            self.drop_temporary(session, table);
        }
        self.catalog_mut().commit(session);
        self.commit(session);
    }
}
