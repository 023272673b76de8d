//! Finds the columns and other locations that hold random values, such as results of SQL's
//! `random()`, by comparing runs that differ in nothing else. One such value is called a *draw*.
//!
//! A concurrent run need not get the same random values as any serial run. For example, a statement
//! that has waited for a row evaluates its expressions again, a transaction is retried, or another
//! worker takes a job. Two such values can also be equal by chance, which must not be mistaken for
//! a reference. They are therefore ignored altogether, unlike generated keys, whose references are
//! checked.

use std::collections::{BTreeMap, BTreeSet};

use crate::form::count;
use crate::lines::{Atom, Line, Place, looks_generated};

/// The number of runs in which each of the varying words must occur before the set is assumed to be
/// complete. For example, if `done` and `failed` have each been seen this often, a third word such
/// as `running` is not accepted as random.
const CHOICE_RUNS_MIN: usize = 4;

/// Timestamps count as random only if they spread over more than this many microseconds. Smaller
/// differences are covered by the ordinary tolerance for timestamps.
const TIME_SPREAD_MIN_MICROS: u64 = 450_000;

/// For each value at one location, such as a column, the number of times that a run has added it
/// minus the number of times that the run has removed it.
///
/// If a random value happens to equal the one that it replaces, the row looks unchanged, so the
/// runs have different numbers of changed rows. These net counts can still be compared.
type Balance<'a> = BTreeMap<&'a Atom, i32>;

/// The random values that were seen at one location, such as a column, in several repetitions of a
/// serial run.
#[derive(Clone, Debug)]
pub(crate) struct Drawn {
    /// The values that occur more often in some repetitions than in others.
    pub(crate) varying: BTreeSet<Atom>,
    /// The values that all repetitions add equally often. They belong to rows that get no random
    /// value, so they are still compared exactly.
    constant: BTreeSet<Atom>,
    /// Whether `varying` is assumed to list all possible values, because it has only plain words or
    /// `NULL` and each was seen several times. Otherwise, any number or word can be a random value
    /// here.
    is_closed: bool,
    has_times: bool,
}

impl Drawn {
    /// Finds the values that vary at one location, given the net count of each value in each run.
    /// Returns `None` if the runs agree, or differ only in UUIDs or in nearly equal timestamps.
    fn new(balances: &[Balance<'_>]) -> Option<Drawn> {
        let atoms: BTreeSet<&Atom> = balances.iter().flat_map(|b| b.keys().copied()).collect();
        let mut varying = BTreeSet::new();
        let mut constant = BTreeSet::new();
        let mut is_closed = true;
        for atom in atoms {
            let counts = Vec::from_iter(balances.iter().map(|b| b.get(atom).copied().unwrap_or(0)));
            let least = counts.iter().copied().min().unwrap_or(0);
            let runs = counts.iter().filter(|count| **count > least).count();
            if runs > 0 {
                let is_plain = match atom {
                    Atom::Word(word) => !looks_generated(word),
                    other => *other == Atom::Null,
                };
                is_closed &= is_plain && runs >= CHOICE_RUNS_MIN;
                varying.insert(atom.clone());
            } else if least > 0 {
                constant.insert(atom.clone());
            }
        }
        let times = Vec::from_iter(varying.iter().filter_map(|atom| match atom {
            Atom::Time(micros) => Some(*micros),
            _ => None,
        }));
        let has_times = times
            .first()
            .zip(times.last())
            .is_some_and(|(first, last)| first.abs_diff(*last) > TIME_SPREAD_MIN_MICROS);
        // New UUIDs are always treated as generated, and timestamps are covered by `has_times` or
        // by the tolerance for times.
        varying.retain(|atom| !matches!(atom, Atom::Time(_) | Atom::Uuid(_)));
        (has_times || !varying.is_empty()).then_some(Drawn {
            varying,
            constant,
            is_closed,
            has_times,
        })
    }

    /// Returns whether all the random values are booleans, or the numbers 0 and 1.
    pub(crate) fn is_flag(&self) -> bool {
        !self.has_times && self.varying.iter().all(Atom::is_flag)
    }

    /// Keeps only the values that look like a choice among a few alternatives, such as integers and
    /// plain words. Timestamps, fractions and tokens are removed, because other rules compare them
    /// more precisely. Returns `None` if no value is left.
    pub(crate) fn into_small_choice(mut self) -> Option<Drawn> {
        self.has_times = false;
        self.varying.retain(|atom| match atom {
            Atom::Word(word) => !looks_generated(word),
            Atom::Number(digits, _) => !digits.contains('.'),
            _ => true,
        });
        (!self.varying.is_empty()).then_some(self)
    }

    /// Returns whether `atom` can be one of the random values at this location. It can if it has
    /// been seen to vary, or if the possible values are not all known and it is not one of the
    /// constants.
    pub(crate) fn contains(&self, atom: &Atom) -> bool {
        let is_open = !self.is_closed && self.varying.iter().any(|other| *other != Atom::Null);
        let is_possible = match atom {
            Atom::Time(_) => self.has_times,
            Atom::Number(..) | Atom::Word(_) => is_open,
            Atom::Null | Atom::Uuid(_) => false,
        };
        self.varying.contains(atom) || (is_possible && !self.constant.contains(atom))
    }
}

/// Returns whether chance decides which rows of `table` are changed, as with
/// `ORDER BY random() LIMIT 1`. That is assumed if two of the runs both update or delete rows of
/// the table, but have no such row in common.
fn picks_rows(runs: &[&[Line]], table: &str) -> bool {
    let mut removed: Vec<BTreeSet<Vec<&(Place, Atom)>>> = Vec::new();
    for lines in runs {
        let old = lines.iter().filter(|l| l.sign < 0 && *l.table == *table);
        removed.push(old.map(|line| line.atoms().collect()).collect());
    }
    removed.retain(|rows| !rows.is_empty());
    removed
        .iter()
        .any(|rows| removed.iter().any(|other| rows.is_disjoint(other)))
}

/// Returns the locations, such as columns, that hold random values, each with the values seen
/// there. `runs` are the changes of repetitions of one serial order.
pub(crate) fn find(runs: &[&[Line]]) -> BTreeMap<Place, Drawn> {
    let mut places: BTreeMap<&Place, Vec<Balance<'_>>> = BTreeMap::new();
    for (at, lines) in runs.iter().enumerate() {
        let signed = lines
            .iter()
            .flat_map(|l| l.atoms().map(move |placed| (placed, l.sign)));
        for ((place, atom), sum) in count(signed) {
            let empty = || vec![Balance::new(); runs.len()];
            places.entry(place).or_insert_with(empty)[at].insert(atom, sum);
        }
    }
    let mut found = BTreeMap::new();
    for (place, mut balances) in places {
        // Skip the runs that have a different number of rows than the first. They differ in every
        // column, whether it is random or not.
        let total: i32 = balances[0].values().sum();
        balances.retain(|balance| balance.values().sum::<i32>() == total);
        // If chance picks the row, as when a random account gets 2 more points, the new values
        // differ between runs but are not random themselves. Ignoring them would hide a lost
        // update.
        let drawn = Drawn::new(&balances);
        let drawn = drawn.filter(|drawn| drawn.is_flag() || !picks_rows(runs, &place.table));
        found.extend(drawn.map(|drawn| (place.clone(), drawn)));
    }
    found
}
