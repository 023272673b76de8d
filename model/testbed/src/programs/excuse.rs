//! Decides whether the exit of a worker may be due to an injected fault, such as a lost connection
//! or a slow reply. Such an exit is treated like a crash, and not as a bug of the worker.

use rowlock_model::ErrorClass;
use rowlock_model::client_action::Disruption;

/// A second in microseconds.
const SECOND: i64 = 1_000_000;

/// The shortest wait for a reply, in microseconds, that may make a program time out.
pub const SHORTEST_TIMEOUT: i64 = SECOND;

/// The time that a program has for shutting down after a fault, in microseconds. A program that
/// still sends statements after that is not shutting down. Process managers allow 10 to 90 seconds.
const SHUTDOWN_PERIOD: i64 = 90 * SECOND;

/// The recent timeout and lost connection of a worker, if any, from which it has not recovered.
/// While there is one, an exit of the worker is attributed to that fault, and is not reported as a
/// failure. All times are in microseconds since 1970.
#[derive(Debug, Default)]
pub struct Excuse {
    timed_out_at: Option<i64>,
    disconnected_at: Option<i64>,
    /// Whether the worker has lost a connection, and has not shown since that it handles jobs again.
    /// For example, a pool may hand out its broken connection only when the next job arrives.
    is_in_doubt: bool,
    /// Whether the worker has got `SIGTERM`, after which it may exit with any status.
    is_terminated: bool,
    has_new_error: bool,
}

impl Excuse {
    /// Returns whether an exit of the worker is attributed to a fault.
    pub fn applies(&self) -> bool {
        self.timed_out_at.is_some() || self.is_in_doubt || self.is_terminated || self.has_new_error
    }

    /// Returns whether a process manager would start the worker again, now that it has exited. It would after a
    /// failure, and after a clean shutdown that a fault has caused. But if the program is known to exit when its work
    /// is done (`ends_by_itself`), a successful exit without `SIGTERM` is taken to mean just that.
    pub fn needs_restart(&self, has_failed: bool, ends_by_itself: bool) -> bool {
        has_failed || self.is_terminated || (self.applies() && !ends_by_itself)
    }

    /// Notes that the fix that is being tried has caused an error which the worker was not written to handle.
    pub fn note_new_error(&mut self) {
        self.has_new_error = true;
    }

    /// Notes that a stage of an outage or of a shutdown has reached the worker at the time `now`.
    pub fn note_disruption(&mut self, disruption: Disruption, now: i64) {
        if disruption == Disruption::Terminate {
            self.is_terminated = true;
        } else {
            self.note_disconnect(now);
        }
    }

    /// Notes that the worker has lost a connection. A failure of its handler excuses an exit in the same way.
    pub fn note_disconnect(&mut self, now: i64) {
        self.disconnected_at = Some(now);
        self.is_in_doubt = true;
    }

    /// Notes that the worker has reported an event, called a service or changed rows. That shows its
    /// recovery, unless the worker may only be finishing its last job before it exits.
    pub fn note_work(&mut self) {
        self.is_in_doubt &= self.disconnected_at.is_some();
    }

    /// Notes that the request sent at `sent_at` is still unanswered at `now`. That counts as a
    /// possible timeout only if one of the program's timers is due, since the program could not
    /// have stopped waiting otherwise.
    pub fn note_wait(&mut self, sent_at: i64, timer_due: Option<i64>, now: i64) {
        if now - sent_at >= SHORTEST_TIMEOUT && timer_due.is_some_and(|due| due <= now) {
            self.timed_out_at = Some(now);
        }
    }

    /// Updates the worker's recent faults with the reply to a request that was sent at `sent_at`. A
    /// lost connection is a fault, and so is a cancellation or a contention error after a long
    /// wait. A success clears the faults that preceded the request by at least `SHUTDOWN_PERIOD`.
    pub fn note_reply(&mut self, sent_at: i64, error: Option<ErrorClass>, now: i64) {
        match error {
            None => {
                let is_recent = |at: &i64| sent_at - at < SHUTDOWN_PERIOD;
                self.timed_out_at = self.timed_out_at.filter(is_recent);
                self.disconnected_at = self.disconnected_at.filter(is_recent);
            }
            Some(ErrorClass::ConnectionLost) => self.note_disconnect(now),
            // "Current transaction is aborted" is only a consequence of an earlier error.
            Some(ErrorClass::TransactionAborted) => {}
            Some(ErrorClass::Contention | ErrorClass::Cancelled)
                if now - sent_at >= SHORTEST_TIMEOUT =>
            {
                self.timed_out_at = Some(now);
            }
            Some(_) => self.timed_out_at = None,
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
    fn an_error_that_is_no_timeout_ends_the_excuse() {
        let mut excuse = Excuse::default();
        excuse.note_reply(0, Some(ErrorClass::Cancelled), 5 * SECOND);
        assert!(excuse.applies());
        excuse.note_reply(0, Some(ErrorClass::Serialization), 5 * SECOND);
        assert!(!excuse.applies());
    }

    #[test]
    fn a_program_that_handles_a_later_job_loses_its_excuse() {
        let mut excuse = Excuse::default();
        excuse.note_reply(0, Some(ErrorClass::ConnectionLost), 0);
        excuse.note_reply(SECOND, None, SECOND);
        excuse.note_work();
        assert!(excuse.applies());
        excuse.note_reply(SHUTDOWN_PERIOD, None, SHUTDOWN_PERIOD);
        assert!(excuse.applies());
        excuse.note_work();
        assert!(!excuse.applies());
    }

    #[test]
    fn a_program_that_ends_by_itself_is_not_started_again_after_a_slow_reply() {
        let mut excuse = Excuse::default();
        excuse.note_wait(0, Some(2 * SECOND), 5 * SECOND);
        assert!(excuse.needs_restart(false, false));
        assert!(!excuse.needs_restart(false, true));
    }
}
