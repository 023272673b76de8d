//! Defines the [`Runner`] trait, which executes one run of a case, with the plans that it takes and
//! the records that it returns. The search makes its decisions from these records alone.

mod footprint;
mod path;
mod punctuality;
#[cfg(test)]
pub(super) mod tests;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::call_stack::CallStack;
use rowlock_model::finding::Finding;
use rowlock_model::inspection::{ServerState, Trace};
use rowlock_model::leftover::Leftover;
use rowlock_model::observed::Observed;
use rowlock_model::schedule::Event;
use rowlock_model::{Property, Value};
use rowlock_oracle::{Access, KnownTurn, Oracle, Run, judge};
use rowlock_program::seed;
use rowlock_scenarios::Case;

pub(crate) use self::footprint::{Footprint, Object, Pattern};
pub(crate) use self::path::{EnabledMoves, Move, Order, Path, Step, possible_work};
pub(crate) use self::punctuality::{Moment, RESOLUTION, Stall, Timeline};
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

    /// Prepares the next attempt by removing the cause of a [`Retry`], for example by loading a
    /// missing table. For some reasons, the code that noticed the problem has already done so.
    fn remedy(&mut self, reason: Retry) -> Result<(), Halt>;

    /// Makes each process run its program again before it reuses any reaction of an earlier run. That run
    /// fails with [`Retry::VaryingReaction`] if the program now reacts differently.
    fn recheck_reactions(&mut self);

    /// Returns the tables that a statement can access, if the catalog is known.
    fn reach(&self, sql: &str) -> Option<Reach>;

    /// Returns whether the processes are *warm servers*: application servers that keep running from
    /// one run to the next, instead of being started for each run.
    fn is_warm(&self) -> bool;

    /// Fails with a limit if this search has used up its share of a scan's time while other races
    /// are waiting. It is called before each concurrent run.
    fn check_time_slice(&self) -> Result<(), Halt>;

    /// Stops the pair of long-running application servers that `processes` selects, so that the
    /// next run that needs the pair starts a new one.
    fn restart(&mut self, processes: Processes);

    /// Makes a *control run*, which checks that application servers that keep running have not
    /// carried state over from earlier runs. It repeats a serial order, and returns the outcome.
    /// `first` is the outcome of the first run of that order. Fails with [`Retry::Memory`] if the
    /// two differ in a way in which two runs on newly started servers do not.
    fn run_control(&mut self, plan: &SerialPlan<'_>, first: &Run) -> Result<Run, Halt>;
}

/// Calls `attempt` until it returns something other than a [`Retry`]. After each retry, it asks the
/// runner to remove the cause. A retry that invalidates more results than `at_most` is returned to
/// the caller instead. For example, a caller that can repeat only one run passes
/// [`Discarded::Run`]. A missing table, which invalidates the serial runs too, then goes to an
/// outer caller that can repeat those.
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

/// Turns an error or a limit into `None`, for work that a search can do without. A [`Retry`]
/// concerns other runs too, so it is passed on.
pub(crate) fn optional<T>(result: Result<T, Halt>) -> Result<Option<T>, Halt> {
    match result {
        Err(retry @ Halt::Retry(_)) => Err(retry),
        other => Ok(other.ok()),
    }
}

/// Returns the initial seed for the random numbers of each process. The seeds are derived from
/// `seed`, the seed of the whole check.
pub(crate) fn initial_seeds(case: &Case, seed: u64) -> Vec<u64> {
    let groups = case.processes.chunk_by(|a, b| a.group == b.group);
    let mut seeds = Vec::new();
    for (position, group) in groups.enumerate() {
        seeds.extend((1..=group.len() as u64).map(|n| seed::nth(seed, position, n)));
    }
    seeds
}

/// Selects the operating system processes that execute the programs in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Processes {
    /// The processes that the search normally uses. In a concurrent run, the proxy may replay a
    /// program's behavior from earlier runs instead of starting the program.
    #[default]
    Usual,
    /// Like `Usual`, but every program really runs, and its behavior is not recorded for later
    /// runs.
    Unrecorded,
    /// Separate processes that log the call stack of each statement. If application servers keep
    /// running between runs, a second pair of them is kept for this purpose.
    Logging,
    /// The two application servers that normally keep running between runs, but each receives the
    /// request that usually goes to the other. This exposes state that only one of the requests
    /// leaves in memory.
    Exchanged,
}

/// The instructions for a serial run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SerialPlan<'a> {
    pub(crate) order: &'a [Turn],
    pub(crate) processes: Processes,
    /// Whether the sequences skip some values first, so that generated keys differ from the usual
    /// ones.
    pub(crate) is_perturbed: bool,
    /// The position in `order` before which the clocks of programs on SQLite jump forward by
    /// `Bounds::max_delay_ms`, if there is one.
    pub(crate) delay_before: Option<usize>,
    /// The results that the first requests of `order` had in their test, such as their statuses.
    /// The run fails if they have other results now.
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
    /// The outcome (rows, effects and answers) at the start, followed by the outcome after each
    /// process or request of the order that has finished.
    pub(crate) outcomes: Vec<Run>,
    /// The index of the process that did not finish, presumably because it waited for one that
    /// comes later in the order. The run stops there.
    pub(crate) waiter: Option<usize>,
    /// Whether the `waiter` was still committing writes, and so may have needed only more time.
    pub(crate) was_waiter_writing: bool,
    /// The groups of the processes that failed, each with an explanation.
    pub(crate) failures: Vec<(Arc<str>, String)>,
    pub(crate) errors: Errors,
    /// Describes a write that a request was [expected](SerialPlan::expected) to send, but has omitted.
    pub(crate) omitted_write: Option<String>,
    /// The [shapes](rowlock_model::sql_text::shape) of the statements that the first process or request
    /// of the order has sent.
    pub(crate) first_statements: BTreeSet<String>,
}

impl SerialRecord {
    /// Returns the final outcome of this run, which has repeated a serial order that is known to
    /// finish. Fails with a limit if a process did not finish this time.
    pub(crate) fn into_outcome(mut self) -> Result<Run, Halt> {
        let last = self.outcomes.pop().filter(|_| self.waiter.is_none());
        last.ok_or_else(|| Halt::Limit(describe_instability("only one of the runs finished")))
    }
}

/// Returns the message for two runs of the same serial order that had different outcomes.
/// `difference` says how they differed.
pub(crate) fn describe_instability(difference: &str) -> String {
    format!(
        "running the processes or requests one after another had different outcomes in two \
         runs of the same order, so a race cannot be told apart from random behavior \
         ({difference})"
    )
}

/// The instructions for a concurrent run.
#[derive(Clone, Copy)]
pub(crate) struct RunPlan<'a> {
    pub(crate) options: &'a SearchOptions<'a>,
    /// The correct outcomes, taken from the serial runs, with which this run will be compared. If
    /// it is `None`, the outcome of the run is not recorded.
    pub(crate) oracle: Option<&'a Oracle>,
    pub(crate) prefix: Prefix<'a>,
    pub(crate) processes: Processes,
    /// Whether to record the call stacks, the output and the [`DataFlow`], which is slow.
    pub(crate) is_traced: bool,
}

impl RunPlan<'_> {
    /// Returns whether `run` may be shown in a report, so that its call stacks and the output of
    /// its programs must be collected. That is true of a traced run. It is also true of a run with
    /// a violation that ends the search, because that run is shown if the violation does not occur
    /// again in a traced run.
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

/// The scheduling decisions with which a run begins, each with the index of its process. The run
/// follows them until one is not possible or none is left, and then makes the [default
/// choices](Path::default_choice). With an empty prefix, the processes alternate after every
/// statement.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Prefix<'a> {
    /// The prefix has an entry for every statement that the processes send.
    Exact(&'a [(usize, Move)]),
    /// The prefix was recorded before a candidate fix was applied, so it has no entries for the
    /// statements that the fix adds. Each added statement is sent just before the original
    /// statement that follows it.
    BeforeRewriting(&'a [(usize, Move)]),
    /// The prefix is that of a saved order with these events. The programs may since have
    /// [gained](rowlock_testbed::programs::likeness::is_added) statements such as `SET`, each of which is
    /// sent just before the next move of its process.
    Saved(&'a [(usize, Move)], &'a [Event]),
    /// Like `Exact`, but the process that has had this stall seems to start later by as much instead. Any
    /// deadline that it has written before the stall thus keeps its distance from the other clocks.
    WithoutStall(&'a [(usize, Move)], Stall),
    /// The programs on SQLite start at these times, and the run is [punctual](punctuality). The prefix only
    /// decides among the processes that are due.
    Punctual(&'a [(usize, Move)], &'a [Duration]),
    /// Like `Exact`, but no property is checked, so the run goes on to its end.
    Unchecked(&'a [(usize, Move)]),
}

impl<'a> Prefix<'a> {
    pub(crate) fn moves(self) -> &'a [(usize, Move)] {
        match self {
            Prefix::Exact(moves)
            | Prefix::BeforeRewriting(moves)
            | Prefix::Saved(moves, _)
            | Prefix::WithoutStall(moves, _)
            | Prefix::Punctual(moves, _)
            | Prefix::Unchecked(moves) => moves,
        }
    }
}

/// When the properties that are checked at the end, such as "no job is lost", became true in a run of
/// workers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Completion {
    /// Within the steps whose order the search varies.
    #[default]
    InSearch,
    /// During later wake-ups, which were run in only one order.
    Later,
    /// Not while the workers were followed. The text says what was missing. That is no violation,
    /// because a later poll or a restarted worker might still do the work.
    Unfinished(String),
}

/// Identifies a changed row in all runs that take the same course.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RowName {
    /// A row of the setup, by its table and its first value.
    Initial(Arc<str>, Value),
    /// A new row, whose key may depend on the clock, by the number of rows inserted before it.
    Inserted(usize),
}

/// The result of a concurrent run.
#[derive(Debug, Default)]
pub(crate) struct RunRecord {
    pub(crate) path: Path,
    /// Whether the run was stopped at a violation, before all processes had finished.
    pub(crate) is_cut: bool,
    /// Whether a worker was left asleep after its last [wake-up](SearchOptions::wakeups).
    pub(crate) has_resting_worker: bool,
    pub(crate) completion: Completion,
    /// Whether a job was handled again after a fault, which the contract of a job queue allows.
    pub(crate) has_repetition: bool,
    /// The stalls of the programs on SQLite that may have held a lease.
    pub(crate) stalls: Vec<Stall>,
    /// The state before each step of programs on SQLite.
    pub(crate) moments: Vec<Moment>,
    /// A stall without which the violations of the run have not occurred. The search fills it in.
    pub(crate) needed_stall: Option<Stall>,
    /// The rows that programs on SQLite have changed, in order.
    pub(crate) changed_rows: Vec<RowName>,
    pub(crate) events: Vec<Event>,
    /// The violations that can be detected without a comparison with the serial runs, such as a
    /// leaked lock.
    pub(crate) breaches: Vec<Breach>,
    /// The outcome and the logged accesses, which are compared with the serial runs. It is `None`
    /// if the plan has no oracle to compare with, or if a violation has already ended the run.
    pub(crate) outcome: Option<(Run, Vec<Access>)>,
    /// The values in all rows at the end, if the options [ask for them](SearchOptions::records_values).
    pub(crate) final_values: Vec<Value>,
    /// The status of each HTTP response, with the target of a redirect.
    pub(crate) answers: Vec<String>,
    pub(crate) activity: Activity,
    /// The number of times that a statement has blocked.
    pub(crate) waits: u64,
    /// Whether the proxy has replayed the recorded behavior of some program from earlier runs,
    /// instead of running that program.
    pub(crate) has_reused: bool,
    /// The leftovers of all runs so far, for example because a program has used a service whose
    /// calls Rowlock does not control. Unlike [`Activity::gap`], this includes the serial runs, so
    /// the value of the latest run replaces earlier ones.
    pub(crate) leftovers: Vec<Leftover>,
    /// The call stack of each event, if the run [may be reported](RunPlan::may_report).
    pub(crate) stacks: BTreeMap<usize, CallStack>,
    /// The label and the output of each program, if the run [may be reported](RunPlan::may_report).
    pub(crate) output: Vec<(String, String)>,
    pub(crate) data_flow: Option<DataFlow>,
}

impl RunRecord {
    pub(crate) fn timing(&self) -> Timing {
        let mut moves = self.path.steps.iter().map(|step| step.choice.1);
        if moves.any(|chosen| matches!(chosen, Move::Delay(_))) {
            Timing::Delayed
        } else {
            Timing::Usual
        }
    }
}

/// Whether the clocks have [jumped](Move::Delay) in a run. That decides which outcomes are correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    Usual,
    Delayed,
}

/// A violated property, or a difference that is for review, as it was detected in one run. It does
/// not yet have a schedule or a cause.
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
    /// The table locks and the snapshots before the first step and after each step.
    pub(crate) holdings: Vec<ServerState>,
    /// The reads and writes of each step. The field `property_input`, which says what the violated
    /// property has checked, is set for the last of the [`RunRecord::breaches`]. The run is
    /// compared with the serial runs only later, so a caller that reports a violation from that
    /// comparison must replace `property_input`.
    pub(crate) observed: Observed,
}

/// The tables that a statement can access, directly or through views, functions, triggers and
/// foreign keys. The names are in lowercase, without a schema.
#[derive(Debug)]
pub(crate) struct Reach {
    pub(crate) read: BTreeSet<Arc<str>>,
    /// The tables in `read` that the statement can also write or lock.
    pub(crate) written: BTreeSet<Arc<str>>,
    /// Whether the statement can take an advisory or named lock, or has effects that could not be
    /// determined. The sets of tables then do not describe all that it does.
    pub(crate) is_opaque: bool,
}
