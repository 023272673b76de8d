//! Finds the columns in which the allowance for generated values can hide a lost update.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::form::Canonicalizer;
use crate::lines::{Atom, Cell, Line, Place};
use crate::volatility::{Sample, Treatment};

/// Returns the cells of the rows that a run has added or updated, each with its row.
fn new_cells(sample: &Sample) -> impl Iterator<Item = (&Line, &Cell)> {
    let rows = (sample.lines.iter()).filter(|line| line.sign > 0 && !line.table.is_empty());
    rows.flat_map(|line| line.cells.iter().map(move |cell| (line, cell)))
}

/// Returns the columns, as `table.column`, in which the last process of some serial order replaces the
/// value of an earlier one by a value that counts as equal.
pub(crate) fn columns(samples: &[Sample], forms: &Canonicalizer<'_>) -> BTreeSet<String> {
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
        let replaced = |earlier: &Sample| -> BTreeSet<String> {
            new_cells(earlier)
                .filter(|(_, cell)| cell.atoms.iter().any(is_lost))
                .filter(|(_, cell)| erased.contains(&forms.erased_cell(cell)))
                .map(|(line, cell)| format!("{}.{}", line.table, cell.column))
                .collect()
        };
        // Not every run of the shorter order need have been continued.
        let each = runs_of(order.len() - 1).map(replaced);
        columns.extend(each.reduce(|a, b| &a & &b).unwrap_or_default());
    }
    columns
}
