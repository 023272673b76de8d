//! Runs the setup scripts of a test on a simulated server.

use rowlock_model::psql_script::{self, ServerRoles, Translation};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, ErrorClass, setup_script, sql_text, sqlite_script};

use crate::database::{BoxedEngine, Progress, Request, Response};
use crate::{interrupt, panics};

/// Runs `script`, which is one of the scripts of `setup`, in a session of its own.
///
/// # Errors
/// Returns the first error, with its position in the script. If that is an `unsupported` error and
/// the script has others, its message lists all of them with their line numbers.
pub fn run(db: &mut BoxedEngine, script: &str, setup: &[String]) -> Result<(), DbError> {
    let is_postgres = db.dialect() == Dialect::Postgres;
    let roles = ServerRoles {
        existing: db.roles(),
        is_shared: false,
    };
    let translation = match db.dialect() {
        Dialect::Postgres => psql_script::translate_for_simulator(script, setup, roles),
        Dialect::Sqlite => sqlite_script::translate_for_simulator(script),
        Dialect::MySql | Dialect::MariaDb => Translation::verbatim(script),
    };
    let untouched = is_postgres.then(|| db.clone());
    let error = match translation.problems.first() {
        Some(problem) => Some(problem.clone()),
        None => in_setup_session(db, |db, session| submit_all(db, session, &translation)),
    };
    if interrupt::is_pending() {
        let position = error.and_then(|error| error.position);
        return interrupt::check().map_err(|error| error.at(position.unwrap_or(0)));
    }
    match (error, untouched) {
        (None, _) => Ok(()),
        (Some(error), Some(mut db)) if error.class == ErrorClass::Unsupported => {
            Err(summarize(error, &problems(&mut db, &translation), script))
        }
        (Some(error), _) => Err(error),
    }
}

fn in_setup_session<T>(
    db: &mut BoxedEngine,
    body: impl FnOnce(&mut BoxedEngine, SessionId) -> T,
) -> T {
    let session = db.connect(None);
    db.set_loading(true);
    let result = body(db, session);
    db.set_loading(false);
    if !db.is_terminated(session) {
        db.terminate(session);
    }
    result
}

/// Sends the messages of a script until one fails.
fn submit_all(db: &mut BoxedEngine, session: SessionId, script: &Translation) -> Option<DbError> {
    if db.dialect() != Dialect::Postgres {
        let error = submit(db, session, &script.sql)?;
        return Some(relocate(error, |at| script.source_offset(at)));
    }
    script.messages().into_iter().find_map(|range| {
        let error = submit(db, session, &script.sql[range.clone()])?;
        Some(relocate(error, |at| script.source_offset(range.start + at)))
    })
}

/// Sends one message. An error without a position gets that of the statement that failed.
fn submit(db: &mut BoxedEngine, session: SessionId, sql: &str) -> Option<DbError> {
    let describe = |sql: &str| interrupt::describe_statement("the setup", sql);
    let progress = panics::with_context(
        || format!("in {}", describe(sql)),
        || db.submit(session, &Request::Batch(sql.into())),
    );
    interrupt::attribute(|| {
        let finished = match &progress {
            Progress::Done(Response::Batch(Ok(batch))) => batch.replies.len(),
            _ => 0,
        };
        let statements = sql_text::statements(sql, db.dialect());
        describe(statements.get(finished).map_or(sql, |at| &sql[at.clone()]))
    });
    match progress {
        Progress::Done(Response::Batch(Ok(batch))) => {
            let mut error = batch.error?;
            error.position = error.position.or_else(|| {
                // A deferred constraint fails after the last statement.
                let statements = sql_text::statements(sql, db.dialect());
                let failed = statements.get(batch.replies.len()).or(statements.last());
                failed.map(|range| range.start)
            });
            Some(error)
        }
        Progress::Done(response) => response.error().cloned(),
        Progress::Blocked | Progress::Paused => {
            Some(DbError::unsupported("a setup script that blocks", None))
        }
    }
}

fn relocate(mut error: DbError, map: impl FnOnce(usize) -> usize) -> DbError {
    error.position = error.position.map(map);
    error
}

/// Runs each statement in its own transaction and returns the `unsupported` errors, ordered by
/// position. Other errors are left out, because they may result from a statement that was skipped.
fn problems(db: &mut BoxedEngine, translation: &Translation) -> Vec<DbError> {
    let mut found = translation.problems.clone();
    in_setup_session(db, |db, session| {
        for range in sql_text::statements(&translation.sql, db.dialect()) {
            let sql = &translation.sql[range.clone()];
            let first = sql.split_whitespace().next().unwrap_or_default();
            if first.eq_ignore_ascii_case("BEGIN") || first.eq_ignore_ascii_case("START") {
                continue;
            }
            let error = submit(db, session, sql);
            found.extend(
                error
                    .filter(|e| e.class == ErrorClass::Unsupported && !interrupt::is_pending())
                    .map(|e| {
                        let at = range.start + e.position.unwrap_or(0);
                        e.at(translation.source_offset(at))
                    }),
            );
            if db.is_busy(session) || interrupt::is_pending() {
                break;
            }
        }
    });
    found.sort_by_key(|problem| problem.position);
    found
}

/// Combines the problems of a script into one error. `first` is the error of the whole script.
fn summarize(first: DbError, problems: &[DbError], script: &str) -> DbError {
    match problems {
        [] => first,
        [only] => only.clone(),
        [leading, ..] => {
            let mut text = format!("{} statements", problems.len());
            for problem in problems {
                let place = setup_script::describe_position(script, problem.position.unwrap_or(0));
                text.push_str(&format!("\n  {place}: {}", problem.feature()));
            }
            DbError::unsupported(text, leading.position)
        }
    }
}
