//! Who is about to go on: sessions that waited and have what they waited for, or an error.

use rowlock_model::schedule::SessionId;

use crate::session::state::Waiting;
use crate::storage::object::name;
use crate::storage::store::Store;

impl Store {
    /// Whether what a session waits for is to be had now.
    pub(crate) fn is_ready(&self, session: SessionId) -> bool {
        let Some(flight) = &self.session(session).flight else {
            return false;
        };
        if self.trx(session).doomed {
            return true;
        }
        match &flight.waiting {
            Waiting::Row => {
                let wait = self.trx(session).wait.as_ref();
                wait.is_none_or(|wait| wait.granted)
            }
            Waiting::Metadata => !self.waits_for_metadata(session),
            Waiting::UserLock => self.user_locks().blocker(session).is_none(),
            Waiting::Sleep => self.is_due(session),
            Waiting::Flush => self.in_way_of_read_lock(session).is_empty(),
            Waiting::Pause(_) => false,
            Waiting::Nothing(_) => true,
        }
    }

    /// Whether the timer of a session's wait goes off.
    pub(crate) fn is_due(&self, session: SessionId) -> bool {
        let now = self.now_unrecorded();
        let flight = self.session(session).flight.as_ref();
        flight.is_some_and(|flight| flight.until_micros.is_some_and(|until| until <= now))
    }

    /// Somebody has given a session that waits what it waits for, or has ended its wait.
    pub(crate) fn lets_go_on(&mut self, session: SessionId) {
        self.world.footprint.write(name::READY);
        self.world.footprint.write(name::session(session));
    }

    /// A session that may have waited goes on, or ends.
    pub(crate) fn goes_on(&mut self, session: SessionId) {
        self.world.footprint.write(name::READY);
        self.world.footprint.read(name::session(session));
        self.world.footprint.write(name::held(session));
        self.frees_garbage = true;
    }
}
