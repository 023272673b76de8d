//! The [known differences](rowlock_engine::difference) from PostgreSQL that can hide a violation.

use rowlock_engine::difference::KnownDifference;

/// The known differences from PostgreSQL that a check announces in a note.
pub static KNOWN_DIFFERENCES: &[&KnownDifference] = &[&STOPPED_CLOCK];

pub(crate) static STOPPED_CLOCK: KnownDifference = KnownDifference {
    name: "Stopped clock",
    description: "Each stored `now()` advances the simulated clock by a microsecond, but at most 12 \
        times between two clock advances. After that, `stored_at < now()` is false for new rows. \
        The clock of external programs does not stop.",
    condition: "a statement, or the setup, stores the time after those ticks are used up",
    note: "can store the time so often that the clock stops; later statements then see the same \
        `now()`",
};
