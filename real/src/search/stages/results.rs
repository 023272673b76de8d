//! Holds the results of the stages for one case, discards them after a retry, and derives the
//! verdict.

use std::any::Any;

use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::Note;
use rowlock_model::schedule::Schedule;
use rowlock_model::scope::Scope;
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_model::{ErrorClass, Guarantee, Property, fault};
use rowlock_oracle::Oracle;

use super::faults::FaultCoverage;
use super::findings::Findings;
use super::search::Search;
use super::serial::{SerialRuns, find_serial_failures, run_serial_orders};
use crate::halt::{Discarded, Halt, ProxyError, check_interrupt};
use crate::search::options::{Orders, SearchOptions};
use crate::search::run::{Order, Runner, retry};

/// The note of a search that passes although a statement was the victim of a deadlock.
const DEADLOCK_NOTE: &str = "a deadlock can occur, and is retried or handled";

/// What a search has produced so far: its serial runs, its concurrent runs and its findings. These
/// can still be reported if a limit stops the search.
pub(crate) struct StageResults<'a> {
    pub(crate) options: &'a SearchOptions<'a>,
    pub(crate) serial: SerialRuns,
    pub(crate) search: Search<'a>,
    pub(crate) findings: Findings,
    /// The violation that ends the search, saved before the runs that look for its cause. It is
    /// reported if those runs panic.
    pub(super) unexplained: Option<Violation>,
    /// The violation of the first kind of fault that has failed, if the search has continued with others.
    pub(super) failed_row: Option<Violation>,
    /// The schedule and the order of each violation at which the search of a kind of fault has stopped.
    pub(super) final_orders: Vec<(Schedule, Order)>,
    /// The note on a panic that has ended the search.
    panic_note: Option<Note>,
}

impl<'a> StageResults<'a> {
    pub(crate) fn new(options: &'a SearchOptions<'a>) -> StageResults<'a> {
        StageResults {
            options,
            serial: SerialRuns::default(),
            search: Search::new(options),
            findings: Findings::default(),
            unexplained: None,
            failed_row: None,
            final_orders: Vec::new(),
            panic_note: None,
        }
    }

    /// Runs the serial orders if they are needed, and then calls `stages`. If either fails with a
    /// retry, this discards the results that the retry invalidates and starts again.
    pub(super) fn run_serial_then(
        &mut self,
        runner: &mut dyn Runner,
        stages: impl Fn(&mut dyn Runner, &mut Self) -> Result<Verdict, Halt>,
    ) -> Result<Verdict, Halt> {
        let SearchOptions { case, test, .. } = *self.options;
        let attempt = |runner: &mut dyn Runner, results: &mut Self| {
            if case.guarantees.contains(&Guarantee::NoRace) && results.serial.is_empty() {
                results.serial = run_serial_orders(runner, case, test)?;
                results.serial.check_setup()?;
            }
            match results.serial.endless() {
                Some(label) => Ok(Verdict::Vacuous(VacuousReason::NoSerialEnd(label.into()))),
                None => stages(runner, results),
            }
        };
        retry(runner, Discarded::Everything, |runner| {
            let result = attempt(runner, self);
            if let Err(Halt::Retry(reason)) = &result {
                self.discard(reason.discards());
            }
            result
        })
    }

    fn discard(&mut self, discarded: Discarded) {
        self.unexplained = None;
        match discarded {
            Discarded::ConcurrentRuns => self.search.restart(),
            // A retry of a single run gets here only if its stage could not repeat that run. The
            // stage may have selected a counterexample without reproducing it, which would keep it
            // from being reported later, so the findings are reset too.
            Discarded::Run | Discarded::Findings => {
                self.search.restart();
                self.findings = Findings::default();
            }
            Discarded::Everything => {
                *self = StageResults {
                    failed_row: self.failed_row.take(),
                    final_orders: std::mem::take(&mut self.final_orders),
                    ..StageResults::new(self.options)
                }
            }
        }
    }

    /// Records a note about the panic that has ended the search, and returns a verdict, so that
    /// what was already found is not lost. That is the violation whose cause was being looked for,
    /// or else `incomplete` if there are other findings. Returns `None` if nothing has been found.
    pub(super) fn verdict_after_panic(&mut self, payload: &(dyn Any + Send)) -> Option<Verdict> {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(payload.downcast_ref::<&str>().copied());
        let reason = format!("internal error: {}", message.unwrap_or("unknown cause"));
        self.panic_note = Some(Note::hint(format!(
            "the search ended early because of an {reason}; this is a bug in Rowlock, so please report it"
        )));
        if let Some(violation) = self.unexplained.take().or(self.failed_row.take()) {
            return Some(violation.into());
        }
        let has_finding = self.findings.violations().next().is_some();
        has_finding.then(|| Verdict::stopped(reason))
    }

    /// Derives the verdict from the `result` of the stages, without regard to the findings after
    /// which the search has continued. A limit becomes `incomplete`.
    fn verdict(&self, result: Result<Verdict, Halt>) -> Result<Verdict, Halt> {
        let has_unreproduced = self.findings.has_unreproduced;
        match result {
            Err(Halt::Limit(reason)) => {
                let varies = self.serial.variation.evidence.is_some();
                Ok(self.search.stopped(reason, has_unreproduced || varies))
            }
            // Keep the findings if the database server is lost, if a token has expired since they
            // were checked, or if Ctrl-C has caused an error by also ending the programs.
            Err(Halt::Error(error))
                if self.findings.violations().next().is_some()
                    && (matches!(error, ProxyError::Server(_) | ProxyError::Departed(_))
                        || check_interrupt(self.options.interrupt).is_err()) =>
            {
                Ok(Verdict::stopped(error.to_string()))
            }
            other => other,
        }
    }

    /// Returns what a search that has ended with `verdict` has left out.
    fn leftovers(&self, verdict: &Verdict) -> Vec<Leftover> {
        let mut all = self.search.leftovers();
        // If a limit or an error has stopped the search, that remains the reason of its verdict.
        if matches!(verdict, Verdict::Incomplete(_)) {
            all.retain(|leftover| !leftover.rules_out_holds());
        }
        // A run that is cut at a violation has not reached the bound, but a search for a fix would.
        if self.search.parts.has_resting_worker || verdict.violation().is_some() {
            all.extend(self.options.wakeups.map(Leftover::later_wakeups));
        }
        let is_about_all_orders = matches!(
            verdict,
            Verdict::Holds
                | Verdict::Vacuous(
                    VacuousReason::NoContention
                        | VacuousReason::NoRowWritten
                        | VacuousReason::NoEvent(_)
                        | VacuousReason::Unwritten(_)
                )
        );
        if is_about_all_orders && self.findings.has_unreproduced {
            all.push(Leftover::new(
                LeftoverKind::Unreproduced,
                "one order of the statements gave a wrong result that did not occur again \
                 when that order was repeated (the code may depend on random values, timing \
                 or threads)",
            ));
        }
        if is_about_all_orders && self.options.orders == Orders::Promising {
            let reason = "only the few orders of statements that expose most races were tried";
            all.push(Leftover::new(LeftoverKind::Limit, reason));
        }
        all
    }

    /// Returns the order that leads to a reported violation.
    pub(crate) fn order_of(&self, violation: &Violation) -> Option<&Order> {
        let mut all = self.final_orders.iter();
        match all.find(|(schedule, _)| *schedule == violation.schedule) {
            Some((_, order)) => Some(order),
            None => self
                .findings
                .order_where(|found| found.schedule == violation.schedule),
        }
    }

    /// Returns what the runs have established under each kind of fault.
    pub(crate) fn coverage(&self) -> FaultCoverage {
        let parts = &self.search.parts;
        let is_sound = self.search.is_sound() && !self.findings.has_unreproduced;
        let orders = match self.options.wakeups {
            _ if !is_sound => fault::Orders::Partial,
            Some(count) if parts.has_resting_worker => fault::Orders::UpToWakeups(count),
            _ => fault::Orders::All,
        };
        FaultCoverage {
            is_valid_sample: is_sound && parts.has_resting_worker,
            ..parts.coverage(orders)
        }
    }

    /// Combines the result of the stages with the findings, the counts and the notes.
    ///
    /// # Errors
    /// Returns the error of the stages, if any. It is also an error if a program fails in every
    /// serial order.
    pub(crate) fn conclude(
        &self,
        runner: &mut dyn Runner,
        result: Result<Verdict, Halt>,
        scope: Scope,
    ) -> Result<Exploration, Halt> {
        let case = self.options.case;
        let mut exploration = Exploration::new(self.verdict(result)?, scope);
        exploration.add_leftovers(self.leftovers(&exploration.verdict));
        exploration.counts = self.search.counts.clone();
        let found = Vec::from_iter(self.findings.violations().cloned());
        // A candidate fix is accepted even if an event that a property counts never occurs, so that
        // verdict gets the same counts and notes as `holds`.
        let may_pass = exploration.verdict.holds_or_lacks_subject();
        // The case also passes if its author accepts the findings that are for review.
        if may_pass && found.iter().all(Violation::is_for_review) {
            exploration.counts.orders = Some(self.search.unfolding.order_count());
            let remarks = self.serial.oracle.iter().flat_map(Oracle::blind_spots);
            let remarks = remarks.chain(case.autocommit_note());
            exploration.notes.extend(remarks.map(Note::coverage));
            let tolerances = self.serial.oracle.iter().flat_map(Oracle::tolerances);
            exploration.scope.omissions.extend(tolerances);
            if exploration.verdict == Verdict::Holds {
                exploration
                    .notes
                    .extend(self.search.property_facts().notes());
            }
            let mut errors = self.search.activity.errors.values();
            if found.is_empty() && errors.any(|class| *class == ErrorClass::Deadlock) {
                exploration.notes.push(Note::coverage(DEADLOCK_NOTE));
            }
        }
        exploration.add_violations(found);
        exploration.notes.extend(self.panic_note.clone());
        if let (Some(_), Some(text)) = (exploration.verdict.violation(), case.deployment()) {
            let note = Note::hint(format!("found with {text}"));
            exploration.notes.push(note);
        }
        let is_unjudged_failure =
            |v: &Violation| v.property == Property::Failed && v.finding.is_none();
        if case.has_programs() && exploration.violations().any(is_unjudged_failure) {
            let serial = retry(runner, Discarded::Everything, |runner| {
                find_serial_failures(runner, case)
            });
            // If the serial runs cannot be completed, the failure is still reported as a violation.
            serial.unwrap_or_default().check_setup()?;
        }
        Ok(exploration)
    }
}
