//! Notices the [triggers](Trigger) of the rules of a plan, and performs their [actions](Action).

use rowlock_model::schedule::{Choice, ProcessId};

use super::agenda::RESTART_DELAY;
use super::state::{Episode, Stop, Target};
use crate::history::{Ending, LostJob, Postponement, Record};
use crate::plan::{Action, Moment, Place, PlaceKind, Rule, Trigger, Wakener};
use rowlock_testbed::{Command, Role};

impl Episode<'_> {
    /// Returns the first rule that `is_wanted` accepts, if it fires now.
    fn take_rule(&mut self, is_wanted: impl Fn(&Episode<'_>, &Rule) -> bool) -> Option<Rule> {
        let can_add_job = self.can_add_job();
        let at = self
            .agenda
            .find(can_add_job, |rule| is_wanted(self, rule))?;
        self.agenda.take(at)
    }

    /// Fires the rules with this trigger, which `target` has caused if any worker has.
    pub(super) fn fire_all(
        &mut self,
        trigger: Trigger,
        target: Option<Target>,
    ) -> Result<(), Stop> {
        while let Some(rule) = self.take_rule(|_, rule| rule.trigger == trigger) {
            self.perform(rule, target)?;
        }
        Ok(())
    }

    /// Adds a job that follows the previous one before any worker reacts, and returns whether there was one.
    pub(super) fn fire_with_previous_job(&mut self) -> Result<bool, Stop> {
        let follows_job = |rule: &Rule| rule.trigger == Trigger::WithPreviousJob;
        if self.summary().jobs == self.summary().episode.earlier_jobs {
            return Ok(false);
        }
        if self.agenda.next_job().is_some_and(follows_job) {
            self.favored = self.favored.or(self.run.producer);
        }
        match self.take_rule(|_, rule| follows_job(rule)) {
            Some(rule) => self.perform(rule, None).map(|_| true),
            None => Ok(false),
        }
    }

    /// Does what is due at the time `now`, at which all workers wait. Returns whether a worker may have
    /// something to do afterward. A job comes last, so that it meets the effects of the other rules.
    pub(super) fn fire_while_waiting(&mut self, now: i64) -> Result<bool, Stop> {
        if !self.postponed.is_empty() {
            let (rule, target) = self.postponed.remove(0);
            return self.perform(rule, Some(target)).map(|_| true);
        }
        if self.release_commit()? || self.begin_due_stage()? {
            return Ok(true);
        }
        let mut has_effect = false;
        while let Some(rule) = self.take_due_rule(now, |rule| !rule.adds_job()) {
            has_effect |= self.perform(rule, None)?;
        }
        if !has_effect && let Some(rule) = self.take_due_rule(now, Rule::adds_job) {
            return self.perform(rule, None);
        }
        Ok(has_effect)
    }

    fn take_due_rule(&mut self, now: i64, is_wanted: fn(&Rule) -> bool) -> Option<Rule> {
        let can_add_job = self.can_add_job();
        self.agenda
            .take_due(now, self.judge.summary(), can_add_job, is_wanted)
    }

    /// Counts a [meeting](Trigger::Meeting), and adds the job that waits for it. Returns whether there was one.
    pub(super) fn fire_at_meeting(&mut self) -> Result<bool, Stop> {
        match self.take_rule(|_, rule| matches!(rule.trigger, Trigger::Meeting(_))) {
            Some(rule) => self.perform(rule, None),
            None => Ok(false),
        }
    }

    /// Ends the episode with a lost job, unless a rule tries to rescue that job.
    pub(super) fn fire_at_loss(&mut self, lost: LostJob) -> Result<(), Stop> {
        let rule = self.take_rule(|episode, rule| {
            let doubts = &episode.summary().doubts.workers;
            matches!(rule.trigger, Trigger::JobLost { suspect } if doubts.contains_key(&suspect))
        });
        let Some(rule) = rule else {
            return Err(Stop::End(Ending::Lost(lost)));
        };
        self.record(Record::Overdue(lost));
        self.perform(rule, None).map(drop)
    }

    /// Counts a statement that a worker is about to send, and returns the rule that fires during it.
    pub(super) fn rule_during_statement(&mut self) -> Option<Rule> {
        self.take_rule(|episode, rule| {
            episode.run.is_ready && matches!(rule.trigger, Trigger::DuringStatement(_))
        })
    }

    /// Returns the rule that fires at the step `choice` of `target`. `site` identifies the statement or
    /// event of that step. The place of the step is recorded if the plan names it, or has no fault.
    pub(super) fn rule_at(&mut self, target: Target, choice: Choice, site: u64) -> Option<Rule> {
        let worker = target.worker;
        let program = self.program(worker);
        let at_poll = self.take_rule(|episode, rule| {
            rule.trigger == Trigger::Poll { site }
                && episode.run.is_ready
                && episode.preferred.is_none_or(|it| it == worker)
                && episode.can_perform(rule, target)
        });
        if at_poll.is_some() {
            return at_poll;
        }
        let mut previous = None;
        if let Some(connection) = target.connection {
            previous = self.follow_transaction(connection, choice, site);
            self.last_statements.insert(connection, (site, previous));
            let rule = self.take_rule(|episode, rule| {
                matches!(rule.trigger, Trigger::Statement { program: own, .. } if own == program)
                    && episode.can_perform(rule, target)
            });
            if rule.is_some() {
                return rule;
            }
        }
        let jobs = self.plan.jobs();
        let has_work = self.agenda.jobs() < jobs || jobs == 0;
        let awaited = self.delay_awaiting(Wakener::SamePlace, worker);
        let awaited = awaited.and_then(|delay| delay.place);
        let aims = self.agenda.rules().iter();
        let mut aims = aims.filter_map(|rule| rule.trigger.place()).chain(awaited);
        if !has_work || !(aims.any(|place| place.site == site) || self.plan.fault().is_none()) {
            return None;
        }
        let preceded = self.agenda.rules().iter().filter_map(Rule::preceded_place);
        let mut preceded =
            preceded.filter(|place| (place.site, place.previous) == (site, previous));
        let aimed = preceded.next().map(|place| place.kind);
        let kind = self.place_kind(choice, aimed.is_none()).unwrap_or_else(|| {
            let aimed = aimed.unwrap_or(PlaceKind::Other);
            self.run.forecast.expect((site, previous), aimed)
        });
        let place = Place {
            program,
            site,
            previous,
            kind,
        };
        if awaited == Some(place) {
            self.favored = self.delay.map(|delay| delay.worker);
            self.end_delay();
        }
        self.record(Record::Reached { worker, place });
        self.take_rule(|episode, rule| {
            rule.trigger.place() == Some(place) && episode.can_perform(rule, target)
        })
    }

    /// Notes that the step `choice` sends the statement `site` on a connection. Returns the digest of the
    /// [previous](Place::previous) statement of its transaction.
    fn follow_transaction(&mut self, connection: usize, choice: Choice, site: u64) -> Option<u64> {
        let last = self.run.last_sites.entry(connection).or_default();
        let previous = last.filter(|_| self.testbed.has_transaction(connection));
        // A driver may prepare a statement only once per connection. Its first execution would
        // then be a place of its own, which no later fault could reach.
        *last = if self
            .testbed
            .text_of(choice)
            .is_some_and(|text| text.only_prepares)
        {
            previous
        } else {
            Some(site)
        };
        previous
    }

    fn can_perform(&self, rule: &Rule, target: Target) -> bool {
        rule.fault()
            .is_none_or(|fault| self.is_possible(fault, target))
    }

    /// Fires a rule at the [moment](Moment) that it names, relative to the step `choice` of `target`.
    pub(super) fn fire_at(
        &mut self,
        rule: Rule,
        mut target: Target,
        choice: Choice,
    ) -> Result<(), Stop> {
        let moment = rule.trigger.moment().unwrap_or(Moment::Before);
        if moment == Moment::InFlight {
            self.hold_reply(target.worker)?;
        }
        if moment != Moment::Before {
            target.choice = None;
            target.after = Some(self.steps());
            self.apply(choice)?;
            if rule.fault().is_some() && !self.is_alive(target.worker) {
                return Ok(());
            }
        }
        if moment == Moment::NextWait {
            self.postponed.push((rule, target));
            return Ok(());
        }
        self.perform(rule, Some(target)).map(drop)
    }

    /// Performs the action of a rule. `target` has caused its trigger, if any worker has. Returns whether
    /// a worker may have something new to do.
    pub(super) fn perform(&mut self, rule: Rule, target: Option<Target>) -> Result<bool, Stop> {
        if !matches!(rule.action, Action::AddJob | Action::Inject(_)) {
            self.record(Record::Acted(rule.action.clone()));
        }
        match rule.action {
            Action::AddJob => self.add_job()?,
            Action::Inject(fault) => {
                match target.or_else(|| self.draw_target(rule.trigger, fault)) {
                    Some(target) => self.inject(rule.trigger, fault, target)?,
                    None => return Ok(false),
                }
            }
            Action::Start(workers) => {
                let scheduled = self.run.starts.len();
                self.set_starts(&workers, Some(self.now()));
                return Ok(self.run.starts.len() > scheduled);
            }
            Action::Hold => self.held = target.map(|target| target.worker),
            Action::PreferStruck => {
                self.preferred = self.summary().faults.last().map(|it| it.worker);
            }
            // The history says which workers are suspended.
            Action::Suspend(_) => {}
            Action::Crash(workers) => {
                for worker in workers {
                    if self.is_alive(worker) {
                        self.apply(Choice::Crash(ProcessId(worker as u8)))?;
                    }
                }
            }
            Action::Advance(micros @ 1..) => self.apply(Choice::Advance(micros))?,
            Action::Advance(_) => {}
            Action::ExemptFailedJob => self.apply_exemptions(),
            Action::End => return Err(Stop::End(Ending::Planned)),
        }
        Ok(true)
    }

    /// Keeps the workers that a rule starts from starting earlier. Such a start is scheduled as soon as
    /// its time is known, so that it competes with the timers that fire at the same time.
    pub(super) fn schedule_starts(&mut self) {
        for rule in self.agenda.rules().to_vec() {
            if let Action::Start(workers) = &rule.action {
                let due = self.agenda.due(rule.trigger, self.summary(), false);
                self.set_starts(workers, due);
                let postponement = match due {
                    Some(due) => Postponement::Until(due),
                    None if self.run.unstarted.len() == self.workers().len()
                        && self.run.starts.is_empty() =>
                    {
                        Postponement::Total
                    }
                    None => Postponement::Partial,
                };
                if self.summary().episode.postponed != Some(postponement) {
                    self.record(Record::Postponed(postponement));
                }
            }
        }
    }

    /// Sets or removes the time at which `workers` start, unless they have started before.
    fn set_starts(&mut self, workers: &[usize], due: Option<i64>) {
        let run = &mut *self.run;
        for &worker in workers.iter().filter(|at| run.unstarted.contains(at)) {
            match due {
                Some(due) => run.starts.insert(worker, due),
                None => run.starts.remove(&worker),
            };
        }
    }

    /// Returns whether the producer is ready for a job. After a failure, it must wait until the
    /// fault is over, and until the server has finished the statements of the failed attempt, which
    /// may still add the job.
    pub(super) fn can_add_job(&self) -> bool {
        let Some(producer) = self.run.producer else {
            return false;
        };
        let must_wait = self.summary().submission.has_failed
            && (self.summary().has_lasting_fault() || self.testbed.is_active(producer));
        !must_wait && self.producer_step(Command::AddJob).is_some()
    }

    /// Starts to add the next job, and executes the steps of the process that adds it until that
    /// process finishes or has to wait. If an external command adds the jobs, only its first step
    /// is executed here.
    fn add_job(&mut self) -> Result<(), Stop> {
        let Some(producer) = self.run.producer.filter(|_| self.can_add_job()) else {
            // The producer has become busy since the trigger.
            self.agenda.retry_job();
            return Ok(());
        };
        self.record(Record::JobBegun);
        let soon = self.now() + RESTART_DELAY;
        let restarts = self.run.exited.iter().map(|worker| (*worker, soon));
        self.run.starts.extend(restarts);
        let mut next = self.producer_step(Command::AddJob);
        while let Some(choice) = next {
            self.apply(choice)?;
            self.check_end()?;
            // The statements of a command are interleaved with those of the workers.
            if self.run.roles[producer] == (Role::Producer { is_program: true }) {
                break;
            }
            let mut enabled = self.enabled().into_iter();
            next = enabled.find(|choice| self.testbed.process_of(*choice) == Some(producer));
        }
        self.record(Record::JobSent);
        self.schedule_starts();
        Ok(())
    }
}
