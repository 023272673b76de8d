//! `rowlock run`: checks a program, as a scenario that is built from the command line.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rowlock_pipeline::run::{
    Failure, HttpRequest, Origin, ProgramProperty, ProgramScenario, ServiceAddress, Services,
    Suite, Supervision, parse_duration,
};
use rowlock_pipeline::{Bounds, Dialect, Guarantee, input, sanitize, supervise};

use super::check;
use crate::exit::Exit;
use crate::output::Output;
use crate::{args, config};

/// Find race conditions and lost jobs in a worker or any other program
///
/// Starts several copies of the program, and runs their SQL statements in different orders. They
/// connect to a simulated PostgreSQL, or to the database that --on names, through DATABASE_URL or
/// the PG* or MYSQL_* variables. The program may exit or poll forever. It is run many times, so its
/// calls to any service that you allow are repeated too.
///
/// To check a worker that polls for jobs, add one line to its handler that reports each job, and
/// pass --enqueue and --handled. Rowlock then injects faults such as crashes, and shows for each
/// kind of fault whether a job is lost or handled twice.
///
/// Any other check needs no change to the program. You can state what must never happen, with
/// options such as --never and --at-end. If you do not, the result of every run is compared with
/// the results of running the copies one after another. Work that is done twice or lost then has
/// the verdict `violated`. Any other difference has the verdict `review`, because it may be
/// harmless.
#[derive(Debug, clap::Args)]
#[command(
    // These apply only to scenario files. They stay defined, so that their errors can say why.
    mut_arg("variant", |arg| arg.hide(true)),
    mut_arg("random", |arg| arg.hide(true)),
    after_help = "\
Examples:
  rowlock run --setup schema.sql --enqueue 'INSERT INTO job (id) VALUES ({n})' \\
      --handled 'job {n} handled' -- python worker.py
  rowlock run --setup shop.sql --never 'SELECT * FROM item WHERE n < 0' -- ./buy
  rowlock run --setup-command './manage.py migrate' --setup rows.sql -- ./task
  rowlock run --setup schema.sql --request 'POST /orders' -- node server.js"
)]
pub(crate) struct Args {
    /// SQL that creates the initial state, as text or as the path of a file or a migrations directory
    /// (repeatable)
    #[arg(long, value_name = "PATH|SQL")]
    setup: Vec<PathBuf>,
    /// Shell command that runs before --setup, such as the application's migrations
    #[arg(long, value_name = "COMMAND")]
    setup_command: Option<String>,
    /// Statement that inserts initial rows, after --setup (repeatable)
    #[arg(long, value_name = "SQL")]
    rows: Vec<String>,
    /// SQL that adds one job, for workers that never exit. Write {n} where the number of the job
    /// belongs. Rowlock then keeps the workers running, and gives them many jobs in random orders
    /// of statements
    #[arg(
        long,
        value_name = "SQL",
        conflicts_with = "request",
        help_heading = "Workers"
    )]
    enqueue: Option<String>,
    /// Shell command that adds jobs, instead of --enqueue. It must keep running, and add one job
    /// for each line of its standard input, which is the number of that job. If the command
    /// contains {n}, it instead runs once for each job, with the number in that place
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["enqueue", "request"], help_heading = "Workers")]
    enqueue_command: Option<String>,
    /// Event that a worker reports when it has handled a job, with {n} in place of the job's
    /// number. Rowlock then checks that no job is lost and that only a fault repeats one, and shows
    /// the result for each kind of fault. A worker reports an event by writing a line to the file
    /// that ROWLOCK_EVENT_FILE names
    #[arg(
        long,
        value_name = "PATTERN",
        conflicts_with = "request",
        help_heading = "Workers"
    )]
    handled: Option<String>,
    /// Query that finds bad data, and so must never return a row. It is run on the committed data
    /// after every step (repeatable)
    #[arg(long, value_name = "SQL")]
    never: Vec<String>,
    /// Query that must return no row once all copies have ended. For workers that never exit, give
    /// a query for unfinished jobs; each random run waits until it returns no row, and fails if
    /// that takes more than a simulated day (repeatable)
    #[arg(long, value_name = "SQL")]
    at_end: Vec<String>,
    /// Event that the program must never report, such as 'job * lost', where * stands for any word.
    /// A program reports an event by writing a line to the file that ROWLOCK_EVENT_FILE names
    /// (repeatable)
    #[arg(long, value_name = "PATTERN")]
    never_reports: Vec<String>,
    /// Events that the program must not report twice. For example, 'job * handled' fails if the
    /// line 'job 7 handled' is reported twice. See --never-reports for how to report events
    /// (repeatable)
    #[arg(long, value_name = "PATTERN")]
    at_most_once: Vec<String>,
    /// Event that the program must have reported by the time that all copies have ended. If the
    /// pattern contains {n}, as in --enqueue, the event is required for each job (repeatable)
    #[arg(long, value_name = "PATTERN")]
    at_least_once: Vec<String>,
    /// Table or column to leave out when a result is compared with that of running the copies one
    /// after another, such as a log (repeatable)
    #[arg(long, value_name = "TABLE[.COLUMN]")]
    ignore: Vec<String>,
    /// Number of concurrent copies of the program, or of each --request [default: 2, or 1 for
    /// several requests; if jobs are enqueued, some runs have 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    count: Option<u8>,
    /// Put a simulated connection pooler, like PgBouncer in transaction mode, between the program
    /// and PostgreSQL. All copies then share N server connections
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true, value_parser = clap::value_parser!(u8).range(0..=8))]
    pooler: u8,
    /// Faults to inject, such as `delay,crash=2`, or `none`. A `delay` pauses a copy or slows a
    /// reply, so that leases expire and timeouts fire. A `crash` ends a copy at once. A `drop`
    /// breaks a connection during a statement. A `kill` terminates a session on the server. An
    /// `outage` makes the database unavailable for a while. A `shutdown` sends SIGTERM. An `error`
    /// makes the handler of --handled fail. The number is the maximum for one run, and is 1 if it
    /// is left out [default: delay; with --handled, all kinds]
    #[arg(long, value_name = "LIST")]
    faults: Option<String>,
    /// Longest time for which a delay may pause a copy. The time is simulated, so the check does
    /// not wait for it [default: 1h, or as long as it takes to outlast a lease of up to a day]
    #[arg(long, value_name = "DURATION")]
    max_delay: Option<String>,
    /// Service other than the database that the program may call, as HOST:PORT or a URL
    /// (repeatable). Plain HTTP calls to localhost are tried in different orders, like SQL
    /// statements. Rowlock cannot reorder other calls, such as those to Redis or over HTTPS, so
    /// with them a check that finds no bug is `incomplete`
    #[arg(long, value_name = "ADDRESS")]
    allow_service: Vec<String>,
    /// Service that the program may call freely, because you trust that it does not affect the
    /// result, such as a collector of logs. Its calls are not checked. Give HOST:PORT or a URL
    /// (repeatable)
    #[arg(long, value_name = "ADDRESS")]
    trust_service: Vec<String>,
    /// Let the program connect to any network address, including those of your own databases. By
    /// default, it can reach only its database and the services that you name
    #[arg(long)]
    allow_network: bool,
    /// Allow the program to exit with a status other than 0. By default, that can fail the check
    #[arg(long)]
    may_fail: bool,
    /// HTTP request to send to the program, as 'METHOD PATH' or 'METHOD PATH BODY' (repeatable).
    /// The program must listen on the port in PORT, which also replaces {port} in its arguments
    #[arg(long, value_name = "REQUEST", help_heading = "Web applications")]
    request: Vec<String>,
    /// Header of every request, as 'NAME: VALUE' (repeatable)
    #[arg(
        long,
        value_name = "HEADER",
        requires = "request",
        help_heading = "Web applications"
    )]
    header: Vec<String>,
    /// Send all requests to one copy of the program. By default, each request goes to its own copy,
    /// as behind a load balancer
    #[arg(long, requires = "request", help_heading = "Web applications")]
    single_server: bool,
    /// The program and its arguments, after all options of Rowlock
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
    #[command(flatten)]
    pub(super) options: args::CheckOptions,
}

/// Checks the program.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let mut program = program_scenario(&args)?;
    reject_simulator_options(&args)?;
    let databases = databases(&args);
    let searches_first = args.options.expects == Some(args::Expected::Holds);
    let mut config = config::Check::with_replays(args.options, true)?;
    if config.options.origin == Origin::Files {
        config.options.origin = Origin::CommandLine;
    }
    let options = &config.options;
    program.isolation.clone_from(&options.filter.isolations);
    check::with_html(&config, output, || {
        let versions = options.filter.databases.clone();
        let mut scenario = supervise::load(&options.explore.limits, move || {
            for database in databases {
                let setup = input::read_setup(&args.setup, &args.rows, database)?;
                program.databases.push((database, setup));
            }
            let defaults = input::default_versions()?;
            let scenario = input::on_versions(&versions, defaults, |v| program.build(v));
            scenario.map_err(|error| Failure::Files(input::diagnostics(&error)))
        })?;
        for case in &mut scenario.cases {
            case.live.searches_first = searches_first;
        }
        let files = [Ok(scenario)];
        check::report(Suite::select(&files, options), &config, output)
    })
}

/// Rejects the options that need the simulator, if `--on` names a real server. SQLite has its own messages.
fn reject_simulator_options(args: &Args) -> Result<(), Failure> {
    if args.pooler == 0
        || !args.options.on.iter().any(|on| config::is_real_server(on))
        || databases(args) == [Dialect::Sqlite]
    {
        return Ok(());
    }
    let message = "--pooler is not supported on a real database; it needs --on sim:postgres";
    Err(Failure::Usage(message.to_owned()))
}

/// Returns the databases that `--on` names, or else PostgreSQL.
fn databases(args: &Args) -> Vec<Dialect> {
    let is_named = |database: &Dialect| {
        let names = args.options.on.iter();
        let mut names = names.map(|on| on.strip_prefix("sim:").unwrap_or(on));
        names.any(|name| name.starts_with(database.name()))
    };
    let all = [
        Dialect::Postgres,
        Dialect::MySql,
        Dialect::MariaDb,
        Dialect::Sqlite,
    ];
    let named: Vec<Dialect> = all.into_iter().filter(is_named).collect();
    if named.is_empty() {
        vec![Dialect::Postgres]
    } else {
        named
    }
}

/// Returns the scenario that the command line describes, without its databases and isolation levels.
fn program_scenario(args: &Args) -> Result<ProgramScenario, Failure> {
    let properties = properties(args);
    let faults = Bounds::default().with_faults(args.faults.as_deref().unwrap_or("delay"));
    let faults = faults.map_err(|error| Failure::Usage(format!("--faults: {error}")))?;
    let lacks_property = properties.is_empty() && args.handled.is_none();
    let guarantees = if lacks_property && args.options.guarantee.is_none() {
        Guarantee::DEFAULT.to_vec()
    } else if lacks_property {
        vec![Guarantee::NoLeak]
    } else {
        Vec::new()
    };
    let duration = |option: &str, text: &str| {
        parse_duration(text).map_err(|error| Failure::Usage(format!("{option}: {error}")))
    };
    let supervision = Supervision {
        allow_network: args.allow_network,
    };
    let shell = |command: &String| ["sh", "-c", command].map(str::to_owned);
    Ok(ProgramScenario {
        name: report_name(args),
        title: sanitize::mask(&args.command.join(" ")),
        setup_command: args.setup_command.iter().flat_map(shell).collect(),
        enqueue: args.enqueue.clone(),
        enqueue_command: args.enqueue_command.iter().flat_map(shell).collect(),
        handled: args.handled.clone(),
        names_faults: args.faults.is_some(),
        process: process_name(&args.command),
        command: args.command.clone(),
        count: args
            .count
            .unwrap_or(if args.request.len() > 1 { 1 } else { 2 }),
        has_default_count: args.count.is_none(),
        may_fail: args.may_fail,
        supervision,
        services: Services {
            allowed: addresses("--allow-service", &args.allow_service)?,
            trusted: addresses("--trust-service", &args.trust_service)?,
        },
        requests: requests(args)?,
        single_server: args.single_server,
        pooler: args.pooler,
        bounds: Bounds {
            max_delay_ms: match &args.max_delay {
                Some(text) => duration("--max-delay", text)?.as_millis() as u64,
                None => faults.max_delay_ms,
            },
            ..faults
        },
        has_default_max_delay: args.max_delay.is_none(),
        guarantees,
        ignore: args.ignore.clone(),
        properties,
        ..ProgramScenario::default()
    })
}

fn properties(args: &Args) -> Vec<ProgramProperty> {
    let each = |values: &[String], kind: fn(String) -> ProgramProperty| {
        values.iter().cloned().map(kind).collect::<Vec<_>>()
    };
    [
        each(&args.never, ProgramProperty::Never),
        each(&args.never_reports, ProgramProperty::NeverReports),
        each(&args.at_most_once, ProgramProperty::AtMostOnce),
        each(&args.at_end, ProgramProperty::AtEnd),
        each(&args.at_least_once, ProgramProperty::AtLeastOnce),
    ]
    .concat()
}

/// Parses the values of an option that names services. An error of clap would quote a password.
pub(super) fn addresses(option: &str, values: &[String]) -> Result<Vec<ServiceAddress>, Failure> {
    let parsed: Result<_, String> = values.iter().map(|value| value.parse()).collect();
    parsed.map_err(|error| Failure::Usage(format!("{option}: {error}")))
}

/// Parses `--request` and `--header`.
fn requests(args: &Args) -> Result<Vec<HttpRequest>, Failure> {
    // The messages do not quote the arguments, which may hold credentials.
    let usage = |message: &str| Failure::Usage(message.to_owned());
    let mut headers = BTreeMap::new();
    for header in &args.header {
        let Some((name, value)) = header.split_once(':') else {
            return Err(usage("--header must have the form 'NAME: VALUE'"));
        };
        if headers
            .insert(name.to_owned(), value.trim().to_owned())
            .is_some()
        {
            return Err(usage("--header names the same header twice"));
        }
    }
    let parse = |request: &String| {
        let Some((method, rest)) = request.trim_start().split_once(' ') else {
            return Err(usage(
                "--request must have the form 'METHOD PATH' or 'METHOD PATH BODY'",
            ));
        };
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        Ok(HttpRequest {
            method: method.to_owned(),
            path: path.to_owned(),
            headers: headers.clone().into_iter().collect(),
            body: body.to_owned(),
        })
    };
    args.request.iter().map(parse).collect()
}

/// Names the process after its script or executable, such as `worker` for `python worker.py`.
fn process_name(command: &[String]) -> String {
    let script = command[1..].iter().find(|word| Path::new(word).is_file());
    let stem = Path::new(script.unwrap_or(&command[0])).file_stem();
    let name = stem.unwrap_or_default().to_string_lossy();
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    if is_valid {
        name.into_owned()
    } else {
        "program".to_owned()
    }
}

/// Returns the name under which the check is reported: that of its setup files, or else of the process.
fn report_name(args: &Args) -> String {
    let paths = args
        .setup
        .iter()
        .filter(|value| input::setup_sql(value).is_none());
    let paths = Vec::from_iter(paths.map(|path| path.display().to_string()));
    if paths.is_empty() {
        process_name(&args.command)
    } else {
        paths.join(" + ")
    }
}
