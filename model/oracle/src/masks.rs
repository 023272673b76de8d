//! The parts of answers that are not compared, because they differ between runs of the same serial order
//! in more than generated values.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::finding::Subject;

use crate::form::{Canonicalizer, count};
use crate::lines::{Cell, Line, Source};

/// Each mask has the [table](Line::table) of a line, and one of its parts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Masks(BTreeSet<(Arc<str>, Subject)>);

/// Returns the cells of an answer or an output, except for a status.
fn contents(line: &Line) -> &[Cell] {
    match line.source {
        Source::Answer(_) => &line.cells[1..],
        Source::Output(_) => &line.cells,
        Source::Row | Source::Shift | Source::Effect { .. } => &[],
    }
}

impl Masks {
    /// Masks the parts in which two runs of the same order differ.
    pub(crate) fn learn(&mut self, forms: &Canonicalizer<'_>, base: &[Line], repeated: &[Line]) {
        let ours = base.iter().map(|line| (line, 1));
        let signed = ours.chain(repeated.iter().map(|line| (line, -1)));
        let answers = signed
            .clone()
            .filter(|(line, _)| matches!(line.source, Source::Answer(_)));
        let statuses = answers.map(|(line, sign)| (forms.erased_cell(&line.cells[0]), sign));
        // The actors have taken other branches, which says nothing about the pages of each branch.
        if !count(statuses).is_empty() {
            return;
        }
        let cells = signed.flat_map(|(line, sign)| {
            let key = |cell| (&line.table, forms.erased_cell(cell));
            let each = contents(line).iter();
            each.map(move |cell| ((key(cell), &cell.subject), sign))
        });
        for ((table, _), subject) in count(cells).into_keys() {
            self.0.insert((Arc::clone(table), subject.clone()));
        }
    }

    /// Removes the masked parts from the lines of a run.
    pub(crate) fn apply(&self, lines: &mut Vec<Line>) {
        if self.0.is_empty() {
            return;
        }
        lines.retain_mut(|line| {
            let is_masked = |cell: &Cell| {
                self.0
                    .contains(&(Arc::clone(&line.table), cell.subject.clone()))
            };
            line.cells.retain(|cell| !is_masked(cell));
            line.actor().is_none() || !line.cells.is_empty()
        });
    }

    pub(crate) fn subjects(&self) -> BTreeSet<Subject> {
        self.0.iter().map(|(_, subject)| subject.clone()).collect()
    }
}
