//! Finds the places that hold random values of the server, from runs that differ in nothing else.
//!
//! A concurrent run need not draw the values of any serial run: a statement that has waited for a row
//! evaluates its expressions again, a transaction is retried, or another worker takes a job. Such
//! values may coincide by chance, so they are erased rather than renamed.

use std::collections::{BTreeMap, BTreeSet};

use crate::form::count;
use crate::lines::{Atom, Line, Place, looks_generated};

/// The number of runs in which each of some words must occur for them to be the only possible ones.
const CHOICE_RUNS_MIN: usize = 4;

/// Times that are closer than this, in microseconds, are left to the tolerance for times.
const TIME_SPREAD_MIN_MICROS: u64 = 450_000;

/// How many more times a run has added than removed each atom of a place. Unlike the changed rows,
/// this is comparable between runs if a random value happens to equal the one that it replaces.
type Balance<'a> = BTreeMap<&'a Atom, i32>;

/// The values of a place that vary with the draws.
#[derive(Clone, Debug)]
pub(crate) struct Drawn {
    /// The atoms whose number differs between the runs.
    pub(crate) varying: BTreeSet<Atom>,
    /// The atoms that all runs add equally often, in rows that get no random value.
    constant: BTreeSet<Atom>,
    /// Whether `varying` is a choice among a few words, all of which have been seen.
    is_closed: bool,
    has_times: bool,
}

impl Drawn {
    /// Returns `None` if the runs agree.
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
        // UUIDs and close times have their own rules.
        varying.retain(|atom| !matches!(atom, Atom::Time(_) | Atom::Uuid(_)));
        (has_times || !varying.is_empty()).then_some(Drawn {
            varying,
            constant,
            is_closed,
            has_times,
        })
    }

    /// Returns whether the values are truth values.
    pub(crate) fn is_flag(&self) -> bool {
        !self.has_times && self.varying.iter().all(Atom::is_flag)
    }

    /// Omits times, fractions and tokens, which have their own rules. Returns `None` if that is all.
    pub(crate) fn into_small_choice(mut self) -> Option<Drawn> {
        self.has_times = false;
        self.varying.retain(|atom| match atom {
            Atom::Word(word) => !looks_generated(word),
            Atom::Number(digits, _) => !digits.contains('.'),
            _ => true,
        });
        (!self.varying.is_empty()).then_some(self)
    }

    /// Returns whether a draw may have produced an atom.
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

/// Returns whether the draws choose which rows of a table change: two runs have none in common.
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

/// Returns the places at which the changes of some runs differ.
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
        // A run with another number of rows differs in every column, whether random or not.
        let total: i32 = balances[0].values().sum();
        balances.retain(|balance| balance.values().sum::<i32>() == total);
        // The new value of a row that is picked at random is not random itself.
        let drawn = Drawn::new(&balances);
        let drawn = drawn.filter(|drawn| drawn.is_flag() || !picks_rows(runs, &place.table));
        found.extend(drawn.map(|drawn| (place.clone(), drawn)));
    }
    found
}
