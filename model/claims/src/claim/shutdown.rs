//! The signal that asks workers to stop.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use rowlock_model::Host;

use crate::sync::{Lock, Notify};

/// A request to shut down gracefully; see [`run_worker`](super::run_worker). Clones share the same
/// state, so one signal can stop any number of workers.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    requested: Lock<bool>,
    changed: Notify,
}

impl Shutdown {
    /// Creates a signal on which shutdown has not been requested.
    pub fn new() -> Shutdown {
        Shutdown::default()
    }

    /// Requests shutdown and returns immediately. The request cannot be withdrawn.
    pub fn request(&self) {
        self.shared.requested.with(|requested| *requested = true);
        self.shared.changed.notify_all();
    }

    /// Returns whether shutdown has been requested.
    pub fn is_requested(&self) -> bool {
        self.shared.requested.with(|requested| *requested)
    }

    /// Waits until shutdown is requested.
    pub async fn requested(&self) {
        let changed = self.shared.changed.listen();
        if !self.is_requested() {
            changed.await;
        }
    }

    /// Sleeps for `duration`, or until shutdown is requested if that happens first.
    pub async fn sleep(&self, host: &impl Host, duration: Duration) {
        let mut requested = pin!(self.requested());
        let mut elapsed = pin!(host.sleep(duration));
        poll_fn(|context| match requested.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => elapsed.as_mut().poll(context),
        })
        .await;
    }
}
