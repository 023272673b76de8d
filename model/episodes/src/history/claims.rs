//! Finds the jobs that the workers have taken, and those that a worker leaves claimed when it shuts down.
//!
//! A job is *still claimed* if it is unfinished, the worker was the last to write its row, and the
//! worker has not handed the job back. A further write hands a job back if it follows `SIGTERM`, or if it
//! restores a column that the claim has changed, as `state = 'queued'` does before a retry.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::Row;

use super::job_rows::{JobChange, JobRows};
use super::record::{Entry, Reaction, Record, RowChange, Writer};

/// The claim on a row that the producer has inserted.
#[derive(Debug)]
struct Claim {
    job: u32,
    /// The worker that holds the job, as far as the writes show.
    holder: Option<usize>,
    /// The row as it was before the first write of that worker.
    unclaimed: Row,
    /// The time at which that worker has exited, in microseconds.
    left_at: Option<i64>,
}

impl Claim {
    /// Returns whether `change` gives a column that the holder has changed its earlier value again.
    fn is_undone_by(&self, change: &RowChange) -> bool {
        let (Some(old), Some(new)) = (&change.old, &change.new) else {
            return false;
        };
        let mut columns = self.unclaimed.iter().zip(old.iter()).zip(new.iter());
        columns.any(|((unclaimed, claimed), new)| unclaimed != claimed && unclaimed == new)
    }
}

/// A job that a worker has left claimed, and that was taken again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeftJob {
    pub(crate) job: u32,
    pub(crate) worker: usize,
    pub(crate) waited_micros: i64,
}

/// The rows of the unfinished jobs of one episode.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    rows: JobRows,
    /// The claims, by the [numbers](JobChange::row) of their rows.
    claims: BTreeMap<usize, Claim>,
    pub(crate) left: Option<LeftJob>,
    /// The numbers of the jobs of which a worker has changed or deleted a row.
    pub(crate) taken: BTreeSet<u32>,
}

impl Claims {
    /// Follows the rows through one more entry of the episode.
    pub(crate) fn observe(&mut self, entry: &Entry) {
        match &entry.record {
            Record::Changed { writer, changes } => self.commit(*writer, changes, entry.micros),
            Record::Event { job: Some(job), .. } => self.note_handled(*job),
            Record::Finished { .. } => self.claims.clear(),
            Record::Stopped {
                worker,
                reaction: Reaction::Exited,
            } => self.note_exit(*worker, entry.micros),
            _ => {}
        }
    }

    fn commit(&mut self, writer: Writer, changes: &[RowChange], now: i64) {
        for JobChange { row, change, .. } in self.rows.commit(writer, changes) {
            let claim = match (self.claims.remove(&row), &change.old, writer) {
                (Some(claim), Some(old), _) => self.update(claim, writer, (old, change), now),
                (None, None, Writer::Producer(job)) => change.new.clone().map(|unclaimed| Claim {
                    job,
                    holder: None,
                    unclaimed,
                    left_at: None,
                }),
                _ => None,
            };
            let claim = claim.filter(|_| change.new.is_some());
            self.claims.extend(claim.map(|claim| (row, claim)));
        }
    }

    /// Returns `claim` after a `change` to its row, whose image was `old`. Returns `None` if later writes do not matter.
    fn update(
        &mut self,
        mut claim: Claim,
        writer: Writer,
        (old, change): (&Row, &RowChange),
        now: i64,
    ) -> Option<Claim> {
        if !writer.is_producer() {
            self.taken.insert(claim.job);
        }
        if let Some(left_at) = claim.left_at.take()
            && let Some(worker) = claim.holder.take()
        {
            self.left.get_or_insert(LeftJob {
                job: claim.job,
                worker,
                waited_micros: now - left_at,
            });
        }
        claim.holder = match writer {
            Writer::Producer(_) | Writer::Locking => None,
            // The job was finished or handed back.
            Writer::Stopping(worker) if claim.holder == Some(worker) => return None,
            Writer::Worker(worker) if claim.holder == Some(worker) => {
                (!claim.is_undone_by(change)).then_some(worker)
            }
            Writer::Worker(worker) | Writer::Stopping(worker) => {
                claim.unclaimed.clone_from(old);
                Some(worker)
            }
        };
        Some(claim)
    }

    fn note_handled(&mut self, job: u32) {
        self.claims.retain(|_, claim| claim.job != job);
    }

    /// Records an event that may report a job as handled, in a check that has no pattern for such events. All
    /// jobs whose numbers occur in it count as finished.
    pub(crate) fn note_event(&mut self, line: &str) {
        let words = line.split(|c: char| !c.is_ascii_digit());
        for job in words.filter_map(|word| word.parse().ok()) {
            self.note_handled(job);
        }
    }

    /// Records that a worker has handled `SIGTERM`, and has exited at the time `now`.
    fn note_exit(&mut self, worker: usize, now: i64) {
        for claim in self.claims.values_mut() {
            if claim.holder == Some(worker) {
                claim.left_at = Some(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use Writer::{Locking, Producer, Stopping, Worker};
    use rowlock_model::Value;

    use super::*;

    /// Lets `writers` change the row of job 4 in turn. Worker 0 then reports `event` and exits, and
    /// worker 1 takes the job 9 microseconds later. The row has a version and a state, and the third
    /// change restores the initial state.
    fn left_after(writers: &[Writer], event: &str) -> Option<LeftJob> {
        let mut claims = Claims::default();
        let mut old = None;
        for (version, writer) in (0..).zip([&[Producer(4)], writers, &[Worker(1)]].concat()) {
            if writer == Worker(1) {
                claims.note_event(event);
                claims.note_exit(0, 1);
            }
            let new = Some(Row::from([Value::Int(version), Value::Int(version % 3)]));
            let old = std::mem::replace(&mut old, new.clone());
            claims.commit(writer, &[RowChange { table: 1, old, new }], 10);
        }
        claims.left
    }

    #[test]
    fn a_job_is_left_claimed_unless_it_is_finished_or_handed_back() {
        let left = Some(LeftJob {
            job: 4,
            worker: 0,
            waited_micros: 9,
        });
        assert_eq!(left_after(&[Worker(0)], "job 14 handled"), left);
        assert_eq!(left_after(&[Stopping(0)], ""), left);
        assert_eq!(left_after(&[Worker(0); 2], ""), left);
        assert_eq!(left_after(&[Worker(0); 3], ""), None);
        assert_eq!(left_after(&[Locking], ""), None);
        assert_eq!(left_after(&[], ""), None);
        assert_eq!(left_after(&[Worker(0)], "job 4 handled"), None);
        assert_eq!(left_after(&[Worker(0), Stopping(0), Stopping(0)], ""), None);
    }
}
