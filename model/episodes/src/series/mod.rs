//! Decides which episodes a *series* has, has a [runner](crate::runner) execute them, and acts on their judgments.
//!
//! * `state` has what the other parts share.
//! * `runs` begins runs, plays episodes, and makes the control runs that the judge asks for.
//! * `sequence` lists the episodes of a series. `generated` plays the runs that the generator chooses.
//! * `solos`, `backlogs` and `attempts` add the episodes that depend on earlier results.
//! * `delay` measures how long a delay must be to repeat a job.
//! * `excuses` repeats a run without its faults, and `horizons` looks for a late repetition with exact timers.
//! * `failures` finds out what becomes of a job whose handler fails.
//! * `shrink` simplifies a counterexample, and `saved` repeats its episodes in a later check.
//! * `adaptation` repairs those episodes if the workers have changed.
//! * `examples` keeps a passing run for each row of the table.
//! * `profile` passes the places from the first series to the later ones.

mod adaptation;
mod attempts;
mod backlogs;
mod delay;
mod examples;
mod excuses;
mod failures;
mod generated;
mod horizons;
mod profile;
mod runs;
mod saved;
mod saved_episodes;
mod sequence;
mod shrink;
mod solos;
mod state;

pub use self::examples::Example;
pub use self::profile::{Remainder, WorkerProfile};
pub use self::saved::Replayed;
pub use self::saved_episodes::SavedEpisodes;
pub use self::state::{Extent, OnProgress, Series};
pub(crate) use self::state::{Failure, Gaps, Halt, SeriesRun};
