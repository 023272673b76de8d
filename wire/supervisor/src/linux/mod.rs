//! Supervision on Linux.
//!
//! * `filter` selects the system calls at which a program stops.
//! * `tracer` follows its threads and processes from stop to stop.
//! * `time`, `timerfd`, `identity`, `network`, `files`, `ipc` and `sqlite` answer the calls.
//! * `turns` runs the threads of a process one at a time, unless `runtimes` finds a managed runtime in it.
//! * `ports` moves the fixed ports of a server.
//! * `listeners` finds out who listens at an address.
//! * `view` keeps changes from the real files, with the mounts of `overlay`, which `layout` chooses.
//! * Without user namespaces, `redirect` leads the calls that `paths` describes to the files of `copies` instead.
//! * `journal` undoes the changes in a view.

mod copies;
mod files;
mod filter;
mod identity;
mod ipc;
mod journal;
mod layout;
mod listeners;
mod memory;
mod network;
mod overlay;
mod paths;
mod ports;
mod redirect;
mod runtimes;
mod sqlite;
mod time;
mod timerfd;
mod tracer;
mod turns;
mod view;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::{Pid, gettid};
use rustix::event::{EventfdFlags, eventfd};

use self::tracer::State;
pub use self::view::{Layer, View, can_confine};
use crate::{Config, Usage, sys};

/// A supervised program. Dropping it kills the program with all its descendants, and so does the
/// end of this process, however it ends.
///
/// The clocks stand still, apart from tiny steps that keep successive readings distinct. Move them
/// only while all threads of the program sleep, or its behavior depends on timing.
#[derive(Debug)]
pub struct Supervisor {
    leader: Pid,
    tracer_id: Pid,
    state: Arc<Mutex<State>>,
    bell: Arc<OwnedFd>,
    tracer: Option<JoinHandle<()>>,
}

fn errno(error: io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether the system permits the calls that access the memory of a program.
pub(crate) fn can_access_memory() -> bool {
    [libc::SYS_process_vm_readv, libc::SYS_process_vm_writev]
        .into_iter()
        .all(sys::permits_empty_transfer)
}

impl Supervisor {
    /// Starts `command` under supervision.
    ///
    /// # Errors
    /// Fails as [`Command::spawn`] does, or if the system does not permit supervision.
    pub fn spawn(mut command: Command, config: Config) -> io::Result<Supervisor> {
        let filter = filter::compile(&config, config.view.is_some()).map_err(io::Error::other)?;
        if let Some(view) = &config.view {
            view.enter_on_exec(&mut command)?;
        }
        sys::trace_on_exec(&mut command, filter);
        Supervisor::start(config, move |state| {
            let leader = Pid::from_raw(command.spawn()?.id() as i32);
            state.add_leader(leader);
            Ok(leader)
        })
    }

    /// Returns the seccomp filter that [`attach`](Self::attach) needs, as an array of `sock_filter`.
    /// Until a process that has installed it is supervised, it can reach no socket, and if the filter
    /// is for a program that `has_view`, it can open no file for writing. The view of `config` need not exist yet.
    /// If that view exists and has no overlay, the process cannot look up any path either.
    /// With the filter for a program on SQLite, the process cannot even write to a file or close it until then.
    ///
    /// # Errors
    /// Fails if the filter cannot be compiled.
    pub fn filter(config: &Config, has_view: bool) -> io::Result<Vec<u8>> {
        let filter = filter::compile(config, has_view).map_err(io::Error::other)?;
        Ok(filter::to_bytes(&filter))
    }

    /// Supervises a running process. It must have installed the [`filter`](Self::filter) for
    /// `config`, whose system calls fail until it is supervised. For virtual time, it must also have
    /// stopped reading its clocks in the vDSO. It enters its view by itself; see [`View::entrance`].
    ///
    /// # Errors
    /// Fails if this process may not trace it.
    pub fn attach(pid: i32, config: Config) -> io::Result<Supervisor> {
        let leader = Pid::from_raw(pid);
        Supervisor::start(config, move |state| state.seize(leader).map(|()| leader))
    }

    /// Calls `begin` on a new thread, which then serves the tracees. No other thread may do that.
    fn start(
        config: Config,
        begin: impl FnOnce(&mut State) -> io::Result<Pid> + Send + 'static,
    ) -> io::Result<Supervisor> {
        let state = Arc::new(Mutex::new(State::new(config)));
        let shared = Arc::clone(&state);
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        let bell = Arc::new(eventfd(0, flags)?);
        let shared_bell = Arc::clone(&bell);
        let (send_leader, leader) = mpsc::channel();
        let trace = move || {
            // This consumes the command, which holds the program's ends of its pipes.
            let leader = begin(&mut lock(&shared));
            let _ = send_leader.send((leader, gettid()));
            tracer::run(&shared, &shared_bell);
        };
        let tracer = thread::Builder::new().name("tracer".into()).spawn(trace)?;
        let (leader, tracer_id) = leader.recv().map_err(io::Error::other)?;
        Ok(Supervisor {
            leader: leader?,
            tracer_id,
            state,
            bell,
            tracer: Some(tracer),
        })
    }

    /// Returns the real ID of the first process.
    pub fn id(&self) -> i32 {
        self.leader.as_raw()
    }

    /// Returns the real IDs of the process and the thread for each thread that is not
    /// [held](Self::held_threads). While these sleep, the supervisor has nothing to do either.
    /// Returns `None` while a turn is being passed, and once the program has ended.
    pub fn free_threads(&self) -> Option<Vec<(i32, i32)>> {
        let state = lock(&self.state);
        if state.turn.is_over {
            // The signal is lost if it arrives just before the tracer begins to wait.
            sys::wake_tracer(self.tracer_id);
            return None;
        }
        let free = state.threads.iter().filter(|(_, thread)| !thread.is_held());
        let ids = free.map(|(tid, thread)| (thread.process.as_raw(), tid.as_raw()));
        (!state.threads.is_empty()).then(|| ids.collect())
    }

    /// Returns whether all processes of the program have exited.
    pub fn has_ended(&self) -> bool {
        lock(&self.state).threads.is_empty()
    }

    /// Returns a descriptor that becomes readable when a thread begins a timed wait, is held or
    /// exits, until [`reset_bell`](Self::reset_bell) is called.
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }

    /// Makes the [`bell`](Self::bell) unreadable.
    pub fn reset_bell(&self) {
        let _ = rustix::io::read(&self.bell, &mut [0; 8]);
    }

    /// Returns the real IDs of the threads that are stopped until it is their turn. In a virtual
    /// environment, threads run one at a time, except those of a managed runtime such as the JVM.
    pub fn held_threads(&self) -> Vec<i32> {
        let state = lock(&self.state);
        state.held().map(|(_, tid, _)| tid.as_raw()).collect()
    }

    /// Lets the next of the [`held_threads`](Self::held_threads) run, and returns whether there is
    /// one. Their order is reproducible if all other threads sleep during each call.
    pub fn pass_turn(&self) -> bool {
        let mut state = lock(&self.state);
        let is_waiting = state.held().next().is_some();
        state.turn.is_over = is_waiting;
        drop(state);
        if is_waiting {
            sys::wake_tracer(self.tracer_id);
        }
        is_waiting
    }

    /// Returns the exit status of the first process, or `None` while it runs.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        lock(&self.state).exit_status
    }

    /// Returns the time on the monotonic clock since the start.
    pub fn elapsed(&self) -> Duration {
        lock(&self.state).clock.elapsed
    }

    /// Moves the monotonic clock forward to `elapsed`, without expiring any timer.
    pub fn set_elapsed(&self, elapsed: Duration) {
        let clock = &mut lock(&self.state).clock;
        clock.elapsed = clock.elapsed.max(elapsed);
    }

    /// Sets the wall clock, in microseconds since 1970-01-01 UTC. The readings of each thread
    /// ascend from there by a microsecond, for less than a millisecond in total.
    pub fn set_wall_clock(&self, micros: i64) {
        lock(&self.state).clock.set_wall(micros);
    }

    /// Returns whether the program has read the wall clock since the last call.
    pub fn take_wall_clock_read(&self) -> bool {
        std::mem::take(&mut lock(&self.state).clock.is_wall_read)
    }

    /// Returns whether the program has read the monotonic clock since the last call.
    pub fn take_monotonic_clock_read(&self) -> bool {
        std::mem::take(&mut lock(&self.state).clock.is_monotonic_read)
    }

    /// Returns the value of [`elapsed`](Self::elapsed) at which the first timer is due.
    pub fn next_deadline(&self) -> Option<Duration> {
        lock(&self.state).next_timer().map(|(deadline, _)| deadline)
    }

    /// Moves the monotonic clock just past the first timer, and expires that timer. The wall clock
    /// does not move.
    pub fn expire_next(&self) {
        lock(&self.state).expire_next();
    }

    /// Resumes a [stopped](crate::sqlite::Stop) thread of a program on SQLite. The program must be idle.
    pub fn proceed(&self, thread: usize) {
        lock(&self.state).proceed(thread);
    }

    /// Sets whether the timed waits that are now in progress are held. One that is held does not count as
    /// a timer, so only an event can end it.
    pub fn hold_waits(&self, is_held: bool) {
        lock(&self.state).hold_waits(is_held);
    }

    /// Declares that the program has finished starting. A runtime writes logs and caches while it
    /// starts, and does without them, so only later changes are [essential](crate::Attempt).
    pub fn begin_work(&self) {
        lock(&self.state).is_working = true;
    }

    /// Lets go of the processes that the first one creates from now on, so that other supervisors can
    /// [`attach`](Self::attach) to them.
    pub fn release_children(&self) {
        lock(&self.state).releases_children = true;
    }

    /// Returns what the program has done outside its own processes.
    pub fn usage(&self) -> Usage {
        lock(&self.state).usage.clone()
    }

    /// Returns the first files that the program has opened for writing in its view, or tried to.
    pub fn written_files(&self) -> Vec<PathBuf> {
        lock(&self.state).files.written.clone()
    }

    /// Returns whether a process of the program holds an exclusive lock on a file in its view.
    pub fn holds_file_lock(&self) -> bool {
        lock(&self.state).holds_file_lock()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        lock(&self.state).kill();
        if let Some(tracer) = self.tracer.take() {
            let _ = tracer.join();
        }
    }
}
