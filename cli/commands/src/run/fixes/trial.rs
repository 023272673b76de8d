//! Runs a case with one change after another. The changes share one run of the setup command and one
//! recording of the programs until a history is cut off, because no change shows in the replies.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;

use rowlock::internals::run::{load_programs, simulator, with_default_mode};
use rowlock_engine::database::BoxedEngine;
use rowlock_explorer::runtime::{Rewrite, Rewriter};
use rowlock_explorer::{
    CommittedState, Explorer, Monitor, MonitorResult, Observation, ObservationKind, ProcessSpec,
    SerialOutcomes,
};
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{DbError, Dialect, ErrorClass, Guarantee, Value};
use rowlock_real::proxy::Errors;
use rowlock_real::search::Trial;
use rowlock_reports::fixes::Change;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Process;
use rowlock_scenarios::source::Text;
use rowlock_wire::explore::Seeds;

use super::candidates::Candidate;
use super::server::Server;
use crate::run::ExploreOptions;
use crate::run::suite::SelectedCase;

/// Returns whether an error is one that correct code can meet, and must then retry or handle.
fn is_transient(class: ErrorClass) -> bool {
    use ErrorClass::{Contention, Deadlock, Serialization, Unique};
    matches!(class, Serialization | Deadlock | Contention | Unique)
}

#[derive(Debug)]
struct Rules {
    candidate: Option<Candidate>,
    dialect: Dialect,
    known: Errors,
}

impl Rules {
    /// Returns whether a change that raises a new error of this class can still be a remedy.
    fn accepts(&self, class: ErrorClass) -> bool {
        is_transient(class) || class == ErrorClass::TransactionAborted || self.candidate.is_none()
    }
}

/// Returns the statement that a change adds to the setup.
fn added_setup(candidate: Option<&Candidate>) -> Option<&str> {
    match &candidate?.change {
        Change::UniqueIndex { sql } => Some(sql),
        _ => None,
    }
}

impl Rewriter for Rules {
    fn rewrite(&self, step: Option<(&str, &str)>, sql: &str, args: &[Value]) -> Option<Rewrite> {
        self.candidate
            .as_ref()?
            .rewrite(step, sql, args, self.dialect)
    }

    fn excuses(&self, error: &DbError) -> bool {
        self.candidate.is_some()
            && is_transient(error.class)
            && !self.known.contains_key(&error.code)
    }
}

/// Collects the new errors, and ends the search at one that no retry or handler is meant for.
struct NewErrors {
    rules: Arc<Rules>,
    found: Rc<RefCell<Errors>>,
}

impl NewErrors {
    fn error<'a>(&self, observation: &Observation<'a>) -> Option<&'a DbError> {
        let ObservationKind::Statement { response, .. } = observation.kind else {
            return None;
        };
        let error = response?.error()?;
        let is_injected = error.class == ErrorClass::ConnectionLost;
        (!is_injected && !self.rules.known.contains_key(&error.code)).then_some(error)
    }
}

impl Monitor for NewErrors {
    type State = ();

    fn name(&self) -> &str {
        "no new error"
    }

    fn initial_state(&self) {}

    fn observe(
        &self,
        (): &mut (),
        observation: &Observation<'_>,
        _: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some(error) = self.error(observation) else {
            return MonitorResult::Ok;
        };
        self.found
            .borrow_mut()
            .insert(Arc::clone(&error.code), error.class);
        if self.rules.accepts(error.class) {
            MonitorResult::Ok
        } else {
            MonitorResult::Violated(error.to_string())
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        self.error(observation).is_none()
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}

/// The searches of one case.
pub(super) struct Trials<'a, 'b> {
    selected: &'a SelectedCase<'a>,
    pub(super) options: ExploreOptions,
    /// The errors that occur without any change.
    pub(super) known: Errors,
    /// Whether a deadlock counts as a new error, and not as a violation.
    pub(super) excuses_deadlocks: bool,
    /// The server after the setup command, and the programs.
    loaded: Option<(BoxedEngine, Vec<ProcessSpec>)>,
    seeds: Seeds,
    /// How often the programs may be started in all.
    runs_max: u64,
    /// The real server that takes the place of the simulator.
    server: Option<Server<'b>>,
}

impl<'a, 'b> Trials<'a, 'b> {
    pub(super) fn new(
        selected: &'a SelectedCase<'a>,
        options: ExploreOptions,
        runs_max: u64,
        server: Option<Server<'b>>,
    ) -> Trials<'a, 'b> {
        Trials {
            selected,
            seeds: Seeds::new(options.program_seed),
            options,
            known: Errors::new(),
            excuses_deadlocks: false,
            loaded: None,
            runs_max,
            server,
        }
    }

    pub(super) fn is_real(&self) -> bool {
        self.server.is_some()
    }

    pub(super) fn is_survey(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.survey.is_some())
    }

    /// Returns whether the search of a change would be as thorough as that of the edited program. The
    /// proxy commits an added transaction when its program can no longer crash or lose the connection.
    pub(super) fn can_try(&self, candidate: &Candidate) -> bool {
        let case = self.selected.case;
        let mut statements = candidate.statements(case.database).into_iter();
        !self.is_real()
            || (case.bounds.crashes == 0 && case.bounds.drops == 0)
            || !statements.any(|statement| statement.adds_transaction)
    }

    /// Returns whether the programs may not run anymore. The last result is then meaningless.
    pub(super) fn is_exhausted(&self) -> bool {
        let runs = self.seeds.runs();
        let must_stop = self.options.programs.must_stop();
        must_stop || runs >= self.runs_max || self.server.as_ref().is_some_and(Server::is_exhausted)
    }

    fn load(&mut self) -> Option<(BoxedEngine, Vec<ProcessSpec>)> {
        let SelectedCase { case, .. } = *self.selected;
        if case.has_programs() || self.selected.is_imported {
            // A history that was cut off would make every later search incomplete.
            if self.loaded.is_none() || self.seeds.is_cut_off() {
                let path = &self.selected.scenario.source.path;
                let mut db = simulator(case)?;
                let is_imported = self.selected.is_imported;
                let seeds = &mut self.seeds;
                let loaded = load_programs(path, case, is_imported, &self.options, &mut db, seeds);
                self.loaded = Some((db, loaded.ok()?.1));
            }
            let left = self.runs_max.saturating_sub(self.seeds.runs());
            self.seeds.allow_runs(left);
            return self.loaded.clone();
        }
        Some((simulator(case)?, Vec::new()))
    }

    /// Returns a case with a change to its processes, and the rules for its statements.
    fn changed(&self, mut case: Case, candidate: Option<&Candidate>) -> (Case, Arc<Rules>) {
        case.guarantees
            .retain(|g| *g != Guarantee::NoDeadlock || !self.excuses_deadlocks);
        case.granularity = self.options.granularity.unwrap_or(case.granularity);
        let change = candidate.map(|candidate| &candidate.change);
        for process in &mut case.processes {
            match change {
                Some(Change::Isolation { level }) => process.isolation = *level,
                Some(Change::BeginImmediate { connect: Some(sql) }) => {
                    process.connect = Some(Text {
                        text: sql.as_str().into(),
                        span: 0..0,
                        verbatim: None,
                    });
                }
                _ => {}
            }
        }
        let rules = Arc::new(Rules {
            candidate: candidate.cloned(),
            dialect: case.database,
            known: self.known.clone(),
        });
        (case, rules)
    }

    /// Does `work` with a change on the real server. Returns its result and the new errors.
    fn on_server<T>(
        &mut self,
        candidate: Option<&Candidate>,
        work: impl FnOnce(&mut Server<'b>, &Case, &Trial<'_>) -> Option<(T, Errors)>,
    ) -> Option<(T, Errors)> {
        let (case, rules) = self.changed(self.server.as_ref()?.case.clone(), candidate);
        let trial = Trial {
            rewriter: rules.clone(),
            setup: added_setup(candidate),
            survey: self.server.as_ref()?.survey,
        };
        let (result, mut errors) = work(self.server.as_mut()?, &case, &trial)?;
        errors.retain(|code, _| !self.known.contains_key(code));
        errors
            .values()
            .all(|class| rules.accepts(*class))
            .then_some((result, errors))
    }

    /// Returns the explorer of the case with a change, which adds the new errors to `found`.
    fn explorer(
        &mut self,
        candidate: Option<&Candidate>,
        found: &Rc<RefCell<Errors>>,
    ) -> Option<Explorer> {
        let (db, specs) = self.load()?;
        let mut case: Case = self.selected.case.clone();
        case.guarantees.extend(&self.options.guarantees);
        let (case, rules) = self.changed(case, candidate);
        let rewriter: Arc<dyn Rewriter> = rules.clone();
        self.seeds.rewrite_with(&rewriter);
        let actors = |process: &Process| {
            let spec = specs.iter().find(|spec| *spec.name == *process.group);
            spec.cloned().map(Ok)
        };
        let mut explorer =
            rowlock_sim::scenario::rewriting_explorer(&case, db, &actors, Some(&rewriter)).ok()?;
        if let Some(sql) = added_setup(candidate) {
            explorer = explorer.setup(sql);
        }
        let explorer = match self.options.plans {
            Some(mode) => explorer.plans(mode),
            None => with_default_mode(explorer).ok()?,
        };
        let found = Rc::clone(found);
        let explorer = explorer.monitor(NewErrors { rules, found });
        Some(
            explorer
                .limits(self.options.limits.clone())
                .reductions(self.options.reductions),
        )
    }

    /// Returns the serial outcomes with a change or without one, and the new errors in those runs.
    pub(super) fn serial_outcomes(
        &mut self,
        candidate: Option<&Candidate>,
    ) -> Option<(SerialOutcomes, Errors)> {
        if self.is_real() {
            return self.on_server(candidate, Server::serial_outcomes);
        }
        let errors = Rc::default();
        let outcomes = self.explorer(candidate, &errors)?.serial_outcomes()?;
        Some((outcomes, errors.take()))
    }

    /// Searches the case with a change. Returns the result and the new errors, unless it cannot run.
    pub(super) fn search(&mut self, candidate: &Candidate) -> Option<(Exploration, Errors)> {
        if self.is_real() {
            return self.on_server(Some(candidate), Server::search);
        }
        loop {
            let errors = Rc::default();
            let explorer = self.explorer(Some(candidate), &errors)?;
            let found = explorer.run_with(&mut |_| ControlFlow::Continue(())).ok()?;
            if found.verdict != Verdict::Holds || !self.needs_other_seeds() {
                return Some((found, errors.take()));
            }
            self.loaded = None;
        }
    }

    fn needs_other_seeds(&mut self) -> bool {
        !self.is_exhausted() && (self.seeds.separate() || self.seeds.widen(&self.options.programs))
    }
}
