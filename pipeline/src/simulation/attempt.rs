//! The searches of a case on the simulator, whose result also says whether a real server could take
//! over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_engine::panics;
use rowlock_explorer::OnProgress;
use rowlock_model::verdict::{Exploration, SqlOwner};
use rowlock_reports::Diagnostic;
use rowlock_scenarios::{Case, Scenario};
use rowlock_wire::explore::Seeds;

use super::listener::Listener;
use super::programs::Loaded;
use super::{CaseOutcome, ExploreOptions, permission, stages};
use crate::events;
use crate::saved_order::Conditions;

/// Which SQL, if any, the simulator rejected in a search that ended without a verdict. A real
/// server may accept that SQL, so this decides whether and how Rowlock falls back to one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Rejected {
    /// There is a verdict, or the error is not about SQL.
    Nothing,
    /// The simulator rejected SQL of the setup script or the setup command.
    Setup,
    /// The simulator rejected SQL that ran after the setup, and that is not known to name any of its
    /// objects.
    Statement,
    /// The simulator does not support a statement that names a table, a view or a routine of the setup.
    /// The cause may be in the definition of that object.
    UseOfSetup,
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
    /// The steps of the budget that the search has used, even if it has reached no verdict.
    pub(crate) steps: u64,
    /// The conditions under which programs repeat the violation. It is empty if there is none.
    pub(crate) conditions: Conditions,
}

impl Attempt {
    /// Returns the result of the search, if it has reached a verdict.
    pub(crate) fn found(&self) -> Option<&Exploration> {
        match &self.outcome {
            CaseOutcome::Done(found, _) => Some(found),
            _ => None,
        }
    }

    /// Like [`found`](Self::found), but mutable.
    pub(crate) fn found_mut(&mut self) -> Option<&mut Exploration> {
        match &mut self.outcome {
            CaseOutcome::Done(found, _) => Some(found),
            _ => None,
        }
    }

    /// Returns the first line of the verdict or of the error.
    pub(crate) fn summary(&self) -> String {
        let text = match &self.outcome {
            CaseOutcome::Done(found, _) => found.verdict.to_string(),
            CaseOutcome::Unsupported(error)
            | CaseOutcome::Invalid(error)
            | CaseOutcome::Internal(error) => error.title.clone(),
        };
        text.lines().next().unwrap_or_default().to_owned()
    }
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
            steps: 0,
            conditions: Conditions::new(),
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
/// The case is searched again for as long as the result calls for it; [`Next`](super::next::Next) lists the reasons.
/// If the caller has already [loaded](super::programs::load) the programs, `prepared` has them with their
/// seeds, and the first search reuses the runs that have been recorded since then.
pub(crate) fn attempt(
    scenario: &Scenario,
    case: &Case,
    is_imported: bool,
    options: &ExploreOptions,
    prepared: Option<(Loaded, Seeds)>,
    listener: &dyn Listener,
    on_progress: &mut OnProgress<'_>,
) -> Attempt {
    catch_panic(scenario, || {
        if let Some(refusal) = permission::refuse_programs(scenario, case, options.allow_programs) {
            return CaseOutcome::Invalid(refusal).into();
        }
        let mut attempt = stages::check(
            scenario,
            case,
            is_imported,
            options,
            prepared,
            listener,
            on_progress,
        );
        if options.saved_order.is_none() {
            events::review(scenario, case, &mut attempt);
        }
        attempt
    })
}

/// Runs a search of `scenario`, and turns a panic into an internal error.
pub(crate) fn catch_panic(scenario: &Scenario, search: impl FnOnce() -> Attempt) -> Attempt {
    let attempt = panics::catch(search);
    attempt.unwrap_or_else(|panic| internal_error(&scenario.source.path, &panic).into())
}

pub(super) fn internal_error(path: &str, cause: &dyn std::fmt::Display) -> CaseOutcome {
    CaseOutcome::Internal(Diagnostic::file(path, format!("internal error: {cause}")))
}
