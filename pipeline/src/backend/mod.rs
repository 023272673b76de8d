//! The interface between a check and whatever executes its statements.
//!
//! A backend reports what has happened, as an [`Exploration`]. The code above this module does not ask
//! which backend it has, except to choose one, to fall back on another, or to describe the evidence for a result.

mod server;
mod simulator;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::Row;
use rowlock_model::finding::Finding;
use rowlock_model::rewrite::Rewriter;
use rowlock_oracle::SerialOutcomes;
use rowlock_real::proxy::Errors;
pub(crate) use rowlock_real::search::Orders;
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::scan::Reason;

pub(crate) use self::server::{Server, ServerCase};
pub(crate) use self::simulator::Simulator;
use crate::report::Diagnostic;
use crate::run::real::Servers;
use crate::run::suite::SelectedCase;
use crate::run::{Attempt, Case, CheckOptions, Failure, Observer};
use crate::{ErrorClass, Exploration, Limits, Violation};

/// Searches one case.
pub(crate) trait Backend {
    /// Returns its name in a report, such as `PostgreSQL 18.1` or `simulated PostgreSQL 18`.
    fn name(&self) -> String;

    /// Runs the serial orders and then the concurrent ones, and explains the violations.
    ///
    /// # Errors
    /// Fails only if the backend itself cannot be used. A problem of the case is an outcome.
    fn search(&mut self, options: &SearchOptions) -> Result<Attempt, Failure>;

    /// Returns the reason to give for a case that has been skipped because of a problem in its outcome.
    fn reason(&self, problem: &Diagnostic) -> Reason;

    /// Returns whether a real server agrees with a violation of the last search, which has `spent` this
    /// time. Returns `None` if that is not wanted.
    ///
    /// # Errors
    /// Fails if the server cannot be used.
    fn confirm(
        &mut self,
        violation: &Violation,
        spent: Duration,
        servers: &mut Servers,
    ) -> Result<Option<ConfirmationReport>, Failure>;

    /// Checks that the backend can still be used. If it cannot, that explains why a search or a trial failed.
    ///
    /// # Errors
    /// Fails if its database server has stopped.
    fn check_alive(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// Prepares to try fixes for the verdict of `found`, which the last search has returned.
    fn trials(&mut self, found: &Exploration, limits: &TrialLimits) -> Box<dyn Trials + '_>;
}

/// Runs a case with one change after another, within one budget.
pub(crate) trait Trials {
    /// Returns the case as it was searched.
    fn case(&self) -> &Case;

    /// Returns whether the search of a change that adds a transaction would be as thorough as that of
    /// the edited program.
    fn can_add_transaction(&self) -> bool;

    /// Returns whether the budget is used up. The last result is then meaningless.
    fn is_exhausted(&self) -> bool;

    /// Returns the rows of a query on the catalog, unless it fails. It must precede the first change.
    fn query(&mut self, sql: &str) -> Option<Vec<Row>>;

    /// Returns the serial outcomes and the new errors in those runs, unless they cannot run. A trial that
    /// changes anything must be that of the last search.
    fn serial_runs(&mut self, trial: &Trial<'_>) -> Option<(SerialOutcomes, Errors)>;

    /// Returns the result of a search and its new errors, unless it cannot run. If it holds, its notes
    /// say only what it has left out.
    fn search(&mut self, trial: &Trial<'_>) -> Option<(Exploration, Errors)>;
}

/// The case that a backend searches, and the command that it does so for.
#[derive(Clone, Copy)]
pub(crate) struct SearchContext<'a> {
    pub(crate) selected: &'a SelectedCase<'a>,
    pub(crate) config: &'a CheckOptions,
    pub(crate) progress: &'a dyn Observer,
}

impl SearchContext<'_> {
    /// Returns the case with the built-in checks of the options.
    pub(crate) fn checked_case(&self) -> Case {
        let mut case = self.selected.case.clone();
        case.guarantees.extend(&self.config.explore.guarantees);
        case
    }
}

/// How far a search goes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SearchOptions {
    /// The orders that must be covered. A backend may cover more, and its scope says which it has.
    pub(crate) orders: Orders,
    /// Whether to go on after a violation, as every search does after a run that is for review. The
    /// remainder of the result says whether the backend has.
    pub(crate) keeps_going: bool,
    /// Zero means no limit.
    pub(crate) time_limit: Duration,
    /// The end of the time budget of a scan.
    pub(crate) deadline: Option<Instant>,
}

impl SearchOptions {
    /// Returns the options of `check` and `run` for a case.
    pub(crate) fn of_check(config: &CheckOptions, case: &Case) -> SearchOptions {
        SearchOptions {
            orders: Orders::All,
            keeps_going: config.keeps_going(case),
            time_limit: Duration::from_millis(config.explore.limits.time_ms),
            deadline: None,
        }
    }

    /// Returns the time that is left once `spent` has passed, in the form of [`Limits::time_ms`].
    pub(crate) fn time_left_ms(&self, spent: Duration) -> u64 {
        let own = (!self.time_limit.is_zero()).then(|| self.time_limit.saturating_sub(spent));
        let shared = self
            .deadline
            .map(|at| at.saturating_duration_since(Instant::now()));
        let left = own.into_iter().chain(shared).min();
        left.map_or(0, |left| (left.as_millis() as u64).max(1))
    }
}

/// The limits of the searches for fixes.
pub(crate) struct TrialLimits {
    /// Those of one search.
    pub(crate) each: Limits,
    /// The end of the last one, on the clock of [`rowlock_engine::limits::now`].
    pub(crate) deadline: Option<Instant>,
}

impl TrialLimits {
    /// Returns the deadline on the real clock, which limits the searches on a real server.
    fn real_deadline(&self) -> Option<Instant> {
        let now = rowlock_engine::limits::now();
        Instant::now().checked_add(self.deadline?.saturating_duration_since(now))
    }
}

/// A case with a change that may be a fix.
#[derive(Clone)]
pub(crate) struct Trial<'a> {
    /// The case, with the changes to its processes.
    pub(crate) case: Case,
    /// Changes their statements.
    pub(crate) rewriter: Arc<dyn Rewriter>,
    /// A statement to run after the setup.
    pub(crate) setup: Option<&'a str>,
    /// The findings that may remain. The search may end at any other, even if it is for review.
    pub(crate) tolerated: &'a [Finding],
    pub(crate) errors: ErrorRules,
    /// Whether a violation needs its trace, from which to derive a better change.
    pub(crate) wants_trace: bool,
}

/// Says which errors in a [`Trial`] are new, and which of those rule its change out.
#[derive(Clone, Debug, Default)]
pub(crate) struct ErrorRules {
    /// The errors that occur without any change.
    pub(crate) known: Errors,
    /// Whether the trial changes anything.
    pub(crate) has_change: bool,
}

impl ErrorRules {
    /// Returns whether a change that raises a new error of this class can still be a remedy.
    fn accepts(&self, class: ErrorClass) -> bool {
        is_transient(class) || class == ErrorClass::TransactionAborted || !self.has_change
    }

    /// Returns the new errors among `all`, unless one of them rules the change out.
    fn new_errors(&self, mut all: Errors) -> Option<Errors> {
        all.retain(|code, _| !self.known.contains_key(code));
        all.values()
            .all(|class| self.accepts(*class))
            .then_some(all)
    }
}

/// Returns whether an error is one that correct code can meet, and must then retry or handle.
pub(crate) fn is_transient(class: ErrorClass) -> bool {
    use ErrorClass::{Contention, Deadlock, Serialization, Unique};
    matches!(class, Serialization | Deadlock | Contention | Unique)
}
