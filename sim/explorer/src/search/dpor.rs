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
use crate::property::check::{Checks, End};
use crate::reduction::footprints::{FootprintId, Footprints};
use crate::reduction::reduce::Broken;
use crate::selfcheck::outcomes::{Outcomes, Survey};
use crate::state::choices::is_work;
use crate::state::global::{Flaw, Phase, World};
use crate::state::graph::Packed;
use crate::state::hash::mix;
use rowlock_engine::database::Footprint;

/// Events of one run after which it gives up: the program has a loop.
const DEPTH_MAX: usize = 120;

/// Steps between two reports.
const REPORT_EVERY: u64 = 1_024;

/// The name of "something was committed" in footprints.
const COMMITTED: u64 = 0xf0f0_f0f1_0000_0001;

/// The name of the instants to which the clock may move.
const INSTANTS: u64 = 0xf0f0_f0f1_0000_0002;

/// Who does an event: a process, or the clock.
type Actor = Option<usize>;

/// A choice that sleeps, with what it touches.
type Sleeper = (Choice, FootprintId);

/// A state on the run, with the event that was taken in it.
struct Frame {
    enabled: Vec<Choice>,
    /// Whose choices are to be tried.
    backtrack: Vec<Actor>,
    taken: Choice,
    touches: FootprintId,
    /// The session in which it happened.
    session: Option<u8>,
    /// Events before this one that it depends on, directly or not, a bit each.
    after: u128,
}

/// When to give up, or to have seen enough.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Until {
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
pub(crate) struct Tested {
    /// The rule that is broken.
    pub(crate) broken: Broken,
    /// The choices of each state are tried in an order that follows from this number. Nothing may depend
    /// on the order.
    pub(crate) shuffled: Option<u64>,
}

/// What all runs come to.
#[derive(Debug)]
pub(crate) struct Runs {
    /// With the number of runs as the number of states.
    pub(crate) survey: Survey,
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
pub(crate) struct Traces<'a> {
    world: &'a mut World,
    checks: &'a mut Checks,
    until: Until,
    tested: Tested,
    footprints: Footprints,
    frames: Vec<Frame>,
    survey: Survey,
    outcomes: Outcomes,
    rules: u64,
    ends: u64,
    violation: Option<Vec<Choice>>,
}

/// How an attempt ends.
enum Ending {
    Complete,
    /// A limit was hit.
    Stopped(String),
    /// The first violation is all that is asked for.
    Violated,
    /// What is read follows other rules now: to start again.
    Again,
}

impl<'a> Traces<'a> {
    pub(crate) fn new(
        world: &'a mut World,
        checks: &'a mut Checks,
        until: Until,
        tested: Tested,
    ) -> Traces<'a> {
        Traces {
            world,
            checks,
            until,
            tested,
            footprints: Footprints::new(),
            frames: Vec::new(),
            survey: Survey::default(),
            outcomes: Outcomes::default(),
            rules: 0,
            ends: 0,
            violation: None,
        }
    }

    /// Runs them all.
    pub(crate) fn run(mut self, progress: &mut OnProgress<'_>) -> Result<Runs, ExploreError> {
        let mark = self.world.mark();
        self.world.tracking = true;
        let result = loop {
            self.rules = self.world.db.rules_version();
            let result = self.explore(&mut Vec::new(), None, progress);
            self.world.undo_to(mark);
            match result {
                Ok(Ending::Again) => {
                    let transitions = self.survey.transitions;
                    self.frames.clear();
                    self.ends = 0;
                    self.violation = None;
                    self.survey = Survey {
                        transitions,
                        ..Survey::default()
                    };
                }
                other => break other,
            }
        };
        self.world.tracking = false;
        let mut runs = Runs {
            survey: self.survey,
            ends: self.ends,
            violation: self.violation,
            unsupported: None,
            stopped: None,
        };
        match result {
            Ok(Ending::Stopped(limit)) => runs.stopped = Some(limit),
            Ok(_) => {}
            Err(Flaw::Error(error)) => return Err(error),
            Err(Flaw::Unsupported(what)) => runs.unsupported = Some(what),
            Err(Flaw::Violation { .. }) => unreachable!("violations are noted"),
        }
        Ok(runs)
    }

    fn explore(
        &mut self,
        asleep: &mut Vec<Sleeper>,
        committed: Option<u64>,
        progress: &mut OnProgress<'_>,
    ) -> Result<Ending, Flaw> {
        let saw_uncommitted = self.checks.sees_uncommitted();
        self.noted(|this| this.checks.state_behind(this.world, committed))?;
        if self.checks.sees_uncommitted() != saw_uncommitted {
            return Ok(Ending::Again);
        }
        let mut enabled = Vec::new();
        let work = self.world.choices(&mut enabled);
        if !work && !World::may_advance(&enabled) {
            self.end()?;
        }
        if let Some(salt) = self.tested.shuffled {
            let depth = self.frames.len() as u64;
            enabled.sort_by_cached_key(|choice| mix(depth, Packed::from(*choice).word(), salt));
        }
        let awake = |asleep: &[Sleeper], choice: &Choice| {
            asleep.iter().all(|(sleeper, _)| sleeper != choice)
        };
        // Faults need not happen: a run goes on by work, and may end with faults left.
        let can = |choice: &&Choice| awake(asleep, choice);
        let work = enabled
            .iter()
            .find(|choice| is_work(**choice) && can(choice));
        let Some(first) = work.or_else(|| enabled.iter().find(can)) else {
            return Ok(self.seen_enough().unwrap_or(Ending::Complete));
        };
        if let Some(ending) = self.seen_enough() {
            return Ok(ending);
        }
        let depth = self.frames.len();
        let depth_max = DEPTH_MAX.min(self.until.depth as usize);
        if depth >= depth_max {
            return Ok(Ending::Stopped(format!("a run of {depth_max} events")));
        }
        let mut backtrack = vec![self.world.process_of(*first)];
        if World::may_advance(&enabled) && !backtrack.contains(&None) {
            // When all are done the clock does not move any more: it is moved wherever it can be.
            backtrack.push(None);
        }
        if !is_work(*first) {
            // Who spends the last fault keeps the others from theirs: nobody's is left out.
            for choice in &enabled {
                let process = self.world.process_of(*choice);
                if !backtrack.contains(&process) {
                    backtrack.push(process);
                }
            }
        }
        let frame = Frame {
            backtrack,
            taken: *first,
            touches: FootprintId::EVERYTHING,
            session: None,
            after: 0,
            enabled,
        };
        self.frames.push(frame);
        loop {
            let frame = &self.frames[depth];
            let wanted = |choice: &&Choice| {
                frame.backtrack.contains(&self.world.process_of(**choice)) && awake(asleep, choice)
            };
            let Some(choice) = frame.enabled.iter().find(wanted).copied() else {
                break;
            };
            let ending = self.take(depth, choice, asleep, progress)?;
            if !matches!(ending, Ending::Complete) {
                return Ok(ending);
            }
        }
        self.frames.pop();
        Ok(Ending::Complete)
    }

    /// Takes a choice, and everything behind it; then it sleeps.
    fn take(
        &mut self,
        depth: usize,
        choice: Choice,
        asleep: &mut Vec<Sleeper>,
        progress: &mut OnProgress<'_>,
    ) -> Result<Ending, Flaw> {
        self.survey.transitions += 1;
        if let Some(limit) = self.limit(progress) {
            return Ok(Ending::Stopped(limit));
        }
        let mark = self.world.mark();
        let committed = self.world.db.committed_version();
        let process = self.world.process_of(choice);
        let instants = self.instants();
        self.frames[depth].taken = choice;
        let goes_on = self.noted(|this| this.world.apply(choice))?;
        let touches = self.touched(choice, process, committed, &instants, goes_on);
        if self.world.db.rules_version() != self.rules {
            return Ok(Ending::Again);
        }
        self.frames[depth].touches = touches;
        self.frames[depth].session = self.world.happened.session;
        self.order(depth, process);
        self.keep_from(depth, process, goes_on);
        let mut ending = self.seen_enough().unwrap_or(Ending::Complete);
        if goes_on {
            let mut still = Vec::new();
            for (sleeper, theirs) in asleep.iter() {
                if !self.footprints.conflict(*theirs, touches) {
                    still.push((*sleeper, *theirs));
                }
            }
            ending = self.explore(&mut still, Some(committed), progress)?;
        }
        self.frames.truncate(depth + 1);
        self.world.undo_to(mark);
        asleep.push((choice, touches));
        Ok(ending)
    }

    /// Whether a violation has been met that was all that is asked for.
    fn seen_enough(&self) -> Option<Ending> {
        (self.until.violation && self.violation.is_some()).then_some(Ending::Violated)
    }

    /// The limit that is hit, if one is.
    fn limit(&self, progress: &mut OnProgress<'_>) -> Option<String> {
        if self.survey.transitions > self.until.transitions {
            return Some(format!("{} steps", self.until.transitions));
        }
        if self.survey.states >= self.until.runs {
            return Some(format!("{} runs", self.until.runs));
        }
        if !self.survey.transitions.is_multiple_of(REPORT_EVERY) {
            return None;
        }
        let report = Progress {
            states: 0,
            transitions: self.survey.transitions,
            depth: self.frames.len() as u32,
            executions: self.survey.states,
            memory_bytes: self.world.bytes()
                + self.footprints.bytes()
                + self.survey.exact.len() as u64 * 32,
        };
        report.report(self.until.memory_bytes, progress)
    }

    fn touched(
        &mut self,
        choice: Choice,
        process: Actor,
        committed: u64,
        instants: &[i64],
        goes_on: bool,
    ) -> FootprintId {
        let mut footprint = self.world.take_footprint();
        // A property that looks at locks or sessions sees more than what is committed: any step.
        let clear = self.world.db.footprints_are_shown()
            && !self.checks.sees_uncommitted()
            && goes_on
            && process.is_some()
            && !matches!(choice, Choice::Advance(_));
        if !clear {
            return FootprintId::EVERYTHING;
        }
        if self.world.db.committed_version() != committed && !self.checks.properties.is_empty() {
            footprint.writes.push(COMMITTED);
        }
        self.touch_instants(process, instants, &mut footprint);
        footprint.writes.sort_unstable();
        footprint.writes.dedup();
        self.footprints.number(&footprint)
    }

    /// Deadlines in the server, if the clock may still move.
    fn instants(&self) -> Vec<i64> {
        let mut instants = Vec::new();
        if self.world.budget.clock > 0 {
            self.world.db.deadlines(&mut instants);
        }
        instants
    }

    /// The clock moves only as long as a process runs, and to instants that its process sees. So a process that
    /// ends keeps the clock from moving to a deadline that another one is about to bring: these depend on
    /// each other.
    fn touch_instants(&self, process: Actor, before: &[i64], footprint: &mut Footprint) {
        if self.world.budget.clock == 0 || self.tested.broken == Broken::Instants {
            return;
        }
        let ends = process.is_some_and(|at| self.world.processes[at].phase != Phase::Running);
        if self
            .instants()
            .iter()
            .any(|instant| !before.contains(instant))
        {
            footprint.writes.push(INSTANTS);
        } else if ends {
            footprint.reads.push(INSTANTS);
            footprint.reads.sort_unstable();
        }
    }

    /// What the last event comes after, and with which events it is in a race: those are to come the
    /// other way round in another run.
    fn order(&mut self, depth: usize, process: Actor) {
        let touches = self.frames[depth].touches;
        let mut after = 0u128;
        let mut races = Vec::new();
        for at in (0..depth).rev() {
            let theirs = self.frames[at].touches;
            let same = self.world.process_of(self.frames[at].taken) == process;
            if !same && !self.footprints.conflict(theirs, touches) {
                continue;
            }
            if after & (1 << at) == 0 && (!same || self.came_later(at, depth)) {
                races.push(at);
            }
            after |= 1 << at | self.frames[at].after;
        }
        self.frames[depth].after = after;
        for at in races {
            self.reverse(at, depth);
        }
    }

    /// Whether the last event, by the server in one session, was not possible yet when its process did something
    /// in another session: had it been possible earlier, either could have come first.
    fn came_later(&self, at: usize, last: usize) -> bool {
        let (earlier, last) = (&self.frames[at], &self.frames[last]);
        self.tested.broken != Broken::Sessions
            && is_work(last.taken)
            && !matches!(last.taken, Choice::Step(..))
            && earlier.session != last.session
            && !earlier.enabled.contains(&last.taken)
    }

    /// The event at `at` is to come after the one at `last`, which is in a race with it.
    fn reverse(&mut self, at: usize, last: usize) {
        // What does not come after it, and then the last one: whoever can be first there will do.
        let behind = 1u128 << at;
        let rest: Vec<usize> = (at + 1..last)
            .filter(|other| self.frames[*other].after & behind == 0)
            .chain([last])
            .collect();
        let mut among = 0u128;
        for other in &rest {
            among |= 1 << other;
        }
        let mut first: Vec<Actor> = Vec::new();
        for other in &rest {
            let process = self.world.process_of(self.frames[*other].taken);
            if self.frames[*other].after & among == 0 && !first.contains(&process) {
                first.push(process);
            }
        }
        let (world, frame) = (&*self.world, &mut self.frames[at]);
        if first
            .iter()
            .any(|process| frame.backtrack.contains(process))
        {
            return;
        }
        let can = |process: &Actor| {
            let mut enabled = frame.enabled.iter();
            enabled.any(|choice| world.process_of(*choice) == *process)
        };
        match first.iter().find(|process| can(process)) {
            Some(process) => frame.backtrack.push(*process),
            // It was not possible there yet: anything may make it so.
            None => {
                for choice in &frame.enabled {
                    let process = world.process_of(*choice);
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
    fn keep_from(&mut self, depth: usize, process: Actor, goes_on: bool) {
        let mut now = Vec::new();
        match goes_on {
            true if self.tested.broken == Broken::KeptFrom => return,
            false if self.tested.broken == Broken::CutShort => return,
            true => _ = self.world.choices(&mut now),
            false => {}
        }
        let (world, frame) = (&*self.world, &mut self.frames[depth]);
        for choice in &frame.enabled {
            let theirs = world.process_of(*choice);
            let kept = !goes_on || (is_work(*choice) && !now.contains(choice));
            if kept && theirs != process && !frame.backtrack.contains(&theirs) {
                frame.backtrack.push(theirs);
            }
        }
    }

    fn path(&self) -> Vec<Choice> {
        self.frames.iter().map(|frame| frame.taken).collect()
    }

    /// A run has come to its end.
    fn end(&mut self) -> Result<(), Flaw> {
        self.survey.states += 1;
        if self.until.violation {
            // Only counted. To compare ends up to exchanging workers takes every order of them.
            self.survey.exact.insert(self.world.fingerprint());
        } else {
            let (hash, exact) = self.outcomes.of(self.world);
            self.survey.exact.insert(exact);
            let path = self.path();
            let known = self.survey.terminal.entry(hash);
            known.or_insert_with(|| self.world.in_words(&path));
        }
        self.noted(|this| {
            let end = this.checks.end(this.world)?;
            this.ends += u64::from(matches!(end, End::Over));
            Ok(())
        })?;
        Ok(())
    }

    /// Whether nothing is violated; other flaws are errors.
    fn noted(&mut self, step: impl FnOnce(&mut Self) -> Result<(), Flaw>) -> Result<bool, Flaw> {
        match step(self) {
            Ok(()) => Ok(true),
            Err(Flaw::Violation { property, .. }) => {
                let path = self.path();
                let known = self.survey.violated.entry(property);
                known.or_insert_with(|| self.world.in_words(&path));
                self.violation.get_or_insert(path);
                Ok(false)
            }
            Err(flaw) => Err(flaw),
        }
    }
}
