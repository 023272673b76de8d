//! The canonical form of an outcome, which is equal for outcomes that differ only in generated values.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::lines::{Atom, Cell, Line, Place};
use crate::volatility::{Treatment, Volatility};

/// The number of rounds of color refinement (Weisfeiler and Leman, 1968), which is the length of the
/// chains of references that are told apart.
const ROUNDS: usize = 4;

/// The hash of each line, with the number of times that it was added rather than removed.
pub(crate) type Form = BTreeMap<u64, i32>;

/// The color of each renamed value, by its domain.
type Colors<'a> = BTreeMap<(usize, &'a Atom), u64>;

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
}

impl Canonicalizer<'_> {
    fn atom_hash(&self, placed: &(Place, Atom), colors: &Colors<'_>) -> u64 {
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
            (Atom::Time(micros), _) => {
                snap(&self.anchors.times, *micros as f64, self.time_tolerance)
            }
            (_, Treatment::Exact) => hash(atom),
            (_, Treatment::Approximate(tolerance)) => {
                let anchors = self.anchors.numbers.get(place).map_or(&[][..], |a| a);
                snap(anchors, atom.number().unwrap_or_default(), tolerance)
            }
            (_, Treatment::Renamed(domain)) => colors.get(&(domain, atom)).copied().unwrap_or(0),
        };
        hash((place, value))
    }

    fn line_hash(&self, line: &Line, colors: &Colors<'_>) -> u64 {
        let atoms = line.atoms().map(|placed| self.atom_hash(placed, colors));
        hash((&line.table, atoms.collect::<Vec<_>>()))
    }

    /// Hashes a line with all its generated values erased.
    pub(crate) fn erased_line(&self, line: &Line) -> u64 {
        self.line_hash(line, &Colors::new())
    }

    /// Hashes an atom, which is erased if it is generated.
    pub(crate) fn erased_atom(&self, placed: &(Place, Atom)) -> u64 {
        self.atom_hash(placed, &Colors::new())
    }

    /// Hashes a cell with all its generated values erased.
    pub(crate) fn erased_cell(&self, cell: &Cell) -> u64 {
        let atoms = cell.atoms.iter().map(|placed| self.erased_atom(placed));
        hash(atoms.collect::<Vec<_>>())
    }

    pub(crate) fn form(&self, lines: &[Line]) -> Form {
        let mut colors = Colors::new();
        for _ in 0..ROUNDS {
            let mut refined = Colors::new();
            for line in lines {
                let own = self.line_hash(line, &colors);
                for placed in line.atoms() {
                    if let Treatment::Renamed(domain) = self.volatility.treatment(placed) {
                        let color = refined.entry((domain, &placed.1)).or_default();
                        *color = color.wrapping_add(hash((own, line.sign, &placed.0)));
                    }
                }
            }
            colors = refined;
            if colors.is_empty() {
                break;
            }
        }
        count(lines.iter().map(|l| (self.line_hash(l, &colors), l.sign)))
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
