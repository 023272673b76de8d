//! Runs work on the simulator so that it ends at a limit or on an interrupt, and so that a panic
//! affects nothing else.
//!
//! This crate installs no signal handler. The application must call [`interrupt()`] from its own
//! handler.

use std::fmt::Display;
use std::rc::Rc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use rowlock_engine::interrupt::{self, WatchGuard, Watcher};
use rowlock_engine::{limits, panics};

use crate::Limits;
use crate::run::Failure;

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);
static REPRODUCER: OnceLock<String> = OnceLock::new();

/// Stops the checks and replays of this process, which then report what they have found so far.
/// This cannot be undone.
pub fn interrupt() {
    IS_INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Returns whether [`interrupt()`] has been called.
pub fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

/// Kills the external programs that this process has started. Call this before exiting in the
/// middle of a check.
pub fn kill_programs() {
    rowlock_program::kill_all();
}

/// Sets the command line that the reports of internal errors end with. Only the first call has an
/// effect.
pub fn set_reproducer(command: String) {
    let _ = REPRODUCER.set(command);
}

struct CtrlC;

impl Watcher for CtrlC {
    fn poll(&self, additional_bytes: usize) -> Option<String> {
        // The tests need to inject a panic in the middle of a statement. Release builds ignore the
        // variable.
        let is_injected = cfg!(debug_assertions)
            && additional_bytes >= 1 << 20
            && std::env::var_os("ROWLOCK_TEST_PANIC").is_some();
        assert!(!is_injected, "injected by a test");
        is_interrupted().then(|| "interrupted".to_owned())
    }
}

/// Makes Ctrl-C interrupt the statements of this thread, until the guard is dropped.
pub fn watch_ctrl_c() -> WatchGuard {
    interrupt::watch(Rc::new(CtrlC))
}

/// Runs `body` within `limits`.
///
/// # Errors
/// Fails with [`Failure::Incomplete`] if `body` was interrupted, whatever it returned, and with
/// [`Failure::Internal`] if it panicked.
pub fn run<T>(limits: &Limits, body: impl FnOnce() -> T) -> Result<T, Failure> {
    let _ctrl_c = watch_ctrl_c();
    let _limits = limits::enforce(limits);
    let result = catch(body)?;
    check().map(|()| result)
}

/// Checks for an interrupt. The body of [`run`] calls this before it prints or saves a result.
///
/// # Errors
/// Fails with [`Failure::Incomplete`] if this thread has been interrupted.
pub fn check() -> Result<(), Failure> {
    interrupt::description().map_or(Ok(()), |limit| Err(Failure::Incomplete(limit)))
}

/// Runs `body`.
///
/// # Errors
/// Fails with [`Failure::Internal`] if it panics.
pub fn catch<T>(body: impl FnOnce() -> T) -> Result<T, Failure> {
    panics::catch(body).map_err(|panic| internal_error(&panic))
}

/// Returns the error for a bug in Rowlock.
pub fn internal_error(cause: &dyn Display) -> Failure {
    Failure::Internal(format!("internal error: {cause}\n{}", reproducer()))
}

/// Returns the lines that end the report of an internal error.
pub fn reproducer() -> String {
    let command = REPRODUCER
        .get()
        .map(|line| format!("\nto reproduce: {line}"));
    format!(
        "this is a bug in Rowlock {}; please report it, with the input files{}",
        env!("CARGO_PKG_VERSION"),
        command.unwrap_or_default()
    )
}
