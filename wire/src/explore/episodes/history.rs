//! The runs of one program during episodes, and what each has done.
//!
//! A history is the sequence of inputs that one run has received, with the run's reaction to each.
//! The explorer can replay a history to explain a counterexample. It cannot try another input at an
//! earlier point, because the program is not started again for that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rowlock_engine::protocol::ClientReply;
use rowlock_engine::splitmix;
use rowlock_explorer::runtime::RequestOrigin;
use rowlock_model::ErrorClass;
use rowlock_model::call_stack::CallStack;
use rowlock_model::client_action::{Disruption, Release};
use rowlock_model::leftover::Leftover;
use rowlock_model::rewrite::Rewriter;
use rowlock_program::{EventWrite, Files, GoWrite, Program, seed};

use super::SeriesSeed;
use crate::explore::calls::{Exchange, RecordedCall};
use crate::explore::client::Client;
use crate::explore::playback::Transcript;
use crate::explore::recording::effects::kind_of;
use crate::explore::recording::timeouts::{self, Stimulus, Wait};
use crate::explore::run::{Behavior, Run, Source, WhenIdle};
use crate::explore::stop::{ProgramLimits, Stop};
use crate::explore::supervision::Denials;
use crate::explore::virtual_clock::VirtualClock;
use crate::{Greeting, protocol_of};

/// The least time for which a program may be run again to collect its call stacks, even if the time
/// limit of the check has been reached.
const STACKS_GRACE: Duration = Duration::from_secs(5);

/// The number of distinct reactions with which a new one is compared.
const RECENT_BEHAVIORS: usize = 64;

/// Identifies a step, that is, an input and the program's reaction to it, among the steps of all
/// runs of a program.
pub(super) type StepId = usize;

/// Something that a program reacts to.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Input {
    Start,
    /// The expiry of the timers that are due.
    Timer,
    /// Notifications for the idle session with this number. They are in the `report` of the reply.
    Notification(usize, Arc<ClientReply>),
    /// A reply to the outstanding request of a session.
    Reply(usize, Arc<ClientReply>),
    /// The response of a service to the call with this number.
    Response(usize),
    /// The number of a job, on the standard input of a producer.
    Job(u32),
    Disruption(Disruption),
    /// The end of a stop before an event.
    Release(Release),
}

impl Input {
    /// Returns whether the input belongs to an outage or a shutdown, reports a lost connection, or makes
    /// a handler fail.
    fn is_fault(&self) -> bool {
        match self {
            Input::Reply(_, reply) | Input::Notification(_, reply) => {
                let error = reply.response.error();
                error.is_some_and(|error| error.class == ErrorClass::ConnectionLost)
            }
            Input::Release(release) => *release != Release::Proceed,
            input => matches!(input, Input::Disruption(_)),
        }
    }
}

/// An input and the program's reaction to it.
pub(super) struct Step {
    pub(super) input: Input,
    /// When the input arrived, in microseconds since 1970.
    time: i64,
    /// The response of the HTTP service, if the input is an `Input::Response`.
    exchange: Option<Box<Exchange>>,
    pub(super) behavior: Rc<Behavior>,
    /// When the program's first timer is due afterward.
    pub(super) timer_due: Option<i64>,
    /// Whether the program's outstanding statements only repeat a poll that finds nothing, because
    /// its periodic timer fires once for each tick that it missed during a pause.
    pub(super) is_catching_up: bool,
    /// Whether the program has yet to read the last [`Input::Job`].
    pub(super) has_unread_job: bool,
    /// How many attempts to connect have failed in this step because of an outage.
    pub(super) refusals: u64,
    /// Whether the input is `SIGTERM`, and has ended the program at once. That is not so if a handler
    /// has reported or sent something, and has then raised the signal again.
    pub(super) is_unhandled_signal: bool,
    /// The value of [`Histories::stops_at_events`] during this step.
    stops_at_events: bool,
    /// The event before which the program has stopped. The next input must then release it.
    pub(super) stopped_event: Option<EventWrite>,
}

impl Step {
    /// Gives another run of the program the input of this step. Returns its reaction, unless it fails or sends
    /// other statements than the original run.
    fn repeat(&self, run: &mut Run, limits: &ProgramLimits) -> Option<Behavior> {
        run.stop_at_events(self.stops_at_events);
        let input = (&self.input, self.exchange.as_deref());
        let behavior = deliver(run, input, self.time, limits).ok()?;
        are_alike(&behavior, &self.behavior).then_some(behavior)
    }
}

/// One run of a worker or producer, with its steps since its start.
struct History {
    program: Program,
    /// The number of the instance that this run belongs to, and the time at which the run started.
    key: (u64, i64),
    steps: Vec<StepId>,
    /// The value of [`Histories::ends_by_itself`] when the run started. It decides whether the
    /// program is restarted after this run, so a replay must use the same value.
    ends_by_itself: bool,
    /// The running program. `None` once it has ended, or a later run of the same instance has
    /// started.
    run: Option<Run>,
}

/// All runs of one program in a series of episodes. A series starts the workers from the
/// initial state, and then repeatedly gives them a few jobs, usually with at most one fault.
pub(super) struct Histories {
    pub(super) client: Client,
    pub(super) greeting: Greeting,
    seed: SeriesSeed,
    histories: Vec<History>,
    /// Each step of any run, with the index of the run in `histories` and the step's index within
    /// that run.
    steps: Vec<(Rc<Step>, usize, usize)>,
    /// The distinct reactions in the latest steps, the latest first. An idle worker repeats a few reactions many
    /// thousands of times, and those steps share them.
    recent: VecDeque<Rc<Behavior>>,
    /// The number of times that the program was started.
    pub(super) runs: u64,
    /// Whether the program is known to exit when its work is done: some run has exited successfully
    /// without a preceding timeout or lost connection.
    pub(super) ends_by_itself: bool,
    /// Whether the series has had an outage. The program learns at once of the sessions that an outage
    /// ends, so no ping can wrongly succeed on them.
    pub(super) has_outage: bool,
    /// Whether the runs stop before their events, because a fault is aimed at one.
    pub(super) stops_at_events: bool,
    /// Whether a child process of some run has reported an event.
    pub(super) has_child_event: bool,
    /// Whether some run has tried to cancel a statement, which has no effect in an episode.
    pub(super) has_ignored_cancel: bool,
    /// The first reason why a run could not go on.
    pub(super) cutoff: Option<Leftover>,
    /// Whether the steps of a run [can explain](Stop::is_due_to_run) `cutoff`.
    pub(super) has_stopped_run: bool,
    pub(super) denials: Denials,
    /// The fix that is being tried, if any.
    pub(super) rewriter: Option<Arc<dyn Rewriter>>,
}

/// Gives a run an input at `time`, and returns its reaction.
fn deliver(
    run: &mut Run,
    (input, exchange): (&Input, Option<&Exchange>),
    time: i64,
    limits: &ProgramLimits,
) -> Result<Behavior, Stop> {
    if *input != Input::Start {
        run.set_time(time);
    }
    run.may_be_stalled |= input.is_fault();
    match input {
        Input::Start => {}
        Input::Disruption(disruption) => run.disrupt(*disruption),
        Input::Release(release) => run.release(*release),
        Input::Job(job) => run.request_job(*job)?,
        Input::Timer => return run.expire_due_timers(time, limits),
        Input::Notification(session, reply) => run.notify(*session, reply),
        Input::Reply(session, reply) => run.reply(*session, reply),
        Input::Response(number) => run.respond(*number, exchange.expect("it has been fetched")),
    }
    run.settle(limits)
}

/// Returns whether two reactions of a program send the same statements on the same sessions, and
/// make the same number of HTTP calls. The values in the statements may differ, because logging
/// call stacks changes the random numbers of a program.
fn are_alike(a: &Behavior, b: &Behavior) -> bool {
    let form = |behavior: &Behavior| {
        let requests = behavior.requests.iter();
        let requests = requests.map(|(at, request)| (*at, kind_of(request, behavior.dialect)));
        (Vec::from_iter(requests), behavior.calls.len())
    };
    form(a) == form(b)
}

impl Histories {
    pub(super) fn new(client: Client, greeting: Greeting, seed: SeriesSeed) -> Histories {
        Histories {
            client,
            greeting,
            seed,
            histories: Vec::new(),
            steps: Vec::new(),
            recent: VecDeque::new(),
            runs: 0,
            ends_by_itself: false,
            has_outage: false,
            stops_at_events: false,
            has_child_event: false,
            has_ignored_cancel: false,
            rewriter: None,
            cutoff: None,
            has_stopped_run: false,
            denials: Denials::default(),
        }
    }

    /// Ends all runs, and drops their histories.
    pub(super) fn forget(&mut self) {
        self.histories.clear();
        self.steps.clear();
    }

    /// Returns whether the program was already known to exit when its work is done, at the time
    /// when the run that contains the step `id` started.
    pub(super) fn was_known_to_end(&self, id: StepId) -> bool {
        self.histories[self.steps[id].1].ends_by_itself
    }

    pub(super) fn step(&self, id: StepId) -> Rc<Step> {
        Rc::clone(&self.steps[id].0)
    }

    /// Returns what a run has sent and received up to and including the step `last`.
    pub(super) fn transcript(&self, last: StepId) -> Option<Transcript> {
        let &(_, history, position) = self.steps.get(last)?;
        let history = &self.histories[history];
        let program = history
            .program
            .clone()
            .speaking(protocol_of(self.greeting.dialect));
        let mut transcript = Transcript::new(program, self.greeting.clone());
        for id in &history.steps[..=position] {
            let step = &self.steps[*id].0;
            match &step.input {
                Input::Reply(session, reply) => transcript.add_reply(*session, reply),
                Input::Notification(session, reply) => transcript.add_notification(*session, reply),
                // A debugged program gets no outage, signal or failing handler, so its replies end here.
                Input::Disruption(_) | Input::Release(Release::Fail | Release::Kill) => break,
                Input::Start
                | Input::Timer
                | Input::Response(_)
                | Input::Job(_)
                | Input::Release(Release::Proceed) => {}
            }
            transcript.add_behavior(&step.behavior);
        }
        Some(transcript)
    }

    /// Starts a run with a seed of its own. Two runs that shared one would generate the same UUIDs.
    fn launch(&self, program: &Program, key: (u64, i64), denials: Denials) -> Result<Run, Stop> {
        let (instance, time) = key;
        let own = seed::nth(self.seed.seed, self.client.position, instance);
        let in_series = splitmix::nth(own.wrapping_add(u64::from(self.seed.series) << 40));
        let seed = splitmix::nth(in_series ^ time.abs_diff(self.seed.start_micros));
        let mut run = Run::start(
            Source::New(&Files::default()),
            &program.clone().speaking(protocol_of(self.greeting.dialect)),
            &self.greeting,
            Some((VirtualClock::new(time, 0), seed)),
            self.client.supervision,
            denials,
        )?;
        run.ignores_cancels = true;
        run.may_be_stalled = run.is_in_outage();
        // A worker that stopped would not get the jobs of later episodes.
        run.when_idle = WhenIdle::Sleep;
        Ok(run)
    }

    /// Starts `program` for the instance with this number at `time`, and returns the first step of
    /// the run. If that run already exists, as in a replay, returns its first step without starting
    /// anything. Returns `None` if the program cannot be run.
    pub(super) fn start(&mut self, program: Program, instance: u64, time: i64) -> Option<StepId> {
        let key = (instance, time);
        if let Some(known) = self.histories.iter().find(|history| history.key == key) {
            return known.steps.first().copied();
        }
        for earlier in self.histories.iter_mut().filter(|h| h.key.0 == instance) {
            earlier.run = None;
        }
        self.runs += 1;
        let run = self.launch(&program, key, self.denials.clone());
        let run = run.inspect_err(|stop| self.cut_off(stop)).ok()?;
        self.histories.push(History {
            program,
            key,
            steps: Vec::new(),
            ends_by_itself: self.ends_by_itself,
            run: Some(run),
        });
        self.extend(self.histories.len() - 1, Input::Start, None, time)
    }

    /// Gives a run the `input` at `time` after its step `previous`, and returns the next step. If
    /// the input is the response of an HTTP service, `call` is the call that it answers.
    ///
    /// In a replay, the next step already exists, and is returned if its input and time are the
    /// same. Returns `None` if they differ, or if the run cannot continue.
    pub(super) fn follow(
        &mut self,
        previous: StepId,
        (input, call): (Input, Option<&RecordedCall>),
        time: i64,
    ) -> Option<StepId> {
        let (_, history, position) = self.steps[previous];
        if let Some(&next) = self.histories[history].steps.get(position + 1) {
            let known = &self.steps[next].0;
            return (known.input == input && known.time == time).then_some(next);
        }
        self.histories[history].run.as_ref()?;
        let exchange = call.map(|call| Exchange::fetch(call, self.client.limits.timeout));
        let exchange = exchange.transpose().inspect_err(|stop| self.cut_off(stop));
        self.extend(history, input, exchange.ok()?, time)
    }

    fn extend(
        &mut self,
        history: usize,
        input: Input,
        exchange: Option<Exchange>,
        time: i64,
    ) -> Option<StepId> {
        let mut run = self.histories[history].run.take()?;
        let limits = &self.client.limits;
        // A new program runs before its first input, and may have been refused already.
        let earlier_refusals = if input == Input::Start {
            0
        } else {
            run.refusals()
        };
        run.stop_at_events(self.stops_at_events);
        let behavior = deliver(&mut run, (&input, exchange.as_ref()), time, limits);
        let behavior = behavior.inspect_err(|stop| self.cut_off(stop)).ok()?;
        self.has_child_event |= !behavior.events.is_empty() && run.has_child_event();
        self.has_ignored_cancel |= run.has_ignored_cancel;
        let step = Step {
            refusals: run.refusals() - earlier_refusals,
            is_unhandled_signal: input == Input::Disruption(Disruption::Terminate)
                && run.is_ended_by_sigterm()
                && behavior.events.is_empty()
                && behavior.requests.is_empty()
                && behavior.calls.is_empty(),
            input,
            time,
            exchange: exchange.map(Box::new),
            timer_due: run.timer_due(),
            is_catching_up: run.is_between_missed_polls(),
            has_unread_job: run.has_unread_job(),
            stops_at_events: self.stops_at_events,
            stopped_event: run.stopped_event(),
            behavior: self.share(behavior),
        };
        let id = self.steps.len();
        let own = &mut self.histories[history];
        own.run = step.behavior.exit.is_none().then_some(run);
        self.steps.push((Rc::new(step), history, own.steps.len()));
        own.steps.push(id);
        Some(id)
    }

    fn share(&mut self, behavior: Behavior) -> Rc<Behavior> {
        let at = self.recent.iter().position(|known| **known == behavior);
        let known = at.and_then(|at| self.recent.remove(at));
        let shared = known.unwrap_or_else(|| Rc::new(behavior));
        self.recent.truncate(RECENT_BEHAVIORS - 1);
        self.recent.push_front(Rc::clone(&shared));
        shared
    }

    fn cut_off(&mut self, stop: &Stop) {
        let cutoff = stop.leftover(&self.client.name, &self.client.limits);
        self.has_stopped_run |= self.cutoff.is_none() && stop.is_due_to_run();
        self.cutoff.get_or_insert(cutoff);
    }

    /// Returns the last request that is known to have [timed out](timeouts) in the run that contains
    /// the step `last`, up to that step.
    pub(super) fn timed_out_request(&self, last: StepId) -> Option<RequestOrigin> {
        let &(_, history, position) = self.steps.get(last)?;
        let history = &self.histories[history];
        let step = |at: usize| &self.steps[history.steps[at]].0;
        let mut timer_due = None;
        let steps = (0..=position).map(step).map(|step| {
            let is_late = timer_due.is_some_and(|due: i64| due <= step.time);
            timer_due = step.timer_due;
            let stimulus = match step.input {
                Input::Reply(session, _) if is_late => Stimulus::LateReply(session),
                Input::Reply(session, _) => Stimulus::Reply(session),
                Input::Timer => Stimulus::Timer,
                _ => Stimulus::Other,
            };
            (stimulus, &*step.behavior)
        });
        let react_in_time = |wait: Wait| {
            let limits = &self.client.limits;
            let mut run = self
                .launch(&history.program, history.key, Denials::default())
                .ok()?;
            for step in (0..wait.timer).map(step) {
                step.repeat(&mut run, limits)?;
            }
            let time = step(wait.timer - 1).time;
            deliver(&mut run, (&step(wait.reply).input, None), time, limits).ok()
        };
        let wait = timeouts::find(&Vec::from_iter(steps), react_in_time)?;
        Some(RequestOrigin {
            step: history.steps[wait.request],
            session: wait.session,
        })
    }

    /// Returns the call stack of each of these requests, which is empty if it is unknown.
    pub(super) fn stacks(&self, origins: &[RequestOrigin]) -> Vec<CallStack> {
        let mut wanted = BTreeSet::from_iter(origins.iter().map(|origin| origin.step));
        wanted.retain(|id| self.steps[*id].0.behavior.needs_stack_logger());
        let mut logged = BTreeMap::new();
        let mut limits = self.client.limits.clone();
        limits.deadline = limits
            .deadline
            .map(|at| at.max(rowlock_engine::limits::now() + STACKS_GRACE));
        for history in &self.histories {
            if let Some(last) = history.steps.iter().rposition(|id| wanted.contains(id)) {
                self.log_stacks(history, &history.steps[..=last], &limits, &mut logged);
            }
        }
        // Finding a stack reads its source files, and an hour of polls repeats a few stacks thousands of times.
        let mut unlogged = BTreeMap::new();
        let stack = |origin: &RequestOrigin| {
            let found = logged.get(&(origin.step, origin.session)).cloned();
            let behavior = &self.steps[origin.step].0.behavior;
            found.unwrap_or_else(|| {
                let sent = behavior.sent_by(origin.session);
                let key = sent.map(|(sql, write)| (sql, write.map(GoWrite::return_addresses)));
                let find = || behavior.unlogged_stack(origin.session, &self.client.program);
                unlogged.entry(key).or_insert_with(find).clone()
            })
        };
        origins.iter().map(stack).collect()
    }

    /// Runs the program again with call stack logging, gives it the inputs of `steps`, and adds the
    /// stack of each request to `logged`. Stops and returns `None` as soon as the program fails or
    /// sends other statements than it did in `history`.
    fn log_stacks(
        &self,
        history: &History,
        steps: &[StepId],
        limits: &ProgramLimits,
        logged: &mut BTreeMap<(StepId, usize), CallStack>,
    ) -> Option<()> {
        let program = history.program.clone().with_stack_logger();
        let run = self.launch(&program, history.key, Denials::default());
        let mut run = run.ok()?;
        for &id in steps {
            let behavior = self.steps[id].0.repeat(&mut run, limits)?;
            let stacks = behavior.stacks.into_iter();
            logged.extend(stacks.map(|(session, stack)| ((id, session), stack)));
        }
        Some(())
    }
}
