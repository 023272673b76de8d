//! Tracks the parts of a scenario that an exploration never exercised: steps that never run or
//! always fail, and events that never occur. A property proves little if the relevant code never
//! ran, so these findings are reported as notes next to a `holds` verdict.

use std::cell::RefCell;
use std::rc::Rc;

use rowlock_engine::database::Response;
use rowlock_explorer::{
    CommittedState, Monitor, MonitorResult, NO_CONTENTION, NO_END, Observation, ObservationKind,
};
use rowlock_model::plan::PlanChoice;
use rowlock_model::sql_text::statements;
use rowlock_model::{DbError, ErrorClass, Guarantee};
use rowlock_scenarios::Case;
use rowlock_scenarios::actor::EVENT_NOTE;
use rowlock_scenarios::scenario::{Body, Process, Property, Step, StepAction, Test, When};
use rowlock_scenarios::script::PropertyEvent;

/// The coverage of steps and events, accumulated over all interleavings.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    /// Whether an alternative query plan is in use. The notes describe only the default plans.
    is_paused: bool,
    /// One entry per group of identical processes.
    groups: Vec<Group>,
    /// The index into `groups` for each process of the case.
    group_of: Vec<usize>,
    /// For each property, whether its event occurred. True for properties without an event.
    event_occurred: Vec<bool>,
    /// Whether every step has succeeded and every event has occurred.
    complete: bool,
}

#[derive(Debug)]
struct Group {
    /// A representative process. The members of a group differ only in their labels.
    process: Process,
    /// The coverage of each step of the process.
    steps: Vec<StepCoverage>,
    /// The first step observed to fail with a deadlock.
    deadlock: Option<usize>,
}

/// The best outcome observed for a step.
#[derive(Clone, Debug, Default)]
enum StepCoverage {
    #[default]
    NeverRun,
    /// The step was sent but never succeeded. Holds its first error, if it returned at all.
    NeverSucceeded(Option<DbError>),
    Succeeded,
}

impl Coverage {
    /// Creates an empty coverage record for `case`.
    pub(crate) fn new(case: &Case) -> Coverage {
        let is_query = |property: &Property| matches!(property.test, Test::Sql(_));
        let mut record = Coverage {
            event_occurred: case.properties.iter().map(is_query).collect(),
            ..Coverage::default()
        };
        for process in &case.processes {
            let position = (record.groups.iter()).position(|g| g.process.group == process.group);
            record
                .group_of
                .push(position.unwrap_or(record.groups.len()));
            if position.is_none() {
                record.groups.push(Group {
                    process: process.clone(),
                    steps: process.steps().iter().map(StepCoverage::initial).collect(),
                    deadlock: None,
                });
            }
        }
        record
    }

    fn record(&mut self, observation: &Observation<'_>) {
        let Some(process) = observation.process else {
            return;
        };
        match observation.kind {
            ObservationKind::Statement {
                step: Some(step),
                response: Some(response),
                ..
            } if response
                .error()
                .is_some_and(|e| e.class == ErrorClass::Deadlock) =>
            {
                let group = self.group_of[usize::from(process.0)];
                let group = &mut self.groups[group];
                let steps = group.process.steps();
                let victim = steps.iter().position(|s| *s.name == *step);
                group.deadlock = group.deadlock.or(victim);
            }
            _ if self.complete => {}
            ObservationKind::Statement {
                step: Some(step),
                response,
                ..
            } => {
                let group = self.group_of[usize::from(process.0)];
                let group = &mut self.groups[group];
                let steps = group.process.steps();
                if let Some(at) = steps.iter().position(|s| *s.name == *step)
                    && group.steps[at].record(response)
                {
                    self.complete = self.is_fully_covered();
                }
            }
            ObservationKind::Emitted { name, values } if name == EVENT_NOTE => {
                let event = PropertyEvent::from_values(values).filter(|event| !event.ends);
                let happened = event.and_then(|event| self.event_occurred.get_mut(event.property));
                if let Some(happened) = happened.filter(|happened| !**happened) {
                    *happened = true;
                    self.complete = self.is_fully_covered();
                }
            }
            _ => {}
        }
    }
}

impl Coverage {
    fn is_fully_covered(&self) -> bool {
        let mut steps = self.groups.iter().flat_map(|group| &group.steps);
        steps.all(|coverage| matches!(coverage, StepCoverage::Succeeded))
            && self.event_occurred.iter().all(|h| *h)
    }

    /// Returns the notes, one sentence each, to print next to a verdict without a violation.
    /// `requested` lists the guarantees requested in addition to those in the file.
    pub(crate) fn notes(&self, case: &Case, requested: &[Guarantee], source: &str) -> Vec<String> {
        let mut notes: Vec<String> = (self.groups.iter())
            .flat_map(|group| group.notes(case, source))
            .collect();
        notes.extend(self.unexercised_event_notes(case));
        notes.extend(sleeping_poll_note(case, requested));
        notes.extend(no_property_note(case).filter(|_| requested.is_empty()));
        notes
    }

    /// Returns a note for each property that permits an event that never occurred.
    fn unexercised_event_notes(&self, case: &Case) -> Vec<String> {
        let is_actor = |process: &Process| matches!(process.body, Body::Actor { .. });
        if case.processes.iter().any(is_actor) {
            return Vec::new();
        }
        let properties = case.properties.iter().zip(&self.event_occurred);
        let idle = properties.filter(|(property, happened)| match &property.test {
            // A forbidden event is expected never to occur.
            Test::Event(event) => {
                !**happened && property.when != When::Sometimes && event.at_most != Some(0)
            }
            Test::Sql(_) => false,
        });
        idle.map(|(property, _)| {
            format!(
                "`{}` was never exercised: its event never occurred",
                property.name
            )
        })
        .collect()
    }
}

/// Returns a hint for a `vacuous` verdict that step coverage does not explain.
pub(crate) fn vacuous_hint(case: &Case, reason: &str) -> Option<String> {
    let is_endless = |process: &&Process| match &process.body {
        Body::Steps(program) => program.repeat && program.until.is_none() && program.rounds == 0,
        Body::Actor { .. } => false,
    };
    if reason.starts_with(NO_END) {
        let process = case.processes.iter().find(is_endless)?;
        return Some(format!(
            "`{}` repeats forever; add an `until` condition or set `bounds = {{ rounds = 2 }}`",
            process.group
        ));
    }
    (reason == NO_CONTENTION).then(|| {
        "no two processes ever conflicted on a row or a lock; if this is intended, set \
         `contention = \"none\"`"
            .to_owned()
    })
}

/// Returns a note if `can finish` is checked on a polling loop that sleeps. The check assumes that
/// a process still asleep when the clock budget is exhausted would finish.
fn sleeping_poll_note(case: &Case, requested: &[Guarantee]) -> Option<String> {
    let sleeps = |step: &Step| matches!(step.action, StepAction::Sleep(_));
    let polls = |process: &&Process| match &process.body {
        Body::Steps(program) => program.repeat && program.steps.iter().any(sleeps),
        Body::Actor { .. } => false,
    };
    let process = case.processes.iter().find(polls)?;
    let mut guarantees = case.guarantees.iter().chain(requested);
    guarantees
        .any(|guarantee| *guarantee == Guarantee::CanFinish)
        .then(|| {
            format!(
                "`can finish` cannot determine whether `{}` loops forever, because it sleeps; \
             check again without the sleep",
                process.group
            )
        })
}

fn no_property_note(case: &Case) -> Option<String> {
    let is_actor = |process: &Process| matches!(process.body, Body::Actor { .. });
    let has_checks = !case.properties.is_empty()
        || !case.guarantees.is_empty()
        || case.processes.iter().any(is_actor);
    (!has_checks).then(|| {
        "no property is defined, so this only shows that no process gets stuck; add a \
         [[never]] or [[at_end]] property, or set `guarantees`"
            .to_owned()
    })
}

impl StepCoverage {
    /// Returns the initial coverage of a step. Only SQL statements are tracked; other steps count
    /// as covered.
    fn initial(step: &Step) -> StepCoverage {
        match step.action {
            StepAction::Sql(_) | StepAction::Batch(_) => StepCoverage::NeverRun,
            StepAction::Sleep(_) | StepAction::App(_) | StepAction::Close => {
                StepCoverage::Succeeded
            }
        }
    }

    /// Records a response, or a lock wait if there is none. Returns whether this is the step's
    /// first success.
    fn record(&mut self, response: Option<&Response>) -> bool {
        match (&*self, response.map(Response::error)) {
            (StepCoverage::Succeeded, _) => false,
            (_, Some(None)) => {
                *self = StepCoverage::Succeeded;
                true
            }
            (StepCoverage::NeverRun | StepCoverage::NeverSucceeded(None), error) => {
                *self = StepCoverage::NeverSucceeded(error.flatten().cloned());
                false
            }
            (StepCoverage::NeverSucceeded(Some(_)), _) => false,
        }
    }
}

impl Group {
    fn notes(&self, case: &Case, source: &str) -> Vec<String> {
        let name = &self.process.group;
        let mut notes = Vec::new();
        // Steps after one that no process gets past need no note of their own.
        let mut reachable = true;
        let mut asleep = false;
        let mut skipped: Vec<(&str, Vec<&str>)> = Vec::new();
        for (step, coverage) in self.process.steps().iter().zip(&self.steps) {
            match (&step.action, coverage) {
                (StepAction::Sleep(_), _) if case.bounds.clock == 0 => {
                    notes.push(format!(
                        "`{name}` never wakes up from `{}` because the clock never \
                         advances; set `bounds = {{ clock = 1 }}` to allow one advance",
                        step.name
                    ));
                    (reachable, asleep) = (false, true);
                }
                (_, StepCoverage::NeverRun) => {
                    let when = step.when.as_ref().map(|when| &source[when.span.clone()]);
                    let when = when.unwrap_or_default();
                    match skipped.last_mut().filter(|(last, _)| *last == when) {
                        Some((_, steps)) => steps.push(&step.name),
                        None => skipped.push((when, vec![&step.name])),
                    }
                }
                (_, StepCoverage::NeverSucceeded(Some(error))) => {
                    notes.push(format!(
                        "`{}` of `{name}` never succeeds: {error}",
                        step.name
                    ));
                    reachable = step.continue_on_error;
                }
                _ => {}
            }
            if !reachable {
                break;
            }
        }
        notes.extend(skipped.into_iter().map(|(when, steps)| {
            let steps = steps.iter().map(|step| format!("`{step}`"));
            let steps = steps.collect::<Vec<_>>().join(", ");
            match when {
                "" => format!("{steps} of `{name}` never runs"),
                _ => format!("{steps} of `{name}` never runs: {when} is never true"),
            }
        }));
        notes.extend(self.unhandled_deadlock_note());
        notes.extend(uncommitted_note(&self.process, case));
        if !asleep {
            notes.extend(frozen_clock_note(&self.process, case));
        }
        notes
    }
}

impl Group {
    /// Returns a note if a deadlock can terminate the process without violating any property.
    fn unhandled_deadlock_note(&self) -> Option<String> {
        let step = &self.process.steps()[self.deadlock?];
        let handled = step.continue_on_error || step.retry.contains(&ErrorClass::Deadlock);
        (!handled).then(|| {
            format!(
                "a deadlock can abort `{}` at `{}`; use `--guarantee 'no deadlock'` to see \
                 a counterexample",
                self.process.group, step.name
            )
        })
    }
}

/// The SQL functions that read the clock, across all dialects.
const CLOCK_FUNCTIONS: [&str; 10] = [
    "now(",
    "current_timestamp",
    "clock_timestamp(",
    "statement_timestamp(",
    "localtimestamp",
    "unix_timestamp(",
    "utc_timestamp",
    "sysdate(",
    "datetime(",
    "unixepoch(",
];

/// Returns a note if a `WHERE` clause reads the clock but the clock never advances, so that no
/// lease can expire.
fn frozen_clock_note(process: &Process, case: &Case) -> Option<String> {
    if case.bounds.clock > 0 {
        return None;
    }
    let by_time = |step: &&Step| {
        let StepAction::Sql(bound) = &step.action else {
            return false;
        };
        let sql = bound.text.text.to_lowercase();
        let condition = sql.find("where").map_or("", |at| &sql[at..]);
        condition.contains(":now")
            || CLOCK_FUNCTIONS
                .iter()
                .any(|clock| condition.contains(clock))
    };
    let step = process.steps().iter().find(by_time)?;
    Some(format!(
        "`{}` of `{}` reads the clock, but the clock never advances; set `bounds = {{ clock \
         = 1 }}` to allow one advance",
        step.name, process.group
    ))
}

/// Returns one note per process group that leaves a transaction open.
pub(crate) fn open_transaction_notes(case: &Case) -> Vec<String> {
    let mut notes: Vec<String> = (case.processes.iter())
        .filter_map(|process| uncommitted_note(process, case))
        .collect();
    // Processes in the same group produce identical notes.
    notes.dedup();
    notes
}

/// Returns a note if the process begins a transaction and never ends it.
fn uncommitted_note(process: &Process, case: &Case) -> Option<String> {
    let first_words = |step: &Step| -> Vec<String> {
        let text = match &step.action {
            StepAction::Sql(bound) => &bound.text.text,
            StepAction::Batch(text) => &text.text,
            StepAction::Close => return vec!["CLOSE".to_owned()],
            StepAction::Sleep(_) | StepAction::App(_) => return Vec::new(),
        };
        let words = statements(text, case.database).into_iter().map(|range| {
            let word = text[range].split(|c: char| !c.is_alphanumeric()).next();
            word.unwrap_or_default().to_uppercase()
        });
        words.collect()
    };
    let words: Vec<String> = process.steps().iter().flat_map(first_words).collect();
    let has = |keywords: &[&str]| words.iter().any(|word| keywords.contains(&word.as_str()));
    let open = has(&["BEGIN", "START"]) && !has(&["COMMIT", "END", "ROLLBACK", "ABORT", "CLOSE"]);
    open.then(|| {
        format!(
            "`{}` begins a transaction but never commits it, so no other session sees its \
             writes",
            process.group
        )
    })
}

/// A monitor that fills in a [`Coverage`] record. It checks no property and adds nothing to the
/// explored state.
pub(crate) struct CoverageMonitor(pub(crate) Rc<RefCell<Coverage>>);

impl Monitor for CoverageMonitor {
    type State = ();

    fn name(&self) -> &str {
        "coverage"
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        _: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        MonitorResult::Ok
    }

    /// Records the observation and reports it as ignored. The explorer calls this for every
    /// observation, and coverage does not depend on their order, so this monitor does not restrict
    /// partial-order reduction.
    fn ignores(&self, observation: &Observation<'_>) -> bool {
        let mut coverage = self.0.borrow_mut();
        if !coverage.is_paused {
            coverage.record(observation);
        }
        true
    }

    fn on_plans(&self, plans: &[PlanChoice]) {
        self.0.borrow_mut().is_paused = !plans.is_empty();
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}
