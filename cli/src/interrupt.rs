//! Ctrl-C handling for long searches. The first Ctrl-C stops the search, which reports its
//! progress; the second terminates the process.

use std::thread;

use rowlock::supervise;
use tokio::signal::unix::{SignalKind, signal};

/// The conventional exit code of a process terminated by Ctrl-C (128 + SIGINT).
const SIGINT_EXIT_CODE: i32 = 130;

/// Installs the Ctrl-C handler. Without it, Ctrl-C terminates the process as usual.
pub(crate) fn install_handler() {
    in_background(async {
        if tokio::signal::ctrl_c().await.is_ok() {
            supervise::interrupt();
        }
        if tokio::signal::ctrl_c().await.is_ok() {
            supervise::kill_programs();
            std::process::exit(SIGINT_EXIT_CODE);
        }
    });
}

/// Makes SIGTERM stop the search, so that a CI job that runs out of time still gets a report.
///
/// Unlike a second Ctrl-C, a second SIGTERM is ignored. A signal to the process group can arrive twice:
/// once directly, and once from a launcher such as npx.
pub(crate) fn stop_on_termination() {
    in_background(async {
        if let Ok(mut signals) = signal(SignalKind::terminate()) {
            signals.recv().await;
            supervise::interrupt();
        }
    });
}

fn in_background(work: impl Future<Output = ()> + Send + 'static) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    if let Ok(runtime) = builder.enable_io().build() {
        thread::spawn(move || runtime.block_on(work));
    }
}
