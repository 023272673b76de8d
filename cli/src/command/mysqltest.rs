//! `rowlock mysqltest`: runs scripts from the MySQL and MariaDB test suites.

use std::path::Path;
use std::sync::Arc;

use rowlock::internals::real::server::MySqlServer;
use rowlock::internals::scenarios::files;
use rowlock::internals::scenarios::harness::Harness;
use rowlock::internals::scenarios::mysqltest::{self, TestError};
use rowlock::live::{LiveHarness, Sandbox, Target as LiveTarget};
use rowlock::{DatabaseName, Dialect};

use crate::config::{self, Target};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::{args, harnesses, interrupt, supervise};

/// Runs every script.
pub(crate) fn run(args: args::Mysqltest, output: &Output) -> Result<Exit, Failure> {
    let target = Target::from_args(&args.target)?;
    let limits = config::parse_resources(&args.resources)?;
    if let Target::Simulator(_) = target {
        interrupt::install_handler();
    }
    let mut exit = Exit::Passed;
    let mut equal = 0;
    for script in &args.paths {
        let mut harness = open_harness(&target, args.target.sandbox.into(), script)?;
        let script_root = mysqltest::test_root(script);
        let root = args
            .root
            .as_deref()
            .or(script_root)
            .unwrap_or(Path::new("."));
        let name = script.display();
        let run = match supervise::run(&limits, || mysqltest::run(&mut *harness, script, root)) {
            Ok(run) => run,
            Err(failure) => {
                output.error_line(&format!("{name}: {failure}"));
                exit = exit.combine(failure.exit());
                continue;
            }
        };
        if args.print {
            output.write(&run.output)?;
        }
        let found = match run.error {
            Some(TestError::Harness(error)) => return Err(Failure::Environment(error.message)),
            Some(error) => {
                output.error_line(&format!("{name}: {error}"));
                match error {
                    TestError::Unsupported(_) | TestError::Skipped(_) => Exit::Inconclusive,
                    TestError::File(_) => Exit::Usage,
                    _ => Exit::Failed,
                }
            }
            None if args.print => Exit::Passed,
            None => compare(script, &run.output, output)?,
        };
        equal += usize::from(found == Exit::Passed);
        exit = exit.combine(found);
    }
    if !args.print {
        output.line(&format!("{equal} of {} matched", args.paths.len()))?;
    }
    Ok(exit)
}

/// Compares a script's output with its `.result` file.
fn compare(script: &Path, actual: &str, output: &Output) -> Result<Exit, Failure> {
    let name = script.display();
    let Some(result) = mysqltest::result_file(script) else {
        return Err(Failure::Usage(format!(
            "{name} has no result file; use --print to see its output"
        )));
    };
    let expected =
        files::read(&result).map_err(|e| Failure::Io(format!("{}: {e}", result.display())))?;
    match mysqltest::first_difference(&String::from_utf8_lossy(&expected), actual) {
        None => {
            output.line(&format!("ok      {name}"))?;
            Ok(Exit::Passed)
        }
        Some((line, expected, actual)) => {
            output.line(&format!("FAILED  {name}, line {line} of the result file:"))?;
            output.line(&format!("  - {expected}"))?;
            output.line(&format!("  + {actual}"))?;
            Ok(Exit::Failed)
        }
    }
}

/// Creates the harness for a script, applying the script's server options.
fn open_harness(
    target: &Target,
    sandbox: Sandbox,
    script: &Path,
) -> Result<Box<dyn Harness>, Failure> {
    let environment = |message: String| Failure::Environment(message);
    match target {
        Target::Simulator(name) => {
            let name = name.unwrap_or(DatabaseName::Product(Dialect::MySql));
            let database = target.default_versions()?.resolve(name);
            let options = mysqltest::server_options(script);
            harnesses::simulated_with(database, &options)
                .map_err(|error| Failure::Usage(error.to_string()))
        }
        Target::Live(LiveTarget::MySql(flavor, version)) => {
            let options = mysqltest::server_options(script);
            let server = MySqlServer::start_with(*flavor, version.as_deref(), &options, sandbox)
                .map_err(|error| environment(error.to_string()))?;
            let harness = LiveHarness::on_mysql_server(Arc::new(server));
            harness
                .map(|harness| Box::new(harness) as Box<dyn Harness>)
                .map_err(|error| environment(error.message))
        }
        Target::Live(live) => LiveHarness::open_with(live, sandbox)
            .map(|harness| Box::new(harness) as Box<dyn Harness>)
            .map_err(|error| environment(error.message)),
    }
}
