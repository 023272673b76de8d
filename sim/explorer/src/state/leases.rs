//! Finds, by experiment, the leases that outlast the default of `Bounds::max_delay_ms`.
//!
//! A *lease* is a deadline that one process has written, and that another process, its *rival*,
//! compares with the clock. The statements alone do not show that. Two copies of a program send the
//! same ones, whether they compete for a job or each check a login session of their own.
//!
//! The experiment therefore runs the processes one after another. After each commit, it runs every
//! rival twice: shortly before a distant deadline, and just after it. The deadline is a lease if the
//! two runs differ in a way in which they would not have differed without that commit.
//!
//! The runs may differ only in a value that is returned or stored, such as the name of an owner. To tell
//! such a value from a reading of the clock, each run is repeated a little farther from the deadline. A
//! reading changes again, whereas a value that the deadline has switched stays the same.

use std::collections::BTreeSet;

use rowlock_engine::database::Response;
use rowlock_model::schedule::Choice;
use rowlock_model::{Row, Value, work};

use super::choices::is_work;
use super::delays::grid_steps;
use super::global::{GlobalState, PathAbort, Phase};
use crate::error::ExploreError;

const SECOND_MICROS: i64 = 1_000_000;
const MINUTE_MICROS: i64 = 60 * SECOND_MICROS;

/// The length of the longest lease that a pause outlasts by default, which is a day. A deadline that
/// is weeks away is a period of retention rather than a lease.
pub(crate) const LONGEST_LEASE_MICROS: i64 = 24 * 60 * MINUTE_MICROS;

/// By how much a deadline may exceed a round length, for example because a clock counts whole seconds.
const TOLERANCE_MICROS: i64 = 2 * SECOND_MICROS;

/// How long before a deadline the earlier run of a rival begins. The rival may sleep for that long.
const LEAD_MICROS: i64 = 10 * MINUTE_MICROS;

/// How much farther from the deadline a run is repeated. Both the minute and the second then differ.
const REPETITION_MICROS: i64 = 97 * SECOND_MICROS;

/// The number of sleeps for which a rival is followed.
const SLEEPS_MAX: usize = 2;

/// The number of steps after which a run of the experiment ends, since a worker may never exit.
const STEPS_MAX: usize = 1_000;

/// One result of a rival's run: the reply to a statement, an error, or the final rows of a table.
#[derive(Clone, Debug, Default, PartialEq)]
struct Output {
    is_error: bool,
    affected: u64,
    rows: Vec<Row>,
}

impl Output {
    fn of_response(response: &Response) -> impl Iterator<Item = Output> {
        let replies = response.replies().iter().map(|reply| Output {
            is_error: false,
            affected: reply.affected,
            rows: reply.rows.to_vec(),
        });
        replies.chain(response.error().map(|_| Output {
            is_error: true,
            ..Output::default()
        }))
    }

    /// Returns whether two outputs differ at most in their values.
    fn has_shape_of(&self, other: &Output) -> bool {
        let shape = |it: &Output| (it.is_error, it.affected, it.rows.len(), it.values().count());
        shape(self) == shape(other)
    }

    fn values(&self) -> impl Iterator<Item = &Value> {
        self.rows.iter().flat_map(|row| row.iter())
    }
}

/// A difference between the runs of a rival before and after a deadline.
#[derive(Debug, PartialEq)]
enum Switch {
    /// The runs differ in their errors, or in their numbers of statements or of rows.
    Shape,
    /// The first value has become the second. `None` stands for one that varies with the clock.
    Value(Option<Value>, Option<Value>),
}

/// Returns the values in `outputs`, with `None` for each one that is not the same in a `repetition` of their run.
fn steady_values(outputs: &[Output], repetition: &[Output]) -> Vec<Option<Value>> {
    let mut values = Vec::new();
    for (at, output) in outputs.iter().enumerate() {
        let repeated = repetition.get(at).filter(|it| it.has_shape_of(output));
        let mut repeated = repeated.into_iter().flat_map(Output::values);
        let steady = |value| repeated.next().filter(|again| *again == value).cloned();
        values.extend(output.values().map(steady));
    }
    values
}

/// Returns the length of a lease that ends in `micros`, rounded up to minutes. Returns `None` if a
/// pause of `max_delay` microseconds outlasts that lease, or if it is longer than a day.
fn distant_length(micros: i64, max_delay: i64) -> Option<i64> {
    let lengths = max_delay - TOLERANCE_MICROS..=LONGEST_LEASE_MICROS + TOLERANCE_MICROS;
    lengths
        .contains(&micros)
        .then(|| (micros - TOLERANCE_MICROS + MINUTE_MICROS - 1) / MINUTE_MICROS * MINUTE_MICROS)
}

impl GlobalState {
    /// Lets a pause outlast a lease of `length` microseconds. The pause gets the usual maximum on top
    /// of that, in which a rival can reach its next poll.
    pub(crate) fn outlast_lease(&mut self, length: i64) {
        self.config.longest_pause_steps =
            grid_steps((length + self.max_delay_micros()).unsigned_abs());
    }

    /// Returns the length in microseconds of the longest lease that a pause of the usual maximum does
    /// not outlast, if there is one of up to a day. The state must be the initial one, and is restored.
    pub(crate) fn longest_lease(&mut self) -> Result<Option<i64>, ExploreError> {
        if !self.db.usage_summary().compares_clock && !self.is_time_measured() {
            return Ok(None);
        }
        // These runs are no part of the search, so the result must not rest on what happens in them.
        let findings = self.findings.clone();
        let was_recording = std::mem::replace(&mut self.config.recording, true);
        let start = self.mark();
        let mut kinds = BTreeSet::new();
        let mut longest = Ok(None);
        for first in 0..self.state.processes.len() {
            if let Ok(known) = longest
                && kinds.insert(self.config.actors[first].trie)
            {
                longest = self.longest_lease_in_run(first, known);
                self.undo_to(start);
            }
        }
        self.config.recording = was_recording;
        self.findings = findings;
        longest
    }

    /// Makes a run in which the process `first` goes on whenever it can. Returns the length of the
    /// longest lease that is taken in it, or `longest` if none is longer.
    fn longest_lease_in_run(
        &mut self,
        first: usize,
        mut longest: Option<i64>,
    ) -> Result<Option<i64>, ExploreError> {
        let mut of_setup = Vec::new();
        self.db.deadlines(&mut of_setup);
        for _ in 0..STEPS_MAX {
            let mut enabled = Vec::new();
            let has_work = self.choices(&mut enabled);
            enabled.retain(|c| is_work(*c) || (!has_work && matches!(c, Choice::Advance(_))));
            let turn = |choice: &Choice| self.process_of(*choice).filter(|at| *at != first);
            let Some(choice) = enabled.into_iter().min_by_key(turn) else {
                break;
            };
            let writer = self.process_of(choice);
            let before = self.mark();
            let committed = self.db.committed_version();
            if work::is_exhausted() || !self.goes_on_after(choice)? {
                break;
            }
            if self.db.committed_version() == committed {
                continue;
            }
            let mut lengths = self.distant_deadlines(&of_setup);
            lengths.retain(|length| Some(*length) > longest);
            let mut noticed = Vec::new();
            for rival in (0..self.state.processes.len()).filter(|at| Some(*at) != writer) {
                for length in &lengths {
                    let switches = self.switches_at_deadline(rival, *length)?;
                    if !switches.is_empty() {
                        noticed.push((rival, *length, switches));
                    }
                }
            }
            if noticed.is_empty() {
                continue;
            }
            self.undo_to(before);
            for (rival, length, switches) in noticed {
                let unrelated = self.switches_at_deadline(rival, length)?;
                if switches.iter().any(|switch| !unrelated.contains(switch)) {
                    longest = longest.max(Some(length));
                }
            }
            if !self.goes_on_after(choice)? {
                break;
            }
        }
        Ok(longest)
    }

    /// Applies a choice, and returns whether the run can continue.
    fn goes_on_after(&mut self, choice: Choice) -> Result<bool, ExploreError> {
        match self.apply(choice) {
            Ok(()) => Ok(true),
            Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => Ok(false),
            Err(PathAbort::Error(error)) => Err(error),
        }
    }

    /// Returns the [lengths](distant_length) of the leases that may have been taken just now. The
    /// deadlines in `of_setup` are left out.
    fn distant_deadlines(&mut self, of_setup: &[i64]) -> BTreeSet<i64> {
        let now = self.db.now_micros();
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        deadlines.retain(|at| !of_setup.contains(at));
        if self.is_time_measured() {
            self.add_measured_deadlines(now, &mut deadlines);
        }
        let max_delay = self.max_delay_micros();
        let length = |at: i64| distant_length(at.saturating_sub(now), max_delay);
        deadlines.into_iter().filter_map(length).collect()
    }

    /// Returns how the run of `rival` once `length` microseconds have passed differs from its run
    /// shortly before that.
    fn switches_at_deadline(
        &mut self,
        rival: usize,
        length: i64,
    ) -> Result<Vec<Switch>, ExploreError> {
        if self.state.processes[rival].phase != Phase::Running {
            return Ok(Vec::new());
        }
        let before = length - LEAD_MICROS;
        let after = length + 2 * TOLERANCE_MICROS;
        let mut early = self.run_alone_after(rival, before)?;
        let mut late = self.run_alone_after(rival, after)?;
        let pairs = early.iter().zip(&late);
        let comparable = pairs.take_while(|(a, b)| a.has_shape_of(b)).count();
        let mut switches = Vec::new();
        if comparable < early.len().max(late.len()) {
            switches.push(Switch::Shape);
        }
        early.truncate(comparable);
        late.truncate(comparable);
        if early != late {
            let earlier = self.run_alone_after(rival, before - REPETITION_MICROS)?;
            let later = self.run_alone_after(rival, after + REPETITION_MICROS)?;
            let old = steady_values(&early, &earlier).into_iter();
            let changes = old.zip(steady_values(&late, &later));
            let changes = changes.filter(|(old, new)| old != new);
            switches.extend(changes.map(|(old, new)| Switch::Value(old, new)));
        }
        Ok(switches)
    }

    /// Lets `pause` microseconds pass, runs only `process`, and restores the state. Returns the responses
    /// that the process has got, followed by the rows that it has left if it has committed anything.
    fn run_alone_after(&mut self, process: usize, pause: i64) -> Result<Vec<Output>, ExploreError> {
        let start = self.mark();
        let mut outputs = Vec::new();
        let mut has_committed = false;
        let mut next = Some(Choice::Advance(pause));
        let mut may_start = self.outstanding(process).next().is_some();
        let mut sleeps = 0;
        for _ in 0..STEPS_MAX {
            let committed = self.db.committed_version();
            match next {
                Some(choice) if self.goes_on_after(choice)? => {
                    has_committed |= is_work(choice) && self.db.committed_version() != committed;
                }
                _ => break,
            }
            outputs.extend(self.effects.response.iter().flat_map(Output::of_response));
            let mut enabled = Vec::from_iter(self.late_start(process).filter(|_| may_start));
            may_start = false;
            self.work_choices(&mut enabled);
            let is_own = |c: &Choice| is_work(*c) && self.process_of(*c) == Some(process);
            next = enabled.into_iter().find(is_own);
            if next.is_none() && sleeps < SLEEPS_MAX {
                sleeps += 1;
                let wake = self.wake_of(process);
                let wait = wake.map(|(_, wake)| wake.due - self.program_time(process));
                let waits = 1..LEAD_MICROS / SLEEPS_MAX as i64;
                next = wait.filter(|by| waits.contains(by)).map(Choice::Advance);
            }
        }
        if has_committed {
            outputs.extend(self.final_rows());
        }
        self.undo_to(start);
        Ok(outputs)
    }

    /// Returns the committed rows of each table.
    fn final_rows(&self) -> Vec<Output> {
        // The server would count every column as observed, which weakens the reductions of the search.
        let mut copy = self.db.clone();
        let tables = copy.tables().into_iter();
        let read = |table: String| {
            let sql = format!("SELECT {} FROM {table}", copy.select_list(&table));
            let query = copy.prepare(&sql);
            let rows = copy.query(query, &[]);
            Output {
                is_error: rows.is_err(),
                affected: 0,
                rows: rows.unwrap_or_default(),
            }
        };
        tables.map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_deadline_is_between_the_longest_delay_and_a_day() {
        let hour = 60 * MINUTE_MICROS;
        for (micros, expected) in [
            (hour / 2, None),
            (hour - 5, Some(hour)),
            (2 * hour + SECOND_MICROS, Some(2 * hour)),
            (
                2 * hour + 30 * SECOND_MICROS,
                Some(2 * hour + MINUTE_MICROS),
            ),
            (24 * hour, Some(24 * hour)),
            (25 * hour, None),
            (i64::MAX, None),
        ] {
            assert_eq!(distant_length(micros, hour), expected, "{micros}");
        }
    }
}
