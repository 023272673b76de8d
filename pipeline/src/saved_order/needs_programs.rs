//! Reads the reason why an order needs its programs, and migrates the reasons that version 0.5.0 stored
//! because it could not set the clock of a server in a replay.

use super::{Conditions, NEEDS_PROGRAMS, text_of};

/// The reason for an order whose violation is that a job is never done.
pub(crate) const NEVER_DONE: &str = "only random runs can show that a job is never done";

/// Returns the reason in the header [`NEEDS_PROGRAMS`] in its current wording, unless it no longer applies.
pub(crate) fn reason(conditions: &Conditions) -> Option<&str> {
    let stored = text_of(conditions, NEEDS_PROGRAMS)?;
    if stored == "showing that a job is never done would take a day of real time" {
        return Some(NEVER_DONE);
    }
    // A replay decides for itself whether the waits are too long for its server.
    let is_about_waits = stored.starts_with("the run would take ")
        && stored.ends_with(" of real time; use shorter leases to confirm it");
    (!is_about_waits).then_some(stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::saved_order::condition;

    #[test]
    fn obsolete_reasons_are_migrated_and_others_are_kept() {
        let outage = "the run has an outage or a shutdown";
        for (stored, expected) in [
            (
                "the run would take 62 min of real time; use shorter leases to confirm it",
                None,
            ),
            (
                "showing that a job is never done would take a day of real time",
                Some(NEVER_DONE),
            ),
            (outage, Some(outage)),
        ] {
            assert_eq!(reason(&vec![condition(NEEDS_PROGRAMS, stored)]), expected);
        }
        assert_eq!(reason(&Conditions::new()), None);
    }
}
