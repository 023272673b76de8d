//! Backends of a throwaway PostgreSQL server that are held back by the operating system.
//!
//! A backend that is granted a lock goes on when the system lets it run, and other sessions may get
//! several statements in before that. `SIGSTOP` makes the system take that long. A backend is stopped
//! only while it sleeps in the wait for a lock: it holds nothing then that others need in order to run.

use rowlock_scenarios::harness::HarnessError;
use rustix::process::{Pid, Signal, kill_process};

use super::harness_error;

/// They all go on when this is dropped.
#[derive(Debug, Default)]
pub(super) struct SuspendedBackends(Vec<i64>);

impl SuspendedBackends {
    /// Stops those of `backends` that run, and lets all others go on.
    pub(super) fn set(&mut self, backends: &[i64]) -> Result<(), HarnessError> {
        self.resume(|backend| !backends.contains(&backend));
        for backend in backends {
            if !self.contains(*backend) {
                signal(*backend, Signal::STOP).map_err(|error| {
                    harness_error(format!("backend {backend} cannot be held back: {error}"))
                })?;
                self.0.push(*backend);
            }
        }
        Ok(())
    }

    /// Lets some go on.
    pub(super) fn resume(&mut self, predicate: impl Fn(i64) -> bool) {
        self.0.retain(|backend| {
            let should_resume = predicate(*backend);
            if should_resume {
                // It may have ended.
                let _ = signal(*backend, Signal::CONT);
            }
            !should_resume
        });
    }

    /// Whether none is held back.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a backend is held back.
    pub(super) fn contains(&self, backend: i64) -> bool {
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
    let pid = pid.ok_or_else(|| std::io::Error::other("no process id"))?;
    Ok(kill_process(pid, signal)?)
}
