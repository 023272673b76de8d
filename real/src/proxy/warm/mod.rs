//! Keeps the application's HTTP servers running from one run to the next, with their database
//! connections, because starting a server is slow. Such a server is called *warm*.
//!
//! A run borrows a *pair* of instances, one for each of its two processes. When it ends, it returns
//! each instance that is idle. If an instance is missing, the next run starts a new one. Rows and
//! files are reset between runs, but the memory of an instance is not, so [`search`](crate::search)
//! has to detect whether that affects the results. The timers of the instances are
//! [virtual](rowlock_program::Program::with_virtual_timers), so a run has only the statements that
//! its HTTP requests cause, and none of background tasks.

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

/// The instances of the application's HTTP server that are kept running between the runs on one
/// database.
#[derive(Debug, Default)]
pub(crate) struct WarmServers {
    /// Two pairs of server instances. The pair at index 0 serves normal runs, and the pair at index
    /// 1 serves the runs that log call stacks.
    pairs: [Pair; 2],
    sequences: PooledSequences,
}

/// The known values of the sequences whose increment exceeds 1. An ORM such as Hibernate reserves a
/// block of keys from such a sequence, and keeps it in memory. If the reset between runs rewound
/// the sequence, two running instances could reserve the same block.
#[derive(Debug, Default, PartialEq, Eq)]
enum PooledSequences {
    #[default]
    Unknown,
    Absent,
    /// A JSON object that maps the OID of each such sequence to the highest value that it has
    /// reached.
    At(String),
}

/// Two instances of the application's HTTP server, one for each of the two requests of a race. They
/// share one private view of the file system.
#[derive(Debug, Default)]
pub(crate) struct Pair {
    pub(crate) seats: [Seat; 2],
    files: Files,
}

/// A slot for one instance of the application's HTTP server, in which the instance is kept between
/// runs with its database connections and its login state. The slot has no instance before one has
/// started, and while a run is using it.
#[derive(Debug, Default)]
pub(crate) struct Seat {
    instance: Option<Instance>,
    connections: Vec<Connection>,
    /// The isolation level that the instance's sessions had in their last run.
    isolation: Option<Isolation>,
    /// The candidate fix that was applied to the instance's statements in its last run, if any.
    rewriter: Option<Arc<dyn Rewriter>>,
    /// The number of services outside Rowlock's control that the instance has used during its
    /// startup. If it uses another one later, it is not kept for the next run.
    services: usize,
    pub(crate) logins: Logins,
    /// Whether the instance has handled a request that may have changed its memory, for example by
    /// counting toward a rate limit or by filling a cache.
    pub(crate) has_served: bool,
}

/// The login state of one instance of the application's HTTP server: the recorded login requests
/// that Rowlock has sent to it, and the credentials, such as session cookies, that it has returned.
#[derive(Default)]
pub(crate) struct Logins {
    /// The numbers, in the recording, of the login requests that have been sent to this instance.
    pub(crate) sent: BTreeSet<usize>,
    /// Maps each credential in the recording, such as a session cookie, to the credential that this
    /// instance has issued in its place.
    pub(crate) replacements: BTreeMap<String, String>,
}

/// Prints none of the fields, so that credentials do not appear in debug output.
impl std::fmt::Debug for Logins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Logins").finish_non_exhaustive()
    }
}

impl Logins {
    /// Returns a copy of a recorded request in which each recorded credential is replaced with the
    /// one that this server instance has issued.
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
    /// Returns whether at least one of the two slots contains a server instance.
    pub(crate) fn is_running(&self) -> bool {
        self.seats.iter().any(|seat| seat.instance.is_some())
    }

    /// Prepares the two server instances for the next run. This clears the slot of an instance that
    /// has exited, and undoes the changes that the last run has made to the files. If they cannot
    /// be undone, both instances are discarded.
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
    /// Returns the pair of server instances that logs call stacks if `logs_stacks` is true, and
    /// otherwise the normal pair.
    pub(crate) fn pair(&mut self, logs_stacks: bool) -> &mut Pair {
        &mut self.pairs[usize::from(logs_stacks)]
    }

    /// Returns the slots of all server instances, in both pairs.
    pub(crate) fn seats(&mut self) -> impl Iterator<Item = &mut Seat> {
        self.pairs.iter_mut().flat_map(|pair| &mut pair.seats)
    }

    /// Returns whether the database has sequences from which the running servers reserve blocks of
    /// keys. These are not rewound between runs, so generated keys differ even between two runs
    /// with the same order of statements.
    pub(crate) fn has_pooled_sequences(&self) -> bool {
        matches!(self.sequences, PooledSequences::At(_))
    }

    /// Detaches the sessions of all kept server instances from the database, which is about to be
    /// replaced. An instance whose sessions cannot be detached is discarded.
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
    /// Returns whether the processes of this run are HTTP servers that are kept running for later
    /// runs.
    pub(crate) fn keeps_servers(&self) -> bool {
        matches!(self.policy.startup, Startup::Kept { .. })
    }

    /// Returns which of the two kept server instances, 0 or 1, a process uses. Normally that is the
    /// index of the process, but a run can exchange the two instances.
    fn seat_of(&self, process: usize) -> usize {
        let is_exchanged = self.policy.startup == Startup::Kept { is_exchanged: true };
        process ^ usize::from(is_exchanged)
    }

    /// Gives each process of the run a server instance that an earlier run has left running, if
    /// there is one, together with its database connections. The processes must not have been
    /// started yet.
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
                    .map_err(Halt::server(
                        "cannot restore the application's database session for the next run",
                    ))?;
            }
        }
        Ok(())
    }

    /// Records the state of the kept HTTP servers after they have started and become idle, before
    /// they get their requests. For a newly started instance, the services that it has used and the
    /// files that it has written so far count as part of its startup.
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
        // Later resets must keep the files that a server has written during its startup, since it
        // may need them.
        if has_started {
            pair.files.checkpoint();
        }
    }

    /// Advances each sequence whose increment exceeds 1 to the highest value that it has reached in
    /// any run, and remembers the resulting values. This keeps running servers from reserving the
    /// same block of keys twice; see [`PooledSequences`].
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

    /// Marks the process of an HTTP server that has responded as ended, but leaves the server
    /// running for later runs. Returns false, without marking it, if one of its sessions still
    /// holds a lock or a transaction. The caller must then stop the server, because only that
    /// releases them.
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

    /// Stores the HTTP servers of this run, with their connections, for reuse by the next run. A
    /// server is not kept if this run has left it in a state that would affect the next one, such
    /// as with an open transaction.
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
            // An instance keeps its lists of denied operations and of the services that it has
            // used. New entries would be blamed on every later run, so such an instance is not
            // reused.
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

    /// Returns the number that identifies a connection within its process, assigning it if
    /// necessary.
    ///
    /// A connection pool hands out different connections in each run, so the order in which they
    /// were opened does not identify them. Instead, a connection gets a new number whenever it
    /// begins a transaction. That is the lowest number that no other active connection of its
    /// process has.
    pub(super) fn assign_number(&mut self, at: usize) -> usize {
        let others = self.connections_of(self.connections[at].process);
        let others = others.map(|other| &self.connections[other]);
        let taken = Vec::from_iter(others.filter(|c| c.is_active()).filter_map(|c| c.number));
        let free = (0..=taken.len()).find(|number| !taken.contains(number));
        *self.connections[at]
            .number
            .get_or_insert(free.unwrap_or_default())
    }

    /// Assigns a number to each connection that has a request or a transaction, and no number yet.
    /// They are numbered in the order of the SQL text of their held requests, so that the numbers
    /// do not depend on which connections a pool has handed out.
    pub(super) fn assign_numbers(&mut self) {
        let connections = &self.connections;
        let all = 0..connections.len();
        let mut active = Vec::from_iter(all.filter(|at| connections[*at].is_active()));
        active.sort_by_key(|at| {
            connections[*at]
                .held
                .as_ref()
                .map(|held| held.step().text())
        });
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

    /// Returns the index of the connection of `process` that has this [position](Self::position_of)
    /// among the process's connections. Only connections with a pending request, an open
    /// transaction or a pending close are considered.
    pub(crate) fn connection_at(&self, process: usize, position: usize) -> Option<usize> {
        self.connections_of(process)
            .find(|at| self.connections[*at].is_active() && self.position_of(*at) == Some(position))
    }
}

impl Connection {
    /// Returns whether the connection has a held or running request, has an open transaction, or is
    /// waiting to be closed.
    fn is_active(&self) -> bool {
        let has_request = self.held.is_some() || self.running.is_some();
        let has_transaction = self.backend.is_some() && !self.is_idle();
        has_request || has_transaction || self.awaits_close
    }

    /// Prepares a connection that was kept from an earlier run for a new run. It assigns the
    /// connection to `process`, and clears the state that belonged to the earlier run.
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
