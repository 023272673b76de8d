//! The results of the *serial runs*, in which the processes run one after another. They define the
//! correct outcomes for the `no race` check.
//!
//! `property::race` fills them in and reads them. They are stored with the state because each step
//! depends on them: they determine for which tables reads and writes are recorded, and whether runs
//! can be checked at all.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Choice;
use rowlock_oracle::{MissingOrder, Oracle, Run};

/// The results of running the processes one after another in every order (the *serial runs*). The
/// `no race` check compares each concurrent run with them.
#[derive(Default)]
pub(crate) struct SerialResults {
    /// The tables and columns that are not compared.
    pub(crate) ignore: Vec<String>,
    /// The alternative query plans that the serial runs have used, or `None` until those runs have
    /// been made.
    pub(crate) plans: Option<Vec<PlanChoice>>,
    pub(crate) oracle: Option<Oracle>,
    /// The serial runs that have reached the end of every process, as opposed to those of only the
    /// first few processes of an order.
    pub(crate) complete_runs: Vec<Run>,
    /// The greatest number of *turns* in a serial run. A turn is the work of one process, or of one
    /// request to an HTTP server.
    pub(crate) turns: usize,
    /// The greatest number of transactions with a write that one process has committed in a serial
    /// run, or `None` until those runs have been made.
    pub(crate) most_writes: Option<u32>,
    /// The reason why the serial runs could not be completed, so that `oracle` is `None` and no run
    /// can be compared with them. It is `None` if they have succeeded or are still in progress.
    pub(crate) shortfall: Option<VacuousReason>,
    /// The name of a process that keeps taking steps forever when it runs after all others have
    /// finished. That order has no outcome to compare with, so the check cannot pass.
    pub(crate) looping: Option<Arc<str>>,
    /// A serial order, with or without clock jumps, whose outcome `oracle` may lack.
    pub(crate) missing_order: Option<MissingOrder>,
    /// A more lenient copy of `oracle` that ignores values derived from the clock. It is used for
    /// runs in which the clock has jumped ahead, as when a process is paused, and is created for
    /// the first such run.
    pub(crate) after_jump: Option<Oracle>,
    /// Further serial runs in which the clock jumps ahead between processes, keyed by the lengths
    /// of the jumps in microseconds. A concurrent run in which a lease expires, for example, is
    /// compared with serial runs in which as much time passes.
    pub(crate) jumps: BTreeMap<Vec<i64>, JumpRuns>,
    /// The number of times that a run has needed an entry of `jumps` that did not exist yet. Each
    /// time, the search restarts in order to make those serial runs from the initial state.
    pub(crate) jump_requests: usize,
    /// Whether a run that would need an entry of `jumps` is reported as a violation instead. This
    /// is set on the helper threads of a parallel search. Their violations are not final, because
    /// the calling thread checks each one again, and can make the missing serial runs.
    pub(crate) omits_jumps: bool,
}

/// The status of the serial runs for one series of clock jumps. In these runs, the processes run
/// one after another, and the jumps are placed between them in every possible way.
pub(crate) enum JumpRuns {
    /// The runs are needed, and will be made once the search is back in the initial state.
    Wanted,
    /// The runs could not be made, because the limit on the number of times that programs are
    /// started was reached. The result of the current search is then not valid.
    Refused,
    /// The runs have been made. This oracle (the set of correct outcomes) includes their outcomes
    /// as well as those of the ordinary serial runs.
    Known(Box<Oracle>),
}

/// A step of a run in which the processes run one after another, recorded so that the run can be
/// repeated.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Take(Choice),
    /// The next sleep or timeout of this process ends.
    Wait(usize),
}
