//! Inline markup: session labels, SQL, outcomes and sentences.

use maud::{Markup, html};
use rowlock_model::inspection::ServerState;
use rowlock_model::schedule::SessionId;

use super::{Run, timeline};
use crate::explain::{self, Phrase, Piece};
use crate::frame::{EventKind, Frame, OutcomeText, Tone};
use crate::layout::truncate;

/// The number of session colors in the style sheet.
pub(super) const COLORS: usize = 6;

/// The words that are emphasized in SQL.
const KEYWORDS: &str = "ALTER AND AS BEGIN BY CASE COMMIT CONFLICT CREATE DELETE DO DROP ELSE END \
    EXISTS FOR FROM GROUP HAVING IN INSERT INTO IS JOIN LIMIT LOCK LOCKED MERGE NOT NOTHING NOWAIT \
    NULL ON OR ORDER RELEASE REPLACE RETURNING ROLLBACK SAVEPOINT SELECT SET SHARE SKIP START \
    TABLE THEN TRANSACTION UNION UPDATE VALUES WHEN WHERE WITH";

/// A run, with the data that all of its panels need for rendering.
pub(super) struct View<'a> {
    pub run: &'a Run,
    /// The position of the run in the report, counted from 1.
    pub number: usize,
    /// The session labels, in the order of the timeline's columns.
    pub columns: Vec<&'a str>,
}

impl<'a> View<'a> {
    pub(super) fn new(run: &'a Run, number: usize) -> View<'a> {
        let actions = run.steps.iter().flat_map(|step| &step.actions);
        // A crash event is labeled with a process, not a session, and only sessions get columns.
        let actors = actions
            .filter(|action| action.frame.kind != EventKind::Crash)
            .map(|action| action.frame.actor.as_str());
        let mut columns: Vec<&str> = actors.filter(|actor| !actor.is_empty()).collect();
        columns.sort_unstable_by_key(|label| (explain::process(label), *label));
        columns.dedup();
        View {
            run,
            number,
            columns,
        }
    }

    pub(super) fn last_step(&self) -> usize {
        self.run.steps.len()
    }

    pub(super) fn states(&self) -> &'a [ServerState] {
        self.run.trace.as_ref().map_or(&[], |trace| &trace.states)
    }

    /// Returns the states before and after a step. For step 0, both are the initial state.
    pub(super) fn transition(&self, step: usize) -> Option<(&'a ServerState, &'a ServerState)> {
        let states = self.states();
        states.get(step.saturating_sub(1)).zip(states.get(step))
    }

    /// Returns the event that sent the statement which `frame`, an event of step `number`, belongs
    /// to. This is `frame` itself, unless it continues an earlier statement, for example after a
    /// wait for a lock.
    pub(super) fn sender(&self, number: usize, frame: &'a Frame) -> &'a Frame {
        if frame.statement.is_some() || !timeline::continues_statement(frame) {
            return frame;
        }
        let actions = self.run.steps[..number].iter().flat_map(|s| &s.actions);
        let mut earlier = actions.map(|action| &action.frame);
        earlier
            .rfind(|other| other.actor == frame.actor && other.statement.is_some())
            .unwrap_or(frame)
    }

    pub(super) fn label(&self, id: SessionId) -> &'a str {
        let label = self
            .run
            .trace
            .as_ref()
            .and_then(|trace| explain::label(trace, id));
        label.unwrap_or("another session")
    }

    /// Returns the label of a lock's owner.
    pub(super) fn owner(&self, id: Option<SessionId>) -> &'a str {
        let mut actions = self.run.steps.iter().flat_map(|step| &step.actions);
        match id {
            Some(id) => self.label(id),
            // Behind a pooler, a lock can also stay on a server connection that is not in use.
            None if actions.any(|action| matches!(action.frame.kind, EventKind::Route(_))) => {
                "no client"
            }
            None => "prepared transaction",
        }
    }

    /// Returns the class that selects the color of a session, or of a transaction whose label
    /// starts with that of its session.
    pub(super) fn color(&self, label: &str) -> String {
        let position = |name: &str| self.columns.iter().position(|column| *column == name);
        let column = position(label).or_else(|| position(label.split([' ', '#']).next()?));
        column.map_or("other".to_owned(), |at| format!("s{}", at % COLORS))
    }

    pub(super) fn session(&self, label: &str) -> Markup {
        html! { b class={ "who " (self.color(label)) } { (label) } }
    }

    pub(super) fn link(&self, step: usize) -> String {
        format!("#run={}&step={step}", self.number)
    }

    pub(super) fn phrase(&self, phrase: &Phrase) -> Markup {
        html! {
            @for piece in &phrase.0 {
                @match piece {
                    Piece::Text(text) => (text),
                    Piece::Code(text) => code { (text) },
                    Piece::Session(label) => (self.session(label)),
                    Piece::Step(step) => a href=(self.link(*step)) { "step\u{a0}" (step) },
                }
            }
        }
    }
}

/// Renders SQL with its keywords emphasized.
pub(super) fn sql(text: &str) -> Markup {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let is_keyword = |word: &str| KEYWORDS.split(' ').any(|k| k.eq_ignore_ascii_case(word));
    html! {
        // Every second piece is the content of a string literal.
        @for (at, piece) in text.split_inclusive('\'').enumerate() {
            @for token in piece.split_inclusive(is_separator) {
                @let word = token.trim_end_matches(is_separator);
                @if at.is_multiple_of(2) && is_keyword(word) {
                    b { (word) } (token[word.len()..])
                } @else {
                    (token)
                }
            }
        }
    }
}

/// Renders a lock mode such as `X,GAP`, which may be wrapped after each comma.
pub(super) fn lock_mode(mode: &str) -> Markup {
    html! { @for (at, part) in mode.split_inclusive(',').enumerate() { @if at > 0 { wbr; } (part) } }
}

/// Renders text in which backticks enclose code.
pub(super) fn prose(text: &str) -> Markup {
    html! {
        @for (at, piece) in text.split('`').enumerate() {
            @if at.is_multiple_of(2) { (piece) } @else { code { (piece) } }
        }
    }
}

/// Removes the indentation that all lines after the first share, which comes from the source file.
pub(super) fn unindent(text: &str) -> String {
    let mut lines = text.trim().lines();
    let first = lines.next().unwrap_or_default();
    let indent = |line: &str| line.len() - line.trim_start_matches(' ').len();
    let filled = lines.clone().filter(|line| !line.trim().is_empty());
    let shared = filled.map(indent).min().unwrap_or(0);
    let rest = lines.map(|line| &line[shared.min(indent(line))..]);
    let lines: Vec<&str> = std::iter::once(first).chain(rest).collect();
    lines.join("\n")
}

/// Renders an outcome, shortened to `limit` columns.
pub(super) fn outcome(outcome: &OutcomeText, limit: usize) -> Markup {
    let class = match outcome.tone {
        Tone::Done => "result",
        Tone::Failed => "result failed",
        Tone::Waits => "result waits",
    };
    // The style sheet decides whether each row gets a line of its own.
    let text = truncate(&outcome.text, limit).replace(") (", ")\n(");
    html! { span class=(class) { (text.replacen(" rows (", " rows\n(", 1)) } }
}
