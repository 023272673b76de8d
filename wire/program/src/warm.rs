//! A fork server that has already done the startup work of its programs, under the same confinement
//! as they have.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rowlock_supervisor::{Config, Network};
use tempfile::TempDir;

use crate::instance::wait_for;
use crate::process::Process;
use crate::{Files, ProgramError};

/// The environment variable that tells a new fork server the path of the Unix socket at which to
/// listen.
const SOCKET_VARIABLE: &str = "ROWLOCK_FORK_SERVER";

/// How long a new fork server may take for its startup work, such as importing modules.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A child of a fork server that has done once what each program would have to do, such as importing
/// modules, and is now a fork server itself. Dropping it kills it.
#[derive(Debug)]
pub struct WarmForkServer {
    _process: Process,
    socket: PathBuf,
    _directory: TempDir,
}

impl WarmForkServer {
    /// Makes the fork server at `socket` fork and call `function`, without a database. The function
    /// does the startup work, listens at the path in `ROWLOCK_FORK_SERVER`, and then writes a line
    /// to the event pipe to say that it is ready.
    ///
    /// Returns `None` if the function fails or takes too long, if `should_stop` returns true first,
    /// or if the function was denied something such as a connection. Each program must then do its
    /// startup work itself, with its own database and services.
    ///
    /// # Errors
    /// As for [`Program::start`](crate::Program::start).
    pub fn start(
        socket: &Path,
        function: &str,
        should_stop: impl Fn() -> bool,
    ) -> Result<Option<WarmForkServer>, ProgramError> {
        let view = Files::default().view(None)?;
        let parent = view
            .as_ref()
            .map_or_else(std::env::temp_dir, |v| v.directory().to_owned());
        let directory = TempDir::with_prefix_in("", parent)?;
        let own_socket = directory.path().join("s");
        let config = Config {
            network: crate::is_supervision_available().then(Network::default),
            ..Config::default()
        };
        let variables = [(SOCKET_VARIABLE, own_socket.clone().into())];
        rowlock_model::work::charge(crate::price::FORK_STEPS);
        let mut process = Process::fork(socket, function, None, config, view, &variables)?;
        if let Some(supervisor) = process.supervisor() {
            supervisor.begin_work();
        }
        let start = Instant::now();
        while !process.events.read()? {
            process.output.read();
            let has_stopped =
                process.leader_exit()?.is_some() || start.elapsed() > TIMEOUT || should_stop();
            if has_stopped || was_denied(&process) {
                return Ok(None);
            }
            let mut interests = Vec::new();
            let limit = process.interests(&mut interests);
            wait_for(&mut interests, limit)?;
        }
        if was_denied(&process) {
            return Ok(None);
        }
        if let Some(supervisor) = process.supervisor() {
            supervisor.release_children();
        }
        Ok(Some(WarmForkServer {
            _process: process,
            socket: own_socket,
            _directory: directory,
        }))
    }

    /// Returns the socket for [`Program::forked`](crate::Program::forked).
    pub fn socket(&self) -> &Path {
        &self.socket
    }
}

/// Returns whether the process was denied something during the startup work that could matter, such
/// as a connection or a DNS query. An actual program might be allowed that, because it has a
/// database and services.
fn was_denied(process: &Process) -> bool {
    let denials = process.denials();
    denials
        .iter()
        .any(|denial| denial.ends_run() || denial.is_lookup())
}
