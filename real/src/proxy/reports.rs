//! The events that programs report, and their calls to HTTP services.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_scenarios::report::{Report, events_of_report};
use rowlock_scenarios::script::PropertyEvent;

use super::Halt;
use super::execution::{Execution, Observation};

/// The reports of one process.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// The reports that the properties have not seen yet. A schedule can delay a process before an
    /// event, or crash it there, which is the same to them. `None` stands for a `GET` call, which
    /// is a step without an event.
    pub(crate) held: VecDeque<Option<Report>>,
    /// The events that the process has contributed to the run's outcome.
    pub(crate) effects: Vec<rowlock_oracle::Event>,
    /// The idempotency keys that the process was the first to use, each with a property that saw it.
    keys: BTreeSet<(usize, Arc<str>)>,
}

impl Execution<'_> {
    /// Passes up to `count` held reports of a process to the properties.
    pub(crate) fn release_reports(&mut self, process: usize, count: usize) -> Result<(), Halt> {
        let held = &mut self.members[process].reports.held;
        let released: Vec<Report> = held.drain(..count.min(held.len())).flatten().collect();
        for report in released {
            let (Report::Line(text) | Report::Call(text, _)) = &report;
            let effect = rowlock_oracle::Event {
                text: Arc::clone(text),
                is_call: matches!(report, Report::Call(..)),
                idempotency_key: report.key().cloned(),
            };
            let action = if effect.is_call {
                ClientAction::Call
            } else {
                ClientAction::Report
            };
            self.record_effect(process, &action(Arc::clone(text)));
            self.notify(|listener, run| listener.on_report(run, process, text));
            self.members[process].reports.effects.push(effect);
            let member = &self.members[process];
            let events = events_of_report(&member.events, &member.label, &report);
            let mut events = events.map_err(Halt::invalid)?;
            if let Some(key) = report.key() {
                let entry = |event: &PropertyEvent| (event.property, Arc::clone(key));
                let members = || self.members.iter();
                events.retain(|event| !members().any(|m| m.reports.keys.contains(&entry(event))));
                self.members[process]
                    .reports
                    .keys
                    .extend(events.iter().map(entry));
            }
            let emitted = events.into_iter().map(|e| Observation::Emitted(process, e));
            self.observations.extend(emitted);
        }
        Ok(())
    }
}
