//! Replays a sequence of choices and records the effect of each.

use rowlock_model::blame::Blame;
use rowlock_model::finding::Finding;
use rowlock_model::inspection::Trace;
use rowlock_model::preemption::PausePoint;
use rowlock_model::program::{START_STEP, TIMER_STEP};
use rowlock_model::schedule::{Choice, Event, RequestId, Schedule};
use rowlock_model::verdict::Violation;
use rowlock_model::{Outcome, Property};

use super::pauses::{LongestPause, PauseLog};
use crate::error::ExploreError;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::recorder::Recorder;
use crate::runtime::{RequestOrigin, response_outcome};
use crate::state::episodes::OUTAGE_START_REQUEST;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::programs::START_REQUEST;
use crate::state::trie::NodeId;

/// The result of replaying a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayResult {
    /// The events with their statements and outcomes, up to the first violation.
    pub schedule: Schedule,
    /// The violated property and a description of the violation.
    pub violation: Option<(Property, String)>,
    /// The kind of problem and what it affects, if a built-in check has classified the violation.
    /// See [`Violation::finding`].
    pub finding: Option<Finding>,
    /// The statements that caused the violation; see [`Violation::blame`]. They are derived only if
    /// the replay had a [`Recorder`], and their source locations and signatures are not filled in
    /// yet.
    pub blame: Vec<Blame>,
    /// For each pair in `blame`, the statements inside stored functions that it stands for.
    pub(crate) inner_blame: Vec<crate::recorder::InnerBlame>,
    /// The status of each HTTP response, with the target if it is a redirect, in the order of the
    /// processes. See [`Violation::answers`].
    pub answers: Vec<String>,
    /// The outcome of the run together with that of the most similar run in which the processes run
    /// one after another. It is present only if the replay was recorded and has a finding.
    #[doc(hidden)]
    pub contrast: Option<rowlock_oracle::Contrast>,
    /// The indexes of the events that are relevant to the violation.
    pub relevant_events: Vec<usize>,
    /// The label of each external program that printed something, with its output.
    pub output: Vec<(String, String)>,
    /// For each event that sends or completes a request of an external program: the index of the
    /// event, the index of the process, and the value with which the program can look up the call
    /// stack of the request.
    #[doc(hidden)]
    pub origins: Vec<(usize, usize, RequestOrigin)>,
    /// For each event that belongs to a call of a session's method in Rust code: the index of the
    /// event, and the source location of that call.
    #[doc(hidden)]
    pub callers: Vec<(usize, &'static std::panic::Location<'static>)>,
    /// Whether all processes had finished at the end.
    pub finished: bool,
    /// The longest pause of a process, if there are programs and one was paused.
    pub longest_pause: Option<LongestPause>,
    /// The server's state at each step, if the explorer was asked to record it.
    pub trace: Option<Box<Trace>>,
}

impl ReplayResult {
    /// Returns the run as a counterexample, if it violates a property.
    pub fn into_violation(self) -> Option<Violation> {
        let (property, detail) = self.violation?;
        Some(Violation {
            relevant_events: self.relevant_events,
            output: self.output,
            trace: self.trace,
            finding: self.finding,
            blame: self.blame,
            answers: self.answers,
            ..Violation::new(property, detail, self.schedule)
        })
    }
}

impl GlobalState {
    /// Replays `choices` from the current state, which is restored afterwards.
    pub(crate) fn replay(
        &mut self,
        checks: &mut PropertyChecker,
        choices: &[Choice],
    ) -> Result<ReplayResult, ExploreError> {
        let steps: Vec<_> = choices.iter().map(|choice| (*choice, None)).collect();
        self.replay_steps(checks, &steps, None)
    }

    /// Like [`replay`](Self::replay), but takes a schedule. A schedule identifies the points at
    /// which statements are preempted by their descriptions instead of their numbers.
    pub(crate) fn replay_schedule(
        &mut self,
        checks: &mut PropertyChecker,
        schedule: &Schedule,
        recorder: Option<Recorder>,
    ) -> Result<ReplayResult, ExploreError> {
        let steps = schedule.events.iter().map(|event| match &event.outcome {
            Some(Outcome::Pauses(point)) => (event.choice, point.as_ref()),
            _ => (event.choice, None),
        });
        self.set_preemptions(self.state.budget.preemptions.max(schedule.preemptions()));
        let steps = Vec::from_iter(steps);
        // A run in which the clock advances is compared with serial runs that have the same
        // advances. A replay with a recorder cannot start again if those are missing, so a plain
        // replay requests them first.
        let advances = steps
            .iter()
            .any(|(choice, _)| matches!(choice, Choice::Advance(_)));
        if recorder.is_some() && self.race.is_some() && advances {
            self.replay_steps(checks, &steps, None)?;
        }
        self.replay_steps(checks, &steps, recorder)
    }

    fn replay_steps(
        &mut self,
        checks: &mut PropertyChecker,
        choices: &[(Choice, Option<&PausePoint>)],
        recorder: Option<Recorder>,
    ) -> Result<ReplayResult, ExploreError> {
        self.learn_wanted_jumps()?;
        // A recorder makes the server track everything from the start.
        let observed = recorder.is_none().then(|| self.observation_count());
        let mark = self.mark();
        self.config.recording = true;
        let result = self.replay_from_here(checks, choices, recorder);
        self.config.recording = false;
        self.undo_to(mark);
        if observed.is_some_and(|count| count != self.observation_count()) {
            return self.replay_steps(checks, choices, None);
        }
        match result {
            Ok(replayed) => Ok(replayed),
            Err(PathAbort::Error(error)) => Err(error),
            Err(PathAbort::Unsupported(unsupported)) => Err(ExploreError::Unsupported(unsupported)),
            Err(PathAbort::Violation { .. }) => {
                unreachable!("violations are recorded, not propagated")
            }
        }
    }

    fn replay_from_here(
        &mut self,
        checks: &mut PropertyChecker,
        choices: &[(Choice, Option<&PausePoint>)],
        mut recorder: Option<Recorder>,
    ) -> Result<ReplayResult, PathAbort> {
        if let Some(recorder) = &mut recorder {
            recorder.add_state(&mut self.db);
        }
        let mut replayed = ReplayResult::default();
        let mut histories = vec![self.state.monitor_states.clone()];
        let mut enabled = Vec::new();
        let mut pauses = PauseLog::default();
        let mut visited: Vec<_> = (0..)
            .zip(self.config.initial_nodes.iter().copied())
            .collect();
        let mut abort = checks.check_state(self).err();
        for (at, (choice, point)) in choices.iter().enumerate() {
            if abort.is_some() {
                break;
            }
            enabled.clear();
            self.choices(&mut enabled);
            // The search that found the schedule may have learned of deadlines from statements that
            // have not run yet in this replay. Those deadlines determine which clock advances are
            // listed and when a paused program may resume, so such choices are accepted even if
            // they are not listed.
            let has_programs = self.config.has_programs;
            let has_clock_budget =
                has_programs || (self.state.budget.clock > 0 && !self.is_complete());
            let is_valid = if self.config.is_live {
                self.is_live_choice(*choice, &enabled)
            } else {
                is_enabled(*choice, &enabled, has_clock_budget)
                    || (has_programs && self.is_possible(*choice))
            };
            if !is_valid {
                return Err(PathAbort::Error(ExploreError::Schedule {
                    number: at + 1,
                    event: self.describe(*choice),
                    enabled: self.describe_all(&enabled),
                }));
            }
            if let Some(recorder) = &mut recorder {
                recorder.marks.push(self.mark());
                if matches!(choice, Choice::Advance(1..)) {
                    self.record_advance(recorder);
                }
            }
            let committed = self.db.committed_version();
            let preempted = choice.as_run().zip(*point);
            let preempted = preempted.and_then(|(run, point)| self.preemption_named(run, point));
            abort = self.apply(preempted.unwrap_or(*choice)).err();
            pauses.record(self, *choice);
            replayed
                .schedule
                .events
                .push(self.last_event(choice.uninterrupted()));
            self.add_origin(at, &mut replayed);
            if let Some(recorder) = &mut recorder {
                if matches!(choice, Choice::Step(..)) {
                    recorder.classify_step(at, &mut self.db, &self.traces);
                }
                if self.is_reply_discarded() {
                    recorder.side_effects.discarded.push(at);
                }
                recorder.add_events(&self.traces);
                recorder.add_state(&mut self.db);
            }
            histories.push(self.state.monitor_states.clone());
            // A program that starts late has not printed anything before.
            if let Choice::Step(process, RequestId(START_REQUEST | OUTAGE_START_REQUEST)) = choice {
                visited.retain(|(owner, _)| *owner != process.0);
            }
            visited.extend(&self.effects.entered);
            if abort.is_none() {
                abort = checks.check_after_step(self, Some(committed)).err();
            }
        }
        replayed.longest_pause = pauses.longest();
        replayed.output = self.program_output(&visited);
        replayed.answers = self.response_statuses();
        let was_aborted = abort.is_some();
        if abort.is_none() {
            enabled.clear();
            let work = self.choices(&mut enabled);
            if self.config.is_live || (!work && !GlobalState::may_advance(&enabled)) {
                match checks.check_terminal(self) {
                    Ok(end) => replayed.finished = end == TerminalKind::Finished,
                    Err(found) => abort = Some(found),
                }
            }
        }
        match abort {
            None => {}
            Some(PathAbort::Violation {
                property,
                detail,
                finding,
            }) => {
                replayed.finding = finding;
                replayed.relevant_events = self.relevant_events(&property, &histories, was_aborted);
                replayed.violation = Some((property, detail));
            }
            Some(abort) => return Err(abort),
        }
        if let Some(recorder) = recorder {
            self.finish_recording(recorder, checks, &mut replayed);
        }
        if let Some(trace) = &mut replayed.trace {
            trace.last_recorded_steps = self.last_recorded_steps(&visited);
        }
        Ok(replayed)
    }

    /// Returns what the external programs printed before their first steps.
    pub(crate) fn initial_output(&self) -> Vec<(String, String)> {
        let visited: Vec<_> = (0..)
            .zip(self.config.initial_nodes.iter().copied())
            .collect();
        self.program_output(&visited)
    }

    /// Returns the name of each external program that printed something in a run, with its output.
    /// `visited` lists the states that the processes passed through, each as a process index and a
    /// node of its recorded behavior.
    fn program_output(&self, visited: &[(u8, NodeId)]) -> Vec<(String, String)> {
        let outputs = self.config.actors.iter().zip(0..).map(|(actor, process)| {
            let nodes = visited.iter().filter(|(owner, _)| *owner == process);
            let parts = nodes.map(|(_, node)| self.tries[actor.trie].node(*node).output());
            (actor.name.to_string(), parts.collect::<String>())
        });
        outputs.filter(|(_, text)| !text.is_empty()).collect()
    }

    /// Returns the name of each external program, with the number that its last step of the run has
    /// in its recording, for [`Trace::last_recorded_steps`]. `visited` lists the states that the
    /// processes passed through, each with the index of its process.
    fn last_recorded_steps(&self, visited: &[(u8, NodeId)]) -> Vec<(String, usize)> {
        let actors = self.config.actors.iter().zip(0..);
        let steps = actors.filter_map(|(actor, process)| {
            let trie = &self.tries[actor.trie];
            let mut nodes = visited.iter().rev().filter(|(owner, _)| *owner == process);
            let step = nodes.find_map(|(_, node)| trie.node(*node).recorded_step())?;
            Some((actor.name.to_string(), step))
        });
        steps.collect()
    }

    /// Returns the events that changed the state of the monitor of `property`, plus the last event
    /// if it triggered the violation (`was_aborted`).
    fn relevant_events(
        &self,
        property: &Property,
        histories: &[Vec<u32>],
        was_aborted: bool,
    ) -> Vec<usize> {
        let is_anomaly = |guarantee: &rowlock_model::Guarantee| property == guarantee;
        if let Some(history) = &self.state.history
            && rowlock_model::Guarantee::ANOMALIES.iter().any(is_anomaly)
        {
            return history.cycle_events.clone();
        }
        let Some(monitor) = self.monitors.iter().position(|m| m.property() == *property) else {
            return Vec::new();
        };
        let events = histories.len() - 1;
        let is_counted = |at: usize| {
            let [before, after, last] = [at, at + 1, events].map(|at| histories[at][monitor]);
            // In episodes, most events that the monitor counts belong to other jobs than the
            // one that violates the property.
            if self.config.is_live {
                self.monitors[monitor].contributes(before, after, last)
            } else {
                before != after
            }
        };
        (0..events)
            .filter(|at| is_counted(*at) || (was_aborted && at + 1 == events))
            .collect()
    }

    /// Describes the last choice as a schedule event.
    pub(crate) fn last_event(&self, choice: Choice) -> Event {
        let happened = &self.effects;
        let session = happened.session.map(usize::from);
        let actor = match (choice, session, happened.process) {
            (Choice::Crash(_), _, Some(p)) | (_, None, Some(p)) => {
                self.config.actors[usize::from(p)].name.clone()
            }
            (_, Some(conn), _) => self.session_name(conn),
            (_, None, None) => "".into(),
        };
        let sent = matches!(choice, Choice::Step(..) | Choice::LoseConnection(..));
        let request = happened.request.and_then(|(node, at)| {
            let process = usize::from(happened.process?);
            let trie = &self.tries[self.config.actors[process].trie];
            Some(trie.node(node).host_request(at).clone())
        });
        let request = request.filter(|_| sent);
        let statement = request.and_then(|request| request.recorded(self.db.dialect()));
        Event {
            choice,
            actor,
            step: match choice {
                Choice::Step(_, RequestId(START_REQUEST)) => Some(START_STEP.into()),
                _ if self.config.is_live && self.was_silent_timer() => Some(TIMER_STEP.into()),
                _ => self.step_label(happened),
            },
            statement,
            outcome: self.last_outcome(session),
        }
    }

    /// Records where in the code the request of the last choice was made, so that a report can show
    /// its source line. `event` is the index of that choice in the schedule.
    pub(crate) fn add_origin(&self, event: usize, replayed: &mut ReplayResult) {
        let process = self.effects.process.map(usize::from);
        let Some((process, (node, at))) = process.zip(self.effects.request) else {
            return;
        };
        let node = self.tries[self.config.actors[process].trie].node(node);
        replayed.origins.extend(
            node.request_origin(at)
                .map(|origin| (event, process, origin)),
        );
        replayed
            .callers
            .extend(node.caller(at).map(|caller| (event, caller)));
    }

    /// Returns whether the last choice answered a request for which no task was waiting.
    fn is_reply_discarded(&self) -> bool {
        let request = self.effects.process.zip(self.effects.request);
        self.effects.response.is_some()
            && request.is_some_and(|(process, (node, at))| {
                let trie = &self.tries[self.config.actors[usize::from(process)].trie];
                trie.node(node)
                    .pending
                    .get(at)
                    .is_some_and(|pending| pending.orphan)
            })
    }

    fn last_outcome(&self, session: Option<usize>) -> Option<Outcome> {
        if self.effects.waits {
            return Some(Outcome::Waits(self.blockers(session?)));
        }
        if self.effects.pauses {
            let conn = session?;
            let pauses = self.db.pauses();
            let pause = pauses
                .into_iter()
                .find(|p| self.connection_index(p.session) == conn);
            return Some(Outcome::Pauses(pause.map(|p| p.before)));
        }
        self.effects.response.as_ref().map(response_outcome)
    }

    /// Returns the sorted names of the sessions that block a session.
    fn blockers(&self, conn: usize) -> Vec<String> {
        let waits = self.db.waits();
        let wait = waits
            .iter()
            .find(|wait| self.connection_index(wait.session) == conn);
        let mut names: Vec<String> = wait
            .map(|wait| wait.blockers.as_slice())
            .unwrap_or_default()
            .iter()
            .map(|session| {
                self.session_name(self.connection_index(*session))
                    .to_string()
            })
            .collect();
        names.sort();
        names
    }

    fn describe_all(&self, choices: &[Choice]) -> String {
        match choices {
            [] => "nothing".to_owned(),
            _ => {
                let all: Vec<String> = choices.iter().map(|c| self.describe(*c)).collect();
                all.join(", ")
            }
        }
    }
}

/// Returns whether a schedule may make this choice. A clock advance may be by any positive amount.
fn is_enabled(choice: Choice, enabled: &[Choice], has_clock_budget: bool) -> bool {
    match choice {
        Choice::Advance(by) => {
            by > 0 && (has_clock_budget || enabled.iter().any(|c| matches!(c, Choice::Advance(_))))
        }
        choice => enabled.contains(&choice),
    }
}
