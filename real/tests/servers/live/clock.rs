//! A clock that moves only when a test advances it, so that a lease lasts as long as the test needs
//! on any machine.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{DbError, Elapsed, Host};
use rowlock_real::{LiveHost, LiveSession, LiveTask};
use tokio::sync::watch;

/// 2026-01-01 00:00:00.25 UTC. It is not a whole second, so the expiry of a lease is rounded up.
const START_MICROS: i64 = 1_767_225_600_250_000;

#[derive(Clone, Copy)]
struct Times {
    now_micros: i64,
    /// The latest time until which a task has asked to sleep.
    last_alarm_micros: i64,
}

/// The time of one or more [`ManualHost`]s.
#[derive(Clone)]
pub(super) struct ManualClock(Arc<watch::Sender<Times>>);

impl ManualClock {
    pub(super) fn new() -> ManualClock {
        ManualClock(Arc::new(watch::Sender::new(Times {
            now_micros: START_MICROS,
            last_alarm_micros: START_MICROS,
        })))
    }

    /// Returns a host that connects as `host` does, but takes its time from this clock.
    pub(super) fn host(&self, host: LiveHost) -> ManualHost {
        ManualHost {
            host,
            clock: self.clone(),
        }
    }

    pub(super) fn advance(&self, by: Duration) {
        self.0.send_modify(|times| times.now_micros += micros(by));
    }

    /// Waits until a task sleeps, as a heartbeat does when it has renewed its leases.
    pub(super) async fn wait_for_sleeper(&self) {
        self.wait_until(|times| times.last_alarm_micros > times.now_micros)
            .await;
    }

    async fn wait_until(&self, condition: impl FnMut(&Times) -> bool) {
        let mut changes = self.0.subscribe();
        changes
            .wait_for(condition)
            .await
            .expect("the clock holds the sender");
    }
}

fn micros(duration: Duration) -> i64 {
    duration
        .as_micros()
        .try_into()
        .expect("a duration of a test is short")
}

/// A host with real sessions and a [`ManualClock`].
#[derive(Clone)]
pub(super) struct ManualHost {
    host: LiveHost,
    clock: ManualClock,
}

impl Host for ManualHost {
    type Session = LiveSession;
    type Task<T: Send + 'static> = LiveTask<T>;

    async fn connect(&self) -> Result<LiveSession, DbError> {
        self.host.connect().await
    }

    fn now_micros(&self) -> i64 {
        self.clock.0.borrow().now_micros
    }

    async fn sleep(&self, duration: Duration) {
        let alarm = self.now_micros() + micros(duration);
        self.clock
            .0
            .send_modify(|times| times.last_alarm_micros = times.last_alarm_micros.max(alarm));
        self.clock
            .wait_until(|times| times.now_micros >= alarm)
            .await;
    }

    async fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> Result<F::Output, Elapsed>
    where
        F::Output: Send,
    {
        tokio::select! {
            output = future => Ok(output),
            () = self.sleep(duration) => Err(Elapsed),
        }
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> LiveTask<T> {
        self.host.spawn(future)
    }

    fn random(&self) -> u64 {
        self.host.random()
    }

    fn process_name(&self) -> Arc<str> {
        self.host.process_name()
    }
}
