//! The simulated server and its implementation of the `Database` trait, through which the explorer
//! drives it.

use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{
    Audit, Backtrack, Configure, Database, Footprint, Mark, Pause, Plans, Progress, Request,
    Response, START_MICROS, ServerEvent, StatementId, Wait,
};
use rowlock_engine::dataflow::{ColumnId, ResultUse};
use rowlock_engine::deadlock::Deadlocks;
use rowlock_engine::difference::AppliedDifference;
use rowlock_engine::interrupt;
use rowlock_engine::observation::Observation;
use rowlock_engine::protocol::{ExtendedAction, ExtendedStatement, Protocol};
use rowlock_engine::server_ids::RandomUsage;
use rowlock_engine::trace::{Tracer, VolatileInputs};
use rowlock_model::definition::Definition;
use rowlock_model::inspection::ServerState;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PauseAt, PausePoint, PointKind, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{
    BatchResult, DbError, Dialect, Isolation, QueryResult, Row, ServerVersion, Value,
};
use rowlock_sql_mysql_sqlite::errors::syntax;
use rowlock_sql_mysql_sqlite::parse;
use rowlock_sql_mysql_sqlite::types::DeclaredType;
use rustc_hash::FxHashMap;

use crate::flavor::Flavor;
use crate::lock::ListedLock;
use crate::lock::victims::{Candidacy, VictimPolicy};
use crate::session::state::{Diagnostic, InfoMessage, PendingRequest, WaitReason};
use crate::session::statement::{Interrupt, ParsedStatement};
use crate::session::timeouts::TimeLimit;
use crate::storage::journal::StatementJournal;
use crate::storage::object::name;
use crate::txn::purge_timing::PurgeTiming;
use crate::{Store, errors};

/// A parsed SQL string: its statements up to the first syntax error, followed by that error.
pub(crate) type Script = Rc<[Result<Rc<ParsedStatement>, DbError>]>;

/// A simulated MySQL or MariaDB server.
#[derive(Clone, Debug)]
pub struct MySql {
    pub(super) store: Store,
    /// Prepared statements. They are not part of the server state.
    prepared: Vec<Script>,
    /// The SQL text of each prepared statement.
    pub(super) texts: Vec<Arc<str>>,
    ids: FxHashMap<Arc<str>, StatementId>,
    pub(super) scripts: FxHashMap<Arc<str>, Script>,
    /// The same for the SQL mode `ANSI_QUOTES`.
    pub(super) ansi_scripts: FxHashMap<Arc<str>, Script>,
    /// The prepared statements that stand for other steps of the wire protocol than an execution.
    pub(super) steps: FxHashMap<StatementId, ExtendedStatement>,
    pub(super) step_ids: FxHashMap<ExtendedStatement, StatementId>,
    /// Whether clients of the wire protocol may connect.
    pub(super) serves_clients: bool,
    /// Whether new sessions report matched rows instead of changed rows. Constant during an
    /// exploration.
    reports_found_rows: bool,
    /// Whether a batch is a setup script.
    pub(super) is_loading: bool,
}

/// A request that is being executed.
struct ActiveRequest {
    request: Request,
    /// The number of completed statements of a multi-statement request.
    statement: usize,
    results: Vec<QueryResult>,
    journal: StatementJournal,
}

impl MySql {
    /// Creates a server of the given flavor with an empty database called `test`.
    pub fn new(flavor: Flavor) -> MySql {
        MySql::with_database(flavor, "test")
    }

    /// Creates a server with an empty database of the given name.
    pub fn with_database(flavor: Flavor, database: &str) -> MySql {
        MySql {
            store: Store::new(flavor, database, START_MICROS),
            prepared: Vec::new(),
            texts: Vec::new(),
            ids: FxHashMap::default(),
            scripts: FxHashMap::default(),
            ansi_scripts: FxHashMap::default(),
            steps: FxHashMap::default(),
            step_ids: FxHashMap::default(),
            serves_clients: false,
            reports_found_rows: false,
            is_loading: false,
        }
    }

    /// Makes the server report matched rows instead of changed rows, as for clients that set
    /// `CLIENT_FOUND_ROWS`. Many drivers do.
    #[must_use]
    pub fn with_found_rows(mut self) -> MySql {
        self.reports_found_rows = true;
        self
    }

    /// Applies server startup options such as `--innodb_lock_wait_timeout=2`.
    ///
    /// # Errors
    /// Returns an `unsupported` error for an option that affects behavior but is not modeled.
    pub fn started_with(mut self, options: &[String]) -> Result<MySql, DbError> {
        for option in options {
            crate::session::variables::apply_startup_option(&mut self.store, option)?;
        }
        Ok(self)
    }

    /// Seeds `RAND()`. Without a seed the function is rejected, because a result for one random
    /// sequence says nothing about others.
    #[must_use]
    pub fn with_random_numbers(mut self, seed: u32) -> MySql {
        let seed = u64::from(seed);
        self.store.server_mut().random = Some((seed * 0x10001 + 55_555_555, seed * 0x1000_0001));
        self
    }

    /// Returns the server flavor that is simulated.
    pub fn flavor(&self) -> Flavor {
        self.store.flavor
    }

    /// Returns the explicit locks of a session, as listed in `performance_schema.data_locks`.
    pub fn locks(&self, session: SessionId) -> Vec<ListedLock> {
        self.store.listed_locks(session)
    }

    /// Returns the sessions that block `session` according to the server's own lock wait view.
    /// MariaDB's view also includes later requests in the same queue.
    pub fn reported_blockers(&self, session: SessionId) -> Vec<SessionId> {
        let rows = self.store.reported_blockers(session, false);
        if rows.is_empty() {
            self.store.mdl_blockers(session)
        } else {
            rows
        }
    }

    /// Returns the reason why a session is waiting, if it is.
    pub fn wait_reason(&self, session: SessionId) -> Option<WaitReason> {
        let pending = self.store.session(session).pending.as_ref()?;
        Some(pending.waiting.clone())
    }

    /// Returns the insert ID that the server sent with the session's last result, or 0 if there was
    /// none.
    pub fn reported_id(&self, session: SessionId) -> i64 {
        self.store.session(session).reported_id
    }

    /// Returns the info message of the session's last result: empty if there was none, `None` if it
    /// is not modeled.
    fn info_message(&self, session: SessionId) -> Option<String> {
        Some(match self.store.session(session).info_message {
            InfoMessage::Empty => String::new(),
            InfoMessage::Records { records, warnings } => {
                format!("Records: {records}  Duplicates: 0  Warnings: {warnings}")
            }
            InfoMessage::Rows {
                matched,
                changed,
                warnings,
            } => format!("Rows matched: {matched}  Changed: {changed}  Warnings: {warnings}"),
            InfoMessage::NotModeled => return None,
        })
    }

    /// Adds a prepared statement, even if another has the same text. `key` tells them apart.
    pub(super) fn add_statement(&mut self, sql: &Arc<str>, key: &impl Hash) -> StatementId {
        let id = StatementId::new(self.prepared.len(), key);
        let script = self.parse_script(sql);
        self.prepared.push(script);
        self.texts.push(Arc::clone(sql));
        id
    }

    pub(super) fn parse_script(&mut self, text: &str) -> Script {
        if let Some(script) = self.scripts.get(text) {
            return Rc::clone(script);
        }
        let parsed = parse::parse_on(text, self.store.flavor.server_version());
        let script: Script = parsed
            .into_iter()
            .map(|parsed| parsed.map(|tree| Rc::new(ParsedStatement::new(tree))))
            .collect();
        cache_script(&mut self.scripts, text, &script);
        script
    }

    fn run_request(&mut self, session: SessionId, mut active: ActiveRequest) -> Progress {
        let sql = match &active.request {
            Request::Exec(id, _) => &self.texts[id.0 as usize],
            Request::Batch(text) => text,
        };
        self.store.plans.begin_request(sql);
        self.store.differences.begin_request(sql);
        let result = loop {
            let result = match active.request.clone() {
                Request::Exec(id, args) => self.run_exec(session, id, &args, &mut active),
                Request::Batch(text) => self.run_batch(session, &text, &mut active),
            };
            let wait = self.store.trx(session).wait.as_ref();
            if result != Err(WaitReason::Row) || !wait.is_some_and(|wait| wait.granted) {
                break result;
            }
            // A deadlock victim released the lock. Its rollback changed records that this statement
            // had read, so resume as after any other wait.
            self.store.trx_mut(session).wait = None;
            active.journal.rewind();
        };
        self.store.observations.attribute(match &active.request {
            Request::Exec(id, _) => &self.texts[id.0 as usize],
            Request::Batch(text) => text,
        });
        let progress = match result {
            Ok(response) => Progress::Done(response),
            Err(waiting) => {
                let pauses = matches!(waiting, WaitReason::Pause(_));
                self.suspend(session, active, waiting);
                if pauses {
                    Progress::Paused
                } else {
                    Progress::Blocked
                }
            }
        };
        self.after_step(session);
        progress
    }

    fn suspend(&mut self, session: SessionId, mut active: ActiveRequest, waiting: WaitReason) {
        let default_deadline = self.lock_wait_deadline(session, &waiting);
        let time_limit = active.journal.time_limit;
        let journal = active.journal.innermost();
        let previous_deadline = journal.deadline_micros.take();
        journal.waits_for_lock = matches!(
            waiting,
            WaitReason::Row | WaitReason::Metadata | WaitReason::Flush
        );
        journal.waits_for_row = waiting == WaitReason::Row;
        let text = Arc::clone(&journal.text);
        self.store.session_mut(session).pending = Some(Rc::new(PendingRequest {
            request: active.request,
            statement: active.statement,
            results: active.results,
            journal: active.journal,
            text,
            waiting,
            deadline_micros: TimeLimit::cap(time_limit, previous_deadline.or(default_deadline)),
        }));
    }

    /// Runs the work between steps: the server purges once no session is ready to resume.
    fn after_step(&mut self, session: SessionId) {
        self.store.resolve_late_deadlocks();
        self.restart_idle_timer(session);
        self.store.keep_view(session);
        self.store
            .purge(|store| store.sessions().any(|session| store.is_ready(session)));
    }

    fn run_exec(
        &mut self,
        session: SessionId,
        id: StatementId,
        args: &[Value],
        active: &mut ActiveRequest,
    ) -> Result<Response, WaitReason> {
        match self
            .steps
            .get(&id)
            .map(|step| (step.action, step.sql.clone()))
        {
            Some((
                ExtendedAction::Initialize {
                    counts_found_rows,
                    resets,
                },
                _,
            )) => {
                self.initialize(session, counts_found_rows, resets);
            }
            Some((_, sql)) => {
                let described = self.describe(session, &sql);
                return Ok(Response::Exec(described.map(|()| QueryResult::tag(""))));
            }
            None => {}
        }
        let script = if self.has_ansi_quotes(session) {
            self.parse_for_session(session, &Arc::clone(&self.texts[id.0 as usize]))
        } else {
            Rc::clone(&self.prepared[id.0 as usize])
        };
        let result = match &script[..] {
            [] => Err(errors::mysql(1065, "42000", "Query was empty")),
            [Err(error)] => Err(error.clone()),
            [Ok(statement)] => {
                match self.run_statement(session, statement, args, &mut active.journal) {
                    Ok(query_result) => {
                        let preceding = std::mem::take(&mut active.journal.results);
                        self.report_results(session, &preceding, Some(&query_result));
                        Ok(query_result.merge_preceding(preceding))
                    }
                    Err(Interrupt::Wait(waiting)) => return Err(waiting),
                    Err(Interrupt::Error(error)) => Err(*error),
                }
            }
            [_, Err(error), ..] if self.is_attached(session) => Err(error.clone()),
            [_, Ok(second), ..] if self.is_attached(session) => {
                let text = &self.texts[id.0 as usize];
                let tree = &second.tree;
                Err(syntax(self.dialect(), text, tree.offset, tree.end))
            }
            [_, second, ..] => {
                // Only one statement is allowed, as on a connection without multi-statement
                // support.
                let at = second.as_ref().map_or(0, |s| s.tree.offset);
                Err(DbError::unsupported(
                    "multiple statements in one request",
                    Some(at),
                ))
            }
        };
        Ok(Response::Exec(self.record_outcome(
            session,
            &active.journal,
            result,
        )))
    }

    /// Records the outcome of a statement in the session's diagnostics and row count.
    fn record_outcome(
        &mut self,
        session: SessionId,
        journal: &StatementJournal,
        result: Result<QueryResult, DbError>,
    ) -> Result<QueryResult, DbError> {
        self.update_diagnostics(session, journal, result.as_ref().err());
        if result.is_err() {
            self.store.session_mut(session).row_count = -1;
        }
        result
    }

    /// Updates the diagnostics area that `SHOW WARNINGS` reads. A statement that uses no table and
    /// raises no condition leaves it unchanged.
    pub(super) fn update_diagnostics(
        &mut self,
        session: SessionId,
        journal: &StatementJournal,
        error: Option<&DbError>,
    ) {
        let has_conditions = error.is_some() || !journal.warnings.is_empty();
        let is_empty = self.store.session(session).diagnostics.is_empty();
        if !has_conditions && (is_empty || !journal.uses_tables) {
            return;
        }
        let warnings = journal.warnings.iter().map(|(code, message)| Diagnostic {
            level: errors::level(*code),
            code: *code,
            state: errors::warning_state(*code).into(),
            message: message.as_str().into(),
        });
        let error = error.map(|error| Diagnostic {
            level: "Error",
            code: error.code.parse().unwrap_or(0),
            state: error.sqlstate().into(),
            message: error.message.as_ref().into(),
        });
        let traces = journal.stack_trace.iter().map(|trace| Diagnostic {
            level: "Note",
            code: 4094,
            state: "HY000".into(),
            message: trace.as_str().into(),
        });
        let traces = traces.filter(|_| error.is_some());
        let all = warnings.chain(error.clone()).chain(traces);
        self.store.session_mut(session).diagnostics = all.collect();
    }

    fn run_batch(
        &mut self,
        session: SessionId,
        text: &str,
        active: &mut ActiveRequest,
    ) -> Result<Response, WaitReason> {
        let mut had_ansi_quotes = self.has_ansi_quotes(session);
        let mut script = self.parse_for_session(session, text);
        while active.statement < script.len() {
            let result = match &script[active.statement] {
                Err(error) => Err(error.clone()),
                Ok(statement) => {
                    match self.run_statement(session, statement, &[], &mut active.journal) {
                        Ok(query_result) => Ok(query_result),
                        Err(Interrupt::Wait(waiting)) => return Err(waiting),
                        Err(Interrupt::Error(error)) => Err(*error),
                    }
                }
            };
            self.report_results(session, &active.journal.results, result.as_ref().ok());
            active.results.append(&mut active.journal.results);
            self.store.preemptor.record_progress();
            match self.record_outcome(session, &active.journal, result) {
                Ok(query_result) => active.results.push(query_result),
                Err(error) => {
                    let results = std::mem::take(&mut active.results);
                    return Ok(self.batch_response(session, results, Some(error)));
                }
            }
            active.statement += 1;
            active.journal = StatementJournal::new(self.store.now_unrecorded());
            if self.has_ansi_quotes(session) != had_ansi_quotes {
                had_ansi_quotes = !had_ansi_quotes;
                script = self.parse_for_session(session, text);
            }
        }
        let results = std::mem::take(&mut active.results);
        Ok(self.batch_response(session, results, None))
    }

    pub(super) fn batch_response(
        &self,
        session: SessionId,
        results: Vec<QueryResult>,
        error: Option<DbError>,
    ) -> Response {
        Response::Batch(Ok(BatchResult {
            replies: results,
            error,
            status: self.store.session(session).status(),
        }))
    }

    fn resume(&mut self, session: SessionId, timed_out: bool) -> Progress {
        self.store.record_resume(session);
        if !timed_out && self.store.waits_for_purgeable(session) {
            self.store.run_delayed_purge();
        }
        let Some(pending) = self.store.session_mut(session).pending.take() else {
            panic!("session {} has nothing to resume", session.0)
        };
        let mut pending = Rc::unwrap_or_clone(pending);
        if timed_out || pending.waiting == WaitReason::Sleep {
            self.enforce_time_limit(session, &mut pending);
        }
        if let WaitReason::Aborted(response) = pending.waiting {
            self.after_step(session);
            return Progress::Done(*response);
        }
        if !timed_out && pending.waiting == WaitReason::Row {
            self.store.trx_mut(session).wait = None;
        }
        let mut journal = pending.journal;
        journal.rewind();
        journal.innermost().timed_out = timed_out;
        let paused = match &pending.waiting {
            WaitReason::Pause(point) => Some(point.kind),
            _ => None,
        };
        self.store.preemptor.record_resume(paused);
        if let Some(kind @ (PointKind::Call | PointKind::Statement)) = paused {
            // No lock was granted, and a statement that paused at its start has yet to begin.
            let journal = journal.innermost();
            journal.granted = false;
            journal.resumed = kind != PointKind::Statement;
        }
        let active = ActiveRequest {
            request: pending.request,
            statement: pending.statement,
            results: pending.results,
            journal,
        };
        self.run_request(session, active)
    }

    /// Returns the point at which the session was preempted.
    fn pause_point(&self, session: SessionId) -> Option<&PreemptionPoint> {
        match &self.store.session(session).pending.as_ref()?.waiting {
            WaitReason::Pause(before) => Some(before),
            _ => None,
        }
    }

    /// Implements `KILL QUERY`: aborts the session's waiting statement.
    pub(super) fn interrupt(&mut self, session: SessionId) {
        let Some(pending) = self.store.session(session).pending.clone() else {
            return;
        };
        let mut pending = Rc::unwrap_or_clone(pending);
        if pending.waiting == WaitReason::UserLock && self.store.flavor.is_mariadb() {
            self.store.cancel_user_wait(session);
            pending.journal.innermost().interrupted = true;
            self.store.session_mut(session).pending = Some(Rc::new(pending));
            return;
        }
        if matches!(pending.waiting, WaitReason::Aborted(_)) {
            return;
        }
        let error = errors::interrupted();
        self.abort_statement(session, &mut pending.journal, &error);
        let response = match &pending.request {
            Request::Exec(..) => Response::Exec(Err(error)),
            Request::Batch(_) => self.batch_response(session, pending.results.clone(), Some(error)),
        };
        pending.waiting = WaitReason::Aborted(Box::new(response));
        self.store.session_mut(session).pending = Some(Rc::new(pending));
    }

    /// Terminates a session, rolling back its transaction and releasing all its locks. A pending
    /// request fails with `error`.
    pub(super) fn end_session(&mut self, session: SessionId, error: DbError) {
        if self.store.session(session).closed_error.is_some() {
            return;
        }
        self.store.withdraw_wait(session);
        self.store.withdraw_metadata(session);
        self.store.cancel_user_wait(session);
        self.store.rollback(session);
        self.store.trx_mut(session).is_deadlock_victim = false;
        self.store.release_metadata(session, true);
        self.store.release_user_locks(session);
        self.drop_temporaries(session);
        let state = self.store.session_mut(session);
        state.in_transaction = false;
        state.savepoints.clear();
        state.locked_tables.clear();
        state.idle_deadline_micros = None;
        state.closed_error = Some(Box::new(errors::server_gone()));
        if let Some(pending) = state.pending.take() {
            let mut pending = Rc::unwrap_or_clone(pending);
            let response = match &pending.request {
                Request::Exec(..) => Response::Exec(Err(error)),
                Request::Batch(_) => Response::Batch(Err(error)),
            };
            pending.waiting = WaitReason::Aborted(Box::new(response));
            state.pending = Some(Rc::new(pending));
        }
    }

    fn wait_object(&self, session: SessionId, waiting: &WaitReason) -> String {
        match waiting {
            WaitReason::Row => {
                let Some(wait) = self.store.trx(session).wait.as_ref() else {
                    return "row".to_owned();
                };
                let listed = self.store.listed_locks(session);
                let name = listed.iter().find(|l| l.waiting).map(|l| l.notation(false));
                let layout = self.store.schema().layout(wait.table);
                let table = layout.map_or("?", |layout| &*layout.table.name);
                name.map_or_else(|| format!("row of {table}"), |name| format!("row {name}"))
            }
            WaitReason::Metadata => match self.store.metadata_wait(session) {
                Some((table, mode)) => {
                    let (_, name) = crate::lock::mdl::kind_and_name(&table);
                    format!("metadata {name} {}", mode.name())
                }
                None => "metadata".to_owned(),
            },
            WaitReason::UserLock => match self.store.user_locks().awaited_lock(session) {
                Some(name) => format!("user lock {name}"),
                None => "user lock".to_owned(),
            },
            WaitReason::Sleep => "sleep".to_owned(),
            WaitReason::Flush => "tables in use".to_owned(),
            WaitReason::Pause(point) => point.to_string(),
            WaitReason::Aborted(_) => "nothing".to_owned(),
        }
    }
}

impl Database for MySql {
    fn dialect(&self) -> Dialect {
        self.store.flavor.dialect()
    }

    fn server_version(&self) -> ServerVersion {
        self.store.flavor.server_version()
    }

    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId {
        let state = self.new_session_state(isolation);
        let session = self.store.open_session(state);
        self.restart_idle_timer(session);
        session
    }

    fn set_client_name(&mut self, _: SessionId, _: &str) {
        self.store.draws.record_client();
    }

    fn prepare(&mut self, sql: &str) -> StatementId {
        if let Some(id) = self.ids.get(sql) {
            return *id;
        }
        let text: Arc<str> = sql.into();
        let id = self.add_statement(&text, &text);
        self.ids.insert(text, id);
        id
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.statement_text(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        assert!(
            !self.is_busy(session),
            "session {} received a request while another is pending",
            session.0
        );
        if let Some(error) = &self.store.session(session).closed_error {
            let error = DbError::clone(error);
            return Progress::Done(match request {
                Request::Exec(..) => Response::Exec(Err(error)),
                Request::Batch(_) => Response::Batch(Err(error)),
            });
        }
        if let (true, Request::Batch(script)) = (self.is_loading, request)
            && !self.is_attached(session)
        {
            return self.load(session, script);
        }
        let active = ActiveRequest {
            request: request.clone(),
            statement: 0,
            results: Vec::new(),
            journal: StatementJournal::new(self.store.now_unrecorded()),
        };
        self.run_request(session, active)
    }

    fn apply_event(&mut self, event: ServerEvent) -> Progress {
        match event {
            ServerEvent::Resume(session) | ServerEvent::Continue(session) => {
                self.resume(session, false)
            }
            ServerEvent::Expire(session) if !self.is_busy(session) => {
                self.close_idle_session(session)
            }
            ServerEvent::Expire(session) => self.resume(session, true),
            ServerEvent::Route(session, _) => {
                panic!("session {} is not connected through a pooler", session.0)
            }
            ServerEvent::Deadlock(session) => {
                self.store.abort_candidate(session);
                self.resume(session, false)
            }
        }
    }

    fn pending(&self, out: &mut Vec<ServerEvent>) {
        let mut expired = Vec::new();
        let mut has_deadlock = false;
        for session in self.store.sessions() {
            if self.pause_point(session).is_some() {
                out.push(ServerEvent::Continue(session));
            } else if self.store.is_ready(session) {
                out.push(ServerEvent::Resume(session));
            } else if self.store.candidacy(session) != Candidacy::Spared {
                out.push(ServerEvent::Deadlock(session));
                has_deadlock = true;
            } else if self.store.is_deadline_passed(session) || self.is_idle_too_long(session) {
                expired.push(session);
            } else if self.store.waits_for_purgeable(session) {
                out.push(ServerEvent::Resume(session));
            }
        }
        // The server breaks a deadlock at once, so no timeout can come first.
        if !has_deadlock {
            self.first_timeouts(&expired, out);
        }
    }

    fn terminate(&mut self, session: SessionId) {
        self.store.record_resume(session);
        self.end_session(session, errors::connection_lost());
        // The caller notifies the client, so no response remains to be delivered.
        self.store.session_mut(session).pending = None;
        self.after_step(session);
    }

    fn is_busy(&self, session: SessionId) -> bool {
        self.store.session(session).pending.is_some()
    }

    fn is_terminated(&self, session: SessionId) -> bool {
        let state = self.store.session(session);
        state.closed_error.is_some() && state.pending.is_none()
    }

    fn waits(&self) -> Vec<Wait> {
        let mut waits = Vec::new();
        for session in self.store.sessions() {
            let Some(pending) = &self.store.session(session).pending else {
                continue;
            };
            let mut blockers = match &pending.waiting {
                WaitReason::Row => self.store.reported_blockers(session, true),
                WaitReason::Metadata | WaitReason::UserLock => self.store.mdl_blockers(session),
                WaitReason::Flush => self.store.global_read_lock_blockers(session),
                WaitReason::Pause(_) => continue,
                WaitReason::Sleep | WaitReason::Aborted(_) => Vec::new(),
            };
            blockers.sort();
            waits.push(Wait {
                session,
                blockers,
                object: self.wait_object(session, &pending.waiting),
                granted: self.store.is_ready(session),
            });
        }
        waits
    }

    fn waiter_without_blocker(&self) -> Option<SessionId> {
        let mut sessions = self.store.sessions();
        sessions.find(|session| self.store.waits_without_blocker(*session))
    }

    fn pauses(&self) -> Vec<Pause> {
        let pauses = self.store.sessions().filter_map(|session| {
            let before = PausePoint::Preemption(self.pause_point(session)?.clone());
            Some(Pause { session, before })
        });
        pauses.collect()
    }

    fn info(&self, session: SessionId) -> Option<String> {
        self.info_message(session)
    }

    fn now_micros(&self) -> i64 {
        self.store.now_unrecorded()
    }

    fn set_now_micros(&mut self, now_micros: i64) {
        self.store.set_now_micros(now_micros);
    }

    fn deadlines(&self, out: &mut Vec<i64>) {
        let now = self.store.now_unrecorded();
        // A `DATETIME` value is reached at a different time in each time zone that is in use.
        let mut offsets = vec![0];
        for session in self.store.sessions() {
            let state = self.store.session(session);
            let until = state
                .pending
                .as_ref()
                .and_then(|pending| pending.deadline_micros);
            let until = until.or(state.idle_deadline_micros);
            out.extend(until.filter(|at| *at > now && *at < i64::MAX));
            offsets.push(state.settings.utc_offset_micros());
        }
        offsets.sort_unstable();
        offsets.dedup();
        let mut times = Vec::new();
        for layout in self.store.schema().layouts() {
            let timed = |ty: &DeclaredType| {
                matches!(ty, DeclaredType::DateTime(_) | DeclaredType::Timestamp(_))
            };
            let columns = layout.table.columns.iter().enumerate();
            let columns: Vec<usize> = columns
                .filter(|(_, c)| timed(&c.ty))
                .map(|(i, _)| i)
                .collect();
            if columns.is_empty() {
                continue;
            }
            // Other sessions still see the old version of a row whose change is not committed.
            let records = self.store.records(layout.clustered().id).iter();
            for version in records.flat_map(|(_, record)| record.versions()) {
                for column in &columns {
                    let Some(Value::Timestamp(at)) = version.row.get(*column) else {
                        continue;
                    };
                    if let Some(usage) = &self.store.usage {
                        let table = layout.table.id.0;
                        let column = *column as u32;
                        let column = ColumnId { table, column };
                        if usage.is_dead(column, &version.row) {
                            continue;
                        }
                        usage.deadlines(column, *at, &mut times);
                    }
                    out.extend(offsets.iter().map(|by| at - by).filter(|at| *at > now));
                }
            }
        }
        for by in offsets {
            out.extend(times.iter().map(|at| at - by).filter(|at| *at >= now));
        }
    }

    fn next_timeout(&self) -> Option<i64> {
        let now = self.store.now_unrecorded();
        let timeouts = self.store.sessions().filter_map(|s| self.own_timeout(s));
        timeouts.filter(|at| (now + 1..i64::MAX).contains(at)).min()
    }

    fn has_timeouts(&self, session: SessionId) -> bool {
        // The other timeouts only end waits.
        self.store.session(session).settings.idle.may_expire()
    }

    fn protocol(&mut self) -> Option<&mut dyn Protocol> {
        Some(self)
    }
}

impl Configure for MySql {
    fn set_found_rows(&mut self, found_rows: bool) {
        self.reports_found_rows = found_rows;
    }

    fn counts_found_rows(&self) -> bool {
        self.reports_found_rows
    }

    fn enable_system_views(&mut self) {}

    fn track_only_observed(&mut self) {}

    fn set_key_gaps(&mut self, has_gaps: bool) {
        self.store.has_key_gaps = has_gaps;
    }

    fn skip_draws(&mut self, count: u64) {
        self.store.draws.skipped = count;
    }

    fn random_usage(&self) -> RandomUsage {
        self.store.draws
    }

    fn set_loading(&mut self, is_loading: bool) {
        self.is_loading = is_loading;
        self.store.observations.set_loading(is_loading);
        self.store.differences.set_loading(is_loading);
    }

    fn is_preemptible(&self) -> bool {
        true
    }

    fn has_contended_tables(&self) -> bool {
        self.store.contention.version() > 0
    }

    fn set_pause(&mut self, at: Option<PauseAt>) {
        self.store.preemptor.set(at);
    }
}

impl Plans for MySql {
    fn alternative_plans(&self) -> Vec<PlanChoice> {
        let mut plans = self.store.plans.alternatives();
        plans.extend(self.store.purge_timing.alternative());
        plans.extend(self.store.victim_policy.alternative());
        plans
    }

    fn use_plans(&mut self, plans: &[PlanChoice]) {
        self.store.plans.reset(plans);
        self.store.purge_timing = PurgeTiming::from_plans(plans);
        self.store.victim_policy = VictimPolicy::from_plans(plans);
    }
}

impl Audit for MySql {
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

    fn is_serial(&self, table: u32, column: usize) -> bool {
        let mut tables = self.store.schema().tables_by_name();
        tables.any(|it| it.table.id.0 == table && it.table.auto_increment() == Some(column))
    }

    fn tracer(&mut self) -> Option<&mut Tracer> {
        Some(&mut self.store.world.trace)
    }

    fn replay_inputs(&mut self, session: SessionId, inputs: VolatileInputs) {
        if let Some(drawn) = inputs.drawn {
            self.store.session_mut(session).uuid_count = drawn;
        }
    }

    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.query_property(query, args, ResultUse::Observed)
    }

    fn query_unordered(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError> {
        self.query_property(query, args, ResultUse::Ignored)
    }

    fn committed_version(&self) -> u64 {
        self.store.committed_version()
    }

    fn applied_differences(&self) -> Vec<AppliedDifference> {
        self.store.differences.applied()
    }

    fn deadlocks(&self) -> Deadlocks {
        self.store.deadlocks.clone()
    }

    fn needs_busier_table(&self, victim: SessionId) -> bool {
        self.store.candidacy(victim) == Candidacy::InBusierTable
    }

    fn observations(&self) -> Arc<[Observation]> {
        self.store.observations.list()
    }

    fn inspect(&mut self) -> ServerState {
        self.server_state()
    }
}

impl Backtrack for MySql {
    fn mark(&self) -> Mark {
        self.store.mark()
    }

    fn undo_to(&mut self, mark: Mark) {
        self.store.undo_to(mark);
    }

    fn fingerprint(&mut self) -> u128 {
        self.store.fingerprint()
    }

    fn fingerprint_parts(&self) -> Vec<(u128, String)> {
        self.store.world.fingerprint_parts()
    }

    fn object_kind(&self, name: u64) -> String {
        name::kind(name)
    }

    fn next_object_ids(&self) -> u64 {
        let counters = self.store.world.counters();
        u64::from(counters.table) << 32 | u64::from(counters.index)
    }

    fn rules_version(&self) -> u64 {
        let store = &self.store;
        let deadlines = store.usage.as_ref().map_or(0, |u| u.deadline_version());
        let learned = deadlines + store.contention.version();
        u64::from(store.views_observed()) + 2 * u64::from(store.world.is_exact()) + 4 * learned
    }

    fn fingerprint_rules(&self) -> u64 {
        self.rules_version() << 32 | u64::from(self.store.world.rules_version())
    }

    fn begin_footprint(&mut self) {
        self.store.begin_footprint();
    }

    fn end_footprint(&mut self) {
        self.store.end_footprint();
    }

    fn footprint(&self) -> Footprint {
        self.store.footprint()
    }

    fn footprint_into(&self, footprint: &mut Footprint) {
        *footprint = self.footprint();
    }
}

/// The number of parsed queries that are kept. A driver that puts its values into the text sends a new one in each poll.
const MAX_CACHED_SCRIPTS: usize = 1_024;

/// Keeps the `script` for `text`, unless its parsing may have been interrupted.
pub(super) fn cache_script(scripts: &mut FxHashMap<Arc<str>, Script>, text: &str, script: &Script) {
    if scripts.len() >= MAX_CACHED_SCRIPTS {
        scripts.clear();
    }
    if interrupt::reason().is_none() {
        scripts.insert(text.into(), Rc::clone(script));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parsed_queries_do_not_accumulate() {
        let mut scripts = FxHashMap::default();
        let script = Script::from_iter([]);
        for number in 0..=MAX_CACHED_SCRIPTS {
            cache_script(&mut scripts, &format!("SELECT {number}"), &script);
        }
        assert!((1..=MAX_CACHED_SCRIPTS).contains(&scripts.len()));
    }
}
