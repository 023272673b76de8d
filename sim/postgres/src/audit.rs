//! Introspection for the explorer: open transactions, resources that sessions still hold, user
//! tables and write traces.

use std::sync::Arc;

use rowlock_engine::database::StatementId;
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Row, TransactionStatus};
use rowlock_sql_postgres::plan::catalog::{TEMPORARY, Table};
use rowlock_sql_postgres::plan::qualified::PUBLIC;

use crate::{AdvisoryKey, Creation, Postgres, Store, Tag, VersionId};

impl Postgres {
    /// Returns the text of a prepared statement.
    pub(super) fn statement_sql(&self, statement: StatementId) -> Arc<str> {
        Arc::clone(&self.texts[statement.0 as usize])
    }

    /// Returns whether the session is in a transaction block, including a failed one, or between
    /// two steps of a pipeline's implicit transaction.
    pub(super) fn is_in_transaction(&self, session: SessionId) -> bool {
        let state = self.store.session(session);
        state.status() != TransactionStatus::Idle
            || (state.transaction.is_some() && state.pending.is_none())
    }

    /// Describes the resources that a session holds: an open transaction and session-level advisory
    /// locks.
    pub(super) fn describe_held_resources(&self, session: SessionId) -> Vec<String> {
        let mut held = Vec::new();
        if self.is_in_transaction(session) {
            held.push("an open transaction".to_owned());
        }
        let mut locks: Vec<String> = Vec::new();
        for (tag, _) in &self.store.xact(session).session_locks {
            locks.push(match tag {
                Tag::Advisory(AdvisoryKey::Big(key)) => format!("the advisory lock {key}"),
                Tag::Advisory(AdvisoryKey::Pair(a, b)) => format!("the advisory lock ({a}, {b})"),
                _ => "a session-level lock".to_owned(),
            });
        }
        locks.sort_unstable();
        locks.dedup();
        held.extend(locks);
        held
    }

    /// Returns the quoted names of the permanent tables that store rows, each prefixed with `ONLY`.
    pub(super) fn user_tables(&self) -> Vec<String> {
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        let tables = schema.tables.values();
        let stored = tables.filter(|t| {
            t.partitioned.is_none()
                && t.view.is_none()
                && !t.is_type
                && !t.schema.starts_with(TEMPORARY)
        });
        stored.map(|table| name_in_query(table)).collect()
    }

    /// Returns the list of the modeled columns of one of the [`user_tables`](Self::user_tables), or
    /// `None` if all its columns are modeled.
    pub(super) fn modeled_columns(&self, name: &str) -> Option<String> {
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        let table = schema.tables.values().find(|table| {
            table
                .columns
                .iter()
                .any(|column| column.unmodeled.is_some())
                && name_in_query(table) == name
        })?;
        let modeled = table
            .columns
            .iter()
            .filter(|c| !c.dropped && c.unmodeled.is_none());
        let names: Vec<String> = modeled.map(|column| quoted(&column.name)).collect();
        Some(names.join(", "))
    }
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn name_in_query(table: &Table) -> String {
    match &*table.schema {
        PUBLIC => format!("ONLY {}", quoted(&table.name)),
        schema => format!("ONLY {}.{}", quoted(schema), quoted(&table.name)),
    }
}

impl Store {
    /// Returns whether written rows are being traced, which needs any level but `Off`.
    #[inline]
    pub(crate) fn traces_writes(&self) -> bool {
        self.world.trace.level() != TraceLevel::Off
    }

    /// Traces the deletion of a row.
    pub(super) fn trace_delete(&mut self, session: SessionId, version: VersionId) {
        if self.traces_writes() {
            let table = self.version(version).table.0;
            let old = Some(Row::clone(self.row(version)));
            self.world.trace.push(
                session,
                TraceEvent::Write {
                    table,
                    old,
                    new: None,
                },
            );
        }
    }

    /// Traces the changes to `versions` that are undone by rolling back nesting level `depth` and
    /// deeper.
    pub(super) fn trace_undone(&mut self, session: SessionId, depth: u8, versions: &[VersionId]) {
        if !self.world.trace.traces_rows() {
            return;
        }
        for id in versions {
            let version = self.version(*id);
            let table = version.table.0;
            let inserted = matches!(version.creation, Creation::InProgress { owner, .. }
                if owner.session == session && owner.level >= depth);
            let deleted = version.holders.iter().any(|holder| {
                holder.owner.session == session
                    && holder.owner.level >= depth
                    && matches!(holder.hold, crate::Hold::Delete(_) | crate::Hold::Move(_))
            });
            let row = Row::clone(self.row(*id));
            if deleted {
                let row = Row::clone(&row);
                self.world.trace.push(
                    session,
                    TraceEvent::Undone {
                        table,
                        row,
                        deleted: true,
                    },
                );
            }
            if inserted {
                self.world.trace.push(
                    session,
                    TraceEvent::Undone {
                        table,
                        row,
                        deleted: false,
                    },
                );
            }
        }
    }
}
