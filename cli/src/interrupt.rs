//! Ctrl-C in a long search. The first one ends the search, which then says how far it was; the
//! second one ends the program.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// What a shell reports of a program that Ctrl-C ended.
const SIGINT_EXIT_CODE: i32 = 130;

static REQUESTED: AtomicBool = AtomicBool::new(false);

/// Listens from now on. Without a listener Ctrl-C ends the program, as ever.
pub(crate) fn install_handler() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build();
    let Ok(runtime) = runtime else { return };
    thread::spawn(move || {
        runtime.block_on(async {
            if tokio::signal::ctrl_c().await.is_ok() {
                REQUESTED.store(true, Ordering::Relaxed);
            }
            if tokio::signal::ctrl_c().await.is_ok() {
                std::process::exit(SIGINT_EXIT_CODE);
            }
        });
    });
}

/// Whether somebody asked for the end.
pub(crate) fn is_requested() -> bool {
    REQUESTED.load(Ordering::Relaxed)
}
