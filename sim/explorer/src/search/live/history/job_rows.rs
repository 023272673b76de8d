//! Recognizes the commits that concern a job. Rowlock does not know the schema of a queue, so it follows the
//! rows that the producer has inserted. A row that a worker inserts belongs to the jobs whose rows the same
//! transaction changes, as when a claim moves a job into a table of running jobs.

use std::collections::BTreeSet;

use rowlock_model::Row;

use super::record::{Entry, Record, RowChange, Writer};

#[derive(Debug)]
struct JobRow {
    id: usize,
    /// The jobs to which the row belongs. There are several if the producer has merged a job into another.
    jobs: BTreeSet<u32>,
    table: u32,
    image: Row,
}

/// A committed change to the row of a job.
pub(crate) struct JobChange<'a> {
    /// The number that identifies the row from its insertion to its deletion.
    pub(super) row: usize,
    pub(crate) jobs: BTreeSet<u32>,
    pub(crate) change: &'a RowChange,
}

/// The current images of the rows of jobs.
#[derive(Debug, Default)]
pub(crate) struct JobRows {
    rows: Vec<JobRow>,
    /// The number of rows that have been followed, including the deleted ones.
    count: usize,
}

impl JobRows {
    /// Follows the rows through one more entry, and returns whether a worker has changed one of them in it.
    pub(crate) fn observe(&mut self, entry: &Entry) -> bool {
        let Record::Changed { writer, changes } = &entry.record else {
            return false;
        };
        !self.commit(*writer, changes).is_empty() && !writer.is_producer()
    }

    /// Follows the rows through the `changes` of one transaction, and returns those that concern a job.
    pub(crate) fn commit<'a>(
        &mut self,
        writer: Writer,
        changes: &'a [RowChange],
    ) -> Vec<JobChange<'a>> {
        let owners = match writer {
            Writer::Producer(job) => BTreeSet::from([job]),
            _ => {
                let changed = changes.iter().filter_map(|change| self.position(change));
                changed
                    .flat_map(|at| &self.rows[at].jobs)
                    .copied()
                    .collect()
            }
        };
        let mut found = Vec::new();
        for change in changes {
            let (id, mut jobs) = match self.position(change) {
                Some(at) => {
                    let row = self.rows.swap_remove(at);
                    (row.id, row.jobs)
                }
                None if change.old.is_none() && !owners.is_empty() => {
                    self.count += 1;
                    (self.count, owners.clone())
                }
                None => continue,
            };
            if let Writer::Producer(job) = writer {
                jobs.insert(job);
            }
            self.rows.extend(change.new.clone().map(|image| JobRow {
                id,
                jobs: jobs.clone(),
                table: change.table,
                image,
            }));
            found.push(JobChange {
                row: id,
                jobs,
                change,
            });
        }
        found
    }

    /// Returns whether `change` updates or deletes the row of a job. It must not have been observed yet.
    pub(crate) fn is_changed_by(&self, change: &RowChange) -> bool {
        self.position(change).is_some()
    }

    /// Returns whether a row of the job with this number exists.
    pub(super) fn has_row(&self, job: u32) -> bool {
        self.rows.iter().any(|row| row.jobs.contains(&job))
    }

    fn position(&self, change: &RowChange) -> Option<usize> {
        let old = change.old.as_ref()?;
        let mut rows = self.rows.iter();
        rows.position(|row| row.table == change.table && row.image == *old)
    }
}

/// Iterates over the numbers in an event such as `job 7 handled`, one of which is that of its job.
pub(crate) fn job_numbers(line: &str) -> impl Iterator<Item = u32> {
    let numbers = line.split(|c: char| !c.is_ascii_digit());
    numbers.filter_map(|number| number.parse().ok())
}
