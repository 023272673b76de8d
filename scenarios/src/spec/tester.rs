//! Runs the permutations of a spec, launching and reporting steps in the same order as
//! `isolationtester`.
//!
//! A step is launched as soon as its session is free, and is reported once it is known to have
//! completed or blocked. Time advances only while waiting for a busy session whose next step is
//! due, and at the end of a permutation.

use super::harness::{ErrorReport, QueryStatus, Results, SpecHarness};
use super::{Entry, Marker, Permutation, Spec, StepId, table};
use crate::harness::HarnessError;

/// How a permutation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PermutationStatus {
    /// The permutation ran to completion.
    Complete,
    /// The permutation uses a feature that the simulator does not support. Its output must not be
    /// compared.
    Unsupported(String),
    /// The permutation cannot make progress. Holds the reason.
    Stuck(String),
}

/// The result of running one permutation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermutationResult {
    /// The number of the permutation in the spec, starting at 1.
    pub number: usize,
    /// The output of the permutation, starting with the empty line that precedes it.
    pub output: String,
    /// How the permutation ended.
    pub status: PermutationStatus,
}

/// An error that aborts a spec run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The harness failed.
    #[error(transparent)]
    Harness(#[from] HarnessError),
    /// The server rejected a setup block.
    #[error("setup failed: {0}")]
    Setup(String),
}

/// Runs the permutations whose numbers, starting at 1, satisfy `is_selected`, and passes each
/// result to `on_result`.
///
/// Connections are reused between permutations. A permutation that does not complete may leave
/// arbitrary state, so the next one starts with an empty database.
///
/// # Errors
/// Fails if the server is unreachable or rejects a setup block.
pub fn run(
    spec: &Spec,
    name: &str,
    harness: &mut dyn SpecHarness,
    is_selected: impl Fn(usize) -> bool,
    mut on_result: impl FnMut(PermutationResult),
) -> Result<(), SpecError> {
    let mut names = vec![format!("isolation/{name}/control connection")];
    names.extend(
        spec.sessions
            .iter()
            .map(|session| format!("isolation/{name}/{}", session.name)),
    );
    let last = (1..=spec.permutations.len())
        .rev()
        .find(|n| is_selected(*n));
    let mut is_open = false;
    for (i, permutation) in spec.permutations.iter().enumerate() {
        if !is_selected(i + 1) {
            continue;
        }
        if !is_open {
            harness.open(&names)?;
        }
        harness.begin_permutation(Some(i + 1) != last);
        let mut tester = Tester::new(spec, harness, permutation);
        let status = match tester.run() {
            Ok(()) => PermutationStatus::Complete,
            Err(Stop::Unsupported(feature)) => PermutationStatus::Unsupported(feature),
            Err(Stop::Stuck(reason)) => PermutationStatus::Stuck(reason),
            Err(Stop::Error(error)) => return Err(error),
        };
        is_open = status == PermutationStatus::Complete;
        on_result(PermutationResult {
            number: i + 1,
            output: tester.out,
            status,
        });
    }
    Ok(())
}

/// The reason that a permutation stops early.
enum Stop {
    Unsupported(String),
    Stuck(String),
    Error(SpecError),
}

/// The number of consecutive polls without progress after which a step is considered stuck.
const MAX_POLL_ROUNDS: u32 = 10_000;

impl From<HarnessError> for Stop {
    fn from(error: HarnessError) -> Stop {
        Stop::Error(error.into())
    }
}

/// A step that has been launched but not reported as complete.
#[derive(Clone, Debug)]
struct ActiveStep {
    /// The index of the step in the permutation.
    index: usize,
    /// For each `notices` marker, the notice count that must be reached.
    targets: Vec<u32>,
}

struct Tester<'a> {
    spec: &'a Spec,
    harness: &'a mut dyn SpecHarness,
    permutation: &'a Permutation,
    out: String,
    /// The active step of each session.
    active: Vec<Option<ActiveStep>>,
    /// The number of notices that each session has received.
    notices: Vec<u32>,
    /// The permutation indices of the steps reported as waiting, in the order reported.
    waiting: Vec<usize>,
}

impl<'a> Tester<'a> {
    fn new(
        spec: &'a Spec,
        harness: &'a mut dyn SpecHarness,
        permutation: &'a Permutation,
    ) -> Tester<'a> {
        Tester {
            spec,
            harness,
            permutation,
            out: String::new(),
            active: vec![None; spec.sessions.len()],
            notices: vec![0; spec.sessions.len()],
            waiting: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<(), Stop> {
        self.out.push_str("\nstarting permutation:");
        for entry in &self.permutation.entries {
            self.out.push(' ');
            self.out.push_str(&self.spec.step(entry.step).name);
        }
        self.out.push('\n');
        for sql in &self.spec.setups {
            self.run_setup(0, &sql.text)?;
        }
        for (i, session) in self.spec.sessions.iter().enumerate() {
            if let Some(sql) = &session.setup {
                self.run_setup(i + 1, &sql.text)?;
            }
        }
        self.steps()?;
        for (i, session) in self.spec.sessions.iter().enumerate() {
            if let Some(sql) = &session.teardown {
                self.run_teardown(i + 1, &sql.text)?;
            }
        }
        if let Some(sql) = &self.spec.teardown {
            self.run_teardown(0, &sql.text)?;
        }
        Ok(())
    }

    fn steps(&mut self) -> Result<(), Stop> {
        for at in 0..self.permutation.entries.len() {
            let session = self.entry(at).step.session;
            let mut printed = self.out.len();
            let mut rounds = 0;
            while let Some(older) = self.active[session].clone() {
                rounds = if printed == self.out.len() {
                    rounds + 1
                } else {
                    printed = self.out.len();
                    0
                };
                if rounds > MAX_POLL_ROUNDS {
                    return Err(Stop::Stuck(
                        "a step is waiting for notices that never arrive".to_owned(),
                    ));
                }
                if !self.poll(older.index, true, true)? {
                    self.waiting.retain(|other| *other != older.index);
                }
                self.poll_all(false)?;
            }
            self.launch(at)?;
            let waits = self.poll(at, false, false)?;
            self.poll_all(false)?;
            if waits {
                self.waiting.push(at);
            }
        }
        self.poll_all(true)?;
        if self.waiting.is_empty() {
            Ok(())
        } else {
            Err(Stop::Stuck(
                "failed to complete permutation due to mutually-blocking steps".to_owned(),
            ))
        }
    }

    fn entry(&self, at: usize) -> &'a Entry {
        &self.permutation.entries[at]
    }

    fn launch(&mut self, at: usize) -> Result<(), Stop> {
        let entry = self.entry(at);
        let session = entry.step.session;
        self.harness
            .send(session + 1, &self.spec.step(entry.step).sql.text)?;
        let targets = entry.markers.iter().filter_map(|marker| match marker {
            Marker::Notices(step, count) => Some(self.notices[step.session] + count),
            _ => None,
        });
        let targets = targets.collect();
        self.active[session] = Some(ActiveStep { index: at, targets });
        Ok(())
    }

    /// Polls every waiting step, and repeats as long as a round makes progress that could satisfy a
    /// marker.
    fn poll_all(&mut self, until_done: bool) -> Result<(), Stop> {
        loop {
            let mut progress = false;
            let before: u32 = self.notices.iter().sum();
            for at in self.waiting.clone() {
                if !self.poll(at, true, until_done)? {
                    self.waiting.retain(|other| *other != at);
                    progress = true;
                }
            }
            let held_back = self
                .waiting
                .iter()
                .any(|at| !self.entry(*at).markers.is_empty());
            progress |= self.notices.iter().sum::<u32>() > before;
            if !(held_back && progress) {
                return Ok(());
            }
        }
    }

    /// Polls a launched step and prints any new output. Returns whether it is still waiting.
    fn poll(&mut self, at: usize, is_retry: bool, until_done: bool) -> Result<bool, Stop> {
        let entry = self.entry(at);
        let session = entry.step.session;
        let step = self.spec.step(entry.step);
        let report_waiting = |out: &mut String| {
            if !is_retry {
                out.push_str(&format!(
                    "step {}: {} <waiting ...>\n",
                    step.name, step.sql.text
                ));
            }
        };
        if !is_retry && entry.markers.contains(&Marker::Once) {
            report_waiting(&mut self.out);
            return Ok(true);
        }
        let status = self.harness.wait(session + 1, until_done)?;
        self.take_notices(session);
        match status {
            QueryStatus::Finished => {}
            QueryStatus::Blocked => {
                report_waiting(&mut self.out);
                return Ok(true);
            }
            QueryStatus::Stuck(reason) => {
                return Err(Stop::Stuck(format!("step {} {reason}", step.name)));
            }
        }
        if self.has_unsatisfied_marker(at) {
            report_waiting(&mut self.out);
            return Ok(true);
        }
        self.out.push_str(&if is_retry {
            format!("step {}: <... completed>\n", step.name)
        } else {
            format!("step {}: {}\n", step.name, step.sql.text)
        });
        let results = self.harness.results(session + 1)?;
        self.print(&results)?;
        self.take_notifications(session);
        self.active[session] = None;
        Ok(false)
    }

    /// Returns whether any marker of the step is unsatisfied.
    fn has_unsatisfied_marker(&self, at: usize) -> bool {
        let entry = self.entry(at);
        let launched = self.active[entry.step.session].as_ref();
        let mut targets = launched.map_or(&[][..], |l| &l.targets).iter();
        entry.markers.iter().any(|marker| match marker {
            Marker::Once => false,
            Marker::Step(step) => self.is_active(*step),
            Marker::Notices(step, _) => targets
                .next()
                .is_some_and(|target| self.notices[step.session] < *target),
        })
    }

    fn is_active(&self, step: StepId) -> bool {
        let active = self.active[step.session].as_ref();
        active.is_some_and(|active| self.entry(active.index).step == step)
    }

    fn take_notices(&mut self, session: usize) {
        for notice in self.harness.notices(session + 1) {
            self.notices[session] += 1;
            self.out.push_str(&format!(
                "{}: {}:  {}\n",
                self.spec.sessions[session].name, notice.severity, notice.message
            ));
        }
    }

    fn take_notifications(&mut self, session: usize) {
        for notification in self.harness.notifications(session + 1) {
            let from = match notification.from {
                Ok(0) => "control connection".to_owned(),
                Ok(connection) => self.spec.sessions[connection - 1].name.clone(),
                Err(pid) => format!("PID {pid}"),
            };
            self.out.push_str(&format!(
                "{}: NOTIFY \"{}\" with payload \"{}\" from {from}\n",
                self.spec.sessions[session].name, notification.channel, notification.payload
            ));
        }
    }

    fn print(&mut self, results: &Results) -> Result<(), Stop> {
        for found in &results.tables {
            table::print(found, &mut self.out);
        }
        if let Some(error) = &results.error {
            if error.is_unsupported {
                return Err(Stop::Unsupported(error.message.clone()));
            }
            self.out
                .push_str(&format!("{}:  {}\n", error.severity, error.message));
        }
        Ok(())
    }

    /// Sends SQL and waits for it to complete.
    fn run_to_end(&mut self, connection: usize, sql: &str) -> Result<Results, Stop> {
        self.harness.send(connection, sql)?;
        let status = self.harness.wait(connection, true)?;
        match connection {
            // Notices on the control connection are not printed.
            0 => drop(self.harness.notices(0)),
            _ => self.take_notices(connection - 1),
        }
        match status {
            QueryStatus::Finished => Ok(self.harness.results(connection)?),
            QueryStatus::Blocked => Err(Stop::Stuck("a setup or teardown is blocked".to_owned())),
            QueryStatus::Stuck(reason) => Err(Stop::Stuck(format!("a setup or teardown {reason}"))),
        }
    }

    fn run_setup(&mut self, connection: usize, sql: &str) -> Result<(), Stop> {
        let mut results = self.run_to_end(connection, sql)?;
        let error = results.error.take();
        self.print(&results)?;
        match error {
            None => Ok(()),
            Some(error) if error.is_unsupported => Err(Stop::Unsupported(error.message)),
            Some(ErrorReport {
                severity, message, ..
            }) => Err(Stop::Error(SpecError::Setup(format!(
                "{severity}:  {message}"
            )))),
        }
    }

    /// Runs a teardown block. Its errors are omitted from the output, because `isolationtester`
    /// writes them to standard error.
    fn run_teardown(&mut self, connection: usize, sql: &str) -> Result<(), Stop> {
        let mut results = self.run_to_end(connection, sql)?;
        if results.error.as_ref().is_some_and(|e| !e.is_unsupported) {
            results.error = None;
        }
        self.print(&results)
    }
}
