//! Row-level locks: their strengths and how they are acquired.
//!
//! A row lock is a [`Holder`] stored in the tuple version. A blocked session waits in two stages.
//! It first acquires the heavyweight tuple lock, which queues the sessions that want the row. At
//! the head of that queue, it then waits for the end of each transaction that holds a conflicting
//! lock. The tuple lock is released before a newer version is locked, so waiters do not keep their
//! order across an update.
//!
//! [`Store::lock_row`] is a small state machine ([`LockStage`]). Each wait saves its state in the
//! journal, and the rerun continues from there.

use std::hash::Hash;

use rowlock_engine::world::{Digest, World};
use rowlock_model::schedule::SessionId;
use smallvec::SmallVec;

use super::{LockMode, LockRequestResult, LockScope, Tag, WaitPolicy, deadlock_error};
use crate::storage::object::name;
use crate::storage::version::{Creation, Hold, Version};
use crate::{
    Entry, Holder, Object, Snapshot, StatementJournal, Stop, Store, Suspended, VersionId, Xid,
    errors,
};

/// The four row lock strengths, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RowLock {
    /// `FOR KEY SHARE`.
    KeyShare,
    /// `FOR SHARE`.
    Share,
    /// `FOR NO KEY UPDATE`. Also taken by an update that changes no key column.
    NoKeyUpdate,
    /// `FOR UPDATE`. Also taken by a delete and by an update that changes a key column.
    Update,
}

impl RowLock {
    /// Returns whether the two strengths conflict when held by different transactions.
    pub fn conflicts(self, other: RowLock) -> bool {
        let weak = self.min(other);
        let strong = self.max(other);
        match strong {
            RowLock::KeyShare | RowLock::Share => false,
            RowLock::NoKeyUpdate => weak != RowLock::KeyShare,
            RowLock::Update => true,
        }
    }

    /// Returns the mode of the heavyweight tuple lock that is used to queue for this strength.
    pub fn queue_mode(self) -> LockMode {
        match self {
            RowLock::KeyShare => LockMode::AccessShare,
            RowLock::Share => LockMode::RowShare,
            RowLock::NoKeyUpdate => LockMode::Exclusive,
            RowLock::Update => LockMode::AccessExclusive,
        }
    }
}

/// Controls how a row lock request follows the update chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Follow {
    /// If a committed transaction updated the version, lock the newest version instead (READ
    /// COMMITTED). If unset, the update is reported to the caller.
    pub to_newest: bool,
    /// Also lock the newer versions of the row. Set for `SELECT .. FOR ..` and foreign key checks,
    /// but not for relocking after a write conflict, for triggers or for `ON CONFLICT`.
    pub lock_newer_versions: bool,
}

impl Follow {
    /// Returns the options for `SELECT .. FOR ..` and foreign key checks. `read_committed` reflects
    /// the isolation level.
    pub fn select(read_committed: bool) -> Follow {
        Follow {
            to_newest: read_committed,
            lock_newer_versions: true,
        }
    }

    /// The options for locking the newest version after
    /// [`WriteOutcome::Updated`](crate::WriteOutcome::Updated).
    pub const RECHECK: Follow = Follow {
        to_newest: true,
        lock_newer_versions: false,
    };

    /// The options for locking only the given version (`ON CONFLICT DO UPDATE`).
    pub const NONE: Follow = Follow {
        to_newest: false,
        lock_newer_versions: false,
    };
}

/// The result of a row lock request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// The requested version is locked.
    Locked,
    /// The row was updated, and its newest version is locked. The caller must recheck the predicate
    /// against it.
    LockedNewer(VersionId),
    /// A committed transaction updated the row, and the request does not follow updates. This
    /// becomes 40001 at REPEATABLE READ.
    Updated,
    /// A committed transaction deleted the row or its newest version.
    Deleted,
    /// The current transaction modified the row in the given command. The caller skips the row if
    /// that is its own command, and fails if it is a later one.
    SelfModified(u32),
    /// The version is invisible to the current command because a later command created it.
    Invisible,
    /// The request would block, but the policy forbids waiting. The caller skips the row, or raises
    /// 55P03 for `NOWAIT`.
    WouldBlock,
}

impl LockOutcome {
    pub(crate) fn digest(&self, rank: impl Fn(VersionId) -> u64, digest: &mut Digest) {
        std::mem::discriminant(self).hash(digest);
        match self {
            LockOutcome::LockedNewer(version) => digest.word(rank(*version)),
            LockOutcome::SelfModified(cid) => cid.hash(digest),
            _ => {}
        }
    }
}

/// The status of a version for a command that wants to lock or modify it, as in the server's
/// `HeapTupleSatisfiesUpdate`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TupleStatus {
    /// Neither locked nor modified.
    Free,
    /// Created by a later command of the current transaction, or updated or deleted by an earlier
    /// one.
    Invisible,
    /// Updated or deleted by the same or a later command of the current transaction.
    SelfModified(u32),
    /// Locked or being modified by transactions in progress, possibly including the current one.
    Held,
    /// Updated by a committed transaction.
    Updated,
    /// Deleted by a committed transaction.
    Deleted,
}

/// The next action of the [`Store::lock_row`] state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LockStage {
    /// Examine the version.
    Examine,
    /// Wait for each of these conflicting holders in turn.
    WaitForHolders(SmallVec<Xid, 2>),
    /// Also lock this newer version.
    LockNewer(VersionId),
    /// Fetch this version, the next one in the update chain.
    Fetch(VersionId),
}

/// The saved state of [`Store::lock_row`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowLockState {
    stage: LockStage,
    /// The version to lock.
    at: VersionId,
    /// Whether the update chain was followed past the requested version.
    traversed: bool,
    /// Whether this version has been examined before.
    examined: bool,
    /// Whether the tuple lock on this version is held.
    queued: bool,
    /// Whether to skip the tuple lock because the transaction already holds a lock on the row.
    skip_queue: bool,
    /// Whether to also lock the newer version, if one exists once the holders have ended.
    newer: bool,
    /// Whether the newer versions have been locked.
    newer_done: bool,
}

impl RowLockState {
    fn new(at: VersionId) -> RowLockState {
        RowLockState {
            stage: LockStage::Examine,
            at,
            traversed: false,
            examined: false,
            queued: false,
            skip_queue: false,
            newer: false,
            newer_done: false,
        }
    }

    pub(crate) fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        std::mem::discriminant(&self.stage).hash(digest);
        match &self.stage {
            LockStage::Examine => {}
            LockStage::WaitForHolders(xids) => {
                for xid in xids {
                    Store::xid_owner_in(world, *xid).hash(digest);
                }
            }
            LockStage::LockNewer(version) | LockStage::Fetch(version) => {
                digest.word(Store::rank(world, *version));
            }
        }
        digest.word(Store::rank(world, self.at));
        (self.traversed, self.examined, self.queued, self.newer).hash(digest);
        (self.skip_queue, self.newer_done).hash(digest);
    }
}

/// The arguments of one row lock request.
struct RowLockRequest {
    session: SessionId,
    cid: u32,
    strength: RowLock,
    policy: WaitPolicy,
    follow: Follow,
}

/// The result of one transition of the state machine.
enum Transition {
    Continue,
    Wait,
    Done(LockOutcome),
    Deadlock,
    /// The row was moved to another partition.
    Moved,
}

impl Store {
    /// Locks a version for the transaction of the journal's session, waiting according to `policy`.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the session must block, or 40P01 if the tuple lock queue already
    /// shows a deadlock.
    ///
    /// # Panics
    /// Panics if the journal has an unexpected entry at this position.
    pub fn lock_row(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        version: VersionId,
        strength: RowLock,
        policy: WaitPolicy,
        follow: Follow,
    ) -> Result<LockOutcome, Stop> {
        if let Some(entry) = run.replay() {
            let Entry::Lock(outcome) = entry else {
                panic!("expected a row lock in the journal, found {entry:?}")
            };
            return Ok(outcome);
        }
        let mut state = match run.take_suspended()? {
            None => {
                if follow.lock_newer_versions {
                    self.pause_before_row(run, snapshot, version)?;
                }
                RowLockState::new(version)
            }
            Some(Suspended::Pause(..)) => RowLockState::new(version),
            Some(Suspended::RowLock(mut state)) => {
                let wait = self.finish_wait(run.session);
                if let LockStage::LockNewer(newer) = state.stage
                    && !wait.versions.contains(&Some(newer))
                {
                    // The transaction that created the newer version rolled back.
                    state.newer_done = true;
                    state.stage = LockStage::Examine;
                }
                state
            }
            Some(other) => panic!("expected a suspended row lock, found {other:?}"),
        };
        let req = RowLockRequest {
            session: run.session,
            cid: snapshot.cid,
            strength,
            policy,
            follow,
        };
        loop {
            match self.row_lock_step(&mut state, &req) {
                Transition::Continue => {}
                Transition::Wait => return Err(run.suspend(Suspended::RowLock(state))),
                Transition::Deadlock => return Err(deadlock_error().into()),
                Transition::Moved => return Err(errors::moved_to_another_partition().into()),
                Transition::Done(outcome) => {
                    self.leave_queue(&mut state, &req);
                    run.record(Entry::Lock(outcome));
                    return Ok(outcome);
                }
            }
        }
    }

    fn row_lock_step(&mut self, state: &mut RowLockState, req: &RowLockRequest) -> Transition {
        match &mut state.stage {
            LockStage::Examine => self.examine_version(state, req),
            LockStage::WaitForHolders(xids) => {
                if xids.is_empty() {
                    let newer = self.version(state.at).next.filter(|_| state.newer);
                    state.newer = false;
                    state.stage = newer.map_or(LockStage::Examine, LockStage::LockNewer);
                    return Transition::Continue;
                }
                let xid = xids.remove(0);
                if self.wait_for_xid(req.session, xid, [Some(state.at), None]) {
                    Transition::Continue
                } else {
                    Transition::Wait
                }
            }
            LockStage::LockNewer(version) => {
                let version = *version;
                self.lock_newer(state, req, version)
            }
            LockStage::Fetch(version) => {
                let version = *version;
                self.fetch_next_version(state, req, version)
            }
        }
    }

    /// Examines the target version and locks it if nothing conflicts.
    fn examine_version(&mut self, state: &mut RowLockState, req: &RowLockRequest) -> Transition {
        let session = req.session;
        self.read_row_lock(state.at);
        let status = self.tuple_status(session, req.cid, state.at);
        match status {
            TupleStatus::Invisible => return Transition::Done(LockOutcome::Invisible),
            TupleStatus::SelfModified(cid) => {
                return Transition::Done(LockOutcome::SelfModified(cid));
            }
            TupleStatus::Free => return self.grant_row_lock(state, req),
            TupleStatus::Held | TupleStatus::Updated | TupleStatus::Deleted => {}
        }
        if !std::mem::replace(&mut state.examined, true) {
            let version = self.version(state.at);
            let is_mine = |holder: &&Holder| holder.owner.session == session;
            let mine = version.holders.iter().filter(is_mine);
            match mine.map(|holder| holder.hold.strength()).max() {
                Some(held) if held >= req.strength => return Transition::Done(state.outcome()),
                Some(_) => state.skip_queue = true,
                None => {}
            }
        }
        let version = self.version(state.at);
        let ended = version.deletion.map(|death| death.strength);
        let waits_for = self.conflicting_xids(state.at, session, req.strength);
        let must_wait = !waits_for.is_empty();
        if !must_wait && !ended.is_some_and(|ended| ended.conflicts(req.strength)) {
            // Only a KEY SHARE lock is compatible with an update, and only with one that changes no
            // key.
            let is_updated = ended.is_some() || version.pending_modifier().is_some();
            if let Some(newer) = version.next
                && is_updated
                && req.follow.lock_newer_versions
                && !state.newer_done
            {
                state.stage = LockStage::LockNewer(newer);
                return Transition::Continue;
            }
            return self.grant_row_lock(state, req);
        }
        if !must_wait {
            return self.handle_modified_version(state, req);
        }
        let newer = version.next.is_some() && req.follow.lock_newer_versions;
        self.queue_for_row_lock(state, req, waits_for, newer)
    }

    /// Acquires the tuple lock and then waits for the holders. A non-blocking request fails whether
    /// or not other sessions are queued.
    fn queue_for_row_lock(
        &mut self,
        state: &mut RowLockState,
        req: &RowLockRequest,
        waits_for: SmallVec<Xid, 2>,
        newer: bool,
    ) -> Transition {
        if req.policy != WaitPolicy::Block {
            return Transition::Done(LockOutcome::WouldBlock);
        }
        if !state.queued && !state.skip_queue {
            let tag = Tag::Tuple(self.version(state.at).table, state.at);
            let request = self.request(
                req.session,
                tag,
                req.strength.queue_mode(),
                LockScope::Transaction,
                req.policy,
                [Some(state.at), None],
            );
            match request {
                LockRequestResult::Granted => state.queued = true,
                LockRequestResult::NotAvailable => {
                    return Transition::Done(LockOutcome::WouldBlock);
                }
                LockRequestResult::Deadlock => return Transition::Deadlock,
                LockRequestResult::Queued => {
                    // Once granted, the session holds the tuple lock and examines the version
                    // again.
                    state.queued = true;
                    return Transition::Wait;
                }
            }
        }
        state.newer = newer;
        state.stage = LockStage::WaitForHolders(waits_for);
        Transition::Continue
    }

    /// Records the lock in the version.
    fn grant_row_lock(&mut self, state: &RowLockState, req: &RowLockRequest) -> Transition {
        self.add_row_holder(req.session, state.at, Hold::Lock(req.strength));
        Transition::Done(state.outcome())
    }

    /// Handles a conflicting update or delete of the version by reporting it or following the
    /// update chain.
    fn handle_modified_version(
        &mut self,
        state: &mut RowLockState,
        req: &RowLockRequest,
    ) -> Transition {
        let version = self.version(state.at);
        let updated = match (version.deletion, version.pending_modifier()) {
            (Some(death), _) => death.updated,
            (None, modifier) => matches!(
                modifier.map(|e| e.hold),
                Some(Hold::Update(..) | Hold::Move(_))
            ),
        };
        let moved = match (version.deletion, version.pending_modifier()) {
            (Some(death), _) => death.moved,
            (None, modifier) => matches!(modifier.map(|e| e.hold), Some(Hold::Move(_))),
        };
        let next = version.next;
        if !updated {
            return Transition::Done(LockOutcome::Deleted);
        }
        if !req.follow.to_newest {
            return Transition::Done(LockOutcome::Updated);
        }
        self.leave_queue(state, req);
        match next {
            Some(next) => {
                state.stage = LockStage::Fetch(next);
                Transition::Continue
            }
            None if moved => Transition::Moved,
            None => Transition::Done(LockOutcome::Deleted),
        }
    }

    /// Examines the next version in the update chain. Waits if it is being updated, skips it if it
    /// was superseded, and otherwise proceeds to lock it.
    fn fetch_next_version(
        &mut self,
        state: &mut RowLockState,
        req: &RowLockRequest,
        id: VersionId,
    ) -> Transition {
        self.read_row_lock(id);
        let version = self.version(id);
        if let Some(modifier) = version
            .pending_modifier()
            .filter(|_| version.deletion.is_none())
        {
            if modifier.owner.session != req.session {
                if req.policy != WaitPolicy::Block {
                    return Transition::Done(LockOutcome::WouldBlock);
                }
                let xid = modifier.xid;
                return if self.wait_for_xid(req.session, xid, [Some(id), None]) {
                    Transition::Continue
                } else {
                    Transition::Wait
                };
            }
            return match (modifier.hold, version.next) {
                (Hold::Update(..), Some(next)) => {
                    state.stage = LockStage::Fetch(next);
                    Transition::Continue
                }
                _ => Transition::Done(LockOutcome::Deleted),
            };
        }
        if let Some(death) = version.deletion {
            return match version.next.filter(|_| death.updated) {
                Some(next) => {
                    state.stage = LockStage::Fetch(next);
                    Transition::Continue
                }
                None if death.moved => Transition::Moved,
                None => Transition::Done(LockOutcome::Deleted),
            };
        }
        if let Creation::InProgress { owner, cid } = version.creation
            && owner.session == req.session
            && cid >= req.cid
        {
            return Transition::Done(LockOutcome::SelfModified(cid));
        }
        *state = RowLockState {
            traversed: true,
            ..RowLockState::new(id)
        };
        Transition::Continue
    }

    /// Locks a newer version in addition to the requested one. This waits regardless of the policy
    /// and takes no tuple lock.
    fn lock_newer(
        &mut self,
        state: &mut RowLockState,
        req: &RowLockRequest,
        id: VersionId,
    ) -> Transition {
        let session = req.session;
        self.read_row_lock(id);
        let version = self.version(id);
        let conflicts = |h: &Holder| h.hold.strength().conflicts(req.strength);
        let mut is_mine = false;
        let mut waits_for = None;
        for holder in &version.holders {
            is_mine = holder.owner.session == session;
            if is_mine {
                break;
            }
            if conflicts(holder) {
                waits_for = Some(holder.xid);
                break;
            }
        }
        let next = version.next;
        let death = version.deletion;
        if let Some(xid) = waits_for {
            return if self.wait_for_xid(session, xid, [Some(state.at), Some(id)]) {
                Transition::Continue
            } else {
                Transition::Wait
            };
        }
        if !is_mine {
            if death.is_some_and(|death| death.strength.conflicts(req.strength)) {
                return self.handle_modified_version(state, req);
            }
            self.add_row_holder(session, id, Hold::Lock(req.strength));
        }
        match next {
            Some(next) => state.stage = LockStage::LockNewer(next),
            None => {
                state.newer_done = true;
                state.stage = LockStage::Examine;
            }
        }
        Transition::Continue
    }

    fn leave_queue(&mut self, state: &mut RowLockState, req: &RowLockRequest) {
        if std::mem::replace(&mut state.queued, false) {
            let tag = Tag::Tuple(self.version(state.at).table, state.at);
            self.release_early(req.session, tag, req.strength.queue_mode());
        }
    }

    /// Returns the transaction IDs of other sessions whose locks on a version conflict with
    /// `strength`, in the order in which they are waited for.
    pub(crate) fn conflicting_xids(
        &self,
        version: VersionId,
        session: SessionId,
        strength: RowLock,
    ) -> SmallVec<Xid, 2> {
        let holders = self.version(version).holders.iter();
        let conflicting = holders.filter(|holder| {
            holder.owner.session != session && holder.hold.strength().conflicts(strength)
        });
        conflicting.map(|holder| holder.xid).collect()
    }

    /// Returns the status of a version for the session's command `cid`.
    pub(crate) fn tuple_status(&self, session: SessionId, cid: u32, id: VersionId) -> TupleStatus {
        let version = self.version(id);
        if let Creation::InProgress { owner, cid: made } = version.creation
            && (owner.session != session || made >= cid)
        {
            return TupleStatus::Invisible;
        }
        if let Some(modifier) = version.pending_modifier()
            && modifier.owner.session == session
        {
            return match modifier.hold.command() {
                Some(ended) if ended >= cid => TupleStatus::SelfModified(ended),
                _ => TupleStatus::Invisible,
            };
        }
        if !version.holders.is_empty() {
            return TupleStatus::Held;
        }
        match version.deletion {
            None => TupleStatus::Free,
            Some(death) if death.updated => TupleStatus::Updated,
            Some(_) => TupleStatus::Deleted,
        }
    }

    /// Records a lock or modification by the session's innermost nesting level in a version, and
    /// returns the version.
    pub(crate) fn add_row_holder(
        &mut self,
        session: SessionId,
        id: VersionId,
        hold: Hold,
    ) -> &mut Version {
        let xid = self.ensure_xid(session);
        let owner = self.record_touched(session, id);
        self.record_xmax(id, xid, hold);
        if self.world.footprint.is_on() {
            let version = self.version(id);
            let name = name::row_lock(version.table, version.position);
            self.world.footprint.write(name);
        }
        let version = self.version_mut(id);
        version.add_holder(Holder { owner, xid, hold });
        version
    }

    #[inline]
    pub(crate) fn read_row_lock(&mut self, id: VersionId) {
        if self.world.footprint.is_on() && self.world.is_present(id) {
            let version = self.version(id);
            let name = name::row_lock(version.table, version.position);
            self.world.footprint.read(name);
        }
    }
}

impl RowLockState {
    fn outcome(&self) -> LockOutcome {
        if self.traversed {
            LockOutcome::LockedNewer(self.at)
        } else {
            LockOutcome::Locked
        }
    }
}
