//! Stateless search: source-DPOR with sleep sets (Abdulla, Aronis, Jonsson, Sagonas, POPL 2014).
//!
//! Each execution runs to completion. When two of its steps race (they are dependent and not
//! otherwise ordered), another execution is scheduled that reverses them. This explores one or a
//! few executions per ordering of the dependent steps, which covers every outcome of a complete
//! execution. The search shares only footprints with the stateful search, so the two cross-check
//! each other. There are far more executions than states, so it suits only small programs.
//!
//! An execution may end without having used all the faults that the bounds allow. Whenever the
//! search tries a process's steps in a state, it also tries that process's faults. Clock advances
//! are tried wherever they are enabled.
//!
//! All choices of one process are dependent on each other. Steps that commit are dependent on each
//! other if any property reads committed state.

use rowlock_engine::database::Footprint;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Unsupported;

use super::enumeration::OutcomeHasher;
use crate::error::ExploreError;
use crate::progress::{OnProgress, Progress};
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::footprints::{FootprintId, FootprintInterner};
use crate::reduction::reduce::InjectedBug;
use crate::search::outcomes::OutcomeSet;
use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort, Phase};
use crate::state::graph::PackedChoice;
use crate::state::hash::mix;

/// The maximum number of events per execution. A longer execution indicates a loop in the program.
const DEPTH_MAX: usize = 120;

/// The number of steps between progress reports.
const REPORT_EVERY: u64 = 1_024;

/// The id of a fictitious object that every committing step writes if there are properties. It
/// makes all such steps conflict, so that the properties see every order of commits.
const COMMITTED: u64 = 0xf0f0_f0f1_0000_0001;

/// The id of a fictitious object that represents the set of times to which the clock may advance. A
/// step that creates a deadline writes it, and a step that ends a process reads it, so that both
/// orders of the two are explored.
const DEADLINES: u64 = 0xf0f0_f0f1_0000_0002;

/// The originator of an event: a process, or `None` for the clock.
type Actor = Option<usize>;

/// A choice that has been explored already, with the objects that it reads and writes. It is
/// skipped until a step conflicts with it.
type SleepEntry = (Choice, FootprintId);

/// A state of the current execution, with the event taken from it.
struct Frame {
    enabled: Vec<Choice>,
    /// The backtrack set: the actors whose choices must be tried from this state.
    backtrack: Vec<Actor>,
    taken: Choice,
    footprint: FootprintId,
    /// The session in which the event occurred.
    session: Option<u8>,
    /// A bit set of the earlier events that happen before this one, directly or transitively.
    happens_after: u128,
}

/// The conditions under which the search stops early.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopConditions {
    pub(crate) transitions: u64,
    pub(crate) runs: u64,
    pub(crate) memory_bytes: u64,
    /// The maximum number of events per execution.
    pub(crate) depth: u32,
    /// Whether to stop at the first violation.
    pub(crate) violation: bool,
}

/// Options that only tests set.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TestOptions {
    /// The injected bug.
    pub(crate) injected_bug: InjectedBug,
    /// A seed for shuffling the choices of each state. The result must not depend on their order.
    pub(crate) shuffled: Option<u64>,
}

/// The combined result of all executions.
#[derive(Debug)]
pub(crate) struct DporResult {
    /// The outcomes. Their field `states` is the number of executions, because this search stores
    /// no states.
    pub(crate) outcomes: OutcomeSet,
    /// The number of executions in which the program ran to completion.
    pub(crate) ends: u64,
    /// The choices that lead to the first violation.
    pub(crate) violation: Option<Vec<Choice>>,
    /// The unsupported feature that was encountered, if any.
    pub(crate) unsupported: Option<Unsupported>,
    /// The resource limit that was reached, if any.
    pub(crate) stopped: Option<String>,
}

/// A search of all executions from one state with dynamic partial-order reduction (DPOR), which
/// runs one execution per ordering of the conflicting steps and stores no visited states.
pub(crate) struct DporSearch<'a> {
    global: &'a mut GlobalState,
    checks: &'a mut PropertyChecker,
    until: StopConditions,
    test_options: TestOptions,
    footprints: FootprintInterner,
    frames: Vec<Frame>,
    outcomes: OutcomeSet,
    hasher: OutcomeHasher,
    rules: u64,
    ends: u64,
    violation: Option<Vec<Choice>>,
}

/// The reason why a search attempt ended.
enum SearchStatus {
    Complete,
    /// The described resource limit was reached.
    Stopped(String),
    /// A violation was found, and the caller asked only for the first.
    Violated,
    /// A step has disproved an assumption, for example that no process reads its clock. The reads
    /// and writes recorded for earlier steps are no longer valid, so the search must restart.
    Restart,
}

impl<'a> DporSearch<'a> {
    pub(crate) fn new(
        global: &'a mut GlobalState,
        checks: &'a mut PropertyChecker,
        until: StopConditions,
        test_options: TestOptions,
    ) -> DporSearch<'a> {
        DporSearch {
            global,
            checks,
            until,
            test_options,
            footprints: FootprintInterner::new(),
            frames: Vec::new(),
            outcomes: OutcomeSet::default(),
            hasher: OutcomeHasher::default(),
            rules: 0,
            ends: 0,
            violation: None,
        }
    }

    /// Runs the search.
    pub(crate) fn run(mut self, progress: &mut OnProgress<'_>) -> Result<DporResult, ExploreError> {
        let mark = self.global.mark();
        self.global.config.tracks_footprints = true;
        let result = loop {
            if let Err(error) = self.global.learn_wanted_jumps() {
                break Err(error.into());
            }
            self.rules = self.global.rules_version();
            let result = self.explore(&mut Vec::new(), None, progress);
            self.global.undo_to(mark);
            let result = match result {
                // The step may have seemed unsupported only because it read data that the server
                // did not track yet. The server tracks that data from now on, so try again.
                Err(PathAbort::Unsupported(_)) if self.global.rules_version() != self.rules => {
                    Ok(SearchStatus::Restart)
                }
                Ok(_) if self.global.wanted_jump().is_some() => Ok(SearchStatus::Restart),
                other => other,
            };
            match result {
                Ok(SearchStatus::Restart) => {
                    let transitions = self.outcomes.transitions;
                    self.frames.clear();
                    self.ends = 0;
                    self.violation = None;
                    self.outcomes = OutcomeSet {
                        transitions,
                        ..OutcomeSet::default()
                    };
                }
                other => break other,
            }
        };
        self.global.config.tracks_footprints = false;
        let mut runs = DporResult {
            outcomes: self.outcomes,
            ends: self.ends,
            violation: self.violation,
            unsupported: None,
            stopped: None,
        };
        match result {
            Ok(SearchStatus::Stopped(limit))
            | Err(PathAbort::Error(ExploreError::Interrupted(limit))) => runs.stopped = Some(limit),
            Ok(_) => {}
            Err(PathAbort::Error(error)) => return Err(error),
            Err(PathAbort::Unsupported(unsupported)) => runs.unsupported = Some(unsupported),
            Err(PathAbort::Violation { .. }) => {
                unreachable!("violations are recorded, not propagated")
            }
        }
        Ok(runs)
    }

    fn explore(
        &mut self,
        sleep_set: &mut Vec<SleepEntry>,
        committed: Option<u64>,
        progress: &mut OnProgress<'_>,
    ) -> Result<SearchStatus, PathAbort> {
        let saw_uncommitted = self.checks.reads_uncommitted();
        self.record_violation(|this| this.checks.check_after_step(this.global, committed))?;
        if self.checks.reads_uncommitted() != saw_uncommitted {
            return Ok(SearchStatus::Restart);
        }
        let mut enabled = Vec::new();
        let work = self.global.choices(&mut enabled);
        if !work && !GlobalState::may_advance(&enabled) {
            self.finish_execution()?;
        }
        if let Some(salt) = self.test_options.shuffled {
            let depth = self.frames.len() as u64;
            enabled.sort_by_cached_key(|choice| {
                mix(depth, PackedChoice::from(*choice).to_bits(), salt)
            });
        }
        let awake = |sleep_set: &[SleepEntry], choice: &Choice| {
            sleep_set.iter().all(|(sleeper, _)| sleeper != choice)
        };
        // Faults are optional. Prefer work, so that an execution may end with fault budget left.
        let can = |choice: &&Choice| awake(sleep_set, choice);
        let work = enabled
            .iter()
            .find(|choice| is_work(**choice) && can(choice));
        let Some(first) = work.or_else(|| enabled.iter().find(can)) else {
            return Ok(self.stop_on_violation().unwrap_or(SearchStatus::Complete));
        };
        if let Some(status) = self.stop_on_violation() {
            return Ok(status);
        }
        let depth = self.frames.len();
        let depth_max = DEPTH_MAX.min(self.until.depth as usize);
        if depth >= depth_max {
            return Ok(SearchStatus::Stopped(format!(
                "an execution of {depth_max} events"
            )));
        }
        let mut backtrack = vec![self.global.process_of(*first)];
        if GlobalState::may_advance(&enabled) && !backtrack.contains(&None) {
            // The clock cannot advance once all processes finish, so try an advance wherever it is
            // enabled.
            backtrack.push(None);
        }
        if !is_work(*first) {
            // Spending the last fault disables the faults of other processes, so try every process.
            for choice in &enabled {
                let process = self.global.process_of(*choice);
                if !backtrack.contains(&process) {
                    backtrack.push(process);
                }
            }
        }
        let frame = Frame {
            backtrack,
            taken: *first,
            footprint: FootprintId::EVERYTHING,
            session: None,
            happens_after: 0,
            enabled,
        };
        self.frames.push(frame);
        loop {
            let frame = &self.frames[depth];
            let is_candidate = |choice: &&Choice| {
                frame.backtrack.contains(&self.global.process_of(**choice))
                    && awake(sleep_set, choice)
            };
            let Some(choice) = frame.enabled.iter().find(is_candidate).copied() else {
                break;
            };
            let status = self.explore_choice(depth, choice, sleep_set, progress)?;
            if !matches!(status, SearchStatus::Complete) {
                return Ok(status);
            }
        }
        self.frames.pop();
        Ok(SearchStatus::Complete)
    }

    /// Applies a choice, explores all executions that follow it, and undoes it. The choice is then
    /// added to `sleep_set`, so that the other branches skip it until a step conflicts with it.
    fn explore_choice(
        &mut self,
        depth: usize,
        choice: Choice,
        sleep_set: &mut Vec<SleepEntry>,
        progress: &mut OnProgress<'_>,
    ) -> Result<SearchStatus, PathAbort> {
        self.outcomes.transitions += 1;
        if let Some(limit) = self.check_limits(progress) {
            return Ok(SearchStatus::Stopped(limit));
        }
        let mark = self.global.mark();
        let committed = self.global.db.committed_version();
        let process = self.global.process_of(choice);
        let deadlines = self.deadlines();
        self.frames[depth].taken = choice;
        let continues = self.record_violation(|this| this.global.apply(choice))?;
        let touches = self.step_footprint(choice, process, committed, &deadlines, continues);
        if self.global.rules_version() != self.rules {
            return Ok(SearchStatus::Restart);
        }
        self.frames[depth].footprint = touches;
        self.frames[depth].session = self.global.effects.session;
        self.detect_races(depth, process);
        self.backtrack_disabled(depth, process, continues);
        let mut status = self.stop_on_violation().unwrap_or(SearchStatus::Complete);
        if continues {
            let mut still = Vec::new();
            for (sleeper, theirs) in sleep_set.iter() {
                if !self.footprints.conflict(*theirs, touches) {
                    still.push((*sleeper, *theirs));
                }
            }
            status = self.explore(&mut still, Some(committed), progress)?;
        }
        self.frames.truncate(depth + 1);
        self.global.undo_to(mark);
        sleep_set.push((choice, touches));
        Ok(status)
    }

    /// Returns `Violated` if the search should stop because it has found a violation.
    fn stop_on_violation(&self) -> Option<SearchStatus> {
        (self.until.violation && self.violation.is_some()).then_some(SearchStatus::Violated)
    }

    /// Returns the resource limit that has been reached, if any, and reports progress periodically.
    fn check_limits(&self, progress: &mut OnProgress<'_>) -> Option<String> {
        if self.outcomes.transitions > self.until.transitions {
            return Some(format!("{} steps", self.until.transitions));
        }
        if self.outcomes.states >= self.until.runs {
            return Some(format!("{} runs", self.until.runs));
        }
        if !self.outcomes.transitions.is_multiple_of(REPORT_EVERY) {
            return None;
        }
        let report = Progress {
            states: 0,
            transitions: self.outcomes.transitions,
            depth: self.frames.len() as u32,
            executions: self.outcomes.states,
            memory_bytes: self.global.bytes()
                + self.footprints.bytes()
                + self.outcomes.exact.len() as u64 * 32,
        };
        report.report(self.until.memory_bytes, progress)
    }

    fn step_footprint(
        &mut self,
        choice: Choice,
        process: Actor,
        committed: u64,
        deadlines: &[i64],
        continues: bool,
    ) -> FootprintId {
        let mut footprint = self.global.take_footprint();
        // A property that reads locks or sessions sees uncommitted state, so any step may affect
        // it.
        let clear = self.global.db.has_verified_footprints()
            && !self.checks.reads_uncommitted()
            && continues
            && process.is_some()
            && !matches!(choice, Choice::Advance(_));
        if !clear {
            return FootprintId::EVERYTHING;
        }
        if self.global.db.committed_version() != committed && !self.checks.properties.is_empty() {
            footprint.writes.push(COMMITTED);
        }
        self.add_deadline_access(process, deadlines, &mut footprint);
        footprint.writes.sort_unstable();
        footprint.writes.dedup();
        self.footprints.intern(&footprint)
    }

    /// Returns the times that the server knows to matter, such as the end of a lease. The result is
    /// empty if the run has no clock advance left.
    fn deadlines(&self) -> Vec<i64> {
        let mut deadlines = Vec::new();
        if self.global.state.budget.clock > 0 {
            self.global.db.deadlines(&mut deadlines);
        }
        deadlines
    }

    /// Extends the footprint of the last step so that creating a deadline, such as the end of a
    /// lease, conflicts with ending a process. `before` has the deadlines before the step.
    ///
    /// The clock advances only while some process is running, and only to the deadlines as the
    /// running processes see them. A process that ends can therefore prevent an advance to a
    /// deadline that another process is about to create.
    fn add_deadline_access(&self, process: Actor, before: &[i64], footprint: &mut Footprint) {
        if self.global.state.budget.clock == 0
            || self.test_options.injected_bug == InjectedBug::Deadlines
        {
            return;
        }
        let ends =
            process.is_some_and(|at| self.global.state.processes[at].phase != Phase::Running);
        if self
            .deadlines()
            .iter()
            .any(|deadline| !before.contains(deadline))
        {
            footprint.writes.push(DEADLINES);
        } else if ends {
            footprint.reads.push(DEADLINES);
            footprint.reads.sort_unstable();
        }
    }

    /// Computes the happens-before set of the last event and schedules the reversal of each race
    /// that it is part of.
    fn detect_races(&mut self, depth: usize, process: Actor) {
        let touches = self.frames[depth].footprint;
        let mut after = 0u128;
        let mut races = Vec::new();
        for at in (0..depth).rev() {
            let theirs = self.frames[at].footprint;
            let same = self.global.process_of(self.frames[at].taken) == process;
            if !same && !self.footprints.conflict(theirs, touches) {
                continue;
            }
            if after & (1 << at) == 0 && (!same || self.was_enabled_later(at, depth)) {
                races.push(at);
            }
            after |= 1 << at | self.frames[at].happens_after;
        }
        self.frames[depth].happens_after = after;
        for at in races {
            self.reverse_race(at, depth);
        }
    }

    /// Returns whether two events of the same process race with each other. That is so if the event
    /// at `last` is a server event, such as the resumption of a blocked statement, that was not yet
    /// enabled when the event at `at` occurred in another session. Had it been enabled earlier,
    /// either could have come first.
    fn was_enabled_later(&self, at: usize, last: usize) -> bool {
        let earlier = &self.frames[at];
        let last = &self.frames[last];
        self.test_options.injected_bug != InjectedBug::Sessions
            && is_work(last.taken)
            && !matches!(last.taken, Choice::Step(..))
            && earlier.session != last.session
            && !earlier.enabled.contains(&last.taken)
    }

    /// Adds a backtrack point so that the event at `at` runs after the event at `last`, which races
    /// with it.
    fn reverse_race(&mut self, at: usize, last: usize) {
        // Take the later events that do not depend on `at`, followed by `last`. To reverse the
        // race, it is enough to try any *initial* of that sequence first, that is, a process whose
        // first event in it depends on no other event in it.
        let bit = 1u128 << at;
        let rest: Vec<usize> = (at + 1..last)
            .filter(|other| self.frames[*other].happens_after & bit == 0)
            .chain([last])
            .collect();
        let mut among = 0u128;
        for other in &rest {
            among |= 1 << other;
        }
        let mut first: Vec<Actor> = Vec::new();
        for other in &rest {
            let process = self.global.process_of(self.frames[*other].taken);
            if self.frames[*other].happens_after & among == 0 && !first.contains(&process) {
                first.push(process);
            }
        }
        let global = &*self.global;
        let frame = &mut self.frames[at];
        if first
            .iter()
            .any(|process| frame.backtrack.contains(process))
        {
            return;
        }
        let can = |process: &Actor| {
            let mut enabled = frame.enabled.iter();
            enabled.any(|choice| global.process_of(*choice) == *process)
        };
        match first.iter().find(|process| can(process)) {
            Some(process) => frame.backtrack.push(*process),
            // None of those processes had an enabled choice in that state. Any process might enable
            // one, so try them all.
            None => {
                for choice in &frame.enabled {
                    let process = global.process_of(*choice);
                    if !frame.backtrack.contains(&process) {
                        frame.backtrack.push(process);
                    }
                }
            }
        }
    }

    /// Adds backtrack points for the steps that the last event disabled. They do not occur in this
    /// execution, so race detection would never see them. Faults need no such handling, because a
    /// process's faults are tried wherever its steps are. The exception is an execution that ends
    /// here with a violation, which disables every choice.
    fn backtrack_disabled(&mut self, depth: usize, process: Actor, continues: bool) {
        let mut now = Vec::new();
        if continues {
            if self.test_options.injected_bug == InjectedBug::DisabledSteps {
                return;
            } else {
                _ = self.global.choices(&mut now);
            }
        } else if self.test_options.injected_bug == InjectedBug::EarlyEnd {
            return;
        }
        let global = &*self.global;
        let frame = &mut self.frames[depth];
        for choice in &frame.enabled {
            let theirs = global.process_of(*choice);
            let is_disabled = !continues || (is_work(*choice) && !now.contains(choice));
            if is_disabled && theirs != process && !frame.backtrack.contains(&theirs) {
                frame.backtrack.push(theirs);
            }
        }
    }

    fn path(&self) -> Vec<Choice> {
        self.frames.iter().map(|frame| frame.taken).collect()
    }

    /// Records the end of an execution.
    fn finish_execution(&mut self) -> Result<(), PathAbort> {
        self.outcomes.states += 1;
        if self.until.violation {
            // Only count it. Comparing terminal states up to symmetry requires every permutation of
            // the workers.
            self.outcomes.exact.insert(self.global.fingerprint());
        } else {
            let (hash, exact) = self.hasher.hashes(self.global);
            self.outcomes.exact.insert(exact);
            let path = self.path();
            let entry = self.outcomes.terminal.entry(hash);
            entry.or_insert_with(|| self.global.describe_path(&path));
        }
        self.record_violation(|this| {
            let end = this.checks.check_terminal(this.global)?;
            this.ends += u64::from(matches!(end, TerminalKind::Finished));
            Ok(())
        })?;
        Ok(())
    }

    /// Runs `step` and records a violation if it reports one. Returns whether there was none, and
    /// propagates other errors.
    fn record_violation(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<(), PathAbort>,
    ) -> Result<bool, PathAbort> {
        match step(self) {
            Ok(()) => Ok(true),
            Err(PathAbort::Violation { property, .. }) => {
                let path = self.path();
                let entry = self.outcomes.violated.entry(property.to_string());
                entry.or_insert_with(|| self.global.describe_path(&path));
                self.violation.get_or_insert(path);
                Ok(false)
            }
            Err(abort) => Err(abort),
        }
    }
}
