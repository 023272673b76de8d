//! Gives a process and its descendants a virtual clock, seeded randomness and fixed process IDs,
//! and keeps them from connecting to other servers and from changing anything outside their [`View`].
//!
//! A seccomp filter stops the program at the system calls that concern these, and a thread of this
//! process answers them through ptrace(2). The vDSO is replaced, so that the program reads the
//! monotonic clock from memory that it shares with the supervisor, and other clocks with a system
//! call. A wait with a timeout is turned into a wait without one, which [`Supervisor::expire_next`]
//! ends when the timeout is to expire. Where it can, the supervisor keeps the thread stopped instead of
//! letting it make that call. This works for any language, and for static executables.
//!
//! Supervision needs Linux on x86-64 or ARM64; see [`is_available`]. It is not a security boundary.
//!
//! # Safety
//!
//! All `unsafe` code of this crate is in the module `sys`. The memory of a program is accessed only
//! through system calls that validate the addresses, so a program cannot corrupt the memory of this
//! process. The only shared memory is that of the clock, which consists of atomic integers.

mod cost;
mod descriptor_limit;
#[cfg(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64"),
    not(feature = "disabled")
))]
#[path = "linux/mod.rs"]
mod platform;
#[cfg(not(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64"),
    not(feature = "disabled")
)))]
#[path = "unavailable.rs"]
mod platform;
pub mod sqlite;
mod sys;

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub use cost::Cost;
pub use descriptor_limit::{can_spare_descriptor, restore_descriptor_limit};
pub use platform::{Layer, Supervisor, View, can_confine, contains_go};
pub use sys::inherit_descriptor;

const DNS_PORT: u16 = 53;

/// The descriptor that a program with a [`Prelude`] has to leave open. Its forks get their files through it.
pub const PRELUDE_DESCRIPTOR: i32 = 200;

/// What to do with the *prelude* of a program, which is the part of its start that is the same in every run.
/// The program is killed when its prelude ends. It has to report the *points* at which it can be frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prelude {
    /// Find the last point, for [`Supervisor::prelude_length`].
    Measure,
    /// Freeze the program at the point with this number, for [`Supervisor::fork`].
    FreezeAt(u32),
}

/// The settings of a [`Supervisor`].
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Whether a connection to the database server or to one of its aliases fails with
    /// `ECONNREFUSED`, up to [`REFUSALS_PER_TIMER`] times in a row.
    pub is_server_down: bool,
    /// The settings with which the supervisor controls the program's clocks, random numbers and
    /// process IDs, or `None` to leave those alone.
    pub environment: Option<Environment>,
    /// Whether timers and the monotonic clock are virtual even if `environment` is `None`. The wall
    /// clock, randomness, process IDs and the order of threads then stay real, so the supervisor
    /// has to intercept far fewer system calls.
    pub has_virtual_timers: bool,
    /// Where the program may connect to, or `None` to allow everything without keeping track.
    pub network: Option<Network>,
    /// The program's private view of the file system. With `None`, the program can change the real
    /// files and send signals to any process.
    pub view: Option<Arc<View>>,
    /// The SQLite database whose file locks Rowlock schedules, and the index of this program among
    /// the programs that share the database.
    ///
    /// If this is set, the executable must exist. A child process reports a failed `exec` to its
    /// parent with `write`, and the seccomp filter for SQLite makes `write` fail until supervision
    /// has begun.
    pub sqlite: Option<(sqlite::ScheduledFile, usize)>,
    /// The pipe to which the program writes its events, which are lines such as `job 7 handled`. A
    /// program on SQLite is paused before each write to this pipe, so that other programs can run
    /// first.
    pub event_pipe: Option<PathBuf>,
    /// Whether the supervisor sees the program's writes to `event_pipe`, which [`Supervisor::stop_at_events`]
    /// needs. This has no effect without `environment`.
    pub watches_events: bool,
    /// Whether to record the writes to `event_pipe`, for [`Supervisor::take_event_writes`]. This has no effect
    /// unless another setting needs a supervisor.
    pub records_event_writes: bool,
    /// Whether the program is to stop for good just before it creates its first TCP socket, and to
    /// serve as a *template* for [`Supervisor::copy`]. A program that cannot be copied, for example
    /// because it has a second thread, continues as usual. This needs `environment` and `view`.
    pub may_freeze: bool,
    /// If this is set, the program runs only its prelude. This needs virtual time and `view`.
    pub prelude: Option<Prelude>,
    /// Whether to record the stack from which a Go process writes to a socket, for
    /// [`Supervisor::go_stack`]. This has no effect unless another setting needs a supervisor.
    pub records_go_stacks: bool,
    /// Whether to record the [`Supervisor::closers`]. This needs `network`.
    pub watches_closes: bool,
}

impl Config {
    /// Returns whether the program's timers and its monotonic clock are virtual.
    pub fn has_virtual_monotonic_clock(&self) -> bool {
        self.has_virtual_timers || self.environment.is_some_and(|e| e.has_virtual_time)
    }

    /// Returns whether no feature is enabled, in which case the program needs no supervisor.
    pub fn is_empty(&self) -> bool {
        self.environment.is_none()
            && !self.has_virtual_timers
            && self.network.is_none()
            && self.view.is_none()
            && self.sqlite.is_none()
    }
}

/// The settings of a [`View`], which is a program's private view of the file system.
#[derive(Clone, Copy, Debug)]
pub struct ViewConfig<'a> {
    /// The program's working directory, near which it is most likely to write.
    pub working_directory: &'a Path,
    /// The directories in which a program changes the real files instead of private copies. The
    /// supervisor may create files of its own in the first of these directories.
    pub own_directories: &'a [PathBuf],
    /// A directory within one of `own_directories` whose changes [`View::roll_back`] undoes too.
    pub temporary_directory: &'a Path,
    /// An empty directory on which the view mounts the in-memory file system that stores its
    /// changes. It must outlive the view and the view's [`Layer`]. Processes outside the view do
    /// not see that mount.
    pub mount_point: &'a Path,
    /// The file changes of an earlier view, which this view shows on top of the real files from the
    /// start.
    pub base: Option<&'a Layer>,
    /// Whether the changes made in this view are kept, so that [`View::layer`] can return them as
    /// the `base` of a later view.
    pub keeps_changes: bool,
}

/// The addresses that a program may connect to. It may also connect to itself.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// The address of the database server that Rowlock provides for the program.
    pub server: Option<Address>,
    /// The other services that the program may use, such as a cache or a mail server. If several
    /// routes have the same address, the first one applies.
    pub routes: Vec<Route>,
    /// Whether the program may send DNS queries.
    pub allows_lookups: bool,
    /// Whether the program may also connect to any address that is not listed here.
    pub allows_all: bool,
    /// The local TCP ports that are redirected. In each pair, the first port is the one to which
    /// the program connects, and the second is the port of 127.0.0.1 at which Rowlock accepts that
    /// connection instead. For example, `(5432, 40001)` keeps a program with a hard-coded database
    /// port away from the user's own PostgreSQL server. Aliases take precedence over `routes`.
    pub aliases: Vec<(u16, u16)>,
    /// The ports for a program that is a server. If this is set, the ports that the program binds
    /// are replaced, so that several instances of it can run at the same time.
    pub listening: Option<Listening>,
}

/// The TCP ports of a program that is a server.
///
/// If the server binds a port that is not named here, it gets a free port instead, so that several
/// instances can run at once. Its own connections to the port that it asked for are redirected
/// accordingly. See [`Usage::moved_ports`].
#[derive(Clone, Copy, Debug)]
pub struct Listening {
    /// The port that Rowlock has reserved for this instance of the server.
    pub port: u16,
    /// A hard-coded port, such as 3000, that the server is known to bind instead of the reserved
    /// `port`. When the server binds it, it gets the reserved port.
    pub fixed_port: Option<u16>,
}

/// An address of a service that a program may use.
#[derive(Clone, Debug)]
pub struct Route {
    /// The address as the program gives it.
    pub address: Address,
    /// The IPv4 address to which the program's TCP connections to `address` are redirected, if any.
    pub redirect: Option<SocketAddr>,
    /// Whether the user trusts this service not to matter. Connections to it are then allowed, but
    /// are not listed in [`Usage::services`].
    pub is_trusted: bool,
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

/// A program's attempt to reach or to change something outside its sandbox, which the supervisor
/// denied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The socket, file, process or IPC object that the program tried to reach or to change.
    pub target: Target,
    /// Whether the program's work is likely to depend on the denied operation.
    ///
    /// This is true for a connection to a service, and for a change that was attempted after
    /// [`Supervisor::begin_work`]. It is false for failures that programs routinely tolerate: a
    /// datagram, a DNS query, or a connection to a Unix socket that does not exist.
    pub is_essential: bool,
    /// Whether the attempt was denied only because the system forbids user namespaces.
    pub needs_namespaces: bool,
}

impl Attempt {
    /// Returns whether the denied attempt was a DNS query.
    pub fn is_lookup(&self) -> bool {
        matches!(&self.target, Target::Socket(address) if address.is_name_server())
    }
}

impl Address {
    /// Returns whether this address has the port of a DNS server.
    pub fn is_name_server(&self) -> bool {
        matches!(self, Address::Ip(to) if to.port() == DNS_PORT)
    }
}

/// The initial state of a virtual environment, in which the supervisor controls a program's random
/// numbers, its process IDs, the order of its threads and, optionally, its clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Environment {
    /// Determines the random bytes and the process IDs.
    pub seed: u64,
    /// Whether clocks and timers are virtual.
    pub has_virtual_time: bool,
    /// The virtual wall clock in microseconds since 1970-01-01 UTC, or `None` for the real one.
    pub wall_micros: Option<i64>,
}

static HAS_BOUND_FIXED_ADDRESS: AtomicBool = AtomicBool::new(false);

/// Returns whether any program that this process has supervised has tried to bind a socket to a port or an
/// abstract name of its own choice, as a worker with a page of metrics does. All programs share those
/// addresses, so two runs of such a program at the same time would disturb each other.
pub fn has_bound_fixed_address() -> bool {
    HAS_BOUND_FIXED_ADDRESS.load(Ordering::Relaxed)
}

/// The threads of a program at one moment, each as its real process ID and thread ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Threads {
    /// The threads about which only the operating system knows whether they sleep.
    pub uncertain: Vec<(i32, i32)>,
    /// The threads that were [found asleep](Supervisor::confirm_asleep), and that nothing which the
    /// supervisor has seen since can have woken.
    ///
    /// The supervisor does not see a signal that the kernel sends to a process, such as `SIGIO`, until
    /// a thread stops for it. The signal is pending until then, so the caller must treat these threads
    /// as uncertain while their process has a pending signal, unless `sees_signals` is set.
    pub asleep: Vec<(i32, i32)>,
    /// Whether the program gets signals only from itself and from the supervisor.
    pub sees_signals: bool,
    /// The threads that the supervisor keeps stopped at the entry of a wait, until that wait is over.
    pub parked: Vec<(i32, i32)>,
    /// The threads that could run, but that the supervisor keeps stopped until
    /// [`Supervisor::pass_turn`] selects them. In a virtual environment, threads run one at a time so
    /// that their order is reproducible, except in a managed runtime such as the JVM.
    pub held: Vec<(i32, i32)>,
    /// A number that grows whenever a thread stops for the supervisor, gets its turn or ends.
    pub generation: u64,
}

/// A write to the [event pipe](Config::event_pipe) at which a thread [has stopped](Supervisor::stop_at_events).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventWrite {
    /// The first line of the write, without the white space around it.
    pub line: Arc<str>,
    /// Whether the program is prepared for an error from the write. A program that is not ends its line with a
    /// form feed, as `rowlock::report` does.
    pub can_fail: bool,
    /// Whether the thread belongs to another process than the program's first.
    pub is_in_child: bool,
}

/// The stack of a goroutine at a system call.
#[derive(Clone, Debug)]
pub struct GoStack {
    /// The executable of the goroutine's process.
    pub executable: Arc<File>,
    /// The return address of each frame, innermost first. These are the addresses that the linker has
    /// assumed, wherever the executable was loaded.
    pub return_addresses: Vec<u64>,
}

/// The number of connections that an outage refuses between two timers of a program. A program that
/// retries without sleeping would never become idle, so its next connection is left waiting instead.
pub const REFUSALS_PER_TIMER: u32 = 128;

/// What a program has done so far, or tried to do, that reaches beyond its own processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Whether the program has connected or sent data to a socket that belongs neither to the
    /// program nor to Rowlock. A response can then arrive at any time, even while the program seems
    /// idle.
    pub has_peers: bool,
    /// The distinct services to which the program has connected directly, and not through Rowlock,
    /// in the order of first use.
    pub services: Vec<Address>,
    /// The distinct attempts that were denied, in order.
    pub denied: Vec<Attempt>,
    /// The files that the program has changed since [`Supervisor::begin_work`], up to a few hundred.
    /// Appending, as to a log, does not count. Another process that shares the program's [`View`] could
    /// notice such a change.
    pub changed_files: BTreeMap<PathBuf, FileChange>,
    /// Whether the program has locked a file since [`Supervisor::begin_work`].
    pub has_locked_file: bool,
    /// For a [server](Listening), maps each hard-coded TCP port that it asked to bind to the port
    /// that it got instead.
    pub moved_ports: BTreeMap<u16, u16>,
    /// The number of connections that were refused because the [server was down](Config::is_server_down).
    pub refusals: u64,
    /// Whether a process other than the program's first has written an event. This needs [`Config::watches_events`].
    pub has_child_event: bool,
}

/// The traffic so far on a program's TCP connection to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceTraffic {
    /// The inode of the socket, which tells it from an earlier connection.
    pub socket: u64,
    /// The number of bytes that have reached the service.
    pub sent: u64,
    /// The number of bytes that have come from the service.
    pub received: u64,
    /// Whether the program has sent data last.
    pub is_unanswered: bool,
    /// The real time since either side has sent data, or else since the connection was made.
    pub silence: std::time::Duration,
}

/// Who has closed a program's socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Closer {
    /// The kernel, because the process has ended with the socket open.
    #[default]
    Kernel,
    /// The process, with a system call. That may have been the program's code, or a runtime that cleans up
    /// after that code has ended, as Node.js does.
    Process,
    /// A Python interpreter that destroys its objects after the program's code has ended.
    Interpreter,
    /// A Python process whose interpreter does not show whether the program's code has ended.
    ProgramOrInterpreter,
}

/// What remains of the changes that a program has made to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileChange {
    /// The file did not exist before, and exists now.
    Created,
    /// The program has created the file and removed it again, so nothing remains.
    Undone,
    /// The file existed before, and the program has modified or removed it.
    Modified,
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
