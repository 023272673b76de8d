//! Metadata locks (MDL), which prevent schema changes to a table while transactions use it.
//!
//! A transaction that reads or modifies rows holds a shared lock until it ends, and DDL needs an
//! exclusive lock. A waiting exclusive request blocks later requests (MySQL manual, "Metadata
//! Locking").

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;

use rowlock_engine::contention::TableRequest;
use rowlock_engine::world::Digest;
use rowlock_model::schedule::SessionId;

use crate::storage::object::name;
use crate::storage::online_build::OnlineBuild;
use crate::storage::store::Store;

/// The mode of a metadata lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MdlMode {
    /// For checking whether the table exists.
    Shared,
    /// For reading rows.
    SharedRead,
    /// For modifying rows or reading them `FOR UPDATE`.
    SharedWrite,
    /// For `ALTER TABLE` before it changes anything. Only one session can hold it.
    SharedUpgradable,
    /// `LOCK TABLES .. READ`.
    SharedReadOnly,
    /// For `ALTER TABLE` while it copies the table.
    SharedNoWrite,
    /// `LOCK TABLES .. WRITE`.
    SharedNoReadWrite,
    /// For changing the schema.
    Exclusive,
}

impl MdlMode {
    const ALL: [MdlMode; 8] = [
        MdlMode::Shared,
        MdlMode::SharedRead,
        MdlMode::SharedWrite,
        MdlMode::SharedUpgradable,
        MdlMode::SharedReadOnly,
        MdlMode::SharedNoWrite,
        MdlMode::SharedNoReadWrite,
        MdlMode::Exclusive,
    ];

    /// Returns the name used in `performance_schema.metadata_locks`.
    pub fn name(self) -> &'static str {
        match self {
            MdlMode::Shared => "SHARED",
            MdlMode::SharedUpgradable => "SHARED_UPGRADABLE",
            MdlMode::SharedRead => "SHARED_READ",
            MdlMode::SharedWrite => "SHARED_WRITE",
            MdlMode::SharedReadOnly => "SHARED_READ_ONLY",
            MdlMode::SharedNoWrite => "SHARED_NO_WRITE",
            MdlMode::SharedNoReadWrite => "SHARED_NO_READ_WRITE",
            MdlMode::Exclusive => "EXCLUSIVE",
        }
    }

    fn conflicts(self, other: MdlMode) -> bool {
        use MdlMode::{
            Exclusive, Shared, SharedNoReadWrite, SharedNoWrite, SharedReadOnly, SharedUpgradable,
            SharedWrite,
        };
        match (self.min(other), self.max(other)) {
            (Shared, stronger) => stronger == Exclusive,
            (_, Exclusive | SharedNoReadWrite)
            | (SharedWrite, SharedReadOnly)
            | (SharedWrite | SharedUpgradable | SharedNoWrite, SharedNoWrite)
            | (SharedUpgradable, SharedUpgradable) => true,
            _ => false,
        }
    }

    /// Returns whether a request in this mode yields to a waiting request for `other`, regardless
    /// of arrival order. Follows the priority matrix of `MDL_lock` in the server source.
    fn yields_to(self, other: MdlMode) -> bool {
        use MdlMode::{Exclusive, SharedNoReadWrite, SharedRead, SharedReadOnly, SharedWrite};
        match other {
            Exclusive => self != Exclusive,
            SharedNoReadWrite => matches!(self, SharedRead | SharedWrite | SharedReadOnly),
            MdlMode::SharedNoWrite => self == SharedWrite,
            SharedWrite => self == SharedReadOnly,
            _ => false,
        }
    }

    /// Returns whether holding `self` makes a request for `other` unnecessary.
    fn covers(self, other: MdlMode) -> bool {
        match self {
            MdlMode::SharedReadOnly | MdlMode::SharedUpgradable => {
                other == self || other <= MdlMode::SharedRead
            }
            _ => self >= other,
        }
    }
}

/// The behavior of a request if its lock is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MdlWaitPolicy {
    /// It fails.
    Fail,
    /// It waits, and fails if it is the victim of a deadlock.
    Wait,
    /// It waits, and as the victim of a deadlock gives up the session's other locks and waits on.
    /// The servers do so for a statement that is opening the first tables of its transaction
    /// (`Open_table_context::request_backoff_action` in their sources).
    BackOff,
}

/// A request for a metadata lock.
#[derive(Clone, Copy, Debug)]
pub struct MdlRequest<'a> {
    /// The name of a table, or the [lock name](object_lock_name) of another object.
    pub object: &'a str,
    /// The lock mode.
    pub mode: MdlMode,
    /// Whether the lock lasts until `UNLOCK TABLES` instead of the end of the transaction.
    pub explicit: bool,
    /// The behavior if the lock is not available.
    pub policy: MdlWaitPolicy,
}

impl MdlRequest<'_> {
    /// Creates a request that waits for a lock for the rest of the transaction.
    pub fn new(object: &str, mode: MdlMode) -> MdlRequest<'_> {
        MdlRequest {
            object,
            mode,
            explicit: false,
            policy: MdlWaitPolicy::Wait,
        }
    }
}

/// A granted or waiting metadata lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MdlLock {
    /// The session that holds or requested the lock.
    pub owner: SessionId,
    /// The lock mode.
    pub mode: MdlMode,
    /// Whether the lock lasts until `UNLOCK TABLES` instead of the end of the transaction.
    pub explicit: bool,
    /// Whether the request is still waiting.
    pub waiting: bool,
    /// Whether it is waiting with [`MdlWaitPolicy::BackOff`].
    backs_off: bool,
}

impl MdlLock {
    /// Returns whether this lock grants `session` at least `mode`.
    fn grants(&self, session: SessionId, mode: MdlMode) -> bool {
        self.owner == session && !self.waiting && self.mode.covers(mode)
    }

    fn grant(&mut self) {
        self.waiting = false;
        self.backs_off = false;
    }
}

/// All metadata locks, with one queue per object in request order.
#[derive(Clone, Debug, Default)]
pub struct MdlTable {
    queues: BTreeMap<Arc<str>, Vec<MdlLock>>,
    /// The in-place builds, each of which lasts as long as the locks of its owner.
    pub(crate) builds: Vec<OnlineBuild>,
}

/// Returns the lock name for an object other than a table.
pub(crate) fn object_lock_name(kind: &str, name: &str) -> Arc<str> {
    format!("{kind}\0{name}").into()
}

/// Splits a lock name into the object kind and the object name.
pub(crate) fn kind_and_name(lock: &str) -> (&str, &str) {
    lock.split_once('\0').unwrap_or(("TABLE", lock))
}

/// The reason why a metadata lock was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MdlError {
    /// The request is queued and the session must wait.
    Wait,
    /// The lock is not available and the caller chose not to wait.
    Busy,
    /// Waiting would deadlock, and this session was chosen as the victim.
    Deadlock,
}

impl MdlTable {
    /// Returns all locks with the names of their objects.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &MdlLock)> {
        let queues = self.queues.iter();
        queues.flat_map(|(name, queue)| queue.iter().map(move |lock| (name, lock)))
    }

    /// Adds all locks to `digest`, ignoring the order of granted locks.
    pub fn digest(&self, digest: &mut Digest) {
        for (name, queue) in &self.queues {
            name.hash(digest);
            let (waiting, granted): (Vec<&MdlLock>, _) = queue.iter().partition(|l| l.waiting);
            waiting.hash(digest);
            let of = |lock: &MdlLock| {
                let mut digest = Digest::new(0);
                lock.hash(&mut digest);
                digest.finish128()
            };
            digest.wide(granted.into_iter().map(of).fold(0, u128::wrapping_add));
        }
        self.builds.iter().for_each(|build| build.digest(digest));
    }

    /// Returns the sessions that block the request at queue index `at`.
    fn blockers(&self, table: &str, at: usize) -> Vec<SessionId> {
        let Some(queue) = self.queues.get(table) else {
            return Vec::new();
        };
        let Some(lock) = queue.get(at) else {
            return Vec::new();
        };
        if queue.iter().any(|held| held.grants(lock.owner, lock.mode)) {
            // The session already holds this mode, only for a shorter duration.
            return Vec::new();
        }
        let mut blockers = Vec::new();
        for (i, other) in queue.iter().enumerate() {
            let counts = !other.waiting
                || match kind_and_name(table).0 {
                    "TABLE" => lock.mode.yields_to(other.mode),
                    _ => i < at && other.mode >= MdlMode::SharedReadOnly,
                };
            let blocks = other.owner != lock.owner && counts && lock.mode.conflicts(other.mode);
            if blocks && !blockers.contains(&other.owner) {
                blockers.push(other.owner);
            }
        }
        blockers.sort();
        blockers
    }

    fn waiting_request(&self, session: SessionId) -> Option<(&Arc<str>, usize)> {
        self.queues.iter().find_map(|(name, queue)| {
            let at = queue.iter().position(|l| l.owner == session && l.waiting)?;
            Some((name, at))
        })
    }
}

impl Store {
    /// Requests a metadata lock.
    ///
    /// # Errors
    /// Fails if another session blocks the request: this session then waits, declines to wait, or
    /// is a deadlock victim.
    pub fn lock_metadata(
        &mut self,
        session: SessionId,
        request: MdlRequest<'_>,
    ) -> Result<(), MdlError> {
        let MdlRequest {
            object: table,
            mode,
            explicit,
            policy,
        } = request;
        self.world.trace.record_shared_access();
        let queue = self.metadata().queues.get(table);
        let queue = queue.map_or(&[][..], |queue| &queue[..]);
        let held = |l: &MdlLock| l.grants(session, mode) && (l.explicit || !explicit);
        let contended = queue
            .iter()
            .any(|l| l.waiting || l.mode > MdlMode::SharedWrite);
        if queue.iter().any(held) {
            return Ok(());
        }
        self.record_contention(table, mode);
        self.record_mdl_access(session, table, mode > MdlMode::SharedWrite || contended);
        let key: Arc<str> = table.into();
        let queue = self.metadata_mut().queues.entry(key).or_default();
        queue.push(MdlLock {
            owner: session,
            mode,
            explicit,
            waiting: true,
            backs_off: policy == MdlWaitPolicy::BackOff,
        });
        let at = queue.len() - 1;
        if self.metadata().blockers(table, at).is_empty() {
            if let Some(queue) = self.metadata_mut().queues.get_mut(table) {
                queue[at].grant();
            }
            return Ok(());
        }
        if policy == MdlWaitPolicy::Fail || self.session(session).settings.metadata_timeout_s == 0 {
            self.withdraw_metadata(session);
            return Err(MdlError::Busy);
        }
        self.world.footprint.write(name::WAITS);
        self.resolve_metadata_deadlocks(session)
    }

    /// Records that a process requests a lock on a table, and returns whether the request is
    /// [contended](rowlock_engine::contention).
    pub(super) fn record_contention(&mut self, table: &str, mode: MdlMode) -> bool {
        if !self.differences.is_recording() || kind_and_name(table).0 != "TABLE" {
            return false;
        }
        let bit = |mode: MdlMode| 1 << mode as u16;
        let conflicting = MdlMode::ALL.into_iter().filter(|m| m.conflicts(mode));
        self.contention.record(TableRequest {
            table: name::metadata(table),
            mode: bit(mode),
            conflicts: conflicting.map(bit).sum(),
        })
    }

    /// Replaces the exclusive lock that a session holds on a table by a weaker one.
    pub(crate) fn downgrade_metadata(&mut self, session: SessionId, table: &str, mode: MdlMode) {
        self.world.footprint.write(name::metadata(table));
        if let Some(queue) = self.metadata_mut().queues.get_mut(table) {
            queue.retain(|lock| !lock.grants(session, MdlMode::Exclusive));
            if !queue.iter().any(|lock| lock.grants(session, mode)) {
                queue.push(MdlLock {
                    owner: session,
                    mode,
                    explicit: false,
                    waiting: false,
                    backs_off: false,
                });
            }
        }
        self.grant_metadata(&table.into());
    }

    /// Returns whether a session holds any metadata lock, which includes those of `GET_LOCK`.
    pub(crate) fn holds_any_metadata(&self, session: SessionId) -> bool {
        let mut locks = self.metadata().iter();
        let mut user_locks = self.user_locks().iter();
        locks.any(|(_, lock)| lock.owner == session && !lock.waiting)
            || user_locks.any(|(_, owner, _)| owner == session)
    }

    /// Returns whether a session is waiting for a metadata lock.
    pub fn waits_for_metadata(&self, session: SessionId) -> bool {
        self.metadata().waiting_request(session).is_some()
    }

    /// Returns the object and mode of the metadata lock that a session is waiting for.
    pub fn metadata_wait(&self, session: SessionId) -> Option<(Arc<str>, MdlMode)> {
        let (name, at) = self.metadata().waiting_request(session)?;
        Some((Arc::clone(name), self.metadata().queues[name][at].mode))
    }

    /// Cancels the session's waiting metadata lock request.
    pub fn withdraw_metadata(&mut self, session: SessionId) {
        let Some((table, _)) = self.metadata().waiting_request(session) else {
            return;
        };
        let table = Arc::clone(table);
        self.world.footprint.write(name::WAITS);
        self.world.footprint.write(name::metadata(&table));
        if let Some(queue) = self.metadata_mut().queues.get_mut(&table) {
            queue.retain(|l| l.owner != session || !l.waiting);
        }
        self.grant_metadata(&table);
    }

    /// Releases the session's metadata locks. Those from `LOCK TABLES` are kept unless
    /// `explicit_too` is set.
    pub fn release_metadata(&mut self, session: SessionId, explicit_too: bool) {
        let is_own = |build: &OnlineBuild| build.owner == session;
        if self.metadata().builds.iter().any(is_own) {
            self.metadata_mut().builds.retain(|build| !is_own(build));
        }
        self.release_metadata_if(session, |lock| explicit_too || !lock.explicit);
    }

    fn release_metadata_if(&mut self, session: SessionId, is_selected: impl Fn(&MdlLock) -> bool) {
        self.trace_locks();
        let should_release = |l: &MdlLock| l.owner == session && is_selected(l);
        let queues = &self.metadata().queues;
        let tables = queues
            .iter()
            .filter(|(_, queue)| queue.iter().any(should_release));
        let tables: Vec<Arc<str>> = tables.map(|(name, _)| Arc::clone(name)).collect();
        for table in tables {
            let queue = &self.metadata().queues[&table];
            let contended = |l: &MdlLock| l.waiting || l.mode > MdlMode::SharedWrite;
            let is_conflicting = queue.iter().any(contended);
            self.record_mdl_access(session, &table, is_conflicting);
            if let Some(queue) = self.metadata_mut().queues.get_mut(&table) {
                queue.retain(|l| !should_release(l));
            }
            self.grant_metadata(&table);
        }
    }

    /// Records in the footprint that a session acquires or releases a lock. `is_conflicting` means
    /// that the operation does not commute with those of other sessions, unlike operations on
    /// shared locks.
    fn record_mdl_access(&mut self, session: SessionId, table: &str, is_conflicting: bool) {
        let footprint = &mut self.world.footprint;
        if !footprint.is_on() {
            return;
        }
        if is_conflicting {
            footprint.write(name::metadata(table));
        } else {
            footprint.write(name::own_metadata(session, table));
            footprint.read(name::metadata(table));
        }
    }

    /// Releases the session's explicit or transactional lock on one object.
    pub fn unlock_metadata(&mut self, session: SessionId, name: &str, explicit: bool) {
        let Some((name, _)) = self.metadata().queues.get_key_value(name) else {
            return;
        };
        let name = Arc::clone(name);
        self.world.footprint.write(name::metadata(&name));
        if let Some(queue) = self.metadata_mut().queues.get_mut(&name) {
            queue.retain(|l| l.owner != session || l.waiting || l.explicit != explicit);
        }
        self.grant_metadata(&name);
    }

    /// Releases the session's locks on tables that no longer exist.
    pub fn release_dropped_table_locks(&mut self, session: SessionId) {
        let schema = self.schema();
        let is_missing =
            |name: &str| kind_and_name(name).0 == "TABLE" && !schema.has_relation(name);
        let own_locks = self
            .metadata()
            .iter()
            .filter(|(name, lock)| lock.owner == session && is_missing(name));
        let own_locks: Vec<_> = own_locks
            .map(|(name, lock)| (Arc::clone(name), lock.explicit))
            .collect();
        for (name, explicit) in own_locks {
            self.unlock_metadata(session, &name, explicit);
        }
    }

    /// Returns whether a session holds a lock on an object in `mode` or a stronger one.
    pub fn holds_metadata(&self, session: SessionId, name: &str, mode: MdlMode) -> bool {
        let mut queue = self.metadata().queues.get(name).into_iter().flatten();
        queue.any(|l| l.grants(session, mode))
    }

    /// Returns whether any session holds or has requested a lock on an object.
    pub fn is_mdl_requested(&mut self, name: &str) -> bool {
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::metadata(name));
        }
        self.metadata().queues.contains_key(name)
    }

    /// Returns whether a session holds an explicit read lock on an object, which blocks writers
    /// until it is released.
    pub fn has_read_lock(&self, session: SessionId, name: &str) -> bool {
        let queue = self.metadata().queues.get(name);
        let is_read = |l: &MdlLock| l.mode == MdlMode::SharedReadOnly && l.explicit && !l.waiting;
        let holds = |l: &MdlLock| l.owner == session && is_read(l);
        queue.is_some_and(|queue| queue.iter().any(holds))
    }

    fn grant_metadata(&mut self, table: &Arc<str>) {
        loop {
            let metadata = self.metadata();
            let Some(queue) = metadata.queues.get(table) else {
                return;
            };
            let next = (0..queue.len())
                .find(|at| queue[*at].waiting && metadata.blockers(table, *at).is_empty());
            let empty = queue.is_empty();
            match next {
                Some(at) => {
                    let owner = queue[at].owner;
                    self.world.footprint.write(name::WAITS);
                    self.record_wakeup(owner);
                    if let Some(queue) = self.metadata_mut().queues.get_mut(table) {
                        queue[at].grant();
                    }
                }
                None => {
                    if empty {
                        self.metadata_mut().queues.remove(table);
                    }
                    return;
                }
            }
        }
    }

    /// Returns the sessions that block `session` on a metadata lock or a user lock.
    pub fn mdl_blockers(&self, session: SessionId) -> Vec<SessionId> {
        if let Some((table, at)) = self.metadata().waiting_request(session) {
            return self.metadata().blockers(table, at);
        }
        self.user_locks().blocker(session).into_iter().collect()
    }

    /// Returns a cycle of metadata and user lock waits through `session`. Row lock waits are
    /// ignored.
    pub(crate) fn find_mdl_cycle(&self, session: SessionId) -> Option<Vec<SessionId>> {
        let mut path = vec![session];
        self.search_mdl_waits(session, &mut path).then_some(path)
    }

    fn search_mdl_waits(&self, goal: SessionId, path: &mut Vec<SessionId>) -> bool {
        let Some(last) = path.last() else {
            return false;
        };
        for next in self.mdl_blockers(*last) {
            if next == goal {
                return true;
            }
            if path.contains(&next) {
                continue;
            }
            path.push(next);
            if self.search_mdl_waits(goal, path) {
                return true;
            }
            path.pop();
        }
        false
    }

    /// Breaks metadata lock deadlocks. The preferred victim is a session running DML, then one
    /// waiting for a user lock, then one running DDL.
    fn resolve_metadata_deadlocks(&mut self, session: SessionId) -> Result<(), MdlError> {
        self.world.footprint.read(name::WAITS);
        while let Some(cycle) = self.find_mdl_cycle(session) {
            let weight = |s: &SessionId| match self.metadata_wait(*s) {
                Some((_, mode)) if mode <= MdlMode::SharedWrite => 0,
                Some(_) => 2,
                None => 1,
            };
            let victim = cycle.iter().min_by_key(|s| weight(s)).copied();
            let victim = victim.unwrap_or(session);
            let request = self.metadata().waiting_request(victim);
            let backs_off =
                request.is_some_and(|(name, at)| self.metadata().queues[name][at].backs_off);
            if backs_off && self.holds_any_metadata(victim) {
                self.release_metadata_if(victim, |lock| !lock.waiting);
                continue;
            }
            self.record_deadlock(victim);
            self.withdraw_metadata(victim);
            if victim == session {
                return Err(MdlError::Deadlock);
            }
            self.record_wakeup(victim);
            if self.user_locks().awaited_lock(victim).is_some() {
                // The victim loses only the lock that it is waiting for.
                self.cancel_user_wait(victim);
                self.fail_user_wait(victim);
                continue;
            }
            self.rollback(victim);
            self.trx_mut(victim).is_deadlock_victim = true;
            self.release_metadata(victim, false);
        }
        if self.waits_for_metadata(session) {
            Err(MdlError::Wait)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_conflict_as_in_the_manual() {
        use MdlMode::{Exclusive, SharedNoReadWrite, SharedRead, SharedReadOnly, SharedWrite};
        let modes = [
            SharedRead,
            SharedWrite,
            SharedReadOnly,
            SharedNoReadWrite,
            Exclusive,
        ];
        let expected = ["...xx", "..xxx", ".x.xx", "xxxxx", "xxxxx"];
        for (mode, row) in modes.iter().zip(expected) {
            let found: String = modes
                .iter()
                .map(|other| if mode.conflicts(*other) { 'x' } else { '.' })
                .collect();
            assert_eq!(found, row, "{mode:?}");
        }
    }
}
