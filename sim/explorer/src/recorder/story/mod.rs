//! Derives the [story](JobStory) of a job from a run of workers.
//!
//! * `log` replays the whole run, and keeps a small record of each step instead of the server's state.
//!   `recorded` builds the same log from an episode on a real database, which cannot be replayed.
//! * `run` indexes that log by statement, transaction and row. `statements` tells the statements apart, and
//!   `values` converts rows and conditions into the types of a story. `lookups` recognizes the statements that
//!   are given the keys of their rows.
//! * `subject` finds the rows that the story follows.
//! * `entries`, `searches` and `workers` derive the three parts.
//! * `takeover` has the only rule that names a cause. Do not add another: such rules have not carried over to
//!   new bugs, whereas the recorded facts do.
//!
//! The reason why a statement has left out a row comes from `ScanPredicate::explain`, so only a
//! story from a simulator has such reasons. The story also decides which rows belong to which job
//! when `cause` looks for a race. The tests in `pipeline/tests/workers` verify the story of every
//! violation that they find.

mod entries;
mod log;
mod lookups;
mod recorded;
mod run;
mod searches;
mod statements;
mod subject;
mod takeover;
mod values;
mod workers;

use std::collections::BTreeMap;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::{interrupt, limits};
use rowlock_model::Property;
use rowlock_model::call_stack::CallStack;
use rowlock_model::cause::{Cause, Change, ChangeKind, Fact, Pattern};
use rowlock_model::client_action::ClientAction;
use rowlock_model::fault::{NO_JOB_IS_LOST, ONLY_A_FAULT_REPEATS};
use rowlock_model::observed::{Observed, ObservedInput};
use rowlock_model::schedule::{Choice, Event};
use rowlock_model::story::{Datum, Entry, Fate, Fault, Happening, JobStory};
use rowlock_model::verdict::Violation;
use rowlock_testbed::{RecordedRun, Topic};

use self::log::Log;
pub(crate) use self::log::Steps;
use self::run::Run;
use self::subject::Narrator;
pub(crate) use self::subject::Subject;
use super::stacks::RoutineLocator;
use crate::explorer::ActiveExploration;
use crate::property::check::PropertyKind;

/// A story, with the call stacks that the replay of its run has found.
pub(crate) struct Told {
    pub(crate) story: JobStory,
    /// The call stack of each step that has one.
    stacks: BTreeMap<usize, CallStack>,
}

impl ActiveExploration {
    /// Derives the story of a job from any run of workers, whether it has passed or failed. `steps` begin in the
    /// current state, which is restored afterward. The programs are run once more to find their source lines.
    ///
    /// `faults` has the faults of the run that last for some time, such as pauses, with the server's times.
    /// Those cannot be seen in the steps. Returns `None` if the steps cannot be repeated. It also does so for an end
    /// condition of programs that got no job and have all exited, unless one has taken a row over from another.
    pub(crate) fn job_story(
        &mut self,
        steps: Steps<'_>,
        faults: &[Entry],
        subject: &Subject,
    ) -> Option<Told> {
        let (mut log, mut requests) =
            interrupt::suspended(|| Log::replay(&mut self.global, steps))?;
        log.faults.extend_from_slice(faults);
        log.remember_secrets();
        let mut subject = subject.clone();
        let is_end_of_programs = subject.fate == Fate::Lost && !log.has_jobs_or_running_workers();
        if subject.fate == Fate::Lost {
            // Running the programs through all later polls would take the budget of the remaining rows.
            let last = log.last_news(subject.scheduled_steps);
            requests.origins.retain(|(step, ..)| *step <= last);
        }
        if is_end_of_programs {
            subject.fate = Fate::Other;
        }
        log.stacks = interrupt::suspended(|| self.stacks_of(&requests));
        // The derivation runs statements in states in which they have never run, so the limits apply to it.
        let _grace = limits::grace_period(&self.limits);
        let global = &mut self.global;
        let copy_before =
            &mut |step| interrupt::suspended(|| log::server_before(global, steps, step));
        let story = derive(&log, &subject, self.routine_locator.as_ref(), copy_before);
        let stacks = log.stacks;
        (!is_end_of_programs || story.takeover.is_some()).then_some(Told { story, stacks })
    }

    /// Adds the story and the call stacks to a counterexample of workers. `steps` is its whole run, which
    /// may go on after its schedule, and `faults` is as in [`job_story`](Self::job_story).
    pub(crate) fn add_story(
        &mut self,
        violation: &mut Violation,
        steps: Steps<'_>,
        faults: &[Entry],
    ) {
        let mut properties = self.checks.properties.iter();
        let query = properties.find(|query| violation.property.is_stated_as(&query.name));
        let query = query.map(|query| (&*query.sql, query.kind == PropertyKind::AtEnd));
        let subject = subject_of(violation, query);
        if let Some(mut told) = self.job_story(steps, faults, &subject) {
            told.stacks
                .retain(|step, _| *step < subject.scheduled_steps);
            violation.stacks = told.stacks;
            violation.story = Some(Box::new(told.story));
        }
    }

    /// Adds the story to a counterexample of a search, if its programs are workers. Programs that exit count
    /// as workers only if one has taken a row over from another.
    pub(super) fn add_story_of_search(&mut self, violation: &mut Violation) {
        let config = &self.global.config;
        let is_of_workers = config.has_lasting_workers;
        let schedule = violation.schedule.clone();
        let mut choices = schedule.events.iter().map(|event| event.choice);
        let may_have_takeover =
            config.has_programs && choices.any(|choice| matches!(choice, Choice::Advance(1..)));
        if config.is_live
            || !matches!(violation.property, Property::Stated(_))
            || !(is_of_workers || may_have_takeover)
        {
            return;
        }
        self.add_story(violation, Steps::Schedule(&schedule), &[]);
        let is_unwanted = |story: &mut Box<JobStory>| !is_of_workers && story.takeover.is_none();
        violation.story.take_if(is_unwanted);
    }

    /// Marks the steps that concern a repeated job, in a counterexample that has neither a story nor a known cause. It
    /// does so only if each process that has reported the event has written the job's rows.
    pub(super) fn mark_repeated_job(&mut self, violation: &mut Violation) {
        let events = &violation.schedule.events;
        let is_report = |at: &usize| events[*at].action().is_some_and(ClientAction::is_effect);
        let counted = Vec::from_iter(violation.relevant_events.iter().copied().filter(is_report));
        let is_unexplained = violation
            .trace
            .as_ref()
            .is_some_and(|it| it.cause.pattern.is_none());
        if violation.story.is_some() || !is_unexplained || fate(events, &counted) != Fate::Repeated
        {
            return;
        }
        let steps = Steps::Schedule(&violation.schedule);
        let Some((log, _)) = interrupt::suspended(|| Log::replay(&mut self.global, steps)) else {
            return;
        };
        let subject = Subject {
            fate: Fate::Repeated,
            counted,
            ..Subject::default()
        };
        let run = Run::new(&log);
        let (entries, _) = Narrator::new(&run, &subject, None).entries();
        let has_written = |at: &usize| {
            let mut own = entries
                .iter()
                .filter(|it| it.worker == log.steps[*at].process());
            own.any(|entry| matches!(entry.what, Happening::Write { .. }))
        };
        if subject.counted.iter().all(has_written) {
            mark(&mut violation.relevant_events, events, &entries);
        }
    }
}

/// Adds the story to a violation of the contract of a job queue that a search on a real server has found.
pub(super) fn add_observed(violation: &mut Violation, observed: &Observed) {
    let fate = if violation.property.is_stated_as(NO_JOB_IS_LOST) {
        Fate::Lost
    } else if violation.property.is_stated_as(ONLY_A_FAULT_REPEATS) {
        Fate::Repeated
    } else {
        return;
    };
    let counted = match &observed.property_input {
        ObservedInput::Steps(steps) => steps.clone(),
        _ => Vec::new(),
    };
    let subject = Subject {
        fate,
        counted,
        ..Subject::default()
    };
    let log = Log::observed(violation, observed);
    violation.story = Some(Box::new(derive(&log, &subject, None, &mut |_| None)));
    if telling(violation).is_none() {
        violation.story = None;
    }
}

/// Derives the story of a job from an episode on a real database. It has no reasons for the results of statements and no
/// expired lease, since only a simulator can supply those. Returns `None` for a violation that its steps explain better.
pub fn tell_recorded(run: &RecordedRun<'_>, topic: Topic<'_>) -> Option<JobStory> {
    let subject = match &topic {
        Topic::Violation(violation, query) => Subject {
            query_result: query.map(|it| it.result.clone()),
            ..subject_of(violation, query.map(|it| (&*it.sql, it.is_end_condition)))
        },
        Topic::Job(shown) => Subject::shown(shown, run.events.len()),
    };
    let mut log = Log::recorded(run);
    log.remember_secrets();
    let located = match subject.fate {
        Fate::Lost => log.last_news(subject.scheduled_steps) + 1,
        _ => usize::MAX,
    };
    log.stacks = (run.stacks)(located.min(run.events.len()));
    let story = derive(&log, &subject, None, &mut |_| None);
    let Topic::Violation(violation, _) = topic else {
        return Some(story);
    };
    log.stacks.retain(|step, _| *step < subject.scheduled_steps);
    violation.stacks = log.stacks;
    violation.story = Some(Box::new(story));
    mark_steps(violation);
    violation.story.take().map(|story| *story)
}

/// Returns the subject of the story of a violation. If its property is a query, `query` has the text, and whether
/// the property is an end condition.
fn subject_of(violation: &Violation, query: Option<(&str, bool)>) -> Subject {
    let events = &violation.schedule.events;
    let mut counted = violation.relevant_events.clone();
    let fate = match query {
        Some((_, true)) => Fate::Lost,
        Some((_, false)) => Fate::Other,
        None if matches!(violation.property, Property::Stated(_)) => fate(events, &counted),
        None => {
            counted.extend(events.len().checked_sub(1));
            Fate::Other
        }
    };
    Subject {
        fate,
        counted,
        query: query.map(|(sql, _)| sql.to_owned()),
        scheduled_steps: events.len(),
        ..Subject::default()
    }
}

/// Returns the story of a violation, if it is to replace the list of steps. A deadlock or the failure of a process is
/// explained better by its steps, and so is an event that concerns no known row.
pub(super) fn telling(violation: &Violation) -> Option<&JobStory> {
    let story = violation.story.as_deref()?;
    let is_about_job = matches!(violation.property, Property::Stated(_) | Property::Stalled);
    let is_event = |entry: &Entry| matches!(entry.what, Happening::Event { .. });
    let needs_rows = story.fate == Fate::Other
        || (story.fate == Fate::Repeated && !story.entries.iter().any(is_event));
    (is_about_job && !(needs_rows && story.rows.is_empty())).then_some(story)
}

/// Returns what the steps that a monitor has `counted` toward its violation say about the job.
fn fate(events: &[Event], counted: &[usize]) -> Fate {
    let texts = counted
        .iter()
        .filter_map(|at| events[*at].action()?.effect_text());
    let is_added = |at: &usize| subject::added_job(&events[*at]).is_some();
    match &Vec::from_iter(texts)[..] {
        [] if counted.iter().all(is_added) => Fate::Lost,
        [earlier @ .., last] if earlier.contains(last) => Fate::Repeated,
        _ => Fate::Other,
    }
}

/// `copy_before` returns a copy of the server, without sessions, from just before a step.
fn derive(
    log: &Log,
    subject: &Subject,
    locator: Option<&RoutineLocator>,
    copy_before: &mut dyn FnMut(usize) -> Option<BoxedEngine>,
) -> JobStory {
    let run = Run::new(log);
    let narrator = Narrator::new(&run, subject, locator);
    let (entries, earlier_faults) = narrator.entries();
    let is_lost = subject.fate == Fate::Lost;
    let takeover = (!is_lost).then(|| narrator.takeover(&entries, copy_before));
    JobStory {
        job: narrator.job,
        fate: subject.fate,
        is_simulated: log.server.is_some(),
        is_complete: log.is_complete,
        end: narrator.moment(log.steps.len().saturating_sub(1)),
        rows: narrator.rows(),
        takeover: takeover.flatten(),
        entries,
        earlier_faults,
        searches: if is_lost {
            narrator.searches()
        } else {
            Vec::new()
        },
        workers: narrator.workers(),
        rows_of_other_jobs: narrator.rows_of_other_jobs(),
    }
}

/// Returns the cause of a violation with a story, or `None` if it is to be derived from the reads and writes,
/// as that of a race is. The cause is empty if the story must speak for itself.
pub(super) fn cause(violation: &Violation) -> Option<Cause> {
    let story = telling(violation)?;
    if let Some(fact) = expiry(story, &violation.schedule.events) {
        return Some(Cause {
            pattern: Some(Pattern::ExpiredLease),
            facts: vec![fact],
            ..Cause::default()
        });
    }
    // After a crash or a lost connection, a read that has missed a write is rarely the bug.
    let is_failure = |entry: &Entry| match entry.what {
        Happening::Fault(Fault::Pause | Fault::SlowReply | Fault::SlowStatement) => false,
        Happening::Fault(_) => entry.at.micros >= 0,
        _ => false,
    };
    (story.fate == Fate::Lost || story.entries.iter().any(is_failure)).then(Cause::default)
}

/// Returns the takeover of a story as a fact, from which the advice on leases is derived.
fn expiry(story: &JobStory, events: &[Event]) -> Option<Fact> {
    let takeover = story.takeover.as_ref()?;
    let claim = takeover.claim.at.step;
    let taken = takeover.taker.at.step;
    let mut between = events.get(claim..taken)?.iter();
    let advance = between.rposition(|event| matches!(event.choice, Choice::Advance(1..)))?;
    let row = &story.rows[takeover.row];
    let key = row.key.iter().filter_map(|cell| match &cell.value {
        Datum::Literal(text) => Some((cell.column.clone(), text.trim_matches('\'').to_owned())),
        Datum::Micros(_) => None,
    });
    let is_inserted = row.initial.is_none()
        && row
            .versions
            .get(1)
            .is_none_or(|second| second.since.step >= taken);
    Some(Fact::Expired {
        claim: Change {
            step: claim,
            kind: if is_inserted {
                ChangeKind::Insert
            } else {
                ChangeKind::Update
            },
            table: row.table.clone(),
            key: key.collect(),
        },
        advance: claim + advance,
        takeover: taken,
    })
}

/// Adds the steps of its story to those on which a violation depends, and removes the story unless it is
/// [`telling`].
pub(super) fn mark_steps(violation: &mut Violation) {
    let Some(story) = &violation.story else {
        return;
    };
    mark(
        &mut violation.relevant_events,
        &violation.schedule.events,
        &story.entries,
    );
    if telling(violation).is_none() {
        violation.story = None;
    }
}

/// Adds the steps of `entries` that are among `events` to `relevant`.
fn mark(relevant: &mut Vec<usize>, events: &[Event], entries: &[Entry]) {
    let steps = entries.iter().map(|entry| entry.at.step).filter(|at| {
        let event = events.get(*at);
        event.is_some_and(|event| !matches!(event.choice, Choice::Advance(_)))
    });
    relevant.extend(steps.flat_map(|at| [super::start_of(events, at), at]));
    relevant.sort_unstable();
    relevant.dedup();
}
