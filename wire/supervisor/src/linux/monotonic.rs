//! The virtual monotonic clock, which a program reads from shared memory without a ptrace stop.
//!
//! Runtimes read this clock all the time. Python, for example, does so whenever it takes a lock. The
//! clock therefore lives in a file, the *clock page*, which the supervisor and all processes of a
//! program map into their memory. The module `vdso` gives a process the code that reads it.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use nix::libc;

use super::errno;
use super::injection::Injector;
use super::view::{OfferedFile, View};
use crate::sys::SharedWords;

/// The reading of the monotonic clock at the start.
pub(super) const BOOT: Duration = Duration::from_secs(100_000);

/// The number of readings that a program can take from the page between two intercepted system
/// calls. Further readings are system calls themselves, so that the supervisor sees a busy wait and
/// can speed up the clock.
const READINGS_WITHOUT_STOP: u64 = 1_024;

/// The number of consecutive readings by system calls after which a thread is taken to busy-wait.
pub(super) const BUSY_STREAK: u32 = 20_000;

// The words of the clock page, whose positions `arch::CLOCK_ROUTINE` relies on.

/// The time in nanoseconds. Each reading adds one.
const NANOS: usize = 0;
/// The signed number of readings that the program can still take from the page.
const READINGS_LEFT: usize = 1;
/// Whether the program has read the clock: 0 or 1.
const IS_READ: usize = 2;
const WORDS: usize = 3;

#[derive(Debug)]
pub(super) enum MonotonicClock {
    /// No process has mapped the clock, so each reading is a system call.
    Private([AtomicU64; WORDS]),
    Shared(Page),
}

#[derive(Debug)]
pub(super) struct Page {
    words: SharedWords<WORDS>,
    file: OfferedFile,
}

/// The start of the name of a clock page's file.
const NAME_PREFIX: &str = "clock-";

/// Returns whether a resolved path names the clock page of any program.
pub(super) fn is_page(path: &Path, view: &View) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    path.parent() == view.own_directory() && name.starts_with(NAME_PREFIX.as_bytes())
}

impl Page {
    /// Creates a page with the values of `initial`, for a program in `view`.
    fn create(view: Option<&View>, initial: &[AtomicU64; WORDS]) -> io::Result<Page> {
        let (mut file, offered) = OfferedFile::create(view, NAME_PREFIX)?;
        let bytes = initial
            .each_ref()
            .map(|word| word.load(SeqCst).to_ne_bytes());
        file.write_all(bytes.as_flattened())?;
        Ok(Page {
            words: SharedWords::map(&file)?,
            file: offered,
        })
    }
}

impl Default for MonotonicClock {
    fn default() -> MonotonicClock {
        let clock = MonotonicClock::Private(Default::default());
        clock.advance_to(Duration::ZERO);
        clock
    }
}

/// A clone shows the same time, but no process has mapped it.
impl Clone for MonotonicClock {
    fn clone(&self) -> MonotonicClock {
        MonotonicClock::Private(self.words().each_ref().map(|word| word.load(SeqCst).into()))
    }
}

impl MonotonicClock {
    fn words(&self) -> &[AtomicU64; WORDS] {
        match self {
            MonotonicClock::Private(words) => words,
            MonotonicClock::Shared(page) => page.words.get(),
        }
    }

    /// Returns the time since the start of the program.
    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.words()[NANOS].load(SeqCst)).saturating_sub(BOOT)
    }

    /// Moves the clock to `elapsed`, unless it is already later. The clock stops after 292 years.
    pub(super) fn advance_to(&self, elapsed: Duration) {
        let nanos = i64::try_from(BOOT.saturating_add(elapsed).as_nanos()).unwrap_or(i64::MAX);
        self.words()[NANOS].fetch_max(nanos.unsigned_abs(), SeqCst);
    }

    /// Advances the clock slightly for one reading by a system call. `streak` is the number of such
    /// readings that the thread has made directly before this one.
    ///
    /// The step is normally too small to affect the program. It grows after many consecutive
    /// readings, so that a thread that busy-waits for a deadline reaches it.
    pub(super) fn tick(&self, streak: u32) {
        let nanos = match streak {
            0..64 => 1,
            64..BUSY_STREAK => 20,
            _ => 100_000,
        };
        self.words()[NANOS].fetch_add(nanos, SeqCst);
    }

    /// Returns the reading for a system call. `streak` is as for [`tick`](Self::tick).
    pub(super) fn read(&self, streak: u32) -> Duration {
        self.words()[IS_READ].store(1, SeqCst);
        self.tick(streak);
        BOOT + self.elapsed()
    }

    /// Returns whether the program has read the clock since the last call.
    pub(super) fn take_read(&self) -> bool {
        self.words()[IS_READ].swap(0, SeqCst) != 0
    }

    /// Notes that the program has done something other than reading a clock, so that it can take
    /// its next readings from the page.
    pub(super) fn end_busy_wait(&self) {
        self.words()[READINGS_LEFT].store(READINGS_WITHOUT_STOP, SeqCst);
    }

    /// Returns the path of the clock page for a program in `view`. The first call creates the page.
    fn share(&mut self, view: Option<&View>) -> io::Result<PathBuf> {
        match self {
            MonotonicClock::Shared(page) => Ok(page.file.path()),
            MonotonicClock::Private(words) => {
                let page = Page::create(view, words)?;
                let path = page.file.path();
                *self = MonotonicClock::Shared(page);
                Ok(path)
            }
        }
    }

    /// Maps the clock page at `address` in a process that runs in `view`, in place of the memory
    /// that is there.
    pub(super) fn map_into(
        &mut self,
        process: &mut Injector,
        address: u64,
        view: Option<&View>,
    ) -> nix::Result<()> {
        let page = process.open(&self.share(view).map_err(errno)?, libc::O_RDWR)?;
        let length = size_of::<[u64; WORDS]>() as u64;
        let protection = (libc::PROT_READ | libc::PROT_WRITE) as u64;
        let flags = (libc::MAP_SHARED | libc::MAP_FIXED) as u64;
        let mapped = process.call(
            libc::SYS_mmap,
            &[address, length, protection, flags, page as u64],
        );
        process.close(page)?;
        mapped.map(drop)
    }
}
