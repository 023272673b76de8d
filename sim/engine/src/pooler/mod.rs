//! A connection pooler in transaction mode, like PgBouncer with `pool_mode = transaction`.
//!
//! A client is assigned a server connection (a *backend*) when its transaction begins and releases
//! it when the transaction ends. A statement outside a transaction block is its own transaction.
//! Session state stays with the backend and is visible to the next client: session-level advisory
//! locks, prepared statements, settings and temporary tables. The exceptions are the
//! [`TRACKED_SETTINGS`], which follow their client from backend to backend.
//!
//! The choice among free backends is nondeterministic ([`ServerEvent::Route`]), because a real
//! pooler's choice depends on idle order, connection age and connection churn. Waiting clients are
//! served in arrival order. If a client disconnects during a transaction, its backend is
//! terminated. If a backend is terminated, its client is disconnected. In both cases a new backend
//! replaces it.

mod protocol;

use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::definition::Definition;
use rowlock_model::inspection::ServerState;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PauseAt, PausePoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, Isolation, Row, ServerVersion, TransactionStatus, Value};
use xxhash_rust::xxh3::Xxh3;

use crate::database::{
    Audit, Backtrack, Configure, Database, Engine, Footprint, Mark, Pause, Plans, Progress, Reduce,
    Request, Response, ServerEvent, StatementId, Wait,
};
use crate::dataflow::{UsageOptions, UsageSummary};
use crate::deadlock::Deadlocks;
use crate::difference::AppliedDifference;
use crate::inspection::{rename_sessions, wait_edges};
use crate::observation::Observation;
use crate::omission::Omission;
use crate::protocol::{Protocol, SessionReport};
use crate::server_ids::RandomUsage;
use crate::trace::{TraceEvent, Tracer, VolatileInputs};

/// A server that can be used with a pooler.
pub trait Poolable: Engine + Protocol + Clone {
    /// Returns the transaction status that a session without a running request reports to its
    /// client.
    fn transaction_status(&self, session: SessionId) -> TransactionStatus;

    /// Returns the values that a session without a transaction has for the [`TRACKED_SETTINGS`].
    fn tracked_settings(&self, session: SessionId) -> TrackedValues;

    /// Replaces those values. As with `SET`, a later `RESET` restores the server's defaults.
    fn set_tracked_settings(&mut self, session: SessionId, values: &TrackedValues);
}

/// The names and values of some of the [`TRACKED_SETTINGS`]. The others have their default values.
pub type TrackedValues = Rc<[(Arc<str>, Arc<str>)]>;

/// The settings that the pooler tracks per client and applies to each backend that it assigns.
pub const TRACKED_SETTINGS: [&str; 6] = [
    "application_name",
    "client_encoding",
    "datestyle",
    "intervalstyle",
    "standard_conforming_strings",
    "timezone",
];

/// A session as seen by clients and the explorer.
#[derive(Clone, Debug, Hash)]
enum Client {
    /// A connection that bypasses the pooler, for setup and invariant queries.
    Direct(SessionId),
    Pooled(Rc<PooledClient>),
}

/// A client connected through the pooler.
#[derive(Clone, Debug, Default, Hash)]
struct PooledClient {
    /// The settings that its last transaction has left, which its next backend gets.
    settings: TrackedValues,
    /// The index of the backend that runs its transaction.
    backend: Option<u8>,
    /// The request that is waiting for a backend.
    waiting: Option<Request>,
    /// Whether its last request was a part of a pipeline. It then keeps its backend until it sends
    /// `Sync`, even outside a transaction block.
    awaits_sync: bool,
    /// Whether it is [attached](Protocol::attach).
    is_attached: bool,
    /// The report for the request that has released its backend, until the client takes it.
    report: Option<Rc<SessionReport>>,
    /// If its connection has ended, the error that its requests get.
    fatal_error: Option<DbError>,
}

/// A connection from the pooler to the server.
#[derive(Clone, Copy, Debug, Hash)]
struct Backend {
    session: SessionId,
    /// Whether the backend has never been used. All unused backends are interchangeable.
    unused: bool,
}

/// The assignment of backends to clients.
#[derive(Clone, Debug, Default, Hash)]
struct Pool {
    clients: Vec<Client>,
    backends: Vec<Backend>,
    /// The clients waiting for a backend, in arrival order.
    queue: Vec<u8>,
    /// The default isolation level of the backends, taken from the first client.
    isolation: Option<Isolation>,
}

/// A database accessed through a pooler. With a pool size of 0, it behaves like the database
/// itself.
#[derive(Clone, Debug)]
pub struct Pooler<D> {
    db: D,
    size: u8,
    pool: Pool,
    /// The undo log: a copy of the pool before each change.
    journal: Vec<Pool>,
    trace: Tracer,
}

/// The number of low bits of a [`Mark`] that hold the position in the pool's undo log.
const JOURNAL_BITS: u32 = 20;

impl<D: Poolable> Pooler<D> {
    /// Wraps `db` in a pooler with `size` server connections, all of them open.
    pub fn new(db: D, size: u8) -> Pooler<D> {
        Pooler {
            db,
            size,
            pool: Pool::default(),
            journal: Vec::new(),
            trace: Tracer::default(),
        }
    }

    fn client(&self, session: SessionId) -> &Client {
        &self.pool.clients[usize::from(session.0)]
    }

    fn add_client(&mut self, client: Client) -> SessionId {
        self.change(|pool| pool.clients.push(client));
        SessionId((self.pool.clients.len() - 1) as u8)
    }

    /// Modifies the pool and logs the previous state for undo.
    fn change<R>(&mut self, change: impl FnOnce(&mut Pool) -> R) -> R {
        self.journal.push(self.pool.clone());
        change(&mut self.pool)
    }

    fn change_client(&mut self, session: SessionId, change: impl FnOnce(&mut PooledClient)) {
        self.change(|pool| match &mut pool.clients[usize::from(session.0)] {
            Client::Pooled(client) => change(Rc::make_mut(client)),
            Client::Direct(_) => {}
        });
    }

    /// Returns the server session currently assigned to a client.
    fn server_session(&self, session: SessionId) -> Option<SessionId> {
        match self.client(session) {
            Client::Direct(inner) => Some(*inner),
            Client::Pooled(client) => {
                let backend = client.backend?;
                Some(self.pool.backends[usize::from(backend)].session)
            }
        }
    }

    /// Returns the client to which a server session is assigned.
    fn client_session(&self, inner: SessionId) -> Option<SessionId> {
        let at = (0..self.pool.clients.len())
            .find(|at| self.server_session(SessionId(*at as u8)) == Some(inner))?;
        Some(SessionId(at as u8))
    }

    /// Returns the backends that the pooler may choose now: all free ones, but only the first of
    /// the unused ones.
    fn free_backends(&self) -> Vec<u8> {
        let bound = |index: u8| {
            self.pool.clients.iter().any(
                |client| matches!(client, Client::Pooled(client) if client.backend == Some(index)),
            )
        };
        let mut fresh = false;
        let slots = self.pool.backends.iter().zip(0u8..);
        slots
            .filter(|(backend, index)| {
                let is_free = !bound(*index) && (!backend.unused || !fresh);
                fresh |= is_free && backend.unused;
                is_free
            })
            .map(|(_, index)| index)
            .collect()
    }

    /// Runs `work` on the server, attributes the resulting trace events to the clients, and passes
    /// on the server's count of committed writes and its record of shared accesses.
    fn with_tracing<R>(&mut self, work: impl FnOnce(&mut D) -> R) -> R {
        if let Some(tracer) = self.db.tracer() {
            tracer.begin(self.trace.level());
        }
        let result = work(&mut self.db);
        for (inner, trace) in self.db.tracer().map(Tracer::end).unwrap_or_default() {
            // A prepared transaction belongs to no client.
            self.trace
                .push(self.client_session(inner).unwrap_or(inner), trace);
        }
        if let Some(tracer) = self.db.tracer() {
            self.trace.copy_summary(tracer);
        }
        result
    }

    /// Assigns a backend to a client. Returns the server session and the client's waiting request.
    fn assign(&mut self, client: SessionId, index: u8) -> (SessionId, Option<Request>) {
        let Client::Pooled(assigned) = self.client(client).clone() else {
            unreachable!("only clients of the pooler are routed");
        };
        let inner = self.pool.backends[usize::from(index)].session;
        self.change(|pool| {
            pool.queue.retain(|waiting| *waiting != client.0);
            pool.backends[usize::from(index)].unused = false;
        });
        self.change_client(client, |pooled| {
            pooled.backend = Some(index);
            pooled.waiting = None;
        });
        self.db.set_tracked_settings(inner, &assigned.settings);
        if assigned.is_attached {
            self.db.attach(inner);
            // The pooler has discarded the messages that the backend sent while it had no client, such as notifications.
            self.db.take_report(inner);
        }
        (inner, assigned.waiting.clone())
    }

    /// Assigns a backend to a client and runs its waiting request.
    fn route(&mut self, client: SessionId, index: u8) -> Progress {
        let (inner, waiting) = self.assign(client, index);
        let request = waiting.expect("a queued client has a request");
        self.trace.push(client, TraceEvent::Routed(index));
        self.trace
            .push(client, TraceEvent::Started(self.db.now_micros()));
        let progress = self.with_tracing(|db| db.submit(inner, &request));
        self.finish_request(client, progress)
    }

    /// Releases or replaces the client's backend, as needed, once its request has completed.
    /// Returns `progress` unchanged.
    fn finish_request(&mut self, client: SessionId, progress: Progress) -> Progress {
        let (Client::Pooled(pooled), Some(inner), Progress::Done(_)) =
            (self.client(client), self.server_session(client), &progress)
        else {
            return progress;
        };
        let is_idle = self.db.transaction_status(inner) == TransactionStatus::Idle;
        if self.db.is_terminated(inner) {
            self.disconnect(client);
        } else if is_idle && !pooled.awaits_sync {
            let is_attached = pooled.is_attached;
            let report = is_attached.then(|| self.db.take_report(inner));
            let settings = self.db.tracked_settings(inner);
            if is_attached {
                // No client can read the tracked settings of an idle backend, because its next client replaces
                // them. Resetting them lets the search merge states that differ only in, for example, the
                // `application_name` of the backend's last client.
                self.db
                    .set_tracked_settings(inner, &TrackedValues::default());
            }
            self.change_client(client, |pooled| {
                pooled.backend = None;
                pooled.settings = settings;
                pooled.report = report.map(Rc::new);
            });
        }
        progress
    }

    /// Ends the connection of a pooled client. If it has a backend, that must have been terminated.
    fn disconnect(&mut self, client: SessionId) {
        let Client::Pooled(pooled) = self.client(client) else {
            return;
        };
        let mut error = DbError::connection_lost("server conn crashed?");
        if let Some(index) = pooled.backend {
            // The pooler passes on the server's error.
            let inner = self.pool.backends[usize::from(index)].session;
            if let Some(response) = self.db.termination_response(inner) {
                error = response.error().cloned().unwrap_or(error);
            }
            self.replace_backend(index);
        }
        self.change(|pool| pool.queue.retain(|waiting| *waiting != client.0));
        self.change_client(client, |pooled| {
            *pooled = PooledClient {
                fatal_error: Some(error),
                ..PooledClient::default()
            };
        });
    }

    /// Replaces a terminated backend with a new connection. That takes over the old session if a long
    /// run has used up the server's sessions.
    fn replace_backend(&mut self, index: u8) {
        let terminated = self.pool.backends[usize::from(index)].session;
        let session = self.db.accept(None).unwrap_or(terminated);
        self.db.reopen(session, self.pool.isolation);
        self.change(|pool| {
            pool.backends[usize::from(index)] = Backend {
                session,
                unused: true,
            };
        });
    }
}

impl<D: Poolable> Database for Pooler<D> {
    fn dialect(&self) -> Dialect {
        self.db.dialect()
    }

    fn server_version(&self) -> ServerVersion {
        self.db.server_version()
    }

    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId {
        let inner = self.db.connect(isolation);
        self.add_client(Client::Direct(inner))
    }

    fn set_client_name(&mut self, session: SessionId, name: &str) {
        match *self.client(session) {
            Client::Direct(inner) => self.db.set_client_name(inner, name),
            // The name is passed on whenever the client is assigned to a backend.
            Client::Pooled(_) => self.change_client(session, |pooled| {
                pooled.settings = [("application_name".into(), name.into())].into();
            }),
        }
    }

    fn connect_client(&mut self, isolation: Option<Isolation>, name: &str) -> SessionId {
        if self.size == 0 {
            let session = self.connect(isolation);
            let inner = self
                .server_session(session)
                .expect("a direct client has a server session");
            self.db.set_client_name(inner, name);
            return session;
        }
        if self.pool.backends.is_empty() {
            let sessions: Vec<SessionId> =
                (0..self.size).map(|_| self.db.connect(isolation)).collect();
            self.change(|pool| {
                pool.isolation = isolation;
                let backend = |session| Backend {
                    session,
                    unused: true,
                };
                pool.backends = sessions.into_iter().map(backend).collect();
            });
        }
        let session = self.add_client(Client::Pooled(Rc::default()));
        self.set_client_name(session, name);
        session
    }

    fn prepare(&mut self, sql: &str) -> StatementId {
        self.db.prepare(sql)
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.db.text(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        let reject = |error| match request {
            Request::Exec(..) => Progress::Done(Response::Exec(Err(error))),
            Request::Batch(_) => Progress::Done(Response::Batch(Err(error))),
        };
        if let Client::Pooled(client) = self.client(session) {
            if let Some(error) = &client.fatal_error {
                return reject(error.clone());
            }
            let step = match request {
                Request::Exec(id, _) => self.db.extended_statement(*id),
                Request::Batch(_) => None,
            };
            self.change_client(session, |client| {
                client.awaits_sync = step.is_some_and(|step| !step.syncs);
                client.report = None;
            });
        }
        if let Some(inner) = self.server_session(session) {
            let progress = self.with_tracing(|db| db.submit(inner, request));
            return self.finish_request(session, progress);
        }
        self.change_client(session, |client| client.waiting = Some(request.clone()));
        let free = self.free_backends();
        if let ([only], true) = (&free[..], self.pool.queue.is_empty()) {
            return self.route(session, *only);
        }
        self.change(|pool| pool.queue.push(session.0));
        match free.len() {
            0 => Progress::Blocked,
            _ => Progress::Paused,
        }
    }

    fn apply_event(&mut self, event: ServerEvent) -> Progress {
        let (client, inner) = match event {
            ServerEvent::Route(client, index) => return self.route(client, index),
            ServerEvent::Resume(client)
            | ServerEvent::Continue(client)
            | ServerEvent::Deadlock(client)
            | ServerEvent::Expire(client) => (client, self.server_session(client)),
        };
        let inner = inner.expect("a session with a server event has a backend");
        let event = match event {
            ServerEvent::Resume(_) | ServerEvent::Route(..) => ServerEvent::Resume(inner),
            ServerEvent::Continue(_) => ServerEvent::Continue(inner),
            ServerEvent::Deadlock(_) => ServerEvent::Deadlock(inner),
            ServerEvent::Expire(_) => ServerEvent::Expire(inner),
        };
        let progress = self.with_tracing(|db| db.apply_event(event));
        self.finish_request(client, progress)
    }

    fn pending(&self, out: &mut Vec<ServerEvent>) {
        let mut inner = Vec::new();
        self.db.pending(&mut inner);
        out.extend(inner.into_iter().filter_map(|event| {
            Some(match event {
                ServerEvent::Resume(s) => ServerEvent::Resume(self.client_session(s)?),
                ServerEvent::Continue(s) => ServerEvent::Continue(self.client_session(s)?),
                ServerEvent::Deadlock(s) => ServerEvent::Deadlock(self.client_session(s)?),
                // No client observes a timeout on an idle backend.
                ServerEvent::Expire(s) => ServerEvent::Expire(self.client_session(s)?),
                ServerEvent::Route(..) => unreachable!("the wrapped server has no pooler"),
            })
        }));
        if let Some(first) = self.pool.queue.first() {
            let route = |index| ServerEvent::Route(SessionId(*first), index);
            out.extend(self.free_backends().into_iter().map(route));
        }
        out.sort_unstable();
    }

    fn terminate(&mut self, session: SessionId) {
        if let Some(inner) = self.server_session(session) {
            self.with_tracing(|db| db.terminate(inner));
        }
        self.disconnect(session);
    }

    fn is_busy(&self, session: SessionId) -> bool {
        match self.client(session) {
            Client::Pooled(client) if client.waiting.is_some() => true,
            _ => self
                .server_session(session)
                .is_some_and(|inner| self.db.is_busy(inner)),
        }
    }

    fn is_terminated(&self, session: SessionId) -> bool {
        match self.client(session) {
            Client::Direct(inner) => self.db.is_terminated(*inner),
            Client::Pooled(client) => client.fatal_error.is_some(),
        }
    }

    fn waits(&self) -> Vec<Wait> {
        let of = |sessions: &[SessionId]| {
            let mut outer: Vec<SessionId> = sessions
                .iter()
                .filter_map(|inner| self.client_session(*inner))
                .collect();
            outer.sort_unstable();
            outer
        };
        let mut waits: Vec<Wait> = self
            .db
            .waits()
            .into_iter()
            .filter_map(|wait| {
                Some(Wait {
                    session: self.client_session(wait.session)?,
                    // A lock left on an idle backend belongs to no client.
                    blockers: of(&wait.blockers),
                    ..wait
                })
            })
            .collect();
        if self.free_backends().is_empty() {
            let backends: Vec<SessionId> = self.pool.backends.iter().map(|b| b.session).collect();
            waits.extend(self.pool.queue.iter().map(|client| Wait {
                session: SessionId(*client),
                blockers: of(&backends),
                object: "a server connection of the pooler".to_owned(),
                granted: false,
            }));
        }
        waits.sort_by_key(|wait| wait.session);
        waits
    }

    fn waiter_without_blocker(&self) -> Option<SessionId> {
        self.client_session(self.db.waiter_without_blocker()?)
    }

    fn pauses(&self) -> Vec<Pause> {
        let mut pauses: Vec<Pause> = self
            .db
            .pauses()
            .into_iter()
            .filter_map(|pause| {
                Some(Pause {
                    session: self.client_session(pause.session)?,
                    ..pause
                })
            })
            .collect();
        if !self.free_backends().is_empty() {
            pauses.extend(self.pool.queue.iter().map(|client| Pause {
                session: SessionId(*client),
                before: PausePoint::Pooler,
            }));
        }
        pauses.sort_by_key(|pause| pause.session);
        pauses
    }

    fn info(&self, session: SessionId) -> Option<String> {
        self.db.info(self.server_session(session)?)
    }

    fn now_micros(&self) -> i64 {
        self.db.now_micros()
    }

    fn set_now_micros(&mut self, now_micros: i64) {
        self.db.set_now_micros(now_micros);
    }

    fn deadlines(&self, out: &mut Vec<i64>) {
        self.db.deadlines(out);
    }

    fn next_timeout(&self) -> Option<i64> {
        self.db.next_timeout()
    }

    fn has_timeouts(&self, _session: SessionId) -> bool {
        true
    }

    fn protocol(&mut self) -> Option<&mut dyn Protocol> {
        Some(self)
    }
}

impl<D: Poolable> Configure for Pooler<D> {
    fn set_pool_size(&mut self, size: u8) -> Result<(), DbError> {
        self.size = size;
        Ok(())
    }

    fn pool_size(&self) -> u8 {
        self.size
    }

    fn set_found_rows(&mut self, _found_rows: bool) {}

    fn counts_found_rows(&self) -> bool {
        false
    }

    fn set_key_gaps(&mut self, has_gaps: bool) {
        self.db.set_key_gaps(has_gaps);
    }

    fn skip_draws(&mut self, count: u64) {
        self.db.skip_draws(count);
    }

    fn random_usage(&self) -> RandomUsage {
        self.db.random_usage()
    }

    fn set_loading(&mut self, is_loading: bool) {
        self.db.set_loading(is_loading);
    }

    fn roles(&self) -> Vec<String> {
        self.db.roles()
    }

    fn role_clause(&self) -> Option<String> {
        self.db.role_clause()
    }

    fn enable_system_views(&mut self) {
        self.db.enable_system_views();
    }

    fn track_only_observed(&mut self) {
        self.db.track_only_observed();
    }

    fn is_preemptible(&self) -> bool {
        self.db.is_preemptible()
    }

    fn has_contended_tables(&self) -> bool {
        self.db.has_contended_tables()
    }

    fn set_pause(&mut self, at: Option<PauseAt>) {
        self.db.set_pause(at);
    }
}

impl<D: Poolable> Plans for Pooler<D> {
    fn alternative_plans(&self) -> Vec<PlanChoice> {
        self.db.alternative_plans()
    }

    fn use_plans(&mut self, plans: &[PlanChoice]) {
        self.db.use_plans(plans);
    }
}

impl<D: Poolable> Audit for Pooler<D> {
    fn has_transaction(&self, session: SessionId) -> bool {
        let inner = self.server_session(session);
        inner.is_some_and(|inner| self.db.has_transaction(inner))
    }

    fn held_resources(&self, session: SessionId) -> Vec<String> {
        self.server_session(session)
            .map_or_else(Vec::new, |inner| self.db.held_resources(inner))
    }

    fn pool_held_resources(&self) -> Vec<String> {
        let session = |index: u8| self.pool.backends[usize::from(index)].session;
        let free = self.free_backends().into_iter().map(session);
        free.flat_map(|inner| self.db.held_resources(inner))
            .collect()
    }

    fn definitions(&self) -> Vec<Definition> {
        self.db.definitions()
    }

    fn tables(&self) -> Vec<String> {
        self.db.tables()
    }

    fn select_list(&self, table: &str) -> String {
        self.db.select_list(table)
    }

    fn is_serial(&self, table: u32, column: usize) -> bool {
        self.db.is_serial(table, column)
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        self.db.tracer().and(Some(&mut self.trace))
    }

    fn replay_inputs(&mut self, session: SessionId, inputs: VolatileInputs) {
        if let Some(index) = inputs.backend {
            self.assign(session, index);
        }
        if let Some(inner) = self.server_session(session) {
            self.db.replay_inputs(inner, inputs);
        }
    }

    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.db.query(query, args)
    }

    fn query_unordered(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.query(query, args)
    }

    fn committed_version(&self) -> u64 {
        self.db.committed_version()
    }

    fn omissions(&self) -> Vec<Omission> {
        self.db.omissions()
    }

    fn applied_differences(&self) -> Vec<AppliedDifference> {
        self.db.applied_differences()
    }

    fn deadlocks(&self) -> Deadlocks {
        self.db.deadlocks()
    }

    fn observations(&self) -> Arc<[Observation]> {
        self.db.observations()
    }

    fn inspect(&mut self) -> ServerState {
        let mut state = self.db.inspect();
        rename_sessions(&mut state, |inner| self.client_session(inner));
        state.waits = wait_edges(&self.waits(), &state.locks);
        state
    }
}

impl<D: Poolable> Backtrack for Pooler<D> {
    fn mark(&self) -> Mark {
        debug_assert!(self.journal.len() < 1 << JOURNAL_BITS);
        Mark(self.db.mark().0 << JOURNAL_BITS | self.journal.len())
    }

    fn undo_to(&mut self, mark: Mark) {
        self.db.undo_to(Mark(mark.0 >> JOURNAL_BITS));
        let length = mark.0 & ((1 << JOURNAL_BITS) - 1);
        if length < self.journal.len() {
            let mut later = self.journal.drain(length..);
            let before = later.next();
            drop(later);
            self.pool = before.unwrap_or_default();
        }
    }

    fn fingerprint(&mut self) -> u128 {
        let mut hasher = Xxh3::new();
        self.db.fingerprint().hash(&mut hasher);
        self.pool.hash(&mut hasher);
        // Query the 64-bit hasher twice to get 128 bits.
        let low = hasher.finish();
        hasher.write_u8(1);
        u128::from(hasher.finish()) << 64 | u128::from(low)
    }

    fn fingerprint_parts(&self) -> Vec<(u128, String)> {
        Vec::new()
    }

    fn object_kind(&self, name: u64) -> String {
        format!("the object {name:#x}")
    }

    fn next_object_ids(&self) -> u64 {
        0
    }

    fn rules_version(&self) -> u64 {
        self.db.rules_version()
    }

    fn fingerprint_rules(&self) -> u64 {
        self.rules_version()
    }

    fn begin_footprint(&mut self) {
        self.db.begin_footprint();
    }

    fn end_footprint(&mut self) {
        self.db.end_footprint();
    }

    fn footprint(&self) -> Footprint {
        self.db.footprint()
    }

    fn footprint_into(&self, footprint: &mut Footprint) {
        *footprint = self.footprint();
    }
}

impl<D: Poolable> Reduce for Pooler<D> {
    fn has_verified_footprints(&self) -> bool {
        false
    }

    fn exposes_session_ids(&self) -> bool {
        true
    }

    fn track_usage(&mut self, options: UsageOptions) {
        self.db.track_usage(options);
    }

    fn usage_summary(&self) -> UsageSummary {
        let summary = self.db.usage_summary();
        UsageSummary {
            has_unknown_deadlines: summary.has_unknown_deadlines,
            compares_clock: summary.compares_clock,
            time_uses: summary.time_uses,
            ..UsageSummary::default()
        }
    }

    fn is_memoizable(&self) -> bool {
        false
    }
}
