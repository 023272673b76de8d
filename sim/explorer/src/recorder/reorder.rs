//! Finds the statement that decides a violation, by trying other orders.
//!
//! The reads and writes of a run do not show which result a process acted on, and a run may end
//! before the write that a read should have seen. The session that completed the violation is
//! therefore *held back* at each of its statements, from the last to the first: the statement is
//! postponed until the other processes involved cannot continue. The first statement for which this
//! avoids the violation is the one that ran too early.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::limits;
use rowlock_engine::trace::{TraceEvent, is_same_version};
use rowlock_model::schedule::{Choice, Event, SessionId};
use rowlock_model::verdict::Limits;
use rowlock_model::{Outcome, Property, Row};

use super::cause::{is_report, is_same_sender};
use super::tables::join_updates;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::runtime::response_outcome;
use crate::state::choices::{is_fault, is_work};
use crate::state::global::{GlobalMark, GlobalState, PathAbort};

/// The maximum number of statements that are postponed, one at a time, to find the one that causes
/// a violation.
const MAX_TRIES: usize = 32;

/// The maximum number of steps of a run in which a statement is postponed. A limit is needed
/// because a process can poll forever.
const MAX_STEPS: usize = 500;

/// A write of another session that a statement sees when it is postponed until after that session's
/// work.
pub(super) struct SeenWrite {
    pub(super) actor: Arc<str>,
    pub(super) table: u32,
    pub(super) old: Option<Row>,
    pub(super) new: Option<Row>,
}

/// The result of postponing the statements of a violating run, one at a time, until the other
/// processes have run. It lists the steps whose result changed, each with the writes of other
/// sessions that it then saw.
#[derive(Default)]
pub(super) struct Reordering {
    /// The steps that got another result when they were postponed, but for which the violation
    /// still occurred. Their stale results are not the cause.
    pub(super) harmless: Vec<(usize, Vec<SeenWrite>)>,
    /// The step that got another result when it was postponed, and for which the violation then did
    /// not occur. Its stale result is the cause.
    pub(super) decisive: Option<(usize, Vec<SeenWrite>)>,
}

/// A run that has just been replayed, and that violates `property`.
pub(super) struct Rerun<'a> {
    pub(super) global: &'a mut GlobalState,
    pub(super) checks: &'a mut PropertyChecker,
    pub(super) property: &'a Property,
    pub(super) events: &'a [Event],
    /// The state before each event.
    pub(super) marks: &'a [GlobalMark],
}

impl Rerun<'_> {
    /// Finds the statement that ran too early, by trying other orders. `effects` are the steps that
    /// the violated property examined. Each statement of the session that took the last of them is
    /// postponed, from the last to the first, until the violation no longer occurs. The steps in
    /// `local` use no table, and are skipped.
    ///
    /// This leaves the explorer in an arbitrary state, so the caller must restore it.
    pub(super) fn reorder(&mut self, effects: &BTreeSet<usize>, local: &[usize]) -> Reordering {
        let events = self.events;
        let mut found = Reordering::default();
        let Some(&last) = effects.last() else {
            return found;
        };
        let earlier = effects.range(..last).map(|step| &events[*step]);
        // If one process has reported all the events, its threads may have raced with each other.
        let is_one_process = earlier
            .clone()
            .all(|event| event.actor == events[last].actor && is_report(event));
        let others = earlier.filter(|event| is_one_process || event.actor != events[last].actor);
        let others = BTreeSet::from_iter(others.filter_map(|e| self.global.process_of(e.choice)));
        if others.is_empty() {
            return found;
        }
        // A limit that is reached here must not discard the trace.
        let _scope = limits::enforce(&Limits::default());
        // The new order has no faults or clock advances after the point at which it leaves the run.
        // Only the steps after the last of those can therefore be postponed.
        let is_disturbed = |event: &Event| {
            is_fault(event.choice)
                || matches!(event.choice, Choice::Advance(1..) | Choice::Expire(_))
        };
        let first = events.iter().rposition(is_disturbed).map_or(0, |at| at + 1);
        let sends = |step: &usize| {
            let event = &events[*step];
            is_same_sender(event, &events[last])
                && event.statement.is_some()
                && event.action().is_none()
                && !local.contains(step)
        };
        for step in (first..=last).rev().filter(sends).take(MAX_TRIES) {
            let mut seen = None;
            let is_avoided = match self.hold_back(step, &others, &mut seen) {
                Ok(Some(())) => true,
                Err(PathAbort::Violation { property, .. }) if property == *self.property => false,
                // A program may well fail if the row that it expects is gone.
                Err(PathAbort::Violation {
                    property: Property::Failed,
                    ..
                }) => true,
                Ok(None) | Err(_) => break,
            };
            let seen = seen.map(|seen| (step, seen));
            if is_avoided {
                found.decisive = seen;
                break;
            }
            found.harmless.extend(seen);
        }
        found
    }

    /// Returns to the state before `step`, and lets the processes in `others` run for as long as
    /// they can. It then executes the step, and runs all processes to their end.
    ///
    /// Returns `Some` if they finish without a violation, `None` if they do not finish, and an
    /// error for a violation. If the step gets another result than in the original run, `seen` is
    /// set to the new writes that it has read.
    fn hold_back(
        &mut self,
        step: usize,
        others: &BTreeSet<usize>,
        seen: &mut Option<Vec<SeenWrite>>,
    ) -> Result<Option<()>, PathAbort> {
        let Event {
            choice: held,
            outcome,
            ..
        } = &self.events[step];
        self.global.undo_to(self.marks[step]);
        let mut writes = Vec::new();
        let mut is_held = true;
        for _ in 0..MAX_STEPS {
            let mut enabled = Vec::new();
            self.global.work_choices(&mut enabled);
            enabled.retain(|choice| is_work(*choice) && !matches!(choice, Choice::Expire(_)));
            let is_other = |choice: &&Choice| {
                let process = self.global.process_of(**choice);
                *choice != held && process.is_some_and(|process| others.contains(&process))
            };
            let next = if is_held {
                enabled
                    .iter()
                    .find(is_other)
                    .or(enabled.iter().find(|c| *c == held))
                    .copied()
            } else {
                enabled.first().copied().or_else(|| self.pass_time())
            };
            let Some(choice) = next else {
                // The runs of workers that keep polling end at the bound on their wake-ups.
                let is_finished = !is_held
                    && (self.checks.check_terminal(self.global)? == TerminalKind::Finished
                        || self.global.config.has_lasting_workers);
                return Ok(is_finished.then_some(()));
            };
            let committed = self.global.db.committed_version();
            let applied = self.global.apply(choice);
            if is_held && choice == *held {
                is_held = false;
                let result = self.global.effects.response.as_ref().map(response_outcome);
                if matches!((outcome, &result), (Some(Outcome::Done(a)), Some(Outcome::Done(b))) if a != b)
                {
                    writes.retain(|write| is_read(write, &self.global.traces));
                    *seen = Some(std::mem::take(&mut writes));
                }
            } else if is_held {
                writes.extend(self.last_writes());
            }
            applied?;
            self.checks.check_after_step(self.global, Some(committed))?;
        }
        Ok(None)
    }

    /// Returns the choice that wakes or starts a process when none can run.
    fn pass_time(&mut self) -> Option<Choice> {
        let mut enabled = Vec::new();
        if !self.global.is_complete() {
            self.global.choices(&mut enabled);
        }
        let mut enabled = enabled.into_iter();
        enabled.find(|choice| is_work(*choice) || matches!(choice, Choice::Advance(_)))
    }

    fn last_writes(&self) -> Vec<SeenWrite> {
        let write = |(session, event)| match event {
            TraceEvent::Write { table, old, new } => Some(SeenWrite {
                actor: self
                    .global
                    .session_name(self.global.connection_index(session)),
                table,
                old,
                new,
            }),
            _ => None,
        };
        let events = join_updates(&self.global.traces).into_iter();
        events.filter_map(write).collect()
    }
}

/// Returns whether a write affects the statement whose accesses are `events`: the statement read
/// the new version of the row, or the write changes what one of its scans finds.
fn is_read(write: &SeenWrite, events: &[(SessionId, TraceEvent)]) -> bool {
    events.iter().any(|(_, event)| match event {
        TraceEvent::Read { row, .. } => write
            .new
            .as_ref()
            .is_some_and(|new| is_same_version(new, row)),
        TraceEvent::Scan(scan) if scan.table == write.table => {
            let result = |row: &Option<Row>| scan.predicate.evaluate(row.as_ref()?);
            result(&write.old) != result(&write.new)
        }
        _ => false,
    })
}
