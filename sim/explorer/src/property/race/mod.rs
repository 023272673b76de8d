//! Implements the guarantee `no race`: every run must end like one in which the processes run one
//! after another. `rowlock_oracle` compares the outcomes, `serial` produces the serial runs, and
//! `tally` keeps the part of an outcome that is not in the database.

mod accesses;
mod outcomes;
mod serial;
mod tally;

use std::sync::Arc;

use rowlock_engine::database::{Progress, Request, Response};
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::note::{Note, Setting};
use rowlock_model::plan::PlanChoice;
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::{
    Access, Answer, AnswerKind, Differences, Judgment, Oracle, Overwrite, Participant, Run,
    SerialRun, Table,
};
use rustc_hash::FxHashMap;

use self::serial::{SerialRuns, Step};
use self::tally::Tally;
use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::program::ProcessSpec;
use crate::state::global::{GlobalState, PathAbort, Phase};

const NAME: &str = Guarantee::NoRace.name();

/// The state of the check. Undo does not affect it.
#[derive(Default)]
pub(crate) struct RaceCheck {
    ignore: Vec<String>,
    specs: Vec<ProcessSpec>,
    tallies: FxHashMap<u64, Tally>,
    /// The names of the columns, by the query that reads a table.
    columns: FxHashMap<String, Arc<[Arc<str>]>>,
    initial: Arc<[Table]>,
    start_micros: i64,
    /// The plans that the serial runs have used, once there are any runs.
    plans: Option<Vec<PlanChoice>>,
    /// The serial runs and the steps of the first complete one, until the perturbed run has
    /// repeated it.
    awaiting_perturbed_run: Option<(Vec<SerialRun>, Vec<Step>)>,
    oracle: Option<Oracle>,
    /// The serial runs in which all processes have run, once the perturbed run has.
    complete_runs: Vec<Run>,
    /// Why there is no oracle, unless the serial runs are still in progress.
    pub(crate) shortfall: Option<VacuousReason>,
    warning: Option<String>,
    /// The accesses on the current path, and the length of the path at each.
    accesses: Vec<Access>,
    access_steps: Vec<usize>,
}

impl RaceCheck {
    pub(crate) fn new(specs: &[ProcessSpec], ignore: Vec<String>) -> Box<RaceCheck> {
        Box::new(RaceCheck {
            ignore,
            specs: specs.to_vec(),
            ..RaceCheck::default()
        })
    }
}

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

    fn race(&mut self) -> &mut RaceCheck {
        self.race.as_mut().expect("outcomes are compared")
    }

    /// Returns the names of the columns of a query.
    fn column_names(&mut self, sql: &str, count: usize) -> Arc<[Arc<str>]> {
        if let Some(names) = self.race().columns.get(sql).filter(|n| n.len() >= count) {
            return Arc::clone(names);
        }
        let mark = self.db.mark();
        let session = self.db.connect(None);
        let query = format!("{sql} LIMIT 0");
        let request = Request::Exec(self.db.prepare(&query), [].into());
        let names: Arc<[Arc<str>]> = match self.db.submit(session, &request) {
            Progress::Done(Response::Exec(Ok(result))) if result.columns.len() >= count => {
                result.columns.iter().map(|c| Arc::clone(&c.name)).collect()
            }
            _ => (1..=count).map(|n| format!("column{n}").into()).collect(),
        };
        self.db.undo_to(mark);
        self.race()
            .columns
            .insert(sql.to_owned(), Arc::clone(&names));
        names
    }

    fn read_tables(&mut self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Table>, PathAbort> {
        let mut tables = Vec::new();
        for name in self.db.tables() {
            let plain = name.trim_start_matches("ONLY ").replace(['"', '`'], "");
            if !is_wanted(&plain) {
                continue;
            }
            let sql = format!("SELECT {} FROM {name}", self.db.select_list(&name));
            let query = self.db.prepare(&sql);
            let rows = self.db.query(query, &[]);
            let rows = rows.map_err(|error| PathAbort::from_query_error(NAME, error))?;
            tables.push(Table {
                name: plain.into(),
                columns: self.column_names(&sql, rows.first().map_or(0, |row| row.len())),
                rows,
            });
        }
        Ok(tables)
    }

    /// Returns the outcome of the current state.
    fn current_run(&mut self) -> Result<Run, PathAbort> {
        let mut events = Vec::new();
        let mut processes = Vec::new();
        for process in 0..self.state.processes.len() {
            let mut tally = self.tally(process);
            if tally.answers.is_empty() && self.state.processes[process].phase == Phase::Done {
                tally.answers.push(Answer::success());
            }
            events.append(&mut tally.events);
            let trie = self.config.actors[process].trie;
            processes.extend((!tally.answers.is_empty()).then(|| Participant {
                group: self.race().specs[trie].name.as_str().into(),
                answers: tally.answers,
                writes: tally.writes,
            }));
        }
        Ok(Run {
            tables: self.read_tables(|_| true)?,
            initial: Arc::clone(&self.race().initial),
            events,
            processes,
            start_micros: self.race().start_micros,
            end_micros: self.db.now_micros(),
        })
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
        race.oracle = None;
        race.shortfall = None;
        race.awaiting_perturbed_run = None;
        race.plans.get_or_insert_default();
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
            (Err(reason), _) => race.shortfall = Some(reason),
            (_, Some(cutoff)) => race.shortfall = Some(VacuousReason::NotExercised(cutoff.reason)),
            (Ok((runs, steps)), None) => {
                if defers_perturbed_run {
                    let oracle = Oracle::new(&runs, &[], &race.ignore);
                    race.oracle = Some(oracle.map_err(ExploreError::Setup)?);
                }
                race.awaiting_perturbed_run = Some((runs, steps));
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
            .and_then(|race| race.awaiting_perturbed_run.take())
        else {
            return Ok(());
        };
        let perturbed = serial::repeat_with_key_gaps(self, &steps)?;
        let redrawn = serial::repeat_with_other_draws(self, &steps)?;
        let race = self.race();
        let oracle = Oracle::new(&runs, perturbed.as_slice(), &race.ignore);
        race.oracle = Some(oracle.map_err(ExploreError::Setup)?.with_draws(&redrawn));
        let complete = runs.into_iter().filter(|serial| serial.is_complete);
        race.complete_runs = complete.map(|serial| serial.run).collect();
        Ok(())
    }

    /// Repeats the serial runs if they have used other plans, which may choose other rows.
    pub(crate) fn update_serial_runs(&mut self, plans: &[PlanChoice]) {
        let used = self.race.as_mut().and_then(|race| race.plans.as_mut());
        let Some(used) = used.filter(|used| *used != plans) else {
            return;
        };
        *used = plans.to_vec();
        if self.learn_serial_runs(false).is_err() {
            // The search meets the same error.
            let reason = "the serial runs fail with this plan".to_owned();
            let race = self.race();
            race.oracle = None;
            race.shortfall = Some(VacuousReason::NotExercised(reason));
        }
    }

    /// Returns whether the failure of a process is its answer, and not a violation.
    pub(crate) fn is_answer(&self, process: usize) -> bool {
        let answers = self.node(process).answers();
        let Some(race) = self.race.as_ref().filter(|_| !answers.is_empty()) else {
            return false;
        };
        let group = &race.specs[self.config.actors[process].trie].name;
        let is_serial = |o: &Oracle| o.fails_serially(group, &self.tally(process).answers);
        answers.iter().all(|a| a.kind != AnswerKind::Unhandled)
            || race
                .oracle
                .as_ref()
                .map_or(race.shortfall.is_none(), is_serial)
    }

    /// Returns the parts of the current outcome that [`check_race`](Self::check_race) objects to.
    pub(crate) fn race_differences(&mut self) -> Option<Differences> {
        self.race.as_ref()?;
        let run = self.current_run().ok()?;
        let mut differences = self.race().oracle.as_ref()?.differences(&run);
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
        if self.race.as_ref().is_none_or(|race| race.oracle.is_none()) {
            return Ok(());
        }
        let tallies = || (0..self.state.processes.len()).filter_map(|p| self.stored_tally(p));
        let is_disturbed = tallies().any(|tally| tally.is_disturbed);
        if is_disturbed && tallies().all(|tally| tally.events.is_empty()) {
            return Ok(());
        }
        let run = self.current_run()?;
        let race = self.race();
        let Some(oracle) = &race.oracle else {
            return Ok(());
        };
        let detail = if is_disturbed {
            oracle.repeated_call(&run)
        } else if race.awaiting_perturbed_run.is_some() && oracle.has_serial_counts(&run) {
            None
        } else {
            match oracle.judge(&run) {
                Judgment::Serial => None,
                Judgment::AcceptedTwice(warning) => {
                    race.warning.get_or_insert(warning);
                    None
                }
                Judgment::Race(detail) => Some(detail),
            }
        };
        let is_compared = !is_disturbed && race.awaiting_perturbed_run.is_none();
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
}

impl ActiveExploration {
    /// Returns the result if the processes never exit and only the default guarantees are checked.
    /// A search could then take long, and would not find a race.
    pub(crate) fn without_search(&self) -> Option<Exploration> {
        let reason = self.global.race.as_ref()?.shortfall.clone()?;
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
        self.global.race = Some(RaceCheck::new(&self.specs, Vec::new()));
        let found = SerialRuns::collect(&mut self.global);
        self.global.race = None;
        let error = found.ok().and_then(|found| found.setup_error(&self.specs));
        error.map_or(Ok(()), Err)
    }

    /// Returns why the check cannot pass although it has found no race, if there is a reason.
    pub(crate) fn race_shortfall(&self) -> Option<VacuousReason> {
        let race = self.global.race.as_ref()?;
        let is_undecided = self.global.findings.has_undecided_overwrite;
        let oracle = race.oracle.as_ref().filter(|_| is_undecided);
        let doubt = oracle.map(|oracle| VacuousReason::Uncompared(oracle.undecided_overwrite()));
        race.shortfall.clone().or(doubt)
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
                let blind_spot = race.oracle.as_ref().and_then(Oracle::blind_spot);
                let texts = race.warning.clone().into_iter().chain(blind_spot);
                texts.map(Note::coverage).collect()
            }
            _ => Vec::new(),
        }
    }
}
