//! Implements [`SpecHarness`] on a live PostgreSQL server, for running isolation specs.
//!
//! Responses are read as text in the order of their messages, so that notices are reported before
//! the result that they precede.

use std::time::{Duration, Instant};

use rowlock_model::{Isolation, Notice};
use rowlock_scenarios::harness::HarnessError;
use rowlock_scenarios::spec::{
    ConnectionIndex, ErrorReport, Notification, QueryStatus, Results, SpecHarness, Table,
};
use tokio::runtime::Runtime;

use crate::client::{self, DbSession};
use crate::harness::postgres::PostgresHarness;
use crate::harness::{DeadlockTimeouts, harness_error, runtime, start_postgres, with_context};
use crate::postgres::{frontend, message};
use crate::sandbox::Sandbox;
use crate::target::Target;

/// The maximum run time of a query that is not blocked by another session of the spec.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The interval at which the server is polled for blocked sessions.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The settings that PostgreSQL's own test driver applies.
const SETTINGS: &str = "SET DateStyle = 'Postgres, MDY'; SET TimeZone = 'America/Los_Angeles'; \
    SET IntervalStyle = 'postgres_verbose'; SET bytea_output = 'hex'; RESET extra_float_digits";

/// A spec harness for a live server. Everything that it started is stopped on drop.
#[derive(Debug)]
pub struct LiveSpecHarness {
    // Declared before the runtime, so that sessions and servers are dropped first.
    connections: Vec<ConnectionState>,
    watcher: Option<DbSession>,
    harness: PostgresHarness,
    isolation: Option<Isolation>,
    runtime: Runtime,
}

/// A connection and the results received on it.
#[derive(Debug)]
struct ConnectionState {
    link: DbSession,
    busy: bool,
    done: bool,
    results: Results,
    columns: Option<Table>,
    notices: Vec<Notice>,
    notifications: Vec<message::NotificationResponse>,
}

impl LiveSpecHarness {
    /// Opens a harness on a temporary server, or on a database that is marked as disposable.
    ///
    /// # Errors
    /// Fails if the target is not PostgreSQL, the server does not start or is unreachable, or the
    /// database is not marked as disposable.
    pub fn open(
        target: &Target,
        isolation: Option<Isolation>,
        sandbox: Sandbox,
    ) -> Result<LiveSpecHarness, HarnessError> {
        let runtime = runtime()?;
        let timeouts = DeadlockTimeouts::default();
        let harness = match target {
            Target::Postgres | Target::PostgresVersion(_) => {
                let server = start_postgres(target, sandbox)?;
                runtime.block_on(PostgresHarness::on_server(server, timeouts))?
            }
            Target::PostgresUrl(target) => {
                runtime.block_on(PostgresHarness::on_url(target, timeouts))?
            }
            Target::MySql(..) | Target::MySqlUrl(..) | Target::Sqlite(_) => {
                return Err(harness_error("isolation specs require PostgreSQL"));
            }
        };
        Ok(LiveSpecHarness {
            connections: Vec::new(),
            watcher: None,
            harness,
            isolation,
            runtime,
        })
    }

    /// Processes the messages that the server has sent on a connection.
    fn read(&mut self, connection: ConnectionIndex) -> Result<(), HarnessError> {
        let state = &mut self.connections[connection];
        while let Some(message) = state.link.receive() {
            state.handle_message(&message);
        }
        if state.link.is_closed && state.busy && !state.done {
            state.done = true;
            if state.results.error.is_none() {
                return Err(harness_error(format!("connection {connection} was lost")));
            }
        }
        Ok(())
    }

    fn is_blocked(&mut self, connection: ConnectionIndex) -> Result<bool, HarnessError> {
        let pids: Vec<String> = self.connections[1..]
            .iter()
            .map(|state| state.link.pid.to_string())
            .collect();
        let sql = format!(
            "SELECT pg_catalog.pg_isolation_test_session_is_blocked({}, '{{{}}}')",
            self.connections[connection].link.pid,
            pids.join(",")
        );
        let Some(watcher) = &mut self.watcher else {
            return Err(harness_error(
                "the connections of the spec are not open; this is a bug in Rowlock, so \
                 please report it",
            ));
        };
        let result = watcher
            .query(&sql, &[])
            .map_err(with_context("cannot query the server for blocked sessions"))?;
        Ok(result.scalar().and_then(|v| v.as_bool()).unwrap_or(false))
    }
}

impl ConnectionState {
    fn handle_message(&mut self, message: &message::Message) {
        match message.to_text() {
            message::TextMessage::Columns(columns) => {
                self.columns = Some(Table {
                    columns,
                    rows: Vec::new(),
                });
            }
            message::TextMessage::Row(row) => {
                if let Some(table) = &mut self.columns {
                    table.rows.push(row);
                }
            }
            message::TextMessage::Complete => self.results.tables.extend(self.columns.take()),
            message::TextMessage::Error { severity, message } => {
                // Rows received before the error are not printed.
                self.columns = None;
                self.results.error = Some(ErrorReport {
                    severity,
                    message,
                    is_unsupported: false,
                });
            }
            message::TextMessage::Notice(notice) => self.notices.push(notice),
            message::TextMessage::Notification(received) => self.notifications.push(received),
            message::TextMessage::Ready => self.done = true,
            message::TextMessage::Other => {}
        }
    }
}

impl SpecHarness for LiveSpecHarness {
    fn open(&mut self, names: &[String]) -> Result<(), HarnessError> {
        self.connections.clear();
        self.watcher = None;
        self.runtime.block_on(self.harness.reset(&[]))?;
        for name in names {
            let mut target = self.harness.target().with_application_name(name);
            if let Some(isolation) = self.isolation {
                target = target.with_isolation(isolation);
            }
            let link = target
                .log_in()
                .and_then(|mut link| link.query(SETTINGS, &[]).map(|_| link));
            let link = link.map_err(with_context(&format!("`{name}` cannot connect")))?;
            self.connections.push(ConnectionState {
                link,
                busy: false,
                done: false,
                results: Results::default(),
                columns: None,
                notices: Vec::new(),
                notifications: Vec::new(),
            });
        }
        let watcher = self
            .harness
            .target()
            .with_application_name("rowlock watcher");
        let watcher = watcher.log_in();
        self.watcher = Some(watcher.map_err(with_context("cannot connect"))?);
        Ok(())
    }

    fn send(&mut self, connection: ConnectionIndex, sql: &str) -> Result<(), HarnessError> {
        self.read(connection)?;
        let state = &mut self.connections[connection];
        if state.busy {
            return Err(harness_error(format!(
                "connection {connection} is still running a statement; this is a bug in \
                 Rowlock, so please report it"
            )));
        }
        state.busy = true;
        state.done = false;
        state.results = Results::default();
        state.columns = None;
        state
            .link
            .send(&frontend::query(&self.harness.target().adapt(sql)));
        Ok(())
    }

    fn wait(
        &mut self,
        connection: ConnectionIndex,
        until_done: bool,
    ) -> Result<QueryStatus, HarnessError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            client::wait([&self.connections[connection].link], POLL_INTERVAL);
            self.read(connection)?;
            if self.connections[connection].done {
                return Ok(QueryStatus::Finished);
            }
            if !until_done && self.is_blocked(connection)? {
                // The query may have completed since the last read.
                self.read(connection)?;
                return Ok(if self.connections[connection].done {
                    QueryStatus::Finished
                } else {
                    QueryStatus::Blocked
                });
            }
            if Instant::now() > deadline {
                let seconds = TIMEOUT.as_secs();
                return Ok(QueryStatus::Stuck(format!(
                    "did not complete within {seconds} s"
                )));
            }
        }
    }

    fn results(&mut self, connection: ConnectionIndex) -> Result<Results, HarnessError> {
        let state = &mut self.connections[connection];
        if !(state.busy && state.done) {
            return Err(harness_error(
                "a result was requested before its statement had finished; this is a bug in \
                 Rowlock, so please report it",
            ));
        }
        state.busy = false;
        Ok(std::mem::take(&mut state.results))
    }

    fn notices(&mut self, connection: ConnectionIndex) -> Vec<Notice> {
        std::mem::take(&mut self.connections[connection].notices)
    }

    fn notifications(&mut self, connection: ConnectionIndex) -> Vec<Notification> {
        let taken = std::mem::take(&mut self.connections[connection].notifications);
        let connection_with_pid = |pid: i32| {
            self.connections
                .iter()
                .position(|state| state.link.pid == pid)
        };
        let notification = |received: message::NotificationResponse| Notification {
            from: connection_with_pid(received.pid).ok_or(received.pid.into()),
            channel: received.channel,
            payload: received.payload,
        };
        taken.into_iter().map(notification).collect()
    }
}
