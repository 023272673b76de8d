//! Runs an unmodified program against a private socket, and detects when it is waiting.
//!
//! A [`Program`] describes how to start a command or a function in a fork server.
//! Each [`Instance`] of it gets a listening socket of its own, so every connection can be
//! attributed without the program's cooperation. This crate only moves bytes, and decrypts them if the
//! program asks for TLS (see [`Transport`]). All calls block, and the caller needs no async runtime.
//! The module [`driver`] runs an instance from one input to the next, and follows its timers.
//!
//! # Idle detection
//!
//! On Linux, [`Instance::is_idle`] reads the scheduler state of every thread of the program twice.
//! If all threads sleep and none was scheduled in between, then there was an instant at which all
//! of them slept, and only a timer or input can wake one. Between the two readings it asks the
//! kernel whether any bytes are still in transit. A supervisor knows the threads of its program and
//! says when one begins to wait; otherwise they are found in `/proc`, by polling. Other systems
//! wait for a quiet period instead; see [`has_exact_idle_detection`].
//!
//! The threads of a supervised program run one at a time, unless it has a managed runtime such as
//! the JVM. Whenever the running thread sleeps, [`Instance::is_idle`] lets the next one run. So a
//! program with several threads makes progress only while the caller keeps calling that method.
//!
//! A program that waits for a timer is idle too. So an idle program without an outstanding request
//! has not necessarily finished; only [`Activity::Exited`] means that.

mod content;
mod database_use;
mod debugged;
pub mod driver;
mod early_stop;
mod ending;
mod endpoint;
mod events;
mod files;
mod fork;
pub mod forks;
pub mod gauge;
mod http;
mod identify;
mod idle;
mod idle_signal;
mod in_memory;
mod instance;
mod language;
mod listener;
mod network;
mod output;
mod peer;
mod price;
mod process;
mod procfs;
mod python;
mod ready;
mod scanning;
pub mod seed;
mod service;
mod sockets;
mod stack_logger;
mod supervised;
mod transport;
mod tree;
pub mod unix_time;
mod warm;
mod watchdog;

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use rowlock_model::Dialect;
use rowlock_model::call_stack::CallStack;
use rowlock_model::episodes::JOB_PLACEHOLDER;
use rowlock_model::http::{Request, Response};
use rowlock_scenarios::scenario::{Launch, Services};
use rowlock_scenarios::unclear_lines::UnclearLines;
use rustix::io::Errno;

use crate::driver::Driven;
use crate::service::Service;

pub use database_use::{DatabaseUse, SqliteFile};
pub use debugged::Debugged;
pub use early_stop::{LATER_WAKEUPS, LaterStatement, SearchedStatements, StopFinding, has_rows};
pub use ending::Ending;
pub use endpoint::{Endpoint, WireProtocol};
pub use files::{Files, SharedDirectory, is_confined};
pub use http::ServerState;
pub use http::call::{Call, CallResponse};
pub use http::credential::Credential;
pub use http::journal::{Entry as JournalEntry, RouteMatch, Worker};
pub use http::proxy::{Exchange, HttpProxy, Reply};
pub use idle_signal::START_UP_ADVICE;
pub use in_memory::{InMemory, Startup};
pub use instance::{Admission, Availability, Instance, Templates, closing_error};
pub use listener::{PrivateListener, bind_private_socket};
pub use network::{Denial, warn_once};
pub use rowlock_supervisor::has_bound_fixed_address;
pub use rowlock_supervisor::{
    Address, Closer, Cost, Environment, EventWrite, FileChange, REFUSALS_PER_TIMER, Supervisor,
    restore_descriptor_limit, sqlite,
};
pub use scanning::{DatabaseService, Scanning};
pub use stack_logger::{GoWrite, SqliteStatement};
pub use supervised::Supervised;
pub use transport::Transport;
pub use warm::WarmForkServer;
pub use watchdog::{kill_all, temporary_directory};

/// The environment variable with the [name of a program's process](Program::for_process).
const PROCESS_VARIABLE: &str = "ROWLOCK_PROCESS";

/// The variable that adds options to a check. A program does not inherit it, so that it behaves the same
/// while the user examines its failure, and never sees a URL among those options.
const OPTIONS_VARIABLE: &str = "ROWLOCK_OPTIONS";

/// Describes how to start a program. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Program {
    kind: Kind,
    process_name: Option<Arc<str>>,
    protocol: WireProtocol,
    services: Vec<Arc<Service>>,
    stack_logging: StackLogging,
    /// Whether the program can ask to be told when it is idle, so that a polling worker can shut
    /// down. See [`Program::with_idle_signal`].
    has_idle_signal: bool,
    watches_events: bool,
    unclear_lines: Option<UnclearLines>,
    is_server_down: bool,
    /// The SQLite file that is the program's database, if any, and the index of this program among
    /// those that share the file.
    sqlite: Option<(sqlite::ScheduledFile, usize)>,
    /// The function that starts the program, if it runs [in memory](Program::in_memory).
    in_memory: Option<InMemory>,
    language: Arc<OnceLock<language::Language>>,
}

/// Whether the instances of a program load a stack logger, which is a hook that records the call
/// stack of each SQL statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StackLogging {
    Off,
    On,
}

#[derive(Clone, Debug)]
enum Kind {
    Command {
        argv: Vec<String>,
        directory: Option<PathBuf>,
        variables: Vec<(&'static str, OsString)>,
        ports: network::Ports,
        has_virtual_timers: bool,
        /// Whether the command's standard input is a pipe to which the caller can write. Otherwise
        /// it is empty.
        has_stdin: bool,
    },
    Forked {
        socket: PathBuf,
        function: String,
    },
    Server(Box<Kind>, Vec<Request>),
}

impl From<&Launch> for Program {
    fn from(launch: &Launch) -> Program {
        match launch {
            Launch::Command(line) => Program::command(line.argv.clone(), line.directory.clone()),
            Launch::Fork {
                socket, function, ..
            } => Program::forked(socket.clone(), function.clone()),
        }
    }
}

impl Program {
    /// The command `line` of a producer, when it is started to add the job with this number. The command gets that
    /// number in place of `{n}`. If it has no `{n}`, it gets a [standard input](Self::with_stdin) for the numbers of jobs.
    pub fn adding_job(line: &rowlock_scenarios::scenario::CommandLine, job: u32) -> Program {
        let argv = line
            .argv
            .iter()
            .map(|word| word.replace(JOB_PLACEHOLDER, &job.to_string()));
        let program = Program::command(argv.collect(), line.directory.clone());
        if line.argv.iter().any(|word| word.contains(JOB_PLACEHOLDER)) {
            program
        } else {
            program.with_stdin()
        }
    }

    /// A program that runs `argv` in `directory`, or else in the current directory.
    ///
    /// The command runs in a new process group, with an empty standard input and the environment
    /// of [`Endpoint::configure`]. `PYTHONUNBUFFERED=1` is added unless that variable is already
    /// set, and so is `PYTHONHASHSEED=0` if the program has no seed.
    pub fn command(argv: Vec<String>, directory: Option<PathBuf>) -> Program {
        Program::new(Kind::Command {
            argv,
            directory,
            variables: Vec::new(),
            ports: network::Ports::default(),
            has_virtual_timers: false,
            has_stdin: false,
        })
    }

    /// Adds a variable to the environment of a [command](Self::command).
    #[must_use]
    pub fn with_variable(mut self, name: &'static str, value: impl Into<OsString>) -> Program {
        if let Kind::Command { variables, .. } = &mut self.kind {
            variables.push((name, value.into()));
        }
        self
    }

    /// Tells the program in `ROWLOCK_PROCESS` which process of the check it is, such as `worker-2`.
    #[must_use]
    pub fn for_process(mut self, name: impl Into<Arc<str>>) -> Program {
        self.process_name = Some(name.into());
        self
    }

    /// Returns the variable with the [name of the program's process](Self::for_process), if it has one.
    fn process_variable(&self) -> Option<(&'static str, OsString)> {
        let name = self.process_name.as_deref()?;
        Some((PROCESS_VARIABLE, name.into()))
    }

    /// Makes the standard input of a [command](Self::command) a pipe, to which [`Instance::write_line`]
    /// writes. The pipe stays open for as long as the program runs.
    #[must_use]
    pub fn with_stdin(mut self) -> Program {
        if let Kind::Command { has_stdin, .. } = &mut self.kind {
            *has_stdin = true;
        }
        self
    }

    /// Returns whether the standard input of the program [is a pipe](Self::with_stdin).
    pub fn has_stdin(&self) -> bool {
        matches!(
            self.kind,
            Kind::Command {
                has_stdin: true,
                ..
            }
        )
    }

    /// Declares that a [command](Self::command) in a scan is a server that has been told to listen
    /// at `port`. If it binds a hard-coded port instead, it gets a free one; see
    /// [`Instance::moved_ports`].
    #[must_use]
    pub fn listening_at(mut self, port: u16) -> Program {
        if let Kind::Command { ports, .. } = &mut self.kind {
            ports.reserved = Some(port);
        }
        self
    }

    /// Redirects the connections that a [command](Self::command) makes to the local port `alias`,
    /// so that they go to `port` instead. This process must listen at `port`. It has an effect only
    /// during a scan.
    #[must_use]
    pub fn with_alias(mut self, alias: u16, port: u16) -> Program {
        if let Kind::Command { ports, .. } = &mut self.kind {
            ports.aliases.push((alias, port));
        }
        self
    }

    /// Stops the monotonic clock of a [command](Self::command), if it can be supervised. Apart from timers
    /// of a few milliseconds, none fires until the caller lets [time pass](Instance::pass_time), so whatever
    /// the program does until then is caused by its input. Its wall clock and its randomness stay real.
    #[must_use]
    pub fn with_virtual_timers(mut self) -> Program {
        if let Kind::Command {
            has_virtual_timers, ..
        } = &mut self.kind
        {
            *has_virtual_timers = is_supervision_available();
        }
        self
    }

    /// A program that is started by a fork server, which is a running process that forks and calls
    /// the function named `function` in the child. `socket` is the Unix socket of that server. The
    /// pytest fixture is such a server.
    pub fn forked(socket: PathBuf, function: String) -> Program {
        Program::new(Kind::Forked { socket, function })
    }

    /// A program that is no process, but the value that `start` returns. It lets a search be tested
    /// with a scripted program. Only [`start_driven`](Self::start_driven) can start it.
    pub fn in_memory(
        start: impl Fn(Startup) -> Box<dyn Driven> + Send + Sync + 'static,
    ) -> Program {
        Program::command(Vec::new(), None).replaced_by(Some(InMemory::new(start)))
    }

    /// Lets a command run [in memory](Self::in_memory) if there is a `replacement`, which gets the words
    /// of the command.
    #[must_use]
    pub fn replaced_by(mut self, replacement: Option<InMemory>) -> Program {
        self.in_memory = replacement;
        self
    }

    /// Returns whether the program can be given virtual clocks on this system.
    pub fn can_have_virtual_time(&self) -> bool {
        self.in_memory.is_some() || is_supervision_available()
    }

    fn new(kind: Kind) -> Program {
        Program {
            kind,
            process_name: None,
            protocol: WireProtocol::default(),
            services: Vec::new(),
            stack_logging: StackLogging::Off,
            has_idle_signal: false,
            watches_events: false,
            unclear_lines: None,
            is_server_down: false,
            sqlite: None,
            in_memory: None,
            language: Arc::default(),
        }
    }

    /// Lets the program connect to `services`, whose names are resolved now. See
    /// [`driver::Reaction::calls`] and [`Instance::unscheduled_services`].
    #[must_use]
    pub fn using(mut self, services: &Services) -> Program {
        self.services = Service::resolve(services);
        self
    }

    /// Lets the program ask to be told when it is idle, so that a polling worker can shut down. The
    /// program asks by opening the named pipe in `ROWLOCK_IDLE_FILE`. The signal is sent only when
    /// the caller requests that, as with [`driver::Idling::sends_signal`]. An HTTP server gets no
    /// such pipe, because Rowlock stops it.
    #[must_use]
    pub fn with_idle_signal(mut self) -> Program {
        self.has_idle_signal = true;
        self
    }

    /// Sets whether the program can be [stopped at its events](Driven::stop_at_events). That makes each of its
    /// writes a little slower.
    #[must_use]
    pub fn with_watched_events(mut self, is_watched: bool) -> Program {
        self.watches_events = is_watched;
        self
    }

    /// Records in `lines` each reported line that may consist of several events. A supervisor then has to see
    /// each write of the program.
    #[must_use]
    pub fn noting_unclear_lines(mut self, lines: Option<&UnclearLines>) -> Program {
        self.unclear_lines = lines.cloned();
        self
    }

    /// Sets whether the program starts during an outage, so that its connections are refused until
    /// [`Instance::disrupt`] ends the outage.
    #[must_use]
    pub fn with_server_down(mut self, is_down: bool) -> Program {
        self.is_server_down = is_down;
        self
    }

    /// Returns whether the program is allowed to connect to any service other than its database.
    pub fn has_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// Selects the protocol that the program's URL and environment name. The default is PostgreSQL's.
    #[must_use]
    pub fn speaking(mut self, protocol: WireProtocol) -> Program {
        self.protocol = protocol;
        self
    }

    /// Gives the program a SQLite file as its database, in `DATABASE_URL` and `DATABASE_PATH`.
    /// `index` identifies this program among those that share the file. The program must be started
    /// under a supervisor.
    #[must_use]
    pub fn on_sqlite(mut self, file: sqlite::ScheduledFile, index: usize) -> Program {
        self.sqlite = Some((file, index));
        self
    }

    /// Returns the program's threads that the scheduler of [its SQLite file](Self::on_sqlite) has
    /// paused, for example before a transaction. The result is empty for any other database.
    pub fn stops(&self) -> Vec<sqlite::Stop> {
        let file = self.sqlite.iter();
        file.flat_map(|(file, index)| file.scheduler().stops(*index))
            .collect()
    }

    fn dialect(&self) -> Dialect {
        self.sqlite
            .as_ref()
            .map_or(self.protocol.dialect(), |_| Dialect::Sqlite)
    }

    /// Returns the directory in which a command runs, unless that is the current one.
    fn directory(&self) -> Option<&Path> {
        match self.launch() {
            Kind::Command { directory, .. } => directory.as_deref(),
            _ => None,
        }
    }

    /// Returns the protocol that the program is told to speak.
    pub fn protocol(&self) -> WireProtocol {
        self.protocol
    }

    /// Makes a command or a forked function an HTTP server for `requests`, unless there are none.
    ///
    /// It must listen on 127.0.0.1, at the port that it gets in the variable `PORT` and in place of
    /// `{port}` in its arguments. See [`Instance::server_state`] for how to drive it.
    #[must_use]
    pub fn serving(self, requests: &[Request]) -> Program {
        match requests {
            [] => self,
            _ => Program {
                kind: Kind::Server(Box::new(self.kind), requests.to_vec()),
                ..self
            },
        }
    }

    /// Makes the program record the call stack of each SQL statement, for [`Instance::stack`]. This
    /// works for Python, Node.js and Go, and for the closures of Rust tests that use the crate
    /// `rowlock`.
    ///
    /// Recording slows a program down and may change its behavior. So use such a run only to find
    /// source lines, and never to decide whether a check passes.
    #[must_use]
    pub fn with_stack_logger(mut self) -> Program {
        self.stack_logging = StackLogging::On;
        self
    }

    /// Returns the place in the program that a sqlcommenter comment in `sql` names, if it exists.
    pub fn stack_in_comment(&self, sql: &str) -> CallStack {
        stack_logger::stack_in_comment(
            sql,
            self.dialect(),
            self.directory().unwrap_or(Path::new("")),
        )
    }

    /// Returns how the program is started, whether or not it is an HTTP server.
    fn launch(&self) -> &Kind {
        match &self.kind {
            Kind::Server(kind, _) => kind,
            kind => kind,
        }
    }

    /// Returns whether the program is an HTTP server.
    pub fn is_server(&self) -> bool {
        matches!(self.kind, Kind::Server(..))
    }

    /// Starts an instance with a listening socket of its own. Does not wait for it to connect.
    ///
    /// # Errors
    ///
    /// Fails if the executable or its directory does not exist, if the fork server does not start
    /// the function, or if the operating system is out of resources.
    pub fn start(&self) -> Result<Instance, ProgramError> {
        Instance::start(self, None, None, &Files::real())
    }

    /// Like [`start`](Self::start), but confines the program. It sees the file system through
    /// `files`, and can connect only to Rowlock and to its allowed services unless `allows_network`
    /// is true. If [`is_supervision_available`], it also gets the virtual clocks and the seeded
    /// randomness of `environment`.
    ///
    /// # Errors
    ///
    /// As for [`start`](Self::start), and for [`is_confined`] unless the files are the real ones.
    pub fn start_supervised(
        &self,
        environment: Option<Environment>,
        allows_network: bool,
        files: &Files,
    ) -> Result<Instance, ProgramError> {
        let environment = environment.filter(|_| is_supervision_available());
        Instance::start(self, environment, Some(allows_network), files)
    }

    /// Like [`start_supervised`](Self::start_supervised), but can also start a program that runs
    /// [in memory](Self::in_memory).
    ///
    /// # Errors
    ///
    /// As for [`start_supervised`](Self::start_supervised).
    pub fn start_driven(
        &self,
        environment: Option<Environment>,
        allows_network: bool,
        files: &Files,
    ) -> Result<Box<dyn Driven>, ProgramError> {
        Ok(match &self.in_memory {
            Some(in_memory) => in_memory.start(self, environment, price::COMMAND_STEPS),
            None => Box::new(self.start_supervised(environment, allows_network, files)?),
        })
    }
}

/// Identifies a connection of an [`Instance`]. Numbered from 0 in order of acceptance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u32);

impl ConnectionId {
    /// The first ID of the connections that Rowlock opens to a program that is an HTTP server.
    /// Callers of this crate never see these IDs.
    const FIRST_OUTGOING: u32 = 1 << 31;

    /// The first ID of the program's connections to external services, which Rowlock intercepts.
    const FIRST_RELAYED: u32 = 1 << 30;

    fn is_relayed(self) -> bool {
        (ConnectionId::FIRST_RELAYED..ConnectionId::FIRST_OUTGOING).contains(&self.0)
    }

    fn is_outgoing(self) -> bool {
        self.0 >= ConnectionId::FIRST_OUTGOING
    }
}

/// Something that a program did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Activity {
    /// The program opened a connection.
    Connected(ConnectionId),
    /// The program sent bytes on a connection. How they are split into activities depends on
    /// timing.
    Data(ConnectionId, Vec<u8>),
    /// The program closed a connection. Not reported after [`Instance::close`].
    Closed(ConnectionId),
    /// The program responded to an HTTP request, or failed to.
    Responded(Response),
    /// The program ended. This is the last activity, and follows the `Closed` of every open
    /// connection.
    ///
    /// A command that succeeds has ended only when its background processes have ended too.
    Exited(Exit),
}

/// How a program ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Exit {
    /// The program exited with status 0.
    Success,
    /// The program exited with this nonzero status.
    Status(i32),
    /// The program failed in a way that no exit status describes. The value is the reason, such as
    /// "killed by signal 9".
    Failure(String),
}

impl Exit {
    pub(crate) fn by_signal(number: i32) -> Exit {
        Exit::Failure(format!("killed by signal {number}"))
    }

    /// Returns the end of a program that does not handle `SIGTERM`, and has received it.
    pub fn by_sigterm() -> Exit {
        Exit::by_signal(nix::libc::SIGTERM)
    }

    /// Returns whether `SIGTERM` has ended the program.
    pub fn is_by_sigterm(&self) -> bool {
        *self == Exit::by_sigterm()
    }

    /// Returns the exit status, or the reason why there is none.
    ///
    /// # Errors
    /// Returns the reason of a [`Failure`](Exit::Failure).
    pub fn status(&self) -> Result<i32, &str> {
        match self {
            Exit::Success => Ok(0),
            Exit::Status(code) => Ok(*code),
            Exit::Failure(reason) => Err(reason),
        }
    }

    /// Returns whether the program is treated as if it had crashed, so that the locks which it still
    /// holds are no leak. That is so if it has failed after losing a connection to the database.
    pub fn is_like_crash(&self, has_lost_connection: bool) -> bool {
        has_lost_connection && *self != Exit::Success
    }

    /// Describes the end, such as "exit status 1", unless it is a success.
    pub fn failure(&self) -> Option<String> {
        let describe = |code| format!("exit status {code}");
        (*self != Exit::Success).then(|| self.status().map_or_else(str::to_owned, describe))
    }
}

/// A failure to start or observe a program, as opposed to a failure of the program.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The command has no executable.
    #[error("the command is empty")]
    EmptyCommand,
    /// The executable does not exist, or is not in `PATH`.
    #[error("cannot run `{0}`: command not found")]
    NotFound(String),
    /// The working directory does not exist.
    #[error("cannot run a command in `{}`: no such directory", .0.display())]
    NoDirectory(PathBuf),
    /// The executable could not be started for another reason.
    #[error("cannot run `{executable}`: {error}")]
    Spawn {
        /// The first word of the command.
        executable: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The system cannot confine programs, and the user has not agreed to do without that.
    #[error(
        "Rowlock runs a program many times, and here it cannot keep those runs from changing your \
         files or, on some systems, from reaching your databases and other services. That needs \
         {}. If nothing of value is within reach, as in a container without mounted directories, \
         set ROWLOCK_UNCONFINED=1",
        files::confinement_needs(std::env::consts::OS)
    )]
    Unconfined,
    /// The private view of the file system, which keeps a program from changing real files, could
    /// not be created, refreshed or rolled back.
    #[error(
        "cannot set up the private copies of files that keep the program from changing your real \
         ones: {0}; if this system is not out of memory, disk space or file descriptors, please \
         report this as a bug in Rowlock"
    )]
    View(io::Error),
    /// A forked function could not be supervised, so it was not called.
    #[error(
        "cannot keep the function away from your files and databases: {0}; to run it without that \
         protection, set ROWLOCK_SUPERVISOR=off and ROWLOCK_UNCONFINED=1"
    )]
    Unrestricted(io::Error),
    /// The program was not started, because one of the services that the scan allows or ignores is
    /// a database server, whose data the repeated requests could change.
    #[error(transparent)]
    DatabaseService(DatabaseService),
    /// The fork server is unreachable, or rejected the request.
    #[error("the test process that Rowlock forks for each run has failed: {0}")]
    ForkServer(String),
    /// The program has reported more events than are kept.
    #[error(
        "the program reported more than {} MiB of events in one run; make it report fewer or \
         shorter lines",
        events::TOTAL_BYTES_MAX >> 20
    )]
    TooManyEvents,
    /// A [control](driver::patience) has shown that a timer of the program comes before input from a service
    /// only because Rowlock skips the time until that timer.
    #[error(
        "a service is too slow in real time, so that Rowlock has fired a timer of the program before \
         the service's response; use a stub that responds at once"
    )]
    SlowService,
    /// A [control](driver::patience) has run out of time.
    #[error(
        "Rowlock cannot tell whether the program fails only because a service is slow in real time, \
         since it sleeps too often while it is connected to one; turn off that service for the check"
    )]
    UnsettledTimeouts,
    /// The program was killed by [`kill_all`].
    #[error("interrupted")]
    Interrupted,
    /// A socket, pipe or thread could not be created or used.
    #[error("cannot communicate with the program: {0}")]
    Io(#[from] io::Error),
}

impl ProgramError {
    /// Returns whether a run has ended because one of its timers may be due to a slow service.
    pub fn is_early_timer(&self) -> bool {
        matches!(
            self,
            ProgramError::SlowService | ProgramError::UnsettledTimeouts
        )
    }

    /// Returns whether the command would fail to start on every attempt.
    pub fn is_invalid_command(&self) -> bool {
        match self {
            ProgramError::EmptyCommand
            | ProgramError::Unconfined
            | ProgramError::NotFound(_)
            | ProgramError::NoDirectory(_) => true,
            ProgramError::Spawn { error, .. } => {
                matches!(
                    Errno::from_io_error(error),
                    Some(Errno::ACCESS | Errno::NOEXEC | Errno::NOTDIR | Errno::NAMETOOLONG)
                )
            }
            _ => false,
        }
    }
}

/// Quotes a word for a POSIX shell if necessary.
pub fn shell_word(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "%+,-./:=@_".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Returns whether [`Instance::is_idle`] can see the state of threads, which needs Linux's `/proc`.
///
/// Otherwise a program counts as idle after 50 ms without traffic, which can be early.
pub fn has_exact_idle_detection() -> bool {
    procfs::is_available()
}

/// Returns whether commands and forked functions can run under a [`Supervisor`]. Setting the variable
/// `ROWLOCK_SUPERVISOR` to `off` rules that out.
pub fn is_supervision_available() -> bool {
    !is_supervision_off() && procfs::is_available() && rowlock_supervisor::is_available()
}

/// Returns whether the user has chosen real clocks, by setting `ROWLOCK_SUPERVISOR` to `off`.
pub fn is_supervision_off() -> bool {
    std::env::var_os("ROWLOCK_SUPERVISOR").is_some_and(|value| value == "off")
}
