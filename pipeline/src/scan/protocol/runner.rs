//! Runs the passes of a scan with a test runner that has Rowlock's plugin.
//!
//! The first pass is the run that the user has started, which is the parent of this process. For each later
//! pass, this process starts the same command again. Its plugin connects to the same socket, and learns from
//! the greeting which tests to run.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::net::Shutdown;
use std::os::unix::net::UnixListener;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_reports::scan::ScanReport;
use rustix::process::{Pid, Signal, kill_process_group};

use super::super::diff::{BaseCopy, Change};
use super::super::passes::Scanner;
use super::super::suite::{Edits, Pass, Receiver, Remarks, Suite, with_output};
use super::super::workers::Protection;
use super::super::{ScanObserver, ScanOptions, lock};
use super::{Client, End, Host};
use crate::run::Failure;
use crate::supervise;

/// The interval at which Rowlock looks for a connection, and for the death of the test runner.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a test runner may take to exit after its pass. It has torn down its fixtures by then, unless it
/// has been interrupted, and the plugin waits only ten seconds for the report after Ctrl-C.
const EXIT_TIME: Duration = Duration::from_secs(5);

/// How long a later pass may send nothing: a constant, and a multiple of the time of the whole first pass. That
/// may have had many processes, and a later one has to run the tests before those that it records.
const PATIENCE: (Duration, u32) = (Duration::from_secs(120), 8);

/// The command that runs the tests again.
#[derive(Default, serde::Deserialize)]
pub(super) struct Invocation {
    /// The interpreter and the script that starts the tests. They stay the same on the base.
    launcher: Vec<String>,
    arguments: Vec<String>,
    directory: PathBuf,
    /// The variables that the first run had before its tests could change them.
    environment: BTreeMap<String, String>,
}

impl Invocation {
    /// Starts the command, with its output in the file `log`. It is not confined, just as the first run was not.
    fn spawn(&self, socket: &Path, base: Option<&BaseCopy<'_>>, log: &Path) -> io::Result<Child> {
        let relocate = |text: &String| base.map_or(text.clone(), |base| base.relocate(text));
        let (program, options) = self
            .launcher
            .split_first()
            .ok_or(io::ErrorKind::InvalidInput)?;
        // `rowlock/_scan/launch.py` reads this.
        let instructions = serde_json::json!({
            "socket": socket.to_string_lossy(),
            "owner": std::process::id(),
            "moved": base.map(|base| [&base.change.root, &base.root].map(|path| path.to_string_lossy())),
        });
        let directory = base.map_or(self.directory.clone(), |base| base.path(&self.directory));
        let log = File::create(log)?;
        Command::new(program)
            .args(options)
            .args(self.arguments.iter().map(relocate))
            .current_dir(directory)
            .env_clear()
            .envs(
                self.environment
                    .iter()
                    .map(|(name, value)| (name, relocate(value))),
            )
            .env("ROWLOCK_PASS", instructions.to_string())
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
    }
}

struct Runner<'a> {
    socket: &'a Path,
    listener: UnixListener,
    protection: &'a Protection,
    change: Option<&'a Change>,
    /// The last message of the first pass, once that has ended.
    first: Option<End>,
    first_time: Duration,
}

impl Runner<'_> {
    /// Runs a later pass, and returns its last message. If it has sent none, the result has only a problem.
    fn repeat(&self, invocation: &Invocation, host: &Host<'_>) -> io::Result<End> {
        let failed = |problem| End {
            problem: Some(problem),
            ..End::default()
        };
        let log = self.socket.with_file_name("pass.log");
        let mut child = match invocation.spawn(self.socket, host.pass.version.base, &log) {
            Ok(child) => child,
            Err(error) => {
                return Ok(failed(format!(
                    "the tests could not be started again: {error}"
                )));
            }
        };
        let mut watchdog = watch(&child)?;
        // If a change fixes a hang, its new test hangs on the base, where its output is hidden.
        let patience = PATIENCE.0 + PATIENCE.1 * self.first_time;
        let hangs = || lock(&host.silent_since).is_some_and(|since| since.elapsed() > patience);
        let end = accept(&self.listener, host, &mut || {
            Ok(hangs() || child.try_wait()?.is_some())
        });
        let has_hung = hangs();
        let status = stop(child, !matches!(end, Ok(Some(_))))?;
        watchdog.kill()?;
        watchdog.wait()?;
        Ok(match end? {
            Some(end) => end,
            None if supervise::is_interrupted() => End::default(),
            None => {
                let message = if has_hung {
                    format!(
                        "a test did not end within {} s when it ran again",
                        patience.as_secs()
                    )
                } else {
                    format!("the tests ended early when they ran again ({status})")
                };
                failed(with_output(
                    &message,
                    &String::from_utf8_lossy(&fs::read(log)?),
                ))
            }
        })
    }
}

/// Starts a shell that kills the process group of a test runner some time after this process has been killed.
/// The runner normally notices that and tears down its fixtures, but not while one of its tests hangs.
fn watch(runner: &Child) -> io::Result<Child> {
    let script = format!(
        "trap '' INT; read _; sleep {}; kill -s KILL 0",
        EXIT_TIME.as_secs()
    );
    Command::new("/bin/sh")
        .args(["-c", &script])
        .process_group(runner.id() as i32)
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
}

/// Waits for a test runner to exit, or else kills it with the servers that its fixtures have started.
fn stop(mut child: Child, interrupts: bool) -> io::Result<ExitStatus> {
    let group = Pid::from_child(&child);
    if interrupts && child.try_wait()?.is_none() {
        // The runner then tears down its fixtures, such as its test database.
        kill_process_group(group, Signal::INT)?;
    }
    let start = Instant::now();
    while child.try_wait()?.is_none() {
        if start.elapsed() > EXIT_TIME {
            kill_process_group(group, Signal::KILL)?;
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    child.wait()
}

impl Suite for Runner<'_> {
    fn has_named_tests(&self) -> bool {
        true
    }

    fn run(&mut self, pass: &Pass<'_>, receive: &Receiver<'_>) -> Result<Remarks, Failure> {
        let host = Host {
            pass,
            change: self.change.filter(|_| self.first.is_none()),
            protection: self.protection,
            receive,
            notes: Mutex::default(),
            silent_since: Mutex::new(Some(Instant::now())),
        };
        let failed = |error| failure(self.socket, &error);
        let problem = if let Some(first) = &self.first {
            let end = self.repeat(&first.invocation, &host).map_err(failed)?;
            if let Some(file) = end.foreign_import {
                return Err(Failure::Usage(format!(
                    "--since cannot run the base, because its tests import {file} from the working \
                     directory. Let them find that file by a path that is relative to their own"
                )));
            }
            end.problem
        } else {
            let start = Instant::now();
            let end = accept(&self.listener, &host, &mut || Ok(false)).map_err(failed)?;
            self.first_time = start.elapsed();
            self.first.insert(end.unwrap_or_default()).problem.take()
        };
        Ok(Remarks {
            problem,
            notes: std::mem::take(&mut lock(&host.notes)),
        })
    }

    fn edits(&self) -> Edits {
        self.first
            .as_ref()
            .map(|first| first.edits.clone())
            .unwrap_or_default()
    }
}

fn failure(socket: &Path, error: &io::Error) -> Failure {
    Failure::Environment(format!(
        "cannot communicate with the test runner through {}: {error}",
        socket.display()
    ))
}

/// Races the requests that the plugin of a test runner reports on a Unix socket, which this creates.
/// The test runner must be the parent of this process. Its death interrupts the scan.
///
/// # Errors
/// Fails if a service is a database server, if the base of a change is unknown, if the socket cannot be
/// created, if the plugin violates the protocol, or if no race can run.
pub fn capture(
    socket: &Path,
    options: &ScanOptions,
    observer: &dyn ScanObserver,
) -> Result<ScanReport, Failure> {
    let parent = parent_id();
    // The test runner waits for the socket, so after one of these errors it stops before its first test.
    let protection = &Protection::begin(options)?;
    let change = options.change()?;
    let listener = listen(socket).map_err(|error| failure(socket, &error))?;
    let change = change.as_ref();
    let suite = &mut Runner {
        socket,
        listener,
        protection,
        change,
        first: None,
        first_time: Duration::ZERO,
    };
    let mut scanner = Scanner {
        suite,
        options,
        observer,
        protection,
    };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                if parent_id() != parent {
                    return supervise::interrupt();
                }
                thread::sleep(POLL_INTERVAL);
            }
        });
        let report = supervise::catch(|| scanner.scan(change));
        is_done.store(true, Relaxed);
        Ok(ScanReport {
            option_prefix: "rowlock-",
            ..report??
        })
    })
}

/// The plugin connects as soon as the socket exists, so the socket gets its name only when it is listening.
fn listen(socket: &Path) -> io::Result<UnixListener> {
    let provisional = socket.with_file_name("new");
    let listener = UnixListener::bind(&provisional)?;
    listener.set_nonblocking(true)?;
    fs::rename(provisional, socket)?;
    Ok(listener)
}

/// Serves each connection on a thread, until the pass has ended. Returns its last message, unless the scan has
/// been interrupted or the test runner `has_exited` without one.
fn accept(
    listener: &UnixListener,
    host: &Host<'_>,
    has_exited: &mut dyn FnMut() -> io::Result<bool>,
) -> io::Result<Option<End>> {
    thread::scope(|scope| {
        let mut clients = Vec::new();
        let mut streams = Vec::new();
        let mut end = None;
        let mut serve = || -> io::Result<()> {
            while end.is_none() && !supervise::is_interrupted() && !has_exited()? {
                match listener.accept() {
                    Ok((stream, _)) => {
                        stream.set_nonblocking(false)?;
                        streams.push(stream.try_clone()?);
                        let mut client = Client(BufReader::new(stream));
                        clients.push(scope.spawn(move || client.serve(host)));
                    }
                    Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                    Err(_) => thread::sleep(POLL_INTERVAL),
                }
                for client in clients.extract_if(.., |client| client.is_finished()) {
                    end = last_message(client.join())?.or(end.take());
                }
            }
            Ok(())
        };
        let served = serve();
        for stream in streams {
            // It fails if the client has left.
            let _ = stream.shutdown(Shutdown::Both);
        }
        for client in clients {
            end = last_message(client.join())?.or(end);
        }
        served.map(|()| end)
    })
}

/// Interprets the result of a thread that has served a connection.
fn last_message(result: thread::Result<io::Result<Option<End>>>) -> io::Result<Option<End>> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset};
    match result {
        // A process that has crashed leaves the others running.
        Ok(Err(error)) if matches!(error.kind(), BrokenPipe | ConnectionReset) => Ok(None),
        Ok(result) => result,
        Err(_) => Err(io::Error::other(
            "a thread has panicked; this is a bug in Rowlock, please report it",
        )),
    }
}
