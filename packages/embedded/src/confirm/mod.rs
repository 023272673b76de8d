//! Confirms the counterexample of a Rust test on a real server.

pub(crate) mod replay;
pub(crate) mod selected;
pub(crate) mod statements;
pub(crate) mod target;

use std::thread;
use std::time::Duration;

use rowlock_explorer::{ExploreError, Explorer};
use rowlock_model::Property;
use rowlock_model::verdict::{Exploration, Violation};
use rowlock_real::{LiveHarness, Sandbox};
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::status::Status;
use rowlock_scenarios::Scenario;
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::replay::free::Evidence;

use crate::verify::{explore, fail, fail_unexpected, sanitized};
use crate::{describe, plans};
use selected::SelectedCase;
use statements::{ReplayedStatements, confirm_statements};

/// The reason why [`Confirm::confirm`] has no result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfirmError {
    /// An environment variable, such as `ROWLOCK_POSTGRES_URL`, has an invalid value.
    #[error("{0}")]
    Setting(String),
    /// The exploration could not run, for example because its setup has a syntax error.
    #[error("could not run the exploration: {0}")]
    Exploration(#[from] ExploreError),
    /// The real server could not be started or used.
    #[error("{0}")]
    Server(String),
}

/// Reruns the counterexample of an exploration on a real server, as `rowlock check --confirm` does.
///
/// The server is a temporary one that is started from installed binaries, the disposable database in
/// `ROWLOCK_POSTGRES_URL`, or the SQLite that the feature `live-sqlite` builds in. It gets only the
/// scripts of [`Explorer::setup`], and runs them without the rights of a superuser.
///
/// The statements that the processes sent are replayed in the order of the counterexample, and each
/// must have the same result as on the simulator. The query of a violated [`never`](Explorer::never)
/// or [`at_end`](Explorer::at_end) property must also return a row on the server.
///
/// The result is inconclusive for a property that is Rust code, such as a
/// [`Monitor`](crate::Monitor) or a check of effects. It is also inconclusive for the built-in
/// checks for races, leaked locks, stuck runs and `serializable`, because replaying the statements
/// of one run cannot show those.
pub trait Confirm: Sized {
    /// Explores all interleavings, and reruns the counterexample if there is one.
    ///
    /// # Errors
    /// Fails if the exploration cannot run, or if the server cannot be started or used.
    fn confirm(self) -> Result<(Exploration, Option<ConfirmationReport>), ConfirmError>;

    /// Asserts that the property `name` has the verdict `violated` or `review` on the simulator,
    /// and that a real server confirms the counterexample.
    ///
    /// # Panics
    /// Panics if the simulator gives another result, or if the server does not give the same one. A
    /// server that is not installed is a failure too.
    #[track_caller]
    fn assert_confirmed(self, name: &str) -> Violation;
}

impl Confirm for Explorer {
    fn confirm(self) -> Result<(Exploration, Option<ConfirmationReport>), ConfirmError> {
        let explorer = self.or_default_guarantees();
        let scenario = describe::scenario(&explorer, "");
        let explorer = plans::with_default_mode(explorer).map_err(ConfirmError::Setting)?;
        let exploration = explorer.record_traces().run()?;
        let report = match exploration.verdict.violation() {
            Some(violation) => Some(rerun(&scenario, violation)?),
            None => None,
        };
        Ok((exploration, report))
    }

    fn assert_confirmed(self, name: &str) -> Violation {
        let explorer = self.or_default_guarantees();
        let scenario = describe::scenario(&explorer, "");
        let exploration = explore(explorer);
        let verdict = &exploration.verdict;
        let Some(violation) = verdict.violation().filter(|v| v.property == name).cloned() else {
            fail_unexpected(&format!("violated: {name}"), &exploration)
        };
        match rerun(&scenario, &violation) {
            Ok(report) if report.status() == Status::Pass => {
                println!("{}", sanitized(&format!("{verdict}; {}", report.message())));
                violation
            }
            Ok(report) => fail(&format!(
                "`{name}` is violated on the simulator, but {}",
                report.message()
            )),
            Err(error) => fail(&format!("could not confirm `{name}`: {error}")),
        }
    }
}

/// Runs the counterexample of the only case of `scenario` on a real server.
pub(crate) fn rerun(
    scenario: &Scenario,
    violation: &Violation,
) -> Result<ConfirmationReport, ConfirmError> {
    let selected = SelectedCase::new(scenario, &scenario.cases[0]);
    let case = selected.case;
    let property = &violation.property;
    let is_query = case
        .properties
        .iter()
        .any(|p| property.is_stated_as(&p.name));
    let is_built_in = matches!(
        property,
        Property::Guarantee(_) | Property::Failed | Property::Stuck
    );
    // A monitor can read rows that no statement returns, so equal results would not confirm it.
    if !is_query && !is_built_in {
        let reason = "only queries and built-in checks can be evaluated on a real server";
        let confirmation = Confirmation::Inconclusive(reason.to_owned());
        return Ok(ConfirmationReport {
            compares_steps: false,
            ..selected.report(violation, case.version.to_string(), confirmation)
        });
    }
    // Use a new thread, because the drivers start a Tokio runtime, which is not allowed on the
    // thread of an asynchronous test.
    let result = thread::scope(|scope| {
        scope
            .spawn(|| replay_on_server(&selected, violation))
            .join()
    });
    let replayed = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let confirmation = match replayed.run.confirmation {
        Confirmation::Confirmed(_) if !is_query => Confirmation::Confirmed(Evidence::Outcomes),
        other => other,
    };
    Ok(selected.report(violation, replayed.server, confirmation))
}

fn replay_on_server(
    selected: &SelectedCase<'_>,
    violation: &Violation,
) -> Result<ReplayedStatements, ConfirmError> {
    let target = target::target_for(selected.case, None).map_err(ConfirmError::Setting)?;
    LiveHarness::open_with(&target, Sandbox::On)
        .and_then(|mut harness| {
            confirm_statements(&mut harness, selected, violation, Duration::MAX)
        })
        .map_err(|error| ConfirmError::Server(error.message))
}
