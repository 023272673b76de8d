//! Moves the clock advances of a counterexample away from the deadlines that follow them.
//!
//! The search stops the clock 1 ms before a deadline. Statements take time on a real server, so a
//! replay there would miss that moment. Usually the violation occurs at any time in a longer
//! interval, and the middle of that interval is the easiest to reproduce.

use rowlock_model::Property;
use rowlock_model::schedule::Choice;

use crate::property::check::PropertyChecker;
use crate::state::global::GlobalState;
use crate::state::stops::MARGIN_MICROS;

/// The margin that a clock advance in a counterexample should have, in microseconds. If the
/// violation still occurs when the advance is this much longer, the advance is not changed.
const DELAY_MICROS: i64 = 20_000;

impl GlobalState {
    /// Makes a counterexample less sensitive to timing, so that it can be reproduced on a real
    /// server. If a clock advance in `path` cannot be slightly longer without losing the violation,
    /// it is shortened to about the middle of the range of lengths that still violate `property`.
    /// An advance by the maximum delay is shortened too, if possible. Returns whether the path has
    /// changed.
    pub(crate) fn add_slack(
        &mut self,
        checks: &mut PropertyChecker,
        path: &mut Vec<Choice>,
        property: &Property,
    ) -> bool {
        // A program would have to be run again for each attempt.
        if !self.config.has_clock_budget || self.config.has_programs {
            return false;
        }
        let original = path.clone();
        let counters = self.counters;
        let longest = self.max_delay_micros();
        let mut fails = |path: &Vec<Choice>| {
            self.replay(checks, path).is_ok_and(|replayed| {
                replayed.schedule.events.len() == path.len()
                    && replayed
                        .violation
                        .is_some_and(|(found, _)| found == *property)
            })
        };
        for at in (0..path.len()).rev() {
            // The search takes the longest delay when it does not know how much time is needed.
            if path[at] == Choice::Advance(longest) {
                let lengths = (0..32).map(|power| 1_000_000_i64 << power);
                let shorter = lengths.take_while(|micros| *micros < longest);
                let mut paths = shorter.map(|micros| with_advance(path, at, micros, false));
                if let Some(better) = paths.find(|path| fails(path)) {
                    *path = better;
                }
            }
            let Choice::Advance(by) = path[at] else {
                continue;
            };
            if fails(&with_advance(path, at, by + DELAY_MICROS, false)) {
                continue;
            }
            let mut attempt = |micros: i64| {
                let mut paths = [true, false].map(|keeps| with_advance(path, at, micros, keeps));
                paths
                    .iter_mut()
                    .find(|path| fails(path))
                    .map(std::mem::take)
            };
            let mut too_short = 0;
            let mut shortest = by;
            while shortest - too_short > MARGIN_MICROS.max((by - shortest) / 100) {
                let middle = too_short.midpoint(shortest);
                match attempt(middle) {
                    Some(_) => shortest = middle,
                    None => too_short = middle,
                }
            }
            let span = by - shortest;
            if span >= 4 * MARGIN_MICROS {
                let unit = 10_i64.pow((span / 4).ilog10());
                let middle = (shortest.midpoint(by) + unit / 2) / unit * unit;
                if let Some(better) = attempt(middle) {
                    *path = better;
                }
            }
        }
        self.counters = counters;
        *path != original
    }
}

/// Returns `path` with another length for the advance at index `at`. If `keeps_later_times`, the
/// next advance makes up for the difference.
fn with_advance(path: &[Choice], at: usize, micros: i64, keeps_later_times: bool) -> Vec<Choice> {
    let mut path = path.to_vec();
    let mut advances = path[at..].iter_mut().filter_map(|choice| match choice {
        Choice::Advance(by) => Some(by),
        _ => None,
    });
    if let Some(first) = advances.next() {
        let difference = std::mem::replace(first, micros) - micros;
        if let Some(next) = advances.next().filter(|_| keeps_later_times) {
            *next += difference;
        }
    }
    path
}
