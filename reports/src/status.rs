//! The status words of test-runner output, and result lines that fit the terminal.

use anstyle::Style;

use crate::layout::{padding, truncate_start, width, wrap};
use crate::style::{Palette, paint};
use crate::terminal::RenderOptions;

/// The column at which the text after a status word starts.
pub(crate) const INDENT: usize = 7;

/// How a result compares with its expectation. Statuses are ordered by increasing severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// No violation was found, and none was expected.
    #[default]
    Pass,
    /// The file expects a violation or an inconclusive verdict, and got it.
    Known,
    /// There is no result, for example because the search reached a limit.
    Inconclusive,
    /// A run has a different outcome than running the processes one after another. That may be
    /// harmless, which only the program's author can decide.
    Review,
    /// The result contradicts the expectation.
    Fail,
    /// The file is invalid, or a server or file could not be used.
    Error,
}

impl Status {
    /// Returns the word that starts a result line, such as `PASS`.
    pub fn word(self) -> &'static str {
        match self {
            Status::Pass => "PASS",
            Status::Known => "KNOWN",
            Status::Inconclusive => "INCONCLUSIVE",
            Status::Review => "REVIEW",
            Status::Fail => "FAIL",
            Status::Error => "ERROR",
        }
    }

    /// Like [`word`](Self::word), for the replay of a schedule. If that is a saved violation
    /// (`is_violation`), a success means that the bug has occurred again, which `PASS` would seem to deny.
    pub(crate) fn replay_word(self, is_violation: bool) -> &'static str {
        match self {
            Status::Pass if is_violation => "REPRODUCED",
            status => status.word(),
        }
    }

    /// Returns whether the status is compatible with exit code 0.
    pub fn is_success(self) -> bool {
        self <= Status::Known
    }

    pub(crate) fn style(self, palette: &Palette) -> Style {
        match self {
            Status::Pass | Status::Known => palette.good,
            Status::Inconclusive | Status::Review => palette.warn,
            Status::Fail | Status::Error => palette.bad,
        }
    }
}

/// A result line, such as `PASS   postgres/read committed  holds  49 states`.
pub(crate) struct StatusLine<'a> {
    pub(crate) status: Status,
    /// What was checked.
    pub(crate) label: &'a str,
    /// The width to which the label is padded if there is room.
    pub(crate) label_width: usize,
    pub(crate) result: &'a str,
    /// Secondary information, which may be empty.
    pub(crate) aside: &'a str,
}

impl StatusLine<'_> {
    /// Renders the line without a final newline. What does not fit moves to continuation lines.
    pub(crate) fn render(&self, options: &RenderOptions) -> String {
        self.render_with_word(self.status.word(), options)
    }

    /// Like [`render`](Self::render), with `word` in place of that of the status.
    pub(crate) fn render_with_word(&self, word: &str, options: &RenderOptions) -> String {
        let palette = &options.palette;
        let gap = padding(word, INDENT - 2) + "  ";
        let room = options.width.saturating_sub(word.len() + gap.len());
        let label = truncate_start(self.label, room);
        let mut line = paint(self.status.style(palette), word) + &gap + &label;
        let mut room = room.saturating_sub(width(&label));

        let parts = [(self.result, Style::new()), (self.aside, palette.dim)];
        let parts = parts.iter().filter(|(text, _)| !text.is_empty());
        let needed: usize = parts.clone().map(|(text, _)| width(text) + 2).sum();
        let alignment = padding(&label, self.label_width);
        if needed > 0 && alignment.len() + needed <= room {
            line.push_str(&alignment);
        }
        for (text, style) in parts {
            if width(text) + 2 <= room && !text.contains('\n') {
                room -= width(text) + 2;
                line.push_str(&format!("  {}", paint(*style, text)));
            } else {
                room = 0;
                line.push_str(&continuation(text, *style, options));
            }
        }
        line
    }
}

/// Wraps `text` into indented lines that continue a result line, each with a leading newline.
pub(crate) fn continuation(text: &str, style: Style, options: &RenderOptions) -> String {
    let lines = wrap(text, options.width.saturating_sub(INDENT), 2);
    let indent = |line: &String| format!("\n{:INDENT$}{}", "", paint(style, line));
    lines.iter().map(indent).collect()
}
