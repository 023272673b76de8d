//! Carries out an outage or a shutdown. Unlike a crash, each has several stages, which reach a worker
//! as [`Disruption`]s.

use std::collections::BTreeMap;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::client_action::{ClientAction, Disruption};
use rowlock_model::fault::{FaultKind, RowNote};
use rowlock_model::note::Note;
use rowlock_model::schedule::{Choice, ProcessId, RequestId, SessionId};
use rowlock_model::{Dialect, work};

use super::claims::Writer;
use super::episode::{Episode, Tally, emitted};
use super::plan::{Fault, Injection, Moment, OutageForm, SECOND};
use super::story::duration;
use super::waiting::PUNCTUAL_STEPS;
use crate::runtime::UNHANDLED_SIGNAL_EVENT;
use crate::state::global::{PathAbort, Phase};
use crate::state::live::OUTAGE_START_REQUEST;
use crate::state::trie::Action;

/// The time from `SIGTERM` until a worker is killed, in microseconds. It is the default of Kubernetes.
const GRACE_PERIOD: i64 = 30 * SECOND;

/// The number of steps after which an outage ends early, not counting those for which timers must
/// fire on time. If timers may not be late, an hour of retries would use up the budget.
const OUTAGE_STEPS_MAX: usize = 400;

/// The factor by which the work in an outage may exceed its limit on the steps of the path. A worker that
/// retries without sleeping makes many attempts to connect in one such step.
const OUTAGE_WORK_FACTOR: usize = 3;

/// An outage in progress. Times are in microseconds, and steps are lengths of the path.
#[derive(Debug)]
pub(super) struct Outage {
    workers: Vec<usize>,
    /// The workers that have started during the outage, each with the time of that start. They do not
    /// start again before its end.
    restarted: BTreeMap<usize, i64>,
    since: i64,
    /// The stages that remain, the next one last.
    stages: Vec<Stage>,
    /// The step until which timers fire on time, since workers count their attempts to connect.
    punctual_until: usize,
}

/// A later stage of an outage, which begins at `time`, at `step` or at `spent`, whichever comes first.
#[derive(Clone, Copy, Debug)]
struct Stage {
    disruption: Disruption,
    time: i64,
    step: usize,
    /// A value of [`work::spent`].
    spent: u64,
}

/// A shutdown whose worker has not ended yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    worker: usize,
    /// The time at which the worker is killed, in microseconds.
    deadline: i64,
    /// Whether the signal has ended the program at once.
    is_unhandled: bool,
}

impl Tally {
    /// Returns a warning if the workers react to `SIGTERM`, but the sweep has found no wait in their job handler.
    /// Rowlock sends a signal only to a program that waits.
    pub(super) fn unsignaled_handler_note(&self) -> Option<Note> {
        let mut rows = self.faults.rows.iter();
        let row = rows.find(|row| row.fault == Some(FaultKind::Shutdown) && row.episodes > 0)?;
        // A missing signal handler shows only at some points, so all of them must have been hit.
        let reacts = row.points_hit == row.points
            && [RowNote::UnhandledSignal, RowNote::Killed]
                .iter()
                .all(|note| !row.notes.contains_key(note));
        (reacts && !self.places.has_lead_ins()).then(|| {
            Note::coverage(
                "Rowlock saw no sleep between the claim of a job and the end of its handler, and \
                 sends no SIGTERM while a program only computes; let the handler sleep for a second \
                 wherever your real one takes time",
            )
        })
    }
}

impl Episode<'_> {
    /// Returns the step that applies a disruption to a worker, if the worker is waiting for an input.
    fn disruption_step(&self, worker: usize, disruption: Disruption) -> Option<Choice> {
        self.global.local_step(worker, |action| {
            *action == ClientAction::Disrupt(disruption)
        })
    }

    /// Takes the enabled steps of a worker for as long as `is_wanted` accepts one of them.
    fn take_steps(
        &mut self,
        worker: usize,
        is_wanted: fn(&Action) -> bool,
    ) -> Result<(), PathAbort> {
        while let Some(choice) = self.enabled().into_iter().find(|choice| {
            self.global.process_of(*choice) == Some(worker)
                && self.global.action_of(*choice).is_some_and(is_wanted)
        }) {
            self.apply(choice)?;
        }
        Ok(())
    }

    /// Takes the steps for a worker's reports and new connections. Its program has made those already,
    /// so no input can precede them. Returns whether the program is still running afterward.
    pub(super) fn take_done_steps(&mut self, worker: usize) -> Result<bool, PathAbort> {
        self.take_steps(worker, |action| {
            matches!(
                action,
                Action::Connect | Action::Local(ClientAction::Report(_))
            )
        })?;
        Ok(self
            .disruption_step(worker, Disruption::Terminate)
            .is_some())
    }

    /// Applies a disruption to a worker, unless that is not running.
    fn disrupt(&mut self, worker: usize, disruption: Disruption) -> Result<(), PathAbort> {
        self.take_done_steps(worker)?;
        let step = self.disruption_step(worker, disruption);
        step.map_or(Ok(()), |step| self.apply(step))
    }

    /// Injects a fault that waits for a moment at which all workers wait. Returns whether there was one.
    pub(super) fn strike_while_waiting(&mut self) -> Result<bool, PathAbort> {
        if let Some((fault, worker, after)) = self.postponed.take() {
            return self.strike(fault, worker, after).map(|()| true);
        }
        let Some(fault) = self
            .fault
            .take_if(|fault| fault.injection.moment() == Some(Moment::Idle))
        else {
            return Ok(false);
        };
        let candidates = Vec::from_iter(self.workers().filter(|worker| {
            self.global.config.actors[*worker].trie == fault.place.program
                && self.is_possible(fault.injection, *worker, None)
                && self
                    .disruption_step(*worker, Disruption::Terminate)
                    .is_some()
        }));
        match self.sampler.pick(&candidates) {
            Some(worker) => self.strike(fault, worker, None).map(|()| true),
            None => Ok(false),
        }
    }

    /// Begins an outage or a shutdown at a worker, unless that has ended. `after` is the index in the
    /// path of the step at which the fault was aimed, if that step has been taken.
    pub(super) fn strike(
        &mut self,
        fault: Fault,
        worker: usize,
        after: Option<usize>,
    ) -> Result<(), PathAbort> {
        if !self.take_done_steps(worker)? {
            return Ok(());
        }
        self.record_injection(fault, worker, after);
        if let Injection::Outage(moment, form) = fault.injection {
            return self.begin_outage(worker, moment, form, fault.length);
        }
        // The worker may clean up something that the others need, such as a shared subscription.
        for other in Vec::from_iter(self.workers()) {
            if other != worker && self.global.state.processes[other].phase == Phase::Running {
                self.deployment
                    .doubts
                    .note_fault(other, self.deployment.jobs);
            }
        }
        self.shutdown = Some(Shutdown {
            worker,
            deadline: self.now() + GRACE_PERIOD,
            is_unhandled: false,
        });
        self.disrupt(worker, Disruption::Terminate)?;
        // Rowlock sends the signal only while the program waits. A real one could have ended it just
        // before it sent its outstanding requests, such as the one that acknowledges a job.
        if self.shutdown.is_some_and(|shutdown| shutdown.is_unhandled) {
            self.apply(Choice::Crash(ProcessId(worker as u8)))?;
        }
        Ok(())
    }

    fn begin_outage(
        &mut self,
        first: usize,
        moment: Moment,
        form: OutageForm,
        length: i64,
    ) -> Result<(), PathAbort> {
        let mut workers = vec![first];
        workers.extend(
            self.workers()
                .filter(|other| form.is_total && *other != first),
        );
        let since = self.now();
        let start = self.global.state.path.len();
        let punctual_steps = usize::from(moment == Moment::Idle) * PUNCTUAL_STEPS;
        let steps = punctual_steps + OUTAGE_STEPS_MAX;
        let stage = |disruption, micros: i64, steps: usize| Stage {
            disruption,
            time: since + micros,
            step: start + steps,
            spent: work::spent() + (steps * OUTAGE_WORK_FACTOR) as u64,
        };
        let mut stages = vec![stage(Disruption::ServerIsReady, length, steps)];
        if self.global.db.dialect() == Dialect::Postgres {
            stages.push(stage(
                Disruption::ServerStarts,
                length / 2,
                punctual_steps.max(steps / 2),
            ));
        }
        self.outage = Some(Outage {
            workers: workers.clone(),
            restarted: BTreeMap::new(),
            since,
            stages,
            punctual_until: start + punctual_steps,
        });
        let disruption = if form.is_announced {
            Disruption::ServerStops
        } else {
            Disruption::ServerFails
        };
        workers
            .into_iter()
            .try_for_each(|worker| self.cut_off(worker, disruption))
    }

    /// Ends all connections of a worker. The sessions with a request are terminated, so that their
    /// statements cannot complete. The worker's process closes the others.
    fn cut_off(&mut self, worker: usize, disruption: Disruption) -> Result<(), PathAbort> {
        if !self.take_done_steps(worker)? {
            return Ok(());
        }
        let global = &*self.global;
        let open = Vec::from_iter(self.open_connections(worker));
        let busy = Vec::from_iter(global.node(worker).pending.iter().filter_map(|pending| {
            match pending.action {
                Action::Run(local, _) => Some(global.find_connection(worker, local)),
                _ => None,
            }
        }));
        self.deployment
            .doubts
            .note_loss(worker, &open, self.deployment.jobs);
        self.disrupt(worker, disruption)?;
        for connection in busy.into_iter().filter(|at| open.contains(at)) {
            self.apply(Choice::Kill(SessionId(connection as u8)))?;
        }
        self.take_steps(worker, |action| matches!(action, Action::Run(..)))
    }

    /// Returns the time at which the next stage of the outage or the shutdown in progress begins.
    pub(super) fn next_stage(&self) -> Option<i64> {
        let stage = self.outage.as_ref().and_then(|outage| outage.stages.last());
        stage
            .map(|stage| stage.time)
            .or(self.shutdown.map(|shutdown| shutdown.deadline))
    }

    /// Returns whether the outage or the shutdown in progress requires timers to fire on time.
    pub(super) fn needs_punctual_timers(&self) -> bool {
        let steps = self.global.state.path.len();
        self.shutdown.is_some()
            || self
                .outage
                .as_ref()
                .is_some_and(|outage| steps < outage.punctual_until)
    }

    /// Begins the next stage of the outage or the shutdown if it is due, and returns whether it was.
    pub(super) fn begin_due_stage(&mut self) -> Result<bool, PathAbort> {
        let now = self.now();
        if let Some(Shutdown { worker, .. }) =
            self.shutdown.take_if(|shutdown| shutdown.deadline <= now)
        {
            let text = format!(
                "was still running {} after SIGTERM, and was killed",
                duration(GRACE_PERIOD)
            );
            self.add_note(RowNote::Killed, worker, &text);
            self.end_fault();
            return self
                .apply(Choice::Crash(ProcessId(worker as u8)))
                .map(|()| true);
        }
        let steps = self.global.state.path.len();
        let Some(outage) = &mut self.outage else {
            return Ok(false);
        };
        let Some(stage) = outage.stages.pop_if(|stage| {
            stage.time <= now || stage.step <= steps || stage.spent <= work::spent()
        }) else {
            return Ok(false);
        };
        let workers = outage.workers.clone();
        if let Some(outage) = self.outage.take_if(|outage| outage.stages.is_empty()) {
            let longest = &mut self.tally.counts.longest_outage_ms;
            *longest = (*longest).max((now - outage.since).unsigned_abs() / 1_000);
            self.end_fault();
        }
        for worker in workers {
            self.disrupt(worker, stage.disruption)?;
        }
        Ok(true)
    }

    /// Returns the step that starts a worker, unless the worker must wait for the end of an outage.
    pub(super) fn start_step(&self, worker: usize) -> Option<Choice> {
        let start = self.global.worker_start(worker)?;
        let program = self.global.config.actors[worker].trie;
        match self
            .outage
            .as_ref()
            .filter(|outage| outage.workers.contains(&worker))
        {
            None => Some(start),
            Some(outage) if outage.restarted.contains_key(&worker) => None,
            Some(_) if self.deployment.need_database.contains(&program) => None,
            Some(_) => Some(Choice::Step(
                ProcessId(worker as u8),
                RequestId(OUTAGE_START_REQUEST),
            )),
        }
    }

    /// Updates the outage or the shutdown in progress after the step `choice` of a worker.
    pub(super) fn track_disruption(&mut self, worker: usize, choice: Choice) {
        let now = self.now();
        if let (Some(outage), Choice::Step(_, RequestId(OUTAGE_START_REQUEST))) =
            (&mut self.outage, choice)
        {
            outage.restarted.insert(worker, now);
            self.deployment
                .doubts
                .note_loss(worker, &[], self.deployment.jobs);
        }
        let start = self
            .outage
            .as_ref()
            .and_then(|outage| outage.restarted.get(&worker));
        if self.global.effects.finished && start == Some(&now) {
            let program = self.global.config.actors[worker].trie;
            self.deployment.need_database.insert(program);
        }
        let Some(shutdown) = self
            .shutdown
            .as_mut()
            .filter(|shutdown| shutdown.worker == worker)
        else {
            return;
        };
        shutdown.is_unhandled |= emitted(self.global, worker, UNHANDLED_SIGNAL_EVENT).is_some();
        if !self.global.effects.finished && !matches!(choice, Choice::Crash(_)) {
            return;
        }
        if !shutdown.is_unhandled {
            self.claims.note_exit(worker, now);
        } else if self.plan.fault.is_some_and(Fault::strikes_work) {
            // An idle worker that cleans up and then raises the signal again would look the same.
            self.add_note(
                RowNote::UnhandledSignal,
                worker,
                "was ended by SIGTERM at once, as in a crash",
            );
        }
        self.shutdown = None;
        self.end_fault();
    }

    /// Passes the writes of the last step to the [`Claims`](super::claims::Claims) of the episode.
    pub(super) fn track_claims(&mut self) {
        let global = &*self.global;
        let has_session_lock = |session| {
            global.db.held_resources(session).len() > global.db.has_transaction(session).into()
        };
        for (session, event) in &global.traces {
            let mut connections = 0..global.state.connections.len();
            let Some(connection) = connections.find(|at| global.server_id(*at) == *session) else {
                continue;
            };
            let writer = match usize::from(global.state.connections[connection].process) {
                process if self.deployment.producer == Some(process) => {
                    Writer::Producer(self.deployment.jobs)
                }
                _ if matches!(event, TraceEvent::Committed(_)) && has_session_lock(*session) => {
                    Writer::Locking
                }
                worker
                    if self
                        .shutdown
                        .is_some_and(|shutdown| shutdown.worker == worker) =>
                {
                    Writer::Stopping(worker)
                }
                worker => Writer::Worker(worker),
            };
            self.claims
                .record(connection, writer, event, global.db.now_micros());
        }
    }

    /// Adds the notes on a job that was left claimed and on a missing `LISTEN`, after an episode has passed.
    pub(super) fn add_final_notes(&mut self) {
        if let Some(left) = self.claims.left {
            let waited = duration(left.waited_micros);
            let text = format!(
                "exited with job {} still claimed, which then waited {waited}",
                left.job
            );
            self.add_note(RowNote::ClaimedJob, left.worker, &text);
        }
        if let Some((worker, channel, waited)) = self.deployment.doubts.polling_listener() {
            let text = format!(
                "no longer listens on `{channel}`, even {} later, and finds jobs only by polling",
                duration(waited)
            );
            self.add_note(RowNote::NotListening, worker, &text);
        }
    }

    /// Adds a note to the row of the latest fault. The name of `worker` precedes `text`.
    fn add_note(&mut self, subject: RowNote, worker: usize, text: &str) {
        let name = &self.global.config.actors[worker].name;
        let row = self.tally.faults.row(self.deployment.last_kind());
        row.add_note(subject, format!("{name} {text}"));
    }
}
