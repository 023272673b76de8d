//! Finds the jobs that the workers have taken, and those that a worker leaves claimed when it shuts down.
//!
//! Rowlock does not know the schema of a queue, so it follows the rows that the producer has inserted.
//! A job is *still claimed* if it is unfinished, the worker was the last to write its row, and the
//! worker has not handed the job back. A further write hands a job back if it follows `SIGTERM`, or if it
//! restores a column that the claim has changed, as `state = 'queued'` does before a retry.

use std::collections::BTreeSet;

use rowlock_model::Row;

use super::record::{Entry, EventRole, Reaction, Record, RowChange, Writer};

#[derive(Debug)]
struct JobRow {
    job: u32,
    table: u32,
    image: Row,
    /// The worker that holds the job, as far as the writes show.
    holder: Option<usize>,
    /// The row as it was before the first write of that worker.
    unclaimed: Row,
    /// The time at which that worker has exited, in microseconds.
    left_at: Option<i64>,
}

impl JobRow {
    /// Returns whether a column that the holder has changed has its earlier value again in `new`.
    fn is_restored_in(&self, new: &Row) -> bool {
        let mut columns = self.unclaimed.iter().zip(self.image.iter()).zip(new.iter());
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
    rows: Vec<JobRow>,
    pub(crate) left: Option<LeftJob>,
    /// The numbers of the jobs of which a worker has changed or deleted a row.
    pub(crate) taken: BTreeSet<u32>,
}

impl Claims {
    /// Follows the rows through one more entry of the episode.
    pub(crate) fn observe(&mut self, entry: &Entry) {
        match &entry.record {
            Record::Changed { writer, changes } => {
                for change in changes {
                    self.commit(*writer, change.clone(), entry.micros);
                }
            }
            Record::Event {
                line,
                role: EventRole::Handled,
                ..
            } => self.note_handled(line),
            Record::Finished { .. } => self.rows.clear(),
            Record::Stopped {
                worker,
                reaction: Reaction::Exited,
            } => self.note_exit(*worker, entry.micros),
            _ => {}
        }
    }

    fn commit(&mut self, writer: Writer, RowChange { table, old, new }: RowChange, now: i64) {
        let is_written = |row: &JobRow| row.table == table && Some(&row.image) == old.as_ref();
        let Some(at) = self.rows.iter().position(is_written) else {
            if let (Writer::Producer(job), None, Some(image)) = (writer, old, new) {
                self.rows.push(JobRow {
                    job,
                    table,
                    unclaimed: image.clone(),
                    image,
                    holder: None,
                    left_at: None,
                });
            }
            return;
        };
        let mut row = self.rows.remove(at);
        if !writer.is_producer() {
            self.taken.insert(row.job);
        }
        if let Some(left_at) = row.left_at.take()
            && let Some(worker) = row.holder.take()
        {
            self.left.get_or_insert(LeftJob {
                job: row.job,
                worker,
                waited_micros: now - left_at,
            });
        }
        row.holder = match writer {
            Writer::Producer(_) | Writer::Locking => None,
            // The job was finished or handed back, so its later writes do not matter.
            Writer::Stopping(worker) if row.holder == Some(worker) => return,
            Writer::Worker(worker) if row.holder == Some(worker) => {
                Some(worker).filter(|_| !new.as_ref().is_some_and(|new| row.is_restored_in(new)))
            }
            Writer::Worker(worker) | Writer::Stopping(worker) => {
                row.unclaimed = row.image.clone();
                Some(worker)
            }
        };
        self.rows.extend(new.map(|image| JobRow { image, ..row }));
    }

    /// Records an event such as `job 7 handled`. The jobs whose numbers occur in it count as finished.
    pub(crate) fn note_handled(&mut self, line: &str) {
        let numbers = line.split(|c: char| !c.is_ascii_digit());
        for job in numbers.filter_map(|number| number.parse::<u32>().ok()) {
            self.rows.retain(|row| row.job != job);
        }
    }

    /// Records that a worker has handled `SIGTERM`, and has exited at the time `now`.
    fn note_exit(&mut self, worker: usize, now: i64) {
        for row in self
            .rows
            .iter_mut()
            .filter(|row| row.holder == Some(worker))
        {
            row.left_at = Some(now);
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
                claims.note_handled(event);
                claims.note_exit(0, 1);
            }
            let new = Some(Row::from([Value::Int(version), Value::Int(version % 3)]));
            let old = std::mem::replace(&mut old, new.clone());
            claims.commit(writer, RowChange { table: 1, old, new }, 10);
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
