//! Decides whether the jobs of a replay are also recovered without a skip.
//!
//! The [patience](crate::plan::Timers::patience) of a saved plan was chosen for the workers of an earlier check, so it cannot
//! show that the present ones lose a job. The skipped day that follows it cannot show that they recover one either.

use rowlock_model::fault::RowNote;

use super::saved_episodes::SavedEpisodes;
use super::state::{Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::judge::{Question, Suggestion};
use crate::plan::Plan;

impl SeriesRun<'_> {
    /// Ends the current run, and returns the recoveries of jobs that it has only suggested. The suggestions of earlier runs are dropped.
    pub(super) fn take_recoveries(&mut self) -> Vec<Suggestion> {
        let judge = &mut self.trials.judge;
        judge.suggestions.clear();
        judge.end_run();
        let mut found = std::mem::take(&mut judge.suggestions);
        found.retain(|it| it.question == Question::Recovery);
        found
    }

    /// Decides the `open` recoveries, which a passing run of the `saved` episodes has suggested.
    ///
    /// # Errors
    /// Returns the failure of a witness, or says that no witness has decided a recovery.
    pub(super) fn decide_recoveries(
        &mut self,
        saved: &SavedEpisodes,
        mut open: Vec<Suggestion>,
    ) -> Result<(), Halt> {
        if open.is_empty() {
            return Ok(());
        }
        if let Some(patient) = self.with_present_patience(saved)? {
            let judgment = self.rerun_saved(&patient)?;
            self.resolve_saved(judgment)?;
            open = self.take_recoveries();
        }
        self.trials.judge.suggestions = open;
        self.decide_suggestions()?;
        let mut rows = self.trials.judge.tally.faults.rows.iter_mut();
        match rows.find_map(|row| row.notes.remove(&RowNote::Unwitnessed)) {
            Some(reason) => Err(Halt::Stopped(reason)),
            None => Ok(()),
        }
    }

    /// Returns the exact episodes of `saved` with the patience that the present workers suggest in an ordinary run. That is
    /// usually far less than a skipped day suggests. Returns `None` if the episodes are not exact, or if nothing is suggested.
    fn with_present_patience(
        &mut self,
        saved: &SavedEpisodes,
    ) -> Result<Option<SavedEpisodes>, Halt> {
        let mut patient = saved.clone();
        let Some(last) = patient.plans.last_mut().filter(|plan| plan.is_exact()) else {
            return Ok(None);
        };
        let plans = Vec::from_iter(saved.plans.iter().map(Plan::inexact));
        self.trials
            .run(Trial::uncounted(plans, Start::SameAs(saved.run)))?;
        let Some(suggestion) = self.take_recoveries().pop() else {
            return Ok(None);
        };
        suggestion.set_patience_of(last, self.trials.judge.horizon());
        Ok(Some(patient))
    }
}
