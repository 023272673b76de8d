//! The notes that are specific to scenario files: events that never occur, missing properties, and
//! hints that name keys of the file. The explorer itself reports on steps and sleeps.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use rowlock_explorer::{CommittedState, Monitor, MonitorResult, Observation, ObservationKind};
use rowlock_model::Guarantee;
use rowlock_model::http::Response;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::note::{Note, Setting};
use rowlock_model::plan::PlanChoice;
use rowlock_model::program::Reported;
use rowlock_scenarios::Case;
use rowlock_scenarios::actor::{EVENT_NOTE, FIRST_ROW_NOTE};
use rowlock_scenarios::report::{Report, events_of_report};
use rowlock_scenarios::scenario::{Body, Process};
use rowlock_scenarios::script::PropertyEvent;

/// The coverage of events, accumulated over all interleavings.
#[derive(Debug)]
pub(crate) struct Coverage {
    /// For each property, whether its event occurred.
    event_occurred: Vec<bool>,
    /// The distinct events of the programs.
    pub(super) reported: BTreeSet<Reported>,
    /// The group of each process.
    groups: Vec<String>,
    processes: Vec<Process>,
    /// The steps that returned several rows of which only the first was used. The key is the
    /// process group and the step, and the value is a column that was read.
    first_rows: BTreeMap<(String, String), String>,
    /// Whether an alternative query plan is in use. The notes describe only the default plans.
    is_paused: bool,
}

impl Coverage {
    /// Creates an empty coverage record for `case`.
    pub(crate) fn new(case: &Case) -> Coverage {
        Coverage {
            event_occurred: vec![false; case.properties.len()],
            reported: BTreeSet::new(),
            groups: case.processes.iter().map(|p| p.group.to_string()).collect(),
            processes: case.processes.clone(),
            first_rows: BTreeMap::new(),
            is_paused: false,
        }
    }

    fn record(&mut self, observation: &Observation<'_>) {
        if let ObservationKind::Emitted { name, values } = observation.kind
            && let (Some(report), Some(id)) =
                (Report::from_emitted(name, values), observation.process)
        {
            let Process { label, events, .. } = &self.processes[usize::from(id.0)];
            for event in events_of_report(events, label, &report).unwrap_or_default() {
                self.event_occurred[event.property] |= !event.ends;
            }
            self.reported.insert(match report {
                Report::Line(line) => Reported::Line(line),
                Report::Call(call, _) => Reported::Call(call),
            });
        }
        if let ObservationKind::Emitted { name, values } = observation.kind
            && name == EVENT_NOTE
            && let Some(event) = PropertyEvent::from_values(values).filter(|event| !event.ends)
            && let Some(occurred) = self.event_occurred.get_mut(event.property)
        {
            *occurred = true;
        }
        if let ObservationKind::Emitted { name, values } = observation.kind
            && let (Response::STEP, Some(process)) = (name, observation.process)
        {
            let Process { label, events, .. } = &self.processes[usize::from(process.0)];
            for event in events.iter().filter(|event| !event.ends) {
                let emitted = event.eval_for_response(label, values);
                self.event_occurred[event.property] |= matches!(emitted, Ok(Some(_)));
            }
        }
        if let ObservationKind::Emitted { name, values } = observation.kind
            && let (FIRST_ROW_NOTE, [step, column], Some(process)) =
                (name, values, observation.process)
        {
            let key = (
                self.groups[usize::from(process.0)].clone(),
                step.to_string(),
            );
            self.first_rows.entry(key).or_insert(column.to_string());
        }
    }

    /// Returns a warning for each step of which only the first of several rows was used. It applies
    /// to every verdict, because the scenario may not describe the intended program.
    pub(crate) fn first_row_notes(&self) -> impl Iterator<Item = String> {
        self.first_rows.iter().map(|((process, step), column)| {
            format!(
                "`{process}` uses only the first of several rows of `{step}`; use \
                 `:{step}.{column}[]` or `for_each` for all rows, or set `first = true`"
            )
        })
    }

    /// Returns the reason for a `vacuous` verdict if a property was never tested, because its event
    /// did not occur in any run. See [`Case::unexercised_property`].
    pub(crate) fn unexercised_property(&self, case: &Case) -> Option<VacuousReason> {
        case.unexercised_property(|at| self.event_occurred[at])
    }
}

/// Returns the notes, one sentence each, to print next to a verdict without a violation.
/// `requested` lists the guarantees requested in addition to those in the file.
pub(crate) fn notes(case: &Case, requested: &[Guarantee]) -> Vec<Note> {
    let no_property = no_property_note(case).filter(|_| requested.is_empty());
    let notes = no_property.into_iter().chain(case.autocommit_note());
    notes.map(Note::coverage).collect()
}

/// Returns a hint for a `vacuous` verdict that step coverage does not explain.
pub(crate) fn vacuous_hint(case: &Case, reason: &VacuousReason) -> Option<Note> {
    let is_endless = |process: &&Process| match &process.body {
        Body::Steps(program) => program.repeat && program.until.is_none() && program.rounds == 0,
        Body::Actor { .. } | Body::External(_) => false,
    };
    if *reason == VacuousReason::NoEnd {
        let process = case.processes.iter().find(is_endless)?;
        return Some(Note::hint(format!(
            "`{}` repeats forever; add an `until` condition or set `bounds = {{ rounds = 2 }}`",
            process.group
        )));
    }
    (*reason == VacuousReason::NoContention).then(|| {
        Note::hint("no two processes ever conflicted on a row or a lock; ")
            .setting(Setting::NoContention, "")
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
