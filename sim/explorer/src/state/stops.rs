//! The times to which the clock can advance.
//!
//! Between two deadlines, every comparison with the clock has the same outcome. The moment within
//! that span still matters if a step stores it, because a lease that is renewed late lasts longer
//! than one that is renewed early. So the clock stops at both ends of the span.

use rowlock_engine::database::ServerEvent;
use rowlock_model::Dialect;
use rowlock_model::schedule::Choice;

use super::global::{GlobalState, Phase};
use super::learned::Fact;

/// The distance from a deadline at which the clock also stops, in microseconds. It is large enough
/// that `<` and `<=` agree, and small enough that nothing else becomes due.
pub(crate) const MARGIN_MICROS: i64 = 1_000;

const SECOND_MICROS: i64 = 1_000_000;

/// A clock that knows no deadlines and can stop at every tick, as a reference for tests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticks {
    pub(crate) length_micros: i64,
    /// The time beyond which the clock does not advance.
    pub(crate) end_micros: i64,
}

impl GlobalState {
    /// Appends a clock advance to the end of each sleep and to each of the
    /// [`clock_stops`](Self::clock_stops).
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
        // The default advance is for deadlines in rows. A timeout that a process has set keeps the rules
        // that it has without an advance, so a statement cannot outlast it.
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
        // A late renewal differs from an early one only once more time has passed.
        let stops_before = self.state.budget.clock != 1
            || self.config.has_programs
            || (self.config.has_clock_budget && self.learned.knows(Fact::Slept));
        let mut times = Vec::new();
        for at in &derived {
            times.push(*at);
            // No statement can tell apart two times in the same second.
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
                // The clock ticks during a clock experiment, so it may see a deadline a little early.
                let span = before..=at + MARGIN_MICROS / 2;
                if !derived.iter().any(|deadline| span.contains(deadline)) {
                    times.push(at);
                    times.extend(stops_before.then_some(before));
                }
            }
            // No stored value shows the end of a window before a step has used the window.
            // The default bound on advances depends on whether there is a window.
            if stops_before || (self.config.has_default_clock && !self.findings.has_window) {
                let ends = self.window_ends();
                self.findings.has_window |= !ends.is_empty();
                if stops_before {
                    times.extend(ends.into_iter().map(|at| at - MARGIN_MICROS));
                }
            }
        }
        // A number that grows with the time may pass any limit, however many steps later that shows.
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

    /// Returns whether a step or a property may have another result after a clock advance. Code that only
    /// stores the server's time does not.
    pub(crate) fn compares_with_clock(&self) -> bool {
        let usage = self.db.usage_summary();
        usage.compares_clock
            || (self.learned.knows(Fact::ClockObserved) && !usage.exchanges_no_times)
    }

    /// Adds an advance by one second to the advances in `out[start..]`, if it can matter that two
    /// stored times differ. No deadline need lie between them.
    pub(super) fn separating_choice(&self, start: usize, out: &mut Vec<Choice>) {
        let usage = self.db.usage_summary();
        // PostgreSQL's clock ticks whenever a statement stores it.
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
