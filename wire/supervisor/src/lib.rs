//! Gives a process and its descendants a virtual clock, seeded randomness and fixed process IDs,
//! and denies them network access.
//!
//! A seccomp filter stops the program at the system calls that concern these, and a thread of this
//! process answers them through ptrace(2). The vDSO is hidden, so that reading a clock is a system
//! call. A timed wait becomes an endless one, which [`Supervisor::expire_next`] interrupts. This
//! works for any language, and for static executables.
//!
//! Supervision needs Linux on x86-64; see [`is_available`]. It is not a security boundary.
//!
//! # Safety
//!
//! This is the only crate of Rowlock with `unsafe` code, and all of that is in the module `sys`.
//! The memory of a program is accessed only through system calls that validate the addresses, so
//! nothing that a program does can affect the memory of this process.

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
#[path = "linux/mod.rs"]
mod platform;
#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
#[path = "unavailable.rs"]
mod platform;
mod sys;

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

pub use platform::Supervisor;
pub use sys::inherit_descriptor;

/// The settings of a [`Supervisor`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Config {
    /// The virtual environment, or `None` to leave clocks, randomness and process IDs alone.
    pub environment: Option<Environment>,
    /// The only port that the program may connect to, on the loopback interface. `None` allows all
    /// addresses. Unix sockets and incoming connections are always allowed.
    pub only_port: Option<u16>,
}

/// The initial state of a virtual environment.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    /// Determines the random bytes and the process IDs.
    pub seed: u64,
    /// The wall clock in microseconds since 1970-01-01 UTC, or `None` for the real one.
    pub wall_micros: Option<i64>,
}

/// A program's use of the network so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkUse {
    /// The distinct addresses that it has connected or sent to, in order.
    pub allowed: Vec<SocketAddr>,
    /// The distinct addresses that it was denied, in order.
    pub denied: Vec<SocketAddr>,
}

/// Returns whether programs can be supervised. The first call tries it, because a container or a
/// debugger can rule out ptrace, seccomp or access to the memory of another process.
pub fn is_available() -> bool {
    static AVAILABLE: OnceLock<bool> = OnceLock::new();
    *AVAILABLE.get_or_init(|| {
        if !platform::can_access_memory() {
            return false;
        }
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "exit $(($$ < 5000000))"]);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        let environment = Some(Environment {
            seed: 0,
            wall_micros: None,
        });
        let config = Config {
            environment,
            only_port: None,
        };
        let Ok(supervisor) = Supervisor::spawn(command, config) else {
            return false;
        };
        let start = Instant::now();
        while supervisor.exit_status().is_none() && start.elapsed() < Duration::from_secs(30) {
            std::thread::sleep(Duration::from_micros(200));
        }
        supervisor.exit_status().is_some_and(|s| s.success())
    })
}
