//! Injects a fault, and ends a delay.

use std::sync::Arc;

use rowlock_model::client_action::Release;
use rowlock_model::schedule::{Choice, ProcessId, SessionId};

use super::state::{Delay, Episode, Stop, Target};
use crate::history::Record;
use crate::plan::{Fault, Injection, Trigger, Victim, Wakener};
use crate::time::MILLISECOND;
use rowlock_testbed::{Command, Role, StepKind};

impl Episode<'_> {
    /// Returns whether a fault can strike `target` at its step.
    pub(super) fn is_possible(&self, fault: Fault, target: Target) -> bool {
        let worker = target.worker;
        let may_crash = matches!(
            self.run.roles[worker],
            Role::Worker {
                may_crash: true,
                ..
            }
        );
        match fault.injection {
            Injection::Crash | Injection::Shutdown => may_crash,
            Injection::Pause | Injection::Outage(_) => true,
            Injection::Error => self.release_step(target, Release::Fail).is_some(),
            Injection::HandlerCrash => {
                may_crash && self.release_step(target, Release::Kill).is_some()
            }
            Injection::SlowReply => self.hold_step(worker).is_some(),
            Injection::LateCommit => self.producer_step(Command::HoldCommit).is_some(),
            Injection::SlowStatement | Injection::Drop(_) => target
                .connection
                .is_some_and(|at| self.open_connections(worker).any(|open| open == at)),
            Injection::Kill(_) => !self.sessions_in_use(target).is_empty(),
        }
    }

    /// Draws the worker that a fault strikes if no worker has caused its trigger.
    pub(super) fn draw_target(&mut self, trigger: Trigger, fault: Fault) -> Option<Target> {
        let mut candidates = Vec::from_iter(self.workers().into_iter().map(Target::waiting));
        candidates.retain(|target| {
            let is_other_program = matches!(
                trigger,
                Trigger::Idle { program } if program != self.program(target.worker)
            );
            !is_other_program
                && self.is_possible(fault, *target)
                && self.awaits_input(target.worker)
        });
        self.sampler.pick(&candidates)
    }

    /// Returns the sessions on which a worker depends at its step: the connection of that step, and those
    /// that listen for notifications or hold a transaction or a lock, such as an idle session that guards
    /// the current job.
    fn sessions_in_use(&self, target: Target) -> Vec<SessionId> {
        let mut sessions = self.testbed.sessions(target.worker);
        sessions.retain(|session| {
            let at = session.connection;
            session.is_open
                && (target.connection == Some(at)
                    || session.listens
                    || self.testbed.holds_resource(at))
        });
        Vec::from_iter(sessions.iter().map(|it| SessionId(it.connection as u8)))
    }

    /// Lets a fault strike `target`, unless that has become impossible since the trigger.
    pub(super) fn inject(
        &mut self,
        trigger: Trigger,
        fault: Fault,
        target: Target,
    ) -> Result<(), Stop> {
        let worker = target.worker;
        let can_strike = match fault.injection {
            Injection::Outage(_) | Injection::Shutdown => self.take_done_steps(worker)?,
            Injection::Kill(_) => self.is_alive(worker) && self.is_possible(fault, target),
            _ => self.is_alive(worker),
        };
        if !can_strike {
            return Ok(());
        }
        let index = self.summary().faults.len();
        self.record(Record::FaultBegan {
            trigger,
            fault,
            worker,
            after: target.after,
        });
        self.schedule_starts();
        let id = ProcessId(worker as u8);
        match fault.injection {
            Injection::Crash => self.apply(Choice::Crash(id)),
            Injection::Drop(loss) => match target.choice {
                Some(Choice::Step(_, request)) => {
                    self.apply(Choice::LoseConnection(id, request, loss))
                }
                _ => unreachable!("a valid plan drops a connection only before a statement"),
            },
            Injection::Kill(victim) => self.kill(target, victim),
            Injection::Outage(form) => {
                self.begin_outage(index, worker, trigger, form, fault.length)
            }
            Injection::Shutdown => self.begin_shutdown(index, worker),
            Injection::Error => self.fail_handler(target, Release::Fail),
            Injection::HandlerCrash => self.fail_handler(target, Release::Kill),
            Injection::LateCommit => {
                self.run.late_job = Some(self.summary().jobs + 1);
                self.producer_step(Command::HoldCommit)
                    .map_or(Ok(()), |step| self.apply(step))
            }
            Injection::Pause | Injection::SlowReply | Injection::SlowStatement => {
                self.delay = Some(Delay {
                    index,
                    fault,
                    worker,
                    place: trigger.place(),
                    since: self.now(),
                    held_connection: target
                        .connection
                        .filter(|_| fault.injection == Injection::SlowStatement),
                });
                Ok(())
            }
        }
    }

    fn kill(&mut self, target: Target, victim: Victim) -> Result<(), Stop> {
        let sessions = self.sessions_in_use(target);
        let drawn = sessions[self.sampler.below(sessions.len())];
        let sending = target.connection.map(|at| SessionId(at as u8));
        let aimed =
            sending.filter(|session| victim == Victim::Sender && sessions.contains(session));
        let session = aimed.unwrap_or(drawn);
        self.record(Record::Disconnected {
            worker: target.worker,
            connections: vec![session.0.into()],
        });
        self.apply(Choice::Kill(session))
    }

    /// Lets those programs stop before their events at which a rule of the agenda is aimed, and no others.
    pub(super) fn prepare_stops(&mut self) {
        let rules = self.agenda.rules();
        self.testbed.stop_at_events(&|program| {
            rules
                .iter()
                .any(|rule| rule.stopped_program() == Some(program))
        });
    }

    /// Returns the step that releases `target` in this way and the text of its event, if `target` has stopped
    /// before an event and can be released so.
    fn release_step(&self, target: Target, release: Release) -> Option<(Choice, Arc<str>)> {
        let StepKind::Release(line) = self.testbed.kind_of(target.choice?) else {
            return None;
        };
        let step = self
            .testbed
            .command(target.worker, Command::Release(release))?;
        Some((step, line))
    }

    fn fail_handler(&mut self, target: Target, release: Release) -> Result<(), Stop> {
        let step = self.release_step(target, release);
        let (step, line) = step.expect("a valid plan fails a handler only where that is possible");
        let worker = target.worker;
        self.record(Record::HandlerFailed { worker, line });
        // A worker that retries the job at once need not stop again.
        self.prepare_stops();
        self.apply_exemptions();
        self.apply(step)
    }

    /// Tells the end conditions about the jobs that have become exempt.
    pub(super) fn apply_exemptions(&mut self) {
        let exempt = &self.judge.summary().exempt;
        let known = std::mem::replace(&mut self.run.exemptions, exempt.len());
        for (worker, line) in &exempt[known..] {
            self.testbed.exempt_job(*worker, line);
        }
    }

    /// Ends a [late commit](Injection::LateCommit), and returns whether a job was waiting for that.
    pub(super) fn release_commit(&mut self) -> Result<bool, Stop> {
        let Some(step) = self.producer_step(Command::ReleaseCommit) else {
            return Ok(false);
        };
        let mut faults = self.summary().faults.iter();
        if let Some(index) = faults.rposition(|it| it.fault.injection == Injection::LateCommit) {
            self.record(Record::FaultEnded(index));
        }
        self.apply(step).map(|()| true)
    }

    /// Holds back the reply to the next statement of a worker, if that is possible.
    pub(super) fn hold_reply(&mut self, worker: usize) -> Result<(), Stop> {
        let hold = self.hold_step(worker);
        hold.map_or(Ok(()), |hold| self.apply(hold))
    }

    fn hold_step(&self, worker: usize) -> Option<Choice> {
        self.testbed.command(worker, Command::HoldReply)
    }

    pub(super) fn end_delay(&mut self) {
        if let Some(delay) = self.delay.take() {
            self.record(Record::FaultEnded(delay.index));
        }
    }

    /// Returns the delay in progress if a step of `worker` can end it as a `wakener`. That requires the
    /// delay to be that of another worker, and to have lasted for more than 100 ms.
    pub(super) fn delay_awaiting(&self, wakener: Wakener, worker: usize) -> Option<Delay> {
        self.delay.filter(|delay| {
            delay.fault.wakener == wakener
                && delay.worker != worker
                && self.now() - delay.since > 100 * MILLISECOND
        })
    }

    /// Ends a delay that [awaits](Self::delay_awaiting) the last step of `worker`, with a probability of
    /// `cases` in 4. The delayed worker then resumes while `worker` is in the middle of a job.
    pub(super) fn may_end_delay(&mut self, worker: usize, wakener: Wakener, cases: usize) {
        if self.delay_awaiting(wakener, worker).is_some() && self.sampler.chance(cases, 4) {
            self.end_delay();
        }
    }
}
