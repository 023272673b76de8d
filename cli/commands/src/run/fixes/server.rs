//! Runs a case with one change after another on the real server that has shown its violation.

use std::cell::Cell;
use std::ops::ControlFlow;

use rowlock_explorer::SerialOutcomes;
use rowlock_model::verdict::{Counts, Exploration, Verdict};
use rowlock_real::proxy::{Errors, Interrupt, Proxy};
use rowlock_real::search::{Goal, Search, SearchLimits, Survey, Trial};
use rowlock_scenarios::Case;

use crate::Note;
use crate::run::ExploreOptions;
use crate::run::real::{ServerSearch, cannot_explore, search_limits};

/// The number of runs that the search of one change may have: a constant, and a multiple of the runs
/// of the finding. All searches together may have `SEARCHES` times as many.
const RUNS: (u64, u64) = (200, 4);
const SEARCHES: u64 = 2;

/// A real server whose last search was that of a finding.
pub(crate) struct Server<'a> {
    proxy: &'a mut Proxy,
    /// The case as it was searched.
    pub(super) case: &'a Case,
    left_out: &'a [String],
    wants_preemptions: bool,
    limits: SearchLimits,
    interrupt: Interrupt<'a>,
    runs_max: u64,
    runs_left: u64,
    /// The survey that has shown the violation, if it was one, and what a change must achieve in it.
    pub(super) survey: Option<(&'a Survey, Goal<'a>)>,
    /// The serial outcomes of that survey, and the errors of all its runs.
    serial: Option<(SerialOutcomes, Errors)>,
}

impl<'a> Server<'a> {
    /// Describes a search that took `runs` to find a violation.
    pub(crate) fn new(
        proxy: &'a mut Proxy,
        search: &'a ServerSearch,
        options: &ExploreOptions,
        interrupt: Interrupt<'a>,
        runs: u64,
    ) -> Server<'a> {
        let runs_max = RUNS.0 + RUNS.1 * runs;
        Server {
            proxy,
            case: &search.case,
            left_out: &search.left_out,
            wants_preemptions: search.wants_preemptions(options),
            limits: search_limits(options),
            interrupt,
            runs_max,
            runs_left: runs_max * SEARCHES,
            survey: None,
            serial: None,
        }
    }

    /// Declares that the search was a survey, which had these serial outcomes and errors.
    pub(crate) fn surveying(
        self,
        survey: &'a Survey,
        goal: Goal<'a>,
        serial: (SerialOutcomes, Errors),
    ) -> Server<'a> {
        Server {
            survey: Some((survey, goal)),
            serial: Some(serial),
            wants_preemptions: false,
            ..self
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.runs_left == 0 || (self.interrupt)().is_break()
    }

    /// Returns the serial outcomes of a changed case, and all errors in those runs.
    pub(super) fn serial_outcomes(
        &mut self,
        case: &Case,
        trial: &Trial<'_>,
    ) -> Option<(SerialOutcomes, Errors)> {
        // The first call is for the unchanged case.
        if let Some(known) = self.serial.take() {
            return Some(known);
        }
        self.proxy
            .serial_outcomes(case, trial, &self.limits, self.interrupt)
            .ok()
    }

    /// Searches a changed case, and also returns all errors. A complete search without a violation has
    /// the verdict `holds`, which the report does not repeat, and a note on what it has left out.
    pub(super) fn search(
        &mut self,
        case: &Case,
        trial: &Trial<'_>,
    ) -> Option<(Exploration, Errors)> {
        let runs = Cell::new(0);
        let runs_max = self.runs_max.min(self.runs_left);
        let interrupt = || {
            if runs.get() > runs_max {
                ControlFlow::Break(format!("limit of {runs_max} runs"))
            } else {
                (self.interrupt)()
            }
        };
        let mut on_run = |_: &Counts| runs.set(runs.get() + 1);
        let result = self
            .proxy
            .try_change(case, trial, &self.limits, &interrupt, &mut on_run);
        self.runs_left = self.runs_left.saturating_sub(runs.get());
        Some(match result.ok()? {
            (Search::Other(exploration, _), errors) => (*exploration, errors),
            (
                Search::NoViolation {
                    counts, inner_race, ..
                },
                errors,
            ) => {
                let mut left_out = self.left_out.to_vec();
                left_out.extend(inner_race.filter(|_| self.wants_preemptions));
                let notes = Vec::from_iter(cannot_explore(&left_out).map(Note::assumption));
                let scope = Proxy::scope(case, &self.proxy.version());
                let exploration = Exploration::new(Verdict::Holds, scope);
                (
                    Exploration {
                        counts,
                        notes,
                        ..exploration
                    },
                    errors,
                )
            }
        })
    }
}
