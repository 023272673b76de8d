//! Keeps programs from reaching other servers, and tells the user what was denied or cannot be.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use rowlock_supervisor::{Address, Attempt, Network, Route};

use crate::Scanning;
use crate::service::Service;

const UNAVAILABLE: &str = "Rowlock cannot keep programs away from your own databases here, because \
    that needs ptrace on Linux on x86-64, and ROWLOCK_SUPERVISOR must not be `off`. A program that \
    does not use the DATABASE_URL that Rowlock sets can change real data";

/// A program's attempt to reach an address other than Rowlock's. It is displayed as the predicate
/// of a sentence about the program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub(crate) attempt: Attempt,
    pub(crate) is_function: bool,
}

impl Denial {
    /// Returns whether it was a connection to a service, as opposed to a datagram or a name lookup.
    pub fn is_connection(&self) -> bool {
        self.attempt.is_connection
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
            (read("/etc/hosts").split_whitespace()).any(|word| word == name.trim())
        });
        self.is_lookup() && *HAS_LOCAL_NAME
    }

    /// Returns whether only [`Denial::advice`] applies, and not the settings of a scenario or of
    /// `rowlock run`. That is so for a forked function, and in a scan.
    pub fn has_own_settings(&self) -> bool {
        self.is_function || Scanning::current().is_some()
    }

    /// Returns what the user can do about it.
    pub fn advice(&self) -> &'static str {
        if let Some(scanning) = Scanning::current() {
            return scanning.advice(&self.attempt.address, self.is_function);
        }
        match self.is_function {
            true => {
                "use the DATABASE_URL that is set while the function runs, and replace a URL that \
                 was read earlier in `after_fork`; for another service, add its address to \
                 `allow_services`"
            }
            false => {
                "use the DATABASE_URL that Rowlock sets; for another service, pass \
                 `--allow-service ADDRESS` to `rowlock run` or set `allow_services` in a scenario; \
                 `--allow-network` opens all addresses"
            }
        }
    }

    /// Prints it as a warning about `subject`, for a program whose run has no verdict.
    pub fn warn(&self, subject: &str) {
        warn_once(format!("{subject} {self}; {}", self.advice()));
    }

    /// Returns the line that explains it in the output of the program.
    pub(crate) fn output_line(&self) -> String {
        let (address, advice) = (&self.attempt.address, self.advice());
        format!("[Rowlock denied access to {address}; {advice}]\n")
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "was denied access to {}", self.attempt.address)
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
    if !is_available && !allows_network {
        warn_once(UNAVAILABLE.to_owned());
    }
    is_available.then(|| Network {
        server,
        routes,
        allows_lookups: services.iter().any(|service| service.needs_lookup()),
        allows_all: allows_network,
    })
}

/// Writes to standard error. A warning cannot wait for the result, which may come too late.
pub(crate) fn warn_once(message: String) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
    if !printed.contains(&message) {
        let _ = writeln!(io::stderr(), "warning: {message}");
        printed.insert(message);
    }
}
