//! Finds the connections that are still open when the code of a Python program has ended.
//!
//! The interpreter then destroys its objects, and a driver closes a connection with the same message as if the
//! program had called `close()`. Just before that, and after the program's exit handlers, `Py_FinalizeEx` restores
//! the default action of `SIGINT`. That call shows the end of the code however the interpreter was started.

use std::fs;

use nix::libc;
use nix::unistd::Pid;

use super::listeners::tcp_ports_of;
use super::tracer::{Answer, Call, State};

/// Returns whether the executable of a process has a name such as `python3.12`.
pub(super) fn is_python(process: Pid) -> bool {
    let path = fs::read_link(format!("/proc/{process}/exe")).unwrap_or_default();
    let name = path.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b"python")
}

impl State {
    /// Answers an `rt_sigaction` for `SIGINT`. The handler is the first field of the new action.
    pub(super) fn note_interrupt_action(&mut self, call: &Call) -> Answer {
        let is_default = || call.memory().read_word(call.args[1]) == Ok(libc::SIG_DFL as u64);
        if self.thread(call.tid).is_interpreter && call.args[1] != 0 && is_default() {
            self.usage.ports_at_shutdown = tcp_ports_of(call.tid);
        }
        Answer::Proceed
    }
}
