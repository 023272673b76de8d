//! One thread's part in a [parallel search](crate::search::parallel): it replays paths, explores
//! tasks, and hands over parts of its stack.

use std::ops::ControlFlow;
use std::sync::Arc;

use rowlock_model::schedule::Choice;

use super::{Frame, NO_STATE, REPORT_EVERY, Search, SearchResult, Stop, StopCondition};
use crate::progress::Progress;
use crate::search::outcomes::OutcomeSet;
use crate::search::parallel::round::{Branch, Ending, Knowledge, Path, Round, Step, Task};
use crate::state::global::{GlobalMark, PathAbort};
use crate::state::learned::Counters;
use crate::state::visited::Visited;

/// The link from a search to the other threads of its round.
pub(super) struct Member {
    round: Arc<Round>,
    id: usize,
    /// The thread's assumptions after its last step.
    knowledge: Knowledge,
    /// The fingerprints of the states on the stack.
    fingerprints: Vec<u128>,
}

/// The result of replaying a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replayed {
    /// The search is in the last state of the path.
    Completed,
    /// The path violates a property.
    Violated,
    /// A step is not enabled, as may happen if the path was found under other assumptions.
    Diverged,
}

impl From<Stop> for Ending {
    fn from(stop: Stop) -> Ending {
        match stop {
            Stop::Restart => Ending::Restart,
            Stop::Abort(abort) => Ending::Failed(format!("{abort:?}")),
        }
    }
}

impl Frame {
    fn step(&self) -> Option<Step> {
        Some(Step {
            choice: self.taken?,
            merged: self.merged.clone(),
        })
    }
}

impl Search<'_> {
    /// Searches alone, only to publish what the first states reveal.
    pub(crate) fn scout(mut self, round: &Arc<Round>) {
        self.join(round);
        // A violation or an error recurs in the next round.
        let _ = self.run(&mut |_| ControlFlow::Continue(()));
    }

    /// Explores tasks until none is left, and checks that the discoveries of the other threads leave
    /// the assumptions of this one intact. Returns `None` if this thread got no task.
    ///
    /// `discoveries` is the thread's count of them from before its explorer was created.
    pub(crate) fn work(
        mut self,
        round: &Arc<Round>,
        discoveries: u64,
    ) -> Result<Option<SearchResult>, Ending> {
        self.visited = Visited::Shared(Arc::clone(&round.visited));
        if let Some(reducer) = &mut self.reducer {
            reducer.share_sleep_sets(Arc::clone(&round.sleep_sets));
        }
        let root = self.begin();
        self.replay_discoveries(&round.earlier)?;
        if let Some(reducer) = &mut self.reducer {
            // This only updates the rules, because nothing has been explored yet.
            let _ = reducer.check_assumptions(self.global);
        }
        self.rules_version = self.global.rules_version();
        round.agree_on(Knowledge::of(self.global).since(discoveries))?;
        self.reset_result();
        self.global.counters = Counters::default();
        let id = self.join(round);
        let mut has_worked = false;
        while let Some(task) = round.take_task() {
            has_worked = true;
            self.explore_task(task, root, round)?;
            self.global.undo_to(root);
            round.finish_task();
        }
        if !has_worked || round.has_ended() {
            return Ok(None);
        }
        let result = std::mem::take(&mut self.result);
        if !self.replay_discoveries(&round.discoveries_except(Some(id)))? {
            return Err(Ending::Failed("a discovery has diverged".to_owned()));
        }
        self.check_assumptions()?;
        Ok(Some(result))
    }

    fn join(&mut self, round: &Arc<Round>) -> usize {
        let id = round.next_member();
        self.member = Some(Member {
            round: Arc::clone(round),
            id,
            knowledge: Knowledge::of(self.global),
            fingerprints: Vec::new(),
        });
        id
    }

    fn reset_result(&mut self) {
        self.keeps_graph = false;
        self.result = SearchResult {
            outcomes: (self.until == StopCondition::Exhausted).then(OutcomeSet::default),
            ..SearchResult::default()
        };
    }

    fn explore_task(&mut self, task: Task, root: GlobalMark, round: &Round) -> Result<(), Ending> {
        let progress = &mut |report: &Progress| {
            round.add_progress(REPORT_EVERY, report.depth);
            ControlFlow::Continue(())
        };
        let explored = match task {
            Task::Root => {
                self.record_fingerprint(0);
                self.explore(root, progress)
            }
            Task::Branch(branch) => {
                self.enter_branch(branch)?;
                self.drain_stack(progress)
            }
        };
        if let Err(Stop::Abort(PathAbort::Unsupported(_))) = explored {
            // The step may only have lacked data that the server tracks from now on.
            self.check_assumptions()?;
        }
        explored?;
        match self.result.stopped.take() {
            None => Ok(()),
            Some(limit) if self.result.violations.is_empty() => Err(Ending::Failed(limit)),
            Some(_) => Err(Ending::Violation(std::mem::take(
                &mut self.result.violation_path,
            ))),
        }
    }

    /// Rebuilds the stack frame that another thread has handed over.
    fn enter_branch(&mut self, branch: Branch) -> Result<(), Ending> {
        let counts = self.global.counters;
        let replayed = self.replay(&branch.path)?;
        self.global.counters = counts;
        self.check_assumptions()?;
        // The shared table is meaningless unless all threads compute the same fingerprints.
        if replayed != Replayed::Completed || self.global.fingerprint() != branch.fingerprint {
            return Err(Ending::Failed("the threads disagree on a state".to_owned()));
        }
        self.record_fingerprint(self.stack.len());
        if let Some(reducer) = &mut self.reducer {
            branch
                .asleep
                .into_iter()
                .for_each(|entry| reducer.import(entry));
        }
        self.reenter(NO_STATE, self.global.mark(), &branch.choices, 0);
        Ok(())
    }

    /// Notes that the current state is at this depth of the stack.
    fn record_fingerprint(&mut self, depth: usize) {
        if let Some(member) = &mut self.member {
            member.fingerprints.resize(depth, 0);
            member.fingerprints.push(self.global.fingerprint());
        }
    }

    /// Called after each step. Publishes the step's path if it has revealed something, and hands over
    /// work if another thread needs some. `may_continue` is false if the step ends the round.
    #[inline(never)]
    pub(super) fn cooperate(&mut self, may_continue: bool) {
        let Some(member) = &mut self.member else {
            return;
        };
        let knowledge = Knowledge::of(self.global);
        if knowledge != member.knowledge || !may_continue {
            member.knowledge = knowledge;
            let path = self.stack.iter().filter_map(Frame::step).collect();
            member.round.publish(member.id, path);
        }
        if !may_continue || matches!(self.visited, Visited::Local(_)) {
            return;
        }
        let needs_task = member.round.needs_task();
        if self.stack.last().is_some_and(|frame| frame.taken.is_none()) {
            self.record_fingerprint(self.stack.len() - 1);
        }
        if needs_task {
            self.hand_over();
        }
    }

    /// Turns the remaining choices of the lowest frame that has any into a task. The top frame is
    /// never handed over, so that every task makes progress.
    fn hand_over(&mut self) {
        let has_choices = |pair: &[Frame]| pair[0].next < pair[1].choices;
        let (Some(at), Some(member)) = (self.stack.windows(2).position(has_choices), &self.member)
        else {
            return;
        };
        let frame = &self.stack[at];
        let above = &self.stack[at + 1];
        let asleep = self.reducer.iter().flat_map(|reducer| {
            let entries = &reducer.sleep_stack[frame.sleep_start..above.sleep_start];
            entries
                .iter()
                .chain(&frame.explored)
                .map(|entry| reducer.export(*entry))
        });
        member.round.add_task(Branch {
            path: self.stack[..at].iter().filter_map(Frame::step).collect(),
            fingerprint: member.fingerprints[at],
            choices: self.choices[frame.next..above.choices].to_vec(),
            asleep: asleep.collect(),
        });
        self.stack[at].next = self.stack[at + 1].choices;
    }

    /// Learns what the search learned on each of `paths`, and returns to the initial state. Returns
    /// whether none of them has diverged.
    pub(crate) fn replay_discoveries(&mut self, paths: &[Path]) -> Result<bool, Ending> {
        self.reset_result();
        let counts = self.global.counters;
        let mut replay_all = || {
            let mut is_faithful = true;
            for path in std::iter::once(&Path::new()).chain(paths) {
                match self.replay(path)? {
                    Replayed::Completed => self.try_steps(),
                    other => {
                        is_faithful &= other != Replayed::Diverged;
                        self.backtrack_to(0);
                    }
                }
            }
            Ok(is_faithful)
        };
        let result = replay_all();
        self.backtrack_to(0);
        self.global.counters = counts;
        result
    }

    /// Takes and undoes each step that a process can take. A reduction may have done the same in this
    /// state, and learned something from it.
    fn try_steps(&mut self) {
        let mut choices = Vec::new();
        self.global.choices(&mut choices);
        for step in choices.iter().filter(|c| matches!(c, Choice::Step(..))) {
            let mark = self.global.mark();
            // The search reports the failure of a step when it takes that step.
            let _ = self.global.apply(*step);
            self.global.db.end_footprint();
            self.global.undo_to(mark);
        }
    }

    /// Returns whether `path` violates a property, and returns to the initial state.
    pub(crate) fn is_violated_by(&mut self, path: &[Choice]) -> bool {
        self.reset_result();
        let step = |choice: &Choice| Step {
            choice: *choice,
            merged: Vec::new(),
        };
        let replayed = self.replay(&Path::from_iter(path.iter().map(step)));
        self.backtrack_to(0);
        matches!(replayed, Ok(Replayed::Violated))
    }

    /// Moves to the end of `path`, starting from the part that it shares with the previous one. Each
    /// step gets a frame without choices, and each state is checked as the search would check it.
    fn replay(&mut self, path: &[Step]) -> Result<Replayed, Stop> {
        let is_same = |(frame, step): &(&Frame, &Step)| {
            frame.taken == Some(step.choice) && frame.merged == step.merged
        };
        let shared = self.stack.iter().zip(path).take_while(is_same).count();
        self.backtrack_to(shared);
        let observed = self.global.observation_count();
        let replayed = self.replay_steps(&path[shared..]);
        self.choices.clear();
        self.global.db.end_footprint();
        match replayed {
            Err(Stop::Abort(PathAbort::Violation { .. })) => Ok(Replayed::Violated),
            Err(Stop::Abort(PathAbort::Unsupported(_)))
                if self.global.observation_count() != observed =>
            {
                self.backtrack_to(0);
                self.replay(path)
            }
            other => other,
        }
    }

    fn replay_steps(&mut self, steps: &[Step]) -> Result<Replayed, Stop> {
        self.check_and_expand(None)?;
        for step in steps {
            let committed = self.global.db.committed_version();
            self.push(NO_STATE, self.global.mark(), 0, committed, 0);
            let frame = self.stack.last_mut().expect("a frame was pushed");
            frame.taken = Some(step.choice);
            frame.merged = step.merged.clone();
            if !self.apply_if_listed(step.choice)? {
                return Ok(Replayed::Diverged);
            }
            if let Some(reducer) = &mut self.reducer {
                reducer.record_footprint(self.global, step.choice)?;
            }
            for choice in &step.merged {
                self.global.choices(&mut self.choices);
                if !self.apply_if_listed(*choice)? {
                    return Ok(Replayed::Diverged);
                }
                self.global.db.end_footprint();
            }
            self.check_and_expand(Some(committed))?;
        }
        Ok(Replayed::Completed)
    }

    /// Empties the list of choices, and applies `choice` if it was among them. A clock advance is
    /// valid even if it is not listed, which depends on the deadlines that are known.
    fn apply_if_listed(&mut self, choice: Choice) -> Result<bool, PathAbort> {
        let is_listed = matches!(choice, Choice::Advance(_)) || self.choices.contains(&choice);
        self.choices.clear();
        if is_listed {
            self.global.apply(choice)?;
        }
        Ok(is_listed)
    }

    /// Undoes all but the first `len` steps of a replayed path.
    fn backtrack_to(&mut self, len: usize) {
        if let Some(frame) = self.stack.get(len) {
            self.global.undo_to(frame.mark);
            self.stack.truncate(len);
        }
    }
}
