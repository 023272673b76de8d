//! Decides when a *producer*, the program that adds jobs, is ready for the next job.
//!
//! A producer gets the number of each job as a line on its standard input, and acknowledges nothing. It
//! has added the job once it has read the line, then ended a transaction, and has no request outstanding.
//! A producer that never reads its input has added its job when it exits.
//!
//! Being idle is not enough. A producer that forgets to commit is idle too, and its job would be reported
//! as lost by the workers.

use rowlock_model::TransactionStatus;

/// How far a producer has come with a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The line is held back until the producer is idle. For example, Node.js's `readline` drops a
    /// line that arrives while the program is still connecting.
    Due,
    Written,
    Read,
    /// A transaction has ended since the producer read the line.
    Committed,
    Added,
}

/// The progress of one run of a producer.
#[derive(Debug)]
pub(super) struct Producer {
    /// The job for which the run was started.
    first_job: u32,
    /// The last job that the scheduler has asked for.
    pub(super) job: u32,
    stage: Stage,
}

impl Producer {
    pub(super) fn new(job: u32) -> Producer {
        Producer {
            first_job: job,
            job,
            stage: Stage::Due,
        }
    }

    /// Records the state of the program after a step. It `is_idle` if it has no request outstanding.
    /// Returns the number of a job if that is to be written to its input now.
    pub(super) fn note_step(&mut self, is_idle: bool, has_unread_job: bool) -> Option<u32> {
        match self.stage {
            Stage::Due if is_idle => {
                self.stage = Stage::Written;
                return Some(self.job);
            }
            Stage::Written if !has_unread_job => self.stage = Stage::Read,
            Stage::Committed if is_idle => self.stage = Stage::Added,
            _ => {}
        }
        None
    }

    /// Records a reply without an error, which leaves its session with this status.
    pub(super) fn note_success(&mut self, status: TransactionStatus) {
        if self.stage == Stage::Read && status == TransactionStatus::Idle {
            self.stage = Stage::Committed;
        }
    }

    /// Returns the number of the next job, if the producer is ready for it.
    pub(super) fn next_job(&self) -> Option<u32> {
        (self.stage == Stage::Added).then_some(self.job + 1)
    }

    /// Records that the scheduler has asked for the [next job](Self::next_job).
    pub(super) fn begin(&mut self, job: u32) {
        self.job = job;
        self.stage = Stage::Due;
    }

    /// Returns whether a run that has exited successfully leaves its last job to another run. For example,
    /// a program that reads only one line may be given a second one while it waits for its pool to close.
    pub(super) fn leaves_job(&self) -> bool {
        self.job != self.first_job && self.stage < Stage::Committed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a producer that has connected, and has then been given job 1.
    fn started() -> Producer {
        let mut producer = Producer::new(1);
        assert_eq!(producer.note_step(false, false), None);
        producer.note_success(TransactionStatus::Idle);
        assert_eq!(producer.note_step(true, false), Some(1));
        producer
    }

    /// Lets the producer run one statement and become idle. Returns the job that it is then ready for.
    fn run(
        producer: &mut Producer,
        status: TransactionStatus,
        has_unread_job: bool,
    ) -> Option<u32> {
        producer.note_step(false, has_unread_job);
        producer.note_success(status);
        assert_eq!(producer.next_job(), None);
        producer.note_step(true, has_unread_job);
        producer.next_job()
    }

    #[test]
    fn a_job_is_added_only_when_its_transaction_has_ended() {
        let mut producer = started();
        assert_eq!(
            run(&mut producer, TransactionStatus::InTransaction, false),
            None
        );
        assert_eq!(run(&mut producer, TransactionStatus::Idle, false), Some(2));
    }

    #[test]
    fn a_program_that_does_not_read_its_input_adds_one_job() {
        let mut producer = started();
        assert_eq!(run(&mut producer, TransactionStatus::Idle, true), None);
        assert!(!producer.leaves_job());
    }

    #[test]
    fn a_job_that_an_exiting_program_has_ignored_is_left_to_the_next_run() {
        let mut producer = started();
        run(&mut producer, TransactionStatus::Idle, false);
        producer.begin(2);
        assert_eq!(producer.note_step(true, false), Some(2));
        producer.note_step(true, false);
        assert!(producer.leaves_job());
        run(&mut producer, TransactionStatus::Idle, false);
        assert!(!producer.leaves_job());
    }
}
