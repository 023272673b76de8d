//! Runs a script on a real server and compares the output of each command with the script.

mod innodb;
mod server;
mod sqlite;

use std::sync::{Mutex, MutexGuard, PoisonError};

use rowlock_embedded::Dialect;
use rowlock_real::LiveHarness;

use crate::output::{Output, Status};
use crate::pins::{self, Difference};
use crate::script::{Action, Script, Step};
use crate::simulated::{self, Transcript};
use crate::{Result, omissions};

/// The number of attempts for a script that [depends on real time](depends_on_real_time). All other
/// scripts get one.
const TIMED_ATTEMPTS: usize = 3;

/// The live tests of one kind of server.
pub(crate) struct LiveSuite {
    dialect: Dialect,
    /// The idle harnesses. Each has its own server, because scripts use server-wide state such as
    /// roles and `pg_locks`.
    idle: Mutex<Vec<LiveHarness>>,
    totals: Mutex<Totals>,
}

/// Counts over the scripts that have run.
#[derive(Default)]
struct Totals {
    scripts: usize,
    differing_scripts: usize,
    commands: usize,
    not_run: usize,
    partly_compared: usize,
    differing: usize,
}

impl LiveSuite {
    pub(crate) fn new(dialect: Dialect) -> LiveSuite {
        LiveSuite {
            dialect,
            idle: Mutex::default(),
            totals: Mutex::default(),
        }
    }

    /// Checks that the server differs from a script in exactly the pinned way.
    pub(crate) fn check(&self, script: &Script) -> Result<()> {
        let transcript = simulated::transcript(script)?;
        let steps = &transcript[..omissions::runnable(&transcript)];
        let mut found = self.differences(script, steps)?;
        if depends_on_real_time(self.dialect, &transcript) {
            let pinned = pins::pinned(script)?;
            for _ in 1..TIMED_ATTEMPTS {
                if found != pinned {
                    found = self.differences(script, steps)?;
                }
            }
        }
        let is_masked = |(step, output): &&(Step, Output)| {
            !omissions::masked(self.dialect, step, output).is_empty()
        };
        let mut totals = lock(&self.totals);
        totals.scripts += 1;
        totals.differing_scripts += usize::from(!found.is_empty());
        totals.commands += transcript.len();
        totals.not_run += transcript.len() - steps.len();
        totals.partly_compared += steps.iter().filter(is_masked).count();
        totals.differing += found.len();
        pins::check(script, &found)
    }

    fn differences(&self, script: &Script, steps: &[(Step, Output)]) -> Result<Vec<Difference>> {
        let outputs = match self.dialect {
            Dialect::Sqlite => sqlite::run(steps)?,
            dialect => {
                let idle = lock(&self.idle).pop();
                let mut harness = idle.map_or_else(|| server::start(dialect, script.other), Ok)?;
                // After an error the server is in an unknown state, so it is not reused.
                let outputs = server::run(&mut harness, steps)?;
                lock(&self.idle).push(harness);
                outputs
            }
        };
        let mut found = Vec::new();
        for (position, ((step, expected), actual)) in (1..).zip(steps.iter().zip(&outputs)) {
            let expected = omissions::observable(self.dialect, step, expected);
            let actual = omissions::observable(self.dialect, step, actual);
            if expected != actual {
                found.push(Difference::new(
                    script, position, &step.text, &expected, &actual,
                ));
            }
        }
        if script.other.is_some() {
            // Another version's file lists only the differences that the recorded version lacks.
            let known = pins::pinned(&Script {
                other: None,
                ..script.clone()
            })?;
            found.retain(|difference| !known.contains(difference));
        }
        Ok(found)
    }

    /// Prints the totals, unless no script has run.
    pub(crate) fn print_totals(&self) {
        let totals = lock(&self.totals);
        if totals.scripts > 0 {
            eprintln!(
                "{}: {} scripts, {} with differences; {} commands: {} equal, {} different, {} not \
                 run; {} compared in part",
                self.dialect,
                totals.scripts,
                totals.differing_scripts,
                totals.commands,
                totals.commands - totals.differing - totals.not_run,
                totals.differing,
                totals.not_run,
                totals.partly_compared
            );
        }
    }
}

/// Returns whether a stall of the machine can change the output of a script: it uses `clock`, or
/// relies on PostgreSQL's deadlock timer or on SQLite's busy handler.
fn depends_on_real_time(dialect: Dialect, transcript: &Transcript) -> bool {
    transcript.iter().any(|(step, output)| {
        matches!(step.action, Action::Clock(_))
            || server::deadlock_victims(output).next().is_some()
            || (dialect == Dialect::Sqlite && matches!(output.status, Some(Status::Blocked(_))))
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
