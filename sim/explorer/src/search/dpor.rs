//! Run by run, without remembering states: source-DPOR with sleep sets (Abdulla, Aronis, Jonsson,
//! Sagonas, POPL 2014).
//!
//! Each run is followed to its end. Where two of its steps depend on each other and nothing orders them
//! otherwise, another run is begun in which they come the other way round. So there is one run, or few,
//! for each order of what depends on each other; what a whole run comes to is found in one of them. It
//! shares nothing with the search over states but what a step touches, so each judges the other. There
//! are far more runs than states, so it is for small programs.
//!
//! Faults need not happen, so a run may end with faults left; those of a process are tried wherever its
//! steps are, and moves of the clock wherever they are possible.
//!
//! Steps of one process depend on each other, whichever of several choices they are. A step that
//! commits something depends on others that do, if some property looks at committed states.

use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Unsupported;

use super::dfs::{OnProgress, Progress};
use crate::error::ExploreError;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::footprints::{FootprintId, FootprintInterner};
use crate::reduction::reduce::InjectedBug;
use crate::selfcheck::outcomes::{OutcomeHasher, OutcomeSet};
use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort, Phase};
use crate::state::graph::PackedChoice;
use crate::state::hash::mix;
use rowlock_engine::database::Footprint;

/// Events of one run after which it gives up: the program has a loop.
const DEPTH_MAX: usize = 120;

/// Steps between two reports.
const REPORT_EVERY: u64 = 1_024;

/// The name of "something was committed" in footprints.
const COMMITTED: u64 = 0xf0f0_f0f1_0000_0001;

/// The name of the instants to which the clock may move.
const DEADLINES: u64 = 0xf0f0_f0f1_0000_0002;

/// Who does an event: a process, or the clock.
type Actor = Option<usize>;

/// A choice that sleeps, with what it touches.
type SleepEntry = (Choice, FootprintId);

/// A state on the run, with the event that was taken in it.
struct Frame {
    enabled: Vec<Choice>,
    /// Whose choices are to be tried.
    backtrack: Vec<Actor>,
    taken: Choice,
    footprint: FootprintId,
    /// The session in which it happened.
    session: Option<u8>,
    /// Events before this one that it depends on, directly or not, a bit each.
    happens_after: u128,
}

/// When to give up, or to have seen enough.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopConditions {
    pub(crate) transitions: u64,
    pub(crate) runs: u64,
    pub(crate) memory_bytes: u64,
    /// Events of one run.
    pub(crate) depth: u32,
    /// Whether the first violation ends it.
    pub(crate) violation: bool,
}

/// What tests change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TestOptions {
    /// The rule that is broken.
    pub(crate) injected_bug: InjectedBug,
    /// The choices of each state are tried in an order that follows from this number. Nothing may depend
    /// on the order.
    pub(crate) shuffled: Option<u64>,
}

/// What all runs come to.
#[derive(Debug)]
pub(crate) struct DporResult {
    /// With the number of runs as the number of states.
    pub(crate) outcomes: OutcomeSet,
    /// Runs that came to the end of the program.
    pub(crate) ends: u64,
    /// The choices that lead to the first violation.
    pub(crate) violation: Option<Vec<Choice>>,
    /// Something that is not modelled was met.
    pub(crate) unsupported: Option<Unsupported>,
    /// The limit that was hit.
    pub(crate) stopped: Option<String>,
}

/// All runs from one state on.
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

/// How an attempt ends.
enum SearchStatus {
    Complete,
    /// A limit was hit.
    Stopped(String),
    /// The first violation is all that is asked for.
    Violated,
    /// What is read follows other rules now: to start again.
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

    /// Runs them all.
    pub(crate) fn run(mut self, progress: &mut OnProgress<'_>) -> Result<DporResult, ExploreError> {
        let mark = self.global.mark();
        self.global.tracks_footprints = true;
        let result = loop {
            self.rules = self.global.db.rules_version();
            let result = self.explore(&mut Vec::new(), None, progress);
            self.global.undo_to(mark);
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
        self.global.tracks_footprints = false;
        let mut runs = DporResult {
            outcomes: self.outcomes,
            ends: self.ends,
            violation: self.violation,
            unsupported: None,
            stopped: None,
        };
        match result {
            Ok(SearchStatus::Stopped(limit)) => runs.stopped = Some(limit),
            Ok(_) => {}
            Err(PathAbort::Error(error)) => return Err(error),
            Err(PathAbort::Unsupported(what)) => runs.unsupported = Some(what),
            Err(PathAbort::Violation { .. }) => unreachable!("violations are noted"),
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
        // Faults need not happen: a run goes on by work, and may end with faults left.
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
                "a run of {depth_max} events"
            )));
        }
        let mut backtrack = vec![self.global.process_of(*first)];
        if GlobalState::may_advance(&enabled) && !backtrack.contains(&None) {
            // When all are done the clock does not move any more: it is moved wherever it can be.
            backtrack.push(None);
        }
        if !is_work(*first) {
            // Who spends the last fault keeps the others from theirs: nobody's is left out.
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

    /// Takes a choice, and everything behind it; then it sleeps.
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
        if self.global.db.rules_version() != self.rules {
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

    /// Whether a violation has been met that was all that is asked for.
    fn stop_on_violation(&self) -> Option<SearchStatus> {
        (self.until.violation && self.violation.is_some()).then_some(SearchStatus::Violated)
    }

    /// The limit that is hit, if one is.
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
        // A property that looks at locks or sessions sees more than what is committed: any step.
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

    /// Deadlines in the server, if the clock may still move.
    fn deadlines(&self) -> Vec<i64> {
        let mut deadlines = Vec::new();
        if self.global.budget.clock > 0 {
            self.global.db.deadlines(&mut deadlines);
        }
        deadlines
    }

    /// The clock moves only as long as a process runs, and to instants that its process sees. So a process that
    /// ends keeps the clock from moving to a deadline that another one is about to bring: these depend on
    /// each other.
    fn add_deadline_access(&self, process: Actor, before: &[i64], footprint: &mut Footprint) {
        if self.global.budget.clock == 0 || self.test_options.injected_bug == InjectedBug::Deadlines
        {
            return;
        }
        let ends = process.is_some_and(|at| self.global.processes[at].phase != Phase::Running);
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

    /// What the last event comes after, and with which events it is in a race: those are to come the
    /// other way round in another run.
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

    /// Whether the last event, by the server in one session, was not possible yet when its process did something
    /// in another session: had it been possible earlier, either could have come first.
    fn was_enabled_later(&self, at: usize, last: usize) -> bool {
        let (earlier, last) = (&self.frames[at], &self.frames[last]);
        self.test_options.injected_bug != InjectedBug::Sessions
            && is_work(last.taken)
            && !matches!(last.taken, Choice::Step(..))
            && earlier.session != last.session
            && !earlier.enabled.contains(&last.taken)
    }

    /// The event at `at` is to come after the one at `last`, which is in a race with it.
    fn reverse_race(&mut self, at: usize, last: usize) {
        // What does not come after it, and then the last one: whoever can be first there will do.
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
        let (global, frame) = (&*self.global, &mut self.frames[at]);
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
            // It was not possible there yet: anything may make it so.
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

    /// What the last event keeps others from doing would never be in a race with it, for it does not
    /// happen in this run: it is to be tried in its place. Faults need no such care: those of a process
    /// are tried wherever its steps are. Unless the run ends here, by a violation: that keeps everybody
    /// from everything.
    fn backtrack_disabled(&mut self, depth: usize, process: Actor, continues: bool) {
        let mut now = Vec::new();
        match continues {
            true if self.test_options.injected_bug == InjectedBug::DisabledSteps => return,
            false if self.test_options.injected_bug == InjectedBug::EarlyEnd => return,
            true => _ = self.global.choices(&mut now),
            false => {}
        }
        let (global, frame) = (&*self.global, &mut self.frames[depth]);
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

    /// A run has come to its end.
    fn finish_execution(&mut self) -> Result<(), PathAbort> {
        self.outcomes.states += 1;
        if self.until.violation {
            // Only counted. To compare ends up to exchanging workers takes every order of them.
            self.outcomes.exact.insert(self.global.fingerprint());
        } else {
            let (hash, exact) = self.hasher.hashes(self.global);
            self.outcomes.exact.insert(exact);
            let path = self.path();
            let known = self.outcomes.terminal.entry(hash);
            known.or_insert_with(|| self.global.describe_path(&path));
        }
        self.record_violation(|this| {
            let end = this.checks.check_terminal(this.global)?;
            this.ends += u64::from(matches!(end, TerminalKind::Finished));
            Ok(())
        })?;
        Ok(())
    }

    /// Whether nothing is violated; other flaws are errors.
    fn record_violation(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<(), PathAbort>,
    ) -> Result<bool, PathAbort> {
        match step(self) {
            Ok(()) => Ok(true),
            Err(PathAbort::Violation { property, .. }) => {
                let path = self.path();
                let known = self.outcomes.violated.entry(property);
                known.or_insert_with(|| self.global.describe_path(&path));
                self.violation.get_or_insert(path);
                Ok(false)
            }
            Err(abort) => Err(abort),
        }
    }
}
