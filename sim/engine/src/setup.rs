//! Runs the setup scripts of a test on a simulated server.

use rowlock_model::psql_script::{self, Translation};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, ErrorClass, sql_text};

use crate::database::{BoxedEngine, Progress, Request};

/// Runs `script`, which is one of the scripts of `setup`, as one message in a session of its own.
///
/// # Errors
/// Returns the first error, with its position in the script. If that is an `unsupported` error and
/// the script has others, its message lists all of them with their line numbers.
pub fn run(db: &mut BoxedEngine, script: &str, setup: &[String]) -> Result<(), DbError> {
    let is_postgres = db.dialect() == Dialect::Postgres;
    let translation = match is_postgres {
        true => psql_script::translate(script, setup),
        false => Translation::verbatim(script),
    };
    let untouched = is_postgres.then(|| db.clone());
    let error = match translation.problems.first() {
        Some(problem) => Some(problem.clone()),
        None => in_setup_session(db, |db, session| submit(db, session, &translation.sql))
            .map(|error| relocate(error, |at| translation.source_offset(at))),
    };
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

fn submit(db: &mut BoxedEngine, session: SessionId, sql: &str) -> Option<DbError> {
    match db.submit(session, &Request::Batch(sql.into())) {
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
                    .filter(|e| e.class == ErrorClass::Unsupported)
                    .map(|e| {
                        let at = range.start + e.position.unwrap_or(0);
                        e.at(translation.source_offset(at))
                    }),
            );
            if db.is_busy(session) {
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
                let before = script.bytes().take(problem.position.unwrap_or(0));
                let line = before.filter(|byte| *byte == b'\n').count() + 1;
                let feature = problem.message.trim_start_matches("not modeled: ");
                text.push_str(&format!("\n  line {line} of the setup: {feature}"));
            }
            DbError::unsupported(text, leading.position)
        }
    }
}
