//! The memo table of a memoized server, and the bookkeeping for executing its steps lazily.

use std::collections::hash_map::Entry;
use std::rc::Rc;

use rowlock_engine::database::{
    BoxedEngine, Footprint, Mark, MemoMode, Progress, Request, Response, ServerEvent, StatementId,
};
use rowlock_engine::{interrupt, uncommitted};
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rustc_hash::FxHashMap;

/// The maximum number of entries in the memo table. The table is cleared when it grows larger.
const ENTRIES_MAX: usize = 1 << 17;

/// The maximum number of distinct server responses that are stored and referred to by id. These ids
/// are never reused, because callers may keep them indefinitely.
const RESPONSES_MAX: usize = 1 << 16;

/// The number of steps between two checks of the memo table's hit rate. If nearly all lookups miss,
/// memoization is turned off.
const HIT_RATE_INTERVAL: u64 = 1 << 12;

/// An operation that changes the server state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Operation {
    Submit(SessionId, Request),
    ServerEvent(ServerEvent),
    Terminate(SessionId),
    SetNow(i64),
    /// A request or server event that pauses in the middle of its statement, at the given point, so
    /// that other sessions can run.
    Preempted(Box<(PauseAt, Operation)>),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The operation has no result.
    Nothing,
    /// A successful response, by its interned id.
    Interned(u32),
    Other(Progress),
}

/// A memoized transition between two server states.
#[derive(Clone, Debug)]
struct Edge {
    operation: Operation,
    outcome: Outcome,
    /// The objects that the step read and wrote, if they were being recorded when it was executed.
    footprint: Option<Rc<Footprint>>,
    to: u32,
    /// The amount by which the step increases `committed_version`, the counter of changes to the
    /// committed data.
    commits: u64,
}

/// A server state, with the properties that the search reads at every step.
#[derive(Clone, Debug)]
pub(super) struct ServerState {
    pub(super) fingerprint: u128,
    pub(super) now_micros: i64,
    /// For each session, the results of `is_busy`, `is_terminated` and `has_timeouts`, in that
    /// order.
    pub(super) sessions: Box<[[bool; 3]]>,
    pub(super) pending: Box<[ServerEvent]>,
    pub(super) deadlines: Option<Box<[i64]>>,
    pub(super) next_timeout: Option<i64>,
    pub(super) waiter_without_blocker: Option<SessionId>,
}

/// Identifies a query on the committed data: the id of the server state, the statement, its
/// arguments, and whether it is run with `query_unordered` instead of `query`.
type QueryKey = (u32, StatementId, Box<[Value]>, bool);

/// The result of a query and its footprint.
type CachedQuery = (Result<Vec<Row>, DbError>, Option<Rc<Footprint>>);

/// The memoized states, transitions and query results.
#[derive(Clone, Debug, Default)]
pub(super) struct MemoTable {
    states: Vec<ServerState>,
    /// The id of each known server state. The key is the hash of the state, the server's time, and
    /// a summary of the identifiers that new tables and indexes would get
    /// (`Backtrack::next_object_ids`).
    state_ids: FxHashMap<(u128, i64, u64), u32>,
    edges: Vec<Edge>,
    edge_ids: FxHashMap<(u32, Operation), u32>,
    pub(super) responses: Vec<Response>,
    response_ids: FxHashMap<Response, u32>,
    queries: FxHashMap<QueryKey, CachedQuery>,
    pub(super) renamed: FxHashMap<(u32, u32), u128>,
    pub(super) colors: FxHashMap<(u32, SessionId, u32), u128>,
}

impl MemoTable {
    fn len(&self) -> usize {
        self.edges.len()
            + self.states.len()
            + self.queries.len()
            + self.renamed.len()
            + self.colors.len()
    }
}

/// One of the operations that have led to the current server state, with what is needed to undo it.
/// If its result came from the memo table, the underlying server may not have executed it yet.
#[derive(Clone, Copy, Debug)]
struct PathStep {
    /// The index of the step's memoized transition in `MemoTable::edges`, or `u32::MAX` if the step
    /// was executed at once instead of being looked up.
    edge: u32,
    /// The id of the server state before the step, if it is known.
    state: Option<u32>,
    committed: u64,
    sessions: u8,
    /// The position in the underlying server's undo history just before this step. It is valid only
    /// once the step has been executed.
    mark: Mark,
}

#[derive(Clone, Debug)]
pub(super) struct LazyServer {
    pub(super) db: BoxedEngine,
    mode: MemoMode,
    /// Where the next operation is to pause in the middle of its statement, so that other sessions
    /// can run.
    pub(super) pause: Option<PauseAt>,
    /// The value of the server's `fingerprint_rules` when the memo table was last cleared.
    /// Fingerprints are not comparable across different values, so the table is cleared again if it
    /// changes.
    rules: u64,
    pub(super) table: MemoTable,
    path: Vec<PathStep>,
    /// The number of steps at the start of `path` that the underlying server has executed. The
    /// remaining steps have only been looked up in the memo table.
    executed: usize,
    /// The id of the current state, if it is known.
    state_id: Option<u32>,
    pub(super) committed: u64,
    /// The number of sessions.
    pub(super) sessions: u8,
    pub(super) recording: bool,
    pub(super) footprints: Vec<Rc<Footprint>>,
    /// The objects that the server counts as accessed by every step, even by one that does nothing,
    /// if there are any.
    pub(super) base_footprint: Option<Rc<Footprint>>,
    /// The number of steps requested and the number executed.
    pub(super) steps: (u64, u64),
    /// The value of `steps` at the last check of the hit rate.
    steps_at_last_check: (u64, u64),
    /// Whether memoization was abandoned for this search because of a low hit rate.
    abandoned: bool,
}

impl LazyServer {
    pub(super) fn new(db: BoxedEngine) -> LazyServer {
        LazyServer {
            db,
            mode: MemoMode::Off,
            pause: None,
            rules: 0,
            table: MemoTable::default(),
            path: Vec::new(),
            executed: 0,
            state_id: None,
            committed: 0,
            sessions: 0,
            recording: false,
            footprints: Vec::new(),
            base_footprint: None,
            steps: (0, 0),
            steps_at_last_check: (0, 0),
            abandoned: false,
        }
    }

    /// Sets the memoization mode and clears the memo table.
    pub(super) fn set_mode(&mut self, mode: MemoMode, sessions: u8) {
        self.catch_up();
        self.mode = mode;
        self.sessions = sessions;
        self.clear();
        self.path.clear();
        self.executed = 0;
        self.steps_at_last_check = self.steps;
        self.abandoned = false;
        self.committed = self.db.committed_version();
    }

    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.mode != MemoMode::Off
    }

    /// Returns whether memoization is enabled and has not been abandoned.
    #[inline]
    pub(super) fn is_memoizing(&self) -> bool {
        self.is_on() && !self.abandoned
    }

    /// Abandons memoization if server states rarely repeat, since it then costs more than it saves.
    /// Must be called between steps.
    fn check_hit_rate(&mut self) {
        let requested = self.steps.0 - self.steps_at_last_check.0;
        if requested < HIT_RATE_INTERVAL || self.abandoned {
            return;
        }
        let run = self.steps.1 - self.steps_at_last_check.1;
        self.steps_at_last_check = self.steps;
        if run + requested / 16 > requested {
            self.catch_up();
            self.clear();
            self.abandoned = true;
        }
    }

    /// Adds a step that is not looked up in the memo table to the path, so that it can be undone,
    /// and returns the underlying server on which the caller must execute it.
    fn begin_direct_step(&mut self) -> &mut BoxedEngine {
        if self.is_on() {
            self.push_step(u32::MAX);
            let mark = self.db.mark();
            self.path.last_mut().expect("a step was taken").mark = mark;
            self.executed += 1;
        }
        &mut self.db
    }

    /// Executes the steps that were only looked up, bringing the server to the current state.
    pub(super) fn catch_up(&mut self) -> &mut BoxedEngine {
        while self.executed < self.path.len() {
            let taken = &mut self.path[self.executed];
            taken.mark = self.db.mark();
            let edge = &self.table.edges[taken.edge as usize];
            let repeat = || uncommitted::untracked(|| execute(&mut self.db, &edge.operation));
            let outcome = interrupt::suspended(repeat);
            debug_assert!(
                self.mode == MemoMode::IgnoreState
                    || outcomes_match(&outcome, &edge.outcome, &self.table.responses),
                "{:?} resulted in {outcome:?} instead of the memoized {:?}",
                edge.operation,
                edge.outcome
            );
            self.executed += 1;
            self.steps.1 += 1;
        }
        &mut self.db
    }

    /// Returns the id of the current state.
    pub(super) fn state_id(&mut self) -> u32 {
        if let Some(state) = self.state_id {
            return state;
        }
        self.catch_up();
        let fingerprint = self.db.fingerprint();
        let now_micros = self.db.now_micros();
        let key = match self.mode {
            MemoMode::IgnoreState => (0, now_micros, 0),
            _ => (fingerprint, now_micros, self.db.next_object_ids()),
        };
        let state = match self.table.state_ids.entry(key) {
            Entry::Occupied(cached) => *cached.get(),
            Entry::Vacant(new) => {
                let number = self.table.states.len() as u32;
                let mut pending = Vec::new();
                self.db.pending(&mut pending);
                let sessions = (0..self.sessions).map(SessionId);
                let flags = |session: SessionId| {
                    [
                        self.db.is_busy(session),
                        self.db.is_terminated(session),
                        self.db.has_timeouts(session),
                    ]
                };
                self.table.states.push(ServerState {
                    fingerprint,
                    now_micros,
                    sessions: sessions.map(flags).collect(),
                    pending: pending.into(),
                    deadlines: None,
                    next_timeout: self.db.next_timeout(),
                    waiter_without_blocker: self.db.waiter_without_blocker(),
                });
                *new.insert(number)
            }
        };
        self.state_id = Some(state);
        state
    }

    pub(super) fn current_state(&mut self) -> &mut ServerState {
        let state = self.state_id();
        &mut self.table.states[state as usize]
    }

    /// Clears the memo table if it is too large, or if the server has changed how it hashes its
    /// states, which makes the stored hashes incomparable with new ones. That happens when a
    /// program observes something that is normally hidden, such as a transaction ID.
    pub(super) fn check_rules(&mut self) {
        let rules = self.db.fingerprint_rules();
        if self.rules != rules || self.table.len() > ENTRIES_MAX {
            self.forget_results();
        }
    }

    /// Clears the memo table, after executing the steps that were only looked up in it. The steps
    /// that have led to the current state can still be undone.
    pub(super) fn forget_results(&mut self) {
        self.catch_up();
        self.clear();
        for taken in &mut self.path {
            taken.state = None;
        }
    }

    /// Clears the memo table, except for the response ids, which callers still hold.
    fn clear(&mut self) {
        self.table = MemoTable {
            responses: std::mem::take(&mut self.table.responses),
            response_ids: std::mem::take(&mut self.table.response_ids),
            ..MemoTable::default()
        };
        self.state_id = None;
        self.rules = self.db.fingerprint_rules();
        self.db.begin_footprint();
        let always = self.db.footprint();
        self.db.end_footprint();
        self.base_footprint = (always != Footprint::default()).then(|| Rc::new(always));
    }

    /// Applies an operation, using the memoized result if there is one.
    pub(super) fn apply(&mut self, act: Operation) -> Outcome {
        self.steps.0 += 1;
        let act = match self.pause.take() {
            Some(at) => Operation::Preempted(Box::new((at, act))),
            None => act,
        };
        if self.abandoned {
            self.steps.1 += 1;
            return execute(self.begin_direct_step(), &act);
        }
        let key = (self.state_id(), act);
        let edge = self.table.edge_ids.get(&key).copied();
        let is_known =
            |at: &u32| !self.recording || self.table.edges[*at as usize].footprint.is_some();
        let Some(at) = edge.filter(is_known) else {
            return self.execute_and_memoize(key.0, key.1);
        };
        self.push_step(at);
        let edge = &self.table.edges[at as usize];
        if self.recording {
            self.footprints.extend(edge.footprint.clone());
        }
        self.state_id = Some(edge.to);
        self.committed = self.committed.wrapping_add(edge.commits);
        let outcome = edge.outcome.clone();
        if self.mode == MemoMode::Verified {
            self.verify(at);
        }
        outcome
    }

    /// Appends a step to `path`, the steps that have led to the current state, without executing
    /// it. `edge` is the index of its memoized transition, or `u32::MAX` if it has none.
    fn push_step(&mut self, edge: u32) {
        self.path.push(PathStep {
            edge,
            state: self.state_id,
            committed: self.committed,
            sessions: self.sessions,
            mark: Mark(0),
        });
    }

    /// Executes the latest step on the underlying server, and asserts that its effects match the
    /// memoized transition with the index `at`.
    fn verify(&mut self, at: u32) {
        let last = self.path.pop().expect("a step was taken");
        self.catch_up();
        self.path.push(last);
        self.db.begin_footprint();
        self.catch_up();
        let footprint = self.db.footprint();
        self.db.end_footprint();
        let edge = &self.table.edges[at as usize];
        let state = &self.table.states[edge.to as usize];
        let act = &edge.operation;
        if let Some(accessed) = &edge.footprint {
            assert_eq!(**accessed, footprint, "{act:?} has a different footprint");
        }
        assert_eq!(
            state.fingerprint,
            self.db.fingerprint(),
            "{act:?} leads to a different state"
        );
        assert_eq!(self.committed, self.db.committed_version(), "{act:?}");
        let mut pending = Vec::new();
        self.db.pending(&mut pending);
        assert_eq!(
            *state.pending, *pending,
            "the pending events after {act:?} differ"
        );
    }

    /// Executes an operation for the first time and memoizes it.
    fn execute_and_memoize(&mut self, from: u32, act: Operation) -> Outcome {
        self.catch_up();
        // Update the server's cached hashes before the undo mark is taken. They then stay valid
        // when the step is undone, and need not be computed again.
        self.db.fingerprint();
        let before = self.committed;
        self.begin_direct_step();
        self.steps.1 += 1;
        let index = self.path.len() - 1;
        if self.recording {
            self.db.begin_footprint();
        }
        let outcome = match execute(&mut self.db, &act) {
            Outcome::Other(Progress::Done(response))
                if response.error().is_none() && self.table.responses.len() < RESPONSES_MAX =>
            {
                Outcome::Interned(self.intern_response(response))
            }
            other => other,
        };
        let accessed = self.recording.then(|| {
            let accessed = Rc::new(self.db.footprint());
            self.db.end_footprint();
            self.footprints.push(Rc::clone(&accessed));
            accessed
        });
        self.committed = self.db.committed_version();
        self.state_id = None;
        self.check_rules();
        let to = self.state_id();
        // Do not memoize an interrupted step, or one during which the table was cleared, because
        // the state id `from` is then no longer valid.
        if self.path[index].state == Some(from) && !interrupt::is_pending() {
            let edge = self.table.edges.len() as u32;
            self.table.edges.push(Edge {
                operation: act.clone(),
                outcome: outcome.clone(),
                footprint: accessed,
                to,
                commits: self.committed.wrapping_sub(before),
            });
            self.table.edge_ids.insert((from, act), edge);
        }
        outcome
    }

    fn intern_response(&mut self, response: Response) -> u32 {
        if let Some(number) = self.table.response_ids.get(&response) {
            return *number;
        }
        let number = self.table.responses.len() as u32;
        self.table.responses.push(response.clone());
        self.table.response_ids.insert(response, number);
        number
    }

    /// Calls `change` on the underlying server, bypassing the memo table. The change can be undone
    /// like any other step.
    pub(super) fn change<R>(&mut self, change: impl FnOnce(&mut BoxedEngine) -> R) -> R {
        self.catch_up();
        if self.is_memoizing() && self.recording {
            self.db.begin_footprint();
        }
        let changed = change(self.begin_direct_step());
        if self.is_memoizing() {
            if self.recording {
                self.footprints.push(Rc::new(self.db.footprint()));
                self.db.end_footprint();
            }
            self.committed = self.db.committed_version();
            self.state_id = None;
            self.check_rules();
        }
        changed
    }

    /// Applies a configuration change, which is permanent and not undone.
    pub(super) fn configure<R>(&mut self, change: impl FnOnce(&mut BoxedEngine) -> R) -> R {
        let changed = change(self.catch_up());
        if self.is_memoizing() {
            self.check_rules();
        }
        changed
    }

    pub(super) fn query(
        &mut self,
        query: StatementId,
        args: &[Value],
        first_only: bool,
    ) -> Result<Vec<Row>, DbError> {
        let run_query = |db: &mut BoxedEngine| {
            if first_only {
                db.query_unordered(query, args)
            } else {
                db.query(query, args)
            }
        };
        if !self.is_memoizing() {
            return run_query(&mut self.db);
        }
        let key = (self.state_id(), query, Box::from(args), first_only);
        if let Some((result, accessed)) = self.table.queries.get(&key)
            && (!self.recording || accessed.is_some())
        {
            if self.recording {
                self.footprints.extend(accessed.clone());
            }
            return result.clone();
        }
        self.catch_up();
        if self.recording {
            self.db.begin_footprint();
        }
        let result = run_query(&mut self.db);
        let accessed = self.recording.then(|| {
            let accessed = Rc::new(self.db.footprint());
            self.db.end_footprint();
            self.footprints.push(Rc::clone(&accessed));
            accessed
        });
        self.check_rules();
        if self.state_id == Some(key.0) && !interrupt::is_pending() {
            self.table.queries.insert(key, (result.clone(), accessed));
        }
        result
    }

    pub(super) fn mark(&self) -> Mark {
        if self.is_on() {
            Mark(self.path.len())
        } else {
            self.db.mark()
        }
    }

    pub(super) fn undo_to(&mut self, mark: Mark) {
        if !self.is_on() {
            return self.db.undo_to(mark);
        }
        let Some(first) = self.path.get(mark.0).copied() else {
            return;
        };
        if mark.0 < self.executed {
            self.db.undo_to(first.mark);
            self.executed = mark.0;
        }
        self.path.truncate(mark.0);
        self.state_id = first.state;
        self.committed = first.committed;
        self.sessions = first.sessions;
        self.check_hit_rate();
    }
}

fn execute(db: &mut BoxedEngine, act: &Operation) -> Outcome {
    match act {
        Operation::Submit(session, request) => Outcome::Other(db.submit(*session, request)),
        Operation::ServerEvent(event) => Outcome::Other(db.apply_event(*event)),
        Operation::Terminate(session) => {
            db.terminate(*session);
            Outcome::Nothing
        }
        Operation::SetNow(now_micros) => {
            db.set_now_micros(*now_micros);
            Outcome::Nothing
        }
        Operation::Preempted(preempted) => {
            let (at, act) = &**preempted;
            db.set_pause(Some(at.clone()));
            let outcome = execute(db, act);
            db.set_pause(None);
            outcome
        }
    }
}

/// Returns whether an executed outcome matches the memoized one.
fn outcomes_match(done: &Outcome, cached: &Outcome, responses: &[Response]) -> bool {
    match (done, cached) {
        (Outcome::Other(Progress::Done(response)), Outcome::Interned(number)) => {
            *response == responses[*number as usize]
        }
        _ => done == cached,
    }
}

/// Returns the union of several footprints.
pub(super) fn union_footprints(parts: &[Rc<Footprint>]) -> Footprint {
    let gather = |of: fn(&Footprint) -> &Vec<u64>| {
        let mut names: Vec<u64> = parts.iter().flat_map(|part| of(part)).copied().collect();
        names.sort_unstable();
        names.dedup();
        names
    };
    let writes = gather(|part| &part.writes);
    let mut reads = gather(|part| &part.reads);
    reads.retain(|name| writes.binary_search(name).is_err());
    Footprint { reads, writes }
}
