//! The decisions about running programs that every [testbed](crate::Testbed) must make in the same way.

pub mod alignment;
mod excuse;
pub mod likeness;
mod missed_polls;
mod producer;
mod script;
mod transaction;

pub use self::excuse::{Excuse, ExitDoubt, SHORTEST_TIMEOUT};
pub use self::missed_polls::{DEFAULT_REPEATS, MissedPolls, Reply};
pub use self::producer::{Outcome, Producer};
pub use self::script::without_commit;
pub use self::transaction::{CanAddJob, Finished, Transaction};

/// How far the clock advances, in microseconds, whenever a program has read its wall clock in reaction to an
/// input. The program's own readings increase by less than this, so the server's clock is never behind a
/// timestamp that the program has sent.
pub const READING_MICROS: u32 = 1_000;
