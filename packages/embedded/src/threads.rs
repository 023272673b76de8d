//! Runs one large search on several threads.

use std::num::NonZeroUsize;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rowlock_explorer::{Explorer, Spawner};

/// The number of states after which a search moves to other threads, unless that is configured.
const DEFAULT_THRESHOLD: u64 = 20_000;

/// The interval at which the waiting thread checks the limits and looks for a free core.
const SUPERVISE_EVERY: Duration = Duration::from_millis(10);

/// The size of a thread's stack in bytes. It is that of a main thread on Linux.
const STACK_BYTES: usize = 8 << 20;

/// The threads that one exhaustive search may use. The default is one.
///
/// The verdict and the counterexample do not depend on the number of threads. If a search has more
/// than 20,000 states and finds no violation, its counts may differ slightly between runs, and
/// with them whether it finishes just within a limit.
///
/// ```
/// use rowlock_embedded::{Explorer, Session, Threads, Verify, Worker};
///
/// fn counter() -> Explorer {
///     Explorer::new(rowlock_embedded::postgres())
///         .setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
///         .process("worker", |mut worker: Worker| async move {
///             worker.session().execute("UPDATE counter SET n = n + 1", &[]).await
///         })
///         .count(3)
///         .at_end("no increment is lost", "SELECT n FROM counter WHERE n <> 3")
/// }
///
/// Threads::all_cores().explorer(counter).assert_holds();
/// ```
#[derive(Clone, Debug)]
pub struct Threads {
    count: usize,
    threshold: u64,
    /// The number of cores in use, if concurrent searches share `count` cores. `None` if each
    /// search may use `count` threads.
    busy: Option<Arc<AtomicUsize>>,
}

impl Default for Threads {
    fn default() -> Threads {
        Threads::new(1)
    }
}

impl Threads {
    /// Lets each search use `count` threads, or one if `count` is 0.
    pub fn new(count: usize) -> Threads {
        Threads {
            count: count.max(1),
            threshold: DEFAULT_THRESHOLD,
            busy: None,
        }
    }

    /// Lets each search use one thread per core that is available to this process.
    pub fn all_cores() -> Threads {
        Threads::new(thread::available_parallelism().map_or(1, NonZeroUsize::get))
    }

    /// Returns the largest number of threads of one search.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Sets the number of states up to which a search stays on the calling thread.
    #[must_use]
    pub fn after_states(mut self, states: u64) -> Threads {
        self.threshold = states;
        self
    }

    /// Makes the clones of this value share their cores. A search then adds a thread only while a
    /// core is free. The thread that starts a search must [`occupy`](Self::occupy) one.
    #[doc(hidden)]
    #[must_use]
    pub fn shared(mut self) -> Threads {
        self.busy = Some(Arc::default());
        self
    }

    /// Counts one of the [shared](Self::shared) cores as busy until the result is dropped.
    #[doc(hidden)]
    #[must_use]
    pub fn occupy(&self) -> impl Send + use<> {
        if let Some(busy) = &self.busy {
            busy.fetch_add(1, Relaxed);
        }
        Core(self.busy.clone())
    }

    /// Runs `work` on a new thread, if more than one thread is allowed and a core is free.
    #[doc(hidden)]
    pub fn spawn(&self, work: impl FnOnce() + Send + 'static) -> Option<thread::JoinHandle<()>> {
        let core = self.free_core().filter(|_| self.count > 1)?;
        let builder = thread::Builder::new().stack_size(STACK_BYTES);
        let spawned = builder.spawn(move || {
            work();
            drop(core);
        });
        spawned.ok()
    }

    fn free_core(&self) -> Option<Core> {
        if let Some(busy) = &self.busy {
            let take = |busy: usize| (busy < self.count).then_some(busy + 1);
            busy.try_update(Relaxed, Relaxed, take).ok()?;
        }
        Some(Core(self.busy.clone()))
    }

    /// Returns the explorer that `build` creates, set up to use these threads.
    ///
    /// An explorer cannot move between threads, so each thread calls `build` for its own copy. All
    /// calls must create the same explorer. If the processes, bounds or properties of the result
    /// are changed afterward, its search stays on one thread.
    pub fn explorer(&self, build: impl Fn() -> Explorer + Sync + 'static) -> Explorer {
        self.attach(build(), build)
    }

    /// Like [`explorer`](Self::explorer), for a caller that has already built the first copy of the
    /// explorer.
    #[doc(hidden)]
    pub fn attach(
        &self,
        explorer: Explorer,
        build: impl Fn() -> Explorer + Sync + 'static,
    ) -> Explorer {
        match self.count {
            1 => explorer,
            _ => explorer.spawner(Rc::new(ScopedSpawner {
                threads: self.clone(),
                build,
            })),
        }
    }

    /// Calls `work` on as many new threads as there are cores for, and `supervise` periodically on this
    /// one until they have returned.
    fn run(&self, work: &(dyn Fn() + Sync), supervise: &mut dyn FnMut()) {
        let (sender, returned) = mpsc::channel();
        thread::scope(|scope| {
            // The first thread uses the core of the caller, which only waits.
            let mut own_core = Some(Core(None));
            let mut running = 0;
            let mut may_start = true;
            loop {
                while may_start
                    && running < self.count
                    && let Some(core) = own_core.take().or_else(|| self.free_core())
                {
                    let sender = sender.clone();
                    let builder = thread::Builder::new().stack_size(STACK_BYTES);
                    let spawned = builder.spawn_scoped(scope, move || {
                        work();
                        drop(core);
                        let _ = sender.send(());
                    });
                    may_start = spawned.is_ok();
                    running += usize::from(may_start);
                }
                if running == 0 {
                    return;
                }
                match returned.recv_timeout(SUPERVISE_EVERY) {
                    // A thread returns only when there is no work left for a new one.
                    Ok(()) => {
                        running -= 1;
                        may_start = false;
                    }
                    Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => supervise(),
                }
            }
        });
    }
}

/// A core that is in use until this is dropped.
struct Core(Option<Arc<AtomicUsize>>);

impl Drop for Core {
    fn drop(&mut self) {
        if let Some(busy) = &self.0 {
            busy.fetch_sub(1, Relaxed);
        }
    }
}

struct ScopedSpawner<F> {
    threads: Threads,
    build: F,
}

impl<F: Fn() -> Explorer + Sync> Spawner for ScopedSpawner<F> {
    fn threshold(&self) -> u64 {
        self.threads.threshold
    }

    fn replica(&self) -> Explorer {
        (self.build)()
    }

    fn run(&self, work: &(dyn Fn() + Sync), supervise: &mut dyn FnMut()) {
        self.threads.run(work, supervise);
    }
}
