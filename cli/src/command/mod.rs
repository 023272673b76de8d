//! The subcommands, one per module, each with its arguments.

pub(crate) mod accept;
pub(crate) mod bench;
pub(crate) mod check;
pub(crate) mod completions;
pub(crate) mod list;
pub(crate) mod locks;
pub(crate) mod merge;
pub(crate) mod mirror;
pub(crate) mod replay;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod schema;
pub(crate) mod serve;
pub(crate) mod servers;
pub(crate) mod show;
pub(crate) mod spec;

use clap::{Parser, Subcommand};

use crate::args::{CheckOptions, Global};

const EXIT_CODES: &str = "\
Exit codes:
  0  Passed: no new problem was found, and every result is the expected one
  1  Failed: a bug was found, or a result is not the one that a scenario or schedule file expects
  2  The command line or an input file is invalid
  3  Inconclusive: for example, a limit was reached, the processes never conflicted, or the
     simulator does not support a feature that was used
  4  A server could not be started, reached or used, or a file could not be written
  5  Internal error: this is a bug in Rowlock; please report it
  6  For review: a result differs from running the requests or processes one after another, and
     only you can tell whether that is a bug";

/// Finds race conditions in database code by running it in different orders of its SQL statements
#[derive(Debug, Parser)]
#[command(name = "rowlock", version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands. [`crate::help`] assigns them to the sections of `--help`.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is only one")]
pub(crate) enum Command {
    Scan(scan::Args),
    Accept(accept::Args),
    Run(run::Args),
    Check(check::Args),
    Merge(merge::Args),
    Locks(locks::Args),
    Replay(replay::Args),
    // This tests the simulators. CONTRIBUTING.md describes it.
    #[command(hide = true)]
    Mirror(mirror::Args),
    Spec(spec::Args),
    Show(show::Args),
    List(list::Args),
    Serve(serve::Args),
    Servers(servers::Args),
    Schema(schema::Args),
    Completions(completions::Args),
    #[command(subcommand)]
    Bench(bench::Args),
}

impl Command {
    /// Returns the options of `check` or `run`, or `None` for another command.
    pub(crate) fn check_options(&mut self) -> Option<&mut CheckOptions> {
        match self {
            Command::Check(args) => Some(&mut args.options),
            Command::Run(args) => Some(&mut args.options),
            _ => None,
        }
    }

    /// Returns whether the command's exit code is a pass or fail result for all its inputs.
    pub(crate) fn is_pass_fail(&self) -> bool {
        match self {
            Command::Scan(_)
            | Command::Run(_)
            | Command::Check(_)
            | Command::Merge(_)
            | Command::Replay(_)
            | Command::Mirror(_)
            | Command::Spec(_) => true,
            Command::Accept(_)
            | Command::Show(_)
            | Command::List(_)
            | Command::Locks(_)
            | Command::Serve(_)
            | Command::Servers(_)
            | Command::Schema(_)
            | Command::Completions(_)
            | Command::Bench(_) => false,
        }
    }
}
