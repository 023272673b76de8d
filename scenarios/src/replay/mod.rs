//! Replays a pinned schedule or a schedule file on a [`Harness`], and compares each step with its
//! expected outcome, including which sessions block which.
//!
//! The same code drives the simulator and live servers, so [`mirror()`] can run a schedule on both
//! and find their first difference.

mod branch;
mod compare;
mod confirmation;
pub mod deadlines;
mod execute;
mod file_source;
pub mod free;
mod mirror;
mod pinned_source;
mod plans;
mod recorded;
mod relative_times;
mod server_facts;
mod server_ids;
mod session_table;
mod signals;
mod timestamps;
mod trace;
mod unforced;
mod uuid;

use std::sync::Arc;

use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::Event;
use rowlock_model::server_id::ServerIdKind;

use self::deadlines::{Pacer, PlannedSql};
use self::execute::{EventSource, run_events};
use self::file_source::FileSource;
use self::pinned_source::PinnedSource;
use self::session_table::SessionTable;
use crate::expr::EvalError;
use crate::harness::{Harness, HarnessError};
use crate::pinned::Pinned;
use crate::scenario::Case;
use crate::schedule::ScheduleFile;

pub use branch::{BranchMatch, find_matching_branch};
pub use compare::{Comparison, describe};
pub use confirmation::{Confirmation, ObservedOutcome};
pub use mirror::{Agreement, Difference, Mirror, mirror};
pub use plans::{replay_with_any_plans, replay_with_warm_sessions};
use rowlock_model::server_id::collect_server_ids;
pub use trace::{observed_outcomes, replay_with_trace};
pub use unforced::{check_forced, mirror_forced};

/// An error that prevented a replay from running. It says nothing about the scenario's verdict.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The harness failed.
    #[error("{0}")]
    Harness(HarnessError),
    /// The server cannot be made to follow the order of this schedule, for the given reason. See
    /// [`free::reproduce`] for the alternative.
    #[error("{0}")]
    CannotForce(String),
    /// The server's results differ, which another order of its own choosing can explain. The alternative
    /// is the same as for [`CannotForce`](Self::CannotForce).
    #[error("{0}")]
    OtherOrder(String),
    /// The schedule needs a delay that neither a replay nor a free run can cause, for the given reason.
    #[error("{0}")]
    CannotDelay(String),
    /// The server lacks something that this schedule needs, such as a pooler.
    #[error("{}", .0.message)]
    Impossible(HarnessError),
    /// The server rejected the setup script or a session's connect script.
    #[error("{description} failed: {error}")]
    ScriptFailed {
        /// A description of the script.
        description: String,
        /// Whether it is the setup script.
        is_setup: bool,
        /// The server's error.
        error: rowlock_model::DbError,
    },
    /// An expression in the scenario could not be evaluated.
    #[error("{0}")]
    Expression(#[from] EvalError),
    /// The schedule contains an event that cannot be executed.
    #[error("event {number}: {message}")]
    Schedule {
        /// The event number, starting at 1.
        number: usize,
        /// The reason that the event cannot be executed.
        message: String,
    },
}

impl From<HarnessError> for ReplayError {
    fn from(error: HarnessError) -> ReplayError {
        if let Some(error) = error.setup_error {
            return ReplayError::ScriptFailed {
                description: "the setup".to_owned(),
                is_setup: true,
                error: *error,
            };
        }
        if error.cannot_force {
            ReplayError::CannotForce(error.message)
        } else {
            ReplayError::Harness(error)
        }
    }
}

/// The schedule to replay.
#[derive(Clone, Copy, Debug)]
pub enum ReplaySource<'a> {
    /// A pinned schedule of a case.
    Pinned(&'a Case, &'a Pinned),
    /// A schedule file.
    File(&'a ScheduleFile),
}

/// One event of a replay and its consequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// A short form of the event: a pinned token, or text such as `worker-1 take`.
    pub token: Arc<str>,
    /// The event itself with its actual outcome, followed by an event for each session that it
    /// unblocked.
    pub events: Vec<Event>,
    /// The sessions that are blocked after the event.
    pub waiting: Vec<BlockedSession>,
    /// The result of comparing the event with its expectation.
    pub verdict: StepVerdict,
}

/// A blocked session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedSession {
    /// The label of the session.
    pub session: String,
    /// The labels of the sessions that block it, sorted.
    pub blockers: Vec<String>,
    /// A human-readable description of the object that it waits for.
    pub object: String,
}

/// The result of comparing a step with its expected outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepVerdict {
    /// The step matches, or has no expectation.
    Same,
    /// The step does not match.
    Differs {
        /// The expected outcome.
        expected: String,
        /// The actual outcome.
        actual: String,
    },
    /// The server produced a different permitted outcome: another waiter resumed first, or another
    /// session was chosen as the deadlock victim.
    OtherBranch {
        /// The expected outcome.
        expected: String,
        /// The actual outcome.
        actual: String,
    },
}

/// The overall result of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conclusion {
    /// Every step and every final query matched.
    Confirmed,
    /// Every step matched but a final query did not, so the violation was not reproduced.
    Refuted,
    /// The step at this index was the first mismatch, and the replay stopped there.
    DivergedAt(usize),
}

/// A final query and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalQuery {
    /// The query.
    pub sql: Arc<str>,
    /// The expected result.
    pub expected: String,
    /// The actual result, as text.
    pub actual: String,
    /// The actual result, with type information.
    pub outcome: rowlock_model::Outcome,
    /// Whether the actual result matches the expected one.
    pub matches: bool,
}

/// The record of one replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The server's name and version.
    pub server: String,
    /// The steps, up to and including the first mismatch.
    pub steps: Vec<Step>,
    /// The final queries, if the replay reached the end.
    pub finals: Vec<FinalQuery>,
    /// The overall result.
    pub conclusion: Conclusion,
    /// The server-assigned session and transaction IDs that occur in the replay, as far as the
    /// harness can identify them.
    pub server_ids: Vec<(ServerIdKind, i64)>,
    /// The reason for stopping early, if an event could not be executed in the branch that the
    /// server took. Set only when mismatches do not stop the replay.
    pub ended_early: Option<String>,
    /// The alternative query plans that the harness was asked to use.
    pub plans: Vec<PlanChoice>,
    /// Those of `plans` that could not be forced on the server. A mismatch is then inconclusive.
    pub unforced_plans: Vec<PlanChoice>,
}

/// Replays a schedule on a fresh database, stopping at the first step that does not match.
///
/// # Errors
/// Fails if the harness fails or the schedule cannot be executed.
pub fn replay(harness: &mut dyn Harness, script: ReplaySource<'_>) -> Result<Replay, ReplayError> {
    run(harness, script, true)
}

/// Replays either kind of schedule on one harness.
fn run(
    harness: &mut dyn Harness,
    script: ReplaySource<'_>,
    stop_at_difference: bool,
) -> Result<Replay, ReplayError> {
    run_with_plans(harness, script, script.plans(), stop_at_difference)
}

/// Like [`run`], with the given query plans instead of those of the schedule.
fn run_with_plans(
    harness: &mut dyn Harness,
    script: ReplaySource<'_>,
    plans: &[PlanChoice],
    stop_at_difference: bool,
) -> Result<Replay, ReplayError> {
    /// The number of runs of a schedule that depends on timing, which a busy machine can upset.
    const TIMED_RUNS: u32 = 3;
    for _ in 0..TIMED_RUNS {
        let (run, pacer) = run_once(harness, script, plans, stop_at_difference)?;
        let Conclusion::DivergedAt(at) = run.conclusion else {
            return Ok(run);
        };
        let outcome = run.steps[at]
            .events
            .first()
            .and_then(|e| e.outcome.as_ref());
        if let Some(reason) = outcome.and_then(|outcome| pacer.expired_hold(at, outcome)) {
            return Err(ReplayError::CannotDelay(reason));
        }
        let is_mistimed = pacer.first_timed_event().is_some_and(|first| first <= at);
        if !(is_mistimed && stop_at_difference) {
            return Ok(run);
        }
    }
    let reason = "the server's timeouts and deadlock checks did not fire in the expected order";
    Err(ReplayError::OtherOrder(reason.to_owned()))
}

fn run_once(
    harness: &mut dyn Harness,
    script: ReplaySource<'_>,
    plans: &[PlanChoice],
    stop_at_difference: bool,
) -> Result<(Replay, Pacer), ReplayError> {
    if let Some(planner) = harness.plans() {
        planner.set_plans(plans);
        if let ReplaySource::File(file) = script {
            for statement in file
                .schedule
                .events
                .iter()
                .flat_map(|event| &event.statement)
            {
                planner.announce(statement);
            }
        }
    }
    let (mut source, setup): (Box<dyn EventSource>, _) = match script {
        ReplaySource::Pinned(case, pinned) => {
            let source = PinnedSource::new(case, pinned);
            let setup = source.setup(case);
            (Box::new(source), setup)
        }
        ReplaySource::File(file) => (Box::new(FileSource::new(file)), file_source::setup(file)),
    };
    let pauses: Vec<PauseAt> = script.pauses().into_iter().map(|(_, at)| at).collect();
    let sql = PlannedSql::of_schedule(script);
    let mut sessions = SessionTable::open(harness, setup, &sql, &pauses)?;
    let mut pacer = match &sessions.timeouts {
        Some(timeouts) => source.pacer(timeouts).map_err(ReplayError::CannotForce)?,
        None => Pacer::default(),
    };
    let mut run = run_events(&mut *source, &mut sessions, &mut pacer, stop_at_difference)?;
    run.plans = plans.to_vec();
    run.unforced_plans = match harness.plans() {
        Some(planner) => planner.unforced_plans(),
        None => plans.to_vec(),
    };
    if let Some(simulation) = harness.simulation() {
        let events = run.steps.iter().flat_map(|step| &step.events);
        run.server_ids = collect_server_ids(events, |number| simulation.server_id_kind(number));
    }
    Ok((run, pacer))
}

impl Replay {
    /// Returns whether the first mismatch is a different permitted outcome, in which case a retry
    /// may succeed.
    pub fn took_other_branch(&self) -> bool {
        let first = self
            .steps
            .iter()
            .find(|step| step.verdict != StepVerdict::Same);
        first.is_some_and(|step| matches!(step.verdict, StepVerdict::OtherBranch { .. }))
    }

    /// Reclassifies the first mismatch according to whether the simulator permits the server's
    /// outcome.
    pub fn classify_divergence(&mut self, is_allowed: bool) {
        let Conclusion::DivergedAt(at) = self.conclusion else {
            return;
        };
        let verdict = &mut self.steps[at].verdict;
        if let StepVerdict::Differs { expected, actual }
        | StepVerdict::OtherBranch { expected, actual } = verdict
        {
            let expected = std::mem::take(expected);
            let actual = std::mem::take(actual);
            *verdict = if is_allowed {
                StepVerdict::OtherBranch { expected, actual }
            } else {
                StepVerdict::Differs { expected, actual }
            };
        }
    }

    /// Builds a replay record and derives its conclusion from the steps and final queries.
    fn conclude(server: String, steps: Vec<Step>, finals: Vec<FinalQuery>) -> Replay {
        let diverged = steps
            .iter()
            .position(|step| step.verdict != StepVerdict::Same);
        let conclusion = match diverged {
            Some(at) => Conclusion::DivergedAt(at),
            None if finals.iter().all(|query| query.matches) => Conclusion::Confirmed,
            None => Conclusion::Refuted,
        };
        Replay {
            server,
            steps,
            finals,
            conclusion,
            server_ids: Vec::new(),
            ended_early: None,
            plans: Vec::new(),
            unforced_plans: Vec::new(),
        }
    }
}
