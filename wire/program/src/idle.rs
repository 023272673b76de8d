//! Decides whether all threads of a program are waiting.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::procfs::{StatFiles, ThreadId, Usage, Wait};

/// How long a program must be silent to count as idle where threads cannot be observed.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(50);

/// How long to wait for a program that will probably continue on a timer. Runtimes back off with
/// sleeps of about a millisecond, for example while the JVM waits for a safepoint.
pub(crate) const SHORT_GRACE: Duration = Duration::from_millis(10);

/// How long to wait for a thread that seems to sleep but may only be waiting for a processor.
const LONG_GRACE: Duration = Duration::from_millis(250);

/// The number of threads of one program that get [`StatFiles`], which use up two descriptors.
const STAT_FILES_MAX: usize = 12;

/// The change in the scheduler state of threads since they were last seen asleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// They have slept ever since.
    None,
    /// They sleep, but one has run in the meantime or is seen for the first time.
    Ran,
    /// One is awake or has just exited.
    Awake,
}

#[derive(Debug)]
struct Watched {
    stat_files: Option<StatFiles>,
    /// Its usage when it was last confirmed to be asleep.
    usage: Option<Usage>,
    /// Its number of context switches when it was last seen asleep, and where it waited.
    sleep: Option<(u64, Wait)>,
    /// Whether it has run since the program was last idle, and before that.
    has_run: [bool; 2],
}

/// Remembers the last reading of each thread. Most threads rarely run, so that reading usually
/// serves as the first of the two that show a thread to have slept throughout.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    threads: BTreeMap<ThreadId, Watched>,
    /// Since when the program has not changed, for the cases that two readings cannot decide.
    unchanged_since: Option<Instant>,
}

impl Detector {
    /// Restarts the grace period.
    pub(crate) fn reset(&mut self) {
        self.unchanged_since = None;
    }

    /// Reads the threads that have run lately, apart from those that are `held`. Returns whether
    /// none of them is awake.
    pub(crate) fn read_active(&mut self, held: &[i32]) -> bool {
        let is_active =
            |id: &ThreadId, t: &Watched| t.has_run != [false; 2] && !held.contains(&id.tid);
        let active = self.threads.iter().filter(|(id, t)| is_active(id, t));
        let active: Vec<ThreadId> = active.map(|(id, _)| *id).collect();
        active.into_iter().all(|id| self.read(id) != Change::Awake)
    }

    /// Reads all threads of the program. If the result is [`Change::None`], they all slept while the
    /// caller made its checks before this call.
    pub(crate) fn read_all(&mut self, threads: &[ThreadId]) -> Change {
        let known = self.threads.len();
        if !self.threads.keys().eq(threads) {
            self.threads.retain(|id, _| threads.contains(id));
        }
        if self.threads.len() != known {
            self.reset();
        }
        let mut change = Change::None;
        for &id in threads {
            change = change.max(self.read(id));
            if change == Change::Awake {
                break;
            }
        }
        change
    }

    fn read(&mut self, id: ThreadId) -> Change {
        let gets_stat_files = self.threads.len() < STAT_FILES_MAX;
        let thread = self.threads.entry(id).or_insert_with(|| Watched {
            stat_files: gets_stat_files.then(|| StatFiles::open(id)).flatten(),
            usage: None,
            sleep: None,
            has_run: [false; 2],
        });
        let usage = match thread.stat_files.as_ref().map(StatFiles::usage_if_asleep) {
            Some(Ok(None)) => {
                thread.has_run[0] = true;
                return Change::Awake;
            }
            Some(Ok(usage)) if usage == thread.usage => return Change::None,
            Some(Ok(usage)) => usage,
            Some(Err(_)) | None => None,
        };
        let switches = match id.switches_if_asleep() {
            Ok(Some(switches)) => switches,
            Ok(None) => {
                thread.has_run[0] = true;
                return Change::Awake;
            }
            Err(_) => {
                self.threads.remove(&id);
                self.reset();
                return Change::Awake;
            }
        };
        let earlier = thread.sleep;
        let wait = match earlier {
            Some((count, wait)) if count == switches && wait != Wait::Unconfirmed => wait,
            _ => id.wait(),
        };
        thread.sleep = Some((switches, wait));
        thread.usage = usage.filter(|_| wait != Wait::Unconfirmed);
        if thread.sleep == earlier {
            return Change::None;
        }
        thread.has_run[0] = true;
        // A thread that sleeps in a loop would otherwise keep the program busy.
        if wait != Wait::Timer || earlier.is_some_and(|(_, wait)| wait != Wait::Timer) {
            self.reset();
        }
        Change::Ran
    }

    /// Returns whether a thread was last seen in this kind of wait.
    pub(crate) fn has_wait(&self, wanted: Wait) -> bool {
        self.threads
            .values()
            .any(|t| t.sleep.is_some_and(|(_, wait)| wait == wanted))
    }

    /// Returns whether a program whose threads all sleep is idle. If there is a reason for doubt, it
    /// must have been unchanged for a grace period of at least `grace`.
    pub(crate) fn confirm(&mut self, mut grace: Duration) -> bool {
        if self.has_wait(Wait::Unconfirmed) {
            grace = grace.max(LONG_GRACE);
        } else if self.has_wait(Wait::Timer) {
            grace = grace.max(SHORT_GRACE);
        }
        for thread in self.threads.values_mut() {
            thread.has_run = [false, thread.has_run[0]];
        }
        let now = Instant::now();
        now - *self.unchanged_since.get_or_insert(now) >= grace
    }
}
