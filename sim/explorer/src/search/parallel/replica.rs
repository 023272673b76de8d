//! Sets up a thread of a parallel search, with its own copy of the explorer.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rowlock_engine::interrupt::{self, Watcher};
use rowlock_engine::{discovery, limits};
use rowlock_model::finding::Finding;
use rowlock_model::plan::{PlanChoice, PlanMode};
use rowlock_model::verdict::Limits;
use rustc_hash::FxHashSet;

use super::Spawner;
use super::round::{Ending, Round};
use crate::explorer::ActiveExploration;
use crate::reduction::reduce::{InjectedBug, Reductions};
use crate::search::dfs::{Search, SearchResult, StopCondition};
use crate::state::learned::Counters;

/// The number of states that one thread explores alone before all threads start. Most wrong
/// assumptions of the reductions are disproved this early, and each would otherwise force all
/// threads to restart.
const SCOUTED_STATES: u64 = 1_000;

/// The description of one search, from which each thread builds its own copy of the explorer.
pub(super) struct Job<'a> {
    pub(super) spawner: &'a dyn Spawner,
    /// A description of the original explorer's scope, setup, processes and checks, with which each
    /// thread verifies that its own copy is equivalent. See
    /// [`Explorer::configuration`](crate::Explorer::configuration).
    pub(super) configuration: &'a str,
    pub(super) limits: &'a Limits,
    pub(super) until: StopCondition,
    pub(super) reductions: Reductions,
    pub(super) injected_bug: InjectedBug,
    pub(super) plan_mode: Option<PlanMode>,
    pub(super) plans: Vec<PlanChoice>,
    pub(super) tolerated: Vec<Finding>,
    pub(super) preemptions: u32,
    pub(super) outcome_query: Option<Arc<str>>,
}

/// What one thread of a parallel search reports after the threads have explored the whole state
/// space.
pub(super) struct Report {
    pub(super) result: SearchResult,
    pub(super) counters: Counters,
    /// Whether certain things have happened in any run on this thread, such as a conflict between
    /// processes, in the order of [`ActiveExploration::flags`].
    pub(super) flags: Vec<bool>,
    /// For each process specification, the digests of the nodes of its trie. They identify the
    /// sequences of replies for which this thread has recorded the behavior of the process.
    pub(super) histories: Vec<FxHashSet<u128>>,
    pub(super) plans: Vec<PlanChoice>,
}

impl Job<'_> {
    /// Explores the first few states on this thread alone, and publishes the paths on which it
    /// learns something. The other threads then start with that knowledge, and need fewer restarts.
    pub(super) fn scout(&self, round: &Arc<Round>) -> Result<(), Ending> {
        let _watchers = self.watch(round);
        let mut run = self.replica()?;
        let limits = Limits {
            states: SCOUTED_STATES.min(self.spawner.threshold()),
            ..self.limits.clone()
        };
        let reducer = run.reducer(self.reductions, self.injected_bug);
        let global = &mut run.global;
        let checks = &mut run.checks;
        Search::new(global, checks, &limits, self.until, reducer).scout(round);
        Ok(())
    }

    /// Builds this thread's copy of the explorer, and explores tasks of the parallel search until
    /// none is left. Returns what the thread has found, or `None` if it has explored nothing.
    pub(super) fn work(&self, round: &Arc<Round>) -> Result<Option<Report>, Ending> {
        let _watchers = self.watch(round);
        let discoveries = discovery::count();
        let mut run = self.replica()?;
        let reducer = run.reducer(self.reductions, self.injected_bug);
        let global = &mut run.global;
        let checks = &mut run.checks;
        let search = Search::new(global, checks, self.limits, self.until, reducer);
        let Some(result) = search.work(round, discoveries)? else {
            return Ok(None);
        };
        // Replaying ignores the errors of some steps, so an interrupt may have gone unnoticed.
        if let Some(limit) = interrupt::reason() {
            return Err(Ending::Failed(limit));
        }
        if run.has_order_dependent_fingerprints() {
            return Err(Ending::Failed("two values have one digest".to_owned()));
        }
        let tries = run.global.tries.iter();
        Ok(Some(Report {
            result,
            counters: run.global.counters,
            histories: tries.map(|trie| trie.digests.all().clone()).collect(),
            plans: run.global.db.alternative_plans(),
            flags: run.flags().map(|flag| *flag).collect(),
        }))
    }

    /// Arranges for this thread to be interrupted when another thread ends the round, or when the
    /// memory limit is exceeded. This lasts until the returned guards are dropped. The time limit
    /// is not checked here, but by the thread that waits for the round.
    fn watch(&self, round: &Arc<Round>) -> impl Sized + use<> {
        let memory = limits::enforce(&Limits {
            time_ms: 0,
            ..self.limits.clone()
        });
        let end = interrupt::watch(Rc::new(RoundWatcher {
            round: Arc::clone(round),
            limit_bytes: self.limits.memory_bytes,
            own_bytes: Cell::new(0),
        }));
        (end, memory)
    }

    /// Creates a copy of the exploration, in its initial state.
    fn replica(&self) -> Result<ActiveExploration, Ending> {
        let mut explorer = self.spawner.replica();
        if explorer.configuration() != self.configuration {
            return Err(Ending::Failed("the explorers differ".to_owned()));
        }
        explorer.reductions = self.reductions;
        explorer.injected_bug = self.injected_bug;
        explorer.plan_mode = self.plan_mode;
        explorer.tolerated.clone_from(&self.tolerated);
        let Ok(Ok(mut run)) = explorer.memoized().start() else {
            return Err(Ending::Failed("an explorer did not start".to_owned()));
        };
        if let Some(race) = &mut run.global.race {
            race.serial_results.omits_jumps = true;
        }
        if !self.plans.is_empty() {
            run.global.use_plans(&self.plans);
        }
        run.global.set_preemptions(self.preemptions);
        if self.until == StopCondition::Exhausted {
            run.track_outcomes(self.outcome_query.as_deref());
        }
        Ok(run)
    }
}

impl ActiveExploration {
    /// Returns, in a fixed order, the flags that record whether certain things have happened in any
    /// run, such as a conflict between processes or a property's query returning a row.
    pub(super) fn flags(&mut self) -> impl Iterator<Item = &mut bool> {
        let global = &mut self.global;
        let checks = &mut self.checks;
        global
            .findings
            .flags()
            .chain([&mut checks.left_to_server_timer])
            .chain(&mut checks.occurred)
            .chain(&mut checks.left_asleep)
    }

    /// Returns whether two different values had the same digest, and were therefore numbered in the
    /// order in which this thread first saw them. Other threads may see them in another order, so
    /// the fingerprints of states cannot be shared with them.
    fn has_order_dependent_fingerprints(&self) -> bool {
        let global = &self.global;
        global.tries.iter().any(|trie| trie.digests.has_collision)
            || global.monitors.iter().any(|m| m.digests().has_collision)
            || global
                .state
                .serial
                .as_ref()
                .is_some_and(|logs| logs.is_order_dependent())
            || global
                .state
                .history
                .as_ref()
                .is_some_and(|history| history.is_order_dependent())
    }
}

/// Stops a thread when its round has ended, or when all threads together exceed the memory limit.
struct RoundWatcher {
    round: Arc<Round>,
    limit_bytes: u64,
    /// This thread's part of [`Round::memory_bytes`].
    own_bytes: Cell<u64>,
}

impl Watcher for RoundWatcher {
    fn poll(&self, additional_bytes: usize) -> Option<String> {
        if self.round.has_ended() {
            return Some("the end of the round".to_owned());
        }
        let total = &self.round.memory_bytes;
        let own = limits::used_bytes();
        let change = own.wrapping_sub(self.own_bytes.replace(own));
        if change != 0 {
            total.fetch_add(change, Relaxed);
        }
        let needed = total.load(Relaxed).saturating_add(additional_bytes as u64);
        (needed > self.limit_bytes).then(|| format!("memory limit of {} bytes", self.limit_bytes))
    }
}
