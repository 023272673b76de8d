//! Prepares [application servers that keep running between runs](crate::proxy::warm) for a run, and
//! passes their runs to a [`MemoryWatch`], which looks for state in their memory.
//!
//! A server that keeps its sessions in memory, or signs them with a secret of its own, does not
//! accept the recorded session cookie. Rowlock then logs in to it by sending the recorded login
//! requests one by one, each with the database rows that the request had in its test.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_oracle::{KnownTurn, Run, TurnPosition};
use rowlock_program::Credential;
use rowlock_scenarios::scenario::Body;

use super::ServerRunner;
use super::lazy::InitialRows;
use super::probe::layouts;
use crate::halt::{Column, Halt, MemorySymptom, check_interrupt};
use crate::proxy::database::Database;
use crate::proxy::driver::Histories;
use crate::proxy::execution::{Execution, Policy, Startup};
use crate::proxy::warm::Logins;
use crate::search::memory::MemoryWatch;
use crate::search::options::RecordedRequest;
use crate::search::run::{Processes, Runner, Turn, optional};

impl<'a> ServerRunner<'a> {
    /// Prepares the application servers for a run: restarts them if this race needs new ones for
    /// every run, and sends them any login requests that they have not had. Returns whether the run
    /// must start its servers or use those that are kept running.
    pub(super) fn prepare_servers(&mut self, processes: Processes) -> Result<Startup, Halt> {
        let Some(watch) = &self.watch else {
            return Ok(self.policy.startup);
        };
        check_interrupt(self.interrupt)?;
        let recordings = watch.recordings;
        let depth = watch.profile.login_depth;
        let logins = recordings.iter().flat_map(|each| each.login(depth));
        let logins = BTreeMap::from_iter(logins.map(|login| (login.number, login)));
        if !watch.is_warm() {
            self.restart(processes);
            // Each login request is a run of its own, so servers that need a login must be kept
            // running until the actual run.
            if logins.is_empty() {
                return Ok(Startup::Beforehand);
            }
        }
        // Replace only the issued values that some request sends in a header, such as a session
        // cookie. Any other value, such as the key of a new row, must keep matching the recorded
        // rows.
        let is_carried = |old: &&Credential| {
            let raced = recordings.iter().map(|each| &each.recorded);
            let mut all = logins.values().copied().chain(raced);
            all.any(|recorded| recorded.carries(&old.value))
        };
        for (number, recorded) in &logins {
            for seat in 0..self.case.processes.len() {
                let pair = self.pair(processes);
                pair.reset();
                if pair.seats[seat].logins.sent.contains(number) {
                    continue;
                }
                let issued = self.send_alone(recorded, processes, seat, |run, _| {
                    let instance = run.members[seat].instance();
                    instance.map(|i| i.credentials()).unwrap_or_default()
                })?;
                let logins = &mut self.pair(processes).seats[seat].logins;
                logins.sent.insert(*number);
                for old in recorded.issued.iter().filter(is_carried) {
                    let new = issued.iter().find(|new| new.name == old.name);
                    let replacement = new.map(|new| (old.value.clone(), new.value.clone()));
                    logins.replacements.extend(replacement);
                }
            }
        }
        let is_exchanged = processes == Processes::Exchanged;
        Ok(Startup::Kept { is_exchanged })
    }

    /// Sends one recorded request to one of the two application servers, whose index is `seat`. The
    /// database starts with the rows that the request had in its test. Returns the result of
    /// calling `examine` on the finished run.
    fn send_alone<T>(
        &mut self,
        recorded: &RecordedRequest,
        processes: Processes,
        seat: usize,
        examine: impl FnOnce(&Execution<'_>, Option<&mut MemoryWatch<'a>>) -> T,
    ) -> Result<T, Halt> {
        let mut case = self.case.clone();
        for process in &mut case.processes {
            if let Body::External(external) = &mut process.body {
                external.requests = vec![recorded.request.clone()];
            }
        }
        let policy = Policy {
            startup: Startup::Kept {
                is_exchanged: false,
            },
            logs_stacks: processes == Processes::Logging,
            swaps: Vec::new(),
            ..self.serial_policy()
        };
        let rows = InitialRows::new(&recorded.rows, &recorded.lazy_tables);
        let histories = &mut Histories::default();
        let database = &mut *self.database;
        database.execute(&case, &rows, policy, histories, self.interrupt, |run| {
            run.take_turn(&Turn {
                process: seat,
                request: Some(Arc::clone(&recorded.request.title)),
            })?;
            Ok(examine(run, self.watch.as_mut()))
        })
    }

    /// Returns the watch that looks for state in the servers' memory. Panics unless the processes
    /// are application servers that a scan starts with a command.
    pub(super) fn watch(&mut self) -> &mut MemoryWatch<'a> {
        self.watch.as_mut().expect("warm servers have a watch")
    }

    /// Returns whether a request behaves as in its test if it starts from the rows that it had
    /// there.
    fn is_reproducible(&mut self, process: usize) -> Result<bool, Halt> {
        let recording = &self.watch().recordings[process];
        self.prepare_servers(Processes::Usual)?;
        self.send_alone(
            &recording.recorded,
            Processes::Usual,
            process,
            |run, watch| {
                let response = run.members[process].server.responses.first();
                response.is_some_and(|response| response.status == Ok(recording.status))
                    && watch.is_some_and(|watch| run.has_read_as_recorded(watch, process))
            },
        )
    }

    /// Responds to a sign of state in the servers' memory before the race is attempted again, by
    /// logging in again or by replacing the servers. If a request has misbehaved on other rows than
    /// those of its test, it is first sent with its own rows. If it works there, memory is not the
    /// cause, and the servers are left as they are.
    pub(super) fn treat(&mut self, symptom: MemorySymptom) {
        if let MemorySymptom::Departure {
            process,
            has_own_rows: false,
            ..
        } = symptom
        {
            match optional(self.is_reproducible(process)) {
                Ok(Some(true)) => {
                    self.watch().excused.insert(process);
                    return;
                }
                // The request needed a table that was left empty. It is loaded from now on, so this
                // check can succeed when the symptom occurs again.
                Err(_) => return,
                Ok(_) => {}
            }
        }
        let remedy = self.watch().treat(symptom);
        if remedy.logs_in_again {
            for seat in self.database.servers.get_mut().seats() {
                seat.logins = Logins::default();
            }
        }
        if remedy.replaces_pair {
            self.restart(Processes::Usual);
        }
    }

    /// Returns a difference between two runs of the same serial order that suggests state in the
    /// servers' memory. Differences that newly started servers have too do not count. Neither do
    /// differing keys if some sequences are not reset between runs.
    pub(super) fn symptom(&mut self, first: &Run, later: &Run) -> Option<MemorySymptom> {
        let mut symptoms = self.watch().symptoms(first, later);
        if !symptoms.is_empty() {
            let keys = pooled_keys(self.database);
            symptoms.retain(|s| !matches!(s, MemorySymptom::Drift(key) if keys.contains(key)));
        }
        symptoms.into_iter().next()
    }
}

impl Execution<'_> {
    fn has_read_as_recorded(&self, watch: &mut MemoryWatch<'_>, process: usize) -> bool {
        watch.has_read_as_recorded(&|sql| self.database.reach(sql), &self.events, process)
    }

    /// Checks the request at `position` of a serial order against its test. Fails if it has had
    /// another result or has skipped a read, which may be due to state in the server's memory,
    /// unless another cause is already known. `has_same_result` is whether its status and its
    /// writes are those of the test.
    pub(super) fn watch_turn(
        &self,
        watch: &mut MemoryWatch<'_>,
        turn: &KnownTurn,
        position: usize,
        has_same_result: bool,
    ) -> Result<(), MemorySymptom> {
        let process = turn.process;
        let is_as_recorded = has_same_result && self.has_read_as_recorded(watch, process);
        let mut servers = self.database.servers.borrow_mut();
        let seat = &mut servers.pair(self.policy.logs_stacks).seats[process];
        seat.has_served |= is_as_recorded;
        if is_as_recorded || watch.excused.contains(&process) {
            return Ok(());
        }
        Err(MemorySymptom::Departure {
            process,
            has_own_rows: position == 0 && turn.position != TurnPosition::AsListedOrFirst,
            is_instance_new: !seat.has_served,
        })
    }

    /// Compares the statements of each answered HTTP request in this finished run with those of
    /// earlier runs. Fails if a difference suggests that an application server keeps state in
    /// memory.
    pub(super) fn watch_run(&self, watch: &mut MemoryWatch<'_>) -> Result<(), MemorySymptom> {
        self.mark_servers_as_used();
        for (process, member) in self.members.iter().enumerate() {
            if !member.server.responses.is_empty() {
                watch.inspect(&|sql| self.database.reach(sql), &self.events, process)?;
            }
        }
        Ok(())
    }

    /// Records that the application servers of this run have handled requests, and so may have
    /// state in memory. If a request later behaves differently than in its test, that state may be
    /// the cause.
    pub(super) fn mark_servers_as_used(&self) {
        let mut servers = self.database.servers.borrow_mut();
        for seat in &mut servers.pair(self.policy.logs_stacks).seats {
            seat.has_served = true;
        }
    }
}

/// Returns all primary and foreign key columns if some sequences are not reset between runs, and
/// otherwise nothing. That is the case if the application takes blocks of keys from them, as
/// Hibernate does. The keys then differ from run to run without being a sign of a cache.
fn pooled_keys(database: &Database) -> Vec<Column> {
    if !database.servers.borrow().has_pooled_sequences() {
        return Vec::new();
    }
    let session = database.dbms.connect_observer(None);
    let result = session.and_then(|mut session| session.query(database.dbms.info().columns, &[]));
    let mut keys = Vec::new();
    for (table, layout) in layouts(&result.unwrap_or_default().rows) {
        let columns = layout.key.into_iter().chain(layout.references.into_keys());
        keys.extend(columns.map(|column| (table.as_str().into(), column.into())));
    }
    keys
}
