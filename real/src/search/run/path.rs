//! The choices that a concurrent run has had, and those that it has made.

use std::ops::Range;
use std::time::Duration;

use rowlock_model::schedule::Loss;

use super::Footprint;

/// A choice of the search. It holds the index of a connection, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Move {
    Release(usize),
    /// A stopped thread of a program on SQLite resumes. The first index is that of the process, and the second is the
    /// position of the thread among its stopped threads.
    Proceed(usize, usize),
    /// The server detects that the client has disconnected.
    Disconnect(usize),
    /// The script with this index sleeps or does application work.
    Local(usize),
    /// The HTTP server with the first index receives its possible arrival with the second one.
    Receive(usize, usize),
    Lose(usize, Loss),
    /// The process with this index crashes.
    Crash(usize),
    /// The clocks of all programs on SQLite jump forward by this much. It counts as a move of the first process.
    Delay(Duration),
}

impl Move {
    pub(crate) fn is_fault(self) -> bool {
        matches!(self, Move::Lose(..) | Move::Crash(_) | Move::Delay(_))
    }

    /// Replaces the index of its connection, if it has one.
    pub(crate) fn map_connection(self, map: impl Fn(usize) -> Option<usize>) -> Option<Move> {
        Some(match self {
            Move::Release(at) => Move::Release(map(at)?),
            Move::Disconnect(at) => Move::Disconnect(map(at)?),
            Move::Lose(at, loss) => Move::Lose(map(at)?, loss),
            other => other,
        })
    }
}

/// A sequence of moves, each with the index of its process.
pub(crate) type Order = Vec<(usize, Move)>;

/// The moves that a process can make next. They count only its own connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EnabledMoves {
    pub(crate) work: Vec<Move>,
    /// The moves of threads that poll or wait for the others, each with its
    /// [postponement](rowlock_program::sqlite::Stop::postponement).
    pub(crate) postponed: Vec<(u32, Move)>,
    /// The faults that can happen to it while the budget lasts.
    pub(crate) faults: Vec<Move>,
    /// Whether one of its statements is waiting for a lock.
    pub(crate) is_blocked: bool,
    /// Whether it is a program that is neither asleep nor finished.
    pub(crate) is_running_program: bool,
}

/// Returns the moves that make progress in a state, each with its process. `enabled` has those of each process.
/// If there are only postponed moves, it returns those that are postponed least.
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

/// A move of a process, and all that follows until the next choice.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) choice: (usize, Move),
    /// The [default choice](Path::default_choice) at this point.
    pub(crate) default: (usize, Move),
    /// The indexes of its events in the run.
    pub(crate) events: Range<usize>,
    pub(crate) footprint: Footprint,
    /// A hash of the kinds of its results.
    pub(crate) signature: u64,
    /// Whether a choice of the server can have changed its results.
    pub(crate) may_vary: bool,
    /// The processes that took part, in ascending order, with their enabled moves afterward.
    pub(crate) enabled: Vec<(usize, EnabledMoves)>,
}

/// The steps of a run.
#[derive(Debug, Default)]
pub(crate) struct Path {
    /// Whether the processes take turns after every step.
    pub(crate) is_lockstep: bool,
    /// The enabled moves of each process before the first step.
    pub(crate) start: Vec<EnabledMoves>,
    pub(crate) steps: Vec<Step>,
}

impl Path {
    pub(crate) fn order(&self) -> Order {
        self.steps.iter().map(|step| step.choice).collect()
    }

    /// Chooses the next move once a run has left its prefix. In lockstep, it belongs to
    /// the process that has waited longest. Otherwise it avoids a preemption.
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
