//! The random mode: seeded executions for what is too large to exhaust.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Unsupported, Verdict};

use super::dfs::{OnProgress, Progress};
use super::strategy::{Coverage, Scheduler, Strategy};
use crate::error::ExploreError;
use crate::property::check::PropertyChecker;
use crate::state::choices::is_work;
use crate::state::global::{Budget, GlobalState, PathAbort};
use crate::state::hash::StateKey;
use crate::state::visited::VisitedTable;

/// What to run at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Random {
    /// The same seed gives the same executions.
    pub seed: u64,
    /// How many.
    pub executions: u64,
    /// Who goes on.
    pub strategy: Strategy,
    /// Whether distinct states are counted, which tells how much was not seen. That needs the
    /// fingerprint of every state.
    pub coverage: bool,
}

/// What is said of executions that all came to their ends, behind their number.
pub(crate) const FOUND_NOTHING: &str = "random executions found nothing";

impl Random {
    /// Whether this is the verdict of random executions that have all run and found nothing, and not of some
    /// that a limit has cut short.
    pub fn found_nothing(verdict: &Verdict) -> bool {
        matches!(verdict, Verdict::Incomplete(reason) if reason.contains(FOUND_NOTHING))
    }
}

impl Default for Random {
    fn default() -> Random {
        Random {
            seed: 1,
            executions: 1_000,
            strategy: Strategy::Uniform,
            coverage: true,
        }
    }
}

/// One stream of random numbers a purpose, so that faults do not change the interleaving.
const SCHEDULING: u64 = 0;
const FAULTS: u64 = 1;

/// Executions between two reports.
const REPORT_EVERY: u64 = 128;

/// What random executions found.
#[derive(Debug, Default)]
pub(crate) struct SampleResult {
    pub(crate) executions: u64,
    pub(crate) transitions: u64,
    /// If they were counted.
    pub(crate) coverage: Option<Coverage>,
    pub(crate) ends: u64,
    /// The choices of the first execution that violates a property.
    pub(crate) violation: Option<Vec<Choice>>,
    pub(crate) stopped: Option<String>,
    pub(crate) unsupported: Option<Unsupported>,
}

pub(crate) struct Sampler<'a> {
    global: &'a mut GlobalState,
    checks: &'a mut PropertyChecker,
    scheduling: ChaCha8Rng,
    faults: ChaCha8Rng,
    scheduler: Scheduler,
    work: Vec<Choice>,
    /// The states that were met, if they are counted, and how often each.
    visited: Option<VisitedTable>,
    visit_counts: Vec<u32>,
    states_max: u64,
    depth_max: u32,
    memory_max: u64,
    /// Events of the longest execution so far: faults are spread over that length.
    length: u64,
    result: SampleResult,
}

impl<'a> Sampler<'a> {
    pub(crate) fn new(
        global: &'a mut GlobalState,
        checks: &'a mut PropertyChecker,
        random: Random,
        limits: &rowlock_model::verdict::Limits,
    ) -> Sampler<'a> {
        let stream = |number| {
            let mut rng = ChaCha8Rng::seed_from_u64(random.seed);
            rng.set_stream(number);
            rng
        };
        Sampler {
            scheduler: Scheduler::new(random.strategy, global.actors.len()),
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
        let (mut path, mut choices) = (Vec::new(), Vec::new());
        self.global.tracks_footprints = self.scheduler.needs_footprints();
        self.global.is_hashed = self.visited.is_some();
        while self.result.executions < executions {
            path.clear();
            self.scheduler.begin(&mut self.scheduling, self.length);
            let abort = self.execute(&mut path, &mut choices).err();
            self.global.undo_to(mark);
            self.result.executions += 1;
            self.length = self.length.max(path.len() as u64);
            match abort {
                None => {}
                Some(PathAbort::Error(error)) => return Err(error),
                Some(PathAbort::Unsupported(what)) => {
                    self.result.unsupported = Some(what);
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
        self.global.tracks_footprints = false;
        self.global.is_hashed = true;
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
            is_full: visited.len() as u64 >= self.states_max,
            visits: self.visit_counts.iter().copied().map(u64::from).sum(),
        });
        Ok(self.result)
    }

    /// One execution from the initial state to an end.
    fn execute(
        &mut self,
        path: &mut Vec<Choice>,
        choices: &mut Vec<Choice>,
    ) -> Result<(), PathAbort> {
        let mut points = self.fault_points();
        self.checks.check_state(self.global)?;
        let mut committed = self.global.db.committed_version();
        loop {
            choices.clear();
            let work = self.global.choices(choices);
            let faults = match self.global.budget == Budget::default() {
                true => 0,
                false => choices.iter().filter(|c| !is_work(**c)).count(),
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
            let choice = match fault {
                true => {
                    // Without work only time can help.
                    let is_candidate =
                        |c: &Choice| !is_work(*c) && (work || matches!(c, Choice::Advance(_)));
                    let candidates = choices.iter().filter(|c| is_candidate(c)).count();
                    let at = random_below(&mut self.faults, candidates);
                    *choices
                        .iter()
                        .filter(|c| is_candidate(c))
                        .nth(at)
                        .expect("counted")
                }
                false => {
                    let work = match faults {
                        0 => &*choices,
                        _ => {
                            self.work.clear();
                            self.work
                                .extend(choices.iter().filter(|choice| is_work(**choice)));
                            &self.work
                        }
                    };
                    self.scheduler
                        .choose(&mut self.scheduling, self.global, work)
                }
            };
            path.push(choice);
            self.result.transitions += 1;
            let tracks = self.scheduler.needs_footprints();
            let site = match tracks {
                true => Scheduler::request_site(self.global, choice),
                false => None,
            };
            self.global.apply(choice)?;
            if tracks {
                self.scheduler.record_step(self.global, choice, site);
            }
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
                self.result.stopped = Some(format!("depth {}", self.depth_max));
                return Ok(());
            }
        }
    }

    /// Where in this execution faults and clock moves happen: a random number of them within the
    /// bounds, at points drawn over the length of an execution. Drawn event by event they would
    /// nearly all happen at its beginning. Descending.
    fn fault_points(&mut self) -> Vec<u64> {
        let budget = self.global.budget;
        let all = [
            budget.crashes,
            budget.kills,
            budget.losses,
            budget.clock,
            budget.cancels,
        ];
        let total: usize = all.iter().map(|n| *n as usize).sum();
        if total == 0 {
            return Vec::new();
        }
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

/// A number below `n`, near enough to uniform for small `n`.
pub(crate) fn random_below(rng: &mut impl Rng, n: usize) -> usize {
    ((u128::from(rng.next_u64()) * n as u128) >> 64) as usize
}
