//! The recorded behavior of a program: a trie of its histories, in terms of symbols.
//!
//! The program runs only to add a node, and always as a pair of runs that receive the same replies.
//! Comparing them finds generated values and nondeterminism. To branch off an earlier node, a new
//! pair is started and fed the recorded replies.
//!
//! The runs of a supervised pair have different seeds and slightly different clocks. Where they
//! differ in more than symbols can express, the trie branches by instance; see [`Sharing`]. Where
//! the program reads a clock or has a timer, it branches by the time.

mod alignment;
mod branches;
pub(super) mod effects;
mod late_run;
mod pair;
mod seed_comparison;
mod stacks;
mod stopping;
mod time_use;
mod upkeep;

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_explorer::Cutoff;
use rowlock_explorer::runtime::Rewriter;
use rowlock_model::Value;
use rowlock_model::program::Supervision;
use rowlock_program::{Exit, Program};

pub(super) use self::seed_comparison::SeedComparison;
pub(super) use self::stopping::are_interchangeable;
use self::time_use::TimeFindings;
use super::calls::{Exchange, Exchanges, RecordedCall};
use super::outline::{self, Outline};
use super::playback::Transcript;
use super::run::{Behavior, Run, Waking};
use super::seeds::ProgramSeeds;
use super::supervision::Denials;
use super::symbols::{Side, Symbol, generalize, unify};
use super::tokens::{SECOND, Token, Tokens};
use super::virtual_clock::{LEADS, VirtualClock};
use super::{ProgramLimits, Stop, http};
use crate::Greeting;

/// The number of pairs that are kept alive in case the search continues from their node.
const SUSPENDED_MAX: usize = 8;

/// The number of requests after which a history is cut off.
const REQUESTS_MAX: usize = 1_000;

/// The number of times that a program wakes up in one history before it is taken never to exit.
pub(super) const WAKEUPS_MAX: u32 = 100;

/// The number of timers without an effect from which a history counts as long, if the program has not
/// exited in any. Each costs as much as a request, and some workers have dozens between two polls.
const SILENT_TIMERS_MAX: u32 = 200;

/// How many times longer a loop may go on once time has passed. The program may then be catching up on
/// missed polls, and `select!` picks the idle signal instead of the next tick only half of the time.
const CATCH_UP_FACTOR: usize = 4;

/// The node before the start of the program. Its step is empty.
pub(super) const ROOT: NodeId = 0;

/// The index of a node in a [`Recording`].
pub(super) type NodeId = usize;

/// Something that a program reacts to.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Input {
    /// Its start.
    Start,
    /// The passing of time until it acts.
    Timer,
    /// The notifications in the report of this reply, on an idle session.
    Notification(usize, ClientReply),
    /// A reply to the outstanding request of a session.
    Reply(usize, ClientReply),
    /// The arrival of the HTTP request with this title.
    Request(Arc<str>),
    /// The response to the call with this number.
    Response(usize, Arc<Exchange>),
}

/// The program's behavior after one history.
#[derive(Debug)]
pub(super) struct Step {
    /// The behavior, with placeholders for generated values.
    pub(super) behavior: Behavior,
    /// The symbols that the requests introduce.
    pub(super) symbols: Vec<Symbol>,
    /// The clock readings that the requests introduce, in the order of time.
    pub(super) readings: Vec<Reading>,
    /// How often the program has woken up from a sleep, up to and including this step.
    pub(super) wakeups: u32,
    /// Whether an earlier step of the history has the same [content](Recording::content).
    pub(super) is_repeated: bool,
    content: u64,
}

impl Step {
    fn new(behavior: Behavior) -> Step {
        Step {
            behavior,
            symbols: Vec::new(),
            readings: Vec::new(),
            wakeups: 0,
            is_repeated: false,
            content: 0,
        }
    }

    /// Returns a hash of what the program does, without the values that it sends.
    pub(super) fn kind(&self) -> u64 {
        effects::hash_of(effects::effects(&self.behavior, false))
    }

    /// Returns whether the program at most closes connections.
    pub(super) fn is_silent(&self) -> bool {
        effects::effects(&self.behavior, false).is_empty()
    }

    /// Returns whether the step, or the length of the sleep after it, may depend on the time.
    fn uses_time(&self) -> bool {
        let behavior = &self.behavior;
        behavior.has_read_clock
            || behavior.has_read_monotonic_clock
            || behavior.next_timer.is_some()
            || !self.readings.is_empty()
    }
}

/// A reading of the clock by the program.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// The number by which symbols refer to it.
    pub(super) number: usize,
    /// Whether the program rounded it to whole seconds.
    pub(super) is_in_seconds: bool,
}

/// Which instances a history applies to, from the most to the least general.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sharing {
    /// All of them.
    #[default]
    All,
    /// The instance that has the seed with this number, as both runs of the pair do.
    Seeded(u64),
    /// Likewise, and both runs have the same clock, so the times that they send are constants.
    Concrete(u64),
}

impl Sharing {
    /// Returns whether the history applies only to the instance with one seed.
    fn depends_on_seed(self) -> bool {
        self != Sharing::All
    }
}

/// An input, with the time and the number of the seed if the step depends on them.
type Edge = (Input, Option<i64>, Option<u64>);

#[derive(Default)]
struct Node {
    parent: Option<(NodeId, Input)>,
    /// `None` if the history is not followed any further.
    step: Option<Rc<Step>>,
    children: HashMap<Edge, NodeId>,
    /// The inputs after which the step depends on the time.
    timed: HashSet<Input>,
    /// Those after which it depends on the instance, each with the `companion` that showed this.
    split: HashMap<Input, u64>,
    /// The number of the seed of the second run, if the node is shared.
    companion: u64,
    /// The time that the program is given with the input. If the step does not depend on it, that is
    /// the time of the step before.
    time: i64,
    depends_on_time: bool,
    sharing: Sharing,
    /// See [`signature`].
    signature: u64,
}

/// All known histories of one program.
pub(super) struct Recording {
    pub(super) name: String,
    program: Program,
    greeting: Greeting,
    pub(super) limits: ProgramLimits,
    pub(super) exchanges: Exchanges,
    /// The fix that the current search tries. The histories do not depend on it.
    pub(super) rewriter: Option<Arc<dyn Rewriter>>,
    nodes: Vec<Node>,
    /// The pairs that wait for a reply, oldest first.
    suspended: VecDeque<(NodeId, [Run; 2])>,
    /// The number of times that the program was started for the search.
    pub(super) runs: u64,
    /// The number of its further starts, which add no history.
    pub(super) runs_apart: Cell<u64>,
    /// The number of runs from which no new pair is started, and how often that has been refused.
    pub(super) runs_max: u64,
    pub(super) refusals: u64,
    /// Whether a history was cut off because the program gave up on a statement that took long.
    pub(super) has_timed_out: bool,
    /// The first reason why a history was not followed.
    pub(super) cutoff: Option<Cutoff>,
    /// What is wrong with the command, if that is the cause of the cutoff.
    pub(super) command_error: Option<String>,
    /// Whether that cause is that two runs with the same history behaved differently.
    pub(super) is_nondeterministic: bool,
    /// Whether that cause is that the program kept sending requests in some history.
    pub(super) has_endless_history: bool,
    pub(super) denials: Denials,
    pub(super) supervision: Supervision,
    pub(super) time: TimeFindings,
    pub(super) seeds: ProgramSeeds,
    /// The number of the seed of the second run of the latest shared pair.
    companion: u64,
    /// Whether the seed of an instance has contradicted a history that all instances share.
    pub(super) is_sharing_refuted: Cell<bool>,
    /// The server in the initial state of the search, if the program stops when it is idle.
    pub(super) server: Option<BoxedEngine>,
}

impl Recording {
    pub(super) fn new(
        name: &str,
        program: Program,
        greeting: Greeting,
        limits: ProgramLimits,
        supervision: Supervision,
    ) -> Recording {
        let root = Node {
            step: Some(Rc::new(Step::new(Behavior::empty(greeting.dialect)))),
            ..Node::default()
        };
        Recording {
            name: name.to_owned(),
            program,
            greeting,
            limits,
            exchanges: Exchanges::default(),
            rewriter: None,
            nodes: vec![root],
            suspended: VecDeque::new(),
            runs: 0,
            runs_apart: Cell::new(0),
            runs_max: u64::MAX,
            refusals: 0,
            has_timed_out: false,
            cutoff: None,
            command_error: None,
            is_nondeterministic: false,
            has_endless_history: false,
            denials: Denials::default(),
            supervision,
            time: TimeFindings::default(),
            seeds: ProgramSeeds::default(),
            companion: 0,
            is_sharing_refuted: Cell::new(false),
            server: None,
        }
    }

    /// Returns the number of times that the program was started for any purpose.
    pub(super) fn starts(&self) -> u64 {
        self.runs + self.runs_apart.get()
    }

    /// Returns the step of a node, or `None` if its history was cut off.
    pub(super) fn step(&self, node: NodeId) -> Option<Rc<Step>> {
        self.nodes[node].step.clone()
    }

    /// Returns the steps of all nodes.
    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.nodes.iter().filter_map(|node| node.step.as_deref())
    }

    /// Returns the outlines of the program's histories.
    pub(super) fn outlines(&self) -> BTreeSet<Outline> {
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|node| (node.parent.as_ref().map(|p| p.0), node.step.as_deref()));
        outline::collect(&Vec::from_iter(nodes), self.greeting.dialect)
    }

    /// Returns what the program has sent and received in the history that ends at `node`.
    pub(super) fn transcript(&self, node: NodeId) -> Transcript {
        let mut transcript = Transcript::new(self.program.clone(), self.greeting.clone());
        for id in self.path_to(node) {
            match self.nodes[id].parent.as_ref().map(|(_, input)| input) {
                Some(Input::Reply(session, reply)) => transcript.add_reply(*session, reply),
                Some(Input::Notification(session, reply)) => {
                    transcript.add_notification(*session, reply);
                }
                _ => {}
            }
            transcript.add_behavior(&self.recorded(id).behavior);
        }
        transcript
    }

    pub(super) fn is_server(&self) -> bool {
        self.program.is_server()
    }

    pub(super) fn has_virtual_time(&self) -> bool {
        rowlock_program::is_supervision_available()
    }

    /// Returns whether some history has this kind of sharing.
    pub(super) fn has_sharing(&self, is_wanted: fn(Sharing) -> bool) -> bool {
        self.nodes.iter().any(|node| is_wanted(node.sharing))
    }

    /// Returns whether the same input could lead to another node at another time.
    pub(super) fn depends_on_time(&self, node: NodeId) -> bool {
        self.nodes[node].depends_on_time
    }

    /// Returns the node that follows an input at `time`, running the program if it is new.
    /// `instance` is given the name of the program and returns the number of the instance's seed. It
    /// is called only if the node depends on that. Returns `None` if the limit on runs is in the way.
    pub(super) fn child(
        &mut self,
        node: NodeId,
        input: Input,
        time: i64,
        instance: &dyn Fn(&str) -> u64,
    ) -> Option<NodeId> {
        let parent = &self.nodes[node];
        let is_timed = parent.timed.contains(&input);
        let mut edge = (input, is_timed.then_some(time), None);
        // A step that the instances share stays shared if they differ at another time.
        let is_split = parent.split.contains_key(&edge.0) && !parent.children.contains_key(&edge);
        let has_chosen = node == ROOT && self.seeds.most_options().is_some();
        let owner = (is_split || has_chosen).then(|| instance(&self.name));
        edge.2 = owner;
        if let Some(child) = parent.children.get(&edge) {
            return Some(*child);
        }
        let input = edge.0;
        let time_before = parent.time + self.recorded(node).behavior.waking.micros();
        let mut sharing = owner.map_or(parent.sharing, Sharing::Seeded);
        let recorded = loop {
            if self.starts() >= self.runs_max && self.suspended_at(node, time, sharing).is_none() {
                self.refusals += 1;
                return None;
            }
            let recorded = self.record(node, &input, time, sharing);
            sharing = match (&recorded, sharing) {
                (Err(Stop::Differs(..)), Sharing::All) if self.has_virtual_time() => {
                    self.nodes[node].split.insert(input.clone(), self.companion);
                    return self.child(node, input, time, instance);
                }
                (Err(Stop::Differs(..)), Sharing::Seeded(number)) => Sharing::Concrete(number),
                _ => break recorded,
            };
        };
        let id = self.nodes.len();
        // A client's timeout is a fault, and not a reason to doubt the rest of the search.
        let is_timeout = matches!(recorded, Err(Stop::Cancels))
            && self.has_virtual_time()
            && (input == Input::Timer || time > time_before);
        self.has_timed_out |= is_timeout;
        let step = (!is_timeout).then(|| self.accept(node, &input, recorded));
        let step = step.flatten();
        let depends_on_time = self.has_virtual_time()
            && (is_timed
                || matches!(input, Input::Start | Input::Timer)
                || step.as_deref().is_none_or(Step::uses_time));
        let parent = &mut self.nodes[node];
        parent.timed.extend(depends_on_time.then(|| input.clone()));
        parent
            .children
            .insert((input.clone(), depends_on_time.then_some(time), owner), id);
        self.nodes.push(Node {
            signature: step.as_ref().map_or(0, |step| signature(id, &input, step)),
            parent: Some((node, input)),
            step,
            time: if depends_on_time || node == ROOT {
                time
            } else {
                time_before
            },
            depends_on_time,
            sharing,
            companion: self.companion,
            ..Node::default()
        });
        Some(id)
    }

    /// Returns the position of the pair that can continue from a node at `time`, if there is one.
    fn suspended_at(&self, node: NodeId, time: i64, sharing: Sharing) -> Option<usize> {
        let is_same = sharing == self.nodes[node].sharing;
        let is_usable = |(at, pair): &(NodeId, [Run; 2])| *at == node && pair[0].is_not_after(time);
        self.suspended
            .iter()
            .position(is_usable)
            .filter(|_| is_same)
    }

    /// Completes the step of the next node, and keeps its pair for the node's first child.
    fn accept(
        &mut self,
        parent: NodeId,
        input: &Input,
        recorded: Result<(Step, [Run; 2]), Stop>,
    ) -> Option<Rc<Step>> {
        let (mut step, pair) = recorded.inspect_err(|stop| self.cut_off(stop)).ok()?;
        let has_slept = *input == Input::Timer && !step.is_silent();
        step.wakeups = self.recorded(parent).wakeups + u32::from(has_slept);
        step.content = self.content(parent, input, &step.behavior);
        let is_same = |id: &NodeId| self.recorded(*id).content == step.content;
        step.is_repeated = step.wakeups > 0 && self.path_to(parent).iter().any(is_same);
        let is_dormant = matches!(step.behavior.waking, Waking::Never | Waking::NotSoon);
        if step.behavior.exit.is_none() && !is_dormant {
            self.suspended.push_back((self.nodes.len(), pair));
        }
        if self.suspended.len() > SUSPENDED_MAX {
            self.suspended.pop_front();
        }
        Some(Rc::new(step))
    }

    /// Records why the search will be incomplete. Other histories may still show a violation, so
    /// they get some more time, unless the program's behavior cannot be relied on.
    pub(super) fn cut_off(&mut self, stop: &Stop) {
        if self.cutoff.is_none() {
            self.cutoff = Some(stop.describe(&self.name, &self.limits));
            self.is_nondeterministic = matches!(stop, Stop::Differs(..));
            self.has_endless_history = matches!(stop, Stop::Repeats(_) | Stop::TooLong(_));
            if let Stop::InvalidCommand(error) = stop {
                self.command_error = Some(error.clone());
            }
            let grace = match stop {
                Stop::Hangs
                | Stop::ServerHangs(_)
                | Stop::Repeats(_)
                | Stop::Polls(_)
                | Stop::TooLong(_)
                | Stop::Cancels
                | Stop::Denied(_)
                | Stop::Unsupported(..) => self.limits.timeout,
                Stop::Limit(_)
                | Stop::NeverExits
                | Stop::InvalidCommand(_)
                | Stop::Failed(_)
                | Stop::FileLock
                | Stop::Service(_)
                | Stop::StatefulService(..)
                | Stop::Differs(..) => Duration::ZERO,
            };
            let end = rowlock_engine::limits::now() + grace;
            self.limits.deadline = Some(self.limits.deadline.map_or(end, |old| old.min(end)));
        }
    }

    /// Returns the clock and the seed for one run of a pair, if the program can be given them.
    fn virtuality(&self, side: usize, time: i64, sharing: Sharing) -> Option<(VirtualClock, u64)> {
        let (number, lead) = match sharing {
            Sharing::All => ([1, self.companion][side], LEADS[side]),
            Sharing::Seeded(number) => (number, LEADS[side]),
            Sharing::Concrete(number) => (number, LEADS[0] + number as i64 % 16 * 2),
        };
        let clock = VirtualClock::new(time, lead);
        self.has_virtual_time()
            .then_some((clock, self.seeds.nth(number)))
    }

    /// Starts one run of a pair.
    fn start(&self, side: usize, time: i64, sharing: Sharing) -> Result<Run, Stop> {
        Run::start(
            &self.program,
            &self.greeting,
            self.virtuality(side, time, sharing),
            self.supervision,
            self.denials.clone(),
        )
    }

    /// Starts a run for the history `path` that adds nothing to the recording, `delay` microseconds late.
    fn start_apart(&self, program: &Program, path: &[NodeId], delay: i64) -> Option<Run> {
        let first = &self.nodes[*path.first()?];
        let last = &self.nodes[*path.last()?];
        let virtuality = self.virtuality(0, first.time + delay, last.sharing);
        self.runs_apart.set(self.runs_apart.get() + 1);
        let denials = Denials::default();
        Run::start(
            program,
            &self.greeting,
            virtuality,
            self.supervision,
            denials,
        )
        .ok()
    }

    /// Runs a pair for the step that follows `node`.
    fn record(
        &mut self,
        node: NodeId,
        input: &Input,
        time: i64,
        sharing: Sharing,
    ) -> Result<(Step, [Run; 2]), Stop> {
        self.limits.check()?;
        self.companion = self.next_companion();
        if node == ROOT {
            self.runs += 2;
            let (mut pair, behaviors) = self.start_pair(time, sharing)?;
            return Ok((compare(&mut pair, behaviors)?, pair));
        }
        let path = &self.path_to(node)[1..];
        self.check_progress(path)?;
        let position = self.suspended_at(node, time, sharing);
        let suspended = position.and_then(|at| self.suspended.remove(at));
        // A pair whose timeout expired while it was suspended is replaced. That depends on the
        // speed of the machine, so it is left out of the count.
        self.runs += if suspended.is_none() { 2 } else { 0 };
        let usable = suspended
            .and_then(|(_, mut pair)| (!pair.iter_mut().any(Run::has_moved_on)).then_some(pair));
        let mut pair = match usable {
            Some(pair) => {
                self.companion = self.nodes[node].companion;
                pair
            }
            None => self.repeat(path, sharing)?,
        };
        let behaviors = self.advance(&mut pair, input, time)?;
        Ok((compare(&mut pair, behaviors)?, pair))
    }

    /// Returns the nodes from the root to `node`.
    fn path_to(&self, node: NodeId) -> Vec<NodeId> {
        let parent = |id: &NodeId| self.nodes[*id].parent.as_ref().map(|(parent, _)| *parent);
        let mut path: Vec<NodeId> = std::iter::successors(Some(node), parent).collect();
        path.reverse();
        path
    }

    fn recorded(&self, node: NodeId) -> &Step {
        let step = self.nodes[node].step.as_deref();
        step.expect("a history that was cut off has no children")
    }

    /// Fails if the history appears to be endless.
    fn check_progress(&self, path: &[NodeId]) -> Result<(), Stop> {
        let steps = || path.iter().map(|node| self.recorded(*node));
        let wakeups = steps().next_back().map_or(0, |step| step.wakeups);
        let is_long = path.len() >= REQUESTS_MAX;
        let silent_timers: u32 = steps().map(|step| step.behavior.silent_timers).sum();
        let is_slow = silent_timers >= SILENT_TIMERS_MAX
            && !self.is_server()
            && self.steps().all(|step| step.behavior.exit.is_none());
        if wakeups >= WAKEUPS_MAX || ((is_long || is_slow) && wakeups >= self.limits.repeats) {
            return Err(if self.is_server() {
                Stop::Polls(wakeups as usize)
            } else {
                Stop::NeverExits
            });
        }
        if is_long {
            return Err(Stop::TooLong(REQUESTS_MAX));
        }
        if steps().map(|step| step.behavior.slept).sum::<Duration>() > self.limits.timeout {
            return Err(Stop::Hangs);
        }
        let signatures: Vec<u64> = path.iter().map(|id| self.nodes[*id].signature).collect();
        let mut repeats = self.limits.repeats.max(2) as usize;
        let times = || path.iter().map(|id| self.nodes[*id].time);
        if wakeups > 0 || times().max() > times().min() {
            repeats *= CATCH_UP_FACTOR;
        }
        let is_periodic = |period: usize| {
            let tail = &signatures[signatures.len() - period * repeats..];
            tail[period..] == tail[..tail.len() - period]
        };
        if (1..=signatures.len() / repeats).any(is_periodic) {
            return Err(Stop::Repeats(repeats));
        }
        Ok(())
    }
}

/// Hashes the last reply of a history and the requests that follow it, without their tokens.
fn signature(node: NodeId, input: &Input, step: &Step) -> u64 {
    let mut hasher = DefaultHasher::new();
    match input {
        Input::Reply(_, reply) | Input::Notification(_, reply) => reply.masked().hash(&mut hasher),
        // A new HTTP request is progress.
        Input::Request(_) => node.hash(&mut hasher),
        // So is the passing of time, which `WAKEUPS_MAX` bounds.
        Input::Timer if step.behavior.waking.micros() > 0 => node.hash(&mut hasher),
        Input::Response(_, exchange) => exchange.hash(&mut hasher),
        Input::Start | Input::Timer => {}
    }
    for call in &step.behavior.calls {
        call.form().hash(&mut hasher);
    }
    for (_, request) in &step.behavior.requests {
        request.masked().hash(&mut hasher);
    }
    hasher.finish()
}

/// Returns whether two behaviors are equal apart from their tokens, bodies and output. Those depend
/// only on the history, or else are masked, so they never make the recording branch.
fn have_same_form(a: &Behavior, b: &Behavior) -> bool {
    let form = |behavior: &Behavior| {
        let requests = behavior
            .requests
            .iter()
            .map(|(session, r)| (*session, r.masked()));
        let succeeded = behavior.exit.as_ref().map(|exit| *exit == Exit::Success);
        (
            requests.collect::<Vec<_>>(),
            behavior.closed.clone(),
            behavior
                .events
                .iter()
                .map(Tokens::masked)
                .collect::<Vec<_>>(),
            Vec::from_iter(behavior.calls.iter().map(RecordedCall::form)),
            succeeded,
            http::statuses(&behavior.responses),
            behavior.arrivals.clone(),
        )
    };
    // A runtime's own timers can shift a sleep to the next point of the grid.
    let is_close = |a: i64, b: i64| a.abs_diff(b) <= 10_000;
    form(a) == form(b)
        && match (a.waking, b.waking) {
            (Waking::After(a), Waking::After(b)) => is_close(a, b),
            (a, b) => a == b,
        }
}

/// Replaces the tokens in which two values of the same form differ by placeholders.
fn unify_all<T: Tokens>(sides: &mut [Side<'_>; 2], first: &T, second: &T) -> Option<T> {
    let tokens = first.tokens().into_iter().zip(second.tokens());
    let unified: Option<Vec<_>> = tokens.map(|(a, b)| unify(sides, [a, b])).collect();
    let mut unified = unified?.into_iter();
    Some(first.map_tokens(&mut |token| unified.next().unwrap_or(token)))
}

/// Combines the behaviors of a pair into a step.
fn compare(pair: &mut [Run; 2], [first, second]: [Behavior; 2]) -> Result<Step, Stop> {
    let differs = || Stop::Differs(describe(&first), describe(&second));
    if !have_same_form(&first, &second) {
        return Err(differs());
    }
    let known_symbols = pair[0].bindings.len();
    let known_readings = pair[0].bindings.readings().len();
    let mut sides = pair.each_mut().map(|run| Side {
        bindings: &mut run.bindings,
        active: &run.active,
        clock: run.clock.as_ref(),
    });
    let mut behavior = first.clone();
    for ((_, request), (_, other)) in behavior.requests.iter_mut().zip(&second.requests) {
        *request = unify_all(&mut sides, request, other).ok_or_else(differs)?;
    }
    for (event, other) in behavior.events.iter_mut().zip(&second.events) {
        *event = unify_all(&mut sides, event, other).ok_or_else(differs)?;
    }
    for (call, other) in behavior.calls.iter_mut().zip(&second.calls) {
        *call = unify_all(&mut sides, call, other).ok_or_else(differs)?;
    }
    behavior.has_read_clock |= second.has_read_clock;
    behavior.has_read_monotonic_clock |= second.has_read_monotonic_clock;
    behavior.next_timer = first.next_timer.into_iter().chain(second.next_timer).min();
    let bindings = &pair[0].bindings;
    let both = [bindings, &pair[1].bindings];
    let responses = [&first.responses[..], &second.responses];
    behavior.responses = http::merge(responses, both);
    behavior.stdout = generalize([&first.stdout, &second.stdout], both);
    let output = Arc::<str>::from(behavior.output.as_str());
    behavior.output = output
        .map_tokens(&mut |token| bindings.placeholder_of(token))
        .to_string();
    let times = |number: usize| pair.each_ref().map(|run| run.bindings.readings()[number]);
    let mut readings: Vec<Reading> = (known_readings..bindings.readings().len())
        .map(|number| Reading {
            number,
            is_in_seconds: times(number).iter().all(|time| time % SECOND == 0),
        })
        .collect();
    readings.sort_by_key(|reading| times(reading.number));
    Ok(Step {
        symbols: bindings.symbols_from(known_symbols),
        readings,
        ..Step::new(behavior)
    })
}

/// Returns the tokens of a behavior in the order in which they become symbols.
fn tokens_of(behavior: &Behavior) -> Vec<Token> {
    behavior
        .requests
        .iter()
        .flat_map(|(_, r)| r.tokens())
        .chain(behavior.events.iter().flat_map(Tokens::tokens))
        .chain(behavior.calls.iter().flat_map(Tokens::tokens))
        .collect()
}

/// Checks that a repeated run behaved as recorded, and binds the symbols of the step.
fn check_repetition(run: &mut Run, actual: &Behavior, step: &Step) -> Result<(), Stop> {
    let mut upcoming = step.symbols.iter().copied();
    let mut pairs = tokens_of(actual).into_iter().zip(tokens_of(&step.behavior));
    if have_same_form(actual, &step.behavior)
        && pairs.all(|(sent, recorded)| run.bindings.match_recorded(sent, recorded, &mut upcoming))
    {
        return Ok(());
    }
    let mut recorded = step.behavior.clone();
    for (_, request) in &mut recorded.requests {
        *request = request.map_tokens(&mut |token| run.bindings.value_of(token));
    }
    Err(Stop::Differs(describe(&recorded), describe(actual)))
}

/// Describes a behavior on one line.
fn describe(behavior: &Behavior) -> String {
    let sent = behavior
        .requests
        .iter()
        .map(|(session, request)| match session {
            0 => format!("sent {}", describe_request(request)),
            _ => format!(
                "sent on connection {}: {}",
                session + 1,
                describe_request(request)
            ),
        });
    let closed = behavior
        .closed
        .iter()
        .map(|session| format!("closed connection {}", session + 1));
    let exit = behavior.exit.iter().map(|exit| match exit.failure() {
        None => "exited".to_owned(),
        Some(reason) => format!("failed ({reason})"),
    });
    let responses = behavior
        .responses
        .iter()
        .map(|response| format!("responded to {response}"));
    let slept = matches!(behavior.waking, Waking::After(_))
        .then(|| format!("slept for {} ms", behavior.waking.micros() / 1_000));
    let reported = behavior
        .events
        .iter()
        .map(|line| format!("reported `{line}`"));
    let called = behavior
        .calls
        .iter()
        .map(|call| format!("called `{}`", call.description()));
    let parts = slept.into_iter().chain(reported).chain(called).chain(sent);
    let parts: Vec<String> = parts.chain(responses).chain(closed).chain(exit).collect();
    if parts.is_empty() {
        "kept waiting".to_owned()
    } else {
        parts
            .join("; ")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    }
}

pub(super) fn describe_request(request: &ClientRequest) -> String {
    match request {
        ClientRequest::Query(sql) => sql.to_string(),
        ClientRequest::Extended(statement, args) => match statement.action {
            ExtendedAction::Sync => "Sync".to_owned(),
            ExtendedAction::Describe => format!("Parse: {}", statement.sql),
            ExtendedAction::Initialize { .. } => statement.sql.to_string(),
            ExtendedAction::Execute if args.is_empty() => statement.sql.to_string(),
            ExtendedAction::Execute => {
                let args: Vec<String> = args.iter().map(Value::to_string).collect();
                format!("{} [{}]", statement.sql, args.join(", "))
            }
        },
    }
}
