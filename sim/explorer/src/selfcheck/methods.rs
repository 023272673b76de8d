//! The [`Explorer`] methods that run the self-checks.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use rowlock_engine::database::Abstraction;
use rowlock_model::verdict::{Exploration, Limits, Verdict};
use rustc_hash::{FxHashMap, FxHashSet};

use super::dpor::{self, DporSearch};
use super::enumeration::{Enumeration, OutcomeHasher};
use super::fingerprint::{FalseMerge, FingerprintChecker};
use super::independence::{Dependence, IndependenceChecker};
use super::order::Walk;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::progress::OnProgress;
use crate::reduction::reduce::{InjectedBug, Reductions};
use crate::search::dfs::StopCondition;
use crate::search::outcomes::OutcomeSet;
use crate::state::global::PathAbort;
use crate::state::stops::Ticks;

impl Explorer {
    /// Injects a bug into the reductions, for tests that must then fail.
    #[must_use]
    pub fn injected_bug(mut self, injected_bug: InjectedBug) -> Explorer {
        self.injected_bug = injected_bug;
        self
    }

    /// Tries the choices of each state in an order derived from the state and `salt`, to test the
    /// reductions. Without reductions, the result does not depend on the order.
    #[doc(hidden)]
    #[must_use]
    pub fn shuffled(mut self, salt: u64) -> Explorer {
        self.shuffled = Some(salt);
        self
    }

    /// Makes the search execute memoized steps anyway, and panic if one differs from its memoized
    /// result.
    #[must_use]
    pub fn verify_memoization(mut self) -> Explorer {
        self.verifies_memoization = true;
        self
    }

    /// Collects all outcomes of the interleavings, including violations. Used to compare
    /// reductions.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn outcomes(mut self) -> Result<OutcomeSet, ExploreError> {
        // Whole final states are compared, so every column counts as read.
        self.reductions = self.reductions.without_abstraction();
        self.collect_outcomes(None, None)
    }

    /// Like [`outcomes`](Self::outcomes), but identifies a terminal state by the result of `query`,
    /// so that reductions may omit everything else.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn outcomes_of(self, query: &str) -> Result<OutcomeSet, ExploreError> {
        self.collect_outcomes(Some(query), None)
    }

    /// Like [`outcomes_of`](Self::outcomes_of), but without reductions, and with a clock that
    /// advances in fixed intervals instead of to deadlines. Each advance is any multiple of
    /// `tick_micros`, up to a total of `count` intervals. Tests compare the two in order to check
    /// the choice of deadlines.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn outcomes_at_every_tick(
        mut self,
        query: &str,
        tick_micros: i64,
        count: i64,
    ) -> Result<OutcomeSet, ExploreError> {
        self.reductions = Reductions::NONE;
        self.collect_outcomes(Some(query), Some((tick_micros, count)))
    }

    /// Like [`start`](Self::start), for callers that cannot return a verdict. An early verdict
    /// becomes an error, so that exploring nothing cannot be mistaken for finding nothing.
    fn start_without_verdict(self) -> Result<ActiveExploration, ExploreError> {
        let mut run = self.start()?.map_err(|over| match over.verdict {
            Verdict::Unsupported(unsupported) => ExploreError::Unsupported(*unsupported),
            other => ExploreError::Start(other.to_string()),
        })?;
        run.global.set_preemptions(run.bounds.preemptions);
        Ok(run)
    }

    fn collect_outcomes(
        self,
        query: Option<&str>,
        ticks: Option<(i64, i64)>,
    ) -> Result<OutcomeSet, ExploreError> {
        let limits = self.limits.clone();
        let reductions = self.reductions;
        let injected_bug = self.injected_bug;
        let shuffled = self.shuffled;
        let mut run = self.memoized().start_without_verdict()?;
        run.track_outcomes(query);
        run.global.config.ticks = ticks.map(|(length_micros, count)| Ticks {
            length_micros,
            // Add half an interval, because statements also advance the clock by a few
            // microseconds.
            end_micros: run.global.db.now_micros() + count * length_micros + length_micros / 2,
        });
        let mut reducer = run.reducer(reductions, injected_bug);
        if let Some(reducer) = &mut reducer {
            reducer.shuffle_seed = shuffled;
        }
        let until = StopCondition::Exhausted;
        let progress = &mut |_: &_| ControlFlow::Continue(());
        let found = run.search_with_threads(&limits, until, reducer, progress)?;
        if let Some(unsupported) = found.unsupported {
            return Err(ExploreError::Unsupported(unsupported));
        }
        let mut outcomes = found.outcomes.unwrap_or_default();
        outcomes.states = found.states;
        outcomes.transitions = found.transitions;
        outcomes.violated.extend(
            found
                .stopped
                .map(|limit| (format!("limit: {limit}"), Vec::new())),
        );
        Ok(outcomes)
    }

    /// Collects all outcomes by running every interleaving from start to finish. Returns `None` if
    /// that takes more than `transitions_max` steps, which happens for all but tiny programs.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn enumerate(self, transitions_max: u64) -> Result<Option<OutcomeSet>, ExploreError> {
        let mut run = self.start_without_verdict()?;
        run.global.db.set_row_order(Abstraction::ExactTracked);
        run.global
            .db
            .set_clock_abstraction(Abstraction::ExactTracked);
        let enumeration = Enumeration {
            global: &mut run.global,
            checks: &mut run.checks,
            transitions_max,
            outcomes: OutcomeSet::default(),
            hasher: OutcomeHasher::default(),
            path: Vec::new(),
        };
        enumeration.run()
    }

    /// Like [`run_with`](Self::run_with), but uses stateless DPOR: one execution per ordering of
    /// the dependent steps, storing only the current execution. It cross-checks the stateful search
    /// on small programs. The state limit applies to the number of executions.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn run_dpor(self, progress: &mut OnProgress<'_>) -> Result<Exploration, ExploreError> {
        self.run_limited(|run, limits| {
            run.in_passes_and_plans(limits, progress, |run, progress| {
                run.dpor_pass(limits, progress)
            })
        })
    }

    /// Collects all outcomes using source-DPOR with sleep sets, which runs one execution per
    /// ordering of the dependent steps. The state count of the result is the number of executions.
    /// Returns `None` if the search takes more than `transitions_max` steps.
    ///
    /// The search is stateless and so cross-checks the stateful one. It finds terminal states and
    /// violations of properties of committed states and of whole executions, with a schedule for
    /// each.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn dpor_outcomes(self, transitions_max: u64) -> Result<Option<OutcomeSet>, ExploreError> {
        let test_options = dpor::TestOptions {
            injected_bug: self.injected_bug,
            shuffled: self.shuffled,
        };
        let mut run = self.start_without_verdict()?;
        run.global.db.set_row_order(Abstraction::ExactTracked);
        run.global
            .db
            .set_clock_abstraction(Abstraction::ExactTracked);
        let until = dpor::StopConditions {
            transitions: transitions_max,
            runs: u64::MAX,
            memory_bytes: u64::MAX,
            depth: u32::MAX,
            violation: false,
        };
        let dpor_search = DporSearch::new(&mut run.global, &mut run.checks, until, test_options);
        let runs = dpor_search.run(&mut |_| ControlFlow::Continue(()))?;
        if let Some(unsupported) = runs.unsupported {
            return Err(ExploreError::Unsupported(unsupported));
        }
        Ok(runs.stopped.is_none().then_some(runs.outcomes))
    }

    /// Searches the first `states_max` states for two steps that are dependent although their
    /// footprints do not conflict. Every reduction assumes that there are none.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn undeclared_dependence(
        self,
        states_max: usize,
    ) -> Result<Option<Dependence>, ExploreError> {
        self.dependence(states_max, true)
    }

    /// A weaker form of [`undeclared_dependence`](Self::undeclared_dependence), for simulators in
    /// which two orders of independent steps can leave states that differ in irrelevant details. It
    /// does not compare states. It searches only for two steps whose footprints do not conflict,
    /// although one disables the other, or a step that the other enables.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn undeclared_exclusion(
        self,
        states_max: usize,
    ) -> Result<Option<Dependence>, ExploreError> {
        self.dependence(states_max, false)
    }

    fn dependence(
        self,
        states_max: usize,
        compares_states: bool,
    ) -> Result<Option<Dependence>, ExploreError> {
        let mut run = self.start_without_verdict()?;
        run.global.db.set_row_order(Abstraction::ExactTracked);
        let checker = IndependenceChecker {
            global: &mut run.global,
            states_max,
            compares_states,
            visited: FxHashSet::default(),
        };
        checker.run().or_else(ignore_unsupported)
    }

    /// Visits all states in the order that [`shuffled`](Self::shuffled) selects, and returns their
    /// fingerprints and the hashes of their steps' footprints. A test compares the results for
    /// different orders, which must be equal. Returns `None` if there are more than `states_max`
    /// states.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn fingerprints(self, states_max: usize) -> Result<Option<BTreeSet<u128>>, ExploreError> {
        let shuffled = self.shuffled;
        let mut run = self.start_without_verdict()?;
        let mut reducer = run.reducer(run.reductions, InjectedBug::Nothing);
        run.global.config.tracks_footprints = true;
        let mut digests = None;
        // Only the result of the third walk is returned. The first two fill the interning tables in
        // the shuffled order, and discover what the processes observe, which changes fingerprints.
        for salt in [shuffled, shuffled, None] {
            let mut walk = Walk {
                global: &mut run.global,
                reducer: reducer.as_mut(),
                salt,
                states_max,
                visited: FxHashSet::default(),
                digests: BTreeSet::new(),
            };
            if walk.visit().is_none() {
                return Ok(None);
            }
            digests = Some(walk.digests);
        }
        Ok(digests)
    }

    /// Searches the first `states_max` states for two that have the same fingerprint but different
    /// successors, which would make a search miss behavior. Intended for engine tests.
    ///
    /// # Errors
    /// Fails if the exploration cannot run. See [`ExploreError`].
    pub fn find_false_merge(self, states_max: usize) -> Result<Option<FalseMerge>, ExploreError> {
        let injected_bug = self.injected_bug;
        let mut run = self.start_without_verdict()?;
        run.global.db.set_row_order(Abstraction::ExactTracked);
        run.global
            .db
            .set_clock_abstraction(injected_bug.clock_abstraction());
        let checker = FingerprintChecker {
            global: &mut run.global,
            states_max,
            visited: FxHashMap::default(),
            path: Vec::new(),
        };
        checker.run().or_else(ignore_unsupported)
    }
}

impl ActiveExploration {
    fn dpor_pass(
        &mut self,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
    ) -> Result<Exploration, ExploreError> {
        let order = self.global.db.row_order();
        if self.reductions.row_order {
            self.global.db.set_row_order(Abstraction::ExactTracked);
        }
        let until = dpor::StopConditions {
            transitions: u64::MAX,
            runs: limits.states,
            memory_bytes: limits.memory_bytes,
            depth: limits.depth,
            violation: true,
        };
        let test_options = dpor::TestOptions::default();
        let dpor_search = DporSearch::new(&mut self.global, &mut self.checks, until, test_options);
        let runs = dpor_search.run(progress)?;
        self.global.db.set_row_order(order);
        let mut counts = self.counts();
        counts.transitions = runs.outcomes.transitions;
        counts.executions = runs.outcomes.states;
        counts.terminal_states = runs.outcomes.exact.len() as u64;
        let verdict = if let Some(path) = runs.violation {
            self.shrunk_verdict(path)?
        } else if let Some(unsupported) = runs.unsupported {
            Verdict::Unsupported(Box::new(unsupported))
        } else if let Some(limit) = runs.stopped {
            Verdict::stopped(limit)
        } else if let Some(verdict) = self.check_liveness(limits, progress)? {
            verdict
        } else {
            match self.vacuity_reason(runs.ends) {
                Some(reason) => Verdict::Vacuous(reason),
                None => Verdict::Holds,
            }
        };
        Ok(self.exploration(verdict, counts))
    }
}

/// Converts the abort of a self-check into its result. An unsupported feature gives `Ok(None)`, as
/// if the check had found nothing, because no search would continue past that feature either.
fn ignore_unsupported<T>(abort: PathAbort) -> Result<Option<T>, ExploreError> {
    match abort {
        PathAbort::Error(error) => Err(error),
        PathAbort::Unsupported(_) => Ok(None),
        PathAbort::Violation { .. } => unreachable!("a violating step ends its path"),
    }
}
