//! The options that several commands share, with their `--help` texts. [`crate::config`] validates
//! and interprets them.
//!
//! # Adding an option
//!
//! 1. Declare the option here if several commands share it, and otherwise in the file of its
//!    command under `command`. Its doc comment is its help text. `-h` shows it only if
//!    `help/short.rs` lists it.
//! 2. Convert its value in `config.rs`, and pass it to `rowlock-pipeline`, usually as a field of
//!    `CheckOptions` or `ExploreOptions`. An option of `rowlock run` that describes the case itself
//!    becomes a field of `ProgramScenario`, in `scenarios/src/scenario/command_line.rs`.
//! 3. Run the test in `help/reference.rs` with `UPDATE_EXPECT=1`, which adds it to the manual. If tests
//!    need the option, give it the same name in the packages for Rust, Python and Node.js.

use std::path::PathBuf;
use std::str::FromStr;

use clap::ValueEnum;
use rowlock_pipeline::report::policy::FailOn;

/// The heading of the options that few users need. The help lists them after the command's other options.
pub(crate) const TUNING: &str = "Tuning the search";

/// Options shared by all commands.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// When to use color; `auto` respects NO_COLOR and CLICOLOR_FORCE
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto")]
    pub(crate) color: ColorMode,
    /// Show all details: every result of a check, every finding of a scan, the size of each search,
    /// and complete SQL statements
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// Do not show progress
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Allow an input, such as a scenario file, to refer to hidden files and to files outside its
    /// project. Use this only for inputs that you trust
    #[arg(long, global = true)]
    pub(crate) allow_outside_files: bool,
}

/// The values of `--color`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorMode {
    Auto,
    Always,
    Never,
}

/// The values of `--format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Human,
    /// One JSON object per line
    Json,
}

/// The values of `--format` for `check` and `run`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum CheckFormat {
    /// Human-readable text
    #[default]
    Human,
    /// One JSON object per line
    Json,
    /// JUnit XML
    Junit,
    /// Human-readable text with annotations for GitHub Actions
    Github,
    /// SARIF 2.1.0, for code scanning
    Sarif,
}

impl CheckFormat {
    /// Returns whether a CI service reads the output, which must then exist even if no file is valid.
    pub(crate) fn is_for_ci(self) -> bool {
        matches!(
            self,
            CheckFormat::Junit | CheckFormat::Github | CheckFormat::Sarif
        )
    }
}

/// The values of `--real-server`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RealServer {
    Auto,
    Always,
    Never,
}

/// The values of `--fixes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum TryFixes {
    Auto,
    Always,
    Never,
}

/// The version, and the revision of the keys, options and variables that the crate `rowlock` relies on.
/// Raise the revision, here and in `packages/rowlock/src/command.rs`, when an older command would misunderstand
/// the crate.
const RUST_INTERFACE: &str = concat!("rust/", env!("CARGO_PKG_VERSION"), "/4");

/// The values of `--caller`: the packages that run the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Caller {
    #[value(name = RUST_INTERFACE)]
    Rust,
    Python,
    Node,
    /// A Dask worker, whose shard must exit when its standard input is closed.
    Dask,
}

/// The values of `--expects`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Expected {
    /// Any verdict that passes.
    Pass,
    /// Only `holds`, so `run` spends its budget on the search of all orders first.
    Holds,
}

/// The value of `--seed`: one seed, or a range of consecutive seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Seeds {
    /// The only seed, or the first of the range.
    pub(crate) first: u64,
    /// The number of seeds in the range, or `None` if the value is a single number.
    pub(crate) count: Option<u16>,
}

impl FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Seeds, String> {
        let invalid = || "expected a number or an ascending range, such as 7 or 1-6".to_owned();
        let number = |text: &str| text.parse::<u64>().map_err(|_| invalid());
        let Some((first, last)) = text.split_once('-') else {
            let first = number(text)?;
            return Ok(Seeds { first, count: None });
        };
        let first = number(first)?;
        let further = number(last)?.checked_sub(first).ok_or_else(invalid)?;
        match u16::try_from(further.saturating_add(1)) {
            Ok(count) => Ok(Seeds {
                first,
                count: Some(count),
            }),
            Err(_) => Err(format!("a range can have at most {} seeds", u16::MAX)),
        }
    }
}

impl TryFrom<String> for Seeds {
    type Error = String;

    fn try_from(text: String) -> Result<Seeds, String> {
        text.parse()
    }
}

// A shard file has the value as the user writes it, because `rowlock merge` quotes it in an error.
impl From<Seeds> for String {
    fn from(Seeds { first, count }: Seeds) -> String {
        match count {
            Some(count) => format!("{first}-{}", first + u64::from(count - 1)),
            None => first.to_string(),
        }
    }
}

// The shards of a check must agree in the serialized fields. Skip those that no search depends on.
/// The options of `check` and `run`.
#[derive(Debug, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct CheckOptions {
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) filter: CaseFilter,
    /// Database to check on. sim:postgres, sim:mysql, sim:mariadb or sim:sqlite selects Rowlock's
    /// simulator of that database (repeatable). postgres, mysql or mariadb starts a temporary real
    /// server instead. You can add a version, as in sim:postgres:16. You can also give the URL of a
    /// disposable database, whose contents are then destroyed; see `rowlock replay --help`. For
    /// programs that open a SQLite file, use sqlite or sqlite:wal [default: sim:postgres for `run`,
    /// and the simulators of the file's databases for `check`]
    #[arg(long, value_name = "DATABASE", help_heading = "Selection")]
    pub(crate) on: Vec<String>,
    /// Whether to start a temporary real server where the simulator needs one, for example to run
    /// SQL that the simulator does not support. `auto` uses a server if one is installed, `always`
    /// fails if none is, and `never` makes the result independent of what is installed
    #[arg(
        long,
        value_name = "WHEN",
        default_value = "auto",
        env = "ROWLOCK_REAL_SERVER",
        help_heading = "Search"
    )]
    pub(crate) real_server: RealServer,
    /// Repeat each counterexample, which is a run that shows a bug, on a real database to see
    /// whether the bug occurs there too. This uses the built-in SQLite, a temporary server, or the
    /// disposable database in ROWLOCK_POSTGRES_URL if that is set
    #[arg(long, help_heading = "Counterexamples")]
    #[serde(skip)]
    pub(crate) confirm: bool,
    /// Whether to try common fixes for a bug, such as adding FOR UPDATE, and report those that
    /// work. Each attempt takes another search. `auto` tries them unless the scenario file expects
    /// the bug
    #[arg(
        long,
        value_name = "WHEN",
        default_value = "auto",
        env = "ROWLOCK_FIXES",
        help_heading = "Counterexamples"
    )]
    pub(crate) fixes: TryFixes,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) sandbox: SandboxOption,
    /// Optimizations with which the search skips runs that are equivalent to others. You rarely
    /// need to change this. Give `all` (everything except `relative-times`), `none`, or a
    /// comma-separated list of `sleep-sets`, `invisible-steps`, `symmetry`, `row-order`,
    /// `dead-columns`, `scalarsets`, `time-abstraction`, `ended-processes`, `repeated-statements`
    /// and `relative-times`
    #[arg(
        long,
        value_name = "LIST",
        default_value = "all",
        help_heading = TUNING
    )]
    pub(crate) reduce: String,
    /// Seed for all random decisions, including the random numbers that programs get. With a range,
    /// such as 1-6, a random search or the check of a program is repeated with each seed [default:
    /// 1]
    #[arg(
        long,
        value_name = "N[-M]",
        env = "ROWLOCK_SEED",
        help_heading = "Random search"
    )]
    pub(crate) seed: Option<Seeds>,
    /// Amount of work that a check of programs may do, in steps, or `unlimited`. A step is one
    /// reply or timer that a program gets. If the budget does not cover all orders of statements,
    /// the result says what was checked. Runs with timers on time may take 40 times as many further
    /// steps [default: 20000, or 30000 with --handled or all kinds of faults]
    #[arg(long, value_name = "STEPS")]
    pub(crate) budget: Option<rowlock_pipeline::Budget>,
    /// Run only this series of episodes and no search, for Rowlock's own tests of the episodes
    #[arg(long, hide = true, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) only_series: Option<u32>,
    /// Append the plans and histories of the episodes to this file, in order to compare two builds
    /// of Rowlock
    #[arg(long, hide = true, value_name = "FILE")]
    pub(crate) write_histories: Option<PathBuf>,
    /// Try N random orders of the statements instead of all orders. Use this if a complete search
    /// takes too long; it can miss bugs. It uses only the default query plans
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), help_heading = "Random search")]
    pub(crate) random: Option<u64>,
    /// When other sessions can run during a statement. With `row`, they can run partway through it,
    /// for example between two rows that it locks. With `statement`, they can run only while it
    /// waits for a lock, which is faster but misses some races [default: the file's `granularity`
    /// key, or row]
    #[arg(long, value_name = "LEVEL", help_heading = TUNING)]
    pub(crate) granularity: Option<rowlock_pipeline::Granularity>,
    /// Number of cases to check in parallel. A case is one combination of variant, database and
    /// isolation level. This does not affect the output [default: the number of cores, or 1 if
    /// programs are run or --max-memory is given]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..), help_heading = TUNING)]
    #[serde(skip)]
    pub(crate) jobs: Option<u16>,
    /// Number of threads for the search of one large case. With more than one, the statistics of a
    /// search that passes can vary. The faults of workers use up to two [default: the cores that no other case is using]
    #[arg(long, value_name = "N", env = "ROWLOCK_THREADS", value_parser = clap::value_parser!(u16).range(1..=1024), help_heading = "Search")]
    #[serde(skip)]
    pub(crate) threads: Option<u16>,
    /// Built-in checks to add, as a comma-separated list: `no-race` (the result is one that running
    /// one after another also gives), `serializable`, `no-leak` (no process ends with an open
    /// transaction or a session-level lock), `no-deadlock`, `can-finish` (the processes can always
    /// still finish), `no-starvation`, a check for one isolation anomaly such as `no-G1a`,
    /// `anomalies` for all of those, or `all`
    #[arg(long, value_name = "LIST", help_heading = "What to check")]
    pub(crate) guarantee: Option<String>,
    /// Whether to also check the other query plans that the server could choose, for example for
    /// larger tables. `default` checks only the simulator's usual plans. `warn` checks the others
    /// too, and gives a warning for a bug that needs one of them. `all` fails for such a bug
    /// [default: the file's `plans` key, ROWLOCK_PLANS, or else all on MySQL and MariaDB, and warn
    /// elsewhere]
    #[arg(long, value_name = "MODE", help_heading = "What to check")]
    pub(crate) plans: Option<rowlock_pipeline::PlanMode>,
    /// Save each counterexample in this directory as a schedule file, which lists its statements in
    /// order. `rowlock replay` runs such a file, and `rowlock show` prints it
    #[arg(long, value_name = "DIR", help_heading = "Counterexamples")]
    #[serde(skip)]
    pub(crate) write_schedules: Option<PathBuf>,
    /// Name that distinguishes this check among those of a project's tests, for its saved orders.
    /// With it, --format json also prints the text of each counterexample
    #[arg(long, hide = true, value_name = "NAME")]
    #[serde(skip)]
    pub(crate) test_name: Option<String>,
    /// Source file of the test. With --test-id, it identifies the saved orders of a renamed check
    #[arg(long, hide = true, value_name = "FILE", requires = "test_id")]
    #[serde(skip)]
    pub(crate) test_file: Option<String>,
    /// Name that distinguishes this check among those in the source file of the test
    #[arg(long, hide = true, value_name = "NAME", requires = "test_file")]
    #[serde(skip)]
    pub(crate) test_id: Option<String>,
    /// Shell command that runs the test again, for advice
    #[arg(long, hide = true, value_name = "COMMAND")]
    #[serde(skip)]
    pub(crate) test_command: Option<String>,
    /// Whether `ROWLOCK_OPTIONS` has added to the options of a test.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) has_added_options: bool,
    /// Whether `ROWLOCK_OPTIONS` has changed an option that the search depends on, such as `--on`. The
    /// check then says nothing about the regression file of the test as it is written.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) has_altered_search: bool,
    /// The value of `--html` in `ROWLOCK_OPTIONS`.
    #[arg(skip)]
    #[serde(skip)]
    pub(crate) added_html: Option<PathBuf>,
    /// Passing result that the test asserts. A violation is then kept as a regression file
    #[arg(long, hide = true, requires = "test_name")]
    #[serde(skip)]
    pub(crate) expects: Option<Expected>,
    /// Package that runs this command. Advice then names the methods of that package
    #[arg(long, hide = true)]
    #[serde(skip)]
    pub(crate) caller: Option<Caller>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) limits: Limits,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) report: Report<CheckFormat>,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) findings: Findings,
    /// Report how long each search took; the output then differs between runs
    #[arg(long, help_heading = "Report")]
    #[serde(skip)]
    pub(crate) timings: bool,
}

/// The options that decide which findings fail `run`, `check` and `scan`.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Findings")]
pub(crate) struct Findings {
    /// The baseline: a file that lists the findings that you have accepted, which then no longer
    /// fail [default: rowlock-baseline.txt, if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,
    /// Accept all findings by adding them to the baseline, so that only new ones fail. A violation
    /// of a condition that you have stated yourself cannot be accepted
    #[arg(long)]
    pub(crate) update_baseline: bool,
    /// Which findings make the command fail. With `violated`, only definite bugs do, such as work
    /// that is done twice or lost. With `error`, so do the findings for review: results that differ
    /// from running one after another, but may be harmless [default: error]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) fail_on: Option<FailOn>,
    /// Directory of the settings and of the default baseline, for the pytest fixture
    #[arg(long, hide = true, value_name = "DIR")]
    pub(crate) project: Option<PathBuf>,
}

/// Options that select the cases of a scenario.
#[derive(Clone, Debug, Default, PartialEq, clap::Args, serde::Serialize, serde::Deserialize)]
pub(crate) struct CaseFilter {
    /// Isolation level to run at, such as 'repeatable read', in place of a scenario file's levels.
    /// Schedules and variants that state another level are left out. At a level that the file does
    /// not list, its expected verdicts and pinned schedules do not apply (repeatable)
    #[arg(long, value_name = "LEVEL", help_heading = "Selection")]
    pub(crate) isolation: Vec<String>,
    /// Use only this variant of the scenario. A variant is a modified copy that the file defines,
    /// typically the fix. An empty name selects the unmodified scenario (repeatable)
    #[arg(long, value_name = "NAME", help_heading = "Selection")]
    pub(crate) variant: Vec<String>,
}

/// The resource limits of a check. Reaching one results in the verdict `incomplete`.
#[derive(Clone, Debug, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
#[command(next_help_heading = "Limits")]
pub(crate) struct Limits {
    /// Maximum number of distinct states of the database and its clients that a search visits. A
    /// search that reaches this or another limit has the verdict `incomplete` [default: 20000000]
    #[arg(long, value_name = "N", env = "ROWLOCK_MAX_STATES", help_heading = TUNING)]
    pub(crate) max_states: Option<u64>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) resources: Resources,
    /// Maximum number of steps, such as statements, in one run [default: 10000]
    #[arg(long, value_name = "N", help_heading = TUNING)]
    pub(crate) max_depth: Option<u32>,
    /// Maximum real time that a program may sleep or hang in one run, or compute without a pause.
    /// Time that it spends waiting for the database does not count. The default is 10s, and 60s for
    /// computing
    #[arg(long, value_name = "DURATION")]
    pub(crate) program_timeout: Option<String>,
    /// Maximum number of times in a row that a program may send the same statements and get the
    /// same replies. After that, Rowlock assumes that it would poll forever
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..), help_heading = TUNING)]
    pub(crate) program_repeats: u32,
}

/// The limits that also stop a running statement of the simulator.
#[derive(Clone, Debug, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Resources {
    /// Maximum memory use of one search or replay, such as 512M. The programs that are checked do
    /// not count [default: 8G]
    #[arg(long, value_name = "BYTES", env = "ROWLOCK_MAX_MEMORY")]
    pub(crate) max_memory: Option<String>,
    /// Time limit for all of the command's searches or replays together, such as 500ms, 30s or 5min
    /// [default: no limit]
    #[arg(long, value_name = "DURATION", env = "ROWLOCK_MAX_TIME")]
    pub(crate) max_time: Option<String>,
}

/// Options that control how results are reported. `F` lists the command's formats.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Report")]
pub(crate) struct Report<F: ValueEnum + Clone + Send + Sync + 'static = Format> {
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "human")]
    pub(crate) format: F,
    /// Also list every step of each run that is reported
    #[arg(long)]
    pub(crate) steps: bool,
    /// Also write an HTML report in which you can step through each run that is reported
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

/// Options that select the server to run on.
#[derive(Clone, clap::Args)]
pub(crate) struct Target {
    /// Where to run. sim, or a name such as sim:mysql or sim:postgres:16, selects Rowlock's
    /// simulator. postgres, mysql or mariadb starts a temporary real server, optionally of a
    /// version, as in postgres:18; postgres uses ROWLOCK_POSTGRES_URL instead if that is set.
    /// sqlite or sqlite:wal uses a temporary SQLite file. You can also give the URL of a disposable
    /// database, whose contents are then destroyed
    #[arg(
        long,
        value_name = "SERVER",
        env = "ROWLOCK_ON",
        hide_env_values = true
    )]
    pub(crate) on: String,
    #[command(flatten)]
    pub(crate) sandbox: SandboxOption,
}

/// The option that turns the sandbox off.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct SandboxOption {
    /// Run SQL on a temporary server as a superuser, for example to install an extension. The SQL
    /// can then run programs and access your files, so use this only if you trust it
    #[arg(long)]
    no_sandbox: bool,
}

impl From<SandboxOption> for rowlock_pipeline::live::Sandbox {
    fn from(option: SandboxOption) -> Self {
        if option.no_sandbox {
            Self::Off
        } else {
            Self::On
        }
    }
}

/// Omits all fields, because URLs can contain passwords.
impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_number_or_an_inclusive_range() {
        let parse = |text: &str| text.parse().map(|seeds: Seeds| (seeds.first, seeds.count));
        assert_eq!(parse("7"), Ok((7, None)));
        assert_eq!(parse("7-7"), Ok((7, Some(1))));
        assert_eq!(parse("1-65535"), Ok((1, Some(65535))));
        for invalid in [
            "",
            "-1",
            "1-",
            "6-1",
            "1-2-3",
            "0-65535",
            "0-18446744073709551615",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
