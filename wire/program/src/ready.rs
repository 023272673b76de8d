//! Finds out with one system call which of a program's pipes and sockets need attention.

use std::os::fd::{AsFd, AsRawFd, RawFd};

use rustix::event::{PollFd, Timespec, poll};

/// The descriptors on which a read or a write can make progress.
#[derive(Debug)]
pub(crate) enum Ready {
    /// Nothing is known, so every descriptor has to be tried.
    Unknown,
    Only(Vec<RawFd>),
}

impl Ready {
    /// Polls `interests` without waiting.
    pub(crate) fn among(mut interests: Vec<PollFd<'_>>) -> Ready {
        // On macOS, `poll` is unreliable for named pipes.
        if !cfg!(target_os = "linux") {
            return Ready::Unknown;
        }
        match poll(&mut interests, Some(&Timespec::default())) {
            Ok(0) => Ready::Only(Vec::new()),
            Ok(_) => {
                let ready = interests.iter().filter(|fd| !fd.revents().is_empty());
                Ready::Only(ready.map(|fd| fd.as_fd().as_raw_fd()).collect())
            }
            Err(_) => Ready::Unknown,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Ready::Only(ready) if ready.is_empty())
    }

    pub(crate) fn contains(&self, descriptor: impl AsFd) -> bool {
        match self {
            Ready::Unknown => true,
            Ready::Only(ready) => ready.contains(&descriptor.as_fd().as_raw_fd()),
        }
    }
}
