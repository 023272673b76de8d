//! A search on the simulator, whose result also says whether a real server could take over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_engine::{limits, panics};
use rowlock_explorer::OnProgress;
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::verdict::{Exploration, SqlOwner, Verdict};
use rowlock_reports::Diagnostic;
use rowlock_scenarios::{Case, Scenario};

use super::{CaseOutcome, ExploreOptions, check_on, permission, programs};
use crate::database::simulator;

/// Which SQL, if any, the simulator rejected in a search that ended without a verdict. A real
/// server may accept that SQL, so this decides whether and how Rowlock falls back to one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Rejected {
    /// There is a verdict, or the error is not about SQL.
    Nothing,
    /// The simulator rejected SQL of the setup script or the setup command.
    Setup,
    /// The simulator rejected SQL that ran after the setup.
    Statement,
}

/// The SQL that the programs sent during a search. For each group of identical programs, it has one
/// set of statements for each way in which such a program ran from its start to its end. The
/// cross-check compares these sets with what the programs send to a real server.
pub(crate) type Outlines = BTreeMap<String, BTreeSet<BTreeSet<Arc<str>>>>;

/// Returns why a case that holds within `scope` cannot be cross-checked, whatever the options.
pub(crate) fn cross_check_obstacle(case: &Case, scope: &crate::Scope) -> Option<&'static str> {
    if case.database == rowlock_model::Dialect::Sqlite {
        Some("only violations are replayed on a real SQLite")
    } else if case.pooler > 0 {
        Some("not available with a pooler")
    } else if scope.live.is_some() {
        Some("a program never exits")
    } else {
        None
    }
}

/// The outcome of a search on the simulator, with the facts that a search on a real server needs.
#[derive(Debug)]
pub(crate) struct Attempt {
    /// The result of the search.
    pub(crate) outcome: CaseOutcome,
    /// The SQL that the simulator has rejected, if there is no verdict.
    pub(crate) rejected: Rejected,
    /// The statements that the programs have sent, if the case holds and may be cross-checked.
    pub(crate) outlines: Outlines,
}

impl Rejected {
    /// Combines this value with `outcome` into an [`Attempt`]. If the outcome has a verdict, the
    /// attempt gets `Rejected::Nothing` instead.
    pub(crate) fn with(self, outcome: CaseOutcome) -> Attempt {
        let rejected = match outcome {
            CaseOutcome::Done(..) => Rejected::Nothing,
            _ => self,
        };
        Attempt {
            outcome,
            rejected,
            outlines: Outlines::new(),
        }
    }

    pub(super) fn from_owner(owner: Option<&SqlOwner>) -> Rejected {
        match owner {
            Some(SqlOwner::Setup) => Rejected::Setup,
            _ => Rejected::Statement,
        }
    }
}

impl From<CaseOutcome> for Attempt {
    fn from(outcome: CaseOutcome) -> Attempt {
        match outcome {
            CaseOutcome::Invalid(_) => Rejected::Nothing.with(outcome),
            _ => Rejected::Statement.with(outcome),
        }
    }
}

/// Like [`check_case`](super::check_case), but also returns what a fallback to a real server needs.
/// `is_imported` is whether the setup is a dump from a real server. Such a dump may contain the
/// current time, so the simulator's clock then starts at the current time too.
///
/// If the user has not set a bound on [clock advances](Case::has_default_clock), the case is first
/// searched without any. That search shows whether the code compares a time with the clock. If it
/// does, the case is searched again with one advance. A third search with two advances follows if
/// the code depends on a window of time, such as the current hour in a unique key.
pub(crate) fn attempt(
    scenario: &Scenario,
    case: &Case,
    is_imported: bool,
    options: &ExploreOptions,
    on_progress: &mut OnProgress<'_>,
) -> Attempt {
    let start = limits::now();
    let time_ms = options.limits.time_ms;
    let mut case = case.clone();
    let mut options = options.clone();
    loop {
        let attempt = attempt_within_bounds(scenario, &case, is_imported, &options, on_progress);
        if !matches!(&attempt.outcome, CaseOutcome::Done(found, _) if calls_for_clock_advance(found))
        {
            return attempt;
        }
        case.bounds.clock += 1;
        if time_ms > 0 {
            let spent_ms = (limits::now() - start).as_millis() as u64;
            options.limits.time_ms = time_ms.saturating_sub(spent_ms).max(1);
        }
    }
}

/// Returns whether a search must be repeated with one more clock advance: it found no violation,
/// but the code depends on the clock in a way that its bound on advances did not cover.
pub(crate) fn calls_for_clock_advance(found: &Exploration) -> bool {
    found.needs_clock_advance
        && matches!(
            found.verdict,
            Verdict::Holds
                | Verdict::Vacuous(_)
                | Verdict::Incomplete(IncompleteReason::Sampled { .. })
        )
}

fn attempt_within_bounds(
    scenario: &Scenario,
    case: &Case,
    is_imported: bool,
    options: &ExploreOptions,
    on_progress: &mut OnProgress<'_>,
) -> Attempt {
    catch_panic(scenario, || {
        if let Some(refusal) = permission::refuse_programs(scenario, case, options.allow_programs) {
            return CaseOutcome::Invalid(refusal).into();
        }
        let db = simulator(case);
        if case.has_programs() || is_imported {
            programs::check_case(scenario, case, is_imported, options, db, on_progress)
        } else {
            check_on(scenario, case, options, db, &|_| None, on_progress)
        }
    })
}

/// Runs a search of `scenario`, and turns a panic into an internal error.
pub(super) fn catch_panic(scenario: &Scenario, search: impl FnOnce() -> Attempt) -> Attempt {
    let attempt = panics::catch(search);
    attempt.unwrap_or_else(|panic| internal_error(&scenario.source.path, &panic).into())
}

pub(super) fn internal_error(path: &str, cause: &dyn std::fmt::Display) -> CaseOutcome {
    CaseOutcome::Internal(Diagnostic::file(path, format!("internal error: {cause}")))
}
