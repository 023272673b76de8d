//! Derives candidate fixes for a finding, and reports one if the race is gone when the case is
//! searched again with it. Such a search is called a *trial*.
//!
//! `history` collects the statements of the counterexample. `derive` builds the candidates from the
//! *check*, the read whose result went stale, and the *act*, the write that relied on it. It uses
//! the check's `WHERE` condition (`lookup` and `selection`), the keys of the tables (`keys`) and the
//! isolation levels of the transactions (`level`). `migration` builds candidates from the table locks of
//! a schema change instead. `trial` searches the case with each candidate, on the backend that produced
//! the finding.
//!
//! The work is bounded by numbers of states and runs, so the result is as reproducible as the
//! finding, unless a time limit ends it. A scan sets such a limit.
//!
//! A trial applies the change to the statements before they reach the server. The change counts as
//! a fix only if the finding is gone and the serial runs keep their outcomes. Workers have no
//! serial runs, so `backend/worker_trials.rs` repeats their check instead.

mod advisory;
mod derive;
mod edit;
mod history;
mod index;
mod keys;
mod level;
mod lookup;
mod migration;
mod selection;
mod sqlite;
mod statement;
mod trial;
mod unchecked;

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use rowlock_engine::{interrupt, limits};
use rowlock_model::cause::Pattern;
use rowlock_model::fault::NO_JOB_IS_LOST;
use rowlock_model::{Guarantee, Property};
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
use crate::backend::{Backend, SearchOptions, TrialLimits, Trials, is_of_workers};
use crate::run::check::Checker;
use crate::run::suite::SelectedCase;
use crate::run::{Case, Failure, TryFixes};
use crate::{Exploration, Limits, Violation, supervise};

/// The search with one candidate fix may visit `STATES.0 + STATES.1 * n` states, where `n` is the
/// number of states in the search that found the violation.
const STATES: (u64, u64) = (50_000, 4);

/// The context of the violation to fix: what else its search found, and what its requests sent.
#[derive(Clone, Copy)]
pub(crate) struct Surroundings<'a> {
    /// The other violations that the same search found. A fix need not remove those that belong to
    /// other races.
    pub(crate) others: &'a [Violation],
    /// The values that the requests carry, if the case is a race from a test suite.
    pub(crate) recorded_input: Option<&'a str>,
}

impl Checker<'_> {
    /// Returns the violation in `report`, if the options ask for a fix or for advice on it.
    pub(crate) fn violation_to_fix<'r>(&self, report: &'r CaseReport) -> Option<&'r Violation> {
        let is_wanted = match self.config.fixes {
            TryFixes::Never => false,
            TryFixes::AdviceOnly | TryFixes::Auto => !report.result()?.as_expected,
            TryFixes::Always => true,
        };
        // No fix is tried if an advisory lock has failed to protect the work. A row lock or a
        // higher isolation level could hide this one symptom, but two clients could still hold the
        // advisory lock at once.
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
                unchecked::advice(&history, case)
            };
            report.fixes = unchecked.map(|advice| Fixes {
                unchecked: Some(advice),
                ..Fixes::default()
            });
        }
    }

    /// Searches for a verified fix for the violation in `report`, if the options ask for one, and
    /// stores the result together with the unverified [advice](Self::add_advice). `backend` must be
    /// the one that found the violation. `spent` is how much of the time limit in `options` has
    /// already been used.
    pub(crate) fn add_fixes(
        &self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
        surroundings: Surroundings<'_>,
        options: &SearchOptions,
        spent: Duration,
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        // No fix is tried for a finding that is only for review, because only the author knows the
        // correct outcome. Nor is one tried for a request that fails on a migration's new schema,
        // which no lock can prevent.
        let is_wanted = self.config.fixes != TryFixes::AdviceOnly
            && self
                .violation_to_fix(report)
                .is_some_and(|found| !found.is_for_review() && !found.is_due_to_new_schema());
        let explore = &self.config.explore;
        let is_live = report
            .exploration()
            .is_some_and(|found| is_of_workers(selected.case, found));
        if is_wanted && is_live {
            report.fixes.get_or_insert_default().is_live = true;
        }
        // `rowlock merge` reports the results of programs that ran in shards, and may not be
        // allowed to run those programs itself.
        let is_forbidden = selected.case.has_programs() && !explore.allow_programs;
        let is_unfit = report
            .violation()
            .is_some_and(|found| !may_be_fixed_by_trial(found));
        // Only a lock is tried for workers, which needs a stale read. A real server has no episodes
        // in which to try it.
        let has_no_trial = is_live
            && report.exploration().is_none_or(|found| {
                found.scope.backend.is_real()
                    || !found.verdict.violation().is_some_and(Violation::has_cause)
            });
        // The statements of a program on SQLite never leave its process, so nothing can rewrite them.
        if !is_wanted
            || is_unfit
            || has_no_trial
            || is_forbidden
            || selected.case.has_programs_on_sqlite()
        {
            return Ok(());
        }
        let advice = report.fixes.replace(Fixes {
            is_live,
            ..Fixes::default()
        });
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
        // If the database server has stopped, every candidate has failed for that reason. Report
        // the server's failure instead of claiming that no fix works.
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

/// Returns whether the changes that Rowlock can try, such as a lock or a higher isolation level, fit the
/// kind of `violation`. They keep processes from interfering with each other. That seldom brings back a
/// lost job, and neither releases a leaked lock nor keeps a lease from expiring.
fn may_be_fixed_by_trial(violation: &Violation) -> bool {
    let property = &violation.property;
    let pattern = violation
        .trace
        .as_ref()
        .and_then(|trace| trace.cause.pattern);
    // A lock can help a worker that checks its lease, and loses it before the write that relies on that.
    let is_expiry = pattern == Some(Pattern::ExpiredLease) && !violation.has_cause();
    !(is_expiry
        || property.is_stated_as(NO_JOB_IS_LOST)
        || *property == Property::Stalled
        || *property == Guarantee::NoLeak)
}

/// Derives the candidate fixes for a violation and tries them in order, until one removes the race.
/// If that one is a lock which causes new errors, such as deadlocks, the remaining candidates are
/// tried in search of a better one. If it is a dummy write, a higher isolation level is tried as its
/// alternative.
fn find(
    case: &Case,
    (exploration, violation): (&Exploration, &Violation),
    surroundings: Surroundings<'_>,
    trials: &mut dyn Trials,
) -> Fixes {
    let mut fixes = Fixes {
        orms: orms(case, violation),
        is_live: is_of_workers(case, exploration),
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
        is_whole_program: surroundings.recorded_input.is_none() && !fixes.is_live,
    };
    let mut migration = Migration::find(&history, case.database);
    let mut candidates = VecDeque::from(match &mut migration {
        // A search on a real server cannot verify a migration's fix, because it can neither pause
        // between two table locks nor control when a timeout expires.
        Some(_) if exploration.scope.backend.is_real() => Vec::new(),
        Some(migration) => migration.candidates(|sql| trials.query(sql)),
        None => deriver.candidates(),
    });
    while let Some(candidate) = candidates.pop_front() {
        let is_isolation = matches!(candidate.change, Change::Isolation { .. });
        let is_index = |fix: &Fix| matches!(fix.change, Change::UniqueIndex { .. });
        let is_dummy_write = |change: &Change| matches!(change, Change::DummyWrite { .. });
        let seeks_alternative = fixes.found.iter().any(|fix| is_dummy_write(&fix.change));
        // An earlier candidate already works, although it needs a retry in one place. A dummy write
        // needs one too, and a higher isolation level needs retries everywhere, so neither is better.
        let is_needless = if is_isolation {
            !fixes.found.is_empty() && !seeks_alternative
        } else {
            is_dummy_write(&candidate.change) && !fixes.found.iter().all(is_index)
        };
        if is_needless || (candidate.adds_transaction() && !trials.can_add_transaction()) {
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
        if seeks_alternative {
            fixes.alternative = Some(fix).filter(|fix| fix.remaining.is_none());
            break;
        }
        // A new duplicate key error is the purpose of a unique index, so an index ends the search.
        // A new deadlock is a drawback of a lock, so the search continues for a better fix.
        let is_final = fix.new_errors.is_empty() || is_index(&fix) || migration.is_some();
        // The rows of a later test may violate the index, so a scan also looks for a fallback.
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

/// Returns the ORMs for which the report shows how to write a fix: those on the call stacks of the
/// violation or, without call stacks, the common ones in the programs' language.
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

#[cfg(test)]
mod tests {
    use rowlock_model::inspection::Trace;

    use super::*;
    use crate::episodes::series::tests::violated;

    #[test]
    fn nothing_is_tried_for_a_lost_job_a_leak_or_an_expired_lease() {
        let fits = |property: Property, pattern| {
            let mut violation = violated().violation().unwrap().clone();
            violation.property = property;
            let mut trace = Trace::default();
            trace.cause.pattern = pattern;
            violation.trace = Some(Box::new(trace));
            may_be_fixed_by_trial(&violation)
        };
        let stated = || Property::from_name("one delivery");
        assert!(fits(stated(), None));
        assert!(fits(stated(), Some(Pattern::LostUpdate)));
        assert!(!fits(stated(), Some(Pattern::ExpiredLease)));
        assert!(!fits(Property::from_name(NO_JOB_IS_LOST), None));
        assert!(!fits(Guarantee::NoLeak.into(), None));
    }
}
