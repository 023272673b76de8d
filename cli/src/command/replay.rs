//! `rowlock replay`: runs schedules and compares each step with the outcome that the file expects.

use std::path::PathBuf;

use rowlock_pipeline::DatabaseName;
use rowlock_pipeline::replay::{self, ReplayEvent, ReplayOptions, Target};
use rowlock_pipeline::report::replay::{self as report, MirrorReport, ReplayReport, Summary};
use rowlock_pipeline::report::unforced::{self, UnforcedReport};
use rowlock_pipeline::report::{Columns, HtmlReport, ProblemKind, Status, json};
use rowlock_pipeline::run::Failure;

use crate::args::{self, Format};
use crate::config::parse_resources;
use crate::exit::Exit;
use crate::interrupt;
use crate::output::Output;

/// Run a saved order of SQL statements again, and compare each result with the saved one
///
/// Such an order is called a schedule. A schedule file has a run that showed a bug, as saved by
/// `--write-schedules`. A scenario file can have pinned schedules, which are written by hand in its
/// `[[pinned]]` tables. Each step must have the result that the file gives: the same rows, the same
/// error code, or a wait for the same sessions.
///
/// A replay drops tables and terminates sessions. Rowlock therefore uses either a temporary server
/// that it starts itself, or a database that you have marked as disposable. To mark a database, end
/// its name with `_rowlock`, or give it this comment:
///
/// `COMMENT ON DATABASE mydb IS 'rowlock: disposable'`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock replay out/job.schedule --on postgres
  rowlock replay scenarios/bugs --on postgres
  rowlock replay job.schedule --on sim
  ROWLOCK_ON=postgres://me@db/scratch rowlock replay job.schedule")]
pub(crate) struct Args {
    /// Schedule files, scenario files, or directories of scenarios
    #[arg(required = true, value_name = "FILE")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    target: args::Target,
    #[command(flatten)]
    filter: args::CaseFilter,
    /// Run only the pinned schedule with this name (repeatable)
    #[arg(long, value_name = "NAME", help_heading = "Selection")]
    pinned: Vec<String>,
    /// Maximum number of times to run each schedule. Several runs are needed if Rowlock cannot make
    /// a real server follow the saved order, for example if the server chooses which transaction of
    /// a deadlock fails
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    tries: u32,
    #[command(flatten)]
    report: args::Report,
    #[command(flatten, next_help_heading = "Limits")]
    resources: args::Resources,
}

impl Args {
    /// Validates and converts the arguments.
    pub(super) fn options(&self) -> Result<ReplayOptions, Failure> {
        let target = self.target.parse()?;
        let mut filter = self.filter.parse()?;
        if let Some(version) = target.version() {
            filter.databases = vec![DatabaseName::Version(version)];
        } else if let Target::Live(live) = &target {
            filter.databases = vec![DatabaseName::Product(live.dialect())];
        }
        Ok(ReplayOptions {
            paths: self.paths.clone(),
            target,
            sandbox: self.target.sandbox.into(),
            filter,
            pinned: self.pinned.clone(),
            tries: self.tries,
            limits: parse_resources(&self.resources)?,
            html: HtmlReport::new(self.report.html.clone()),
        })
    }
}

/// Runs every selected schedule.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let options = args.options()?;
    if options.html.is_requested() || matches!(options.target, Target::Simulator(_)) {
        interrupt::install_handler();
    }
    output.with_html(&options.html, args.report.format == Format::Human, || {
        let mut printer = Printer::new("replay", args, output);
        replay::run(&options, &mut |event| printer.print(event))?;
        let verb = if printer.has_review {
            "matched"
        } else {
            "confirmed"
        };
        printer.finish(verb)
    })
}

/// Prints the results of `replay` or `mirror`, and derives the exit status from them.
pub(super) struct Printer<'a> {
    /// The name of the command.
    command: &'static str,
    report: &'a args::Report,
    output: &'a Output,
    columns: Columns,
    exit: Exit,
    selected: u64,
    /// The number of schedules that matched at every step.
    same: u64,
    reproduced: u64,
    not_reproduced: u64,
    /// Whether a schedule is for review, which a server cannot be said to confirm.
    has_review: bool,
}

impl<'a> Printer<'a> {
    pub(super) fn new(command: &'static str, args: &'a Args, output: &'a Output) -> Printer<'a> {
        Printer {
            command,
            report: &args.report,
            output,
            columns: Columns::default(),
            exit: Exit::Passed,
            selected: 0,
            same: 0,
            reproduced: 0,
            not_reproduced: 0,
            has_review: false,
        }
    }

    pub(super) fn print(&mut self, event: ReplayEvent<'_>) -> Result<(), Failure> {
        let output = self.output;
        let exit = match event {
            ReplayEvent::Selected(cases) => {
                self.columns = Columns::fitting(cases);
                self.selected = cases.len() as u64;
                Exit::Passed
            }
            ReplayEvent::Warning(message) => {
                output.error_line(&format!("warning: {message}"));
                Exit::Passed
            }
            ReplayEvent::Replayed(replayed) => self.replayed(replayed)?,
            ReplayEvent::Mirrored(mirrored) => self.mirrored(mirrored)?,
            ReplayEvent::Unforced(result) => self.unforced(result)?,
            ReplayEvent::Skipped => Exit::Inconclusive,
            ReplayEvent::Problem(problem) => {
                output.report_failure(&Failure::Files(vec![problem.diagnostic.clone()]));
                match problem.kind {
                    ProblemKind::Unsupported => Exit::Inconclusive,
                    _ => Exit::Usage,
                }
            }
            ReplayEvent::Stopped {
                case,
                schedule,
                failure,
            } => {
                let name = format!("{}: {schedule}", case.name());
                output.report_stopped(failure, &name, Some(case), self.report.format)?
            }
            ReplayEvent::Interrupted(message) => {
                output.error_line(message);
                Exit::Inconclusive
            }
        };
        self.exit = self.exit.combine(exit);
        Ok(())
    }

    fn replayed(&mut self, replayed: &ReplayReport) -> Result<Exit, Failure> {
        let output = self.output;
        let steps = self.report.steps;
        let is_confirmed = replayed.summary() == Summary::Confirmed;
        self.same += u64::from(is_confirmed);
        self.has_review |= replayed.is_for_review;
        if self.report.format == Format::Json {
            output.json(&report::json(replayed))?;
            if steps {
                output.json(&report::json_steps(replayed))?;
            }
        } else {
            let options = &output.render_options;
            output.line(&report::line(replayed, self.columns, options))?;
            if steps || options.verbose || !is_confirmed {
                output.line(&format!("\n{}", report::timeline(replayed, options)))?;
            }
        }
        Ok(match replayed.status() {
            Status::Pass => Exit::Passed,
            Status::Inconclusive => Exit::Inconclusive,
            _ => Exit::Failed,
        })
    }

    fn mirrored(&mut self, mirrored: &MirrorReport) -> Result<Exit, Failure> {
        let output = self.output;
        let agrees = mirrored.mirror.difference.is_none();
        self.same += u64::from(agrees);
        if self.report.format == Format::Json {
            output.json(&report::mirror_json(mirrored))?;
        } else {
            let options = &output.render_options;
            output.line(&report::mirror_line(mirrored, self.columns, options))?;
            let timeline = report::mirror_timeline(mirrored, options);
            if !timeline.is_empty() {
                output.line(&format!("\n{timeline}"))?;
            }
        }
        Ok(if agrees { Exit::Passed } else { Exit::Failed })
    }

    fn unforced(&mut self, result: &UnforcedReport) -> Result<Exit, Failure> {
        let output = self.output;
        let options = &self.output.render_options;
        match self.report.format {
            Format::Human => output.line(&unforced::text(result, self.columns, options))?,
            Format::Json => output.json(&unforced::json(result, self.command))?,
        }
        if result.is_reproduced() {
            self.reproduced += 1;
            return Ok(Exit::Passed);
        }
        self.not_reproduced += 1;
        Ok(Exit::Inconclusive)
    }

    /// Prints the summary, in which `verb` describes the schedules that matched.
    pub(super) fn finish(self, verb: &str) -> Result<Exit, Failure> {
        match self.report.format {
            Format::Human => {
                let unforced = unforced::summary(self.reproduced, self.not_reproduced);
                self.output
                    .line(&(report::summary(self.selected, self.same, verb) + &unforced))?;
            }
            Format::Json => {
                let same = self.same + self.reproduced;
                self.output.json(&json::replay_summary(
                    self.selected,
                    same,
                    self.exit.number(),
                ))?;
            }
        }
        Ok(self.exit)
    }
}
