//! Sends requests to the programs that are HTTP servers, and keeps their responses.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::client_action::ClientAction;
use rowlock_model::http::Response;
use rowlock_model::leftover::Leftover;
use rowlock_model::program::CLOSING_TIME_MAX;
use rowlock_model::schedule::Choice;
use rowlock_oracle::Answer;
use rowlock_program::{Instance, ServerState};
use rowlock_scenarios::scenario::Process;

use super::Halt;
use super::driver::Input;
use super::execution::Execution;
use super::process::Phase;

/// How often a server that holds a lock after its last response is examined.
const CLOSING_INTERVAL: Duration = Duration::from_millis(25);

/// The state of a process as an HTTP server. It stays empty for any other process.
#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(crate) state: Option<ServerState>,
    /// Whether this instance of the server was started in an earlier run, and has been kept
    /// running.
    pub(crate) is_warm: bool,
    has_sole_request: bool,
    /// When the server was first found to hold a session-level lock after its last response.
    holds_lock_since: Option<Instant>,
    pub(crate) responses: Vec<Response>,
    /// Each response in the form in which it is compared with those of other runs. It is converted
    /// at the time when it arrives.
    pub(crate) answers: Vec<Answer>,
}

impl Server {
    pub(crate) fn new(process: &Process) -> Server {
        Server {
            has_sole_request: process.http_requests().len() == 1,
            ..Server::default()
        }
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.is_listening)
    }

    /// Stores the responses that have just arrived, and classifies them. Returns a description of
    /// the first of them that shows an unhandled error in the server, if there is one.
    pub(crate) fn record(&mut self, responses: &[Response]) -> Option<String> {
        let judged = self.answers.len();
        self.responses.extend_from_slice(responses);
        self.answers
            .extend(responses.iter().map(Answer::of_response));
        self.failure(judged)
    }

    /// Describes the first response that shows an unhandled error in the server, ignoring the first
    /// `skipped` responses.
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

    /// Returns the titles, such as `POST /orders`, of the requests that the server has accepted,
    /// which roughly means a status below 400.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = Arc<str>> {
        let accepted = self.responses.iter().filter(|r| r.is_accepted());
        accepted.map(|response| Arc::clone(&response.request))
    }
}

impl Execution<'_> {
    /// Returns the titles, such as `POST /orders`, of the HTTP requests that can be sent to a
    /// process now. The list is empty unless the process is a running HTTP server.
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
        self.attribute_file_step(process);
        self.feed(process, Input::Request(title), true).map(drop)
    }

    /// Returns whether a process is an HTTP server that has responded to all its requests, and is
    /// not waiting for the database.
    pub(crate) fn has_responded(&self, process: usize) -> bool {
        let state = self.members[process].server.state.as_ref();
        state.is_some_and(|state| state.has_responded()) && !self.has_outstanding(process)
    }

    /// [Advances the virtual clock](Instance::pass_time) of each HTTP server that is still starting
    /// or is handling a request, since it may be waiting for a timer.
    pub(crate) fn pass_time_of_occupied_servers(&mut self, duration: Duration) {
        for member in &mut self.members {
            let state = member.server.state.as_ref();
            if state.is_some_and(|state| !state.is_unoccupied())
                && let Some(instance) = member.instance_mut()
            {
                instance.pass_time(duration);
            }
        }
    }

    /// Fires the next virtual timer of an idle HTTP server, if that timer could otherwise fire
    /// during the next request. Then waits until the server is idle again. Returns whether a timer
    /// has fired. See [`Instance::expire_imminent_timer`].
    pub(crate) fn expire_imminent_timer(&mut self, process: usize) -> Result<bool, Halt> {
        let instance = self.members[process].instance_mut();
        let has_expired = instance.is_some_and(Instance::expire_imminent_timer);
        if has_expired {
            self.feed(process, Input::Wait, true)?;
            self.settle()?;
        }
        Ok(has_expired)
    }

    /// Lets a server that has sent its last response run for a moment, if it still holds a session-level lock
    /// and [`CLOSING_TIME_MAX`] has not passed. Returns whether it did.
    fn await_late_close(&mut self, process: usize) -> Result<bool, Halt> {
        if !self.policy.awaits_late_close {
            return Ok(false);
        }
        let mut holds_lock = false;
        for at in self.connections_of(process) {
            let connection = &self.connections[at];
            let is_open = connection.backend.is_some() && !connection.is_orphan;
            if is_open && connection.is_ready() && connection.is_idle() {
                holds_lock |= self.database.dbms.held_resource(self, at)?.is_some();
            }
        }
        let since = &mut self.members[process].server.holds_lock_since;
        if !holds_lock {
            if since.is_some() {
                self.histories.leave_out(Leftover::late_close());
            }
            return Ok(false);
        }
        if since.get_or_insert_with(Instant::now).elapsed() > CLOSING_TIME_MAX {
            return Ok(false);
        }
        self.sleep(CLOSING_INTERVAL)?;
        self.feed(process, Input::Wait, false)?;
        Ok(true)
    }

    /// Does the work for an idle HTTP server that needs no decision of the scheduler. It ends the
    /// server's part in the run once all requests are answered, and sends the request of a server
    /// that has only one. Returns whether it has done anything.
    pub(crate) fn drive_server(&mut self, process: usize) -> Result<bool, Halt> {
        let member = &self.members[process];
        if member.server.state.is_none() || member.phase != Phase::Asleep {
            return Ok(false);
        }
        // If the caller controls the timers, they may start more work after the response. In that
        // case `wake` stops the server, once its timers have no more effect.
        if self.has_responded(process) && !self.policy.controls_timers {
            if self.keeps_servers() && self.dismiss_server(process)? {
                return Ok(true);
            }
            return Ok(self.await_late_close(process)? || self.feed(process, Input::Stop, true)?);
        }
        let may_send = self.policy.tries_order() && !self.holds_requests;
        match self.arrivals(process) {
            [title] if may_send && member.server.has_sole_request => {
                self.send_request(process, Arc::clone(title)).map(|()| true)
            }
            _ => Ok(false),
        }
    }
}
