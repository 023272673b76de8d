//! Decides whether all threads of a program are waiting.
//!
//! Rowlock gives a program its next input only once all its threads sleep, which this module reads
//! from `/proc`. The supervisor knows that some threads cannot have woken since the last reading,
//! and those are not read again. Nor are those that it has parked at a wait, so most programs need no
//! reading while they only poll.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rowlock_supervisor::{Supervisor, Threads};

use crate::procfs::{Progress, ThreadFiles, Wait};

/// How long a program must be silent to count as idle where threads cannot be observed.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(50);

/// How long to wait for a program that will probably continue on a timer. Runtimes back off with
/// sleeps of about a millisecond, for example while the JVM waits for a safepoint.
pub(crate) const SHORT_GRACE: Duration = Duration::from_millis(10);

/// How long to wait for a thread that seems to sleep but may only be waiting for a processor.
const LONG_GRACE: Duration = Duration::from_millis(250);

/// The process ID and the thread ID of a thread.
type ThreadId = (i32, i32);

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
    id: ThreadId,
    files: ThreadFiles,
    /// The thread's progress when it was last seen asleep, and where it waited.
    sleep: Option<(Progress, Wait)>,
    /// The latest round in which the thread was seen to have run.
    last_run: u64,
    /// The latest round in which the thread was read.
    last_reading: u64,
}

/// Detects that all threads of a program are asleep at the same time.
///
/// A thread has slept throughout a period if two readings from `/proc` show it asleep with the same
/// [`Progress`]. The detector remembers the last reading of each thread. Most threads
/// rarely run, so one new reading is usually enough.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    /// The threads that have been read, by their thread IDs.
    threads: BTreeMap<i32, Watched>,
    /// The number of the current *round*. A round ends when all threads are found asleep.
    round: u64,
    /// The waits other than [`Wait::Event`] that the latest reading of all threads has found.
    waits: Vec<Wait>,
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

    /// Reads the scheduler state of the threads that have probably run, and returns whether all of
    /// them are asleep. These are the threads that have run recently, and those that the supervisor knew
    /// to be asleep in the previous round, but that can have woken since. `listed` has the threads of a
    /// program with a supervisor.
    pub(crate) fn read_active(&mut self, listed: Option<&Threads>) -> bool {
        let candidates: Vec<_> = match listed {
            Some(threads) => threads.uncertain.clone(),
            None => self.threads.values().map(|thread| thread.id).collect(),
        };
        let previous = self.round.saturating_sub(1);
        candidates.into_iter().all(|id| {
            let thread = self.watch(id);
            let is_active = thread.last_run >= previous || thread.last_reading < previous;
            !is_active || self.read(id) != Change::Awake
        })
    }

    /// Reads the scheduler state of all threads of the program that can have woken. [`Change::None`]
    /// means that no thread has run since its previous reading. So all threads were asleep during any
    /// checks that the caller made just before this call.
    pub(crate) fn read_all(
        &mut self,
        threads: &Threads,
        supervisor: Option<&Supervisor>,
    ) -> Change {
        self.forget_ended(threads);
        self.waits.clear();
        // A main thread that exits may have ended its process. The supervisor learns that only once
        // another thread has had a processor on which to exit.
        let is_zombie = |id: &ThreadId| self.threads.get(&id.1).is_some_and(|t| t.files.is_zombie);
        let may_be_ending = threads.uncertain.iter().any(is_zombie);
        if may_be_ending && !threads.parked.is_empty() {
            supervisor.inspect(|supervisor| supervisor.stop_parking());
            return Change::Awake;
        }
        let has_doubt =
            may_be_ending || (!threads.sees_signals && self.may_have_signal(&threads.asleep));
        let doubted = if has_doubt { &threads.asleep[..] } else { &[] };
        let mut change = Change::None;
        for &id in threads.uncertain.iter().chain(doubted) {
            change = change.max(self.read(id));
            if change == Change::Awake {
                break;
            }
        }
        if change != Change::None {
            return change;
        }
        let is_current = supervisor.is_none_or(|supervisor| {
            // A thread in an unconfirmed wait may be runnable, so it must be read again next time.
            if self.has_wait(Wait::Unconfirmed) {
                supervisor.is_current(threads)
            } else {
                supervisor.confirm_asleep(threads)
            }
        });
        if is_current {
            Change::None
        } else {
            Change::Ran
        }
    }

    /// Returns whether a signal may be pending for the process of one of these threads.
    fn may_have_signal(&mut self, threads: &[ThreadId]) -> bool {
        let mut processes = threads.chunk_by(|first, second| first.0 == second.0);
        processes.any(|process| self.watch(process[0]).files.may_have_process_signal())
    }

    fn forget_ended(&mut self, threads: &Threads) {
        let Threads {
            uncertain,
            asleep,
            held,
            parked,
            ..
        } = threads;
        if self.threads.len() > uncertain.len() + asleep.len() + held.len() + parked.len() {
            let lists = [uncertain, asleep, held, parked];
            self.threads
                .retain(|_, thread| lists.iter().any(|list| list.contains(&thread.id)));
            self.reset();
        }
    }

    fn watch(&mut self, id: ThreadId) -> &mut Watched {
        let (pid, tid) = id;
        self.threads.entry(tid).or_insert_with(|| Watched {
            id,
            files: ThreadFiles::new(pid, tid),
            sleep: None,
            last_run: self.round,
            last_reading: self.round,
        })
    }

    fn read(&mut self, id: ThreadId) -> Change {
        let round = self.round;
        let thread = self.watch(id);
        thread.last_reading = round;
        let progress = match thread.files.progress_if_asleep() {
            Ok(Some(progress)) => progress,
            Ok(None) => {
                thread.last_run = round;
                return Change::Awake;
            }
            Err(_) => {
                self.threads.remove(&id.1);
                self.reset();
                return Change::Awake;
            }
        };
        let earlier = thread.sleep;
        let wait = match earlier {
            Some((known, wait)) if known == progress && wait != Wait::Unconfirmed => wait,
            _ => thread.files.wait(),
        };
        thread.sleep = Some((progress, wait));
        if thread.sleep == earlier {
            if wait != Wait::Event && !self.has_wait(wait) {
                self.waits.push(wait);
            }
            return Change::None;
        }
        thread.last_run = round;
        // Do not restart the grace period for a thread that has gone from one timed sleep to the
        // next. A program with such a loop would otherwise never count as idle.
        if wait != Wait::Timer || earlier.is_some_and(|(_, wait)| wait != Wait::Timer) {
            self.reset();
        }
        Change::Ran
    }

    /// Returns whether a thread was last seen in this kind of wait.
    pub(crate) fn has_wait(&self, wanted: Wait) -> bool {
        self.waits.contains(&wanted)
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
        self.round += 1;
        let now = Instant::now();
        now - *self.unchanged_since.get_or_insert(now) >= grace
    }
}
