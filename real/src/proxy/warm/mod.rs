//! Keeps HTTP servers running from one run to the next, with their connections.
//!
//! A run borrows a *pair* of instances, and returns each that is idle when the run ends. The next run
//! starts another in place of one that is missing. Rows and files are reset, but memory is not:
//! [`search`](crate::search) has to notice if that matters. Their timers are
//! [virtual](rowlock_program::Program::with_virtual_timers), so the statements of a run are those of its requests.

mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::Isolation;
use rowlock_model::http::Request;
use rowlock_model::rewrite::Rewriter;
use rowlock_program::{Exit, Files, Instance};
use rowlock_scenarios::Case;

pub(crate) use self::session::SessionState;
use super::Halt;
use super::connection::Connection;
use super::execution::{Execution, Observation, Startup};
use super::process::Phase;

/// The servers that are kept for one database.
#[derive(Debug, Default)]
pub(crate) struct WarmServers {
    /// The pair without a stack logger, and the pair with one.
    pairs: [Pair; 2],
    sequences: PooledSequences,
}

/// The sequences from which a server takes blocks of keys, as Hibernate does. If one were rewound, both
/// instances could get the same block.
#[derive(Debug, Default, PartialEq, Eq)]
enum PooledSequences {
    #[default]
    Unknown,
    Absent,
    /// A JSON object with the highest value of each.
    At(String),
}

/// Two instances of a server that see the same files.
#[derive(Debug, Default)]
pub(crate) struct Pair {
    pub(crate) seats: [Seat; 2],
    files: Files,
}

/// An instance, unless it has yet to start or a run has it, with its connections and logins.
#[derive(Debug, Default)]
pub(crate) struct Seat {
    instance: Option<Instance>,
    connections: Vec<Connection>,
    /// The isolation level and the fix with which its sessions were last used.
    isolation: Option<Isolation>,
    rewriter: Option<Arc<dyn Rewriter>>,
    /// The number of unscheduled services that it has used while it started.
    services: usize,
    pub(crate) logins: Logins,
    /// Whether it has handled a request that may have used up an allowance, or filled a cache.
    pub(crate) has_served: bool,
}

/// The requests that an instance has got in order to log in, and the credentials in its responses.
#[derive(Default)]
pub(crate) struct Logins {
    /// The numbers of those requests in the recording.
    pub(crate) sent: BTreeSet<usize>,
    /// The value that takes the place of each recorded credential.
    pub(crate) replacements: BTreeMap<String, String>,
}

/// Omits the credentials.
impl std::fmt::Debug for Logins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Logins").finish_non_exhaustive()
    }
}

impl Logins {
    /// Returns a recorded request with the credentials of this instance.
    fn apply(&self, request: &Request) -> Request {
        let mut request = request.clone();
        let headers = request.headers.iter_mut().map(|(_, value)| value);
        for text in headers.chain([&mut request.body]) {
            for (recorded, current) in &self.replacements {
                *text = text.replace(recorded, current);
            }
        }
        request
    }
}

impl Pair {
    /// Returns whether any of its instances is running.
    pub(crate) fn is_running(&self) -> bool {
        self.seats.iter().any(|seat| seat.instance.is_some())
    }

    /// Undoes the changes to its files, and empties the seats whose instances are gone.
    pub(crate) fn reset(&mut self) {
        for seat in &mut self.seats {
            if !seat.instance.as_mut().is_some_and(Instance::is_running) {
                *seat = Seat::default();
            }
        }
        if !self.is_running() || self.files.roll_back().is_err() {
            *self = Pair::default();
        }
    }
}

impl WarmServers {
    /// Returns the pair for the runs that have a stack logger, or for the others.
    pub(crate) fn pair(&mut self, logs_stacks: bool) -> &mut Pair {
        &mut self.pairs[usize::from(logs_stacks)]
    }

    /// Returns every seat.
    pub(crate) fn seats(&mut self) -> impl Iterator<Item = &mut Seat> {
        self.pairs.iter_mut().flat_map(|pair| &mut pair.seats)
    }

    /// Returns whether generated keys differ between two runs of the same order.
    pub(crate) fn has_pooled_sequences(&self) -> bool {
        matches!(self.sequences, PooledSequences::At(_))
    }

    /// Takes all sessions out of a database that is about to be replaced.
    pub(super) fn detach_sessions(&mut self) {
        for seat in self.seats() {
            let mut connections = seat.connections.iter_mut();
            if connections.try_for_each(Connection::detach).is_err() {
                *seat = Seat::default();
            }
        }
    }
}

impl Execution<'_> {
    /// Returns whether its processes are servers that outlive it.
    pub(crate) fn keeps_servers(&self) -> bool {
        matches!(self.policy.startup, Startup::Kept { .. })
    }

    /// Returns the index of the seat that a process has in its pair.
    fn seat_of(&self, process: usize) -> usize {
        let is_exchanged = self.policy.startup == Startup::Kept { is_exchanged: true };
        process ^ usize::from(is_exchanged)
    }

    /// Gives the processes, which have not been started, the instances of the pair.
    pub(super) fn borrow_servers(&mut self, case: &Case) -> Result<(), Halt> {
        self.advance_pooled_sequences();
        let database = self.database;
        let mut servers = database.servers.borrow_mut();
        let pair = servers.pair(self.policy.logs_stacks);
        pair.reset();
        for (process, spec) in case.processes.iter().enumerate() {
            let seat = &mut pair.seats[self.seat_of(process)];
            let first = self.connections.len();
            for mut connection in seat.connections.drain(..) {
                connection.begin_run(process);
                self.connections.push(connection);
            }
            let member = &mut self.members[process];
            member.server.is_warm = seat.instance.is_some();
            if let Some(instance) = &mut seat.instance {
                let requests = spec.http_requests().iter();
                instance.serve_next(&Vec::from_iter(
                    requests.map(|request| seat.logins.apply(request)),
                ));
            }
            if let Some(driver) = member.driver_mut() {
                driver.instance = seat.instance.take();
                driver.files = pair.files.clone();
            }
            let isolation = seat.isolation.replace(spec.isolation);
            let rewriter = std::mem::replace(&mut seat.rewriter, self.policy.rewriter.clone());
            for at in first..self.connections.len() {
                self.resume_session(at, isolation, rewriter.as_deref())
                    .map_err(Halt::server("cannot resume a session"))?;
            }
        }
        Ok(())
    }

    /// Prepares for the requests, once the servers have started and are idle.
    pub(crate) fn begin_warm_run(&mut self) {
        self.advance_pooled_sequences();
        let mut servers = self.database.servers.borrow_mut();
        let pair = servers.pair(self.policy.logs_stacks);
        let mut has_started = false;
        for (process, member) in self.members.iter().enumerate() {
            if let Some(instance) = member.instance().filter(|_| !member.server.is_warm) {
                pair.seats[self.seat_of(process)].services = instance.unscheduled_services().len();
                has_started = true;
            }
        }
        // A server may need the files that it has written while it started.
        if has_started {
            pair.files.checkpoint();
        }
    }

    /// Takes the sequences that [`PooledSequences`] describes to the highest values that they have had.
    pub(crate) fn advance_pooled_sequences(&mut self) {
        let sql = self.database.dbms.info().advance_sequences;
        let Some(sql) = sql.filter(|_| self.keeps_servers()) else {
            return;
        };
        let sequences = &mut self.database.servers.borrow_mut().sequences;
        let highest = match sequences {
            PooledSequences::Unknown => "{}",
            PooledSequences::Absent => return,
            PooledSequences::At(highest) => highest,
        };
        let args = [rowlock_model::Value::text(highest)];
        if let Ok(result) = self.observer.query(sql, &args) {
            *sequences = match result.scalar().and_then(|value| value.as_str()) {
                Some(highest) => PooledSequences::At(highest.to_owned()),
                None => PooledSequences::Absent,
            };
        }
    }

    /// Ends the part of a server that has responded, and leaves it running. Returns false if it has to be
    /// stopped instead, because only that releases its locks.
    pub(super) fn dismiss_server(&mut self, process: usize) -> Result<bool, Halt> {
        for at in self.connections_of(process) {
            let connection = &self.connections[at];
            if !connection.is_orphan
                && connection.was_released
                && self.database.dbms.held_resource(self, at)?.is_some()
            {
                return Ok(false);
            }
        }
        let member = &mut self.members[process];
        member.phase = Phase::Ended;
        member.exit = Some(Exit::Success);
        self.observations.push(Observation::Ended(process));
        Ok(true)
    }

    /// Returns the servers to the pair, unless the run has left something in them that would affect the next.
    pub(super) fn return_servers(&mut self) {
        self.advance_pooled_sequences();
        let database = self.database;
        let mut servers = database.servers.borrow_mut();
        let pair = servers.pair(self.policy.logs_stacks);
        for process in 0..self.members.len() {
            let seat = &mut pair.seats[self.seat_of(process)];
            let indexes = self.connections_of(process);
            let open = Vec::from_iter(indexes.filter(|at| !self.connections[*at].is_orphan));
            let state = self.members[process].server.state.as_ref();
            let is_idle = state.is_some_and(|state| state.is_unoccupied())
                && !self.has_outstanding(process)
                && open.iter().all(|at| self.connections[*at].is_idle());
            // Its denials and the services that it has used would count in every later run.
            let is_reusable = |instance: &mut Instance| {
                is_idle
                    && instance.is_running()
                    && !instance.denials().iter().any(|denial| denial.ends_run())
                    && instance.unscheduled_services().len() == seat.services
            };
            let driver = self.members[process].driver_mut();
            seat.instance = driver.and_then(|driver| driver.instance.take_if(is_reusable));
            for at in open.into_iter().filter(|_| seat.instance.is_some()) {
                let connection = &mut self.connections[at];
                let closed = Connection::new(process, connection.peer);
                seat.connections.push(std::mem::replace(connection, closed));
            }
        }
    }

    /// Returns the number of a connection, assigning it if necessary.
    ///
    /// A pool hands out other connections in each run. So a connection gets a number whenever it begins a
    /// transaction, which is the lowest that no other transaction of its process has.
    pub(super) fn assign_number(&mut self, at: usize) -> usize {
        let others = self.connections_of(self.connections[at].process);
        let others = others.map(|other| &self.connections[other]);
        let taken = Vec::from_iter(others.filter(|c| c.is_active()).filter_map(|c| c.number));
        let free = (0..=taken.len()).find(|number| !taken.contains(number));
        *self.connections[at]
            .number
            .get_or_insert(free.unwrap_or_default())
    }

    /// Numbers the connections that wait for the scheduler, in an order that does not depend on the pool.
    pub(super) fn assign_numbers(&mut self) {
        let connections = &self.connections;
        let all = 0..connections.len();
        let mut active = Vec::from_iter(all.filter(|at| connections[*at].is_active()));
        active.sort_by_key(|at| connections[*at].held.as_ref().map(|held| held.step().sql));
        for at in active {
            self.assign_number(at);
        }
    }

    /// Returns the position of a connection among those of its process, which is the same in every run.
    pub(crate) fn position_of(&self, at: usize) -> Option<usize> {
        let connection = &self.connections[at];
        let mut indexes = self.connections_of(connection.process);
        connection
            .number
            .or_else(|| indexes.position(|other| other == at))
    }

    /// Returns the connection that has a move, and this [position](Self::position_of).
    pub(crate) fn connection_at(&self, process: usize, position: usize) -> Option<usize> {
        self.connections_of(process)
            .find(|at| self.connections[*at].is_active() && self.position_of(*at) == Some(position))
    }
}

impl Connection {
    /// Returns whether it has a request or a transaction that is part of the run.
    fn is_active(&self) -> bool {
        let has_request = self.held.is_some() || self.running.is_some();
        let has_transaction = self.backend.is_some() && !self.is_idle();
        has_request || has_transaction || self.awaits_close
    }

    /// Forgets its part in the last run.
    pub(crate) fn begin_run(&mut self, process: usize) {
        self.process = process;
        self.label = None;
        self.number = None;
        self.was_released = false;
        self.has_finished = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_gets_the_credentials_of_its_instance() {
        let logins = Logins {
            replacements: [("recorded".to_owned(), "new".to_owned())].into(),
            ..Logins::default()
        };
        let request = logins.apply(&Request {
            title: "POST /".into(),
            method: "POST".to_owned(),
            path: "/".to_owned(),
            headers: vec![("Cookie".to_owned(), "a=1; sid=recorded".to_owned())],
            body: "csrf=recorded".to_owned(),
        });
        assert_eq!(request.headers[0].1, "a=1; sid=new");
        assert_eq!(request.body, "csrf=new");
    }
}
