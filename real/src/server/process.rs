//! Runs servers and their tools without the caller's environment, and ends them with this process.
//!
//! Each one is the child of a shell that reads from a pipe that this process holds open. However
//! this process ends, the pipe closes, and the shell stops its child.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::ServerError;
use super::user::User;
use crate::directory::{delay_sweep, shell};
use crate::sandbox::Sandbox;

/// The maximum time to wait for a server to start.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the file in a server's directory that receives the output of the server.
const LOG: &str = "log";

/// Runs `$2...` until standard input closes, then stops it with the signal `$1`. The signal is
/// repeated, because a background command ignores `INT` and `QUIT` until it installs a handler.
const SERVER_SCRIPT: &str = r#"
trap '' INT HUP TERM
signal=$1
shift
"$@" </dev/null >log 2>&1 &
server=$!
read -r _
while kill -s "$signal" "$server"; do sleep 0.1; done &
wait "$server"
kill -s KILL 0
"#;

/// Runs `$@` to completion, and kills it with its descendants if standard input closes.
const TOOL_SCRIPT: &str = r#"
exec 3<&0
{ read -r _ <&3; kill -s KILL 0; } &
exec "$@" </dev/null >log 2>&1 3<&-
"#;

/// Returns a shell that runs `script` as `user` in `directory`.
fn supervisor(script: &str, user: &User, directory: &Path) -> io::Result<Command> {
    let mut command = shell(script, "rowlock-server");
    // An installation may need this variable to find its own libraries.
    let libraries = std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH");
    command
        .env_clear()
        .envs(libraries)
        .env("PATH", SYSTEM_PATH)
        .env("LC_ALL", "C")
        .env("TMPDIR", directory)
        .current_dir(directory)
        .stdout(delay_sweep()?);
    user.apply(&mut command);
    Ok(command)
}

/// The `PATH` for servers and for the shell scripts that start them, which need the standard
/// utilities. The last directory is where NixOS has those.
const SYSTEM_PATH: &str = "/usr/bin:/bin:/usr/sbin:/sbin:/run/current-system/sw/bin";

/// A running server. It is stopped, and its directory is removed, on drop.
#[derive(Debug)]
pub(super) struct SupervisedProcess {
    /// The supervisor shell. Closing its standard input makes it stop the server.
    shell: Child,
    /// The command that has started the shell, which is kept for a restart.
    command: Command,
    sandbox: Sandbox,
    pub(super) directory: TempDir,
}

impl SupervisedProcess {
    /// Starts `program` as `user` with the additional variables in `environment`, and takes ownership
    /// of `directory`.
    pub(super) fn start(
        program: &Path,
        arguments: &[&OsStr],
        environment: Vec<(&str, PathBuf)>,
        signal: &str,
        user: &User,
        directory: TempDir,
        sandbox: Sandbox,
    ) -> Result<SupervisedProcess, ServerError> {
        let mut command = supervisor(SERVER_SCRIPT, user, directory.path())
            .map_err(ServerError::system("start a server"))?;
        command.arg(signal).arg(program).args(arguments);
        command.envs(environment);
        let shell = spawn_server(&mut command, directory.path(), sandbox)?;
        Ok(SupervisedProcess {
            shell,
            command,
            sandbox,
            directory,
        })
    }

    /// Kills all processes of the server with `SIGKILL`, and starts it again with the same arguments.
    /// The old `pid_file` and log are removed, so that they cannot be taken for those of the new server.
    pub(super) fn kill_and_restart(&mut self, pid_file: &Path) -> Result<(), ServerError> {
        self.kill().map_err(ServerError::system("kill a server"))?;
        for file in [pid_file, &self.directory.path().join(LOG)] {
            std::fs::remove_file(file)
                .map_err(ServerError::system("remove a file of a killed server"))?;
        }
        self.shell = spawn_server(&mut self.command, self.directory.path(), self.sandbox)?;
        Ok(())
    }

    /// Kills the server and its children, and waits until they have exited. Killing the process
    /// group would not suffice, because each child of PostgreSQL has a group of its own.
    fn kill(&mut self) -> io::Result<()> {
        let mut killed = Vec::new();
        for server in children(Pid::from_child(&self.shell))? {
            // A stopped server neither starts new children nor reacts to the death of the old ones.
            kill_process(server, Signal::STOP)?;
            killed.extend(children(server)?);
            killed.push(server);
        }
        for pid in &killed {
            // A child may have exited by itself.
            let _ = kill_process(*pid, Signal::KILL);
        }
        self.stop();
        // PostgreSQL does not start while a process is attached to the old shared memory.
        while killed.iter().copied().any(has_memory) {
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Makes the shell stop the server, and waits for both.
    fn stop(&mut self) {
        drop(self.shell.stdin.take());
        let _ = self.shell.wait();
    }

    /// Waits until the server `is_ready`.
    ///
    /// # Errors
    /// Fails with the end of the log of `program` if that contains `fatal_marker`, or after [`START_TIMEOUT`].
    pub(super) fn wait_until(
        &self,
        program: &str,
        fatal_marker: &str,
        is_ready: impl Fn() -> bool,
    ) -> Result<(), ServerError> {
        let started = Instant::now();
        while !is_ready() {
            let log = self.log_tail();
            if log.contains(fatal_marker) || started.elapsed() > START_TIMEOUT {
                let program = program.to_owned();
                return Err(ServerError::Failed { program, log });
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    /// Returns the last lines of the server's log.
    fn log_tail(&self) -> String {
        let text = std::fs::read_to_string(self.directory.path().join(LOG)).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(8)..].join("\n")
    }
}

impl Drop for SupervisedProcess {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Returns the children of the main thread of a process. This works only on Linux.
fn children(parent: Pid) -> io::Result<Vec<Pid>> {
    let parent = parent.as_raw_nonzero();
    let list = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))?;
    let parse = |word: &str| Pid::from_raw(word.parse().ok()?);
    Ok(list.split_whitespace().filter_map(parse).collect())
}

/// Returns whether a process still has its memory. Unlike a test with a signal, this is false for a
/// process that has exited and that no parent waits for.
fn has_memory(pid: Pid) -> bool {
    let arguments = std::fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero()));
    arguments.is_ok_and(|arguments| !arguments.is_empty())
}

/// Spawns the shell of a server that has its files in `directory`.
fn spawn_server(
    command: &mut Command,
    directory: &Path,
    sandbox: Sandbox,
) -> Result<Child, ServerError> {
    let shell = match sandbox {
        Sandbox::On => spawn_confined(command, directory),
        Sandbox::Off => command.spawn(),
    };
    shell.map_err(ServerError::system("start a server"))
}

/// Spawns a process that can write only inside `directory` and cannot use TCP, as far as the kernel
/// supports Landlock. This is a second line of defense, behind the privileges in the server.
#[cfg(target_os = "linux")]
fn spawn_confined(command: &mut Command, directory: &Path) -> io::Result<Child> {
    use landlock::{
        ABI, Access, AccessFs, AccessNet, Ruleset, RulesetAttr, RulesetCreatedAttr,
        path_beneath_rules,
    };
    let writes = AccessFs::from_write(ABI::V4);
    let restrict_thread = || {
        Ruleset::default()
            .handle_access(writes)?
            .handle_access(AccessNet::from_all(ABI::V4))?
            .create()?
            .add_rules(path_beneath_rules(
                [directory, Path::new("/dev/null")],
                writes,
            ))?
            .restrict_self()
    };
    // A restriction is permanent, and applies to the calling thread and the processes it starts.
    let spawned = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let _ = restrict_thread();
            command.spawn()
        });
        thread.join()
    });
    spawned.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(not(target_os = "linux"))]
fn spawn_confined(command: &mut Command, _directory: &Path) -> io::Result<Child> {
    command.spawn()
}

/// Runs the program of `tool` with its arguments to completion, as `user` in `directory`.
pub(super) fn run_tool(tool: &Command, user: &User, directory: &Path) -> Result<(), ServerError> {
    let program = tool.get_program().to_string_lossy().into_owned();
    let status = supervisor(TOOL_SCRIPT, user, directory).and_then(|mut command| {
        let mut shell = command
            .arg(tool.get_program())
            .args(tool.get_args())
            .spawn()?;
        // Take the pipe out first. Otherwise `wait` would close it, and the script would then kill
        // the tool.
        let _pipe = shell.stdin.take();
        shell.wait()
    });
    let status = status.map_err(ServerError::system(format!("run {program}")))?;
    let log = std::fs::read_to_string(directory.join(LOG)).unwrap_or_default();
    // The server's log must not start with these lines.
    let _ = std::fs::remove_file(directory.join(LOG));
    if status.success() {
        Ok(())
    } else {
        Err(ServerError::Failed { program, log })
    }
}
