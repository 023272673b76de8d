//! `rowlock spec`: runs specs written for PostgreSQL's isolation tester.

use std::path::{Path, PathBuf};

use rowlock_engine::interrupt as limits;
use rowlock_pipeline::live::Sandbox;
use rowlock_pipeline::replay::Target;
use rowlock_pipeline::report::json;
use rowlock_pipeline::run::{Failure, Source};
use rowlock_pipeline::{Isolation, Limits, input, supervise};
use rowlock_scenarios::files::{FileKind, Project};
use rowlock_scenarios::spec::{
    Difference, Expected, PermutationResult, PermutationStatus, Spec, SpecError, SpecHarness,
    run as run_spec,
};
use rowlock_sim::spec_harness::SimSpecHarness;

use crate::args::{self, Format};
use crate::config::parse_resources;
use crate::exit::Exit;
use crate::interrupt;
use crate::output::Output;

/// Run the .spec files of PostgreSQL's isolation tests, as its isolationtester does
///
/// A spec defines the steps of several sessions, and permutations, which are the orders in which to
/// run those steps. By default, this command prints the output of each permutation.
///
/// With `--expected`, it compares the output with the files in a directory instead: `NAME.out`, or
/// one of the alternatives `NAME_0.out` to `NAME_9.out`. The exit code is 0 only if every
/// permutation matches.
///
/// With `--against`, it compares the output with that of another server. Because the output of a
/// real server can vary, a permutation matches if any of several runs there has the same output.
///
/// To search all orders of a spec's sessions instead, give the file to `rowlock check`. Each session
/// then becomes a process that continues after an error, and the teardown is not run. The order of a
/// permutation is ignored, but each distinct choice of steps is checked separately. The clock can
/// advance once per run, so that one timeout can expire. An error in any order violates one of the
/// properties `no deadlock`, `no serialization failure`, `no lock failure`, `no cancelled statement` and
/// `no other error`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock spec deadlock-hard.spec --on sim
  rowlock spec specs --on sim --expected expected
  rowlock spec specs --on sim --against postgres --isolation 'repeatable read'
  rowlock spec specs/nowait.spec --on postgres --isolation serializable --permutations 1-3")]
pub(crate) struct Args {
    /// Spec files, or directories that contain them
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    target: args::Target,
    /// Default isolation level of the sessions, such as 'repeatable read'
    #[arg(long, value_name = "LEVEL")]
    isolation: Option<String>,
    /// Compare with the expected output files in this directory
    #[arg(long, value_name = "DIR", conflicts_with = "against")]
    expected: Option<PathBuf>,
    /// Compare with the output of this server (same values as `--on`)
    #[arg(long, value_name = "SERVER")]
    against: Option<String>,
    /// Maximum number of times to run a spec on the `--against` server while outputs differ
    #[arg(long, value_name = "N", default_value_t = 3, requires = "against")]
    tries: u32,
    /// Run only these permutations, by number or range, such as 7 or 3-5 (repeatable)
    #[arg(long, value_name = "A-B")]
    permutations: Vec<String>,
    /// Output format; JSON has one object per permutation
    #[arg(long, value_name = "FORMAT", default_value = "human")]
    format: Format,
    #[command(flatten, next_help_heading = "Limits")]
    resources: args::Resources,
}

/// The configuration of `rowlock spec`.
#[derive(Clone, Debug)]
struct Config {
    paths: Vec<PathBuf>,
    target: Target,
    sandbox: Sandbox,
    isolation: Option<Isolation>,
    expected: Option<PathBuf>,
    /// The server to compare with.
    against: Option<Target>,
    /// The maximum number of times to run a file on that server.
    tries: u32,
    /// The permutations to run, numbered from 1. An empty list selects all of them.
    permutations: Vec<std::ops::RangeInclusive<usize>>,
    format: Format,
    limits: Limits,
    stopwatch: supervise::Stopwatch,
}

impl Config {
    /// Validates and converts the parsed arguments.
    fn from_args(args: Args) -> Result<Config, Failure> {
        let level = |level: &String| level.to_lowercase().parse();
        let isolation = args.isolation.as_ref().map(level).transpose();
        let against = args.against.map(|on| args::Target {
            on,
            ..args.target.clone()
        });
        Ok(Config {
            paths: args.paths,
            target: args.target.parse()?,
            sandbox: args.target.sandbox.into(),
            isolation: isolation.map_err(|e| Failure::Usage(format!("--isolation: {e}")))?,
            expected: args.expected,
            against: against.map(|args| args.parse()).transpose()?,
            tries: args.tries.max(1),
            permutations: args
                .permutations
                .iter()
                .map(|text| parse_range(text))
                .collect::<Result<_, _>>()?,
            format: args.format,
            limits: parse_resources(&args.resources)?,
            stopwatch: supervise::Stopwatch::default(),
        })
    }
}

/// Parses a number such as `7` or a range such as `3-5`.
fn parse_range(text: &str) -> Result<std::ops::RangeInclusive<usize>, Failure> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if 1 <= first && first <= last => Ok(first..=last),
        _ => Err(Failure::Usage(format!(
            "--permutations {text}: expected a positive number or a range, such as 7 or 3-5"
        ))),
    }
}

/// Runs every spec file.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let config = &Config::from_args(args)?;
    let mut exit = Exit::Passed;
    let mut total = Count::default();
    let paths = config.paths.clone();
    let specs = supervise::load(&config.limits, move || load_specs(&paths))?;
    let mut harnesses = Harnesses {
        primary: open_harness(&config.target, config)?,
        reference: match &config.against {
            Some(target) => Some(open_harness(target, config)?),
            None => None,
        },
    };
    let mut targets = config.against.iter().chain([&config.target]);
    if targets.all(|target| matches!(target, Target::Simulator(_))) {
        interrupt::install_handler();
    }
    for (source, spec) in specs {
        let (found, count) = run_file(config, &source, &spec, &mut harnesses, output)?;
        total.add(count);
        exit = exit.combine(found);
    }
    let label = match (&config.expected, &config.against) {
        (Some(_), _) => "as expected",
        (None, Some(_)) => "matched on both servers",
        (None, None) => "",
    };
    if config.format == Format::Json {
        output.json(&json::spec_summary(
            total.total,
            total.passed,
            exit.number(),
        ))?;
    } else if !label.is_empty() {
        output.line(&format!(
            "{} of {} permutations {label}, {} unsupported",
            total.passed, total.total, total.unsupported
        ))?;
    }
    Ok(exit)
}

/// The harnesses that the specs run on.
struct Harnesses {
    primary: Box<dyn SpecHarness>,
    /// The harness whose output serves as the reference, if `--against` is given.
    reference: Option<Box<dyn SpecHarness>>,
}

fn open_harness(target: &Target, config: &Config) -> Result<Box<dyn SpecHarness>, Failure> {
    match target {
        Target::Simulator(_) => {
            let version = target.default_versions()?.postgres;
            Ok(Box::new(SimSpecHarness::new(version, config.isolation)))
        }
        Target::Live(target) => {
            rowlock_real::LiveSpecHarness::open(target, config.isolation, config.sandbox)
                .map(|harness| Box::new(harness) as Box<dyn SpecHarness>)
                .map_err(|error| Failure::Environment(error.message))
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    total: u64,
    passed: u64,
    unsupported: u64,
}

impl Count {
    fn add(&mut self, other: Count) {
        self.total += other.total;
        self.passed += other.passed;
        self.unsupported += other.unsupported;
    }
}

/// Runs one spec file and reports the results.
fn run_file(
    config: &Config,
    source: &Source,
    spec: &Spec,
    harnesses: &mut Harnesses,
    output: &Output,
) -> Result<(Exit, Count), Failure> {
    let name = Path::new(&*source.path)
        .file_stem()
        .map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    let head = spec.header();
    let prints = !has_reference(config) && config.format == Format::Human;
    if prints {
        for step in spec.unused_steps() {
            output.error_line(&format!("unused step name: {step}"));
        }
        let sessions = spec.sessions.len();
        output.line(&format!("Parsed test spec with {sessions} sessions"))?;
    }
    let is_selected = |number: usize| {
        let ranges = &config.permutations;
        ranges.is_empty() || ranges.iter().any(|range| range.contains(&number))
    };
    let mut runs: Vec<PermutationResult> = Vec::new();
    let mut written = Ok(());
    let ended = config.stopwatch.run(&config.limits, || {
        // A real server cannot be interrupted, but it need not start another permutation.
        let is_due = |number| is_selected(number) && limits::poll_now().is_ok();
        run_spec(spec, &name, &mut *harnesses.primary, is_due, |run| {
            if prints && written.is_ok() {
                written = output.write(&run.output);
            }
            runs.push(run);
        })
    });
    written?;
    let mut exit = Exit::Passed;
    let report_stopped = |failure: Failure, done: usize| {
        let name = format!("{}, after {done} permutations", source.path);
        output.report_stopped(&failure, &name, None, config.format)
    };
    let ended = match ended {
        Ok(ended) => ended,
        Err(failure) => {
            exit = report_stopped(failure, runs.len())?;
            Ok(())
        }
    };
    if let Err(error) = ended {
        match error {
            SpecError::Harness(error) => return Err(Failure::Environment(error.message)),
            error @ SpecError::Setup(_) => {
                output.error_line(&format!("{}: {error}", source.path));
                exit = Exit::Failed;
            }
        }
    }
    let differences = match (&config.expected, &mut harnesses.reference) {
        (Some(directory), _) => {
            let expected = read_expected(directory, &name)?;
            let outputs: Vec<(usize, &str)> =
                runs.iter().map(|r| (r.number, r.output.as_str())).collect();
            expected.compare(&head, &outputs)
        }
        (None, Some(other)) => {
            let compare = || compare_with_server(config.tries, spec, &name, &mut **other, &runs);
            match config.stopwatch.run(&config.limits, compare) {
                Ok(differences) => differences?,
                Err(failure) => {
                    exit = exit.combine(report_stopped(failure, 0)?);
                    Vec::new()
                }
            }
        }
        (None, None) => vec![None; runs.len()],
    };
    let mut count = Count::default();
    count.total = (1..=spec.permutations.len())
        .filter(|n| is_selected(*n))
        .count() as u64;
    for (run, difference) in runs.iter().zip(&differences) {
        count.unsupported += u64::from(matches!(run.status, PermutationStatus::Unsupported(_)));
        let passed = run.status == PermutationStatus::Complete && difference.is_none();
        count.passed += u64::from(passed);
        exit = exit.combine(match &run.status {
            PermutationStatus::Complete if passed => Exit::Passed,
            PermutationStatus::Unsupported(_) => Exit::Inconclusive,
            _ => Exit::Failed,
        });
        match config.format {
            Format::Json => output.json(&json_line(config, &name, run, difference.as_ref()))?,
            Format::Human => print_failure(&name, run, difference.as_ref(), output)?,
        }
    }
    if has_reference(config) && config.format == Format::Human {
        output.line(&format!("{name}: {} of {}", count.passed, count.total))?;
    }
    Ok((exit, count))
}

fn has_reference(config: &Config) -> bool {
    config.expected.is_some() || config.against.is_some()
}

/// Runs the permutations on the reference server and returns the first difference for each. Retries
/// up to `tries` times while any permutation differs; a permutation matches if any attempt printed
/// the same output.
fn compare_with_server(
    tries: u32,
    spec: &Spec,
    name: &str,
    other: &mut dyn SpecHarness,
    runs: &[PermutationResult],
) -> Result<Vec<Option<Difference>>, Failure> {
    let mut differences: Vec<Option<Difference>> = Vec::new();
    // Unsupported permutations are not compared.
    let is_supported =
        |run: &&PermutationResult| !matches!(run.status, PermutationStatus::Unsupported(_));
    if !runs.iter().any(|run| is_supported(&run)) {
        return Ok(vec![None; runs.len()]);
    }
    for _ in 0..tries {
        let mut reference_runs: Vec<PermutationResult> = Vec::new();
        // Rerun all permutations, because each one inherits session state from the previous one.
        let is_selected = |number: usize| {
            let mut runs = runs.iter().filter(is_supported);
            runs.any(|run| run.number == number) && limits::poll_now().is_ok()
        };
        match run_spec(spec, name, other, is_selected, |run| {
            reference_runs.push(run)
        }) {
            Ok(()) | Err(SpecError::Setup(_)) => {}
            Err(SpecError::Harness(error)) => return Err(Failure::Environment(error.message)),
        }
        let found = runs.iter().map(|run| {
            if !is_supported(&run) {
                return None;
            }
            let same = reference_runs
                .iter()
                .find(|other| other.number == run.number);
            let output = same.map_or("", |other| &other.output);
            Difference::first(output, &run.output)
        });
        differences = if differences.is_empty() {
            found.collect()
        } else {
            let before = differences.into_iter();
            before.zip(found).map(|(old, new)| old.and(new)).collect()
        };
        if differences.iter().all(Option::is_none) {
            break;
        }
    }
    Ok(differences)
}

/// Reads a spec's expected output, `NAME.out`, and its alternatives `NAME_0.out` to `NAME_9.out`.
fn read_expected(directory: &Path, name: &str) -> Result<Expected, Failure> {
    let project = Project::of(directory);
    let outputs = std::iter::once(format!("{name}.out"))
        .chain((0..10).map(|n| format!("{name}_{n}.out")))
        .map(|file| directory.join(file))
        .filter(|file| file.exists())
        .map(|file| {
            let text = project.read(&file, FileKind::Report);
            text.map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))
        })
        .collect::<Result<Vec<String>, Failure>>()?;
    if outputs.is_empty() {
        Err(Failure::Usage(format!(
            "expected output `{name}.out` not found in {}",
            directory.display()
        )))
    } else {
        Ok(Expected { outputs })
    }
}

fn json_line(
    config: &Config,
    name: &str,
    run: &PermutationResult,
    difference: Option<&Difference>,
) -> String {
    let (ending, reason) = match &run.status {
        PermutationStatus::Complete => ("complete", None),
        PermutationStatus::Unsupported(feature) => ("unsupported", Some(feature.as_str())),
        PermutationStatus::Stuck(message) => ("stuck", Some(message.as_str())),
    };
    let equal = has_reference(config)
        .then_some(run.status == PermutationStatus::Complete && difference.is_none());
    json::spec_permutation(name, run.number, ending, reason, equal, difference)
}

/// Prints a failed or unsupported permutation in human-readable form. Prints nothing on success.
fn print_failure(
    name: &str,
    run: &PermutationResult,
    difference: Option<&Difference>,
    output: &Output,
) -> Result<(), Failure> {
    let location = format!("{name}, permutation {}", run.number);
    match &run.status {
        PermutationStatus::Unsupported(feature) => {
            output.error_line(&format!("{location}: unsupported: {feature}"))
        }
        PermutationStatus::Stuck(reason) => output.error_line(&format!("{location}: {reason}")),
        PermutationStatus::Complete => {
            if let Some(difference) = difference {
                output.line(&format!("{location}, line {}:", difference.line))?;
                let show = |sign: char, line: &Option<String>| match line {
                    Some(line) => output.line(&format!("  {sign} {line}")),
                    None => Ok(()),
                };
                show('-', &difference.expected)?;
                show('+', &difference.actual)?;
            }
        }
    }
    Ok(())
}

/// Reads the isolation specs in `paths`.
///
/// # Errors
/// Returns the diagnostics of all invalid files. Nothing runs if any file is invalid.
fn load_specs(paths: &[PathBuf]) -> Result<Vec<(Source, Spec)>, Failure> {
    let mut problems = Vec::new();
    let mut specs = Vec::new();
    for file in input::expand_paths(paths, &["spec"])? {
        match input::read_source(&file, FileKind::Scenario) {
            Ok(source) => match Spec::parse(&source) {
                Ok(spec) => specs.push((source, spec)),
                Err(error) => problems.extend(input::diagnostics(&error)),
            },
            Err(problem) => problems.push(*problem),
        }
    }
    if problems.is_empty() {
        Ok(specs)
    } else {
        Err(Failure::Files(problems))
    }
}
