//! The `xmax` field of a row version, as the server stores it.
//!
//! Locking behavior is determined by a version's holders. This module only provides the
//! user-visible values of the `xmax` system column and `pgrowlocks`. Unlike a holder, `xmax`
//! remains after its transaction ends, until the next transaction overwrites it. A search tracks it
//! only while a program can observe transaction IDs ([`Store::track_exact_ids`]).

use std::hash::Hash;
use std::rc::Rc;

use rowlock_model::PostgresVersion;
use rowlock_model::schedule::SessionId;

use super::version::Hold;
use crate::{Creation, RowLock, Snapshot, Store, VersionId, Xid};

/// A transaction's operation on a version (`MultiXactStatus` on the server). The variants are in
/// the sort order of multixact members with the same transaction ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MultiXactStatus {
    /// A row lock.
    Lock(RowLock),
    /// An update that changed no key.
    NoKeyUpdate,
    /// A key update or a delete.
    Update,
}

impl MultiXactStatus {
    pub(crate) fn from_hold(hold: Hold) -> MultiXactStatus {
        match hold {
            Hold::Lock(strength) => MultiXactStatus::Lock(strength),
            Hold::Update(RowLock::Update, _) | Hold::Delete(_) | Hold::Move(_) => {
                MultiXactStatus::Update
            }
            Hold::Update(..) => MultiXactStatus::NoKeyUpdate,
        }
    }

    fn strength(self) -> RowLock {
        match self {
            MultiXactStatus::Lock(strength) => strength,
            MultiXactStatus::NoKeyUpdate => RowLock::NoKeyUpdate,
            MultiXactStatus::Update => RowLock::Update,
        }
    }

    fn is_lock(self) -> bool {
        matches!(self, MultiXactStatus::Lock(_))
    }

    /// Combines two operations of the same transaction. The result has the stronger lock and is an
    /// update if either one is.
    fn combine(self, new: MultiXactStatus) -> MultiXactStatus {
        let strength = self.strength().max(new.strength());
        match (self.is_lock() && new.is_lock(), strength) {
            (true, strength) => MultiXactStatus::Lock(strength),
            (false, RowLock::Update) => MultiXactStatus::Update,
            (false, _) => MultiXactStatus::NoKeyUpdate,
        }
    }

    /// Returns the mode name that `pgrowlocks` shows. A shared lock is prefixed with `For` if a
    /// single transaction holds it, and always since PostgreSQL 17.
    pub(crate) fn name(self, single: bool, version: PostgresVersion) -> &'static str {
        match (self, single || version >= PostgresVersion::V17) {
            (MultiXactStatus::Lock(RowLock::KeyShare), true) => "For Key Share",
            (MultiXactStatus::Lock(RowLock::KeyShare), false) => "Key Share",
            (MultiXactStatus::Lock(RowLock::Share), true) => "For Share",
            (MultiXactStatus::Lock(RowLock::Share), false) => "Share",
            (MultiXactStatus::Lock(RowLock::NoKeyUpdate), _) => "For No Key Update",
            (MultiXactStatus::Lock(RowLock::Update), _) => "For Update",
            (MultiXactStatus::NoKeyUpdate, _) => "No Key Update",
            (MultiXactStatus::Update, _) => "Update",
        }
    }
}

/// A stored `xmax`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Xmax {
    /// A single transaction.
    Single(Xid, MultiXactStatus),
    /// A multixact, with its ID and its members sorted by transaction ID.
    Multi(u32, Vec<(Xid, MultiXactStatus)>),
}

impl Xmax {
    /// Returns the value of the `xmax` column.
    pub fn number(&self) -> u32 {
        match self {
            Xmax::Single(xid, _) => xid.0,
            Xmax::Multi(number, _) => *number,
        }
    }

    pub(crate) fn members(&self) -> Vec<(Xid, MultiXactStatus)> {
        match self {
            Xmax::Single(xid, status) => vec![(*xid, *status)],
            Xmax::Multi(_, members) => members.clone(),
        }
    }
}

/// A row of `pgrowlocks`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockedRow {
    /// The page and item number.
    pub ctid: (u32, u32),
    /// The transaction ID or multixact ID.
    pub locker: u32,
    /// Whether the locker is a multixact.
    pub multi: bool,
    /// Each member's transaction ID, mode name and, if it is still in progress, session.
    pub members: Vec<(Xid, &'static str, Option<SessionId>)>,
}

impl Store {
    /// Records in a version's `xmax` that a transaction locks, updates or deletes it.
    pub(crate) fn record_xmax(&mut self, id: VersionId, xid: Xid, hold: Hold) {
        if !self.world.is_exact() && !self.tracks_views {
            return;
        }
        let status = MultiXactStatus::from_hold(hold);
        let old = self.version(id).xmax.clone();
        let is_dead = self.version(id).deletion.is_some();
        let is_in_progress = |xid: Xid| self.xid_owner(xid).is_some();
        // A committed updater remains a member.
        let is_retained = |(xid, status): &(Xid, MultiXactStatus)| {
            is_in_progress(*xid) || (!status.is_lock() && is_dead && !is_in_progress(*xid))
        };
        let new = match old.as_deref() {
            Some(Xmax::Single(same, before)) if *same == xid => {
                Xmax::Single(xid, before.combine(status))
            }
            Some(old @ Xmax::Multi(_, members)) if members.contains(&(xid, status)) => old.clone(),
            Some(old) => {
                let mut members = old.members();
                members.retain(is_retained);
                if members.is_empty() {
                    Xmax::Single(xid, status)
                } else {
                    members.push((xid, status));
                    members.sort_unstable();
                    let counters = self.world.counters_mut();
                    counters.multi += 1;
                    let number = counters.multi;
                    self.record_id_change();
                    Xmax::Multi(number, members)
                }
            }
            None => Xmax::Single(xid, status),
        };
        self.version_mut(id).xmax = Some(Rc::new(new));
    }

    /// Returns the initial `xmax` of the version that replaces `old`, to which the row's locks
    /// carry over.
    pub(crate) fn carried_xmax(&self, old: VersionId) -> Option<Rc<Xmax>> {
        let xmax = self.version(old).xmax.as_ref()?;
        let is_in_progress = |(xid, _): &(Xid, MultiXactStatus)| self.xid_owner(*xid).is_some();
        if !xmax.members().iter().any(is_in_progress) {
            return None;
        }
        Some(match &**xmax {
            Xmax::Single(xid, _) => {
                Rc::new(Xmax::Single(*xid, MultiXactStatus::Lock(RowLock::KeyShare)))
            }
            Xmax::Multi(..) => Rc::clone(xmax),
        })
    }

    /// Returns the locked rows of a table that are visible to the snapshot of `session`, as
    /// `pgrowlocks` lists them.
    pub(crate) fn locked_rows(
        &mut self,
        session: SessionId,
        snapshot: &Snapshot,
        table: crate::RelId,
    ) -> Vec<LockedRow> {
        let items = self.scan(table);
        let mut rows = Vec::new();
        for &id in items.iter() {
            if !self.visible(session, snapshot, id) || !self.is_being_modified(session, id) {
                continue;
            }
            let Some(xmax) = &self.version(id).xmax else {
                continue;
            };
            let multi = matches!(**xmax, Xmax::Multi(..));
            let members = xmax.members().into_iter();
            rows.push(LockedRow {
                ctid: self.ctid(id),
                locker: xmax.number(),
                multi,
                members: members
                    .map(|(xid, status)| {
                        (
                            xid,
                            status.name(!multi, self.server_version),
                            self.top_level_session(xid),
                        )
                    })
                    .collect(),
            });
        }
        rows
    }

    /// Returns whether a transaction in progress holds the version, excluding the session's own
    /// update or delete.
    fn is_being_modified(&self, session: SessionId, id: VersionId) -> bool {
        let version = self.version(id);
        let is_committed = !matches!(version.creation, Creation::InProgress { .. });
        let own_end = version
            .pending_modifier()
            .is_some_and(|e| e.owner.session == session);
        is_committed && !own_end && version.deletion.is_none() && !version.holders.is_empty()
    }

    /// Returns the session whose top-level transaction has this ID. Subtransaction IDs do not
    /// match.
    fn top_level_session(&self, xid: Xid) -> Option<SessionId> {
        let owner = self.xid_owner(xid)?;
        let level = self.xact(owner.session).levels.first()?;
        (level.has_own_xid && level.xids[0] == xid).then_some(owner.session)
    }
}
