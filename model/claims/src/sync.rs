//! Runtime-independent synchronization primitives for the tasks of one process: a blocking lock, a
//! notification, a semaphore and an async mutex.
//!
//! They are built only on a plain mutex and [`std::task::Waker`], so they work under tokio, in the
//! simulator and under the loom model checker. Wakers are always called after the lock is released.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use crate::primitives::{Mutex as RawMutex, MutexGuard as RawGuard};

/// A blocking mutex for short critical sections that contain no await.
///
/// It ignores poisoning. This library updates the protected values in a single step, so a panic
/// cannot leave one of them half changed.
pub struct Lock<T>(RawMutex<T>);

impl<T> Lock<T> {
    /// Creates a lock that protects `value`.
    pub fn new(value: T) -> Lock<T> {
        Lock(RawMutex::new(value))
    }

    /// Runs `change` while holding the lock. The lock is not reentrant.
    pub fn with<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut guard: RawGuard<'_, T> = match self.0.lock() {
            Ok(guard) => guard,
            Err(poisoned) => poisoned.into_inner(),
        };
        change(&mut guard)
    }
}

impl<T: Default> Default for Lock<T> {
    fn default() -> Lock<T> {
        Lock::new(T::default())
    }
}

impl<T> fmt::Debug for Lock<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Lock")
    }
}

/// Notifies tasks that a condition may have changed.
///
/// Call [`Notify::listen`] first, then check the condition, and then await. A notification that
/// arrives between the check and the await is not lost.
#[derive(Debug, Default)]
pub struct Notify {
    state: Lock<NotifyState>,
}

#[derive(Default)]
struct NotifyState {
    /// The number of notifications so far. A listener is ready once this differs from the value
    /// that it started with.
    generation: u64,
    /// The wakers of waiting tasks, by listener id.
    wakers: Vec<(u64, Waker)>,
    next_listener: u64,
}

impl Notify {
    /// Creates a `Notify` with no listeners.
    pub fn new() -> Notify {
        Notify::default()
    }

    /// Wakes all current listeners.
    pub fn notify_all(&self) {
        let woken = self.state.with(|state| {
            state.generation += 1;
            std::mem::take(&mut state.wakers)
        });
        for (_, waker) in woken {
            waker.wake();
        }
    }

    /// Returns a future that completes on the first [`Notify::notify_all`] after this call.
    pub fn listen(&self) -> Listen<'_> {
        let (generation, listener) = self.state.with(|state| {
            state.next_listener += 1;
            (state.generation, state.next_listener)
        });
        Listen {
            notify: self,
            generation,
            listener,
        }
    }
}

/// The future returned by [`Notify::listen`].
#[derive(Debug)]
#[must_use = "futures do nothing unless awaited"]
pub struct Listen<'a> {
    notify: &'a Notify,
    generation: u64,
    listener: u64,
}

impl Future for Listen<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let generation = self.generation;
        let listener = self.listener;
        self.notify.state.with(|state| {
            if state.generation != generation {
                return Poll::Ready(());
            }
            state.wakers.retain(|(id, _)| *id != listener);
            state.wakers.push((listener, context.waker().clone()));
            Poll::Pending
        })
    }
}

impl Drop for Listen<'_> {
    fn drop(&mut self) {
        let listener = self.listener;
        self.notify
            .state
            .with(|state| state.wakers.retain(|(id, _)| *id != listener));
    }
}

/// A fair (FIFO) counting semaphore.
#[derive(Debug)]
pub struct Semaphore {
    state: Lock<SemaphoreState>,
}

struct SemaphoreState {
    free: usize,
    /// The waiters, in arrival order.
    queue: VecDeque<(u64, Waker)>,
    /// The ids (tickets) of the waiters to which a released permit has been handed, but which have
    /// not yet been polled to pick it up.
    granted: Vec<u64>,
    next_ticket: u64,
}

impl SemaphoreState {
    /// Hands a permit to the first waiter, or frees it if there is none. Returns the waker to call.
    fn release(&mut self) -> Option<Waker> {
        match self.queue.pop_front() {
            Some((ticket, waker)) => {
                self.granted.push(ticket);
                Some(waker)
            }
            None => {
                self.free += 1;
                None
            }
        }
    }
}

impl Semaphore {
    /// Creates a semaphore with `permits` permits.
    pub fn new(permits: usize) -> Semaphore {
        Semaphore {
            state: Lock::new(SemaphoreState {
                free: permits,
                queue: VecDeque::new(),
                granted: Vec::new(),
                next_ticket: 0,
            }),
        }
    }

    /// Waits for a permit, which is released on drop.
    pub fn acquire(&self) -> Acquire<'_> {
        Acquire {
            semaphore: self,
            ticket: None,
        }
    }

    /// Takes a permit if one is available. This never overtakes a waiter, because no permit is free
    /// while there are waiters.
    pub fn try_acquire(&self) -> Option<Permit<'_>> {
        let taken = self.state.with(|state| {
            let free = state.free > 0;
            state.free -= usize::from(free);
            free
        });
        taken.then_some(Permit(self))
    }

    /// Returns whether a task is waiting for a permit.
    pub fn has_waiters(&self) -> bool {
        self.state.with(|state| !state.queue.is_empty())
    }

    fn release(&self) {
        let woken = self.state.with(SemaphoreState::release);
        if let Some(waker) = woken {
            waker.wake();
        }
    }
}

/// A permit from a [`Semaphore`], released on drop.
#[derive(Debug)]
pub struct Permit<'a>(&'a Semaphore);

impl Permit<'_> {
    /// Consumes the permit without releasing it. Use [`Semaphore::restore`] to release it later.
    pub fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl Semaphore {
    /// Releases a permit that was consumed with [`Permit::keep`].
    pub fn restore(&self) {
        self.release();
    }
}

/// The future returned by [`Semaphore::acquire`].
#[derive(Debug)]
#[must_use = "futures do nothing unless awaited"]
pub struct Acquire<'a> {
    semaphore: &'a Semaphore,
    /// The id that identifies this waiter in the semaphore's queue. `None` while it is not waiting.
    ticket: Option<u64>,
}

impl<'a> Future for Acquire<'a> {
    type Output = Permit<'a>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Permit<'a>> {
        let mut ticket = self.ticket;
        let ready = self.semaphore.state.with(|state| match ticket {
            Some(own_ticket) if state.granted.contains(&own_ticket) => {
                state.granted.retain(|t| *t != own_ticket);
                ticket = None;
                true
            }
            Some(own_ticket) => {
                if let Some(entry) = state.queue.iter_mut().find(|(t, _)| *t == own_ticket) {
                    entry.1 = context.waker().clone();
                }
                false
            }
            // Taking a free permit cannot overtake a waiter. A released permit goes directly to the
            // first waiter, so `free` is zero while there are waiters.
            None if state.free > 0 => {
                state.free -= 1;
                true
            }
            None => {
                state.next_ticket += 1;
                ticket = Some(state.next_ticket);
                state
                    .queue
                    .push_back((state.next_ticket, context.waker().clone()));
                false
            }
        });
        self.ticket = ticket;
        if ready {
            Poll::Ready(Permit(self.semaphore))
        } else {
            Poll::Pending
        }
    }
}

impl Drop for Acquire<'_> {
    fn drop(&mut self) {
        let Some(own_ticket) = self.ticket else {
            return;
        };
        let woken = self.semaphore.state.with(|state| {
            state.queue.retain(|(ticket, _)| *ticket != own_ticket);
            let granted = state
                .granted
                .iter()
                .position(|ticket| *ticket == own_ticket);
            granted.and_then(|index| {
                state.granted.remove(index);
                state.release()
            })
        });
        if let Some(waker) = woken {
            waker.wake();
        }
    }
}

/// A fair (FIFO) mutex that can be held across an await.
pub struct Mutex<T> {
    permit: Semaphore,
    /// The protected value, or `None` while a guard owns the value. Moving the value into the guard
    /// lets the guard be sent to another thread.
    value: Lock<Option<T>>,
}

impl<T> Mutex<T> {
    /// Creates a mutex that protects `value`.
    pub fn new(value: T) -> Mutex<T> {
        Mutex {
            permit: Semaphore::new(1),
            value: Lock::new(Some(value)),
        }
    }

    /// Waits until the mutex is available and locks it.
    pub async fn lock(&self) -> MutexGuard<'_, T> {
        let permit = self.permit.acquire().await;
        MutexGuard {
            value: self.value.with(Option::take),
            mutex: self,
            _permit: permit,
        }
    }
}

impl<T> fmt::Debug for Mutex<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Mutex")
    }
}

/// Gives access to the value of a locked [`Mutex`], and unlocks it on drop.
pub struct MutexGuard<'a, T> {
    value: Option<T>,
    mutex: &'a Mutex<T>,
    /// The permit that keeps the mutex locked. Fields are dropped after `Drop::drop` has run, so it
    /// is released only after the value is back in the mutex.
    _permit: Permit<'a>,
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value
            .as_ref()
            .expect("a guard has its value until it is dropped")
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value
            .as_mut()
            .expect("a guard has its value until it is dropped")
    }
}

impl<T> Drop for MutexGuard<'_, T> {
    fn drop(&mut self) {
        let value = self.value.take();
        self.mutex.value.with(|slot| *slot = value);
    }
}

impl<T> fmt::Debug for MutexGuard<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MutexGuard")
    }
}
