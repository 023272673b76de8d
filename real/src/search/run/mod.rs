//! A run as a value: the [`Runner`] that makes one, and the records that it returns.

mod footprint;
mod path;
#[cfg(test)]
pub(super) mod tests;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::Property;
use rowlock_model::call_stack::CallStack;
use rowlock_model::finding::Finding;
use rowlock_model::inspection::Trace;
use rowlock_model::observed::Observed;
use rowlock_model::schedule::Event;
use rowlock_oracle::{Access, KnownTurn, Oracle, Run, judge};
use rowlock_program::seed;
use rowlock_scenarios::Case;

pub(crate) use self::footprint::{Footprint, Object, Pattern};
pub(crate) use self::path::{EnabledMoves, Move, Order, Path, Step, possible_work};
pub(crate) use self::turns::{Turn, all_orders, distinct_orders, turn_names};
use super::options::SearchOptions;
use crate::activity::{Activity, Errors};
use crate::halt::{Discarded, Halt, Retry};

/// Runs the processes of one case, each time from the initial state.
pub(crate) trait Runner {
    /// Runs the processes one after another.
    fn run_serial(&mut self, plan: &SerialPlan<'_>) -> Result<SerialRecord, Halt>;

    /// Runs the processes concurrently.
    fn run(&mut self, plan: &RunPlan<'_>) -> Result<RunRecord, Halt>;

    /// Removes the cause of a [`Retry`], as by loading a missing table, unless the code that noticed it has.
    fn remedy(&mut self, reason: Retry) -> Result<(), Halt>;

    /// Returns the tables that a statement can access, if the catalog is known.
    fn reach(&self, sql: &str) -> Option<Reach>;

    /// Returns whether the processes are *warm servers*, which keep running from one run to the next.
    fn is_warm(&self) -> bool;

    /// Fails if the search is to make way for other races before its next order.
    fn check_time_slice(&self) -> Result<(), Halt>;

    /// Stops some warm servers, so that the next run that needs them gets new ones.
    fn restart(&mut self, processes: Processes);

    /// Makes a *control run*: repeats a serial order on warm servers, and returns its outcome. Fails with
    /// [`Retry::Memory`] if that differs from the `first` one in a way that new processes would not.
    fn run_control(&mut self, plan: &SerialPlan<'_>, first: &Run) -> Result<Run, Halt>;
}

/// Calls `attempt` until it returns something other than a [`Retry`], and has the runner remedy each.
/// A reason that discards more than `at_most` is returned instead. For example, a caller that repeats only
/// one run passes [`Discarded::Run`], and leaves a missing table to the caller that repeats the serial runs.
pub(crate) fn retry<R: Runner + ?Sized, T>(
    runner: &mut R,
    at_most: Discarded,
    mut attempt: impl FnMut(&mut R) -> Result<T, Halt>,
) -> Result<T, Halt> {
    loop {
        match attempt(runner) {
            Err(Halt::Retry(reason)) if reason.discards() <= at_most => runner.remedy(reason)?,
            result => return result,
        }
    }
}

/// Turns an error or a limit into `None`, for work that a search can do without. A [`Retry`] concerns
/// other runs too, so it is passed on.
pub(crate) fn optional<T>(result: Result<T, Halt>) -> Result<Option<T>, Halt> {
    match result {
        Err(retry @ Halt::Retry(_)) => Err(retry),
        other => Ok(other.ok()),
    }
}

/// Returns the seed that each process starts with in a check with the seed `seed`.
pub(crate) fn initial_seeds(case: &Case, seed: u64) -> Vec<u64> {
    let groups = case.processes.chunk_by(|a, b| a.group == b.group);
    let mut seeds = Vec::new();
    for (position, group) in groups.enumerate() {
        seeds.extend((1..=group.len() as u64).map(|n| seed::nth(seed, position, n)));
    }
    seeds
}

/// The processes that serve a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Processes {
    /// The usual ones. In a concurrent run, recorded reactions may stand in for a program.
    #[default]
    Usual,
    /// The usual ones, but no reaction is recorded or reused.
    Unrecorded,
    /// Other ones, which log their call stacks. Warm servers have a second pair for this.
    Logging,
    /// The usual pair of warm servers, each of which gets the request of the other.
    Exchanged,
}

/// The instructions for a serial run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SerialPlan<'a> {
    pub(crate) order: &'a [Turn],
    pub(crate) processes: Processes,
    /// Whether the sequences skip some values first, so that generated keys differ from the usual ones.
    pub(crate) is_perturbed: bool,
    /// The results that the first turns have had in their test. The run fails if they depart from them.
    pub(crate) expected: &'a [KnownTurn],
}

impl<'a> SerialPlan<'a> {
    pub(crate) fn new(order: &'a [Turn], processes: Processes) -> SerialPlan<'a> {
        SerialPlan {
            order,
            processes,
            ..SerialPlan::default()
        }
    }
}

/// The result of a serial run.
#[derive(Debug, Default)]
pub(crate) struct SerialRecord {
    /// The outcome before the first turn, and that after each turn that has ended.
    pub(crate) outcomes: Vec<Run>,
    /// The process whose turn did not end because it waited for a later one, if any.
    pub(crate) waiter: Option<usize>,
    /// The groups of the processes that failed, each with an explanation.
    pub(crate) failures: Vec<(Arc<str>, String)>,
    pub(crate) errors: Errors,
}

impl SerialRecord {
    /// Returns the final outcome of an order that has ended in an earlier run, and fails if it has not now.
    pub(crate) fn into_outcome(mut self) -> Result<Run, Halt> {
        let last = self.outcomes.pop().filter(|_| self.waiter.is_none());
        last.ok_or_else(|| Halt::Limit(describe_instability("only one of them ended")))
    }
}

/// Explains that serial runs disagree in this way.
pub(crate) fn describe_instability(difference: &str) -> String {
    format!("the same serial order had different outcomes in two runs ({difference})")
}

/// The instructions for a concurrent run.
#[derive(Clone, Copy)]
pub(crate) struct RunPlan<'a> {
    pub(crate) options: &'a SearchOptions<'a>,
    /// The oracle by which the run will be judged. Without one, no outcome is recorded.
    pub(crate) oracle: Option<&'a Oracle>,
    pub(crate) prefix: Prefix<'a>,
    pub(crate) processes: Processes,
    /// Whether to record the call stacks, the output and the [`DataFlow`], which is slow.
    pub(crate) is_traced: bool,
}

impl RunPlan<'_> {
    /// Returns whether a run may appear in a report, and so needs its call stacks and its output. The one
    /// at which the search stops does, if no traced run reproduces its violation.
    pub(crate) fn may_report(&self, run: &RunRecord) -> bool {
        let options = self.options;
        let is_last = |breach: &Breach| options.stops_at(breach.finding.as_ref());
        let is_rejected = |(oracle, (outcome, accesses)): (_, &(Run, Vec<Access>))| {
            let judgment = judge(oracle, outcome, accesses, options.case.database);
            judgment.is_some_and(|judgment| judgment.finding.kind.is_violation())
        };
        let judged = self.oracle.zip(run.outcome.as_ref());
        self.is_traced
            || run.breaches.iter().any(is_last)
            || (!options.keeps_going && judged.is_some_and(is_rejected))
    }
}

/// The moves with which a run begins, for as long as they are possible. It continues with the
/// [default choices](Path::default_choice), which are those of the lockstep if there is no move here.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Prefix<'a> {
    /// There is a move for each statement.
    Exact(&'a [(usize, Move)]),
    /// A statement that the rewriter adds has no move, and is released just before the one that follows it.
    BeforeRewriting(&'a [(usize, Move)]),
}

/// The result of a concurrent run.
#[derive(Debug, Default)]
pub(crate) struct RunRecord {
    pub(crate) path: Path,
    /// Whether a breach has stopped the run before the end of its path.
    pub(crate) is_cut: bool,
    pub(crate) events: Vec<Event>,
    /// The violations that show without a comparison with the serial runs, such as a leaked lock.
    pub(crate) breaches: Vec<Breach>,
    /// The input of the judge, unless there is no oracle or a breach has ended the run.
    pub(crate) outcome: Option<(Run, Vec<Access>)>,
    /// The status of each HTTP response, with the target of a redirect.
    pub(crate) answers: Vec<String>,
    pub(crate) activity: Activity,
    /// The number of times that a statement has blocked.
    pub(crate) waits: u64,
    /// Whether recorded reactions have stood in for a program.
    pub(crate) has_reused: bool,
    /// Why the runs so far prove nothing, as when a program has used a service that is not scheduled. Unlike
    /// a [gap](Activity::gap), it may also stem from a serial run, and a later run may replace it.
    pub(crate) doubt: Option<String>,
    /// The call stack of each event, if the run [may be reported](RunPlan::may_report).
    pub(crate) stacks: BTreeMap<usize, CallStack>,
    /// The label and the output of each program, under the same condition.
    pub(crate) output: Vec<(String, String)>,
    pub(crate) data_flow: Option<DataFlow>,
}

/// A violated property, or a run that is for review.
#[derive(Clone, Debug)]
pub(crate) struct Breach {
    pub(crate) property: Property,
    pub(crate) detail: String,
    pub(crate) finding: Option<Finding>,
}

/// The reads, writes and locks of a traced run, from which the cause of its violation is derived.
#[derive(Debug)]
pub(crate) struct DataFlow {
    pub(crate) trace: Trace,
    /// Its `property_input` is that of the last breach. The judge has had no part in it.
    pub(crate) observed: Observed,
    /// The text of each line that a program has reported, with the event that led to it.
    pub(crate) reports: Vec<(Arc<str>, usize)>,
}

/// The tables that a statement can access, by their folded names.
#[derive(Debug)]
pub(crate) struct Reach {
    pub(crate) read: BTreeSet<Arc<str>>,
    /// Those among them that it can write or lock.
    pub(crate) written: BTreeSet<Arc<str>>,
    /// Whether it can take a named lock, or do something unknown.
    pub(crate) is_opaque: bool,
}
