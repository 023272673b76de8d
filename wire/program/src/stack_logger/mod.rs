//! Finds the place in a program's source code from which it sent a statement.
//!
//! A stack logger is a script that Python or Node.js loads before the program. It appends a line of
//! JSON to a log whenever a call to a database driver begins or ends. While the program is idle and
//! waits for the reply to a statement, that statement must belong to one of the calls in progress.
//! If several of them fit it, only the frames that they have in common are certain.
//!
//! A line has the `id` of a call, and replaces the previous line with that `id`. It has no other key
//! if the call has ended. See [`Call`] for the others.
//!
//! Rust has no way to wrap the calls of a driver. The stack logger in the crate `rowlock` therefore logs
//! backtraces in the file `rust-log`, and [`rust`] works out the calls.
//!
//! A Go program logs nothing. The supervisor reads its stack at each write, and [`go`] works out the call.
//!
//! Statements on SQLite have a log of their own, which [`sqlite`] describes.

mod backtrace;
mod comment;
mod go;
mod library;
mod mention;
mod rust;
mod sqlite;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rowlock_model::Dialect;
use rowlock_model::call_stack::{CallStack, Mention, Orm, StackFrame};
use rowlock_scenarios::source::file_frame;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

pub(crate) use self::comment::stack_in_comment;
pub use self::go::GoWrite;
use self::mention::{Names, builds_condition, chain_length, is_relay, start_of_call};
use self::rust::Senders;
use self::sqlite::RunningStatements;
pub use self::sqlite::SqliteStatement;
use crate::Endpoint;

/// The most lines of one call that a report quotes. A call can contain a long callback.
const CALL_LINES_MAX: usize = 20;

/// A logged stack frame: the absolute path of the source file, the line, the name of the function,
/// and the line on which that function starts.
type Frame = (String, u32, Option<String>, u32);

/// A call to a driver that is in progress.
#[derive(Clone, Debug, Default, Deserialize)]
struct Call {
    id: String,
    /// The program's port of the connection, if it is known.
    port: Option<u16>,
    /// The text of the statement, if it is known. For a template such as those of postgres.js,
    /// these are the literal parts, and a value or a placeholder belongs between each two of them.
    /// Otherwise there is a single part.
    text: Option<Vec<String>>,
    /// The frames, innermost first.
    stack: Option<Vec<Frame>>,
    /// The ORM that has made the call, if any.
    orm: Option<Orm>,
    /// The file and line from which an installed package has called the ORM or the driver on behalf
    /// of the application, such as `django_otp/models.py:320`.
    library: Option<String>,
    /// The frames in installed packages between the application and the ORM or the driver,
    /// innermost first. The first frame is at `library`.
    #[serde(default)]
    library_stack: Vec<Frame>,
    /// The handler of the HTTP request that is being served, if the logger knows the web framework.
    view: Option<View>,
}

/// The view, in the sense of a web framework's request handler, that serves the request during
/// which a statement is sent.
#[derive(Clone, Debug, PartialEq, Deserialize)]
struct View {
    /// The absolute path and the first line of its definition.
    path: String,
    line: u32,
    name: String,
    /// The innermost line outside the application that has called the ORM or the driver.
    sender: Option<String>,
    /// Whether the statement was sent with no frame of the application on the stack, as when the
    /// framework loads the user or saves the session. The stack then has at most one frame, which
    /// is in an installed package.
    is_bypassed: bool,
}

impl View {
    fn frame(&self) -> Option<StackFrame> {
        Some(StackFrame {
            library: self.sender.clone(),
            mention: Mention::Definition,
            ..file_frame(Path::new(&self.path), self.line, Some(self.name.clone()))?
        })
    }
}

impl Call {
    fn fits(&self, port: Option<u16>, sql: &str) -> bool {
        (self.port.is_none() || self.port == port)
            && self
                .text
                .as_ref()
                .is_none_or(|parts| consists_of(sql, parts))
    }
}

/// Returns the call stack to report for a statement that one of `calls` has sent. It is not known
/// which one, so the result has only the innermost frames that all of them share. `names` has the
/// tables and columns of the statement, by which the responsible frame is marked.
fn common_stack(calls: &[&Call], names: &Names) -> CallStack {
    let calls = Vec::from_iter(calls.iter().map(|call| library::attribute(call, names)));
    let calls = calls.iter();
    let stacks = calls.clone().filter_map(|call| call.stack.as_deref());
    let common = stacks.reduce(|a, b| &a[..a.iter().zip(b).take_while(|(a, b)| a == b).count()]);
    let frames = common.unwrap_or_default();
    let mut stack = CallStack::new();
    let mut builder = None;
    for (path, line, function, first) in frames {
        // The source is only analyzed, and none of it ends up in a report. So it is safe to read a
        // file outside the project.
        let source = read_source(path);
        let start = source
            .as_ref()
            .map_or(*line, |text| start_of_call(text, *first, *line));
        let Some(mut frame) = file_frame(Path::new(path), start, function.clone()) else {
            break;
        };
        if let Some(source) = source {
            if is_relay(&source, *line) {
                continue;
            }
            quote_whole_call(&mut frame, &source);
            frame.mention = names.mention(&source, *first, start.max(*line));
            builder = builder.or(builds_condition(&source, start, *line).then_some(stack.len()));
        }
        stack.push(frame);
    }
    names.assign_query(&mut stack, builder);
    names.skip_getters(&mut stack);
    if let Some(innermost) = stack.first_mut() {
        let libraries = calls.clone().map(|call| call.library.as_ref());
        let library = libraries.reduce(|a, b| a.filter(|_| a == b));
        innermost.library = library.flatten().cloned();
        let orms = calls.clone().map(|call| call.orm);
        innermost.orm = orms.reduce(|a, b| a.filter(|_| a == b)).flatten();
    }
    let views = calls.clone().map(|call| call.view.as_ref());
    let view = views.reduce(|a, b| a.filter(|_| a == b)).flatten();
    // A framework loads the session lazily, at whichever line first needs it, such as one with
    // `request.user`. That line is arbitrary, so report the definition of the view instead.
    let is_indirect = |call: &Call| call.orm.is_some() || call.library.is_some();
    if names.reads_session && calls.clone().all(is_indirect) {
        // In a middleware, the view is not known yet, so the middleware's frame is reported
        // instead.
        let middleware = stack.into_iter().next().map(|frame| StackFrame {
            mention: Mention::Definition,
            ..frame
        });
        return Vec::from_iter(view.and_then(View::frame).or(middleware));
    }
    let view = view.filter(|view| stack.is_empty() || view.is_bypassed);
    stack.extend(view.and_then(View::frame));
    stack
}

/// Returns the text of a source file. The program chooses `path`, so this refuses a device, a named pipe
/// and a huge file.
fn read_source(path: &str) -> Option<String> {
    const BYTES_MAX: u64 = 256 << 20;
    let metadata = fs::metadata(path).ok()?;
    if !metadata.is_file() || metadata.len() > BYTES_MAX {
        return None;
    }
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// Extends the excerpt of `frame` to the end of its call. `source` is the content of its file.
fn quote_whole_call(frame: &mut StackFrame, source: &str) {
    let lines = Vec::from_iter(source.lines().skip(frame.line.saturating_sub(1) as usize));
    let end = frame.line + chain_length(&lines).min(CALL_LINES_MAX) as u32;
    // The lines come from `file_frame` and not from `source`, because it masks their secrets.
    while let Some(next) = frame.excerpt.last().map(|(number, _)| number + 1)
        && next < end
        && let Some(later) = file_frame(Path::new(&frame.path), next, None)
        && !later.excerpt.is_empty()
    {
        let lines = later.excerpt.into_iter();
        frame
            .excerpt
            .extend(lines.filter(|(number, _)| (next..end).contains(number)));
    }
}

/// Returns whether `sql` is `parts` with any text between them.
fn consists_of(sql: &str, parts: &[String]) -> bool {
    match parts {
        [] => false,
        [whole] => sql.trim() == whole.trim(),
        [first, middle @ .., last] => {
            let inner = sql
                .trim_start()
                .strip_prefix(first.trim_start())
                .and_then(|rest| rest.trim_end().strip_suffix(last.trim_end()));
            let rest = inner.and_then(|inner| {
                middle
                    .iter()
                    .try_fold(inner, |rest, part| Some(rest.split_once(&**part)?.1))
            });
            rest.is_some()
        }
    }
}

/// Returns the name and the new value of an environment variable: `value`, followed by `separator`
/// and the user's existing value if there is one.
fn prepend(name: &'static str, mut value: OsString, separator: &str) -> (&'static str, OsString) {
    if let Some(own) = std::env::var_os(name).filter(|value| !value.is_empty()) {
        value.push(separator);
        value.push(own);
    }
    (name, value)
}

/// Returns the variable that makes Node.js load a script before the program.
pub(crate) fn node_preload(script: &Path) -> (&'static str, OsString) {
    let script = script.display().to_string();
    let script = script.replace('\\', "\\\\").replace('"', "\\\"");
    prepend(
        "NODE_OPTIONS",
        format!("--require \"{script}\"").into(),
        " ",
    )
}

/// A file to which a program appends lines of JSON.
#[derive(Debug)]
struct Log {
    file: BufReader<File>,
    /// The part of the next line that has been written.
    line: Vec<u8>,
    /// Whether a line could not be read, so that the calls in progress are unknown.
    is_damaged: bool,
}

impl Log {
    fn create(path: &Path) -> io::Result<Log> {
        fs::write(path, "")?;
        Ok(Log {
            file: BufReader::new(File::open(path)?),
            line: Vec::new(),
            is_damaged: false,
        })
    }

    /// Returns the next line, if it is complete and the log is intact.
    fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        self.is_damaged |= self.file.read_until(b'\n', &mut self.line).is_err();
        if self.is_damaged || !self.line.ends_with(b"\n") {
            return None;
        }
        let value = serde_json::from_slice(&std::mem::take(&mut self.line)).ok();
        self.is_damaged = value.is_none();
        value
    }
}

/// The stack loggers of one run, and what they have logged.
#[derive(Debug)]
pub(crate) struct StackLogger {
    directory: TempDir,
    dialect: Dialect,
    log: Log,
    calls: BTreeMap<String, Call>,
    rust_log: Log,
    senders: Senders,
    sqlite_log: Log,
    running_statements: RunningStatements,
}

impl StackLogger {
    /// Writes the scripts that record call stacks, and their empty logs, to a new temporary
    /// directory. For a confined program, that directory is created in `shares`, which both the
    /// program and this process can access.
    pub(crate) fn create(shares: Option<&Path>, dialect: Dialect) -> io::Result<StackLogger> {
        let parent = shares.map_or_else(std::env::temp_dir, Path::to_owned);
        let directory = tempfile::Builder::new()
            .prefix("rowlock-stack-logger-")
            // The log quotes the program's statements.
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let files = [
            ("sitecustomize.py", include_str!("sitecustomize.py")),
            ("stack_logger.cjs", include_str!("stack_logger.cjs")),
        ];
        for (name, text) in files {
            fs::write(directory.path().join(name), text)?;
        }
        Ok(StackLogger {
            log: Log::create(&directory.path().join("log"))?,
            rust_log: Log::create(&directory.path().join("rust-log"))?,
            sqlite_log: Log::create(&directory.path().join("sqlite-log"))?,
            directory,
            dialect,
            calls: BTreeMap::new(),
            senders: Senders::default(),
            running_statements: RunningStatements::default(),
        })
    }

    /// Returns the variables that make a program load its stack logger, in addition to what the
    /// user's own values make it load.
    pub(crate) fn variables(&self, endpoint: Endpoint) -> Vec<(&'static str, OsString)> {
        let directory = self.directory.path();
        vec![
            ("ROWLOCK_STACK_LOGGER", directory.into()),
            (
                "ROWLOCK_STACK_LOGGER_PORT",
                endpoint.port.to_string().into(),
            ),
            (
                "ROWLOCK_STACK_LOGGER_PROJECT",
                std::env::current_dir().unwrap_or_default().into(),
            ),
            prepend("PYTHONPATH", directory.into(), ":"),
            node_preload(&directory.join("stack_logger.cjs")),
        ]
    }

    /// Returns the stack of the call that waits for the reply to `sql` on the connection from `port`.
    /// `is_last` tells whether the program has sent no later request on that connection.
    /// `go_write` is the latest write to the connection, if a Go program has made it.
    pub(crate) fn stack(
        &mut self,
        port: Option<u16>,
        go_write: Option<GoWrite>,
        sql: &str,
        is_last: bool,
    ) -> CallStack {
        if let Some(write) = go_write.filter(|_| is_last) {
            return write.call_stack(sql, self.dialect);
        }
        self.read_logs();
        if self.log.is_damaged || self.rust_log.is_damaged {
            return CallStack::new();
        }
        let names = Names::of(sql, self.dialect);
        let caller = port.and_then(|port| self.senders.caller(port, sql, self.dialect));
        if let Some(caller) = caller.filter(|_| is_last) {
            return caller.call_stack(&names);
        }
        let calls = self.calls.values().filter(|call| call.fits(port, sql));
        common_stack(&Vec::from_iter(calls), &names)
    }

    /// Returns the SQLite statements that have ended since the last call, followed by those in
    /// progress. The latter are omitted if a line of the log could not be read.
    pub(crate) fn sqlite_statements(&mut self) -> Vec<SqliteStatement> {
        let lines = std::iter::from_fn(|| self.sqlite_log.next());
        let mut statements = self.running_statements.read(lines);
        if self.sqlite_log.is_damaged {
            statements.retain(|statement| statement.end.is_some());
        }
        statements
    }

    fn read_logs(&mut self) {
        while let Some(call) = self.log.next::<Call>() {
            match call.stack {
                Some(_) => self.calls.insert(call.id.clone(), call),
                None => self.calls.remove(&call.id),
            };
        }
        while let Some(event) = self.rust_log.next() {
            self.senders.add(event);
        }
    }
}
