//! The command-line syntax and `--help` texts. [`crate::config`] validates and interprets the
//! arguments.

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};

const EXIT_CODES: &str = "Exit codes:\n  0  All verdicts and replays were as expected\n  1  An unexpected violation, \
 another unmet expectation, or a replay mismatch\n  2  Invalid command line, scenario file \
 or schedule file\n  3  Inconclusive: a limit was reached, no two processes conflicted, or \
 the simulator does not\n     support a feature that was used\n  4  Environment error: a \
 server could not be started, reached or used, or a file could not be\n     written\n  5  Internal error: a bug in Rowlock";

/// A model checker for database code: finds race conditions and replays them on a real server
#[derive(Debug, Parser)]
#[command(name = "rowlock", version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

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
}

impl CheckFormat {
    /// Returns whether a CI service reads the output, which must then exist even if no file is valid.
    pub(crate) fn is_for_ci(self) -> bool {
        matches!(self, CheckFormat::Junit | CheckFormat::Github)
    }
}

/// The commands. [`crate::help`] assigns them to the sections of `--help`.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is only one")]
pub(crate) enum Command {
    Init(crate::command::init::Args),
    Run(Run),
    Check(crate::command::check::Args),
    Merge(crate::command::merge::Args),
    Locks(crate::command::locks::Args),
    Replay(crate::command::replay::Args),
    Mirror(crate::command::mirror::Args),
    Spec(Spec),
    Mysqltest(Mysqltest),
    Show(crate::command::show::Args),
    List(crate::command::list::Args),
    Serve(crate::command::serve::Args),
    Servers(crate::command::servers::Args),
    Schema(crate::command::schema::Args),
    Completions(crate::command::completions::Args),
    #[command(subcommand)]
    Bench(crate::command::bench::Args),
}

impl Command {
    /// Returns whether the command's exit code is a pass or fail result for all its inputs.
    pub(crate) fn is_pass_fail(&self) -> bool {
        match self {
            Command::Run(_)
            | Command::Check(_)
            | Command::Merge(_)
            | Command::Replay(_)
            | Command::Mirror(_)
            | Command::Spec(_) => true,
            Command::Show(_) | Command::List(_) | Command::Servers(_) | Command::Bench(_) => false,
            Command::Serve(_) | Command::Init(_) | Command::Schema(_) | Command::Completions(_) => {
                false
            }
            Command::Locks(_) => false,
        }
    }
}

/// Find race conditions in an unmodified program
///
/// Several instances of the program connect to a simulated PostgreSQL, or to the database that
/// --on names, through DATABASE_URL or the PG* or MYSQL_* variables. The program must exit when its
/// work is done. It is run many times, and so are its effects outside the database.
///
/// Without --never or --at-end, it is checked for deadlocks, serializability and leaked locks.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock run --setup schema.sql --never 'SELECT id FROM job WHERE runs > 1' -- python worker.py
  rowlock run --setup-command 'python manage.py migrate' --setup jobs.sql --count 3 -- ./worker
  rowlock run --setup schema.sql --confirm -- node transfer.js
  rowlock run --setup schema.sql --request 'POST /orders' -- node server.js
  rowlock run --on sim:mysql --setup schema.sql -- python worker.py")]
pub(crate) struct Run {
    /// SQL file or migrations directory that creates the initial state (repeatable)
    #[arg(long, value_name = "PATH")]
    pub(crate) setup: Vec<PathBuf>,
    /// Shell command that runs once before --setup, such as the application's migrations
    #[arg(long, value_name = "COMMAND")]
    pub(crate) setup_command: Option<String>,
    /// Query that must never return a row (repeatable)
    #[arg(long, value_name = "SQL", alias = "always")]
    pub(crate) never: Vec<String>,
    /// Query that must return no row once all instances have ended (repeatable)
    #[arg(long, value_name = "SQL")]
    pub(crate) at_end: Vec<String>,
    /// Event that must never be reported, with * for any word (repeatable)
    #[arg(long, value_name = "PATTERN")]
    pub(crate) never_reports: Vec<String>,
    /// Events of which none may be reported twice, such as 'job * handled' (repeatable)
    #[arg(long, value_name = "PATTERN")]
    pub(crate) at_most_once: Vec<String>,
    /// Event that must have been reported once all instances have ended (repeatable)
    #[arg(long, value_name = "PATTERN")]
    pub(crate) at_least_once: Vec<String>,
    /// Number of concurrent instances of the program, or of copies of each --request [default: 2,
    /// or 1 for several requests]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    pub(crate) count: Option<u8>,
    /// Maximum number of instances that crash in one run
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) crashes: u8,
    /// Maximum number of connections that are dropped in one run
    #[arg(long, value_name = "N", default_value_t = 0, alias = "losses")]
    pub(crate) drops: u8,
    /// Maximum number of times that the server's clock jumps to a stored deadline in one run
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) clock: u8,
    /// Maximum number of sleeps of each instance that end while something else could happen first
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub(crate) sleeps: u8,
    /// How closely the program's clocks follow the simulated server's
    #[arg(long, value_name = "LEVEL", default_value = "wall-clock", value_parser = ["off", "timers", "wall-clock", "full"])]
    pub(crate) virtual_time: String,
    /// Simulated time after which a worker that only repeats itself counts as finished
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    pub(crate) idle_after: String,
    /// Let the program connect to addresses other than Rowlock's
    #[arg(long)]
    pub(crate) allow_network: bool,
    /// Do not report an unsuccessful exit of the program as a violation
    #[arg(long)]
    pub(crate) may_fail: bool,
    /// HTTP request to send to the program, as 'METHOD PATH' or 'METHOD PATH BODY' (repeatable).
    /// The program must listen on the port in PORT, which also replaces {port} in its arguments
    #[arg(long, value_name = "REQUEST", help_heading = "Web applications")]
    pub(crate) request: Vec<String>,
    /// Header of every request, as 'NAME: VALUE' (repeatable)
    #[arg(
        long,
        value_name = "HEADER",
        requires = "request",
        help_heading = "Web applications"
    )]
    pub(crate) header: Vec<String>,
    /// Send all requests to one server, instead of each to a replica of its own
    #[arg(long, requires = "request", help_heading = "Web applications")]
    pub(crate) single_server: bool,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
    #[command(flatten)]
    pub(crate) options: CheckOptions,
}

// The shards of a check must agree in the serialized fields. Skip those that no search depends on.
/// The options of `check` and `run`.
#[derive(Debug, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
#[command(group = clap::ArgGroup::new("sampling").args(["random", "swarm"]).multiple(true))]
pub(crate) struct CheckOptions {
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) filter: CaseFilter,
    /// Check only this simulated database: sim:postgres, sim:mysql, sim:mariadb or sim:sqlite,
    /// optionally with a version, such as sim:postgres:16 (repeatable). External programs can
    /// instead be explored on a real server: postgres, mysql or mariadb, optionally with a version,
    /// or the URL of a disposable database
    #[arg(long, value_name = "DATABASE", help_heading = "Selection")]
    pub(crate) on: Vec<String>,
    /// Rerun each counterexample on a real server: the built-in SQLite, a temporary server of the
    /// case's database, or ROWLOCK_POSTGRES_URL if it is set
    #[arg(long, help_heading = "Counterexamples")]
    #[serde(skip)]
    pub(crate) confirm: bool,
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
        env = "ROWLOCK_REDUCE",
        help_heading = "Search"
    )]
    pub(crate) reduce: String,
    /// Seed for all random decisions
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        env = "ROWLOCK_SEED",
        help_heading = "Random search"
    )]
    pub(crate) seed: u64,
    /// Run N random schedules instead of an exhaustive search
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..), help_heading = "Random search")]
    pub(crate) random: Option<u64>,
    /// Repeat the random search with N consecutive seeds, starting at --seed; use --jobs to run
    /// them in parallel
    #[arg(long, value_name = "N", requires = "random", value_parser = clap::value_parser!(u16).range(1..), help_heading = "Random search")]
    pub(crate) seeds: Option<u16>,
    /// Run a swarm of N random searches with different seeds and strategies, and stop at the first
    /// violation; --random sets the number of schedules of each [default: 1000]
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "strategy", "iterative"], value_parser = clap::value_parser!(u16).range(1..), help_heading = "Random search")]
    pub(crate) swarm: Option<u16>,
    /// Scheduler for random schedules: uniform, pct (or pct:DEPTH), pos or urw
    #[arg(
        long,
        value_name = "STRATEGY",
        default_value = "uniform",
        requires = "random",
        help_heading = "Random search"
    )]
    pub(crate) strategy: String,
    /// Skip the estimate of how much of the state space the random schedules covered (faster)
    #[arg(long, requires = "sampling", help_heading = "Random search")]
    pub(crate) no_coverage: bool,
    /// Search with delay bounds 0 to 3 first, then exhaustively
    #[arg(long, conflicts_with = "random", help_heading = "Search")]
    pub(crate) iterative: bool,
    /// Where statements can be preempted: `row` (inside statements, the default) or `statement`
    /// (only when they block, which is faster but misses races)
    #[arg(long, value_name = "LEVEL", help_heading = "What to check")]
    pub(crate) granularity: Option<rowlock::Granularity>,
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
    /// Built-in checks to add to every case, as a comma-separated list: `serializable`, `no-leak`,
    /// `no-deadlock`, `can-finish`, `no-starvation`, a single anomaly such as `no-G1a`, or the
    /// groups `anomalies` and `all`
    #[arg(long, value_name = "LIST", help_heading = "What to check")]
    pub(crate) guarantee: Option<String>,
    /// Alternative query plans: `default` skips them, `warn` reports a violation that needs one as
    /// a warning, and `all` as a violation [default: the file's `plans` key, ROWLOCK_PLANS, or warn]
    #[arg(long, value_name = "MODE", help_heading = "What to check")]
    pub(crate) plans: Option<rowlock::PlanMode>,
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
    /// Report how long each search took; the output then differs between runs
    #[arg(long, help_heading = "Report")]
    #[serde(skip)]
    pub(crate) timings: bool,
}

/// Options that select the cases of a scenario.
#[derive(Clone, Debug, clap::Args, serde::Serialize, serde::Deserialize)]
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
    #[arg(long, value_name = "N", env = "ROWLOCK_MAX_DEPTH")]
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

/// Run PostgreSQL isolation specs, as isolationtester does
///
/// With `--expected`, compares the output with the files in a directory (`NAME.out`, and
/// `NAME_0.out` to `NAME_9.out`) instead of printing it. The exit code is 0 only if every
/// permutation matches.
///
/// With `--against`, compares the output with that of another server. Where that server is
/// nondeterministic, a permutation matches if any of several runs produces the same output.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock spec deadlock-hard.spec --on sim
  rowlock spec specs --on sim --expected expected
  rowlock spec specs --on sim --against postgres --isolation 'repeatable read'
  rowlock spec specs/nowait.spec --on postgres --isolation serializable --permutations 1-3")]
pub(crate) struct Spec {
    /// Spec files, or directories that contain them
    #[arg(required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) target: Target,
    /// Default isolation level of the sessions, such as 'repeatable read'
    #[arg(long, value_name = "LEVEL")]
    pub(crate) isolation: Option<String>,
    /// Compare with the expected output files in this directory
    #[arg(long, value_name = "DIR", conflicts_with = "against")]
    pub(crate) expected: Option<PathBuf>,
    /// Compare with the output of this server (same values as `--on`)
    #[arg(long, value_name = "SERVER")]
    pub(crate) against: Option<String>,
    /// Maximum number of times to run a spec on the `--against` server while outputs differ
    #[arg(long, value_name = "N", default_value_t = 3, requires = "against")]
    pub(crate) tries: u32,
    /// Run only these permutations, by number or range, such as 7 or 3-5 (repeatable)
    #[arg(long, value_name = "A-B")]
    pub(crate) permutations: Vec<String>,
    /// Output format; JSON has one object per permutation
    #[arg(long, value_name = "FORMAT", default_value = "human")]
    pub(crate) format: Format,
    #[command(flatten, next_help_heading = "Limits per spec file")]
    pub(crate) resources: Resources,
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
    /// Existing server to use for `--on postgres` instead of starting a temporary one
    #[arg(
        long,
        value_name = "URL",
        env = "ROWLOCK_POSTGRES_URL",
        hide_env_values = true
    )]
    pub(crate) postgres_url: Option<String>,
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

impl From<SandboxOption> for rowlock::live::Sandbox {
    fn from(option: SandboxOption) -> Self {
        match option.no_sandbox {
            true => Self::Off,
            false => Self::On,
        }
    }
}

/// Omits all fields, because URLs can contain passwords.
impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target").finish_non_exhaustive()
    }
}
