//! The random mode, which samples seeded executions of state spaces that are too large to exhaust.

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Exploration, Limits, Unsupported, Verdict};
use rowlock_testbed::sampler::random_below;

use super::sample_coverage::Coverage;
use crate::error::{ExploreError, describe_depth_limit};
use crate::explorer::ActiveExploration;
use crate::progress::{OnProgress, Progress};
use crate::property::check::PropertyChecker;
use crate::state::choices::is_work;
use crate::state::global::{Budget, GlobalState, PathAbort};
use crate::state::hash::StateKey;
use crate::state::visited::VisitedTable;

/// Options for the random mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Random {
    /// The random seed. The same seed gives the same executions.
    pub seed: u64,
    /// The number of executions.
    pub executions: u64,
    /// Whether to count distinct states and estimate coverage. This requires fingerprinting every
    /// state.
    pub coverage: bool,
}

impl Default for Random {
    fn default() -> Random {
        Random {
            seed: 1,
            executions: 1_000,
            coverage: true,
        }
    }
}

/// The id of the random number stream that chooses the next step. Faults are drawn from a separate
/// stream, `FAULTS`, so that drawing them does not change the interleaving.
const SCHEDULING: u64 = 0;
const FAULTS: u64 = 1;

/// The largest number of faults in one execution.
const FAULTS_MAX: u32 = 100_000;

/// The number of executions between progress reports.
const REPORT_EVERY: u64 = 128;

/// The result of the random executions.
#[derive(Debug, Default)]
pub(crate) struct SampleResult {
    pub(crate) executions: u64,
    pub(crate) transitions: u64,
    /// The coverage statistics, if they were collected.
    pub(crate) coverage: Option<Coverage>,
    pub(crate) ends: u64,
    /// The choices of the first execution that violates a property.
    pub(crate) violation: Option<Vec<Choice>>,
    pub(crate) stopped: Option<String>,
    pub(crate) unsupported: Option<Unsupported>,
    /// Whether the sampling must start again, because an execution could not be evaluated. Either
    /// it failed while it needed data that the server did not track yet, or the serial runs to
    /// compare it with are missing.
    is_stale: bool,
}

impl ActiveExploration {
    /// Runs random executions, and shrinks the first one that violates a property.
    pub(crate) fn sample(
        &mut self,
        random: Random,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
    ) -> Result<Exploration, ExploreError> {
        self.global.set_preemptions(self.bounds.preemptions);
        let sampled = loop {
            self.global.learn_wanted_jumps()?;
            let sampler = Sampler::new(&mut self.global, &mut self.checks, random, limits);
            let sampled = sampler.run(random.executions, progress)?;
            if !sampled.is_stale {
                break sampled;
            }
        };
        let mut counts = self.counts();
        counts.states = sampled.coverage.map_or(0, |coverage| coverage.distinct);
        counts.transitions = sampled.transitions;
        counts.executions = sampled.executions;
        self.scope.random_runs = Some(sampled.executions);
        if let Some(unsupported) = sampled.unsupported {
            return Ok(self.exploration(Verdict::Unsupported(Box::new(unsupported)), counts));
        }
        let verdict = match (sampled.violation, sampled.stopped) {
            (Some(path), _) => self.shrunk_verdict(path)?,
            (None, Some(limit)) => Verdict::stopped(limit),
            (None, None) => match self.vacuity_reason(sampled.ends) {
                Some(reason) => Verdict::Vacuous(reason),
                None => Verdict::Incomplete(IncompleteReason::Sampled {
                    executions: sampled.executions,
                    coverage: sampled.coverage.map(|coverage| coverage.to_string()),
                }),
            },
        };
        let mut exploration = self.exploration(verdict, counts);
        self.explain_delays(&mut exploration);
        Ok(exploration)
    }
}

pub(crate) struct Sampler<'a> {
    global: &'a mut GlobalState,
    checks: &'a mut PropertyChecker,
    scheduling: ChaCha8Rng,
    faults: ChaCha8Rng,
    work: Vec<Choice>,
    /// The visited states, if coverage is collected.
    visited: Option<VisitedTable>,
    /// The number of visits to each state in `visited`.
    visit_counts: Vec<u32>,
    states_max: u64,
    depth_max: u32,
    memory_max: u64,
    /// The number of events in the longest execution so far. Faults are spread over this length.
    length: u64,
    result: SampleResult,
}

impl<'a> Sampler<'a> {
    pub(crate) fn new(
        global: &'a mut GlobalState,
        checks: &'a mut PropertyChecker,
        random: Random,
        limits: &Limits,
    ) -> Sampler<'a> {
        let stream = |number| {
            let mut rng = ChaCha8Rng::seed_from_u64(random.seed);
            rng.set_stream(number);
            rng
        };
        Sampler {
            work: Vec::new(),
            global,
            checks,
            scheduling: stream(SCHEDULING),
            faults: stream(FAULTS),
            visited: random.coverage.then(VisitedTable::default),
            visit_counts: Vec::new(),
            states_max: limits.states,
            depth_max: limits.depth,
            memory_max: limits.memory_bytes,
            length: 1,
            result: SampleResult::default(),
        }
    }

    pub(crate) fn run(
        mut self,
        executions: u64,
        progress: &mut OnProgress<'_>,
    ) -> Result<SampleResult, ExploreError> {
        self.checks.occurred.fill(false);
        let mark = self.global.mark();
        let mut path = Vec::new();
        let mut choices = Vec::new();
        self.global.config.is_hashed = self.visited.is_some();
        while self.result.executions < executions {
            path.clear();
            let observed = self.global.observation_count();
            let abort = self.execute(&mut path, &mut choices).err();
            self.global.undo_to(mark);
            self.result.executions += 1;
            self.length = self.length.max(path.len() as u64);
            match abort {
                None if self.global.wanted_jump().is_some() => {
                    self.result.is_stale = true;
                    break;
                }
                None => {}
                Some(PathAbort::Error(ExploreError::Interrupted(reason))) => {
                    self.result.stopped = Some(reason);
                    break;
                }
                Some(PathAbort::Error(error)) => return Err(error),
                Some(_) if self.global.observation_count() != observed => {
                    self.result.is_stale = true;
                    break;
                }
                Some(PathAbort::Unsupported(unsupported)) => {
                    self.result.unsupported = Some(unsupported);
                    break;
                }
                Some(PathAbort::Violation { .. }) => {
                    self.result.violation = Some(path);
                    break;
                }
            }
            if self.result.executions.is_multiple_of(REPORT_EVERY)
                && let Some(reason) = self.progress().report(self.memory_max, progress)
            {
                self.result.stopped = Some(reason);
            }
            if self.result.stopped.is_some() {
                break;
            }
        }
        self.global.config.is_hashed = true;
        self.result.coverage = self.visited.as_ref().map(|visited| Coverage {
            once: self
                .visit_counts
                .iter()
                .copied()
                .filter(|n| *n == 1)
                .count() as u64,
            twice: self
                .visit_counts
                .iter()
                .copied()
                .filter(|n| *n == 2)
                .count() as u64,
            distinct: visited.len() as u64,
            limit_reached: visited.len() as u64 >= self.states_max,
            visits: self.visit_counts.iter().copied().map(u64::from).sum(),
        });
        Ok(self.result)
    }

    /// Runs one execution from the initial state to a terminal state.
    fn execute(
        &mut self,
        path: &mut Vec<Choice>,
        choices: &mut Vec<Choice>,
    ) -> Result<(), PathAbort> {
        ExploreError::count_step()?;
        let mut points = self.fault_points();
        self.checks.check_state(self.global)?;
        let mut committed = self.global.db.committed_version();
        loop {
            choices.clear();
            let work = self.global.choices(choices);
            let faults = if self.global.state.budget == Budget::default()
                && self.global.state.timers.is_empty()
                && !self.global.config.has_programs
            {
                0
            } else {
                choices.iter().filter(|c| !is_work(**c)).count()
            };
            if !work && !GlobalState::may_advance(choices) {
                if self.checks.check_terminal(self.global)?
                    == crate::property::check::TerminalKind::Finished
                {
                    self.result.ends += 1;
                }
                return Ok(());
            }
            let due = points.last().is_some_and(|at| *at <= path.len() as u64);
            let fault = faults > 0 && (due || !work);
            if fault && due {
                points.pop();
            }
            let wake_up = if fault || self.global.state.timers.is_empty() {
                None
            } else {
                self.draw_wake_up(choices)
            };
            let choice = match (fault, wake_up) {
                (_, Some(advance)) => advance,
                (true, None) => self.draw_fault(choices, work),
                (false, None) => {
                    let work = match faults {
                        0 => &*choices,
                        _ => {
                            self.work.clear();
                            self.work
                                .extend(choices.iter().filter(|choice| is_work(**choice)));
                            &self.work
                        }
                    };
                    work[random_below(&mut self.scheduling, work.len())]
                }
            };
            path.push(choice);
            self.result.transitions += 1;
            self.global.apply(choice)?;
            self.checks.check_after_step(self.global, Some(committed))?;
            committed = self.global.db.committed_version();
            if let Some(visited) = &mut self.visited {
                let key = StateKey::from(self.global.fingerprint());
                let full = visited.len() as u64 >= self.states_max;
                match visited.find(key) {
                    Some(state) => {
                        let visits = &mut self.visit_counts[state as usize];
                        *visits = visits.saturating_add(1);
                    }
                    None if full => {}
                    None => {
                        visited.add(key);
                        self.visit_counts.push(1);
                    }
                }
            }
            if path.len() as u64 > u64::from(self.depth_max) {
                self.result.stopped = Some(describe_depth_limit(self.depth_max));
                return Ok(());
            }
        }
    }

    /// Decides at random whether the next choice ends the sleep of a process, and returns that
    /// choice if so. Faults are placed at positions that are drawn in advance, but the end of a
    /// sleep is as likely as any other enabled choice.
    fn draw_wake_up(&mut self, choices: &[Choice]) -> Option<Choice> {
        if !choices.iter().any(|choice| self.global.ends_sleep(*choice)) {
            return None;
        }
        let drawn = choices[random_below(&mut self.faults, choices.len())];
        self.global.ends_sleep(drawn).then_some(drawn)
    }

    /// Draws a fault, a preemption or a clock advance. All clock advances together are only as
    /// likely as one of the other choices. There can be many times to advance to, which would
    /// otherwise make faults rare.
    fn draw_fault(&mut self, choices: &[Choice], has_work: bool) -> Choice {
        let optional = choices.iter().filter(|choice| !is_work(**choice));
        let (advances, mut others): (Vec<Choice>, Vec<Choice>) =
            optional.partition(|choice| matches!(choice, Choice::Advance(_)));
        // If no work is enabled, only a clock advance can make progress.
        others.retain(|_| has_work);
        let kinds = others.len() + usize::from(!advances.is_empty());
        match others.get(random_below(&mut self.faults, kinds)) {
            Some(choice) => *choice,
            None if advances.len() == 1 => advances[0],
            None => advances[random_below(&mut self.faults, advances.len())],
        }
    }

    /// Draws the positions of this execution's faults and clock advances, in descending order.
    /// Their number is random within the budgets, and they are spread over the expected length.
    /// Drawing them event by event would put nearly all of them at the start.
    fn fault_points(&mut self) -> Vec<u64> {
        let budget = self.global.state.budget;
        let all = [
            budget.crashes,
            budget.kills,
            budget.drops,
            budget.clock,
            budget.cancels,
            budget.preemptions,
            budget.delays,
        ];
        let total: usize = all.iter().map(|n| *n as usize).sum();
        if total == 0 {
            return Vec::new();
        }
        // An execution has no use for more faults than it can have events.
        let total = total.min(self.depth_max.min(FAULTS_MAX) as usize);
        let count = random_below(&mut self.faults, total + 1);
        let length = self.length as usize;
        let mut points: Vec<u64> = (0..count)
            .map(|_| random_below(&mut self.faults, length) as u64)
            .collect();
        points.sort_unstable_by(|a, b| b.cmp(a));
        points
    }

    fn progress(&self) -> Progress {
        Progress {
            states: self.visited.as_ref().map_or(0, VisitedTable::len) as u64,
            transitions: self.result.transitions,
            depth: self.length as u32,
            executions: self.result.executions,
            memory_bytes: self.visited.as_ref().map_or(0, VisitedTable::bytes)
                + size_of_val(&*self.visit_counts) as u64
                + self.global.bytes(),
        }
    }
}
