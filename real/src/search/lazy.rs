//! Leaves large tables empty until a statement can reach them.
//!
//! A race can take a path that its test did not, so the tables that it needs are not known in advance.
//! The run that first reaches such a table has seen wrong rows. No further run starts after it, and the
//! search begins again with that table.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use rowlock_model::sql_text::fold;

use super::reduction::Analysis;
use crate::proxy::Halt;
use crate::proxy::database::Database;
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::request::Request;

type Script = Box<dyn FnOnce() -> Arc<str> + Send>;

/// A table of a [`Survey`](super::Survey) whose rows are loaded only if a statement can read them,
/// also through a view, a routine, a trigger or a foreign key. Later searches then load them at once.
pub struct LazyTable {
    /// Its folded name.
    name: String,
    script: LazyLock<Arc<str>, Script>,
    is_needed: AtomicBool,
}

impl LazyTable {
    /// `name` has no schema and no quotes. `script` returns the statements that insert the rows.
    pub fn new(name: &str, script: impl FnOnce() -> Arc<str> + Send + 'static) -> LazyTable {
        LazyTable {
            name: fold(name),
            script: LazyLock::new(Box::new(script)),
            is_needed: AtomicBool::new(false),
        }
    }

    /// Returns the statements that insert the rows.
    pub fn script(&self) -> &str {
        &self.script
    }
}

impl fmt::Debug for LazyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("LazyTable");
        fields.field("name", &self.name).finish_non_exhaustive()
    }
}

/// The tables that are empty in one search.
#[derive(Clone, Debug)]
struct Omitted(Vec<Arc<LazyTable>>);

impl Omitted {
    /// Returns the tables that have not been needed so far, and the script that fills the others.
    fn split(tables: &[Arc<LazyTable>]) -> (Omitted, String) {
        let (needed, omitted): (Vec<_>, Vec<_>) = tables
            .iter()
            .cloned()
            .partition(|table| table.is_needed.load(Relaxed));
        let script = needed.iter().map(|table| table.script()).collect();
        (Omitted(omitted), script)
    }

    /// Returns whether a run has needed one of them, which makes the search void.
    fn is_missed(&self) -> bool {
        self.0.iter().any(|table| table.is_needed.load(Relaxed))
    }

    fn need(&self, is_reached: impl Fn(&str) -> bool) {
        for table in self.0.iter().filter(|table| is_reached(&table.name)) {
            table.is_needed.store(true, Relaxed);
        }
    }
}

/// Returns whether the current search has missed a table, and will be done again.
pub(super) fn is_void(database: &Database) -> bool {
    let omitted = database.omitted.as_ref();
    let omitted = omitted.and_then(|any| any.downcast_ref::<Omitted>());
    omitted.is_some_and(Omitted::is_missed)
}

/// Does `search` from these rows, as often as it misses one of the `lazy_tables`.
pub(super) fn with_rows<T>(
    database: &mut Database,
    rows: &str,
    lazy_tables: &[Arc<LazyTable>],
    mut search: impl FnMut(&mut Database) -> T,
) -> T {
    loop {
        let (omitted, script) = Omitted::split(lazy_tables);
        // The script of the survey ends by setting the sequences.
        let outer_rows = database.rows.replace((script + rows).into());
        let outer_omitted = database.omitted.take();
        if !omitted.0.is_empty() {
            database.omitted = Some(Box::new(omitted.clone()));
        }
        let result = search(database);
        database.rows = outer_rows;
        database.omitted = outer_omitted;
        if !omitted.is_missed() {
            return result;
        }
    }
}

impl Execution<'_> {
    /// Watches the statements of a run that has sent none yet.
    ///
    /// # Errors
    /// Fails if the search is void.
    pub(super) fn watch_omitted_tables(&mut self) -> Result<(), Halt> {
        let omitted = self.database.omitted.as_ref();
        let Some(omitted) = omitted.and_then(|any| any.downcast_ref::<Omitted>()) else {
            return Ok(());
        };
        match self.database.analysis() {
            Some(analysis) => self.listeners.attach(Watcher {
                analysis,
                omitted: omitted.clone(),
            }),
            None => omitted.need(|_| true),
        }
        if omitted.is_missed() {
            return Err(Halt::invalid("the rows of a large table are missing"));
        }
        Ok(())
    }
}

struct Watcher {
    analysis: Arc<Analysis>,
    omitted: Omitted,
}

impl Listener for Watcher {
    fn on_request(&mut self, _: &mut Execution<'_>, _: usize, request: &Request, _: Option<usize>) {
        if let Some(statement) = &request.statement {
            let reach = self.analysis.reach(&statement.sql);
            self.omitted
                .need(|table| reach.is_opaque || reach.read.contains(table));
        }
    }
}
