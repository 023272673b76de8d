//! The in-memory state of the leases that a queue holds. Each claimed job has one entry, called a
//! *slot*, with its id and the token that identifies its claim. The slot is shared between the
//! heartbeat task, which renews (*extends*) the lease, and the task that *settles* the job by
//! storing its outcome, such as an acknowledgment.
//!
//! ```text
//!            insert             begin_settle
//!   (free) ----------> Held ------------------> Settling ---- done ----> (free)
//!                       |   <---- dropped -----    |
//!                       +-- lost --> Lost <-- lost +
//! ```
//!
//! A renewal begins only in the state `Held`. A settlement waits while its slot is being renewed,
//! and then uses the token that the renewal left. `tests/loom.rs` checks this state machine in every
//! interleaving of threads.

use rowlock_model::Value;

use super::token::Token;
use crate::sync::{Lock, Notify};

/// The index of the entry (slot) that tracks one claimed job's lease. Free indexes are reused,
/// lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotKey(usize);

/// The state of one claimed job's lease, as far as this process knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlotState {
    /// The lease is held, as far as this process knows.
    Held,
    /// The job's outcome, such as its acknowledgment, is being written. No renewal begins meanwhile.
    Settling,
    /// The lease is no longer held: a statement that required its token matched no row.
    Lost,
}

#[derive(Debug)]
struct Slot {
    id: Value,
    token: Token,
    state: SlotState,
    /// Whether a renewal has been started, and its result is not known yet.
    is_extending: bool,
}

impl Slot {
    fn can_extend(&self) -> bool {
        self.state == SlotState::Held && !self.is_extending
    }
}

/// The leases that one queue holds. Each claimed job has one entry (slot), which is `None` when it
/// is free for reuse.
#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: Lock<Vec<Option<Slot>>>,
    /// Notified when a renewal ends.
    extended: Notify,
}

/// The error for a lease that is known to be lost without querying the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lost;

impl Slots {
    /// Starts tracking the lease of a newly claimed row in the first free entry, and returns the
    /// index of that entry.
    pub(super) fn insert(&self, id: Value, token: Token) -> SlotKey {
        let slot = Some(Slot {
            id,
            token,
            state: SlotState::Held,
            is_extending: false,
        });
        self.slots
            .with(|slots| match slots.iter().position(Option::is_none) {
                Some(index) => {
                    slots[index] = slot;
                    SlotKey(index)
                }
                None => {
                    slots.push(slot);
                    SlotKey(slots.len() - 1)
                }
            })
    }

    /// Returns the keys of the leases that the heartbeat should renew: those that are held, and are
    /// not already being renewed or ended.
    pub(super) fn held_keys(&self) -> Vec<SlotKey> {
        self.slots.with(|slots| {
            let held = |slot: &Option<Slot>| slot.as_ref().is_some_and(Slot::can_extend);
            let keys = slots.iter().enumerate().filter(|(_, slot)| held(slot));
            keys.map(|(index, _)| SlotKey(index)).collect()
        })
    }

    /// Returns whether the lease with this key is known to be lost, or is no longer tracked.
    pub(super) fn is_lost(&self, key: SlotKey) -> bool {
        self.slots
            .with(|slots| !matches!(get(slots, key), Some(slot) if slot.state != SlotState::Lost))
    }

    /// Marks the lease with this key as being renewed. `meanwhile` derives the token that applies
    /// until the result is known. Returns `None` if the lease is lost, or is being renewed or ended.
    pub(super) fn begin_extend(
        &self,
        key: SlotKey,
        meanwhile: impl FnOnce(Token) -> Token,
    ) -> Option<Extension<'_>> {
        self.slots.with(|slots| {
            let slot = get(slots, key).filter(|slot| slot.can_extend())?;
            let held = slot.token;
            slot.token = meanwhile(held);
            slot.is_extending = true;
            Some(Extension {
                slots: self,
                key,
                id: slot.id.clone(),
                held,
            })
        })
    }

    /// Marks a job as being settled, which means that its outcome is about to be written, and
    /// returns the token to write it with. Waits for a lease renewal in progress first, because
    /// that may change the token. Fails if the lease is known to be lost.
    pub(super) async fn begin_settle(&self, key: SlotKey) -> Result<Settling<'_>, Lost> {
        loop {
            let extended = self.extended.listen();
            match self.try_settle(key, false) {
                Some(result) => return result,
                None => extended.await,
            }
        }
    }

    /// Marks a job as being settled, which means that its outcome is about to be written, and
    /// returns the token to write it with. Does not wait for a lease renewal in progress, which may
    /// itself be blocked by the transaction that writes the outcome.
    ///
    /// With [`super::TokenRule::Expiry`] the token may then be stale, so the settlement can report
    /// a lost lease although no other worker took it. A fencing token covers both results.
    pub(super) fn begin_settle_nowait(&self, key: SlotKey) -> Result<Settling<'_>, Lost> {
        self.try_settle(key, true).unwrap_or(Err(Lost))
    }

    /// Marks a job as being settled, which means that its outcome is about to be written, and
    /// returns the token to write it with. Fails if the lease is known to be lost. If a renewal is
    /// in progress, returns `None` so that the caller waits, unless `nowait` is set.
    fn try_settle(&self, key: SlotKey, nowait: bool) -> Option<Result<Settling<'_>, Lost>> {
        self.slots.with(|slots| {
            let Some(slot) = get(slots, key) else {
                return Some(Err(Lost));
            };
            // `Settling` is not expected here, because settling a job needs `&mut LeaseDelivery`,
            // which rules out two concurrent calls.
            if slot.state != SlotState::Held {
                return Some(Err(Lost));
            }
            if slot.is_extending && !nowait {
                return None;
            }
            slot.state = SlotState::Settling;
            Some(Ok(Settling {
                slots: self,
                key,
                id: slot.id.clone(),
                token: slot.token,
                is_done: false,
            }))
        })
    }

    /// Stops tracking a job's lease, and frees its entry for reuse.
    pub(super) fn free(&self, key: SlotKey) {
        self.slots.with(|slots| {
            if let Some(slot) = slots.get_mut(key.0) {
                *slot = None;
            }
        });
    }

    /// Sets the state of the lease with this key to `to`, if it is still `from`.
    fn transition(&self, key: SlotKey, from: SlotState, to: SlotState) {
        self.slots.with(|slots| {
            if let Some(slot) = get(slots, key)
                && slot.state == from
            {
                slot.state = to;
            }
        });
    }
}

fn get(slots: &mut [Option<Slot>], key: SlotKey) -> Option<&mut Slot> {
    slots.get_mut(key.0)?.as_mut()
}

/// A lease renewal in progress. If this is dropped without reporting a result, it is unknown
/// whether the lease was renewed, and the job keeps the token that covers both cases.
#[derive(Debug)]
pub(super) struct Extension<'a> {
    slots: &'a Slots,
    key: SlotKey,
    pub(super) id: Value,
    pub(super) held: Token,
}

impl Extension<'_> {
    /// Records that the lease is still held, and is now identified by `token`.
    pub(super) fn held_with(self, token: Token) {
        self.end(|slot| slot.token = token);
    }

    /// Records that the renewal matched no row. The lease is lost, unless the job's own outcome is
    /// being written, which may be the reason.
    pub(super) fn lost(self) {
        let held = self.held;
        self.end(|slot| {
            slot.token = held;
            if slot.state == SlotState::Held {
                slot.state = SlotState::Lost;
            }
        });
    }

    /// Ends the renewal. This does nothing if it has ended, or if its slot has gone to another job.
    fn end(&self, record: impl FnOnce(&mut Slot)) {
        self.slots.slots.with(|slots| {
            if let Some(slot) = get(slots, self.key).filter(|slot| slot.is_extending) {
                slot.is_extending = false;
                record(slot);
            }
        });
        self.slots.extended.notify_all();
    }
}

impl Drop for Extension<'_> {
    fn drop(&mut self) {
        self.end(|_| {});
    }
}

/// Marks a leased job while its outcome, such as its acknowledgment, is being written. If this is
/// dropped without reporting a result, the job counts as held again and its lease is renewed.
#[derive(Debug)]
pub(super) struct Settling<'a> {
    slots: &'a Slots,
    key: SlotKey,
    pub(super) id: Value,
    pub(super) token: Token,
    is_done: bool,
}

impl Settling<'_> {
    /// Stops tracking the job's lease, because the job's outcome was stored, or because it will
    /// never be known whether it was.
    pub(super) fn done(mut self) {
        self.slots.free(self.key);
        // The slot may already belong to another job, whose state the destructor must not change.
        self.is_done = true;
    }

    /// Records that the statement for this job matched no row, which means that its lease is lost.
    pub(super) fn lost(self) {
        self.slots
            .transition(self.key, SlotState::Settling, SlotState::Lost);
    }
}

impl Drop for Settling<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.slots
                .transition(self.key, SlotState::Settling, SlotState::Held);
        }
    }
}
