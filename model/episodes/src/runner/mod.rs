//! The *runner*, which performs the rules of a plan on a [testbed](rowlock_testbed), and records what happens. It does
//! not know why the plan was made or which database the workers use, and it judges nothing.
//!
//! * `state` has what the other parts share, and `agenda` has the rules that have not fired yet.
//! * `episode` picks the steps of an episode, and lets time pass between them. `account` pays for those steps.
//! * `rules` fires the rules of the plan.
//! * `faults` injects a fault, and `disruption` carries out the stages of an outage or a shutdown.
//! * `victims` chooses the victim of a deadlock on MySQL and MariaDB.
//! * `recording` takes a step, and records its effects in the history.
//! * `sites` finds the place of a step, and `forecast` guesses its effect if the testbed cannot foresee that.
//! * `statements` collects the SQL that the workers send.
//! * `trail` notes the places of the steps of a replay.

mod account;
mod agenda;
mod disruption;
mod episode;
mod faults;
mod forecast;
mod recording;
mod rules;
mod sites;
mod state;
mod statements;
mod trail;
mod victims;

use std::collections::BTreeSet;

use rowlock_model::schedule::Choice;
use rowlock_model::work;

pub(crate) use self::account::Account;
pub(crate) use self::state::Trail;
use self::state::{Episode, Run, Stop, entry};
use self::statements::Statements;
use crate::history::{Ending, Record};
use crate::judge::Judge;
use crate::plan::Plan;
use rowlock_testbed::{Abort, Error, START_OFFSET, Testbed};

/// Executes the episodes of one series.
///
/// Every method that takes a judge passes it the entries of the history. A violation is such an entry, and
/// not an error.
pub(crate) struct Runner<'a> {
    pub(crate) testbed: &'a mut dyn Testbed,
    /// The SQL that the workers have sent in all runs.
    pub(crate) statements: Statements,
    /// The greatest number of steps in one episode.
    pub(crate) steps_max: usize,
    /// In a replay, the [added statements](Trail::added_sites) of the next runs, each of which then leaves a trail.
    pub(crate) added_sites: Option<BTreeSet<u64>>,
    pub(crate) account: Account,
    run: Run,
}

impl<'a> Runner<'a> {
    /// The episodes may use the steps of the thread's current allowance, and those of the `account`.
    pub(crate) fn new(
        testbed: &'a mut dyn Testbed,
        steps_max: usize,
        account: Account,
    ) -> Runner<'a> {
        Runner {
            testbed,
            statements: Statements::default(),
            steps_max,
            added_sites: None,
            account,
            run: Run::default(),
        }
    }

    /// Begins a run: restores the database to its state after the setup, and lets the workers start
    /// again. Runs with the same `number` give the programs the same clock and random numbers.
    pub(crate) fn restart(&mut self, number: u32, judge: &mut Judge) -> Result<(), Error> {
        self.testbed.restart()?;
        judge.record(entry(self.testbed, Record::Restored(number)));
        self.statements.retain_open(|_| false);
        self.run = Run::new(self.testbed);
        self.run.trail = self.added_sites.clone().map(|added_sites| Trail {
            added_sites,
            ..Trail::default()
        });
        let mut started = self.testbed.check_invariants();
        if number > 0 {
            let offset = Choice::Advance(i64::from(number) * START_OFFSET);
            started = started.and_then(|()| self.testbed.apply(offset).abort.map_or(Ok(()), Err));
        }
        started.or_else(|abort| self.end(abort.into(), judge))
    }

    /// Runs the next episode of the current run, whose plan must be [valid](Plan::validate). Its last entry says why it has ended.
    pub(crate) fn run_episode(&mut self, plan: &Plan, judge: &mut Judge) -> Result<(), Error> {
        let lasting = (&mut self.run, &mut self.statements);
        let Err(stop) =
            Episode::new(self.testbed, lasting, judge, plan).run(self.steps_max, &self.account);
        work::draw_on_reserve(false);
        self.end(stop, judge)
    }

    /// Returns the trail of the current run, which is empty outside a replay.
    pub(crate) fn trail(&self) -> Trail {
        self.run.trail.clone().unwrap_or_default()
    }

    /// Returns whether no process is [alive](Testbed::is_alive).
    pub(crate) fn have_all_exited(&self) -> bool {
        !(0..self.run.roles.len()).any(|process| self.testbed.is_alive(process))
    }

    /// Records why an episode has ended, and returns the error if that is the reason.
    fn end(&self, stop: Stop, judge: &mut Judge) -> Result<(), Error> {
        let (ending, error) = match stop {
            Stop::End(ending) => (ending, None),
            Stop::Abort(Abort::Violation(property)) => (Ending::Violated(property), None),
            Stop::Abort(Abort::CutOff) => (Ending::CutOff, None),
            Stop::Abort(Abort::Error(error)) => (Ending::CutOff, Some(error)),
        };
        judge.record(entry(self.testbed, Record::Ended(ending)));
        error.map_or(Ok(()), Err)
    }
}
