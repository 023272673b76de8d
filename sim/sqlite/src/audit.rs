//! Provides the explorer with information about transactions, held locks and tables.

use std::sync::Arc;

use rowlock_engine::database::StatementId;
use rowlock_model::schedule::SessionId;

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
}
