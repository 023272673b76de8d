//! Follows the events that only the counterexamples of episodes have, such as a new job, a restart or
//! an outage.

use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::late_job;
use rowlock_model::schedule::{Choice, Event, StatementKind};

use super::{Follower, producer};
use crate::confirm::events::{has_disruption, late_start};
use crate::halt::Halt;
use crate::proxy::driver::{DueTimers, Input};
use crate::proxy::process::Phase;

impl Follower<'_, '_> {
    /// Performs the event `number` if it is one that only episodes have, and returns whether it is.
    pub(super) fn follow_live(&mut self, number: usize) -> Result<bool, Halt> {
        let event = &self.events[number];
        let Choice::Step(id, _) = event.choice.uninterrupted() else {
            // An outage has ended its sessions already.
            return Ok(matches!(event.choice, Choice::Kill(_)) && has_disruption(self.events));
        };
        let process = usize::from(id.0);
        let Some(member) = self.run.members.get(process) else {
            return self.follow_producer(event).map(|()| true);
        };
        let has_ended = member.phase == Phase::Ended;
        match event.action() {
            Some(ClientAction::Disrupt(disruption)) => {
                // With other random delays than on the simulator, an attempt to connect can be due
                // after the last timer of the schedule. It must still fall into the outage.
                if self.run.is_in_outage(process) {
                    self.expire_due_timers(process)?;
                }
                self.run.disrupt(process, *disruption)?;
                if self.run.is_in_outage(process) {
                    self.forget_sessions(process);
                }
            }
            // The program has not stopped before its event here, and the next step takes that event.
            Some(ClientAction::Release(..)) => {}
            // A reply is delayed only so that a disruption can arrive before it.
            Some(ClientAction::HoldReply) => self
                .slowed
                .extend(has_disruption(&self.events[number..]).then_some(process)),
            Some(ClientAction::DeliverReply) => self.run.release_replies(process)?,
            None if has_ended && late_start(event).is_some() => {
                self.forget_sessions(process);
                self.run.restart(process, false)?;
            }
            // The event is a statement that the outage has made fail, or a timer. A timer must
            // expire at once, so that the next attempt to connect falls into the outage.
            None if self.run.is_in_outage(process) => self.expire_due_timers(process)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Sends a statement of the producer through the proxy's own session. The producer has a second session
    /// for a job that commits late, and the proxy then opens one too.
    fn follow_producer(&mut self, event: &Event) -> Result<(), Halt> {
        let statements = event.statement.iter();
        for statement in statements.filter(|statement| statement.kind == StatementKind::Sql) {
            let dialect = self.run.database.dbms.dialect();
            let sql = producer::with_constants(&statement.sql, &statement.args, dialect);
            let is_second = late_job(event, self.events.iter()).is_some();
            let session = match &mut self.second_producer {
                _ if !is_second => &mut *self.run.observer,
                Some(session) => session,
                unopened => unopened.insert(self.run.database.connect_observer()?),
            };
            let result = session.query(&sql, &statement.args);
            result.map_err(|error| {
                Halt::Limit(format!(
                    "Rowlock could not repeat a statement that adds a job: {error}"
                ))
            })?;
        }
        self.run.settle()
    }

    fn forget_sessions(&mut self, process: usize) {
        self.sessions
            .retain(|_, at| self.run.connections[*at].process != process);
        self.slowed.remove(&process);
    }

    fn expire_due_timers(&mut self, process: usize) -> Result<(), Halt> {
        self.run
            .feed(process, Input::DueTimers(DueTimers::All), false)?;
        self.run.settle()
    }
}
