//! Counts the operations that make the runs of a program expensive.

use std::sync::atomic::{AtomicU64, Ordering};

/// An operation that is counted for `--timings`. The counts cover all programs that this process has
/// run, and no decision depends on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// A command was started from its executable. A child of a fork server does not count.
    Start,
    /// A run began as a [copy](crate::Supervisor::copy) or a [fork](crate::Supervisor::fork) of a program that had already started.
    Copy,
    /// A thread of a program has stopped for its supervisor, or has ended.
    Stop,
    /// A virtual timer has expired.
    Timer,
    /// A thread's file in `/proc` was read to find out whether a program is idle.
    ThreadFile,
}

static TOTALS: [AtomicU64; Cost::ALL.len()] = [const { AtomicU64::new(0) }; Cost::ALL.len()];

impl Cost {
    /// All operations, in the order in which they are printed.
    pub const ALL: [Cost; 5] = [
        Cost::Start,
        Cost::Copy,
        Cost::Stop,
        Cost::Timer,
        Cost::ThreadFile,
    ];

    /// Counts one such operation.
    pub fn count(self) {
        TOTALS[self as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of such operations since this process started.
    pub fn total(self) -> u64 {
        TOTALS[self as usize].load(Ordering::Relaxed)
    }

    /// Returns the name under which the total is printed, such as `ptrace stops`.
    pub fn label(self) -> &'static str {
        match self {
            Cost::Start => "starts",
            Cost::Copy => "copies",
            Cost::Stop => "ptrace stops",
            Cost::Timer => "expired timers",
            Cost::ThreadFile => "thread files read",
        }
    }
}
