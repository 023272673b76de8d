//! Adds the jobs of a run, with a SQL script or with a command. The *producer* is the last process of the run.

use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::schedule::Statement;
use rowlock_oracle::output_tail;
use rowlock_program::Program;
use rowlock_program::driver::Driven;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{CommandLine, Enqueue};
use rowlock_testbed::programs::{Finished, Outcome, Producer};
use rowlock_testbed::{Command, Effects, PlaceKind};

use super::EpisodeOptions;
use super::commits::Completion;
use super::run::Run;
use super::script::{Script, Submission, USUAL};
use crate::halt::Halt;
use crate::proxy::driver::{Input, ProgramDriver};
use crate::proxy::execution::Execution;
use crate::proxy::process::Member;

/// The state of the producer of a run.
#[derive(Debug)]
pub(super) enum Jobs {
    Script(Script),
    Command {
        line: CommandLine,
        /// The progress of the running program.
        running: Option<Producer>,
        /// The number of the next job, which may be one that the program has failed to add.
        next: u32,
    },
}

/// Returns whether the producer of `case` can keep the transaction of a job open while it adds the next.
pub(super) fn can_commit_late(case: &Case) -> bool {
    let Some(Enqueue::Sql(sql)) = &case.live.enqueue else {
        return false;
    };
    Script::new(Arc::clone(&sql.text), case.database).can_follow(Command::HoldCommit)
}

/// Returns what a step of a command on SQLite has done toward its job. The `effects` of that step may lack its SQL.
fn outcome_on_file(effects: &Effects) -> Outcome {
    match &effects.error {
        Some(error) => Outcome::of_error(error),
        None if effects.has_written => Outcome::Committed,
        None if effects.kind == Some(PlaceKind::Write) => Outcome::Uncommitted,
        // The transaction may have found that the job exists, as `INSERT OR IGNORE` does.
        None if effects.sql.is_some() => Outcome::LookedUp,
        None => Outcome::Nothing,
    }
}

impl Jobs {
    /// Adds the producer of the case to the processes of `execution`, if the case has one.
    pub(super) fn add_producer(
        execution: &mut Execution<'_>,
        options: &EpisodeOptions<'_>,
    ) -> Option<Jobs> {
        let case = options.case;
        let (mut member, jobs) = match case.live.enqueue.as_ref()? {
            Enqueue::Sql(sql) => (
                Member::of_caller(ENQUEUE.into(), execution.database),
                Jobs::Script(Script::new(Arc::clone(&sql.text), case.database)),
            ),
            Enqueue::Command(line) => {
                let mut driver =
                    ProgramDriver::new(ENQUEUE.into(), Program::adding_job(line, 1), None);
                driver.allows_network = case.setup_allows_network();
                driver.busy_timeout = options.limits.busy_timeout;
                driver.is_late = true;
                let jobs = Jobs::Command {
                    line: line.clone(),
                    running: None,
                    next: 1,
                };
                let member = Member::unchecked(ENQUEUE.into(), driver, execution.database);
                (member, jobs)
            }
        };
        member.may_fail = true;
        execution.members.push(member);
        Some(jobs)
    }

    pub(super) fn can_follow(&self, command: Command) -> bool {
        match self {
            Jobs::Script(script) => script.can_follow(command),
            Jobs::Command { running, .. } => {
                command == Command::AddJob
                    && running.as_ref().is_none_or(|it| it.next_job().is_some())
            }
        }
    }
}

impl Run<'_> {
    fn producer(&self) -> usize {
        self.options.case.processes.len()
    }

    fn jobs(&mut self) -> &mut Jobs {
        self.jobs.as_mut().expect("the run has a producer")
    }

    fn submit(&mut self, submission: Option<Submission>) -> Result<(), Halt> {
        let Some(Submission {
            session,
            sql,
            continues,
        }) = submission
        else {
            return Ok(());
        };
        if let Some(file) = &mut self.file {
            file.script = Some(sql.into());
            return Ok(());
        }
        let producer = self.producer();
        // The server may have ended the session since the last job, as with `idle_session_timeout`.
        let ended = self
            .connections(producer)
            .find(|(at, connection)| connection.peer == session && !self.is_open(*at))
            .map(|(at, _)| at);
        if let Some(at) = ended.filter(|_| !continues) {
            self.execution.connections[at].abandon();
        }
        self.execution
            .submit(producer, session, Statement::batch(sql))?;
        self.execution.settle()
    }

    /// Lets the producer follow a command that it [can](Jobs::can_follow).
    pub(super) fn command_producer(&mut self, command: Command) -> Result<(), Halt> {
        match self.jobs() {
            Jobs::Script(script) => {
                let (action, submission) = script.follow(command);
                match action {
                    ClientAction::Enqueue(job) => self.announce(job),
                    other => self.record_action(self.producer(), &other),
                }
                self.submit(submission)
            }
            Jobs::Command {
                running: Some(running),
                next,
                ..
            } => {
                let job = *next;
                running.begin(job);
                self.announce(job);
                Ok(())
            }
            Jobs::Command { next, .. } => {
                let job = *next;
                self.announce(job);
                self.start_command(job)
            }
        }
    }

    fn announce(&mut self, job: u32) {
        self.record_action(self.producer(), &ClientAction::Enqueue(job));
        self.checks.expect_job(job, self.execution.events.len() - 1);
    }

    fn start_command(&mut self, job: u32) -> Result<(), Halt> {
        let producer = self.producer();
        let services = self.options.case.setup_services();
        let protocol = self.execution.database.dbms.info().protocol;
        if let Jobs::Command { line, running, .. } = self.jobs() {
            let program = Program::adding_job(line, job)
                .using(&services)
                .speaking(protocol);
            *running = Some(Producer::new(job, program.has_stdin()));
            self.log.retire(&mut self.execution, producer);
            if let Some(driver) = self.execution.members[producer].driver_mut() {
                driver.program = program;
            }
            self.execution.share_file(producer)?;
        }
        self.start(producer, false)
    }

    /// Lets the producer continue after a step with these `effects`, to which its failure is added.
    pub(super) fn follow_producer(&mut self, effects: &mut Effects) -> Result<(), Halt> {
        if self.execution.members[self.producer()].is_program() {
            return self.follow_command(effects);
        }
        let Some(at) = effects.connection.filter(|_| effects.kind.is_some()) else {
            return Ok(());
        };
        // A script on SQLite has no connection that outlasts it.
        let mut session = USUAL;
        if self.file.is_none() {
            session = self.execution.connections[at].peer;
            if effects.error.is_some() {
                self.execution.connections[at].roll_back();
            }
        }
        let Jobs::Script(script) = self.jobs() else {
            unreachable!("the producer is a script");
        };
        match script.finish(session, effects.error.as_ref()) {
            Ok(submission) => self.submit(submission),
            Err(reason) => {
                effects.producer_failure = Some(reason);
                Ok(())
            }
        }
    }

    /// Tells a running command what one of its requests on a server has done toward its job.
    pub(super) fn note_producer_request(&mut self, completion: &Completion) {
        let Some(Jobs::Command {
            running: Some(producer),
            ..
        }) = &mut self.jobs
        else {
            return;
        };
        let at = completion.connection;
        let executed = completion
            .sql
            .as_deref()
            .filter(|_| !completion.only_prepares);
        let request = Finished {
            sql: executed.unwrap_or_default(),
            results: &completion.result.replies,
            error: completion.result.error.as_ref(),
            is_idle: completion.is_idle,
        };
        let transaction = &mut self.links.entry(at).or_default().transaction;
        producer.record_outcome(transaction.record(
            request,
            self.options.case.database,
            self.options.can_add_job,
        ));
    }

    /// Returns the progress of the command's running program, and the number of its next job.
    fn command_state(&mut self) -> (&mut Option<Producer>, &mut u32) {
        match self.jobs() {
            Jobs::Command { running, next, .. } => (running, next),
            Jobs::Script(_) => unreachable!("the producer is a command"),
        }
    }

    fn follow_command(&mut self, effects: &mut Effects) -> Result<(), Halt> {
        let process = self.producer();
        let Some(mut producer) = self.command_state().0.take() else {
            return Ok(());
        };
        if self.file.is_some() {
            producer.record_outcome(outcome_on_file(effects));
        }
        let end = self.advance_command(&mut producer)?;
        let (running, next) = self.command_state();
        match end {
            None => {
                *next = producer.next_job().unwrap_or(producer.job);
                *running = Some(producer);
            }
            Some(Ok(job)) if job == producer.job => {
                self.start_command(job)?;
                return self.follow_command(&mut Effects::default());
            }
            Some(Ok(job)) => *next = job,
            Some(Err(reason)) => {
                *next = producer.job;
                let output = output_tail(&self.execution.log(process)?);
                effects.producer_failure = Some(reason + &output);
                if std::mem::take(&mut self.instances[process].is_running) {
                    self.execution.crash(process)?;
                }
            }
        }
        Ok(())
    }

    /// Gives the command the number of its job once it is ready for that. If the command has ended or will never add
    /// the job, returns the job for which to start it again, or its failure.
    fn advance_command(
        &mut self,
        producer: &mut Producer,
    ) -> Result<Option<Result<u32, String>>, Halt> {
        let process = self.producer();
        loop {
            if let Some(exit) = self.take_exit(process) {
                return Ok(Some(
                    exit.failure()
                        .map_or_else(|| producer.job_for_next_run(), Err),
                ));
            }
            let is_idle = self.awaits_input(process) && !self.execution.has_outstanding(process);
            let instance = self.execution.members[process].instance();
            let has_unread_job = instance.is_some_and(Driven::has_unread_line);
            if let Some(job) = producer.advance_stage(is_idle, has_unread_job) {
                self.feed(process, Input::Line(job.to_string().into()))?;
                continue;
            }
            let listens = self
                .connections(process)
                .any(|(_, connection)| connection.listens());
            let is_stalled =
                is_idle && self.timer(process).is_none() && !listens && producer.has_pending_line();
            return Ok(is_stalled.then(|| Err(producer.stall_message())));
        }
    }
}
