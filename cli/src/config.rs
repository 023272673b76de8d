//! Validated command configuration. Converts parsed arguments by resolving names, converting units
//! and applying defaults.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rowlock_pipeline::baseline::Baseline;
use rowlock_pipeline::input::CaseFilter;
use rowlock_pipeline::live::{Target as LiveTarget, newest_tested_before, resolve_target};
use rowlock_pipeline::replay::Target;
use rowlock_pipeline::report::HtmlReport;
use rowlock_pipeline::report::policy::{FailOn, Policy};
use rowlock_pipeline::run::test_options::HtmlFiles;
use rowlock_pipeline::run::{
    CheckOptions, ExploreOptions, Failure, Origin, ProgramLimits, RealServer, ReplayHints,
    SearchMode, TestCheck, TestPlace,
};
use rowlock_pipeline::settings::Settings;
use rowlock_pipeline::{DatabaseName, Guarantee, Isolation, Limits, Random, Reductions, Threads};

use crate::args;

/// The seed if neither `--seed` nor a scenario gives one.
const DEFAULT_SEED: u64 = 1;

/// The configuration of `rowlock check` and `rowlock run`.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    pub(crate) options: CheckOptions,
    /// The seed, which is reported even if the search is not random.
    pub(crate) seed: u64,
    /// Whether JSON output includes each counterexample as text.
    pub(crate) draw: bool,
    pub(crate) report: args::Report<args::CheckFormat>,
    /// The files for the `--html` in `ROWLOCK_OPTIONS`.
    pub(crate) added_html: Option<HtmlFiles>,
    /// Whether the test asserts a pass, so that every other exit code fails it.
    pub(crate) expects_pass: bool,
    /// Whether `ROWLOCK_OPTIONS` has changed an option that the search depends on.
    pub(crate) has_altered_search: bool,
    /// The shell command that renews the regression file of the test, if this check can tell whether
    /// that file still applies.
    pub(crate) renewing_command: Option<String>,
    /// The file of the baseline, which need not exist.
    pub(crate) baseline: PathBuf,
}

impl args::Findings {
    /// Returns the directory of the project, which is empty for the working directory.
    pub(crate) fn directory(&self) -> &Path {
        self.project.as_deref().unwrap_or(Path::new(""))
    }

    /// Reads the baseline, and returns its path and the policy. `fail_on` applies without the option.
    pub(crate) fn read(
        &self,
        settings: &Settings,
        fail_on: Option<FailOn>,
    ) -> Result<(PathBuf, Policy), Failure> {
        let named = self.baseline.as_ref().or(settings.baseline.as_ref());
        if let Some(path) = named.filter(|path| !path.exists() && !self.update_baseline) {
            return Err(Failure::Usage(format!(
                "the baseline {} does not exist; to start a new one, create an empty file",
                path.display()
            )));
        }
        let path = named.map_or_else(|| self.directory().join(Baseline::FILE), PathBuf::clone);
        let policy = Policy {
            entries: Baseline::read(&path)?.entries(),
            accepts_all: self.update_baseline,
            fail_on: self.fail_on.or(fail_on).unwrap_or_default(),
        };
        Ok((path, policy))
    }
}

impl args::CheckOptions {
    /// Describes this check if a test makes it.
    fn test_check(&self) -> Option<TestCheck> {
        let project = self.findings.directory();
        let mut test = TestCheck::new(self.test_name.as_ref()?, project, self.expects.is_some());
        if let Some((file, key)) = self.test_file.as_ref().zip(self.test_id.as_ref()) {
            test.set_place(TestPlace::new(file, key, project));
        }
        test.may_save = !self.has_altered_search;
        Some(test)
    }
}

fn parse_program_limits(args: &args::Limits) -> Result<ProgramLimits, Failure> {
    let mut limits = ProgramLimits {
        repeats: args.program_repeats,
        is_interrupted: rowlock_pipeline::supervise::is_interrupted,
        ..ProgramLimits::default()
    };
    if let Some(timeout) = &args.program_timeout {
        let timeout_ms = parse_time_ms("--program-timeout", timeout)?;
        limits.set_timeout(Duration::from_millis(timeout_ms));
    }
    Ok(limits)
}

impl Check {
    /// Like [`from_args`](Self::from_args), for a command that both searches and reports. Such a
    /// command can replay a saved order, and prints its own arguments for that purpose.
    pub(crate) fn with_replays(
        args: args::CheckOptions,
        allow_programs: bool,
    ) -> Result<Check, Failure> {
        let project = args.findings.directory().to_owned();
        let test = args.test_check();
        let added_html = args.added_html.as_ref().zip(test.as_ref());
        let added_html = added_html.map(|(file, test)| HtmlFiles::new(file, test.stem()));
        let added_html = added_html.transpose().map_err(Failure::Usage)?;
        let mut check = Check::from_args(args, allow_programs)?;
        if let Some(files) = added_html.as_ref().filter(|_| check.report.html.is_none()) {
            check.options.html = HtmlReport::new(Some(files.own.clone()));
        }
        check.added_html = added_html;
        let arguments = std::env::args_os().skip(1);
        check.options.arguments =
            Vec::from_iter(arguments.map(|a| a.to_string_lossy().into_owned()));
        if test.as_ref().is_some_and(TestCheck::has_adopted) {
            // The file may belong to another check, which still needs it.
            check.renewing_command = None;
        }
        check.options.test = test;
        check.options.read_replay_variable(&project)?;
        Ok(check)
    }

    /// Validates and converts the parsed arguments.
    pub(crate) fn from_args(
        args: args::CheckOptions,
        allow_programs: bool,
    ) -> Result<Check, Failure> {
        let mut filter = args.filter.parse()?;
        let real = parse_real(&args)?;
        filter.databases = match &real {
            Some(real) => {
                let version = Target::Live(real.clone()).version();
                vec![DatabaseName::new(real.dialect(), version)]
            }
            None => args
                .on
                .iter()
                .map(|on| parse_simulated(on))
                .collect::<Result<_, _>>()?,
        };
        let limits = parse_limits(&args.limits)?;
        let programs = parse_program_limits(&args.limits)?;
        let given_seed = args.seed.map(|seeds| seeds.first);
        let seed = given_seed.unwrap_or(DEFAULT_SEED);
        let explore = ExploreOptions {
            limits,
            programs,
            program_seed: seed,
            live_seed: given_seed,
            budget: args.budget,
            series: args.only_series,
            write_histories: args.write_histories.clone(),
            allow_programs,
            // These packages ask for a report of every check, and keep only that of a failed test.
            discards_report_of_pass: args.added_html.is_none()
                && matches!(args.caller, Some(args::Caller::Python | args::Caller::Node)),
            debugging: rowlock_pipeline::run::Debugging::from_environment(),
            reductions: parse_reductions(&args.reduce)?,
            search: search_mode(&args, seed),
            granularity: args.granularity,
            threads: match args.threads {
                Some(count) => Threads::new(count.into()),
                None => Threads::all_cores().shared(),
            },
            plans: args.plans,
            guarantees: Guarantee::parse_list(args.guarantee.as_deref().unwrap_or_default())
                .map_err(|e| Failure::Usage(format!("--guarantee: {e}")))?,
            ..ExploreOptions::default()
        };
        let settings = Settings::read(args.findings.directory())?;
        let (baseline, policy) = args.findings.read(&settings, settings.fail_on)?;
        let options = CheckOptions {
            explore,
            policy,
            filter,
            confirm: args.confirm && real.is_none(),
            real,
            real_server: args.real_server.into(),
            fixes: args.fixes.into(),
            sandbox: args.sandbox.into(),
            seeds: args.seed.and_then(|seeds| seeds.count),
            // Each case may use the whole memory limit.
            jobs: args
                .jobs
                .map(usize::from)
                .or(args.limits.resources.max_memory.map(|_| 1)),
            write_schedules: args.write_schedules,
            html: HtmlReport::new(args.report.html.clone()),
            replay_hints: match args.report.format {
                args::CheckFormat::Json => ReplayHints::Never,
                _ if args.report.steps => ReplayHints::Always,
                _ => ReplayHints::Relevant,
            },
            timings: args.timings,
            origin: match args.caller {
                Some(args::Caller::Rust) => Origin::RustTest,
                Some(args::Caller::Python) => Origin::PythonTest,
                Some(args::Caller::Node) => Origin::NodeTest,
                Some(args::Caller::Dask) | None => Origin::Files,
            },
            ..CheckOptions::default()
        };
        Ok(Check {
            options,
            seed,
            draw: args.test_name.is_some(),
            report: args.report,
            added_html: None,
            expects_pass: args.expects.is_some(),
            has_altered_search: args.has_altered_search,
            renewing_command: args.test_command.filter(|_| !args.has_altered_search),
            baseline,
        })
    }

    /// Returns whether people read standard output.
    pub(crate) fn is_human(&self) -> bool {
        self.report.format == args::CheckFormat::Human
    }
}

impl From<args::RealServer> for RealServer {
    fn from(value: args::RealServer) -> Self {
        match value {
            args::RealServer::Auto => Self::Auto,
            args::RealServer::Always => Self::Always,
            args::RealServer::Never => Self::Never,
        }
    }
}

impl From<args::TryFixes> for rowlock_pipeline::run::TryFixes {
    fn from(value: args::TryFixes) -> Self {
        match value {
            args::TryFixes::Auto => Self::Auto,
            args::TryFixes::Always => Self::Always,
            args::TryFixes::Never => Self::Never,
        }
    }
}

fn search_mode(args: &args::CheckOptions, seed: u64) -> SearchMode {
    match args.random {
        Some(executions) => SearchMode::Random(Random {
            seed,
            executions,
            ..Random::default()
        }),
        None => SearchMode::Exhaustive,
    }
}

impl args::CaseFilter {
    /// Builds the filter, which matches every database.
    pub(crate) fn parse(&self) -> Result<CaseFilter, Failure> {
        let isolations = self
            .isolation
            .iter()
            .map(|level| level.to_lowercase().parse())
            .collect::<Result<Vec<Isolation>, _>>()
            .map_err(|e| Failure::Usage(format!("--isolation: {e}")))?;
        Ok(CaseFilter {
            databases: Vec::new(),
            isolations,
            variants: self.variant.clone(),
        })
    }
}

impl args::Target {
    /// Resolves `--on`. Error messages never include a URL, because it may contain a password.
    pub(crate) fn parse(&self) -> Result<Target, Failure> {
        if self.on == "sim" {
            return Ok(Target::Simulator(None));
        }
        if self.on.starts_with("sim:") && !self.on.contains('@') {
            return Ok(Target::Simulator(Some(parse_simulated(&self.on)?)));
        }
        resolve_target(&self.on).map(Target::Live)
    }
}

/// Returns whether a value of `--on` names a real database on which programs can run.
pub(crate) fn is_real_server(on: &str) -> bool {
    ["postgres", "mysql", "mariadb", "sqlite"]
        .iter()
        .any(|name| on.starts_with(name))
}

/// Returns the real server that `check` or `run` is to explore on, if `--on` names one.
fn parse_real(args: &args::CheckOptions) -> Result<Option<LiveTarget>, Failure> {
    let Some(on) = args.on.iter().find(|on| is_real_server(on)) else {
        return Ok(None);
    };
    let conflicts = [
        ("another --on", args.on.len() > 1),
        ("--random", args.random.is_some()),
        ("--plans", args.plans.is_some()),
        ("--granularity", args.granularity.is_some()),
    ];
    match conflicts.iter().find(|(_, is_given)| *is_given) {
        Some((option, _)) => Err(Failure::Usage(format!(
            "--on: a real server cannot be combined with {option}"
        ))),
        None => resolve_target(on).map(Some),
    }
}

/// Parses a simulated target such as `sim:postgres` or `sim:postgres:16`.
pub(crate) fn parse_simulated(on: &str) -> Result<DatabaseName, Failure> {
    // A URL or a connection string may contain a password.
    let is_url = on.contains(['@', '/', '=']);
    let Some(name) = on.strip_prefix("sim:").filter(|_| !is_url) else {
        let live = on.parse::<LiveTarget>().ok().map(|live| live.dialect());
        let simulator = match (on.parse::<DatabaseName>(), live) {
            (Ok(name), _) => format!("sim:{name}"),
            (_, Some(dialect)) => format!("sim:{dialect}"),
            _ => "sim:postgres, sim:mysql, sim:mariadb or sim:sqlite".to_owned(),
        };
        let on = if is_url { "URL" } else { on };
        return Err(Failure::Usage(format!(
            "--on {on}: Rowlock cannot run on this database; use --on {simulator}, or for a real \
             server --on postgres, mysql, mariadb or a URL with one of these schemes"
        )));
    };
    name.parse::<DatabaseName>().map_err(|error| {
        let reason = explain_too_new(name).unwrap_or_else(|| error.to_string());
        Failure::Usage(format!("--on {on}: {reason}"))
    })
}

/// Returns a message with the alternatives if `name`, such as `postgres:19`, is newer than every
/// simulated version.
fn explain_too_new(name: &str) -> Option<String> {
    let real = name.parse::<LiveTarget>().ok()?;
    let newest = newest_tested_before(real.dialect(), name)?;
    Some(format!(
        "Rowlock simulates no version after {newest}; use --on sim:{}, or install the newer server \
         and use --on {name}, with which Rowlock has not been tested",
        DatabaseName::Version(newest)
    ))
}

/// Parses `all`, `none` or a comma-separated list of reductions.
fn parse_reductions(list: &str) -> Result<Reductions, Failure> {
    let mut on = Reductions::NONE;
    for name in list.split(',').filter(|_| list != "none") {
        match name.trim() {
            "all" => {
                on = Reductions {
                    relative_times: on.relative_times,
                    ..Reductions::ALL
                };
            }
            "sleep-sets" => on.sleep_sets = true,
            "invisible-steps" => on.invisible_steps = true,
            "symmetry" => on.symmetry = true,
            "row-order" => on.row_order = true,
            "repeated-statements" => on.repeated_statements = true,
            "relative-times" => on.relative_times = true,
            "dead-columns" => on.dead_columns = true,
            "scalarsets" => on.scalarsets = true,
            "time-abstraction" => on.time_abstraction = true,
            "ended-processes" => on.ended_processes = true,
            other => {
                return Err(Failure::Usage(format!(
                    "--reduce {list}: unknown reduction `{other}`; expected all, none, \
                     sleep-sets, invisible-steps, symmetry, row-order, dead-columns, scalarsets, \
                     time-abstraction, ended-processes, repeated-statements or relative-times"
                )));
            }
        }
    }
    Ok(on)
}

/// Parses the search limits, using the defaults of [`Limits`] for those not given.
fn parse_limits(args: &args::Limits) -> Result<Limits, Failure> {
    let limits = parse_resources(&args.resources)?;
    Ok(Limits {
        states: args.max_states.unwrap_or(limits.states),
        depth: args.max_depth.unwrap_or(limits.depth),
        ..limits
    })
}

/// Parses `--max-memory` and `--max-time`.
pub(crate) fn parse_resources(args: &args::Resources) -> Result<Limits, Failure> {
    let mut limits = parse_max_memory(args.max_memory.as_deref())?;
    if let Some(time) = &args.max_time {
        limits.time_ms = parse_time_ms("--max-time", time)?;
    }
    Ok(limits)
}

/// Returns the default limits with the value of `--max-memory`, if that is given.
pub(crate) fn parse_max_memory(memory: Option<&str>) -> Result<Limits, Failure> {
    let mut limits = Limits::default();
    if let Some(memory) = memory {
        limits.memory_bytes = parse_bytes(memory).ok_or_else(|| {
            Failure::Usage(format!(
                "--max-memory {memory}: expected a size such as 512M or 8G"
            ))
        })?;
    }
    Ok(limits)
}

/// Parses the value of an `option` such as `--max-time` into milliseconds.
pub(crate) fn parse_time_ms(option: &str, time: &str) -> Result<u64, Failure> {
    rowlock_pipeline::run::parse_milliseconds(time)
        .map_err(|error| Failure::Usage(format!("{option}: {error}")))
}

/// Parses a size such as `8G`, `512M`, `64K` or a plain number of bytes. Units are powers of 1024.
fn parse_bytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit: u64 = match text[digits.len()..].to_ascii_uppercase().as_str() {
        "" | "B" => 1,
        "K" | "KB" | "KIB" => 1 << 10,
        "M" | "MB" | "MIB" => 1 << 20,
        "G" | "GB" | "GIB" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use rowlock_pipeline::Dialect;

    use super::*;

    #[test]
    fn units() {
        assert_eq!(parse_bytes("512M"), Some(512 << 20));
        assert_eq!(parse_bytes("7"), Some(7));
        assert_eq!(parse_bytes("many"), None);
        assert_eq!(parse_bytes("99999999999G"), None);
        assert_eq!(parse_time_ms("--max-time", "5min").ok(), Some(300_000));
        assert_eq!(parse_time_ms("--max-time", "5m").ok(), Some(300_000));
        assert_eq!(parse_time_ms("--max-time", "5").ok(), None);
        assert!(parse_time_ms("--max-time", "9999h").is_ok());
    }

    #[test]
    fn reductions_by_name() {
        assert_eq!(parse_reductions("all").ok(), Some(Reductions::ALL));
        assert_eq!(parse_reductions("none").ok(), Some(Reductions::NONE));
        let some = Reductions {
            sleep_sets: true,
            invisible_steps: true,
            ..Reductions::NONE
        };
        assert_eq!(
            parse_reductions("sleep-sets, invisible-steps").ok(),
            Some(some)
        );
        let more = Reductions {
            relative_times: true,
            ..Reductions::ALL
        };
        assert_eq!(parse_reductions("all,relative-times").ok(), Some(more));
        assert!(matches!(parse_reductions("sleep"), Err(Failure::Usage(_))));
    }

    #[test]
    fn check_rejects_live_target() {
        assert!(matches!(
            parse_simulated("sim:postgres"),
            Ok(DatabaseName::Product(Dialect::Postgres))
        ));
        let Err(Failure::Usage(message)) = parse_simulated("postgres") else {
            panic!("accepted");
        };
        assert!(message.contains("use --on sim:postgres,"), "{message}");
        let message = parse_simulated("host=db dbname=app")
            .unwrap_err()
            .to_string();
        assert!(message.contains("--on postgres") && !message.contains("check"));
    }

    #[test]
    fn a_version_that_is_too_new_to_simulate_gets_both_alternatives() {
        let message = |on| parse_simulated(on).unwrap_err().to_string();
        let too_new = message("sim:postgres:19");
        assert!(too_new.contains("use --on sim:postgres:18,"), "{too_new}");
        assert!(too_new.contains("use --on postgres:19,"), "{too_new}");
        for on in ["sim:postgres:14", "sim:postgres:18.1", "sim:sqlite:4"] {
            assert!(message(on).contains("expected one of"), "{on}");
        }
    }

    #[test]
    fn errors_do_not_leak_passwords() {
        for on in [
            "oracle://me:s3cret@db/x",
            "mysql://me:s3cret@:x",
            "mysql:9s3cret@db/x",
            "me:s3cret@db/x",
            "postgres://me:s3cret@:x",
        ] {
            let args = args::Target {
                sandbox: args::SandboxOption::default(),
                on: on.to_owned(),
            };
            let message = format!("{:?}", args.parse().unwrap_err());
            assert!(!message.contains("s3cret"), "{message}");
        }
    }
}
