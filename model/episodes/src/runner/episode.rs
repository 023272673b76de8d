//! The loop of an episode. It picks each step at random, and lets time pass while no step is enabled.

use std::collections::BTreeSet;
use std::convert::Infallible;

use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::{Choice, ProcessId};
use rowlock_model::work;

use super::account::{Account, Cost};
use super::state::{Episode, Stop, Target};
use crate::history::{Ending, Record};
use crate::pace::{Next, Situation, punctual_steps};
use crate::plan::{Order, PlaceKind, Trigger};
use rowlock_testbed::StepKind;

/// The number of consecutive steps after which the clock advances although the workers have not
/// slept. Some workers poll without ever sleeping, and time would otherwise never pass. The first
/// value applies normally, and the second once the workers have been found to poll like that.
const BUSY_STEPS: (usize, usize) = (500, 20);

/// When a statement is interrupted at random, the place is drawn from at most this many of the
/// first points at which it can be interrupted.
const PREEMPTION_POINT_MAX: usize = 8;

/// The number of steps after which a rule stops waiting for a [meeting](Trigger::Meeting). Timers with a fixed rate do not drift.
const MEETING_STEPS_MAX: usize = 5_000;

/// The steps between two waits.
#[derive(Default)]
struct Round {
    steps: usize,
    /// The processes that have taken a step.
    have_acted: BTreeSet<usize>,
    /// The steps that wait until no other is enabled.
    yielding: Vec<Choice>,
}

impl Episode<'_> {
    /// Runs the episode, and returns why it has ended. It takes at most `steps_max` steps, besides those with
    /// [exact timers](crate::pace::Pace::exact_steps).
    pub(super) fn run(mut self, steps_max: usize, account: &Account) -> Result<Infallible, Stop> {
        let first = self.steps();
        let steps_max = steps_max.saturating_add(punctual_steps(self.plan));
        let mut cost = Cost::default();
        self.record(Record::Began(Box::new(self.plan.clone())));
        // The step that has ended the previous episode may have closed a cycle.
        self.break_deadlock()?;
        self.schedule_starts();
        self.fire_all(Trigger::Now, None)?;
        self.check_end()?;
        let mut round = Round::default();
        // The yielding step that repeats a job, and the number of commits when it began to wait.
        let mut repetition = None;
        while self.steps() - first - self.run.pace.exact_steps() < steps_max {
            self.prepare_stops();
            if let Some((choice, commits)) = repetition
                && (self.summary().commits.len() > commits || work::is_exhausted())
                && self.enabled().contains(&choice)
            {
                repetition = None;
                self.take(choice)?;
            }
            self.testbed.check_programs()?;
            if let Some(worker) = self.summary().episode.first_handler {
                self.fire_all(Trigger::JobHandled, Some(Target::waiting(worker)))?;
            }
            let awaits_job = self.awaits_job();
            self.pay(account, awaits_job)?;
            cost.update(!awaits_job && !self.summary().own_faults().is_empty());
            if self.plan.cost_max.is_some_and(|limit| cost.steps > limit) {
                break;
            }
            if self.delay.is_some_and(|delay| delay.until() <= self.now()) {
                self.end_delay();
            }
            if self.fire_with_previous_job()? {
                continue;
            }
            let enabled = self.enabled();
            if self.take_added_step(&enabled)? {
                continue;
            }
            let has_steps = !enabled.is_empty();
            let candidates = self.candidates(enabled, &round);
            let patience = if self.run.is_busy {
                BUSY_STEPS.1
            } else {
                BUSY_STEPS.0
            };
            match self.sampler.pick(&candidates) {
                Some(choice) if round.steps < patience => {
                    // Workers that never sleep would keep a yielding step waiting forever.
                    let may_yield = !self.run.is_busy && !round.yielding.contains(&choice);
                    if may_yield && self.repeats_job_without_fault(choice) {
                        repetition = Some((choice, self.summary().commits.len()));
                        round.yielding.push(choice);
                        continue;
                    }
                    round.yielding.retain(|other| *other != choice);
                    round.steps += 1;
                    round.have_acted.extend(self.testbed.process_of(choice));
                    self.take(choice)?;
                }
                next => {
                    round = Round::default();
                    self.favored = None;
                    self.held = None;
                    self.run.is_busy = next.is_some();
                    self.wait(has_steps)?;
                }
            }
        }
        Err(Stop::End(Ending::TooLong))
    }

    /// Returns whether a job is unfinished, although nothing keeps the workers from taking it. The rest of the
    /// episode then decides whether that job is lost.
    fn awaits_job(&self) -> bool {
        self.summary().episode.unmet.is_some() && !self.summary().has_lasting_fault()
    }

    /// Returns the steps that can be taken now.
    pub(super) fn enabled(&mut self) -> Vec<Choice> {
        let mut enabled = self.testbed.work();
        enabled.retain(|choice| match (*choice, self.delay) {
            (Choice::Step(ProcessId(process), _), _) if self.is_paused(process.into()) => false,
            (Choice::Step(ProcessId(process), _), Some(delay))
                if usize::from(process) == delay.worker =>
            {
                match self.testbed.kind_of(*choice) {
                    StepKind::HeldReply => delay.held_connection.is_some(),
                    StepKind::Request(connection) => delay.held_connection != Some(connection),
                    _ => true,
                }
            }
            _ => true,
        });
        for (&process, &due) in &self.run.starts {
            if due <= self.now() && !self.summary().is_suspended(process) {
                enabled.extend(self.start_step(process));
            }
        }
        enabled
    }

    /// Returns those of the `enabled` steps from which the next one is drawn.
    fn candidates(&mut self, mut enabled: Vec<Choice>, round: &Round) -> Vec<Choice> {
        // After a pause, a fixed-rate timer fires once for each missed tick, so a worker can
        // poll hundreds of times without sleeping. Such a worker may take only one step between
        // two waits, as if it slept.
        enabled.retain(|choice| {
            let process = self.testbed.process_of(*choice);
            !process
                .is_some_and(|at| round.have_acted.contains(&at) && self.testbed.is_catching_up(at))
        });
        if enabled.iter().any(|it| !round.yielding.contains(it)) {
            enabled.retain(|it| !round.yielding.contains(it));
        }
        let is_free = |choice: &Choice| self.testbed.process_of(*choice) != self.held;
        if self.held.is_some() && enabled.iter().any(is_free) {
            enabled.retain(is_free);
        } else {
            self.held = None;
        }
        let favored = self.favored.or(self.preferred);
        let is_favored = |choice: &Choice| self.testbed.process_of(*choice) == favored;
        if favored.is_some() && enabled.iter().any(is_favored) {
            enabled.retain(is_favored);
        } else {
            self.favored = None;
        }
        enabled
    }

    /// Returns whether the step `choice` reports a job as handled again, in a run without a fault.
    ///
    /// Such a step ends the run with a violation, so it is postponed until the next commit, or until no
    /// other step is enabled. The worker that handled the job first can thus acknowledge it, and the
    /// explanation can name the query that has missed the acknowledgment.
    fn repeats_job_without_fault(&self, choice: Choice) -> bool {
        self.plan.fault().is_none()
            && self.summary().faults.is_empty()
            && self
                .testbed
                .kind_of(choice)
                .effect_text()
                .is_some_and(|line| self.summary().handled.contains(line))
    }

    /// Executes an enabled step, and fires the rules that wait for it.
    fn take(&mut self, choice: Choice) -> Result<(), Stop> {
        let process = self.testbed.process_of(choice);
        let Some(worker) = process.filter(|process| self.is_worker(*process)) else {
            self.apply(choice)?;
            // Check the end conditions now. The workers may finish the new job before the next
            // wait, and it would then go unnoticed that the conditions were unmet.
            return self.check_end();
        };
        let Some(site) = self.site(choice) else {
            return self.apply_preemptibly(worker, choice);
        };
        let target = Target {
            choice: Some(choice),
            connection: self.connection_of(choice),
            ..Target::waiting(worker)
        };
        if let Some(rule) = self.rule_at(target, choice, site) {
            return self.fire_at(rule, target, choice);
        }
        let Some(connection) = target.connection else {
            return self.apply(choice);
        };
        let during = self.rule_during_statement();
        let may_hold =
            self.plan.order != Order::Orderly && self.has_other_input(worker, connection);
        if may_hold && (during.is_some() || self.sampler.chance(1, 4)) {
            self.hold_reply(worker)?;
        }
        self.apply_preemptibly(worker, choice)?;
        self.record_rows(site);
        match during {
            Some(rule) => self.perform(rule, Some(Target::waiting(worker))).map(drop),
            None => Ok(()),
        }
    }

    /// Returns whether a worker is waiting for another reply or for a notification besides the
    /// reply on `connection`. Holding back that reply can then change the order of the
    /// worker's inputs.
    fn has_other_input(&self, worker: usize, connection: usize) -> bool {
        let mut sessions = self.testbed.sessions(worker).into_iter();
        sessions.any(|it| it.connection != connection && (it.has_request || it.listens))
    }

    /// Applies a step of a worker. If the [order](Order) allows preemptions and another process is ready
    /// to run, then with a probability of 3 in 10 the statement is paused at a random point in its
    /// execution. If the order is [racing](Order::Racing), that probability is 1 for a write.
    fn apply_preemptibly(&mut self, worker: usize, choice: Choice) -> Result<(), Stop> {
        let is_other = |other: &usize| *other != worker && self.testbed.is_active(*other);
        let active = Vec::from_iter((0..self.run.roles.len()).filter(is_other));
        let is_possible = self.plan.order != Order::Orderly
            && self.judge.bounds().preemptions > 0
            && self.is_alive(worker)
            && !active.is_empty();
        if !is_possible {
            return self.apply(choice);
        }
        let rival = active.into_iter().find(|other| self.is_worker(*other));
        let rival = rival.filter(|_| {
            self.plan.order == Order::Racing
                && self.place_kind(choice, false) == Some(PlaceKind::Write)
        });
        let may_preempt = rival.is_some() || self.sampler.chance(3, 10);
        let mut limit = PREEMPTION_POINT_MAX;
        while choice.as_run().is_some() && may_preempt && limit > 0 {
            let point = 1 + self.sampler.below(limit);
            if let Some(preempted) = self.testbed.preemption(choice, point as u16) {
                self.favored = self.favored.or(rival);
                return self.apply(preempted);
            }
            limit = point - 1;
        }
        self.apply(choice)
    }

    /// Called when the workers are waiting. Fires the rules that are due, and otherwise advances the clock
    /// or ends the episode, as the [pace](crate::pace) decides. See [`Situation::is_busy`] for `is_busy`.
    fn wait(&mut self, is_busy: bool) -> Result<(), Stop> {
        let now = self.now();
        self.run.is_ready = true;
        if self.fire_while_waiting(now)? {
            return Ok(());
        }
        self.check_end()?;
        let situation = self.situation(now, is_busy);
        let is_due = || situation.is_meeting() || self.run.pace.exact_steps() > MEETING_STEPS_MAX;
        if situation.awaits_meeting && is_due() && self.fire_at_meeting()? {
            return Ok(());
        }
        let last_sites = &self.run.last_sites;
        let site_of = |connection: Option<usize>| *last_sites.get(&connection?)?;
        let server_timer = &mut |limit, ignored: &[Option<u64>]| {
            let is_ignored = &|connection| ignored.contains(&site_of(connection));
            let (due, connection) = self.testbed.server_timer(limit, is_ignored)?;
            Some((due, site_of(connection)))
        };
        let was_in_horizon = self.run.pace.horizon().is_some();
        let next = self.run.pace.next(self.judge, &situation, server_timer);
        if was_in_horizon && (self.run.pace.horizon().is_none() || matches!(next, Next::End(_))) {
            self.end_horizon();
        }
        match next {
            Next::Wait { until, late } => {
                self.record(Record::Waited { late });
                // Round numbers are easier to read.
                let by = (until - now)
                    .max(1)
                    .unsigned_abs()
                    .next_multiple_of(TIME_GRID as u64);
                self.apply(Choice::Advance(by as i64))
            }
            Next::End(Ending::Lost(lost)) => self.fire_at_loss(lost),
            Next::End(ending) => Err(Stop::End(ending)),
        }
    }

    /// Records how far the workers have run through the latest horizon. That of an overdue job stays on record.
    pub(super) fn end_horizon(&mut self) {
        if self.summary().episode.overdue.is_none() {
            self.record(Record::Horizon(self.run.pace.latest_horizon()));
        }
    }

    fn situation(&self, now: i64, is_busy: bool) -> Situation {
        let sleeps = self.testbed.timers().into_iter();
        let starts = self.run.starts.iter().map(|(worker, due)| (*worker, *due));
        let timers = sleeps.chain(starts);
        let can_add_job = self.can_add_job();
        let scheduled = [
            self.agenda.next_due(self.summary(), can_add_job),
            self.delay.map(|delay| delay.until()),
            self.next_stage(),
        ];
        Situation {
            now,
            steps: self.steps(),
            spent: work::done(),
            timers: Vec::from_iter(timers.filter(|(process, _)| !self.is_paused(*process))),
            is_busy,
            scheduled: scheduled.into_iter().flatten().min(),
            is_adding: self.run.producer.is_some() && !can_add_job,
            awaits_fault: self.agenda.rules().iter().any(|r| r.fault().is_some()),
            awaits_meeting: self.agenda.awaits_meeting(),
            needs_punctual_timers: self.needs_punctual_timers(),
        }
    }
}
