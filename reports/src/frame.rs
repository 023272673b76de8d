//! The display form of an event. It is the same for schedules found by the explorer, read from a
//! file or replayed on a server.

use rowlock_model::Outcome;
use rowlock_model::call_stack::{CallStack, calls};
use rowlock_model::schedule::{Choice, Event, Loss, Statement};
use rowlock_model::verdict::Violation;

use crate::shorten::one_line;

/// An event prepared for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The label of the session or process. Empty for clock events.
    pub actor: String,
    /// The kind of event.
    pub kind: EventKind,
    /// The name of the step, if it has one.
    pub step: Option<String>,
    /// The statement that was sent, if any.
    pub statement: Option<Statement>,
    /// The outcome of the event, if any.
    pub outcome: Option<OutcomeText>,
    /// The place in the program from which the statement was sent.
    pub stack: CallStack,
    /// Whether reports [omit](Event::is_hidden) the event. The other events keep their numbers.
    pub is_hidden: bool,
}

/// The kind of an event. Except for `Observe`, each corresponds to a kind of choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A process performs its next request.
    Step,
    /// A session resumes after its lock was granted.
    Resume,
    /// A statement that was preempted continues.
    Continue,
    /// The pooler assigns a transaction to the server connection with this zero-based index.
    Route(u8),
    /// A session is chosen as a deadlock victim.
    Deadlock,
    /// A server timeout fires.
    Expire,
    /// A statement runs after its client has seen a connection error.
    Late,
    /// A task is canceled.
    Cancel,
    /// A process crashes.
    Crash,
    /// The server detects that a client has disconnected.
    Notice,
    /// The server terminates a session.
    Kill,
    /// A connection is lost with a statement in flight.
    Lose(Loss),
    /// The clocks advance by this many microseconds.
    Advance(i64),
    /// A query runs outside the sessions under test.
    Observe,
}

/// The display text of an outcome, with its category.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutcomeText {
    /// The text, such as `1 affected` or `waits for worker-1`.
    pub text: String,
    /// The category, which determines the style.
    pub tone: Tone,
    /// Further facts about the outcome, which explanations and timelines use.
    pub detail: OutcomeDetail,
}

/// The facts about an outcome that its [`Tone`] does not distinguish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutcomeDetail {
    /// There is nothing to add to the outcome's category.
    None,
    /// The step was the victim of a deadlock.
    Deadlock,
    /// The step is blocked by the sessions with these labels, of which there is at least one.
    BlockedBy(Vec<String>),
    /// The step is paused.
    Paused,
    /// The step is a query that returned no row.
    NoRows,
}

impl OutcomeDetail {
    /// Returns the detail of a step that failed with this error code.
    pub(crate) fn from_error_code(code: &str) -> OutcomeDetail {
        match code {
            "40P01" | "1213" => OutcomeDetail::Deadlock,
            _ => OutcomeDetail::None,
        }
    }
}

/// The category of an outcome, for styling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// The step completed.
    Done,
    /// The step failed, or its connection was lost.
    Failed,
    /// The step is blocked or paused.
    Waits,
}

impl OutcomeText {
    /// Formats an outcome as in schedule files, adding the server's error message or the blocking
    /// sessions.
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
            Outcome::Pauses(None) => ("pauses".to_owned(), Tone::Waits),
            Outcome::Pauses(Some(point)) => (format!("pauses before {point}"), Tone::Waits),
        };
        let detail = match outcome {
            Outcome::Failed(error) => OutcomeDetail::from_error_code(&error.code),
            Outcome::Waits(blockers) if !blockers.is_empty() => {
                OutcomeDetail::BlockedBy(blockers.clone())
            }
            Outcome::Pauses(_) => OutcomeDetail::Paused,
            Outcome::Done(result) if result.rows.is_empty() && !result.columns.is_empty() => {
                OutcomeDetail::NoRows
            }
            Outcome::Done(_) | Outcome::Waits(_) => OutcomeDetail::None,
        };
        OutcomeText { text, tone, detail }
    }
}

impl EventKind {
    /// Returns the event kind of a choice.
    pub fn from_choice(choice: &Choice) -> EventKind {
        match *choice {
            Choice::Preempt(run, _) => EventKind::from_choice(&run.into()),
            Choice::Step(..) => EventKind::Step,
            Choice::Resume(_) => EventKind::Resume,
            Choice::Continue(_) => EventKind::Continue,
            Choice::Route(_, backend) => EventKind::Route(backend),
            Choice::Deadlock(_) => EventKind::Deadlock,
            Choice::Expire(_) => EventKind::Expire,
            Choice::RunLate(_) => EventKind::Late,
            Choice::Cancel(..) => EventKind::Cancel,
            Choice::Crash(_) => EventKind::Crash,
            Choice::DetectDisconnect(_) => EventKind::Notice,
            Choice::Kill(_) => EventKind::Kill,
            Choice::LoseConnection(_, _, loss) => EventKind::Lose(loss),
            Choice::Advance(micros) => EventKind::Advance(micros),
        }
    }

    /// Returns the kind's name in machine-readable reports.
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
    /// Creates the frame for an event.
    pub fn from_event(event: &Event) -> Frame {
        let mut outcome = event.outcome.as_ref().map(OutcomeText::from_outcome);
        let effect = event.statement.as_ref().and_then(Statement::parse_effect);
        if let (Some(outcome), Some(effect)) = (&mut outcome, effect)
            && outcome.tone == Tone::Done
        {
            effect.clone_into(&mut outcome.text);
        }
        let shown = |statement: &Statement| Statement {
            sql: statement.text(),
            extended: None,
            ..statement.clone()
        };
        Frame {
            actor: event.actor.to_string(),
            kind: match event.choice {
                Choice::Advance(0) if event.statement.is_some() => EventKind::Observe,
                choice => EventKind::from_choice(&choice),
            },
            step: event.step.as_deref().map(str::to_owned),
            statement: event.statement.as_ref().map(shown),
            outcome,
            stack: CallStack::new(),
            is_hidden: event.is_hidden(),
        }
    }

    /// Creates the frames for the events of a counterexample, with their call stacks.
    pub fn from_violation(violation: &Violation) -> Vec<Frame> {
        let mut frames = Frame::from_events(&violation.schedule.events);
        for (at, frame) in frames.iter_mut().enumerate() {
            frame.stack = calls(violation.stacks.get(&at).map_or(&[], Vec::as_slice)).to_vec();
        }
        frames
    }

    /// Creates the frames for a schedule's events.
    pub fn from_events(events: &[Event]) -> Vec<Frame> {
        events.iter().map(Frame::from_event).collect()
    }
}
