//! Lengths of simulated time. The episodes measure all times in microseconds.

use rowlock_model::episodes::rough_duration_text;
use rowlock_model::fault::FaultKind;
use rowlock_model::verdict::Bounds;

pub(crate) const MILLISECOND: i64 = 1_000;
pub(crate) const SECOND: i64 = 1_000 * MILLISECOND;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;

/// The upper limit on any time in a plan. Longer pauses would find no further bugs, and would overflow
/// the servers' timestamps.
pub(crate) const YEAR: i64 = 365 * 24 * HOUR;

/// For how long the workers keep running at least after a fault. A worker that has crashed starts
/// again within this time.
pub(crate) const SHORT_SETTLING: i64 = 2 * SECOND;

/// For how long the workers keep running after the last job if no end condition shows that the job
/// is done.
pub(crate) const SETTLING: i64 = 90 * SECOND;

/// For how long the workers keep running after the last job in the episodes that wait for leases to
/// expire and for long jobs to end.
pub(crate) const LONG_SETTLING: i64 = 2 * HOUR;

/// The simulated time without a new job, fault or event after which an unfinished job is suspected to be lost.
pub(crate) const LOST_AFTER: i64 = 24 * HOUR;

/// For how long the workers keep running after the last job in one episode of each series. This lets
/// them pick up any work that earlier jobs and faults have left unfinished. It is longer than a
/// lease of one day, even if timers fire late.
pub(crate) const FINAL_SETTLING: i64 = LOST_AFTER + LONG_SETTLING;

/// For how long timers are exact again after a horizon and its skipped day.
pub(crate) const TAIL: i64 = 10 * MINUTE;

/// The length of a fault that ends before the usual deadlines of a worker, such as a quick restart of the database.
pub(crate) const BRIEF: i64 = 5 * SECOND;

/// The time from `SIGTERM` until a worker is killed. It is the default of Kubernetes.
pub(crate) const GRACE_PERIOD: i64 = 30 * SECOND;

/// By how much a timer may fire late even if the bounds allow no delays. Some event loops have a
/// monitoring timer that fires about this often, and would otherwise take up most steps.
pub(crate) const LEAST_LATENESS: i64 = 100 * MILLISECOND;

/// The least lateness of a timer that a report mentions.
pub(crate) const NOTABLE_LATENESS: i64 = 5 * SECOND;

/// Returns the greatest length of a pause, which is 0 if there may be none.
pub(crate) fn max_delay(bounds: &Bounds) -> i64 {
    max_length(FaultKind::Delay, bounds)
}

/// Like [`max_delay`], for a fault of any kind. An outage can last even if no delay is allowed.
pub(crate) fn max_length(kind: FaultKind, bounds: &Bounds) -> i64 {
    match bounds.delays {
        Some(0) if kind != FaultKind::Outage => 0,
        _ => bounds.max_delay_ms.min(millis(YEAR)) as i64 * MILLISECOND,
    }
}

/// Returns the length of a [horizon](super::history::Horizon).
pub(crate) fn horizon(bounds: &Bounds) -> i64 {
    max_delay(bounds).max(HOUR)
}

/// Returns by how much `bounds` allow a timer to fire late.
pub(crate) fn allowed_lateness(bounds: &Bounds) -> i64 {
    max_delay(bounds).max(LEAST_LATENESS)
}

/// Converts a length of time to the whole milliseconds that reports use.
pub(crate) fn millis(micros: i64) -> u64 {
    (micros / MILLISECOND).unsigned_abs()
}

/// Returns a rounded length of time for a report, such as `16 min`.
pub(crate) fn duration(micros: i64) -> String {
    rough_duration_text(millis(micros))
}

/// Describes a long wait without overstating it, as in `26 simulated hours`.
pub(crate) fn simulated_time(micros: i64) -> String {
    match micros / HOUR {
        hours @ 2.. => format!("{hours} simulated hours"),
        _ => format!("{} of simulated time", duration(micros)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_stated_in_whole_hours_unless_it_is_short() {
        assert_eq!(simulated_time(27 * HOUR - SECOND), "26 simulated hours");
        assert_eq!(simulated_time(600 * SECOND), "10 min of simulated time");
    }
}
