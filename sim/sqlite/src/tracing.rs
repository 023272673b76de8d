//! What a statement reads and writes, for who wants to know.

use rowlock_model::Row;

use rowlock_engine::trace::{ScanPredicate, ScanVisibility, TraceEvent, TracedScan};
use rowlock_sql_mysql_sqlite::catalog::Table;
use rowlock_sql_mysql_sqlite::exec::storage::StoredRow;

/// What a statement reads and writes, as far as it has come.
#[derive(Debug)]
pub(super) struct StatementTrace {
    /// The commit whose image it reads.
    pub(super) snapshot: u64,
    pub(super) traces: Vec<TraceEvent>,
}

impl StatementTrace {
    /// A table was searched, and these rows were read.
    pub(super) fn record_scan(
        &mut self,
        table: &Table,
        condition: ScanPredicate,
        read: &[StoredRow<i64>],
    ) {
        if table.temporary {
            return;
        }
        let table = table.id.0;
        let rows = read.iter().map(|row| Row::clone(&row.values));
        self.traces
            .extend(rows.map(|row| TraceEvent::Read { table, row }));
        self.traces.push(TraceEvent::Scan(TracedScan {
            table,
            predicate: condition,
            visibility: ScanVisibility::UpTo(self.snapshot),
            skips_locked: false,
            found_row: !read.is_empty(),
            rechecked: Vec::new(),
        }));
    }

    /// A row is made, replaced or ended.
    pub(super) fn record_write(&mut self, table: &Table, old: Option<&Row>, new: Option<&Row>) {
        if table.temporary {
            return;
        }
        self.traces.push(TraceEvent::Write {
            table: table.id.0,
            old: old.cloned(),
            new: new.cloned(),
        });
    }
}
