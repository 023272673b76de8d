//! Freezes a program just before its first connection, so that copies of it can replace new starts.
//!
//! A Python program spends most of a short run on its imports. A *template* is a program that has
//! done that work, and stays stopped at the call that would create its first TCP socket for IPv4. A *copy* is
//! a fork of the template that makes this call and continues under a supervisor of its own.
//!
//! A copy must behave like a new start. A fork lacks some of its parent's state, such as other
//! threads, and shares other state with it, such as the position in an open file; see fork(2). The
//! module `descriptors` gives a copy its own descriptors. A program with any other such state is not
//! frozen, and continues as usual.
//!
//! All copies run in the template's view of the files. The first copy that does something which the
//! others could notice, such as changing a file, *takes over* that view. The template and its other
//! copies are then *stale*, and the caller must not use them again.
//!
//! Such a template has its seed and time for good. The module `prelude` freezes a program earlier, so that its
//! forks can have their own.

mod descriptors;
mod prelude;

use std::fs;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use self::descriptors::{Descriptors, SocketPairs};
pub(super) use self::prelude::Sequel;
use super::errno;
use super::injection::Injector;
use super::ipc::IPC;
use super::listeners::field;
use super::network::destination;
use super::tracer::{Answer, Call, OnExit, State};
use super::view::View;
use crate::{Address, sys};

/// The calls that are intercepted only in a program that may become a template, and in its copies.
pub(super) const CALLS: [i64; 5] = [
    libc::SYS_socket,
    libc::SYS_socketpair,
    libc::SYS_setsockopt,
    libc::SYS_shutdown,
    libc::SYS_eventfd2,
];

/// The error with which the examination of a program ends if a copy would differ from it.
const NOT_COPYABLE: Errno = Errno::ENOTSUP;

/// Asks the tracer of a template for a fork, which is to be sent back through this channel.
type ForkRequest = Sender<nix::Result<Pid>>;

/// The part that a program has in copying.
#[derive(Debug, Default)]
pub(super) enum Role {
    #[default]
    Ordinary,
    /// The program is starting, and is to become a template if it can.
    Candidate(SocketPairs),
    Template(Arc<Template>, Sender<ForkRequest>),
    Copy(Arc<Template>),
    Prelude(Box<prelude::Progress>),
    /// The program is frozen at the end of its prelude.
    Frozen(Box<prelude::Frozen>),
}

/// The description of a frozen program.
#[derive(Debug)]
pub(super) struct Template {
    process: Injector,
    descriptors: Descriptors,
    /// The copy that has taken over the view. Its ID is not reused by another copy, because none is
    /// made afterward.
    sole_copy: OnceLock<Pid>,
}

/// The work of a template's tracer thread, which alone can make the template fork.
#[derive(Debug)]
pub(super) struct Forker {
    process: Injector,
    requests: Receiver<ForkRequest>,
}

/// Makes the tracer of a frozen program fork it, and returns the ID of the new process.
fn request_fork(requests: &Sender<ForkRequest>) -> nix::Result<Pid> {
    let (request, answer) = mpsc::channel();
    requests.send(request).map_err(|_| Errno::ESRCH)?;
    answer.recv().map_err(|_| Errno::ESRCH)?
}

impl Forker {
    fn new(process: Injector) -> (Forker, Sender<ForkRequest>) {
        let (sender, requests) = mpsc::channel();
        (Forker { process, requests }, sender)
    }

    /// Answers requests until the template is killed.
    pub(super) fn serve(mut self) {
        for request in self.requests {
            let _ = request.send(self.process.fork());
        }
    }
}

/// Returns whether a fork would get a private and equal copy of all memory except the clock page.
/// `mappings` is the text of `/proc/PID/smaps`; see proc_pid_smaps(5).
fn has_only_private_memory(mappings: &str, has_clock_page: bool) -> bool {
    let lists = mappings
        .lines()
        .filter_map(|line| line.strip_prefix("VmFlags:"));
    // The flags mean "shared", "do not copy on fork" and "wipe on fork".
    let is_special = |list: &&str| {
        list.split(' ')
            .any(|flag| matches!(flag, "sh" | "dc" | "wf"))
    };
    lists.filter(is_special).count() == usize::from(has_clock_page)
}

/// Returns whether a call to `socket` or `socketpair` asks for stream sockets of this family.
fn is_for_stream(call: &Call, family: i32) -> bool {
    let kind = call.args[1] as i32 & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
    call.args[0] as i32 == family && kind == libc::SOCK_STREAM
}

/// Returns whether a call uses something other than a file's contents that copies would share, or
/// lets the program wake up without an input from Rowlock, while another copy is running.
fn rules_out_sharing(call: &Call) -> bool {
    match call.number {
        // The filter selects only those commands of `fcntl` that lock a file or direct signals.
        libc::SYS_flock | libc::SYS_fcntl => true,
        // The timeouts of sockets use real time.
        libc::SYS_setsockopt => {
            call.args[1] as i32 == libc::SOL_SOCKET
                && [libc::SO_RCVTIMEO, libc::SO_SNDTIMEO].contains(&(call.args[2] as i32))
        }
        number => IPC.contains(&number),
    }
}

/// Returns whether a call has an effect that the copies would lack: it creates a POSIX timer, or
/// makes a TCP connection through an IPv6 socket.
fn is_lost_in_copies(call: &Call) -> bool {
    let is_udp = || sys::is_udp_socket(&call.file_link());
    match call.number {
        libc::SYS_timer_create => true,
        libc::SYS_connect => matches!(destination(call), Ok(Some(Address::Ip(_)))) && !is_udp(),
        _ => false,
    }
}

impl State {
    /// Notes what an intercepted call means for copies of the program, before the call is handled.
    pub(super) fn watch_for_copies(&mut self, call: &Call) {
        match &self.role {
            Role::Candidate(pairs)
                if rules_out_sharing(call)
                    || is_lost_in_copies(call)
                    || pairs.hides_state(call) =>
            {
                self.role = Role::Ordinary;
            }
            Role::Copy(template) if template.sole_copy.get().is_none() => {
                // Binding a socket creates a file, or lets other processes wake the program.
                let binds = call.number == libc::SYS_bind && destination(call) != Ok(None);
                if binds || rules_out_sharing(call) || self.may_change_view(call) {
                    template.sole_copy.get_or_init(|| self.processes[0]);
                    if let Some(files) = self.config.view.as_deref().and_then(View::private_files) {
                        files.keep_only_processes(&self.processes);
                    }
                }
            }
            _ => {}
        }
    }

    /// Answers one of [`CALLS`].
    pub(super) fn answer_for_copies(&mut self, call: &Call) -> Answer {
        if !matches!(self.role, Role::Candidate(_)) {
            return Answer::Proceed;
        }
        match call.number {
            // Rowlock's servers have an IPv4 address. Libraries also create IPv6 sockets while they
            // are imported, only to see whether that works.
            libc::SYS_socket if is_for_stream(call, libc::AF_INET) => Answer::Freeze,
            libc::SYS_socketpair if is_for_stream(call, libc::AF_UNIX) => {
                Answer::Change(*call, OnExit::EndSocketPair)
            }
            _ => Answer::Proceed,
        }
    }

    /// Notes the sockets that a `socketpair` has created, and returns its result.
    pub(super) fn end_socket_pair(&mut self, call: &Call, result: i64) -> i64 {
        if let (Role::Candidate(pairs), 0) = (&mut self.role, result) {
            pairs.add(call);
        }
        result
    }

    /// Makes a candidate, which is stopped at the entry of a call, a template if it can be copied.
    /// Otherwise it makes that call when it is resumed.
    pub(super) fn freeze(&mut self, tid: Pid) -> nix::Result<()> {
        let pairs = match std::mem::take(&mut self.role) {
            Role::Candidate(pairs) => pairs,
            Role::Prelude(progress) => return self.freeze_prelude(tid, *progress),
            _ => return Ok(()),
        };
        if self.threads.len() > 1 || self.processes[0] != tid {
            return Ok(());
        }
        let mut process = Injector::before_call(tid)?;
        let Ok(descriptors) = self.examine(&mut process, &pairs) else {
            return process.finish();
        };
        let (forker, sender) = Forker::new(process.clone());
        let template = Template {
            process,
            descriptors,
            sole_copy: OnceLock::new(),
        };
        self.role = Role::Template(Arc::new(template), sender);
        self.forker = Some(forker);
        Ok(())
    }

    /// Returns the descriptors of a process with one thread. Fails if a copy would differ from it.
    fn examine(&self, process: &mut Injector, pairs: &SocketPairs) -> nix::Result<Descriptors> {
        let descriptors = Descriptors::read(process, pairs, self.config.event_pipe.as_deref())?;
        self.check_process(process).map(|()| descriptors)
    }

    /// Fails if a fork of a process with one thread would differ from it in more than its descriptors.
    fn check_process(&self, process: &mut Injector) -> nix::Result<()> {
        let pid = process.pid();
        let read = |name| fs::read_to_string(format!("/proc/{pid}/{name}")).map_err(errno);
        let status = read("status")?;
        let is_empty =
            |set| field(&status, set).is_some_and(|bits| bits.bytes().all(|b| b == b'0'));
        // A child that has exited is no longer traced, but the program may yet wait for it.
        let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WALL;
        let child = process.call(
            libc::SYS_waitid,
            &[libc::P_ALL.into(), 0, 0, options as u64],
        );
        let is_copyable = child == Err(Errno::ECHILD)
            && ["SigPnd", "ShdPnd"].into_iter().all(is_empty)
            && !process.has_signals()
            && has_only_private_memory(&read("smaps")?, self.threads[&pid].clock_page.is_some());
        is_copyable.then_some(()).ok_or(NOT_COPYABLE)
    }

    /// Makes a template fork, and returns the state of the copy. The copy waits for
    /// [`begin_copy`](Self::begin_copy).
    pub(super) fn fork_template(&self) -> nix::Result<State> {
        let Role::Template(template, requests) = &self.role else {
            return Err(Errno::EINVAL);
        };
        let mut copy = self.for_fork(request_fork(requests)?, self.config.clone());
        copy.role = Role::Copy(Arc::clone(template));
        Ok(copy)
    }

    /// Makes the calling thread the tracer of a new copy, and lets the copy run. Before that, it
    /// replaces what the copy shares with its template: the process group, the clock page and the
    /// open files.
    pub(super) fn begin_copy(&mut self) -> nix::Result<()> {
        let Role::Copy(template) = &self.role else {
            return Err(Errno::EINVAL);
        };
        let template = Arc::clone(template);
        let pid = self.processes[0];
        let mut process = template.process.seize_fork(pid)?;
        self.separate(&mut process)?;
        template.descriptors.recreate(&mut process)?;
        process.finish()?;
        self.resume(pid, 0);
        Ok(())
    }

    /// Gives a new fork its own process group and clock page.
    fn separate(&mut self, process: &mut Injector) -> nix::Result<()> {
        process.call(libc::SYS_setpgid, &[])?;
        let view = self.config.view.as_deref();
        let page = self.threads[&process.pid()].clock_page;
        page.map_or(Ok(()), |address| {
            self.clock.monotonic.map_into(process, address, view)
        })
    }

    /// Returns whether the program is a template or a copy whose view another copy has taken over.
    pub(super) fn is_stale(&self) -> bool {
        let (Role::Template(template, _) | Role::Copy(template)) = &self.role else {
            return false;
        };
        template
            .sole_copy
            .get()
            .is_some_and(|copy| *copy != self.processes[0])
    }

    /// Returns whether the program is a copy of the process with this real ID. The C library of a
    /// copy has cached that ID as the one of its main thread.
    pub(super) fn is_copy_of(&self, id: i32) -> bool {
        self.original == Some(Pid::from_raw(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_a_fork_shares_or_loses_rules_out_copies() {
        let mappings = |flags: &str| format!("VmFlags: rd mr me ms \nVmFlags: rd wr {flags} \n");
        assert!(has_only_private_memory(&mappings("ac"), false));
        assert!(has_only_private_memory(&mappings("sh"), true));
        assert!(!has_only_private_memory(&mappings("sh").repeat(2), true));
        for flag in ["sh", "dc", "wf"] {
            assert!(!has_only_private_memory(&mappings(flag), false), "{flag}");
        }
    }
}
