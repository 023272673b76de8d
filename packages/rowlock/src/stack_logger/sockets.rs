//! Logs each write to the database.

use std::ffi::{c_int, c_void};
use std::mem::ManuallyDrop;
use std::net::TcpStream;
use std::os::fd::FromRawFd;
use std::{ptr, slice};

use serde_json::json;

use super::{LOGGER, memory, wakers};

/// Replaces the pointers to `send`, `sendmsg`, `write` and `writev` in the data of the executable and its
/// shared libraries. The dynamic linker has put them there, and all calls go through them.
pub(super) fn redirect() {
    let replacements = [
        (c"send", send as *const c_void),
        (c"sendmsg", sendmsg as *const c_void),
        // MySQL's C library uses `send` at first, but once TLS is set up, OpenSSL uses `write`.
        // Without this entry, each statement would be attributed to the line that opened the
        // connection.
        (c"write", write as *const c_void),
        (c"writev", writev as *const c_void),
    ];
    let replacements = replacements.map(|(name, new)| {
        // SAFETY: The name is a C string.
        let old = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
        (old.addr(), new.expose_provenance())
    });
    const WORD: usize = size_of::<usize>();
    let segments = memory::data_segments();
    for segment in segments.iter().filter(|segment| segment.was_writable) {
        let data = &segment.addresses;
        for address in (data.start.next_multiple_of(WORD)..data.end - data.end % WORD).step_by(WORD)
        {
            // SAFETY: The word is aligned and mapped, and there is no other thread.
            let value = unsafe { ptr::with_exposed_provenance::<usize>(address).read_volatile() };
            for (old, new) in &replacements {
                if value == *old && value != 0 && memory::unprotect(address) {
                    // SAFETY: Each replacement makes the same system call as its original.
                    unsafe { memory::replace(address, *new) };
                }
            }
        }
    }
}

/// Logs a write to a file descriptor, if that is a connection to the database.
fn log_send(descriptor: c_int, bytes: &[u8]) {
    let Some(logger) = LOGGER.get().filter(|_| descriptor >= 0) else {
        return;
    };
    // SAFETY: The descriptor is never closed here. If it is not a TCP socket, the calls below fail.
    let socket = ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(descriptor) });
    if let (Ok(own), Ok(peer)) = (socket.local_addr(), socket.peer_addr())
        && peer.port() == logger.port
    {
        let backtrace = logger.log(json!({ "send": { "port": own.port(), "bytes": bytes } }));
        // The first write of tokio-postgres is part of the handshake, so the wakers are replaced
        // before the connection has a task or a request.
        if backtrace.contains("tokio_postgres") || backtrace.contains("tokio-postgres") {
            wakers::redirect();
        }
    }
}

unsafe extern "C" fn send(
    descriptor: c_int,
    bytes: *const u8,
    length: usize,
    flags: c_int,
) -> isize {
    // SAFETY: The caller keeps the contract of `send`.
    unsafe {
        if length > 0 {
            log_send(descriptor, slice::from_raw_parts(bytes, length));
        }
        let no_address = ptr::null();
        libc::sendto(descriptor, bytes.cast(), length, flags, no_address, 0)
    }
}

unsafe extern "C" fn sendmsg(descriptor: c_int, message: *const c_void, flags: c_int) -> isize {
    log_send(descriptor, &[]);
    // SAFETY: The caller keeps the contract of `sendmsg`.
    unsafe { libc::syscall(libc::SYS_sendmsg, descriptor, message, flags) as isize }
}

unsafe extern "C" fn write(descriptor: c_int, bytes: *const c_void, length: usize) -> isize {
    log_send(descriptor, &[]);
    // SAFETY: The caller keeps the contract of `write`.
    unsafe { libc::syscall(libc::SYS_write, descriptor, bytes, length) as isize }
}

unsafe extern "C" fn writev(descriptor: c_int, parts: *const c_void, count: c_int) -> isize {
    log_send(descriptor, &[]);
    // SAFETY: The caller keeps the contract of `writev`.
    unsafe { libc::syscall(libc::SYS_writev, descriptor, parts, count as libc::c_long) as isize }
}
