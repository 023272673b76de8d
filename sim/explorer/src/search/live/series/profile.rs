//! The knowledge about the workers that all series of one check share.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;

use rowlock_model::live::rough_duration_text;
use rowlock_model::note::{Note, Setting};

use crate::search::live::judge::Places;
use crate::search::live::time::SECOND;

/// The findings of the earlier [series](super::Series) of a check. To repeat a later series, run
/// the first series before it.
#[derive(Debug, Default)]
pub struct WorkerProfile {
    /// The statements and events of workers that get jobs from a producer. Finding them takes many
    /// steps, so only the first series does that.
    pub(crate) places: OnceCell<Places>,
    /// The programs that have finished a job while those places were found.
    pub(crate) handlers: OnceCell<BTreeSet<usize>>,
    /// The shortest time for which the workers of a series have run after its last job, in microseconds.
    idle_micros: Cell<Option<i64>>,
}

impl WorkerProfile {
    /// Records that a series has ended `micros` after its last job, although timers were left.
    pub(crate) fn note_idle_time(&self, micros: i64) {
        let least = self.idle_micros.get().unwrap_or(micros).min(micros);
        self.idle_micros.set(Some(least));
    }

    /// Returns a warning that distant deadlines, such as the end of a long lease, may not have been
    /// reached. Returns `None` if no series has left a timer.
    pub fn deadline_note(&self) -> Option<Note> {
        // The time is rounded down to one of these values.
        const SECONDS: [i64; 6] = [86_400, 21_600, 3_600, 600, 60, 0];
        let idle_micros = self.idle_micros.get()?;
        let mut periods = SECONDS.into_iter();
        let reached = periods.find(|seconds| seconds * SECOND <= idle_micros);
        let reached = reached.unwrap_or_default();
        let text = format!(
            "deadlines more than {} after the last job, such as the end of a longer lease, may not \
             have been reached",
            rough_duration_text(reached.unsigned_abs() * 1_000)
        );
        Some(if reached == SECONDS[0] {
            Note::coverage(text)
        } else {
            Note::coverage(text + "; a larger budget or a greater ")
                .setting(Setting::MaxDelay, " lets more time pass")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_names_the_shortest_wait_of_all_series() {
        let note_after = |hours: &[i64]| {
            let profile = WorkerProfile::default();
            for count in hours {
                profile.note_idle_time(count * 3_600 * SECOND);
            }
            profile.deadline_note()
        };
        assert_eq!(note_after(&[]), None);
        assert_eq!(note_after(&[25, 7, 25]), note_after(&[6]));
        assert_ne!(note_after(&[25]), note_after(&[6]));
    }
}
