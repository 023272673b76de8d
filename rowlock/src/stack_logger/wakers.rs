//! Logs where a task begins to wait, and where it is woken.

use std::mem::ManuallyDrop;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::task::{RawWaker, RawWakerVTable, Waker};

use serde_json::json;

use super::{LOGGER, overwrite};

/// The original functions of each kind of [`Wakers`].
static ORIGINALS: [OnceLock<RawWakerVTable>; 2] = [const { OnceLock::new() }; 2];

/// The functions that replace those of one kind of waker. Each logs its call, and calls the original.
pub(super) struct Wakers<const KIND: usize>;

impl<const KIND: usize> Wakers<KIND> {
    /// Replaces the functions of all wakers that have this table.
    pub(super) fn redirect(vtable: *const RawWakerVTable) {
        let new = RawWakerVTable::new(Self::clone, Self::wake, Self::wake_by_ref, Self::drop);
        // SAFETY: The table is static data, and only this thread has a runtime. Optimized code may
        // still call the originals, which is harmless because they are equivalent.
        unsafe {
            if ORIGINALS[KIND].set(*vtable).is_ok() {
                overwrite(vtable, new);
            }
        }
    }

    /// Logs an action, if any, and returns the waker that has this `data` and the original functions.
    ///
    /// # Safety
    ///
    /// `data` must be that of a waker of this kind, as it is in each function of its table.
    unsafe fn original(data: *const (), action: Option<&str>) -> ManuallyDrop<Waker> {
        if let (Some(logger), Some(action)) = (LOGGER.get(), action)
            && logger.logs_wakers.load(Ordering::Relaxed)
        {
            logger.log(json!({ action: { "waker": data.addr() } }));
        }
        // SAFETY: The caller vouches for `data`.
        ManuallyDrop::new(unsafe { Waker::new(data, ORIGINALS[KIND].wait()) })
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
