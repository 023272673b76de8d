//! Provides the explorer with information about transactions, held locks and tables.

use std::sync::Arc;

use rowlock_engine::database::StatementId;
use rowlock_model::definition::Definition;
use rowlock_model::schedule::SessionId;
use rowlock_model::sql_text::TableName;

use crate::Sqlite;
use crate::session::Lock;

impl Sqlite {
    /// Returns the text of a prepared statement.
    pub(super) fn statement_text(&self, statement: StatementId) -> Arc<str> {
        Arc::clone(&self.texts[statement.0 as usize])
    }

    /// Returns whether the session has an open transaction.
    pub(super) fn is_in_transaction(&self, session: SessionId) -> bool {
        self.session(session).in_transaction
    }

    /// Describes the resources that a session holds: an open transaction, or a lock that outlives
    /// one.
    pub(super) fn resources_held_by(&self, session: SessionId) -> Vec<String> {
        if self.is_in_transaction(session) {
            vec!["an open transaction".to_owned()]
        } else if self.session(session).retained_lock != Lock::None {
            vec!["the lock of locking_mode = exclusive".to_owned()]
        } else {
            Vec::new()
        }
    }

    /// Returns the number of the commit whose image the session reads.
    pub(super) fn snapshot_number(&self, session: SessionId) -> u64 {
        let snapshot = &self.session(session).snapshot;
        snapshot
            .as_ref()
            .map_or(self.file().version, |(_, number)| *number)
    }

    /// Returns the quoted names of the non-temporary tables in the committed schema.
    pub(super) fn user_tables(&self) -> Vec<String> {
        let tables = self.file().image.schema.tables.values();
        tables
            .filter(|table| !table.temporary)
            .map(|table| format!("\"{}\"", table.name.replace('"', "\"\"")))
            .collect()
    }

    /// Implements [`Audit::definitions`](rowlock_engine::database::Audit::definitions).
    pub(super) fn list_definitions(&self) -> Vec<Definition> {
        let schema = &self.file().image.schema;
        let objects = schema.entries.iter().filter_map(|entry| {
            Definition::from_sqlite_schema(entry.kind, &entry.table, entry.sql.as_deref()?)
        });
        let mut definitions = Vec::from_iter(objects);
        for table in schema.tables.values() {
            let mut keys = table.key_definitions(|name| TableName::new(None, name));
            for key in &mut keys {
                // A foreign key that names no columns references the primary key.
                if let Definition::ForeignKey {
                    parent,
                    parent_columns,
                    ..
                } = key
                    && parent_columns.is_empty()
                    && let Some(parent) = schema.table(&parent.name)
                {
                    parent_columns.extend(parent.primary_key_names().into_iter().map(Arc::from));
                }
            }
            definitions.append(&mut keys);
        }
        definitions
    }
}
