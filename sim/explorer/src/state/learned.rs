//! The information that a search accumulates over all runs, and keeps when it backtracks.
//!
//! The three types differ in how the threads of a parallel search combine them. [`Learned`] affects
//! the search itself, so each thread must receive what the others learn while it searches.
//! [`Findings`] and [`Counters`] are only merged at the end.

use rowlock_engine::discovery;

/// Something that a search assumes never happens, until a step shows that it does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact {
    /// A process has received an error message that names sessions, as that of a deadlock does.
    /// Identical processes are then distinguishable, which rules out symmetry reduction.
    IdentityObserved,
    /// A process has read its name or drawn a random number.
    NameObserved,
    /// A process has emitted an event for the monitors that contains a process name or a generated
    /// UUID. States that differ only in such identifiers can then no longer be merged.
    IdentifierInEvent,
    /// The clock can advance without counting against `Bounds::clock`, because a process has
    /// started a sleep of nonzero length, a server timeout can expire, or a program can be paused.
    Slept,
    /// A process has read its clock. The simulated server has been informed of this, so that its
    /// fingerprint no longer ignores the absolute time.
    ClockObserved,
}

/// The [`Fact`]s that have occurred in any step so far. The field is private so that every change
/// calls [`discovery::record`], which is how the other threads of a parallel search learn of it.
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

/// Flags that record whether certain things have happened in any run of the search. They determine
/// the notes, the scope and whether the verdict is `vacuous`. No reduction depends on them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// Whether processes have conflicted: one blocked, was aborted, or accessed an object that
    /// another had written on the same path.
    pub(crate) has_contention: bool,
    /// Whether the search has been able to preempt a statement (interrupt it midway) in some state.
    pub(crate) has_preemption: bool,
    /// Whether some statement has had a point at which it could be preempted, while the bound still
    /// allowed a preemption. Unlike `has_preemption`, this is also set if a reduction pruned that
    /// preemption, and is not reset between the searches with different numbers of preemptions.
    pub(crate) has_preemption_point: bool,
    /// Whether a process other than an external program has started a sleep that takes time.
    pub(crate) has_sleep: bool,
    /// Whether some state has had an enabled clock advance while `Bounds::clock` still allowed one.
    pub(crate) has_clock_advance: bool,
    /// Whether a step function has asked to be called again while `Bounds::rounds` limited the
    /// number of such calls.
    pub(crate) has_further_round: bool,
    /// Whether a comparison with the clock changes its result at more times than the search tries,
    /// as a periodic one does. See `clock_experiment`.
    pub(crate) has_skipped_deadlines: bool,
    /// Whether a process has had more requests ahead of it than a clock experiment runs.
    pub(crate) has_later_deadlines: bool,
    /// Whether a program has sent more distinct statements than a clock experiment repeats.
    pub(crate) has_untried_statements: bool,
    /// Whether some process depends on a value that it computes from the clock and that stays the
    /// same for a span of time (a *window*), such as `date_trunc('hour', now())`.
    pub(crate) has_window: bool,
    /// Whether `Bounds::delays` has ruled out a choice, so that a higher bound would explore more
    /// runs.
    pub(crate) has_more_delays: bool,
    /// Whether some run has had a deadlock and has nevertheless passed the `no race` check, for
    /// example because the aborted transaction was retried.
    pub(crate) has_harmless_deadlock: bool,
    /// Whether `no race` has rejected a run that a [missing order](rowlock_oracle::MissingOrder) may explain.
    pub(crate) has_undecided_run: bool,
    /// Whether the clock could advance to a server timeout that a script has set, such as
    /// `lock_timeout`, although the user has not allowed clock advances.
    pub(crate) has_timeouts: bool,
    /// Whether the search has not advanced the clock to a script's server timeout, because the
    /// timeout was further away than `Bounds::max_delay_ms`.
    pub(crate) has_longer_timeouts: bool,
    /// Whether sessions could wait for each other in a cycle that a timeout ends before the server
    /// detects a deadlock.
    pub(crate) has_timed_out_cycle: bool,
    /// Whether a script has stopped at an unhandled error after the clock had advanced to a server
    /// timeout that does not count against a bound set by the user. The end of such a run is not
    /// checked.
    pub(crate) has_timed_out_script: bool,
    /// Whether a client has waited because all server connections of the pooler were in use.
    pub(crate) has_exhausted_pool: bool,
    /// Whether some run has had a delay, a crash or a lost connection.
    pub(crate) has_fault: bool,
    /// Whether [lasting workers](crate::Explorer::of_lasting_workers) have all stopped while an end
    /// condition was not met.
    pub(crate) has_unfinished_job: bool,
    /// The number of the last job that was handled for the first time.
    pub(crate) handled_job: Option<u32>,
    /// The number of the last job that was handled again.
    pub(crate) repeated_job: Option<u32>,
    /// The first process that has reached a [`STOPPED_STEP`](crate::runtime::STOPPED_STEP), with the
    /// choices that have led there.
    pub(crate) stopped_path: Option<(usize, Vec<rowlock_model::schedule::Choice>)>,
    /// For each monitor, whether it has returned `MonitorResult::Happened`, which means that the
    /// event that must occur in some run has occurred.
    pub(crate) occurred: Vec<bool>,
    /// For each monitor, whether an event has changed its state.
    pub(crate) has_counted: Vec<bool>,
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
            has_later_deadlines,
            has_untried_statements,
            has_window,
            has_more_delays,
            has_harmless_deadlock,
            has_undecided_run,
            has_timeouts,
            has_longer_timeouts,
            has_timed_out_cycle,
            has_timed_out_script,
            has_exhausted_pool,
            has_fault,
            has_unfinished_job,
            // Only programs handle jobs or are stopped, and their search has one thread.
            handled_job: _,
            repeated_job: _,
            stopped_path: _,
            occurred,
            has_counted,
        } = self;
        [
            has_contention,
            has_preemption,
            has_preemption_point,
            has_sleep,
            has_clock_advance,
            has_further_round,
            has_skipped_deadlines,
            has_later_deadlines,
            has_untried_statements,
            has_window,
            has_more_delays,
            has_harmless_deadlock,
            has_undecided_run,
            has_timeouts,
            has_longer_timeouts,
            has_timed_out_cycle,
            has_timed_out_script,
            has_exhausted_pool,
            has_fault,
            has_unfinished_job,
        ]
        .into_iter()
        .chain(occurred)
        .chain(has_counted)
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
