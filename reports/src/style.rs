//! The color palette of terminal reports.

use anstyle::{AnsiColor, Color, Style};

/// The style for each kind of text. [`Palette::plain`] applies no styling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Palette {
    /// Success and expected results.
    pub good: Style,
    /// Violations, errors and mismatches.
    pub bad: Style,
    /// Waits and inconclusive verdicts.
    pub warn: Style,
    /// Secondary details.
    pub dim: Style,
    /// Titles and names.
    pub strong: Style,
}

impl Palette {
    /// Returns a palette that emits no escape sequences.
    pub fn plain() -> Palette {
        Palette::default()
    }

    /// Returns a palette that uses the terminal's 16 ANSI colors, which suit both light and dark
    /// themes.
    pub fn colored() -> Palette {
        let color = |c: AnsiColor| Style::new().fg_color(Some(Color::Ansi(c)));
        Palette {
            good: color(AnsiColor::Green),
            bad: color(AnsiColor::Red).bold(),
            warn: color(AnsiColor::Yellow),
            dim: Style::new().dimmed(),
            strong: Style::new().bold(),
        }
    }
}

/// Wraps `text` in the escape sequences for `style`. A plain style leaves it unchanged.
pub fn paint(style: Style, text: &str) -> String {
    if style.is_plain() || text.is_empty() {
        return text.to_owned();
    }
    format!("{style}{text}{style:#}")
}
