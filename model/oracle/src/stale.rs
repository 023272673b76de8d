//! Detects a lost update from the order of reads and commits: a client reads a column, another
//! client commits a new value, and the first client then replaces that value without having seen
//! it.
//!
//! Writes are found by comparing the committed values before and after each commit. A statement
//! counts as a read of the column if it names the table, and selects the column or `*`. Its result
//! need not contain the stored value, so this also covers a value that the server decrypts.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, QueryResult, Value};

use crate::Table;
use crate::lines::without;
use crate::overwrites::Column;

/// Identifies a database connection by the index of its process, and by its index among the
/// connections of that process.
pub type Client = (usize, usize);

/// Something that a client has done in a concurrent run.
#[derive(Clone, Debug)]
pub enum Access {
    /// This SQL has succeeded with these results.
    Statement(Client, Arc<str>, Vec<QueryResult>),
    /// The client has committed a write. The variant has the contents of the
    /// [watched](crate::Oracle::watches) tables just after that commit.
    Commit(Client, Vec<Table>),
}

/// The values that one commit has removed from, and added to, the column that is being checked for
/// a lost update.
struct Change {
    author: Client,
    removed: Vec<Value>,
    added: Vec<Value>,
}

struct Read<'a> {
    /// How many of the committed changes to the column this read has seen, counted from the start
    /// of the run.
    seen: usize,
    results: &'a [QueryResult],
}

fn values(tables: &[Table], column: &Column) -> Option<Vec<Value>> {
    let table = tables.iter().find(|table| table.name == column.table)?;
    let at = table.columns.iter().position(|name| *name == column.name)?;
    table.rows.iter().map(|row| row.get(at).cloned()).collect()
}

/// Returns whether one of `results` has `value` in a result column with the same name as `column`.
fn returns(results: &[QueryResult], column: &Column, value: &Value) -> bool {
    results.iter().any(|result| {
        let at = result.columns.iter().position(|c| c.name == column.name);
        at.is_some_and(|at| result.rows.iter().any(|row| row.get(at) == Some(value)))
    })
}

/// Returns whether the run has a possible lost update of `column`: a client has read it, another
/// client has then committed a new value, and the first client has replaced that value without
/// reading it. `initial` has the tables at the start of the run, and `accesses` its reads and
/// commits in order.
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
                    // A query under an old snapshot can return a value that has already been
                    // replaced. It has then missed the commit that replaced the value, and all
                    // later ones.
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
        // Skip a read that returned the value now being committed. It came after the write in the
        // same transaction, so the write was not based on it.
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
