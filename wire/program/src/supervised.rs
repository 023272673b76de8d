//! A command that is not observed, but must not outlive its supervisor.

use std::io;
use std::process::{Child, Command, ExitStatus};

use crate::ProgramError;
use crate::process::{kill_group, spawn_group};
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
        match spawn_group(command, ProgramError::Io) {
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
}

impl Drop for Supervised {
    fn drop(&mut self) {
        kill_group(&mut self.tree, Some(&mut self.child));
    }
}
