//! Exit codes of the command-line tool, and the errors that map to them.

use std::fmt;
use std::process::ExitCode;

use rowlock::report::Diagnostic;

/// The exit status of a command. The numeric codes are documented in `rowlock --help` and in
/// `docs/ci.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exit {
    /// Every expectation was met and every replay was confirmed.
    Passed = 0,
    /// A property was violated, another expectation was not met, or a replay diverged.
    Failed = 1,
    /// The command line or an input file is invalid.
    Usage = 2,
    /// The result is inconclusive: a limit was reached, or no two processes conflicted.
    Inconclusive = 3,
    /// A server could not be reached, started or used.
    Environment = 4,
    /// Rowlock itself failed.
    Internal = 5,
}

impl Exit {
    /// Combines two statuses by returning the more severe. Errors take precedence over any
    /// finding, and a violation takes precedence over an inconclusive result.
    pub(crate) fn combine(self, other: Exit) -> Exit {
        const BY_SEVERITY: [Exit; 6] = [
            Exit::Internal,
            Exit::Usage,
            Exit::Environment,
            Exit::Failed,
            Exit::Inconclusive,
            Exit::Passed,
        ];
        let most_severe = BY_SEVERITY.into_iter().find(|e| *e == self || *e == other);
        most_severe.unwrap_or(self)
    }

    /// Returns the process exit code.
    pub(crate) fn code(self) -> ExitCode {
        ExitCode::from(self.number())
    }

    /// Returns the numeric code, as shown in the summary.
    pub(crate) fn number(self) -> u8 {
        self as u8
    }
}

/// An error that prevents a command from completing.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command line is invalid.
    Usage(String),
    /// Input files are invalid. Holds every diagnostic found in them.
    Files(Vec<Diagnostic>),
    /// A server cannot be used.
    Environment(String),
    /// Writing a file failed.
    Io(String),
    /// A limit or Ctrl-C stopped the simulator. Names the limit and the statement.
    Incomplete(String),
    /// Rowlock has a bug. Holds the whole report.
    Internal(String),
    /// Standard output was closed by its reader. The command stops and exits successfully.
    BrokenPipe,
}

impl Failure {
    /// Returns the exit status for this error.
    pub(crate) fn exit(&self) -> Exit {
        match self {
            Failure::Usage(_) | Failure::Files(_) => Exit::Usage,
            Failure::Environment(_) | Failure::Io(_) => Exit::Environment,
            Failure::Incomplete(_) => Exit::Inconclusive,
            Failure::Internal(_) => Exit::Internal,
            Failure::BrokenPipe => Exit::Passed,
        }
    }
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
            Failure::BrokenPipe => f.write_str("standard output was closed"),
        }
    }
}

/// Converts an error from writing to standard output.
impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            Failure::BrokenPipe
        } else {
            Failure::Io(format!("standard output: {error}"))
        }
    }
}
