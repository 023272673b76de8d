//! The table with the result of each kind of fault, and the pages of the runs that its cells open.

use maud::{Markup, html};
use rowlock_model::fault::{FaultRow, RowRun};
use rowlock_model::story::Fate;

use super::{Case, RunKind, lanes, overview, text};
use crate::faults;

/// The page that the result of a row links to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target<'a> {
    /// The page of the counterexample of the case, which has the steps and the fixes as well.
    Counterexample,
    /// A page that has only this run.
    Own(&'a RowRun),
}

/// The table of one case.
pub(super) struct Table<'a> {
    case: &'a Case,
    /// The position of the case in the report, counted from 1.
    number: usize,
    /// The position in the report of the first run of the case, counted from 1.
    first_run: usize,
}

impl<'a> Table<'a> {
    pub(super) fn new(case: &'a Case, number: usize, first_run: usize) -> Table<'a> {
        Table {
            case,
            number,
            first_run,
        }
    }

    /// Returns the row to which the counterexample of the case belongs, if that is certain.
    fn row_of_counterexample(&self) -> Option<&'a FaultRow> {
        let run = self.case.runs.first()?;
        let finding = run.violation.as_ref();
        let finding = finding.filter(|_| run.kind == RunKind::Counterexample)?;
        let rows = self.case.faults.rows.iter().filter(|row| {
            let property = row.violated.as_ref();
            property.is_some_and(|property| property.to_string() == finding.property)
        });
        let is_same = |row_run: &RowRun| {
            let mut stories = run.story.iter();
            row_run.detail == finding.detail && stories.all(|story| *story == row_run.story)
        };
        let only = |rows: Vec<&'a FaultRow>| rows.first().copied().filter(|_| rows.len() == 1);
        let same = rows
            .clone()
            .filter(|row| row.run.as_deref().is_some_and(is_same));
        // A row that an exhaustive search has violated has no run of its own.
        only(same.collect()).or_else(|| only(rows.filter(|row| row.run.is_none()).collect()))
    }

    fn target(&self, row: &'a FaultRow) -> Option<Target<'a>> {
        if self
            .row_of_counterexample()
            .is_some_and(|shown| shown.fault == row.fault)
        {
            return Some(Target::Counterexample);
        }
        let run = row.run.as_deref()?;
        // Another stage of the check may have changed the result since the run was chosen.
        let is_repeated = run.story.fate == Fate::Repeated;
        let fits = row.violated.is_some()
            || row.suspected_loss().is_some()
            || (!row.is_unknown() && is_repeated == row.repetition.is_some());
        fits.then_some(Target::Own(run))
    }

    /// Returns the name of the page of a row in the URL, such as `1-crash`.
    fn page_name(&self, row: &FaultRow) -> String {
        format!("{}-{}", self.number, faults::name(row))
    }

    /// Renders the table, or nothing if it has no rows.
    pub(super) fn render(&self) -> Markup {
        let table = &self.case.faults;
        let cells = faults::cells(table);
        html! {
            @if let Some((headings, cells)) = cells.split_first() {
                table.faults {
                    thead { tr { @for heading in headings { th scope="col" { (heading) } } } }
                    @for (row, [fault, result, checked]) in table.rows.iter().zip(cells) {
                        tbody {
                            tr {
                                th scope="row" { (fault) }
                                td class=(tone(row)) { (self.result(row, result)) }
                                td.muted { (checked) }
                            }
                            @for note in row.notes.values() {
                                tr.remark { td {} td colspan="2" { "Note: " (text::prose(note)) } }
                            }
                        }
                    }
                }
            }
        }
    }

    fn result(&self, row: &'a FaultRow, result: &str) -> Markup {
        html! {
            @match self.target(row) {
                None => b { (result) },
                Some(Target::Counterexample) => {
                    a href={ "#run=" (self.first_run) } { b { (result) } " " small { "show the run" } }
                },
                Some(Target::Own(_)) => {
                    a href={ "#row=" (self.page_name(row)) } {
                        b { (result) } " "
                        small { @if is_example(row) { "show an example" } @else { "show the run" } }
                    }
                },
            }
        }
    }

    /// Renders the table as a part of the page of a run.
    pub(super) fn card(&self) -> Markup {
        html! {
            @if !self.case.faults.rows.is_empty() {
                section.card.output { h2 { "Results by kind of fault" } (self.render()) }
            }
        }
    }

    /// Renders the page of each run that belongs to a row.
    pub(super) fn pages(&self) -> Markup {
        html! {
            @for row in &self.case.faults.rows {
                @if let Some(Target::Own(run)) = self.target(row) { (self.page(row, run)) }
            }
        }
    }

    fn page(&self, row: &FaultRow, run: &RowRun) -> Markup {
        let case = self.case;
        let condition = row.fault.map_or("without a fault".to_owned(), |kind| {
            format!("with {}", kind.with_article())
        });
        let job = run
            .story
            .job
            .map_or("a job".to_owned(), |job| format!("job {job}"));
        let (label, title) = match &row.violated {
            Some(property) => (
                "Counterexample",
                format!("Violated {condition}: {property}"),
            ),
            None if row.is_unknown() => (
                "Undecided",
                format!("A run {condition}, in which {job} may have been lost"),
            ),
            None if is_example(row) => ("Example", format!("A run of {job} {condition}")),
            None => (
                "Allowed",
                format!("A run {condition}, in which {job} is handled again"),
            ),
        };
        html! {
            section data-row=(self.page_name(row)) {
                header {
                    div.headline {
                        span class={ "badge " (tone(row)) } { (label) }
                        h1 tabindex="-1" { (title) }
                    }
                    p.lead {
                        (case.file)
                        @if let Some(variant) = &case.variant { " (" (variant) ")" }
                        " · " (overview::target(case))
                    }
                    @if row.violated.is_some() || row.is_unknown() {
                        pre.failed { (run.detail) }
                    } @else if is_example(row) {
                        p {
                            "This run is only an example. The result in the table rests on all the runs "
                            (condition) " that Rowlock has tried."
                        }
                    } @else {
                        p {
                            "A fault may repeat a job, so this run has passed."
                            @if row.repetition.as_ref().is_some_and(|it| it.pause_ms.is_some()) {
                                " The table states the shortest delay that has repeated a job, "
                                "and the delay in this run may be longer."
                            }
                        }
                    }
                }
                (lanes::render(&run.story))
                (self.card())
            }
        }
    }
}

/// Returns whether the result of a row is a statement about all of its runs, which no single run can show.
fn is_example(row: &FaultRow) -> bool {
    row.violated.is_none() && row.repetition.is_none() && !row.is_unknown()
}

/// Returns the class that selects the color of a result.
fn tone(row: &FaultRow) -> &'static str {
    match row.violated {
        Some(_) => "bad",
        None if row.is_unknown() || row.repetition.is_some() => "warn",
        None => "good",
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::Property;
    use rowlock_model::fault::FaultKind::{Crash, Delay, Drop, Kill};
    use rowlock_model::fault::{FaultKind, FaultTable, NO_JOB_IS_LOST, Repetition};
    use rowlock_model::story::JobStory;

    use super::*;
    use crate::html::{Finding, Run};

    fn run(job: u32, fate: Fate) -> RowRun {
        let story = JobStory {
            job: Some(job),
            fate,
            ..JobStory::default()
        };
        RowRun {
            story,
            ..RowRun::default()
        }
    }

    /// Returns a case in which a crash and a dropped connection lose a job. The second is its counterexample.
    fn case() -> Case {
        let mut faults = FaultTable {
            has_contract: true,
            ..FaultTable::default()
        };
        for (fault, job, fate) in [
            (None, 1, Fate::Other),
            (Some(Delay), 2, Fate::Repeated),
            (Some(Crash), 3, Fate::Lost),
            (Some(Drop), 4, Fate::Lost),
            (Some(Kill), 5, Fate::Other),
        ] {
            let row = faults.row(fault);
            row.episodes = 1;
            row.run = Some(Box::new(run(job, fate)));
            row.violated = (fate == Fate::Lost).then(|| Property::from_name(NO_JOB_IS_LOST));
        }
        for kind in [Delay, Kill] {
            faults.row(Some(kind)).add_repetition(Repetition::default());
        }
        let counterexample = Run {
            violation: Some(Finding {
                property: NO_JOB_IS_LOST.to_owned(),
                ..Finding::default()
            }),
            story: Some(run(4, Fate::Lost).story),
            ..Run::default()
        };
        Case {
            faults,
            runs: vec![counterexample],
            ..Case::default()
        }
    }

    fn opens_counterexample(case: &Case) -> Option<FaultKind> {
        Table::new(case, 1, 1).row_of_counterexample()?.fault
    }

    #[test]
    fn each_cell_opens_a_run_with_its_result() {
        let case = case();
        let table = Table::new(&case, 2, 7);
        let markup = table.render().into_string();
        for cell in [
            r##""#row=2-none"><b>once</b> <small>show an example"##,
            r##""#row=2-delay"><b>twice</b> <small>show the run"##,
            r##""#row=2-crash"><b>NEVER</b>"##,
            r##""#run=7"><b>NEVER</b>"##,
            // The run of the last row repeats no job, so it does not show `twice`.
            r#"<td class="warn"><b>twice</b></td>"#,
        ] {
            assert!(markup.contains(cell), "{cell} is not in {markup}");
        }
        let pages = table.pages().into_string();
        assert_eq!(pages.matches("data-row=").count(), 3);
        assert_eq!(pages.matches("only an example").count(), 1);
        assert!(pages.contains("A run with a delay, in which job 2 is handled again"));
    }

    #[test]
    fn a_row_without_a_run_opens_the_counterexample_only_if_no_other_row_can_own_it() {
        let mut case = case();
        case.faults.row(Some(Crash)).run = None;
        assert_eq!(opens_counterexample(&case), Some(Drop));
        case.faults.row(Some(Drop)).run = None;
        assert_eq!(opens_counterexample(&case), None);
        case.faults.row(Some(Drop)).violated = None;
        assert_eq!(opens_counterexample(&case), Some(Crash));
    }
}
