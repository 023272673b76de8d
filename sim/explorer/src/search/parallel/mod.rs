//! Runs one exhaustive search on several threads.
//!
//! A search starts on the calling thread. If it grows large, it pauses, and other threads explore
//! the state space from the beginning. Each has its own *replica* of the explorer. They share the
//! table of visited states, and hand each other parts of their stacks as paths to replay.
//!
//! The result of these threads is used only if they have explored everything and found no
//! violation. In every other case the paused search continues, so a violation, an error or the
//! state limit is reported exactly as on one thread.
//!
//! The reductions make assumptions that hold until a step disproves them. The threads therefore
//! work in *rounds*. Each thread publishes the paths on which it learns something. A round starts
//! with new replicas that replay all such paths in the same order, and so make the same
//! assumptions. It counts only if every replica's assumptions survive the paths of all the others.
//! `docs/internals/soundness.md` has the complete argument.

mod replica;
pub(crate) mod round;

use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Once};

use rowlock_engine::{interrupt, panics};
use rowlock_model::plan::PlanChoice;
use rowlock_model::verdict::Limits;

use self::replica::{Job, Report};
use self::round::{Ending, Path, Round};
use super::dfs::{Search, SearchResult, StopCondition};
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::progress::{OnProgress, Progress};
use crate::reduction::reduce::Reducer;
use crate::state::learned::Counters;
use crate::state::visited::lock;

/// Supplies the threads of a parallel search, which this crate may not start itself.
pub trait Spawner: Sync {
    /// Returns the number of states after which a search moves to other threads.
    fn threshold(&self) -> u64;

    /// Creates an explorer with the same server, processes, bounds and properties as the one that
    /// searches.
    fn replica(&self) -> Explorer;

    /// Calls `work` on any number of other threads, which may start at different times, and returns
    /// when all of these calls have. Meanwhile, calls `supervise` every few milliseconds.
    fn run(&self, work: &(dyn Fn() + Sync), supervise: &mut dyn FnMut());

    /// Receives the number of transitions that each thread took, or the reason why the threads did
    /// not complete a search.
    fn on_end(&self, transitions: Result<&[u64], &str>) {
        let _ = transitions;
    }
}

impl Explorer {
    /// Lets a large exhaustive search use the threads of `spawner`.
    #[doc(hidden)]
    #[must_use]
    pub fn spawner(mut self, spawner: Rc<dyn Spawner>) -> Explorer {
        self.spawner = Some(spawner);
        self
    }
}

/// The configuration with which an exploration starts other threads.
#[derive(Clone)]
pub(crate) struct Parallelism {
    spawner: Rc<dyn Spawner>,
    configuration: String,
}

impl Parallelism {
    /// Returns the configuration for a parallel search, or `None` if the explorer must stay on one
    /// thread. That is so if it has no spawner, or has an external program. Each thread would have
    /// to start such a program itself, and could get other random values from it.
    pub(crate) fn of(explorer: &Explorer) -> Option<Parallelism> {
        let spawner = explorer.spawner.clone()?;
        (!explorer.scope().has_programs).then(|| Parallelism {
            spawner,
            configuration: explorer.configuration(),
        })
    }
}

/// The result of trying to complete a search on several threads: how far they got, and how their
/// last round ended.
struct Attempt {
    progress: Progress,
    outcome: Result<Exhausted, Ending>,
}

/// What the threads of a parallel search report after they have explored the whole state space.
struct Exhausted {
    reports: Vec<Report>,
    /// The paths on which some thread learned a new fact about the program, in this round or in an
    /// earlier one. The calling thread replays them to learn the same facts.
    discoveries: Vec<Path>,
}

impl ActiveExploration {
    /// Runs a [`Search`], on several threads if they are available and it turns out to be large.
    pub(crate) fn search_with_threads(
        &mut self,
        limits: &Limits,
        until: StopCondition,
        reducer: Option<Reducer>,
        progress: &mut OnProgress<'_>,
    ) -> Result<SearchResult, ExploreError> {
        // The threads keep no state graph.
        let parallelism = self.parallelism.clone();
        let Some(parallelism) = parallelism.filter(|_| until != StopCondition::SmallViolation)
        else {
            return self.new_search(limits, until, reducer).run(progress);
        };
        let job = Job {
            spawner: &*parallelism.spawner,
            configuration: &parallelism.configuration,
            limits,
            until,
            reductions: self.reductions,
            injected_bug: self.injected_bug,
            plan_mode: self.plan_mode,
            plans: self.plans.clone(),
            tolerated: self.global.config.tolerated.clone(),
            preemptions: self.global.state.budget.preemptions,
            outcome_query: self
                .checks
                .outcome_query
                .map(|query| self.global.db.text(query)),
        };
        let mut attempt = None;
        let mut on_progress = |report: &Progress| {
            if attempt.is_none() && report.states >= job.spawner.threshold() {
                match &attempt.insert(job.run(progress)).outcome {
                    Ok(_) => return ControlFlow::Break(String::new()),
                    Err(Ending::Stopped(reason)) => return ControlFlow::Break(reason.clone()),
                    Err(_) => {}
                }
            }
            progress(report)
        };
        let start = match job.spawner.threshold() {
            0 => on_progress(&Progress::default()),
            _ => ControlFlow::Continue(()),
        };
        let mut found = match start {
            ControlFlow::Continue(()) => self
                .new_search(limits, until, reducer)
                .run(&mut on_progress)?,
            ControlFlow::Break(reason) => SearchResult {
                stopped: Some(reason),
                ..SearchResult::default()
            },
        };
        let Some(attempt) = attempt else {
            return Ok(found);
        };
        let has_finding = !found.violations.is_empty() && until == StopCondition::AnyViolation;
        let reason = match attempt.outcome {
            // A search on a single thread stops at the violation and never reaches the state that
            // panics, so the panic is not reported.
            Err(Ending::Panicked(panic)) if has_finding => panic,
            Err(Ending::Panicked(panic)) => return Err(ExploreError::Internal(panic)),
            Ok(exhausted) if !has_finding => {
                if let Some(merged) = self.merge(exhausted, &job) {
                    let states = attempt.progress.states;
                    return Ok(SearchResult { states, ..merged });
                }
                let reducer = self.reducer(self.reductions, self.injected_bug);
                found = self.new_search(limits, until, reducer).run(progress)?;
                "a discovery was not reproduced".to_owned()
            }
            Ok(_) => "a violation".to_owned(),
            Err(Ending::Violation(path)) => {
                // The state and depth limits must have the same effect as on one thread.
                let is_open = found.stopped.is_none() || interrupt::is_pending();
                let mut search = self.new_search(limits, until, None);
                if is_open
                    && !has_finding
                    && found.unsupported.is_none()
                    && interrupt::suspended(|| search.is_violated_by(&path))
                {
                    found.violations = vec![0];
                    found.violation_path = path;
                }
                "a violation".to_owned()
            }
            Err(Ending::Stopped(reason)) => {
                found.states = found.states.max(attempt.progress.states);
                found.transitions = found.transitions.max(attempt.progress.transitions);
                reason
            }
            Err(Ending::Failed(reason)) => reason,
            Err(Ending::Restart) => "a restart that changes nothing".to_owned(),
        };
        job.spawner.on_end(Err(&reason));
        Ok(found)
    }

    fn new_search<'a>(
        &'a mut self,
        limits: &'a Limits,
        until: StopCondition,
        reducer: Option<Reducer>,
    ) -> Search<'a> {
        Search::new(&mut self.global, &mut self.checks, limits, until, reducer)
    }

    /// Adds up the results of the threads. First, this explorer replays the paths on which they
    /// have learned something, because the coverage notes and the alternative query plans depend on
    /// those facts. Returns `None` if it then still lacks a plan or a behavior of a process that
    /// some thread has seen.
    fn merge(&mut self, exhausted: Exhausted, job: &Job<'_>) -> Option<SearchResult> {
        let mut search = self.new_search(job.limits, job.until, None);
        search.replay_discoveries(&exhausted.discoveries).ok()?;
        let plans = self.global.db.alternative_plans();
        let is_listed = |plan: &PlanChoice| {
            plans
                .iter()
                .any(|other| other.sql() == plan.sql() && other.name() == plan.name())
        };
        let is_known = |report: &Report| {
            let mut tries = report.histories.iter().zip(&self.global.tries);
            report.plans.iter().all(is_listed)
                && tries.all(|(histories, trie)| histories.is_subset(trie.digests.all()))
        };
        if interrupt::is_pending() || !exhausted.reports.iter().all(is_known) {
            return None;
        }
        let mut merged = SearchResult::default();
        let mut transitions = Vec::new();
        self.global.counters = Counters::default();
        for report in exhausted.reports {
            self.flags()
                .zip(report.flags)
                .for_each(|(flag, is_set)| *flag |= is_set);
            self.global.counters.statements += report.counters.statements;
            self.global.counters.waits += report.counters.waits;
            transitions.push(report.result.transitions);
            merged.transitions += report.result.transitions;
            merged.terminal_states += report.result.terminal_states;
            merged.ends += report.result.ends;
            if let Some(outcomes) = report.result.outcomes {
                let all = merged.outcomes.get_or_insert_default();
                all.terminal.extend(outcomes.terminal);
                all.exact.extend(outcomes.exact);
                all.violated.extend(outcomes.violated);
            }
        }
        job.spawner.on_end(Ok(&transitions));
        Some(merged)
    }
}

impl Job<'_> {
    /// Runs the search on several threads. Whenever a step disproves an assumption of the
    /// reductions, all threads start again in a new *round* with what they have learned. Returns
    /// the result of the first round that ends for another reason, or that restarts without having
    /// learned anything.
    fn run(&self, progress: &mut OnProgress<'_>) -> Attempt {
        let mut round = Arc::new(Round::new(Vec::new()));
        let scout = Once::new();
        self.run_threads(&round, progress, &|| {
            let mut is_first = false;
            scout.call_once(|| is_first = true);
            if is_first {
                self.scout(&round).and(Err(Ending::Restart))
            } else {
                Ok(())
            }
        });
        let mut reports = Vec::new();
        let mut previous = None;
        loop {
            let discoveries = [round.earlier.clone(), round.discoveries_except(None)].concat();
            let knowledge = round.knowledge.get().copied();
            let is_stuck = knowledge.is_some() && knowledge == previous;
            let outcome = match round.ending.get() {
                Some(Ending::Restart) if !is_stuck => None,
                Some(ending) => Some(Err(ending.clone())),
                None if round.is_exhausted() => Some(Ok(())),
                None => Some(Err(Ending::Failed("no thread has started".to_owned()))),
            };
            if let Some(outcome) = outcome {
                return Attempt {
                    progress: round.progress(),
                    outcome: outcome.map(|()| Exhausted {
                        reports,
                        discoveries,
                    }),
                };
            }
            round = Arc::new(Round::new(discoveries));
            previous = knowledge;
            let collected = Mutex::new(Vec::new());
            self.run_threads(&round, progress, &|| {
                let report = self.work(&round)?;
                lock(&collected).extend(report);
                Ok(())
            });
            reports = std::mem::take(&mut *lock(&collected));
        }
    }

    /// Calls `work` on the threads, and ends the round if it fails or the search must stop.
    fn run_threads(
        &self,
        round: &Round,
        progress: &mut OnProgress<'_>,
        work: &(dyn Fn() -> Result<(), Ending> + Sync),
    ) {
        let work = || match panics::catch(work) {
            Ok(Ok(())) => {}
            Ok(Err(ending)) => round.end(ending),
            Err(panic) => round.end(Ending::Panicked(panic.to_string())),
        };
        self.spawner.run(&work, &mut || {
            if interrupt::poll_now().is_err() {
                round.end(Ending::Stopped(interrupt::reason().unwrap_or_default()));
            } else if let ControlFlow::Break(reason) = progress(&round.progress()) {
                round.end(Ending::Stopped(reason));
            }
        });
    }
}
