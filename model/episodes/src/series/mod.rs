//! Decides which episodes a *series* has, has a [runner](crate::runner) execute them, and acts on their judgments.
//!
//! * `state` has what the other parts share.
//! * `trials` begins runs, `runs` plays the episodes that count, and `controls` makes the runs that the judge asks for.
//! * `suggestions` has witnesses decide what the runs with skips have only suggested.
//! * `sequence` lists the episodes of a series. `generated` plays the runs that the generator chooses.
//! * `solos` and `backlogs` add the episodes that depend on earlier results.
//! * `delay` measures how long a delay must be to repeat a job.
//! * `failures` finds out what becomes of a job whose handler fails.
//! * `shrink` simplifies a counterexample, and `saved` repeats its episodes in a later check.
//! * `adaptation` repairs those episodes if the workers have changed, and `saved_recoveries` keeps a skip from letting them pass.
//! * `examples` keeps a passing run for each row of the table.
//! * `profile` passes the places from the first series to the later ones.

mod adaptation;
mod backlogs;
mod controls;
mod delay;
mod examples;
mod failures;
mod generated;
mod profile;
mod runs;
mod saved;
mod saved_episodes;
mod saved_recoveries;
mod sequence;
mod shrink;
mod solos;
mod state;
mod suggestions;
mod trials;

pub use self::examples::Example;
pub use self::profile::{Remainder, WorkerProfile};
pub use self::saved::Replayed;
pub use self::saved_episodes::SavedEpisodes;
pub use self::state::{Extent, OnProgress, RESERVE_FACTOR, Series};
pub(crate) use self::state::{Failure, Gaps, Halt, SeriesRun};
