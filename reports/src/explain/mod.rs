//! Explains a run in words: why it violates a property, and what each step does to the locks.
//!
//! Every sentence states only facts that are recorded in the run's steps and states. If the facts
//! match no known pattern, the explanation is shorter; it never guesses at the program's intent.

mod history;
mod locks;
mod sentence;

use rowlock_model::inspection::{DependencyKind, Trace};
use rowlock_model::schedule::{Loss, SessionId};

use crate::frame::{EventKind, Frame, OutcomeDetail, Tone};
use crate::html::{Finding, Run};
use crate::layout::duration;
use history::{Read, Write};
use sentence::{code, list, phrase, session};

pub(crate) use history::is_same_version;
pub use locks::describe_locks;
pub(crate) use locks::{is_routine, wait_cycle};
pub use sentence::{Phrase, Piece};

/// Returns up to three sentences that say how the run came to violate its property, or none if it
/// violates no property.
pub fn explain(run: &Run) -> Vec<Phrase> {
    let Some(finding) = &run.violation else {
        return Vec::new();
    };
    let no_trace = Trace::default();
    let trace = run.trace.as_ref().unwrap_or(&no_trace);
    let writes = history::writes(run, trace);
    let mut sentences = deadlock(run, trace)
        .or_else(|| stale_read(run, &writes))
        .unwrap_or_else(|| last_effects(run, trace, &writes));
    sentences.extend(dependency_cycle(trace));
    if let Some(faults) = faults(run) {
        sentences.truncate(2);
        sentences.push(faults);
    }
    if sentences.len() < 3
        && let Some(consequence) = consequence(finding)
    {
        sentences.push(consequence);
    } else if sentences.len() < 2 {
        let when = match run.steps.len() {
            0 => "before the first step".into(),
            last => phrase!["after ", Piece::Step(last)],
        };
        let property = code(&finding.property);
        sentences.push(phrase![
            "The property ",
            property,
            " is violated ",
            when,
            "."
        ]);
    }
    sentences
}

/// States what the query of a violated invariant returned, if the finding records its rows.
fn consequence(finding: &Finding) -> Option<Phrase> {
    let (count, rest) = finding.detail.split_once(' ')?;
    let has_rows =
        count.parse::<usize>().is_ok() && (rest.starts_with("row:") || rest.starts_with("rows:"));
    let query = phrase!["The query of the invariant ", code(&finding.property)];
    (finding.sql.is_some() && has_rows)
        .then(|| phrase![query, " then returned ", code(&finding.detail), "."])
}

/// Returns the events of a run with the numbers of their steps.
fn frames(run: &Run) -> impl DoubleEndedIterator<Item = (usize, &Frame)> {
    let steps = run.steps.iter().enumerate();
    steps.flat_map(|(at, step)| step.actions.iter().map(move |a| (at + 1, &a.frame)))
}

/// Returns the label of a session.
pub(crate) fn label(trace: &Trace, id: SessionId) -> Option<&str> {
    let found = trace.sessions.iter().find(|(session, _)| *session == id);
    found.map(|(_, label)| label.as_str())
}

/// Returns the label of the process that owns a session, such as `worker` for `worker/2`.
pub(crate) fn process(label: &str) -> &str {
    label.split('/').next().unwrap_or(label)
}

fn is_deadlock_victim(frame: &Frame) -> bool {
    let detail = frame.outcome.as_ref().map(|outcome| &outcome.detail);
    frame.kind == EventKind::Deadlock || detail == Some(&OutcomeDetail::Deadlock)
}

/// Explains a deadlock that is part of the violation or that ends the run.
fn deadlock(run: &Run, trace: &Trace) -> Option<Vec<Phrase>> {
    let (step, victim) = frames(run).rfind(|(_, frame)| is_deadlock_victim(frame))?;
    if step != run.steps.len() && !run.steps[step - 1].is_relevant {
        return None;
    }
    // InnoDB breaks a cycle in the step that closes it, so no state contains that last wait.
    let mut sentences = Vec::new();
    if let Some(state) = trace.states.get(step - 1) {
        let cycle = wait_cycle(&state.waits);
        let edges = match cycle.is_empty() {
            true => state.waits.iter().collect(),
            false => cycle.clone(),
        };
        if !edges.is_empty() {
            let waits = edges.iter().map(|e| locks::past_wait(trace, state, e));
            sentences.push(phrase![
                "Before ",
                Piece::Step(step),
                ", ",
                list(waits),
                "."
            ]);
        }
        if !cycle.is_empty() {
            sentences.push("These waits form a cycle, so none of them could end.".into());
        }
    }
    let (step, actor) = (Piece::Step(step), session(&victim.actor));
    let ending = match &victim.statement {
        Some(statement) if victim.kind == EventKind::Step => {
            let sql = code(&crate::shorten::shorten_statement(statement, 60));
            phrase![
                " sent ",
                sql,
                ", which closed a cycle of waits and was aborted."
            ]
        }
        _ => " was chosen as the deadlock victim.".into(),
    };
    sentences.push(phrase!["In ", step, ", ", actor, ending]);
    Some(sentences)
}

/// Explains a read whose table another process changed before the reader's next write.
fn stale_read(run: &Run, writes: &[Write<'_>]) -> Option<Vec<Phrase>> {
    let reads = history::reads(run);
    let is_relevant = |write: &Write<'_>| run.steps[write.step - 1].is_relevant;
    // Bulk changes would make the search quadratic, and their last rows describe them as well.
    let writes = &writes[writes.len().saturating_sub(200)..];
    let pairs = (writes.iter()).flat_map(|own| writes.iter().map(move |other| (own, other)));
    let (read, other, own) = pairs
        .filter(|(own, other)| !other.is_by(own.actor) && other.step < own.step)
        .filter_map(|(own, other)| {
            let is_basis = |read: &&Read<'_>| {
                own.is_by(read.actor) && read.step < own.step && read.reads(&other.table.name)
            };
            let read = reads.iter().rfind(is_basis)?;
            (read.step < other.commit_step).then_some((read, other, own))
        })
        .max_by_key(|(_, other, own)| (is_relevant(own), own.is_same_row(other), own.step))?;

    let (reader, table) = (session(read.actor), code(&other.table.name));
    let (when, result) = (Piece::Step(read.step), code(read.result));
    let (writer, change) = (session(other.actor), other.describe(None));
    let (written, committed) = (Piece::Step(other.step), Piece::Step(other.commit_step));
    let between = if other.step > read.step {
        phrase![", but in ", written, ", ", writer, " ", change]
    } else {
        let late = phrase![" and did not commit until ", committed];
        phrase![", but ", writer, " ", change, " in ", written, late]
    };
    let (actor, change) = (session(own.actor), own.describe(Some(other)));
    // The result belongs to the query: its rows can come from another table or from an aggregate.
    Some(vec![
        phrase![
            "In ",
            when,
            ", ",
            reader,
            " got ",
            result,
            " from a query that mentions ",
            table,
            between,
            "."
        ],
        phrase![
            "Then, in ",
            Piece::Step(own.step),
            ", ",
            actor,
            " ",
            change,
            "."
        ],
    ])
}

/// Describes the last two steps that matter, and the waits that remain at the end. Steps that are
/// part of the violation take precedence over other writes and errors.
fn last_effects(run: &Run, trace: &Trace, writes: &[Write<'_>]) -> Vec<Phrase> {
    let effect = |(step, frame): (usize, &Frame)| {
        if frame.actor.is_empty() {
            return None;
        }
        let is_relevant = run.steps[step - 1].is_relevant;
        let is_own = |write: &&Write<'_>| write.step == step && write.actor == frame.actor;
        let own: Vec<&Write<'_>> = writes.iter().filter(is_own).collect();
        let outcome = frame.outcome.as_ref().filter(|o| o.tone != Tone::Waits);
        let what = match (own.as_slice(), outcome) {
            ([write], _) => write.describe(None),
            ([write, ..], _) => phrase![write.describe(None), ", among other changes"],
            ([], Some(outcome)) if is_relevant || outcome.tone == Tone::Failed => {
                let ran = (frame.step.as_deref()).map(|name| phrase!["ran ", code(name), " and "]);
                phrase![ran.unwrap_or_default(), "got ", code(&outcome.text)]
            }
            ([], _) => return None,
        };
        let (when, actor) = (Piece::Step(step), session(&frame.actor));
        let wait = preceding_wait(run, step, frame).unwrap_or_default();
        let sentence = phrase!["In ", when, wait, ", ", actor, " ", what, "."];
        Some((is_relevant, step, sentence))
    };
    let stuck = trace.states.last().filter(|state| !state.waits.is_empty());
    let count = if stuck.is_some() { 1 } else { 2 };
    let mut effects: Vec<(bool, usize, Phrase)> = frames(run).filter_map(effect).collect();
    effects.sort_by_key(|effect| (effect.0, effect.1));
    effects.drain(..effects.len().saturating_sub(count));
    effects.sort_by_key(|effect| effect.1);
    let mut sentences: Vec<Phrase> = effects.into_iter().map(|effect| effect.2).collect();
    if let Some(state) = stuck {
        let waits = (state.waits.iter()).map(|edge| locks::past_wait(trace, state, edge));
        sentences.push(phrase!["At the end of the run, ", list(waits), "."]);
    }
    sentences
}

/// Returns a clause that names the sessions for which a resumed statement last waited.
fn preceding_wait(run: &Run, step: usize, frame: &Frame) -> Option<Phrase> {
    let (_, earlier) = frames(run).rfind(|(at, f)| *at < step && f.actor == frame.actor)?;
    let OutcomeDetail::BlockedBy(blockers) = &earlier.outcome.as_ref()?.detail else {
        return None;
    };
    let blockers = list(blockers.iter().map(|label| session(label)));
    (frame.kind == EventKind::Resume).then(|| phrase![", after waiting for ", blockers])
}

/// States why the transactions of a dependency cycle have no serial order.
fn dependency_cycle(trace: &Trace) -> Option<Phrase> {
    let edges = trace.cycle.iter().map(|edge| {
        let (from, to, object) = (session(&edge.from), session(&edge.to), code(&edge.object));
        match edge.kind {
            DependencyKind::WriteWrite => phrase![to, " overwrote ", from, "’s write to ", object],
            DependencyKind::WriteRead => phrase![to, " saw ", from, "’s write to ", object],
            DependencyKind::ReadWrite => phrase![from, " missed ", to, "’s write to ", object],
        }
    });
    (!trace.cycle.is_empty()).then(|| phrase!["No serial order exists, because ", list(edges), "."])
}

/// Lists the injected faults and the clock advances.
fn faults(run: &Run) -> Option<Phrase> {
    let fault = |(step, frame): (usize, &Frame)| {
        let actor = session(&frame.actor);
        let what = match frame.kind {
            EventKind::Crash => phrase![actor, " crashed"],
            EventKind::Kill => phrase!["the server terminated the session of ", actor],
            EventKind::Cancel => phrase!["a task of ", actor, " was canceled"],
            EventKind::Expire => phrase!["a timeout expired for ", actor],
            EventKind::Lose(Loss::ReplyLost) => {
                phrase![actor, " lost the reply to a statement that took effect"]
            }
            EventKind::Lose(_) => phrase![actor, " lost its connection"],
            EventKind::Advance(micros) if micros > 0 => {
                phrase!["the clock advanced by ", duration(micros).as_str()]
            }
            _ => return None,
        };
        Some(phrase![what, " in ", Piece::Step(step)])
    };
    let faults: Vec<Phrase> = frames(run).filter_map(fault).collect();
    (!faults.is_empty()).then(|| phrase!["In this run, ", list(faults), "."])
}

#[cfg(test)]
mod tests;
