//! Follows the threads and processes of a program from one ptrace stop to the next.
//!
//! A tracee can be killed at any time, and every request about it then fails. Such errors are
//! ignored, because its exit is reported next.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Mutex;

use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use super::arch::{Registers, calls};
use super::busy_wait::BusyWait;
use super::closes::Closes;
use super::events::Events;
use super::files::{self, FileLog};
use super::go_stacks::GoStacks;
use super::identity::TAKES_PID;
use super::injection::run_to_exit;
use super::interpreter::is_python;
use super::ipc::IPC;
use super::listeners::{SocketId, numbered_entries};
use super::lock;
use super::memory::Memory;
use super::parking::{Entry, Occasion, Parking, Poll, ring};
use super::peers::PeerSockets;
use super::redirect::{self, Listing, Redirection};
use super::sleepers::F_SETOWN_EX;
use super::sqlite::separate_connection;
use super::template::{self, Forker, Role, Sequel};
use super::time::{Clock, UNAVAILABLE, Wait, create_timer, polls_without_waiting};
use super::turns::{Scheduling, Turn};
use super::view::OfferedFile;
use super::wakeups::Futexes;
use crate::{Attempt, Config, Cost, Target, Usage, sys};

pub(super) const OPTIONS: Options = Options::PTRACE_O_EXITKILL
    .union(Options::PTRACE_O_TRACESECCOMP)
    .union(Options::PTRACE_O_TRACESYSGOOD)
    .union(Options::PTRACE_O_TRACEEXEC)
    .union(Options::PTRACE_O_TRACECLONE)
    .union(Options::PTRACE_O_TRACEFORK)
    .union(Options::PTRACE_O_TRACEVFORK);

/// The signal that `PTRACE_O_TRACESYSGOOD` reports at the exit of a system call.
pub(super) const SYSCALL_STOP: i32 = libc::SIGTRAP | 0x80;

/// The maximum number of distinct denied attempts that are recorded. Essential and inessential
/// attempts are counted separately, so that harmless ones cannot crowd out the others.
const ATTEMPTS_MAX: usize = 32;

/// A system call of a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) tid: Pid,
    pub(super) number: i64,
    pub(super) args: [u64; 6],
}

impl Call {
    /// Returns a call that waits until a signal or the tracer interrupts it. It is a `ppoll` without
    /// descriptors or a timeout, because not every processor has `pause`.
    pub(super) fn pause(tid: Pid) -> Call {
        Call {
            tid,
            number: libc::SYS_ppoll,
            args: [0; 6],
        }
    }

    /// Returns the link in `/proc` to the open file on which the call operates. The descriptor of that
    /// file must be the first argument, unless the call is `mmap`.
    pub(super) fn file_link(&self) -> String {
        let at = if self.number == libc::SYS_mmap { 4 } else { 0 };
        descriptor_link(self.tid, self.args[at] as i32)
    }

    pub(super) fn memory(&self) -> Memory {
        Memory(self.tid)
    }
}

/// Returns the link in `/proc` to the file that a process has open under this descriptor.
pub(super) fn descriptor_link(pid: Pid, descriptor: i32) -> String {
    format!("/proc/{pid}/fd/{descriptor}")
}

/// The handling of an intercepted system call.
pub(super) enum Answer {
    /// The kernel executes the system call unchanged.
    Proceed,
    /// The system call is skipped, and the program gets this result.
    Return(i64),
    /// The kernel executes this call instead. The program gets its registers back afterward.
    Change(Call, OnExit),
    /// The program becomes a [template] if it can be copied. Otherwise the call proceeds.
    Freeze,
}

/// The action to take when a system call returns.
#[derive(Clone, Copy, Debug)]
pub(super) enum OnExit {
    EndWait(Wait),
    /// The program gets the kernel's result unchanged.
    Keep,
    TranslatePid,
    /// The call was a `connect` whose address the supervisor has overwritten in the program's
    /// memory. The values are the original bytes and their number, which are to be written back.
    RestoreAddress([u8; 24], usize),
    /// The call has created a process, whose ID it returns.
    TranslateChild,
    /// The call was meant to change a file, so its outcome has to be recorded. The value is the
    /// call as the kernel has executed it, with any redirected paths.
    EndChange(Call),
    /// The program gets this result, unless the call has failed.
    ReplaceSuccess(i64),
    /// The call was replaced with an `mmap` that allocates a buffer for redirected paths. The
    /// thread now makes its original call again.
    EndScratch,
    /// The call was replaced with one that installs the [filter for futex calls](super::wakeups). The thread
    /// now makes its original call again.
    EndFutexFilter,
    /// The call was a `bind`.
    EndBind,
    /// The call was a `socketpair` of a program that may become a [template].
    EndSocketPair,
    /// The call was a `bind` whose port the supervisor has replaced. The value is the port that the
    /// program asked for.
    EndMovedBind(u16),
    /// The call was replaced with another one, such as [`Call::pause`]. The thread now makes its original
    /// call again.
    Repeat,
    /// The call was an `fstat` on the SQLite database. The device number in its result is to be
    /// replaced, so that SQLite does not share locks between the connections of one process.
    SeparateConnection,
    /// The call was a `stat`, whose result is to get the [virtual times](super::file_times) of its file.
    ReplaceFileTimes,
}

#[derive(Debug)]
pub(super) struct Thread {
    /// The thread's position in the order in which the program has created its threads, from 1.
    pub(super) number: usize,
    pub(super) process: Pid,
    /// The parent of this thread's process, or `None` for the program's first process.
    pub(super) parent: Option<Pid>,
    pub(super) random: ChaCha8Rng,
    /// The call whose exit is awaited, as the program made it.
    pub(super) pending: Option<(Call, OnExit)>,
    /// A wait that a signal has interrupted, and that keeps its deadline if it is restarted.
    pub(super) interrupted: Option<(Call, Wait)>,
    /// The number of clock readings that the thread has made with no other intercepted system call
    /// in between. A high number means that it is busy-waiting.
    pub(super) clock_streak: u32,
    pub(super) busy_wait: BusyWait,
    /// The pipe that the thread has most recently opened in place of a timerfd. It is kept here so
    /// that its path exists while the thread opens it.
    pub(super) timer_pipe: Option<OfferedFile>,
    /// The address of a buffer in the program's memory, to which the supervisor writes the
    /// replacement paths for this thread's redirected calls. The thread's stack may be too small
    /// for them, as in Go.
    pub(super) scratch: Option<u64>,
    /// The address of the clock page, if this thread has loaded the program of its process.
    pub(super) clock_page: Option<u64>,
    /// Whether this thread has loaded Python, and the supervisor is to [watch](Config::watches_closes) for its
    /// shutdown. A forked child is not watched, because it usually exits without one.
    pub(super) is_interpreter: bool,
    /// Whether this thread has created the second thread of Node.js, and has yet to make its process stop at
    /// `open`, which the module [`frequency`](super::frequency) needs.
    pub(super) needs_open_filter: bool,
    pub(super) scheduling: Scheduling,
}

/// Everything that is known about a program.
#[derive(Debug)]
pub(super) struct State {
    pub(super) config: Config,
    pub(super) clock: Clock,
    pub(super) threads: BTreeMap<Pid, Thread>,
    /// All processes so far, in order of creation.
    pub(super) processes: Vec<Pid>,
    /// The inode numbers of the pipes that the program has been given in place of timerfds.
    pub(super) timer_pipes: BTreeSet<u64>,
    /// The file that the program has been given with the [frequency](super::frequency) of the processor.
    pub(super) frequency_file: Option<OfferedFile>,
    pub(super) usage: Usage,
    pub(super) files: FileLog,
    pub(super) go_stacks: GoStacks,
    pub(super) events: Events,
    pub(super) closes: Closes,
    /// The latest listing of each directory with private entries, by the process and the descriptor that read it.
    pub(super) listings: BTreeMap<(Pid, i32, PathBuf), Listing>,
    /// Whether the program has the second seccomp filter, which intercepts `execve` so that its
    /// path can be redirected to a private copy.
    pub(super) stops_at_executions: bool,
    /// The Unix sockets that the program has bound.
    pub(super) own_sockets: BTreeSet<SocketId>,
    pub(super) peer_sockets: PeerSockets,
    /// Whether the program has finished starting, as declared by
    /// [`Supervisor::begin_work`](super::Supervisor::begin_work). Only from then on does a denied
    /// change count as essential to the program's work.
    pub(super) is_working: bool,
    /// The number of connections that an outage has refused since a timer last expired.
    pub(super) recent_refusals: u32,
    /// Whether new children of the program's first process are left untraced, so that other
    /// supervisors can attach to them. A fork server needs this.
    pub(super) releases_children: bool,
    /// The new child processes from which the supervisor is to detach at their first ptrace stop.
    leaving: BTreeSet<Pid>,
    pub(super) exit_status: Option<ExitStatus>,
    pub(super) stop_count: u64,
    pub(super) turn: Turn,
    pub(super) parking: Parking,
    pub(super) futexes: Futexes,
    /// The original details of each signal that has been [passed on](super::signals) to a thread.
    pub(super) passed_signals: BTreeMap<(Pid, i32), sys::SignalInfo>,
    pub(super) role: Role,
    pub(super) sequel: Sequel,
    /// The process that has loaded the program, if the program is a fork of that process.
    pub(super) original: Option<Pid>,
    /// The next work of the tracer thread, if the program has just become a template.
    pub(super) forker: Option<Forker>,
    /// New threads whose first ptrace stop arrived before the event that reports their creation.
    /// They stay stopped until that event arrives.
    unannounced: BTreeSet<Pid>,
    threads_created: usize,
    has_options: bool,
    is_killed: bool,
}

impl Thread {
    pub(super) fn is_held(&self) -> bool {
        matches!(self.scheduling, Scheduling::Held(_))
    }

    fn is_waiting(&self) -> bool {
        self.is_held() || matches!(self.pending, Some((_, OnExit::EndWait(_) | OnExit::Repeat)))
    }
}

/// Handles the ptrace stops of the calling thread's tracees until none is left. Writes to the
/// eventfd `bell` whenever the program may have become idle.
pub(super) fn run(state: &Mutex<State>, bell: &OwnedFd) {
    sys::accept_wakeups();
    let mut poll: Option<Poll> = None;
    loop {
        let occasion = poll.take().map_or(Occasion::Stop, Poll::wait);
        let stop = match occasion {
            Occasion::Stop => sys::wait_for_tracee(true),
            Occasion::Ready(_) => Ok(None),
            Occasion::Silence => sys::wait_for_tracee(false),
        };
        let Ok(stop) = stop else {
            return;
        };
        let mut state = lock(state);
        if let Some((tid, status)) = stop {
            Cost::Stop.count();
            state.stop_count += 1;
            state.handle(tid, status);
        }
        state.release_woken(&occasion);
        let has_paused = stop.is_some_and(|(tid, _)| {
            state.threads.get(&tid).is_none_or(Thread::is_waiting)
                || state.turn.sleepers.contains(tid)
                || state.parking.contains(tid)
        });
        state.pass_turn();
        poll = state.next_poll();
        let forker = state.forker.take();
        drop(state);
        if has_paused || forker.is_some() {
            ring(bell);
        }
        if let Some(forker) = forker {
            forker.serve();
        }
    }
}

impl State {
    pub(super) fn new(config: Config) -> State {
        let mut clock = Clock::default();
        if let Some(micros) = config.environment.and_then(|e| e.wall_micros) {
            clock.set_wall(micros);
        }
        let role = if config.may_freeze {
            Role::Candidate(Default::default())
        } else {
            Role::Ordinary
        };
        State {
            config,
            clock,
            threads: BTreeMap::new(),
            processes: Vec::new(),
            timer_pipes: BTreeSet::new(),
            frequency_file: None,
            usage: Usage::default(),
            files: FileLog::default(),
            go_stacks: GoStacks::default(),
            events: Events::default(),
            closes: Closes::default(),
            listings: BTreeMap::new(),
            stops_at_executions: false,
            own_sockets: BTreeSet::new(),
            peer_sockets: PeerSockets::default(),
            is_working: false,
            recent_refusals: 0,
            releases_children: false,
            leaving: BTreeSet::new(),
            exit_status: None,
            stop_count: 0,
            turn: Turn::default(),
            parking: Parking::default(),
            futexes: Futexes::default(),
            passed_signals: BTreeMap::new(),
            role,
            sequel: Sequel::None,
            original: None,
            forker: None,
            unannounced: BTreeSet::new(),
            threads_created: 0,
            has_options: false,
            is_killed: false,
        }
    }

    /// Returns the state of `fork`, a fork of the program's only thread that continues as a program
    /// of its own. It has the same virtual process ID, clocks and random numbers.
    pub(super) fn for_fork(&self, fork: Pid, config: Config) -> State {
        let original = &self.threads[&self.processes[0]];
        let thread = Thread {
            process: fork,
            random: original.random.clone(),
            timer_pipe: None,
            ..*original
        };
        State {
            clock: self.clock.for_fork(original.process, fork),
            threads: BTreeMap::from([(fork, thread)]),
            processes: [&[fork], &self.processes[1..]].concat(),
            usage: self.usage.clone(),
            files: self.files.clone(),
            stops_at_executions: self.stops_at_executions,
            turn: self.turn.clone(),
            threads_created: self.threads_created,
            has_options: true,
            original: self.original.or(Some(original.process)),
            ..State::new(config)
        }
    }

    pub(super) fn add_leader(&mut self, leader: Pid) {
        let seed = self.config.environment.map_or(0, |e| e.seed);
        self.add_thread(leader, leader, None, ChaCha8Rng::seed_from_u64(seed));
    }

    /// Begins to trace the threads of a running process.
    pub(super) fn seize(&mut self, leader: Pid) -> io::Result<()> {
        ptrace::seize(leader, OPTIONS)?;
        self.has_options = true;
        self.add_leader(leader);
        for tid in numbered_entries(&format!("/proc/{leader}/task")) {
            if tid != leader && ptrace::seize(tid, OPTIONS).is_ok() {
                self.add_thread(tid, leader, None, ChaCha8Rng::seed_from_u64(0));
            }
        }
        Ok(())
    }

    fn add_thread(&mut self, tid: Pid, process: Pid, parent: Option<Pid>, random: ChaCha8Rng) {
        self.threads_created += 1;
        let thread = Thread {
            number: self.threads_created,
            process,
            parent,
            random,
            pending: None,
            interrupted: None,
            clock_streak: 0,
            busy_wait: BusyWait::default(),
            timer_pipe: None,
            scratch: None,
            clock_page: None,
            is_interpreter: false,
            needs_open_filter: false,
            scheduling: Scheduling::Free,
        };
        self.threads.insert(tid, thread);
        self.processes.extend((tid == process).then_some(tid));
    }

    pub(super) fn thread(&mut self, tid: Pid) -> &mut Thread {
        let thread = self.threads.get_mut(&tid);
        thread.expect("only known threads are served")
    }

    /// Records an attempt that is being denied.
    pub(super) fn deny(&mut self, target: Target, is_essential: bool) {
        self.add_attempt(Attempt {
            target,
            is_essential,
            needs_namespaces: false,
        });
    }

    /// Records that the program is denied a change to `target`, because the sandbox cannot give it
    /// a private copy of that file or object.
    pub(super) fn deny_for_view(&mut self, target: Target, is_essential: bool) {
        let needs_namespaces = self
            .config
            .view
            .as_ref()
            .is_some_and(|view| !view.has_overlay());
        self.add_attempt(Attempt {
            target,
            is_essential,
            needs_namespaces,
        });
    }

    fn add_attempt(&mut self, attempt: Attempt) {
        let denied = &mut self.usage.denied;
        let alike = denied
            .iter()
            .filter(|old| old.is_essential == attempt.is_essential);
        if alike.count() < ATTEMPTS_MAX && !denied.contains(&attempt) {
            denied.push(attempt);
        }
    }

    /// Kills all tracees, and those that appear later.
    pub(super) fn kill(&mut self) {
        self.is_killed = true;
        self.parking.is_closed = true;
        // This closes the channel on which the tracer of a template waits for requests.
        self.role = Role::Ordinary;
        let processes = self.threads.values().map(|thread| thread.process);
        for pid in processes.chain(self.unannounced.iter().copied()) {
            let _ = kill(pid, Signal::SIGKILL);
        }
    }

    fn handle(&mut self, tid: Pid, status: i32) {
        if !libc::WIFSTOPPED(status) {
            self.end_sqlite_thread(tid);
            if self.threads.remove(&tid).is_none_or(|it| it.process == tid) {
                self.turn.sleepers.note_signal();
            }
            self.parking.forget(tid);
            // The thread may have ended its whole process, and a parked thread would hide that.
            self.release_all();
            self.futexes.forget(tid);
            self.turn.sleepers.note_disturbance(tid);
            self.unannounced.remove(&tid);
            self.leaving.remove(&tid);
            self.clock.forget(tid);
            self.events.forget(tid);
            self.go_stacks.forget(tid);
            self.closes.forget(tid);
            if self.processes.first() == Some(&tid) {
                self.exit_status.get_or_insert(ExitStatus::from_raw(status));
            }
            return;
        }
        // A parked thread can stop again only if another one has taken over its ID with `execve`.
        self.parking.forget(tid);
        if self.is_killed {
            let _ = kill(tid, Signal::SIGKILL);
            return;
        }
        if self.leaving.remove(&tid) {
            let _ = ptrace::detach(tid, None);
            return;
        }
        if !self.threads.contains_key(&tid) {
            self.unannounced.insert(tid);
            return;
        }
        let mut signal = 0;
        let mut entry = None;
        let _ = match (status >> 16, libc::WSTOPSIG(status)) {
            (libc::PTRACE_EVENT_SECCOMP, _) => self.enter_call(tid).map(|it| entry = it),
            (libc::PTRACE_EVENT_EXEC, _) => self.end_exec(tid),
            // Each new thread begins with this stop if the process was attached with
            // `PTRACE_SEIZE`.
            (libc::PTRACE_EVENT_STOP, _) => Ok(()),
            (1.., _) => self.add_child(tid),
            (_, SYSCALL_STOP) => self.exit_call(tid),
            (_, libc::SIGTRAP) if !self.has_options => {
                self.has_options = true;
                ptrace::setoptions(tid, OPTIONS).and_then(|()| self.start_program(tid))
            }
            // Each new thread begins with a `SIGSTOP`, and the supervisor sends one to interrupt a
            // wait. The program must not receive it.
            (_, libc::SIGSTOP) => Ok(()),
            (_, other) => {
                signal = self.direct_signal(tid, other);
                Ok(())
            }
        };
        if self.forker.is_none() {
            self.resume_from(tid, signal, entry);
        }
    }

    /// Handles the stop in an `execve` that has succeeded. Calls can be injected only after its exit.
    fn end_exec(&mut self, tid: Pid) -> nix::Result<()> {
        let exit = run_to_exit(tid);
        self.start_program(tid).and(exit)
    }

    fn start_program(&mut self, tid: Pid) -> nix::Result<()> {
        self.end_sqlite_thread(tid);
        self.go_stacks.forget(tid);
        self.closes.forget(tid);
        self.futexes.forget(tid);
        self.release_all();
        // The thread that called `execve` has taken over the ID of its process, and is alone.
        self.threads
            .retain(|other, thread| *other == tid || thread.process != tid);
        self.thread(tid).pending = None;
        self.thread(tid).scratch = None;
        self.thread(tid).clock_page = None;
        self.thread(tid).is_interpreter = self.config.watches_closes && is_python(tid);
        self.thread(tid).scheduling = Scheduling::Free;
        if self.config.environment.is_some() || self.config.has_virtual_timers {
            self.patch_auxiliary_vector(tid)?;
        }
        Ok(())
    }

    fn add_child(&mut self, tid: Pid) -> nix::Result<()> {
        let child = Pid::from_raw(ptrace::getevent(tid)? as i32);
        let call = Registers::read(tid)?.call();
        let is_virtual = self.config.environment.is_some();
        let is_released = self.releases_children && self.processes.first() == Some(&tid);
        let creator = self.thread(tid);
        let random = ChaCha8Rng::from_rng(&mut creator.random);
        let process = creator.process;
        let parent = creator.parent;
        if Path::new(&format!("/proc/{process}/task/{child}")).exists() {
            self.add_thread(child, process, parent, random);
            self.schedule_new_thread(tid, child);
            self.end_prelude();
        } else if is_released {
            // Record the child as one of the program's processes, so that its parent is still
            // allowed to send it signals.
            self.processes.push(child);
            if self.unannounced.remove(&child) {
                return ptrace::detach(child, None);
            }
            self.leaving.insert(child);
        } else {
            creator.pending = is_virtual.then_some((call, OnExit::TranslateChild));
            self.add_thread(child, child, Some(process), random);
        }
        if self.unannounced.remove(&child) {
            self.resume(child, 0);
        }
        Ok(())
    }

    /// Answers an intercepted call. Returns `None` if the thread has left the entry of that call.
    fn enter_call(&mut self, tid: Pid) -> nix::Result<Option<Entry>> {
        let original = Registers::read(tid)?;
        let mut registers = original;
        let call = registers.call();
        let entry = |changed, is_applied| {
            Some(Entry {
                original,
                changed,
                is_applied,
            })
        };
        if self.observe(&call) || polls_without_waiting(&call) {
            return Ok(entry(original, true));
        }
        let answer = self.answer(&call);
        if self.thread(tid).clock_streak == 0 {
            self.clock.monotonic.end_busy_wait();
        }
        match answer.unwrap_or_else(|errno| Answer::Return(-(errno as i64))) {
            Answer::Proceed => return Ok(entry(original, true)),
            Answer::Freeze => return self.freeze(tid).map(|()| None),
            Answer::Return(result) => registers.skip_call(result),
            Answer::Change(changed, on_exit) => {
                registers.replace_call(&changed);
                self.thread(tid).pending = Some((call, on_exit));
            }
        }
        Ok(entry(registers, false))
    }

    fn answer(&mut self, call: &Call) -> nix::Result<Answer> {
        if let Some(answer) = self.watch_prelude(call) {
            return Ok(answer);
        }
        // This comes early, because a pause must not end the streak of clock readings.
        if let Some(pause) = self.watch_busy_wait(call) {
            return Ok(pause);
        }
        let thread = self.thread(call.tid);
        let streak = std::mem::take(&mut thread.clock_streak);
        thread.interrupted.take_if(|(earlier, _)| earlier != call);
        self.check_signal(call)?;
        self.watch_for_copies(call);
        if let Some(answer) = self.watch_go_writes(call)? {
            return Ok(answer);
        }
        if let Some(answer) = self.watch_closes(call)? {
            return Ok(answer);
        }
        if let Some(answer) = self.watch_events(call)? {
            return Ok(answer);
        }
        if let Some(answer) = self.offer_frequency(call)? {
            return Ok(answer);
        }
        if let Some(answer) = self.watch_futexes(call)? {
            return Ok(answer);
        }
        let redirected = match self.redirect(call)? {
            Redirection::Call(redirected) => redirected,
            Redirection::Answered(answer) => return Ok(answer),
        };
        Ok(match self.dispatch(&redirected, streak)? {
            Answer::Proceed if redirected != *call => Answer::Change(redirected, OnExit::Keep),
            answer => answer,
        })
    }

    /// Passes an intercepted system call to its handler. `streak` is the number of consecutive
    /// clock readings that the thread has made directly before this call.
    fn dispatch(&mut self, call: &Call, streak: u32) -> nix::Result<Answer> {
        let process = self.thread(call.tid).process;
        // The handlers below take every `fcntl` for a request about a lock.
        if call.number == libc::SYS_fcntl && call.args[1] as i32 == F_SETOWN_EX {
            self.turn.sleepers.note_directed_signals();
            return Ok(Answer::Proceed);
        }
        if let Some(answer) = self.answer_for_sqlite(call)? {
            return Ok(answer);
        }
        match call.number {
            libc::SYS_bind => Ok(self.begin_bind(call)),
            libc::SYS_flock | libc::SYS_fcntl => Ok(self.note_lock()),
            number if files::is_change(number) => self.begin_change(call),
            number if redirect::is_lookup(number) => Ok(Answer::Proceed),
            number if template::CALLS.contains(&number) => Ok(self.answer_for_copies(call)),
            number if IPC.contains(&number) => self.check_ipc(),
            libc::SYS_connect | libc::SYS_sendto | libc::SYS_sendmsg | libc::SYS_sendmmsg => {
                self.check_destination(call)
            }
            libc::SYS_clock_gettime | libc::SYS_gettimeofday | calls::SYS_time => {
                self.read_clock(call, streak)
            }
            calls::SYS_alarm
            | libc::SYS_setitimer
            | libc::SYS_getitimer
            | libc::SYS_timerfd_settime
            | libc::SYS_timerfd_gettime => self.use_timer(call),
            libc::SYS_timer_create => create_timer(call),
            libc::SYS_timer_settime => Ok(Answer::Return(0)),
            libc::SYS_timerfd_create => self.create_timerfd(call),
            libc::SYS_getrandom => self.fill_random(call.tid, call.args[0], call.args[1]),
            libc::SYS_read => self.read_device(call),
            libc::SYS_getpid => Ok(Answer::Return(self.virtual_pid(process.as_raw().into()))),
            libc::SYS_getppid => Ok(Answer::Return(self.parent_pid(call))),
            calls::SYS_getpgrp => Ok(Answer::Change(*call, OnExit::TranslatePid)),
            libc::SYS_waitid => Ok(self.translate_pids(call)),
            number if TAKES_PID.contains(&number) => Ok(self.translate_pids(call)),
            number if UNAVAILABLE.contains(&number) => Err(Errno::ENOSYS),
            _ => self.begin_wait(call),
        }
    }

    fn exit_call(&mut self, tid: Pid) -> nix::Result<()> {
        let Some((call, on_exit)) = self.thread(tid).pending.take() else {
            return Ok(());
        };
        let mut registers = Registers::read(tid)?;
        let result = registers.result();
        let mut repeat = || {
            registers.prepare_call(&call, registers.call_address());
            registers.write()
        };
        let result = match on_exit {
            OnExit::EndWait(wait) if wait.is_pause => return repeat(),
            OnExit::EndWait(wait) => self.end_wait(&call, wait, result),
            OnExit::Keep => result,
            OnExit::ReplaceSuccess(_) | OnExit::EndScratch if result < 0 => result,
            OnExit::ReplaceSuccess(value) => value,
            OnExit::EndScratch => {
                self.thread(tid).scratch = Some(result as u64);
                return repeat();
            }
            OnExit::Repeat => return repeat(),
            OnExit::EndFutexFilter => {
                if result == 0 {
                    self.begin_seeing_futexes(tid);
                }
                return repeat();
            }
            OnExit::SeparateConnection => separate_connection(&call, result),
            OnExit::ReplaceFileTimes => {
                if result == 0 {
                    let _ = self.replace_file_times(&call);
                }
                result
            }
            OnExit::RestoreAddress(bytes, length) => {
                if self.overwritten_address(&call).is_none() {
                    let _ = call.memory().write(call.args[1], &bytes[..length]);
                }
                result
            }
            OnExit::TranslatePid => self.translate_result(&call, result),
            OnExit::EndChange(executed) => self.end_change(&executed, result),
            OnExit::EndBind => self.end_bind(&call, result),
            OnExit::EndSocketPair => self.end_socket_pair(&call, result),
            OnExit::EndMovedBind(port) => self.end_moved_bind(&call, port, result),
            OnExit::TranslateChild => self.virtual_pid(result),
        };
        registers.finish_call(&call, result);
        registers.write()
    }
}
