//! Terminal output: width and color detection, and broken pipes.

use std::io::{self, IsTerminal, Write};

use anstream::{AutoStream, ColorChoice};
use rowlock::claims::guard::Secrets;
use rowlock::internals::reports::check::github;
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
    /// Whether a progress bar may be drawn.
    pub(crate) show_progress: bool,
    /// Whether to use color on standard error.
    color_errors: bool,
}

impl Output {
    /// Detects the terminal width and color support.
    pub(crate) fn new(global: &Global) -> Output {
        let color_output = use_color(global.color, || AutoStream::choice(&io::stdout()));
        Output {
            render_options: RenderOptions {
                width: width(),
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
                    // A diagnostic can quote a program, and GitHub reads commands from both streams.
                    let text = problem.render(self.color_errors, self.render_options.width);
                    self.error_line(&github::disarm(&text));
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
        // A message repeats a URL that was given in place of a file name.
        let text = match text.contains("://") {
            true => Secrets::none().mask(text),
            false => text.to_owned(),
        };
        let _ = writeln!(io::stderr().lock(), "{text}");
    }
}

/// Returns the number of columns that standard output may use.
pub(crate) fn width() -> usize {
    let width = terminal_size::terminal_size_of(io::stdout()).map(|(w, _)| usize::from(w.0));
    width.unwrap_or(WIDTH_WITHOUT_TERMINAL).clamp(40, 200)
}

fn use_color(color: ColorMode, auto: impl FnOnce() -> ColorChoice) -> bool {
    match color {
        ColorMode::Always => true,
        ColorMode::Never => false,
        ColorMode::Auto => auto() != ColorChoice::Never,
    }
}
