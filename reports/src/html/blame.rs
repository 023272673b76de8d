//! Renders two cards of the HTML report. One shows a stale read (the check) beside the write that
//! relied on it (the act). The other compares the final rows of the run with those of a run in
//! which the requests ran one after another.

use maud::{Markup, html};
use rowlock_model::blame::WrongRows;

use super::source;
use super::text::{self, View};
use crate::blame::{BlameView, CACHED_VALUE, StatementView};
use crate::layout::truncate;
use crate::shorten::{one_line, shorten, without_qualifiers};

/// The width to which a statement is shortened. The step player further down shows its full text.
const STATEMENT_WIDTH: usize = 240;
const RESULT_WIDTH: usize = 240;
const ARGUMENTS_SHOWN: usize = 8;

/// Renders a card for each pair of blamed statements, such as a stale read and the write that
/// relied on it.
pub(super) fn render(view: &View<'_>) -> Markup {
    html! { @for blame in &view.run.blame { (pair(view, blame)) } }
}

fn pair(view: &View<'_>, blame: &BlameView) -> Markup {
    html! {
        section.card.blame {
            @if blame.has_check {
                (statement(view, &blame.check))
            } @else {
                p.interference { "The act relies on " (CACHED_VALUE) "." }
            }
            @if let Some(interference) = &blame.interference {
                p.interference {
                    (view.phrase(&interference.words)) " ("
                    (step_link(view, interference.change.step)) ")."
                }
            }
            @if let Some(words) = &blame.onlooker { p.interference { (view.phrase(words)) "." } }
            (statement(view, &blame.act))
        }
    }
}

fn step_link(view: &View<'_>, event: usize) -> Markup {
    html! { a.jump href=(view.link(event + 1)) { "step\u{a0}" (event + 1) } }
}

fn statement(view: &View<'_>, blamed: &StatementView) -> Markup {
    let frame = &blamed.frame;
    html! {
        div.blamed data-role=(blamed.role) {
            header {
                h2 { (blamed.role) }
                span.muted { (view.session(&frame.actor)) ", " (step_link(view, blamed.event)) }
            }
            @if let Some(place) = &blamed.place {
                p.place {
                    b { (place) }
                    @if let Some(function) = &place.function { " in " (truncate(function, 80)) }
                }
                @if let Some(remark) = blamed.place_remark() { p.muted { (remark) } }
                @if !place.excerpt.is_empty() { (source::excerpt(place)) }
            }
            @if let Some(statement) = &frame.statement {
                @let sql = without_qualifiers(&one_line(&statement.sql));
                @if blamed.is_in_routine { p.muted { "The function runs as part of this statement:" } }
                pre.sql { (text::sql(&shorten(&sql, STATEMENT_WIDTH))) }
                @if !statement.args.is_empty() {
                    p.muted {
                        "Arguments:"
                        @for argument in statement.args.iter().take(ARGUMENTS_SHOWN) {
                            " " code { (truncate(&argument.to_string(), 40)) }
                        }
                        @if statement.args.len() > ARGUMENTS_SHOWN { " …" }
                    }
                }
            }
            @if let Some(outcome) = &frame.outcome { p { (text::outcome(outcome, RESULT_WIDTH)) } }
        }
    }
}

/// Renders the card with the rows that differ from those of the closest serial run, if any do.
pub(super) fn wrong_rows(tables: &[WrongRows]) -> Markup {
    html! {
        @if !tables.is_empty() {
            section.card.wrong-rows {
                h2 { "Rows that differ at the end" }
                @for table in tables {
                    h3 { (table.table) }
                    div.sides {
                        (rows(table, "In this run", &table.concurrent, &table.serial))
                        (rows(table, "One after another", &table.serial, &table.concurrent))
                    }
                    @if table.is_cut { p.muted { "Not all rows that the runs wrote are shown." } }
                }
            }
        }
    }
}

/// Returns the indexes of a table's columns in the order in which to display them. The first column
/// stays first, because it is nearly always the key. The columns whose values differ between the
/// two runs come next, so that they are visible without scrolling in a wide table.
fn column_order(table: &WrongRows) -> Vec<usize> {
    let mut order = Vec::from_iter(0..table.columns.len());
    order.sort_by_key(|&at| at > 0 && !table.differing.contains(&table.columns[at]));
    order
}

/// Renders `own`, the rows of one run, as a table. `others` has the rows of the run that it is
/// compared with. In the columns that differ, a value is highlighted unless `others` has the same
/// value in a row with the same first column.
fn rows(table: &WrongRows, title: &str, own: &[Vec<String>], others: &[Vec<String>]) -> Markup {
    let order = column_order(table);
    let is_marked = |row: &[String], at: usize| {
        let is_same =
            |other: &Vec<String>| other.first() == row.first() && other.get(at) == row.get(at);
        table.differing.contains(&table.columns[at]) && !others.iter().any(is_same)
    };
    let count = crate::layout::pluralize(own.len() as u64, "row");
    html! {
        div.side {
            p {
                b { (title) }
                @if own.len() != others.len() && !table.is_cut { " " mark { (count) } }
            }
            div.scroll {
                table.data {
                    thead { tr { @for &at in &order { th scope="col" { (table.columns[at]) } } } }
                    tbody {
                        @for row in own {
                            tr.first {
                                @for &at in &order {
                                    @let value = row.get(at).map_or("", String::as_str);
                                    td { @if is_marked(row, at) { mark { (value) } } @else { (value) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
