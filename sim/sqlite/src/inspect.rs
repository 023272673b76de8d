//! Describes the rows, transactions and file locks of the database for reports.

use std::collections::BTreeMap;

use rowlock_engine::database::Database;
use rowlock_engine::inspection::wait_edges;
use rowlock_model::inspection::{
    LockEntry, OpenTransaction, RowVersion, ServerState, TableState, VersionStatus,
};
use rowlock_model::{Dialect, Row};
use rowlock_sql_mysql_sqlite::catalog::Table;
use rowlock_sql_mysql_sqlite::value::display_text;

use crate::Sqlite;
use crate::image::Image;
use crate::rows::Rows;
use crate::session::{Lock, LockRequest};

impl Sqlite {
    /// See [`Audit::inspect`](rowlock_engine::database::Audit::inspect).
    pub(crate) fn server_state(&self) -> ServerState {
        let mut states = self.sessions().map(|session| self.session(session));
        let private = states.find_map(|state| state.private_image.as_ref());
        let images = std::iter::once(&*self.file().image).chain(private);
        // The writer's definition of a table takes precedence.
        let tables = images.flat_map(|image| image.schema.tables.values());
        let tables: BTreeMap<_, _> = tables.map(|table| (table.id, table)).collect();
        let tables = tables.into_values().filter(|table| !table.temporary);
        let open = self.sessions().filter(|session| {
            let state = self.session(*session);
            state.in_transaction || state.lock != Lock::None
        });
        let transactions = open.map(|session| OpenTransaction {
            session,
            id: None,
            snapshot: None,
        });
        let locks = self.file_locks();
        ServerState {
            tables: tables.map(|t| self.table_state(t, private)).collect(),
            transactions: transactions.collect(),
            waits: wait_edges(&self.waits(), &locks),
            locks,
            ..ServerState::default()
        }
    }

    /// Passes the current locks to the tracer if it records them. Called before they are released.
    #[inline]
    pub(crate) fn trace_locks(&mut self) {
        if self.world.trace.traces_locks() {
            let locks = self.file_locks();
            self.world.trace.push_locks(locks);
        }
    }

    /// Derives row versions from the images in use: older snapshots, the committed image, and the
    /// writer's `private` image.
    fn table_state(&self, table: &Table, private: Option<&Image>) -> TableState {
        let empty = Rows::new();
        let committed = rows(&self.file().image, table).unwrap_or(&empty);
        let latest = private.map_or(committed, |image| rows(image, table).unwrap_or(&empty));
        let states = self.sessions().map(|session| self.session(session));
        let mut snapshots: Vec<_> = states.filter_map(|s| s.snapshot.as_ref()).collect();
        snapshots.sort_by_key(|(_, commit)| *commit);
        let mut found: Vec<(i64, &Row, VersionStatus)> = Vec::new();
        for (image, _) in snapshots {
            for (rowid, row) in rows(image, table).unwrap_or(&empty) {
                let version = (*rowid, row, VersionStatus::Dead);
                if committed.get(rowid) != Some(row) && !found.contains(&version) {
                    found.push(version);
                }
            }
        }
        for (rowid, row) in committed {
            found.push(if latest.get(rowid) == Some(row) {
                (*rowid, row, VersionStatus::Live)
            } else {
                (*rowid, row, VersionStatus::Deleting)
            });
        }
        for (rowid, row) in latest {
            if committed.get(rowid) != Some(row) {
                found.push((*rowid, row, VersionStatus::Uncommitted));
            }
        }
        found.sort_by_key(|(rowid, ..)| *rowid);
        let version = |(rowid, row, status): (i64, &Row, VersionStatus)| RowVersion {
            row: rowid.cast_unsigned(),
            location: None,
            values: (0..table.columns.len())
                .map(|at| display_text(row.get(at)?, Dialect::Sqlite))
                .collect(),
            status,
            xmin: None,
            xmax: Vec::new(),
        };
        TableState {
            dropped: Vec::new(),
            name: table.name.to_string(),
            columns: table.columns.iter().map(|c| c.name.to_string()).collect(),
            key: table.primary_key_names(),
            versions: found.into_iter().map(version).collect(),
            indexes: Vec::new(),
        }
    }

    /// Returns each connection's lock level, followed by the levels that connections poll for.
    fn file_locks(&self) -> Vec<LockEntry> {
        let held = self.sessions().map(|session| {
            let state = self.session(session);
            (session, state.lock.max(state.retained_lock), true)
        });
        let requested = self.sessions().filter_map(|session| {
            let level = match self.session(session).lock_request()? {
                LockRequest::Read => Lock::Shared,
                LockRequest::Write => Lock::Reserved,
                LockRequest::Exclusive | LockRequest::Checkpoint(_) => Lock::Exclusive,
            };
            Some((session, level, false))
        });
        let entries = held.chain(requested);
        let entries = entries.filter_map(|(session, level, is_granted)| {
            let mode = match (level, self.file().wal) {
                (Lock::None, _) => return None,
                (Lock::Shared, true) => "WAL_READ_LOCK",
                (Lock::Reserved, true) => "WAL_WRITE_LOCK",
                (Lock::Shared, false) => "SHARED",
                (Lock::Reserved, false) => "RESERVED",
                (Lock::Pending, _) => "PENDING",
                (Lock::Exclusive, _) => "EXCLUSIVE",
            };
            Some(LockEntry {
                session: Some(session),
                kind: "database".to_owned(),
                object: "main".to_owned(),
                mode: mode.to_owned(),
                is_granted,
                range: None,
            })
        });
        entries.collect()
    }
}

/// Returns the rows of a table by rowid, if the image has that table.
fn rows<'a>(image: &'a Image, table: &Table) -> Option<&'a Rows> {
    let mut tables = image.schema.tables.values();
    let exists = tables.any(|other| other.id == table.id);
    exists.then(|| image.data(table.id).rows())
}
