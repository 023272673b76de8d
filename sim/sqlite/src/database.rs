//! Implements the `Database` trait for the simulated SQLite file. Each connection is one session.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{
    Audit, Backtrack, Configure, Database, Footprint, Mark, Pause, Plans, Progress, Reduce,
    Request, Response, ServerEvent, StatementId, Wait,
};
use rowlock_engine::dataflow::{UsageOptions, UsageSummary};
use rowlock_engine::difference::AppliedDifference;
use rowlock_engine::observation::{Observation, Observed};
use rowlock_engine::protocol::Protocol;
use rowlock_engine::server_ids::RandomUsage;
use rowlock_engine::trace::{Tracer, VolatileInputs};
use rowlock_engine::{interrupt, stack};
use rowlock_model::definition::Definition;
use rowlock_model::inspection::ServerState;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PauseAt, PausePoint, PointKind, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{
    BatchResult, DbError, Dialect, Isolation, QueryResult, Row, ServerVersion, Value,
};
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::parse::Parsed;
use rowlock_sql_mysql_sqlite::parse::ast::{Control, Statement};
use rowlock_sql_mysql_sqlite::plan::PlanKind;

use crate::Sqlite;
use crate::exec::Exec;
use crate::lock::busy;
use crate::object::{Inner, Key, Object};
use crate::session::{
    Counts, Lock, LockRequest, PendingRequest, SessionState, Settings, Suspension,
};
use crate::statement::Interrupt;
use crate::transaction::closed_error;

/// The progress of a request that is being executed.
struct RequestState {
    request: Request,
    results: Vec<QueryResult>,
    finished: Option<QueryResult>,
    since_micros: Option<i64>,
}

/// The parsed statements of a text, up to the first syntax error.
pub(super) type Script = Rc<[Result<Rc<Parsed>, DbError>]>;

impl Sqlite {
    pub(super) fn script(&mut self, text: &str) -> Script {
        if let Some(script) = self.scripts.get(text) {
            return Rc::clone(script);
        }
        let parsed = rowlock_sql_mysql_sqlite::parse(text, Dialect::Sqlite);
        let script: Script = parsed.into_iter().map(|p| p.map(Rc::new)).collect();
        if interrupt::reason().is_none() {
            self.scripts.insert(text.into(), Rc::clone(&script));
        }
        script
    }

    fn drive_request(&mut self, session: SessionId, mut request_state: RequestState) -> Progress {
        let result = self.run_request(session, &mut request_state);
        self.observations.attribute(match &request_state.request {
            Request::Exec(id, _) => &self.texts[id.0 as usize],
            Request::Batch(text) => text,
        });
        match result {
            Ok(response) => Progress::Done(response),
            Err(suspension) => {
                let progress = match suspension {
                    Suspension::Polling(_) => {
                        request_state.since_micros.get_or_insert(self.now());
                        Progress::Blocked
                    }
                    Suspension::Paused(_) => Progress::Paused,
                };
                let pending = PendingRequest {
                    request: request_state.request,
                    results: request_state.results,
                    finished: request_state.finished,
                    suspension,
                    since_micros: request_state.since_micros,
                };
                self.session_mut(session).pending = Some(Rc::new(pending));
                progress
            }
        }
    }

    /// Runs a request until it ends or is suspended.
    fn run_request(
        &mut self,
        session: SessionId,
        request_state: &mut RequestState,
    ) -> Result<Response, Suspension> {
        match request_state.request.clone() {
            Request::Exec(id, args) => {
                let script = Rc::clone(&self.prepared[id.0 as usize]);
                let result = match &script[..] {
                    [] => Ok(QueryResult::tag("")),
                    [Err(error)] => Err(error.clone()),
                    [Ok(statement)] => self.run_one(session, statement, &args, request_state)?,
                    [Ok(_), ..] | [Err(_), ..] => Err(DbError::unsupported(
                        "several statements in one request with arguments",
                        None,
                    )),
                };
                Ok(Response::Exec(result))
            }
            Request::Batch(text) => {
                let script = self.script(&text);
                let mut error = None;
                while request_state.results.len() < script.len() {
                    let result = match &script[request_state.results.len()] {
                        Ok(statement) => self.run_one(session, statement, &[], request_state)?,
                        Err(error) => Err(error.clone()),
                    };
                    request_state.since_micros = None;
                    match result {
                        Ok(query_result) => request_state.results.push(query_result),
                        Err(failed) => {
                            error = Some(failed);
                            break;
                        }
                    }
                    if let Some(point) = self.pause_in_script(&script, request_state.results.len())
                    {
                        return Err(Suspension::Paused(point));
                    }
                }
                Ok(Response::Batch(Ok(BatchResult {
                    replies: std::mem::take(&mut request_state.results),
                    error,
                    status: self.session(session).status(),
                })))
            }
        }
    }

    /// Returns the point at which a script pauses after `done` of its statements, if it does. As on
    /// the other servers, there is none after a leading `BEGIN`.
    fn pause_in_script(&mut self, script: &Script, done: usize) -> Option<PreemptionPoint> {
        let has_only_begun = matches!(&script[..done],
            [Ok(only)] if matches!(only.tree, Statement::Control(Control::Begin(_))));
        if done == script.len() || has_only_begun {
            return None;
        }
        self.preemptor.record_progress();
        self.preemptor.reach(PointKind::Statement, "")
    }

    /// Runs one statement, or its remainder after a wait or a pause.
    fn run_one(
        &mut self,
        session: SessionId,
        statement: &Rc<Parsed>,
        args: &[Value],
        request_state: &mut RequestState,
    ) -> Result<Result<QueryResult, DbError>, Suspension> {
        let result = match request_state.finished.take() {
            Some(query_result) => self
                .autocommit(session, query_result.clone())
                .map(|()| query_result),
            None => stack::grow(|| self.run_statement(session, statement, args)),
        };
        match result {
            Ok(query_result) => Ok(Ok(query_result)),
            Err(Interrupt::Error(error)) => Ok(Err(*error)),
            Err(Interrupt::Wait(need)) => Err(Suspension::Polling(need)),
            Err(Interrupt::Pause(point)) => Err(Suspension::Paused(point)),
            Err(Interrupt::WaitCommit(query_result)) => {
                request_state.finished = Some(*query_result);
                Err(Suspension::Polling(LockRequest::Exclusive))
            }
        }
    }

    fn resume(&mut self, session: SessionId) -> Progress {
        let Some(pending) = self.session_mut(session).pending.take() else {
            panic!("session {} has nothing to resume", session.0)
        };
        let pending = Rc::unwrap_or_clone(pending);
        let request_state = RequestState {
            request: pending.request,
            results: pending.results,
            finished: pending.finished,
            since_micros: pending.since_micros,
        };
        self.drive_request(session, request_state)
    }

    /// Handles the expiry of a waiting connection's busy timeout.
    fn expire(&mut self, session: SessionId) -> Progress {
        let Some(pending) = self.session_mut(session).pending.take() else {
            panic!("session {} is not waiting", session.0)
        };
        // A timeout expires only while the lock is unavailable, so it conflicts with every release.
        self.record_writer();
        self.record_exclusive(session);
        // An autocommit statement is rolled back, as is BEGIN EXCLUSIVE, which already holds a
        // lock. An explicit transaction stays open, even after a busy COMMIT.
        if !self.session(session).in_transaction {
            self.rollback(session);
        }
        let pending = Rc::unwrap_or_clone(pending);
        if let Suspension::Polling(LockRequest::Checkpoint(_)) = pending.suspension {
            // A checkpoint stops where it is and reports that it was blocked.
            self.session_mut(session).checkpoint_timed_out = true;
            self.session_mut(session).pending = Some(Rc::new(pending));
            return self.resume(session);
        }
        Progress::Done(match pending.request {
            Request::Exec(..) => Response::Exec(Err(busy())),
            Request::Batch(_) => Response::Batch(Ok(BatchResult {
                replies: pending.results,
                error: Some(busy()),
                status: self.session(session).status(),
            })),
        })
    }

    /// Returns the time at which a waiting connection's busy timeout expires.
    fn deadline(&self, session: SessionId) -> Option<i64> {
        let state = self.session(session);
        let since_micros = state
            .lock_request()
            .and(state.pending.as_ref())?
            .since_micros?;
        Some(since_micros + state.settings.busy_timeout_ms * 1_000)
    }

    /// Returns whether a waiting connection would now get the lock that it polls for.
    fn is_ready(&self, session: SessionId) -> bool {
        let Some(lock_request) = self.session(session).lock_request() else {
            return false;
        };
        let free = |need| self.blockers(session, need).is_empty();
        match lock_request {
            // A writer acquires a read lock first.
            LockRequest::Write => free(LockRequest::Read) && free(LockRequest::Write),
            need => free(need),
        }
    }
}

impl Database for Sqlite {
    fn dialect(&self) -> Dialect {
        Dialect::Sqlite
    }

    fn server_version(&self) -> ServerVersion {
        ServerVersion::Sqlite
    }

    fn connect(&mut self, _isolation: Option<Isolation>) -> SessionId {
        let counters = self.world.counters_mut();
        let session = SessionId(counters.sessions);
        counters.sessions += 1;
        let state = SessionState {
            settings: Settings {
                synchronous: crate::session::Synchronous(2),
                ..Settings::default()
            },
            ..SessionState::default()
        };
        self.world.create(
            Some(Key::Session(session)),
            Object(Inner::Session(session, Box::new(state))),
        );
        // The connection caches the schema.
        self.record_schema_read(session);
        session
    }

    fn set_client_name(&mut self, _session: SessionId, _name: &str) {
        self.draws.record_client();
    }

    fn prepare(&mut self, sql: &str) -> StatementId {
        if let Some(id) = self.ids.get(sql) {
            return *id;
        }
        let script = self.script(sql);
        let id = StatementId::new(self.prepared.len(), sql);
        self.prepared.push(script);
        let text: Arc<str> = sql.into();
        self.texts.push(Arc::clone(&text));
        self.ids.insert(text, id);
        id
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.statement_text(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        assert!(
            !self.is_busy(session),
            "session {} received a request while another is in flight",
            session.0
        );
        if let Some(error) = &self.session(session).gone {
            let error = DbError::clone(error);
            return Progress::Done(match request {
                Request::Exec(..) => Response::Exec(Err(error)),
                Request::Batch(_) => Response::Batch(Err(error)),
            });
        }
        self.drive_request(
            session,
            RequestState {
                request: request.clone(),
                results: Vec::new(),
                finished: None,
                since_micros: None,
            },
        )
    }

    fn apply_event(&mut self, event: ServerEvent) -> Progress {
        match event {
            ServerEvent::Resume(session) | ServerEvent::Continue(session) => self.resume(session),
            ServerEvent::Expire(session) => self.expire(session),
            ServerEvent::Route(session, _) => {
                panic!("session {} is not behind a pooler", session.0)
            }
            ServerEvent::Deadlock(session) => {
                panic!("SQLite has no deadlock detection (session {})", session.0)
            }
        }
    }

    fn pending(&self, out: &mut Vec<ServerEvent>) {
        let now = self.now();
        let mut expired = Vec::new();
        for session in self.sessions() {
            if self.session(session).paused_at().is_some() {
                out.push(ServerEvent::Continue(session));
            } else if self.is_ready(session) {
                out.push(ServerEvent::Resume(session));
            } else if self.deadline(session).is_some_and(|at| at <= now) {
                expired.push(ServerEvent::Expire(session));
            }
        }
        out.append(&mut expired);
    }

    fn terminate(&mut self, session: SessionId) {
        self.rollback(session);
        self.record_close(session);
        let state = self.session_mut(session);
        state.pending = None;
        state.retained_lock = Lock::None;
        state.gone = Some(Rc::new(closed_error()));
        self.close_wal_if_unused();
    }

    fn is_busy(&self, session: SessionId) -> bool {
        self.session(session).pending.is_some()
    }

    fn is_terminated(&self, session: SessionId) -> bool {
        self.session(session).gone.is_some()
    }

    fn waits(&self) -> Vec<Wait> {
        let wait = |session: SessionId| {
            let lock_request = self.session(session).lock_request()?;
            let mut blockers = self.blockers(session, lock_request);
            if lock_request == LockRequest::Write {
                blockers.extend(self.blockers(session, LockRequest::Read));
                blockers.sort_unstable();
                blockers.dedup();
            }
            let object = match lock_request {
                LockRequest::Read => "the file, to read it",
                LockRequest::Write => "the file, to write it",
                LockRequest::Exclusive => "the file's readers",
                LockRequest::Checkpoint(_) => "the readers and the writer of the WAL",
            };
            Some(Wait {
                session,
                blockers,
                object: object.to_owned(),
                granted: self.is_ready(session),
            })
        };
        self.sessions().filter_map(wait).collect()
    }

    fn waiter_without_blocker(&self) -> Option<SessionId> {
        // There is no wait queue: by definition, a connection without blockers is ready.
        None
    }

    fn pauses(&self) -> Vec<Pause> {
        let pause = |session| {
            let before = PausePoint::Preemption(self.session(session).paused_at()?.clone());
            Some(Pause { session, before })
        };
        self.sessions().filter_map(pause).collect()
    }

    fn info(&self, _session: SessionId) -> Option<String> {
        None
    }

    fn now_micros(&self) -> i64 {
        self.now()
    }

    fn set_now_micros(&mut self, now_micros: i64) {
        self.record_clock(true);
        self.world.counters_mut().committed += 1;
        let slot = self.clock;
        self.world.write(slot).0 = Inner::Clock(now_micros);
    }

    fn deadlines(&self, out: &mut Vec<i64>) {
        let now = self.now();
        let ahead = self.sessions().filter_map(|session| self.deadline(session));
        out.extend(ahead.filter(|at| *at > now));
        self.collect_row_timestamps(now, out);
    }

    fn next_timeout(&self) -> Option<i64> {
        // The default is not to wait at all.
        let deadlines = self.sessions().filter_map(|session| self.deadline(session));
        deadlines.filter(|at| *at > self.now()).min()
    }

    fn has_timeouts(&self, _session: SessionId) -> bool {
        true
    }

    fn protocol(&mut self) -> Option<&mut dyn Protocol> {
        None
    }
}

impl Configure for Sqlite {
    fn enable_system_views(&mut self) {}

    fn track_only_observed(&mut self) {}

    fn set_key_gaps(&mut self, has_gaps: bool) {
        self.has_key_gaps = has_gaps;
    }

    fn skip_draws(&mut self, count: u64) {
        self.draws.skipped = count;
    }

    fn random_usage(&self) -> RandomUsage {
        self.draws
    }

    fn set_loading(&mut self, is_loading: bool) {
        self.observations.set_loading(is_loading);
    }

    fn is_preemptible(&self) -> bool {
        false
    }

    fn set_pause(&mut self, at: Option<PauseAt>) {
        self.preemptor.set(at);
    }
}

/// SQLite has no alternative plans. Its planner ignores the size of a table until `ANALYZE` has run
/// ("The SQLite Query Optimizer Overview", "Choosing Between Multiple Indexes"), and the simulator
/// reports `ANALYZE` as unsupported.
impl Plans for Sqlite {
    fn alternative_plans(&self) -> Vec<PlanChoice> {
        Vec::new()
    }

    fn use_plans(&mut self, _: &[PlanChoice]) {}
}

impl Audit for Sqlite {
    fn has_transaction(&self, session: SessionId) -> bool {
        self.is_in_transaction(session)
    }

    fn held_resources(&self, session: SessionId) -> Vec<String> {
        self.resources_held_by(session)
    }

    fn definitions(&self) -> Vec<Definition> {
        self.list_definitions()
    }

    fn tables(&self) -> Vec<String> {
        self.user_tables()
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        Some(&mut self.world.trace)
    }

    fn replay_inputs(&mut self, session: SessionId, volatile_inputs: VolatileInputs) {
        if let Some(drawn) = volatile_inputs.drawn {
            self.session_mut(session).drawn = drawn;
        }
    }

    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.record_query();
        let script = Rc::clone(&self.prepared[query.0 as usize]);
        let parsed = match &script[..] {
            [Ok(parsed)] => parsed,
            [Err(error), ..] => return Err(error.clone()),
            _ => {
                return Err(DbError::unsupported(
                    "a property with several statements",
                    None,
                ));
            }
        };
        let image = Rc::clone(&self.file().image);
        let plan = rowlock_sql_mysql_sqlite::bind(parsed, &*image, args)?;
        if !matches!(plan.kind, PlanKind::Query(_)) {
            return Err(DbError::unsupported("a property that changes data", None));
        }
        let now = self.now();
        let settings = Settings::default();
        // The query belongs to no session, so it uses a random stream of its own.
        let drawn = (SessionId(u8::MAX), 0);
        let counts = Counts::default();
        let mut exec = Exec::new((*image).clone(), args, now, settings, counts, drawn);
        match Executor::new(&mut exec, Dialect::Sqlite).run(&plan) {
            Ok(outcome) => Ok(outcome.rows),
            Err(Stop::Error(error)) => Err(*error),
            Err(Stop::Wait) => panic!("a read-only SQLite query never waits"),
        }
    }

    fn query_unordered(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.query(query, args)
    }

    fn committed_version(&self) -> u64 {
        self.world.counters().committed
    }

    fn applied_differences(&self) -> Vec<AppliedDifference> {
        Vec::new()
    }

    fn observations(&self) -> Arc<[Observation]> {
        self.observations.list()
    }

    fn inspect(&mut self) -> ServerState {
        self.server_state()
    }
}

impl Backtrack for Sqlite {
    fn mark(&self) -> Mark {
        self.world.mark()
    }

    fn undo_to(&mut self, mark: Mark) {
        self.world.undo_to(mark);
    }

    fn fingerprint(&mut self) -> u128 {
        self.world.fingerprint()
    }

    fn fingerprint_parts(&self) -> Vec<(u128, String)> {
        self.world.fingerprint_parts()
    }

    fn object_kind(&self, name: u64) -> String {
        format!("the object {name:#x}")
    }

    fn next_object_ids(&self) -> u64 {
        0
    }

    fn rules_version(&self) -> u64 {
        u64::from(self.world.is_exact()) + 2 * u64::from(self.has_read_clock)
    }

    fn fingerprint_rules(&self) -> u64 {
        self.rules_version() << 32 | u64::from(self.world.rules_version())
    }

    fn begin_footprint(&mut self) {
        self.world.footprint.begin();
    }

    fn end_footprint(&mut self) {
        self.world.footprint.stop();
    }

    fn footprint(&self) -> Footprint {
        self.world.footprint.footprint()
    }

    fn footprint_into(&self, footprint: &mut Footprint) {
        *footprint = self.footprint();
    }
}

impl Reduce for Sqlite {
    fn has_verified_footprints(&self) -> bool {
        // Verified by the random programs in `tests/reductions`.
        true
    }

    fn exposes_session_ids(&self) -> bool {
        true
    }

    fn track_usage(&mut self, _options: UsageOptions) {
        self.has_read_clock = false;
    }

    fn usage_summary(&self) -> UsageSummary {
        // Times are strings or numbers, so comparisons with the clock are not recognized.
        UsageSummary {
            has_unknown_deadlines: self.has_read_clock,
            compares_clock: self.has_read_clock,
            ..UsageSummary::default()
        }
    }

    fn is_memoizable(&self) -> bool {
        true
    }
}

impl Sqlite {
    /// Records that the running statement reads the counters of a connection or of the WAL, which
    /// makes them part of the fingerprint.
    pub(super) fn observe_counters(&mut self) {
        if self.observations.record(Observed::Diagnostics) {
            self.world.set_exact(self.clock);
        }
    }

    /// Collects future timestamps stored in rows, such as lease expiries. They may be integers or
    /// text in the format of `datetime()`.
    fn collect_row_timestamps(&self, now: i64, out: &mut Vec<i64>) {
        let image = &self.file().image;
        for table in image.schema.tables.values() {
            for row in image.data(table.id).rows().values() {
                let times = row.iter().filter_map(|value| match value {
                    Value::Text(text) if text.len() >= 19 => {
                        rowlock_sql_mysql_sqlite::functions::temporal::parse_datetime(text)
                    }
                    Value::Int(number) => as_timestamp(*number, now),
                    _ => None,
                });
                out.extend(times.filter(|at| *at > now));
            }
        }
    }
}

/// Interprets an integer as a timestamp within the next day, if possible. SQLite has no timestamp
/// type, so programs store seconds, milliseconds or microseconds since 1970. A false match only
/// causes an unnecessary clock advance.
fn as_timestamp(number: i64, now: i64) -> Option<i64> {
    const DAY_MICROS: i64 = 24 * 3_600 * 1_000_000;
    let units = [1_000_000, 1_000, 1];
    let mut timestamps = units.iter().filter_map(|unit| number.checked_mul(*unit));
    timestamps.find(|at| *at > now && *at <= now + DAY_MICROS)
}

/// Maps SQL text to its prepared statement id.
pub(super) type StatementIds = rustc_hash::FxHashMap<Arc<str>, StatementId>;
