//! Queries about lock waits, used by SQL functions and reports.

use rowlock_engine::database::Wait;
use rowlock_model::schedule::SessionId;

use super::{AdvisoryKey, Tag, WaitRecord};
use crate::txn::two_phase::is_dummy_session;
use crate::{Object, RelId, Store};

impl Store {
    /// Returns all waits with their blockers, ordered by session. Prepared transactions are omitted
    /// from the blockers. `relation` supplies relation names.
    pub fn waits(&self, relation: impl Fn(RelId) -> String) -> Vec<Wait> {
        let waits = self.sessions().filter_map(|session| {
            let wait = self.xact(session).wait?;
            let mut blockers = self.blockers(session);
            blockers.retain(|blocker| !is_dummy_session(*blocker));
            Some(Wait {
                session,
                blockers,
                object: self.describe(wait.tag, &relation),
                granted: wait.granted,
            })
        });
        waits.collect()
    }

    /// Returns the blockers of a waiting session in ascending order, like `pg_blocking_pids`. The
    /// dummy sessions of prepared transactions come last.
    pub fn blockers(&self, session: SessionId) -> Vec<SessionId> {
        match self.xact(session).wait {
            Some(WaitRecord {
                tag,
                granted: false,
                ..
            }) => match self.world.find(tag.key()).map(|slot| self.queue(slot)) {
                Some(queue) => queue.blockers(session),
                None => Vec::new(),
            },
            _ => Vec::new(),
        }
    }

    /// Returns whether the session is waiting for a lock that has not been granted.
    pub fn is_waiting(&self, session: SessionId) -> bool {
        self.xact(session).wait.is_some_and(|wait| !wait.granted)
    }

    /// Returns whether the session's awaited lock has been granted, so that its statement can
    /// resume.
    pub fn is_granted(&self, session: SessionId) -> bool {
        self.xact(session).wait.is_some_and(|wait| wait.granted)
    }

    /// Returns the session's wait record, including a granted one whose statement has not yet
    /// resumed.
    pub fn wait(&self, session: SessionId) -> Option<WaitRecord> {
        self.xact(session).wait
    }

    /// Returns a human-readable name for a lock's object. `relation` supplies relation names.
    pub fn describe(&self, tag: Tag, relation: impl Fn(RelId) -> String) -> String {
        match tag {
            Tag::Relation(rel) => format!("relation {}", relation(rel)),
            Tag::Indexes(rel) => format!("the indexes of {}", relation(rel)),
            Tag::Tuple(rel, version) => {
                let item = Store::heap_rank(&self.world, version) + 1;
                format!("row {} (0,{item})", relation(rel))
            }
            Tag::Transaction(xid) => match Store::xid_owner_in(&self.world, xid) {
                Some(owner) if is_dummy_session(owner.session) => "prepared transaction".to_owned(),
                Some(owner) => format!("transaction of session {}", owner.session.0),
                None => "transaction that has ended".to_owned(),
            },
            Tag::Speculative(xid) => match Store::xid_owner_in(&self.world, xid) {
                Some(owner) => format!("speculative insertion of session {}", owner.session.0),
                None => "speculative insertion that has ended".to_owned(),
            },
            Tag::Virtual(session) => format!("virtual transaction of session {}", session.0),
            Tag::Advisory(AdvisoryKey::Big(key)) => format!("advisory {key}"),
            Tag::Advisory(AdvisoryKey::Pair(a, b)) => format!("advisory ({a}, {b})"),
        }
    }

    /// Returns all sessions ever opened in ascending order, followed by the dummy sessions of
    /// prepared transactions.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> + use<> {
        self.server().all_sessions()
    }

    /// Returns all lock queues in a non-canonical order, for reports.
    pub fn queues(&self) -> impl Iterator<Item = &super::LockQueue> {
        self.world.objects().filter_map(|(_, object)| match object {
            Object::Lock(queue) => Some(queue),
            _ => None,
        })
    }
}
