//! The job handler of every library, which also records which jobs it was given.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_claims::claim::{self, Job, Settlement, Shutdown};
use rowlock_claims::sync::Lock;

/// The handler that all workers of one run share. The IDs of the jobs count up from 1.
#[derive(Clone, Debug, Default)]
pub struct Handler {
    /// The signal that ends the run. A worker must then acknowledge the jobs that it has handled,
    /// and return.
    pub shutdown: Shutdown,
    duration: Duration,
    /// The ID of each handled job and the time at which its handler started.
    calls: Arc<Lock<Vec<(i64, Instant)>>>,
}

impl Handler {
    /// Creates a handler that takes `duration` for each job.
    pub(crate) fn new(duration: Duration) -> Handler {
        Handler {
            duration,
            ..Handler::default()
        }
    }

    /// Handles the job `id`: records the call, and sleeps for [`Load::handler`](crate::Load).
    pub async fn handle(&self, id: i64) {
        self.calls.with(|calls| calls.push((id, Instant::now())));
        if !self.duration.is_zero() {
            tokio::time::sleep(self.duration).await;
        }
    }

    pub(crate) fn call_count(&self) -> i64 {
        self.calls.with(|calls| calls.len() as i64)
    }

    pub(crate) fn calls(&self) -> Vec<(i64, Instant)> {
        self.calls.with(|calls| calls.clone())
    }

    /// Checks that each of the jobs from 1 to `inserted` was either handled once and acknowledged,
    /// or was not handled and is still `waiting` in the table. The error names a job.
    pub(crate) fn check_exactly_once(&self, inserted: i64, waiting: &[i64]) -> Result<(), String> {
        let mut counts = vec![0_u32; inserted as usize];
        let handled = self.calls().into_iter().map(|(id, _)| id);
        for id in handled.chain(waiting.iter().copied()) {
            let index = usize::try_from(id - 1).ok();
            let count = index.and_then(|index| counts.get_mut(index));
            *count.ok_or_else(|| format!("job {id} was never inserted"))? += 1;
        }
        match (1..).zip(counts).find(|(_, count)| *count != 1) {
            Some((id, _)) if waiting.contains(&id) => Err(format!("job {id} was not acknowledged")),
            Some((id, count)) => Err(format!("job {id} was handled {count} times")),
            None => Ok(()),
        }
    }
}

impl claim::Handler for Handler {
    async fn handle(&self, job: &Job) -> Settlement {
        // The column is a BIGINT, and the final check rejects the ID 0.
        Handler::handle(self, job.id().as_int().unwrap_or_default()).await;
        Settlement::Ack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_repeated_or_a_missing_job_is_an_error() {
        for (handled, waiting, expected) in [
            (vec![2, 1], vec![], Ok(())),
            (vec![2], vec![1], Ok(())),
            (vec![1, 1], vec![2], Err("job 1 was handled 2 times")),
            (vec![1], vec![], Err("job 2 was handled 0 times")),
            (vec![1, 2], vec![2], Err("job 2 was not acknowledged")),
            (vec![1, 2, 3], vec![], Err("job 3 was never inserted")),
        ] {
            let handler = Handler::default();
            for id in handled {
                handler.handle(id).await;
            }
            let result = handler.check_exactly_once(2, &waiting);
            assert_eq!(result, expected.map_err(String::from));
        }
    }
}
