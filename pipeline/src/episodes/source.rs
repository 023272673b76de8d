//! Says which episodes one series consists of, in a form that both kinds of database can run.

use rowlock_episodes::{Episodes, Example, Replayed, SavedEpisodes, Series, WorkerProfile};
use rowlock_explorer::{OnProgress, Progress};
use rowlock_program::forks::Purpose;
use rowlock_testbed::RunEpisodes;

use crate::Exploration;
use crate::saved_order::SavedOrder;

/// The result of a series, and the episodes that repeat its violation if it has found a new one.
type Outcome = (Exploration, Option<SavedEpisodes>);

/// The origin of the episodes of one series. Unlike [`Episodes`], it can be run again.
pub(super) enum Source<'a, 'p> {
    /// A series that looks for a violation. See [`Episodes::Search`].
    Search {
        series: Series,
        profile: &'a mut WorkerProfile,
        on_progress: &'a mut OnProgress<'p>,
        shrinking_steps: &'a dyn Fn() -> u64,
    },
    /// The episodes of a counterexample, and the saved order that they come from, if any.
    Saved(&'a SavedEpisodes, Option<&'a SavedOrder>),
    /// The run that illustrates a row of the table.
    Example(&'a Example),
}

impl Source<'_, '_> {
    /// Returns the series whose seed, number and workers the programs must have.
    pub(super) fn series(&self) -> Series {
        match self {
            Source::Search { series, .. } => *series,
            Source::Saved(episodes, _) => episodes.series(),
            Source::Example(example) => example.series(),
        }
    }

    /// Returns what the programs are started for. Only runs that cannot report a violation may fork them.
    pub(super) fn purpose(&self) -> Purpose {
        let series = self.series();
        if series.is_tentative || matches!(self, Source::Example(_)) {
            Purpose::Episodes(series.seed)
        } else {
            Purpose::RealEpisodes
        }
    }

    /// Returns the profile to which the series adds its findings, if it has one.
    pub(super) fn profile(&mut self) -> Option<&mut WorkerProfile> {
        match self {
            Source::Search { profile, .. } => Some(profile),
            Source::Saved(..) | Source::Example(_) => None,
        }
    }

    /// Passes the episodes to `backend`, which calls them with its testbed.
    ///
    /// # Errors
    /// Returns the error of `backend`.
    pub(super) fn run_with<E>(
        &mut self,
        backend: impl FnOnce(&mut RunEpisodes<'_>) -> Result<Exploration, E>,
    ) -> Result<Outcome, E> {
        let run = |mut episodes: Episodes<'_>| {
            let mut epilogue = None;
            let mut found = backend(&mut |testbed, steps_max| {
                let (found, last) = episodes.run(testbed, steps_max)?;
                epilogue = Some(last);
                Ok(found)
            })?;
            let saved = epilogue.and_then(|epilogue| epilogue.apply(&mut found));
            Ok((found, saved))
        };
        match self {
            Source::Search {
                series,
                profile,
                on_progress,
                shrinking_steps,
            } => run(Episodes::Search {
                series: *series,
                profile,
                progress: &mut |transitions, executions| {
                    on_progress(&Progress {
                        transitions,
                        executions,
                        ..Progress::default()
                    })
                },
                shrinking_steps: *shrinking_steps,
            }),
            Source::Saved(episodes, order) => {
                let mut replayed = Replayed::default();
                let saved = order.map(|it| (&it.file.schedule.events[..], &*it.file.property));
                let (mut found, _) = run(Episodes::Saved(episodes, saved, &mut replayed))?;
                if let Some(order) = order {
                    order.conclude(&mut found, &replayed.events, replayed.missed_fault);
                }
                Ok((found, None))
            }
            Source::Example(example) => run(Episodes::Example(example)),
        }
    }
}
