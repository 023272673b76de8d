//! Decides whether a search that has found no violation is *vacuous*, which means that it has not
//! really tested anything. For example, no two processes ever touched the same row.

use rowlock_model::inconclusive::VacuousReason;

/// What the runs of a finished search have exercised, from which [`vacuity`] decides whether the
/// search has tested anything. The default value gives no reason to doubt that it has.
#[derive(Clone, Debug, Default)]
pub struct SearchFacts {
    /// Describes a part of a process that cannot have run as intended, such as invalid SQL whose error
    /// it has ignored.
    pub unexercised: Option<String>,
    /// The reason why the built-in check `no race` has no serial runs to compare with, if it has
    /// none. For example, a process never exits.
    pub uncompared: Option<VacuousReason>,
    /// The name of the first condition that must occur in some run, and has not.
    pub missed_condition: Option<String>,
    /// Whether some property is checked only at the end of a run, but no run has reached its end.
    pub lacks_end: bool,
    /// Whether a statement was left waiting for a sleep in SQL or for a server timeout, because the
    /// search was not allowed to advance the clock.
    pub waits_for_frozen_clock: bool,
    /// Whether the processes are expected to compete for a row or a lock.
    pub needs_contention: bool,
    /// Whether two processes may have competed for a row or a lock in some run.
    pub may_have_contention: bool,
    /// The number of processes that have sent a statement, if they were counted.
    pub active_processes: Option<usize>,
    /// Whether a process has sent a statement that writes.
    pub has_sent_write: bool,
    /// Whether a row may have been written, also by a function or a trigger.
    pub may_have_written: bool,
}

/// Returns the reason why a search that found no violation did not really test the code, for
/// example because no two processes conflicted. Returns `None` if there is no such reason. If
/// several apply, it returns the one that may have caused the others.
pub fn vacuity(facts: SearchFacts) -> Option<VacuousReason> {
    if let Some(description) = facts.unexercised {
        return Some(VacuousReason::NotExercised(description));
    }
    if let Some(reason) = facts.uncompared {
        return Some(reason);
    }
    if facts.needs_contention && facts.active_processes.is_some_and(|count| count < 2) {
        return Some(VacuousReason::TooFewActive);
    }
    if let Some(name) = facts.missed_condition {
        return Some(VacuousReason::NeverHappened(name));
    }
    if facts.lacks_end {
        return Some(VacuousReason::NoEnd);
    }
    if facts.waits_for_frozen_clock {
        return Some(VacuousReason::FrozenClock);
    }
    if facts.needs_contention && !facts.may_have_contention {
        return Some(VacuousReason::NoContention);
    }
    (facts.has_sent_write && !facts.may_have_written).then_some(VacuousReason::NoRowWritten)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_reported_once_the_earlier_ones_are_removed() {
        let uncompared = VacuousReason::NoSerialEnd("worker".into());
        let mut facts = SearchFacts {
            unexercised: Some("a step".into()),
            uncompared: Some(uncompared.clone()),
            missed_condition: Some("sold out".into()),
            lacks_end: true,
            waits_for_frozen_clock: true,
            needs_contention: true,
            may_have_contention: false,
            active_processes: Some(1),
            has_sent_write: true,
            may_have_written: false,
        };
        type Remedy = fn(&mut SearchFacts);
        let table: [(VacuousReason, Remedy); 8] = [
            (VacuousReason::NotExercised("a step".into()), |facts| {
                facts.unexercised = None
            }),
            (uncompared, |facts| facts.uncompared = None),
            (VacuousReason::TooFewActive, |facts| {
                facts.active_processes = Some(2)
            }),
            (VacuousReason::NeverHappened("sold out".into()), |facts| {
                facts.missed_condition = None
            }),
            (VacuousReason::NoEnd, |facts| facts.lacks_end = false),
            (VacuousReason::FrozenClock, |facts| {
                facts.waits_for_frozen_clock = false
            }),
            (VacuousReason::NoContention, |facts| {
                facts.may_have_contention = true
            }),
            (VacuousReason::NoRowWritten, |facts| {
                facts.may_have_written = true
            }),
        ];
        for (reason, remedy) in table {
            assert_eq!(vacuity(facts.clone()), Some(reason));
            remedy(&mut facts);
        }
        assert_eq!(vacuity(facts), None);
    }

    #[test]
    fn one_process_that_only_reads_is_enough_unless_contention_is_expected() {
        let facts = SearchFacts {
            active_processes: Some(1),
            ..SearchFacts::default()
        };
        assert_eq!(vacuity(facts), None);
    }
}
