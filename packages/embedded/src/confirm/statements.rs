//! Confirms a counterexample that has no programs, by replaying its statements on a real server.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::schedule::Schedule;
use rowlock_model::verdict::Violation;
use rowlock_model::{Dialect, Guarantee, Property};
use rowlock_real::LiveHarness;
use rowlock_real::confirm::ConfirmationRun;
use rowlock_reports::replay::{ReplayReport, Summary};
use rowlock_scenarios::Case;
use rowlock_scenarios::harness::{Harness, HarnessError};
use rowlock_scenarios::replay::free::{Evidence, FreeHarness, reproduce};
use rowlock_scenarios::replay::{
    Confirmation, ObservedOutcome, ReplayError, ReplaySource, StepVerdict,
};
use rowlock_scenarios::scenario::{Test, When};

use super::replay::replay_with_retries;
use super::selected::SelectedCase;
use crate::database;
use crate::schedule::schedule_file;

/// The maximum number of tries for a schedule, which is also the default of `rowlock replay --tries`.
const MAX_TRIES: u32 = 200;

/// The result of replaying the statements of a counterexample on a real server.
#[derive(Debug)]
pub struct ReplayedStatements {
    /// The name and version of the server, such as `PostgreSQL 18.1`.
    pub server: String,
    /// The conclusion, and the outcome of each event that ran.
    pub run: ConfirmationRun,
    /// Whether every statement had the same result as on the simulator, but that alone does not
    /// show the violation. For example, showing a race also needs runs of the processes one after
    /// another, for comparison.
    pub lacks_evidence: bool,
}

/// Replays the statements of a counterexample on a real server. If each try has to wait in real time
/// for the counterexample's clock advances, the number of tries is limited to what fits into
/// `time_left`.
///
/// # Errors
/// Fails if the server cannot be used.
pub fn confirm_statements(
    harness: &mut LiveHarness,
    selected: &SelectedCase<'_>,
    violation: &Violation,
    time_left: Duration,
) -> Result<ReplayedStatements, HarnessError> {
    let mut run = match replay_violation(harness, selected, violation, time_left) {
        Ok(run) => run,
        Err(ReplayError::Harness(error)) => return Err(error),
        Err(error) => Confirmation::Inconclusive(error.to_string()).into(),
    };
    let has_same_results = matches!(
        run.confirmation,
        Confirmation::Confirmed(_)
            | Confirmation::Unforced {
                reproduced: 1..,
                ..
            }
    );
    let gap = missing_evidence(selected.case, violation).filter(|_| has_same_results);
    if let Some(gap) = gap {
        let reason = format!("every statement had the same result, but {gap}");
        run.confirmation = Confirmation::Unobservable(reason);
    }
    Ok(ReplayedStatements {
        server: harness.version()?,
        run,
        lacks_evidence: gap.is_some(),
    })
}

/// Returns the real time for which a server waits in a schedule whose pooler has `pool_size` server
/// connections. PgBouncer's clock cannot be set.
pub fn real_wait(schedule: &Schedule, pool_size: u8, has_settable_clock: bool) -> Duration {
    if has_settable_clock && pool_size == 0 {
        return Duration::ZERO;
    }
    let waits = schedule
        .events
        .iter()
        .map(|event| event.choice.clock_advance());
    waits.fold(Duration::ZERO, Duration::saturating_add)
}

/// If the violated property is about events and has a query, returns that query for the replay to
/// run after its last step. This applies only on SQLite, where the processes cannot be run through
/// a proxy instead. The property must forbid the event altogether, so that the last event alone is
/// the violation, and the query must have no parameters.
fn event_query(case: &Case, violation: &Violation) -> Option<Arc<str>> {
    let mut properties = case.properties.iter();
    let index = properties.position(|p| violation.property.is_stated_as(&p.name))?;
    let property = &case.properties[index];
    let is_forbidden = property.when == When::Never
        && matches!(&property.test, Test::Event(test) if test.at_most == Some(0) && !test.has_end);
    let mut events = case.processes.iter().flat_map(|p| p.events.iter());
    let query = events
        .find(|event| event.property == index)?
        .query
        .as_ref()?;
    (case.database == Dialect::Sqlite && is_forbidden && !query.has_bindings())
        .then(|| Arc::clone(&query.sql))
}

/// If replaying the statements with the same results does not by itself show `violation`, returns
/// what is missing, as a clause for a message.
fn missing_evidence(case: &Case, violation: &Violation) -> Option<&'static str> {
    if let Some(property) = case
        .properties
        .iter()
        .find(|p| violation.property.is_stated_as(&p.name))
    {
        let has_query = matches!(&property.test, Test::Event(test) if test.query.is_some());
        let is_run = event_query(case, violation).is_some();
        return (has_query && !is_run).then_some("the query of the property was not run");
    }
    match violation.property.guarantee() {
        Some(Guarantee::NoRace | Guarantee::Serializable) => {
            Some("the processes were not also run one after another, for comparison")
        }
        Some(Guarantee::NoLeak) => Some("the locks of the sessions were not examined"),
        Some(Guarantee::CanFinish | Guarantee::NoStarvation) => {
            Some("one run cannot show that a process never makes progress")
        }
        None if violation.property == Property::Stuck => {
            Some("the replay did not wait to see whether a timeout would end the wait")
        }
        Some(_) | None => None,
    }
}

/// Replays the statements of a counterexample, as `rowlock replay` does.
fn replay_violation(
    harness: &mut LiveHarness,
    selected: &SelectedCase<'_>,
    violation: &Violation,
    time_left: Duration,
) -> Result<ConfirmationRun, ReplayError> {
    // A replay cannot be interrupted, and each try waits for the clock again.
    let wait = real_wait(
        &violation.schedule,
        selected.case.pooler,
        harness.has_settable_clock(),
    );
    let fitting = time_left.as_micros().checked_div(wait.as_micros());
    let max_tries = fitting.map_or(MAX_TRIES, |tries| tries.min(MAX_TRIES.into()) as u32);
    let mut file = schedule_file(selected.scenario, selected.case, violation);
    file.check = file.check.or_else(|| event_query(selected.case, violation));
    let script = ReplaySource::File(&file);
    let simulated = Some(database::harness(selected.case.version));
    let (replay, tries) = match replay_with_retries(harness, simulated, script, max_tries) {
        Err(error @ (ReplayError::CannotForce(_) | ReplayError::OtherOrder(_))) => {
            let result = reproduce(harness, script, Some(selected.case), max_tries)?;
            let reproduced = result.reproduced;
            let rounds = result.rounds;
            return Ok(Confirmation::Unforced {
                reproduced,
                rounds,
                difference: Some(error.to_string()),
                lacks_means: matches!(error, ReplayError::CannotForce(_)),
            }
            .into());
        }
        Err(ReplayError::CannotDelay(reason)) => {
            return Ok(Confirmation::Unobservable(reason).into());
        }
        result => result?,
    };
    let report = ReplayReport {
        is_for_review: false,
        case: selected.named.clone(),
        schedule: "schedule".to_owned(),
        property: None,
        replay,
        tries,
    };
    let summary = report.summary();
    let description = match report.difference() {
        Some((expected, actual)) => format!("expected {expected}, but got {actual}"),
        None => summary.name().to_owned(),
    };
    let outcomes = report.replay.steps.iter().map(|step| {
        Some(ObservedOutcome {
            outcome: step.events.first()?.outcome.clone()?,
            matches: step.verdict == StepVerdict::Same,
        })
    });
    let confirmation = match summary {
        Summary::Confirmed => Confirmation::Confirmed(Evidence::Property),
        Summary::Refuted | Summary::Differs => Confirmation::Refuted(description),
        Summary::OtherBranch | Summary::PlanNotForced => {
            Confirmation::Inconclusive(format!("{}: {description}", summary.name()))
        }
    };
    Ok(ConfirmationRun {
        outcomes: outcomes.collect(),
        ..confirmation.into()
    })
}
