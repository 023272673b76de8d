//! Runs the episodes with a [backlog](crate::catalog::backlog), each from the setup.

use rowlock_model::fault::{FaultKind, RowNote};
use rowlock_model::work::{self, Allowance};

use super::profile::Habits;
use super::state::{Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::catalog::backlog::{Backlog, BacklogFacts, gap_note, test_further_backlogs};
use crate::catalog::generator::Load;
use crate::catalog::rare_statements::Routine;
use crate::judge::{Judgment, Unknown};
use crate::plan::{Action, Fault, Plan, Trigger};
use crate::time::{BRIEF, SHORT_SETTLING};

impl SeriesRun<'_> {
    /// Runs the episodes with a backlog. The row without a fault needs them, so the reserve pays for them.
    ///
    /// # Errors
    /// Returns the failure of an episode with a backlog, or the reason why the check cannot go on.
    pub(super) fn test_backlogs(&mut self) -> Result<(), Halt> {
        self.with_reserve(true, Self::run_backlogs)
    }

    fn run_backlogs(&mut self) -> Result<(), Halt> {
        let Some(habits) = self.profile.habits.get() else {
            return self
                .run_backlog(Backlog::First, SHORT_SETTLING, true)
                .map(drop);
        };
        let old = self.run_backlog(Backlog::First, SHORT_SETTLING, true)?;
        let are_old = old.is_some();
        self.profile.accepts_old_jobs.set(are_old);
        // Workers that leave old jobs alone must still be tested with a full batch.
        let first = match old {
            None if self.trials.runner.account.reserve_left() > 0 => {
                self.run_backlog(Backlog::First, SHORT_SETTLING, false)?
            }
            first => first,
        };
        let Some(first) = first else {
            return Ok(());
        };
        // A rival that has taken over one of the last jobs reports the job only when its handler ends.
        // A handler takes no longer than the whole first backlog did, but late timers can double that time.
        let settling = SHORT_SETTLING.max(2 * first.micros());
        let path = &habits.path;
        let claim_may_expire = path.has_stored_batch && path.micros > 0;
        let mut is_complete = true;
        let mut run = |backlog| {
            let facts = self.run_backlog(backlog, settling, are_old)?;
            is_complete &= facts.is_some();
            Ok::<_, Halt>(facts)
        };
        let notes = test_further_backlogs(&first, claim_may_expire, &mut run)?;
        self.gaps.notes.extend(notes);
        if is_complete && claim_may_expire {
            is_complete = self.test_rare_statements(habits, None)?;
        }
        self.profile.has_full_batch.set(is_complete);
        Ok(())
    }

    /// Aims a batch at the rare statements once more, and gives it to a worker that has had the longest pause. Its rivals
    /// may have taken it for dead, and a reaper then releases every job that it claims later.
    ///
    /// # Errors
    /// Returns the failure of such a run, or the reason why the check cannot continue.
    pub(super) fn test_rare_statements_after_pause(&mut self) -> Result<(), Halt> {
        let profile = self.profile;
        // Without the runs that lack this pause, it could be blamed for any bug. Without its sweep, its row must stay unchecked.
        let is_ready =
            profile.has_full_batch.get() && profile.remainder(FaultKind::Delay).is_some();
        if let Some(habits) = profile
            .habits
            .get()
            .filter(|it| is_ready && it.path.micros > 0)
            && let Some(pause) = self.longest_pause()
            && !self.with_reserve(true, |run| run.test_rare_statements(habits, Some(pause)))?
        {
            let text =
                "a batch that meets a periodic task after a pause could not be followed to its end";
            let row = self.row(Some(FaultKind::Delay));
            row.add_note(RowNote::Unwitnessed, text.to_owned());
        }
        Ok(())
    }

    /// Lets a batch end just after each [rare statement](crate::catalog::rare_statements), in runs that begin with the
    /// episode `first`. Returns whether all runs could be judged.
    fn test_rare_statements(&mut self, habits: &Habits, first: Option<Plan>) -> Result<bool, Halt> {
        let Habits { path, polls, .. } = habits;
        let judgment = self
            .trials
            .run(Trial::uncounted(vec![self.catalog.idle()], Start::Next))?;
        let judge = &self.trials.judge;
        let routine = Routine::of(judge.history().entries(), polls, judge.horizon());
        if self.judge_backlog(judgment)?.is_some() {
            return Ok(false);
        }
        let load = self.profile.load.get();
        let jobs = load.map_or(1 + usize::from(path.takes_several), |load| load.jobs);
        // A shorter batch outlasts no lease, and is over before a rival polls.
        if routine.period == 0 || path.micros * jobs as i64 <= BRIEF.min(routine.poll) {
            return Ok(true);
        }
        let play = |run: &mut Self, arrival, settling, start| {
            let mut plan = run.catalog.timed_batch(jobs, arrival, settling);
            plan.rules.extend(
                first
                    .is_some()
                    .then_some(Trigger::Now.then(Action::PreferStruck)),
            );
            run.play_backlog(first.iter().cloned().chain([plan]).collect(), start)
        };
        if play(self, 0, routine.period + SHORT_SETTLING, Start::Next)?.is_some() {
            return Ok(false);
        }
        let start = Start::SameAs(self.trials.judge.summary().number);
        // A rival needs this long to finish a job that it has taken over.
        let settling = 2 * path.micros + routine.poll + SHORT_SETTLING;
        for arrival in routine.arrivals(self.trials.judge.history().last_episodes(1), path) {
            for margin in [0, routine.poll.max(SHORT_SETTLING)] {
                if play(self, arrival + margin, settling, start)?.is_some() {
                    return Ok(false);
                }
                if !routine.has_rare_write(self.trials.judge.history().last_episodes(1)) {
                    break;
                }
            }
        }
        Ok(true)
    }

    /// Runs a backlog of this many `jobs` that the generator has drawn, for at most `steps` steps.
    pub(super) fn run_drawn_backlog(&mut self, jobs: usize, steps: u64) -> Result<(), Halt> {
        let _allowance = Allowance::part(steps);
        self.run_backlog(Backlog::Drawn(jobs), SHORT_SETTLING, true)
            .map(drop)
    }

    /// Starts again from the setup, and runs the episode with `backlog`. See [`Catalog::backlog`](crate::catalog::Catalog::backlog)
    /// for the other arguments. If the episode cannot be judged, this returns `None`, and leaves a note with the reason.
    fn run_backlog(
        &mut self,
        backlog: Backlog,
        settling: i64,
        are_old: bool,
    ) -> Result<Option<BacklogFacts>, Halt> {
        let plan = self.catalog.backlog(backlog, settling, are_old);
        let age = plan.advance();
        let start = work::done();
        if let Some(reason) = self.play_backlog(vec![plan], Start::Next)? {
            // A pass does not depend on a drawn backlog, so it matters only if it may have shown a bug.
            if !matches!(backlog, Backlog::Drawn(_)) || matches!(reason, Unknown::Discarded(_)) {
                self.gaps.notes.push(gap_note(backlog, &reason, age));
            }
            return Ok(None);
        }
        // The sizes grow, and the smaller ones may be those of other rows, such as settings.
        if let (Backlog::Exact(jobs), _) | (Backlog::Capacity(jobs), None) =
            (backlog, self.profile.load.get())
        {
            let steps = work::done() - start;
            self.profile.load.set(Some(Load { jobs, steps }));
        }
        let mut facts = BacklogFacts::of(self.trials.judge.history());
        if let Some(habits) = self.profile.habits.get() {
            facts.retain_places(&habits.places);
        }
        Ok(Some(facts))
    }

    /// Runs `plans` from the setup, and counts them as one episode. Returns the reason if that cannot be judged.
    fn play_backlog(&mut self, plans: Vec<Plan>, start: Start) -> Result<Option<Unknown>, Halt> {
        let is_measurement = plans.iter().any(Plan::ends_run);
        let row = plans.iter().find_map(Plan::fault).map(Fault::kind);
        let judgment = self.trials.run(Trial::new(plans, start))?;
        let result = self.judge_backlog(judgment);
        if matches!(result, Ok(None) if !is_measurement) || matches!(result, Err(Halt::Failed(_))) {
            self.trials.judge.tally.count_episode(row);
        }
        result
    }

    /// Like [`resolve`](Self::resolve), but returns the reason if the episode only leaves a gap.
    fn judge_backlog(&mut self, judgment: Judgment) -> Result<Option<Unknown>, Halt> {
        let needs_control = matches!(judgment, Judgment::NeedsControl(..));
        match self.resolve(judgment) {
            Ok(()) => Ok(None),
            // A repetition whose cause remains unknown must not pass.
            Err(Halt::Unknown(reason)) if !(needs_control && reason.is_unfinished()) => {
                Ok(Some(reason))
            }
            Err(halt) => Err(halt),
        }
    }
}
