//! Decides whether all threads of a program are waiting.

use std::time::{Duration, Instant};

use crate::procfs::{ThreadId, Wait};

/// How long a program must be silent to count as idle where threads cannot be observed.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(50);

/// How long to wait for a program that will probably continue on a timer. Runtimes back off with
/// sleeps of about a millisecond, for example while the JVM waits for a safepoint.
pub(crate) const SHORT_GRACE: Duration = Duration::from_millis(10);

/// How long to wait for a thread that seems to sleep but may only be waiting for a processor.
pub(crate) const LONG_GRACE: Duration = Duration::from_millis(250);

/// The context switch counts of threads that were all asleep when they were read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Reading(Vec<(ThreadId, u64)>);

impl Reading {
    /// Returns `None` if one of the threads is awake or has just exited.
    pub(crate) fn take(threads: &[ThreadId]) -> Option<Reading> {
        let counts = threads.iter().map(|&t| Some((t, t.switches_if_asleep()?)));
        counts.collect::<Option<_>>().map(Reading)
    }
}

/// Remembers since when a program has not changed, for the cases that two readings cannot decide.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    unchanged: Option<(Reading, Instant)>,
}

impl Detector {
    /// Restarts the grace period.
    pub(crate) fn reset(&mut self) {
        self.unchanged = None;
    }

    /// Returns whether `threads` are those of `first` and have slept ever since. If there is a
    /// reason for doubt, they must also have been unchanged for a grace period of at least `grace`.
    pub(crate) fn confirm(
        &mut self,
        first: Reading,
        threads: &[ThreadId],
        mut grace: Duration,
    ) -> bool {
        let now = Instant::now();
        let waits: Vec<Wait> = threads.iter().map(|thread| thread.wait()).collect();
        if Reading::take(threads).as_ref() != Some(&first) {
            return false;
        }
        let mut watched = Vec::new();
        for (count, wait) in first.0.into_iter().zip(waits) {
            match wait {
                Wait::Event => watched.push(count),
                // Not watched, or a thread that sleeps in a loop would keep the program busy.
                Wait::Timer => grace = grace.max(SHORT_GRACE),
                Wait::Unconfirmed => {
                    watched.push(count);
                    grace = grace.max(LONG_GRACE);
                }
            }
        }
        let watched = Reading(watched);
        let since = match &self.unchanged {
            Some((previous, since)) if *previous == watched => *since,
            _ => now,
        };
        self.unchanged = Some((watched, since));
        now - since >= grace
    }
}
