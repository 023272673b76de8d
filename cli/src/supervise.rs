//! Runs work on the simulator so that it ends at a limit or on Ctrl-C, and so that a panic affects
//! nothing else.

use std::fmt::Display;
use std::rc::Rc;

use rowlock::Limits;
use rowlock::internals::engine::interrupt::{self, WatchGuard, Watcher};
use rowlock::internals::engine::{limits, panics};
use rowlock::report::{Case as ReportCase, json};

use crate::args::Format;
use crate::command::init::shell_word;
use crate::exit::{Exit, Failure};
use crate::output::Output;

struct CtrlC;

impl Watcher for CtrlC {
    fn poll(&self, additional_bytes: usize) -> Option<String> {
        // The tests need a panic in the middle of a statement. Release builds have no such switch.
        let is_injected = cfg!(debug_assertions)
            && additional_bytes >= 1 << 20
            && std::env::var_os("ROWLOCK_TEST_PANIC").is_some();
        assert!(!is_injected, "injected by a test");
        crate::interrupt::is_requested().then(|| "interrupted".to_owned())
    }
}

/// Makes Ctrl-C interrupt the statements of this thread, until the guard is dropped.
pub(crate) fn watch_ctrl_c() -> WatchGuard {
    interrupt::watch(Rc::new(CtrlC))
}

/// Runs `body` within `limits`.
///
/// # Errors
/// Fails with [`Failure::Incomplete`] if `body` was interrupted, whatever it returned, and with
/// [`Failure::Internal`] if it panicked.
pub(crate) fn run<T>(limits: &Limits, body: impl FnOnce() -> T) -> Result<T, Failure> {
    let _ctrl_c = watch_ctrl_c();
    let _limits = limits::enforce(limits);
    let result = catch(body)?;
    check().map(|()| result)
}

/// Fails with [`Failure::Incomplete`] if this thread has been interrupted. The body of [`run`] calls
/// this before it prints or saves a result.
pub(crate) fn check() -> Result<(), Failure> {
    interrupt::description().map_or(Ok(()), |limit| Err(Failure::Incomplete(limit)))
}

/// Runs `body`.
///
/// # Errors
/// Fails with [`Failure::Internal`] if it panics.
pub(crate) fn catch<T>(body: impl FnOnce() -> T) -> Result<T, Failure> {
    panics::catch(body).map_err(|panic| internal_error(&panic))
}

/// Returns the error for a bug in Rowlock.
pub(crate) fn internal_error(cause: &dyn Display) -> Failure {
    Failure::Internal(format!("internal error: {cause}\n{}", reproducer()))
}

/// Returns the lines that end the report of an internal error.
pub(crate) fn reproducer() -> String {
    let arguments = std::env::args_os().skip(1);
    let words: Vec<_> = arguments
        .map(|word| shell_word(&word.to_string_lossy()))
        .collect();
    format!(
        "this is a bug in Rowlock {}; please report it, with the input files\n\
         to reproduce: rowlock {}",
        env!("CARGO_PKG_VERSION"),
        words.join(" ")
    )
}

/// Reports that the work on `name` was stopped or failed, and returns the exit status for it.
pub(crate) fn report(
    failure: &Failure,
    name: &str,
    case: Option<&ReportCase>,
    format: Format,
    output: &Output,
) -> Result<Exit, Failure> {
    let message = format!("{name}: {failure}");
    output.error_line(&message);
    if format == Format::Json {
        let is_internal = failure.exit() == Exit::Internal;
        output.json(&json::stopped(case, is_internal, &message))?;
    }
    Ok(failure.exit())
}
