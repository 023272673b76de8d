//! Keeps a thread stopped at the entry of a wait, instead of letting it sleep in the kernel.
//!
//! Only `/proc` shows whether a thread has fallen asleep, and only a signal can end its sleep. A *parked*
//! thread is known to wait, and its timeout merely resumes it. The supervisor [watches](super::readiness)
//! what the thread waits for, and lets it make its call as soon as that call would return, or a
//! signal is pending. Letting it do so earlier is harmless, since the thread then sleeps as usual.
//!
//! A thread is parked only if the supervisor [sees](State::sees_all_wakeups) everything else that could end
//! its wait. The parked threads are checked:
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
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd};

use super::arch::{Registers, calls};
use super::readiness::{Watch, Watcher, is_any_readable};
use super::time::has_no_timeout;
use super::tracer::{OnExit, State, Thread};
use crate::sys;

/// How long the tracer polls before it looks for the effects of a signal from another process.
const LONGEST_POLL: Duration = Duration::from_millis(100);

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
            None => has_no_timeout(&call),
        };
        if !is_wait || !self.may_park() {
            return false;
        }
        let is_alone = self.threads.len() == 1;
        let watcher = &mut self.parking.watcher;
        watcher.take_if(|it| it.process != thread.process);
        let watcher = watcher.get_or_insert_with(|| Watcher::new(thread.process));
        let Some(watch) = watcher.watch(&call, is_alone) else {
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
        let is_blocked = |(tid, parked): (&Pid, &Parked)| {
            !self.threads[tid].has_expired_wait() && !parked.watch.is_ready()
        };
        let Parking {
            threads, signals, ..
        } = &self.parking;
        signals.is_empty()
            && (threads.is_empty() || self.may_park() && threads.iter().all(is_blocked))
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
            self.release(tid, parked, Release::Uncertain);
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
        let is_ready = |tid: &Pid, parked: &Parked| match occasion {
            Occasion::Ready(threads) => threads.contains(tid),
            // The next poll will show it.
            _ if may_poll => false,
            _ => parked.watch.is_ready(),
        };
        let reason = |(tid, parked): (&Pid, &Parked)| {
            // A signalfd is ready only for the process that has the signal, and a poll by this
            // one would make `epoll` forget it. So the signals come first.
            let reason = if may_have_signal && sys::has_pending_signal(*tid) {
                Release::Uncertain
            } else if is_ready(tid, parked) {
                Release::Event
            } else {
                let has_expired = self.threads[tid].has_expired_wait();
                has_expired.then_some(Release::Timeout)?
            };
            Some((*tid, reason))
        };
        let woken = Vec::from_iter(self.parking.threads.iter().filter_map(reason));
        let is_only_one = woken.len() == 1 && may_poll;
        for (tid, mut reason) in woken {
            if reason == Release::Event && !is_only_one {
                reason = Release::Uncertain;
            }
            if let Some(parked) = self.parking.threads.remove(&tid) {
                self.release(tid, parked, reason);
            }
        }
    }

    fn release(&mut self, tid: Pid, parked: Parked, reason: Release) {
        let mut entry = parked.entry;
        let mut registers = entry.original;
        self.turn.sleepers.remove(tid);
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
