//! A command that is not observed, but must not outlive its supervisor.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus};

use crate::ProgramError;
use crate::process::{kill_group, spawn_watched};
use crate::tree::Tree;

/// A child process that is killed with its descendants when it is dropped, or when this process
/// ends.
#[derive(Debug)]
pub struct Supervised {
    child: Child,
    tree: Tree,
}

impl Supervised {
    /// Starts `command` in a new process group.
    ///
    /// # Errors
    /// Fails as [`Command::spawn`] does.
    pub fn spawn(command: &mut Command) -> io::Result<Supervised> {
        Supervised::spawn_in_foreground(command.process_group(0))
    }

    /// Starts `command` without changing its process group, so that it can use the terminal. It is
    /// then found only where `/proc` exists, if this process is killed.
    ///
    /// # Errors
    /// Fails as [`Command::spawn`] does.
    pub fn spawn_in_foreground(command: &mut Command) -> io::Result<Supervised> {
        match spawn_watched(command, ProgramError::Io) {
            Ok((child, tree)) => Ok(Supervised { child, tree }),
            Err(ProgramError::Io(error)) => Err(error),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Returns the exit status, or `None` while the command runs.
    ///
    /// # Errors
    /// Fails as [`Child::try_wait`] does.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Kills the command unless it has exited, and returns its exit status.
    ///
    /// # Errors
    /// Fails as [`Child::wait`] does.
    pub fn stop(mut self) -> io::Result<ExitStatus> {
        self.tree.kill();
        self.child.kill()?;
        self.child.wait()
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        kill_group(&mut self.tree, Some(&mut self.child));
    }
}
