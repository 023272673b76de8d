//! Finds the columns in which a lost update would go unnoticed, because the judge accepts any
//! generated value there.
//!
//! For example, each request replaces an API key with a new random one. The final key looks right
//! even if one request has overwritten a key that it never saw. For such columns, the judge checks
//! the order of the reads and writes instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::finding::Subject;

use crate::form::Canonicalizer;
use crate::lines::{Atom, Cell, Line, Place, Source};
use crate::outcome::{Sample, with_prefixes};

/// The tolerance for the coarseness of a program's clock, in microseconds. Two of its readings can
/// be this much further apart than the time that has really elapsed.
const CLOCK_ERROR_MICROS: i64 = 20_000;

const SECOND_MICROS: i64 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Column {
    pub(crate) table: Arc<str>,
    pub(crate) name: Arc<str>,
}

impl Column {
    fn of(line: &Line, cell: &Cell) -> Column {
        Column {
            table: Arc::clone(&line.table),
            name: Arc::clone(&cell.column),
        }
    }

    pub(crate) fn subject(&self) -> Subject {
        Subject::Column(Arc::clone(&self.table), Arc::clone(&self.name))
    }
}

/// Returns the cells of the rows that a run has added or updated, each with its row.
fn new_cells(sample: &Sample) -> impl Iterator<Item = (&Line, &Cell)> {
    let rows = sample
        .lines
        .iter()
        .filter(|line| line.sign > 0 && line.source == Source::Row);
    rows.flat_map(|line| line.cells.iter().map(move |cell| (line, cell)))
}

/// Returns the columns in which the final value cannot reveal a lost update, judging by the serial
/// runs in `samples`. There are three kinds:
///
/// - One process replaces the token or random value that an earlier process has stored, as when an
///   API key is rotated.
/// - Each process moves a timestamp further ahead, as when a deadline is extended.
/// - A process stores a random value and [also returns it to its client](handed_out_values).
pub(crate) fn columns(samples: &[Sample], forms: &Canonicalizer<'_>) -> BTreeSet<Column> {
    let mut columns = BTreeSet::new();
    for (sample, prefixes) in with_prefixes(samples) {
        if let [.., before, previous] = prefixes[..] {
            let elapsed = sample.duration_micros - before.duration_micros;
            columns.extend(replaced_tokens(previous, sample, forms));
            columns.extend(pushed_times(previous, sample, elapsed));
        }
        columns.extend(handed_out_values(sample, forms));
    }
    columns
}

/// Returns the updated columns whose new value also appears in a response, where it is ignored as
/// random.
///
/// An example is a six-digit login code. It is too short to be unique, so the judge does not check
/// that the response and the row have the same one. The outcome then cannot show that a client has
/// received a code which another request has since overwritten.
fn handed_out_values(sample: &Sample, forms: &Canonicalizer<'_>) -> Vec<Column> {
    let lines = sample.lines.iter();
    let answers = lines.filter(|line| matches!(line.source, Source::Answer(_)));
    let erased = answers
        .flat_map(Line::atoms)
        .filter(|placed| forms.is_erased(placed));
    let values = erased.map(|(_, atom)| atom);
    let values = BTreeSet::from_iter(values.filter(|atom| **atom != Atom::Null && !atom.is_flag()));
    let removed = sample.lines.iter().filter(|line| line.sign < 0);
    let old = BTreeSet::from_iter(removed.flat_map(Line::atoms));
    let is_handed_out =
        |placed: &(Place, Atom)| values.contains(&placed.1) && !old.contains(placed);
    new_cells(sample)
        .filter(|(line, cell)| {
            cell.atoms.iter().any(is_handed_out) && sample.has_updated(&line.table)
        })
        .map(|(line, cell)| Column::of(line, cell))
        .collect()
}

/// Returns the latest time that a run has stored in each column.
fn latest_times(sample: &Sample) -> BTreeMap<Column, i64> {
    let mut latest = BTreeMap::new();
    for (line, cell) in new_cells(sample) {
        if let [(_, Atom::Time(micros))] = &cell.atoms[..]
            && sample.has_updated(&line.table)
        {
            let known = latest.entry(Column::of(line, cell)).or_insert(*micros);
            *known = (*known).max(*micros);
        }
    }
    latest
}

/// Returns the columns whose timestamp the last process of the serial run `later` has moved ahead
/// by more than the passing of time explains, as when it extends a deadline. `earlier` is the same
/// run before that process. `elapsed` is the time that the last two processes took together, in
/// microseconds.
fn pushed_times(earlier: &Sample, later: &Sample, elapsed: i64) -> Vec<Column> {
    let old = latest_times(earlier);
    let mut new = latest_times(later);
    new.retain(|column, time| {
        let rounding = i64::from(*time % SECOND_MICROS == 0) * SECOND_MICROS;
        let margin = elapsed + rounding + CLOCK_ERROR_MICROS;
        old.get(column)
            .is_some_and(|old| time.saturating_sub(*old) > margin)
    });
    new.into_keys().collect()
}

/// Returns the columns in which the last process of the serial run `later` has replaced one
/// generated value with another, such as an old API key with a new one. `earlier` is the same run
/// before that process. The judge treats the two values as equal, so it could not tell which of the
/// writes came last.
fn replaced_tokens(earlier: &Sample, later: &Sample, forms: &Canonicalizer<'_>) -> Vec<Column> {
    let cells = || new_cells(later).map(|(_, cell)| cell);
    let kept: BTreeSet<&Atom> = cells().flat_map(|c| &c.atoms).map(|(_, a)| a).collect();
    let erased: BTreeSet<u64> = cells().map(|cell| forms.erased_cell(cell)).collect();
    // If a list of rows is deleted and inserted again as a whole, the rows get new keys. These are
    // not computed from the old keys, so no update can be lost there.
    let is_key_in_list = |placed: &(Place, Atom)| {
        let neighbors = cells()
            .flat_map(|c| &c.atoms)
            .filter(|(p, _)| *p == placed.0);
        placed.1.number().is_some() && forms.is_renamed(placed) && neighbors.count() > 1
    };
    // A replaced token that is still stored in another row or column needs no special treatment,
    // because the ordinary comparison checks where it occurs.
    let is_lost = |placed: &(Place, Atom)| {
        (forms.volatility.is_generated(placed) || forms.is_erased(placed))
            && !placed.1.is_flag()
            && !kept.contains(&placed.1)
            && !is_key_in_list(placed)
    };
    new_cells(earlier)
        .filter(|(_, cell)| cell.atoms.iter().any(is_lost))
        .filter(|(_, cell)| erased.contains(&forms.erased_cell(cell)))
        .map(|(line, cell)| Column::of(line, cell))
        .collect()
}
