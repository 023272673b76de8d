//! `rowlock run`: checks an unmodified program, as a scenario that is built from the command line.

use std::path::Path;

use rowlock::internals::scenarios::scenario::Test;
use rowlock::internals::scenarios::source::Text;
use rowlock::run::{Scenario, Source};
use toml::{Table, Value, toml};

use crate::command::check::check_scenarios;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::{args, config, input};

/// The checks that apply if the command line states no property.
const BUILT_IN_CHECKS: [&str; 3] = ["no deadlock", "serializable", "no leak"];

/// Checks the program.
pub(crate) fn run(args: args::Run, output: &Output) -> Result<Exit, Failure> {
    let source = Source::new("the command line", scenario_table(&args).to_string());
    let setup = read_setup(&args);
    let config = config::Check::from_args(args.options)?;
    config.html.write_after(output, || {
        let parse = |defaults| Scenario::parse_with(source.clone(), defaults);
        let mut scenario =
            input::on_versions(&config.filter.databases, config::default_versions()?, parse)
                .map_err(|error| Failure::Files(input::diagnostics(&error)))?;
        attach_setup(&mut scenario, setup?);
        check_scenarios(&[scenario], &config, output)
    })
}

/// Returns the scenario file that is equivalent to the command line, apart from `--setup`.
fn scenario_table(args: &args::Run) -> Table {
    let (title, command) = (args.command.join(" "), args.command.clone());
    let name = process_name(&args.command);
    let (count, may_fail) = (args.count, args.may_fail);
    let (crashes, losses, clock) = (args.crashes, args.drops, args.clock);
    let mut table = toml! {
        title = title
        databases = ["postgres"]
        bounds = { crashes = crashes, losses = losses, clock = clock }
        process = [{ name = name, command = command, count = count, may_fail = may_fail }]
    };
    let mut set = |key: &str, value: Value| table.insert(key.to_owned(), value);
    for (key, queries) in [("never", &args.never), ("at_end", &args.at_end)] {
        let properties = queries.iter().map(|query| {
            let words: Vec<&str> = query.split_whitespace().collect();
            let name = format!("{} {}", key.replace('_', " "), words.join(" "));
            let sql = query.as_str();
            Value::Table(toml! { name = name sql = sql })
        });
        set(key, Value::Array(properties.collect()));
    }
    if args.never.is_empty() && args.at_end.is_empty() {
        let is_real = args
            .options
            .on
            .iter()
            .any(|on| config::is_real_postgres(on));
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
    if count == 1 {
        set("contention", "none".into());
    }
    table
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

/// Reads the setup files as one script. Without any, the script is empty and has the name of the
/// process.
fn read_setup(args: &args::Run) -> Result<Source, Failure> {
    let sources = args.setup.iter().map(|path| input::read_source(path));
    let sources: Vec<Source> =
        (sources.collect::<Result<_, _>>()).map_err(|problem| Failure::Files(vec![*problem]))?;
    if sources.is_empty() {
        return Ok(Source::new(process_name(&args.command), ""));
    }
    let paths: Vec<&str> = sources.iter().map(|source| &*source.path).collect();
    let texts: Vec<&str> = sources.iter().map(|source| &*source.text).collect();
    Ok(Source::new(paths.join(" + "), texts.join("\n;\n")))
}

/// Adds the setup to every case, and makes it the source that diagnostics point into. The queries of
/// the properties are appended to that source, so that errors in them can be shown as well.
fn attach_setup(scenario: &mut Scenario, setup: Source) {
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
    let script = (!setup.text.is_empty()).then(|| append("", &setup.text));
    for case in &mut scenario.cases {
        case.setup.clone_from(&script);
        for property in &mut case.properties {
            if let Test::Sql(query) = &mut property.test {
                *query = append("\n-- from the command line:\n", &query.text);
                property.span = query.span.clone();
            }
        }
    }
    scenario.source = Source::new(setup.path, source);
}
