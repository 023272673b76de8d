//! The code that runs in the process of a closure.

use std::fmt::Display;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::function::{Failure, Function};
use crate::{idle, start};

/// The exit status after a panic, which is also that of an ordinary Rust program.
const PANICKED: i32 = 101;

/// The database of a check, as one process sees it. Each closure gets one as its first argument.
#[derive(Clone)]
pub struct Database {
    url: String,
    path: Option<PathBuf>,
}

/// Leaves out the URL, which can contain a password.
impl std::fmt::Debug for Database {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Database").finish_non_exhaustive()
    }
}

impl Database {
    /// Returns the URL to connect to, which begins with `postgresql://`, `mysql://` or `sqlite://`.
    ///
    /// The environment variable `DATABASE_URL` of the process has the same value.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the path of the SQLite file, for a driver that takes no URL, such as rusqlite.
    ///
    /// The environment variable `DATABASE_PATH` of the process has the same value.
    ///
    /// # Panics
    ///
    /// If the check did not begin with [`sqlite`](crate::sqlite).
    #[track_caller]
    pub fn path(&self) -> &Path {
        let path = self.path.as_deref();
        path.expect("only a SQLite database has a path; use `url` for a server")
    }

    /// Returns a future that completes when this client is idle: it has no request outstanding, and
    /// would next sleep.
    ///
    /// Give it to the graceful shutdown of a worker that would otherwise poll forever. The check then
    /// means that each worker drains the queue, finishes its handlers, and exits. The future does not
    /// borrow `self`, so it can be moved to another task.
    ///
    /// The future completes at the first idle moment after it was first polled, and stays ready.
    /// After it is dropped, Rowlock no longer sends the signal for it. Any sleep counts, also one
    /// in a handler, so the worker must finish its handlers when it shuts down. In random runs,
    /// the future completes only when the fault `shutdown` sends `SIGTERM`, and only if the closure
    /// had no handler for that signal when it first called this method.
    ///
    /// # Panics
    ///
    /// The future panics in a closure of the setup or of `enqueue_with`, and outside a Tokio runtime
    /// that has I/O enabled.
    pub fn idle(&self) -> impl Future<Output = ()> + Send + Sync + Unpin + 'static + use<> {
        idle::wait()
    }
}

/// The name and the number of one process of a [numbered client](crate::Explorer::numbered_client).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    name: String,
    number: u32,
}

impl Identity {
    /// Returns the name that the process has in reports, such as `worker-2`. If the client `worker`
    /// has only one process, its name is `worker`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the number of the process among those of its client, counted from 1.
    pub fn number(&self) -> u32 {
        self.number
    }
}

/// Reports an effect outside the database, such as `mail 7 sent`.
///
/// Call this in a mock, and state a property of the reported lines with
/// [`at_most_once`](crate::Explorer::at_most_once) or
/// [`at_least_once`](crate::Explorer::at_least_once). Unlike a row, a report is not undone by a
/// rollback or a crash. Outside a check, this function does nothing.
///
/// ```
/// fn send_mail(id: i64) {
///     rowlock::report(format!("mail {id} sent"));
/// }
/// ```
///
/// # Panics
///
/// If the line cannot be passed to Rowlock, since a lost report could hide a violation.
pub fn report(line: impl Display) {
    // The form feed tells Rowlock not to make this write fail, since a queue need not survive a panic.
    if let Err(error) = try_report(format_args!("{line}\x0c")) {
        panic!("cannot report an effect to Rowlock: {error}");
    }
}

/// Like [`report`], but returns an error if the fault `error` makes it fail.
///
/// Call this at the end of a job's handler, and return its error from the handler. The row `error` in
/// the table of [`handled`](crate::Explorer::handled) then shows what your queue does with a job that
/// fails. With `report`, that row says `not checked`.
///
/// ```
/// fn handle(id: i64) -> std::io::Result<()> {
///     rowlock::try_report(format!("job {id} handled"))
/// }
/// ```
///
/// # Errors
///
/// Fails if Rowlock injects an error, or if the line cannot be passed to Rowlock. The effect then counts as
/// not having happened.
pub fn try_report(line: impl Display) -> std::io::Result<()> {
    let Some(path) = std::env::var_os("ROWLOCK_EVENT_FILE") else {
        return Ok(());
    };
    let mut pipe = std::fs::OpenOptions::new().append(true).open(path)?;
    // A single write keeps the lines of different threads apart.
    pipe.write_all(format!("{line}\n").as_bytes())
}

/// Returns the command line of a process that calls `function`.
pub(crate) fn without_value<F, R, Kind>(function: F) -> Result<Vec<String>, String>
where
    F: FnOnce(Database) -> R + Function<R, Kind>,
{
    let main = |_: &str| run(|database| F::run(|| function(database)));
    start::command_line(main, "null".to_owned())
}

/// Returns the command line of a process that calls `function` with a copy of `value`.
pub(crate) fn with_value<V, F, R, Kind>(value: &V, function: F) -> Result<Vec<String>, String>
where
    V: Serialize + DeserializeOwned,
    F: FnOnce(Database, V) -> R + Function<R, Kind>,
{
    let unfit = |error| {
        format!("the value given to `client_with` cannot be passed to its closure as JSON: {error}")
    };
    let json = serde_json::to_string(value).map_err(unfit)?;
    // For example, a float that is not a number is written as `null`, and cannot be read again.
    serde_json::from_str::<V>(&json).map_err(unfit)?;
    with_json(json, function)
}

/// Returns the command line of a process that calls `function` with the value that `json` encodes.
pub(crate) fn with_json<V, F, R, Kind>(json: String, function: F) -> Result<Vec<String>, String>
where
    V: DeserializeOwned,
    F: FnOnce(Database, V) -> R + Function<R, Kind>,
{
    let main = |json: &str| {
        run(|database| {
            let value = serde_json::from_str(json)?;
            F::run(|| function(database, value))
        })
    };
    start::command_line(main, json)
}

/// Returns the command line of a process that calls `function` with its [`Identity`]. The caller must
/// append one more word, which is a JSON array of the name and the number.
pub(crate) fn with_identity<F, R, Kind>(function: F) -> Result<Vec<String>, String>
where
    F: FnOnce(Database, Identity) -> R + Function<R, Kind>,
{
    let main = |json: &str| {
        run(|database| {
            let (name, number) = serde_json::from_str(json)?;
            F::run(|| function(database, Identity { name, number }))
        })
    };
    let mut words = start::command_line(main, String::new())?;
    words.pop();
    Ok(words)
}

/// Runs the body of a process, and returns its exit status.
fn run(body: impl FnOnce(Database) -> Result<(), Failure>) -> i32 {
    let Ok(url) = std::env::var("DATABASE_URL") else {
        eprintln!("Error: DATABASE_URL is not set");
        return 1;
    };
    // Unless the check is on SQLite, Rowlock has not set this variable, so it could only be an
    // inherited one that names a real file of the user.
    let path = std::env::var_os("DATABASE_PATH")
        .filter(|_| url.starts_with("sqlite") || url.starts_with("file:"))
        .map(PathBuf::from);
    crate::stack_logger::watch_sockets();
    match catch_unwind(AssertUnwindSafe(|| body(Database { url, path }))) {
        Ok(Ok(())) => 0,
        Ok(Err(Failure(error))) => {
            eprintln!("Error: {error}");
            1
        }
        Err(_) => PANICKED,
    }
}
