//! Runs a program without a database, to find the work that it hides in its own timers and loops.
//!
//! An event loop shows only its first timer, and a loop does not show how many rounds it has left.
//! A *rehearsal* is one more run that gets recorded replies at other times. It only decides how far
//! the search goes, so it adds nothing to the recording and is not counted.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, LazyLock};

use regex::Regex;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_explorer::abbreviate;
use rowlock_model::Dialect;
use rowlock_model::program::{Supervision, TIME_GRID};
use rowlock_program::Program;

use super::branches::numeric_offsets;
use super::pair::Driver;
use super::repetition::{kind_of, values};
use super::seed_sweep::bind_symbols;
use super::{
    Input, NodeId, Recording, Sharing, Step, check_repetition, describe_request, have_same_form,
};
use crate::explore::calls::{Exchange, RecordedCall};
use crate::explore::durations::Trend;
use crate::explore::run::{Behavior, Run, Waking};
use crate::explore::supervision::Denials;
use crate::explore::tokens::{SECOND, Token, Tokens};
use crate::explore::{ProgramLimits, sql_of};

/// The number of inputs that a rehearsal gives at the program's own pace, which finds the end of a
/// loop that counts its rounds. Then each sleep is twice as long as the last, which finds timers.
const PACED_INPUTS: usize = 256;

/// The number of inputs, and the time in microseconds, after which it ends.
const INPUTS_MAX: usize = 1_024;
const HORIZON: i64 = 3_600 * SECOND;

/// For how many more periods of `idle_after` the search follows a program to its pending work.
const PERIODS_MAX: i64 = 10;

/// How often it does so in one history. A periodic task always has more work.
const EXTENSIONS_MAX: usize = 3;

/// Something else that a program would do after it has only repeated itself for `idle_after`.
#[derive(Clone)]
pub(in crate::explore) struct PendingWork {
    /// How much later that happens at most, in microseconds.
    pub(in crate::explore) within: i64,
    /// What it does, such as "exit".
    pub(in crate::explore) action: String,
    pub(in crate::explore) evidence: Evidence,
}

/// What shows that a program has [`PendingWork`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::explore) enum Evidence {
    /// A rehearsal in which its replies stay the same.
    SameReplies,
    /// One in which the times and durations in its replies go on moving with the clock.
    MovingReplies,
    /// A future time that it has sent as a number, in which the database sees no deadline. The action
    /// is the statement that sent it.
    NumericDeadline,
}

/// The results of the rehearsals of a program.
#[derive(Default)]
pub(in crate::explore) struct Rehearsals {
    /// The pending work, by the distinct actions of the history and the ages in its last replies.
    pending: HashMap<BTreeSet<(u64, u64)>, Option<PendingWork>>,
    /// The first such work that the search does not wait for.
    pub(in crate::explore) dropped: Option<PendingWork>,
}

/// A reply or a response that a program awaits.
enum Awaited {
    Reply(usize, ClientRequest),
    Response(RecordedCall),
}

/// Updates the replies and responses that a program awaits after its reaction to an input.
fn track(awaited: &mut VecDeque<Awaited>, input: &Input, behavior: &Behavior) {
    awaited.retain(|awaited| match (awaited, input) {
        (Awaited::Reply(own, _), Input::Reply(session, _)) => own != session,
        (Awaited::Response(call), Input::Response(number, _)) => call.number != *number,
        _ => true,
    });
    let requests = behavior.requests.iter().cloned();
    awaited.extend(requests.map(|(session, request)| Awaited::Reply(session, request)));
    awaited.extend(behavior.calls.iter().cloned().map(Awaited::Response));
}

/// The kind of a request, its action, and a hash of its values unless any will do.
type RequestKey = (u64, Option<ExtendedAction>, Option<u64>);

/// Returns the keys of the earlier requests whose replies fit this one, best first.
fn keys(request: &ClientRequest) -> [RequestKey; 3] {
    let action = match request {
        ClientRequest::Query(_) => None,
        ClientRequest::Extended(statement, _) => Some(statement.action),
    };
    // A driver may prepare a statement only after several executions, whose replies describe it too.
    let substitute = match action {
        Some(ExtendedAction::Describe) => Some(ExtendedAction::Execute),
        _ => action,
    };
    let kind = kind_of(request);
    [
        (kind, action, Some(values(request))),
        (kind, action, None),
        (kind, substitute, None),
    ]
}

/// The latest answers in a history to each request and call.
struct Answers<'a> {
    dialect: Dialect,
    /// Each with its time.
    replies: HashMap<RequestKey, (&'a ClientRequest, &'a ClientReply, i64)>,
    trends: HashMap<RequestKey, Trend>,
    responses: HashMap<(String, Arc<str>), &'a Arc<Exchange>>,
}

impl<'a> Answers<'a> {
    fn of(recording: &'a Recording, path: &[NodeId]) -> Answers<'a> {
        let mut answers = Answers {
            dialect: recording.greeting.dialect,
            replies: HashMap::new(),
            trends: HashMap::new(),
            responses: HashMap::new(),
        };
        let mut calls = HashMap::new();
        let mut series = HashMap::<_, Vec<_>>::new();
        for id in path {
            match &recording.nodes[*id].parent {
                Some((parent, Input::Reply(session, reply))) => {
                    let request = recording.request_of(*parent, *session);
                    let [exact, similar, _] = keys(request);
                    let time = recording.nodes[*id].time;
                    for key in [exact, similar] {
                        answers.replies.insert(key, (request, reply, time));
                        series.entry(key).or_default().push((reply, time));
                    }
                }
                Some((_, Input::Response(number, exchange))) => {
                    answers
                        .responses
                        .extend(calls.remove(number).map(|form| (form, exchange)));
                }
                _ => {}
            }
            let made = recording.recorded(*id).behavior.calls.iter();
            calls.extend(made.map(|call| (call.number, call.form())));
        }
        // Over a shorter time, an age may grow although a heartbeat resets it.
        let period = recording.supervision.idle_after.as_micros() as i64;
        for (key, series) in series {
            let (request, latest, now) = answers.replies[&key];
            let earlier = series.iter().rfind(|(_, time)| *time <= now - period);
            let pair = [*earlier.unwrap_or(&series[0]), (latest, now)];
            let trend = Trend::between(sql_of(request), answers.dialect, pair);
            answers.trends.extend(trend.map(|trend| (key, trend)));
        }
        answers
    }

    fn input_for(&self, awaited: &Awaited, now: i64) -> Option<Input> {
        Some(match awaited {
            Awaited::Reply(session, request) => {
                let key = keys(request)
                    .into_iter()
                    .find(|key| self.replies.contains_key(key))?;
                let (earlier, reply, then) = self.replies[&key];
                let extended = self
                    .trends
                    .get(&key)
                    .map(|trend| trend.extend(sql_of(earlier), self.dialect, reply, now - then));
                let reply = extended.as_ref().unwrap_or(reply);
                // A health check expects its own UUID back.
                let uuids = |request: &ClientRequest| {
                    let tokens = request.tokens().into_iter();
                    tokens.filter(|token| matches!(token, Token::Uuid(_)))
                };
                let own: HashMap<Token, Token> = uuids(earlier).zip(uuids(request)).collect();
                let mut replace = |token| own.get(&token).copied().unwrap_or(token);
                Input::Reply(*session, reply.map_tokens(&mut replace))
            }
            Awaited::Response(call) => {
                Input::Response(call.number, Arc::clone(self.responses.get(&call.form())?))
            }
        })
    }
}

/// Shortens a statement for a note. Times would make the note differ from check to check.
fn quote(request: &ClientRequest) -> String {
    static EPOCH: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[0-9]{10,}(\.[0-9]+)?").expect("the pattern is valid"));
    abbreviate(&EPOCH.replace_all(sql_of(&request.masked()), "..."))
}

/// Describes the first thing that a program does in a step.
fn first_action(behavior: &Behavior) -> String {
    let events = behavior
        .events
        .iter()
        .map(|line| format!("report `{}`", line.masked()));
    let calls = behavior
        .calls
        .iter()
        .map(|call| format!("call `{}`", call.line.masked()));
    let requests = behavior
        .requests
        .iter()
        .map(|(_, request)| format!("send `{}`", quote(request)));
    let first = events.chain(calls).chain(requests).next();
    first.unwrap_or_else(|| "exit".to_owned())
}

/// Returns whether two behaviors send the same statements, with any values of the same length.
fn differ_in_values(a: &Behavior, b: &Behavior) -> bool {
    let shape = |behavior: &Behavior| {
        let requests = behavior.requests.iter().map(|(session, request)| {
            (
                *session,
                kind_of(request),
                describe_request(&request.masked()).len(),
            )
        });
        Vec::from_iter(requests)
    };
    !a.requests.is_empty() && shape(a) == shape(b) && (&a.closed, &a.exit) == (&b.closed, &b.exit)
}

impl Recording {
    /// Starts a run that has no effect on the verdict, for the history `path`.
    pub(super) fn start_apart(&self, program: &Program, path: &[NodeId]) -> Option<Run> {
        let first = &self.nodes[*path.first()?];
        let last = &self.nodes[*path.last()?];
        let virtuality = self.virtuality(0, first.time, last.sharing);
        let greeting = &self.greeting;
        let denials = Denials::default();
        Run::start(program, greeting, virtuality, self.supervision, denials).ok()
    }

    /// Leads such a run along `path`. Returns it with its behaviors, or `None` if it departs.
    pub(super) fn repeat_apart(
        &self,
        program: &Program,
        path: &[NodeId],
        limits: &ProgramLimits,
    ) -> Option<(Run, Vec<Behavior>)> {
        let mut run = self.start_apart(program, path)?;
        let is_concrete = matches!(self.nodes[*path.last()?].sharing, Sharing::Concrete(_));
        let take = |id: &NodeId| {
            let node = &self.nodes[*id];
            let step = self.recorded(*id);
            let (_, input) = node.parent.as_ref()?;
            let mut behavior = Driver { limits }.deliver(&mut run, input, node.time).ok()?;
            if is_concrete {
                self.measurements
                    .adopt(&step.behavior, &mut behavior, false);
            }
            let follows = if have_same_form(&behavior, &step.behavior) {
                check_repetition(&mut run, &behavior, step).is_ok()
            } else {
                // OpenSSL mixes addresses into its random bytes, and a stack logger changes those.
                differ_in_values(&behavior, &step.behavior)
                    && bind_symbols(&mut run, &behavior, step)
            };
            follows.then_some(behavior)
        };
        let behaviors = path.iter().map(take).collect::<Option<_>>()?;
        Some((run, behaviors))
    }

    /// Makes the search incomplete if a limit may have ended a rehearsal.
    pub(super) fn check_rehearsal(&mut self) {
        if let Err(stop) = self.limits.check() {
            self.cut_off(&stop);
        }
    }

    /// Returns for how long the program must have only repeated itself at a node to count as idle.
    pub(in crate::explore) fn idle_after_at(&self, node: NodeId) -> i64 {
        (self.supervision.idle_after.as_micros() as i64).max(self.nodes[node].busy_for)
    }

    /// Returns for how long the repetition at a new node is part of a job, or 0 if it is not.
    pub(super) fn length_of_job(&mut self, node: NodeId) -> i64 {
        let idle_after = self.supervision.idle_after.as_micros() as i64;
        let slept = |id: NodeId| self.step(id).map_or(0, |step| step.repetition.slept_micros);
        let parent = self.nodes[node].parent.as_ref().map(|(parent, _)| *parent);
        let Some(parent) = parent.filter(|_| slept(node) >= idle_after) else {
            return 0;
        };
        if slept(parent) >= idle_after {
            return self.nodes[parent].busy_for;
        }
        let path = self.path_to(node);
        let so_far = slept(node);
        let ends_idling = |pair: &&[NodeId]| slept(pair[0]) >= idle_after && slept(pair[1]) == 0;
        let extensions = path.windows(2).filter(ends_idling).count();
        // Whoever shortens `idle_after` wants to leave out the background tasks that come later.
        let may_extend = extensions < EXTENSIONS_MAX
            && self.supervision.idle_after >= Supervision::default().idle_after;
        if !may_extend && self.rehearsals.dropped.is_some() {
            return 0;
        }
        let mut longest = 0;
        let deadline = self.numeric_deadline(&path[1..]);
        for work in self.pending_work(&path).into_iter().chain(deadline) {
            if may_extend && work.within <= idle_after.saturating_mul(PERIODS_MAX) {
                // In another history with these actions, the repetition may have begun a little earlier.
                longest = longest.max(so_far + work.within + idle_after);
            } else if self.rehearsals.dropped.as_ref().is_none_or(|known| {
                work.evidence == Evidence::MovingReplies && known.evidence != work.evidence
            }) {
                self.rehearsals.dropped = Some(work);
            }
        }
        longest
    }

    /// Returns the next time that a history has sent as a number. Those that it sends while it is
    /// polling belong to a heartbeat, which always has a next one.
    fn numeric_deadline(&self, path: &[NodeId]) -> Option<PendingWork> {
        let time = |id: &NodeId| self.nodes[*id].time + self.recorded(*id).behavior.waking.micros();
        let now = time(path.last()?);
        let mut deadlines = Vec::new();
        for step in path.iter().map(|id| self.recorded(*id)) {
            let requests = step.behavior.requests.iter();
            for (_, request) in requests.filter(|_| !step.repetition.is_polling()) {
                let waits = numeric_offsets(request, now).into_iter();
                deadlines.extend(waits.map(|wait| (wait as i64, request)));
            }
        }
        deadlines.retain(|(wait, _)| *wait > 0);
        let (within, request) = deadlines.into_iter().min_by_key(|(wait, _)| *wait)?;
        Some(PendingWork {
            within,
            action: quote(request),
            evidence: Evidence::NumericDeadline,
        })
    }

    /// Returns what a rehearsal finds after this history, or has found after a similar one.
    fn pending_work(&mut self, path: &[NodeId]) -> Option<PendingWork> {
        let mut key = self.distinct_actions(path);
        let answers = Answers::of(self, &path[1..]);
        let period = (self.supervision.idle_after.as_micros() as u64).max(1);
        key.extend(
            answers
                .trends
                .iter()
                .map(|(key, trend)| (key.0, trend.age() / period)),
        );
        if let Some(known) = self.rehearsals.pending.get(&key) {
            return known.clone();
        }
        let work = self.find_pending_work(&path[1..], &answers);
        self.check_rehearsal();
        self.rehearsals.pending.insert(key, work.clone());
        work
    }

    /// Continues a history with the answers that it has had, until the program does something else.
    fn find_pending_work(&self, path: &[NodeId], answers: &Answers<'_>) -> Option<PendingWork> {
        let (mut run, behaviors) = self.repeat_apart(&self.program, path, &self.limits)?;
        let last = *path.last()?;
        let mut awaited = VecDeque::new();
        for (id, behavior) in path.iter().zip(&behaviors) {
            track(&mut awaited, &self.nodes[*id].parent.as_ref()?.1, behavior);
        }
        let steps = path.iter().rev().map(|id| self.recorded(*id));
        let repeated = Vec::from_iter(steps.take_while(|step| step.repetition.is_polling()));
        let has_reported = repeated.iter().any(|step| !step.behavior.events.is_empty());
        let sleeps = repeated.iter().map(|step| step.behavior.waking.micros());
        let sleeps = sleeps.filter(|micros| *micros > 0).count().max(1) as i64;
        // Skipping the mean sleep saves the timers without an effect.
        let mean = self.recorded(last).repetition.slept_micros / sleeps;
        let mut skip = (mean / TIME_GRID).max(1) * TIME_GRID;
        let start = self.nodes[last].time + self.recorded(last).behavior.waking.micros();
        let mut within = 0;
        let mut has_read_clock = false;
        for count in 0..INPUTS_MAX {
            let input = match awaited.front() {
                Some(first) => answers.input_for(first, start + within)?,
                None if within >= HORIZON => break,
                None => {
                    skip *= if count < PACED_INPUTS { 1 } else { 2 };
                    within += skip;
                    Input::Timer
                }
            };
            let mut behavior = self
                .driver()
                .deliver(&mut run, &input, start + within)
                .ok()?;
            if matches!(behavior.waking, Waking::Never | Waking::NotSoon) {
                break;
            }
            within += behavior.waking.micros();
            track(&mut awaited, &input, &behavior);
            for (_, request) in &mut behavior.requests {
                *request = request.map_tokens(&mut |token| run.bindings.placeholder_of(token));
            }
            has_read_clock |= behavior.has_read_clock;
            behavior.has_read_clock = has_read_clock;
            let mut step = Step {
                behavior,
                ..Step::default()
            };
            self.classify(last, &Input::Timer, &mut step);
            // An event of the past, such as the start of a job, must not go unchecked if it recurs.
            if !step.repetition.is_polling() || !(has_reported || step.behavior.events.is_empty()) {
                return Some(PendingWork {
                    within,
                    action: first_action(&step.behavior),
                    evidence: if answers.trends.is_empty() {
                        Evidence::SameReplies
                    } else {
                        Evidence::MovingReplies
                    },
                });
            }
        }
        None
    }
}
