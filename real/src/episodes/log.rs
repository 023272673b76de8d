//! Keeps what a run has done, so that its violation can be described after later runs.
//!
//! A real database cannot take the steps of a run again with the same result, because its random values differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::call_stack::CallStack;
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Choice, Event, Schedule};
use rowlock_model::story::{Entry, JobStory};
use rowlock_model::verdict::Violation;
use rowlock_model::{Outcome, Row};
use rowlock_testbed::{Effects, FailedRun, RecordedRun, RecordedStep, RecordedTable, Topic};

use super::EpisodeOptions;
use super::run::Run;
use crate::proxy::execution::Execution;
use crate::proxy::process::Member;
use crate::proxy::sqlite::may_commit;
use crate::proxy::stacks::PastInstance;
use crate::search::run::Breach;
use crate::search::server::checks::Grounds;

/// The record of one run.
#[derive(Debug, Default)]
pub(super) struct RunLog {
    /// The choice of each event.
    pub(super) steps: Vec<Choice>,
    /// The events. They are filled in when the run is [closed](Self::close).
    pub(super) events: Vec<Event>,
    /// The record of each event.
    records: Vec<RecordedStep>,
    /// The labels of the sessions that were open after the last step.
    open: BTreeSet<Arc<str>>,
    tables: Vec<RecordedTable>,
    /// The rows after the setup, each with the index of its table.
    initial_rows: Vec<(usize, Vec<Row>)>,
    /// The violations of properties, each with the number of events before it was seen. The list includes the excused
    /// repetitions of jobs, and the end conditions that were unmet for a while.
    breaches: Vec<(usize, Breach, Grounds)>,
    /// The end of what each instance of a program has printed, with the label of its process.
    outputs: Vec<(String, String)>,
    instances: Vec<PastInstance>,
    /// The call stacks that programs on SQLite have logged during the run, by the indexes of their events.
    file_stacks: BTreeMap<usize, CallStack>,
}

impl RunLog {
    pub(super) fn new(initial_rows: Vec<(usize, Vec<Row>)>) -> RunLog {
        RunLog {
            initial_rows,
            ..RunLog::default()
        }
    }

    /// Keeps the output of a program that is about to be killed.
    pub(super) fn keep_output(&mut self, member: &mut Member) {
        let text = member.instance_mut().map(rowlock_program::Instance::output);
        self.outputs.extend(
            text.filter(|text| !text.is_empty())
                .map(|text| (member.label.to_string(), text)),
        );
    }

    /// Ends the instance of `process`, if there is one, and keeps its output and its inputs.
    pub(super) fn retire(&mut self, execution: &mut Execution<'_>, process: usize) {
        self.keep_output(&mut execution.members[process]);
        self.instances.extend(execution.take_instance(process));
    }

    /// Completes the record of a run that takes no further step.
    pub(super) fn close(
        mut self,
        execution: &mut Execution<'_>,
        tables: Vec<RecordedTable>,
    ) -> RunLog {
        for process in 0..execution.members.len() {
            self.retire(execution, process);
        }
        self.events = std::mem::take(&mut execution.events);
        self.tables = tables;
        if execution.file.is_some() {
            self.file_stacks = execution.stacks();
        }
        self
    }

    /// Returns the number of times that the run has started a program.
    pub(super) fn starts(&self) -> u64 {
        self.instances.len() as u64
    }

    /// Describes the violation of `failed`, whose steps this run has taken. Returns `None` if it had no such violation.
    pub(super) fn violation(
        &self,
        failed: &FailedRun<'_>,
        options: &EpisodeOptions<'_>,
    ) -> Option<Violation> {
        let length = failed.steps.len();
        let mut breaches = self.breaches.iter();
        let (_, breach, grounds) = breaches
            .rfind(|(steps, breach, _)| *steps <= length && breach.property == *failed.property)?;
        let schedule = Schedule {
            events: self.events[..length].to_vec(),
            ..Schedule::default()
        };
        let mut violation =
            Violation::new(breach.property.clone(), breach.detail.clone(), schedule);
        violation.relevant_events.clone_from(&grounds.counted);
        violation.output = self.output();
        if let Some(faults) = failed.lasting_faults {
            let steps = length + failed.later_steps.len();
            let topic = Topic::Violation(&mut violation, grounds.query.as_ref());
            violation.story = self.story(steps, faults, topic, options).map(Box::new);
        }
        Some(violation)
    }

    /// Returns the label of each process that has printed something, with the output of all its instances.
    fn output(&self) -> Vec<(String, String)> {
        let mut outputs = BTreeMap::<_, String>::new();
        for (label, text) in &self.outputs {
            *outputs.entry(label.clone()).or_default() += text;
        }
        outputs.into_iter().collect()
    }

    /// Returns the call stacks of the first `steps` events. This runs the programs again, without the database.
    fn stacks(&self, steps: usize, options: &EpisodeOptions<'_>) -> BTreeMap<usize, CallStack> {
        let events = &self.events[..steps];
        let logged = self.file_stacks.range(..steps);
        let instances = self.instances.iter();
        instances
            .flat_map(|it| it.stacks(events, options.case.database, options.interrupt))
            .chain(logged.map(|(at, stack)| (*at, stack.clone())))
            .collect()
    }

    /// Derives the story of the first `steps` events, if `options` ask for stories.
    pub(super) fn story(
        &self,
        steps: usize,
        lasting_faults: &[Entry],
        topic: Topic<'_>,
        options: &EpisodeOptions<'_>,
    ) -> Option<JobStory> {
        let tell = options.tell?;
        let workers = options.case.processes.iter();
        let workers = Vec::from_iter(workers.map(|it| Arc::clone(&it.label)));
        // A step that has failed may have left events without a record.
        let steps = steps.min(self.records.len());
        let run = RecordedRun {
            dialect: options.case.database,
            workers: &workers,
            events: &self.events[..steps],
            steps: &self.records[..steps],
            tables: &self.tables,
            initial_rows: &self.initial_rows,
            lasting_faults,
            output: &self.output(),
            stacks: &|steps| self.stacks(steps, options),
        };
        tell(&run, topic)
    }
}

impl Run<'_> {
    /// Records the events of the step that `process`, or else the server, has just taken with these `effects`.
    pub(super) fn log_step(&mut self, process: Option<usize>, effects: &Effects) {
        let first = self.log.steps.len();
        let events = &self.execution.events;
        let records = Vec::from_iter(events[first..].iter().map(|event| self.record_of(event)));
        self.log.records.extend(records);
        let choices = events[first..].iter().map(|event| event.choice);
        self.log.steps.extend(choices);
        for commit in &effects.commits {
            if let Some(at) = self.committing_event(commit.process, effects.connection, first) {
                self.log.records[at]
                    .changes
                    .extend_from_slice(&commit.changes);
            }
        }
        // A step need not have an event of its own, as when a program gets a reply.
        if let Some(process) = process
            && let Some(at) = events.iter().rposition(|it| self.is_event_of(process, it))
        {
            let record = &mut self.log.records[at];
            let exit = self.execution.members[process].exit.as_ref();
            if let Some(exit) = exit.filter(|_| effects.has_exited) {
                record.exit = Some(exit.failure().is_some());
            }
            record.is_refused |= effects.refusals > 0;
        }
        let connections = self.execution.connections.iter();
        let open = connections.filter(|it| it.backend.as_ref().is_some_and(|it| !it.is_closed));
        let open = BTreeSet::from_iter(open.filter_map(|it| it.label.clone()));
        let workers = 0..self.options.case.processes.len();
        let timers = workers.map(|worker| self.timer(worker)).collect();
        if let Some(last) = self.log.records.last_mut() {
            last.closed.extend(self.log.open.difference(&open).cloned());
            last.timers = timers;
        }
        self.log.open = open;
    }

    /// Returns the record of a new event, as far as its session shows it.
    fn record_of(&self, event: &Event) -> RecordedStep {
        let has_ended = matches!(event.outcome, Some(Outcome::Done(_) | Outcome::Failed(_)));
        let mut connections = self.execution.connections.iter();
        let connection = connections
            .find(|it| has_ended && !it.is_vacant() && it.label.as_ref() == Some(&event.actor))
            .filter(|it| it.outcome == event.outcome);
        RecordedStep {
            // The microseconds by which requests and readings advance the clock would hide that two steps are adjacent.
            micros: self.round_time,
            earlier_results: connection.map_or_else(Vec::new, |it| it.earlier_results.clone()),
            has_transaction: connection.map(|it| !it.is_idle()),
            ..RecordedStep::default()
        }
    }

    fn is_event_of(&self, process: usize, event: &Event) -> bool {
        event.actor.split('/').next() == Some(&*self.execution.members[process].label)
    }

    /// Returns the index of the event in which `process` has made its latest commit, on `connection` if that is known. The
    /// events of the last step begin at `first`.
    fn committing_event(
        &self,
        process: usize,
        connection: Option<usize>,
        first: usize,
    ) -> Option<usize> {
        let events = &self.execution.events;
        if self.file.is_none() {
            // A request that has waited for a lock has its event before its step.
            let label = self.execution.connections[connection?].label.as_ref()?;
            let is_reply = |event: &Event| event.actor == *label && event.outcome.is_some();
            return events.iter().rposition(is_reply);
        }
        // A step on SQLite can continue with queries after its commit. Some drivers show no statements at all.
        let new = (first..events.len()).filter(|at| self.is_event_of(process, &events[*at]));
        let can_commit = |at: &usize| {
            let Event {
                statement, outcome, ..
            } = &events[*at];
            matches!(outcome, Some(Outcome::Done(_)))
                && statement.as_ref().is_none_or(|it| may_commit(&it.sql))
        };
        let is_description =
            |at: &usize| matches!(events[*at].action(), Some(ClientAction::UseFile(_)));
        new.clone()
            .rfind(can_commit)
            .or_else(|| new.clone().find(is_description))
    }

    /// Records a violation that is seen after the events so far.
    pub(super) fn log_breach(&mut self, breach: Breach) {
        let last = self.log.breaches.last();
        if last.is_none_or(|(_, last, _)| {
            last.property != breach.property || last.detail != breach.detail
        }) {
            let grounds = self.checks.grounds(&breach.property);
            let steps = self.execution.events.len();
            self.log.breaches.push((steps, breach, grounds));
        }
    }
}
