//! Directs a signal for a process at the thread that would take it outside a check.
//!
//! Linux prefers the main thread, and Python relies on that, because only that thread runs handlers. But
//! every thread that leaves a ptrace stop also looks for the signals of its process. It takes them if the
//! main thread is [held](super::turns), or is merely slower. The supervisor therefore passes such a signal on,
//! with its original `siginfo_t`.

use nix::libc;
use nix::sys::ptrace;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::listeners::{field, read};
use super::tracer::State;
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

/// Returns whether a signal with this `si_code` is for any thread of a process. Real-time signals do not count,
/// because passing them on could change their order.
fn is_for_process(signal: i32, code: i32) -> bool {
    match Signal::try_from(signal) {
        // The kernel sends these to the thread whose write has failed, with the code of `kill`.
        Ok(Signal::SIGPIPE | Signal::SIGXFSZ) | Err(_) => false,
        Ok(Signal::SIGCHLD) => code != libc::SI_TKILL,
        Ok(_) => matches!(code, libc::SI_USER | libc::SI_QUEUE),
    }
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

    /// Returns the signal to deliver to a thread that has stopped with `signal`. That is 0 if the signal has been
    /// passed on to another thread.
    pub(super) fn direct_signal(&mut self, tid: Pid, signal: i32) -> i32 {
        if let Some(original) = self.passed_signals.remove(&(tid, signal)) {
            let _ = ptrace::setsiginfo(tid, &original.0);
            return signal;
        }
        let thread = &self.threads[&tid];
        let process = thread.process;
        if tid != process
            && thread.takes_turns()
            && let Ok(info) = ptrace::getsiginfo(tid)
            && is_for_process(signal, info.si_code)
            && let Some(receiver) = self.handling_thread(process, signal)
            && receiver != tid
        {
            self.passed_signals
                .insert((receiver, signal), sys::SignalInfo(info));
            self.turn.sleepers.note_disturbance(receiver);
            self.turn.sleepers.note_signal();
            sys::signal_thread(process, receiver, signal);
            return 0;
        }
        signal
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

    #[test]
    fn a_signal_for_one_thread_is_not_passed_on() {
        assert!(is_for_process(libc::SIGTERM, libc::SI_USER));
        assert!(is_for_process(libc::SIGCHLD, libc::CLD_EXITED));
        assert!(!is_for_process(libc::SIGTERM, libc::SI_TKILL));
        assert!(!is_for_process(libc::SIGPIPE, libc::SI_USER));
        assert!(!is_for_process(libc::SIGSEGV, libc::SI_KERNEL));
    }
}
