//! Two-phase commit: `PREPARE TRANSACTION`, `COMMIT PREPARED` and `ROLLBACK PREPARED`.
//!
//! A prepared transaction is detached from its session. Everything that it owns (row versions, row
//! locks, heavyweight locks, schema changes and SSI state) is transferred to a *dummy session*, a
//! reserved session ID that never runs a statement and never waits. Other sessions therefore wait
//! for a prepared transaction under the ordinary rules, and it is unaffected by anything that
//! happens to the session that prepared it.
//!
//! See the PostgreSQL manual: `PREPARE TRANSACTION`, `COMMIT PREPARED`, `ROLLBACK PREPARED`, and
//! section 53.17, `pg_prepared_xacts`.

use std::hash::Hash;
use std::sync::Arc;

use rowlock_engine::trace::TraceEvent;
use rowlock_engine::world::{Digest, Slot};
use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use crate::lock::Tag;
use crate::storage::object::{Key, Object, name};
use crate::storage::store::Server;
use crate::storage::version::Creation;
use crate::{Store, VersionId, Xact, Xid, errors};

/// The ID of the first dummy session. Lower IDs belong to client sessions.
pub(crate) const FIRST_DUMMY_SESSION: u8 = 192;

/// The value of `max_prepared_transactions`. It matches the temporary servers on which schedules
/// are replayed.
pub(crate) const MAX_PREPARED_TRANSACTIONS: u8 = 10;

/// The maximum length of a transaction identifier in bytes.
const MAX_IDENTIFIER_LEN: usize = 199;

/// A prepared transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The dummy session that owns the transaction.
    pub dummy_session: SessionId,
    /// The session that prepared the transaction. It may have ended.
    pub session: SessionId,
    /// The global transaction identifier.
    pub identifier: Arc<str>,
    /// The prepare time in microseconds since the Unix epoch.
    pub at_micros: i64,
    /// The transaction ID.
    pub xid: Xid,
}

/// Returns whether a session ID belongs to the dummy session of a prepared transaction.
pub(crate) fn is_dummy_session(session: SessionId) -> bool {
    session.0 >= FIRST_DUMMY_SESSION
}

impl Server {
    /// Adds the prepared transactions to the digest, in the order of `pg_prepared_xacts`.
    pub(crate) fn digest_prepared(&self, digest: &mut Digest) {
        digest.word(self.prepared.len() as u64);
        for prepared in &self.prepared {
            (prepared.dummy_session, prepared.session).hash(digest);
            prepared.identifier.hash(digest);
            digest.timestamp(prepared.at_micros);
        }
    }

    /// Returns all sessions ever opened in ascending order, followed by the dummy sessions of
    /// prepared transactions.
    pub(crate) fn all_sessions(&self) -> impl Iterator<Item = SessionId> + use<> {
        let taken = self.prepared.iter();
        let mut dummies: u16 = taken.fold(0, |set, p| {
            set | 1 << (p.dummy_session.0 - FIRST_DUMMY_SESSION)
        });
        let mut dummy = FIRST_DUMMY_SESSION;
        let prepared = std::iter::from_fn(move || {
            while dummies != 0 {
                let is_taken = dummies & 1 != 0;
                let found = SessionId(dummy);
                dummies >>= 1;
                dummy += 1;
                if is_taken {
                    return Some(found);
                }
            }
            None
        });
        (0..self.sessions).map(SessionId).chain(prepared)
    }
}

impl Store {
    /// Returns the prepared transactions in the order of `pg_prepared_xacts`.
    pub(crate) fn prepared(&mut self) -> &[Prepared] {
        self.world.footprint.read(name::PREPARED);
        &self.server().prepared
    }

    /// Maps a dummy session to the session that started its transaction. A client session maps to
    /// itself.
    pub(crate) fn originating_session(&self, owner: SessionId) -> SessionId {
        let mut prepared = self.server().prepared.iter();
        prepared
            .find(|p| p.dummy_session == owner)
            .map_or(owner, |p| p.session)
    }

    /// Checks that the session's open transaction can be prepared under `identifier`. The caller
    /// has already checked the transaction's own work.
    ///
    /// # Errors
    /// Returns 22023 if the identifier is too long, 42710 if it is in use, and 53200 if too many
    /// transactions are prepared. Returns 0A000 if the transaction has used temporary objects, has
    /// pending notifications, or holds an advisory lock at both session and transaction level.
    pub fn check_prepare(&mut self, session: SessionId, identifier: &str) -> Result<(), DbError> {
        if self.has_used_temporary(session) {
            let message = "cannot PREPARE a transaction that has operated on temporary objects";
            return Err(DbError::postgres("0A000", message));
        }
        if identifier.len() > MAX_IDENTIFIER_LEN {
            return Err(errors::long_identifier(identifier));
        }
        if self.prepared().iter().any(|p| &*p.identifier == identifier) {
            return Err(errors::identifier_in_use(identifier));
        }
        if self.prepared().len() >= usize::from(MAX_PREPARED_TRANSACTIONS) {
            return Err(errors::too_many_prepared());
        }
        if self.session(session).notify.is_pending() {
            return Err(errors::prepare_with_notifications());
        }
        let xact = self.xact(session);
        let mut retained = xact.session_locks.iter();
        let both = |tag: &Tag| {
            let mut locks = xact.levels.iter().flat_map(|level| &level.locks);
            locks.any(|(other, _)| other == tag)
        };
        if retained.any(|(tag, _)| both(tag)) {
            Err(errors::prepare_with_both_locks())
        } else {
            Ok(())
        }
    }

    /// Transfers the session's open transaction to a dummy session, leaving the session without a
    /// transaction.
    ///
    /// # Panics
    /// Panics if no transaction is open or no dummy session is free.
    pub fn prepare(&mut self, session: SessionId, identifier: &Arc<str>) {
        while self.xact(session).levels.len() > 1 {
            let level = (self.xact(session).levels.len() - 1) as u8;
            self.release_level(session);
            self.release_catalog(session, level);
        }
        let xid = self.ensure_xid(session);
        let dummy = self.free_dummy_session();
        self.world.trace.push(session, TraceEvent::Prepared(dummy));
        let at_micros = self.now_micros();
        let held = self.held_versions(session, 0);
        self.record_transfer(session, dummy, &held);
        self.server_mut().prepared.push(Prepared {
            dummy_session: dummy,
            session,
            identifier: Arc::clone(identifier),
            at_micros,
            xid,
        });
        let had_snapshots = self.release_snapshots(session);
        let xact = self.xact_mut(session);
        let levels = std::mem::take(&mut xact.levels);
        let command = std::mem::take(&mut xact.command);
        xact.main_table_locks.clear();
        let mut tags: Vec<Tag> = Vec::new();
        tags.extend(levels.iter().flat_map(|l| &l.locks).map(|(tag, _)| *tag));
        tags.extend(
            levels
                .iter()
                .flat_map(|l| &l.xids)
                .map(|x| Tag::Transaction(*x)),
        );
        let prepared_xact = Xact {
            levels,
            command,
            ..Xact::new(dummy)
        };
        self.world
            .create(Some(Key::Xact(dummy)), Object::Xact(prepared_xact));
        for version in held {
            self.transfer_version(version, session, dummy);
        }
        tags.sort_unstable();
        tags.dedup();
        for tag in tags {
            self.transfer_lock(tag, session, dummy);
        }
        self.ssi_transfer(session, dummy, xid);
        if self.has_catalog_edits(session) {
            self.catalog_mut().transfer_edits(session, dummy);
        }
        if had_snapshots {
            self.settle_commits();
        }
        self.touch_waiters();
    }

    /// Commits or rolls back a prepared transaction.
    ///
    /// # Errors
    /// Returns 42704 if no prepared transaction has this identifier.
    pub fn finish_prepared(&mut self, identifier: &str, commits: bool) -> Result<(), DbError> {
        let mut prepared = self.prepared().iter();
        let Some(at) = prepared.position(|p| &*p.identifier == identifier) else {
            return Err(errors::not_prepared(identifier));
        };
        self.world.footprint.write(name::PREPARED);
        let dummy = self.server().prepared[at].dummy_session;
        if commits {
            self.commit_catalog(dummy);
            self.ssi_mark_wrote(dummy);
            self.commit(dummy);
        } else {
            if self.has_catalog_edits(dummy) {
                self.catalog_mut().rollback(dummy, 0);
            }
            self.rollback(dummy);
        }
        let slot = self.xact_slot(dummy);
        self.world.remove(slot);
        // As on the server, the last entry takes the position of the removed one.
        self.server_mut().prepared.swap_remove(at);
        Ok(())
    }

    /// Returns the slot of a dummy session's transaction.
    #[cold]
    pub(crate) fn dummy_xact_slot(&self, dummy: SessionId) -> Slot {
        match self.world.find(Key::Xact(dummy)) {
            Some(slot) => slot,
            None => panic!("{dummy:?} has no prepared transaction"),
        }
    }

    fn free_dummy_session(&self) -> SessionId {
        let prepared = &self.server().prepared;
        let is_free = |dummy: &u8| !prepared.iter().any(|p| p.dummy_session.0 == *dummy);
        match (FIRST_DUMMY_SESSION..FIRST_DUMMY_SESSION + MAX_PREPARED_TRANSACTIONS).find(is_free) {
            Some(dummy) => SessionId(dummy),
            None => panic!("the number of prepared transactions was checked"),
        }
    }

    fn transfer_version(&mut self, id: VersionId, from: SessionId, to: SessionId) {
        let version = self.version_mut(id);
        if let Creation::InProgress { owner, .. } = &mut version.creation
            && owner.session == from
        {
            owner.session = to;
        }
        for holder in &mut version.holders {
            if holder.owner.session == from {
                holder.owner.session = to;
            }
        }
    }

    /// Updates the holder in a lock's queue, if it has one. This never unblocks a waiter.
    fn transfer_lock(&mut self, tag: Tag, from: SessionId, to: SessionId) {
        let Some(slot) = self.world.find(Key::Lock(tag)) else {
            return;
        };
        let (retained, transferred) = match tag {
            Tag::Transaction(_) => (Default::default(), self.queue(slot).held_by(from)),
            _ => (self.held_modes(from, tag), self.held_modes(to, tag)),
        };
        let queue = self.queue_mut(slot);
        queue.set_held(from, retained);
        queue.set_held(to, transferred);
    }

    /// Adds to the footprint every resource through which other sessions can observe the
    /// transaction's owner.
    fn record_transfer(&mut self, session: SessionId, dummy: SessionId, held: &[VersionId]) {
        if !self.world.footprint.is_on() {
            return;
        }
        let mut names = vec![
            name::PREPARED,
            name::WAITS,
            name::xid(session),
            name::xid(dummy),
        ];
        for level in &self.xact(session).levels {
            for (tag, _) in &level.locks {
                names.extend([name::lock(*tag), name::weak_lock(session, *tag)]);
                names.push(name::weak_lock(dummy, *tag));
            }
            let xids = level.xids.iter();
            names.extend(xids.map(|xid| name::lock(Tag::Transaction(*xid))));
        }
        for id in held {
            let version = self.version(*id);
            names.push(name::row_lock(version.table, version.position));
        }
        for name in names {
            self.world.footprint.write(name);
        }
    }
}
