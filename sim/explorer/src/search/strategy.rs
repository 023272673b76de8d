//! Who goes on in a random execution.
//!
//! Drawing uniformly among all that is possible finds what needs few switches only by luck once runs
//! are long. The other strategies spread executions over orders differently; which of them finds an
//! error first depends on the error, so a run may try several.

use rand_core::Rng;
use rowlock_model::schedule::{Choice, ProcessId};
use rustc_hash::FxHashMap;

use super::random::random_below;
use crate::reduction::footprints::{FootprintId, FootprintInterner};
use crate::state::global::GlobalState;
use crate::state::graph::PackedChoice;
use crate::state::trie::NodeId;

/// How random executions choose who goes on. Faults and moves of the clock are placed the same way
/// by all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Strategy {
    /// Each possible step is as likely as any other.
    #[default]
    Uniform,
    /// Probabilistic concurrency testing: processes have random priorities, the highest one that can
    /// goes on, and at `depth - 1` random points the one that is about to go on falls behind all
    /// others. Finds an error that takes `depth` ordered steps with a known least probability
    /// (Burckhardt et al., ASPLOS 2010).
    Pct {
        /// The number of steps whose order makes the error.
        depth: u32,
    },
    /// Partial order sampling: each step that becomes possible draws a priority, the highest one is
    /// taken, and steps that depend on it draw again (Yuan et al., CAV 2018).
    Pos,
    /// Uniform random walk: a process is as likely as it has steps left, judging by earlier
    /// executions, so that each interleaving is about as likely as any other (Zhao et al., ASPLOS
    /// 2025).
    Urw,
}

/// A strategy at work.
#[derive(Debug)]
pub(crate) struct Scheduler {
    strategy: Strategy,
    /// Priorities of processes, and what is left of the points at which one falls behind.
    priorities: Vec<u64>,
    change_points: Vec<u64>,
    /// Priorities of possible steps.
    step_priorities: FxHashMap<PackedChoice, u64>,
    footprints: FootprintInterner,
    /// What steps touched when they were last taken: a guess of what they will touch.
    last_footprints: FxHashMap<RequestSite, FootprintId>,
    /// Steps of each process in this execution, and the most in an earlier one.
    steps_taken: Vec<u64>,
    max_steps: Vec<u64>,
    steps: u64,
}

/// A request of a program, wherever it is made.
type RequestSite = (usize, NodeId, u32);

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

    /// Whether it wants to know what steps touch.
    pub(crate) fn needs_footprints(&self) -> bool {
        self.strategy == Strategy::Pos
    }

    /// Before an execution that will take about `length` steps.
    pub(crate) fn begin(&mut self, rng: &mut impl Rng, length: u64) {
        for (most, done) in self.max_steps.iter_mut().zip(&mut self.steps_taken) {
            *most = (*most).max(*done);
            *done = 0;
        }
        self.steps = 0;
        self.step_priorities.clear();
        self.change_points.clear();
        if let Strategy::Pct { depth } = self.strategy {
            // Priorities below the first 2^32 are for those that fall behind.
            for priority in &mut self.priorities {
                *priority = 1 << 32 | u64::from(rng.next_u32());
            }
            let points = depth.saturating_sub(1);
            self.change_points
                .extend((0..points).map(|_| random_below(rng, length.max(1) as usize) as u64));
            self.change_points.sort_unstable();
        }
    }

    /// One of the choices that carry work forward.
    pub(crate) fn choose(
        &mut self,
        rng: &mut impl Rng,
        global: &GlobalState,
        work: &[Choice],
    ) -> Choice {
        let process = |choice: Choice| global.process_of(choice).unwrap_or(0);
        let chosen = match self.strategy {
            Strategy::Uniform => work[random_below(rng, work.len())],
            Strategy::Pct { .. } => {
                let mut best = self.highest(work, process);
                while self
                    .change_points
                    .first()
                    .is_some_and(|at| *at <= self.steps)
                {
                    let remaining = self.change_points.len() as u64;
                    self.change_points.remove(0);
                    self.priorities[process(best)] = remaining;
                    best = self.highest(work, process);
                }
                best
            }
            Strategy::Pos => {
                for choice in work {
                    let priority = || rng.next_u64();
                    self.step_priorities
                        .entry((*choice).into())
                        .or_insert_with(priority);
                }
                let priority =
                    |choice: &&Choice| self.step_priorities[&PackedChoice::from(**choice)];
                *work.iter().max_by_key(priority).expect("there is work")
            }
            Strategy::Urw => {
                let remaining = |choice: &Choice| {
                    let process = process(*choice);
                    self.max_steps[process]
                        .saturating_sub(self.steps_taken[process])
                        .max(1)
                };
                let sum: u64 = work.iter().map(remaining).sum();
                let mut at = random_below(rng, sum as usize) as u64;
                let mut found = work[0];
                for choice in work {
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

    fn highest(&self, work: &[Choice], process: impl Fn(Choice) -> usize) -> Choice {
        let mut best = work[0];
        for choice in &work[1..] {
            if self.priorities[process(*choice)] > self.priorities[process(best)] {
                best = *choice;
            }
        }
        best
    }

    /// Which request a choice is about.
    pub(crate) fn request_site(global: &GlobalState, choice: Choice) -> Option<RequestSite> {
        let Choice::Step(ProcessId(process), request) = choice else {
            return None;
        };
        let process = usize::from(process);
        let node = global.processes[process].node;
        Some((global.actors[process].trie, node, request.0))
    }

    /// After the step at `place`: steps that depend on it draw again.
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
        let (last_footprints, footprints) = (&self.last_footprints, &mut self.footprints);
        self.step_priorities.retain(|other, _| {
            // What was never seen, and what is no statement, may touch anything.
            let site = Scheduler::request_site(global, (*other).into());
            let guess = site.and_then(|site| last_footprints.get(&site));
            guess.is_some_and(|guess| !footprints.conflict(*guess, footprint))
        });
    }
}

/// How often each state was met: from that, what share of a further execution would be new.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Coverage {
    /// States met once, and twice.
    pub(crate) once: u64,
    pub(crate) twice: u64,
    /// Distinct states, and how many were met in all.
    pub(crate) distinct: u64,
    pub(crate) visits: u64,
    /// There was no room for more states, so those that are rare are missing from the counts.
    pub(crate) is_full: bool,
}

impl Coverage {
    /// The probability that the next state is a new one (Good and Turing).
    pub(crate) fn unseen_mass(&self) -> f64 {
        match self.visits {
            0 => 1.0,
            visits => self.once as f64 / visits as f64,
        }
    }

    /// A lower bound for the number of states (Chao's first estimator).
    pub(crate) fn chao1(&self) -> f64 {
        let once = self.once as f64;
        self.distinct as f64 + once * (once - 1.0).max(0.0) / (2.0 * (self.twice as f64 + 1.0))
    }
}

impl std::fmt::Display for Coverage {
    /// Always both estimates: a small unseen mass goes together with most states unseen if those are
    /// rare, as those behind a late fault are.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (distinct, at_least) = (self.distinct, self.chao1());
        if self.is_full {
            return write!(
                f,
                "{distinct} distinct states, which is the limit: no estimate of the rest"
            );
        }
        write!(
            f,
            "{distinct} distinct states; at least {at_least:.0} exist (Chao1), "
        )?;
        match self.once {
            0 => write!(f, "and each was met more than once (Good-Turing)")?,
            _ => {
                let new = self.unseen_mass();
                write!(
                    f,
                    "the next one is new with probability {new:.1e} (Good-Turing)"
                )?;
            }
        }
        write!(f, "; rare states may be many more")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts of an example that is worked by hand.
    #[test]
    fn coverage_estimates() {
        let coverage = Coverage {
            once: 10,
            twice: 4,
            distinct: 30,
            visits: 100,
            is_full: false,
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
            "30 distinct states; at least 30 exist (Chao1), and each was met more than once (Good-Turing); \
             rare states may be many more"
        );
    }
}
