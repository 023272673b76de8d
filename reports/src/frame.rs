//! What reports draw of one event, whatever it comes from: a schedule that the explorer found, one
//! that was read from a file, or a replay on a server.

use rowlock_model::Outcome;
use rowlock_model::schedule::{Choice, Event, Loss, Statement};

use crate::shorten::one_line;

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The label of the session or process; empty for the clock.
    pub actor: String,
    /// What kind of event it is.
    pub kind: EventKind,
    /// The name of the step, if it has one.
    pub step: Option<String>,
    /// What was sent.
    pub statement: Option<Statement>,
    /// What became of it.
    pub outcome: Option<OutcomeText>,
}

/// The kinds of events, as choices name them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A process goes on.
    Step,
    /// A session goes on whose lock was granted.
    Resume,
    /// A statement goes on that paused before a row lock.
    Continue,
    /// A pooler gives a transaction this server connection, from 0.
    Route(u8),
    /// A session is the victim of a deadlock.
    Deadlock,
    /// A timer of the server fires.
    Expire,
    /// A statement runs after its client was told of a loss.
    Late,
    /// A task is cancelled.
    Cancel,
    /// A process dies.
    Crash,
    /// The server notices that a client is gone.
    Notice,
    /// The server ends a session.
    Kill,
    /// A connection is lost over a statement.
    Lose(Loss),
    /// The clocks move by so many microseconds.
    Advance(i64),
    /// A query is run outside the sessions.
    Observe,
}

/// An outcome in words, and how it is meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutcomeText {
    /// The words: `1 affected`, `waits for worker-1`.
    pub text: String,
    /// How it is meant.
    pub tone: Tone,
}

/// How an outcome is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// Done.
    Done,
    /// Refused, or lost.
    Failed,
    /// Blocked.
    Waits,
}

impl OutcomeText {
    /// The outcome as files write it, with the server's message and the blockers.
    pub fn from_outcome(outcome: &Outcome) -> OutcomeText {
        let (text, tone) = match outcome {
            Outcome::Done(_) => (one_line(&outcome.to_string()), Tone::Done),
            Outcome::Failed(error) if error.message.is_empty() => {
                (outcome.to_string(), Tone::Failed)
            }
            Outcome::Failed(error) => (
                one_line(&format!("{outcome}: {}", error.message)),
                Tone::Failed,
            ),
            Outcome::Waits(blockers) if blockers.is_empty() => ("waits".to_owned(), Tone::Waits),
            Outcome::Waits(blockers) => (format!("waits for {}", blockers.join(", ")), Tone::Waits),
            Outcome::Pauses(row) if row.is_empty() => ("pauses".to_owned(), Tone::Waits),
            Outcome::Pauses(row) => (format!("pauses before {row}"), Tone::Waits),
        };
        OutcomeText { text, tone }
    }
}

impl EventKind {
    /// The kind of a choice.
    pub fn from_choice(choice: &Choice) -> EventKind {
        match *choice {
            Choice::Step(..) => EventKind::Step,
            Choice::Resume(_) => EventKind::Resume,
            Choice::Continue(_) => EventKind::Continue,
            Choice::Route(_, backend) => EventKind::Route(backend),
            Choice::Deadlock(_) => EventKind::Deadlock,
            Choice::Expire(_) => EventKind::Expire,
            Choice::Late(_) => EventKind::Late,
            Choice::Cancel(..) => EventKind::Cancel,
            Choice::Crash(_) => EventKind::Crash,
            Choice::Notice(_) => EventKind::Notice,
            Choice::Kill(_) => EventKind::Kill,
            Choice::Lose(_, _, loss) => EventKind::Lose(loss),
            Choice::Advance(micros) => EventKind::Advance(micros),
        }
    }

    /// Its name in machine-readable reports.
    pub fn name(self) -> &'static str {
        match self {
            EventKind::Step => "step",
            EventKind::Resume => "resume",
            EventKind::Continue => "continue",
            EventKind::Route(_) => "route",
            EventKind::Deadlock => "deadlock",
            EventKind::Expire => "expire",
            EventKind::Late => "late",
            EventKind::Cancel => "cancel",
            EventKind::Crash => "crash",
            EventKind::Notice => "notice",
            EventKind::Kill => "kill",
            EventKind::Lose(_) => "lose",
            EventKind::Advance(_) => "advance",
            EventKind::Observe => "observe",
        }
    }
}

impl Frame {
    /// What is drawn of an event.
    pub fn from_event(event: &Event) -> Frame {
        Frame {
            actor: event.actor.to_string(),
            kind: match event.choice {
                Choice::Advance(0) if event.statement.is_some() => EventKind::Observe,
                choice => EventKind::from_choice(&choice),
            },
            step: event.step.as_deref().map(str::to_owned),
            statement: event.statement.clone(),
            outcome: event.outcome.as_ref().map(OutcomeText::from_outcome),
        }
    }

    /// What is drawn of a schedule.
    pub fn from_events(events: &[Event]) -> Vec<Frame> {
        events.iter().map(Frame::from_event).collect()
    }
}
