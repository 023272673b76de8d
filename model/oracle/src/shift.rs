//! Finds the timestamp columns to which the processes add a fixed interval, as in
//! `expires = expires + '1 second'`. Such an addition is called a *shift*.
//!
//! Timestamps are compared with a tolerance, which would hide a lost update of a short interval: an
//! expiry that was extended by one second instead of two would count as equal. The sum of the added
//! intervals does not depend on the clock, so it is made part of the outcome and compared
//! separately.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use rowlock_model::Value;
use rowlock_model::finding::Subject;

use crate::lines::{Atom, Cell, Line, Place, Source};
use crate::outcome::Sample;

/// The range of intervals, in microseconds, whose additions to a timestamp are summed and compared
/// separately. If a longer interval is lost, the timestamp itself is off by more than the
/// tolerance.
const LENGTHS_MICROS: RangeInclusive<i64> = 10_000..=600_000_000;

/// The error that is tolerated for each addition to a timestamp, in microseconds. A driver that
/// keeps only milliseconds, as those for JavaScript do, loses less than this when it reads a
/// timestamp and writes it back.
const TRUNCATION_MICROS: u64 = 1_000;

/// The locations, such as columns, at which the processes add a fixed interval to a timestamp. Each
/// has the shortest interval that a process adds there, in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shifts(BTreeMap<Place, i64>);

/// Returns by how many microseconds a run has moved the timestamps at `place` in total: the sum of
/// the new values minus the sum of the old ones. Returns `None` if their number has changed, as
/// when a row is inserted or a `NULL` gets a value.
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

/// Returns the shortest interval, in microseconds, that a process adds to the timestamp at `place`.
/// Returns `None` unless the serial runs show that the intervals are fixed and add up.
///
/// That requires each serial run to move the timestamp by the sum of what its processes add when
/// they run alone. The interval must also be much longer than the process took to run. Otherwise,
/// the process may just be storing the current time.
fn shortest_shift(samples: &[Sample], place: &Place) -> Option<i64> {
    let mut alone = BTreeMap::new();
    for sample in samples {
        if let [only] = &sample.order[..] {
            alone.insert(only, shift(&sample.lines, place)?);
        }
    }
    let mut has_accumulated = false;
    // The samples list each order after its prefixes. The latest sample with one process fewer is
    // therefore the state before this sample's last process ran.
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
    /// Finds the timestamps to which the serial runs in `samples` add fixed intervals. `perturbed`
    /// has the changes of a later repetition of the first complete serial run. It must have added
    /// the same amount, or else the amount depends on the clock.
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

    /// Appends a synthetic line to a run's changes for each timestamp to which the processes add
    /// intervals. The line holds the total that the run has added, so that the total is compared
    /// like any other value.
    pub(crate) fn append_to(&self, lines: &mut Vec<Line>) {
        for (place, shortest) in &self.0 {
            let sum = shift(lines, place);
            // Round to a multiple of the shortest interval. With an expression such as
            // `greatest(expires, now()) + interval`, the sum also includes a little elapsed time.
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
