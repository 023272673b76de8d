//! Makes a *late run*: runs a program again with the inputs of a recorded history, but after long
//! pauses, to test whether it notices them. Its pool may replace connections that have become too
//! old, so this module also answers the requests that set up the new connections.

use std::collections::BTreeMap;

use rowlock_engine::database::{Engine, Progress, Response};
use rowlock_engine::protocol::{ClientReply, ClientRequest};
use rowlock_program::driver::{SleepEnd, coarse_duration};

use super::alignment::{Alignment, Condition};
use super::seed_comparison::bind_symbols;
use super::upkeep::Upkeep;
use super::{Input, NodeId, Recording, Step};
use crate::explore::run::{Behavior, Run, Waking, last_silent_timer};
use crate::explore::stop::Stop;

/// The maximum number of requests or timers that only maintain connections, such as pings, in one
/// step of a run that repeats a recorded history with long pauses. Beyond it, the run counts as
/// differing from the recording. Without a limit, a program could ping in an endless loop.
const UPKEEP_MAX: usize = 200;

/// How a late run, which repeats a recorded history with long pauses, has reacted to the input of
/// one recorded step.
pub(super) enum Reaction {
    /// The run has done the same as the recorded one. The value has the run's own requests, in the
    /// recorded order.
    Same(Behavior),
    /// The run has done these other things, or the same things on a session that is not equivalent
    /// to the recorded one.
    Other(Behavior),
}

/// What a timer has made a late run do while it waited for a slow reply.
pub(super) struct TimerEffect {
    pub(super) reaction: Behavior,
    /// When the last earlier timer without such an effect expired, in microseconds since the start of
    /// the wait.
    pub(super) last_silent_timer: Option<i64>,
}

/// A run that gets the inputs of a recorded history again, but after long pauses. If it behaves
/// differently, the program notices pauses, and the search must explore them.
pub(super) struct LateRun<'a> {
    pub(super) run: Run,
    follower: Follower<'a>,
}

/// The state of a [`LateRun`] apart from the running program, so that the two can be borrowed
/// separately.
struct Follower<'a> {
    recording: &'a Recording,
    path: &'a [NodeId],
    server: &'a mut dyn Engine,
    alignment: Alignment,
}

impl<'a> LateRun<'a> {
    /// Starts the program with its clock `delay` microseconds later than in the recorded history
    /// `path`. `server` must be in the initial state of the search. It answers the setup requests
    /// of new connections.
    pub(super) fn start(
        recording: &'a Recording,
        path: &'a [NodeId],
        server: &'a mut dyn Engine,
        compares_values: bool,
        delay: i64,
    ) -> Option<LateRun<'a>> {
        let run = recording.start_apart(&recording.program, path, delay)?;
        let follower = Follower {
            recording,
            path,
            server,
            alignment: Alignment::new(recording.greeting.dialect, compares_values),
        };
        Some(LateRun { run, follower })
    }

    /// Returns whether a recorded input is the reply to a request that this run has not needed to send.
    pub(super) fn omits(&self, input: &Input) -> bool {
        self.follower.alignment.omits(input)
    }

    /// Returns whether the run has done something that none of the recorded steps so far has.
    pub(super) fn is_ahead(&self) -> bool {
        self.follower.alignment.is_ahead()
    }

    /// Expires the timers that are due until `time`, and returns the first reaction to one that
    /// does more than maintain connections with pings, settings and type lookups.
    pub(super) fn expire_until(&mut self, time: i64) -> Result<Option<TimerEffect>, Stop> {
        let follower = &mut self.follower;
        let recording = follower.recording;
        let nothing = Behavior::empty(recording.greeting.dialect);
        let earlier = std::mem::replace(&mut follower.alignment.unpaired, nothing.clone());
        let sleep = self
            .run
            .expire_until(time, &recording.limits, |run, reaction| {
                follower.alignment.add(reaction);
                follower.serve_upkeep(run, &nothing)?;
                Ok(follower.alignment.is_ahead())
            })?;
        let reaction = std::mem::replace(&mut follower.alignment.unpaired, earlier);
        if sleep.has_late_timer {
            recording.time.has_skipped_ticks.set(true);
        }
        if let [first, .., last] = sleep.silent_timers[..]
            && coarse_duration(first) != coarse_duration(last)
        {
            recording.time.has_several_silent_timers.set(true);
        }
        Ok((sleep.end == SleepEnd::Acted).then(|| TimerEffect {
            reaction,
            last_silent_timer: last_silent_timer(&sleep, recording.limits.max_delay),
        }))
    }

    /// Gives the run the input of a recorded step at `time`, and compares its reaction with that step.
    pub(super) fn take(
        &mut self,
        input: &Input,
        mut time: i64,
        step: &Step,
    ) -> Result<Reaction, Stop> {
        let follower = &mut self.follower;
        let recorded = &step.behavior;
        if let Some(own) = follower.alignment.begin_step(input, recorded) {
            for _ in 0..UPKEEP_MAX {
                let driver = follower.recording.driver();
                let behavior = driver.deliver(&mut self.run, &own, time)?;
                let waking = behavior.waking;
                follower.alignment.add(behavior);
                follower.serve_upkeep(&mut self.run, recorded)?;
                // A timer of the pool may come before the one that ends the recorded sleep.
                let alignment = &follower.alignment;
                let sleeps_on = own == Input::Timer
                    && matches!(waking, Waking::After(_))
                    && alignment.has_replaced()
                    && !alignment.is_ahead()
                    && alignment.has_work(recorded);
                if !sleeps_on {
                    break;
                }
                time += waking.micros();
            }
        }
        Ok(match follower.alignment.end_step(input, recorded) {
            Some(paired) => Reaction::Same(paired),
            None => Reaction::Other(follower.alignment.unpaired.clone()),
        })
    }

    /// Stores the UUIDs and timestamps that this run has sent in `actual` as the values of the
    /// placeholders of `step`. Returns whether that was possible. See [`bind_symbols`].
    pub(super) fn bind_symbols(&mut self, actual: &Behavior, step: &Step) -> bool {
        bind_symbols(&mut self.run, actual, step)
    }
}

impl Follower<'_> {
    /// Answers the pings, settings and type lookups that the run sends on top of the `recorded`
    /// step. Each reply comes from the recording, or else from the server in its initial state.
    /// Stops at a request for which no reliable reply is available.
    fn serve_upkeep(&mut self, run: &mut Run, recorded: &Behavior) -> Result<(), Stop> {
        for _ in 0..UPKEEP_MAX {
            let Some((session, request, condition)) = self.alignment.extra_upkeep(recorded) else {
                break;
            };
            let reply = self
                .recording
                .recorded_upkeep(self.path, request, condition)
                .or_else(|| ask_for_upkeep(self.server, request, condition));
            let reply = reply.filter(|reply| {
                !reply.report.reads_session && self.recording.is_undisputed(request, reply)
            });
            let Some(mut reply) = reply else {
                break;
            };
            if Upkeep::of(request, recorded.dialect) == Some(Upkeep::Lookup) {
                condition.adapt(&mut reply);
            }
            reply.report.notifications.clear();
            self.alignment.note_upkeep(session, &reply);
            run.reply(session, &reply);
            self.alignment.add(run.settle(&self.recording.limits)?);
        }
        Ok(())
    }
}

/// Returns the reply that a ping, setting or type lookup gets from `server`, on a new session with
/// the settings of `condition`. Returns `None` for any other request.
///
/// A driver may look up a type in another way than any history has, for example by its OID where an earlier
/// statement had already asked for it by name.
fn ask_for_upkeep(
    server: &mut dyn Engine,
    request: &ClientRequest,
    condition: &Condition,
) -> Option<ClientReply> {
    let dialect = server.dialect();
    let is_upkeep = |request| Upkeep::of(request, dialect).is_some();
    let applies = is_upkeep(request) && condition.settings.iter().all(is_upkeep);
    applies.then(|| ask(server, &condition.settings, request))?
}

/// Returns the reply that a request gets from `server` on a new session that has first sent `settings`,
/// unless one of them fails. Leaves the server as it was.
pub(super) fn ask(
    server: &mut dyn Engine,
    settings: &[ClientRequest],
    request: &ClientRequest,
) -> Option<ClientReply> {
    let mark = server.mark();
    let session = server.connect(None);
    let mut send = |request: &ClientRequest| {
        let protocol = server.protocol()?;
        protocol.attach(session);
        let request = request.prepare(protocol);
        let Progress::Done(response) = server.submit(session, &request) else {
            return None;
        };
        let report = server.protocol()?.take_report(session);
        let reply = ClientReply { response, report };
        reply.response.error().is_none().then_some(reply)
    };
    let has_settings = settings.iter().all(|set| send(set).is_some());
    let reply = has_settings.then(|| send(request)).flatten();
    server.undo_to(mark);
    reply
}

impl Recording {
    /// Returns the request that the input of a node answers, with its session and the reply.
    pub(super) fn exchange_before(
        &self,
        id: NodeId,
    ) -> Option<(usize, &ClientRequest, &ClientReply)> {
        let (parent, Input::Reply(session, reply)) = self.nodes[id].parent.as_ref()? else {
            return None;
        };
        Some((*session, self.request_of(*parent, *session), reply))
    }

    /// Looks in the history `path` for the same ping, setting or type lookup as `request`, on a
    /// session with the settings of `condition`. Returns its reply if it has succeeded.
    fn recorded_upkeep(
        &self,
        path: &[NodeId],
        request: &ClientRequest,
        condition: &Condition,
    ) -> Option<ClientReply> {
        let mut conditions = BTreeMap::<usize, Condition>::new();
        for (session, sent, reply) in path.iter().filter_map(|id| self.exchange_before(*id)) {
            let before = conditions.entry(session).or_default();
            if sent == request
                && before.settings == condition.settings
                && before.upkeep(sent, self.greeting.dialect).is_some()
                && reply.response.error().is_none()
            {
                return Some(reply.clone());
            }
            before.note_reply(sent, reply);
        }
        None
    }

    /// Returns whether every successful recorded reply to `request` has the same result as `reply`.
    /// The results can differ if the programs alter the types that the request looks up.
    fn is_undisputed(&self, request: &ClientRequest, reply: &ClientReply) -> bool {
        let is_other = |other: &Response| other.error().is_none() && *other != reply.response;
        let mut exchanges = (0..self.nodes.len()).filter_map(|id| self.exchange_before(id));
        !exchanges.any(|(_, sent, other)| sent == request && is_other(&other.response))
    }
}
