//! Runs programs at their own pace, and tells the caller which statements they send.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::TransactionStatus;
use rowlock_program::{ConnectionId, DatabaseUse, Denial, Exit, Files, Instance, Program};

use super::connection::Connection;
use super::driver::{Input, ProgramDriver};
use super::execution::Execution;
use super::process::Member;
use super::{Halt, ProxyError, check_interrupt};
use crate::client;

/// A database on which programs run at their own pace. The proxy forwards their requests in the
/// order in which they arrive, but only during calls of [`advance`](Self::advance). Dropping this
/// value kills the programs.
pub struct Live<'a> {
    pub(crate) run: Execution<'a>,
}

impl std::fmt::Debug for Live<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Live").finish_non_exhaustive()
    }
}

/// Identifies a program of a [`Live`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgramId(usize);

/// Identifies a connection of a program of a [`Live`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId {
    /// The program.
    pub program: ProgramId,
    peer: ConnectionId,
}

impl SessionId {
    pub(super) fn of(connection: &Connection) -> SessionId {
        SessionId {
            program: ProgramId(connection.process),
            peer: connection.peer,
        }
    }
}

/// A statement that a program has sent, and that the server has not received yet.
#[derive(Clone, Debug)]
pub struct Sent {
    /// The connection on which the program has sent the statement.
    pub session: SessionId,
    /// The client's TCP port of the connection, or `None` if the program has closed the connection.
    pub port: Option<u16>,
    /// The SQL text of the statement.
    pub sql: Arc<str>,
    /// Whether the statement is only being prepared. If so, it is reported a second time when it is
    /// executed.
    pub is_prepared_only: bool,
}

/// A callback that sees each statement before the proxy forwards it to the server. It must not call
/// [`advance`](Live::advance).
type Inspect<'a, 'b> = &'a mut dyn FnMut(&mut Live<'b>, &Sent);

impl<'a> Live<'a> {
    /// Adds a program, which starts in the next call of [`advance`](Self::advance). It can reach only
    /// the database and its services.
    pub fn add(&mut self, label: &str, program: Program, files: Files) -> ProgramId {
        let run = &mut self.run;
        let program = program.speaking(run.database.dbms.info().protocol);
        let mut driver = ProgramDriver::new(label.into(), program, None);
        driver.is_setup = true;
        driver.is_free = true;
        driver.files = files;
        run.members
            .push(Member::unchecked(label.into(), driver, run.database));
        ProgramId(run.members.len() - 1)
    }

    /// Forwards what the programs and the server have sent, without waiting. Calls `inspect` before
    /// it forwards a statement to the server. Returns whether anything has happened.
    ///
    /// # Errors
    /// See [`ProxyError`]. If the caller interrupts the run, the error is
    /// [`ProxyError::Unsupported`].
    pub fn advance(&mut self, inspect: Inspect<'_, 'a>) -> Result<bool, ProxyError> {
        self.forward(inspect).map_err(Halt::into_error)
    }

    fn forward(&mut self, inspect: Inspect<'_, 'a>) -> Result<bool, Halt> {
        let run = &mut self.run;
        check_interrupt(run.interrupt)?;
        let mut is_active = run.pump() | run.deliver()?;
        for process in 0..run.members.len() {
            is_active |= run.feed(process, Input::Wait, true)?;
        }
        for at in 0..run.connections.len() {
            if self.run.connections[at].running.is_some() {
                continue;
            }
            is_active |= self.run.read_request(at)?;
            if let Some(sent) = self.held_statement(at) {
                inspect(self, &sent);
            }
            let connection = &mut self.run.connections[at];
            if let Some(request) = connection.held.take() {
                connection.start(request);
            } else if connection.is_orphan && connection.frontend.buffer.is_empty() {
                self.run.close_backend(at)?;
            }
        }
        let run = &mut self.run;
        // Some applications open a connection for each of thousands of requests.
        run.connections
            .retain(|c| !c.is_orphan || c.backend.is_some() || !c.frontend.buffer.is_empty());
        run.events.clear();
        run.observations.clear();
        Ok(is_active)
    }

    fn held_statement(&mut self, at: usize) -> Option<Sent> {
        let connection = &self.run.connections[at];
        let request = connection.held.as_ref()?;
        let executed = request.statement.as_ref().map(|statement| &statement.sql);
        let session = SessionId::of(connection);
        Some(Sent {
            session,
            sql: Arc::clone(executed.or(request.analyzes.as_ref())?),
            is_prepared_only: executed.is_none(),
            port: self.instance(session.program)?.client_port(session.peer),
        })
    }

    /// Returns the connections that are in a transaction block.
    pub fn transactions(&self) -> Vec<SessionId> {
        let all = self.run.connections.iter();
        let open = all.filter(|c| c.status != TransactionStatus::Idle && c.backend.is_some());
        open.map(SessionId::of).collect()
    }

    /// Returns the fixed TCP ports on which a program has asked to listen, each with the port that
    /// it has got instead. See [`Instance::moved_ports`].
    pub fn moved_ports(&mut self, program: ProgramId) -> Vec<(u16, u16)> {
        self.instance(program)
            .map(|instance| instance.moved_ports())
            .unwrap_or_default()
    }

    /// Waits for `timeout`, or until the server has sent something.
    pub fn wait(&self, timeout: Duration) {
        let busy = self.run.connections.iter().filter(|c| c.is_busy());
        let backends = Vec::from_iter(busy.filter_map(|c| c.backend.as_ref()));
        if backends.is_empty() {
            std::thread::sleep(timeout);
        } else {
            client::wait(backends, timeout);
        }
    }

    /// Returns whether a program has sent a request whose reply it has not received.
    pub fn awaits_server(&self, program: ProgramId) -> bool {
        self.run.has_outstanding(program.0)
    }

    /// Returns the [client's port](Sent::port) of each connection on which a program is waiting for
    /// a reply of the database server.
    pub fn awaiting_ports(&mut self, program: ProgramId) -> Vec<Option<u16>> {
        let connections = self
            .run
            .connections
            .iter()
            .filter(|c| c.process == program.0);
        let awaiting = connections.filter(|c| c.running.is_some() || !c.frontend.buffer.is_empty());
        let peers = Vec::from_iter(awaiting.map(|c| c.peer));
        let instance = self.instance(program);
        Vec::from_iter(
            peers
                .into_iter()
                .map(|peer| instance.as_ref()?.client_port(peer)),
        )
    }

    /// Returns whether a program can continue only on input or on a timer.
    pub fn is_idle(&mut self, program: ProgramId) -> bool {
        // An error can be ignored here, because the next call of `advance` reports it.
        self.instance(program)
            .is_some_and(|instance| instance.is_idle().unwrap_or(false))
    }

    /// Returns which kind of database a program has been seen to use so far, for example whether it
    /// has connected to the proxy.
    pub fn database_use(&mut self, program: ProgramId) -> DatabaseUse {
        self.instance(program)
            .map_or(DatabaseUse::Unknown, |instance| instance.database_use())
    }

    /// Declares that a program has finished starting. From now on, the run is invalid if the
    /// program attempts a change that Rowlock denies, such as a write to a protected file. During
    /// startup that is tolerated, because runtimes try to write logs and caches that they do not
    /// need. See [`Instance::begin_work`].
    pub fn begin_work(&mut self, program: ProgramId) {
        if let Some(instance) = self.instance(program) {
            instance.begin_work();
        }
    }

    /// Returns the distinct operations that a program has attempted and that its confinement has
    /// denied, such as connections to other services, in order.
    pub fn denials(&mut self, program: ProgramId) -> Vec<Denial> {
        self.instance(program)
            .map(|instance| instance.denials())
            .unwrap_or_default()
    }

    /// Returns the handle to a program's operating system process, or `None` if the program has not
    /// started.
    pub fn instance(&mut self, program: ProgramId) -> Option<&mut Instance> {
        self.run.members[program.0].instance_mut()
    }

    /// Returns how a program has ended, if it has.
    pub fn exit(&self, program: ProgramId) -> Option<&Exit> {
        self.run.members[program.0].exit.as_ref()
    }

    /// Returns whether a program has ended, or has succeeded and left only background processes.
    pub fn has_returned(&mut self, program: ProgramId) -> bool {
        self.exit(program).is_some() || self.instance(program).is_some_and(Instance::has_succeeded)
    }

    /// Returns the end of what a program has printed.
    pub fn output(&mut self, program: ProgramId) -> String {
        self.run.log(program.0).unwrap_or_default()
    }
}
