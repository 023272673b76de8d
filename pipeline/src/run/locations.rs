//! The places in a scenario file that a counterexample refers to.

use rowlock_scenarios::scenario::{Step, StepAction, Test};
use rowlock_scenarios::source::Text;
use rowlock_scenarios::source::source_frame;

use super::Case;
use super::suite::SelectedCase;
use crate::{Event, Violation};

/// For each event of a counterexample that ran a step of the scenario file, records the line of
/// that step's SQL as the event's call stack. Reports can then point to it like a program's source
/// line.
pub(super) fn add_step_lines(selected: &SelectedCase<'_>, violation: &mut Violation) {
    let source = &selected.scenario.source;
    for (at, event) in violation.schedule.events.iter().enumerate() {
        let frame = step_of(selected.case, event).and_then(|step| {
            let (path, text, line) = match &step.origin {
                Some((file, line)) => (file.path.to_string(), &file.text, *line),
                None => {
                    let line = source.position(start(sql_of(step)?)).line;
                    (selected.named.file.clone(), &source.text, line)
                }
            };
            source_frame(path, text, u32::try_from(line).ok()?, None)
        });
        violation
            .stacks
            .extend(frame.map(|frame| (at, vec![frame])));
    }
}

/// Returns the line of the violated property, if it is in the file.
pub(super) fn property_line(selected: &SelectedCase<'_>, violation: &Violation) -> Option<usize> {
    let mut properties = selected.case.properties.iter();
    let property = properties.find(|property| violation.property.is_stated_as(&property.name))?;
    let offset = match &property.test {
        Test::Sql(sql) => start(sql),
        _ => property.span.start,
    };
    Some(selected.scenario.source.position(offset).line)
}

/// Returns the offset in the file of the first word of `sql`.
fn start(sql: &Text) -> usize {
    let indentation = sql.text.len() - sql.text.trim_start().len();
    sql.locate(indentation..sql.text.len()).start
}

/// Returns the step that an event ran.
fn step_of<'a>(case: &'a Case, event: &Event) -> Option<&'a Step> {
    // The label of a process's second session is that of the process, a slash and a number.
    let label = event.actor.split('/').next()?;
    let process = case.processes.iter().find(|p| *p.label == *label)?;
    let name = event.step.as_deref()?;
    process.steps().iter().find(|s| *s.name == *name)
}

fn sql_of(step: &Step) -> Option<&Text> {
    match &step.action {
        StepAction::Sql(bound) => Some(&bound.text),
        StepAction::Batch(text) => Some(text),
        _ => None,
    }
}
