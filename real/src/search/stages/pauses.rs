//! Derives the [race windows](rowlock_oracle::windows) of a case from the runs in which one process
//! is paused. A race window is the stretch of statements, typically from a check to the write that
//! relies on it, in which pausing a process leads to a violation.
//!
//! A *paused run* is any run in which the first process is paused once, and the others then run
//! without a preemption. The windows are known once there is such a run after each statement whose
//! result can go stale, and just before each statement that seems to start a window.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::extended::with_parsed_sql;
use rowlock_model::observed::{WindowStart, statements_of};
use rowlock_model::sql_text::{Statement, TransactionControl, Verb};
use rowlock_oracle::windows::{Pause, Symptoms, may_be_check, windows};

use super::counterexample::Counterexample;
use crate::search::options::SearchOptions;
use crate::search::run::{Move, Order, Path, Reach, RunRecord, Runner, Step};

/// The attributes of a step that decide whether to try a run that pauses its process before or
/// after that step.
#[derive(Debug)]
struct StepSummary {
    choice: Move,
    /// The tables that the statement of the step can access. It is `None` if the step sends no SQL,
    /// or if the catalog of the database is not available.
    reach: Option<Reach>,
    may_be_check: bool,
    is_write: bool,
    ends_transaction: bool,
    uses_only_cache: bool,
}

/// A point at which it is useful to pause a process: after a step that reads shared data or commits
/// a write. A pause after any other step has the same result as a pause at the previous such point.
#[derive(Clone, Copy, Debug)]
struct Position {
    /// The index, among the steps of the process, of the step after which it is paused.
    after: usize,
    follows_check: bool,
}

/// The result of a run in which a process was paused.
#[derive(Debug)]
struct PausedRun {
    counterexample: Option<Counterexample>,
    /// The SQL that the paused process has sent in the whole run.
    sent: Vec<Arc<str>>,
    /// Whether the paused process has written to a table, other than the cache, after it resumed.
    has_written: bool,
}

/// What is known about pausing a process of one group of identical processes: its steps, and the
/// results of the runs that have paused it so far.
#[derive(Debug, Default)]
struct Group {
    /// The first move of a process of this group, and the first move of some other process, each
    /// with the index of its process. The orders with a pause are built from them.
    starts: Option<[(usize, Move); 2]>,
    /// The steps that a process of this group makes if it runs to its end before any other process
    /// starts.
    solo: Option<Vec<StepSummary>>,
    /// The statements of a process of the group in a serial run in which it comes last.
    sent_if_last: Option<Vec<Arc<str>>>,
    /// The result of each run in which a process of this group was paused, by the number of steps
    /// that it had made before the pause.
    runs: BTreeMap<usize, PausedRun>,
}

/// The results of the runs with at most one pause, by the group of the process that goes first.
#[derive(Debug, Default)]
pub(super) struct PausedRuns {
    groups: BTreeMap<Arc<str>, Group>,
    /// The tables that are known to be written: by a process that ran before all others, or by any
    /// process in a run with a violation. Only a read of one of these tables can go stale.
    written: BTreeSet<Arc<str>>,
    /// The orders that `next_order` has returned. A run may deviate from its order and leave the
    /// pause untried, so this list keeps the same order from being returned forever.
    requested: Vec<Order>,
}

impl StepSummary {
    /// Returns whether the step may read one of the tables that the processes have `written`.
    fn is_shared(&self, written: &BTreeSet<Arc<str>>) -> bool {
        self.reach.as_ref().map_or(self.may_be_check, |reach| {
            reach.is_opaque || !reach.read.is_disjoint(written)
        })
    }
}

impl PausedRun {
    fn symptoms(&self) -> Option<&Symptoms> {
        self.counterexample.as_ref()?.symptoms.as_ref()
    }
}

impl Group {
    fn positions(&self, written: &BTreeSet<Arc<str>>) -> Vec<Position> {
        let solo = self.solo.as_deref().unwrap_or_default();
        let mut positions: Vec<Position> = Vec::new();
        let mut has_written = false;
        for (after, step) in solo.iter().enumerate() {
            has_written |= step.reach.iter().any(|reach| !reach.written.is_empty());
            let publishes = step.ends_transaction && std::mem::take(&mut has_written);
            if (step.is_shared(written) || publishes) && after + 1 < solo.len() {
                positions.push(Position {
                    after,
                    follows_check: step.may_be_check,
                });
            }
        }
        positions
    }

    /// Returns each point at which the process can usefully be paused, with the run that has paused
    /// it there, or `None` if there has been none. A pause anywhere between that point and the next
    /// one is equivalent, and also counts.
    fn results(&self, written: &BTreeSet<Arc<str>>) -> Vec<(Position, Option<&PausedRun>)> {
        let positions = self.positions(written);
        let result = |(at, position): (usize, &Position)| {
            let next = positions.get(at + 1).map(|next| next.after + 1);
            let mut runs = self.runs.range(position.after + 1..);
            let paused = runs
                .next()
                .filter(|(moves, _)| next.is_none_or(|n| **moves < n));
            (*position, paused.map(|(_, paused)| paused))
        };
        positions.iter().enumerate().map(result).collect()
    }

    /// Returns the beginnings of the orders that still have to be run to find where the races of
    /// this group begin. Each runs one process up to a pause, and then switches to another. Every
    /// pause after a read is needed. A pause after a write is needed if `tries_writes` is set, or
    /// if the next pause has a violation and this one must show whether the race begins earlier.
    fn missing_orders(&self, written: &BTreeSet<Arc<str>>, tries_writes: bool) -> Vec<Order> {
        let Some([(process, first), other]) = self.starts else {
            return Vec::new();
        };
        let Some(solo) = &self.solo else {
            return vec![vec![(process, first)]];
        };
        let results = self.results(written);
        let mut missing = Vec::new();
        let mut last_known = None;
        for (at, (position, result)) in results.iter().enumerate() {
            let next = results
                .get(at + 1)
                .and_then(|(next, result)| Some((next.follows_check, (*result)?.symptoms()?)));
            let precedes_start = next.is_some_and(|(follows_check, symptoms)| {
                follows_check || symptoms.exceeds(last_known)
            });
            match result {
                Some(paused) => last_known = paused.symptoms(),
                None if tries_writes || position.follows_check || precedes_start => {
                    let before = solo[..=position.after].iter();
                    let before = before.map(|step| (process, step.choice));
                    missing.push(before.chain([other]).collect());
                }
                None => {}
            }
        }
        missing
    }
}

impl PausedRuns {
    /// Records what a concurrent run shows about the process that moved first: the result of
    /// pausing it, or its steps if it ran without a pause. `counterexample` is the violation of the
    /// run, if it had one.
    pub(super) fn add(
        &mut self,
        runner: &dyn Runner,
        options: &SearchOptions<'_>,
        run: &RunRecord,
        counterexample: Option<&Counterexample>,
    ) {
        let processes = &options.case.processes;
        let order = run.path.order();
        if counterexample.is_some() {
            let sent = run.events.iter().flat_map(|event| &event.statement);
            let reaches = sent.filter_map(|statement| runner.reach(&statement.text()));
            self.written.extend(reaches.flat_map(|reach| reach.written));
        }
        for (at, process) in processes.iter().enumerate() {
            let first = order.iter().find(|(owner, _)| *owner == at);
            let other = order.iter().find(|(owner, _)| *owner != at);
            let group = self.groups.entry(Arc::clone(&process.group)).or_default();
            group.starts = group.starts.or(first.zip(other).map(|(a, b)| [*a, *b]));
        }
        let Some(switch) = first_switch(&run.path) else {
            return;
        };
        let first = &processes[order[0].0];
        let group = self.groups.entry(Arc::clone(&first.group)).or_default();
        let is_paused = run.path.steps[switch].default.0 == order[0].0;
        if is_paused {
            let mut own = run.path.steps[switch..]
                .iter()
                .filter(|step| step.choice.0 == order[0].0);
            let paused = PausedRun {
                has_written: own.any(|step| writes_data(runner, options, run, step)),
                counterexample: counterexample.cloned(),
                sent: statements_of(&with_parsed_sql(&run.events), &first.label),
            };
            group.runs.insert(switch, paused);
            return;
        }
        let steps = run.path.steps[..switch].iter();
        let steps = steps.map(|step| summarize(runner, options, run, step));
        let solo = group.solo.get_or_insert_with(|| steps.collect());
        for reach in solo.iter().flat_map(|step| &step.reach) {
            self.written.extend(reach.written.iter().cloned());
        }
        let last = &processes[order[order.len() - 1].0];
        let group = self.groups.entry(Arc::clone(&last.group)).or_default();
        group.sent_if_last = Some(statements_of(&with_parsed_sql(&run.events), &last.label));
    }

    /// Returns whether a process checks and acts, and then checks and acts again.
    ///
    /// One pause cannot always expose the race of such a process. Suppose that it tests and sets a
    /// flag, and then inserts a row unless that row exists. If it is paused before it sets the
    /// flag, its second check finds the other process's row. If it is paused later, the flag keeps
    /// the other process out.
    pub(super) fn has_second_check(&self) -> bool {
        let mut solos = self.groups.values().flat_map(|group| &group.solo);
        solos.any(|solo| {
            let mut steps = solo.iter();
            (0..2).all(|_| {
                steps.any(|step| step.may_be_check && step.is_shared(&self.written))
                    && steps.any(|step| step.is_write)
            })
        })
    }

    /// Returns the beginning of the next order to run, which pauses one process at a point that has
    /// not been tried. Returns `None` if no more runs are needed to find where each race begins.
    /// With `tries_writes`, processes are paused after each write as well as after each read.
    pub(super) fn next_order(&mut self, tries_writes: bool) -> Option<Order> {
        let groups = self.groups.values();
        let mut missing =
            groups.flat_map(|group| group.missing_orders(&self.written, tries_writes));
        let order = missing.find(|order| !self.requested.contains(order))?;
        self.requested.push(order.clone());
        Some(order)
    }

    /// Returns the clearest counterexample of each race window, with the start of that window. A
    /// race window is a stretch of consecutive statements after each of which a pause leads to the
    /// same violation.
    pub(super) fn windows(&self) -> Vec<Counterexample> {
        let mut found = Vec::new();
        for group in self.groups.values() {
            let results = group.results(&self.written).into_iter();
            let known = Vec::from_iter(results.filter_map(|(at, result)| Some((at, result?))));
            let pauses = known.iter().map(|(position, paused)| Pause {
                follows_check: position.follows_check,
                symptoms: paused.symptoms(),
            });
            for window in windows(&Vec::from_iter(pauses)) {
                let step = |at: &usize| known[*at].0.after;
                let start = WindowStart {
                    step: step(&window.start),
                    enclosing: window.enclosing.iter().map(step).collect(),
                    if_fresh: match window.start.checked_sub(1) {
                        Some(before) => Some(known[before].1.sent.clone()),
                        None => group.sent_if_last.clone(),
                    },
                };
                let later = known[window.clearest..].iter();
                let later = later.map(|(_, paused)| (paused.symptoms(), paused.has_written));
                let shown = window.clearest + first_with_act(&Vec::from_iter(later));
                let clearest = known[shown].1.counterexample.as_ref();
                found.extend(clearest.map(|clearest| Counterexample {
                    window_start: Some(start),
                    is_later_stage: window.is_later_stage,
                    ..clearest.clone()
                }));
            }
        }
        found
    }
}

/// Chooses which of several successive pauses of a process to show in the report. Each element has
/// the symptoms of the run with that pause, and whether the process wrote after it resumed. Among
/// the leading elements whose symptoms equal those of the first, this returns the index of the
/// first with a write, or else 0.
///
/// After an early pause, a second query may notice the other process's change and stop the process
/// before it writes. A later pause shows the same race together with the write that does the harm.
fn first_with_act<S: PartialEq>(pauses: &[(S, bool)]) -> usize {
    let mut alike = (0..pauses.len()).take_while(|at| pauses[*at].0 == pauses[0].0);
    alike.find(|at| pauses[*at].1).unwrap_or(0)
}

/// Returns the index of the step at which a second process first moves, if the run is simple enough
/// to count as a serial run or a run with one pause. Returns `None` if it has an injected fault, a
/// preemption at any other step, or processes that alternate after every step.
fn first_switch(path: &Path) -> Option<usize> {
    let steps = &path.steps;
    let switch = steps.iter().position(|s| s.choice.0 != steps[0].choice.0)?;
    let mut others = steps[1..switch].iter().chain(&steps[switch + 1..]);
    let is_plain = others.all(|step| step.choice == step.default);
    (is_plain && !path.is_lockstep && !steps[switch].choice.1.is_fault()).then_some(switch)
}

fn summarize(
    runner: &dyn Runner,
    options: &SearchOptions<'_>,
    run: &RunRecord,
    step: &Step,
) -> StepSummary {
    let dialect = options.case.database;
    let event = run.events[step.events.clone()].first();
    let sql = event.and_then(|event| Some(event.statement.as_ref()?.text()));
    let sql = sql.as_deref();
    let reach = sql.and_then(|sql| runner.reach(sql));
    let uses_only_cache = reach.iter().zip(options.test).any(|(reach, test)| {
        let written = Some(&reach.written).filter(|tables| !tables.is_empty());
        *written.unwrap_or(&reach.read) == [test.cache.into()].into()
    });
    let mut statements = Statement::batch(sql.unwrap_or_default(), dialect);
    StepSummary {
        choice: step.choice.1,
        reach,
        may_be_check: may_be_check(event.and_then(|event| event.outcome.as_ref())),
        is_write: sql.is_some_and(|sql| Verb::of(sql, dialect).is_write_or_copy()),
        ends_transaction: statements.any(|statement| {
            let control = statement.transaction_control();
            matches!(control, Some(TransactionControl::Commit { .. }))
        }),
        uses_only_cache,
    }
}

/// Returns whether a step writes a table. The table in which a scan stores the application's cache
/// does not count.
fn writes_data(
    runner: &dyn Runner,
    options: &SearchOptions<'_>,
    run: &RunRecord,
    step: &Step,
) -> bool {
    let summary = summarize(runner, options, run, step);
    summary.is_write && !summary.uses_only_cache
}

/// Returns the beginnings of the orders that are most likely to expose a race. Each runs one
/// process up to just before its first or its last write, and then switches to another process. The
/// steps are taken from `run`.
pub(super) fn promising_orders(
    runner: &dyn Runner,
    options: &SearchOptions<'_>,
    run: &RunRecord,
) -> Vec<Order> {
    let mut orders = Vec::new();
    let mut groups = BTreeSet::new();
    for (at, process) in options.case.processes.iter().enumerate() {
        let (steps, others): (Vec<&Step>, Vec<&Step>) =
            run.path.steps.iter().partition(|step| step.choice.0 == at);
        let Some(other) = others.first().filter(|_| groups.insert(&process.group)) else {
            continue;
        };
        let mut writes =
            (1..steps.len()).filter(|index| writes_data(runner, options, run, steps[*index]));
        for index in [writes.next(), writes.next_back()].into_iter().flatten() {
            let prefix = steps[..index].iter().chain([other]);
            orders.push(prefix.map(|step| step.choice).collect());
        }
    }
    orders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_race_is_shown_at_the_first_pause_after_which_the_process_acts() {
        assert_eq!(
            first_with_act(&[("status", false), ("status", true), ("status", true)]),
            1
        );
        assert_eq!(
            first_with_act(&[("status", false), ("error", true), ("status", true)]),
            0
        );
    }
}
