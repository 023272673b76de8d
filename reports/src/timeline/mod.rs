//! Renders a schedule as a timeline, with one column per session and one row per event. Time runs
//! downward.
//!
//! ```text
//!         worker-1                        worker-2
//!      1  begin: BEGIN → ok
//! ●    2  take: UPDATE job SET … WHERE …
//!         → 1 affected
//!      3                                  take: UPDATE job SET … WHERE …
//!                                         → waits for worker-1
//!      4  commit: COMMIT → ok             │
//! ●    5                                  take resumes → 1 affected
//!      6  ──────── worker-1 crashes ───────────────────────────────────
//! ```

use std::collections::BTreeMap;

use anstyle::Style;
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Loss, Statement};

use rowlock_model::redact::mask;

use crate::frame::{EventKind, Frame, Tone};
use crate::layout::{duration, padding, truncate, width, wrap};
use crate::shorten::{one_line, shorten_statement};
use crate::style::{Palette, paint};

/// The minimum width of a session's column.
const MIN_COLUMN_WIDTH: usize = 18;
/// The number of spaces between two columns.
const GAP: usize = 2;

/// A timeline to render: its events and display options.
#[derive(Clone, Debug)]
pub struct Timeline<'a> {
    /// The events, in order.
    pub frames: &'a [Frame],
    /// For each event, the index of the step that it belongs to. Only the first event of a step
    /// shows the step's number. By default, each event is a step of its own.
    pub steps: Vec<usize>,
    /// The indexes of the events to highlight as part of a violation.
    pub highlighted: &'a [usize],
    /// Annotations by event index, such as the outcome that a replay saw instead.
    pub notes: BTreeMap<usize, String>,
    /// The terminal width, in columns.
    pub width: usize,
    /// The colors to use.
    pub palette: Palette,
    /// Whether to list every statement in full, not only those that were shortened.
    pub verbose: bool,
}

impl<'a> Timeline<'a> {
    /// Creates a timeline of `frames` with no highlights, annotations or color.
    pub fn new(frames: &'a [Frame], width: usize) -> Timeline<'a> {
        Timeline {
            frames,
            steps: (0..frames.len()).collect(),
            highlighted: &[],
            notes: BTreeMap::new(),
            width,
            palette: Palette::plain(),
            verbose: false,
        }
    }

    /// Renders the timeline, followed by the full text of any shortened statements. The result ends
    /// with a newline unless there are no events.
    pub fn render(&self) -> String {
        if self.frames.is_empty() {
            return String::new();
        }
        let mut drawing = Renderer::new(self);
        drawing.header();
        for (index, frame) in self.shown_frames() {
            drawing.frame(index, frame);
        }
        let Renderer {
            mut out, shortened, ..
        } = drawing;
        out.push_str(&self.statements(&shortened));
        out
    }

    /// Returns the events to draw, with their indexes. A hidden event is drawn only if it has a note.
    fn shown_frames(&self) -> impl Iterator<Item = (usize, &'a Frame)> {
        let frames = self.frames.iter().enumerate();
        frames.filter(|(index, frame)| !frame.is_hidden || self.notes.contains_key(index))
    }

    /// Lists in full the outcomes that may have been truncated.
    fn outcomes(&self) -> String {
        let mut out = String::new();
        for (index, frame) in self.frames.iter().enumerate() {
            if let Some(outcome_text) = &frame.outcome
                && (outcome_text.tone == Tone::Failed
                    || width(&outcome_text.text) > MIN_COLUMN_WIDTH)
            {
                let number = self.steps[index] + 1;
                out.push_str(&format!("{number:>6}  → {}\n", outcome_text.text));
            }
        }
        if out.is_empty() {
            out
        } else {
            format!("\n{out}")
        }
    }

    /// Lists statements in full, each once, with the numbers of the events that ran it.
    fn statements(&self, shortened: &[bool]) -> String {
        let mut order: Vec<&Statement> = Vec::new();
        let mut numbers: Vec<Vec<String>> = Vec::new();
        for (index, frame) in self.shown_frames() {
            let Some(statement) = &frame.statement else {
                continue;
            };
            if !self.verbose && !shortened[index] && statement.args.is_empty() {
                continue;
            }
            let number = (self.steps[index] + 1).to_string();
            match order.iter().position(|s| *s == statement) {
                Some(at) => numbers[at].push(number),
                None => {
                    order.push(statement);
                    numbers.push(vec![number]);
                }
            }
        }
        let mut out = String::new();
        let numbers: Vec<String> = numbers.iter().map(|n| n.join(", ")).collect();
        let column = numbers
            .iter()
            .map(String::len)
            .max()
            .unwrap_or(0)
            .clamp(6, 16);
        for (statement, numbers) in order.iter().zip(&numbers) {
            if out.is_empty() {
                out.push('\n');
            }
            out.push_str(&paint(self.palette.dim, &format!("{numbers:>column$}")));
            out.push_str(&format_statement(statement, column + 2, self.width));
        }
        if self.verbose {
            out.push_str(&self.outcomes());
        }
        out
    }
}

/// Formats a statement as written, indented, followed by its arguments. The first line continues
/// the event numbers. Lines that would exceed `limit` columns are wrapped.
fn format_statement(statement: &Statement, indent: usize, limit: usize) -> String {
    let mut out = String::new();
    let mut push = |text: &str| {
        let mut lines = wrap(text, limit.saturating_sub(indent), 2);
        // An empty line of the statement is kept.
        lines.resize(lines.len().max(1), String::new());
        for line in lines {
            let leading = if out.is_empty() { 2 } else { indent };
            out.push_str(format!("{:leading$}{line}", "").trim_end());
            out.push('\n');
        }
    };
    let lines: Vec<&str> = statement.sql.trim().lines().collect();
    // Strip the indentation common to all later lines, which comes from the source file.
    let shared = lines.iter().skip(1).filter(|l| !l.trim().is_empty());
    let shared = shared
        .map(|l| l.len() - l.trim_start_matches(' ').len())
        .min();
    for (i, line) in lines.iter().enumerate() {
        let cut = if i == 0 {
            0
        } else {
            shared.unwrap_or(0).min(line.len())
        };
        push(&line[cut..]);
    }
    if !statement.args.is_empty() {
        let args: Vec<String> = statement.args.iter().map(ToString::to_string).collect();
        push(&format!("arguments: {}", args.join(", ")));
    }
    out
}

/// One line of an event's text in its column.
struct Cell {
    text: String,
    style: Style,
}

/// The output so far, and the sessions that are blocked at the current row.
struct Renderer<'a> {
    timeline: &'a Timeline<'a>,
    labels: Vec<&'a str>,
    blocked: Vec<bool>,
    column_width: usize,
    gutter: usize,
    shortened: Vec<bool>,
    out: String,
}

impl<'a> Renderer<'a> {
    fn new(timeline: &'a Timeline<'a>) -> Renderer<'a> {
        let labels = labels(timeline.frames);
        let digits = timeline.frames.len().to_string().len().max(2);
        let gutter = 2 + digits + 2;
        let n = labels.len().max(1);
        let room = timeline.width.saturating_sub(gutter + GAP * (n - 1)) / n;
        Renderer {
            timeline,
            blocked: vec![false; labels.len()],
            column_width: room.max(MIN_COLUMN_WIDTH),
            gutter,
            shortened: vec![false; timeline.frames.len()],
            labels,
            out: String::new(),
        }
    }

    fn header(&mut self) {
        let mut line = " ".repeat(self.gutter);
        for (i, label) in self.labels.iter().enumerate() {
            let label = truncate(label, self.column_width);
            line.push_str(&paint(self.timeline.palette.strong, &label));
            if i + 1 < self.labels.len() {
                line.push_str(&padding(&label, self.column_width + GAP));
            }
        }
        self.push_line(&line);
    }

    fn frame(&mut self, index: usize, frame: &'a Frame) {
        match full_width_text(frame) {
            Some(text) => self.full_width_line(index, frame, &text),
            None => self.column_rows(index, frame),
        }
        self.update_blocked(frame);
    }

    /// Draws an event that is not confined to one session, such as a crash or a clock advance, as a
    /// rule across all columns.
    fn full_width_line(&mut self, index: usize, frame: &Frame, text: &str) {
        let total =
            self.column_width * self.labels.len() + GAP * self.labels.len().saturating_sub(1);
        let head = format!("──── {text} ");
        let fill = "─".repeat(total.saturating_sub(width(&head)).max(4));
        let number = self.number(index);
        let line = paint(self.timeline.palette.warn, &format!("{head}{fill}"));
        self.push_line(&format!("{number}{line}"));
        if let Some(statement) = &frame.statement {
            let text = truncate(&one_line(&statement.sql), total.max(MIN_COLUMN_WIDTH));
            self.shortened[index] = text != mask(&one_line(&statement.sql));
            self.push_line(&format!("{:gutter$}{text}", "", gutter = self.gutter));
        }
        self.note(index, 0);
    }

    fn column_rows(&mut self, index: usize, frame: &Frame) {
        let column_index = self
            .labels
            .iter()
            .position(|l| *l == &*frame.actor)
            .unwrap_or(0);
        let (cells, shortened) = cells(frame, self.column_width, self.timeline.palette);
        self.shortened[index] = shortened;
        for (row, cell) in cells.iter().enumerate() {
            let mut line = if row == 0 {
                self.number(index)
            } else {
                " ".repeat(self.gutter)
            };
            line.push_str(&self.row(column_index, cell));
            self.push_line(&line);
        }
        self.note(index, column_index);
    }

    /// Draws one line: the cell in its own column, and a bar in the column of each blocked session.
    fn row(&self, column_index: usize, cell: &Cell) -> String {
        let mut line = String::new();
        for i in 0..self.labels.len() {
            let (text, style) = if i == column_index {
                (cell.text.as_str(), cell.style)
            } else if self.blocked[i] {
                ("│", self.timeline.palette.warn)
            } else {
                ("", Style::new())
            };
            line.push_str(&paint(style, text));
            if i + 1 < self.labels.len() {
                line.push_str(&padding(text, self.column_width + GAP));
            }
        }
        line
    }

    fn note(&mut self, index: usize, column_index: usize) {
        let Some(note) = self.timeline.notes.get(&index) else {
            return;
        };
        for text in note.lines() {
            let cell = Cell {
                text: text.to_owned(),
                style: self.timeline.palette.bad,
            };
            let row = self.row(column_index, &cell);
            let indent = " ".repeat(self.gutter);
            self.push_line(&format!("{indent}{row}"));
        }
    }

    fn number(&self, index: usize) -> String {
        let digits = self.gutter - 4;
        let steps = &self.timeline.steps;
        let number = if index > 0 && steps[index - 1] == steps[index] {
            " ".repeat(digits)
        } else {
            let number = steps[index] + 1;
            paint(self.timeline.palette.dim, &format!("{number:>digits$}"))
        };
        let mark = if self.timeline.highlighted.contains(&index) {
            paint(self.timeline.palette.bad, "●")
        } else {
            " ".to_owned()
        };
        format!("{mark} {number}  ")
    }

    /// Updates the set of blocked sessions after an event.
    fn update_blocked(&mut self, frame: &Frame) {
        let ended = matches!(frame.kind, EventKind::Notice | EventKind::Kill);
        for (label, blocked) in self.labels.iter().zip(&mut self.blocked) {
            if *label != &*frame.actor {
                continue;
            }
            match frame.outcome.as_ref().map(|outcome_text| outcome_text.tone) {
                Some(Tone::Waits) => *blocked = true,
                Some(Tone::Done | Tone::Failed) => *blocked = false,
                None if ended => *blocked = false,
                None => {}
            }
        }
    }

    fn push_line(&mut self, line: &str) {
        self.out.push_str(line.trim_end());
        self.out.push('\n');
    }
}

/// Returns the session labels in order of first appearance, keeping the sessions of one process
/// adjacent.
fn labels(frames: &[Frame]) -> Vec<&str> {
    let process = |label: &str| label.split('/').next().unwrap_or_default().to_owned();
    let mut labels: Vec<&str> = Vec::new();
    for frame in frames {
        let label = &*frame.actor;
        if label.is_empty() || labels.contains(&label) {
            continue;
        }
        // A crash names a process, which does not get a column separate from its sessions.
        if frame.kind == EventKind::Crash {
            continue;
        }
        let after_sibling = labels
            .iter()
            .rposition(|l| process(l) == process(label))
            .map_or(labels.len(), |i| i + 1);
        labels.insert(after_sibling, label);
    }
    labels
}

/// The maximum display width of an observer query's result.
const OBSERVED_WIDTH: usize = 60;

/// Returns the text of an event that spans all columns, or `None` if the event belongs in one
/// column.
pub(crate) fn full_width_text(frame: &Frame) -> Option<String> {
    let actor = &frame.actor;
    let text = match frame.kind {
        EventKind::Crash => format!("{actor} crashes"),
        EventKind::Notice => format!("the server detects that {actor} disconnected"),
        EventKind::Kill => format!("the server terminates the session of {actor}"),
        EventKind::Advance(micros) => format!("the clock advances by {}", duration(micros)),
        EventKind::Observe => {
            let outcome = frame
                .outcome
                .as_ref()
                .map_or("", |outcome_text| &outcome_text.text);
            let step = frame.step.as_deref().unwrap_or_default();
            format!("{step} → {}", truncate(outcome, OBSERVED_WIDTH))
        }
        EventKind::Lose(loss) => {
            let description = match loss {
                Loss::NotArrived => "before its statement arrives",
                Loss::ReplyLost => "after its statement took effect",
                Loss::StillRunning => "before its statement runs on the server",
            };
            match &frame.step {
                Some(step) => format!("{actor} loses its connection {description}: {step}"),
                None => format!("{actor} loses its connection {description}"),
            }
        }
        EventKind::Step
        | EventKind::Resume
        | EventKind::Continue
        | EventKind::Route(_)
        | EventKind::Deadlock
        | EventKind::Expire
        | EventKind::Late
        | EventKind::Cancel => {
            return None;
        }
    };
    Some(text)
}

/// Returns the lines of an event in its column, and whether its statement was shortened.
fn cells(frame: &Frame, limit: usize, palette: Palette) -> (Vec<Cell>, bool) {
    let action = action_text(frame);
    let (outcome, style) = match &frame.outcome {
        None => ("", Style::new()),
        Some(outcome_text) => (
            outcome_text.text.as_str(),
            tone_style(outcome_text.tone, palette),
        ),
    };
    let statement = match frame.kind {
        EventKind::Step | EventKind::Late => frame.statement.as_ref(),
        _ => None,
    };
    let sql = statement.map(|s| one_line(&s.sql)).unwrap_or_default();
    let head = match (action.is_empty(), sql.is_empty()) {
        (false, false) => format!("{action}: "),
        _ => action,
    };
    let whole = format!("{head}{sql}");
    let both = if outcome.is_empty() {
        whole.clone()
    } else {
        format!("{whole} → {outcome}")
    };
    if width(&both) <= limit {
        return (
            vec![Cell {
                text: both,
                style: joined_style(frame, style),
            }],
            false,
        );
    }
    let room = limit.saturating_sub(width(&head));
    let first = match statement.filter(|_| !sql.is_empty() && room >= 8) {
        Some(statement) => format!("{head}{}", shorten_statement(statement, room)),
        None => truncate(head.trim_end_matches([':', ' ']), limit),
    };
    let shortened = !sql.is_empty() && first != whole;
    let mut cells = vec![Cell {
        text: first,
        style: Style::new(),
    }];
    if !outcome.is_empty() {
        cells.push(Cell {
            text: truncate(&format!("→ {outcome}"), limit),
            style,
        });
    }
    (cells, shortened)
}

/// Returns the style for a statement and outcome that share a line. Only failures and waits are
/// colored.
fn joined_style(frame: &Frame, outcome: Style) -> Style {
    match frame.outcome.as_ref().map(|outcome_text| outcome_text.tone) {
        Some(Tone::Done) | None => Style::new(),
        Some(_) => outcome,
    }
}

/// Returns the text that precedes the statement: the step name, a verb, or both.
pub(crate) fn action_text(frame: &Frame) -> String {
    let step = frame.step.as_deref().unwrap_or_default();
    let with = |verb: &str| format!("{step} {verb}").trim_start().to_owned();
    let action = frame.statement.as_ref().and_then(Statement::action);
    let is_effect = action.is_some_and(ClientAction::is_effect);
    match frame.kind {
        // The step's name would only repeat its statement, as in `report: (report job 7 lost)`.
        EventKind::Step if is_effect => String::new(),
        EventKind::Resume | EventKind::Continue => with("resumes"),
        EventKind::Route(backend) => {
            with(&format!("on server connection {}", u16::from(backend) + 1))
        }
        EventKind::Deadlock => with("is the deadlock victim"),
        EventKind::Expire => with("times out"),
        EventKind::Late => with("runs late"),
        EventKind::Cancel => with("is canceled"),
        EventKind::Step if frame.statement.is_none() && step.is_empty() => "wakes".to_owned(),
        _ => step.to_owned(),
    }
}

pub(crate) fn tone_style(tone: Tone, palette: Palette) -> Style {
    match tone {
        Tone::Done => palette.good,
        Tone::Failed => palette.bad,
        Tone::Waits => palette.warn,
    }
}

#[cfg(test)]
mod tests;
