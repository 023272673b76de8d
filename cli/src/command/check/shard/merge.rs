//! `rowlock merge`: verifies that some shards make up one whole check, and reports on it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rowlock::input;
use rowlock::run::Failure;
use serde_json::Value;

use super::file::{self, Header};
use super::refuse_real_server;
use crate::args::{self, CheckFormat};
use crate::command::check::tasks::{self, Finished};
use crate::command::check::{Origin, Search, SelectedCase, report_scenarios, select_files, swarm};
use crate::config;
use crate::exit::Exit;
use crate::output::Output;

/// The number of missing shards that an error names.
const MISSING_SHOWN: usize = 20;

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
    /// Report how long the searches of each case took together
    #[arg(long, help_heading = "Report")]
    timings: bool,
}

/// The results of all shards, by the `case` and the `part` of their task.
type Results = BTreeMap<(usize, usize), Finished>;

/// Merges the shards and prints the report.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let (header, results) = read_all(&args.shards)?;
    let identity = header.identity;
    // The files supply only options of the search, and never a path to write or a permission.
    let options = serde_json::from_value(Value::Object(identity.options))
        .map_err(|error| Failure::Usage(file::other_build(&error)))?;
    let config = config::Check {
        allow_programs: args.allow_programs,
        ..config::Check::from_args(args::CheckOptions {
            confirm: args.confirm,
            sandbox: args.sandbox,
            write_schedules: args.write_schedules,
            report: args.report,
            timings: args.timings,
            ..options
        })?
    };
    refuse_real_server(&config)?;
    config.html.write_after(output, || {
        let paths: Vec<PathBuf> = identity.paths.iter().map(PathBuf::from).collect();
        require_in_project(&paths)?;
        let loaded = input::load_each_scenario(&paths, &config.filter)?;
        let files = select_files(&loaded, &config);
        let cases: Vec<&SelectedCase<'_>> = files.iter().flat_map(|file| &file.cases).collect();
        if let Some(path) = first_difference(&identity.files, &file::digests(&cases)) {
            return Err(Failure::Usage(format!(
                "{path} is not what the shards checked: the file, its setup or its server version \
                 was changed, or it was added or cannot be loaded here"
            )));
        }
        if config.confirm && !config.allow_programs && cases.iter().any(|s| s.case.has_programs()) {
            let message = "--confirm runs the programs of the scenarios; add --allow-programs";
            return Err(Failure::Usage(message.to_owned()));
        }
        let searches = join(&cases, results, header.shard.count.into(), &config)?;
        report_scenarios(&loaded, Origin::Files, Some(searches), &config, output)
    })
}

/// Fails if a shard names a scenario outside the project of the working directory.
fn require_in_project(paths: &[PathBuf]) -> Result<(), Failure> {
    let project = Project::of(Path::new("."));
    for path in paths {
        // A missing file is reported when it is loaded, as it was in the shards.
        if let Err(error) = project.resolve(path)
            && error.kind() == std::io::ErrorKind::PermissionDenied
        {
            return Err(Failure::Usage(format!("{}: {error}", path.display())));
        }
    }
    Ok(())
}

/// Reads the files, and verifies that they are all the shards of one check. Returns the header of
/// the first.
fn read_all(paths: &[PathBuf]) -> Result<(Header, Results), Failure> {
    let mut first: Option<(&Path, Header)> = None;
    let (mut seen, mut results) = (BTreeMap::new(), Results::new());
    for path in paths {
        let refuse = |reason: String| Failure::Usage(format!("{}: {reason}", path.display()));
        let (header, found) = file::read(path).map_err(refuse)?;
        if let Some((other, expected)) = &first
            && let Some(difference) = difference(&header, expected)
        {
            let other = other.display();
            return Err(refuse(format!(
                "this shard is from another check than {other}: {difference}"
            )));
        }
        let shard = header.shard;
        if let Some(other) = seen.insert(shard.number, path) {
            return Err(refuse(format!(
                "shard {}/{} was given twice, also as {}",
                shard.number,
                shard.count,
                other.display()
            )));
        }
        results.extend(found);
        first.get_or_insert((path, header));
    }
    let (_, header) = first.expect("the command line has at least one file");
    let count = header.shard.count;
    let missing = (1..=count).filter(|number| !seen.contains_key(number));
    let mut missing: Vec<String> = missing.map(|n| format!("{n}/{count}")).collect();
    if missing.len() > MISSING_SHOWN {
        let rest = missing.split_off(MISSING_SHOWN).len();
        missing.push(format!("and {rest} more"));
    }
    match &missing[..] {
        [] => Ok((header, results)),
        [one] => Err(Failure::Usage(format!("shard {one} is missing"))),
        all => Err(Failure::Usage(format!(
            "missing shards: {}",
            all.join(", ")
        ))),
    }
}

/// Describes how the check of a shard differs from the `expected` one, if it does.
fn difference(header: &Header, expected: &Header) -> Option<String> {
    let (count, other_count) = (header.shard.count, expected.shard.count);
    if count != other_count {
        return Some(format!("it is one of {count} shards, not of {other_count}"));
    }
    let (own, other) = (&header.identity, &expected.identity);
    if own.paths != other.paths {
        let (own, other) = (own.paths.join(" "), other.paths.join(" "));
        return Some(format!("it checked `{own}`, not `{other}`"));
    }
    let mut names = own.options.keys().chain(other.options.keys());
    if let Some(name) = names.find(|name| own.options.get(*name) != other.options.get(*name)) {
        let dashes = if name.starts_with("ROWLOCK") {
            ""
        } else {
            "--"
        };
        let [own, other] = [own, other].map(|identity| match identity.options.get(name) {
            None | Some(Value::Null) => "unset".to_owned(),
            Some(value) => value.to_string(),
        });
        return Some(format!("{dashes}{name} is {own}, not {other}"));
    }
    let path = first_difference(&own.files, &other.files)?;
    Some(format!(
        "they differ in {path}, its setup or its server version"
    ))
}

/// Compares two lists of paths and digests, and returns a path in which they differ.
fn first_difference(a: &[(String, String)], b: &[(String, String)]) -> Option<String> {
    if a == b {
        return None;
    }
    let mut all = a.iter().chain(b);
    let unmatched = all.clone().find(|f| !a.contains(f) || !b.contains(f));
    Some(unmatched.or_else(|| all.next())?.0.clone())
}

/// Returns the search of each case.
///
/// # Errors
/// Fails if a task has no result, unless an earlier member has ended its swarm.
fn join(
    cases: &[&SelectedCase<'_>],
    mut results: Results,
    shards: usize,
    config: &config::Check,
) -> Result<Vec<Search>, Failure> {
    let mut searches: Vec<Search> = cases.iter().map(|_| None).collect();
    for tasks in tasks::divide(cases, config, shards).chunk_by(|a, b| a.case == b.case) {
        let (case, mut parts) = (tasks[0].case, Vec::new());
        for task in tasks {
            let Some(result) = results.remove(&(case, task.part)) else {
                let named = &cases[case].named;
                return Err(Failure::Usage(format!(
                    "the shards lack a search of {}, {}",
                    named.file,
                    named.label()
                )));
            };
            let is_last = config.swarm.is_some() && swarm::is_decisive(&result.outcome);
            parts.push(result);
            if is_last {
                break;
            }
        }
        searches[case] = Some(tasks::join(parts, config));
    }
    Ok(searches)
}
