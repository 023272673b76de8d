//! Decides when to check next whether a process is idle. This affects only the cost of a run.
//!
//! The supervisor *announces* most waits of a program with its bell, but not all: a blocking `recv` goes unseen,
//! for example. So the checks are repeated after growing pauses, and the program's earlier reactions show
//! when an announcement can be expected.

use std::time::Duration;

/// The shortest and the longest pause between two checks for idleness.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_micros(50), Duration::from_millis(5));

/// The first pause after an input, if an announcement is expected. That ends the pause early, so it
/// can be longer than the usual first pause.
const ANNOUNCEMENT_PATIENCE: Duration = Duration::from_millis(1);

/// The pauses between the checks whether a process is idle. They grow while nothing happens.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    interval: Duration,
    /// Whether a wait has been announced since the last input.
    is_announced: bool,
    /// Whether the program has sent something since the last input.
    has_sent: bool,
    /// Whether a wait was announced after the last input that made the program send something.
    announces_after_sending: bool,
    /// Whether the supervisor alone knew that the program was asleep when it last was.
    is_foreseen: bool,
    /// Whether an announcement is expected, so that a check before the next pause would be wasted.
    pauses_first: bool,
    /// Whether one is expected whatever the program sends, so that nothing else need end the next pause.
    trusts_bell: bool,
}

impl Backoff {
    pub(super) fn note_input(&mut self) {
        let was_announced = std::mem::take(&mut self.is_announced);
        if std::mem::take(&mut self.has_sent) {
            self.announces_after_sending = was_announced;
        }
        self.restart(was_announced);
        self.trusts_bell = was_announced && self.announces_after_sending && self.is_foreseen;
        if self.trusts_bell {
            self.interval = POLL_INTERVALS.1;
        }
    }

    pub(super) fn note_sending(&mut self) {
        self.has_sent = true;
        self.trusts_bell = false;
        self.restart(self.announces_after_sending && !self.is_announced);
    }

    /// Notes that the program is asleep. `is_foreseen` says that no thread had to be read to show that.
    pub(super) fn note_sleep(&mut self, is_foreseen: bool) {
        self.is_foreseen = is_foreseen;
        self.trusts_bell = false;
        self.is_announced |= is_foreseen;
    }

    /// Notes the end of a pause, and whether an announcement has ended it.
    pub(super) fn note_pause(&mut self, is_announced: bool) {
        self.is_announced |= is_announced;
        self.interval = self.interval() * 2 * u32::from(!is_announced);
    }

    /// Returns the length of the next pause.
    pub(super) fn interval(&self) -> Duration {
        self.interval.clamp(POLL_INTERVALS.0, POLL_INTERVALS.1)
    }

    /// Returns whether the next check is to be left out.
    pub(super) fn take_pause(&mut self) -> bool {
        std::mem::take(&mut self.pauses_first)
    }

    /// Returns whether the next pause is to ignore the program's traffic.
    pub(super) fn take_trust(&mut self) -> bool {
        std::mem::take(&mut self.trusts_bell)
    }

    fn restart(&mut self, expects_announcement: bool) {
        self.pauses_first = expects_announcement;
        self.interval = ANNOUNCEMENT_PATIENCE * u32::from(expects_announcement);
    }
}
