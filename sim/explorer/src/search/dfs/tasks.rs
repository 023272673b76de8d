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

/// One thread's link to the other threads of a parallel search. It lasts for one *round*, which is
/// one attempt to explore the whole state space.
pub(super) struct Member {
    round: Arc<Round>,
    id: usize,
    /// A summary of what the thread had learned after its last step. A change shows that a step has
    /// revealed something that the other threads must learn too.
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
    /// Runs the search on this thread alone and discards its result. The only purpose is to publish
    /// the paths on which the search learns something about the program, so that the threads of the
    /// next round start with that knowledge.
    pub(crate) fn scout(mut self, round: &Arc<Round>) {
        self.join(round);
        // A violation or an error recurs in the next round.
        let _ = self.run(&mut |_| ControlFlow::Continue(()));
    }

    /// Explores the tasks of a parallel search until none is left. It then replays the paths on
    /// which the other threads have learned something, and fails with a restart if that invalidates
    /// an assumption of this thread. Returns `None` if this thread got no task, or if the round has
    /// ended early.
    ///
    /// `discoveries` is the value that `discovery::count` had on this thread before its explorer
    /// was created. The facts that were counted until then belong to earlier work.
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
            // This only updates the reducer's assumptions. A request to restart can be ignored,
            // because nothing has been explored yet.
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
            // The step may have failed only because it needed data that the server did not track
            // yet. The server tracks it from now on, so that case is a restart and not a failure.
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

    /// Stores the fingerprint of the current state for this depth of the stack. If that frame is
    /// handed over, the receiving thread uses the fingerprint to verify that it has reached the
    /// same state.
    fn record_fingerprint(&mut self, depth: usize) {
        if let Some(member) = &mut self.member {
            member.fingerprints.resize(depth, 0);
            member.fingerprints.push(self.global.fingerprint());
        }
    }

    /// Called after each step of a parallel search. If the step has revealed a new fact about the
    /// program, its path is published so that the other threads can learn that fact. If another
    /// thread needs work, a part of this thread's stack is handed over. `may_continue` is false if
    /// the step has failed or requires a restart, in which case the path is always published.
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

    /// Hands over work to the other threads: the unexplored choices of the stack frame that is
    /// closest to the root and has any become a new task. The top frame is never handed over, so
    /// that this thread keeps some work and every task makes progress.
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

    /// Replays each of `paths`, so that this explorer learns the facts that another one learned on
    /// them, and then returns to the initial state. Returns false if some path could not be
    /// followed because one of its steps was not enabled.
    pub(crate) fn replay_discoveries(&mut self, paths: &[Path]) -> Result<bool, Ending> {
        self.reset_result();
        let counts = self.global.counters;
        let mut replay_all = || {
            let mut is_faithful = true;
            for path in std::iter::once(&Path::default()).chain(paths) {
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

    /// Executes and undoes each step that a process can take in the current state. The thread that
    /// published the path may have tried these steps for a reduction and learned something from
    /// them, which this thread must learn too.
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

    /// Brings the global state to the end of `path`. The prefix that `path` shares with the
    /// previously replayed path is not executed again. Each step gets a stack frame without
    /// choices, and the properties are checked in each state as in the search.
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

    /// Applies `choice` if it is in the list of enabled choices, clears that list, and returns
    /// whether the choice was applied. A clock advance is always applied, because the advances that
    /// are listed depend on which deadlines this thread has learned of so far.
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
