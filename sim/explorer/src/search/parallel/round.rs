//! The state that the threads of a parallel search share during one *round*, which is one attempt
//! to explore the whole state space under fixed assumptions.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};

use rowlock_engine::dataflow::UsageSummary;
use rowlock_engine::discovery;
use rowlock_model::schedule::Choice;

use crate::progress::Progress;
use crate::reduction::footprints::SharedSleepSets;
use crate::reduction::reduce::PortableSleepEntry;
use crate::state::global::GlobalState;
use crate::state::visited::{SharedTable, lock};

/// A transition of the search: a choice, and the choices that were executed immediately after it
/// because no other process can observe them.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) choice: Choice,
    pub(crate) merged: Vec<Choice>,
}

/// A sequence of steps from the initial state. It is reference-counted because copying could exceed
/// the memory limit: a deep search can fill the permitted memory with the paths that its threads
/// exchange, and the limit is not checked while those are carried over to a restart of the search.
pub(crate) type Path = Arc<[Step]>;

/// A part of the state space that one thread of a parallel search takes from the shared queue and
/// explores.
#[derive(Debug)]
pub(crate) enum Task {
    /// The initial state.
    Root,
    /// The remaining choices of a state that some thread has entered.
    Branch(Branch),
}

/// A frame of one thread's search stack that is handed to another thread. The receiver replays the
/// path to the state, and explores the remaining choices.
#[derive(Debug)]
pub(crate) struct Branch {
    pub(crate) path: Path,
    /// The fingerprint of the state at the end of the path, before any reduction.
    pub(crate) fingerprint: u128,
    pub(crate) choices: Vec<Choice>,
    /// The choices that the receiving thread need not explore: the sleep set of the state, followed
    /// by the choices that the sending thread has already taken in it.
    pub(crate) asleep: Vec<PortableSleepEntry>,
}

/// A summary of the facts that a thread has learned about the program, such as how its statements
/// use columns. It is compared after each step to detect that the step has revealed something.
///
/// Every fact on which an assumption of the search depends must change this value, either through
/// one of its fields or by a call of [`discovery::record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Knowledge {
    discoveries: u64,
    rules_version: u64,
    usage: UsageSummary,
    exposes_session_ids: bool,
}

impl Knowledge {
    pub(crate) fn of(global: &GlobalState) -> Knowledge {
        Knowledge {
            discoveries: discovery::count(),
            rules_version: global.rules_version(),
            usage: global.db.usage_summary(),
            exposes_session_ids: global.db.exposes_session_ids(),
        }
    }

    /// Subtracts the number of facts that the thread had counted before the current search began.
    /// The counter is per thread, so this makes the values of different threads comparable.
    pub(crate) fn since(mut self, discoveries: u64) -> Knowledge {
        self.discoveries -= discoveries;
        self
    }
}

/// The reason why a round (one attempt of a parallel search) ends before it has explored
/// everything.
#[derive(Clone, Debug)]
pub(crate) enum Ending {
    /// A step has disproved an assumption of the reductions, so all threads must start again.
    Restart,
    /// This path violates a property.
    Violation(Vec<Choice>),
    /// The caller has stopped the search for this reason.
    Stopped(String),
    /// A thread has met a limit, an unsupported feature or an error.
    Failed(String),
    /// A thread has panicked.
    Panicked(String),
}

/// The queue of tasks of a parallel search. The n-th request for a task gets the n-th task that is
/// added. A thread that hands over work for a waiting thread therefore cannot take that task back
/// itself.
#[derive(Debug)]
struct Queue {
    tasks: BTreeMap<u64, Task>,
    added: u64,
    requested: u64,
    finished: u64,
}

/// The data that the threads of a parallel search share during one attempt to explore the whole
/// state space. If a step disproves an assumption of the reductions, such as that no process reads
/// its clock, the threads start again with a new `Round`.
#[derive(Debug)]
pub(crate) struct Round {
    /// The paths on which threads learned new facts in earlier rounds, in order. Every thread
    /// replays them before it starts, so that all make the same assumptions.
    pub(crate) earlier: Vec<Path>,
    pub(crate) visited: Arc<SharedTable>,
    pub(crate) sleep_sets: SharedSleepSets,
    /// The measured memory of all threads, in bytes.
    pub(crate) memory_bytes: AtomicU64,
    /// The summary of what a thread knows after it has replayed `earlier`. The first thread sets
    /// it, and all others must have the same value.
    pub(crate) knowledge: OnceLock<Knowledge>,
    pub(crate) ending: OnceLock<Ending>,
    /// The paths on which threads have learned something, each with the id of the thread.
    discoveries: Mutex<Vec<(usize, Path)>>,
    queue: Mutex<Queue>,
    queue_changed: Condvar,
    /// Whether the queue has no unclaimed task, so that a busy thread should hand over some of its
    /// work. Each thread reads this at every step.
    needs_task: AtomicBool,
    members: AtomicUsize,
    transitions: AtomicU64,
    depth: AtomicU32,
}

impl Round {
    pub(crate) fn new(earlier: Vec<Path>) -> Round {
        Round {
            earlier,
            visited: Arc::default(),
            sleep_sets: Arc::default(),
            memory_bytes: AtomicU64::new(0),
            knowledge: OnceLock::new(),
            ending: OnceLock::new(),
            discoveries: Mutex::default(),
            queue: Mutex::new(Queue {
                tasks: BTreeMap::from([(0, Task::Root)]),
                added: 1,
                requested: 0,
                finished: 0,
            }),
            queue_changed: Condvar::new(),
            needs_task: AtomicBool::new(false),
            members: AtomicUsize::new(0),
            transitions: AtomicU64::new(0),
            depth: AtomicU32::new(0),
        }
    }

    /// Returns an id for a thread that joins the round.
    pub(crate) fn next_member(&self) -> usize {
        self.members.fetch_add(1, Relaxed)
    }

    /// Checks that a thread starts with the same learned facts about the program as the first
    /// thread that called this function, so that all threads make the same assumptions.
    pub(crate) fn agree_on(&self, knowledge: Knowledge) -> Result<(), Ending> {
        if *self.knowledge.get_or_init(|| knowledge) == knowledge {
            Ok(())
        } else {
            Err(Ending::Failed("the threads start differently".to_owned()))
        }
    }

    /// Waits for a task. Returns `None` once all tasks are finished or the round has ended.
    pub(crate) fn take_task(&self) -> Option<Task> {
        let mut queue = lock(&self.queue);
        let ticket = queue.requested;
        queue.requested += 1;
        self.needs_task
            .store(queue.added <= queue.requested, Relaxed);
        while queue.finished < queue.added && !self.has_ended() {
            if let Some(task) = queue.tasks.remove(&ticket) {
                return Some(task);
            }
            queue = self
                .queue_changed
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    /// Records that a thread has finished a task. The parts that it has handed over to other
    /// threads are tasks of their own, and may still be unfinished.
    pub(crate) fn finish_task(&self) {
        let mut queue = lock(&self.queue);
        queue.finished += 1;
        if queue.finished == queue.added {
            self.queue_changed.notify_all();
        }
    }

    /// Returns whether a thread that has work to spare should [add a task](Self::add_task).
    #[inline]
    pub(crate) fn needs_task(&self) -> bool {
        self.needs_task.load(Relaxed)
    }

    /// Adds a task to the queue. The caller must be in the middle of a task of its own, because the
    /// other threads exit as soon as all tasks are finished.
    pub(crate) fn add_task(&self, branch: Branch) {
        let mut queue = lock(&self.queue);
        let number = queue.added;
        queue.tasks.insert(number, Task::Branch(branch));
        queue.added += 1;
        self.needs_task
            .store(queue.added <= queue.requested, Relaxed);
        self.queue_changed.notify_all();
    }

    /// Returns whether every task has been explored.
    pub(crate) fn is_exhausted(&self) -> bool {
        let queue = lock(&self.queue);
        queue.finished == queue.added
    }

    /// Stops all threads. Only the first reason is kept.
    pub(crate) fn end(&self, ending: Ending) {
        let _queue = lock(&self.queue);
        self.ending.get_or_init(|| ending);
        self.queue_changed.notify_all();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ending.get().is_some()
    }

    /// Records a path on which a thread has learned something.
    pub(crate) fn publish(&self, member: usize, path: Path) {
        lock(&self.discoveries).push((member, path));
    }

    /// Returns the paths on which the threads other than `member` have learned something. The paths
    /// of one thread stay together, because they share long prefixes that then need to be replayed
    /// only once.
    pub(crate) fn discoveries_except(&self, member: Option<usize>) -> Vec<Path> {
        let mut all = lock(&self.discoveries);
        all.sort_by_key(|(by, _)| *by);
        let others = all.iter().filter(|(by, _)| Some(*by) != member);
        others.map(|(_, path)| Arc::clone(path)).collect()
    }

    /// Records that a thread has taken more transitions, and is now at `depth`.
    pub(crate) fn add_progress(&self, transitions: u64, depth: u32) {
        self.transitions.fetch_add(transitions, Relaxed);
        self.depth.store(depth, Relaxed);
    }

    /// Returns the progress of all threads together.
    pub(crate) fn progress(&self) -> Progress {
        Progress {
            states: self.visited.len(),
            transitions: self.transitions.load(Relaxed),
            depth: self.depth.load(Relaxed),
            executions: 0,
            memory_bytes: self.visited.bytes().max(self.memory_bytes.load(Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_the_published_paths_does_not_copy_their_steps() {
        let path = Path::from([Step {
            choice: Choice::Advance(1),
            merged: Vec::new(),
        }]);
        let steps = path.as_ptr();
        let round = Round::new(Vec::new());
        round.publish(round.next_member(), path);
        assert_eq!(round.discoveries_except(None)[0].as_ptr(), steps);
    }
}
