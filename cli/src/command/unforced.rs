//! The fallback of `replay` and `mirror` for a schedule whose order cannot be forced.

use std::path::Path;

use rowlock::input;
use rowlock::internals::reports::unforced::{self as report, UnforcedReport};
use rowlock::internals::scenarios::files::Project;
use rowlock::internals::scenarios::harness::Harness;
use rowlock::internals::scenarios::replay::free::reproduce;
use rowlock::internals::scenarios::replay::{ReplayError, ReplaySource};
use rowlock::report::Columns;
use rowlock::run::{Case, Failure, Scenario};

use crate::args::Format;
use crate::command::replay::report_replay_error;
use crate::config;
use crate::exit::Exit;
use crate::output::Output;
use crate::scripts::ReplayItem;

/// Handles the schedules that one command could not run as written.
pub(crate) struct Fallback<'a> {
    /// The name of the command, `replay` or `mirror`.
    command: &'static str,
    config: &'a config::Replay,
    columns: Columns,
    output: &'a Output,
    /// The number of schedules that were reproduced.
    pub(crate) reproduced: u64,
    not_reproduced: u64,
}

impl<'a> Fallback<'a> {
    pub(crate) fn new(
        command: &'static str,
        config: &'a config::Replay,
        columns: Columns,
        output: &'a Output,
    ) -> Fallback<'a> {
        Fallback {
            command,
            config,
            columns,
            output,
            reproduced: 0,
            not_reproduced: 0,
        }
    }

    /// Runs the processes of `item` freely if `error` says that its order cannot be forced, and
    /// otherwise reports the error. Returns the exit status.
    pub(crate) fn handle(
        &mut self,
        harness: &mut dyn Harness,
        item: &ReplayItem<'_>,
        error: ReplayError,
    ) -> Result<Exit, Failure> {
        let (ReplayError::CannotForce(reason), Some(harness)) = (&error, harness.free()) else {
            return report_replay_error(item, error, &self.config.html, self.output);
        };
        let case = original_case(item);
        let result = reproduce(harness, item.script, case.as_ref(), self.config.rounds);
        let result = result.and_then(|reproduction| Ok((reproduction, harness.version()?)));
        let (reproduction, server) = match result {
            Ok(result) => result,
            Err(ReplayError::CannotForce(_)) => {
                return report_replay_error(item, error, &self.config.html, self.output);
            }
            Err(error) => return report_replay_error(item, error, &self.config.html, self.output),
        };
        let unforced = UnforcedReport {
            case: item.case.clone(),
            schedule: item.name.clone(),
            server,
            reason: reason.clone(),
            reproduction,
        };
        self.config.html.add_unforced(item, &unforced);
        let output = self.output;
        match self.config.report.format {
            Format::Human => output.line(&report::text(
                &unforced,
                self.columns,
                &output.render_options,
            ))?,
            Format::Json => output.json(&report::json(&unforced, self.command))?,
        }
        if unforced.is_reproduced() {
            self.reproduced += 1;
            return Ok(Exit::Passed);
        }
        self.not_reproduced += 1;
        Ok(Exit::Inconclusive)
    }

    /// Returns the text to append to the command's final line.
    pub(crate) fn summary(&self) -> String {
        report::summary(self.reproduced, self.not_reproduced)
    }
}

/// Returns the case in which a schedule file was found, if its scenario can still be read.
fn original_case(item: &ReplayItem<'_>) -> Option<Case> {
    let ReplaySource::File(file) = item.script else {
        return None;
    };
    let path = Path::new(&*file.scenario);
    let project = Project::of(Path::new(&item.case.file)).including(Path::new("."));
    project.resolve(path).ok().filter(|real| real.is_file())?;
    let scenario = Scenario::parse(input::read_source(path).ok()?).ok()?;
    let wanted = (&file.variant, file.database, file.isolation);
    let mut cases = scenario.cases.into_iter();
    cases.find(|case| (&case.variant, case.database, case.isolation) == wanted)
}
