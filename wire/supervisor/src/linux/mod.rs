//! Supervision on Linux.
//!
//! * `arch` has the parts that differ between processors: registers, machine code and the set of system calls.
//! * `filter` selects the system calls at which a program stops.
//! * `tracer` follows its threads and processes from stop to stop.
//! * `time`, `timerfd`, `identity`, `network`, `files`, `ipc` and `sqlite` answer the calls.
//! * `file_times` lets the times of files agree with the clock of a program on SQLite.
//! * `monotonic` keeps the monotonic clock in shared memory, and `vdso` makes a program read it there.
//! * `busy_wait` pauses a thread that keeps polling, so that the timers of other threads can expire.
//! * `injection` makes a program execute system calls for the supervisor.
//! * `template` freezes a program that has started, and makes copies of it.
//! * `turns` runs the threads of a process one at a time, unless `runtimes` finds a managed runtime in it.
//! * `sleepers` knows which threads are still asleep, from the calls that `wakeups` lets it see.
//! * `parking` keeps a thread stopped instead of letting it sleep, while `readiness` watches its descriptors.
//! * `signals` directs a signal for a process at the thread that would take it outside a check.
//! * `go_stacks` records the stacks from which a Go program writes to its sockets.
//! * `frequency` keeps Node.js from sleeping in order to measure the speed of the processor.
//! * `events` stops a thread before it writes an event, and can make that write fail.
//! * `closes` records who closes a connection to the database, and asks `interpreter` whether Python is shutting down.
//! * `ports` replaces the hard-coded ports of a server with free ones.
//! * `listeners` finds out who listens at an address.
//! * `view` protects the real files from changes, with the mounts that `overlay` makes on the
//!   directories that `layout` chooses.
//! * Without user namespaces, `redirect` instead rewrites the calls that `paths` describes, so that
//!   they use the private files of `copies`.
//! * `journal` undoes the changes in a view.
//!
//! # Intercepting another system call
//!
//! 1. Select the call in `filter`. Many calls are selected through a list in the module that
//!    answers them, such as `time::WAITS` or `files::CHANGES`, and then only need an entry there.
//! 2. Return an `Answer` for the call from `State::dispatch` in `tracer`, and put the logic into
//!    the module for its subject. `dispatch` treats any call that it does not know as a wait.
//! 3. Take the number of the call from `libc`. If `libc` does not name it on both x86-64 and ARM64,
//!    declare it in `arch/calls.rs`.

mod arch;
mod busy_wait;
mod closes;
mod copies;
mod elf;
mod events;
mod file_times;
mod files;
mod filter;
mod frequency;
mod go_stacks;
mod identity;
mod injection;
mod interpreter;
mod ipc;
mod journal;
mod layout;
mod listeners;
mod memory;
mod monotonic;
mod network;
mod overlay;
mod parking;
mod paths;
mod peers;
mod ports;
mod readiness;
mod redirect;
mod runtimes;
mod signals;
mod sleepers;
mod sqlite;
mod template;
mod time;
mod timerfd;
mod tracer;
mod turns;
mod vdso;
mod view;
mod wakeups;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, gettid};

use self::events::Decision;
pub use self::runtimes::contains_go;
use self::template::Role;
use self::tracer::{State, Thread};
pub use self::view::{Layer, View, can_confine};
use crate::{Closer, Config, EventWrite, GoStack, Threads, Usage, sys};

/// A supervised program. Dropping it kills the program with all its descendants, and so does the
/// end of this process, however it ends.
///
/// Virtual clocks advance only when the caller advances them, apart from tiny steps that keep
/// successive readings distinct. Advance them only while all threads of the program sleep.
/// Otherwise the program's behavior depends on real timing.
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
        let mut state = State::new(config);
        state.prepare_prelude(&mut command)?;
        sys::trace_on_exec(&mut command, filter);
        Supervisor::start(state, move |state| {
            let _spawning = readiness::begin_spawning();
            let leader = Pid::from_raw(command.spawn()?.id() as i32);
            state.add_leader(leader);
            Ok(leader)
        })
    }

    /// Returns the seccomp filter that a process must install before [`attach`](Self::attach), as
    /// an array of `sock_filter`. `has_view` says whether the program will get a [`View`], which
    /// need not exist in `config` yet.
    ///
    /// The system calls that the filter selects fail until the process is supervised. Until then:
    ///
    /// * The process cannot reach any socket.
    /// * With `has_view`, it cannot open a file for writing.
    /// * If `config` has a view without an overlay, it cannot look up any path.
    /// * If `config` has a SQLite database, it cannot even write to a file or close one.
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
        Supervisor::start(State::new(config), move |state| {
            state.seize(leader).map(|()| leader)
        })
    }

    /// Returns whether the program has become a template; see [`Config::may_freeze`] and [`Config::prelude`].
    pub fn is_frozen(&self) -> bool {
        matches!(lock(&self.state).role, Role::Template(..) | Role::Frozen(_))
    }

    /// Keeps the program from becoming a template, unless it already is one. Call this before the
    /// program gets its first input, such as the expiry of a timer, which later runs may not get.
    pub fn cancel_freezing(&self) {
        let role = &mut lock(&self.state).role;
        if matches!(role, Role::Candidate(_)) {
            *role = Role::Ordinary;
        }
    }

    /// Starts a copy of a [frozen](Self::is_frozen) program, in a new process group. The copy has
    /// the template's [`View`] and server, and writes to the same pipes, so only one copy may run at
    /// a time. Dropping the template waits for the end of all its copies, so drop those first.
    ///
    /// # Errors
    /// Fails if the program is not frozen or has been killed, or if the system is out of resources.
    pub fn copy(&self) -> io::Result<Supervisor> {
        let state = lock(&self.state).fork_template()?;
        Supervisor::take_over(state, State::begin_copy)
    }

    /// Supervises a new fork of a frozen program, which `begin` prepares and resumes.
    fn take_over(
        state: State,
        begin: impl FnOnce(&mut State) -> nix::Result<()> + Send + 'static,
    ) -> io::Result<Supervisor> {
        let pid = state.processes[0];
        let copy = Supervisor::start(state, move |state| Ok(begin(state).and(Ok(pid))?));
        copy.inspect_err(|_| {
            let _ = kill(pid, Signal::SIGKILL);
        })
    }

    /// Returns whether this template or [copy](Self::copy) must not be used any more, because it
    /// could notice something that another copy has done, such as a change to a file.
    pub fn is_stale(&self) -> bool {
        lock(&self.state).is_stale()
    }

    /// Starts the tracer thread. It calls `begin`, which starts the program or attaches to it, and
    /// then handles the program's ptrace stops. Both must happen on one thread, because ptrace
    /// accepts requests only from the thread that is the tracer.
    fn start(
        state: State,
        begin: impl FnOnce(&mut State) -> io::Result<Pid> + Send + 'static,
    ) -> io::Result<Supervisor> {
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        let bell = parking::create_eventfd()?;
        let shared_bell = Arc::clone(&bell);
        let (send_leader, leader) = mpsc::channel();
        let trace = move || {
            // `begin` drops the `Command`, which closes this process's copies of the program's ends
            // of its pipes.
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

    /// Returns the operating system's ID of the program's first process, as opposed to the virtual
    /// ID that the program may see.
    pub fn id(&self) -> i32 {
        self.leader.as_raw()
    }

    /// Returns the threads of the program. If all that are neither held nor parked sleep, and the result
    /// [is still current](Self::is_current), the supervisor has no work pending either.
    ///
    /// Returns `None` while the supervisor is switching to another thread after
    /// [`pass_turn`](Self::pass_turn), and once the program has ended.
    pub fn threads(&self) -> Option<Threads> {
        let state = lock(&self.state);
        if state.turn.is_over {
            state.parking.wake(self.tracer_id);
            return None;
        }
        (!state.threads.is_empty()).then(|| state.list_threads())
    }

    /// Returns whether `threads` is up to date, and no wait of a parked thread is over.
    pub fn is_current(&self, threads: &Threads) -> bool {
        lock(&self.state).is_current(threads.generation)
    }

    /// Tells the supervisor that all `threads` that are neither held nor parked have been found asleep at
    /// the same time. Returns `false`, and ignores that finding, unless `threads` [is current](Self::is_current).
    pub fn confirm_asleep(&self, threads: &Threads) -> bool {
        let mut state = lock(&self.state);
        let is_confirmed = state.confirm_asleep(threads.generation);
        let is_still = is_confirmed && state.may_poll();
        state.parking.still_generation = is_still.then_some(threads.generation);
        if is_still && !state.parking.is_polling() {
            state.parking.wake(self.tracer_id);
        }
        is_confirmed
    }

    /// Returns whether it is certain that no thread has run since the latest [`confirm_asleep`](Self::confirm_asleep).
    pub fn is_still(&self) -> bool {
        let state = lock(&self.state);
        state.parking.still_generation == Some(state.turn.sleepers.generation())
    }

    /// Resumes the [parked](Threads::parked) threads whose waits are over. The supervisor does not always
    /// notice that by itself, so call this regularly while the program may run.
    pub fn attend(&self) {
        let state = lock(&self.state);
        if !state.parking.is_polling() && !state.are_parked_threads_blocked() {
            state.parking.wake(self.tracer_id);
        }
    }

    /// Stops [parking](Threads::parked) threads. Call this before the program gets a signal from
    /// elsewhere, which the supervisor would otherwise notice late.
    pub fn stop_parking(&self) {
        self.change(|state| state.parking.is_closed = true);
    }

    /// Makes a change that can end a wait, and tells the tracer unless a stop will.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        if state.parking.is_polling() || !state.are_parked_threads_blocked() {
            state.parking.wake(self.tracer_id);
        }
    }

    /// Returns whether all processes of the program have exited.
    pub fn has_ended(&self) -> bool {
        lock(&self.state).threads.is_empty()
    }

    /// Returns a descriptor that the caller can poll to learn that the program may have become
    /// idle. It becomes readable when a thread is parked, begins a timed wait, waits for another thread with which
    /// it takes turns, is held back by the supervisor, or exits.
    /// It stays readable until [`reset_bell`](Self::reset_bell) is called.
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }

    /// Clears the pending notifications on the [`bell`](Self::bell) descriptor, so that polling it
    /// blocks again.
    pub fn reset_bell(&self) {
        let _ = rustix::io::read(&self.bell, &mut [0; 8]);
    }

    /// Switches to the next of the [held](Threads::held) threads, which are waiting to run.
    /// Returns `false` if no thread is waiting. The order of the threads is reproducible as long as
    /// all other threads sleep during each call.
    pub fn pass_turn(&self) -> bool {
        let mut state = lock(&self.state);
        let is_waiting = state.held().next().is_some();
        state.turn.is_over = is_waiting;
        if is_waiting {
            state.parking.wake(self.tracer_id);
        }
        is_waiting
    }

    /// Returns the exit status of the program's first process, or `None` while it runs.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        lock(&self.state).exit_status
    }

    /// Returns the time on the monotonic clock since the start.
    pub fn elapsed(&self) -> Duration {
        lock(&self.state).clock.elapsed()
    }

    /// Moves the monotonic clock forward to `elapsed`, without expiring any timer.
    pub fn set_elapsed(&self, elapsed: Duration) {
        lock(&self.state).clock.monotonic.advance_to(elapsed);
    }

    /// Sets the virtual wall clock, in microseconds since 1970-01-01 UTC. Each reading by a thread
    /// is one microsecond later than that thread's previous one, until the readings level off less
    /// than a millisecond after `micros`.
    pub fn set_wall_clock(&self, micros: i64) {
        lock(&self.state).clock.set_wall(micros);
    }

    /// Changes [`Config::is_server_down`] for the program's later connections.
    pub fn set_server_down(&self, is_down: bool) {
        let mut state = lock(&self.state);
        state.config.is_server_down = is_down;
        state.recent_refusals = 0;
    }

    /// Sends `SIGTERM` to the program's first process, unless that has ended.
    pub fn terminate(&self) {
        self.change(|state| {
            if state.exit_status.is_none() {
                let _ = state.signal_process(self.leader, Signal::SIGTERM);
            }
        });
    }

    /// Returns whether the program has read the wall clock since the last call.
    pub fn take_wall_clock_read(&self) -> bool {
        std::mem::take(&mut lock(&self.state).clock.is_wall_read)
    }

    /// Returns whether the program has read the monotonic clock since the last call.
    pub fn take_monotonic_clock_read(&self) -> bool {
        lock(&self.state).clock.monotonic.take_read()
    }

    /// Returns the value of [`elapsed`](Self::elapsed) at which the first timer is due.
    pub fn next_deadline(&self) -> Option<Duration> {
        lock(&self.state).next_timer().map(|(deadline, _)| deadline)
    }

    /// Moves the monotonic clock just past the first timer, and expires that timer. The wall clock
    /// does not move.
    pub fn expire_next(&self) {
        self.change(State::expire_next);
    }

    /// Like [`expire_next`](Self::expire_next), for a program whose threads are all known to sleep. A
    /// thread whose wait expires runs at once, instead of being held until its turn.
    pub fn expire_next_while_idle(&self) {
        self.change(|state| {
            state.give_turn_to_next_timer();
            state.expire_next();
        });
    }

    /// Resumes a thread that the scheduler for SQLite has [stopped](crate::sqlite::Stop), for
    /// example before a transaction. `thread` is the thread's position in order of creation, as in
    /// `Stop::thread`. The program must be idle.
    pub fn proceed(&self, thread: usize) {
        lock(&self.state).proceed(thread);
    }

    /// Sets whether a thread stops before it writes an event, which needs [`Config::watches_events`]. Threads that
    /// have already stopped stay stopped. Call this before each input, because it also ends the effect of
    /// [`fail_event`](Self::fail_event).
    pub fn stop_at_events(&self, is_stopping: bool) {
        lock(&self.state).events.prepare_input(is_stopping);
    }

    /// Returns the write at which a thread of the idle program has stopped. If several threads have stopped, it is
    /// the write whose line sorts first.
    pub fn stopped_event(&self) -> Option<EventWrite> {
        let state = lock(&self.state);
        state.events.first_stop().map(|(_, write)| write.clone())
    }

    /// Lets the [stopped write](Self::stopped_event) proceed.
    pub fn pass_event(&self) {
        lock(&self.state).release_event(Decision::Proceed);
    }

    /// Makes the [stopped write](Self::stopped_event) fail with `EIO`.
    pub fn fail_event(&self) {
        lock(&self.state).release_event(Decision::Fail);
    }

    /// Kills the process of the [stopped write](Self::stopped_event), and no other.
    pub fn kill_at_event(&self) {
        lock(&self.state).kill_at_event();
    }

    /// Suspends the timeouts of all waits that are now in progress, or reinstates them if `is_held`
    /// is false. [`next_deadline`](Self::next_deadline) and [`expire_next`](Self::expire_next)
    /// ignore a suspended timeout, so only an event such as input can end that wait. Waits that
    /// begin later are not affected.
    pub fn hold_waits(&self, is_held: bool) {
        lock(&self.state).hold_waits(is_held);
    }

    /// Declares that the program has finished starting.
    ///
    /// A runtime tries to write logs and caches while it starts, and works just as well if that is
    /// denied. So a denied change counts as [essential](crate::Attempt) to the program's work only
    /// after this call.
    pub fn begin_work(&self) {
        lock(&self.state).is_working = true;
    }

    /// Returns who has closed each of the program's closed connections to its database, by the local port.
    /// Returns `None` without [`Config::watches_closes`], or if the address of the database is unknown.
    pub fn closers(&self) -> Option<BTreeMap<u16, Closer>> {
        let state = lock(&self.state);
        let is_watching = state.config.watches_closes && state.config.network.is_some();
        is_watching.then(|| state.closes.by_port.clone())
    }

    /// Stops tracing the child processes that the program's first process creates from now on, so
    /// that other supervisors can [`attach`](Self::attach) to them. A fork server needs this.
    pub fn release_children(&self) {
        lock(&self.state).releases_children = true;
    }

    /// Returns the program's effects outside its own processes, such as connections and changed files.
    pub fn usage(&self) -> Usage {
        lock(&self.state).usage.clone()
    }

    /// Returns the stack of the latest write of a Go process to a socket. There is none without
    /// [`Config::records_go_stacks`]. `find_inode` returns the inode number of the socket, and is not
    /// called for a program without such writes.
    pub fn go_stack(&self, find_inode: impl FnOnce() -> Option<u64>) -> Option<GoStack> {
        let stacks = &lock(&self.state).go_stacks.by_socket;
        if stacks.is_empty() {
            return None;
        }
        stacks.get(&find_inode()?).cloned()
    }

    /// Returns the files that the program has opened for writing in its private view of the file
    /// system, or has tried to. Only the first 256 are recorded.
    pub fn written_files(&self) -> Vec<PathBuf> {
        lock(&self.state).files.written.clone()
    }

    /// Returns whether a process of the program holds an exclusive lock on a file in its view.
    pub fn holds_file_lock(&self) -> bool {
        lock(&self.state).holds_file_lock()
    }

    /// Returns an entry for each connection on which the idle program may be waiting for a service. It is `None` if
    /// the traffic cannot be seen, as on a Unix socket. A program whose threads are all in plain sleeps waits for none.
    pub fn awaited_services(&self) -> Vec<Option<crate::ServiceTraffic>> {
        let mut state = lock(&self.state);
        if state.threads.values().all(Thread::is_in_virtual_sleep) {
            return Vec::new();
        }
        state.peer_sockets.traffic()
    }

    /// Returns the number of the program's ptrace stops and exits so far. It grows whenever a timed wait ends.
    pub fn stop_count(&self) -> u64 {
        lock(&self.state).stop_count
    }

    /// Returns the real time since the program has sent the latest request that a service has not
    /// answered yet, if there is one. Only requests over TCP are noticed.
    pub fn unanswered_for(&self) -> Option<Duration> {
        lock(&self.state).peer_sockets.unanswered_for()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.change(State::kill);
        if let Some(tracer) = self.tracer.take() {
            let _ = tracer.join();
        }
    }
}
