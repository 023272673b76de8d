//! Deadlock detection for record locks: the wait-for graph, cycle search and victim selection.
//!
//! A request may have several blockers, but InnoDB tracks only one of them, and picks another when
//! that one releases its lock. It detects only cycles of tracked blockers, so a deadlock can stay
//! undetected for as long as a transaction outside the cycle also blocks one of its members.

use std::collections::BTreeSet;

use rowlock_engine::database::transitive_blockers;
use rowlock_model::schedule::SessionId;

use super::acquire::is_blocked_by;
use super::victims::{self, Candidacy, PageLock};
use super::{LockError, LockKind, RecordLock, RowWait, must_wait};
use crate::difference::{AUTO_INC_DEADLOCK, TIME_OF_DETECTION};
use crate::flavor::GrantOrder;
use crate::storage::layout::IndexId;
use crate::storage::object::name;
use crate::storage::store::Store;

impl Store {
    /// Returns the queue in which a transaction waits, the position of its request, and whether the
    /// queue belongs to the supremum.
    fn waiting_request(&self, session: SessionId) -> Option<(&[RecordLock], usize, bool)> {
        let wait = self.trx(session).wait.as_ref().filter(|w| !w.granted)?;
        let queue = self.record_locks(wait.index).queue(&wait.pos);
        let at = queue.iter().position(|l| l.owner == session && l.waiting)?;
        Some((queue, at, wait.pos.is_supremum()))
    }

    /// Returns the granted locks and earlier requests that block a transaction, in queue order.
    fn blocking_locks(&self, session: SessionId) -> Vec<RecordLock> {
        let Some((queue, at, supremum)) = self.waiting_request(session) else {
            return Vec::new();
        };
        let blocking = queue.iter().enumerate().filter(|(i, other)| {
            (*i < at || !other.waiting)
                && is_blocked_by(self.flavor, &queue[at], other, queue, supremum)
        });
        blocking.map(|(_, lock)| *lock).collect()
    }

    /// Returns the transactions that block a waiting transaction, in ascending order.
    pub fn row_blockers(&self, session: SessionId) -> Vec<SessionId> {
        owners(self.blocking_locks(session).iter())
    }

    /// Returns the blockers as the server's lock wait view reports them. MariaDB lists every
    /// conflicting request in the queue: those that the waiter may pass, and the later ones unless
    /// `only_earlier` is set.
    pub fn reported_blockers(&self, session: SessionId, only_earlier: bool) -> Vec<SessionId> {
        if self.flavor.grant_order() == GrantOrder::ContentionAware {
            return self.row_blockers(session);
        }
        let Some((queue, at, supremum)) = self.waiting_request(session) else {
            return Vec::new();
        };
        let request = &queue[at];
        let conflicting = queue.iter().enumerate().filter(|(i, other)| {
            other.owner != session
                && must_wait(request.mode, request.kind, supremum, other)
                && !(only_earlier && *i > at && other.waiting)
        });
        owners(conflicting.map(|(_, lock)| lock))
    }

    /// Returns the blocker that InnoDB tracks for a waiting transaction.
    pub(super) fn tracked_blocker(&self, session: SessionId) -> Option<SessionId> {
        self.trx(session).wait.as_ref()?.blocker
    }

    pub(super) fn set_tracked_blocker(&mut self, session: SessionId, blocker: SessionId) {
        self.world.footprint.write(name::row_wait(session));
        if let Some(wait) = &mut self.trx_mut(session).wait {
            wait.blocker = Some(blocker);
        }
    }

    /// Returns the blocker that a new request finds first. MySQL searches the granted locks from
    /// the newest, then the waiting requests. MariaDB searches a record's queue from the front, and
    /// a table's from the back.
    fn first_blocker(&self, session: SessionId) -> Option<SessionId> {
        let locks = self.blocking_locks(session);
        let first = match self.flavor.grant_order() {
            GrantOrder::ContentionAware => locks.iter().rfind(|lock| !lock.waiting),
            GrantOrder::Fifo => locks.last().filter(|lock| lock.kind == LockKind::AutoInc),
        };
        first.or(locks.first()).map(|lock| lock.owner)
    }

    /// Returns the number of transactions whose chain of tracked blockers leads to this one.
    pub(crate) fn transitive_waiter_count(&self, session: SessionId) -> usize {
        let others = self.sessions().filter(|other| *other != session);
        others
            .filter(|other| self.tracked_chain(*other).contains(&session))
            .count()
    }

    /// Returns `session`, its tracked blocker, that transaction's tracked blocker and so on,
    /// without repetition.
    fn tracked_chain(&self, session: SessionId) -> Vec<SessionId> {
        let mut chain = vec![session];
        let mut last = session;
        while let Some(next) = self.tracked_blocker(last).filter(|s| !chain.contains(s)) {
            chain.push(next);
            last = next;
        }
        chain
    }

    /// Records in the footprint that the step depends on the whole wait-for graph of record locks.
    pub(crate) fn record_row_waits_read(&mut self) {
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::SESSIONS);
            for session in self.sessions() {
                self.record_row_wait_read(session);
            }
        }
    }

    fn record_row_wait_read(&mut self, session: SessionId) {
        self.world.footprint.read(name::row_wait(session));
        if let Some(RowWait { index, pos, .. }) = self.trx(session).wait.clone() {
            self.world.footprint.read(name::locks(index, &pos));
        }
    }

    /// Returns the direct and indirect blockers of a transaction, tracked or not, and records in
    /// the footprint that the step depends on their waits. The result includes `session` if it is
    /// in a cycle.
    fn reachable_blockers(&mut self, session: SessionId) -> BTreeSet<SessionId> {
        transitive_blockers(session, |waiter| {
            self.record_row_wait_read(waiter);
            self.row_blockers(waiter)
        })
    }

    /// Returns the transaction weight used to pick a deadlock victim: modified rows plus lock
    /// structures.
    pub fn weight(&self, session: SessionId) -> usize {
        let trx = self.trx(session);
        trx.rows_modified() + trx.copy_weight + self.lock_struct_count(session)
    }

    /// Returns the number of lock structures of a transaction. There is one per table lock, one per
    /// index and kind of record lock, and one per request that had to wait.
    pub fn lock_struct_count(&self, session: SessionId) -> usize {
        let trx = self.trx(session);
        let waits = trx.wait.as_ref().is_some_and(|wait| !wait.granted);
        trx.tables.len() + trx.lock_structs.len() + usize::from(waits)
    }

    fn cycle_rank(&self, session: SessionId) -> u8 {
        let wait = self.trx(session).wait.as_ref();
        wait.map_or(0, |wait| wait.cycle_rank)
    }

    /// Returns the cycle of tracked blockers through `session`, in which each transaction waits for
    /// the next. It starts with the transaction that is the victim in a tie: the latest waiter on
    /// MySQL, and `session` on MariaDB.
    fn find_row_wait_cycle(&self, session: SessionId) -> Option<Vec<SessionId>> {
        let mut cycle = self.tracked_chain(session);
        if self.tracked_blocker(*cycle.last()?) != Some(session) {
            return None;
        }
        if self.flavor.prefers_latest_waiter_as_victim() {
            let latest = (0..cycle.len()).max_by_key(|at| self.cycle_rank(cycle[*at]))?;
            cycle.rotate_left(latest);
        }
        Some(cycle)
    }

    /// Picks the victim that the server aborts if the tables have their current rows.
    fn choose_victim(&self, cycle: &[SessionId]) -> SessionId {
        let weights = Vec::from_iter(cycle.iter().map(|member| self.weight(*member)));
        cycle[victims::lightest(&weights, self.flavor.tie_break())]
    }

    /// Returns how much weight a waiting transaction can gain on its `rival` in busier tables.
    fn possible_gain(&self, session: SessionId, rival: SessionId) -> usize {
        let is_rival_scan = |lock: &RecordLock| {
            lock.owner == rival && !lock.waiting && lock.kind == LockKind::NextKey
        };
        let is_blocked = self.blocking_locks(session).iter().any(is_rival_scan);
        let trx = self.trx(session);
        let wait = trx.wait.as_ref().filter(|_| is_blocked);
        let blocked_in = wait.map(|wait| wait.index);
        // The copy of a table gains weight with each row, and thus faster than a scan of that table.
        if self.trx(rival).copy_weight > 0 {
            return 0;
        }
        if trx
            .range_scans
            .can_outgrow(&self.trx(rival).range_scans, blocked_in)
        {
            return usize::MAX;
        }
        let indexes = BTreeSet::from_iter(trx.locks.iter().map(|(_, index, _)| *index));
        let gains = indexes
            .into_iter()
            .map(|index| self.gain_in_index(session, rival, index));
        gains.sum()
    }

    /// Returns how much weight a transaction can gain on its `rival` if the records that the two have
    /// locked in an index lie on several pages.
    fn gain_in_index(&self, session: SessionId, rival: SessionId, index: IndexId) -> usize {
        let page_lock = |lock: &RecordLock| {
            let counts = [session, rival].contains(&lock.owner) && !lock.waiting;
            counts.then_some(PageLock {
                is_of_rival: lock.owner == rival,
                mode: lock.mode,
                kind: lock.kind,
            })
        };
        let queues = self.record_locks(index).queues.values();
        let records = queues.map(|queue| Vec::from_iter(queue.iter().filter_map(page_lock)));
        let records = Vec::from_iter(records.filter(|locks| !locks.is_empty()));
        // A request that had to wait has a lock structure of its own even on a shared page.
        let structs = self.trx(session).lock_structs.windows(2);
        let separate = structs.filter(|pair| pair[0] == pair[1] && pair[0].0 == index);
        victims::gain_from_pages(&records).saturating_sub(separate.count())
    }

    /// Leaves a deadlock unbroken if it has several possible victims and the explorer is to choose
    /// among them. Returns whether it does.
    fn offer_victims(&mut self, cycle: &[SessionId]) -> bool {
        let weights = Vec::from_iter(cycle.iter().map(|member| self.weight(*member)));
        let gain = |member: usize, rival: usize| self.possible_gain(cycle[member], cycle[rival]);
        let candidacies = victims::candidacies(&weights, self.flavor.tie_break(), gain);
        if !candidacies.contains(&Candidacy::InBusierTable) || !self.victim_policy.leaves_choice() {
            return false;
        }
        for (member, candidacy) in cycle.iter().zip(candidacies) {
            self.world.footprint.write(name::row_wait(*member));
            if let Some(wait) = &mut self.trx_mut(*member).wait {
                wait.candidacy = candidacy;
            }
        }
        true
    }

    /// Returns whether a transaction may be chosen as the victim of a deadlock that is still unbroken.
    pub(crate) fn candidacy(&self, session: SessionId) -> Candidacy {
        let offered = self.trx(session).wait.as_ref().map(|wait| wait.candidacy);
        // The end of another member's session also breaks the cycle.
        let is_current = |candidacy: &Candidacy| {
            *candidacy != Candidacy::Spared && self.find_row_wait_cycle(session).is_some()
        };
        offered.filter(is_current).unwrap_or(Candidacy::Spared)
    }

    /// Rolls back the [candidate](Self::candidacy) that the explorer has chosen.
    pub(crate) fn abort_candidate(&mut self, victim: SessionId) {
        let cycle = self.tracked_chain(victim);
        for member in &cycle {
            self.record_row_wait_read(*member);
        }
        self.roll_back_victim(victim);
        self.trx_mut(victim).is_deadlock_victim = true;
        // The survivors may be part of another cycle.
        self.new_blockers.extend(&cycle[1..]);
    }

    fn roll_back_victim(&mut self, victim: SessionId) {
        self.record_deadlock(victim);
        self.record_wakeup(victim);
        self.withdraw_wait(victim);
        self.rollback(victim);
    }

    /// Records the deadlock on locks of any kind that `victim` is part of, before it is broken.
    pub(crate) fn record_deadlock(&mut self, victim: SessionId) {
        self.trace_deadlock(victim);
        let blockers = |waiter| [self.row_blockers(waiter), self.mdl_blockers(waiter)].concat();
        let mut members = transitive_blockers(victim, blockers);
        members.retain(|member| transitive_blockers(*member, blockers).contains(&victim));
        // The member that has closed the cycle is still running, so it has no pending request.
        let statements = Vec::from_iter(members.into_iter().filter_map(|member| {
            let pending = self.session(member).pending.as_ref();
            let text = pending.map(|pending| &pending.text);
            text.or(self.differences.request()).cloned()
        }));
        self.deadlocks.record(statements);
    }

    /// Rolls back and returns the victim of the cycle through `session`, if there is one and its victim
    /// is not left to the explorer.
    fn break_cycle(&mut self, session: SessionId) -> Option<SessionId> {
        if !self.globals().detects_deadlocks {
            return None;
        }
        for member in self.tracked_chain(session) {
            self.record_row_wait_read(member);
        }
        let cycle = self.find_row_wait_cycle(session)?;
        for member in &cycle {
            self.world.footprint.read(name::held_locks(*member));
        }
        if self.offer_victims(&cycle) {
            return None;
        }
        let victim = self.choose_victim(&cycle);
        self.roll_back_victim(victim);
        Some(victim)
    }

    /// Called when a request has been queued. Rolls back victims until the wait closes no cycle. A
    /// surviving requester always goes through the resume path, even if only the victim's locks
    /// blocked it.
    pub(super) fn start_wait(&mut self, session: SessionId) -> LockError {
        if let Some(blocker) = self.first_blocker(session) {
            self.set_tracked_blocker(session, blocker);
        }
        if self.flavor.prefers_latest_waiter_as_victim() {
            let reached = self.reachable_blockers(session);
            let highest = reached.iter().map(|other| self.cycle_rank(*other)).max();
            if let Some(highest) = highest.filter(|_| reached.contains(&session))
                && let Some(wait) = &mut self.trx_mut(session).wait
            {
                wait.cycle_rank = highest.saturating_add(1);
            }
        }
        self.record_deadlock_differences(session);
        while let Some(victim) = self.break_cycle(session) {
            if victim == session {
                return LockError::Deadlock;
            }
            self.trx_mut(victim).is_deadlock_victim = true;
        }
        LockError::Wait
    }

    /// Records the known differences that apply to the deadlock that `session` completes, if any.
    fn record_deadlock_differences(&mut self, session: SessionId) {
        let cycle = self.find_row_wait_cycle(session);
        let Some(cycle) = cycle.filter(|_| self.globals().detects_deadlocks) else {
            return;
        };
        let waits_for_several = |member: &SessionId| {
            let locks = self.blocking_locks(*member);
            owners(locks.iter().filter(|lock| !lock.waiting)).len() > 1
        };
        let request = self.waiting_request(self.choose_victim(&cycle));
        let is_auto_inc = request.is_some_and(|(queue, at, _)| queue[at].kind == LockKind::AutoInc);
        let conditions = [
            (
                &TIME_OF_DETECTION,
                !self.flavor.is_mariadb() && cycle.iter().any(waits_for_several),
            ),
            (&AUTO_INC_DEADLOCK, is_auto_inc && cycle.len() > 2),
        ];
        for (difference, _) in conditions.into_iter().filter(|(_, applies)| *applies) {
            self.differences.record(difference);
        }
    }

    /// Breaks the cycles that the step closed by giving waiters a new tracked blocker.
    pub(crate) fn resolve_late_deadlocks(&mut self) {
        while !self.new_blockers.is_empty() {
            let blocker = self.new_blockers.remove(0);
            if let Some(victim) = self.break_cycle(blocker) {
                self.trx_mut(victim).is_deadlock_victim = true;
            }
        }
    }
}

/// Returns the distinct owners of some locks, in ascending order.
fn owners<'l>(locks: impl Iterator<Item = &'l RecordLock>) -> Vec<SessionId> {
    let mut owners: Vec<SessionId> = locks.map(|lock| lock.owner).collect();
    owners.sort_unstable();
    owners.dedup();
    owners
}
