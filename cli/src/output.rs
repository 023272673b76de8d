//! Terminal output: width and color detection, broken pipes, and the progress line.

use std::cell::Cell;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use anstream::{AutoStream, ColorChoice};
use indicatif::{ProgressBar, ProgressStyle};
use rowlock::Progress;
use rowlock::internals::reports::layout::{pluralize, with_separators};
use rowlock::internals::reports::style::paint;
use rowlock::report::{Palette, RenderOptions};

use crate::args::{ColorMode, Global};
use crate::exit::Failure;

/// The output width when standard output is not a terminal.
const WIDTH_WITHOUT_TERMINAL: usize = 100;

/// Writes to standard output and standard error with the configured formatting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    /// The rendering options for standard output.
    pub(crate) render_options: RenderOptions,
    /// Whether a progress line may be drawn.
    pub(crate) show_progress: bool,
    /// Whether to use color on standard error.
    color_errors: bool,
}

impl Output {
    /// Detects the terminal width and color support.
    pub(crate) fn new(global: &Global) -> Output {
        let color_output = use_color(global.color, || AutoStream::choice(&io::stdout()));
        let width = terminal_size::terminal_size_of(io::stdout()).map(|(w, _)| usize::from(w.0));
        Output {
            render_options: RenderOptions {
                width: width.unwrap_or(WIDTH_WITHOUT_TERMINAL).clamp(40, 200),
                palette: if color_output {
                    Palette::colored()
                } else {
                    Palette::plain()
                },
                verbose: global.verbose,
            },
            show_progress: !global.quiet && io::stderr().is_terminal(),
            color_errors: use_color(global.color, || AutoStream::choice(&io::stderr())),
        }
    }

    /// Writes text verbatim to standard output and flushes it.
    pub(crate) fn write(&self, text: &str) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(text.as_bytes())?;
        stdout.flush()?;
        Ok(())
    }

    /// Writes one line.
    pub(crate) fn line(&self, text: &str) -> Result<(), Failure> {
        self.write(&format!("{text}\n"))
    }

    /// Reports a command failure on standard error.
    pub(crate) fn report_failure(&self, failure: &Failure) {
        match failure {
            Failure::BrokenPipe => {}
            Failure::Files(problems) => {
                for problem in problems {
                    self.error_line(&problem.render(self.color_errors, self.render_options.width));
                }
            }
            other => {
                let palette = if self.color_errors {
                    Palette::colored()
                } else {
                    Palette::plain()
                };
                self.error_line(&format!("{} {other}", paint(palette.bad, "error:")));
            }
        }
    }

    /// Writes a line to standard error. Write errors are ignored, because they cannot be reported.
    pub(crate) fn error_line(&self, text: &str) {
        let _ = writeln!(io::stderr().lock(), "{text}");
    }
}

fn use_color(color: ColorMode, auto: impl FnOnce() -> ColorChoice) -> bool {
    match color {
        ColorMode::Always => true,
        ColorMode::Never => false,
        ColorMode::Auto => auto() != ColorChoice::Never,
    }
}

/// The minimum interval between redraws of the progress line.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// A progress line on standard error for long searches. Disabled by `--quiet` or if standard error
/// is not a terminal.
#[derive(Debug)]
pub(crate) struct ProgressLine {
    bar: Option<ProgressBar>,
    last_drawn: Cell<Duration>,
}

impl ProgressLine {
    /// Creates a progress line for the case `name`.
    pub(crate) fn new(output: &Output, name: &str) -> ProgressLine {
        let bar = output.show_progress.then(|| {
            let bar = ProgressBar::new_spinner();
            bar.set_prefix(name.to_owned());
            // The template is constant, so parsing should not fail.
            if let Ok(style) = ProgressStyle::with_template("{spinner} {prefix}  {msg}") {
                bar.set_style(style);
            }
            bar
        });
        ProgressLine {
            bar,
            last_drawn: Cell::new(Duration::ZERO),
        }
    }

    /// Creates a disabled progress line, for searches that run in parallel.
    pub(crate) fn silent() -> ProgressLine {
        ProgressLine {
            bar: None,
            last_drawn: Cell::new(Duration::ZERO),
        }
    }

    /// Redraws the line with the current progress.
    pub(crate) fn update(&self, progress: &Progress, elapsed: Duration) {
        let Some(bar) = &self.bar else { return };
        if elapsed.saturating_sub(self.last_drawn.get()) < REDRAW_INTERVAL {
            return;
        }
        self.last_drawn.set(elapsed);
        let rate = progress.transitions as f64 / elapsed.as_secs_f64().max(0.001);
        let mut message = format!(
            "{}, {} steps/s, depth {}, {} MiB",
            pluralize(progress.states, "state"),
            with_separators(rate as u64),
            progress.depth,
            progress.memory_bytes >> 20,
        );
        if progress.executions > 0 {
            message = format!("{}, {message}", pluralize(progress.executions, "run"));
        }
        bar.set_message(message);
        bar.tick();
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
