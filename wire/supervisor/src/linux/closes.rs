//! Records who closes each connection of a program to its database.
//!
//! The server sees the same end of a connection whether the program closes its socket or merely exits. A process
//! therefore stops at `close` and `shutdown` once it has connected to the server.

use std::collections::{BTreeMap, BTreeSet};

use nix::libc;
use nix::unistd::Pid;

use super::interpreter::FinalizingFlag;
use super::listeners::local_port;
use super::network::{destination, leads_to_server};
use super::redirect::{add_filter, map_scratch};
use super::tracer::{Answer, Call, State};
use crate::Closer;

const CALLS: [i64; 2] = [libc::SYS_close, libc::SYS_shutdown];

/// The sockets that a program has connected to its database.
#[derive(Debug, Default)]
pub(super) struct Closes {
    /// The processes that stop at [`CALLS`].
    watched: BTreeSet<Pid>,
    /// The descriptors of the open sockets, each with the process that has connected it. A forked child
    /// has copies of them, whose close does not end the connection.
    open: BTreeSet<(Pid, i32)>,
    /// The flag of each Python interpreter that has closed a socket, if it could be found.
    flags: BTreeMap<Pid, Option<FinalizingFlag>>,
    /// The closer of each closed socket, by its local port.
    pub(super) by_port: BTreeMap<u16, Closer>,
}

impl Closes {
    /// Forgets a process that has ended or has loaded another program.
    pub(super) fn forget(&mut self, process: Pid) {
        self.watched.remove(&process);
        self.open.retain(|(owner, _)| *owner != process);
        self.flags.remove(&process);
    }
}

impl State {
    /// Notes `call` if it connects a socket to the database, or closes such a socket. At the first connection
    /// of a process, returns the answer that makes it stop at [`CALLS`], and then repeat the call.
    pub(super) fn watch_closes(&mut self, call: &Call) -> nix::Result<Option<Answer>> {
        if !self.config.watches_closes {
            return Ok(None);
        }
        let process = self.thread(call.tid).process;
        let descriptor = call.args[0] as i32;
        if CALLS.contains(&call.number) {
            if self.closes.open.remove(&(process, descriptor))
                && let Some(port) = local_port(process, descriptor)
            {
                let closer = self.closer_in(process);
                self.closes.by_port.insert(port, closer);
            }
        } else if call.number == libc::SYS_connect
            && let (Some(address), Some(network)) = (destination(call)?, &self.config.network)
            && leads_to_server(&address, network)
        {
            if !self.closes.watched.contains(&process) {
                let Some(scratch) = self.thread(call.tid).scratch else {
                    return Ok(Some(map_scratch(call)));
                };
                self.closes.watched.insert(process);
                return add_filter(call, scratch, &CALLS).map(Some);
            }
            self.closes.open.insert((process, descriptor));
        }
        Ok(None)
    }

    /// Returns the part of `process` that is closing a socket now.
    fn closer_in(&mut self, process: Pid) -> Closer {
        if !self.threads.get(&process).is_some_and(|t| t.is_interpreter) {
            return Closer::Process;
        }
        let flag = self.closes.flags.entry(process);
        let flag = flag.or_insert_with(|| FinalizingFlag::find(process));
        match flag.and_then(FinalizingFlag::is_set) {
            Some(true) => Closer::Interpreter,
            Some(false) => Closer::Process,
            None => Closer::ProgramOrInterpreter,
        }
    }
}
