//! Keeps a program in a view from reaching other processes by signals and by System V IPC.

use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::listeners::{field, read};
use super::tracer::{Answer, Call, State};
use crate::Target;

/// The calls that send a signal, each with the position of the signal among its arguments. The first
/// argument names the receiver.
pub(super) const SIGNALS: [(i64, usize); 6] = [
    (libc::SYS_kill, 1),
    (libc::SYS_tkill, 1),
    (libc::SYS_tgkill, 2),
    (libc::SYS_rt_sigqueueinfo, 1),
    (libc::SYS_rt_tgsigqueueinfo, 2),
    (libc::SYS_pidfd_send_signal, 1),
];

/// The calls that use objects of an IPC namespace; see ipc_namespaces(7).
pub(super) const IPC: [i64; 13] = [
    libc::SYS_shmget,
    libc::SYS_shmat,
    libc::SYS_shmctl,
    libc::SYS_semget,
    libc::SYS_semop,
    libc::SYS_semtimedop,
    libc::SYS_semctl,
    libc::SYS_msgget,
    libc::SYS_msgsnd,
    libc::SYS_msgrcv,
    libc::SYS_msgctl,
    libc::SYS_mq_open,
    libc::SYS_mq_unlink,
];

/// Returns whether the call with this number is one of [`SIGNALS`].
pub(super) fn sends_signal(number: i64) -> bool {
    SIGNALS.iter().any(|(sender, _)| *sender == number)
}

/// Returns the process that a descriptor from `pidfd_open` refers to.
fn process_of_descriptor(tid: Pid, descriptor: i32) -> Option<i32> {
    let text = read(format!("/proc/{tid}/fdinfo/{descriptor}"));
    field(&text, "Pid")?.parse().ok()
}

impl State {
    /// Fails if a call sends a signal to a process that is not the program's.
    pub(super) fn check_signal(&mut self, call: &Call) -> nix::Result<()> {
        let sends =
            |(number, at): &(i64, usize)| call.number == *number && call.args[*at] as i32 != 0;
        if self.config.view.is_none() || !SIGNALS.iter().any(sends) {
            return Ok(());
        }
        let receiver = if call.number == libc::SYS_pidfd_send_signal {
            let process = process_of_descriptor(call.tid, call.args[0] as i32);
            process.filter(|id| *id > 0).ok_or(Errno::ESRCH)?
        } else if self.config.environment.is_some() {
            self.real_pid(call.args[0]) as i32
        } else {
            call.args[0] as i32
        };
        // A program leads its own process group, and a group has the ID of its leader.
        let pid = Pid::from_raw(receiver.saturating_abs());
        if receiver == 0 || self.processes.contains(&pid) || self.threads.contains_key(&pid) {
            return Ok(());
        }
        if receiver > 0 && !Path::new(&format!("/proc/{pid}")).exists() {
            return Err(Errno::ESRCH);
        }
        self.deny(Target::Process(receiver), self.is_working);
        Err(Errno::EPERM)
    }

    /// Handles a system call on a message queue, a semaphore or shared memory (one of [`IPC`]).
    /// Denies it with `EACCES` if the program is sandboxed but has no IPC namespace of its own.
    pub(super) fn check_ipc(&mut self) -> nix::Result<Answer> {
        // A view with an overlay also has an IPC namespace of its own.
        let view = self.config.view.as_ref();
        if view.is_none_or(|view| view.has_overlay()) {
            return Ok(Answer::Proceed);
        }
        self.deny_for_view(Target::IpcObject, self.is_working);
        Err(Errno::EACCES)
    }
}
