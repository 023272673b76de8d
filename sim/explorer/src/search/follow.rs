//! Runs external programs in the order of a counterexample that an earlier check has saved.
//!
//! The programs may have changed since then. Each step is therefore checked against the bounds, so
//! that a violation is one that a search could report too. A saved step is recognized by its
//! [likeness], because the numbers of a program's requests change with each statement that it gains. The same
//! goes for an actor of the claim library, whose statements can change with the version of Rowlock. If the run
//! passes, it is repeated with each other possible [alignment].

use std::ops::ControlFlow;

use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::preemption::PausePoint;
use rowlock_model::schedule::{Choice, Event, ProcessId, RequestId, Schedule, Statement};
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{Outcome, work};
use rowlock_testbed::programs::alignment::{self, Alignment, Realigned};
use rowlock_testbed::programs::likeness;

use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::state::global::{GlobalState, PathAbort, Phase};
use crate::state::leases::LONGEST_LEASE_MICROS;
use crate::state::programs::START_REQUEST;
use crate::state::trie::{Action, Pending};

/// The greatest number of added steps between two saved ones. A program may send pings forever.
const ADDED_STEPS_MAX: usize = 64;

/// What a statement is taken for if it is neither incidental nor like the next saved step of its process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unlike {
    /// The program has gained it, and the saved step is still to come.
    Added,
    /// The program sends it instead of the saved step.
    Replacement,
}

/// The events of a run that follows a saved order.
struct Route {
    events: Vec<Event>,
    /// The number of events that the saved order has chosen. The others are in the default order.
    followed: usize,
    /// Whether no process can continue after the last event.
    is_complete: bool,
}

/// A [route](Route) that has been run and judged.
struct Judged {
    verdict: Verdict,
    /// The events of the run, which end at its violation if it has one.
    events: Vec<Event>,
    /// See [`Route::followed`].
    followed: usize,
}

impl Explorer {
    /// Follows `saved` for as long as the processes and the bounds permit, with at most `delays`
    /// delays, and then finishes the run in the default order. Returns the result and the events
    /// before that default order. Without a violation, the verdict is `incomplete`.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn follow(
        self,
        saved: &Schedule,
        delays: u32,
    ) -> Result<(Exploration, Vec<Event>), ExploreError> {
        let mut events = Vec::new();
        let found = self.run_limited(|run, _| {
            run.switch_plans(&saved.plans);
            // The search that has found this order may have made a longer pause because of a lease.
            let advances = saved.events.iter().filter_map(|event| match event.choice {
                Choice::Advance(by) => Some(by),
                _ => None,
            });
            if run.global.config.has_default_max_delay
                && advances.fold(0, i64::saturating_add) > run.global.max_delay_micros()
            {
                run.global.outlast_lease(LONGEST_LEASE_MICROS);
            }
            run.global.set_preemptions(run.bounds.preemptions);
            let judged = run.follow_any_alignment(saved, delays)?;
            events = judged.events;
            events.truncate(judged.followed);
            let mut found = run.exploration(judged.verdict, run.counts());
            run.explain_delays(&mut found);
            Ok(found)
        })?;
        Ok((found, events))
    }
}

impl Judged {
    fn has_departed(&self, saved: &Schedule) -> bool {
        let followed = &self.events[..self.followed.min(self.events.len())];
        likeness::departure(&saved.events, followed).is_some()
    }
}

impl ActiveExploration {
    /// Returns the first run with a violation under any alignment of `saved`, or else the run under the default one.
    fn follow_any_alignment(
        &mut self,
        saved: &Schedule,
        delays: u32,
    ) -> Result<Judged, ExploreError> {
        let mut first = self.follow_aligned(saved, delays, &Alignment::default())?;
        if !matches!(first.verdict, Verdict::Incomplete(_)) {
            return Ok(first);
        }
        let mut has_unjudged_run = false;
        let realigned = alignment::realign(&saved.events, &first.events, |alignment| {
            let other = self.follow_aligned(saved, delays, alignment)?;
            has_unjudged_run |= matches!(other.verdict, Verdict::Unsupported(_));
            Ok::<_, ExploreError>(match other.verdict.violation() {
                Some(_) => ControlFlow::Break(other),
                None => ControlFlow::Continue(other.events),
            })
        })?;
        match realigned {
            Realigned::Failed(other) => return Ok(other),
            Realigned::Passed if !has_unjudged_run => {}
            _ => first.verdict = Verdict::stopped(alignment::UNTRIED),
        }
        Ok(first)
    }

    /// Follows `saved` under one alignment. A statement that is [unlike](Unlike) its saved step is first taken
    /// for an added one, and then for a replacement.
    fn follow_aligned(
        &mut self,
        saved: &Schedule,
        delays: u32,
        alignment: &Alignment,
    ) -> Result<Judged, ExploreError> {
        let saved = &Schedule {
            events: alignment.remaining(&saved.events),
            plans: saved.plans.clone(),
        };
        let first = self.follow_once(saved, delays, (alignment, Unlike::Added))?;
        if first.verdict.violation().is_none() && first.has_departed(saved) {
            let other = self.follow_once(saved, delays, (alignment, Unlike::Replacement))?;
            if other.verdict.violation().is_some() {
                return Ok(other);
            }
        }
        Ok(first)
    }

    /// Runs and judges one [route](Self::route).
    fn follow_once(
        &mut self,
        saved: &Schedule,
        delays: u32,
        changes: (&Alignment, Unlike),
    ) -> Result<Judged, ExploreError> {
        let route = self.route(saved, delays, changes)?;
        let schedule = Schedule {
            events: route.events,
            plans: saved.plans.clone(),
        };
        let mut replayed = match self
            .global
            .replay_schedule(&mut self.checks, &schedule, None)
        {
            Ok(replayed) => replayed,
            Err(ExploreError::Unsupported(what)) => {
                return Ok(Judged {
                    verdict: Verdict::Unsupported(Box::new(what)),
                    events: Vec::new(),
                    followed: 0,
                });
            }
            Err(error) => return Err(error),
        };
        let mut judged = Judged {
            verdict: Verdict::Incomplete(IncompleteReason::OneSchedule),
            events: replayed.schedule.events.clone(),
            followed: route.followed,
        };
        replayed.schedule.plans.clone_from(&saved.plans);
        if let Some(violation) = replayed.into_violation() {
            judged.verdict = Verdict::from(violation);
        } else if !route.is_complete && judged.has_departed(saved) {
            judged.verdict =
                Verdict::stopped("the programs have taken other steps, and have not finished");
        }
        Ok(judged)
    }

    /// Runs the processes to their end in the default order, and appends those steps to `events`. Returns whether
    /// that end was reached.
    fn finish_route(&mut self, events: &mut Vec<Event>) -> Result<bool, ExploreError> {
        let mut taken = Vec::new();
        let ending = self.run_lockstep(&mut taken);
        events.extend(taken.iter().map(|(choice, ..)| unsaved_event(*choice)));
        match ending {
            Ok(()) => {
                let mut enabled = Vec::new();
                let has_work = self.global.choices(&mut enabled);
                Ok(!has_work && !GlobalState::may_advance(&enabled))
            }
            Err(PathAbort::Error(error)) => Err(error),
            Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => Ok(false),
        }
    }

    /// Returns the events that repeat `saved`, up to the first one that is not permitted, and those that finish that run.
    fn route(
        &mut self,
        saved: &Schedule,
        delays: u32,
        changes: (&Alignment, Unlike),
    ) -> Result<Route, ExploreError> {
        loop {
            self.begin_level(delays);
            let start = self.global.mark();
            let observed = self.global.observation_count();
            let mut before_pause = start;
            let mut is_stuck_in_pause = false;
            let processes = self.global.state.processes.len();
            let mut cursor = Cursor::new(&saved.events, processes, changes);
            let can_continue = loop {
                if !self.global.has_pause() {
                    before_pause = self.global.mark();
                }
                let Some(choice) = cursor.take_next(&mut self.global) else {
                    is_stuck_in_pause = !cursor.rest.is_empty() && self.global.has_pause();
                    break true;
                };
                match self.global.apply(choice) {
                    Ok(()) => {}
                    Err(PathAbort::Error(error)) => return Err(error),
                    Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => break false,
                }
            };
            let mut permitted = cursor.taken;
            let followed = permitted.len();
            let is_complete = can_continue && self.finish_route(&mut permitted)?;
            // A timer may fire during a slow reply only if the program is known to handle that timeout.
            // Finding that out needs the recording of a run with a prompt reply, whatever its result.
            if is_stuck_in_pause {
                self.global.undo_to(before_pause);
                if let Err(PathAbort::Error(error)) = self.run_lockstep(&mut Vec::new()) {
                    return Err(error);
                }
            }
            self.global.undo_to(start);
            let has_learned = self.global.observation_count() != observed
                || (is_stuck_in_pause && self.examine_time_use());
            if !has_learned || work::is_exhausted() {
                return Ok(Route {
                    events: permitted,
                    followed,
                    is_complete,
                });
            }
        }
    }
}

/// A request that a process has made, and that has not been answered.
struct Request<'a> {
    pending: &'a Pending,
    /// The [number](likeness::session_number) of its session, if it uses one.
    session: Option<u32>,
    statement: Option<Statement>,
}

impl Request<'_> {
    /// Returns the requests of a process. There are none unless it is running.
    fn all(global: &GlobalState, ProcessId(process): ProcessId) -> Vec<Request<'_>> {
        let process = usize::from(process);
        let state = global.state.processes.get(process);
        if state.is_none_or(|state| state.phase != Phase::Running) {
            return Vec::new();
        }
        let node = global.node(process);
        let requests = node.pending.iter().enumerate().map(|(at, pending)| {
            let session = match pending.action {
                Action::Run(local, _) | Action::Notified(local) => {
                    let name = global.session_name(global.find_connection(process, local));
                    Some(likeness::session_number(&name))
                }
                _ => None,
            };
            Request {
                pending,
                session,
                statement: node.host_request(at).statement(),
            }
        });
        requests.collect()
    }

    /// Returns whether `event` sends something on the session of this request.
    fn shares_session(&self, event: &Event) -> bool {
        event.statement.is_some() && self.session == Some(likeness::session_number(&event.actor))
    }

    /// Returns whether this request repeats the saved `event` of its process.
    fn is_like(&self, event: &Event) -> bool {
        likeness::have_same_command(event.statement.as_ref(), self.statement.as_ref())
            && (self.session.is_none() || self.shares_session(event))
            && (self.statement.is_some() || self.pending.label == event.step)
    }
}

/// A position in a saved order.
struct Cursor<'a> {
    /// The events that have yet to be repeated.
    rest: &'a [Event],
    /// The events so far, each with the statement that its process has really sent.
    taken: Vec<Event>,
    /// For each process, by how much the numbers of its requests exceed the saved ones.
    shifts: Vec<i64>,
    /// The number of added steps since the last saved one.
    added_steps: usize,
    alignment: &'a Alignment,
    unlike: Unlike,
}

impl<'a> Cursor<'a> {
    fn new(
        events: &'a [Event],
        processes: usize,
        (alignment, unlike): (&'a Alignment, Unlike),
    ) -> Cursor<'a> {
        Cursor {
            rest: events,
            taken: Vec::new(),
            shifts: vec![0; processes],
            added_steps: 0,
            alignment,
            unlike,
        }
    }

    /// Like [`advance`](Self::advance), but keeps the event.
    fn take_next(&mut self, global: &mut GlobalState) -> Option<Choice> {
        let (choice, mut event) = self.advance(global)?;
        if let Some((process, number)) = request_in(event.choice) {
            let mut requests = Request::all(global, process).into_iter();
            let request = requests.find(|it| it.pending.id == number);
            event.statement = request.and_then(|it| it.statement);
        }
        self.taken.push(event);
        Some(choice)
    }

    /// Returns whether the alignment takes a request of `process` for a new statement.
    fn is_gained(&self, process: ProcessId, request: &Request<'_>) -> bool {
        let mut statement = request.statement.iter();
        statement.any(|next| self.alignment.is_gained(&self.taken, process, next))
    }

    /// Returns the next choice with its event, or `None` if the order has ended or cannot be followed.
    fn advance(&mut self, global: &mut GlobalState) -> Option<(Choice, Event)> {
        loop {
            let Some(event) = self.rest.first() else {
                // The properties of the final state need programs that have finished.
                return self.take_added(global, |_, _, _| true);
            };
            if matches!(event.choice, Choice::Advance(_))
                && let Some(added) = self.take_added(global, Cursor::was_waiting)
            {
                return Some(added);
            }
            let alike = self.counterpart(global, event, |it| it.is_like(event));
            if let Some(step) = alike.and_then(|choice| self.take_saved(global, choice)) {
                return Some(step);
            }
            // The step may have to wait for an added one of another process, as an advance of the clock does.
            let own = likeness::process_in(event.choice);
            let added = self.take_added(global, |_, _, process| own.is_none_or(|it| it == process));
            if added.is_some() || alike.is_some() {
                return added;
            }
            if !likeness::is_incidental_step(event) {
                if self.unlike == Unlike::Added
                    && let Some(added) = self.take_unlike(global, event)
                {
                    return Some(added);
                }
                // The program sends something else instead, and its run may fail nevertheless.
                let other = self.counterpart(global, event, |it| it.shares_session(event));
                return self.take_saved(global, other.unwrap_or(event.choice));
            }
            self.rest = &self.rest[1..];
        }
    }

    /// Returns the choice of `event` for one of the requests that `is_wanted` accepts. Of several, such as the options of a
    /// random decision, the one with the expected number is taken. A choice that names no request stays as it is.
    fn counterpart(
        &self,
        global: &GlobalState,
        event: &Event,
        is_wanted: impl Fn(&Request<'_>) -> bool,
    ) -> Option<Choice> {
        let exists = |(process, _): &(ProcessId, u32)| usize::from(process.0) < self.shifts.len();
        let Some((process, saved)) = request_in(event.choice).filter(exists) else {
            return Some(event.choice);
        };
        let expected = i64::from(saved) + self.shifts[usize::from(process.0)];
        let requests = Request::all(global, process).into_iter();
        let requests = requests.filter(|it| is_wanted(it) && !self.is_gained(process, it));
        let numbers = requests.map(|request| request.pending.id);
        let request = RequestId(numbers.min_by_key(|id| expected.abs_diff(i64::from(*id)))?);
        Some(match event.choice {
            Choice::LoseConnection(_, _, loss) => Choice::LoseConnection(process, request, loss),
            _ => Choice::Step(process, request),
        })
    }

    /// Repeats the next saved event with `choice`, if that is permitted.
    fn take_saved(&mut self, global: &mut GlobalState, choice: Choice) -> Option<(Choice, Event)> {
        let (saved, rest) = self.rest.split_first()?;
        let event = Event {
            choice,
            ..saved.clone()
        };
        let permitted = permitted_choice(global, &event)?;
        if let Some(((process, now), (_, then))) = request_in(choice).zip(request_in(saved.choice))
        {
            self.shifts[usize::from(process.0)] = i64::from(now) - i64::from(then);
        }
        self.rest = rest;
        self.added_steps = 0;
        Some((permitted, event))
    }

    /// Takes a permitted incidental or [new](Self::is_gained) step that the saved order lacks, if a process that `is_wanted` accepts has one.
    fn take_added(
        &mut self,
        global: &mut GlobalState,
        is_wanted: impl Fn(&Self, &GlobalState, ProcessId) -> bool,
    ) -> Option<(Choice, Event)> {
        let mut added = Vec::new();
        for process in (0..self.shifts.len()).map(|at| ProcessId(at as u8)) {
            for request in Request::all(global, process) {
                let mut later = self.events_of(process);
                let expected = later.find(|event| request.shares_session(event));
                let is_incidental = request.statement.iter().any(likeness::is_incidental)
                    && !expected.is_some_and(|event| request.is_like(event));
                if (is_incidental || self.is_gained(process, &request))
                    && is_wanted(self, global, process)
                {
                    added.push((process, RequestId(request.pending.id)));
                }
            }
        }
        self.take_unsaved(global, added)
    }

    /// Takes a permitted statement that the process of the saved `event` sends first, preferably on the same session.
    fn take_unlike(&mut self, global: &mut GlobalState, event: &Event) -> Option<(Choice, Event)> {
        let (process, _) = request_in(event.choice)?;
        let mut requests = Request::all(global, process);
        requests.retain(|request| request.statement.is_some());
        requests.sort_by_key(|request| !request.shares_session(event));
        let added = Vec::from_iter(
            requests
                .iter()
                .map(|it| (process, RequestId(it.pending.id))),
        );
        self.take_unsaved(global, added)
    }

    /// Takes the first permitted one of the `added` requests, and stays at the same saved event.
    fn take_unsaved(
        &mut self,
        global: &mut GlobalState,
        added: Vec<(ProcessId, RequestId)>,
    ) -> Option<(Choice, Event)> {
        let (process, request) = added.into_iter().find(|(process, request)| {
            self.added_steps < ADDED_STEPS_MAX
                && global.is_permitted(Choice::Step(*process, *request))
        })?;
        self.added_steps += 1;
        self.shifts[usize::from(process.0)] += 1;
        let event = unsaved_event(Choice::Step(process, request));
        Some((event.choice, event))
    }

    /// Returns whether a process was waiting for a timer or a message at this point of the saved order, and has not come
    /// so far now. An advance of the clock would then pause that process, which the saved one has not done.
    fn was_waiting(&self, global: &GlobalState, process: ProcessId) -> bool {
        self.events_of(process).next().is_some_and(|event| {
            let alike = self.counterpart(global, event, |it| it.is_like(event));
            alike.is_none() && !likeness::is_ready_step(event)
        })
    }

    fn events_of(&self, process: ProcessId) -> impl Iterator<Item = &'a Event> + use<'a> {
        let events = self.rest.iter();
        events.filter(move |event| likeness::process_in(event.choice) == Some(process))
    }
}

/// Returns the event of a choice that the saved order lacks. Its replay fills in the other fields.
fn unsaved_event(choice: Choice) -> Event {
    Event {
        choice,
        actor: "".into(),
        step: None,
        statement: None,
        outcome: None,
    }
}

/// Returns the process and the number of the request that a choice performs or loses. A late start is no request.
fn request_in(choice: Choice) -> Option<(ProcessId, u32)> {
    match choice {
        Choice::Step(_, RequestId(START_REQUEST)) => None,
        Choice::Step(process, request) | Choice::LoseConnection(process, request, _) => {
            Some((process, request.0))
        }
        _ => None,
    }
}

/// Returns the choice that performs `event` in the current state, if that is permitted.
fn permitted_choice(global: &mut GlobalState, event: &Event) -> Option<Choice> {
    if !global.is_permitted(event.choice) {
        return None;
    }
    let preempted = match (event.choice.as_run(), &event.outcome) {
        (Some(run), Some(Outcome::Pauses(Some(point @ PausePoint::Preemption(_))))) => {
            global.preemption_named(run, point)
        }
        _ => None,
    };
    match preempted {
        Some(_) if global.state.budget.preemptions == 0 => None,
        _ => preempted.or(Some(event.choice)),
    }
}
