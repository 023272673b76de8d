//! Determines which waiting sessions are ready to resume, because their lock was granted or their
//! wait failed.

use rowlock_model::schedule::SessionId;

use crate::session::state::WaitReason;
use crate::storage::object::name;
use crate::storage::store::Store;

impl Store {
    /// Returns whether a waiting session can resume now.
    pub(crate) fn is_ready(&self, session: SessionId) -> bool {
        let Some(pending) = &self.session(session).pending else {
            return false;
        };
        if self.trx(session).is_deadlock_victim {
            return true;
        }
        match &pending.waiting {
            WaitReason::Row => {
                let wait = self.trx(session).wait.as_ref();
                wait.is_none_or(|wait| wait.granted)
            }
            WaitReason::Metadata => !self.waits_for_metadata(session),
            WaitReason::UserLock => self.user_locks().blocker(session).is_none(),
            WaitReason::Sleep => self.is_deadline_passed(session),
            WaitReason::Flush => self.global_read_lock_blockers(session).is_empty(),
            WaitReason::Pause(_) => false,
            WaitReason::Aborted(_) => true,
        }
    }

    /// Returns whether a session waits for a lock although no other session blocks its request,
    /// which is a simulator bug.
    pub(crate) fn waits_without_blocker(&self, session: SessionId) -> bool {
        let pending = self.session(session).pending.as_ref();
        match pending.map(|pending| &pending.waiting) {
            Some(WaitReason::Row) if !self.is_ready(session) => self
                .tracked_blocker(session)
                .is_none_or(|blocker| !self.row_blockers(session).contains(&blocker)),
            Some(WaitReason::Metadata) if !self.is_ready(session) => {
                self.mdl_blockers(session).is_empty()
            }
            // The other waits end as soon as they have no blocker, or never had one.
            _ => false,
        }
    }

    /// Returns whether the deadline of a session's wait has passed.
    pub(crate) fn is_deadline_passed(&self, session: SessionId) -> bool {
        let now = self.now_unrecorded();
        let pending = self.session(session).pending.as_ref();
        pending.is_some_and(|pending| pending.deadline_micros.is_some_and(|until| until <= now))
    }

    /// Records in the footprint that a waiting session was granted its lock or had its wait ended.
    pub(crate) fn record_wakeup(&mut self, session: SessionId) {
        self.world.footprint.write(name::READY);
        self.world.footprint.write(name::session(session));
    }

    /// Records in the footprint that a session resumes or ends, which may allow more purging.
    pub(crate) fn record_resume(&mut self, session: SessionId) {
        self.world.footprint.write(name::READY);
        self.world.footprint.read(name::session(session));
        self.world.footprint.write(name::held_locks(session));
        self.frees_garbage = true;
    }
}
