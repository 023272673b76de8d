//! Decides when a *producer*, the program that adds jobs, is ready for the next job.
//!
//! A producer gets the number of each job as a line on its standard input, and acknowledges nothing. It
//! has added the job once it has read the line, then committed a write or found a
//! duplicate, and has no request outstanding. A producer that has no input, or never reads it, must do
//! the same before it exits.
//!
//! Being idle is not enough. A producer that forgets to commit is idle too, and its job would be reported
//! as lost by the workers.

/// The outcome of a producer's attempt to add a job to the queue. If its statements have different
/// outcomes, the one that is declared last in this enum applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// No statement has concerned a job.
    #[default]
    Nothing,
    /// A query has read a table. The producer may have found there that the job already exists, and
    /// skipped it.
    LookedUp,
    /// A write has failed, or has been rolled back, or has not been committed yet.
    Uncommitted,
    /// A unique index has rejected a write.
    Duplicate,
    /// A statement that can add a job has been committed.
    Committed,
}

/// How far a producer has come with a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The job's number replaces `{n}` in the command. This run of the command gets nothing on its
    /// standard input, and adds no other job.
    InArguments,
    /// The job's number has yet to be written to the producer's standard input. That waits until
    /// the producer is idle, because Node.js's `readline`, for example, drops a line that arrives
    /// while the program is still connecting.
    Due,
    Written,
    Read,
    Added,
}

/// The progress of one run of a producer, the program that adds jobs to the queue.
#[derive(Debug)]
pub struct Producer {
    /// The job for which the run was started.
    first_job: u32,
    /// The last job that the scheduler has asked for.
    pub job: u32,
    stage: Stage,
    outcome: Outcome,
}

impl Producer {
    /// Describes a run that is started for `job`. Unless it `has_stdin`, that number is in its arguments.
    pub fn new(job: u32, has_stdin: bool) -> Producer {
        Producer {
            first_job: job,
            job,
            stage: if has_stdin {
                Stage::Due
            } else {
                Stage::InArguments
            },
            outcome: Outcome::Nothing,
        }
    }

    /// Moves to the next stage if the state of the program allows it. `is_idle` says that the
    /// program has no request outstanding, and `has_unread_job` that it has not read the last line
    /// of its standard input. Returns a job's number if the caller must now write it to the
    /// standard input.
    pub fn advance_stage(&mut self, is_idle: bool, has_unread_job: bool) -> Option<u32> {
        match self.stage {
            Stage::Due if is_idle => {
                self.stage = Stage::Written;
                return Some(self.job);
            }
            Stage::Written if !has_unread_job => {
                self.stage = Stage::Read;
                self.outcome = Outcome::Nothing;
            }
            Stage::Read if is_idle && self.has_added_job() => self.stage = Stage::Added,
            _ => {}
        }
        None
    }

    /// Records the outcome of one of the producer's requests. If the producer has not yet read the
    /// current job's number, the request cannot concern that job, and is ignored. The first job is
    /// the exception, because a program may add it without reading its standard input.
    pub fn record_outcome(&mut self, outcome: Outcome) {
        if self.stage == Stage::Read || self.job == self.first_job {
            self.outcome = self.outcome.max(outcome);
        }
    }

    fn has_added_job(&self) -> bool {
        match self.outcome {
            _ if self.stage == Stage::Added => true,
            Outcome::Committed | Outcome::Duplicate => true,
            // The producer may have looked the job up and skipped it as a duplicate. That is
            // impossible for the first job.
            Outcome::LookedUp => self.job > 1,
            // A command that has added job 1 evidently works, so it may skip a later job on
            // purpose.
            Outcome::Nothing => self.job > 1 && self.stage == Stage::InArguments,
            Outcome::Uncommitted => false,
        }
    }

    /// Returns whether a job's number has been written to the program's standard input, and the
    /// program has yet to add that job.
    pub fn has_pending_line(&self) -> bool {
        matches!(self.stage, Stage::Written | Stage::Read)
    }

    /// Returns the message for a producer that has a [pending line](Self::has_pending_line), but waits only for more input.
    pub fn stall_message(&self) -> String {
        format!(
            "it waits without having committed job {}; the command must add and commit a job \
             after each line of its standard input, which never ends",
            self.job
        )
    }

    /// Returns the number of the next job, if the producer is ready for it.
    pub fn next_job(&self) -> Option<u32> {
        (self.stage == Stage::Added).then_some(self.job + 1)
    }

    /// Records that the scheduler has asked for the [next job](Self::next_job).
    pub fn begin(&mut self, job: u32) {
        self.job = job;
        self.stage = Stage::Due;
        self.outcome = Outcome::Nothing;
    }

    /// Returns the job for which to start the program again after it has exited successfully. That can be
    /// the current job: a program that reads only one line may be given a second one while it waits for
    /// its pool to close.
    ///
    /// # Errors
    /// Returns a message for the user if the run has added no job at all.
    pub fn job_for_next_run(&self) -> Result<u32, String> {
        let job = self.job;
        if self.has_added_job() {
            return Ok(job + 1);
        }
        if job != self.first_job {
            return Ok(job);
        }
        let advice = if self.outcome == Outcome::Uncommitted {
            "its statement has failed, or its transaction has ended without a commit"
        } else if self.stage == Stage::InArguments {
            "the command contains `{n}`, so it runs once for each job, with the number in place of \
             `{n}` and nothing on its standard input"
        } else {
            "the command must add and commit a job after each line of its standard input"
        };
        Err(format!(
            "it exits without having committed job {job}; {advice}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a producer that has written something at its start, and has then been given a job.
    fn started(job: u32) -> Producer {
        let mut producer = Producer::new(job, true);
        assert_eq!(producer.advance_stage(false, false), None);
        producer.record_outcome(Outcome::Committed);
        assert_eq!(producer.advance_stage(true, false), Some(job));
        producer
    }

    /// Lets the producer run one statement and become idle. Returns the job that it is then ready for.
    fn run(producer: &mut Producer, outcome: Outcome, has_unread_job: bool) -> Option<u32> {
        producer.advance_stage(false, has_unread_job);
        producer.record_outcome(outcome);
        assert_eq!(producer.next_job(), None);
        assert_eq!(producer.advance_stage(true, has_unread_job), None);
        producer.next_job()
    }

    #[test]
    fn a_job_is_added_only_when_it_is_committed() {
        let mut producer = started(1);
        assert_eq!(run(&mut producer, Outcome::LookedUp, false), None);
        assert_eq!(run(&mut producer, Outcome::Uncommitted, false), None);
        assert!(producer.job_for_next_run().is_err());
        assert_eq!(run(&mut producer, Outcome::Committed, false), Some(2));
    }

    #[test]
    fn a_duplicate_counts_as_added() {
        assert_eq!(run(&mut started(1), Outcome::Duplicate, false), Some(2));
        assert_eq!(run(&mut started(2), Outcome::LookedUp, false), Some(3));
    }

    #[test]
    fn a_program_that_does_not_read_its_input_adds_one_job() {
        let mut producer = started(1);
        assert_eq!(run(&mut producer, Outcome::Committed, true), None);
        assert_eq!(producer.job_for_next_run(), Ok(2));
    }

    #[test]
    fn a_command_with_a_placeholder_must_add_its_job_and_gets_no_other() {
        assert_eq!(Producer::new(2, false).job_for_next_run(), Ok(3));
        let mut producer = Producer::new(1, false);
        assert!(producer.job_for_next_run().unwrap_err().contains("`{n}`"));
        for _ in 0..3 {
            assert_eq!(run(&mut producer, Outcome::Committed, false), None);
        }
        assert_eq!(producer.job_for_next_run(), Ok(2));
    }

    #[test]
    fn a_job_that_an_exiting_program_has_ignored_is_left_to_the_next_run() {
        let mut producer = started(1);
        run(&mut producer, Outcome::Committed, false);
        producer.begin(2);
        assert_eq!(producer.advance_stage(true, false), Some(2));
        run(&mut producer, Outcome::Committed, true);
        assert_eq!(producer.job_for_next_run(), Ok(2));
        run(&mut producer, Outcome::Committed, false);
        assert_eq!(producer.job_for_next_run(), Ok(3));
    }
}
