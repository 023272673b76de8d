//! The options that several commands share, with their `--help` texts. [`crate::config`] validates
//! and interprets them.

use std::path::PathBuf;
use std::str::FromStr;

use clap::ValueEnum;
use rowlock_pipeline::report::policy::FailOn;

/// Options shared by all commands.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// When to use color; `auto` respects NO_COLOR and CLICOLOR_FORCE
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto")]
    pub(crate) color: ColorMode,
    /// Show a line per case, and all statements in full
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// Hide the progress bar
    #[arg(short, long, global = true)]
    pub(crate) quiet: bool,
    /// Let input files name hidden files and files outside their project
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
    /// Check only this simulated database: sim:postgres, sim:mysql, sim:mariadb or sim:sqlite,
    /// optionally with a version, such as sim:postgres:16 (repeatable). Or explore on a real
    /// server instead: postgres, mysql or mariadb, optionally with a version, or the URL of a
    /// disposable database. For programs that open a SQLite file, use sqlite or sqlite:wal
    #[arg(long, value_name = "DATABASE", help_heading = "Selection")]
    pub(crate) on: Vec<String>,
    /// Whether a temporary real server assists the simulator, for example with SQL that it does not
    /// support: `auto` uses one if it is installed, `always` fails if it is missing, and `never`
    /// makes the result independent of what is installed
    #[arg(
        long,
        value_name = "WHEN",
        default_value = "auto",
        env = "ROWLOCK_REAL_SERVER",
        help_heading = "Search"
    )]
    pub(crate) real_server: RealServer,
    /// Rerun each counterexample on a real server: the built-in SQLite, a temporary server of the
    /// case's database, or ROWLOCK_POSTGRES_URL if it is set
    #[arg(long, help_heading = "Counterexamples")]
    #[serde(skip)]
    pub(crate) confirm: bool,
    /// Whether to try the usual fixes for a violation, with one more search each: `auto` does so
    /// unless the file expects the violation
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
    /// State-space reductions to apply: `all` (everything except `relative-times`), `none`, or a
    /// comma-separated list of `sleep-sets`, `invisible-steps`, `symmetry`, `row-order`,
    /// `dead-columns`, `scalarsets`, `time-abstraction`, `ended-processes`, `repeated-statements`
    /// and `relative-times`
    #[arg(
        long,
        value_name = "LIST",
        default_value = "all",
        help_heading = "Search"
    )]
    pub(crate) reduce: String,
    /// Seed for all random decisions. A range, such as 1-6, repeats a random search or the check of
    /// a program with each of its seeds [default: 1]
    #[arg(
        long,
        value_name = "N[-M]",
        env = "ROWLOCK_SEED",
        help_heading = "Random search"
    )]
    pub(crate) seed: Option<Seeds>,
    /// For workers that never exit, run only the Nth series of 20 episodes. The report of a
    /// violation names its series, so that you can repeat it quickly
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = "Random search")]
    pub(crate) only_series: Option<u32>,
    /// Run N random schedules instead of an exhaustive search
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), help_heading = "Random search")]
    pub(crate) random: Option<u64>,
    /// Where statements can be preempted: `row` (inside statements, the default) or `statement`
    /// (only when they block, which is faster but misses races)
    #[arg(long, value_name = "LEVEL", help_heading = "What to check")]
    pub(crate) granularity: Option<rowlock_pipeline::Granularity>,
    /// Number of cases to explore in parallel; does not affect the output [default: the number of
    /// cores, or 1 with external programs or --max-memory]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..), help_heading = "Search")]
    #[serde(skip)]
    pub(crate) jobs: Option<u16>,
    /// Number of threads for one large search; with more than one, the counts of a passing search
    /// can vary [default: the cores that no other case is using]
    #[arg(long, value_name = "N", env = "ROWLOCK_THREADS", value_parser = clap::value_parser!(u16).range(1..=1024), help_heading = "Search")]
    #[serde(skip)]
    pub(crate) threads: Option<u16>,
    /// Built-in checks to add to every case, as a comma-separated list: `no-race`, `serializable`,
    /// `no-leak`, `no-deadlock`, `can-finish`, `no-starvation`, a single anomaly such as `no-G1a`,
    /// or the groups `anomalies` and `all`
    #[arg(long, value_name = "LIST", help_heading = "What to check")]
    pub(crate) guarantee: Option<String>,
    /// Alternative query plans: `default` skips them, `warn` reports a violation that needs one as
    /// a warning, and `all` as a violation [default: the file's `plans` key, ROWLOCK_PLANS, or warn]
    #[arg(long, value_name = "MODE", help_heading = "What to check")]
    pub(crate) plans: Option<rowlock_pipeline::PlanMode>,
    /// Write each counterexample to a schedule file in this directory
    #[arg(long, value_name = "DIR", help_heading = "Counterexamples")]
    #[serde(skip)]
    pub(crate) write_schedules: Option<PathBuf>,
    /// With --format json, also print the text of each counterexample, for the pytest fixture
    #[arg(long, hide = true)]
    #[serde(skip)]
    pub(crate) draw: bool,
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
    /// File of the accepted findings, which do not fail [default: rowlock-baseline.txt, if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,
    /// Accept all findings, by adding them to the baseline
    #[arg(long)]
    pub(crate) update_baseline: bool,
    /// Findings that fail: `violated`, or `error`, which adds those for review [default: error]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) fail_on: Option<FailOn>,
    /// Directory of the settings and of the default baseline, for the pytest fixture
    #[arg(long, hide = true, value_name = "DIR")]
    pub(crate) project: Option<PathBuf>,
}

/// Options that select the cases of a scenario.
#[derive(Clone, Debug, Default, PartialEq, clap::Args, serde::Serialize, serde::Deserialize)]
pub(crate) struct CaseFilter {
    /// Select only this isolation level, such as 'read committed' (repeatable)
    #[arg(long, value_name = "LEVEL", help_heading = "Selection")]
    pub(crate) isolation: Vec<String>,
    /// Select only this variant; an empty name selects the top level of the file (repeatable)
    #[arg(long, value_name = "NAME", help_heading = "Selection")]
    pub(crate) variant: Vec<String>,
}

/// Resource limits for each exploration. Reaching one results in the verdict `incomplete`.
#[derive(Clone, Debug, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
#[command(next_help_heading = "Limits per exploration")]
pub(crate) struct Limits {
    /// Maximum number of distinct states
    #[arg(long, value_name = "N", env = "ROWLOCK_MAX_STATES")]
    pub(crate) max_states: Option<u64>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) resources: Resources,
    /// Maximum number of events on one path
    #[arg(long, value_name = "N")]
    pub(crate) max_depth: Option<u32>,
    /// Maximum time that one run of a program may sleep or hang
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub(crate) program_timeout: String,
    /// Maximum number of times in a row that a program may repeat the same requests and replies
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) program_repeats: u32,
}

/// The limits that also stop a running statement of the simulator.
#[derive(Clone, Debug, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Resources {
    /// Maximum memory use, such as 512M or 8G
    #[arg(long, value_name = "BYTES", env = "ROWLOCK_MAX_MEMORY")]
    pub(crate) max_memory: Option<String>,
    /// Maximum wall-clock time, such as 500ms, 30s or 5min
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
    /// Also report every step of each reported schedule
    #[arg(long)]
    pub(crate) steps: bool,
    /// Also write an HTML report that steps through each counterexample and pinned schedule
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

/// Options that select the server to run on.
#[derive(Clone, clap::Args)]
pub(crate) struct Target {
    /// Where to run: sim or sim:DATABASE[:VERSION] (the simulator); postgres, mysql, mariadb (or a
    /// version, such as postgres:18), sqlite or sqlite:wal (a temporary real server; postgres uses
    /// ROWLOCK_POSTGRES_URL if it is set); or the URL of a disposable database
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
    /// Run SQL as the superuser of a temporary server, which can run programs and access files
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
