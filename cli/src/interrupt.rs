//! Ctrl-C handling for long searches. The first Ctrl-C stops the search, which reports its
//! progress; the second terminates the process.

use std::thread;

use rowlock::supervise;

/// The conventional exit code of a process terminated by Ctrl-C (128 + SIGINT).
const SIGINT_EXIT_CODE: i32 = 130;

/// Installs the Ctrl-C handler. Without it, Ctrl-C terminates the process as usual.
pub(crate) fn install_handler() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build();
    let Ok(runtime) = runtime else { return };
    thread::spawn(move || {
        runtime.block_on(async {
            if tokio::signal::ctrl_c().await.is_ok() {
                supervise::interrupt();
            }
            if tokio::signal::ctrl_c().await.is_ok() {
                supervise::kill_programs();
                std::process::exit(SIGINT_EXIT_CODE);
            }
        });
    });
}
