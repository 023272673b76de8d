//! Takes a step, records its effects in the history, and restarts a worker that has ended.

use std::sync::Arc;

use rowlock_model::fault::ONLY_A_FAULT_REPEATS;
use rowlock_model::program::Reported;
use rowlock_model::schedule::Choice;

use super::agenda::RESTART_DELAY;
use super::state::{Episode, Stop};
use crate::history::{Ending, EventRole, Exit, Record, Writer};
use crate::plan::{Order, Wakener};
use rowlock_testbed::{Commit, StepKind};

impl Episode<'_> {
    /// Takes a step, and then [breaks the deadlock](Self::break_deadlock) that it may have caused.
    pub(super) fn apply(&mut self, choice: Choice) -> Result<(), Stop> {
        self.apply_alone(choice)?;
        self.break_deadlock()
    }

    /// Applies a choice, checks the invariants, and records what the step has done.
    fn apply_alone(&mut self, choice: Choice) -> Result<(), Stop> {
        let process = self.testbed.process_of(choice);
        let kind = self.testbed.kind_of(choice);
        let event = kind
            .effect_text()
            .and_then(|line| Some((Arc::clone(line), self.site(choice)?)));
        if process.is_some_and(|process| self.is_worker(process)) {
            self.judge.tally.reported.extend(match &kind {
                StepKind::Report(line) => Some(Reported::Line(Arc::clone(line))),
                StepKind::Call(call) => Some(Reported::Call(Arc::clone(call))),
                _ => None,
            });
        }
        let has_rival = process.is_some_and(|process| self.has_rival(process));
        let step = self.steps();
        self.effects = self.testbed.apply(choice);
        // A repetition precedes the violation of any property that has seen the same event later.
        if let Some(job) = self.effects.repeated_job {
            self.record(Record::Repeated(job));
            self.stop_if_decided()?;
        }
        self.effects.abort.take().map_or(Ok(()), Err)?;
        self.record_changes();
        let has_written = self.effects.has_written;
        if process.is_some() && process == self.run.producer {
            self.record_producer();
        }
        self.testbed.check_invariants()?;
        let Some(worker) = process.filter(|process| self.is_worker(*process)) else {
            return self.stop_if_decided();
        };
        self.record_process(worker, choice, &kind)?;
        self.record_statement(worker);
        // The worker may have used another connection while this statement was interrupted.
        let connection = self.effects.connection;
        let statement = connection.and_then(|at| self.last_statements.get(&at).copied());
        if let Some((statement, kind)) = statement.zip(self.effects.kind) {
            self.run.forecast.note_result(statement, kind);
        }
        let event_site = event.as_ref().map(|(_, site)| *site);
        self.extend_trail((step, worker), statement, event_site);
        if has_written {
            self.run.forecast.note_commit();
            self.record(Record::Committed {
                statement,
                has_rival,
            });
            self.may_end_delay(worker, Wakener::Write, 1);
        }
        let counting = std::mem::take(&mut self.effects.counted);
        let may_finish_job = has_written || event.is_some();
        if let Some(event) = event {
            self.record_event(worker, event, &counting);
        }
        for name in counting {
            self.record(Record::Counted(name));
        }
        if may_finish_job {
            self.record_completion(worker)?;
        }
        self.stop_if_decided()
    }

    fn stop_if_decided(&self) -> Result<(), Stop> {
        if self.judge.is_decided() {
            Err(Stop::End(Ending::Decided))
        } else {
            Ok(())
        }
    }

    /// Evaluates the end conditions, which must be satisfied when all jobs are done, and records
    /// the first one that is not.
    pub(super) fn check_end(&mut self) -> Result<(), Stop> {
        self.has_finished_jobs = false;
        let unmet = self.testbed.unmet_condition()?;
        if unmet != self.summary().episode.unmet {
            self.record(Record::Unmet(unmet));
        }
        Ok(())
    }

    /// Finds out whether the last step of a worker has finished the last job.
    fn record_completion(&mut self, worker: usize) -> Result<(), Stop> {
        if self.summary().episode.unmet.is_none() || self.has_finished_jobs {
            return Ok(());
        }
        self.has_finished_jobs = self.testbed.unmet_condition()?.is_none();
        if self.has_finished_jobs {
            self.record(Record::Finished { worker });
        }
        Ok(())
    }

    /// Records an event with its text and its digest. `counting` names the properties that have counted it.
    fn record_event(&mut self, worker: usize, (line, site): (Arc<str>, u64), counting: &[String]) {
        let role = if counting.iter().any(|name| name == ONLY_A_FAULT_REPEATS) {
            EventRole::Handled
        } else if counting.is_empty() {
            EventRole::Plain
        } else {
            EventRole::Counted
        };
        // An event that is repeated shows that the job of the delayed worker has been taken over.
        let is_repeated = self.summary().count_of(&line) > 0;
        self.record(Record::Event {
            worker,
            line,
            site,
            role,
            job: self.effects.handled_job,
        });
        self.may_end_delay(worker, Wakener::Event, if is_repeated { 3 } else { 1 });
    }

    /// Records the request of the last step of a worker.
    fn record_statement(&mut self, worker: usize) {
        let Some(connection) = self.effects.connection else {
            return;
        };
        if let Some(sql) = &self.effects.sql
            && !self.effects.only_prepares
        {
            self.statements.record(connection, sql);
        }
        if self.effects.has_written && (self.summary().jobs > 0 || self.run.producer.is_none()) {
            self.statements.commit(connection);
        }
        self.statements
            .retain_open(|at| self.testbed.has_transaction(at));
        if let (Some(sql), None) = (self.effects.sql.clone(), &self.effects.error) {
            self.record(Record::Statement {
                worker,
                connection,
                sql,
            });
        }
    }

    /// Records how many rows the last step has returned or changed. `site` is the digest of its statement.
    pub(super) fn record_rows(&mut self, site: u64) {
        if let count @ 1.. = self.effects.rows {
            self.record(Record::Rows { site, count });
        }
    }

    /// Records the changes of the transactions that the last step has committed.
    fn record_changes(&mut self) {
        for commit in std::mem::take(&mut self.effects.commits) {
            self.run.forecast.note_commit();
            self.record(Record::Changed {
                writer: self.writer(&commit),
                changes: commit.changes,
            });
        }
    }

    fn writer(&self, commit: &Commit) -> Writer {
        match commit.process {
            process if self.run.producer == Some(process) => {
                // A late job has the producer's second session, and a later job has begun meanwhile.
                let late_job = self.run.late_job.filter(|_| commit.is_on_later_connection);
                Writer::Producer(late_job.unwrap_or(self.summary().jobs))
            }
            _ if commit.holds_lock => Writer::Locking,
            worker if self.is_stopping(worker) => Writer::Stopping(worker),
            worker => Writer::Worker(worker),
        }
    }

    /// Records a step of the producer. If the producer has failed in that step, its job is scheduled again.
    fn record_producer(&mut self) {
        if self.effects.has_written {
            self.record(Record::ProducerCommitted);
        }
        if let Some(reason) = self.effects.producer_failure.take() {
            self.record(Record::ProducerFailed(reason));
            self.agenda.retry_job();
        }
    }

    /// Returns whether a worker other than `process` has a statement under way or a transaction
    /// open.
    fn has_rival(&self, process: usize) -> bool {
        let others = 0..self.run.roles.len();
        let mut rivals =
            others.filter(|other| *other != process && self.run.producer != Some(*other));
        rivals.any(|rival| {
            self.testbed.is_active(rival) || {
                let mut sessions = self.testbed.sessions(rival).into_iter();
                sessions.any(|session| self.testbed.has_transaction(session.connection))
            }
        })
    }

    /// Records what the step `choice` of this `kind` has meant for the process of a worker: its start, an error, a timer
    /// without an effect, refused connections, and its end.
    fn record_process(
        &mut self,
        worker: usize,
        choice: Choice,
        kind: &StepKind,
    ) -> Result<(), Stop> {
        if matches!(choice, Choice::Step(..)) && self.run.starts.remove(&worker).is_some() {
            self.run.unstarted.remove(&worker);
            self.run.exited.remove(&worker);
            self.record(Record::Started { worker });
        }
        self.track_disruption(worker, choice, kind);
        if let Some(error) = &self.effects.error {
            self.record(Record::Error {
                worker,
                connection: self.effects.connection,
                error: Box::new(error.clone()),
            });
        }
        if self.effects.is_silent_timer {
            self.record(Record::SilentTimer { worker });
        }
        if let Some(doubt) = self.effects.exit_doubt {
            self.record(Record::DoubtfulExit { worker, doubt });
        }
        if self.effects.needs_restart {
            self.record_exit(worker, Exit::Failure)
        } else if matches!(choice, Choice::Crash(_)) {
            self.record_exit(worker, Exit::Crash)
        } else if self.effects.has_exited {
            self.record_exit(worker, Exit::Normal)
        } else {
            Ok(())
        }
    }

    /// Records the end of a worker, and schedules its next start.
    fn record_exit(&mut self, worker: usize, exit: Exit) -> Result<(), Stop> {
        let has_failed = exit != Exit::Normal;
        // A program that exits when it finds nothing to do is started again for later jobs.
        let will_restart = !self.plan.runs_once && (has_failed || self.run.producer.is_some());
        self.record(Record::Exited {
            worker,
            exit,
            will_restart,
        });
        if !will_restart {
            return Ok(());
        }
        if self.delay.is_some_and(|delay| delay.worker == worker) {
            self.end_delay();
        }
        let mut due = self.now() + RESTART_DELAY;
        if !has_failed {
            self.check_end()?;
            self.run.exited.insert(worker);
            due = due.max(self.run.pace.next_visit(self.now(), self.summary()));
        }
        if has_failed || !self.has_other_visitor(worker) {
            self.run.starts.insert(worker, due);
        }
        Ok(())
    }

    /// Returns whether a worker that has exited for lack of work need not start before the next job,
    /// because another instance of its program will look for work. Starts are expensive, so an orderly
    /// episode does not let several instances look at once.
    fn has_other_visitor(&self, worker: usize) -> bool {
        let summary = self.summary();
        let mut starting = self.run.starts.keys();
        self.plan.order == Order::Orderly
            && !summary.has_stopped_workers()
            && !summary.awaits_start(self.now())
            && starting.any(|other| self.program(*other) == self.program(worker))
    }
}
