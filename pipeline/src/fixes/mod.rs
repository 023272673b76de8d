//! Derives a fix from the check and the act of a finding, and keeps it if the race is then gone.
//!
//! `derive` finds the change among the statements of the counterexample (`history`), from the condition
//! of the check (`lookup`) and the keys of the tables, and `migration` from the table locks of a schema
//! change. `trial` searches the case with it, on the backend of the finding. The work is bounded by counts,
//! so the result is as reproducible as that of the finding. Only a scan also limits its time.

mod advisory;
mod derive;
mod edit;
mod history;
mod index;
mod keys;
mod lookup;
mod migration;
mod sqlite;
mod statement;
mod trial;
mod unchecked;

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use rowlock_engine::{interrupt, limits};
use rowlock_reports::check::CaseReport;
use rowlock_reports::fixes::{Change, Fix, Fixes, Orm};
use rowlock_scenarios::scenario::{Body, Launch, Process};

pub(crate) use self::advisory::advice_on_failed_lock;
use self::derive::Deriver;
use self::history::History;
pub(crate) use self::index::may_violate;
use self::keys::Keys;
pub(crate) use self::lookup::searched_columns;
use self::migration::Migration;
use self::trial::{Rejection, Trier};
use crate::backend::{Backend, SearchOptions, TrialLimits, Trials};
use crate::run::check::Checker;
use crate::run::suite::SelectedCase;
use crate::run::{Case, Failure, TryFixes};
use crate::{Exploration, Limits, Violation, supervise};

/// The number of states that the search of one change may have: a constant, and a multiple of the
/// states of the finding.
const STATES: (u64, u64) = (50_000, 4);

/// The other violations of a search, and the input of its requests.
#[derive(Clone, Copy)]
pub(crate) struct Surroundings<'a> {
    /// Its other violations.
    pub(crate) others: &'a [Violation],
    /// The values that the requests carry, if the case is a race from a test suite.
    pub(crate) recorded_input: Option<&'a str>,
}

impl Checker<'_> {
    /// Returns the violation in `report`, if the options ask for a fix or for advice on it.
    fn violation_to_fix<'r>(&self, report: &'r CaseReport) -> Option<&'r Violation> {
        let is_wanted = match self.config.fixes {
            TryFixes::Never => false,
            TryFixes::AdviceOnly | TryFixes::Auto => !report.result()?.as_expected,
            TryFixes::Always => true,
        };
        // A row lock or an isolation level could hide one symptom of an advisory lock that has failed, but
        // that lock would still admit two clients.
        report
            .violation()
            .filter(|found| is_wanted && advice_on_failed_lock(found).is_none())
    }

    /// Adds the unchecked advice for the violation in `report`, if that is wanted.
    pub(crate) fn add_advice(&self, case: &Case, report: &mut CaseReport) {
        if let Some(violation) = self.violation_to_fix(report) {
            let history = History::new(case, violation);
            let unchecked = if case.has_programs_on_sqlite() {
                sqlite::advice(&history)
            } else {
                unchecked::advice(&history, case.database)
            };
            report.fixes = unchecked.map(|advice| Fixes {
                unchecked: Some(advice),
                ..Fixes::default()
            });
        }
    }

    /// Adds the fix for the violation in `report` to its [advice](Self::add_advice), if one is wanted.
    /// `backend` has found it, and the search has `spent` this much of the time in `options`.
    pub(crate) fn add_fixes(
        &self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
        surroundings: Surroundings<'_>,
        options: &SearchOptions,
        spent: Duration,
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        // Only the author knows the right outcome of a run for review, and no lock makes
        // a request work on another schema.
        let is_wanted = self.config.fixes != TryFixes::AdviceOnly
            && self
                .violation_to_fix(report)
                .is_some_and(|found| !found.is_for_review() && !found.is_due_to_new_schema());
        let explore = &self.config.explore;
        // Each change would take all episodes of the live mode.
        let is_live = report.exploration().is_some_and(|e| e.scope.live.is_some());
        // A merge has the results of programs that it may not be allowed to run.
        let is_forbidden = selected.case.has_programs() && !explore.allow_programs;
        // The statements of a program on SQLite never leave its process, so nothing can rewrite them.
        if !is_wanted || is_live || is_forbidden || selected.case.has_programs_on_sqlite() {
            return Ok(());
        }
        let advice = report.fixes.replace(Fixes::default());
        (self.on_finding)(report)?;
        let (Some(exploration), Some(violation)) = (report.exploration(), report.violation())
        else {
            return Ok(());
        };
        self.progress.announce("trying fixes for a violation");
        let each = Limits {
            states: explore
                .limits
                .states
                .min(STATES.0 + STATES.1 * exploration.counts.states),
            time_ms: options.time_left_ms(spent),
            ..explore.limits
        };
        let deadline = match each.time_ms {
            0 => None,
            time_ms => limits::now().checked_add(Duration::from_millis(time_ms)),
        };
        let _ctrl_c = supervise::watch_ctrl_c();
        let _limits = limits::enforce(&each);
        let mut fixes = supervise::catch(|| {
            let mut trials = backend.trials(exploration, &TrialLimits { each, deadline });
            let finding = (exploration, violation);
            find(selected.case, finding, surroundings, &mut *trials)
        })?;
        // Every trial fails without a server, which says nothing about the changes.
        if fixes.found.is_empty()
            && let Err(failure) = backend.check_alive()
        {
            report.fixes = advice;
            return Err(failure);
        }
        fixes.unchecked = advice.and_then(|advice| advice.unchecked);
        fixes.is_out_of_time = fixes.is_cut_short && deadline.is_some_and(|at| limits::now() >= at);
        fixes.is_interrupted = fixes.is_cut_short && supervise::is_interrupted();
        report.fixes = Some(fixes);
        Ok(())
    }
}

/// Tries the fix that follows from a violation, and the next one only if that fails.
fn find(
    case: &Case,
    (exploration, violation): (&Exploration, &Violation),
    surroundings: Surroundings<'_>,
    trials: &mut dyn Trials,
) -> Fixes {
    let mut fixes = Fixes {
        orms: orms(case, violation),
        ..Fixes::default()
    };
    let is_stopped = |trials: &dyn Trials| trials.is_exhausted() || interrupt::is_pending();
    let trier = Trier::new(trials, (exploration, violation), surroundings.others);
    fixes.is_cut_short = is_stopped(trials);
    let Some(trier) = trier.filter(|_| !fixes.is_cut_short) else {
        return fixes;
    };
    let requests = case.processes.iter().flat_map(Process::http_requests);
    let input =
        String::from_iter(requests.map(|request| format!("{}\n{}\n", request.path, request.body)));
    let history = History::new(case, violation);
    let deriver = Deriver {
        case,
        history: &history,
        serial: &trier.serial,
        keys: Keys::read(case.database, |sql| trials.query(sql)),
        input: surroundings.recorded_input.unwrap_or(&input),
        is_whole_program: surroundings.recorded_input.is_none(),
    };
    let mut migration = Migration::find(&history, case.database);
    let mut candidates = VecDeque::from(match &mut migration {
        // A search on a real server neither pauses between table locks nor controls when a timeout expires.
        Some(_) if exploration.scope.backend.is_real() => Vec::new(),
        Some(migration) => migration.candidates(|sql| trials.query(sql)),
        None => deriver.candidates(),
    });
    while let Some(candidate) = candidates.pop_front() {
        let is_isolation = matches!(candidate.change, Change::Isolation { .. });
        // A level that needs retries everywhere is no better than a change to one place that needs one.
        if (is_isolation && !fixes.found.is_empty())
            || (candidate.adds_transaction() && !trials.can_add_transaction())
        {
            continue;
        }
        let result = trier.try_change(trials, &candidate);
        fixes.tried += 1;
        if result.is_err() {
            fixes.rejected.push(candidate.change.clone());
        }
        fixes.is_cut_short |= matches!(result, Err(Rejection::CutShort)) || is_stopped(trials);
        if is_stopped(trials) {
            break;
        }
        let fix = match (result, &mut migration) {
            (Ok(fix), _) => fix,
            (Err(Rejection::Violated(other)), Some(migration)) => {
                let later = migration.later_deadlock(case, &other);
                fixes.later_deadlock = fixes.later_deadlock.take().or(later);
                if let Some(refined) = migration.refine(&candidate, &other) {
                    candidates.push_front(refined);
                }
                continue;
            }
            (Err(_), _) => continue,
        };
        // A duplicate key is the purpose of an index, whereas a deadlock is a flaw of a lock.
        let is_index = |fix: &Fix| matches!(fix.change, Change::UniqueIndex { .. });
        let is_final = fix.new_errors.is_empty() || is_index(&fix) || migration.is_some();
        // A later test may contradict an index, so a scan keeps the next change in reserve.
        let needs_reserve = is_index(&fix) && !deriver.is_whole_program;
        if is_final {
            fixes.found.retain(is_index);
        }
        if fixes.found.iter().all(is_index) {
            fixes.found.push(fix);
        }
        if is_final && !needs_reserve {
            break;
        }
    }
    fixes
}

/// Returns the ORMs in which to spell a change.
fn orms(case: &Case, violation: &Violation) -> Vec<Orm> {
    if violation.stacks.is_empty() {
        return common_orms(case).unwrap_or_default().to_vec();
    }
    let relevant = &violation.relevant_events;
    let stacks = violation.stacks.iter();
    let stacks = stacks.filter(|(at, _)| relevant.is_empty() || relevant.contains(at));
    let orms = stacks.filter_map(|(_, stack)| stack.first()?.orm);
    Vec::from_iter(BTreeSet::from_iter(orms))
}

/// Returns the common ORMs in the language of the programs of a case, if they all have the same one.
fn common_orms(case: &Case) -> Option<&'static [Orm]> {
    const PYTHON: &[Orm] = &[Orm::Django, Orm::SqlAlchemy];
    const NODE: &[Orm] = &[Orm::Sequelize, Orm::TypeOrm, Orm::Drizzle, Orm::Prisma];
    let of_word = |word: &String| {
        let path = Path::new(word);
        let stem = path.file_stem()?.to_str()?;
        match (stem, path.extension().and_then(|text| text.to_str())) {
            (_, Some("py")) | ("python" | "python3", _) => Some(PYTHON),
            (_, Some("js" | "mjs" | "cjs" | "ts")) | ("node" | "npm" | "npx", _) => Some(NODE),
            _ => None,
        }
    };
    let mut languages = case.processes.iter().filter_map(|p| match &p.body {
        Body::External(external) => Some(match &external.launch {
            Launch::Command(line) => line.argv.iter().find_map(of_word),
            Launch::Fork { .. } => Some(PYTHON),
        }),
        Body::Steps(_) | Body::Actor { .. } => None,
    });
    let first = languages.next()??;
    languages.all(|other| other == Some(first)).then_some(first)
}
