//! Finds out whether a wait would block, without letting its thread make the call.
//!
//! The supervisor copies the awaited descriptors with `pidfd_getfd`, and polls the copies. That takes
//! no event away from the program, even from an edge-triggered `epoll`. Container runtimes forbid
//! that call by default, in which case only waits without descriptors can be watched.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::socket::{SockaddrStorage, getpeername, getsockopt, sockopt};
use nix::sys::time::TimeVal;
use nix::unistd::Pid;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{PollFd, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::arch::calls;
use super::tracer::Call;
use crate::{can_spare_descriptor, sys};

/// The most descriptors that are watched for one wait. Each costs three system calls.
const DESCRIPTORS_MAX: usize = 16;

/// The number of watches that are kept for later waits. Each thread of a worker may have its own connection.
const RECENT_WATCHES: usize = 16;

/// The size of `struct pollfd`, and the offset of its field `revents`.
const POLLFD_BYTES: usize = 8;
const REVENTS_OFFSET: usize = 6;

/// The events for which each set of `select` waits.
const SELECT_EVENTS: [EventFlags; 3] = [EventFlags::IN, EventFlags::OUT, EventFlags::PRI];

/// A child of this process inherits all descriptors until it executes its program. If a copy of a
/// socket were among them, the socket would stay open after its owner has closed it. So any number
/// of threads may spawn, or else one thread may have such a copy.
static SPAWNING: RwLock<()> = RwLock::new(());

/// Keeps all supervisors from copying sockets and pipes until the result is dropped.
pub(super) fn begin_spawning() -> RwLockReadGuard<'static, ()> {
    SPAWNING.read().unwrap_or_else(PoisonError::into_inner)
}

/// The condition that ends a thread's wait, apart from signals and its timeout.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// An `epoll` instance that is readable whenever the wait would end.
    pub(super) descriptor: Option<Arc<OwnedFd>>,
    /// The descriptors of the program for which the thread waits.
    awaited: Vec<RawFd>,
    /// The address and the content of an array of `pollfd` after a timeout, if that changes it.
    pub(super) cleared_events: Option<(u64, Vec<u8>)>,
}

impl Watch {
    /// Returns whether `call`, made by another thread, may close or reconfigure an awaited descriptor. That has no
    /// effect on a wait which the kernel has begun.
    pub(super) fn is_disturbed_by(&self, call: &Call) -> bool {
        let is_awaited = |at: usize| self.awaited.contains(&(call.args[at] as RawFd));
        match call.number {
            libc::SYS_close | libc::SYS_fcntl | libc::SYS_ioctl | libc::SYS_setsockopt => {
                is_awaited(0)
            }
            calls::SYS_dup2 | libc::SYS_dup3 => is_awaited(1),
            libc::SYS_close_range => !self.awaited.is_empty(),
            _ => false,
        }
    }
}

/// The other threads in the process of a thread that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Siblings {
    None,
    /// They stop at every system call.
    TakeTurns,
    /// They can close a descriptor unseen.
    Free,
}

/// A descriptor of the program with the awaited events, or with `None` if it is an `epoll` instance.
type Interest = (RawFd, Option<EventFlags>);

/// Creates the watches for one process.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) process: Pid,
    pidfd: Option<OwnedFd>,
    supervisor: Pid,
    /// The latest watches for single descriptors, since a program waits for the same ones again and
    /// again. Each has the number that its `epoll` instance knows the descriptor by, unless it is a copy of
    /// the program's own instance.
    recent: VecDeque<(Interest, Arc<OwnedFd>, Option<RawFd>)>,
}

impl Watcher {
    pub(super) fn new(process: Pid) -> Watcher {
        let id = rustix::process::Pid::from_raw(process.as_raw());
        Watcher {
            process,
            pidfd: id.and_then(|id| pidfd_open(id, PidfdFlags::empty()).ok()),
            supervisor: Pid::this(),
            recent: VecDeque::new(),
        }
    }

    /// Returns the watch for `call`, which waits, or `None` if only the kernel can tell when it ends.
    pub(super) fn watch(&mut self, call: &Call, siblings: Siblings) -> Option<Watch> {
        let is_alone = siblings == Siblings::None;
        let sees_closes = siblings != Siblings::Free;
        let [first, second, third, fourth, fifth, sixth] = call.args;
        match call.number {
            libc::SYS_nanosleep | libc::SYS_clock_nanosleep => Some(Watch::default()),
            libc::SYS_futex => {
                let is_private = second as i32 & libc::FUTEX_PRIVATE_FLAG != 0;
                let blocks = || call.memory().read(first) == Ok((third as u32).to_ne_bytes());
                (is_alone && is_private && blocks()).then(Watch::default)
            }
            // These calls have a signal mask of their own.
            libc::SYS_ppoll if fourth != 0 => None,
            libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 if fifth != 0 => None,
            libc::SYS_pselect6 if sixth != 0 => None,
            // These calls keep a file open if another thread closes it, which a watch does not.
            calls::SYS_poll | libc::SYS_ppoll if sees_closes => self.watch_poll(call),
            calls::SYS_select | libc::SYS_pselect6 if sees_closes => {
                self.watch_all(&select_interests(call)?)
            }
            libc::SYS_recvfrom if sees_closes && third > 0 && fourth as i32 == 0 => {
                self.blocks_until_readable(first as RawFd)?.then_some(())?;
                self.watch_all(&[(first as RawFd, Some(EventFlags::IN))])
            }
            calls::SYS_epoll_wait | libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2
                if third as i32 > 0 =>
            {
                self.watch_all(&[(first as RawFd, None)])
            }
            _ => None,
        }
    }

    /// Returns whether a descriptor is a connected socket on which a plain `recv` waits for data without a timeout.
    fn blocks_until_readable(&self, descriptor: RawFd) -> Option<bool> {
        let _no_spawning = SPAWNING.try_write().ok()?;
        let socket = self.copy(descriptor)?;
        Some(
            fcntl(&socket, FcntlArg::F_GETFL).ok()? & libc::O_NONBLOCK == 0
                && getsockopt(&socket, sockopt::ReceiveTimeout).ok()? == TimeVal::new(0, 0)
                && getpeername::<SockaddrStorage>(socket.as_raw_fd()).is_ok(),
        )
    }

    /// Copies a descriptor of the program. The caller must have locked [`SPAWNING`].
    fn copy(&self, descriptor: RawFd) -> Option<OwnedFd> {
        pidfd_getfd(self.pidfd.as_ref()?, descriptor, PidfdGetfdFlags::empty()).ok()
    }

    fn watch_poll(&mut self, call: &Call) -> Option<Watch> {
        let [address, count, ..] = call.args;
        let count = Some(count as u32 as usize).filter(|count| *count <= DESCRIPTORS_MAX)?;
        let mut bytes = vec![0; count * POLLFD_BYTES];
        call.memory().read_into(address, &mut bytes).ok()?;
        let mut interests = Vec::new();
        let mut has_old_events = false;
        for entry in bytes.as_chunks_mut::<POLLFD_BYTES>().0 {
            let descriptor = RawFd::from_ne_bytes([entry[0], entry[1], entry[2], entry[3]]);
            // The flags of `poll` and `epoll` have the same values.
            let events = u16::from_ne_bytes([entry[4], entry[5]]);
            if descriptor >= 0 {
                let events = EventFlags::from_bits_retain(events.into());
                interests.push((descriptor, Some(events)));
            }
            has_old_events |= entry[REVENTS_OFFSET..] != [0, 0];
            entry[REVENTS_OFFSET..].fill(0);
        }
        Some(Watch {
            cleared_events: has_old_events.then_some((address, bytes)),
            ..self.watch_all(&interests)?
        })
    }

    fn watch_all(&mut self, interests: &[Interest]) -> Option<Watch> {
        let descriptor = match *interests {
            [] => None,
            [only] => Some(self.recent_or_new(only)?),
            _ if interests.len() <= DESCRIPTORS_MAX => Some(self.create(interests)?.0),
            _ => return None,
        };
        Some(Watch {
            descriptor,
            awaited: interests.iter().map(|(number, _)| *number).collect(),
            cleared_events: None,
        })
    }

    /// Returns an `epoll` instance for one interest.
    fn recent_or_new(&mut self, interest: Interest) -> Option<Arc<OwnedFd>> {
        if let Some(at) = self.recent.iter().position(|known| known.0 == interest) {
            let (_, instance, number) = &self.recent[at];
            let ours = (self.supervisor, instance.as_raw_fd());
            if sys::is_same_file((self.process, interest.0), ours, *number) {
                return Some(Arc::clone(instance));
            }
            self.recent.remove(at);
        }
        let (instance, number) = self.create(&[interest])?;
        self.recent.truncate(RECENT_WATCHES - 1);
        let known = (interest, Arc::clone(&instance), number);
        self.recent.push_front(known);
        Some(instance)
    }

    /// Returns an `epoll` instance for the interests, and the number of the last descriptor that was
    /// added to it.
    fn create(&self, interests: &[Interest]) -> Option<(Arc<OwnedFd>, Option<RawFd>)> {
        let pidfd = self.pidfd.as_ref()?;
        let _no_spawning = SPAWNING.try_write().ok()?;
        let mut number = None;
        let instance = if let [(descriptor, None)] = *interests {
            // Any other kind of descriptor gives `EINVAL`.
            self.copy(descriptor)
                .filter(|it| epoll::delete(it, pidfd) == Err(Errno::NOENT))?
        } else {
            let instance = epoll::create(CreateFlags::CLOEXEC).ok()?;
            for (descriptor, events) in interests {
                // The entry outlives the copy, for as long as the program has the file open.
                let copy = self.copy(*descriptor)?;
                epoll::add(&instance, &copy, EventData::new_u64(0), (*events)?).ok()?;
                number = Some(copy.as_raw_fd());
            }
            instance
        };
        can_spare_descriptor(&instance).then(|| (Arc::new(instance), number))
    }
}

/// Returns the descriptors in the three sets of a `select`.
fn select_interests(call: &Call) -> Option<Vec<Interest>> {
    let count = Some(call.args[0] as u32 as usize).filter(|count| *count <= libc::FD_SETSIZE)?;
    let mut events = vec![EventFlags::empty(); count];
    for (address, event) in call.args[1..].iter().zip(SELECT_EVENTS) {
        let mut set = vec![0_u8; count.div_ceil(8)];
        if *address != 0 {
            call.memory().read_into(*address, &mut set).ok()?;
        }
        for (descriptor, events) in events.iter_mut().enumerate() {
            events.set(event, set[descriptor / 8] >> (descriptor % 8) & 1 != 0);
        }
    }
    let awaited = (0..).zip(events).filter(|(_, events)| !events.is_empty());
    Some(Vec::from_iter(
        awaited.map(|(at, events)| (at, Some(events))),
    ))
}

/// Waits up to `timeout` for one of the descriptors. Returns `false` only if none is readable.
pub(super) fn is_any_readable(descriptors: &mut [PollFd<'_>], timeout: Duration) -> bool {
    let timeout = Timespec::try_from(timeout).unwrap_or_default();
    loop {
        match poll(descriptors, Some(&timeout)) {
            Err(Errno::INTR) => {}
            result => return result != Ok(0),
        }
    }
}
