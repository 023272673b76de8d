//! Finds and replaces the pointers that the dynamic linker has written into this process.

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{ptr, slice};

/// A part of the executable or of a shared library that holds initialized data, and no code.
pub(super) struct Segment {
    pub(super) addresses: Range<usize>,
    /// Whether it was loaded as writable. The dynamic linker puts the addresses of functions into such a
    /// segment, and may then make it read-only.
    pub(super) was_writable: bool,
}

/// Returns the data segments of the executable and of each shared library.
pub(super) fn data_segments() -> Vec<Segment> {
    unsafe extern "C" fn add(
        object: *mut libc::dl_phdr_info,
        _: usize,
        found: *mut c_void,
    ) -> c_int {
        // SAFETY: The dynamic linker describes an object that it has loaded, and passes `found` on.
        let (object, found) = unsafe { (&*object, &mut *found.cast::<Vec<Segment>>()) };
        // SAFETY: An object has that many program headers.
        let headers = unsafe { slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into()) };
        for header in headers {
            if header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_X == 0 {
                let start = (object.dlpi_addr + header.p_vaddr) as usize;
                found.push(Segment {
                    addresses: start..start + header.p_filesz as usize,
                    was_writable: header.p_flags & libc::PF_W != 0,
                });
            }
        }
        0
    }
    let mut found = Vec::<Segment>::new();
    // SAFETY: The callback has the contract that `dl_iterate_phdr` expects.
    unsafe { libc::dl_iterate_phdr(Some(add), (&raw mut found).cast()) };
    found
}

/// Makes the word at `address` writable. Returns false if it is not in one of the [`data_segments`], or
/// if the system refuses.
pub(super) fn unprotect(address: usize) -> bool {
    // A page outside the data segments may contain code, which would lose its permission to be
    // executed.
    let has_address = |segment: &Segment| segment.addresses.contains(&address);
    if !data_segments().iter().any(has_address) {
        return false;
    }
    // SAFETY: The page holds only data, so it loses no permission.
    unsafe {
        let page_size = libc::sysconf(libc::_SC_PAGESIZE) as usize;
        let page = ptr::with_exposed_provenance_mut(address - address % page_size);
        libc::mprotect(page, page_size, libc::PROT_READ | libc::PROT_WRITE) == 0
    }
}

/// Replaces the function pointer at `address` in one store, so that another thread calls either the old
/// function or the new one.
///
/// # Safety
///
/// `address` must be aligned, [`unprotect`] must have accepted it, and `function` must behave like the old
/// function.
pub(super) unsafe fn replace(address: usize, function: usize) {
    // SAFETY: The caller guarantees that the address is aligned and writable.
    let word = unsafe { AtomicUsize::from_ptr(ptr::with_exposed_provenance_mut(address)) };
    word.store(function, Ordering::SeqCst);
}
