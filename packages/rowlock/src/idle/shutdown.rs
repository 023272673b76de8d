//! Turns `SIGTERM` into the idle signal. A test passes `db.idle()` to its worker where production
//! code passes a future for `SIGTERM`, so the fault `shutdown` must complete that future.

#![allow(unsafe_code)]

use std::ffi::{CString, c_int};
use std::os::unix::ffi::OsStringExt;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

static PIPE_PATH: OnceLock<CString> = OnceLock::new();
static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Returns whether this process has got `SIGTERM`.
pub(super) fn is_requested() -> bool {
    IS_REQUESTED.load(Ordering::SeqCst)
}

/// Installs the handler for `SIGTERM`, unless the process has one already or is not a client.
pub(super) fn catch_sigterm() {
    let path =
        std::env::var_os(super::PATH_VARIABLE).and_then(|path| CString::new(path.into_vec()).ok());
    if path.is_none_or(|path| PIPE_PATH.set(path).is_err()) {
        return;
    }
    // SAFETY: Zeros are a valid `sigaction`, and the handler makes only async-signal-safe calls.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGTERM, ptr::null(), &raw mut action);
        if action.sa_sigaction == libc::SIG_DFL {
            action.sa_sigaction = (write_to_pipe as *const ()).expose_provenance();
            action.sa_flags = libc::SA_RESTART;
            libc::sigaction(libc::SIGTERM, &raw const action, ptr::null_mut());
        }
    }
}

extern "C" fn write_to_pipe(_: c_int) {
    IS_REQUESTED.store(true, Ordering::SeqCst);
    if let Some(path) = PIPE_PATH.get() {
        // SAFETY: The path ends with a zero byte, and the buffer has one byte.
        unsafe {
            // The descriptor stays open in both directions, so the pipe keeps the byte for later readers.
            let pipe = libc::open(path.as_ptr(), libc::O_RDWR | libc::O_CLOEXEC);
            libc::write(pipe, c"\n".as_ptr().cast(), 1);
        }
    }
}
