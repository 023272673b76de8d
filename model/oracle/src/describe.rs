//! Describes how the outcome of a concurrent run differs from the closest serial one.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::redact;

use crate::form::{Canonicalizer, count};
use crate::lines::{Cell, Line};

const DIFFERENCES_SHOWN: usize = 10;
const VALUE_CHARS_SHOWN: usize = 60;

/// The lines of one table that only the concurrent run has, and those that only the serial one has.
type Difference<'a> = [Vec<&'a Line>; 2];

fn differences<'a>(
    forms: &Canonicalizer<'_>,
    concurrent: &'a [Line],
    serial: &'a [Line],
) -> BTreeMap<&'a str, Difference<'a>> {
    let ours = concurrent.iter().map(|line| (line, line.sign));
    let signed = ours.chain(serial.iter().map(|line| (line, -line.sign)));
    let mut excess = count(signed.clone().map(|(l, sign)| (forms.erased_line(l), sign)));
    let mut tables: BTreeMap<&str, Difference<'_>> = BTreeMap::new();
    for (line, sign) in signed {
        let remaining = excess.entry(forms.erased_line(line)).or_default();
        if remaining.signum() == sign {
            *remaining -= sign;
            tables.entry(&line.table).or_default()[usize::from(sign < 0)].push(line);
        }
    }
    tables
}

fn show(line: &Line, cell: &Cell) -> String {
    // The value may be from a serial run, which no counterexample contains.
    redact::remember(|secrets| secrets.add_column(&line.table, &cell.column, &cell.value));
    let text = cell.value.to_string().replace('\n', " ");
    match text.char_indices().nth(VALUE_CHARS_SHOWN) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// Describes how often an event has happened in a run and in a serial one.
pub(crate) fn event(forms: &Canonicalizer<'_>, line: &Line, runs: [&[Line]; 2]) -> String {
    let is_same = |other: &&Line| forms.erased_line(other) == forms.erased_line(line);
    let [ours, theirs] = runs.map(|lines| match lines.iter().filter(is_same).count() {
        0 => "never".to_owned(),
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        count => format!("{count} times"),
    });
    format!(
        "`{}` happens {ours} instead of {theirs}",
        show(line, &line.cells[0])
    )
}

/// Returns a clause that names a row, if `other` is another version of it.
pub(crate) fn row(line: &Line, other: &Line) -> Option<String> {
    // The first column is nearly always the key.
    match (&line.cells[..], other.cells.first()) {
        ([key, _, ..], Some(theirs)) if key.value == theirs.value => {
            Some(format!(" where {} = {}", key.column, show(line, key)))
        }
        _ => None,
    }
}

/// Describes the columns in which a row differs from the most similar of `others`, with a rank that
/// is lower for numbers, which are usually the point.
fn columns(forms: &Canonicalizer<'_>, line: &Line, others: &[&Line]) -> Vec<(u8, String)> {
    let differing = |other: &&Line| {
        let row = row(line, other).unwrap_or_default();
        let pairs = line.cells.iter().zip(&other.cells);
        let pairs = pairs.filter(|(a, b)| forms.erased_cell(a) != forms.erased_cell(b));
        let describe = |(ours, theirs): (&Cell, &Cell)| {
            let is_number = matches!(&ours.atoms[..], [(_, atom)] if atom.number().is_some());
            let table = &line.table;
            let column = &ours.column;
            let ours = show(line, ours);
            let theirs = show(line, theirs);
            let text = format!("{table}.{column} is {ours} instead of {theirs}{row}");
            (if is_number { 0 } else { 2 }, text)
        };
        pairs.map(describe).collect::<Vec<_>>()
    };
    others
        .iter()
        .map(differing)
        .min_by_key(Vec::len)
        .unwrap_or_default()
}

/// Returns the changes of the serial run that differs least from `concurrent`.
fn closest<'a>(
    forms: &Canonicalizer<'_>,
    concurrent: &[Line],
    serial: impl Iterator<Item = &'a [Line]>,
) -> &'a [Line] {
    let size = |lines: &&[Line]| {
        let tables = differences(forms, concurrent, lines).into_values();
        tables.flatten().map(|lines| lines.len()).sum::<usize>()
    };
    serial.min_by_key(size).unwrap_or_default()
}

/// The parts of an outcome that differ from the closest serial one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The names of the tables whose rows differ.
    pub tables: Vec<Arc<str>>,
    /// For each table that has another number of rows, its name and how many more it has.
    pub surplus: Vec<(Arc<str>, isize)>,
    /// The texts of the events that happen more often.
    pub events: Vec<Arc<str>>,
}

/// Lists what [`race`] describes.
pub(crate) fn parts<'a>(
    forms: &Canonicalizer<'_>,
    concurrent: &[Line],
    serial: impl Iterator<Item = &'a [Line]>,
) -> Differences {
    let mut parts = Differences::default();
    let closest = closest(forms, concurrent, serial);
    for (table, [ours, theirs]) in differences(forms, concurrent, closest) {
        if !table.is_empty() {
            parts.tables.push(table.into());
            let surplus = ours.len() as isize - theirs.len() as isize;
            parts
                .surplus
                .extend((surplus != 0).then(|| (table.into(), surplus)));
            continue;
        }
        let excess = Vec::from_iter(ours.iter().map(|line| forms.erased_line(line)));
        let events = concurrent
            .iter()
            .filter(|line| excess.contains(&forms.erased_line(line)));
        let texts = events.filter_map(|line| line.cells.first()?.value.as_str());
        parts.events.extend(texts.map(Arc::from));
    }
    parts
}

/// Describes the race that `concurrent` shows, given the changes of the complete serial runs.
pub(crate) fn race<'a>(
    forms: &Canonicalizer<'_>,
    concurrent: &[Line],
    serial: impl Iterator<Item = &'a [Line]>,
) -> String {
    let difference = difference(forms, concurrent, closest(forms, concurrent, serial));
    format!("unlike when they run one after another, {difference}")
}

/// Describes how the changes of one run differ from those of another.
pub(crate) fn difference(forms: &Canonicalizer<'_>, run: &[Line], other: &[Line]) -> String {
    let mut found = Vec::new();
    for (table, [ours, theirs]) in differences(forms, run, other) {
        if table.is_empty() {
            let line = ours.iter().chain(&theirs).next();
            found.extend(line.map(|line| (0, event(forms, line, [run, other]))));
        } else if ours.len() == theirs.len() {
            let differing = columns(forms, ours[0], &theirs).into_iter();
            found.extend(differing.min_by_key(|(rank, _)| *rank));
        } else {
            let rows = match ours.len().abs_diff(theirs.len()) {
                1 => "1 row".to_owned(),
                count => format!("{count} rows"),
            };
            let direction = if ours.len() > theirs.len() {
                "many"
            } else {
                "few"
            };
            found.push((1, format!("{table} has {rows} too {direction}")));
        }
    }
    found.sort_by_key(|(rank, _)| *rank);
    let more = found.len().saturating_sub(DIFFERENCES_SHOWN);
    let mut parts: Vec<String> = found.into_iter().map(|(_, text)| text).collect();
    parts.truncate(DIFFERENCES_SHOWN);
    if parts.is_empty() {
        parts.push("new rows refer to the wrong keys, or share a generated value".to_owned());
    }
    parts.extend((more > 0).then(|| format!("and {more} more")));
    parts.join("; ")
}
