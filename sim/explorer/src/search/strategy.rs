//! Scheduling strategies for the random mode.
//!
//! In long executions, choosing uniformly among the enabled steps rarely finds bugs that need few
//! context switches. The other strategies distribute executions differently over the possible
//! orders. The best one depends on the bug, so it is worth trying several.

use rand_core::Rng;
use rowlock_model::schedule::{Choice, RequestId};
use rustc_hash::FxHashMap;

use super::random::random_below;
use crate::reduction::footprints::{FootprintId, FootprintInterner};
use crate::state::choices::RequestSite;
use crate::state::global::GlobalState;
use crate::state::graph::PackedChoice;
use crate::state::trie::Action;

/// The scheduler for random executions. All strategies place faults and clock advances in the same
/// way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Strategy {
    /// All enabled steps are equally likely.
    #[default]
    Uniform,
    /// Probabilistic concurrency testing. Processes get random priorities, the enabled process with
    /// the highest priority runs, and at `depth - 1` random points the process about to run drops
    /// below all others. Finds a bug that needs `depth` ordering constraints with a known minimum
    /// probability (Burckhardt et al., ASPLOS 2010).
    Pct {
        /// The bug depth: the number of steps whose order causes the bug.
        depth: u32,
    },
    /// Partial order sampling. Each newly enabled step draws a priority, the step with the highest
    /// priority runs, and the steps that depend on it draw again (Yuan et al., CAV 2018).
    Pos,
    /// Uniform random walk. Each process is weighted by its remaining steps, estimated from earlier
    /// executions, so that all interleavings are about equally likely (Zhao et al., ASPLOS 2025).
    Urw,
}

/// The state of a scheduling strategy.
#[derive(Debug)]
pub(crate) struct Scheduler {
    strategy: Strategy,
    /// The PCT priority of each process.
    priorities: Vec<u64>,
    /// The remaining PCT priority change points.
    change_points: Vec<u64>,
    /// The POS priorities of the enabled steps.
    step_priorities: FxHashMap<PackedChoice, u64>,
    footprints: FootprintInterner,
    /// The last footprint of each step, used to predict its next one.
    last_footprints: FxHashMap<RequestSite, FootprintId>,
    /// The number of steps of each process in this execution.
    steps_taken: Vec<u64>,
    /// The maximum number of steps of each process over earlier executions.
    max_steps: Vec<u64>,
    steps: u64,
}

/// If the process of `choice` is choosing among several options nondeterministically, returns one
/// of those options at random. Otherwise returns `choice`. Priorities rank only processes, so they
/// would always select the first option.
fn draw_option(rng: &mut impl Rng, global: &GlobalState, choice: Choice) -> Choice {
    let Choice::Step(process, _) = choice else {
        return choice;
    };
    match &global.node(usize::from(process.0)).pending[..] {
        options @ [_, _, ..] if options.iter().all(|o| matches!(o.action, Action::Local(_))) => {
            let option = &options[random_below(rng, options.len())];
            Choice::Step(process, RequestId(option.id))
        }
        _ => choice,
    }
}

impl Scheduler {
    pub(crate) fn new(strategy: Strategy, processes: usize) -> Scheduler {
        Scheduler {
            strategy,
            priorities: vec![0; processes],
            change_points: Vec::new(),
            step_priorities: FxHashMap::default(),
            footprints: FootprintInterner::new(),
            last_footprints: FxHashMap::default(),
            steps_taken: vec![0; processes],
            max_steps: vec![1; processes],
            steps: 0,
        }
    }

    /// Returns whether the strategy needs footprints.
    pub(crate) fn needs_footprints(&self) -> bool {
        self.strategy == Strategy::Pos
    }

    /// Prepares for an execution of about `length` steps.
    pub(crate) fn begin(&mut self, rng: &mut impl Rng, length: u64) {
        for (max, taken) in self.max_steps.iter_mut().zip(&mut self.steps_taken) {
            *max = (*max).max(*taken);
            *taken = 0;
        }
        self.steps = 0;
        self.step_priorities.clear();
        self.change_points.clear();
        if let Strategy::Pct { depth } = self.strategy {
            // Priorities below 2^32 are reserved for demoted processes.
            for priority in &mut self.priorities {
                *priority = 1 << 32 | u64::from(rng.next_u32());
            }
            let points = depth.saturating_sub(1);
            self.change_points
                .extend((0..points).map(|_| random_below(rng, length.max(1) as usize) as u64));
            self.change_points.sort_unstable();
        }
    }

    /// Picks one of the choices that make progress.
    pub(crate) fn choose(
        &mut self,
        rng: &mut impl Rng,
        global: &GlobalState,
        enabled: &[Choice],
    ) -> Choice {
        let process = |choice: Choice| global.process_of(choice).unwrap_or(0);
        let chosen = match self.strategy {
            Strategy::Uniform => enabled[random_below(rng, enabled.len())],
            Strategy::Pct { .. } => {
                let mut best = self.highest(enabled, process);
                while self
                    .change_points
                    .first()
                    .is_some_and(|at| *at <= self.steps)
                {
                    let remaining = self.change_points.len() as u64;
                    self.change_points.remove(0);
                    self.priorities[process(best)] = remaining;
                    best = self.highest(enabled, process);
                }
                draw_option(rng, global, best)
            }
            Strategy::Pos => {
                for choice in enabled {
                    let priority = || rng.next_u64();
                    self.step_priorities
                        .entry((*choice).into())
                        .or_insert_with(priority);
                }
                let priority =
                    |choice: &&Choice| self.step_priorities[&PackedChoice::from(**choice)];
                *enabled
                    .iter()
                    .max_by_key(priority)
                    .expect("at least one choice should be enabled")
            }
            Strategy::Urw => {
                let remaining = |choice: &Choice| {
                    let process = process(*choice);
                    self.max_steps[process]
                        .saturating_sub(self.steps_taken[process])
                        .max(1)
                };
                let sum: u64 = enabled.iter().map(remaining).sum();
                let mut at = random_below(rng, sum as usize) as u64;
                let mut found = enabled[0];
                for choice in enabled {
                    found = *choice;
                    match at.checked_sub(remaining(choice)) {
                        Some(rest) => at = rest,
                        None => break,
                    }
                }
                found
            }
        };
        self.steps += 1;
        self.steps_taken[process(chosen)] += 1;
        chosen
    }

    fn highest(&self, enabled: &[Choice], process: impl Fn(Choice) -> usize) -> Choice {
        let mut best = enabled[0];
        for choice in &enabled[1..] {
            if self.priorities[process(*choice)] > self.priorities[process(best)] {
                best = *choice;
            }
        }
        best
    }

    /// Records a step that was taken, and discards the priorities of the steps that depend on it.
    pub(crate) fn record_step(
        &mut self,
        global: &mut GlobalState,
        choice: Choice,
        site: Option<RequestSite>,
    ) {
        let footprint = self.footprints.intern(&global.take_footprint());
        if let Some(site) = site {
            self.last_footprints.insert(site, footprint);
        }
        self.step_priorities.remove(&choice.into());
        let last_footprints = &self.last_footprints;
        let footprints = &mut self.footprints;
        self.step_priorities.retain(|other, _| {
            // A step that was never seen, or is not a statement, may access anything.
            let site = global.request_site((*other).into());
            let guess = site.and_then(|site| last_footprints.get(&site));
            guess.is_some_and(|guess| !footprints.conflict(*guess, footprint))
        });
    }
}

/// Visit counts of states, from which the coverage of the random executions is estimated.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Coverage {
    /// The number of states visited exactly once.
    pub(crate) once: u64,
    /// The number of states visited exactly twice.
    pub(crate) twice: u64,
    /// The number of distinct states.
    pub(crate) distinct: u64,
    /// The total number of visits.
    pub(crate) visits: u64,
    /// Whether the state limit was reached, in which case rare states are missing from the counts.
    pub(crate) limit_reached: bool,
}

impl Coverage {
    /// Returns the Good-Turing estimate of the probability that the next state is new.
    pub(crate) fn unseen_mass(&self) -> f64 {
        match self.visits {
            0 => 1.0,
            visits => self.once as f64 / visits as f64,
        }
    }

    /// Returns the Chao1 lower bound on the number of states.
    pub(crate) fn chao1(&self) -> f64 {
        let once = self.once as f64;
        self.distinct as f64 + once * (once - 1.0).max(0.0) / (2.0 * (self.twice as f64 + 1.0))
    }
}

impl std::fmt::Display for Coverage {
    /// Always shows both estimates. The unseen mass can be small although most states are unseen,
    /// if those states are rare, like the ones after a late fault.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let distinct = self.distinct;
        let at_least = self.chao1();
        if self.limit_reached {
            return write!(
                f,
                "{distinct} distinct states (state limit reached; no coverage estimate)"
            );
        }
        write!(
            f,
            "visited {distinct} distinct states of at least {at_least:.0} (Chao1 estimate), "
        )?;
        match self.once {
            0 => write!(
                f,
                "each more than once, so new ones are unlikely (Good-Turing estimate)"
            )?,
            _ => {
                let new = self.unseen_mass();
                write!(
                    f,
                    "and a further step would reach a new one with probability {new:.1e} \
                     (Good-Turing estimate)"
                )?;
            }
        }
        write!(f, "; there may be many more rare states")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the estimates against an example computed by hand.
    #[test]
    fn coverage_estimates() {
        let coverage = Coverage {
            once: 10,
            twice: 4,
            distinct: 30,
            visits: 100,
            limit_reached: false,
        };
        assert!((coverage.unseen_mass() - 0.1).abs() < 1e-12);
        assert!((coverage.chao1() - 39.0).abs() < 1e-12);
        assert!((Coverage::default().unseen_mass() - 1.0).abs() < 1e-12);
        let all = Coverage {
            once: 0,
            ..coverage
        };
        assert_eq!(
            all.to_string(),
            "visited 30 distinct states of at least 30 (Chao1 estimate), each more than once, so \
             new ones are unlikely (Good-Turing estimate); there may be many more rare states"
        );
    }
}
