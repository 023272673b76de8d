//! Converts pinned schedules to frames, showing the outcomes that the scenario file expects.

use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Statement;
use rowlock_scenarios::pinned::{Expected, Pinned, PinnedAction, SessionRef, session_label};
use rowlock_scenarios::scenario::{Step, StepAction};

use crate::frame::{EventKind, Frame, OutcomeDetail, OutcomeText, Tone};

/// Returns the frames of a pinned schedule. Each event is followed by the waiters that it unblocks.
pub fn frames(pinned: &Pinned) -> Vec<Frame> {
    let mut frames = Vec::new();
    for event in &pinned.events {
        let mut frame = frame(pinned, event.action, event.selection.option);
        frame.outcome = match frame.kind {
            EventKind::Crash | EventKind::Notice | EventKind::Kill | EventKind::Advance(_) => None,
            _ => outcome_text(&event.expected.own_outcome),
        };
        frames.push(frame);
        for (session, step, expected) in &event.expected.resumed {
            frames.push(Frame {
                actor: session_label(&pinned.processes, *session),
                kind: EventKind::Resume,
                step: Some(step_at(pinned, session.process, *step).name.to_string()),
                statement: None,
                outcome: outcome_text(expected),
                stack: Vec::new(),
                is_hidden: false,
            });
        }
    }
    frames
}

fn step_at(pinned: &Pinned, process: usize, step: usize) -> &Step {
    &pinned.processes[process].steps()[step]
}

fn frame(pinned: &Pinned, action: PinnedAction, option: usize) -> Frame {
    let process = |process: usize| SessionRef {
        process,
        session: 0,
    };
    let (session, kind, step) = match action {
        PinnedAction::Step(p, s) | PinnedAction::Lose(p, s, _) => {
            let step = step_at(pinned, p, s);
            let session = SessionRef {
                process: p,
                session: step.session,
            };
            let kind = match action {
                PinnedAction::Lose(_, _, loss) => EventKind::Lose(loss),
                _ => EventKind::Step,
            };
            (session, kind, Some(step))
        }
        PinnedAction::Observe(observer) => {
            let observer = &pinned.observers[observer];
            return Frame {
                step: Some(format!("?{}", observer.name)),
                ..empty_frame(String::new(), EventKind::Observe)
            };
        }
        PinnedAction::Advance(by) => {
            let micros = i64::try_from(by.as_micros()).unwrap_or(i64::MAX);
            return empty_frame(String::new(), EventKind::Advance(micros));
        }
        PinnedAction::Crash(p) => (process(p), EventKind::Crash, None),
        PinnedAction::Notice(p) => (process(p), EventKind::Notice, None),
        PinnedAction::Kill(session) => (session, EventKind::Kill, None),
        PinnedAction::Deadlock(session) => (session, EventKind::Deadlock, None),
        PinnedAction::Expire(session) => (session, EventKind::Expire, None),
        PinnedAction::Resume(session) => (session, EventKind::Resume, None),
        PinnedAction::Continue(session) => (session, EventKind::Continue, None),
        PinnedAction::Route(session, backend) => (session, EventKind::Route(backend), None),
        PinnedAction::Late(session) => (session, EventKind::Late, None),
    };
    Frame {
        step: step.map(|step| step.name.to_string()),
        statement: step.and_then(|step| statement(step, option)),
        ..empty_frame(session_label(&pinned.processes, session), kind)
    }
}

fn empty_frame(actor: String, kind: EventKind) -> Frame {
    Frame {
        actor,
        kind,
        step: None,
        statement: None,
        outcome: None,
        stack: Vec::new(),
        is_hidden: false,
    }
}

/// Returns the statement that a step sends, with bindings as written in the file. An application
/// step is shown as its description in parentheses.
fn statement(step: &Step, option: usize) -> Option<Statement> {
    let (sql, batch) = match &step.action {
        StepAction::Sql(bound) => (bound.text.text.clone(), false),
        StepAction::Batch(text) => (text.text.clone(), true),
        StepAction::App(description) => (format!("({description})").into(), false),
        StepAction::Client(action) => return Some(action.to_statement()),
        StepAction::Choose(options) => {
            return Some(ClientAction::Choose(options[option].to_string().into()).to_statement());
        }
        StepAction::Sleep(_) | StepAction::Close => return None,
    };
    Some(Statement {
        batch,
        ..Statement::new(sql, Vec::new())
    })
}

fn outcome_text(expected: &Expected) -> Option<OutcomeText> {
    let (text, tone) = match expected {
        Expected::Any => return None,
        Expected::Lost => ("lost".to_owned(), Tone::Failed),
        Expected::Waits(None) => ("waits".to_owned(), Tone::Waits),
        Expected::Waits(Some(blockers)) => {
            (format!("waits for {}", blockers.join(", ")), Tone::Waits)
        }
        Expected::Pauses(_) => (expected.to_string(), Tone::Waits),
        Expected::Text(text) if expected.error_code().is_some() => (text.to_string(), Tone::Failed),
        Expected::Text(text) => (text.to_string(), Tone::Done),
    };
    let detail = match expected {
        Expected::Waits(Some(labels)) => {
            OutcomeDetail::BlockedBy(labels.iter().map(ToString::to_string).collect())
        }
        Expected::Pauses(_) => OutcomeDetail::Paused,
        _ => expected
            .error_code()
            .map_or(OutcomeDetail::None, OutcomeDetail::from_error_code),
    };
    Some(OutcomeText { text, tone, detail })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use rowlock_scenarios::{Scenario, Source};

    use super::*;
    use crate::timeline::Timeline;

    #[test]
    fn expected_outcomes_render_like_actual_outcomes() {
        let text = r#"
title = "t"
databases = ["postgres"]

[[pinned]]
name = "observed"
schedule = "A1 B1 A:crash +3s A:notice"
outcome = { "postgres" = ["1 affected", "waits (A)", "ok", "ok", "ok; B:B1 error 23505"] }

[[pinned.step]]
process = "A"
sql = '''INSERT INTO job VALUES (1)'''

[[pinned.step]]
process = "B"
sql = '''INSERT INTO job VALUES (1)'''
"#;
        let scenario = Scenario::parse(Source::new("t.toml", text)).unwrap();
        let frames = frames(&scenario.cases[0].pinned[0]);
        let drawn = format!("lanes:\n{}", Timeline::new(&frames, 90).render());
        expect![[r#"
            lanes:
                  A                                          B
               1  A1: INSERT INTO job VALUES (1)
                  → 1 affected
               2                                             B1: INSERT INTO job VALUES (1)
                                                             → waits for A
               3  ──── A crashes ─────────────────────────────────────────────────────────────────────
               4  ──── the clock advances by 3s ──────────────────────────────────────────────────────
               5  ──── the server detects that A disconnected ────────────────────────────────────────
               6                                             B1 resumes → error 23505
        "#]].assert_eq(&drawn);
    }
}
