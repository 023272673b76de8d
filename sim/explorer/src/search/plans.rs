//! Explores alternative query plans.
//!
//! If the search with the default plans finds no violation, it is repeated once for each
//! alternative plan that the server reported during it. One statement deviates at a time, and its
//! plan is fixed for the whole run, so the cost is linear in the number of plans.
//!
//! The InnoDB simulator reports a delayed purge of deleted rows as if it were another plan. Unlike
//! a plan, it can occur whatever the size of a table, so a violation that needs it determines the
//! verdict, and is not just a warning. The same applies to a violation that needs PostgreSQL to
//! have cached a statement, or InnoDB to choose another victim of a deadlock.

use std::ops::ControlFlow;

use rowlock_engine::interrupt;
use rowlock_model::inconclusive::{IncompleteReason, SearchStage};
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, NoteKind};
use rowlock_model::plan::{PlanChoice, PlanMode, UnexploredPlan};
use rowlock_model::scope::BoundKind;
use rowlock_model::verdict::{Exploration, Limits, Verdict, Violation};
use rowlock_model::work;

use super::levels::note_spent_budget;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::progress::{OnProgress, Progress};
use crate::state::global::GlobalState;

impl Explorer {
    /// Sets whether alternative query plans are explored, and whether a violation that needs one is
    /// a warning or a violation. [`PlanMode::default_for`] gives the default.
    #[must_use]
    pub fn plans(mut self, mode: PlanMode) -> Explorer {
        self.plan_mode = Some(mode);
        self
    }

    /// Of all alternatives, explores only the [other victims](PlanChoice::OtherVictim) of a deadlock. The
    /// result then makes no claim about query plans. [`PlanMode::Default`] still turns that search off.
    #[must_use]
    pub fn only_other_victims(mut self) -> Explorer {
        self.has_only_victims = true;
        self
    }

    /// Returns the mode set by [`plans`](Self::plans), if any.
    pub fn plan_mode(&self) -> Option<PlanMode> {
        self.plan_mode
    }
}

impl GlobalState {
    /// Makes the listed statements use the given plans. Must be called in the initial state,
    /// between searches.
    ///
    /// No cache needs to be cleared. The memoized steps and the reducer's footprints last for one
    /// search only, and the recorded behavior of the processes and the monitors depends only on the
    /// responses that they get.
    pub(crate) fn use_plans(&mut self, plans: &[PlanChoice]) {
        self.db.use_plans(plans);
        if let Some(serial) = &mut self.state.serial {
            serial.use_plans(plans);
        }
        for monitor in &self.monitors {
            monitor.on_plans(plans);
        }
        self.update_serial_runs(plans);
    }
}

impl ActiveExploration {
    /// Extends `exploration`, the result for the default plans, to the alternative plans. The
    /// limits on states and depth apply to each search separately.
    pub(super) fn explore_plans(
        &mut self,
        exploration: &mut Exploration,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
    ) -> Result<(), ExploreError> {
        let mode = self.effective_plan_mode();
        if let Some(share) = &self.plan_share {
            share.clear_log();
        }
        // Processes that never conflict under the default plans may do so under another.
        let passed = matches!(exploration.verdict, Verdict::Holds | Verdict::Vacuous(_));
        if mode == PlanMode::Default || !passed {
            return Ok(());
        }
        let mut alternatives = self.global.db.alternative_plans();
        if self.has_only_victims {
            alternatives.retain(PlanChoice::offers_victims);
        } else {
            exploration.plans.mode = mode;
        }
        // Prefer a counterexample that can be confirmed on a real server. The other victims come first,
        // because the later searches try them too, and would name an alternative that is not needed.
        alternatives.sort_by_key(|plan| {
            (
                plan.statement_plan().is_some(),
                !plan.offers_victims(),
                !plan.is_delayed_purge(),
                !plan.is_forcible(),
            )
        });
        let coverage = &mut exploration.plans;
        let mut stopped = None;
        for (position, plan) in alternatives.into_iter().enumerate() {
            if has_warning(&coverage.warnings, &plan)
                || self
                    .plan_share
                    .as_ref()
                    .is_some_and(|s| !s.claim(position, &plan, coverage))
            {
                continue;
            }
            if let Some(reason) = stopped.clone() {
                coverage.unexplored.push(UnexploredPlan { plan, reason });
                continue;
            }
            let found = self.search_with_plan(&plan, limits, &mut |report: &Progress| {
                let flow = progress(report);
                if let ControlFlow::Break(reason) = &flow {
                    stopped = Some(reason.clone());
                }
                flow
            });
            // Another plan can lead a process to other code, such as a sleep before a retry.
            match &found {
                Ok(found) => exploration.scope.add_search(&found.scope),
                Err(_) => exploration.scope.unused.clear(),
            }
            let is_violated = |found: &Exploration| found.verdict.violation().is_some();
            if let Some(limit) = interrupt::description()
                && !found.as_ref().is_ok_and(is_violated)
            {
                exploration.verdict = stopped_with(limit, plan);
                exploration.notes.clear();
                return Ok(());
            }
            if self.global.config.has_programs
                && work::is_exhausted()
                && !found.as_ref().is_ok_and(is_violated)
            {
                note_spent_budget(exploration);
                return Ok(());
            }
            coverage.states += found.as_ref().map_or(0, |found| found.counts.states);
            if plan.is_delayed_purge() || plan.offers_victims() {
                let Exploration {
                    mut verdict,
                    leftovers,
                    notes,
                    ..
                } = found?;
                match &mut verdict {
                    Verdict::Holds | Verdict::Vacuous(_) if plan.is_delayed_purge() => {
                        coverage.delayed_purge = true;
                        continue;
                    }
                    Verdict::Holds | Verdict::Vacuous(_) => {
                        add_victim_notes(&mut exploration.notes, notes);
                        if exploration.scope.delays.is_some_and(|it| it.count > 0) {
                            let clause = "other deadlock victims only without delays";
                            exploration.scope.omissions.insert(clause.to_owned());
                        }
                        continue;
                    }
                    Verdict::Violated(_) | Verdict::Review(_) if plan.offers_victims() => {
                        exploration.notes = notes;
                    }
                    Verdict::Violated(violation) | Verdict::Review(violation) => {
                        // Prefer a counterexample without any purge, which a replay can force.
                        let plan = PlanChoice::DelayedPurge;
                        let found = self.search_with_plan(&plan, limits, progress)?;
                        if let Some(forcible) = found.verdict.violation()
                            && forcible.is_for_review() == violation.is_for_review()
                        {
                            **violation = forcible.clone();
                        }
                    }
                    Verdict::Incomplete(reason) => {
                        *reason = reason.clone().at(SearchStage::Plan(plan));
                    }
                    Verdict::Unsupported(_) => {}
                }
                exploration.verdict = verdict;
                exploration.leftovers = leftovers;
                return Ok(());
            }
            let reason = match found.map(|found| found.verdict) {
                Ok(Verdict::Holds | Verdict::Vacuous(_)) => {
                    coverage.explored += 1;
                    continue;
                }
                Ok(Verdict::Violated(violation) | Verdict::Review(violation)) => {
                    coverage.explored += 1;
                    let is_verdict = mode == PlanMode::All || matches!(plan, PlanChoice::Cached(_));
                    if is_verdict {
                        exploration.verdict = Verdict::from(*violation);
                        exploration.notes.clear();
                        return Ok(());
                    }
                    coverage.warnings.push(*violation);
                    continue;
                }
                Ok(Verdict::Incomplete(reason)) => reason.to_string(),
                Ok(verdict @ Verdict::Unsupported(_)) => verdict.to_string(),
                Err(
                    error @ (ExploreError::Nondeterministic { .. } | ExploreError::Internal(_)),
                ) => return Err(error),
                Err(error) if mode == PlanMode::All => return Err(error),
                // In this mode, nothing that needs another plan may fail the check.
                Err(error) => error.to_string(),
            };
            coverage.unexplored.push(UnexploredPlan { plan, reason });
        }
        exploration.counts.program_runs = self.program_runs();
        if self.has_only_victims {
            return Ok(());
        }
        exploration.scope.plans = Some(coverage.explored);
        exploration.scope.delayed_purge = coverage.delayed_purge;
        let has_plans = coverage.explored > 0 || !coverage.unexplored.is_empty();
        exploration.scope.set_used(BoundKind::Plans, has_plans);
        if let (PlanMode::All, Some(first)) = (mode, coverage.unexplored.first()) {
            let UnexploredPlan { plan, reason } = first.clone();
            exploration.verdict = stopped_with(reason, plan);
        }
        // Only the last search of a check can claim `holds`, and a worker that never ends has no such claim.
        if exploration.verdict == Verdict::Holds
            && !exploration.needs_clock_advance
            && !self.global.config.has_lasting_workers
        {
            exploration.add_leftovers(self.unsimulated_behavior());
        }
        Ok(())
    }

    /// Returns the mode that the user has chosen, or else the default of the database.
    fn effective_plan_mode(&self) -> PlanMode {
        let default = PlanMode::default_for(self.global.db.dialect());
        self.plan_mode.unwrap_or(default)
    }

    /// Returns the leftover for the known differences from the server that any search has met, unless the user
    /// has chosen a mode that accepts them. Each is a plan or a decision of the server that the simulator cannot try.
    fn unsimulated_behavior(&self) -> Option<Leftover> {
        let notes = self.difference_notes();
        if notes.is_empty() {
            return None;
        }
        if self.effective_plan_mode() != PlanMode::All {
            let is_default = self.plan_mode.is_none();
            let clause = "a known difference from the server not explored";
            return is_default.then(|| Leftover::new(LeftoverKind::Unsimulated, clause));
        }
        let reason = "a real server can run a statement in a way that the simulator has not tried";
        let hint = "to accept that risk, pass `--plans warn` or set `plans = \"warn\"`";
        let leftover = Leftover::new(LeftoverKind::Uncontrolled, reason);
        Some(leftover.notes(notes).hint(hint))
    }

    /// Switches to the plans of a schedule, or back to the default ones.
    pub(crate) fn switch_plans(&mut self, plans: &[PlanChoice]) {
        if !self.plans.is_empty() || !plans.is_empty() {
            self.global.use_plans(plans);
            self.plans = plans.to_vec();
        }
    }

    /// Runs the exhaustive search with one alternative plan. If that search passes although it has met a
    /// deadlock with several possible victims, it is repeated with each of them.
    fn search_with_plan(
        &mut self,
        plan: &PlanChoice,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
    ) -> Result<Exploration, ExploreError> {
        let found = self.search_with(std::slice::from_ref(plan), limits, progress)?;
        let has_passed = matches!(found.verdict, Verdict::Holds | Verdict::Vacuous(_));
        let mut further = self.global.db.alternative_plans().into_iter();
        match further.find(PlanChoice::offers_victims) {
            Some(victims) if has_passed => {
                self.search_with(&[plan.clone(), victims], limits, progress)
            }
            _ => Ok(found),
        }
    }

    /// Runs the exhaustive search with `plans`, and names them in the schedule of its violation.
    fn search_with(
        &mut self,
        plans: &[PlanChoice],
        limits: &Limits,
        progress: &mut OnProgress<'_>,
    ) -> Result<Exploration, ExploreError> {
        self.switch_plans(plans);
        let root = self.global.mark();
        let found = self.in_passes(&mut |run| run.search(limits, progress, false));
        // An error may have ended the search in the middle of a path.
        self.global.undo_to(root);
        let mut found = found?.exploration;
        if let Verdict::Violated(violation) | Verdict::Review(violation) = &mut found.verdict {
            violation.schedule.plans = plans.to_vec();
        }
        Ok(found)
    }
}

/// Adds to the `notes` of a pass the deadlocks and the assumptions among those that the search with other
/// victims has `found`.
fn add_victim_notes(notes: &mut Vec<Note>, mut found: Vec<Note>) {
    found.retain(|note| {
        matches!(note.kind, NoteKind::Deadlock | NoteKind::Assumption) && !notes.contains(note)
    });
    notes.extend(found);
}

/// Returns the `incomplete` verdict for an exploration that was stopped while it searched with
/// `plan`. `description` is the reason, such as the limit that was reached.
fn stopped_with(description: String, plan: PlanChoice) -> Verdict {
    Verdict::Incomplete(IncompleteReason::Stopped(description).at(SearchStage::Plan(plan)))
}

/// Returns whether one of the warnings concerns the statement of `plan`.
pub(super) fn has_warning(warnings: &[Violation], plan: &PlanChoice) -> bool {
    let mut warned = warnings.iter().flat_map(|warning| &warning.schedule.plans);
    warned.any(|other| other.sql() == plan.sql())
}
