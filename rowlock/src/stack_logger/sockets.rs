//! Logs each write to the database.

use std::ffi::{c_int, c_void};
use std::mem::ManuallyDrop;
use std::net::TcpStream;
use std::os::fd::FromRawFd;
use std::slice;

use serde_json::json;

use super::{LOGGER, overwrite};

/// Makes the executable and its shared libraries send through the functions of this module.
pub(super) fn redirect() {
    // SAFETY: The callback has the contract that `dl_iterate_phdr` expects.
    unsafe { libc::dl_iterate_phdr(Some(redirect_sends), std::ptr::null_mut()) };
}

/// Replaces the pointers to `send`, `sendmsg`, `write` and `writev` in the data of the executable or of
/// one shared library. The dynamic linker has put them there, and all calls go through them.
unsafe extern "C" fn redirect_sends(
    object: *mut libc::dl_phdr_info,
    _: usize,
    _: *mut c_void,
) -> c_int {
    let replacements = [
        (c"send", send as *const c_void),
        (c"sendmsg", sendmsg as *const c_void),
        // MySQL's C library begins with `send`, and then OpenSSL uses `write`. Without this entry, each
        // statement would get the line that has opened the connection.
        (c"write", write as *const c_void),
        (c"writev", writev as *const c_void),
    ];
    // SAFETY: The dynamic linker describes segments that it has mapped. There is no other thread, and
    // each replacement makes the same system call as its original.
    unsafe {
        let replacements =
            replacements.map(|(name, new)| (libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()), new));
        let object = &*object;
        for segment in slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into()) {
            if segment.p_type != libc::PT_LOAD || segment.p_flags != libc::PF_R | libc::PF_W {
                continue;
            }
            let start = (object.dlpi_addr + segment.p_vaddr) as usize;
            let end = start + segment.p_filesz as usize;
            let mut place = start.next_multiple_of(size_of::<usize>()) as *const *const c_void;
            while place.addr() + size_of::<usize>() <= end {
                let value = *place;
                for (old, new) in &replacements {
                    if value == *old && !value.is_null() {
                        overwrite(place, *new);
                    }
                }
                place = place.add(1);
            }
        }
    }
    0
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
        logger.log(json!({ "send": { "port": own.port(), "bytes": bytes } }));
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
        let no_address = std::ptr::null();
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
