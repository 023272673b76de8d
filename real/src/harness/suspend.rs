//! Suspends backends of a throwaway PostgreSQL server to control the order in which they wake up.
//!
//! A backend that is granted a lock resumes only when the operating system schedules it, and other
//! sessions may run several statements before then. `SIGSTOP` forces such a delay. A backend is
//! stopped only while it sleeps in a lock wait, when it holds nothing that other backends need in
//! order to run.

use rowlock_scenarios::harness::HarnessError;
use rustix::process::{Pid, Signal, kill_process};

use super::harness_error;

/// A set of suspended backends. Dropping it resumes them all.
#[derive(Debug, Default)]
pub(crate) struct SuspendedBackends(Vec<i64>);

impl SuspendedBackends {
    /// Suspends the given backends and resumes all others.
    pub(crate) fn set(&mut self, backends: &[i64]) -> Result<(), HarnessError> {
        self.resume(|backend| !backends.contains(&backend));
        for backend in backends {
            if !self.contains(*backend) {
                signal(*backend, Signal::STOP).map_err(|error| {
                    harness_error(format!(
                        "cannot suspend the PostgreSQL process {backend}: {error}"
                    ))
                })?;
                self.0.push(*backend);
            }
        }
        Ok(())
    }

    /// Resumes the backends that satisfy `predicate`.
    pub(crate) fn resume(&mut self, predicate: impl Fn(i64) -> bool) {
        self.0.retain(|backend| {
            let should_resume = predicate(*backend);
            if should_resume {
                // The backend may have exited.
                let _ = signal(*backend, Signal::CONT);
            }
            !should_resume
        });
    }

    /// Returns the process IDs of the suspended backends.
    pub(crate) fn pids(&self) -> &[i64] {
        &self.0
    }

    /// Returns whether no backend is suspended.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a backend is suspended.
    pub(crate) fn contains(&self, backend: i64) -> bool {
        self.0.contains(&backend)
    }
}

impl Drop for SuspendedBackends {
    fn drop(&mut self) {
        self.resume(|_| true);
    }
}

fn signal(backend: i64, signal: Signal) -> std::io::Result<()> {
    let pid = i32::try_from(backend).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| std::io::Error::other("invalid process ID"))?;
    Ok(kill_process(pid, signal)?)
}
