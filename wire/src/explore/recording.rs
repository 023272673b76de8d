//! The recorded behavior of a program, as a trie. Each edge is an input, such as a reply of the
//! database, and each node has the program's reaction to it. The path to a node is a *history*. The
//! UUIDs and timestamps that the program generates are stored as placeholders (see `symbols`).
//!
//! The program runs only to add a node, and always as a *pair* of runs that receive the same
//! inputs. Comparing the two reveals generated values and nondeterminism. To branch off an earlier
//! node, a new pair is started and given the recorded inputs up to that node.
//!
//! The runs of a supervised pair have different random seeds, the names of different instances, and
//! slightly different clocks. If they differ in more than UUIDs and timestamps, as when the program
//! picks a row at random or sends its name, each instance of the program gets a branch of its own;
//! see [`Sharing`]. Where the program reads a clock or has a timer, the trie has a branch for each
//! time at which the input arrives.

mod alignment;
mod branches;
pub(super) mod effects;
mod late_run;
mod outline;
mod pair;
pub(super) mod responses;
mod seed_comparison;
mod seeds;
mod stacks;
mod stopping;
mod time_use;
pub(super) mod timeouts;
mod upkeep;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::protocol::ClientReply;
use rowlock_explorer::runtime::Rewriter;
use rowlock_model::leftover::Leftover;
use rowlock_model::program::Supervision;
use rowlock_program::driver::WAKEUPS_MAX;
use rowlock_program::{Exit, Program, Templates};

pub use self::outline::Outline;
pub(super) use self::seed_comparison::SeedComparison;
pub(super) use self::seeds::ProgramSeeds;
use self::time_use::TimeFindings;
use super::calls::{Exchange, Exchanges, Identity, RecordedCall};
use super::http;
use super::playback::Transcript;
use super::requests::{describe_request, hash_of};
use super::run::{Behavior, Run, Source, Waking};
use super::stop::{ProgramLimits, Stop};
use super::supervision::Denials;
use super::symbols::{Side, Symbol, generalize, unify};
use super::tokens::{SECOND, Token, Tokens};
use super::virtual_clock::{LEADS, VirtualClock};
use crate::{Greeting, Pings};

/// The number of pairs of runs that are kept waiting for their next input. If the search continues
/// from the node of such a pair, the program need not be restarted.
const SUSPENDED_MAX: usize = 8;

/// The number of inputs, most of which are replies to requests, after which a run is assumed to be
/// endless and is not continued.
const REQUESTS_MAX: usize = 1_000;

/// The number of expired timers without a visible effect after which a run counts as long, if no
/// run of the program has exited yet. In a long run, fewer wake-ups suffice to conclude that the
/// program never exits. Each timer takes as long to process as a request, and some workers have
/// dozens between two polls.
const SILENT_TIMERS_MAX: u32 = 200;

/// The factor by which the limit on repetitions of a loop is raised once simulated time has passed
/// in a run. A worker may then be repeating its poll for each timer tick that it has missed. It can
/// take several rounds to notice the idle signal, because Tokio's `select!` chooses at random
/// between that signal and the next tick.
const CATCH_UP_FACTOR: usize = 4;

/// The node before the start of the program. Its step is empty.
pub(super) const ROOT: NodeId = 0;

/// The index of a node in a [`Recording`].
pub(super) type NodeId = usize;

/// Something that a program reacts to.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Input {
    /// The start of the program.
    Start,
    /// The passing of time until one of the program's timers makes it do something.
    Timer,
    /// The passing of this many microseconds, in which the program's timers expire without a visible
    /// effect. They can still change its reaction to the next input. For example, a timeout may only
    /// abandon a request, so that the program ignores the reply.
    SilentTimers(i64),
    /// Notifications for the idle session with this number. They are in the `report` of the reply.
    Notification(usize, ClientReply),
    /// A reply to the outstanding request of a session.
    Reply(usize, ClientReply),
    /// The arrival of the HTTP request with this title.
    Request(Arc<str>),
    /// The response of an HTTP service to the call with this number.
    Response(usize, Arc<Exchange>),
}

impl Input {
    /// Returns whether the input lets time pass and timers expire.
    pub(super) fn is_timer(&self) -> bool {
        matches!(self, Input::Timer | Input::SilentTimers(_))
    }
}

/// The recorded reaction of a program to one input, such as a reply of the database.
#[derive(Debug)]
pub(super) struct Step {
    /// The behavior, with placeholders for generated values.
    pub(super) behavior: Behavior,
    /// The generated UUIDs and timestamps that the program sends for the first time in this step.
    pub(super) symbols: Vec<Symbol>,
    /// The new clock readings from which those timestamps are computed, oldest first.
    pub(super) readings: Vec<Reading>,
    /// How often the program has woken up from a sleep, up to and including this step.
    pub(super) wakeups: u32,
    /// Whether the program has slept, and an earlier step of the same run had the same input and
    /// the same reaction, as in a polling loop. See [`Recording::content`].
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
        hash_of(effects::effects(&self.behavior, false))
    }

    /// Returns whether the program does nothing observable in this step, except perhaps to close
    /// connections.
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
    /// The index of the reading among those of the run, by which a `Symbol::Timestamp` refers to
    /// it.
    pub(super) number: usize,
    /// Whether the program rounded it to whole seconds.
    pub(super) is_in_seconds: bool,
}

/// Which instances of a program a recorded history applies to, from the most to the least general.
///
/// Each history is recorded with two runs, which must agree apart from generated UUIDs and
/// timestamps. If they do not, they are repeated with the next variant, which makes their seeds or
/// clocks equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Sharing {
    /// The history applies to all instances. The two runs that recorded it had different random
    /// seeds and clocks, and still agreed.
    #[default]
    All,
    /// The history applies only to the instance whose random seed has this number. Both runs that
    /// recorded it had that seed, but different clocks.
    Seeded(u64),
    /// The history applies only to the instance whose random seed has this number, and both runs
    /// that recorded it had that seed and the same clock. The times that the program sends are then
    /// recorded as constants. This is needed if it sends the time as a number, for example.
    Concrete(u64),
}

impl Sharing {
    /// Returns the number of the seed of the first of the two runs.
    fn first_seed(self) -> u64 {
        match self {
            Sharing::All => 1,
            Sharing::Seeded(number) | Sharing::Concrete(number) => number,
        }
    }

    /// Returns whether the history applies only to the instance with one seed.
    fn depends_on_seed(self) -> bool {
        self != Sharing::All
    }
}

/// The key of a child node in the trie: the input, then the time of the input if the program's
/// reaction depends on the time, then the number of the random seed if the reaction depends on
/// that.
type Edge = (Input, Option<i64>, Option<u64>);

#[derive(Default)]
struct Node {
    parent: Option<(NodeId, Input)>,
    /// The program's reaction to the input. `None` if the program could not be run that far, for
    /// example because it hung.
    step: Option<Rc<Step>>,
    children: HashMap<Edge, NodeId>,
    /// The inputs to which the program's reaction depends on the time, so that each time needs its
    /// own child.
    timed: HashSet<Input>,
    /// The inputs to which the program's reaction depends on its random seed, so that each instance
    /// needs its own child. The value is the number of the seed whose run differed from the run
    /// with seed 1.
    split: HashMap<Input, u64>,
    /// The number of the random seed of the second of the two runs that recorded this node, if the
    /// node applies to all instances. The first run has seed 1.
    companion: u64,
    /// The simulated time at which the program is given the input, in microseconds since 1970. If
    /// its reaction does not depend on the time, this is the time at which the previous step ended.
    time: i64,
    depends_on_time: bool,
    sharing: Sharing,
    /// A hash of the input and the reaction, which is used to detect endless loops. See
    /// [`signature`].
    signature: u64,
}

/// Everything that is known about the behavior of one program: a trie of the sequences of inputs
/// that it has been given, with its reaction to each.
pub(super) struct Recording {
    pub(super) name: String,
    program: Program,
    templates: Templates,
    /// The output of each distinct failure that real starts of the program have been tried for.
    failure_outputs: BTreeSet<String>,
    greeting: Greeting,
    pub(super) limits: ProgramLimits,
    pub(super) exchanges: Exchanges,
    /// Rewrites the program's statements while a candidate fix is being tried. This happens on the
    /// way to the server, so the recording has the original statements and stays valid.
    pub(super) rewriter: Option<Arc<dyn Rewriter>>,
    nodes: Vec<Node>,
    /// The pairs of runs that are kept alive and wait for their next input, each with the node that
    /// it has reached, oldest first.
    suspended: VecDeque<(NodeId, [Run; 2])>,
    /// The number of times that the program was started for the search.
    pub(super) runs: u64,
    /// The number of times that the program was started for other purposes, such as collecting call
    /// stacks. Those runs add nothing to the recording.
    pub(super) runs_apart: Cell<u64>,
    /// The limit on the total number of starts of the program. Once it is reached, no further runs
    /// are started to extend the recording.
    pub(super) runs_max: u64,
    /// How often the recording could not be extended because of `runs_max`.
    pub(super) refusals: u64,
    /// Whether some run was not continued because the program failed after a slow reply.
    pub(super) has_timed_out: bool,
    /// Whether some run was not continued because the program sent MySQL's `KILL` after a slow reply.
    pub(super) has_killed_query: bool,
    /// Whether some run was not continued because of [`ProgramLimits::wakeups`].
    pub(super) has_later_wakeups: bool,
    /// Whether both runs that recorded some step were copies of a template. No real start has then
    /// confirmed that step, and a program can notice that it is a copy.
    pub(super) has_step_of_copies: bool,
    /// The first reason why a run could not be continued, which makes the verdict `incomplete`.
    pub(super) cutoff: Option<Leftover>,
    /// The node at which the run of `cutoff` has ended, if the program itself is the cause.
    pub(super) stopped_at: Option<NodeId>,
    /// The reason why the program's command cannot be executed, if that is the cause of `cutoff`.
    pub(super) command_error: Option<String>,
    pub(super) denials: Denials,
    pub(super) supervision: Supervision,
    pub(super) time: TimeFindings,
    pub(super) seeds: ProgramSeeds,
    /// The number of the random seed that the second run has in the latest pair of runs, if that
    /// pair records for all instances. The first run has seed 1.
    companion: u64,
    /// Whether a step that was recorded for all instances has turned out to differ with the random
    /// seed of one of them. The search must then be repeated with separate histories for each
    /// instance.
    pub(super) is_sharing_refuted: Cell<bool>,
    /// A copy of the simulated server in the initial state of the search, if the program shuts down
    /// on the idle signal. It answers new statements when Rowlock checks whether the program has
    /// stopped too early.
    pub(super) server: Option<BoxedEngine>,
}

/// The recording of a program, which the explorer, the seeds and all instances of the program share.
pub(super) struct SharedRecording {
    pub(super) name: String,
    pub(super) may_fail: bool,
    pub(super) recording: RefCell<Recording>,
}

impl Recording {
    pub(super) fn pings(&self) -> &Pings {
        &self.greeting.pings
    }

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
            templates: Templates::default(),
            failure_outputs: BTreeSet::new(),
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
            has_killed_query: false,
            has_later_wakeups: false,
            has_step_of_copies: false,
            cutoff: None,
            stopped_at: None,
            command_error: None,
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

    /// Returns the program's recorded reaction at a node, or `None` if the program could not be run
    /// that far.
    pub(super) fn step(&self, node: NodeId) -> Option<Rc<Step>> {
        self.nodes[node].step.clone()
    }

    /// Returns the steps of all nodes.
    pub(super) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.nodes.iter().filter_map(|node| node.step.as_deref())
    }

    /// Returns the distinct sets of statements that the program sends in its recorded runs.
    pub(super) fn outlines(&self) -> BTreeSet<Outline> {
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|node| (node.parent.as_ref().map(|p| p.0), node.step.as_deref()));
        outline::collect(&Vec::from_iter(nodes), self.greeting.dialect)
    }

    /// Returns what the program has sent and received in the history that ends at `node`.
    pub(super) fn transcript(&self, node: NodeId) -> Transcript {
        let program = self.named(&self.program, self.nodes[node].sharing.first_seed());
        let mut transcript = Transcript::new(program, self.greeting.clone());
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

    /// Returns the response to a call, asking the service if it is new.
    pub(super) fn exchange(
        &mut self,
        call: &RecordedCall,
        identity: Identity,
    ) -> Option<Arc<Exchange>> {
        let key = (call.form(), identity);
        if let Some(known) = self.exchanges.known.get(&key) {
            return known.clone();
        }
        let timeout = self.limits.timeout;
        let sent = self
            .limits
            .check()
            .and_then(|()| self.exchanges.send(call, timeout));
        let exchange = sent
            .inspect_err(|stop| self.cut_off(stop))
            .ok()
            .map(Arc::new);
        self.exchanges.known.insert(key, exchange.clone());
        exchange
    }

    /// Returns whether a run ends before `step`, because the program has woken up more often than
    /// [`ProgramLimits::wakeups`] allows, and records that. A worker that stops when it is idle has
    /// its own bound.
    pub(super) fn leaves_out(&mut self, step: &Step) -> bool {
        let is_later = self
            .limits
            .wakeups
            .is_some_and(|bound| step.wakeups > bound);
        let is_left_out = is_later && !self.stops_when_idle();
        self.has_later_wakeups |= is_left_out;
        is_left_out
    }

    pub(super) fn is_server(&self) -> bool {
        self.program.is_server()
    }

    pub(super) fn has_virtual_time(&self) -> bool {
        self.program.can_have_virtual_time()
    }

    /// Returns whether `is_wanted` accepts the `Sharing` of any node, which says whether the node
    /// applies to all instances of the program or only to one random seed.
    pub(super) fn has_sharing(&self, is_wanted: fn(Sharing) -> bool) -> bool {
        self.nodes.iter().any(|node| is_wanted(node.sharing))
    }

    /// Returns whether the program's reaction at `node` may depend on the time at which it gets the
    /// input.
    pub(super) fn depends_on_time(&self, node: NodeId) -> bool {
        self.nodes[node].depends_on_time
    }

    /// Returns the node that follows `node` when the program gets `input` at `time`. If there is
    /// none yet, runs the program to record it. Returns `None` if that would need a new run
    /// although `runs_max` has been reached.
    ///
    /// `instance` is given the name of the program and returns the number of the calling instance's
    /// random seed. It is called only if the program's reaction depends on the seed.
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
        // If a child for all instances exists at this time, use it, even if the instances have
        // reacted differently to the same input at another time.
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
        // If the program sends `KILL` after time has passed, its own timeout has fired. That is the
        // result of an injected delay, so it restricts the scope, and does not make the search
        // incomplete.
        let is_timeout = matches!(recorded, Err(Stop::Cancels))
            && self.has_virtual_time()
            && (input.is_timer() || time > time_before);
        self.has_killed_query |= is_timeout;
        if !is_timeout && self.cutoff.is_none() && recorded.as_ref().is_err_and(Stop::is_due_to_run)
        {
            self.stopped_at = Some(id);
        }
        let step = (!is_timeout).then(|| self.accept(node, &input, recorded));
        let step = step.flatten();
        let depends_on_time = self.has_virtual_time()
            && (is_timed
                || input == Input::Start
                || input.is_timer()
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
        self.compare_further_instances(id);
        Some(id)
    }

    /// Returns the index in `suspended` of a pair of runs that waits at `node`, was started with
    /// the same `sharing`, and whose clocks have not passed `time`.
    fn suspended_at(&self, node: NodeId, time: i64, sharing: Sharing) -> Option<usize> {
        let is_same = sharing == self.nodes[node].sharing;
        let is_usable = |(at, pair): &(NodeId, [Run; 2])| *at == node && pair[0].is_not_after(time);
        self.suspended
            .iter()
            .position(is_usable)
            .filter(|_| is_same)
    }

    /// Turns the result of running the program into the step of a new child of `parent`. Keeps the
    /// pair of runs alive, so that it can record the next step without a restart. If the runs have
    /// failed, records the reason and returns `None`.
    fn accept(
        &mut self,
        parent: NodeId,
        input: &Input,
        recorded: Result<(Step, [Run; 2]), Stop>,
    ) -> Option<Rc<Step>> {
        let (mut step, mut pair) = recorded.inspect_err(|stop| self.cut_off(stop)).ok()?;
        let has_slept = *input == Input::Timer && !step.is_silent();
        step.wakeups = self.recorded(parent).wakeups + u32::from(has_slept);
        step.content = self.content(parent, input, &step.behavior);
        let is_same = |id: &NodeId| self.recorded(*id).content == step.content;
        step.is_repeated = step.wakeups > 0 && self.path_to(parent).iter().any(is_same);
        let is_dormant = matches!(step.behavior.waking, Waking::Never | Waking::Unknown);
        if step.behavior.exit.is_none() && !is_dormant {
            pair.iter_mut().for_each(Run::suspend);
            self.suspended.push_back((self.nodes.len(), pair));
        }
        if self.suspended.len() > SUSPENDED_MAX {
            self.suspended.pop_front();
        }
        Some(Rc::new(step))
    }

    /// Records the first reason why a run could not be continued, which makes the search
    /// incomplete, and shortens the deadline. After a problem such as a hang, the search continues
    /// for one program timeout, because other runs may still show a violation. After one such as
    /// nondeterministic behavior, the program is not run any further.
    pub(super) fn cut_off(&mut self, stop: &Stop) {
        if self.cutoff.is_none() {
            self.cutoff = Some(stop.leftover(&self.name, &self.limits));
            if let Stop::InvalidCommand(error) = stop {
                self.command_error = Some(error.clone());
            }
            let grace = match stop {
                Stop::Hangs
                | Stop::Busy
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
                | Stop::EarlyTimer(_)
                | Stop::StatefulService(..)
                | Stop::Differs(..) => Duration::ZERO,
            };
            let end = rowlock_engine::limits::now() + grace;
            self.limits.deadline = Some(self.limits.deadline.map_or(end, |old| old.min(end)));
        }
    }

    /// Returns the number of the random seed for the first (`side` 0) or second (`side` 1) run of a pair.
    fn seed_number(&self, side: usize, sharing: Sharing) -> u64 {
        match (side, sharing) {
            (1, Sharing::All) => self.companion,
            _ => sharing.first_seed(),
        }
    }

    /// Returns `program` with the name of the instance that the seed with this `number` stands for.
    fn named(&self, program: &Program, number: u64) -> Program {
        let name = match self.seeds.count {
            0 | 1 => self.name.clone(),
            _ => format!("{}-{}", self.name, self.seeds.instance(number)),
        };
        program.clone().for_process(name)
    }

    /// Returns the virtual clock and the random seed for the first (`side` 0) or second (`side` 1)
    /// run of a pair, or `None` if programs cannot be supervised on this system.
    fn virtuality(&self, side: usize, time: i64, sharing: Sharing) -> Option<(VirtualClock, u64)> {
        let number = self.seed_number(side, sharing);
        let lead = match sharing {
            Sharing::All | Sharing::Seeded(_) => LEADS[side],
            Sharing::Concrete(_) => LEADS[0] + number as i64 % 16 * 2,
        };
        let clock = VirtualClock::new(time, lead);
        self.has_virtual_time()
            .then_some((clock, self.seeds.nth(number)))
    }

    /// Starts the first (`side` 0) or second (`side` 1) of the two runs that record a history
    /// together.
    fn start(&self, side: usize, time: i64, sharing: Sharing) -> Result<Run, Stop> {
        let program = self.named(&self.program, self.seed_number(side, sharing));
        self.start_run(&program, self.virtuality(side, time, sharing))
    }

    fn start_run(
        &self,
        program: &Program,
        virtuality: Option<(VirtualClock, u64)>,
    ) -> Result<Run, Stop> {
        Run::start(
            Source::Templates(&self.templates),
            program,
            &self.greeting,
            virtuality,
            self.supervision,
            self.denials.clone(),
        )
    }

    /// Starts an extra run of `program` in which the caller can repeat the recorded history `path`.
    /// It has the same seed as the recorded run, and its clock is `delay` microseconds later. The
    /// run adds nothing to the recording.
    fn start_apart(&self, program: &Program, path: &[NodeId], delay: i64) -> Option<Run> {
        let first = &self.nodes[*path.first()?];
        let last = &self.nodes[*path.last()?];
        let virtuality = self.virtuality(0, first.time + delay, last.sharing);
        self.runs_apart.set(self.runs_apart.get() + 1);
        let denials = Denials::default();
        Run::start(
            Source::Templates(&self.templates),
            &self.named(program, last.sharing.first_seed()),
            &self.greeting,
            virtuality,
            self.supervision,
            denials,
        )
        .ok()
    }

    /// Brings two runs of the program to `node`, gives both `input` at `time`, and returns their
    /// combined reaction and the runs.
    fn record(
        &mut self,
        node: NodeId,
        input: &Input,
        time: i64,
        sharing: Sharing,
    ) -> Result<(Step, [Run; 2]), Stop> {
        self.limits.check()?;
        self.companion = self.next_companion();
        self.check_progress(&self.path_to(node)[1..])?;
        let position = self.suspended_at(node, time, sharing);
        let suspended = position.and_then(|at| self.suspended.remove(at));
        // If a suspended run cannot continue, as after a real timeout, the pair is replaced. Whether
        // that happens depends on the machine, so the new runs are not counted.
        self.runs += if suspended.is_none() { 2 } else { 0 };
        let usable =
            suspended.and_then(|(_, mut pair)| pair.iter_mut().all(Run::resume).then_some(pair));
        if usable.is_some() {
            self.companion = self.nodes[node].companion;
        }
        let was_refuted = self.is_sharing_refuted.get();
        let recorded = self.run_step(usable, node, input, time, sharing);
        let is_doubtful = match &recorded {
            Ok((Step { behavior, .. }, _)) => {
                behavior.has_failed() && self.failure_outputs.insert(behavior.output.clone())
            }
            Err(stop) => matches!(stop, Stop::Differs(..)),
        };
        if !is_doubtful || !self.templates.have_been_used() {
            self.has_step_of_copies |= recorded
                .as_ref()
                .is_ok_and(|(_, pair)| pair.iter().all(Run::is_copy));
            return recorded;
        }

        // A program can notice that it is a copy, for example by its CPU time. So only real starts
        // show that it fails or that its runs differ. If they do not, it is no longer copied.
        self.is_sharing_refuted.set(was_refuted);
        let templates = std::mem::replace(&mut self.templates, Templates::disabled());
        let recorded = self.run_step(None, node, input, time, sharing);
        if recorded
            .as_ref()
            .is_ok_and(|(step, _)| !step.behavior.has_failed())
        {
            self.suspended.clear();
        } else {
            self.templates = templates;
        }
        recorded
    }

    /// Does the work of [`record`](Self::record) with a `pair` that waits at `node`, or else with two
    /// new runs.
    fn run_step(
        &self,
        pair: Option<[Run; 2]>,
        node: NodeId,
        input: &Input,
        time: i64,
        sharing: Sharing,
    ) -> Result<(Step, [Run; 2]), Stop> {
        let mut pair = match pair {
            Some(pair) => pair,
            None if node == ROOT => {
                let (mut pair, behaviors) = self.start_pair(time, sharing)?;
                return Ok((compare(&mut pair, behaviors)?, pair));
            }
            None => self.repeat(&self.path_to(node)[1..], sharing)?,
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

    /// Fails if the run along `path` appears to be endless: the program has woken up too often,
    /// sent too many requests, slept for too long, or keeps repeating a cycle of requests and
    /// replies.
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

/// Hashes an input and the requests that the program sends in reaction, ignoring UUIDs and
/// timestamps. A repeating sequence of these hashes indicates an endless loop. Inputs that show
/// progress include the unique `node` in the hash, so that they never repeat.
fn signature(node: NodeId, input: &Input, step: &Step) -> u64 {
    let mut hasher = DefaultHasher::new();
    match input {
        Input::Reply(_, reply) | Input::Notification(_, reply) => reply.masked().hash(&mut hasher),
        // A new HTTP request is progress.
        Input::Request(_) => node.hash(&mut hasher),
        // So is the passing of time, which `WAKEUPS_MAX` bounds.
        _ if step.behavior.waking.micros() > 0 => node.hash(&mut hasher),
        Input::Response(_, exchange) => exchange.hash(&mut hasher),
        Input::Start | Input::Timer | Input::SilentTimers(_) => {}
    }
    for call in &step.behavior.calls {
        call.form().hash(&mut hasher);
    }
    for (_, request) in &step.behavior.requests {
        request.masked().hash(&mut hasher);
    }
    hasher.finish()
}

/// Returns whether two reactions of a program are equal, apart from UUIDs, timestamps, the bodies
/// of HTTP responses and printed output. Those are recorded as placeholders or masked, so a
/// difference in them needs no separate branch of the recording.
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
            behavior.canceled.clone(),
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
    // The internal timers of a language runtime can shift the end of a sleep by one unit of the
    // program's clock, which is 10 ms.
    let is_close = |a: i64, b: i64| a.abs_diff(b) <= 10_000;
    form(a) == form(b)
        && match (a.waking, b.waking) {
            (Waking::After(a), Waking::After(b)) => is_close(a, b),
            (a, b) => a == b,
        }
}

/// Returns `first` with placeholders for the UUIDs and timestamps in which it differs from
/// `second`. The two must be equal otherwise. Returns `None` if a difference is neither a new UUID
/// nor a reading of the clock.
fn unify_all<T: Tokens>(sides: &mut [Side<'_>; 2], first: &T, second: &T) -> Option<T> {
    let tokens = first.tokens().into_iter().zip(second.tokens());
    let unified: Option<Vec<_>> = tokens.map(|(a, b)| unify(sides, [a, b])).collect();
    let mut unified = unified?.into_iter();
    Some(first.map_tokens(&mut |token| unified.next().unwrap_or(token)))
}

/// Combines the reactions of two runs to the same input into one step, with placeholders for
/// generated UUIDs and timestamps. Fails with `Stop::Differs` if the runs differ in any other way
/// that matters.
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

/// Returns the UUIDs and timestamps in a behavior's requests, events and calls, in the order in
/// which `compare` assigns placeholders to them.
fn tokens_of(behavior: &Behavior) -> Vec<Token> {
    behavior
        .requests
        .iter()
        .flat_map(|(_, r)| r.tokens())
        .chain(behavior.events.iter().flat_map(Tokens::tokens))
        .chain(behavior.calls.iter().flat_map(Tokens::tokens))
        .collect()
}

/// Checks that the `actual` reaction of a repeated run matches the recorded `step`, and stores the
/// run's own UUIDs and timestamps as the values of the step's placeholders.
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
    let canceled = behavior
        .canceled
        .iter()
        .map(|session| format!("canceled the statement on connection {}", session + 1));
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
    let parts = parts.chain(canceled);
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
