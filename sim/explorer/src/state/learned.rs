//! What a search accumulates, and undo does not forget.
//!
//! The types differ in how the threads of a parallel search combine them. Each thread must know all
//! that is [`Learned`] while it searches. [`Findings`] and [`Counters`] are merged at the end.

use rowlock_engine::discovery;

/// Something that a search assumes never happens, until a step shows that it does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact {
    /// An error has named sessions, which rules out symmetry reduction.
    IdentityObserved,
    /// A process has read its name or drawn a random number.
    NameObserved,
    /// A monitor has seen a name or a generated UUID in an event.
    IdentifierInEvent,
    /// A process has started a sleep that takes time.
    Slept,
    /// A process has read its clock, and the server has been informed.
    ClockObserved,
}

/// The facts that steps have revealed. The fields are private, so that every change reaches
/// [`discovery::record`] and with it the other threads.
#[derive(Debug, Default)]
pub(crate) struct Learned {
    /// One bit for each [`Fact`].
    facts: u8,
}

impl Learned {
    #[inline]
    pub(crate) fn knows(&self, fact: Fact) -> bool {
        self.facts & (1 << fact as u8) != 0
    }

    /// Records a fact, and returns whether it is new.
    #[inline]
    pub(crate) fn learn(&mut self, fact: Fact) -> bool {
        let is_new = !self.knows(fact);
        if is_new {
            self.facts |= 1 << fact as u8;
            discovery::record();
        }
        is_new
    }
}

/// Whether something has happened in any execution. No reduction depends on these.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Whether processes have conflicted: one blocked, was aborted, or accessed an object that
    /// another had written on the same path.
    pub(crate) has_contention: bool,
    /// Whether a preemption has been enabled in some state.
    pub(crate) has_preemption: bool,
    /// Whether a statement has had a preemption point while the budget allowed a preemption. Unlike
    /// `has_preemption`, this does not depend on the reductions, and no pass resets it.
    pub(crate) has_preemption_point: bool,
    /// Whether a process other than an external program has started a sleep that takes time.
    pub(crate) has_sleep: bool,
    /// Whether the clock budget has enabled an advance in some state.
    pub(crate) has_clock_advance: bool,
    /// Whether a process has asked for another round while `Bounds::rounds` limited them.
    pub(crate) has_further_round: bool,
    /// Whether a clock experiment has found more deadlines than the clock stops at.
    pub(crate) has_skipped_deadlines: bool,
    /// Whether a clock experiment has found the end of a window, such as the current hour.
    pub(crate) has_window: bool,
    /// Whether the bound on delays has disabled a choice.
    pub(crate) has_more_delays: bool,
    /// Whether a run has had a deadlock, and has passed `no race` all the same.
    pub(crate) has_harmless_deadlock: bool,
    /// Whether a script could reach a server timeout without the clock budget.
    pub(crate) has_timeouts: bool,
    /// Whether such a timeout was further away than the longest delay.
    pub(crate) has_longer_timeouts: bool,
    /// Whether a timeout could end a cycle of waits before a deadlock check.
    pub(crate) has_timed_out_cycle: bool,
    /// Whether a script has stopped with an unhandled error in a run that had reached a timeout without the
    /// clock budget.
    pub(crate) has_timed_out_script: bool,
    /// Whether a client has waited because all server connections of the pooler were in use.
    pub(crate) has_exhausted_pool: bool,
    /// For each monitor, whether it has reported its required event.
    pub(crate) occurred: Vec<bool>,
}

impl Findings {
    /// Returns all flags in a fixed order.
    pub(crate) fn flags(&mut self) -> impl Iterator<Item = &mut bool> {
        // A field that is added must be merged too, so this pattern names them all.
        let Findings {
            has_contention,
            has_preemption,
            has_preemption_point,
            has_sleep,
            has_clock_advance,
            has_further_round,
            has_skipped_deadlines,
            has_window,
            has_more_delays,
            has_harmless_deadlock,
            has_timeouts,
            has_longer_timeouts,
            has_timed_out_cycle,
            has_timed_out_script,
            has_exhausted_pool,
            occurred,
        } = self;
        [
            has_contention,
            has_preemption,
            has_preemption_point,
            has_sleep,
            has_clock_advance,
            has_further_round,
            has_skipped_deadlines,
            has_window,
            has_more_delays,
            has_harmless_deadlock,
            has_timeouts,
            has_longer_timeouts,
            has_timed_out_cycle,
            has_timed_out_script,
            has_exhausted_pool,
        ]
        .into_iter()
        .chain(occurred)
    }
}

/// The statistics of a search.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    /// The number of statements submitted.
    pub(crate) statements: u64,
    /// The number of statements that blocked.
    pub(crate) waits: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_is_a_discovery_and_a_repetition_is_none() {
        let mut learned = Learned::default();
        let mut is_discovery = |change: fn(&mut Learned)| {
            let before = discovery::count();
            change(&mut learned);
            discovery::count() > before
        };
        assert!(is_discovery(|l| assert!(l.learn(Fact::Slept))));
        assert!(!is_discovery(|l| assert!(!l.learn(Fact::Slept))));
        assert!(is_discovery(|l| assert!(l.learn(Fact::ClockObserved))));
        assert!(!learned.knows(Fact::NameObserved));
    }
}
