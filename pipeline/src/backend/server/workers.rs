//! Checks workers on a real server or on SQLite. Programs count as workers if they have a producer,
//! or if they keep polling in a first run. The check has three stages, and is concluded by the same
//! code as on the simulator:
//!
//! 1. A short search of all orders comes first, because only it can name the two statements of a
//!    race. The proxy gives each program a seed and virtual timers, and follows it through a few of
//!    its sleeps.
//! 2. The [episodes](crate::episodes) fill the table of faults. They run on a second temporary
//!    server, whose clock follows the virtual time.
//! 3. If Rowlock has left the simulator by itself, it examines the statements that may have claimed a
//!    job. No server can show a race inside a statement, so `Proxy::claim_race` decides from
//!    the catalog whether one of them could have such a race.
//!
//! If the database cannot run episodes, `server_claim` derives the verdict from a search alone.

use std::ops::ControlFlow;
use std::time::Instant;

use rowlock_episodes::SavedEpisodes;
use rowlock_model::fault::{FaultKind, FaultTable, Orders, RowNote};
use rowlock_model::leftover::Leftover;
use rowlock_model::scope::NO_INNER_RACES;
use rowlock_model::work::{self, Allowance, Budget, StageCost};
use rowlock_real::proxy::ProxyError;
use rowlock_real::search::{ClaimRace, FaultCoverage};

use super::{Server, interruption};
use crate::backend::server_claim::{inapplicability, note_inapplicable, uninjectable_faults};
use crate::backend::{Backend, SearchContext, with_injectable_faults};
use crate::episodes::{self, Episodes, RealDatabase, Runner};
use crate::run::forks::must_repeat;
use crate::run::{Attempt, Case, CaseOutcome, ExploreOptions, Failure, real, suite};
use crate::saved_order::SavedOrder;
use crate::simulation::by_fault::ByFault;
use crate::simulation::conclusion::{Stages, conclude, has_stopped_at_violation};
use crate::simulation::listener::{Listener, Stage};
use crate::simulation::meter::Meter;
use crate::simulation::next::FIRST_WAKEUPS;
use crate::{Counts, Dialect, Note, Progress, Verdict, supervise};

/// Returns `case` without the faults that cannot strike its database.
pub(crate) fn for_episodes(case: &Case) -> Case {
    let applies = |kind| inapplicability(kind, case.database).is_none();
    Case {
        bounds: case.bounds.retaining(applies),
        ..case.clone()
    }
}

/// Returns the steps of the search that precedes the episodes. It starts the programs for every order, so it gets
/// less than on the simulator.
fn search_share(case: &Case, options: &ExploreOptions, meter: &Meter) -> u64 {
    let left = meter.left();
    if case.live.searches_first {
        left - (left / 4).min(Budget::DEFAULT_STEPS)
    } else if episodes::has_core_points(case) {
        options.unreserved_steps(case, meter) / 8
    } else {
        left / 4
    }
}

/// Converts the `coverage` of a search into the form from which a check is concluded. `case` has all faults that
/// were asked for.
fn searches(case: &Case, coverage: &FaultCoverage) -> ByFault {
    let mut table = coverage.table.clone();
    // Only episodes show whether a job that a search has left unfinished is lost.
    for kinds in coverage.unfinished.keys() {
        table.row(kinds.last().copied()).orders = Orders::Unsearched;
    }
    let is_covered = |fault| {
        let mut rows = table.rows.iter();
        rows.any(|row| row.fault == fault && row.orders > Orders::Partial)
    };
    let is_missing = |kind: FaultKind| !kind.needs_episodes() && !is_covered(Some(kind));
    let mut pending = Vec::from_iter((!is_covered(None)).then(|| case.bounds.retaining(|_| false)));
    for case in [with_injectable_faults(case), for_episodes(case)] {
        let missing = case.bounds.retaining(is_missing);
        pending.extend((!missing.faults().is_empty()).then_some(missing));
    }
    note_inapplicable(&mut table, case);
    ByFault {
        pending,
        table,
        established: None,
    }
}

/// Makes the row without a fault unknown if two workers could race inside their claim.
fn add_claim_race(table: &mut FaultTable, race: &ClaimRace) {
    let cause = match race {
        ClaimRace::Impossible => return,
        ClaimRace::InTable(name) => {
            format!("one statement or function reads `{name}` without a lock and then writes it")
        }
        ClaimRace::BeforeAdvisoryLock(name) => {
            format!(
                "one statement or function reads `{name}` and takes an advisory lock, so it may lock a job that has just been finished"
            )
        }
        ClaimRace::DynamicSql => "a function builds its SQL when it runs".to_owned(),
        ClaimRace::Unknown => "Rowlock could not tell which statement claims a job".to_owned(),
    };
    let text = format!(
        "a race inside the claim was not checked: {cause}, and a real server cannot interrupt a statement; \
         to accept that, name the server with `--on`"
    );
    table.row(None).add_note(RowNote::InnerRace, text);
}

impl Listener for SearchContext<'_> {
    fn stage(&self, stage: Stage) {
        self.progress.stage(Some(stage));
    }
}

impl Server<'_> {
    /// Returns the options of the episodes. The case already has the built-in checks that the user has requested.
    fn episode_options(&self) -> ExploreOptions {
        let mut options = suite::mode(self.context.config, self.context.selected);
        options.guarantees.clear();
        options.programs.wakeups = Some(FIRST_WAKEUPS);
        options
    }

    /// Starts the database of the episodes. The inner error says why there can be none.
    fn open_for_episodes<'b>(
        &self,
        interrupt: &'b dyn Fn() -> ControlFlow<String>,
    ) -> Result<Result<RealDatabase<'b>, String>, Failure> {
        let Some(target) = &self.searched.target else {
            return Ok(Err("a scan has no random runs".to_owned()));
        };
        let sandbox = self.context.config.sandbox;
        RealDatabase::open(&self.original, target, sandbox, interrupt)
            .map_err(|error| Failure::Environment(error.to_string()))
    }

    /// Tells the user at once which rows the check cannot give without episodes, for this `reason`. Returns the same
    /// as a note for the report, or `None` if the check needs no such row.
    pub(super) fn announce_missing_rows(&self, reason: &str) -> Option<Note> {
        let kinds = uninjectable_faults(&self.original);
        let names = Vec::from_iter(kinds.iter().map(|kind| kind.name())).join(",");
        let text = format!("{reason}, so this check cannot inject the faults `{names}`");
        (!kinds.is_empty()).then(|| {
            self.context.progress.notify(&text);
            Note::coverage(text)
        })
    }

    /// Searches the orders of the workers, and then runs their episodes. The inner error says why the database cannot
    /// run episodes. Nothing has been searched in that case.
    ///
    /// # Errors
    /// Fails if a server does.
    pub(super) fn check_workers(
        &mut self,
        meter: &Meter,
        on_run: &dyn Fn(&Counts),
    ) -> Result<Result<Attempt, String>, Failure> {
        let stop = real::interruption(self.last.time_limit);
        let database = match self.open_for_episodes(&stop)? {
            Ok(database) => database,
            Err(reason) => return Ok(Err(reason)),
        };
        let _ctrl_c = supervise::watch_ctrl_c();
        let stages = self.run_stages(&database, meter, on_run, &stop);
        self.context.progress.stage(None);
        let mut attempt = match stages {
            Ok(stages) => conclude(&self.original, stages),
            Err(error) => return self.result_of_error(error).map(Ok),
        };
        let CaseOutcome::Done(mut found, _) = attempt.outcome else {
            return database.check_alive().map(|()| Ok(attempt));
        };
        self.qualify(&mut found, None);
        if self.original.database != Dialect::Sqlite {
            found.scope.omissions.insert(NO_INNER_RACES.to_owned());
        }
        found.counts.steps = meter.used();
        found.counts.stages = meter.stages();
        // A violation without conditions is from the search, even if episodes have followed it.
        if attempt.conditions.is_empty() {
            attempt.conditions = self.conditions().unwrap_or_default();
        }
        attempt.outcome = self.outcome(found);
        Ok(Ok(attempt))
    }

    /// Runs the stages of [`check_workers`](Self::check_workers). `stop` ends them after Ctrl-C or at the time limit.
    fn run_stages(
        &mut self,
        database: &RealDatabase<'_>,
        meter: &Meter,
        on_run: &dyn Fn(&Counts),
        stop: &dyn Fn() -> ControlFlow<String>,
    ) -> Result<Stages, ProxyError> {
        let context = self.context;
        let options = self.episode_options();
        let (search, mut by_fault) = self.search_workers(&options, meter, on_run)?;
        let has_failed = search.found().is_some_and(has_stopped_at_violation);
        // The table of a job queue is completed after a violation that needs a fault.
        let fails_without_fault = by_fault.table.row(None).violated.is_some();
        let is_decided = has_failed && (fails_without_fault || !self.original.has_contract());
        let mut stages = Stages {
            search,
            by_fault,
            episodes: None,
            budget: meter.budget,
            interruption: stop().break_value(),
        };
        if must_repeat(&stages.search) || is_decided || stages.interruption.is_some() {
            return Ok(stages);
        }
        let start = Instant::now();
        let on_progress = &mut |progress: &Progress| {
            rowlock_program::gauge::publish();
            let named = &context.selected.named;
            context.progress.update(named, progress, start.elapsed());
            stop()
        };
        let case = for_episodes(&self.original);
        let runner = Runner::on_real(context.selected.scenario, &case, database, &options);
        let mut episodes = Episodes::new(runner, &case, &options, &context);
        episodes.sweep(meter, on_progress);
        if !has_failed {
            episodes.sample(meter, on_progress);
        }
        // The examples for a report are repeated next, and the time that they take must not change the verdict.
        stages.interruption = stop().break_value();
        // A user who has chosen a real server has accepted that it runs each statement as a whole.
        let has_rival = self.original.processes.len() > 1 || self.original.live.has_default_count;
        if self.searched.note.is_some() && self.wants_preemptions() && has_rival {
            add_claim_race(&mut stages.by_fault.table, &database.claim_race(&case));
        }
        let has_evidence = stages.by_fault.table.row(None).orders > Orders::Partial
            && stages
                .search
                .found()
                .is_some_and(|found| found.verdict == Verdict::Holds);
        stages.episodes =
            Some(episodes.result(meter.budget, meter.used(), has_evidence, has_failed));
        Ok(stages)
    }

    /// Runs the search that precedes the episodes, and returns its result with the rows that it has covered.
    fn search_workers(
        &mut self,
        options: &ExploreOptions,
        meter: &Meter,
        on_run: &dyn Fn(&Counts),
    ) -> Result<(Attempt, ByFault), ProxyError> {
        self.precedes_episodes = true;
        let stop = interruption(self.last.time_limit, self.last.deadline);
        let share = Allowance::part(search_share(&self.original, options, meter));
        let result = self.explore(true, &stop, on_run);
        let is_exhausted = work::is_exhausted();
        drop(share);
        meter.add_stage(StageCost {
            activity: Stage::on_server(&self.name(), meter).activity,
            steps: meter.used(),
            ..StageCost::default()
        });
        let result = self.result.insert(result?);
        let mut found = result.exploration.clone();
        if is_exhausted && result.limit.is_some() {
            found.leftovers.push(Leftover::budget());
        }
        let by_fault = searches(&self.original, &result.coverage);
        Ok((CaseOutcome::Done(found, Vec::new()).into(), by_fault))
    }

    /// Runs only the `episodes` of a `saved` order.
    ///
    /// # Errors
    /// Fails if the server does.
    pub(super) fn replay_episodes(
        &self,
        saved: &SavedOrder,
        episodes: &SavedEpisodes,
    ) -> Result<Attempt, Failure> {
        let stop = real::interruption(self.last.time_limit);
        let database = match self.open_for_episodes(&stop)? {
            Ok(database) => database,
            Err(reason) => {
                return Ok(saved.inapplicable(&format!("it needs random runs, and {reason}")));
            }
        };
        let options = self.episode_options();
        let case = for_episodes(&self.original);
        let meter = options.start_meter(&self.original);
        let allowance = Allowance::part(meter.replay_limit());
        let scenario = self.context.selected.scenario;
        let mut attempt = match Runner::on_real(scenario, &case, &database, &options) {
            Ok(runner) => runner.repeat(episodes, true, Some(saved)),
            Err(failed) => *failed,
        };
        drop(allowance);
        database.check_alive()?;
        if let CaseOutcome::Done(mut found, _) = attempt.outcome {
            found.counts.steps = meter.used();
            attempt.outcome = self.outcome(found);
        }
        Ok(attempt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::episodes::series::tests::case;
    use crate::{Bounds, fault_table};

    const QUEUE: &str = "enqueue = 'SELECT {n}'\nhandled = 'job {n} handled'";

    /// Returns the coverage of a search that has passed all orders without a fault, and with each of `kinds`.
    fn covering(kinds: &[FaultKind]) -> FaultCoverage {
        let mut coverage = FaultCoverage::default();
        for fault in kinds.iter().copied().map(Some).chain([None]) {
            coverage.table.row(fault).orders = Orders::All;
        }
        coverage
    }

    #[test]
    fn a_search_proves_nothing_about_the_faults_that_it_lacks() {
        let pending = |faults: &str, coverage: &FaultCoverage| {
            let case = case(&format!("{QUEUE}\nbounds.faults = '{faults}'"));
            Vec::from_iter(
                searches(&case, coverage)
                    .pending
                    .iter()
                    .map(Bounds::fault_list),
            )
        };
        let mut coverage = covering(&[FaultKind::Crash]);
        assert!(pending("crash,outage", &coverage).is_empty());
        assert_eq!(pending("crash,kill", &coverage), ["kill"]);
        assert_eq!(pending("none", &FaultCoverage::default()), ["none"]);
        coverage
            .unfinished
            .insert(vec![FaultKind::Crash], String::new());
        assert_eq!(pending("crash", &coverage)[0], "crash");
    }

    #[test]
    fn a_table_on_sqlite_needs_the_faults_of_a_server_only_if_they_are_named() {
        let mut case = case(&format!("{QUEUE}\nbounds.faults = 'crash,drop,kill'"));
        case.database = Dialect::Sqlite;
        assert_eq!(for_episodes(&case).bounds.fault_list(), "crash");
        let searched = searches(&case, &covering(&[FaultKind::Crash]));
        assert!(searched.pending.is_empty());
        assert_eq!(searched.table.rows.len(), 4);
        let (_, advice) = fault_table::shortfall(&searched.table, &case).unwrap();
        assert!(advice.unwrap().to_string().contains("\"crash\""));
        case.live.names_faults = false;
        assert_eq!(fault_table::shortfall(&searched.table, &case), None);
    }

    #[test]
    fn a_claim_that_could_race_inside_itself_rules_out_a_pass() {
        for (race, is_unknown) in [
            (ClaimRace::Impossible, false),
            (ClaimRace::InTable("job".into()), true),
            (ClaimRace::BeforeAdvisoryLock("job".into()), true),
            (ClaimRace::DynamicSql, true),
            (ClaimRace::Unknown, true),
        ] {
            let mut table = covering(&[]).table;
            add_claim_race(&mut table, &race);
            let shortfall = fault_table::shortfall(&table, &case(""));
            assert_eq!(shortfall.is_some(), is_unknown, "{race:?}");
        }
    }
}
