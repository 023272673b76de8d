//! Records the states and the dependency cycle of one run, for reports.
//!
//! A search records nothing. Its counterexamples are replayed with a [`Recorder`] after the verdict
//! and the counts are final.

mod counterexample;
mod cycle;
mod stacks;
mod tables;

use std::collections::BTreeSet;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::trace::TraceEvent;
use rowlock_model::Guarantee;
use rowlock_model::inspection::{ServerState, Trace};
use rowlock_model::schedule::SessionId;

use self::tables::Tables;
use crate::property::dependency_graph::History;

/// Builds the [`Trace`] of one run, whose steps the caller executes.
#[derive(Debug, Default)]
pub struct Recorder {
    states: Vec<ServerState>,
    history: History,
    /// Whether rows were changed by an operation that the server does not trace. The history may
    /// then contain false dependencies.
    is_history_incomplete: bool,
    /// The server's IDs of the tables that were read or written.
    accessed_tables: BTreeSet<u32>,
    /// The anomaly whose cycle is preferred if the run has several.
    anomaly: Option<Guarantee>,
    /// See [`Trace::local_steps`].
    local_steps: Vec<usize>,
}

impl Recorder {
    /// Adds the reads and writes of one step, as traced at
    /// [`TraceLevel::Rows`](rowlock_engine::trace::TraceLevel::Rows).
    pub fn add_events(&mut self, events: &[(SessionId, TraceEvent)]) {
        for (_, event) in events {
            match event {
                TraceEvent::Scan(scan) => _ = self.accessed_tables.insert(scan.table),
                TraceEvent::Read { table, .. } | TraceEvent::Write { table, .. } => {
                    self.accessed_tables.insert(*table);
                }
                TraceEvent::Untraced(_) => self.is_history_incomplete = true,
                _ => {}
            }
        }
        self.history.add(events, 0);
    }

    /// Records whether the step with index `number`, which has just started a statement on `db`, is
    /// [local](Trace::local_steps).
    pub(crate) fn classify_step(&mut self, number: usize, db: &mut BoxedEngine) {
        if db
            .tracer()
            .is_some_and(|tracer| !tracer.has_shared_access())
        {
            self.local_steps.push(number);
        }
    }

    /// Appends the current state of `db`.
    pub fn add_state(&mut self, db: &mut BoxedEngine) {
        self.states.push(db.inspect());
    }

    /// Returns the trace. `db` is the server at the end of the run, and `sessions` has the label of
    /// each of the run's sessions, in ascending order.
    pub fn finish(mut self, db: &BoxedEngine, sessions: Vec<(SessionId, String)>) -> Trace {
        let tables = Tables::identify(db, sessions.iter().map(|(session, _)| *session));
        tables.remove_untouched(&mut self.states, &self.accessed_tables);
        let cycle = match self.is_history_incomplete {
            true => Vec::new(),
            false => cycle::describe(self.history.state(), self.anomaly, &sessions, &tables),
        };
        Trace {
            sessions,
            states: self.states,
            cycle,
            local_steps: self.local_steps,
        }
    }
}
