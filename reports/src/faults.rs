//! The table with the result of a check of programs under each kind of fault.

use std::collections::BTreeMap;

use rowlock_model::episodes::rough_duration_text;
use rowlock_model::fault::{
    FailureOutcome, FaultKind, FaultRow, FaultTable, NO_JOB_IS_LOST, ONLY_A_FAULT_REPEATS, Orders,
    RowNote,
};
use rowlock_model::note::Placement;
use rowlock_model::scope::first_polls;
use serde::Serialize;

use crate::brief;
use crate::layout::{padding, pluralize, width, wrap};
use crate::story;
use crate::style::paint;
use crate::terminal::{Remark, RenderOptions};

/// Returns the name of the row's kind of fault, or `none`.
pub(crate) fn name(row: &FaultRow) -> &'static str {
    row.fault.map_or("none", FaultKind::name)
}

/// Returns what the runs of a row have shown. Under the contract of a job queue, that is how often a
/// job is handled, in capital letters if it fails the check.
fn result(table: &FaultTable, row: &FaultRow) -> String {
    let has_contract = table.has_contract;
    match row.failure.filter(|_| row.violated.is_none()) {
        Some(outcome @ FailureOutcome::TreatedAsSuccess) => return outcome.to_string(),
        Some(_) if row.is_unknown() => {}
        Some(outcome) if row.repetition.is_some() => return format!("{outcome}, or twice"),
        Some(outcome) => return outcome.to_string(),
        None => {}
    }
    let condition = if row.notes.contains_key(&RowNote::TwoFaults) {
        " after two faults"
    } else {
        ""
    };
    match (&row.violated, &row.repetition) {
        (Some(property), _) if has_contract && property.is_stated_as(NO_JOB_IS_LOST) => {
            format!("NEVER{condition}")
        }
        (Some(property), _) if has_contract && property.is_stated_as(ONLY_A_FAULT_REPEATS) => {
            format!("TWICE{condition}")
        }
        (Some(property), _) => format!("violated{condition}: {property}"),
        (None, _) if row.is_unknown() => "unknown".to_owned(),
        (None, _) if !row.is_checked() => String::new(),
        (None, Some(repetition)) => match repetition.pause_ms {
            Some(ms) => format!("twice after a delay of {}", rough_duration_text(ms)),
            None => "twice".to_owned(),
        },
        (None, None) if has_contract && table.may_hide_repetition(row) => {
            "at least once".to_owned()
        }
        (None, None) if has_contract && row.points_hit < row.points => "once so far".to_owned(),
        (None, None) if has_contract => "once".to_owned(),
        (None, None) => "no violation".to_owned(),
    }
}

/// Returns which runs a row rests on, such as `all orders of the first 2 polls; 8 random runs`.
fn coverage(row: &FaultRow) -> String {
    if row.violated.is_some() {
        return String::new();
    }
    if row.notes.contains_key(&RowNote::NoServer) {
        return "does not apply".to_owned();
    }
    if !row.is_checked() {
        return "not checked".to_owned();
    }
    let mut parts = Vec::from_iter(match row.orders {
        Orders::Unsearched => None,
        Orders::Partial => Some("some orders".to_owned()),
        Orders::UpToWakeups(count) => Some(format!("all orders of {}", first_polls(count))),
        Orders::UntilStopped => Some("all orders, some ending with an unfinished job".to_owned()),
        Orders::All => Some("all orders".to_owned()),
    });
    let episodes = pluralize(row.episodes, "random run");
    match (row.episodes, row.points) {
        (0, _) => {}
        (_, 0) => parts.push(episodes),
        (_, points) => parts.push(format!(
            "{episodes}, at {} of {}",
            row.points_hit,
            pluralize(points, "place")
        )),
    }
    parts.join("; ")
}

/// Returns which runs all rows of `table` rest on, such as `without a fault (all orders) and with a
/// crash (9 random runs)`. A check whose search has covered everything may have no rows.
pub fn coverage_by_fault(table: &FaultTable) -> String {
    let rows = table.rows.iter().map(|row| match row.fault {
        None => format!("without a fault ({})", coverage(row)),
        Some(kind) => format!("with {} ({})", kind.with_article(), coverage(row)),
    });
    rows.reduce(|all, row| format!("{all} and {row}"))
        .unwrap_or_else(|| "in all orders".to_owned())
}

/// Returns the three cells of the heading and of each row, or nothing if the table has no rows.
pub(crate) fn cells(table: &FaultTable) -> Vec<[String; 3]> {
    let subject = if table.has_contract {
        "a job is handled"
    } else {
        "result"
    };
    let heading = table
        .rows
        .first()
        .map(|_| ["fault", subject, "checked"].map(str::to_owned));
    let cells = |row| [name(row).to_owned(), result(table, row), coverage(row)];
    heading
        .into_iter()
        .chain(table.rows.iter().map(cells))
        .collect()
}

/// Renders the table as lines with aligned columns. The notes of a row follow it, one on each line.
pub(crate) fn lines(table: &FaultTable) -> Vec<String> {
    lines_with_caveats(table, &[], usize::MAX)
}

/// Returns whether `remark` belongs under one of the rows of `table`.
pub(crate) fn has_row_for(table: &FaultTable, remark: &Remark) -> bool {
    let mut rows = table.rows.iter();
    rows.any(|row| remark.placement == Placement::Row(row.fault))
}

/// Returns those of `remarks` that are printed under `row`, each with its label. A sentence that concerns
/// several rows is printed only under the first, and its label names them all.
fn caveats(table: &FaultTable, row: &FaultRow, remarks: &[Remark]) -> Vec<String> {
    let is_on = |remark: &Remark, row: &FaultRow| remark.placement == Placement::Row(row.fault);
    let mut caveats = Vec::new();
    for remark in remarks.iter().filter(|remark| is_on(remark, row)) {
        let text = &remark.text;
        let is_concerned =
            |row: &&FaultRow| remarks.iter().any(|it| it.text == *text && is_on(it, row));
        let names = Vec::from_iter(table.rows.iter().filter(is_concerned).map(name));
        let caveat = match &names[..] {
            [first, ..] if *first != name(row) => continue,
            [earlier @ .., last] if !earlier.is_empty() => {
                format!("note on {} and {last}: {text}", earlier.join(", "))
            }
            _ => format!("note: {text}"),
        };
        if !caveats.contains(&caveat) {
            caveats.push(caveat);
        }
    }
    caveats
}

/// Like [`lines`], but a row is also followed by those of `remarks` that weaken it. The notes are wrapped
/// so that no line of theirs is wider than `room`.
pub(crate) fn lines_with_caveats(
    table: &FaultTable,
    remarks: &[Remark],
    room: usize,
) -> Vec<String> {
    let cells = cells(table);
    // A violated row has no third cell, so a long name of a property does not widen its column.
    let column = |at: usize| {
        let followed = cells.iter().filter(|row| at == 0 || !row[2].is_empty());
        followed.map(|row| width(&row[at])).max().unwrap_or(0)
    };
    let line = |[fault, result, checked]: &[String; 3]| {
        let first = padding(fault, column(0));
        let second = padding(result, column(1));
        format!("{fault}{first}  {result}{second}  {checked}")
            .trim_end()
            .to_owned()
    };
    let mut lines = Vec::from_iter(cells.first().map(line));
    let indent = padding("", column(0) + 2);
    for (row, cells) in table.rows.iter().zip(cells.iter().skip(1)) {
        lines.push(line(cells));
        let own = row.notes.values().map(|text| format!("note: {text}"));
        for note in own.chain(caveats(table, row, remarks)) {
            let wrapped = wrap(&note, room.saturating_sub(indent.len()), 2);
            lines.extend(wrapped.iter().map(|line| format!("{indent}{line}")));
        }
    }
    lines
}

/// Renders the table without a final newline, or returns `None` if it has no rows.
pub(crate) fn text(table: &FaultTable) -> Option<String> {
    (!table.rows.is_empty()).then(|| lines(table).join("\n"))
}

/// Renders a short form of one run for each row in which a job was repeated, as the contract allows.
pub(crate) fn allowed_runs(table: &FaultTable, options: &RenderOptions) -> Vec<String> {
    let render = |row: &FaultRow| {
        let example = row.repetition.as_ref()?.example.as_ref()?;
        let title = format!(
            "allowed: a job is handled again after {}",
            row.fault?.with_article()
        );
        let steps = brief::allowed_run(example, options);
        Some(format!(
            "{}\n\n{steps}",
            paint(options.palette.strong, &title)
        ))
    };
    table.rows.iter().filter_map(render).collect()
}

/// Renders the story of each job that [may have been lost](FaultRow::suspected_loss), after an empty line.
pub(crate) fn suspected_losses(table: &FaultTable, options: &RenderOptions) -> String {
    let runs = table.rows.iter().filter_map(FaultRow::suspected_loss);
    runs.flat_map(|run| ["\n".to_owned(), story::text(&run.story, options)])
        .collect()
}

/// The table in the JSON output.
#[derive(Serialize)]
pub(crate) struct TableObject {
    rows: Vec<RowObject>,
    /// The table as the terminal shows it, so that the libraries for tests need not render it.
    text: String,
}

#[derive(Serialize)]
struct RowObject {
    fault: &'static str,
    result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    property: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pause_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<FailureOutcome>,
    orders: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    wakeups: Option<u32>,
    episodes: u64,
    points: u64,
    points_hit: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    notes: BTreeMap<RowNote, String>,
}

impl TableObject {
    /// Returns `None` if the table has no rows.
    pub(crate) fn new(table: &FaultTable) -> Option<TableObject> {
        text(table).map(|text| TableObject {
            rows: table.rows.iter().map(RowObject::new).collect(),
            text,
        })
    }
}

impl RowObject {
    fn new(row: &FaultRow) -> RowObject {
        let (orders, wakeups) = match row.orders {
            Orders::Unsearched => ("none", None),
            Orders::Partial => ("some", None),
            Orders::UpToWakeups(count) => ("up-to-wakeups", Some(count)),
            Orders::UntilStopped => ("until-stopped", None),
            Orders::All => ("all", None),
        };
        RowObject {
            fault: name(row),
            result: match (&row.violated, &row.repetition) {
                (Some(_), _) => "violated",
                (None, _) if row.is_unknown() => "unknown",
                (None, _) if !row.is_checked() => "not-checked",
                (None, Some(_)) => "repeated",
                (None, None) => "no-violation",
            },
            property: row.violated.as_ref().map(ToString::to_string),
            pause_ms: row.repetition.as_ref().and_then(|found| found.pause_ms),
            failure: row.failure,
            orders,
            wakeups,
            episodes: row.episodes,
            points: row.points,
            points_hit: row.points_hit,
            notes: row.notes.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::Property;
    use rowlock_model::fault::Repetition;
    use serde_json::json;

    use super::*;

    fn queue() -> FaultTable {
        let mut table = FaultTable {
            has_contract: true,
            ..FaultTable::default()
        };
        table.row(None).orders = Orders::UpToWakeups(2);
        table.row(None).episodes = 1;
        let delays = table.row(Some(FaultKind::Delay));
        delays.episodes = 5;
        delays.points = 3;
        delays.points_hit = 2;
        delays.add_repetition(Repetition {
            pause_ms: Some(30_000),
            example: None,
        });
        table.row(Some(FaultKind::Crash)).violated = Some(Property::from_name(NO_JOB_IS_LOST));
        table.row(Some(FaultKind::Drop));
        table
    }

    #[test]
    fn the_name_of_an_unchecked_fault_widens_the_first_column() {
        let mut table = queue();
        table.row(Some(FaultKind::Shutdown));
        let lines = lines(&table);
        assert_eq!(lines[5].find("not checked"), lines[0].find("checked"));
    }

    #[test]
    fn each_row_says_how_often_a_job_is_handled_and_what_that_rests_on() {
        let expected = [
            "fault  a job is handled             checked",
            "none   once                         all orders of the first 2 polls; 1 random run",
            "delay  twice after a delay of 30 s  5 random runs, at 2 of 3 places",
            "crash  NEVER",
            "drop                                not checked",
        ];
        assert_eq!(lines(&queue()), expected);
    }

    #[test]
    fn a_note_follows_its_row() {
        let mut table = queue();
        table.rows[1].add_note(RowNote::ClaimedJob, "job 4 waited".to_owned());
        assert_eq!(lines(&table)[3], "       note: job 4 waited");
        let notes = &json!(TableObject::new(&table))["rows"][1]["notes"];
        assert_eq!(*notes, json!({"claimed-job": "job 4 waited"}));
    }

    #[test]
    fn a_caveat_is_printed_once_under_the_first_row_that_it_weakens() {
        let on = |fault, text: &str| Remark {
            text: text.to_owned(),
            placement: Placement::Row(fault),
        };
        let remarks = [
            on(Some(FaultKind::Drop), "a worker was restarted"),
            on(None, "old jobs were not tried"),
            on(Some(FaultKind::Delay), "a worker was restarted"),
            on(Some(FaultKind::Kill), "this row is missing"),
        ];
        let lines = lines_with_caveats(&queue(), &remarks, 45);
        assert_eq!(lines[2], "       note: old jobs were not tried");
        assert_eq!(lines[4], "       note on delay and drop: a worker was");
        assert_eq!(lines[5], "         restarted");
        assert_eq!(lines.len(), 8);
        assert!(!has_row_for(&queue(), &remarks[3]));
    }

    #[test]
    fn a_search_that_cannot_see_a_repetition_does_not_rule_it_out() {
        let mut row = queue().rows.remove(3);
        row.orders = Orders::UpToWakeups(2);
        assert_eq!(result(&queue(), &row), "at least once");
    }

    #[test]
    fn without_the_contract_no_row_claims_anything_about_jobs() {
        let rows = queue().rows;
        assert_eq!(result(&FaultTable::default(), &rows[0]), "no violation");
        assert_eq!(
            result(&FaultTable::default(), &rows[2]),
            "violated: no job is lost"
        );
    }

    #[test]
    fn a_violation_overrides_a_tolerated_repetition() {
        let mut row = queue().rows.remove(1);
        row.violated = Some(Property::from_name(ONLY_A_FAULT_REPEATS));
        assert_eq!(result(&queue(), &row), "TWICE");
        assert_eq!(RowObject::new(&row).result, "violated");
    }

    #[test]
    fn json_has_typed_rows_unless_the_table_is_empty() {
        assert!(TableObject::new(&FaultTable::default()).is_none());
        let rows = &json!(TableObject::new(&queue()))["rows"];
        let delays = json!({
            "fault": "delay", "result": "repeated", "pause_ms": 30_000, "orders": "none",
            "episodes": 5, "points": 3, "points_hit": 2,
        });
        assert_eq!(rows[0]["wakeups"], 2);
        assert_eq!(rows[1], delays);
        assert_eq!(rows[2]["property"], NO_JOB_IS_LOST);
        assert_eq!(rows[3]["result"], "not-checked");
    }
}
