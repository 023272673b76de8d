//! Per-delivery lease state. A lease queue has one slot for each held delivery, shared between the
//! heartbeat task that renews leases and the tasks that settle deliveries.
//!
//! ```text
//!            insert                 begin_extend
//!   (free) ----------> Held(token) --------------> Extending(held, next)
//!     ^                  |   ^  ^                    |      |       |
//!     |     begin_settle |   |  +---- succeeded: next, -----+       | lost
//!     |                  v   |        unknown: the old one          v
//!     +--- done ---- Settling(token)                              Lost
//!                            | lost                                 ^
//!                            +--------------------------------------+
//! ```
//!
//! A settlement waits while its slot is being renewed, and then uses the token that the renewal
//! left. `tests/loom.rs` checks this state machine in every interleaving of threads.

use rowlock_model::Value;

use super::token::Token;
use crate::sync::{Lock, Notify};

/// The index of a slot. Free indexes are reused, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotKey(usize);

/// The state of a held delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlotState {
    /// The lease is held, as far as this process knows.
    Held(Token),
    /// A renewal is in flight.
    Extending {
        /// The token that applies if the renewal has no effect.
        held: Token,
        /// The token that applies if the renewal succeeds.
        next: Token,
    },
    /// A settlement is in flight.
    Settling(Token),
    /// A statement with this delivery's token matched no row.
    Lost,
}

#[derive(Debug)]
struct Slot {
    id: Value,
    state: SlotState,
}

/// The slots of one queue.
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
    /// Allocates a slot for a newly claimed row.
    pub(super) fn insert(&self, id: Value, token: Token) -> SlotKey {
        let slot = Some(Slot {
            id,
            state: SlotState::Held(token),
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

    /// Returns the slots in the `Held` state, which a heartbeat round renews.
    pub(super) fn held_keys(&self) -> Vec<SlotKey> {
        self.slots.with(|slots| {
            let held = |slot: &Option<Slot>| {
                matches!(slot, Some(slot) if matches!(slot.state, SlotState::Held(_)))
            };
            let keys = slots.iter().enumerate().filter(|(_, slot)| held(slot));
            keys.map(|(index, _)| SlotKey(index)).collect()
        })
    }

    /// Returns whether the slot's lease is known to be lost.
    pub(super) fn is_lost(&self, key: SlotKey) -> bool {
        self.slots
            .with(|slots| !matches!(get(slots, key), Some(slot) if slot.state != SlotState::Lost))
    }

    /// Starts renewing a slot's lease. Returns `None` if the slot is not in the `Held` state.
    pub(super) fn begin_extend(&self, key: SlotKey, expiry_micros: i64) -> Option<Extension<'_>> {
        self.slots.with(|slots| {
            let slot = get(slots, key)?;
            let SlotState::Held(held) = slot.state else {
                return None;
            };
            let next = held.extended(expiry_micros);
            slot.state = SlotState::Extending { held, next };
            Some(Extension {
                slots: self,
                key,
                id: slot.id.clone(),
                held,
                next,
            })
        })
    }

    /// Starts settling a slot, after waiting for any renewal in flight.
    pub(super) async fn begin_settle(&self, key: SlotKey) -> Result<Settling<'_>, Lost> {
        loop {
            let extended = self.extended.listen();
            match self.try_settle(key, false) {
                Some(result) => return result,
                None => extended.await,
            }
        }
    }

    /// Starts settling a slot without waiting for a renewal in flight, which may itself be blocked
    /// by the transaction that this settlement runs in.
    ///
    /// With [`super::TokenRule::Expiry`] the token may then be stale, so the settlement can report
    /// a lost lease although no other worker took it. Fencing tokens do not change on renewal.
    pub(super) fn begin_settle_nowait(&self, key: SlotKey) -> Result<Settling<'_>, Lost> {
        self.try_settle(key, true).unwrap_or(Err(Lost))
    }

    /// Starts settling a slot. Returns `None` if the caller must wait for a renewal in flight.
    fn try_settle(&self, key: SlotKey, nowait: bool) -> Option<Result<Settling<'_>, Lost>> {
        self.slots.with(|slots| {
            let Some(slot) = get(slots, key) else {
                return Some(Err(Lost));
            };
            let token = match slot.state {
                SlotState::Held(token) => token,
                SlotState::Extending { held, .. } if nowait => held,
                SlotState::Extending { .. } => return None,
                // `&mut Delivery` rules out two concurrent settlements.
                SlotState::Settling(_) | SlotState::Lost => return Some(Err(Lost)),
            };
            slot.state = SlotState::Settling(token);
            Some(Ok(Settling {
                slots: self,
                key,
                id: slot.id.clone(),
                token,
            }))
        })
    }

    /// Frees the slot of a delivery that has ended.
    pub(super) fn free(&self, key: SlotKey) {
        self.slots.with(|slots| {
            if let Some(slot) = slots.get_mut(key.0) {
                *slot = None;
            }
        });
    }

    /// Sets the state of a slot to `to` if it is still `from`.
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

/// A renewal in flight. If it is dropped without reporting a result, the outcome is unknown and the
/// old token is kept.
#[derive(Debug)]
pub(super) struct Extension<'a> {
    slots: &'a Slots,
    key: SlotKey,
    pub(super) id: Value,
    pub(super) held: Token,
    next: Token,
}

impl Extension<'_> {
    /// Records that the statement matched the row.
    pub(super) fn succeeded(self) {
        self.end(SlotState::Held(self.next));
    }

    /// Records that the statement matched no row.
    pub(super) fn lost(self) {
        self.end(SlotState::Lost);
    }

    fn end(&self, to: SlotState) {
        let held = self.held;
        let next = self.next;
        self.slots
            .transition(self.key, SlotState::Extending { held, next }, to);
        self.slots.extended.notify_all();
    }
}

impl Drop for Extension<'_> {
    fn drop(&mut self) {
        // A no-op if a result was reported, because the state is then not `Extending`.
        self.end(SlotState::Held(self.held));
    }
}

/// A settlement in flight. If it is dropped without reporting a result, the delivery stays held.
#[derive(Debug)]
pub(super) struct Settling<'a> {
    slots: &'a Slots,
    key: SlotKey,
    pub(super) id: Value,
    pub(super) token: Token,
}

impl Settling<'_> {
    /// Frees the slot: the delivery is settled, or its outcome will never be known.
    pub(super) fn done(self) {
        self.slots.free(self.key);
    }

    /// Records that the statement matched no row.
    pub(super) fn lost(self) {
        self.slots
            .transition(self.key, SlotState::Settling(self.token), SlotState::Lost);
    }
}

impl Drop for Settling<'_> {
    fn drop(&mut self) {
        let token = self.token;
        self.slots
            .transition(self.key, SlotState::Settling(token), SlotState::Held(token));
    }
}
