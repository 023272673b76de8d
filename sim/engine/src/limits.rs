//! Enforces the time and memory limits through [`interrupt`].
//!
//! This is the only place where the simulation reads a real clock. What it reads can only make a
//! result `incomplete`.
//!
//! The memory of a case is the growth of the resident memory since the case started, together with
//! the estimated size of the tables of visited states. Outside Linux, the memory of cases that run in
//! parallel cannot be told apart, so each is also charged for the others.
//!
//! A test of a time limit must get the same result on a slow machine. If `ROWLOCK_TEST_WORK_CLOCK`
//! is set, a debug build therefore measures time limits on a clock that only work advances: a
//! millisecond for each check of the limits, and whatever is passed to [`count_work`].

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rowlock_model::verdict::Limits;

use crate::interrupt::{self, WatchGuard, Watcher};

/// The shortest time between two measurements of memory, each of which takes tens of microseconds.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(4);

/// The longest time between two measurements of memory, as a multiple of [`SAMPLE_INTERVAL`].
const SAMPLE_INTERVALS_MAX: u64 = 16;

/// More memory than a thread can fill during [`SAMPLE_INTERVAL`], in bytes.
const INTERVAL_GROWTH_BYTES: u64 = 64 << 20;

/// The smallest limit on measured memory, in bytes. Merely running the code makes the program's own
/// pages resident.
const MEMORY_MIN: u64 = 32 << 20;

/// The smallest size of a page, in bytes.
const PAGE_BYTES: u64 = 4096;

/// The bounds of a [`grace_period`], in milliseconds.
const GRACE_MS: (u64, u64) = (100, 2_000);

/// The work between two polls of a watcher, which is about a thousand iterations of a loop.
const POLL_WORK: Duration = Duration::from_millis(1);

/// The clock of the tests, if they have asked for it. Release builds have no such switch.
static WORK_CLOCK: LazyLock<Option<WorkClock>> = LazyLock::new(|| {
    let is_requested =
        cfg!(debug_assertions) && std::env::var_os("ROWLOCK_TEST_WORK_CLOCK").is_some();
    is_requested.then(|| WorkClock {
        start: real_now(),
        work_ms: AtomicU64::new(0),
    })
});

struct WorkClock {
    start: Instant,
    work_ms: AtomicU64,
}

/// Returns the time on the clock that limits a search on a simulator. Use it to set and to check
/// each deadline of such a search.
pub fn now() -> Instant {
    match &*WORK_CLOCK {
        Some(clock) => clock.start + Duration::from_millis(clock.work_ms.load(Ordering::Relaxed)),
        None => real_now(),
    }
}

/// Advances the clock of the tests by the usual duration of some work, such as the start of a
/// program. This has no effect while [`now`] reads the real clock.
pub fn count_work(duration: Duration) {
    if let Some(clock) = &*WORK_CLOCK {
        let work_ms = duration.as_millis() as u64;
        clock.work_ms.fetch_add(work_ms, Ordering::Relaxed);
    }
}

/// Interrupts this thread at the time or memory limit, until the guard is dropped. Both are measured
/// from now.
pub fn enforce(limits: &Limits) -> WatchGuard {
    interrupt::watch(LimitWatcher::new(limits.time_ms, limits.memory_bytes))
}

/// If this thread has been interrupted, lets it continue for a quarter of `limits`, so that it can
/// present what it has found.
pub fn grace_period(limits: &Limits) -> Option<WatchGuard> {
    let time_ms = match limits.time_ms {
        0 => GRACE_MS.1,
        time_ms => (time_ms / 4).clamp(GRACE_MS.0, GRACE_MS.1),
    };
    let watcher = || LimitWatcher::new(time_ms, limits.memory_bytes / 4);
    interrupt::is_pending().then(|| interrupt::watch_only(watcher()))
}

/// Returns a function that names the memory limit once the whole process has grown by more than that
/// since this call. It lets one thread watch another that does not check for interrupts.
pub fn watch_process(limits: &Limits) -> impl Fn() -> Option<String> + use<> {
    let limit = limits.memory_bytes;
    let start = resident_bytes();
    move || {
        let is_full = resident_bytes().saturating_sub(start) > limit.max(MEMORY_MIN);
        is_full.then(|| describe_memory_limit(limit))
    }
}

fn describe_memory_limit(bytes: u64) -> String {
    format!("memory limit of {bytes} bytes")
}

/// Returns the resident size of the process, or zero if the system does not report it.
fn resident_bytes() -> u64 {
    memory_stats::memory_stats().map_or(0, |memory| memory.physical_mem as u64)
}

/// Returns the memory that this thread used when its limit was last checked, in bytes.
pub fn used_bytes() -> u64 {
    LAST_USAGE.get().1
}

#[expect(
    clippy::disallowed_methods,
    reason = "a time limit can only make a result incomplete"
)]
fn real_now() -> Instant {
    Instant::now()
}

struct LimitWatcher {
    start: Instant,
    /// Zero means no limit.
    time: Duration,
    memory_bytes: u64,
    /// Created at the first poll, which short work never reaches.
    meter: RefCell<Option<MemoryMeter>>,
}

impl LimitWatcher {
    fn new(time_ms: u64, memory_bytes: u64) -> Rc<LimitWatcher> {
        Rc::new(LimitWatcher {
            start: now(),
            time: Duration::from_millis(time_ms),
            memory_bytes,
            meter: RefCell::new(None),
        })
    }
}

impl Watcher for LimitWatcher {
    fn poll(&self, additional_bytes: usize) -> Option<String> {
        count_work(POLL_WORK);
        if !self.time.is_zero() && now() - self.start > self.time {
            return Some(format!("time limit of {:?}", self.time));
        }
        let time = real_now();
        let mut meter = self.meter.borrow_mut();
        let meter = meter.get_or_insert_with(|| MemoryMeter::new(Sample::take(), time));
        let limit = self.memory_bytes.max(MEMORY_MIN);
        let additional = additional_bytes as u64;
        meter.reserved = meter.reserved.saturating_add(additional);
        if time >= meter.next_sample || meter.reserved > limit / 16 {
            meter.update(Sample::take(), time, limit);
        }
        let is_full = meter.exceeds(limit, additional);
        is_full.then(|| describe_memory_limit(self.memory_bytes))
    }
}

/// A measurement of the process. A quantity that the system does not report is zero.
#[derive(Clone, Copy, Debug)]
struct Sample {
    resident_bytes: u64,
    process_faults: u64,
    thread_faults: u64,
}

impl Sample {
    fn take() -> Sample {
        Sample {
            resident_bytes: resident_bytes(),
            thread_faults: page_faults("/proc/thread-self/stat").unwrap_or(0),
            process_faults: page_faults("/proc/self/stat").unwrap_or(0),
        }
    }

    /// Returns the part of the growth since `start` that this thread can have caused. A page becomes
    /// resident through a fault of the thread that first touches it.
    fn growth_since(&self, start: &Sample) -> u64 {
        let growth = self.resident_bytes.saturating_sub(start.resident_bytes);
        let own = self.thread_faults.saturating_sub(start.thread_faults);
        let all = self.process_faults.saturating_sub(start.process_faults);
        match all {
            0 => growth,
            _ => growth.min(own.saturating_mul(PAGE_BYTES.max(growth / all))),
        }
    }
}

/// Reads `minflt` from a file in the format of proc_pid_stat(5).
fn page_faults(path: &str) -> Option<u64> {
    let text = std::fs::read_to_string(path).ok()?;
    let (_, after_name) = text.rsplit_once(')')?;
    after_name.split_whitespace().nth(7)?.parse().ok()
}

thread_local! {
    /// The resident size of the process at this thread's last measurement, and the thread's share.
    static LAST_USAGE: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// Returns the time until the next measurement, for work that is `headroom_bytes` below its limit.
/// Far from the limit, frequent measurements would only slow down a check that mostly waits for programs.
fn sample_interval(headroom_bytes: u64) -> Duration {
    let intervals = (headroom_bytes / INTERVAL_GROWTH_BYTES).clamp(1, SAMPLE_INTERVALS_MAX);
    SAMPLE_INTERVAL * intervals as u32
}

/// Measures the memory that the work on this thread uses.
struct MemoryMeter {
    start: Sample,
    /// Memory of earlier work on this thread that the allocator has kept, and reuses without any
    /// growth. If it did not count, each case could add the whole limit to the process.
    retained: u64,
    growth: u64,
    /// The bytes reserved since the last measurement.
    reserved: u64,
    next_sample: Instant,
}

impl MemoryMeter {
    fn new(start: Sample, time: Instant) -> MemoryMeter {
        let (resident, used) = LAST_USAGE.get();
        let retained = used.saturating_sub(resident.saturating_sub(start.resident_bytes));
        LAST_USAGE.set((start.resident_bytes, retained));
        MemoryMeter {
            start,
            retained,
            growth: 0,
            reserved: 0,
            next_sample: time + SAMPLE_INTERVAL,
        }
    }

    fn update(&mut self, sample: Sample, time: Instant, limit: u64) {
        if let Some(released) = self.start.resident_bytes.checked_sub(sample.resident_bytes) {
            self.retained = self.retained.saturating_sub(released);
            self.start = sample;
        }
        self.growth = sample.growth_since(&self.start);
        self.reserved = 0;
        let headroom = limit.saturating_sub(self.retained + self.growth);
        self.next_sample = time + sample_interval(headroom);
        LAST_USAGE.set((sample.resident_bytes, self.retained + self.growth));
    }

    fn exceeds(&self, limit: u64, additional: u64) -> bool {
        // Work that fits into the retained memory still touches a few new pages.
        let has_outgrown_retained = self.growth > limit / 16;
        self.growth.saturating_add(additional) > limit
            || (has_outgrown_retained && self.retained + self.growth > limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_measured_more_often_near_its_limit() {
        let millis =
            [0, 100 << 20, 256 << 20, u64::MAX].map(|bytes| sample_interval(bytes).as_millis());
        assert_eq!(millis, [4, 4, 16, 64]);
    }
}
