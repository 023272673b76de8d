//! Recognizes a counter that serves as a fencing token (Kleppmann, "Designing Data-Intensive
//! Applications", chapter 8), and allows it to be higher after a pause.
//!
//! For example, a worker claims a job, sets its `token` to 1, and is paused until its lease
//! expires. Another worker takes the job over, and sets `token` to 2. The first worker's
//! `UPDATE job SET state = 'done' WHERE token = 1` then matches no row, which is correct. The
//! counter ends at 2, although it is 1 in every serial run. That difference is due only to the jump
//! of the clock, and would be ignored too if the token were random.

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

/// Returns the cell with the highest value to which any of the `serial` runs has increased the
/// column that `cell` belongs to. Returns `None` if none of them increases that column.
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

/// Lowers each fencing token in `run` to the highest value that it reaches in the `serial` runs, so
/// that taking over an expired lease is not reported as a difference.
///
/// A numeric column counts as a fencing token if a write that required a certain value in it has
/// matched no row, as in `UPDATE job SET state = 'done' WHERE token = 1`. It does not count if that
/// also happens in a serial run. The condition is then just how a worker finds that no work is
/// left, as with `WHERE runs = 0`.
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
