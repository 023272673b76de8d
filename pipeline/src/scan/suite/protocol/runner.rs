//! Runs the tests of a scan with a test runner that has Rowlock's plugin.
//!
//! The first run is the one that the user has started, and its process is the parent of this one.
//! For each later run, this process starts the same command again. The plugin in it connects to the
//! same socket, and learns from Rowlock's first message which tests to run.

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

use super::{Client, End, Host};
use crate::run::Failure;
use crate::scan::options::{Protection, lock};
use crate::scan::suite::diff::{BaseCopy, Change};
use crate::scan::suite::{Edits, Receiver, Remarks, Suite, TestRun, with_output};
use crate::supervise;

/// The interval at which Rowlock looks for a connection, and for the death of the test runner.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a test runner may take to exit after its tests have ended, before it is killed. Unless
/// it was interrupted, it has already torn down its fixtures by then. The time is short because,
/// after Ctrl-C, the plugin waits only ten seconds for Rowlock's report.
const EXIT_TIME: Duration = Duration::from_secs(5);

/// How long a repeated run of the tests may go without reporting a test before it counts as
/// hanging. The limit is this constant, plus this multiple of the duration of the whole first run.
/// It is generous because the first run may have been parallel, or may have reused a database that a
/// repeated run has to create.
const PATIENCE: (Duration, u32) = (Duration::from_secs(120), 8);

/// The command that runs the tests again.
#[derive(Default, serde::Deserialize)]
pub(super) struct Invocation {
    /// The interpreter and the script that starts the tests. Unlike the arguments, these paths are
    /// not redirected to the copy of the project when the tests run on the base commit of a pull
    /// request.
    launcher: Vec<String>,
    arguments: Vec<String>,
    directory: PathBuf,
    /// The environment variables that the first run had before its tests could change them.
    environment: BTreeMap<String, String>,
}

impl Invocation {
    /// Starts the test command, with its output in the file `log`. With `base`, it runs in that
    /// copy of the project. The command runs outside Rowlock's sandbox, just as the user's own run
    /// did.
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
        let mut command = Command::new(program);
        rowlock_program::restore_descriptor_limit(&mut command);
        command
            .args(options)
            .args(self.arguments.iter().map(relocate))
            .current_dir(directory)
            .env_clear()
            .envs(
                self.environment
                    .iter()
                    .map(|(name, value)| (name, relocate(value))),
            )
            .env("ROWLOCK_RERUN", instructions.to_string())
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
    /// The plugin's final message from the first run of the tests, once that has ended. It says how
    /// to run them again.
    first: Option<End>,
    first_time: Duration,
}

impl Runner<'_> {
    /// Runs the tests again in a new process, and returns the plugin's final message. If the
    /// process has crashed or hung without sending one, the result has only a `problem` that
    /// describes this.
    fn repeat(&self, invocation: &Invocation, host: &Host<'_>) -> io::Result<End> {
        let failed = |problem| End {
            problem: Some(problem),
            ..End::default()
        };
        let log = self.socket.with_file_name("run.log");
        let mut child = match invocation.spawn(self.socket, host.run.version.base, &log) {
            Ok(child) => child,
            Err(error) => {
                return Ok(failed(format!(
                    "the tests could not be started again: {error}"
                )));
            }
        };
        let mut watchdog = watch(&child)?;
        // A timeout is needed because the user cannot see the output of this run. For example, if a
        // pull request fixes a hang, its new test hangs on the base commit.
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

/// Starts a watchdog shell that kills the process group of a test runner a few seconds after
/// Rowlock's own process has died. The runner normally notices Rowlock's death by itself and tears
/// down its fixtures, but it cannot while one of its tests hangs.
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

/// Waits for a test runner to exit. After `EXIT_TIME`, kills its process group, which includes any
/// servers that its fixtures have started. With `interrupts`, it first sends `SIGINT`.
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

    fn run(&mut self, run: &TestRun<'_>, receive: &Receiver<'_>) -> Result<Remarks, Failure> {
        let host = Host {
            run,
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
                    "--since cannot run the base commit, because its tests import {file} from the \
                     working directory instead of Rowlock's copy of that commit. Make the tests \
                     find that file by a path relative to the test file"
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

/// Creates the Unix socket for the plugin of a test runner, and calls `scan` with the tests of that
/// runner. `parent` is the runner's process, whose death interrupts the scan.
pub(crate) fn with_suite(
    socket: &Path,
    parent: u32,
    protection: &Protection,
    change: Option<&Change>,
    scan: impl FnOnce(&mut dyn Suite) -> Result<ScanReport, Failure>,
) -> Result<ScanReport, Failure> {
    let listener = listen(socket).map_err(|error| failure(socket, &error))?;
    let suite = &mut Runner {
        socket,
        listener,
        protection,
        change,
        first: None,
        first_time: Duration::ZERO,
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
        let report = supervise::catch(|| scan(suite));
        is_done.store(true, Relaxed);
        Ok(ScanReport {
            option_prefix: "rowlock-",
            ..report??
        })
    })
}

/// Listens on a Unix socket. The plugin connects as soon as the file exists, so the socket is
/// created under another name and renamed once it is listening.
fn listen(socket: &Path) -> io::Result<UnixListener> {
    let provisional = socket.with_file_name("new");
    let listener = UnixListener::bind(&provisional)?;
    listener.set_nonblocking(true)?;
    fs::rename(provisional, socket)?;
    Ok(listener)
}

/// Serves each connection from the plugin on its own thread, until this run of the tests has ended.
/// Returns the plugin's final message. Returns `None` if the scan was interrupted, or if
/// `has_exited` reports that the test runner has ended without sending one.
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
            // The shutdown fails if the client has already disconnected, which is harmless.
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
        // If one process of a parallel test runner has crashed, the others continue, so this is not
        // an error of the scan.
        Ok(Err(error)) if matches!(error.kind(), BrokenPipe | ConnectionReset) => Ok(None),
        Ok(result) => result,
        Err(_) => Err(io::Error::other(
            "a thread has panicked; this is a bug in Rowlock, please report it",
        )),
    }
}
