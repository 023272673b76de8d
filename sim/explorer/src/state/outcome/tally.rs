//! The part of an outcome that each process accumulates.
//!
//! A process's state holds only the digest of its tally. Events and answers are multisets, so the
//! order of the steps leaves no trace, and states merge as they do without the check.

use rowlock_model::http;
use rowlock_oracle::{Answer, AnswerKind, Event};

use crate::state::global::{GlobalState, ProcessState};
use crate::state::hash::digest_of;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Tally {
    pub(crate) events: Vec<Event>,
    pub(crate) answers: Vec<Answer>,
    /// See [`Participant::writes`](rowlock_oracle::Participant::writes).
    pub(crate) writes: u32,
    /// Whether the run has had a fault or a jump of the clock. Only calls to services and
    /// unhandled errors then count.
    pub(crate) is_disturbed: bool,
}

impl GlobalState {
    /// Returns the tally of a process, unless it has none yet.
    pub(crate) fn stored_tally(&self, process: usize) -> Option<&Tally> {
        self.race
            .as_ref()?
            .tallies
            .get(&self.state.processes[process].tally)
    }

    pub(crate) fn tally(&self, process: usize) -> Tally {
        self.stored_tally(process).cloned().unwrap_or_default()
    }

    fn update_tally(&mut self, process: usize, change: impl FnOnce(&mut Tally)) {
        let mut new = self.tally(process);
        change(&mut new);
        if new.is_disturbed {
            new.events.retain(|event| event.is_call);
            new.answers
                .retain(|answer| answer.kind == AnswerKind::Unhandled);
            new.writes = 0;
        }
        // A server's answers are its responses.
        if new.answers.iter().any(|answer| answer.request.is_some()) {
            new.answers.retain(|answer| answer.request.is_some());
        }
        new.events.sort_unstable();
        new.answers.sort_unstable();
        let tally = digest_of(&new) as u64;
        self.race().tallies.insert(tally, new);
        let old = self.state.processes[process];
        self.set_process(process, ProcessState { tally, ..old });
    }

    /// Adds the events and answers of the node that a process has just entered.
    pub(crate) fn tally_node(&mut self, process: usize) {
        let Some(race) = &self.race else {
            return;
        };
        // The events of a script exist only for the properties of its scenario.
        let steps = &race.specs[self.config.actors[process].trie].steps;
        let is_script = steps.iter().any(|step| step.sql.is_some());
        let node = self.node(process);
        let emitted = node
            .emitted
            .iter()
            .filter(|e| !is_script && *e.name != *http::Response::STEP);
        let mut events: Vec<Event> = emitted.map(|e| Event::new(&e.name, &e.values)).collect();
        let mut answers = node.answers().to_vec();
        if !events.is_empty() || !answers.is_empty() {
            self.update_tally(process, |tally| {
                tally.events.append(&mut events);
                tally.answers.append(&mut answers);
            });
        }
    }

    /// Returns a number that grows whenever a write that matched a row is committed.
    pub(crate) fn write_count(&mut self) -> u64 {
        self.db.tracer().map_or(0, |tracer| tracer.write_count())
    }

    /// Attributes the writes since the count was `before` to the process that has taken a step.
    pub(crate) fn tally_writes(&mut self, before: u64) {
        if let (Some(process), true) = (self.effects.process, self.write_count() > before) {
            let process = usize::from(process);
            self.record_commit(process);
            // Counting would keep a loop from returning to a state. A program never does.
            let counts = self.config.actors[process].is_external;
            self.update_tally(process, |t| {
                t.writes = if counts { t.writes + 1 } else { 1 }
            });
        }
    }

    /// Excludes the current run from the comparison.
    pub(crate) fn mark_disturbed(&mut self) {
        if self.race.is_some() {
            for process in 0..self.state.processes.len() {
                self.update_tally(process, |tally| tally.is_disturbed = true);
            }
        }
    }
}
