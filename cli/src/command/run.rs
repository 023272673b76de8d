//! `rowlock run`: checks an unmodified program, as a scenario that is built from the command line.

use std::path::{Path, PathBuf};

use rowlock::internals::output::secrets;
use rowlock::internals::scenarios::scenario::Test;
use rowlock::internals::scenarios::setup::Setup;
use rowlock::internals::scenarios::source::Text;
use rowlock::run::{Failure, Origin, Scenario, Source, Suite};
use rowlock::{Dialect, input};
use toml::{Table, Value, toml};

use super::check;
use crate::exit::Exit;
use crate::output::Output;
use crate::{args, config};

/// The checks that apply if the command line states no property.
const BUILT_IN_CHECKS: [&str; 3] = ["no deadlock", "serializable", "no leak"];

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
pub(crate) struct Args {
    /// SQL file or migrations directory that creates the initial state (repeatable)
    #[arg(long, value_name = "PATH")]
    setup: Vec<PathBuf>,
    /// Shell command that runs once before --setup, such as the application's migrations
    #[arg(long, value_name = "COMMAND")]
    setup_command: Option<String>,
    /// Query that must never return a row (repeatable)
    #[arg(long, value_name = "SQL", alias = "always")]
    never: Vec<String>,
    /// Query that must return no row once all instances have ended (repeatable)
    #[arg(long, value_name = "SQL")]
    at_end: Vec<String>,
    /// Event that must never be reported, with * for any word (repeatable)
    #[arg(long, value_name = "PATTERN")]
    never_reports: Vec<String>,
    /// Events of which none may be reported twice, such as 'job * handled' (repeatable)
    #[arg(long, value_name = "PATTERN")]
    at_most_once: Vec<String>,
    /// Event that must have been reported once all instances have ended (repeatable)
    #[arg(long, value_name = "PATTERN")]
    at_least_once: Vec<String>,
    /// Number of concurrent instances of the program, or of copies of each --request [default: 2,
    /// or 1 for several requests]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    count: Option<u8>,
    /// Maximum number of instances that crash in one run
    #[arg(long, value_name = "N", default_value_t = 0)]
    crashes: u8,
    /// Maximum number of connections that are dropped in one run
    #[arg(long, value_name = "N", default_value_t = 0, alias = "losses")]
    drops: u8,
    /// Maximum number of times that the server's clock jumps to a stored deadline in one run
    #[arg(long, value_name = "N", default_value_t = 0)]
    clock: u8,
    /// Maximum number of sleeps of each instance that end while something else could happen first
    #[arg(long, value_name = "N", default_value_t = 2)]
    sleeps: u8,
    /// How closely the program's clocks follow the simulated server's
    #[arg(long, value_name = "LEVEL", default_value = "wall-clock", value_parser = ["off", "timers", "wall-clock", "full"])]
    virtual_time: String,
    /// Simulated time after which a worker that only repeats itself counts as finished
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    idle_after: String,
    /// Let the program connect to addresses other than Rowlock's
    #[arg(long)]
    allow_network: bool,
    /// Do not report an unsuccessful exit of the program as a violation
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
    /// Send all requests to one server, instead of each to a replica of its own
    #[arg(long, requires = "request", help_heading = "Web applications")]
    single_server: bool,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
    #[command(flatten)]
    options: args::CheckOptions,
}

/// Checks the program.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    let databases = databases(&args);
    let source = Source::new(
        "the command line",
        scenario_table(&args, &databases)?.to_string(),
    );
    let setups = databases
        .iter()
        .map(|database| Ok((*database, input::read_setup(&args.setup, *database)?)));
    let setups: Result<Vec<_>, Failure> = setups.collect();
    let name = report_name(&args);
    let mut config = config::Check::from_args(args.options, true)?;
    config.options.origin = Origin::CommandLine;
    output.with_html(&config.options.html, config.is_human(), || {
        let parse = |defaults| Scenario::parse_with(source.clone(), defaults);
        let mut scenario = input::on_versions(
            &config.options.filter.databases,
            rowlock::input::default_versions()?,
            parse,
        )
        .map_err(|error| Failure::Files(input::diagnostics(&error)))?;
        attach_setup(&mut scenario, name, &setups?);
        let files = [Ok(scenario)];
        check::report(Suite::select(&files, &config.options), &config, output)
    })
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
    match named.is_empty() {
        true => vec![Dialect::Postgres],
        false => named,
    }
}

/// Returns the scenario file that is equivalent to the command line, apart from `--setup`.
fn scenario_table(args: &Args, databases: &[Dialect]) -> Result<Table, Failure> {
    let (title, command) = (
        secrets().mask(&args.command.join(" ")),
        args.command.clone(),
    );
    let name = process_name(&args.command);
    let count = (args.count).unwrap_or(if args.request.len() > 1 { 1 } else { 2 });
    let may_fail = args.may_fail;
    let mut process = toml! { name = name command = command count = count may_fail = may_fail };
    process.insert("virtual_time".to_owned(), args.virtual_time.as_str().into());
    process.insert("idle_after".to_owned(), args.idle_after.as_str().into());
    process.insert("allow_network".to_owned(), args.allow_network.into());
    if !args.request.is_empty() {
        process.insert("request".to_owned(), request_tables(args)?.into());
        process.insert("single_server".to_owned(), args.single_server.into());
    }
    let (crashes, losses, clock) = (args.crashes, args.drops, args.clock);
    let sleeps = args.sleeps;
    let databases: Vec<&str> = databases.iter().map(|database| database.name()).collect();
    let mut table = toml! {
        title = title
        databases = databases
        bounds = { crashes = crashes, losses = losses, clock = clock, sleeps = sleeps }
        process = [process]
    };
    let mut set = |key: &str, value: Value| table.insert(key.to_owned(), value);
    let (never_reports, end_reports) = report_properties(args);
    let has_reports = !never_reports.is_empty() || !end_reports.is_empty();
    for (key, queries, reports) in [
        ("never", &args.never, never_reports),
        ("at_end", &args.at_end, end_reports),
    ] {
        let properties = queries.iter().map(|query| {
            let words: Vec<&str> = query.split_whitespace().collect();
            let name = format!("{} {}", key.replace('_', " "), words.join(" "));
            let sql = query.as_str();
            Value::Table(toml! { name = name sql = sql })
        });
        set(key, Value::Array(properties.chain(reports).collect()));
    }
    if args.never.is_empty() && args.at_end.is_empty() && !has_reports {
        let is_real = args.options.on.iter().any(|on| config::is_real_server(on));
        let mut checks = BUILT_IN_CHECKS.to_vec();
        // Only the simulator can check serializability.
        checks.retain(|check| !is_real || *check != "serializable");
        set("guarantees", checks.into());
    }
    if let Some(command) = &args.setup_command {
        set("setup_command", vec!["sh", "-c", command].into());
    }
    if !args.options.filter.isolation.is_empty() {
        let levels = args.options.filter.isolation.iter();
        let levels: Vec<String> = levels.map(|level| level.to_lowercase()).collect();
        set("isolation", levels.into());
    }
    if count == 1 && args.request.len() <= 1 {
        set("contention", "none".into());
    }
    Ok(table)
}

/// Returns the tables that are equivalent to `--request` and `--header`.
fn request_tables(args: &Args) -> Result<Vec<Table>, Failure> {
    // The messages do not quote the arguments, which may hold credentials.
    let mut headers = Table::new();
    for header in &args.header {
        let Some((name, value)) = header.split_once(':') else {
            return Err(Failure::Usage(
                "--header must have the form 'NAME: VALUE'".to_owned(),
            ));
        };
        if headers
            .insert(name.to_owned(), value.trim().into())
            .is_some()
        {
            return Err(Failure::Usage(
                "--header names the same header twice".to_owned(),
            ));
        }
    }
    let table = |request: &String| {
        let Some((method, rest)) = request.trim_start().split_once(' ') else {
            let message = "--request must have the form 'METHOD PATH' or 'METHOD PATH BODY'";
            return Err(Failure::Usage(message.to_owned()));
        };
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let headers = headers.clone();
        Ok(toml! { method = method path = path headers = headers body = body })
    };
    args.request.iter().map(table).collect()
}

/// Returns the `never` and the `at_end` properties about reported events.
fn report_properties(args: &Args) -> (Vec<Value>, Vec<Value>) {
    let properties = |patterns: &[String], kind: &str, keys: Table| -> Vec<Value> {
        let property = |pattern: &String| {
            let mut table = keys.clone();
            table.insert("name".to_owned(), format!("{pattern} {kind}").into());
            table.insert("report".to_owned(), pattern.as_str().into());
            Value::Table(table)
        };
        patterns.iter().map(property).collect()
    };
    let mut never = properties(&args.never_reports, "is never reported", Table::new());
    let once = toml! { at_most = 1 per = "report.line" };
    never.extend(properties(&args.at_most_once, "at most once", once));
    let at_end = properties(&args.at_least_once, "at least once", toml! { at_least = 1 });
    (never, at_end)
}

/// Names the process after its script or executable, such as `worker` for `python worker.py`.
fn process_name(command: &[String]) -> String {
    let script = command[1..].iter().find(|word| Path::new(word).is_file());
    let stem = Path::new(script.unwrap_or(&command[0])).file_stem();
    let name = stem.unwrap_or_default().to_string_lossy();
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && (name.chars()).all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    match is_valid {
        true => name.into_owned(),
        false => "program".to_owned(),
    }
}

/// Returns the name under which the check is reported: that of its setup, or else of the process.
fn report_name(args: &Args) -> String {
    let paths = args.setup.iter().map(|path| path.display().to_string());
    match args.setup.is_empty() {
        true => process_name(&args.command),
        false => paths.collect::<Vec<_>>().join(" + "),
    }
}

/// Adds the setup to every case. The queries of the properties become the source that diagnostics
/// point into, so that errors in them can be shown.
fn attach_setup(scenario: &mut Scenario, name: String, setups: &[(Dialect, Option<Setup>)]) {
    let mut source = String::new();
    let mut append = |heading: &str, sql: &str| {
        source.push_str(heading);
        let start = source.len();
        source.push_str(sql);
        Text {
            text: sql.into(),
            span: start..source.len(),
            verbatim: Some(start),
        }
    };
    for case in &mut scenario.cases {
        let own = setups
            .iter()
            .find(|(database, _)| *database == case.database);
        case.setup = own.and_then(|(_, setup)| setup.clone());
        for property in &mut case.properties {
            if let Test::Sql(query) = &mut property.test {
                *query = append("\n-- from the command line:\n", &query.text);
                property.span = query.span.clone();
            }
        }
    }
    scenario.source = Source::new(name, source);
}
