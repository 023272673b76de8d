//! The fallback of `replay` and `mirror` for a schedule whose order cannot be forced.

use std::path::Path;

use rowlock_reports::unforced::UnforcedReport;
use rowlock_scenarios::files::{FileKind, Project};
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::free::reproduce;
use rowlock_scenarios::replay::{ReplayError, ReplaySource};

use super::scripts::ReplayItem;
use super::{OnEvent, ReplayEvent, ReplayOptions, report_replay_error};
use crate::input;
use crate::run::{Case, Failure, Scenario};

/// Handles an error from replaying `item`. If the error says that the schedule's order cannot be
/// forced on the server, runs the processes several times without controlling their order, and
/// reports whether the result recurred. Reports any other error as it is.
pub(super) fn handle(
    harness: &mut dyn Harness,
    item: &ReplayItem<'_>,
    error: ReplayError,
    config: &ReplayOptions,
    on_event: &mut OnEvent<'_>,
) -> Result<(), Failure> {
    let (ReplayError::CannotForce(reason) | ReplayError::OtherOrder(reason), Some(harness)) =
        (&error, harness.free())
    else {
        return report_replay_error(item, error, &config.html, on_event);
    };
    let case = original_case(item);
    let result = reproduce(harness, item.script, case.as_ref(), config.tries);
    let result = result.and_then(|reproduction| Ok((reproduction, harness.version()?)));
    let (reproduction, server) = match result {
        Ok(result) => result,
        Err(ReplayError::CannotForce(_)) => {
            return report_replay_error(item, error, &config.html, on_event);
        }
        Err(error) => return report_replay_error(item, error, &config.html, on_event),
    };
    let unforced = UnforcedReport {
        case: item.case.clone(),
        schedule: item.name.clone(),
        server,
        reason: reason.clone(),
        reproduction,
    };
    config.html.add_unforced(item, &unforced);
    on_event(ReplayEvent::Unforced(&unforced))
}

/// Returns the case in which a schedule file was found, if its scenario can still be read.
fn original_case(item: &ReplayItem<'_>) -> Option<Case> {
    let ReplaySource::File(file) = item.script else {
        return None;
    };
    let path = Path::new(&*file.scenario);
    let project = Project::of(Path::new(&item.case.file)).including(Path::new("."));
    project.resolve(path).ok().filter(|real| real.is_file())?;
    let source = input::read_source(path, FileKind::Scenario).ok()?;
    let defaults = input::default_versions().ok()?;
    let scenario = Scenario::parse_at_levels(source, defaults, &[file.isolation]).ok()?;
    let wanted = (&file.variant, file.database, file.isolation);
    let mut cases = scenario.cases.into_iter();
    cases.find(|case| (&case.variant, case.database, case.isolation) == wanted)
}
