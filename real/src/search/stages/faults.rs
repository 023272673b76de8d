//! Divides a search by kind of fault, and records its result under each kind.
//!
//! The *parts* of a divided search are the orders without a fault, those with each kind alone, and those
//! with all kinds. They share one model of the processes, so no order is run twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rowlock_model::fault::{FaultKind, FaultTable, Orders, Repetition};
use rowlock_model::verdict::Bounds;
use rowlock_model::work;

use crate::search::options::SearchOptions;
use crate::search::run::{Completion, Move, RunRecord};

/// The results of a search, by kind of fault.
#[derive(Clone, Debug, Default)]
pub struct FaultCoverage {
    /// The rows for the kinds of faults that some run has had, and for the runs without one.
    pub table: FaultTable,
    /// Maps the kinds of faults in a run that has left a job unfinished to a sentence that says what was
    /// missing. Such a run does not show whether the job is lost.
    pub unfinished: BTreeMap<Vec<FaultKind>, String>,
    /// Whether the runs are of polling workers, have reached their work, and have left nothing out but
    /// other orders. They then support a partial pass even if no row is complete.
    pub is_valid_sample: bool,
}

pub(super) struct FaultParts {
    /// The bounds of the parts that remain, beginning with the current one.
    pending: VecDeque<Bounds>,
    /// The steps of the budget that the current part must leave to the other kinds of faults.
    reserved: u64,
    /// The kinds of faults whose orders have all been covered. `None` stands for no fault.
    completed: BTreeSet<Option<FaultKind>>,
    seen: FaultCoverage,
    allows_delays: bool,
    pub(super) has_resting_worker: bool,
    /// Whether the workers have finished their work [in the searched part](Completion::InSearch) of a run.
    pub(super) has_searched_work: bool,
}

fn kinds_in(order: &[(usize, Move)]) -> Vec<FaultKind> {
    let faults = order.iter().filter_map(|(_, chosen)| chosen.fault());
    Vec::from_iter(BTreeSet::from_iter(faults))
}

impl FaultParts {
    pub(super) fn new(options: &SearchOptions<'_>) -> FaultParts {
        let case = options.case;
        let has_delays = case.has_programs_on_sqlite() && case.bounds.delays.is_some();
        let bounds = case
            .bounds
            .retaining(|kind| kind != FaultKind::Delay || has_delays);
        let mut pending = Vec::new();
        if options.divides_faults {
            pending.push(bounds.retaining(|_| false));
            pending.extend(
                bounds
                    .faults()
                    .into_iter()
                    .map(|only| bounds.retaining(|kind| kind == only)),
            );
        }
        pending.push(bounds);
        pending.dedup();
        // The polls of workers can have so many orders that no fault would ever be tried.
        let reserved =
            if options.wakeups.is_some() && pending.len() > 1 && !options.precedes_episodes {
                work::left() / 2
            } else {
                0
            };
        FaultParts {
            pending: pending.into(),
            reserved,
            completed: BTreeSet::new(),
            seen: FaultCoverage::default(),
            allows_delays: case.bounds.delays != Some(0),
            has_resting_worker: false,
            has_searched_work: false,
        }
    }

    /// Returns the bounds of the current part, or `None` if the search is complete.
    pub(super) fn current(&self) -> Option<&Bounds> {
        self.pending.front()
    }

    pub(super) fn is_last(&self) -> bool {
        self.pending.len() <= 1
    }

    /// Returns whether the current part has used up its share of the budget. The last part then covers
    /// its remaining orders, if any steps are left.
    pub(super) fn must_yield(&self) -> bool {
        work::left() < self.reserved
    }

    /// Ends the current part. `is_complete` says whether all its orders have been covered.
    pub(super) fn advance(&mut self, is_complete: bool) {
        if let Some(bounds) = self.pending.pop_front().filter(|_| is_complete) {
            self.completed
                .extend(bounds.faults().into_iter().map(Some).chain([None]));
        }
        let singles = self
            .pending
            .iter()
            .filter(|bounds| bounds.faults().len() == 1);
        self.reserved = work::left() - work::left() / singles.count().max(1) as u64;
    }

    /// Gives up the parts with the kind of fault whose row has failed in `order`. Returns whether
    /// the search should continue, which it does if `order` has a fault and another kind awaits its turn.
    pub(super) fn abandon_row(&mut self, order: &[(usize, Move)]) -> bool {
        let Some(failed) = kinds_in(order).pop() else {
            return false;
        };
        self.advance(false);
        self.pending
            .retain(|bounds| !bounds.faults().contains(&failed));
        !self.pending.is_empty()
    }

    pub(super) fn add_run(&mut self, run: &RunRecord) {
        let mut order = run.path.order();
        order.extend(
            run.needed_stall
                .map(|it| (it.process, Move::Delay(it.length))),
        );
        let kinds = kinds_in(&order);
        let table = &mut self.seen.table;
        // If one of several faults repeats a job by itself, the others are not to blame.
        let is_explained = kinds
            .iter()
            .any(|kind| table.row(Some(*kind)).repetition.is_some());
        // A run without an injected fault can have an excused repetition only if it has stalled a worker.
        let cause = kinds
            .last()
            .copied()
            .or(self.allows_delays.then_some(FaultKind::Delay));
        if run.has_repetition && !is_explained && cause.is_some() {
            table.row(cause).add_repetition(Repetition::default());
        }
        let row = table.row(kinds.last().copied());
        row.orders = Orders::Partial;
        if let Some(breach) = run
            .breaches
            .last()
            .filter(|breach| breach.finding.is_none())
        {
            row.violated = Some(breach.property.clone());
        }
        self.has_resting_worker |= run.has_resting_worker;
        match &run.completion {
            Completion::InSearch => self.has_searched_work = true,
            Completion::Later => {}
            Completion::Unfinished(text) => {
                self.seen
                    .unfinished
                    .entry(kinds)
                    .or_insert_with(|| text.clone());
            }
        }
    }

    /// Returns whether a run with the same kinds of faults as `order` has left a job unfinished.
    pub(super) fn has_unfinished_job(&self, order: &[(usize, Move)]) -> bool {
        self.seen.unfinished.contains_key(&kinds_in(order))
    }

    /// Says what was missing in a run that has left a job unfinished without any fault.
    pub(super) fn unfinished_without_fault(&self) -> Option<&String> {
        self.seen.unfinished.get(&Vec::new())
    }

    /// Returns what the runs have established. `orders` is what a completed part has covered.
    pub(super) fn coverage(&self, orders: Orders) -> FaultCoverage {
        let mut coverage = self.seen.clone();
        for fault in &self.completed {
            coverage.table.row(*fault).orders = orders;
        }
        coverage
    }
}
