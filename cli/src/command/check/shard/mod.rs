//! `rowlock check --shard I/N`: runs every Nth task of a check and saves the results in a file.
//!
//! A shard reports no verdict. [`merge`] reads all files, and then does everything that a check
//! does after its searches, so both commands print the same report.

mod file;
pub(crate) mod merge;

use std::path::PathBuf;
use std::str::FromStr;
use std::{io, process, thread};

use rowlock::internals::reports::layout::pluralize;
use rowlock::run::Failure;
use rowlock::{input, supervise};

use super::tasks::{self, Runner};
use super::{Origin, SelectedCase, hints, select_files, swarm, validate};
use crate::args::{self, CheckFormat};
use crate::exit::Exit;
use crate::output::Output;
use crate::progress::ProgressBar;
use crate::{config, interrupt};
use file::{Header, Identity};

/// The options of `rowlock check` that concern shards. The hidden ones are for `rowlock.dask`.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Several machines")]
#[group(skip)]
pub(crate) struct Args {
    /// Run only part I of N of the searches, such as 1/4, and report no verdict; `rowlock merge`
    /// reports on all parts
    #[arg(long, value_name = "I/N", requires = "shard_file")]
    shard: Option<Shard>,
    /// File to which --shard writes its results
    #[arg(long, value_name = "FILE", requires = "shard")]
    shard_file: Option<PathBuf>,
    /// Print the number of tasks and the input files as JSON, and run nothing
    #[arg(long, hide = true, conflicts_with = "shard")]
    describe_tasks: bool,
    /// Skip the members of a case's swarm that follow one which another shard found decisive
    #[arg(long, hide = true, num_args = 2, value_names = ["CASE", "MEMBER"], requires = "shard")]
    swarm_end: Vec<usize>,
    /// Exit when standard input is closed, so as not to outlive a worker that is killed
    #[arg(long, hide = true, requires = "shard")]
    watch_stdin: bool,
}

impl Args {
    /// Returns whether the command is something other than an ordinary check.
    pub(super) fn is_requested(&self) -> bool {
        self.shard.is_some() || self.describe_tasks
    }
}

/// One of the parts of a check.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
struct Shard {
    /// Counted from 1.
    number: u16,
    count: u16,
}

impl Shard {
    /// Returns whether the shard runs the task at this position.
    fn owns(self, position: usize) -> bool {
        position % usize::from(self.count) + 1 == usize::from(self.number)
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Shard, Self::Err> {
        match text.split_once('/').map(|(i, n)| (i.parse(), n.parse())) {
            Some((Ok(number @ 1..), Ok(count))) if number <= count => Ok(Shard { number, count }),
            _ => Err("expected I/N with 1 <= I <= N <= 65535, such as 1/4"),
        }
    }
}

/// Runs one shard.
pub(super) fn run(args: args::Check, output: &Output) -> Result<Exit, Failure> {
    refuse_report_options(&args.options)?;
    let options = file::describe_options(&args)?;
    let config = config::Check {
        allow_programs: args.allow_programs,
        is_shard: true,
        ..config::Check::from_args(args.options)?
    };
    refuse_real_server(&config)?;
    let loaded = input::load_each_scenario(&args.paths, &config.filter)?;
    let files = select_files(&loaded, &config);
    let cases: Vec<&SelectedCase<'_>> = files.iter().flat_map(|file| &file.cases).collect();
    if files.is_empty() {
        return Err(Failure::Usage(hints::no_case(Origin::Files)));
    }
    if cases.is_empty() {
        let errors = files.iter().flat_map(|file| file.errors);
        return Err(Failure::Files(errors.cloned().collect()));
    }
    validate(&cases, &config)?;
    let (Some(shard), Some(path)) = (args.shard.shard, &args.shard.shard_file) else {
        let description = serde_json::json!({
            "tasks": tasks::divide(&cases, &config, 1).len(),
            "files": file::input_paths(&cases),
            "has_programs": cases.iter().any(|selected| selected.case.has_programs()),
        });
        output.json(&description.to_string())?;
        return Ok(Exit::Passed);
    };

    file::reserve(path)?;
    interrupt::install_handler();
    if args.shard.watch_stdin {
        thread::spawn(exit_with_stdin);
    }
    let all = tasks::divide(&cases, &config, shard.count.into());
    let own = all.iter().enumerate().filter(|(at, _)| shard.owns(*at));
    let own: Vec<_> = own.map(|(_, task)| *task).collect();
    let bar = ProgressBar::new(output, own.len());
    let runner = Runner::new(&cases, &config, &bar);
    for end in args.shard.swarm_end.chunks_exact(2) {
        runner.end_swarm(end[0], end[1]);
    }
    let results = runner.run(&own, || bar.advance());
    bar.clear();
    if supervise::is_interrupted() {
        return Err(Failure::Incomplete(
            "interrupted; the shard has no results".to_owned(),
        ));
    }

    let swarm_ends = (results.iter())
        .filter(|(_, result)| config.swarm.is_some() && swarm::is_decisive(&result.outcome))
        .map(|(task, _)| (task.case, task.part));
    let header = Header {
        shard,
        swarm_ends: swarm_ends.collect(),
        identity: Identity::new(&args.paths, options, &cases),
    };
    let summary = format!(
        "shard {}/{}: ran {} of {}\nthis is not a verdict; run `rowlock merge` on the files of all \
         shards",
        shard.number,
        shard.count,
        results.len(),
        pluralize(all.len() as u64, "task"),
    );
    file::write(path, &header, results)?;
    output.error_line(&summary);
    Ok(Exit::Passed)
}

/// Rejects the options that a shard would ignore.
fn refuse_report_options(options: &args::CheckOptions) -> Result<(), Failure> {
    let given = [
        ("--format", options.report.format != CheckFormat::Human),
        ("--steps", options.report.steps),
        ("--html", options.report.html.is_some()),
        ("--timings", options.timings),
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

fn refuse_real_server(config: &config::Check) -> Result<(), Failure> {
    match config.real {
        Some(_) => Err(Failure::Usage(
            "--on: a search on a real server cannot be divided into shards".to_owned(),
        )),
        None => Ok(()),
    }
}

fn exit_with_stdin() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    rowlock::internals::program::kill_all();
    process::exit(Exit::Inconclusive.number().into());
}
