//! A program that runs as operating system processes.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, PipeReader, PipeWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{self, Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::work;
use rowlock_supervisor::{Config, Cost, PRELUDE_DESCRIPTOR, Supervisor, Threads};
use rustix::event::{PollFd, PollFlags};
use rustix::process::Pid;

use crate::events::{self, Events};
use crate::files::PrivateView;
use crate::fork::{Control, ForkRequest};
use crate::forks::Frozen;
use crate::output::{Log, Output, Pipes};
use crate::price::FORK_STEPS;
use crate::tree::Tree;
use crate::{Denial, Endpoint, Exit, Kind, ProgramError, watchdog};

/// The environment variable and value that turn off Python's output buffering. Buffered output
/// would be lost when the program is killed.
const UNBUFFERED: (&str, &str) = ("PYTHONUNBUFFERED", "1");

/// The environment variable and value that turn off Python's hash randomization, so that sets have
/// the same order in every run. It is not needed if the supervisor seeds the program's randomness.
const FIXED_HASHES: (&str, &str) = ("PYTHONHASHSEED", "0");

#[derive(Debug)]
enum Leader {
    Child(Child),
    Traced(Supervisor),
    Forked(Control),
}

impl Leader {
    /// Returns the leader of a supervised program, and its process ID.
    fn traced(supervisor: Supervisor) -> (Leader, Pid) {
        let pid = Pid::from_raw(supervisor.id()).expect("a process ID is positive");
        (Leader::Traced(supervisor), pid)
    }
}

#[derive(Debug)]
pub(crate) struct Process {
    leader: Leader,
    pub(crate) tree: Tree,
    pub(crate) output: Output,
    pub(crate) events: Events,
    /// Both ends of its standard input, if that is a pipe. The reading end shows how much is unread.
    pub(crate) stdin: Option<(PipeReader, PipeWriter)>,
    /// The number of denials for which an explanation has already been added to the output.
    denials: usize,
    leader_exit: Option<ExitStatus>,
    /// Whether all processes have ended, after which their IDs may belong to others.
    has_ended: bool,
    is_interrupted: bool,
    /// Whether the program has finished starting, as `begin_work` declares.
    is_working: bool,
    /// The program's private view of the file system. It is dropped late, because its directory
    /// contains the pipe for events.
    pub(crate) view: Option<Arc<PrivateView>>,
    /// The prelude that the program continues, which has to outlive its process.
    pub(crate) prelude: Option<Arc<Frozen>>,
}

/// The addresses that a program is given: that of its database and, for an HTTP server, the port at
/// which to listen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Addresses {
    pub(crate) database: Endpoint,
    /// The port at which it is to listen, if it is an HTTP server.
    pub(crate) http_port: Option<u16>,
}

/// Returns the executable for the first word of a command that runs in `directory`.
pub(crate) fn executable(word: &str, directory: Option<&Path>) -> io::Result<PathBuf> {
    match directory {
        // Platforms differ in which directory a relative executable is resolved against.
        Some(directory) if word.contains('/') => path::absolute(directory.join(word)),
        _ => Ok(PathBuf::from(word)),
    }
}

/// Opens an executable. A bare name is looked up in `PATH`.
pub(crate) fn open_executable(executable: &Path) -> Option<File> {
    let candidates = if executable.components().count() > 1 {
        vec![executable.to_owned()]
    } else {
        let directories = std::env::var_os("PATH")?;
        Vec::from_iter(std::env::split_paths(&directories).map(|path| path.join(executable)))
    };
    File::open(candidates.iter().find(|path| path.is_file())?).ok()
}

impl Process {
    /// Starts a command or a forked function in a new process group, and collects its output.
    /// `variables` are added to its environment. `config` configures its supervisor, and `view` is
    /// its private view of the file system, if any. The caller charges the [price](crate::price).
    pub(crate) fn start(
        kind: &Kind,
        addresses: Addresses,
        config: Config,
        view: Option<Arc<PrivateView>>,
        variables: &[(&str, OsString)],
    ) -> Result<Process, ProgramError> {
        match kind {
            Kind::Command {
                argv,
                directory,
                variables: own,
                has_stdin,
                ..
            } => {
                let variables = [own, variables].concat();
                Process::spawn(
                    argv,
                    directory.as_deref(),
                    *has_stdin,
                    addresses,
                    config,
                    view,
                    &variables,
                )
            }
            Kind::Forked { socket, function } => {
                Process::fork(socket, function, Some(addresses), config, view, variables)
            }
            Kind::Server(..) => unreachable!("not a command or a forked function"),
        }
    }

    fn spawn(
        argv: &[String],
        directory: Option<&Path>,
        has_stdin: bool,
        addresses: Addresses,
        mut config: Config,
        view: Option<Arc<PrivateView>>,
        variables: &[(&str, OsString)],
    ) -> Result<Process, ProgramError> {
        let port = addresses.http_port.map(|port| port.to_string());
        let with_port = |word: &String| word.replace("{port}", port.as_deref().unwrap_or("{port}"));
        let argv: Vec<String> = argv.iter().map(with_port).collect();
        let (executable, arguments) = argv.split_first().ok_or(ProgramError::EmptyCommand)?;
        let executable = self::executable(executable, directory)?;
        let mut command = Command::new(&executable);
        if config.sqlite.is_some() {
            // A child whose `exec` fails reports that with `write`, which the filter for SQLite denies until the
            // child is supervised. So the child starts a shell, which reports a missing executable itself.
            command = Command::new("/bin/sh");
            command
                .args(["-c", r#"exec "$@""#, "rowlock"])
                .arg(&executable);
        }
        // `Path::parent` returns the empty path for a file in the current directory.
        if let Some(directory) = directory.filter(|d| !d.as_os_str().is_empty()) {
            if !directory.is_dir() {
                return Err(ProgramError::NoDirectory(directory.to_owned()));
            }
            command.current_dir(directory);
        }
        addresses.database.configure(&mut command);
        let is_unset = |(name, _): &(&str, &str)| std::env::var_os(name).is_none();
        let hashes = config.environment.is_none().then_some(FIXED_HASHES);
        let stdin = has_stdin.then(io::pipe).transpose()?;
        let stdin_reader = stdin.as_ref().map(|(reader, _)| reader.try_clone());
        let (stdout, stdout_writer) = io::pipe()?;
        let (stderr, stderr_writer) = io::pipe()?;
        command
            .args(arguments)
            .env_remove(crate::OPTIONS_VARIABLE)
            .envs(port.map(|port| ("PORT", port)))
            .envs(hashes.into_iter().chain([UNBUFFERED]).filter(is_unset))
            .envs(view.iter().flat_map(|view| view.variables.iter().cloned()))
            .envs(variables.iter().cloned())
            .stdin(stdin_reader.transpose()?.map_or(Stdio::null(), Stdio::from))
            .stdout(stdout_writer)
            .stderr(stderr_writer)
            .process_group(0);
        let events = Events::create(view.as_deref().map(PrivateView::directory))?;
        if let Some(private) = &view {
            private.view.disable_inherited_descriptors(&mut command)?;
            crate::python::load_script(&mut command, &executable);
        }
        events.configure(&mut command)?;
        config.view = view.as_ref().map(|private| Arc::clone(&private.view));
        config.event_pipe = Some(events.path.clone());
        let mut process = Process::launch(command, config, events)?;
        process.stdin = stdin;
        process.view = view;
        process.with_output(Pipes {
            stdout: stdout.into(),
            stderr: stderr.into(),
        })
    }

    /// Starts `command` without further changes to its setup, and registers it with the watchdog,
    /// which kills it if this process dies. It runs under a supervisor unless `config` is empty.
    pub(crate) fn launch(
        mut command: Command,
        config: Config,
        events: Events,
    ) -> Result<Process, ProgramError> {
        rowlock_supervisor::restore_descriptor_limit(&mut command);
        let executable = command.get_program().to_string_lossy().into_owned();
        let on_error = |error: io::Error| match error.kind() {
            ErrorKind::NotFound => ProgramError::NotFound(executable),
            _ => ProgramError::Spawn { executable, error },
        };
        let (leader, tree) = watchdog::register(|name, value| {
            command.env(name, value);
            if config.is_empty() {
                let child = command.spawn().map_err(on_error)?;
                let pid = Pid::from_child(&child);
                return Ok((Leader::Child(child), pid));
            }
            let supervisor = Supervisor::spawn(command, config).map_err(on_error)?;
            Ok(Leader::traced(supervisor))
        })?;
        Cost::Start.count();
        Ok(Process::new(leader, tree, events))
    }

    /// Starts a [copy](Supervisor::copy) of a frozen program, which has the same output so far.
    pub(crate) fn copy(&self) -> Result<Process, ProgramError> {
        let template = self
            .supervisor()
            .ok_or(io::Error::from(ErrorKind::Unsupported))?;
        // The copy has the watchdog's variable from its template.
        let (leader, tree) = watchdog::register(|_, _| Ok(Leader::traced(template.copy()?)))?;
        Cost::Copy.count();
        work::charge(FORK_STEPS);
        let mut copy = Process::new(leader, tree, self.events.clone());
        copy.output = self.output.clone();
        copy.view = self.view.clone();
        copy.prelude = self.prelude.clone();
        Ok(copy)
    }

    /// Starts a [fork](Supervisor::fork) of a frozen prelude in `view`, and changes its `variables`.
    pub(crate) fn fork_prelude(
        &self,
        mut config: Config,
        view: &Arc<PrivateView>,
        variables: &[(&str, OsString)],
    ) -> Result<Process, ProgramError> {
        let prelude = self
            .supervisor()
            .ok_or(io::Error::from(ErrorKind::Unsupported))?;
        let events = Events::create(Some(view.directory()))?;
        config.view = Some(Arc::clone(&view.view));
        config.event_pipe = Some(events.path.clone());
        let (stdout, stdout_writer) = io::pipe()?;
        let (stderr, stderr_writer) = io::pipe()?;
        let pipes = Pipes {
            stdout: stdout.into(),
            stderr: stderr.into(),
        };
        let output = self.output.continued_in(pipes)?;
        let (leader, tree) = watchdog::register(|name, value| {
            let own = [
                (name, value.into()),
                (events::PATH_VARIABLE, events.path.clone().into()),
            ];
            let (entries, mut writer) = io::pipe()?;
            for (name, value) in variables.iter().chain(&own) {
                writer.write_all(&[name.as_bytes(), b"=", value.as_bytes(), b"\0"].concat())?;
            }
            let descriptors = [
                (1, stdout_writer.as_fd()),
                (2, stderr_writer.as_fd()),
                (events::DESCRIPTOR.1, events.writer()),
                (PRELUDE_DESCRIPTOR, entries.as_fd()),
            ];
            drop(writer);
            Ok(Leader::traced(prelude.fork(config, &descriptors)?))
        })?;
        Cost::Copy.count();
        let mut fork = Process::new(leader, tree, events);
        fork.output = output;
        fork.view = Some(Arc::clone(view));
        Ok(fork)
    }

    /// Passes the writes that the supervisor has seen to the reader of events.
    pub(crate) fn collect_event_writes(&mut self) {
        if let Some(writes) = self.supervisor().map(Supervisor::take_event_writes) {
            self.events.note_writes(&writes);
        }
    }

    /// Returns the new events, as [`Events::take`] does.
    pub(crate) fn take_events(&mut self, is_waiting: bool) -> Vec<String> {
        if self.events.has_new_bytes() {
            self.collect_event_writes();
        }
        self.events.take(is_waiting)
    }

    pub(crate) fn supervisor(&self) -> Option<&Supervisor> {
        match &self.leader {
            Leader::Traced(supervisor) => Some(supervisor),
            Leader::Forked(control) => control.supervisor.as_ref(),
            Leader::Child(_) => None,
        }
    }

    /// Returns the threads of the program, or `None` while they are changing.
    pub(crate) fn threads(&mut self) -> Option<Threads> {
        if let Some(supervisor) = self.supervisor() {
            return supervisor.threads();
        }
        // The second attempt is for when the first one finds new processes.
        let is_stable = !self.tree.refresh() || !self.tree.refresh();
        let uncertain = self.tree.threads();
        (is_stable && !uncertain.is_empty()).then(|| Threads {
            uncertain,
            ..Threads::default()
        })
    }

    /// Kills all processes of the program.
    pub(crate) fn kill(&mut self) {
        self.supervisor().inspect(|it| it.stop_parking());
        self.tree.kill();
    }

    /// Returns whether every process has exited. The leader must have been reaped.
    fn have_all_exited(&mut self) -> bool {
        match self.supervisor() {
            Some(supervisor) => supervisor.has_ended(),
            None => self.tree.has_ended(),
        }
    }

    /// Asks the fork server at `socket` to fork and call `function` in the child. If `addresses` is
    /// `None`, the child gets no database URL or port, and keeps the fork server's own variables
    /// for them.
    pub(crate) fn fork(
        socket: &Path,
        function: &str,
        addresses: Option<Addresses>,
        mut config: Config,
        view: Option<Arc<PrivateView>>,
        variables: &[(&str, OsString)],
    ) -> Result<Process, ProgramError> {
        let directory = view.as_deref().map(PrivateView::directory);
        let events = Events::create(directory)?;
        let path = events.path.to_string_lossy().into_owned();
        config.view = view.as_ref().map(|private| Arc::clone(&private.view));
        config.event_pipe = Some(events.path.clone());
        let ((control, pipes), tree) = watchdog::register(|name, value| {
            let mut all = vec![(name, value), (events::PATH_VARIABLE, &path)];
            let others = view
                .iter()
                .flat_map(|view| &view.variables)
                .chain(variables);
            all.extend(others.filter_map(|(name, value)| Some((*name, value.to_str()?))));
            let request = ForkRequest {
                function,
                addresses,
                variables: all,
                directory,
            };
            let (control, pipes, pid) = Control::start(socket, &request, config)?;
            Ok(((control, pipes), pid))
        })?;
        let mut process = Process::new(Leader::Forked(control), tree, events);
        process.view = view;
        process.with_output(pipes)
    }

    fn new(leader: Leader, tree: Tree, events: Events) -> Process {
        crate::gauge::publish();
        Process {
            leader,
            tree,
            output: Output::default(),
            events,
            stdin: None,
            denials: 0,
            leader_exit: None,
            has_ended: false,
            is_interrupted: false,
            is_working: false,
            view: None,
            prelude: None,
        }
    }

    fn with_output(mut self, pipes: Pipes) -> Result<Process, ProgramError> {
        self.output = Output::new(pipes)?;
        Ok(self)
    }

    pub(crate) fn is_function(&self) -> bool {
        matches!(self.leader, Leader::Forked(_))
    }

    /// Returns the first file that a confined program has opened for writing, or tried to, and that
    /// satisfies `predicate` as it is in the view.
    pub(crate) fn find_written_file(
        &self,
        predicate: impl Fn(&Path, File) -> bool,
    ) -> Option<PathBuf> {
        let view = &self.view.as_ref()?.view;
        let mut paths = self.supervisor()?.written_files().into_iter();
        paths.find(|path| view.open(path).is_ok_and(|file| predicate(path, file)))
    }

    /// Notes that the program has started, and has been given something to do.
    pub(crate) fn begin_work(&mut self) {
        if !std::mem::replace(&mut self.is_working, true)
            && let Some(supervisor) = self.supervisor()
        {
            supervisor.begin_work();
        }
    }

    /// Returns the distinct actions of the program that Rowlock has blocked, such as connections to
    /// other servers, in order.
    pub(crate) fn denials(&self) -> Vec<Denial> {
        let has_failed = self.leader_exit.is_some_and(|status| !status.success());
        let denial = |attempt| Denial {
            attempt,
            is_function: self.is_function(),
            has_failed_to_start: has_failed && !self.is_working,
        };
        let attempts = self.supervisor().into_iter().flat_map(|s| s.usage().denied);
        attempts.map(denial).collect()
    }

    /// Returns the program's output so far, with an added line for each action that Rowlock has
    /// blocked, so that the explanation appears next to the program's own errors.
    pub(crate) fn explained_output(&mut self) -> String {
        self.output.read();
        self.explained_log().text()
    }

    /// Returns the log of [`explained_output`](Self::explained_output), without reading the pipes.
    pub(crate) fn explained_log(&mut self) -> &Log {
        let denials = self.denials();
        let log = self.output.log();
        for denial in denials.iter().skip(self.denials) {
            log.append(denial.output_line().as_bytes());
            self.denials += 1;
        }
        log
    }

    /// Returns how the first process ended, or `None` while it runs.
    pub(crate) fn leader_exit(&mut self) -> Result<Option<ExitStatus>, ProgramError> {
        if self.leader_exit.is_none() {
            self.leader_exit = match &mut self.leader {
                Leader::Child(child) => child.try_wait()?,
                Leader::Traced(traced) => traced.exit_status(),
                Leader::Forked(control) => control.try_wait()?,
            };
        }
        Ok(self.leader_exit)
    }

    /// Returns how the program ended, or `None` while it runs.
    pub(crate) fn try_wait(&mut self) -> Result<Option<Exit>, ProgramError> {
        let exit = self.leader_exit()?.map(exit_of);
        if !self.has_ended {
            match exit {
                // A launcher may leave the real work to a background process.
                Some(Exit::Success) if self.have_all_exited() => {}
                Some(Exit::Status(_) | Exit::Failure(_)) => self.kill(),
                _ => return Ok(None),
            }
            self.has_ended = true;
            self.is_interrupted = !watchdog::unregister(self.tree.leader());
        }
        if self.is_interrupted {
            Err(ProgramError::Interrupted)
        } else {
            Ok(exit)
        }
    }

    /// Adds the descriptors to poll for this process to `interests`. Returns the longest time for
    /// which the caller should wait on them, because the exit of a process does not always make one
    /// of them ready.
    pub(crate) fn interests<'a>(&'a self, interests: &mut Vec<PollFd<'a>>) -> Duration {
        let others = interests.len();
        self.output.interests(interests);
        let has_closed_output = interests.len() == others;
        interests.push(self.events.interest());
        match (&self.leader, &self.leader_exit) {
            (Leader::Forked(control), None) => interests.push(PollFd::new(control, PollFlags::IN)),
            // An exiting process closes its output shortly before it can be reaped.
            (_, None) if has_closed_output => return Duration::from_micros(500),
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
        self.kill();
        watchdog::unregister(self.tree.leader());
        if let Leader::Child(child) = &mut self.leader {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn exit_of(status: ExitStatus) -> Exit {
    match (status.code(), status.signal()) {
        (Some(0), _) => Exit::Success,
        (Some(code), _) => Exit::Status(code),
        (None, Some(signal)) => Exit::by_signal(signal),
        (None, None) => Exit::Failure("unknown exit status".to_owned()),
    }
}
