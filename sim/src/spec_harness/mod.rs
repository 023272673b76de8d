//! The simulated [`SpecHarness`], which runs isolation specs on the simulated PostgreSQL.
//!
//! The clock does not advance while any session can make progress. It advances only while the
//! caller waits for a query to finish, from one server timer to the next (deadlock checks, timeouts
//! and sleeps).

mod prefix_cache;

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::database::{Database, Progress, Request, Response, ServerEvent};
use rowlock_engine::{calendar, interrupt};
use rowlock_model::schedule::SessionId;
use rowlock_model::value::civil;
use rowlock_model::{
    BatchResult, DbError, ErrorClass, Isolation, Notice, PostgresVersion, QueryResult, Value,
};
use rowlock_postgres::{DeadlockTimer, Message, Postgres, pid};
use rowlock_scenarios::harness::HarnessError;
use rowlock_scenarios::spec::{
    ConnectionIndex, ErrorReport, Notification, QueryStatus, Results, SpecHarness, Table,
};

use self::prefix_cache::PrefixCache;
use crate::harness::check_limits;

/// The state of one client connection.
#[derive(Clone, Debug)]
struct Connection {
    session: SessionId,
    name: Arc<str>,
    /// The query that it sent last.
    sql: Arc<str>,
    running: bool,
    response: Option<Response>,
    notices: Vec<Notice>,
}

/// Runs isolation specs on a simulated PostgreSQL server.
#[derive(Debug, Default)]
pub struct SimSpecHarness {
    db: Postgres,
    version: PostgresVersion,
    isolation: Option<Isolation>,
    connections: Vec<Connection>,
    /// The waiting sessions, longest waiter first.
    waiting: Vec<SessionId>,
    /// The lock waits whose deadlock check has already run.
    checked: BTreeSet<(SessionId, u64)>,
    /// Cached responses from earlier permutations.
    cache: PrefixCache,
}

/// The kind of the next timer to fire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TimerKind {
    /// A deadlock check. Among checks due at the same time, that of the earliest wait runs first.
    DeadlockCheck(u64, SessionId),
    /// Any other timer.
    Other,
}

fn failure(message: impl Into<String>) -> HarnessError {
    HarnessError::new(message)
}

impl SimSpecHarness {
    /// Creates a harness whose sessions default to `isolation`, or to the server's default if
    /// `None`.
    pub fn new(version: PostgresVersion, isolation: Option<Isolation>) -> SimSpecHarness {
        SimSpecHarness {
            db: Postgres::with_version(version),
            version,
            isolation,
            ..SimSpecHarness::default()
        }
    }

    /// Runs one step of a session.
    fn step(&mut self, session: SessionId, run: impl FnOnce(&mut Postgres) -> Progress) {
        let activity = || {
            let connection = self.connections.iter().find(|c| c.session == session);
            connection.map_or_else(String::new, |Connection { name, sql, .. }| {
                interrupt::describe_statement(format_args!("session `{name}`"), sql)
            })
        };
        let progress = interrupt::during(activity, || run(&mut self.db));
        self.handle_progress(session, progress);
    }

    fn handle_progress(&mut self, session: SessionId, progress: Progress) {
        match progress {
            Progress::Blocked | Progress::Paused => {
                if !self.waiting.contains(&session) {
                    self.waiting.push(session);
                }
            }
            Progress::Done(response) => {
                self.waiting.retain(|other| *other != session);
                if let Some(connection) = self.connections.iter_mut().find(|p| p.session == session)
                {
                    // A timer may terminate an idle session. Its next query gets the error.
                    if std::mem::take(&mut connection.running) {
                        connection.response = Some(response);
                    }
                }
            }
        }
        let notices = self.db.take_notices(session);
        if let Some(connection) = self.connections.iter_mut().find(|p| p.session == session) {
            connection.notices.extend(notices);
        }
    }

    /// Runs sessions until each is idle or blocked. Expired timers go first, then the longest
    /// waiter.
    fn run_until_idle(&mut self) {
        while !interrupt::is_pending() {
            let mut pending = Vec::new();
            self.db.pending(&mut pending);
            let wait_position = |s: SessionId| self.waiting.iter().position(|other| *other == s);
            let next = pending
                .into_iter()
                .filter_map(|internal| match internal {
                    ServerEvent::Expire(s) => Some((0, None, s, internal)),
                    ServerEvent::Resume(s) => Some((1, wait_position(s), s, internal)),
                    ServerEvent::Deadlock(_)
                    | ServerEvent::Continue(_)
                    | ServerEvent::Route(..) => None,
                })
                .min();
            let Some((_, _, session, internal)) = next else {
                return;
            };
            self.step(session, |db| db.apply_event(internal));
        }
    }

    /// Advances the clock to the next timer and fires it. Returns `false` if there is no timer.
    fn fire_next_timer(&mut self) -> bool {
        let now = self.db.now_micros();
        let mut clock = Vec::new();
        self.db.upcoming_timers(&mut clock);
        let clock = clock.into_iter().map(|at| (at, TimerKind::Other));
        let checks: Vec<DeadlockTimer> = self.db.deadlock_timers();
        let checks = checks
            .into_iter()
            .filter(|check| !self.checked.contains(&(check.session, check.wait)))
            .map(|check| {
                (
                    check.at_micros.max(now),
                    TimerKind::DeadlockCheck(check.wait, check.session),
                )
            });
        let Some((at, next)) = clock.chain(checks).min() else {
            return false;
        };
        self.db.set_now_micros(at);
        if let TimerKind::DeadlockCheck(wait, session) = next {
            self.checked.insert((session, wait));
            let mut pending = Vec::new();
            self.db.pending(&mut pending);
            let found = ServerEvent::Deadlock(session);
            if pending.contains(&found) {
                self.step(session, |db| db.apply_event(found));
            }
        }
        self.run_until_idle();
        true
    }

    /// Returns whether another session under test blocks `session`.
    fn is_blocked(&self, session: SessionId) -> bool {
        let tested = |other: &SessionId| self.connections[1..].iter().any(|p| p.session == *other);
        let waits = self.db.waits();
        let mut waits = waits.iter().filter(|wait| wait.session == session);
        waits.any(|wait| !wait.granted && wait.blockers.iter().any(tested))
    }
}

impl SpecHarness for SimSpecHarness {
    fn open(&mut self, names: &[String]) -> Result<(), HarnessError> {
        *self = SimSpecHarness::new(self.version, self.isolation);
        self.db.keep_notices();
        for name in names {
            let session = self.db.connect_client(self.isolation, name);
            self.connections.push(Connection {
                session,
                name: name.as_str().into(),
                sql: "".into(),
                running: false,
                response: None,
                notices: Vec::new(),
            });
        }
        Ok(())
    }

    fn begin_permutation(&mut self, more: bool) {
        self.begin_permutation(more);
    }

    fn send(&mut self, connection_index: ConnectionIndex, sql: &str) -> Result<(), HarnessError> {
        if self.connections[connection_index].running
            || self.connections[connection_index].response.is_some()
        {
            return Err(failure(format!("connection {connection_index} is busy")));
        }
        if self.replay_cached(connection_index, sql) {
            return Ok(());
        }
        let connection = &mut self.connections[connection_index];
        connection.running = true;
        let before = connection.notices.len();
        let session = connection.session;
        connection.sql = sql.into();
        let request = Request::Batch(Arc::clone(&connection.sql));
        self.step(session, |db| db.submit(session, &request));
        self.run_until_idle();
        check_limits()?;
        self.cache_exchange(connection_index, sql, before);
        Ok(())
    }

    fn wait(
        &mut self,
        connection_index: ConnectionIndex,
        until_finished: bool,
    ) -> Result<QueryStatus, HarnessError> {
        let session = self.connections[connection_index].session;
        loop {
            check_limits()?;
            if self.connections[connection_index].response.is_some() {
                return Ok(QueryStatus::Finished);
            }
            if !until_finished && self.is_blocked(session) {
                return Ok(QueryStatus::Blocked);
            }
            if !self.fire_next_timer() {
                return Ok(QueryStatus::Stuck("waits forever".to_owned()));
            }
        }
    }

    fn results(&mut self, connection_index: ConnectionIndex) -> Result<Results, HarnessError> {
        match self.connections[connection_index].response.take() {
            Some(Response::Batch(Ok(batch))) => Ok(results(batch)),
            Some(Response::Batch(Err(error)) | Response::Exec(Err(error))) => Ok(Results {
                tables: Vec::new(),
                error: Some(error_report(&error, "FATAL")),
            }),
            Some(Response::Exec(Ok(_))) | None => Err(failure("no result is available")),
        }
    }

    fn notices(&mut self, connection_index: ConnectionIndex) -> Vec<Notice> {
        std::mem::take(&mut self.connections[connection_index].notices)
    }

    fn notifications(&mut self, connection_index: ConnectionIndex) -> Vec<Notification> {
        let received = self
            .db
            .take_notifications(self.connections[connection_index].session);
        let seat_of = |session| self.connections.iter().position(|p| p.session == session);
        let notification = |message: Message| Notification {
            channel: message.channel.to_string(),
            payload: message.payload.to_string(),
            from: seat_of(message.from).ok_or_else(|| pid(message.from)),
        };
        received.into_iter().map(notification).collect()
    }
}

fn results(batch: BatchResult) -> Results {
    let mut tables = Vec::new();
    let mut error = batch
        .error
        .as_ref()
        .map(|error| error_report(error, "ERROR"));
    for result in batch.replies.iter().filter(|r| !r.columns.is_empty()) {
        match table(result) {
            Ok(table) => tables.push(table),
            Err(unsupported) => error = Some(error_report(&unsupported, "ERROR")),
        }
    }
    Results { tables, error }
}

fn error_report(error: &DbError, severity: &str) -> ErrorReport {
    ErrorReport {
        severity: severity.to_owned(),
        message: error.message.to_string(),
        is_unsupported: error.class == ErrorClass::Unsupported,
    }
}

fn table(result: &QueryResult) -> Result<Table, DbError> {
    let columns = result.columns.iter().map(|c| c.name.to_string()).collect();
    let mut rows = Vec::new();
    for row in result.rows.iter() {
        let cells: Result<Vec<_>, DbError> = row.iter().map(format_value).collect();
        rows.push(cells?);
    }
    Ok(Table { columns, rows })
}

/// Formats a value as the server does with `DateStyle = Postgres, MDY`, the setting that specs run
/// under.
fn format_value(value: &Value) -> Result<Option<String>, DbError> {
    Ok(Some(match value {
        Value::Null => return Ok(None),
        Value::Bool(true) => "t".to_owned(),
        Value::Bool(false) => "f".to_owned(),
        Value::Date(days) => format_date(i64::from(*days)),
        Value::Timestamp(micros) => format_timestamp(*micros),
        Value::TimestampTz(_) | Value::Interval { .. } => {
            return Err(DbError::unsupported(
                "printing timestamptz and interval values in isolation specs",
                None,
            ));
        }
        Value::Array(items) => format_array(items)?,
        other => other.to_string(),
    }))
}

fn format_array(items: &[Value]) -> Result<String, DbError> {
    let mut out = Vec::new();
    for item in items {
        out.push(match (item, format_value(item)?) {
            (_, None) => "NULL".to_owned(),
            (Value::Text(_), Some(text)) if needs_quotes(&text) => {
                format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
            }
            (_, Some(text)) => text,
        });
    }
    Ok(format!("{{{}}}", out.join(",")))
}

fn needs_quotes(text: &str) -> bool {
    let special = |c: char| matches!(c, '{' | '}' | ',' | '"' | '\\') || c.is_ascii_whitespace();
    text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(special)
}

/// Formats a date like `05-15-2009`.
fn format_date(days: i64) -> String {
    let (year, month, day) = civil::from_days(days);
    match year {
        1.. => format!("{month:02}-{day:02}-{year:04}"),
        _ => format!("{month:02}-{day:02}-{:04} BC", 1 - year),
    }
}

/// Formats a timestamp like `Fri May 15 12:30:00.25 2009`.
fn format_timestamp(micros: i64) -> String {
    let days = micros.div_euclid(civil::DAY_MICROS);
    let (year, month, day) = civil::from_days(days);
    format!(
        "{} {} {day:02} {} {year:04}",
        &calendar::weekday_name(days)[..3],
        &calendar::month_name(month)[..3],
        civil::time(micros.rem_euclid(civil::DAY_MICROS)),
    )
}
