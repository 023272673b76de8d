//! The scheduling decisions that were possible in a concurrent run, and those that were made.

use std::ops::Range;
use std::time::Duration;

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;

use super::Footprint;

/// One scheduling decision of the search, such as sending the statement that a connection has
/// pending (`Release`) or injecting a fault. The number in a variant is the index of a connection,
/// unless the variant says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Move {
    /// The proxy sends the request that it has held back on this connection to the database.
    Release(usize),
    /// A stopped thread of a program on SQLite resumes. The first index is that of the process, and
    /// the second is the position of the thread among its stopped threads.
    Proceed(usize, usize),
    /// The server detects that the client has disconnected.
    Disconnect(usize),
    /// The script with this index sleeps or does application work.
    Local(usize),
    /// An HTTP server receives a request. The first index is that of the process, and the second is
    /// the position of the request among those that can arrive at it next.
    Receive(usize, usize),
    /// The connection breaks while its pending request is in flight.
    Lose(usize, Loss),
    /// The process with this index crashes.
    Crash(usize),
    /// The pending request of the connection runs, and its program crashes before it gets the reply. A
    /// worker can thus claim a job without handling it, although no statement lies between the two.
    CrashBeforeReply(usize),
    /// The clocks of all programs on SQLite jump forward by this much. Every move must belong to a
    /// process, so this one is attributed to the first process.
    Delay(Duration),
}

impl Move {
    pub(crate) fn is_fault(self) -> bool {
        self.fault().is_some()
    }

    pub(crate) fn fault(self) -> Option<FaultKind> {
        match self {
            Move::Lose(..) => Some(FaultKind::Drop),
            Move::Crash(_) | Move::CrashBeforeReply(_) => Some(FaultKind::Crash),
            Move::Delay(_) => Some(FaultKind::Delay),
            _ => None,
        }
    }

    /// Returns this move with its connection index translated by `map`, or `None` if `map` returns
    /// `None`. A move that names no connection is returned unchanged.
    pub(crate) fn map_connection(self, map: impl Fn(usize) -> Option<usize>) -> Option<Move> {
        Some(match self {
            Move::Release(at) => Move::Release(map(at)?),
            Move::Disconnect(at) => Move::Disconnect(map(at)?),
            Move::Lose(at, loss) => Move::Lose(map(at)?, loss),
            Move::CrashBeforeReply(at) => Move::CrashBeforeReply(map(at)?),
            other => other,
        })
    }
}

/// A sequence of moves, each with the index of its process.
pub(crate) type Order = Vec<(usize, Move)>;

/// The moves that one process can make next. A connection in these moves is identified by its
/// position among the connections of this process, and not by its index in the whole run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EnabledMoves {
    pub(crate) work: Vec<Move>,
    /// The moves of threads on SQLite that are only polling or waiting for a lock. Each has a
    /// [rank](rowlock_program::sqlite::Stop::postponement). These moves are made only if no process
    /// has other work, and then those with the lowest rank come first.
    pub(crate) postponed: Vec<(u32, Move)>,
    /// The faults, such as a crash, that can be injected into this process, as long as the run has
    /// not had its maximum number of faults.
    pub(crate) faults: Vec<Move>,
    /// Whether one of its statements is waiting for a lock.
    pub(crate) is_blocked: bool,
    /// Whether it is a program that is neither asleep nor finished.
    pub(crate) is_running_program: bool,
}

/// Returns the moves other than faults that can be made next, each with the index of its process.
/// `enabled` has one element for each process. The postponed moves, which are those of threads that
/// poll or wait, are returned only if there is no other work, and then only those with the lowest
/// rank.
pub(crate) fn possible_work<'a>(enabled: impl IntoIterator<Item = &'a EnabledMoves>) -> Order {
    let mut work = Order::new();
    let mut postponed = Vec::new();
    for (process, moves) in enabled.into_iter().enumerate() {
        work.extend(moves.work.iter().map(|next| (process, *next)));
        postponed.extend(
            moves
                .postponed
                .iter()
                .map(|(rank, next)| (*rank, (process, *next))),
        );
    }
    let ranks = postponed.iter().map(|(rank, _)| *rank);
    let due = ranks.min().filter(|_| work.is_empty());
    work.extend(
        postponed
            .into_iter()
            .filter_map(|(rank, choice)| (Some(rank) == due).then_some(choice)),
    );
    work
}

/// One scheduling decision in a run, such as sending a statement, with everything that happens
/// until the next decision.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) choice: (usize, Move),
    /// The move that [`Path::default_choice`] would have made at this point. It differs from
    /// `choice` if the prescribed order has overridden it.
    pub(crate) default: (usize, Move),
    /// The indexes of its events in the run.
    pub(crate) events: Range<usize>,
    pub(crate) footprint: Footprint,
    /// A hash of the command tags, row counts and error codes of the step's results, without the
    /// values in the rows. It is used to recognize the same step in another run.
    pub(crate) signature: u64,
    /// Whether the results may depend on a decision of the database server that the search cannot
    /// control, such as which of several waiting statements gets a lock first.
    pub(crate) may_vary: bool,
    /// The indexes of the processes that took part in this step, in ascending order, each with the
    /// moves that it can make after the step.
    pub(crate) enabled: Vec<(usize, EnabledMoves)>,
}

/// The scheduling decisions of one concurrent run, in order, with the alternatives that were
/// possible at each point.
#[derive(Debug, Default)]
pub(crate) struct Path {
    /// Whether the run is in *lockstep*, which means that the processes alternate after every step.
    pub(crate) is_lockstep: bool,
    /// The enabled moves of each process before the first step.
    pub(crate) start: Vec<EnabledMoves>,
    pub(crate) steps: Vec<Step>,
}

impl Path {
    pub(crate) fn order(&self) -> Order {
        self.steps.iter().map(|step| step.choice).collect()
    }

    /// Chooses the next move once the prescribed start of the order has been used up. If the
    /// processes alternate after every step (`is_lockstep`), it is a move of the process that has
    /// not moved for the longest time. Otherwise the process that moved last continues if it can,
    /// and the same rule applies only if it cannot.
    pub(crate) fn default_choice(&self, enabled: &[EnabledMoves]) -> Option<(usize, Move)> {
        let Path {
            steps, is_lockstep, ..
        } = self;
        let last_work = steps.iter().rfind(|step| !step.choice.1.is_fault());
        if let Some((process, last)) = last_work.map(|step| step.choice).filter(|_| !is_lockstep) {
            let work = &enabled[process].work;
            if let Some(next) = work.iter().find(|m| **m == last).or(work.first()) {
                return Some((process, *next));
            }
        }
        let last_step = |process: usize| steps.iter().rposition(|step| step.choice.0 == process);
        possible_work(enabled)
            .into_iter()
            .min_by_key(|(process, _)| last_step(*process))
    }
}
