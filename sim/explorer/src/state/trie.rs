//! A trie of the histories of a program. Each node is the sequence of events that a process has
//! received.
//!
//! The code under test is opaque, but its state is a function of the program and its history, so a
//! node represents that state: the same node implies the same pending requests. Each node is polled
//! once, when it is first reached. After that, following an edge costs one comparison. If a second
//! edge leaves a node whose futures have already moved along the first, the process is rebuilt by
//! replaying the recorded events, without running any SQL.
//!
//! Identical processes share a trie. When the code reads something that differs between processes
//! or over time (the host clock, its name, randomness), the read is recorded and the edge is also
//! keyed by that value.
//!
//! The code must be deterministic. To check this, every rebuilt history is compared node by node
//! with the recording. The first nodes, and a sample of later ones, are rebuilt for this purpose
//! alone.

use std::fmt::Write as _;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Engine, Request};
use rowlock_engine::world::Digest;
use rowlock_model::Dialect;
use rowlock_model::client_action::ClientAction;
use rowlock_model::program::coarse_time;
use rustc_hash::FxHashMap;

use super::hash::Digests;
use crate::error::ExploreError;
use crate::program::{ExternalProgram, LiveProgram, ProcessSpec};
use crate::runtime::{
    Caller, Completion, EmittedEvent, HostRequest, HostResponse, Label, Observed, Origins,
    PendingHostRequest, PollResult, ProcessInput, Program, RequestOrigin, RunningProcess, Wake,
    response_outcome,
};

/// The remedy in the error for a process that is not deterministic.
const DETERMINISM_ADVICE: &str = "make sure that it does not depend on the real time, on random \
    numbers from outside Rowlock, on static variables or on the iteration order of a `HashMap`";

/// The id of a trie node. A node identifies one history, the sequence of inputs that a process has
/// received, and so the state that the process is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct NodeId(pub(crate) u32);

impl NodeId {
    /// The node of a process that has crashed or finished.
    pub(crate) const NONE: NodeId = NodeId(u32::MAX);
}

/// The process that is being polled, and its current time.
#[derive(Clone, Debug)]
pub(crate) struct PollContext {
    pub(crate) process: usize,
    pub(crate) name: Arc<str>,
    pub(crate) now_micros: i64,
}

/// The operation of a pending request.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// Runs a request on a session of the process.
    Run(u16, Request),
    /// Opens a session.
    Connect,
    /// Sleeps for this many microseconds.
    Sleep(i64),
    /// Waits for the timer of an external program.
    Wake(Wake),
    /// Takes the oldest PostgreSQL notification (`NOTIFY`) on the process's session `local`. If
    /// there is none and `waits` is set, blocks until one arrives.
    Receive { local: u16, waits: bool },
    /// Waits for notifications on an idle session of an external program.
    Notified(u16),
    /// Tries to cancel the pending statement on a session of an external program.
    Cancel(u16),
    /// Performs an action that needs no database session, such as sending a signal or reporting an
    /// event.
    Local(ClientAction),
}

/// A pending request.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    pub(crate) id: u32,
    demand: Rc<Demand>,
}

/// A pending request without its id. A worker in an episode offers the same few actions in each of its many steps,
/// so a node shares these with its ancestors.
#[derive(Debug)]
pub(crate) struct Demand {
    pub(crate) action: Action,
    pub(crate) label: Option<Label>,
    pub(crate) orphan: bool,
    pub(crate) main: bool,
    request: HostRequest,
    caller: Caller,
}

impl Deref for Pending {
    type Target = Demand;

    #[inline]
    fn deref(&self) -> &Demand {
        &self.demand
    }
}

impl Pending {
    /// Converts a request, which shares its [`Demand`] with one of the `earlier` ones if possible.
    fn new<'a>(
        new: PendingHostRequest,
        mut earlier: impl Iterator<Item = &'a Pending>,
        db: &mut dyn Engine,
    ) -> Pending {
        let id = new.id;
        let same = earlier.find(|old| {
            old.request == new.request
                && (&old.label, old.orphan, old.main) == (&new.label, new.orphan, new.main)
                && old.caller.0 == new.caller.0
        });
        let demand = same.map(|old| Rc::clone(&old.demand)).unwrap_or_else(|| {
            Rc::new(Demand {
                action: action(&new.request, db),
                label: new.label,
                orphan: new.orphan,
                main: new.main,
                request: new.request,
                caller: new.caller,
            })
        });
        Pending { id, demand }
    }

    fn as_polled(&self) -> PendingHostRequest {
        PendingHostRequest {
            id: self.id,
            request: self.request.clone(),
            caller: self.caller,
            label: self.label.clone(),
            orphan: self.orphan,
            main: self.main,
        }
    }
}

/// The number of ancestors with which a new node may share its parts.
const SHARING_ANCESTORS: usize = 4;

/// The state of a process after it has received one particular sequence of inputs (its history):
/// its pending requests, and what it did in response to the last input.
pub(crate) struct Node {
    pub(crate) pending: Vec<Pending>,
    pub(crate) closed: Vec<u16>,
    pub(crate) sessions: u16,
    pub(crate) session_slots: Vec<u16>,
    pub(crate) emitted: Vec<EmittedEvent>,
    pub(crate) finish: Option<Completion>,
    /// Whether entering the node has no other effects: no session is closed, no sleep is pending,
    /// and nothing has finished.
    pub(crate) is_simple: bool,
    /// The request id, if the only pending request is a statement on the process's first session. A
    /// pending timer of an external program is ignored, because by default it does not fire before
    /// that statement has run.
    pub(crate) sole_request: Option<u32>,
    /// Whether the process still has the sessions that it started its round with, that is, has not
    /// replaced any with `SimHost::keep`.
    pub(crate) keeps_sessions: bool,
    /// A cache of the children for the responses that the server has memoized, which avoids
    /// comparing whole responses. Each entry has the request id, the id of the response and the
    /// child node.
    memo_edges: Vec<(u32, u32, NodeId)>,
    /// The result of the poll without its pending requests and its origins, which leaves little that differs
    /// between nodes.
    poll_result: Rc<PollResult>,
    origins: Origins,
    origin: Origin,
    edges: Edges<ProcessInput>,
    /// The code in this state, until it moves on to a child. Most nodes have none, so it is boxed.
    process: Option<Box<RunningProcess>>,
}

/// How a node was first reached: its parent and input, and the process and the time with which the
/// code was polled.
#[derive(Clone)]
struct Origin {
    parent: Parent,
    context: PollContext,
}

#[derive(Clone)]
enum Parent {
    /// The node is a root: a round (one call of the step function) starts with the local state that
    /// has this id.
    Start(u32),
    /// The node is reached by delivering this input to the process at this parent node.
    After(NodeId, ProcessInput),
}

/// A map from keys to edges, searched linearly while it is small.
struct Edges<K> {
    list: Vec<(K, Edge)>,
    index: FxHashMap<K, u32>,
}

const SCANNED_MAX: usize = 8;

impl<K> Default for Edges<K> {
    fn default() -> Edges<K> {
        Edges {
            list: Vec::new(),
            index: FxHashMap::default(),
        }
    }
}

impl<K: Eq + Hash + Clone> Edges<K> {
    fn get(&self, key: &K) -> Option<&Edge> {
        if self.list.len() <= SCANNED_MAX {
            return self.list.iter().find(|(k, _)| k == key).map(|(_, e)| e);
        }
        self.index.get(key).map(|at| &self.list[*at as usize].1)
    }

    fn slot(&mut self, key: &K) -> Option<&mut Edge> {
        self.list.iter_mut().find(|(k, _)| k == key).map(|(_, e)| e)
    }

    fn push(&mut self, key: K, edge: Edge) {
        if self.list.len() == SCANNED_MAX {
            for (at, (k, _)) in self.list.iter().enumerate() {
                self.index.insert(k.clone(), at as u32);
            }
        }
        if self.list.len() >= SCANNED_MAX {
            self.index.insert(key.clone(), self.list.len() as u32);
        }
        if self.list.is_empty() {
            // In an episode, no node gets a second edge.
            self.list.reserve_exact(1);
        }
        self.list.push((key, edge));
    }

    /// Removes the targets whose id is `len` or higher.
    fn truncate(&mut self, len: usize) {
        for (key, mut edge) in std::mem::take(self).list {
            let keeps = match &mut edge {
                Edge::To(node) => (node.0 as usize) < len,
                Edge::ByContext(list) => {
                    list.retain(|(.., node)| (node.0 as usize) < len);
                    !list.is_empty()
                }
            };
            if keeps {
                self.push(key, edge);
            }
        }
    }
}

/// The child node that a process moves to when it receives an input.
enum Edge {
    /// The input leads to this node, regardless of the time and of which instance of the process
    /// receives it.
    To(NodeId),
    /// The node depends on the time or identity that the code read while it was polled.
    ByContext(Vec<(Observed, (i64, usize), NodeId)>),
}

impl Edge {
    fn to(&self, context: &PollContext) -> Option<NodeId> {
        match self {
            Edge::To(node) => Some(*node),
            Edge::ByContext(list) => list
                .iter()
                .find(|(observed, seen, _)| observed_context(*observed, context) == *seen)
                .map(|(.., node)| *node),
        }
    }
}

/// Returns the time and the index of the process from `context`. The time is replaced by 0 if the
/// code did not read its clock, and so is the index if the code did not read its name or a random
/// number. The result is thus equal for contexts that the code could not distinguish.
fn observed_context(observed: Observed, context: &PollContext) -> (i64, usize) {
    (
        if observed.clock {
            context.now_micros
        } else if observed.coarse_clock {
            coarse_time(context.now_micros)
        } else {
            0
        },
        if observed.identity {
            context.process
        } else {
            0
        },
    )
}

/// The recorded behavior of one program, which its identical processes share. Each node represents
/// a history (a sequence of inputs), and stores the requests that the program makes after it.
pub(crate) struct Trie {
    program: Program,
    pub(crate) dialect: Dialect,
    sessions: usize,
    /// Whether the process is an external program. Such a process may read the time or its identity
    /// after one occurrence of an input and not after another. That is reported as nondeterminism
    /// only for other processes, because the recording of a program has its own check.
    is_external: bool,
    /// The external program that the process represents, except in episodes.
    pub(super) external: Option<Rc<dyn ExternalProgram>>,
    /// The program that the process represents in episodes. Its histories are so long that they
    /// are not replayed just to check that it is deterministic.
    pub(crate) live: Option<Rc<dyn LiveProgram>>,
    nodes: Vec<Node>,
    /// The digest of the history of each node.
    pub(crate) digests: Digests,
    roots: Edges<u32>,
    /// The number of times that the process's code was run on a sequence of inputs that it had not
    /// received before.
    pub(crate) polls: u64,
    /// The number of polls for rebuilding processes and checking determinism.
    pub(crate) rebuild_polls: u64,
}

impl Trie {
    pub(crate) fn new(spec: &ProcessSpec, dialect: Dialect) -> Trie {
        Trie {
            program: spec.program.clone(),
            dialect,
            sessions: spec.sessions,
            is_external: spec.is_program(),
            external: spec.external.clone(),
            live: spec.live.clone(),
            nodes: Vec::new(),
            digests: Digests::default(),
            roots: Edges::default(),
            polls: 0,
            rebuild_polls: 0,
        }
    }

    #[inline]
    pub(crate) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0 as usize]
    }

    /// Returns the number of nodes.
    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns all nodes in order of discovery.
    pub(crate) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the responses that have been delivered at `node`, each with the id of its request
    /// and the resulting node.
    pub(crate) fn responses<'a>(
        &'a self,
        node: &'a Node,
    ) -> impl Iterator<Item = (u32, &'a HostResponse, &'a Node)> {
        let edges = node.edges.list.iter();
        edges.flat_map(move |(input, edge)| {
            let (only, by_context) = match edge {
                Edge::To(child) => (Some(*child), &[][..]),
                Edge::ByContext(list) => (None, &list[..]),
            };
            let children = only
                .into_iter()
                .chain(by_context.iter().map(|(.., child)| *child));
            children.filter_map(move |child| match input {
                ProcessInput::Response(id, response) => Some((*id, response, self.node(child))),
                ProcessInput::Cancel(_) => None,
            })
        })
    }

    /// Hashes the history of `node` by its contents: the local state in which its round started,
    /// the inputs since then, and the times that the code read. The process's name is not included,
    /// even if the code read it.
    pub(crate) fn hash_history(&self, mut node: NodeId, hasher: &mut impl Hasher) {
        loop {
            let current = self.node(node);
            let Origin { parent, context } = &current.origin;
            let observed = current.poll_result.observed;
            let (time, _) = observed_context(observed, context);
            (observed.clock || observed.coarse_clock)
                .then_some(time)
                .hash(hasher);
            match parent {
                Parent::Start(local) => {
                    false.hash(hasher);
                    return (self.program.hash_local)(*local, hasher);
                }
                Parent::After(parent, event) => {
                    (true, event).hash(hasher);
                    node = *parent;
                }
            }
        }
    }

    /// Returns the inputs that have led to `node` since the current call of the process's function
    /// began, the latest first.
    pub(super) fn events_before(&self, node: NodeId) -> impl Iterator<Item = &ProcessInput> {
        self.ancestors(node)
            .filter_map(|node| match &node.origin.parent {
                Parent::Start(_) => None,
                Parent::After(_, event) => Some(event),
            })
    }

    /// Returns `node` and its ancestors, the latest first, back to the root at which the call of
    /// the process's function began.
    pub(super) fn ancestors(&self, node: NodeId) -> impl Iterator<Item = &Node> {
        std::iter::successors(Some(self.node(node)), |node| match node.origin.parent {
            Parent::Start(_) => None,
            Parent::After(parent, _) => Some(self.node(parent)),
        })
    }

    /// Returns a copy of a process at `node`, whose further history is not recorded, and the result
    /// of its last poll.
    pub(super) fn fork(
        &mut self,
        node: NodeId,
        process: usize,
        name: &Arc<str>,
    ) -> Result<(RunningProcess, PollResult), ExploreError> {
        let context = PollContext {
            process,
            name: Arc::clone(name),
            now_micros: self.node(node).origin.context.now_micros,
        };
        let running = self.rebuild(node, &context)?;
        Ok((running, self.node(node).whole_poll_result()))
    }

    /// Returns a process that is about to start a round (one call of its function) with the local
    /// state `local`.
    pub(super) fn new_round(&self, local: u32) -> RunningProcess {
        RunningProcess::new(&self.program, self.dialect, self.sessions, local)
    }

    /// Forgets all nodes but the first `len`. No process may be at one of the others.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.digests.truncate(len);
        let (kept, removed) = self.nodes.split_at_mut(len);
        for removed in removed {
            match removed.origin.parent {
                Parent::Start(_) => self.roots.truncate(len),
                Parent::After(parent, _) => {
                    if let Some(parent) = kept.get_mut(parent.0 as usize) {
                        parent.edges.truncate(len);
                        parent
                            .memo_edges
                            .retain(|(.., child)| (child.0 as usize) < len);
                    }
                }
            }
        }
        self.nodes.truncate(len);
    }

    /// Returns the root node of a round (one call of the process's function) that starts with the
    /// local state `local`, creating it if needed.
    pub(crate) fn root(
        &mut self,
        local: u32,
        context: &PollContext,
        db: &mut dyn Engine,
    ) -> Result<NodeId, ExploreError> {
        if let Some(node) = self.roots.get(&local).and_then(|edge| edge.to(context)) {
            return Ok(node);
        }
        let mut running = Box::new(self.new_round(local));
        let poll_result = running.start(context.process, &context.name, context.now_micros);
        let origin = Origin {
            parent: Parent::Start(local),
            context: context.clone(),
        };
        self.add(origin, poll_result, running, db)
    }

    /// Returns the first node of a round (one call of the process's function) that starts with the
    /// local state `local`, if that node exists already and is the same for every process and time.
    #[inline]
    pub(crate) fn plain_root(&self, local: u32) -> Option<NodeId> {
        match self.roots.get(&local) {
            Some(Edge::To(node)) => Some(*node),
            _ => None,
        }
    }

    /// Returns the node that follows `node` when `request` gets the response that the server has
    /// cached under the id `number`. Returns `None` unless `cache_memoized_child` has stored that
    /// node.
    #[inline(always)]
    pub(crate) fn memoized_child(&self, node: NodeId, request: u32, number: u32) -> Option<NodeId> {
        let edges = self.node(node).memo_edges.iter();
        let mut found = edges.filter(|(r, n, _)| *r == request && *n == number);
        found.next().map(|(.., next)| *next)
    }

    /// Remembers the node that follows `node` when `request` gets the response that the server has
    /// cached under the id `number`. `event` is that response in full. Nothing is stored if the
    /// next node depends on the time or on the identity of the process.
    pub(crate) fn cache_memoized_child(
        &mut self,
        node: NodeId,
        request: u32,
        number: u32,
        event: &ProcessInput,
    ) {
        if let Some(Edge::To(next)) = self.node(node).edges.get(event) {
            let next = *next;
            let edges = &mut self.nodes[node.0 as usize].memo_edges;
            edges.push((request, number, next));
        }
    }

    /// Returns the child of `node` for `event`, polling the process if the child is new.
    pub(crate) fn advance(
        &mut self,
        node: NodeId,
        event: ProcessInput,
        context: impl FnOnce() -> PollContext,
        db: &mut dyn Engine,
    ) -> Result<NodeId, ExploreError> {
        let edge = self.node(node).edges.get(&event);
        if let Some(Edge::To(child)) = edge {
            return Ok(*child);
        }
        let context = context();
        if let Some(child) = edge.and_then(|edge| edge.to(&context)) {
            return Ok(child);
        }
        let mut running = match self.nodes[node.0 as usize].process.take() {
            Some(running) => running,
            None => Box::new(self.rebuild(node, &context)?),
        };
        let poll_result =
            running.deliver(&event, context.process, &context.name, context.now_micros);
        let origin = Origin {
            parent: Parent::After(node, event),
            context,
        };
        self.add(origin, poll_result, running, db)
    }

    fn add(
        &mut self,
        origin: Origin,
        mut poll_result: PollResult,
        running: Box<RunningProcess>,
        db: &mut dyn Engine,
    ) -> Result<NodeId, ExploreError> {
        let id = NodeId(self.nodes.len() as u32);
        self.polls += 1;
        self.link(&origin, poll_result.observed, id)?;
        self.digests
            .push(self.digest(&origin, poll_result.observed));
        let parent = match origin.parent {
            Parent::Start(_) => None,
            Parent::After(parent, _) => Some(parent),
        };
        let recent = || {
            let ancestors = parent.into_iter().flat_map(|it| self.ancestors(it));
            ancestors.take(SHARING_ANCESTORS)
        };
        let requests = std::mem::take(&mut poll_result.pending);
        let mut pending = Vec::with_capacity(requests.len());
        for request in requests {
            pending.push(Pending::new(
                request,
                recent().flat_map(|it| &it.pending),
                db,
            ));
        }
        let origins = std::mem::take(&mut poll_result.origins);
        let same = recent().find(|node| *node.poll_result == poll_result);
        let poll_result =
            same.map_or_else(|| Rc::new(poll_result), |it| Rc::clone(&it.poll_result));
        // Statements may still be in flight when a process finishes.
        let is_running = poll_result.finish.is_none() || !pending.is_empty();
        let sleeps = |p: &Pending| matches!(p.action, Action::Sleep(_));
        let mut slots = poll_result.session_slots.iter().enumerate();
        self.nodes.push(Node {
            is_simple: poll_result.closed.is_empty()
                && poll_result.finish.is_none()
                && poll_result.failure.is_none()
                && !pending.iter().any(sleeps),
            keeps_sessions: slots.all(|(at, local)| usize::from(*local) == at),
            memo_edges: Vec::new(),
            sole_request: sole_statement(&pending)
                .filter(|only| matches!(only.action, Action::Run(0, _)))
                .map(|only| only.id),
            pending,
            closed: poll_result.closed.clone(),
            sessions: poll_result.sessions,
            session_slots: poll_result.session_slots.clone(),
            emitted: poll_result.emitted.clone(),
            finish: poll_result.finish.clone(),
            process: is_running.then_some(running),
            edges: Edges::default(),
            poll_result,
            origins,
            origin,
        });
        if self.live.is_none() && should_check_determinism(self.nodes.len()) {
            let context = self.nodes[id.0 as usize].origin.context.clone();
            self.rebuild(id, &context)?;
        }
        Ok(id)
    }

    /// Returns the digest of the history of a new node.
    fn digest(&self, origin: &Origin, observed: Observed) -> u128 {
        let mut digest = Digest::new(411);
        let context = observed_context(observed, &origin.context);
        (observed.clock, observed.identity, context).hash(&mut digest);
        match &origin.parent {
            Parent::Start(local) => {
                digest.wide(0);
                (self.program.hash_local)(*local, &mut digest);
            }
            Parent::After(parent, event) => (self.digests.get(parent.0), event).hash(&mut digest),
        }
        digest.finish128()
    }

    /// Links a new node to its parent.
    fn link(
        &mut self,
        origin: &Origin,
        observed: Observed,
        id: NodeId,
    ) -> Result<(), ExploreError> {
        let plain = observed == Observed::default();
        let entry = (observed, observed_context(observed, &origin.context), id);
        let fresh = || {
            if plain {
                Edge::To(id)
            } else {
                Edge::ByContext(vec![entry])
            }
        };
        let slot = match &origin.parent {
            Parent::Start(local) => self.roots.slot(local),
            Parent::After(parent, event) => self.nodes[parent.0 as usize].edges.slot(event),
        };
        match slot {
            Some(Edge::ByContext(list)) if self.is_external || list[0].0 == observed => {
                list.push(entry);
            }
            Some(_) => {
                return Err(ExploreError::nondeterministic(
                    &origin.context.name,
                    format!(
                        "it read the clock, its name or a random number in one run but not in \
                         another, although it had received the same responses; {DETERMINISM_ADVICE}"
                    ),
                ));
            }
            None => match &origin.parent {
                Parent::Start(local) => self.roots.push(*local, fresh()),
                Parent::After(parent, event) => {
                    self.nodes[parent.0 as usize]
                        .edges
                        .push(event.clone(), fresh());
                }
            },
        }
        Ok(())
    }

    /// Rebuilds the process by replaying the history of `node`, and compares each step with the
    /// recording.
    fn rebuild(
        &mut self,
        node: NodeId,
        context: &PollContext,
    ) -> Result<RunningProcess, ExploreError> {
        let mut path = vec![node];
        let local = loop {
            let last = *path.last().expect("a path has a node");
            match &self.node(last).origin.parent {
                Parent::Start(local) => break *local,
                Parent::After(parent, _) => path.push(*parent),
            }
        };
        path.reverse();
        let mut running = self.new_round(local);
        for (at, id) in path.iter().enumerate() {
            let node = self.node(*id);
            // If the code read the time or its identity in this step, replay it with the recorded
            // values, which are the same for every process that reaches this node. Otherwise they
            // do not matter.
            let by = if node.poll_result.observed == Observed::default() {
                context
            } else {
                &node.origin.context
            };
            let poll_result = match &node.origin.parent {
                Parent::Start(_) => running.start(by.process, &by.name, by.now_micros),
                Parent::After(_, event) => {
                    running.deliver(event, by.process, &by.name, by.now_micros)
                }
            };
            self.rebuild_polls += 1;
            let recorded = self.node(*id).whole_poll_result();
            if poll_result != recorded {
                return Err(ExploreError::nondeterministic(
                    &context.name,
                    self.describe_difference(&path[..=at], &recorded, &poll_result),
                ));
            }
        }
        Ok(running)
    }

    /// Describes how two runs of the same history differ.
    fn describe_difference(
        &self,
        path: &[NodeId],
        first: &PollResult,
        second: &PollResult,
    ) -> String {
        let mut text = format!(
            "it behaved differently in two runs in which it received the same responses; \
             {DETERMINISM_ADVICE}\nhistory:\n"
        );
        for id in path {
            match &self.node(*id).origin.parent {
                Parent::Start(local) if *local == 0 => text.push_str("  start\n"),
                Parent::Start(local) => {
                    let _ = writeln!(text, "  start with local state number {local}");
                }
                Parent::After(parent, event) => {
                    let _ = writeln!(text, "  {}", describe_event(self.node(*parent), event));
                }
            }
        }
        let _ = write!(
            text,
            "first run:  {}\nsecond run: {}",
            describe_poll_result(first),
            describe_poll_result(second)
        );
        text
    }
}

/// Returns the only pending request, if it is a statement. The timer of a program does not count.
pub(crate) fn sole_statement(pending: &[Pending]) -> Option<&Pending> {
    let mut requests = pending
        .iter()
        .filter(|p| !matches!(p.action, Action::Wake(_)));
    let only = requests.next().filter(|_| requests.next().is_none());
    only.filter(|only| matches!(only.action, Action::Run(..)))
}

/// Returns whether the n-th node gets a determinism check: the first few, then powers of two and
/// every 256th.
fn should_check_determinism(n: usize) -> bool {
    n <= 8 || n.is_power_of_two() || n.is_multiple_of(256)
}

/// Converts a process's request to the action that the explorer performs for it, preparing its SQL
/// statement on `db` if it has one.
pub(super) fn action(request: &HostRequest, db: &mut dyn Engine) -> Action {
    match request {
        HostRequest::Exec(session, sql, args) => {
            Action::Run(*session, Request::Exec(db.prepare(sql), Arc::clone(args)))
        }
        &HostRequest::Receive { session, waits } => Action::Receive {
            local: session,
            waits,
        },
        HostRequest::Local(action) => Action::Local(action.clone()),
        HostRequest::Batch(session, sql) => Action::Run(*session, Request::Batch(Arc::clone(sql))),
        HostRequest::Client(session, request) => {
            let server = db.protocol().expect("checked when the session was opened");
            Action::Run(*session, request.prepare(server))
        }
        HostRequest::Notified(session) => Action::Notified(*session),
        HostRequest::Cancel(session) => Action::Cancel(*session),
        HostRequest::Connect => Action::Connect,
        HostRequest::Sleep(sleep) => Action::Sleep(sleep.micros),
        HostRequest::Wake(wake) => Action::Wake(*wake),
    }
}

impl Node {
    fn whole_poll_result(&self) -> PollResult {
        PollResult {
            pending: self.pending.iter().map(Pending::as_polled).collect(),
            origins: self.origins.clone(),
            ..PollResult::clone(&self.poll_result)
        }
    }

    /// Returns the index of the pending request with this id, and the request.
    #[inline]
    pub(crate) fn find(&self, id: u32) -> Option<(usize, &Pending)> {
        self.pending.iter().enumerate().find(|(_, p)| p.id == id)
    }

    /// Returns whether the code read its clock in the step that led to this node.
    pub(crate) fn reads_clock(&self) -> bool {
        self.poll_result.observed.clock
    }

    /// Returns the number of microseconds by which the code advanced the clock in the step that led
    /// to this node.
    pub(crate) fn ticks(&self) -> i64 {
        i64::from(self.poll_result.ticks)
    }

    /// Returns what an external program printed in the step that led to this node.
    pub(crate) fn output(&self) -> &str {
        &self.poll_result.output
    }

    /// Returns the answers (HTTP responses, or the exit status) that an external program gave in
    /// the step that led to this node.
    pub(crate) fn answers(&self) -> &[rowlock_oracle::Answer] {
        &self.poll_result.answers
    }

    /// Returns the sessions that an exited program may or may not have closed itself.
    pub(crate) fn perhaps_closed(&self) -> &[u16] {
        &self.poll_result.perhaps_closed
    }

    /// Returns why the process failed in the step that led to this node, whether or not it has
    /// ended.
    pub(crate) fn failure(&self) -> Option<&str> {
        match &self.finish {
            Some(Completion::Failed(error)) => Some(error),
            _ => self.poll_result.failure.as_deref(),
        }
    }

    /// Returns whether the step of an external program that led to this node only repeats an
    /// earlier one, as another iteration of a polling loop does.
    pub(crate) fn is_repeating(&self) -> bool {
        self.poll_result.is_repeating
    }

    /// Returns whether the code read its name or drew a random number in the step that led to this
    /// node.
    pub(crate) fn reads_identity(&self) -> bool {
        self.poll_result.observed.identity
    }

    /// Returns the number of the latest step that an external program has taken in its recording.
    pub(crate) fn recorded_step(&self) -> Option<usize> {
        self.origins.step
    }

    /// Returns where the pending request at index `at` is in the recording of an external program,
    /// or `None` if no such program sent it.
    pub(crate) fn request_origin(&self, at: usize) -> Option<RequestOrigin> {
        let HostRequest::Client(session, _) = self.host_request(at) else {
            return None;
        };
        let mut origins = self.origins.requests.iter();
        origins.find_map(|(local, origin)| (local == session).then_some(*origin))
    }

    /// Returns the source location of the call, such as `Session::execute`, that made the pending
    /// request at index `at`.
    pub(crate) fn caller(&self, at: usize) -> Option<&'static std::panic::Location<'static>> {
        self.pending[at].caller.0
    }

    /// Returns the original host request of the pending request at index `at`.
    pub(crate) fn host_request(&self, at: usize) -> &HostRequest {
        &self.pending[at].request
    }
}

pub(crate) fn describe_request(request: &HostRequest) -> String {
    match request {
        HostRequest::Cancel(_) => "cancel a statement".to_owned(),
        HostRequest::Exec(..)
        | HostRequest::Batch(..)
        | HostRequest::Client(..)
        | HostRequest::Receive { .. }
        | HostRequest::Notified(_)
        | HostRequest::Local(_) => {
            let statement = request.statement().expect("a schedule records the request");
            let args: Vec<String> = statement.args.iter().map(ToString::to_string).collect();
            if args.is_empty() {
                statement.sql.to_string()
            } else {
                format!("{} [{}]", statement.sql, args.join(", "))
            }
        }

        HostRequest::Connect => "connect".to_owned(),
        HostRequest::Sleep(sleep) => format!("sleep {} us", sleep.micros),
        HostRequest::Wake(wake) => format!("sleep until {}", wake.due),
    }
}

fn describe_event(before: &Node, event: &ProcessInput) -> String {
    let (id, kind) = match event {
        ProcessInput::Cancel(id) => (*id, "canceled".to_owned()),
        ProcessInput::Response(id, response) => (*id, describe_response(response)),
    };
    match before.find(id) {
        Some((_, pending)) => format!("{}: {kind}", describe_request(&pending.request)),
        None => kind,
    }
}

fn describe_response(response: &HostResponse) -> String {
    match response {
        HostResponse::Exec(result) => rowlock_model::Outcome::from_result(result).to_string(),
        HostResponse::Batch(Ok(batch)) => match &batch.error {
            Some(error) => error.to_string(),
            None => "ok".to_owned(),
        },
        HostResponse::Batch(Err(error)) | HostResponse::Connected(Err(error)) => error.to_string(),
        HostResponse::Client(reply) => response_outcome(&reply.response).to_string(),
        HostResponse::Connected(Ok(())) | HostResponse::Slept | HostResponse::Performed => {
            "ok".to_owned()
        }
        HostResponse::Discarded => "completed after its future was dropped".to_owned(),
    }
}

fn describe_poll_result(poll_result: &PollResult) -> String {
    if let Some(finish) = &poll_result.finish {
        return format!("{finish:?}");
    }
    let requests: Vec<String> = poll_result
        .pending
        .iter()
        .map(|p| describe_request(&p.request))
        .collect();
    requests.join("; ")
}
