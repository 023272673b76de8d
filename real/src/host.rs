//! The `Host` implementation for live sessions, backed by tokio and the system clock.

use std::future::Future;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rowlock_model::{DbError, Elapsed, Host, Task};

use crate::session::LiveSession;
use crate::target::Connector;

/// A [`Host`] that runs on tokio. Tasks run on the runtime from which they are spawned.
#[derive(Clone, Debug)]
pub struct LiveHost {
    connector: Arc<Connector>,
    name: Arc<str>,
}

impl LiveHost {
    /// Creates a host for a process called `name`, whose sessions are opened through `connector`.
    pub fn new(name: impl Into<Arc<str>>, connector: impl Into<Connector>) -> LiveHost {
        LiveHost {
            connector: Arc::new(connector.into()),
            name: name.into(),
        }
    }
}

impl Host for LiveHost {
    type Session = LiveSession;
    type Task<T: Send + 'static> = LiveTask<T>;

    async fn connect(&self) -> Result<LiveSession, DbError> {
        self.connector.connect(Some(&self.name)).await
    }

    fn now_micros(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |d| i64::try_from(d.as_micros()).unwrap_or(i64::MAX))
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> Result<F::Output, Elapsed>
    where
        F::Output: Send,
    {
        tokio::time::timeout(duration, future)
            .await
            .map_err(|_| Elapsed)
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> LiveTask<T> {
        LiveTask(tokio::spawn(future))
    }

    fn random(&self) -> u64 {
        // The standard library gives each `RandomState` a different key.
        RandomState::new().build_hasher().finish()
    }

    fn process_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }
}

/// A handle to a tokio task. Dropping it detaches the task.
#[derive(Debug)]
pub struct LiveTask<T>(tokio::task::JoinHandle<T>);

impl<T: Send + 'static> Task<T> for LiveTask<T> {
    /// Waits for the task and returns its output, or `None` if it was aborted.
    ///
    /// # Panics
    /// Resumes the task's panic if it panicked.
    async fn join(self) -> Option<T> {
        match self.0.await {
            Ok(value) => Some(value),
            Err(failure) => match failure.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => None,
            },
        }
    }

    fn abort(&self) {
        self.0.abort();
    }
}
