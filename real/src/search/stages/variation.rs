//! Recognizes processes that behave differently each time, even without concurrency.
//!
//! The search runs each order once, and assumes that the serial runs have shown all correct
//! outcomes. Both are valid only if an order always does the same, apart from generated values.
//! That is false if a program chooses its row at random, or fails now and then, so such a case must
//! not get the verdict `holds`.
//!
//! Only a difference between two runs of the *same* order with the same keys is evidence. Other
//! differences can have a harmless cause, as when each copy of a program derives its row from its
//! number. They are only a reason to repeat an order.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use rowlock_model::Row;
use rowlock_oracle::Run;
use rowlock_scenarios::Case;

use crate::halt::{Halt, check_interrupt};
use crate::search::options::SearchOptions;
use crate::search::run::{
    Processes, RunRecord, Runner, SerialPlan, SerialRecord, Step, Turn, distinct_orders, optional,
    turn_names,
};

/// How often a serial order is repeated if there is a sign of a random choice.
pub(super) const EXTRA_REPETITIONS: usize = 6;

/// The first run of a serial order, with which its later runs are compared. Runs with advanced
/// sequences, which generate other keys, have a first run of their own.
#[derive(Clone, Debug)]
struct FirstRun {
    /// The outcome (rows, effects and answers) at the start of the run, followed by the outcome
    /// after each process or request.
    outcomes: Vec<Run>,
    /// The number of later runs that have been compared with it.
    repetitions: usize,
}

/// Makes the serial runs of a search, and compares each with the first run of its order.
#[derive(Clone, Debug, Default)]
pub(super) struct VariationCheck {
    /// The first run of each serial order. The key is the order, and whether the [sequences were
    /// advanced](SerialPlan::is_perturbed) before the run.
    first_runs: BTreeMap<(Vec<Turn>, bool), FirstRun>,
    /// Describes the first difference between two runs of one order, if there has been one.
    pub(super) evidence: Option<String>,
}

impl VariationCheck {
    /// Makes a serial run, and compares it with the first run of the same order to detect random
    /// behavior. A run in which some process does not finish is not compared.
    pub(super) fn run(
        &mut self,
        runner: &mut dyn Runner,
        plan: &SerialPlan<'_>,
    ) -> Result<SerialRecord, Halt> {
        let record = runner.run_serial(plan)?;
        if record.waiter.is_some() {
            return Ok(record);
        }
        let compare = |first: &mut FirstRun| {
            first.repetitions += 1;
            if self.evidence.is_none() {
                let mut pairs = first.outcomes.iter().zip(&record.outcomes);
                self.evidence = pairs.find_map(|(one, other)| describe_variation(one, other));
            }
        };
        self.first_runs
            .entry((plan.order.to_vec(), plan.is_perturbed))
            .and_modify(compare)
            .or_insert_with(|| FirstRun {
                outcomes: record.outcomes.clone(),
                repetitions: 0,
            });
        Ok(record)
    }

    /// Repeats the serial orders whose runs suggest that the processes behave randomly, until two
    /// runs of one order differ or enough runs have agreed. `has_diverging_copies` is whether
    /// copies of one program have looked up different rows in a concurrent run, which also suggests
    /// that; see [`diverging_keys`].
    pub(super) fn repeat_suspects(
        &mut self,
        runner: &mut dyn Runner,
        options: &SearchOptions<'_>,
        has_diverging_copies: bool,
    ) -> Result<(), Halt> {
        for (key, needed) in self.suspects(options.case, has_diverging_copies) {
            let mut plan = SerialPlan::new(&key.0, Processes::Usual);
            plan.is_perturbed = key.1;
            let needs_more = |first: &FirstRun| first.repetitions < needed;
            while self.evidence.is_none() && self.first_runs.get(&key).is_none_or(needs_more) {
                let record = optional(self.run(runner, &plan))?;
                // The processes may be unable to run one after another, for example because one
                // waits for the other. That is no error, since a case with only stated properties
                // needs no serial runs.
                if record.is_none_or(|record| record.waiter.is_some()) {
                    check_interrupt(options.interrupt)?;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Returns the serial runs to repeat in order to check for random behavior, as keys of
    /// `first_runs`, each with the number of repetitions that it needs. To find them, it compares
    /// runs that differ only in their generated keys or in the order of identical processes. Such
    /// runs should have the same failures and change the same rows.
    fn suspects(&self, case: &Case, has_diverging_copies: bool) -> Vec<((Vec<Turn>, bool), usize)> {
        let mut suspects = Vec::new();
        let mut may_choose_rows = has_diverging_copies;
        for (key, first) in &self.first_runs {
            let names = turn_names(case, &key.0);
            let similar = self.first_runs.iter();
            let similar = similar.filter(|(k, _)| *k != key && turn_names(case, &k.0) == names);
            for (one, other) in similar.flat_map(|(_, r)| first.outcomes.iter().zip(&r.outcomes)) {
                if extra_failure(one, other).is_some() {
                    suspects.push((key.clone(), 1));
                }
                may_choose_rows |= !tables_with_extra_changes(one, other).is_empty();
            }
        }
        if may_choose_rows {
            let first = self
                .first_runs
                .keys()
                .next()
                .map(|(order, _)| order.clone());
            let order = first.or_else(|| distinct_orders(case).into_iter().next());
            suspects.extend(order.map(|order| ((order, false), EXTRA_REPETITIONS)));
        }
        suspects
    }
}

/// Compares two outcomes of the same serial order. If they show that the processes fail or choose
/// their rows at random, returns a message that says so, which becomes the reason for the verdict
/// `incomplete`.
fn describe_variation(one: &Run, other: &Run) -> Option<String> {
    if let Some((group, answer)) = extra_failure(one, other).or_else(|| extra_failure(other, one)) {
        return Some(format!(
            "`{group}` sometimes fails even without concurrency ({answer}), which must be \
             fixed before it can be checked for races"
        ));
    }
    // Require each run to have changed a row that the other has not. A change in only one run does
    // not show a choice between rows, since the other run may have written a random value that
    // equals the old one.
    let tables = &tables_with_extra_changes(one, other) & &tables_with_extra_changes(other, one);
    Some(format!(
        "the processes change different rows of `{}` from run to run even without \
         concurrency, and a real server cannot explore random choices (give them only one row \
         to choose from)",
        tables.first()?
    ))
}

/// Returns a group that has more failures in `run` than in `other`, with the text of one failure.
fn extra_failure<'a>(run: &'a Run, other: &'a Run) -> Option<(&'a str, &'a str)> {
    run.processes.iter().find_map(|process| {
        let failures = |run: &'a Run| {
            let members = run.processes.iter().filter(|p| p.group == process.group);
            members.flat_map(|p| &p.answers).filter(|a| a.is_failure())
        };
        let extra = failures(run).nth(failures(other).count())?;
        Some((&*process.group, &*extra.text))
    })
}

/// Returns the tables in which `run` has updated or deleted an initial row that `other` has left as
/// it was. Inserted rows do not count, so generated keys make no difference.
fn tables_with_extra_changes<'a>(run: &'a Run, other: &'a Run) -> BTreeSet<&'a str> {
    let changed = run.initial.iter().filter(|initial| {
        let final_rows = |run: &'a Run| -> HashSet<&Row> {
            let tables = run.tables.iter().filter(|table| table.name == initial.name);
            tables.flat_map(|table| &table.rows).collect()
        };
        let ours = final_rows(run);
        let theirs = final_rows(other);
        let mut rows = initial.rows.iter();
        rows.any(|row| !ours.contains(row) && theirs.contains(row))
    });
    changed.map(|table| &*table.name).collect()
}

/// Returns the values by which copies of one program have looked up different rows in a concurrent
/// run, although the server had given them the same results until then. For example, these are 1
/// and 2 if one copy begins with `WHERE id = 1` and the other with `WHERE id = 2`.
pub(super) fn diverging_keys(case: &Case, run: &RunRecord) -> BTreeSet<Arc<str>> {
    let steps = |process| run.path.steps.iter().filter(move |s| s.choice.0 == process);
    let results = |step: &Step| run.events[step.events.clone()].iter().map(|e| &e.outcome);
    let mut keys = BTreeSet::new();
    let is_copy = |at: &usize| case.processes[at - 1].group == case.processes[*at].group;
    for copy in (1..case.processes.len()).filter(is_copy) {
        for (one, other) in steps(copy - 1).zip(steps(copy)) {
            keys.extend(&one.footprint.read_values() ^ &other.footprint.read_values());
            if !results(one).eq(results(other)) {
                break;
            }
        }
    }
    keys
}
