//! `rowlock merge`: reports on a check that was divided into shards.

use std::path::PathBuf;

use rowlock_pipeline::run::{Failure, Suite};
use rowlock_pipeline::shard::{self, Shards};

use super::check;
use crate::args::{self, CheckFormat};
use crate::config;
use crate::exit::Exit;
use crate::output::Output;

/// Combine the results of a check that was divided with `check --shard`
///
/// Each part of such a check, called a shard, writes its results to a file. This command reads all
/// those files, and has the same report and exit code as the undivided check. The scenario files
/// must be at the same paths as when the shards ran. If a file is missing, given twice, damaged or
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
    /// Repeat each counterexample, which is a run that shows a bug, on a real database, as `rowlock
    /// check --confirm` does
    #[arg(long, help_heading = "Counterexamples")]
    confirm: bool,
    /// Save each counterexample in this directory as a schedule file, which lists its statements in
    /// order. `rowlock replay` runs such a file, and `rowlock show` prints it
    #[arg(long, value_name = "DIR", help_heading = "Counterexamples")]
    write_schedules: Option<PathBuf>,
    #[command(flatten)]
    sandbox: args::SandboxOption,
    #[command(flatten)]
    report: args::Report<CheckFormat>,
    #[command(flatten)]
    findings: args::Findings,
    /// Report how long the searches took, added up over all shards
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
        let loaded = check::load(&shards.paths()?, &config.options)?;
        let mut suite = Suite::select(&loaded, &config.options);
        shards.merge_into(&mut suite)?;
        check::report(suite, &config, output)
    })
}
