//! Speeds up the runs of the most recently raced requests. For each, it keeps a *fork server*: a
//! child of the paused test process that has preloaded the code, and forks once for each run. Every
//! run thus gets a new process, unlike with `--server`, where an application server may stay
//! running between runs.

use std::collections::VecDeque;
use std::path::PathBuf;

use rowlock_program::WarmForkServer;

use crate::scan::request::capture::PausedFork;
use crate::supervise;

/// The maximum number of preloaded fork servers that one thread keeps. The races of a test reuse
/// its last few requests, and each fork server needs a process and a dozen file descriptors.
const KEPT_MAX: usize = 4;

/// A cache of processes that have preloaded the application's code, and so start the runs of a
/// request faster. Each entry has the socket of a [`PausedFork`], and its preloaded child if one
/// could be started. The most recently used entry is last.
#[derive(Debug, Default)]
pub(super) struct WarmForks(VecDeque<(PathBuf, Option<WarmForkServer>)>);

impl WarmForks {
    /// Returns the socket of the fork server that starts the runs of a request fastest.
    pub(super) fn socket(&mut self, fork: &PausedFork) -> PathBuf {
        let known = self.0.iter().position(|(socket, _)| *socket == fork.socket);
        let warm = match known.and_then(|at| self.0.remove(at)) {
            Some((_, warm)) => warm,
            // An error is ignored here. It will occur again in the first run of the race, which
            // reports it.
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
