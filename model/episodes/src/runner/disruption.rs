//! Carries out an outage or a shutdown. Unlike a crash, each has several stages, which reach a worker
//! as [`Disruption`]s.
//!
//! This module only schedules the stages. The history of the run then shows which jobs a shutdown
//! has left claimed, and which workers may not have recovered. The other parts are:
//!
//! * `wire/program/src/instance/disruption.rs` chooses the errors that the program gets, on both
//!   backends. The supervisor refuses the program's connections and sends the signal.
//! * `real/src/proxy/disruption.rs` ends the program's sessions on a real server.
//! * `packages/python/tests/test_restart.py` restarts each real server, and compares the errors of
//!   a client with those in a simulated outage.

use std::collections::BTreeMap;

use rowlock_model::client_action::Disruption;
use rowlock_model::schedule::{Choice, ProcessId, SessionId};
use rowlock_model::{Dialect, work};

use super::state::{Episode, Outage, Shutdown, Stage, Stop};
use crate::history::{Reaction, Record};
use crate::plan::{OutageForm, Trigger};
use crate::time::GRACE_PERIOD;
use rowlock_testbed::{Command, StepKind};

/// The number of steps for which timers fire on time in an outage of idle workers, which may count their
/// attempts to connect.
const PUNCTUAL_STEPS: usize = 1_000;

/// The number of steps after which the outage of an ordinary episode ends early, not counting those for which timers must
/// fire on time. If timers may not be late, an hour of retries would use up the budget.
const OUTAGE_STEPS_MAX: usize = 400;

/// The factor by which the work in an outage may exceed its limit on the steps of the path. A worker that
/// retries without sleeping makes many attempts to connect in one such step.
const OUTAGE_WORK_FACTOR: usize = 3;

impl Episode<'_> {
    /// Returns the step that applies a disruption to a worker, if the worker is waiting for an input.
    fn disruption_step(&self, worker: usize, disruption: Disruption) -> Option<Choice> {
        self.testbed.command(worker, Command::Disrupt(disruption))
    }

    /// Takes the enabled steps of a worker for as long as `is_wanted` accepts one of them.
    fn take_steps(&mut self, worker: usize, is_wanted: fn(&StepKind) -> bool) -> Result<(), Stop> {
        while let Some(choice) = self.enabled().into_iter().find(|choice| {
            self.testbed.process_of(*choice) == Some(worker)
                && is_wanted(&self.testbed.kind_of(*choice))
        }) {
            self.apply(choice)?;
        }
        Ok(())
    }

    /// Takes the steps for a worker's reports and new connections. Its program has made those already,
    /// so no input can precede them. Returns whether the program is still running afterward.
    pub(super) fn take_done_steps(&mut self, worker: usize) -> Result<bool, Stop> {
        self.take_steps(worker, |kind| {
            matches!(
                kind,
                StepKind::Connect | StepKind::Report(_) | StepKind::Release(_)
            )
        })?;
        Ok(self.awaits_input(worker))
    }

    /// Returns whether a worker is running, and waits for an input.
    pub(super) fn awaits_input(&self, worker: usize) -> bool {
        self.disruption_step(worker, Disruption::Terminate)
            .is_some()
    }

    /// Applies a disruption to a worker, unless that is not running.
    fn disrupt(&mut self, worker: usize, disruption: Disruption) -> Result<(), Stop> {
        self.take_done_steps(worker)?;
        let step = self.disruption_step(worker, disruption);
        step.map_or(Ok(()), |step| self.apply(step))
    }

    /// Sends `SIGTERM` to a worker. `index` is that of the shutdown among the faults of the run.
    pub(super) fn begin_shutdown(&mut self, index: usize, worker: usize) -> Result<(), Stop> {
        self.shutdown = Some(Shutdown {
            index,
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

    /// Returns whether a worker has got `SIGTERM`, and has not ended yet.
    pub(super) fn is_stopping(&self, worker: usize) -> bool {
        self.shutdown
            .is_some_and(|shutdown| shutdown.worker == worker)
    }

    /// Begins an outage of `length` microseconds at the worker `first`. `index` is that of the outage among
    /// the faults of the run.
    pub(super) fn begin_outage(
        &mut self,
        index: usize,
        first: usize,
        trigger: Trigger,
        form: OutageForm,
        length: i64,
    ) -> Result<(), Stop> {
        let mut workers = self.workers();
        let is_total = form.is_total || self.judge.roster().is_on_sqlite;
        workers.retain(|other| is_total && *other != first);
        workers.insert(0, first);
        let since = self.now();
        let start = self.steps();
        let is_idle = matches!(trigger, Trigger::Idle { .. });
        let punctual_steps = usize::from(is_idle) * PUNCTUAL_STEPS;
        let steps = if self.plan.is_exact() {
            u32::MAX as usize
        } else {
            punctual_steps + OUTAGE_STEPS_MAX
        };
        let stage = |disruption, micros: i64, steps: usize| Stage {
            disruption,
            time: since + micros,
            step: start + steps,
            spent: work::done() + (steps * OUTAGE_WORK_FACTOR) as u64,
        };
        let mut stages = vec![stage(Disruption::ServerIsReady, length, steps)];
        if self.testbed.dialect() == Dialect::Postgres {
            stages.push(stage(
                Disruption::ServerStarts,
                length / 2,
                punctual_steps.max(steps / 2),
            ));
        }
        self.outage = Some(Outage {
            index,
            workers: workers.clone(),
            restarted: BTreeMap::new(),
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
    /// statements cannot complete. The worker's process closes the others. On SQLite, all of them stay open.
    fn cut_off(&mut self, worker: usize, disruption: Disruption) -> Result<(), Stop> {
        if !self.take_done_steps(worker)? {
            return Ok(());
        }
        let mut open = self.testbed.sessions(worker);
        open.retain(|session| session.is_open);
        self.record(Record::Disconnected {
            worker,
            connections: open.iter().map(|session| session.connection).collect(),
        });
        self.disrupt(worker, disruption)?;
        if self.judge.roster().is_on_sqlite {
            return Ok(());
        }
        for session in open.into_iter().filter(|session| session.has_request) {
            self.apply(Choice::Kill(SessionId(session.connection as u8)))?;
        }
        self.take_steps(worker, |kind| matches!(kind, StepKind::Request(_)))
    }

    /// Returns the time at which the next stage of the outage or the shutdown in progress begins.
    pub(super) fn next_stage(&self) -> Option<i64> {
        let stage = self.outage.as_ref().and_then(|outage| outage.stages.last());
        let deadline = self.shutdown.map(|shutdown| shutdown.deadline);
        stage
            .map(|stage| stage.time)
            .into_iter()
            .chain(deadline)
            .min()
    }

    /// Returns whether the outage or the shutdown in progress requires timers to fire on time.
    pub(super) fn needs_punctual_timers(&self) -> bool {
        let steps = self.steps();
        self.shutdown.is_some()
            || self
                .outage
                .as_ref()
                .is_some_and(|outage| steps < outage.punctual_until)
    }

    /// Begins the next stage of the outage or the shutdown if it is due, and returns whether it was.
    pub(super) fn begin_due_stage(&mut self) -> Result<bool, Stop> {
        let now = self.now();
        if let Some(shutdown) = self.shutdown.filter(|shutdown| shutdown.deadline <= now) {
            self.end_shutdown(shutdown, Reaction::Killed);
            let crash = Choice::Crash(ProcessId(shutdown.worker as u8));
            return self.apply(crash).map(|()| true);
        }
        let steps = self.steps();
        let Some(outage) = &mut self.outage else {
            return Ok(false);
        };
        let Some(stage) = outage.stages.pop_if(|stage| {
            stage.time <= now || stage.step <= steps || stage.spent <= work::done()
        }) else {
            return Ok(false);
        };
        let workers = outage.workers.clone();
        if let Some(outage) = self.outage.take_if(|outage| outage.stages.is_empty()) {
            self.record(Record::FaultEnded(outage.index));
        }
        for worker in workers {
            self.disrupt(worker, stage.disruption)?;
        }
        Ok(true)
    }

    /// Returns the step that starts a worker, unless the worker must wait for the end of an outage.
    pub(super) fn start_step(&self, worker: usize) -> Option<Choice> {
        let start = self.testbed.command(worker, Command::Start)?;
        let program = self.program(worker);
        match self
            .outage
            .as_ref()
            .filter(|outage| outage.workers.contains(&worker))
        {
            None => Some(start),
            Some(outage) if outage.restarted.contains_key(&worker) => None,
            Some(_) if self.run.need_database.contains(&program) => None,
            Some(_) => self.testbed.command(worker, Command::StartInOutage),
        }
    }

    /// Updates the outage or the shutdown in progress after the step `choice` of a worker, which was of this `kind`.
    pub(super) fn track_disruption(&mut self, worker: usize, choice: Choice, kind: &StepKind) {
        let now = self.now();
        if let (Some(outage), StepKind::Start { is_in_outage: true }) = (&mut self.outage, kind) {
            outage.restarted.insert(worker, now);
            self.record(Record::Disconnected {
                worker,
                connections: Vec::new(),
            });
        }
        if let Some(outage) = &mut self.outage {
            outage.punctual_until = outage.punctual_until.saturating_sub(self.effects.refusals);
        }
        let start = self
            .outage
            .as_ref()
            .and_then(|outage| outage.restarted.get(&worker));
        if self.effects.has_exited && start == Some(&now) {
            self.run.need_database.insert(self.program(worker));
        }
        let Some(mut shutdown) = self.shutdown.filter(|_| self.is_stopping(worker)) else {
            return;
        };
        shutdown.is_unhandled |= self.effects.is_unhandled_signal;
        self.shutdown = Some(shutdown);
        if self.effects.has_exited || matches!(choice, Choice::Crash(_)) {
            let reaction = if shutdown.is_unhandled {
                Reaction::Unhandled
            } else {
                Reaction::Exited
            };
            self.end_shutdown(shutdown, reaction);
        }
    }

    fn end_shutdown(&mut self, Shutdown { index, worker, .. }: Shutdown, reaction: Reaction) {
        self.shutdown = None;
        self.record(Record::Stopped { worker, reaction });
        self.record(Record::FaultEnded(index));
    }
}
