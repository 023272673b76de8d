//! Implements the guarantee `no race`: every run must end like one in which the processes run one
//! after another. `rowlock_oracle` compares the outcomes, `serial` produces the serial runs, and
//! `state::outcome` records the facts of a run.

mod outcomes;
mod serial;

use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::note::{Note, Setting};
use rowlock_model::plan::PlanChoice;
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::{AnswerKind, Differences, Judgment, Oracle, Overwrite, Run};

use self::serial::SerialRuns;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::program::ProcessSpec;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::outcome::OutcomeTracker;

impl Explorer {
    /// Leaves a table (`audit_log`) or a column (`account.last_login`) out of the outcomes that
    /// [`Guarantee::NoRace`] compares.
    #[must_use]
    pub fn ignore(mut self, name: impl Into<String>) -> Explorer {
        self.ignored.push(name.into());
        self
    }

    /// Returns the names that were passed to [`ignore`](Self::ignore).
    pub fn ignored(&self) -> &[String] {
        &self.ignored
    }

    /// Returns the guarantees that are enabled.
    pub fn guarantees(&self) -> &[Guarantee] {
        &self.guarantees
    }

    /// Leaves the perturbed run to a search that tries the lockstep schedule first, which may not
    /// need it.
    pub(crate) fn deferring_perturbed_run(mut self) -> Explorer {
        self.defers_perturbed_run = true;
        self
    }
}

impl GlobalState {
    /// Starts the processes. A program that fails before its first request does so in every order.
    pub(crate) fn start_checking_setup(&mut self, specs: &[ProcessSpec]) -> Result<(), PathAbort> {
        let started = self.start();
        if let Err(PathAbort::Violation { property, .. }) = &started
            && *property == Property::Failed
            && let Some(error) = serial::failure_at_start(self, specs)
        {
            return Err(error.into());
        }
        started
    }

    /// Runs the processes one after another from the current state, which must be the initial one.
    /// With `defers_perturbed_run`, generated keys are recognized only after
    /// [`run_perturbed`](Self::run_perturbed).
    pub(crate) fn learn_serial_runs(
        &mut self,
        defers_perturbed_run: bool,
    ) -> Result<(), PathAbort> {
        if self.race.is_none() {
            return Ok(());
        }
        let initial = self.read_tables(|_| true)?;
        let now = self.db.now_micros();
        let race = self.race();
        race.initial = initial.into();
        race.start_micros = now;
        race.baseline.oracle = None;
        race.baseline.shortfall = None;
        race.baseline.awaiting_perturbed_run = None;
        race.baseline.plans.get_or_insert_default();
        let found = SerialRuns::collect(self)?;
        // A random value can equal the one that it replaces, so even the number of changes varies.
        let defers_perturbed_run =
            defers_perturbed_run && !self.db.random_usage().has_drawn_number();
        let race = self.race();
        if let Some(error) = found.setup_error(&race.specs) {
            return Err(error.into());
        }
        // A history that was cut off may be the one with the outcome in question.
        let mut programs = race.specs.iter().filter_map(|spec| spec.external.as_ref());
        let cutoff = programs.find_map(|program| program.cutoff());
        match (found.into_complete(), cutoff) {
            (Err(reason), _) => race.baseline.shortfall = Some(reason),
            (_, Some(cutoff)) => {
                race.baseline.shortfall = Some(VacuousReason::NotExercised(cutoff.reason))
            }
            (Ok((runs, steps)), None) => {
                if defers_perturbed_run {
                    let oracle = Oracle::new(&runs, &[], &race.baseline.ignore);
                    race.baseline.oracle = Some(oracle.map_err(ExploreError::Setup)?);
                }
                race.baseline.awaiting_perturbed_run = Some((runs, steps));
            }
        }
        if defers_perturbed_run {
            Ok(())
        } else {
            self.run_perturbed()
        }
    }

    /// Repeats a serial run with other generated keys and random values, unless that has been done.
    pub(crate) fn run_perturbed(&mut self) -> Result<(), PathAbort> {
        let Some((runs, steps)) = self
            .race
            .as_mut()
            .and_then(|race| race.baseline.awaiting_perturbed_run.take())
        else {
            return Ok(());
        };
        let perturbed = serial::repeat_with_key_gaps(self, &steps)?;
        let redrawn = serial::repeat_with_other_draws(self, &steps)?;
        let race = self.race();
        let oracle = Oracle::new(&runs, perturbed.as_slice(), &race.baseline.ignore);
        race.baseline.oracle = Some(oracle.map_err(ExploreError::Setup)?.with_draws(&redrawn));
        let complete = runs.into_iter().filter(|serial| serial.is_complete);
        race.baseline.complete_runs = complete.map(|serial| serial.run).collect();
        Ok(())
    }

    /// Repeats the serial runs if they have used other plans, which may choose other rows.
    pub(crate) fn update_serial_runs(&mut self, plans: &[PlanChoice]) {
        let used = self
            .race
            .as_mut()
            .and_then(|race| race.baseline.plans.as_mut());
        let Some(used) = used.filter(|used| *used != plans) else {
            return;
        };
        *used = plans.to_vec();
        if self.learn_serial_runs(false).is_err() {
            // The search meets the same error.
            let reason = "the serial runs fail with this plan".to_owned();
            let race = self.race();
            race.baseline.oracle = None;
            race.baseline.shortfall = Some(VacuousReason::NotExercised(reason));
        }
    }

    /// Returns whether the failure of a process is its answer, and not a violation.
    pub(super) fn is_answer(&self, process: usize) -> bool {
        let answers = self.node(process).answers();
        let Some(race) = self.race.as_ref().filter(|_| !answers.is_empty()) else {
            return false;
        };
        let group = &race.specs[self.config.actors[process].trie].name;
        let is_serial = |o: &Oracle| o.fails_serially(group, &self.tally(process).answers);
        answers.iter().all(|a| a.kind != AnswerKind::Unhandled)
            || race
                .baseline
                .oracle
                .as_ref()
                .map_or(race.baseline.shortfall.is_none(), is_serial)
    }

    /// Returns the parts of the current outcome that [`check_race`](Self::check_race) objects to.
    pub(crate) fn race_differences(&mut self) -> Option<Differences> {
        self.race.as_ref()?;
        let run = self.current_run().ok()?;
        let mut differences = self.race().baseline.oracle.as_ref()?.differences(&run);
        if let Some(Overwrite::Lost { table, .. }) = self.overwrite(&run)
            && differences == Differences::default()
        {
            differences.tables.push(table);
        }
        let mut tallies = (0..self.state.processes.len()).filter_map(|p| self.stored_tally(p));
        // After a fault, only the calls are compared.
        if tallies.any(|tally| tally.is_disturbed) {
            differences.tables.clear();
        }
        Some(differences)
    }

    /// Compares the outcome of a state in which all processes have ended with the serial ones.
    pub(crate) fn check_race(&mut self) -> Result<(), PathAbort> {
        if self
            .race
            .as_ref()
            .is_none_or(|race| race.baseline.oracle.is_none())
        {
            return Ok(());
        }
        let tallies = || (0..self.state.processes.len()).filter_map(|p| self.stored_tally(p));
        let is_disturbed = tallies().any(|tally| tally.is_disturbed);
        if is_disturbed && tallies().all(|tally| tally.events.is_empty()) {
            return Ok(());
        }
        let run = self.current_run()?;
        let race = self.race();
        let Some(oracle) = &race.baseline.oracle else {
            return Ok(());
        };
        let detail = if is_disturbed {
            oracle.repeated_call(&run)
        } else if race.baseline.awaiting_perturbed_run.is_some() && oracle.has_serial_counts(&run) {
            None
        } else {
            match oracle.judge(&run) {
                Judgment::Serial => None,
                Judgment::AcceptedTwice(warning) => {
                    race.baseline.warning.get_or_insert(warning);
                    None
                }
                Judgment::Race(detail) => Some(detail),
            }
        };
        let is_compared = !is_disturbed && race.baseline.awaiting_perturbed_run.is_none();
        let detail = detail.or_else(|| match is_compared.then(|| self.overwrite(&run))?? {
            Overwrite::Lost { detail, .. } => Some(detail),
            Overwrite::Undecided(_) => {
                self.findings.has_undecided_overwrite = true;
                None
            }
        });
        detail.map_or(Ok(()), |detail| {
            let property = Guarantee::NoRace.into();
            Err(PathAbort::Violation { property, detail })
        })
    }

    /// Looks for a lost update on the current path that `run`, its outcome, cannot show.
    fn overwrite(&mut self, run: &Run) -> Option<Overwrite> {
        self.truncate_accesses(self.state.path.len());
        let race = self.race.as_ref()?;
        race.baseline
            .oracle
            .as_ref()?
            .overwrite(run, &race.accesses, self.db.dialect())
    }
}

impl ActiveExploration {
    /// Returns the result if the processes never exit and only the default guarantees are checked.
    /// A search could then take long, and would not find a race.
    pub(crate) fn without_search(&self) -> Option<Exploration> {
        let reason = self.global.race.as_ref()?.baseline.shortfall.clone()?;
        let is_default = self
            .guarantees
            .iter()
            .all(|g| Guarantee::DEFAULT.contains(g))
            && self.checks.properties.is_empty()
            && self.global.config.has_programs;
        (is_default && matches!(reason, VacuousReason::NoSerialEnd(_)))
            .then(|| self.exploration(Verdict::Vacuous(reason), self.counts()))
    }

    /// Fails if a program that has failed in the search also does so in every serial order.
    pub(crate) fn check_setup(&mut self) -> Result<(), ExploreError> {
        if self.global.race.is_some() {
            return Ok(());
        }
        self.global.race = Some(OutcomeTracker::new(&self.specs, Vec::new()));
        let found = SerialRuns::collect(&mut self.global);
        self.global.race = None;
        let error = found.ok().and_then(|found| found.setup_error(&self.specs));
        error.map_or(Ok(()), Err)
    }

    /// Returns why the check cannot pass although it has found no race, if there is a reason.
    pub(crate) fn race_shortfall(&self) -> Option<VacuousReason> {
        let race = self.global.race.as_ref()?;
        let is_undecided = self.global.findings.has_undecided_overwrite;
        let oracle = race.baseline.oracle.as_ref().filter(|_| is_undecided);
        let doubt = oracle.map(|oracle| VacuousReason::Uncompared(oracle.undecided_overwrite()));
        race.baseline.shortfall.clone().or(doubt)
    }

    /// Returns the remarks of the check on a verdict.
    pub(crate) fn race_notes(&self, verdict: &Verdict) -> Vec<Note> {
        let Some(race) = &self.global.race else {
            return Vec::new();
        };
        match verdict {
            Verdict::Vacuous(VacuousReason::NoSerialEnd(_)) => {
                let advice = "state what must never happen instead; for example, ";
                vec![Note::hint(advice).setting(Setting::WorkerProperty, "")]
            }
            Verdict::Violated(violation) if violation.property == Guarantee::NoRace => {
                let advice = "if the difference is harmless, ";
                vec![Note::hint(advice).setting(Setting::IgnoreColumn, "")]
            }
            Verdict::Holds => {
                let blind_spot = race.baseline.oracle.as_ref().and_then(Oracle::blind_spot);
                let texts = race.baseline.warning.clone().into_iter().chain(blind_spot);
                texts.map(Note::coverage).collect()
            }
            _ => Vec::new(),
        }
    }
}
