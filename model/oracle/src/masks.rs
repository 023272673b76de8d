//! The parts of an outcome that are not compared, because they differ between runs of the same serial
//! order in more than generated values.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::finding::Subject;

use crate::form::{Canonicalizer, count};
use crate::lines::{Cell, Line, Place, Source};
use crate::outcome::Sample;
use crate::overwrites::Column;

#[derive(Clone, Debug, Default)]
pub(crate) struct Masks {
    /// Each has the [table](Line::table) of an answer or an output, and one of its parts.
    answers: BTreeSet<(Arc<str>, Subject)>,
    /// The texts and lists in rows and effects whose length varies, so that a position in them means
    /// nothing. Each has the subject of its cell, since the effects of one kind share their places.
    texts: BTreeSet<(Place, Subject)>,
}

/// Returns the place of the whole text that has a word at `place`.
fn whole_text(place: &Place) -> Place {
    let path = place.path.split('#').next().unwrap_or_default();
    Place {
        table: Arc::clone(&place.table),
        column: Arc::clone(&place.column),
        path: path.to_owned(),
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
            let each = line.contents().iter();
            each.map(move |cell| ((key(cell), &cell.subject), sign))
        });
        for ((table, _), subject) in count(cells).into_keys() {
            self.answers.insert((Arc::clone(table), subject.clone()));
        }
    }

    /// Masks the texts in rows and effects that have different numbers of words in two runs of the same
    /// order with the same keys.
    pub(crate) fn learn_lengths(&mut self, base: &[Line], repeated: &[Line]) {
        let ours = base.iter().map(|line| (line, line.sign));
        let signed = ours.chain(repeated.iter().map(|line| (line, -line.sign)));
        let data = signed.filter(|(line, _)| line.actor().is_none());
        let cells = data.flat_map(|(line, sign)| line.cells.iter().map(move |cell| (cell, sign)));
        // The actors have taken other branches, which says nothing about the texts of each branch.
        if !count(cells.clone().map(|(cell, sign)| (&cell.subject, sign))).is_empty() {
            return;
        }
        let places = cells.flat_map(|(cell, sign)| {
            let each = cell.atoms.iter();
            each.map(move |(place, _)| ((place, &cell.subject), sign))
        });
        for (place, subject) in count(places).into_keys() {
            self.texts.insert((whole_text(place), subject.clone()));
        }
    }

    /// Removes the masked parts from the lines of a run.
    pub(crate) fn apply(&self, lines: &mut Vec<Line>) {
        if !self.texts.is_empty() {
            for cell in lines.iter_mut().flat_map(|line| &mut line.cells) {
                let text = |place: &Place| (whole_text(place), cell.subject.clone());
                cell.atoms
                    .retain(|(place, _)| !self.texts.contains(&text(place)));
            }
        }
        if self.answers.is_empty() {
            return;
        }
        lines.retain_mut(|line| {
            let is_masked = |cell: &Cell| {
                self.answers
                    .contains(&(Arc::clone(&line.table), cell.subject.clone()))
            };
            line.cells.retain(|cell| !is_masked(cell));
            line.actor().is_none() || !line.cells.is_empty()
        });
    }

    /// Returns the masked columns of the tables whose rows a serial run changes. A lost update there
    /// leaves no trace in the outcome.
    pub(crate) fn updated_columns(&self, samples: &[Sample]) -> Vec<Column> {
        let is_updated = |place: &&Place| {
            samples
                .iter()
                .any(|sample| sample.has_updated(&place.table))
        };
        let column = |place: &Place| Column {
            table: Arc::clone(&place.table),
            name: Arc::clone(&place.column),
        };
        let places = self.texts.iter().map(|(place, _)| place);
        places.filter(is_updated).map(column).collect()
    }

    pub(crate) fn subjects(&self) -> BTreeSet<Subject> {
        let of_answers = self.answers.iter().map(|(_, subject)| subject);
        let of_texts = self.texts.iter().map(|(_, subject)| subject);
        of_answers.chain(of_texts).cloned().collect()
    }
}
