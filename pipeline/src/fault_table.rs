//! Derives the verdict of a check of programs from its [table of faults](FaultTable), on every
//! backend.

use rowlock_model::fault::{FailureOutcome, FaultKind, FaultRow, FaultTable, Orders, RowNote};
use rowlock_model::scope::{counted, first_polls};
use rowlock_scenarios::Case;

use crate::{Bounds, IncompleteReason, Note, Setting, Verdict};

/// Returns a table with an empty row for the runs without a fault, and one for each kind of fault
/// that `bounds` allow.
pub(crate) fn empty(bounds: &Bounds, has_contract: bool) -> FaultTable {
    let mut table = FaultTable {
        rows: vec![FaultRow::default()],
        has_contract,
    };
    for kind in bounds.faults() {
        table.row(Some(kind));
    }
    table
}

fn kinds(table: &FaultTable, is_wanted: impl Fn(&FaultRow) -> bool) -> Vec<FaultKind> {
    let rows = table.rows.iter().filter(|row| is_wanted(row));
    rows.filter_map(|row| row.fault).collect()
}

/// Names some kinds of faults, as in `a delay, a crash or a dropped connection`.
pub(crate) fn any_of(kinds: &[FaultKind]) -> String {
    let nouns = Vec::from_iter(kinds.iter().map(|kind| kind.with_article()));
    match nouns.split_last() {
        Some((last, earlier @ [_, ..])) => format!("{} or {last}", earlier.join(", ")),
        _ => nouns.concat(),
    }
}

/// Continues `lead` with the advice to allow the faults of `bounds` except for `kinds`.
fn advice_to_omit(lead: String, kinds: &[FaultKind], bounds: &Bounds) -> Note {
    let rest = bounds.retaining(|kind| !kinds.contains(&kind));
    Note::hint(lead).setting_to(Setting::Faults, &rest.fault_list(), "")
}

/// States the limit of a table, given the first row of which only some orders were searched.
pub(crate) fn partial_orders(row: &FaultRow) -> String {
    match row.fault {
        Some(_) => "faults in only some orders".to_owned(),
        None => "only some orders".to_owned(),
    }
}

/// Returns the verdict `no violation` for a table in which no row is violated. Its headline claims
/// nothing about the rows that were not checked.
pub(crate) fn pass(table: &FaultTable) -> Verdict {
    let rows = || table.rows.iter();
    let checked = kinds(table, FaultRow::is_checked);
    let mut headline = "no violation".to_owned();
    let mut limits = Vec::new();
    if table.has_contract {
        headline += ": ";
        if checked.is_empty() {
            headline += "without a fault, ";
        } else if kinds(table, |row| row.is_checked() || row.is_inapplicable()) != FaultKind::ALL {
            headline += &format!("with {}, ", any_of(&checked));
        }
        let may_repeat = |row: &FaultRow| {
            row.repetition.is_some()
                || row.points_hit < row.points
                || table.may_hide_repetition(row)
        };
        headline += if rows().any(may_repeat) {
            "no job is lost, and only a fault repeats one"
        } else {
            "each job is handled once"
        };
        for row in rows().filter(|row| row.fault.is_none() && row.episodes == 0) {
            if let Orders::UpToWakeups(count) = row.orders {
                limits.push(format!("only {}", first_polls(count)));
            }
        }
        let partial = rows().find(|row| row.episodes == 0 && row.orders == Orders::Partial);
        limits.extend(partial.map(partial_orders));
        let is_not_retried = |row: &FaultRow| {
            row.failure > Some(FailureOutcome::Retried)
                || row.notes.contains_key(&RowNote::KilledHandler)
        };
        limits.extend(
            rows()
                .any(is_not_retried)
                .then(|| "a job that fails is not retried".to_owned()),
        );
    } else if let episodes @ 1.. = rows().map(|row| row.episodes).sum::<u64>() {
        headline += &format!(" in {}", counted(episodes, "random run", "random runs"));
    } else {
        headline += " in the orders that were searched";
    }
    let hit: u64 = rows().map(|row| row.points_hit).sum();
    let points: u64 = rows().map(|row| row.points).sum();
    if hit < points {
        limits.push(format!("faults at only {hit} of {points} places"));
    }
    if !limits.is_empty() {
        headline += &format!(" ({})", limits.join("; "));
    }
    Verdict::Incomplete(IncompleteReason::NoViolation(headline))
}

/// Returns the verdict `incomplete` if no run had some kind of fault that the table has a row for, or if a
/// row is [unknown](FaultRow::is_unknown). A fault that [cannot apply](FaultRow::is_inapplicable) is required only
/// if the user has named it. Unless some run has cast doubt on the programs, a note names the faults with which
/// `case` would pass.
pub(crate) fn shortfall(table: &FaultTable, case: &Case) -> Option<(Verdict, Option<Note>)> {
    let missing = kinds(table, |row| {
        !row.is_checked() && !row.is_unknown() && (case.live.names_faults || !row.is_inapplicable())
    });
    let unknown = table.rows.iter().filter(|row| row.is_unknown());
    let unknown = Vec::from_iter(unknown.map(|row| row.fault.map_or("none", FaultKind::name)));
    let mut reasons = Vec::new();
    if !missing.is_empty() {
        reasons.push(format!("no run had {}", any_of(&missing)));
    }
    if !unknown.is_empty() {
        reasons.push(format!("the result is unknown for `{}`", unknown.join(",")));
    }
    let has_doubt = |row: &FaultRow| row.is_unknown() && !lacks_only_runs(row);
    let advice = (!table.rows.iter().any(has_doubt))
        .then(|| advice_on_unchecked("to accept what was checked, ", table, &case.bounds));
    let reason = format!("nothing was violated, but {}", reasons.join(", and "));
    (!reasons.is_empty()).then(|| (Verdict::stopped(reason), advice))
}

/// Returns whether the result of a fault is unknown only because it has not struck at all core points.
fn lacks_only_runs(row: &FaultRow) -> bool {
    let mut rest = FaultRow {
        fault: row.fault,
        notes: row.notes.clone(),
        ..FaultRow::default()
    };
    rest.notes.remove(&RowNote::MissingCorePoints);
    row.fault.is_some() && row.is_unknown() && !rest.is_unknown()
}

/// Continues `lead` with the advice to allow only those faults of `bounds` that have been checked.
pub(crate) fn advice_on_unchecked(lead: &str, table: &FaultTable, bounds: &Bounds) -> Note {
    advice_to_omit(
        lead.to_owned(),
        &kinds(table, |row| !row.is_checked() || lacks_only_runs(row)),
        bounds,
    )
}

#[cfg(test)]
mod tests {
    use FaultKind::{Crash, Delay, Kill};
    use rowlock_model::fault::{Repetition, RowNote};

    use super::*;

    fn all_faults() -> Bounds {
        named_faults().bounds
    }

    fn named_faults() -> Case {
        crate::episodes::series::tests::case("bounds.faults = 'delay,crash,drop=2,kill'")
    }

    /// Returns the table of a queue in which the runs without a fault and those with `checked` have passed.
    fn table(checked: &[FaultKind]) -> FaultTable {
        let mut table = empty(&all_faults(), true);
        table.row(None).episodes = 1;
        for kind in checked {
            table.row(Some(*kind)).episodes = 1;
        }
        table
    }

    #[test]
    fn crashes_that_neither_lose_nor_repeat_a_job_do_not_show_that_it_is_handled_once() {
        let mut table = table(&[Crash]);
        let crashes = table.row(Some(Crash));
        (crashes.points_hit, crashes.points) = (4, 4);
        assert_eq!(
            pass(&table).to_string(),
            "no violation: with a crash, no job is lost, and only a fault repeats one"
        );
    }

    #[test]
    fn an_unfinished_sweep_does_not_show_that_jobs_are_handled_once() {
        let mut table = table(&[Crash]);
        let crashes = table.row(Some(Crash));
        (crashes.points_hit, crashes.points) = (1, 9);
        assert_eq!(
            pass(&table).to_string(),
            "no violation: with a crash, no job is lost, and only a fault repeats one (faults at only 1 of 9 places)"
        );
    }

    #[test]
    fn the_headline_claims_only_what_was_checked() {
        let headline = |table: &FaultTable| pass(table).to_string();
        assert_eq!(
            headline(&table(&[])),
            "no violation: without a fault, each job is handled once"
        );
        assert_eq!(
            headline(&table(&[Delay, Crash])),
            "no violation: with a delay or a crash, each job is handled once"
        );
        let mut bounded = table(&[]);
        bounded.row(Some(Crash)).orders = Orders::UpToWakeups(2);
        assert!(headline(&bounded).ends_with("only a fault repeats one"));
        let mut partial = table(&FaultKind::ALL);
        let crashes = partial.row(Some(Crash));
        crashes.repetition = Some(Repetition::default());
        (crashes.points_hit, crashes.points) = (1, 3);
        assert_eq!(
            headline(&partial),
            "no violation: no job is lost, and only a fault repeats one (faults at only 1 of 3 places)"
        );
    }

    #[test]
    fn the_headline_states_the_limits_of_a_search_without_episodes() {
        let mut table = empty(&all_faults(), true);
        table.row(None).orders = Orders::UpToWakeups(2);
        table.row(Some(Crash)).orders = Orders::Partial;
        let headline = pass(&table).to_string();
        assert!(headline.ends_with("(only the first 2 polls; faults in only some orders)"));
        table.row(None).orders = Orders::Partial;
        assert!(pass(&table).to_string().ends_with("(only some orders)"));
    }

    #[test]
    fn a_fault_that_never_struck_rules_out_a_pass() {
        assert_eq!(shortfall(&table(&FaultKind::ALL), &named_faults()), None);
        let (verdict, note) = shortfall(&table(&[Delay, Kill]), &named_faults()).unwrap();
        assert!(!verdict.is_clean_sample());
        let note = note.unwrap();
        assert!(note.to_string().contains("\"delay,kill\""), "{note}");
    }

    #[test]
    fn a_row_without_its_core_points_rules_out_a_pass() {
        let mut table = table(&FaultKind::ALL);
        let crashes = table.row(Some(Crash));
        crashes.add_note(RowNote::MissingCorePoints, String::new());
        let (verdict, advice) = shortfall(&table, &named_faults()).unwrap();
        assert!(
            verdict
                .to_string()
                .ends_with("the result is unknown for `crash`"),
            "{verdict}"
        );
        let advice = advice.unwrap().to_string();
        assert!(advice.contains("\"delay,drop=2,kill\""), "{advice}");

        let crashes = table.row(Some(Crash));
        crashes.add_note(RowNote::SuspectedLoss, String::new());
        assert_eq!(shortfall(&table, &named_faults()).unwrap().1, None);
    }
}
