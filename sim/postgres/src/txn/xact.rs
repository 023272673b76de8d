//! Transactions and subtransactions in the storage layer: transaction IDs, commit, rollback and the
//! removal of dead versions.

use std::collections::BTreeMap;
use std::hash::Hash;

use rowlock_engine::interrupt;
use rowlock_engine::trace::TraceEvent;
use rowlock_engine::world::{Digest, World};
use rowlock_model::DbError;
use rowlock_model::Row;
use rowlock_model::schedule::SessionId;
use smallvec::SmallVec;

use crate::lock::{LockMode, Tag, WaitRecord};
use crate::storage::object::{Key, name};
use crate::storage::version::{Creation, Deletion, Hold};
use crate::{Object, RelId, Store, VersionId, Xid};

/// The number of versions above which ending a transaction handles them in bulk.
const MANY_VERSIONS: usize = 64;

/// The owner of a change or lock: a session and a nesting level of its transaction. Level 0 is the
/// top-level transaction, and each open savepoint adds one. A savepoint's work passes to its parent
/// on release and is discarded on rollback, so the level is enough to determine its fate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Owner {
    /// The session.
    pub session: SessionId,
    /// The nesting level.
    pub level: u8,
}

/// One nesting level of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Level {
    /// The level's own transaction ID and those of the released savepoints below it.
    pub xids: SmallVec<Xid, 1>,
    /// Whether the first entry of `xids` was assigned to this level itself.
    pub has_own_xid: bool,
    /// The versions that the level inserted, locked, updated or deleted, in order. May contain
    /// duplicates.
    pub touched: SmallVec<VersionId, 4>,
    /// The heavyweight locks that the level acquired, with one entry per acquisition.
    pub locks: SmallVec<(Tag, LockMode), 2>,
    /// The level's relation-level changes, if any. Boxed because they are rare and levels are
    /// copied often.
    relations: Option<Box<RelationChanges>>,
}

/// The relation-level changes made at one nesting level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RelationChanges {
    /// The heaps and indexes created, which are removed on rollback.
    pub created: Vec<RelId>,
    /// The heaps and indexes dropped, which are removed at commit.
    pub dropped: Vec<RelId>,
    /// The versions deleted by `TRUNCATE`. They are removed at commit even if a snapshot could
    /// still see them.
    pub truncated: Vec<VersionId>,
    /// The rows as they were before `ALTER TABLE` rewrote them, restored on rollback.
    pub rewritten: Vec<(VersionId, Row)>,
    /// The altered sequences, each with its last value and whether `nextval` has already returned
    /// it.
    pub sequences: BTreeMap<RelId, (i64, bool)>,
}

impl Level {
    /// Returns the mutable relation-level changes, creating the record if needed.
    pub(crate) fn relations_mut(&mut self) -> &mut RelationChanges {
        self.relations.get_or_insert_default()
    }

    /// Returns the relation-level changes, if any.
    pub(crate) fn relations(&self) -> Option<&RelationChanges> {
        self.relations.as_deref()
    }
}

/// Returns the relation-level changes of `levels`, outermost first.
fn relation_changes(levels: &[Level]) -> impl DoubleEndedIterator<Item = &RelationChanges> + Clone {
    levels.iter().filter_map(Level::relations)
}

/// The transaction state of a client session or of a prepared transaction's dummy session. It
/// exists, empty, while no transaction is open. It is copied on the first write after a mark, so
/// its usually short lists are stored inline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Xact {
    /// The owning session.
    pub session: SessionId,
    /// The nesting levels, outermost first. Empty while no transaction is open.
    pub levels: SmallVec<Level, 1>,
    /// The current command ID.
    pub command: u32,
    /// The commit sequence numbers of the registered snapshots, with one entry per registration.
    pub snapshots: SmallVec<u64, 2>,
    /// The session-level advisory locks, with one entry per acquisition.
    pub session_locks: Vec<(Tag, LockMode)>,
    /// The lock that the session is waiting for.
    pub wait: Option<WaitRecord>,
    /// The weak relation locks that were moved to the main lock table. Used only by system views.
    pub main_table_locks: Vec<(Tag, LockMode)>,
    /// The oldest transaction in progress when the first registered snapshot was taken. Used only
    /// by system views.
    pub xmin: Option<Xid>,
    /// The hash of the committed schema when the transaction took its transaction snapshot.
    pub snapshot_schema: Option<u64>,
}

impl Xact {
    pub(crate) fn new(session: SessionId) -> Xact {
        Xact {
            session,
            levels: SmallVec::new(),
            command: 0,
            snapshots: SmallVec::new(),
            session_locks: Vec::new(),
            wait: None,
            main_table_locks: Vec::new(),
            xmin: None,
            snapshot_schema: None,
        }
    }

    /// Returns whether an explicit or single-statement transaction is open.
    #[inline]
    pub fn is_open(&self) -> bool {
        !self.levels.is_empty()
    }

    /// Returns the number of the innermost level.
    fn depth(&self) -> u8 {
        u8::try_from(self.levels.len().saturating_sub(1)).expect("fewer than 256 savepoints")
    }

    pub(crate) fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        self.session.hash(digest);
        digest.word(self.levels.len() as u64);
        for level in &self.levels {
            // The level's writes are hashed through the versions.
            if world.is_exact() {
                level.xids.hash(digest);
            }
            level.xids.is_empty().hash(digest);
            if let Some(relations) = level.relations() {
                relations.created.hash(digest);
                relations.dropped.hash(digest);
                relations.sequences.hash(digest);
                digest.word(relations.truncated.len() as u64);
                for (version, row) in &relations.rewritten {
                    digest.word(Store::rank(world, *version));
                    row.hash(digest);
                }
            }
            digest.wide(lock_set(world, &level.locks));
        }
        if world.is_exact() {
            self.xmin.hash(digest);
            digest.wide(lock_set(world, &self.main_table_locks));
        }
        digest.word(self.snapshots.len() as u64);
        if let Some(schema) = self.snapshot_schema {
            digest.word(schema);
        }
        digest.wide(lock_set(world, &self.session_locks));
        match &self.wait {
            None => digest.word(0),
            Some(wait) => {
                digest.word(1);
                wait.tag.digest(world, digest);
                (wait.mode, wait.scope, wait.granted).hash(digest);
            }
        }
    }
}

/// Returns the digest of a multiset of locks, ignoring acquisition order.
fn lock_set(world: &World<Object>, locks: &[(Tag, LockMode)]) -> u128 {
    let one = |(tag, mode): &(Tag, LockMode)| {
        let mut digest = Digest::new(100);
        tag.digest(world, &mut digest);
        mode.hash(&mut digest);
        digest.finish128()
    };
    locks.iter().map(one).fold(0, u128::wrapping_add)
}

impl Store {
    /// Returns the transaction state of a session.
    #[inline(always)]
    pub fn xact(&self, session: SessionId) -> &Xact {
        match self.world.read(self.xact_slot(session)) {
            Object::Xact(xact) => xact,
            other => other.panic_wrong_kind("a transaction"),
        }
    }

    pub(crate) fn xact_mut(&mut self, session: SessionId) -> &mut Xact {
        let slot = self.xact_slot(session);
        match self.world.write(slot) {
            Object::Xact(xact) => xact,
            other => other.panic_wrong_kind("a transaction"),
        }
    }

    /// Starts a transaction.
    ///
    /// # Panics
    /// Panics if a transaction is already open.
    pub fn begin(&mut self, session: SessionId) {
        let xact = self.xact_mut(session);
        assert!(
            !xact.is_open(),
            "{session:?} already has an open transaction"
        );
        xact.levels.push(Level::default());
        xact.command = 0;
    }

    /// Fails if the session cannot start another subtransaction. Levels are numbered with one byte.
    pub(crate) fn check_subtransaction_depth(&self, session: SessionId) -> Result<(), DbError> {
        const MAX_SUBTRANSACTIONS: usize = 250;

        if self.xact(session).levels.len() > MAX_SUBTRANSACTIONS {
            Err(DbError::unsupported(
                "subtransactions nested this deeply",
                None,
            ))
        } else {
            Ok(())
        }
    }

    /// Starts a subtransaction by adding a nesting level. The executor tracks savepoint names.
    ///
    /// # Panics
    /// Panics if no transaction is open.
    pub fn push_level(&mut self, session: SessionId) {
        let xact = self.xact_mut(session);
        assert!(xact.is_open(), "{session:?} has no transaction");
        xact.levels.push(Level::default());
    }

    /// Returns the transaction ID of the innermost level, assigning one if necessary. The parents
    /// of a subtransaction are assigned theirs first.
    ///
    /// # Panics
    /// Panics if no transaction is open.
    #[inline]
    pub fn ensure_xid(&mut self, session: SessionId) -> Xid {
        let xact = self.xact(session);
        let level = xact.levels.last();
        if let Some(level) = level.filter(|level| level.has_own_xid) {
            return level.xids[0];
        }
        self.assign_xids(session)
    }

    #[inline(never)]
    fn assign_xids(&mut self, session: SessionId) -> Xid {
        let xact = self.xact(session);
        assert!(xact.is_open(), "{session:?} has no transaction");
        for depth in 0..xact.levels.len() {
            if self.xact(session).levels[depth].has_own_xid {
                continue;
            }
            if depth == 0 && self.world.footprint.is_on() {
                self.world.footprint.write(name::xid(session));
            }
            let counters = self.world.counters_mut();
            counters.xid += 1;
            let xid = Xid(counters.xid);
            self.record_id_change();
            let level = &mut self.xact_mut(session).levels[depth];
            level.xids.insert(0, xid);
            level.has_own_xid = true;
        }
        let levels = &self.xact(session).levels;
        levels[levels.len() - 1].xids[0]
    }

    /// Returns the session and current nesting level that own a transaction ID, or `None` if it has
    /// ended.
    pub fn xid_owner(&self, xid: Xid) -> Option<Owner> {
        Store::xid_owner_in(&self.world, xid)
    }

    pub(crate) fn xid_owner_in(world: &World<Object>, xid: Xid) -> Option<Owner> {
        Store::sessions_in(world).find_map(|session| {
            let Object::Xact(xact) = world.read(world.find(Key::Xact(session))?) else {
                return None;
            };
            let level = xact.levels.iter().position(|l| l.xids.contains(&xid))?;
            Some(Owner {
                session,
                level: level as u8,
            })
        })
    }

    /// Increments the command ID, which makes earlier writes visible to the transaction's later
    /// commands.
    pub fn advance_command(&mut self, session: SessionId) {
        self.xact_mut(session).command += 1;
    }

    /// Returns the owner for the session's innermost level.
    #[inline]
    pub(crate) fn owner(&self, session: SessionId) -> Owner {
        Owner {
            session,
            level: self.xact(session).depth(),
        }
    }

    /// Records that the innermost level has touched a version, and returns that level's owner.
    pub(crate) fn record_touched(&mut self, session: SessionId, version: VersionId) -> Owner {
        let xact = self.xact_mut(session);
        let level = xact.depth();
        if let Some(innermost) = xact.levels.last_mut()
            && innermost.touched.last() != Some(&version)
        {
            innermost.touched.push(version);
        }
        Owner { session, level }
    }

    /// Removes a deleted version from the session's lists of touched versions.
    pub(crate) fn forget_touched(&mut self, session: SessionId, version: VersionId) {
        for level in &mut self.xact_mut(session).levels {
            level.touched.retain(|touched| *touched != version);
        }
    }

    /// Commits the transaction. Its writes become visible to new snapshots, its locks are released,
    /// and unblocked waiters are granted their locks.
    ///
    /// # Panics
    /// Panics if no transaction is open.
    pub fn commit(&mut self, session: SessionId) {
        assert!(
            self.xact(session).is_open(),
            "{session:?} has no transaction"
        );
        let held = self.held_versions(session, 0);
        self.record_end(session, &held, true);
        let wrote_rows = held
            .iter()
            .any(|version| self.is_written_by(*version, session));
        let changed_relations = relation_changes(&self.xact(session).levels)
            .next()
            .is_some();
        let wrote = wrote_rows
            || relation_changes(&self.xact(session).levels)
                .any(|r| !r.created.is_empty() || !r.dropped.is_empty());
        if wrote {
            let counters = self.world.counters_mut();
            counters.csn += 1;
            counters.committed += 1;
        }
        let csn = self.world.counters().csn;
        let number = wrote.then_some(csn);
        self.world
            .trace
            .push(session, TraceEvent::Committed(number));
        self.ssi_end(session, Some(if wrote { csn } else { 0 }));
        let had_snapshots = self.release_snapshots(session);
        let xact = self.xact_mut(session);
        let levels = std::mem::take(&mut xact.levels);
        xact.command = 0;
        self.commit_held_versions(session, &held, &levels);
        if changed_relations {
            self.commit_relations(&levels);
        }
        self.release_level_locks(session, &levels);
        if had_snapshots {
            self.settle_commits();
        }
        self.touch_waiters();
    }

    /// Applies a committed transaction's relation-level changes for all sessions.
    #[cold]
    fn commit_relations(&mut self, levels: &[Level]) {
        for (rel, (last, called)) in relation_changes(levels).flat_map(|r| &r.sequences) {
            self.put_sequence(*rel, *last, *called);
        }
        for rel in relation_changes(levels).flat_map(|r| &r.dropped) {
            self.remove_relation(*rel);
        }
    }

    /// Rolls back the whole transaction.
    ///
    /// # Panics
    /// Panics if no transaction is open.
    pub fn rollback(&mut self, session: SessionId) {
        assert!(
            self.xact(session).is_open(),
            "{session:?} has no transaction"
        );
        self.world.trace.push(session, TraceEvent::RolledBack);
        self.ssi_end(session, None);
        let had_snapshots = self.release_snapshots(session);
        self.roll_back_to(session, 0);
        self.xact_mut(session).command = 0;
        if had_snapshots {
            self.settle_commits();
        }
        self.touch_waiters();
    }

    /// Rolls back and closes the innermost level. `ROLLBACK TO` calls this for every level down to
    /// the savepoint's own and then calls [`push_level`](Self::push_level).
    ///
    /// # Panics
    /// Panics if no savepoint is open.
    pub fn rollback_level(&mut self, session: SessionId) {
        let depth = self.xact(session).depth();
        assert!(depth > 0, "{session:?} has no savepoint");
        self.roll_back_to(session, depth);
        self.touch_waiters();
    }

    /// Merges the innermost level into its parent (`RELEASE`).
    ///
    /// # Panics
    /// Panics if no savepoint is open.
    pub fn release_level(&mut self, session: SessionId) {
        let depth = self.xact(session).depth();
        assert!(depth > 0, "{session:?} has no savepoint");
        let level = |level| Owner { session, level };
        for version in self.held_versions(session, depth) {
            self.version_mut(version)
                .transfer_to_parent(level(depth), level(depth - 1));
        }
        let xact = self.xact_mut(session);
        let Some(child) = xact.levels.pop() else {
            unreachable!("the depth was checked")
        };
        let parent = &mut xact.levels[usize::from(depth) - 1];
        parent.xids.extend(child.xids);
        parent.touched.extend(child.touched);
        parent.locks.extend(child.locks);
        if let Some(child) = child.relations {
            let parent = parent.relations_mut();
            parent.created.extend(child.created);
            parent.dropped.extend(child.dropped);
            parent.truncated.extend(child.truncated);
            parent.rewritten.extend(child.rewritten);
            parent.sequences.extend(child.sequences);
        }
        self.touch_waiters();
    }

    /// Ends a session: cancels its wait, rolls back its transaction and releases its session-level
    /// locks.
    pub fn end_session(&mut self, session: SessionId) {
        self.cancel_wait(session);
        if self.xact(session).is_open() {
            self.rollback(session);
        }
        self.unlock_all(session);
        self.touch_waiters();
    }

    /// Rolls back and closes the levels at `depth` and deeper.
    fn roll_back_to(&mut self, session: SessionId, depth: u8) {
        let mut held = self.held_versions(session, depth);
        self.record_end(session, &held, false);
        if depth > 0 {
            self.trace_undone(session, depth, &held);
        }
        let at = usize::from(depth);
        let levels: SmallVec<Level, 1> = self.xact_mut(session).levels.drain(at..).collect();
        for (version, row) in relation_changes(&levels).flat_map(|r| &r.rewritten).rev() {
            let version = *version;
            let row = row.clone();
            if self.world.is_present(version) {
                self.set_row(version, row);
            }
        }
        let is_undone = |store: &Store, version: VersionId| {
            matches!(store.version(version).creation, Creation::InProgress { owner, .. }
                if owner.session == session && owner.level >= depth)
        };
        if held.len() > MANY_VERSIONS {
            let undone: Vec<VersionId> = held
                .iter()
                .copied()
                .filter(|v| is_undone(self, *v))
                .collect();
            self.remove_entries(&undone);
            // A heap loses its last version in constant time.
            held.sort_by_key(|version| std::cmp::Reverse(self.version(*version).position));
        }
        for version in held {
            if is_undone(self, version) {
                self.remove_version(version);
            } else {
                self.drop_holds(version, session, depth);
            }
        }
        let emptied = relation_changes(&levels).flat_map(|r| &r.truncated);
        let emptied = emptied.filter(|version| self.world.is_present(**version));
        let mut tables: Vec<RelId> = emptied.map(|v| self.version(*v).table).collect();
        tables.dedup();
        for table in tables {
            self.recompute_fill(table);
        }
        for rel in relation_changes(&levels).flat_map(|r| r.created.iter().rev()) {
            self.remove_relation(*rel);
        }
        self.release_level_locks(session, &levels);
    }

    /// Releases the locks of levels that are already closed, and wakes their waiters.
    fn release_level_locks(&mut self, session: SessionId, levels: &[Level]) {
        for level in levels {
            for xid in &level.xids {
                self.xid_ended(*xid);
            }
        }
        if !self.xact(session).is_open() {
            self.transaction_ended(session);
        }
        if !self.xact(session).main_table_locks.is_empty() {
            let mut main_table_locks = std::mem::take(&mut self.xact_mut(session).main_table_locks);
            main_table_locks.retain(|(tag, mode)| self.holds(session, *tag, *mode));
            self.xact_mut(session).main_table_locks = main_table_locks;
        }
        let mut done: SmallVec<Tag, 4> = SmallVec::new();
        for level in levels {
            for (tag, _) in &level.locks {
                if !done.contains(tag) {
                    done.push(*tag);
                    self.on_lock_released(session, *tag);
                }
            }
        }
    }

    /// Returns the distinct versions that the levels at `depth` and deeper created or hold. These
    /// are the versions they touched, plus newer versions to which an update carried their locks.
    #[inline(always)]
    pub(crate) fn held_versions(&self, session: SessionId, depth: u8) -> SmallVec<VersionId, 8> {
        let levels = &self.xact(session).levels[usize::from(depth)..];
        let mut held = SmallVec::new();
        // A walk can stop at a version that starts its own. Otherwise, many updates of one row take
        // quadratic time.
        let mut starts: Vec<VersionId> = Vec::new();
        for level in levels
            .iter()
            .filter(|level| level.touched.len() > MANY_VERSIONS)
        {
            starts.extend(level.touched.iter());
        }
        starts.sort_unstable();
        for level in levels {
            for version in &level.touched {
                held.push(*version);
                let mut next = self.version(*version).next;
                while let Some(newer) = next.filter(|newer| starts.binary_search(newer).is_err()) {
                    let version = self.version(newer);
                    if version.holders.iter().any(|h| h.owner.session == session) {
                        held.push(newer);
                    }
                    next = version.next;
                }
            }
        }
        if held.len() > 1 {
            held.sort_unstable();
            held.dedup();
        }
        held
    }

    /// Returns whether the session's transaction created, updated or deleted the version.
    fn is_written_by(&self, version: VersionId, session: SessionId) -> bool {
        let version = self.version(version);
        let created = matches!(version.creation, Creation::InProgress { owner, .. } if owner.session == session);
        created
            || version.holders.iter().any(|holder| {
                holder.owner.session == session && !matches!(holder.hold, Hold::Lock(_))
            })
    }

    /// Marks the versions that a committing transaction holds as committed.
    fn commit_held_versions(&mut self, session: SessionId, held: &[VersionId], levels: &[Level]) {
        if held.is_empty() {
            return;
        }
        let csn = self.world.counters().csn;
        // Every registered snapshot sees all commits up to this one.
        let settled = self.horizon().unwrap_or(csn);
        let mut recent = Vec::new();
        for version in held {
            let (created, ended) = self.commit_version(*version, session, csn);
            // Keep such a version under SSI, because a reader checks it for conflicts although it
            // is invisible.
            let never_seen = created && ended && !self.ssi_in_use();
            if never_seen || relation_changes(levels).any(|r| r.truncated.contains(version)) {
                self.remove_version(*version);
                continue;
            }
            if (created || ended) && settled < csn {
                recent.push(*version);
            }
            self.settle_version(*version, settled);
        }
        if !recent.is_empty() {
            self.server_mut().recent.push((csn, recent));
            self.remove_unreachable();
        }
    }

    /// Commits a session's changes to one version. Returns whether the session created it and
    /// whether it updated or deleted it.
    fn commit_version(&mut self, id: VersionId, session: SessionId, csn: u64) -> (bool, bool) {
        let version = self.version_mut(id);
        let mut created = false;
        if let Creation::InProgress { owner, .. } = version.creation
            && owner.session == session
        {
            created = true;
            version.creation = Creation::Committed(csn);
        }
        let mut ended = false;
        let is_mine = |holder: &crate::Holder| holder.owner.session == session;
        for holder in version.holders.iter().filter(|holder| is_mine(holder)) {
            let (strength, updated) = match holder.hold {
                Hold::Lock(_) => continue,
                Hold::Update(strength, _) => (strength, true),
                Hold::Delete(_) => (crate::RowLock::Update, false),
                Hold::Move(_) => (crate::RowLock::Update, true),
            };
            let moved = matches!(holder.hold, Hold::Move(_));
            ended = true;
            version.deletion = Some(Deletion {
                csn,
                strength,
                updated,
                moved,
            });
        }
        version.holders.retain(|holder| !is_mine(holder));
        (created, ended)
    }

    /// Cleans up after snapshots are released. Settles the commits that all registered snapshots
    /// now see and removes unreachable versions.
    #[inline]
    pub(crate) fn settle_commits(&mut self) {
        if self.server().recent.is_empty() {
            return;
        }
        self.settle_recent();
    }

    #[inline(never)]
    fn settle_recent(&mut self) {
        let horizon = self.horizon();
        let recent = std::mem::take(&mut self.server_mut().recent);
        let mut remaining = Vec::new();
        for (csn, versions) in recent {
            let present = versions
                .into_iter()
                .filter(|v| self.belongs_to_commit(*v, csn));
            let present: Vec<VersionId> = present.collect();
            if horizon.is_some_and(|oldest| oldest < csn) {
                for version in &present {
                    self.touch_version(*version);
                }
                if !present.is_empty() {
                    remaining.push((csn, present));
                }
            } else {
                for version in present {
                    self.settle_version(version, csn);
                }
            }
        }
        self.server_mut().recent = remaining;
        self.remove_unreachable();
        self.touch_waiters();
    }

    /// Returns whether the slot still holds a version that this commit created or deleted.
    fn belongs_to_commit(&self, id: VersionId, csn: u64) -> bool {
        self.world.is_present(id)
            && matches!(self.world.read(id), Object::Version(version)
                if version.creation == Creation::Committed(csn)
                    || version.deletion.is_some_and(|deletion| deletion.csn == csn))
    }

    /// Settles a version, given that every registered snapshot sees the commits up to `settled`. If
    /// those commits created it, it is marked as settled. If they deleted it, it is removed unless
    /// a transaction still locks it.
    fn settle_version(&mut self, id: VersionId, settled: u64) {
        let version = self.version(id);
        let is_dead = version
            .deletion
            .is_some_and(|deletion| deletion.csn <= settled);
        if is_dead && version.holders.is_empty() {
            self.remove_version(id);
        } else if matches!(version.creation, Creation::Committed(csn) if csn <= settled) {
            self.version_mut(id).creation = Creation::Settled;
        }
    }

    /// Removes versions that were both created and deleted between two registered snapshots. No
    /// snapshot sees them, and following an update chain only passes through them.
    fn remove_unreachable(&mut self) {
        if self.ssi_in_use() {
            // SERIALIZABLE readers check these versions for conflicts although they are invisible.
            return;
        }
        let versions = self
            .server()
            .recent
            .iter()
            .flat_map(|(_, versions)| versions);
        let mut candidates: Vec<VersionId> = versions.copied().collect();
        candidates.sort_unstable();
        candidates.dedup();
        candidates.retain(|id| self.world.is_present(*id) && self.is_unreachable(*id));
        for id in candidates {
            self.remove_version(id);
        }
    }

    fn is_unreachable(&self, id: VersionId) -> bool {
        let Object::Version(version) = self.world.read(id) else {
            return false;
        };
        let (Some(deletion), []) = (version.deletion, &version.holders[..]) else {
            return false;
        };
        let created_at = match version.creation {
            Creation::Settled => 0,
            Creation::Committed(csn) => csn,
            Creation::InProgress { .. } => return false,
        };
        self.sessions().all(|session| {
            let xact = self.xact(session);
            let is_visible = |csn: &u64| created_at <= *csn && *csn < deletion.csn;
            !xact.snapshots.iter().any(is_visible)
                && xact
                    .wait
                    .is_none_or(|wait| !wait.versions.contains(&Some(id)))
        })
    }

    /// Removes a transaction's holds at level `depth` and deeper from a version. Removes the
    /// version too if it is dead and only these holds retained it.
    fn drop_holds(&mut self, id: VersionId, session: SessionId, depth: u8) {
        let horizon = self.horizon();
        let version = self.version_mut(id);
        let is_gone =
            |holder: &crate::Holder| holder.owner.session == session && holder.owner.level >= depth;
        let updated = version
            .holders
            .iter()
            .any(|holder| is_gone(holder) && matches!(holder.hold, Hold::Update(..)));
        version.holders.retain(|holder| !is_gone(holder));
        if updated {
            version.next = None;
        }
        if let Some(deletion) = version.deletion
            && version.holders.is_empty()
            && horizon.is_none_or(|oldest| deletion.csn <= oldest)
        {
            self.remove_version(id);
        }
    }

    /// Adds to the footprint everything that the end of a transaction changes for other sessions.
    fn record_end(&mut self, session: SessionId, held: &[VersionId], commits: bool) {
        if !self.world.footprint.is_on() {
            return;
        }
        if commits {
            self.world.footprint.write(name::COMMITS);
        }
        if self
            .xact(session)
            .levels
            .first()
            .is_some_and(|l| l.has_own_xid)
        {
            self.world.footprint.write(name::xid(session));
        }
        for id in held {
            let version = self.version(*id);
            let rel = version.table;
            let position = version.position;
            self.world.footprint.write(name::row_lock(rel, position));
            if !self.is_written_by(*id, session) {
                continue;
            }
            self.world.footprint.write(name::version(rel, position));
            self.world.footprint.write(name::table(rel));
            // This scans the indexes for each version, and an interrupted search needs no footprint.
            if held.len() > MANY_VERSIONS && interrupt::is_pending() {
                continue;
            }
            for name in self.key_names(*id) {
                self.world.footprint.write(name);
            }
        }
    }

    /// Invalidates the digests of the heaps that a session has touched, which depend on whether it
    /// has a statement in flight.
    pub(crate) fn touch_written(&mut self, session: SessionId) {
        let mut heaps: Vec<RelId> = Vec::new();
        for level in &self.xact(session).levels {
            for version in &level.touched {
                let table = self.version(*version).table;
                if !heaps.contains(&table) {
                    heaps.push(table);
                }
            }
        }
        for rel in heaps {
            self.touch_heap(rel);
        }
    }

    /// Invalidates the digests of sessions with a waiting, paused or sleeping statement. They refer
    /// to versions by rank and to transactions by level, and both may have changed.
    pub(crate) fn touch_waiters(&mut self) {
        for session in (0..self.session_count()).map(SessionId) {
            let wait = self.xact(session).wait;
            if wait.is_none() && self.session(session).pending.is_none() {
                continue;
            }
            // Only sessions that wait for a row's holders hold tuple locks.
            let levels = self.xact(session).levels.iter();
            let queues = levels
                .flat_map(|level| &level.locks)
                .filter_map(|(tag, _)| matches!(tag, Tag::Tuple(..)).then_some(Key::Lock(*tag)));
            let mut keys: Vec<Key> = queues.collect();
            keys.extend([Key::Xact(session), Key::Session(session)]);
            keys.extend(wait.map(|wait| Key::Lock(wait.tag)));
            for key in keys {
                if let Some(slot) = self.world.find(key) {
                    self.world.touch(slot);
                }
            }
        }
    }
}
