//! Row locks: strengths, and how one is taken.
//!
//! A row lock is a [`Holder`] in the version. Who has to wait does so in two stages: first for the
//! heavyweight lock on the version, which makes a queue of those who want it, and then, at the head
//! of that queue, for the end of each transaction that holds a conflicting lock. The queue is left
//! before a newer version is locked, so waiters do not keep their order over an update.
//!
//! [`Store::lock_row`] is a machine with few states ([`Stage`]); each wait leaves the machine in the
//! journal, and the next run goes on from there.

use std::hash::Hash;

use rowlock_model::schedule::SessionId;
use smallvec::SmallVec;

use super::{LockMode, LockRequestResult, LockScope, Tag, WaitPolicy, deadlock_error};
use crate::errors;
use crate::storage::object::name;
use crate::storage::version::{Creation, Hold, Version};
use crate::{
    Entry, Holder, Object, Snapshot, StatementJournal, Stop, Store, Suspended, VersionId, Xid,
};
use rowlock_engine::world::{Digest, World};

/// The four strengths, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RowLock {
    /// `FOR KEY SHARE`.
    KeyShare,
    /// `FOR SHARE`.
    Share,
    /// `FOR NO KEY UPDATE`; also an update that changes no key.
    NoKeyUpdate,
    /// `FOR UPDATE`; also a delete, and an update that changes a key.
    Update,
}

impl RowLock {
    /// Whether two transactions cannot both hold these.
    pub fn conflicts(self, other: RowLock) -> bool {
        let (weak, strong) = (self.min(other), self.max(other));
        match strong {
            RowLock::KeyShare | RowLock::Share => false,
            RowLock::NoKeyUpdate => weak != RowLock::KeyShare,
            RowLock::Update => true,
        }
    }

    /// The mode of the heavyweight lock on the version that queues for this strength.
    pub fn queue_mode(self) -> LockMode {
        match self {
            RowLock::KeyShare => LockMode::AccessShare,
            RowLock::Share => LockMode::RowShare,
            RowLock::NoKeyUpdate => LockMode::Exclusive,
            RowLock::Update => LockMode::AccessExclusive,
        }
    }
}

/// Which versions beside the one asked for a lock request deals with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Follow {
    /// If a committed transaction updated the version, lock the newest one instead (READ COMMITTED).
    /// Otherwise the update is reported.
    pub to_newest: bool,
    /// Lock newer versions along with the old one (`SELECT .. FOR ..`, foreign-key checks; not the
    /// re-locking after a write conflict, triggers or `ON CONFLICT`).
    pub lock_newer_versions: bool,
}

impl Follow {
    /// For `SELECT .. FOR ..` and foreign-key checks; `read_committed` as the isolation level is.
    pub fn select(read_committed: bool) -> Follow {
        Follow {
            to_newest: read_committed,
            lock_newer_versions: true,
        }
    }

    /// For locking the newest version after [`WriteOutcome::Updated`](crate::WriteOutcome::Updated).
    pub const RECHECK: Follow = Follow {
        to_newest: true,
        lock_newer_versions: false,
    };

    /// For the version given and nothing else (`ON CONFLICT DO UPDATE`).
    pub const NONE: Follow = Follow {
        to_newest: false,
        lock_newer_versions: false,
    };
}

/// What came of asking for a row lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// The version that was asked for is locked.
    Locked,
    /// It had been updated; the newest version is locked. Re-check the quals on it.
    LockedNewer(VersionId),
    /// Updated by a transaction that committed, and following was not asked for: 40001 in
    /// REPEATABLE READ.
    Updated,
    /// Deleted by a transaction that committed (the row, or its newest version).
    Deleted,
    /// Changed by the own transaction, in its command of this number: the same command as the
    /// caller's is a silent skip, a later one an error.
    SelfModified(u32),
    /// Not visible to the own command: made by a later one.
    Invisible,
    /// It would have to wait, and must not: skip the row, or 55P03 for `NOWAIT`.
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

/// What the newest state of a version means for a command that wants to lock or change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TupleStatus {
    /// Free.
    Free,
    /// Made by a later command of the own transaction, or ended by an earlier one.
    Invisible,
    /// Ended by the same or a later command of the own transaction.
    SelfModified(u32),
    /// Held by transactions in progress, perhaps the own.
    Held,
    /// Updated by a transaction that committed.
    Updated,
    /// Deleted by a transaction that committed.
    Deleted,
}

/// Where [`Store::lock_row`] stands.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LockStage {
    /// Look at the version.
    Examine,
    /// Wait for those who hold the version, one after the other.
    WaitForHolders(SmallVec<[Xid; 2]>),
    /// Lock this newer version along.
    LockNewer(VersionId),
    /// Fetch this version, the next in the chain.
    Fetch(VersionId),
}

/// The position of [`Store::lock_row`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowLockState {
    stage: LockStage,
    /// The version to be locked.
    at: VersionId,
    /// It is not the one that was asked for.
    traversed: bool,
    /// The first look at this version is over.
    examined: bool,
    /// The queue of this version is held.
    queued: bool,
    /// Do not queue: a lock on the row is held already.
    skip_queue: bool,
    /// Once the holders are gone, lock the newer version along, if there is one then.
    newer: bool,
    /// Newer versions are locked.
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

/// What one call asks for.
struct RowLockRequest {
    session: SessionId,
    cid: u32,
    strength: RowLock,
    policy: WaitPolicy,
    follow: Follow,
}

/// What one step of the machine leads to.
enum Transition {
    Continue,
    Wait,
    Done(LockOutcome),
    Deadlock,
    /// The row is in another partition.
    Moved,
}

impl Store {
    /// Locks a version for the transaction of the run's session, waiting as `policy` says.
    ///
    /// # Errors
    /// [`Stop::Wait`] if it waits; 40P01 if its queue shows a deadlock at once.
    ///
    /// # Panics
    /// If the journal has something else here.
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
                panic!("the journal has {entry:?} where a row lock is asked for")
            };
            return Ok(outcome);
        }
        let mut state = match run.take_suspended()? {
            None => {
                if follow.lock_newer_versions {
                    self.pause_before(run, snapshot, version)?;
                }
                RowLockState::new(version)
            }
            Some(Suspended::Pause(_)) => RowLockState::new(version),
            Some(Suspended::RowLock(mut state)) => {
                let wait = self.finish_wait(run.session);
                if let LockStage::LockNewer(newer) = state.stage
                    && !wait.versions.contains(&Some(newer))
                {
                    // Its maker was rolled back.
                    state.newer_done = true;
                    state.stage = LockStage::Examine;
                }
                state
            }
            Some(other) => panic!("{other:?} is suspended where a row lock is asked for"),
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
                match self.wait_for_xid(req.session, xid, [Some(state.at), None]) {
                    true => Transition::Continue,
                    false => Transition::Wait,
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

    /// Looks at the version that is to be locked, and locks it if nobody is in the way.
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
            // Only a KEY SHARE lock passes by an update, that of no key.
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

    /// Joins the queue of the version, and at its head waits for the holders. Who must not wait is
    /// refused, whether there is a queue or not.
    fn queue_for_row_lock(
        &mut self,
        state: &mut RowLockState,
        req: &RowLockRequest,
        waits_for: SmallVec<[Xid; 2]>,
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
                    // Granted, it holds the queue, and looks again.
                    state.queued = true;
                    return Transition::Wait;
                }
            }
        }
        state.newer = newer;
        state.stage = LockStage::WaitForHolders(waits_for);
        Transition::Continue
    }

    /// Takes the lock on the version.
    fn grant_row_lock(&mut self, state: &RowLockState, req: &RowLockRequest) -> Transition {
        self.add_row_holder(req.session, state.at, Hold::Lock(req.strength));
        Transition::Done(state.outcome())
    }

    /// The version has ended in a way that matters: reports it, or follows the chain.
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

    /// Looks at the next version in the chain: waits for an update of it in progress, passes by if
    /// it has ended, else goes on to lock it.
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
                return match self.wait_for_xid(req.session, xid, [Some(id), None]) {
                    true => Transition::Continue,
                    false => Transition::Wait,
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

    /// Locks a newer version along with the one asked for. Waits whatever the policy is, and without
    /// a queue.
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
            return match self.wait_for_xid(session, xid, [Some(state.at), Some(id)]) {
                true => Transition::Continue,
                false => Transition::Wait,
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

    /// The transaction ids of other sessions whose hold on a version conflicts with a strength, in
    /// the order in which one waits for them.
    pub(crate) fn conflicting_xids(
        &self,
        version: VersionId,
        session: SessionId,
        strength: RowLock,
    ) -> SmallVec<[Xid; 2]> {
        let holders = self.version(version).holders.iter();
        let conflicting = holders.filter(|holder| {
            holder.owner.session != session && holder.hold.strength().conflicts(strength)
        });
        conflicting.map(|holder| holder.xid).collect()
    }

    /// What the newest state of a version means for the session's command `cid`.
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

    /// Records a hold of the session's innermost level in a version; gives that version.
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
