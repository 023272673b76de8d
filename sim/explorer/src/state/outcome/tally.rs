//! The *tally* of a process: its contribution to the outcome of a run, which the `no race` check
//! compares. It includes the events that the process has emitted, its answers (such as an exit
//! status or HTTP responses), and a summary of its writes and conflicts.
//!
//! A process's state holds only the hash of its tally. A tally depends neither on the order of
//! independent steps nor on the index of its process, so it does not keep the reductions from
//! merging and permuting states.

use std::collections::BTreeSet;

use rowlock_engine::database::Response;
use rowlock_model::{DbError, Dialect, ErrorClass, http};
use rowlock_oracle::{Answer, Event, Exchange, StatementSummary};

use crate::program::DeclaredStep;
use crate::runtime::HostRequest;
use crate::state::global::{ClientState, GlobalState, ProcessState};
use crate::state::hash::digest_of;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Tally {
    pub(crate) events: Vec<Event>,
    pub(crate) answers: Vec<Answer>,
    /// Whether an injected fault has kept the process from doing its work: one of its tasks was
    /// canceled, or it is a script and has lost a connection.
    pub(crate) is_interrupted: bool,
    /// The result to report for a script (a process of a scenario file) that has stopped at an
    /// unhandled error.
    pub(crate) script_failure: Option<Answer>,
    /// The number of steps in which the process has committed a write to a row, even one that left
    /// its values unchanged. It becomes
    /// [`Participant::writes`](rowlock_oracle::Participant::writes).
    pub(crate) writes: u32,
    pub(crate) summary: StatementSummary,
    /// Hashes of the results that the process has read from *watched* columns, and of the rows that
    /// it has replaced in their tables. A column is watched if its final value cannot reveal a lost
    /// update, as with a random token. See [`super::accesses`].
    pub(crate) seen: BTreeSet<u64>,
    /// How far the clock has advanced in this run. Every process's tally has the same value.
    pub(crate) elapsed: Elapsed,
}

/// The advances of the clock in a run, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Elapsed {
    /// The length of each *jump*: an advance that no process has waited for, such as the pause of a
    /// program or an advance that counts against `Bounds::clock`.
    pub(crate) jumps: Vec<i64>,
    /// The sum of the other advances, which end sleeps and timeouts.
    pub(crate) waits: i64,
}

/// The reason for an advance of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lapse {
    /// The clock jumps ahead although no process has waited for that, for example because a program
    /// is stalled or the advance counts against `Bounds::clock`.
    Jump,
    /// A program that was already stalled stays so, which lengthens the previous jump.
    LongerJump,
    /// A sleep or a timeout ends.
    Wait,
}

impl GlobalState {
    /// Returns the events, results and writes that have been recorded for a process for the
    /// `no race` check, or `None` if there are none.
    fn stored_tally(&self, process: usize) -> Option<&Tally> {
        let digest = self.state.processes[process].tally;
        self.race.as_ref()?.tallies.get(&digest)
    }

    pub(crate) fn tally(&self, process: usize) -> Tally {
        self.stored_tally(process).cloned().unwrap_or_default()
    }

    pub(crate) fn has_changed_schema(&self, process: usize) -> bool {
        self.stored_tally(process)
            .is_some_and(|tally| tally.summary.has_changed_schema())
    }

    fn set_tally(&mut self, process: usize, tally: u64) {
        let old = self.state.processes[process];
        if old.tally != tally {
            self.set_process(process, ProcessState { tally, ..old });
        }
    }

    pub(super) fn update_tally(&mut self, process: usize, change: impl FnOnce(&mut Tally)) {
        let mut new = self.tally(process);
        change(&mut new);
        // For an HTTP server, only its responses count as answers, and not its exit status.
        if new.answers.iter().any(|answer| answer.request.is_some()) {
            new.answers.retain(|answer| answer.request.is_some());
        }
        // Cap the counts, because growing counts would keep a loop from ever returning to a known
        // state. An external program never returns to one anyway, so its counts stay exact.
        if !self.config.actors[process].is_external {
            let limit = self.write_count_limit();
            new.writes = new.writes.min(limit);
            new.summary.saturate(limit);
        }
        new.events.sort_unstable();
        new.answers.sort_unstable();
        let digest = if new == Tally::default() {
            0
        } else {
            digest_of(&new) as u64
        };
        self.race().tallies.insert(digest, new);
        self.set_tally(process, digest);
    }

    /// Returns the number up to which a tally counts the writes of a process. If a fault can
    /// interrupt the process, the judge must know whether it has committed fewer writes than in a
    /// serial run, as many, or more. Otherwise it only matters whether there was a write.
    fn write_count_limit(&mut self) -> u32 {
        if !self.config.has_faults {
            return 1;
        }
        let most = self.race().serial_results.most_writes;
        most.map_or(u32::MAX, |most| most + 1)
    }

    /// Returns whether a process runs the steps of a scenario.
    pub(super) fn is_script(&self, process: usize) -> bool {
        let trie = self.config.actors[process].trie;
        let mut steps = self.race.iter().flat_map(|race| &race.specs[trie].steps);
        steps.any(|step| step.sql.is_some())
    }

    /// Returns the step of a script that has sent a pending request.
    fn pending_step(&self, process: usize, request: u32) -> Option<&DeclaredStep> {
        let node = self.node(process);
        let (at, _) = node.find(request)?;
        let label = node.pending[at].label.as_ref()?;
        let race = self.race.as_ref()?;
        let trie = self.config.actors[process].trie;
        let spec = &race.specs[trie];
        spec.steps.iter().find(|step| step.name == *label)
    }

    /// Returns the result to record for a script if `error`, the response to its pending `request`,
    /// stops it. Returns `None` if the step ignores or retries that error.
    fn script_failure(&self, process: usize, request: u32, error: &DbError) -> Option<Answer> {
        let step = self.pending_step(process, request)?;
        let is_handled = step.continues_on_error || step.retried_errors.contains(&error.class);
        (!is_handled).then(|| Answer::of_stopped_script(error))
    }

    /// Adds to a process's tally (its part of the run's outcome) the events that it has emitted and
    /// the answers, such as HTTP responses, that it has given in its latest step.
    pub(crate) fn tally_node(&mut self, process: usize) {
        if self.race.is_none() {
            return;
        }
        // A script emits events only for the properties of its scenario, so they are not part of
        // the outcome.
        let is_script = self.is_script(process);
        let node = self.node(process);
        let emitted = node
            .emitted
            .iter()
            .filter(|e| !is_script && *e.name != *http::Response::STEP);
        let mut events: Vec<Event> = emitted.map(|e| Event::new(&e.name, &e.values)).collect();
        let mut answers = node.answers().to_vec();
        // A failed answer without a reported failure comes from a program that is allowed to fail
        // (`may_fail`). Mark it as acceptable.
        for answer in &mut answers {
            answer.is_excused = answer.is_failure() && node.failure().is_none();
        }
        if !events.is_empty() || !answers.is_empty() {
            self.update_tally(process, |tally| {
                tally.events.append(&mut events);
                tally.answers.append(&mut answers);
            });
        }
    }

    /// Adds a statement and its `response` to the tally of its process, which the `no race` check
    /// compares. Must be called before the response is delivered, while `request` is still pending.
    pub(crate) fn tally_response(&mut self, request: u32, conn: usize, response: &Response) {
        let connection = self.state.connections[conn];
        let process = usize::from(connection.process);
        let node = self.node(process);
        let sent = node.find(request).map(|(at, _)| node.host_request(at));
        let error = response.error();
        let sent = sent.filter(|sent| error.is_some() || !sent.only_prepares());
        let Some(sql) = sent.and_then(HostRequest::sql).cloned() else {
            return;
        };
        self.record_statement(conn, &sql, response);
        let dialect = self.db.dialect();
        let exchange = Exchange {
            connection: connection.local.into(),
            sql: &sql,
            replies: response.replies(),
            error,
            accepts_error: error
                .and_then(|_| self.pending_step(process, request))
                .is_some_and(|step| step.continues_on_error),
            // MySQL can report 0 affected rows for an `UPDATE` that matches a row without changing
            // it. The server's count of writes grows in that case too, so use that instead.
            has_matched: dialect == Dialect::MySql
                && self.write_count() > self.race().writes_before_step,
            is_in_transaction: connection.client != ClientState::Lost
                && self.db.has_transaction(self.server_id(conn)),
        };
        let is_script = self.is_script(process);
        let failure = error.and_then(|error| self.script_failure(process, request, error));
        let has_failed = failure.as_ref().is_some_and(Answer::is_failure);
        self.findings.has_timed_out_script |= has_failed && self.has_timed_out();
        let key = digest_of(&(
            self.state.processes[process].tally,
            (self.config.actors[process].is_external, is_script),
            (&failure, exchange.accepts_error),
            (exchange.connection, exchange.sql, response),
            (exchange.has_matched, exchange.is_in_transaction),
        ));
        if let Some(&known) = self.race().successors.get(&key) {
            return self.set_tally(process, known);
        }
        let oracle = self.race().serial_results.oracle.as_ref();
        let is_watched = oracle.is_some_and(|oracle| oracle.watches_read(&sql, dialect));
        self.update_tally(process, |tally| {
            tally.summary.record(&exchange, dialect);
            let is_lost = error.is_some_and(|e| e.class == ErrorClass::ConnectionLost);
            tally.is_interrupted |= is_lost && is_script;
            tally.script_failure = failure;
            if is_watched {
                tally.seen.insert(digest_of(&exchange.replies) as u64);
            }
        });
        let new = self.state.processes[process].tally;
        self.race().successors.insert(key, new);
    }

    /// Records that a task of a process is canceled.
    pub(crate) fn tally_cancellation(&mut self, process: usize) {
        if self.race.is_some() {
            self.update_tally(process, |tally| {
                tally.is_interrupted = true;
                tally.summary.record_disturbance();
            });
        }
    }

    /// Records that a process has ended or crashed.
    pub(crate) fn tally_end(&mut self, process: usize) {
        let Some(race) = &self.race else {
            return;
        };
        let has_serial_runs = race.serial_results.most_writes.is_some();
        self.update_tally(process, |tally| {
            tally.summary.close();
            if has_serial_runs {
                tally.summary.forget_replies();
            }
        });
    }

    /// Returns a number that grows whenever a write that matched a row is committed.
    pub(crate) fn write_count(&mut self) -> u64 {
        self.db.tracer().map_or(0, |tracer| tracer.write_count())
    }

    /// Prepares to record a step for the `no race` check: drops the records of undone steps, and
    /// saves the count of committed writes, which `end_tallied_step` compares.
    pub(crate) fn begin_tallied_step(&mut self) {
        self.truncate_accesses();
        self.race().writes_before_step = self.write_count();
    }

    /// If the last step has committed a write, records that commit for the `no race` check and
    /// counts it for the process that took the step.
    pub(crate) fn end_tallied_step(&mut self) {
        if let Some(process) = self.effects.process.map(usize::from)
            && self.write_count() > self.race().writes_before_step
        {
            self.record_commit(process);
            self.update_tally(process, |tally| {
                tally.writes += 1;
                tally.summary.record_commit();
            });
        }
    }

    /// Records an advance of the clock by `micros`.
    pub(crate) fn tally_lapse(&mut self, lapse: Lapse, micros: i64) {
        if self.race.is_none() {
            return;
        }
        for process in 0..self.state.processes.len() {
            self.update_tally(process, |tally| {
                let Elapsed { jumps, waits } = &mut tally.elapsed;
                match (lapse, jumps.last_mut()) {
                    (Lapse::Wait, _) => *waits += micros,
                    (Lapse::LongerJump, Some(last)) => *last += micros,
                    (Lapse::Jump | Lapse::LongerJump, _) => jumps.push(micros),
                }
            });
        }
    }

    /// Returns the status of each HTTP response so far, in the order of the processes.
    pub(crate) fn response_statuses(&self) -> Vec<String> {
        let answers = (0..self.state.processes.len()).flat_map(|at| self.tally(at).answers);
        let responses = answers.filter(|answer| answer.request.is_some());
        responses.map(|answer| answer.text.to_string()).collect()
    }
}
