//! Runs the processes one after another.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::http::is_call;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::redact;
use rowlock_model::sql_text::{Verb, shape};
use rowlock_oracle::{Departure, KnownTurn, SerialFailure, TurnResult, describe_unwritten};
use rowlock_program::driver::DEFAULT_TIMEOUT;
use rowlock_scenarios::Case;

use super::concurrent::RUN_TIMEOUT_FACTOR;
use crate::halt::Halt;
use crate::proxy::execution::{Execution, Purpose};
use crate::proxy::process::Phase;
use crate::search::memory::MemoryWatch;
use crate::search::run::{Move, SerialPlan, SerialRecord, Turn};

/// The number of steps after which a script counts as endless, in a serial run that is recorded for
/// comparison with the simulator. Such a run skips sleeps, so a polling loop would otherwise spin.
const MAX_SCRIPT_STEPS: u32 = 200;

/// How long a process without real timers may be idle, in a serial run that is recorded for
/// comparison with the simulator. Such a run gives up early on a process that waits.
const BRIEF_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The number of sleeps after which a serial run is cut off.
const MAX_SLEEPS: u32 = 200;

/// The number of transactions from which a process that has not finished counts as being in a loop.
const MIN_LOOP_COMMITS: usize = 50;

impl Execution<'_> {
    /// Runs the processes one after another. `watch` is present if they are application servers
    /// that keep running between runs, and checks that they have kept no state in memory.
    pub(super) fn run_serial(
        &mut self,
        case: &Case,
        plan: &SerialPlan<'_>,
        mut watch: Option<&mut MemoryWatch<'_>>,
    ) -> Result<SerialRecord, Halt> {
        if plan.is_perturbed {
            self.database.dbms.skip_keys(self)?;
        }
        let start = self.record_outcome()?;
        self.start_serial_run(case)?;
        let is_server = |process: usize| !case.processes[process].http_requests().is_empty();
        let mut record = SerialRecord::default();
        record.outcomes.push(self.outcome(case, &start, is_server)?);
        for (position, turn) in plan.order.iter().enumerate() {
            if plan.delay_before == Some(position) {
                self.delay(Duration::from_millis(case.bounds.max_delay_ms));
            }
            let earlier_events = self.events.len();
            let has_ended = self.take_turn(turn)?;
            if position == 0 {
                let events = self.events.iter().skip(earlier_events);
                let sent = events.filter_map(|event| event.statement.as_ref());
                record.first_statements = sent
                    .map(|sent| shape(&sent.text(), case.database))
                    .collect();
            }
            if let Some(known) = plan.expected.get(position) {
                let checked = self.check_turn(case, known);
                if let Some(watch) = watch.as_deref_mut() {
                    self.watch_turn(watch, known, position, matches!(checked, Ok(None)))?;
                }
                record.omitted_write = record.omitted_write.or(checked?);
            }
            if !has_ended {
                record.waiter = Some(turn.process);
                record.was_waiter_writing = self.keeps_writing(turn.process);
                break;
            }
            let prefix = &plan.order[..=position];
            let has_run = |p: usize| is_server(p) || prefix.iter().any(|turn| turn.process == p);
            record.outcomes.push(self.outcome(case, &start, has_run)?);
        }
        self.check_assumptions(case, watch)?;
        for (process, spec) in case.processes.iter().enumerate() {
            if let Some(failure) = self.describe_failure(process, &spec.group)? {
                record.failures.push((Arc::clone(&spec.group), failure));
            }
        }
        record.errors = std::mem::take(&mut self.activity.errors);
        Ok(record)
    }

    /// Returns whether a process has committed many transactions, and has written in the later half of
    /// them. A process that only polls for the work of another does not write.
    fn keeps_writing(&self, process: usize) -> bool {
        let committed = self.commits().into_iter().flat_map(|log| &log.committed);
        let own = Vec::from_iter(committed.filter(|it| it.process == process));
        own.len() >= MIN_LOOP_COMMITS && own[own.len() / 2..].iter().any(|it| it.has_written)
    }

    /// Explains the failure of a process in a serial run, if it has failed.
    fn describe_failure(&mut self, process: usize, group: &str) -> Result<Option<String>, Halt> {
        let member = &self.members[process];
        let bad_exit = member.exit.as_ref().and_then(|exit| exit.failure());
        let Some(reason) = bad_exit.or_else(|| member.server.failure(0)) else {
            return Ok(None);
        };
        let output = self.log(process)?;
        let failure = SerialFailure {
            group,
            answer: &reason,
            error: self.activity.last_errors.get(&process),
            has_sent: self.members[process].requests > 0,
            output: output.trim_end(),
        };
        Ok(Some(failure.to_string()))
    }

    /// Runs only `process` until it has nothing to do and satisfies `is_done`. Returns false if it
    /// stays idle or keeps sleeping, as it does if it waits for another process.
    pub(crate) fn run_alone(
        &mut self,
        process: usize,
        is_done: impl Fn(&Execution<'_>) -> bool,
    ) -> Result<bool, Halt> {
        let start = Instant::now();
        let mut sleeps = 0;
        let idle_timeout = self.policy.idle_timeout.unwrap_or(DEFAULT_TIMEOUT);
        loop {
            if start.elapsed() > idle_timeout * RUN_TIMEOUT_FACTOR {
                let label = &self.members[process].label;
                return Err(Halt::Limit(format!(
                    "{label} did not finish in time even without concurrency"
                )));
            }
            let is_own = |(owner, work): &(usize, Move)| {
                *owner == process && !matches!(work, Move::Receive(..))
            };
            let skips = matches!(self.policy.purpose, Purpose::Transcript { .. });
            let member = &self.members[process];
            if skips && !member.is_program() && member.requests > MAX_SCRIPT_STEPS {
                return Ok(false);
            }
            let patience = if skips && !member.has_real_timers() {
                BRIEF_IDLE_TIMEOUT
            } else {
                idle_timeout
            };
            if let Some((_, work)) = self.work().into_iter().find(is_own) {
                match work {
                    Move::Local(_) if skips => self.run_local_step(process, false)?,
                    _ => self.perform(work)?,
                }
                continue;
            }
            let is_busy = self
                .connections_of(process)
                .any(|at| self.connections[at].is_busy());
            let has_stopped =
                self.members[process].phase == Phase::Ended || self.is_resting(process);
            if !is_busy && (has_stopped || is_done(self)) {
                return Ok(true);
            }
            sleeps += 1;
            let postponed = self
                .postponed_work(process)
                .into_iter()
                .min_by_key(|(rank, _)| *rank);
            if let Some((_, work)) = postponed.filter(|_| sleeps <= MAX_SLEEPS) {
                self.perform(work)?;
                continue;
            }
            let may_wake = self.policy.controls_timers && !is_busy;
            if sleeps > MAX_SLEEPS
                || !((may_wake && self.wake(process)?) || self.await_activity(patience)?)
            {
                return Ok(false);
            }
        }
    }

    /// Starts the processes, and waits until the HTTP servers among them listen.
    pub(crate) fn start_serial_run(&mut self, case: &Case) -> Result<(), Halt> {
        self.start_processes(case)?;
        for (process, spec) in case.processes.iter().enumerate() {
            if !spec.http_requests().is_empty() {
                self.run_alone(process, |run| run.members[process].server.is_listening())?;
            }
        }
        Ok(())
    }

    /// Runs one element of a serial order to its end: the whole process, or one HTTP request to it.
    /// Returns false if the process does not finish, presumably because it waits for another.
    pub(crate) fn take_turn(&mut self, Turn { process, request }: &Turn) -> Result<bool, Halt> {
        let process = *process;
        let Some(title) = request else {
            return self.run_alone(process, |_| false);
        };
        let responses = |run: &Execution<'_>| run.members[process].server.responses.len();
        let before = responses(self);
        self.send_request(process, Arc::clone(title))?;
        self.settle()?;
        self.run_alone(process, |run| {
            // If Rowlock controls the timers, the work that they start after the server's last
            // response counts as part of this request, so keep going.
            responses(run) > before && !(run.policy.controls_timers && run.has_responded(process))
        })
    }

    /// Compares what a request has just done with what it did in its test. Returns `None` if they
    /// agree, and a description if the request has only omitted one of its writes, which makes the
    /// search incomplete. Fails with an explanation if it got another status or committed no write
    /// at all, since racing it would then test the wrong code.
    fn check_turn(&mut self, case: &Case, turn: &KnownTurn) -> Result<Option<String>, Halt> {
        let process = turn.process;
        let known = turn.status;
        let requests = case.processes[process].http_requests();
        let title = requests.first().map_or("", |request| &request.title);
        let committed = self.commits().into_iter().flat_map(|log| &log.committed);
        let has_written = committed.filter(|t| t.process == process).any(|t| {
            let mut statements = t.statements.iter().map(|logged| &logged.statement);
            t.has_written
                || statements
                    .any(|statement| Verb::of(&statement.sql, case.database).is_write_or_copy())
        });
        let response = self.members[process].server.responses.first().cloned();
        let status = response.as_ref().map(|response| &response.status);
        let result = TurnResult {
            status: status.and_then(|status| status.as_ref().ok().copied()),
            has_written,
        };
        let statements = self.events.iter().filter_map(|e| e.statement.as_ref());
        let texts = Vec::from_iter(statements.map(|statement| statement.text()));
        let statements = texts.iter().map(|text| &**text);
        let body = response.as_ref().map(|response| &*response.body);
        let body = body.filter(|body| !body.starts_with('<'));
        match turn.departure(&[result], statements, case.database) {
            None => return Ok(None),
            Some(Departure::Unwritten(verb, table)) => {
                let reason = describe_unwritten(title, verb, &table);
                let leftover = Leftover::new(LeftoverKind::Unexercised, &reason);
                self.histories.leave_out(leftover);
                return Ok(Some(reason));
            }
            Some(Departure::NoWrite) => {
                // An application that refuses a request with its usual status says why in the body.
                let detail = quote(body.filter(|_| !is_call(title)));
                return Err(Halt::departed(format!(
                    "{title} wrote to the database in the test, but committed nothing when it was \
                     sent again{detail}"
                )));
            }
            Some(Departure::Status) => {}
        }
        let outcome = match status {
            Some(Ok(status)) => format!("status {status}"),
            Some(Err(reason)) => format!("no response ({reason})"),
            None => "no response".to_owned(),
        };
        // The lines of a stack trace are indented, apart from that of the exception.
        let log = self.log(process)?;
        let error = log
            .lines()
            .rfind(|line| line.starts_with(char::is_alphabetic));
        let refusal = body.filter(|_| matches!(status, Some(Ok(400..))));
        let detail = quote(error.or(refusal));
        let departure = if is_call(title) {
            "ended differently than in the test when it was run again".to_owned()
        } else {
            format!("got status {known} in the test, but {outcome} when it was sent again")
        };
        Err(Halt::departed(format!("{title} {departure}{detail}")))
    }
}

/// Returns a colon and the beginning of a text of the application, with its secrets masked. The
/// result is empty if there is no such text.
fn quote(text: Option<&str>) -> String {
    const CHARS_MAX: usize = 200;
    let masked = redact::mask(text.unwrap_or(""));
    let separator = if masked.is_empty() { "" } else { ": " };
    separator
        .chars()
        .chain(masked.chars().take(CHARS_MAX))
        .collect()
}
