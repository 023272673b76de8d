//! Parses and validates the keys that coordinate processes: `signal`, `wait_for`, `choose` and
//! `bounds.crash_only`.

use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::{Dialect, Value};

use super::process::{LABEL_HELP, is_label, unknown_name};
use super::reader::{Reader, Table};
use super::{Process, StepAction};
use crate::source::Text;

/// The value of `wait_for` that names no signal.
const NOTIFICATION: &str = "notification";

/// Parses the keys `signal`, `wait_for`, `poll` and `choose` of a step.
pub(super) fn action(
    table: &mut Table<'_>,
    database: Dialect,
    reader: &mut Reader,
) -> Option<StepAction> {
    let signal = table.text(reader, "signal");
    let wait_for = table.text(reader, "wait_for");
    let poll_span = table.key_span("poll");
    let poll = table.is_true(reader, "poll");
    let options = options(table, reader);
    let notification = wait_for.as_ref().filter(|name| &*name.text == NOTIFICATION);
    if let Some(name) = notification {
        if database != Dialect::Postgres {
            let message = format!("{database} has no notifications; only postgres does");
            reader.problem(name.span.clone(), message);
        }
        return Some(StepAction::Client(if poll {
            ClientAction::PollNotification
        } else {
            ClientAction::WaitForNotification
        }));
    }
    if poll {
        reader.problem(poll_span, "`poll` requires `wait_for = \"notification\"`");
    }
    let signal = signal.map(|name| ClientAction::Signal(signal_name(name, reader)));
    let wait_for = wait_for.map(|name| ClientAction::WaitForSignal(signal_name(name, reader)));
    let action = signal.or(wait_for).map(StepAction::Client);
    action.or(options.map(StepAction::Choose))
}

fn signal_name(name: Text, reader: &mut Reader) -> Arc<str> {
    if &*name.text == NOTIFICATION {
        let message = "`notification` cannot name a signal; send a notification with NOTIFY";
        reader.problem(name.span, message);
    } else if !is_label(&name.text) {
        let message = format!("`{}` is not a valid signal name: {LABEL_HELP}", name.text);
        reader.problem(name.span, message);
    }
    name.text
}

fn options(table: &mut Table<'_>, reader: &mut Reader) -> Option<Vec<Value>> {
    let span = table.key_span("choose");
    let options = table.constants(reader, "choose")?;
    // Schedules identify an option by its text.
    let texts: Vec<String> = options.iter().map(ToString::to_string).collect();
    if let Some(at) = (0..texts.len()).find(|at| texts[..*at].contains(&texts[*at])) {
        reader.problem(span, format!("`{}` is listed twice", texts[at]));
    } else if options.is_empty() {
        reader.problem(span, "`choose` requires at least one option");
    }
    Some(options)
}

/// Reports the waits that nothing in the case can end.
pub(super) fn check_waits(processes: &[Process], pooler: u8, reader: &mut Reader) {
    let steps = || processes.iter().flat_map(Process::steps);
    let sent = steps().filter_map(|step| match &step.action {
        StepAction::Client(ClientAction::Signal(name)) => Some(Arc::clone(name)),
        _ => None,
    });
    let sent: Vec<Arc<str>> = sent.collect();
    for step in steps() {
        let message = match &step.action {
            StepAction::Client(ClientAction::WaitForSignal(name)) if !sent.contains(name) => {
                let unknown = unknown_name("signal", name, &sent);
                format!("no step sends what this step waits for: {unknown}")
            }
            StepAction::Client(action) if action.uses_session() && pooler > 0 => {
                "a process cannot receive notifications through a pooler".to_owned()
            }
            _ => continue,
        };
        reader.problem(step.span.clone(), message);
    }
}

/// Checks that each item of `bounds.crash_only` is the name or the label of a process.
pub(super) fn crash_only(
    names: Vec<Text>,
    processes: &[Process],
    reader: &mut Reader,
) -> Vec<Arc<str>> {
    let known = processes.iter().flat_map(|p| [&p.group, &p.label]);
    let known: Vec<Arc<str>> = known.cloned().collect();
    // A variant without processes is not explored, but may inherit the bounds.
    for name in names.iter().filter(|_| !processes.is_empty()) {
        if !known.contains(&name.text) {
            let message = unknown_name("process", &name.text, &known);
            reader.problem(name.span.clone(), message);
        }
    }
    names.into_iter().map(|name| name.text).collect()
}
