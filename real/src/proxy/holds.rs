//! The operations with which the caller of a run holds back the traffic of a connection, and releases
//! it. The flags that record those holds are private to the proxy.

use super::Halt;
use super::execution::Execution;

impl Execution<'_> {
    /// Keeps the replies on the connection `at` from its client.
    pub(crate) fn hold_replies(&mut self, at: usize) {
        self.connections[at].withholds_reply = true;
    }

    /// Keeps the replies from every program that is connected to the server. A program that is still
    /// logging in gets its replies.
    pub(crate) fn hold_replies_of_programs(&mut self) {
        for connection in &mut self.connections {
            let is_program = self.members[connection.process].is_program();
            connection.withholds_reply =
                is_program && !connection.is_orphan && connection.backend.is_some();
        }
    }

    /// Lets a process get the replies on all its connections, and waits until it has reacted.
    pub(crate) fn release_replies(&mut self, process: usize) -> Result<(), Halt> {
        for at in self.connections_of(process) {
            self.connections[at].withholds_reply = false;
        }
        self.settle()
    }

    /// Gives a program what has arrived on the connection `at` so far, and holds back all later replies.
    /// Returns whether the server has closed the connection.
    pub(crate) fn release_arrived_replies(&mut self, at: usize) -> Result<bool, Halt> {
        self.reveal_termination(at);
        let connection = &mut self.connections[at];
        connection.pump();
        let is_closed = connection.backend.as_ref().is_none_or(|it| it.is_closed);
        connection.withholds_reply = false;
        self.flush(at)?;
        self.hold_replies(at);
        self.settle().map(|()| is_closed)
    }

    /// Lets the client of the connection `at` find out that its idle session has been
    /// [terminated](Self::kill_session), if it has.
    pub(crate) fn reveal_termination(&mut self, at: usize) {
        self.connections[at].withholds_termination = false;
    }

    /// Sets whether the request on the connection `at` stays in the queue of the pooler until the caller
    /// chooses a server connection for it.
    pub(crate) fn set_awaits_route(&mut self, at: usize, awaits_route: bool) {
        self.connections[at].awaits_route = awaits_route;
    }

    /// Sets whether other sessions proceed while the request on the connection `at` is executing.
    pub(crate) fn set_racing(&mut self, at: usize, is_racing: bool) {
        self.connections[at].is_racing = is_racing;
    }

    /// Declares that the request on the connection `at` runs although its client has given up on it.
    pub(crate) fn mark_late(&mut self, at: usize) {
        self.connections[at].is_late = true;
    }

    /// Lets a new connection take the index `at`, if the client and the session of that connection have both
    /// ended. Returns whether they have.
    pub(crate) fn vacate(&mut self, at: usize) -> bool {
        let connection = &mut self.connections[at];
        connection.is_vacant =
            connection.is_orphan && connection.backend.is_none() && connection.running.is_none();
        connection.is_vacant
    }

    /// Ends every hold of the caller: on replies, reports, cancel requests, routes, suspended backends and
    /// the starts of programs. The caller must then [`settle`](Self::settle) the run.
    pub(crate) fn release_everything(&mut self) -> Result<(), Halt> {
        self.suspended.resume(|_| true);
        self.holds_reports = false;
        self.holds_cancellations = false;
        for process in 0..self.members.len() {
            self.release_reports(process, usize::MAX)?;
            self.start_late(process)?;
        }
        for at in 0..self.connections.len() {
            self.set_racing(at, false);
            self.set_awaits_route(at, false);
            self.reveal_termination(at);
            self.release_cancellation(at)?;
            self.connections[at].withholds_reply = false;
        }
        Ok(())
    }
}
