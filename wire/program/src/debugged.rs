//! The sockets for a program that the user starts, as under a debugger.
//!
//! A process can have only one tracer, so such a program has no supervisor. Its clocks, its random
//! numbers and its files are the real ones.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::idle_signal::{self, IdleSignal};
use crate::instance::wait_for;
use crate::sockets::Sockets;
use crate::{Activity, ConnectionId, Kind, Program, ProgramError, events, procfs, shell_word};

/// The connections of a program that Rowlock does not start itself.
#[derive(Debug)]
pub struct Debugged {
    sockets: Sockets,
    idle_signal: IdleSignal,
    command_line: String,
}

impl Debugged {
    /// Opens the database socket for `program`, and builds the command line with which the user can
    /// start it under a debugger. Returns `None` if the program is a forked function or an HTTP
    /// server, because a command line alone cannot repeat the run of those.
    ///
    /// # Errors
    /// Fails if the operating system is out of resources.
    pub fn listen(program: &Program) -> Result<Option<Debugged>, ProgramError> {
        let Kind::Command {
            argv,
            directory,
            variables,
            ..
        } = &program.kind
        else {
            return Ok(None);
        };
        let sockets = Sockets::listen(program.protocol)?;
        let idle_signal = IdleSignal::create()?;
        let mut command = Command::new("env");
        sockets.endpoint().configure(&mut command);
        command.env_remove(crate::OPTIONS_VARIABLE);
        command.envs(variables.iter().cloned());
        command.envs(program.process_variable());
        command.env(idle_signal::PATH_VARIABLE, &idle_signal.path);
        // The user sees the events among the program's own messages.
        command.env(events::PATH_VARIABLE, "/dev/stderr");
        command.env(events::DESCRIPTOR.0, "2");

        let directory =
            std::env::current_dir()?.join(directory.as_deref().unwrap_or(Path::new("")));
        let mut removed = String::new();
        let mut added = String::new();
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => {
                    added += &format!(
                        " {}={}",
                        name.display(),
                        shell_word(&value.to_string_lossy())
                    );
                }
                None if std::env::var_os(name).is_some() => {
                    removed += &format!(" -u {}", name.display());
                }
                None => {}
            }
        }
        let command_line = format!(
            "cd {} && env{removed}{added} gdb --args {}",
            shell_word(&directory.to_string_lossy()),
            Vec::from_iter(argv.iter().map(|word| shell_word(word))).join(" ")
        );
        Ok(Some(Debugged {
            sockets,
            idle_signal,
            command_line,
        }))
    }

    /// Returns the line for a POSIX shell that starts the program under `gdb --args`.
    pub fn command_line(&self) -> &str {
        &self.command_line
    }

    /// Returns the activities on the connections, after waiting up to `timeout` for the first.
    ///
    /// # Errors
    /// Fails if a connection cannot be accepted.
    pub fn poll(&mut self, timeout: Duration) -> Result<Vec<Activity>, ProgramError> {
        wait_for(&mut self.sockets.interests(), timeout)?;
        let mut activities = Vec::new();
        self.sockets.transfer(&mut activities)?;
        Ok(activities)
    }

    /// Sends bytes, unless either side has closed the connection.
    pub fn send(&mut self, connection: ConnectionId, bytes: &[u8]) {
        self.sockets.send(connection, bytes);
    }

    /// Closes a connection after the bytes already sent.
    pub fn close(&mut self, connection: ConnectionId) {
        self.sockets.close(connection);
    }

    /// Returns whether all threads sleep in the processes that the command line has started. A thread at a
    /// breakpoint does not sleep. Without `/proc`, the result is always true.
    pub fn is_asleep(&self) -> bool {
        let path = self.idle_signal.path.display();
        let marker = format!("{}={path}", idle_signal::PATH_VARIABLE);
        let all = procfs::processes().into_iter();
        let own = all.filter(|pid| procfs::has_in_environment(*pid, &marker));
        own.flat_map(procfs::threads)
            .map(|(pid, tid)| procfs::ThreadFiles::new(pid, tid))
            .all(|mut thread| !matches!(thread.switches_if_asleep(), Ok(None)))
    }

    /// Sends the idle signal, which tells a worker that it has nothing left to do and may shut
    /// down. Returns `false`, and sends nothing, if the program is not waiting for that signal.
    ///
    /// # Errors
    /// Fails if the operating system is out of resources.
    pub fn send_idle_signal(&mut self) -> Result<bool, ProgramError> {
        let is_awaited = self.idle_signal.is_awaited();
        if is_awaited {
            self.idle_signal.send()?;
        }
        Ok(is_awaited)
    }
}
