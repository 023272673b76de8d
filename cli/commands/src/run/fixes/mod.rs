//! Tries the usual remedies on a finding, and keeps those with which the case holds.
//!
//! `candidates` derives the changes from the counterexample, with the help of `statement`, and
//! `trial` searches the case with each, on the backend of the finding. The work is bounded by
//! counts, so the result is as reproducible as that of the finding.

mod candidates;
mod statement;
mod trial;

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::path::Path;
use std::time::{Duration, Instant};

use rowlock_engine::{interrupt, limits};
use rowlock_model::finding::Finding;
use rowlock_model::{ErrorClass, Guarantee, Outcome};
use rowlock_oracle::SerialOutcomes;
use rowlock_real::proxy::Errors;
use rowlock_reports::check::CaseReport;
use rowlock_reports::fixes::{Fix, Fixes, Orm};
use rowlock_scenarios::scenario::{Body, Launch};

use self::candidates::{Candidate, candidates};
use self::trial::Goal;
use super::backend::{Backend, SearchOptions, TrialLimits, Trials};
use super::check::Checker;
use super::suite::SelectedCase;
use super::{Case, Failure, TryFixes};
use crate::{Exploration, Limits, Verdict, Violation, supervise};

/// The table that stands in for a cache in a scan. The pytest plugin creates it.
pub(crate) const CACHE_TABLE: &str = "rowlock_cache";

/// The number of states that the search of one change may have: a constant, and a multiple of the
/// states of the finding. All searches together may have `SEARCHES` times as many.
const STATES: (u64, u64) = (50_000, 4);
const SEARCHES: u64 = 3;

/// The number of changes that are reported.
const FOUND_MAX: usize = 2;

impl Checker<'_> {
    /// Adds the fixes for the violation in `report`, if they are wanted. `backend` has found it beside
    /// the `others`, and the search has `spent` this much of the time in `options`.
    pub(crate) fn add_fixes(
        &self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
        others: &[Finding],
        options: &SearchOptions,
        spent: Duration,
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        // Only the author knows what the right outcome of a run for review would be.
        let violation = report.violation().filter(|found| !found.is_for_review());
        let (Some(result), Some(_)) = (report.result(), violation) else {
            return Ok(());
        };
        let is_wanted = match self.config.fixes {
            TryFixes::Never => false,
            TryFixes::Auto => !result.as_expected,
            TryFixes::Always => true,
        };
        let explore = &self.config.explore;
        // Each change would take all episodes of the live mode.
        let is_live = report.exploration().is_some_and(|e| e.scope.live.is_some());
        // A merge has the results of programs that it may not be allowed to run.
        if !is_wanted || is_live || (selected.case.has_programs() && !explore.allow_programs) {
            return Ok(());
        }
        report.fixes = Some(Fixes::default());
        (self.on_finding)(report)?;
        let (Some(exploration), Some(violation)) = (report.exploration(), report.violation())
        else {
            return Ok(());
        };
        self.progress.announce("trying fixes");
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
            time_ms => Instant::now().checked_add(Duration::from_millis(time_ms)),
        };
        let _ctrl_c = supervise::watch_ctrl_c();
        let _limits = limits::enforce(&each);
        let states = each.states * SEARCHES;
        let goal = Goal::new(violation.finding.as_ref(), others);
        let mut fixes = supervise::catch(|| {
            let mut trials = backend.trials(exploration, &TrialLimits { each, deadline });
            find(
                selected.case,
                (exploration, violation),
                &mut *trials,
                goal,
                states,
            )
        })?;
        fixes.is_out_of_time =
            fixes.is_cut_short && deadline.is_some_and(|at| Instant::now() >= at);
        report.fixes = Some(fixes);
        Ok(())
    }
}

/// Tries the candidates, in searches that together have about `states_left` states at most.
fn find(
    case: &Case,
    finding: (&Exploration, &Violation),
    trials: &mut dyn Trials,
    mut goal: Goal,
    mut states_left: u64,
) -> Fixes {
    let violation = finding.1;
    let mut fixes = Fixes {
        orms: orms(case, violation),
        ..Fixes::default()
    };
    let is_stopped = |trials: &dyn Trials| trials.is_exhausted() || interrupt::is_pending();
    let serial = goal.serial_outcomes(trials, None);
    fixes.is_cut_short = is_stopped(trials);
    let Some((serial, errors)) = serial.filter(|s| s.0.are_comparable() && !fixes.is_cut_short)
    else {
        return fixes;
    };
    goal.known = errors;
    for event in &violation.schedule.events {
        if let Some(Outcome::Failed(error)) = &event.outcome {
            goal.known.insert(error.code.clone(), error.class);
        }
    }
    goal.excuses_deadlocks = violation.property != Guarantee::NoDeadlock
        && !goal.known.values().any(|c| *c == ErrorClass::Deadlock);
    // Each further search of a program takes seconds.
    let wanted = if case.has_programs() { 1 } else { FOUND_MAX };
    for candidate in candidates(case, finding, &serial) {
        let complete = || fixes.found.iter().filter(|fix| fix.new_errors.is_empty());
        if complete().count() >= wanted {
            break;
        }
        let is_alike = |fix: &Fix| discriminant(&fix.change) == discriminant(&candidate.change);
        let statements = candidate.statements(case.database);
        let adds_transaction = statements.iter().any(|changed| changed.adds_transaction);
        if complete().any(is_alike) || (adds_transaction && !trials.can_add_transaction()) {
            continue;
        }
        let searched = goal.search(trials, &candidate);
        let verdict = searched.as_ref().map(|(found, _)| &found.verdict);
        fixes.is_cut_short |= matches!(verdict, Some(Verdict::Incomplete(_)));
        let searched = searched.filter(|(found, _)| {
            let is_shallow = found.verdict == Verdict::Holds && !has_delays_of(finding.0, found);
            fixes.is_cut_short |= is_shallow;
            !is_shallow
        });
        let states = searched.as_ref().map_or(0, |found| found.0.counts.states);
        states_left = states_left.saturating_sub(states);
        let fix = searched.and_then(|found| judge(&candidate, found, &serial, &goal, trials));
        fixes.tried += 1;
        if is_stopped(trials) {
            fixes.is_cut_short = true;
            break;
        }
        if let Some(mut fix) = fix
            && (fix.new_errors.is_empty() || !fixes.found.iter().any(is_alike))
        {
            fix.statements = statements;
            fixes.found.push(fix);
        }
        if states_left == 0 {
            fixes.is_cut_short = true;
            break;
        }
    }
    fixes.found.sort_by_key(|fix| !fix.new_errors.is_empty());
    let has_fix = fixes.found.iter().any(|fix| fix.new_errors.is_empty());
    fixes
        .found
        .truncate(if has_fix { wanted } else { FOUND_MAX });
    fixes
}

/// Returns whether a search has had as many delays as the finding needs. The levels beyond the first are
/// searched only while that is cheap.
fn has_delays_of(finding: &Exploration, found: &Exploration) -> bool {
    let needed = finding.scope.delays.map_or(0, |level| level.count);
    found
        .scope
        .delays
        .is_none_or(|level| level.count >= needed || level.is_exhaustive)
}

/// Returns the fix, without its statements, if the search of a change shows that it is one.
fn judge(
    candidate: &Candidate,
    (found, mut errors): (Exploration, Errors),
    serial: &SerialOutcomes,
    goal: &Goal,
    trials: &mut dyn Trials,
) -> Option<Fix> {
    if found.verdict != Verdict::Holds {
        return None;
    }
    let (outcomes, serial_errors) = goal.serial_outcomes(trials, Some(candidate))?;
    let raises_errors = !errors.is_empty();
    // That error only follows another one.
    errors.retain(|_, class| *class != ErrorClass::TransactionAborted);
    let is_explained = !raises_errors || !errors.is_empty();
    let new_errors = errors
        .iter()
        .map(|(code, class)| (code.to_string(), *class));
    (is_explained && serial_errors.is_empty() && serial.equal(&outcomes)).then(|| Fix {
        change: candidate.change.clone(),
        statements: Vec::new(),
        new_errors: new_errors.collect(),
        states: found.counts.states,
        runs: found.counts.orders.map(|_| found.counts.executions),
        is_bounded: found.scope.switches.is_some(),
        left_out: found.notes.first().map(ToString::to_string),
    })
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
            Launch::Function(_) => None,
        }),
        Body::Steps(_) | Body::Actor { .. } => None,
    });
    let first = languages.next()??;
    languages.all(|other| other == Some(first)).then_some(first)
}
