//! Extrapolates from the changes that two equal requests have made to the changes that any number
//! of them would make.
//!
//! Each cell (one column of one row) is extrapolated on its own, by a rule that depends only on its
//! values after the first and the second request. So the key of a new row and the foreign keys that
//! refer to it stay equal. Likewise, a column that differs between the two real rows also differs
//! among the extrapolated rows, so unique indexes accept them.
//!
//! Ignored tables stay as the test had them. Among them is the cache. A rate limit in it need not
//! be simulated, because real clients can wait until it expires.

use std::collections::BTreeMap;

use rowlock_model::{Dialect, Row, Value};
use rowlock_reports::scan::bounds::{COPIES_IN_SEARCH, HORIZON};

use super::script::Script;
use super::trend::{Trend, is_time};
use crate::scan::rows::changes::TableChange;

/// The maximum number of extrapolated rows that are inserted into any one initial database.
const ROWS_MAX: u64 = 1 << 14;

/// The result of sending two requests one after the other.
#[derive(Debug, Default)]
pub(super) struct Observation {
    pub(super) changes: [Vec<TableChange>; 2],
    /// The last value of each sequence after the first request, and after the second.
    pub(super) sequences: [BTreeMap<String, i64>; 2],
    /// Whether the second request was a copy of the first with other values, and not an exact copy.
    pub(super) has_rival: bool,
    /// The time in microseconds since 1970-01-01 UTC.
    pub(super) now_micros: i64,
}

/// Where a row that the requests change comes from.
#[derive(Clone, Debug, PartialEq)]
enum Source {
    /// The row existed before the requests, with these values.
    Test(Row),
    /// Only the first request inserts the row. Later requests may update it.
    First,
    /// Each request inserts a row like this one. The list has the column positions and the values
    /// that the next request then sets in this row. For example, if only the latest row is marked
    /// as current, the next request clears that mark.
    Each(Vec<(usize, Value)>),
}

/// Two versions of a row from which its later versions are extrapolated. The first is the row after
/// the first request. The second is the same row after the second request, or the corresponding new
/// row if each request inserts one.
#[derive(Debug)]
struct Sample {
    /// The index of the row's table in the list of the first request's changes.
    table: usize,
    source: Source,
    versions: [Row; 2],
}

#[derive(Debug)]
struct Cell {
    trend: Trend,
    /// Whether the cell holds an amount, a counter or a serial number that the application
    /// computes, and not a key or a time.
    is_measure: bool,
    /// Whether a real request must produce exactly the predicted value in this cell. If it does
    /// not, the extrapolation is wrong.
    is_exact: bool,
}

impl PartialEq for Cell {
    fn eq(&self, other: &Cell) -> bool {
        self.trend == other.trend
    }
}

#[derive(Debug, PartialEq)]
struct RowTrend {
    table: usize,
    source: Source,
    cells: Vec<Cell>,
}

/// A model of how the database changes when a request is repeated, from which the rows after any
/// number of requests can be computed.
#[derive(Debug)]
pub(super) struct Delta {
    /// The changes of the first request.
    tables: Vec<TableChange>,
    rows: Vec<RowTrend>,
    sequences: Vec<(String, Trend)>,
}

impl PartialEq for Delta {
    fn eq(&self, other: &Delta) -> bool {
        self.rows == other.rows
    }
}

/// Removes from `rows` and returns the one that has the most values in common with `row`. On a tie,
/// it takes the last.
fn take_most_similar<'a>(rows: &mut Vec<&'a Row>, row: &Row) -> Option<&'a Row> {
    let similarity = |at: &usize| rows[*at].iter().zip(&**row).filter(|(a, b)| a == b).count();
    let at = (0..rows.len()).max_by_key(similarity)?;
    Some(rows.remove(at))
}

/// Matches each row that the `first` request has changed in one table with the corresponding row
/// after the `second` request. Returns `None` if the second request does not continue the work of
/// the first in a way that can be extrapolated, as when each takes a different row from a pool of
/// free seats.
fn table_samples(table: usize, first: &TableChange, second: &TableChange) -> Option<Vec<Sample>> {
    let mut updates = BTreeMap::from_iter(second.updated.iter().enumerate());
    let mut next_version = |row: &Row| {
        let (&at, &[_, new]) = updates.iter().find(|(_, [old, _])| old == row)?;
        updates.remove(&at);
        Some(new.clone())
    };
    let mut samples = Vec::new();
    let mut add = |source, row: &Row, next: Option<Row>| {
        let versions = [row.clone(), next.unwrap_or_else(|| row.clone())];
        samples.push(Sample {
            table,
            source,
            versions,
        });
    };
    for [old, new] in &first.updated {
        add(Source::Test(old.clone()), new, next_version(new));
    }
    let mut inserted = Vec::from_iter(&first.inserted);
    if second.deleted.is_empty() {
        for counterpart in second.inserted.iter().rev() {
            let row = take_most_similar(&mut inserted, counterpart)?;
            let superseded = next_version(row).unwrap_or_else(|| row.clone());
            let cells = superseded.iter().cloned().enumerate();
            let changed = Vec::from_iter(cells.filter(|(at, value)| row[*at] != *value));
            // The second request has changed a number in the first one's row, such as a position in
            // a list or a link to the next row. That would be different for each extrapolated row.
            let is_number = |(_, value): &(usize, Value)| Trend::linear(value, value).is_some();
            if changed.iter().any(is_number) {
                return None;
            }
            add(Source::Each(changed), row, Some(counterpart.clone()));
        }
    } else {
        // If each request replaces the rows of the previous one, the table does not grow, so the
        // rows of the first request are enough.
        let is_replacement = second.deleted.len() == second.inserted.len()
            && second.deleted.iter().all(|row| inserted.contains(&row));
        is_replacement.then_some(())?;
    }
    for row in inserted {
        add(Source::First, row, next_version(row));
    }
    let can_delete = first.deleted.is_empty() || !first.layout.key.is_empty();
    (updates.is_empty() && can_delete).then_some(samples)
}

impl Observation {
    fn samples(&self) -> Option<Vec<Sample>> {
        let [first, second] = &self.changes;
        let is_in_first = |later: &TableChange| first.iter().any(|old| old.table == later.table);
        second.iter().all(is_in_first).then_some(())?;
        let unchanged = TableChange::default();
        let mut samples = Vec::new();
        for (at, table) in first.iter().enumerate() {
            let later = second.iter().find(|later| later.table == table.table);
            samples.extend(table_samples(at, table, later.unwrap_or(&unchanged))?);
        }
        Some(samples)
    }

    /// Decides how to extrapolate the column `at` of a row, whose values after the first and the
    /// second request differ. `is_random` is whether the column got another value when both
    /// requests were repeated from the same rows. It is `None` if there has been no such
    /// repetition.
    fn cell(&self, sample: &Sample, at: usize, is_random: Option<bool>) -> Cell {
        let [first, second] = sample.versions.each_ref().map(|row| &row[at]);
        let table = &self.changes[0][sample.table];
        let column = &*table.columns[at];
        let is_key =
            table.layout.key.contains(column) || table.layout.references.contains_key(column);
        let is_copied = matches!(sample.source, Source::Each(_));
        let is_generated = is_random == Some(true) || is_time(first, self.now_micros);
        // If the scan has replaced values in the second request, as `key2` for `key1`, they look
        // like a serial number, but the application has not computed them.
        let is_chosen = self.has_rival && is_copied;
        let computed = match Trend::linear(first, second) {
            _ if is_generated => None,
            None if !is_chosen => Trend::numbered(first, second),
            linear => linear,
        };
        let is_measure = computed.is_some() && !is_key;
        let distinct = || {
            let may_be_made_up = is_random != Some(false) || is_chosen;
            let fresh = Trend::fresh(first, second).filter(|_| may_be_made_up);
            fresh.or_else(|| Trend::ascending(first).filter(|_| is_generated))
        };
        let trend = computed.or_else(|| distinct().filter(|_| is_copied || is_key));
        Cell {
            is_exact: is_measure || trend.is_none() && !is_generated && is_random.is_some(),
            trend: trend.unwrap_or_else(|| Trend::Settled(first.clone(), second.clone())),
            is_measure,
        }
    }
}

impl Delta {
    /// Builds the model from the changes of two consecutive requests. Returns `None` if further
    /// requests would neither add rows nor move a counter, or if their changes cannot be predicted.
    ///
    /// `again` is a second observation from the same initial rows, which shows which values are
    /// random. Without it, numbers are assumed to be computed and texts to be random.
    pub(super) fn new(observed: &Observation, again: Option<&Observation>) -> Option<Delta> {
        let samples = observed.samples()?;
        let repeated = match again {
            Some(again) => Some(again.samples().filter(|all| all.len() == samples.len())?),
            None => None,
        };
        let mut rows = Vec::new();
        for (position, sample) in samples.iter().enumerate() {
            let [first, second] = &sample.versions;
            let key = |of: &Sample| observed.changes[0][sample.table].key(&of.versions[0]);
            // The server returns rows in any order, so the same row is looked up by its key. Its
            // position is used only if the key is random and so has no match.
            let repeated = repeated.as_ref().map(|again| {
                let mut rows = again.iter().filter(|other| other.table == sample.table);
                let same = rows.find(|other| key(other) == key(sample));
                &same.unwrap_or(&again[position]).versions[1]
            });
            let cell = |at: usize| {
                if first[at] == second[at] {
                    return Cell {
                        trend: Trend::constant(&first[at]),
                        is_measure: false,
                        is_exact: false,
                    };
                }
                let is_random = repeated.map(|row| row.get(at) != Some(&second[at]));
                observed.cell(sample, at, is_random)
            };
            rows.push(RowTrend {
                table: sample.table,
                source: sample.source.clone(),
                cells: (0..first.len()).map(cell).collect(),
            });
        }
        let [first, second] = &observed.sequences;
        let sequences = first.iter().filter_map(|(name, last)| {
            let trend = Trend::Linear((*last).into(), (*second.get(name)?).into());
            Some((name.clone(), trend))
        });
        let mut delta = Delta {
            tables: observed.changes[0].clone(),
            rows,
            sequences: sequences.collect(),
        };
        delta.follow_fresh_values();
        let progresses = delta.copied().next().is_some() || delta.has_counter();
        (progresses && delta.has_all_parents()).then_some(delta)
    }

    fn copied(&self) -> impl Iterator<Item = &RowTrend> {
        let rows = self.rows.iter();
        rows.filter(|row| matches!(row.source, Source::Each(_)))
    }

    fn has_counter(&self) -> bool {
        let rows = self.rows.iter();
        let mut standing = rows.filter(|row| !matches!(row.source, Source::Each(_)));
        standing.any(|row| row.cells.iter().any(|cell| cell.is_measure))
    }

    /// Keeps references to random values consistent. In the extrapolated rows, a random value such
    /// as a UUID key is replaced by a synthetic one. A cell that had the same value as the real
    /// row, such as a foreign key, must get that synthetic value too.
    fn follow_fresh_values(&mut self) {
        let trends = self.copied().flat_map(|row| &row.cells).map(|c| &c.trend);
        let fresh = Vec::from_iter(trends.filter(|t| matches!(t, Trend::Fresh(..))).cloned());
        for trend in &fresh {
            let Trend::Fresh(first, second) = trend else {
                continue;
            };
            for row in &mut self.rows {
                for (at, cell) in row.cells.iter_mut().enumerate() {
                    let is_old = matches!(&row.source, Source::Test(old) if old[at] == *first);
                    if cell.trend == Trend::Settled(first.clone(), second.clone()) {
                        cell.trend = trend.clone();
                    } else if cell.trend == Trend::constant(first) && !is_old {
                        cell.trend = Trend::constant(&trend.at(1));
                    }
                }
            }
        }
    }

    /// Returns whether each foreign key whose value changes with every request refers to a table
    /// into which each request also inserts a row. Otherwise the extrapolated keys would refer to
    /// rows that do not exist.
    fn has_all_parents(&self) -> bool {
        let is_copied = |parent: &str| {
            let mut tables = self.copied().map(|row| &*self.tables[row.table].table);
            tables.any(|name| name.rsplit('.').next() == Some(parent))
        };
        self.rows.iter().all(|row| {
            let table = &self.tables[row.table];
            table.columns.iter().zip(&row.cells).all(|(column, cell)| {
                let is_fixed = matches!(&cell.trend, Trend::Settled(a, b) if a == b || a.is_null());
                let parent = table.layout.references.get(&**column);
                is_fixed || parent.is_none_or(|parent| is_copied(parent))
            })
        })
    }

    /// Returns the maximum number of earlier requests that can be simulated in the initial database
    /// of a race, given the cap on inserted rows.
    pub(super) fn copies_in_race(&self) -> u64 {
        let rows = self.copied().count() as u64;
        ROWS_MAX.checked_div(rows).unwrap_or(HORIZON).max(2)
    }

    /// Returns the maximum number of earlier requests whose inserted rows are simulated while the
    /// scan searches for a limit such as a quota. It is capped so that the many runs of that search
    /// load quickly.
    pub(super) fn copies_in_search(&self) -> u64 {
        self.copies_in_race().min(COPIES_IN_SEARCH)
    }

    /// Returns the maximum number of repetitions up to which the scan looks for a limit such as a
    /// quota. It can be higher if the requests move a counter, because that needs no additional
    /// rows.
    pub(super) fn horizon(&self) -> u64 {
        if self.has_counter() {
            self.copies_in_race()
        } else {
            self.copies_in_search()
        }
    }

    /// Returns the smallest number of requests after which a decreasing amount, such as a stock, is
    /// exactly zero. Only numbers of at least 2 and below the search's maximum ([`Self::horizon`])
    /// are considered.
    pub(super) fn exhaustion(&self) -> Option<u64> {
        let cells = self.rows.iter().flat_map(|row| &row.cells);
        let zeros = cells.filter_map(|cell| cell.trend.zero().filter(|_| cell.is_measure));
        zeros
            .filter(|count| (2..self.horizon()).contains(count))
            .min()
    }

    /// Returns the script that makes the changes of `count` requests, but inserts the rows of only
    /// the first `copies`. Both are at least 1. It must run with foreign keys and triggers turned
    /// off.
    pub(super) fn script(&self, count: u64, copies: u64, dialect: Dialect) -> String {
        let mut script = Script::new(dialect);
        for (position, table) in self.tables.iter().enumerate() {
            for row in &table.deleted {
                script.delete(table, row);
            }
            let mut inserted = Vec::new();
            let mut copied = Vec::new();
            for row in self.rows.iter().filter(|row| row.table == position) {
                let value = |c: &Cell| c.trend.at(if c.is_measure { count } else { copies });
                let values = Vec::from_iter(row.cells.iter().map(value));
                match &row.source {
                    Source::Test(old) => script.update(table, old, &values),
                    Source::First => inserted.push(values),
                    Source::Each(superseded) => copied.push((row, superseded)),
                }
            }
            for number in 1..=copies {
                for (row, superseded) in copied.iter().rev() {
                    let mut values = Vec::from_iter(row.cells.iter().map(|c| c.trend.at(number)));
                    for (at, value) in superseded.iter().filter(|_| number < copies) {
                        values[*at] = value.clone();
                    }
                    inserted.push(values);
                }
            }
            script.insert(table, &inserted);
        }
        for (name, trend) in &self.sequences {
            script.set_sequence(name, &trend.at(copies));
        }
        script.text
    }

    /// Checks the extrapolation against a real request that was sent after `count` extrapolated
    /// ones. Returns whether its `changes` have produced the values that are predicted for
    /// `count + 1` requests, in all cells that must be exact.
    pub(super) fn predicts(&self, count: u64, changes: &[TableChange]) -> bool {
        self.rows.iter().all(|row| {
            let name = &self.tables[row.table].table;
            let changes = changes.iter().filter(|change| change.table == *name);
            let mut written = changes.flat_map(TableChange::new_rows);
            let is_predicted = |real: &Row| {
                let mut cells = row.cells.iter().zip(&**real);
                cells.all(|(cell, value)| !cell.is_exact || cell.trend.predicts(count + 1, value))
            };
            !row.cells.iter().any(|cell| cell.is_exact) || written.any(is_predicted)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rowlock_oracle::Table;
    use rowlock_real::search::{Layout, Layouts};

    use super::*;
    use crate::scan::rows::changes::between;

    /// 2026-03-01 12:00:07 UTC
    const NOW: i64 = 1_772_366_407;

    /// Reads tables such as `a: 1 x, 2 y; b:`. Their columns are `id`, `c1` and so on, and `b.c1`
    /// refers to `a`.
    fn changes(before: &str, after: &str) -> Vec<TableChange> {
        let value = |word: &str| word.parse().map_or_else(|_| word.into(), Value::Int);
        let table = |text: &str| {
            let (name, rows) = text.trim().split_once(':').unwrap();
            let rows = rows.split_terminator(',');
            Table {
                name: name.into(),
                columns: ["id", "c1", "c2"].map(Arc::from).into(),
                rows: Vec::from_iter(rows.map(|r| r.split_whitespace().map(value).collect())),
            }
        };
        let layout = |name: &str| Layout {
            item: name.to_owned(),
            key: ["id".to_owned()].into(),
            references: BTreeMap::from_iter((name == "b").then(|| ("c1".into(), "a".into()))),
            ..Layout::default()
        };
        let layouts = Layouts::from(["a", "b"].map(|name| (name.to_owned(), layout(name))));
        let [before, after] = [before, after].map(|all| Vec::from_iter(all.split(';').map(table)));
        between([&before, &after], &layouts, &[])
    }

    fn observe([initial, first, second]: [&str; 3]) -> Observation {
        Observation {
            changes: [changes(initial, first), changes(first, second)],
            now_micros: NOW * 1_000_000,
            ..Observation::default()
        }
    }

    /// Returns the script for three requests, without its quotes and its lists of columns.
    fn script(observed: &Observation, again: Option<&Observation>) -> Option<String> {
        let script = Delta::new(observed, again)?.script(3, 3, Dialect::Postgres);
        let script = script.replace(['\'', '"', '\n'], "");
        Some(script.replace("(id, c1, c2) OVERRIDING SYSTEM VALUE VALUES", ""))
    }

    #[test]
    fn copies_keep_their_parents_and_their_running_totals_and_precede_the_sequence() {
        let mut observed = observe([
            "a:; b:",
            "a: 7 xq 90; b: 1 7 pen, 2 7 ink",
            "a: 7 xq 90, 8 zr 80; b: 1 7 pen, 2 7 ink, 3 8 pen, 4 8 ink",
        ]);
        observed.sequences = [2, 4].map(|last| [("b_id".to_owned(), last)].into());
        assert_eq!(
            script(&observed, None).unwrap(),
            "INSERT INTO a (7, x1, 90),(8, x2, 80),(9, x3, 70);\
             INSERT INTO b (1, 7, pen),(2, 7, ink),(3, 8, pen),(4, 8, ink),(5, 9, pen),(6, 9, ink);\
             SELECT setval(b_id, 6);"
        );
    }

    #[test]
    fn a_counter_moves_but_a_time_does_not() {
        let observed = observe(["a:", "a: 1 1 1772366407", "a: 1 2 1772366408"]);
        let expected = "INSERT INTO a (1, 3, 1772366408);";
        assert_eq!(script(&observed, None).unwrap(), expected);
        let only_time = observe(["a: 1 0 0", "a: 1 0 1772366407", "a: 1 0 1772366408"]);
        assert_eq!(script(&only_time, None), None);
    }

    #[test]
    fn a_repetition_tells_a_random_number_from_an_amount_and_a_label_from_a_token() {
        let observed = observe(["a:", "a: 1 main 500", "a: 1 main 500, 2 spare 20"]);
        let again = observe(["a:", "a: 1 main 41", "a: 1 main 41, 2 spare 873"]);
        assert_eq!(
            script(&observed, Some(&again)).unwrap(),
            "INSERT INTO a (1, main, 500),(2, spare, 501),(3, spare, 502);"
        );
    }

    #[test]
    fn a_repetition_may_return_its_rows_in_another_order() {
        let [initial, second] = ["a: 1 x 100, 2 y 100", "a: 1 x 40, 2 y 160"];
        let observed = observe([initial, "a: 1 x 70, 2 y 130", second]);
        let again = observe([initial, "a: 2 y 130, 1 x 70", second]);
        let expected = script(&observed, Some(&observed)).unwrap();
        assert_eq!(script(&observed, Some(&again)), Some(expected));
    }

    #[test]
    fn the_values_of_a_rival_stay_free_for_the_race() {
        let mut observed = observe(["a:", "a: 1 key1 0", "a: 1 key1 0, 2 key2 0"]);
        observed.has_rival = true;
        assert_eq!(
            script(&observed, Some(&observed)).unwrap(),
            "INSERT INTO a (1, k001, 0),(2, k002, 0),(3, k003, 0);"
        );
    }

    #[test]
    fn only_the_latest_copy_is_current() {
        let observed = observe(["a:", "a: 1 yes 0", "a: 1 no 0, 2 yes 0"]);
        let expected = "INSERT INTO a (1, no, 0),(2, no, 0),(3, yes, 0);";
        assert_eq!(script(&observed, None).unwrap(), expected);
    }

    #[test]
    fn rows_that_are_taken_from_a_pool_cannot_be_made_up() {
        for states in [
            ["a: 1 0 0, 2 0 0", "a: 1 5 0, 2 0 0", "a: 1 5 0, 2 5 0"],
            ["a: 1 0 0, 2 0 0", "a: 2 0 0", "a:"],
            ["b:", "b: 1 7 0", "b: 1 7 0, 2 8 0"],
        ] {
            assert_eq!(script(&observe(states), None), None);
        }
    }

    #[test]
    fn a_real_request_refutes_a_wrong_extrapolation() {
        let delta = Delta::new(&observe(["a: 1 1 0", "a: 1 2 0", "a: 1 4 0"]), None).unwrap();
        assert!(delta.predicts(3, &changes("a: 1 6 0", "a: 1 8 0")));
        assert!(!delta.predicts(3, &changes("a: 1 6 0", "a: 1 12 0")));
    }
}
