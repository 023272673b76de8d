//! Runs episodes on a real database, with the [proxy](crate::proxy) as their [testbed](rowlock_testbed).
//!
//! The server's clock stands still, and moves only when the runner advances it, as do the clocks of the programs. A lease
//! of an hour therefore expires in a few steps. A real database cannot undo or interrupt a statement, so every run starts
//! from a copy of the database after the setup, and no race inside a statement is tried.
//!
//! * `steps` names the steps that a process can take.
//! * `run` has the state of one run, and lists the steps that are possible.
//! * `effects` takes a step, and finds out what it has done. `tables` finds the rows that it has committed, and `commits`
//!   the request that has committed them.
//! * `sqlite` takes the place of the connections and of `tables` if the programs use a SQLite file.
//! * `producer` adds the jobs. If it is a SQL script, `script` decides what it sends.
//! * `claims` collects the statements that may claim a job.
//! * `log` keeps a finished run, and describes its violation.
//! * `testbed` presents all of that to the runner.

mod claims;
mod commits;
mod effects;
mod log;
mod producer;
mod run;
mod script;
mod sqlite;
mod steps;
mod tables;
mod testbed;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::rewrite::Rewriter;
use rowlock_model::story::JobStory;
use rowlock_model::verdict::Exploration;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::SetupStep;
use rowlock_testbed::programs::CanAddJob;
use rowlock_testbed::{Error, RecordedRun, RunEpisodes, SeriesId, Topic};

pub use self::claims::Claims;
use self::claims::Requests;
use self::testbed::ProxyTestbed;
use crate::halt::{Halt, Interrupt, ProxyError, Retry};
use crate::proxy::Proxy;
use crate::proxy::database::EpisodeStart;
use crate::proxy::recording::now_micros;
use crate::search::SearchLimits;
use crate::search::server::{ClaimRace, find_claim_race};

/// The time between the start of the setup and that of the episodes is a multiple of this, in microseconds. It is then
/// the same in every check, unless the setup is slow.
const SETUP_GRID: u64 = 10_000_000;

/// The input of the episodes on a real database.
#[derive(Clone)]
pub struct EpisodeOptions<'a> {
    /// The case, with its producer and all its faults. Its processes must be programs.
    pub case: &'a Case,
    /// The time at which the setup starts, in microseconds since 1970. A setup that runs a program starts at the real time
    /// instead, because that program has the real clock.
    pub start_micros: i64,
    /// The limits on the steps of an episode, and on the time for which a program may compute.
    pub limits: SearchLimits,
    /// Ends the episodes after Ctrl-C or at a time limit. The episodes watch their budget themselves.
    pub interrupt: Interrupt<'a>,
    /// The fix that is being tried, if any.
    pub rewriter: Option<Arc<dyn Rewriter>>,
    /// Recognizes the statements with which a producer can add its job.
    pub can_add_job: CanAddJob,
    /// Receives the statements with which the workers may claim a job.
    pub claims: &'a RefCell<Claims>,
    /// Derives the story of a job from a run. Without it, a violation has neither a story nor source lines.
    pub tell: Option<fn(&RecordedRun<'_>, Topic<'_>) -> Option<JobStory>>,
}

impl std::fmt::Debug for EpisodeOptions<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EpisodeOptions").finish_non_exhaustive()
    }
}

impl Proxy {
    /// Runs the setup of a case for its episodes. Every run of [`run_episodes`](Self::run_episodes) then starts from
    /// the result. The proxy must come from [`open_with_clock`](Self::open_with_clock).
    ///
    /// # Errors
    /// See [`ProxyError`]. If the setup reaches a limit or is interrupted, the error is [`ProxyError::Unsupported`].
    pub fn set_up_episodes(&mut self, options: &EpisodeOptions<'_>) -> Result<(), ProxyError> {
        let case = options.case;
        if let Some(script) = case.processes.iter().find(|process| !process.is_program()) {
            return Err(ProxyError::Unsupported(format!(
                "on a real database, workers that never exit cannot be checked beside `{}`, which is not a program",
                script.label
            )));
        }
        let database = &mut self.database;
        database.forget_setup()?;
        let mut steps = case.setup_steps.iter();
        let is_repeatable = steps.all(|step| matches!(step, SetupStep::Script(_)));
        let since = Instant::now();
        let start = if is_repeatable {
            options.start_micros
        } else {
            now_micros()
        };
        if let Some(clock) = database.dbms.clock() {
            clock.run_from(start).map_err(Halt::into_error)?;
        }
        if let Some(file) = database.dbms.file().filter(|_| is_repeatable) {
            file.setup_micros.set(Some(start));
        }
        match database.reset(case, options.interrupt) {
            // A setup command has opened a SQLite file at a path of its own.
            Err(Halt::Retry(Retry::ChangedFile)) => database.reset(case, options.interrupt),
            other => other,
        }
        .map_err(Halt::into_error)?;
        let elapsed = since.elapsed().as_micros() as u64;
        let grid = if is_repeatable { SETUP_GRID } else { 1 };
        database.episode_start = Some(EpisodeStart {
            micros: start + elapsed.next_multiple_of(grid) as i64,
            is_repeatable,
        });
        Ok(())
    }

    /// Lets `run` perform the episodes of `series` on the database that [`set_up_episodes`](Self::set_up_episodes) has prepared.
    ///
    /// # Errors
    /// Fails with [`ProxyError::Invalid`] if a job cannot be added, or if the query of a property is invalid. Any other
    /// error is that of the server.
    ///
    /// # Panics
    /// Panics if the setup has not run.
    pub fn run_episodes(
        &mut self,
        options: &EpisodeOptions<'_>,
        series: SeriesId,
        run: &mut RunEpisodes<'_>,
    ) -> Result<Exploration, ProxyError> {
        let mut testbed = ProxyTestbed::new(&self.database, options, series);
        run(&mut testbed, options.limits.depth as usize).map_err(|error| match error {
            Error::Testbed { error, .. } => *error.downcast().expect("the testbed is the proxy"),
            Error::BrokenProducer(message) => ProxyError::Invalid(message),
            error @ (Error::Unsupported(_) | Error::Interrupted(_)) => {
                ProxyError::Unsupported(error.to_string())
            }
        })
    }

    /// Returns whether two workers of `case` could race inside one of the `claims` that its episodes have collected. No
    /// run on a real server can show such a race.
    pub fn claim_race(&self, case: &Case, claims: &Claims) -> ClaimRace {
        // SQLite has one lock for the whole database.
        if self.database.dbms.file().is_some() {
            return ClaimRace::Impossible;
        }
        let Ok(mut session) = self.database.connect_observer() else {
            return ClaimRace::Unknown;
        };
        let Requests { writes, queries } = claims.requests();
        let race = find_claim_race(&mut session, case.database, &writes, &queries);
        session.close(Duration::from_secs(1));
        match race {
            ClaimRace::Impossible if claims.may_lack_claim(case.has_contract()) => {
                ClaimRace::Unknown
            }
            other => other,
        }
    }
}
