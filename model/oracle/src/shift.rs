//! Finds the columns to whose times the processes add, as in `expires = expires + '1 second'`.
//!
//! Times are compared with a tolerance, which would hide the loss of a short interval. The sum of
//! the intervals that were added does not depend on the clock, so it becomes part of the outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use rowlock_model::Value;
use rowlock_model::finding::Subject;

use crate::lines::{Atom, Cell, Line, Place, Source};
use crate::outcome::Sample;

/// The lengths of the shifts that are tracked, in microseconds. The loss of a longer one is evident
/// anyway.
const LENGTHS_MICROS: RangeInclusive<i64> = 10_000..=600_000_000;

/// A driver that keeps only milliseconds, as those for JavaScript do, loses less than this.
const TRUNCATION_MICROS: u64 = 1_000;

/// The places at which times are shifted, each with the shortest shift in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shifts(BTreeMap<Place, i64>);

/// Returns the sum of the changes of the times at a place, unless a time has appeared or vanished.
fn shift(lines: &[Line], place: &Place) -> Option<i64> {
    let mut balance = 0;
    let mut sum = 0;
    for line in lines {
        for placed in line.atoms() {
            if let (true, Atom::Time(micros)) = (placed.0 == *place, &placed.1) {
                balance += line.sign;
                sum += i128::from(line.sign) * i128::from(*micros);
            }
        }
    }
    i64::try_from(sum).ok().filter(|_| balance == 0)
}

/// Returns the shortest shift at a place, if each process shifts it by the same interval whenever it
/// runs, and not because time passes while it does.
fn shortest_shift(samples: &[Sample], place: &Place) -> Option<i64> {
    let mut alone = BTreeMap::new();
    for sample in samples {
        if let [only] = &sample.order[..] {
            alone.insert(only, shift(&sample.lines, place)?);
        }
    }
    let mut has_accumulated = false;
    // The earlier runs of an order precede it, so the last one of each length is its prefix.
    let mut prefixes: BTreeMap<usize, (i64, i64)> = BTreeMap::new();
    for sample in samples {
        let parts = sample.order.iter().map(|name| alone.get(name).copied());
        let parts: Vec<i64> = parts.collect::<Option<_>>()?;
        let sum = shift(&sample.lines, place)?;
        let expected = parts.iter().try_fold(0, |a: i64, b| a.checked_add(*b))?;
        if expected.abs_diff(sum) > TRUNCATION_MICROS * parts.len() as u64 {
            return None;
        }
        if let Some(last) = parts.last()
            && let Some((before, duration)) = prefixes.get(&(parts.len() - 1))
        {
            let turn = sample.duration_micros - duration;
            has_accumulated |= *before != 0 && last.saturating_abs() / 2 > turn;
        }
        prefixes.insert(parts.len(), (sum, sample.duration_micros));
    }
    let lengths = alone.values().map(|shift| shift.saturating_abs());
    let shortest = lengths.filter(|length| *length > 0).min()?;
    (has_accumulated && LENGTHS_MICROS.contains(&shortest)).then_some(shortest)
}

impl Shifts {
    /// `perturbed` holds the changes of the run that repeats the first complete sample.
    pub(crate) fn learn(samples: &[Sample], perturbed: Option<&[Line]>) -> Shifts {
        let Some(base) = samples.iter().find(|sample| sample.is_complete) else {
            return Shifts::default();
        };
        let removed = base.lines.iter().filter(|line| line.sign < 0);
        let times = removed
            .flat_map(Line::atoms)
            .filter(|a| matches!(a.1, Atom::Time(_)));
        let places: BTreeSet<&Place> = times.map(|(place, _)| place).collect();
        let shifted = places.into_iter().filter_map(|place| {
            let own = shift(&base.lines, place)?;
            let repeated = perturbed.map_or(Some(own), |lines| shift(lines, place))?;
            let agrees = own.abs_diff(repeated) < TRUNCATION_MICROS;
            let shortest = shortest_shift(samples, place).filter(|_| agrees)?;
            Some((place.clone(), shortest))
        });
        Shifts(shifted.collect())
    }

    /// Adds a line for the sum of the shifts at each place.
    pub(crate) fn append_to(&self, lines: &mut Vec<Line>) {
        for (place, shortest) in &self.0 {
            let sum = shift(lines, place);
            // `greatest(expires, now())` lets a little of the clock in.
            let steps = sum.map(|sum| (sum as f64 / *shortest as f64).round() as i64);
            let atom = steps.map_or(Atom::Null, |n| Atom::Number(n.to_string().into(), false));
            let own = Place {
                path: format!("the change of {}", place.path),
                ..place.clone()
            };
            lines.push(Line {
                source: Source::Shift,
                table: Arc::clone(&place.table),
                sign: 1,
                cells: vec![Cell {
                    column: Arc::clone(&place.column),
                    value: sum.map_or(Value::Null, |s| {
                        format!("{} s", (s as f64 / 1e4).round() / 1e2).into()
                    }),
                    atoms: vec![(own, atom)],
                    subject: Subject::Column(Arc::clone(&place.table), Arc::clone(&place.column)),
                }],
            });
        }
    }
}
