//! `rowlock scan`: races the requests that a project's tests send.

use std::os::unix::process::parent_id;
use std::path::{Path, PathBuf};

use rowlock_pipeline::live::resolve_target;
use rowlock_pipeline::replay::Target;
use rowlock_pipeline::report::github::Annotation;
use rowlock_pipeline::report::policy::Policy;
use rowlock_pipeline::report::scan::{Findings, formats, text};
use rowlock_pipeline::report::text::shell_word;
use rowlock_pipeline::report::{HtmlReport, Palette, RenderOptions, Status, write_sanitized};
use rowlock_pipeline::run::{CheckOptions, Failure};
use rowlock_pipeline::scan::{self, ScanOptions, Traffic};
use rowlock_pipeline::settings::Settings;
use rowlock_pipeline::shard::Shard;
use rowlock_pipeline::{DatabaseName, Dialect, last_scan, sanitize, supervise};

use super::run::addresses;
use crate::args::{self, CheckFormat};
use crate::exit::Exit;
use crate::output::{Output, repository_path};
use crate::progress::ScanDisplay;
use crate::{config, interrupt};

/// Find race conditions from the requests that your tests send
///
/// Starts the application on a temporary database, and records the HTTP requests that a command,
/// such as your tests, sends to it. Each request that writes is then raced: it is sent at the same
/// time as a copy of itself, or as a related request, in different orders of their SQL statements.
/// The scan reports every result that the two requests cannot give one after another.
///
/// For Django, Flask and FastAPI, `pytest --rowlock-scan` does this with the existing tests, and
/// accepts the options below as --rowlock-NAME. Settings are also read from `[tool.rowlock.scan]`
/// in pyproject.toml, or from `[scan]` in rowlock.toml.
#[derive(Debug, clap::Args)]
#[command(
    mut_arg("update_baseline", |arg| arg.hide(true)),
    override_usage = "rowlock scan [OPTIONS] --server <COMMAND> -- <TRAFFIC>...",
    after_help = "\
Examples:
  pytest --rowlock-scan
  rowlock scan --setup schema.sql --server 'node server.js' -- npm test
  rowlock scan --setup-command 'npm run migrate' --server 'npm start' -- sh smoke.sh"
)]
pub(crate) struct Args {
    /// Shell command that starts the application. The application should listen on the port in
    /// PORT, and connect to the database in DATABASE_URL. On Linux, it may instead use fixed ports
    /// of localhost, such as 3000 and 5432; your own database is not touched
    #[arg(long, value_name = "COMMAND", required_unless_present = "capture")]
    server: Option<String>,
    /// The command that sends the requests, such as end-to-end tests, with its arguments. It should
    /// send them to the address in BASE_URL, which also replaces {url} in its arguments
    #[arg(
        trailing_var_arg = true,
        value_name = "TRAFFIC",
        required_unless_present = "capture"
    )]
    traffic: Vec<String>,
    /// SQL that creates the initial state, as text or as the path of a file or a migrations directory
    /// (repeatable)
    #[arg(long, value_name = "PATH|SQL")]
    setup: Vec<PathBuf>,
    /// Shell command that runs before --setup, such as the application's migrations
    #[arg(long, value_name = "COMMAND")]
    setup_command: Option<String>,
    /// Port to which the TRAFFIC command sends its requests, if it cannot use BASE_URL. If the
    /// application listens on several fixed ports, this also selects the one to record
    #[arg(long, value_name = "N")]
    port: Option<u16>,
    /// Receive the requests from the pytest plugin on this socket
    #[arg(long, hide = true, value_name = "SOCKET")]
    #[arg(conflicts_with_all = ["server", "traffic", "setup", "setup_command", "port"])]
    capture: Option<PathBuf>,
    /// Service other than the database that the application may call during a race, as HOST:PORT or
    /// a URL (repeatable). Plain HTTP calls to localhost are tried in different orders, like SQL
    /// statements
    #[arg(long, value_name = "ADDRESS")]
    allow_service: Vec<String>,
    /// Service that the application may call freely, because you trust that it does not affect the
    /// result, such as a collector of logs. Its calls are not checked. Give HOST:PORT or a URL
    /// (repeatable)
    #[arg(long, value_name = "ADDRESS")]
    trust_service: Vec<String>,
    #[command(flatten)]
    sandbox: args::SandboxOption,
    #[command(flatten)]
    search: Search,
    #[command(flatten)]
    findings: args::Findings,
    #[command(flatten)]
    report: Report,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Races")]
struct Search {
    /// Database on which the races run. postgres, mysql or mariadb starts a temporary real server,
    /// optionally of a version, as in postgres:18. A name such as sim:postgres selects Rowlock's
    /// simulator [default: the kind of database that the tests use, or PostgreSQL]
    #[arg(long, value_name = "DATABASE")]
    on: Option<String>,
    /// Whether the races run on a temporary real server if --on is not given. `auto` uses one if it
    /// is installed, and otherwise the simulator. `always` requires one. `never` uses the
    /// simulator, but cannot be combined with --server, which needs a real server for the recording
    #[arg(
        long,
        value_name = "WHEN",
        default_value = "auto",
        env = "ROWLOCK_REAL_SERVER"
    )]
    real_server: args::RealServer,
    /// Scan only what has changed since this Git reference, such as origin/main, and report only
    /// the races that are new. Use this for pull requests
    #[arg(long, value_name = "REF")]
    since: Option<String>,
    /// Scan only the routes that match this pattern, such as 'POST /orders/*'. The method is
    /// optional (repeatable)
    #[arg(long, value_name = "PATTERN")]
    only: Vec<String>,
    /// Exclude the routes that match this pattern from the scan, such as '/admin/*' or 'POST
    /// /newsletter' (repeatable)
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Table or column to leave out when a result is compared with that of sending the requests one
    /// after another, such as a log (repeatable)
    #[arg(long, value_name = "TABLE[.COLUMN]")]
    ignore: Vec<String>,
    /// Race every request that writes, and more pairs of different requests. By default, only one
    /// is raced of the requests that have the same route and use the same tables in the same way
    #[arg(long)]
    thorough: bool,
    /// Whether to try common fixes, such as adding FOR UPDATE, and report those that work. `auto`
    /// tries them for each definite bug that you have not accepted
    #[arg(
        long,
        value_name = "WHEN",
        default_value = "auto",
        env = "ROWLOCK_FIXES"
    )]
    fixes: args::TryFixes,
    /// Time limit for all races together, such as 30s or 5min. The races that are most likely to
    /// find a bug run first. With --since, a scan that reaches the limit does not pass
    /// [default: none]
    #[arg(long, value_name = "DURATION")]
    max_time: Option<String>,
    /// Number of races that run in parallel [default: the number of cores]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    jobs: Option<u16>,
    /// Divide the races into N parts, and run and report only part I, such as 1/4. Use this to
    /// spread a scan over several CI jobs
    #[arg(long, value_name = "I/N")]
    shard: Option<Shard>,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Report")]
struct Report {
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "human")]
    format: CheckFormat,
    /// Write the report in the format of --format to this file, and print the human-readable report
    /// to standard output
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Also write an HTML report that steps through each finding
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

/// Records the requests, races them and reports the findings.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    if args.findings.update_baseline {
        let message = "a scan does not update the baseline; run `rowlock accept` after it";
        return Err(Failure::Usage(message.to_owned()));
    }
    // If this scan ends without a report, `rowlock accept` must not use that of an earlier one.
    if let Err(failure) = last_scan::remove(args.findings.directory()) {
        output.error_line(&format!(
            "warning: the report of the last scan was not removed: {failure}"
        ));
    }
    let report = &args.report;
    let settings = Settings::read(args.findings.directory())?;
    let fail_on = settings.scan_fail_on.or(settings.fail_on);
    let (_, policy) = args.findings.read(&settings, fail_on)?;
    let options = options(&args, settings, policy)?;
    let policy = &options.check.policy;
    if let Some(file) = &report.output {
        // A wrong path fails before the scan, and an earlier result is not mistaken for this one.
        write_sanitized(file, "")?;
    }
    let html = HtmlReport::new(report.html.clone());
    let is_human = report.format == CheckFormat::Human || report.output.is_some();
    output.with_html(&html, is_human, || {
        interrupt::install_handler();
        interrupt::stop_on_termination();
        let progress = ScanDisplay::new(output, args.capture.is_some());
        let parent = parent_id();
        let scan = match &args.capture {
            Some(socket) => scan::capture(socket, &options, &progress),
            None => scan::record(&traffic(&args), &options, &progress),
        }?;
        drop(progress);
        let mut findings = Findings::new(&scan, policy);
        findings.is_interrupted = supervise::is_interrupted();
        findings.program = scan::program();
        if let Some(file) = &args.findings.baseline {
            findings.accept_options =
                format!(" --baseline {}", shell_word(&file.to_string_lossy()));
        }
        save(&findings, args.findings.directory(), output);
        html.set_scan(&findings);
        if args.capture.is_some() && parent_id() != parent {
            // The test runner was to print the report, but has been killed.
            output.error_line(text::render(&findings, &output.render_options).trim_end());
        }
        print(&findings, report, output)
    })
}

fn traffic(args: &Args) -> Traffic {
    Traffic {
        server: args.server.clone().unwrap_or_default(),
        command: args.traffic.clone(),
        setup: args.setup.clone(),
        setup_command: args.setup_command.clone(),
        port: args.port,
    }
}

/// Combines the command line with the settings. Lists are joined, and otherwise an option prevails.
fn options(args: &Args, settings: Settings, policy: Policy) -> Result<ScanOptions, Failure> {
    let search = &args.search;
    let mut check = CheckOptions {
        real_server: search.real_server.into(),
        fixes: search.fixes.into(),
        sandbox: args.sandbox.into(),
        policy,
        jobs: search.jobs.map(usize::from),
        ..CheckOptions::default()
    };
    check.explore.allow_programs = true;
    check.explore.programs.is_interrupted = supervise::is_interrupted;
    check.explore.limits.time_ms = match &search.max_time {
        Some(time) => config::parse_time_ms("--max-time", time)?,
        None => settings.max_time.map_or(0, |time| time.as_millis() as u64),
    };
    let mut database = None;
    if let Some(on) = &search.on {
        let name = if config::is_real_server(on) {
            let real = check.real.insert(resolve_target(on)?);
            DatabaseName::new(real.dialect(), Target::Live(real.clone()).version())
        } else {
            config::parse_simulated(on)?
        };
        if name.dialect() == Dialect::Sqlite {
            let message = "--on: a scan needs PostgreSQL, MySQL or MariaDB";
            return Err(Failure::Usage(message.to_owned()));
        }
        database = Some(name.dialect());
        check.filter.databases.push(name);
    }
    let mut services = settings.services;
    services
        .allowed
        .extend(addresses("--allow-service", &args.allow_service)?);
    services
        .trusted
        .extend(addresses("--trust-service", &args.trust_service)?);
    Ok(ScanOptions {
        database,
        is_simulated: database.is_some() && check.real.is_none(),
        check,
        ignore: [settings.ignore, search.ignore.clone()].concat(),
        excluded_routes: [settings.excluded_routes, search.exclude.clone()].concat(),
        only: search.only.clone(),
        services,
        since: search.since.clone(),
        shard: search.shard,
        is_thorough: search.thorough,
    })
}

fn exit_status(findings: &Findings<'_>) -> Exit {
    match findings.status() {
        Status::Fail => Exit::Failed,
        Status::Review => Exit::Review,
        Status::Inconclusive => Exit::Inconclusive,
        _ => Exit::Passed,
    }
}

/// Saves the report for `rowlock show` and `rowlock accept`. A read-only checkout must not fail the scan,
/// so an error is only a warning.
fn save(findings: &Findings<'_>, project: &Path, output: &Output) {
    let json = formats::json(findings, exit_status(findings).number());
    if let Err(failure) = last_scan::save(project, &json) {
        output.error_line(&format!(
            "warning: the report was not saved for `rowlock show` and `rowlock accept`: {failure}"
        ));
    }
}

/// Prints the findings in the requested format, and returns the exit status for them.
fn print(findings: &Findings<'_>, report: &Report, output: &Output) -> Result<Exit, Failure> {
    let exit = exit_status(findings);
    let version = env!("CARGO_PKG_VERSION");
    let plain = RenderOptions {
        palette: Palette::plain(),
        ..output.render_options
    };
    let document = match report.format {
        CheckFormat::Human => sanitize::text(&text::render(findings, &plain), false),
        CheckFormat::Json => sanitize::json(&formats::json(findings, exit.number())),
        CheckFormat::Junit => sanitize::xml(&formats::junit(findings)),
        CheckFormat::Sarif => sanitize::json(&formats::sarif(findings, version, &repository_path)),
        CheckFormat::Github => String::from_iter(
            annotations(findings).map(|annotation| sanitize::annotation(&annotation) + "\n"),
        ),
    };
    let human = || output.write(&text::render(findings, &output.render_options));
    match (&report.output, report.format) {
        (Some(file), _) => write_sanitized(file, &document).and(human())?,
        (None, CheckFormat::Human) => human()?,
        (None, CheckFormat::Github) => {
            human()?;
            annotations(findings).try_for_each(|annotation| output.annotation(&annotation))?;
        }
        (None, CheckFormat::Json) => output.json(&document)?,
        (None, format) => {
            match format {
                CheckFormat::Junit => output.xml(&document)?,
                _ => output.json(&document)?,
            }
            // The log of a job then explains its exit code.
            output.error_line(text::summary(findings, &plain).trim_end());
        }
    }
    Ok(exit)
}

fn annotations(findings: &Findings<'_>) -> impl Iterator<Item = Annotation> {
    formats::annotations(findings)
        .into_iter()
        .map(|mut annotation| {
            annotation.file = annotation.file.as_deref().and_then(repository_path);
            annotation
        })
}
