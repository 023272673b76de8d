//! A pooler in transaction mode between clients and a server, as PgBouncer is with
//! `pool_mode = transaction`.
//!
//! A client is given a server connection (a *backend*) when its transaction begins, and gives it back
//! when the transaction ends; a statement outside of a transaction is one of its own. What belongs to
//! a session stays with the backend, and the next client finds it there: session-level advisory
//! locks, prepared statements, settings, temporary tables.
//!
//! Which of several free backends a transaction gets is open ([`Internal::Route`]): a real pooler
//! decides by who was idle last, by age, by connections that come and go. Clients that wait are served in the
//! order of arrival. A client that goes away in a transaction takes its backend with it; a backend
//! that ends takes its client with it, and a new one comes in its place.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::database::Abstraction;
use crate::database::Audit;
use crate::database::Backtrack;
use crate::database::Configure;
use crate::database::Engine;
use crate::database::MemoMode;
use crate::database::Reduce;
use crate::database::Renaming;
use crate::database::SubmitResult;
use rowlock_model::schedule::{Granularity, SessionId};
use rowlock_model::{DbError, Dialect, Isolation, Row, TransactionStatus, Value};
use xxhash_rust::xxh3::Xxh3;

use crate::database::{
    Database, Footprint, Mark, Pause, Progress, Request, Response, ServerEvent, StatementId, Wait,
};
use crate::trace::{TraceEvent, Tracer, VolatileInputs};

/// A server that can stand behind a pooler.
pub trait Poolable: Engine + Clone {
    /// Whether a session that is not busy is inside a transaction, as it tells its client.
    fn transaction_status(&self, session: SessionId) -> TransactionStatus;
}

/// What a client is told when the server connection of its transaction ends.
fn server_lost() -> DbError {
    DbError::connection_lost("server conn crashed?")
}

/// Settings that the pooler knows for each client and sets on the backend that it gives to it.
const TRACKED_SETTINGS: [&str; 6] = [
    "application_name",
    "client_encoding",
    "datestyle",
    "intervalstyle",
    "standard_conforming_strings",
    "timezone",
];

/// A session as clients and the explorer see it.
#[derive(Clone, Debug, Hash)]
enum Client {
    /// Not by way of the pooler: set-up, queries of properties.
    Direct(SessionId),
    Pooled(PooledClient),
}

/// A client of the pooler.
#[derive(Clone, Debug, Hash)]
struct PooledClient {
    name: Arc<str>,
    /// The backend of its transaction, by its place.
    backend: Option<u8>,
    /// What it wants to run, while it has no backend.
    waiting: Option<Request>,
    terminated: bool,
}

/// A connection of the pooler to the server.
#[derive(Clone, Copy, Debug, Hash)]
struct Backend {
    session: SessionId,
    /// Nobody has used it yet: it is like any other such backend.
    unused: bool,
}

/// Who has which backend.
#[derive(Clone, Debug, Default, Hash)]
struct Pool {
    clients: Vec<Client>,
    backends: Vec<Backend>,
    /// Clients that wait for a backend, in the order of arrival.
    queue: Vec<u8>,
    /// Of the backends; that of the first client.
    isolation: Option<Isolation>,
}

/// A database behind a pooler with so many server connections; with none, the database itself.
#[derive(Clone, Debug)]
pub struct Pooler<D> {
    db: D,
    size: u8,
    pool: Pool,
    /// The pool before each change.
    journal: Vec<Pool>,
    /// Texts that set what the pooler follows.
    rejected: Vec<StatementId>,
    trace: Tracer,
}

/// Bits of a [`Mark`] for the changes of the pool.
const JOURNAL_BITS: u32 = 20;

impl<D: Poolable> Pooler<D> {
    /// A database behind a pooler with `size` server connections, all of them open.
    pub fn new(db: D, size: u8) -> Pooler<D> {
        Pooler {
            db,
            size,
            pool: Pool::default(),
            journal: Vec::new(),
            rejected: Vec::new(),
            trace: Tracer::default(),
        }
    }

    fn client(&self, session: SessionId) -> &Client {
        &self.pool.clients[usize::from(session.0)]
    }

    /// Changes who has what, so that it can be undone.
    fn change<R>(&mut self, change: impl FnOnce(&mut Pool) -> R) -> R {
        self.journal.push(self.pool.clone());
        change(&mut self.pool)
    }

    fn change_client(&mut self, session: SessionId, change: impl FnOnce(&mut PooledClient)) {
        self.change(|pool| match &mut pool.clients[usize::from(session.0)] {
            Client::Pooled(client) => change(client),
            Client::Direct(_) => {}
        });
    }

    /// The session of the server that works for a client now.
    fn server_session(&self, session: SessionId) -> Option<SessionId> {
        match self.client(session) {
            Client::Direct(inner) => Some(*inner),
            Client::Pooled(client) => {
                let backend = client.backend?;
                Some(self.pool.backends[usize::from(backend)].session)
            }
        }
    }

    /// The client for which a session of the server works.
    fn client_session(&self, inner: SessionId) -> Option<SessionId> {
        let at = (0..self.pool.clients.len())
            .find(|at| self.server_session(SessionId(*at as u8)) == Some(inner))?;
        Some(SessionId(at as u8))
    }

    /// The backends among which the pooler may choose now: those that are free, of the fresh ones
    /// only the first.
    fn free_backends(&self) -> Vec<u8> {
        let bound = |index: u8| {
            self.pool.clients.iter().any(
                |client| matches!(client, Client::Pooled(client) if client.backend == Some(index)),
            )
        };
        let mut fresh = false;
        let places = self.pool.backends.iter().zip(0u8..);
        places
            .filter(|(backend, index)| {
                let is_free = !bound(*index) && (!backend.unused || !fresh);
                fresh |= is_free && backend.unused;
                is_free
            })
            .map(|(_, index)| index)
            .collect()
    }

    /// Lets the server work, and tells what it does as done by the clients that it works for.
    fn with_tracing<R>(&mut self, work: impl FnOnce(&mut D) -> R) -> R {
        if let Some(tracer) = self.db.tracer() {
            tracer.begin(self.trace.detail());
        }
        let result = work(&mut self.db);
        for (inner, trace) in self.db.tracer().map(Tracer::end).unwrap_or_default() {
            // A prepared transaction is nobody's.
            self.trace
                .push(self.client_session(inner).unwrap_or(inner), trace);
        }
        result
    }

    /// Gives a client a backend; which session that is, and what the client waits with.
    fn assign(&mut self, client: SessionId, index: u8) -> (SessionId, Option<Request>) {
        let Client::Pooled(PooledClient { name, waiting, .. }) = self.client(client).clone() else {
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
        // What the pooler follows, as far as it is modelled.
        self.db.set_client_name(inner, &name);
        (inner, waiting)
    }

    /// Gives a client a backend and runs what it waits with.
    fn route(&mut self, client: SessionId, index: u8) -> Progress {
        let (inner, waiting) = self.assign(client, index);
        let request = waiting.expect("a client waits with a request");
        self.trace.push(client, TraceEvent::Routed(index));
        self.trace
            .push(client, TraceEvent::Began(self.db.now_micros()));
        let progress = self.with_tracing(|db| db.submit(inner, &request));
        self.finish_request(client, progress)
    }

    /// What a client is given, and what becomes of its backend.
    fn finish_request(&mut self, client: SessionId, progress: Progress) -> Progress {
        let Client::Pooled(PooledClient {
            backend: Some(index),
            ..
        }) = *self.client(client)
        else {
            return progress;
        };
        if !matches!(progress, Progress::Done(_)) {
            return progress;
        }
        let inner = self.pool.backends[usize::from(index)].session;
        if self.db.is_terminated(inner) {
            self.replace_backend(index);
            self.change_client(client, |pooled| {
                pooled.backend = None;
                pooled.terminated = true;
            });
        } else if self.db.transaction_status(inner) == TransactionStatus::Idle {
            self.change_client(client, |pooled| pooled.backend = None);
        }
        progress
    }

    /// A new connection in the place of one that has ended.
    fn replace_backend(&mut self, index: u8) {
        let session = self.db.connect(self.pool.isolation);
        self.change(|pool| {
            pool.backends[usize::from(index)] = Backend {
                session,
                unused: true,
            };
        });
    }

    fn is_rejected(&self, request: &Request) -> bool {
        match request {
            Request::Exec(id, _) => self.rejected.contains(id),
            Request::Batch(text) => changes_tracked_setting(text),
        }
    }
}

/// Whether a text sets something that the pooler would take along from backend to backend.
fn changes_tracked_setting(text: &str) -> bool {
    text.split(';').any(|statement| {
        let mut words = statement.split(|c: char| c.is_whitespace() || c == '=');
        let mut words = words.by_ref().filter(|word| !word.is_empty());
        let is_set = words
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case("set"));
        let name = words.find(|word| !word.eq_ignore_ascii_case("session"));
        let is = |name: &str| {
            TRACKED_SETTINGS
                .iter()
                .any(|known| name.eq_ignore_ascii_case(known))
        };
        is_set && name.is_some_and(|name| is(name) || name.eq_ignore_ascii_case("time"))
    })
}

impl<D: Poolable> Database for Pooler<D> {
    fn dialect(&self) -> Dialect {
        self.db.dialect()
    }

    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId {
        let inner = self.db.connect(isolation);
        self.change(|pool| pool.clients.push(Client::Direct(inner)));
        SessionId((self.pool.clients.len() - 1) as u8)
    }

    fn set_client_name(&mut self, _session: SessionId, _name: &str) {}

    fn connect_client(&mut self, isolation: Option<Isolation>, name: &str) -> SessionId {
        if self.size == 0 {
            let session = self.connect(isolation);
            let inner = self.server_session(session).expect("it is direct");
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
        let client = Client::Pooled(PooledClient {
            name: name.into(),
            backend: None,
            waiting: None,
            terminated: false,
        });
        self.change(|pool| pool.clients.push(client));
        SessionId((self.pool.clients.len() - 1) as u8)
    }

    fn prepare(&mut self, sql: &str) -> StatementId {
        let id = self.db.prepare(sql);
        if self.size > 0 && changes_tracked_setting(sql) && !self.rejected.contains(&id) {
            self.rejected.push(id);
        }
        id
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.db.text(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        let reject = |error| match request {
            Request::Exec(..) => Progress::Done(Response::Exec(Err(error))),
            Request::Batch(_) => Progress::Done(Response::Batch(Err(error))),
        };
        let is_pooled = matches!(self.client(session), Client::Pooled(_));
        if is_pooled && !self.is_terminated(session) && self.is_rejected(request) {
            let feature =
                "a setting that a pooler takes along from one server connection to another";
            return reject(DbError::unsupported(feature, None));
        }
        if let Some(inner) = self.server_session(session) {
            let progress = self.with_tracing(|db| db.submit(inner, request));
            return self.finish_request(session, progress);
        }
        if self.is_terminated(session) {
            return reject(server_lost());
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
        let inner = inner.expect("the event of a session that has a backend");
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
                // What ends an idle connection of the pooler is seen by nobody.
                ServerEvent::Expire(s) => ServerEvent::Expire(self.client_session(s)?),
                ServerEvent::Route(..) => unreachable!("a server has no pooler in it"),
            })
        }));
        if let Some(first) = self.pool.queue.first() {
            let route = |index| ServerEvent::Route(SessionId(*first), index);
            out.extend(self.free_backends().into_iter().map(route));
        }
        out.sort_unstable();
    }

    fn terminate(&mut self, session: SessionId) {
        match self.client(session).clone() {
            Client::Direct(inner) => self.with_tracing(|db| db.terminate(inner)),
            Client::Pooled(client) => {
                if let Some(index) = client.backend {
                    let inner = self.pool.backends[usize::from(index)].session;
                    self.with_tracing(|db| db.terminate(inner));
                    self.replace_backend(index);
                }
                self.change(|pool| pool.queue.retain(|waiting| *waiting != session.0));
                self.change_client(session, |client| {
                    client.backend = None;
                    client.waiting = None;
                    client.terminated = true;
                });
            }
        }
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
            Client::Pooled(client) => client.terminated,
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
                    // A lock that was left on an idle backend is nobody's.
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
                before: "a server connection".to_owned(),
            }));
        }
        pauses.sort_by_key(|pause| pause.session);
        pauses
    }

    fn info(&self, _session: SessionId) -> Option<String> {
        None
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

    fn has_timeouts(&self, _session: SessionId) -> bool {
        true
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

    fn enable_system_views(&mut self) {
        self.db.enable_system_views();
    }

    fn set_granularity(&mut self, granularity: Granularity) -> Result<(), DbError> {
        self.db.set_granularity(granularity)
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

    fn tables(&self) -> Vec<String> {
        self.db.tables()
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
        // Of a hasher with 64 bits both halves are asked for.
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

    fn set_row_order(&mut self, _order: Abstraction) {}

    fn row_order(&self) -> Abstraction {
        Abstraction::Exact
    }

    fn set_clock_abstraction(&mut self, _clock: Abstraction) {}

    fn clock_abstraction(&self) -> Abstraction {
        Abstraction::Exact
    }

    fn mark_clock_observed(&mut self) {}

    fn uses_relative_time(&self) -> bool {
        false
    }

    fn fingerprint_renamed(&mut self, _renaming: &Renaming) -> Option<u128> {
        None
    }

    fn session_color(&mut self, _session: SessionId, _alone: &Renaming) -> u128 {
        0
    }

    fn exposes_session_ids(&self) -> bool {
        true
    }

    fn is_memoizable(&self) -> bool {
        false
    }

    fn set_memo_mode(&mut self, _memory: MemoMode, _sessions: u8) {}

    fn memo_stats(&self) -> (u64, u64) {
        (0, 0)
    }

    fn submit_interned(&mut self, session: SessionId, request: &Request) -> SubmitResult {
        SubmitResult::Other(self.submit(session, request))
    }

    fn interned_response(&self, number: u32) -> Response {
        unreachable!("this server numbers no answers, but {number} is asked for")
    }
}
