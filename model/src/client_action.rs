//! The actions that a scripted process performs without sending SQL.
//!
//! A schedule records such an action in place of a statement, and shows it in parentheses. No server
//! accepts that text, so an action that is sent by mistake fails instead of doing nothing.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::schedule::{Statement, StatementKind};
use crate::{Column, QueryResult, Row, Value};

/// A step of a process that sends no SQL, such as waiting for a notification or calling an HTTP
/// service. It still appears in schedules, because its order relative to other steps can matter.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClientAction {
    /// Takes the oldest notification that PostgreSQL has delivered to a session, and blocks until
    /// there is one.
    WaitForNotification,
    /// Like [`WaitForNotification`](Self::WaitForNotification), but returns no row instead of
    /// blocking.
    PollNotification,
    /// Sends the named signal to every process that has a step that waits for it.
    Signal(Arc<str>),
    /// Consumes one occurrence of the named signal, and blocks until there is one.
    WaitForSignal(Arc<str>),
    /// An external program reports an event with this text.
    Report(Arc<str>),
    /// A process that can choose among several alternatives takes the one with this name.
    Choose(Arc<str>),
    /// An HTTP server receives the request with this title, such as `POST /orders`.
    Receive(Arc<str>),
    /// An external program sends the HTTP request with this description to another service.
    Call(Arc<str>),
    /// Rowlock begins to enqueue the job with this number. This occurs only in
    /// [episodes](crate::episodes), which check workers that never exit.
    Enqueue(u32),
    /// Rowlock decides to add the job with this number in a transaction that stays open while the next
    /// job is added. This occurs only in [episodes](crate::episodes).
    HoldCommit(u32),
    /// Rowlock lets the transaction commit that [`HoldCommit`](Self::HoldCommit) has kept open.
    ReleaseCommit(u32),
    /// Rowlock delays the database's next reply to an external program, to simulate a slow network.
    /// This occurs only in [episodes](crate::episodes).
    HoldReply,
    /// Rowlock delivers the reply that [`HoldReply`](Self::HoldReply) has delayed.
    DeliverReply,
    /// An external program accesses its SQLite file. The text describes how, such as
    /// `read the database`.
    UseFile(Arc<str>),
    /// An outage or a shutdown reaches a worker. This occurs only in [episodes](crate::episodes).
    Disrupt(Disruption),
    /// Rowlock releases a worker that it has stopped before the event with this text. This occurs only in
    /// [episodes](crate::episodes).
    Release(Release, Arc<str>),
}

/// The way in which Rowlock releases a thread that it has stopped just before it reports an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Release {
    /// The thread continues, and reports the event.
    Proceed,
    /// The write of the event fails with an I/O error.
    Fail,
    /// The process of the thread is killed. The other processes of its program keep running.
    Kill,
}

/// A stage of an outage or of a shutdown, as one worker sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Disruption {
    /// The server ends all connections of the worker with the errors of an orderly shutdown, and
    /// refuses new ones.
    ServerStops,
    /// Like [`ServerStops`](Self::ServerStops), but the connections close without an error message.
    ServerFails,
    /// The worker starts while the server refuses its connections.
    StartWithoutServer,
    /// PostgreSQL accepts connections again, but answers them with the error 57P03.
    ServerStarts,
    /// The outage is over.
    ServerIsReady,
    /// The worker gets `SIGTERM`.
    Terminate,
}

impl Disruption {
    /// Returns whether the disruption ends all connections of the worker.
    pub fn ends_connections(self) -> bool {
        matches!(self, Disruption::ServerStops | Disruption::ServerFails)
    }

    fn description(self) -> &'static str {
        match self {
            Disruption::ServerStops => "the database shuts down",
            Disruption::ServerFails => "the database goes down without warning",
            Disruption::StartWithoutServer => "start while the database is down",
            Disruption::ServerStarts => "the database is starting up",
            Disruption::ServerIsReady => "the database is back",
            Disruption::Terminate => "SIGTERM arrives",
        }
    }
}

impl ClientAction {
    /// The columns of the result of taking a notification.
    pub const NOTIFICATION_COLUMNS: [&str; 2] = ["channel", "payload"];

    /// Parses the text that [`Display`](fmt::Display) writes. Only schedule files need this.
    pub fn parse(text: &str) -> Option<ClientAction> {
        let text = text.strip_prefix('(')?.strip_suffix(')')?;
        let after = |prefix| text.strip_prefix(prefix).map(Arc::from);
        match text {
            "wait for a notification" => Some(ClientAction::WaitForNotification),
            "poll for a notification" => Some(ClientAction::PollNotification),
            _ => after("signal ")
                .map(ClientAction::Signal)
                .or_else(|| after("report ").map(ClientAction::Report))
                .or_else(|| after("wait for signal ").map(ClientAction::WaitForSignal))
                .or_else(|| after("choose ").map(ClientAction::Choose))
                .or_else(|| after("receive ").map(ClientAction::Receive))
                .or_else(|| after("call ").map(ClientAction::Call)),
        }
    }

    /// Returns the action as a schedule records it.
    pub fn to_statement(&self) -> Statement {
        Statement {
            kind: StatementKind::Action(self.clone()),
            ..Statement::new(self.to_string(), Vec::new())
        }
    }

    /// Returns whether the action has an effect outside the database, which no rollback undoes.
    /// Reporting an event and calling another service have such an effect.
    pub fn is_effect(&self) -> bool {
        self.effect_text().is_some()
    }

    /// Returns the text of the event that the action reports, or the description of the call that it
    /// makes. Returns `None` if the action is not an [effect](Self::is_effect).
    pub fn effect_text(&self) -> Option<&Arc<str>> {
        match self {
            ClientAction::Report(text) | ClientAction::Call(text) => Some(text),
            _ => None,
        }
    }

    /// Returns whether the action takes a notification, and therefore uses a session.
    pub fn uses_session(&self) -> bool {
        matches!(
            self,
            ClientAction::WaitForNotification | ClientAction::PollNotification
        )
    }

    /// Returns the result of taking a notification: one row with its channel and payload, or no
    /// row.
    pub fn notification_result(notification: Option<(Arc<str>, Arc<str>)>) -> QueryResult {
        let column = |name: &str| Column {
            name: name.into(),
            type_name: "text".into(),
        };
        let rows: Arc<[Row]> = notification
            .into_iter()
            .map(|(channel, payload)| Row::from([Value::Text(channel), Value::Text(payload)]))
            .collect();
        QueryResult {
            columns: ClientAction::NOTIFICATION_COLUMNS.map(column).into(),
            affected: rows.len() as u64,
            rows,
            ..QueryResult::tag("NOTIFICATION")
        }
    }
}

impl fmt::Display for ClientAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientAction::WaitForNotification => f.write_str("(wait for a notification)"),
            ClientAction::PollNotification => f.write_str("(poll for a notification)"),
            ClientAction::Report(line) => write!(f, "(report {line})"),
            ClientAction::Signal(name) => write!(f, "(signal {name})"),
            ClientAction::WaitForSignal(name) => write!(f, "(wait for signal {name})"),
            ClientAction::Choose(option) => write!(f, "(choose {option})"),
            ClientAction::Receive(request) => write!(f, "(receive {request})"),
            ClientAction::Call(request) => write!(f, "(call {request})"),
            ClientAction::Enqueue(job) => write!(f, "(add job {job})"),
            ClientAction::HoldCommit(job) => write!(f, "(job {job} will commit late)"),
            ClientAction::ReleaseCommit(job) => write!(f, "(job {job} may commit now)"),
            ClientAction::UseFile(description) => write!(f, "({description})"),
            ClientAction::Disrupt(disruption) => write!(f, "({})", disruption.description()),
            ClientAction::Release(Release::Proceed, line) => write!(f, "(begin to report {line})"),
            ClientAction::Release(Release::Fail, line) => {
                write!(f, "(the handler fails before it reports {line})")
            }
            ClientAction::Release(Release::Kill, line) => {
                write!(
                    f,
                    "(the handler's process is killed before it reports {line})"
                )
            }
            ClientAction::HoldReply => f.write_str("(the next reply is delayed)"),
            ClientAction::DeliverReply => f.write_str("(the delayed reply arrives)"),
        }
    }
}
