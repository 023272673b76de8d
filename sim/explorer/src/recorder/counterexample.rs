//! Replays the counterexamples of an exploration with a [`Recorder`].

use rowlock_engine::trace::TraceLevel;
use rowlock_engine::{interrupt, limits};
use rowlock_model::Guarantee;
use rowlock_model::inspection::Trace;
use rowlock_model::verdict::{Exploration, Verdict, Violation};

use super::Recorder;
use crate::explorer::{ActiveExploration, Explorer};
use crate::state::global::GlobalState;

impl Explorer {
    /// Records the server's rows and locks at each step of a counterexample in
    /// [`Violation::trace`], for an HTML report. This takes one replay of each counterexample after
    /// the search, and has no effect on the verdict or the counts.
    #[must_use]
    pub fn record_traces(mut self) -> Explorer {
        self.records_traces = true;
        self
    }
}

impl ActiveExploration {
    /// Adds the call stacks of programs to each counterexample, and a trace if traces were requested.
    /// No search may follow, because the server keeps the additional state that recording needs.
    pub(crate) fn add_traces(&mut self, exploration: &mut Exploration) {
        let violation = match &mut exploration.verdict {
            Verdict::Violated(violation) => Some(&mut **violation),
            _ => None,
        };
        let mut violations = Vec::from_iter(violation);
        violations.extend(&mut exploration.plans.warnings);
        let _grace = limits::grace_period(&self.limits);
        for violation in violations {
            if self.records_traces {
                violation.trace = self.record(violation);
            }
            // The time that a program takes here must not cut a trace short.
            interrupt::suspended(|| self.add_stacks(violation));
        }
    }

    /// Returns the trace of a counterexample, or `None` if the replay does not repeat it exactly.
    fn record(&mut self, violation: &Violation) -> Option<Box<Trace>> {
        let schedule = &violation.schedule;
        if !schedule.plans.is_empty() {
            self.global.use_plans(&schedule.plans);
        }
        let mut recorder = self.global.start_recording();
        let mut anomalies = Guarantee::ANOMALIES.into_iter();
        recorder.anomaly = anomalies.find(|anomaly| anomaly.name() == violation.property);
        let replayed = (self.global)
            .replay_schedule(&mut self.checks, schedule, Some(recorder))
            .ok()?;
        let is_same = replayed.schedule.events == schedule.events;
        replayed
            .trace
            .filter(|_| is_same && !interrupt::is_pending())
    }
}

impl GlobalState {
    /// Makes the server report what a recorder needs, from now on.
    pub(crate) fn start_recording(&mut self) -> Recorder {
        self.db.enable_system_views();
        self.config.trace_level = TraceLevel::Rows;
        self.config.prunes_preemptions = false;
        Recorder::default()
    }

    /// Returns the trace of the run that led to the current state.
    pub(crate) fn finish_recording(&self, recorder: Recorder) -> Box<Trace> {
        let label = |conn| (self.server_id(conn), self.session_name(conn).to_string());
        let sessions = (0..self.state.connections.len()).map(label).collect();
        Box::new(recorder.finish(&self.db, sessions))
    }
}
