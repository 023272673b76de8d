//! Keeps a thread stopped at the entry of a wait, instead of letting it sleep in the kernel.
//!
//! Only `/proc` shows whether a thread has fallen asleep, and only a signal can end its sleep. A *parked*
//! thread is known to wait, and its timeout merely resumes it. The supervisor [watches](super::readiness)
//! what the thread waits for, and lets it make its call as soon as that call would return, or a
//! signal is pending. Letting it do so earlier is harmless, since the thread then sleeps as usual.
//!
//! A thread is parked only if the supervisor [sees](State::sees_all_wakeups) everything else that could end
//! its wait. A thread that [takes turns](super::turns) stops at all of its calls, and is therefore also parked at a
//! blocking `recv`. The parked threads are checked:
//!
//! * after each stop of any thread;
//! * all the time, while the other threads are [known to sleep](super::sleepers), because the tracer then
//!   polls the watched descriptors instead of waiting for a stop;
//! * whenever the caller [looks at the program](super::Supervisor::attend).

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use nix::libc;
use nix::sys::ptrace;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd};

use super::arch::{Registers, calls};
use super::readiness::{Siblings, Watch, Watcher, is_any_readable};
use super::time::has_no_timeout;
use super::tracer::{Call, OnExit, State, Thread};
use crate::sys;

/// How long the tracer polls before it looks for the effects of a signal from another process.
const LONGEST_POLL: Duration = Duration::from_millis(100);

/// How long the tracer sleeps between two looks at a thread that is about to begin its wait.
const SHORTEST_SLEEP: Duration = Duration::from_micros(20);

/// `PTRACE_EVENTMSG_SYSCALL_ENTRY`, which tells the stop at the entry of a call from that at its exit.
const ENTRY_MESSAGE: libc::c_long = 1;

/// A thread that has stopped at the entry of an intercepted system call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The registers with which the program has made the call.
    pub(super) original: Registers,
    /// The registers with which the kernel is to execute the call.
    pub(super) changed: Registers,
    /// Whether the thread has been given `changed`. That is put off, because a parked thread seldom needs them.
    pub(super) is_applied: bool,
}

impl Entry {
    /// Returns the entry of a `recv`, if a thread with these registers has stopped there. The filter does not intercept
    /// that call.
    pub(super) fn of_receive(registers: Registers) -> Option<Entry> {
        let call = registers.call();
        let is_entry =
            call.number == libc::SYS_recvfrom && ptrace::getevent(call.tid) == Ok(ENTRY_MESSAGE);
        is_entry.then_some(Entry {
            original: registers,
            changed: registers,
            is_applied: true,
        })
    }

    /// Gives the thread the changed registers, unless it has them.
    pub(super) fn apply(&mut self) {
        if !std::mem::replace(&mut self.is_applied, true) {
            let _ = self.changed.write();
        }
    }
}

#[derive(Debug)]
struct Parked {
    entry: Entry,
    watch: Watch,
}

/// The reason why a thread ceases to be parked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Release {
    /// Its timeout has expired, and nothing else has happened.
    Timeout,
    /// Its call will return at once, because no other thread can take the awaited event.
    Event,
    /// Its call may return, or block in the kernel.
    Uncertain,
}

/// The parked threads of a program, and the means to wake their tracer.
#[derive(Debug, Default)]
pub(super) struct Parking {
    threads: BTreeMap<Pid, Parked>,
    watcher: Option<Watcher>,
    /// The signals that the tracer is to send once no thread is parked.
    signals: Vec<(Pid, Signal)>,
    /// The eventfd that ends a [`Poll`].
    wakeup: Option<Arc<OwnedFd>>,
    is_polling: bool,
    /// The [generation](crate::Threads::generation) at which no thread could run without a stop or a release.
    pub(super) still_generation: Option<u64>,
    /// Whether no thread may be parked any more.
    pub(super) is_closed: bool,
}

/// The descriptors for which a tracer waits while no thread of its program can stop.
#[derive(Debug)]
pub(super) struct Poll {
    wakeup: Arc<OwnedFd>,
    watched: Vec<(Pid, Arc<OwnedFd>)>,
}

impl Poll {
    /// Waits for up to [`LONGEST_POLL`].
    pub(super) fn wait(self) -> Occasion {
        let watched = self.watched.iter().map(|(_, descriptor)| descriptor);
        let all = [&self.wakeup].into_iter().chain(watched);
        let mut all = Vec::from_iter(all.map(|it| PollFd::new(it, PollFlags::IN)));
        if !is_any_readable(&mut all, LONGEST_POLL) {
            return Occasion::Silence;
        }
        if !all[0].revents().is_empty() {
            let _ = rustix::io::read(&self.wakeup, &mut [0; 8]);
        }
        let results = self.watched.iter().zip(&all[1..]);
        let ready = results.filter(|(_, result)| !result.revents().is_empty());
        Occasion::Ready(ready.map(|((tid, _), _)| *tid).collect())
    }
}

/// The event that has woken the tracer.
#[derive(Debug)]
pub(super) enum Occasion {
    /// A thread has stopped, or the caller has woken the tracer.
    Stop,
    /// A [`Poll`] has found the waits of exactly these threads to be over.
    Ready(Vec<Pid>),
    /// A [`Poll`] has timed out.
    Silence,
}

/// Returns an eventfd with which one thread of this process wakes another.
pub(super) fn create_eventfd() -> io::Result<Arc<OwnedFd>> {
    let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
    Ok(Arc::new(eventfd(0, flags)?))
}

/// Returns whether a thread is running or waits for a disk, as opposed to being asleep, stopped or gone.
fn is_runnable(tid: Pid) -> bool {
    let stat = std::fs::read(format!("/proc/{tid}/task/{tid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit(|byte| *byte == b')').next();
    matches!(after_name, Some([b' ', b'R' | b'D', ..]))
}

/// Makes an eventfd readable.
pub(super) fn ring(eventfd: &OwnedFd) {
    let _ = rustix::io::write(eventfd, &1_u64.to_ne_bytes());
}

impl Parking {
    pub(super) fn contains(&self, tid: Pid) -> bool {
        self.threads.contains_key(&tid)
    }

    /// Forgets a thread that has ended.
    pub(super) fn forget(&mut self, tid: Pid) {
        self.threads.remove(&tid);
    }

    /// Returns the threads whose waits would end at once, among those that `is_wanted` accepts.
    fn ready(&self, is_wanted: impl Fn(&Pid) -> bool) -> Vec<Pid> {
        let wanted = self.threads.iter().filter(|(tid, _)| is_wanted(tid));
        let watched = wanted.filter_map(|(tid, it)| Some((*tid, it.watch.descriptor.as_ref()?)));
        let watched = watched.map(|(tid, it)| (tid, PollFd::new(it, PollFlags::IN)));
        let (threads, mut all): (Vec<_>, Vec<_>) = watched.unzip();
        if all.is_empty() || !is_any_readable(&mut all, Duration::ZERO) {
            return Vec::new();
        }
        let has_failed = all.iter().all(|it| it.revents().is_empty());
        let results = threads.into_iter().zip(&all);
        let ready = results.filter(|(_, result)| has_failed || !result.revents().is_empty());
        ready.map(|(tid, _)| tid).collect()
    }

    pub(super) fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// Makes the tracer thread with this ID look at the program. The signal for a tracer that does not poll is
    /// lost if it arrives just before the tracer begins to wait, so the caller must repeat this until it is served.
    pub(super) fn wake(&self, tracer: Pid) {
        match &self.wakeup {
            Some(wakeup) if self.is_polling => ring(wakeup),
            _ => sys::wake_tracer(tracer),
        }
    }
}

impl Thread {
    fn has_expired_wait(&self) -> bool {
        matches!(self.pending, Some((_, OnExit::EndWait(wait))) if wait.has_expired)
    }
}

impl State {
    fn may_park(&self) -> bool {
        // The caller waits for a service in real time, without looking at the program.
        let network = self.config.network.as_ref();
        let has_services = self.usage.has_peers || network.is_some_and(|n| !n.routes.is_empty());
        !self.parking.is_closed
            && self.parking.signals.is_empty()
            && !has_services
            && self.sees_all_wakeups()
    }

    /// Parks a thread instead of resuming it, if it is about to wait. Returns whether it is parked.
    pub(super) fn park(&mut self, entry: Entry) -> bool {
        let call = entry.original.call();
        let thread = &self.threads[&call.tid];
        let is_wait = match thread.pending {
            Some((_, OnExit::EndWait(wait))) => !wait.is_pause,
            Some(_) => false,
            None => has_no_timeout(&call) || call.number == libc::SYS_recvfrom,
        };
        if !is_wait || !self.may_park() {
            return false;
        }
        let siblings = match self.threads.len() {
            1 => Siblings::None,
            _ if self.threads.values().all(Thread::takes_turns) => Siblings::TakeTurns,
            _ => Siblings::Free,
        };
        let watcher = &mut self.parking.watcher;
        watcher.take_if(|it| it.process != thread.process);
        let watcher = watcher.get_or_insert_with(|| Watcher::new(thread.process));
        let Some(watch) = watcher.watch(&call, siblings) else {
            return false;
        };
        let parked = Parked { entry, watch };
        self.parking.threads.insert(call.tid, parked);
        true
    }

    /// Sends a signal to a process. The kernel would not choose a parked thread to take it, so the tracer
    /// releases those first, and the caller must [attend](super::Supervisor::attend) to the program.
    pub(super) fn signal_process(&mut self, process: Pid, signal: Signal) -> nix::Result<()> {
        self.turn.sleepers.note_disturbance(process);
        self.turn.sleepers.note_signal();
        if self.parking.threads.is_empty() {
            return kill(process, signal);
        }
        self.parking.signals.push((process, signal));
        Ok(())
    }

    /// Returns whether every parked thread must stay so. Any thread of this process may ask.
    pub(super) fn are_parked_threads_blocked(&self) -> bool {
        let Parking {
            threads, signals, ..
        } = &self.parking;
        let are_blocked = || {
            self.may_park()
                && !threads
                    .keys()
                    .any(|tid| self.threads[tid].has_expired_wait())
                && self.parking.ready(|_| true).is_empty()
        };
        signals.is_empty() && (threads.is_empty() || are_blocked())
    }

    /// Returns whether some threads are parked, and all others are known to sleep.
    pub(super) fn may_poll(&self) -> bool {
        let is_still =
            |tid: &Pid| self.parking.contains(*tid) || self.turn.sleepers.is_asleep(*tid);
        !self.parking.threads.is_empty() && self.threads.keys().all(is_still)
    }

    /// Returns what the tracer is to wait for next, unless it must wait for a stop.
    pub(super) fn next_poll(&mut self) -> Option<Poll> {
        self.parking.is_polling = false;
        if !self.may_poll() {
            return None;
        }
        let wakeup = self
            .parking
            .wakeup
            .clone()
            .or_else(|| create_eventfd().ok());
        let Some(wakeup) = wakeup else {
            self.parking.is_closed = true;
            self.release_all();
            return None;
        };
        self.parking.wakeup = Some(Arc::clone(&wakeup));
        self.parking.is_polling = true;
        let parked = self.parking.threads.iter();
        let watched = parked.filter_map(|(tid, it)| Some((*tid, it.watch.descriptor.clone()?)));
        let watched = watched.collect();
        Some(Poll { wakeup, watched })
    }

    /// Lets all parked threads make their calls.
    pub(super) fn release_all(&mut self) {
        while let Some((tid, parked)) = self.parking.threads.pop_first() {
            self.hand_to_kernel(tid, parked);
        }
    }

    /// Lets the parked threads begin their waits in the kernel, if `call` would otherwise disturb those. The thread
    /// that makes the call must not have been resumed yet.
    pub(super) fn release_before(&mut self, call: &Call) {
        let parked = &mut self.parking.threads;
        let disturbed = parked.extract_if(.., |_, it| it.watch.is_disturbed_by(call));
        for (tid, parked) in Vec::from_iter(disturbed) {
            self.hand_to_kernel(tid, parked);
        }
    }

    /// Lets a parked thread make its call. If the thread takes turns, this returns only once it sleeps or has stopped
    /// again, so that it meets whatever happens next as if it had never been parked.
    fn hand_to_kernel(&mut self, tid: Pid, parked: Parked) {
        self.release(tid, parked, Release::Uncertain);
        while self.threads[&tid].takes_turns() && is_runnable(tid) {
            std::thread::sleep(SHORTEST_SLEEP);
        }
    }

    /// Resumes the parked threads whose waits may be over.
    pub(super) fn release_woken(&mut self, occasion: &Occasion) {
        if !self.parking.threads.is_empty() && !self.may_park() {
            self.release_all();
        }
        for (process, signal) in std::mem::take(&mut self.parking.signals) {
            self.turn.sleepers.note_disturbance(process);
            let _ = kill(process, signal);
        }
        if self.parking.threads.is_empty() {
            return;
        }
        let may_poll = self.may_poll();
        let may_have_signal =
            self.turn.sleepers.has_had_signal() || matches!(occasion, Occasion::Silence);
        // A signalfd is ready only for the process that has the signal, and a poll by this
        // one would make `epoll` forget it. So the signals come first.
        let parked = self.parking.threads.keys();
        let has_signal = |tid: &Pid| may_have_signal && sys::has_pending_signal(*tid);
        let signaled = Vec::from_iter(parked.clone().copied().filter(has_signal));
        let ready = match occasion {
            Occasion::Ready(threads) => threads.clone(),
            // The next poll will show it.
            _ if may_poll => Vec::new(),
            _ => self.parking.ready(|tid| !signaled.contains(tid)),
        };
        let reason = |tid: &Pid| {
            let reason = if signaled.contains(tid) {
                Release::Uncertain
            } else if ready.contains(tid) {
                Release::Event
            } else {
                let has_expired = self.threads[tid].has_expired_wait();
                has_expired.then_some(Release::Timeout)?
            };
            Some((*tid, reason))
        };
        let woken = Vec::from_iter(parked.filter_map(reason));
        let is_only_one = woken.len() == 1 && may_poll;
        for (tid, mut reason) in woken {
            if reason == Release::Event && !is_only_one {
                reason = Release::Uncertain;
            }
            match (self.parking.threads.remove(&tid), reason) {
                (Some(parked), Release::Uncertain) => self.hand_to_kernel(tid, parked),
                (Some(parked), _) => self.release(tid, parked, reason),
                (None, _) => {}
            }
        }
    }

    fn release(&mut self, tid: Pid, parked: Parked, reason: Release) {
        let mut entry = parked.entry;
        let mut registers = entry.original;
        self.turn.sleepers.remove(tid);
        if reason == Release::Event {
            self.give_turn_to_only_woken(tid);
        }
        let thread = self.thread(tid);
        if let Some((call, OnExit::EndWait(wait))) = thread.pending {
            // The other calls report the real time that has passed.
            let keeps_timeout = matches!(
                call.number,
                calls::SYS_poll | calls::SYS_epoll_wait | libc::SYS_epoll_pwait
            );
            match reason {
                Release::Timeout => {
                    thread.pending = None;
                    if let Some((address, bytes)) = &parked.watch.cleared_events {
                        let _ = call.memory().write(*address, bytes);
                    }
                    registers.skip_call(self.end_wait(&call, wait, (-libc::EINTR).into()));
                    let _ = registers.write();
                }
                // The call can have its real timeout back, and then needs no stop at its exit.
                Release::Event if keeps_timeout => {
                    thread.pending = None;
                    if entry.is_applied {
                        let _ = registers.write();
                    }
                }
                Release::Event | Release::Uncertain => {
                    entry.apply();
                    if wait.has_expired {
                        sys::interrupt(thread.process, tid);
                    }
                }
            }
        }
        let thread = &self.threads[&tid];
        sys::resume(tid, thread.takes_turns() || thread.pending.is_some(), 0);
    }
}
