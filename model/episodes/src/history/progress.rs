//! Follows each job of a run from its claim through its handler to its acknowledgment.
//!
//! A job is *in flight* from the first commit with which a worker changes its [rows](JobRows), until it is
//! reported as handled, or a fault strikes that worker. After such a fault, a write may just as well give the job
//! back or mark it as failed. The job is therefore in flight again only after a statement with which the workers
//! have taken an earlier job to its handler.
//!
//! The *acknowledgment* is the first commit after the handler that changes a row of the job. A queue may leave
//! those rows alone, as an outbox with a cursor does. A commit of another row then counts too, if the worker
//! makes it before it waits, unless it is a [heartbeat](is_heartbeat).
//!
//! An acknowledgment can take several commits, as when a worker stores a result and then deletes the job. If a
//! fault interrupts them, the queue may take the job again, just as if there had been no acknowledgment.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::{ErrorClass, Value};

use super::job_rows::JobRows;
use super::record::{Entry, Record, RowChange, Writer};
use crate::plan::{JobState, Statement};

#[derive(Debug, Default)]
struct Job {
    writes: BTreeSet<Statement>,
    /// The last worker that has changed the rows of the job, unless its process has ended since.
    owner: Option<usize>,
    /// Like `owner`, unless a fault has struck that worker since.
    holder: Option<usize>,
    /// The worker that has reported the job as handled.
    handler: Option<usize>,
    /// The last statement that has changed the rows of the job since that report.
    last_write: Option<Statement>,
    is_claimed: bool,
    is_in_flight: bool,
    /// Whether a fault has struck a holder of the job.
    is_interrupted: bool,
    /// Whether the job has been handled, or all end conditions have been satisfied since it was added.
    is_finished: bool,
    is_acknowledged: bool,
    /// Whether a fault has struck any worker between the claim and the acknowledgment.
    has_met_fault: bool,
}

impl Job {
    fn state(&self) -> JobState {
        JobState {
            writes: self.writes.clone(),
            has_live_owner: self.owner.is_some(),
            lacks_workers: false,
        }
    }
}

/// Returns whether `change` only replaces timestamps in an existing row.
fn is_heartbeat(change: &RowChange) -> bool {
    let (Some(old), Some(new)) = (&change.old, &change.new) else {
        return false;
    };
    let mut columns = old.iter().zip(new.iter());
    columns
        .all(|(old, new)| old == new || matches!(new, Value::Timestamp(_) | Value::TimestampTz(_)))
}

/// The progress of the jobs for which the producer has inserted or changed a row.
#[derive(Debug, Default)]
pub(crate) struct JobProgress {
    rows: JobRows,
    jobs: BTreeMap<u32, Job>,
    /// The statements that have changed a job before its handler, without a fault in between.
    claims: BTreeSet<Statement>,
    /// The jobs whose rows the latest commit of a worker has changed. A later entry names its statement.
    changed: BTreeSet<u32>,
    /// The workers that have reported a job as handled since the last wait.
    recent_handlers: BTreeSet<usize>,
    /// The statements that are only a part of an acknowledgment. After each of them, another statement has
    /// changed the same handled job, without a fault in between.
    partial_acknowledgments: BTreeSet<Statement>,
}

impl JobProgress {
    pub(super) fn observe(&mut self, entry: &Entry) {
        match &entry.record {
            Record::Changed { writer, changes } => self.note_changes(*writer, changes),
            Record::Committed { statement, .. } => {
                self.note_acknowledgment(*statement);
                self.note_statement(*statement);
            }
            Record::Event {
                worker,
                job: Some(job),
                ..
            } => self.note_handled(*worker, *job),
            Record::Unmet(None) => {
                for job in self.jobs.values_mut() {
                    job.is_finished = true;
                }
            }
            Record::Waited { .. } => self.recent_handlers.clear(),
            // Another error, such as a serialization failure, may be that of a thread which has no job.
            Record::Error { worker, error, .. } if error.class == ErrorClass::ConnectionLost => {
                self.note_fault(*worker);
            }
            Record::FaultBegan { worker, .. } | Record::Disconnected { worker, .. } => {
                self.note_fault(*worker);
            }
            Record::Exited { worker, .. } => {
                self.interrupt(*worker);
                for job in self.jobs.values_mut() {
                    job.owner.take_if(|owner| owner == worker);
                }
            }
            _ => {}
        }
    }

    fn note_changes(&mut self, writer: Writer, changes: &[RowChange]) {
        let changed = self.rows.commit(writer, changes).into_iter();
        let numbers = BTreeSet::from_iter(changed.flat_map(|change| change.jobs));
        let worker = match writer {
            Writer::Producer(number) => {
                if numbers.contains(&number) {
                    self.jobs.entry(number).or_default();
                }
                return;
            }
            Writer::Worker(worker) | Writer::Stopping(worker) => Some(worker),
            Writer::Locking => None,
        };
        for (number, job) in &mut self.jobs {
            if numbers.contains(number) {
                job.is_claimed = true;
                job.is_acknowledged |= job.handler.is_some();
                job.owner = worker;
                job.holder = worker.filter(|worker| writer == Writer::Worker(*worker));
            } else if numbers.is_empty() && !changes.iter().all(is_heartbeat) {
                job.is_acknowledged |= job.handler.is_some_and(|handler| {
                    self.recent_handlers.contains(&handler) && worker.is_none_or(|it| it == handler)
                });
            }
        }
        self.changed = numbers;
    }

    /// Records the statement that has committed the latest changes to the jobs that were handled before.
    fn note_acknowledgment(&mut self, statement: Option<Statement>) {
        for number in &self.changed {
            let Some(job) = self
                .jobs
                .get_mut(number)
                .filter(|job| job.handler.is_some())
            else {
                continue;
            };
            let previous = std::mem::replace(&mut job.last_write, statement);
            if !job.is_interrupted && previous != statement {
                self.partial_acknowledgments.extend(previous);
            }
        }
    }

    /// Records the statement that has committed the latest changes.
    fn note_statement(&mut self, statement: Option<Statement>) {
        let is_claim = statement.is_some_and(|statement| self.claims.contains(&statement));
        for number in std::mem::take(&mut self.changed) {
            if let Some(job) = self.jobs.get_mut(&number) {
                job.writes.extend(statement);
                job.is_in_flight =
                    job.holder.is_some() && (job.is_in_flight || is_claim || !job.is_interrupted);
            }
        }
    }

    fn note_handled(&mut self, worker: usize, number: u32) {
        self.recent_handlers.insert(worker);
        if let Some(job) = self.jobs.get_mut(&number).filter(|job| !job.is_finished) {
            job.handler = Some(worker);
            job.is_finished = true;
            if !job.is_interrupted {
                self.claims.extend(&job.writes);
            }
        }
    }

    fn note_fault(&mut self, worker: usize) {
        self.interrupt(worker);
        for job in self.jobs.values_mut() {
            job.has_met_fault |= (job.is_claimed || job.is_finished) && !job.is_acknowledged;
        }
    }

    /// Records that a worker may have stopped working on its jobs.
    fn interrupt(&mut self, worker: usize) {
        self.recent_handlers.remove(&worker);
        for job in self.jobs.values_mut() {
            if job.holder.take_if(|holder| *holder == worker).is_some() {
                job.is_in_flight = false;
                job.is_interrupted = true;
            }
        }
    }

    fn unfinished(&self) -> impl Iterator<Item = (&u32, &Job)> {
        self.jobs.iter().filter(|(_, job)| !job.is_finished)
    }

    /// Returns the number of jobs whose rows a worker has ever changed.
    pub(crate) fn claimed_jobs(&self) -> usize {
        self.jobs.values().filter(|job| job.is_claimed).count()
    }

    pub(crate) fn has_job_in_flight(&self) -> bool {
        self.unfinished().any(|(_, job)| job.is_in_flight)
    }

    /// Iterates over the workers that may be handling a job. Each was the last to change the rows of an
    /// unfinished job, and has neither ended nor met a fault since.
    pub(crate) fn holders(&self) -> impl Iterator<Item = usize> {
        self.unfinished().filter_map(|(_, job)| job.holder)
    }

    /// Returns whether `worker` has claimed a job after the `earlier` ones that is not acknowledged, and has neither ended
    /// nor met a fault since.
    pub(super) fn is_holding(&self, worker: usize, earlier: u32) -> bool {
        let mut jobs = self.jobs.range(earlier + 1..);
        jobs.any(|(_, job)| job.holder == Some(worker) && !job.is_acknowledged)
    }

    /// Returns whether a job is unfinished, and the rows of all such jobs have been deleted without a possible copy.
    pub(crate) fn are_unfinished_jobs_deleted(&self) -> bool {
        let may_exist = |job: u32| self.rows.has_row(job) || self.rows.may_have_copy(job);
        self.unfinished().next().is_some() && !self.unfinished().any(|(job, _)| may_exist(*job))
    }

    /// Returns the numbers and the states of the unfinished jobs. If none of them has a known row, they share the number 0
    /// and the default state.
    pub(super) fn unfinished_jobs(&self) -> Vec<(u32, JobState)> {
        let mut jobs = Vec::from_iter(self.unfinished().map(|(at, job)| (*at, job.state())));
        if jobs.is_empty() {
            jobs.push(Default::default());
        }
        jobs
    }

    /// Returns the state of the job with this number.
    pub(crate) fn state_of(&self, job: u32) -> JobState {
        self.jobs.get(&job).map(Job::state).unwrap_or_default()
    }

    /// Iterates over the numbers of the jobs that were handled but not fully acknowledged, and whose rows remain. The
    /// database cannot tell such a job from an abandoned one.
    pub(crate) fn unacknowledged_jobs(&self) -> impl Iterator<Item = u32> {
        let jobs = self.jobs.iter().filter(|(number, job)| {
            // Without a fault, nothing has kept the worker from a further write. The statement may be final
            // for this job, even if maintenance has followed it at once for another.
            let may_be_interrupted = job.is_interrupted || job.holder.is_none();
            let is_partial = may_be_interrupted
                && job
                    .last_write
                    .is_some_and(|it| self.partial_acknowledgments.contains(&it));
            job.handler.is_some()
                && (!job.is_acknowledged || is_partial)
                && self.rows.has_row(**number)
        });
        jobs.map(|(number, _)| *number)
    }

    /// Returns whether a fault has struck between the claim and the acknowledgment of the job with this number.
    pub(crate) fn has_met_fault(&self, job: u32) -> bool {
        self.jobs.get(&job).is_some_and(|job| job.has_met_fault)
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::Row;

    use super::*;
    use crate::history::record::{EventRole, Exit};

    /// Returns the progress after these steps of worker 0. `+` adds a job, `H` reports it as handled, `.` waits,
    /// `!` is a lost connection and `X` a crash. Each other letter is a statement: `d` deletes the job's row, `m`
    /// moves it to another table, `o` inserts another row, `p` deletes the row that an `o` just before it has
    /// inserted, and the rest update the job's row.
    fn after(steps: &str) -> JobProgress {
        let mut progress = JobProgress::default();
        let mut jobs = 0;
        let mut table = 1;
        let mut image = None;
        for (version, step) in (0..).zip(steps.chars()) {
            let new = Some(Row::from([Value::Int(version)]));
            let change = |table, old, new| RowChange { table, old, new };
            let commit = |changes| {
                let writer = Writer::Worker(0);
                let committed = Record::Committed {
                    statement: Some((step.into(), None)),
                    has_rival: false,
                };
                let sent = Record::Statement {
                    worker: 0,
                    connection: 0,
                    sql: step.to_string().into(),
                };
                vec![sent, Record::Changed { writer, changes }, committed]
            };
            let records = match step {
                '+' => {
                    jobs += 1;
                    image.clone_from(&new);
                    vec![Record::Changed {
                        writer: Writer::Producer(jobs),
                        changes: vec![change(table, None, new)],
                    }]
                }
                'H' => vec![Record::Event {
                    worker: 0,
                    line: format!("job {jobs} handled").into(),
                    site: 0,
                    role: EventRole::Handled,
                    job: Some(jobs),
                }],
                '.' => vec![Record::Waited { late: 0 }],
                '!' => vec![Record::Disconnected {
                    worker: 0,
                    connections: Vec::new(),
                }],
                'X' => vec![Record::Exited {
                    worker: 0,
                    exit: Exit::Crash,
                    will_restart: true,
                }],
                'd' => commit(vec![change(table, image.take(), None)]),
                'o' => commit(vec![change(0, None, new)]),
                'p' => {
                    let old = Some(Row::from([Value::Int(version - 1)]));
                    commit(vec![change(0, old, None)])
                }
                'm' => {
                    table += 1;
                    let old = std::mem::replace(&mut image, new.clone());
                    commit(vec![change(table, None, new), change(table - 1, old, None)])
                }
                _ => {
                    let old = std::mem::replace(&mut image, new.clone());
                    commit(vec![change(table, old, new)])
                }
            };
            for record in records {
                progress.observe(&Entry {
                    steps: 0,
                    micros: 0,
                    record,
                });
            }
        }
        progress
    }

    /// Asserts that `holds` is true after each of the first list of steps, and false after each of the second.
    #[track_caller]
    fn assert_only(holds: fn(&JobProgress) -> bool, after_these: &[&str], not_after: &[&str]) {
        for steps in after_these.iter().chain(not_after) {
            assert_eq!(holds(&after(steps)), after_these.contains(steps), "{steps}");
        }
    }

    #[test]
    fn after_a_fault_only_a_known_claim_puts_a_job_in_flight() {
        assert_only(
            JobProgress::has_job_in_flight,
            &["+c", "+d.", "+!c", "+cHd+cXrc"],
            &["+o", "+cH", "+c!", "+cX", "+cHd+c!r"],
        );
    }

    #[test]
    fn a_job_that_is_moved_to_another_table_is_not_deleted() {
        assert_only(
            JobProgress::are_unfinished_jobs_deleted,
            &["+d", "+md", "+cH+d"],
            &["", "+c", "+m", "+dH", "+c+d"],
        );
    }

    #[test]
    fn a_job_that_may_be_moved_in_two_transactions_is_not_deleted() {
        assert_only(
            JobProgress::are_unfinished_jobs_deleted,
            &["o+d", "+opd", "+odH+d"],
            &["+od", "+do", "+odX"],
        );
    }

    #[test]
    fn only_a_write_to_the_job_or_a_prompt_one_acknowledges_it() {
        assert_only(
            |progress| progress.unacknowledged_jobs().next().is_some(),
            &["+cH", "+cH.o", "+cH!o", "+cH+cHd"],
            &["+c", "+dH", "+cH.a", "+Ho", "+H.+Ho"],
        );
    }

    #[test]
    fn a_fault_meets_a_job_only_between_its_claim_and_its_acknowledgment() {
        assert_only(
            |progress| progress.has_met_fault(1),
            &["+c!", "+cH!", "+H!"],
            &["+!cHa", "+cHa!"],
        );
    }

    #[test]
    fn the_first_of_two_writes_does_not_complete_an_acknowledgment() {
        assert_only(
            |progress| progress.unacknowledged_jobs().next().is_some(),
            &["+cHad+cHa!", "+cHab+cHaX", "+cHa.d+cHa!"],
            &["+cHab+cHab!", "+cHaa+cHa!", "+cHa!d+cHa"],
        );
    }

    #[test]
    fn only_a_fault_leaves_an_acknowledgment_partial() {
        assert_only(
            |progress| progress.unacknowledged_jobs().next().is_some(),
            &["+cHad+cHa!"],
            &["+cHad+cHa", "+cHaba"],
        );
    }

    #[test]
    fn the_state_of_a_job_depends_on_its_writes_and_on_the_life_of_its_owner() {
        let state =
            |steps| Vec::from_iter(after(steps).unfinished_jobs().into_iter().map(|it| it.1));
        assert_eq!(state("+cX"), [after("+cHX").state_of(1)]);
        assert_eq!(state("+cX"), state("+cHd+c!X"));
        assert_ne!(state("+cX"), state("+c!"));
        assert_ne!(state("+c!"), state("+c!f"));
    }
}
