//! Derives the cause of a violation that a real server has shown.

use std::sync::Arc;

use rowlock_engine::trace::{
    ScanPredicate, ScanVisibility, TraceEvent, TracedScan, is_same_version,
};
use rowlock_model::cause::Fact;
use rowlock_model::extended::with_parsed_sql;
use rowlock_model::observed::{Access, Observed, ObservedInput, RowChange};
use rowlock_model::verdict::Violation;
use rowlock_model::{Row, Value};
use rowlock_oracle::Differences;

use super::cause::{self, Accesses, Evidence, PropertyInput, Server};
use super::story;
use super::tables::Tables;
use crate::state::history::History;

/// Explains a violation that occurred on a real server, from the reads and writes in `observed`. It
/// fills in the cause, the statements to blame and the relevant events. The violation must already
/// have a trace that lists the labels of its sessions; without a trace, it only gets the story of its job.
pub fn explain_observed(violation: &mut Violation, observed: &Observed) {
    let spelled_out = with_parsed_sql(&violation.schedule.events);
    let recorded = std::mem::replace(&mut violation.schedule.events, spelled_out);
    explain(violation, observed);
    violation.schedule.events = recorded;
}

fn explain(violation: &mut Violation, observed: &Observed) {
    story::add_observed(violation, observed);
    let known_cause = story::cause(violation);
    let (Some(trace), events) = (&mut violation.trace, &violation.schedule.events) else {
        return;
    };
    let mut history = History::default();
    for (step, event) in events.iter().enumerate() {
        let session = trace
            .sessions
            .iter()
            .find(|(_, label)| **label == *event.actor);
        let own = observed.accesses.iter().filter(|(at, _)| *at == step);
        let traced = own.filter_map(|(_, access)| Some((session?.0, trace_event(access))));
        history.append(&Vec::from_iter(traced), 0);
    }
    let alone = observed.alone.iter();
    let alone = alone.map(|(step, changes)| (*step, changes.iter().map(write).collect()));
    let alone = alone.collect();
    let tables = Tables::numbered(&observed.tables);
    // The times are used only to explain clock advances, which a run on a real server does not
    // have.
    let times = vec![0; events.len() + 1];
    let server = Server::Observed(observed.dialect, &alone);
    let log = Accesses::new(events, history.state(), &tables, &times, server);
    let input = match &observed.property_input {
        ObservedInput::Tables(names) => PropertyInput::Outcome(Differences {
            tables: names.iter().map(Arc::clone).collect(),
            ..Differences::default()
        }),
        ObservedInput::Steps(steps) => PropertyInput::Steps(steps.clone()),
        ObservedInput::Failure => PropertyInput::Failure,
        ObservedInput::Waits => PropertyInput::Waits,
        ObservedInput::Other => PropertyInput::Other,
    };
    let evidence = Evidence {
        is_judged: violation.finding.is_some(),
        failed: observed.failed.clone(),
        window_start: observed.window_start.clone(),
        stacks: violation.stacks.clone(),
        is_of_workers: violation.story.is_some(),
        cause: known_cause,
    };
    let mut found = cause::derive(&input, evidence, trace, &log, None);
    // On a real server, only the locks on rows and tables are observed. A wait for any other lock
    // could be due to a gap lock or a lock upgrade, so the kind of bug is left open.
    let is_unknown = |fact: &Fact| trace.wait(fact).is_some_and(|wait| wait.obstacle.is_none());
    if found.cause.facts.iter().any(is_unknown) {
        found.cause.pattern = None;
    }
    trace.cause = found.cause;
    violation.relevant_events = found.steps.into_iter().collect();
    violation.blame = found.blame;
    violation.place_blame(observed.dialect);
    story::mark_steps(violation);
}

fn write(change: &RowChange) -> TraceEvent {
    let RowChange { table, old, new } = change.clone();
    TraceEvent::Write { table, old, new }
}

fn trace_event(access: &Access) -> TraceEvent {
    match access {
        Access::Read {
            table,
            versions,
            commit,
        } => {
            let description = format!("{versions:?}");
            let versions = versions.clone();
            let evaluate = move |row: &Row| {
                let at = versions.iter().position(|v| is_same_version(v, row))?;
                Some(vec![Value::Int(at as i64)])
            };
            TraceEvent::Scan(TracedScan {
                table: *table,
                predicate: ScanPredicate::new(&description, evaluate),
                visibility: ScanVisibility::UpTo(*commit),
                skips_locked: false,
                found_row: true,
                rechecked: Vec::new(),
            })
        }
        Access::Write(change) => write(change),
        Access::Commit(number) => TraceEvent::Committed(*number),
        Access::Rollback => TraceEvent::RolledBack,
    }
}
