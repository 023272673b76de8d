//! Sends requests to the programs that are HTTP servers, and keeps their responses.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::client_action::ClientAction;
use rowlock_model::http::Response;
use rowlock_model::schedule::Choice;
use rowlock_oracle::Answer;
use rowlock_program::{Instance, ServerState};
use rowlock_scenarios::scenario::Process;

use super::Halt;
use super::driver::Input;
use super::execution::Execution;
use super::process::Phase;

/// The state of a process as an HTTP server. It stays empty for any other process.
#[derive(Debug, Default)]
pub(crate) struct Server {
    pub(crate) state: Option<ServerState>,
    /// Whether it has been running since an earlier run.
    pub(crate) is_warm: bool,
    has_sole_request: bool,
    pub(crate) responses: Vec<Response>,
    /// Each response as the judge sees it, interpreted at the time of its arrival.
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

    /// Stores and judges the responses that have just arrived. Describes the first unhandled error.
    pub(crate) fn record(&mut self, responses: &[Response]) -> Option<String> {
        let judged = self.answers.len();
        self.responses.extend_from_slice(responses);
        self.answers
            .extend(responses.iter().map(Answer::of_response));
        self.failure(judged)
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
        self.attribute_file_step(process);
        self.feed(process, Input::Request(title), true).map(drop)
    }

    /// Returns whether a process is a server that has answered all its requests, and awaits no reply.
    pub(crate) fn has_responded(&self, process: usize) -> bool {
        let state = self.members[process].server.state.as_ref();
        state.is_some_and(|state| state.has_responded()) && !self.has_outstanding(process)
    }

    /// Lets [time pass](Instance::pass_time) for the servers that have yet to listen or to respond.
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

    /// Does [`Instance::expire_imminent_timer`], and waits until the server has reacted.
    pub(crate) fn expire_imminent_timer(&mut self, process: usize) -> Result<bool, Halt> {
        let instance = self.members[process].instance_mut();
        let has_expired = instance.is_some_and(Instance::expire_imminent_timer);
        if has_expired {
            self.feed(process, Input::Wait, true)?;
            self.settle()?;
        }
        Ok(has_expired)
    }

    /// Does what an idle server needs that is not a choice. Returns whether there was anything.
    pub(crate) fn drive_server(&mut self, process: usize) -> Result<bool, Halt> {
        let member = &self.members[process];
        if member.server.state.is_none() || member.phase != Phase::Asleep {
            return Ok(false);
        }
        // Timers may start more work. A server on which they no longer do is stopped by `wake`.
        if self.has_responded(process) && !self.policy.controls_timers {
            if self.keeps_servers() && self.dismiss_server(process)? {
                return Ok(true);
            }
            return self.feed(process, Input::Stop, true);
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
