//! A program that runs as operating system processes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{self, Path};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rowlock_supervisor::{Config, Supervisor};
use rustix::event::{PollFd, PollFlags};
use rustix::process::Pid;

use crate::events::{self, Events};
use crate::fork::Control;
use crate::instance::Output;
use crate::procfs::ThreadId;
use crate::sockets::read_available;
use crate::tree::Tree;
use crate::{Endpoint, Exit, ProgramError, watchdog};

/// Python would otherwise lose buffered output when it is killed, and order sets at random.
const DEFAULT_VARIABLES: [(&str, &str); 2] = [("PYTHONUNBUFFERED", "1"), ("PYTHONHASHSEED", "0")];

#[derive(Debug)]
enum Leader {
    Child(Child),
    Traced(Supervisor),
    Forked(Control),
}

#[derive(Debug)]
pub(crate) struct Process {
    leader: Leader,
    pub(crate) tree: Tree,
    /// Standard output and standard error, until they are closed.
    pipe: Option<File>,
    pub(crate) output: Output,
    pub(crate) events: Events,
    /// The number of denied addresses that the output mentions.
    denials: usize,
    leader_exit: Option<Exit>,
    /// Whether all processes have ended, after which their IDs may belong to others.
    has_ended: bool,
    is_interrupted: bool,
}

impl Process {
    pub(crate) fn spawn(
        argv: &[String],
        directory: Option<&Path>,
        endpoint: Endpoint,
        http_port: Option<u16>,
        supervision: Option<Config>,
    ) -> Result<Process, ProgramError> {
        let port = http_port.map(|port| port.to_string());
        let with_port = |word: &String| word.replace("{port}", port.as_deref().unwrap_or("{port}"));
        let argv: Vec<String> = argv.iter().map(with_port).collect();
        let (executable, arguments) = argv.split_first().ok_or(ProgramError::EmptyCommand)?;
        let mut command = match directory {
            // Platforms differ in which directory a relative executable is resolved against.
            Some(d) if executable.contains('/') => {
                Command::new(path::absolute(d.join(executable))?)
            }
            _ => Command::new(executable),
        };
        // `Path::parent` returns the empty path for a file in the current directory.
        if let Some(directory) = directory.filter(|d| !d.as_os_str().is_empty()) {
            if !directory.is_dir() {
                return Err(ProgramError::NoDirectory(directory.to_owned()));
            }
            command.current_dir(directory);
        }
        endpoint.configure(&mut command);
        let is_unset = |(name, _): &(&str, &str)| std::env::var_os(name).is_none();
        let (reader, writer) = io::pipe()?;
        command
            .args(arguments)
            .envs(port.map(|port| ("PORT", port)))
            .envs(DEFAULT_VARIABLES.into_iter().filter(is_unset))
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let executable = executable.clone();
        let on_error = |error: io::Error| match error.kind() {
            ErrorKind::NotFound => ProgramError::NotFound(executable),
            _ => ProgramError::Spawn { executable, error },
        };
        let events = Events::create()?;
        events.configure(&mut command)?;
        let Some(config) = supervision else {
            let (child, tree) = spawn_group(&mut command, on_error)?;
            return Process::new(Leader::Child(child), tree, reader.into(), events);
        };
        let (supervisor, tree) = watchdog::register(|name, value| {
            command.process_group(0).env(name, value);
            let supervisor = Supervisor::spawn(command, config).map_err(on_error)?;
            let pid = Pid::from_raw(supervisor.id()).expect("a process ID is positive");
            Ok((supervisor, pid))
        })?;
        Process::new(Leader::Traced(supervisor), tree, reader.into(), events)
    }

    pub(crate) fn supervisor(&self) -> Option<&Supervisor> {
        match &self.leader {
            Leader::Traced(supervisor) => Some(supervisor),
            Leader::Child(_) | Leader::Forked(_) => None,
        }
    }

    /// Returns the threads that must all sleep for the program to be idle. A parent learns of the
    /// exit of its child only through the tracer.
    pub(crate) fn threads(&self) -> Vec<ThreadId> {
        let mut threads = self.tree.threads();
        let supervisor = self.supervisor().filter(|_| !threads.is_empty());
        threads.extend(supervisor.map(|supervisor| ThreadId {
            pid: std::process::id().cast_signed(),
            tid: supervisor.tracer_id(),
        }));
        threads
    }

    pub(crate) fn fork(
        socket: &Path,
        function: &str,
        endpoint: Endpoint,
        http_port: Option<u16>,
    ) -> Result<Process, ProgramError> {
        let events = Events::create()?;
        let path = events.path.to_string_lossy().into_owned();
        let ((control, pipe), tree) = watchdog::register(|name, value| {
            let (control, pipe, pid) = Control::start(
                socket,
                function,
                endpoint,
                http_port,
                [(name, value), (events::PATH_VARIABLE, &path)],
            )?;
            Ok(((control, pipe), pid))
        })?;
        Process::new(Leader::Forked(control), tree, pipe, events)
    }

    fn new(
        leader: Leader,
        tree: Tree,
        pipe: OwnedFd,
        events: Events,
    ) -> Result<Process, ProgramError> {
        let mut process = Process {
            leader,
            tree,
            pipe: None,
            output: Output::default(),
            events,
            denials: 0,
            leader_exit: None,
            has_ended: false,
            is_interrupted: false,
        };
        rustix::io::ioctl_fionbio(&pipe, true).map_err(io::Error::from)?;
        process.pipe = Some(pipe.into());
        Ok(process)
    }

    /// Collects output. Returns whether there was any, which may have unblocked the program.
    pub(crate) fn read_output(&mut self) -> bool {
        let Some(pipe) = &self.pipe else {
            return false;
        };
        let mut bytes = Vec::new();
        if read_available(pipe, &mut bytes) {
            self.pipe = None;
        }
        self.output.append(&bytes);
        !bytes.is_empty()
    }

    /// Explains the new denials of network access in the output, where the program's errors are.
    pub(crate) fn explain_denials(&mut self) {
        let denied = self.supervisor().map(|s| s.network_use().denied);
        for address in denied.iter().flatten().skip(self.denials) {
            let line = format!("[Rowlock denied access to {address}; see `allow_network`]\n");
            self.output.append(line.as_bytes());
            self.denials += 1;
        }
    }

    /// Returns how the program ended, or `None` while it runs.
    pub(crate) fn try_wait(&mut self) -> Result<Option<Exit>, ProgramError> {
        if self.leader_exit.is_none() {
            self.leader_exit = match &mut self.leader {
                Leader::Child(child) => child.try_wait()?.map(|s| exit_of(s.code(), s.signal())),
                Leader::Traced(traced) => {
                    traced.exit_status().map(|s| exit_of(s.code(), s.signal()))
                }
                Leader::Forked(control) => control.try_wait()?,
            };
        }
        if !self.has_ended {
            match self.leader_exit {
                // A launcher may leave the real work to a background process.
                Some(Exit::Success) if self.tree.has_ended() => {}
                Some(Exit::Failure(_)) => self.tree.kill(),
                _ => return Ok(None),
            }
            self.has_ended = true;
            self.is_interrupted = !watchdog::unregister(self.tree.leader());
        }
        match self.is_interrupted {
            true => Err(ProgramError::Interrupted),
            false => Ok(self.leader_exit.clone()),
        }
    }

    /// Adds the events to wait for, and returns how soon to check for an exit that none announces.
    pub(crate) fn interests<'a>(&'a self, interests: &mut Vec<PollFd<'a>>) -> Duration {
        interests.extend(self.pipe.iter().map(|p| PollFd::new(p, PollFlags::IN)));
        interests.push(self.events.interest());
        match (&self.leader, &self.leader_exit) {
            (Leader::Forked(control), None) => interests.push(PollFd::new(control, PollFlags::IN)),
            // An exiting process closes its output shortly before it can be reaped.
            (_, None) if self.pipe.is_none() => return Duration::from_micros(500),
            _ => {}
        }
        Duration::from_millis(10)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let child = match &mut self.leader {
            Leader::Child(child) => Some(child),
            Leader::Traced(_) | Leader::Forked(_) => None,
        };
        kill_group(&mut self.tree, child);
    }
}

/// Starts `command` as the leader of a new process group that the watchdog protects.
pub(crate) fn spawn_group(
    command: &mut Command,
    on_error: impl FnOnce(io::Error) -> ProgramError,
) -> Result<(Child, Tree), ProgramError> {
    spawn_watched(command.process_group(0), on_error)
}

/// Starts `command` under the watchdog's protection.
pub(crate) fn spawn_watched(
    command: &mut Command,
    on_error: impl FnOnce(io::Error) -> ProgramError,
) -> Result<(Child, Tree), ProgramError> {
    watchdog::register(|name, value| {
        let child = command.env(name, value).spawn().map_err(on_error)?;
        let pid = Pid::from_child(&child);
        Ok((child, pid))
    })
}

/// Kills a process tree, and reaps its leader if that is a child of this process.
pub(crate) fn kill_group(tree: &mut Tree, leader: Option<&mut Child>) {
    tree.kill();
    watchdog::unregister(tree.leader());
    if let Some(child) = leader {
        let _ = child.kill();
        let _ = child.wait();
    }
}

pub(crate) fn exit_of(code: Option<i32>, signal: Option<i32>) -> Exit {
    match (code, signal) {
        (Some(0), _) => Exit::Success,
        (Some(code), _) => Exit::Failure(format!("exit status {code}")),
        (None, Some(signal)) => Exit::Failure(format!("killed by signal {signal}")),
        (None, None) => Exit::Failure("unknown exit status".to_owned()),
    }
}
