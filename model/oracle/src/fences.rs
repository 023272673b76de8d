//! Recognizes a fencing token that is a counter (Kleppmann, "Designing Data-Intensive Applications",
//! chapter 8).
//!
//! Each takeover of an expired lease increments it, so after a jump of the clock it depends on the clock
//! as much as the deadline does. A random token in its place would be erased as well.

use crate::lines::{Atom, Cell, Source};
use crate::outcome::{Outcome, Sample};

fn number(cell: &Cell) -> Option<f64> {
    match &cell.atoms[..] {
        [(_, atom @ Atom::Number(..))] => atom.number(),
        _ => None,
    }
}

fn has_failed_guard(outcome: &Outcome, table: &str, cell: &Cell) -> bool {
    let mut summaries = outcome.processes.iter().map(|process| &process.summary);
    summaries.any(|summary| summary.has_failed_guard(table, &cell.column))
}

/// Returns the highest value to which a serial run has raised the column of `cell`, if any has.
fn highest<'a>(serial: &'a [Sample], cell: &Cell) -> Option<&'a Cell> {
    let values = |sample: &'a Sample, sign: i32| {
        let rows = sample.lines_from(Source::Row);
        let cells = rows.filter(move |l| l.sign == sign).flat_map(|l| &l.cells);
        let own = cells.filter(|other| other.subject == cell.subject);
        own.filter_map(|other| Some((number(other)?, other)))
            .max_by(|a, b| a.0.total_cmp(&b.0))
    };
    let raised = serial.iter().filter_map(|sample| {
        let (old, _) = values(sample, -1)?;
        values(sample, 1).filter(|(new, _)| *new > old)
    });
    Some(raised.max_by(|a, b| a.0.total_cmp(&b.0))?.1)
}

/// Lowers each counter that has fenced off a write of `run` to its value in the `serial` runs. A guard
/// that also fails in those is no fence, but the way in which a process finds that no work is left.
pub(crate) fn discount_takeovers(run: &mut Outcome, serial: &[Sample]) {
    let mut lines = std::mem::take(&mut run.lines);
    let added = lines
        .iter_mut()
        .filter(|l| l.source == Source::Row && l.sign > 0);
    for line in added {
        for cell in &mut line.cells {
            let is_fence = has_failed_guard(run, &line.table, cell)
                && !serial
                    .iter()
                    .any(|s| has_failed_guard(s, &line.table, cell));
            if is_fence
                && let Some(usual) = highest(serial, cell)
                && number(cell) > number(usual)
            {
                cell.clone_from(usual);
            }
        }
    }
    run.lines = lines;
}
