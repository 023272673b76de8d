//! Runs work on the simulator so that it ends at a limit or on an interrupt, and so that a panic
//! affects nothing else.
//!
//! This crate installs no signal handler. The application must call [`interrupt()`] from its own
//! handler.

use std::fmt::Display;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_engine::interrupt::{self, WatchGuard, Watcher};
use rowlock_engine::{limits, panics};

use crate::Limits;
use crate::run::Failure;

/// The time between two measurements of memory during [`load`].
const LOAD_SAMPLE_INTERVAL: Duration = Duration::from_millis(4);

/// The stack of the thread that [`load`] starts, in bytes. This is the usual size for a main thread.
const LOAD_STACK_BYTES: usize = 8 << 20;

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

/// Runs `body`, which reads and parses input files, within the memory limit of `limits`.
///
/// The parsers of libraries cannot be interrupted, so `body` runs on another thread, which is abandoned
/// at the limit. The application must then report the failure and exit.
///
/// # Errors
/// Fails with the error of `body`, with [`Failure::Incomplete`] at the limit, and with
/// [`Failure::Internal`] if `body` panics.
pub fn load<T: Send + 'static>(
    limits: &Limits,
    body: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let reached_limit = limits::watch_process(limits);
    let (sender, receiver) = mpsc::channel();
    let loader = thread::Builder::new().stack_size(LOAD_STACK_BYTES);
    let loader = loader.spawn(move || {
        let _ = sender.send(catch(body).flatten());
    });
    let loader =
        loader.map_err(|error| Failure::Environment(format!("cannot start a thread: {error}")))?;
    loop {
        match receiver.recv_timeout(LOAD_SAMPLE_INTERVAL) {
            Ok(result) => {
                let _ = loader.join();
                return result;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(error) => return Err(internal_error(&error)),
        }
        if let Some(limit) = reached_limit() {
            return Err(Failure::Incomplete(format!(
                "{limit}, in loading the input files; make them smaller, or raise --max-memory"
            )));
        }
    }
}

/// Measures the time that all the searches or replays of a command have used of their common time limit.
/// It starts when the first of them asks for its time, and its clones share that start.
#[derive(Clone, Debug, Default)]
pub struct Stopwatch(Arc<OnceLock<Instant>>);

impl Stopwatch {
    /// Returns the time since the start. The first call starts the stopwatch.
    pub(crate) fn elapsed(&self) -> Duration {
        let now = limits::now();
        now.saturating_duration_since(*self.0.get_or_init(|| now))
    }

    /// Returns `total` with only the time that remains. That is at least 1 ms, since 0 means no limit.
    pub(crate) fn remaining(&self, total: &Limits) -> Limits {
        let time_ms = match total.time_ms {
            0 => 0,
            all_ms => all_ms
                .saturating_sub(self.elapsed().as_millis() as u64)
                .max(1),
        };
        Limits { time_ms, ..*total }
    }

    /// Returns whether the time limit of `total` has been reached. This does not start the stopwatch.
    fn has_reached(&self, total: &Limits) -> bool {
        let limit = Duration::from_millis(total.time_ms);
        !limit.is_zero() && self.0.get().is_some() && self.elapsed() >= limit
    }

    /// Returns why no further search or replay may start, in words for the user: after an interrupt,
    /// or once the time limit of `total` has been reached.
    pub(crate) fn stop_reason(&self, total: &Limits) -> Option<&'static str> {
        if is_interrupted() {
            return Some("interrupted");
        }
        self.has_reached(total).then_some("--max-time was reached")
    }

    /// Like [`run`], within the time that remains of `total`.
    ///
    /// # Errors
    /// Also fails with [`Failure::Incomplete`], without calling `body`, if no time remains.
    pub fn run<T>(&self, total: &Limits, body: impl FnOnce() -> T) -> Result<T, Failure> {
        if self.has_reached(total) {
            let limit = Duration::from_millis(total.time_ms);
            return Err(Failure::Incomplete(format!("time limit of {limit:?}")));
        }
        run(&self.remaining(total), body)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_work_gets_only_the_remaining_time() {
        let left_ms = |stopwatch: &Stopwatch, time_ms| {
            stopwatch
                .remaining(&Limits {
                    time_ms,
                    ..Limits::default()
                })
                .time_ms
        };
        assert_eq!(left_ms(&Stopwatch::default(), 5_000), 5_000);
        let start = limits::now().checked_sub(Duration::from_secs(2)).unwrap();
        let used = Stopwatch(Arc::new(start.into()));
        assert!(left_ms(&used, 5_000) <= 3_000);
        assert_eq!(left_ms(&used, 1_000), 1);
        assert_eq!(left_ms(&used, 0), 0);
    }
}
