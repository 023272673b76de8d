//! The canonical form of an outcome, which is equal for outcomes that differ only in generated values.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::lines::{Atom, Cell, Line, Place, Source};
use crate::volatility::{Treatment, Volatility};

/// The number of rounds of color refinement (Weisfeiler and Leman, 1968), which is the length of the
/// chains of references that are told apart.
const ROUNDS: usize = 4;

/// The hash of each line, with the number of times that it was added rather than removed.
pub(crate) type Form = BTreeMap<u64, i32>;

/// A renamed value, with its domain.
type Name<'a> = (usize, &'a Atom);

/// The color of each renamed value.
type Colors<'a> = BTreeMap<Name<'a>, u64>;

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Stands in for values that cannot be compared exactly: each value of a serial run that is not close
/// to an earlier one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Anchors {
    times: Vec<f64>,
    numbers: BTreeMap<Place, Vec<f64>>,
}

/// Returns the anchor that is closest to `value`, if one is within the tolerance.
fn nearest(anchors: &[f64], value: f64, tolerance: f64) -> Option<f64> {
    let distance = |anchor: &f64| (anchor - value).abs();
    let close = anchors
        .iter()
        .filter(|anchor| distance(anchor) <= tolerance);
    close
        .min_by(|a, b| distance(a).total_cmp(&distance(b)))
        .copied()
}

impl Anchors {
    pub(crate) fn has_times(&self) -> bool {
        !self.times.is_empty()
    }

    /// Takes the anchors from the changes of the serial runs, in the order in which those ran.
    pub(crate) fn new<'a>(
        lines: impl Iterator<Item = &'a Line> + Clone,
        volatility: &Volatility,
        time_tolerance: f64,
    ) -> Anchors {
        let removed = lines.clone().filter(|line| line.sign < 0);
        let old = BTreeSet::from_iter(removed.flat_map(Line::atoms).map(|(_, atom)| atom));
        // The times in the initial rows come last. If one of them stood for the first readings of the
        // clock, it would be too far from those of later runs.
        let mut atoms = Vec::from_iter(lines.flat_map(Line::atoms));
        atoms.sort_by_key(|(_, atom)| matches!(atom, Atom::Time(_)) && old.contains(atom));
        let mut all = Anchors::default();
        for placed in atoms {
            let (anchors, value, tolerance) = match (&placed.1, volatility.treatment(placed)) {
                (Atom::Time(micros), _) => (&mut all.times, *micros as f64, time_tolerance),
                (atom, Treatment::Approximate(tolerance)) => {
                    let anchors = all.numbers.entry(placed.0.clone()).or_default();
                    (anchors, atom.number().unwrap_or_default(), tolerance)
                }
                _ => continue,
            };
            if nearest(anchors, value, tolerance).is_none() {
                anchors.push(value);
            }
        }
        all
    }
}

/// Computes the forms of outcomes.
pub(crate) struct Canonicalizer<'a> {
    pub(crate) volatility: &'a Volatility,
    pub(crate) anchors: &'a Anchors,
    /// The distance up to which two times are equal, in microseconds.
    pub(crate) time_tolerance: f64,
    /// Whether the clock has jumped, so that no value that depends on it can be compared.
    pub(crate) erases_times: bool,
}

impl Canonicalizer<'_> {
    /// Hashes an atom, which is erased if it is generated.
    pub(crate) fn erased_atom(&self, placed: &(Place, Atom)) -> u64 {
        let (place, atom) = placed;
        let snap = |anchors: &[f64], value: f64, tolerance| {
            hash(
                nearest(anchors, value, tolerance)
                    .unwrap_or(value)
                    .to_bits(),
            )
        };
        let value = match (atom, self.volatility.treatment(placed)) {
            (_, Treatment::Erased) => 0,
            // The tolerance includes the jump, so that cannot explain a time without an anchor.
            (Atom::Time(micros), _) if self.erases_times => {
                let anchor = nearest(&self.anchors.times, *micros as f64, self.time_tolerance);
                anchor.map_or(hash(micros), |_| 0)
            }
            _ if self.erases_times && self.volatility.depends_on_clock(placed) => 0,
            (Atom::Time(micros), _) => {
                snap(&self.anchors.times, *micros as f64, self.time_tolerance)
            }
            (_, Treatment::Exact) => hash(atom),
            (_, Treatment::Approximate(tolerance)) => {
                let anchors = self.anchors.numbers.get(place).map_or(&[][..], |a| a);
                snap(anchors, atom.number().unwrap_or_default(), tolerance)
            }
            (_, Treatment::Renamed(_)) => 0,
        };
        hash((place, value))
    }

    /// Hashes a line with all its generated values erased.
    pub(crate) fn erased_line(&self, line: &Line) -> u64 {
        if self.erases_times && matches!(line.source, Source::Shift | Source::Order) {
            return hash(&line.table);
        }
        let cells = line.cells.iter().map(|cell| self.erased_cell(cell));
        hash((&line.table, Vec::from_iter(cells)))
    }

    pub(crate) fn is_erased(&self, placed: &(Place, Atom)) -> bool {
        matches!(self.volatility.treatment(placed), Treatment::Erased)
    }

    pub(crate) fn is_renamed(&self, placed: &(Place, Atom)) -> bool {
        matches!(self.volatility.treatment(placed), Treatment::Renamed(_))
    }

    /// Hashes a cell with all its generated values erased.
    pub(crate) fn erased_cell(&self, cell: &Cell) -> u64 {
        let atoms = cell.atoms.iter().map(|placed| self.erased_atom(placed));
        hash(atoms.collect::<Vec<_>>())
    }

    pub(crate) fn form<'l>(&self, lines: impl IntoIterator<Item = &'l Line>) -> Form {
        // A page has thousands of atoms, of which only the few that are renamed take part in the rounds.
        let prepare = |line: &'l Line| {
            let renamed =
                line.atoms()
                    .filter_map(|placed| match self.volatility.treatment(placed) {
                        Treatment::Renamed(domain) => Some((&placed.0, (domain, &placed.1))),
                        _ => None,
                    });
            (self.erased_line(line), line.sign, Vec::from_iter(renamed))
        };
        let mut lines = Vec::from_iter(lines.into_iter().map(prepare));
        // Nothing refers to a new value that occurs only once, so it equals one that is erased.
        let names = lines.iter().flat_map(|(_, _, renamed)| renamed);
        let occurrences = count(names.map(|(_, name)| (*name, 1)));
        for (_, sign, renamed) in &mut lines {
            renamed.retain(|(_, name)| *sign < 0 || occurrences[name] > 1);
        }
        let line_hash = |erased: u64, renamed: &[(&Place, Name<'l>)], colors: &Colors<'l>| {
            let own = renamed.iter().map(|(_, name)| colors.get(name));
            hash((erased, Vec::from_iter(own)))
        };
        let mut colors = Colors::new();
        for _ in 0..ROUNDS {
            let mut refined = Colors::new();
            for (erased, sign, renamed) in lines.iter().filter(|line| !line.2.is_empty()) {
                let own = line_hash(*erased, renamed, &colors);
                for (place, name) in renamed {
                    let color = refined.entry(*name).or_default();
                    *color = color.wrapping_add(hash((own, sign, place)));
                }
            }
            colors = refined;
        }
        let hashes = lines.iter();
        count(hashes.map(|(erased, sign, renamed)| (line_hash(*erased, renamed, &colors), *sign)))
    }
}

/// Adds up the signs of equal keys, and omits those whose sum is 0.
pub(crate) fn count<K: Ord>(signed: impl Iterator<Item = (K, i32)>) -> BTreeMap<K, i32> {
    let mut sums = BTreeMap::new();
    for (key, sign) in signed {
        *sums.entry(key).or_default() += sign;
    }
    sums.retain(|_, sum| *sum != 0);
    sums
}
