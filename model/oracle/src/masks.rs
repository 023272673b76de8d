//! The parts of an outcome that are excluded from comparison (*masked*), because they differ
//! between runs of the same serial order in ways that no generated key or token explains. Examples
//! are a "tip of the day" in a response, and a random text of varying length in a column.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::finding::Subject;

use crate::form::{Canonicalizer, count};
use crate::lines::{Cell, Line, Place, Source};
use crate::outcome::Sample;
use crate::overwrites::Column;

#[derive(Clone, Debug, Default)]
pub(crate) struct Masks {
    /// The parts of responses and outputs that are not compared. Each entry consists of the label
    /// that says whose answer it is (see [`Line::table`]), and the part, such as one field of a
    /// JSON body.
    answers: BTreeSet<(Arc<str>, Subject)>,
    /// The texts and lists in rows and effects that are not compared, because their length varies
    /// between runs, so that they cannot be compared word by word. The [`Subject`] is needed as
    /// well because all effects that start with the same word have the same [`Place`], such as
    /// `POST /charges` and `POST /mail`.
    texts: BTreeSet<(Place, Subject)>,
}

/// Returns the location of a whole text, given the location of one of its words. It removes the
/// word's position, such as `#3`, from the path.
fn whole_text(place: &Place) -> Place {
    let path = place.path.split('#').next().unwrap_or_default();
    Place {
        table: Arc::clone(&place.table),
        column: Arc::clone(&place.column),
        path: path.to_owned(),
    }
}

impl Masks {
    /// Excludes from comparison the parts of responses and outputs in which `base` and `repeated`,
    /// two runs of the same serial order, differ by more than generated values.
    pub(crate) fn learn(&mut self, forms: &Canonicalizer<'_>, base: &[Line], repeated: &[Line]) {
        let ours = base.iter().map(|line| (line, 1));
        let signed = ours.chain(repeated.iter().map(|line| (line, -1)));
        let answers = signed
            .clone()
            .filter(|(line, _)| matches!(line.source, Source::Answer(_)));
        let statuses = answers.map(|(line, sign)| (forms.erased_cell(&line.cells[0]), sign));
        // If the statuses differ, the two runs took different branches. Their bodies then differ
        // for that reason, and not because they contain varying text.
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

    /// Excludes from comparison the texts in rows and effects that have different numbers of words
    /// in `base` and `repeated`, which are two runs of the same serial order with the same keys.
    pub(crate) fn learn_lengths(&mut self, base: &[Line], repeated: &[Line]) {
        let ours = base.iter().map(|line| (line, line.sign));
        let signed = ours.chain(repeated.iter().map(|line| (line, -line.sign)));
        let data = signed.filter(|(line, _)| line.actor().is_none());
        let cells = data.flat_map(|(line, sign)| line.cells.iter().map(move |cell| (cell, sign)));
        // If the numbers of rows or effects differ, the two runs took different branches. Their
        // word counts then differ for that reason, and not because a text varies.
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

    /// Removes the parts that are excluded from comparison from the rows, effects and answers of a
    /// run.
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

    /// Returns the columns that are excluded from comparison, and whose table has rows that a
    /// serial run updates or deletes. A lost update in such a column would not show in the outcome,
    /// so the judge must check the order of its reads and writes instead.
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
