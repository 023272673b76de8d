//! Exit codes of the command-line tool, and the errors that map to them.

use std::process::ExitCode;

use rowlock_pipeline::run::Failure;

/// The exit status of a command. The numeric codes are documented in `rowlock --help` and in
/// `docs/reference/results.md`.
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
    /// A run differs from the serial ones, and is for the author to review.
    Review = 6,
}

impl Exit {
    /// Combines two statuses by returning the more severe. Errors take precedence over any
    /// finding, a violation over a review, and a review over an inconclusive result.
    pub(crate) fn combine(self, other: Exit) -> Exit {
        const BY_SEVERITY: [Exit; 7] = [
            Exit::Internal,
            Exit::Usage,
            Exit::Environment,
            Exit::Failed,
            Exit::Review,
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

impl From<&Failure> for Exit {
    fn from(failure: &Failure) -> Exit {
        match failure {
            Failure::Usage(_) | Failure::Files(_) => Exit::Usage,
            Failure::Environment(_) | Failure::Io(_) => Exit::Environment,
            Failure::Incomplete(_) | Failure::Unsupported(_) => Exit::Inconclusive,
            Failure::Internal(_) => Exit::Internal,
            Failure::BrokenPipe => Exit::Passed,
        }
    }
}
