//! Replaces the values that a program generates by symbols, so that its runs can be compared.
//!
//! A *token* is a UUID or a timestamp in a request or a reply. A token that is equal in two runs
//! with the same inputs is a constant. A UUID that differs was generated. A timestamp that differs
//! is a reading of the clock plus a fixed offset, which is inferred from the periods in which the
//! program was running. Any other difference means that the program is not deterministic.
//!
//! A *symbol* describes one generated token, such as "the first clock reading plus 30 seconds". In
//! a recording, a reserved UUID or timestamp, its *placeholder*, takes its place. Each run and each
//! simulated process *binds* the symbols to values of its own.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use rowlock_oracle::varying;

use super::tokens::{SECOND, Token, Tokens, uuid_version};
use super::virtual_clock::VirtualClock;

/// A value that the program generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symbol {
    /// A new UUID. Those of version 7 ascend with time.
    Uuid { is_time_ordered: bool },
    /// A reading of the clock, numbered by its first use, plus an offset.
    Timestamp { reading: usize, offset_micros: i64 },
}

/// The first of the UUIDs that serve as placeholders for generated UUIDs. No program uses them.
/// Because a placeholder is a valid UUID, a request that contains one needs no special type.
const UUID_PLACEHOLDERS: u128 = 0xffff_ffff_ffff_4fff_bfff_ffff_0000_0000;
/// The first of the timestamps that serve as placeholders for generated timestamps. It is in the
/// year 7770, so no program uses it.
const TIMESTAMP_PLACEHOLDERS: i64 = 183_040_000_001 * SECOND + 777_777;

impl Symbol {
    /// Returns the reserved UUID or timestamp that represents this symbol in a recording, if the
    /// symbol has the number `index`.
    pub(super) fn placeholder(self, index: usize) -> Token {
        match self {
            Symbol::Uuid { .. } => Token::Uuid(UUID_PLACEHOLDERS + index as u128),
            Symbol::Timestamp { .. } => {
                Token::Timestamp(TIMESTAMP_PLACEHOLDERS + index as i64 * SECOND)
            }
        }
    }
}

/// If `token` is one of the reserved UUIDs or timestamps that represent generated values in a
/// recording, returns the number of its symbol.
pub(super) fn symbol_index(token: Token) -> Option<usize> {
    let index = match token {
        Token::Uuid(uuid) => u32::try_from(uuid.checked_sub(UUID_PLACEHOLDERS)?).ok()?,
        Token::Timestamp(micros) => {
            let distance = micros.checked_sub(TIMESTAMP_PLACEHOLDERS)?;
            u32::try_from(distance / SECOND)
                .ok()
                .filter(|_| distance % SECOND == 0)?
        }
    };
    Some(index as usize)
}

/// Maps the placeholders of a recording to the UUIDs and timestamps that one run of a program, or
/// one simulated process, has generated, and back.
#[derive(Debug, Default)]
pub(super) struct Bindings {
    /// Each generated UUID or timestamp, as a description of how it was generated and its actual
    /// value. The index is the number of its placeholder.
    symbols: Vec<(Symbol, Token)>,
    /// The index in `symbols` for each generated value. Several timestamps may share an index.
    numbers: HashMap<Token, usize>,
    /// The time of each reading of the clock, in microseconds since 1970.
    readings: Vec<i64>,
    /// The timestamps that the run has sent or received as constants.
    constant_times: HashSet<i64>,
}

impl Bindings {
    pub(super) fn len(&self) -> usize {
        self.symbols.len()
    }

    /// Returns the descriptions of the generated UUIDs and timestamps whose placeholders have the
    /// number `start` or higher.
    pub(super) fn symbols_from(&self, start: usize) -> Vec<Symbol> {
        self.symbols[start..].iter().map(|(s, _)| *s).collect()
    }

    pub(super) fn readings(&self) -> &[i64] {
        &self.readings
    }

    /// Adds a generated UUID or timestamp, and assigns it the next placeholder number. `symbol`
    /// describes how `value` was generated.
    pub(super) fn push(&mut self, symbol: Symbol, value: Token) {
        if let (
            Symbol::Timestamp {
                reading,
                offset_micros,
            },
            Token::Timestamp(micros),
        ) = (symbol, value)
            && reading == self.readings.len()
        {
            self.readings.push(micros - offset_micros);
        }
        self.numbers.insert(value, self.symbols.len());
        self.symbols.push((symbol, value));
    }

    /// Remembers a timestamp that the run has sent or received as a constant, so that it is not
    /// mistaken for a clock reading later. `recorded` is the value as it appears in the recording.
    /// Placeholders and UUIDs are ignored.
    pub(super) fn note(&mut self, recorded: Token) {
        if let Token::Timestamp(micros) = recorded
            && symbol_index(recorded).is_none()
        {
            self.constant_times.insert(micros);
        }
    }

    /// Replaces a placeholder by its value. Other tokens are unchanged.
    pub(super) fn value_of(&self, token: Token) -> Token {
        let bound = symbol_index(token).and_then(|index| self.symbols.get(index));
        bound.map_or(token, |(_, value)| *value)
    }

    /// Replaces the placeholders in a recorded text by their values.
    pub(super) fn instantiate(&self, text: &Arc<str>) -> Arc<str> {
        text.map_tokens(&mut |token| self.value_of(token))
    }

    /// Replaces the value of a symbol by its placeholder. Other tokens are unchanged.
    pub(super) fn placeholder_of(&self, token: Token) -> Token {
        self.numbers
            .get(&token)
            .map_or(token, |index| self.symbols[*index].0.placeholder(*index))
    }

    /// Returns whether a UUID or timestamp that a repeated run has sent (`actual`) fits the
    /// `recorded` one. If that is a placeholder without a value yet, `actual` becomes its value.
    /// `upcoming` yields the symbols that the recording introduces next.
    pub(super) fn match_recorded(
        &mut self,
        actual: Token,
        recorded: Token,
        upcoming: &mut dyn Iterator<Item = Symbol>,
    ) -> bool {
        let Some(index) = symbol_index(recorded) else {
            self.note(recorded);
            return actual == recorded;
        };
        match (self.symbols.get(index), actual) {
            (Some((_, value)), Token::Uuid(_)) => *value == actual,
            // Accept any timestamp. Two readings of a coarse clock may have been equal by chance in
            // the recorded run, and so share a symbol, but differ in this run.
            (Some(_), Token::Timestamp(_)) => {
                self.numbers.insert(actual, index);
                true
            }
            (None, _) => upcoming.next().map(|new| self.push(new, actual)).is_some(),
        }
    }
}

/// Merges the HTTP response bodies or the printed output of two runs into the text to record.
/// Generated UUIDs and timestamps become placeholders. Whatever else differs is masked instead of
/// being an error, because it never reaches the database.
pub(super) fn generalize(texts: [&Arc<str>; 2], bindings: [&Bindings; 2]) -> Arc<str> {
    let [first, second] =
        [0, 1].map(|side| texts[side].map_tokens(&mut |t| bindings[side].placeholder_of(t)));
    varying::mask(&first, &second)
}

/// One of the two runs whose UUIDs and timestamps are compared to find the generated ones.
pub(super) struct Side<'a> {
    pub(super) bindings: &'a mut Bindings,
    /// The ranges of time in which this run may have read its wall clock, oldest first, in
    /// microseconds since 1970. Both compared runs have equally many ranges.
    pub(super) active: &'a [RangeInclusive<i64>],
    /// The run's virtual wall clock, or `None` if the program has the real clock.
    pub(super) clock: Option<&'a VirtualClock>,
}

impl Side<'_> {
    /// Returns whether a timestamp in whole seconds that both runs send is a constant and not a
    /// clock reading, even if it equals the current second. For example, a worker may pause until
    /// its lease expires, and then send the expiry time that it had read from the database.
    ///
    /// This can be decided only with a virtual clock. With the real one, a reading can equal a
    /// constant by chance.
    fn is_constant(&self, micros: i64) -> bool {
        self.clock.is_some_and(|clock| {
            self.bindings.constant_times.contains(&micros) || !clock.was_read_in_second(micros)
        })
    }
}

/// The units of which the offset from a clock reading to a timestamp must be a multiple to be
/// recognized: a second, or failing that, 50 ms.
const OFFSET_UNITS: [i64; 2] = [SECOND, SECOND / 20];

/// Returns what to record where two runs sent these UUIDs or timestamps: the value itself if it is
/// a constant, or a placeholder if it was generated. Returns `None` if the values differ and are
/// neither new UUIDs nor clock readings, which means that the program is nondeterministic.
pub(super) fn unify(sides: &mut [Side<'_>; 2], tokens: [Token; 2]) -> Option<Token> {
    let known = [0, 1].map(|side| sides[side].bindings.numbers.get(&tokens[side]).copied());
    if let [Some(index), Some(other)] = known
        && index == other
    {
        return Some(sides[0].bindings.symbols[index].0.placeholder(index));
    }
    let symbol = match tokens {
        [Token::Uuid(a), Token::Uuid(b)] if a == b => return Some(tokens[0]),
        [Token::Uuid(a), Token::Uuid(b)] => {
            let version = uuid_version(a).filter(|v| Some(*v) == uuid_version(b))?;
            let is_new = known == [None, None] && matches!(version, 1 | 4 | 6 | 7);
            is_new.then_some(Symbol::Uuid {
                is_time_ordered: version >= 6,
            })?
        }
        [Token::Timestamp(a), Token::Timestamp(b)] => match timestamp_symbol(sides, [a, b]) {
            Some(symbol) => symbol,
            None if a == b => {
                for side in sides {
                    side.bindings.note(tokens[0]);
                }
                return Some(tokens[0]);
            }
            None => return None,
        },
        _ => return None,
    };
    let symbols = &sides[0].bindings.symbols;
    let is_same = |(known, _): &(Symbol, Token)| {
        *known == symbol && matches!(symbol, Symbol::Timestamp { .. })
    };
    let index = symbols.iter().position(is_same).unwrap_or(symbols.len());
    for (side, token) in sides.iter_mut().zip(tokens) {
        if index == side.bindings.len() {
            side.bindings.push(symbol, token);
        } else {
            side.bindings.numbers.insert(token, index);
        }
    }
    Some(symbol.placeholder(index))
}

/// Tries to express the timestamps that two runs sent at the same point as a clock reading plus an
/// offset that is the same in both, such as 30 seconds for a lease. Returns `None` if they are a
/// constant or no round offset fits.
fn timestamp_symbol(sides: &[Side<'_>; 2], times: [i64; 2]) -> Option<Symbol> {
    let precision = [SECOND, 1_000]
        .into_iter()
        .find(|unit| times.iter().all(|time| time % unit == 0))
        .unwrap_or(1);
    // The runs are at least a millisecond apart, so only readings in whole seconds can be equal.
    let is_equal = times[0] == times[1];
    if is_equal && (precision != SECOND || sides[0].is_constant(times[0])) {
        return None;
    }
    let [first, second] = [0, 1].map(|side| &sides[side].bindings.readings);
    let derived = first
        .iter()
        .zip(second)
        .enumerate()
        .rev()
        .find_map(|(reading, (a, b))| {
            let offset_micros = times[0].checked_sub(*a)?;
            let fits = Some(offset_micros) == times[1].checked_sub(*b)
                && offset_micros % (SECOND / 10) == 0;
            (fits && precision != SECOND).then_some(Symbol::Timestamp {
                reading,
                offset_micros,
            })
        });
    if derived.is_some() {
        return derived;
    }
    let periods = || (0..sides[0].active.len()).rev();
    let (period, offset_micros) = OFFSET_UNITS.iter().find_map(|unit| {
        periods().find_map(|period| {
            // The offsets for which the reading lies within the period, in both runs.
            let bounds = [0, 1].map(|side| {
                let active = &sides[side].active[period];
                let earliest = active.start() - precision + 1;
                let latest = active.end();
                (
                    times[side].saturating_sub(*latest),
                    times[side].saturating_sub(earliest),
                )
            });
            let offsets = bounds[0].0.max(bounds[1].0)..=bounds[0].1.min(bounds[1].1);
            Some((period, roundest(&offsets, *unit)?))
        })
    })?;
    if is_equal && offset_micros != 0 {
        return None;
    }
    // Two readings of a clock in milliseconds or seconds can be equal by chance. To get the same
    // symbols every time, all such readings in one active period count as one reading.
    let active = &sides[0].active[period];
    let is_in_period = |time: &i64| {
        time % precision == 0 && (active.start() - precision + 1..=*active.end()).contains(time)
    };
    let reading = first
        .iter()
        .rposition(is_in_period)
        .filter(|_| precision > 1);
    Some(Symbol::Timestamp {
        reading: reading.unwrap_or(first.len()),
        offset_micros,
    })
}

/// Returns the multiple of `unit` in `range` that a programmer most likely wrote.
fn roundest(range: &RangeInclusive<i64>, unit: i64) -> Option<i64> {
    if range.contains(&0) {
        return Some(0);
    }
    [60 * unit, 10 * unit, 5 * unit, unit]
        .into_iter()
        .find_map(|step| {
            let multiple = range
                .start()
                .checked_add(range.start().checked_neg()?.rem_euclid(step))?;
            range.contains(&multiple).then_some(multiple)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_800_000_000 * SECOND;

    /// Unifies timestamps, given relative to `START`, for two runs that were active for 3 ms, at 0
    /// and 10 ms and again at 20 and 30 ms.
    fn symbols_of(pairs: &[[i64; 2]]) -> Option<Vec<(usize, i64)>> {
        let periods = |at: i64| [at, at + 20_000].map(|at| START + at..=START + at + 3_000);
        let active = [periods(0), periods(10_000)];
        let mut first = Bindings::default();
        let mut second = Bindings::default();
        let mut sides = [
            Side {
                bindings: &mut first,
                active: &active[0],
                clock: None,
            },
            Side {
                bindings: &mut second,
                active: &active[1],
                clock: None,
            },
        ];
        for pair in pairs {
            unify(&mut sides, pair.map(|time| Token::Timestamp(START + time)))?;
        }
        let symbols = first
            .symbols_from(0)
            .into_iter()
            .map(|symbol| match symbol {
                Symbol::Timestamp {
                    reading,
                    offset_micros,
                } => (reading, offset_micros),
                Symbol::Uuid { .. } => unreachable!(),
            });
        Some(symbols.collect())
    }

    #[test]
    fn a_timestamp_is_a_reading_plus_an_offset() {
        let lease = 30 * SECOND;
        let pairs = [
            [101, 10_207],
            [101 + lease, 10_207 + lease],
            [20_555 - lease, 31_001 - lease],
            [101, 10_207],
        ];
        assert_eq!(
            symbols_of(&pairs),
            Some(vec![(0, 0), (0, lease), (1, -lease)])
        );
    }

    #[test]
    fn equal_timestamps_are_constants() {
        assert_eq!(symbols_of(&[[5 * SECOND; 2], [1_500; 2]]), Some(vec![]));
    }

    #[test]
    fn an_expiry_does_not_become_a_reading_when_its_time_comes() {
        let expiry = Token::Timestamp(START + 30 * SECOND);
        // Each step is the second at which both runs send the expiry, and whether they read the clock.
        let is_constant_after = |steps: &[(i64, bool)]| {
            let mut clock = VirtualClock::new(START, 13_100);
            clock.note_reading();
            let mut bindings = [Bindings::default(), Bindings::default()];
            let mut recorded = None;
            for (second, reads_clock) in steps {
                clock.set(START + second * SECOND);
                if *reads_clock {
                    clock.note_reading();
                }
                let active = clock.periods();
                let mut sides = bindings.each_mut().map(|bindings| Side {
                    bindings,
                    active: &active,
                    clock: Some(&clock),
                });
                recorded = unify(&mut sides, [expiry; 2]);
            }
            recorded.unwrap() == expiry
        };
        assert!(is_constant_after(&[(0, true), (30, true)]));
        assert!(is_constant_after(&[(30, false)]));
        assert!(!is_constant_after(&[(30, true)]));
    }

    #[test]
    fn readings_of_a_millisecond_clock_in_one_period_are_merged() {
        let pairs = [[1_000, 11_000], [2_000, 11_000], [21_000, 32_000]];
        assert_eq!(symbols_of(&pairs), Some(vec![(0, 0), (1, 0)]));
    }

    #[test]
    fn a_random_offset_is_not_explained() {
        assert_eq!(symbols_of(&[[3 * SECOND + 7, 4 * SECOND + 600_001]]), None);
    }
}
