//! The clock advances that `Bounds::sleeps` permits.
//!
//! A sleep ends when the clock reaches its due time, so it needs a [`Choice::Advance`]. While a
//! process has sleeps left, an advance to the end of its sleep is enabled in every state and does
//! not count against the clock budget. In all other respects it is an ordinary advance, so
//! schedules, replay and the reductions need no second kind of event.
//!
//! If a blocked statement would reach a server timeout during a sleep, the clock first stops just
//! before the end of the sleep, and continues only after the timeout has fired. Otherwise the
//! sleeper could release the lock to a statement that a real server has long since canceled.
//!
//! A client-side timeout (`Host::timeout`) expires only if an operation is slow, so it normally
//! needs the clock budget, `Bounds::clock`. The exception is a state in which nothing else can
//! happen, where the timeout counts as a sleep. `Host::background_sleep` is treated as a timeout.
//! The timers of external programs follow the rules in `delays` instead.
//!
//! Code that sets a timeout on the server, such as `lock_timeout`, expects it to expire sometimes.
//! One advance per run may therefore reach such a timeout even without a clock budget. A process
//! that fails or stops on the resulting error has *given up*. A timeout can make any process do
//! that, so the end of such a run is not checked. A process that retries instead may first sleep in
//! SQL, as with `pg_sleep`. Such a *backoff* counts as one of its sleeps, because no run would
//! reach the retry otherwise.
//!
//! Sessions can also wait for each other in a cycle that a timeout ends before the server detects a
//! deadlock. That happens even if no process is slow, so the advance to that timeout counts against
//! no bound, and the end of the run is checked, as it is after a deadlock.

use rowlock_engine::database::{ServerEvent, Wait, transitive_blockers};
use rowlock_model::schedule::{Choice, SessionId};

use super::choices::is_work;
use super::global::{Budget, GlobalState, ProcessState, Timer};
use super::learned::Fact;
use super::object::ExplorerObject;
use super::outcome::tally::Lapse;
use super::stops::MARGIN_MICROS;
use crate::runtime::HostRequest;

/// A sleep of at least this many microseconds (100 years) never ends. Programs use such durations
/// to wait forever, and advancing the clock that far could overflow the server's timestamps.
pub(crate) const FOREVER_MICROS: i64 = 100 * 365 * 86_400 * 1_000_000;

impl GlobalState {
    /// Appends a clock advance to the end of each current sleep whose process has not used up
    /// `Bounds::sleeps`. A client-side timeout counts as a sleep only if nothing else can happen
    /// (`has_work` is false).
    ///
    /// This is not needed while a `Bounds::clock` that the user has set allows another advance,
    /// because `clock_choices` then includes these advances.
    #[inline(never)]
    pub(super) fn sleep_choices(&mut self, has_work: bool, out: &mut Vec<Choice>) {
        let now = self.db.now_micros();
        let mut times: Vec<i64> = self
            .state
            .timers
            .iter()
            .filter(|timer| (1..FOREVER_MICROS).contains(&(timer.due - now)))
            .filter(|timer| self.has_sleeps_left(timer) && !(has_work && self.is_timeout(timer)))
            .map(|timer| timer.due)
            .collect();
        if times.is_empty() || self.has_overdue_statement(now) {
            return;
        }
        for time in &mut times {
            let just_before = *time - MARGIN_MICROS;
            if just_before > now && self.has_overdue_statement(just_before) {
                *time = just_before;
            }
        }
        times.sort_unstable();
        times.dedup();
        out.extend(times.into_iter().map(|at| Choice::Advance(at - now)));
    }

    /// Returns the clock advance to the next server timeout that a script has set, such as
    /// `lock_timeout`. A run may take `Config::timeouts` such advances without counting them
    /// against `Bounds::clock`. Returns `None` if those are used up, or if the timeout is further
    /// away than `Bounds::max_delay_ms`.
    pub(super) fn timeout_choice(&mut self) -> Option<Choice> {
        if self.state.budget.timeouts >= self.config.timeouts || self.config.is_live {
            return None;
        }
        let at = self.db.next_timeout()?;
        let now = self.db.now_micros();
        if self.is_complete() || self.has_overdue_statement(now) {
            return None;
        }
        if at - now > self.max_delay_micros() {
            self.findings.has_longer_timeouts = true;
            return None;
        }
        self.learned.learn(Fact::Slept);
        self.findings.has_timeouts = true;
        Some(Choice::Advance(at - now))
    }

    /// Returns the clock advance to the end of the next sleep in SQL, such as `pg_sleep`, and the
    /// sleeping process. This lets a script back off and retry after a server timeout. It therefore
    /// applies only if the run has [timed out](Self::has_timed_out), and the process has not used
    /// up `Bounds::sleeps`.
    pub(super) fn backoff_choice(&mut self) -> Option<(Choice, usize)> {
        if !self.has_timed_out() || self.config.has_programs {
            return None;
        }
        let now = self.db.now_micros();
        let enabled = self.server_events_at(now);
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        deadlines.retain(|at| *at > now);
        deadlines.sort_unstable();
        deadlines.dedup();
        for at in deadlines {
            if self.has_overdue_statement(at) {
                return None;
            }
            for event in self.server_events_at(at) {
                if let ServerEvent::Resume(session) = event
                    && !enabled.contains(&event)
                {
                    let connection = self.state.connections[self.connection_index(session)];
                    let process = usize::from(connection.process);
                    let has_sleeps_left = self.state.processes[process].sleeps < self.config.sleeps;
                    return has_sleeps_left.then_some((Choice::Advance(at - now), process));
                }
            }
        }
        None
    }

    /// Returns the clock advance to the next server timeout, if sessions wait for each other in a
    /// cycle in which some session cannot detect the deadlock. A timeout that no client has set,
    /// such as InnoDB's default lock wait timeout, counts only if nothing else can happen
    /// (`has_work` is false).
    pub(super) fn cycle_timeout_choice(&mut self, has_work: bool) -> Option<Choice> {
        if has_work && self.db.next_timeout().is_none() {
            return None;
        }
        let connections = self.state.connections.iter();
        if connections.filter(|conn| conn.in_flight.is_some()).count() < 2 {
            return None;
        }
        let now = self.db.now_micros();
        let events = self.server_events_at(now);
        let waits = self.db.waits();
        let blockers = |session: SessionId| {
            let own = waits.iter().filter(|w| w.session == session && !w.granted);
            Vec::from_iter(own.flat_map(|wait| &wait.blockers).copied())
        };
        let is_undetected = |wait: &Wait| {
            !events.contains(&ServerEvent::Deadlock(wait.session))
                && transitive_blockers(wait.session, blockers).contains(&wait.session)
        };
        if !waits.iter().any(is_undetected) || self.has_overdue_statement(now) {
            return None;
        }
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        deadlines.sort_unstable();
        deadlines.dedup();
        let mut future = deadlines.into_iter().filter(|at| *at > now);
        let at = future.find(|at| self.has_overdue_statement(*at))?;
        self.findings.has_timed_out_cycle = true;
        // The time of external programs passes by the rules in `delays`.
        if self.config.has_programs {
            return None;
        }
        self.learned.learn(Fact::Slept);
        Some(Choice::Advance(at - now))
    }

    /// Returns whether `choice` advances the clock to the next server timeout while sessions are in
    /// a deadlock that one of them cannot detect. See
    /// [`cycle_timeout_choice`](Self::cycle_timeout_choice).
    fn ends_cycle(&mut self, choice: Choice) -> bool {
        if self.cycle_timeout_choice(false) != Some(choice) {
            return false;
        }
        let mut enabled = Vec::new();
        self.work_choices(&mut enabled);
        self.cycle_timeout_choice(enabled.into_iter().any(is_work)) == Some(choice)
    }

    /// Returns whether an advance by `by` microseconds lets a timeout of the server expire.
    fn reaches_timeout(&mut self, by: i64) -> bool {
        let end = self.db.now_micros() + by;
        self.db.next_timeout().is_some_and(|at| at <= end) || self.has_overdue_statement(end)
    }

    /// Returns whether the run has let a server timeout expire although the user has not allowed
    /// clock advances. That happens through [`timeout_choice`](Self::timeout_choice), or through an
    /// advance that Rowlock adds by default.
    pub(super) fn has_timed_out(&self) -> bool {
        self.state.budget.timeouts > 0
    }

    /// Records that a process has failed or stopped on the error of a server timeout. The end of
    /// this run is then not checked, because a timeout can make any process fail.
    pub(super) fn give_up(&mut self) {
        self.set_budget(Budget {
            has_given_up: true,
            ..self.state.budget
        });
    }

    /// Returns whether a process has failed or stopped on the error of a server timeout in this
    /// run, so that the end of the run is not checked.
    pub(crate) fn has_given_up(&self) -> bool {
        self.state.budget.has_given_up
    }

    /// Returns whether a statement in flight has reached a server timeout by the given time.
    pub(super) fn has_overdue_statement(&mut self, at_micros: i64) -> bool {
        if self
            .state
            .connections
            .iter()
            .all(|conn| conn.in_flight.is_none())
        {
            return false;
        }
        let events = self.server_events_at(at_micros);
        events.iter().any(|event| {
            matches!(event, ServerEvent::Expire(session)
                if self.state.connections[self.connection_index(*session)].in_flight.is_some())
        })
    }

    /// Returns whether `choice` advances the clock exactly to the end of a sleep whose process has
    /// not used up `Bounds::sleeps`. Timeouts do not count as sleeps.
    pub(crate) fn ends_sleep(&self, choice: Choice) -> bool {
        let Choice::Advance(by) = choice else {
            return false;
        };
        let due = self.db.now_micros().saturating_add(by);
        self.state
            .timers
            .iter()
            .any(|timer| timer.due == due && self.has_sleeps_left(timer) && !self.is_timeout(timer))
    }

    /// Advances the clock by `by` microseconds, and counts one sleep against `Bounds::sleeps` for
    /// each process whose sleep ends as a result.
    ///
    /// The advance counts against `Bounds::clock` only if nothing else, such as the end of a sleep,
    /// permits it. That budget can be used for any advance, so saving it leaves the most runs
    /// possible.
    pub(super) fn advance_clock(&mut self, by: i64) {
        if self.config.is_live {
            let now = self.db.now_micros();
            return self.db.set_now_micros(now + by);
        }
        self.touch(ExplorerObject::Advances);
        let mut charges_timeouts = false;
        let had_pause = self.has_pause();
        let is_for_programs = self.config.has_programs && self.pass_time(by);
        let mut lapse = match (had_pause, self.has_pause()) {
            (true, _) => Lapse::LongerJump,
            (false, true) => Lapse::Jump,
            (false, false) => Lapse::Wait,
        };
        let choice = Choice::Advance(by);
        let backoff = self
            .backoff_choice()
            .filter(|(candidate, _)| *candidate == choice);
        let is_free = is_for_programs || backoff.is_some() || self.ends_sleep(choice);
        if !is_free && !self.ends_cycle(choice) {
            // The one server timeout that each run may reach does not use up the default clock
            // budget, which thus remains available to let a lease expire.
            let is_timeout = self.config.has_default_clock && self.timeout_choice() == Some(choice);
            match self
                .state
                .budget
                .clock
                .checked_sub(1)
                .filter(|_| !is_timeout)
            {
                Some(clock) => {
                    let times_out = self.config.has_default_clock && self.reaches_timeout(by);
                    self.findings.has_timeouts |= times_out;
                    self.set_budget(Budget {
                        clock,
                        timeouts: self.state.budget.timeouts + u32::from(times_out),
                        ..self.state.budget
                    });
                    lapse = Lapse::Jump;
                }
                None if self.timeout_choice() == Some(choice) => {
                    self.set_budget(Budget {
                        timeouts: self.state.budget.timeouts + 1,
                        ..self.state.budget
                    });
                    lapse = Lapse::Jump;
                }
                None => charges_timeouts = true,
            }
        }
        self.tally_lapse(lapse, by);
        let before = self.db.now_micros();
        let now = before + by;
        let mut charged: Vec<usize> = self
            .state
            .timers
            .iter()
            .filter(|timer| {
                if self.is_timeout(timer) {
                    charges_timeouts && timer.due == now
                } else {
                    before < timer.due && timer.due <= now
                }
            })
            .filter(|timer| self.has_sleeps_left(timer))
            .map(|timer| usize::from(timer.process))
            .collect();
        charged.extend(backoff.map(|(_, process)| process));
        charged.dedup();
        for process in charged {
            let old = self.state.processes[process];
            let sleeps = old.sleeps + 1;
            self.set_process(process, ProcessState { sleeps, ..old });
        }
        self.db.set_now_micros(now);
    }

    /// Advances the clock to the end of the next sleep or server timeout of a process that runs
    /// alone, whatever the bounds. Returns whether there is one.
    pub(crate) fn end_next_wait(&mut self, process: usize) -> bool {
        let now = self.db.now_micros();
        let is_own = |t: &&Timer| usize::from(t.process) == process && t.due - now < FOREVER_MICROS;
        let sleeps = self.state.timers.iter().filter(is_own).map(|t| t.due);
        let wake = self.wake_of(process);
        let wake = wake.map(|(_, wake)| now + wake.due - self.program_time(process));
        let timer = sleeps.chain(wake.filter(|due| *due > now)).min();
        let mut deadlines = Vec::new();
        if self.has_statement_in_flight(process) {
            self.db.deadlines(&mut deadlines);
        }
        let deadlines = deadlines.into_iter().filter(|at| *at > now);
        let Some(next) = deadlines.chain(timer).min() else {
            return false;
        };
        self.db.set_now_micros(next.max(now));
        true
    }

    fn has_sleeps_left(&self, timer: &Timer) -> bool {
        self.state.processes[usize::from(timer.process)].sleeps < self.config.sleeps
    }

    /// Returns whether a timer belongs to a timeout rather than to a sleep.
    fn is_timeout(&self, timer: &Timer) -> bool {
        let node = self.node(usize::from(timer.process));
        node.find(timer.request).is_some_and(
            |(at, _)| matches!(node.host_request(at), HostRequest::Sleep(sleep) if sleep.is_timeout),
        )
    }
}
