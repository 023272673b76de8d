//! Lets another thread watch the [steps](work) that this thread spends, in order to show progress.
//!
//! A search can start many programs between two of its own reports of progress, so the count is
//! published whenever a program starts or gets an input. No decision depends on it.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rowlock_model::work;

thread_local! {
    /// The gauge that counts now, and the [`totals`] when it was last updated.
    static CURRENT: RefCell<(Gauge, [u64; 2])> = RefCell::default();
}

/// The counts of steps that any thread can read. Its clones share them.
#[derive(Clone, Debug, Default)]
pub struct Gauge(Arc<[AtomicU64; 2]>);

/// Returns the steps of this thread that the budget has paid for, and those from the reserve.
fn totals() -> [u64; 2] {
    [work::spent(), work::reserve_spent()]
}

/// Restores the previous gauge of its thread when it is dropped.
#[derive(Debug)]
#[must_use = "the gauge stops counting when this value is dropped"]
pub struct Attachment(Gauge);

impl Gauge {
    /// Returns the number of steps that have been [published](publish), without those from the reserve.
    pub fn steps(&self) -> u64 {
        self.0[0].load(Relaxed)
    }

    /// Returns the number of published steps from the reserve.
    pub fn reserve_steps(&self) -> u64 {
        self.0[1].load(Relaxed)
    }

    /// Counts the steps of this thread on this gauge, and on no other, until the result is dropped.
    pub fn attach(&self) -> Attachment {
        Attachment(switch_to(self))
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        switch_to(&self.0);
    }
}

fn switch_to(gauge: &Gauge) -> Gauge {
    publish();
    CURRENT.replace((gauge.clone(), totals())).0
}

/// Brings the gauge of this thread up to date.
pub fn publish() {
    CURRENT.with_borrow_mut(|(gauge, published)| {
        for ((count, published), total) in gauge.0.iter().zip(published).zip(totals()) {
            count.fetch_add(total - std::mem::replace(published, total), Relaxed);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_innermost_gauge_counts() {
        let check = Gauge::default();
        let _attached = check.attach();
        work::charge(1);
        let setup = Gauge::default().attach();
        work::charge(10);
        drop(setup);
        work::charge(100);
        publish();
        assert_eq!(check.steps(), 101);
    }
}
