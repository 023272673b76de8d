//! Finds a write to a column that replaces a value which its client has not read.
//!
//! Writes are found by comparing the committed values. A statement reads the column if it names the
//! table, and selects the column or `*`. That also covers a value that the server decrypts.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, QueryResult, Value};

use crate::Table;
use crate::lines::without;
use crate::overwrites::Column;

/// The index of a process, and that of one of its connections.
pub type Client = (usize, usize);

/// Something that a client has done in a concurrent run.
#[derive(Clone, Debug)]
pub enum Access {
    /// This SQL has succeeded with these results.
    Statement(Client, Arc<str>, Vec<QueryResult>),
    /// A write has been committed. Holds the [watched](crate::Oracle::watches) tables afterward.
    Commit(Client, Vec<Table>),
}

/// The values that one commit has removed from the column and added to it.
struct Change {
    author: Client,
    removed: Vec<Value>,
    added: Vec<Value>,
}

struct Read<'a> {
    /// The number of changes that it has seen.
    seen: usize,
    results: &'a [QueryResult],
}

fn values(tables: &[Table], column: &Column) -> Option<Vec<Value>> {
    let table = tables.iter().find(|table| table.name == column.table)?;
    let at = table.columns.iter().position(|name| *name == column.name)?;
    table.rows.iter().map(|row| row.get(at).cloned()).collect()
}

/// Returns whether some results have a value under the name of the column.
fn returns(results: &[QueryResult], column: &Column, value: &Value) -> bool {
    results.iter().any(|result| {
        let at = result.columns.iter().position(|c| c.name == column.name);
        at.is_some_and(|at| result.rows.iter().any(|row| row.get(at) == Some(value)))
    })
}

/// Returns whether a client has read the column, and has then replaced a value that another has
/// committed since.
pub(crate) fn is_overwritten(
    column: &Column,
    initial: &[Table],
    accesses: &[Access],
    dialect: Dialect,
) -> bool {
    let mut current = values(initial, column).unwrap_or_default();
    let mut changes: Vec<Change> = Vec::new();
    let mut reads: BTreeMap<Client, Vec<Read<'_>>> = BTreeMap::new();
    for access in accesses {
        let (client, after) = match access {
            Access::Commit(client, tables) => (*client, values(tables, column)),
            Access::Statement(client, sql, results) => {
                let mut batch = Statement::batch(sql, dialect);
                if batch.any(|statement| statement.selects(&column.table, &column.name)) {
                    // An old snapshot shows a value that has been replaced.
                    let is_old = |v: &Value| returns(results, column, v) && !current.contains(v);
                    let missed = changes.iter().position(|c| c.removed.iter().any(is_old));
                    let seen = missed.unwrap_or(changes.len());
                    reads
                        .entry(*client)
                        .or_default()
                        .push(Read { seen, results });
                }
                continue;
            }
        };
        let Some(after) = after else {
            continue;
        };
        let removed = Vec::from_iter(without(&current, &after).cloned());
        let added = Vec::from_iter(without(&after, &current).cloned());
        // A read of the new value has followed the write in its transaction.
        let precedes = |read: &&Read<'_>| !added.iter().any(|v| returns(read.results, column, v));
        // With a pool, the read may have used another connection of the process.
        let own = reads.iter().filter(|(other, _)| other.0 == client.0);
        let last = own.filter_map(|(other, all)| Some((*other, all.iter().rfind(precedes)?.seen)));
        let reader = last.max_by_key(|(other, seen)| (*other == client, *seen));
        let author = reader.map_or(client, |(other, _)| other);
        let is_lost =
            |c: &Change| c.author != author && c.added.iter().any(|v| removed.contains(v));
        if !added.is_empty() && reader.is_some_and(|(_, seen)| changes[seen..].iter().any(is_lost))
        {
            return true;
        }
        changes.push(Change {
            author,
            removed,
            added,
        });
        current = after;
    }
    false
}
