//! Decides whether the processes can finish if time may pass without limit.
//!
//! The bounds on clock advances and sleeps keep the state graph finite, but real time does not
//! stop. A state in which the processes wait for a lease to expire or for a sleep to end therefore
//! does not violate `can finish`. This search continues from such a state, beyond the bounds and
//! without faults, until all processes have finished. It checks no property and leaves no trace.

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashSet;

use crate::error::ExploreError;
use crate::state::choices::is_work;
use crate::state::global::{Budget, GlobalState, PathAbort};
use crate::state::sleeps::FOREVER_MICROS;

/// The number of states after which one search gives up. A loop that sleeps has infinitely many,
/// because the time is part of the state.
const STATES_MAX: usize = 5_000;

/// Whether all processes can finish from some state, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prospect {
    NeverFinishes,
    /// No way to finish was found, but the search was not exhaustive.
    Unknown,
    Finishes,
}

/// Decides whether all processes can finish from a state if the clock may advance without limit. It
/// remembers the states from which they cannot, so that later searches skip those.
#[derive(Debug, Default)]
pub(crate) struct OvertimeSearch {
    /// The fingerprints of the states from which the processes never finish.
    hopeless: FxHashSet<u128>,
}

impl OvertimeSearch {
    /// Searches from the current state, which is restored afterwards.
    pub(crate) fn run(&mut self, global: &mut GlobalState) -> Result<Prospect, ExploreError> {
        // What happens beyond the bounds must not count as covered.
        let monitors = std::mem::take(&mut global.monitors);
        let histories: Vec<usize> = global.tries.iter().map(|trie| trie.len()).collect();
        let contended = global.findings.has_contention;
        // The search normally also advances the clock just to give sorted timestamps different
        // values. That advance is always enabled, so without a budget it would make the state space
        // infinite.
        let separates = std::mem::take(&mut global.config.separates_sorted_times);
        let mark = global.mark();
        let prospect = self.search(global);
        global.undo_to(mark);
        global.findings.has_contention = contended;
        global.config.separates_sorted_times = separates;
        global.monitors = monitors;
        let mut has_grown = false;
        for (trie, len) in global.tries.iter_mut().zip(histories) {
            has_grown |= trie.len() > len;
            trie.truncate(len);
        }
        if has_grown {
            // Fingerprints contain node ids, and those of the removed nodes will be reused.
            self.hopeless.clear();
        }
        prospect
    }

    fn search(&mut self, global: &mut GlobalState) -> Result<Prospect, ExploreError> {
        global.set_budget(time_only());
        let mut visited = FxHashSet::from_iter([global.fingerprint()]);
        let mut is_exhaustive = true;
        let mut stack = vec![(global.mark(), next_choices(global))];
        while let Some((mark, choices)) = stack.last_mut() {
            let Some(choice) = choices.pop() else {
                stack.pop();
                continue;
            };
            global.undo_to(*mark);
            match global.apply(choice) {
                Ok(()) => {}
                Err(PathAbort::Error(error)) => return Err(error),
                Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => {
                    is_exhaustive = false;
                    continue;
                }
            }
            if global.is_complete() {
                return Ok(Prospect::Finishes);
            }
            global.set_budget(time_only());
            let fingerprint = global.fingerprint();
            if !self.hopeless.contains(&fingerprint) && visited.insert(fingerprint) {
                if visited.len() > STATES_MAX {
                    return Ok(Prospect::Unknown);
                }
                stack.push((global.mark(), next_choices(global)));
            }
        }
        if !is_exhaustive {
            return Ok(Prospect::Unknown);
        }
        self.hopeless.extend(visited);
        Ok(Prospect::NeverFinishes)
    }
}

/// Returns the enabled choices, with the one to try first at the end: work comes before clock
/// advances, and a long advance before a short one.
fn next_choices(global: &mut GlobalState) -> Vec<Choice> {
    let mut choices = Vec::new();
    global.choices(&mut choices);
    choices.retain(|choice| !matches!(choice, Choice::Advance(by) if *by >= FOREVER_MICROS));
    choices.sort_by_key(|choice| is_work(*choice));
    choices
}

/// Returns a budget that allows no faults and one clock advance. The search restores it after every
/// step, so time can pass without limit.
fn time_only() -> Budget {
    Budget {
        clock: 1,
        ..Budget::default()
    }
}
