//! What an exploration never put to the test, though its file asks for it: steps that never run or
//! always fail, events that never happen. A property says little about a program that never got
//! that far, so `holds` is told together with it.

use std::cell::RefCell;
use std::rc::Rc;

use rowlock_engine::database::Response;
use rowlock_explorer::{CommittedState, Monitor, MonitorResult, Observation, ObservationKind};
use rowlock_model::{DbError, ErrorClass, Guarantee};
use rowlock_scenarios::Case;
use rowlock_scenarios::actor::EVENT_NOTE;
use rowlock_scenarios::scenario::{Body, Process, Property, Step, StepAction, Test, When};
use rowlock_scenarios::script::PropertyEvent;
use rowlock_scenarios::sql_text::statements;

/// What was seen of each step and each event, over all interleavings.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    /// One for each group of like processes.
    groups: Vec<Group>,
    /// For each process of the case, its place in `groups`.
    group_of: Vec<usize>,
    /// For each property, whether its event happened; true if it has none.
    event_occurred: Vec<bool>,
    /// Nothing is left to be seen.
    complete: bool,
}

#[derive(Debug)]
struct Group {
    /// A process of the group; they differ in their label only.
    process: Process,
    /// As many as it has steps.
    steps: Vec<StepCoverage>,
    /// The step that a deadlock was first seen to end.
    deadlock: Option<usize>,
}

/// What became of a step.
#[derive(Clone, Debug, Default)]
enum StepCoverage {
    #[default]
    NeverRun,
    /// Sent, and never answered but with errors; the first one, if it was answered.
    NeverSucceeded(Option<DbError>),
    Succeeded,
}

impl Coverage {
    /// Nothing was seen yet of `case`.
    pub(crate) fn new(case: &Case) -> Coverage {
        let is_query = |property: &Property| matches!(property.test, Test::Sql(_));
        let mut record = Coverage {
            event_occurred: case.properties.iter().map(is_query).collect(),
            ..Coverage::default()
        };
        for process in &case.processes {
            let known = (record.groups.iter()).position(|g| g.process.group == process.group);
            record.group_of.push(known.unwrap_or(record.groups.len()));
            if known.is_none() {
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
                response: Some(answer),
                ..
            } if answer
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
                response: answer,
                ..
            } => {
                let group = self.group_of[usize::from(process.0)];
                let group = &mut self.groups[group];
                let steps = group.process.steps();
                if let Some(at) = steps.iter().position(|s| *s.name == *step)
                    && group.steps[at].record(answer)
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

    /// What is worth saying beside a verdict that no property is violated, one sentence each.
    /// `asked` are guarantees that the file does not ask for.
    pub(crate) fn notes(&self, case: &Case, asked: &[Guarantee], source: &str) -> Vec<String> {
        let mut notes: Vec<String> = (self.groups.iter())
            .flat_map(|group| group.notes(case, source))
            .collect();
        notes.extend(self.unexercised_event_notes(case));
        notes.extend(sleeping_poll_note(case, asked));
        notes.extend(no_property_note(case).filter(|_| asked.is_empty()));
        notes
    }

    /// Properties that allow an event which never happens.
    fn unexercised_event_notes(&self, case: &Case) -> Vec<String> {
        let is_actor = |process: &Process| matches!(process.body, Body::Actor { .. });
        if case.processes.iter().any(is_actor) {
            return Vec::new();
        }
        let properties = case.properties.iter().zip(&self.event_occurred);
        let idle = properties.filter(|(property, happened)| match &property.test {
            // An event that must not happen at all is fine if it never does.
            Test::Event(event) => {
                !**happened && property.when != When::Sometimes && event.at_most != Some(0)
            }
            Test::Sql(_) => false,
        });
        idle.map(|(property, _)| {
            format!(
                "`{}` was never put to the test: its event never happened",
                property.name
            )
        })
        .collect()
    }
}

/// What helps against a verdict of `vacuous` for which the steps themselves give no reason.
pub(crate) fn vacuous_hint(case: &Case, reason: &str) -> Option<String> {
    let is_endless = |process: &&Process| match &process.body {
        Body::Steps(program) => program.repeat && program.until.is_none() && program.rounds == 0,
        Body::Actor { .. } => false,
    };
    if reason.starts_with("no run came to its end") {
        let process = case.processes.iter().find(is_endless)?;
        return Some(format!(
            "`{}` repeats for ever; give it an `until`, or `bounds = {{ rounds = 2 }}`",
            process.group
        ));
    }
    (reason == "nothing contended").then(|| {
        "no two processes ever met at a row or a lock; if that is how it should be, say \
         `contention = \"none\"`"
            .to_owned()
    })
}

/// `can finish` takes a run that sleeps when the clock may not move any more for one that would finish.
fn sleeping_poll_note(case: &Case, asked: &[Guarantee]) -> Option<String> {
    let sleeps = |step: &Step| matches!(step.action, StepAction::Sleep(_));
    let polls = |process: &&Process| match &process.body {
        Body::Steps(program) => program.repeat && program.steps.iter().any(sleeps),
        Body::Actor { .. } => false,
    };
    let process = case.processes.iter().find(polls)?;
    let mut wanted = case.guarantees.iter().chain(asked);
    wanted.any(|wanted| *wanted == Guarantee::CanFinish).then(|| {
        format!(
            "`can finish` cannot tell whether `{}` goes round for ever, because it sleeps; ask again without the sleep",
            process.group
        )
    })
}

fn no_property_note(case: &Case) -> Option<String> {
    let is_actor = |process: &Process| matches!(process.body, Body::Actor { .. });
    let asks = !case.properties.is_empty()
        || !case.guarantees.is_empty()
        || case.processes.iter().any(is_actor);
    (!asks).then(|| {
        "there is no property: this says only that nobody is stuck; write an [[always]] or [[at_end]], \
         or ask with `guarantees`"
            .to_owned()
    })
}

impl StepCoverage {
    /// Only statements are watched.
    fn initial(step: &Step) -> StepCoverage {
        match step.action {
            StepAction::Sql(_) | StepAction::Batch(_) => StepCoverage::NeverRun,
            StepAction::Sleep(_) | StepAction::App(_) | StepAction::Close => {
                StepCoverage::Succeeded
            }
        }
    }

    /// Takes note of an answer, or of a wait; says whether that is the first time that it worked.
    fn record(&mut self, answer: Option<&Response>) -> bool {
        match (&*self, answer.map(Response::error)) {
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
        // What comes after a step that nobody gets past needs no note of its own.
        let mut reachable = true;
        let mut asleep = false;
        let mut skipped: Vec<(&str, Vec<&str>)> = Vec::new();
        for (step, coverage) in self.process.steps().iter().zip(&self.steps) {
            match (&step.action, coverage) {
                (StepAction::Sleep(_), _) if case.bounds.clock == 0 => {
                    notes.push(format!(
                        "`{name}` never wakes up from `{}`: the time stands still; `bounds = {{ clock = 1 }}` \
                         lets it move once",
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
    /// A deadlock that ends the process, while no property minds.
    fn unhandled_deadlock_note(&self) -> Option<String> {
        let step = &self.process.steps()[self.deadlock?];
        let handled = step.continue_on_error || step.retry.contains(&ErrorClass::Deadlock);
        (!handled).then(|| {
            format!(
                "a deadlock can end `{}` at `{}`; `--guarantee 'no deadlock'` shows how",
                self.process.group, step.name
            )
        })
    }
}

/// The functions that tell the time, as the databases name them.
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

/// A search that depends on the time, in an exploration in which none passes: no lease ever runs out.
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
        "`{}` of `{}` asks for the time, which stands still; `bounds = {{ clock = 1 }}` lets it move once",
        step.name, process.group
    ))
}

/// Transactions that are left open, one sentence each.
pub(crate) fn open_transaction_notes(case: &Case) -> Vec<String> {
    let mut notes: Vec<String> = (case.processes.iter())
        .filter_map(|process| uncommitted_note(process, case))
        .collect();
    // Processes of one group say the same.
    notes.dedup();
    notes
}

/// A transaction that its process begins and leaves open.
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
    let has = |wanted: &[&str]| words.iter().any(|word| wanted.contains(&word.as_str()));
    let open = has(&["BEGIN", "START"]) && !has(&["COMMIT", "END", "ROLLBACK", "ABORT", "CLOSE"]);
    open.then(|| {
        format!(
            "`{}` begins a transaction and never commits it: nobody else sees what it writes",
            process.group
        )
    })
}

/// Fills a [`Record`]; no property, and no part of the explored state.
pub(crate) struct CoverageMonitor(pub(crate) Rc<RefCell<Coverage>>);

impl Monitor for CoverageMonitor {
    type State = ();

    fn name(&self) -> &str {
        "what was put to the test"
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

    /// It is asked for every event, and that is all it needs: in which order events come does not
    /// matter to it, so none has to be tried in every order for its sake.
    fn ignores(&self, observation: &Observation<'_>) -> bool {
        self.0.borrow_mut().record(observation);
        true
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}
