//! Leaves large tables empty until a statement can read them, which saves the time of loading their
//! rows.
//!
//! In a race, a request can take a code path that it did not take in its test, so the tables that
//! it needs are not known in advance. The first run that uses an empty table has seen the wrong
//! rows. The search then begins again with that table loaded.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::halt::{Halt, Retry};
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::request::Request;
use crate::search::options::LazyTable;

/// The rows that are inserted after the setup.
#[derive(Clone, Debug, Default)]
pub(super) struct InitialRows {
    /// The SQL script that inserts the initial rows, or `None` if the setup inserts them itself.
    pub(super) script: Option<Arc<str>>,
    /// The tables that `script` leaves empty to save time, because no statement has needed their
    /// rows yet.
    omitted: Vec<Arc<LazyTable>>,
}

impl InitialRows {
    /// Combines the SQL script `rows` with the scripts of those `lazy_tables` that some statement
    /// has needed so far. The other lazy tables stay empty.
    pub(super) fn new(rows: &str, lazy_tables: &[Arc<LazyTable>]) -> InitialRows {
        let tables = lazy_tables.iter().cloned();
        let (needed, omitted): (Vec<_>, Vec<_>) =
            tables.partition(|table| table.is_needed.load(Relaxed));
        // `rows` must come last, because it ends by setting the sequences.
        let script = String::from_iter(needed.iter().map(|table| table.script())) + rows;
        InitialRows {
            script: Some(script.into()),
            omitted,
        }
    }

    /// Fails with `Retry::MissingTable` if a statement has needed a table that was left empty, so
    /// that the caller can load its rows and try again.
    pub(super) fn check(&self) -> Result<(), Halt> {
        if self.omitted.iter().any(|t| t.is_needed.load(Relaxed)) {
            return Err(Halt::Retry(Retry::MissingTable));
        }
        Ok(())
    }
}

impl Listener for InitialRows {
    fn on_request(&mut self, run: &mut Execution<'_>, _: usize, request: &Request) {
        if let (Some(statement), false) = (&request.statement, self.omitted.is_empty()) {
            let reach = run.database.reach(&statement.sql).filter(|r| !r.is_opaque);
            for table in &self.omitted {
                let is_reached = reach.as_ref().is_none_or(|r| r.read.contains(&*table.name));
                table.is_needed.fetch_or(is_reached, Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_that_a_run_has_needed_is_loaded_before_the_other_rows_of_the_next_attempt() {
        let tables = [
            Arc::new(LazyTable::new("city", || "cities;".into())),
            Arc::new(LazyTable::new("street", || {
                panic!("no run needs the streets")
            })),
        ];
        let first = InitialRows::new("users;", &tables);
        assert_eq!(first.script.as_deref(), Some("users;"));
        assert!(first.check().is_ok());

        tables[0].is_needed.store(true, Relaxed);
        assert!(matches!(
            first.check(),
            Err(Halt::Retry(Retry::MissingTable))
        ));

        let second = InitialRows::new("users;", &tables);
        assert_eq!(second.script.as_deref(), Some("cities;users;"));
        assert!(second.check().is_ok());
    }
}
