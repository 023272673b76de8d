//! The *answer* of a process or a request, which is the result that its caller sees: an exit status
//! with the standard output, or an HTTP response.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, LazyLock};

use regex::Regex;
use rowlock_model::http::{Response, is_call};
use rowlock_model::{DbError, ErrorClass};

use crate::lines::looks_generated;
use crate::varying::VARIES;

/// The exit status and the standard output of a process, or an HTTP response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The title of the HTTP request, if this is a response.
    pub request: Option<Arc<str>>,
    /// A summary without generated values, such as `exit status 3` or `302 /orders/*`.
    pub text: Arc<str>,
    /// The status of an HTTP response.
    pub http_status: Option<u16>,
    /// Whether the answer is a success, a deliberate failure or an unhandled error.
    pub kind: AnswerKind,
    /// Whether a failure is acceptable here, for example because Rowlock itself has dropped the
    /// process's connection. If the run does not pass with this answer, it is judged again without
    /// it, as if the process had crashed before answering.
    pub is_excused: bool,
    /// Whether this is the end of a process that consists of SQL steps in a scenario file. Such a
    /// script has no exit status and no output, so it cannot report that it has skipped its work.
    pub(crate) is_mute: bool,
    /// The class and the code of the error that has stopped a script.
    pub(crate) stop: Option<(ErrorClass, Arc<str>)>,
    /// The path and the query to which a response redirects.
    pub(crate) location: Option<Content>,
    /// The body of a response, or the standard output of a process.
    pub(crate) content: Content,
    /// The types of the exceptions whose stack traces a failed process has printed.
    pub(crate) exceptions: BTreeSet<Arc<str>>,
    /// Whether the process has printed a stack trace.
    pub(crate) has_trace: bool,
}

/// Text that may contain secrets. Its `Debug` form shows only its length.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Content(pub(crate) Arc<str>);

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{} bytes>", self.0.len())
    }
}

/// Whether an [`Answer`] (an HTTP response or the exit of a process) is a success, a deliberate
/// failure or an unhandled error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AnswerKind {
    /// The exit status is 0, or the HTTP status is below 400.
    Accepted,
    /// The program has reported a failure on purpose: with an HTTP status from 400 to 499 or 503,
    /// or with a nonzero exit status that [`Answer::of_exit`] does not attribute to an unhandled
    /// error.
    Refused,
    /// The process ended because of an error that it did not handle.
    Unhandled,
}

const SERVICE_UNAVAILABLE: u16 = 503;

/// The statuses that ask the client to try again: Conflict, Precondition Failed and Service Unavailable
/// (RFC 9110, sections 15.5.10, 15.5.13 and 15.6.4), Locked (RFC 4918, section 11.3), and Too Many
/// Requests (RFC 6585, section 4).
const RETRY_STATUSES: [u16; 5] = [409, 412, 423, 429, SERVICE_UNAVAILABLE];

/// The pseudo HTTP statuses with which a scan encodes that a function which a test [calls
/// directly](is_call) has returned `False` or `None`.
const NEGATIVE_CALL_STATUSES: [u16; 2] = [202, 203];

/// The pseudo HTTP status with which a scan encodes that it could not make a [direct
/// call](is_call), because the row of an argument no longer exists.
const UNSTARTED_CALL_STATUS: u16 = 404;

/// The pseudo HTTP status of a [direct call](is_call) that has returned `True`.
const TRUE_CALL_STATUS: u16 = 201;

/// Matches the start of a stack trace in Python, Node.js or Java, Ruby, PHP, Go and Rust. The exit
/// status alone does not reveal an uncaught exception, because these runtimes then exit with a
/// status, such as 1, that a program can also choose on purpose.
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

/// Replaces the segments of a path that may be keys or tokens by `*`.
pub(crate) fn route(path: &str) -> String {
    let is_key = |segment: &str| {
        segment.contains(|c: char| c.is_ascii_digit())
            || segment.contains(VARIES)
            || (looks_generated(segment) && !segment.contains(['-', '_']))
    };
    let masked = path.split('/').map(|s| if is_key(s) { "*" } else { s });
    Vec::from_iter(masked).join("/")
}

/// Returns the [summary](Answer::text) for a script that has not handled the error with this code.
pub(crate) fn error_text(code: &str) -> Arc<str> {
    format!("error {code}").into()
}

impl Answer {
    /// Returns the answer of a process that has succeeded.
    pub fn success() -> Answer {
        Answer::of_exit(Ok(0), "", &[])
    }

    /// Returns the successful answer of a process that consists of SQL steps in a scenario file. It
    /// is marked `is_mute`, because such a script has no exit status or output of its own.
    pub fn of_script() -> Answer {
        Answer {
            is_mute: true,
            ..Answer::success()
        }
    }

    /// Returns the answer of a scenario's SQL script that has stopped because one of its steps got
    /// `error` and did not handle it.
    ///
    /// Most errors, such as invalid SQL or a deadlock, count as an unhandled
    /// [failure](Self::is_failure). A constraint violation, a serialization failure or a lock
    /// timeout does not, because that is how the database normally rejects one of two competing
    /// transactions. Neither does a lost connection, which is a fault that Rowlock injects and
    /// judges separately. If a migration is involved, the judge may later turn a constraint
    /// violation or a serialization failure into a failure after all.
    pub fn of_stopped_script(error: &DbError) -> Answer {
        use ErrorClass::{Cancelled, Deadlock, Invalid, Other};
        let mut answer = Answer {
            stop: Some((error.class, Arc::clone(&error.code))),
            ..Answer::of_script()
        };
        if matches!(error.class, Cancelled | Deadlock | Invalid | Other) {
            answer.fail_with(&error.code);
        }
        answer
    }

    /// Returns the code of the constraint error that has stopped a script, if one has.
    pub(crate) fn violation(&self) -> Option<&str> {
        let (class, code) = self.stop.as_ref()?;
        matches!(class, ErrorClass::Constraint | ErrorClass::Unique).then_some(code)
    }

    /// Turns this answer into an unhandled database error with this code, such as `23505`.
    pub(crate) fn fail_with(&mut self, code: &str) {
        self.text = error_text(code);
        self.kind = AnswerKind::Unhandled;
    }

    /// Returns the answer of a program that has ended. `status` is its exit status, or the reason
    /// why it has none, such as a signal. `log` is everything that it printed, and `errors` are the
    /// messages of the errors that the database sent it.
    ///
    /// The answer is [unhandled](AnswerKind::Unhandled) in two cases. Either a signal has ended the
    /// program, or its exit status is one that runtimes use after an uncaught exception (1 to 3, or
    /// above 100) and `log` contains a stack trace or one of `errors`. Any other nonzero status
    /// counts as a deliberate failure.
    pub fn of_exit(status: Result<i32, &str>, log: &str, errors: &[Arc<str>]) -> Answer {
        let has_trace = status != Ok(0) && STACK_TRACE.is_match(log);
        let shows_error = || has_trace || errors.iter().any(|error| log.contains(&**error));
        let kind = match status {
            Ok(0) => AnswerKind::Accepted,
            // A shell reports a signal as 128 plus its number.
            Err(_) | Ok(129..160) => AnswerKind::Unhandled,
            Ok(1..=3 | 101..) if shows_error() => AnswerKind::Unhandled,
            Ok(_) => AnswerKind::Refused,
        };
        Answer {
            request: None,
            http_status: None,
            text: status.map_or_else(Arc::from, |code| format!("exit status {code}").into()),
            kind,
            is_excused: false,
            is_mute: false,
            stop: None,
            location: None,
            content: Content::default(),
            exceptions: match kind {
                AnswerKind::Unhandled => exceptions(log),
                AnswerKind::Accepted | AnswerKind::Refused => BTreeSet::new(),
            },
            has_trace: has_trace && kind == AnswerKind::Unhandled,
        }
    }

    /// Adds everything that the process has printed on its standard output.
    #[must_use]
    pub fn with_output(mut self, output: &str) -> Answer {
        self.content = Content(output.into());
        self
    }

    /// Returns the answer that an HTTP response gives. A missing response is an unhandled error, and so
    /// is a status of 500 or above, except 503.
    pub fn of_response(response: &Response) -> Answer {
        let mut text = match &response.status {
            Ok(status) => status.to_string(),
            Err(reason) => reason.clone(),
        };
        if let Some(location) = &response.location {
            let path = location.split('?').next().unwrap_or_default();
            text += &format!(" {}", route(path));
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
            is_excused: false,
            is_mute: false,
            stop: None,
            location: response.location.as_deref().map(|l| Content(l.into())),
            content: Content(Arc::clone(&response.content)),
            exceptions: BTreeSet::new(),
            has_trace: false,
        }
    }

    /// Returns whether this answer counts as a failure in the check for a broken setup. If a
    /// process fails in every serial run, the user is told to fix the setup or the program, and no
    /// race is looked for.
    ///
    /// An unhandled error counts, and so does any nonzero exit status. An HTTP response with a 4xx
    /// status or 503 does not, because a server that rejects every request is reported separately.
    pub fn is_failure(&self) -> bool {
        match self.kind {
            AnswerKind::Accepted => false,
            AnswerKind::Refused => self.request.is_none(),
            AnswerKind::Unhandled => true,
        }
    }

    /// Returns whether this is an HTTP response whose status asks the client to try again, such as
    /// 409.
    pub(crate) fn asks_for_retry(&self) -> bool {
        self.http_status
            .is_some_and(|status| RETRY_STATUSES.contains(&status))
    }

    /// Returns whether the answer tells the caller that the work was not done. That is an HTTP
    /// error status or a nonzero exit status. For a function that a test [calls directly](is_call),
    /// it is an exception, or the return value `False` or `None`.
    pub(crate) fn reports_failure(&self) -> bool {
        let is_negative = |status| NEGATIVE_CALL_STATUSES.contains(&status);
        let is_of_call = self.request.as_deref().is_some_and(is_call);
        self.kind != AnswerKind::Accepted
            || (is_of_call && self.http_status.is_some_and(is_negative))
    }

    /// Returns whether this is the answer of a [direct call](is_call) that has returned `True`.
    pub(crate) fn is_true(&self) -> bool {
        self.request.as_deref().is_some_and(is_call) && self.http_status == Some(TRUE_CALL_STATUS)
    }

    /// Returns whether a scan has given this answer in place of a function that it could not
    /// [call](is_call), because it could not load the arguments.
    pub(crate) fn is_of_unstarted_call(&self) -> bool {
        self.request.as_deref().is_some_and(is_call)
            && self.http_status == Some(UNSTARTED_CALL_STATUS)
    }

    /// Returns whether this is a successful response to an HTTP `DELETE` request.
    pub(crate) fn is_deletion(&self) -> bool {
        let method = self.request.as_ref().and_then(|t| t.split(' ').next());
        self.kind == AnswerKind::Accepted && method == Some("DELETE")
    }

    /// Returns whether this unhandled error is the same failure as `serial`, the answer of a run
    /// without concurrency. If so, no race has caused it.
    ///
    /// The statuses must be equal. If both programs have printed stack traces, one exception type
    /// in common is enough, because a trace may also list the exceptions that led to the final one.
    pub(crate) fn is_like(&self, serial: &Answer) -> bool {
        self.text == serial.text
            && match serial.kind {
                // Without a stack trace, the program has only logged the database's error message,
                // and has then exited with the same status as in the serial run.
                AnswerKind::Accepted | AnswerKind::Refused => !self.has_trace,
                AnswerKind::Unhandled => {
                    self.exceptions == serial.exceptions
                        || !self.exceptions.is_disjoint(&serial.exceptions)
                }
            }
    }
}
