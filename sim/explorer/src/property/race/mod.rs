//! Implements the built-in check `no race`: every run must end like some *serial run*, in which the
//! processes run one after another.
//!
//! The modules `serial` and `jumps` produce the serial runs. `rowlock_oracle` builds an *oracle*
//! from their outcomes, and compares each concurrent run with it. `state::outcome` records the
//! facts of a run that are compared.

mod jumps;
mod outcomes;
mod serial;

use rowlock_model::finding::FindingKind;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::leftover::Leftover;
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

impl SerialResults {
    /// Records the order that has been cut off in `found`, unless one is known already.
    fn add_missing_order(&mut self, found: &SerialRuns) {
        if self.missing_order.is_none() {
            self.missing_order.clone_from(&found.missing_order);
        }
    }
}

impl GlobalState {
    /// Starts the processes. If an external program fails before its first request, it would fail
    /// in every order, so that is returned as an error in the setup instead of a violation.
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

    /// Runs the processes one after another in every order, and stores the outcomes as those that
    /// `no race` accepts. If that is not possible, it stores the reason. The current state must be
    /// the initial one.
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
            // A run that an earlier query plan has left undecided stays so.
            missing_order: old.missing_order,
            omits_jumps: old.omits_jumps,
            ..SerialResults::default()
        };
        let found = SerialRuns::collect(self, &[])?;
        let race = self.race();
        if let Some(error) = found.setup_error(&race.specs) {
            return Err(error.into());
        }
        race.serial_results.looping.clone_from(&found.looping);
        race.serial_results.add_missing_order(&found);
        let most_writes = found.most_writes();
        // If a run of a program was abandoned, a correct outcome may be missing, so no comparison
        // is made.
        let programs = race.specs.iter().filter_map(|spec| spec.external.as_ref());
        let mut leftovers = programs.flat_map(|program| program.leftovers());
        let incomplete = leftovers.find_map(|leftover| leftover.reason());
        match (found.into_complete(), incomplete) {
            (Err(reason), _) => race.serial_results.shortfall = Some(reason),
            (_, Some(reason)) => {
                race.serial_results.shortfall =
                    Some(VacuousReason::NotExercised(reason.to_string()));
            }
            (Ok((runs, steps)), None) => self.learn_oracle(runs, &steps)?,
        }
        self.race().serial_results.most_writes = Some(most_writes);
        Ok(())
    }

    /// Creates the *oracle*, the set of correct outcomes with which concurrent runs are compared,
    /// from the serial `runs`. `steps` are those of the first complete serial run. They are
    /// repeated with other generated keys and random values, to find out which values may vary
    /// between correct runs.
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
        // The cached summaries of what each process has read depend on which columns the oracle
        // watches, so they are now out of date.
        race.successors.clear();
        Ok(())
    }

    /// Repeats the serial runs if they were made with other query plans than `plans`. Another plan
    /// can make a statement choose other rows, and so changes which outcomes are correct.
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
            let reason = "with this query plan, the processes fail even when run one after another"
                .to_owned();
            let race = self.race();
            race.serial_results.oracle = None;
            race.serial_results.shortfall = Some(VacuousReason::NotExercised(reason));
        }
    }

    /// Returns whether the failure of a process is treated as its result, like an exit status or an
    /// HTTP response. Such a failure is no violation by itself. At the end of the run, `no race`
    /// compares it with the results of the serial runs.
    pub(super) fn is_answer(&self, process: usize) -> bool {
        let answers = self.node(process).answers();
        let Some(race) = self.race.as_ref().filter(|_| !answers.is_empty()) else {
            return false;
        };
        // Without serial runs, nothing else would report an unhandled error.
        race.serial_results.shortfall.is_none()
            || answers.iter().all(|a| a.kind != AnswerKind::Unhandled)
    }

    /// Returns the tables and events in which the current run differs from the closest serial run,
    /// or `None` if [`check_race`](Self::check_race) would find no difference.
    pub(crate) fn race_differences(&mut self) -> Option<Differences> {
        Some(self.judge_current_run().ok()??.differences)
    }

    /// Returns the outcome of the current run together with that of the most similar serial run,
    /// for a report. Returns `None` unless the run has ended and `no race` rejects it.
    pub(crate) fn race_contrast(&mut self) -> Option<Contrast> {
        self.is_complete().then_some(())?;
        Some(self.judge_current_run().ok()??.contrast)
    }

    /// Returns the index of the process whose unhandled error makes the current run violate
    /// `no race` (see [`check_race`](Self::check_race)). Returns `None` if there is no such
    /// process, or if the run has not ended.
    pub(crate) fn judged_failure(&mut self) -> Option<usize> {
        self.is_complete().then_some(())?;
        self.judge_current_run().ok()??.failed
    }

    /// Checks `no race` in a state in which all processes have ended. It fails if the outcome
    /// matches no run in which the processes run one after another, unless that finding is
    /// tolerated or is not the one being looked for.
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
            // The description starts with the name of the process, such as `worker`. Replace that
            // with the name of the instance that failed, such as `worker-2`.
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

    /// Compares the run that has ended in the current state with the serial runs, and returns how
    /// it differs. Returns `None` if the run is correct, or if the serial runs that it needs are
    /// not available.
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
        let missing_order = race.serial_results.missing_order.as_ref();
        if let (Some(order), Some(judgment)) = (missing_order, &judgment)
            && order.may_explain(&judgment.finding)
        {
            self.findings.has_undecided_run = true;
            return Ok(None);
        }
        self.findings.has_harmless_deadlock |= has_deadlock && judgment.is_none();
        Ok(judgment)
    }
}

impl ActiveExploration {
    /// Returns the verdict `vacuous` if a search would be pointless: the external programs do not
    /// exit even when they run one after another, and only the default checks are enabled. There is
    /// then no outcome to compare, so a search could take long but would never find a race.
    /// Otherwise returns `None`.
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

    /// Called after a program has failed in the search. Returns a setup error if it also fails in
    /// every order in which the processes run one after another, since concurrency is then not the
    /// cause. With `no race`, this has been checked before the search.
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

    /// Returns the reason why `no race` is inconclusive although it has found no race, if there is
    /// one. That is so if some of the serial runs, with which the other runs are compared, could
    /// not be made.
    pub(crate) fn race_shortfall(&self) -> Option<VacuousReason> {
        let results = &self.global.race.as_ref()?.serial_results;
        results.shortfall.clone().or_else(|| {
            Some(VacuousReason::NotExercised(format!(
                "`{}` never ends when it runs after the other processes, so that order has no \
                 outcome to compare with; if it retries in a loop, limit that with `bounds.rounds`",
                results.looping.as_ref()?
            )))
        })
    }

    /// Returns a leftover if some run could not be judged because the outcome of a serial order is missing.
    pub(crate) fn race_leftover(&self) -> Option<Leftover> {
        let results = &self.global.race.as_ref()?.serial_results;
        let order = results.missing_order.as_ref()?;
        let has_undecided_run = self.global.findings.has_undecided_run;
        has_undecided_run.then(|| order.leftover())
    }

    /// Returns the clauses that the check `no race` adds to the scope of a verdict.
    pub(crate) fn race_tolerances(&self, verdict: &Verdict) -> Vec<String> {
        let race = self.global.race.as_ref();
        let oracle = race.and_then(|race| race.serial_results.oracle.as_ref());
        let oracle = oracle.filter(|_| *verdict == Verdict::Holds);
        oracle.map(Oracle::tolerances).unwrap_or_default()
    }

    /// Returns the notes that the check `no race` adds to a verdict, such as the values that it
    /// could not compare.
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
                // PostgreSQL refuses some requests before they wait, so that no cycle is recorded.
                if self.global.findings.has_harmless_deadlock && !self.has_named_deadlock() {
                    texts.push("a deadlock can occur, and is retried or handled".to_owned());
                }
                let mut notes = Vec::from_iter(texts.into_iter().map(Note::coverage));
                if self.global.findings.has_timed_out_script {
                    let note = Note::assumption(
                        "a statement timeout can stop a script, and such runs were not compared \
                         with those in which the processes run one after another; ",
                    );
                    notes.push(note.setting(Setting::OneClockAdvance, " to compare them"));
                }
                notes
            }
            _ => Vec::new(),
        }
    }
}
