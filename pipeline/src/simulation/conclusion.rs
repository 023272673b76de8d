//! Combines the results of the searches and the episodes of a check of programs into the strongest
//! claim that is true.

use std::collections::BTreeSet;

use rowlock_model::fault::{FaultKind, FaultRow, FaultTable, Orders};
use rowlock_model::leftover::LeftoverKind;
use rowlock_model::note::{NoteKind, Placement};
use rowlock_model::scope::{COARSE_CLOCKS, EQUAL_CLOCKS, counted};
use rowlock_model::work::Budget;
use rowlock_scenarios::Case;

use super::CaseOutcome;
use super::attempt::{Attempt, Rejected};
use super::by_fault::{ByFault, has_left_out, orders};
use crate::{Exploration, IncompleteReason, Note, Setting, VacuousReason, Verdict, fault_table};

/// The factor by which a note suggests raising a budget that has ended a search. How many steps the
/// rest of a search needs is not known before it has finished.
pub(crate) const SUGGESTED_GROWTH: u64 = 10;

/// The number of deadlocks that the short report of a pass names.
const DEADLOCKS_SHOWN_MAX: usize = 2;

/// What the stages of one check have found.
pub(crate) struct Stages {
    /// The result of the last search.
    pub(crate) search: Attempt,
    pub(crate) by_fault: ByFault,
    /// The result of all episodes, if any have run.
    pub(crate) episodes: Option<Attempt>,
    pub(crate) budget: Budget,
    /// What has stopped the check before its budget was spent, such as Ctrl-C or a time limit.
    pub(crate) interruption: Option<String>,
}

/// Returns whether a search has covered all orders, and no property is violated in any of them.
pub(super) fn is_proof(found: &Exploration) -> bool {
    found.verdict_without_violations() == Verdict::Holds && orders(found) == Orders::All
}

/// Returns whether a search has stopped at a violation.
pub(crate) fn has_stopped_at_violation(found: &Exploration) -> bool {
    found.verdict_without_violations() == Verdict::Incomplete(IncompleteReason::AtViolation)
}

/// Returns the result of the whole check of `case`.
pub(crate) fn conclude(case: &Case, stages: Stages) -> Attempt {
    let Stages {
        mut search,
        by_fault,
        mut episodes,
        budget,
        interruption,
    } = stages;
    let mut table = fault_table::empty(&case.bounds, case.has_contract());
    table.add(by_fault.table);
    let mut runs = search.found().map_or(0, |found| found.counts.program_runs);
    if let Some(found) = episodes.as_mut().and_then(Attempt::found_mut) {
        table.add(std::mem::take(&mut found.faults));
        runs += found.counts.program_runs;
    }
    let mut reported = BTreeSet::new();
    let stages = [Some(&mut search), episodes.as_mut()].into_iter().flatten();
    for found in stages.filter_map(Attempt::found_mut) {
        reported.append(&mut found.counts.reported);
    }
    if case.live.enqueue.is_some() {
        // Only episodes show whether a job that a search has left unfinished is lost.
        let is_undecided = |row: &&mut FaultRow| row.episodes == 0 && row.orders != Orders::All;
        for row in table.rows.iter_mut().filter(is_undecided) {
            row.orders = Orders::Unsearched;
        }
    }
    let is_out_of_budget = search.found().is_some_and(|found| {
        has_left_out(found, LeftoverKind::Budget) && !has_stopped_at_violation(found)
    });
    // A search continues after some findings, such as those for review.
    let passed = search
        .found_mut()
        .filter(|found| !has_stopped_at_violation(found));
    let mut findings = passed.map(Exploration::take_violations).unwrap_or_default();
    let mut established = by_fault.established;
    if let Some(earlier) = established.as_mut().filter(|_| is_out_of_budget) {
        findings.extend(earlier.take_violations());
    }
    let seeds = established.as_ref().and_then(|earlier| earlier.scope.seeds);
    let searches = search.found().into_iter().chain(&established);
    let omissions = searches.flat_map(|found| &found.scope.omissions);
    let clocks =
        omissions.filter(|clause| [EQUAL_CLOCKS, COARSE_CLOCKS].contains(&clause.as_str()));
    let clocks = Vec::from_iter(clocks.cloned());
    let stages = [
        established.as_ref(),
        search.found(),
        episodes.as_ref().and_then(Attempt::found),
    ];
    let deadlocks = deadlock_notes(stages.into_iter().flatten().flat_map(|found| &found.notes));
    let unfinished = by_fault.pending.first().filter(|_| is_out_of_budget);
    let unfinished = unfinished.map(|bounds| match &*bounds.faults() {
        [] => format!("the {budget} has ended the search without a fault"),
        _ => format!(
            "the {budget} has ended the search with the faults `{}`",
            bounds.fault_list()
        ),
    });
    let has_all_faults = by_fault.pending.is_empty();
    let mut result = match episodes {
        Some(episodes) => stronger(case, search, has_all_faults, episodes),
        None => {
            if let Some((found, reason)) = search.found_mut().zip(unfinished.as_ref()) {
                found.verdict = Verdict::stopped(reason);
                if let Some(earlier) = established {
                    found.verdict = fault_table::pass(&table);
                    found.scope = earlier.scope;
                    found.notes.splice(0..0, earlier.notes);
                }
            }
            search
        }
    };
    if let CaseOutcome::Done(found, notes) = &mut result.outcome {
        found.counts.program_runs = runs;
        found.counts.reported = reported;
        // More steps cannot help a check that a time limit or Ctrl-C has ended.
        let unfinished = unfinished.filter(|_| interruption.is_none());
        if let Some(reason) = interruption.filter(|_| found.verdict.is_clean_sample()) {
            found.verdict = Verdict::stopped(reason);
        }
        if found.scope.live.is_some() {
            found.scope.omissions.extend(seeds.map(|count| {
                format!(
                    "{} per process in the search",
                    counted(count, "seed", "seeds")
                )
            }));
        }
        found.scope.omissions.extend(clocks);
        add_table(found, table, case, budget);
        if let Some(reason) = unfinished.filter(|_| found.verdict.violation().is_none()) {
            let larger = budget
                .steps()
                .unwrap_or_default()
                .saturating_mul(SUGGESTED_GROWTH);
            let mut note = Note::hint(reason + "; to search further, ");
            // The table says which orders were searched, and the verdict rests on the episodes.
            if found.scope.live.is_some() {
                note = note.in_background();
            }
            found
                .notes
                .push(note.setting_to(Setting::Budget, &larger.to_string(), ""));
        }
        found.add_violations(findings);
        found.notes.retain(|note| note.kind != NoteKind::Deadlock);
        if found.verdict.violation().is_none() {
            found.notes.extend(deadlocks);
        }
        notes.clone_from(&found.notes);
    }
    result
}

/// Returns each note on a deadlock among the `notes` of all stages once. Only one stage gives the verdict,
/// but a pass must also name the deadlocks that the others have met.
fn deadlock_notes<'a>(notes: impl Iterator<Item = &'a Note>) -> Vec<Note> {
    let mut distinct = Vec::new();
    for note in notes.filter(|note| note.kind == NoteKind::Deadlock) {
        if !distinct.contains(note) {
            distinct.push(note.clone());
        }
    }
    for note in distinct.iter_mut().skip(DEADLOCKS_SHOWN_MAX) {
        note.placement = Placement::Background;
    }
    distinct
}

/// Returns the result that decides the check, of that of its `search` and that of its `episodes`.
/// `has_all_faults` says whether the searches have covered every kind of fault that does not need episodes.
fn stronger(
    case: &Case,
    mut search: Attempt,
    has_all_faults: bool,
    mut episodes: Attempt,
) -> Attempt {
    if search.found().is_some_and(has_stopped_at_violation) {
        return search;
    }
    if episodes.found().is_some_and(has_stopped_at_violation) {
        return episodes;
    }
    // An error of the search stands, except that of a setup which cannot add the first job.
    if search.found().is_none() && search.rejected != Rejected::Setup {
        return search;
    }
    let have_passed = episodes
        .found()
        .is_some_and(|found| found.verdict.is_clean_sample());
    if let Some(proof) = search
        .found_mut()
        .filter(|found| has_all_faults && is_proof(found))
    {
        if have_passed {
            return search;
        }
        // The scope of the search excludes later polls. With a producer, the user has asked for more.
        if case.live.enqueue.is_none() {
            let reason = episodes.summary();
            let text = format!("random runs of the later polls have ended early: {reason}");
            proof.notes.push(Note::coverage(text));
            return search;
        }
    }
    let explanation = why_not_exhaustive(&search);
    // If neither stage has reached the subject of a program that should exit, the search says why.
    let is_vacuous = episodes
        .found()
        .is_some_and(|found| matches!(found.verdict, Verdict::Vacuous(_)));
    let should_exit = |found: &Exploration| {
        [
            LeftoverKind::IdleStop,
            LeftoverKind::Endless,
            LeftoverKind::Nondeterministic,
        ]
        .into_iter()
        .any(|kind| has_left_out(found, kind))
    };
    if is_vacuous
        && explanation.is_some()
        && case.live.enqueue.is_none()
        && search.found().is_some_and(should_exit)
    {
        return search;
    }
    if let Some(found) = episodes.found_mut().filter(|_| have_passed) {
        // The pass of a job queue nearly always rests on episodes, and its table says so.
        let explanation = explanation.map(|note| {
            if case.has_contract() {
                note.in_background()
            } else {
                note
            }
        });
        found.notes.splice(0..0, explanation);
    }
    episodes
}

/// Returns a note that says why `search` has not proved the properties, unless that was for lack of
/// steps or the table shows it.
fn why_not_exhaustive(search: &Attempt) -> Option<Note> {
    let reason = match search.found() {
        Some(found)
            if has_left_out(found, LeftoverKind::Budget) || found.verdict == Verdict::Holds =>
        {
            return None;
        }
        // The word `incomplete` would suggest that the check fails.
        Some(Exploration {
            verdict: Verdict::Incomplete(reason),
            ..
        }) => reason.to_string(),
        // The advice for that verdict would be wrong, because the event may occur in the episodes.
        Some(Exploration {
            verdict: Verdict::Vacuous(VacuousReason::NoEvent(name)),
            ..
        }) => format!(
            "no run reached the event of `{name}`, as is normal if a handler outlasts a few polls"
        ),
        _ => search.summary(),
    };
    Some(Note::coverage(format!(
        "the result rests on random runs, because the search of all orders ended with: {}",
        reason.lines().next().unwrap_or_default()
    )))
}

/// States that the verdict `holds` of a search does not extend to the faults that only episodes inject.
/// The check is incomplete if it allows such a fault, and no episode had it.
fn limit_proof(found: &mut Exploration, table: &FaultTable, case: &Case) {
    let mut unsearched = table.clone();
    unsearched
        .rows
        .retain(|row| row.fault.is_some_and(FaultKind::needs_episodes));
    let clause = |row: &FaultRow| {
        let extent = if row.is_checked() {
            "only sampled"
        } else {
            "not checked"
        };
        Some(format!("{}s {extent}", row.fault?))
    };
    found
        .scope
        .omissions
        .extend(unsearched.rows.iter().filter_map(clause));
    if let Some((verdict, advice)) = fault_table::shortfall(&unsearched, case) {
        found.verdict = verdict;
        found.notes.extend(advice);
    }
}

/// Derives the verdict of a partial result from `table`, and attaches the table if it says more than
/// the verdict and the scope do.
fn add_table(found: &mut Exploration, table: FaultTable, case: &Case, budget: Budget) {
    // The proof of a search covers one job, and no outage or shutdown.
    let has_unknown_row = table.rows.iter().any(FaultRow::is_unknown);
    if found.verdict.is_clean_sample() || (found.verdict == Verdict::Holds && has_unknown_row) {
        let (verdict, advice) = fault_table::shortfall(&table, case).unzip();
        found.verdict = verdict.unwrap_or_else(|| fault_table::pass(&table));
        found.notes.extend(advice.flatten());
        found.scope.omissions.insert(budget.to_string());
    }
    if found.verdict == Verdict::Holds {
        limit_proof(found, &table, case);
    }
    let is_searched = table.rows[0].orders != Orders::Unsearched;
    if case.live.enqueue.is_some() && is_searched {
        found
            .scope
            .omissions
            .insert("orders searched with 1 job".to_owned());
    }
    if table.has_contract {
        found
            .scope
            .omissions
            .insert("no handler timed out".to_owned());
    }
    if table.rows.iter().any(|row| row.failure.is_some()) {
        let clause = "only the first attempt at a job failed";
        found.scope.omissions.insert(clause.to_owned());
    }
    if table
        .rows
        .iter()
        .any(|row| row.fault.is_some() && row.episodes > 0)
    {
        let clause = "no long series of faults";
        found.scope.omissions.insert(clause.to_owned());
    }
    let is_shown = match found.verdict {
        Verdict::Holds | Verdict::Violated(_) => table.has_contract || case.bounds.needs_episodes(),
        Verdict::Incomplete(_) => {
            table.rows[0].orders > Orders::Partial || table.rows[0].episodes > 0
        }
        _ => false,
    };
    if is_shown {
        found.faults = table;
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::fault::RowNote;
    use rowlock_model::leftover::Leftover;
    use rowlock_reports::Diagnostic;

    use super::*;
    use crate::Scope;
    use crate::episodes::series::tests::{case, series, violated};

    const QUEUE: &str = "enqueue = 'SELECT 1'\nhandled = '{n}'\nbounds.faults = 'delay'";

    /// Returns the stages of a check whose search without a fault holds, and whose search with delays
    /// has injected one and has ended with `verdict` and `leftover`.
    fn searched(verdict: Verdict, leftover: Leftover) -> Stages {
        let mut by_fault = ByFault::new(&Default::default(), true);
        let [faultless, delayed] = [0, 1].map(|at| by_fault.pending[at].clone());
        by_fault.record(
            &faultless,
            &mut Exploration::new(Verdict::Holds, Scope::default()),
        );
        let mut found = Exploration::new(verdict, Scope::default());
        found.faults.row(Some(FaultKind::Delay)).orders = Orders::Partial;
        found.add_leftovers([leftover]);
        by_fault.record(&delayed, &mut found);
        Stages {
            search: CaseOutcome::Done(found, Vec::new()).into(),
            by_fault,
            episodes: None,
            budget: Budget::default(),
            interruption: None,
        }
    }

    /// Adds episodes that have passed, of which `delayed` had a delay.
    fn sampled(stages: Stages, delayed: u64) -> Stages {
        let mut episodes = series(fault_table::pass(&FaultTable::default()));
        let table = &mut episodes.found_mut().unwrap().faults;
        table.row(None).episodes = 1;
        table.row(Some(FaultKind::Delay)).episodes = delayed;
        Stages {
            episodes: Some(episodes),
            ..stages
        }
    }

    fn headline(keys: &str, stages: Stages) -> String {
        conclude(&case(keys), stages).summary()
    }

    #[test]
    fn a_proof_does_not_pass_with_an_unknown_row() {
        let case = case(QUEUE);
        let mut table = fault_table::empty(&case.bounds, true);
        for row in &mut table.rows {
            row.orders = Orders::All;
        }
        table
            .row(None)
            .add_note(RowNote::EndlessEpisode, String::new());
        let mut found = Exploration::new(Verdict::Holds, Scope::default());
        add_table(&mut found, table, &case, Budget::default());
        let verdict = found.verdict.to_string();
        assert!(verdict.ends_with("unknown for `none`"), "{verdict}");
    }

    #[test]
    fn a_search_that_the_budget_has_ended_never_holds_and_keeps_its_violation() {
        let partial = searched(Verdict::Holds, Leftover::budget());
        assert_eq!(
            headline("", partial),
            "no violation in the orders that were searched"
        );
        assert_eq!(
            headline("", searched(violated(), Leftover::budget())),
            "violated: failed"
        );
    }

    #[test]
    fn a_job_that_the_search_has_left_unfinished_needs_an_episode_with_that_fault() {
        let unfinished = || searched(Verdict::Holds, Leftover::unfinished_job());
        assert_eq!(
            headline(QUEUE, sampled(unfinished(), 0)),
            "incomplete: nothing was violated, but no run had a delay"
        );
        assert_eq!(
            headline(QUEUE, sampled(unfinished(), 1)),
            "no violation: with a delay, each job is handled once"
        );
    }

    #[test]
    fn the_note_of_a_pass_does_not_call_it_incomplete() {
        let note = why_not_exhaustive(&series(Verdict::stopped("it polls"))).unwrap();
        assert!(note.to_string().ends_with("ended with: it polls"), "{note}");
    }

    #[test]
    fn the_note_of_a_pass_does_not_advise_forbidding_an_event_that_the_search_has_missed() {
        let verdict = Verdict::Vacuous(VacuousReason::NoEvent("done".into()));
        let note = why_not_exhaustive(&series(verdict)).unwrap().to_string();
        assert!(
            note.contains("no run reached the event of `done`"),
            "{note}"
        );
    }

    #[test]
    fn a_larger_budget_is_not_advised_after_a_time_limit() {
        let advises_budget = |interruption| {
            let mut stages = sampled(searched(Verdict::Holds, Leftover::budget()), 1);
            stages.interruption = interruption;
            let result = conclude(&case(""), stages);
            let mut notes = result.found().unwrap().notes.iter();
            notes.any(|note| note.to_string().contains("to search further"))
        };
        assert!(advises_budget(None));
        assert!(!advises_budget(Some("2 s".to_owned())));
    }

    #[test]
    fn only_a_finished_search_passes_after_an_interrupt() {
        for (leftover, expected) in [
            (Leftover::idle_stop(), "holds"),
            (Leftover::budget(), "incomplete: 2 s"),
        ] {
            let mut stages = sampled(searched(Verdict::Holds, leftover), 1);
            stages.interruption = Some("2 s".to_owned());
            assert_eq!(headline("", stages), expected);
        }
    }

    #[test]
    fn a_proof_does_not_cover_an_outage() {
        let keys = "bounds.faults = 'delay,outage'";
        let proof = || sampled(searched(Verdict::Holds, Leftover::idle_stop()), 1);
        assert_eq!(
            headline(keys, proof()),
            "incomplete: nothing was violated, but no run had an outage"
        );
        let mut stages = proof();
        let episodes = stages.episodes.as_mut().unwrap().found_mut().unwrap();
        episodes.faults.row(Some(FaultKind::Outage)).episodes = 1;
        let result = conclude(&case(keys), stages);
        assert_eq!(result.summary(), "holds");
        assert!(
            result
                .found()
                .unwrap()
                .scope
                .omissions
                .contains("outages only sampled")
        );
    }

    #[test]
    fn a_proof_does_not_pass_without_the_default_faults_of_a_queue() {
        let case = case("enqueue = 'SELECT 1'\nhandled = '{n}'");
        let mut table = fault_table::empty(&case.bounds, true);
        for row in &mut table.rows {
            if !row.fault.is_some_and(FaultKind::needs_episodes) {
                row.orders = Orders::All;
            }
        }
        let mut found = Exploration::new(Verdict::Holds, Scope::default());
        add_table(&mut found, table, &case, Budget::default());
        let verdict = found.verdict.to_string();
        assert!(verdict.contains("no run had an outage"), "{verdict}");
        let advice = found.notes[0].to_string();
        assert!(advice.contains("\"delay,crash,drop,kill\""), "{advice}");
    }

    #[test]
    fn episodes_do_not_hide_the_error_of_a_search() {
        let mut stages = sampled(searched(Verdict::Holds, Leftover::budget()), 1);
        stages.search = CaseOutcome::Unsupported(Diagnostic::file("test.toml", "MERGE")).into();
        assert_eq!(headline("", stages), "MERGE");
    }

    #[test]
    fn a_pass_names_each_deadlock_once_and_shows_the_first_two() {
        let deadlock = |text| Note::new(NoteKind::Deadlock, text);
        let notes = [
            deadlock("a"),
            Note::hint("b"),
            deadlock("a"),
            deadlock("c"),
            deadlock("d"),
        ];
        let expected = [deadlock("a"), deadlock("c"), deadlock("d").in_background()];
        assert_eq!(deadlock_notes(notes.iter()), expected);
    }
}
