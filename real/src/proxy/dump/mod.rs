//! Describes the initial state of a case as a script, so that a simulator can load the result of a
//! setup that it cannot run.

mod mysql;
mod postgres;

pub(super) use mysql::global_variables;
use rowlock_model::DbError;

use super::database::Database;
use crate::client::Backend;

/// Returns a script that creates the contents of the database.
///
/// # Errors
/// Returns the reason if no script can, as when the setup has changed something outside the database.
pub(super) fn dump(database: &Database) -> Result<String, String> {
    let mut session = database.connect_observer().map_err(unreadable)?;
    match database.mysql() {
        Some(_) => mysql::dump(&mut session, database),
        None => postgres::dump(&mut session, database.postgres()),
    }
}

fn unreadable(error: DbError) -> String {
    format!("the database cannot be read: {error}")
}

/// Runs a query whose columns are text.
fn text_rows(session: &mut Backend, sql: &str) -> Result<Vec<Vec<String>>, String> {
    let result = session.query(sql, &[]).map_err(unreadable)?;
    let rows = result.rows.iter();
    Ok(Vec::from_iter(
        rows.map(|row| row.iter().map(ToString::to_string).collect()),
    ))
}

/// Fails if the query `sql` lists something that a dump would omit.
fn reject_omissions(session: &mut Backend, sql: &str) -> Result<(), String> {
    match text_rows(session, sql)?.first() {
        Some(row) => Err(format!("a dump omits {}", row[0])),
        None => Ok(()),
    }
}
