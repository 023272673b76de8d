//! Describes the initial state of a case as a script, so that a simulator can load the result of a
//! setup that it cannot run.

pub(super) mod mysql;
pub(super) mod postgres;
mod snapshot;

use std::collections::BTreeMap;

use rowlock_model::{DbError, QueryResult, Row};
use rowlock_scenarios::setup::Setup;
use rowlock_scenarios::{Case, Source};

pub use snapshot::{Catalog, CatalogTable, Conversion, Rows};

use super::database::Database;
use super::{Halt, Interrupt};
use crate::client::DbSession;

/// Runs a query, and returns its rows as text or the message of its error.
pub type Query<'a> = &'a mut dyn FnMut(&str) -> Result<Vec<Vec<String>>, String>;

/// The maximum number of rows in one generated `INSERT`. A table with more rows than this counts as
/// large.
const BATCH_ROWS: usize = 1_000;

/// A checksum of the rows of each table and materialized view, by its name.
pub(super) type Checksums = BTreeMap<String, String>;

/// Dumps the database, and returns a copy of `case` whose setup is that dump. To verify the dump,
/// this empties the database and loads the dump into it, so the original contents are lost.
///
/// # Errors
/// Returns the reason if no dump can reproduce the current state, for example because the setup has
/// changed something outside the database.
pub(crate) fn import(
    database: &mut Database,
    case: &Case,
    interrupt: Interrupt<'_>,
) -> Result<Case, String> {
    let script = Source::new("the imported setup", dump(database)?);
    let imported = Case {
        setup: Setup::from_files(&[script], case.database),
        setup_steps: Vec::new(),
        ..case.clone()
    };
    // Loading a dump computes materialized views and generated columns again, which may give other
    // rows. Compare them here. Later comparisons of the simulator with a real server start from the
    // dump on both sides, so they could not notice that.
    let original = checksums(database)?;
    database
        .set_up(&imported, interrupt)
        .map_err(|halt| match halt {
            Halt::Limit(reason) => reason,
            other => format!(
                "the server cannot load a dump of the database: {}",
                other.into_error()
            ),
        })?;
    let loaded = checksums(database)?;
    let mut names = original.keys().chain(loaded.keys());
    match names.find(|name| original.get(*name) != loaded.get(*name)) {
        Some(name) => Err(format!(
            "dumping and reloading the database changes the rows of {name}"
        )),
        None => Ok(imported),
    }
}

fn checksums(database: &Database) -> Result<Checksums, String> {
    let mut session = database.dbms.connect_observer(None).map_err(unreadable)?;
    (database.dbms.info().checksums)(&mut session)
}

fn dump(database: &Database) -> Result<String, String> {
    let mut session = database.dbms.connect_observer(None).map_err(unreadable)?;
    database.dbms.dump(&mut session)
}

fn unreadable(error: DbError) -> String {
    format!("the database cannot be read: {error}")
}

/// Runs a query whose columns are text.
pub(crate) fn text_rows(session: &mut DbSession, sql: &str) -> Result<Vec<Vec<String>>, String> {
    session.query(sql, &[]).map(as_text).map_err(unreadable)
}

pub(super) fn as_text(result: QueryResult) -> Vec<Vec<String>> {
    let texts = |row: &Row| row.iter().map(ToString::to_string).collect();
    result.rows.iter().map(texts).collect()
}

/// Runs the query `sql`, which lists objects or settings that a dump cannot include. Fails with a
/// message that names the first of them, if there is any.
fn reject_omissions(query: Query<'_>, sql: &str) -> Result<(), String> {
    match query(sql)?.first() {
        Some(row) => Err(format!("a dump of the database omits {}", row[0])),
        None => Ok(()),
    }
}
