//! The interface to whatever executes plans, and the part of that work that needs no database.
//!
//! A *runner* performs the rules of a plan on running workers, and records what happens. It does not know
//! why the plan was made, and it judges nothing. The module [`simulator`](super::simulator) has the runner
//! for a simulated database.

mod agenda;

use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Violation;

pub(crate) use self::agenda::{Agenda, RESTART_DELAY};
use crate::error::ExploreError;
use crate::search::live::judge::Judge;
use crate::search::live::plan::Plan;

/// Executes the episodes of one series.
///
/// Every method that takes a judge passes it the entries of the history. A violation is such an entry, and
/// not an error. The errors are [`ExploreError::Unsupported`] for SQL that is not modeled,
/// [`ExploreError::Interrupted`] if the check has reached a limit, and the others as the explorer returns them.
pub(crate) trait Runner {
    /// Begins a run: restores the database to its state after the setup, and lets the workers start
    /// again. Runs with the same `number` give the programs the same clock and random numbers.
    fn restart(&mut self, number: u32, judge: &mut Judge) -> Result<(), ExploreError>;

    /// Runs the next episode of the current run, whose plan must be [valid](Plan::validate). Its last entry says why it has ended.
    fn run_episode(&mut self, plan: &Plan, judge: &mut Judge) -> Result<(), ExploreError>;

    /// Ends the current run, and discards the recordings of the programs. No run so far can be
    /// [replayed](Self::replay) afterward.
    fn forget(&mut self);

    /// Returns whether a process is running, or has yet to start for the first time.
    fn is_alive(&self, process: usize) -> bool;

    /// Returns whether no process is [alive](Self::is_alive).
    fn have_all_exited(&self) -> bool;

    /// Returns whether a worker has reported an event from a child process, which can then die alone.
    fn has_child_event(&self) -> bool;

    /// Returns the steps of the current run.
    fn steps(&self) -> &[Choice];

    /// Takes `steps` from the setup, and describes the violation in which they end. Only the jobs up to
    /// the number `excused_jobs` may be handled again. This ends the current run.
    fn replay(&mut self, steps: &[Choice], excused_jobs: u32) -> Result<Violation, ExploreError>;
}
