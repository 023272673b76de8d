//! The error of a check, a replay or another tool.

use std::fmt;

use rowlock_reports::Diagnostic;

/// An error that prevents an operation from completing. Messages name options as the `rowlock`
/// command does.
#[derive(Debug)]
pub enum Failure {
    /// The options are invalid.
    Usage(String),
    /// Input files are invalid. Holds every diagnostic found in them.
    Files(Vec<Diagnostic>),
    /// The input uses a feature that the simulator does not support.
    Unsupported(Box<Diagnostic>),
    /// A server cannot be used.
    Environment(String),
    /// Writing a file failed.
    Io(String),
    /// A limit or an interrupt stopped the simulator. Names the limit and the statement.
    Incomplete(String),
    /// Rowlock has a bug. Holds the whole report.
    Internal(String),
    /// Standard output was closed by its reader. A callback that prints results returns this to
    /// stop the operation.
    BrokenPipe,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Usage(message)
            | Failure::Environment(message)
            | Failure::Io(message)
            | Failure::Internal(message) => f.write_str(message),
            Failure::Incomplete(limit) => write!(f, "incomplete: {limit}"),
            Failure::Files(problems) => write!(f, "{} errors in input files", problems.len()),
            Failure::Unsupported(problem) => f.write_str(&problem.title),
            Failure::BrokenPipe => f.write_str("standard output was closed"),
        }
    }
}

impl std::error::Error for Failure {}
