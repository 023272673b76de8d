//! Implements the guarantee `no race`: every run must end like one in which the processes run one
//! after another. `rowlock_oracle` judges the runs, `serial` and `jumps` produce the serial ones, and
//! `state::outcome` records the facts of a run.

mod jumps;
mod outcomes;
mod serial;

use rowlock_model::finding::FindingKind;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::note::{Note, Setting};
use rowlock_model::plan::PlanChoice;
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::{AnswerKind, Contrast, Differences, Judgment, Oracle, SerialRun, judge};

use self::serial::SerialRuns;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::program::ProcessSpec;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::outcome::OutcomeTracker;
use crate::state::outcome::serial_results::{SerialResults, Step};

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
    pub(crate) fn learn_serial_runs(&mut self) -> Result<(), PathAbort> {
        if self.race.is_none() {
            return Ok(());
        }
        let initial = self.read_tables(|_| true)?;
        let now = self.db.now_micros();
        let race = self.race();
        race.initial = initial.into();
        race.start_micros = now;
        let old = std::mem::take(&mut race.serial_results);
        race.serial_results = SerialResults {
            ignore: old.ignore,
            plans: Some(old.plans.unwrap_or_default()),
            jump_requests: old.jump_requests,
            omits_jumps: old.omits_jumps,
            ..SerialResults::default()
        };
        let found = SerialRuns::collect(self, &[])?;
        let race = self.race();
        if let Some(error) = found.setup_error(&race.specs) {
            return Err(error.into());
        }
        race.serial_results.looping.clone_from(&found.looping);
        // A history that was cut off may be the one with the outcome in question.
        let mut programs = race.specs.iter().filter_map(|spec| spec.external.as_ref());
        let cutoff = programs.find_map(|program| program.cutoff());
        match (found.into_complete(), cutoff) {
            (Err(reason), _) => race.serial_results.shortfall = Some(reason),
            (_, Some(cutoff)) => {
                race.serial_results.shortfall =
                    Some(VacuousReason::NotExercised(cutoff.reason.to_string()));
            }
            (Ok((runs, steps)), None) => self.learn_oracle(runs, &steps)?,
        }
        Ok(())
    }

    /// Repeats `steps`, which are those of the first complete run, with other generated keys and random
    /// values, and creates the oracle.
    fn learn_oracle(&mut self, runs: Vec<SerialRun>, steps: &[Step]) -> Result<(), PathAbort> {
        let perturbed = serial::repeat_with_key_gaps(self, steps)?;
        let redrawn = serial::repeat_with_other_draws(self, steps)?;
        let race = self.race();
        let results = &mut race.serial_results;
        let oracle = Oracle::new(&runs, perturbed.as_slice(), &results.ignore);
        results.oracle = Some(oracle.map_err(ExploreError::Setup)?.with_draws(&redrawn));
        results.turns = runs.iter().map(|run| run.order.len()).max().unwrap_or(0);
        let complete = runs.into_iter().filter(|serial| serial.is_complete);
        results.complete_runs = complete.map(|serial| serial.run).collect();
        // A tally depends on the columns that the oracle watches.
        race.successors.clear();
        Ok(())
    }

    /// Repeats the serial runs if they have used other plans, which may choose other rows.
    pub(crate) fn update_serial_runs(&mut self, plans: &[PlanChoice]) {
        let used = self
            .race
            .as_mut()
            .and_then(|race| race.serial_results.plans.as_mut());
        let Some(used) = used.filter(|used| *used != plans) else {
            return;
        };
        *used = plans.to_vec();
        if self.learn_serial_runs().is_err() {
            // The search meets the same error.
            let reason = "the serial runs fail with this plan".to_owned();
            let race = self.race();
            race.serial_results.oracle = None;
            race.serial_results.shortfall = Some(VacuousReason::NotExercised(reason));
        }
    }

    /// Returns whether the failure of a process is its answer, which is judged when the run ends.
    pub(super) fn is_answer(&self, process: usize) -> bool {
        let answers = self.node(process).answers();
        let Some(race) = self.race.as_ref().filter(|_| !answers.is_empty()) else {
            return false;
        };
        // Without serial runs, nothing else would report an unhandled error.
        race.serial_results.shortfall.is_none()
            || answers.iter().all(|a| a.kind != AnswerKind::Unhandled)
    }

    /// Returns the parts of the current outcome that [`check_race`](Self::check_race) objects to.
    pub(crate) fn race_differences(&mut self) -> Option<Differences> {
        Some(self.judge_current_run().ok()??.differences)
    }

    /// Returns the current outcome beside the closest serial one, if the run has ended and is wrong.
    pub(crate) fn race_contrast(&mut self) -> Option<Contrast> {
        self.is_complete().then_some(())?;
        Some(self.judge_current_run().ok()??.contrast)
    }

    /// Returns the process with an unhandled error for which [`check_race`](Self::check_race) fails.
    pub(crate) fn judged_failure(&mut self) -> Option<usize> {
        self.is_complete().then_some(())?;
        self.judge_current_run().ok()??.failed
    }

    /// Judges a state in which all processes have ended.
    pub(crate) fn check_race(&mut self) -> Result<(), PathAbort> {
        let Some(judgment) = self.judge_current_run()? else {
            return Ok(());
        };
        let Judgment {
            finding,
            mut detail,
            failed,
            ..
        } = judgment;
        let is_reported = match &self.config.sought {
            Some(sought) => finding.covers(sought),
            None => !self.tolerates(&finding),
        };
        if !is_reported {
            return Ok(());
        }
        let mut property = Guarantee::NoRace.into();
        if let (FindingKind::Failed | FindingKind::Error, Some(process)) = (finding.kind, failed) {
            property = Property::Failed;
            let trie = self.config.actors[process].trie;
            // The label tells the instance, so it replaces the name of the group.
            let group = format!("{}: ", self.race().specs[trie].name);
            let rest = detail.strip_prefix(&group).unwrap_or(&detail);
            detail = format!("{}: {rest}", self.config.actors[process].name);
        }
        Err(PathAbort::Violation {
            property,
            detail,
            finding: Some(finding),
        })
    }

    /// Returns what is wrong with the run that has ended in the current state. Returns `None` if it
    /// holds, or cannot be judged yet.
    fn judge_current_run(&mut self) -> Result<Option<Judgment>, PathAbort> {
        let race = self.race.as_ref();
        let Some(oracle) = race.and_then(|race| race.serial_results.oracle.as_ref()) else {
            return Ok(None);
        };
        let jumps = self.jumps();
        if !jumps.is_empty() && race.is_some_and(|race| race.serial_results.after_jump.is_none()) {
            let after_jump = oracle.after_clock_jump();
            self.race().serial_results.after_jump = Some(after_jump);
        }
        self.truncate_accesses();
        let run = self.current_run()?;
        let dialect = self.db.dialect();
        let race = self.race();
        let accesses = &race.accesses;
        let judge_with = |oracle: &Oracle| judge(oracle, &run, accesses, dialect);
        let judgment = race.serial_results.judge(&jumps, judge_with);
        let has_deadlock = run.processes.iter().any(|p| p.summary.has_deadlocked());
        self.findings.has_harmless_deadlock |= has_deadlock && judgment.is_none();
        Ok(judgment)
    }
}

impl ActiveExploration {
    /// Returns the result if the processes never exit and only the default guarantees are checked.
    /// A search could then take long, and would not find a race.
    pub(crate) fn without_search(&self) -> Option<Exploration> {
        let reason = self
            .global
            .race
            .as_ref()?
            .serial_results
            .shortfall
            .clone()?;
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
        let found = SerialRuns::collect(&mut self.global, &[]);
        self.global.race = None;
        let error = found.ok().and_then(|found| found.setup_error(&self.specs));
        error.map_or(Ok(()), Err)
    }

    /// Returns why the check cannot pass although it has found no race, if there is a reason.
    pub(crate) fn race_shortfall(&self) -> Option<VacuousReason> {
        let results = &self.global.race.as_ref()?.serial_results;
        results.shortfall.clone().or_else(|| {
            Some(VacuousReason::NotExercised(format!(
                "`{}` never ends when it runs after the other processes, so such a run cannot be \
                 compared; if it retries, limit that with `rounds`",
                results.looping.as_ref()?
            )))
        })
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
            Verdict::Holds => {
                let oracle = race.serial_results.oracle.iter();
                let mut texts = Vec::from_iter(oracle.flat_map(Oracle::blind_spots));
                if self.global.findings.has_harmless_deadlock && !self.has_unhandled_deadlock() {
                    texts.push("a deadlock can occur, and is retried or handled".to_owned());
                }
                let mut notes = Vec::from_iter(texts.into_iter().map(Note::coverage));
                if self.global.findings.has_timed_out_script {
                    let note = Note::assumption(
                        "a statement timeout can stop a script, and such runs are not compared with \
                         serial ones; ",
                    );
                    notes.push(note.setting(Setting::OneClockAdvance, " to compare them"));
                }
                notes
            }
            _ => Vec::new(),
        }
    }
}
