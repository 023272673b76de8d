//! Finds the columns in which the allowance for generated values can hide a lost update.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rowlock_model::Value;

use crate::form::Canonicalizer;
use crate::lines::{Atom, Cell, Line, Place, looks_generated};
use crate::volatility::{Sample, Treatment, Volatility};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Column {
    pub(crate) table: Arc<str>,
    pub(crate) name: Arc<str>,
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.table, self.name)
    }
}

/// A run that has the outcome of a serial one, but in which a process has overwritten a random or
/// encrypted value that it had not read, after reading an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Overwrite {
    /// The column ends as if a process had not run.
    Lost {
        /// The name of the table.
        table: Arc<str>,
        /// A description of the race.
        detail: String,
    },
    /// It is not known whether the new value depends on the one that was read. Holds a sentence that
    /// says so.
    Undecided(String),
}

/// A column whose new values may be computed from the old ones, although they count as equal.
#[derive(Clone, Debug)]
pub(crate) struct Watched {
    pub(crate) column: Column,
    /// Its opaque values after the complete serial runs, and after the others.
    complete: Vec<Value>,
    partial: Vec<Value>,
}

/// Returns the new cells of a column that have a generated part in which data can be hidden.
fn opaque_cells<'a>(lines: &'a [Line], column: &Column, volatility: &Volatility) -> Vec<&'a Cell> {
    let is_opaque = |placed: &(Place, Atom)| {
        matches!(placed.1, Atom::Word(_) | Atom::Number(..))
            && !placed.1.is_flag()
            && matches!(
                volatility.treatment(placed),
                Treatment::Erased | Treatment::Renamed(_)
            )
    };
    let rows = lines
        .iter()
        .filter(|line| line.sign > 0 && line.table == column.table);
    let cells = rows.flat_map(|line| &line.cells);
    cells
        .filter(|cell| cell.column == column.name && cell.atoms.iter().any(is_opaque))
        .collect()
}

impl Watched {
    /// Returns `None` if the writes are blind: with its seed, a process stores the same value whether
    /// it comes first or last.
    pub(crate) fn new(
        column: Column,
        samples: &[Sample],
        volatility: &Volatility,
    ) -> Option<Watched> {
        let [complete, partial] = [true, false].map(|is_complete| {
            let runs = samples.iter().filter(|run| run.is_complete == is_complete);
            let cells = runs.flat_map(|run| opaque_cells(&run.lines, &column, volatility));
            Vec::from_iter(cells.map(|cell| cell.value.clone()))
        });
        let is_blind = partial.iter().all(|value| complete.contains(value));
        (!is_blind).then_some(Watched {
            column,
            complete,
            partial,
        })
    }

    /// Returns what a stale write to the column means in a run with these changes, or `None` if a
    /// serial run leaves the very same values. `shares_seed` says whether a process has several
    /// requests, whose random values then depend on their order.
    pub(crate) fn judge(
        &self,
        lines: &[Line],
        volatility: &Volatility,
        shares_seed: bool,
    ) -> Option<Overwrite> {
        let mut cells = opaque_cells(lines, &self.column, volatility);
        let is_partial = |cell: &Cell| self.partial.contains(&cell.value);
        cells.retain(|cell| {
            !(self.complete.contains(&cell.value) || shares_seed && is_partial(cell))
        });
        // Short values can be equal by chance.
        let is_token =
            |(_, atom): &(Place, Atom)| matches!(atom, Atom::Word(w) if looks_generated(w));
        if cells
            .iter()
            .any(|cell| is_partial(cell) && cell.atoms.iter().any(is_token))
        {
            return Some(Overwrite::Lost {
                table: Arc::clone(&self.column.table),
                detail: format!(
                    "unlike when they run one after another, an update of {} is lost",
                    self.column
                ),
            });
        }
        (!cells.is_empty()).then(|| Overwrite::Undecided(undecided(std::slice::from_ref(self))))
    }
}

/// Explains that a stale write to one of some columns cannot be judged.
pub(crate) fn undecided(watched: &[Watched]) -> String {
    let names = Vec::from_iter(watched.iter().map(|each| format!("`{}`", each.column)));
    format!(
        "a process can read {} and overwrite it after another has changed it, but its values are \
         random or encrypted, so `no race` cannot tell whether an update is lost; lock the row when \
         reading it, or ignore the column if the new value does not depend on the old one",
        names.join(" or ")
    )
}

/// Returns the cells of the rows that a run has added or updated, each with its row.
fn new_cells(sample: &Sample) -> impl Iterator<Item = (&Line, &Cell)> {
    let rows = sample
        .lines
        .iter()
        .filter(|line| line.sign > 0 && !line.table.is_empty());
    rows.flat_map(|line| line.cells.iter().map(move |cell| (line, cell)))
}

/// Returns the columns in which the last process of some serial order replaces the
/// value of an earlier one by a value that counts as equal.
pub(crate) fn columns(samples: &[Sample], forms: &Canonicalizer<'_>) -> BTreeSet<Column> {
    let orders: BTreeSet<&[Arc<str>]> = samples.iter().map(|sample| &sample.order[..]).collect();
    let mut columns = BTreeSet::new();
    for order in orders.into_iter().filter(|order| order.len() > 1) {
        let runs_of = |length: usize| samples.iter().filter(move |s| s.order == order[..length]);
        let later = || {
            runs_of(order.len())
                .flat_map(new_cells)
                .map(|(_, cell)| cell)
        };
        let kept: BTreeSet<&Atom> = later().flat_map(|c| &c.atoms).map(|(_, a)| a).collect();
        let erased: BTreeSet<u64> = later().map(|cell| forms.erased_cell(cell)).collect();
        // Times have their own rules, and a key that is still stored elsewhere is tracked by renaming.
        let is_lost = |placed: &(Place, Atom)| {
            (!matches!(placed.1, Atom::Time(_)) || forms.volatility.is_drawn(placed))
                && !matches!(forms.volatility.treatment(placed), Treatment::Exact)
                && !kept.contains(&placed.1)
        };
        let replaced = |earlier: &Sample| -> BTreeSet<Column> {
            new_cells(earlier)
                .filter(|(_, cell)| cell.atoms.iter().any(is_lost))
                .filter(|(_, cell)| erased.contains(&forms.erased_cell(cell)))
                .map(|(line, cell)| Column {
                    table: Arc::clone(&line.table),
                    name: Arc::clone(&cell.column),
                })
                .collect()
        };
        // Not every run of the shorter order need have been continued.
        let each = runs_of(order.len() - 1).map(replaced);
        columns.extend(each.reduce(|a, b| &a & &b).unwrap_or_default());
    }
    columns
}
