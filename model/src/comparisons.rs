//! Records the comparisons that SQL statements and scripts evaluate, so that the model checker can
//! find the times at which their behavior changes.
//!
//! The model checker runs the same code at different simulated times, and advances the clock to
//! where a comparison changes its outcome, such as the expiry of a lease. Looking only at the
//! code's final result would not be enough. A condition that is true only from second 30 to second
//! 35 is false both before and after that span, so the span would be missed. Its individual
//! comparisons do differ.

use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Two hashes that summarize all the comparisons, such as `expires < now()`, that some code has
/// evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Comparisons {
    /// A hash of the results of the comparisons, in order.
    pub outcomes: u64,
    /// A hash of the values that were compared, in order.
    pub operands: u64,
}

thread_local! {
    /// Whether [`track`] is running on this thread. The state is thread-local because values are
    /// compared deep inside the evaluation of SQL, far from the caller that wants the record.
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

/// Records the evaluation of a comparison operator, if the caller runs inside [`track`]. `order` is
/// how the operands compare, and `result` maps an ordering to the operator's result.
///
/// For `=` and `<>`, the ordering is recorded instead of the result. For example,
/// `now() = deadline` is false both before and after the deadline, and only the ordering shows that
/// the deadline has passed in between.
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
