//! Takes a step, records its effects in the history, and restarts a worker that has ended.

use std::sync::Arc;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::fault::ONLY_A_FAULT_REPEATS;
use rowlock_model::schedule::Choice;

use super::sites;
use super::state::{Episode, Stop};
use crate::runtime::{PRODUCER_FAILURE_EVENT, RESTART_EVENT};
use crate::search::live::history::{Ending, EventRole, Exit, Record, RowChange, Writer};
use crate::search::live::plan::{Order, Wakener};
use crate::search::live::runner::RESTART_DELAY;
use crate::state::global::PathAbort;
use crate::state::trie::Action;

impl Episode<'_> {
    /// Takes a step, and then [breaks the deadlock](Self::break_deadlock) that it may have caused.
    pub(super) fn apply(&mut self, choice: Choice) -> Result<(), Stop> {
        self.apply_alone(choice)?;
        self.break_deadlock()
    }

    /// Applies a choice, checks the invariants, and records what the step has done.
    fn apply_alone(&mut self, choice: Choice) -> Result<(), Stop> {
        let process = self.global.process_of(choice);
        let event = match self.global.action_of(choice) {
            Some(Action::Local(action)) => action.effect_text().and_then(|line| {
                sites::site(self.global, choice).map(|site| (Arc::clone(line), site))
            }),
            _ => None,
        };
        let has_rival = process.is_some_and(|process| self.has_rival(process));
        let monitor_states = self.global.state.monitor_states.clone();
        let writes = self.global.write_count();
        let committed = self.global.db.committed_version();
        self.global.findings.repeated_job = None;
        let applied = self.global.apply(choice);
        // A repetition precedes the violation of any property that has seen the same event later.
        if let Some(job) = self.global.findings.repeated_job {
            self.record(Record::Repeated(job));
            self.stop_if_decided()?;
        }
        applied?;
        self.record_changes();
        let has_written = self.global.write_count() > writes;
        if let Some(producer) = process.filter(|_| process == self.run.producer) {
            self.record_producer(producer, has_written);
        }
        self.checks.check_after_step(self.global, Some(committed))?;
        let Some(worker) = process.filter(|process| self.is_worker(*process)) else {
            return self.stop_if_decided();
        };
        self.record_process(worker, choice)?;
        self.record_statement(worker, has_written);
        if has_written {
            // The worker may have used another connection while this statement was interrupted.
            let connection = self.global.effects.session.map(usize::from);
            self.record(Record::Committed {
                statement: connection.and_then(|at| self.last_statements.get(&at).copied()),
                has_rival,
            });
            self.may_end_delay(worker, Wakener::Write, 1);
        }
        let states = monitor_states.iter().zip(&self.global.state.monitor_states);
        let monitors = self.global.monitors.iter().zip(states);
        let counting = monitors.filter(|(_, (before, after))| before != after);
        let counting = Vec::from_iter(counting.map(|(monitor, _)| monitor.name().to_owned()));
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
        let unmet = match self.checks.check_terminal(self.global) {
            Ok(_) => None,
            Err(PathAbort::Violation {
                property, detail, ..
            }) => Some((property, detail)),
            Err(abort) => return Err(abort.into()),
        };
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
        self.has_finished_jobs = match self.checks.check_terminal(self.global) {
            Err(PathAbort::Violation { .. }) => false,
            result => result.map(|_| true)?,
        };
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
        });
        self.may_end_delay(worker, Wakener::Event, if is_repeated { 3 } else { 1 });
    }

    /// Records the request of the last step of a worker. `has_written` says whether the server's count
    /// of writes has increased in that step.
    fn record_statement(&mut self, worker: usize, has_written: bool) {
        let global = &*self.global;
        let Some(connection) = global.effects.session.map(usize::from) else {
            return;
        };
        let trie = &global.tries[self.program(worker)];
        let request = global.effects.request;
        let sql = request.and_then(|(node, at)| trie.node(node).host_request(at).sql().cloned());
        if let Some(sql) = &sql {
            self.statements.record(connection, sql);
        }
        if has_written && (self.summary().jobs > 0 || self.run.producer.is_none()) {
            self.statements.commit(connection);
        }
        self.statements
            .retain_open(|at| global.db.has_transaction(global.server_id(at)));
        let response = global.effects.response.as_ref();
        if let Some(sql) = sql.filter(|_| response.is_none_or(|it| it.error().is_none())) {
            self.record(Record::Statement {
                worker,
                connection,
                sql,
            });
        }
    }

    /// Records how many rows the last step has returned or changed. `site` is the digest of its statement.
    pub(super) fn record_rows(&mut self, site: u64) {
        let response = self.global.effects.response.iter();
        let results = response.flat_map(|response| response.replies());
        let counts = results.map(|result| result.rows.len().max(result.affected as usize));
        if let Some(count @ 1..) = counts.max() {
            self.record(Record::Rows { site, count });
        }
    }

    /// Records the changes of the transactions that the last step has committed.
    fn record_changes(&mut self) {
        let global = &*self.global;
        let mut records = Vec::new();
        for (session, event) in &global.traces {
            let mut connections = 0..global.state.connections.len();
            let Some(connection) = connections.find(|at| global.server_id(*at) == *session) else {
                continue;
            };
            let changes = self.run.uncommitted.entry(connection).or_default();
            match event {
                TraceEvent::Write { table, old, new } => changes.push(RowChange {
                    table: *table,
                    old: old.clone(),
                    new: new.clone(),
                }),
                TraceEvent::RolledBack => changes.clear(),
                TraceEvent::Committed(_) if !changes.is_empty() => {
                    let changes = std::mem::take(changes);
                    let writer = self.writer(connection);
                    records.push(Record::Changed { writer, changes });
                }
                _ => {}
            }
        }
        records.into_iter().for_each(|record| self.record(record));
    }

    /// Returns the process that has just committed a transaction on `connection`.
    fn writer(&self, connection: usize) -> Writer {
        let db = &self.global.db;
        let session = self.global.server_id(connection);
        let owner = &self.global.state.connections[connection];
        match usize::from(owner.process) {
            process if self.run.producer == Some(process) => {
                // A late job has the producer's second session, and a later job has begun meanwhile.
                let late_job = self.run.late_job.filter(|_| owner.local > 0);
                Writer::Producer(late_job.unwrap_or(self.summary().jobs))
            }
            _ if db.held_resources(session).len() > db.has_transaction(session).into() => {
                Writer::Locking
            }
            worker if self.is_stopping(worker) => Writer::Stopping(worker),
            worker => Writer::Worker(worker),
        }
    }

    /// Records a step of the producer. If the producer has failed in that step, its job is scheduled again.
    fn record_producer(&mut self, producer: usize, has_written: bool) {
        if has_written {
            self.record(Record::ProducerCommitted);
        }
        if let Some(failure) = self.emitted(producer, PRODUCER_FAILURE_EVENT) {
            let reason = failure.values[0].as_str().unwrap_or_default();
            self.record(Record::ProducerFailed(reason.to_owned()));
            self.agenda.retry_job();
        }
    }

    /// Returns whether a worker other than `process` has a statement under way or a transaction
    /// open.
    fn has_rival(&self, process: usize) -> bool {
        let connections = self.global.state.connections.iter().enumerate();
        let owners = connections.map(|(at, conn)| (at, usize::from(conn.process)));
        let mut rivals =
            owners.filter(|(_, owner)| *owner != process && self.run.producer != Some(*owner));
        rivals.any(|(at, owner)| {
            self.global.is_active(owner)
                || self.global.db.has_transaction(self.global.server_id(at))
        })
    }

    /// Records what the step `choice` has meant for the process of a worker: its start, an error, a timer
    /// without an effect, refused connections, and its end.
    fn record_process(&mut self, worker: usize, choice: Choice) -> Result<(), Stop> {
        if matches!(choice, Choice::Step(..)) && self.run.starts.remove(&worker).is_some() {
            self.run.unstarted.remove(&worker);
            self.run.exited.remove(&worker);
            self.record(Record::Started { worker });
        }
        self.track_disruption(worker, choice);
        let effects = &self.global.effects;
        if let Some(error) = effects.response.as_ref().and_then(|it| it.error()) {
            self.record(Record::Error {
                worker,
                connection: effects.session.map(usize::from),
                error: Box::new(error.clone()),
            });
        }
        if self.global.was_silent_timer() {
            self.record(Record::SilentTimer { worker });
        }
        if self.emitted(worker, RESTART_EVENT).is_some() {
            self.record_exit(worker, Exit::Failure)
        } else if matches!(choice, Choice::Crash(_)) {
            self.record_exit(worker, Exit::Crash)
        } else if self.global.effects.finished {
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
