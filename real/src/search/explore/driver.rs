//! The course of a search: the serial runs, the concurrent ones, and the verdict.

use rowlock_model::inconclusive::{IncompleteReason, VacuousReason};
use rowlock_model::note::Note;
use rowlock_model::verdict::{Counts, Exploration, Verdict, Violation};
use rowlock_model::{ErrorClass, Guarantee, Property};

use super::findings::Findings;
use super::{Explorer, Move, check_supported};
use crate::proxy::database::Database;
use crate::proxy::driver::Histories;
use crate::proxy::execution::Startup;
use crate::proxy::{Halt, Proxy, ProxyError};
use crate::search::Orders;
use crate::search::outcome::{Baseline, Perturbation};
use crate::search::warm::Monitor;

/// The note of a search that passes although a statement was the victim of a deadlock.
const DEADLOCK_NOTE: &str = "a deadlock can occur, and is retried or handled";

/// How often a search starts again because warm servers have sent other statements than before. They
/// load some things, and open some connections, only when a path first needs them.
const WARM_UP_RESTARTS: u32 = 3;

/// Which concurrent orders to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extent {
    All,
    /// Only that of the finding which a fix is to remove.
    FailingOrder,
}

impl Explorer<'_> {
    /// Searches the case, and leaves what the serial runs have shown in `baseline`.
    pub(super) fn search(
        &mut self,
        database: &mut Database,
        baseline: &mut Baseline,
        on_run: &mut dyn FnMut(&Counts),
    ) -> Result<Exploration, ProxyError> {
        check_supported(self.case).map_err(ProxyError::Unsupported)?;
        let mut histories = Histories::default();
        let mut notes = Vec::new();
        let verdict = self.run_all(database, &mut histories, baseline, on_run);
        let verdict = verdict.and_then(|mut verdict| {
            // The finding that a fix is to remove has shown that the programs do their work.
            if matches!(verdict, Verdict::Holds | Verdict::Vacuous(_))
                && self.options.trial.is_none()
            {
                for finding in self.examine_stops(database, &histories)? {
                    finding.apply(&mut verdict, &mut notes);
                }
            }
            Ok(verdict)
        });
        let verdict = match verdict {
            Ok(verdict) => verdict,
            Err(Halt::Limit(reason)) => self.stopped(reason, histories.doubt().is_some()),
            Err(halt) => return Err(halt.into_error()),
        };
        let mut exploration = self.conclude_search(database, baseline, verdict);
        exploration.notes.extend(notes);
        if !histories.told_idle.is_empty() {
            exploration.scope.stops_when_idle = true;
            let violation = exploration.verdict.violation();
            let note = violation.and_then(|v| self.case.note_on_stopped_workers(&v.property));
            exploration.notes.extend(note.map(Note::hint));
        }
        let has_failed = exploration
            .violations()
            .any(|found| found.property == Property::Failed);
        if has_failed && self.case.has_programs() && !self.has_oracle() {
            let mut serial = self.serial_runs(database, Some(&mut histories));
            // The failure stands if the serial runs cannot be completed.
            serial.baseline(None).unwrap_or_default().check_setup()?;
        }
        Ok(exploration)
    }

    fn has_oracle(&self) -> bool {
        self.case.guarantees.contains(&Guarantee::NoRace)
    }

    /// Runs the serial orders, unless the case needs no oracle.
    fn learn(
        &mut self,
        database: &mut Database,
        histories: &mut Histories,
        perturbation: Perturbation,
    ) -> Result<Baseline, Halt> {
        if !self.has_oracle() {
            return Ok(Baseline::default());
        }
        let mut serial = self.serial_runs(database, Some(histories));
        serial.policy.known_turns = self.known_turns().to_vec();
        let baseline = serial.baseline(Some(perturbation))?;
        baseline.check_setup().map_err(Halt::Error)?;
        self.serial = Some(baseline.outcomes());
        Ok(baseline)
    }

    /// Makes all runs, and returns the verdict apart from the findings after which it has gone on.
    fn run_all(
        &mut self,
        database: &mut Database,
        histories: &mut Histories,
        baseline: &mut Baseline,
        on_run: &mut dyn FnMut(&Counts),
    ) -> Result<Verdict, Halt> {
        let trial = self.options.trial.as_ref();
        let precedent = trial.and_then(|trial| trial.precedent);
        // Most fixes are refuted by one concurrent run. The precedent cannot accept one, because it lets
        // times differ by as much as its runs were apart.
        if let Some(precedent) = precedent {
            *baseline = precedent.baseline.clone();
            let extent = Extent::FailingOrder;
            if let Some(violation) =
                self.run_orders(database, histories, baseline, extent, on_run)?
            {
                return Ok(Verdict::from(violation));
            }
            self.restart();
        }
        let perturbation = match (precedent, self.options.survey) {
            (None, Some(_)) => Perturbation::Deferred,
            _ => Perturbation::Now,
        };
        *baseline = self.learn(database, histories, perturbation)?;
        if let Some(label) = &baseline.endless {
            return Ok(Verdict::Vacuous(VacuousReason::NoSerialEnd(
                label.to_string(),
            )));
        }
        let ending = self.run_orders(database, histories, baseline, Extent::All, on_run);
        if self.serial.is_some() {
            self.serial = Some(baseline.outcomes());
        }
        if let Some(violation) = ending? {
            return Ok(Verdict::from(violation));
        }
        if precedent.is_none() && self.monitor.is_some_and(|own| own.is_warm()) {
            let mut serial = self.serial_runs(database, None);
            // Otherwise what only the second request of an order leaves in memory might never show.
            if let Startup::Kept { is_exchanged } = &mut serial.policy.startup {
                *is_exchanged = true;
            }
            serial.repeat_unchanged(baseline)?;
        }
        let doubt = histories.doubt().map(IncompleteReason::Program);
        let shortfall = doubt.map(Verdict::Incomplete).or_else(|| self.shortfall());
        Ok(shortfall.unwrap_or(Verdict::Holds))
    }

    /// Runs the concurrent orders. Returns a violation if one ends the search.
    fn run_orders(
        &mut self,
        database: &mut Database,
        histories: &mut Histories,
        baseline: &mut Baseline,
        extent: Extent,
        on_run: &mut dyn FnMut(&Counts),
    ) -> Result<Option<Violation>, Halt> {
        let is_warm = self.monitor.is_some_and(|monitor| monitor.is_warm());
        let mut restarts_left = if is_warm { WARM_UP_RESTARTS } else { 0 };
        while (extent == Extent::All || self.failing_order().is_some())
            && let Some(prefix) = self.next_prefix()?
        {
            self.monitor.map_or(Ok(()), Monitor::check_time_slice)?;
            let result = self.judge_order(database, histories, baseline, &prefix);
            on_run(&self.progress.counts);
            if self.is_brisk() {
                baseline.trust_data();
            }
            let mut serial = self.serial_runs(database, Some(histories));
            let mut has_learned = serial.reconsider(baseline);
            let mut ending = None;
            match result {
                _ if has_learned => {}
                Ok(Some(mut violation)) => {
                    self.observe(database, baseline, &mut violation);
                    ending = self.defer_unless_blamed(violation);
                }
                Ok(None) => ending = self.resolve_doubts(database, baseline),
                Err(Halt::Restart) => self.restart(),
                Err(halt @ Halt::Limit(_)) => {
                    self.end_sweep(database, baseline);
                    if self.confirm_new_findings(database, baseline) {
                        self.findings = Findings::default();
                    }
                    return self.findings.take_deferred().map(Some).ok_or(halt);
                }
                Err(halt) => return Err(halt),
            }
            has_learned = has_learned || self.confirm_new_findings(database, baseline);
            self.monitor.map_or(Ok(()), |monitor| monitor.check())?;
            if ending.is_some() {
                self.end_sweep(database, baseline);
            } else if !has_learned && self.continue_sweep(database, baseline) {
                continue;
            }
            has_learned = has_learned || self.confirm_new_findings(database, baseline);
            ending = ending.or_else(|| self.findings.take_deferred());
            self.monitor.map_or(Ok(()), |monitor| monitor.check())?;
            if has_learned {
                self.findings = Findings::default();
                self.restart();
            } else if ending.is_some() {
                return Ok(ending);
            } else if self.progress.has_diverged && restarts_left > 0 {
                restarts_left -= 1;
                self.restart();
            }
        }
        Ok(None)
    }

    /// Runs an order. The first outcome that no serial run had is the time for a deferred perturbed run.
    fn judge_order(
        &mut self,
        database: &mut Database,
        histories: &mut Histories,
        baseline: &mut Baseline,
        prefix: &[(usize, Move)],
    ) -> Result<Option<Violation>, Halt> {
        let result = self.run_order(database, histories, baseline, prefix);
        let Some(outcome) = baseline.take_unjudged() else {
            return result;
        };
        self.serial_runs(database, Some(histories))
            .perturb(baseline)?;
        if baseline.has_watches() {
            // The earlier runs have not recorded what the judge needs for those.
            Err(Halt::Restart)
        } else if baseline.objection(outcome, self.case).is_none() {
            result
        } else {
            self.progress.counts.executions -= 1;
            self.run_order(database, histories, baseline, prefix)
        }
    }

    /// Returns the result of a search that has these counts and this verdict so far.
    pub(super) fn exploration(&self, database: &Database, verdict: Verdict) -> Exploration {
        let mut scope = Proxy::scope(self.case, &database.dbms.version());
        if let Orders::Preemptions(count) = self.options.orders {
            scope.switches = Some(count);
        }
        Exploration {
            counts: self.progress.counts.clone(),
            ..Exploration::new(verdict, scope)
        }
    }

    /// Adds the findings and the notes to the verdict of the runs.
    fn conclude_search(
        &self,
        database: &Database,
        baseline: &Baseline,
        mut verdict: Verdict,
    ) -> Exploration {
        let is_partial = self.options.orders == Orders::Promising;
        let partial = is_partial.then(|| "only the most promising orders were tried".to_owned());
        let is_about_all_orders = matches!(
            verdict,
            Verdict::Holds
                | Verdict::Vacuous(VacuousReason::NoContention | VacuousReason::NoRowWritten)
        );
        let unrepeated = self.findings.unrepeated.clone();
        if let Some(reason) = unrepeated.or(partial).filter(|_| is_about_all_orders) {
            verdict = Verdict::stopped(reason);
        }
        let passed = self.findings.violations();
        let mut exploration = self.exploration(database, verdict);
        // It also passes if its author accepts what is for review.
        if exploration.verdict == Verdict::Holds && passed.iter().all(Violation::is_for_review) {
            exploration.counts.orders = Some(self.progress.unfolding.order_count());
            let remarks = baseline.blind_spots().into_iter();
            let remarks = remarks.chain(self.case.autocommit_note());
            let remarks = remarks.chain(skipped_policies_note(database));
            exploration.notes.extend(remarks.map(Note::coverage));
            let mut errors = self.progress.errors.values();
            if passed.is_empty() && errors.any(|class| *class == ErrorClass::Deadlock) {
                exploration.notes.push(Note::coverage(DEADLOCK_NOTE));
            }
        }
        exploration.add_violations(passed);
        if let (Some(_), Some(text)) = (exploration.verdict.violation(), self.case.deployment()) {
            exploration
                .notes
                .push(Note::hint(format!("found with {text}")));
        }
        exploration
    }
}

/// Returns the note of a search that passes although the processes were exempt from some policies.
fn skipped_policies_note(database: &Database) -> Option<String> {
    let tables = database.dbms.tables_with_skipped_policies();
    (!tables.is_empty()).then(|| {
        format!(
            "the row-level security of {} does not apply to the role as which the processes connect, \
             because it is the owner or a superuser; unless they use SET ROLE, they have seen every row",
            tables.join(", ")
        )
    })
}
