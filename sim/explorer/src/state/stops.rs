//! The times to which the clock can advance.
//!
//! A *deadline* is a time at which a comparison with the clock changes its result, such as the end
//! of a lease. Between two deadlines, every comparison has the same result. The exact time within
//! that span still matters if a step stores it, because a lease that is renewed late lasts longer
//! than one that is renewed early. The clock therefore stops at both ends of the span.

use rowlock_engine::database::ServerEvent;
use rowlock_model::Dialect;
use rowlock_model::schedule::Choice;

use super::global::{GlobalState, Phase};
use super::learned::Fact;

/// The clock stops not only at a deadline, such as the end of a lease, but also this many
/// microseconds before and after it. The distance is large enough that `<` and `<=` give the same
/// result there, and small enough that no other deadline is passed.
pub(crate) const MARGIN_MICROS: i64 = 1_000;

const SECOND_MICROS: i64 = 1_000_000;

/// The settings of a clock that can advance by any multiple of a fixed interval, instead of only to
/// deadlines. Tests use it as a reference, to check that stopping only at deadlines loses no
/// outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    pub(crate) length_micros: i64,
    /// The time beyond which the clock does not advance.
    pub(crate) end_micros: i64,
}

impl GlobalState {
    /// Appends a clock advance to the end of each sleep, and to each of the [times around a
    /// deadline](Self::clock_stops) in the database, such as the end of a lease.
    #[inline(never)]
    pub(crate) fn clock_choices(&mut self, out: &mut Vec<Choice>) {
        let has_ended = |at: usize| self.state.processes[at].phase != Phase::Running;
        if (0..self.state.processes.len()).all(|at| has_ended(at) || self.is_idle_program(at)) {
            return;
        }
        let now = self.db.now_micros();
        let due = self.state.timers.iter().map(|timer| timer.due);
        let mut times: Vec<i64> = due.filter(|due| *due != i64::MAX).collect();
        match self.config.ticks {
            Some(ticks) => {
                let all = (1..).map(|count| now + count * ticks.length_micros);
                times.extend(all.take_while(|at| *at <= ticks.end_micros));
            }
            None => self.clock_stops(&mut times),
        }
        // If the user has not set `Bounds::clock`, the advance that Rowlock adds by default is
        // meant for deadlines stored in rows, such as leases. It must not pass a server timeout
        // that a process has set, because such timeouts follow the separate rules in `sleeps`.
        if self.config.has_default_clock {
            if self.has_overdue_statement(now) {
                return;
            }
            let timeout = self.db.next_timeout();
            times.retain(|time| timeout.is_none_or(|timeout| *time < timeout));
        }
        times.retain(|time| *time > now);
        times.sort_unstable();
        times.dedup();
        out.extend(times.into_iter().map(|at| Choice::Advance(at - now)));
    }

    /// Appends the future times around the deadlines in the database, in ascending order and in
    /// microseconds since 1970. They include the times at which a process with clock skew sees a
    /// deadline, but not the ends of sleeps.
    fn clock_stops(&mut self, out: &mut Vec<i64>) {
        let now = self.db.now_micros();
        let derived = self.derived_deadlines();
        let is_coarse = !self.learned.knows(Fact::ClockObserved)
            && self.db.usage_summary().has_whole_second_clock;
        // Stopping just before a deadline, for example to renew a lease at the last moment, makes a
        // difference only if the clock can advance again afterward.
        let stops_before = self.state.budget.clock != 1
            || self.config.has_programs
            || (self.config.has_clock_budget && self.learned.knows(Fact::Slept));
        let mut times = Vec::new();
        for at in &derived {
            times.push(*at);
            // If statements compare the clock only in whole seconds, all times within one second
            // are equivalent, so a stop 1 ms after a whole second adds nothing.
            let is_whole = is_coarse && at % SECOND_MICROS == 0;
            times.extend((!is_whole).then_some(at + MARGIN_MICROS));
            let margin = if is_whole {
                SECOND_MICROS
            } else {
                MARGIN_MICROS
            };
            times.extend(stops_before.then_some(at - margin));
        }
        if self.has_underived_deadlines() {
            for at in self.deadlines_by_experiment() {
                let before = at - MARGIN_MICROS;
                // Skip a deadline that has been derived already. The experiment may have found it
                // slightly early, because the clock ticks while its statements run.
                let span = before..=at + MARGIN_MICROS / 2;
                if !derived.iter().any(|deadline| span.contains(deadline)) {
                    times.push(at);
                    times.extend(stops_before.then_some(before));
                }
            }
            // A key such as `date_trunc('hour', now())` changes at the end of a window, but no row
            // implies that deadline until a step has stored the key. It needs its own experiment.
            // That experiment also runs with the default `Bounds::clock`, which is raised if there
            // is a window.
            if stops_before || (self.config.has_default_clock && !self.findings.has_window) {
                let ends = self.window_ends();
                self.findings.has_window |= !ends.is_empty();
                if stops_before {
                    times.extend(ends.into_iter().map(|at| at - MARGIN_MICROS));
                }
            }
        }
        // A statement stores a number that grows with the elapsed time, such as the tokens in a
        // rate limiter's bucket. It may pass a threshold that only a much later step tests, so try
        // one long advance.
        if self.db.usage_summary().time_uses.stores_measurement {
            times.push(now + self.max_delay_micros());
        }
        times.retain(|time| *time > now);
        times.sort_unstable();
        times.dedup();
        out.append(&mut times);
    }

    /// Returns the server's deadlines, and the times at which processes with clock skew see them.
    fn derived_deadlines(&self) -> Vec<i64> {
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        let count = deadlines.len();
        for (actor, process) in self.config.actors.iter().zip(&self.state.processes) {
            if actor.skew_micros != 0 && process.phase == Phase::Running {
                for at in 0..count {
                    deadlines.push(deadlines[at] - actor.skew_micros);
                }
            }
        }
        deadlines
    }

    /// Returns whether some code uses the clock in a way from which the server cannot derive
    /// deadlines.
    pub(super) fn has_underived_deadlines(&self) -> bool {
        let usage = self.db.usage_summary();
        usage.has_unknown_deadlines
            || (self.learned.knows(Fact::ClockObserved) && !usage.exchanges_no_times)
    }

    /// Returns whether a clock advance can change the result of a step or a property, because some
    /// code compares a time with the clock. Code that only stores the server's time, as in
    /// `created_at = now()`, does not count.
    pub(crate) fn compares_with_clock(&self) -> bool {
        let usage = self.db.usage_summary();
        usage.compares_clock
            || (self.learned.knows(Fact::ClockObserved) && !usage.exchanges_no_times)
    }

    /// Appends a clock advance of one second, unless `out[start..]` has one already, if it can
    /// matter whether two stored timestamps are equal. An example is a query with
    /// `ORDER BY created_at`. The other advances go only to deadlines, and there may be no deadline
    /// between the two writes.
    pub(super) fn separating_choice(&self, start: usize, out: &mut Vec<Choice>) {
        let usage = self.db.usage_summary();
        // The simulated PostgreSQL advances its clock slightly whenever a statement stores the
        // time, so two timestamps can be equal there only if clients supply them.
        let may_tie =
            self.db.dialect() != Dialect::Postgres || self.learned.knows(Fact::ClockObserved);
        let is_sorted = usage.sorts_stored_times && may_tie && self.config.separates_sorted_times;
        let is_unknown = usage.has_unknown_deadlines
            && !self
                .config
                .actors
                .iter()
                .all(|actor| actor.stores_deadlines);
        let choice = Choice::Advance(SECOND_MICROS);
        if (is_sorted || is_unknown)
            && !out[start..].contains(&choice)
            && self
                .state
                .processes
                .iter()
                .any(|process| process.phase == Phase::Running)
        {
            out.push(choice);
        }
    }

    /// Returns the server events that would be enabled if the clock showed this time.
    pub(crate) fn server_events_at(&mut self, micros: i64) -> Vec<ServerEvent> {
        let mark = self.mark();
        if micros != self.db.now_micros() {
            self.db.set_now_micros(micros);
        }
        let mut events = Vec::new();
        self.db.pending(&mut events);
        self.undo_to(mark);
        events
    }
}
