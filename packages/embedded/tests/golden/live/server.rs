//! Runs commands on a real PostgreSQL, MySQL or MariaDB server.

use std::time::{Duration, Instant};

use rowlock_embedded::{Dialect, Isolation, ServerVersion, SessionId};
use rowlock_real::{LiveHarness, Sandbox, Target};
use rowlock_scenarios::harness::{Completion, Harness, MySqlClient};

use super::innodb;
use crate::Result;
use crate::output::{Output, Status, Wait};
use crate::script::{Action, Step, is_innodb};

/// How long to wait for a statement that the script expects to complete, but that the server still
/// reports as blocked. Timeouts and deadlock detection take real time. The wait must end, because
/// the server may differ from the script. A statement that is merely slow is awaited without limit.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the server on which the scripts of a dialect were recorded, or another version.
pub(super) fn start(dialect: Dialect, other: Option<ServerVersion>) -> Result<LiveHarness> {
    let target = Target::from(other.unwrap_or(crate::recorded_version(dialect)));
    // The scripts record what a superuser sees.
    Ok(LiveHarness::open_with(&target, Sandbox::Off)?)
}

/// Returns the sessions that PostgreSQL aborts because of a deadlock.
pub(super) fn deadlock_victims(output: &Output) -> impl Iterator<Item = &str> {
    let is_deadlock = |status: &Status| status.error().is_some_and(|e| &*e.code == "40P01");
    let resumed = output.resumed.iter();
    resumed.filter_map(move |(name, status)| is_deadlock(status).then_some(name.as_str()))
}

/// Runs commands in an empty database and returns their output.
///
/// The expected output is used only to plan deadlock victims and to decide how long to wait for a
/// blocked statement.
pub(super) fn run(harness: &mut LiveHarness, steps: &[(Step, Output)]) -> Result<Vec<Output>> {
    let dialect = harness.dialect();
    if is_innodb(dialect) {
        innodb::reset(harness)?;
    } else {
        harness.reset(&[])?;
    }
    let victims = steps
        .iter()
        .flat_map(|(_, output)| deadlock_victims(output));
    let mut run = Run {
        harness,
        dialect,
        level: None,
        victims: victims.collect(),
        names: Vec::new(),
        connections: Vec::new(),
        waiting: Vec::new(),
    };
    if is_innodb(dialect) {
        let session = run.session("purge blocker")?;
        innodb::prevent_purge(run.harness, session)?;
    }
    let outputs = steps
        .iter()
        .map(|(step, expected)| run.step(step, expected));
    let outputs = outputs.collect();
    if is_innodb(dialect) {
        // The harness resets only the sessions of its own database.
        for session in run.sessions() {
            run.harness.terminate(session)?;
        }
    }
    outputs
}

/// The state of a script on a server.
struct Run<'a> {
    harness: &'a mut LiveHarness,
    dialect: Dialect,
    /// The isolation level of new sessions.
    level: Option<Isolation>,
    /// The sessions that will be deadlock victims.
    victims: Vec<&'a str>,
    /// The name of each session, in connection order.
    names: Vec<String>,
    /// The connection ID of each session on MySQL and MariaDB, with its name.
    connections: Vec<(i64, String)>,
    /// The blocked sessions, longest-waiting first.
    waiting: Vec<SessionId>,
}

impl Run<'_> {
    fn sessions(&self) -> Vec<SessionId> {
        (0..=u8::MAX)
            .map(SessionId)
            .take(self.names.len())
            .collect()
    }

    fn name(&self, session: SessionId) -> &str {
        &self.names[usize::from(session.0)]
    }

    /// Returns the session with this name, opening it if necessary.
    fn session(&mut self, name: &str) -> Result<SessionId> {
        if let Some(session) = self.sessions().into_iter().find(|s| self.name(*s) == name) {
            return Ok(session);
        }
        let session = self.harness.connect(name, self.level)?;
        self.names.push(name.to_owned());
        if is_innodb(self.dialect) {
            let id = innodb::configure_session(self.harness, session)?;
            self.connections.push((id, name.to_owned()));
        } else if self.victims.contains(&name) {
            let mut victims = self.sessions();
            victims.retain(|session| self.victims.contains(&self.name(*session)));
            self.harness.plan_victims(&victims)?;
        }
        Ok(session)
    }

    fn step(&mut self, step: &Step, expected: &Output) -> Result<Output> {
        let mut output = Output::default();
        match &step.action {
            Action::Send(name, statement) => {
                let session = self.session(name)?;
                if self.waiting.contains(&session) {
                    output.status = Some(Status::NotSent);
                    return Ok(output);
                }
                hold(self.harness, &self.waiting)?;
                self.harness.send(session, statement)?;
                self.waiting.push(session);
                self.collect(&mut output)?;
                if matches!(expected.status, Some(Status::Done(..))) {
                    self.await_completion(session, &mut output)?;
                }
                let resumed_index = output.resumed.iter().position(|(other, _)| other == name);
                output.status = Some(match resumed_index {
                    Some(index) => output.resumed.remove(index).1,
                    None => {
                        let wait = self.waits()?.into_iter().find(|(other, _)| other == name);
                        Status::Blocked(wait.map(|(_, wait)| wait).unwrap_or_default())
                    }
                });
            }
            Action::Kill(name) => {
                let session = self.session(name)?;
                hold(self.harness, &self.waiting)?;
                self.harness.terminate(session)?;
                self.await_completion(session, &mut output)?;
                output.resumed.retain(|(other, _)| other != name);
            }
            Action::Clock(duration) => self.harness.advance(*duration)?,
            Action::Level(level) => self.level = Some(*level),
            Action::FoundRows => self.harness.count_found_rows(true),
            Action::Waits => output.waits = self.waits()?,
            Action::Locks => output.locks = innodb::locks(self.harness, &self.connections)?,
            Action::Granularity(_) => {}
            Action::Continue(_) => return Err("a real server cannot pause a statement".into()),
        }
        self.resume_waiters(step, expected, &mut output)?;
        Ok(output)
    }

    /// Waits until every session is idle, blocked or held, and records the completed statements.
    fn collect(&mut self, output: &mut Output) -> Result<()> {
        for Completion { session, result } in self.harness.settle(None)? {
            self.waiting.retain(|other| *other != session);
            let name = self.name(session).to_owned();
            output.resumed.push((name, Status::Done(result, 0)));
        }
        Ok(())
    }

    /// Waits, for a limited time, until a session is no longer blocked.
    fn await_completion(&mut self, session: SessionId, output: &mut Output) -> Result<()> {
        let deadline = Instant::now() + COMPLETION_TIMEOUT;
        while self.waiting.contains(&session) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
            self.collect(output)?;
        }
        Ok(())
    }

    /// Lets the waiters resume. On PostgreSQL they were held during the command and are released
    /// one at a time, in the order of the script language. MySQL and MariaDB cannot hold a waiter.
    fn resume_waiters(&mut self, step: &Step, expected: &Output, out: &mut Output) -> Result<()> {
        let mut expected = expected.resumed.iter();
        loop {
            if let Some(session) = self.next_unblocked(step)? {
                self.hold_others(session)?;
                self.collect(out)?;
                // A session that blocks again moves to the end of the queue.
                self.waiting.sort_by_key(|other| *other == session);
            } else if let Some((name, _)) = expected.next() {
                let session = self.session(name)?;
                self.hold_others(session)?;
                self.await_completion(session, out)?;
            } else {
                hold(self.harness, &[])?;
                return self.collect(out);
            }
        }
    }

    /// Returns the held session that resumes next, among those that were granted their lock.
    fn next_unblocked(&mut self, step: &Step) -> Result<Option<SessionId>> {
        if self.dialect != Dialect::Postgres {
            return Ok(None);
        }
        let blocked = self.harness.blocked()?;
        let waiting = self.waiting.iter().copied();
        let unblocked = waiting.filter(|session| blocked.iter().all(|b| b.session != *session));
        Ok(unblocked.min_by_key(|session| step.first.as_deref() != Some(self.name(*session))))
    }

    fn hold_others(&mut self, session: SessionId) -> Result<()> {
        let mut others = self.waiting.clone();
        others.retain(|other| *other != session);
        hold(self.harness, &others)
    }

    /// Returns the blocked sessions as the server reports them.
    fn waits(&mut self) -> Result<Vec<(String, Wait)>> {
        let blocked = self.harness.blocked()?.into_iter();
        let name = |session| self.name(session).to_owned();
        let waits = blocked.map(|blocked| {
            let wait = Wait {
                blockers: blocked.blockers.into_iter().map(name).collect(),
                object: None,
            };
            (name(blocked.session), wait)
        });
        Ok(waits.collect())
    }
}

/// Keeps these sessions from resuming, if the server allows that.
fn hold(harness: &mut LiveHarness, sessions: &[SessionId]) -> Result<()> {
    Ok(harness.waiters().map_or(Ok(()), |w| w.hold(sessions))?)
}
