//! Records the rows that a statement reads and writes, for the explorer's anomaly checks.

use rowlock_engine::trace::{ScanPredicate, ScanVisibility, TraceEvent, TracedScan};
use rowlock_model::Row;
use rowlock_sql_mysql_sqlite::catalog::Table;
use rowlock_sql_mysql_sqlite::exec::storage::StoredRow;

/// The reads and writes of a statement so far.
#[derive(Debug)]
pub(super) struct StatementTrace {
    /// The number of the commit whose image the statement reads.
    pub(super) snapshot: u64,
    pub(super) traces: Vec<TraceEvent>,
}

impl StatementTrace {
    /// Records a table scan and the rows that it read.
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

    /// Records an insert, update or delete of a row.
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
