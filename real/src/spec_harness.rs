//! A live PostgreSQL as a [`Bench`] for isolation specs.
//!
//! Requests go out through sqlx; what the server answers is read from the record of its messages
//! ([`crate::tap`]), as text and as it comes, so that notices are told before the reply they precede.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::{Isolation, Notice};
use rowlock_scenarios::harness::HarnessError;
use rowlock_scenarios::spec::{
    ConnectionIndex, ErrorReport, Notification, QueryStatus, Results, SpecHarness, Table,
};
use tokio::runtime::Runtime;

use crate::harness::postgres::PostgresHarness;
use crate::harness::{DeadlockTimeouts, harness_error, runtime, with_context};
use crate::postgres::{PostgresConn, RawConn, message};
use crate::server::PostgresServer;
use crate::target::Target;

/// How long a query may run that nobody under test blocks.
const TIMEOUT: Duration = Duration::from_secs(300);

/// How often the server is asked who is blocked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What the suite's own driver sets for the database.
const SETTINGS: &str = "SET DateStyle = 'Postgres, MDY'; SET TimeZone = 'America/Los_Angeles'; \
    SET IntervalStyle = 'postgres_verbose'; SET bytea_output = 'hex'; RESET extra_float_digits";

/// A bench on a live server. Everything that it started is gone when dropped.
#[derive(Debug)]
pub struct LiveSpecHarness {
    // Before the runtime: sessions and servers go first.
    connections: Vec<ConnectionState>,
    watcher: Option<PostgresConn>,
    harness: PostgresHarness,
    isolation: Option<Isolation>,
    runtime: Runtime,
}

/// A connection.
#[derive(Debug)]
struct ConnectionState {
    link: RawConn,
    busy: bool,
    done: bool,
    results: Results,
    columns: Option<Table>,
    notices: Vec<Notice>,
    notifications: Vec<message::NotificationResponse>,
}

impl LiveSpecHarness {
    /// A bench on a throwaway server, or on a database that is marked as disposable.
    ///
    /// # Errors
    /// It is not a PostgreSQL, does not start or cannot be reached, or the database is not marked.
    pub fn open(
        target: &Target,
        isolation: Option<Isolation>,
    ) -> Result<LiveSpecHarness, HarnessError> {
        let runtime = runtime()?;
        let timeouts = DeadlockTimeouts::default();
        let harness = match target {
            Target::Postgres => {
                let server = PostgresServer::start().map_err(|e| harness_error(e.to_string()))?;
                runtime.block_on(PostgresHarness::on_server(Arc::new(server), timeouts))?
            }
            Target::PostgresUrl(target) => {
                runtime.block_on(PostgresHarness::on_url(target, timeouts))?
            }
            Target::MySql(..) | Target::MySqlUrl(..) | Target::Sqlite(_) => {
                return Err(harness_error("isolation specs run on PostgreSQL only"));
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

    /// Reads what the server has sent to a connection.
    fn read(&mut self, connection: ConnectionIndex) -> Result<(), HarnessError> {
        let state = &mut self.connections[connection];
        // Before the messages: a connection that has ended sends no more of them.
        let ended = state.link.ended();
        for message in state.link.take() {
            state.handle_message(&message);
        }
        if ended && state.busy && !state.done {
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
            .map(|state| state.link.pid().to_string())
            .collect();
        let sql = format!(
            "SELECT pg_catalog.pg_isolation_test_session_is_blocked({}, '{{{}}}')",
            self.connections[connection].link.pid(),
            pids.join(",")
        );
        let Some(watcher) = &mut self.watcher else {
            return Err(harness_error("the bench is not open"));
        };
        let reply = self
            .runtime
            .block_on(crate::session::DriverConnection::execute(
                watcher,
                &sql,
                &[],
            ))
            .map_err(with_context("cannot ask the server who is blocked"))?;
        Ok(reply.scalar().and_then(|v| v.as_bool()).unwrap_or(false))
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
                // Rows that came before the error are not shown.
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
            let link = self.runtime.block_on(async {
                let mut link = target.connect().await?;
                let batch =
                    crate::session::DriverConnection::batch_execute(&mut link, SETTINGS).await?;
                match batch.error {
                    Some(error) => Err(error),
                    None => Ok(link.into_raw()),
                }
            });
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
        let watcher = self.runtime.block_on(watcher.connect());
        self.watcher = Some(watcher.map_err(with_context("cannot connect"))?);
        Ok(())
    }

    fn send(&mut self, connection: ConnectionIndex, sql: &str) -> Result<(), HarnessError> {
        self.read(connection)?;
        let state = &mut self.connections[connection];
        if state.busy {
            return Err(harness_error(format!("connection {connection} is busy")));
        }
        state.busy = true;
        state.done = false;
        state.results = Results::default();
        state.columns = None;
        state.link.send(sql);
        Ok(())
    }

    fn wait(
        &mut self,
        connection: ConnectionIndex,
        until_done: bool,
    ) -> Result<QueryStatus, HarnessError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.runtime
                .block_on(self.connections[connection].link.changed(POLL_INTERVAL));
            self.read(connection)?;
            if self.connections[connection].done {
                return Ok(QueryStatus::Finished);
            }
            if !until_done && self.is_blocked(connection)? {
                // It may have been answered since it was looked at.
                self.read(connection)?;
                return Ok(match self.connections[connection].done {
                    true => QueryStatus::Finished,
                    false => QueryStatus::Blocked,
                });
            }
            if Instant::now() > deadline {
                let seconds = TIMEOUT.as_secs();
                return Ok(QueryStatus::Stuck(format!(
                    "was not answered within {seconds} s"
                )));
            }
        }
    }

    fn results(&mut self, connection: ConnectionIndex) -> Result<Results, HarnessError> {
        let state = &mut self.connections[connection];
        if !(state.busy && state.done) {
            return Err(harness_error("there is no answer"));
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
                .position(|state| state.link.pid() == pid)
        };
        let notification = |received: message::NotificationResponse| Notification {
            from: connection_with_pid(received.pid).ok_or(received.pid.into()),
            channel: received.channel,
            payload: received.payload,
        };
        taken.into_iter().map(notification).collect()
    }
}
