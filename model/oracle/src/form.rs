//! The canonical form of an outcome, which is equal for outcomes that differ only in generated
//! values.
//!
//! For example, it does not matter whether Ann's order has the key 1 and Bob's the key 2, or the
//! other way around. It does matter that Ann's items refer to Ann's order. A generated value is
//! therefore *renamed*: it is replaced by a hash of the rows and answers in which it occurs. A
//! generated value whose references cannot be followed is *erased* instead, which means that it
//! equals any other.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::lines::{Atom, Cell, Line, Place, Source};
use crate::outcome::Sample;
use crate::volatility::{TOLERANCE_FACTOR, Treatment, Volatility};

/// The canonical form of some rows, effects and answers, which is equal for runs that differ only
/// in generated values. It maps the hash of each to the number of times that the run has added it,
/// minus the number of times that the run has removed it.
pub(crate) type Form = BTreeMap<u64, i32>;

/// A generated value, such as a key, preceded by the number of its *domain*: the set of columns and
/// response fields that share such values. The domain distinguishes the order with the key 1 from
/// the customer with the key 1.
type Name<'a> = (usize, &'a Atom);

/// The *color* of each generated value, which is a hash of the rows and answers in which it occurs.
/// Runs are compared by these colors instead of by the values themselves.
type Colors<'a> = BTreeMap<Name<'a>, u64>;

pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The least difference in timing that the tolerance of a varying number covers, in microseconds.
/// This assumes that repetitions of a run on a real clock differ by a millisecond or more. If they differ
/// by less, [`Canonicalizer::drift`] allows too little, which can add a finding but cannot hide one.
const TOLERATED_JITTER_MICROS: f64 = 1e3 * TOLERANCE_FACTOR;

/// The reference points for values that are compared with a tolerance: timestamps, and numbers that
/// vary slightly.
///
/// Outcomes are compared by their hashes, which cannot express "nearly equal". Each such value is
/// therefore replaced by the nearest *anchor* before it is hashed. The anchors are the values of
/// the serial runs, except for those within the tolerance of an earlier anchor. For example,
/// 10:00:00.1 and 10:00:00.3 are both hashed as 10:00:00.1.
#[derive(Clone, Debug, Default)]
pub(crate) struct Anchors {
    times: Vec<f64>,
    numbers: BTreeMap<Place, Vec<f64>>,
    /// See [`Volatility::smallest_changes`].
    smallest_changes: BTreeMap<Place, f64>,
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

    /// Chooses the reference points for approximate comparison. `samples` are the serial runs, in the
    /// order in which they ran. Each timestamp or approximate number becomes an anchor unless it is
    /// within the tolerance of an earlier one.
    pub(crate) fn new(samples: &[Sample], volatility: &Volatility, time_tolerance: f64) -> Anchors {
        let lines = samples.iter().flat_map(|sample| &sample.lines);
        let removed = lines.clone().filter(|line| line.sign < 0);
        let old = BTreeSet::from_iter(removed.flat_map(Line::atoms).map(|(_, atom)| atom));
        // Process the timestamps of the initial rows last. Otherwise, one from a few seconds before
        // the runs could become the anchor for the first clock readings, while the readings of
        // later runs would be too far from it and so would compare as different.
        let mut atoms = Vec::from_iter(lines.flat_map(Line::atoms));
        atoms.sort_by_key(|(_, atom)| matches!(atom, Atom::Time(_)) && old.contains(atom));
        let mut all = Anchors {
            smallest_changes: volatility.smallest_changes(samples),
            ..Anchors::default()
        };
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

/// Hashes rows, effects and answers in such a way that runs which differ only in generated values,
/// or in nearly equal timestamps, get equal hashes.
pub(crate) struct Canonicalizer<'a> {
    pub(crate) volatility: &'a Volatility,
    pub(crate) anchors: &'a Anchors,
    /// The distance up to which two times are equal, in microseconds.
    pub(crate) time_tolerance: f64,
    /// How long the run has taken.
    pub(crate) duration_micros: i64,
    /// Whether the clock has jumped forward during the run, as after a long pause of a process. All
    /// timestamps within the tolerance then count as one value, and numbers that are computed from
    /// the time are ignored.
    pub(crate) erases_times: bool,
}

impl Canonicalizer<'_> {
    /// Returns how far the passing of time may have moved a number at `place` during the run, given the
    /// `tolerance` for its variation between serial runs. For example, a token bucket refills during the
    /// pauses of a concurrent run, which the serial runs lack.
    ///
    /// The result is at most half of the smallest change that a process makes, so the loss of such a change
    /// stays visible. The loss of a change that is within `tolerance` does not.
    fn drift(&self, place: &Place, tolerance: f64) -> f64 {
        let drift = tolerance * self.duration_micros as f64 / TOLERATED_JITTER_MICROS;
        let change = self.anchors.smallest_changes.get(place);
        change.map_or(0.0, |change| drift.min(change / 2.0))
    }

    /// Hashes one [`Atom`] (a number, word, time or UUID) together with its location. All generated
    /// values at one location get the same hash. A timestamp or an approximate number is hashed as
    /// the nearest value from the serial runs, if one is within the tolerance.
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
            // The tolerance includes the length of the jump. A timestamp that is still not near any
            // from the serial runs is not explained by the jump, so it is compared exactly.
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
                let tolerance = tolerance.max(self.drift(place, tolerance));
                snap(anchors, atom.number().unwrap_or_default(), tolerance)
            }
            (_, Treatment::Renamed(_)) => 0,
        };
        hash((place, value))
    }

    /// Hashes a row, effect or answer, ignoring its generated values. Two rows that differ only in
    /// their keys or tokens get the same hash.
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

    /// Returns whether a value contains a time, a generated key or a token.
    pub(crate) fn is_generated(&self, cell: &Cell) -> bool {
        cell.atoms.iter().any(|placed| {
            matches!(placed.1, Atom::Time(_)) || self.is_renamed(placed) || self.is_erased(placed)
        })
    }

    /// Hashes one column value or one part of an answer, ignoring any generated keys or tokens in
    /// it.
    pub(crate) fn erased_cell(&self, cell: &Cell) -> u64 {
        let atoms = cell.atoms.iter().map(|placed| self.erased_atom(placed));
        hash(atoms.collect::<Vec<_>>())
    }

    /// Returns the canonical form of some rows, effects and answers. Unlike [`Self::erased_line`],
    /// it preserves which of them share a generated value, so an item that refers to the wrong
    /// order changes the result.
    pub(crate) fn form<'l>(&self, lines: impl IntoIterator<Item = &'l Line>) -> Form {
        // An HTML page has thousands of words. Hash each line once, and keep only its few generated
        // values for the rounds of refinement below.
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
        // A new generated value that occurs only once links no two lines, so treat it like a value
        // that is ignored.
        let names = lines.iter().flat_map(|(_, _, renamed)| renamed);
        let occurrences = count(names.map(|(_, name)| (*name, 1)));
        for (_, sign, renamed) in &mut lines {
            renamed.retain(|(_, name)| *sign < 0 || occurrences[name] > 1);
        }
        let line_hash = |erased: u64, renamed: &[(&Place, Name<'l>)], colors: &Colors<'l>| {
            let own = renamed.iter().map(|(_, name)| colors.get(name));
            hash((erased, Vec::from_iter(own)))
        };
        // This is color refinement (Weisfeiler and Leman, 1968). Each round follows references one
        // step further, as from an item to its order and then to the order's customer. It ends when
        // a round tells no further values apart.
        let classes = |colors: &Colors<'l>| BTreeSet::from_iter(colors.values()).len();
        let mut colors = Colors::new();
        let mut is_stable = false;
        while !is_stable {
            let mut refined = Colors::new();
            for (erased, sign, renamed) in lines.iter().filter(|line| !line.2.is_empty()) {
                let own = line_hash(*erased, renamed, &colors);
                for (place, name) in renamed {
                    let color = refined.entry(*name).or_default();
                    *color = color.wrapping_add(hash((own, sign, place)));
                }
            }
            is_stable = classes(&refined) <= classes(&colors);
            colors = refined;
        }
        let hashes = lines.iter();
        count(hashes.map(|(erased, sign, renamed)| (line_hash(*erased, renamed, &colors), *sign)))
    }
}

/// Sums the numbers for each key, and omits the keys whose sum is 0. With 1 for each item of one
/// list and -1 for each item of another, the result is the difference between the lists.
pub(crate) fn count<K: Ord>(signed: impl Iterator<Item = (K, i32)>) -> BTreeMap<K, i32> {
    let mut sums = BTreeMap::new();
    for (key, sign) in signed {
        *sums.entry(key).or_default() += sign;
    }
    sums.retain(|_, sum| *sum != 0);
    sums
}
