//! Replays the counterexamples of an exploration with a [`Recorder`].

use rowlock_engine::trace::TraceLevel;
use rowlock_engine::{interrupt, limits};
use rowlock_model::cause::Cause;
use rowlock_model::extended::mark_parses;
use rowlock_model::finding::Finding;
use rowlock_model::observed::WindowStart;
use rowlock_model::schedule::SessionId;
use rowlock_model::verdict::{Exploration, Remainder, Violation};
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::windows::telling_subjects;

use super::tables::without_sessions;
use super::{InnerBlame, PropertyInput, Recorder, Rerun, story};
use crate::explorer::{ActiveExploration, Explorer};
use crate::property::check::PropertyChecker;
use crate::search::replay::ReplayResult;
use crate::state::global::GlobalState;

/// The number of steps beyond which a counterexample that has a story gets no trace. Each state of a trace has all versions
/// of all rows, so the cost for workers with heartbeats grows with the square of the steps.
const TRACED_STEPS_MAX: usize = 5_000;

impl Explorer {
    /// Makes the explorer explain each counterexample after the search, by replaying it and
    /// variations of it. This records the server's rows and locks at each step in
    /// [`Violation::trace`], and derives the cause, the relevant events and the statements to
    /// blame.
    ///
    /// It does not affect the counts, or whether the check passes. It can add violations, because a
    /// counterexample that combines several races is split into one for each race.
    #[must_use]
    pub fn record_traces(mut self) -> Explorer {
        self.records_traces = true;
        self
    }
}

fn counterexamples(exploration: &mut Exploration) -> impl Iterator<Item = &mut Violation> {
    let first = exploration.verdict.violation_mut().into_iter();
    first
        .chain(&mut exploration.others)
        .chain(&mut exploration.plans.warnings)
}

impl ActiveExploration {
    /// Adds a trace and the call stacks of programs to each counterexample, if traces were
    /// requested. No search may follow, because the server keeps the additional state that
    /// recording needs. `unwanted` holds the findings that the user has accepted, for which no
    /// further counterexample is added.
    pub(crate) fn add_traces(&mut self, exploration: &mut Exploration, unwanted: &[Finding]) {
        if !self.records_traces {
            return;
        }
        let _grace = limits::grace_period(&self.limits);
        let tolerated = self.global.config.tolerated.clone();
        for violation in counterexamples(exploration) {
            let own = violation.finding.clone();
            let others = tolerated
                .iter()
                .filter(|known| Some(*known) != own.as_ref());
            self.global.config.tolerated = others.cloned().collect();
            self.switch_plans(&violation.schedule.plans);
            self.add_story_of_search(violation);
            self.explain(violation, None);
            self.mark_repeated_job(violation);
            story::mark_steps(violation);
        }
        // A search that stops at its first violation only needs to report one race. Its races are
        // therefore separated only if no statement could be blamed for the counterexample.
        let has_stopped = exploration.remainder == Remainder::Unknown;
        let may_hide_race = |violation: &Violation| {
            violation.finding.is_some() && (!has_stopped || violation.blame.is_empty())
        };
        if !self.global.config.is_live && exploration.violations().any(may_hide_race) {
            self.separate_races(exploration, unwanted);
        }
        // This comes last, because a replay is compared with events that have no marks.
        for violation in counterexamples(exploration) {
            if let Some(trace) = violation.trace.take() {
                mark_parses(violation, &trace.sessions, &trace.states);
                violation.trace = Some(trace);
            }
        }
    }

    /// Adds the trace, the call stacks and the statements to blame to a counterexample.
    /// `window_start`, if it is known, is the step at which the race begins: pausing the process
    /// just after that step causes the violation, but pausing it just before does not.
    pub(super) fn explain(
        &mut self,
        violation: &mut Violation,
        window_start: Option<&WindowStart>,
    ) {
        let sought = violation.finding.as_ref().map(|finding| Finding {
            kind: finding.kind,
            subjects: telling_subjects(finding).cloned().collect(),
        });
        let mut inner_blame = Vec::new();
        self.seeking(sought, |run| {
            inner_blame = run.record(violation, window_start);
            // A story comes with the stacks.
            if violation.story.is_none() {
                // Collecting the stacks can start a program again. The time limit is suspended
                // meanwhile, so that it does not interrupt the recording of a trace.
                interrupt::suspended(|| run.add_stacks(violation));
                // The cause is derived again, because the functions on the stacks can show which of
                // several similar queries is the stale check.
                let mut frames = violation.stacks.values().flatten();
                if !violation.blame.is_empty() && frames.any(|frame| frame.function.is_some()) {
                    inner_blame = run.record(violation, window_start);
                }
            }
            interrupt::suspended(|| run.add_timeouts(violation));
        });
        violation.place_blame(self.global.db.dialect());
        if let Some(locator) = &self.routine_locator {
            for (blame, inner) in violation.blame.iter_mut().zip(inner_blame) {
                inner.place(blame, &**locator);
            }
        }
    }

    /// Adds the trace to a counterexample, unless the replay does not repeat it exactly. Returns
    /// the statements inside stored functions that each pair of blamed statements stands for.
    fn record(
        &mut self,
        violation: &mut Violation,
        window_start: Option<&WindowStart>,
    ) -> Vec<InnerBlame> {
        let schedule = &violation.schedule;
        if violation.story.is_some() && schedule.events.len() > TRACED_STEPS_MAX {
            return Vec::new();
        }
        let mut recorder = self.global.start_recording();
        recorder.evidence.window_start = window_start.cloned();
        recorder.evidence.stacks.clone_from(&violation.stacks);
        recorder.evidence.is_of_workers = story::telling(violation).is_some();
        recorder.evidence.cause = story::cause(violation);
        if let Some(story) = &violation.story {
            recorder
                .rows_of_other_jobs
                .clone_from(&story.rows_of_other_jobs);
        }
        let mut anomalies = Guarantee::ANOMALIES.into_iter();
        recorder.anomaly = anomalies.find(|anomaly| violation.property == *anomaly);
        let replayed = self
            .global
            .replay_schedule(&mut self.checks, schedule, Some(recorder));
        let Some(replayed) = replayed
            .ok()
            .filter(|r| r.schedule.events == schedule.events)
        else {
            return Vec::new();
        };
        if interrupt::is_pending() {
            return Vec::new();
        }
        violation.trace = replayed.trace;
        // A replay does not detect a violation of liveness.
        if replayed
            .violation
            .is_some_and(|(name, _)| name == violation.property)
        {
            violation.relevant_events = replayed.relevant_events;
            violation.blame = replayed.blame;
            if let Some(contrast) = &replayed.contrast {
                contrast.add_to(violation);
            }
            return replayed.inner_blame;
        }
        if let Some(trace) = &mut violation.trace {
            trace.cause = Cause::default();
        }
        Vec::new()
    }
}

impl GlobalState {
    /// Makes the server track its system views and the rows that each step reads and writes from
    /// now on, and returns a recorder for a run that starts in the current state.
    pub(crate) fn start_recording(&mut self) -> Recorder {
        self.db.enable_system_views();
        self.config.trace_level = TraceLevel::Rows;
        self.config.prunes_preemptions = false;
        Recorder {
            initial: Some(self.db.clone()),
            ..Recorder::default()
        }
    }

    /// Returns the server's ID and the label of each session.
    pub(super) fn session_labels(&self) -> Vec<(SessionId, String)> {
        let label = |conn| (self.server_id(conn), self.session_name(conn).to_string());
        (0..self.state.connections.len()).map(label).collect()
    }

    /// Records that the next step advances the clock.
    pub(crate) fn record_advance(&self, recorder: &mut Recorder) {
        if std::mem::take(&mut recorder.has_new_write) {
            let step = recorder.states.len().saturating_sub(1);
            let copy = without_sessions(&self.db, &self.session_labels());
            recorder.before_advances.push((step, copy));
        }
    }

    /// Adds the trace of the run that led to the current state, and the events on which its
    /// violation depends, to `replayed`. The caller must then undo the run.
    pub(crate) fn finish_recording(
        &mut self,
        mut recorder: Recorder,
        checks: &mut PropertyChecker,
        replayed: &mut ReplayResult,
    ) {
        if replayed.finding.is_some() {
            replayed.contrast = self.race_contrast();
        }
        recorder.evidence.is_judged = replayed.finding.is_some();
        let failed = self.judged_failure();
        recorder.evidence.failed = failed.map(|at| self.config.actors[at].name.to_string());
        let input = replayed
            .violation
            .as_ref()
            .map(|(property, _)| self.property_input(property, checks, &replayed.relevant_events));
        let sessions = self.session_labels();
        let last = without_sessions(&self.db, &sessions);
        let marks = std::mem::take(&mut recorder.marks);
        let rerun = replayed.violation.as_ref().map(|(property, _)| Rerun {
            global: self,
            checks,
            property,
            events: &replayed.schedule.events,
            marks: &marks,
        });
        let (trace, found) = recorder.explain(last, sessions, input.zip(rerun));
        replayed.trace = Some(Box::new(trace));
        replayed.blame = found.blame;
        replayed.inner_blame = found.inner_blame;
        if !found.steps.is_empty() {
            replayed.relevant_events = found.steps.into_iter().collect();
        }
    }

    /// Returns the data or events that a violated property has examined, from which the search for
    /// the cause starts. If the property is a monitor, `counted` holds the indexes of the events
    /// that it counted.
    fn property_input(
        &mut self,
        property: &Property,
        checks: &PropertyChecker,
        counted: &[usize],
    ) -> PropertyInput {
        match property {
            Property::Stated(name) => match checks.properties.iter().find(|p| p.name == **name) {
                Some(query) => PropertyInput::Query(query.sql.clone()),
                None => PropertyInput::Steps(counted.to_vec()),
            },
            Property::Guarantee(Guarantee::NoRace) => self
                .race_differences()
                .map_or(PropertyInput::Other, PropertyInput::Outcome),
            Property::Guarantee(Guarantee::Serializable) => {
                PropertyInput::Cycle(Guarantee::ANOMALIES.to_vec())
            }
            Property::Guarantee(kind) if Guarantee::ANOMALIES.contains(kind) => {
                PropertyInput::Cycle(vec![*kind])
            }
            Property::Guarantee(Guarantee::NoDeadlock) => PropertyInput::Steps(counted.to_vec()),
            Property::Guarantee(Guarantee::NoLeak) => PropertyInput::Leak,
            Property::Failed => PropertyInput::Failure,
            Property::Stuck => PropertyInput::Waits,
            Property::Guarantee(_) | Property::Panic | Property::Stalled => PropertyInput::Other,
        }
    }
}
