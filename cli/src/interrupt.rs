//! Ctrl-C handling for long searches. The first Ctrl-C stops the search, which reports its
//! progress; the second terminates the process.

use std::thread;

use rowlock_pipeline::supervise;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The conventional exit code of a process terminated by Ctrl-C (128 + SIGINT).
const SIGINT_EXIT_CODE: i32 = 130;

/// Installs the Ctrl-C handler. Without it, Ctrl-C terminates the process as usual.
pub(crate) fn install_handler() {
    on_signal(SignalKind::interrupt(), |mut signals| async move {
        signals.recv().await;
        supervise::interrupt();
        signals.recv().await;
        supervise::kill_programs();
        std::process::exit(SIGINT_EXIT_CODE);
    });
}

/// Makes SIGTERM stop the search, so that a CI job that runs out of time still gets a report.
///
/// Unlike a second Ctrl-C, a second SIGTERM is ignored. A signal to the process group can arrive twice:
/// once directly, and once from a launcher such as npx.
pub(crate) fn stop_on_termination() {
    on_signal(SignalKind::terminate(), |mut signals| async move {
        signals.recv().await;
        supervise::interrupt();
    });
}

/// Runs `react` on another thread. The handler is installed before this returns, because a background
/// job of a shell would ignore an earlier signal.
fn on_signal<F>(kind: SignalKind, react: impl FnOnce(Signal) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut builder = tokio::runtime::Builder::new_current_thread();
    if let Ok(runtime) = builder.enable_io().build()
        && let Ok(signals) = runtime.block_on(async { signal(kind) })
    {
        let reaction = react(signals);
        thread::spawn(move || runtime.block_on(reaction));
    }
}
