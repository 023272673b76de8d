//! Collects the schedules that a command runs, from schedule files and from the pinned schedules of
//! scenarios.

use rowlock_embedded::internals::confirm::report_case;
use rowlock_scenarios::pinned::Pinned;
use rowlock_scenarios::replay::{ReplayError, ReplaySource};

use crate::input::{CaseFilter, InputFile};
use crate::report::{Case as ReportCase, Diagnostic};
use crate::run::{Case, Failure, Scenario};
use crate::{ErrorClass, ServerVersion};

/// A schedule selected for replay.
pub(crate) struct ReplayItem<'a> {
    /// The case that the schedule belongs to.
    pub(crate) case: ReportCase,
    /// The version that the expected outcomes are for.
    pub(crate) version: ServerVersion,
    /// The name of the pinned schedule, or `schedule`.
    pub(crate) name: String,
    /// The schedule to run.
    pub(crate) script: ReplaySource<'a>,
    /// The enclosing scenario and case, if the schedule is pinned.
    pub(crate) scenario: Option<(&'a Scenario, &'a Case)>,
}

/// Returns the schedules that match the filter and `names`.
pub(crate) fn select_items<'a>(
    loaded: &'a [InputFile],
    filter: &CaseFilter,
    names: &[String],
) -> Vec<ReplayItem<'a>> {
    let mut items = Vec::new();
    for file in loaded {
        match file {
            InputFile::Scenario(scenario) => {
                for case in &scenario.cases {
                    if filter.includes(&case.variant, case.version, case.isolation) {
                        items.extend(pinned_items(scenario, case, names));
                    }
                }
            }
            InputFile::Schedule(path, file, version) => {
                if filter.includes_file(file) {
                    items.push(ReplayItem {
                        case: ReportCase {
                            file: path.clone(),
                            title: file.title.to_string(),
                            variant: None,
                            database: file.database,
                            version: None,
                            isolation: file.isolation,
                            seed: None,
                        },
                        version: *version,
                        name: "schedule".to_owned(),
                        script: ReplaySource::File(file),
                        scenario: None,
                    });
                }
            }
        }
    }
    items
}

/// Returns the pinned schedules of a case, restricted to `names` unless it is empty.
pub(crate) fn pinned_items<'a>(
    scenario: &'a Scenario,
    case: &'a Case,
    names: &[String],
) -> Vec<ReplayItem<'a>> {
    let is_selected = |p: &&Pinned| names.is_empty() || names.iter().any(|name| **name == *p.name);
    let pinned = case.pinned.iter().filter(is_selected);
    pinned
        .map(|pinned| ReplayItem {
            case: report_case(scenario, case),
            version: case.version,
            name: pinned.name.to_string(),
            script: ReplaySource::Pinned(case, pinned),
            scenario: Some((scenario, case)),
        })
        .collect()
}

/// The reason that a schedule could not be run.
pub(crate) enum ReplayFailure {
    /// The server is unusable.
    Fatal(Failure),
    /// The schedule uses an unsupported feature.
    Unsupported(Diagnostic),
    /// The file is invalid.
    Invalid(Diagnostic),
}

impl ReplayItem<'_> {
    /// Returns whether the file names the version, as opposed to relying on the default.
    pub(crate) fn names_version(&self) -> bool {
        match self.script {
            ReplaySource::File(file) => file.version.is_some(),
            ReplaySource::Pinned(case, _) => case.names_version,
        }
    }

    /// Classifies a replay error and locates it in the file where possible.
    pub(crate) fn classify_error(&self, error: ReplayError) -> ReplayFailure {
        let title = format!("{}: {error}", self.name);
        let mut diagnostic = Diagnostic::file(self.case.file.clone(), title);
        match error {
            ReplayError::Harness(error) => {
                ReplayFailure::Fatal(Failure::Environment(error.message))
            }
            ReplayError::ScriptFailed {
                is_setup, error, ..
            } => {
                if let (Some((_, case)), Some(at)) = (self.scenario, error.position)
                    && let Some(setup) = case.setup.as_ref().filter(|_| is_setup)
                {
                    let (source, span) = setup.locate(Some(at));
                    diagnostic.path = source.path.to_string();
                    diagnostic.source = source.text.to_string();
                    diagnostic.span = Some(span);
                }
                match error.class {
                    ErrorClass::Unsupported => ReplayFailure::Unsupported(diagnostic),
                    _ => ReplayFailure::Invalid(diagnostic),
                }
            }
            ReplayError::CannotForce(_)
            | ReplayError::OtherOrder(_)
            | ReplayError::CannotDelay(_)
            | ReplayError::Impossible(_) => ReplayFailure::Unsupported(diagnostic),
            ReplayError::Expression(_) | ReplayError::Schedule { .. } => {
                ReplayFailure::Invalid(diagnostic)
            }
        }
    }
}
