//! Keeps a fork server with preloaded code for each of the requests that were raced last. Every run still
//! gets a new fork, so these are not the warm servers of a search.

use std::collections::VecDeque;
use std::path::PathBuf;

use rowlock_program::WarmForkServer;

use super::capture::PausedFork;
use crate::supervise;

/// The number of servers that one thread keeps. The races of a test reuse its last few requests, and
/// each server holds a process and a dozen descriptors.
const KEPT_MAX: usize = 4;

/// The socket of each [`PausedFork`] with its preloaded fork server, if it can have one, most recently used last.
#[derive(Debug, Default)]
pub(super) struct WarmForks(VecDeque<(PathBuf, Option<WarmForkServer>)>);

impl WarmForks {
    /// Returns the socket of the fork server that starts the runs of a request fastest.
    pub(super) fn socket(&mut self, fork: &PausedFork) -> PathBuf {
        let known = self.0.iter().position(|(socket, _)| *socket == fork.socket);
        let warm = match known.and_then(|at| self.0.remove(at)) {
            Some((_, warm)) => warm,
            // An error also occurs in the first run, which reports it.
            None => {
                WarmForkServer::start(&fork.socket, PausedFork::WARM_UP, supervise::is_interrupted)
                    .unwrap_or_default()
            }
        };
        let socket = warm
            .as_ref()
            .map_or(&*fork.socket, WarmForkServer::socket)
            .to_owned();
        self.0.push_back((fork.socket.clone(), warm));
        if self.0.len() > KEPT_MAX {
            self.0.pop_front();
        }
        socket
    }
}
