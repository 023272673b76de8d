//! Gives a process and its descendants a virtual clock, seeded randomness and fixed process IDs,
//! and keeps them from connecting to other servers and from changing anything outside their [`View`].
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

#[cfg(all(target_os = "linux", target_arch = "x86_64", not(feature = "disabled")))]
#[path = "linux/mod.rs"]
mod platform;
#[cfg(not(all(target_os = "linux", target_arch = "x86_64", not(feature = "disabled"))))]
#[path = "unavailable.rs"]
mod platform;
pub mod sqlite;
mod sys;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub use platform::{Layer, Supervisor, View, can_confine};
pub use sys::inherit_descriptor;

const DNS_PORT: u16 = 53;

/// The settings of a [`Supervisor`].
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The virtual environment, or `None` to leave clocks, randomness and process IDs alone.
    pub environment: Option<Environment>,
    /// Whether timers and the monotonic clock are virtual although there is no `environment`. The wall
    /// clock, randomness, process IDs and the order of threads stay real, which takes far fewer stops.
    pub has_virtual_timers: bool,
    /// Where the program may connect to, or `None` to allow everything without keeping track.
    pub network: Option<Network>,
    /// The files that it sees, or `None` to let it change the real ones and signal any process.
    pub view: Option<Arc<View>>,
    /// The SQLite database whose locks are scheduled, and the program's index among those that share it. The
    /// executable of such a program must exist, because its process cannot report a failure to execute it.
    pub sqlite: Option<(sqlite::ScheduledFile, usize)>,
    /// The pipe to which the program reports events. A program on SQLite stops before each write to it.
    pub event_pipe: Option<PathBuf>,
}

impl Config {
    /// Returns whether it asks for nothing, so that a program needs no supervisor.
    pub fn is_empty(&self) -> bool {
        self.environment.is_none()
            && !self.has_virtual_timers
            && self.network.is_none()
            && self.view.is_none()
            && self.sqlite.is_none()
    }
}

/// The settings of a [`View`].
#[derive(Clone, Copy, Debug)]
pub struct ViewConfig<'a> {
    /// The program's working directory, near which it is most likely to write.
    pub working_directory: &'a Path,
    /// The directories in which changes are real. The supervisor may create files in the first.
    pub own_directories: &'a [PathBuf],
    /// A directory within one of `own_directories` whose changes [`View::roll_back`] undoes too.
    pub temporary_directory: &'a Path,
    /// An empty directory that outlives the view and its [`Layer`]. It stays empty outside the view.
    pub mount_point: &'a Path,
    /// The changes with which the view begins.
    pub base: Option<&'a Layer>,
    /// Whether the view has a [`layer`](View::layer).
    pub keeps_changes: bool,
}

/// The addresses that a program may connect to. It may also connect to itself.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// Rowlock's server.
    pub server: Option<Address>,
    /// The services. The first route for an address applies.
    pub routes: Vec<Route>,
    /// Whether it may ask name servers.
    pub allows_lookups: bool,
    /// Whether it may connect to all other addresses too.
    pub allows_all: bool,
    /// The local TCP ports that stand for others, each with the port of 127.0.0.1 at which this process
    /// listens in its place. They take precedence over `routes`, and nothing reaches the real ones.
    pub aliases: Vec<(u16, u16)>,
    /// Where it listens, if it is a server that must not collide with other instances.
    pub listening: Option<Listening>,
}

/// The TCP ports of a server. Any other port that it asks for is replaced with a free one, and so is that
/// port in its connections to itself. See [`Usage::moved_ports`].
#[derive(Clone, Copy, Debug)]
pub struct Listening {
    /// The port that has been reserved for it.
    pub port: u16,
    /// The port that it is known to ask for instead, which is replaced with the reserved one.
    pub fixed_port: Option<u16>,
}

/// An address of a service that a program may use.
#[derive(Clone, Debug)]
pub struct Route {
    /// The address as the program gives it.
    pub address: Address,
    /// The IPv4 address to which its TCP connections lead instead, if any.
    pub redirect: Option<SocketAddr>,
    /// Whether to leave its connections out of [`Usage::services`].
    pub is_ignored: bool,
}

/// The address of a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// The path of a Unix socket.
    Path(PathBuf),
    /// The name of a Unix socket in Linux's abstract namespace.
    Abstract(String),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Ip(address) => write!(f, "{address}"),
            Address::Path(path) => write!(f, "{}", path.display()),
            Address::Abstract(name) => write!(f, "@{name}"),
        }
    }
}

/// Something outside a program that it has tried to reach or to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A socket, as the program named it.
    Socket(Address),
    /// A file, a directory, a named pipe or a device, by its absolute path.
    File(PathBuf),
    /// A process, or the negated ID of a process group, to which it sent a signal.
    Process(i32),
    /// A message queue, a semaphore or shared memory that has no file; see sysvipc(7) and
    /// mq_overview(7).
    IpcObject,
}

/// An attempt that was denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// What it was aimed at.
    pub target: Target,
    /// Whether the program's work is likely to depend on it. That is so for a connection to a service,
    /// and for a change after [`Supervisor::begin_work`]. It is not so for a datagram, a name lookup,
    /// or a socket that does not exist.
    pub is_essential: bool,
    /// Whether it was denied only because the system forbids user namespaces.
    pub needs_namespaces: bool,
}

impl Attempt {
    /// Returns whether it was a request to a name server.
    pub fn is_lookup(&self) -> bool {
        matches!(self.target, Target::Socket(Address::Ip(to)) if to.port() == DNS_PORT)
    }
}

/// The initial state of a virtual environment.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    /// Determines the random bytes and the process IDs.
    pub seed: u64,
    /// Whether clocks and timers are virtual.
    pub has_virtual_time: bool,
    /// The virtual wall clock in microseconds since 1970-01-01 UTC, or `None` for the real one.
    pub wall_micros: Option<i64>,
}

/// What a program has done so far, or tried to do, that reaches beyond its own processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Whether it has connected or sent to an IP address at which neither it nor this process
    /// listens, so that a response can arrive at any time.
    pub has_peers: bool,
    /// The distinct services that it has connected to, other than through this process, in order.
    pub services: Vec<Address>,
    /// The distinct attempts that were denied, in order.
    pub denied: Vec<Attempt>,
    /// The first file that it has changed since [`Supervisor::begin_work`], other than by appending.
    /// Another process in the same view could notice that.
    pub changed_file: Option<PathBuf>,
    /// Whether it has locked a file since then.
    pub has_locked_file: bool,
    /// The fixed TCP ports that it has bound as a [server](Listening), each with the one that it has got.
    pub moved_ports: BTreeMap<u16, u16>,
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
            has_virtual_time: true,
            wall_micros: None,
        });
        let config = Config {
            environment,
            ..Config::default()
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
