//! The job handler of every workload, which also records which jobs it was given.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::Load;

/// How long [`Handler::finished`] waits for the next job, in addition to the time that a job takes.
const PATIENCE: Duration = Duration::from_secs(60);

/// The handler that all workers of one run share. The jobs have the IDs from 1 to [`Load::rows`].
#[derive(Clone, Debug)]
pub struct Handler {
    load: Load,
    /// The ID of each handled job and the time at which its handler ended, oldest first.
    calls: Arc<watch::Sender<Vec<(i64, Instant)>>>,
}

impl Handler {
    pub(crate) fn new(load: Load) -> Handler {
        let calls = Vec::with_capacity(load.rows as usize);
        Handler {
            load,
            calls: Arc::new(watch::Sender::new(calls)),
        }
    }

    /// Handles the job `id`: sleeps for [`Load::handler`], and records the call.
    pub async fn handle(&self, id: i64) {
        if !self.load.handler.is_zero() {
            tokio::time::sleep(self.load.handler).await;
        }
        self.calls.send_if_modified(|calls| {
            calls.push((id, Instant::now()));
            // Waking the waiting tasks for every job would slow down the workers that have one.
            calls.len() == self.load.rows as usize
        });
    }

    /// Waits until the handler has been called once for each row, or not at all for a minute. This
    /// is the shutdown signal for a worker that does not stop by itself when the queue is empty.
    pub async fn finished(&self) {
        let mut calls = self.calls.subscribe();
        loop {
            let count = calls.borrow_and_update().len();
            if count >= self.load.rows as usize {
                return;
            }
            let changed = tokio::time::timeout(PATIENCE + self.load.handler, calls.changed());
            if changed.await.is_err() && calls.borrow().len() == count {
                return;
            }
        }
    }

    /// Returns the throughput from the first call to the last, which leaves out how long the
    /// workers take to start and to stop. Returns `None` if no time passed between them.
    pub fn rows_per_second(&self) -> Option<f64> {
        let calls = self.calls.borrow();
        let elapsed = calls.last()?.1 - calls.first()?.1;
        (!elapsed.is_zero()).then(|| (calls.len() - 1) as f64 / elapsed.as_secs_f64())
    }

    /// Returns an error that names a job unless each job was handled exactly once.
    pub(crate) fn check_exactly_once(&self) -> Result<(), String> {
        let mut counts = vec![0_u32; self.load.rows as usize];
        for (id, _) in self.calls.borrow().iter() {
            let index = usize::try_from(id - 1).ok();
            let count = index.and_then(|index| counts.get_mut(index));
            *count.ok_or_else(|| format!("job {id} was handled, but does not exist"))? += 1;
        }
        match (1..).zip(counts).find(|(_, count)| *count != 1) {
            Some((id, count)) => Err(format!("job {id} was handled {count} times")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_repeated_or_a_missing_job_is_an_error() {
        let cases: [(&[i64], Result<(), &str>); 4] = [
            (&[2, 1], Ok(())),
            (&[1, 1], Err("job 1 was handled 2 times")),
            (&[1], Err("job 2 was handled 0 times")),
            (&[1, 2, 3], Err("job 3 was handled, but does not exist")),
        ];
        for (ids, expected) in cases {
            let handler = Handler::new(Load {
                rows: 2,
                workers: 1,
                batch: 1,
                handler: Duration::ZERO,
            });
            for id in ids {
                handler.handle(*id).await;
            }
            assert_eq!(handler.check_exactly_once(), expected.map_err(String::from));
        }
    }
}
