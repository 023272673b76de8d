//! Finds the results of a passing run that rest on a [skip](crate::history::is_skip), and so only *suggest* what a row
//! of the table should say. A series has a witness decide each of them, unless an earlier one [has](super::Witnessed).

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::fault::FaultKind;

use super::witness::{Excerpt, OTHER_ORDERS, with_last, with_starts};
use crate::history::{Ending, InjectedFault, Summary};
use crate::plan::{Action, JobState, Place, Plan, Trigger};
use crate::roster::Roster;
use crate::time::{BRIEF, HOUR, LOST_AFTER, SETTLING, TAIL};

/// What a witness must find out, in the order in which a series asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Question {
    /// Is a handled job repeated without a skip too?
    Repetition,
    /// Is an unfinished job handled without a skip too?
    Recovery,
    /// Is a job that was handled but not acknowledged repeated, if no poll is left out?
    Rest,
}

/// The circumstances of a waiting job. A queue is assumed to treat two jobs in equal circumstances alike.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subject {
    /// The kind of the fault that has preceded the wait.
    kind: Option<FaultKind>,
    /// Whether that was an outage which lets no deadline expire.
    is_brief: bool,
    /// Whether another fault has preceded it in the same episode.
    is_second: bool,
    /// Whether its worker has ended after a further change, which may be in other rows than those of the job.
    has_reaction: bool,
    /// Whether a running worker may remember the fault. Otherwise only the database shows it.
    pub(super) is_remembered: bool,
    pub(super) state: JobState,
}

impl Subject {
    fn new(fault: Option<&InjectedFault>, state: JobState, summary: &Summary) -> Subject {
        let is_brief =
            |it: &InjectedFault| it.fault.kind() == FaultKind::Outage && it.fault.length <= BRIEF;
        let mut doubts = summary.doubts.workers.values();
        Subject {
            kind: fault.map(|it| it.fault.kind()),
            is_brief: fault.is_some_and(is_brief),
            is_second: fault.is_some_and(|it| summary.faults_of(it.episode).count() > 1),
            has_reaction: fault.is_some_and(|it| it.has_reaction && !it.has_survivor),
            is_remembered: state.has_live_owner
                || fault.is_some_and(|it| it.has_survivor)
                || doubts.any(|doubt| !doubt.suggests_standby()),
            state,
        }
    }

    /// Returns whether the fault has left nothing but the state of the job, so that its kind does not matter.
    pub(super) fn is_traceless(&self) -> bool {
        !(self.is_remembered || self.is_second || self.has_reaction)
    }
}

/// A result that needs a witness.
#[derive(Clone, Debug)]
pub(crate) struct Suggestion {
    pub(crate) question: Question,
    /// The row of the table.
    pub(crate) kind: Option<FaultKind>,
    /// The circumstances of the jobs, each with the microseconds for which its job was seen to wait.
    pub(super) subjects: Vec<(Subject, i64)>,
    /// The microseconds from the arrival of the job until its repetition, if it has had one.
    elapsed: i64,
    /// The episodes that lead to the result.
    pub(crate) excerpt: Excerpt,
    /// Why its own witnesses have not decided it, if they have run. That of another suggestion may still do so.
    pub(crate) miss: Option<Miss>,
}

/// Why no witness has decided a suggestion.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Miss {
    /// Each witness has passed, but without its fault.
    Unreached,
    /// Some witness could not be judged or has missed the state of its job, and the fault has struck in no other.
    Unjudged,
    Unfinished,
    /// The job was recovered or repeated only in the skipped day of the witness, which is a new suggestion.
    Superseded,
}

impl Suggestion {
    /// Returns the question whether the episode of `plan`, which pauses a worker in its handler, repeats a job.
    pub(crate) fn of_pause(plan: Plan) -> Suggestion {
        let kind = Some(FaultKind::Delay);
        let subject = Subject {
            kind,
            is_brief: false,
            is_second: false,
            has_reaction: false,
            is_remembered: true,
            state: JobState::default(),
        };
        Suggestion {
            question: Question::Repetition,
            kind,
            subjects: vec![(subject, plan.fault().map_or(0, |fault| fault.length))],
            elapsed: 0,
            excerpt: Excerpt::of_plan(plan),
            miss: None,
        }
    }

    /// Returns the place of the fault, if this is the recovery from one that has struck beside the `path` of a job. Only late
    /// timers may have led there, as they lead to the election of a new leader.
    pub(crate) fn place_beside(&self, path: &[Place]) -> Option<Place> {
        let place = self.excerpt.last_fault.as_ref()?.trigger.place()?;
        let is_beside = !path.is_empty() && path.iter().all(|it| it.site != place.site);
        (self.question == Question::Recovery && is_beside).then_some(place)
    }

    /// Returns whether the waits have followed two faults in one episode.
    pub(crate) fn has_two_faults(&self) -> bool {
        self.subjects.iter().all(|(it, _)| it.is_second)
    }

    /// Returns whether a worker may remember the fault that has preceded one of the waits.
    pub(crate) fn is_remembered(&self) -> bool {
        self.subjects.iter().any(|(it, _)| it.is_remembered)
    }

    /// Returns the microseconds for which a job was seen to wait at most.
    pub(crate) fn longest_wait(&self) -> i64 {
        let waits = self.subjects.iter().map(|(_, micros)| *micros);
        waits.max().unwrap_or(0)
    }

    /// Returns the microseconds for which a witness is expected to wait at least, if a horizon lasts for `horizon`.
    pub(crate) fn least_wait(&self, horizon: i64) -> i64 {
        match self.question {
            Question::Recovery | Question::Repetition if self.excerpt.exact_run.is_none() => {
                self.longest_wait()
            }
            // After the day that a witness has skipped, the job may have needed only a few more polls.
            _ => horizon,
        }
    }

    /// Returns whether the repetition of this suggestion would also show the `other` one's recovery. Unless a worker
    /// remembers the fault, nothing tells a job that was handled from one that was not.
    pub(crate) fn implies(&self, other: &Suggestion) -> bool {
        let is_shown = |(subject, _): &(Subject, i64)| {
            !subject.is_remembered && self.subjects.iter().any(|(shown, _)| shown == subject)
        };
        (self.question, other.question) == (Question::Repetition, Question::Recovery)
            && other.subjects.iter().all(is_shown)
    }

    /// Returns the runs that can decide the question. A later one is needed only if a fault misses in those before it.
    pub(crate) fn witnesses(&self, roster: &Roster, horizon: i64) -> Vec<Vec<Plan>> {
        let mut runs = with_starts(self.plans(&self.excerpt, horizon), roster);
        // The place of the fault, such as a heartbeat, may need another order, or workers that are busy for longer.
        let first = runs[0].clone();
        runs.extend((1..=OTHER_ORDERS).map(|nth| {
            with_last(&first, |plan| {
                plan.seed = plan.seed.wrapping_add(nth);
                let job = Trigger::WithPreviousJob.then(Action::AddJob);
                plan.rules
                    .extend(vec![job; plan.jobs().min(1) * 2 * nth as usize]);
            })
        }));
        // Only an earlier fault may lead to that place, as the end of a leader leads to an election.
        let whole = self.excerpt.with_earlier_faults();
        runs.extend(whole.map(|it| with_starts(self.plans(&it, horizon), roster).swap_remove(0)));
        runs
    }

    /// Lets the exact `plan` wait for a job for as long as the witnesses of the suggestion would.
    pub(crate) fn set_patience_of(&self, plan: &mut Plan, horizon: i64) {
        if let Some(witness) = self.plans(&self.excerpt, horizon).pop() {
            plan.timers.patience = plan.timers.patience.max(witness.timers.patience);
            plan.expected_states = witness.expected_states;
        }
    }

    /// Returns the exact plans for an `excerpt` that ends with the episodes of the suggestion.
    fn plans(&self, excerpt: &Excerpt, horizon: i64) -> Vec<Plan> {
        let settling = match self.question {
            Question::Recovery => 0,
            // A pause lasts for as long as its rival needs to take the job over.
            Question::Repetition if self.elapsed == 0 => SETTLING,
            Question::Repetition => horizon.max(2 * self.elapsed),
            Question::Rest => horizon,
        };
        let mut plans = excerpt.plans(horizon, settling);
        let last = plans.len() - 1;
        for (at, plan) in plans.iter_mut().enumerate() {
            plan.settling.ends_at_repetition = true;
            // The failed job has been retried after a skip, so it must be without one.
            if self.question == Question::Recovery && at == last && plan.jobs() == 1 {
                plan.rules
                    .retain(|rule| rule.action != Action::ExemptFailedJob);
            }
        }
        if self.question == Question::Recovery {
            let states = self.subjects.iter().map(|(it, _)| it.state.clone());
            plans[last].expected_states = states.collect();
        }
        if self.question == Question::Rest {
            plans[last].settling.micros = horizon.max(LOST_AFTER) + TAIL;
        }
        plans
    }
}

/// Follows the skips of one run.
#[derive(Debug, Default)]
pub(super) struct Skips {
    /// For how long the unfinished jobs of the latest episode had waited at their last skips, in microseconds.
    waits: BTreeMap<Subject, i64>,
    /// The circumstances in which each claimed job was given up, after each number of faults. Their witness follows the job
    /// to its handler, so the later states of its recovery need no other. A job counts as given up once no worker can
    /// remember the fault, or after half an hour.
    abandoned: BTreeMap<(u32, usize), Subject>,
    /// The circumstances of each job that was handled but not acknowledged at its first skip.
    left: BTreeMap<u32, Subject>,
    /// The time of the last skip.
    last_skip: i64,
    repeated: BTreeSet<u32>,
    /// The number of [exempt](Summary::exempt) jobs before the latest episode.
    earlier_exemptions: usize,
    found: Vec<Suggestion>,
    /// The suggestions for the jobs that were unacknowledged at the end of the last ordinary episode.
    resting: Vec<Suggestion>,
}

/// Returns the fault that has most likely kept `job` from its acknowledgment.
fn fault_of(job: u32, summary: &Summary) -> Option<&InjectedFault> {
    let episode = summary.episode_of(job);
    let later = summary.faults.iter().find(|it| it.episode >= episode);
    let episode = later.or(summary.faults.last())?.episode;
    summary.faults_of(episode).last()
}

fn subject_of(job: u32, summary: &Summary) -> Subject {
    Subject::new(
        fault_of(job, summary),
        summary.progress.state_of(job),
        summary,
    )
}

impl Skips {
    /// Records a skip that begins at the time `now`.
    pub(super) fn note_skip(&mut self, summary: &Summary, now: i64) {
        self.last_skip = now;
        for job in summary.progress.unacknowledged_jobs() {
            self.left
                .entry(job)
                .or_insert_with(|| subject_of(job, summary));
        }
        // The jobs of a later episode have no part in a fault, unless they test its worker alone, or have outlasted a horizon.
        let fault = summary.faults.last();
        let is_own = fault.is_none()
            || !summary.own_faults().is_empty()
            || summary.has_stopped_workers()
            || summary.episode.horizon.is_some();
        let is_over = summary.ongoing(FaultKind::Outage).is_none();
        let is_delay = fault.is_some_and(|it| it.fault.is_delay());
        if summary.episode.unmet.is_none() || !is_own || !is_over || is_delay {
            return;
        }
        let end = fault.map_or(0, |it| it.until.unwrap_or(it.since));
        let waited = now - end.max(summary.episode.since);
        for (job, state) in summary.unfinished_jobs() {
            let mut subject = Subject::new(fault, state, summary);
            let key = (job, summary.faults.len());
            if let Some(first) = self.abandoned.get(&key) {
                subject = first.clone();
            } else if !subject.state.writes.is_empty()
                && (!subject.is_remembered || waited >= HOUR / 2)
            {
                self.abandoned.insert(key, subject.clone());
            }
            self.waits.insert(subject, waited);
        }
    }

    /// Records that `job` was handled again at the time `now`. `is_evidence` says whether that counts without a witness.
    pub(super) fn note_repetition(
        &mut self,
        job: u32,
        is_evidence: bool,
        summary: &Summary,
        now: i64,
    ) {
        if self.repeated.insert(job) && !is_evidence {
            self.found
                .push(self.about(job, Question::Repetition, summary, now));
        }
    }

    fn about(&self, job: u32, question: Question, summary: &Summary, now: i64) -> Suggestion {
        let episode = summary.episode_of(job);
        let fault = fault_of(job, summary);
        let subject = match self.left.get(&job) {
            Some(subject) if question == Question::Repetition => subject.clone(),
            _ => subject_of(job, summary),
        };
        let episodes = fault.map(|it| it.episode).into_iter().chain([episode]);
        let waited = (self.last_skip - summary.beginnings[episode]).max(0);
        Suggestion {
            question,
            kind: fault.map(|it| it.fault.kind()),
            subjects: vec![(subject, waited)],
            elapsed: now - summary.beginnings[episode],
            excerpt: Excerpt::of(summary, episodes, now),
            miss: None,
        }
    }

    pub(super) fn end_episode(&mut self, ending: &Ending, summary: &Summary, now: i64) {
        let waits = Vec::from_iter(std::mem::take(&mut self.waits));
        self.abandoned.clear();
        let exemptions = std::mem::replace(&mut self.earlier_exemptions, summary.exempt.len());
        let Ending::Settled { idle, .. } = ending else {
            return;
        };
        let has_recovered = exemptions == summary.exempt.len() && summary.episode.overdue.is_none();
        let kind = summary.last_kind();
        // The wait before a fault belongs to the row without one.
        let subjects = Vec::from_iter(waits.into_iter().filter(|(it, _)| it.kind == kind));
        if has_recovered && !subjects.is_empty() {
            let fault = summary.faults.last().map(|it| it.episode);
            let episodes = fault.into_iter().chain([summary.plans.len() - 1]);
            self.found.push(Suggestion {
                question: Question::Recovery,
                kind,
                subjects,
                elapsed: 0,
                excerpt: Excerpt::of(summary, episodes, now),
                miss: None,
            });
        }
        if summary.has_stopped_workers() {
            return;
        }
        // Workers without a timer take no job again, and the acknowledgment of a recent job may still come.
        let rests = |job: &u32| {
            let age = now - summary.beginnings[summary.episode_of(*job)];
            idle.is_some()
                && !self.repeated.contains(job)
                && (age >= SETTLING || summary.progress.has_met_fault(*job))
        };
        let jobs = summary.progress.unacknowledged_jobs().filter(rests);
        let resting = Vec::from_iter(jobs.map(|job| self.about(job, Question::Rest, summary, now)));
        self.resting = resting;
    }

    /// Returns the suggestions of the whole run.
    pub(super) fn into_suggestions(self) -> impl Iterator<Item = Suggestion> {
        self.found.into_iter().chain(self.resting)
    }
}
