//! The numbers of the system calls that the crate `libc` does not name on both processors.
//!
//! The supervisor has one list of calls for both processors. Any call that is not defined here comes
//! from `libc`, so the build fails if one processor lacks it.
//!
//! The macro `superseded!` declares each call that ARM64 lacks together with its successor, such as
//! `open` with `openat`. If the filter selects such a call, a test requires it to select the
//! successor too.

#![expect(non_upper_case_globals, reason = "the names follow those in `libc`")]

use std::time::Duration;

use nix::libc;

/// ARM64 has this call although `libc` omits it, and the C library implements `rename` with it.
pub(crate) const SYS_renameat: i64 = if cfg!(target_arch = "aarch64") {
    38
} else {
    264
};

/// No filter selects this call, so it is not among the `superseded!` ones, although ARM64 has only `dup3`.
pub(crate) const SYS_dup2: i64 = if cfg!(target_arch = "aarch64") {
    i64::MIN / 2
} else {
    33
};

// The calls that were added since Linux 5.1 have the same number on both processors.
pub(crate) const SYS_fchmodat2: i64 = 452;
pub(crate) const SYS_setxattrat: i64 = 463;
pub(crate) const SYS_getxattrat: i64 = 464;
pub(crate) const SYS_listxattrat: i64 = 465;
pub(crate) const SYS_removexattrat: i64 = 466;

/// Returns whether this processor has the system call with this number.
pub(crate) fn exists(number: i64) -> bool {
    number >= 0
}

/// Returns whether a call with this timeout may be the C library's replacement for a missing `poll`.
pub(crate) fn stands_for_poll(number: i64, timeout: Duration) -> bool {
    !exists(SYS_poll)
        && number == libc::SYS_ppoll
        && timeout.subsec_nanos().is_multiple_of(1_000_000)
}

/// Defines the calls that only x86-64 has. On ARM64, each gets a distinct negative number that no
/// program can pass, so tables and patterns can name the call on both processors.
macro_rules! superseded {
    ($($name:ident => $successor:expr,)*) => {
        #[cfg(target_arch = "x86_64")]
        pub(crate) use nix::libc::{$($name),*};

        #[cfg(target_arch = "aarch64")]
        #[expect(non_camel_case_types, reason = "the variants only number the constants")]
        enum Position {
            $($name),*
        }

        $(
            #[cfg(target_arch = "aarch64")]
            pub(crate) const $name: i64 = i64::MIN + Position::$name as i64;
        )*

        /// The name and the number of each call that only x86-64 has, and the number of its successor.
        #[cfg(test)]
        pub(crate) const SUPERSEDED: &[(&str, i64, i64)] = &[$((stringify!($name), $name, $successor)),*];
    };
}

// ARM64 lacks each call on the left because the more general call on the right does its work.
superseded! {
    SYS_access => libc::SYS_faccessat,
    SYS_alarm => libc::SYS_setitimer,
    SYS_chmod => libc::SYS_fchmodat,
    SYS_chown => libc::SYS_fchownat,
    SYS_creat => libc::SYS_openat,
    SYS_epoll_wait => libc::SYS_epoll_pwait,
    SYS_futimesat => libc::SYS_utimensat,
    SYS_getpgrp => libc::SYS_getpgid,
    SYS_lchown => libc::SYS_fchownat,
    SYS_link => libc::SYS_linkat,
    SYS_lstat => libc::SYS_newfstatat,
    SYS_mkdir => libc::SYS_mkdirat,
    SYS_mknod => libc::SYS_mknodat,
    SYS_open => libc::SYS_openat,
    SYS_poll => libc::SYS_ppoll,
    SYS_readlink => libc::SYS_readlinkat,
    SYS_rename => SYS_renameat,
    SYS_rmdir => libc::SYS_unlinkat,
    SYS_select => libc::SYS_pselect6,
    SYS_stat => libc::SYS_newfstatat,
    SYS_symlink => libc::SYS_symlinkat,
    SYS_time => libc::SYS_clock_gettime,
    SYS_unlink => libc::SYS_unlinkat,
    SYS_utime => libc::SYS_utimensat,
    SYS_utimes => libc::SYS_utimensat,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel's list of the calls of ARM64. A C compiler for Linux needs the package with this
    /// file on any processor. Debian calls it `linux-libc-dev`.
    const ARM64_HEADER: &str = "/usr/include/asm-generic/unistd.h";

    #[test]
    fn the_kernel_for_arm64_has_none_of_the_superseded_calls() {
        let header = std::fs::read_to_string(ARM64_HEADER).expect(ARM64_HEADER);
        let number_on_arm64 = |name: &str| {
            let macros = ["__NR_", "__NR3264_"].map(|prefix| name.replace("SYS_", prefix));
            header.lines().find_map(|line| {
                let (defined, value) = line.strip_prefix("#define ")?.split_once([' ', '\t'])?;
                let number = value.trim().parse::<i64>().ok()?;
                macros.iter().any(|each| each == defined).then_some(number)
            })
        };
        assert_eq!(number_on_arm64("SYS_renameat"), Some(38));
        for (name, ..) in SUPERSEDED {
            assert_eq!(number_on_arm64(name), None, "{name}");
        }
    }
}
