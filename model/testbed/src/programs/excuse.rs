//! Decides whether the exit of a worker may be due to an injected fault, such as a lost connection
//! or a slow reply. Such an exit is treated like a crash, and not as a bug of the worker.
//!
//! No length of time ends an excuse, because a shutdown or a watchdog may take any time. An exit that needs a fault is
//! a reaction to that fault, and one that needs none also occurs in the runs without a fault. A fault therefore excuses
//! the worker until it exits.
//!
//! A slow reply only may have made the worker time out, and it also occurs without a fault, when a statement waits for a
//! lock. The judge therefore accepts that excuse only in a run with a fault that can slow a reply, and only if the exit
//! has no [other possible cause](ExitDoubt::TimeoutOrError).

use rowlock_model::ErrorClass;
use rowlock_model::client_action::Disruption;

/// A second in microseconds.
const SECOND: i64 = 1_000_000;

/// The shortest wait for a reply, in microseconds, that may make a program time out.
pub const SHORTEST_TIMEOUT: i64 = SECOND;

/// The possible causes of an exit that no fault excuses for certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitDoubt {
    /// The worker may have timed out.
    Timeout,
    /// The worker may have timed out, and has then got an unrelated error. Nothing shows which of the two it has handled.
    TimeoutOrError,
}

/// The faults and the possible timeout to which an exit of a worker is attributed. Such an exit is not reported as a
/// failure. All times are in microseconds since 1970.
#[derive(Debug, Default)]
pub struct Excuse {
    has_met_fault: bool,
    /// Whether the worker has got `SIGTERM`, after which it may exit with any status.
    is_terminated: bool,
    doubt: Option<ExitDoubt>,
}

impl Excuse {
    /// Returns whether an exit of the worker is attributed to a fault.
    pub fn applies(&self) -> bool {
        self.has_met_fault || self.doubt.is_some()
    }

    /// Returns the possible causes of an exit, if nothing but a possible timeout [excuses](Self::applies) it.
    pub fn doubt(&self) -> Option<ExitDoubt> {
        self.doubt.filter(|_| !self.has_met_fault)
    }

    /// Returns whether a process manager would start the worker again, now that it has exited. It would after a
    /// failure, and after a clean shutdown that a fault has caused. But if the program is known to exit when its work
    /// is done (`ends_by_itself`), a successful exit without `SIGTERM` is taken to mean just that.
    pub fn needs_restart(&self, has_failed: bool, ends_by_itself: bool) -> bool {
        has_failed || self.is_terminated || (self.applies() && !ends_by_itself)
    }

    /// Notes that the worker has lost a connection, that its handler has failed, or that the fix which is being tried
    /// has caused an error that the worker was not written to handle.
    pub fn note_fault(&mut self) {
        self.has_met_fault = true;
    }

    /// Notes that a stage of an outage or of a shutdown has reached the worker.
    pub fn note_disruption(&mut self, disruption: Disruption) {
        self.has_met_fault = true;
        self.is_terminated |= disruption == Disruption::Terminate;
    }

    /// Notes that the request sent at `sent_at` is still unanswered at `now`. That counts as a
    /// possible timeout only if one of the program's timers is due, since the program could not
    /// have stopped waiting otherwise.
    pub fn note_wait(&mut self, sent_at: i64, timer_due: Option<i64>, now: i64) {
        if now - sent_at >= SHORTEST_TIMEOUT && timer_due.is_some_and(|due| due <= now) {
            self.doubt.get_or_insert(ExitDoubt::Timeout);
        }
    }

    /// Notes the `error` of a request that was sent at `sent_at`, if it has one. A lost connection is a fault, and a
    /// cancellation or a contention error after a long wait is a timeout.
    pub fn note_reply(&mut self, sent_at: i64, error: Option<ErrorClass>, now: i64) {
        match error {
            Some(ErrorClass::ConnectionLost) => self.note_fault(),
            Some(ErrorClass::Contention | ErrorClass::Cancelled)
                if now - sent_at >= SHORTEST_TIMEOUT =>
            {
                self.doubt.get_or_insert(ExitDoubt::Timeout);
            }
            // A shutdown cancels statements, and "current transaction is aborted" only follows an earlier error.
            None | Some(ErrorClass::Cancelled | ErrorClass::TransactionAborted) => {}
            Some(_) => self.doubt = self.doubt.and(Some(ExitDoubt::TimeoutOrError)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_excuses_only_a_program_whose_timer_is_due() {
        let mut excuse = Excuse::default();
        excuse.note_wait(0, None, 5 * SECOND);
        excuse.note_wait(0, Some(6 * SECOND), 5 * SECOND);
        assert!(!excuse.applies());
        excuse.note_wait(0, Some(2 * SECOND), 5 * SECOND);
        assert!(excuse.applies());
    }

    #[test]
    fn an_unrelated_error_after_a_timeout_leaves_the_cause_open() {
        let mut excuse = Excuse::default();
        excuse.note_reply(0, Some(ErrorClass::Serialization), 0);
        assert!(!excuse.applies());
        excuse.note_reply(0, Some(ErrorClass::Cancelled), 5 * SECOND);
        excuse.note_reply(5 * SECOND, Some(ErrorClass::Cancelled), 5 * SECOND);
        assert_eq!(excuse.doubt(), Some(ExitDoubt::Timeout));
        excuse.note_reply(0, Some(ErrorClass::Serialization), 5 * SECOND);
        excuse.note_wait(0, Some(6 * SECOND), 6 * SECOND);
        assert_eq!(excuse.doubt(), Some(ExitDoubt::TimeoutOrError));
    }

    #[test]
    fn an_unrelated_error_does_not_end_the_excuse_of_a_lost_connection() {
        let mut excuse = Excuse::default();
        excuse.note_reply(0, Some(ErrorClass::ConnectionLost), 0);
        excuse.note_reply(0, Some(ErrorClass::Serialization), SECOND);
        assert!(excuse.applies() && excuse.doubt().is_none());
    }

    #[test]
    fn a_program_that_ends_by_itself_is_not_started_again_after_a_slow_reply() {
        let mut excuse = Excuse::default();
        excuse.note_wait(0, Some(2 * SECOND), 5 * SECOND);
        assert!(excuse.needs_restart(false, false));
        assert!(!excuse.needs_restart(false, true));
    }
}
