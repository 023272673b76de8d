//! Records the comparisons that SQL statements and scripts evaluate.
//!
//! The explorer runs the same code at different times, and stops the clock where a comparison
//! changes its outcome. The results of the code would not be enough: a condition that is true only
//! from 30 to 35 seconds gives the same result before and after, but for different reasons.

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The digests of a sequence of comparisons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Comparisons {
    /// The digest of their outcomes.
    pub outcomes: u64,
    /// The digest of their operands.
    pub operands: u64,
}

thread_local! {
    /// Thread-local because values are compared far below the caller that asks.
    static IS_RECORDING: Cell<bool> = const { Cell::new(false) };
    static DIGESTS: RefCell<[DefaultHasher; 2]> = RefCell::default();
}

/// Returns whether the caller runs inside [`track`].
#[inline(always)]
pub fn is_recording() -> bool {
    IS_RECORDING.get()
}

/// Records a comparison, if the caller runs inside [`track`].
#[inline(always)]
pub fn record(outcome: impl Hash, operands: impl Hash) {
    if is_recording() {
        add(outcome, operands);
    }
}

/// Records the evaluation of an operator, given its `result` for each order of its operands.
///
/// A test for equality is recorded with the order, so that it differs before and after the moment at
/// which its operands meet.
#[inline(always)]
pub fn record_operator(result: impl Fn(Ordering) -> bool, order: Ordering, operands: impl Hash) {
    if is_recording() {
        if result(Ordering::Less) == result(Ordering::Greater) {
            add(order, operands);
        } else {
            add(result(order), operands);
        }
    }
}

#[cold]
#[inline(never)]
fn add(outcome: impl Hash, operands: impl Hash) {
    DIGESTS.with_borrow_mut(|[first, second]| {
        outcome.hash(first);
        operands.hash(second);
    });
}

/// Runs `work`, and returns the comparisons that it has recorded. Calls must not be nested.
pub fn track(work: impl FnOnce()) -> Comparisons {
    /// Ends the recording, also after a panic.
    struct Guard;
    impl Drop for Guard {
        fn drop(&mut self) {
            IS_RECORDING.set(false);
        }
    }

    DIGESTS.take();
    IS_RECORDING.set(true);
    let _guard = Guard;
    work();
    let [outcomes, operands] = DIGESTS.take().map(|digest| digest.finish());
    Comparisons { outcomes, operands }
}
