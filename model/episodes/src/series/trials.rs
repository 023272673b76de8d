//! Begins runs and plays their episodes. Nothing else restarts the workers, or decides whether a run may continue.

use rowlock_testbed::Error;

use crate::judge::{Judge, Judgment};
use crate::plan::Plan;
use crate::runner::Runner;

/// How a run begins. Its number determines the clock and the random numbers of the programs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Start {
    /// With a new number. No earlier run can be described afterward.
    Next,
    /// With this number, which an earlier run has had. No earlier run can be described afterward either.
    SameAs(u32),
    /// With a new number, while the recordings of the earlier runs are kept for their counterexample.
    Beside,
}

/// A run from the setup.
#[derive(Debug)]
pub(crate) struct Trial {
    pub(crate) plans: Vec<Plan>,
    pub(crate) start: Start,
    /// Whether its jobs and faults count toward the scope of the check.
    pub(crate) is_coverage: bool,
}

impl Trial {
    pub(crate) fn new(plans: Vec<Plan>, start: Start) -> Trial {
        Trial {
            plans,
            start,
            is_coverage: true,
        }
    }

    /// Returns a trial that only examines the result of other runs.
    pub(crate) fn uncounted(plans: Vec<Plan>, start: Start) -> Trial {
        Trial {
            plans,
            start,
            is_coverage: false,
        }
    }
}

/// The runs of one series.
pub(crate) struct Trials<'a> {
    pub(crate) runner: Runner<'a>,
    pub(crate) judge: Judge,
    /// The lowest number that no run has had.
    next_run: u32,
    is_open: bool,
    /// See [`Trial::is_coverage`].
    is_coverage: bool,
}

impl<'a> Trials<'a> {
    pub(crate) fn new(runner: Runner<'a>, judge: Judge) -> Trials<'a> {
        Trials {
            runner,
            judge,
            next_run: 0,
            is_open: false,
            is_coverage: true,
        }
    }

    /// Begins the run of `trial`, and plays its episodes. Returns the judgment of the first that does not pass.
    pub(super) fn run(&mut self, trial: Trial) -> Result<Judgment, Error> {
        self.judge.end_run();
        let number = match trial.start {
            Start::SameAs(number) => number,
            Start::Next | Start::Beside => self.next_run,
        };
        if !matches!(trial.start, Start::Beside) {
            self.runner.testbed.forget();
        }
        self.next_run = self.next_run.max(number.saturating_add(1));
        self.is_coverage = trial.is_coverage;
        self.runner.restart(number, &mut self.judge)?;
        let mut judgment = self.judge.judgment();
        self.is_open = matches!(judgment, Judgment::Passed);
        for mut plan in trial.plans {
            if let Judgment::Passed = judgment {
                self.aim_solo(&mut plan);
                judgment = self.play(&plan)?;
            }
        }
        Ok(judgment)
    }

    /// Gives a solo to a worker that is in doubt, since a fault need not strike the same one in each run.
    fn aim_solo(&self, plan: &mut Plan) {
        let suspects = self.judge.summary().doubts.suspects();
        let roster = self.judge.roster();
        if let Some(worker) = plan.suspect().filter(|it| !suspects.contains(it))
            && let Some(other) = suspects
                .iter()
                .find(|it| roster.program(**it) == roster.program(worker))
        {
            plan.swap_workers(worker, *other);
        }
    }

    /// Plays one more episode of the current run.
    pub(super) fn play(&mut self, plan: &Plan) -> Result<Judgment, Error> {
        debug_assert_eq!(plan.validate(), Ok(()));
        // The jobs that an episode leaves to stopped workers must not look as if they were lost.
        let is_last = plan.ends_run() || plan.suspect().is_some();
        let counts = (is_last || !self.is_coverage).then(|| self.judge.tally.counts.clone());
        self.is_open = false;
        self.runner.run_episode(plan, &mut self.judge)?;
        if let Some(counts) = counts {
            self.judge.tally.counts = counts;
        }
        let judgment = self.judge.judgment();
        self.is_open = matches!(judgment, Judgment::Passed) && !is_last;
        Ok(judgment)
    }

    /// Returns whether a further episode may continue the current run.
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Lets the next episode begin a new run.
    pub(super) fn close(&mut self) {
        self.is_open = false;
    }
}
