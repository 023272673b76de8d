//! Runs programs at their own pace, and tells the caller which statements they send.

use std::sync::Arc;
use std::time::Duration;

use rowlock_program::{DatabaseUse, Denial, Exit, Files, Instance, Program};

use super::execution::Execution;
use super::process::Member;
use super::runner::{Input, Runner};
use super::{Halt, ProxyError, check_interrupt, dump};
use crate::client;

/// A database with programs whose requests are released as they arrive, but only during
/// [`advance`](Self::advance). Dropping it kills the programs.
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

impl Live<'_> {
    /// Adds a program, which starts in the next call of [`advance`](Self::advance). It can reach only
    /// the database and its services.
    pub fn add(&mut self, label: &str, program: Program, files: Files) -> ProgramId {
        let run = &mut self.run;
        let program = program.speaking(run.database.protocol());
        let mut runner = Runner::new(label.into(), program, None, run.histories);
        runner.is_setup = true;
        runner.is_free = true;
        runner.files = files;
        run.members
            .push(Member::unchecked(label.into(), runner, run.database));
        ProgramId(run.members.len() - 1)
    }

    /// Forwards what the programs and the server have sent, without waiting. Adds each statement that
    /// it releases to `statements`. Returns whether anything has happened.
    ///
    /// # Errors
    /// See [`ProxyError`]. An interrupt is reported as unsupported.
    pub fn advance(
        &mut self,
        statements: &mut Vec<(ProgramId, Arc<str>)>,
    ) -> Result<bool, ProxyError> {
        self.forward(statements).map_err(Halt::into_error)
    }

    fn forward(&mut self, statements: &mut Vec<(ProgramId, Arc<str>)>) -> Result<bool, Halt> {
        let run = &mut self.run;
        check_interrupt(run.interrupt)?;
        let mut is_active = run.pump() | run.deliver()?;
        for process in 0..run.members.len() {
            is_active |= run.feed(process, Input::Wait, true)?;
        }
        for at in 0..run.connections.len() {
            if run.connections[at].running.is_some() {
                continue;
            }
            is_active |= run.read_request(at)?;
            let connection = &mut run.connections[at];
            if let Some(request) = connection.held.take() {
                let sql = request.statement.iter().map(|s| Arc::clone(&s.sql));
                statements.extend(sql.map(|sql| (ProgramId(connection.process), sql)));
                connection.start(request, None);
            } else if connection.is_orphan && connection.frontend.buffer.is_empty() {
                run.close_backend(at)?;
            }
        }
        // Some applications open a connection for each of thousands of requests.
        run.connections
            .retain(|c| !c.is_orphan || c.backend.is_some() || !c.frontend.buffer.is_empty());
        run.events.clear();
        run.observations.clear();
        Ok(is_active)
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

    /// Returns whether a program can continue only on input or on a timer.
    pub fn is_idle(&mut self, program: ProgramId) -> bool {
        let runner = self.run.members[program.0].runner_mut();
        runner.is_none_or(Runner::is_idle)
    }

    /// Returns the database that a program has used so far.
    pub fn database_use(&mut self, program: ProgramId) -> DatabaseUse {
        self.instance(program)
            .map_or(DatabaseUse::Unknown, |instance| instance.database_use())
    }

    /// See [`Instance::begin_work`].
    pub fn begin_work(&mut self, program: ProgramId) {
        if let Some(instance) = self.instance(program) {
            instance.begin_work();
        }
    }

    /// Returns the distinct attempts of a program that were denied, in order.
    pub fn denials(&mut self, program: ProgramId) -> Vec<Denial> {
        self.instance(program)
            .map(|instance| instance.denials())
            .unwrap_or_default()
    }

    fn instance(&mut self, program: ProgramId) -> Option<&mut Instance> {
        self.run.members[program.0].runner_mut()?.instance.as_mut()
    }

    /// Returns how a program has ended, if it has.
    pub fn exit(&self, program: ProgramId) -> Option<&Exit> {
        self.run.members[program.0].exit.as_ref()
    }

    /// Returns whether a program has ended, or has succeeded and left only background processes.
    pub fn has_returned(&mut self, program: ProgramId) -> bool {
        let member = &mut self.run.members[program.0];
        member.exit.is_some() || member.runner_mut().is_some_and(Runner::has_succeeded)
    }

    /// Runs a query in a session of the proxy, and returns its rows as text.
    ///
    /// # Errors
    /// Fails if the query does, or if it has to wait for a lock.
    pub fn query(&mut self, sql: &str) -> Result<Vec<Vec<String>>, String> {
        dump::text_rows(&mut self.run.observer, sql)
    }

    /// Returns a dump of the schema.
    ///
    /// # Errors
    /// Fails unless the server is a temporary PostgreSQL, or if a dump would omit something.
    pub fn postgres_schema(&mut self) -> Result<String, String> {
        match self.run.database.mysql() {
            Some(_) => Err("the server is not PostgreSQL".to_owned()),
            None => {
                dump::dump_postgres(&mut self.run.observer, self.run.database.postgres(), false)
            }
        }
    }

    /// Returns the end of what a program has printed.
    pub fn output(&mut self, program: ProgramId) -> String {
        self.run.log(program.0).unwrap_or_default()
    }
}
