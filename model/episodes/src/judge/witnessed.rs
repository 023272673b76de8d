//! What the runs with exact timers have shown so far, so that later runs may skip the same waits.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::fault::FaultKind;

use super::suggestion::{Question, Subject, Suggestion};
use crate::plan::{JobState, Place};
use crate::time::HOUR;

/// The number of steps from which the result of a witness also serves the other kinds of faults, if its fault is
/// [traceless](Subject::is_traceless). Each kind repeats a cheaper one, so that their series can run side by side.
const SHARED_STEPS: u64 = 10_000;

/// The questions that witnesses have answered. All times are in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Witnessed {
    /// The longest wait for which each question has been decided.
    answered: BTreeMap<(Question, Subject), i64>,
    /// The rows in which a job is known to be repeated.
    repeating: BTreeSet<FaultKind>,
    /// The places at which no witness could repeat a fault. A skip may have rescued the job there.
    unreached: BTreeSet<(FaultKind, Place)>,
    shared: Shared,
}

/// The results that hold for every kind of fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Shared {
    /// The longest wait after which a job in each state was recovered.
    recoveries: BTreeMap<JobState, i64>,
    /// The states in which a job has waited through a whole horizon, each with whether no skip had preceded that.
    dormant: BTreeMap<JobState, bool>,
}

fn raise<K: Ord, V: Ord + Copy>(map: &mut BTreeMap<K, V>, key: K, value: V) {
    let known = map.entry(key).or_insert(value);
    *known = value.max(*known);
}

impl Witnessed {
    /// Returns whether `suggestion` needs no witness of its own. A recovery that takes more than twice as long as a
    /// witnessed one may have another cause, and needs one.
    pub(crate) fn covers(&self, suggestion: &Suggestion) -> bool {
        let question = suggestion.question;
        if question != Question::Recovery && self.repeats(suggestion.kind) {
            return true;
        }
        suggestion.subjects.iter().all(|(subject, waited)| {
            let known = self.answered.get(&(question, subject.clone()));
            match question {
                Question::Recovery => {
                    let shared = self.shared.recoveries.get(&subject.state);
                    let longest = known.max(shared.filter(|_| subject.is_traceless()));
                    longest.is_some_and(|micros| *waited <= micros.saturating_mul(2))
                }
                Question::Repetition => {
                    known.is_some_and(|micros| *waited <= micros.saturating_mul(2).max(HOUR))
                }
                Question::Rest => known.is_some() || self.is_dormant(&subject.state, true),
            }
        })
    }

    /// Records that a witness of `steps` steps has decided `suggestion`.
    pub(crate) fn add(&mut self, suggestion: &Suggestion, steps: u64) {
        self.give_up(suggestion);
        let is_recovered = match suggestion.question {
            Question::Recovery => true,
            Question::Repetition => self.repeats(suggestion.kind),
            Question::Rest => false,
        };
        for (subject, waited) in &suggestion.subjects {
            let state = subject.state.clone();
            match suggestion.question {
                _ if is_recovered && !subject.is_remembered => {
                    raise(
                        &mut self.answered,
                        (Question::Recovery, subject.clone()),
                        *waited,
                    );
                    if steps >= SHARED_STEPS && subject.is_traceless() {
                        raise(&mut self.shared.recoveries, state, *waited);
                    }
                }
                Question::Rest if !self.repeats(suggestion.kind) => self.add_dormant(state, true),
                _ => {}
            }
        }
    }

    /// Records that `suggestion` is not to get another witness. Its row must say so, unless it has been decided.
    pub(crate) fn give_up(&mut self, suggestion: &Suggestion) {
        for (subject, waited) in &suggestion.subjects {
            raise(
                &mut self.answered,
                (suggestion.question, subject.clone()),
                *waited,
            );
        }
    }

    pub(crate) fn add_unreached(&mut self, kind: FaultKind, place: Place) {
        self.unreached.insert((kind, place));
    }

    /// Iterates over the places at which only a run with skips has recovered from a fault of this `kind`.
    pub(crate) fn unreached(&self, kind: FaultKind) -> impl Iterator<Item = Place> {
        let own = self.unreached.iter().filter(move |(it, _)| *it == kind);
        own.map(|(_, place)| *place)
    }

    /// Returns whether a job is known to be repeated in the row of this kind of `fault`.
    pub(crate) fn repeats(&self, fault: Option<FaultKind>) -> bool {
        fault.is_some_and(|kind| self.repeating.contains(&kind))
    }

    pub(super) fn add_repetition(&mut self, kind: FaultKind) {
        self.repeating.insert(kind);
    }

    /// Returns whether a job in `state` has waited through a horizon. If that `must_be_exact`, no skip has preceded it.
    pub(super) fn is_dormant(&self, state: &JobState, must_be_exact: bool) -> bool {
        let is_exact = self.shared.dormant.get(state);
        is_exact.is_some_and(|is_exact| *is_exact || !must_be_exact)
    }

    pub(super) fn add_dormant(&mut self, state: JobState, is_exact: bool) {
        raise(&mut self.shared.dormant, state, is_exact);
    }

    /// Returns whether a later `copy` has a further result that serves other kinds of faults.
    pub(crate) fn lacks_shared_result_of(&self, copy: &Witnessed) -> bool {
        let mut both = self.clone();
        both.merge(copy.clone());
        both.shared != self.shared
    }

    pub(crate) fn merge(&mut self, other: Witnessed) {
        for (key, micros) in other.answered {
            raise(&mut self.answered, key, micros);
        }
        for (state, micros) in other.shared.recoveries {
            raise(&mut self.shared.recoveries, state, micros);
        }
        for (state, is_exact) in other.shared.dormant {
            self.add_dormant(state, is_exact);
        }
        self.repeating.extend(other.repeating);
        self.unreached.extend(other.unreached);
    }
}
