//! A timer that the requests of one connection share.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::time::{Instant, Sleep, sleep};

/// Tokio wakes its driver for a new timer, but not for one whose deadline is postponed. A new timer for
/// each request would therefore cost a busy worker several percent of its throughput.
#[derive(Debug, Default)]
pub(super) struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Waits for `future` for at most `limit`.
    pub(super) async fn timeout<T>(
        &mut self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let Some(deadline) = Instant::now().checked_add(limit) else {
            return Some(future.await);
        };
        let timer = self.0.get_or_insert_with(|| Box::pin(sleep(limit)));
        timer.as_mut().reset(deadline);
        match select(pin!(future), timer).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_wait_has_its_own_limit() {
        let mut timer = Timer::default();
        let short = Duration::from_millis(1);
        assert_eq!(
            timer.timeout(short, std::future::pending::<()>()).await,
            None
        );
        let long = Duration::from_secs(3600);
        assert_eq!(timer.timeout(long, sleep(short)).await, Some(()));
        assert_eq!(
            timer.timeout(short, std::future::pending::<()>()).await,
            None
        );
        assert_eq!(timer.timeout(Duration::MAX, async { 7 }).await, Some(7));
    }
}
