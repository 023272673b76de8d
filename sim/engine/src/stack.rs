//! Keeps recursion over nested input from overflowing the stack.
//!
//! A server rejects input that is nested beyond a fixed depth, so that the result is the same in
//! every build and on every thread. Below that depth, [`grow`] makes sure that the stack suffices.

use std::cell::Cell;

/// The stack space that [`grow`] normally guarantees to its closure, in bytes.
const RED_ZONE: usize = 1 << 20;

/// The size of each additional stack segment beyond the guaranteed space, in bytes.
const SEGMENT: usize = 16 << 20;

thread_local! {
    static DEPTH: Cell<u32> = const { Cell::new(0) };
    static HEADROOM: Cell<usize> = const { Cell::new(RED_ZONE) };
}

/// Runs `body`, on a new stack segment if the current one is nearly exhausted.
#[inline]
pub fn grow<T>(body: impl FnOnce() -> T) -> T {
    let headroom = HEADROOM.get();
    stacker::maybe_grow(headroom, headroom + SEGMENT, body)
}

/// Like [`grow`], but this call and all calls of [`grow`] inside it guarantee at least `bytes`. This
/// is for recursion that cannot call [`grow`] at each level, such as a derived `Clone`.
pub fn with_headroom<T>(bytes: usize, body: impl FnOnce() -> T) -> T {
    /// Restores the headroom, also if `body` panics.
    struct Restore(usize);
    impl Drop for Restore {
        fn drop(&mut self) {
            HEADROOM.set(self.0);
        }
    }

    let previous = Restore(HEADROOM.get());
    HEADROOM.set(previous.0.max(bytes));
    grow(body)
}

/// Returns the stack space that [`grow`] currently guarantees on this thread, in bytes.
#[inline]
pub fn headroom() -> usize {
    HEADROOM.get()
}

/// Like [`with_headroom`], but for all later calls of [`grow`] on this thread, which suits a tree
/// that is kept. Returns whether `bytes` is more than before.
#[inline]
pub fn raise_headroom(bytes: usize) -> bool {
    let is_more = bytes > headroom();
    if is_more {
        HEADROOM.set(bytes);
    }
    is_more
}

/// Makes [`grow`] rely on the current stack of this thread, except for deeply nested input. The free
/// space on the stack of a coroutine is unknown, so every call would allocate a segment.
pub fn assume_sufficient() {
    HEADROOM.set(0);
}

/// Runs `body` one level deeper, like [`grow`]. Returns `None` instead if `max_depth` calls of
/// this function are already in progress on this thread.
#[inline]
pub fn nested<T>(max_depth: u32, body: impl FnOnce() -> T) -> Option<T> {
    /// Restores the depth, also if `body` panics.
    struct Level(u32);
    impl Drop for Level {
        fn drop(&mut self) {
            DEPTH.set(self.0);
        }
    }

    let level = Level(DEPTH.get());
    if level.0 >= max_depth {
        return None;
    }
    DEPTH.set(level.0 + 1);
    Some(grow(body))
}
