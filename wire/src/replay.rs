//! Sends a simulated server the messages that clients have sent to a real one.
//!
//! A client may send back a value that the real server generated. The simulator has generated another
//! one in its place, so such values are replaced in each request.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction, Protocol};
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Value};

use crate::explore::tokens::{SECOND, Token, Tokens};
use crate::{ClientConnection, Demand, Greeting};

/// The units in microseconds to which drivers truncate the timestamps that they read.
const PRECISIONS: [i64; 3] = [1, 1_000, SECOND];

/// Maps the UUIDs and timestamps that a real server has generated to those of a simulator.
#[derive(Clone, Debug, Default)]
pub struct Substitution(HashMap<Token, Token>);

impl Substitution {
    /// Records that the simulator has `simulated` where the server has `real`. The first pair for a
    /// value is kept. Returns false if they differ in more than UUIDs and timestamps.
    pub fn learn(&mut self, real: &Value, simulated: &Value) -> bool {
        if real.masked() != simulated.masked() {
            return false;
        }
        for pair in real.tokens().into_iter().zip(simulated.tokens()) {
            let (Token::Timestamp(real), Token::Timestamp(simulated)) = pair else {
                self.0.entry(pair.0).or_insert(pair.1);
                continue;
            };
            for unit in PRECISIONS {
                let truncate = |at: i64| Token::Timestamp(at.saturating_sub(at.rem_euclid(unit)));
                self.0.entry(truncate(real)).or_insert(truncate(simulated));
            }
        }
        true
    }

    fn apply(&self, request: &ClientRequest) -> ClientRequest {
        request.map_tokens(&mut |token| *self.0.get(&token).unwrap_or(&token))
    }
}

/// The result of sending some of a client's recorded messages to a simulated server.
#[derive(Clone, Debug, Default)]
pub struct Replayed {
    /// The SQL text of each request, with the simulator's UUIDs and timestamps in place of the real
    /// server's.
    pub requests: Vec<Arc<str>>,
    /// The results of the statements that the simulated server has executed.
    pub results: Vec<QueryResult>,
    /// The first error. A statement that blocks, or that closes the connection, gives an
    /// `unsupported` error.
    pub error: Option<DbError>,
    /// Whether a statement used a table, a sequence or a lock.
    pub has_shared_access: bool,
    /// The scans, reads and writes of the statements.
    pub trace: Vec<TraceEvent>,
}

impl Replayed {
    /// Executes a request with the text `sql`, and records its text, trace and error in `self`. The
    /// caller records the results from the returned response.
    fn submit(
        &mut self,
        engine: &mut BoxedEngine,
        session: SessionId,
        (request, sql): (&Request, &Arc<str>),
    ) -> Result<Response, DbError> {
        self.requests.push(Arc::clone(sql));
        if let Some(tracer) = engine.tracer() {
            tracer.begin(TraceLevel::Rows);
        }
        let mut progress = engine.submit(session, request);
        if progress == Progress::Blocked {
            progress = finish_sleep(engine);
        }
        if let Some(tracer) = engine.tracer() {
            self.has_shared_access |= tracer.has_shared_access();
            self.trace
                .extend(tracer.end().into_iter().map(|(_, event)| event));
        }
        let Progress::Done(response) = progress else {
            return Err(DbError::unsupported("a statement that waits", None));
        };
        self.error = self.error.take().or_else(|| response.error().cloned());
        Ok(response)
    }
}

struct Client {
    session: SessionId,
    connection: Box<dyn ClientConnection>,
    /// Whether this client has made a request.
    has_started: bool,
}

/// A simulated server and its connections.
pub struct Replayer {
    /// The server, which must implement the protocol.
    pub engine: BoxedEngine,
    /// The UUIDs and timestamps of the real server that are replaced by the simulator's in
    /// requests.
    pub substitution: Substitution,
    connections: BTreeMap<usize, Client>,
    closed: VecDeque<SessionId>,
}

impl fmt::Debug for Replayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replayer").finish_non_exhaustive()
    }
}

fn protocol(engine: &mut BoxedEngine) -> Result<&mut dyn Protocol, DbError> {
    engine
        .protocol()
        .ok_or_else(|| DbError::unsupported("a wire protocol", None))
}

impl Replayer {
    /// Creates a replayer for an empty server, and starts its clock at `now_micros`. First opens
    /// and closes `skipped_sessions` sessions, so that servers with different values of it generate
    /// different random values and session IDs.
    ///
    /// # Errors
    /// Fails if the server does not implement the protocol.
    pub fn new(
        mut engine: BoxedEngine,
        now_micros: i64,
        skipped_sessions: usize,
    ) -> Result<Replayer, DbError> {
        protocol(&mut engine)?.start_clock(now_micros);
        for _ in 0..skipped_sessions {
            let session = protocol(&mut engine)?.accept(None)?;
            engine.terminate(session);
        }
        Ok(Replayer {
            engine,
            substitution: Substitution::default(),
            connections: BTreeMap::new(),
            closed: VecDeque::new(),
        })
    }

    /// Returns a copy of a replayer that has no open connection.
    #[must_use]
    pub fn copy(&self) -> Replayer {
        Replayer {
            engine: self.engine.clone(),
            substitution: self.substitution.clone(),
            connections: BTreeMap::new(),
            closed: self.closed.clone(),
        }
    }

    /// Opens the connection with this number.
    ///
    /// # Errors
    /// Fails if too many sessions are open.
    pub fn open(&mut self, number: usize) -> Result<(), DbError> {
        let server = protocol(&mut self.engine)?;
        let session = server.accept(self.closed.pop_front())?;
        server.attach(session);
        let connection = Greeting::anonymous(server).accept();
        self.connections.insert(
            number,
            Client {
                session,
                connection,
                has_started: false,
            },
        );
        Ok(())
    }

    /// Ends the session of a connection.
    pub fn close(&mut self, number: usize) {
        if let Some(Client { session, .. }) = self.connections.remove(&number) {
            self.engine.terminate(session);
            self.closed.push_back(session);
        }
    }

    /// Passes a client's messages to a connection, and executes their requests.
    pub fn send(&mut self, number: usize, bytes: &[u8]) -> Replayed {
        let mut replayed = Replayed::default();
        if let Err(error) = self.try_send(number, bytes, &mut replayed) {
            replayed.error = Some(error);
        }
        replayed
    }

    /// Runs a query in a session of its own, and undoes its effects.
    pub fn query(&mut self, sql: &Arc<str>) -> Replayed {
        let engine = &mut self.engine;
        let mut replayed = Replayed::default();
        let mark = engine.mark();
        let session = engine.connect(None);
        let request = Request::Exec(engine.prepare(sql), [].into());
        match replayed.submit(engine, session, (&request, sql)) {
            Ok(Response::Exec(Ok(result))) => replayed.results.push(result),
            Ok(_) => {}
            Err(error) => replayed.error = Some(error),
        }
        engine.undo_to(mark);
        replayed
    }

    fn try_send(
        &mut self,
        number: usize,
        bytes: &[u8],
        replayed: &mut Replayed,
    ) -> Result<(), DbError> {
        let closed = || DbError::unsupported("a request that ends its connection", None);
        let Client {
            session,
            connection,
            has_started,
        } = self.connections.get_mut(&number).ok_or_else(closed)?;
        let engine = &mut self.engine;
        connection.receive(bytes);
        while let Some(demand) = connection.poll() {
            let request = match demand {
                Demand::Request(request) => self.substitution.apply(&request),
                Demand::Unsupported(_, error) => return Err(error),
                Demand::Cancel { .. } | Demand::Close => return Err(closed()),
            };
            if let Some(name) = connection.application_name().filter(|_| !*has_started) {
                engine.set_client_name(*session, name);
            }
            *has_started = true;
            let sql = match &request {
                ClientRequest::Query(sql) => sql,
                ClientRequest::Extended(step, _) => &step.sql,
            };
            let prepared = request.prepare(protocol(engine)?);
            let response = replayed.submit(engine, *session, (&prepared, sql))?;
            match (&response, &request) {
                (Response::Batch(Ok(batch)), _) => replayed.results.extend(batch.replies.clone()),
                (Response::Exec(Ok(result)), ClientRequest::Extended(step, _))
                    if step.action == ExtendedAction::Execute =>
                {
                    replayed.results.push(result.clone());
                }
                _ => {}
            }
            let report = protocol(engine)?.take_report(*session);
            connection.complete(&ClientReply { response, report });
        }
        connection.take_output();
        protocol(engine)?.discard_history();
        Ok(())
    }
}

/// Advances the clock until a statement that is blocked without waiting for another session, as in
/// `pg_sleep`, can continue. Returns `Blocked` if that does not help.
fn finish_sleep(engine: &mut BoxedEngine) -> Progress {
    let mut deadlines = Vec::new();
    let mut events = Vec::new();
    if engine.waits().iter().all(|wait| wait.blockers.is_empty()) {
        engine.deadlines(&mut deadlines);
    }
    deadlines.sort_unstable();
    for deadline in deadlines {
        engine.set_now_micros(deadline.max(engine.now_micros()));
        engine.pending(&mut events);
        if let [event] = events[..] {
            return engine.apply_event(event);
        }
        events.clear();
    }
    Progress::Blocked
}
