//! Makes a run on a real server follow the schedule of a counterexample, event by event.
//!
//! If a program cancels a statement, the proxy holds the cancel request back until the schedule
//! aborts the waiting statement. To abort a statement that is not waiting, the proxy makes the
//! session cancel itself.

mod episodes;
mod producer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::client_action::ClientAction;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PausePoint, PointKind};
use rowlock_model::program::TIMER_STEP;
use rowlock_model::schedule::{
    Choice, Event, Loss, ProtocolStep, Schedule, Statement, StatementKind,
};
use rowlock_model::{Dialect, ErrorClass, Outcome, sql_text};
use rowlock_scenarios::replay::deadlines::Pacer;

use super::differences::Differences;
use super::events::{chosen_seed, is_clock_choice, is_wake, late_start};
use crate::client::DbSession;
use crate::halt::Halt;
use crate::harness::cached::cacheable_parts;
use crate::proxy::execution::Execution;
use crate::proxy::pause::Pauses;
use crate::proxy::process::{Member, Phase};
use crate::proxy::request::Request;
use crate::search::run::Breach;
use crate::search::server::checks::Checks;
use crate::search::shape::shape;

/// The maximum time to wait for a request or a result that the schedule expects.
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the processes may be idle after the end of the schedule.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a blocked statement to resume if a real timer, such as a lock timeout,
/// might still end the wait. Rowlock cannot make such a timer expire early.
const TIMER_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a notification may take to arrive.
const NOTIFICATION_DELAY: Duration = Duration::from_millis(100);

/// How a run on the server handles the points at which the schedule interrupts a statement in the
/// middle of its execution.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mode {
    /// The statement is really paused at that point, for example by making it wait for a lock. The
    /// duration is the `deadlock_timeout` of the sessions that the schedule aborts in a deadlock.
    Forced(Duration),
    /// The statement is not paused. The next event of the schedule starts after this delay, without
    /// waiting for the statement to finish, so that the two may overlap by chance.
    Racing(Duration),
}

/// How a run ends when its processes continue freely after the last event of the schedule.
pub(super) enum End {
    Violated(Breach),
    /// The processes have ended or are idle, without a violation.
    Finished,
    Unfinished,
}

/// Makes a run on a real server follow the schedule of a counterexample, event by event, and
/// records how the run differs from the simulator's.
pub(super) struct Follower<'a, 'b> {
    /// The mechanisms that pause statements midway. This field is declared before `run` so that it
    /// is dropped first, because paused server processes must resume before the run terminates
    /// them.
    pauses: Pauses,
    pub(super) run: Execution<'a>,
    events: &'a [Event],
    plans: &'a [PlanChoice],
    mode: Mode,
    /// The connection that each session label of the schedule has been matched with.
    sessions: BTreeMap<Arc<str>, usize>,
    /// The labels of the sessions that the schedule terminates before their first request. A label
    /// such as `worker/2` is matched with a real connection only at that request, so the
    /// termination is put off until then.
    killed: BTreeSet<Arc<str>>,
    pub(super) differences: &'a mut Differences<'b>,
    /// Whether programs that are asleep at the end of the schedule count as finished.
    pub(super) ends_idle: bool,
    /// The processes whose next reply the schedule delays.
    slowed: BTreeSet<usize>,
    /// The session for the jobs whose transactions stay open while other jobs are added.
    second_producer: Option<DbSession>,
}

/// The result of looking for the request of a real program that corresponds to a statement in the
/// schedule.
enum Match {
    /// The proxy is holding the request back on the connection with this index.
    Found(usize),
    /// The event has no counterpart on a real server.
    Skip,
    /// The process has ended or timed out without sending the request.
    Missing,
}

impl<'a, 'b> Follower<'a, 'b> {
    pub(super) fn new(
        run: Execution<'a>,
        pauses: Pauses,
        schedule: &'a Schedule,
        mode: Mode,
        differences: &'a mut Differences<'b>,
    ) -> Follower<'a, 'b> {
        Follower {
            run,
            pauses,
            events: &schedule.events,
            plans: &schedule.plans,
            mode,
            sessions: BTreeMap::new(),
            killed: BTreeSet::new(),
            differences,
            ends_idle: false,
            slowed: BTreeSet::new(),
            second_producer: None,
        }
    }

    /// Waits for the delay that `pacer` has planned in order to get the right deadlock victim, and
    /// then performs the event `number`. Returns whether the run can follow the schedule any
    /// further.
    pub(super) fn follow_paced(&mut self, number: usize, pacer: &mut Pacer) -> Result<bool, Halt> {
        self.run.sleep(pacer.delay())?;
        let start = Instant::now();
        let can_follow = self.follow(number)?;
        pacer.record_advance(start, self.events[number].choice.clock_advance());
        pacer.record(start);
        Ok(can_follow)
    }

    /// Performs one event. Returns whether the run can follow the schedule any further.
    fn follow(&mut self, number: usize) -> Result<bool, Halt> {
        let event = &self.events[number];
        self.cache_statements(number)?;
        self.hold_late_waiters(number)?;
        let action = event.action().cloned();
        if let (Choice::Step(id, _), Some(ClientAction::Receive(title))) = (event.choice, action) {
            return self.follow_arrival(number, usize::from(id.0), title);
        }
        if self.follow_live(number)? {
            return Ok(true);
        }
        let session = self.sessions.get(&event.actor).copied();
        match (event.choice.uninterrupted(), &event.statement, session) {
            _ if is_clock_choice(event) || chosen_seed(event).is_some() => {}
            (Choice::Step(id, _), ..) if self.follow_program(event, usize::from(id.0))? => {}
            (Choice::Step(..), ..) if is_handshake(event) => {}
            (Choice::Step(id, _) | Choice::LoseConnection(id, ..), Some(statement), _) => {
                match self.find_request(number, usize::from(id.0), statement)? {
                    Match::Found(at) => self.send(number, at)?,
                    Match::Skip => {}
                    Match::Missing => {
                        let actor = &event.actor;
                        let sql = statement.sql.trim();
                        self.differences
                            .diverge(number, format!("{actor} did not send: {sql}"));
                        return Ok(false);
                    }
                }
            }
            (Choice::Step(id, _), None, _) => {
                let process = usize::from(id.0);
                // The schedule has a separate event for the time that a sleep takes.
                if self.run.members[process].step_name() == event.step
                    && self.run.members[process].has_local_step()
                {
                    self.run.run_local_step(process, false)?;
                }
            }
            (Choice::Crash(id), ..) => self.run.crash(usize::from(id.0))?,
            (choice @ Choice::Advance(_), ..) => self.run.advance(choice.clock_advance())?,
            (choice, _, Some(at)) => self.follow_session(number, choice, at)?,
            (Choice::Kill(_), _, None) => {
                self.killed.insert(Arc::clone(&event.actor));
            }
            // The session has sent no request yet, so it has no locks or transaction that the event
            // could affect.
            (_, _, None) => {}
        }
        Ok(true)
    }

    /// Some counterexamples need a statement to run with a cached plan. This makes every connection
    /// cache those statements that occur from the event `number` on. It does nothing while any
    /// request is in flight.
    fn cache_statements(&mut self, number: usize) -> Result<(), Halt> {
        let later = self.events[number..].iter().flat_map(|e| &e.statement);
        let cached: Vec<Statement> = later.flat_map(|s| cacheable_parts(s, self.plans)).collect();
        if cached.is_empty() || self.run.connections.iter().any(|c| c.is_busy()) {
            return Ok(());
        }
        for connection in &mut self.run.connections {
            connection.cache(&self.run.database.runtime, &cached)?;
        }
        Ok(())
    }

    /// Sends an HTTP request to the application's server once that listens. Returns false, and
    /// records a difference, if the server exits or does not listen in time.
    fn follow_arrival(
        &mut self,
        number: usize,
        process: usize,
        title: Arc<str>,
    ) -> Result<bool, Halt> {
        let is_running = |run: &Execution<'_>| run.members[process].phase != Phase::Ended;
        let listens = |run: &Execution<'_>| run.members[process].server.is_listening();
        self.await_condition(EVENT_TIMEOUT, |run| listens(run) || !is_running(run))?;
        if !listens(&self.run) || !is_running(&self.run) {
            let actor = &self.events[number].actor;
            self.differences
                .diverge(number, format!("{actor} was not listening for {title}"));
            return Ok(false);
        }
        self.run.send_request(process, title)?;
        self.run.settle().map(|()| true)
    }

    /// Performs an event in which a program sends no SQL, such as reporting a line, starting late
    /// or waking from a sleep. Returns false if `event` is not of that kind.
    fn follow_program(&mut self, event: &Event, process: usize) -> Result<bool, Halt> {
        match event.action() {
            _ if !self.run.members[process].is_program() => return Ok(false),
            Some(action) if action.is_effect() => self.run.release_reports(process, 1)?,
            // The server sends notifications as soon as it can.
            Some(ClientAction::WaitForNotification) => {
                if let Some(at) = self.sessions.get(&event.actor) {
                    self.run.reveal_termination(*at);
                }
                self.run.await_activity(NOTIFICATION_DELAY)?;
                self.run.settle()?;
            }
            None if late_start(event).is_some() => self.run.start_late(process)?,
            None if is_wake(event) => drop(self.run.wake(process)?),
            None if event.statement.is_none() && event.step.as_deref() == Some(TIMER_STEP) => {
                if let Some(driver) = self.run.members[process].driver_mut() {
                    driver.note_silent_timer();
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Performs an event that the server initiates.
    fn follow_session(&mut self, number: usize, choice: Choice, at: usize) -> Result<(), Halt> {
        match choice {
            Choice::DetectDisconnect(_) => {
                self.await_condition(DRAIN_TIMEOUT, |run| run.connections[at].is_orphan())?;
                // The client may have sent more before it closed the connection.
                while self.run.connections[at].is_orphan()
                    && self.run.connections[at].held.is_some()
                {
                    self.run.release(at)?;
                }
                if self.run.connections[at].awaits_close() {
                    self.run.disconnect(at)?;
                }
                return Ok(());
            }
            Choice::Kill(_) => {
                // A suspended backend would not handle the signal.
                self.pauses.resume_backend(&mut self.run, at);
                return self.run.kill_session(at);
            }
            // The simulator's pooler assigns a server connection to a request here, but the real
            // client has no request waiting for one.
            Choice::Route(..) if !self.run.connections[at].is_queued() => return Ok(()),
            Choice::Route(_, slot) => {
                self.run.set_awaits_route(at, false);
                if self.run.assign_server_connection(at, Some(slot))? {
                    self.prepare_statement_pauses(number, at)?;
                }
            }
            Choice::RunLate(_) => return self.send(number, at),
            Choice::Continue(_) => {
                self.run.set_racing(at, false);
                self.prepare_pause(number, at)?;
                self.pauses.proceed(&mut self.run, at)?;
            }
            Choice::Deadlock(_) | Choice::Expire(_) => {
                if is_canceled(&self.events[number]) {
                    self.run.release_cancellation(at)?;
                }
                self.await_condition(EVENT_TIMEOUT, |run| !run.connections[at].is_busy())?;
            }
            _ => {}
        }
        self.run.settle()?;
        self.pauses.end_step(&mut self.run, at)?;
        self.compare(number, at);
        Ok(())
    }

    fn await_condition(
        &mut self,
        timeout: Duration,
        is_met: impl Fn(&Execution<'_>) -> bool,
    ) -> Result<(), Halt> {
        let start = Instant::now();
        while !is_met(&self.run) && start.elapsed() < timeout {
            self.run.await_activity(Duration::from_millis(50))?;
        }
        Ok(())
    }

    /// Suspends the database server's processes whose statements are blocked and must not resume
    /// until after the event `number`. Otherwise they would continue as soon as their lock is
    /// released, earlier than in the schedule.
    fn hold_late_waiters(&mut self, number: usize) -> Result<(), Halt> {
        let event = &self.events[number];
        if matches!(event.choice.uninterrupted(), Choice::Resume(_))
            && let Some(&at) = self.sessions.get(&event.actor)
        {
            // If the statement is to pause again after it resumes, the lock that pauses it must be
            // taken before its server process wakes up.
            self.prepare_pause(number, at)?;
        }
        if !self.run.database.can_suspend_backends() {
            return Ok(());
        }
        let mut late = Vec::new();
        for (actor, at) in &self.sessions {
            let connection = &self.run.connections[*at];
            let mut later = self.events[number..].iter().enumerate();
            let resumes_later = match later.find(|(_, event)| event.actor == *actor) {
                Some((0, _)) => false,
                Some((_, next)) => matches!(next.choice.uninterrupted(), Choice::Resume(_)),
                None => false,
            };
            let is_blocked = connection.running.iter().any(|r| !r.blockers.is_empty());
            if resumes_later && is_blocked && connection.is_busy() && !connection.is_racing() {
                late.push(i64::from(connection.pid()));
            }
        }
        Ok(self.run.suspended.set(&late)?)
    }

    /// Arranges for the statement on the connection `at` to pause at the point that the event
    /// `number` names, if any. In `Mode::Racing`, a statement with such a point instead runs
    /// concurrently with the next event.
    fn prepare_pause(&mut self, number: usize, at: usize) -> Result<(), Halt> {
        let point = self.events[number].preemption_point();
        match self.mode {
            Mode::Forced(_) => self.pauses.select(&self.run, at, point)?,
            Mode::Racing(_) => self.run.set_racing(at, point.is_some()),
        }
        Ok(())
    }

    /// Returns whether the statement that this event sends pauses before its commit, now or later.
    fn pauses_before_commit(&self, number: usize) -> bool {
        let actor = &self.events[number].actor;
        let later = self.events[number..].iter().filter(|e| e.actor == *actor);
        let unfinished =
            |e: &&Event| matches!(e.outcome, Some(Outcome::Waits(_) | Outcome::Pauses(_)));
        let mut points = later
            .take_while(unfinished)
            .filter_map(Event::preemption_point);
        points.any(|point| point.kind == PointKind::Commit)
    }

    /// Arranges the pauses of the statement that the event `number` starts on the connection `at`.
    /// That includes a pause before its implicit commit in a later event, which must be set up
    /// before the statement is sent.
    fn prepare_statement_pauses(&mut self, number: usize, at: usize) -> Result<(), Halt> {
        self.prepare_pause(number, at)?;
        if matches!(self.mode, Mode::Forced(_)) && self.pauses_before_commit(number) {
            self.run.connections[at].defer_commit()?;
        }
        Ok(())
    }

    /// Returns whether the schedule leaves the request of this event in the queue of the pooler,
    /// instead of giving it the first free server connection at once.
    fn is_routed_later(&self, number: usize) -> bool {
        let event = &self.events[number];
        let is_route = |e: &Event| matches!(e.choice.uninterrupted(), Choice::Route(..));
        let mut later = self.events[number + 1..]
            .iter()
            .filter(|e| e.actor == event.actor);
        event.outcome == Some(Outcome::Pauses(Some(PausePoint::Pooler)))
            || later
                .find(|e| is_route(e) || e.statement.is_some())
                .is_some_and(is_route)
    }

    /// Sends the request that the proxy has held back on the connection `at` to the server, or
    /// breaks the connection instead if the event `number` says so.
    fn send(&mut self, number: usize, at: usize) -> Result<(), Halt> {
        if self.killed.remove(&self.events[number].actor) {
            self.run.kill_session(at)?;
        }
        if self.slowed.remove(&self.run.connections[at].process) {
            self.run.hold_replies(at);
        }
        let awaits_route = self.is_routed_later(number);
        self.run.set_awaits_route(at, awaits_route);
        if let Choice::LoseConnection(_, _, loss) = self.events[number].choice {
            // The schedule loses the connection during its handshake, which the real client has
            // already completed. Losing its first request before it arrives is the closest
            // equivalent.
            let is_sent = !is_handshake(&self.events[number]);
            return self
                .run
                .lose(at, if is_sent { loss } else { Loss::NotArrived });
        }
        let connection = &mut self.run.connections[at];
        if connection.has_held_cancellation()
            && let Some(request) = &mut connection.held
            && is_canceled_at_start(&self.events[number..])
        {
            request.cancel_at_start();
        }
        if !awaits_route && self.run.assign_server_connection(at, None)? {
            self.prepare_statement_pauses(number, at)?;
        }
        self.run.release(at)?;
        self.pauses.end_step(&mut self.run, at)?;
        if let (Mode::Racing(delay), true) = (self.mode, self.run.connections[at].is_racing()) {
            std::thread::sleep(delay);
        }
        self.compare(number, at);
        Ok(())
    }

    /// Finds the request of a process that corresponds to a statement of the schedule. Requests
    /// that precede it and execute nothing are released on the way.
    fn find_request(
        &mut self,
        number: usize,
        process: usize,
        wanted: &Statement,
    ) -> Result<Match, Halt> {
        let actor = &self.events[number].actor;
        let is_parse = wanted.is(ProtocolStep::Parse);
        let is_auxiliary = is_parse || wanted.is_ping() || wanted.is(ProtocolStep::Sync);
        let dialect = self.run.database.dbms.dialect();
        let wanted_shape = shape(&wanted.sql);
        let start = Instant::now();
        loop {
            let bound = self.sessions.get(actor).copied();
            let mut held: Vec<(usize, &Request)> = self
                .run
                .connections_of(process)
                .filter_map(|at| Some((at, self.run.connections[at].held.as_ref()?)))
                .collect();
            // A pool may hand out its connections in another order than on the simulator.
            let is_taken = |at: usize| self.sessions.values().any(|other| *other == at);
            held.sort_by_key(|(at, _)| (Some(*at) != bound, is_taken(*at)));
            let is_same = |request: &Request| match &request.statement {
                _ if wanted.is_ping() => request.is_ping(),
                // The simulator applies the options of a handshake just before the first request.
                None if wanted.is(ProtocolStep::Connect) => request.is_ping(),
                Some(statement) => shape(&statement.sql) == wanted_shape,
                None => is_auxiliary && is_parse == request.analyzes.is_some(),
            };
            let same = held.iter().find(|(_, request)| is_same(request));
            let auxiliary = held
                .iter()
                .find(|(_, request)| request.statement.is_none() || request.is_ping());
            // The simulator applies the startup parameters with a statement of its own.
            let is_startup =
                bound.is_none() && is_setting(wanted, dialect) && self.differences.is_local(number);
            // A driver adapts to the server's settings with statements that use no table. On the
            // real server it may omit some that it sent on the simulator, or send extra ones.
            let is_awaited =
                |(_, request): &(usize, &Request)| self.is_sent_later(number, process, request);
            let is_omitted = self.differences.is_local(number) && held.iter().any(is_awaited);
            let is_extra = |held: &&(usize, &Request)| {
                let statement = held.1.statement.as_ref();
                statement.is_some_and(|s| is_setting(s, dialect)) && !is_awaited(held)
            };
            let extra = held
                .iter()
                .find(is_extra)
                .filter(|_| !is_setting(wanted, dialect));
            let found = match (same, auxiliary.or(extra), held.first()) {
                (Some((at, _)), ..) => Some(*at),
                (None, _, Some(_)) if is_auxiliary || is_startup || is_omitted => {
                    return Ok(Match::Skip);
                }
                (None, Some((at, _)), _) => {
                    let at = *at;
                    self.run.release(at)?;
                    continue;
                }
                // No pending request has matched for a while, so take the first. Its text may
                // differ only because it contains values that the program or the server has
                // generated.
                (None, None, Some((at, _))) if start.elapsed() > Duration::from_millis(200) => {
                    Some(*at)
                }
                _ => None,
            };
            if let Some(at) = found {
                self.sessions.insert(Arc::clone(actor), at);
                let request = self.run.connections[at].held.as_ref();
                if let Some(sent) = request.and_then(|request| request.statement.as_ref())
                    && !is_handshake(&self.events[number])
                    && !wanted.is_ping()
                {
                    self.differences.compare_statement(number, sent);
                }
                return Ok(Match::Found(at));
            }
            let member = &self.run.members[process];
            if member.has_local_step() {
                self.run.run_local_step(process, false)?;
            } else if member.phase == Phase::Ended && held.is_empty()
                || start.elapsed() > EVENT_TIMEOUT
            {
                return Ok(if is_auxiliary {
                    Match::Skip
                } else {
                    Match::Missing
                });
            } else if !self.run.await_activity(Duration::from_millis(50))?
                && self.run.policy.controls_timers
                && !self.events.iter().any(is_wake)
            {
                self.run.wake(process)?;
            }
        }
    }

    /// Returns whether a process sends the statement of `request` after this event of the schedule.
    fn is_sent_later(&self, number: usize, process: usize, request: &Request) -> bool {
        let Some(sent) = request.statement.as_ref().map(|s| shape(&s.sql)) else {
            return false;
        };
        self.events[number + 1..].iter().any(|event| {
            matches!(event.choice.uninterrupted(), Choice::Step(id, _) if usize::from(id.0) == process)
                && event.statement.iter().any(|s| shape(&s.sql) == sent)
        })
    }

    /// Compares the result of the request on the connection `at`, or the fact that it is still
    /// waiting, with the outcome that the event `number` had on the simulator. Records any
    /// difference.
    fn compare(&mut self, number: usize, at: usize) {
        let connection = &self.run.connections[at];
        let (actual, earlier) = match (&connection.running, &connection.outcome) {
            (None, Some(outcome)) => (outcome.clone(), &connection.earlier_results[..]),
            _ => (Outcome::Waits(Vec::new()), &[][..]),
        };
        let actual = match (&self.events[number].outcome, actual, self.mode) {
            // The proxy pauses a statement by making it wait for a lock, so a wait matches an
            // expected pause. In `Mode::Racing` the statement is not paused, and its result is
            // compared later, at the event that continues it.
            (Some(pause @ Outcome::Pauses(_)), Outcome::Waits(_), _)
            | (Some(pause @ Outcome::Pauses(_)), _, Mode::Racing(_)) => pause.clone(),
            (_, actual, _) => actual,
        };
        self.differences.compare_outcome(number, actual, earlier);
    }

    /// Releases everything that the schedule has held back, such as reports and paused statements.
    fn lift_pauses(&mut self) -> Result<(), Halt> {
        self.run.release_everything()?;
        for at in 0..self.run.connections.len() {
            self.pauses.select(&self.run, at, None)?;
            self.pauses.proceed(&mut self.run, at)?;
        }
        self.run.settle()
    }

    /// Lifts all pauses after the schedule has been followed, and lets the processes continue until
    /// they finish, violate a property, get stuck or run out of time.
    pub(super) fn drain(&mut self, checks: &mut Checks<'_>) -> Result<End, Halt> {
        self.lift_pauses()?;
        let start = Instant::now();
        for turn in 0.. {
            if let Some(breach) = checks.after_step(&mut self.run)? {
                return Ok(End::Violated(breach));
            }
            let moves = self.run.work();
            // With `ends_idle`, the workers never exit. The schedule ends when they have become
            // idle, so that counts as the end of the run.
            let is_idle = self.ends_idle && !self.run.connections.iter().any(|c| c.is_busy());
            if moves.is_empty() && (is_idle || self.run.is_finished()) {
                let finding = checks.at_end(&mut self.run)?;
                return Ok(finding.map_or(End::Finished, End::Violated));
            }
            if start.elapsed() > EVENT_TIMEOUT {
                break;
            }
            if !moves.is_empty() {
                self.run.perform(moves[turn % moves.len()].1)?;
            } else if !self.run_timers()? {
                let finding = checks.when_stuck(&mut self.run);
                if finding.is_some() && self.run.may_time_out() {
                    let reason = "a statement is still waiting, but a timeout may end the wait \
                                  later, so the run does not show that it waits forever";
                    return Err(Halt::Limit(reason.to_owned()));
                }
                return Ok(finding.map_or(End::Unfinished, End::Violated));
            }
        }
        Ok(End::Unfinished)
    }

    /// Lets the timers of the programs and of the server expire. Returns whether anything happened.
    fn run_timers(&mut self) -> Result<bool, Halt> {
        let run = &mut self.run;
        if run.await_activity(NOTIFICATION_DELAY)? {
            return Ok(true);
        }
        for process in 0..run.members.len() {
            if run.policy.controls_timers && run.wake(process)? {
                return Ok(true);
            }
        }
        let is_blocked = run.connections.iter().any(|c| c.is_busy());
        let has_timer = run.members.iter().any(Member::has_real_timers) || run.may_time_out();
        run.await_activity(if is_blocked && has_timer {
            TIMER_TIMEOUT
        } else {
            DRAIN_TIMEOUT
        })
    }
}

fn is_canceled(event: &Event) -> bool {
    matches!(&event.outcome, Some(Outcome::Failed(error)) if error.class == ErrorClass::Cancelled)
}

/// Returns whether the statement that the first of `events` sends is canceled as soon as it reaches the
/// server. Behind a pooler, it may reach the server only in a later event.
fn is_canceled_at_start(events: &[Event]) -> bool {
    let mut own = events.iter().filter(|event| event.actor == events[0].actor);
    let is_route = |event: &&Event| matches!(event.choice, Choice::Route(..));
    is_canceled(own.nth(1).filter(is_route).unwrap_or(&events[0]))
}

/// Returns whether the event applies the options of a MySQL handshake, which a real server has done
/// when the client connected.
fn is_handshake(event: &Event) -> bool {
    event
        .statement
        .iter()
        .any(|statement| statement.is(ProtocolStep::Connect))
}

/// Returns whether a request executes SQL that begins with a keyword. Only parsing it does not
/// count.
pub(super) fn has_command(request: &Statement, keyword: &str, dialect: Dialect) -> bool {
    let first = sql_text::words(&request.sql, dialect).next();
    request.kind == StatementKind::Sql
        && first.is_some_and(|word| word.eq_ignore_ascii_case(keyword))
}

fn is_setting(request: &Statement, dialect: Dialect) -> bool {
    let mut batch = sql_text::Statement::batch(&request.sql, dialect);
    has_command(request, "set", dialect) || batch.any(|statement| statement.calls("set_config"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_recognized_by_its_tokens() {
        let sets = |sql: &str| is_setting(&Statement::batch(sql), Dialect::Postgres);
        assert!(sets("/* app */ SET\ntimezone = 'UTC'"));
        assert!(sets("SELECT pg_catalog.set_config('a.b', '1', false)"));
        assert!(!sets("UPDATE notes SET body = 'set_config('"));
    }
}
