//! Implements `LISTEN`, `UNLISTEN` and `NOTIFY`.
//!
//! When a transaction commits, its notifications are appended to a single queue for all sessions
//! that are registered as listeners at that point. Identical notifications from one transaction are
//! merged. A listener reads the queue between transactions and receives the notifications for the
//! channels that it listens on at that time. A session in a transaction block therefore receives
//! nothing until the block ends.
//!
//! See the PostgreSQL manual: `LISTEN`, `NOTIFY`, and section 9.26, `pg_notification_queue_usage`.

use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::world::{Digest, World};
use rowlock_model::schedule::SessionId;

use super::state::BlockState;
use crate::storage::object::name;
use crate::{Object, SessionState, Store};

/// A notification as delivered to a listener.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The channel.
    pub channel: Arc<str>,
    /// The payload, which may be empty.
    pub payload: Arc<str>,
    /// The notifying session.
    pub from: SessionId,
}

/// A change to a session's channels that takes effect at commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ListenAction {
    /// `LISTEN`.
    Listen(Arc<str>),
    /// `UNLISTEN`.
    Unlisten(Arc<str>),
    /// `UNLISTEN *`.
    UnlistenAll,
}

/// The `LISTEN` and `NOTIFY` state of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NotifyState {
    /// The channels that the session listens on, sorted.
    channels: Vec<Arc<str>>,
    /// Whether the session is a registered listener.
    is_listener: bool,
    /// Whether the session has ever been a listener. Until then, `UNLISTEN` is a no-op.
    has_listened: bool,
    /// The notifications queued since the session last read the queue.
    inbox: Vec<Message>,
    /// The channel and payload of each delivered notification that the client has not taken yet,
    /// or `None` if the client does not keep them.
    kept: Option<Vec<(Arc<str>, Arc<str>)>>,
    /// The session's read position in the queue.
    position: u64,
    /// The actions to apply at commit, each with the nesting level that requested it.
    actions: Vec<(u8, ListenAction)>,
    /// The open transaction's notifications: nesting level, channel and payload.
    pending_notifications: Vec<(u8, Arc<str>, Arc<str>)>,
}

/// The size of a queue page in bytes.
const QUEUE_PAGE_SIZE: u64 = 8192;
/// The size of an entry in bytes, excluding its two NUL-terminated strings.
const ENTRY_HEADER: u64 = 16;
/// The maximum number of pages in the queue.
const MAX_QUEUE_PAGES: f64 = 1_048_576.0;

/// Returns the end of the queue after appending an entry. Entries never span pages.
fn queue_end(end: u64, channel: &str, payload: &str) -> u64 {
    let size = |texts: u64| (ENTRY_HEADER + texts + 2).div_ceil(4) * 4;
    let next_page = |at: u64| at.div_ceil(QUEUE_PAGE_SIZE) * QUEUE_PAGE_SIZE;
    let entry_size = size((channel.len() + payload.len()) as u64);
    let start = if end % QUEUE_PAGE_SIZE + entry_size > QUEUE_PAGE_SIZE {
        next_page(end)
    } else {
        end
    };
    let end = start + entry_size;
    // A page is full if the smallest entry does not fit.
    if end % QUEUE_PAGE_SIZE + size(0) > QUEUE_PAGE_SIZE {
        next_page(end)
    } else {
        end
    }
}

impl NotifyState {
    /// Returns whether the session is a registered listener.
    pub(super) fn is_listener(&self) -> bool {
        self.is_listener
    }

    /// Returns whether the open transaction has pending notifications or listen actions.
    pub(crate) fn is_pending(&self) -> bool {
        !self.actions.is_empty() || !self.pending_notifications.is_empty()
    }

    pub(crate) fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        if !self.has_listened && !self.is_pending() {
            return;
        }
        (&self.channels, self.is_listener, self.has_listened).hash(digest);
        (&self.inbox, &self.actions, &self.pending_notifications).hash(digest);
        if let Some(kept) = &self.kept {
            kept.hash(digest);
        }
        if world.is_exact() {
            let end = world.counters().notified;
            digest.write_u64(end / QUEUE_PAGE_SIZE - self.position / QUEUE_PAGE_SIZE);
        }
    }
}

impl SessionState {
    /// Returns whether the session is between transactions and can therefore receive notifications.
    fn can_receive_notifications(&self) -> bool {
        self.block == BlockState::Idle && self.transaction.is_none() && self.pending.is_none()
    }
}

impl Store {
    fn notify_state_mut(&mut self, session: SessionId) -> &mut NotifyState {
        Rc::make_mut(&mut self.session_mut(session).notify)
    }

    fn level(&self, session: SessionId) -> u8 {
        self.xact(session).levels.len().saturating_sub(1) as u8
    }

    /// Queues a `LISTEN` or `UNLISTEN` in the open transaction.
    pub(crate) fn queue_listen_action(&mut self, session: SessionId, action: ListenAction) {
        let level = self.level(session);
        let notify = &self.session(session).notify;
        let is_listen = matches!(action, ListenAction::Listen(_));
        // UNLISTEN is a no-op if the session cannot be listening.
        if is_listen || !notify.actions.is_empty() || notify.has_listened {
            self.notify_state_mut(session).actions.push((level, action));
        }
    }

    /// Queues a `NOTIFY` in the open transaction.
    pub(crate) fn notify(&mut self, session: SessionId, channel: &str, payload: &str) {
        let level = self.level(session);
        let notify = &self.session(session).notify;
        let same = |(l, c, p): &(u8, Arc<str>, Arc<str>)| {
            *l == level && &**c == channel && &**p == payload
        };
        if !notify.pending_notifications.iter().any(same) {
            let pending = (level, channel.into(), payload.into());
            self.notify_state_mut(session)
                .pending_notifications
                .push(pending);
        }
    }

    /// Merges the pending notifications and actions of the savepoint at `level` into its parent.
    pub(crate) fn release_notify_level(&mut self, session: SessionId, level: u8) {
        if !self.session(session).notify.is_pending() {
            return;
        }
        let notify = self.notify_state_mut(session);
        for (at, _) in &mut notify.actions {
            *at = (*at).min(level - 1);
        }
        let mut distinct: Vec<(u8, Arc<str>, Arc<str>)> = Vec::new();
        for (at, channel, payload) in std::mem::take(&mut notify.pending_notifications) {
            let pending = (at.min(level - 1), channel, payload);
            if !distinct.contains(&pending) {
                distinct.push(pending);
            }
        }
        notify.pending_notifications = distinct;
    }

    /// Discards the pending notifications and actions at `level` and deeper.
    pub(crate) fn rollback_notify_level(&mut self, session: SessionId, level: u8) {
        if self.session(session).notify.is_pending() {
            let notify = self.notify_state_mut(session);
            notify.actions.retain(|(at, _)| *at < level);
            notify.pending_notifications.retain(|(at, ..)| *at < level);
        }
    }

    /// Publishes the transaction's notifications and applies its listen actions at commit.
    pub(crate) fn commit_notifications(&mut self, session: SessionId) {
        if !self.session(session).notify.is_pending() {
            return;
        }
        self.world.footprint.write(name::NOTIFICATIONS);
        while self.level(session) > 0
            && !self
                .session(session)
                .notify
                .pending_notifications
                .is_empty()
        {
            // Merge identical notifications of subtransactions and their parents.
            let deepest = self.session(session).notify.pending_notifications.iter();
            match deepest.map(|(level, ..)| *level).max() {
                Some(level) if level > 0 => self.release_notify_level(session, level),
                _ => break,
            }
        }
        let end = self.world.counters().notified;
        let own_state = self.notify_state_mut(session);
        let actions = std::mem::take(&mut own_state.actions);
        let pending = std::mem::take(&mut own_state.pending_notifications);
        let joins = actions
            .iter()
            .any(|(_, a)| matches!(a, ListenAction::Listen(_)));
        if joins && !own_state.is_listener {
            own_state.is_listener = true;
            own_state.has_listened = true;
            own_state.position = end;
            self.server_mut().listeners.push(session);
        }
        for (_, channel, payload) in pending {
            let counters = self.world.counters_mut();
            counters.notified = queue_end(counters.notified, &channel, &payload);
            let message = Message {
                channel,
                payload,
                from: session,
            };
            for listener in self.server().listeners.clone() {
                let inbox = &mut self.notify_state_mut(listener).inbox;
                inbox.push(message.clone());
            }
        }
        let notify = self.notify_state_mut(session);
        for (_, action) in actions {
            match action {
                ListenAction::Listen(channel) => {
                    if let Err(at) = notify.channels.binary_search(&channel) {
                        notify.channels.insert(at, channel);
                    }
                }
                ListenAction::Unlisten(channel) => notify.channels.retain(|c| *c != channel),
                ListenAction::UnlistenAll => notify.channels.clear(),
            }
        }
        if notify.is_listener && notify.channels.is_empty() {
            self.stop_listening(session);
        }
    }

    /// Stops listening on all channels.
    pub(crate) fn stop_listening(&mut self, session: SessionId) {
        if !self.session(session).notify.is_listener {
            return;
        }
        self.world.footprint.write(name::NOTIFICATIONS);
        let notify = self.notify_state_mut(session);
        notify.is_listener = false;
        notify.channels.clear();
        notify.inbox.clear();
        self.server_mut()
            .listeners
            .retain(|other| *other != session);
    }

    /// Takes the notifications that can be delivered now, each paired with its recipient.
    /// Those for a client of the wire protocol are added to its next report instead.
    pub(crate) fn take_deliverable_notifications(&mut self) -> Vec<(SessionId, Message)> {
        let mut delivered = Vec::new();
        let end = self.world.counters().notified;
        for listener in self.server().listeners.clone() {
            let state = self.session(listener);
            if state.notify.inbox.is_empty() || !state.can_receive_notifications() {
                continue;
            }
            self.world.footprint.write(name::NOTIFICATIONS);
            let listener_state = self.notify_state_mut(listener);
            listener_state.position = end;
            let mut messages = std::mem::take(&mut listener_state.inbox);
            let channels = &listener_state.channels;
            messages.retain(|message| channels.binary_search(&message.channel).is_ok());
            if let Some(kept) = &mut listener_state.kept {
                let parts = |m: &Message| (Arc::clone(&m.channel), Arc::clone(&m.payload));
                kept.extend(messages.iter().map(parts));
            }
            match &mut self.session_mut(listener).unreported {
                Some(unreported) => Rc::make_mut(unreported).notifications.extend(messages),
                None => delivered.extend(messages.into_iter().map(|message| (listener, message))),
            }
        }
        delivered
    }

    /// Makes the client of a session keep its notifications until it takes them.
    pub(crate) fn keep_notifications(&mut self, session: SessionId) {
        self.notify_state_mut(session).kept.get_or_insert_default();
    }

    /// Returns whether the client has kept a notification, or one can be delivered to it now.
    pub(crate) fn has_kept_notification(&self, session: SessionId) -> bool {
        let state = self.session(session);
        let notify = &state.notify;
        let is_wanted = |message: &Message| notify.channels.contains(&message.channel);
        notify.kept.as_ref().is_some_and(|kept| {
            !kept.is_empty()
                || (state.can_receive_notifications() && notify.inbox.iter().any(is_wanted))
        })
    }

    /// Removes and returns the oldest notification that the client has kept.
    pub(crate) fn take_kept_notification(
        &mut self,
        session: SessionId,
    ) -> Option<(Arc<str>, Arc<str>)> {
        self.world.footprint.write(name::NOTIFICATIONS);
        let kept = self.notify_state_mut(session).kept.as_mut()?;
        (!kept.is_empty()).then(|| kept.remove(0))
    }

    /// Returns whether any session is listening.
    #[inline]
    pub(crate) fn has_listeners(&self) -> bool {
        !self.server().listeners.is_empty()
    }

    /// Records at the end of a listener's step that the delivery of other sessions' notifications
    /// depends on its state.
    #[inline]
    pub(crate) fn record_listening(&mut self, session: SessionId) {
        if self.session(session).notify.is_listener {
            self.world.footprint.write(name::NOTIFICATIONS);
        }
    }

    /// Implements `pg_notification_queue_usage()`: the fraction of the queue that some listener has
    /// not yet read.
    pub(crate) fn notification_queue_usage(&mut self) -> f64 {
        self.world.footprint.read(name::NOTIFICATIONS);
        let end = self.world.counters().notified;
        let listeners = self.server().listeners.iter();
        let start = listeners
            .map(|session| self.session(*session).notify.position)
            .min()
            .unwrap_or(end);
        (end / QUEUE_PAGE_SIZE - start / QUEUE_PAGE_SIZE) as f64 / MAX_QUEUE_PAGES
    }
}

#[cfg(test)]
mod tests {
    use super::queue_end;

    #[test]
    fn entries_do_not_span_pages() {
        assert_eq!(queue_end(0, "c1", ""), 20);
        assert_eq!(queue_end(0, "c1", "a"), 24);
        assert_eq!(queue_end(8172, "c1", ""), 8192);
        assert_eq!(queue_end(8172, "c1", "a"), 8192 + 24);
        // There is no room for another entry on the page.
        assert_eq!(queue_end(8156, "c1", ""), 8192);
        assert_eq!(queue_end(8152, "c1", ""), 8172);
    }
}
