//! What a statement reads and writes, for who wants to know.

use rowlock_model::Row;

use rowlock_engine::trace::{Condition, Search, Sees, Trace};
use rowlock_sql_mysql_sqlite::catalog::Table;
use rowlock_sql_mysql_sqlite::exec::storage::StoredRow;

/// What a statement reads and writes, as far as it has come.
#[derive(Debug)]
pub(super) struct Tracing {
    /// The commit whose image it reads.
    pub(super) snapshot: u64,
    pub(super) list: Vec<Trace>,
}

impl Tracing {
    /// A table was searched, and these rows were read.
    pub(super) fn search(&mut self, table: &Table, condition: Condition, read: &[StoredRow<i64>]) {
        if table.temporary {
            return;
        }
        let table = table.id.0;
        let rows = read.iter().map(|row| Row::clone(&row.values));
        self.list.extend(rows.map(|row| Trace::Read { table, row }));
        self.list.push(Trace::Search(Search {
            table,
            condition,
            sees: Sees::Upto(self.snapshot),
            skips: false,
            finds: !read.is_empty(),
            rechecked: Vec::new(),
        }));
    }

    /// A row is made, replaced or ended.
    pub(super) fn write(&mut self, table: &Table, old: Option<&Row>, new: Option<&Row>) {
        if table.temporary {
            return;
        }
        self.list.push(Trace::Write {
            table: table.id.0,
            old: old.cloned(),
            new: new.cloned(),
        });
    }
}
