//! Logs where a task begins to wait, and where it is woken.
//!
//! A caller of tokio-postgres only puts its request into a queue, and another task sends it. The
//! caller's stack can be captured only when it wakes that task or registers its own waker. Tokio
//! makes the wakers of spawned tasks itself and has no hook for them, so this module overwrites
//! their tables of functions.
//!
//! **Those tables are immutable, so Rust considers that undefined behavior.** It is confined as follows:
//!
//! - It happens only in the extra run that finds source lines, and only once tokio-postgres has
//!   written to the database. If that run crashes, the report has no source lines, but the verdict
//!   is unaffected.
//! - Each new function calls the old one. If the compiler has relied on a table being constant, it
//!   calls the old function directly, and only a log entry is missing. The command shows no source
//!   line for a request whose entries are incomplete.
//! - If a table shares a segment with code, or if the system refuses to make it writable, no table is
//!   changed.

use std::future::poll_fn;
use std::mem::{ManuallyDrop, transmute};
use std::ptr;
use std::sync::{Once, OnceLock};
use std::task::{Poll, RawWaker, RawWakerVTable, Waker};

use serde_json::json;

use super::{LOGGER, memory};

/// The address and the original contents of one of Tokio's waker vtables.
struct Table {
    address: usize,
    original: RawWakerVTable,
}

/// The tables for the wakers of the main future and of spawned tasks.
static TABLES: OnceLock<[Table; 2]> = OnceLock::new();

static REDIRECTION: Once = Once::new();

/// Records the addresses of the current runtime's waker vtables, in case [`redirect`] needs them.
/// The main future must await this.
pub(crate) async fn find_waker_tables() {
    let own_table = || {
        poll_fn(|context| {
            let table = context.waker().vtable();
            Poll::Ready(Table {
                address: ptr::from_ref(table).expose_provenance(),
                original: *table,
            })
        })
    };
    let of_main = own_table().await;
    // The task is spawned even if nothing is logged, so that Tokio schedules all runs alike.
    if let Ok(of_tasks) = tokio::spawn(own_table()).await {
        TABLES.get_or_init(|| [of_main, of_tasks]);
    }
}

/// Begins to log the use of all wakers that have one of the [`TABLES`].
pub(super) fn redirect() {
    REDIRECTION.call_once(|| {
        let mut words = Vec::new();
        for (table, new) in TABLES.get().into_iter().flatten().zip(LOGGING_TABLES) {
            // SAFETY: A table consists of four function pointers, in the same order in every table.
            let functions = unsafe { transmute::<RawWakerVTable, [usize; 4]>(new) };
            words.extend((table.address..).step_by(size_of::<usize>()).zip(functions));
        }
        if words.iter().all(|(address, _)| memory::unprotect(*address)) {
            for (address, function) in words {
                // SAFETY: Each function behaves like its original, but see the comment on this module.
                unsafe { memory::replace(address, function) };
            }
        }
    });
}

#[cfg(test)]
pub(super) fn are_redirected() -> bool {
    REDIRECTION.is_completed()
}

/// The replacement for each of the [`TABLES`].
const LOGGING_TABLES: [RawWakerVTable; 2] = [Wakers::<0>::TABLE, Wakers::<1>::TABLE];

/// The functions that replace those in `TABLES[KIND]`. Each logs its call, and calls the original.
struct Wakers<const KIND: usize>;

impl<const KIND: usize> Wakers<KIND> {
    const TABLE: RawWakerVTable =
        RawWakerVTable::new(Self::clone, Self::wake, Self::wake_by_ref, Self::drop);

    /// Logs an action, if any, and returns the waker that has this `data` and the original functions.
    ///
    /// # Safety
    ///
    /// `data` must be that of a waker of this kind, as it is in each function of its table.
    unsafe fn original(data: *const (), action: Option<&str>) -> ManuallyDrop<Waker> {
        if let (Some(logger), Some(action)) = (LOGGER.get(), action) {
            logger.log(json!({ action: { "waker": data.addr() } }));
        }
        // SAFETY: The caller guarantees that `data` belongs to a waker of this kind.
        ManuallyDrop::new(unsafe { Waker::new(data, &TABLES.wait()[KIND].original) })
    }

    unsafe fn clone(data: *const ()) -> RawWaker {
        // SAFETY: See `original`.
        let copy = unsafe { Self::original(data, Some("wait")) }.clone();
        RawWaker::new(copy.data(), copy.vtable())
    }

    unsafe fn wake(data: *const ()) {
        // SAFETY: See `original`. The caller gives up its waker.
        ManuallyDrop::into_inner(unsafe { Self::original(data, Some("wake")) }).wake();
    }

    unsafe fn wake_by_ref(data: *const ()) {
        // SAFETY: See `original`.
        unsafe { Self::original(data, Some("wake")) }.wake_by_ref();
    }

    unsafe fn drop(data: *const ()) {
        // SAFETY: See `original`. The caller gives up its waker.
        drop(ManuallyDrop::into_inner(unsafe {
            Self::original(data, None)
        }));
    }
}
