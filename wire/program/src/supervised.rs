//! A program whose statements Rowlock does not schedule, such as the command of `rowlock serve`. It
//! still must not reach other servers or outlive this process.

use std::process::{Command, ExitStatus};

use rowlock_supervisor::{Address, Config};

use crate::events::Events;
use crate::process::{Addresses, Process};
use crate::{Denial, Endpoint, Program, ProgramError, network};

/// A process that is killed with its descendants when it is dropped, or when this process ends.
/// Its network access is restricted as by [`Program::start_supervised`], but it runs only once, and
/// so changes the real files.
#[derive(Debug)]
pub struct Supervised(Process);

impl Supervised {
    /// Starts a program that finds its server at `endpoint`.
    ///
    /// # Errors
    /// As for [`Program::start`].
    ///
    /// # Panics
    /// Panics if the program is an HTTP server.
    pub fn start(
        program: &Program,
        endpoint: Endpoint,
        allows_network: bool,
    ) -> Result<Supervised, ProgramError> {
        let routes = program
            .services
            .iter()
            .flat_map(|s| s.routes(None))
            .collect();
        let network = network::restriction(
            endpoint.address(),
            &program.services,
            routes,
            allows_network,
        );
        let config = Config {
            network: network.filter(|_| !allows_network),
            ..Config::default()
        };
        let addresses = Addresses {
            database: endpoint,
            http_port: None,
        };
        rowlock_model::work::charge(crate::price::of(program));
        Process::start(&program.kind, addresses, config, None, &[]).map(Supervised)
    }

    /// Starts `command` without changing its process group or its output, so that it can use the
    /// terminal. If this process is killed, the watchdog can then find and kill the command only on
    /// a system that has `/proc`.
    ///
    /// # Errors
    /// As for [`Program::start`].
    pub fn spawn_in_foreground(
        command: Command,
        server: Address,
        allows_network: bool,
    ) -> Result<Supervised, ProgramError> {
        let network = network::restriction(server, &[], Vec::new(), allows_network);
        let config = Config {
            network: network.filter(|_| !allows_network),
            ..Config::default()
        };
        Process::launch(command, config, Events::create(None)?).map(Supervised)
    }

    /// Returns the exit status of the first process, or `None` while it runs. This also reads the
    /// program's output. Call it regularly, because the program blocks when its output pipe is
    /// full.
    ///
    /// # Errors
    /// As for [`Instance::poll`](crate::Instance::poll).
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>, ProgramError> {
        self.0.output.read();
        self.0.events.read()?;
        self.0.leader_exit()
    }

    /// Returns its output, as [`Instance::output`](crate::Instance::output) does.
    pub fn output(&mut self) -> String {
        self.0.explained_output()
    }

    /// Returns its distinct attempts to reach other servers, in order.
    pub fn denials(&self) -> Vec<Denial> {
        self.0.denials()
    }
}
