//! Directs a signal for a process at the thread that would take it outside a check.
//!
//! Linux prefers the main thread, and Python relies on that, because only that thread runs handlers. But
//! every thread that leaves a ptrace stop also looks for the signals of its process. It takes them if the
//! main thread is [held](super::turns), or is merely slower. A signal for one thread cannot be taken like that.

use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::listeners::{field, read};
use super::tracer::{Call, State};
use crate::sys;

/// Returns whether a thread is alive, and would run a handler for `signal`. `status` is the text of its
/// file `status`; see proc_pid_status(5).
fn handles(status: &str, signal: i32) -> bool {
    let is_in = |set| {
        let bits = u64::from_str_radix(field(status, set)?, 16).ok()?;
        Some(bits.checked_shr(u32::try_from(signal).ok()?.checked_sub(1)?)? & 1 != 0)
    };
    field(status, "State") != Some("Z")
        && is_in("SigCgt") == Some(true)
        && is_in("SigBlk") == Some(false)
}

impl State {
    /// Returns the oldest thread of a process that would run a handler for `signal`.
    fn handling_thread(&self, process: Pid, signal: i32) -> Option<Pid> {
        let threads = self.threads.iter().filter(|(_, it)| it.process == process);
        let mut threads = Vec::from_iter(threads.map(|(tid, it)| (it.number, *tid)));
        threads.sort_unstable();
        let status = |tid: &Pid| read(format!("/proc/{process}/task/{tid}/status"));
        let mut tids = threads.into_iter().map(|(_, tid)| tid);
        tids.find(|tid| handles(&status(tid), signal))
    }

    /// Sends a signal to a process whose threads may be leaving their ptrace stops.
    pub(super) fn send_directed(&self, process: Pid, signal: Signal) {
        match self.handling_thread(process, signal as i32) {
            Some(tid) => sys::signal_thread(process, tid, signal as i32),
            None => drop(kill(process, signal)),
        }
    }

    /// Returns the `tgkill` to make instead of `call`, if that is a `kill` for a single process whose threads
    /// take turns. `call` must have real process IDs.
    pub(super) fn direct_kill(&self, call: &Call) -> Option<Call> {
        if call.number != libc::SYS_kill {
            return None;
        }
        let [receiver, signal, ..] = call.args;
        let own = self.threads[&call.tid].process;
        let is_own_group = [0, -own.as_raw()].contains(&(receiver as i32));
        let process = if is_own_group && self.threads.values().all(|it| it.process == own) {
            own
        } else {
            Pid::from_raw(receiver as i32)
        };
        self.threads.get(&process).filter(|it| it.takes_turns())?;
        let tid = self.handling_thread(process, signal as i32)?;
        let [process, tid] = [process, tid].map(|id| id.as_raw() as u64);
        Some(Call {
            number: libc::SYS_tgkill,
            args: [process, tid, signal, 0, 0, 0],
            ..*call
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_handles_the_caught_signals_that_it_does_not_block() {
        let status = |state| {
            format!("State:\t{state}\nSigBlk:\t0000000000000002\nSigCgt:\t8000000000004002\n")
        };
        let handled = |state| Vec::from_iter((-1..70).filter(|it| handles(&status(state), *it)));
        assert_eq!(handled("t (tracing stop)"), [libc::SIGTERM, 64]);
        assert!(handled("Z (zombie)").is_empty());
        assert!(!handles("", libc::SIGTERM));
    }
}
