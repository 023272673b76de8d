//! What a process tells whoever started it.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use regex::Regex;
use rowlock_model::http::Response;

use crate::lines::looks_generated;

/// The exit status of a process, or the status and the redirect path of an HTTP response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The title of the HTTP request, if this is a response.
    pub request: Option<Arc<str>>,
    /// The answer, such as `exit status 3` or `302 /orders/*`.
    pub text: Arc<str>,
    /// The status of an HTTP response.
    pub http_status: Option<u16>,
    /// What it means.
    pub kind: AnswerKind,
    /// The body of the response, or the standard output of the process.
    pub content: Arc<str>,
    /// The types of the exceptions whose stack traces a failed process has printed.
    pub(crate) exceptions: BTreeSet<Arc<str>>,
    /// Whether the program itself has chosen the exit status, whatever errors it has printed.
    pub(crate) is_deliberate: bool,
}

/// The meaning of an [`Answer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AnswerKind {
    /// The exit status is 0, or the HTTP status is below 400.
    Accepted,
    /// The process chose another status.
    Refused,
    /// The process ended because of an error that it did not handle.
    Unhandled,
}

const SERVICE_UNAVAILABLE: u16 = 503;

/// The start of a stack trace in Python, Node.js or Java, Ruby, PHP, Go and Rust. Their runtimes
/// exit with a status that a program can also choose.
static STACK_TRACE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?xm-u)
        Traceback\ \(most\ recent\ call\ last\)
        | ^\s+at\ [[:print:]]*:\d+(:\d+)?\)?(\ \{)?\r?$
        | :\d+:in\ [`']
        | Fatal\ error:\s
        | ^goroutine\ \d+\ \[
        | \ panicked\ at\x20";
    Regex::new(pattern).expect("the pattern is valid")
});

/// The type of an exception in a stack trace of Python, Node.js or Java, Ruby, and PHP.
static EXCEPTION: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?xm)
        ^\ \ File\ ".*\n (?:\ .*\n)* ([\w.<>]+) (?::|\r?$)
        | ^(?:Exception\ in\ thread\ ".*"\ )? ([\w.$]+) (?:[:\ ].*)?\n\s+at\x20
        | :\d+:in\ .*\(([\w:]+)\)\r?$
        | (?:Uncaught|^Next)\ ([\w\\]+)"#;
    Regex::new(pattern).expect("the pattern is valid")
});

fn exceptions(output: &str) -> BTreeSet<Arc<str>> {
    let name = |found: regex::Captures<'_>| Some(found.iter().flatten().nth(1)?.as_str().into());
    EXCEPTION.captures_iter(output).filter_map(name).collect()
}

impl Answer {
    /// Returns the answer of a process that has succeeded.
    pub fn success() -> Answer {
        Answer::of_exit(Ok(0), "", &[])
    }

    /// Returns the answer of a program that has ended with an exit status, or without one for the
    /// given reason. `output` is everything that it printed, and `errors` are the messages of the
    /// errors that the database sent it. It has not handled an error if it printed a stack trace or
    /// one of those messages, or has a status that a shell reserves (126 and above).
    pub fn of_exit(status: Result<i32, &str>, output: &str, errors: &[Arc<str>]) -> Answer {
        let has_trace = status != Ok(0) && STACK_TRACE.is_match(output);
        let shows_error = || has_trace || errors.iter().any(|error| output.contains(&**error));
        let (kind, exceptions) = match status {
            Ok(0) => (AnswerKind::Accepted, BTreeSet::new()),
            Ok(1..126) if !shows_error() => (AnswerKind::Refused, BTreeSet::new()),
            _ => (AnswerKind::Unhandled, exceptions(output)),
        };
        Answer {
            request: None,
            http_status: None,
            text: status.map_or_else(Arc::from, |code| format!("exit status {code}").into()),
            kind,
            content: Arc::default(),
            exceptions,
            is_deliberate: match status {
                // After an uncaught exception, most runtimes exit with 1, Go with 2 and Rust with 101.
                Ok(1 | 2 | 101) => !has_trace,
                status => matches!(status, Ok(0..126)),
            },
        }
    }

    /// Adds everything that the process has printed to standard output.
    #[must_use]
    pub fn with_output(self, stdout: &str) -> Answer {
        Answer {
            content: stdout.into(),
            ..self
        }
    }

    /// Returns the answer that an HTTP response gives.
    ///
    /// A missing response and a status of 500 or above are unhandled errors. Status 503 is a refusal,
    /// because it asks the client to try again (RFC 9110, section 15.6.4).
    pub fn of_response(response: &Response) -> Answer {
        let mut text = match &response.status {
            Ok(status) => status.to_string(),
            Err(reason) => reason.clone(),
        };
        if let Some(path) = &response.location {
            let is_key = |segment: &str| {
                segment.contains(|c: char| c.is_ascii_digit())
                    || (looks_generated(segment) && !segment.contains(['-', '_']))
            };
            let masked = path.split('/').map(|s| if is_key(s) { "*" } else { s });
            text += &format!(" {}", masked.collect::<Vec<_>>().join("/"));
        }
        Answer {
            request: Some(Arc::clone(&response.request)),
            text: text.into(),
            http_status: response.status.as_ref().ok().copied(),
            kind: match response.status {
                Ok(..400) => AnswerKind::Accepted,
                Ok(400..500 | SERVICE_UNAVAILABLE) => AnswerKind::Refused,
                _ => AnswerKind::Unhandled,
            },
            content: Arc::clone(&response.content),
            exceptions: BTreeSet::new(),
            is_deliberate: false,
        }
    }

    /// Returns whether a process that always gives such answers is a mistake in the setup. A server
    /// that refuses every request is not, because it has a verdict of its own.
    pub fn is_failure(&self) -> bool {
        match self.kind {
            AnswerKind::Accepted => false,
            AnswerKind::Refused => self.request.is_none(),
            AnswerKind::Unhandled => true,
        }
    }

    /// Returns whether this unhandled error is no worse than the answer of a serial run. One
    /// exception in common is enough, because a program may raise it because of another one.
    pub(crate) fn is_like(&self, serial: &Answer) -> bool {
        (&self.request, &self.text) == (&serial.request, &serial.text)
            && match serial.kind {
                // The program has logged the error, and then refused as it does in turn.
                AnswerKind::Accepted | AnswerKind::Refused => self.is_deliberate,
                AnswerKind::Unhandled => {
                    self.exceptions == serial.exceptions
                        || !self.exceptions.is_disjoint(&serial.exceptions)
                }
            }
    }
}
