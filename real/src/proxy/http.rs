//! Sends requests to the programs that are HTTP servers, and keeps their responses.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::http::Response;
use rowlock_model::schedule::Choice;
use rowlock_model::sql_text::Verb;
use rowlock_model::{redact, sql_text};
use rowlock_oracle::Answer;
use rowlock_program::ServerState;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Body, Event, Process};
use rowlock_scenarios::script::PropertyEvent;

use super::Halt;
use super::activity::Activity;
use super::execution::{Execution, Observation};
use super::process::Phase;
use super::restore::SavedRows;
use super::runner::Input;

/// The result of a request in its test, which it must have again in the same order.
#[derive(Clone, Debug)]
pub struct KnownTurn {
    /// The index of its process.
    pub process: usize,
    /// The status of its response.
    pub status: u16,
    /// Whether it must commit a statement that writes.
    pub writes: bool,
    /// The tables that its writes named. If it no longer writes one, its race is not complete.
    pub targets: Vec<String>,
    /// Where in a serial order it must have this result.
    pub position: TurnPosition,
}

/// Where in a serial order a [`KnownTurn`] applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnPosition {
    /// After the turns that are listed before it.
    AsListed,
    /// There, and also if it comes first.
    AsListedOrFirst,
    /// Only if it comes first, because its test did not send the requests that are listed before it.
    First,
}

/// The state of a process as an HTTP server. It stays empty for any other process.
#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(crate) state: Option<ServerState>,
    has_sole_request: bool,
    events: Arc<[Event]>,
    pub(crate) responses: Vec<Response>,
    /// What each response meant when it arrived.
    pub(crate) answers: Vec<Answer>,
}

impl Server {
    pub(crate) fn new(process: &Process) -> Server {
        Server {
            has_sole_request: process.http_requests().len() == 1,
            events: Arc::clone(&process.events),
            ..Server::default()
        }
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.is_listening)
    }

    /// Stores the state. Returns whether it has changed.
    pub(crate) fn update(&mut self, state: Option<ServerState>) -> bool {
        std::mem::replace(&mut self.state, state) != self.state
    }

    /// Stores a response, and returns the events of properties that it causes.
    pub(crate) fn record(
        &mut self,
        label: &str,
        response: &Response,
    ) -> Result<Vec<PropertyEvent>, Halt> {
        self.responses.push(response.clone());
        let mut emitted = Vec::new();
        if let Some(row) = response.to_row() {
            for event in self.events.iter() {
                let result = event.eval_for_response(label, &row);
                emitted.extend(result.map_err(Halt::invalid)?);
            }
        }
        Ok(emitted)
    }

    /// Describes the first response that was an unhandled error, apart from `skipped` responses.
    pub(crate) fn failure(&self, skipped: usize) -> Option<String> {
        let mut judged = self.responses.iter().zip(&self.answers).skip(skipped);
        let (response, _) = judged.find(|(_, answer)| answer.is_failure())?;
        response.failure()
    }

    /// Returns the responses, one per line.
    pub(crate) fn transcript(&self) -> String {
        let lines = self.responses.iter().map(|r| r.to_string() + "\n");
        lines.collect()
    }

    /// Returns the titles of the requests that the server has accepted.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = Arc<str>> {
        let accepted = self.responses.iter().filter(|r| r.is_accepted());
        accepted.map(|response| Arc::clone(&response.request))
    }
}

impl Execution<'_> {
    /// Starts the servers one after another, and forgets what they have done until they listen. The
    /// initial rows already include its effects, so they are restored.
    pub(crate) fn start_servers(
        &mut self,
        case: &Case,
        saved: &mut Option<SavedRows>,
    ) -> Result<(), Halt> {
        let sends = std::mem::take(&mut self.policy.sends_sole_requests);
        self.start_serial_run(case)?;
        self.policy.sends_sole_requests = sends;
        let events = std::mem::take(&mut self.events);
        let statements = events.into_iter().filter_map(|event| event.statement);
        if let (Some(rows), Some(analysis)) = (&mut *saved, &self.database.analysis) {
            for reach in statements.map(|statement| analysis.reach(&statement.sql)) {
                rows.written.extend(reach.written);
                if reach.is_opaque {
                    rows.distrust();
                }
            }
        }
        saved.take_if(|rows| !rows.written.is_empty() && rows.restore().is_none());
        self.origins.clear();
        self.observations
            .retain(|seen| matches!(seen, Observation::Failed(..)));
        self.activity = Activity::default();
        self.waits = 0;
        self.has_locked_table = false;
        self.connections.iter_mut().for_each(|c| c.label = None);
        for member in &mut self.members {
            member.requests = 0;
            member.reports.effects.clear();
        }
        Ok(())
    }

    /// Judges the responses of a server that have just arrived. Describes the first unhandled error.
    pub(crate) fn judge_responses(&mut self, process: usize) -> Result<Option<String>, Halt> {
        let server = &self.members[process].server;
        let judged = server.answers.len();
        // Reading the log starts a program whose reactions have come from an earlier run.
        let log = if server.responses[judged..].iter().any(Answer::needs_log) {
            self.log(process)?
        } else {
            String::new()
        };
        let server = &mut self.members[process].server;
        for response in &server.responses[judged..] {
            server.answers.push(Answer::of_response(response, &log));
        }
        Ok(server.failure(judged))
    }

    /// Fails with an explanation unless a server has done what it did in a test.
    pub(crate) fn check_turn(&mut self, case: &Case, turn: &KnownTurn) -> Result<(), Halt> {
        const DETAIL_CHARS_MAX: usize = 200;
        let process = turn.process;
        let known = turn.status;
        let requests = case.processes[process].http_requests();
        let title = requests.first().map_or("", |request| &request.title);
        let committed = self.commits.iter().flat_map(|log| &log.committed);
        let has_written = committed.filter(|t| t.process == process).any(|t| {
            let mut statements = t.statements.iter().map(|logged| &logged.statement);
            t.has_written
                || statements
                    .any(|statement| Verb::of(&statement.sql, self.dialect()).is_write_or_copy())
        });
        let response = self.members[process].server.responses.first().cloned();
        let outcome = match response.as_ref().map(|response| &response.status) {
            Some(Ok(status)) if *status == known && (has_written || !turn.writes) => {
                if let Some(table) = self.unwritten_table(turn) {
                    self.histories.doubt_with(format!(
                        "{title} wrote `{table}` in the test, but not when it was sent again; only the \
                         database is reset before a race, and not files or services"
                    ));
                }
                return Ok(());
            }
            Some(Ok(status)) if *status == known => {
                return Err(Halt::invalid(format!(
                    "{title} wrote in the test, but committed nothing when it was sent again"
                )));
            }
            Some(Ok(status)) => format!("status {status}"),
            Some(Err(reason)) => format!("no response ({reason})"),
            None => "no response".to_owned(),
        };
        // The lines of a stack trace are indented, apart from that of the exception.
        let log = self.log(process)?;
        let error = log
            .lines()
            .rfind(|line| line.starts_with(char::is_alphabetic));
        let refusal =
            response.filter(|r| matches!(r.status, Ok(400..)) && !r.body.starts_with('<'));
        let detail = error.or(refusal.as_ref().map(|response| &*response.body));
        let detail = String::from_iter(
            redact::mask(detail.unwrap_or(""))
                .chars()
                .take(DETAIL_CHARS_MAX),
        );
        let separator = if detail.is_empty() { "" } else { ": " };
        Err(Halt::invalid(format!(
            "{title} got status {known} in the test, but {outcome} when it was sent \
             again{separator}{detail}"
        )))
    }

    /// Returns a table that a request wrote in its test, and that no write of this run has named.
    fn unwritten_table<'t>(&self, turn: &'t KnownTurn) -> Option<&'t String> {
        let dialect = self.dialect();
        let statements = self
            .events
            .iter()
            .filter_map(|event| event.statement.as_ref());
        let mut named = BTreeSet::new();
        for sql in statements.map(|statement| &*statement.sql) {
            // A write can also be part of a query, as in `WITH moved AS (DELETE ...)`.
            if sql_text::words(sql, dialect).any(|word| Verb::of_tag(word).is_write_or_copy()) {
                let parts = sql_text::tokens(sql, dialect).flat_map(|token| token.split('.'));
                named.extend(parts.map(|part| part.trim_matches(['"', '`']).to_lowercase()));
            }
        }
        turn.targets.iter().find(|table| !named.contains(*table))
    }

    /// Returns the titles of the requests that can arrive at a process now.
    pub(crate) fn arrivals(&self, process: usize) -> &[Arc<str>] {
        let member = &self.members[process];
        let state = member.server.state.as_ref();
        let state = state.filter(|_| member.phase != Phase::Ended);
        state.map_or(&[], |state| state.arrivals(self.has_outstanding(process)))
    }

    /// Sends the request with this title to a server.
    pub(crate) fn send_request(&mut self, process: usize, title: Arc<str>) -> Result<(), Halt> {
        let (id, number) = self.next_request(process);
        let actor = Arc::clone(&self.members[process].label);
        let statement = ClientAction::Receive(Arc::clone(&title)).to_statement();
        self.record(Choice::Step(id, number), actor, Some(statement));
        self.feed(process, Input::Request(title), true).map(drop)
    }

    /// Returns whether a process is a server that has answered all its requests, and awaits no reply.
    pub(crate) fn has_responded(&self, process: usize) -> bool {
        let state = self.members[process].server.state.as_ref();
        state.is_some_and(|state| state.has_responded()) && !self.has_outstanding(process)
    }

    /// Does what an idle server needs that is not a choice. Returns whether there was anything.
    pub(crate) fn drive_server(&mut self, process: usize) -> Result<bool, Halt> {
        let member = &self.members[process];
        if member.server.state.is_none() || member.phase != Phase::Asleep {
            return Ok(false);
        }
        // Timers may start more work. A server on which they no longer do is stopped by `wake`.
        if self.has_responded(process) && !self.policy.controls_timers {
            return self.feed(process, Input::Stop, true);
        }
        match self.arrivals(process) {
            [title] if self.policy.sends_sole_requests && member.server.has_sole_request => {
                self.send_request(process, Arc::clone(title)).map(|()| true)
            }
            _ => Ok(false),
        }
    }
}

/// Names a request that is not among the `accepted` ones, although its server must not fail.
/// Each element of `accepted` has the index of a process and the title of a request.
pub(crate) fn rejected_request(
    case: &Case,
    accepted: &BTreeSet<(usize, Arc<str>)>,
) -> Option<String> {
    case.processes.iter().find_map(|process| {
        let may_fail = matches!(&process.body, Body::External(external) if external.may_fail);
        let mut titles = process.http_requests().iter().map(|request| &request.title);
        let is_accepted = |title: &Arc<str>| {
            accepted
                .iter()
                .any(|(at, other)| other == title && case.processes[*at].group == process.group)
        };
        let title = titles.find(|title| !may_fail && !is_accepted(title))?;
        Some(format!("`{}` rejected {title} in every run", process.group))
    })
}
