//! `rowlock check --shard I/N`: runs every Nth task of a check and saves the results in a file.

use std::path::PathBuf;
use std::{env, io, process, thread};

use rowlock_pipeline::report::text::pluralize;
use rowlock_pipeline::run::{Failure, Suite};
use rowlock_pipeline::shard::{self, Job, Shard};
use rowlock_pipeline::supervise;
use serde_json::{Map, Value};

use crate::args::{self, CheckFormat};
use crate::exit::Exit;
use crate::output::Output;
use crate::progress::ProgressBar;
use crate::{config, interrupt};

/// The options of `rowlock check` that concern shards. The hidden ones are for `rowlock.dask`.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Several machines")]
#[group(skip)]
pub(crate) struct Args {
    /// Divide the check into N parts, called shards, and run only part I, such as 1/4. A shard
    /// reports no verdict; run `rowlock merge` on the files of all shards to get one
    #[arg(long, value_name = "I/N", requires = "shard_file")]
    shard: Option<Shard>,
    /// File to which --shard writes its results
    #[arg(long, value_name = "FILE", requires = "shard")]
    shard_file: Option<PathBuf>,
    /// Print the number of tasks and the input files as JSON, and run nothing
    #[arg(long, hide = true, conflicts_with = "shard")]
    describe_tasks: bool,
}

impl Args {
    /// Returns whether the command is something other than an ordinary check.
    pub(super) fn is_requested(&self) -> bool {
        self.shard.is_some() || self.describe_tasks
    }
}

/// Runs one shard.
pub(super) fn run(args: super::Args, output: &Output) -> Result<Exit, Failure> {
    refuse_report_options(&args.options)?;
    let described = describe_options(&args)?;
    let watches_stdin = args.options.caller == Some(crate::args::Caller::Dask);
    let config = config::Check::from_args(args.options, args.allow_programs)?;
    let options = config.options;
    shard::refuse_real_server(&options)?;
    let loaded = super::load(&args.paths, &options)?;
    let suite = Suite::select(&loaded, &options);
    suite.require_cases()?;
    let (Some(shard), Some(file)) = (args.shard.shard, &args.shard.shard_file) else {
        let description = serde_json::json!({
            "tasks": Shard::WHOLE.task_counts(&suite).1,
            "files": shard::input_paths(&suite),
            "baseline": config.baseline.exists().then(|| config.baseline.display().to_string()),
            "has_programs": suite.has_programs(),
        });
        output.json(&description.to_string())?;
        return Ok(Exit::Passed);
    };

    interrupt::install_handler();
    if watches_stdin {
        thread::spawn(exit_with_stdin);
    }
    let job = Job {
        file,
        paths: &args.paths,
        options: described,
    };
    let (own, all) = shard.task_counts(&suite);
    let count = shard.run(&suite, job, &ProgressBar::new(output, own))?;
    output.error_line(&format!(
        "shard {shard}: ran {count} of {}\nthis is not a verdict; run `rowlock merge` on the files of \
         all shards",
        pluralize(all as u64, "task"),
    ));
    Ok(Exit::Passed)
}

/// Returns everything on the command line and in the environment that can change the result of a
/// search. Options are named as on the command line, without the leading dashes.
fn describe_options(args: &super::Args) -> Result<Map<String, Value>, Failure> {
    let Ok(Value::Object(mut options)) = serde_json::to_value(&args.options) else {
        return Err(Failure::Internal(
            "internal error: the options cannot be serialized; this is a bug in Rowlock; please \
             report it"
                .to_owned(),
        ));
    };
    options.insert("allow-programs".to_owned(), args.allow_programs.into());
    let plans = env::var("ROWLOCK_PLANS").ok().filter(|v| !v.is_empty());
    options.insert("ROWLOCK_PLANS".to_owned(), plans.into());
    Ok(options)
}

/// Rejects the options that a shard would ignore.
fn refuse_report_options(options: &args::CheckOptions) -> Result<(), Failure> {
    let given = [
        ("--format", options.report.format != CheckFormat::Human),
        ("--steps", options.report.steps),
        ("--html", options.report.html.is_some()),
        ("--timings", options.timings),
        ("--update-baseline", options.findings.update_baseline),
        ("--fail-on", options.findings.fail_on.is_some()),
        ("--confirm", options.confirm),
        ("--write-schedules", options.write_schedules.is_some()),
    ];
    match given.iter().find(|(_, is_given)| *is_given) {
        Some((name, _)) => Err(Failure::Usage(format!(
            "a shard reports no verdict; pass {name} to `rowlock merge` instead"
        ))),
        None => Ok(()),
    }
}

fn exit_with_stdin() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    supervise::kill_programs();
    process::exit(Exit::Inconclusive.number().into());
}
