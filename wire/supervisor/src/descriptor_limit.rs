//! Raises the limit on the open files of this process, without passing the higher limit on to programs.
//!
//! Rowlock keeps a few files in `/proc` open for each thread of each running program, which can exceed the
//! usual soft limit of 1,024. A program must keep that limit, for example because `select` cannot
//! handle higher descriptors.

use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::LazyLock;

use nix::libc::{rlim_t, rlimit};

use crate::sys;

/// The soft limit that this process asks for. The hard limit can be a billion, and some helper programs,
/// which inherit the soft limit, try to close every descriptor below it.
const WANTED: rlim_t = 16_384;

/// The limits with which this process was started, if the system tells them.
static ORIGINAL: LazyLock<Option<rlimit>> = LazyLock::new(|| sys::descriptor_limit().ok());

/// The soft limit after the attempt to raise it, which the first use of this value makes.
static RAISED: LazyLock<rlim_t> = LazyLock::new(|| {
    ORIGINAL.map_or(0, |original| {
        let rlim_cur = WANTED.min(original.rlim_max).max(original.rlim_cur);
        let raised = sys::set_descriptor_limit(rlimit {
            rlim_cur,
            ..original
        });
        raised.map_or(original.rlim_cur, |()| rlim_cur)
    })
});

/// Returns whether a file that has just been opened may stay open merely to save time. That is so if
/// its descriptor is in the lower half of the permitted ones. The first call raises the limit.
pub fn can_spare_descriptor(file: &impl AsRawFd) -> bool {
    (file.as_raw_fd() as rlim_t) < *RAISED / 2
}

/// Gives the process that `command` starts the limit on open files with which this process was started.
pub fn restore_descriptor_limit(command: &mut Command) {
    if let Some(original) = *ORIGINAL {
        sys::limit_descriptors_on_exec(command, original);
    }
}
