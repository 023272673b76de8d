//! `rowlock merge`: reports on a check that was divided into shards.

use std::path::PathBuf;

use rowlock_pipeline::input;
use rowlock_pipeline::run::{Failure, Suite};
use rowlock_pipeline::shard::{self, Shards};

use super::check;
use crate::args::{self, CheckFormat};
use crate::config;
use crate::exit::Exit;
use crate::output::Output;

/// Report on a check that was divided with `check --shard`
///
/// Prints the same report and has the same exit code as the undivided check. The scenario files
/// must be at the paths that the shards were given. If a shard is missing, repeated, damaged or
/// from another check, there is no report and the exit code is 2.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  rowlock check scenarios --shard 1/2 --shard-file 1.shard
  rowlock check scenarios --shard 2/2 --shard-file 2.shard
  rowlock merge 1.shard 2.shard --format junit > junit.xml")]
pub(crate) struct Args {
    /// The files of all shards, in any order
    #[arg(required = true, value_name = "FILE")]
    shards: Vec<PathBuf>,
    /// Let --confirm run the programs that the scenario files name; use this only for files that
    /// you trust
    #[arg(long)]
    allow_programs: bool,
    /// Rerun each counterexample on a real server, as `rowlock check --confirm` does
    #[arg(long, help_heading = "Counterexamples")]
    confirm: bool,
    /// Write each counterexample to a schedule file in this directory
    #[arg(long, value_name = "DIR", help_heading = "Counterexamples")]
    write_schedules: Option<PathBuf>,
    #[command(flatten)]
    sandbox: args::SandboxOption,
    #[command(flatten)]
    report: args::Report<CheckFormat>,
    #[command(flatten)]
    findings: args::Findings,
    /// Report how long the searches of each case took together
    #[arg(long, help_heading = "Report")]
    timings: bool,
}

/// Merges the shards and prints the report.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let shards = Shards::read(&args.shards)?;
    // The files supply only options of the search, and never a path to write or a permission.
    let options = args::CheckOptions {
        confirm: args.confirm,
        sandbox: args.sandbox,
        write_schedules: args.write_schedules,
        report: args.report,
        findings: args.findings,
        timings: args.timings,
        ..shards.options()?
    };
    let config = config::Check::from_args(options, args.allow_programs)?;
    shard::refuse_real_server(&config.options)?;
    output.with_html(&config.options.html, config.is_human(), || {
        let loaded = input::load_each_scenario(&shards.paths()?, &config.options.filter)?;
        let mut suite = Suite::select(&loaded, &config.options);
        shards.merge_into(&mut suite)?;
        check::report(suite, &config, output)
    })
}
