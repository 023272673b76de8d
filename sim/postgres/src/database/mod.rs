//! The simulated server and its implementation of the `Database` trait, through which the explorer
//! submits requests and drives server events.

mod abstraction;
mod audit;
mod backtrack;
mod deadlines;
mod placeholders;
mod protocol;
mod reduce;
mod request;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{
    Configure, Database, Pause, Plans, Progress, Request, Response, START_MICROS, ServerEvent,
    StatementId, Wait, terminated_error,
};
use rowlock_engine::dataflow::ColumnId;
use rowlock_engine::pooler::{Poolable, TrackedValues};
use rowlock_engine::protocol::{ExtendedStatement, Protocol};
use rowlock_engine::server_ids::RandomUsage;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PauseAt, PausePoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{
    DbError, Dialect, Isolation, Notice, PostgresVersion, QueryResult, ServerVersion,
    TransactionStatus, Value,
};
use rowlock_sql_postgres::parse;
use rowlock_sql_postgres::plan::types::Type;
use rustc_hash::FxHashMap;

use crate::lock::{Deadlock, DeadlockCheck};
use crate::optimizer::choices::PlanChoices;
use crate::session::result_interner::ResultInterner;
use crate::session::settings::SettingStack;
use crate::session::state::{BlockState, SessionState, WaitReason};
use crate::session::statement::{Attempt, Parsed};
use crate::{Message, Store, errors};

/// The result of parsing an SQL text: its statements or a syntax error.
type Script = Result<Rc<[Rc<Parsed>]>, DbError>;

/// A simulated PostgreSQL server with one database.
#[derive(Clone, Debug)]
pub struct Postgres {
    pub(crate) store: Store,
    /// The parsed prepared statements. Not part of the state.
    prepared: Vec<Script>,
    /// The SQL text of each prepared statement.
    pub(crate) texts: Vec<Arc<str>>,
    ids: FxHashMap<Arc<str>, StatementId>,
    /// The step of the extended query protocol that each prepared statement performs, if any.
    extended: Vec<Option<Rc<ExtendedStatement>>>,
    extended_ids: FxHashMap<ExtendedStatement, StatementId>,
    scripts: FxHashMap<Arc<str>, Script>,
    /// Notices in the order sent, for callers that need them before the result. Not part of the
    /// state.
    outbox: FxHashMap<SessionId, Vec<Notice>>,
    /// Delivered notifications. Not part of the state.
    notifications: FxHashMap<SessionId, Vec<Message>>,
    /// Whether notices and notifications are retained for the caller.
    keeps_notices: bool,
    /// Whether the caller only checks if the statement returns a row.
    pub(crate) existence_only: bool,
    /// Whether the running statement is the query of a property.
    pub(crate) runs_property: bool,
    result_interner: ResultInterner,
    /// The `Attempt` of the previous request, kept to reuse its allocations.
    spare_attempt: Option<Box<Attempt>>,
}

/// The time at which a waiting session's deadlock check is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadlockTimer {
    /// The waiting session.
    pub session: SessionId,
    /// The sequence number of the wait, assigned when it starts. Each wait is checked once.
    pub wait: u64,
    /// The start of the wait plus `deadlock_timeout`, in microseconds since the Unix epoch.
    pub at_micros: i64,
}

/// The number of parsed simple queries that are kept. A driver that puts its values into the text sends a new one in each poll.
const MAX_CACHED_SCRIPTS: usize = 1_024;

/// The number of blocked sessions up to which each one's deadlock check is run without first looking
/// for any cycle.
const FEW_WAITERS: u32 = 6;

impl Default for Postgres {
    fn default() -> Postgres {
        Postgres::new(START_MICROS)
    }
}

/// A request that is being executed.
struct ActiveRequest<'a> {
    request: &'a Request,
    results: Vec<QueryResult>,
    attempt: &'a mut Attempt,
}

impl Postgres {
    /// Creates a server of the newest version with an empty database and its clock set to
    /// `now_micros` (microseconds since the Unix epoch).
    pub fn new(now_micros: i64) -> Postgres {
        Postgres::from_store(Store::new(now_micros))
    }

    /// Creates a server of the given version with an empty database.
    pub fn with_version(version: PostgresVersion) -> Postgres {
        Postgres::from_store(Store::with_version(START_MICROS, version))
    }

    fn from_store(mut store: Store) -> Postgres {
        // Any statement may read the system views, and only a search can go back for their data.
        store.tracks_views = true;
        Postgres {
            store,
            prepared: Vec::new(),
            texts: Vec::new(),
            ids: FxHashMap::default(),
            extended: Vec::new(),
            extended_ids: FxHashMap::default(),
            scripts: FxHashMap::default(),
            outbox: FxHashMap::default(),
            notifications: FxHashMap::default(),
            keeps_notices: false,
            existence_only: false,
            runs_property: false,
            result_interner: ResultInterner::default(),
            spare_attempt: None,
        }
    }

    /// Starts retaining notices and notifications for [`take_notices`](Self::take_notices) and
    /// [`take_notifications`](Self::take_notifications).
    pub fn keep_notices(&mut self) {
        self.keeps_notices = true;
    }

    /// Returns the notices sent to a session since the last call, including those of a statement
    /// that is still running.
    pub fn take_notices(&mut self, session: SessionId) -> Vec<Notice> {
        self.outbox.remove(&session).unwrap_or_default()
    }

    /// Returns the notifications sent to a session since the last call.
    pub fn take_notifications(&mut self, session: SessionId) -> Vec<Message> {
        self.notifications.remove(&session).unwrap_or_default()
    }

    /// Returns whether any session has notifications that have not been taken.
    pub fn has_notifications(&self) -> bool {
        !self.notifications.is_empty()
    }

    /// Delivers pending notifications to the listening sessions that can receive them.
    #[inline(never)]
    fn deliver_notifications(&mut self) {
        for (session, message) in self.store.take_deliverable_notifications() {
            if self.keeps_notices {
                self.notifications.entry(session).or_default().push(message);
            }
        }
    }

    /// Sends notices to a session's client.
    #[inline(always)]
    pub(crate) fn send_notices(&mut self, session: SessionId, notices: &[Notice]) {
        if self.keeps_notices && !notices.is_empty() {
            let outbox = self.outbox.entry(session).or_default();
            outbox.extend_from_slice(notices);
        }
    }

    /// Returns the deadlock timer of each waiting session, ordered by session.
    pub fn deadlock_timers(&self) -> Vec<DeadlockTimer> {
        let timer = |session: SessionId| {
            let state = self.store.session(session);
            let pending = state.pending.as_ref()?;
            let wait = self.store.wait(session).filter(|wait| !wait.granted)?;
            Some(DeadlockTimer {
                session,
                wait: wait.number,
                at_micros: pending.since_micros + state.settings.get().deadlock_timeout_ms * 1_000,
            })
        };
        self.sessions().filter_map(timer).collect()
    }

    /// Appends the future times at which a server timer fires, excluding deadlock checks. The times
    /// are unsorted and may repeat.
    pub fn upcoming_timers(&self, out: &mut Vec<i64>) {
        let now = self.now_micros();
        for session in self.sessions() {
            let state = self.store.session(session);
            if let Some(pending) = &state.pending
                && let WaitReason::Sleep(until) = pending.waiting
                && until > now
            {
                out.push(until);
            }
            if state.has_timeouts() {
                let timers = self.timers(session);
                out.extend(timers.iter().map(|(at, ..)| *at).filter(|at| *at > now));
            }
        }
    }

    /// Returns the earliest future time at which a timeout of a session expires. All are off by default.
    pub(crate) fn next_timer(&self) -> Option<i64> {
        let now = self.store.now_unrecorded();
        let has_timeouts = |session: &SessionId| self.store.session(*session).has_timeouts();
        let timers = self
            .sessions()
            .filter(has_timeouts)
            .flat_map(|s| self.timers(s));
        timers.map(|(at, ..)| at).filter(|at| *at > now).min()
    }

    /// Parses an SQL text, caching the result.
    pub(crate) fn script(&mut self, text: &str) -> Script {
        if let Some(script) = self.scripts.get(text) {
            return script.clone();
        }
        let script = parse(text, self.store.server_version);
        if self.scripts.len() >= MAX_CACHED_SCRIPTS {
            self.scripts.clear();
        }
        self.scripts.insert(text.into(), script.clone());
        script
    }

    /// Returns the session's timers as tuples of due time, error, and whether the error is fatal.
    fn timers(&self, session: SessionId) -> Vec<(i64, DbError, bool)> {
        let state = self.store.session(session);
        let settings = state.settings.get();
        let mut timers = Vec::new();
        if state.terminated.is_some() {
            return timers;
        }
        let due = |since: i64, ms: i64| since + ms * 1_000;
        let limit_ms = settings.transaction_timeout_ms;
        if let Some(at) = state.transaction.and_then(|t| t.timer.due_micros)
            && limit_ms > 0
        {
            timers.push((at, errors::transaction_timeout(), true));
        }
        // The server ignores a statement or idle timeout that is not shorter than that limit.
        let is_in_force = |ms: i64| ms > 0 && (limit_ms == 0 || ms < limit_ms);
        if let Some(pending) = &state.pending {
            if matches!(pending.waiting, WaitReason::Interrupted(_)) {
                return Vec::new();
            }
            let waits =
                matches!(pending.waiting, WaitReason::Lock) && !self.store.is_granted(session);
            if settings.lock_timeout_ms > 0 && waits {
                let at = due(pending.since_micros, settings.lock_timeout_ms);
                timers.push((at, errors::lock_timeout(), false));
            }
            if is_in_force(state.statement_timeout_ms()) {
                let at = due(pending.start_micros, state.statement_timeout_ms());
                timers.push((at, errors::statement_timeout(), false));
            }
        } else if state.block == BlockState::Idle {
            if settings.idle_session_timeout_ms > 0 {
                let at = due(state.idle_since_micros, settings.idle_session_timeout_ms);
                timers.push((at, errors::idle_session_timeout(), true));
            }
        } else if is_in_force(settings.idle_in_transaction_session_timeout_ms) {
            let ms = settings.idle_in_transaction_session_timeout_ms;
            let at = due(state.idle_since_micros, ms);
            timers.push((at, errors::idle_in_transaction_timeout(), true));
        }
        timers
    }

    /// Executes a server-initiated event.
    fn handle_event(&mut self, event: ServerEvent) -> Progress {
        self.store.record_view_write();
        match event {
            ServerEvent::Resume(session) | ServerEvent::Continue(session) => self.resume(session),
            ServerEvent::Deadlock(session) => match self.store.check_deadlock(session) {
                DeadlockCheck::Hard(deadlock) => {
                    for (_, tag, _) in &deadlock.cycle {
                        self.store.mark_lock_order_observed(*tag);
                    }
                    self.record_deadlock(&deadlock);
                    let error = self.deadlock_error(&deadlock);
                    if let Some(progress) = self.fail_wait(session, &error) {
                        return progress;
                    }
                    Progress::Done(self.fail_request(session, error, false))
                }
                DeadlockCheck::Soft(orders) => {
                    self.store.reorder_queues(&orders);
                    Progress::Blocked
                }
                DeadlockCheck::None => panic!("session {} is not deadlocked", session.0),
            },
            ServerEvent::Expire(session) => self.expire(session),
            ServerEvent::Route(session, _) => {
                panic!("session {} does not use a pooler", session.0)
            }
        }
    }

    fn expire(&mut self, session: SessionId) -> Progress {
        let now = self.now_micros();
        let timers = self.timers(session);
        // The earliest timer determines the error. On a tie, the lock timeout wins.
        let due = timers.into_iter().filter(|(at, ..)| *at <= now);
        let Some((_, error, fatal)) = due.min_by_key(|(at, ..)| *at) else {
            panic!("no timer of session {} is due", session.0)
        };
        if !fatal && let Some(progress) = self.fail_wait(session, &error) {
            return progress;
        }
        Progress::Done(self.fail_request(session, error, fatal))
    }

    fn sessions(&self) -> impl Iterator<Item = SessionId> + use<> {
        (0..self.store.session_count()).map(SessionId)
    }

    /// Returns the name of a relation for use in messages.
    pub(crate) fn relation_name(&self, rel: crate::RelId) -> String {
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        schema
            .name(rel)
            .map_or_else(|| format!("relation {}", rel.0), |name| name.to_string())
    }

    fn record_deadlock(&mut self, deadlock: &Deadlock) {
        let members = deadlock.cycle.iter();
        let requests =
            members.filter_map(|(member, ..)| self.store.session(*member).pending.as_ref());
        let statements = Vec::from_iter(requests.map(|pending| match &pending.request {
            Request::Exec(id, _) => Arc::clone(&self.texts[id.0 as usize]),
            Request::Batch(text) => Arc::clone(text),
        }));
        self.store.deadlocks.record(statements);
    }

    fn deadlock_error(&self, deadlock: &Deadlock) -> DbError {
        let cycle = &deadlock.cycle;
        let lines: Vec<String> = cycle
            .iter()
            .enumerate()
            .map(|(i, (waiter, tag, mode))| {
                let (blocker, ..) = cycle[(i + 1) % cycle.len()];
                format!(
                    "Process {} waits for {} on {}; blocked by process {}.",
                    self.store.pid(*waiter),
                    crate::lock::mode_name(*mode),
                    self.store.describe(*tag, |rel| self.relation_name(rel)),
                    self.store.pid(blocker),
                )
            })
            .collect();
        errors::deadlock_detected(lines.join("\n"))
    }
}

fn parse(text: &str, version: PostgresVersion) -> Script {
    let statements =
        parse::parse(text).map_err(|error| parse::newer::refine_error(error, text, version))?;
    Ok(statements
        .into_iter()
        .map(|s| Rc::new(Parsed::new(s)))
        .collect())
}

impl Poolable for Postgres {
    fn transaction_status(&self, session: SessionId) -> TransactionStatus {
        self.store.session(session).status()
    }

    fn tracked_settings(&self, session: SessionId) -> TrackedValues {
        self.store.session(session).settings.tracked_values()
    }

    fn set_tracked_settings(&mut self, session: SessionId, values: &TrackedValues) {
        self.store.draws.record_client();
        let settings = &mut self.store.session_mut(session).settings;
        settings.set_tracked_values(values);
    }
}

impl Database for Postgres {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    fn server_version(&self) -> ServerVersion {
        ServerVersion::Postgres(self.store.server_version)
    }

    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId {
        let settings = self.default_settings(isolation);
        let now = self.now_micros();
        self.store
            .open_session(SessionState::new(SettingStack::new(settings), now))
    }

    fn set_client_name(&mut self, session: SessionId, name: &str) {
        self.store.draws.record_client();
        self.store
            .session_mut(session)
            .settings
            .set_application_name(name);
    }

    fn prepare(&mut self, sql: &str) -> StatementId {
        if let Some(id) = self.ids.get(sql) {
            return *id;
        }
        let id = StatementId::new(self.prepared.len(), sql);
        let text: Arc<str> = sql.into();
        self.prepared.push(parse(sql, self.store.server_version));
        self.texts.push(Arc::clone(&text));
        self.ids.insert(text, id);
        id
    }

    fn text(&self, statement: StatementId) -> Arc<str> {
        self.statement_sql(statement)
    }

    fn submit(&mut self, session: SessionId, request: &Request) -> Progress {
        self.store.begin_clock_tracking(request);
        let state = self.store.session(session);
        assert!(
            state.pending.is_none(),
            "session {} already has a request in flight",
            session.0
        );
        if let Some(error) = &state.terminated {
            let error = DbError::clone(error);
            return Progress::Done(match request {
                Request::Exec(..) => Response::Exec(Err(error)),
                Request::Batch(_) => Response::Batch(Err(error)),
            });
        }
        let now = self.now_micros();
        if self.store.tracks_views() {
            self.store.record_view_write();
            let query = match request {
                Request::Exec(id, _) => Arc::clone(&self.texts[id.0 as usize]),
                Request::Batch(text) => Arc::clone(text),
            };
            let activity = &mut self.store.session_mut(session).activity;
            activity.query = Some(query);
            activity.query_micros = now;
            activity.change_micros = now;
        }
        let mut attempt = self
            .spare_attempt
            .take()
            .unwrap_or_else(|| Box::new(Attempt::first(session, now)));
        attempt.reset(session, now);
        let mut work = ActiveRequest {
            request,
            results: Vec::new(),
            attempt: &mut attempt,
        };
        let progress = self.drive_request(session, &mut work);
        self.spare_attempt = Some(attempt);
        self.store
            .end_clock_tracking(&progress, self.existence_only);
        progress
    }

    fn apply_event(&mut self, event: ServerEvent) -> Progress {
        let progress = self.handle_event(event);
        self.store.end_clock_tracking(&progress, false);
        progress
    }

    fn pending(&self, out: &mut Vec<ServerEvent>) {
        if self.store.world.counters().busy == 0 && !self.store.has_timers {
            return;
        }
        let now = self.now_micros();
        let may_deadlock =
            self.store.world.counters().busy <= FEW_WAITERS || self.store.has_wait_cycle();
        let mut deadlocked = Vec::new();
        let mut due = Vec::new();
        for session in self.sessions() {
            let state = self.store.session(session);
            if state.terminated.is_some() && state.pending.is_none() {
                continue;
            }
            if let Some(pending) = &state.pending {
                if matches!(pending.waiting, WaitReason::Pause(_)) {
                    out.push(ServerEvent::Continue(session));
                }
                let ready = match &pending.waiting {
                    WaitReason::Pause(_) => false,
                    WaitReason::Lock => self.store.is_granted(session),
                    WaitReason::SafeSnapshot => self.store.snapshot_safety(session).is_some(),
                    WaitReason::Sleep(until) => *until <= now,
                    WaitReason::Interrupted(_) => true,
                };
                if ready {
                    out.push(ServerEvent::Resume(session));
                } else if matches!(pending.waiting, WaitReason::Lock)
                    && may_deadlock
                    && self.store.check_deadlock(session) != DeadlockCheck::None
                {
                    deadlocked.push(session);
                }
            }
            if state.has_timeouts()
                && let Some(at) = self.first_timeout(session).filter(|at| *at <= now)
            {
                due.push((session, at));
            }
        }
        if !deadlocked.is_empty() || !due.is_empty() {
            self.first_deadlines(&deadlocked, &due, out);
        }
    }

    fn terminate(&mut self, session: SessionId) {
        self.store.record_view_write();
        self.store.terminate_session(session, terminated_error());
    }

    #[inline]
    fn is_busy(&self, session: SessionId) -> bool {
        self.store.session(session).pending.is_some()
    }

    #[inline]
    fn is_terminated(&self, session: SessionId) -> bool {
        let state = self.store.session(session);
        state.terminated.is_some() && state.pending.is_none()
    }

    fn waits(&self) -> Vec<Wait> {
        let mut waits = self.store.waits(|rel| self.relation_name(rel));
        for session in self.sessions() {
            let state = self.store.session(session);
            if let Some(pending) = &state.pending
                && matches!(pending.waiting, WaitReason::SafeSnapshot)
            {
                waits.push(Wait {
                    session,
                    blockers: self.store.safe_snapshot_blockers(session),
                    object: "a safe snapshot".to_owned(),
                    granted: self.store.snapshot_safety(session).is_some(),
                });
            }
            if let Some(pending) = &state.pending
                && let WaitReason::Sleep(until) = &pending.waiting
            {
                waits.push(Wait {
                    session,
                    blockers: Vec::new(),
                    object: "pg_sleep".to_owned(),
                    granted: *until <= self.now_micros(),
                });
            }
        }
        waits.sort_by_key(|w| w.session);
        waits
    }

    fn waiter_without_blocker(&self) -> Option<SessionId> {
        let store = &self.store;
        let mut sessions = store.sessions();
        sessions.find(|session| store.is_waiting(*session) && store.blockers(*session).is_empty())
    }

    fn pauses(&self) -> Vec<Pause> {
        let pause = |session: SessionId| {
            let pending = self.store.session(session).pending.as_ref()?;
            match &pending.waiting {
                WaitReason::Pause(point) => Some(Pause {
                    session,
                    before: PausePoint::Preemption(point.clone()),
                }),
                _ => None,
            }
        };
        self.sessions().filter_map(pause).collect()
    }

    fn info(&self, _session: SessionId) -> Option<String> {
        None
    }

    #[inline]
    fn now_micros(&self) -> i64 {
        self.store.now_unrecorded()
    }

    fn set_now_micros(&mut self, now_micros: i64) {
        self.store.set_now_micros(now_micros);
    }

    fn deadlines(&self, out: &mut Vec<i64>) {
        let now = self.now_micros();
        self.upcoming_timers(out);
        let mut times = Vec::new();
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        for table in schema.tables.values() {
            let timed = |ty: Type| matches!(ty, Type::Timestamp | Type::TimestampTz);
            let columns: Vec<usize> = (0..table.columns.len())
                .filter(|c| timed(table.columns[*c].declared.ty))
                .collect();
            if columns.is_empty() {
                continue;
            }
            for row in self.store.rows_unrecorded(table.id) {
                for column in &columns {
                    let Some(Value::Timestamp(at) | Value::TimestampTz(at)) = row.get(*column)
                    else {
                        continue;
                    };
                    if let Some(usage) = &self.store.usage {
                        let table = table.id.0;
                        let column = *column as u32;
                        let column = ColumnId { table, column };
                        if usage.is_dead(column, row) {
                            continue;
                        }
                        usage.deadlines(column, *at, &mut times);
                    }
                    times.extend((*at > now).then_some(*at));
                }
            }
        }
        out.extend(times.into_iter().filter(|at| *at >= now));
    }

    fn next_timeout(&self) -> Option<i64> {
        self.next_timer()
    }

    fn has_timeouts(&self, session: SessionId) -> bool {
        self.store.session(session).has_timeouts()
    }

    fn protocol(&mut self) -> Option<&mut dyn Protocol> {
        Some(self)
    }
}

impl Configure for Postgres {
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
        if !is_loading {
            self.store.mark_columns_with_placeholders();
        }
        let edit = crate::storage::catalog::Edit::Loading(is_loading);
        self.store.catalog_mut().publish(&edit);
        self.store.observations.set_loading(is_loading);
        self.store.differences.set_loading(is_loading);
        self.store.setup_oids = self.store.catalog_unrecorded().assigned_oids();
        self.store.setup_schema = Rc::clone(self.store.catalog_unrecorded().view(None).0);
    }

    fn roles(&self) -> Vec<String> {
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        schema.roles.keys().map(ToString::to_string).collect()
    }

    fn role_clause(&self) -> Option<String> {
        let (schema, _) = self.store.catalog_unrecorded().view(None);
        schema.role_clause()
    }

    fn enable_system_views(&mut self) {
        self.store.track_views();
    }

    fn track_only_observed(&mut self) {
        self.store.track_only_observed();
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

impl Plans for Postgres {
    fn alternative_plans(&self) -> Vec<PlanChoice> {
        self.store.plans.list()
    }

    fn use_plans(&mut self, plans: &[PlanChoice]) {
        self.store.plans = PlanChoices::new(plans);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parsed_queries_do_not_accumulate() {
        let mut server = Postgres::default();
        for number in 0..=MAX_CACHED_SCRIPTS {
            server.script(&format!("SELECT {number}")).unwrap();
        }
        assert!((1..=MAX_CACHED_SCRIPTS).contains(&server.scripts.len()));
    }
}
