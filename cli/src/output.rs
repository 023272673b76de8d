//! The only code that writes to standard output and standard error. Everything passes through
//! [`sanitize`], which masks secrets and neutralizes control characters.

#![expect(
    clippy::disallowed_methods,
    reason = "other modules write through this one"
)]

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::{env, fs, process};

use anstream::{AutoStream, ColorChoice};
use rowlock_pipeline::report::text::{paint, pluralize};
use rowlock_pipeline::report::{Case, HtmlReport, Palette, RenderOptions, github, json};
use rowlock_pipeline::run::Failure;
use rowlock_pipeline::sanitize;

use crate::args::{ColorMode, Format, Global};
use crate::exit::Exit;

/// The output width when standard output is not a terminal.
const WIDTH_WITHOUT_TERMINAL: usize = 100;

/// Writes to standard output and standard error with the configured formatting.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Output {
    /// The rendering options for standard output.
    pub(crate) render_options: RenderOptions,
    /// Whether a progress bar may be drawn.
    pub(crate) show_progress: bool,
    /// Whether progress may be printed as lines instead.
    pub(crate) log_progress: bool,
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
            log_progress: !global.quiet && !io::stderr().is_terminal(),
            color_errors: use_color(global.color, || AutoStream::choice(&io::stderr())),
        }
    }

    /// Writes text to standard output.
    pub(crate) fn write(&self, text: &str) -> Result<(), Failure> {
        let has_color = self.render_options.palette != Palette::plain();
        write_stdout(&sanitize::text(text, has_color))
    }

    /// Writes JSON values to standard output, one per line.
    pub(crate) fn json(&self, lines: &str) -> Result<(), Failure> {
        write_stdout(&sanitize::json(lines))
    }

    /// Writes an XML document to standard output.
    pub(crate) fn xml(&self, document: &str) -> Result<(), Failure> {
        write_stdout(&sanitize::xml(document))
    }

    /// Writes a workflow command for GitHub Actions. The other methods cannot produce one.
    pub(crate) fn annotation(&self, annotation: &github::Annotation) -> Result<(), Failure> {
        write_stdout(&format!("{}\n", sanitize::annotation(annotation)))
    }

    /// Writes one line.
    pub(crate) fn line(&self, text: &str) -> Result<(), Failure> {
        self.write(&format!("{text}\n"))
    }

    /// Says how many lines were added to the baseline: on standard output if people read it.
    pub(crate) fn baseline_update(
        &self,
        path: &Path,
        added: usize,
        is_human: bool,
    ) -> Result<(), Failure> {
        let lines = pluralize(added as u64, "line");
        let line = format!("Added {lines} to {}", path.display());
        if is_human {
            return self.line(&line);
        }
        self.error_line(&line);
        Ok(())
    }

    /// Reports a command failure on standard error.
    pub(crate) fn report_failure(&self, failure: &Failure) {
        match failure {
            Failure::BrokenPipe => {}
            Failure::Unsupported(problem) => {
                self.error_line(&problem.render(self.color_errors, self.render_options.width));
            }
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

    /// Reports that the work on `name` was stopped or failed, and returns the exit status for it.
    pub(crate) fn report_stopped(
        &self,
        failure: &Failure,
        name: &str,
        case: Option<&Case>,
        format: Format,
    ) -> Result<Exit, Failure> {
        let message = format!("{name}: {failure}");
        let exit = Exit::from(failure);
        self.error_line(&message);
        if format == Format::Json {
            self.json(&json::stopped(case, exit == Exit::Internal, &message))?;
        }
        Ok(exit)
    }

    /// Runs a command and then writes its HTML report and prints the path, even if the command
    /// fails. `is_human` says whether people read standard output.
    pub(crate) fn with_html(
        &self,
        html: &HtmlReport,
        is_human: bool,
        command: impl FnOnce() -> Result<Exit, Failure>,
    ) -> Result<Exit, Failure> {
        html.save_unfinished()?;
        let exit = match command() {
            Ok(exit) => exit,
            Err(failure) if !html.is_requested() => return Err(failure),
            Err(Failure::BrokenPipe) => {
                return html.save_unfinished().and(Err(Failure::BrokenPipe));
            }
            Err(failure) => {
                self.report_failure(&failure);
                html.add_failure(&failure);
                Exit::from(&failure)
            }
        };
        if let Some(path) = html.save()? {
            let line = format!("HTML report: {}", path.display());
            if is_human {
                self.line(&line)?;
            } else {
                self.error_line(&line);
            }
        }
        Ok(exit)
    }

    /// Writes a line to standard error. Write errors are ignored, because they cannot be reported.
    pub(crate) fn error_line(&self, text: &str) {
        write_stderr(&format!("{text}\n"), self.color_errors);
    }
}

/// Prints the help, the version or the error that parsing the command line resulted in, and exits.
pub(crate) fn exit_with(error: &clap::Error) -> ! {
    let render = |choice| match choice {
        ColorChoice::Never => (error.render().to_string(), false),
        _ => (error.render().ansi().to_string(), true),
    };
    if error.use_stderr() {
        let (text, has_color) = render(AutoStream::choice(&io::stderr()));
        write_stderr(&text, has_color);
    } else {
        let (text, has_color) = render(AutoStream::choice(&io::stdout()));
        let _ = write_stdout(&sanitize::text(&text, has_color));
    }
    process::exit(error.exit_code())
}

/// Sanitizes text that a library will draw on standard error.
pub(crate) fn status_line(text: &str) -> String {
    sanitize::text(text, false).replace('\n', " ")
}

fn write_stdout(sanitized: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout
        .write_all(sanitized.as_bytes())
        .and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::BrokenPipe,
        _ => Failure::Io(format!("standard output: {error}")),
    })
}

fn write_stderr(text: &str, has_color: bool) {
    let _ = io::stderr().write_all(sanitize::text(text, has_color).as_bytes());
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

/// Returns `path` relative to the checkout, because a job can run in a subdirectory. Returns `None`
/// if there is no such file.
pub(crate) fn repository_path(path: &str) -> Option<String> {
    let file = fs::canonicalize(path).ok()?;
    let root = env::var_os("GITHUB_WORKSPACE").unwrap_or_else(|| ".".into());
    let root = fs::canonicalize(root).ok();
    let relative = root.and_then(|root| file.strip_prefix(root).ok());
    Some(relative.unwrap_or(Path::new(path)).display().to_string())
}
