//! Converts the differences between two copies of a SQLite file into the changes that the runner follows.

use rowlock_model::Value;
use rowlock_oracle::Table;
use rowlock_testbed::{RecordedTable, RowChange};

use crate::episodes::tables::pair;
use crate::halt::Halt;
use crate::proxy::execution::Execution;
use crate::proxy::sqlite::TableChange;

/// Returns the index of `table` among the `known` tables, to which it is added if it is new or has new columns.
pub(super) fn number(
    known: &mut Vec<RecordedTable>,
    table: &Table,
    execution: &mut Execution<'_>,
) -> Result<usize, Halt> {
    let is_same = |it: &RecordedTable| it.name == table.name && it.columns == *table.columns;
    if let Some(at) = known.iter().position(is_same) {
        return Ok(at);
    }
    let sql = "SELECT name, upper(type) = 'INTEGER' FROM pragma_table_info(?) WHERE pk > 0";
    let key = execution.observe(sql, &[Value::text(&*table.name)]);
    let key = key.map_err(Halt::server("cannot read the tables"))?;
    let names = Vec::from_iter(key.rows.iter().map(|row| row[0].to_string().into()));
    // An `INTEGER PRIMARY KEY` is the rowid.
    let is_serial = matches!(&key.rows[..], [only] if only[1] == Value::Int(1));
    known.push(RecordedTable {
        name: table.name.clone(),
        columns: table.columns.to_vec(),
        serials: if is_serial { names.clone() } else { Vec::new() },
        key: names,
    });
    Ok(known.len() - 1)
}

/// Returns the changed rows of the tables. The two versions of a row are paired by its primary key, as on a server.
pub(super) fn row_changes(
    known: &mut Vec<RecordedTable>,
    changed: &[TableChange],
    execution: &mut Execution<'_>,
) -> Result<Vec<RowChange>, Halt> {
    let mut changes = Vec::new();
    for TableChange { table, rows } in changed {
        let at = number(known, table, execution)?;
        let removed = rows.iter().filter_map(|(old, _)| old.clone()).collect();
        let added = rows.iter().filter_map(|(_, new)| new.clone()).collect();
        changes.extend(pair(at as u32, &known[at].key_positions(), removed, added));
    }
    Ok(changes)
}
