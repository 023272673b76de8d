//! What follows a finding of the live mode: its confirmation, and the command that repeats it.

use std::time::Duration;

use rowlock_embedded::internals::confirm::clock_advance;
use rowlock_model::live::{LiveScope, rough_duration_text};
use rowlock_program::shell_word;
use rowlock_real::search::has_disruption;
use rowlock_reports::check::CaseReport;
use rowlock_reports::real::ConfirmationReport;
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::scenario::When;

use super::check::Checker;
use super::suite::SelectedCase;
use super::{Case, CheckOptions, Origin};
use crate::Violation;
use crate::backend::Backend;

/// The longest run that a real server is made to wait through.
const CONFIRMATION_MAX: Duration = Duration::from_secs(180);

/// The options that select seeds and series, each of which takes a value.
const SELECTORS: [&str; 3] = ["--seed", "--only-series", "--budget"];

/// Returns why a real server cannot show a violation, if there is a reason.
fn obstacle(case: &Case, violation: &Violation) -> Option<String> {
    let mut at_end = case.properties.iter().filter(|p| p.when == When::AtEnd);
    // After an outage or a shutdown, the server can still confirm how the worker has reacted.
    if !has_disruption(&violation.schedule.events)
        && at_end.any(|property| violation.property.is_stated_as(&property.name))
    {
        return Some("showing that a job is never done would take a day of real time".to_owned());
    }
    let length = clock_advance(violation);
    (length > CONFIRMATION_MAX).then(|| {
        let length = rough_duration_text(length.as_millis() as u64);
        format!("the run would take {length} of real time; use shorter leases to confirm it")
    })
}

impl Checker<'_> {
    /// Like [`add_confirmation`](Self::add_confirmation), for a finding of the live mode.
    pub(super) fn add_live_confirmation(
        &mut self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
        spent: Duration,
        report: &mut CaseReport,
    ) {
        let violation = report.violation().filter(|_| self.config.confirm);
        if let Some(reason) = violation.and_then(|violation| obstacle(selected.case, violation)) {
            report.confirmation = Some(ConfirmationReport {
                case: selected.named.clone(),
                server: selected.case.version.to_string(),
                has_programs: true,
                compares_steps: false,
                is_for_review: false,
                confirmation: Confirmation::Unobservable(reason),
                ignored: Vec::new(),
                unconfirmable: selected.case.unconfirmable.clone(),
            });
            return;
        }
        self.add_confirmation(backend, spent, report);
        // The programs have other random numbers there, and most replies are not delayed, so another
        // outcome refutes nothing.
        if let Some(report) = &mut report.confirmation
            && let Confirmation::Refuted(reason) = &mut report.confirmation
        {
            report.confirmation = Confirmation::Inconclusive(std::mem::take(reason));
        }
    }
}

/// Returns the arguments of `rowlock run` with `selection` in place of their own seeds and series.
fn with_selection(arguments: &[String], selection: &[String]) -> Vec<String> {
    let mut result = Vec::new();
    let mut selection = Some(selection);
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let name = argument.split('=').next().unwrap_or_default();
        if argument == "--" {
            result.push(argument.clone());
            result.extend(rest.by_ref().cloned());
        } else if !SELECTORS.contains(&name) {
            result.push(argument.clone());
            let added = selection.take_if(|_| argument == "run");
            result.extend(added.into_iter().flatten().cloned());
        } else if name == argument {
            rest.next();
        }
    }
    result
}

/// Returns the command that runs only the series in which a violation was found.
pub(super) fn repeating_command(
    config: &CheckOptions,
    selected: &SelectedCase<'_>,
    scope: LiveScope,
) -> String {
    let mut selection = vec![format!("--seed={}", scope.seed)];
    selection.extend(scope.series.map(|series| format!("--only-series={series}")));
    selection.push(format!("--budget={}", scope.series_steps));
    let named = &selected.named;
    let arguments = match config.origin {
        Origin::CommandLine | Origin::NodeTest => with_selection(&config.arguments, &selection),
        Origin::Files | Origin::RustTest | Origin::PythonTest => {
            let mut arguments = vec!["check".to_owned(), "--allow-programs".to_owned()];
            arguments.extend(selection);
            if selected.scenario.cases.len() > 1 {
                arguments.extend([
                    format!("--variant={}", selected.case.variant),
                    format!("--on=sim:{}", named.database_name()),
                    format!("--isolation={}", named.isolation),
                ]);
            }
            let granularity = config.explore.granularity;
            arguments.extend(granularity.map(|level| format!("--granularity={level}")));
            let guarantees = config.explore.guarantees.iter();
            arguments.extend(guarantees.map(|name| format!("--guarantee={name}")));
            arguments.push(named.file.clone());
            arguments
        }
    };
    rowlock_model::redact::remember(|secrets| secrets.add_arguments(&arguments));
    let words = arguments
        .iter()
        .map(|word| format!(" {}", shell_word(word)));
    format!("rowlock{}", String::from_iter(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_selection_replaces_that_of_rowlock_but_not_that_of_the_program() {
        let words = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let given =
            words("-q run --seed 3-6 --only-series=4 --faults crash -- worker run --seed 9");
        assert_eq!(
            with_selection(&given, &words("--seed=5 --only-series=2")),
            words("-q run --seed=5 --only-series=2 --faults crash -- worker run --seed 9")
        );
    }
}
