//! Confirms the counterexample of a Rust test on a real server.

pub(crate) mod replay;
pub(crate) mod selected;
pub(crate) mod servers;
pub(crate) mod target;

use std::thread;

use rowlock_explorer::Explorer;
use rowlock_model::Property;
use rowlock_model::verdict::{Exploration, Violation};

use crate::live::Sandbox;
use crate::report::{Confirmation, ConfirmationReport, Evidence, Status};
use crate::run::{Failure, Scenario};
use crate::verify::{explore, fail, fail_unexpected, sanitized};
use crate::{describe, plans};
use selected::SelectedCase;
use servers::{Servers, TimeLimit};

/// Reruns the counterexample of an exploration on a real server, as `rowlock check --confirm` does.
///
/// The server is the built-in SQLite, a temporary server that is started from installed binaries, or
/// the disposable database in `ROWLOCK_POSTGRES_URL`. It gets only the scripts of
/// [`Explorer::setup`], and runs them without the rights of a superuser.
///
/// - The code of a `client` or a `command` runs again, and its requests are released in the order of
///   the counterexample.
/// - For a [`process`](Explorer::process), the statements that it sent are replayed, and each must
///   have the same result as on the simulator.
///
/// The query of a violated [`never`](Explorer::never) or [`at_end`](Explorer::at_end) property must
/// also return a row on the server. The result is inconclusive for a property that is Rust code, such
/// as a [`Monitor`](crate::Monitor) or a check of effects, and for a test that has both kinds of
/// process. The statements of a `process` cannot show a race, a leak, a stuck run or a violation of
/// `serializable`, so for those the result is inconclusive too.
pub trait Confirm: Sized {
    /// Explores all interleavings, and reruns the counterexample if there is one.
    ///
    /// # Errors
    /// Fails if the exploration cannot run, or if the server cannot be started or used.
    fn confirm(self) -> Result<(Exploration, Option<ConfirmationReport>), Failure>;

    /// Asserts that the property `name` is violated or for review, on the simulator and on a real server.
    ///
    /// # Panics
    /// Panics if the simulator gives another result, and unless the server gives the same one. A
    /// server that is not installed is a failure too.
    #[track_caller]
    fn assert_confirmed(self, name: &str) -> Violation;
}

impl Confirm for Explorer {
    fn confirm(self) -> Result<(Exploration, Option<ConfirmationReport>), Failure> {
        let explorer = self.or_default_guarantees();
        let scenario = describe::scenario(&explorer, "");
        let explorer = plans::with_default_mode(explorer).map_err(Failure::Usage)?;
        let exploration = explorer
            .record_traces()
            .run()
            .map_err(|error| match error {
                crate::ExploreError::Internal(cause) => crate::supervise::internal_error(&cause),
                error => Failure::Usage(format!("could not run the exploration: {error}")),
            })?;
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
            Err(failure) => fail(&format!("could not confirm `{name}`: {failure}")),
        }
    }
}

fn rerun(scenario: &Scenario, violation: &Violation) -> Result<ConfirmationReport, Failure> {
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
        return Ok(ConfirmationReport {
            server: case.version.to_string(),
            has_programs: case.has_programs(),
            compares_steps: false,
            is_for_review: violation.is_for_review(),
            confirmation: Confirmation::Inconclusive(reason.to_owned()),
            ignored: Vec::new(),
            unconfirmable: None,
            case: selected.named,
        });
    }
    // The drivers start a runtime, which the thread of an asynchronous test does not permit.
    let unlimited = TimeLimit::default();
    let run = || Servers::default().confirm(&selected, violation, 0, Sandbox::On, unlimited);
    let result = thread::scope(|scope| scope.spawn(run).join());
    let (mut report, _) = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    if let Confirmation::Confirmed(evidence) = &mut report.confirmation
        && !is_query
        && !report.has_programs
    {
        *evidence = Evidence::Outcomes;
    }
    Ok(report)
}
