//! The *outline* of a schedule says who takes each step, and has only the first word of each statement.
//! It suffices for a replay, in which the programs supply the SQL and the values.

use rowlock_model::Outcome;
use rowlock_model::redact::Secrets;
use rowlock_model::schedule::Statement;
use rowlock_testbed::programs::likeness::command_of;

use super::{NEEDS_PROGRAMS, condition};
use crate::run::ScheduleFile;

/// Returns whether `file` contains a secret. Its SQL and values are also examined on their own, since
/// the text of the file escapes some characters and breaks lines.
pub(crate) fn has_secret(file: &ScheduleFile, secrets: &Secrets) -> bool {
    let mut texts = vec![file.to_string()];
    texts.extend(file.setup.as_deref().map(str::to_owned));
    for event in &file.schedule.events {
        if let Some(statement) = &event.statement {
            texts.push(statement.text().to_string());
            texts.extend(statement.args.iter().map(ToString::to_string));
        }
        if let Some(Outcome::Done(result)) = &event.outcome {
            texts.extend(
                result
                    .rows
                    .iter()
                    .flat_map(|row| row.iter())
                    .map(ToString::to_string),
            );
        }
    }
    texts.iter().any(|text| !secrets.find(text).is_empty())
}

/// Returns the outline of `file`. A query plan or the place of a pause within a statement can quote a
/// value, and is kept only if it has no secret.
pub(crate) fn of(file: &ScheduleFile, secrets: &Secrets) -> ScheduleFile {
    let is_public = |text: &str| secrets.find(text).is_empty();
    let mut outline = ScheduleFile {
        detail: "".into(),
        check: None,
        setup: None,
        server_ids: Vec::new(),
        ..file.clone()
    };
    for name in [
        &mut outline.title,
        &mut outline.scenario,
        &mut outline.variant,
        &mut outline.property,
    ] {
        *name = secrets.mask(name).into();
    }
    for process in &mut outline.processes {
        process.connect = None;
    }
    outline
        .schedule
        .plans
        .retain(|plan| plan.sql().is_none_or(is_public));
    for event in &mut outline.schedule.events {
        let command = event.statement.as_ref().and_then(command_of);
        event.statement = command.map(|word| Statement::new(secrets.mask(word), Vec::new()));
        event.step.take_if(|name| !is_public(name));
        event.outcome.take_if(|outcome| !matches!(outcome, Outcome::Pauses(Some(point)) if is_public(&point.to_string())));
    }
    outline
        .conditions
        .retain(|(name, _)| name != NEEDS_PROGRAMS);
    outline.conditions.push(condition(
        NEEDS_PROGRAMS,
        "the file omits the SQL and the values, which may be secret",
    ));
    outline
}
