//! Leads a program along a recorded history at later times, and serves the connections that its pool
//! opens in place of those that have become too old.

use std::collections::BTreeMap;

use rowlock_engine::database::{Engine, Progress, Response};
use rowlock_engine::protocol::{ClientReply, ClientRequest};

use super::alignment::{Alignment, Condition};
use super::seed_comparison::bind_symbols;
use super::upkeep::Upkeep;
use super::{Input, NodeId, Recording, Step};
use crate::explore::Stop;
use crate::explore::run::{Behavior, Run, Waking};

/// The number of requests of upkeep, and of timers that do nothing else, after which a step counts as
/// having departed. A program may ping in an endless loop.
const UPKEEP_MAX: usize = 200;

/// The reaction of a late run to the input of a recorded step.
pub(super) enum Reaction {
    /// It has the recorded effects. These are its own, in the recorded order.
    Same(Behavior),
    /// It has these other effects, or the same ones on a session that differs from the recorded one.
    Other(Behavior),
}

/// A run that gets the inputs of a recorded history.
pub(super) struct LateRun<'a> {
    pub(super) run: Run,
    follower: Follower<'a>,
}

/// Everything about a [`LateRun`] but its process.
struct Follower<'a> {
    recording: &'a Recording,
    path: &'a [NodeId],
    server: &'a mut dyn Engine,
    alignment: Alignment,
}

impl<'a> LateRun<'a> {
    /// Starts the program `delay` microseconds late. `server` is in the initial state of the search.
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

    /// Returns whether the run has done something that the steps so far lack.
    pub(super) fn is_ahead(&self) -> bool {
        self.follower.alignment.is_ahead()
    }

    /// Expires the timers that are due until `time`, and returns the first reaction that is more than
    /// upkeep.
    pub(super) fn expire_until(&mut self, time: i64) -> Result<Option<Behavior>, Stop> {
        let follower = &mut self.follower;
        let recording = follower.recording;
        let nothing = Behavior::empty(recording.greeting.dialect);
        let earlier = std::mem::replace(&mut follower.alignment.unpaired, nothing.clone());
        let has_acted = self
            .run
            .expire_until(time, &recording.limits, |run, reaction| {
                follower.alignment.add(reaction);
                follower.serve_upkeep(run, &nothing)?;
                Ok(follower.alignment.is_ahead())
            })?;
        let reaction = std::mem::replace(&mut follower.alignment.unpaired, earlier);
        Ok(has_acted.then_some(reaction))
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
                let sleeps_on = matches!(waking, Waking::After(_))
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

    /// See [`bind_symbols`].
    pub(super) fn bind_symbols(&mut self, actual: &Behavior, step: &Step) -> bool {
        bind_symbols(&mut self.run, actual, step)
    }
}

impl Follower<'_> {
    /// Answers the upkeep that the run sends beyond a recorded step, as far as its replies are known.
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

/// Returns the reply that a request of upkeep gets from `server`, on a new session with the settings of
/// `condition`.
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

    /// Returns the successful reply that a request of upkeep gets in a history, on a session with the
    /// settings of `condition`.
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

    /// Returns whether no history has another result for a request. One has if the programs change the
    /// types that the request looks up.
    fn is_undisputed(&self, request: &ClientRequest, reply: &ClientReply) -> bool {
        let is_other = |other: &Response| other.error().is_none() && *other != reply.response;
        let mut exchanges = (0..self.nodes.len()).filter_map(|id| self.exchange_before(id));
        !exchanges.any(|(_, sent, other)| sent == request && is_other(&other.response))
    }
}
