//! The searches of a case on the simulator, whose result also says whether a real server could take
//! over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_engine::{interrupt, limits, panics};
use rowlock_explorer::OnProgress;
use rowlock_model::verdict::SqlOwner;
use rowlock_reports::Diagnostic;
use rowlock_scenarios::{Case, Scenario};
use rowlock_wire::explore::Seeds;

use super::next::{Next, ProgramFacts};
use super::programs::{self, Loaded};
use super::{CaseOutcome, ExploreOptions, check_on, live, permission};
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
/// The case is searched again for as long as the result calls for it; [`Next`] lists the reasons.
/// If the caller has already [loaded](programs::load) the programs, `prepared` has them with their
/// seeds, and the first search reuses the runs that have been recorded since then.
pub(crate) fn attempt(
    scenario: &Scenario,
    case: &Case,
    is_imported: bool,
    options: &ExploreOptions,
    prepared: Option<(Loaded, Seeds)>,
    on_progress: &mut OnProgress<'_>,
) -> Attempt {
    catch_panic(scenario, || {
        if let Some(refusal) = permission::refuse_programs(scenario, case, options.allow_programs) {
            return CaseOutcome::Invalid(refusal).into();
        }
        let mut searches = Searches {
            scenario,
            case: case.clone(),
            is_imported,
            options: options.clone(),
            start: limits::now(),
            time_limit_ms: options.limits.time_ms,
            seeds: None,
            loaded: None,
        };
        if !case.has_programs() && !is_imported {
            return searches.run(on_progress);
        }
        // The limits also apply to the setup, and to the runs of programs between two searches.
        let _limits = limits::enforce(&options.limits);
        if let limit_ms @ 1.. = options.limits.time_ms {
            let deadline = searches.start + Duration::from_millis(limit_ms);
            searches.options.programs.deadline = Some(deadline);
        }
        if !case.has_programs() {
            // The copies of an explorer on other threads would start with the default clock, not
            // with the one of the imported setup, so the search uses one thread.
            searches.options.threads = crate::Threads::new(1);
        }
        if case.live.is_requested() {
            return searches.episodes(on_progress);
        }
        let (loaded, seeds) = prepared.unzip();
        searches.loaded = loaded;
        searches.seeds = Some(seeds.unwrap_or_else(|| Seeds::new(options.program_seed)));
        searches.run(on_progress)
    })
}

/// The state that the successive searches of one case share, such as its bounds and its recordings.
struct Searches<'a> {
    scenario: &'a Scenario,
    /// The case, with the bounds of the next search.
    case: Case,
    is_imported: bool,
    options: ExploreOptions,
    /// When the first search began, on the clock of [`limits::now`].
    start: Instant,
    /// The time limit of all searches together. Zero means no limit.
    time_limit_ms: u64,
    /// The seeds and recordings of the programs, while a case with programs or an imported setup is
    /// searched exhaustively.
    seeds: Option<Seeds>,
    /// The server and the programs for the next search, if the setup has already run.
    loaded: Option<Loaded>,
}

impl Searches<'_> {
    /// Searches the case until its result is final, and returns that result.
    fn run(mut self, on_progress: &mut OnProgress<'_>) -> Attempt {
        let mut attempt = self.search(on_progress);
        let mut taken = Vec::new();
        while let CaseOutcome::Done(found, _) = &attempt.outcome
            && let Some(next) = Next::after(found, self.program_facts().as_ref(), &taken)
        {
            if let Some(later) = self.take(&next, on_progress) {
                attempt = later;
            }
            taken.push(next);
        }
        if let Some(seeds) = &self.seeds {
            programs::conclude(&self.case, &self.options, seeds, &mut attempt);
        }
        attempt
    }

    /// Prepares and runs the search `next`. Returns `None` if the preparation shows that the search
    /// is not needed.
    fn take(&mut self, next: &Next, on_progress: &mut OnProgress<'_>) -> Option<Attempt> {
        let is_needed = match next {
            Next::SendPings => {
                self.seeds.as_mut()?.send_pings();
                true
            }
            Next::Episodes(leftover) => {
                // Dropping the seeds ends the program runs that the search has left waiting.
                let runs = self.seeds.take()?.runs();
                let attempt = self.episodes(on_progress);
                return Some(live::after_search(attempt, leftover, runs));
            }
            Next::SeparateSeeds(_) => self.seeds.as_mut()?.separate(),
            Next::MoreSeeds => self.seeds.as_mut()?.widen(&self.options.programs),
            Next::WiderBounds { clock } => {
                self.case.bounds.clock = *clock;
                if self.time_limit_ms > 0 {
                    let spent_ms = (limits::now() - self.start).as_millis() as u64;
                    let left_ms = self.time_limit_ms.saturating_sub(spent_ms);
                    self.options.limits.time_ms = left_ms.max(1);
                }
                true
            }
        };
        is_needed.then(|| self.search(on_progress))
    }

    /// Runs one search of the kind that the options select.
    fn search(&mut self, on_progress: &mut OnProgress<'_>) -> Attempt {
        let Searches {
            scenario,
            case,
            is_imported,
            options,
            ..
        } = self;
        let Some(seeds) = &mut self.seeds else {
            let db = simulator(case);
            return check_on(scenario, case, options, db, &|_| None, on_progress);
        };
        let loaded = self.loaded.take();
        programs::search(
            scenario,
            case,
            *is_imported,
            options,
            loaded,
            seeds,
            on_progress,
        )
    }

    /// Checks the case in random episodes.
    fn episodes(&self, on_progress: &mut OnProgress<'_>) -> Attempt {
        let Searches { case, options, .. } = self;
        live::check(self.scenario, case, self.is_imported, options, on_progress)
    }

    fn program_facts(&self) -> Option<ProgramFacts> {
        let seeds = self.seeds.as_ref()?;
        let mut processes = self.case.processes.iter();
        Some(ProgramFacts {
            has_properties: !self.case.properties.is_empty(),
            has_server: processes.any(|process| !process.http_requests().is_empty()),
            wrongly_shared: seeds.wrongly_shared(),
            may_have_wrong_ping: seeds.may_have_wrong_ping(),
            must_stop: self.options.programs.must_stop() || interrupt::is_pending(),
        })
    }
}

/// Runs a search of `scenario`, and turns a panic into an internal error.
pub(super) fn catch_panic(scenario: &Scenario, search: impl FnOnce() -> Attempt) -> Attempt {
    let attempt = panics::catch(search);
    attempt.unwrap_or_else(|panic| internal_error(&scenario.source.path, &panic).into())
}

pub(super) fn internal_error(path: &str, cause: &dyn std::fmt::Display) -> CaseOutcome {
    CaseOutcome::Internal(Diagnostic::file(path, format!("internal error: {cause}")))
}
