//! What a process tells whoever started it.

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
    /// What it means.
    pub kind: AnswerKind,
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
        let shows_error =
            || STACK_TRACE.is_match(output) || errors.iter().any(|error| output.contains(&**error));
        Answer {
            request: None,
            text: status.map_or_else(Arc::from, |code| format!("exit status {code}").into()),
            kind: match status {
                Ok(0) => AnswerKind::Accepted,
                Ok(1..126) if !shows_error() => AnswerKind::Refused,
                _ => AnswerKind::Unhandled,
            },
        }
    }

    /// Returns the answer that an HTTP response gives.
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
            kind: match response.status {
                Ok(..400) => AnswerKind::Accepted,
                Ok(400..500) => AnswerKind::Refused,
                _ => AnswerKind::Unhandled,
            },
        }
    }
}
