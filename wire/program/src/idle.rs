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

/// The maximum number of threads per program whose [`StatFiles`] are kept open for fast reading. It
/// is limited because each thread needs two descriptors.
const STAT_FILES_MAX: usize = 12;

/// The change in the scheduler state of threads since they were last seen asleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// No thread has run since the last reading.
    None,
    /// All threads sleep, but at least one has run since its last reading, or is seen for the first
    /// time.
    Ran,
    /// At least one thread is awake or has just exited.
    Awake,
}

#[derive(Debug)]
struct Watched {
    stat_files: Option<StatFiles>,
    /// The thread's CPU time and number of time slices when it was last confirmed to be asleep. If
    /// these are unchanged, it has not run since.
    usage: Option<Usage>,
    /// The thread's number of context switches when it was last seen asleep, and where it waited.
    sleep: Option<(u64, Wait)>,
    /// Whether the thread has run since all threads were last found asleep (index 0), and whether
    /// it ran in the period before that (index 1). Threads that have run recently are checked
    /// first.
    has_run: [bool; 2],
}

/// Detects that all threads of a program are asleep at the same time.
///
/// A thread has slept throughout a period if two readings from `/proc` show it asleep with the same
/// number of context switches. The detector remembers the last reading of each thread. Most threads
/// rarely run, so one new reading is usually enough.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    threads: BTreeMap<ThreadId, Watched>,
    /// When the program was first found asleep with no change since. This starts the grace period
    /// for the cases in which readings from `/proc` cannot prove that it is idle, as when a thread
    /// is in a short sleep.
    unchanged_since: Option<Instant>,
}

impl Detector {
    /// Restarts the period for which the program must stay asleep and unchanged before it counts as
    /// idle.
    pub(crate) fn reset(&mut self) {
        self.unchanged_since = None;
    }

    /// Reads the scheduler state of the threads that have run recently, and returns whether all of
    /// them are asleep. It skips the threads in `held`, which the supervisor keeps stopped.
    pub(crate) fn read_active(&mut self, held: &[i32]) -> bool {
        let is_active =
            |id: &ThreadId, t: &Watched| t.has_run != [false; 2] && !held.contains(&id.tid);
        let active = self.threads.iter().filter(|(id, t)| is_active(id, t));
        let active: Vec<ThreadId> = active.map(|(id, _)| *id).collect();
        active.into_iter().all(|id| self.read(id) != Change::Awake)
    }

    /// Reads the scheduler state of all threads of the program. [`Change::None`] means that no
    /// thread has run since its previous reading. So all threads were asleep during any checks that
    /// the caller made just before this call.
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
        // Do not restart the grace period for a thread that has gone from one timed sleep to the
        // next. A program with such a loop would otherwise never count as idle.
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

    /// Returns whether a program whose threads are all asleep counts as idle. It does once it has
    /// been unchanged for `grace`, which may be zero. That period is extended if a thread is in a
    /// timed sleep and may soon continue, or if the kernel has not confirmed that a thread is
    /// really blocked.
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
