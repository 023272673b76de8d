//! The loop of an episode. It picks each step at random, and lets time pass while no step is enabled.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Range;

use rowlock_engine::database::ServerEvent;
use rowlock_model::client_action::ClientAction;
use rowlock_model::program::TIME_GRID;
use rowlock_model::schedule::{Choice, ProcessId};
use rowlock_model::work;

use super::sites;
use super::state::{Episode, Stop, Target};
use crate::search::live::history::{Ending, Record};
use crate::search::live::pace::{Next, Situation, StepKey};
use crate::search::live::plan::{Order, PlaceKind, Trigger};
use crate::search::live::time::MILLISECOND;
use crate::state::choices::is_work;
use crate::state::global::GlobalState;
use crate::state::trie::Action;

/// The number of consecutive steps after which the clock advances although the workers have not
/// slept. Some workers poll without ever sleeping, and time would otherwise never pass. The first
/// value applies normally, and the second once the workers have been found to poll like that.
const BUSY_STEPS: (usize, usize) = (500, 20);

/// When a statement is interrupted at random, the place is drawn from at most this many of the
/// first points at which it can be interrupted.
const PREEMPTION_POINT_MAX: usize = 8;

/// The steps between two waits.
#[derive(Default)]
struct Round {
    steps: usize,
    /// The processes that have taken a step.
    have_acted: BTreeSet<usize>,
    /// The steps that wait until no other is enabled.
    yielding: Vec<Choice>,
}

/// The steps of the budget that count toward the [limit](crate::search::live::plan::Plan::cost_max) of an episode.
#[derive(Default)]
struct Cost {
    steps: u64,
    /// The count of [spent steps](work::spent) at the last update, if the steps since then count.
    since: Option<u64>,
}

impl Cost {
    /// Adds the steps since the last update. `is_counting` says whether those until the next one count.
    fn update(&mut self, is_counting: bool) {
        self.steps += self.since.map_or(0, |since| work::spent() - since);
        self.since = is_counting.then(work::spent);
    }
}

/// The counts of [spent steps](work::spent) beyond the budget at which an episode still continues.
pub(super) struct Grace {
    /// The counts for an episode that [awaits a job](Episode::awaits_job).
    pub(super) for_job: Range<u64>,
    /// The counts for the horizon that decides whether that job is lost.
    pub(super) for_horizon: Range<u64>,
}

impl Episode<'_> {
    /// Runs the episode, and returns why it has ended. It takes at most `steps_max` steps, besides those with
    /// [exact timers](crate::search::live::pace::Pace::exact_steps).
    pub(super) fn run(mut self, steps_max: usize, grace: &Grace) -> Result<Infallible, Stop> {
        let first = self.steps();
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
            if self.global.has_lost_worker() {
                return Err(Stop::End(Ending::CutOff));
            }
            if let Some(worker) = self.summary().episode.first_handler {
                self.fire_all(Trigger::JobHandled, Some(Target::waiting(worker)))?;
            }
            let awaits_job = self.awaits_job();
            if work::is_exhausted() {
                self.check_grace(awaits_job, grace)?;
            }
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
                    if let Some(step) = self.step_of_recovery(choice) {
                        if may_yield && self.run.pace.must_yield(step) {
                            round.yielding.push(choice);
                            continue;
                        }
                        self.note_step_of_recovery(step);
                    }
                    round.yielding.retain(|other| *other != choice);
                    round.steps += 1;
                    round.have_acted.extend(self.global.process_of(choice));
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

    /// Ends the episode, whose budget is spent, unless `grace` lets it continue.
    fn check_grace(&mut self, awaits_job: bool, grace: &Grace) -> Result<(), Stop> {
        let suspect = self.run.pace.suspect();
        let spent = work::spent();
        if (awaits_job && grace.for_job.contains(&spent))
            || (suspect.is_some() && grace.for_horizon.contains(&spent))
        {
            return Ok(());
        }
        let ending = suspect.cloned().map_or(Ending::OutOfBudget, Ending::Lost);
        self.end_horizon();
        Err(Stop::End(ending))
    }

    /// Records how far the workers have run through the current horizon, if there is one.
    fn end_horizon(&mut self) {
        if let Some(horizon) = self.run.pace.horizon() {
            self.record(Record::Horizon(horizon));
        }
    }

    /// Returns whether a job is unfinished, although nothing keeps the workers from taking it. The rest of the
    /// episode then decides whether that job is lost.
    fn awaits_job(&self) -> bool {
        self.summary().episode.unmet.is_some() && !self.summary().has_lasting_fault()
    }

    /// Returns the steps that can be taken now.
    pub(super) fn enabled(&mut self) -> Vec<Choice> {
        let mut enabled = Vec::new();
        self.global.work_choices(&mut enabled);
        enabled.retain(|choice| match (*choice, self.delay) {
            (Choice::Step(ProcessId(process), _), _) if self.is_paused(process.into()) => false,
            (Choice::Step(ProcessId(process), _), Some(delay))
                if usize::from(process) == delay.worker =>
            {
                match self.global.action_of(*choice) {
                    Some(Action::Local(ClientAction::DeliverReply)) => {
                        delay.held_connection.is_some()
                    }
                    Some(Action::Run(local, _)) => {
                        delay.held_connection
                            != Some(self.global.find_connection(delay.worker, *local))
                    }
                    _ => true,
                }
            }
            (choice, _) => is_work(choice),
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
            let process = self.global.process_of(*choice);
            !process.is_some_and(|at| round.have_acted.contains(&at) && self.is_catching_up(at))
        });
        let is_eager = |choice: &Choice| !round.yielding.contains(choice);
        if enabled.iter().any(is_eager) {
            enabled.retain(is_eager);
        }
        let is_free = |choice: &Choice| self.global.process_of(*choice) != self.held;
        if self.held.is_some() && enabled.iter().any(is_free) {
            enabled.retain(is_free);
        } else {
            self.held = None;
        }
        let favored = self.favored;
        let is_favored = |choice: &Choice| self.global.process_of(*choice) == favored;
        if favored.is_some() && enabled.iter().any(is_favored) {
            enabled.retain(is_favored);
        } else {
            self.favored = None;
        }
        enabled
    }

    fn is_catching_up(&self, process: usize) -> bool {
        self.is_alive(process) && self.global.node(process).is_repeating()
    }

    /// Returns whether the step `choice` reports a job as handled again, in a run without a fault.
    ///
    /// Such a step ends the run with a violation, so it is postponed until the next commit, or until no
    /// other step is enabled. The worker that handled the job first can thus acknowledge it, and the
    /// explanation can name the query that has missed the acknowledgment.
    fn repeats_job_without_fault(&self, choice: Choice) -> bool {
        let Some(Action::Local(action)) = self.global.action_of(choice) else {
            return false;
        };
        self.plan.fault().is_none()
            && self.summary().faults.is_empty()
            && action
                .effect_text()
                .is_some_and(|line| self.summary().handled.contains(line))
    }

    /// Returns the digest and the effect of the step `choice`, if it is a statement or an event, and a
    /// job is waiting to be recovered after a fault.
    fn step_of_recovery(&mut self, choice: Choice) -> Option<StepKey> {
        let awaits_recovery = self.run.pace.awaits_recovery(self.summary());
        let site = awaits_recovery.then(|| sites::site(self.global, choice))??;
        Some((site, sites::kind(self.global, choice)))
    }

    /// Records that a [step of a recovery](Self::step_of_recovery) is taken. [Yielding](crate::search::live::pace::Pace::must_yield)
    /// is not enough if a worker has to catch up on missed polls, so a new write then counts as doubtful.
    fn note_step_of_recovery(&mut self, step: StepKey) {
        let pace = &mut self.run.pace;
        let may_overtake = pace.note_step_of_recovery(step, self.judge.summary());
        let mut workers = self.judge.roster().indexes();
        let is_doubtful =
            may_overtake && (self.run.is_busy || workers.any(|at| self.is_catching_up(at)));
        drop(workers);
        if is_doubtful {
            self.record(Record::DoubtfulRecovery);
        }
    }

    /// Executes an enabled step, and fires the rules that wait for it.
    fn take(&mut self, choice: Choice) -> Result<(), Stop> {
        let process = self.global.process_of(choice);
        let Some(worker) = process.filter(|process| self.is_worker(*process)) else {
            self.apply(choice)?;
            // Check the end conditions now. The workers may finish the new job before the next
            // wait, and it would then go unnoticed that the conditions were unmet.
            return self.check_end();
        };
        let Some(site) = sites::site(self.global, choice) else {
            return self.apply_preemptibly(worker, choice);
        };
        let target = Target {
            choice: Some(choice),
            connection: match self.global.action_of(choice) {
                Some(Action::Run(local, _)) => Some(self.global.find_connection(worker, *local)),
                _ => None,
            },
            ..Target::waiting(worker)
        };
        if let Some(rule) = self.rule_at(target, choice, site) {
            return self.fire_at(rule, target, choice);
        }
        if target.connection.is_none() {
            return self.apply(choice);
        }
        let during = self.rule_during_statement();
        let may_hold = self.plan.order != Order::Orderly && self.has_other_input(worker, choice);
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
    /// reply to the statement of `choice`. Holding back that reply can then change the order of the
    /// worker's inputs.
    fn has_other_input(&self, worker: usize, choice: Choice) -> bool {
        self.global.node(worker).pending.iter().any(|pending| {
            matches!(pending.action, Action::Run(..) | Action::Notified(_))
                && !matches!(choice, Choice::Step(_, own) if own.0 == pending.id)
        })
    }

    /// Applies a step of a worker. If the [order](Order) allows preemptions and another process is ready
    /// to run, then with a probability of 3 in 10 the statement is paused at a random point in its
    /// execution. If the order is [racing](Order::Racing), that probability is 1 for a write.
    fn apply_preemptibly(&mut self, worker: usize, choice: Choice) -> Result<(), Stop> {
        let is_other = |other: &usize| *other != worker && self.global.is_active(*other);
        let active = Vec::from_iter((0..self.global.state.processes.len()).filter(is_other));
        let is_possible = self.plan.order != Order::Orderly
            && self.judge.bounds().preemptions > 0
            && self.is_alive(worker)
            && !active.is_empty();
        if !is_possible {
            return self.apply(choice);
        }
        let rival = active.into_iter().find(|other| self.is_worker(*other));
        let rival = rival.filter(|_| {
            self.plan.order == Order::Racing && sites::kind(self.global, choice) == PlaceKind::Write
        });
        let may_preempt = rival.is_some() || self.sampler.chance(3, 10);
        let mut limit = PREEMPTION_POINT_MAX;
        while let Some(run) = choice.as_run().filter(|_| may_preempt && limit > 0) {
            let point = 1 + self.sampler.below(limit);
            if self.global.has_preemption_point(run, point as u16) {
                self.favored = self.favored.or(rival);
                return self.apply(Choice::Preempt(run, point as u16));
            }
            limit = point - 1;
        }
        self.apply(choice)
    }

    /// Called when the workers are waiting. Fires the rules that are due, and otherwise advances the clock
    /// or ends the episode, as the [pace](crate::search::live::pace) decides. See [`Situation::is_busy`] for `is_busy`.
    fn wait(&mut self, is_busy: bool) -> Result<(), Stop> {
        let now = self.now();
        self.run.is_ready = true;
        self.run.pace.note_wait(self.judge.summary());
        if self.fire_while_waiting(now)? {
            return Ok(());
        }
        self.check_end()?;
        let situation = self.situation(now, is_busy);
        let last_sites = &self.run.last_sites;
        let server_timer = &mut |limit, ignored: &[Option<u64>]| {
            server_timer(self.global, last_sites, limit, ignored)
        };
        match self.run.pace.next(self.judge, &situation, server_timer) {
            Next::Wait { until, late } => {
                self.record(Record::Waited { late });
                // Round numbers are easier to read.
                let by = (until - now)
                    .max(1)
                    .unsigned_abs()
                    .next_multiple_of(TIME_GRID as u64);
                self.apply(Choice::Advance(by as i64))
            }
            Next::End(ending) => {
                self.end_horizon();
                match ending {
                    Ending::Lost(lost) => self.fire_at_loss(lost),
                    ending => Err(Stop::End(ending)),
                }
            }
        }
    }

    fn situation(&self, now: i64, is_busy: bool) -> Situation {
        let sleeps = self.global.state.timers.iter();
        let sleeps = sleeps.map(|timer| (usize::from(timer.process), timer.due));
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
            spent: work::spent(),
            timers: Vec::from_iter(timers.filter(|(process, _)| !self.is_paused(*process))),
            is_busy,
            scheduled: scheduled.into_iter().flatten().min(),
            is_adding: self.run.producer.is_some() && !can_add_job,
            awaits_fault: self.agenda.rules().iter().any(|r| r.fault().is_some()),
            needs_punctual_timers: self.needs_punctual_timers(),
        }
    }
}

/// Implements [`ServerTimers`](crate::search::live::pace::ServerTimers). `last_sites` has the digest of the last
/// statement on each connection.
fn server_timer(
    global: &mut GlobalState,
    last_sites: &BTreeMap<usize, Option<u64>>,
    limit: i64,
    ignored: &[Option<u64>],
) -> Option<(i64, Option<u64>)> {
    let now = global.db.now_micros();
    let current = global.server_events_at(now);
    // Returns the last statement of a session that has a new event at this time.
    let mut event_at = |at: i64| {
        let events = global.server_events_at(at);
        let new = events.into_iter().filter(|event| !current.contains(event));
        let mut sites = new.map(|event| {
            let (ServerEvent::Resume(session)
            | ServerEvent::Continue(session)
            | ServerEvent::Route(session, _)
            | ServerEvent::Deadlock(session)
            | ServerEvent::Expire(session)) = event;
            let mut sites = last_sites.iter();
            *sites.find(|(at, _)| global.server_id(**at) == session)?.1
        });
        sites.find(|site| !ignored.contains(site))
    };
    let mut first = (limit, event_at(limit)?);
    let mut before = now;
    while first.0 - before > MILLISECOND {
        let middle = before.midpoint(first.0);
        match event_at(middle) {
            Some(site) => first = (middle, site),
            None => before = middle,
        }
    }
    Some(first)
}
