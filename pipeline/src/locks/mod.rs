//! Lists the locks that statements take on a simulated server, as `rowlock locks` does.

mod blocks;
mod collect;

use std::path::PathBuf;

use rowlock_engine::setup;
use rowlock_scenarios::scenario::default_isolation;

use crate::report::Diagnostic;
use crate::run::{Failure, Source};
use crate::{DbError, ErrorClass, Isolation, Limits, ServerVersion, database, input, supervise};

pub use collect::{Findings, Lock};
pub use rowlock_model::inspection::{IndexRange, LockEntry};

/// The server that [`find`] runs statements on.
#[derive(Clone, Debug)]
pub struct LockOptions {
    /// The simulated server.
    pub version: ServerVersion,
    /// The SQL files or migrations directories that create the tables and rows.
    pub setup: Vec<PathBuf>,
    /// The statements that run after the setup.
    pub rows: Vec<String>,
    /// The isolation level, or `None` for that of the database.
    pub isolation: Option<Isolation>,
    /// The limits for the setup and the statements together.
    pub limits: Limits,
}

/// Runs the statements of `sql` in one transaction, and returns the locks that they take. A single
/// statement that the server rejects in a transaction runs without one.
///
/// # Errors
/// Fails if the setup or a statement fails, or if a limit is reached.
pub fn find(sql: &Source, options: &LockOptions) -> Result<Findings, Failure> {
    let dialect = options.version.dialect();
    let script = input::load_setup(&options.setup, &options.rows, dialect, &options.limits)?;
    supervise::run(&options.limits, || {
        let mut db = database::direct(options.version);
        db.enable_system_views();
        if let Some(script) = script
            && let Err(error) = setup::run(&mut db, &script.text, &[script.text.to_string()])
        {
            let problem = input::setup_diagnostic(&script, error.position, &error);
            return Err(rejection(problem, &error));
        }
        let isolation = options.isolation.unwrap_or(default_isolation(dialect));
        collect::run(&db, &sql.text, isolation).map_err(|error| {
            let problem = Diagnostic {
                source: sql.text.to_string(),
                span: error.position.map(|at| at..at + 1),
                help: error
                    .message
                    .contains("cannot run inside a transaction")
                    .then(|| {
                        "pass this statement alone to run it outside a transaction".to_owned()
                    }),
                ..Diagnostic::file(&*sql.path, error.full_message())
            };
            rejection(problem, &error)
        })
    })?
}

/// Returns the failure for SQL that the simulator rejected with `error`.
fn rejection(problem: Diagnostic, error: &DbError) -> Failure {
    match error.class {
        ErrorClass::Unsupported => Failure::Unsupported(Box::new(problem)),
        _ => Failure::Files(vec![problem]),
    }
}
