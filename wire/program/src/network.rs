//! Keeps programs from reaching other servers, and tells the user what they were denied.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use rowlock_supervisor::{Address, Attempt, Listening, Network, Route, Target};

use crate::service::Service;
use crate::{Endpoint, Scanning, files};

const UNAVAILABLE: &str = "Rowlock cannot keep programs away from your own databases here, because \
    that needs ptrace on Linux on x86-64, and ROWLOCK_SUPERVISOR must not be `off`. A program that \
    does not use the DATABASE_URL that Rowlock sets can change real data";

/// A program's attempt to reach an address other than Rowlock's, or to change something outside its
/// view. It is displayed as the predicate of a sentence about the program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub(crate) attempt: Attempt,
    pub(crate) is_function: bool,
    /// Whether the program has failed before its work began.
    pub(crate) has_failed_to_start: bool,
}

impl Denial {
    /// Returns whether the behavior of the program after it says nothing about its real one.
    pub fn ends_run(&self) -> bool {
        let is_datagram = matches!(self.attempt.target, Target::Socket(Address::Ip(_)));
        self.attempt.is_essential || (self.has_failed_to_start && !is_datagram)
    }

    /// Returns whether it was denied only because this machine forbids user namespaces.
    pub fn needs_namespaces(&self) -> bool {
        self.attempt.needs_namespaces
    }

    /// Returns whether it was a request to a name server.
    pub fn is_lookup(&self) -> bool {
        self.attempt.is_lookup()
    }

    /// Returns whether it was a lookup that cannot have been for the name of this machine, which
    /// many programs look up and then do without.
    pub fn is_foreign_lookup(&self) -> bool {
        static HAS_LOCAL_NAME: LazyLock<bool> = LazyLock::new(|| {
            let read = |path| std::fs::read_to_string(path).unwrap_or_default();
            let name = read("/proc/sys/kernel/hostname");
            read("/etc/hosts")
                .split_whitespace()
                .any(|word| word == name.trim())
        });
        self.is_lookup() && *HAS_LOCAL_NAME
    }

    /// Returns whether only [`Denial::advice`] applies, and not the settings of a scenario or of
    /// `rowlock run`. That is so for a forked function, in a scan, and for anything but a socket.
    pub fn has_own_settings(&self) -> bool {
        let is_socket = matches!(self.attempt.target, Target::Socket(_));
        !is_socket || self.is_function || Scanning::current().is_some()
    }

    /// Returns what the user can do about it.
    pub fn advice(&self) -> &'static str {
        match &self.attempt.target {
            Target::Socket(address) => self.advice_on_socket(address),
            Target::Process(_) => "every run would send that signal again",
            Target::File(_) if !self.needs_namespaces() => {
                "Rowlock cannot give it a private copy of a pipe, a device, a renamed directory, or a \
                 file in a directory that has a mount point below it or belongs to another user or group"
            }
            Target::File(_) | Target::IpcObject => {
                "allow user namespaces, which Rowlock needs to keep this change private: start Docker with \
                 `--security-opt seccomp=unconfined --security-opt apparmor=unconfined`, and on Ubuntu \
                 24.04 or later run `sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`"
            }
        }
    }

    fn advice_on_socket(&self, address: &Address) -> &'static str {
        if let Some(scanning) = Scanning::current() {
            return scanning.advice(address, self.is_function);
        }
        if self.is_function {
            "use the DATABASE_URL that is set while the function runs, and replace a URL that \
             was read earlier in `after_fork`; for another service, add its address to \
             `allow_services`"
        } else {
            "use the DATABASE_URL that Rowlock sets; for another service, pass \
             `--allow-service ADDRESS` to `rowlock run` or set `allow_services` in a scenario; \
             `--allow-network` opens all addresses"
        }
    }

    /// Prints it as a warning about `subject`, for a program whose run has no verdict.
    pub fn warn(&self, subject: &str) {
        let message = format!("{subject} {self}; {}", self.advice());
        match self.attempt.target {
            // The names of logs and caches may differ in every run.
            Target::File(_) => warn_once_about(subject, &message),
            _ => warn_once(message),
        }
    }

    /// Returns the line that explains it in the output of the program.
    pub(crate) fn output_line(&self) -> String {
        format!("[Rowlock denied {}; {}]\n", self.object(), self.advice())
    }

    /// Returns what was denied.
    fn object(&self) -> String {
        match &self.attempt.target {
            Target::Socket(address) => format!("access to {address}"),
            Target::File(path) => format!("a change to {}", path.display()),
            Target::Process(_) => "a signal to a process that it did not start".to_owned(),
            Target::IpcObject => "access to shared memory or a message queue".to_owned(),
        }
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "was denied {}", self.object())
    }
}

/// Returns where a program that is about to start may connect to, or `None` if it cannot be
/// supervised. Warns if it should be restricted and cannot be.
pub(crate) fn restriction(
    server: Address,
    services: &[Arc<Service>],
    routes: Vec<Route>,
    allows_network: bool,
) -> Option<Network> {
    let is_available = crate::is_supervision_available();
    if !is_available && !allows_network && !files::has_consent() {
        warn_once(UNAVAILABLE.to_owned());
    }
    is_available.then(|| Network {
        server: Some(server),
        routes,
        allows_lookups: services.iter().any(|service| service.needs_lookup()),
        allows_all: allows_network,
        ..Network::default()
    })
}

/// The local ports of a command, as far as they are known before it starts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ports {
    /// The port at which it has been told to listen.
    pub(crate) reserved: Option<u16>,
    /// The ports that it may connect to, each with the one that takes its place.
    pub(crate) aliases: Vec<(u16, u16)>,
}

impl Ports {
    /// Lets a command of a scan keep its fixed addresses: the usual ports of its database lead to
    /// `database`, and its own ports are moved. `http_port` is given if it has been made a server.
    pub(crate) fn apply(&self, network: &mut Network, database: Endpoint, http_port: Option<u16>) {
        let Some(scanning) = Scanning::current() else {
            return;
        };
        let usual = scanning.database_ports(database.protocol).into_iter();
        network.aliases = usual.map(|port| (port, database.port)).collect();
        network.aliases.extend(&self.aliases);
        network.listening = http_port.or(self.reserved).map(|port| Listening {
            port,
            fixed_port: scanning.fixed_port.get().copied(),
        });
    }
}

/// Writes to standard error. A warning cannot wait for the result, which may come too late.
pub(crate) fn warn_once(message: String) {
    warn_once_about(&message, &message);
}

fn warn_once_about(topic: &str, message: &str) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
    if printed.insert(topic.to_owned()) {
        let _ = writeln!(io::stderr(), "warning: {message}");
    }
}
